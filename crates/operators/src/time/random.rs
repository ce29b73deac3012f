//! `random`: adds 16 random bytes to each row. Expressions make numbers and ids of them, and so still depend
//! only on their row: one that is computed twice gives the same value twice.
//!
//! The bytes are not for secrets. They follow from the subtask and from the moment at which it was made.

use std::sync::Arc;

use arrow_array::BinaryArray;
use weir_core::key_hash::mix;
use weir_core::random::SplitMix64;
use weir_core::{Batch, Random};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};

use super::TimeColumns;

pub(super) struct RandomBytes {
    columns: TimeColumns,
    /// Two sequences, since those of 64 bits alone would run into each other between subtasks.
    halves: [SplitMix64; 2],
}

impl RandomBytes {
    pub(super) fn new(columns: TimeColumns, context: &OperatorContext) -> Self {
        let started = mix(context.clock.wall_unix_us() as u64);
        let own = mix(context.clock.monotonic().as_nanos() as u64) ^ u64::from(context.subtask.0);
        let own = context.uid.0.bytes().fold(mix(own), |seed, byte| mix(seed ^ u64::from(byte)));
        RandomBytes { columns, halves: [started, own].map(SplitMix64::new) }
    }
}

impl Operator for RandomBytes {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let [high, low] = &mut self.halves;
        let draw = |_| (u128::from(high.next_u64()) << 64 | u128::from(low.next_u64())).to_le_bytes();
        let bytes = BinaryArray::from_iter_values((0..batch.num_rows()).map(draw));
        out.emit(batch.with_columns(self.columns.put(&batch.records, [Arc::new(bytes)])?));
        Ok(Progress::Done)
    }
}
