//! The chaos suite itself, as its user runs it: the short form must be right, and must be wrong when a
//! mistake is planted in the product.

use std::process::{Command, Output};

use weir_chaos::fault::Kind;

fn run(arguments: &[&str]) -> (Output, serde_json::Value) {
    let out = tempfile::tempdir().expect("a directory");
    let place = out.path().display().to_string();
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir-chaos"));
    command.arg("run").args(arguments).args(["--out", &place]);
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
    for scenario in scenarios {
        assert!(scenario["records"]["found"].as_u64() > Some(0), "{}", scenario["records"]);
    }
}

#[test]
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
