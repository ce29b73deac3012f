//! Applies the residency list to jobs that are about to run.

use weir_core::error::report;
use weir_core::{Problem, residency};
use weir_graph::JobPlan;
use weir_proto::v1;

use super::{PreparedJob, plan, whole_job};
use crate::job::master::CoordinatorContext;
use crate::places;

/// What a submitted job names outside the list. Planning has opened its checkpoint store, which checks that.
pub(super) fn problems(plan: &JobPlan, context: &CoordinatorContext) -> Vec<Problem> {
    let mut problems = places::check(plan, &context.registry).err().unwrap_or_default();
    let options = &plan.options.checkpoints;
    if let Some(url) = options.savepoint_dir.as_ref().filter(|_| residency::in_force().is_some())
        && let Err(error) = context.stores.reopen(url, &options.store)
    {
        problems.extend(whole_job("execution.checkpointing.savepoint-dir", report(&error)));
    }
    problems
}

/// Plans a stored graph in order to run it. Another list, or another cluster, may have accepted it.
///
/// **Errors**: all problems of the job.
pub(crate) async fn plan_to_run(
    graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<PreparedJob, Vec<Problem>> {
    let graph = super::value_forms::stored(graph, context.registry.connectors());
    let job = plan(graph, context).await?;
    places::check(&job.plan, &context.registry).map(|()| job)
}
