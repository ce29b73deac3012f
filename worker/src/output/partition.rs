//! Decides which row goes to which channel, a whole batch at a time. Pure; the writer calls it.
//!
//! By hash: the key columns are hashed once per batch, and a counting sort orders the rows by target. One
//! `take` brings all columns into that order, and the rows of each target are a slice of the result without
//! another copy.

use arrow_array::UInt32Array;
use weir_core::key_hash::hash_columns;
use weir_core::{Batch, KeyGroup};
use weir_graph::Partitioning;
use weir_operator_api::OperatorError;

/// Distributes the rows of one sending subtask over its channels.
#[derive(Debug)]
pub struct Partitioner {
    strategy: Strategy,
    target_count: usize,
}

#[derive(Debug)]
enum Strategy {
    /// One channel.
    Single(usize),
    /// Whole batches in turn.
    InTurn {
        next: usize,
    },
    Hash(HashPartitioner),
    /// Every batch to all channels.
    All,
}

#[derive(Debug)]
struct HashPartitioner {
    columns: Vec<usize>,
    key_group_count: u32,
    hashes: Vec<u64>,
    targets: Vec<u32>,
    starts: Vec<usize>,
}

impl Partitioner {
    /// Distributes over `target_count` channels. A round-robin sender starts at target `first`: senders start
    /// at different targets, so that short streams are spread too.
    pub fn new(partitioning: &Partitioning, target_count: usize, key_group_count: u32, first: usize) -> Self {
        let strategy = match partitioning {
            _ if target_count == 1 => Strategy::Single(0),
            Partitioning::Forward | Partitioning::Rescale => Strategy::Single(0),
            Partitioning::Broadcast => Strategy::All,
            Partitioning::Rebalance => Strategy::InTurn { next: first % target_count },
            Partitioning::Hash { columns } => Strategy::Hash(HashPartitioner {
                columns: columns.clone(),
                key_group_count,
                hashes: Vec::new(),
                targets: Vec::new(),
                starts: Vec::new(),
            }),
        };
        Partitioner { strategy, target_count }
    }

    /// Lets a round-robin sender stay with its first target, so that its rows keep their order.
    pub fn keep_order(&mut self) {
        if let Strategy::InTurn { next } = self.strategy {
            self.strategy = Strategy::Single(next);
        }
    }

    /// Calls `send` for each target with rows, with its rows in order.
    ///
    /// **Errors**: a key column of a type without a hash. Such jobs are refused at submission.
    pub fn split(&mut self, batch: Batch, mut send: impl FnMut(usize, Batch)) -> Result<(), OperatorError> {
        match &mut self.strategy {
            Strategy::Single(target) => send(*target, batch),
            Strategy::All => (0..self.target_count).for_each(|target| send(target, batch.clone())),
            Strategy::InTurn { next } => {
                send(*next, batch);
                *next = (*next + 1) % self.target_count;
            }
            Strategy::Hash(strategy) => strategy.split(batch, self.target_count, send)?,
        }
        Ok(())
    }
}

impl HashPartitioner {
    fn split(
        &mut self,
        batch: Batch,
        target_count: usize,
        mut send: impl FnMut(usize, Batch),
    ) -> Result<(), OperatorError> {
        let columns: Vec<_> = self.columns.iter().map(|index| batch.records.column(*index).clone()).collect();
        hash_columns(&columns, &mut self.hashes)?;
        if self.hashes.is_empty() {
            // Without key columns all rows have the same key, with the hash 0.
            send(
                KeyGroup::of(0, self.key_group_count).subtask(target_count as u32, self.key_group_count)
                    as usize,
                batch,
            );
            return Ok(());
        }
        let (groups, parallelism) = (self.key_group_count, target_count as u32);
        self.targets.clear();
        self.targets
            .extend(self.hashes.iter().map(|hash| KeyGroup::of(*hash, groups).subtask(parallelism, groups)));
        // The sorted rows of target t are starts[t]..starts[t + 1].
        self.starts.clear();
        self.starts.resize(target_count + 1, 0);
        for target in &self.targets {
            self.starts[*target as usize + 1] += 1;
        }
        if let Some(only) = (0..target_count).find(|target| self.starts[target + 1] == batch.num_rows()) {
            send(only, batch);
            return Ok(());
        }
        for target in 0..target_count {
            self.starts[target + 1] += self.starts[target];
        }
        let mut places = self.starts.clone();
        let mut order = vec![0u32; batch.num_rows()];
        for (row, target) in self.targets.iter().enumerate() {
            let place = &mut places[*target as usize];
            order[*place] = row as u32;
            *place += 1;
        }
        let sorted = batch.take(&UInt32Array::from(order))?;
        for target in 0..target_count {
            let (start, end) = (self.starts[target], self.starts[target + 1]);
            if end > start {
                send(target, sorted.slice(start, end - start));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    use proptest::prelude::*;
    use weir_core::KeyGroupRange;

    use super::*;

    fn rows(keys: &[i64]) -> Batch {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..keys.len() as i64));
        let keys: ArrayRef = Arc::new(Int64Array::from(keys.to_vec()));
        Batch::new(RecordBatch::try_from_iter([("key", keys), ("n", numbers)]).expect("columns fit"), 0)
    }

    fn column(batch: &Batch, index: usize) -> Vec<i64> {
        batch.records.column(index).as_primitive::<Int64Type>().values().to_vec()
    }

    proptest! {
        #[test]
        fn each_row_goes_to_one_channel_and_each_key_to_its_owner(
            keys in prop::collection::vec(0i64..50, 1..300),
            targets in 1usize..9,
        ) {
            let mut partitioner = Partitioner::new(&Partitioning::Hash { columns: vec![0] }, targets, 128, 0);
            let mut seen = BTreeMap::new();
            let mut ok = true;
            partitioner.split(rows(&keys), |target, part| {
                let numbers = column(&part, 1);
                ok &= numbers.is_sorted();
                let mut hashes = Vec::new();
                hash_columns(&part.records.columns()[..1], &mut hashes).expect("hashes");
                let owned = KeyGroupRange::of_subtask(target as u32, targets as u32, 128);
                ok &= hashes.iter().all(|hash| owned.contains(KeyGroup::of(*hash, 128)));
                for (n, key) in numbers.iter().zip(column(&part, 0)) {
                    ok &= seen.insert(*n, key).is_none();
                }
            }).expect("splits");
            prop_assert!(ok, "order, owner or uniqueness broken");
            prop_assert_eq!(seen.into_values().collect::<Vec<_>>(), keys);
        }
    }

    #[test]
    fn batches_are_dealt_in_turn_from_the_senders_own_start() {
        let mut partitioner = Partitioner::new(&Partitioning::Rebalance, 3, 128, 4);
        let mut targets = Vec::new();
        for _ in 0..4 {
            partitioner.split(rows(&[1]), |target, _| targets.push(target)).expect("splits");
        }
        assert_eq!(targets, [1, 2, 0, 1]);
    }
}
