//! `make test-long` resumes. It runs in a repository whose other scripts only note their calls.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use weir_testkit::python::output_of;
use weir_tests::root;

const CALLED: &str = "scripts/setup scripts/services scripts/test scripts/cargo scripts/mirror \
                      scripts/kubernetes scripts/try-rust-job scripts/dist scripts/try-dist deploy/check \
                      .cargo/bin/cargo";
const STAND_IN: &str = r#"#!/bin/bash
[[ $0 == scripts/setup || $0 == scripts/services ]] || echo "$PROPTEST_RNG_SEED $0 $*"
[[ "$0 $*" != *"$FAILING"* ]]
"#;

/// Whether the run has passed, and its calls, each with the seed.
fn run(repository: &Path, failing: &str) -> (bool, Vec<String>) {
    let mut script = Command::new("bash");
    script.arg(repository.join("scripts/test-long")).env("HOME", repository).env("FAILING", failing);
    let output =
        script.env_remove("CARGO_TARGET_DIR").env_remove("PROPTEST_RNG_SEED").output().expect("runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

#[test]
fn only_failed_parts_run_again_until_a_file_changes() {
    let directory = tempfile::tempdir().unwrap();
    let repository = directory.path();
    for path in CALLED.split(' ').map(|name| repository.join(name)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, STAND_IN).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    fs::copy(root().join("scripts/test-long"), repository.join("scripts/test-long")).unwrap();
    fs::write(repository.join(".gitignore"), "/target\n").unwrap();
    for words in ["init", "add .", "-c user.name=test -c user.email=test@localhost commit -m files"] {
        output_of(Command::new("git").args(words.split(' ')).current_dir(repository).env("HOME", repository));
    }

    let (has_passed, all) = run(repository, "hash:3/");
    assert!(!has_passed && all.last().unwrap().contains("kubernetes"), "{all:?}");
    let failed = all.iter().find(|call| call.contains("hash:3/")).unwrap();
    assert_eq!(run(repository, "hash:3/"), (false, vec![failed.clone()]));
    for changed in ["untracked", ".gitignore"] {
        fs::write(repository.join(changed), "/target\n\n").unwrap();
        assert_eq!(run(repository, "hash:3/").1.len(), all.len(), "{changed}");
    }
    let outcomes = ["nothing"; 2].map(|failing| run(repository, failing));
    assert_eq!(outcomes.map(|(has_passed, calls)| (has_passed, calls.len())), [(true, 1), (true, all.len())]);
}
