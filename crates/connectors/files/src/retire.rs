//! Retires a run of the primary site in the directory of a `file_sink`. Everything here blocks its thread.
//!
//! No rename compares first. So a promotion writes a note, and *then* removes the hidden parts from after
//! the copy. A publisher has its parts, and *then* looks for the note: it finds that, or has nothing to show.

use std::path::{Path, PathBuf};

use weir_operator_api::Result;
use weir_operator_api::promotion::{Effect, Outlook, PrimarySink, Step, retired};

use crate::bucket::{BucketAccess, is_hidden};
use crate::commit::FileCommit;
use crate::names::{HiddenFileKind, mark_of, read_hidden, read_upload};
use crate::part::sink_io;
use crate::pins;
use crate::sink_settings::SinkSettings;
use crate::sink_state::FileSinkState;
use crate::storage::{OutputStorage, OutputStorages};

/// The content of a note. Only its name counts.
pub const NOTE: &str = "A standby site has taken this output over.\n";

/// See [`weir_operator_api::SinkFactory::retire`].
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
    let had_parts = states.iter().any(|state| state.covered.has_parts());
    if had_parts && begun.is_none() && !has_trace(settings, primary, (&storage, &directory))? {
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

/// Whether a directory without the run's record has its parts, as far as the copy tells where they are.
/// Another bucket or an empty mount point has none, but so has a directory whose reader takes them.
fn has_trace(
    settings: &SinkSettings,
    primary: &PrimarySink,
    (storage, directory): (&OutputStorage, &Path),
) -> Result<bool> {
    let Some(copy) = &primary.copy else { return Ok(true) };
    for output in &copy.committables {
        let commit = FileCommit::of_value(&output.description)?;
        // The copy has the primary's paths.
        let name =
            commit.part_to_show().and_then(|(hidden, shown)| shown.strip_prefix(hidden.parent()?).ok());
        if let Some(name) = name
            && storage.size(&directory.join(name))?.is_none()
        {
            return Ok(false);
        }
    }
    let mark = mark_of(copy.job, &copy.sink);
    Ok(match storage {
        _ if settings.is_single_file => {
            storage.hidden_files(directory)?.iter().any(|file| read_hidden(&mark, &file.name).is_some())
        }
        OutputStorage::Bucket(bucket) => !bucket.objects_in(directory, &format!("part-{mark}"))?.is_empty(),
        OutputStorage::Disk => {
            let entries = directory.read_dir().map_err(|error| sink_io("list", directory, error))?;
            entries.flatten().any(|entry| !is_hidden(&entry.path()))
        }
    })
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
