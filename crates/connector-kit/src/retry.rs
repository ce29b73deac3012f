//! Which errors of outside systems pass, and how long a connector waits before it tries again.
//!
//! A connector repeats a request for a while if the system is busy or away. Then it returns an
//! [external](OperatorError::external) error: a publication is repeated later, and a task restarts as the
//! restart strategy allows. A submission is refused at any error, whether or not that may pass.

use std::time::Duration;

use weir_connector_api::OperatorError;
use weir_core::random::SplitMix64;
use weir_core::{Backoff, Clock, Random};

/// The pauses between the tries of a request, unless a setting of the connector chooses them.
pub const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(50), Duration::from_secs(5));

/// What the HTTP status of a failed request means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatusClass {
    /// The server has refused the request for now, and has not carried it out.
    Throttled,
    /// The server or a gateway has failed. The request may have had its effect.
    Unavailable,
    /// The login is refused, or lacks a right; see [`refused_login`]. Servers give both statuses for both.
    Denied,
    /// The same request would fail again.
    Lasting,
}

impl StatusClass {
    /// The class of a status. What a protocol says in the body of an answer comes before it.
    pub fn of(status: u16) -> StatusClass {
        match status {
            425 | 429 => StatusClass::Throttled,
            408 | 500.. => StatusClass::Unavailable,
            // Iceberg's catalogs answer 419 to an expired token.
            401 | 403 | 419 => StatusClass::Denied,
            _ => StatusClass::Lasting,
        }
    }

    /// Whether the same request, with the same login, may succeed later.
    pub fn is_passing(self) -> bool {
        matches!(self, StatusClass::Throttled | StatusClass::Unavailable)
    }
}

/// The error of a login that a server refuses. It refuses a submission. A running job tries again and reads
/// its secrets anew, since a rotation changes the server and the secret at different moments.
pub fn refused_login(code: &'static str, message: impl Into<String>) -> OperatorError {
    OperatorError::external(code, message)
}

/// The pause after this many failures in a row. Its jitter keeps the subtasks of a job apart.
pub fn pause(backoff: Backoff, failures: u32, clock: &dyn Clock) -> Duration {
    let draw = SplitMix64::new(clock.wall_unix_us().cast_unsigned()).unit();
    backoff.pause(failures, draw)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statuses_of_a_busy_or_failed_server_pass() {
        let is_passing = |status: &u16| StatusClass::of(*status).is_passing();
        assert_eq!(Vec::from_iter((200..505).filter(is_passing)), [408, 425, 429, 500, 501, 502, 503, 504]);
        assert_eq!([401, 403].map(StatusClass::of), [StatusClass::Denied; 2]);
    }
}
