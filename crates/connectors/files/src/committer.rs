//! Publishes the output of file sinks: renames parts on disk, completes uploads in a bucket. Runs after the
//! commit point, and again when the answer to an earlier order was lost.
//!
//! Both operations are atomic, also where an older file has the same name: readers see the old file or the
//! new one, whole. A part whose hidden form is gone and whose target exists was published before.
//!
//! Readers of a directory may move and remove what they have read. A job once could not start from its last
//! checkpoint, because a loader had taken the parts away. So publishers record which parts they begin to
//! publish (`pins.rs`). A part that is gone in both forms is an error unless it was recorded, or is known to
//! be published. Otherwise a publisher on a machine without the shared disk would confirm rows that nobody
//! can see. The record stays until the job is swept: no publisher knows whether its answer will arrive.
//!
//! A single file of several parts is first joined: on disk under a hidden name (`staged.rs`), in a bucket as
//! an upload. After it is visible its parts are removed in order. So a missing first part means that the file
//! was published. Parts that a savepoint needs stay (`pins.rs`); once the file is published they are orphans.
//!
//! No rename compares first, so a publisher that was given up is fenced by what it renames. It makes its
//! hidden file or upload, *then* looks whether it is still wanted ([`last_look`]), and then shows it. Its
//! successor records that it is done, and *then* removes all such files and uploads. So the old one either
//! sees the record, or has nothing left to show, wherever it freezes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use weir_connector_api::sink::SinkCommitter;
use weir_connector_api::{
    CommitContext, Committable, CommittedCut, OperatorError, PinnedOutput, Result, SinkLeftovers,
};
use weir_core::planted::{self, planted};
use weir_core::{FencingToken, JobId, OperatorUid};

use crate::bucket::{Bucket, BucketAccess, RequestFailure};
use crate::commit::{FileCommit, JoinedFile};
use crate::confine::check_commit;
use crate::join::{PartJoiner, part_lost};
use crate::names::{HiddenFileKind, PartNames, home_of, mark_of, read_hidden};
use crate::part::{PartPaths, create_directory, sink_io, sync_directory};
use crate::pins::{self, Pins};
use crate::sink_settings::SinkSettings;
use crate::sink_state::{FilePart, part_path};
use crate::staged::{StagedFile, warn_if_taken, warn_of_doubt};
use crate::staged_upload::StagedUpload;
use crate::storage::{OutputStorage, OutputStorages};
use crate::success::SuccessFiles;
use crate::{overwrite, private, retire};

/// Publishes the output of file sinks.
#[derive(Clone, Debug)]
pub struct FileCommitter {
    /// How buckets are reached.
    pub access: BucketAccess,
    /// The settings of the sink.
    pub settings: SinkSettings,
    /// The job and sink that publish.
    pub context: CommitContext,
}

/// A commit, and whether the engine knows that it was published.
type MaybeConfirmed = (FileCommit, bool);

/// The directory of a sink, and its single file if it has one.
type OwnOutput = (PathBuf, Option<String>);

impl FileCommitter {
    /// The names of a sink's output, in the directory that its settings name now.
    fn names(&self, job: JobId, sink: &OperatorUid) -> Result<PartNames> {
        Ok(PartNames::new(job, sink, self.settings.split_path()?, self.settings.extension()))
    }

    fn storages(&self) -> OutputStorages {
        OutputStorages::new(self.access.clone(), self.context.control.clone())
    }

    /// The storages for removing what a job leaves. The job ends only after that.
    fn storages_to_clear(&self) -> OutputStorages {
        OutputStorages::new(self.access.clone().impatient(), self.context.control.clone())
    }

    /// The mark of the job and sink that publish.
    fn mark(&self) -> String {
        mark_of(self.context.job, &self.context.sink)
    }

    fn is_confirmed(&self, cut: &CommittedCut, committable: &Committable) -> bool {
        cut.incarnation == self.context.incarnation && committable.checkpoint <= self.context.published
    }
}

#[async_trait]
impl SinkCommitter for FileCommitter {
    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let are_confirmed: Vec<bool> = committables.iter().map(|one| self.is_confirmed(cut, one)).collect();
        let (mut storages, mark, settings) = (self.storages(), self.mark(), self.settings.clone());
        let own = settings.split_path()?;
        run(move || {
            let commits: Vec<_> = read(&committables, &own)?.into_iter().zip(are_confirmed).collect();
            let (directory, _) = own;
            let missing = publish(&commits, (&mark, &directory), &mut storages)?;
            if settings.overwrite.is_some() {
                remove_replaced(&commits, &settings, missing.as_deref(), &mut storages)?;
            }
            let Some(success_files) = &settings.success_files else { return Ok(()) };
            mark_partitions(&commits, success_files, &directory, &mut storages)
        })
        .await
    }

    async fn discard(&mut self, committables: Vec<Committable>) -> Result<()> {
        let (mut storages, mut known) = (self.storages_to_clear(), KnownPins::new());
        let own = self.settings.split_path()?;
        clear(move || {
            let commits = read(&committables, &own)?;
            commits.iter().try_for_each(|commit| discard(commit, &mut storages, &mut known))
        })
        .await
    }

    async fn pin(&mut self, output: PinnedOutput) -> Result<()> {
        let (names, mut storages) = (self.names(output.job, &output.sink)?, self.storages());
        run(move || pins::pin(&output, names.mark(), (&mut storages, names.directory()))).await
    }

    async fn release(&mut self, output: PinnedOutput) -> Result<()> {
        let (names, mut storages) = (self.names(output.job, &output.sink)?, self.storages());
        run(move || pins::release(&output, names.mark(), (&mut storages, names.directory()))).await
    }

    async fn sweep(&mut self, leftovers: SinkLeftovers) -> Result<()> {
        let (names, mut storages) = (self.names(leftovers.job, &leftovers.sink)?, self.storages_to_clear());
        if let Some(last) = leftovers.last.clone().filter(|_| leftovers.keeps_last) {
            let is_unpublished = last.committables.iter().any(|one| one.checkpoint > self.context.published);
            let (names, mut storages) = (names.clone(), storages.clone());
            let pinned = run(move || pins::pin(&last, names.mark(), (&mut storages, names.directory())));
            // The pin tells a later job that this output was not published. That is worth ten more rounds,
            // if each fails at once.
            pinned.await.map_err(|error| match RequestFailure::of(&error) {
                Some(failure) if !(is_unpublished && failure.is_refusal) => error.permanent(),
                _ => error,
            })?;
        }
        clear(move || {
            let mut directories = BTreeSet::from([names.directory().to_path_buf()]);
            if let Some(last) = &leftovers.last {
                directories.extend(pins::directories_of(last, names.directory())?);
            }
            // A job with a new path has also published in the directories of its savepoint.
            for directory in &directories {
                // Otherwise a publisher that was given up could finish its record behind the sweep.
                pins::remove_unfinished(&storages.of(directory)?, directory, names.mark())?;
                // The records go before the files: one that they name and that is gone counts as shown.
                pins::forget_begun(&storages.of(directory)?, directory, names.mark())?;
                pins::sweep(&mut storages, directory, names.mark(), |_, _| true)?;
            }
            pins::release_for_job(names.mark(), directories, &mut storages)
        })
        .await
    }
}

/// Decodes committables, which may come from a savepoint, and checks all before any is carried out.
fn read(committables: &[Committable], (directory, file): &OwnOutput) -> Result<Vec<FileCommit>> {
    let own = (directory.as_path(), file.as_deref());
    let checked = |committable: &Committable| {
        let commit = FileCommit::of_value(&committable.description)?;
        check_commit(&commit, own).map(|()| commit)
    };
    committables.iter().map(checked).collect()
}

pub(super) async fn run<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = weir_blocking::spawn(work).await;
    done.map_err(|error| OperatorError::internal("publishing files panicked").because(error))?
}

/// Runs a removal. The coordinator repeats a failed one ten times, which suits a disk that fails at once. A
/// request to a bucket was repeated already, and ten more rounds would keep a job from being cancelled.
async fn clear(work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    run(work)
        .await
        .map_err(|error| if RequestFailure::of(&error).is_some() { error.permanent() } else { error })
}

/// Returns a part that is gone in both forms and counts as taken by its reader, if there is one.
fn publish(
    commits: &[MaybeConfirmed],
    (mark, own): (&str, &Path),
    storages: &mut OutputStorages,
) -> Result<Option<PathBuf>> {
    retire::check(&storages.of(own)?, own, mark)?;
    let mut parts: BTreeMap<&Path, BTreeSet<String>> = BTreeMap::new();
    for (directory, name) in commits.iter().filter_map(|(commit, _)| home_of(commit.part_to_show()?.0)) {
        parts.entry(directory).or_default().insert(name.to_owned());
    }
    for (directory, names) in &mut parts {
        *names = pins::record_begun(&storages.of(directory)?, directory, (mark, names))?;
    }
    let mut known = KnownPins::new();
    let mut missing = None;
    for (commit, is_confirmed) in commits {
        storages.control.advance()?;
        let shown = match commit {
            // Cuts repeat it until the slowest sink of the job has published them.
            _ if *is_confirmed && commit.part_to_show().is_some() => Ok(()),
            FileCommit::RenamePart(part) => rename_part(part),
            FileCommit::CompleteUpload { target, upload } => {
                bucket_of(target, storages)?.complete(target, upload)
            }
            FileCommit::JoinParts(whole) => publish_file(whole, mark, storages),
            FileCommit::MarkPartition { .. }
            | FileCommit::RemoveReplaced { .. }
            | FileCommit::CloseDirectory { .. } => Ok(()),
        };
        let part = commit.part_to_show().and_then(|(hidden, target)| Some((home_of(hidden)?, target)));
        let Some(((directory, name), target)) = part else {
            shown?;
            continue;
        };
        let begun = parts.entry(directory).or_default();
        let Err(error) = shown else {
            begun.insert(name.to_owned());
            continue;
        };
        let was_shown = error.code == "sink-part-lost" && begun.contains(name);
        if !was_shown || storages.of(target)?.size(target)?.is_some() {
            return Err(error);
        }
        missing = Some(target.to_path_buf());
        if pins_of(directory, &storages.of(directory)?, &mut known)?.is_in_doubt(name) {
            warn_of_doubt(target, &storages.control);
        } else {
            tracing::info!("'{}' is gone: it was published, and its reader has taken it", target.display());
        }
    }
    for (directory, names) in parts {
        let storage = storages.of(directory)?;
        // A rename is durable only when its directory is synced.
        storage.sync(directory)?;
        // A savepoint may have pinned some meanwhile.
        Pins::read(&storage, directory)?.record_published(&storage, directory, (mark, names))?;
    }
    // After everything else, so that nothing published above is taken for a leftover.
    let mut closed = BTreeSet::new();
    for (commit, _) in commits {
        if let FileCommit::CloseDirectory { directory, mark, token } = commit
            && closed.insert((directory, mark, token))
        {
            if directory == own && matches!(storages.of(directory)?, OutputStorage::Disk) {
                create_directory(directory)?;
            }
            close_directory(directory, (mark, *token), storages)?;
        }
    }
    Ok(missing)
}

/// Ends an overwrite whose parts are shown, but for one that is `missing`.
fn remove_replaced(
    commits: &[MaybeConfirmed],
    settings: &SinkSettings,
    missing: Option<&Path>,
    storages: &mut OutputStorages,
) -> Result<()> {
    // All writers of a partition list its files.
    let mut replaced: BTreeMap<&Path, BTreeSet<&String>> = BTreeMap::new();
    for commit in commits {
        if let (FileCommit::RemoveReplaced { directory, files }, false) = commit {
            replaced.entry(directory.as_path()).or_default().extend(files);
        }
    }
    let has_parts = commits.iter().any(|(commit, _)| commit.part_to_show().is_some());
    for (directory, files) in replaced {
        if !has_parts && settings.partition_by.is_none() {
            overwrite::mark_as_emptied(directory, storages)?;
        }
        overwrite::remove(directory, &files, missing, storages)?;
    }
    Ok(())
}

/// Writes success files. Only in the sink's `own` directory: a savepoint may name any.
fn mark_partitions(
    commits: &[MaybeConfirmed],
    success_files: &SuccessFiles,
    own: &Path,
    storages: &mut OutputStorages,
) -> Result<()> {
    let mut partitions = BTreeSet::new();
    for (commit, _) in commits.iter().filter(|(_, is_confirmed)| !is_confirmed) {
        if let FileCommit::MarkPartition { directory, partition } = commit
            && directory == own
        {
            partitions.insert(partition);
        }
    }
    for partition in partitions {
        storages.control.advance()?;
        success_files.write(&storages.of(own)?, &own.join(partition))?;
    }
    Ok(())
}

/// The input of a directory has ended: removes hidden parts of earlier attempts.
fn close_directory(
    directory: &Path,
    (mark, token): (&str, FencingToken),
    storages: &mut OutputStorages,
) -> Result<()> {
    let storage = storages.of(directory)?;
    let is_over = |name: &str, of: FencingToken| match &storage {
        _ if of < token => true,
        // A lost answer can leave a second upload of a name that is published.
        OutputStorage::Bucket(bucket) => bucket.size(&directory.join(name)).is_ok_and(|size| size.is_some()),
        OutputStorage::Disk => false,
    };
    pins::sweep(
        storages,
        directory,
        mark,
        |name, hidden| matches!(hidden, HiddenFileKind::Part(part) if is_over(name, part.token)),
    )?;
    if planted(planted::SHOWN_PARTS_FORGOTTEN) {
        pins::forget_begun(&storage, directory, mark)?;
    }
    Ok(())
}

fn bucket_of(path: &Path, storages: &mut OutputStorages) -> Result<Bucket> {
    match storages.of(path)? {
        OutputStorage::Bucket(bucket) => Ok(bucket),
        OutputStorage::Disk => Err(OperatorError::internal(format!("'{}' is in no bucket", path.display()))),
    }
}

/// The pins of several directories, each read once.
type KnownPins = BTreeMap<PathBuf, Pins>;

fn pins_of<'a>(directory: &Path, storage: &OutputStorage, known: &'a mut KnownPins) -> Result<&'a Pins> {
    match known.entry(directory.to_path_buf()) {
        Entry::Occupied(pins) => Ok(pins.into_mut()),
        Entry::Vacant(unknown) => Ok(unknown.insert(Pins::read(storage, directory)?)),
    }
}

fn rename_part(part: &PartPaths) -> Result<()> {
    private::check(&part.in_progress).map_err(|error| sink_io("move", &part.in_progress, error))?;
    // The part of a partition is hidden in the directory of the sink, where it is pinned and swept.
    let partition = part.target.parent().filter(|directory| Some(*directory) != part.in_progress.parent());
    if let Some(directory) = partition.filter(|_| part.in_progress.exists()) {
        create_directory(directory)?;
    }
    match fs::rename(&part.in_progress, &part.target) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound && part.target.is_file() => {}
        Err(error) if error.kind() == ErrorKind::NotFound && !part.in_progress.exists() => {
            return Err(part_lost(&part.in_progress, error));
        }
        Err(error) => return Err(sink_io("publish", &part.target, error)),
    }
    partition.map_or(Ok(()), sync_directory)
}

/// Publishes a single file. Several publishers may do so at the same time, because one of them was given up:
/// each joins the parts for itself. `mark` is that of the job that publishes.
fn publish_file(whole: &JoinedFile, mark: &str, storages: &mut OutputStorages) -> Result<()> {
    let (directory, storage) = (&whole.directory, storages.of(&whole.directory)?);
    let target = directory.join(&whole.file);
    let pins = Pins::read(&storage, directory)?;
    let (own, foreign): (Vec<&FilePart>, Vec<&FilePart>) =
        whole.parts.iter().partition(|part| is_part_of(whole, &part.name));
    let (pinned, removed): (Vec<&FilePart>, Vec<&FilePart>) =
        own.into_iter().partition(|part| pins.is_pinned(&part.name));
    let pinned: BTreeSet<String> = pinned.into_iter().map(|part| part.name.clone()).collect();
    let removed: Vec<PathBuf> = removed.into_iter().map(|part| directory.join(&part.name)).collect();
    // Its reader may have taken it since.
    let was_shown = match whole.parts.as_slice() {
        [only]
            if pins.has_begun(mark, &only.name) && storage.size(&directory.join(&only.name))?.is_none() =>
        {
            warn_if_taken(&target, &storages.control);
            true
        }
        _ => pins.has_begun(mark, &version_of(whole)),
    };
    if !was_shown && !is_done(whole, mark, (&pins, &storage))? {
        show_file(whole, mark, (&target, &removed), storages)?;
    }
    pins.record_orphans(&storage, directory, (&whole.mark, pinned))?;
    removed.iter().try_for_each(|part| storage.remove(part))?;
    pins::sweep(storages, directory, &whole.mark, |_, _| true)?;
    if let OutputStorage::Bucket(bucket) = &storage {
        // Uploads of publishers that died. One that was given up must not abort that of a newer job.
        storages.control.advance()?;
        bucket.abort_all(&target)?;
    }
    let directories = foreign.iter().map(|part| part_path(directory, &part.name));
    let directories = directories.filter_map(|path| path.parent().map(Path::to_path_buf)).collect();
    pins::release_for_job(&whole.mark, directories, storages)
}

/// Whether the job of `mark` has published a single file of which a savepoint keeps all parts. None goes
/// missing then, and the orphans tell it.
fn is_done(whole: &JoinedFile, mark: &str, (pins, storage): (&Pins, &OutputStorage)) -> Result<bool> {
    let names = whole.parts.iter().map(|part| &part.name);
    let own: BTreeSet<String> = names.filter(|name| is_part_of(whole, name)).cloned().collect();
    Ok(whole.mark == mark
        && !own.is_empty()
        && own.iter().all(|name| pins.is_pinned(name))
        && pins.are_orphans(mark, &own)
        && storage.size(&whole.directory.join(&whole.file))?.is_some())
}

/// Whether the job that has finished a single file wrote this part itself.
fn is_part_of(whole: &JoinedFile, name: &str) -> bool {
    !name.contains('/') && read_hidden(&whole.mark, name).is_some()
}

/// Fails if a single file that is joined must not be shown any more. `first` is the part that is removed
/// first. A frozen worker once woke up and replaced the file of a newer job by its own, older one.
fn last_look(whole: &JoinedFile, mark: &str, first: &Path, storages: &mut OutputStorages) -> Result<()> {
    storages.control.advance()?;
    if storages.of(first)?.size(first)?.is_none() {
        return Err(part_lost(first, "it is not there"));
    }
    let storage = storages.of(&whole.directory)?;
    if is_done(whole, mark, (&Pins::read(&storage, &whole.directory)?, &storage))? {
        let target = whole.directory.join(&whole.file);
        return Err(sink_io("publish", &target, "another publisher has shown it meanwhile"));
    }
    Ok(())
}

/// Names a single file with its content, in the record of what was shown. A job from a savepoint may publish
/// the file of the job before it, and later its own.
fn version_of(whole: &JoinedFile) -> String {
    format!("{} up to {}", whole.file, whole.parts.last().map_or("", |part| &part.name))
}

/// Makes a single file visible, unless it was published before, and records that for the job of `mark`.
/// `removed` are the parts that go afterwards.
fn show_file(
    whole: &JoinedFile,
    mark: &str,
    (target, removed): (&Path, &[PathBuf]),
    storages: &mut OutputStorages,
) -> Result<()> {
    let storage = storages.of(&whole.directory)?;
    let parts = PartJoiner {
        storage: storage.clone(),
        storages: storages.clone(),
        directory: whole.directory.clone(),
        parts: whole.parts.clone(),
        is_parquet: whole.is_parquet,
    };
    let Some(first) = removed.first().cloned().or_else(|| parts.paths().next()) else {
        return Err(OperatorError::internal("a file without parts cannot be published"));
    };
    let first_storage = storages.of(&first)?;
    let record = |name: String| pins::replace_begun(&storage, &whole.directory, (mark, &[name].into()));
    let look = || last_look(whole, mark, &first, &mut storages.clone());
    let staged = StagedFile::new((&whole.directory, &whole.file), &version_of(whole), mark);
    let control = storages.control.clone();
    let shown = match (&storage, whole.parts.as_slice()) {
        (OutputStorage::Disk, _) if staged.noted()?.is_some() => staged.show(&control),
        _ if first_storage.size(&first)?.is_none() => Err(part_lost(&first, "it is not there")),
        // A single part is renamed, unless a savepoint needs it. That leaves nothing to join again, so it is
        // recorded before.
        (OutputStorage::Disk, [only]) if !removed.is_empty() => {
            let renamed = record(only.name.clone()).and_then(|()| rename_only_part(&first, target));
            if renamed.is_err() && first.exists() {
                // The record is withdrawn, like the note of a joined file.
                pins::replace_begun(&storage, &whole.directory, (mark, &BTreeSet::new()))?;
            }
            renamed
        }
        (OutputStorage::Disk, _) => staged.stage(&parts, look).and_then(|()| staged.show(&control)),
        (OutputStorage::Bucket(bucket), _) => {
            StagedUpload::new(bucket, target, &version_of(whole), mark).show(&parts, look, &control)
        }
    };
    let Err(error) = shown else {
        storage.sync(&whole.directory)?;
        return record(version_of(whole));
    };
    // The first part is gone and the file is there: another publisher was faster. The size tells its file
    // from an older one of the same name; Parquet is encoded again, so its size says nothing.
    let bytes: u64 = whole.parts.iter().map(|part| part.bytes).sum();
    let is_whole = |size: u64| size == bytes || whole.is_parquet && whole.parts.len() > 1;
    let was_published = matches!(error.code, "sink-part-lost" | "sink-io")
        && first_storage.size(&first).is_ok_and(|size| size.is_none())
        && storage.size(target).is_ok_and(|size| size.is_some_and(is_whole));
    if was_published { storage.sync(&whole.directory) } else { Err(error) }
}

fn rename_only_part(part: &Path, target: &Path) -> Result<()> {
    private::check(part).map_err(|error| sink_io("move", part, error))?;
    fs::rename(part, target).map_err(|error| match error.kind() {
        ErrorKind::NotFound => part_lost(part, error),
        _ => sink_io("publish", target, error),
    })
}

/// Removes output that was prepared and not committed. Pinned output stays; the job sweeps when it ends.
fn discard(commit: &FileCommit, storages: &mut OutputStorages, known: &mut KnownPins) -> Result<()> {
    storages.control.advance()?;
    let hidden: Vec<PathBuf> = match commit {
        FileCommit::JoinParts(whole) => {
            let fresh = whole.parts.len().saturating_sub(whole.fresh);
            whole.parts[fresh..].iter().map(|part| whole.directory.join(&part.name)).collect()
        }
        part => part.part_to_show().map(|(hidden, _)| hidden.to_path_buf()).into_iter().collect(),
    };
    let Some((directory, _)) = hidden.first().and_then(|path| home_of(path)) else { return Ok(()) };
    let storage = storages.of(directory)?;
    let pins = pins_of(directory, &storage, known)?;
    let is_pinned = |path: &Path| home_of(path).is_some_and(|(_, name)| pins.is_pinned(name));
    hidden.iter().filter(|path| !is_pinned(path)).try_for_each(|path| match (commit, &storage) {
        (FileCommit::CompleteUpload { upload, .. }, OutputStorage::Bucket(bucket)) => {
            bucket.abort(path, &upload.id)
        }
        _ => storage.remove(path),
    })
}
