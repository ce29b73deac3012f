//! `INSERT OVERWRITE` of Delta tables and files, and `make logistics`, which repairs history with it.

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use weir_testkit::reserved_address;
use weir_tests::{Cluster, ClusterOptions, command, eventually, fail, files_below, query_delta, succeed};

fn script(table: &Path, statement: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE t (d DATE, n BIGINT) PARTITIONED BY (d)
           WITH ('connector' = 'delta', 'table-path' = '{}');
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '3000');
         {statement}",
        table.display()
    )
}

const DECIDED: &str = r#"
name: decided
parameters: {at: null}
operators:
  - {uid: rows, kind: file_source, path: "${at}/rows.jsonl", schema: [n BIGINT]}
  - {uid: changes, kind: file_source, path: "${at}/rules.txt", format: raw, schema: [rule STRING]}
  - {uid: decide, kind: rules, inputs: [rows, changes]}
  - {uid: out, kind: file_sink, input: decide, path: "${at}/out", format: json, overwrite: true}
"#;

#[test]
fn job_that_overwrites_files_reads_its_rules_first_without_a_checkpoint() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path().display().to_string();
    let rule = r#"{"id": "large", "when": "n > 1", "action": "block"}"#;
    for (name, text) in [("job.yaml", DECIDED), ("rows.jsonl", r#"{"n": 2}"#), ("rules.txt", rule)] {
        std::fs::write(format!("{at}/{name}"), format!("{text}\n")).expect("the directory is ours");
    }
    let cluster = Cluster::start(1, 4);
    let job = cluster.submit(&[&format!("{at}/job.yaml")], &[("at", &at)]);
    let info = cluster.wait_for(&job, "FINISHED");
    assert_eq!(weir_tests::crash::count(&info, "Checkpoints"), 0, "{info}");
    let parts = files_below(&directory.path().join("out"));
    let rows: String = parts.iter().filter_map(|part| std::fs::read_to_string(part).ok()).collect();
    assert!(rows.contains(r#""action":"block""#), "{rows}");
}

#[test]
#[ignore = "make test-long"]
fn overwrite_is_one_commit_of_its_whole_input_or_none() {
    let lake = tempfile::tempdir().expect("a directory");
    let table = lake.path().join("t");
    let run = |statement: &str| succeed(command(&["sql", "-e", &script(&table, statement)]));
    let submit = |cluster: &Cluster, statement: &str| {
        let said = succeed(cluster.client(&["sql", "-d", "-p", "2", "-e", &script(&table, statement)]));
        said.split_whitespace().last().expect("the job's id").to_owned()
    };
    let sums = || query_delta(&table, "SELECT d, count(*), sum(n) FROM t GROUP BY d ORDER BY d");
    let overwrite = "INSERT OVERWRITE t PARTITION (d = '2026-03-01') SELECT n FROM numbers";
    run("INSERT INTO t VALUES (DATE '2026-03-01', 1), (DATE '2026-03-02', 2)");

    // A row arrives while the job waits for slots.
    let mut cluster = Cluster::with(0, 4, ClusterOptions::patient());
    let job = submit(&cluster, &format!("{overwrite} /*+ OPTIONS('fields.n.end' = '2') */"));
    run("INSERT INTO t VALUES (DATE '2026-03-01', 3)");
    cluster.add_worker(4);
    cluster.wait_for(&job, "version 2 has changed rows of the partition (d = '2026-03-01')");

    let job = submit(&cluster, &format!("{overwrite} /*+ OPTIONS('fields.n.end' = '1000000000') */"));
    cluster.wait_for_checkpoint(&job);
    let savepoints = lake.path().join("savepoints").display().to_string();
    for stop in [&["stop", &job][..], &["stop", &job, "--savepointPath", &savepoints]] {
        assert!(fail(cluster.client(stop)).contains("would replace rows with a part of its input"));
    }
    succeed(cluster.client(&["cancel", &job]));
    cluster.wait_for(&job, "CANCELED");
    assert_eq!(sums(), "2026-03-01|2|4\n2026-03-02|1|2");

    let file_count = files_below(&table).len();
    let job = submit(&cluster, overwrite);
    eventually("files are stored", || files_below(&table).len() > file_count + 1);
    cluster.workers[0].signal(Signal::SIGKILL);
    cluster.add_worker(4);
    cluster.wait_for(&job, "FINISHED");
    assert_eq!(sums(), "2026-03-01|3000|4501500\n2026-03-02|1|2");
    assert_eq!(files_below(&table.join("_delta_log")).iter().filter(|file| is_commit(file)).count(), 4);

    // A table is replaced by the final rows of a query over itself, and a named partition by none.
    run("INSERT OVERWRITE t SELECT d, COUNT(*) FROM t GROUP BY d;
         INSERT OVERWRITE t PARTITION (d = DATE '2026-03-02') SELECT n FROM t WHERE n < 0");
    assert_eq!(sums(), "2026-03-01|1|3000");

    // A bad record would be missing, so it fails the job unless that has a budget of its own.
    let lossy = "INSERT OVERWRITE t PARTITION (d = '2026-03-01')
                 SELECT CAST('x' || CAST(n AS STRING) AS BIGINT) FROM t";
    let said = fail(command(&["sql", "-e", &script(&table, lossy)]));
    assert!(said.contains("bad-record-expression"), "{said}");
    assert_eq!(sums(), "2026-03-01|1|3000");
    run(&format!("SET 'dead-letters.budget.share' = '100%'; {lossy}"));
    assert_eq!(sums(), "");

    let endless = lake.path().join("endless.yaml");
    let path = table.display();
    let operators = format!(
        "name: endless
operators:
- {{uid: in, kind: delta_source, table_path: '{path}', mode: streaming, schema: [d DATE, n BIGINT]}}
- {{uid: out, kind: delta_sink, input: in, table_path: '{path}', overwrite: true}}"
    );
    std::fs::write(&endless, operators).expect("writes");
    assert!(fail(cluster.client(&["run", &endless.display().to_string()])).contains("it never ends"));
}

fn is_commit(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json")
}

#[test]
#[ignore = "make test-long"]
fn logistics_ends_with_a_good_verdict_and_without_its_overwrite_with_a_bad_one() {
    let runs =
        [(None, 0, "Everything is as it must be"), (Some("--skip-overwrite"), 1, "Wrong: daily_costs")];
    for (option, code, verdict) in runs {
        let target = tempfile::tempdir().expect("a directory");
        // It has deadlines of its own, and stops its processes only if it is not killed.
        let output = Command::new(weir_tests::root().join("scripts/logistics"))
            .args(option)
            .env("WEIR", weir_tests::weir())
            .env("CARGO_TARGET_DIR", target.path())
            .env("POSTGRES_PORT", reserved_address().port().to_string())
            .output()
            .expect("starts");
        let [errors, said] = [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.code() == Some(code) && said.trim_end().ends_with(verdict), "{said}{errors}");
    }
}

#[test]
fn files_are_replaced_only_when_the_whole_job_has_succeeded() {
    let root = tempfile::tempdir().expect("a directory");
    let script = |statement: &str| {
        format!(
            "SET 'execution.checkpointing.interval' = '50 ms';
             CREATE TABLE t (n BIGINT, p STRING) PARTITIONED BY (p)
               WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
             CREATE TABLE endless (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100',
               'number-of-rows' = '1000000000');
             CREATE TABLE nowhere (n BIGINT) WITH ('connector' = 'blackhole');
             {statement}",
            root.path().display()
        )
    };
    let shown = || {
        let is_part = |file: &&std::path::PathBuf| file.extension().is_some_and(|ending| ending == "csv");
        let read = |file| std::fs::read_to_string(file).expect("reads");
        let texts: String = files_below(root.path()).iter().filter(is_part).map(read).collect();
        let mut numbers = Vec::from_iter(texts.lines());
        numbers.sort_unstable();
        numbers.join(" ")
    };
    let mut cluster = Cluster::with(2, 1, ClusterOptions::patient());
    let sql = |statement: &str| cluster.client(&["sql", "-p", "2", "-e", &script(statement)]);
    succeed(sql("INSERT INTO t VALUES (1, 'a'), (2, 'a'), (4, 'b');
                 INSERT OVERWRITE t SELECT SUM(n), p FROM t WHERE p = 'a' GROUP BY p;
                 INSERT OVERWRITE t PARTITION (p = 'b') SELECT n FROM t WHERE n < 0"));
    assert_eq!(shown(), "3 4");

    fail(sql("INSERT OVERWRITE t SELECT 12 / (n - 4), p FROM t"));
    assert_eq!(shown(), "3 4");

    // The overwrite has all its rows at once, and the rest of its job goes on.
    let set = script(
        "EXECUTE STATEMENT SET BEGIN
         INSERT OVERWRITE t VALUES (9, 'a'); INSERT INTO nowhere SELECT n FROM endless; END",
    );
    let said = succeed(cluster.client(&["sql", "-d", "-e", &set]));
    let job = said.split_whitespace().last().expect("the job's id");
    let savepoints = tempfile::tempdir().expect("a directory");
    let savepoint = ["savepoint", job, savepoints.path().to_str().expect("UTF-8")];
    eventually("the job runs", || fail(cluster.client(&savepoint)).contains("takes no checkpoints"));
    fail(sql("INSERT OVERWRITE t VALUES (8, 'a')"));
    succeed(cluster.client(&["cancel", job]));
    cluster.wait_for(job, "CANCELED");
    assert_eq!(shown(), "3 4");

    // A worker dies, and its rows are written again.
    let file_count = files_below(root.path()).len();
    let counted = script(
        "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '100', 'fields.n.end' = '199');
         INSERT OVERWRITE t SELECT n, 'a' FROM numbers",
    );
    let said = succeed(cluster.client(&["sql", "-d", "-p", "2", "-e", &counted]));
    eventually("parts are begun", || files_below(root.path()).len() > file_count);
    cluster.workers[0].signal(Signal::SIGKILL);
    cluster.add_worker(1);
    cluster.wait_for(said.split_whitespace().last().expect("the job's id"), "FINISHED");
    assert_eq!(shown(), String::from_iter((100..200).map(|n| format!("{n} "))) + "4");
}
