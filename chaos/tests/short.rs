//! The chaos suite itself, as its user runs it: the short form must be right, and must be wrong when a
//! mistake is planted in the product.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use weir_chaos::fault::Kind;

fn run(arguments: &[&str]) -> (Output, serde_json::Value) {
    run_with(&[], arguments)
}

fn run_with(environment: &[(&str, &str)], arguments: &[&str]) -> (Output, serde_json::Value) {
    let out = tempfile::tempdir().expect("a directory");
    let place = out.path().display().to_string();
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir-chaos"));
    command.arg("run").args(arguments).args(["--out", &place]).envs(environment.iter().copied());
    let output = command.output().expect("weir-chaos starts");
    eprintln!("{}\n{}", text(&output.stdout), text(&output.stderr));
    let report = std::fs::read_to_string(out.path().join("report.json")).expect("a report");
    assert!(out.path().join("report.html").exists());
    (output, serde_json::from_str(&report).expect("JSON"))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
#[ignore = "make test-long"]
fn e12_e13_results_survive_every_kind_of_fault() {
    // A test build on a shared machine may get no processor for seconds.
    let (output, report) = run(&["scenarios/smoke", "--lease", "6 s", "--at-once", "2"]);
    assert!(output.status.success(), "the verdict is wrong");
    let scenarios = report["scenarios"].as_array().expect("scenarios");
    for kind in Kind::ALL {
        // What this machine cannot do is named.
        let lists = scenarios.iter().flat_map(|scenario| [&scenario["faults"], &scenario["skipped"]]);
        let mut named = lists.filter_map(|list| list.as_array()).flatten();
        assert!(named.any(|fault| fault["kind"] == kind.name()), "{kind} was neither played nor skipped");
    }
    let together = scenarios.iter().find(|scenario| scenario["scenario"] == "together");
    let faults = &together.expect("a scenario with faults at the same time")["faults"];
    assert!(faults[1]["began_ms"].as_u64() < faults[0]["ended_ms"].as_u64(), "{faults}");
    for scenario in scenarios {
        assert!(scenario["records"]["found"].as_u64() > Some(0), "{}", scenario["records"]);
    }
}

/// The smoke scenarios have namespaces where the machine allows them. This has none, as for most users.
#[test]
#[ignore = "make test-long"]
fn network_is_broken_through_proxies_where_there_are_no_namespaces() {
    // With this seed the leader is cut off for more than six seconds.
    let faults = ["--faults", "partition-leader,reset", "--seed", "26"];
    let arguments = [&["scenarios/smoke/network", "--lease", "6 s"][..], &faults].concat();
    let (output, report) = run_with(&[("WEIR_CHAOS_GROUND", "loopback")], &arguments);
    assert!(output.status.success(), "the verdict is wrong");
    assert_eq!(report["scenarios"][0]["faults"].as_array().map(Vec::len), Some(2));
    let said = text(&output.stdout);
    let terms = said.split_once("each term: ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    assert!(terms > Some(1u32), "the leader was not cut off");
}

#[test]
#[ignore = "make test-long"]
fn state_larger_than_memory_survives_rescales_and_kills_during_compactions() {
    let (output, report) = run(&["scenarios/nightly/large-state", "--for", "100 s", "--lease", "10 s"]);
    assert!(output.status.success(), "the verdict is wrong");
    let faults = report["scenarios"][0]["faults"].to_string();
    assert!(faults.contains("during a compaction"), "{faults}");
}

#[test]
#[ignore = "make test-long"]
fn records_of_kinesis_count_once_in_dynamodb() {
    let (output, _) = run(&["scenarios/nightly/aws", "--for", "90 s", "--lease", "10 s"]);
    assert!(output.status.success(), "the verdict is wrong");
}

#[test]
#[ignore = "make test-long"]
fn acknowledged_messages_of_mqtt_arrive() {
    let (output, _) = run(&["scenarios/nightly/mqtt", "--for", "60 s", "--lease", "10 s"]);
    assert!(output.status.success(), "the verdict is wrong");
}

#[test]
#[ignore = "make test-long"]
fn acknowledged_pushes_arrive_once() {
    let (output, report) = run(&["scenarios/nightly/push", "--for", "60 s", "--lease", "10 s"]);
    assert!(output.status.success(), "the verdict is wrong");
    assert!(report["scenarios"][0]["records"]["found"].as_u64() > Some(0));
}

#[test]
#[ignore = "make test-long"]
fn planted_mistake_is_a_wrong_verdict() {
    let mistake = ["--plant", weir_core::planted::KEYED_STATE_NOT_RESTORED];
    let faults = ["--faults", "kill-all-workers", "--for", "20 s", "--coordinators", "1"];
    let (output, report) =
        run(&[&["scenarios/smoke/processes", "--lease", "10 s"][..], &mistake, &faults].concat());
    assert_eq!(output.status.code(), Some(1), "every restart brings the mistake to light");
    let said = text(&output.stdout);
    let broken = said.lines().find(|line| line.contains("BROKEN")).unwrap_or_default();
    assert!(broken.contains("every expected record"), "{said}");
    assert_eq!(report["is_right"], false);
}

#[test]
#[ignore = "make test-long"]
fn snapshot_that_is_taken_twice_is_a_wrong_verdict() {
    let mistake = ["--plant", weir_core::planted::SPLIT_POSITION_LOST];
    let faults = ["--faults", "kill-all-workers", "--coordinators", "1"];
    let (output, report) =
        run(&[&["scenarios/smoke/postgres-cdc", "--lease", "10 s"][..], &mistake, &faults].concat());
    assert_eq!(output.status.code(), Some(1));
    assert!(report["scenarios"][0]["records"]["wrong"].as_u64() > Some(0), "{}", text(&output.stdout));
}

#[test]
fn own_job_is_compared_with_its_undisturbed_run() {
    let job = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/nexmark/q11.yaml");
    let size = ["-D", "events=50000", "-D", "pace=20000"];
    let faults = ["--faults", "kill-all-workers", "--for", "10 s", "--coordinators", "1"];
    let (output, report) = run(&[&["--job", job, "--lease", "10 s"][..], &size, &faults].concat());
    assert!(output.status.success(), "the verdict is wrong");
    let scenario = &report["scenarios"][0];
    assert!(scenario["faults"].as_array().is_some_and(|faults| !faults.is_empty()));
    assert!(scenario["records"]["found"].as_u64() > Some(0), "{}", scenario["records"]);
}

/// Kills the workers under a job whose rows have the time of day, and which has these sinks.
fn run_varying(directory: &Path, events: u32, sinks: &str, flags: &[&str]) -> (Output, serde_json::Value) {
    let job = directory.join("job.yaml").display().to_string();
    let steps = format!(
        "name: varying\noperators:\n\
         - {{uid: bids, kind: nexmark, table: bid, events: {events}, pace: 100}}\n\
         - {{uid: steady, kind: project, input: bids, columns: [price]}}\n\
         - {{uid: varying, kind: processing_time, input: steady, column: seen, event_time: false}}\n{sinks}"
    );
    std::fs::write(&job, steps).expect("write the job");
    let small = ["--faults=kill-all-workers", "--coordinators=1", "--workers=2", "--lease=10s"];
    run(&[&["--job", &job][..], &small, flags].concat())
}

#[test]
fn own_job_is_judged_by_files_and_hashes_only() {
    let directory = tempfile::tempdir().expect("a directory");
    let (output, _) = run_varying(directory.path(), 300, "- {uid: a, kind: blackhole, input: varying}", &[]);
    assert!(output.status.success(), "discarded rows were compared");
}

#[test]
#[ignore = "make test-long"]
fn own_job_with_another_sink_writes_there_once_and_is_not_compared() {
    let directory = tempfile::tempdir().expect("a directory");
    let (table, files) = (directory.path().join("table"), directory.path().join("files"));
    let sinks = format!(
        "- {{uid: a, kind: delta_sink, input: varying, table_path: {table:?}}}\n\
         - {{uid: b, kind: file_sink, input: varying, path: {files:?}, format: json}}"
    );
    let (output, report) = run_varying(directory.path(), 2000, &sinks, &[]);
    assert!(output.status.success() && report["scenarios"][0]["records"].is_null());
    assert!(table.join("_delta_log").exists() && !files.exists());
    assert!(!text(&output.stdout).contains("without faults"));
}

/// There is one version here, so the old program is a script that writes down for whom it was started.
#[test]
#[ignore = "make test-long"]
fn upgrade_replaces_the_program_of_each_node_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let (old, starts) = (directory.path().join("old-weir"), directory.path().join("starts"));
    let script = format!(
        "#!/bin/sh\n[ $1 = --version ] || echo $1 >> '{}'\nexec '{}' \"$@\"\n",
        starts.display(),
        weir_tests::weir().display()
    );
    std::fs::write(&old, script).expect("write the script");
    std::fs::set_permissions(&old, Permissions::from_mode(0o755)).expect("make it a program");
    let old = old.display().to_string();
    let (output, report) = run(&["scenarios/upgrade", "--upgrade-from", &old, "--lease", "10 s"]);
    assert!(output.status.success(), "the verdict is wrong");
    assert_eq!(report["recovery"]["upgrade"]["faults"], 6);
    assert_eq!(std::fs::read_to_string(starts).expect("it was started").lines().count(), 6);
    let samples = report["scenarios"][0]["samples"].as_array().expect("samples");
    let lags: Vec<u64> = samples.iter().filter_map(|sample| sample["lag_records"].as_u64()).collect();
    // After all moves the job is neither ahead of its input, nor has it read nothing.
    let (later, written) = (&lags[lags.len() / 2..], report["scenarios"][0]["records"]["found"].as_u64());
    let is_near = |lag: &u64| *lag > 0 && Some(lag * 4) < written;
    assert!(later.iter().any(is_near), "{lags:?} of {written:?}");
}

#[test]
#[ignore = "make test-long"]
fn standby_site_takes_over_and_the_first_site_is_fenced() {
    let (output, report) = run(&["scenarios/sites", "--lease", "10 s"]);
    assert!(output.status.success(), "the verdict is wrong");
    assert_eq!(report["scenarios"].as_array().map(Vec::len), Some(4));
}
