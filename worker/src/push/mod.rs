//! The source that takes rows from gateways, the sink that replies to them, and their service. `agent` adds
//! both to the connectors of its worker, and serves them at the data address.
//!
//! Neither has state. Ids and replies are kept by the operators that [`weir_graph::push`] describes
//! (`docs/internals/design/push.md`).

mod body;
mod replies;
mod service;
mod settings;
mod source;

pub use self::replies::ReplySink;
pub(crate) use self::service::service;
pub use self::settings::{PUSH, REPLY};
pub use self::source::PushSource;
pub(crate) use self::source::with_job;

/// The id of a job, and the uid of one of its operators.
type OperatorName = (String, String);

#[cfg(test)]
mod tests;
