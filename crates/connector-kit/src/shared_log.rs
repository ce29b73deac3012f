//! Reads the log of a database once for all sources of a job that [share it](weir_connector_api::shared_log).
//!
//! The log is read in **passes**. A pass begins at the least position of the members that follow the log, and
//! hands every chunk to each of them. A member picks its own changes, and skips those that it has seen. The
//! slowest sets the pace, so a member that is busy with a snapshot steps aside. When it comes back, the pass
//! ends with its transaction, and all begin the next one from where they are.
//!
//! A cut enters all queues at once, between two transactions, and needs no room there. So a member whose
//! barrier blocks its output never keeps another from reaching the cut.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::AbortHandle;
use tracing::Instrument;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{OperatorError, Result};
use weir_core::CheckpointId;

/// The log waits while a member has so many deliveries before it.
const QUEUED_MAX: usize = 4;

/// A log, with all else that its members share.
#[async_trait]
pub trait Log: Sized + Send + Sync + 'static {
    /// Where a member goes on.
    type Position: Send + 'static;
    /// A part of the log, of some hundred kilobytes at most.
    type Chunk: Send + Sync + 'static;

    /// Feeds the log from the least of these positions on, of which there is at least one. It is dropped when
    /// the pass ends, which may be just after the next one has begun.
    ///
    /// **Errors**: one member gets the error after all chunks, and the others wait to be dropped.
    async fn read(&self, positions: Vec<Self::Position>, feed: &Feed<Self>) -> Result<()>;
}

/// What a member gets.
pub enum Delivery<C> {
    /// The next part of the log.
    Chunk(Arc<C>),
    /// The member hands all its rows to its reader, and calls [`Member::wait_at`].
    Cut(CheckpointId),
    /// The pass has ended between two transactions. The member calls [`Member::follow`] again.
    End,
}

/// One source of a log. The log is read until the last member is dropped.
pub struct Member<L: Log> {
    hub: Arc<Hub<L>>,
    seat: LogSeat,
    newest_cut: watch::Receiver<CheckpointId>,
}

/// Takes the chunks of one pass.
pub struct Feed<L: Log> {
    hub: Arc<Hub<L>>,
    pass: u64,
}

struct Hub<L: Log> {
    log: L,
    state: Mutex<HubState<L>>,
    newest_cut: watch::Receiver<CheckpointId>,
    delivered: Notify,
    taken: Notify,
}

struct HubState<L: Log> {
    seats: Vec<Seat<L>>,
    /// Counts the passes that have ended.
    pass: u64,
    reading: Option<AbortHandle>,
    is_in_transaction: bool,
    /// The newest cut in the queues.
    placed_cut: CheckpointId,
    failure: Option<OperatorError>,
}

struct Seat<L: Log> {
    role: Role<L::Position>,
    queue: VecDeque<Delivery<L::Chunk>>,
}

enum Role<P> {
    /// No pass begins before it has said whether it follows.
    Undecided,
    Aside,
    /// It follows the next pass from here.
    Waiting(P),
    Following,
}

impl<L: Log> Member<L> {
    /// Takes a seat. The first member creates the log. All others wait until this one follows or steps aside.
    ///
    /// **Errors**: sources of two kinds have given their logs the same name.
    pub fn join(seat: LogSeat, create: impl FnOnce() -> L) -> Result<Member<L>> {
        let hub = seat.hub(|| Hub::new(create(), &seat));
        let hub = hub.ok_or_else(|| OperatorError::internal("sources of two kinds share a log"))?;
        Ok(Member { hub, newest_cut: seat.newest_cut(), seat })
    }

    /// The log.
    pub fn log(&self) -> &L {
        &self.hub.log
    }

    /// Its seat.
    pub fn seat(&self) -> &LogSeat {
        &self.seat
    }

    /// Follows the next pass, which begins at or before `position`. Drops what is left of the last one.
    pub fn follow(&self, position: L::Position) {
        self.hub.change(|state| {
            // Its task may not have taken that cut yet. If it has, the cut holds nobody up.
            let queue = VecDeque::from([Delivery::Cut(state.placed_cut)]);
            state.seats[self.seat.index()] = Seat { role: Role::Waiting(position), queue };
        });
        self.seat.set_following(true);
    }

    /// Lets the others go on without this member, and its task send barriers wherever it is.
    pub fn step_aside(&self) {
        self.seat.set_following(false);
        let aside = Seat { role: Role::Aside, queue: VecDeque::new() };
        self.hub.change(|state| state.seats[self.seat.index()] = aside);
    }

    /// Waits for the next delivery. **Cancel safety**: safe.
    ///
    /// **Errors**: those of [`Log::read`].
    pub async fn next(&mut self) -> Result<Delivery<L::Chunk>> {
        loop {
            let delivered = self.hub.delivered.notified();
            if let Some(delivery) = self.hub.take(self.seat.index()) {
                return delivery;
            }
            tokio::select! {
                () = delivered => {}
                Ok(()) = self.newest_cut.changed() => self.hub.change(|_| ()),
            }
        }
    }

    /// Waits until the reader has taken all `steps`, and its task has sent the barrier. The reader must
    /// return the event of a step, and take its position, as soon as it receives it.
    pub async fn wait_at<S>(&self, cut: CheckpointId, steps: &mpsc::Sender<S>) {
        drop(steps.reserve_many(steps.max_capacity()).await);
        self.seat.wait_at(cut).await;
    }
}

impl<L: Log> Drop for Member<L> {
    fn drop(&mut self) {
        self.step_aside();
    }
}

impl<L: Log> Feed<L> {
    /// Hands a chunk to all members, and waits until they have room for the next. Cuts follow only chunks
    /// that end between two transactions, so what has arrived is best divided after its last commit.
    pub async fn send(&self, chunk: L::Chunk, ends_in_transaction: bool) {
        let chunk = Arc::new(chunk);
        self.hub.change(|state| {
            if state.pass == self.pass {
                state.is_in_transaction = ends_in_transaction;
                state.following().for_each(|seat| seat.queue.push_back(Delivery::Chunk(Arc::clone(&chunk))));
            }
        });
        loop {
            let taken = self.hub.taken.notified();
            if self.hub.state.lock().has_room_for(self.pass) {
                return;
            }
            taken.await;
        }
    }
}

impl<L: Log> Hub<L> {
    fn new(log: L, seat: &LogSeat) -> Hub<L> {
        let undecided = |_| Seat { role: Role::Undecided, queue: VecDeque::new() };
        let state = HubState {
            seats: (0..seat.seat_count()).map(undecided).collect(),
            pass: 0,
            reading: None,
            is_in_transaction: false,
            placed_cut: CheckpointId(0),
            failure: None,
        };
        let (delivered, taken) = (Notify::new(), Notify::new());
        Hub { log, state: Mutex::new(state), newest_cut: seat.newest_cut(), delivered, taken }
    }

    fn take(&self, index: usize) -> Option<Result<Delivery<L::Chunk>>> {
        let mut state = self.state.lock();
        let delivery = state.seats[index].queue.pop_front();
        if delivery.is_some() {
            self.taken.notify_waiters();
        }
        delivery.map(Ok).or_else(|| state.failure.take().map(Err))
    }

    /// Changes the state, and does all that is due before and after that.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut HubState<L>)) {
        let mut state = self.state.lock();
        let newest_cut = *self.newest_cut.borrow();
        state.place(newest_cut);
        change(&mut state);
        state.place(newest_cut);
        if state.is_pass_over() {
            state.end_pass();
            state.place(newest_cut);
        }
        if let Some(positions) = state.begin_pass() {
            let feed = Feed { hub: Arc::clone(self), pass: state.pass };
            state.reading = Some(tokio::spawn(read(positions, feed).in_current_span()).abort_handle());
        }
        drop(state);
        self.delivered.notify_waiters();
        self.taken.notify_waiters();
    }
}

/// Runs a pass.
async fn read<L: Log>(positions: Vec<L::Position>, feed: Feed<L>) {
    /// Also tells the members of a panic.
    struct Outcome<L: Log>(Feed<L>, Option<OperatorError>);

    impl<L: Log> Drop for Outcome<L> {
        fn drop(&mut self) {
            let Outcome(Feed { hub, pass }, error) = self;
            let mut state = hub.state.lock();
            if state.pass == *pass {
                let ended = || OperatorError::internal("the task that reads the log has ended");
                state.failure = Some(error.take().unwrap_or_else(ended));
                hub.delivered.notify_waiters();
            }
        }
    }

    let mut outcome = Outcome(feed, None);
    outcome.1 = outcome.0.hub.log.read(positions, &outcome.0).await.err();
}

impl<L: Log> HubState<L> {
    fn following(&mut self) -> impl Iterator<Item = &mut Seat<L>> {
        self.seats.iter_mut().filter(|seat| matches!(seat.role, Role::Following))
    }

    fn has_waiting(&self) -> bool {
        self.seats.iter().any(|seat| matches!(seat.role, Role::Waiting(_)))
    }

    fn has_room_for(&mut self, pass: u64) -> bool {
        self.pass == pass && self.following().all(|seat| seat.queue.len() < QUEUED_MAX)
    }

    fn place(&mut self, cut: CheckpointId) {
        if cut <= self.placed_cut || self.is_in_transaction {
            return;
        }
        self.placed_cut = cut;
        let is_listening = |seat: &&mut Seat<L>| matches!(seat.role, Role::Waiting(_) | Role::Following);
        self.seats.iter_mut().filter(is_listening).for_each(|seat| seat.queue.push_back(Delivery::Cut(cut)));
    }

    fn is_pass_over(&mut self) -> bool {
        let is_deserted = self.following().next().is_none();
        self.reading.is_some() && (is_deserted || self.has_waiting() && !self.is_in_transaction)
    }

    fn end_pass(&mut self) {
        self.pass += 1;
        self.is_in_transaction = false;
        self.reading.take().iter().for_each(AbortHandle::abort);
        for seat in self.following() {
            seat.role = Role::Undecided;
            seat.queue.push_back(Delivery::End);
        }
    }

    /// The positions of a pass that can begin.
    fn begin_pass(&mut self) -> Option<Vec<L::Position>> {
        let is_decided = !self.seats.iter().any(|seat| matches!(seat.role, Role::Undecided));
        if self.reading.is_some() || !is_decided || !self.has_waiting() {
            return None;
        }
        let mut positions = Vec::new();
        for seat in &mut self.seats {
            match std::mem::replace(&mut seat.role, Role::Following) {
                Role::Waiting(position) => positions.push(position),
                other => seat.role = other,
            }
        }
        Some(positions)
    }
}

#[cfg(test)]
mod tests;
