//! The chaos suite: starts clusters of real processes, breaks them in every way that the machine allows, and
//! judges what their jobs leave. `main.rs` is its command, `docs/internals/design/chaos.md` its manual.
//!
//! It knows what a user knows: commands, files, metrics, logs. Processes, jobs with known results and broken
//! stores are those of `weir_tests`, which `make crash` uses too.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

pub mod built_in;
pub mod database;
pub mod workload;

pub mod aws;
pub mod bank;
pub mod large_state;
pub mod ledger;
pub mod matrix;
pub mod mqtt;
pub mod orders;
pub mod push;
pub mod scan;
pub mod search;
pub mod sites;

pub use weir_faults::{cluster, fault, ground, network, report, run, scenario, tally, verdict, watch};
