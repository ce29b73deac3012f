//! Starts the masters of jobs: of a submitted job, of the jobs of an earlier coordinator, of a job whose
//! master has panicked, and of a FAILED job whose output is published or discarded later.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use weir_checkpoint::{Incarnation, Manifest};
use weir_connector_api::promotion::SITE_FENCED;
use weir_core::error::report;
use weir_core::planted::{self, planted};
use weir_core::{ErrorDomain, JobId, WorkerId};
use weir_proto::convert::token_to_proto;
use weir_proto::v1;

use super::failure;
use super::lifecycle::StartReason;
use super::master::{CoordinatorContext, JobMessage, JobStart, MAILBOX_MAX, Master};
use super::publishing::abandoned;
use super::record::JobRecord;
use super::remains::{clear_inherited, remove_metadata};
use super::request_key::RequestKey;
use super::submit::{PreparedJob, RestorePoint, note_origin, plan_to_run};
use super::table::{JobHandle, NotAdmitted};
use super::vitals::withheld_sinks;
use crate::checkpoint::complete::committables;
use crate::error::CoordinatorError;
use crate::meta::command::{Command, apply};
use crate::meta::{IDS_RESERVED, JobMeta, NotDurable, Origin};
use crate::schedule::assign::slots_taken;
use crate::timeline::{EventKind, event};
use crate::wire;

/// After this many panics of its masters a job is FAILED.
const PANICS_MAX: u32 = 4;
/// If a master has run for this long, its panic counts as the first one.
const HEALTHY_AFTER: Duration = Duration::from_secs(3600);
/// Pause before another try to read the metadata of a job.
const LOAD_PAUSE: Duration = Duration::from_secs(1);

/// Why a submitted job does not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotLaunched {
    /// The coordinator does not accept it.
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
    /// Its metadata could not be written, and is not on disk.
    #[error("the job could not be written to disk: {0}")]
    NotDurable(NotDurable),
    /// It is not known whether its metadata is on disk: the next coordinator may start the job.
    #[error(
        "it is not known whether the job was written to disk: {0}; look at 'weir list' before you submit it \
         again"
    )]
    Unknown(NotDurable),
}

/// Starts a job that was just prepared. Its metadata is durable before this returns, so a user who knows its
/// id can rely on it.
///
/// `client` is who submits it. If its `key` has started a job before, that is the answer. It gets the slots
/// that are kept for its `predecessor`.
pub(crate) async fn submitted(
    job: PreparedJob,
    found: Option<(Origin, RestorePoint)>,
    sender: (&str, Option<RequestKey>),
    predecessor: Option<JobId>,
    context: &CoordinatorContext,
) -> Result<JobId, NotLaunched> {
    submitted_as(None, job, found, sender, predecessor, context).await
}

/// The same for a job whose id and incarnation may have been `announced` to another site.
pub(crate) async fn submitted_as(
    announced: Option<(JobId, Incarnation)>,
    job: PreparedJob,
    found: Option<(Origin, RestorePoint)>,
    (client, key): (&str, Option<RequestKey>),
    predecessor: Option<JobId>,
    context: &CoordinatorContext,
) -> Result<JobId, NotLaunched> {
    let _guard = if key.is_some() { Some(context.table.resume_lock().await) } else { None };
    if let Some(id) = key.and_then(|key| context.table.started_by(key)) {
        return Ok(id);
    }
    // Suspended jobs are not known any more, and must not be started a second time.
    if context.table.is_closed() {
        return Err(NotAdmitted::Closed.into());
    }
    let draw = || u128::from(context.stores.draw()) << 64 | u128::from(context.stores.draw());
    // Also before the job is written to disk. If the coordinator died in between, the next one would start a
    // job that was refused.
    context.table.check_claims(None, &job.claims)?;
    let id = match key {
        Some(key) => context.table.take_doubted(key).unwrap_or_else(|| key.job_id(context.stores.draw())),
        None => JobId(draw()),
    };
    let (id, incarnation) = announced.unwrap_or_else(|| (id, Incarnation(draw())));
    let unknown = |error| {
        if key.is_some() {
            context.table.doubt(id);
        }
        NotLaunched::Unknown(error)
    };
    let now = context.clock.wall_unix_us();
    let mut meta = JobMeta::new(id, job.graph_bytes(), incarnation, now / 1000);
    let mut point = None;
    let mut first = event(EventKind::Submitted, format!("{client} submits '{}'", job.plan.name));
    if let Some((origin, found)) = found {
        note_origin(&mut first, &origin, &found.manifest);
        meta.next_checkpoint.0 = found.manifest.checkpoint.0 + 1 + IDS_RESERVED;
        meta.origin = Some(origin);
        point = Some(found);
    }
    meta.timeline.push(v1::JobEvent { at_unix_ms: now / 1000, ..first });
    let kept = apply(None, Command::Submitted(Box::new(meta.clone())));
    if let Err(error) = context.meta.keep(id, kept.as_ref()).await {
        // If the user is told that the job was not accepted, the next coordinator must not start it.
        return match is_revoked(&error, (id, None), context).await {
            true => Err(NotLaunched::NotDurable(error)),
            false => Err(unknown(error)),
        };
    }
    let mut record = JobRecord::new(id, &job.plan, job.config.clone(), now);
    record.risks = job.risks.iter().map(wire::problem).collect();
    if let Some(predecessor) = predecessor {
        context.cluster.pass_slots(predecessor, id);
    }
    let launched = launch(JobStart { meta, job, point, start_reason: StartReason::New }, record, context, 0);
    if launched.is_err() {
        context.cluster.keep_slots_no_more(id);
        context.meta.keep(id, None).await.map_err(unknown)?;
    }
    Ok(launched?)
}

/// Writes what the metadata was `before` a write that has failed. Returns whether that write is known to have
/// no effect. It never is when another coordinator leads: that may still commit it.
async fn is_revoked(
    error: &NotDurable,
    (id, before): (JobId, Option<&JobMeta>),
    context: &CoordinatorContext,
) -> bool {
    !matches!(error, NotDurable::NotLeading(_)) && context.meta.keep(id, before).await.is_ok()
}

/// Reads the jobs of the earlier coordinator, and reserves the slots in which their tasks run. Called before
/// any worker can register.
///
/// **Errors**: metadata that cannot be read.
pub(crate) async fn load_jobs(context: &CoordinatorContext) -> Result<Vec<JobMeta>, CoordinatorError> {
    let mut left = context.meta.load().await?;
    for meta in &mut left {
        if planted(planted::CHECKPOINT_IDS_REUSED) {
            meta.next_checkpoint.0 = meta.latest().map_or(0, |latest| latest.checkpoint.0) + 1;
        }
        if let Some(placed) = &meta.placed {
            context.cluster.expect_slots(meta.job, slots_taken(&placed.placement));
        }
    }
    Ok(left)
}

/// Starts the masters of these jobs. A job that can no longer be planned is FAILED.
pub(crate) async fn resume_all(left: Vec<JobMeta>, context: &CoordinatorContext) {
    for meta in left {
        resume(meta, context, 0).await;
    }
}

/// Starts the master of a job from its metadata. `panics` is how many masters of it have panicked in this
/// process.
async fn resume(mut meta: JobMeta, context: &CoordinatorContext, panics: u32) {
    let id = meta.job;
    // A job that FAILED with its end committed continues: its output is published, or discarded if a user has
    // given it up since.
    let is_over = |ended: &v1::JobDetails| {
        let has_failed = ended.summary.as_ref().is_some_and(|job| job.state() == v1::JobState::Failed);
        let has_output = meta.end.is_some() || meta.abandoned_end.is_some() || ended.has_unpublished_output;
        !has_failed || !has_output
    };
    if let Some(ended) = context.table.ended_job(id).filter(|ended| is_over(ended)) {
        context.cluster.release_slots(id);
        return clear_inherited(meta, ended.summary.clone().unwrap_or_default().state(), context);
    }
    // The end that decided this was not reached.
    meta.discards_checkpoints = false;
    if let Some(book) = context.named.of_any_job(id).filter(|book| book.has_moved()) {
        return fail_with(SITE_FENCED, &meta, &book.tenure.loss, context).await;
    }
    let graph = v1::JobGraph::decode(meta.graph.clone())
        .map_err(|error| format!("its graph cannot be read: {error}"));
    let planned = match graph {
        Ok(graph) => plan_to_run(graph, context).await.map_err(|problems| failure::listed(&problems)),
        Err(reason) => Err(reason),
    };
    match planned {
        Ok(job) => {
            let submitted_us = meta.submitted_at_unix_ms.saturating_mul(1000);
            let record = JobRecord::new(id, &job.plan, job.config.clone(), submitted_us)
                .resume(&meta, job.store.url());
            tracing::info!(job = %id, name = job.plan.name, "resumes a job");
            let start_reason = match meta.end {
                Some(_) => StartReason::EndCommitted,
                None if panics > 0 => StartReason::MasterPanicked,
                None => StartReason::Recovered,
            };
            let beginning = JobStart { meta, job, point: None, start_reason };
            if let Err(error) = launch(beginning, record, context, panics) {
                tracing::error!(job = %id, %error, "cannot resume a job");
            }
        }
        Err(reason) => fail_for_good(&meta, &reason, context).await,
    }
}

/// Ends the run of a named job that has moved to another site. Unlike a cancellation, this neither publishes
/// nor sweeps its output.
pub(crate) async fn give_way(id: JobId, context: &CoordinatorContext) {
    let Some(run) = context.table.live(id) else { return };
    // The mailbox of a job that is ending may be closed.
    let _ = run.mailbox.send(JobMessage::Depose).await;
    run.ended.cancelled().await;
    if context.table.ended_job(id).is_none() {
        after_panic(id, context.clone(), 0).await;
    }
}

/// Starts a FAILED job again to publish its committed output. Returns whether it runs.
///
/// **Errors**: metadata that cannot be read.
pub(crate) async fn publish_again(id: JobId, context: &CoordinatorContext) -> Result<bool, CoordinatorError> {
    let _guard = context.table.resume_lock().await;
    context.table.until_archived(id).await;
    if context.table.live(id).is_none() {
        let kept = context.meta.load().await?;
        if let Some(meta) = kept.into_iter().find(|meta| meta.job == id && meta.end.is_some()) {
            resume(meta, context, 0).await;
        }
    }
    Ok(context.table.live(id).is_some())
}

/// Gives up the committed output of a FAILED job. The order is durable before the job is started again to
/// remove its hidden output: a job that was started first published it, over newer files of the same name.
/// `None` if the job runs again: then its master takes the order.
///
/// **Errors**: metadata that cannot be read or written, in a sentence.
pub(crate) async fn abandon(
    id: JobId,
    context: &CoordinatorContext,
) -> Result<Option<Vec<v1::AbandonedOutput>>, String> {
    let _guard = context.table.resume_lock().await;
    context.table.until_archived(id).await;
    if context.table.live(id).is_some() {
        return Ok(None);
    }
    let kept = context.meta.load().await.map_err(|error| report(&error))?;
    let before = kept.into_iter().find(|meta| meta.job == id);
    let abandoned_end = before.clone().and_then(|meta| apply(Some(meta), Command::EndAbandoned));
    let (Some(before), Some(meta)) = (before, abandoned_end) else {
        // The coordinator died after it had removed the metadata, and before it had changed the archive.
        context.table.output_abandoned(id).await;
        return Ok(Some(Vec::new()));
    };
    if let Err(error) = context.meta.keep(id, Some(&meta)).await {
        // If the user is told that nothing was given up, the next coordinator must not discard it.
        return match is_revoked(&error, (id, Some(&before)), context).await {
            true => Err(error.to_string()),
            false => Err(format!(
                "it is not known whether the order was written to disk: {error}; give the order again"
            )),
        };
    }
    let end = meta.abandoned_end.as_ref().map(|end| Manifest::decode(end, "the end of the job"));
    // An unreadable manifest can be given up too; its output is not listed.
    let by_sink = end.and_then(Result::ok).map(|end| committables(&end)).unwrap_or_default();
    resume(meta, context, 0).await;
    Ok(Some(abandoned(&by_sink)))
}

/// Starts another master after a panic. The durable metadata is all that it needs, as after a restart of the
/// coordinator. After too many panics the job is FAILED, or it would restart for ever.
async fn after_panic(id: JobId, context: CoordinatorContext, panics: u32) {
    let kept = loop {
        match context.meta.load().await {
            Ok(kept) => break kept.into_iter().find(|meta| meta.job == id),
            // The next leader has started its master already.
            Err(_) if context.deposed.is_cancelled() => return context.table.suspend(id),
            Err(error) => {
                tracing::error!(job = %id, error = report(&error), "cannot resume a job yet");
            }
        }
        context.clock.sleep(LOAD_PAUSE).await;
    };
    let Some(meta) = kept else {
        // The job had ended already.
        context.cluster.release_slots(id);
        return context.table.suspend(id);
    };
    match panics {
        PANICS_MAX.. => {
            fail_for_good(&meta, "its master panicked again and again; the log says where", &context).await
        }
        _ => resume(meta, &context, panics).await,
    }
}

/// Ends a job as FAILED that no master can continue. If its end is committed, its metadata stays, because it
/// is the only record of the output that is still to be published. Its tasks may still run, and keep their
/// slots until they have been stopped.
async fn fail_for_good(meta: &JobMeta, reason: &str, context: &CoordinatorContext) {
    fail_with("restore-refused", meta, reason, context).await;
}

async fn fail_with(code: &'static str, meta: &JobMeta, reason: &str, context: &CoordinatorContext) {
    let latest = match (&meta.end, meta.latest()) {
        (Some(_), _) => {
            "; its final output is committed, and will be published when the job can continue".to_owned()
        }
        (None, Some(latest)) => format!("; its last checkpoint is '{}'", latest.manifest),
        (None, None) => String::new(),
    };
    let message = format!("the job cannot continue: {reason}{latest}");
    tracing::error!(job = %meta.job, message, "a job has failed");
    let now = context.clock.wall_unix_us();
    let failure = failure::of_coordinator(code, ErrorDomain::User, message.clone(), now);
    let mut meta = meta.clone();
    for (kind, text) in [(EventKind::GivesUp, message.as_str()), (EventKind::Failed, "the job has ended")] {
        let failure = (kind == EventKind::GivesUp).then(|| failure.clone());
        meta.timeline.push(v1::JobEvent { at_unix_ms: now / 1000, failure, ..event(kind, text) });
    }
    let v1::JobGraph { name, config, .. } = v1::JobGraph::decode(meta.graph.clone()).unwrap_or_default();
    let store = config.get("execution.checkpointing.dir").filter(|directory| !directory.is_empty());
    let retained = meta.retained_state(store.map_or(context.stores.default_dir(), String::as_str));
    let summary = v1::JobSummary {
        job_id: meta.job.to_string(),
        name,
        state: v1::JobState::Failed.into(),
        submitted_at_unix_ms: meta.submitted_at_unix_ms,
        ended_at_unix_ms: now / 1000,
        ..v1::JobSummary::default()
    };
    let details = v1::JobDetails {
        summary: Some(summary),
        failure: Some(failure),
        restart_count: meta.restart_count,
        has_unpublished_output: meta.end.is_some(),
        retained: Some(retained),
        // It says how the store of those checkpoints is reached.
        config: config.into_iter().collect(),
        timeline: Some(meta.timeline.after(None)),
        ..v1::JobDetails::default()
    };
    context.table.end_failed(meta.job, details).await;
    // Hidden output that a user has given up is removed when the job can be planned again.
    if meta.end.is_none() && meta.abandoned_end.is_none() {
        remove_metadata(meta.job, context).await;
    } else if let Err(error) = context.meta.keep(meta.job, Some(&meta)).await {
        tracing::error!(job = %meta.job, %error, "cannot write the last events of a job");
    }
    // In the background: other jobs wait to be resumed.
    tokio::spawn(stop_tasks(meta, context.clone()));
}

/// Cancels tasks that have no master, and releases their slots after they had time to end.
async fn stop_tasks(meta: JobMeta, context: CoordinatorContext) {
    if let Some(placed) = &meta.placed {
        let workers: BTreeSet<&WorkerId> = placed.placement.values().collect();
        // A worker that registers later is told then.
        for link in workers.into_iter().filter_map(|worker| context.cluster.session_of(worker)) {
            link.cancel(token_to_proto(meta.job, placed.token));
        }
        if placed.finished.len() < placed.placement.len() {
            context.clock.sleep(context.timeouts.cancel).await;
        }
    }
    context.cluster.release_slots(meta.job);
}

fn launch(
    beginning: JobStart,
    mut record: JobRecord,
    context: &CoordinatorContext,
    panics: u32,
) -> Result<JobId, NotAdmitted> {
    let id = beginning.meta.job;
    record.incarnation = beginning.meta.incarnation.to_string();
    record.timeline = beginning.meta.timeline.clone();
    record.graph = beginning.job.graph.clone();
    let data_sets = crate::places::data_sets(&beginning.job.plan, &context.registry);
    record.data_sets = data_sets.into_iter().map(Into::into).collect();
    record.watch.withheld_sinks = withheld_sinks(&beginning.job.plan, &context.registry);
    record.watch.growth = super::vitals::StateGrowth::new(&beginning.job.bounds);
    let record = Arc::new(Mutex::new(record));
    let (mailbox, messages) = mpsc::channel(MAILBOX_MAX);
    let claims = beginning.job.claims.clone();
    let handle = JobHandle { record: Arc::clone(&record), mailbox, claims, ended: CancellationToken::new() };
    context.table.admit(id, handle, beginning.start_reason)?;
    let plan = &beginning.job.plan;
    super::lineage::begin(&beginning.meta, plan, context);
    let span = tracing::info_span!("job", job = %id, name = plan.name);
    span.in_scope(|| tracing::info!(slots = plan.slots_needed(), "job accepted"));
    let master = Master::new(beginning, record, context.clone());
    let context = context.clone();
    let begun_at = context.clock.monotonic();
    let watched: BoxFuture<'static, ()> = Box::pin(async move {
        let ran = AssertUnwindSafe(master.run(messages).instrument(span)).catch_unwind().await;
        if ran.is_err() {
            tracing::error!(job = %id, "the master of the job panicked");
            let ran_for = context.clock.monotonic().saturating_sub(begun_at);
            let panics = if ran_for < HEALTHY_AFTER { panics + 1 } else { 1 };
            after_panic(id, context, panics).await;
        }
    });
    tokio::spawn(watched);
    Ok(id)
}
