//! Tests of where cold keys are. That they count rightly is part of the comparison with a map.

use std::collections::BTreeSet;
use std::ops::Range;

use super::*;
use crate::FrozenPiece;

/// Counts each key once more, and returns the counts.
fn count(state: &mut KeyedState<Counts>, keys: Range<i64>) -> Vec<i64> {
    let mut open = state.open();
    open.load(&batch(&Vec::from_iter(keys))).expect("the store is there");
    let KeyedMemory { keys, columns, .. } = &mut *open;
    columns.newest += 1;
    keys.ids().iter().for_each(|id| columns.set(*id, columns.counts[*id as usize] + 1));
    keys.ids().iter().map(|id| columns.counts[*id as usize]).collect()
}

/// State in which the keys below `bound` are cold, and still in memory.
fn left_behind(stores: StateStores, bound: i64) -> KeyedState<Counts> {
    let mut state = state_in(stores);
    count(&mut state, 0..bound);
    count(&mut state, 99..100);
    state
}

fn frozen(state: &mut KeyedState<Counts>) -> FrozenTable {
    state.open().freeze().expect("it can be copied")
}

/// The rows in memory, in blocks and in runs.
fn places(state: &mut KeyedState<Counts>) -> [usize; 3] {
    let mut places = [0; 3];
    for rows in frozen(state).resolve().expect("it is there").batches {
        let place = match Origin::of(rows.schema_ref()).expect("each batch has one") {
            Origin::Memory => 0,
            Origin::Cold => 1,
            Origin::Run(_) => 2,
        };
        places[place] += rows.num_rows();
    }
    places
}

fn spilled(state: &mut KeyedState<Counts>) -> [usize; 3] {
    state.open().spill().expect("there is room");
    places(state)
}

#[test]
fn row_brings_back_only_its_block_and_only_once() {
    let mut state = left_behind(StateStores::tiny(), 10);
    assert_eq!(spilled(&mut state), [1, 10, 0]);
    assert!(!state.is_all_in_memory());
    let mut state = restored(frozen(&mut state), &Way::default());
    assert_eq!(places(&mut state), [1, 10, 0]);
    assert_eq!(count(&mut state, 5..6), [2]);
    assert_eq!(places(&mut state), [3, 8, 0]);
    count(&mut state, 99..100);
    assert_eq!(spilled(&mut state), [0, 8, 3]);
}

#[test]
fn older_rows_that_are_restored_key_by_key_do_not_replace_cold_ones() {
    let mut state = left_behind(StateStores::tiny(), 2);
    state.open().spill_all().expect("there is room");
    count(&mut state, 0..2);
    count(&mut state, 99..100);
    assert_eq!(spilled(&mut state), [1, 2, 3]);
    let mut table = frozen(&mut state);
    table.pieces.reverse();
    let mut state = restored(table, &Way { trouble: Some((2, Trouble::NoOrigin)), ..Way::default() });
    assert_eq!(places(&mut state), [3, 0, 0], "no key is both in memory and in a block");
    assert_eq!(count(&mut state, 0..2), [3, 3]);
}

#[test]
fn blocks_have_numbers_of_their_own_in_every_checkpoint() {
    let mut state = left_behind(StateStores::tiny(), 10);
    spilled(&mut state);
    state.open().spill_all().expect("there is room");
    let mut numbers =
        || frozen(&mut state).pieces.iter().filter_map(FrozenPiece::number).collect::<BTreeSet<_>>();
    assert_eq!(numbers().len(), 5 + 1);
    assert_eq!(numbers(), numbers());
}

#[test]
fn batch_that_meets_all_blocks_does_not_fill_the_memory() {
    let mut state = left_behind(StateStores::tiny(), 20);
    spilled(&mut state);
    state.open().load_blind(&batch(&Vec::from_iter((0..20).step_by(2)))).expect("the store is there");
    assert_eq!(places(&mut state), [2, 0, 19]);
    assert_eq!(count(&mut state, 0..20), [2; 20]);
}

#[test]
fn keys_beyond_the_room_for_blocks_go_to_runs() {
    assert_eq!(spilled(&mut left_behind(StateStores::tiny(), 25)), [0, 0, 26]);
    assert_eq!(spilled(&mut left_behind(StateStores::tiny(), 1)), [0, 0, 2], "less than a block");
    let mut state = left_behind(StateStores::tiny(), 20);
    spilled(&mut state);
    (100..103).for_each(|key| _ = count(&mut state, key..key + 1));
    assert_eq!(spilled(&mut state), [0, 20, 4], "enough rows");
}

#[test]
fn keys_go_to_runs_where_one_row_would_meet_many_blocks() {
    for (blocks, expected) in [(4, [1, 8, 0]), (5, [0, 0, 11])] {
        let mut state = state();
        for key in (0..blocks).flat_map(|key| [key, 50 + key]).chain([99]) {
            count(&mut state, key..key + 1);
        }
        assert_eq!(spilled(&mut state), expected);
    }
}

#[test]
fn keys_leave_by_themselves_only_after_memory_was_used_up() {
    let mut state = left_behind(StateStores::tiny(), 2);
    state.open().shrink();
    assert!(state.is_all_in_memory());
    spilled(&mut state);
    assert!(state.spill_cold_at < usize::MAX);
    // So few keys take less than the smallest index.
    state.spill_cold_at = 0;
    count(&mut state, 100..110);
    count(&mut state, 120..121);
    state.open().shrink();
    assert_eq!(places(&mut state), [1, 13, 0]);
}

#[test]
fn full_disk_leaves_cold_keys_in_memory() {
    let (stores, is_full) = limited_stores(StepSizes::TINY);
    let mut state = left_behind(stores, 10);
    is_full.store(true, Relaxed);
    assert!(state.open().spill().is_err());
    assert_eq!(places(&mut state), [11, 0, 0]);
    is_full.store(false, Relaxed);
    assert_eq!(spilled(&mut state), [1, 10, 0]);
}

#[test]
fn null_is_never_cold_and_keeps_no_other_key_warm() {
    let mut state = left_behind(StateStores::tiny(), 10);
    let keys: ArrayRef = Arc::new(Int64Array::from(vec![None, Some(99)]));
    let mut open = state.open();
    open.load(&RecordBatch::try_from_iter([("k", keys)]).expect("one column")).expect("the store is there");
    let null = open.keys.ids()[0];
    open.columns.set(null, 1);
    drop(open);
    assert_eq!(spilled(&mut state), [2, 10, 0]);
}
