//! Whether `PARTITIONED BY` gives a SQL table in a bucket directories, if no option says so. No reader takes
//! directories and whole rows at the top of the path at once. So a new job is refused where the path has such
//! files, and a restored job keeps its layout.
//!
//! SQL plans the flat sink, with the settings of the partitioned one in [`IF_NEW`]. The submission writes the
//! layout into the job.

use weir_connector_api::{OperatorError, Result, SettingsMap};
use weir_core::{Settings, Value};

use crate::bucket::{Bucket, BucketAccess};
use crate::options::SINK;
use crate::partitions::PARTITION_BY;
use crate::sink_settings::SinkSettings;

/// The setting with the settings that partition the sink.
pub const IF_NEW: &str = "partitioned_if_new";
/// The setting that says that they were rejected.
pub const STAYS_FLAT: &str = "stays_flat";

/// Records the problems of both settings.
pub fn check(settings: &Settings<'_>) {
    if settings.get(IF_NEW).is_some_and(|value| value.as_map().is_none()) {
        settings.problem(IF_NEW, "expected a map of settings");
    }
    _ = SINK.on(settings).get::<bool>(STAYS_FLAT);
}

/// Whether the decision is made, and for directories.
fn decision(settings: &SettingsMap) -> Option<bool> {
    match settings.contains_key(STAYS_FLAT) {
        true => Some(false),
        false => settings.contains_key(PARTITION_BY).then_some(true),
    }
}

/// The settings that record a decision.
fn recorded(settings: &SettingsMap, is_partitioned: bool) -> SettingsMap {
    match is_partitioned {
        true => settings.get(IF_NEW).and_then(Value::as_map).cloned().unwrap_or_default(),
        false => SettingsMap::from([(STAYS_FLAT.to_owned(), Value::Bool(true))]),
    }
}

/// Gives a restored sink the layout that it had `before` in the same path.
pub fn carry_over(before: &SettingsMap, settings: &mut SettingsMap) {
    let path =
        |settings: &SettingsMap| Some(settings.get("path")?.as_text()?.trim_end_matches('/').to_owned());
    if settings.contains_key(IF_NEW) && decision(settings).is_none() && path(before) == path(settings) {
        let added = recorded(settings, before.contains_key(PARTITION_BY));
        settings.extend(added);
    }
}

/// The settings that a submission adds, also for a decision that is made: a named job keeps only these.
/// Blocks its thread.
///
/// **Errors**: those of [`check_no_flat_files`].
pub fn decide(settings: &SettingsMap, sink: &SinkSettings, access: &BucketAccess) -> Result<SettingsMap> {
    let is_partitioned = match decision(settings) {
        Some(is_partitioned) => is_partitioned,
        None if sink.is_single_file => false,
        None => {
            check_no_flat_files(sink, access)?;
            true
        }
    };
    Ok(recorded(settings, is_partitioned))
}

/// **Errors**: a path in S3 has files at its top, or cannot be listed.
fn check_no_flat_files(sink: &SinkSettings, access: &BucketAccess) -> Result<()> {
    if !weir_s3::address::is_s3(&sink.path) {
        return Ok(());
    }
    let (directory, _) = sink.split_path()?;
    let listed = Bucket::open(&sink.path, access).and_then(|bucket| bucket.has_visible_object(&directory));
    let has_files = listed.map_err(|mut error| {
        error.message += ", to see whether it has files without partitions: give the coordinator access, or \
                          set 'sink.partition-directories'";
        error
    })?;
    if has_files {
        let message = format!(
            "'{}' has files without partitions: to add more of those, set 'sink.partition-directories' = \
             'false'; for directories, write to a new path",
            sink.path
        );
        return Err(OperatorError::user("sink-io", message));
    }
    Ok(())
}

/// The warning of a sink that stays flat.
pub const FLAT_RISK: &str = "PARTITIONED BY has no effect on writing, because the path is that of one file, \
                             or the job is restored from one that wrote there without partitions: for \
                             directories, write to a new path";
