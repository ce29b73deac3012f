//! Makes the graphs in which a rebuild or a rewind does not write to its sinks, and the one that corrects the
//! keyed sinks afterwards (pure).

use std::collections::BTreeMap;

use arrow_schema::{DataType, FieldRef, SchemaRef};
use weir_connector_api::Registry;
use weir_connector_api::reconcile::{KeyedTarget, TargetReading};
use weir_core::{Settings, Value};
use weir_graph::config::REWIND_WATERMARK;
use weir_graph::join::visible;
use weir_graph::plan::PlannedRole;
use weir_graph::rebuild::{self, MUTED, RECONCILE, RESTATES, SINK_KEY, TARGET, stand_in_uid};
use weir_graph::reconcile::{Reconcile, ReconcileStep};
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::{convert, v1};

const INTERVAL: &str = "execution.checkpointing.interval";
const ALIGNED_TIMEOUT: &str = "execution.checkpointing.aligned-checkpoint-timeout";

/// A sink that keeps one row for each key.
pub(super) struct KeyedSink {
    pub(super) uid: String,
    /// Why the rows of its target cannot be read, as a clause.
    pub(super) unreadable: Option<String>,
    /// Whether all its rows follow from the state in a checkpoint.
    pub(super) is_restatable: bool,
}

/// The keyed sinks of a job.
pub(super) fn keyed_sinks(plan: &JobPlan, registry: &Registry) -> Vec<KeyedSink> {
    let keyed = |sink: &PlannedOperator| {
        let target = target_of(sink, plan, registry)?;
        let is_restatable = is_restatable(sink, &target.key, plan, registry);
        Some(KeyedSink { uid: sink.uid.0.clone(), unreadable: target.reading.err(), is_restatable })
    };
    plan.operators_in(PlannedRole::Sink).filter_map(keyed).collect()
}

/// `graph` with all sinks muted. It is that of `plan`, or some of its connected parts. If it `restates`, the
/// stand-ins of restatable sinks have all their rows at the first checkpoint, and the others have none.
pub(super) fn muted(
    mut graph: v1::JobGraph,
    plan: &JobPlan,
    registry: &Registry,
    restates: bool,
) -> v1::JobGraph {
    for operator in &mut graph.operators {
        let mut sinks = plan.operators_in(PlannedRole::Sink);
        let Some(sink) = sinks.find(|sink| sink.uid.0 == operator.uid) else { continue };
        let mut added = BTreeMap::from([(MUTED.to_owned(), Value::Bool(true))]);
        let key = target_of(sink, plan, registry).map(|target| target.key);
        if let Some(key) = key.filter(|key| !restates || is_restatable(sink, key, plan, registry)) {
            added.insert(SINK_KEY.to_owned(), Value::List(key.into_iter().map(Value::Text).collect()));
            added.extend(restates.then(|| (RESTATES.to_owned(), Value::Bool(true))));
        }
        operator.settings.get_or_insert_default().fields.extend(convert::map_to_struct(&added).fields);
    }
    if restates {
        // A barrier must not overtake the rows that it has caused.
        graph.config.insert(ALIGNED_TIMEOUT.to_owned(), "0".to_owned());
    }
    graph
}

/// Whether an operator of a build stands in for a sink. The real run does not get its state.
pub(super) fn is_stand_in(uid: &str) -> bool {
    rebuild::sink_of(uid).is_some()
}

/// The bounded job that gives the keyed sinks of `graph` the rows of their stand-ins; `None` if it has none.
/// Nothing is deleted from the sinks in `keep_rows`, nor from those whose target cannot be read.
pub(super) fn reconciling(
    graph: &v1::JobGraph,
    plan: &JobPlan,
    registry: &Registry,
    keep_rows: &[String],
) -> Option<v1::JobGraph> {
    let mut operators = Vec::new();
    for vertex in &plan.vertices {
        for planned in vertex.operators.iter().filter(|operator| operator.role == PlannedRole::Sink) {
            let submitted = graph.operators.iter().find(|operator| operator.uid == planned.uid.0);
            let Some((sink, target)) = submitted.zip(target_of(planned, plan, registry)) else { continue };
            let keeps_rows = keep_rows.contains(&sink.uid) || target.reading.is_err();
            let parallelism = vertex.parallelism.min(plan.options.key_group_count);
            let KeyedTarget { key, reading } = target;
            // Keys alone only tell what to delete.
            let reading = reading.ok().filter(|reading| !keeps_rows || has_rows(reading, planned, registry));
            operators.extend(corrections(sink, planned, (key, reading), keeps_rows, parallelism));
        }
    }
    let mut config = graph.config.clone();
    config.retain(|key, _| !key.starts_with("job.autoscaler.") && key != REWIND_WATERMARK);
    if plan.options.checkpoints.interval.is_some() {
        // A checkpoint would only delay it. Without an interval, its sinks would not publish exactly once.
        config.insert(INTERVAL.to_owned(), "1 h".to_owned());
    }
    (!operators.is_empty()).then(|| v1::JobGraph { name: graph.name.clone(), config, operators })
}

/// The operators that correct one sink, and that sink.
fn corrections(
    sink: &v1::Operator,
    planned: &PlannedOperator,
    (key, reading): (Vec<String>, Option<TargetReading>),
    keeps_rows: bool,
    parallelism: u32,
) -> Vec<v1::Operator> {
    // A key that comes back in another spelling is deleted, and then written. One subtask keeps that order.
    let is_exact =
        |name: &String| planned.output.field_with_name(name).is_ok_and(|field| is_exact(field.data_type()));
    let needs_order = key.is_empty() || !(keeps_rows || key.iter().all(is_exact));
    let writers = Some(if needs_order { 1 } else { parallelism });
    let source = reading.map(|reading| v1::Operator {
        uid: stand_in_uid(&sink.uid, TARGET),
        kind: reading.source.to_owned(),
        parallelism: Some(parallelism),
        inputs: Vec::new(),
        settings: Some(convert::map_to_struct(&reading.settings)),
        ..v1::Operator::default()
    });
    let step = ReconcileStep::correct(&planned.output, keeps_rows);
    let corrector = v1::Operator {
        uid: stand_in_uid(&sink.uid, RECONCILE),
        kind: RECONCILE.to_owned(),
        parallelism: writers,
        inputs: source.iter().map(|source| source.uid.clone()).collect(),
        settings: Some(convert::map_to_struct(&Reconcile { key, step }.settings())),
        ..v1::Operator::default()
    };
    let sink = v1::Operator { parallelism: writers, inputs: vec![corrector.uid.clone()], ..sink.clone() };
    source.into_iter().chain([corrector, sink]).collect()
}

/// Whether a reading gives all columns of the sink, so that rows can be compared.
fn has_rows(reading: &TargetReading, sink: &PlannedOperator, registry: &Registry) -> bool {
    let described = registry.describe_source(reading.source, &reading.settings);
    let is_read = |read: &SchemaRef, field: &FieldRef| {
        read.field_with_name(field.name()).is_ok_and(|read| read.data_type() == field.data_type())
    };
    described.is_some_and(|source| visible(&sink.output).iter().all(|field| is_read(&source.schema, field)))
}

/// Whether no target pads, rounds or collates values of this type.
fn is_exact(data_type: &DataType) -> bool {
    data_type.is_integer() || matches!(data_type, DataType::Boolean | DataType::Date32)
}

/// The target of a keyed sink, with a reading that its source accepts.
fn target_of(sink: &PlannedOperator, plan: &JobPlan, registry: &Registry) -> Option<KeyedTarget> {
    let configured = registry.configured_sink(&sink.kind, &sink.settings).ok()?;
    let KeyedTarget { key, reading } = configured.keyed_target(&sink.settings, &sink.output)?;
    let refusal = configured.describe(&Settings::new("", &sink.settings), &sink.output)?.refuses_deletions;
    let reading = match refusal.filter(|_| plan.options.checkpoints.interval.is_some()) {
        Some(reason) => Err(format!("it takes no deletions, since {reason}")),
        None => reading.and_then(|reading| checked(reading, sink, &key, registry)),
    };
    Some(KeyedTarget { key, reading })
}

/// The reading without the settings that only the sink knows.
fn checked(
    mut reading: TargetReading,
    sink: &PlannedOperator,
    key: &[String],
    registry: &Registry,
) -> Result<TargetReading, String> {
    let source = registry.source(reading.source).ok_or("no source can read its rows back")?;
    let settings = Settings::new("", &reading.settings);
    let described = source.configure(&settings).map(|source| source.describe());
    let problems = settings.finish();
    weir_core::settings::remove_unknown_fields(&mut reading.settings, problems)
        .map_err(|problem| format!("its rows cannot be read back ({problem})"))?;
    let read = described.ok_or("its rows cannot be read back")?.schema;
    let differs = |name: &&String| {
        let [read, written] = [&read, &sink.output].map(|schema| schema.field_with_name(name).ok());
        read.zip(written).is_none_or(|(read, written)| read.data_type() != written.data_type())
    };
    match key.iter().find(differs) {
        Some(name) => Err(format!("its key column '{name}' cannot be read back with its type")),
        None => Ok(reading),
    }
}

fn is_restatable(sink: &PlannedOperator, key: &[String], plan: &JobPlan, registry: &Registry) -> bool {
    let Some(steps) = plan.restating_steps(sink, key) else { return false };
    let is_endless = |source: &&PlannedOperator| {
        let described = registry.describe_source(&source.kind, &source.settings);
        described.is_some_and(|source| !source.is_bounded)
    };
    // A step whose input has ended has no state any more.
    let mut endless = plan.operators_in(PlannedRole::Source).filter(is_endless);
    endless.any(|source| plan.downstream_of(&source.uid).iter().any(|(step, _)| step.uid == steps[0].uid))
}
