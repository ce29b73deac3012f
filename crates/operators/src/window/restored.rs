//! Groups of a slice as they came from a checkpoint: columns of keys and partials, in no table yet. `slice`
//! holds them beside its layers. They must not know windows.
//!
//! Finding a place for every key is most of the work of a restore, and the job stands still meanwhile. But
//! new rows do not need the old groups: partials can be merged at any time before their window fires. So
//! the stream goes on at once, and each row takes a few restored groups along into the table.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_array::RecordBatch;

/// Groups that are merged per new row. With few, the job catches up soon. Until all are merged, a key that
/// gets rows may be in memory and in checkpoints once more: with two, that adds a third, and up to as much
/// again as there is if checkpoints follow each other without a pause.
const MERGED_PER_ROW: usize = 2;
/// What the index of a table takes per key, on average. It is counted from the start, because nothing can be
/// spilled while a window fires. **Units**: bytes.
const INDEX_BYTES: usize = 16;

/// Batches in the format of the values of a run. A key may be in several.
#[derive(Default)]
pub(super) struct RestoredGroups {
    /// Each with its number as a piece of checkpoints.
    batches: VecDeque<(u64, Arc<RecordBatch>)>,
    bytes: usize,
    /// Groups that may be merged for the rows so far.
    due: usize,
}

/// Bytes that are counted for a batch.
pub(super) fn counted_bytes(batch: &RecordBatch) -> usize {
    batch.get_array_memory_size() + batch.num_rows() * INDEX_BYTES
}

impl RestoredGroups {
    pub(super) fn push(&mut self, number: u64, batch: RecordBatch) {
        self.bytes += counted_bytes(&batch);
        self.batches.push_back((number, Arc::new(batch)));
    }

    /// Takes the oldest batch.
    pub(super) fn pop(&mut self) -> Option<Arc<RecordBatch>> {
        let (_, batch) = self.batches.pop_front()?;
        self.bytes -= counted_bytes(&batch);
        Some(batch)
    }

    /// Takes the batches that are to be merged with so many new rows. None that a checkpoint holds: its
    /// groups would be in memory twice.
    pub(super) fn take_due(&mut self, row_count: usize) -> Vec<Arc<RecordBatch>> {
        let mut taken = Vec::new();
        let mut due = self.due + row_count * MERGED_PER_ROW;
        while let Some((_, next)) = self.batches.front().filter(|(_, next)| Arc::strong_count(next) == 1) {
            let Some(left) = due.checked_sub(next.num_rows()) else {
                self.due = due;
                break;
            };
            (due, self.due) = (left, 0);
            taken.extend(self.pop());
        }
        taken
    }

    /// All batches with their numbers.
    pub(super) fn batches(&self) -> impl Iterator<Item = &(u64, Arc<RecordBatch>)> {
        self.batches.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Bytes in memory, with what their index will take.
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes
    }
}
