//! Hidden output that a savepoint needs, with real processes: it survives restarts, cancels and other jobs
//! until the user disposes of the savepoint. And no two sinks write to the same file.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use weir_tests::{Cluster, Process, TIMEOUT, command, defining, fail, files_below, succeed};

const JOB: &str = r#"
name: numbers
parameters: {input: null, output: null, rate: 0}
config: {execution.checkpointing.interval: 0 s}
operators:
  - {uid: src, kind: file_source, path: "${input}", format: json, rate: "${rate}", schema: [id INT]}
  - {uid: out, kind: file_sink, input: src, path: "${output}", format: csv, header: false}
"#;
const ROWS: usize = 4_000;
/// Rows per second of a job that must not end under its test.
const SLOWLY: &str = "80";

struct Numbers {
    directory: tempfile::TempDir,
    file: String,
    input: String,
}

fn numbers() -> Numbers {
    let directory = tempfile::tempdir().expect("a directory for the job");
    let at = |name: &str| directory.path().join(name).display().to_string();
    let (file, input) = (at("job.yaml"), at("input.jsonl"));
    std::fs::write(&file, JOB).expect("write the job");
    let rows: String = (0..ROWS).map(|id| format!("{{\"id\":{id}}}\n")).collect();
    std::fs::write(&input, rows).expect("write the input");
    Numbers { directory, file, input }
}

impl Numbers {
    fn at(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn submit(&self, cluster: &Cluster, output: &str, (rate, more): (&str, &[&str])) -> String {
        let parallelism: &[&str] = if more.contains(&"-p") { &[] } else { &["-p", "1"] };
        let arguments = [&[self.file.as_str()], parallelism, more].concat();
        cluster.submit(&arguments, &[("input", &self.input), ("output", output), ("rate", rate)])
    }
}

/// All rows that readers see, sorted.
fn rows(output: &Path) -> Vec<usize> {
    let files = if output.is_file() { vec![output.to_path_buf()] } else { files_below(output) };
    let is_seen = |path: &&PathBuf| !is_hidden(path);
    let text = |path: &PathBuf| std::fs::read_to_string(path).expect("read the output");
    let mut rows: Vec<usize> = files
        .iter()
        .filter(is_seen)
        .flat_map(|path| text(path).lines().map(|id| id.parse().expect("a number")).collect::<Vec<_>>())
        .collect();
    rows.sort_unstable();
    rows
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.'))
}

fn hidden(directory: &str) -> Vec<PathBuf> {
    files_below(Path::new(directory)).into_iter().filter(|path| is_hidden(path)).collect()
}

/// The path that a client prints when a savepoint is complete.
fn path_of(answer: &str) -> String {
    let path = answer.lines().find_map(|line| line.strip_prefix("Savepoint completed. Path: "));
    path.unwrap_or_else(|| panic!("no path in:\n{answer}")).to_owned()
}

/// The job went back to a checkpoint that did not know the parts of the savepoint, and swept them away.
#[test]
fn savepoint_outlives_a_restart_from_an_older_checkpoint() {
    for output in ["out", "out/all.csv"] {
        let (mut cluster, job) = (Cluster::start(1, 2), numbers());
        let place = job.at(output);
        let id = job.submit(&cluster, &place, (SLOWLY, &[]));
        cluster.wait_for(&id, "RUNNING");
        std::thread::sleep(Duration::from_millis(500));
        succeed(cluster.client(&["checkpoint", &id]));
        std::thread::sleep(Duration::from_millis(500));
        let savepoint = path_of(&succeed(cluster.client(&["savepoint", &id, &job.at("sp")])));
        cluster.workers[0].signal(Signal::SIGKILL);
        cluster.add_worker(2);
        cluster.wait_for(&id, "Restarts   1");
        cluster.wait_for(&id, "RUNNING");
        succeed(cluster.client(&["cancel", &id]));
        cluster.wait_for(&id, "CANCELED");
        let next = job.submit(&cluster, &place, ("0", &["-s", &savepoint]));
        cluster.wait_for(&next, "FINISHED");
        assert_eq!(rows(Path::new(&place)), (0..ROWS).collect::<Vec<_>>(), "{output}");
        succeed(cluster.client(&["savepoint", "--dispose", &savepoint]));
        assert_eq!(files_below(Path::new(&job.at("sp"))), Vec::<PathBuf>::new(), "the savepoint is gone");
        let error = fail(cluster.client(&["savepoint", "--dispose", &savepoint]));
        assert!(error.contains("checkpoint-not-found"), "{error}");
    }
}

#[test]
fn start_behind_published_output_needs_consent() {
    let (cluster, job) = (Cluster::start(1, 2), numbers());
    let place = job.at("out");
    let id = job.submit(&cluster, &place, (SLOWLY, &[]));
    cluster.wait_for_records(&id, 1);
    let savepoint = path_of(&succeed(cluster.client(&["savepoint", &id, &job.at("sp")])));
    let published = || {
        succeed(cluster.client(&["checkpoint", &id]));
        rows(Path::new(&place)).len()
    };
    let first = published();
    weir_tests::eventually("later rows are published", || published() > first);
    succeed(cluster.client(&["cancel", &id]));
    cluster.wait_for(&id, "CANCELED");
    let check = |output: &str| {
        let command = cluster.client(&["run", "--check", &job.file, "-s", &savepoint]);
        defining(command, &[("input", job.input.as_str()), ("output", output)])
    };
    let start = cluster.client(&["run", "-d", &job.file, "-s", &savepoint]);
    let refusal = fail(defining(start, &[("input", job.input.as_str()), ("output", place.as_str())]));
    assert!(refusal.contains("--allow-duplicates"), "{refusal}");
    succeed(check(&job.at("elsewhere")));

    let next = job.submit(&cluster, &place, ("0", &["-s", &savepoint, "--allow-duplicates"]));
    cluster.wait_for(&next, "FINISHED");
    let mut all = rows(Path::new(&place));
    all.dedup();
    assert_eq!(all, (0..ROWS).collect::<Vec<_>>());
}

/// The job restarted for ever, because it looked for the parts of the file at the new path.
#[test]
fn savepoint_goes_on_in_another_file() {
    let (cluster, job) = (Cluster::start(1, 2), numbers());
    let [one, two] = ["one/all.csv", "two/all.csv"].map(|name| job.at(name));
    let id = job.submit(&cluster, &one, (SLOWLY, &[]));
    cluster.wait_for_records(&id, 50);
    let savepoint = path_of(&succeed(cluster.client(&["stop", "--savepointPath", &job.at("sp"), &id])));
    cluster.wait_for(&id, "FINISHED");
    let next = job.submit(&cluster, &two, ("0", &["-s", &savepoint]));
    cluster.wait_for(&next, "FINISHED");
    assert_eq!(rows(Path::new(&two)), (0..ROWS).collect::<Vec<_>>());
    assert!(rows(Path::new(&one)).len() < ROWS);
    // A job that cannot restore the state is refused with a reason.
    let arguments = ["run", &job.file, "-s", &savepoint];
    let definitions = [("input", job.input.as_str()), ("output", &job.at("two/all.csv.gz"))];
    let error = fail(defining(cluster.client(&arguments), &definitions));
    assert!(error.contains("sink-state") || error.contains("cannot go on"), "{error}");
    let stranger = Path::new(savepoint.trim_start_matches("file://")).join("data/stranger");
    std::fs::create_dir_all(stranger.with_file_name("")).expect("creates");
    std::fs::write(&stranger, "x").expect("writes");
    succeed(cluster.client(&["savepoint", "--dispose", &savepoint]));
    assert!(stranger.exists(), "the manifest does not name it");
    assert_eq!(
        (hidden(&job.at("one")), hidden(&job.at("two"))),
        (vec![], vec![]),
        "only the savepoint needed them"
    );
}

/// After a stop with --drain the first operator of each chain has a table for the end of its input. At
/// another parallelism some of these operators are in the middle of a chain, and the job could not be
/// restored.
#[test]
fn drained_savepoint_is_restored_with_other_chains() {
    let (cluster, job) = (Cluster::start(1, 4), numbers());
    let keyed = JOB.replace("input: src, path", "input: last, upsert_key: [id], path").replace(
        "  - {uid: out",
        "  - {uid: last, kind: last_by_key, input: src, key: [id], order_by: id}\n  - {uid: out",
    );
    std::fs::write(&job.file, keyed).expect("write the job");
    let [one, two] = ["one", "two"].map(|name| job.at(name));
    let id = job.submit(&cluster, &one, (SLOWLY, &["-p", "4"]));
    cluster.wait_for_records(&id, 50);
    let stop = ["stop", "--drain", "--savepointPath", &job.at("sp"), &id];
    let savepoint = path_of(&succeed(cluster.client(&stop)));
    cluster.wait_for(&id, "FINISHED");
    let next = job.submit(&cluster, &two, ("0", &["-s", &savepoint, "-p", "1"]));
    cluster.wait_for(&next, "FINISHED");
    assert_eq!(rows(Path::new(&two)), (0..ROWS).collect::<Vec<_>>());
}

#[test]
fn no_two_sinks_write_one_file() {
    let (cluster, job) = (Cluster::start(1, 2), numbers());
    let place = job.at("out/all.csv");
    let id = job.submit(&cluster, &place, ("10", &[]));
    cluster.wait_for(&id, "RUNNING");
    let spelled_otherwise = job.at("out/../out/./all.csv");
    let definitions = [("input", job.input.as_str()), ("output", &spelled_otherwise)];
    let error = fail(defining(cluster.client(&["run", &job.file]), &definitions));
    assert!(error.contains(&id) && error.contains("numbers") && error.contains("operator 'out'"), "{error}");
    succeed(cluster.client(&["cancel", &id]));
    cluster.wait_for(&id, "CANCELED");
    let next = job.submit(&cluster, &spelled_otherwise, ("0", &[]));
    cluster.wait_for(&next, "FINISHED");
    // Within one job.
    let two = JOB.replace(
        "  - {uid: out,",
        "  - {uid: more, kind: file_sink, input: src, path: \"${output}\"}\n  - {uid: out,",
    );
    std::fs::write(&job.file, two).expect("write the job");
    let error = fail(defining(cluster.client(&["run", &job.file]), &definitions));
    assert!(error.contains("written by sink 'more' too"), "{error}");
}

#[test]
fn local_run_that_is_ended_by_a_signal_leaves_no_hidden_file() {
    for (output, signal) in [("out", Signal::SIGTERM), ("out/all.csv", Signal::SIGINT)] {
        let job = numbers();
        let text = JOB.replace("interval: 0 s", "interval: 100 ms");
        std::fs::write(&job.file, text).expect("write the job");
        let place = job.at(output);
        let definitions = [("input", job.input.as_str()), ("output", &place), ("rate", SLOWLY)];
        let mut running =
            Process::spawn(defining(command(&["local", "run", &job.file, "-p", "1"]), &definitions));
        let started = Instant::now();
        while hidden(&job.at("out")).len() + rows(Path::new(&place)).len() < 2 {
            assert!(started.elapsed() < TIMEOUT, "the job writes nothing");
            std::thread::sleep(Duration::from_millis(20));
        }
        running.signal(signal);
        assert!(!running.wait(), "it did not come to its end");
        assert_eq!(hidden(&job.at("out")), Vec::<PathBuf>::new(), "{output}");
    }
}

/// An operator that has ended has no state, and gave the result of no rows when it ended again.
#[test]
fn total_of_an_input_that_has_ended_stays_after_a_restore() {
    const JOB: &str = "
        name: total
        parameters: {output: null, rate: null}
        operators:
          - {uid: few, kind: datagen, schema: [n BIGINT], rows: 3, rate: 0}
          - {uid: total, kind: group_aggregate, input: few, aggregates: ['count(*) AS n'], emit_empty: true}
          - {uid: last, kind: final_rows, input: total}
          - {uid: many, kind: datagen, schema: [n BIGINT], rows: 1000, rate: '${rate}'}
          - {uid: out, kind: file_sink, input: last, path: '${output}', format: csv}
          - {uid: away, kind: blackhole, input: many}";
    let (cluster, directory) = (Cluster::start(1, 4), tempfile::tempdir().expect("a directory"));
    let [job, output, savepoints] =
        ["job.yaml", "out", "sp"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&job, JOB).expect("write the job");
    let totals = || {
        let files = weir_tests::files_below(Path::new(&output)).into_iter();
        let published = files.filter(|file| file.extension().is_some_and(|ending| ending == "csv"));
        let lines = published.flat_map(|file| weir_tests::sorted_lines(&file));
        lines.filter(|line| line != "n").collect::<Vec<_>>()
    };
    let interval = ("execution.checkpointing.interval", "100 ms");
    let id = cluster.submit(&[&job], &[("output", &output), ("rate", "1"), interval]);
    weir_tests::eventually("the total is published", || totals() == ["3"]);
    let savepoint = path_of(&succeed(cluster.client(&["stop", "--savepointPath", &savepoints, &id])));
    cluster.wait_for(&id, "FINISHED");
    let next = cluster.submit(&[&job, "-s", &savepoint], &[("output", &output), ("rate", "0")]);
    cluster.wait_for(&next, "FINISHED");
    assert_eq!(totals(), ["3"]);
}
