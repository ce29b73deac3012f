//! Checkpoints of one job: when one begins, which tasks have answered, when it is complete, what may be
//! deleted, and what users see. The decisions are pure; the master of the job carries them out.

pub(crate) mod breakdown;
pub mod complete;
pub mod failure;
pub(crate) mod history;
pub mod pending;
pub(crate) mod retention;
pub(crate) mod stores;
pub mod trigger;
