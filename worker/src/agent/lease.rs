//! How long this worker may run without an answer of a coordinator. When the lease runs out, publishing stops
//! first and tasks end later, both before the coordinator deploys them elsewhere. Otherwise a worker that is
//! cut off by the network would write at the same time as its replacement.
//!
//! No clocks are compared. The worker counts from when it *sent* the last heartbeat that was answered. The
//! coordinator counts from when it *received* the last message, which is later, and it waits longer.
//! [`LeaseState`] is the pure part; the session renews the [`Lease`], and tasks and publications get tokens
//! from it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weir_connector_api::CommitLease;
use weir_core::Clock;
use weir_core::planted::{self, planted};

/// How long the parts of a lease last. The coordinator sets them at the registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LeaseTerms {
    /// For publishing; at most `tasks`.
    pub(crate) publishing: Duration,
    /// For tasks.
    pub(crate) tasks: Duration,
}

/// What a worker may do, and for how long.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum LeaseState {
    /// Everything.
    Valid(Duration),
    /// Run its tasks, but publish nothing.
    TasksOnly(Duration),
    /// Nothing.
    Expired,
}

fn lease_state(renewed_at: Duration, terms: LeaseTerms, now: Duration) -> LeaseState {
    let age = now.saturating_sub(renewed_at);
    match age {
        age if age < terms.publishing => LeaseState::Valid(terms.publishing - age),
        age if age < terms.tasks => LeaseState::TasksOnly(terms.tasks - age),
        _ => LeaseState::Expired,
    }
}

#[derive(Debug, Default)]
struct LeaseTokens {
    renewed_at: Duration,
    terms: LeaseTerms,
    publishing: CancellationToken,
    tasks: CancellationToken,
}

/// The lease of this worker.
#[derive(Debug)]
pub(crate) struct Lease {
    clock: Arc<dyn Clock>,
    tokens: Mutex<LeaseTokens>,
    renewed: Notify,
}

impl Lease {
    /// A lease that has run out: there is no coordinator yet.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let tokens = LeaseTokens::default();
        tokens.publishing.cancel();
        tokens.tasks.cancel();
        Lease { clock, tokens: Mutex::new(tokens), renewed: Notify::new() }
    }

    /// A coordinator has answered a message that was sent at `sent_at`.
    pub(crate) fn renew(&self, sent_at: Duration, terms: LeaseTerms) {
        let mut tokens = self.tokens.lock();
        tokens.renewed_at = tokens.renewed_at.max(sent_at);
        tokens.terms = terms;
        let lease_state = lease_state(tokens.renewed_at, terms, self.clock.monotonic());
        if tokens.tasks.is_cancelled() && lease_state < LeaseState::Expired {
            tokens.tasks = CancellationToken::new();
        }
        if tokens.publishing.is_cancelled() && matches!(lease_state, LeaseState::Valid(_)) {
            tokens.publishing = CancellationToken::new();
        }
        drop(tokens);
        self.renewed.notify_one();
    }

    /// A token that is cancelled when tasks that start now have to end.
    pub(crate) fn tasks(&self) -> CancellationToken {
        self.tokens.lock().tasks.child_token()
    }

    /// A token that is cancelled when publications that start now have to end.
    pub(crate) fn publishing(&self) -> CancellationToken {
        self.tokens.lock().publishing.child_token()
    }

    /// Ends the publications under way. [`Lease::renew`] lets new ones begin.
    pub(crate) fn stop_publishing(&self) {
        self.tokens.lock().publishing.cancel();
    }

    /// The worker ends, and everything with it.
    pub(crate) fn end(&self) {
        let tokens = self.tokens.lock();
        tokens.publishing.cancel();
        tokens.tasks.cancel();
    }

    /// Whether tasks may run.
    pub(crate) fn is_held(&self) -> bool {
        !self.tokens.lock().tasks.is_cancelled()
    }

    /// Cancels tokens whose time is over, for as long as it is polled.
    pub(crate) async fn watch(&self) -> Infallible {
        loop {
            let left = self.expire();
            let over = async {
                match left {
                    Some(left) => self.clock.sleep(left).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.renewed.notified() => {}
                () = over => {}
            }
        }
    }

    /// Cancels what has run out. Returns the time until the next part does; `None` when all has.
    fn expire(&self) -> Option<Duration> {
        let tokens = self.tokens.lock();
        let lease_state = lease_state(tokens.renewed_at, tokens.terms, self.clock.monotonic());
        if !matches!(lease_state, LeaseState::Valid(_)) && !tokens.publishing.is_cancelled() {
            let after = tokens.terms.publishing;
            tracing::warn!(?after, "no answer from a coordinator: publishing stops");
            tokens.publishing.cancel();
        }
        match lease_state {
            LeaseState::Valid(left) | LeaseState::TasksOnly(left) => Some(left),
            LeaseState::Expired => {
                if !tokens.tasks.is_cancelled() && !planted(planted::LEASE_NEVER_ENDS) {
                    let after = tokens.terms.tasks;
                    tracing::warn!(?after, "no answer from a coordinator: all tasks end");
                    tokens.tasks.cancel();
                }
                None
            }
        }
    }
}

/// The lease as the committer of one publication sees it.
#[derive(Debug)]
pub(crate) struct PublicationLease {
    pub(crate) lease: Arc<Lease>,
    /// From [`Lease::publishing`].
    pub(crate) stopped: CancellationToken,
}

impl CommitLease for PublicationLease {
    fn lasts(&self) -> bool {
        self.lease.expire();
        !self.stopped.is_cancelled()
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_api::CommitControl;
    use weir_testkit::FakeClock;

    use super::*;

    const TERMS: LeaseTerms =
        LeaseTerms { publishing: Duration::from_millis(2000), tasks: Duration::from_millis(3000) };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn publishing_ends_before_tasks_and_both_count_from_what_was_sent() {
        let clock = FakeClock::default();
        let lease = Lease::new(Arc::new(clock.clone()));
        assert!(!lease.is_held() && lease.tasks().is_cancelled(), "no coordinator has granted one");
        let sent_at = clock.monotonic();
        clock.advance(ms(500));
        lease.renew(sent_at, TERMS);
        let (publishing, tasks) = (lease.publishing(), lease.tasks());
        clock.advance(ms(1499));
        assert_eq!(lease.expire(), Some(ms(1)));
        assert!(!publishing.is_cancelled());
        clock.advance(ms(1));
        assert_eq!(lease.expire(), Some(ms(1000)));
        assert!(publishing.is_cancelled() && !tasks.is_cancelled());
        clock.advance(ms(1000));
        assert_eq!(lease.expire(), None);
        assert!(tasks.is_cancelled() && !lease.is_held());
        lease.renew(clock.monotonic(), TERMS);
        assert!(lease.is_held() && !lease.publishing().is_cancelled());
        assert!(publishing.is_cancelled() && tasks.is_cancelled(), "a token that was cancelled stays so");
    }

    #[test]
    fn committer_that_wakes_before_the_watcher_of_the_lease_starts_nothing() {
        let clock = FakeClock::default();
        let lease = Arc::new(Lease::new(Arc::new(clock.clone())));
        lease.renew(clock.monotonic(), TERMS);
        let stopped = lease.publishing();
        let control = CommitControl::within(PublicationLease { lease: Arc::clone(&lease), stopped });
        control.advance().expect("the lease lasts");
        clock.advance(TERMS.publishing);
        control.advance().expect_err("it has ended, though nobody has looked");
        lease.renew(clock.monotonic(), TERMS);
        control.advance().expect_err("a new lease is for new orders");
    }

    /// After a freeze, a process finds old answers in its sockets.
    #[test]
    fn late_answer_to_an_old_heartbeat_renews_nothing() {
        let clock = FakeClock::default();
        let lease = Lease::new(Arc::new(clock.clone()));
        let sent_at = clock.monotonic();
        lease.renew(sent_at, TERMS);
        let tasks = lease.tasks();
        clock.advance(ms(10_000));
        lease.renew(sent_at + ms(400), TERMS);
        assert_eq!(lease.expire(), None);
        assert!(tasks.is_cancelled() && lease.tasks().is_cancelled());
    }
}
