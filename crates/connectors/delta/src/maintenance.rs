//! Keeps a table quick to read: merges small files, writes checkpoints of the log, and deletes what has
//! expired. It runs between two publications of a sink, and no row depends on it. Every call blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_schema::{DataType, Field, Schema};
use object_store::ObjectMeta;
use weir_connector_api::{CommitContext, Result};
use weir_file_store::is_unfinished;
use weir_file_store::merges::{FileFigures, TARGETS_PER_ROUND, merges};
use weir_file_store::table_reader::without_deleted;

use crate::action::{DataFile, Effect, PartitionValues};
use crate::commit::TRIES_MAX;
use crate::data_file::{BATCH_ROWS, FileReader, FileWriter, deleted_rows, is_own, path_prefix, vector_path};
use crate::settings::SinkSettings;
use crate::store::{LOG, Store};
use crate::version::{self, FILE_RETENTION, LOG_RETENTION, Version, of_kernel};

/// Versions from one checkpoint of the log to the next, unless the table says otherwise.
const CHECKPOINT_INTERVAL: u64 = 10;
/// Cleaning up lists the whole table, so it is rare.
const CLEANUP_INTERVAL_MS: i64 = 3_600_000;
/// The protocol keeps sidecars for a day, because they are written before their checkpoint.
const SIDECAR_AGE_MS_MIN: i64 = 24 * 3_600_000;

/// Does what is due. `written_ms` is when the oldest file of the cut was written that was just published, and
/// `cleaned_ms` is when this process has last cleaned the table up.
pub fn run(
    store: &Arc<Store>,
    settings: &SinkSettings,
    context: &CommitContext,
    written_ms: i64,
    cleaned_ms: &mut Option<i64>,
) -> Result<()> {
    let version = Version::required(store)?;
    let interval =
        version.snapshot.table_properties().checkpoint_interval.map_or(CHECKPOINT_INTERVAL, u64::from);
    if version.number()
        < version.snapshot.log_segment().checkpoint_version.unwrap_or(0).saturating_add(interval)
    {
        return Ok(());
    }
    version.check_writable()?;
    // A file that cannot be merged must not keep the log from its checkpoint.
    let merged = match settings.maintains {
        true => {
            rewrite(&version, settings.target_file_bytes, context).and_then(|done| swap(store, done, context))
        }
        false => Ok(()),
    };
    context.control.advance()?;
    let version = Version::required(store)?;
    version.snapshot.checkpoint(&store.engine, None).map_err(|error| of_kernel(store, error))?;
    store.sync(&format!("{LOG}/{:020}.checkpoint.parquet", version.number()))?;
    store.sync(&format!("{LOG}/_last_checkpoint"))?;
    let now_ms = context.clock.wall_unix_us() / 1000;
    if settings.maintains && cleaned_ms.is_none_or(|cleaned_ms| now_ms - cleaned_ms >= CLEANUP_INTERVAL_MS) {
        *cleaned_ms = Some(now_ms);
        // After an outage, later cuts wait behind this one, and their files are almost as old.
        clean_up(&version, now_ms.min(written_ms), context)?;
    }
    merged
}

fn figures(file: &DataFile) -> FileFigures<PartitionValues> {
    FileFigures {
        partition: file.partition_values.clone(),
        size_bytes: file.size,
        row_count: file.row_count(),
        deleted_count: file.deletion_vector.as_ref().map_or(0, |vector| vector.cardinality as u64),
    }
}

/// Files, and a new one with all their rows that were not deleted.
pub struct Merged {
    old: Vec<DataFile>,
    new: DataFile,
}

/// Writes merged files, which are not part of the table yet.
pub fn rewrite(version: &Version, target_bytes: u64, context: &CommitContext) -> Result<Vec<Merged>> {
    let (store, partition_by) = (&version.store, version.metadata().partition_columns());
    let table = version.schema()?;
    let in_files = table.fields().iter().filter(|field| !partition_by.contains(field.name()));
    let in_files = in_files.map(|of| Field::new(of.name(), of.data_type().clone(), true));
    let schema = Arc::new(Schema::new(Vec::from_iter(in_files)));
    let (mut merged, mut rewritten_bytes, mut memory) = (Vec::new(), 0, context.memory.buffer());
    let mut files = version.files()?;
    files.retain(|file| !store.legacy_files.lock().contains(&file.path));
    for group in merges(files, figures, target_bytes) {
        let bytes: u64 = group.iter().map(|file| file.size).sum();
        memory.set(2 * bytes as usize);
        let (mut writer, mut old) = (FileWriter::new(Arc::clone(&schema))?, Vec::new());
        for file in group {
            context.control.advance()?;
            let mut reader = FileReader::open(store, &file, &schema, (0, BATCH_ROWS))?;
            // Readers disagree on its old dates, so any copy would change them for some.
            if reader.calendar.is_some() {
                store.legacy_files.lock().insert(file.path);
                continue;
            }
            let deleted = deleted_rows(store, &file)?;
            while let Some((first, rows)) = reader.next_rows()? {
                context.control.advance()?;
                writer.write(&without_deleted(rows, first, &deleted)?)?;
            }
            old.push(file);
        }
        if old.len() < 2 && old.iter().all(|file| file.deletion_vector.is_none()) {
            continue;
        }
        let values = old[0].partition_values.clone();
        let place = (path_prefix(&version.mark(), partition_by, &values), values);
        // It keeps the age of its rows, because sources read the oldest files first.
        merged.push(Merged { new: writer.finish(store, place, old[0].modification_time)?, old });
        rewritten_bytes += bytes;
        if rewritten_bytes >= TARGETS_PER_ROUND * target_bytes {
            break;
        }
    }
    Ok(merged)
}

/// Puts merged files in the place of their parts. A merge is dropped if another writer has touched one of its
/// parts since: it would bring deleted rows back.
pub fn swap(store: &Arc<Store>, mut merged: Vec<Merged>, context: &CommitContext) -> Result<()> {
    for _ in 0..TRIES_MAX {
        if merged.is_empty() {
            break;
        }
        let version = Version::required(store)?;
        version.check_writable()?;
        let live = BTreeMap::from_iter(version.files()?.into_iter().map(|of| (of.path, of.deletion_vector)));
        merged
            .retain(|merge| merge.old.iter().all(|file| live.get(&file.path) == Some(&file.deletion_vector)));
        let (now_ms, mut actions) = (context.clock.wall_unix_us() / 1000, Vec::new());
        for Merged { old, new } in &merged {
            actions.extend(old.iter().map(|file| file.remove(Effect::MovesRows, now_ms)));
            actions.push(new.add(Effect::MovesRows));
        }
        context.control.advance()?;
        if actions.is_empty() || version::commit(store, version.number() + 1, ("OPTIMIZE", now_ms), &actions)?
        {
            break;
        }
    }
    Ok(())
}

/// Deletes the files that no version within the table's retention needs.
pub fn clean_up(version: &Version, now_ms: i64, context: &CommitContext) -> Result<()> {
    let (store, properties) = (&version.store, version.snapshot.table_properties());
    // A retention that the kernel cannot read may be longer than the default. Of "interval 1 week 3 days"
    // it reads only the week.
    let horizon_ms = |property: &str, read: Option<Duration>, default: Duration| {
        let retention = match version.metadata().configuration().get(property) {
            Some(text) => read.filter(|_| text.split_whitespace().count() == 3)?,
            None => default,
        };
        Some(now_ms.saturating_sub(i64::try_from(retention.as_millis()).ok()?))
    };
    let delete = |expired: Vec<ObjectMeta>| {
        expired
            .into_iter()
            .try_for_each(|file| context.control.advance().and_then(|()| store.delete(file.location)))
    };
    let retention = properties.deleted_file_retention_duration;
    if let Some(horizon_ms) = horizon_ms("delta.deletedFileRetentionDuration", retention, FILE_RETENTION) {
        // Whatever the table says, files that wait for their commit are left alone.
        delete(expired_files(version, horizon_ms.min(now_ms - CLEANUP_INTERVAL_MS))?)?;
    }
    let horizon_ms =
        horizon_ms("delta.logRetentionDuration", properties.log_retention_duration, LOG_RETENTION);
    if let Some(horizon_ms) = horizon_ms.filter(|_| properties.enable_expired_log_cleanup != Some(false)) {
        delete(expired_log(store, horizon_ms.min(now_ms - CLEANUP_INTERVAL_MS))?)?;
        delete(expired_sidecars(store, horizon_ms.min(now_ms - SIDECAR_AGE_MS_MIN), context)?)?;
    }
    Ok(())
}

/// Weir's own files that were not part of the table at any time since the horizon.
fn expired_files(version: &Version, horizon_ms: i64) -> Result<Vec<ObjectMeta>> {
    let (store, mark) = (&version.store, version.mark());
    let (root, partition_by) = (store.locate("")?, version.metadata().partition_columns().to_vec());
    let mut old = store.list("", move |file| {
        let parts = Vec::from_iter(file.location.prefix_match(&root).into_iter().flatten());
        let parts: Vec<&str> = parts.iter().map(AsRef::as_ref).collect();
        is_own(&parts, &mark, &partition_by) && file.last_modified.timestamp_millis() < horizon_ms
    })?;
    // Listing takes long, and a restored job may have published old files meanwhile.
    let (version, mut needed) = (Version::required(store)?, BTreeSet::new());
    let removals = version.removals()?.into_iter();
    let recent = removals.filter(|of| of.deletion_timestamp.is_none_or(|time_ms| time_ms >= horizon_ms));
    let live = version.files()?.into_iter().map(|file| (file.path, file.deletion_vector));
    for (path, vector) in live.chain(recent.map(|file| (file.path, file.deletion_vector))) {
        let vector = vector.map(|vector| vector_path(store, &vector)).transpose()?.flatten();
        for path in [path].into_iter().chain(vector) {
            // Names are unique, and the same however a path is spelled.
            needed.extend(store.locate(&path)?.filename().map(str::to_owned));
        }
    }
    old.retain(|file| file.location.filename().is_some_and(|name| !needed.contains(name)));
    Ok(old)
}

/// The log before its last checkpoint that is older than the horizon, oldest first, and unfinished commits
/// of that age.
fn expired_log(store: &Store, horizon_ms: i64) -> Result<Vec<ObjectMeta>> {
    let directory = store.locate(LOG)?;
    let mut old = store.list(LOG, move |file| {
        let depth = file.location.prefix_match(&directory).map(Iterator::count);
        depth == Some(1) && file.last_modified.timestamp_millis() < horizon_ms
    })?;
    let number = |file: &ObjectMeta| file.location.filename()?.split_once('.')?.0.parse::<u64>().ok();
    let checkpoints = old.iter().filter(|file| file.location.as_ref().ends_with(".checkpoint.parquet"));
    let first_kept = checkpoints.filter_map(number).max().unwrap_or(0);
    let is_left = |file: &ObjectMeta| file.location.filename().is_some_and(is_unfinished);
    old.retain(|file| is_left(file) || number(file).is_some_and(|number| number < first_kept));
    old.sort_by_key(number);
    Ok(old)
}

/// The sidecars from before the horizon that no checkpoint of the log names.
fn expired_sidecars(store: &Arc<Store>, horizon_ms: i64, context: &CommitContext) -> Result<Vec<ObjectMeta>> {
    let is_old = move |file: &ObjectMeta| {
        file.location.extension() == Some("parquet") && file.last_modified.timestamp_millis() < horizon_ms
    };
    let mut old = store.list(&format!("{LOG}/_sidecars"), is_old)?;
    if old.is_empty() {
        return Ok(old);
    }
    let directory = store.locate(LOG)?;
    let checkpoints = store.list(LOG, move |file| {
        file.location.prefix_match(&directory).map(Iterator::count) == Some(1)
            && file.location.filename().is_some_and(|name| name.contains(".checkpoint."))
            && matches!(file.location.extension(), Some("json" | "parquet"))
    })?;
    for checkpoint in checkpoints {
        context.control.advance()?;
        for path in sidecars_of(store, &checkpoint)? {
            let needed = store.locate(&path)?;
            old.retain(|file| file.location.filename() != needed.filename());
        }
    }
    Ok(old)
}

fn sidecars_of(store: &Arc<Store>, checkpoint: &ObjectMeta) -> Result<Vec<String>> {
    let (path, mut named) =
        (format!("{LOG}/{}", checkpoint.location.filename().unwrap_or_default()), Vec::new());
    if checkpoint.location.extension() == Some("json") {
        let text = store.read(&path)?.unwrap_or_default();
        for action in serde_json::Deserializer::from_slice(&text).into_iter::<serde_json::Value>() {
            let action = action.map_err(|error| store.unread(&path, &error))?;
            named.extend(action["sidecar"]["path"].as_str().map(str::to_owned));
        }
        return Ok(named);
    }
    let sidecar = Field::new_struct("sidecar", vec![Field::new("path", DataType::Utf8, true)], true);
    let file = DataFile { path, size: checkpoint.size, ..DataFile::default() };
    let mut reader = FileReader::open(store, &file, &Schema::new(vec![sidecar]), (0, BATCH_ROWS))?;
    while let Some((_, rows)) = reader.next_rows()? {
        let paths = rows.column(0).as_struct().column(0).as_string::<i32>().iter().flatten();
        named.extend(paths.filter(|path| !path.is_empty()).map(str::to_owned));
    }
    Ok(named)
}
