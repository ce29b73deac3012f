//! In which fences each key is, as keyed state. A key that is in none has no row, or a deletion: a row
//! without stays. Of two rows of a key the one with the greater version counts.

use std::sync::Arc;

use arrow_array::builder::{Int64Builder, ListBuilder, StringBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{ArrayRef, Float64Array, Int64Array, ListArray};
use arrow_schema::DataType;
use weir_state::keyed::CopiedColumns;
use weir_state::layout::{Column, Layout};
use weir_state::{Expiry, FOREVER, KeyedColumns};

/// The columns of the table after the key. From `FENCES` on they are lists, with an item for each stay.
const VERSION: usize = 0;
const LAT: usize = 1;
const LON: usize = 2;
const FENCES: usize = 3;
const ENTERED_AT: usize = 4;
const DWELL_AT: usize = 5;
/// Only with `leave_after`, so that the state of other jobs stays readable for the release before.
const LEAVE_AT: usize = 6;
const LEAVE_AT_NAME: &str = "leave-at";

/// The time that a key is in one fence. **Units**: microseconds.
#[derive(Clone)]
pub(super) struct Stay {
    pub(super) fence: Arc<str>,
    pub(super) entered_at: i64,
    /// When it is to be reported as dwelling, until that time has come.
    pub(super) dwell_at: Option<i64>,
    /// While the key is outside the fence: when it leaves, unless it comes back.
    pub(super) leave_at: Option<i64>,
}

#[derive(Clone, Default)]
pub(super) struct Key {
    /// Sorted by fence.
    pub(super) stays: Vec<Stay>,
    /// Latitude and longitude of its last position.
    pub(super) last: [f64; 2],
    /// 0 if nothing is kept.
    version: i64,
}

#[derive(Default)]
pub(super) struct Stays {
    keys: Vec<Key>,
    /// For the next dwelling or leaving of each key.
    pub(super) timers: Expiry,
    last_version: i64,
    stay_bytes: usize,
    has_leave_timers: bool,
}

impl Stay {
    /// When its next event comes without a position. A key that is outside does not dwell.
    fn timer(&self) -> Option<i64> {
        self.leave_at.or(self.dwell_at)
    }
}

impl Key {
    fn stay_bytes(&self) -> usize {
        let names: usize = self.stays.iter().map(|stay| stay.fence.len()).sum();
        self.stays.capacity() * size_of::<Stay>() + names
    }
}

impl Stays {
    pub(super) fn new(has_leave_timers: bool) -> Stays {
        Stays { has_leave_timers, ..Stays::default() }
    }

    pub(super) fn layout(&self, keys: impl Iterator<Item = Column>) -> Layout {
        let list = |item| DataType::new_list(item, true);
        let own = [
            ("row-version", DataType::Int64),
            ("lat", DataType::Float64),
            ("lon", DataType::Float64),
            ("fence", list(DataType::Utf8)),
            ("entered_at", list(DataType::Int64)),
            ("dwell-at", list(DataType::Int64)),
        ];
        let mut columns: Vec<Column> = keys.chain(own.map(|(name, of)| Column::new(name, of))).collect();
        if !self.has_leave_timers {
            return Layout::keyed("stays", columns).ignoring(LEAVE_AT_NAME);
        }
        columns.push(Column::optional(LEAVE_AT_NAME, list(DataType::Int64)));
        Layout::keyed("stays", columns)
    }

    pub(super) fn is_outside(&self, id: u32) -> bool {
        self.keys[id as usize].stays.is_empty()
    }

    pub(super) fn of_key(&self, id: u32) -> &[Stay] {
        &self.keys[id as usize].stays
    }

    fn next_timer(&self, id: u32) -> Option<i64> {
        self.keys[id as usize].stays.iter().filter_map(Stay::timer).min()
    }

    /// Changes a key, which gets a new version.
    pub(super) fn change(&mut self, id: u32, change: impl FnOnce(&mut Key)) {
        self.last_version += 1;
        let mut key = self.take(id);
        change(&mut key);
        self.put(id, Key { version: self.last_version, ..key });
    }

    fn take(&mut self, id: u32) -> Key {
        let key = std::mem::take(&mut self.keys[id as usize]);
        self.stay_bytes -= key.stay_bytes();
        key
    }

    /// Fills a place that is empty.
    fn put(&mut self, id: u32, key: Key) {
        self.stay_bytes += key.stay_bytes();
        self.keys[id as usize] = key;
        if let Some(time) = self.next_timer(id) {
            self.timers.set(id, time);
        }
    }
}

fn read_key(columns: &[ArrayRef], row: usize) -> Key {
    let [fences, entered, dwells] =
        [FENCES, ENTERED_AT, DWELL_AT].map(|column| columns[column].as_list::<i32>().value(row));
    let times = entered.as_primitive::<Int64Type>().values().iter().zip(dwells.as_primitive::<Int64Type>());
    let stays = fences.as_string::<i32>().iter().flatten().zip(times);
    let stay = |(fence, (entered_at, dwell_at)): (&str, (&i64, Option<i64>))| Stay {
        fence: fence.into(),
        entered_at: *entered_at,
        dwell_at,
        leave_at: None,
    };
    let mut stays: Vec<Stay> = stays.map(stay).collect();
    if let Some(column) = columns.get(LEAVE_AT) {
        // The list is null, and so empty, in a checkpoint without the column.
        let leaves = column.as_list::<i32>().value(row);
        stays
            .iter_mut()
            .zip(leaves.as_primitive::<Int64Type>())
            .for_each(|(stay, time)| stay.leave_at = time);
    }
    Key {
        stays,
        last: [LAT, LON].map(|column| columns[column].as_primitive::<Float64Type>().value(row)),
        version: columns[VERSION].as_primitive::<Int64Type>().value(row),
    }
}

fn columns_of(keys: &[Key], has_leave_timers: bool) -> Vec<ArrayRef> {
    let mut fences = ListBuilder::new(StringBuilder::new());
    let [mut entered, mut dwells] = [(); 2].map(|()| ListBuilder::new(Int64Builder::new()));
    for Key { stays, .. } in keys {
        fences.append_value(stays.iter().map(|stay| Some(&*stay.fence)));
        entered.append_value(stays.iter().map(|stay| Some(stay.entered_at)));
        dwells.append_value(stays.iter().map(|stay| stay.dwell_at));
    }
    let coordinate = |which: usize| Float64Array::from_iter_values(keys.iter().map(|key| key.last[which]));
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(keys.iter().map(|key| key.version))),
        Arc::new(coordinate(0)),
        Arc::new(coordinate(1)),
        Arc::new(fences.finish()),
        Arc::new(entered.finish()),
        Arc::new(dwells.finish()),
    ];
    if has_leave_timers {
        let leaves = keys.iter().map(|key| Some(key.stays.iter().map(|stay| stay.leave_at)));
        columns.push(Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(leaves)));
    }
    columns
}

impl KeyedColumns for Stays {
    const CLOCKS: usize = 1;

    fn resize(&mut self, bound: usize) {
        if bound > self.keys.len() {
            self.keys.resize_with(bound, Key::default);
        }
    }

    fn holds(&self, id: u32) -> bool {
        self.keys.get(id as usize).is_some_and(|key| key.version != 0)
    }

    fn remove(&mut self, id: u32) {
        self.take(id);
    }

    fn select(&self, ids: &[u32]) -> Self {
        let mut selected = Stays { last_version: self.last_version, ..Stays::new(self.has_leave_timers) };
        selected.resize(ids.len());
        (0..).zip(ids).for_each(|(new, id)| selected.put(new, self.keys[*id as usize].clone()));
        selected
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let keys: Vec<Key> = ids.iter().map(|id| self.keys[*id as usize].clone()).collect();
        let has_leave_timers = self.has_leave_timers;
        Ok(Box::new(move || Ok(columns_of(&keys, has_leave_timers))))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        for (row, id) in ids.iter().enumerate() {
            let key = read_key(columns, row);
            self.last_version = self.last_version.max(key.version);
            if key.version > self.keys[*id as usize].version {
                self.take(*id);
                self.put(*id, key);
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
        self.keys.capacity() * size_of::<Key>() + self.stay_bytes + self.timers.size_bytes()
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.keys[id as usize].stay_bytes()
    }

    /// It has no stays, and the version of the deletion, already.
    fn delete(&mut self, _id: u32) -> bool {
        true
    }

    fn is_deleted(&self, id: u32) -> bool {
        self.holds(id) && self.is_outside(id)
    }

    fn due(&self, id: u32, _clock: usize) -> i64 {
        self.next_timer(id).unwrap_or(FOREVER)
    }
}
