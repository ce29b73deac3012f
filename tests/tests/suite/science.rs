//! `make delay-prediction`. It installs scikit-learn and more, which is too much for `make test`.

use std::process::Command;

use weir_tests::{root, weir};

/// Not under the time limit of one command: the programs have deadlines of their own.
fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("it starts");
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{said}{errors}");
    said.into_owned()
}

fn script(name: &str) -> Command {
    Command::new(root().join("scripts").join(name))
}

#[test]
#[ignore = "make test-long"]
fn delay_prediction_has_the_same_features_live_and_beats_the_rule_of_thumb() {
    let target = tempfile::tempdir().expect("a directory");
    let said =
        output_of(script("delay-prediction").env("WEIR", weir()).env("CARGO_TARGET_DIR", target.path()));
    let error_of = |name: &str| -> f64 {
        let line = said.lines().find(|line| line.trim_start().starts_with(name)).expect("it is printed");
        line.split_whitespace().nth_back(1).and_then(|minutes| minutes.parse().ok()).expect("a number")
    };
    assert!(said.contains("Verdict: history and the live job give the same features"), "{said}");
    assert!(error_of("Model") < 0.9 * error_of("Rule of thumb"), "{said}");
}
