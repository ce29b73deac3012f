//! The gRPC services: `admin.rs` for clients, `worker_facing.rs` for workers, `coordinators.rs` for the other
//! coordinators.

pub(crate) mod admin;
pub(crate) mod coordinators;
mod document;
pub(crate) mod gate;
pub(crate) mod guarded;
pub(crate) mod inspect;
mod listen;
pub(crate) mod named;
mod report_queue;
mod sql;
mod submission;
pub(crate) mod tokens;
pub(crate) mod worker_facing;
