//! Releases the sources that wait until their job has read what its broadcasts have, such as rules (pure).
//!
//! When no source is catching up, the job takes an aligned checkpoint. Its barrier follows the rows of the
//! broadcasts, so at its end every subtask has them in force. Nothing of this is durable: sources show in
//! gauges what they do, and show it again to a successor.

use std::collections::BTreeMap;

use tokio::sync::oneshot::{self, error::TryRecvError};
use weir_core::metric;
use weir_proto::v1;

use super::orders::{CheckpointRequest, TakenCheckpoint};
use super::state::TaskKey;

/// What the last report of a source task has said.
struct SourceReport {
    token: v1::FencingToken,
    is_catching_up: bool,
}

/// What to do for a source that waits.
pub(super) enum HeldStep {
    Wait,
    Ask(CheckpointRequest),
    Release,
}

#[derive(Default)]
pub(super) struct HeldSources {
    reports: BTreeMap<TaskKey, SourceReport>,
    /// The outcome of the checkpoint, once that was asked for.
    checkpoint: Option<oneshot::Receiver<Result<TakenCheckpoint, String>>>,
    has_checkpoint_ended: bool,
}

/// Whether a gauge of a task is 1.
fn shows(metrics: &v1::TaskMetrics, name: &str) -> bool {
    let mut gauges = metrics.operators.iter().flat_map(|operator| &operator.gauges);
    gauges.any(|gauge| gauge.name == name && gauge.value > 0.0)
}

impl HeldSources {
    /// Takes the report of a source task. Returns whether that source waits.
    pub(super) fn reported(&mut self, task: TaskKey, token: v1::FencingToken, of: &v1::TaskMetrics) -> bool {
        if self.reports.get(&task).is_none_or(|known| known.token != token) {
            self.checkpoint = None;
            self.has_checkpoint_ended = false;
        }
        self.reports.insert(task, SourceReport { token, is_catching_up: shows(of, metric::IS_CATCHING_UP) });
        shows(of, metric::AWAITS_BROADCASTS)
    }

    /// `unfinished` has the present run of each source task that has not finished.
    pub(super) fn next_step(&mut self, unfinished: &[(TaskKey, v1::FencingToken)]) -> HeldStep {
        let has_caught_up = |(task, token): &(TaskKey, v1::FencingToken)| {
            self.reports.get(task).is_some_and(|report| report.token == *token && !report.is_catching_up)
        };
        if !unfinished.iter().all(has_caught_up) {
            return HeldStep::Wait;
        }
        let Some(outcome) = &mut self.checkpoint else {
            let (reply, outcome) = oneshot::channel();
            self.checkpoint = Some(outcome);
            return HeldStep::Ask(CheckpointRequest::Checkpoint(reply));
        };
        // A failure counts too: a job whose checkpoints cannot complete must not stand still for that.
        self.has_checkpoint_ended |= !matches!(outcome.try_recv(), Err(TryRecvError::Empty));
        if self.has_checkpoint_ended { HeldStep::Release } else { HeldStep::Wait }
    }

    /// Whether a barrier must not overtake rows, because sources are released behind it.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.checkpoint.is_some() && !self.has_checkpoint_ended
    }
}

#[cfg(test)]
mod tests {
    use weir_core::{SubtaskIndex, VertexId};

    use super::*;

    fn showing(name: &str) -> v1::TaskMetrics {
        let mut operator = v1::OperatorMetrics::default();
        let gauge = operator.gauges.push_mut(Default::default());
        gauge.name = name.to_owned();
        gauge.value = 1.0;
        v1::TaskMetrics { operators: vec![operator], ..Default::default() }
    }

    #[test]
    fn events_are_released_behind_a_checkpoint_that_follows_the_rules() {
        let task = |vertex| TaskKey { vertex: VertexId(vertex), subtask: SubtaskIndex(0) };
        let run = |region_attempt| v1::FencingToken { region_attempt, ..Default::default() };
        let (events, rules) = (task(0), task(1));
        let mut held = HeldSources::default();
        for attempt in 0..2 {
            let sources = [(events, run(attempt)), (rules, run(attempt))];
            assert!(held.reported(events, run(attempt), &showing(metric::AWAITS_BROADCASTS)));
            assert!(matches!(held.next_step(&sources), HeldStep::Wait), "this run has not reported");
            assert!(!held.reported(rules, run(attempt), &showing(metric::IS_CATCHING_UP)));
            assert!(matches!(held.next_step(&sources), HeldStep::Wait));
            held.reported(rules, run(attempt), &v1::TaskMetrics::default());
            let HeldStep::Ask(request) = held.next_step(&sources) else { panic!("no checkpoint") };
            assert!(matches!(held.next_step(&sources), HeldStep::Wait) && held.awaits_checkpoint());
            drop(request);
            assert!(matches!(held.next_step(&sources), HeldStep::Release));
            assert!(matches!(held.next_step(&sources), HeldStep::Release), "a notice can be lost");
        }
    }
}
