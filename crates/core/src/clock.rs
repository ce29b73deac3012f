//! The clock seam. Production code asks this trait for the time; tests and simulation have their own clocks.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// Tells the time and sleeps. Each process makes one instance and passes it on.
pub trait Clock: Send + Sync + std::fmt::Debug {
    /// Wall time, microseconds since 1970-01-01 UTC; may jump.
    fn wall_unix_us(&self) -> i64;

    /// Time since some fixed moment of this process. It never goes back.
    fn monotonic(&self) -> Duration;

    /// How long the calling thread has been on a processor: it stands still while the thread waits for one.
    /// A clock that does not know that gives the monotonic time.
    fn thread_time(&self) -> Duration {
        self.monotonic()
    }

    /// Completes after `duration`. Cancel safe: dropping the future forgets it.
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}
