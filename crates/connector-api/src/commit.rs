//! What a committer gets: the job it publishes for, what is published already, and whether to go on.
//!
//! A publisher can die after its output became visible and before anybody heard of it. Guessing then loses
//! output or shows it twice. So a sink slot writes a marker together with its output: the cut that was
//! published. Every publisher fences first, which ends what was in doubt. Then it reads the marker and
//! publishes what is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, Clock, FencingToken, Incarnation, JobId, OperatorUid, SubtaskIndex, Value};

use crate::sink::Committable;
use crate::{MemoryBudget, OperatorError, Result};

/// Names the output that a checkpoint, or the end of a job, has committed. Unique over all jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommittedCut {
    /// The incarnation of the job that committed it. A job that starts from a savepoint publishes output of
    /// another incarnation first.
    pub incarnation: Incarnation,
    /// The attempt whose tasks wrote the output.
    pub attempt: FencingToken,
    /// The checkpoint. The end of a job has the id after its last checkpoint.
    pub checkpoint: CheckpointId,
}

impl CommittedCut {
    /// Whether a job that starts from this cut misses rows, after a rollback has removed what its incarnation
    /// published from the checkpoint `undone` on. `held` are the checkpoints of the output that the cut has.
    pub fn misses(&self, undone: u64, mut held: impl Iterator<Item = u64>) -> bool {
        undone <= self.checkpoint.0 && held.all(|checkpoint| checkpoint > undone)
    }
}

/// What a committer gets when it opens.
#[derive(Clone, Debug)]
pub struct CommitContext {
    /// The job.
    pub job: JobId,
    /// Name of the sink.
    pub sink: OperatorUid,
    /// The settings as submitted, already checked.
    pub settings: BTreeMap<String, Value>,
    /// The current incarnation of the job. Names that no other job may use are derived from it.
    pub incarnation: Incarnation,
    /// The attempt that gives the order. A sink that a newer attempt has fenced refuses it.
    pub token: FencingToken,
    /// The sink slot; `None` for sinks without slots, which publish everything at once.
    pub slot: Option<SubtaskIndex>,
    /// Everything up to this checkpoint is known to be published; 0 for nothing. A marker that is older or
    /// missing was lost. Then nobody can say what is missing, and a person has to decide.
    pub published: CheckpointId,
    /// Reports progress and passes on a cancellation.
    pub control: CommitControl,
    /// The memory budget of the worker that publishes.
    pub memory: Arc<MemoryBudget>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

impl CommitContext {
    /// Whether a cut is that of an earlier attempt or of another incarnation.
    pub fn is_restored(&self, cut: &CommittedCut) -> bool {
        cut.incarnation != self.incarnation || cut.attempt != self.token
    }

    /// Says that a failing [`publish`](crate::SinkCommitter::publish) has made nothing visible, and that
    /// nothing it has sent can still become so. A revision on probation can then return to the checkpoint
    /// before. In doubt, as after a commit without an answer, a committer must not say so.
    pub fn note_withheld(&self) {
        self.control.inner.withheld_slots.lock().insert(self.slot);
    }

    /// The part of a cut's output that is not published yet, according to the marker found in the sink slot.
    /// When the marker is at this cut or beyond, the publisher leaves it as it is: a publisher that was
    /// frozen would set it back, and the output after it would be published again.
    pub fn unpublished(
        &self,
        cut: &CommittedCut,
        marker: Option<&CommittedCut>,
        mut committables: Vec<Committable>,
    ) -> Vec<Committable> {
        let Some(marker) = marker.filter(|marker| marker.incarnation == cut.incarnation) else {
            return committables;
        };
        // For a savepoint of another incarnation the checkpoint ids are not enough. That job may have failed
        // and restarted from an earlier checkpoint: then greater ids name other output.
        if cut.incarnation == self.incarnation || cut.attempt == marker.attempt {
            let again = u64::from(planted(planted::MARKER_OFF_BY_ONE));
            committables.retain(|committable| committable.checkpoint.0 + again > marker.checkpoint.0);
        }
        committables
    }

    /// Checks that the checkpoints of this job come after the marker found in the sink slot. Their ids only
    /// grow, unless the coordinator was started from an older copy of its directory: then new output has ids
    /// that [`CommitContext::unpublished`] takes for published.
    ///
    /// **Errors**: permanent; an older attempt has published a cut with this id or a greater one.
    pub fn check_order(&self, cut: &CommittedCut, marker: Option<&CommittedCut>) -> Result<()> {
        let is_own = |cut: &CommittedCut| cut.incarnation == self.incarnation;
        match marker.filter(|marker| is_own(marker) && is_own(cut)) {
            Some(marker) if marker.attempt < cut.attempt && marker.checkpoint >= cut.checkpoint => {
                let message = format!(
                    "an older attempt has published checkpoint {} through the sink, and the job is at {}: \
                     its coordinator has forgotten what came in between",
                    marker.checkpoint, cut.checkpoint
                );
                Err(OperatorError::external("sink-marker-lost", message).permanent())
            }
            _ => Ok(()),
        }
    }
}

/// Connects the engine with a committer that may work on a thread of its own; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct CommitControl {
    inner: Arc<ControlState>,
}

#[derive(Debug, Default)]
struct ControlState {
    steps: AtomicU64,
    is_cancelled: AtomicBool,
    warning: OnceLock<String>,
    withheld_slots: Mutex<BTreeSet<Option<SubtaskIndex>>>,
    lease: Option<Box<dyn CommitLease>>,
}

/// The time for which nobody else is ordered to publish the same.
pub trait CommitLease: std::fmt::Debug + Send + Sync {
    /// Whether it has lasted until now, by the clock. A process that wakes from a freeze runs its threads in
    /// any order: the committer's may come before the one that cancels it.
    fn lasts(&self) -> bool;
}

impl CommitControl {
    /// For an order that also ends with a lease.
    pub fn within(lease: impl CommitLease + 'static) -> CommitControl {
        let state = ControlState { lease: Some(Box::new(lease)), ..ControlState::default() };
        CommitControl { inner: Arc::new(state) }
    }

    /// Reports progress; the committer calls it before each piece of work. Time limits start anew.
    ///
    /// **Errors**: `sink-io` once the order is cancelled, or its lease has ended. Another publisher may be at
    /// work by then, so the caller starts nothing new.
    pub fn advance(&self) -> Result<()> {
        self.inner.steps.fetch_add(1, Ordering::Relaxed);
        let is_over = self.inner.lease.as_ref().is_some_and(|lease| !lease.lasts());
        match is_over || self.inner.is_cancelled.load(Ordering::Acquire) {
            true => Err(OperatorError::external("sink-io", "publishing was cancelled")),
            false => Ok(()),
        }
    }

    /// Warns as [`Gauges::warn`](crate::Gauges::warn) does. Only the first text of an order counts.
    pub fn warn(&self, text: &str) {
        self.inner.warning.get_or_init(|| text.to_owned());
    }

    /// What the committer has warned of.
    pub fn warning(&self) -> Option<&str> {
        self.inner.warning.get().map(String::as_str)
    }

    /// Whether the committer of a slot has called [`CommitContext::note_withheld`].
    pub fn is_withheld(&self, slot: Option<SubtaskIndex>) -> bool {
        self.inner.withheld_slots.lock().contains(&slot)
    }

    /// How often the committer has reported progress.
    pub fn steps(&self) -> u64 {
        self.inner.steps.load(Ordering::Relaxed)
    }

    /// Cancels the order. The engine drops the committer's future as well; this stops work on other threads.
    pub fn cancel(&self) {
        self.inner.is_cancelled.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use weir_core::AttemptNumber;

    use super::*;

    fn cut(incarnation: u128, attempt: u32, checkpoint: u64) -> CommittedCut {
        CommittedCut {
            incarnation: Incarnation(incarnation),
            attempt: FencingToken { term: 1, attempt: AttemptNumber(attempt) },
            checkpoint: CheckpointId(checkpoint),
        }
    }

    fn output(checkpoint: u64) -> Committable {
        Committable {
            sink: "out".into(),
            subtask: SubtaskIndex(0),
            checkpoint: CheckpointId(checkpoint),
            sequence: 0,
            description: Value::Null,
            pieces: Vec::new(),
        }
    }

    fn context() -> CommitContext {
        CommitContext {
            job: JobId(1),
            sink: "out".into(),
            settings: BTreeMap::new(),
            incarnation: Incarnation(7),
            token: FencingToken { term: 1, attempt: AttemptNumber(3) },
            slot: Some(SubtaskIndex(0)),
            published: CheckpointId(0),
            control: CommitControl::default(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(crate::SystemClock::default()),
        }
    }

    /// A coordinator that was started from last week's copy of its directory gives ids again.
    #[test]
    fn checkpoint_ids_that_go_back_are_refused() {
        let is_refused =
            |of, marker: Option<CommittedCut>| context().check_order(&of, marker.as_ref()).is_err();
        assert!(is_refused(cut(7, 3, 51), Some(cut(7, 2, 70))), "its output would be taken for published");
        assert!(!is_refused(cut(7, 3, 51), Some(cut(7, 3, 70))), "an order of before is repeated");
        assert!(!is_refused(cut(7, 2, 51), Some(cut(7, 3, 70))), "so does a publisher that wakes up");
        assert!(!is_refused(cut(7, 3, 71), Some(cut(7, 2, 70))));
        assert!(!is_refused(cut(7, 3, 51), Some(cut(8, 2, 70))), "a savepoint has ids of another job");
        assert!(!is_refused(cut(7, 3, 1), None));
    }

    #[test]
    fn marker_says_what_is_missing() {
        let context = context();
        let missing = |marker: Option<CommittedCut>, of: CommittedCut| -> Vec<u64> {
            let committables = vec![output(4), output(5), output(6)];
            let left = context.unpublished(&of, marker.as_ref(), committables);
            left.iter().map(|committable| committable.checkpoint.0).collect()
        };
        assert_eq!(missing(None, cut(7, 3, 6)), [4, 5, 6]);
        assert_eq!(
            missing(Some(cut(7, 3, 5)), cut(7, 3, 6)),
            [6],
            "a later cut repeats what may be unpublished"
        );
        assert_eq!(missing(Some(cut(7, 3, 9)), cut(7, 2, 6)), [0; 0], "an older cut is published again");
        assert_eq!(
            missing(Some(cut(8, 3, 9)), cut(7, 3, 6)),
            [4, 5, 6],
            "the marker of another job does not count"
        );
        // The job starts from a savepoint of another job, which was stopped after it: already published.
        assert_eq!(missing(Some(cut(8, 2, 7)), cut(8, 2, 6)), [0; 0]);
        // That job had failed after its savepoint and restarted from an earlier checkpoint.
        assert_eq!(missing(Some(cut(8, 3, 7)), cut(8, 2, 6)), [4, 5, 6]);
    }
}
