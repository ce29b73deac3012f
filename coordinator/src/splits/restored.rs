//! Asks the sources of a submitted job whether they can go on with the splits of a checkpoint.

use std::collections::BTreeMap;

use prost::Message;
use weir_checkpoint::Manifest;
use weir_connector_api::{OperatorError, Registry};
use weir_core::error::report;
use weir_core::{OperatorUid, Problem, Value};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;
use weir_proto::{convert, v1};

use super::source::SourceSplits;

/// Takes from the restored `splits` those of data that their source no longer names.
pub(crate) fn forget_unnamed(
    splits: &mut BTreeMap<OperatorUid, SourceSplits>,
    manifest: &Manifest,
    plan: &JobPlan,
    registry: &Registry,
) {
    // A graph that cannot be read is reported with the state.
    let saved = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    for source in plan.operators_in(PlannedRole::Source) {
        let old = saved.operators.iter().find(|old| old.uid == source.uid.as_str());
        let before = old.and_then(|old| convert::struct_to_map(old.settings.clone()).ok());
        let replay = registry.source(&source.kind).and_then(|factory| factory.replay());
        if let (Some(before), Some(replay), Some(own)) = (before, replay, splits.get_mut(&source.uid)) {
            own.open.retain(|split| !replay.is_unnamed(&before, &source.settings, &split.description));
        }
    }
}

/// One problem for each source that cannot read its unfinished splits.
pub(crate) async fn sources_fit(manifest: &Manifest, plan: &JobPlan, registry: &Registry) -> Vec<Problem> {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let mut problems = Vec::new();
    for source in operators.filter(|operator| operator.role == PlannedRole::Source) {
        let before =
            manifest.operators.iter().find(|state| state.uid == source.uid && state.kind == source.kind);
        let Some(before) = before else {
            continue;
        };
        let splits = before.subtasks.iter().flat_map(|subtask| &subtask.splits);
        let open: Vec<Value> =
            splits.filter(|split| !split.is_finished).map(|split| split.description.clone()).collect();
        let configured = registry.configured_source(&source.kind, &source.settings);
        let checked = weir_blocking::spawn(move || configured?.check_restore(&open)).await;
        let broke = |error| Err(OperatorError::internal("checking the splits broke").because(error));
        if let Err(error) = checked.unwrap_or_else(broke) {
            let reason = format!("{} [{}]", report(&error), error.code);
            let (operator, field) = (source.uid.0.clone(), "path".to_owned());
            problems.push(Problem { operator, field, reason, nearest: None });
        }
    }
    problems
}
