//! Work that the master of a job starts and does not wait for, and the results that come back to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use weir_checkpoint::{CheckpointError, ObjectRef};
use weir_connector_api::Split;
use weir_core::{CheckpointId, Clock, FencingToken, OperatorUid, Problem, WorkerId};
use weir_proto::v1;

use super::discovery::Discovered;
use super::orders::{Reply, RescaleResult};
use super::submit::{PreparedJob, RestorePoint};
use crate::meta::NotDurable;
use crate::pins::PinnedSink;
use crate::worker_link::WorkerLink;

/// The result of work that the master started in the background, and did not wait for.
pub(super) enum BackgroundResult {
    /// A worker that the job uses is lost.
    WorkerLost(WorkerLink),
    /// The pause before the output of this sink is published again is over.
    PublishAgain(OperatorUid),
    /// A write of the job's metadata has returned.
    MetaWritten(Result<(), NotDurable>),
    /// The pause after a write that failed is over.
    MetaAgain,
    /// Events have waited for another change to be written with.
    EventsDue,
    /// The hidden output that a savepoint needs is secured, or not.
    Pinned(CheckpointId, Vec<PinnedSink>, Result<(), String>),
    /// A manifest was written, or not.
    ManifestStored(CheckpointId, Result<ObjectRef, CheckpointError>),
    /// The manifest of the checkpoint to restore was read, or not.
    StateRead(Result<RestorePoint, CheckpointError>),
    /// The same, while the master looks for tasks of an earlier coordinator.
    AdoptedStateRead(Result<RestorePoint, CheckpointError>),
    /// The process of this worker is gone, and with it tasks that the master looks for; without a worker: the
    /// time to look for tasks is over.
    TasksMissing(Option<WorkerId>),
    /// A watch on a worker has ended, because the tasks were found or given up.
    SearchIsOver,
    /// The pause before a checkpoint that the master needs is over.
    CheckpointNeeded,
    /// The splits of sources that start without state were listed, or not.
    Listed(Result<BTreeMap<OperatorUid, Vec<Split>>, Vec<Problem>>),
    /// Checkpoints that are no longer retained were deleted, or not all of them.
    Deleted(Vec<CheckpointId>, Result<(), CheckpointError>),
    /// The answer of a source that was asked for new splits, for the attempt with this token.
    SplitsFound(FencingToken, OperatorUid, Discovered),
    /// The answers of all sources, asked at this time, before the tasks of this attempt are placed.
    MissedSplitsFound(FencingToken, Duration, Vec<(OperatorUid, Discovered)>),
    /// This number of objects that no checkpoint needs was deleted, or the sweep failed.
    Swept(Result<usize, CheckpointError>),
    /// The job was planned at another parallelism, or cannot be.
    Replanned(Box<Result<PreparedJob, Vec<Problem>>>, Reply<RescaleResult>),
    /// Too many records are bad, and the checkpoint that shows the dead letters was taken, or not.
    BudgetSpent(Box<v1::Failure>),
    /// The job was planned as it was when its checkpoint was taken, or cannot be.
    InterimPlanned(Box<Result<PreparedJob, Vec<Problem>>>),
}

/// What the master does when a change of the job's metadata is durable.
#[derive(Debug)]
pub(super) enum Continuation {
    /// The placement is durable: the tasks can be deployed.
    Placed,
    /// The same for the regions of this region attempt.
    RegionsPlaced(u32),
    /// Tells a user that an order was accepted.
    Accepted(Reply<()>),
    /// The final output is given up: cancels the job.
    EndAbandoned(Reply<Vec<v1::AbandonedOutput>>),
    /// Sends this trigger, after whose barrier the sources end.
    SourcesEnd(Box<v1::TriggerCheckpoint>),
    /// This checkpoint is committed: publishes its output.
    Committed(CheckpointId),
    /// The end of the job is committed: publishes the final output.
    Ended,
    /// Deletes checkpoints that are no longer retained.
    Dropped,
}

/// The background work of one master. It ends with the master.
pub(super) struct Background {
    clock: Arc<dyn Clock>,
    work: FuturesUnordered<BoxFuture<'static, BackgroundResult>>,
    /// The sessions of workers whose loss matters, by their numbers.
    watched: BTreeSet<u64>,
}

impl Background {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Background { clock, work: FuturesUnordered::new(), watched: BTreeSet::new() }
    }

    pub(super) fn run(&self, work: impl Future<Output = BackgroundResult> + Send + 'static) {
        self.work.push(Box::pin(work));
    }

    /// Yields `result` after a pause.
    pub(super) fn after(&self, pause: Duration, result: BackgroundResult) {
        self.run(self.clock.sleep(pause).map(|()| result));
    }

    /// The next result; `None` if there is no work. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<BackgroundResult> {
        self.work.next().await
    }

    /// Yields [`BackgroundResult::WorkerLost`] when the session is lost, once however often this is called.
    pub(super) fn watch(&mut self, link: &WorkerLink) {
        if self.watched.insert(link.session()) {
            let link = link.clone();
            self.run(link.lost().clone().cancelled_owned().map(|()| BackgroundResult::WorkerLost(link)));
        }
    }

    /// The loss of this session no longer matters. Returns whether it did.
    pub(super) fn unwatch(&mut self, link: &WorkerLink) -> bool {
        self.watched.remove(&link.session())
    }

    /// Whether the session is lost, and the master has yet to handle that.
    pub(super) fn is_loss_pending(&self, link: &WorkerLink) -> bool {
        link.lost().is_cancelled() && self.watched.contains(&link.session())
    }
}
