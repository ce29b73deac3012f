//! Rules that are broadcast to a running job, on real processes: `weir rules` changes them, a worker is lost,
//! and the job ends although its source of rules has no end.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use weir_testkit::KafkaBroker;
use weir_tests::{Cluster, TIMEOUT, command, defining, fail, files_below, sorted_lines, succeed};

const JOB: &str = r#"
name: decided
parameters: {at: null, rate: 0}
config:
  execution.checkpointing.interval: 200 ms
  execution.checkpointing.aligned-checkpoint-timeout: 1 min
  parallelism.default: 2
operators:
  - {uid: rows, kind: file_source, path: "${at}/rows.jsonl", rate: "${rate}", parallelism: 1,
     schema: [n BIGINT, k BIGINT]}
  - {uid: times, kind: watermark, input: rows, column: time, time: from_epoch_millis(n), parallelism: 1}
  - {uid: seen, kind: over, input: times, partition: k, calls: [{call: "count(*) AS near", range: 10 ms}]}
  - {uid: changes, kind: file_source, path: "${at}/rules", watch: 100 ms, format: raw, schema: [rule STRING]}
  - {uid: decide, kind: rules, inputs: [seen, changes], rules: [{id: low, when: k < 1, action: block}]}
  - {uid: counted, kind: over, input: decide, calls: [{call: "row_number() AS number"}], parallelism: 1}
  - {uid: short, kind: project, input: counted, columns: [n, action, revision, number], parallelism: 1}
  - {uid: out, kind: file_sink, input: short, path: "${at}/out", format: csv, header: false, parallelism: 1}
"#;

const ROWS: usize = 6000;

fn write_job(at: &Path) -> String {
    let rows: String = (0..ROWS).map(|n| format!("{{\"n\": {n}, \"k\": {}}}\n", n % 5)).collect();
    std::fs::create_dir(at.join("rules")).expect("a directory for the rules");
    let files = [
        ("rows.jsonl", rows.as_str()),
        ("job.yaml", JOB),
        ("wider.yaml", "{id: low, when: 'k < :limit AND near > 0', parameters: {limit: 2}, action: block}"),
        ("wrong.yaml", "{id: low, when: j < 2}"),
        ("failing.yaml", "{id: other, when: 1 / (k - k) > 0}"),
    ];
    files.iter().for_each(|(name, text)| std::fs::write(at.join(name), text).expect("write a file"));
    at.display().to_string()
}

fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_true() {
        assert!(began.elapsed() < TIMEOUT, "never: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn has_line(text: &str, words: &str) -> bool {
    text.lines().any(|line| line.split_whitespace().collect::<Vec<_>>().join(" ").starts_with(words))
}

/// The visible decisions: row, action, revision and number by event time.
fn decisions(at: &str) -> Vec<Vec<String>> {
    let out = Path::new(at).join("out");
    let parts = if out.exists() { files_below(&out) } else { Vec::new() };
    let is_visible = |path: &&std::path::PathBuf| !path.to_string_lossy().contains("/out/.");
    let lines = parts.iter().filter(is_visible).flat_map(|part| sorted_lines(part));
    lines.map(|line| line.split(',').map(str::to_owned).collect()).collect()
}

#[test]
fn rules_change_while_the_job_runs_and_survive_a_lost_worker() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = write_job(directory.path());
    let file = |name: &str| format!("{at}/{name}.yaml");
    let backtest = command(&["rules", "backtest", &file("job"), &file("wider")]);
    let tried = succeed(defining(backtest, &[("at", &at)]));
    assert!(has_line(&tried, "low 2 6,000 1,200 1,200 0"), "{tried}");

    let mut cluster = Cluster::start(2, 1);
    let job = cluster.submit(&[&file("job")], &[("at", &at), ("rate", "400")]);
    // Behind the rules an operator waits for watermarks.
    wait_until("decisions are visible", || !decisions(&at).is_empty());
    let rules = |cluster: &Cluster, verb: &str, more: &[&str]| {
        cluster.client(&[&["rules", verb, &job], more].concat())
    };
    let shows = |cluster: &Cluster, verb: &str, words: &str| {
        wait_until(words, || has_line(&succeed(rules(cluster, verb, &[])), words));
    };
    assert!(fail(rules(&cluster, "put", &[&file("wrong")])).contains("'j'"));
    succeed(rules(&cluster, "put", &[&file("failing")]));
    succeed(rules(&cluster, "put", &[&file("wider"), "--shadow"]));
    shows(&cluster, "list", "low 2 shadow block running");
    succeed(rules(&cluster, "promote", &["low"]));
    wait_until("the new version decides", || decisions(&at).iter().any(|decision| decision[2] == "3"));
    cluster.workers[0].signal(Signal::SIGKILL);
    cluster.add_worker(1);
    cluster.wait_for(&job, "Restarts   1");
    shows(&cluster, "history", "other 1 active - REFUSED");
    cluster.wait_for(&job, "State      FINISHED");

    let mut revisions: BTreeMap<usize, String> = BTreeMap::new();
    for decision in decisions(&at) {
        let n: usize = decision[0].parse().expect("a number");
        let limit = if decision[2] == "3" { 2 } else { 1 };
        assert_eq!(decision[1], if n % 5 < limit { "block" } else { "allow" }, "{decision:?}");
        assert_eq!(decision[3], (n + 1).to_string());
        assert_eq!(revisions.insert(n, decision[2].clone()), None, "one decision per row");
    }
    assert_eq!(revisions.len(), ROWS);
    assert!(revisions.values().is_sorted(), "both subtasks switch at the same row");
    assert_eq!(revisions.values().collect::<BTreeSet<_>>().len(), 3);
}

#[tokio::test]
async fn back_test_reads_a_topic_between_two_times_or_files_in_its_place() {
    let (broker, directory) = (KafkaBroker::start(), tempfile::tempdir().expect("a directory"));
    let (at, brokers) = (write_job(directory.path()), broker.address());
    broker.create_topic("rows", 1).await;
    let fill = format!(
        "CREATE TABLE i (n BIGINT, k BIGINT)
         WITH ('connector' = 'filesystem', 'path' = '{at}/rows.jsonl', 'format' = 'json');
         CREATE TABLE o (n BIGINT, k BIGINT, t TIMESTAMP_LTZ(3) METADATA FROM 'timestamp') WITH (
           'connector' = 'kafka', 'topic' = 'rows', 'properties.bootstrap.servers' = '{brokers}',
           'format' = 'json');
         INSERT INTO o SELECT n, k, TO_TIMESTAMP_LTZ(${{since}} + n, 3) FROM i;"
    );
    // The broker deletes old records.
    let since = chrono::Utc::now() - Duration::from_secs(60);
    let since_ms = since.timestamp_millis().to_string();
    succeed(defining(command(&["sql", "-p", "1", "-e", &fill]), &[("since", &since_ms)]));
    let file = r#"file_source, path: "${at}/rows.jsonl", rate: "${rate}""#;
    // These fit only a source that goes on for ever.
    let live = "start: group, group: g, offset_reset: latest, discovery_interval: 1 min";
    let topic = format!("kafka_source, brokers: '{brokers}', topic: rows, {live}");
    let [job, rule] = ["job", "wider"].map(|name| format!("{at}/{name}.yaml"));
    std::fs::write(&job, JOB.replace(file, &topic).replace(", rate: 0", "")).expect("write a file");
    let [from, until] = [1, 3].map(|seconds| (since + Duration::from_secs(seconds)).to_rfc3339());
    for (options, counts) in [
        (&["--from", &from][..], "low 2 5,000 1,000 1,000 0"),
        (&["--from", &from, "--until", &until], "low 2 2,000 400 400 0"),
        (&["--read", &format!("rows={at}/rows.jsonl")], "low 2 6,000 1,200 1,200 0"),
        (&[], "low 2 6,000 1,200 1,200 0"),
    ] {
        let backtest = command(&[&["rules", "backtest", &job, &rule], options].concat());
        let tried = succeed(defining(backtest, &[("at", &at)]));
        assert!(has_line(&tried, counts), "{options:?}: {tried}");
    }
}
