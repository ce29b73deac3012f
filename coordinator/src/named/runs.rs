//! Looks at the run of a named job, and ends it.

use std::time::Duration;

use tokio::sync::oneshot;
use weir_core::JobId;
use weir_proto::v1::{self, CheckpointStatus};

use super::succession::PARALLELISM;
use crate::job::failure::OF_CLUSTER;
use crate::job::master::{CoordinatorContext, JobMessage};
use crate::job::orders::Reply;
use crate::job::record::JobRecord;
use crate::job::request_key::RequestKey;
use crate::job::table::{JobHandle, JobTable};
use crate::named_book::{Book, Checkpoints, Desired, Ending, RunEnd, RunHealth, Seen};
use crate::states::JobState;
use crate::timeline::{EventKind, event};

/// How long a cut waits for the tasks to run, as after an election or a lost worker.
const RESTART_WAIT: Duration = Duration::from_secs(10);
/// How long it waits for its checkpoint, beyond twice the duration of the last one.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(60);
const CUT_PAUSE: Duration = Duration::from_millis(100);

/// The key with which the next run is submitted.
pub(super) fn key(book: &Book) -> RequestKey {
    RequestKey::of(&format!("{}\0{}", book.name, book.run_key), &v1::SubmitJobRequest::default())
}

pub(super) fn look(book: &Book, context: &CoordinatorContext) -> Seen {
    let id = book.run.as_ref().and_then(|_| book.run_id().or_else(|| context.table.started_by(key(book))));
    let mut seen = look_at(id, context);
    if let Seen::Ended(id, RunEnd { ending: Ending::Failed(cause), .. }) = &mut seen
        && let Some(author) = context.table.ended_job(*id).and_then(|job| author_of_stuck_output(&job, book))
    {
        *cause = with_author(cause, author, book);
    }
    seen
}

pub(super) fn look_at(id: Option<JobId>, context: &CoordinatorContext) -> Seen {
    let Some(id) = id else { return Seen::Absent };
    let live = || context.table.live(id).map(|run| Seen::Live(id, health(&run.record.lock())));
    let ended = || {
        let job = context.table.ended_job(id)?;
        Some(Seen::Ended(id, RunEnd { stale_source: stale_source(&job, context), ..end(&job)? }))
    };
    // `weir publish` brings an ended job back.
    live().or_else(ended).or_else(live).unwrap_or(Seen::Absent)
}

fn stale_source(job: &v1::JobDetails, context: &CoordinatorContext) -> Option<(String, i64)> {
    let failure = job.failure.as_ref()?;
    let message = failure.chain.join(": ");
    let mut sources = context.registry.source_kinds().into_iter();
    let cures =
        |kind| Some(context.registry.source(kind)?.replay()?.is_cured_by_snapshot(&failure.code, &message));
    let is_cured = sources.any(|kind| cures(kind) == Some(true));
    is_cured.then(|| (failure.operator.clone(), context.clock.wall_unix_us() / 1000))
}

fn in_words(failure: &v1::Failure) -> String {
    let (text, place) = (failure.chain.join(": "), format!("'{}'", failure.operator));
    match failure.operator.is_empty() || text.contains(&place) {
        true => format!("{text} [{}]", failure.code),
        false => format!("{place}: {text} [{}]", failure.code),
    }
}

fn checkpoints_fail(record: &JobRecord) -> Option<&v1::JobEvent> {
    let is_open = record.timeline.is_open(EventKind::CheckpointsFailing, EventKind::CheckpointsBack);
    record.timeline.newest(EventKind::CheckpointsFailing).filter(|_| is_open)
}

fn health(record: &JobRecord) -> RunHealth {
    let timeline = &record.timeline;
    let restarts = timeline.events().iter().filter(|event| event.kind == EventKind::Restarting.word());
    let failures = restarts.flat_map(|event| &event.failure).filter(|of| !OF_CLUSTER.contains(&&*of.code));
    let running_since = timeline.newest(EventKind::Running).or(timeline.events().last());
    let checkpointed_at = record.history.last_completed().map_or(0, |last| last.triggered_at_unix_ms);
    RunHealth {
        running_since: running_since.filter(|_| record.state() == JobState::Running).map(|of| of.at_unix_ms),
        checkpointed_at: (record.has_published && !record.retained.checkpoints.is_empty())
            .then_some(checkpointed_at),
        failures: failures.map(in_words).collect(),
        stall: checkpoints_fail(record)
            .or(timeline.output_delay())
            .map(|of| (of.at_unix_ms, of.text.clone())),
    }
}

/// The checkpoints that a job retains; none if that is not known.
pub(super) fn retained_by(id: Option<JobId>, table: &JobTable) -> Checkpoints {
    let Some(job) = id.and_then(|id| table.details(id)) else { return Checkpoints::default() };
    in_store_of(&job, job.retained.clone().unwrap_or_default().checkpoints)
}

fn in_store_of(job: &v1::JobDetails, paths: Vec<String>) -> Checkpoints {
    let keys =
        job.config.iter().filter(|(key, value)| weir_core::buckets::is_store_key(key) && !value.is_empty());
    let store_keys = keys.map(|(key, value)| (key.clone(), value.clone())).collect();
    Checkpoints { paths, store_keys }
}

/// The revision whose committed output a run has failed to publish. Every later run fails on it too.
fn author_of_stuck_output(job: &v1::JobDetails, book: &Book) -> Option<u32> {
    let failure = job.failure.as_ref()?;
    // A publisher belongs to a sink and a worker, and to no task.
    if failure.operator.is_empty() || failure.worker.is_empty() || !failure.vertex.is_empty() {
        return None;
    }
    if !job.retained.as_ref()?.is_published {
        return Some(book.run.as_ref()?.revision);
    }
    let has_inherited_output = job.checkpoints.as_ref()?.completed_count == 0 && !book.state.is_published;
    (has_inherited_output && !book.state.path.is_empty()).then_some(book.state.writer)
}

fn with_author(cause: &str, author: u32, book: &Book) -> String {
    let is_unproven = book.revision(author).is_some_and(|revision| {
        let status = revision.shown.status();
        revision.previous > 0 && matches!(status, v1::RevisionStatus::Started | v1::RevisionStatus::Failed)
    });
    let blame = format!("the output of revision {author} cannot be published: {cause}");
    match is_unproven {
        true => format!(
            "{blame}. A part of it may be visible: `weir rollback --rewind {}` drops the rest, and returns \
             to the state from before revision {author}",
            book.name
        ),
        false => blame,
    }
}

/// `None` if the archive does not say what the job has left.
fn end(job: &v1::JobDetails) -> Option<RunEnd> {
    let v1::RetainedState { checkpoints: paths, is_published, savepoint } = job.retained.clone()?;
    let cause = job.failure.as_ref().map(in_words).unwrap_or_default();
    let ending = match job.summary.as_ref()?.state() {
        _ if job.has_unpublished_output => Ending::Unpublished(cause),
        v1::JobState::Canceled => Ending::Canceled,
        v1::JobState::Finished if savepoint.is_empty() => Ending::Finished,
        v1::JobState::Finished => Ending::Stopped(savepoint),
        _ => Ending::Failed(cause),
    };
    let mut latest = job.checkpoints.iter().flat_map(|overview| &overview.latest);
    let last = latest.find(|checkpoint| checkpoint.status() == CheckpointStatus::Completed);
    Some(RunEnd {
        ending,
        checkpoints: in_store_of(job, paths),
        is_published,
        checkpointed_at: last.map(|last| last.triggered_at_unix_ms).filter(|at| *at > 0),
        parallelism: job.config.get(PARALLELISM).cloned().unwrap_or_default(),
        stale_source: None,
    })
}

/// `None` if the master has ended without an answer.
async fn ask(run: &JobHandle, message: fn(Reply<()>) -> JobMessage) -> Option<Result<(), String>> {
    let (reply, answer) = oneshot::channel();
    run.mailbox.send(message(reply)).await.ok()?;
    answer.await.ok()
}

/// Ends a run at a checkpoint behind which its sources stop, so that no sink gets a row twice. One that
/// cannot take a checkpoint ends at its last, since the next revision may be its cure. Returns whether it
/// is known to have taken one.
///
/// **Errors**: the checkpoint of an upgrade has failed in a healthy run, which goes on.
pub(super) async fn cut(id: JobId, book: &Book, context: &CoordinatorContext) -> Result<bool, String> {
    let Some(run) = context.table.live(id) else { return Ok(false) };
    let text = match book.desired() {
        Desired::Running => format!("the job stops at a checkpoint, for revision {}", book.wanted()),
        Desired::Suspended => "the job is suspended at a checkpoint".to_owned(),
        Desired::Deleted | Desired::Purged => "the job is deleted, and stops at a checkpoint".to_owned(),
    };
    context.table.tell(id, event(EventKind::Ordered, text)).await;
    let counts = || {
        let record = run.record.lock();
        (record.restart_count(), record.history.failed_count(), checkpoints_fail(&record).is_none())
    };
    let last_us = run.record.lock().history.last_completed().map_or(0, |last| last.duration_us);
    let (patience, began) = (CHECKPOINT_WAIT + Duration::from_micros(last_us) * 2, context.clock.monotonic());
    while context.clock.monotonic() < began + RESTART_WAIT {
        let (restarts, failures, was_healthy) = counts();
        let answer = tokio::select! {
            biased;
            answer = ask(&run, JobMessage::HandOver) => answer,
            () = context.clock.sleep(patience) => break,
        };
        let Some(Err(why)) = answer else {
            run.ended.cancelled().await;
            return Ok(answer.is_some());
        };
        let (restarts_now, failures_now, is_healthy) = counts();
        if restarts_now == restarts && failures_now > failures && !is_healthy {
            match was_healthy && book.desired() == Desired::Running {
                true => return Err(why),
                false => break,
            }
        }
        context.clock.sleep(CUT_PAUSE).await;
    }
    cancel(id, "the job takes no checkpoint now, and ends at its last".to_owned(), context).await;
    Ok(false)
}

/// Ends a run at its last checkpoint.
pub(super) async fn cancel(id: JobId, why: String, context: &CoordinatorContext) {
    let Some(run) = context.table.live(id) else { return };
    context.table.tell(id, event(EventKind::Ordered, why)).await;
    // It refuses only if it is finishing by itself.
    ask(&run, JobMessage::Cancel).await;
    run.ended.cancelled().await;
}
