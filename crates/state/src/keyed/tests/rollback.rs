//! Tests of `keyed/rollback.rs` and of the undo log: a table that outlives its task has the rows of its
//! checkpoint, or is not taken, and holds no memory when nobody needs it.

use super::*;
use crate::RollbackPoint;

/// Each key comes once more.
fn count(state: &mut KeyedState<Counts>, keys: &[i64]) {
    let mut open = state.open();
    open.load(&batch(keys)).expect("the store is there");
    let KeyedMemory { keys, columns, .. } = &mut *open;
    columns.newest += 1;
    keys.ids().iter().for_each(|id| columns.set(*id, (columns.counts[*id as usize] + 1).min(FINAL)));
}

fn counts_of(state: &mut KeyedState<Counts>) -> BTreeMap<i64, i64> {
    let table = state.open().freeze().expect("it can be copied");
    read(table)
}

/// A checkpoint: its point, and its other pieces.
fn barrier(state: &mut KeyedState<Counts>) -> Option<(RollbackPoint, FrozenTable)> {
    let mut table = state.open().freeze().expect("it can be copied");
    let (place, point) = table.rollback()?;
    table.pieces.truncate(place);
    Some((point, table))
}

fn point_of(state: &mut KeyedState<Counts>) -> RollbackPoint {
    barrier(state).expect("the table has keys").0
}

fn rolls_back(state: &mut KeyedState<Counts>, point: &RollbackPoint) -> bool {
    let table = StateTable { offered: Some(Offer::Table(point.clone())), ..state.layout().table(Vec::new()) };
    for rows in RestoredTables::new(vec![table]).take(state.layout()).expect("it fits") {
        state.open().restore(&rows).expect("the rows can be read");
    }
    point.is_taken()
}

fn with_keys(stores: &StateStores, key_count: i64) -> KeyedState<Counts> {
    let mut state = state_in(stores.clone());
    count(&mut state, &Vec::from_iter(0..key_count));
    state
}

fn stores_with(rollback_bytes_min: usize, undo_percent: usize) -> StateStores {
    limited_stores(StepSizes { rollback_bytes_min, undo_percent, ..StepSizes::USUAL }).0
}

/// Keys come and go, so that ids are given again.
fn change() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => prop::collection::vec(0i64..25, 1..6).prop_map(Step::Rows),
        8 => (0i64..25).prop_map(Step::Remove),
        3 => Just(Step::Freeze),
    ]
}

proptest! {
    #[test]
    fn table_goes_back_to_any_barrier_that_is_held(
        before in prop::collection::vec(prop_oneof![9 => change(), 2 => Just(Step::Spill)], 0..30),
        after in prop::collection::vec(prop_oneof![80 => change(), 1 => Just(Step::Spill)], 1..40),
        wanted in any::<prop::sample::Index>(),
    ) {
        let sizes = StepSizes { sparse_min: usize::MAX, undo_percent: 1 << 30, ..StepSizes::TINY };
        let stores = limited_stores(sizes).0;
        let (mut state, mut barriers) = (state_in(stores.clone()), Vec::new());
        let first = [Step::Rows(vec![3, 4]), Step::Freeze];
        for (at, step) in before.iter().chain(&first).chain(&after).enumerate() {
            match step {
                Step::Rows(keys) => count(&mut state, keys),
                Step::Remove(key) => remove(&mut state, *key),
                Step::Spill => state.open().spill().expect("there is room"),
                _ => {
                    let (counts, key_count) = (counts_of(&mut state), state.open().keys.len());
                    let held = barrier(&mut state).filter(|_| at > before.len());
                    barriers.extend(held.map(|held| (held, counts, key_count)));
                }
            }
        }
        drop(state);
        let ((point, on_disk), counts, key_count) = barriers.swap_remove(wanted.index(barriers.len()));
        let mut new = state_in(stores.clone());
        prop_assert!(on_disk.generations().all(|generation| takes(&mut new, generation)));
        if !rolls_back(&mut new, &point) {
            prop_assert!(after.iter().any(|step| matches!(step, Step::Spill)));
            return Ok(());
        }
        prop_assert_eq!(&counts_of(&mut new), &counts);
        prop_assert!(new.open().keys.len() <= key_count, "keys without rows have stayed");
        count(&mut new, &Vec::from_iter(0..25));
        let more = (0..25).map(|key| (key, (counts.get(&key).unwrap_or(&0) + 1).min(FINAL)));
        prop_assert_eq!(counts_of(&mut new), BTreeMap::from_iter(more));
        drop(new);
        prop_assert_eq!(stores.copied_bytes().get(), 0, "the other barriers are of no use any more");
    }
}

#[test]
fn earlier_rows_and_the_left_table_count_until_their_point_is_dropped() {
    let stores = stores_with(0, 50);
    let (mut state, held) = (with_keys(&stores, 10_000), || stores.copied_bytes().get());
    let first = point_of(&mut state);
    count(&mut state, &Vec::from_iter(0..1000));
    let (of_first, second) = (held(), point_of(&mut state));
    count(&mut state, &[5]);
    assert!(of_first > 1000 * 24 && held() > of_first);
    drop(first);
    assert!(held() < of_first / 10, "{} of {of_first}", held());
    let table_bytes = state.open().size_bytes();
    drop(state);
    assert!(held() > table_bytes);
    drop(second);
    assert_eq!(held(), 0);
}

#[test]
fn too_many_changes_cost_the_oldest_barriers() {
    let stores = stores_with(0, 20);
    let mut state = with_keys(&stores, 10_000);
    let limit = state.open().size_bytes() / 5;
    let mut points = Vec::new();
    for _ in 0..20 {
        points.push(point_of(&mut state));
        count(&mut state, &Vec::from_iter(0..500));
        assert!(stores.copied_bytes().get() <= limit + 10_000 / 8);
    }
    drop(state);
    assert!(!rolls_back(&mut state_in(stores.clone()), &points[0]));
    assert!(rolls_back(&mut state_in(stores.clone()), &points[19]));
    assert!(!rolls_back(&mut state_in(stores), &points[18]), "the table is gone");
}

#[test]
fn small_table_keeps_nothing() {
    assert!(barrier(&mut with_keys(&stores_with(1 << 20, 20), 100)).is_none());
}

/// Its ids mean other keys, or it is half changed.
#[test]
fn table_is_not_left_after_a_spill_or_a_panic() {
    let spill = |state: &mut KeyedState<Counts>| state.open().spill_all().expect("there is room");
    let panic = |state: &mut KeyedState<Counts>| {
        let call = std::panic::AssertUnwindSafe(|| state.open().columns.set(u32::MAX, 1));
        assert!(std::panic::catch_unwind(call).is_err());
    };
    for trouble in [spill as fn(&mut KeyedState<Counts>), panic] {
        let stores = stores_with(0, 5000);
        let mut state = with_keys(&stores, 100);
        let point = point_of(&mut state);
        trouble(&mut state);
        drop(state);
        assert!(!point.is_ready() && !rolls_back(&mut state_in(stores), &point));
    }
}

#[test]
fn table_is_only_taken_when_it_is_left_and_by_an_empty_one_of_the_same_key_groups() {
    let stores = stores_with(0, 5000);
    let mut state = with_keys(&stores, 100);
    let point = point_of(&mut state);
    assert!(!rolls_back(&mut state_in(stores.clone()), &point));
    drop(state);
    let [mut with_rows, mut of_others] = [(); 2].map(|()| state_in(stores.clone()));
    restore_from_memory(&mut with_rows, &[200]);
    of_others.context.key_groups = KeyGroupRange::of_subtask(0, 2, 5);
    assert!(!rolls_back(&mut with_rows, &point) && !rolls_back(&mut of_others, &point));
    assert!(rolls_back(&mut state_in(stores), &point));
}

/// A task that has finished leaves its memory to the writer. One that was cancelled may have a slow one.
#[test]
fn writer_reads_a_left_table_until_it_is_taken_and_then_fails() {
    let stores = limited_stores(StepSizes { shared_min: 1, undo_percent: 5000, ..StepSizes::TINY }).0;
    let mut state = with_keys(&stores, 100);
    let [early, late] = [(); 2].map(|()| state.open().freeze().expect("it can be copied"));
    let (_, point) = early.rollback().expect("the table has keys");
    drop(state);
    assert_eq!(read(early).len(), 100);
    assert!(rolls_back(&mut state_in(stores), &point));
    assert!(late.resolve().is_err());
}

/// A few keys leave one by one, so ids keep their meaning.
#[test]
fn keys_that_went_to_disk_beside_many_that_stayed_come_back() {
    let stores = stores_with(0, 5000);
    let mut state = with_keys(&stores, 100);
    let (counts, point) = (counts_of(&mut state), point_of(&mut state));
    state.open().columns.pinned_from = Some(10);
    state.open().spill_all().expect("there is room");
    assert_eq!(state.open().keys.id_bound(), 100);
    drop(state);
    let mut new = state_in(stores);
    assert!(rolls_back(&mut new, &point));
    assert_eq!(counts_of(&mut new), counts);
}

#[test]
fn table_that_has_grown_much_is_read() {
    let is_taken = [1_000, 5_000].map(|new_count| {
        let stores = stores_with(0, 12);
        let mut state = with_keys(&stores, 10_000);
        let point = point_of(&mut state);
        count(&mut state, &Vec::from_iter(-new_count..0));
        drop(state);
        rolls_back(&mut state_in(stores), &point)
    });
    assert_eq!(is_taken, [true, false]);
}

#[test]
fn log_that_has_overflowed_is_not_begun_again_at_once() {
    let mut state = with_keys(&stores_with(0, 12), 10_000);
    let _point = point_of(&mut state);
    count(&mut state, &Vec::from_iter(0..10_000));
    assert_eq!((0..20).position(|_| barrier(&mut state).is_some()), Some(7));
}

/// The first row after a restore drops the deletions that it has brought, and a rollback brings them again.
#[test]
fn deletions_that_come_back_are_dropped_again() {
    let stores = stores_with(0, 5000);
    let mut state = state_in(stores.clone());
    let columns = [[1, 2], [1, 1], [1, 0]].map(|values| Arc::clone(batch(&values).column(0))).to_vec();
    let rows = StateRows { columns, row_count: 2, had_ignored: false, is_from_memory: false, offered: None };
    state.open().restore(&rows).expect("the store is there");
    let point = point_of(&mut state);
    count(&mut state, &[1]);
    drop(state);
    let mut new = state_in(stores);
    assert!(rolls_back(&mut new, &point));
    count(&mut new, &[1]);
    assert_eq!(new.open().keys.len(), 1);
}
