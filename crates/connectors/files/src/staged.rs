//! Shows a joined file on disk exactly once, although its reader may take it away at once. Blocks its thread.
//!
//! A note after the rename comes too late: if a publisher dies between the two and a loader takes the file,
//! the next publisher shows it again. So the note comes first, and names the hidden file. The rename then
//! consumes the evidence itself: while that file is there it is still to be shown, and when it is gone it
//! was. So after a rename that has failed the note is withdrawn: somebody who tidies up would otherwise make
//! the next publisher confirm a file that nobody saw.
//!
//! Several publishers may join the parts at the same time. The note is created only if there is none, and all
//! of them rename the file that it names. Only a publisher that is done removes the hidden files of its job,
//! and the sweep at the end of a job removes the note first.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use weir_connector_api::{CommitControl, Result};

use crate::join::PartJoiner;
use crate::names::{HiddenFileKind, read_hidden, whole_name};
use crate::part::{sink_io, sync_directory};
use crate::pins;
use crate::storage::{OutputStorage, unique};

/// One version of a single file, as one job publishes it.
pub struct StagedFile<'a> {
    directory: &'a Path,
    file: &'a str,
    mark: &'a str,
    note: PathBuf,
}

impl<'a> StagedFile<'a> {
    /// The file `file` of a directory. `version` tells its content apart; `mark` is of the job that
    /// publishes.
    pub fn new((directory, file): (&'a Path, &'a str), version: &str, mark: &'a str) -> Self {
        StagedFile { directory, file, mark, note: directory.join(pins::staged_name(mark, version)) }
    }

    /// The hidden file that the note names, if there is a note.
    ///
    /// **Errors**: `sink-io`.
    pub fn noted(&self) -> Result<Option<PathBuf>> {
        let Some(names) = pins::read_names(&OutputStorage::Disk, &self.note)? else { return Ok(None) };
        let is_joined = |name: &&String| {
            !name.contains('/') && read_hidden(self.mark, name) == Some(HiddenFileKind::Whole)
        };
        let name = names.first().filter(is_joined);
        let name = name.ok_or_else(|| sink_io("read", &self.note, "it names no joined file"))?;
        Ok(Some(self.directory.join(name)))
    }

    /// Joins the parts, and notes the result after a last `look`, unless another publisher was faster.
    ///
    /// **Errors**: those of joining and of `look`; `sink-io`.
    pub fn stage(&self, parts: &PartJoiner, look: impl Fn() -> Result<()>) -> Result<()> {
        let [joined, draft] = [(); 2].map(|()| whole_name(self.file, self.mark, &unique()));
        let (hidden, draft) = (self.directory.join(&joined), self.directory.join(draft));
        // The draft comes first: a sweep that removes the joined file leaves nothing to make the note of.
        let prepared = write(&draft, &pins::encode(&[joined].into()))
            .map_err(|error| sink_io("write", &draft, error))
            .and_then(|()| parts.join(&hidden))
            .and_then(|_| sync_directory(self.directory))
            .and_then(|()| look());
        // The first error is the one to report. A sweep removes what is left.
        let noted = prepared.inspect_err(|_| drop(fs::remove_file(&hidden))).and_then(|()| {
            link_once(&draft, &self.note).map_err(|error| sink_io("write", &self.note, error))
        });
        let _ = fs::remove_file(&draft);
        noted
    }

    /// Renames the noted file, unless that was done before. The caller syncs the directory.
    ///
    /// **Errors**: `sink-io`, also when the note was withdrawn or the job was swept meanwhile.
    pub fn show(&self, control: &CommitControl) -> Result<()> {
        let target = self.directory.join(self.file);
        let withdrawn = || sink_io("publish", &target, "another publisher has removed the joined file");
        let hidden = self.noted()?.ok_or_else(withdrawn)?;
        sync_directory(self.directory)?;
        control.advance()?;
        let is_noted = || self.noted().map(|noted| noted.as_ref() == Some(&hidden));
        match fs::rename(&hidden, &target) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if !is_noted()? {
                    return Err(withdrawn());
                }
                warn_if_taken(&target, control);
            }
            Err(error) => {
                if is_noted()? && hidden.exists() {
                    self.withdraw(&hidden)?;
                }
                return Err(sink_io("publish", &target, error));
            }
        }
        control.advance()
    }

    /// The note goes first, and durably: without its file it would say that the file was shown.
    fn withdraw(&self, hidden: &Path) -> Result<()> {
        OutputStorage::Disk.remove(&self.note)?;
        sync_directory(self.directory)?;
        OutputStorage::Disk.remove(hidden)
    }
}

/// A hidden file is gone, and counts as shown. Nothing can confirm that if its target is gone too.
pub fn warn_if_taken(target: &Path, control: &CommitControl) {
    if !target.is_file() {
        warn_of_doubt(target, control);
    }
}

/// A file that was shown and taken leaves the same traces as one that was removed while it was hidden. The
/// first is ordinary, so the job goes on.
pub fn warn_of_doubt(target: &Path, control: &CommitControl) {
    let text = format!(
        "'{}' is gone after an unconfirmed publication. Check that a reader has taken it: otherwise its \
         hidden file or upload was removed, and its rows are lost. The worker's log names all such files",
        target.display()
    );
    tracing::warn!("{text}");
    control.warn(&text);
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(bytes)?;
    weir_durable::sync_file(&file, path)
}

/// Gives a file a second name, unless that name is taken.
fn link_once(draft: &Path, name: &Path) -> io::Result<()> {
    match fs::hard_link(draft, name) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        // Some file systems have no hard links. There a publisher that freezes right here can replace the
        // note.
        Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::PermissionDenied) => {
            if name.try_exists()? { Ok(()) } else { fs::rename(draft, name) }
        }
        linked => linked,
    }
}
