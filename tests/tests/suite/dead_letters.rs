//! Dead letters from the job to the replay: one sink takes those of all operators, once each, whatever dies;
//! a budget fails the job, and so does a record that nothing takes if the job ends; `weir dlq` lists them and
//! has their records processed again.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use weir_testkit::KafkaBroker;
use weir_tests::crash::BrokenStore;
use weir_tests::{Cluster, DROP_BAD_RECORDS, command, defining, eventually, fail, files_below, succeed};

/// Every tenth record is no JSON, and every tenth divides by zero.
const JOB: &str = r#"
name: trucks
parameters: {input: null, output: null, rate: 0}
config: {execution.checkpointing.interval: 100 ms}
operators:
  - {uid: in, kind: file_source, path: "${input}", format: json, rate: "${rate}", schema: [n BIGINT, ms BIGINT]}
  - {uid: times, kind: watermark, input: in, column: event_time, time: from_epoch_millis(ms)}
  - {uid: tens, kind: project, input: times, columns: [n, event_time, 10 / (n % 10 - 3) AS x]}
  - {uid: out, kind: file_sink, input: tens, path: "${output}/rows", format: json}
"#;
const LETTERS: &str = r#"
dead_letters: {kind: file_sink, path: "${output}/dead", format: json}
"#;

struct Workspace {
    directory: tempfile::TempDir,
}

impl Workspace {
    fn new(job: &str, rows: usize) -> Workspace {
        let directory = tempfile::tempdir().expect("a directory");
        let mut lines = Vec::new();
        for n in 0..rows {
            match n % 10 {
                // One is Latin-1.
                7 if n == 17 => lines.write_all(b"truck 17 K\xf6ln\n"),
                7 => writeln!(lines, "truck {n}"),
                _ => writeln!(lines, r#"{{"n":{n},"ms":{}}}"#, n * 1000),
            }
            .expect("a line");
        }
        std::fs::write(directory.path().join("input.jsonl"), lines).expect("write the input");
        std::fs::write(directory.path().join("job.yaml"), job).expect("write the job");
        Workspace { directory }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn definitions(&self) -> [(&'static str, String); 2] {
        [("input", self.path("input.jsonl")), ("output", self.path("out"))]
    }

    /// A command about the job.
    fn command(&self, arguments: &[&str]) -> std::process::Command {
        let job = self.path("job.yaml");
        let (dlq, options) = arguments.split_at(2);
        let all: Vec<&str> =
            dlq.iter().copied().chain([job.as_str()]).chain(options.iter().copied()).collect();
        let definitions = self.definitions();
        defining(command(&all), &definitions.each_ref().map(|(name, value)| (*name, value.as_str())))
    }

    fn all_letters(&self) -> Vec<serde_json::Value> {
        let mut letters = Vec::new();
        for path in files_below(Path::new(&self.path("out/dead"))) {
            if !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.')) {
                let lines = std::fs::read_to_string(&path).expect("a file");
                letters.extend(lines.lines().map(|line| line.parse::<serde_json::Value>().expect("JSON")));
            }
        }
        letters
    }

    /// How often each bad record is in the dead letters, by code.
    fn letters(&self) -> BTreeMap<String, BTreeMap<String, usize>> {
        let mut found: BTreeMap<String, BTreeMap<String, usize>> = BTreeMap::new();
        for letter in self.all_letters() {
            let text = |name: &str| letter[name].as_str().unwrap_or_default().to_owned();
            *found.entry(text("code")).or_default().entry(text("original")).or_default() += 1;
            assert_eq!(text("job"), "trucks");
            // Only rows have an event time.
            assert_eq!(letter["event_time"].is_null(), text("operator") == "in", "{letter}");
        }
        found
    }
}

#[test]
fn letters_of_all_operators_are_listed_shown_and_replayed_once() {
    let work = Workspace::new(&format!("{JOB}{LETTERS}"), 1000);
    succeed(work.command(&["local", "run"]));
    let letters = work.letters();
    let counts: Vec<(&str, usize)> =
        letters.iter().map(|(code, found)| (code.as_str(), found.len())).collect();
    assert_eq!(counts, [("bad-record-expression", 100), ("bad-record-json", 100)]);
    let listed = succeed(work.command(&["dlq", "list", "--code", "bad-record-json"]));
    assert!(listed.contains("100         0  bad-record-json  in"), "{listed}");
    let id = listed.lines().nth(1).and_then(|line| line.split_whitespace().nth(8)).expect("an id").to_owned();
    let shown = succeed(work.command(&["dlq", "show", "--id", &id, "--original"]));
    assert_eq!(shown, "truck 7\n");

    let to = work.path("again.jsonl");
    let replay = ["dlq", "replay", "--rows", "--code", "bad-record-expression", "--to", &to];
    let dry = succeed(work.command(&[&replay[..], &["--dry-run"]].concat()));
    assert!(dry.contains("Would replay 100 to") && !Path::new(&to).exists(), "{dry}");
    succeed(work.command(&replay));
    let again = std::fs::read_to_string(&to).expect("the records");
    let expected: Vec<&String> = letters["bad-record-expression"].keys().collect();
    let mut found: Vec<&str> = again.lines().collect();
    found.sort_unstable();
    assert_eq!(found, expected);
    let said = fail(work.command(&replay));
    assert!(said.contains("make the new file"), "{said}");
    let other = work.path("once-more.jsonl");
    let replay = ["dlq", "replay", "--rows", "--to", &other];
    let said = succeed(work.command(&replay));
    assert!(said.contains("Replayed 100 to") && said.contains("Left out: 100 replayed before"), "{said}");
    let bytes = std::fs::read(&other).expect("the records");
    let exact = b"\ntruck 17 K\xf6ln\n";
    assert!(
        bytes.windows(exact.len()).any(|part| part == exact),
        "a record that is no UTF-8 stays as it was"
    );
    let listed = succeed(work.command(&["dlq", "list"]));
    assert!(listed.contains("100       100  bad-record-expression"), "{listed}");
}

/// Rows are dropped, doubled and sent between workers before two operators and a sink refuse some.
const EXCHANGES: &str = r#"
name: trucks
parameters: {input: null, output: null}
config: {parallelism.default: 2, execution.batch.target-rows: 500}
operators:
  - {uid: in, kind: file_source, path: "${input}", format: json, rate: 20000, schema: [n BIGINT, ms BIGINT]}
  - {uid: times, kind: watermark, input: in, column: event_time, time: from_epoch_millis(ms)}
  - {uid: some, kind: filter, input: times, predicate: n % 4 <> 0}
  - {uid: lists, kind: project, input: some, columns: [n, event_time, "make_array(1, 2) AS copy"]}
  - {uid: twice, kind: flat_map, input: lists, array: copy}
  - {uid: spread, kind: key_by, input: twice, key: n}
  - {uid: tens, kind: project, input: spread, parallelism: 3, columns: [n, copy, event_time, 10 / (n % 10 - 3) AS x]}
  - {uid: sane, kind: quality, input: tens, rules: [{name: five, check: n % 10 <> 5, on_failure: divert}]}
  - uid: named
    kind: project
    input: sane
    columns: [n, copy, event_time, "CASE WHEN n % 10 = 9 THEN 'LONG' ELSE 'x' END AS name"]
  - {uid: out, kind: file_sink, input: named, path: "${output}/rows", format: json, partition_by: name}
"#;

#[test]
fn letters_of_operators_and_sinks_have_the_record_of_the_source() {
    let work = Workspace::new(&(EXCHANGES.replace("LONG", &"x".repeat(300)) + LETTERS), 4000);
    let cluster = Cluster::start(2, 2);
    let definitions = work.definitions();
    let definitions = definitions.each_ref().map(|(name, value)| (*name, value.as_str()));
    let job = cluster.submit(&[&work.path("job.yaml")], &definitions);
    cluster.wait_for(&job, "State      FINISHED");
    let (mut counts, mut records) = (BTreeMap::new(), std::collections::BTreeSet::new());
    for letter in work.all_letters().iter().filter(|letter| letter["operator"] != "in") {
        let text = |name: &str| letter[name].as_str().unwrap_or_default();
        let (_, row) = text("message").split_once("; refused as ").expect("the row");
        let n = serde_json::from_str::<serde_json::Value>(row).expect("JSON")["n"].as_i64().expect("n");
        let record = format!(r#"{{"n":{n},"ms":{}}}"#, n * 1000);
        assert_eq!((text("source"), text("original")), (&*work.path("input.jsonl"), &*record), "{letter}");
        assert_eq!(letter["position"], n + 1, "{letter}");
        assert!(!letter["event_time"].is_null(), "{letter}");
        *counts.entry(text("operator").to_owned()).or_insert(0) += 1;
        records.insert(record);
    }
    assert_eq!(format!("{counts:?}"), r#"{"out": 800, "sane": 800, "tens": 800}"#);

    let (first, second, third) = (work.path("first"), work.path("second"), work.path("third"));
    let said = succeed(work.command(&["dlq", "replay", "--to", &first]));
    assert!(said.contains("Replayed 400 to") && said.contains("Left out: 2,400 refused after"), "{said}");
    let said = succeed(work.command(&["dlq", "replay", "--rows", "--to", &second]));
    assert!(said.contains("1,200 whose record is replayed for another letter"), "{said}");
    let again = std::fs::read_to_string(&second).expect("the records");
    let mut again: Vec<&str> = again.lines().collect();
    again.sort_unstable();
    assert_eq!(again, Vec::from_iter(&records), "each record once, though two of its rows were refused");
    let said = succeed(work.command(&["dlq", "replay", "--rows", "--to", &third]));
    assert!(said.contains("Replayed nothing"), "{said}");
}

#[test]
fn budget_fails_the_job_and_names_what_spent_it() {
    let budget = "\ndead_letters: {budget: {share: 5%, then: fail}}\n";
    let work = Workspace::new(&format!("{JOB}{budget}"), 1000);
    let said = fail(work.command(&["local", "run"]));
    for part in ["error-budget-spent", "200 of the 1000 records", "100 bad-record-json in 'in'"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    let few = Workspace::new(&format!("{JOB}{budget}"), 40);
    succeed(few.command(&["local", "run"]));
}

/// Also in a job that goes on from a savepoint which knows nothing of the sink.
#[test]
fn a11_letters_are_there_once_though_workers_die() {
    let rows = 20_000;
    let work = Workspace::new(JOB, rows);
    let mut cluster = Cluster::start(2, 2);
    let definitions = work.definitions();
    let mut definitions: Vec<(&str, &str)> =
        definitions.iter().map(|(name, value)| (*name, value.as_str())).collect();
    definitions.push(("rate", "1000"));
    let (job, savepoints) = (work.path("job.yaml"), work.path("savepoints"));
    let first = cluster.submit(&[&job, "-p", "2"], &[&definitions[..], &[DROP_BAD_RECORDS]].concat());
    cluster.wait_for(&first, "State      RUNNING");
    std::thread::sleep(Duration::from_millis(700));
    let said = succeed(cluster.client(&["stop", "--savepointPath", &savepoints, &first]));
    let savepoint = said.split("Path: ").nth(1).expect("a savepoint").trim().to_owned();
    std::fs::write(&job, format!("{JOB}{LETTERS}")).expect("write the job");
    definitions.pop();
    definitions.push(("rate", "8000"));
    let second = cluster.submit(&["-s", &savepoint, &job, "-p", "3"], &definitions);
    for victim in 0..2 {
        std::thread::sleep(Duration::from_millis(800));
        cluster.workers[victim].kill();
        cluster.revive_workers(2);
    }
    cluster.wait_for(&second, "State      FINISHED");
    let letters = work.letters();
    let counts = || letters.values().flat_map(BTreeMap::values);
    assert!(counts().all(|count| *count == 1), "a letter is there twice: {letters:?}");
    // A source reads ahead: what it had met before the savepoint, the first job has counted and logged.
    let before = bad_records(&cluster.wait_for(&first, "State      FINISHED"));
    let found = counts().count();
    assert!(found > 1000, "only {found} letters after {before}");
    assert_eq!(before + found, rows / 5, "bad records of the first job, and letters of the second");
}

/// What `weir info` says of bad records.
fn bad_records(info: &str) -> usize {
    let line = info.lines().find(|line| line.starts_with("Records ")).expect("a line of counts");
    let words: Vec<&str> = line.split_whitespace().collect();
    words[words.len() - 2].replace(',', "").parse().expect("a number")
}

/// The records go back with their keys, and the marks that say so are in the topic of the letters.
#[test]
fn records_of_a_topic_go_back_to_it_once() {
    const JOB: &str = r#"
name: trucks
parameters: {input: null, output: null, brokers: null}
operators:
  - {uid: in, kind: kafka_source, brokers: "${brokers}", topic: in, end: latest, schema: [n BIGINT]}
  - {uid: out, kind: file_sink, input: in, path: "${output}/rows", format: json}
dead_letters: {kind: kafka_sink, brokers: "${brokers}", topic: dead}
"#;
    let broker = KafkaBroker::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        broker.create_topic("in", 2).await;
        broker.create_topic("dead", 1).await;
    });
    // Each quote takes two bytes in the letter.
    let long = "\"".repeat(600_000);
    broker.produce("in", &[(0, "a", Some("{\"n\":1}")), (1, "b", Some("{\"n\":")), (1, "c", Some(&long))]);
    let work = Workspace::new(JOB, 0);
    let brokers = broker.address().to_string();
    let run = |arguments: &[&str]| succeed(defining(work.command(arguments), &[("brokers", &brokers)]));
    run(&["local", "run"]);
    let dead = broker.settled("dead", 1);
    assert_eq!(dead[&0].len(), 2, "a letter that is too long for the topic comes with a part of its record");
    let said = run(&["dlq", "replay"]);
    assert!(said.contains("Replayed 1 to 'in'") && said.contains("only the beginning"), "{said}");
    let records = broker.settled("in", 2);
    assert_eq!(records[&1][2], ("b".to_owned(), "{\"n\":".to_owned()));
    assert!(run(&["dlq", "replay"]).contains("Replayed nothing"));
    assert!(run(&["dlq", "replay", "--again"]).contains("Replayed 1 to 'in'"));
    let listed = run(&["dlq", "list"]);
    assert!(listed.contains("2         1  bad-record-json  in"), "{listed}");
}

impl Workspace {
    fn submit_to(&self, cluster: &Cluster, more: &[(&str, &str)]) -> String {
        let definitions = self.definitions();
        let own = definitions.each_ref().map(|(name, value)| (*name, value.as_str()));
        cluster.submit(&[&self.path("job.yaml")], &[&own[..], more].concat())
    }
}

/// The count and code of each row of `weir dlq list`, for a job's id.
fn kept(cluster: &Cluster, job: &str) -> Vec<String> {
    let listed = succeed(cluster.client(&["dlq", "list", job]));
    let rows = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows = rows.filter(|words| words.get(2).is_some_and(|code| code.starts_with("bad-record")));
    rows.map(|words| format!("{} {}", words[0], words[2])).collect()
}

#[test]
fn letters_without_a_sink_outlive_their_job_and_its_coordinator() {
    let long = "x".repeat(300);
    let with_refusing_sink = format!(
        r#"{JOB}
  - {{uid: first, kind: filter, input: in, predicate: n < 2}}
  - {{uid: named, kind: project, input: first, columns: [n, "CASE n WHEN 0 THEN 'x' ELSE '{long}' END AS s"]}}
  - {{uid: parts, kind: file_sink, input: named, path: "${{output}}/parts", format: json, partition_by: [s]}}
"#
    );
    let (work, mut cluster) = (Workspace::new(&with_refusing_sink, 100), Cluster::start(1, 2));
    let job = work.submit_to(&cluster, &[DROP_BAD_RECORDS]);
    cluster.wait_for(&job, "FINISHED");
    cluster.restart_coordinator();
    assert!(cluster.wait_for(&job, "FINISHED").contains(&format!("weir dlq list {job}")));
    let all = ["10 bad-record-expression", "10 bad-record-json", "1 bad-record-partition"];
    assert_eq!(kept(&cluster, &job[..30]), all);

    let to = work.path("again.jsonl");
    assert!(fail(cluster.client(&["dlq", "replay", &job, "--to", &to])).contains("--again"));
    succeed(cluster.client(&["dlq", "replay", &job, "--to", &to, "--again"]));
    assert!(std::fs::read(to).expect("replayed").starts_with(b"truck 7\ntruck 17 K\xf6ln\ntruck 27\n"));

    let work = Workspace::new(JOB, 100);
    let without = work.submit_to(&cluster, &[DROP_BAD_RECORDS, ("dead-letters.keep.enabled", "false")]);
    cluster.wait_for(&without, "FINISHED");
    assert!(kept(&cluster, &without).is_empty());
}

#[test]
fn kept_letters_are_stored_before_a_checkpoint_passes_their_records() {
    let work = Workspace::new(&JOB.replace("format: json, rate", "watch: 1 s, format: json, rate"), 100);
    let mut cluster = Cluster::start(1, 2);
    let job = work.submit_to(&cluster, &[]);
    cluster.wait_for_records(&job, 90);
    succeed(cluster.client(&["checkpoint", &job]));
    cluster.workers[0].kill();
    assert_eq!(kept(&cluster, &job), ["10 bad-record-expression", "10 bad-record-json"]);
}

#[test]
fn fatal_first_bad_record_is_kept_and_no_row_behind_it_is_published() {
    let budget = "dead_letters: {budget: {share: 0%, min_bad_records: 1, then: fail}}";
    let stream = JOB.replace("format: json, rate", "watch: 1 s, format: json, rate") + budget;
    let (work, cluster) = (Workspace::new(&stream, 6), Cluster::start(1, 2));
    let job = work.submit_to(&cluster, &[]);
    let info = cluster.wait_for(&job, "FAILED");
    assert!(info.contains("'tens' met a bad record"), "{info}");
    assert_eq!(kept(&cluster, &job), ["1 bad-record-expression"]);
    assert!(files_below(Path::new(&work.path("out"))).is_empty());
}

#[test]
fn task_that_stores_its_letters_in_a_bucket_reports_its_failure_before_its_readers() {
    let across_workers = r#"
name: trucks
parameters: {input: null, output: null}
dead_letters: {budget: {share: 0%, min_bad_records: 1, then: fail}}
operators:
  - {uid: in, kind: file_source, path: "${input}*", watch: 100 ms, format: json, schema: [n BIGINT]}
  - {uid: out, kind: file_sink, input: in, path: "${output}", format: json, parallelism: 2}
"#;
    let (store, cluster) = (BrokenStore::start(), Cluster::start(2, 1));
    let settings = store.settings();
    let settings = Vec::from_iter(settings.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    // The two reports come from two processes, so a busy machine can swap them now and then.
    let was_first = (0..5).any(|_| {
        let work = Workspace::new(across_workers, 5);
        let job = work.submit_to(&cluster, &settings);
        cluster.wait_for_records(&job, 5);
        std::fs::write(work.path("next"), "truck\n").expect("written");
        std::fs::rename(work.path("next"), work.path("input.jsonl2")).expect("renamed");
        let info = cluster.wait_for(&job, "met a bad record");
        eventually("its letter is kept", || kept(&cluster, &job) == ["1 bad-record-json"]);
        !info.contains("exchange-lost")
    });
    assert!(was_first, "each job was restarted for a lost connection");
}

/// A script that sums a hundred orders into `out/totals.csv`. The amount in line 41 is no number.
fn total_of_orders(work: &Workspace, last_lines: &str, options: &str) -> std::process::Command {
    let order = |line| format!("{{\"amount\":{}}}\n", if line == 41 { "\"12,50\"" } else { "12.5" });
    let orders: String = (1..=100).map(order).collect();
    std::fs::write(work.path("input.jsonl"), orders + last_lines).expect("write the input");
    std::fs::create_dir_all(work.path("out")).expect("a directory for the results");
    let (input, output) = (work.path("input.jsonl"), work.path("out"));
    let script = format!(
        "CREATE TABLE orders (amount DECIMAL(10, 2))
         WITH ('connector' = 'filesystem', 'path' = '{input}', 'format' = 'json' {options});
         CREATE TABLE totals (n BIGINT, total DECIMAL(38, 2))
         WITH ('connector' = 'filesystem', 'path' = '{output}/totals.csv', 'format' = 'csv');
         CREATE TABLE letters (code STRING, original STRING)
         WITH ('connector' = 'filesystem', 'path' = '{output}/dead/letters.jsonl', 'format' = 'json');
         INSERT INTO totals SELECT COUNT(*), SUM(amount) FROM orders;"
    );
    command(&["sql", "-e", &script])
}

fn published_total(work: &Workspace) -> String {
    std::fs::read_to_string(work.path("out/totals.csv")).expect("the total is published")
}

#[test]
fn total_with_a_bad_amount_fails_and_each_remedy_sums_the_others() {
    let work = Workspace::new("", 0);
    let said = fail(total_of_orders(&work, "", ""));
    let remedies = ["'dead-letters.table'", "'dead-letters.budget.share' = '100%'"];
    for part in
        ["bad-record-json", "met a bad record at ", "input.jsonl:41", "'amount'"].iter().chain(&remedies)
    {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert!(files_below(Path::new(&work.path("out"))).is_empty());

    succeed(defining(total_of_orders(&work, "", ""), &[("dead-letters.table", "letters")]));
    assert_eq!(published_total(&work), "99,1237.50\n");
    let letter = serde_json::json!({"code": "bad-record-json", "original": r#"{"amount":"12,50"}"#});
    assert_eq!(work.all_letters(), [letter]);

    let work = Workspace::new("", 0);
    succeed(defining(total_of_orders(&work, "", ""), &[DROP_BAD_RECORDS]));
    assert_eq!(published_total(&work), "99,1237.50\n");
}

#[test]
fn source_that_ignores_parse_errors_nulls_a_bad_amount_and_skips_a_bad_line() {
    let work = Workspace::new("", 0);
    succeed(total_of_orders(&work, "no order\n", ", 'json.ignore-parse-errors' = 'true'"));
    assert_eq!(published_total(&work), "100,1237.50\n");
}

#[test]
fn row_that_a_sink_refuses_fails_a_job_that_ends_without_a_restart_and_is_kept() {
    let partitioned = r#"
name: trucks
parameters: {input: null, output: null}
config: {parallelism.default: 1}
operators:
  - {uid: in, kind: file_source, path: "${input}", format: json, schema: [n BIGINT, ms BIGINT]}
  - {uid: named, kind: project, input: in, columns: [n, "CASE n WHEN 3 THEN 'LONG' ELSE 'x' END AS name"]}
  - {uid: out, kind: file_sink, input: named, path: "${output}", format: json, partition_by: name}
"#;
    let work = Workspace::new(&partitioned.replace("LONG", &"x".repeat(300)), 6);
    let cluster = Cluster::start(1, 1);
    let job = work.submit_to(&cluster, &[]);
    let info = cluster.wait_for(&job, "State      FAILED");
    for part in ["bad-record-partition", "'out' met a bad record", "'dead_letters'"] {
        assert!(info.contains(part), "{part}: {info}");
    }
    assert!(!info.contains("Restarts"), "{info}");
    assert_eq!(kept(&cluster, &job), ["1 bad-record-partition"]);
    let is_hidden =
        |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'));
    assert!(files_below(Path::new(&work.path("out"))).iter().all(|path| is_hidden(path)));
}

/// Copies the files that appear beside the input.
const STREAM: &str = r#"
name: trucks
parameters: {input: null, output: null, type: BIGINT}
config: {execution.checkpointing.interval: 100 ms}
operators:
  - uid: in
    kind: file_source
    path: "${input}*"
    watch: 100 ms
    format: json
    schema: [n BIGINT, "ms ${type}"]
  - {uid: numbers, kind: project, input: in, columns: [n]}
  - {uid: out, kind: file_sink, input: numbers, path: "${output}", format: json}
"#;

impl Workspace {
    fn apply_to(&self, cluster: &Cluster, more: &[(&str, &str)]) {
        let definitions = self.definitions();
        let own = definitions.each_ref().map(|(name, value)| (*name, value.as_str()));
        let apply = cluster.client(&["apply", "-f", &self.path("job.yaml")]);
        succeed(defining(apply, &[&own[..], more].concat()));
    }

    fn add_input(&self, lines: &str) {
        std::fs::write(self.path("next"), lines).expect("written");
        std::fs::rename(self.path("next"), self.path("input.jsonl2")).expect("renamed");
    }

    fn published_rows(&self) -> usize {
        let is_shown =
            |path: &Path| path.file_name().is_some_and(|name| !name.to_string_lossy().starts_with('.'));
        let files = files_below(Path::new(&self.path("out"))).into_iter().filter(|path| is_shown(path));
        files.map(|path| std::fs::read_to_string(path).expect("a file").lines().count()).sum()
    }
}

#[test]
fn stream_stops_before_it_passes_a_changed_column_and_its_correction_reads_all() {
    let (work, cluster) = (Workspace::new(STREAM, 10), Cluster::start(1, 1));
    work.apply_to(&cluster, &[]);
    eventually("one bad record is passed", || work.published_rows() == 9);
    work.add_input(&"{\"n\":1,\"ms\":\"soon\"}\n".repeat(50));
    let info = cluster.wait_for("trucks", "all-records-rejected");
    assert!(info.contains("'in' rejected 50 of its last 50 records"), "{info}");
    cluster.wait_for("trucks", "FAILED");
    work.apply_to(&cluster, &[("type", "STRING")]);
    eventually("all rows arrive", || work.published_rows() == 59);

    let replayed = |name: &str, more: &[&str]| {
        let to = work.path(name);
        succeed(cluster.client(&[&["dlq", "replay", "trucks", "--again", "--to", &to], more].concat()));
        std::fs::read_to_string(to).expect("replayed")
    };
    assert_eq!(replayed("passed", &[]), "truck 7\n", "the others were read again");
    assert_eq!(replayed("all", &["--in-doubt"]).lines().count(), 51);
}

#[test]
fn budget_of_zero_spares_a_source_that_ignores_parse_errors() {
    let budget = "dead_letters: {budget: {share: 0%, min_bad_records: 1, then: fail}}";
    let job = STREAM.replace("    watch: 100 ms\n", "    convert: flink_or_null\n") + budget;
    let (work, cluster) = (Workspace::new(&job, 10), Cluster::start(1, 1));
    cluster.wait_for(&work.submit_to(&cluster, &[]), "FINISHED");
    assert_eq!(work.published_rows(), 9);
}

#[test]
fn stream_stops_when_its_letters_are_full_and_goes_on_with_a_larger_bound() {
    let (work, cluster) = (Workspace::new(STREAM, 1), Cluster::start(1, 1));
    work.apply_to(&cluster, &[("dead-letters.keep.max-bytes", "1048576")]);
    eventually("the first row arrives", || work.published_rows() == 1);
    let third_is_bad = format!("{}{}\n", "{\"n\":1}\n".repeat(2), "x".repeat(40_000));
    work.add_input(&third_is_bad.repeat(50));
    cluster.wait_for("trucks", "dead-letters-full");
    cluster.wait_for("trucks", "FAILED");
    work.apply_to(&cluster, &[]);
    eventually("all good rows arrive", || work.published_rows() == 101);
}

#[test]
fn late_rows_of_an_earlier_run_are_listed_and_replayed_by_the_name_of_the_job() {
    let firsts = "
  - {uid: times, kind: watermark, input: in, column: event_time, time: from_epoch_millis(ms)}
  - {uid: firsts, kind: first_by_key, input: times, key: [n]}
  - {uid: numbers, kind: project, input: firsts,";
    let job = STREAM.replace("\n  - {uid: numbers, kind: project, input: in,", firsts);
    let (work, cluster) = (Workspace::new(&job, 6), Cluster::start(1, 1));
    let first = work.submit_to(&cluster, &[]);
    eventually("the watermark has moved", || work.published_rows() > 1);
    work.add_input("{\"n\":77,\"ms\":0}\n");
    cluster.wait_for(&first, " 1 late");
    succeed(cluster.client(&["cancel", &first]));
    cluster.wait_for(&first, "CANCELED");
    let next = Workspace::new(STREAM, 1);
    next.submit_to(&cluster, &[]);

    let listed = succeed(cluster.client(&["dlq", "list", "trucks"]));
    assert!(listed.contains("late-row  firsts"), "{listed}");
    let to = work.path("again.jsonl");
    succeed(
        cluster.client(&["dlq", "replay", "trucks", "--code", "late-row", "--rows", "--again", "--to", &to]),
    );
    let again = std::fs::read_to_string(to).expect("replayed");
    assert!(again.lines().count() == 1 && again.contains("\"n\":77"), "{again}");
}
