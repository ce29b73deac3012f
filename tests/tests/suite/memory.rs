//! State that is several times as large as a worker's memory: the same results, in bounded memory.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use weir_launcher::wrapped;
use weir_tests::{Cluster, Process, TIMEOUT, command, defining, large_state, root, sorted_lines};

/// Runs a job, which must finish; the most memory it held, in MiB.
fn run_to_its_end(command: Command) -> u64 {
    run_within(command, Duration::MAX)
}

fn run_within(command: Command, patience: Duration) -> u64 {
    let (mut process, begun) = (Process::spawn(command), Instant::now());
    let mut most = 0;
    while !process.has_ended() {
        most = most.max(process.peak_memory_mib());
        assert!(begun.elapsed() < patience, "unfinished after {patience:?}, at {most} MiB");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(process.wait(), "the job finishes");
    most
}

/// Runs a job of the bench over so many events, of which three in fifty are auctions, each with an id of its
/// own. Gives what it sent into `sink`, the kind of a sink and its settings, and the most memory it held, in
/// MiB.
fn run_into(sink: &str, (name, definitions): (&str, &[(&str, &str)]), memory: &str) -> (Vec<String>, u64) {
    let directory = tempfile::tempdir().expect("a directory for the job");
    let job = directory.path().join("job.yaml");
    let file = root().join("bench/jobs").join(name);
    let text = std::fs::read_to_string(file).expect("the bench has the job");
    let out = directory.path().join("out");
    let sink = sink.replace("OUT", &out.display().to_string());
    std::fs::write(&job, text.replace("kind: blackhole", &sink)).expect("the job can be written");
    let summary = directory.path().join("summary.json");
    let (job, summary_path) = (job.display().to_string(), summary.display().to_string());
    let arguments = ["local", "run", &job, "-p", "2", "--memory", memory, "--summary", &summary_path];
    let most = run_to_its_end(defining(command(&arguments), definitions));
    let read = |path: &Path| std::fs::read_to_string(path).expect("it can be read");
    let mut sent: Vec<String> = match out.exists() {
        true => {
            let files = std::fs::read_dir(&out)
                .expect("it is a directory")
                .map(|file| file.expect("it is there").path());
            files
                .flat_map(|file| read(&file).lines().skip(1).map(str::to_owned).collect::<Vec<_>>())
                .collect()
        }
        false => read(&summary)
            .lines()
            .filter(|line| line.contains("\"hash_"))
            .map(|line| line.trim().into())
            .collect(),
    };
    assert!(!sent.is_empty(), "the sink tells what it got");
    sent.sort_unstable();
    (sent, most)
}

/// As [`run_into`], into a sink that tells totals.
fn run((name, events): (&str, &str), memory: &str) -> (Vec<String>, u64) {
    run_into("kind: hash", (name, &[("events", events)]), memory)
}

#[test]
#[ignore = "make test-long"]
fn windows_larger_than_memory_give_the_same_results_in_bounded_memory() {
    let job = ("keys_10m.yaml", "200000000");
    let (expected, in_memory) = run(job, "8GiB");
    let (found, on_disk) = run(job, "128MiB");
    assert_eq!(found, expected);
    assert!(on_disk < in_memory * 3 / 4, "{on_disk} MiB with 128 MiB of memory, {in_memory} MiB with plenty");
}

/// The promise of docs/operating/memory.md. Without checkpoints: with them an optimised build comes so near
/// to the limit that the larger code of a test build could pass it. `make bench ARGS=--memory` measures that.
#[test]
#[ignore = "make test-long"]
fn process_with_more_state_than_memory_stays_below_it_plus_64_mib() {
    let definitions = [("events", "200000000"), ("execution.checkpointing.interval", "0 s")];
    let job: (&str, &[_]) = ("keys_10m.yaml", &definitions);
    let (_, in_memory) = run_into("kind: hash", job, "8GiB");
    assert!(in_memory > 400, "the job needs only {in_memory} MiB, which shows nothing");
    let (_, on_disk) = run_into("kind: hash", job, "256MiB");
    assert!(on_disk < 256 + 64, "{on_disk} MiB with 256 MiB of memory, {in_memory} MiB with plenty");
}

/// A sixth of the rows are of keys that come again, when their first rows have long left memory, which holds
/// a tenth of them.
#[test]
#[ignore = "make test-long"]
fn first_rows_of_more_keys_than_memory_holds_are_the_same_in_bounded_memory() {
    let job: (&str, &[_]) = ("first_again.yaml", &[("events", "200000000"), ("keys", "10000000")]);
    let (expected, in_memory) = run_into("kind: hash", job, "8GiB");
    let (found, on_disk) = run_into("kind: hash", job, "128MiB");
    assert_eq!(found, expected);
    assert!(on_disk < in_memory * 2 / 3, "{on_disk} MiB with 128 MiB of memory, {in_memory} MiB with plenty");
}

/// Each key has two rows, of which the second, which comes when the first has long left memory, is often the
/// smaller one.
#[test]
#[ignore = "make test-long"]
fn newest_rows_of_more_keys_than_memory_holds_are_the_same() {
    let sink = "kind: file_sink, path: OUT, format: csv, upsert_key: [k]";
    let job: (&str, &[_]) = ("last_again.yaml", &[("events", "66000000"), ("keys", "2000000")]);
    let (expected, _) = run_into(sink, job, "8GiB");
    let (found, _) = run_into(sink, job, "128MiB");
    assert_eq!(expected.len(), 40_000, "one key in fifty");
    assert!(found == expected, "{} rows, {} expected, or others", found.len(), expected.len());
}

/// Windows of millions of keys; a row of 61 comes when its window was emitted and has left memory. One result
/// of 509 is kept, as its last version: how often one is sent again depends on how rows come in batches.
/// Without checkpoints, which need memory of their own while they are written.
const LATE: &str = r#"
name: late rows
parameters: {output: null}
config: {execution.checkpointing.interval: 0 s}
operators:
  - {uid: auctions, kind: nexmark, table: auction, events: 150000000}
  - uid: keys
    kind: project
    input: auctions
    columns:
      - (id * 7919) % 2500000 AS k
      - CASE WHEN id % 61 = 0 THEN dateTime - INTERVAL '12 minutes' ELSE dateTime END AS at
  - {uid: times, kind: watermark, input: keys, column: at, max_out_of_orderness: 4 s}
  - uid: counts
    kind: window
    input: times
    key: [k]
    window: {type: tumble, size: 8 min}
    allowed_lateness: 1 d
    aggregates: ["count(*) AS n", "max(at) AS latest"]
  - {uid: some, kind: filter, input: counts, predicate: k % 509 = 0}
  - {uid: out, kind: file_sink, input: some, path: "${output}", format: csv, upsert_key: [k, window_start]}
"#;

/// The last results of `LATE`, sorted, and the most memory it took, in MiB.
fn run_late(memory: &str) -> (Vec<String>, u64) {
    let directory = tempfile::tempdir().expect("a directory for the job");
    let (job, output) = (directory.path().join("job.yaml"), directory.path().join("results.csv"));
    std::fs::write(&job, LATE).expect("the job can be written");
    let (job, results) = (job.display().to_string(), output.display().to_string());
    let command = command(&["local", "run", &job, "-p", "2", "--memory", memory]);
    let most = run_to_its_end(defining(command, &[("output", &results)]));
    (sorted_lines(&output), most)
}

#[test]
#[ignore = "make test-long"]
fn late_rows_update_windows_larger_than_memory() {
    let (expected, in_memory) = run_late("8GiB");
    let (found, on_disk) = run_late("128MiB");
    assert!(expected.len() > 10_000, "{} results", expected.len());
    assert_eq!(found, expected);
    assert!(on_disk < in_memory * 3 / 4, "{on_disk} MiB with 128 MiB of memory, {in_memory} MiB with plenty");
}

/// Runs a query over the ids of `a` and the one id of `b`, first with `control` and then with `case` in place
/// of `@`. Both have as much state, so the case must need about as much time and memory.
fn assert_like_its_control(query: &str, row_count: u64, [control, case]: [&str; 2]) {
    let ids = "(id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '0', \
               'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' =";
    let script = format!(
        "SET 'execution.checkpointing.interval' = '0';
         CREATE TABLE a {ids} '{row_count}'); CREATE TABLE b {ids} '1');
         CREATE TABLE o (p STRING, n BIGINT) WITH ('connector' = 'blackhole'); {query}"
    );
    let with =
        |value: &str| command(&["sql", "-p", "1", "--memory", "128MiB", "-e", &script.replace('@', value)]);
    let begun = Instant::now();
    let control_mib = run_to_its_end(with(control));
    let mib = run_within(with(case), 3 * begun.elapsed() + Duration::from_secs(20));
    assert!(mib < control_mib + 64, "{mib} MiB, and {control_mib} MiB for the control");
}

const WITHOUT_MATCH: &str =
    "x LEFT JOIN (SELECT CONCAT('none', CAST(id AS STRING)) AS k, id FROM b) y ON x.k = y.k";

#[test]
#[ignore = "make test-long"]
fn join_with_a_ttl_spills_its_keys_like_one_without() {
    let query = format!(
        "SET 'table.exec.state.ttl' = '@'; INSERT INTO o SELECT x.p, y.id FROM
         (SELECT LPAD(CAST(id AS STRING), 100, 'k') AS k, CAST(id AS STRING) AS p FROM a) {WITHOUT_MATCH}"
    );
    assert_like_its_control(&query, 1_500_000, ["0", "1 d"]);
}

#[test]
#[ignore = "make test-long"]
fn one_key_of_a_join_can_be_larger_than_memory() {
    let query = format!(
        "INSERT INTO o SELECT x.p, y.id FROM
         (SELECT CAST(id / @ AS STRING) AS k, RPAD(CAST(id AS STRING), 400, 'x') AS p FROM a) {WITHOUT_MATCH}"
    );
    assert_like_its_control(&query, 600_000, ["1", "100000000"]);
}

#[test]
#[ignore = "make test-long"]
fn distinct_values_of_one_group_can_be_larger_than_memory() {
    let query = "INSERT INTO o
                 SELECT CAST(id / @ AS STRING), COUNT(DISTINCT LPAD(CAST(id AS STRING), 100, 'u'))
                 FROM a GROUP BY id / @";
    assert_like_its_control(query, 2_000_000, ["10", "100000000"]);
}

/// Starts the only worker, again if it runs, where the files of its control group name this limit. Nothing
/// enforces that.
fn start_limited_worker(cluster: &mut Cluster, limit_mib: u64) {
    let script = r#"root=/sys/fs/cgroup && mount -t tmpfs weir $root && mkdir $root/memory &&
        echo "$0" | tee $root/memory.max > $root/memory/memory.limit_in_bytes && exec "$@""#;
    let limit = (limit_mib << 20).to_string();
    let words = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, &limit];
    cluster.weir = wrapped(&words, &command(&[]));
    cluster.start_worker(0, 2).expect("the worker starts");
}

/// Two lists of 70 MB each. The filter passes one that has each of its rows once.
const LISTS: &str = r#"
name: lists
config: {execution.checkpointing.interval: 2 s}
operators:
  - uid: ids
    kind: datagen
    rate: 10000
    schema: [id BIGINT]
    fields: {id: {kind: sequence, start: 0, end: 139999}}
  - uid: rows
    kind: project
    input: ids
    columns: [id, id % 2 AS k, "rpad(CAST(id AS STRING), 1000, 'x') AS pad"]
  - uid: lists
    kind: group_aggregate
    input: rows
    changes: full
    key: [k]
    aggregates: ["collect(pad) AS pads", "sum(id / 2) AS total"]
  - {uid: right, kind: filter, input: lists, predicate: cardinality(pads) = 70000 AND total = 2449965000}
  - {uid: keys, kind: project, input: right, columns: [k]}
  - {uid: out, kind: hash, input: keys}
"#;

const TICKS: &str = "
name: ticks
operators:
  - {uid: ids, kind: datagen, rate: 10, schema: [id BIGINT]}
  - {uid: out, kind: blackhole, input: ids}
";

#[test]
#[ignore = "make test-long"]
fn job_that_outgrows_its_container_fails_alone_and_ends_right_in_a_larger_one() {
    let mut cluster = Cluster::start(0, 2);
    start_limited_worker(&mut cluster, 512);
    let [lists_file, ticks_file] = [("lists.yaml", LISTS), ("ticks.yaml", TICKS)].map(|(name, text)| {
        let file = cluster.layout.directory.join(name);
        std::fs::write(&file, text).expect("the directory is ours");
        file.display().to_string()
    });
    let ticks = cluster.submit(&[&ticks_file], &[]);
    let lists = cluster.submit(&[&lists_file], &[]);
    cluster.wait_for(&lists, "gave up after state-memory in `lists");
    let peak_mib = cluster.workers[0].peak_memory_mib();
    assert!(peak_mib < 512, "it would have been killed at {peak_mib} MiB");
    let events = cluster.user().run(&["events", &ticks]).expect("it has events");
    assert!(!events.contains("failure"), "{events}");
    let checkpoint = cluster.checkpoint_of_ended(&lists);
    start_limited_worker(&mut cluster, 2048);
    let again = cluster.submit(&[&lists_file, "-s", &checkpoint], &[]);
    let has_ended = |info: &str| info.contains("State      FINISHED");
    let info = cluster.user().until(&again, Instant::now() + TIMEOUT, has_ended).expect("it ends");
    assert_eq!(large_state::right_key_count(&info), 2, "{info}");
}
