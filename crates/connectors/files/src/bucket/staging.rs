//! What stands for an open upload in Google and Azure: a whole object below `.uploads/` of the sink's
//! directory, which publishing writes again under its visible name. Everything here blocks its thread.
//!
//! Azure deletes uncommitted blocks after a week, and cannot abort them; its copies may end after their
//! answer. The client of Google cannot list open uploads. A whole object needs none of that. Removing it does
//! not stop a publisher that has read it. That suits a part, whose name never gets other bytes, but not a
//! single file.

use std::io::Write;
use std::path::Path;

use object_store::list::PaginatedListOptions;
use object_store::path::Path as Key;
use object_store::{Error, GetRange};
use weir_operator_api::{OperatorError, Result};

use super::{Bucket, FinishedUpload, NAMES_MAX, ObjectUpload, PIECE_BYTES};
use crate::join::part_lost;
use crate::names::home_of;
use crate::part::sink_io;
use crate::storage::unique;

/// The directory of the staged objects, in that of a sink. Each has the path of its part, a dot and its id.
pub const STAGING: &str = ".uploads/";
/// By how much the name of a staged object may be longer than that of its part.
pub const STAGING_BYTES_MAX: usize = 48;

fn home(path: &Path) -> Result<(&Path, &str)> {
    home_of(path).ok_or_else(|| OperatorError::internal(format!("'{}' is no part", path.display())))
}

impl Bucket {
    fn staged_key(&self, path: &Path, id: &str) -> Result<Key> {
        let (directory, name) = home(path)?;
        self.key(&directory.join(format!("{STAGING}{name}.{id}")))
    }

    pub(super) fn begin_staged(&self, path: &Path, bytes: Option<u64>) -> Result<ObjectUpload> {
        let id = unique();
        let mut upload = ObjectUpload::new(self, path, self.staged_key(path, &id)?, bytes);
        upload.staged_id = Some(id);
        Ok(upload)
    }

    pub(super) fn complete_staged(&self, path: &Path, upload: &FinishedUpload) -> Result<()> {
        if self.size(path)? != Some(upload.bytes) {
            let mut target = ObjectUpload::new(self, path, self.key(path)?, Some(upload.bytes));
            if let Err(error) = self.copy_staged(path, upload, &mut target) {
                target.give_up();
                // Another publisher may have been faster, and have removed the staged object.
                if self.size(path)? != Some(upload.bytes) {
                    return Err(error);
                }
            }
        }
        self.abort_staged(path, &upload.id)
    }

    fn copy_staged(&self, path: &Path, upload: &FinishedUpload, target: &mut ObjectUpload) -> Result<()> {
        let staged = self.staged_key(path, &upload.id)?;
        for start in (0..upload.bytes).step_by(PIECE_BYTES) {
            let range = start..upload.bytes.min(start + PIECE_BYTES as u64);
            let piece = match self.repeated(|| self.get_piece(&staged, GetRange::Bounded(range.clone()))) {
                Ok((_, piece)) => piece,
                Err(error @ Error::NotFound { .. }) => return Err(part_lost(path, error)),
                Err(error) => return Err(self.failed("publish", path, &error)),
            };
            target.write_all(&piece).map_err(|error| sink_io("publish", path, error))?;
        }
        if upload.tags != [target.hash().to_string()] {
            return Err(sink_io(
                "publish",
                path,
                format!("'{staged}' does not hold the bytes that were written"),
            ));
        }
        target.create()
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
