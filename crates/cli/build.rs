//! Finds the commit for `weir --version`. `WEIR_COMMIT` names it where the source has no repository.
//! Lists the pages of `docs/errors` for `weir explain`.

use std::path::Path;
use std::process::Command;

/// Asks only Weir's own repository: a copy of the source may lie within another.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../../.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn commit_of_checkout() -> Option<String> {
    // A missing file would make each build run this again.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]);
    if let Some(log) = log.filter(|log| Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn list_error_pages() -> Result<(), Box<dyn std::error::Error>> {
    let directory = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../docs/errors");
    println!("cargo::rerun-if-changed={}", directory.display());
    let mut pages = Vec::new();
    for file in std::fs::read_dir(&directory).map_err(|error| format!("read docs/errors: {error}"))? {
        let path = file?.path();
        let code = path.file_stem().unwrap_or_default().to_string_lossy();
        if path.extension().is_some_and(|extension| extension == "md") && code != "README" {
            pages.push(format!("({code:?}, include_str!({path:?}))"));
        }
    }
    pages.sort();
    let list = Path::new(&std::env::var("OUT_DIR")?).join("error_pages.rs");
    Ok(std::fs::write(list, format!("&[{}]", pages.join(", ")))?)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Quick logins by SCRAM: see `native/scram.rs` of the Kafka connector.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        println!("cargo::rustc-link-arg-bins=-Wl,--wrap=rd_kafka_ssl_hmac");
    }
    println!("cargo::rerun-if-env-changed=WEIR_COMMIT");
    let given = std::env::var("WEIR_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(commit_of_checkout).unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=WEIR_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
    list_error_pages()
}
