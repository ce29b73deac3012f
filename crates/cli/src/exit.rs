//! Ends the process. `main` and `signals` call it.
//!
//! Threads of librdkafka and RocksDB may still run then. The usual way out lets OpenSSL and C++ free their
//! global objects under them, and a command that has succeeded could end with a corrupt heap.

/// Ends the process with this status, without the exit handlers of C and C++.
#[allow(unsafe_code, reason = "the standard library has no way out without these handlers")]
pub(crate) fn now(status: i32) -> ! {
    // SAFETY: it takes a number and does not return.
    unsafe { libc::_exit(status) }
}
