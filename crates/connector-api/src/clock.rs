//! The production clock. Only this file asks the operating system for the time, so that tests and simulations
//! can replace it.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use weir_core::Clock;

/// The operating system's clocks and tokio's timer.
#[derive(Debug)]
pub struct SystemClock {
    started: Instant,
}

impl Default for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this file is the clock seam")]
    fn default() -> Self {
        SystemClock { started: Instant::now() }
    }
}

#[allow(clippy::disallowed_methods, reason = "this file is the clock seam")]
impl Clock for SystemClock {
    fn wall_unix_us(&self) -> i64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64)
    }

    fn monotonic(&self) -> Duration {
        self.started.elapsed()
    }

    #[cfg(all(target_os = "linux", target_pointer_width = "64"))]
    #[allow(unsafe_code, reason = "the standard library has no clock of a thread's processor time")]
    fn thread_time(&self) -> Duration {
        const CLOCK_THREAD_CPUTIME_ID: i32 = 3;
        unsafe extern "C" {
            fn clock_gettime(clock: i32, time: *mut [i64; 2]) -> i32;
        }
        let mut time = [0; 2];
        // SAFETY: the call only writes a `timespec`, which here is seconds and nanoseconds of 64 bits each.
        match unsafe { clock_gettime(CLOCK_THREAD_CPUTIME_ID, &mut time) } {
            0 => Duration::new(time[0] as u64, time[1] as u32),
            _ => self.monotonic(),
        }
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(tokio::time::sleep(duration))
    }
}
