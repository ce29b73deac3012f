//! Metadata in files: `jobs/<job id>.job` in the data directory, one for each job that has not ended, and
//! one for each value of the cluster. For a coordinator that shares its process with a worker, and so must
//! outlive a write that fails. `weir coordinator` only takes such files over (`inherited.rs`).
//!
//! The disk format is the envelope that manifests have too (`weir_checkpoint::envelope`), around a protobuf
//! message. A file is written under another name, synced and renamed, and its directory is synced, so a file
//! is complete or does not exist. With a damaged file the coordinator does not start, and the error names it.
//! If it skipped the file, the job and its committed output would silently be lost.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use weir_checkpoint::{CheckpointError, Incarnation, envelope};
use weir_core::error::report;
use weir_core::fail_point::{self, reached};
use weir_core::{AttemptNumber, CheckpointId, FencingToken, JobId, OperatorUid, WorkerId};
use weir_durable::UNFINISHED;
use weir_proto::v1::{Failure, JobEvent, SinkTotals, TaskMetrics};

use super::{
    AcceptedOrder, CompletedPointer, FinalState, JobMeta, MetaLog, NotDurable, Origin, PlacedAttempt,
};
use crate::data_dir::newer_term;
use crate::error::CoordinatorError;
use crate::killers::WorkerKill;
use crate::states::TaskKey;
use crate::timeline::{EventKind, Timeline, event};
use crate::worker_link::Drain;

/// Version that this program writes, and the newest it reads. Version 1 knew no placed attempt and no
/// accepted orders.
const FORMAT_VERSION: u32 = 2;
const MAGIC: &str = "weir-job";
const EXTENSION: &str = "job";

/// The directory of jobs; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct MetaFiles {
    data_dir: PathBuf,
    dir: PathBuf,
    /// The term of the coordinator that writes.
    term: u64,
    /// Held while writing: all writes of a job in one term use the same temporary name.
    writing: Arc<Mutex<()>>,
}

impl MetaFiles {
    /// Uses `data_dir/jobs`, for the coordinator that leads in `term`; makes it when missing.
    pub(crate) fn open(data_dir: &Path, term: u64) -> Result<Self, CoordinatorError> {
        let dir = data_dir.join("jobs");
        weir_durable::create_private_directory(&dir)
            .map_err(|source| CoordinatorError::DataDir { path: dir.clone(), source })?;
        let files = MetaFiles { data_dir: data_dir.to_owned(), dir, term, writing: Arc::default() };
        files.sweep().map_err(|source| CoordinatorError::DataDir { path: files.dir.clone(), source })?;
        Ok(files)
    }

    fn path(&self, job: JobId) -> PathBuf {
        self.dir.join(format!("{job}.{EXTENSION}"))
    }

    /// Replaces or removes the file of an entry.
    fn write_entry(&self, name: &str, bytes: Option<&[u8]>) -> Result<(), NotDurable> {
        let _writing = self.writing.lock();
        self.leads()?;
        let path = self.dir.join(name);
        let unfinished = self.dir.join(format!("{name}.{}{UNFINISHED}", self.term));
        let written = match bytes {
            Some(bytes) => weir_durable::replace_with(&path, &unfinished, |file| file.write_all(bytes)),
            None => weir_durable::remove(&path),
        };
        self.at(&path, written)?;
        self.leads()
    }

    /// Replaces or removes the file of a job.
    fn write(&self, job: JobId, bytes: Option<&[u8]>) -> Result<(), NotDurable> {
        let _writing = self.writing.lock();
        self.leads()?;
        let path = self.path(job);
        let written = match bytes {
            Some(bytes) => {
                // With the term in its name, so that an old and a new leader never write to the same file.
                let unfinished = self.dir.join(format!("{job}.{}{UNFINISHED}", self.term));
                weir_durable::replace_with(&path, &unfinished, |file| file.write_all(bytes))
            }
            None => weir_durable::remove(&path),
        };
        self.at(&path, written)?;
        // A new leader may have begun its term meanwhile, and have read the jobs before this write.
        self.leads()
    }

    /// Checks the term before and after each write. The lock on the directory is not enough: on a network
    /// drive two coordinators can hold it for a moment.
    fn leads(&self) -> Result<(), NotDurable> {
        match self.at(&self.data_dir, newer_term(&self.data_dir, self.term))? {
            Some(term) => Err(NotDurable::NotLeading(term)),
            None => Ok(()),
        }
    }

    /// Removes temporary files of earlier coordinators.
    fn sweep(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with(UNFINISHED) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn at<T>(&self, path: &Path, result: io::Result<T>) -> Result<T, NotDurable> {
        result.map_err(|source| {
            NotDurable::Unknown(report(&CoordinatorError::DataDir { path: path.to_owned(), source }))
        })
    }

    fn read_all(&self) -> Result<Vec<JobMeta>, CoordinatorError> {
        let in_dir = |source| CoordinatorError::DataDir { path: self.dir.clone(), source };
        let mut jobs = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(in_dir)? {
            let path = entry.map_err(in_dir)?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                let bytes = match fs::read(&path) {
                    Ok(bytes) => bytes,
                    // The job has ended since the directory was read.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(source) => return Err(CoordinatorError::DataDir { path, source }),
                };
                let job = decode(&bytes, &path.display().to_string());
                jobs.push(job.map_err(|source| CoordinatorError::JobFile { path, source })?);
            }
        }
        jobs.sort_by_key(|job| (job.submitted_at_unix_ms, job.job));
        Ok(jobs)
    }
}

#[async_trait]
impl MetaLog for MetaFiles {
    async fn keep(&self, job: JobId, state: Option<&JobMeta>) -> Result<(), NotDurable> {
        let (files, state) = (self.clone(), state.cloned());
        let written =
            weir_blocking::spawn(move || files.write(job, state.as_ref().map(encode).as_deref())).await;
        reached(fail_point::METADATA_WRITTEN).await;
        written.map_err(|error| NotDurable::Unknown(error.to_string())).flatten()
    }

    async fn load(&self) -> Result<Vec<JobMeta>, CoordinatorError> {
        let (files, path) = (self.clone(), self.dir.clone());
        let read = weir_blocking::spawn(move || files.read_all()).await;
        read.map_err(|error| CoordinatorError::DataDir { path, source: io::Error::other(error) }).flatten()
    }

    async fn keep_entry(&self, key: &str, value: Option<Bytes>) -> Result<(), NotDurable> {
        let (files, key) = (self.clone(), key.to_owned());
        let written = weir_blocking::spawn(move || files.write_entry(&key, value.as_deref())).await;
        written.map_err(|error| NotDurable::Unknown(error.to_string())).flatten()
    }

    async fn entry_keys(&self, prefix: &str) -> Result<Vec<String>, CoordinatorError> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let keys: io::Result<Vec<String>> = fs::read_dir(&self.dir).and_then(|all| all.map(name).collect());
        let mut keys = keys.map_err(|source| CoordinatorError::DataDir { path: self.dir.clone(), source })?;
        keys.retain(|key| key.starts_with(prefix) && !key.ends_with(EXTENSION) && !key.ends_with(UNFINISHED));
        keys.sort();
        Ok(keys)
    }

    async fn load_entry(&self, key: &str) -> Result<Option<Bytes>, CoordinatorError> {
        let path = self.dir.join(key);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(CoordinatorError::DataDir { path, source }),
        }
    }
}

/// The body of a file. Numbers of fields are never used again for something else.
#[derive(Clone, PartialEq, Message)]
struct JobBody {
    #[prost(string, tag = "1")]
    job: String,
    #[prost(bytes = "bytes", tag = "2")]
    graph: Bytes,
    #[prost(string, tag = "3")]
    incarnation: String,
    #[prost(int64, tag = "4")]
    submitted_at_unix_ms: i64,
    #[prost(uint64, tag = "5")]
    next_checkpoint: u64,
    #[prost(uint32, tag = "6")]
    attempt: u32,
    #[prost(uint32, tag = "7")]
    restart_count: u32,
    /// Only of programs that knew no timeline.
    #[prost(message, optional, tag = "8")]
    last_restart_cause: Option<Failure>,
    #[prost(message, optional, tag = "9")]
    origin: Option<OriginBody>,
    #[prost(message, repeated, tag = "10")]
    retained: Vec<PointerBody>,
    #[prost(message, repeated, tag = "11")]
    dropped: Vec<PointerBody>,
    #[prost(uint64, tag = "12")]
    published: u64,
    #[prost(bytes = "bytes", optional, tag = "13")]
    end: Option<Bytes>,
    #[prost(uint64, tag = "14")]
    completed_count: u64,
    #[prost(uint64, tag = "15")]
    failed_count: u64,
    // 16 was the last savepoint.
    #[prost(message, optional, tag = "17")]
    placed: Option<PlacedBody>,
    /// Nothing, or the number of an [`AcceptedOrder`].
    #[prost(uint32, tag = "18")]
    accepted: u32,
    /// Older programs ignore it, and count from zero. So the version is the same.
    #[prost(message, repeated, tag = "19")]
    worker_kills: Vec<KillBody>,
    /// Older programs ignore it, and may leave hidden files. So the version is the same.
    #[prost(bytes = "bytes", optional, tag = "20")]
    abandoned_end: Option<Bytes>,
    /// The timeline. Older programs ignore it, and lose it. See [`encode_body`] for its place.
    #[prost(message, repeated, tag = "21")]
    events: Vec<JobEvent>,
    /// Older programs ignore it, and leave objects. So the version is the same.
    #[prost(bool, tag = "22")]
    discards_checkpoints: bool,
    /// Older programs ignore it, and publish that output again. So the version is the same.
    #[prost(btree_map = "string, uint64", tag = "23")]
    sinks_ahead: BTreeMap<String, u64>,
}

#[derive(Clone, PartialEq, Message)]
struct KillBody {
    #[prost(uint32, tag = "1")]
    attempt: u32,
    #[prost(string, tag = "2")]
    vertex: String,
    #[prost(uint32, tag = "3")]
    subtask: u32,
    #[prost(int32, tag = "4")]
    signal: i32,
    #[prost(int64, tag = "5")]
    heard_at_unix_ms: i64,
}

impl From<&WorkerKill> for KillBody {
    fn from(kill: &WorkerKill) -> Self {
        let WorkerKill { attempt, vertex, subtask, signal, heard_at_unix_ms } = kill.clone();
        KillBody { attempt, vertex, subtask, signal, heard_at_unix_ms }
    }
}

impl From<KillBody> for WorkerKill {
    fn from(body: KillBody) -> Self {
        let KillBody { attempt, vertex, subtask, signal, heard_at_unix_ms } = body;
        WorkerKill { attempt, vertex, subtask, signal, heard_at_unix_ms }
    }
}

/// Since version 2.
#[derive(Clone, PartialEq, Message)]
struct PlacedBody {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint32, tag = "2")]
    attempt: u32,
    #[prost(bytes = "bytes", optional, tag = "3")]
    graph: Option<Bytes>,
    #[prost(uint64, tag = "4")]
    restored: u64,
    #[prost(message, repeated, tag = "5")]
    tasks: Vec<TaskBody>,
    #[prost(bytes = "bytes", tag = "6")]
    splits: Bytes,
    #[prost(btree_map = "string, string", tag = "7")]
    addresses: BTreeMap<String, String>,
    #[prost(bool, tag = "8")]
    is_ending: bool,
    /// Releases up to 0.3 set both flags for an attempt that goes on after a restart of regions.
    #[prost(bool, tag = "9")]
    goes_on: bool,
}

#[derive(Clone, PartialEq, Message)]
struct TaskBody {
    #[prost(uint32, tag = "1")]
    vertex: u32,
    #[prost(uint32, tag = "2")]
    subtask: u32,
    #[prost(string, tag = "3")]
    worker: String,
    /// What it leaves, when it has finished.
    #[prost(bytes = "bytes", optional, tag = "4")]
    left: Option<Bytes>,
    #[prost(bool, tag = "5")]
    left_is_whole: bool,
    #[prost(message, optional, tag = "6")]
    metrics: Option<TaskMetrics>,
    #[prost(message, repeated, tag = "7")]
    totals: Vec<SinkTotals>,
    #[prost(uint32, optional, tag = "8")]
    region_attempt: Option<u32>,
}

const STOP: u32 = 1;
const STOP_AND_DRAIN: u32 = 2;
const CANCEL: u32 = 3;

fn accepted_number(accepted: Option<AcceptedOrder>) -> u32 {
    match accepted {
        None => 0,
        Some(AcceptedOrder::Stop(Drain::No)) => STOP,
        Some(AcceptedOrder::Stop(Drain::Yes)) => STOP_AND_DRAIN,
        Some(AcceptedOrder::Cancel) => CANCEL,
    }
}

fn accepted_of(number: u32) -> Result<Option<AcceptedOrder>, String> {
    match number {
        0 => Ok(None),
        STOP => Ok(Some(AcceptedOrder::Stop(Drain::No))),
        STOP_AND_DRAIN => Ok(Some(AcceptedOrder::Stop(Drain::Yes))),
        CANCEL => Ok(Some(AcceptedOrder::Cancel)),
        other => Err(format!("it has an accepted order of the unknown kind {other}")),
    }
}

impl From<&PlacedAttempt> for PlacedBody {
    fn from(placed: &PlacedAttempt) -> Self {
        let task = |(task, worker): (&TaskKey, &WorkerId)| {
            let left = placed.finished.get(task);
            TaskBody {
                vertex: task.vertex.0,
                subtask: task.subtask.0,
                worker: worker.0.clone(),
                left: left.map(|left| left.state.clone()),
                left_is_whole: left.is_some_and(|left| left.is_whole),
                metrics: left.and_then(|left| left.metrics.clone()),
                totals: left.map(|left| left.totals.clone()).unwrap_or_default(),
                region_attempt: placed.restarted.get(task).copied(),
            }
        };
        PlacedBody {
            term: placed.token.term,
            attempt: placed.token.attempt.0,
            graph: placed.graph.clone(),
            restored: placed.restored.0,
            tasks: placed.placement.iter().map(task).collect(),
            splits: placed.splits.clone(),
            addresses: placed.addresses.iter().map(|(worker, at)| (worker.0.clone(), at.clone())).collect(),
            is_ending: placed.is_ending,
            goes_on: false,
        }
    }
}

impl From<PlacedBody> for PlacedAttempt {
    fn from(body: PlacedBody) -> Self {
        let key = |task: &TaskBody| TaskKey::new(task.vertex, task.subtask);
        let left = |task: &TaskBody| {
            let (state, is_whole) = (task.left.clone()?, task.left_is_whole);
            let (metrics, totals) = (task.metrics.clone(), task.totals.clone());
            Some((key(task), FinalState { state, is_whole, metrics, totals }))
        };
        PlacedAttempt {
            token: FencingToken { term: body.term, attempt: AttemptNumber(body.attempt) },
            graph: body.graph,
            restored: CheckpointId(body.restored),
            finished: body.tasks.iter().filter_map(left).collect(),
            placement: body.tasks.iter().map(|task| (key(task), WorkerId(task.worker.clone()))).collect(),
            splits: body.splits,
            addresses: body.addresses.into_iter().map(|(worker, at)| (WorkerId(worker), at)).collect(),
            is_ending: body.is_ending && !body.goes_on,
            restarted: body.tasks.iter().filter_map(|task| Some((key(task), task.region_attempt?))).collect(),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct OriginBody {
    #[prost(string, tag = "1")]
    store: String,
    #[prost(string, tag = "2")]
    manifest: String,
    #[prost(bool, tag = "3")]
    leaves_out_unclaimed: bool,
    /// Only runs of named jobs have these two, and none starts beside an older program.
    #[prost(string, repeated, tag = "4")]
    published_sinks: Vec<String>,
    #[prost(string, repeated, tag = "5")]
    discarded: Vec<String>,
    #[prost(btree_map = "string, int64", tag = "6")]
    rewound: BTreeMap<String, i64>,
}

#[derive(Clone, PartialEq, Message)]
struct PointerBody {
    #[prost(uint64, tag = "1")]
    checkpoint: u64,
    #[prost(string, tag = "2")]
    manifest: String,
}

impl From<&CompletedPointer> for PointerBody {
    fn from(pointer: &CompletedPointer) -> Self {
        PointerBody { checkpoint: pointer.checkpoint.0, manifest: pointer.manifest.clone() }
    }
}

impl From<PointerBody> for CompletedPointer {
    fn from(body: PointerBody) -> Self {
        CompletedPointer { checkpoint: CheckpointId(body.checkpoint), manifest: body.manifest }
    }
}

fn encode(job: &JobMeta) -> Bytes {
    envelope::seal(MAGIC, FORMAT_VERSION, &encode_body(job))
}

/// The metadata of a job as a value of the replicated log: the version, then the body of its file. Without
/// the line of the file, whose checksum would change with every byte: only what has changed is replicated.
pub(super) fn to_value(job: &JobMeta) -> Vec<u8> {
    let mut value = vec![FORMAT_VERSION as u8];
    value.extend(encode_body(job));
    value
}

/// Reads what [`to_value`] gave; `place` names it in errors.
pub(super) fn from_value(value: &[u8], place: &str) -> Result<JobMeta, CheckpointError> {
    let malformed = |reason| CheckpointError::Malformed { place: place.to_owned(), reason };
    match value.split_first() {
        Some((1..=2, body)) => {
            let body = JobBody::decode(body).map_err(|error| error.to_string());
            body.and_then(read_body).map_err(malformed)
        }
        Some((newer, _)) => Err(malformed(format!("it has version {newer}, and {FORMAT_VERSION} is known"))),
        None => Err(malformed("it is empty".to_owned())),
    }
}

/// The fields that never change, the events, and then all others. The log replicates one part of a value:
/// from the first byte that changes to the last. Events come at the end of those before, together with
/// changes of the other fields, so the old events are not in that part. Readers take fields in any order.
fn encode_body(job: &JobMeta) -> Vec<u8> {
    let origin = job.origin.clone().map(|origin| OriginBody {
        store: origin.store,
        manifest: origin.manifest,
        leaves_out_unclaimed: origin.leaves_out_unclaimed,
        published_sinks: origin.published_sinks,
        discarded: origin.discarded,
        rewound: origin.rewound,
    });
    let first = JobBody {
        job: job.job.to_string(),
        graph: job.graph.clone(),
        incarnation: job.incarnation.to_string(),
        submitted_at_unix_ms: job.submitted_at_unix_ms,
        events: job.timeline.events().to_vec(),
        ..JobBody::default()
    };
    let others = JobBody {
        next_checkpoint: job.next_checkpoint.0,
        attempt: job.attempt,
        restart_count: job.restart_count,
        last_restart_cause: None,
        origin,
        retained: job.retained.iter().map(PointerBody::from).collect(),
        dropped: job.dropped.iter().map(PointerBody::from).collect(),
        published: job.published.0,
        sinks_ahead: job.sinks_ahead.iter().map(|(sink, last)| (sink.0.clone(), last.0)).collect(),
        end: job.end.clone(),
        completed_count: job.completed_count,
        failed_count: job.failed_count,
        placed: job.placed.as_ref().map(PlacedBody::from),
        accepted: accepted_number(job.accepted),
        worker_kills: job.worker_kills.iter().map(KillBody::from).collect(),
        abandoned_end: job.abandoned_end.clone(),
        discards_checkpoints: job.discards_checkpoints,
        ..JobBody::default()
    };
    [first.encode_to_vec(), others.encode_to_vec()].concat()
}

/// Reads a job's file; `place` names it in errors.
fn decode(bytes: &[u8], place: &str) -> Result<JobMeta, CheckpointError> {
    let (_, body) = envelope::open(MAGIC, FORMAT_VERSION, bytes, place)?;
    let body = JobBody::decode(body).map_err(|error| error.to_string());
    let malformed = |reason| CheckpointError::Malformed { place: place.to_owned(), reason };
    body.and_then(read_body).map_err(malformed)
}

fn read_body(body: JobBody) -> Result<JobMeta, String> {
    let origin = body.origin.map(|origin| Origin {
        store: origin.store,
        manifest: origin.manifest,
        leaves_out_unclaimed: origin.leaves_out_unclaimed,
        published_sinks: origin.published_sinks,
        discarded: origin.discarded,
        rewound: origin.rewound,
    });
    let sinks_ahead = body.sinks_ahead.into_iter();
    Ok(JobMeta {
        job: body.job.parse().map_err(|error: weir_core::ids::JobIdError| error.to_string())?,
        graph: body.graph,
        incarnation: body
            .incarnation
            .parse::<Incarnation>()
            .map_err(|error| format!("its incarnation is wrong: {error}"))?,
        submitted_at_unix_ms: body.submitted_at_unix_ms,
        next_checkpoint: CheckpointId(body.next_checkpoint),
        attempt: body.attempt,
        restart_count: body.restart_count,
        origin,
        retained: body.retained.into_iter().map(CompletedPointer::from).collect(),
        dropped: body.dropped.into_iter().map(CompletedPointer::from).collect(),
        published: CheckpointId(body.published),
        sinks_ahead: sinks_ahead.map(|(sink, last)| (OperatorUid(sink), CheckpointId(last))).collect(),
        end: body.end,
        completed_count: body.completed_count,
        failed_count: body.failed_count,
        placed: body.placed.map(PlacedAttempt::from),
        accepted: accepted_of(body.accepted)?,
        worker_kills: body.worker_kills.into_iter().map(WorkerKill::from).collect(),
        abandoned_end: body.abandoned_end,
        discards_checkpoints: body.discards_checkpoints,
        timeline: timeline(body.events, body.last_restart_cause),
    })
}

/// The timeline with these events. Programs that knew none left the cause of the last restart.
fn timeline(events: Vec<JobEvent>, cause: Option<Failure>) -> Timeline {
    let restarted = |cause: Failure| JobEvent {
        at_unix_ms: cause.failed_at_unix_ms,
        failure: Some(cause),
        ..event(EventKind::Restarting, "the job restarted; earlier events were not kept")
    };
    let mut timeline = Timeline::of(events);
    if timeline.events().is_empty() {
        cause.into_iter().for_each(|cause| timeline.push(restarted(cause)));
    }
    timeline
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::command::Command;

    fn sample() -> JobMeta {
        let pointer =
            |id| CompletedPointer { checkpoint: CheckpointId(id), manifest: format!("chk-{id}/manifest") };
        JobMeta {
            retained: vec![pointer(7), pointer(8)],
            dropped: vec![pointer(6)],
            published: CheckpointId(7),
            end: Some(Bytes::from_static(b"end")),
            origin: Some(Origin {
                store: "file:///sp".to_owned(),
                manifest: "manifest".to_owned(),
                leaves_out_unclaimed: true,
                ..Origin::default()
            }),
            placed: Some(PlacedAttempt {
                token: FencingToken { term: 3, attempt: AttemptNumber(4) },
                graph: Some(Bytes::from_static(b"old")),
                restored: CheckpointId(6),
                placement: (0..2).map(|subtask| (TaskKey::new(1, subtask), WorkerId::from("w"))).collect(),
                splits: Bytes::from_static(b"splits"),
                addresses: BTreeMap::from([(WorkerId::from("w"), "h:1".to_owned())]),
                finished: BTreeMap::from([(
                    TaskKey::new(1, 1),
                    FinalState { is_whole: true, ..FinalState::default() },
                )]),
                is_ending: false,
                restarted: BTreeMap::new(),
            }),
            accepted: Some(AcceptedOrder::Stop(Drain::Yes)),
            ..JobMeta::new(JobId(0xabc), Bytes::from_static(b"graph"), Incarnation(0xdef), 99)
        }
    }

    /// A disk format: these bytes never change, whatever the program becomes.
    #[test]
    fn golden_bytes() {
        let job = JobMeta::new(JobId(0xabc), Bytes::from_static(b"graph"), Incarnation(0xdef), 99);
        let body = "\n\u{20}00000000000000000000000000000abc\u{12}\u{5}graph\u{1a}\u{20}\
                        00000000000000000000000000000def\u{20}c(\u{11}0\u{1}";
        let version_2 = format!("weir-job 2 81 851f423e14808b5c77cd7f1d7e8c3245\n{body}");
        assert_eq!(encode(&job), version_2);
        let version_1 = format!("weir-job 1 81 1195d0923f1aaa0e92ee9a3ce7b9309b\n{body}");
        assert_eq!(decode(version_1.as_bytes(), "x").expect("version 1 stays readable"), job);
        let newer = decode(&envelope::seal(MAGIC, 3, body.as_bytes()), "x").expect_err("it is newer");
        assert_eq!(newer.code(), "checkpoint-newer-format");
    }

    /// The parts that came with version 2, which never change either.
    #[test]
    fn golden_bytes_of_a_placed_attempt_and_an_accepted_order() {
        let bytes = encode(&sample());
        let at = bytes.windows(2).rposition(|tag| tag == [0x8a, 0x01]).expect("field 17");
        let expected = b"\x8a\x01\x31\x08\x03\x10\x04\x1a\x03old\x20\x06\
            \x2a\x05\x08\x01\x1a\x01w\x2a\x0b\x08\x01\x10\x01\x1a\x01w\x22\x00\x28\x01\
            \x32\x06splits\x3a\x08\x0a\x01w\x12\x03h:1\x90\x01\x02";
        assert_eq!(bytes[at..].escape_ascii().to_string(), expected.escape_ascii().to_string());
    }

    #[test]
    fn value_of_the_replicated_log_is_the_body_of_the_file() {
        let value = to_value(&sample());
        assert!(encode(&sample()).ends_with(&value[1..]));
        assert_eq!(from_value(&value, "x").expect("it is whole"), sample());
        assert!(from_value(&[9], "x").is_err() && from_value(&[], "x").is_err());
    }

    #[test]
    fn kills_of_workers_outlive_the_coordinator() {
        let kill = |attempt| WorkerKill {
            attempt,
            vertex: "v".to_owned(),
            subtask: 1,
            signal: 6,
            heard_at_unix_ms: 9,
        };
        let job = JobMeta { worker_kills: vec![kill(1), kill(2)], ..sample() };
        let bytes = encode(&job);
        assert!(
            bytes.ends_with(b"\x9a\x01\x0b\x08\x02\x12\x01v\x18\x01\x20\x06\x28\x09"),
            "{}",
            bytes.escape_ascii()
        );
        assert_eq!(decode(&bytes, "x").expect("it is whole"), job);
    }

    #[test]
    fn timeline_begins_with_what_older_programs_knew() {
        let cause = Failure { code: "worker-lost".to_owned(), failed_at_unix_ms: 7, ..Failure::default() };
        let older = JobBody {
            last_restart_cause: Some(cause.clone()),
            ..JobBody::decode(&encode_body(&sample())[..]).expect("it is whole")
        };
        let job = from_value(&[&[2], &older.encode_to_vec()[..]].concat(), "x").expect("it is whole");
        assert_eq!(job.timeline.restart_cause(), Some(&cause));
        let mut job = sample();
        job.timeline.push(event(EventKind::Submitted, "by a"));
        let (bytes, events) = (encode(&job), b"\xaa\x01\x13\x08\x01\x1a\x09submitted\x22\x04by a");
        assert!(bytes.windows(events.len()).any(|part| part == events), "{}", bytes.escape_ascii());
        assert_eq!(decode(&bytes, "x").expect("it is whole"), job);
        let events_last = JobBody::decode(&encode_body(&job)[..]).expect("it is whole").encode_to_vec();
        assert!(events_last.ends_with(events), "as earlier programs wrote them");
        assert_eq!(from_value(&[&[2], &events_last[..]].concat(), "x").expect("it is whole"), job);
    }

    /// When a worker dies, all its jobs wait for these writes.
    #[test]
    fn restart_does_not_replicate_the_old_events_again() {
        let placed = PlacedAttempt {
            placement: (0..16).map(|subtask| (TaskKey::new(1, subtask), WorkerId::from("worker"))).collect(),
            ..sample().placed.expect("it is placed")
        };
        let placed = |attempt| {
            let token = FencingToken { term: 3, attempt: AttemptNumber(attempt) };
            Command::Placed(PlacedAttempt { token, finished: BTreeMap::new(), ..placed.clone() })
        };
        let told =
            |kind| Command::Happened(event(kind, "what happened to the job, in a sentence ".repeat(3)));
        let mut job = JobMeta { placed: None, end: None, accepted: None, ..sample() };
        job.change(placed(1));
        while job.timeline.after(None).forgotten_count == 0 {
            job.change(told(EventKind::Running));
        }
        let (mut table, mut bytes) = (weir_raft::Table::default(), Vec::new());
        for attempt in 2..42 {
            let writes = [
                vec![told(EventKind::WorkerLost), told(EventKind::Restarting), Command::Restarted],
                vec![Command::AttemptEnded, Command::AttemptBegun { attempt, graph: None }],
                vec![told(EventKind::Waiting), placed(attempt)],
                vec![told(EventKind::Scheduled), told(EventKind::Restored), told(EventKind::Running)],
            ];
            for write in writes {
                write.into_iter().for_each(|command| job.change(command));
                let change = table.change("job", Some(&to_value(&job)));
                bytes.push(change.middle.len());
                table.apply(&weir_raft::Command::of(vec![change])).expect("the same state");
            }
        }
        // Without the first write, which brings the whole job.
        let mean = bytes[1..].iter().sum::<usize>() / 40;
        assert!(mean < 8 * 1024, "{mean} bytes for each restart: {bytes:?}");
    }

    #[test]
    fn decision_about_checkpoints_is_remembered() {
        let job = JobMeta { discards_checkpoints: true, ..sample() };
        assert_eq!(decode(&encode(&job), "a job").expect("it is read"), job);
    }

    #[test]
    fn end_that_was_given_up_is_remembered() {
        let job = JobMeta { end: None, abandoned_end: Some(Bytes::from_static(b"end")), ..sample() };
        let bytes = encode(&job);
        assert!(bytes.ends_with(b"\xa2\x01\x03end"), "{}", bytes.escape_ascii());
        assert_eq!(decode(&bytes, "x").expect("it is whole"), job);
    }

    /// Carries b7 of the failure list: a torn or damaged file is detected at every byte, and named.
    #[test]
    fn b7_torn_or_damaged_file_is_never_believed() {
        let bytes = encode(&sample());
        assert_eq!(decode(&bytes, "x").expect("it is whole"), sample());
        for end in 0..bytes.len() {
            assert!(decode(&bytes[..end], "x").is_err(), "cut at {end}");
        }
        for index in 0..bytes.len() * 8 {
            let mut damaged = bytes.to_vec();
            damaged[index / 8] ^= 1 << (index % 8);
            assert!(decode(&damaged, "x").is_err(), "bit {index}");
        }
    }

    #[test]
    fn attempt_in_which_regions_have_restarted_is_read_also_as_0_3_wrote_it() {
        for is_ending in [false, true] {
            let placed = sample().placed.expect("it is placed");
            let restarted = placed.placement.keys().take(1).map(|task| (*task, 9)).collect();
            let placed = PlacedAttempt { restarted, is_ending, ..placed };
            let body = PlacedBody::from(&placed);
            let released = PlacedBody { is_ending: true, goes_on: !is_ending, ..body.clone() };
            assert_eq!(PlacedAttempt::from(released), placed);
            assert_eq!(PlacedAttempt::from(body), placed);
        }
    }

    #[tokio::test]
    async fn jobs_are_kept_until_removed_and_damage_names_its_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = MetaFiles::open(dir.path(), 1).expect("open");
        let job = sample().job;
        files.keep(job, Some(&JobMeta { attempt: 9, ..sample() })).await.expect("kept");
        let mut ending = sample();
        ending.placed.iter_mut().for_each(|placed| placed.is_ending = true);
        files.keep(job, Some(&ending)).await.expect("kept again");
        assert_eq!(files.load().await.expect("load"), [ending]);
        files.keep(job, Some(&sample())).await.expect("kept again");
        let left = dir.path().join("jobs/left.tmp");
        fs::write(&left, "over").expect("write");
        assert_eq!(MetaFiles::open(dir.path(), 1).expect("open").load().await.expect("load"), [sample()]);
        assert!(!left.exists());
        let path = files.path(job);
        let bytes = fs::read(&path).expect("read");
        fs::write(&path, &bytes[..bytes.len() - 1]).expect("tear");
        let error = files.load().await.expect_err("it is torn");
        assert_eq!(error.code(), "job-file-damaged");
        assert!(error.to_string().contains(&path.display().to_string()), "{error}");
        files.keep(job, None).await.expect("remove");
        files.keep(job, None).await.expect("remove what is not there");
        assert_eq!(files.load().await.expect("load"), []);
    }

    /// The directory is also read while other jobs end.
    #[tokio::test]
    async fn job_that_ends_while_the_directory_is_read_is_left_out() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = MetaFiles::open(dir.path(), 1).expect("open");
        files.keep(sample().job, Some(&sample())).await.expect("kept");
        std::os::unix::fs::symlink("gone", dir.path().join("jobs/ended.job")).expect("a name without a file");
        assert_eq!(files.load().await.expect("load"), [sample()]);
    }

    /// Carries e2 and e11 of the failure list: a lock excludes nobody, a term does.
    #[tokio::test]
    async fn e11_coordinator_that_no_longer_leads_changes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let old = MetaFiles::open(dir.path(), 4).expect("open");
        old.keep(sample().job, Some(&sample())).await.expect("it leads");
        fs::write(dir.path().join("term"), "5\n").expect("another coordinator begins its term");
        assert_eq!(old.keep(sample().job, None).await, Err(NotDurable::NotLeading(5)));
        assert_eq!(old.load().await.expect("load"), [sample()]);
    }
}
