//! Tests of `keyed.rs`: counts per key against a map, with keys that go to disk and are removed, checkpoints
//! that are read late, and restores.

use std::collections::BTreeMap;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Int64Array, RecordBatch};
use arrow_schema::DataType;
use proptest::prelude::*;
use weir_core::KeyGroupRange;

use super::*;
use crate::layout::{Column, RestoredTables, StateRows};
use crate::native::LayerRows;
use crate::native::tests::{ALL_GROUPS, Stored, offer};
use crate::store::MemoryStore;
use crate::{Generation, Offer, StateTable, StepSizes};

mod disk;
mod layers;
#[cfg(feature = "rocksdb")]
mod rocks;
mod rollback;

/// What else the count of a key is.
#[derive(Clone, Copy, PartialEq, Default)]
enum Meaning {
    #[default]
    Nothing,
    Expiry,
    Timer,
}

/// How often a key came. The fifth time is final.
#[derive(Default)]
struct Counts {
    counts: Vec<i64>,
    /// The batch of the newest change; 0 for unknown keys. A known key without a count was deleted.
    versions: Vec<i64>,
    newest: i64,
    /// Rows on disk have to pass through memory.
    refuses: bool,
    meaning: Meaning,
    now: i64,
    /// Keys from this id on cannot spill.
    pinned_from: Option<u32>,
    /// A restore drops the rows with this count, as if they had expired.
    dropped_count: Option<i64>,
}

const FINAL: i64 = 5;

impl Counts {
    fn set(&mut self, id: u32, count: i64) {
        (self.counts[id as usize], self.versions[id as usize]) = (count, self.newest);
    }

    fn time(&self, id: u32, meaning: Meaning) -> i64 {
        Some(self.counts[id as usize])
            .filter(|count| *count > 0 && self.meaning == meaning)
            .unwrap_or(FOREVER)
    }
}

impl KeyedColumns for Counts {
    const ROLLS_BACK: bool = true;
    const CLOCKS: usize = 1;

    fn resize(&mut self, bound: usize) {
        self.counts.resize(bound, 0);
        self.versions.resize(bound, 0);
    }

    fn holds(&self, id: u32) -> bool {
        self.versions[id as usize] != 0
    }

    fn remove(&mut self, id: u32) {
        (self.counts[id as usize], self.versions[id as usize]) = (0, 0);
    }

    fn select(&self, ids: &[u32]) -> Self {
        let [counts, versions] =
            [&self.counts, &self.versions].map(|column| ids.iter().map(|id| column[*id as usize]).collect());
        Counts { counts, versions, ..*self }
    }

    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns> {
        let columns = [&self.versions, &self.counts].map(|column| {
            let values: ArrayRef =
                Arc::new(ids.iter().map(|id| column[*id as usize]).collect::<Int64Array>());
            values
        });
        Ok(Box::new(move || Ok(columns.to_vec())))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()> {
        let [versions, counts] =
            [0, 1].map(|column| columns[column].as_primitive::<Int64Type>().values().iter().copied());
        for ((id, version), count) in ids.iter().zip(versions).zip(counts) {
            self.newest = self.newest.max(version);
            if version > self.versions[*id as usize] && self.dropped_count != Some(count) {
                (self.counts[*id as usize], self.versions[*id as usize]) = (count, version);
            }
        }
        Ok(())
    }

    fn newest_version(&self) -> Option<i64> {
        (!self.refuses).then_some(self.newest)
    }

    fn adopt_version(&mut self, newest: i64) {
        self.newest = self.newest.max(newest);
    }

    fn size_bytes(&self) -> usize {
        2 * self.counts.capacity() * size_of::<i64>()
    }

    fn can_spill(&self, id: u32) -> bool {
        self.pinned_from.is_none_or(|first| id < first)
    }

    fn is_final(&self, id: u32) -> bool {
        self.counts[id as usize] == FINAL
    }

    fn delete(&mut self, id: u32) -> bool {
        self.set(id, 0);
        true
    }

    fn is_deleted(&self, id: u32) -> bool {
        self.holds(id) && self.counts[id as usize] == 0
    }

    fn now(&self) -> i64 {
        self.now
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        ids.iter().map(|id| self.time(*id, Meaning::Expiry)).fold(i64::MIN, i64::max)
    }

    fn due(&self, id: u32, _clock: usize) -> i64 {
        self.time(id, Meaning::Timer)
    }
}

/// Stores with steps of these sizes, and the one behind them, which can be made full.
fn limited_stores(sizes: StepSizes) -> (StateStores, Arc<MemoryStore>) {
    let store = Arc::new(MemoryStore::default());
    let opened = Arc::clone(&store);
    (StateStores::of_sizes(move || Ok(opened.clone()), sizes), store)
}

fn state() -> KeyedState<Counts> {
    state_in(StateStores::tiny())
}

fn state_in(stores: StateStores) -> KeyedState<Counts> {
    subtask_in(stores, (0, 1), Counts::default())
}

fn subtask_in(stores: StateStores, (subtask, parallelism): (u32, u32), counts: Counts) -> KeyedState<Counts> {
    let keys = batch(&[]);
    let keys = KeyIds::new(&["k".to_owned()], keys.schema_ref()).expect("the type is a key");
    let columns = ["key.k", "version", "count"].map(|name| Column::new(name, DataType::Int64));
    let key_groups = KeyGroupRange::of_subtask(subtask, parallelism, 5);
    let context = KeyedContext { key_groups, key_group_count: 5, stores };
    let state = KeyedState::new(context, Layout::keyed("counts", columns.to_vec()), keys, counts);
    state.expect("the types are keys")
}

fn batch(keys: &[i64]) -> RecordBatch {
    let keys: ArrayRef = Arc::new(Int64Array::from(keys.to_vec()));
    RecordBatch::try_from_iter_with_nullable([("k", keys, true)]).expect("one column")
}

fn frozen(state: &mut KeyedState<Counts>) -> FrozenTable {
    state.open().freeze().expect("it can be copied")
}

fn read(table: FrozenTable) -> BTreeMap<i64, i64> {
    newest_counts(table.resolve().expect("it is there").batches)
}

fn newest_counts(batches: Vec<RecordBatch>) -> BTreeMap<i64, i64> {
    let mut rows: BTreeMap<i64, (i64, i64)> = BTreeMap::new();
    for batch in batches {
        let column = |column: usize| batch.column(column).as_primitive::<Int64Type>().values().to_vec();
        for ((key, version), count) in column(1).into_iter().zip(column(2)).zip(column(3)) {
            let newest = rows.entry(key).or_insert((version, count));
            *newest = (*newest).max((version, count));
        }
    }
    rows.into_iter().map(|(key, (_, count))| (key, count)).filter(|(_, count)| *count > 0).collect()
}

fn remove(state: &mut KeyedState<Counts>, key: i64) {
    let mut open = state.open();
    open.load(&batch(&[key])).expect("the store is there");
    open.columns.newest += 1;
    let id = open.keys.ids()[0];
    if open.columns.holds(id) {
        open.remove(&[id]).expect("it can be copied")
    } else {
        open.drop_unused_keys()
    }
    open.shrink();
}

#[derive(Clone, Debug)]
enum Step {
    Rows(Vec<i64>),
    Blind(Vec<i64>),
    Remove(i64),
    Spill,
    SpillPart,
    Freeze,
    Checkpoint,
    Read(prop::sample::Index),
    Restore(Way),
}

/// How a checkpoint is restored. Batches are counted in the order in which they come.
#[derive(Clone, Debug, Default)]
struct Way {
    /// Sorts the batches; without any they come as they were written.
    places: Vec<u8>,
    /// The bits of the batches after which memory is used up.
    spills: u64,
    /// The batch that lacks the mark of rows from memory.
    unmarked: Option<usize>,
    files: Files,
}

/// What becomes of the generation.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Files {
    #[default]
    Downloaded,
    Local,
    Refused,
    FullDisk,
}

fn way() -> impl Strategy<Value = Way> {
    let places = prop_oneof![Just(Vec::new()), prop::collection::vec(any::<u8>(), 1..20)];
    let files = prop::sample::select(vec![Files::Downloaded, Files::Local, Files::Refused, Files::FullDisk]);
    (places, prop_oneof![Just(0), any::<u64>()], prop::option::weighted(0.3, 0usize..6), files)
        .prop_map(|(places, spills, unmarked, files)| Way { places, spills, unmarked, files })
}

fn step() -> impl Strategy<Value = Step> {
    let keys = || prop::collection::vec(0i64..25, 1..12);
    prop_oneof![
        8 => keys().prop_map(Step::Rows),
        // It leaves most keys behind.
        6 => (15i64..30).prop_map(|key| Step::Rows(vec![key])),
        1 => keys().prop_map(Step::Blind),
        4 => (0i64..25).prop_map(Step::Remove),
        4 => Just(Step::Spill),
        5 => Just(Step::SpillPart),
        2 => Just(Step::Freeze),
        3 => Just(Step::Checkpoint),
        3 => any::<prop::sample::Index>().prop_map(Step::Read),
        2 => way().prop_map(Step::Restore),
    ]
}

/// Whether the state takes a generation.
fn takes(state: &mut KeyedState<Counts>, generation: &Generation) -> bool {
    let rows = offer(state.layout(), generation);
    state.open().restore(&rows).expect("an offer is taken or not");
    generation.is_taken()
}

fn rows_of(generation: &Generation) -> Vec<RecordBatch> {
    generation.rows(ALL_GROUPS).map(|rows| rows.expect("it is whole")).collect()
}

fn restore_rows(state: &mut KeyedState<Counts>, batch: RecordBatch) {
    restore_layer(state, batch, None);
}

fn restore_layer(state: &mut KeyedState<Counts>, batch: RecordBatch, layer: Option<LayerRows>) {
    let table = StateTable { offered: layer.map(Offer::Layer), ..state.layout().table(vec![batch]) };
    for rows in RestoredTables::new(vec![table]).take(state.layout()).expect("it fits") {
        state.open().restore(&rows).expect("the store can be read");
    }
}

/// A new state from the checkpoint that follows `base`, and what its own first one builds on.
fn restored(table: FrozenTable, base: &Stored, way: &Way) -> (KeyedState<Counts>, Stored) {
    let local = table.generations().next().filter(|_| way.files == Files::Local).cloned();
    let (stored, (stores, store)) = (base.then(table).expect("it is there"), limited_stores(StepSizes::TINY));
    let (mut restored, mut batches, mut base) = (state_in(stores.clone()), Vec::new(), Stored::default());
    if let Some(generation) = local.or_else(|| stored.download(&stores, ALL_GROUPS).expect("it is whole")) {
        restored.open().columns.refuses = way.files == Files::Refused;
        store.set_full(way.files == Files::FullDisk);
        assert_eq!(takes(&mut restored, &generation), matches!(way.files, Files::Downloaded | Files::Local));
        match generation.is_taken_whole() {
            true => base = stored.only_files(),
            false => batches.extend(rows_of(&generation).into_iter().map(|rows| (rows, None))),
        }
        restored.open().columns.refuses = false;
        store.set_full(false);
    }
    batches.extend(stored.offered_rows(restored.context.key_groups));
    let layer: Option<LayerRows> = batches.iter().find_map(|(_, layer)| layer.clone());
    let mut places = way.places.iter().cycle();
    batches.sort_by_cached_key(|_| places.next());
    for (at, (mut batch, layer)) in batches.into_iter().enumerate() {
        if way.unmarked == Some(at) {
            batch.schema_metadata_mut().clear();
        }
        restore_layer(&mut restored, batch, layer);
        if (way.spills >> (at % 64)) & 1 == 1 {
            restored.open().spill().expect("there is room");
        }
    }
    if layer.is_some_and(|layer| layer.is_taken()) {
        base = base.with_rows_of(&stored);
    }
    (restored, base)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn counts_are_those_of_a_map(steps in prop::collection::vec(step(), 1..60)) {
        let (mut state, mut model) = (state(), BTreeMap::<i64, i64>::new());
        let mut unread: Vec<(FrozenTable, BTreeMap<i64, i64>)> = Vec::new();
        let mut base = Stored::default();
        for step in steps {
            match step {
                Step::Rows(keys) => {
                    let mut open = state.open();
                    open.load(&batch(&keys)).expect("the store is there");
                    let KeyedMemory { keys: ids, columns, .. } = &mut *open;
                    columns.newest += 1;
                    for (key, id) in keys.iter().zip(ids.ids()) {
                        let count = columns.counts[*id as usize];
                        prop_assert_eq!(count, model.get(key).copied().unwrap_or(0), "key {}", key);
                        columns.set(*id, (count + 1).min(FINAL));
                        model.insert(*key, (count + 1).min(FINAL));
                    }
                }
                Step::Blind(keys) => {
                    // Whatever is on disk, these keys have come five times.
                    let mut open = state.open();
                    open.load_blind(&batch(&keys)).expect("they are keys");
                    let rows = open.last_rows();
                    open.columns.newest += 1;
                    rows.iter().for_each(|(_, id)| open.columns.set(*id, FINAL));
                    keys.iter().for_each(|key| _ = model.insert(*key, FINAL));
                }
                Step::Remove(key) => {
                    remove(&mut state, key);
                    model.remove(&key);
                }
                Step::Spill => state.open().spill().expect("the store is there"),
                Step::SpillPart => _ = state.open().spill_oldest().expect("the store is there"),
                Step::Freeze => unread.push((frozen(&mut state), model.clone())),
                Step::Checkpoint => base = base.then(frozen(&mut state)).expect("it is there"),
                Step::Read(index) if !unread.is_empty() => {
                    let (table, expected) = unread.swap_remove(index.index(unread.len()));
                    prop_assert_eq!(read(table), expected);
                }
                Step::Read(_) => {}
                Step::Restore(way) => (state, base) = restored(frozen(&mut state), &base, &way),
            }
        }
        unread.push((frozen(&mut state), model));
        drop(state);
        for (table, expected) in unread {
            prop_assert_eq!(read(table), expected);
        }
    }
}

/// An older row on disk once came back with the next row of a key that had been removed.
#[test]
fn removed_key_does_not_come_back_from_disk() {
    let mut state = state();
    state.open().load(&batch(&[1, 2])).expect("the store is there");
    let mut open = state.open();
    open.columns.newest = 1;
    [0, 1].into_iter().for_each(|id| open.columns.set(id, 3));
    open.spill_all().expect("the store is there");
    drop(open);
    remove(&mut state, 1);
    // Neither when the deletion goes to disk too, nor with a checkpoint.
    state.open().spill_all().expect("the store is there");
    let table = state.open().freeze().expect("it can be copied");
    for mut state in [restored(table, &Stored::default(), &Way::default()).0, state] {
        let mut open = state.open();
        open.load(&batch(&[1, 2])).expect("the store is there");
        let counts: Vec<i64> = open.keys.ids().iter().map(|id| open.columns.counts[*id as usize]).collect();
        assert_eq!(counts, [0, 3]);
    }
}

#[test]
fn rows_go_back_to_where_they_were() {
    let mut state = state();
    disk::spill(&mut state, disk::all(0..90, 1));
    disk::set(&mut state, disk::all(80..100, 1));
    let (mut restored, _) = restored(frozen(&mut state), &Stored::default(), &Way::default());
    assert_eq!(restored.open().keys.len(), 20);
    assert_eq!(disk::found(&mut restored), disk::all(0..100, 1));
}

/// Deletions are only of use while an older row is on disk.
#[test]
fn deletions_leave_nothing_behind() {
    let mut state = state();
    for round in 0..30 {
        let keys: Vec<i64> = (round * 100..(round + 1) * 100).collect();
        let mut open = state.open();
        open.load(&batch(&keys)).expect("the store is there");
        open.columns.newest += 1;
        let ids = open.keys.ids().to_vec();
        ids.iter().for_each(|id| open.columns.set(*id, 1));
        open.spill_all().expect("the store is there");
        drop(open);
        keys.iter().for_each(|key| remove(&mut state, *key));
        state.open().spill_all().expect("the store is there");
    }
    assert!(state.open().keys.is_empty() && read(frozen(&mut state)).is_empty());
    let bytes = state.context.stores.size_bytes();
    assert!(bytes < 70_000, "{bytes} bytes for no key; each round has written 7,300");
}

/// Restores keys that were in memory, with a count of 1.
fn restore_from_memory(state: &mut KeyedState<Counts>, keys: &[i64]) {
    let [keys, ones] = [keys, &vec![1; keys.len()]].map(|values| Arc::clone(batch(values).column(0)));
    let (row_count, columns) = (keys.len(), vec![keys, Arc::clone(&ones), ones]);
    let rows = StateRows { columns, row_count, had_ignored: false, is_from_memory: true, offered: None };
    state.open().restore(&rows).expect("the store is there");
}

#[test]
fn key_twice_among_rows_from_memory_is_an_error() {
    let twice = || {
        let mut state = state();
        restore_from_memory(&mut state, &[1, 2]);
        restore_from_memory(&mut state, &[3, 1]);
        state
    };
    assert!(matches!(twice().open().load(&batch(&[4])), Err(StateError::KeyTwice)));
    assert!(matches!(twice().open().spill_all(), Err(StateError::KeyTwice)));
    // A timer may remove one of them before a row comes.
    let mut state = twice();
    state.open().remove(&[3]).expect("it can be copied");
    assert!(matches!(state.open().load(&batch(&[4])), Err(StateError::KeyTwice)));
}

#[test]
fn greatest_is_found_at_every_place() {
    for (count, place) in (1..18).flat_map(|count| (0..count).map(move |place| (count, place))) {
        let column = Int64Array::from_iter_values((0..count).map(|at| if at == place { -1 } else { -9 }));
        assert_eq!(greatest(&(Arc::new(column) as ArrayRef)), -1);
    }
}
