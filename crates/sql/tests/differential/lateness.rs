//! Queries over rows that come late, against the same queries over the sorted rows.

use weir_core::ChangeKind;

use crate::dice::Dice;
use crate::job;
use crate::tables::{Arrival, Needs, Row, Tables};

const LATENESS: &str = "SET 'table.exec.emit.allow-lateness' = '15 s';";
const EARLY_FIRE: &str = "SET 'table.exec.emit.early-fire.enabled' = 'true';
    SET 'table.exec.emit.early-fire.delay' = '1 s';";

/// Within the allowed lateness. **Units**: seconds.
const DELAY_MAX: i64 = 14;

const VIEWS: &str = "
    CREATE VIEW steps AS SELECT k, ts, v - LAG(v) OVER (PARTITION BY k ORDER BY ts) AS step FROM t0;
    CREATE VIEW tens AS SELECT k, window_start, window_end, window_time, SUM(v) AS total
    FROM TUMBLE(TABLE t0, DESCRIPTOR(ts), INTERVAL '10' SECOND)
    GROUP BY k, window_start, window_end, window_time;
    CREATE VIEW rises AS SELECT * FROM t0 MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts
      MEASURES A.v AS low, B.v AS high, MATCH_ROWTIME() AS ts AFTER MATCH SKIP PAST LAST ROW
      PATTERN (A B) WITHIN INTERVAL '8' SECOND DEFINE B AS B.v > A.v);";

/// Their results are corrected rows: a key and a number. No two rows are exactly the gap of a session apart,
/// because the watermark between them would decide whether they share one.
const CORRECTED: [&str; 15] = [
    "SELECT k, total FROM tens WHERE total > 6",
    "SELECT k, step FROM steps",
    "SELECT k, SUM(v) OVER (PARTITION BY k ORDER BY ts
    RANGE BETWEEN INTERVAL '12' SECOND PRECEDING AND INTERVAL '2' SECOND PRECEDING) FROM t0",
    "SELECT k, SUM(step) FROM HOP(TABLE steps, DESCRIPTOR(ts), INTERVAL '5' SECOND, INTERVAL '10' SECOND)
    GROUP BY k, window_start, window_end",
    "SELECT k, COUNT(*) FROM (SELECT * FROM steps WHERE step <> 0)
    GROUP BY k, SESSION(ts, INTERVAL '4.5' SECOND) HAVING COUNT(*) > 1",
    "SELECT k, v + SECOND(window_end)
    FROM SESSION(TABLE t0 PARTITION BY k, DESCRIPTOR(ts), INTERVAL '3.5' SECOND)",
    "SELECT k, MAX(total) FROM CUMULATE((SELECT k, total, window_time AS ts FROM tens), DESCRIPTOR(ts),
    INTERVAL '20' SECOND, INTERVAL '40' SECOND) GROUP BY k, window_start, window_end",
    "SELECT 0, MAX(total) FROM tens GROUP BY window_start, window_end",
    "SELECT k, SUM(total) OVER (PARTITION BY k ORDER BY window_time) FROM tens",
    "SELECT k, step * 100 + SECOND(ts) FROM steps
    QUALIFY ROW_NUMBER() OVER (PARTITION BY k, step ORDER BY ts) = 1",
    "SELECT k, SUM(high - low) FROM rises GROUP BY k, TUMBLE(ts, INTERVAL '20' SECOND)",
    "SELECT k, n FROM steps MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES COUNT(A.step) AS n
    PATTERN (A+ B) WITHIN INTERVAL '9' SECOND DEFINE A AS A.step >= 0, B AS B.step < 0)",
    "SELECT k, SUM(step) FROM (SELECT * FROM steps UNION ALL SELECT k, ts, v FROM t1)
    GROUP BY k, TUMBLE(ts, INTERVAL '7' SECOND)",
    "SELECT k, step FROM steps WHERE step > 0 UNION ALL SELECT k, total FROM tens
    UNION ALL SELECT k, v FROM t1",
    "SELECT 0, n FROM steps, UNNEST(ARRAY[step, step + 1]) AS copies (n)",
];

/// These take corrected rows as they take any updates, or follow the advice of a refusal.
const UPDATING: [&str; 11] = [
    "SELECT k, SUM(ABS(step)) FROM steps GROUP BY k",
    "SELECT DISTINCT step FROM steps",
    "SELECT k, step FROM steps QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1",
    "SELECT k, step FROM steps ORDER BY ts DESC LIMIT 5",
    "SELECT k, step FROM steps ORDER BY ts",
    "SELECT k, total, window_end FROM tens
    QUALIFY RANK() OVER (PARTITION BY window_start, window_end ORDER BY total DESC) <= 2",
    "SELECT k, ts FROM TUMBLE(TABLE t0, DESCRIPTOR(ts), INTERVAL '10' SECOND)
    QUALIFY ROW_NUMBER() OVER (PARTITION BY k, window_start, window_end ORDER BY ts DESC) = 1",
    "SELECT a.k, step, total FROM steps a JOIN tens b ON a.k = b.k AND step = total",
    "SELECT /*+ STATE_TTL('a' = '1 min', 'b' = '1 min') */ a.k, a.ts, b.ts FROM t0 a JOIN t1 b ON a.k = b.k
    AND CAST(b.ts AS TIMESTAMP(3)) BETWEEN a.ts AND a.ts + INTERVAL '3' SECOND",
    "SELECT a.k, b.k, a.total FROM tens a JOIN tens b
    ON CAST(a.window_end AS TIMESTAMP(3)) = b.window_end AND a.total < b.total",
    "SELECT a.k, a.v, b.v AS w FROM t0 a JOIN t1 b ON a.k = b.k AND b.ts <= a.ts
    QUALIFY ROW_NUMBER() OVER (PARTITION BY a.k, a.ts ORDER BY b.ts DESC) = 1",
];

const EARLY: [&str; 3] = [
    "SELECT k, window_end, total FROM tens",
    "SELECT DISTINCT k, window_start, window_end
    FROM HOP(TABLE t0, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '4' SECOND)",
    "SELECT COUNT(DISTINCT v), MIN(ts) FROM CUMULATE(TABLE t0, DESCRIPTOR(ts), INTERVAL '3' SECOND,
    INTERVAL '9' SECOND) GROUP BY window_start, window_end",
];

/// Rows for `t0` and `t1` at different seconds, of which a third are delayed by up to so many seconds. A seed
/// gives the same rows with any delay.
fn tables(seed: u64, delay_max: i64) -> Tables {
    let mut dice = Dice::new(seed).fork();
    let mut tables = Tables::draw(&mut dice, Needs { is_unsplit: true, ..Needs::default() });
    let mut delays = dice.fork();
    let mut rows = Vec::new();
    for ts in 0..70 {
        let numbers = [Some(dice.between(0, 2)), Some(dice.between(0, 5)), None];
        let row = Row { kind: ChangeKind::Insert, numbers, s: None, ts };
        let delay = if delays.one_in(3) { delays.between(0, delay_max) } else { 0 };
        rows.push((ts + delay, usize::from(dice.one_in(4)), row));
    }
    rows.sort_by_key(|(arrives_at, ..)| *arrives_at);
    let rows = rows.into_iter().map(|(_, table, row)| (table, Some(row)));
    let arrival = |(table, row)| Arrival { table, split: 0, row, is_alone: true, marks: [0; 3] };
    tables.arrivals = rows.chain((0..3).map(|table| (table, None))).map(arrival).collect();
    tables
}

/// The rows that a statement leaves, over the tables of a seed.
fn rows(statement: &str, seed: u64, delay_max: i64) -> Vec<String> {
    let tables = tables(seed, delay_max);
    let script = format!("{}{VIEWS}\n{statement}", tables.declarations());
    job::run(&script, &tables, Dice::new(seed))
        .unwrap_or_else(|why| panic!("seed {seed}: {statement}: {why}"))
}

fn seeds() -> std::ops::Range<u64> {
    0..weir_testkit::quick_or_long(1, 40)
}

fn insert(version: &str, query: &str) -> String {
    format!(
        "{LATENESS} CREATE TABLE `result` (k INT, n BIGINT)
        WITH ('connector' = 'blackhole', 'weir.sink.results' = '{version}'); INSERT INTO `result` {query}"
    )
}

#[test]
fn over_on_arrival_finds_no_row_late_and_agrees_on_sorted_rows() {
    let query = |hint: &str| {
        format!(
            "SELECT {hint} k, ts, RANK() OVER w, LAG(v) OVER w, SUM(v) OVER w,
              AVG(v) OVER (w RANGE BETWEEN INTERVAL '9' SECOND PRECEDING AND INTERVAL '2' SECOND PRECEDING),
              STDDEV_POP(v) OVER (w ROWS BETWEEN 4 PRECEDING AND 1 PRECEDING),
              COUNT(DISTINCT v) OVER (w ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
            FROM t0 WINDOW w AS (PARTITION BY k ORDER BY ts)"
        )
    };
    let (waiting, on_arrival) = (query(""), query("/*+ OVER_ON_ARRIVAL */"));
    for seed in seeds() {
        let expected = rows(&waiting, seed, 0);
        assert_eq!(rows(&on_arrival, seed, 0), expected, "seed {seed}");
        assert_eq!(rows(&on_arrival, seed, DELAY_MAX).len(), expected.len(), "seed {seed}");
        assert!(rows(&waiting, seed, DELAY_MAX).len() < expected.len(), "seed {seed}: no row is late");
    }
}

#[test]
fn results_end_as_those_of_the_sorted_rows() {
    for query in CORRECTED.into_iter().chain(UPDATING) {
        for seed in seeds() {
            let expected = rows(query, seed, 0);
            assert!(!expected.is_empty(), "seed {seed}: {query}");
            assert_eq!(
                rows(&format!("{LATENESS} {query}"), seed, DELAY_MAX),
                expected,
                "seed {seed}: {query}"
            );
        }
    }
}

#[test]
fn delays_change_results_without_allowed_lateness() {
    for query in CORRECTED {
        assert!((0..4).any(|seed| rows(query, seed, DELAY_MAX) != rows(query, seed, 0)), "{query}");
    }
}

#[test]
fn final_results_are_those_of_the_sorted_rows() {
    for query in CORRECTED {
        for seed in seeds() {
            assert_eq!(
                rows(&insert("final", query), seed, DELAY_MAX),
                rows(query, seed, 0),
                "seed {seed}: {query}"
            );
        }
    }
}

#[test]
fn first_results_of_punctual_rows_are_all_results() {
    for query in CORRECTED {
        assert_eq!(rows(&insert("first", query), 0, 0), rows(query, 0, 0), "{query}");
    }
}

/// The queries do not show the keys and times by which their results are told apart.
#[test]
fn each_result_comes_first_once_however_often_it_is_corrected() {
    for query in ["SELECT 0, step FROM steps", "SELECT 0, total FROM tens WHERE total >= 5"] {
        for seed in seeds() {
            let first = rows(&insert("first", query), seed, DELAY_MAX);
            assert_eq!(first.len(), rows(query, seed, 0).len(), "seed {seed}: {query}");
        }
    }
}

#[test]
fn early_results_end_as_those_of_the_window() {
    for query in EARLY {
        for seed in seeds() {
            // Without allowed lateness both leave out the rows of the windows that have ended.
            let early = rows(&format!("{EARLY_FIRE} {query}"), seed, DELAY_MAX);
            assert_eq!(early, rows(query, seed, DELAY_MAX), "seed {seed}: {query}");
            let corrected = rows(&format!("{EARLY_FIRE} {LATENESS} {query}"), seed, DELAY_MAX);
            assert_eq!(corrected, rows(query, seed, 0), "seed {seed}: {query}");
        }
    }
}
