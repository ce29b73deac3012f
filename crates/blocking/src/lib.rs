//! The seam for work that may block: files, planning, encoding of state. Everything that runs in a simulated
//! cluster starts such work here. It must not know what the work is.
//!
//! Threads end in an order that no seed decides, so a failure of the simulation could not be played again.
//! There the work is a task like any other (`docs/internals/design/simulation.md`).

use std::cell::Cell;

use tokio::task::JoinHandle;

thread_local! {
    static IS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on one of tokio's blocking threads, except after [`inline_here`].
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match cfg!(debug_assertions) && IS_INLINE.get() {
        true => tokio::spawn(async move { work() }),
        false => tokio::task::spawn_blocking(work),
    }
}

/// From now on, work that this thread starts runs as a task of its runtime. It must not wait for other tasks
/// then. A release build has no such switch.
#[cfg(debug_assertions)]
pub fn inline_here() {
    IS_INLINE.set(true);
}
