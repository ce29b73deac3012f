//! What a client of Weir does, as functions that return data: submit and command jobs, and work with their
//! dead letters, rules and transactions. It prints nothing, and must not know arguments or a terminal.

pub mod catalog;
pub mod connection;
pub mod dead_letters;
pub mod documents;
pub mod jobs;
pub mod named;
pub mod results;
pub mod rules;
mod source_rows;
pub mod stop;
pub mod submission;
pub mod tokens;
#[cfg(feature = "kafka")]
pub mod transactions;
