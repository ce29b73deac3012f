//! The spans of a job's checkpoints and restarts, made from what users see of them anyway (pure).

use weir_core::JobId;
use weir_proto::v1::{CheckpointBreakdown, CheckpointStats, CheckpointStatus, JobEvent, TaskCheckpoint};

use crate::export::span::{Span, SpanId};
use crate::timeline::EventKind::{self, *};

pub(super) const CHECKPOINT_ID: &str = "weir.checkpoint.id";
/// The events after which no restart is under way.
const ENDS: [EventKind; 5] = [Running, Adopted, Finished, Canceled, Failed];

/// The root of a checkpoint's trace. A job never uses the id of a checkpoint twice.
pub(super) fn checkpoint_root(job: JobId, checkpoint_id: u64) -> SpanId {
    SpanId::of(&format!("{job} checkpoint {checkpoint_id}"))
}

/// A checkpoint that has completed or failed, with the phases of the task that it has waited for longest.
/// `placed` adds what names that task.
pub(super) fn of_checkpoint(
    job: JobId,
    breakdown: CheckpointBreakdown,
    placed: impl Fn(Span, &TaskCheckpoint) -> Span,
) -> Vec<Span> {
    let Some(own) = breakdown.checkpoint else { return Vec::new() };
    let (id, start) = (checkpoint_root(job, own.checkpoint_id), own.triggered_at_unix_ms * 1000);
    let end = start.saturating_add_unsigned(own.duration_us);
    let answered = end.saturating_sub_unsigned(own.commit_us);
    let is_complete = own.status() == CheckpointStatus::Completed;
    let root = id
        .root(if own.is_savepoint { "savepoint" } else { "checkpoint" }, start..end)
        .number("weir.checkpoint.bytes", own.bytes)
        .number("weir.checkpoint.new_bytes", own.new_bytes)
        .number("weir.checkpoint.in_flight_bytes", own.in_flight_bytes)
        .flag("weir.checkpoint.unaligned", own.is_unaligned);
    let mut spans = vec![root.error((!is_complete).then_some(&own.failure_code))];
    let total = |stats| phases(stats).iter().fold(0, |sum, (_, us)| us.saturating_add(sum));
    let running = breakdown.tasks.iter().filter(|task| !task.has_finished);
    // Of the tasks that have not answered, the first holds up those behind it.
    if let Some(slowest) = running.rev().max_by_key(|task| task.stats.map_or(u64::MAX, total)) {
        let (snapshot, mut at) = (placed(id.child("snapshot", "", start..answered), slowest), start);
        for (name, us) in slowest.stats.into_iter().flat_map(phases).filter(|(_, us)| *us > 0) {
            let until = at.saturating_add_unsigned(us).min(answered);
            spans.push(snapshot.id.child(name, "", at..until));
            at = until;
        }
        spans.push(snapshot);
    }
    spans.extend(is_complete.then(|| id.child("commit", "", answered..end)));
    spans.into_iter().map(|span| span.number(CHECKPOINT_ID, own.checkpoint_id)).collect()
}

fn phases(stats: CheckpointStats) -> [(&'static str, u64); 5] {
    [
        ("start delay", stats.start_delay_us),
        ("alignment", stats.alignment_us),
        ("freeze", stats.freeze_us),
        ("encode", stats.write_us),
        ("upload", stats.upload_us),
    ]
}

/// The recovery, rescale or move that the last event ends, if any. The timeline is replicated, so another
/// leader may have begun it.
pub(super) fn of_restart(job: JobId, timeline: &[JobEvent], parallelism: u32) -> Option<Vec<Span>> {
    let (last, before) = timeline.split_last().filter(|(last, _)| is(last, &ENDS))?;
    let events = before.rsplit(|event| is(event, &ENDS)).next()?;
    let causes = [Restarting, NotAdopted, CoordinatorFailure, Rescaling, WorkerDrain];
    let position = events.iter().position(|event| is(event, &causes))?;
    let symptoms =
        events[..position].iter().rev().take_while(|of| is(of, &[Failure, WorkerLost, WorkerCrashed]));
    let (cause, events) = (&events[position], &events[position - symptoms.count()..]);
    let newest = |kind| events.iter().rfind(|event| is(event, &[kind]));
    let (id, noticed) = (SpanId::of(&format!("{job} {} {}", cause.number, cause.at_unix_ms)), at(&events[0]));
    let lost = events.iter().find(|event| is(event, &[WorkerLost]));
    let start = lost.map_or(noticed, |lost| noticed.min(begun(lost)));
    let names = [(Rescaling, "rescale"), (WorkerDrain, "move")];
    let name = names.iter().find(|(kind, _)| is(cause, &[*kind])).map_or("recovery", |(_, name)| name);
    let root = id
        .root(name, start..at(last))
        .text("weir.cause", code(cause).unwrap_or(&cause.kind))
        .text("weir.operator", cause.failure.as_ref().map_or("", |failure| &failure.operator))
        .number("weir.parallelism", parallelism)
        .error(is(last, &[Failed, Canceled]).then(|| newest(GivesUp).and_then(code).unwrap_or(&last.kind)));
    let told = |root: Span, of: &JobEvent| root.event(&of.kind, at(of), code(of).unwrap_or(""), &of.worker);
    let mut spans = vec![events.iter().fold(root, told)];
    spans.extend((start < noticed).then(|| id.child("detect", "", start..noticed)));
    let mut deployed = newest(Scheduled).map(at);
    spans.push(id.child("schedule", "", noticed..deployed.unwrap_or(at(last))));
    let restored = newest(Restored).filter(|of| newest(Scheduled).is_some_and(|own| own.number < of.number));
    if let Some((since, restored)) = deployed.zip(restored) {
        spans
            .push(id.child("restore", "", since..at(restored)).number(CHECKPOINT_ID, restored.checkpoint_id));
        deployed = Some(at(restored));
    }
    spans.extend(deployed.map(|since| id.child("start", "", since..at(last))));
    Some(spans)
}

fn is(event: &JobEvent, kinds: &[EventKind]) -> bool {
    kinds.iter().any(|kind| event.kind == kind.word())
}

fn code(event: &JobEvent) -> Option<&str> {
    event.failure.as_ref().map(|failure| failure.code.as_str())
}

fn at(event: &JobEvent) -> i64 {
    event.at_unix_ms * 1000
}

fn begun(event: &JobEvent) -> i64 {
    at(event).saturating_sub_unsigned(event.duration_ms().saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use weir_proto::v1::CheckpointDetails;

    use super::*;
    use crate::timeline::event;

    fn outline(spans: &[Span]) -> String {
        Vec::from_iter(spans.iter().map(Span::outline)).join(", ")
    }

    /// The events are 10 ms apart, and each has a duration of 5 ms.
    fn restart(kinds: &[EventKind]) -> String {
        let events = kinds.iter().zip(0..).map(|(kind, number)| JobEvent {
            number,
            at_unix_ms: 10 * number as i64,
            duration_ms: Some(5),
            ..event(*kind, "")
        });
        outline(&of_restart(JobId(1), &Vec::from_iter(events), 2).unwrap_or_default())
    }

    #[test]
    fn restart_lasts_from_the_first_symptom_until_the_tasks_run() {
        assert_eq!(restart(&[Submitted, Scheduled, Running]), "");
        assert_eq!(restart(&[Restarting, Scheduled, Running, Adopted]), "");
        assert_eq!(restart(&[Running, Restarting, Scheduled]), "");
        assert_eq!(
            restart(&[Running, Savepoint, WorkerLost, Restarting, NotAdopted, Scheduled, Restored, Running]),
            "recovery 15..70, detect 15..20, schedule 20..50, restore 50..60, start 60..70"
        );
        assert_eq!(restart(&[Running, Rescaling, GivesUp, Failed]), "rescale 10..30 failed, schedule 10..30");
    }

    #[test]
    fn checkpoint_has_the_phases_of_its_slowest_task() {
        let task = |alignment_us, upload_us| TaskCheckpoint {
            stats: Some(CheckpointStats { alignment_us, upload_us, ..Default::default() }),
            ..Default::default()
        };
        let spans = |status: CheckpointStatus, commit_us, tasks| {
            let (status, failure_code) = (status.into(), "late".to_owned());
            let own = CheckpointDetails {
                status,
                failure_code,
                duration_us: 9000,
                commit_us,
                ..Default::default()
            };
            let breakdown = CheckpointBreakdown { checkpoint: Some(own), tasks, ..Default::default() };
            outline(&of_checkpoint(JobId(1), breakdown, |span, _| span))
        };
        assert_eq!(
            spans(CheckpointStatus::Completed, 2000, vec![task(4000, 0), task(3000, 5000), task(0, 6000)]),
            "checkpoint 0..9, alignment 0..3, upload 3..7, snapshot 0..7, commit 7..9"
        );
        let silent = vec![task(4000, 0), TaskCheckpoint::default()];
        assert_eq!(spans(CheckpointStatus::Failed, 0, silent), "checkpoint 0..9 late, snapshot 0..9");
    }
}
