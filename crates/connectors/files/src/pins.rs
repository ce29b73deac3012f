//! Pins: small files beside hidden output that say which checkpoints and savepoints need it. They are read
//! whenever hidden output is to be removed. Everything here blocks its thread.
//!
//! A savepoint contains the names of hidden parts, not their rows. A worker died, and its job restarted from
//! an older checkpoint. The job removed the parts that this checkpoint did not know, and destroyed its own
//! savepoint. So the parts of a savepoint are pinned before the savepoint counts.
//!
//! ```text
//! .<job>-<sink>-<checkpoint>.pin    parts that a savepoint needs, or a checkpoint that outlives its job;
//!                                   until it is disposed of
//! .<job>-<sink>-job.pin             parts of another job that this job continues with; until it ends
//! .<job>-<sink>.orphans             parts that the job which wrote them has finished with, and a pin needs
//! .<job>-<sink>.published           parts of a directory that a pin names and that were published after it
//! .<job>-<sink>.publishing          parts of the last cut whose publication has begun, or a single file
//!                                   that was shown; until the job is swept
//! .<job>-<sink>-<hash>.publishing   the joined file or upload that is to be shown (`staged.rs`); as long
//! ```
//! A part is removed when its job has finished with it and no pin names it: by the job, or when the last pin
//! is released. All of this is stored beside the output. So it also works for a coordinator that lost its
//! metadata, and between clusters.
//!
//! Readers may take published parts away. Then a publisher that repeats a cut, or a job that starts from an
//! older savepoint, finds neither the hidden part nor the visible one. The last two lists say that nothing is
//! lost. They are written before the parts are shown, and contain only parts that were there at that time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use weir_connector_api::{OperatorError, PinnedOutput, Result};
use xxhash_rust::xxh3::xxh3_64;

use crate::commit::FileCommit;
use crate::names::{HiddenFileKind, home_of, read_hidden, read_upload};
use crate::part::sink_io;
use crate::sink_state::{FileSinkState, part_path};
use crate::storage::{HiddenFile, OutputStorage, OutputStorages, replace_if};

/// Ending of files that pin parts.
const PIN: &str = ".pin";
/// Ending of files that list orphans.
const ORPHANS: &str = ".orphans";
/// Ending of files that list published parts.
const PUBLISHED: &str = ".published";
/// Ending of files that list the parts of the last cut.
const PUBLISHING: &str = ".publishing";
/// Replaces the number of a checkpoint in the name of a job's own pin.
const JOB: &str = "job";
/// What such a file begins with.
const MAGIC: &str = "weir-pin 1";

/// Names of hidden files, by directory.
type HiddenNames = BTreeMap<PathBuf, BTreeSet<String>>;

/// The names in each file of one kind.
type NameLists = BTreeMap<String, BTreeSet<String>>;

/// The pins, orphans and published parts of one directory.
#[derive(Debug, Default)]
pub struct Pins {
    pins: NameLists,
    orphans: NameLists,
    published: NameLists,
    publishing: NameLists,
}

impl Pins {
    /// Reads those of a directory.
    ///
    /// **Errors**: `sink-io`; also when one is damaged, because nobody knows then what may be removed.
    pub fn read(storage: &OutputStorage, directory: &Path) -> Result<Pins> {
        Pins::of_listing(storage, directory, &storage.notes(directory)?)
    }

    /// Reads those in the listing of a directory.
    ///
    /// **Errors**: as [`Pins::read`].
    pub fn of_listing(storage: &OutputStorage, directory: &Path, listing: &[HiddenFile]) -> Result<Pins> {
        let mut pins = Pins::default();
        for name in listing.iter().filter(|file| file.upload.is_none()).map(|file| &file.name) {
            let named = match name {
                _ if !name.starts_with('.') => continue,
                name if name.ends_with(PIN) => &mut pins.pins,
                name if name.ends_with(ORPHANS) => &mut pins.orphans,
                name if name.ends_with(PUBLISHED) => &mut pins.published,
                name if name.ends_with(PUBLISHING) => &mut pins.publishing,
                _ => continue,
            };
            // A pin that is gone by now was released.
            named.extend(read_names(storage, &directory.join(name))?.map(|names| (name.clone(), names)));
        }
        Ok(pins)
    }

    /// Whether a checkpoint, savepoint or other job needs a hidden file.
    pub fn is_pinned(&self, name: &str) -> bool {
        self.pins.values().any(|names| names.contains(name))
    }

    fn is_published(&self, name: &str) -> bool {
        self.published.values().any(|names| names.contains(name))
    }

    /// Whether the job of this mark has recorded this name with its last publication.
    pub fn has_begun(&self, mark: &str, name: &str) -> bool {
        self.publishing.get(&publishing_name(mark)).is_some_and(|names| names.contains(name))
    }

    /// The record of a job's last publication, if that stops before this upload of the job: it has parts of
    /// the same subtask, and only earlier ones. A subtask's parts are published in order.
    fn record_before(&self, name: &str) -> Option<&String> {
        self.publishing.iter().find_map(|(file, begun)| {
            let mark = file.strip_prefix('.')?.strip_suffix(PUBLISHING)?;
            let part = read_upload(mark, name)?;
            let begun = begun.iter().filter_map(|name| read_upload(mark, name));
            let last = begun.filter(|other| other.subtask == part.subtask).max()?;
            (last < part).then_some(file)
        })
    }

    /// Whether a part that is gone may never have been shown: it was still hidden when its job ended, or that
    /// job is not swept, and its last publication has this part or no later one of the subtask.
    pub fn is_in_doubt(&self, name: &str) -> bool {
        let is_last = |(file, begun): (&String, &BTreeSet<String>)| -> Option<bool> {
            let mark = file.strip_prefix('.')?.strip_suffix(PUBLISHING)?;
            let read = |name: &str| match read_hidden(mark, name) {
                Some(HiddenFileKind::Part(part)) => Some(part),
                _ => read_upload(mark, name),
            };
            let part = read(name)?;
            let mut others = begun.iter().map(String::as_str).filter_map(read);
            Some(begun.contains(name) || !others.any(|other| other.subtask == part.subtask && other > part))
        };
        self.orphans.values().any(|names| names.contains(name))
            || self.publishing.iter().any(|record| is_last(record) == Some(true))
    }

    /// Whether the job of this mark has finished with all these files.
    pub fn are_orphans(&self, mark: &str, names: &BTreeSet<String>) -> bool {
        self.orphans.get(&orphans_name(mark)).is_some_and(|known| names.is_subset(known))
    }

    /// Whether the directory has none of them.
    pub fn is_empty(&self) -> bool {
        self.pins.is_empty() && self.orphans.is_empty() && self.published.is_empty()
    }

    /// Records pinned files that their job has finished with.
    ///
    /// **Errors**: `sink-io`.
    pub fn record_orphans(
        &self,
        storage: &OutputStorage,
        directory: &Path,
        (mark, pinned): (&str, BTreeSet<String>),
    ) -> Result<()> {
        add_names((storage, directory), &self.orphans, (orphans_name(mark), pinned))
    }

    /// Records which of these files are pinned. They are published, or will be.
    ///
    /// **Errors**: `sink-io`.
    pub fn record_published(
        &self,
        storage: &OutputStorage,
        directory: &Path,
        (mark, names): (&str, BTreeSet<String>),
    ) -> Result<()> {
        let is_new = |name: &String| self.is_pinned(name) && !self.is_published(name);
        let pinned = names.into_iter().filter(is_new).collect();
        add_names((storage, directory), &self.published, (format!(".{mark}{PUBLISHED}"), pinned))
    }
}

/// Records the parts that a publisher is about to show. Returns those that can have been published: they are
/// there, or were recorded before. Parts of another job, which come from a savepoint, were published before
/// it was taken unless a pin names them. A job that crashed or could not reach its store has left no pin, but
/// the record of its last publication.
///
/// **Errors**: `sink-io`.
pub fn record_begun(
    storage: &OutputStorage,
    directory: &Path,
    (mark, names): (&str, &BTreeSet<String>),
) -> Result<BTreeSet<String>> {
    let listing = storage.hidden_files(directory)?;
    let pins = Pins::of_listing(storage, directory, &listing)?;
    let mut known: BTreeSet<&str> = listing.iter().map(|file| file.name.as_str()).collect();
    known.extend(pins.published.values().chain(pins.publishing.values()).flatten().map(String::as_str));
    let is_own = |name: &&String| read_hidden(mark, name).is_some() || read_upload(mark, name).is_some();
    let is_unpinned_of_other = |name: &&String| !is_own(name) && !pins.is_pinned(name);
    let can_be_taken = |name: &&String| {
        known.contains(name.as_str()) || is_unpinned_of_other(name) && pins.record_before(name).is_none()
    };
    let begun: BTreeSet<String> = names.iter().filter(can_be_taken).cloned().collect();
    // Continues the record of the other job. Not past a lost part, which would count as published then.
    if begun == *names {
        let mut continued = NameLists::new();
        for name in names.iter().filter(is_unpinned_of_other) {
            if let Some(file) = pins.record_before(name) {
                continued.entry(file.clone()).or_default().insert(name.clone());
            }
        }
        continued
            .into_iter()
            .try_for_each(|added| add_names((storage, directory), &pins.publishing, added))?;
    }
    pins.record_published(storage, directory, (mark, begun.clone()))?;
    let own: BTreeSet<String> = begun.iter().filter(is_own).cloned().collect();
    // A publisher that is late with an older cut must not replace the record of a newer one. It has nothing
    // left to show, though the list of pinned parts may know its names.
    let hidden: BTreeSet<&String> = listing.iter().map(|file| &file.name).collect();
    if own.iter().any(|name| hidden.contains(name) && !pins.has_begun(mark, name)) {
        match storage {
            OutputStorage::Disk => record_if_hidden(directory, mark, &own)?,
            OutputStorage::Bucket(_) => replace_begun(storage, directory, (mark, &own))?,
        }
    }
    Ok(begun)
}

/// Since the listing, another publisher may have shown all these parts, and the job may have been swept.
fn record_if_hidden(directory: &Path, mark: &str, names: &BTreeSet<String>) -> Result<()> {
    let is_gone = |name: &String| matches!(directory.join(name).try_exists(), Ok(false));
    replace_if(&directory.join(publishing_name(mark)), &encode(names), || !names.iter().all(is_gone))
}

/// Records these names as the last publication of a job.
///
/// **Errors**: `sink-io`.
pub fn replace_begun(
    storage: &OutputStorage,
    directory: &Path,
    (mark, names): (&str, &BTreeSet<String>),
) -> Result<()> {
    storage.write_note(&directory.join(publishing_name(mark)), &encode(names))
}

/// The job ends: no part will be published again.
///
/// **Errors**: `sink-io`.
pub fn forget_begun(storage: &OutputStorage, directory: &Path, mark: &str) -> Result<()> {
    remove_notes(storage, directory, (mark, PUBLISHING))
}

/// Removes the notes that processes of an ended job were writing when they were killed.
///
/// **Errors**: `sink-io`.
pub fn remove_unfinished(storage: &OutputStorage, directory: &Path, mark: &str) -> Result<()> {
    match storage {
        OutputStorage::Disk => remove_notes(storage, directory, (mark, weir_durable::UNFINISHED)),
        OutputStorage::Bucket(_) => Ok(()),
    }
}

fn remove_notes(storage: &OutputStorage, directory: &Path, (mark, ending): (&str, &str)) -> Result<()> {
    let (own, notes) = (format!(".{mark}"), storage.notes(directory)?);
    let mut found = notes.iter().filter(|note| note.name.starts_with(&own) && note.name.ends_with(ending));
    found.try_for_each(|note| storage.remove(&directory.join(&note.name)))
}

/// The names in one file, if it exists.
///
/// **Errors**: `sink-io`, also when it is damaged.
pub(super) fn read_names(storage: &OutputStorage, path: &Path) -> Result<Option<BTreeSet<String>>> {
    storage.read_note(path)?.map(|bytes| decode(&bytes).ok_or_else(|| damaged(path))).transpose()
}

/// The name of the note in which a job names the joined file of this version.
pub(super) fn staged_name(mark: &str, version: &str) -> String {
    format!(".{mark}-{:016x}{PUBLISHING}", xxh3_64(version.as_bytes()))
}

pub(super) fn publishing_name(mark: &str) -> String {
    format!(".{mark}{PUBLISHING}")
}

/// Adds names to a file of a directory. `lists` are the files as they are.
fn add_names(
    (storage, directory): (&OutputStorage, &Path),
    lists: &NameLists,
    (file, names): (String, BTreeSet<String>),
) -> Result<()> {
    let known = lists.get(&file);
    if names.is_empty() || known.is_some_and(|known| names.is_subset(known)) {
        return Ok(());
    }
    let all = known.into_iter().flatten().cloned().chain(names).collect();
    storage.write_note(&directory.join(file), &encode(&all))
}

/// Pins the hidden files that a checkpoint or savepoint needs. Published files need no pin.
///
/// **Errors**: `sink-io`.
pub fn pin(output: &PinnedOutput, mark: &str, (storages, own): (&mut OutputStorages, &Path)) -> Result<()> {
    pin_as(&output.checkpoint.to_string(), mark, names_of(output, own)?, storages)
}

/// Pins parts of other jobs that a job continues with.
///
/// **Errors**: `sink-io`.
pub fn pin_for_job(
    mark: &str,
    parts: impl Iterator<Item = PathBuf>,
    storages: &mut OutputStorages,
) -> Result<()> {
    let mut names = HiddenNames::new();
    parts.for_each(|part| add(&mut names, &part));
    pin_as(JOB, mark, names, storages)
}

fn pin_as(label: &str, mark: &str, names: HiddenNames, storages: &mut OutputStorages) -> Result<()> {
    for (directory, names) in names {
        storages.control.advance()?;
        let storage = storages.of(&directory)?;
        let pin = directory.join(pin_name(mark, label));
        let mut pinned: Option<BTreeSet<String>> = None;
        loop {
            let existing: BTreeSet<String> =
                storage.hidden_files(&directory)?.into_iter().map(|file| file.name).collect();
            let left: BTreeSet<String> = names.intersection(&existing).cloned().collect();
            match &pinned {
                // A publisher looks for pins after it has published. One that saw none is found here.
                Some(before) if *before == left => break,
                None if left.is_empty() => break,
                _ if left.is_empty() => storage.remove(&pin)?,
                _ => storage.write_note(&pin, &encode(&left))?,
            }
            pinned = Some(left);
        }
    }
    Ok(())
}

/// Removes the pin of a checkpoint or savepoint, and what only it needed.
///
/// **Errors**: `sink-io`.
pub fn release(
    output: &PinnedOutput,
    mark: &str,
    (storages, own): (&mut OutputStorages, &Path),
) -> Result<()> {
    release_as(&output.checkpoint.to_string(), mark, names_of(output, own)?.into_keys(), storages)
}

/// Removes the pins of a job on parts of other jobs, in these directories.
///
/// **Errors**: `sink-io`.
pub fn release_for_job(
    mark: &str,
    directories: BTreeSet<PathBuf>,
    storages: &mut OutputStorages,
) -> Result<()> {
    release_as(JOB, mark, directories.into_iter(), storages)
}

/// Directories of the hidden files that a checkpoint names. `own` is where the sink writes.
///
/// **Errors**: internal, for a checkpoint of another kind of sink.
pub fn directories_of(output: &PinnedOutput, own: &Path) -> Result<BTreeSet<PathBuf>> {
    Ok(names_of(output, own)?.into_keys().collect())
}

fn release_as(
    label: &str,
    mark: &str,
    directories: impl Iterator<Item = PathBuf>,
    storages: &mut OutputStorages,
) -> Result<()> {
    for directory in directories {
        let storage = storages.of(&directory)?;
        storage.remove(&directory.join(pin_name(mark, label)))?;
        remove_orphans(storages, &directory)?;
    }
    Ok(())
}

/// Removes the `unwanted` hidden files and open uploads of a job and sink. Pinned ones become orphans:
/// releasing the last pin removes them.
///
/// **Errors**: `sink-io`.
pub fn sweep(
    storages: &mut OutputStorages,
    directory: &Path,
    mark: &str,
    unwanted: impl Fn(&str, HiddenFileKind) -> bool,
) -> Result<()> {
    let storage = storages.of(directory)?;
    let listing = storage.hidden_files(directory)?;
    let pins = Pins::of_listing(&storage, directory, &listing)?;
    let is_left = |file: &&HiddenFile| {
        let part =
            || file.upload.as_ref().and_then(|_| read_upload(mark, &file.name)).map(HiddenFileKind::Part);
        read_hidden(mark, &file.name).or_else(part).is_some_and(|hidden| unwanted(&file.name, hidden))
    };
    let (pinned, free): (Vec<&HiddenFile>, Vec<&HiddenFile>) =
        listing.iter().filter(is_left).partition(|file| pins.is_pinned(&file.name));
    // First the orphans: a pin may be released at any moment, and its owner removes what is recorded then.
    let orphans = pinned.iter().map(|file| file.name.clone()).collect();
    pins.record_orphans(&storage, directory, (mark, orphans))?;
    for file in free {
        storages.control.advance()?;
        tracing::debug!(name = file.name, directory = %directory.display(), "removing a leftover file");
        let path = directory.join(&file.name);
        match (&storage, &file.upload) {
            (OutputStorage::Bucket(bucket), Some(id)) => bucket.abort(&path, id)?,
            _ => storage.remove(&path)?,
        }
    }
    if pins.is_empty() && pinned.is_empty() { Ok(()) } else { remove_orphans(storages, directory) }
}

/// Removes orphans that are no longer pinned, pins of which everything is published, and lists that no pin
/// needs.
///
/// **Errors**: `sink-io`.
fn remove_orphans(storages: &mut OutputStorages, directory: &Path) -> Result<()> {
    let storage = storages.of(directory)?;
    let listing = storage.hidden_files(directory)?;
    let pins = Pins::of_listing(&storage, directory, &listing)?;
    let existing: BTreeSet<&str> = listing.iter().map(|file| file.name.as_str()).collect();
    for (file, names) in &pins.orphans {
        let (pinned, free): (BTreeSet<&String>, BTreeSet<&String>) =
            names.iter().partition(|name| pins.is_pinned(name));
        for name in free.iter().filter(|name| existing.contains(name.as_str())) {
            storages.control.advance()?;
            storage.remove(&directory.join(name))?;
        }
        if !pinned.iter().any(|name| existing.contains(name.as_str())) {
            storage.remove(&directory.join(file))?;
        }
    }
    // Names are never used again, so nothing is left to protect.
    let is_over = |names: &BTreeSet<String>| {
        names.iter().all(|name| !existing.contains(name.as_str()) && pins.is_published(name))
    };
    let (over, needed): (Vec<_>, Vec<_>) = pins.pins.iter().partition(|(_, names)| is_over(names));
    over.iter().try_for_each(|(file, _)| storage.remove(&directory.join(file)))?;
    let is_needed = |names: &BTreeSet<String>| needed.iter().any(|(_, pin)| !pin.is_disjoint(names));
    let unneeded = pins.published.iter().filter(|(_, names)| !is_needed(names));
    unneeded.map(|(file, _)| file).try_for_each(|file| storage.remove(&directory.join(file)))
}

fn pin_name(mark: &str, label: &str) -> String {
    format!(".{mark}-{label}{PIN}")
}

fn orphans_name(mark: &str) -> String {
    format!(".{mark}{ORPHANS}")
}

/// The hidden files that a checkpoint names. `own` is where the sink writes.
fn names_of(output: &PinnedOutput, own: &Path) -> Result<HiddenNames> {
    let mut names = HiddenNames::new();
    for committable in &output.committables {
        match FileCommit::of_value(&committable.description)? {
            FileCommit::RenamePart(part) => add(&mut names, &part.in_progress),
            FileCommit::CompleteUpload { target, .. } => add(&mut names, &target),
            FileCommit::JoinParts(whole) => {
                whole.parts.iter().for_each(|part| add(&mut names, &part_path(&whole.directory, &part.name)));
            }
            FileCommit::MarkPartition { .. }
            | FileCommit::RemoveReplaced { .. }
            | FileCommit::CloseDirectory { .. } => {}
        }
    }
    for value in output.states.iter().flat_map(|state| &state.values) {
        let saved = FileSinkState::of_value(value)
            .ok_or_else(|| OperatorError::internal(format!("not the state of a file sink: {value}")))?;
        let directory = saved.directory.as_deref().unwrap_or(own);
        saved.parts.iter().for_each(|part| add(&mut names, &part_path(directory, &part.name)));
    }
    Ok(names)
}

fn add(names: &mut HiddenNames, path: &Path) {
    if let Some((directory, name)) = home_of(path) {
        names.entry(directory.to_path_buf()).or_default().insert(name.to_owned());
    }
}

/// One line (magic, length and xxh3-64 of the rest), then the names, separated by zero bytes.
pub(super) fn encode(names: &BTreeSet<String>) -> Vec<u8> {
    let body = names.iter().map(String::as_str).collect::<Vec<_>>().join("\0");
    format!("{MAGIC} {} {:016x}\n{body}", body.len(), xxh3_64(body.as_bytes())).into_bytes()
}

fn decode(bytes: &[u8]) -> Option<BTreeSet<String>> {
    let (line, body) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    let is_whole = line == format!("{MAGIC} {} {:016x}", body.len(), xxh3_64(body.as_bytes()));
    is_whole.then(|| body.split('\0').map(str::to_owned).collect())
}

fn damaged(path: &Path) -> OperatorError {
    let cure = "it protects hidden files that savepoints need; remove it when no savepoint of a job that \
                wrote there is needed any more";
    sink_io("read", path, format!("it is damaged: {cure}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The repetition of the second cut failed with `sink-part-lost` behind a loader.
    #[test]
    fn late_publisher_of_a_pinned_cut_leaves_the_record_of_the_next() {
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, directory) = (OutputStorage::Disk, directory.path());
        let cuts = [0, 1].map(|n| BTreeSet::from([format!(".part-mark-0-1-1-{n}.csv.inprogress")]));
        disk.write_note(&directory.join(pin_name("mark", "1")), &encode(&cuts[0])).expect("pins");
        let begin = |cut| record_begun(&disk, directory, ("mark", cut)).expect("records");
        for cut in &cuts {
            let part = directory.join(cut.first().expect("it has one"));
            std::fs::write(&part, "row").expect("writes");
            assert_eq!(&begin(cut), cut);
            std::fs::remove_file(part).expect("it is shown and taken");
        }
        for cut in &cuts {
            assert_eq!(&begin(cut), cut);
        }
    }

    #[test]
    fn directory_below_a_file_has_nothing_to_sweep() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let hidden = OutputStorage::Disk.hidden_files(&file.path().join("out")).expect("lists");
        assert!(hidden.is_empty());
    }

    #[test]
    fn publisher_that_wakes_after_the_sweep_leaves_no_record() {
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, directory) = (OutputStorage::Disk, directory.path());
        let shown = BTreeSet::from([".part-mark-0-1-1-0.csv.inprogress".to_owned()]);
        record_if_hidden(directory, "mark", &shown).expect("it has nothing to record");
        assert!(disk.hidden_files(directory).expect("lists").is_empty());
        let swept_after_its_look = || remove_unfinished(&disk, directory, "mark").is_ok();
        assert!(replace_if(&directory.join(publishing_name("mark")), b"", swept_after_its_look).is_err());
        assert!(disk.hidden_files(directory).expect("lists").is_empty());
    }

    /// A disk format: these bytes never change.
    #[test]
    fn golden_bytes_and_damage() {
        let names = BTreeSet::from([".a.inprogress".to_owned(), "b\n".to_owned()]);
        let bytes = encode(&names);
        assert_eq!(String::from_utf8_lossy(&bytes), "weir-pin 1 16 ba732e94844fbd3f\n.a.inprogress\0b\n");
        assert_eq!(decode(&bytes), Some(names));
        for end in 0..bytes.len() {
            assert_eq!(decode(&bytes[..end]), None, "cut at {end}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), None, "bit {bit}");
        }
    }
}
