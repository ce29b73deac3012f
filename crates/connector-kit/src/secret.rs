//! Looks up the secrets of connectors where they run, so that neither job graphs nor checkpoints contain
//! them. The clients of `http`, `kafka`, `redis` and the schema registry use it, and say what the secret was
//! for.
//!
//! Whoever submits a job writes its references. On a cluster that is somebody else than who runs the
//! processes, and a job could once send any secret of its worker to its webhook, the keys of the checkpoint
//! store among them. So whoever runs a process says in its environment which secrets jobs may use. Variables
//! that begin with `AWS_` or `WEIR_` are never among them.

use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use weir_core::wildcard::STAR;

/// The environment variable that lists the secrets that jobs may use.
const ALLOWED: &str = "WEIR_JOB_SECRETS";
/// What jobs may use when it is not set: all variables but [`OWN`], and the files that Docker and Kubernetes
/// mount as secrets. Those deeper in the directory identify the process itself, to clouds too.
const ALLOWED_DEFAULT: &str = "env:*,file:/run/secrets/*";
/// How the variables begin that the process itself uses. No list can allow them.
const OWN: [&str; 2] = ["AWS_", "WEIR_"];

/// Whether the jobs of this process are those of the person who runs it.
static TRUSTS_JOBS: AtomicBool = AtomicBool::new(cfg!(test));

/// The key of this process in its cluster. Whoever has it can act as a worker, and as a coordinator.
static OWN_KEY: OnceLock<PathBuf> = OnceLock::new();

/// No job gets the content of this file. The first one counts.
pub fn hide(key: &Path) {
    let _ = OWN_KEY.set(key.to_owned());
}

static OWN_TOKEN: OnceLock<PathBuf> = OnceLock::new();

/// The same for the file of a coordinator's admin token.
pub fn hide_token(file: &Path) {
    let _ = OWN_TOKEN.set(file.to_owned());
}

/// Whether jobs must not read the file that has this metadata, whatever name leads to it.
pub fn is_hidden(file: &Metadata) -> bool {
    let mut own = [&OWN_KEY, &OWN_TOKEN].into_iter().filter_map(|path| std::fs::metadata(path.get()?).ok());
    own.any(|key| (key.dev(), key.ino()) == (file.dev(), file.ino()))
}

/// The real path of the key of this process, if it has one.
pub fn own_key() -> Option<PathBuf> {
    OWN_KEY.get().and_then(|key| std::fs::canonicalize(key).ok())
}

/// Whether whoever runs this process has listed the secrets that jobs may use.
pub fn are_listed() -> bool {
    std::env::var_os(ALLOWED).is_some()
}

/// Reads a file with a secret for a job.
fn read(path: &str) -> std::io::Result<String> {
    // Another file may get this name at any moment, so the opened one is checked.
    let mut file = File::open(path)?;
    if is_hidden(&file.metadata()?) {
        return Err(std::io::Error::other("it is the key of Weir itself, which no job gets"));
    }
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    Ok(text)
}

/// From now on this process runs only jobs and commands of the person who has started it. They may use all
/// files, and all variables but those that begin with `AWS_` or `WEIR_`, unless the environment lists some. A
/// server for others must not call this.
pub fn trust_jobs() {
    TRUSTS_JOBS.store(true, Ordering::Relaxed);
}

/// The secret of a reference, which is `env:NAME` or `file:PATH`. Reads a file, so not for each record.
///
/// **Errors**: why there is none, with the cure. Never contains a secret.
pub fn look_up(reference: &str) -> Result<String, String> {
    if let Some(written) = weir_connector_spec::written_secret::open(reference) {
        return written;
    }
    allow(reference)?;
    match reference.split_once(':') {
        Some(("env", name)) => {
            std::env::var(name).map_err(|_| "this process has no such variable".to_owned())
        }
        Some(("file", path)) => {
            let text = read(path).map_err(|error| error.to_string())?;
            Ok(text.trim_end_matches(['\r', '\n']).to_owned())
        }
        _ => Err("expected ${env:NAME} or ${file:PATH}".to_owned()),
    }
}

/// Whether jobs may use the secret of a reference.
///
/// **Errors**: why not, with the cure.
pub fn allow(reference: &str) -> Result<(), String> {
    refuse_own(reference)?;
    match std::env::var(ALLOWED) {
        Ok(list) => check(reference, &list),
        Err(std::env::VarError::NotPresent) if TRUSTS_JOBS.load(Ordering::Relaxed) => Ok(()),
        Err(std::env::VarError::NotPresent) => check(reference, ALLOWED_DEFAULT),
        Err(error) => Err(format!("{ALLOWED} cannot be read: {error}")),
    }
}

fn refuse_own(reference: &str) -> Result<(), String> {
    let name = reference.strip_prefix("env:").unwrap_or_default().to_ascii_uppercase();
    match OWN.iter().find(|own| name.starts_with(**own)) {
        Some(own) => Err(format!(
            "variables that begin with {own} are those of Weir itself, and no job gets them: give the secret \
             another name"
        )),
        None => Ok(()),
    }
}

/// Whether a list like `env:KAFKA_*,file:/run/secrets/*` allows a reference (pure). A `*` stands for any text
/// without `/`.
///
/// **Errors**: why not, with the cure; an entry that is no pattern.
fn check(reference: &str, list: &str) -> Result<(), String> {
    let patterns: Vec<&str> = list.split(',').map(str::trim).filter(|pattern| !pattern.is_empty()).collect();
    if let Some(wrong) = patterns.iter().find(|one| !(one.starts_with("env:") || one.starts_with("file:/"))) {
        return Err(format!("'{wrong}' in {ALLOWED} is neither env:NAME nor file:/PATH"));
    }
    if let Some(path) = reference.strip_prefix("file:")
        && (!path.starts_with('/') || path.split('/').any(|part| matches!(part, "." | "..")))
    {
        return Err("write the whole path, from / on and without '..'".to_owned());
    }
    if patterns.iter().any(|pattern| STAR.matches_path(pattern, reference)) {
        return Ok(());
    }
    Err(format!(
        "jobs may use {list} here: whoever runs this process can add it to {ALLOWED} in its environment",
        list = if patterns.is_empty() { "no secrets".to_owned() } else { patterns.join(",") }
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_get_what_the_list_allows_and_never_what_is_the_processs_own() {
        for (list, reference, is_allowed) in [
            (ALLOWED_DEFAULT, "env:KAFKA_PASSWORD", true),
            (ALLOWED_DEFAULT, "env:AWS_SECRET_ACCESS_KEY", false),
            (ALLOWED_DEFAULT, "env:WEIR_JOB_SECRETS", false),
            (ALLOWED_DEFAULT, "file:/run/secrets/kafka", true),
            (ALLOWED_DEFAULT, "file:/run/secrets/kubernetes.io/serviceaccount/token", false),
            (ALLOWED_DEFAULT, "file:/run/secrets/../../proc/self/environ", false),
            (ALLOWED_DEFAULT, "file:/home/weir/.aws/credentials", false),
            (ALLOWED_DEFAULT, "file:run/secrets/kafka", false),
            ("env:AWS_*, env:aws_key", "env:AWS_SECRET_ACCESS_KEY", false),
            ("env:AWS_*, env:aws_key", "env:aws_key", false),
            ("env:KAFKA_*_PASSWORD", "env:KAFKA_EU_PASSWORD", true),
            ("env:KAFKA_*_PASSWORD", "env:KAFKA_PASSWORD", false),
            ("env:SLACK,file:/etc/weir/*/key", "env:SLACK_2", false),
            ("env:SLACK,file:/etc/weir/*/key", "file:/etc/weir/eu/key", true),
            ("env:SLACK,file:/etc/weir/*/key", "file:/etc/weir/eu/west/key", false),
            ("file:/etc/weir/**", "file:/etc/weir/eu/key", false),
            ("file:/etc/weir/**/key", "file:/etc/weir/key", false),
            ("env:SLACK_?", "env:SLACK_2", false),
            ("env:SLACK_[12]", "env:SLACK_2", false),
            ("env:{SLACK}", "env:SLACK", false),
            ("", "env:KAFKA_PASSWORD", false),
        ] {
            let checked = refuse_own(reference).and_then(|()| check(reference, list));
            assert_eq!(checked.is_ok(), is_allowed, "{reference} with '{list}'");
        }
    }

    #[test]
    fn refusals_name_the_cure() {
        let said = |reference, list| {
            refuse_own(reference).and_then(|()| check(reference, list)).expect_err("is refused")
        };
        expect_test::expect![[r#"
            jobs may use env:KAFKA_* here: whoever runs this process can add it to WEIR_JOB_SECRETS in its environment
            jobs may use no secrets here: whoever runs this process can add it to WEIR_JOB_SECRETS in its environment
            variables that begin with AWS_ are those of Weir itself, and no job gets them: give the secret another name
            'KAFKA_*' in WEIR_JOB_SECRETS is neither env:NAME nor file:/PATH"#]]
        .assert_eq(
            &[
                said("env:SLACK", "env:KAFKA_*"),
                said("env:SLACK", " "),
                said("env:AWS_SESSION_TOKEN", "env:*"),
                said("env:SLACK", "KAFKA_*"),
            ]
            .join("\n"),
        );
    }
}
