//! Writes the snapshots that tasks take at barriers to the checkpoint store, and answers the coordinator. It
//! runs on the control threads, so that a slow store does not stop the stream. And reads what tasks restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::DropGuard;
use tokio_util::task::TaskTracker;
use weir_checkpoint::{CheckpointStore, TaskState};
use weir_core::CheckpointId;
use weir_proto::v1;
use weir_proto::v1::worker_message::Message;

use super::Worker;
use super::reports::{FailureLocation, ReportedTask, Reporter, failure, suspects};
use crate::error::{DEPLOY_INVALID, TaskError};
use crate::snapshot::encode::of_store;
use crate::snapshot::reuse::CheckpointHistory;
use crate::snapshot::rollback::TaskPoints;
use crate::snapshot::{Checkpointing, TaskSnapshot};
use crate::task::native::RestoreRecord;
use crate::task::runner::SnapshotHandler;
use crate::task_key::TaskKey;

/// The code of a checkpoint store without room.
const STORE_FULL: &str = "checkpoint-store-full";

/// Writes and reports the snapshots of one task.
pub(crate) struct TaskSnapshots {
    pub(crate) worker: Worker,
    pub(crate) reporter: Reporter,
    pub(crate) reported: ReportedTask,
    /// Name of the vertex.
    pub(crate) vertex: String,
    pub(crate) checkpointing: Checkpointing,
    /// What earlier checkpoints of the task wrote.
    pub(crate) history: Arc<Mutex<CheckpointHistory>>,
    /// What the worker keeps of them.
    pub(crate) points: TaskPoints,
    /// Answers on their way. The end of the task is reported after them: the coordinator concludes from an
    /// end without an answer that the task has not seen the barrier.
    pub(crate) answers: TaskTracker,
    /// The task drops it at its end, which then waits for no aborted checkpoint.
    pub(crate) _running: DropGuard,
}

impl SnapshotHandler for TaskSnapshots {
    fn snapshot_taken(&self, snapshot: TaskSnapshot) {
        let checkpoint = snapshot.checkpoint;
        let (checkpointing, reporter) = (self.checkpointing.clone(), self.reporter.clone());
        let (history, points) = (Arc::clone(&self.history), self.points.clone());
        let passed = snapshot.passed.iter().map(suspects).collect();
        let (acknowledged, declining) = (self.acknowledged(checkpoint, passed), self.declining(checkpoint));
        let work = async move {
            let answer = match checkpointing.write(snapshot, &history).await {
                // The checkpoint was aborted, or the attempt has ended.
                None => return,
                Some(Ok(written)) => match written.state.encode() {
                    Ok(state) => {
                        written
                            .kept
                            .into_iter()
                            .for_each(|own| points.written((checkpoint, written.base), own));
                        acknowledged(state.to_vec(), written.stats)
                    }
                    Err(error) => declining(of_store(&error)),
                },
                Some(Err(error)) => {
                    if error.code == STORE_FULL {
                        // It may be on the same disk, and only a checkpoint frees the kept files.
                        let _ = weir_blocking::spawn(move || points.free_disk()).await;
                    }
                    declining(error)
                }
            };
            if let Some(letters) = checkpointing.letters() {
                letters.flush().await;
            }
            reporter.send(answer).await;
        };
        let work = self.answers.track_future(work);
        self.worker.spawned.spawn_on(work, &self.worker.environment.control);
    }

    fn declined(&self, checkpoint: CheckpointId, error: TaskError) {
        let (answer, reporter) = (self.declining(checkpoint)(error), self.reporter.clone());
        let work = self.answers.track_future(async move { reporter.send(answer).await });
        self.worker.spawned.spawn_on(work, &self.worker.environment.control);
    }
}

impl TaskSnapshots {
    /// For a task without earlier checkpoints, whose answers nobody waits for.
    pub(super) fn new(
        (worker, reporter): (&Worker, &Reporter),
        reported: ReportedTask,
        vertex: &str,
        checkpointing: Checkpointing,
    ) -> Self {
        let (worker, reporter, vertex) = (worker.clone(), reporter.clone(), vertex.to_owned());
        let (history, points, answers) = (Arc::default(), TaskPoints::default(), TaskTracker::new());
        let _running = checkpointing.while_task_runs();
        TaskSnapshots {
            worker,
            reporter,
            reported,
            vertex,
            checkpointing,
            history,
            points,
            answers,
            _running,
        }
    }

    fn acknowledged(
        &self,
        checkpoint: CheckpointId,
        passed: Vec<v1::SuspectRows>,
    ) -> impl FnOnce(Vec<u8>, v1::CheckpointStats) -> Message + Send + use<> {
        let (token, task) = (self.reported.token(), self.reported.task());
        move |state, stats| {
            Message::CheckpointAcknowledged(v1::CheckpointAcknowledged {
                token: Some(token),
                task: Some(task),
                checkpoint_id: checkpoint.0,
                state,
                stats: Some(stats),
                passed,
            })
        }
    }

    fn declining(&self, checkpoint: CheckpointId) -> impl FnOnce(TaskError) -> Message + Send + use<> {
        let (token, task) = (self.reported.token(), self.reported.task());
        let (worker, vertex) = (self.worker.clone(), self.vertex.clone());
        let (job, subtask_index) = (self.reported.attempt.job, self.reported.task.subtask.0);
        move |error| {
            let clock = worker.environment.clock.as_ref();
            let location = FailureLocation { worker: &worker.id, vertex: &vertex, subtask_index, clock };
            tracing::warn!(
                %job,
                checkpoint = checkpoint.0,
                vertex,
                subtask_index,
                code = error.code,
                "checkpoint declined: {error}"
            );
            Message::CheckpointDeclined(v1::CheckpointDeclined {
                token: Some(token),
                task: Some(task),
                checkpoint_id: checkpoint.0,
                failure: Some(failure(&error, location)),
            })
        }
    }
}

/// The state that a task restores, its store, and where the task notes what it has restored.
type Restore = ((TaskState, Arc<dyn CheckpointStore>), RestoreRecord);

/// Reads the state that tasks restore, and opens the stores it is in.
pub(super) fn read_restores(
    orders: BTreeMap<TaskKey, v1::TaskRestore>,
    checkpointing: Option<&Checkpointing>,
) -> Result<BTreeMap<TaskKey, Restore>, TaskError> {
    let mut restores = BTreeMap::new();
    for (task, restore) in orders {
        let no_store = || TaskError::internal(DEPLOY_INVALID, "a restore order without a checkpoint store");
        let setup = checkpointing.ok_or_else(no_store)?;
        let place = format!("restore of subtask {} of vertex {}", task.subtask, task.vertex);
        let state = TaskState::decode(&restore.state, &place).map_err(|error| of_store(&error))?;
        let checkpoint = CheckpointId(restore.checkpoint_id);
        let rewound = restore.rewound.into_iter().collect();
        let inherits_objects = restore.inherits_objects;
        let record = RestoreRecord { checkpoint, rewound, inherits_objects, ..RestoreRecord::default() };
        setup.keep_copies(record.checkpoint, &state);
        restores.insert(task, ((state, setup.restore_store(&restore.store, &record.bytes)?), record));
    }
    Ok(restores)
}

/// Frees the tables and files of tasks that do not come back.
pub(super) fn free_abandoned(worker: &Worker) {
    let now = worker.environment.clock.monotonic();
    if worker.points.has_expired(now) {
        let points = worker.points.clone();
        worker.spawned.spawn(weir_blocking::spawn(move || points.drop_expired(now)));
    }
}

/// Removes the local copies of these ended jobs, and those that no task has used for long.
pub(super) fn remove_obsolete_copies(worker: &Worker, ended_jobs: &[String]) {
    let Some(copies) = worker.copies.clone() else { return };
    let obsolete = copies.take_obsolete(|job| ended_jobs.contains(&job.to_string()));
    if !obsolete.is_empty() {
        worker.spawned.spawn(weir_blocking::spawn(move || copies.remove(&obsolete)));
    }
}
