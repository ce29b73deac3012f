//! The directories to which `WEIR_JOB_FILES` confines the files of jobs. Workers check before they open a
//! source, sink or table, and coordinators before they accept a job. Without the variable all is allowed
//! but the credentials of the process.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use weir_connector_spec::Connectors;
use weir_core::Value;

use crate::{OperatorError, Result, own_credentials};

const VARIABLE: &str = "WEIR_JOB_FILES";

static DIRECTORIES: LazyLock<Option<String>> = LazyLock::new(|| {
    std::env::var_os(VARIABLE).filter(|list| !list.is_empty()).map(|list| list.to_string_lossy().into_owned())
});

/// Checks a path on this machine. May look at the disk.
///
/// **Errors**: why jobs may not use it.
pub fn check_path(path: &str) -> Result<(), String> {
    DIRECTORIES.as_ref().map_or(Ok(()), |list| check_within(list, path))?;
    if own_credentials::has_path(Path::new(path)) {
        return Err(format!(
            "'{path}' is where Weir itself finds credentials for a cloud: choose another path"
        ));
    }
    Ok(())
}

/// Checks the value of a setting that names files or objects in buckets.
///
/// **Errors**: `file-not-allowed`.
pub fn check_value(value: &Value) -> Result<()> {
    match value {
        Value::List(paths) => paths.iter().try_for_each(check_value),
        Value::Null => Ok(()),
        Value::Text(path) if path.is_empty() || is_in_bucket(path) => Ok(()),
        path => check_path(&path.as_text().map_or_else(|| path.to_string(), str::to_owned))
            .map_err(|reason| OperatorError::user("file-not-allowed", reason).permanent()),
    }
}

/// Checks the settings that a source or sink of this kind declares as paths.
///
/// **Errors**: `file-not-allowed`.
pub fn check(connectors: &Connectors, kind: &str, settings: &BTreeMap<String, Value>) -> Result<()> {
    let Some((_, kind)) = connectors.of_kind(kind) else { return Ok(()) };
    let paths = kind.settings.iter().copied().flatten().filter(|setting| setting.is_path);
    paths.filter_map(|setting| settings.get(setting.name)).try_for_each(check_value)
}

/// With `..` it could be a path on this machine, for a connector that knows no buckets.
fn is_in_bucket(path: &str) -> bool {
    weir_core::buckets::is_bucket(path) && !path.split('/').any(|part| part == "..")
}

/// Only absolute entries of the list count, so that a word such as `none` allows nothing.
fn check_within(list: &str, path: &str) -> Result<(), String> {
    let real = std::path::absolute(path).map(|path| resolved(&path));
    let mut directories = list.split(',').map(|entry| Path::new(entry.trim())).filter(|of| of.is_absolute());
    if real.is_ok_and(|real| directories.any(|directory| real.starts_with(resolved(directory)))) {
        return Ok(());
    }
    Err(format!(
        "'{path}' is outside the directories that jobs may use ({list}): choose a path there, or have \
         it added to {VARIABLE} of workers and coordinators"
    ))
}

/// The path without `.`, `..` and links, as far as it exists.
pub fn resolved(path: &Path) -> PathBuf {
    let mut found = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(found.pop()),
            part => found.push(part),
        }
        // A path that does not exist yet has no links.
        if let Ok(real) = found.canonicalize() {
            found = real;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_location_has_one_spelling() {
        let directory = tempfile::tempdir().expect("a directory");
        let real = directory.path().canonicalize().expect("exists");
        std::fs::create_dir(real.join("a")).expect("creates");
        std::os::unix::fs::symlink(real.join("a"), real.join("link")).expect("links");
        for spelling in
            ["a/x.csv", "./a/x.csv", "a/../a//x.csv", "link/x.csv", "new/../a/x.csv", "link/../a/x.csv"]
        {
            assert_eq!(resolved(&real.join(spelling)), real.join("a/x.csv"), "{spelling}");
        }
    }

    #[test]
    fn only_paths_below_the_directories_are_allowed() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().join("data");
        std::fs::create_dir(&root).expect("creates");
        std::os::unix::fs::symlink(directory.path(), root.join("link")).expect("links");
        let (list, root) = (format!("/nowhere, {}", root.display()), root.display());
        for inside in ["", "/new/x.csv", "/*.json", "/a/../b"] {
            assert_eq!(check_within(&list, &format!("{root}{inside}")), Ok(()));
        }
        for outside in ["2", "*", "/..", "/new/../../x", "/link/x", "/link/../data2"] {
            let refusal = check_within(&list, &format!("{root}{outside}")).expect_err(outside);
            assert!(refusal.contains("WEIR_JOB_FILES"), "{refusal}");
        }
        assert!(check_within(&list, "relative").is_err() && check_within("none", "/data").is_err());
    }
}
