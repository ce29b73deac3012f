//! Fail points: places where a test may kill the process, right after each durable step and before anyone
//! hears of it. The code names the places; a simulation (`tests/tests/simulation`) decides. Without names, a
//! crash between two lines is a matter of luck: hundreds of runs with real processes missed the ten
//! milliseconds between a manifest and its pointer.
//!
//! A release build has no fail points.

/// A task has frozen its state and its sinks have prepared their output. Nothing is written yet.
pub const PREPARED: &str = "prepared";
/// A task has written its part of a checkpoint and has not answered yet.
pub const UPLOADED: &str = "uploaded";
/// The output that a savepoint references is secured. The savepoint is not written yet.
pub const PINNED: &str = "pinned";
/// A manifest is in the store and no pointer leads to it yet.
pub const MANIFEST_STORED: &str = "manifest-stored";
/// The coordinator's metadata is written: a pointer to a checkpoint, the end of a job, or any other durable
/// decision.
pub const METADATA_WRITTEN: &str = "metadata-written";
/// A member of a replicated log has written entries or a vote, and has not answered for them yet.
pub const LOG_WRITTEN: &str = "log-written";
/// A master looks for the tasks of an earlier one, and has not heard of all their workers yet.
pub const ADOPTING: &str = "adopting";
/// Output is visible, or discarded, and the coordinator does not know it yet.
pub const PUBLISHED: &str = "published";
/// One object that no checkpoint needs is deleted, and others are not yet.
pub const REMOVED: &str = "removed";

/// Those that a checkpoint passes, in that order.
pub const ALL: [&str; 7] =
    [PREPARED, UPLOADED, PINNED, MANIFEST_STORED, METADATA_WRITTEN, PUBLISHED, REMOVED];

#[cfg(debug_assertions)]
mod watched {
    use std::cell::RefCell;
    use std::rc::Rc;

    /// What happens to the task or request that reaches a fail point.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FailPointAction {
        /// Nothing.
        Continue,
        /// Its process dies here: no later line runs, and the watcher ends the rest of the process.
        Kill,
        /// It panics. Everything else in the process goes on.
        Panic,
    }

    /// Called with the name of the fail point that was reached.
    pub type Watcher = Rc<dyn Fn(&'static str) -> FailPointAction>;

    thread_local! {
        static WATCHER: RefCell<Option<Watcher>> = const { RefCell::new(None) };
    }

    /// Sets the watcher of everything that runs on this thread, or removes it.
    pub fn watch(watcher: Option<Watcher>) {
        WATCHER.set(watcher);
    }

    /// Continues, unless the watcher decides otherwise.
    pub async fn reached(place: &'static str) {
        let action =
            WATCHER.with_borrow(Clone::clone).map_or(FailPointAction::Continue, |watcher| watcher(place));
        match action {
            FailPointAction::Continue => {}
            FailPointAction::Kill => std::future::pending().await,
            FailPointAction::Panic => panic!("the simulation wants a panic at '{place}'"),
        }
    }
}

#[cfg(debug_assertions)]
pub use watched::{FailPointAction, Watcher, reached, watch};

/// Continues.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub async fn reached(_: &'static str) {}
