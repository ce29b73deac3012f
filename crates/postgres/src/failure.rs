//! Which errors of a database pass, and which need a person.
//!
//! **Source**: <https://www.postgresql.org/docs/current/errcodes-appendix.html>

use std::error::Error as _;
use std::io;

use weir_connector_api::OperatorError;
use weir_connector_kit::retry;

/// Error code of a database that may answer later.
pub const UNREACHABLE: &str = "database-unreachable";
/// Error code of a refusal that a person has to mend.
pub const REFUSED: &str = "database-refused";

/// A permanent error.
pub fn refused(message: impl Into<String>) -> OperatorError {
    OperatorError::user(REFUSED, message)
}

/// An error that may pass.
pub fn unreachable(message: impl Into<String>) -> OperatorError {
    OperatorError::external(UNREACHABLE, message)
}

/// The error of a refused login, which a running job tries again.
pub fn refused_login(message: impl Into<String>) -> OperatorError {
    retry::refused_login(REFUSED, message)
}

/// The error for an answer of PostgreSQL with this SQLSTATE.
pub fn of_state(state: &str, message: String) -> OperatorError {
    if is_passing(state) {
        unreachable(message)
    } else if state.starts_with("28") {
        refused_login(message)
    } else {
        refused(message)
    }
}

/// Whether the same request may succeed later, after an error with this SQLSTATE.
fn is_passing(state: &str) -> bool {
    // Connections, rollbacks and deadlocks, resources, shutdowns and cancellations, the operating system.
    let is_passing_class = ["08", "40", "53", "57", "58"].iter().any(|class| state.starts_with(class));
    // A standby during a failover, two timeouts of transactions, an object in use, a lock that is taken.
    is_passing_class || ["25006", "25P03", "25P04", "55006", "55P03"].contains(&state)
}

/// The error of a request. `doing` completes "cannot ...".
pub fn failure(doing: impl AsRef<str>, error: tokio_postgres::Error) -> OperatorError {
    let message = format!("cannot {}", doing.as_ref());
    if let Some(said) = error.as_db_error() {
        let state = said.code().code();
        let detail = said.detail().map(|detail| format!(" ({detail})")).unwrap_or_default();
        let message = format!("{message}: {}{detail} [{state}]", said.message());
        return of_state(state, message);
    }
    let passes = match error.source().map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(Some(cause)) => is_passing_io(cause),
        // A missing password, a server without TLS, a value that has another type.
        Some(None) => false,
        None => true,
    };
    (if passes { unreachable(message) } else { refused(message) }).because(error)
}

/// A certificate that is refused arrives as an error of the socket.
pub(crate) fn is_passing_io(error: &io::Error) -> bool {
    !error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>())
}
