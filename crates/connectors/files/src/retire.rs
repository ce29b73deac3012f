//! Retires a run of the primary site in the directory of a `file_sink`. Everything here blocks its thread.
//!
//! No rename compares first. So a promotion writes a note, and *then* removes the hidden parts from after
//! the copy. A publisher has its parts, and *then* looks for the note: it finds that, or has nothing to show.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use weir_connector_api::Result;
use weir_connector_api::promotion::{Effect, Outlook, PrimarySink, Step, retired};

use crate::bucket::BucketAccess;
use crate::names::{HiddenFileKind, beginning_of_ten, mark_of, read_hidden, read_upload};
use crate::objects::Objects;
use crate::part::sink_io;
use crate::pins;
use crate::sink_settings::SinkSettings;
use crate::sink_state::FileSinkState;
use crate::storage::{OutputStorage, OutputStorages};

/// The content of a note. Only its name counts.
pub const NOTE: &str = "A standby site has taken this output over.\n";
/// So many of each subtask's newest parts are looked for. Older ones may have expired.
const PARTS_CHECKED: usize = 16;

/// See [`weir_connector_api::Sink::retire`].
pub fn retire(
    settings: &SinkSettings,
    access: BucketAccess,
    primary: &PrimarySink,
    step: Step,
) -> Result<Outlook> {
    let (context, (directory, _)) = (&primary.context, settings.split_path()?);
    let (mark, target) = (mark_of(context.job, &context.sink), target(&directory));
    let mut storages = OutputStorages::new(access, context.control.clone());
    let storage = storages.of(&directory)?;
    if matches!(storage, OutputStorage::Disk) && !directory.is_dir() {
        return Ok(primary.absent(&target));
    }
    let values = primary.copy.iter().flat_map(|copy| &copy.states).flat_map(|state| &state.values);
    let states = Vec::from_iter(values.filter_map(FileSinkState::of_value));
    let is_later = |hidden| match hidden {
        HiddenFileKind::Part(part) => !states.iter().any(|state| state.covered.covers(part)),
        HiddenFileKind::Whole => true,
    };
    if step == Step::Fence {
        // The primary sweeps when it fails.
        primary.copy.iter().try_for_each(|copy| pins::pin(copy, &mark, (&mut storages, &directory)))?;
        storage.write_note(&note(&directory, &mark), NOTE.as_bytes())?;
        pins::sweep(&mut storages, &directory, &mark, |_, hidden| is_later(hidden))?;
    }
    let read =
        |name: &String| read_hidden(&mark, name).or(read_upload(&mark, name).map(HiddenFileKind::Part));
    let begun = pins::read_names(&storage, &directory.join(pins::publishing_name(&mark)))?;
    let is_behind = match FileSinkState::last_written(&states) {
        // The restored job checks each part of a single file.
        Some(last) if settings.is_single_file => {
            let is_own = |name: &String| read_hidden(&mark, name).is_some();
            last.mark == mark
                && begun.is_none()
                && !storage.hidden_files(&directory)?.iter().any(|file| is_own(&file.name))
        }
        Some(last) => lacks_parts(&last, &storage, &directory, settings.partition_by.is_some())?,
        None => false,
    };
    if is_behind {
        return Ok(primary.behind(&target));
    }
    let (effect, what) = match begun.map(|names| names.iter().filter_map(read).any(is_later)) {
        _ if settings.is_single_file => (Effect::Exact, "gets the file when the job ends"),
        Some(true) => (Effect::Repeats, "already has parts from after the copy"),
        // A run removes its record when it ends.
        None if !primary.has_stopped => (Effect::Repeats, "may have parts from after the copy"),
        _ => (Effect::Exact, "has no parts from after the copy"),
    };
    Ok(Outlook::new(effect, format!("{target} {what}")))
}

/// Whether one of the newest parts is not shown. The record of a publication proves nothing, since it comes
/// before its parts. So a directory whose reader takes the parts cannot be told from a replica that lags.
fn lacks_parts(
    written: &FileSinkState,
    storage: &OutputStorage,
    directory: &Path,
    is_partitioned: bool,
) -> Result<bool> {
    let (mark, mut missing) = (&written.mark, written.covered.newest(PARTS_CHECKED));
    let beginnings = BTreeSet::from_iter(missing.iter().map(|part| beginning_of_ten(mark, *part)));
    let mut found = |name: &str| _ = read_upload(mark, name).map(|part| missing.remove(&part));
    match storage {
        OutputStorage::Bucket(bucket) if is_partitioned => {
            Objects::walk(bucket.clone(), &directory.to_string_lossy(), found)?
        }
        OutputStorage::Bucket(bucket) => {
            for beginning in beginnings {
                bucket.objects_in(directory, &beginning)?.iter().for_each(|(name, _)| found(name));
            }
        }
        OutputStorage::Disk => {
            let mut left = vec![directory.to_owned()];
            while let Some(next) = left.pop() {
                for entry in next.read_dir().map_err(|error| sink_io("list", &next, error))?.flatten() {
                    match entry.file_name().to_string_lossy() {
                        partition if partition.contains('=') && entry.path().is_dir() => {
                            left.push(entry.path())
                        }
                        name => found(&name),
                    }
                }
            }
        }
    }
    Ok(!missing.is_empty())
}

/// **Errors**: the job of this mark is retired; `sink-io`.
pub fn check(storage: &OutputStorage, directory: &Path, mark: &str) -> Result<()> {
    storage.size(&note(directory, mark))?.map_or(Ok(()), |_| Err(retired(&target(directory))))
}

fn note(directory: &Path, mark: &str) -> PathBuf {
    directory.join(format!(".{mark}.retired"))
}

fn target(directory: &Path) -> String {
    format!("the directory '{}'", directory.display())
}
