//! Bounds the steps that keep rows only to take them back later (pure).
//!
//! A TTL of their own can end while their input still has the key, since rows may be any time ahead of the
//! watermark. So they get one only on request. A `changelog` needs none if its [`Feeder`] helps. That changes
//! only the streams between the two: uids, exchanges and all later steps stay as they were planned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_schema::{Field, Schema, SchemaRef};
use weir_core::batch::{EVENT_TIME_KEY, event_time_index, event_time_type};
use weir_core::{Changes, OutputTag, Value};

use super::growth::ending;
use super::lifetimes::{FOR_EVER, lifetime, updating_senders};
use super::lineage::{Lineage, Step, family};
use crate::catalog::Catalog;
use crate::descriptor::{CHANGELOG, FEEDER, Feeder, OperatorKind, TIME_COLUMN};
use crate::join::{Join, JoinTiming};
use crate::plan::{Edge, JobPlan, PlannedOperator, Target};

const STATE_TTL: &str = "state_ttl";

/// The index of a vertex, and that of an operator in it.
type Place = (usize, usize);

fn operator_at(plan: &JobPlan, (vertex, index): Place) -> &PlannedOperator {
    &plan.vertices[vertex].operators[index]
}

fn has_feeder(operator: &PlannedOperator) -> bool {
    operator.kind == CHANGELOG && operator.settings.contains_key(FEEDER)
}

/// Whether it is a `changelog` that only passes changes on.
pub(super) fn is_relay(operator: &PlannedOperator) -> bool {
    operator.kind == CHANGELOG
        && operator.settings.get(FEEDER).and_then(Value::as_text) == Some(Feeder::Retracts.name())
}

/// Whether an edge lies between a [`Feeder`] and its `changelog`.
pub(crate) fn is_from_feeder(plan: &JobPlan, edge: &Edge) -> bool {
    Paths::along(plan, vec![(edge.source.index(), Target::Edge(edge.id))])
        .is_some_and(|paths| paths.changelogs.iter().any(|place| has_feeder(operator_at(plan, *place))))
}

/// All that reads a stream, up to its changelogs.
#[derive(Default)]
struct Paths {
    between: Vec<Place>,
    edges: Vec<usize>,
    changelogs: Vec<Place>,
}

/// Where the rows of an operator go, each with its own vertex.
fn targets(plan: &JobPlan, place: Place) -> Vec<(usize, Target)> {
    let routes = operator_at(plan, place).routes.iter().filter(|route| route.output == OutputTag::Main);
    routes.map(|route| (place.0, route.target)).collect()
}

impl Paths {
    /// `None` if there is no changelog, or if another reader relies on the upserts.
    fn along(plan: &JobPlan, mut open: Vec<(usize, Target)>) -> Option<Paths> {
        let mut paths = Paths::default();
        while let Some((vertex, target)) = open.pop() {
            let place = match target {
                Target::Operator { index, .. } => (vertex, index),
                Target::Edge(edge) => {
                    paths.edges.push(edge.index());
                    (plan.edges.get(edge.index())?.target.index(), 0)
                }
            };
            match plan.vertices.get(place.0)?.operators.get(place.1)?.kind.as_str() {
                CHANGELOG => paths.changelogs.push(place),
                // Expressions are deterministic, so a retraction fares as its row did.
                "filter" | "project" | "key_by" => {
                    paths.between.push(place);
                    open.extend(targets(plan, place));
                }
                _ => return None,
            }
        }
        (!paths.changelogs.is_empty()).then_some(paths)
    }

    /// Lets the changelogs rely on the operator at `from`, which has this TTL.
    fn connect(&self, plan: &mut JobPlan, from: Place, (feeder, ttl_us): (Feeder, i64)) {
        let rewrite = |schema: &mut SchemaRef| *schema = stream_of(feeder, schema);
        if feeder == Feeder::Retracts {
            let operator = &mut plan.vertices[from.0].operators[from.1];
            operator.settings.insert("changes".to_owned(), "full".into());
            rewrite(&mut operator.output);
        }
        for edge in &self.edges {
            rewrite(&mut plan.edges[*edge].schema);
        }
        for (vertex, index) in &self.between {
            let operator = &mut plan.vertices[*vertex].operators[*index];
            rewrite(&mut operator.inputs[0]);
            rewrite(&mut operator.output);
        }
        for (vertex, index) in &self.changelogs {
            let operator = &mut plan.vertices[*vertex].operators[*index];
            rewrite(&mut operator.inputs[0]);
            operator.settings.insert(FEEDER.to_owned(), feeder.name().into());
            match feeder {
                Feeder::Retracts => operator.settings.remove(STATE_TTL),
                Feeder::Dates => operator.settings.insert(STATE_TTL.to_owned(), spelled(ttl_us)),
            };
        }
    }
}

/// What a stream of upserts becomes between a feeder and its `changelog`.
fn stream_of(feeder: Feeder, upserts: &SchemaRef) -> SchemaRef {
    match feeder {
        Feeder::Retracts => {
            let keys = Changes::of(upserts).keys().cloned().unwrap_or_default();
            Changes::Full { keys }.annotate(upserts)
        }
        Feeder::Dates if event_time_index(upserts).is_some() => Arc::clone(upserts),
        Feeder::Dates => {
            let (mut fields, mut metadata) = (upserts.fields().to_vec(), upserts.metadata().clone());
            // The column of changes stays the last one.
            fields.insert(fields.len() - 1, Arc::new(Field::new(TIME_COLUMN, event_time_type(), true)));
            metadata.insert(EVENT_TIME_KEY.to_owned(), TIME_COLUMN.to_owned());
            Arc::new(Schema::new_with_metadata(fields, metadata))
        }
    }
}

/// How a step with a TTL can bound a `changelog`, and that TTL.
fn as_feeder(step: &Step<'_>) -> Option<(Feeder, i64)> {
    use OperatorKind as Kind;
    let feeder = match &step.kind {
        Kind::GroupAggregate(_) | Kind::TopN(_) | Kind::UpsertByKey(_) => Feeder::Retracts,
        // With another order, rows that do not win keep the key alive, and nothing is emitted for them.
        Kind::LastByKey(last) if last.order_by.is_empty() => {
            event_time_index(&step.operator.output).map(|_| Feeder::Dates)?
        }
        _ => return None,
    };
    Some((feeder, lifetime(step).filter(|ttl_us| *ttl_us < FOR_EVER)?))
}

/// For each step, whether a later one keeps its rows until they are retracted. That one would gain a stale
/// row whenever a key returns, and count it twice or show it again when the new row goes.
fn kept_for_ever(lineage: &Lineage<'_>) -> Vec<bool> {
    use OperatorKind as Kind;
    let mut is_kept = vec![false; lineage.steps.len()];
    for (position, step) in lineage.steps.iter().enumerate().rev() {
        for (side, input) in step.inputs.iter().enumerate() {
            let Some(sender) = input.sender.filter(|_| input.updates.is_some()) else { continue };
            let keeps = match &step.kind {
                Kind::GroupAggregate(_) | Kind::TopN(_) | Kind::UpsertByKey(_) => {
                    lifetime(step) == Some(FOR_EVER)
                }
                Kind::Join(Join { timing: JoinTiming::Regular { state_ttls }, .. }) => {
                    state_ttls[side].is_none()
                }
                Kind::ChangeTime(time) if step.has_state() && time.state_ttl.is_none() => true,
                _ => is_kept[position],
            };
            is_kept[sender] |= keeps;
        }
    }
    is_kept
}

/// Bounds each `changelog` by the TTL of its feeder, where that is exact.
pub(crate) fn follow_feeders(plan: &mut JobPlan, catalog: &dyn Catalog) {
    let lineage = Lineage::of(plan, None, catalog);
    let (ends, is_final) = (ending(&lineage, catalog), feeding_final_rows(&lineage));
    let (mut feeders, mut growing) = (BTreeMap::new(), BTreeSet::new());
    let is_kept = kept_for_ever(&lineage);
    for (at, step) in lineage.steps.iter().enumerate().filter(|(at, _)| !ends[*at] && !is_final[*at]) {
        if let Some(feeder) = as_feeder(step) {
            feeders.insert(step.operator.uid.clone(), feeder);
        } else if !is_kept[at] && matches!(&step.kind, OperatorKind::Changelog(rows) if !rows.key.is_empty())
        {
            growing.insert(step.operator.uid.clone());
        }
    }
    let vertices = plan.vertices.iter().enumerate();
    let places: Vec<Place> =
        vertices.flat_map(|(at, of)| (0..of.operators.len()).map(move |index| (at, index))).collect();
    for place in places {
        let Some(feeder) = feeders.get(&operator_at(plan, place).uid) else { continue };
        let Some(paths) = Paths::along(plan, targets(plan, place)) else { continue };
        if paths.changelogs.iter().all(|at| growing.contains(&operator_at(plan, *at).uid)) {
            paths.connect(plan, place, *feeder);
        }
    }
}

/// The setting that gives the requested TTL to each of the planner's steps that lacks one, by uid.
pub(crate) fn requested_ttls(
    plan: &JobPlan,
    ttl_us: Option<i64>,
    catalog: &dyn Catalog,
) -> BTreeMap<String, (String, Value)> {
    let Some(ttl_us) = ttl_us else { return BTreeMap::new() };
    let lineage = Lineage::of(plan, None, catalog);
    let steps = lineage.steps.iter().zip(feeding_final_rows(&lineage));
    let lacking = steps.filter(|(step, is_final)| lacks_ttl(step) && !*is_final);
    lacking
        .map(|(step, _)| (step.operator.uid.to_string(), (STATE_TTL.to_owned(), spelled(ttl_us))))
        .collect()
}

/// Whether a planner has added the step, and has given it no TTL. Users choose the TTLs of their own steps.
pub(super) fn lacks_ttl(step: &Step<'_>) -> bool {
    let is_added = match &step.kind {
        // Without a key it has one row.
        OperatorKind::Changelog(rows) => !rows.key.is_empty(),
        OperatorKind::UpsertByKey(_) | OperatorKind::ChangeTime(_) | OperatorKind::Time(_) => {
            family(step.operator).is_some()
        }
        _ => false,
    };
    is_added && step.has_state() && !step.operator.settings.contains_key(STATE_TTL)
}

/// For each step, whether its changes go into a result that is written when the input ends.
pub(super) fn feeding_final_rows(lineage: &Lineage<'_>) -> Vec<bool> {
    let mut is_final = vec![false; lineage.steps.len()];
    for (position, step) in lineage.steps.iter().enumerate().rev() {
        if is_final[position] || matches!(step.kind, OperatorKind::FinalRows(_) | OperatorKind::LastRows(_)) {
            updating_senders(step).into_iter().for_each(|sender| is_final[sender] = true);
        }
    }
    is_final
}

/// A duration in its largest whole unit.
fn spelled(us: i64) -> Value {
    let units = [("d", 86_400_000_000_i64), ("h", 3_600_000_000), ("min", 60_000_000), ("s", 1_000_000)];
    let (unit, length) = units.into_iter().find(|(_, length)| us % *length == 0).unwrap_or(("us", 1));
    Value::Text(format!("{} {unit}", us / length))
}
