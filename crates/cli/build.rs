//! Finds the commit for `weir --version`. `WEIR_COMMIT` names it where the source has no repository.

use std::process::Command;

/// Asks only Weir's own repository: a copy of the source may lie within another.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../../.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn commit_of_checkout() -> Option<String> {
    // A missing file would make each build run this again.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]);
    if let Some(log) = log.filter(|log| std::path::Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    // Quick logins by SCRAM: see `native/scram.rs` of the Kafka connector.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        println!("cargo::rustc-link-arg-bins=-Wl,--wrap=rd_kafka_ssl_hmac");
    }
    println!("cargo::rerun-if-env-changed=WEIR_COMMIT");
    let given = std::env::var("WEIR_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(commit_of_checkout).unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=WEIR_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
}
