//! Tests of the first checkpoints of a table that has been restored from layers.

use super::disk::{all, checkpoint, set};
use super::*;

/// 100 keys in two layers. Every tenth has the count 2.
fn stored() -> Stored {
    let mut state = state();
    set(&mut state, all(0..100, 1));
    let first = checkpoint(&mut state);
    set(&mut state, (0..100).step_by(10).map(|key| (key, 2)));
    first.then(frozen(&mut state)).expect("it can be read")
}

/// Restores what `convert` makes of each batch, and returns the next checkpoint.
fn next_checkpoint(
    stored: &Stored,
    dropped_count: Option<i64>,
    convert: impl Fn(usize, RecordBatch) -> RecordBatch,
) -> Stored {
    let mut state = subtask_in(StateStores::tiny(), (0, 1), Counts { dropped_count, ..Counts::default() });
    for (at, (rows, layer)) in stored.offered_rows(state.context.key_groups).into_iter().enumerate() {
        restore_layer(&mut state, convert(at, rows), layer);
    }
    Stored::default().with_rows_of(stored).then(frozen(&mut state)).expect("it can be read")
}

#[test]
fn unchanged_table_writes_no_row() {
    let stored = stored();
    let next = next_checkpoint(&stored, None, |_, rows| rows);
    assert_eq!(next.new_row_count(&stored), 0);
    assert_eq!(newest_counts(next.live_rows()), newest_counts(stored.live_rows()));
}

/// Later rows take the ids of the dropped ones, and only they are written again.
#[test]
fn rows_that_a_restore_drops_stay_away() {
    let stored = stored();
    let next = next_checkpoint(&stored, Some(2), |_, rows| rows);
    assert!(next.new_row_count(&stored) <= 10);
    let mut expected = all(0..100, 1);
    expected.retain(|key, _| key % 10 != 0);
    assert_eq!(newest_counts(next.live_rows()), expected);
    assert_eq!(next.live_rows().iter().map(RecordBatch::num_rows).sum::<usize>(), 90);
}

#[test]
fn one_converted_batch_has_all_rows_written() {
    let stored = stored();
    let last = stored.live_rows().len() - 1;
    for converted in [0, 1, last] {
        let convert = |at: usize, rows: RecordBatch| {
            let mut columns = rows.columns().to_vec();
            if at == converted {
                columns[3] = Arc::new(Int64Array::from(vec![3; rows.num_rows()]));
            }
            RecordBatch::try_new(rows.schema(), columns).expect("the types are the same")
        };
        let next = next_checkpoint(&stored, None, convert);
        assert_eq!(next.new_row_count(&stored), 100, "batch {converted}");
        assert!(newest_counts(next.live_rows()).into_values().any(|count| count == 3));
    }
}
