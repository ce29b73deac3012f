//! The `s3.*` settings of sources and sinks, and their addresses in buckets (pure).

use std::collections::BTreeMap;

use weir_connector_kit::local_path;
use weir_core::Settings;
use weir_s3::S3Options;
use weir_s3::address::{is_bucket, split};
use weir_s3::options::{KEYS, S3_ALLOW_HTTP, S3_ENDPOINT, S3_PATH_STYLE};

/// Reads how buckets are reached, and checks that each of the `paths` is in one or on a disk. The planner has
/// filled in the job's keys where the operator has none.
pub fn read_s3(settings: &Settings<'_>, paths: &[String]) -> S3Options {
    let has_gaps =
        |rest: &str| rest.trim_end_matches('/').split('/').any(|part| matches!(part, "" | "." | ".."));
    for path in paths.iter().filter(|path| !is_bucket(path)) {
        local_path::check(
            settings,
            "path",
            path,
            "a path on the file systems of the workers, s3://, gs:// or abfss://",
        );
    }
    for path in paths.iter().filter(|path| is_bucket(path)) {
        match split(path) {
            Err(error) => settings.problem("path", error.to_string()),
            Ok((_, rest)) if !rest.is_empty() && has_gaps(rest) => {
                let reason = format!("'{path}' has a part between slashes that is empty, '.' or '..'");
                settings.problem("path", reason);
            }
            Ok(_) => {}
        }
    }
    let given = |key: &str| {
        let text = match key {
            S3_PATH_STYLE | S3_ALLOW_HTTP => settings.boolean(key)?.to_string(),
            _ => settings.text(key)?,
        };
        Some((key.to_owned(), text))
    };
    let keys: BTreeMap<String, String> = KEYS.into_iter().filter_map(given).collect();
    S3Options::from_config(&keys).unwrap_or_else(|error| {
        let key = KEYS.into_iter().find(|key| *key == error.subject).unwrap_or(S3_ENDPOINT);
        settings.problem(key, error.reason);
        S3Options::default()
    })
}
