//! Tasks: the operator chain of one subtask, the loop that drives it, and its counters. `agent` deploys
//! tasks; a task knows no coordinator.

mod acceptance;
mod allowance;
pub mod bad_log;
mod batch_limit;
mod broadcast_start;
pub mod build;
pub mod chain;
pub mod counters;
mod detached_watermark;
mod hot_key;
mod last_deliveries;
mod listening;
pub mod log_cuts;
mod memory_guard;
pub mod native;
pub mod operator_task;
pub mod orders;
mod ranges;
mod retirement;
mod rollback;
pub mod runner;
mod source_pace;
mod source_role;
pub mod source_task;
pub mod supervise;
pub mod suspects;
mod unconfirmed;
mod unread_state;
mod untimely_keys;

pub use build::{Environment, SourcePart, TaskParts};
pub use chain::STACK_BYTES;
pub use counters::TaskCounters;
pub use orders::{AfterBarrier, TaskOrder};
pub use source_pace::SourceWatermarks;
pub use supervise::{Outcome, StopMode};
pub use suspects::SuspectGuard;
