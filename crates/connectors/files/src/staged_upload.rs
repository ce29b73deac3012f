//! Shows a joined file in a bucket once, although its reader may take it away at once. Blocks its thread.
//!
//! As in `staged.rs`, a note comes first, and names the upload that every publisher completes. An upload can
//! also expire or be aborted, so one that is gone is judged by its target:
//!
//! ```text
//! a new object of its size      it was shown
//! any other object              it was not: the parts are joined again
//! none                          nobody knows: the job stops
//! ```
//! Not every store can write a note only if there is none. So a publisher that freezes between looking for
//! the note and writing it can replace it; its successor aborts its upload when it is done.

use std::path::{Path, PathBuf};

use weir_connector_api::{CommitControl, OperatorError, Result};

use crate::bucket::{Bucket, FinishedUpload};
use crate::join::PartJoiner;
use crate::part::sink_io;
use crate::pins;
use crate::storage::OutputStorage;

/// How often the parts are joined when an upload cannot be completed.
const JOINS_MAX: u32 = 3;

/// What a publisher notes before it completes an upload.
#[derive(Debug, PartialEq)]
struct UploadNote {
    upload: FinishedUpload,
    /// The version of the object that it replaces.
    replaced: Option<String>,
}

impl UploadNote {
    fn to_text(&self) -> String {
        let FinishedUpload { id, tags, bytes } = &self.upload;
        serde_json::json!([id, tags, bytes, self.replaced]).to_string()
    }

    fn of_text(text: &str) -> Option<UploadNote> {
        let (id, tags, bytes, replaced) = serde_json::from_str(text).ok()?;
        Some(UploadNote { upload: FinishedUpload { id, tags, bytes }, replaced })
    }

    /// Whether an upload that is gone was completed, by the size and version of its target.
    fn was_shown(&self, (bytes, version): (u64, String)) -> bool {
        bytes == self.upload.bytes && Some(version) != self.replaced
    }
}

/// One version of a single file, as one job publishes it.
pub struct StagedUpload<'a> {
    bucket: &'a Bucket,
    target: &'a Path,
    note: PathBuf,
}

impl<'a> StagedUpload<'a> {
    /// `version` tells the content of the target apart; `mark` is of the job that publishes.
    pub fn new(bucket: &'a Bucket, target: &'a Path, version: &str, mark: &str) -> Self {
        StagedUpload { bucket, target, note: target.with_file_name(pins::staged_name(mark, version)) }
    }

    /// Completes the noted upload. If there is none, joins the parts, and notes them after a last `look`.
    ///
    /// **Errors**: those of joining and of `look`; `sink-io`; `sink-part-lost` if nobody knows whether the
    /// file was shown.
    pub fn show(
        &self,
        parts: &PartJoiner,
        look: impl Fn() -> Result<()>,
        control: &CommitControl,
    ) -> Result<()> {
        let mut round = 1;
        loop {
            let note = self.noted()?.map_or_else(|| self.stage(parts, &look), Ok)?;
            control.advance()?;
            let is_open = || self.bucket.uploads_of(self.target).map(|ids| ids.contains(&note.upload.id));
            let was_open = is_open()?;
            let error = match self.bucket.complete_new(self.target, &note.upload) {
                Ok(()) if was_open => return control.advance(),
                // Some stores confirm an upload that is gone if any object has its name.
                Ok(()) => sink_io("publish", self.target, "its upload is gone"),
                Err(error) => error,
            };
            let is_open = is_open()?;
            // Otherwise another publisher has withdrawn the note, and aborted the upload.
            if self.noted()?.as_ref() == Some(&note) {
                if !is_open && self.was_shown(&note)? {
                    return Ok(());
                }
                // The note goes first: without its upload it would stop the next publisher.
                self.bucket.remove(&self.note)?;
                self.bucket.abort(self.target, &note.upload.id)?;
            }
            if round == JOINS_MAX {
                return Err(error);
            }
            round += 1;
        }
    }

    fn noted(&self) -> Result<Option<UploadNote>> {
        let storage = OutputStorage::Bucket(self.bucket.clone());
        let Some(texts) = pins::read_names(&storage, &self.note)? else { return Ok(None) };
        let note = texts.first().and_then(|text| UploadNote::of_text(text));
        note.map(Some).ok_or_else(|| sink_io("read", &self.note, "it names no upload"))
    }

    fn stage(&self, parts: &PartJoiner, look: impl Fn() -> Result<()>) -> Result<UploadNote> {
        let Some(upload) = parts.join(self.target)?.upload else {
            return Err(OperatorError::internal(format!("'{}' was not uploaded", self.target.display())));
        };
        // The first error is the one to report.
        look().inspect_err(|_| drop(self.bucket.abort(self.target, &upload.id)))?;
        let replaced = self.bucket.version(self.target)?.map(|(_, version)| version);
        if let Some(faster) = self.noted()? {
            return self.bucket.abort(self.target, &upload.id).map(|()| faster);
        }
        let note = UploadNote { upload, replaced };
        self.bucket.write_note(&self.note, &pins::encode(&[note.to_text()].into()))?;
        Ok(note)
    }

    fn was_shown(&self, note: &UploadNote) -> Result<bool> {
        if let Some(found) = self.bucket.version(self.target)? {
            return Ok(note.was_shown(found));
        }
        let message = format!(
            "'{}' and its upload are gone: its reader has taken it, or the upload was aborted. To publish \
             it again, remove '{}' and run 'weir publish' for the job",
            self.target.display(),
            self.note.display()
        );
        Err(OperatorError::external("sink-part-lost", message).permanent())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_that_is_gone_is_judged_by_its_target() {
        let text = r#"["u",["t"],5,"old"]"#;
        let note = UploadNote::of_text(text).expect("a stored format");
        assert_eq!(note.to_text(), text);
        let by_target = |(bytes, version): (u64, &str)| note.was_shown((bytes, version.into()));
        assert_eq!([(5, "new"), (5, "old"), (6, "new")].map(by_target), [true, false, false]);
    }
}
