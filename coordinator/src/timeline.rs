//! The timeline of a job: what happened to it, for people on call. Pure: the master of the job adds events,
//! `meta/` keeps them with the job's durable metadata, and services and the archive show them.
//!
//! It is the only place that remembers failures: what `weir info` shows of the last restart is one of its
//! events. Its size is bounded. The oldest events are forgotten first, but never the newest of a kind: what
//! explains the present state (why it restarted last, since when checkpoints fail, who drained a worker) is
//! there also after a month of restarts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use weir_proto::v1::{Failure, JobEvent, JobTimeline};

/// Bytes of all events of a job, some 150 of them. More only if the newest of each kind need more. Every
/// coordinator holds them in memory, for a thousand ended jobs too.
pub(crate) const TIMELINE_BYTES_MAX: usize = 32 * 1024;
/// Bytes that stay when old events are forgotten. Not one event at a time: with each time the whole timeline
/// is replicated again.
const TIMELINE_BYTES_KEPT: usize = TIMELINE_BYTES_MAX / 4 * 3;
/// Bytes of the sentence of an event.
const TEXT_BYTES_MAX: usize = 600;
/// Bytes of the chain of errors of a failure.
const CHAIN_BYTES_MAX: usize = 4096;

/// What happened. The words are part of the interface, and explained in `docs/operating/events.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventKind {
    /// A user submitted the job.
    Submitted,
    /// A user ordered something.
    Ordered,
    /// An order was refused.
    OrderRefused,
    /// The job waits for slots.
    Waiting,
    /// A source cannot list its new splits, and the tasks start or go on without them.
    SplitsUnknown,
    /// Every task has its worker.
    Scheduled,
    /// The tasks have restored their state.
    Restored,
    /// All tasks run.
    Running,
    /// The sinks deliver again after the tasks were stopped.
    OutputResumed,
    /// A task or another part of the job failed.
    Failure,
    /// A worker of the job is lost.
    WorkerLost,
    /// A task has crashed the process of its worker.
    WorkerCrashed,
    /// The job moves away from a worker that is drained, or asked to end.
    WorkerDrain,
    /// The job restarts.
    Restarting,
    /// All tasks restart, although the job has regions without a failure.
    FullRestart,
    /// The job is not started again.
    GivesUp,
    /// The job changes its parallelism.
    Rescaling,
    /// Another coordinator leads, and goes on with the running tasks.
    Adopted,
    /// Another coordinator leads, and cannot go on with the tasks.
    NotAdopted,
    /// The coordinator failed at this job.
    CoordinatorFailure,
    /// Checkpoints fail.
    CheckpointsFailing,
    /// Checkpoints succeed again.
    CheckpointsBack,
    /// A savepoint is complete.
    Savepoint,
    /// A savepoint has failed.
    SavepointFailed,
    /// Committed output is not visible yet.
    PublicationDelayed,
    /// It is visible now.
    PublicationResumed,
    /// A record that kills its task goes to the dead letters.
    RecordSetAside,
    /// A rule failed too often or was too slow.
    RuleSwitchedOff,
    /// A connector or operator cannot rule out that rows are wrong or missing, and goes on.
    Warning,
    /// Too many records are bad.
    ErrorBudgetSpent,
    /// No more than are allowed.
    ErrorBudgetKept,
    /// The job has ended by itself.
    Finished,
    /// The job has ended by order of a user.
    Canceled,
    /// The job has ended by a failure.
    Failed,
}

impl EventKind {
    /// Its word.
    pub(crate) fn word(self) -> &'static str {
        match self {
            EventKind::Submitted => "submitted",
            EventKind::Ordered => "ordered",
            EventKind::OrderRefused => "order-refused",
            EventKind::Waiting => "waiting",
            EventKind::SplitsUnknown => "splits-unknown",
            EventKind::Scheduled => "scheduled",
            EventKind::Restored => "restored",
            EventKind::Running => "running",
            EventKind::OutputResumed => "output-resumed",
            EventKind::Failure => "failure",
            EventKind::WorkerLost => "worker-lost",
            EventKind::WorkerCrashed => "worker-crashed",
            EventKind::WorkerDrain => "worker-drain",
            EventKind::Restarting => "restarting",
            EventKind::FullRestart => "full-restart",
            EventKind::GivesUp => "gives-up",
            EventKind::Rescaling => "rescaling",
            EventKind::Adopted => "adopted",
            EventKind::NotAdopted => "not-adopted",
            EventKind::CoordinatorFailure => "coordinator-failure",
            EventKind::CheckpointsFailing => "checkpoints-failing",
            EventKind::CheckpointsBack => "checkpoints-back",
            EventKind::Savepoint => "savepoint",
            EventKind::SavepointFailed => "savepoint-failed",
            EventKind::PublicationDelayed => "publication-delayed",
            EventKind::PublicationResumed => "publication-resumed",
            EventKind::RecordSetAside => "record-set-aside",
            EventKind::RuleSwitchedOff => "rule-switched-off",
            EventKind::Warning => "warning",
            EventKind::ErrorBudgetSpent => "error-budget-spent",
            EventKind::ErrorBudgetKept => "error-budget-kept",
            EventKind::Finished => "finished",
            EventKind::Canceled => "canceled",
            EventKind::Failed => "failed",
        }
    }
}

/// An event without more than this. Its time, number and attempt are given when it is told.
pub(crate) fn event(kind: EventKind, text: impl Into<String>) -> JobEvent {
    JobEvent { kind: kind.word().to_owned(), text: text.into(), ..JobEvent::default() }
}

/// A duration as events have it.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The events of a job; cheap to clone.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Timeline {
    /// Oldest first.
    events: Arc<Vec<JobEvent>>,
}

impl Timeline {
    /// The timeline with these events, oldest first.
    pub(crate) fn of(events: Vec<JobEvent>) -> Self {
        Timeline { events: Arc::new(events) }
    }

    /// The events, oldest first.
    pub(crate) fn events(&self) -> &[JobEvent] {
        &self.events
    }

    /// Adds an event and gives it its number. Forgets old ones when there are too many.
    pub(crate) fn push(&mut self, mut event: JobEvent) {
        event.number = 1 + self.events.last().map_or(0, |last| last.number);
        shorten(&mut event.text, TEXT_BYTES_MAX);
        event.failure.iter_mut().for_each(shorten_chain);
        let events = Arc::make_mut(&mut self.events);
        events.push(event);
        let mut size: usize = events.iter().map(JobEvent::encoded_len).sum();
        if size <= TIMELINE_BYTES_MAX {
            return;
        }
        let mut kinds = BTreeSet::new();
        let newest = events.iter().rev().filter(|event| kinds.insert(event.kind.as_str()));
        let newest: BTreeSet<u64> = newest.map(|event| event.number).collect();
        events.retain(|event| {
            let is_kept = size <= TIMELINE_BYTES_KEPT || newest.contains(&event.number);
            size -= if is_kept { 0 } else { event.encoded_len() };
            is_kept
        });
    }

    /// The newest event of a kind.
    pub(crate) fn newest(&self, kind: EventKind) -> Option<&JobEvent> {
        self.events.iter().rev().find(|event| event.kind == kind.word())
    }

    /// Whether something has begun and not ended: the newest event of `begins` is newer than that of `ends`.
    pub(crate) fn is_open(&self, begins: EventKind, ends: EventKind) -> bool {
        let number = |kind| self.newest(kind).map(|event| event.number);
        number(begins) > number(ends)
    }

    /// The event that told of late output, while that still waits.
    pub(crate) fn output_delay(&self) -> Option<&JobEvent> {
        let is_open = |ends| self.is_open(EventKind::PublicationDelayed, ends);
        // The fencing of the sinks has no checkpoint, and is over before the tasks run.
        self.newest(EventKind::PublicationDelayed).filter(|delay| {
            is_open(EventKind::PublicationResumed) && (delay.checkpoint_id > 0 || is_open(EventKind::Running))
        })
    }

    /// The path of the last savepoint.
    pub(crate) fn last_savepoint(&self) -> Option<&str> {
        self.newest(EventKind::Savepoint)?.savepoint()
    }

    /// The failure that led to the last restart.
    pub(crate) fn restart_cause(&self) -> Option<&Failure> {
        self.newest(EventKind::Restarting)?.failure.as_ref()
    }

    /// The failure for which the job was given up.
    pub(crate) fn final_failure(&self) -> Option<&Failure> {
        self.newest(EventKind::GivesUp)?.failure.as_ref()
    }

    /// The events after this one, for clients: all of them if it is not there. A master that panics may have
    /// told events that were never written, and the next one gives their numbers to others.
    pub(crate) fn after(&self, known: Option<&JobEvent>) -> JobTimeline {
        let last = self.events.last().map_or(0, |last| last.number);
        let known = known.and_then(|known| self.events.iter().rposition(|event| event == known));
        JobTimeline {
            events: self.events[known.map_or(0, |at| at + 1)..].to_vec(),
            forgotten_count: last - self.events.len() as u64,
        }
    }
}

/// Cuts a text to so many bytes.
pub(crate) fn shorten(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max.saturating_sub(3)));
        text.push_str("...");
    }
}

fn shorten_chain(failure: &mut Failure) {
    let mut room = CHAIN_BYTES_MAX;
    for link in &mut failure.chain {
        shorten(link, room);
        room = room.saturating_sub(link.len());
    }
    failure.chain.retain(|link| !link.is_empty() && link != "...");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ALL: [EventKind; 4] =
        [EventKind::Submitted, EventKind::Restarting, EventKind::Running, EventKind::CheckpointsFailing];

    fn size(timeline: &Timeline) -> usize {
        timeline.events().iter().map(JobEvent::encoded_len).sum()
    }

    #[test]
    fn path_of_a_savepoint_outlives_the_cut_of_its_sentence() {
        let path = "/long".repeat(TEXT_BYTES_MAX);
        let completed = event(EventKind::Savepoint, format!("it is complete: {path}"));
        let mut timeline = Timeline::default();
        timeline.push(JobEvent { savepoint_path: path.clone(), ..completed });
        assert_eq!(timeline.last_savepoint(), Some(path.as_str()));
    }

    #[test]
    fn oldest_are_forgotten_but_what_explains_the_present_stays() {
        let mut timeline = Timeline::default();
        timeline.push(event(EventKind::Submitted, "by alice"));
        timeline.push(event(EventKind::CheckpointsFailing, "no bucket"));
        for restart in 0..2000 {
            let failure = Failure { code: format!("code-{restart}"), ..Failure::default() };
            timeline.push(JobEvent { failure: Some(failure), ..event(EventKind::Restarting, "again") });
            timeline.push(event(EventKind::Running, "all 4 tasks"));
        }
        assert!(size(&timeline) <= TIMELINE_BYTES_MAX);
        let events = timeline.events();
        assert_eq!([&events[0].text, &events[1].text], ["by alice", "no bucket"]);
        assert!(timeline.is_open(EventKind::CheckpointsFailing, EventKind::CheckpointsBack));
        assert_eq!(timeline.restart_cause().map(|cause| cause.code.as_str()), Some("code-1999"));
        let shown = timeline.after(None);
        assert_eq!(shown.forgotten_count + shown.events.len() as u64, 4002);
        assert_eq!(timeline.after(events.iter().nth_back(2)).events, events[events.len() - 2..]);
        assert_eq!(events.last().map(|event| event.number), Some(4002));
        timeline.push(event(EventKind::CheckpointsBack, "after a month"));
        assert!(!timeline.is_open(EventKind::CheckpointsFailing, EventKind::CheckpointsBack));
    }

    #[test]
    fn who_knows_events_that_were_never_written_hears_all_others() {
        let mut durable = Timeline::default();
        durable.push(event(EventKind::Submitted, "by alice"));
        let mut lost = durable.clone();
        lost.push(event(EventKind::Ordered, "a savepoint"));
        let known = lost.events().last();
        assert_eq!(durable.after(known).events, durable.events());
        durable.push(event(EventKind::CoordinatorFailure, "a mistake"));
        assert_eq!(durable.after(known).events, durable.events(), "its number is that of the lost one");
        assert_eq!(durable.after(durable.events().last()).events, []);
    }

    #[test]
    fn long_texts_are_cut_between_letters() {
        let mut timeline = Timeline::default();
        let failure =
            Failure { chain: vec!["ä".repeat(3000), "b".repeat(9), "c".to_owned()], ..Failure::default() };
        timeline.push(JobEvent { failure: Some(failure), ..event(EventKind::Failure, "ü".repeat(500)) });
        let one = &timeline.events()[0];
        assert!(one.text.ends_with("ü...") && one.text.len() <= TEXT_BYTES_MAX);
        let chain = &one.failure.as_ref().expect("a failure").chain;
        assert!(chain.len() == 1 && chain[0].ends_with("ä...") && chain[0].len() <= CHAIN_BYTES_MAX);
    }

    proptest! {
        #[test]
        fn newest_of_each_kind_stays_and_the_order_too(
            told in prop::collection::vec((0..4usize, 0..900usize), 1..200),
        ) {
            let mut timeline = Timeline::default();
            for (kind, length) in &told {
                timeline.push(event(ALL[*kind], "x".repeat(*length)));
            }
            let events = timeline.events();
            prop_assert!(events.is_sorted_by(|one, next| one.number < next.number));
            prop_assert!(size(&timeline) <= TIMELINE_BYTES_MAX);
            for kind in ALL {
                let last = told.iter().rposition(|(told, _)| ALL[*told] == kind);
                let newest = timeline.newest(kind).map(|event| event.number);
                prop_assert_eq!(newest, last.map(|at| at as u64 + 1));
            }
            let all: usize = told.iter().map(|(_, length)| length.min(&TEXT_BYTES_MAX) + 40).sum();
            let is_needed = all > TIMELINE_BYTES_MAX;
            prop_assert!(is_needed || events.len() == told.len(), "nothing is forgotten without need");
        }
    }
}
