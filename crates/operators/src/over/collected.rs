//! `collect` over a frame: the queue keeps every value, and each result is a copy of them all (pure).

use arrow_array::ArrayRef;
use weir_operator_api::{OperatorError, Result};
use weir_state::ByteSlices;

use super::call::{Fold, Row};
use super::picks::ValueCodec;
use super::queue::Queue;
use crate::window::accumulator::collect::arrays;

/// Far below the 2 GiB that a column of texts holds.
const BATCH_BYTES_MAX: usize = 512 << 20;

/// The arrays of one batch.
pub(super) struct Collected<'c> {
    codec: &'c ValueCodec,
    values: ByteSlices,
    lengths: Vec<usize>,
}

impl<'c> Collected<'c> {
    pub(super) fn new(codec: &'c ValueCodec) -> Self {
        Collected { codec, values: ByteSlices::default(), lengths: Vec::new() }
    }
}

impl Fold for Collected<'_> {
    fn evict(&mut self, queue: &mut Queue, _id: u32, before: i64) {
        while queue.pop_before(before).is_some() {}
    }

    fn kept_length(&self, length: usize) -> Option<usize> {
        Some(length)
    }

    fn add(&mut self, queue: &mut Queue, row: Row<'_>) {
        queue.push(row.position, row.value, &[]);
    }

    fn result(&mut self, queue: &Queue, _position: i64) {
        let before = self.values.len();
        if self.values.size_bytes() <= BATCH_BYTES_MAX {
            queue.entries().for_each(|entry| self.values.push(queue.bytes(entry.value)));
        }
        self.lengths.push(self.values.len() - before);
    }

    fn finish(self) -> Result<ArrayRef> {
        if self.values.size_bytes() > BATCH_BYTES_MAX {
            let message = "the arrays that one call collects for one batch take more than 512 MiB";
            return Err(OperatorError::user("frame-too-large", message));
        }
        arrays(self.codec.decode(&self.values)?, &self.lengths)
    }
}
