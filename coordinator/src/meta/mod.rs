//! The durable metadata of a coordinator: the jobs, the placement of their tasks, their completed
//! checkpoints, what is published, and which orders of users were accepted. Writing the pointer to a manifest
//! here is the commit point of its checkpoint.
//!
//! Only a [`Command`](command::Command) changes the metadata, and one pure function applies it and checks the
//! invariants. Masters write through [`ledger::Ledger`], one change after another. A coordinator reads
//! everything once when it begins to lead. [`MetaLog`] keeps the metadata in the log that the coordinators
//! replicate, or in files if the whole cluster is one process.

pub(crate) mod command;
pub(crate) mod files;
pub(crate) mod ledger;
pub(crate) mod replicated;

use std::collections::BTreeMap;
use std::fmt::Debug;

use async_trait::async_trait;
use bytes::Bytes;
use weir_checkpoint::{Incarnation, layout};
use weir_core::{CheckpointId, FeatureLevel, FencingToken, JobId, OperatorUid, WorkerId};
use weir_proto::v1::{RetainedState, SinkTotals, TaskMetrics};

use crate::error::CoordinatorError;
use crate::killers::WorkerKill;
use crate::states::TaskKey;
use crate::timeline::Timeline;
use crate::worker_link::Drain;

/// Number of checkpoint ids that are reserved in one write, so that no id is used twice, also after a crash.
pub(crate) const IDS_RESERVED: u64 = 16;

/// A checkpoint that is complete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CompletedPointer {
    /// Its id.
    pub(crate) checkpoint: CheckpointId,
    /// Path of its manifest in the job's store.
    pub(crate) manifest: String,
}

/// The checkpoint or savepoint that a user started the job from.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Origin {
    /// The store of the manifest and its objects.
    pub(crate) store: String,
    /// Path of the manifest.
    pub(crate) manifest: String,
    /// Whether state that no operator takes is left out.
    pub(crate) leaves_out_unclaimed: bool,
    /// Sinks whose output in the manifest is published, and must not be offered to them again.
    pub(crate) published_sinks: Vec<String>,
    /// Operators that start without the state that the manifest has under their uid.
    pub(crate) discarded: Vec<String>,
    /// By uid, the latest time that each rewound operator keeps. **Units**: microseconds since 1970.
    pub(crate) rewound: BTreeMap<String, i64>,
}

/// What a finished task leaves: state for later checkpoints, and counters for users.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct FinalState {
    /// An encoded `weir_checkpoint::TaskState`.
    pub(crate) state: Bytes,
    /// Whether the state is complete. A task that could not store its tables leaves only its output, and no
    /// later checkpoint of the attempt can complete.
    pub(crate) is_whole: bool,
    /// Its last counters.
    pub(crate) metrics: Option<TaskMetrics>,
    /// The totals of its sinks.
    pub(crate) totals: Vec<SinkTotals>,
}

/// The placed attempt: everything that the next coordinator needs to adopt its tasks, or to stop them. It is
/// durable before the first task is deployed, and removed when the last one has ended. After the end of the
/// job is committed it stays, and tells who wrote the final output.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PlacedAttempt {
    /// Names the attempt in objects, hidden output and messages.
    pub(crate) token: FencingToken,
    /// Its graph, if that is not the job's: it processes in-flight data with an old plan.
    pub(crate) graph: Option<Bytes>,
    /// The checkpoint that it restored; 0 if it started without state.
    pub(crate) restored: CheckpointId,
    /// The worker of each task.
    pub(crate) placement: BTreeMap<TaskKey, WorkerId>,
    /// The data addresses of the workers, host:port. The next coordinator checks there whether they still
    /// run.
    pub(crate) addresses: BTreeMap<WorkerId, String>,
    /// The splits of its sources, encoded: `splits::kept`.
    pub(crate) splits: Bytes,
    /// The region attempt of each task that was started again while others ran on.
    pub(crate) restarted: BTreeMap<TaskKey, u32>,
    /// Tasks that have finished.
    pub(crate) finished: BTreeMap<TaskKey, FinalState>,
    /// Whether its sources were told to end after a savepoint. Another coordinator cannot know where they
    /// ended, so it does not adopt the tasks, and restores the last checkpoint instead.
    pub(crate) is_ending: bool,
}

/// An order of a user that was accepted. It holds until the job has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AcceptedOrder {
    /// The sources end, in this attempt and all later ones, and then the job.
    Stop(Drain),
    /// The job ends without a commit.
    Cancel,
}

/// The metadata of a job that has not ended.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct JobMeta {
    /// The job.
    pub(crate) job: JobId,
    /// The submitted graph with its configuration, an encoded `weir.v1.JobGraph`.
    pub(crate) graph: Bytes,
    /// Its incarnation.
    pub(crate) incarnation: Incarnation,
    /// Wall time of its acceptance, milliseconds since 1970-01-01 UTC.
    pub(crate) submitted_at_unix_ms: i64,
    /// All checkpoint ids used so far are smaller.
    pub(crate) next_checkpoint: CheckpointId,
    /// Number of its last attempt or region attempt.
    pub(crate) attempt: u32,
    /// Restarts after failures.
    pub(crate) restart_count: u32,
    /// The checkpoint or savepoint that a user started the job from.
    pub(crate) origin: Option<Origin>,
    /// Retained checkpoints, oldest first. A restart restores the last one.
    pub(crate) retained: Vec<CompletedPointer>,
    /// Checkpoints that are no longer retained, and not deleted yet.
    pub(crate) dropped: Vec<CompletedPointer>,
    /// The output of all checkpoints up to this one is published.
    pub(crate) published: CheckpointId,
    /// The sinks that have published a later checkpoint than `published`, each with its newest.
    pub(crate) sinks_ahead: BTreeMap<OperatorUid, CheckpointId>,
    /// The manifest of the committed end, encoded. All tasks have finished, and only the final output is
    /// still to be published.
    pub(crate) end: Option<Bytes>,
    /// The manifest of an end whose output a user has given up. That output is to be removed.
    pub(crate) abandoned_end: Option<Bytes>,
    /// Completed checkpoints since the job was submitted.
    pub(crate) completed_count: u64,
    /// Failed checkpoints since the job was submitted, as of the last write.
    pub(crate) failed_count: u64,
    /// The attempt whose tasks may run; `None` between two attempts.
    pub(crate) placed: Option<PlacedAttempt>,
    /// The last accepted order of a user.
    pub(crate) accepted: Option<AcceptedOrder>,
    /// The last attempts in which a task has crashed its worker.
    pub(crate) worker_kills: Vec<WorkerKill>,
    /// Whether its checkpoints are deleted after its end. Decided by its master, and counts only when the job
    /// is archived.
    pub(crate) discards_checkpoints: bool,
    /// What happened to it.
    pub(crate) timeline: Timeline,
}

impl JobMeta {
    /// A job that was just accepted.
    pub(crate) fn new(job: JobId, graph: Bytes, incarnation: Incarnation, submitted_at_unix_ms: i64) -> Self {
        JobMeta {
            job,
            graph,
            incarnation,
            submitted_at_unix_ms,
            next_checkpoint: CheckpointId(1 + IDS_RESERVED),
            attempt: 1,
            restart_count: 0,
            origin: None,
            retained: Vec::new(),
            dropped: Vec::new(),
            published: CheckpointId(0),
            sinks_ahead: BTreeMap::new(),
            end: None,
            abandoned_end: None,
            completed_count: 0,
            failed_count: 0,
            placed: None,
            accepted: None,
            worker_kills: Vec::new(),
            discards_checkpoints: false,
            timeline: Timeline::default(),
        }
    }

    /// The checkpoint that a restart restores; `None` before the first.
    pub(crate) fn latest(&self) -> Option<&CompletedPointer> {
        self.retained.iter().max_by_key(|pointer| pointer.checkpoint)
    }

    /// The newest checkpoint up to which a sink has published all its output.
    pub(crate) fn published_by(&self, sink: &OperatorUid) -> CheckpointId {
        self.sinks_ahead.get(sink).map_or(self.published, |own| self.published.max(*own))
    }

    /// What another job could go on from, in the store at `store_url`.
    pub(crate) fn retained_state(&self, store_url: &str) -> RetainedState {
        let path = |pointer: &CompletedPointer| {
            let directory = layout::checkpoint_directory(self.job, self.incarnation, pointer.checkpoint);
            format!("{}/{directory}", store_url.trim_end_matches('/'))
        };
        let is_stopped = self.end.is_some() && self.placed.as_ref().is_some_and(|placed| placed.is_ending);
        RetainedState {
            checkpoints: self.retained.iter().filter(|_| !self.discards_checkpoints).map(path).collect(),
            is_published: self.latest().is_none_or(|latest| latest.checkpoint <= self.published),
            savepoint: self.timeline.last_savepoint().filter(|_| is_stopped).unwrap_or_default().to_owned(),
        }
    }
}

/// Why a change is not known to be durable. Nobody may act on it as if it were.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NotDurable {
    /// Either the old or the new state is on disk, both complete. Write it again, or revoke the change by
    /// another command.
    #[error("{0}")]
    Unknown(String),
    /// Another coordinator leads since this term, and owns all jobs.
    #[error("another coordinator leads, since term {0}")]
    NotLeading(u64),
}

/// What is kept of the cluster besides its jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClusterValue {
    /// The workers that get no tasks.
    Cordons,
    /// Who may do what.
    Tokens,
    /// The databases, tables and views of SQL.
    Catalog,
    /// The feature level, as text.
    FeatureLevel,
}

impl ClusterValue {
    /// The name of its file, and its key in the replicated table.
    fn name(self) -> &'static str {
        match self {
            ClusterValue::Cordons => "cordons",
            ClusterValue::Tokens => "tokens",
            ClusterValue::Catalog => "catalog",
            ClusterValue::FeatureLevel => "feature-level",
        }
    }
}

/// Reads what [`MetaLog::keep_feature_level`] has written.
pub(crate) fn decode_level(stored: &[u8]) -> Option<FeatureLevel> {
    FeatureLevel::of_version(std::str::from_utf8(stored).ok()?)
}

/// Stores the metadata of each job.
#[async_trait]
pub(crate) trait MetaLog: Send + Sync + Debug {
    /// Writes the metadata of a job durably; `None` removes that of a job that has ended.
    async fn keep(&self, job: JobId, state: Option<&JobMeta>) -> Result<(), NotDurable>;

    /// All jobs that have not ended, with every write that has begun before. **Errors**: one that cannot be
    /// read, by name; nothing is skipped.
    async fn load(&self) -> Result<Vec<JobMeta>, CoordinatorError>;

    /// Writes an entry durably; `None` removes it. Its key is a file name that ends in no known extension.
    async fn keep_entry(&self, key: &str, value: Option<Bytes>) -> Result<(), NotDurable>;

    /// An entry, if there is one.
    async fn load_entry(&self, key: &str) -> Result<Option<Bytes>, CoordinatorError>;

    /// The keys of entries that begin with `prefix`, in order.
    async fn entry_keys(&self, prefix: &str) -> Result<Vec<String>, CoordinatorError>;

    /// Writes a value of the cluster durably, encoded.
    async fn keep_value(&self, which: ClusterValue, value: Bytes) -> Result<(), NotDurable> {
        self.keep_entry(which.name(), Some(value)).await
    }

    /// A value of the cluster, if it was ever written.
    async fn load_value(&self, which: ClusterValue) -> Result<Option<Bytes>, CoordinatorError> {
        self.load_entry(which.name()).await
    }

    /// Writes the feature level durably.
    async fn keep_feature_level(&self, level: FeatureLevel) -> Result<(), NotDurable> {
        self.keep_value(ClusterValue::FeatureLevel, level.to_string().into()).await
    }

    /// Whether other coordinators keep it, too.
    fn has_others(&self) -> bool {
        false
    }

    /// Their addresses.
    fn others(&self) -> BTreeMap<weir_raft::MemberId, String> {
        BTreeMap::new()
    }

    /// Whether no other coordinator had begun to lead before this was asked. Does not return while nobody can
    /// tell.
    async fn leads(&self) -> Result<(), NotDurable> {
        Ok(())
    }
}
