//! Tests of `first_by_key.rs`: scripts, and a simple model where there is one.

use std::collections::{BTreeMap, BTreeSet};

use expect_test::{Expect, expect};
use proptest::prelude::*;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::descriptor::FirstByKey;
use weir_testkit::{Runner, context, read_rows, schema};

use crate::cut_runs::{KeyedCase, RandomRow, rows_of_keys, runs, word, written_rows};

const INPUT: &str = "k STRING, v BIGINT, t TIMESTAMP*";

fn runner(batch_rows: usize) -> Runner {
    let (mut context, clock) = context(vec![schema(INPUT)], schema(INPUT));
    context.batch_rows = batch_rows;
    let operator = super::create(
        &FirstByKey {
            key: vec!["k".to_owned()],
            state_ttl: None,
            processing_time: false,
            ties_by_arrival: false,
        },
        &context,
    )
    .expect("the key exists");
    Runner::new(operator, &context, clock)
}

fn check(batch_rows: usize, script: &str, expected: Expect) {
    expected.assert_eq(&runner(batch_rows).run(script));
}

#[test]
fn first_row_leaves_once_when_no_earlier_one_can_come() {
    check(
        100,
        "rows a 1 10 | b 2 5 | a 3 7\nwm 6\nrows a 4 8 | b 5 7\nwm 7\nrows a 6 9\nwm max\nend",
        expect![[r#"
        > rows a 1 10 | b 2 5 | a 3 7
        > wm 6
          main (k v t*)
          main b 2 5
          wm 6
        > rows a 4 8 | b 5 7
        > wm 7
          main a 3 7
          wm 7
        > rows a 6 9
        > wm max
          wm max
        > end
    "#]],
    );
}

#[test]
fn late_row_goes_to_the_late_output_unless_its_key_has_left() {
    check(
        100,
        "rows a 1 10\nwm 10\nrows a 2 3 | b 3 10 | c 4 11\nwm max",
        expect![[r#"
        > rows a 1 10
        > wm 10
          main (k v t*)
          main a 1 10
          wm 10
        > rows a 2 3 | b 3 10 | c 4 11
          late (k v t*)
          late b 3 10
        > wm max
          main c 4 11
          wm max
    "#]],
    );
}

#[test]
fn of_rows_that_tie_the_one_that_came_first_counts_if_that_is_asked_for() {
    for state_ttl in [None, Some(1_000_000)] {
        let (context, clock) = context(vec![schema(INPUT)], schema(INPUT));
        let key = vec!["k".to_owned()];
        let first = FirstByKey { key, state_ttl, processing_time: false, ties_by_arrival: true };
        let mut runner =
            Runner::new(super::create(&first, &context).expect("the key exists"), &context, clock);
        let transcript = runner.run("rows a 4 6 | a 3 5 | a 2 5\nrows a 1 5\nwm max");
        assert!(transcript.ends_with("main a 3 5\n  wm max\n"), "{transcript}");
    }
}

#[test]
fn checkpoint_writes_only_the_first_rows_that_changed() {
    for state_ttl in [None, Some(1_000_000)] {
        let (context, clock) = context(vec![schema(INPUT)], schema(INPUT));
        let key = vec!["k".to_owned()];
        let first = FirstByKey { key, state_ttl, processing_time: false, ties_by_arrival: false };
        let mut runner =
            Runner::new(super::create(&first, &context).expect("the key exists"), &context, clock);
        let scripts = [rows_of_keys(0..100, "k# 1 9us"), rows_of_keys(0..3, "k# 2 #us"), "wm 1us".to_owned()];
        assert_eq!(written_rows(&mut runner, &scripts), [100, 3, 2]);
        assert_eq!(Vec::from_iter(runner.snapshot().iter().map(|table| table.num_rows())), [2, 98]);
    }
}

#[test]
fn results_leave_in_pieces() {
    check(
        2,
        "rows a 1 1 | b 1 2 | c 1 3 | d 1 4 | e 1 5\nwm 4\nwm max",
        expect![[r#"
        > rows a 1 1 | b 1 2 | c 1 3 | d 1 4 | e 1 5
        > wm 4
          main (k v t*)
          main a 1 1
          main b 1 2
          (more)
          main c 1 3
          main d 1 4
          wm 4
        > wm max
          main e 1 5
          wm max
    "#]],
    );
}

proptest! {
    #![proptest_config(weir_testkit::cases(64))]
    /// Rows in any order and batches, with watermarks that are true: always the same first rows.
    #[test]
    fn first_rows_do_not_depend_on_arrival(
        mut rows in prop::collection::vec((0i64..60, 0u8..6, 0i64..3), 1..60),
        disorder in 0i64..20,
        batch_rows in 1usize..10,
    ) {
        let mut expected: BTreeMap<u8, (i64, i64)> = BTreeMap::new();
        for (time, key, value) in &rows {
            let first = expected.entry(*key).or_insert((*time, *value));
            *first = (*first).min((*time, *value));
        }
        // Rows come at most `disorder` after the newest.
        rows.sort_by_key(|(time, key, value)| time + (i64::from(*key) * 7 + value * 5) % (disorder + 1));
        let (mut runner, mut newest) = (runner(3), i64::MIN);
        for batch in rows.chunks(batch_rows) {
            let text: Vec<String> =
                batch.iter().map(|(time, key, value)| format!("k{key} {value} {time}us")).collect();
            runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text.join("\n")), 0));
            newest = batch.iter().map(|row| row.0).max().unwrap_or(newest).max(newest);
            runner.watermark(EventTime(newest - disorder - 1));
        }
        runner.watermark(EventTime::MAX);
        prop_assert!(runner.recorder.rows(OutputTag::Late).is_empty());
        let found = runner.recorder.rows(OutputTag::Main);
        let expected: BTreeSet<String> = expected
            .iter()
            .map(|(key, (time, value))| format!("k{key} {value} {}", weir_testkit::seconds(*time)))
            .collect();
        prop_assert_eq!(found.len(), expected.len());
        prop_assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
    }
}

fn with_keyed(check: impl FnOnce(&KeyedCase<'_>)) {
    let first = FirstByKey {
        key: vec!["k".to_owned()],
        state_ttl: None,
        processing_time: false,
        ties_by_arrival: false,
    };
    check(&KeyedCase {
        inputs: vec![schema(INPUT)],
        output: schema(INPUT),
        keys: vec![vec![0]],
        make: &|context| super::create(&first, context),
    });
}

/// Carries c6: a first row is emitted once, also when the run is cut before or after it.
#[test]
fn c6_first_rows_leave_once_wherever_they_are_cut() {
    with_keyed(|keyed| {
        keyed.check_everywhere(
            "rows a 1 10 | b 2 5 | a 3 7 | - - 4 | c 1 20\nwm 6\nrows a 4 8 | b 5 7 | d 1 2 | d 2 9\nwm 7\n\
             rows a 6 9 | e 3 8 | e 2 8 | - 1 8\nrows e 1 8\nwm 15\nrows c 0 19 | f 1 3\nwm max\nend",
        );
    });
}

proptest! {
    #[test]
    fn c6_random_runs_go_on_wherever_they_are_cut(run in runs(1, print)) {
        with_keyed(|keyed| keyed.check_at(&run));
    }
}

fn print(_input: usize, (key, value, time): RandomRow) -> String {
    format!("{} {} {time}us", word("k", key), word("", value))
}

#[test]
fn column_that_may_be_null_can_be_added_to_rows() {
    let mut narrow = {
        let input = schema("k STRING, t TIMESTAMP*");
        let (context, clock) = context(vec![input.clone()], input);
        let operator = super::create(
            &FirstByKey {
                key: vec!["k".to_owned()],
                state_ttl: None,
                processing_time: false,
                ties_by_arrival: false,
            },
            &context,
        )
        .expect("the key exists");
        Runner::new(operator, &context, clock)
    };
    narrow.run("rows a 10 | b 5\nwm 6");
    let tables = narrow.snapshot();
    let mut wide = runner(100);
    wide.restore(tables.clone(), EventTime(6_000_000)).expect("the state fits");
    expect![[r#"
        > rows a 1 11 | b 1 12 | c 1 7
        > wm max
          main (k v t*)
          main c 1 7
          main a - 10
          wm max
    "#]]
    .assert_eq(&wide.run("rows a 1 11 | b 1 12 | c 1 7\nwm max"));
    let strict = schema("k STRING, v BIGINT NOT NULL, t TIMESTAMP*");
    let (context, _) = context(vec![strict.clone()], strict);
    let mut operator = super::create(
        &FirstByKey {
            key: vec!["k".to_owned()],
            state_ttl: None,
            processing_time: false,
            ties_by_arrival: false,
        },
        &context,
    )
    .expect("the key exists");
    let error = operator.restore(tables, EventTime(6_000_000)).expect_err("a column is missing");
    let message = "table 'first-rows' of the checkpoint cannot be restored: it lacks the column 'row.v' \
                   (Int64), which may not be null";
    assert_eq!((error.code, error.message.as_str()), ("state-incompatible", message));
}

/// Emits the first rows of `keys`, each with its own time.
fn pass(runner: &mut Runner, keys: std::ops::Range<i64>) {
    let text: Vec<String> = keys.clone().map(|key| format!("k{key} 1 {key}us")).collect();
    runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text.join("\n")), 0));
    runner.watermark(EventTime(keys.end - 1));
}

#[test]
fn keys_on_disk_cost_next_to_no_memory_and_stay_known() {
    let mut runner = runner(10_000);
    let mut sizes = Vec::new();
    for round in 0..50 {
        pass(&mut runner, 1000 * round..1000 * (round + 1));
        assert_eq!(runner.recorder.rows(OutputTag::Main).len(), 1000);
        runner.recorder.take();
        runner.operator().spill().expect("the store is there");
        sizes.push(runner.operator().state_bytes());
    }
    assert!(sizes[49] < sizes[0] + 50 * 1000 * 24, "{sizes:?}");
    // Any batch finds known keys again, also after a restore.
    let tables = runner.snapshot();
    let mut restored = self::runner(10_000);
    restored.restore(tables, EventTime(49_999)).expect("the state fits");
    for mut runner in [runner, restored] {
        let rows = (0..60_000).step_by(100).map(|key| format!("k{key} 2 {}us", 50_000 + key));
        let text: Vec<String> = rows.collect();
        runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text.join("\n")), 0));
        runner.watermark(EventTime::MAX);
        assert_eq!(runner.recorder.rows(OutputTag::Main).len(), 100);
    }
}

#[test]
fn rows_before_the_first_watermark_go_to_disk_and_give_the_same_first_rows() {
    for (state_ttl, ties_by_arrival) in [(None, false), (None, true), (Some(700), false), (Some(700), true)] {
        let make = |inner_bytes_max: usize| {
            let (mut context, clock) = context(vec![schema(INPUT)], schema(INPUT));
            context.batch_rows = 100;
            let key = vec!["k".to_owned()];
            let first = FirstByKey { key, state_ttl, processing_time: false, ties_by_arrival };
            let inner = super::by_event_time(&first, &context).expect("the key exists");
            let operator =
                super::Backlog::new(inner, inner_bytes_max, &[0], &context).expect("it has a time");
            Runner::new(Box::new(operator), &context, clock)
        };
        let (mut plain, mut bounded, mut restored) = (make(usize::MAX), make(4096), make(4096));
        for runner in [&mut plain, &mut bounded] {
            for round in 0..20 {
                let row = |n: i64| {
                    format!("k{} {} {}us", n % 2000, 4000 - n, n * 7 % 2000 + n / 2000 * (n % 3) * 500)
                };
                let text: Vec<String> = (200 * round..200 * (round + 1)).map(row).collect();
                runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text.join("\n")), 0));
                runner.operator().spill().expect("the store is there");
            }
        }
        assert!(bounded.operator().state_bytes() < plain.operator().state_bytes() / 2);
        restored.restore(bounded.snapshot(), EventTime::MIN).expect("the state fits");
        let [plain, bounded, restored] = [plain, bounded, restored].map(|mut runner| {
            let transcript = runner.run("wm 1000us\nwm max");
            assert_eq!(transcript.matches("  wm ").count(), 2);
            let rows = transcript.lines().filter(|line| line.starts_with("  main k"));
            let mut rows: Vec<String> = rows.map(str::to_owned).collect();
            rows.sort();
            rows
        });
        assert_eq!(plain.len(), if state_ttl.is_some() { 2667 } else { 2000 });
        assert_eq!((&bounded, &restored), (&plain, &plain));
    }
}

#[test]
fn full_disk_leaves_keys_in_memory() {
    let (mut context, clock) = context(vec![schema(INPUT)], schema(INPUT));
    let full =
        || weir_state::StateStoreError { place: "d".to_owned(), doing: "write", reason: "full".to_owned() };
    context.stores = weir_state::StateStores::new(move || Err(full()));
    let first = FirstByKey {
        key: vec!["k".to_owned()],
        state_ttl: None,
        processing_time: false,
        ties_by_arrival: false,
    };
    let mut runner = Runner::new(super::create(&first, &context).expect("the key exists"), &context, clock);
    pass(&mut runner, 0..10);
    let before = runner.snapshot();
    runner.operator().spill().expect_err("the disk is full");
    assert_eq!(runner.snapshot()[0].num_rows(), before[0].num_rows());
    runner.recorder.take();
    pass(&mut runner, 5..15);
    assert_eq!(runner.recorder.rows(OutputTag::Main).len(), 5);
}

/// The timer of a key that went to disk once fired for the next key with its id too: the row was emitted
/// twice.
#[test]
fn timers_of_keys_on_disk_emit_nothing() {
    let mut runner = runner(100);
    // The first row of `a` was at 100, then at 90. Most keys still wait and stay in memory.
    let waiting = "v 1 900us | w 1 900us | x 1 900us | y 1 900us | z 1 900us";
    runner.run(&format!("rows e 1 80us | f 1 80us | a 1 100us | {waiting}\nrows a 2 90us\nwm 90us"));
    runner.operator().spill().expect("the store is there");
    runner.run("rows b 3 100us");
    runner.watermark(EventTime(100));
    assert_eq!(runner.recorder.rows(OutputTag::Main), ["b 3 0.0001"]);
}

/// At each spill more keys wait than leave, so the table was never made anew.
#[test]
fn room_of_a_burst_of_waiting_keys_is_given_back() {
    let (mut runner, mut waiting) = (runner(10_000), 8000);
    let text: Vec<String> = (0..8000).map(|key| format!("k{key} 1 {key}us")).collect();
    runner.batch(0, Batch::new(read_rows(&schema(INPUT), &text.join("\n")), 0));
    let before = runner.operator().state_bytes();
    while waiting > 300 {
        waiting -= waiting / 4;
        runner.watermark(EventTime(8000 - waiting));
        runner.operator().spill().expect("the store is there");
    }
    let after = runner.operator().state_bytes();
    assert!(after < before / 4, "{after} of {before} bytes");
}
