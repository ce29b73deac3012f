//! The `s3.*` settings of sources and sinks, and their addresses in buckets (pure).

use std::collections::BTreeMap;

use weir_connector_kit::local_path;
use weir_core::Settings;
use weir_file_store::{has_unusable_part, read_bucket_options};
use weir_s3::S3Options;
use weir_s3::address::{is_bucket, split};

/// Reads how buckets are reached, and checks that each of the `paths` is in one or on a disk. The planner has
/// filled in the job's keys where the operator has none.
pub fn read_s3(settings: &Settings<'_>, paths: &[String]) -> S3Options {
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
            Ok((_, rest)) if !rest.is_empty() && has_unusable_part(rest.trim_end_matches('/')) => {
                let reason = format!("'{path}' has a part between slashes that is empty, '.' or '..'");
                settings.problem("path", reason);
            }
            Ok(_) => {}
        }
    }
    read_bucket_options(settings, BTreeMap::new())
}
