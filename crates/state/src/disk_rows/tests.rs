//! Tests of `disk_rows.rs`: against a map, with any number of runs, and what is left on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize};

use arrow_array::Int64Array;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_schema::{DataType, Field};
use proptest::prelude::*;
use weir_core::KeyGroupRange;
use weir_core::key_hash::mix;

use super::*;
use crate::StepSizes;
use crate::layout::{Column, Layout};

const GROUPS: u32 = 5;

/// Keys with a number each, which is also their expiry.
struct Table {
    keys: KeyIds,
    disk: DiskRows,
}

impl Table {
    fn new(stores: &StateStores) -> Self {
        let layout =
            Layout::keyed("t", ["key.k", "v"].map(|name| Column::new(name, DataType::Int64)).to_vec());
        let key_groups = KeyGroupRange::of_subtask(0, 1, GROUPS);
        let context = KeyedContext { key_groups, key_group_count: GROUPS, stores: stores.clone() };
        let disk = DiskRows::new(&context, &layout, 1).expect("the types are keys");
        let keys = KeyIds::new(&["k".to_owned()], &Schema::new(vec![Field::new("k", DataType::Int64, true)]));
        Table { keys: keys.expect("the type is a key"), disk }
    }

    fn intern(&mut self, keys: impl Iterator<Item = i64>) -> Vec<u32> {
        let keys: ArrayRef = Arc::new(keys.collect::<Int64Array>());
        self.keys.intern_keys(std::slice::from_ref(&keys), keys.len()).expect("the type is a key").to_vec()
    }

    fn put(&mut self, rows: &BTreeMap<i64, i64>) -> Result<()> {
        let ids = self.intern(rows.keys().copied());
        let value: BTreeMap<u32, i64> = ids.iter().copied().zip(rows.values().copied()).collect();
        let after_key = |ids: &[u32]| {
            assert!(ids.len() <= 3, "a step is bounded by bytes too");
            let values: ArrayRef = Arc::new(ids.iter().map(|id| value[id]).collect::<Int64Array>());
            Ok(vec![values])
        };
        let end = rows.values().max().copied().unwrap_or(i64::MIN);
        self.disk.put(&self.keys, &ids, after_key, |_| 25, end)
    }

    fn find(&mut self, keys: &BTreeSet<i64>) -> BTreeMap<i64, i64> {
        let keys: Vec<i64> = keys.iter().copied().collect();
        let ids = self.intern(keys.iter().copied());
        let key = |id: &u32| keys[ids.iter().position(|known| known == id).expect("it was asked for")];
        let mut rows = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let twice = ids.iter().chain(ids.iter().rev()).copied();
        for found in self.disk.find(&self.keys, twice).expect("the store is there") {
            assert!(found.ids.iter().all(|id| seen.insert(*id)), "a key is found once");
            let values = found.columns[0].as_primitive::<Int64Type>().values();
            rows.extend(found.ids.iter().map(key).zip(values.iter().copied()));
        }
        rows
    }

    fn compact(&mut self, now: i64) {
        let is_expired =
            |columns: &[ArrayRef], row: usize| columns[0].as_primitive::<Int64Type>().value(row) <= now;
        let dropped = DroppedRows { is_expired: &is_expired, is_deletion: None };
        self.disk.compact(now, &dropped, usize::MAX).expect("the store is there");
    }

    /// The rows of a checkpoint: the greatest number per key.
    fn frozen(&self) -> BTreeMap<i64, i64> {
        let mut rows: BTreeMap<i64, i64> = BTreeMap::new();
        for batch in self.disk.frozen(None).iter().flat_map(|piece| piece.batches().expect("it is there")) {
            let column = |column: usize| batch.column(column).as_primitive::<Int64Type>().values().to_vec();
            for (key, value) in column(1).into_iter().zip(column(2)) {
                let greatest = rows.entry(key).or_insert(value);
                *greatest = value.max(*greatest);
            }
        }
        rows
    }

    /// Rows on disk, including older ones of the same keys.
    fn row_count(&self) -> usize {
        self.disk.shards.iter().flat_map(|shard| &shard.runs).map(|run| run.run.row_count()).sum()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    /// In each round some keys come back, change, and go to disk with new ones. Like a map, whatever was
    /// merged.
    #[test]
    fn rows_come_back_as_they_were_put_last(
        rounds in prop::collection::vec((prop::collection::btree_set(0i64..40, 1..12), any::<bool>()), 1..40),
    ) {
        let mut table = Table::new(&StateStores::tiny());
        let mut model: BTreeMap<i64, i64> = BTreeMap::new();
        for (round, (keys, is_compacted)) in (1i64..).zip(rounds) {
            let expected: BTreeMap<i64, i64> =
                keys.iter().filter_map(|key| Some((*key, *model.get(key)?))).collect();
            prop_assert_eq!(table.find(&keys), expected);
            let rows: BTreeMap<i64, i64> = keys.iter().map(|key| (*key, round)).collect();
            table.put(&rows).expect("the store is there");
            model.extend(rows);
            if is_compacted {
                table.compact(0);
                prop_assert!(
                    table.row_count() <= 4 * model.len(),
                    "{} for {}",
                    table.row_count(),
                    model.len()
                );
                table.disk.to_merge = usize::MAX;
                table.compact(0);
                prop_assert!(
                    table.row_count() <= 2 * model.len(),
                    "{} for {}",
                    table.row_count(),
                    model.len()
                );
            }
            prop_assert_eq!(table.frozen(), model.clone());
        }
    }

    /// Each merge is in proportion to the rows that were written, and still keeps the runs few.
    #[test]
    fn merging_keeps_up_step_by_step(
        rounds in prop::collection::vec(prop::collection::btree_set(0i64..1000, 20..30), 100..120),
    ) {
        let mut table = Table::new(&StateStores::tiny());
        let mut keys_so_far = BTreeSet::new();
        for keys in rounds {
            table.put(&keys.iter().map(|key| (*key, 1)).collect()).expect("the store is there");
            keys_so_far.extend(keys);
            let next = table.disk.next_piece;
            table.compact(0);
            // One shard more than the bound says, at most.
            let merged: usize = table
                .disk
                .shards
                .iter()
                .flat_map(|shard| &shard.runs)
                .filter(|run| run.first_piece >= Some(next))
                .map(|run| run.run.row_count())
                .sum();
            prop_assert!(merged <= MERGED_PER_ROW * 30 + 1000, "{} rows at once", merged);
            prop_assert!(table.row_count() <= 3 * keys_so_far.len() + 30);
            prop_assert!(table.disk.shards.iter().all(|shard| shard.runs.len() <= 10));
        }
    }

    /// Expired rows leave the disk, and no others do.
    #[test]
    fn expired_rows_leave_the_disk(
        rounds in prop::collection::vec(prop::collection::btree_set(0i64..1000, 1..12), 1..20),
        back in 0i64..6,
    ) {
        let stores = StateStores::tiny();
        let mut table = Table::new(&stores);
        let mut model: BTreeMap<i64, i64> = BTreeMap::new();
        let last = rounds.len() as i64;
        for (round, keys) in (1i64..).zip(rounds) {
            table.find(&keys);
            let rows: BTreeMap<i64, i64> = keys.iter().map(|key| (*key, round)).collect();
            table.put(&rows).expect("the store is there");
            model.extend(rows);
        }
        let now = last - back;
        table.compact(now);
        model.retain(|_, round| *round > now);
        prop_assert_eq!(
            table.frozen().into_iter().filter(|row| row.1 > now).collect::<BTreeMap<_, _>>(),
            model.clone()
        );
        table.compact(last);
        prop_assert_eq!(table.frozen(), BTreeMap::new());
        prop_assert!(table.disk.is_empty());
        prop_assert_eq!(stores.size_bytes(), 0);
    }

    /// The newest runs are merged. Few are left, and a row is hardly written more often than the runs double.
    #[test]
    fn runs_stay_few(sizes in prop::collection::vec(1usize..1000, 1..200)) {
        let mut runs: Vec<usize> = Vec::new();
        let mut written = 0;
        for size in &sizes {
            runs.push(*size);
            let first = first_to_merge(&runs);
            prop_assert!(first + 1 != runs.len(), "one run is not merged");
            if first < runs.len() {
                let joined = runs.drain(first..).sum();
                written += joined;
                runs.push(joined);
            }
            prop_assert!((1..runs.len()).all(|at| runs[at - 1] > runs[at..].iter().sum()), "{:?}", runs);
        }
        let rows: usize = sizes.iter().sum();
        let doublings = rows.ilog2() as usize + 1;
        prop_assert!(runs.len() <= doublings, "{:?}", runs);
        prop_assert!(written <= doublings * rows, "{} of {} rows were written again", written, rows);
    }
}

/// Adopts keys as a part of a run of `row_count` rows.
fn adopt(table: &mut Table, keys: impl Iterator<Item = i64>, number: u64, row_count: usize) {
    let mut keys: Vec<i64> = keys.collect();
    keys.sort_by_key(|key| mix(*key as u64));
    let hashes: Vec<u64> = keys.iter().map(|key| mix(*key as u64)).collect();
    let keys: [ArrayRef; 1] = [Arc::new(Int64Array::from(keys))];
    let origin = RunOrigin { number, row_count };
    let rows = AdoptedRows { origin, hashes: &hashes, keys: &keys, after_key: &keys, end: FOREVER };
    table.disk.adopt(&rows).expect("there is room");
}

/// Runs beyond the bits of a wanted key were once all read for it.
#[test]
fn look_up_among_many_runs_reads_few_pages() {
    let (stores, _, reads) = watched_stores(StepSizes { shards: 1, ..StepSizes::TINY });
    let mut table = Table::new(&stores);
    (0..80).for_each(|run| adopt(&mut table, run * 10..run * 10 + 10, run as u64, 10));
    table.disk.end_adoption();
    for key in (0..800).step_by(10) {
        assert_eq!(table.find(&[key].into()), [(key, key)].into());
    }
    let reads = reads.load(std::sync::atomic::Ordering::Relaxed);
    assert!(reads <= 90, "{reads} reads for 80 keys");
}

/// As after scaling down: each run is from a shard of another range, and its filter is full.
#[test]
fn runs_of_other_hashes_are_not_read() {
    let (stores, _, reads) = watched_stores(StepSizes { shards: 1, ..StepSizes::TINY });
    let mut table = Table::new(&stores);
    for run in 0..64 {
        adopt(&mut table, (0..16_000).filter(|key| mix(*key as u64) >> 58 == run), 64 - run, 1);
    }
    table.disk.end_adoption();
    (0..50).for_each(|key| assert_eq!(table.find(&[key].into()), [(key, key)].into()));
    assert_eq!(reads.load(std::sync::atomic::Ordering::Relaxed), 50);
}

/// After scaling up, each small part of a run once had a filter for all of it until the restore was over.
#[test]
fn only_the_run_that_grows_has_a_filter_for_rows_to_come() {
    let size_with = |row_count: usize| {
        let mut table = Table::new(&StateStores::tiny());
        (0..20).for_each(|run| adopt(&mut table, run * 10..run * 10 + 10, run as u64, row_count));
        table.disk.size_bytes()
    };
    assert!(
        size_with(1000)
            <= size_with(10) + filter::KeyFilter::for_keys(1000, &StateStores::tiny()).size_bytes()
    );
}

/// A store that refuses to write while it is full.
struct Limited {
    store: crate::store::MemoryStore,
    reads: Arc<AtomicUsize>,
    is_full: Arc<AtomicBool>,
}

/// A file of such a store.
struct LimitedFile {
    file: Box<dyn crate::store::StateFile>,
    reads: Arc<AtomicUsize>,
    is_full: Arc<AtomicBool>,
}

fn no_room() -> crate::StateStoreError {
    crate::StateStoreError { place: "here".to_owned(), doing: "write", reason: "it is full".to_owned() }
}

impl crate::store::StateFile for LimitedFile {
    fn append(&mut self, bytes: &[u8]) -> std::result::Result<(), crate::StateStoreError> {
        if self.is_full.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(no_room());
        }
        self.file.append(bytes)
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> std::result::Result<(), crate::StateStoreError> {
        self.reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.file.read_at(at, into)
    }
}

/// A store with steps of these sizes, and the switch that makes it full.
pub(crate) fn limited_stores(sizes: StepSizes) -> (StateStores, Arc<AtomicBool>) {
    let (stores, is_full, _) = watched_stores(sizes);
    (stores, is_full)
}

/// As [`limited_stores`], and how often its files were read.
fn watched_stores(sizes: StepSizes) -> (StateStores, Arc<AtomicBool>, Arc<AtomicUsize>) {
    let limited =
        Arc::new(Limited { store: Default::default(), reads: Arc::default(), is_full: Arc::default() });
    let (is_full, reads) = (Arc::clone(&limited.is_full), Arc::clone(&limited.reads));
    (StateStores::of_sizes(move || Ok(limited.clone()), sizes), is_full, reads)
}

#[test]
fn what_cannot_be_written_stays_as_it_was() {
    use std::sync::atomic::Ordering::Relaxed;
    let (stores, is_full) = limited_stores(StepSizes::TINY);
    let mut table = Table::new(&stores);
    let rows =
        |keys: std::ops::Range<i64>, value: i64| keys.map(|key| (key, value)).collect::<BTreeMap<_, _>>();
    table.put(&rows(0..20, 1)).expect("there is room");
    let before = table.frozen();
    is_full.store(true, Relaxed);
    table.find(&(10..20).collect());
    table.put(&rows(10..30, 2)).expect_err("there is no room");
    assert_eq!(table.frozen(), before);
    is_full.store(false, Relaxed);
    table.put(&rows(10..30, 3)).expect("there is room again");
    table.compact(0);
    assert_eq!(table.frozen(), rows(0..10, 1).into_iter().chain(rows(10..30, 3)).collect());
    assert_eq!(table.find(&(0..40).collect()), table.frozen());
}

impl crate::store::StateStore for Limited {
    fn put(&self, entries: &crate::store::Entries) -> std::result::Result<(), crate::StateStoreError> {
        self.store.put(entries)
    }

    fn get(&self, keys: &[Vec<u8>]) -> std::result::Result<Vec<Option<Vec<u8>>>, crate::StateStoreError> {
        self.store.get(keys)
    }

    fn range(
        &self,
        from: &[u8],
        to: &[u8],
        count: usize,
    ) -> std::result::Result<crate::store::Entries, crate::StateStoreError> {
        self.store.range(from, to, count)
    }

    fn delete(&self, keys: &[Vec<u8>]) -> std::result::Result<(), crate::StateStoreError> {
        self.store.delete(keys)
    }

    fn delete_range(&self, from: &[u8], to: &[u8]) -> std::result::Result<(), crate::StateStoreError> {
        self.store.delete_range(from, to)
    }

    fn file(&self) -> std::result::Result<Box<dyn crate::store::StateFile>, crate::StateStoreError> {
        Ok(Box::new(LimitedFile {
            file: self.store.file()?,
            reads: self.reads.clone(),
            is_full: self.is_full.clone(),
        }))
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}
