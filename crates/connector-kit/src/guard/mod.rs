//! What a job may touch on the machines that run it, the same for all connectors. `private.rs` opens the
//! files that a job names, and `hosts` resolves its host names.

pub mod private;

pub use weir_http::hosts;

/// Error code of a checkpoint or savepoint that names a file which is not its job's.
pub const RESTORE_PATH: &str = "restore-path";
