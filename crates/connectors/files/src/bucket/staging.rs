//! What stands for an open upload in Google and Azure: a whole object below `.uploads/` of the sink's
//! directory. Everything here blocks its thread.
//!
//! A reader may take a part away as soon as it is shown, so the request that shows it must also use up what
//! it is made of. Google moves the object. In Azure only uncommitted blocks are used up, and these expire
//! after a week. So they are made when the part is published:
//!
//! ```text
//! 1. copy the staged object into blocks of the target     each publisher has its own
//! 2. note the blocks, unless there is a note              all publishers commit the same ones
//! 3. look whether the staged object is still there        otherwise this note may be a second one
//! 4. commit the noted blocks                              this succeeds once
//! 5. remove the staged object, and then the note
//! ```

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use object_store::list::PaginatedListOptions;
use object_store::multipart::PartId;
use object_store::path::Path as Key;
use object_store::{Error, GetRange};
use weir_connector_api::{OperatorError, Result};
use weir_core::Clock;
use weir_core::error::report;
use weir_s3::clouds::ObjectMover;
use xxhash_rust::xxh3::Xxh3;

use super::{Bucket, FinishedUpload, NAMES_MAX, ObjectUpload, PIECE_BYTES};
use crate::join::part_lost;
use crate::names::home_of;
use crate::part::sink_io;
use crate::storage::unique;

/// The directory of the staged objects, in that of a sink. Each has the path of its part, a dot and its id.
pub const STAGING: &str = ".uploads/";
/// By how much the name of a staged object may be longer than that of its part.
pub const STAGING_BYTES_MAX: usize = 48;

/// Blocks that are gone at this age may have expired. Azure keeps them a day longer, so clocks may differ.
const BLOCKS_LAST_US: i64 = 6 * 24 * 60 * 60 * 1_000_000;

/// The uncommitted blocks of a part in Azure.
struct Blocks {
    ids: Vec<String>,
    begun_unix_us: i64,
}

fn home(path: &Path) -> Result<(&Path, &str)> {
    home_of(path).ok_or_else(|| OperatorError::internal(format!("'{}' is no part", path.display())))
}

fn staged_path(path: &Path, id: &str) -> Result<PathBuf> {
    let (directory, name) = home(path)?;
    Ok(directory.join(format!("{STAGING}{name}.{id}")))
}

/// To a sweep the note is another staged object of its part, which comes after the real one.
fn note_path(path: &Path, upload: &FinishedUpload) -> Result<PathBuf> {
    staged_path(path, &format!("{}-blocks", upload.id))
}

impl Bucket {
    fn staged_key(&self, path: &Path, id: &str) -> Result<Key> {
        self.key(&staged_path(path, id)?)
    }

    pub(super) fn begin_staged(&self, path: &Path, bytes: Option<u64>) -> Result<ObjectUpload> {
        let id = unique();
        let mut upload = ObjectUpload::new(self, path, self.staged_key(path, &id)?, bytes);
        upload.staged_id = Some(id);
        Ok(upload)
    }

    pub(super) fn complete_staged(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        let shown = match self.show_staged(path, upload) {
            // An answer was lost, or another publisher was faster.
            Err(_) if self.size(path)? == Some(upload.bytes) => Ok(()),
            Err(error) if error.code != "sink-part-lost" => return Err(error),
            shown => shown,
        };
        if self.inner.client.mover.is_none() {
            let staged = staged_path(path, &upload.id)?;
            // Somebody may have discarded the blocks, and then this is the only copy. Its note stays too.
            if shown.is_err() && self.size(&staged)?.is_some() {
                tracing::warn!("'{}' keeps the rows of its part until the job ends", staged.display());
                return shown;
            }
            self.abort_staged(path, &upload.id)?;
            self.delete(&note_path(path, upload)?)?;
        }
        shown
    }

    /// **Errors**: `sink-part-lost` if nothing is left to show, as after an earlier call; `sink-io`.
    fn show_staged(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        match &self.inner.client.mover {
            Some(mover) => self.move_staged(mover, path, upload),
            None => self.show_by_blocks(path, upload),
        }
    }

    fn move_staged(&self, mover: &ObjectMover, path: &Path, upload: &FinishedUpload) -> Result<()> {
        let staged = self.staged_key(path, &upload.id)?;
        let target = self.key(path)?;
        let Err(error) = self.repeated(|| mover.rename(&staged, &target)) else { return Ok(()) };
        // A server that cannot move objects may answer 404 too.
        self.require_staged(path, upload)?;
        Err(self.failed("move a staged object to", path, &error))
    }

    fn require_staged(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        let size = self.size(&staged_path(path, &upload.id)?)?;
        size.map(drop).ok_or_else(|| part_lost(path, "its staged object is not there"))
    }

    fn show_by_blocks(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        if let Some(noted) = self.noted_blocks(path, upload)? {
            if self.commit_blocks(path, upload, &noted)? {
                return Ok(());
            }
            if !self.may_have_expired(&noted) || self.size(path)?.is_some() {
                return Err(part_lost(path, "its blocks are used up"));
            }
            tracing::warn!(
                "'{}' is published again, since its first publication was cut off six or more days ago. If a \
                 reader took it then, its rows are doubled",
                path.display()
            );
            self.delete(&note_path(path, upload)?)?;
        }
        let noted = self.note_blocks(path, upload, &self.put_blocks(path, upload)?)?;
        match self.commit_blocks(path, upload, &noted)? {
            true => Ok(()),
            false if self.may_have_expired(&noted) => {
                Err(sink_io("publish", path, "its blocks have expired"))
            }
            false => Err(part_lost(path, "its blocks are used up")),
        }
    }

    fn may_have_expired(&self, blocks: &Blocks) -> bool {
        self.inner.clock.wall_unix_us().saturating_sub(blocks.begun_unix_us) > BLOCKS_LAST_US
    }

    fn put_blocks(&self, path: &Path, upload: &FinishedUpload) -> Result<Blocks> {
        let staged = self.staged_key(path, &upload.id)?;
        let target = self.key(path)?;
        let mut blocks = Blocks { ids: Vec::new(), begun_unix_us: self.inner.clock.wall_unix_us() };
        let mut hash = Xxh3::new();
        for start in (0..upload.bytes).step_by(PIECE_BYTES) {
            let range = start..upload.bytes.min(start + PIECE_BYTES as u64);
            let piece = match self.repeated(|| self.get_piece(&staged, GetRange::Bounded(range.clone()))) {
                Ok((_, piece)) => piece,
                Err(error @ Error::NotFound { .. }) => return Err(part_lost(path, error)),
                Err(error) => return Err(self.failed("publish", path, &error)),
            };
            hash.update(&piece);
            let put = || self.store().put_part(&target, &upload.id, blocks.ids.len(), piece.clone().into());
            let block = self.repeated(put).map_err(|error| self.failed("publish", path, &error))?;
            blocks.ids.push(block.content_id);
        }
        if upload.tags != [hash.digest().to_string()] {
            let reason = format!("'{staged}' does not hold the bytes that were written");
            return Err(sink_io("publish", path, reason));
        }
        Ok(blocks)
    }

    /// Returns the blocks of the publisher that was first.
    fn note_blocks(&self, path: &Path, upload: &FinishedUpload, own: &Blocks) -> Result<Blocks> {
        let text = serde_json::json!([own.begun_unix_us, own.ids]).to_string();
        self.create_note(&note_path(path, upload)?, text.as_bytes())?;
        if let Some(noted) = self.noted_blocks(path, upload)? {
            return Ok(noted);
        }
        self.require_staged(path, upload)?;
        Err(sink_io("publish", path, "the note of its blocks was removed"))
    }

    fn noted_blocks(&self, path: &Path, upload: &FinishedUpload) -> Result<Option<Blocks>> {
        let note = note_path(path, upload)?;
        let Some(bytes) = self.read_note(&note)? else { return Ok(None) };
        let damaged = |_| sink_io("read", &note, "it is damaged: remove it, and its part is published anew");
        let (begun_unix_us, ids) = serde_json::from_slice(&bytes).map_err(damaged)?;
        Ok(Some(Blocks { ids, begun_unix_us }))
    }

    /// Returns whether the blocks were still there. The library asks only for uncommitted ones.
    fn commit_blocks(&self, path: &Path, upload: &FinishedUpload, blocks: &Blocks) -> Result<bool> {
        self.require_staged(path, upload)?;
        let target = &self.key(path)?;
        let committed = self.repeated(|| async move {
            let ids = blocks.ids.iter().map(|id| PartId { content_id: id.clone() }).collect();
            match self.store().complete_multipart(target, &upload.id, ids).await {
                Err(error) if report(&error).contains("InvalidBlockList") => Ok(false),
                answer => answer.map(|_| true),
            }
        });
        committed.map_err(|error| self.failed("publish", path, &error))
    }

    pub(super) fn abort_staged(&self, path: &Path, id: &str) -> Result<()> {
        self.delete_key(&self.staged_key(path, id)?, path)
    }

    /// The ids of the staged objects of one part.
    pub(super) fn staged_of(&self, path: &Path) -> Result<Vec<String>> {
        let (directory, name) = home(path)?;
        let staged = self.staged_in(directory, name)?.into_iter();
        Ok(staged.filter(|(found, _)| found == name).map(|(_, id)| id).collect())
    }

    /// The staged objects of a sink's directory whose parts begin like this: their paths from there, and ids.
    pub(super) fn staged_in(&self, directory: &Path, beginning: &str) -> Result<Vec<(String, String)>> {
        let staging = format!("{}{STAGING}", self.prefix(directory)?);
        let wanted = format!("{staging}{beginning}");
        let mut options = PaginatedListOptions::default();
        let mut found = Vec::new();
        loop {
            let page = self.repeated(|| self.store().list_paginated(Some(&wanted), options.clone()));
            let page = page.map_err(|error| self.failed("list", directory, &error))?;
            for object in &page.result.objects {
                let name = object.location.as_ref().strip_prefix(&staging);
                let parts = name.and_then(|name| name.rsplit_once('.'));
                found.extend(parts.map(|(part, id)| (part.to_owned(), id.to_owned())));
            }
            if found.len() > NAMES_MAX {
                return Err(sink_io("list", directory, format!("it has more than {NAMES_MAX} hidden files")));
            }
            options.page_token = page.page_token;
            if options.page_token.is_none() {
                return Ok(found);
            }
        }
    }
}
