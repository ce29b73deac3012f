//! Makes a production job safe to run several times, and compares what the runs wrote. Sources end where
//! their input ends now, and sinks are captured or write to scratch places. [`job_test`] runs a job on the
//! rows of a test instead.
//!
//! It starts no process and links no connector. What it needs of one is in
//! [`weir_connector_api::rehearsal`].

mod capture;
mod diff;
mod input;
pub mod job_test;
pub mod junit;
mod merged;
mod order;
mod recording;
mod rehearsal;
mod report;
mod sinks;
mod source;
mod stand_in;
mod suspects;
mod table;
mod totals;
mod turns;
mod verdict;
#[cfg(test)]
mod verdict_tests;

use std::path::PathBuf;
use std::time::Duration;

use weir_connector_api::Registry;

pub use rehearsal::Rehearsal;
pub use report::{
    Cause, Difference, DifferenceKind, Outcome, Publication, SinkComparison, SinkSummary, SourceSummary,
};
pub use source::GRANT;

/// Adds the kinds that rehearsed jobs have. They use local files and other connectors past the guards of a
/// cluster, so only the processes of a rehearsal may have them.
pub fn with_kinds(registry: Registry) -> Registry {
    let (sources, sinks) = (source::StandInSource(registry.clone()), capture::CaptureSink(registry.clone()));
    registry.with_source(sources).with_sink(sinks)
}

/// How a job is rehearsed.
#[derive(Clone, Debug)]
pub struct Options {
    /// An absolute path that all processes share, for recordings and captured rows.
    pub directory: PathBuf,
    /// Whether sinks write to scratch places where they can.
    pub scratch: bool,
    /// Columns that are not compared, as `column` or `sink.column`.
    pub ignored_columns: Vec<String>,
    /// Of a source with more records, only the first are used.
    pub rows_max: u64,
    /// How long a source without a present end is recorded.
    pub record_for: Duration,
    /// Whether sources that can be read twice are recorded too.
    pub records_all: bool,
    /// Whether all steps keep their parallelism and watermarks, even where timing then decides on results.
    pub allows_any_order: bool,
    /// Whether only file sinks are redirected, as `weir-chaos run --job` promises. Sources run as they are,
    /// and **other sinks write to their real destinations**.
    pub is_as_written: bool,
}

impl Options {
    /// The defaults.
    pub fn new(directory: impl Into<PathBuf>) -> Options {
        Options {
            directory: directory.into(),
            scratch: false,
            ignored_columns: Vec::new(),
            rows_max: 1_000_000,
            record_for: Duration::from_secs(10),
            records_all: false,
            allows_any_order: false,
            is_as_written: false,
        }
    }

    /// Whether sources are replaced by ones that replay a fixed input at a chosen pace.
    pub fn is_paced(&self) -> bool {
        !self.is_as_written
    }

    fn directory_of(&self, run: Run) -> PathBuf {
        self.directory.join(run.name())
    }
}

/// A run of the job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Run {
    /// Without faults. It gives the expected rows.
    Reference,
    /// With faults.
    Disturbed,
    /// Without faults again. It shows what differs by itself.
    Control,
}

impl Run {
    fn name(self) -> &'static str {
        match self {
            Run::Reference => "reference",
            Run::Disturbed => "disturbed",
            Run::Control => "control",
        }
    }
}
