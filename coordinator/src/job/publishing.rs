//! The output of a job on its way to the sinks. Committed output is published through the outbox. At the end
//! of the job, all other output is discarded. Pure: the master sends the orders.
//!
//! Discarding begins once and never ends. From then on every order and every answer belongs to it.

use std::collections::{BTreeMap, BTreeSet};

use weir_checkpoint::{Manifest, SubtaskState};
use weir_connector_api::target::TARGET_TABLE;
use weir_core::{OperatorUid, WorkerId};
use weir_proto::v1;

use super::checkpointing::CheckpointPhase;
use super::counters::RECORDS_IN;
use super::outbox::{CommittedOutput, END, Outbox, OutboxStep, SinkProgress};
use super::plans::Plans;
use super::publication::{Publication, PublicationStep};
use crate::checkpoint::complete::{UncommittedOutput, committables, cut_of, distinct};

/// What the answer of a worker leads to.
pub(super) enum PublishingStep {
    Publish(OutboxStep),
    Discard(PublicationStep),
}

#[derive(Default)]
pub(super) struct Publishing {
    outbox: Outbox,
    /// Output of failed checkpoints. It is discarded if the job ends without another commit.
    uncommitted: UncommittedOutput,
    discards: Option<Publication>,
}

impl Publishing {
    pub(super) fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Queues the output of a committed manifest as the cut `checkpoint`.
    pub(super) fn push(&mut self, checkpoint: u64, manifest: Option<&Manifest>, job: &Plans) {
        self.push_also_to(Vec::new(), checkpoint, manifest, job);
    }

    /// The same for the manifest that an attempt restores, which some sinks check even without output, if
    /// they have ever had rows.
    pub(super) fn push_restored(&mut self, checkpoint: u64, manifest: Option<&Manifest>, job: &Plans) {
        let sinks = manifest.map(|manifest| checking_sinks(manifest, job));
        self.push_also_to(sinks.unwrap_or_default(), checkpoint, manifest, job);
    }

    /// Queues a restored cut that is published, without output, for the sinks whose state does not identify
    /// their table, as in an earlier release. Only their markers can show that it was replaced.
    pub(super) fn push_published(&mut self, manifest: &Manifest, job: &Plans) {
        let mut sinks = checking_sinks(manifest, job);
        sinks.retain(|sink| {
            saved(manifest, sink).iter().flat_map(|of| &of.tables).all(|of| of.name != TARGET_TABLE)
        });
        if !sinks.is_empty() {
            let by_sink = sinks.into_iter().map(|sink| (sink, Vec::new())).collect();
            let output = CommittedOutput { cut: cut_of(manifest), by_sink, ..CommittedOutput::default() };
            self.outbox.push(manifest.checkpoint.0, output);
        }
    }

    fn push_also_to(
        &mut self,
        sinks: Vec<OperatorUid>,
        checkpoint: u64,
        manifest: Option<&Manifest>,
        job: &Plans,
    ) {
        let output = manifest.map(|manifest| {
            let mut by_sink = committables(manifest);
            let with_slots = BTreeSet::from_iter(job.sinks_with_slots().map(|(sink, _)| sink));
            for sink in with_slots.iter().cloned().chain(sinks) {
                by_sink.entry(sink).or_default();
            }
            CommittedOutput { cut: cut_of(manifest), by_sink, with_slots, shared_queues: job.shared_queues() }
        });
        self.outbox.push(checkpoint, output.unwrap_or_default());
    }

    /// Fences the sink slots against older attempts before anything else is published.
    pub(super) fn fence(&mut self, job: &Plans) {
        self.outbox.fence(job.sinks_with_slots().map(|(sink, _)| sink).collect());
    }

    /// See [`Outbox::begin`].
    pub(super) fn begin_cut(&mut self) -> Result<Vec<OperatorUid>, u64> {
        self.outbox.begin()
    }

    /// See [`Outbox::take_published`].
    pub(super) fn take_published(&mut self) -> BTreeMap<OperatorUid, SinkProgress> {
        self.outbox.take_published()
    }

    /// Empties the outbox. The attempt adds the output of the checkpoint that it restores.
    pub(super) fn attempt_begins(&mut self) {
        self.outbox.clear();
    }

    /// Empties the outbox for good. The sweep at the end of the job removes that output.
    pub(super) fn withdraw(&mut self) {
        self.outbox.clear();
    }

    pub(super) fn no_attempt_follows(&mut self) {
        self.outbox.no_attempt_follows();
    }

    /// Remembers the output that tasks have prepared for a checkpoint which failed in this phase.
    pub(super) fn checkpoint_failed(&mut self, phase: &CheckpointPhase) {
        use CheckpointPhase::{Committing, Gathering, Pinning, Storing};
        match phase {
            Gathering(pending) => {
                let operators = pending.answers().values().flat_map(|answer| &answer.state.operators);
                self.uncommitted.failed(operators.map(|operator| (&operator.uid, &operator.state)));
            }
            Pinning(manifest) | Storing(manifest) | Committing(manifest) => {
                let operators = manifest.operators.iter();
                let subtasks = operators
                    .flat_map(|operator| operator.subtasks.iter().map(|state| (&operator.uid, state)));
                self.uncommitted.failed(subtasks);
            }
        }
    }

    /// The output of failed checkpoints, which is forgotten here.
    pub(super) fn take_uncommitted(&mut self) -> Vec<v1::Committable> {
        self.uncommitted.take()
    }

    pub(super) fn forget_uncommitted(&mut self) {
        self.uncommitted.clear();
    }

    /// Begins to discard this output, and to sweep these sinks. Returns the sinks to send, in order.
    pub(super) fn begin_discard(
        &mut self,
        output: Vec<v1::Committable>,
        swept: Vec<OperatorUid>,
    ) -> Vec<OperatorUid> {
        let discards = self.discards.get_or_insert_with(Publication::removal);
        discards.add_output(distinct(output));
        swept.into_iter().for_each(|sink| discards.add_sink(sink));
        discards.begin()
    }

    pub(super) fn is_discarding(&self) -> bool {
        self.discards.is_some()
    }

    /// Sinks that have not answered the order to discard.
    pub(super) fn undiscarded(&self) -> Vec<String> {
        self.discards.as_ref().map(Publication::unanswered).unwrap_or_default()
    }

    /// The cut and the output of the order that is to be sent for a sink, if there is one.
    pub(super) fn owed(&self, sink: &OperatorUid) -> Option<(u64, Vec<v1::Committable>)> {
        match &self.discards {
            Some(discards) => discards.is_owed(sink).then(|| (END, discards.committables(sink))),
            None => self.outbox.owed(sink),
        }
    }

    /// Remembers which worker gets the order for a sink; returns the id of the order.
    pub(super) fn sent(&mut self, sink: &OperatorUid, worker: WorkerId) -> u64 {
        match &mut self.discards {
            Some(discards) => discards.sent(sink, worker),
            None => self.outbox.sent(sink, worker),
        }
    }

    /// A worker has answered the order for a sink of a cut. A cut that has failed is sent again.
    pub(super) fn answered(
        &mut self,
        checkpoint: u64,
        sink: &OperatorUid,
        asked: (&WorkerId, u64),
        failure: Option<v1::Failure>,
    ) -> PublishingStep {
        match &mut self.discards {
            Some(discards) if checkpoint == END => {
                PublishingStep::Discard(discards.answered(sink, asked, failure))
            }
            Some(_) => {
                // A late answer to an order to publish. Its id says nothing: each cut counts its own orders.
                tracing::debug!(%sink, "ignored a stale answer");
                PublishingStep::Publish(OutboxStep::Ignore)
            }
            None => {
                let step = self.outbox.answered(checkpoint, sink, asked, failure);
                if matches!(step, OutboxStep::Failed(_)) {
                    self.outbox.again();
                }
                PublishingStep::Publish(step)
            }
        }
    }

    /// A worker is lost: returns the sinks whose orders must go to another one.
    pub(super) fn worker_lost(&mut self, worker: &WorkerId) -> BTreeSet<OperatorUid> {
        let discarded = self.discards.iter_mut().flat_map(|discards| discards.worker_lost(worker));
        self.outbox.worker_lost(worker).into_iter().chain(discarded).collect()
    }
}

/// The sinks that check a restored cut, and have had rows before it.
fn checking_sinks(manifest: &Manifest, job: &Plans) -> Vec<OperatorUid> {
    let sinks = job.sinks_where(|rules| rules.checks_restored_cut);
    let had_rows = |of: &SubtaskState| of.counters.get(RECORDS_IN).is_some_and(|rows| *rows > 0);
    sinks.filter(|sink| saved(manifest, sink).iter().any(had_rows)).collect()
}

fn saved<'a>(manifest: &'a Manifest, sink: &OperatorUid) -> &'a [SubtaskState] {
    manifest.operators.iter().find(|of| of.uid == *sink).map(|of| of.subtasks.as_slice()).unwrap_or_default()
}

/// The reply to a user who gives up this output.
pub(super) fn abandoned(by_sink: &BTreeMap<OperatorUid, Vec<v1::Committable>>) -> Vec<v1::AbandonedOutput> {
    let count = |output: &Vec<v1::Committable>| u32::try_from(output.len()).unwrap_or(u32::MAX);
    let of_sink = |(sink, output): (&OperatorUid, &Vec<v1::Committable>)| v1::AbandonedOutput {
        operator: sink.0.clone(),
        committable_count: count(output),
    };
    by_sink.iter().map(of_sink).collect()
}
