//! Recovery: which workers are lost, whether a job restarts, and from which state.

pub(crate) mod adoption_check;
pub mod detector;
mod heirs;
pub mod incidents;
mod migrate;
pub mod pace;
pub mod plan;
pub mod poison;
pub mod regions;
pub mod strategy;
mod watermarks;
