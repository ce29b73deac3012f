//! What the sources of a job have in common when they name one
//! [log](crate::connector::SourceProperties::shared_log): the hub that reads it, and the **cuts** at which
//! they take their barriers.
//!
//! A task that is to send a barrier [asks for a cut](LogSeat::ask_for_cut), and reads on. The hub puts it
//! behind the same end of a transaction for all readers. Each [waits there](LogSeat::wait_at) until its task
//! has [passed](LogSeat::pass) the cut. A cut has the number of its checkpoint, and replaces all older ones.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;
use weir_core::CheckpointId;

/// The place of one source among those that read a log. Its task and its reader each have a clone.
#[derive(Clone, Debug)]
pub struct LogSeat {
    log: Arc<SharedLog>,
    index: usize,
    state: watch::Sender<SeatState>,
}

#[derive(Debug)]
struct SharedLog {
    seat_count: usize,
    newest_cut: watch::Sender<CheckpointId>,
    hub: OnceLock<Arc<dyn Any + Send + Sync>>,
}

#[derive(Clone, Copy, Debug)]
struct SeatState {
    is_following: bool,
    reached: CheckpointId,
    passed: CheckpointId,
}

impl SeatState {
    fn is_at(&self, cut: CheckpointId) -> bool {
        !self.is_following || self.reached >= cut
    }
}

impl LogSeat {
    /// The seats of a log that so many sources read.
    pub fn all(seat_count: usize) -> Vec<LogSeat> {
        let newest_cut = watch::Sender::new(CheckpointId(0));
        let log = Arc::new(SharedLog { seat_count, newest_cut, hub: OnceLock::new() });
        let state = SeatState { is_following: false, reached: CheckpointId(0), passed: CheckpointId(0) };
        let seat = |index| LogSeat { log: Arc::clone(&log), index, state: watch::Sender::new(state) };
        (0..seat_count).map(seat).collect()
    }

    /// The seat of a reader that has its log to itself.
    pub fn alone() -> LogSeat {
        LogSeat::all(1).remove(0)
    }

    /// Its number, from 0.
    pub fn index(&self) -> usize {
        self.index
    }

    /// How many sources read the log.
    pub fn seat_count(&self) -> usize {
        self.log.seat_count
    }

    /// For a reader: what all of them share. The first one creates it. `None` if that has another type.
    pub fn hub<H: Any + Send + Sync>(&self, create: impl FnOnce() -> H) -> Option<Arc<H>> {
        Arc::clone(self.log.hub.get_or_init(|| Arc::new(create()))).downcast().ok()
    }

    /// For a reader: the newest cut that any task has asked for.
    pub fn newest_cut(&self) -> watch::Receiver<CheckpointId> {
        self.log.newest_cut.subscribe()
    }

    /// For a reader: whether it gets the log and its cuts. Otherwise its task sends barriers at once.
    pub fn set_following(&self, is_following: bool) {
        self.state.send_modify(|state| state.is_following = is_following);
    }

    /// For a reader that has returned all before a cut: waits until it may return more.
    pub async fn wait_at(&self, cut: CheckpointId) {
        self.state.send_modify(|state| state.reached = cut);
        self.wait_until(|state| state.passed >= cut).await;
    }

    /// For a task: asks for a cut, and gives up the older ones.
    pub fn ask_for_cut(&self, cut: CheckpointId) {
        self.pass(CheckpointId(cut.0.saturating_sub(1)));
        self.log.newest_cut.send_modify(|newest| *newest = cut.max(*newest));
    }

    /// For a task: whether its reader is at the cut, or does not follow the log.
    pub fn is_at(&self, cut: CheckpointId) -> bool {
        self.state.borrow().is_at(cut)
    }

    /// For a task: waits until [`LogSeat::is_at`] holds. **Cancel safety**: safe.
    pub async fn reached(&self, cut: CheckpointId) {
        self.wait_until(|state| state.is_at(cut)).await;
    }

    /// For a task: it has taken the cut, or never will.
    pub fn pass(&self, cut: CheckpointId) {
        self.state.send_modify(|state| state.passed = cut.max(state.passed));
    }

    async fn wait_until(&self, condition: impl FnMut(&SeatState) -> bool) {
        // The seat is a sender, so the channel stays open.
        drop(self.state.subscribe().wait_for(condition).await);
    }
}
