//! The state machine together with what is durable, in a small world: two sinks, a disk whose answers get
//! lost, users who stop and cancel, tasks and sinks that fail, a coordinator that dies between any two steps.
//! However it goes, when the world has calmed down nothing that was promised is lost.

use std::collections::BTreeSet;

use bytes::Bytes;
use weir_checkpoint::Incarnation;
use weir_core::{AttemptNumber, CheckpointId, FencingToken, JobId};

use super::*;
use crate::meta::command::{Command, apply, metadata_after_end};
use crate::meta::{AcceptedOrder, JobMeta, PlacedAttempt};
use crate::worker_link::Drain;

/// What the world does next.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Turn {
    /// What the job waits for comes about.
    GoOn,
    /// A write returns without an answer: it has reached the disk, or not.
    WriteIsLost {
        is_kept: bool,
    },
    Cancel,
    /// A user gives up what is committed at the end and not visible.
    Abandon,
    Stop,
    Suspend,
    /// A task fails, or a sink cannot be published.
    Fail,
    /// The coordinator dies; workers stop what nobody looks after.
    Crash,
    /// The coordinator dies, and the next one finds its tasks in time.
    Succeed,
    /// The master panics; its tasks run on.
    Panic,
}

fn turn() -> impl Strategy<Value = Turn> {
    prop_oneof![
        20 => Just(Turn::GoOn),
        1 => any::<bool>().prop_map(|is_kept| Turn::WriteIsLost { is_kept }),
        1 => Just(Turn::Cancel),
        1 => Just(Turn::Abandon),
        1 => Just(Turn::Stop),
        1 => Just(Turn::Suspend),
        2 => Just(Turn::Fail),
        1 => Just(Turn::Crash),
        2 => Just(Turn::Succeed),
        1 => Just(Turn::Panic),
    ]
}

const SINKS: usize = 2;

struct World {
    job: Lifecycle,
    next: JobMeta,
    /// What the disk holds.
    kept: Option<JobMeta>,
    /// The attempt whose tasks run.
    running: Option<u32>,
    /// Sinks whose output of the end is visible.
    visible: BTreeSet<usize>,
    /// Sinks whose output of the end was prepared by the last attempt and is hidden.
    hidden: BTreeSet<usize>,
    /// Orders that users were told are accepted.
    accepted: Option<AcceptedOrder>,
    /// Whether an end was ever known to be durable.
    had_end: bool,
    /// Whether a user has given the output of the end up.
    is_abandoned: bool,
    last: JobState,
}

impl World {
    fn new(attempts: u32) -> Self {
        let submitted = JobMeta::new(JobId(1), Bytes::new(), Incarnation(1), 0);
        let next = apply(None, Command::Submitted(Box::new(submitted))).expect("it is submitted");
        let mut world = World {
            job: new_job(attempts),
            kept: Some(next.clone()),
            next,
            running: None,
            visible: BTreeSet::new(),
            hidden: BTreeSet::new(),
            accepted: None,
            had_end: false,
            is_abandoned: false,
            last: JobState::Initializing,
        };
        world.tell(Event::Begun);
        world
    }

    fn record(&mut self, command: Command) {
        self.next = apply(Some(self.next.clone()), command).expect("it lives");
    }

    /// A write that returns: whatever is told to anyone is on the disk.
    fn write(&mut self) {
        self.kept = Some(self.next.clone());
        self.accepted = self.next.accepted;
        self.had_end |= self.next.end.is_some();
    }

    fn tell(&mut self, event: Event) -> bool {
        let reaction = self.job.on(event, AT_ZERO);
        self.last = self.job.state();
        for action in reaction.actions {
            match action {
                Action::Deploy => {
                    assert_eq!(self.running, None, "two attempts run at once");
                    self.running = Some(self.next.attempt);
                }
                Action::ReleaseSlots if self.last == JobState::Suspended => {}
                Action::ReleaseSlots
                    if self.job.stage() != Stage::Committing && self.next.placed.is_some() =>
                {
                    assert_eq!(self.running, None, "slots are given back while tasks run");
                    self.record(Command::AttemptEnded);
                }
                Action::CommitEnd => {
                    self.job.end_is_recorded();
                    self.record(Command::EndCommitted { manifest: Bytes::from_static(b"end") });
                }
                _ => {}
            }
        }
        reaction.is_accepted
    }

    fn hear(&mut self, event: Event) {
        self.tell(event);
    }

    fn take(&mut self, turn: Turn) {
        match turn {
            Turn::GoOn => self.go_on(),
            Turn::WriteIsLost { is_kept } if is_kept => self.kept = Some(self.next.clone()),
            Turn::WriteIsLost { .. } => {}
            Turn::Cancel => {
                if self.tell(Event::CancelRequested) {
                    self.record(Command::OrderAccepted(AcceptedOrder::Cancel));
                    self.write();
                }
            }
            Turn::Abandon if self.kept.as_ref().is_some_and(|kept| kept.end.is_some()) => {
                // One that has failed is brought back first.
                if self.job.stage() == Stage::Over {
                    self.go_on();
                }
                if self.kept.is_some() && self.next.end.is_some() && self.job.stage() != Stage::Committing {
                    self.record(Command::EndAbandoned);
                    self.write();
                    (self.had_end, self.is_abandoned) = (false, true);
                    self.tell(Event::EndAbandoned);
                }
            }
            Turn::Abandon => {}
            Turn::Stop if self.job.stage() == Stage::Running => {
                self.record(Command::OrderAccepted(AcceptedOrder::Stop(Drain::Yes)));
                self.write();
            }
            Turn::Stop => {}
            Turn::Suspend => self.hear(Event::SuspendRequested),
            Turn::Fail => match self.job.stage() {
                // While the end is written, an earlier cut may turn out not to be publishable.
                Stage::Committing | Stage::Publishing => self.hear(Event::PublishFailed(failure("sink-io"))),
                _ => self.hear(Event::Broken(failure("broken"))),
            },
            Turn::Crash => {
                self.running = None;
                self.begin_again();
            }
            Turn::Succeed => self.succeed(),
            Turn::Panic => self.begin_again(),
        }
    }

    /// Another coordinator, which adopts the running tasks.
    fn succeed(&mut self) {
        let Some(kept) = self.kept.clone() else { return };
        if self.running.is_none() || kept.placed.is_none() {
            return self.take(Turn::Crash);
        }
        self.job = Lifecycle::new(StartReason::Recovered, Restarts::new(RestartStrategy::None));
        self.next = kept;
        if self.next.accepted == Some(AcceptedOrder::Cancel) {
            self.tell(Event::CancelRequested);
        }
        self.tell(Event::Adopted { running: placement(), finished: BTreeMap::new() });
    }

    /// Another master, with nothing but what the disk holds.
    fn begin_again(&mut self) {
        let Some(kept) = self.kept.clone() else { return };
        let start_reason =
            if kept.end.is_some() { StartReason::EndCommitted } else { StartReason::Recovered };
        self.next = kept;
        self.job = Lifecycle::new(start_reason, Restarts::new(RestartStrategy::None));
        match self.running {
            Some(_) => self.tell(Event::FoundRunning(placement())),
            None => self.tell(Event::Begun),
        };
        if self.next.accepted == Some(AcceptedOrder::Cancel) {
            self.tell(Event::CancelRequested);
        }
    }

    fn go_on(&mut self) {
        match self.job.stage() {
            Stage::Accepted => {}
            Stage::Recovering => self.recover(),
            Stage::WaitingForSlots => {
                let placed = PlacedAttempt {
                    token: FencingToken { term: 1, attempt: AttemptNumber(self.next.attempt) },
                    graph: None,
                    restored: CheckpointId(0),
                    placement: placement(),
                    addresses: BTreeMap::new(),
                    splits: Bytes::new(),
                    finished: BTreeMap::new(),
                    is_ending: false,
                    restarted: Default::default(),
                };
                self.record(Command::Placed(placed));
                self.write();
                self.tell(Event::Placed(placement()));
            }
            Stage::Republishing => self.hear(Event::Republished),
            Stage::Deploying => self.report(TaskState::Initializing),
            Stage::Starting => self.report(TaskState::Running),
            Stage::Running => {
                self.hidden = (0..SINKS).collect();
                self.running = None;
                self.report(TaskState::Finished);
            }
            Stage::Committing => {
                self.write();
                self.tell(Event::EndCommitted);
            }
            Stage::Publishing => {
                if let Some(sink) = self.hidden.pop_first() {
                    self.visible.insert(sink);
                }
                if self.hidden.is_empty() {
                    self.tell(Event::Published);
                }
            }
            Stage::Stopping => {
                self.running = None;
                self.report(TaskState::Canceled);
            }
            Stage::BackingOff => self.hear(Event::Expired(failure(""))),
            Stage::Discarding => {
                self.hidden.clear();
                self.tell(Event::Discarded);
            }
            Stage::Over => {
                self.kept = metadata_after_end(self.next.clone(), self.last);
                if self.kept.is_some() {
                    self.begin_again();
                }
            }
        }
    }

    fn recover(&mut self) {
        if self.job.has_earlier_attempts() {
            if self.next.placed.is_some() {
                self.record(Command::AttemptEnded);
            }
            self.record(Command::AttemptBegun { attempt: self.next.attempt + 1, graph: None });
            self.write();
        }
        match self.next.end {
            Some(_) => self.tell(Event::EndFound),
            None => {
                self.hidden.clear();
                self.tell(Event::StateFound(tasks()))
            }
        };
    }

    fn report(&mut self, state: TaskState) {
        reports(state).into_iter().for_each(|report| self.hear(report));
    }
}

proptest! {
    #![proptest_config(weir_testkit::cases(2000))]

    /// Carries a8 of the failure list: the final output is committed whole or not at all, whatever comes.
    #[test]
    fn a8_nothing_promised_is_lost_whatever_comes(
        turns in prop::collection::vec(turn(), 0..120),
        attempts in 0..4u32,
    ) {
        let mut world = World::new(attempts);
        for turn in turns {
            world.take(turn);
            if world.had_end {
                prop_assert_eq!(
                    world.visible.len() + world.hidden.len(),
                    SINKS,
                    "a durable end is never discarded"
                );
            } else if !world.is_abandoned {
                prop_assert!(world.visible.is_empty(), "nothing is visible before the end is durable");
            }
        }
        // The world calms down.
        for _ in 0..60 {
            world.take(Turn::GoOn);
        }
        prop_assert_eq!(world.kept.as_ref(), None, "it comes to its end");
        let is_canceled = world.accepted == Some(AcceptedOrder::Cancel);
        prop_assert!(
            !is_canceled || world.last == JobState::Canceled,
            "a cancel that was accepted is lost: {:?}",
            world.last
        );
        prop_assert!(
            !world.had_end || world.last == JobState::Finished,
            "{:?} with a durable end",
            world.last
        );
        let is_whole = world.visible.len() == if world.last == JobState::Finished { SINKS } else { 0 };
        prop_assert!(is_whole || world.is_abandoned, "{} sinks are visible", world.visible.len());
    }
}
