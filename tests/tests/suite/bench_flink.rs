//! `make bench-flink`: its comparison of results, and a small run of both engines.

use std::process::Command;

use weir_testkit::python::output_of;
use weir_tests::{root, weir};

#[test]
fn comparison_fails_on_a_wrong_lost_or_doubled_row() {
    let mut python = Command::new("python3");
    output_of(
        python.args(["-B", "-m", "unittest", "test_compare"]).current_dir(root().join("crates/bench/flink")),
    );
}

#[test]
#[ignore = "make test-long"]
fn every_case_gives_the_results_of_flink() {
    let out = tempfile::tempdir().expect("a directory");
    let mut bench = Command::new(root().join("scripts/bench-flink"));
    bench.args(["--size=0.02", "--runs=1", "--heap=1024", "--weir"]).arg(weir());
    let tables = output_of(bench.arg("--out").arg(out.path()));
    assert!(tables.contains("Geometric mean of 20 queries"), "{tables}");
    let rows = ["| q", "| `trucks/", "| `generator/"].map(|start| tables.matches(start).count());
    assert_eq!(rows, [20, 3, 6], "{tables}");
    let chart = std::fs::read_to_string(out.path().join("flink.svg")).expect("the chart");
    assert!(chart.contains(">q22<"), "{chart}");
}
