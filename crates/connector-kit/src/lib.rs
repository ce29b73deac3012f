//! What formats and connectors share: references to secrets, the guards of addresses and key files, pacing,
//! retries, patterns of names, the intake of rows, the change buffer, and the hub of a shared log. It must
//! not know a format or a connector.

pub mod change_buffer;
pub mod guard;
pub mod intake;
pub mod local_path;
pub mod pace;
pub mod pattern;
pub mod pruning;
pub mod retry;
pub mod secret;
pub mod served_splits;
pub mod shared_log;
pub mod split_updates;
pub mod target_keys;
