//! Keeps a watermark in the task of a source that has only one reader, and holds it (pure).
//!
//! Such a source holds the watermark while it gives rows in no order, like a version of a table. The hold
//! does not cross an exchange, so a watermark with more subtasks would make those rows late. The choice is
//! written into the submitted graph, since a stored job must keep its plan.

use std::collections::BTreeSet;

use weir_checkpoint::Manifest;
use weir_connector_api::Registry;
use weir_connector_api::connector::{SourceProperties, WatermarkHold};
use weir_core::{OperatorUid, Problem, VertexId};
use weir_graph::plan::{PlannedRole, Vertex};
use weir_graph::{JobPlan, PlannedOperator, Properties};
use weir_proto::v1;

use crate::splits::positions::splits_in;

/// The graph with one subtask from each such source to its watermark; `None` if nothing changes.
pub(super) fn with_chained_watermarks(
    graph: &v1::JobGraph,
    plan: &JobPlan,
    registry: &Registry,
) -> Option<v1::JobGraph> {
    let watermarks = graph.operators.iter().filter(|operator| operator.kind == "watermark");
    let steps: Vec<&str> =
        watermarks.filter_map(|of| way_from_reader(of, graph, plan, registry)).flatten().collect();
    (!steps.is_empty()).then(|| {
        let mut chained = graph.clone();
        for operator in chained.operators.iter_mut().filter(|of| steps.contains(&of.uid.as_str())) {
            operator.parallelism = Some(1);
        }
        chained
    })
}

/// The uids of a step and of those before it, if they only pass on the rows of such a source, and the job
/// asks for no other parallelism.
fn way_from_reader<'g>(
    mut step: &'g v1::Operator,
    graph: &'g v1::JobGraph,
    plan: &JobPlan,
    registry: &Registry,
) -> Option<Vec<&'g str>> {
    let mut way = Vec::new();
    loop {
        let planned = plan.vertices.iter().flat_map(|of| &of.operators).find(|of| of.uid.0 == step.uid)?;
        if planned.role == PlannedRole::Source {
            return (holding(planned, registry)?.parallelism_max == Some(1)).then_some(way);
        }
        let [input] = step.inputs.as_slice() else { return None };
        if step.parallelism > Some(1) || !Properties::of(&planned.kind, &planned.settings).keeps_order {
            return None;
        }
        way.push(step.uid.as_str());
        step = graph.operators.iter().find(|operator| operator.uid == *input)?;
    }
}

/// The properties of a source that holds the watermark.
fn holding(source: &PlannedOperator, registry: &Registry) -> Option<SourceProperties> {
    registry.describe_source(&source.kind, &source.settings).filter(|source| source.watermark_hold.is_some())
}

/// A warning for each source that holds the watermark, which is in a later task all the same.
pub(super) fn detached_watermarks(plan: &JobPlan, registry: &Registry) -> Vec<Problem> {
    let warning = |vertex: &Vertex| {
        let source = vertex.operators.first().filter(|first| holding(first, registry).is_some())?;
        let reason = "its watermark runs in another task, where its unordered rows can be late, and a late \
                      row stops the job: put the watermark right after it, at the same parallelism";
        (!plan.after_detached_watermark(vertex).is_empty()).then(|| Problem {
            operator: source.uid.0.clone(),
            field: String::new(),
            reason: reason.to_owned(),
            nearest: None,
        })
    };
    plan.vertices.iter().filter_map(warning).collect()
}

/// The snapshot of a source whose watermark is in a later task.
pub(crate) struct DetachedSnapshot {
    pub(crate) source: OperatorUid,
    /// Where a late row stops the job while the snapshot lasts.
    pub(crate) guarded: BTreeSet<VertexId>,
    pub(crate) is_over: bool,
}

/// All such snapshots, as of a checkpoint.
pub(crate) fn detached_snapshots(
    checkpoint: Option<&Manifest>,
    plan: &JobPlan,
    registry: &Registry,
) -> Vec<DetachedSnapshot> {
    let of_vertex = |vertex: &Vertex| {
        let source = vertex.operators.first()?;
        let hold = registry.describe_source(&source.kind, &source.settings)?.watermark_hold?;
        let guarded = plan.after_detached_watermark(vertex);
        let splits = checkpoint.map(|of| splits_in(of, &source.uid)).unwrap_or_default();
        let is_over = splits.iter().any(|split| split.is_finished);
        (!guarded.is_empty() && hold == WatermarkHold::DuringSnapshot).then(|| DetachedSnapshot {
            source: source.uid.clone(),
            guarded,
            is_over,
        })
    };
    plan.vertices.iter().filter_map(of_vertex).collect()
}
