//! The clock of a test. It stands still, except in a `wait` step.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use weir_connector_api::SystemClock;
use weir_core::Clock;

#[derive(Debug)]
pub struct TestClock {
    start_unix_us: i64,
    passed_ns: AtomicU64,
}

impl TestClock {
    pub fn at(start_unix_us: i64) -> TestClock {
        TestClock { start_unix_us, passed_ns: AtomicU64::new(0) }
    }

    /// Sets the time that has passed since the start.
    pub fn set(&self, passed: Duration) {
        self.passed_ns.store(passed.as_nanos() as u64, Relaxed);
    }
}

impl Clock for TestClock {
    fn wall_unix_us(&self) -> i64 {
        self.start_unix_us + self.monotonic().as_micros() as i64
    }

    fn monotonic(&self) -> Duration {
        Duration::from_nanos(self.passed_ns.load(Relaxed))
    }

    /// Operators sleep only to give up on another process, such as Python, which lives in real time.
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        SystemClock::default().sleep(duration)
    }
}
