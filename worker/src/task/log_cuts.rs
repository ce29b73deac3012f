//! Delays the barriers and the stop of a source that [reads a log](weir_connector_api::shared_log), until its
//! reader is at the same end of a transaction as all others of that log.
//!
//! The wait is bounded, because a transaction may be larger than any timeout. Positions hold within a
//! transaction too, so a barrier that cannot wait loses nothing: its checkpoint only has a part of one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_connector_api::Registry;
use weir_connector_api::shared_log::LogSeat;
use weir_core::{Barrier, CheckpointId, Clock};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;
use weir_graph::rebuild::is_paused;

use super::orders::AfterBarrier;
use crate::input::OvertakeTimer;
use crate::task_key::TaskKey;

/// A barrier that may overtake waits at least so long for the end of a transaction.
pub const OVERTAKE_AFTER_MIN: Duration = Duration::from_secs(2);
/// Longest wait of a stop without a barrier.
const STOP_PATIENCE: Duration = Duration::from_secs(10);
/// The cut of such a stop.
const LAST_CUT: CheckpointId = CheckpointId(u64::MAX);

/// The seats of those tasks whose sources read a log. Such a source has one subtask, and the first subtasks
/// of all vertices share a slot.
pub fn seats(
    plan: &JobPlan,
    tasks: impl Iterator<Item = TaskKey>,
    registry: &Registry,
) -> BTreeMap<TaskKey, LogSeat> {
    let log_of = |task: TaskKey| {
        let operators = &plan.vertices[task.vertex.index()].operators;
        let source = operators.first().filter(|head| head.role == PlannedRole::Source && !is_paused(head))?;

        Some((source.kind.as_str(), registry.describe_source(&source.kind, &source.settings)?.shared_log?))
    };
    let mut readers: BTreeMap<_, Vec<TaskKey>> = BTreeMap::new();
    for task in tasks {
        if let Some(log) = log_of(task) {
            readers.entry(log).or_default().push(task);
        }
    }
    let seated = |tasks: Vec<TaskKey>| {
        let seats = LogSeat::all(tasks.len());
        tasks.into_iter().zip(seats)
    };
    readers.into_values().flat_map(seated).collect()
}

/// The cut that a source waits for.
pub(super) struct LogCuts {
    /// `None` for a source that never waits.
    seat: Option<LogSeat>,
    awaited: Option<AwaitedCut>,
    patience: Duration,
    overtake_timer: Arc<OvertakeTimer>,
    clock: Arc<dyn Clock>,
}

#[derive(Clone, Copy)]
struct AwaitedCut {
    cut: CheckpointId,
    /// `None` for a stop.
    trigger: Option<(Barrier, AfterBarrier)>,
    deadline: Duration,
}

impl LogCuts {
    pub(super) fn new(
        seat: Option<LogSeat>,
        checkpoint_timeout: Duration,
        overtake_timer: Arc<OvertakeTimer>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        LogCuts { seat, awaited: None, patience: checkpoint_timeout / 2, overtake_timer, clock }
    }

    /// Whether the source must not pause, however far ahead it is in event time. The source that is behind
    /// may need the log to move, which waits for this one.
    pub(super) fn must_read(&self) -> bool {
        self.awaited.is_some() || self.seat.as_ref().is_some_and(|seat| seat.seat_count() > 1)
    }

    /// Keeps a barrier until [`LogCuts::due_trigger`] returns it. `false` if it is to be sent at once.
    /// A source that `is_held` has given no rows, and would never read up to a cut.
    pub(super) fn delays(&mut self, barrier: Barrier, after: AfterBarrier, is_held: bool) -> bool {
        if is_held {
            self.pass(barrier.checkpoint);
            return false;
        }
        self.ask(barrier.checkpoint, Some((barrier, after)), self.patience);
        self.seat.is_some()
    }

    /// Whether the source may obey an order to stop.
    pub(super) fn may_stop(&mut self) -> bool {
        self.ask(LAST_CUT, None, STOP_PATIENCE);
        self.seat.is_none() || self.due_cut().is_some()
    }

    fn ask(&mut self, cut: CheckpointId, trigger: Option<(Barrier, AfterBarrier)>, patience: Duration) {
        let Some(seat) = &self.seat else { return };
        if self.awaited.is_none_or(|awaited| awaited.cut < cut) {
            seat.ask_for_cut(cut);
            let deadline = self.clock.monotonic().saturating_add(patience);
            self.awaited = Some(AwaitedCut { cut, trigger, deadline });
        }
    }

    /// The barrier that is to be sent now.
    pub(super) fn due_trigger(&self) -> Option<(Barrier, AfterBarrier)> {
        self.due_cut()?.trigger
    }

    fn due_cut(&self) -> Option<AwaitedCut> {
        let (seat, awaited) = self.seat.as_ref().zip(self.awaited)?;
        if seat.is_at(awaited.cut) || self.overtake_timer.overtaking().is_some() {
            return Some(awaited);
        }
        (self.clock.monotonic() >= awaited.deadline).then(|| {
            tracing::warn!("a transaction is too large to wait for, so its rows are published in parts");
            awaited
        })
    }

    /// The source has sent the barrier, or never will.
    pub(super) fn pass(&mut self, checkpoint: CheckpointId) {
        self.awaited.take_if(|awaited| awaited.cut <= checkpoint);
        self.seat.iter().for_each(|seat| seat.pass(checkpoint));
    }

    /// Waits until a barrier or the stop is due. **Cancel safety**: safe.
    pub(super) async fn due(&self) {
        let Some((seat, awaited)) = self.seat.as_ref().zip(self.awaited) else {
            return std::future::pending().await;
        };
        tokio::select! {
            biased;
            () = seat.reached(awaited.cut) => {}
            () = self.overtake_timer.wait() => {}
            () = self.clock.sleep(awaited.deadline.saturating_sub(self.clock.monotonic())) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use weir_core::Passage;
    use weir_testkit::FakeClock;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn following() -> (LogCuts, LogSeat, FakeClock) {
        let (seat, fake) = (LogSeat::alone(), FakeClock::default());
        seat.set_following(true);
        let clock: Arc<dyn Clock> = Arc::new(fake.clone());
        let timer = Arc::new(OvertakeTimer::new(Arc::clone(&clock), Some(OVERTAKE_AFTER_MIN)));
        (LogCuts::new(Some(seat.clone()), TIMEOUT, timer, clock), seat, fake)
    }

    fn trigger(cuts: &mut LogCuts, checkpoint: u64, passage: Passage) {
        let barrier = Barrier { checkpoint: CheckpointId(checkpoint), passage };
        cuts.overtake_timer.barrier_arrived(barrier);
        assert!(cuts.delays(barrier, AfterBarrier::GoOn, false) && cuts.must_read());
    }

    fn due(cuts: &LogCuts) -> Option<u64> {
        let checkpoint = cuts.due_trigger().map(|(barrier, _)| barrier.checkpoint.0);
        assert_eq!(cuts.due().now_or_never().is_some(), checkpoint.is_some());
        checkpoint
    }

    #[test]
    fn barrier_waits_for_its_cut_and_reader_for_its_barrier() {
        let (mut cuts, seat, _) = following();
        trigger(&mut cuts, 1, Passage::Waits);
        assert_eq!(due(&cuts), None);
        let mut waiting = Box::pin(seat.wait_at(CheckpointId(1)));
        assert_eq!((waiting.as_mut().now_or_never(), due(&cuts)), (None, Some(1)));
        // The abortion of the first was lost.
        trigger(&mut cuts, 2, Passage::Waits);
        assert_eq!((waiting.now_or_never(), due(&cuts)), (Some(()), None));
        seat.set_following(false);
        assert_eq!(due(&cuts), Some(2));
        cuts.pass(CheckpointId(2));
        assert_eq!((due(&cuts), cuts.must_read()), (None, false));
    }

    #[test]
    fn held_source_sends_its_barrier_at_once_and_lets_its_reader_pass_the_cut() {
        let (mut cuts, seat, _) = following();
        let barrier = Barrier { checkpoint: CheckpointId(1), passage: Passage::Waits };
        assert!(!cuts.delays(barrier, AfterBarrier::GoOn, true));
        assert_eq!((seat.wait_at(CheckpointId(1)).now_or_never(), due(&cuts)), (Some(()), None));
    }

    #[test]
    fn endless_transaction_holds_up_neither_checkpoints_nor_a_stop() {
        let (mut cuts, _, clock) = following();
        for (checkpoint, passage, patience) in
            [(1, Passage::Waits, TIMEOUT / 2), (2, Passage::MayOvertake, OVERTAKE_AFTER_MIN)]
        {
            trigger(&mut cuts, checkpoint, passage);
            clock.advance(patience - Duration::from_millis(1));
            assert_eq!(due(&cuts), None);
            clock.advance(Duration::from_millis(1));
            assert_eq!(due(&cuts), Some(checkpoint));
            cuts.overtake_timer.passed(CheckpointId(checkpoint));
        }
        assert!(!cuts.may_stop());
        clock.advance(STOP_PATIENCE);
        assert!(cuts.may_stop());
    }
}
