//! Shows sources their positions at the two moments at which they have no readers: before a job starts from a
//! checkpoint, and after it has finished. What they answer stops no job.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use weir_checkpoint::{Manifest, SplitState};
use weir_connector_api::{OperatorError, Split};
use weir_core::error::report;
use weir_core::{OperatorUid, Problem};
use weir_graph::JobPlan;
use weir_graph::plan::{PlannedOperator, PlannedRole};
use weir_graph::rebuild::is_paused;

use super::enumerate::SplitListing;
use crate::config::seconds;

/// Longest wait for a source. Kafka's client gives its reason after 10 s.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// The splits of a source in a manifest.
pub(crate) fn splits_in<'m>(manifest: &'m Manifest, source: &OperatorUid) -> Vec<&'m SplitState> {
    let states = manifest.operators.iter().filter(|state| state.uid == *source);
    states.flat_map(|state| &state.subtasks).flat_map(|subtask| &subtask.splits).collect()
}

/// The input that a job which starts from this manifest will not read.
pub(crate) async fn restore_warnings(
    manifest: &Manifest,
    plan: &JobPlan,
    listing: &SplitListing,
) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for source in sources(plan) {
        if !manifest.operators.iter().any(|state| state.uid == source.uid && state.kind == source.kind) {
            continue;
        }
        let (finished, open) =
            splits_in(manifest, &source.uid).into_iter().partition(|split| split.is_finished);
        let asked = async {
            let configured = listing.registry.configured_source(&source.kind, &source.settings)?;
            configured.restore_warnings(owned(finished), owned(open)).await
        };
        let said = in_time(asked, listing).await;
        for reason in said.unwrap_or_else(|why| vec![format!("its input is not checked for changes: {why}")])
        {
            warnings.push(Problem {
                operator: source.uid.0.clone(),
                field: String::new(),
                reason,
                nearest: None,
            });
        }
    }
    warnings
}

/// Tells each source of a finished job its last positions. Without periodic checkpoints they hear of none,
/// so that a query moves no consumer group.
pub(crate) fn tell_finished<'s>(
    plan: &JobPlan,
    splits_of: impl Fn(&OperatorUid) -> Vec<&'s SplitState>,
    listing: &SplitListing,
) -> BoxFuture<'static, ()> {
    let mut calls = Vec::new();
    for source in sources(plan).into_iter().filter(|_| plan.options.checkpoints.interval.is_some()) {
        let configured = listing.registry.configured_source(&source.kind, &source.settings);
        let (uid, listing) = (source.uid.clone(), listing.clone());
        let splits = owned(splits_of(&uid));
        calls.push(async move {
            let told = async { configured?.job_finished(splits).await };
            if let Err(why) = in_time(told, &listing).await {
                tracing::warn!(source = %uid, why, "a source has not taken the last positions of the job");
            }
        });
    }
    Box::pin(async move { drop(join_all(calls).await) })
}

fn sources(plan: &JobPlan) -> Vec<&PlannedOperator> {
    plan.operators_in(PlannedRole::Source).filter(|source| !is_paused(source)).collect()
}

pub(crate) fn owned(states: Vec<&SplitState>) -> Vec<Split> {
    let split = |SplitState { index, description, position, .. }| Split { index, description, position };
    states.into_iter().cloned().map(split).collect()
}

async fn in_time<T>(
    call: impl Future<Output = Result<T, OperatorError>>,
    listing: &SplitListing,
) -> Result<T, String> {
    tokio::select! {
        biased;
        answer = call => answer.map_err(|error| format!("{} [{}]", report(&error), error.code)),
        () = listing.clock.sleep(WAIT_MAX) => Err(format!("it did not answer within {}", seconds(WAIT_MAX))),
    }
}
