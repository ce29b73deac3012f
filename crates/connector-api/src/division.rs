//! Divides the state of a sink among the subtasks that restore it. *Pure*.
//!
//! If each got the state of all, a restore would grow with the square of the parallelism. Only the sink knows
//! who needs what, so the coordinator asks [`crate::Sink::divide_state`].

use std::ops::RangeInclusive;

use weir_core::{KeyGroupRange, SubtaskIndex, Value};

use crate::SinkState;

/// The field of [`Division::counted`]. It is never stored.
const SAVED_PARALLELISM: &str = "saved_parallelism";

/// The state that is to be divided.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Division<'a> {
    /// The plain values of every old subtask, in order. There is at least one.
    pub saved: &'a [SinkState],
    /// How many subtasks restore them.
    pub parallelism: u32,
    /// Key groups of the job.
    pub key_group_count: u32,
    /// Whether the sink is known to have the settings that it had at the checkpoint.
    pub has_same_settings: bool,
}

/// What a new subtask gets of an old one. With or without shares, it gets the keyed rows of its key groups,
/// and the first [target](crate::target) that was saved.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Share {
    /// The old subtask.
    pub subtask: SubtaskIndex,
    /// What stands for its plain values.
    pub values: Vec<Value>,
    /// Whether its shared tables come along.
    pub has_tables: bool,
}

/// The shares of each new subtask: at most one of each old subtask.
pub type Shares = Vec<Vec<Share>>;

impl Share {
    /// All that a subtask has saved.
    pub fn whole(state: &SinkState) -> Share {
        Share { subtask: state.subtask, values: state.values.clone(), has_tables: true }
    }

    /// One value in the place of all that a subtask has saved.
    pub fn value(subtask: SubtaskIndex, value: Value) -> Share {
        Share { subtask, values: vec![value], has_tables: false }
    }
}

impl<'a> Division<'a> {
    /// That of a sink whose settings may have changed.
    pub fn new(saved: &'a [SinkState], parallelism: u32, key_group_count: u32) -> Self {
        Division { saved, parallelism, key_group_count, has_same_settings: false }
    }

    /// Whether the parallelism has changed.
    pub fn is_rescaled(&self) -> bool {
        self.saved.len() != self.parallelism as usize
    }

    /// The old subtasks that had a key group of this new one.
    pub fn former_owners(&self, subtask: u32) -> RangeInclusive<usize> {
        let before = self.saved.len();
        // A sink without a key may have more subtasks than the job has key groups.
        let count = self.key_group_count.max(self.parallelism).max(before as u32);
        let KeyGroupRange { start, end } = KeyGroupRange::of_subtask(subtask, self.parallelism, count);
        let owner = |group: u32| group as usize * before / count as usize;
        owner(start)..=owner(end - 1)
    }

    /// For state that belongs to the keys of a subtask: each gets all of its former owners.
    pub fn by_key_groups(&self) -> Shares {
        let shares = |subtask| self.saved[self.former_owners(subtask)].iter().map(Share::whole).collect();
        (0..self.parallelism).map(shares).collect()
    }

    /// The first subtask gets everything, and each other one this share.
    pub fn to_first(&self, others: Option<Share>) -> Shares {
        let mut shares = vec![self.saved.iter().map(Share::whole).collect()];
        shares.resize(self.parallelism as usize, Vec::from_iter(others));
        shares
    }

    /// The share of a subtask whose first value is a map, with a field for [`saved_parallelism`]. Its tables
    /// come along if `taker` is the same subtask at the same parallelism.
    pub fn counted(&self, state: &SinkState, taker: u32) -> Share {
        let mut share = Share::whole(state);
        share.has_tables = state.subtask.0 == taker && !self.is_rescaled();
        if let Some(Value::Map(fields)) = share.values.first_mut() {
            fields.insert(SAVED_PARALLELISM.to_owned(), Value::Integer(self.saved.len() as i64));
        }
        share
    }
}

/// How many subtasks have saved a state that is whole, or was divided with [`Division::counted`].
pub fn saved_parallelism(restored: &[SinkState]) -> u32 {
    match restored.iter().find_map(|state| state.values.first()?.as_map()?.get(SAVED_PARALLELISM)) {
        Some(Value::Integer(count)) => *count as u32,
        _ => restored.len() as u32,
    }
}
