//! Tests of `newest_rows.rs`: rows pass through, and all that are kept come again when a sink asks.

use std::collections::BTreeMap;

use proptest::prelude::*;
use weir_core::{Batch, Changes, EventTime, Inserts, OutputTag, RowKeys};
use weir_graph::descriptor::NewestRows;
use weir_operator_api::Progress;
use weir_testkit::{Recorded, Runner, context, read_rows, schema};

use crate::cut_runs::{KeyedCase, RandomRow, feed_keys_to_forget, runs, word};

const APPEND: &str = "k STRING, v BIGINT, t TIMESTAMP*";
const CHANGING: &str = "k STRING, v BIGINT, __weir_change TINYINT NOT NULL";
const TIMED: &str = "k STRING, v BIGINT, t TIMESTAMP*, __weir_change TINYINT NOT NULL";

fn by_k(state_ttl: Option<i64>) -> NewestRows {
    NewestRows { key: vec!["k".to_owned()], state_ttl }
}

fn runner(columns: &str, batch_rows: usize) -> Runner {
    forgetting(columns, batch_rows, None)
}

fn forgetting(columns: &str, batch_rows: usize, state_ttl: Option<i64>) -> Runner {
    let (mut context, clock) = context(vec![schema(columns)], schema(columns));
    context.batch_rows = batch_rows;
    let operator = super::create(&by_k(state_ttl), &context).expect("the columns exist");
    Runner::new(operator, &context, clock)
}

/// What comes when the sink has lost its rows, sorted.
fn again(runner: &mut Runner) -> Vec<String> {
    runner.recorder.take();
    let mut recorder = std::mem::take(&mut runner.recorder);
    let mut progress = runner
        .operator()
        .as_row_keeper()
        .expect("it is provided")
        .emit_again(&mut recorder)
        .expect("the store is there");
    while progress == Progress::More {
        progress = runner.operator().resume(&mut recorder).expect("the store is there");
    }
    let is_marked = |element: &Recorded| !matches!(element, Recorded::Batch(_, batch) if !batch.is_again());
    assert!(recorder.elements().iter().all(is_marked));
    let mut rows = recorder.rows(OutputTag::Main);
    rows.sort_unstable();
    rows
}

proptest! {
    /// Of a stream that only appends, the greatest event time wins, wherever the rows are kept.
    #[test]
    fn newest_rows_come_again(
        batches in prop::collection::vec(
            (prop::collection::vec((0u8..20, 0i64..9), 1..9), any::<bool>()),
            1..12,
        ),
        batch_rows in 1usize..9,
    ) {
        let (mut runner, mut newest) = (runner(APPEND, batch_rows), BTreeMap::new());
        let mut value = 0;
        for (batch, spills) in batches {
            let mut rows = Vec::new();
            for (key, time) in batch {
                value += 1;
                // No two rows of a key have one time.
                let time = time * 1000 + value;
                let known = newest.entry(key).or_insert((time, value));
                *known = (*known).max((time, value));
                rows.push(format!("k{key:02} {value} {time}us"));
            }
            runner.batch(0, Batch::new(read_rows(&schema(APPEND), &rows.join("\n")), 0));
            prop_assert_eq!(runner.recorder.rows(OutputTag::Main).len(), rows.len());
            runner.recorder.take();
            if spills {
                runner.operator().spill().expect("the store is there");
            }
        }
        let expected: Vec<i64> = newest.values().map(|(_, value)| *value).collect();
        for _ in 0..2 {
            let rows = again(&mut runner);
            let values: Vec<i64> =
                rows.iter().map(|row| row.split(' ').nth(1).unwrap_or("").parse().unwrap_or(0)).collect();
            prop_assert_eq!(&values, &expected);
        }
    }

    /// A changing stream says what is gone.
    #[test]
    fn rows_that_were_taken_back_do_not_come_again(
        batches in prop::collection::vec(
            (prop::collection::vec((0u8..9, 0i64..4, 0i8..4), 1..9), any::<bool>()),
            1..12,
        ),
        batch_rows in 1usize..9,
    ) {
        let (mut runner, mut newest) = (runner(CHANGING, batch_rows), BTreeMap::new());
        for (batch, spills) in batches {
            let text = batch.iter().map(|(key, value, kind)| {
                match kind {
                    1 | 3 => newest.remove(key),
                    _ => newest.insert(*key, *value),
                };
                format!("k{key:02} {value} {kind}")
            });
            let text = text.collect::<Vec<_>>().join("\n");
            runner.batch(0, Batch::new(read_rows(&schema(CHANGING), &text), 0));
            if spills {
                runner.operator().spill().expect("the store is there");
            }
        }
        let expected: Vec<String> =
            newest.iter().map(|(key, value)| format!("+I k{key:02} {value}")).collect();
        prop_assert_eq!(again(&mut runner), expected);
    }

    /// What the sink's system has forgotten does not come again, in memory or from disk.
    #[test]
    fn rows_are_forgotten_some_time_after_their_event_time(
        batches in prop::collection::vec(
            (prop::collection::vec((0u8..20, 1i64..200, 0i8..4), 1..9), 0i64..60, any::<bool>()),
            1..12,
        ),
        is_changing: bool,
    ) {
        const TTL: i64 = 50;
        let columns = if is_changing { TIMED } else { APPEND };
        let (mut runner, mut newest) = (forgetting(columns, 3, Some(TTL)), BTreeMap::new());
        let (mut value, mut watermark, mut latest) = (0, 0, [0; 20]);
        for (rows, advance, spills) in batches {
            let text = rows.iter().map(|(key, time, kind)| {
                value += 1;
                latest[usize::from(*key)] = (*time).max(latest[usize::from(*key)]);
                let known = newest.get(key).map_or(i64::MIN, |(time, _)| *time);
                match *kind {
                    1 | 3 if is_changing => _ = newest.remove(key),
                    _ if is_changing || *time >= known => _ = newest.insert(*key, (*time, value)),
                    _ => {}
                }
                let kind = if is_changing { kind.to_string() } else { String::new() };
                format!("k{key:02} {value} {time}us {kind}")
            });
            let text = text.collect::<Vec<_>>().join("\n");
            runner.batch(0, Batch::new(read_rows(&schema(columns), &text), 0));
            if spills {
                runner.operator().spill().expect("the store is there");
            }
            watermark += advance;
            runner.watermark(EventTime(watermark));
            // A correction may have an earlier time than the row that it replaces. Both may count then.
            newest.retain(|key, (time, _)| match is_changing {
                true => latest[usize::from(*key)] + TTL > watermark,
                false => *time + TTL > watermark,
            });
        }
        let found = again(&mut runner);
        let values = found.iter().map(|row| row.trim_start_matches("+I ").split(' ').nth(1).unwrap_or(""));
        let values: Vec<&str> = values.collect();
        let of = |rows: &mut dyn Iterator<Item = &(i64, i64)>| -> Vec<String> {
            rows.map(|(_, value)| value.to_string()).collect()
        };
        let sure = of(&mut newest.values().filter(|(time, _)| *time + TTL > watermark));
        let possible = of(&mut newest.values());
        prop_assert!(sure.iter().all(|value| values.contains(&value.as_str())), "{:?} {:?}", values, sure);
        prop_assert!(values.iter().all(|value| possible.iter().any(|possible| possible == value)));
    }

    #[test]
    fn random_runs_go_on_wherever_they_are_cut(run in runs(1, print)) {
        let make = |context: &_| super::create(&by_k(None), context);
        let (inputs, output) = (vec![schema(CHANGING)], schema(CHANGING));
        KeyedCase { inputs, output, keys: vec![vec![0]], make: &make }.check_at(&run);
    }

    #[test]
    fn runs_that_forget_go_on_wherever_they_are_cut(run in runs(1, print_timed)) {
        let make = |context: &_| super::create(&by_k(Some(50)), context);
        let (inputs, output) = (vec![schema(APPEND)], schema(APPEND));
        KeyedCase { inputs, output, keys: vec![vec![0]], make: &make }.check_at(&run);
    }
}

/// The sink has to prolong the entry, or to write it again after it has expired.
#[test]
fn equal_row_passes_if_its_sender_has_a_time_to_live() {
    let repeated = ["+I a 1", "-U a 1", "+U a 1"];
    for (inserts, expected) in [(Inserts::New, &repeated[..1]), (Inserts::MayReplace, &repeated[..])] {
        let keys = RowKeys(vec![vec!["k".to_owned()]]);
        let input = Changes::Upsert { keys, inserts }.annotate(&schema(CHANGING));
        let (context, clock) = context(vec![input.clone()], schema(CHANGING));
        let operator = super::create(&by_k(None), &context).expect("the columns exist");
        let mut runner = Runner::new(operator, &context, clock);
        for row in ["a 1 0", "a 1 2"] {
            runner.batch(0, Batch::new(read_rows(&input, row), 0));
        }
        assert_eq!(runner.recorder.rows(OutputTag::Main), expected);
    }
}

/// After a restart the sink may have a row that the checkpoint does not.
#[test]
fn e12_removals_pass_whether_or_not_the_row_is_known() {
    let mut runner = runner(CHANGING, 9);
    let mut rows = |text: &str| {
        runner.batch(0, Batch::new(read_rows(&schema(CHANGING), text), 0));
        let rows = runner.recorder.rows(OutputTag::Main);
        runner.recorder.take();
        rows
    };
    assert_eq!(rows("a 1 0"), ["+I a 1"]);
    assert_eq!(rows("a 2 3 | b 3 3"), ["-D a 1", "-U a 2", "-U b 3"]);
    assert_eq!(rows("a 2 3"), ["-U a 2"]);
}

#[test]
fn forgotten_rows_leave_the_disk() {
    let (context, clock) = context(vec![schema(APPEND)], schema(APPEND));
    let stores = context.stores.clone();
    let operator = super::create(&by_k(Some(1000)), &context).expect("the columns exist");
    feed_keys_to_forget(&mut Runner::new(operator, &context, clock), &stores, &schema(APPEND), (0, 0));
}

fn print(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} {}", word("k", key), word("", value), [0, 2, 2, 3][(time % 4) as usize])
}

fn print_timed(input: usize, row: RandomRow) -> String {
    let (key, value, time) = row;
    let plain = print(input, (key, value, time));
    let (row, _) = plain.rsplit_once(' ').expect("the kind comes last");
    format!("{row} {time}us")
}

#[test]
fn rows_that_come_again_after_a_rollback_are_not_late_by_the_watermark_of_the_old_task() {
    let [mut old, mut new] = [(); 2].map(|()| forgetting(TIMED, 100, Some(10_000_000)));
    old.run("rows a 1 100 0\nwm 5");
    assert!(weir_testkit::restore_check::roll_back(old, "wm 50", &mut new, EventTime(5_000_000), "rows"));
    new.run("rows b 2 6 0");
    assert_eq!(again(&mut new).len(), 2);
}

#[test]
fn row_from_the_future_does_not_come_again_once_it_has_given_way() {
    // The fake clock starts at 1704067200.
    let mut runner = runner(APPEND, 8);
    runner.run("rows a 1 1800000000\nrows a 2 1704067200\nrows a 3 1704067190");
    let rows = again(&mut runner);
    assert!(matches!(&rows[..], [only] if only.contains("a 2 ")), "{rows:?}");
}
