//! An object that is sent to a bucket in pieces while it is written. Everything here blocks its thread.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use object_store::multipart::PartId;
use object_store::path::Path as Key;
use object_store::{Error, ObjectStoreExt, PutMode, PutPayload};
use weir_connector_api::Result;
use xxhash_rust::xxh3::Xxh3;

use super::{Bucket, FinishedUpload, PIECE_BYTES, PIECES_PLANNED, is_hidden};

/// Bytes of each piece of an upload of about this size.
fn piece_bytes(upload_bytes: Option<u64>) -> usize {
    (upload_bytes.unwrap_or_default().div_ceil(PIECES_PLANNED) as usize).max(PIECE_BYTES)
}

/// An object that is being uploaded. Full pieces are sent while it is written.
pub struct ObjectUpload {
    bucket: Bucket,
    path: PathBuf,
    key: Key,
    /// That of the multipart upload. Outside of S3, one begins only with the first full piece.
    id: Option<String>,
    /// The id of the staged object, if this is one.
    pub(super) staged_id: Option<String>,
    pub(super) is_marked: bool,
    piece_bytes: usize,
    buffer: Vec<u8>,
    tags: Vec<String>,
    bytes: u64,
    hash: Box<Xxh3>,
}

impl ObjectUpload {
    /// Sends nothing yet. It is to get about `bytes`, and its errors name it `path`.
    pub(super) fn new(bucket: &Bucket, path: &Path, key: Key, bytes: Option<u64>) -> ObjectUpload {
        ObjectUpload {
            bucket: bucket.clone(),
            path: path.to_path_buf(),
            key,
            id: None,
            staged_id: None,
            is_marked: false,
            piece_bytes: piece_bytes(bytes),
            buffer: Vec::new(),
            tags: Vec::new(),
            bytes: 0,
            hash: Box::new(Xxh3::new()),
        }
    }

    /// The id of the multipart upload, which begins now if it has not yet.
    pub(super) fn begun(&mut self) -> Result<String> {
        if let Some(id) = &self.id {
            return Ok(id.clone());
        }
        let id = self.bucket.repeated(|| self.bucket.store().create_multipart(&self.key));
        let id = id.map_err(|error| self.bucket.failed("create", &self.path, &error))?;
        Ok(self.id.insert(id).clone())
    }

    /// The hash of the bytes so far.
    fn hash(&self) -> u64 {
        self.hash.digest()
    }

    /// Makes the object in one step. Nobody else may write other bytes under its name.
    fn create(&mut self) -> Result<()> {
        let mut last = std::mem::take(&mut self.buffer);
        if self.id.is_some() && !last.is_empty() {
            self.put(std::mem::take(&mut last))?;
        }
        let (this, whole) = (&*self, &PutPayload::from(last));
        let store = this.bucket.store();
        let created = this.bucket.repeated(|| async move {
            let tags = this.tags.iter().map(|tag| PartId { content_id: tag.clone() }).collect();
            let answer = match &this.id {
                Some(id) => store.complete_multipart(&this.key, id, tags).await,
                None => store.put_opts(&this.key, whole.clone(), PutMode::Create.into()).await,
            };
            let Err(error) = answer else { return Ok::<(), Error>(()) };
            // An earlier try may have made it.
            let is_there = store.head(&this.key).await.is_ok_and(|object| object.size == this.bytes);
            if is_there { Ok(()) } else { Err(error) }
        });
        created.map_err(|error| this.bucket.failed("write", &this.path, &error))
    }

    /// Bytes that are in memory, waiting for the rest of their piece.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    fn put(&mut self, piece: Vec<u8>) -> Result<()> {
        let piece = Bytes::from(piece);
        let number = self.tags.len();
        let id = self.begun()?;
        let store = self.bucket.store();
        let put =
            self.bucket.repeated(|| store.put_part(&self.key, &id, number, PutPayload::from(piece.clone())));
        self.tags.push(put.map_err(|error| self.bucket.failed("write", &self.path, &error))?.content_id);
        Ok(())
    }

    /// Sends the last piece. Returns the upload, to be completed later, and the hash of all bytes. An object
    /// with a hidden name is completed at once.
    ///
    /// **Errors**: `sink-io`.
    pub fn finish(mut self) -> Result<(FinishedUpload, u64)> {
        if let Some(id) = self.staged_id.take() {
            self.create()?;
            let tags = vec![self.hash().to_string()];
            return Ok((FinishedUpload { id, tags, bytes: self.bytes }, self.hash()));
        }
        let last = std::mem::take(&mut self.buffer);
        if !last.is_empty() || self.tags.is_empty() {
            self.put(last)?;
        }
        let uploaded = FinishedUpload { id: self.begun()?, tags: self.tags, bytes: self.bytes };
        if is_hidden(&self.path) {
            self.bucket.complete(&self.path, &uploaded)?;
            if self.is_marked {
                self.bucket.marked_uploads_of(&self.path)?;
            }
        }
        Ok((uploaded, self.hash.digest()))
    }
}

impl io::Write for ObjectUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.buffer.extend_from_slice(bytes);
        while self.buffer.len() >= self.piece_bytes {
            let rest = self.buffer.split_off(self.piece_bytes);
            let piece = std::mem::replace(&mut self.buffer, rest);
            self.put(piece).map_err(io::Error::other)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::UNSIZED_BYTES_MAX;

    #[test]
    fn pieces_of_one_size_hold_any_upload() {
        assert_eq!([None, Some(0), Some(UNSIZED_BYTES_MAX)].map(piece_bytes), [PIECE_BYTES; 3]);
        for bytes in [UNSIZED_BYTES_MAX + 1, 600_000_000_000, 5 << 40] {
            let piece = piece_bytes(Some(bytes)) as u64;
            assert!(piece <= 5 << 30 && piece * 10_000 >= bytes + bytes / 5, "{bytes}");
        }
    }
}
