//! Wrong clocks and quiet nights, from a source through the coordinator to the results, with real processes.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use weir_tests::{Cluster, command, defining, eventually, fail, succeed};

const NIGHT: &str = r#"
name: night
parameters: {directory: null}
config: {execution.checkpointing.interval: 200 ms}
operators:
  - {uid: reports, kind: file_source, path: "${directory}/in", watch: 100 ms, schema: [t TIMESTAMP],
     format: json, parallelism: 2}
  - {uid: timed, kind: watermark, input: reports, column: t, advance_when_idle: 1 s, parallelism: 2}
  - {uid: counts, kind: window, input: timed, window: {type: tumble, size: 1 min},
     aggregates: ["count(*) AS n"], parallelism: 1}
  - {uid: out, kind: append_sink, input: counts, path: "${directory}/out.jsonl", parallelism: 1}
"#;

fn written(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    fs::write(&path, text).expect("writes");
    path.display().to_string()
}

#[test]
fn last_window_closes_without_a_further_row_although_one_subtask_has_no_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    fs::create_dir(root.join("in")).expect("a directory for the input");
    written(root, "in/1.jsonl", &"{\"t\":\"2026-01-01T22:00:10Z\"}\n".repeat(3));
    let cluster = Cluster::start(2, 1);
    let id =
        cluster.submit(&[&written(root, "job.yaml", NIGHT)], &[("directory", &root.display().to_string())]);
    eventually("the last window", || {
        fs::read_to_string(root.join("out.jsonl")).is_ok_and(|results| results.contains("\"n\":3"))
    });
    succeed(cluster.client(&["cancel", &id]));
}

#[test]
fn time_cannot_pass_in_a_watermark_that_its_source_does_not_reach() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    fs::create_dir(root.join("in")).expect("a directory for the input");
    let job = written(root, "job.yaml", &NIGHT.replace("1 s, parallelism: 2", "1 s, parallelism: 1"));
    let said =
        fail(defining(command(&["local", "run", &job]), &[("directory", &root.display().to_string())]));
    assert!(said.contains("advance_when_idle") && said.contains("right after the source"), "{said}");
}

/// Of 120 reports, one each second, the tenth is an hour ahead. The file is written at their end.
#[test]
fn replay_of_a_file_finds_a_fast_clock_by_its_modification_time_or_by_a_column() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    let start_ms: u64 = 1_700_000_040_000;
    let report = |second: u64| {
        let received = start_ms + second * 1000;
        format!("{{\"ms\":{},\"received\":{received}}}\n", received + u64::from(second == 10) * 3_600_000)
    };
    let input = written(root, "in.jsonl", &(0..120).map(report).collect::<String>());
    let counted = |modified_after: Duration, option: &str| {
        let modified = UNIX_EPOCH + Duration::from_millis(start_ms) + modified_after;
        File::open(&input).and_then(|file| file.set_modified(modified)).expect("sets its time");
        let script = format!(
            "CREATE TABLE reports (ms BIGINT, received BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3),
               WATERMARK FOR t AS t)
               WITH ('connector' = 'filesystem', 'path' = '{input}', 'format' = 'json',
                 'scan.watermark.emit.strategy' = 'on-event'{option});
             SELECT 'counted ' || CAST(COUNT(*) AS STRING) AS n
               FROM TUMBLE(TABLE reports, DESCRIPTOR(t), INTERVAL '1' MINUTE)
               GROUP BY window_start, window_end"
        );
        succeed(command(&["sql", "-e", &script])).contains("counted 60")
    };
    let a_day = Duration::from_secs(86_400);
    assert!(counted(Duration::from_secs(120), ""));
    assert!(!counted(a_day, ""), "a copy made later has no arrival times");
    assert!(counted(a_day, ", 'weir.watermark.arrival_time' = 'received'"));
}

#[test]
fn row_from_the_future_gives_way_in_a_deduplication_that_an_aggregate_reads() {
    let directory = tempfile::tempdir().expect("a directory");
    let now_ms = UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis();
    let input = written(directory.path(), "in.csv", &format!("a,wrong,{}\na,right,{now_ms}\n", 2 * now_ms));
    let script = format!(
        "CREATE TABLE reports (truck STRING, status STRING, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3),
           WATERMARK FOR t AS t) WITH ('connector' = 'filesystem', 'path' = '{input}', 'format' = 'csv');
         SELECT status, COUNT(*) AS trucks FROM (
           SELECT * FROM reports QUALIFY ROW_NUMBER() OVER (PARTITION BY truck ORDER BY t DESC) = 1
         ) GROUP BY status"
    );
    let counts = succeed(command(&["sql", "-e", &script]));
    assert!(counts.contains("right") && !counts.contains("wrong"), "{counts}");
}

/// The output of a query in Berlin's time, over `reports` at these milliseconds since 1970.
fn query_in_berlin(times: &str, query: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let input = written(directory.path(), "in.csv", times);
    let script = format!(
        "SET 'table.local-time-zone' = 'Europe/Berlin';
         CREATE TABLE reports (ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR t AS t)
           WITH ('connector' = 'filesystem', 'path' = '{input}', 'format' = 'csv');
         {query}"
    );
    succeed(command(&["sql", "-e", &script]))
}

/// Berlin's clocks go from 02:00 to 03:00 between the two reports, which are two minutes apart.
#[test]
fn session_goes_on_through_a_change_of_the_clocks_and_has_local_bounds() {
    let trips = query_in_berlin(
        "1774745940000\n1774746060000\n",
        "SELECT CONCAT_WS(' ', CAST(COUNT(*) AS STRING), DATE_FORMAT(window_start, 'HH:mm'),
           DATE_FORMAT(window_end, 'HH:mm')) AS trip
         FROM SESSION(TABLE reports, DESCRIPTOR(t), INTERVAL '5' MINUTE) GROUP BY window_start, window_end",
    );
    assert!(trips.contains("2 01:59 03:06"), "{trips}");
}

/// Berlin's clocks show 02:10 at both reports, which are an hour apart.
#[test]
fn sessions_in_the_repeated_hour_share_their_bounds_and_differ_in_their_first_instant() {
    let starts = query_in_berlin(
        "1792887000000\n1792890600000\n",
        "SELECT CONCAT_WS(' ', CAST(COUNT(DISTINCT window_start) AS STRING),
           CAST(COUNT(DISTINCT began) AS STRING)) AS starts
         FROM (SELECT window_start, MIN(t) AS began
           FROM SESSION(TABLE reports, DESCRIPTOR(t), INTERVAL '5' MINUTE)
           GROUP BY window_start, window_end)",
    );
    assert!(starts.contains("1 2"), "{starts}");
}

#[test]
fn window_time_of_a_session_in_the_repeated_hour_is_its_last_instant() {
    let found = query_in_berlin(
        "1792887000000\n1792890600000\n",
        "SELECT CONCAT_WS(' ', CAST(COUNT(DISTINCT ended) AS STRING),
           CAST(SUM(CASE WHEN ended > began THEN 1 ELSE 0 END) AS STRING)) AS ends
         FROM (SELECT window_time AS ended, MIN(t) AS began
           FROM SESSION(TABLE reports, DESCRIPTOR(t), INTERVAL '5' MINUTE)
           GROUP BY window_start, window_end, window_time)",
    );
    assert!(found.contains("2 2"), "{found}");
}
