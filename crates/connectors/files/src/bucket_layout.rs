//! Whether `PARTITIONED BY` gives a SQL table in a bucket directories, if no option says so. Releases up to
//! 0.2 wrote whole rows into the top of the path, and no reader takes both layouts at once. So a sink keeps
//! that flat layout where its path has such files, or its checkpoint's job has written them. It also does
//! where the coordinator may not look, because those releases needed access only on the workers.
//!
//! SQL plans the flat sink, with the settings of the partitioned one in [`IF_NEW`]. The submission decides,
//! and the job keeps the decision.

use tokio::runtime::Handle;
use weir_connector_kit::configured::SettingsMap;
use weir_core::error::report;
use weir_core::{Settings, Value};
use weir_operator_api::Result;

use crate::bucket::{Bucket, BucketAccess, RequestFailure};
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
/// **Errors**: the store does not answer.
pub fn decide(settings: &SettingsMap, sink: &SinkSettings, access: &BucketAccess) -> Result<SettingsMap> {
    let is_partitioned = match decision(settings) {
        Some(is_partitioned) => is_partitioned,
        None if sink.is_single_file => false,
        None if !weir_s3::address::is_s3(&sink.path) => true,
        None => !may_have_flat_files(sink, access)?,
    };
    Ok(recorded(settings, is_partitioned))
}

/// Whether the path has files at its top, or this process may not find out. A failure that may pass is an
/// error, so that it does not settle the layout for good.
fn may_have_flat_files(sink: &SinkSettings, access: &BucketAccess) -> Result<bool> {
    let without_access = |reason: String| {
        tracing::warn!("'{}' gets no partitions, because it cannot be listed: {reason}", sink.path);
        Ok(true)
    };
    let (directory, _) = sink.split_path()?;
    let bucket = match Bucket::open(&sink.path, access) {
        Ok(bucket) => bucket,
        Err(error) => return without_access(report(&error)),
    };
    // Only a request tells whether the machine has a role.
    if let Some(s3) = bucket.s3()
        && let Err(error) = Handle::current().block_on(s3.credentials().get_credential())
    {
        return without_access(bucket.cause(&error).to_string());
    }
    match bucket.has_visible_object(&directory) {
        Ok(has_files) => Ok(has_files),
        Err(error) if RequestFailure::of(&error).is_some_and(|failure| failure.is_refusal) => {
            without_access(report(&error))
        }
        Err(mut error) => {
            error.message += ", to see whether it has files without partitions: give the coordinator \
                              access, or set 'sink.partition-directories'";
            Err(error)
        }
    }
}

/// The warning of a sink that stays flat.
pub const FLAT_RISK: &str = "PARTITIONED BY has no effect on writing, because the path is that of one file, \
                             already has output without partitions, or may not be listed by the coordinator: \
                             for directories, write to a new path, and set 'sink.partition-directories' to \
                             'true'";
