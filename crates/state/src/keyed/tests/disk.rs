//! Tests of spilled keys on every store: generations, rescaling, expiry and timers.

use std::collections::BTreeSet;
use std::ops::Range;

use arrow_array::types::UInt32Type;
use weir_core::key_hash::mix;

use super::*;
use crate::native::tests::file_name;

/// Runs a test in memory and on RocksDB. It must leave no file behind.
fn on_each_store(test: impl Fn(&StateStores)) {
    let account = crate::DiskAccount::default();
    let stores = StateStores::tiny().with_account(account.clone());
    test(&stores);
    assert_eq!((stores.size_bytes(), account.bytes()), (0, Some(0)));
    if cfg!(feature = "rocksdb") {
        let directory = tempfile::tempdir().expect("a directory");
        let stores = StateStores::on_disk(directory.path().to_owned(), 1 << 20);
        test(&stores);
        assert_eq!(directory.path().join("tables").read_dir().expect("it was used").count(), 0);
    }
}

pub(super) fn all(keys: Range<i64>, count: i64) -> BTreeMap<i64, i64> {
    keys.map(|key| (key, count)).collect()
}

/// Sets the counts of those keys that the subtask owns.
pub(super) fn set(state: &mut KeyedState<Counts>, rows: impl IntoIterator<Item = (i64, i64)>) {
    let KeyGroupRange { start, end } = state.context.key_groups;
    let is_own = |row: &(i64, i64)| (start..end).contains(&crate::layout::group_of(mix(row.0 as u64), 5));
    let (keys, counts): (Vec<i64>, Vec<i64>) = rows.into_iter().filter(is_own).unzip();
    let mut open = state.open();
    open.load(&batch(&keys)).expect("the store is there");
    let KeyedMemory { keys, columns, .. } = &mut *open;
    columns.newest += 1;
    keys.ids().iter().zip(counts).for_each(|(id, count)| columns.set(*id, count));
}

pub(super) fn spill(state: &mut KeyedState<Counts>, rows: impl IntoIterator<Item = (i64, i64)>) {
    set(state, rows);
    state.open().spill_all().expect("there is room");
}

/// The counts that look-ups find. Unlike the rows of a savepoint, they depend on the filters.
pub(super) fn found(state: &mut KeyedState<Counts>) -> BTreeMap<i64, i64> {
    let mut open = state.open();
    open.load(&batch(&Vec::from_iter(0..100))).expect("the store is there");
    let counts = (0..).zip(open.keys.ids().iter().map(|id| open.columns.counts[*id as usize]));
    let found = counts.filter(|(_, count)| *count > 0).collect();
    open.drop_unused_keys();
    found
}

pub(super) fn checkpoint(state: &mut KeyedState<Counts>) -> Stored {
    Stored::default().then(frozen(state)).expect("it can be read")
}

/// Restores a subtask from the checkpoints of all old ones, and returns how many generations it has taken.
pub(super) fn restore(state: &mut KeyedState<Counts>, stored: &[&Stored]) -> usize {
    let KeyedContext { key_groups, stores, .. } = state.context.clone();
    let (mut batches, mut taken_count) = (Vec::new(), 0);
    for stored in stored {
        batches.extend(stored.live_rows());
        match stored.download(&stores, key_groups).expect("it is whole") {
            Some(generation) if takes(state, &generation) => taken_count += 1,
            declined => batches.extend(declined.iter().flat_map(rows_of)),
        }
    }
    for rows in batches {
        let is_own = |group: u32| (key_groups.start..key_groups.end).contains(&group);
        let own = BooleanArray::from_unary(rows.column(0).as_primitive::<UInt32Type>(), is_own);
        restore_rows(state, filter_record_batch(&rows, &own).expect("a flag for each row"));
    }
    taken_count
}

fn state_of(stores: &StateStores, meaning: Meaning, now: i64) -> KeyedState<Counts> {
    subtask_in(stores.clone(), (0, 1), Counts { meaning, now, ..Counts::default() })
}

fn pass(state: &mut KeyedState<Counts>, now: i64) {
    state.open().columns.now = now;
    state.open().shrink();
}

/// A subtask that gets key groups back must not see the rows that its files still have of them.
#[test]
fn rescaling_there_and_back_loses_no_row_and_brings_none_back() {
    on_each_store(|stores| {
        let (mut model, mut stored) = (BTreeMap::new(), Vec::new());
        for (round, parallelism) in (0i64..).zip([1, 2, 1, 3, 2, 2, 1]) {
            let (old, mut seen) = (std::mem::take(&mut stored), Vec::new());
            let (spilled, kept) = (all(round * 9..round * 9 + 40, 10 + round), all(30..36, 20 + round));
            let removed = round * 6..round * 6 + 6;
            for subtask in 0..parallelism {
                let mut state = subtask_in(stores.clone(), (subtask, parallelism), Counts::default());
                assert_eq!(restore(&mut state, &Vec::from_iter(&old)), old.len().min(1));
                let rows = read(frozen(&mut state));
                assert_eq!(found(&mut state), rows);
                seen.extend(rows);
                removed.clone().for_each(|key| remove(&mut state, key));
                spill(&mut state, spilled.clone());
                set(&mut state, kept.clone());
                stored.push(checkpoint(&mut state));
            }
            seen.sort_unstable();
            assert_eq!(seen, Vec::from_iter(model.clone()), "in round {round}");
            model.retain(|key, _| !removed.contains(key));
            model.extend(spilled.into_iter().chain(kept));
        }
    });
}

/// The failed task has added its keys to the same filter, and has given other files the same names.
#[test]
fn checkpoint_after_a_local_recovery_has_the_replayed_keys() {
    on_each_store(|stores| {
        let mut state = state_in(stores.clone());
        spill(&mut state, all(0..20, 1));
        let table = frozen(&mut state);
        let local = table.generations().next().expect("it has spilled").clone();
        let base = Stored::default().then(table).expect("it can be read").only_files();
        spill(&mut state, all(20..25, 2));
        for count in [3, 4] {
            state = state_in(stores.clone());
            assert!(takes(&mut state, &local.of_plan(0)));
            spill(&mut state, all(20..25, count));
            let mut elsewhere = state_in(stores.clone());
            restore(&mut elsewhere, &[&base.then(frozen(&mut state)).expect("it can be read")]);
            assert_eq!(found(&mut elsewhere), all(0..20, 1).into_iter().chain(all(20..25, count)).collect());
        }
    });
}

#[test]
fn checkpoint_without_a_spill_uploads_only_its_description_also_after_a_restore() {
    on_each_store(|stores| {
        let [mut old, mut new] = [(); 2].map(|()| state_in(stores.clone()));
        spill(&mut old, all(0..50, 1));
        let first = checkpoint(&mut old);
        restore(&mut new, &[&first]);
        for mut state in [old, new] {
            set(&mut state, all(0..9, 2));
            let next = first.only_files().then(frozen(&mut state)).expect("it can be read");
            assert_eq!(Vec::from_iter(next.uploaded), ["schema.arrow", "table.json"]);
        }
    });
}

#[test]
fn file_that_a_checkpoint_lacks_is_named() {
    on_each_store(|stores| {
        let mut state = state_in(stores.clone());
        spill(&mut state, all(0..9, 1));
        let whole = checkpoint(&mut state);
        assert!(whole.uploaded.len() >= 4);
        for name in &whole.uploaded {
            let mut stored = whole.clone();
            stored.files.retain(|rows| file_name(rows) != *name);
            let error = stored.download(stores, ALL_GROUPS).expect_err("a file is missing").to_string();
            assert!(error.contains(name), "{error}");
        }
    });
}

#[test]
fn expired_rows_are_hidden_and_the_database_goes_with_the_last() {
    on_each_store(|stores| {
        let mut state = state_of(stores, Meaning::Expiry, 0);
        spill(&mut state, [(1, 10), (2, 11), (3, 10)]);
        spill(&mut state, [(3, 30)]);
        let before = frozen(&mut state);
        pass(&mut state, 10);
        assert_eq!(read(frozen(&mut state)), [(2, 11), (3, 30)].into());
        assert_eq!(found(&mut state), [(2, 11), (3, 30)].into());
        pass(&mut state, 30);
        assert!(!state.has_spilled());
        assert_eq!(read(before).len(), 3, "a barrier keeps what was live then");
    });
}

/// A restore has the least watermark of all subtasks, and the end of the input expires nothing.
#[test]
fn expired_rows_stay_gone_whatever_time_follows_a_restore() {
    on_each_store(|stores| {
        let mut old = state_of(stores, Meaning::Expiry, 0);
        spill(&mut old, [(1, 10), (2, 30)]);
        pass(&mut old, 20);
        let stored = checkpoint(&mut old);
        for (now, taken_count) in [(20, 1), (9, 0), (i64::MIN, 0)] {
            let mut new = state_of(stores, Meaning::Expiry, now);
            assert_eq!(restore(&mut new, &[&stored]), taken_count);
            pass(&mut new, i64::MAX);
            assert_eq!(found(&mut new), [(2, 30)].into(), "restored at {now}");
        }
    });
}

/// Removes the spilled keys that are due, and returns their times in the order in which they came.
fn fire(state: &mut KeyedState<Counts>, now: i64) -> Vec<i64> {
    let (mut open, mut times) = (state.open(), Vec::new());
    open.columns.now = now;
    open.columns.newest += 1;
    while let Some(mut ids) = open.load_due(0, now, 1).expect("the store is there") {
        ids.retain(|id| open.columns.counts[*id as usize] <= now);
        times.extend(ids.iter().map(|id| open.columns.counts[*id as usize]));
        open.remove(&ids).expect("the table has deletions");
    }
    times
}

#[test]
fn spilled_timers_fire_in_order_and_once_also_after_rescaling() {
    on_each_store(|stores| {
        let mut state = state_of(stores, Meaning::Timer, 0);
        spill(&mut state, (1..=20).map(|key| (key, key * 10)));
        assert!(state.open().keys.is_empty() && state.next_due(0) == Some(10));
        assert_eq!(fire(&mut state, 50), [10, 20, 30, 40, 50]);
        // This spill deletes the range of the fired timers, and writes one of them again.
        spill(&mut state, [(3, 30), (6, 210)]);
        assert_eq!(fire(&mut state, 60), [30]);
        let (stored, mut times) = (checkpoint(&mut state), Vec::new());
        for subtask in 0..2 {
            let columns = Counts { meaning: Meaning::Timer, now: 60, ..Counts::default() };
            let mut new = subtask_in(stores.clone(), (subtask, 2), columns);
            assert_eq!(restore(&mut new, &[&stored]), 1);
            times.extend(fire(&mut new, 300));
            assert_eq!(new.next_due(0), None);
        }
        times.sort_unstable();
        assert_eq!(times, Vec::from_iter((7..=21).map(|key| key * 10)));
    });
}

#[test]
fn outdated_timer_brings_no_removed_key_back_at_the_end_of_the_input() {
    let mut state = state_of(&StateStores::tiny(), Meaning::Timer, 0);
    spill(&mut state, [(1, 10)]);
    spill(&mut state, [(1, 20)]);
    assert_eq!(fire(&mut state, i64::MAX), [20]);
}

#[test]
fn scan_has_each_key_once_and_no_removed_one() -> Result<()> {
    let mut state = state();
    spill(&mut state, all(0..30, 1));
    set(&mut state, all(20..40, 2));
    (0..10).for_each(|key| remove(&mut state, key));
    let (mut open, mut keys) = (state.open(), BTreeSet::new());
    let mut scan = open.scan()?;
    while let Some(columns) = open.next_rows(&mut scan, 3)? {
        assert!(columns[0].as_primitive::<Int64Type>().values().iter().all(|key| keys.insert(*key)));
    }
    assert_eq!(keys, BTreeSet::from_iter(10..40));
    Ok(())
}

#[test]
fn full_disk_stops_only_spills_and_downloads_and_both_can_be_tried_again() -> Result<()> {
    let (stores, store) = limited_stores(StepSizes::TINY);
    let mut state = state_in(stores.clone());
    for round in 1..3 {
        set(&mut state, all((round - 1) * 10..round * 10, 1));
        store.set_full(true);
        assert!(matches!(state.open().spill_all(), Err(StateError::Store(_))));
        assert_eq!(read(frozen(&mut state)), all(0..round * 10, 1));
        assert_eq!(found(&mut state), all(0..round * 10, 1));
        store.set_full(false);
        state.open().spill_all()?;
    }
    let (mut files, mut failures) = (crate::native::IncomingFiles::new(stores, ALL_GROUPS), 0);
    for rows in checkpoint(&mut state).files {
        files.add(&rows.slice(0, 1))?;
        store.set_full(true);
        failures += usize::from(files.add(&rows).is_err());
        store.set_full(false);
        files.add(&rows)?;
    }
    assert!(failures > 0);
    assert_eq!(newest_counts(rows_of(&files.finish()?[0])), all(0..20, 1));
    Ok(())
}

#[test]
fn table_goes_to_disk_in_parts_and_does_not_grow_meanwhile() {
    let mut state = state();
    set(&mut state, all(0..40, 1));
    let mut next = 40;
    while state.open().spill_oldest().expect("there is room") {
        set(&mut state, [(next, 2)]);
        next += 1;
        let open = state.open();
        assert_eq!((open.keys.len() as i64, open.keys.id_bound()), (80 - next, 40));
    }
    assert_eq!(next, 79, "only less than a part is left");
    assert_eq!(found(&mut state), all(0..40, 1).into_iter().chain(all(40..next, 2)).collect());
}

#[test]
fn memory_is_given_back_also_if_the_parts_leave_no_key() {
    let mut state = state();
    set(&mut state, all(0..40, 1));
    while state.open().spill_oldest().expect("there is room") {}
    state.open().spill().expect("there is room");
    assert_eq!(state.open().keys.id_bound(), 0);
}

#[test]
fn parts_are_copied_for_a_slow_checkpoint_only_up_to_a_limit() {
    let mut state = state();
    set(&mut state, all(0..40, 1));
    let table = frozen(&mut state);
    let part_count = (0..).take_while(|_| state.open().spill_oldest().expect("there is room")).count();
    assert_eq!((part_count, read(table)), (2, all(0..40, 1)));
    assert!(state.open().spill_oldest().expect("there is room"));
}
