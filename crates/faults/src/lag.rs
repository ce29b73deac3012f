//! How many records are in the input of a job and not read yet (pure). `watch.rs` feeds it from the metrics
//! of workers, and a workload that writes the input says how much that is.
//!
//! What a source tells of its own lag stands still while it is down, which is when the lag grows. So that
//! counts only where nobody else knows the input.

use std::collections::BTreeMap;

/// The lag of all sources.
#[derive(Clone, Debug, Default)]
pub struct Lag {
    /// Records that the workload has added to the input of a job with one source and one region.
    pub written: Option<u64>,
    /// By attempt and subtask.
    read: BTreeMap<u64, BTreeMap<u32, u64>>,
    /// By partition, with the attempt that said it.
    behind: BTreeMap<String, (u64, u64)>,
}

impl Lag {
    /// A subtask of the source has read so many records.
    pub fn has_read(&mut self, attempt: u64, subtask: u32, records: u64) {
        // Any operator that has had no rows yet looks like a source.
        if records > 0 {
            self.read.entry(attempt).or_default().insert(subtask, records);
        }
    }

    /// A source says that a partition has so many records more. A worker that was given up may still show
    /// the number of its attempt.
    pub fn is_behind(&mut self, partition: &str, attempt: u64, records: u64) {
        let known = self.behind.entry(partition.to_owned()).or_default();
        if attempt >= known.0 {
            *known = (attempt, records);
        }
    }

    /// The lag, if it is known.
    pub fn records(&self) -> Option<u64> {
        let Some(written) = self.written else {
            return (!self.behind.is_empty()).then(|| self.behind.values().map(|(_, records)| records).sum());
        };
        // The first subtask of a new attempt goes on with the count of all, once it is restored.
        let newest = self.read.values().rev().find(|subtasks| subtasks.contains_key(&0));
        Some(written.saturating_sub(newest.map_or(0, |subtasks| subtasks.values().sum())))
    }
}
