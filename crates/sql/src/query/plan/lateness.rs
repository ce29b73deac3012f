//! What allowed lateness and early results make of a plan.
//!
//! With allowed lateness, a step that follows event time gives **corrected** rows: they update, but never
//! further behind the watermark than the lateness. So they keep their time attributes, unlike other rows that
//! update, and the next such step can follow them.

use std::collections::BTreeMap;

use super::{Call, Facts, Method, NodeId, Op, OverAtEnd, Plan, Ranking, Span, Time, Window};
use crate::problem::Result;
use crate::query::ResultVersion;
use crate::settings::{ALLOW_LATENESS, EARLY_FIRE};
use crate::tables::SINK_RESULTS;

/// For how long state outlives the last row that can change it. **Units**: microseconds.
const EXPIRY_MARGIN_US: i64 = 60_000_000;

/// How far daylight saving time can move a local time against its watermark. **Units**: microseconds.
const ZONE_JUMP_US: i64 = 3_600_000_000;

impl Op {
    /// The time attribute of its first input by which it takes rows, and can find them late.
    pub(in crate::query) fn followed_time<'a>(&'a self, input: &Facts) -> Option<&'a str> {
        match self {
            Op::Assign(windowing) if windowing.window.kind == "session" => Some(&windowing.time),
            Op::Aggregate(aggregate) => match &aggregate.span {
                Span::Windows(windowing) => Some(&windowing.time),
                Span::Attached { end } => Some(end),
                Span::Unbounded { .. } | Span::Early { .. } => None,
            },
            Op::Over(over) if !over.skips_watermark => Some(&over.time),
            Op::Rank(rank) => match rank.ranking(input) {
                Ranking::Running(time) | Ranking::First(time) => Some(time),
                _ => None,
            },
            Op::Ready(ready) => ready.time.as_deref(),
            _ => None,
        }
    }

    /// Whether it handles each change by itself and at once, so that corrected rows stay such.
    pub(in crate::query) fn passes_corrections(&self) -> bool {
        match self {
            Op::Assign(windowing) => windowing.window.kind != "session",
            Op::Project(_) | Op::Filter(_) | Op::Unnest { .. } | Op::Lookup(_) | Op::Invoke(..) => true,
            _ => false,
        }
    }

    /// Whether it makes the wall clock the clock of its rows.
    fn starts_wall_clock(&self, input: &Facts) -> bool {
        let time = match self {
            Op::ChangeClock(_) => return true,
            Op::Assign(windowing) => Some(windowing.time.as_str()),
            Op::Join(join) => match &join.method {
                Method::Interval { times, .. } => Some(times[0].as_str()),
                _ => None,
            },
            Op::Over(over) if !over.has_range() => None,
            Op::Rank(_) => None,
            _ => self.followed_time(input),
        };
        time.is_some_and(|time| input.times.get(time) == Some(&Time::Processing))
    }
}

impl Plan<'_> {
    /// The allowed lateness of these rows. None is late in a batch, or by the wall clock.
    pub(in crate::query) fn lateness_us(&self, rows: &Facts) -> Option<i64> {
        let is_punctual = rows.follows_wall_clock || (self.settings.is_batch() && rows.is_bounded);
        self.settings.allowed_lateness_us().filter(|_| !is_punctual)
    }

    /// Whether a step that takes these rows by this time attribute must take late ones too.
    pub(in crate::query) fn admits_late(&self, rows: &Facts, time: &str) -> bool {
        self.lateness_us(rows).is_some() && rows.times.get(time) != Some(&Time::Processing)
    }

    /// Whether late rows make this step correct its own results.
    pub(in crate::query) fn corrects(&self, op: &Op, input: &Facts) -> bool {
        op.followed_time(input).is_some_and(|time| self.admits_late(input, time))
    }

    /// Completes the facts that a node would have without allowed lateness.
    pub(super) fn with_corrections(&self, op: &Op, inputs: &[NodeId], mut facts: Facts) -> Facts {
        let all = || inputs.iter().map(|input| self.facts(*input));
        let Some(input) = all().next() else { return facts };
        facts.follows_wall_clock = op.starts_wall_clock(input) || all().all(|rows| rows.follows_wall_clock);
        facts.is_corrected = match op {
            Op::Union => facts.is_updating && !all().any(Facts::updates_at_any_time),
            // `EMIT EARLY` has updates of its own.
            Op::Ready(ready) if ready.is_updating => false,
            _ => self.corrects(op, input) || (input.is_corrected && op.passes_corrections()),
        };
        if facts.is_corrected {
            // A row is taken back with the processing time that it had, so that is a stored value now.
            let stored = facts.times.iter().filter(|(_, time)| **time == Time::Processing);
            facts.lookup_times.extend(stored.map(|(name, _)| name.clone()));
            facts.times.retain(|_, time| *time != Time::Processing);
            return Facts { is_updating: true, ..facts };
        }
        match op {
            Op::ProcessingTime(_) if input.is_corrected => {
                Facts { lookup_times: facts.lookup_times.clone(), ..facts.updating() }
            }
            Op::Rank(rank)
                if self.lateness_us(input).is_some() && input.window_among(&rank.partition).is_some() =>
            {
                facts.updating()
            }
            _ => facts,
        }
    }

    /// Whether the windows of these rows have results before they end.
    pub(super) fn fires_early(&self, rows: &Facts) -> bool {
        self.settings.early_fire_delay_us().is_some() && !(self.settings.is_batch() && rows.is_bounded)
    }

    /// Refuses the windows and calls that can have no early results.
    pub(super) fn check_early(&self, window: &Window, calls: &[Call]) -> Result<()> {
        if window.kind == "session" {
            return Err(self.problem(format!(
                "SESSION has no early results, because its bounds are unknown until it ends: RESET \
                 '{EARLY_FIRE}' for this query"
            )));
        }
        if calls.iter().any(|call| matches!(call.function, "first" | "last" | "collect")) {
            return Err(self.problem(format!(
                "a window with early results has no aggregates that collect values or go by their order, \
                 such as LISTAGG or LAST_VALUE: use CUMULATE, and RESET '{EARLY_FIRE}'"
            )));
        }
        Ok(())
    }

    /// How far behind the watermark a step has to take these rows. It must not miss half of a correction.
    pub(in crate::query) fn reach_us(&self, rows: &Facts) -> i64 {
        let lateness_us = self.lateness_us(rows).unwrap_or(0);
        let jump_us = if self.zone == "UTC" { 0 } else { ZONE_JUMP_US };
        // A row at the very end of a session changes a result that is a microsecond older.
        if rows.is_corrected { lateness_us.saturating_add(jump_us + 1_000) } else { lateness_us }
    }

    /// A time to live for what is kept of the windows of these rows, counted from the end of each. It
    /// includes the length of a window, because steps downstream inherit it and count from the first result.
    pub(in crate::query) fn window_lifetime_us(&self, rows: &Facts, end: &str) -> i64 {
        let length_us = rows.bounds.get(end).and_then(|(_, window)| window.lengths.get("size")).copied();
        // Results leave after half the time to live at the latest, which must not be before their delay.
        let delays_us = self.settings.early_fire_delay_us().map(|delay_us| delay_us.saturating_mul(2));
        let parts = [length_us, Some(self.reach_us(rows)), delays_us];
        parts.into_iter().flatten().fold(EXPIRY_MARGIN_US, i64::saturating_add)
    }

    /// A time to live after which a row with its event time is never corrected again.
    pub(in crate::query) fn correction_lifetime_us(&self, rows: &Facts) -> Option<i64> {
        rows.is_corrected.then(|| self.reach_us(rows).saturating_add(EXPIRY_MARGIN_US))
    }

    /// One version of each result of a node, as rows that only append. Their columns may be in another order.
    pub(in crate::query) fn append_only(&mut self, node: NodeId, version: ResultVersion) -> Result<NodeId> {
        self.with_choice(node, version, &mut BTreeMap::new())
    }

    /// Filters come before the choice of a version, because a correction can make a row pass them.
    /// Projections come after it, because they may drop the event time. `made` has the nodes that are done,
    /// since unions may read a view many times.
    fn with_choice(
        &mut self,
        node: NodeId,
        version: ResultVersion,
        made: &mut BTreeMap<NodeId, NodeId>,
    ) -> Result<NodeId> {
        if !self.facts(node).is_updating {
            return Ok(node);
        }
        if let Some(known) = made.get(&node) {
            return Ok(*known);
        }
        let flat = self.flatten(node);
        let op = self.nodes[flat.base].op.clone();
        let is_read = |name: &str| flat.conditions.iter().any(|test| test.holds.columns().contains(name));
        let follows_choice = match &op {
            Op::Union => true,
            Op::ProcessingTime(name) => !is_read(name),
            _ => false,
        };
        let rows = if follows_choice {
            let mut inputs = self.nodes[flat.base].inputs.clone();
            for input in &mut inputs {
                let filtered = self.filter(*input, flat.conditions.clone())?;
                *input = self.with_choice(filtered, version, made)?;
            }
            self.instead_of(flat.base, |plan| plan.add(op, inputs))?
        } else {
            let filtered = self.filter(flat.base, flat.conditions)?;
            let choice = self.choice_of(self.facts(filtered), version)?;
            self.add(choice, vec![filtered])?
        };
        let chosen = self.project(rows, flat.values.into_iter().collect())?;
        made.insert(node, chosen);
        Ok(chosen)
    }

    /// The step that leaves one version of each of these rows, which update.
    fn choice_of(&self, rows: &Facts, version: ResultVersion) -> Result<Op> {
        if rows.is_corrected {
            return Ok(Op::AppendOnly(version));
        }
        if rows.is_bounded && version == ResultVersion::Final {
            return Ok(Op::OverAtEnd(OverAtEnd {
                partition: Vec::new(),
                order: Vec::new(),
                calls: Vec::new(),
            }));
        }
        Err(self.problem(format!(
            "'{SINK_RESULTS}' chooses among results that only '{ALLOW_LATENESS}' updates, and this query \
             has other updates, as of a GROUP BY without a window, a ranking, a join or early results: \
             leave the option out, and write to a table with a PRIMARY KEY"
        )))
    }
}
