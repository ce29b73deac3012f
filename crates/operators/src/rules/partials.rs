//! The partial matches of all rules that are patterns, as keyed state. Events are matched as they arrive, so
//! that no decision waits for the watermark. The watermark only forgets keys.
//!
//! The table has no deletions: a key stays until all partial matches that it ever had have run out. Of two
//! rows of a key the one with the greater version counts.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, ListArray};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{DataType, Field};
use weir_core::{Batch, EventTime};
use weir_graph::pattern::Variables;
use weir_operator_api::{OperatorContext, OperatorError, Progress, Result};
use weir_state::keyed::CopiedColumns;
use weir_state::layout::{Column, Layout, RestoredTables};
use weir_state::{Expiry, FrozenTable, KeyIds, KeyedColumns, KeyedMemory, KeyedState};

use super::matcher::{Matcher, NO_STATE, Partial, Successors};

/// The table of a checkpoint.
const PARTIAL_MATCHES: &str = "partial-matches";
/// Its columns after the key: numbers, and lists with a number for each partial match.
const NUMBERS: [&str; 2] = ["version", EXPIRES_COLUMN];
const LISTS: [&str; 6] = ["family", "definition", "state", "event_count", "start", "deadline"];
pub(super) const EXPIRES_COLUMN: &str = "expires";
const VERSION: usize = 0;
const EXPIRES: usize = 1;

/// What one version looks for in a batch.
pub(super) struct Search<'a> {
    pub(super) matcher: &'a Matcher,
    /// For each row the variables that it fits.
    pub(super) fits: &'a [Variables],
    /// Takes the rows at which a match ends, in order.
    pub(super) found: &'a mut Vec<(u32, Partial)>,
}

/// The partial matches of a subtask.
pub(super) struct Partials {
    state: KeyedState<ByKey>,
    successors: Successors,
    /// Keys that are forgotten in one step.
    keys_at_once: usize,
}

impl Partials {
    pub(super) fn new(partition: &[String], context: &OperatorContext) -> Result<Partials> {
        let keys = KeyIds::new(partition, &context.inputs[0])?;
        let numbers = NUMBERS.map(|name| Column::new(name, DataType::Int64));
        let lists = LISTS.map(|name| Column::new(name, DataType::new_list(DataType::Int64, true)));
        let columns = keys.state_columns(&context.inputs[0]).chain(numbers).chain(lists).collect();
        let layout = Layout::keyed(PARTIAL_MATCHES, columns);
        Ok(Partials {
            state: KeyedState::new(context.keyed(), layout, keys, ByKey::new(i64::MIN, 0))?,
            successors: Successors::default(),
            keys_at_once: context.stores.sizes().forgotten_at_once,
        })
    }

    /// Matches a batch. An event ends the partial matches of its key for which no version searches: one that
    /// ran again later would not know that there were events in between.
    pub(super) fn search(&mut self, batch: &Batch, mut searches: Vec<Search<'_>>) -> Result<()> {
        let has_disk = self.state.has_spilled();
        let mut state = self.state.open();
        if searches.is_empty() && !has_disk && state.keys.is_empty() {
            return Ok(());
        }
        let times = batch.event_times().ok_or_else(|| OperatorError::internal("rows without event time"))?;
        searches.sort_by_key(|search| search.matcher.family);
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        for (row, (id, time)) in keys.ids().iter().zip(times.values()).enumerate() {
            let before = &columns.keys[*id as usize].partials;
            if before.is_empty() && !searches.iter().any(|search| search.matcher.may_start(search.fits[row]))
            {
                continue;
            }
            // A late event counts as of the watermark, so it does not matter when keys are forgotten.
            let time = columns.watermark.max(*time);
            self.successors.partials.clear();
            for search in &mut searches {
                let found = search.matcher.step(before, (search.fits[row], time), &mut self.successors);
                search.found.extend(found.map(|found| (row as u32, found)));
            }
            columns.replace(*id, &self.successors.partials);
        }
        state.drop_unused_keys();
        Ok(())
    }

    /// Forgets some keys whose partial matches have run out.
    pub(super) fn forget(&mut self, watermark: EventTime) -> Result<Progress> {
        let mut state = self.state.open();
        let (columns, mut gone) = (&mut state.columns, Vec::new());
        columns.watermark = watermark.0;
        for _ in 0..self.keys_at_once {
            let Some(id) = columns.timers.pop_due(watermark.0) else { break };
            match columns.keys.get(id as usize).map(|key| key.expires) {
                None | Some(ABSENT) => {}
                Some(expires) if expires <= watermark.0 => gone.push(id),
                Some(expires) => columns.timers.set(id, expires),
            }
        }
        state.remove(&gone)?;
        if state.columns.timers.is_due(watermark.0) {
            return Ok(Progress::More);
        }
        state.shrink();
        Ok(Progress::Done)
    }

    pub(super) fn freeze(&mut self) -> Result<FrozenTable> {
        Ok(self.state.open().freeze()?)
    }

    pub(super) fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    pub(super) fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    pub(super) fn restore(&mut self, tables: &mut RestoredTables, watermark: EventTime) -> Result<()> {
        self.state.open().columns.watermark = watermark.0;
        for rows in tables.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        Ok(())
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.state.size_bytes()
    }
}

/// When a key expires of which nothing is kept.
const ABSENT: i64 = i64::MIN;

#[derive(Clone)]
struct Key {
    /// Sorted by family.
    partials: Vec<Partial>,
    version: i64,
    /// When it has expired, with all older rows of it.
    expires: i64,
}

const NO_KEY: Key = Key { partials: Vec::new(), version: 0, expires: ABSENT };

struct ByKey {
    keys: Vec<Key>,
    timers: Expiry,
    watermark: i64,
    last_version: i64,
    /// For how many partial matches all keys have room.
    capacity: usize,
}

impl ByKey {
    fn new(watermark: i64, last_version: i64) -> ByKey {
        ByKey { keys: Vec::new(), timers: Expiry::default(), watermark, last_version, capacity: 0 }
    }

    /// Keeps the partial matches of a key after an event, without the families that have none.
    fn replace(&mut self, id: u32, partials: &[Partial]) {
        let families = partials.chunk_by(|a, b| a.family == b.family);
        let open = families.filter(|family| family.iter().any(|partial| partial.state != NO_STATE));
        let expires = partials.iter().map(|partial| partial.deadline).max().unwrap_or(ABSENT);
        self.last_version += 1;
        self.set(id, open.flatten().copied(), (self.last_version, expires));
    }

    fn set(&mut self, id: u32, partials: impl Iterator<Item = Partial>, (version, expires): (i64, i64)) {
        let key = &mut self.keys[id as usize];
        if key.expires == ABSENT {
            if expires == ABSENT {
                return;
            }
            self.timers.set(id, expires);
        }
        self.capacity -= key.partials.capacity();
        key.partials.clear();
        key.partials.extend(partials);
        self.capacity += key.partials.capacity();
        (key.version, key.expires) = (version, key.expires.max(expires));
    }
}

fn number(columns: &[ArrayRef], column: usize, row: usize) -> i64 {
    columns[column].as_primitive::<Int64Type>().value(row)
}

fn to_numbers(partial: &Partial) -> [i64; LISTS.len()] {
    let Partial { family, definition, state, event_count, start, deadline } = *partial;
    [family as i64, definition as i64, state.into(), event_count.into(), start, deadline]
}

/// The partial matches in one row of the table.
fn read_partials(columns: &[ArrayRef], row: usize) -> impl Iterator<Item = Partial> {
    let lists: [&[i64]; LISTS.len()] = std::array::from_fn(|column| {
        let lists = columns[NUMBERS.len() + column].as_list::<i32>();
        let offsets = lists.value_offsets();
        &lists.values().as_primitive::<Int64Type>().values()[offsets[row] as usize..offsets[row + 1] as usize]
    });
    (0..lists[0].len()).map(move |index| {
        let [family, definition, state, event_count, start, deadline] = lists.map(|list| list[index]);
        let (family, definition) = (family as u64, definition as u64);
        Partial { family, definition, state: state as u32, event_count: event_count as u32, start, deadline }
    })
}

impl KeyedColumns for ByKey {
    fn resize(&mut self, bound: usize) {
        if bound > self.keys.len() {
            self.keys.resize(bound, NO_KEY);
        }
    }

    fn holds(&self, id: u32) -> bool {
        self.keys.get(id as usize).is_some_and(|key| key.expires != ABSENT)
    }

    fn remove(&mut self, id: u32) {
        self.capacity -= std::mem::replace(&mut self.keys[id as usize], NO_KEY).partials.capacity();
    }

    fn select(&self, ids: &[u32]) -> Self {
        let mut selected = ByKey::new(self.watermark, self.last_version);
        selected.resize(ids.len());
        for (new, key) in (0u32..).zip(ids.iter().map(|id| &self.keys[*id as usize])) {
            selected.set(new, key.partials.iter().copied(), (key.version, key.expires));
        }
        selected
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let keys = || ids.iter().map(|id| &self.keys[*id as usize]);
        let numbers: Vec<[i64; NUMBERS.len()]> = keys().map(|key| [key.version, key.expires]).collect();
        let offsets = OffsetBuffer::<i32>::from_lengths(keys().map(|key| key.partials.len()));
        let partials: Vec<_> = keys().flat_map(|key| &key.partials).map(to_numbers).collect();
        Ok(Box::new(move || {
            let mut columns: Vec<ArrayRef> = Vec::new();
            for column in 0..NUMBERS.len() {
                columns.push(Arc::new(Int64Array::from_iter_values(numbers.iter().map(|key| key[column]))));
            }
            let item = Arc::new(Field::new_list_field(DataType::Int64, true));
            for column in 0..LISTS.len() {
                let values = Arc::new(Int64Array::from_iter_values(partials.iter().map(|it| it[column])));
                columns.push(Arc::new(ListArray::try_new(Arc::clone(&item), offsets.clone(), values, None)?));
            }
            Ok(columns)
        }))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        for (row, id) in ids.iter().enumerate() {
            let (version, expires) = (number(columns, VERSION, row), number(columns, EXPIRES, row));
            self.last_version = self.last_version.max(version);
            if self.is_expired(columns, row) {
                continue;
            }
            let key = &mut self.keys[*id as usize];
            if version > key.version {
                self.set(*id, read_partials(columns, row), (version, expires));
            } else {
                key.expires = key.expires.max(expires);
            }
        }
        Ok(())
    }

    fn newest_version(&self) -> Option<i64> {
        Some(self.last_version)
    }

    fn adopt_version(&mut self, newest: i64) {
        self.last_version = self.last_version.max(newest);
    }

    fn size_bytes(&self) -> usize {
        let partials = self.capacity * size_of::<Partial>();
        self.keys.capacity() * size_of::<Key>() + partials + self.timers.size_bytes()
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.keys[id as usize].partials.len() * LISTS.len() * size_of::<i64>()
    }

    fn now(&self) -> i64 {
        self.watermark
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        ids.iter().map(|id| self.keys[*id as usize].expires).max().unwrap_or(ABSENT)
    }

    fn is_expired(&self, columns: &[ArrayRef], row: usize) -> bool {
        number(columns, EXPIRES, row) <= self.watermark
    }
}
