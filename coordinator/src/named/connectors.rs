//! Asks the outside systems whether a revision can work, while the one before it runs.

use futures::future::join_all;
use weir_core::Problem;
use weir_graph::plan::PlannedRole;

use super::one_way::counterpart;
use super::succession::Succession;
use crate::job::master::CoordinatorContext;
use crate::job::preflight::{preflight, store_risk};
use crate::splits::enumerate::check_input;
use crate::splits::positions::restore_warnings;

/// The risks that the connectors find.
///
/// **Errors**: one problem for each source, sink, lookup table or function that cannot work.
pub(crate) async fn check_connectors(
    Succession { job, found, judgement, .. }: &Succession,
    context: &CoordinatorContext,
) -> Result<Vec<Problem>, Vec<Problem>> {
    let listing = &context.listing();
    let (mut risks, mut problems) = match preflight(&job.plan, listing).await {
        Ok(risks) => (risks, Vec::new()),
        Err(problems) => (Vec::new(), problems),
    };
    risks.extend(store_risk(&job.plan, &job.store, context.clock.as_ref()).await);
    let all = Vec::from_iter(job.plan.operators_in(PlannedRole::Source));
    let checks = Vec::from_iter(all.iter().map(|source| check_input(source, listing)));
    for (source, checked) in all.into_iter().zip(join_all(checks).await) {
        let Err(reason) = checked else { continue };
        // A source that goes on from its position no longer needs its configured start, which may have
        // expired. Then it fails the check in the same way with its old settings.
        let old = judgement.before.as_ref().and_then(|plan| counterpart(source, plan));
        let is_old = match old {
            Some(old) if old.settings == source.settings => true,
            Some(old) => check_input(old, listing).await.is_err_and(|before| before == reason),
            None => false,
        };
        let problem = Problem { operator: source.uid.0.clone(), field: String::new(), reason, nearest: None };
        if is_old { risks.push(problem) } else { problems.push(problem) }
    }
    if let Some((_, point)) = found {
        risks.extend(restore_warnings(&point.manifest, &job.plan, listing).await);
    }
    if problems.is_empty() { Ok(risks) } else { Err(problems) }
}
