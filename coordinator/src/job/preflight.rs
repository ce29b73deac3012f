//! Asks the sinks of a plan, once, at submission, whether the outside systems suit them. What would stop the
//! job later refuses it now; what is only risky is said to the person who submits it.

use futures::future::join_all;
use weir_core::Problem;
use weir_core::error::report;
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;

use crate::config::seconds;
use crate::splits::enumerate::SplitListing;

const NO_CHECKPOINTS: &str = "the job takes no checkpoints, so nobody sees this output before the job ends: \
                              set execution.checkpointing.interval";

/// Risks, by sink.
///
/// **Errors**: one problem per sink that cannot work, or did not answer in time.
pub(super) async fn preflight(plan: &JobPlan, listing: &SplitListing) -> Result<Vec<Problem>, Vec<Problem>> {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let sinks = operators.filter(|operator| operator.role == PlannedRole::Sink);
    let asked = sinks.filter_map(|sink| Some((sink, listing.registry.sink(&sink.kind)?)));
    let answers = join_all(asked.map(|(sink, factory)| async move {
        let answer = tokio::select! {
            answer = factory.preflight(&sink.settings) => {
                answer.map_err(|error| format!("{} [{}]", report(&error), error.code))
            }
            () = listing.clock.sleep(listing.timeout) => {
                Err(format!("what it writes to did not answer within {}", seconds(listing.timeout)))
            }
        };
        // Sinks with slots show nothing before its commit.
        let waits = plan.options.checkpoints.interval.is_none() && factory.slots(&sink.settings).is_some();
        let waits = waits.then(|| NO_CHECKPOINTS.to_owned());
        (sink, answer.map(|risks| risks.into_iter().chain(waits)))
    }))
    .await;
    let (mut risks, mut problems) = (Vec::new(), Vec::new());
    for (sink, answer) in answers {
        let said = |reason: String| Problem {
            operator: sink.uid.0.clone(),
            field: String::new(),
            reason,
            nearest: None,
        };
        match answer {
            Ok(found) => risks.extend(found.map(said)),
            Err(reason) => problems.push(said(reason)),
        }
    }
    if problems.is_empty() { Ok(risks) } else { Err(problems) }
}
