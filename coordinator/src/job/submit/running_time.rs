//! Decides which steps of a submitted job count running time, because no watermark reaches their TTL.
//!
//! The choice is written into the graph, so every later plan of the job has it. A restored step that counts
//! running time goes on so, since its rows are dated by it.
//! Where a TTL has stood still, its user may rely on the rows, and is warned.

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::Manifest;
use weir_core::batch::event_time_index;
use weir_core::{EventTime, Problem};
use weir_graph::JobPlan;
use weir_graph::config::{RUNNING_TIME_STEPS, listed_steps};
use weir_graph::state_change::TtlInput;

use super::{PreparedJob, migrate, plan};
use crate::job::master::CoordinatorContext;
use crate::job::plans::as_it_was;

/// What a checkpoint says of a step with state.
#[derive(Clone, Copy, Debug)]
struct Past {
    /// `None` if the step had no TTL, and its rows have no time.
    input: Option<TtlInput>,
    counts_running_time: bool,
    /// Whether each subtask has a watermark that is a time.
    has_watermark: bool,
}

impl Past {
    /// Whether running time could expire rows that were kept so far, or rows of an unknown age.
    fn has_stood_still(self) -> bool {
        let has_run = |input: TtlInput| input == TtlInput::Timed && self.has_watermark;
        !self.counts_running_time && self.input.is_some_and(|input| !has_run(input))
    }
}

/// The job with its choice, and the warnings. `manifest` is what it starts from.
///
/// **Errors**: it cannot be planned with that choice, or asks for the TTLs of an earlier release.
pub(super) async fn settled(
    job: PreparedJob,
    manifest: Option<&Manifest>,
    context: &CoordinatorContext,
) -> Result<(PreparedJob, Vec<Problem>), Vec<Problem>> {
    migrate::refuse_old_ttl_values(&job.graph, manifest)?;
    let pasts = match manifest {
        Some(manifest) => pasts(&job, manifest, context).await,
        None => BTreeMap::new(),
    };
    let inputs = &job.bounds.ttl_inputs;
    let timeless = job.bounds.timeless_steps();
    let mut steps = BTreeSet::new();
    let mut risks = Vec::new();
    for (uid, past) in pasts.iter().filter(|(_, past)| past.counts_running_time) {
        steps.insert(uid.as_str());
        if past.input == Some(TtlInput::Timeless) && inputs.get(uid) == Some(&TtlInput::Timed) {
            let reason = "its rows are dated by running time, so its TTL goes on counting that although it \
                          now gets watermarks: start it without state to count event time";
            risks.push(risk_of(uid, reason));
        }
    }
    steps.extend(&timeless);
    for uid in timeless.iter().filter(|uid| pasts.get(**uid).is_some_and(|past| past.has_stood_still())) {
        let reason = "its TTL gets no watermark, and begins to count running time. Restored rows without a \
                      time get a whole TTL, and those with an old event time expire at once: remove the TTL \
                      to keep them";
        risks.push(risk_of(uid, reason));
    }
    let joins = job.bounds.clock_risks.iter().filter(|(uid, _)| timeless.contains(uid.as_str()));
    risks.extend(joins.map(|(uid, risk)| risk_of(uid, risk)));
    let mut graph = job.graph.clone();
    graph.config.remove(RUNNING_TIME_STEPS);
    if !steps.is_empty() {
        graph.config.insert(RUNNING_TIME_STEPS.to_owned(), Vec::from_iter(steps).join(","));
    }
    Ok((if graph == job.graph { job } else { plan(graph, context).await? }, risks))
}

fn risk_of(uid: &str, reason: &str) -> Problem {
    Problem { operator: uid.to_owned(), field: String::new(), reason: reason.to_owned(), nearest: None }
}

/// A join stores the event times of its rows even without a TTL.
fn has_dated_rows(plan: &JobPlan, uid: &str) -> bool {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let joins = operators.filter(|operator| operator.uid.as_str() == uid && operator.kind == "join");
    joins.flat_map(|join| &join.inputs).any(|input| event_time_index(input).is_some())
}

/// The past of each step that can count running time, and has state in the manifest.
async fn pasts(
    job: &PreparedJob,
    manifest: &Manifest,
    context: &CoordinatorContext,
) -> BTreeMap<String, Past> {
    // An old job that cannot be read or planned is reported with the state.
    let graph = as_it_was(manifest, job).unwrap_or_default();
    let listed = graph.config.get(RUNNING_TIME_STEPS).cloned().unwrap_or_default();
    if listed.is_empty() && job.bounds.timeless_steps().is_empty() {
        return BTreeMap::new();
    }
    let counting = listed_steps(&listed);
    let before = plan(graph, context).await.ok();
    let is_time = |watermark: EventTime| EventTime::MIN < watermark && watermark < EventTime::MAX;
    let mut pasts = BTreeMap::new();
    for state in manifest.operators.iter().filter(|of| job.bounds.ttl_inputs.contains_key(of.uid.as_str())) {
        let uid = state.uid.as_str();
        let input = match &before {
            Some(before) => before.bounds.ttl_inputs.get(uid).copied(),
            None => Some(TtlInput::Timeless),
        };
        let is_dated = before.as_ref().is_some_and(|before| has_dated_rows(&before.plan, uid));
        let past = Past {
            input: input.filter(|input| *input != TtlInput::NoTtl || is_dated),
            counts_running_time: counting.contains(uid),
            has_watermark: state.subtasks.iter().all(|subtask| is_time(subtask.watermark_in)),
        };
        pasts.insert(uid.to_owned(), past);
    }
    pasts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ttl_that_has_left_no_time_to_go_on_from_has_stood_still() {
        for (input, counts_running_time, has_watermark, expected) in [
            (None, false, false, false),
            (Some(TtlInput::Timeless), true, false, false),
            (Some(TtlInput::Timed), false, true, false),
            (Some(TtlInput::Timed), false, false, true),
            (Some(TtlInput::Timeless), false, true, true),
            (Some(TtlInput::NoTtl), false, false, true),
            (Some(TtlInput::Ends), false, false, true),
        ] {
            let past = Past { input, counts_running_time, has_watermark };
            assert_eq!(past.has_stood_still(), expected, "{past:?}");
        }
    }
}
