//! Asks the sources of a submitted job whether they can go on with the splits of a checkpoint.

use weir_checkpoint::Manifest;
use weir_connector_api::{OperatorError, Registry};
use weir_core::error::report;
use weir_core::{Problem, Value};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;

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
