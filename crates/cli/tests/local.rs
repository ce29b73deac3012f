//! Tests of `weir local run` from the outside: exit code, standard output, standard error.

#[path = "local/diff.rs"]
mod diff;
#[path = "local/equal_items.rs"]
mod equal_items;
#[path = "local/job_test.rs"]
mod job_test;
#[path = "local/languages.rs"]
mod languages;
#[path = "local/own_file.rs"]
mod own_file;
#[path = "local/removed_options.rs"]
mod removed_options;

use std::process::{Command, Output, Stdio};

const JOB: &str = r#"
name: small
parameters: {events: 1000}
operators:
  - {uid: bids, kind: nexmark, table: bid, events: "${events}"}
  - {uid: dear, kind: filter, input: bids, predicate: price > 0}
  - {uid: out, kind: hash, input: dear}
"#;

fn weir(job: &str, arguments: &[&str]) -> Output {
    let directory = tempfile::tempdir().expect("a directory for the job");
    let file = directory.path().join("job.yaml");
    std::fs::write(&file, job).expect("write the job");
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
    command.args(["local", "run"]).arg(&file).args(arguments).env_remove("RUST_LOG").stdin(Stdio::null());
    command.output().expect("weir runs")
}

#[test]
fn finished_job_prints_its_hash_line_and_nothing_else() {
    let print = |arguments: &[&str]| {
        let output = weir(JOB, arguments);
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{errors}");
        assert!(errors.contains("FINISHED"), "{errors}");
        String::from_utf8(output.stdout).expect("text")
    };
    let alone = print(&["-p", "1"]);
    let words: Vec<&str> = alone.trim_end().split(' ').collect();
    assert_eq!((words[0], words[1], words[2], words[3].len()), ("small", "920", "0", 16), "{alone}");
    assert_eq!(print(&["-p", "4"]), alone);
}

#[test]
fn refused_job_lists_its_problems_and_fails() {
    let job = JOB.replace("price > 0", "prise > 0").replace("kind: hash", "kind: hasch");
    let output = weir(&job, &[]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && output.stdout.is_empty(), "{errors}");
    for part in ["2 problems", "operator 'dear', predicate", "did you mean 'hash'?"] {
        assert!(errors.contains(part), "{part} is not in:\n{errors}");
    }
    let output = weir(JOB, &["-D", "evnets=5"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("did you mean 'events'?"), "{errors}");
}

/// Changes of a database go through the planner: a filter, a file with the last row of each key, and a sink
/// that needs full changes.
#[test]
fn changes_of_a_table_leave_its_last_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let events = [
        r#"{"op":"r","after":{"id":1,"status":"new"}}"#,
        r#"{"op":"r","after":{"id":2,"status":"new"}}"#,
        r#"{"op":"u","before":null,"after":{"id":1,"status":"paid"}}"#,
        r#"{"op":"c","after":{"id":3,"status":"new"}}"#,
        r#"{"op":"u","before":null,"after":{"id":1,"status":"paid"}}"#,
        r#"{"op":"d","before":{"id":2},"after":null}"#,
        r#"{"op":"u","after":{"id":3,"status":"hidden"}}"#,
    ];
    std::fs::write(path("events.json"), events.join("\n") + "\n").expect("writes");
    let job = format!(
        r#"
name: orders
operators:
  - {{uid: orders, kind: file_source, path: {}, format: debezium-json, key: id, schema: [id BIGINT, status STRING]}}
  - {{uid: shown, kind: filter, input: orders, predicate: status <> 'hidden'}}
  - {{uid: newest, kind: file_sink, input: shown, path: {}, upsert_key: id}}
  - {{uid: out, kind: hash, input: shown}}
"#,
        path("events.json"),
        path("out.csv"),
    );
    let output = weir(&job, &[]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    assert_eq!(std::fs::read_to_string(path("out.csv")).expect("it is there"), "id,status\n1,paid\n");
    let hash = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(hash.starts_with("orders 5 4 "), "of five rows, all but one are retracted: {hash}");
}

#[test]
fn arrays_and_rows_are_upsert_keys() {
    let directory = tempfile::tempdir().expect("a directory");
    let [input, out] = ["in.json", "out.json"].map(|name| directory.path().join(name).display().to_string());
    let rows = [
        r#"{"a":[1,2],"r":{"s":"x"},"n":1}"#,
        r#"{"a":[1],"r":{"s":"x"},"n":2}"#,
        r#"{"a":[1,2],"r":{"s":"x"},"n":3}"#,
    ];
    std::fs::write(&input, rows.join("\n")).expect("writes");
    let job = format!(
        "name: nested\noperators:
  - {{uid: in, kind: file_source, path: {input}, schema: [a ARRAY<INT>, r ROW<s STRING>, n INT]}}
  - {{uid: out, kind: file_sink, input: in, path: {out}, upsert_key: [a, r]}}"
    );
    let output = weir(&job, &["-p", "2"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(std::fs::read_to_string(out).expect("it is there"), rows[1..].join("\n") + "\n");
}

/// Payments without `txn_id` would be copies of each other. `weir test` cannot give such rows: its rows enter
/// after decoding.
#[test]
fn fraud_example_makes_dead_letters_of_payments_without_ids() {
    const PAYMENTS: &str = r#"{"card_id":"c1","event_time":"2026-01-05T10:00:00Z"}
{"card_id":"c2","event_time":"2026-01-05T10:00:01Z"}
{"txn_id":3,"event_time":"2026-01-05T10:00:02Z"}
{"txn_id":4,"card_id":"c1","event_time":"2026-01-05T10:00:03Z"}
"#;
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).expect("writes");
    let job = concat!(
        include_str!("../../../examples/fraud/files.yaml"),
        include_str!("../../../examples/fraud/detection.yaml")
    );
    // The job ends with its files.
    write("job.yaml", &job.replace("watch: 200 ms", "watch: null").replace("watch: 10 s", "watch: null"));
    write("transactions", PAYMENTS);
    for empty in ["mended", "card-versions", "rules", "merchants.jsonl"] {
        write(empty, "");
    }
    let pager = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let webhook = format!("webhook=http://{}/", pager.local_addr().expect("an address"));
    let data = format!("data={}", directory.path().display());
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
    command.args(["local", "run", "job.yaml", "-D", &data, "-D", &webhook]).current_dir(&directory);
    command.env("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1").env("PAGERDUTY_ROUTING_KEY", "none");
    let output = command.stdin(Stdio::null()).output().expect("weir runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let column = |file: &str, name: &str| -> Vec<serde_json::Value> {
        let text = std::fs::read_to_string(directory.path().join(file)).expect("it is there");
        let value = |line: &str| serde_json::from_str::<serde_json::Value>(line).expect("JSON")[name].clone();
        text.lines().map(value).collect()
    };
    let without_ids: Vec<&str> = PAYMENTS.lines().take(3).collect();
    assert_eq!(column("dead-letters.jsonl", "original"), without_ids);
    assert_eq!(column("decisions.jsonl", "txn_id"), [4]);
}

#[test]
fn only_an_overwrite_replaces_the_file_of_a_table() {
    let directory = tempfile::tempdir().expect("a directory");
    let table =
        "CREATE TABLE t (n INT) WITH ('connector' = 'filesystem', 'path' = 't.csv', 'format' = 'csv')";
    for (insert, is_refused, rows) in [
        ("INTO t VALUES (1)", false, "1\n"),
        ("INTO t VALUES (2)", true, "1\n"),
        ("OVERWRITE t VALUES (3)", false, "3\n"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
        command.args(["sql", "-e", &format!("{table}; INSERT {insert}")]).current_dir(directory.path());
        let output = command.stdin(Stdio::null()).output().expect("weir runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(said.contains("file-overwrite-refused"), is_refused, "{said}");
        assert_eq!(std::fs::read_to_string(directory.path().join("t.csv")).expect("it is there"), rows);
    }
}

#[cfg(feature = "delta")]
#[test]
fn directory_of_a_delta_table_gives_its_newest_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let sql = |script: String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
        let output = command.args(["sql", "-e", &script]).stdin(Stdio::null()).output().expect("weir runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let path = directory.path().display();
    sql(format!(
        "CREATE TABLE t (s STRING) WITH ('connector' = 'delta', 'table-path' = '{path}');
         INSERT INTO t VALUES ('stale'); INSERT OVERWRITE t VALUES ('fresh')"
    ));
    let shown = sql(format!("SELECT * FROM '{path}'"));
    assert!(shown.contains("fresh") && !shown.contains("stale"), "{shown}");
}

#[test]
#[cfg(feature = "schemas")]
fn scripts_and_job_files_carry_their_proto_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).expect("writes");
    write("report.proto", "syntax = 'proto3'; package fleet; message Report { string truck = 3; }");
    write(
        "write.sql",
        "CREATE TABLE reports (truck STRING) WITH ('connector' = 'filesystem', 'path' = 'reports.binpb',
           'format' = 'protobuf', 'protobuf.proto-file' = 'report.proto',
           'protobuf.message-class-name' = 'fleet.ReportOuterClass$Report');
         INSERT INTO reports VALUES ('T-17');",
    );
    write(
        "read.yaml",
        "name: read\noperators:
  - {uid: in, kind: file_source, path: reports.binpb, proto_file: report.proto, schema: [truck STRING]}
  - {uid: out, kind: file_sink, input: in, path: out.json}",
    );
    for arguments in [["sql", "-f", "write.sql"], ["local", "run", "read.yaml"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
        let output = command.args(arguments).current_dir(&directory).stdin(Stdio::null()).output();
        let output = output.expect("weir runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let read = |name: &str| std::fs::read(directory.path().join(name)).expect("it is there");
    assert_eq!(read("reports.binpb"), b"\x06\x1a\x04T-17");
    assert_eq!(read("out.json"), b"{\"truck\":\"T-17\"}\n");
}
