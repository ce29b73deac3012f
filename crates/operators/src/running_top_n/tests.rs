//! Tests of `running_top_n.rs`: scripts, a re-computation, and cuts.

mod large;

use std::cmp::Reverse;

use expect_test::expect;
use proptest::prelude::*;
use weir_core::EventTime;
use weir_testkit::Recorder;

use crate::cut_runs::runs;
use crate::updating_runs::*;

/// A ranking by `v DESC`.
#[derive(Clone, Debug)]
struct Ranking {
    columns: &'static str,
    has_partition: bool,
    rank: &'static str,
    has_rank: bool,
    ties: &'static str,
    offset: usize,
    limit: usize,
    /// Whether the order is longer than its prefix.
    is_long: bool,
    retracts: bool,
}

fn rankings() -> impl Strategy<Value = Ranking> {
    let one_of = |words: &[&'static str]| prop::sample::select(words.to_vec());
    let rank = one_of(&["row_number", "row_number", "rank", "dense_rank"]);
    let words = (one_of(&[APPENDING, UPDATING]), rank, one_of(&["", "first", "last"]));
    (words, any::<[bool; 4]>(), 0usize..2, 1usize..4).prop_map(
        |((columns, rank, ties), [has_partition, has_rank, is_long, retracts], offset, limit)| Ranking {
            columns,
            has_partition,
            rank,
            has_rank,
            ties,
            offset,
            limit,
            is_long,
            retracts,
        },
    )
}

impl Ranking {
    fn settings(&self) -> String {
        let Ranking { rank, ties, offset, limit, .. } = self;
        let optional = [
            (self.has_partition, ", partition: [k]".to_owned()),
            (self.has_rank, ", rank_column: place".to_owned()),
            (self.retracts, ", changes: full".to_owned()),
            (!ties.is_empty(), format!(", ties: {ties}")),
        ];
        let optional: String = optional.into_iter().filter_map(|(has, text)| has.then_some(text)).collect();
        let order = if self.is_long { "t, t, v DESC" } else { "v DESC" };
        format!("kind: top_n, order_by: [{order}], rank: {rank}, offset: {offset}, limit: {limit}{optional}")
    }

    fn result(&self, rows: &[Row]) -> Vec<String> {
        let partition = |row: &Row| row.0.filter(|_| self.has_partition);
        let order = |row: &Row| (if self.is_long { row.2 } else { 0 }, Reverse(row.1));
        let mut rows = rows.to_vec();
        match (self.ties, self.columns) {
            ("last", _) => rows.reverse(),
            ("", UPDATING) => rows.sort_by_key(|row| (row.0.map(|key| key.to_string()), row.1, row.2)),
            _ => {}
        }
        rows.sort_by_key(|row| (partition(row), order(row)));
        let mut result = Vec::new();
        for rows in rows.chunk_by(|one, next| partition(one) == partition(next)) {
            for (place, row) in rows.iter().enumerate() {
                let rank = match self.rank {
                    "rank" => rows.partition_point(|other| order(other) < order(row)) + 1,
                    "dense_rank" => rows[..=place].chunk_by(|one, next| order(one) == order(next)).count(),
                    _ => place + 1,
                };
                if self.offset < rank && rank <= self.offset + self.limit {
                    result.push(
                        print_row(row) + &if self.has_rank { format!(" {rank}") } else { String::new() },
                    );
                }
            }
        }
        result
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(256))]

    #[test]
    fn results_are_the_best_of_the_rows_that_are_there(batches in batches(), ranking in rankings()) {
        check_model(&operator(ranking.columns, &ranking.settings()), &batches, |rows| ranking.result(rows));
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(40))]

    #[test]
    fn runs_go_on_wherever_they_are_cut(
        appending in runs(1, print_appending),
        updating in runs(1, print_updating),
        ranking in rankings(),
        ttl in prop::sample::select(vec!["", ", state_ttl: 9 us"]),
    ) {
        let settings = format!("{}, flush_interval: 0 s{ttl}", ranking.settings());
        let run = if ranking.columns == UPDATING { &updating } else { &appending };
        check_cut(ranking.columns, &settings, run);
    }
}

#[test]
fn latest_row_from_the_future_gives_way_in_a_deduplication() {
    let last_change = |ties: &str, rows: &str| {
        let settings =
            format!("kind: top_n, partition: [k], order_by: [t DESC], changes: full, ties: {ties}");
        let transcript = transcript(APPENDING, &settings, &format!("wm 90\nrows {rows}\nend"));
        transcript.lines().rfind(|line| line.contains("main +")).expect("a row leaves").to_owned()
    };
    for between in [" | ", "\nclock 1\nrows "] {
        let rows = ["a 1 1800000000", "a 2 80", "a 3 100", "a 4 99"];
        assert!(last_change("last", &rows[..2].join(between)).contains("a 1 "), "it is behind the watermark");
        assert!(last_change("last", &rows.join(between)).contains("a 3 100"));
        assert!(last_change("first", &rows.join(between)).contains("a 3 100"));
    }
}

#[test]
fn row_from_the_future_leaves_a_ranking_by_time_in_place_of_the_last_row() {
    let ranked = |settings: &str, watermark: &str| {
        let rows = "rows a 1 95 | a 2 1800000000 | a 3 100 | a 4 100";
        let settings = format!("kind: top_n, partition: [k], {settings}");
        let transcript = transcript(APPENDING, &settings, &format!("{watermark}{rows}\nend"));
        let values = transcript.lines().filter_map(|line| line.strip_prefix("  main +I a ")?.get(..1));
        let mut values = Vec::from_iter(values);
        values.sort_unstable();
        values.join(" ")
    };
    assert_eq!(ranked("order_by: [t DESC, v DESC], limit: 1", "wm 90\n"), "4");
    assert_eq!(ranked("order_by: [t DESC, v], limit: 1", "wm 90\n"), "3");
    assert_eq!(ranked("order_by: [t DESC], limit: 2", "wm 90\n"), "3 4");
    assert_eq!(ranked("order_by: [t DESC], limit: 2", ""), "2 3", "an input that ends is only sorted");
    assert_eq!(ranked("order_by: [v, t DESC], limit: 2", "wm 90\n"), "1 2");
}

#[test]
fn only_the_difference_leaves() {
    let settings = "kind: top_n, order_by: [v DESC NULLS FIRST], limit: 2";
    let script = "rows a 1 1 0 | b 2 1 0 | c 3 1 0\nclock 1\nrows c 3 1 1 | c 3 1 2 | z 1 1 3\nclock 1\n\
                  rows d - 1 0 | e 9 1 0 | e 9 1 3\nwm 3\nclock 1\nrows d - 1 3 | c 3 1 3\nend";
    expect![[r#"
        > rows a 1 1 0 | b 2 1 0 | c 3 1 0
        > clock 1
          main (k v t)
          main +I c 3 1
          main +I b 2 1
        > rows c 3 1 1 | c 3 1 2 | z 1 1 3
          bad bad-record-retraction: a row is taken back that is not there: it never came, or its state has expired <- {"k":"z","v":1,"t":"1970-01-01T00:00:01Z","__weir_change":3}
        > clock 1
        > rows d - 1 0 | e 9 1 0 | e 9 1 3
        > wm 3
          wm 3
        > clock 1
          main -D b 2 1
          main +I d - 1
        > rows d - 1 3 | c 3 1 3
        > end
          main -D c 3 1
          main -D d - 1
          main +I a 1 1
          main +I b 2 1
    "#]].assert_eq(&transcript(UPDATING, settings, script));
}

#[test]
fn rows_behind_the_last_rank_are_not_kept_if_none_is_taken_back() {
    for rank in ["row_number", "rank", "dense_rank"] {
        let settings = format!("kind: top_n, order_by: [v DESC], limit: 3, rank: {rank}");
        let mut runner = runner(&operator(APPENDING, &settings), 100);
        let rows: Vec<String> = (0..300).map(|value| format!("a {value} 1")).collect();
        runner.run(&format!("rows {}", rows.join(" | ")));
        assert!(runner.operator().state_bytes() < 2000, "{rank}: {}", runner.operator().state_bytes());
    }
}

#[test]
fn key_of_a_sink_goes_to_the_row_that_is_left() {
    let script = "rows a 1 1 0 | a 2 1 0\nclock 1\nrows a 1 1 3\nclock 1\nrows a 2 1 3\nend";
    let found = ["first", "newest"].map(|rule| {
        transcript(UPDATING, &format!("kind: upsert_by_key, key: [k], on_conflict: {rule}"), script)
    });
    expect![[r#"
        > rows a 1 1 0 | a 2 1 0
        > clock 1
          main (k v t)
          main +I a 1 1
        > rows a 1 1 3
        > clock 1
          main +U a 2 1
        > rows a 2 1 3
        > end
          main -D a 2 1
        > rows a 1 1 0 | a 2 1 0
        > clock 1
          main (k v t)
          main +I a 2 1
        > rows a 1 1 3
        > clock 1
        > rows a 2 1 3
        > end
          main -D a 2 1
    "#]]
    .assert_eq(&found.concat());
}

#[test]
fn update_of_an_expired_key_replaces_its_row_in_the_sink_and_is_no_bad_record() {
    for rule in ["first", "newest", "error"] {
        let settings = format!("kind: upsert_by_key, key: [k], on_conflict: {rule}, state_ttl: 10 s");
        let mut runner = runner(&operator(UPDATING, &settings), 100);
        runner.run("rows a 1 1 0 | b 1 1 0\nclock 1\nwm 20\nwm 40");
        let found = runner.run("rows a 1 1 1 | a 2 1 2\nrows a 2 1 3\nclock 1");
        let emitted = Vec::from_iter(found.lines().filter_map(|line| line.strip_prefix("  main ")));
        assert!(emitted == ["+I a 2 1", "-D a 2 1"] && !found.contains("bad"), "{found}");
        let found = runner.run("rows b 2 1 0\nrows b 9 1 1 | b 3 1 2");
        assert!(found.contains("bad-record-retraction"), "the key has a row that may be the one: {found}");
    }
}

#[test]
fn retraction_of_a_hidden_row_leaves_the_expired_key_in_the_sink() {
    for (rule, hidden) in [("first", 2), ("newest", 1), ("error", 1)] {
        let settings = format!("kind: upsert_by_key, key: [k], on_conflict: {rule}, state_ttl: 10 s");
        let mut runner = runner(&operator(UPDATING, &settings), 100);
        runner.run("rows a 1 1 0 | a 2 1 0\nclock 1\nwm 20\nwm 40");
        let found = runner.run(&format!("rows a {hidden} 1 3\nclock 1"));
        assert!(found.contains("bad-record-retraction") && !found.contains("main -D"), "{found}");
    }
}

#[test]
fn conflict_of_new_rows_is_an_error_before_either_leaves() {
    let mut runner = runner(&operator(APPENDING, "kind: upsert_by_key, key: [k]"), 100);
    runner.run("rows a 1 1 | a 2 1");
    let first_step = runner.operator().on_barrier(&mut Recorder::default());
    assert_eq!(first_step.expect_err("neither row is ever taken back").code, "key-conflict");
}

#[test]
fn conflict_is_an_error_when_it_lasts() {
    let planned = operator(UPDATING, "kind: upsert_by_key, key: [k]");
    let conflict = "rows a 1 1 0 | a 2 1 2 | b 1 1 0 | b 1 1 0\nclock 1";
    runner(&planned, 100).run(&format!("{conflict}\nclock 100\nrows a 1 1 1\nwm max\nend"));
    for is_last in [false, true] {
        let mut runner = runner(&planned, 100);
        runner.run(conflict);
        runner.operator().spill().expect("the store is there");
        let ended = if is_last {
            runner.operator().on_watermark(EventTime::MAX, &mut Recorder::default())
        } else {
            runner.run("clock 60");
            runner.operator().on_barrier(&mut Recorder::default())
        };
        assert_eq!(ended.expect_err("two rows are left").message, "different rows have the same key (a)");
    }
}

#[test]
fn first_and_last_row_need_no_key() {
    let script = "rows a 1 2 | b 2 1\nrows c 3 3\nwm 5\nrows d 4 6\nwm max\nend";
    let found =
        ["first_by_key", "last_by_key"].map(|kind| transcript(APPENDING, &format!("kind: {kind}"), script));
    expect![[r#"
        > rows a 1 2 | b 2 1
        > rows c 3 3
        > wm 5
          main (k v t*)
          main b 2 1
          wm 5
        > rows d 4 6
        > wm max
          wm max
        > end
        > rows a 1 2 | b 2 1
          main (k v t*)
          main +I a 1 2
        > rows c 3 3
          main +U c 3 3
        > wm 5
          wm 5
        > rows d 4 6
          main +U d 4 6
        > wm max
          wm max
        > end
    "#]]
    .assert_eq(&found.concat());
}

#[test]
fn ranking_must_not_change_with_a_savepoint() {
    let was = (APPENDING, "kind: top_n, order_by: [v DESC], limit: 2");
    let same = "kind: top_n, order_by: [v desc], limit: 2, state_ttl: 1 h";
    assert_eq!(refused_changes(was, (APPENDING, same)), [""; 0]);
    let other = ("k STRING, v BIGINT", "kind: top_n, order_by: [v], limit: 3");
    assert_eq!(refused_changes(was, other), ["order_by", "limit"]);
}

#[test]
fn elements_of_arrays_are_taken_back_with_their_row() {
    let columns = "k STRING, list ARRAY<INT>, __weir_change TINYINT NOT NULL";
    let found = transcript(columns, "kind: flat_map, array: list", "rows a [1,2] 1 | a [2] 2");
    assert!(found.ends_with("main -U a 1\n  main -U a 2\n  main +U a 2\n"), "{found}");
}

/// The operators behind it forget rows of which they do not hear.
#[test]
fn last_row_of_a_key_is_repeated_if_there_is_a_time_to_live() {
    let found = |settings: &str| {
        let settings = format!("kind: top_n, partition: [k], flush_interval: 0 s, {settings}");
        let found = transcript("k STRING, v BIGINT", &settings, "rows a 5\nrows a 5 | a 5\nend");
        found.split_once("> rows a 5 | a 5\n").expect("it is in the script").1.to_owned()
    };
    assert_eq!(found("ties: last, state_ttl: 5 s"), "  main +U a 5\n> end\n");
    assert_eq!(found("ties: first, state_ttl: 5 s"), "> end\n");
    assert_eq!(found("ties: last"), "> end\n");
}

/// A line of a script with a row for each value.
fn rows_of(key: &str, values: std::ops::Range<i32>, rest: &str) -> String {
    let rows: Vec<String> = values.map(|value| format!("{key} {value} {rest}")).collect();
    format!("rows {}", rows.join(" | "))
}

/// Each flush copies and compares the whole partition. With one for each batch that took quadratic time.
#[test]
fn long_partition_is_not_flushed_with_each_batch() {
    let settings = "kind: top_n, partition: [k], order_by: [v], limit: 1000, flush_interval: 0 s";
    let mut runner = runner(&operator(APPENDING, settings), 1000);
    assert_eq!(runner.run(&rows_of("hot", 0..500, "1")).matches("+I").count(), 500);
    for round in 0..10 {
        let found = runner.run(&format!("rows hot {round} 2 | cold{round} 1 2"));
        assert!(!found.contains("main"), "{found}");
    }
    assert_eq!(runner.run("clock 0.002").matches("+I").count(), 20);
    assert!(runner.run("rows cold 1 3").contains("+I"));
}

#[test]
fn rows_behind_the_last_rank_come_and_go_without_a_copy() {
    let mut runner = runner(&operator(UPDATING, "kind: top_n, order_by: [v], limit: 20"), 100);
    runner.run(&format!("{}\nclock 1\nrows a 29 1 3", rows_of("a", 0..30, "1 0")));
    let before = runner.operator().state_bytes();
    runner.run("rows a 29 1 0\nclock 1");
    assert_eq!(runner.operator().state_bytes(), before);
    let found = runner.run("rows a 20 1 3 | a 21 1 3 | a 0 1 3\nclock 1");
    assert!(found.contains("main -D a 0 1\n  main +I a 22 1\n"), "{found}");
}

/// All its rows are shown, so it has no tail. It would be written and read as a whole after each flush.
#[test]
fn long_partition_goes_to_disk_only_when_it_gets_no_rows() {
    let settings = "kind: top_n, partition: [k], order_by: [v], limit: 11, flush_interval: 0 s";
    let mut runner =
        runner(&operator("k STRING, v BIGINT, text STRING, __weir_change TINYINT NOT NULL", settings), 100);
    runner.run(&rows_of("hot", 0..11, &format!("{} 0", "x".repeat(100_000))));
    let sizes = [0, 8].map(|batches| {
        runner.run(&"rows cold 1 x 0\n".repeat(batches));
        runner.operator().spill().expect("the store is there");
        runner.operator().state_bytes()
    });
    assert!(sizes[0] > 1_000_000 && sizes[1] < 100_000, "{sizes:?}");
}

#[test]
fn partitions_that_were_left_behind_come_back_unless_they_have_expired() {
    let settings =
        "kind: top_n, partition: [v], order_by: [t], limit: 2, flush_interval: 0 s, state_ttl: 3 s";
    with_case(UPDATING, settings, |case| case.check_everywhere(&growing_values()));
}
