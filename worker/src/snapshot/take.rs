//! The snapshot of a task at a barrier: plain data, which the task hands to the uploader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weir_checkpoint::{RangeWatermark, SplitState};
use weir_connector_api::OperatorMetrics;
use weir_core::{CheckpointId, EventTime, OperatorUid, SubtaskIndex, Value};
use weir_state::{FrozenShare, FrozenTable};

use super::sink_log::UnpublishedOutput;
use super::unread::UnreadSections;
use crate::input::InFlightElements;
use crate::task_key::SuspectRows;

/// Snapshot of one operator at a barrier.
#[derive(Clone, Debug)]
pub struct OperatorSnapshot {
    /// Its uid.
    pub uid: OperatorUid,
    /// Its subtask.
    pub subtask: SubtaskIndex,
    /// Whether it has emitted its last output.
    pub has_ended: bool,
    /// Input watermark.
    pub watermark_in: EventTime,
    /// Output watermark.
    pub watermark_out: EventTime,
    /// Key groups whose watermark is greater than `watermark_in`.
    pub ahead: Vec<RangeWatermark>,
    /// Counters that continue after a restore.
    pub counters: BTreeMap<String, u64>,
    /// Rows of state.
    pub tables: Vec<FrozenTable>,
    /// Positions in the splits of a source.
    pub splits: Vec<SplitState>,
    /// What a sink needs to continue.
    pub sink_states: Vec<Value>,
    /// Output that the checkpoint commits.
    pub committables: Vec<UnpublishedOutput>,
}

/// Snapshot of a task at a barrier.
#[derive(Debug)]
pub struct TaskSnapshot {
    /// The checkpoint of the barrier.
    pub checkpoint: CheckpointId,
    /// The operators in chain order.
    pub operators: Vec<OperatorSnapshot>,
    /// Restored rows that its operators have not got yet.
    pub unread: UnreadSections,
    /// When the first barrier arrived, monotonic.
    pub began_at: Duration,
    /// Time from the first barrier to the last.
    pub alignment: Duration,
    /// Time in which the task stood still.
    pub freeze: Duration,
    /// Elements in the gate that the barrier overtook.
    pub in_flight: Option<InFlightElements>,
    /// Rows that are no longer suspect after this checkpoint.
    pub passed: Vec<SuspectRows>,
    /// Share of the memory budget for state that has left the task and is not written yet.
    pub frozen_share: Arc<FrozenShare>,
}

/// A counter that continues after a restore, with its name in the checkpoint.
type Counter = (&'static str, fn(&OperatorMetrics) -> &std::sync::atomic::AtomicU64);

const COUNTERS: [Counter; 7] = [
    ("records-in", |metrics| &metrics.records_in),
    ("bytes-in", |metrics| &metrics.bytes_in),
    ("records-out", |metrics| &metrics.records_out),
    ("bytes-out", |metrics| &metrics.bytes_out),
    ("batches-out", |metrics| &metrics.batches_out),
    ("late-records", |metrics| &metrics.late_records),
    ("bad-records", |metrics| &metrics.bad_records),
];

/// The counters of an operator that are not zero.
pub fn counters(metrics: &OperatorMetrics) -> BTreeMap<String, u64> {
    let counts = COUNTERS.iter().map(|(name, counter)| ((*name).to_owned(), counter(metrics).load(Relaxed)));
    counts.filter(|(_, count)| *count > 0).collect()
}

/// Continues the counters of an operator from these.
pub fn resume_counters(metrics: &OperatorMetrics, counts: &BTreeMap<String, u64>) {
    for (name, counter) in COUNTERS {
        if let Some(count) = counts.get(name) {
            counter(metrics).fetch_add(*count, Relaxed);
        }
    }
}
