//! The last removals of a subtask (pure). Redis may lose them like any write, and no row that the job keeps
//! says what is gone. So the writer repeats them after a loss, and checkpoints contain them.
//!
//! Redis counts the removals that it has carried out (`write.lua`). If it comes back with a count from
//! before one that is forgotten here, deleted entries are back for good.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BinaryArray};
use weir_connector_api::{OperatorError, Result, StateTable};

use crate::operations::Operation;

/// How many removals are kept.
pub const KEPT_MAX: usize = 10_000;
/// Name and version of the state.
const TABLE: (&str, u32) = ("removals", 1);

/// The removals of a subtask since the start of its job.
#[derive(Default)]
pub struct Removals {
    /// By their number from 1, with their entry. That of a restored one is empty.
    kept: BTreeMap<u64, (Operation, Arc<[u8]>)>,
    /// By entry, the number and the event time of its last removal.
    last: BTreeMap<Arc<[u8]>, (u64, i64)>,
    count: u64,
    forgotten: u64,
}

impl Removals {
    /// So many removals, of which the tables of a checkpoint cover those after `forgotten`.
    ///
    /// **Errors**: a table is damaged.
    pub fn restore(count: u64, forgotten: u64, tables: &[StateTable]) -> Result<Removals> {
        let damaged = || OperatorError::user("sink-state", "the removals of the checkpoint are damaged");
        let mut kept = Vec::new();
        let own = tables.iter().filter(|table| (table.name.as_str(), table.version) == TABLE);
        for column in own.flat_map(|table| &table.batches).flat_map(|batch| batch.columns()) {
            for mut bytes in column.as_binary_opt::<i32>().ok_or_else(damaged)?.iter().flatten() {
                while !bytes.is_empty() {
                    kept.push((Operation::load(&mut bytes).ok_or_else(damaged)?, Arc::<[u8]>::default()));
                }
            }
        }
        // The highest numbers that they can have had, so that none counts as done too early.
        let kept = (1..=count).rev().zip(kept.into_iter().rev()).collect();
        Ok(Removals { kept, last: BTreeMap::new(), count, forgotten })
    }

    /// The tables for a checkpoint. All removals are one row, because rows have no order.
    pub fn save(&self) -> Result<Vec<StateTable>> {
        if self.kept.is_empty() {
            return Ok(Vec::new());
        }
        let mut bytes = Vec::new();
        self.kept().for_each(|(_, operation)| operation.save(&mut bytes));
        let column: ArrayRef = Arc::new(BinaryArray::from_iter_values([bytes]));
        Ok(vec![StateTable::shared(TABLE.0, TABLE.1, vec![("operations", column)])?])
    }

    /// Notes one more, of an event time. `timeless` is the same removal at the time 0, and names its entry.
    /// It replaces an older one of that entry, so that entries which come and go push no others out.
    pub fn push(&mut self, operation: Operation, time: i64, timeless: &Operation) {
        let mut entry = Vec::new();
        timeless.save(&mut entry);
        let entry: Arc<[u8]> = entry.into();
        self.count += 1;
        if let Some((number, before)) = self.last.insert(Arc::clone(&entry), (self.count, time))
            && before <= time
        {
            self.kept.remove(&number);
        }
        self.kept.insert(self.count, (operation, entry));
        if self.kept.len() > KEPT_MAX
            && let Some((number, (_, entry))) = self.kept.pop_first()
        {
            self.last.remove(&entry);
            self.forgotten = number;
        }
    }

    /// How many there were.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The number of the last one that cannot be repeated.
    pub fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// Those to repeat with their numbers, oldest first.
    pub fn kept(&self) -> impl Iterator<Item = (u64, &Operation)> {
        self.kept.iter().map(|(number, (operation, _))| (*number, operation))
    }
}
