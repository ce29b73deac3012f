//! Finds the steps of a plan whose state can grow for as long as the job runs (pure).

use std::collections::{BTreeMap, BTreeSet};

use weir_core::batch::{event_time_index, is_changing};
use weir_core::{AggregateFunction, Settings, Value};

use super::derived_ttl::{feeding_final_rows, lacks_ttl};
use super::lifetimes::longest_before;
use super::lineage::{Lineage, Step};
use crate::catalog::Catalog;
use crate::correction::reruns_keys;
use crate::descriptor::{DISORDER_UNBOUNDED, Feeder, OperatorKind as Kind};
use crate::join::{JoinTiming, LEFT, RIGHT};
use crate::plan::JobPlan;
use crate::time::TimeOperator;
use crate::updating::{GroupAggregate, OnConflict, TopN};

/// A ranking with a greater limit keeps as good as all rows.
const FEW_RANKS_MAX: i64 = 1 << 32;

/// Why the state of a step has no bound.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Growth {
    /// It could have a TTL, and has none.
    NoTtl,
    /// It has a TTL, but no watermark reaches it, and it does not count running time.
    NoEventTime,
    /// The planner has added it, and has derived no TTL from its input.
    NoDerivedTtl,
    /// Its keys expire only as a whole, and collect rows while they are active.
    ActiveKeys,
    /// It keeps the newest version of each key.
    Versions,
    /// It keeps rows of the job's result.
    ResultRows,
}

impl Growth {
    /// The cause in a few words.
    pub fn cause(self) -> &'static str {
        match self {
            Growth::NoTtl => "no TTL",
            Growth::NoEventTime => "its TTL cannot run without event time; give its tables a WATERMARK",
            Growth::NoDerivedTtl => "no TTL follows from its input; see 'table.exec.state.changelog-ttl'",
            Growth::ActiveKeys => "a key keeps all its rows while it is active",
            Growth::Versions => "versions have no TTL",
            Growth::ResultRows => "rows of the result are never dropped",
        }
    }
}

/// What the input of a step offers to its TTL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TtlInput {
    /// The step has no TTL.
    NoTtl,
    /// The input ends, so the result must not depend on how long the job runs.
    Ends,
    /// Watermarks reach the step.
    Timed,
    /// Some source is endless and has no watermark.
    Timeless,
}

/// What limits the state of the steps of a plan, by uid.
#[derive(Clone, Debug, Default)]
pub struct StateBounds {
    /// The steps whose state has no bound. An input that ends is a bound.
    pub unbounded: BTreeMap<String, Growth>,
    /// The steps that can count running time.
    pub ttl_inputs: BTreeMap<String, TtlInput>,
    /// What running time would do wrong in a join, and the cure.
    pub clock_risks: BTreeMap<String, String>,
}

/// What bounds the state of a step.
enum Bound {
    /// Its nature, or the end of its input.
    Inherent,
    Ttl,
    Missing(Growth),
}

/// The steps whose state has no bound, by uid. An input that ends is a bound.
pub fn unbounded_state(plan: &JobPlan, catalog: &dyn Catalog) -> BTreeMap<String, Growth> {
    StateBounds::of(plan, catalog).unbounded
}

impl StateBounds {
    /// Those of a plan.
    pub fn of(plan: &JobPlan, catalog: &dyn Catalog) -> Self {
        bounds(&Lineage::of(plan, None, catalog), catalog)
    }

    /// The TTLs that must not apply, as the uid of a join and a setting. Their side ends while the other goes
    /// on, so nothing would replace an expired row.
    pub(crate) fn ttls_of_ended_sides(plan: &JobPlan, catalog: &dyn Catalog) -> Vec<(String, &'static str)> {
        const SIDES: [(usize, &str); 2] = [(LEFT, "left_state_ttl"), (RIGHT, "right_state_ttl")];
        let mut operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        if !operators.any(|operator| SIDES.iter().any(|(_, name)| operator.settings.contains_key(*name))) {
            return Vec::new();
        }
        let lineage = Lineage::of(plan, None, catalog);
        let ends = ending(&lineage, catalog);
        let mut found = Vec::new();
        for (step, _) in lineage.steps.iter().zip(&ends).filter(|(_, ends)| !**ends) {
            for (side, name) in
                SIDES.into_iter().filter(|(_, name)| step.operator.settings.contains_key(*name))
            {
                if step.inputs.get(side).and_then(|input| input.sender).is_some_and(|sender| ends[sender]) {
                    found.push((step.operator.uid.to_string(), name));
                }
            }
        }
        found
    }

    /// The steps whose TTL runs only if it counts running time.
    pub fn timeless_steps(&self) -> BTreeSet<&str> {
        let timeless = self.ttl_inputs.iter().filter(|(_, input)| **input == TtlInput::Timeless);
        timeless.map(|(uid, _)| uid.as_str()).collect()
    }
}

/// Whether only its TTL depends on time. The results of other steps go by the event times of their rows.
pub(super) fn can_count_running_time(step: &Step<'_>) -> bool {
    let dates_by_arrival = match &step.kind {
        Kind::GroupAggregate(_) | Kind::TopN(_) | Kind::UpsertByKey(_) => true,
        Kind::ChangeTime(_) | Kind::Call(_) | Kind::Lookup(_) | Kind::Time(TimeOperator::Random(..)) => true,
        Kind::Join(join) => matches!(join.timing, JoinTiming::Regular { .. }),
        Kind::Changelog(rows) => rows.feeder != Some(Feeder::Dates),
        _ => false,
    };
    dates_by_arrival && step.has_state() && !step.kind.needs_event_time() && !reruns_keys(step.operator)
}

fn ttl_input(step: &Step<'_>, ends: bool, gets_time: bool) -> TtlInput {
    let is_ttl = |(name, value): (&String, &Value)| name.ends_with("state_ttl") && *value != Value::Null;
    match (step.operator.settings.iter().any(is_ttl), ends, gets_time) {
        (false, ..) => TtlInput::NoTtl,
        (true, true, _) => TtlInput::Ends,
        (true, false, true) => TtlInput::Timed,
        (true, false, false) => TtlInput::Timeless,
    }
}

/// Both sides of a join count running time if one has no watermark, which may not suit the other.
fn clock_risk(step: &Step<'_>, has_time: &[bool]) -> Option<String> {
    let Kind::Join(join) = &step.kind else { return None };
    let JoinTiming::Regular { state_ttls } = &join.timing else { return None };
    [(LEFT, "left"), (RIGHT, "right")].into_iter().find_map(|(side, name)| {
        let sender = step.inputs.get(side)?.sender.filter(|_| state_ttls[side].is_some())?;
        (has_time[sender] && is_changing(&step.operator.inputs[side])).then(|| {
            format!(
                "the rows of its {name} input expire by running time, because the other has no watermark; \
                 the steps before it count event time, so after a pause they retract rows that have expired \
                 here. To keep them, leave out '{name}_state_ttl', or in SQL give that side a STATE_TTL of \
                 '0 s'"
            )
        })
    })
}

fn bounds(lineage: &Lineage<'_>, catalog: &dyn Catalog) -> StateBounds {
    let mut ttl_inputs = BTreeMap::new();
    let mut clock_risks = BTreeMap::new();
    let (ends, is_final) = (ending(lineage, catalog), feeding_final_rows(lineage));
    let lifetimes = longest_before(lineage);
    let (mut has_time, mut is_finite, mut found) = (Vec::<bool>::new(), Vec::<bool>::new(), BTreeMap::new());
    for (position, step) in lineage.steps.iter().enumerate() {
        let senders = senders(step);
        let gets_time = !senders.is_empty() && senders.iter().all(|at| has_time[*at] || ends[*at]);
        let finite = Vec::from_iter(senders.iter().map(|at| is_finite[*at]));
        let gets_finite = ends[position] || (!finite.is_empty() && !finite.contains(&false));
        let bound = if gets_finite {
            Bound::Inherent
        } else if lacks_ttl(step) {
            Bound::Missing(if is_final[position] { Growth::ResultRows } else { Growth::NoDerivedTtl })
        } else {
            bound(step, &finite, lifetimes[position], catalog)
        };
        if can_count_running_time(step) {
            ttl_inputs.insert(step.operator.uid.to_string(), ttl_input(step, ends[position], gets_time));
        }
        clock_risks.extend(clock_risk(step, &has_time).map(|risk| (step.operator.uid.to_string(), risk)));
        let has_clock = gets_time || step.operator.counts_running_time();
        let growth = match bound {
            Bound::Inherent => None,
            Bound::Ttl => (!has_clock).then_some(Growth::NoEventTime),
            Bound::Missing(Growth::ActiveKeys) if !has_clock => Some(Growth::NoEventTime),
            Bound::Missing(growth) => Some(growth),
        };
        found.extend(growth.map(|growth| (step.operator.uid.to_string(), growth)));
        has_time.push(match &step.kind {
            Kind::Watermark(strategy) => strategy.max_out_of_orderness != DISORDER_UNBOUNDED,
            Kind::Time(TimeOperator::Processing(time)) | Kind::ChangeTime(time) => {
                time.is_event_time || gets_time
            }
            _ => gets_time,
        });
        is_finite.push(match &step.kind {
            Kind::GroupAggregate(group) => gets_finite || group.key.is_empty(),
            Kind::TopN(top) => gets_finite || (top.partition.is_empty() && top.end() <= FEW_RANKS_MAX),
            // Each change becomes a row of its own.
            Kind::Time(TimeOperator::Signed(_)) => ends[position],
            _ => gets_finite,
        });
    }
    StateBounds { unbounded: found, ttl_inputs, clock_risks }
}

/// The positions of the steps whose rows and watermarks a step gets.
fn senders(step: &Step<'_>) -> Vec<usize> {
    let inputs = step.inputs.iter().enumerate().filter(|(side, _)| !step.kind.is_broadcast(*side));
    inputs.filter_map(|(_, input)| input.sender).collect()
}

/// For each step, whether all of its sources end.
pub(super) fn ending(lineage: &Lineage<'_>, catalog: &dyn Catalog) -> Vec<bool> {
    let mut ends: Vec<bool> = Vec::new();
    for step in &lineage.steps {
        ends.push(if step.kind == Kind::Source {
            let settings = Settings::new(step.operator.uid.as_str(), &step.operator.settings);
            catalog.source(&step.operator.kind, &settings).is_some_and(|source| source.is_bounded)
        } else {
            let senders = senders(step);
            !senders.is_empty() && senders.iter().all(|sender| ends[*sender])
        });
    }
    ends
}

fn by_ttl(ttl_us: Option<i64>) -> Bound {
    if ttl_us.is_some() { Bound::Ttl } else { Bound::Missing(Growth::NoTtl) }
}

fn by_key(key: &[String], ttl_us: Option<i64>) -> Bound {
    if key.is_empty() { Bound::Inherent } else { by_ttl(ttl_us) }
}

fn collecting(ttl_us: Option<i64>) -> Bound {
    Bound::Missing(if ttl_us.is_some() { Growth::ActiveKeys } else { Growth::NoTtl })
}

/// `finite` says of each input whether it has a limited number of rows. `lifetime` is that of its rows.
fn bound(step: &Step<'_>, finite: &[bool], lifetime: Option<i64>, catalog: &dyn Catalog) -> Bound {
    let grows = |side: usize| finite.get(side) != Some(&true);
    match &step.kind {
        Kind::GroupAggregate(group) => of_group(group, step, catalog),
        Kind::TopN(top) => of_ranking(top, step),
        Kind::UpsertByKey(upsert)
            if upsert.on_conflict != OnConflict::Error && is_changing(&step.operator.inputs[0]) =>
        {
            collecting(upsert.folding.state_ttl)
        }
        Kind::UpsertByKey(upsert) => by_ttl(upsert.folding.state_ttl),
        Kind::Changelog(_) if !step.has_state() => Bound::Inherent,
        Kind::Changelog(rows) => by_key(&rows.key, rows.state_ttl),
        Kind::LastByKey(last) => by_key(&last.key, last.state_ttl),
        Kind::FirstByKey(first) => by_key(&first.key, first.state_ttl),
        Kind::Process(process) => by_ttl(process.state_ttl),
        Kind::ChangeTime(time) if step.has_state() => by_ttl(time.state_ttl),
        Kind::Time(_) => step.keeping().map_or(Bound::Inherent, |keeping| by_ttl(keeping.state_ttl)),
        // The submission gives them a TTL if their rows have a lifetime.
        Kind::Call(_) | Kind::Lookup(_) => match step.keeping() {
            Some(keeping) if keeping.is_wanted != Some(false) => by_ttl(keeping.state_ttl.or(lifetime)),
            _ => Bound::Inherent,
        },
        Kind::Join(join) => match &join.timing {
            JoinTiming::Regular { state_ttls } => {
                let growing = [LEFT, RIGHT].into_iter().filter(|side| grows(*side));
                by_ttl(growing.map(|side| state_ttls[side]).min().flatten())
            }
            JoinTiming::Temporal { .. } if grows(RIGHT) => Bound::Missing(Growth::Versions),
            JoinTiming::Temporal { .. } | JoinTiming::Interval { .. } => Bound::Inherent,
        },
        Kind::Over(over) if over.order_by.is_none() => by_key(&over.partition, over.horizon_us()),
        Kind::NewestRows(rows) if rows.state_ttl.is_some() => {
            // It goes by the times of its rows alone.
            let has_time = event_time_index(&step.operator.inputs[0]).is_some();
            if has_time { Bound::Ttl } else { Bound::Missing(Growth::ResultRows) }
        }
        Kind::Over(_) | Kind::NewestRows(_) | Kind::FinalRows(_) | Kind::LastRows(_) => {
            Bound::Missing(Growth::ResultRows)
        }
        Kind::Pattern(pattern) if pattern.has_bounded_state() => Bound::Ttl,
        Kind::Pattern(_) => Bound::Missing(Growth::NoTtl),
        // Only its author knows whether its timers and times to live clear the state.
        Kind::PythonProcess(_) => Bound::Inherent,
        // It forgets by the wall clock.
        Kind::KeptIds(_) => Bound::Inherent,
        // It lasts only as long as a rebuild.
        Kind::Reconcile(_) => Bound::Inherent,
        Kind::Window(_) | Kind::WindowJoin(_) | Kind::WindowTopN(_) | Kind::Absence(_) => Bound::Inherent,
        Kind::Source | Kind::Sink | Kind::Filter(_) | Kind::Project(_) | Kind::FlatMap(_) => Bound::Inherent,
        Kind::Union | Kind::KeyBy(_) | Kind::Watermark(_) => Bound::Inherent,
        Kind::ChangeTime(_) | Kind::Quality(_) | Kind::QualityResults(_) => Bound::Inherent,
        Kind::Rules(_) | Kind::RulesSample | Kind::RulesCheck(_) => Bound::Inherent,
        Kind::Geofence(_) | Kind::FencesCheck(_) | Kind::AppendOnly(_) => Bound::Inherent,
    }
}

fn of_group(group: &GroupAggregate, step: &Step<'_>, catalog: &dyn Catalog) -> Bound {
    use AggregateFunction::{Collect, CountDistinct, First, Last, Max, Min, SumDistinct};
    let (input, ttl_us) = (&step.operator.inputs[0], group.folding.state_ttl);
    let mut bound = by_key(&group.key, ttl_us);
    for sql in &group.aggregates {
        // Only its author knows whether an accumulator grows.
        if let Some(call) = catalog.user_aggregate(sql, input) {
            bound = if call.is_distinct { by_ttl(ttl_us) } else { bound };
            continue;
        }
        let Ok(call) = catalog.aggregate(sql, input) else { continue };
        match call.function {
            Collect => return collecting(ttl_us),
            Min | Max | First | Last if is_changing(input) => return collecting(ttl_us),
            // Each value expires by itself.
            CountDistinct | SumDistinct => bound = by_ttl(ttl_us),
            _ => {}
        }
    }
    bound
}

fn of_ranking(top: &TopN, step: &Step<'_>) -> Bound {
    if is_changing(&step.operator.inputs[0]) || top.end() > FEW_RANKS_MAX {
        collecting(top.folding.state_ttl)
    } else {
        by_key(&top.partition, top.folding.state_ttl)
    }
}
