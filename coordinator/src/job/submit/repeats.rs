//! Finds a start from a savepoint or checkpoint that lies behind published output, for every kind of sink. It
//! is refused where the same place is known to get rows again, and otherwise a risk.
//!
//! A manifest has the number of rows that each sink had taken, and these counters go on over restores. So
//! the job that wrote the manifest, and each job that descends from it, shows whether it has come further.

use prost::Message;
use weir_checkpoint::{CheckpointKind, Manifest};
use weir_core::{JobId, Problem, Settings};
use weir_graph::plan::PlannedRole;
use weir_proto::convert::struct_to_map;
use weir_proto::v1::{self, CheckpointStatus, JobDetails, JobEvent, JobState, OperatorMetrics};

use super::{PreparedJob, whole_job};
use crate::job::counters::{RECORDS_IN, total};
use crate::job::master::CoordinatorContext;
use crate::job::mqtt_sessions::has_session;
use crate::job::request_key::RequestKey;
use crate::job::vitals::waits_for_checkpoints;
use crate::meta::Origin;
use crate::timeline::EventKind;

/// Adds to the event of a submission where the job starts. Only this event outlives the job's metadata.
pub(crate) fn note_origin(submitted: &mut JobEvent, origin: &Origin, manifest: &Manifest) {
    submitted.checkpoint_id = manifest.checkpoint.0;
    submitted.origin_job_id = manifest.job.to_string();
    submitted.text += &format!(
        ", which goes on from checkpoint {} of job {} in {}",
        manifest.checkpoint.0, manifest.job, origin.store
    );
}

/// A problem for each exactly-once sink of `job` into whose place the job of the manifest has published
/// since. Where the descendants of that job write is not known.
pub(super) fn published_later(
    job: &PreparedJob,
    manifest: &Manifest,
    context: &CoordinatorContext,
) -> Vec<Problem> {
    let earlier = context.table.details(manifest.job).filter(|of| has_checkpoint_after(of, manifest));
    // Judging the state reports a graph that cannot be read.
    let (Some(earlier), Ok(graph)) = (earlier, v1::JobGraph::decode(manifest.graph.clone())) else {
        return Vec::new();
    };
    let data_sets = |graph: &v1::JobGraph, uid: &str| {
        let sink = graph.operators.iter().find(|operator| operator.uid == uid)?;
        let settings = struct_to_map(sink.settings.clone()).ok()?;
        Some(context.registry.sink(&sink.kind)?.places(&Settings::new("", &settings))?.data_sets)
    };
    let counters = || earlier.vertices.iter().flat_map(|of| &of.metrics).flat_map(|of| &of.operators);
    let is_repeated = |uid: &str| {
        let before = data_sets(&graph, uid).unwrap_or_default();
        counters().any(|of| of.operator == uid && of.records_in > saved_rows(manifest, uid))
            && data_sets(&job.graph, uid).unwrap_or_default().iter().any(|place| before.contains(place))
    };
    let sinks = job.plan.operators_in(PlannedRole::Sink);
    let sinks = sinks.filter(|sink| waits_for_checkpoints(sink, &context.registry));
    let reason = "the job of this state has gone on and published there, so rows would repeat: start from \
                  its newest checkpoint or savepoint, write to another place, or accept that with \
                  --allow-duplicates";
    let repeated = sinks.map(|sink| sink.uid.0.clone()).filter(|uid| is_repeated(uid));
    repeated
        .map(|operator| Problem { operator, field: String::new(), reason: reason.to_owned(), nearest: None })
        .collect()
}

/// The risk that `job` repeats output. `key` is that of its request, which may have started it already.
pub(crate) fn repeated_output(
    job: &PreparedJob,
    (origin, manifest): (&Origin, &Manifest),
    key: Option<RequestKey>,
    context: &CoordinatorContext,
) -> Vec<Problem> {
    let point = if manifest.kind == CheckpointKind::Savepoint { "savepoint" } else { "checkpoint" };
    let planned = || job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let waits =
        |uid: &str| planned().any(|of| of.uid.0 == uid && waits_for_checkpoints(of, &context.registry));
    let earlier = lineage(origin, manifest, context).into_iter().rev();
    let reason = earlier.filter(|id| key.is_none_or(|key| !key.has_started(*id))).find_map(|id| {
        // Scripts take the only whole id in the output of a submission for that of the new job.
        let (earlier, id) = (context.table.details(id), String::from_iter(id.to_string().chars().take(8)));
        let Some(earlier) = earlier else {
            return Some(format!(
                "this cluster does not know job {id}: if output was published after this {point}, it repeats"
            ));
        };
        let runs = earlier.summary.as_ref().is_some_and(|of| of.ended_at_unix_ms == 0);
        let what = match sinks_ahead(&earlier, manifest, waits).join("', '") {
            sinks if !sinks.is_empty() => format!("has published output of '{sinks}' after this {point}"),
            _ if runs => format!("runs on after this {point}"),
            _ => return None,
        };
        let cure = match runs {
            true => "stop that job with a savepoint, and start from there",
            false => "its newest savepoint or checkpoint repeats the fewest",
        };
        Some(format!("job {id} {what}, so rows will repeat where both jobs write to the same place; {cure}"))
    });
    reason.map(|reason| whole_job("fromSavepoint", reason)).unwrap_or_default()
}

/// A problem for each MQTT session that `job` would restore while another job uses it. The two would take
/// messages from each other. The named job `replaced` is stopped first, and does not count.
pub(crate) fn taken_sessions(
    job: &PreparedJob,
    (origin, manifest): (&Origin, &Manifest),
    replaced: Option<&str>,
    context: &CoordinatorContext,
) -> Vec<Problem> {
    let operators = job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let restored = operators.filter(|source| {
        has_session(source)
            && manifest.operators.iter().any(|saved| saved.uid == source.uid)
            && !origin.discarded.contains(&source.uid.0)
    });
    let user_of = |uid: &str| {
        let mut relatives =
            lineage(origin, manifest, context).into_iter().filter_map(|id| context.table.details(id));
        relatives.find_map(|JobDetails { summary, vertices, .. }| {
            let has_source = vertices.iter().any(|vertex| vertex.name.split(" -> ").any(|name| name == uid));
            summary
                .filter(|other| has_source && other.ended_at_unix_ms == 0 && Some(&*other.name) != replaced)
        })
    };
    let problems = restored.filter_map(|source| {
        let reason = format!(
            "job {} still uses the MQTT session in this state, and each job would miss the messages that the \
             other reads: stop that job with a savepoint and start from there, or give this source another \
             uid (in SQL, the table another name)",
            user_of(source.uid.as_str())?.job_id
        );
        Some(Problem { operator: source.uid.0.clone(), field: "session".to_owned(), reason, nearest: None })
    });
    problems.collect()
}

/// The job that wrote the manifest, and those that went on from it or from a later one; oldest first.
fn lineage(origin: &Origin, manifest: &Manifest, context: &CoordinatorContext) -> Vec<JobId> {
    let mut jobs = vec![manifest.job];
    for id in context.table.summaries().iter().rev().filter_map(|job| job.job_id.parse().ok()) {
        let events = context.table.events(id, None).and_then(|of| of.timeline).unwrap_or_default().events;
        let Some(start) = events.iter().find(|event| event.kind == EventKind::Submitted.word()) else {
            continue;
        };
        let descends = match start.checkpoint_id {
            // Older coordinators name no job. The store of a savepoint is its own directory.
            0 => {
                manifest.kind == CheckpointKind::Savepoint
                    && start.goes_on_from_store(manifest.checkpoint.0, &origin.store)
            }
            from => {
                from >= manifest.checkpoint.0 && jobs.iter().any(|job| start.goes_on_from(&job.to_string()))
            }
        };
        jobs.extend(descends.then_some(id));
    }
    jobs
}

/// The sinks of a job that have published rows after the manifest. `waits` tells those that need a commit.
fn sinks_ahead<'a>(job: &'a JobDetails, manifest: &Manifest, waits: impl Fn(&str) -> bool) -> Vec<&'a str> {
    let has_committed = job.summary.as_ref().is_some_and(|of| of.state() == JobState::Finished)
        || has_checkpoint_after(job, manifest);
    let is_ahead = |sink: &OperatorMetrics| {
        let saved = saved_rows(manifest, &sink.operator);
        // A job that has ended between two attempts has no counters.
        let is_unknown = sink.records_in < saved || (job.source_records == 0 && job.restart_count > 0);
        match has_committed {
            true => sink.records_in > saved || is_unknown,
            false => sink.records_in > saved && !waits(&sink.operator),
        }
    };
    let all =
        job.vertices.iter().flat_map(|of| of.metrics.iter().flat_map(|of| &of.operators).zip(&of.roles));
    let sinks = all.filter(|(of, role)| *role == "sink" && of.kind != weir_proto::LIVE_SINK && is_ahead(of));
    sinks.map(|(sink, _)| sink.operator.as_str()).collect()
}

/// Whether a job has completed a checkpoint after the manifest.
fn has_checkpoint_after(job: &JobDetails, manifest: &Manifest) -> bool {
    let mut checkpoints = job.checkpoints.iter().flat_map(|overview| &overview.latest);
    job.restored_checkpoint_id > manifest.checkpoint.0
        || checkpoints.any(|of| {
            of.checkpoint_id > manifest.checkpoint.0
                && !of.is_savepoint
                && of.status() == CheckpointStatus::Completed
        })
}

/// The rows that a sink had taken at the manifest.
fn saved_rows(manifest: &Manifest, sink: &str) -> u64 {
    let subtasks = manifest.operators.iter().filter(|of| of.uid.0 == sink).flat_map(|of| &of.subtasks);
    total(subtasks.filter_map(|of| of.counters.get(RECORDS_IN).copied()))
}
