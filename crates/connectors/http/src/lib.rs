//! Webhooks: `http_sink` sends each row as a request, at least once.
//!
//! ```text
//! settings     what a user sets
//! template     row -> body
//! idempotency  row -> the key by which the webhook knows it again
//! sink         rows -> requests in the queue; saves them in checkpoints
//! state        what it saves
//! queue        which request is sent next, and which is refused
//! circuit      whether the webhook is down
//! courier      sends what the queue says, in the background
//! client       one request and its answer
//! secrets      references -> secrets, when a request is sent
//! ```
//! A row is taken when its request is in the queue, and not when the webhook has it. So a webhook that is
//! down holds nobody up until the queue is full, and never a checkpoint: the queue is part of it.

mod circuit;
mod client;
mod courier;
mod idempotency;
pub mod options;
mod places;
mod queue;
mod secrets;
mod settings;
mod sink;
mod state;
mod template;

#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;

pub use sink::HttpSink;
