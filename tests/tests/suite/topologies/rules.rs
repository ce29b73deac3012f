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

/// The job does not read the label, and its projection would drop it.
const PAYMENTS_JOB: &str = r#"
name: payments
parameters: {at: null}
config: {parallelism.default: 2}
operators:
  - {uid: rows, kind: file_source, path: "${at}/payments.csv", parallelism: 1,
     schema: [hour BIGINT, payer STRING, payee STRING, amount BIGINT]}
  - {uid: times, kind: watermark, input: rows, column: time, time: from_epoch_millis(hour * 3600000),
     parallelism: 1}
  - {uid: short, kind: project, input: times, columns: [payer, payee, amount, time], parallelism: 1}
  - {uid: changes, kind: file_source, path: "${at}/rules", watch: 100 ms, format: raw, schema: [rule STRING]}
  - {uid: decide, kind: rules, inputs: [short, changes], partition: payer, history: 2 d,
     rules: [{id: large, when: amount >= 500, action: review}]}
  - {uid: out, kind: blackhole, input: decide}
"#;

const PAYMENTS: &str = "hour,payer,payee,amount,isFraud,kind
1,a,x,60,0,card
2,a,y,60,0,card
3,a,x,60,1,card
4,b,x,500,0,card
5,c,x,20,1,card
6,d,x,900,,card
7,e,x,700,true,card
40,a,x,60,false,card
";

#[test]
fn backtest_gives_precision_and_recall_of_a_rule_with_its_own_aggregate() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path().display().to_string();
    let rule = "{id: pair, when: paid > 100 AND amount < 500, action: block,
                 aggregates: [{call: sum(amount) AS paid, key: [payer, payee], window: 24 h}]}";
    std::fs::create_dir(format!("{at}/rules")).expect("a directory for the rules");
    let files = [
        ("job.yaml", PAYMENTS_JOB),
        ("payments.csv", PAYMENTS),
        ("pair.yaml", rule),
        ("long.yaml", &rule.replace("24 h", "3 d")),
        ("payee.yaml", &rule.replace("payer, ", "")),
    ];
    files.iter().for_each(|(name, text)| std::fs::write(format!("{at}/{name}"), text).expect("write a file"));
    let [job, pair, long, payee] = ["job", "pair", "long", "payee"].map(|name| format!("{at}/{name}.yaml"));
    let rules = |arguments: &[&str]| defining(command(&[&["rules"], arguments].concat()), &[("at", &at)]);

    let tried = succeed(rules(&["backtest", &job, &pair, "--label", "isFraud"]));
    for line in [
        "Events whose label is true: 3.",
        "large 1 active 1 1 2 1 50.0% 33.3%",
        "pair 1 shadow 1 0 2 0 100.0% 33.3%",
        "active review 1 1 2 1 50.0% 33.3%",
        "active block 0 0 3 0 - 0.0%",
        "with shadows review 2 1 1 1 66.7% 66.7%",
        "with shadows block 1 0 2 0 100.0% 33.3%",
    ] {
        assert!(has_line(&tried, line), "{line}: {tried}");
    }
    assert!(fail(rules(&["backtest", &job, "--label", "kind"])).contains("an event has 'card' in 'kind'"));

    let event = |label| format!(r#"{{"hour": 1, "payer": "a", "amount": 500, "isFraud": {label}}}"#);
    let events = ["true", "1", "\"true\"", "false", "0", "null"].map(event).join("\n");
    std::fs::write(format!("{at}/payments.jsonl"), events).expect("write a file");
    let json = format!("rows={at}/payments.jsonl");
    let tried = succeed(rules(&["backtest", &job, "--read", &json, "--label", "isFraud"]));
    assert!(has_line(&tried, "large 1 active 3 2 0 1 60.0% 100.0%"), "{tried}");

    assert!(fail(rules(&["put", &job, &long])).contains("change the job to `history: 3 d`"));
    assert!(fail(rules(&["put", &job, &payee])).contains("it lacks 'payer'"));
    succeed(rules(&["put", &job, &pair]));
    let listed = succeed(rules(&["list", &job]));
    assert!(listed.contains("; with sum(amount) AS paid by payer, payee over 24 h"), "{listed}");
}

#[tokio::test]
#[ignore = "make test-long"]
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
