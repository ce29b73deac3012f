//! Deletes old checkpoints. A checkpoint is dropped in the metadata first, and deleted when that is durable.

use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::retention::{CompletedCheckpoint, ObjectOwner, OrphanSweep, to_drop};
use weir_checkpoint::{CheckpointError, CheckpointKind, Manifest};
use weir_connector_api::sink::REQUESTS_TABLE;
use weir_core::CheckpointId;
use weir_core::error::report;
use weir_graph::config::CheckpointRetention;

use super::Master;
use crate::checkpoint::retention::{ManifestRef, delete_dropped, ids, sweep};
use crate::job::background::{BackgroundResult, Continuation};
use crate::job::lifecycle::StartReason;
use crate::job::remains::Remains;
use crate::job::state::JobState;
use crate::meta::command::Command;

/// Younger objects are not swept. Much longer than a checkpoint takes, and than clocks differ.
const ORPHAN_AGE_MIN: Duration = Duration::from_secs(3600);

impl Master {
    /// Drops the checkpoints beyond the number to retain. They are deleted when that is durable.
    pub(super) fn retain(&mut self) {
        let meta = self.ledger.next();
        let completed: Vec<CompletedCheckpoint> = meta
            .retained
            .iter()
            .map(|pointer| CompletedCheckpoint {
                checkpoint: pointer.checkpoint,
                kind: CheckpointKind::Checkpoint,
                manifest: pointer.manifest.clone(),
                objects: Default::default(),
            })
            .collect();
        let is_on_probation = self.record.lock().is_on_probation;
        let mut pinned = self.way_back.pinned(is_on_probation, meta, self.publishing.outbox());
        pinned.extend(self.record.lock().copying.pinned(meta));
        let drop = to_drop(&completed, self.job.plan.options.checkpoints.retained_count, &pinned);
        if drop.is_empty() {
            return;
        }
        self.persist(Some(Continuation::Dropped), Command::CheckpointsDropped(drop.into_iter().collect()));
    }

    pub(super) fn delete_dropped(&mut self) {
        let meta = self.ledger.durable();
        if meta.dropped.is_empty() || !self.retention.begin_deletion() {
            return;
        }
        // Also checkpoints whose pointer is not durable yet.
        let retained = self.all_retained();
        let dropped: Vec<ManifestRef> =
            meta.dropped.iter().map(|pointer| self.retention.manifest(pointer)).collect();
        let (ids, owner, store) = (ids(&meta.dropped), self.owner(), Arc::clone(&self.job.store));
        self.background.run(async move {
            BackgroundResult::Deleted(ids, delete_dropped(store, owner, retained, dropped).await)
        });
    }

    /// Deletes objects that earlier attempts have left and no checkpoint needs, if that is due.
    pub(super) fn sweep_orphans(&mut self, now: Duration) {
        if !self.retention.begin_sweep(now) {
            return;
        }
        let retained = self.all_retained();
        let sweeping = OrphanSweep {
            now_unix_ms: self.wall_unix_us() / 1000,
            age_min: ORPHAN_AGE_MIN,
            checkpoint_timeout: self.job.plan.options.checkpoints.timeout,
            running: Some(self.attempt.token()),
        };
        let (owner, store) = (self.owner(), Arc::clone(&self.job.store));
        self.background
            .run(async move { BackgroundResult::Swept(sweep(store, owner, retained, sweeping).await) });
    }

    pub(super) fn swept(&mut self, result: Result<usize, CheckpointError>) {
        match result {
            Ok(0) => {}
            Ok(count) => {
                tracing::info!(count, "objects that no checkpoint needs were deleted");
                self.record.lock().history.swept(count);
            }
            Err(error) => {
                tracing::warn!(
                    cause = report(&error),
                    "objects that no checkpoint needs could not be deleted; tried again in an hour"
                )
            }
        }
    }

    /// All retained checkpoints, including those whose pointer is not durable yet.
    fn retained_checkpoints(&self) -> Vec<ManifestRef> {
        let meta = self.ledger.durable();
        let more = self.ledger.next().retained.iter().filter(|pointer| !meta.retained.contains(pointer));
        meta.retained.iter().chain(more).map(|pointer| self.retention.manifest(pointer)).collect()
    }

    /// All retained checkpoints, and the final state of finished tasks, which later checkpoints need.
    fn all_retained(&self) -> Vec<ManifestRef> {
        let finals = CompletedCheckpoint {
            checkpoint: CheckpointId(0),
            kind: CheckpointKind::Checkpoint,
            manifest: String::new(),
            objects: self
                .attempt
                .finals()
                .values()
                .flat_map(|state| state.object_paths())
                .map(str::to_owned)
                .collect(),
        };
        self.retained_checkpoints().into_iter().chain([ManifestRef::Read(finals)]).collect()
    }

    pub(super) fn deleted(&mut self, checkpoints: &[CheckpointId], result: Result<(), CheckpointError>) {
        self.retention.end_deletion(if result.is_ok() { checkpoints } else { &[] });
        match result {
            Ok(()) => {
                // Written with the next change. Deleting a checkpoint twice does no harm.
                self.ledger.record_later(Command::CheckpointsDeleted(checkpoints.iter().copied().collect()));
                // Those that were dropped meanwhile would wait for the next checkpoint, which may be hours.
                let (durable, next) = (self.ledger.durable(), self.ledger.next());
                if durable.dropped.iter().any(|pointer| next.dropped.contains(pointer)) {
                    self.delete_dropped();
                }
            }
            Err(error) => {
                tracing::warn!(cause = report(&error), "old checkpoints are not deleted; tried again later")
            }
        }
    }

    fn owner(&self) -> ObjectOwner {
        ObjectOwner { job: self.id, incarnation: self.ledger.durable().incarnation }
    }

    /// Whether the checkpoints of a job that ends in this state are deleted.
    pub(super) fn are_deleted(&self, state: JobState) -> bool {
        let retention = self.job.plan.options.checkpoints.retention;
        match state {
            JobState::Finished => true,
            // The last checkpoint contains or names output that is committed and not published. A user may
            // still restore it.
            _ if !self.publishing.outbox().is_empty() || self.is_last_unread() => false,
            _ if self.restore.manifest_of(self.id).is_some_and(has_waiting_rows) => false,
            JobState::Canceled => retention != CheckpointRetention::RetainOnCancellation,
            _ => retention == CheckpointRetention::NoExternalizedCheckpoints,
        }
    }

    /// What a job that ends in this state has in the checkpoint store, if it may have anything. Write-ahead
    /// output after the last checkpoint once stayed for ever.
    pub(super) fn remains(&self, state: JobState) -> Option<Remains> {
        // Of the failed checkpoints of earlier masters nothing is known.
        let has_none = self.start_reason == StartReason::New
            && self.ledger.next().retained.is_empty()
            && self.record.lock().history.overview().latest.is_empty();
        // Write-ahead output is in the store even if there is no checkpoint.
        let writes_ahead = self.job.sinks_writing_ahead().next().is_some();
        if has_none && !writes_ahead {
            return None;
        }
        let retained = if self.are_deleted(state) { Vec::new() } else { self.retained_checkpoints() };
        Some(Remains { store: Arc::clone(&self.job.store), owner: self.owner(), retained })
    }
}

/// Whether a sink keeps rows in it that it has yet to deliver, such as the unfinished parts of files.
fn has_waiting_rows(manifest: &Manifest) -> bool {
    let subtasks = manifest.operators.iter().flat_map(|operator| &operator.subtasks);
    let waiting = subtasks.flat_map(|subtask| &subtask.tables).filter(|table| table.name == REQUESTS_TABLE);
    waiting.flat_map(|table| &table.sections).any(|section| section.rows > 0)
}
