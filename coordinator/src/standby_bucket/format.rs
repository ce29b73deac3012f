//! The names and contents of the objects in the standby bucket (pure). Each is written once. Numbers of
//! fields are never used again for something else.
//!
//! ```text
//! claims/<name>/<generation>/claim               who holds the job
//! runs/<name>/<generation>/<run key>-<job id>    a run that may have published
//! objects/<name>/<generation>/...                state objects, revisions and models
//! copies/<name>/<generation>/<sequence>          a book and a manifest, written after their objects
//! ```
//! Numbers have 20 digits, so the last path of a listing is the newest.

use bytes::Bytes;
use prost::Message;
use weir_checkpoint::{CheckpointError, Manifest, ObjectRef, envelope};
use weir_proto::v1;

use crate::named_book::Book;

const MAGIC: &str = "weir-standby";
const FORMAT_VERSION: u32 = 1;

pub(crate) const CLAIMS: &str = "claims";
pub(crate) const RUNS: &str = "runs";
pub(crate) const OBJECTS: &str = "objects";
pub(crate) const COPIES: &str = "copies";

/// The directory of one kind of object, with a slash at its end.
pub(crate) fn directory(kind: &str, name: &str, generation: u64) -> String {
    format!("{kind}/{name}/{generation:020}/")
}

/// The job and the generation of an object. `None` for a path that no site has finished writing.
pub(crate) fn parse(path: &str) -> Option<(&str, u64)> {
    let mut segments = path.split('/').skip(1);
    let found = (segments.next()?, segments.next()?.parse().ok()?);
    segments.last().filter(|file| !file.starts_with('.')).map(|_| found)
}

/// Says that a cluster holds a job, until there is a claim of the next generation.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Claim {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    /// That of the holder's book. A cluster that was set up anew has the same name, but not this.
    #[prost(uint64, tag = "2")]
    pub(crate) token: u64,
    #[prost(string, tag = "3")]
    pub(crate) site: String,
    /// The job is purged, and its name is free.
    #[prost(bool, tag = "4")]
    pub(crate) is_release: bool,
    /// The first generation of this job. Earlier ones belong to a purged job of the same name.
    #[prost(uint64, tag = "5")]
    pub(crate) first_generation: u64,
}

/// What a promotion needs to fence a run.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Announcement {
    #[prost(string, tag = "1")]
    pub(crate) job: String,
    #[prost(string, tag = "2")]
    pub(crate) incarnation: String,
    #[prost(message, required, tag = "3")]
    pub(crate) graph: v1::JobGraph,
}

/// Everything that another site needs to go on with a job.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct JobCopy {
    #[prost(message, required, tag = "1")]
    pub(crate) book: Book,
    /// It may be older than the book. Absent if the job has no state.
    #[prost(message, optional, tag = "2")]
    pub(crate) state: Option<StateCopy>,
    /// The declarations and models of the book's revisions.
    #[prost(message, repeated, tag = "3")]
    pub(crate) files: Vec<RevisionFile>,
}

/// A checkpoint or savepoint.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StateCopy {
    /// Its directory at the site that has copied it.
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// The revision that has written it, and has published its output; 0 for the savepoint of another job.
    #[prost(uint32, tag = "2")]
    pub(crate) writer: u32,
    /// Encoded, without the write-ahead part of published output.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) manifest: Bytes,
    /// The job that has taken it.
    #[prost(string, tag = "4")]
    pub(crate) job: String,
    /// Its place among the completed checkpoints of that job; 0 if that is not known.
    #[prost(uint64, tag = "5")]
    pub(crate) number: u64,
}

/// The declaration of a revision, or one of its models.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RevisionFile {
    #[prost(uint32, tag = "1")]
    pub(crate) revision: u32,
    /// Below the objects of its generation. A model has the same below the checkpoints of its job.
    #[prost(string, tag = "2")]
    pub(crate) path: String,
    #[prost(uint64, tag = "3")]
    pub(crate) length: u64,
    /// xxh3-128, in hexadecimal digits.
    #[prost(string, tag = "4")]
    pub(crate) checksum: String,
    #[prost(bool, tag = "5")]
    pub(crate) is_model: bool,
}

impl JobCopy {
    pub(crate) fn manifest(&self) -> Result<Option<Manifest>, CheckpointError> {
        self.state.as_ref().map(|state| Manifest::decode(&state.manifest, &state.path)).transpose()
    }

    /// The directory of its objects.
    pub(crate) fn objects(&self) -> String {
        directory(OBJECTS, &self.book.name, self.book.tenure.generation)
    }

    /// Whether its state is the one that the next run would start from.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.book.run.is_none() && self.book.state.path == self.state.as_ref().map_or("", |state| &state.path)
    }
}

impl RevisionFile {
    pub(crate) fn object(&self) -> ObjectRef {
        // With another checksum, the object is reported as damaged.
        let checksum = u128::from_str_radix(&self.checksum, 16).unwrap_or_default();
        ObjectRef { path: self.path.clone(), length: self.length, checksum, inline: None }
    }
}

pub(crate) fn seal(value: &impl Message) -> Bytes {
    envelope::seal(MAGIC, FORMAT_VERSION, &value.encode_to_vec())
}

pub(crate) fn open<T: Message + Default>(bytes: &[u8], place: &str) -> Result<T, CheckpointError> {
    let (_, body) = envelope::open(MAGIC, FORMAT_VERSION, bytes, place)?;
    T::decode(body)
        .map_err(|error| CheckpointError::Malformed { place: place.to_owned(), reason: error.to_string() })
}
