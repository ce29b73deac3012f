//! `make bench`: the unit tests of its harness, and small runs of its suites. A run fails on a wrong result,
//! and never on a figure.

use std::path::Path;
use std::process::Command;

use weir_testkit::python::output_of;
use weir_tests::{root, weir};

/// Runs a suite once, with the binary as its own baseline, and returns the table.
fn bench_into(out: &Path, arguments: &[&str]) -> String {
    let mut bench = Command::new(root().join("scripts/bench"));
    bench.args(arguments).args(["--runs=1", "--heap=1024", "--out"]).arg(out);
    output_of(bench.arg("--weir").arg(weir()).arg("--baseline").arg(weir()))
}

fn bench(arguments: &[&str]) -> String {
    bench_into(tempfile::tempdir().expect("a directory").path(), arguments)
}

fn rate_count(table: &str) -> usize {
    table.matches("| Records per CPU-second |").count()
}

#[test]
fn harness_passes_its_unit_tests() {
    let python = output_of(&mut Command::new(root().join("scripts/python-interpreter")));
    let arguments = ["-B", "-m", "unittest", "discover", "-s", "bench/tests", "-t", "."];
    output_of(Command::new(python.trim()).args(arguments).current_dir(root()));
}

#[test]
#[ignore = "make test-long"]
fn every_job_file_is_measured_against_the_baseline() {
    let table = bench(&["--size=0.01"]);
    assert_eq!(rate_count(&table), 11, "{table}");
}

#[test]
#[ignore = "make test-long"]
fn both_engines_run_with_tls_a_login_and_compression() {
    let table = bench(&["--flink", "--size=0.2", "--only=q0,trucks/to-kafka"]);
    for expected in ["| nexmark/q0 | Checkpoints |", "| trucks/to-kafka | Checkpoints |"] {
        assert!(table.contains(expected), "{table}");
    }
}

#[test]
#[ignore = "make test-long"]
fn another_binary_takes_the_place_of_flink() {
    let table = bench(&["--kafka", "--plain", "--size=0.02", "--only=q0"]);
    assert!(table.contains("| nexmark/q0 |") && !table.contains("Flink"), "{table}");
}

#[test]
#[ignore = "make test-long"]
fn bare_client_reads_and_produces_every_record() {
    let table = bench(&["--limit", "--size=0.1"]);
    assert!(table.contains("| q2 |") && table.contains("| q0 |"), "{table}");
}

#[test]
#[ignore = "make test-long"]
fn every_case_gives_the_results_of_flink() {
    let out = tempfile::tempdir().expect("a directory");
    let table = bench_into(out.path(), &["--flink", "--plain", "--size=0.02"]);
    assert!(table.contains("Geometric mean of 20 queries"), "{table}");
    assert_eq!(rate_count(&table), 20 + 3 + 6, "{table}");
    let chart = std::fs::read_to_string(out.path().join("flink.svg")).expect("the chart");
    assert!(chart.contains(">q22<"), "{chart}");
}
