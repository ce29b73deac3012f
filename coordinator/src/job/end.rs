//! The end of a job: it is archived, users who wait are answered, and what it has left in the checkpoint
//! store is deleted. Part of the master; `launch.rs` has it finish what an earlier leader has left.
//!
//! ```text
//! archived -> objects deleted -> metadata removed
//! ```
//! The archive says that the job has ended, so nothing restores the objects any more. Metadata beside it says
//! that some may be left. When that was removed first, they stayed for ever after a fault of the store, or
//! the death of the leader. A job that has lost a worker or a leader is swept a second time: whoever was only
//! paused finishes the write that it had begun, after the first.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use prost::Message;
use weir_checkpoint::retention::ObjectOwner;
use weir_checkpoint::{CheckpointError, CheckpointStore};
use weir_core::error::report;
use weir_core::{Backoff, JobId, RetryHint};
use weir_proto::v1;

use super::failure;
use super::lifecycle::StartReason;
use super::master::{BackgroundResult, Continuation, CoordinatorContext, Master};
use super::state::JobState;
use super::submit::plan;
use crate::checkpoint::retention::{ManifestRef, delete_unneeded};
use crate::meta::command::metadata_after_end;
use crate::meta::{JobMeta, NotDurable};
use crate::timeline::EventKind;

/// Longest time the deletion may hold up the end of a job. Then it goes on in the background.
const DELETE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pauses between its tries there.
const DELETE_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(60));
/// Its tries: for about an hour.
const DELETE_TRIES_MAX: u32 = 64;
/// How long after the end a process that was given up may still write, and be cleaned up after.
const LATE_WRITES: Duration = Duration::from_secs(15);

/// What an ended job has in the checkpoint store.
pub(super) struct Remains {
    /// The store.
    pub(super) store: Arc<dyn CheckpointStore>,
    /// Whose objects these are.
    pub(super) owner: ObjectOwner,
    /// The checkpoints that stay, with what they need.
    pub(super) retained: Vec<ManifestRef>,
}

impl Remains {
    async fn delete(&self) -> Result<(), CheckpointError> {
        delete_unneeded(Arc::clone(&self.store), self.owner, self.retained.clone()).await
    }

    /// Deletes them, then the metadata. Returns soon, also if that is not done yet.
    async fn clear(self, was_disturbed: bool, context: &CoordinatorContext) {
        let is_deleted = tokio::select! {
            deleted = self.delete() => deleted.is_ok(),
            () = context.clock.sleep(DELETE_TIMEOUT) => false,
        };
        if is_deleted && !(was_disturbed && self.retained.is_empty()) {
            return remove_metadata(self.owner.job, context).await;
        }
        context.table.keep_archived(self.owner.job);
        tokio::spawn(self.clear_patiently(is_deleted, context.clone()));
    }

    async fn clear_patiently(self, is_deleted: bool, context: CoordinatorContext) {
        let job = self.owner.job;
        // Checkpoints that stay may soon be those of another job, so only a job without any is swept again.
        if self.retained.is_empty() && !context.table.is_closed() {
            if !is_deleted {
                // What fails here is tried again below.
                let _ = self.delete().await;
            }
            context.clock.sleep(LATE_WRITES).await;
        }
        for tries in 1..=DELETE_TRIES_MAX {
            if context.table.is_closed() {
                // The next leader goes on.
                return;
            }
            let Err(error) = self.delete().await else { break };
            if error.retry() == RetryHint::GiveUp || tries == DELETE_TRIES_MAX {
                tracing::warn!(%job, cause = report(&error), "checkpoints of the ended job are left behind");
                break;
            }
            tracing::info!(%job, cause = report(&error), "checkpoints of the ended job are not deleted yet");
            context.clock.sleep(DELETE_BACKOFF.pause(tries, context.stores.draw_unit())).await;
        }
        remove_metadata(job, &context).await;
    }
}

impl Master {
    /// Writes down how the job ended, answers users who wait, and deletes checkpoints that nobody needs.
    pub(super) async fn end(mut self) {
        let state = self.lifecycle.state();
        self.until_no_write_is_in_progress().await;
        let has_durable_end = self.ledger.durable().end.is_some();
        let remains = self.remains(state).filter(|_| state == JobState::Finished || !has_durable_end);
        // It may have been canceled, or have given up, before another attempt began.
        let has_lost_worker = self.record.lock().timeline.newest(EventKind::WorkerLost).is_some();
        let was_disturbed =
            self.start_reason != StartReason::New || self.ledger.durable().attempt > 1 || has_lost_worker;
        let Master { id, context, stopping, ledger, .. } = self;
        let (mut meta, continuations) = ledger.into_parts();
        // The next leader cannot work this out: it knows neither the outbox nor what could be read.
        meta.discards_checkpoints =
            state != JobState::Suspended && remains.as_ref().is_some_and(|left| left.retained.is_empty());
        if state != JobState::Suspended
            && let Err(NotDurable::NotLeading(term)) = context.meta.keep(id, Some(&meta)).await
        {
            // The new leader decides. This one archives nothing and deletes nothing.
            tracing::error!(term, "another coordinator leads: the job is its own now");
            return context.table.suspend(id);
        }
        let remaining = metadata_after_end(meta, state);
        if state != JobState::Suspended && remaining.is_some() {
            tracing::error!(
                "the job stops trying to publish its output, which stays committed: \
                 'weir publish' tries again"
            );
        }
        let (details, is_archived) =
            if state == JobState::Suspended { (None, false) } else { context.table.archive(id).await };
        let kept = match (&remaining, &remains) {
            (None, Some(_)) if is_archived => Ok(()),
            _ => context.meta.keep(id, remaining.as_ref()).await,
        };
        if let Err(error) = &kept
            && !context.deposed.is_cancelled()
        {
            tracing::error!(%error, "the end of the job could not be written; its checkpoints stay");
        }
        if state == JobState::Suspended {
            return context.table.suspend(id);
        }
        if kept.is_err() {
            context.table.keep_archived(id);
        }
        for continuation in continuations {
            if let (Continuation::Accepted(answer), JobState::Canceled | JobState::Finished) =
                (continuation, state)
            {
                // The job has ended as the user ordered.
                let _ = answer.send(Ok(()));
            }
        }
        if let Some(remains) = remains.filter(|_| kept.is_ok() && remaining.is_none()) {
            remains.clear(was_disturbed, &context).await;
        }
        if let Some(stopping) = stopping {
            let reply = match state {
                JobState::Finished => Ok(stopping.path),
                state => Err(format!(
                    "the job is {} and was not stopped; dispose of its savepoint {}",
                    state.name(),
                    stopping.path
                )),
            };
            let _ = stopping.reply.send(reply);
        }
        context.table.ended(id, details);
    }

    /// A write in progress would replace the last one.
    async fn until_no_write_is_in_progress(&mut self) {
        while self.ledger.is_writing() {
            match self.background.next().await {
                Some(BackgroundResult::MetaWritten(result)) => {
                    let continuations = self.ledger.wrote(result.is_ok());
                    continuations.into_iter().for_each(|continuation| self.ledger.repeat(continuation));
                }
                Some(_) => {}
                None => break,
            }
        }
    }
}

/// A job is archived in this state, and still has metadata: deletes in the background what it has left.
pub(super) fn clear_inherited(meta: JobMeta, state: v1::JobState, context: &CoordinatorContext) {
    let context = context.clone();
    context.table.keep_archived(meta.job);
    tokio::spawn(async move {
        match inherited_remains(&meta, state, &context).await {
            Ok(remains) => remains.clear_patiently(false, context).await,
            Err(cause) => {
                tracing::warn!(job = %meta.job, cause, "checkpoints of the ended job may be left behind");
                remove_metadata(meta.job, &context).await;
            }
        }
    });
}

/// As its master has decided. If that is not written down, only a FINISHED job loses its checkpoints.
///
/// **Errors**: why the job cannot be planned.
async fn inherited_remains(
    meta: &JobMeta,
    state: v1::JobState,
    context: &CoordinatorContext,
) -> Result<Remains, String> {
    let graph = v1::JobGraph::decode(meta.graph.clone()).map_err(|error| report(&error))?;
    let job = plan(graph, context).await.map_err(|problems| failure::listed(&problems))?;
    let retained = match meta.discards_checkpoints || state == v1::JobState::Finished {
        true => Vec::new(),
        false => meta.retained.iter().cloned().map(ManifestRef::Unread).collect(),
    };
    Ok(Remains {
        store: job.store,
        owner: ObjectOwner { job: meta.job, incarnation: meta.incarnation },
        retained,
    })
}

/// Removes the metadata of a job that is archived.
pub(super) async fn remove_metadata(job: JobId, context: &CoordinatorContext) {
    // If this fails, the next coordinator must find the job in the archive, or it would resume it.
    context.table.keep_archived(job);
    match context.meta.keep(job, None).await {
        Ok(()) => context.table.may_forget(job),
        Err(NotDurable::NotLeading(_)) => {}
        Err(error) => tracing::error!(%job, %error, "cannot remove the metadata of an ended job"),
    }
}
