//! Releases the sources that wait until their job has read what its broadcasts have, such as rules (pure).
//!
//! When no source is catching up, the job takes an aligned checkpoint. Its barrier follows the rows of the
//! broadcasts, so at its end every subtask has them in force. Nothing of this is durable: sources show in
//! gauges what they do, and show it again to a successor.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot::{self, error::TryRecvError};
use weir_core::metric;
use weir_proto::v1;

use super::orders::{CheckpointRequest, TakenCheckpoint};
use super::state::TaskKey;

/// How often the checkpoint is tried. A job whose checkpoints cannot complete must not stand still for that.
pub(super) const TRIES_MAX: u32 = 5;
/// The least time from one try to the next.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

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
    /// The outcome of the checkpoint that was asked for, until it is known.
    checkpoint: Option<oneshot::Receiver<Result<TakenCheckpoint, String>>>,
    tries: u32,
    retry_at: Duration,
    is_released: bool,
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
            (self.tries, self.retry_at, self.is_released) = Default::default();
        }
        self.reports.insert(task, SourceReport { token, is_catching_up: shows(of, metric::IS_CATCHING_UP) });
        shows(of, metric::AWAITS_BROADCASTS)
    }

    /// `unfinished` has the present run of each source task that has not finished. `tries_max` is 0 for a
    /// job that must take no checkpoint.
    pub(super) fn next_step(
        &mut self,
        unfinished: &[(TaskKey, v1::FencingToken)],
        tries_max: u32,
        now: Duration,
    ) -> HeldStep {
        let has_caught_up = |(task, token): &(TaskKey, v1::FencingToken)| {
            self.reports.get(task).is_some_and(|report| report.token == *token && !report.is_catching_up)
        };
        if !unfinished.iter().all(has_caught_up) {
            return HeldStep::Wait;
        }
        let outcome = self.checkpoint.as_mut().map(oneshot::Receiver::try_recv);
        if matches!(outcome, Some(Err(TryRecvError::Empty))) {
            return HeldStep::Wait;
        }
        self.checkpoint = None;
        // After a failed checkpoint, rules may still be on their way.
        self.is_released |= matches!(outcome, Some(Ok(Ok(_)))) || self.tries >= tries_max;
        if self.is_released {
            return HeldStep::Release;
        }
        if now < self.retry_at {
            return HeldStep::Wait;
        }
        let (reply, outcome) = oneshot::channel();
        self.checkpoint = Some(outcome);
        self.tries += 1;
        self.retry_at = now + RETRY_PAUSE;
        HeldStep::Ask(CheckpointRequest::Checkpoint(reply))
    }

    /// Whether a barrier must not overtake rows, because sources are released behind it.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.checkpoint.is_some()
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
            let step = |held: &mut HeldSources| held.next_step(&sources, TRIES_MAX, Duration::ZERO);
            assert!(held.reported(events, run(attempt), &showing(metric::AWAITS_BROADCASTS)));
            assert!(matches!(step(&mut held), HeldStep::Wait), "this run has not reported");
            assert!(!held.reported(rules, run(attempt), &showing(metric::IS_CATCHING_UP)));
            assert!(matches!(step(&mut held), HeldStep::Wait));
            held.reported(rules, run(attempt), &v1::TaskMetrics::default());
            let HeldStep::Ask(request) = step(&mut held) else { panic!("no checkpoint") };
            assert!(matches!(step(&mut held), HeldStep::Wait) && held.awaits_checkpoint());
            let CheckpointRequest::Checkpoint(reply) = request else { panic!("another request") };
            let taken = TakenCheckpoint { checkpoint_id: 1, path: String::new(), duration: Duration::ZERO };
            assert!(reply.send(Ok(taken)).is_ok());
            assert!(matches!(step(&mut held), HeldStep::Release));
            assert!(matches!(step(&mut held), HeldStep::Release), "a notice can be lost");
        }
    }

    #[test]
    fn failed_checkpoint_is_tried_again_after_a_pause_but_not_for_ever() {
        let steps = |tries_max| {
            let mut held = HeldSources::default();
            [0, 1, 2, 3].map(|second| match held.next_step(&[], tries_max, Duration::from_secs(second)) {
                HeldStep::Wait => "wait",
                HeldStep::Ask(request) => {
                    request.refuse("the store is away");
                    "ask"
                }
                HeldStep::Release => "release",
            })
        };
        assert_eq!(steps(2), ["ask", "wait", "ask", "release"]);
        assert_eq!(steps(0), ["release"; 4]);
    }
}
