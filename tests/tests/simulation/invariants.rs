//! What must hold in every run. The models of the outside systems and the event log report here what they
//! see, so that a run ends where it goes wrong, and not when its output is compared. The user checks the rest
//! at the end.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use weir_checkpoint::{Manifest, OperatorState};
use weir_connector_api::{CommitContext, CommittedCut, SinkContext};
use weir_core::{
    CheckpointId, EventTime, FencingToken, Incarnation, JobId, KeyGroup, OperatorUid, SubtaskIndex,
};

use crate::golden::{KEYED, WHOLE};
use crate::meter;
use crate::world::{Host, World, world};

/// See `docs/internals/design/simulation.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invariant {
    ExactOutput,
    NothingTwice,
    PublishedStaysKnown,
    WatermarksNeverBack,
    CheckpointIdsNeverBack,
    OneLeaderPerTerm,
    OneWriterPerSubtask,
    OneRevisionAtOnce,
    NoOrphans,
    NeededObjectsStay,
    EndsAsOrdered,
    OrdersTakeEffect,
    OneJobPerSubmission,
    Liveness,
    NoProcessFails,
    Repeatable,
}

/// A broken invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    pub invariant: Invariant,
    pub details: String,
}

/// The result of something that checks invariants.
pub type Checked<T = ()> = Result<T, Violation>;

impl Invariant {
    /// It is broken.
    pub fn broken(self, details: impl Into<String>) -> Violation {
        Violation { invariant: self, details: details.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.details)
    }
}

/// What the invariants remember.
#[derive(Default)]
pub struct Seen {
    /// The leader of each term.
    pub leaders: BTreeMap<u64, Host>,
    /// Sink subtasks that are open.
    pub writers: Vec<Writer>,
    /// The newest attempt of each job, and the parallelism of its sinks.
    pub parallelisms: BTreeMap<JobId, (FencingToken, u32)>,
    /// When the publication of the newest cut of each job began.
    pub published_at: BTreeMap<JobId, Duration>,
    /// When the publication of the end of a job first began.
    pub end_published_at: Option<Duration>,
    manifests: BTreeMap<(Incarnation, CheckpointId), Manifest>,
    /// The newest checkpoint whose output somebody was told to publish.
    committed: BTreeMap<Incarnation, CheckpointId>,
    /// What the present leader has told the sinks.
    told: PublishedBySink,
    /// The same when each manifest was sent. The commit of its checkpoint makes that durable.
    told_before: BTreeMap<(Incarnation, CheckpointId), PublishedBySink>,
}

/// The newest checkpoint that each sink was told to have published.
type PublishedBySink = BTreeMap<(Incarnation, OperatorUid), CheckpointId>;

/// A sink subtask in one attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Writer {
    pub host: Host,
    subtask: (JobId, OperatorUid, SubtaskIndex),
    token: FencingToken,
}

/// A writer that is open until this is dropped.
pub struct OpenWriter(Writer);

impl OpenWriter {
    /// A subtask has ended before it runs again, unless its process is paused or just wakes: that cannot
    /// have noticed that its lease is over. Other subtasks may run on.
    pub fn new(context: &SinkContext) -> Self {
        world(|world| {
            let subtask = (context.job, context.uid.clone(), context.subtask);
            let own = Writer { host: world.host(), subtask, token: context.token };
            let sleeps = |host| world.paused.contains(host) || world.was_paused.contains(host);
            let is_rival = |other: &Writer| other.subtask.0 != context.job && !sleeps(other.host);
            let has_rival = world.upgrades.is_some() && world.seen.writers.iter().any(is_rival);
            let runs = |other: &&Writer| other.subtask == own.subtask && !sleeps(other.host);
            if let Some(older) = world.seen.writers.iter().filter(runs).find(|other| other.token < own.token)
            {
                world.violate(Invariant::OneWriterPerSubtask, format!("{own:?} begins beside {older:?}"));
            }
            if has_rival {
                world.violate(Invariant::OneRevisionAtOnce, format!("{own:?} begins beside another run"));
            }
            if context.uid.as_str() != WHOLE {
                let newest = world.seen.parallelisms.entry(context.job).or_default();
                *newest = (context.token, context.parallelism).max(*newest);
            }
            world.seen.writers.push(own.clone());
            OpenWriter(own)
        })
    }
}

impl Drop for OpenWriter {
    fn drop(&mut self) {
        world(|world| world.seen.writers.retain(|writer| *writer != self.0));
    }
}

impl World {
    /// The present host begins to lead.
    pub fn leads(&mut self, term: u64) {
        let host = self.host();
        self.seen.told.clear();
        if let Some(other) = self.seen.leaders.insert(term, host).filter(|other| *other != host) {
            self.violate(Invariant::OneLeaderPerTerm, format!("{other} and {host} lead in term {term}"));
        }
    }

    /// A manifest is sent to the store. Its id is new, and greater than those of all earlier attempts.
    pub fn manifest_sent(&mut self, new: Manifest) {
        let id = new.checkpoint;
        let may_be_graft = self.upgrades.as_ref().is_some_and(|upgrades| upgrades.has_builds);
        let is_ahead = |old: &&Manifest| {
            let is_later = old.checkpoint > id && old.attempt < new.attempt;
            old.incarnation == new.incarnation
                && (is_later || old.checkpoint == id && **old != new && !may_be_graft)
        };
        if let Some(old) = self.seen.manifests.values().find(is_ahead) {
            let details = format!("checkpoint {id} is taken after checkpoint {}", old.checkpoint);
            self.violate(Invariant::CheckpointIdsNeverBack, details);
        }
        for operator in new.operators.iter().filter(|operator| KEYED.contains(&operator.uid.as_str())) {
            let subtasks = &operator.subtasks;
            if !new.is_unaligned() && subtasks.iter().any(|one| one.watermark_in != subtasks[0].watermark_in)
            {
                self.count("check: subtasks have different watermarks at an aligned barrier", "");
            }
            if subtasks.iter().any(|one| !one.ahead.is_empty()) {
                self.count("check: key groups of one subtask have different watermarks", "");
            }
        }
        self.seen.told_before.entry((new.incarnation, id)).or_insert_with(|| self.seen.told.clone());
        self.seen.manifests.insert((new.incarnation, id), new);
    }

    /// A sink is ordered to publish a cut. The order knows of all that the sink had published before that cut
    /// was committed, or a sink without markers would write old values again.
    pub fn ordered_to_publish(&mut self, context: &CommitContext, cut: &CommittedCut) {
        // Other scenarios let a master panic, which forgets as a new leader does, but unseen.
        if self.broker.slowness.is_none() || cut.incarnation != context.incarnation {
            return;
        }
        let sink = (context.incarnation, context.sink.clone());
        let told_before = self.seen.told_before.get(&(cut.incarnation, cut.checkpoint));
        let known = told_before.and_then(|told| told.get(&sink)).copied();
        if let Some(known) = known.filter(|known| *known > context.published) {
            let CommitContext { sink, published, .. } = context;
            let details = format!("'{sink}' has published checkpoint {known}, and is told {published}");
            self.violate(Invariant::PublishedStaysKnown, details);
        }
        self.seen.told.insert(sink, context.published);
    }

    /// A cut is being published, so it is committed. No watermark is behind that of the cut before.
    pub fn committed(&mut self, job: JobId, cut: &CommittedCut) {
        let newest = self.seen.committed.entry(cut.incarnation).or_default();
        if cut.checkpoint <= *newest {
            return;
        }
        let ids = [std::mem::replace(newest, cut.checkpoint), cut.checkpoint];
        self.seen.published_at.insert(job, self.now);
        meter::uncounted(|| match self.seen.manifests.get(&(cut.incarnation, cut.checkpoint)).cloned() {
            Some(manifest) => self.objects_committed(&manifest),
            // The end of a job has no manifest in the store.
            None => _ = self.seen.end_published_at.get_or_insert(self.now),
        });
        let [Some(old), Some(new)] = ids.map(|id| self.seen.manifests.get(&(cut.incarnation, id))) else {
            return;
        };
        let key_group_count = old.key_group_count;
        let back = old.operators.iter().find_map(|old| {
            let new = new.operators.iter().find(|new| new.uid == old.uid)?;
            let mut groups = (0..key_group_count).map(|group| {
                Some((
                    group,
                    watermark(old, group, key_group_count)?,
                    watermark(new, group, key_group_count)?,
                ))
            });
            let (group, from, to) = groups.find_map(|times| times.filter(|(_, from, to)| to < from))?;
            Some(format!("key group {group} of '{}' goes from {from:?} to {to:?} between {ids:?}", old.uid))
        });
        if let Some(details) = back {
            self.violate(Invariant::WatermarksNeverBack, details);
        }
    }
}

/// The watermark of a key group, in the subtask that has it. Operators without keys may get any rows after a
/// restore, so theirs is the least of all subtasks. `None` at the end of the input, which is no time.
fn watermark(operator: &OperatorState, group: u32, count: u32) -> Option<EventTime> {
    let watermark = if KEYED.contains(&operator.uid.as_str()) {
        let owner = KeyGroup(group as u16).subtask(operator.parallelism, count);
        Some(operator.subtasks[owner as usize].watermark_of(group))
    } else {
        operator.subtasks.iter().map(|subtask| subtask.watermark_out).min()
    };
    watermark.filter(|time| *time < EventTime::MAX)
}
