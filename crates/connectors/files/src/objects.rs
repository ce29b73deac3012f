//! Lists and reads the objects of a bucket for a source. Everything here blocks its thread.
//!
//! An object is read in ranges: the time limit of a request covers its whole body, and a job under
//! backpressure may pause for hours. The client checks neither the length of an answer nor that all ranges
//! come from one version of the object, so both are checked here.

use std::collections::VecDeque;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use object_store::list::PaginatedListOptions;
use object_store::path::Path as Key;
use object_store::{Error, GetOptions, ObjectMeta};
use weir_connector_api::{OperatorError, Result};

use crate::bucket::{Bucket, BucketAccess};
use crate::position::file_changed;

/// Most objects of one path. Each is a split in every checkpoint.
const OBJECTS_MAX: usize = 1_000_000;

/// The objects of one bucket; cheap to clone.
#[derive(Clone, Debug)]
pub struct Objects {
    bucket: Bucket,
}

/// What the store says about an object.
#[derive(Clone, Debug)]
pub struct ObjectFacts {
    /// Its address.
    pub url: String,
    /// Its size.
    pub size_bytes: u64,
    /// When it was written.
    pub modified_unix_us: i64,
    /// Its ETag.
    pub version: Option<String>,
}

/// Some stores quote an ETag in one kind of answer and not in another.
fn version_of(object: &ObjectMeta) -> Option<String> {
    object.e_tag.as_ref().map(|tag| tag.trim_matches('"').to_owned()).filter(|tag| !tag.is_empty())
}

impl Objects {
    /// The bucket of an address.
    ///
    /// **Errors**: `file-read` of the user when address, options or credentials cannot be used.
    pub fn open(url: &str, access: &BucketAccess) -> Result<Objects> {
        let opened = access.check_host(url).and_then(|()| Bucket::connect(url, access));
        let bucket = opened.map_err(|error| OperatorError::user("file-read", error.to_string()))?;
        Ok(Objects { bucket })
    }

    /// Shows `found` the path of every object below a directory of a bucket, and keeps none.
    ///
    /// **Errors**: `file-read`.
    pub fn walk(bucket: Bucket, directory: &str, mut found: impl FnMut(&str)) -> Result<()> {
        let visit = |name: &str| {
            if !name.starts_with(crate::bucket::STAGING) {
                found(name);
            }
            false
        };
        Objects { bucket }.list((directory, ""), true, visit).map(drop)
    }

    fn failed(&self, verb: &str, url: &str, error: &Error) -> OperatorError {
        let (message, cause) = (format!("cannot {verb} '{url}'"), self.bucket.cause(error));
        match cause.is_refusal {
            true => OperatorError::user("file-read", message).because(cause),
            false => OperatorError::external("file-read", message).because(cause),
        }
    }

    /// What follows the name of the bucket in an address.
    fn below<'a>(&self, url: &'a str) -> &'a str {
        url.strip_prefix(self.bucket.root()).unwrap_or_default().trim_start_matches('/')
    }

    fn key(&self, url: &str) -> Result<Key> {
        Key::parse(self.below(url)).map_err(|error| self.failed("use", url, &error.into()).permanent())
    }

    fn facts(&self, object: &ObjectMeta) -> ObjectFacts {
        ObjectFacts {
            url: format!("{}/{}", self.bucket.root(), object.location),
            size_bytes: object.size,
            modified_unix_us: object.last_modified.timestamp_micros(),
            version: version_of(object),
        }
    }

    /// The object of an address, if there is one.
    ///
    /// **Errors**: `file-read`.
    pub fn look_at(&self, url: &str) -> Result<Option<ObjectFacts>> {
        if url.ends_with('/') || self.below(url).is_empty() {
            return Ok(None);
        }
        let key = self.key(url)?;
        match self.bucket.head(&key) {
            Ok(object) => Ok(Some(self.facts(&object))),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("look at", url, &error)),
        }
    }

    /// An object that was listed before.
    ///
    /// **Errors**: `file-read`.
    pub fn require(&self, url: &str) -> Result<ObjectFacts> {
        let gone = || OperatorError::external("file-read", format!("cannot read '{url}': it was removed"));
        self.look_at(url)?.ok_or_else(gone)
    }

    /// The objects in a directory whose names have this beginning and are `wanted`. With `is_recursive`, a
    /// name includes the directories between.
    ///
    /// **Errors**: `file-read`.
    pub fn list(
        &self,
        (directory, beginning): (&str, &str),
        is_recursive: bool,
        mut wanted: impl FnMut(&str) -> bool,
    ) -> Result<Vec<ObjectFacts>> {
        let below = self.below(directory).trim_end_matches('/');
        let above = if below.is_empty() { String::new() } else { format!("{below}/") };
        let (prefix, delimiter) = (format!("{above}{beginning}"), (!is_recursive).then(|| "/".into()));
        let mut options = PaginatedListOptions { delimiter, ..PaginatedListOptions::default() };
        let (mut full, mut empty) = (Vec::new(), Vec::new());
        loop {
            let page =
                self.bucket.repeated(|| self.bucket.store().list_paginated(Some(&prefix), options.clone()));
            let page = page.map_err(|error| self.failed("list", directory, &error))?;
            for object in &page.result.objects {
                if object.location.as_ref().strip_prefix(&above).is_some_and(&mut wanted) {
                    if object.size > 0 { &mut full } else { &mut empty }.push(self.facts(object));
                }
            }
            if full.len() + empty.len() > OBJECTS_MAX {
                let message = format!("'{directory}' has more than {OBJECTS_MAX} objects: name a part of it");
                return Err(OperatorError::user("file-read", message));
            }
            options.page_token = page.page_token;
            if options.page_token.is_none() {
                break;
            }
        }
        // Consoles and Hadoop make an empty object `name/` for each directory, which the client lists as
        // `name`. Empty files have no rows, so one of them is needed only to tell an empty input from none.
        for object in empty {
            if full.is_empty() {
                full.extend(self.look_at(&object.url)?);
            }
        }
        Ok(full)
    }

    /// Some bytes of an object that has not changed.
    fn read(&self, object: &ObjectFacts, range: Range<u64>) -> Result<Bytes> {
        let key = self.key(&object.url)?;
        let options = GetOptions::default().with_range(Some(range.clone()));
        let read = self.bucket.repeated(|| async {
            let answer = self.bucket.store().get_opts(&key, options.clone()).await?;
            if answer.meta.size != object.size_bytes || version_of(&answer.meta) != object.version {
                return Ok(None);
            }
            let bytes = answer.bytes().await?;
            if bytes.len() as u64 != range.end - range.start {
                let source = format!("{} bytes came for the range {range:?}", bytes.len()).into();
                return Err(Error::Generic { store: "S3", source });
            }
            Ok(Some(bytes))
        });
        // The range may be beyond the end of a new version.
        let is_replaced = || {
            self.look_at(&object.url).is_ok_and(|now| now.is_some_and(|now| now.version != object.version))
        };
        match read {
            Ok(Some(bytes)) => Ok(bytes),
            Err(error) if !(self.bucket.cause(&error).is_refusal && is_replaced()) => {
                Err(self.failed("read", &object.url, &error))
            }
            _ => Err(replaced(&object.url)),
        }
    }
}

fn replaced(url: &str) -> OperatorError {
    file_changed(url, "the object was replaced")
}

/// The first error of the requests for an object. `Read` and the decoders above it lose what an error was.
#[derive(Clone, Debug, Default)]
pub struct FirstFailure(Arc<Mutex<Option<OperatorError>>>);

impl FirstFailure {
    /// Keeps an error, and returns one to end the reading with.
    pub fn keep(&self, error: OperatorError) -> io::Error {
        let stand_in = io::Error::other(error.message.clone());
        locked(&self.0).get_or_insert(error);
        stand_in
    }

    /// Takes the error out.
    pub fn take(&self) -> Option<OperatorError> {
        locked(&self.0).take()
    }
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads one version of an object like a file.
#[derive(Debug)]
pub struct ObjectReader {
    opened: Arc<OpenObject>,
    position: u64,
}

#[derive(Debug)]
struct OpenObject {
    objects: Objects,
    facts: ObjectFacts,
    range_bytes: u64,
    ranges_max: usize,
    /// Ranges with their offsets; the last was used last.
    ranges: Mutex<VecDeque<(u64, Bytes)>>,
    failure: FirstFailure,
}

impl ObjectReader {
    /// Opens an object, which must have this version if one is given. It is fetched in ranges of
    /// `range_bytes`, of which `ranges_max` are kept.
    ///
    /// **Errors**: `file-read`, `file-changed`.
    pub fn open(
        objects: Objects,
        (url, version): (&str, Option<&str>),
        (range_bytes, ranges_max): (u64, usize),
        failure: FirstFailure,
    ) -> Result<ObjectReader> {
        let facts = objects.require(url)?;
        if version.is_some_and(|listed| facts.version.as_deref() != Some(listed)) {
            return Err(replaced(url));
        }
        let opened =
            OpenObject { objects, facts, range_bytes, ranges_max, ranges: Mutex::default(), failure };
        Ok(ObjectReader { opened: Arc::new(opened), position: 0 })
    }

    /// The size of the object.
    pub fn size_bytes(&self) -> u64 {
        self.opened.facts.size_bytes
    }

    /// When the object was written.
    pub fn modified_unix_us(&self) -> i64 {
        self.opened.facts.modified_unix_us
    }

    /// Its ETag.
    pub fn version(&self) -> Option<String> {
        self.opened.facts.version.clone()
    }

    /// Another reader at this position. They share what was fetched.
    pub fn at(&self, position: u64) -> ObjectReader {
        ObjectReader { opened: Arc::clone(&self.opened), position }
    }
}

impl OpenObject {
    /// The bytes from a position within the object to the end of its range.
    fn bytes_at(&self, position: u64) -> Result<Bytes> {
        let start = position - position % self.range_bytes;
        let mut ranges = locked(&self.ranges);
        let kept = ranges.iter().position(|(offset, _)| *offset == start).and_then(|at| ranges.remove(at));
        if ranges.len() >= self.ranges_max {
            ranges.pop_front();
        }
        let bytes = match kept {
            Some((_, bytes)) => bytes,
            None => {
                self.objects.read(&self.facts, start..self.facts.size_bytes.min(start + self.range_bytes))?
            }
        };
        ranges.push_back((start, bytes.clone()));
        Ok(bytes.slice((position - start) as usize..))
    }
}

impl Read for ObjectReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() || self.position >= self.size_bytes() {
            return Ok(0);
        }
        let bytes = self.opened.bytes_at(self.position).map_err(|error| self.opened.failure.keep(error))?;
        let count = bytes.as_ref().read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for ObjectReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(distance) => self.size_bytes().checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
