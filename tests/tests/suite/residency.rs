//! Clusters with a residency list. What is outside of it is a port of the test, which nothing may connect to.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "real processes use real ports")]

use std::net::TcpListener;
use std::process::Command;

use serde_json::json;
use weir_testkit::S3Server;
use weir_testkit::iceberg_catalog::IcebergCatalog;
use weir_testkit::python::output_of;
use weir_testkit::s3_server::{BUCKET, credentials};
use weir_tests::{
    Cluster, ClusterOptions, eventually, fail, files_below, root, run, sorted_lines, succeed, until_logged,
};

const ROWS: &str = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '50',
    'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000');";
const NOWHERE: &str = "'connector' = 'blackhole'";

struct Site {
    cluster: Cluster,
    outside: TcpListener,
}

impl Site {
    fn start(list: &str) -> Site {
        Site::with(list, credentials("test", "test-secret"))
    }

    fn with(list: &str, environment: Vec<(String, String)>) -> Site {
        let coordinator_arguments = vec![format!("--residency={list}"), "--allow-python".to_owned()];
        let options = ClusterOptions { coordinator_arguments, environment, ..ClusterOptions::patient() };
        let outside = TcpListener::bind("127.0.0.1:0").expect("a free port");
        outside.set_nonblocking(true).expect("it is open");
        Site { cluster: Cluster::with(1, 4, options), outside }
    }

    fn filled(&self, text: &str) -> String {
        text.replace("OUTSIDE", &self.outside.local_addr().expect("it is bound").to_string())
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.cluster.layout.directory.join(name);
        std::fs::write(&path, self.filled(text)).expect("the directory is ours");
        path.display().to_string()
    }

    fn restart_with(&mut self, list: &str) {
        self.cluster.layout.coordinator_arguments.retain(|flag| !flag.starts_with("--residency"));
        if !list.is_empty() {
            self.cluster.add_coordinator_arguments(&[&format!("--residency={list}")]);
        }
        self.cluster.restart_coordinator();
    }

    fn post(&self, path: &str, body: serde_json::Value) -> String {
        let (_, rest) = self.cluster.coordinators[0].first_line.split_once("web UI at ").expect("it has one");
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-H", "Content-Type: application/json", "-d"]);
        curl.arg(self.filled(&body.to_string()));
        curl.arg(format!("{}{path}", rest.split("/)").next().expect("it ends")));
        succeed(curl)
    }

    #[track_caller]
    fn is_refusal(&self, said: &str, wanted: &str) {
        assert!(said.contains(&self.filled(wanted)) && said.contains("[residency]"), "{wanted}: {said}");
        assert!(self.outside.accept().is_err(), "something has connected: {said}");
    }

    #[track_caller]
    fn refuses(&self, words: &[&str], wanted: &str) {
        let output = run(self.cluster.client(words));
        self.is_refusal(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), wanted);
        assert!(!output.status.success(), "{words:?}");
    }
}

/// The job `copy`, with these statements first and these options of its sink.
fn script(first: &str, sink: &str) -> String {
    format!(
        "SET 'pipeline.name' = 'copy'; SET 'execution.checkpointing.interval' = '200 ms';
        SET 's3.endpoint' = 'http://OUTSIDE'; SET 's3.path-style-access' = 'true'; {first} {ROWS}
        CREATE TABLE copies (n BIGINT) WITH ({sink}); INSERT INTO copies SELECT n FROM numbers;"
    )
}

#[test]
fn every_way_in_refuses_before_anything_connects() {
    let site = Site::start("none");
    let job = "name: wide
config: {s3.endpoint: 'http://OUTSIDE', s3.path-style-access: true, execution.checkpointing.interval: 1 s}
dead_letters: {kind: file_sink, path: 's3://letters/all/', format: json}
operators:
  - {uid: in, kind: kafka_source, brokers: 'OUTSIDE', topic: t, format: json, schema: [id BIGINT]}
  - {uid: known, kind: lookup, input: in, left_key: [id], right_key: [id],
     table: {kind: jdbc, url: 'jdbc:postgresql://OUTSIDE/d', user: u, table: t, schema: [id BIGINT]}}
  - {uid: hook, kind: http_sink, input: known, url: '${env:HOOK}'}";
    let file = site.file("job.yaml", job);
    let said = fail(site.cluster.client(&["run", "-d", &file]));
    for wanted in [
        "'in', brokers: OUTSIDE is not on",
        "'known', table.url: OUTSIDE is not on",
        "'hook', url: this cluster has a residency list",
        "'dead_letters', path: s3://letters@OUTSIDE is not on",
    ] {
        site.is_refusal(&said, wanted);
    }
    let sql = script("", "'connector' = 'delta', 'table-path' = 's3://letters/t'");
    let (sql_file, wanted) = (site.file("job.sql", &sql), "s3://letters@OUTSIDE");
    site.refuses(&["run", "--check", "-s", "s3://state/a", &file], wanted);
    site.refuses(&["apply", "--dry-run", "-f", &file], wanted);
    site.refuses(&["apply", "-f", &sql_file], wanted);
    site.refuses(&["sql", "-f", &sql_file], wanted);
    site.is_refusal(&site.post("/api/jobs", json!({"text": job})), wanted);
    site.is_refusal(&site.post("/api/sql/run", json!({"text": sql})), wanted);
    let model = "CREATE MODEL m INPUT (x FLOAT) OUTPUT (y FLOAT)
        WITH ('provider' = 'onnx', 'path' = 's3://letters/m.onnx');";
    site.is_refusal(&site.post("/api/sql/run", json!({"text": script(model, NOWHERE)})), wanted);
}

#[test]
fn state_goes_to_no_other_bucket_and_comes_from_none() {
    let (site, wanted) = (Site::start("s3://other@127.0.0.1"), "s3://state@OUTSIDE");
    for key in ["checkpointing.dir", "checkpointing.savepoint-dir", "state-recovery.path"] {
        let sql = script(&format!("SET 'execution.{key}' = 's3://state/a';"), NOWHERE);
        site.refuses(&["sql", "-d", "-f", &site.file("job.sql", &sql)], wanted);
    }
    succeed(site.cluster.client(&["sql", "-d", "-f", &site.file("job.sql", &script("", NOWHERE))]));
    site.cluster.wait_for_checkpoint("copy");
    site.refuses(&["savepoint", "copy", "s3://state/a"], wanted);
    site.refuses(&["stop", "copy", "-p", "s3://state/a"], wanted);
    site.refuses(&["stop", "copy", "--drain", "-p", "s3://state/a"], wanted);
    site.cluster.wait_for_checkpoint("copy");
    succeed(site.cluster.client(&["sql", "-e", "SELECT 1"]));
}

#[test]
#[ignore = "make test-long"]
fn shorter_list_stops_a_stored_job_and_loses_no_row() {
    let server = tokio::runtime::Runtime::new().unwrap().block_on(S3Server::start());
    let entry = format!("s3://{BUCKET}@{}", server.address());
    let mut site = Site::with(&entry, server.environment());
    let log = site.cluster.add_logging_worker(1);
    let first = format!("SET 's3.endpoint' = 'http://{}';", server.address());
    let sink = format!("'connector' = 'filesystem', 'path' = 's3://{BUCKET}/out/', 'format' = 'csv'");
    succeed(site.cluster.client(&["apply", "-f", &site.file("job.sql", &script(&first, &sink))]));
    let rows = || {
        let mut files = files_below(&server.file("out"));
        files.retain(|file| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("part")));
        let lines = files.iter().flat_map(|file| sorted_lines(file));
        let mut rows = Vec::from_iter(lines.map(|line| line.parse::<usize>().unwrap()));
        rows.sort_unstable();
        rows
    };
    eventually("rows arrive", || !rows().is_empty());
    site.restart_with("none");
    until_logged(&log, "another residency list", 1);
    site.is_refusal(&site.cluster.wait_for("copy", "FAILED"), &entry);
    site.refuses(&["resume", "copy"], &entry);
    site.restart_with(&entry);
    let before = rows().len();
    succeed(site.cluster.client(&["resume", "copy"]));
    eventually("more rows arrive", || rows().len() > before + 20);
    succeed(site.cluster.client(&["suspend", "copy"]));
    assert_eq!(rows(), Vec::from_iter(1..=rows().len()));
}

#[test]
fn python_is_neither_imported_nor_run_unless_its_kind_is_listed() {
    let mut site = Site::start("none");
    let python = output_of(&mut Command::new(root().join("scripts/python-readers")));
    let python = python.trim_end();
    let code = site.file("mine.py", "from weir import udf\n@udf\ndef same(n: int) -> int:\n    return n\n");
    let job = format!(
        "name: calls
config: {{execution.checkpointing.interval: 1 s}}
operators:
  - {{uid: in, kind: nexmark, table: bid, events: 50}}
  - {{uid: f, kind: call, input: in, arguments: [price],
     function: {{kind: python, name: mine.same, files: ['{code}'], executable: '{python}'}}}}
  - {{uid: out, kind: blackhole, input: f}}"
    );
    site.is_refusal(&site.post("/api/named-jobs", json!({"text": job, "language": "yaml"})), "kind=python");
    let check =
        |site: &Site| site.cluster.client(&["apply", "--dry-run", "-f", &site.file("job.yaml", &job)]);
    site.is_refusal(&fail(check(&site)), "'f', function.kind: ");
    site.restart_with("kind=python");
    succeed(check(&site));
}

#[test]
#[ignore = "make test-long"]
fn location_that_a_catalog_names_is_checked_by_the_worker_and_then_at_submission() {
    let catalog = IcebergCatalog::start_with_warehouse("s3://tables/all");
    let site = Site::start(&catalog.address().to_string());
    let sink = format!("'connector' = 'iceberg', 'catalog-type' = 'rest', 'uri' = '{}'", catalog.uri());
    let words = ["sql", "-d", "-f", &site.file("job.sql", &script("", &sink))];
    succeed(site.cluster.client(&words));
    site.is_refusal(&site.cluster.wait_for("copy", "State      FAILED"), "s3://tables@OUTSIDE");
    site.refuses(&words, "s3://tables@OUTSIDE");
}

#[test]
fn list_holds_under_a_leader_without_one_until_it_is_lifted() {
    let mut site = Site::start("none");
    let log = site.cluster.add_logging_worker(1);
    let sink = "'connector' = 'filesystem', 'path' = 's3://far/out/', 'format' = 'csv'";
    site.cluster.coordinators[0].kill();
    std::fs::remove_dir_all(site.cluster.layout.coordinator(0).data).unwrap();
    site.restart_with("");
    until_logged(&log, "this worker takes no tasks", 1);
    for list in ["none", ""] {
        site.restart_with(list);
        site.refuses(&["apply", "-f", &site.file("job.sql", &script("", sink))], "s3://far@OUTSIDE");
    }
    site.restart_with("unrestricted");
    until_logged(&log, "another residency list", 1);
}
