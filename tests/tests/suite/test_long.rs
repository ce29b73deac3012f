//! The parts of `make test-long`. It runs in a repository whose other scripts only note their calls.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use tempfile::TempDir;
use weir_tests::root;

const CALLED: &str = "scripts/install-test-tools scripts/cargo scripts/nextest scripts/mirror \
                      scripts/kubernetes scripts/try-rust-job scripts/dist scripts/try-dist deploy/check \
                      .cargo/bin/cargo";
/// As nextest, it lists one ignored test, and shows the selection that it is given.
const STAND_IN: &str = r#"#!/bin/bash
[[ $1 != list ]] || exec echo "weir-a only_long"
echo "$0 $*"
[[ $* != *long:* ]] || cat "$(grep -oP 'long:\K\S+' <<<"$*")"
[[ "$0 $*" != *"${FAILING:-nothing}"* ]]
"#;

fn repository() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let repository = directory.path();
    for path in CALLED.split(' ').map(|name| repository.join(name)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, STAND_IN).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    fs::copy(root().join("scripts/test-long"), repository.join("scripts/test-long")).unwrap();
    fs::create_dir_all(repository.join("crates/testkit")).unwrap();
    fs::write(repository.join("crates/testkit/long-forms.txt"), "weir-b both_forms\n").unwrap();
    directory
}

/// Whether the run has passed, and all that it has printed.
fn run(variables: &[(&str, &str)]) -> (bool, String) {
    let repository = repository();
    let mut script = Command::new("bash");
    script.arg(repository.path().join("scripts/test-long")).env("HOME", repository.path());
    for inherited in ["CARGO_TARGET_DIR", "PARTS", "PROFILE"] {
        script.env_remove(inherited);
    }
    let output = script.env("PROPTEST_RNG_SEED", "7").envs(variables.iter().copied()).output().expect("runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn failed_part_stops_no_other_and_is_named_with_its_seed() {
    let (has_passed, said) = run(&[("FAILING", "scripts/mirror")]);
    assert!(!has_passed && said.contains("scripts/try-rust-job \n"), "{said}");
    assert!(said.contains("make test-long PARTS='mirror' PROPTEST_RNG_SEED=7"), "{said}");
}

#[test]
fn named_part_runs_alone_and_selects_only_long_tests() {
    let (has_passed, said) = run(&[("PARTS", "operators"), ("FAILING", "scripts/mirror")]);
    assert!(has_passed && said.matches("scripts/nextest run").count() == 1, "{said}");
    let selection = "none()\n+ (binary_id(=weir-b) & test(=both_forms))\n\
                     + (binary_id(=weir-a) & test(=only_long))\n";
    assert!(said.contains(selection), "{said}");
}

#[test]
fn unknown_part_is_refused() {
    let (has_passed, said) = run(&[("PARTS", "operator")]);
    assert!(!has_passed && said.contains("There is no part operator."), "{said}");
}
