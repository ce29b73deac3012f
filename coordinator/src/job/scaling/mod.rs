//! The autoscaler: from the counters of a job's tasks to a parallelism and its reason (pure).
//! `master/scaling.rs` feeds it, and follows its advice.
//!
//! **Source**: DS2 (Kalavri et al., OSDI 2018), with the terms for backlog and restart of Flink's autoscaler.

mod decide;
mod load;
#[cfg(test)]
mod model;
mod shape;
#[cfg(test)]
mod tests;

pub(super) use self::decide::{Advice, Autoscaler, Situation};
pub(super) use self::load::TaskCounts;
pub(super) use self::shape::Shape;
