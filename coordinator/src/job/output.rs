//! Publishes committed output, cut after cut, through the outbox. When the job ends for good, discards the
//! output that is not committed. Part of the master.
//!
//! Sinks with hidden output are swept at every end. A job that finishes first writes down that all is
//! published: they keep notes for the case that a cut is repeated, and those go with the sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_checkpoint::{CheckpointError, Manifest};
use weir_core::error::report;
use weir_core::{Backoff, OperatorUid, WorkerId};
use weir_graph::plan::PlannedRole;
use weir_proto::v1;

use super::failure;
use super::lifecycle::{Event, Stage};
use super::master::{BackgroundResult, Master};
use super::orders::Reply;
use super::outbox::{CommittedOutput, END, FENCE, OutboxStep};
use super::publication::PublicationStep;
use super::state::{JobState, TaskKey};
use crate::checkpoint::complete::{committables, cut_of, distinct, wire_output};
use crate::meta::command::Command;
use crate::pins::held;

/// Pauses before a sink is published again.
const PUBLISH_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(10));

impl Master {
    /// Fences the sinks against older attempts, then publishes the output of the restored checkpoint. No task
    /// is deployed before that.
    pub(super) fn republish(&mut self) {
        let sinks = self.sinks_with_slots().map(|(sink, _)| sink).collect();
        self.outbox.fence(sinks);
        self.drain_outbox();
    }

    /// The sinks that publish through sink slots, and how many each has.
    pub(super) fn sinks_with_slots(&self) -> impl Iterator<Item = (OperatorUid, u32)> + '_ {
        let operators = self.job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        operators.filter(|operator| operator.role == PlannedRole::Sink).filter_map(|sink| {
            let factory = self.context.registry.sink(&sink.kind)?;
            Some((sink.uid.clone(), factory.slots(&sink.settings)?))
        })
    }

    /// What a manifest commits.
    pub(super) fn output_of(&self, manifest: &Manifest) -> CommittedOutput {
        let mut by_sink = committables(manifest);
        for (sink, _) in self.sinks_with_slots() {
            by_sink.entry(sink).or_default();
        }
        CommittedOutput { cut: cut_of(manifest), by_sink }
    }

    /// The end is durable: publishes the final output, after all earlier cuts.
    pub(super) fn publish_end(&mut self) {
        let output = match self.end_manifest() {
            Ok(Some(end)) if end.checkpoint <= self.ledger.durable().published => return self.drain_outbox(),
            Ok(end) => end.map(|end| self.output_of(&end)).unwrap_or_default(),
            Err(error) => {
                let now = self.wall_unix_us();
                let failure = failure::of_coordinator(error.code(), error.domain(), report(&error), now);
                return self.happened(Event::PublishFailed(failure));
            }
        };
        self.outbox.push(END, output);
        self.drain_outbox();
    }

    /// The committed end. There is none if the job has no final output.
    fn end_manifest(&self) -> Result<Option<Manifest>, CheckpointError> {
        self.ledger.durable().end.as_ref().map(|end| Manifest::decode(end, "the end of the job")).transpose()
    }

    /// Whether the final output is published, and only the sweep is left.
    pub(super) fn is_end_published(&self) -> bool {
        matches!(self.end_manifest(), Ok(Some(end)) if end.checkpoint <= self.ledger.next().published)
    }

    /// All output is published: sweeps the sinks when that is durable. Asked again after every write of the
    /// metadata.
    fn sweep_finished(&mut self) {
        let sinks = self.sinks_to_sweep();
        if sinks.is_empty() {
            return self.happened(Event::Published);
        }
        if self.is_abandoning_output() {
            return;
        }
        if let Ok(Some(Manifest { checkpoint, .. })) = self.end_manifest()
            && checkpoint > self.ledger.next().published
        {
            self.ledger.record(None, Command::Published { checkpoint, finals: BTreeMap::new() });
            self.write_ledger();
        }
        if self.may_discard() {
            self.is_discarding = true;
            self.extend_deadline();
            sinks.into_iter().for_each(|sink| self.discards.add_sink(sink));
            self.discards.begin().iter().for_each(|sink| self.publish(sink));
        }
    }

    /// That sweep takes too long. The job has finished all the same.
    pub(super) fn sweep_timed_out(&mut self) {
        if !self.is_discarding {
            // The job waits for the coordinator's own disk.
            return self.extend_deadline();
        }
        let sinks = self.discards.unanswered();
        tracing::warn!(?sinks, "sinks were not swept in time: hidden files stay beside the output");
        self.happened(Event::Published);
    }

    /// The metadata was written: continues with the end of the job, if that has waited for it.
    pub(super) fn end_may_go_on(&mut self) {
        let waits = match self.lifecycle.stage() {
            Stage::Discarding => true,
            Stage::Publishing => self.outbox.is_empty(),
            _ => false,
        };
        if waits && !self.is_discarding {
            self.drain_outbox();
        }
    }

    /// Publishes the first cut. If the outbox is empty then, continues with what waited for that.
    pub(super) fn drain_outbox(&mut self) {
        loop {
            match self.outbox.begin() {
                Err(END | FENCE) => {}
                Err(checkpoint) => self.confirmed(checkpoint),
                Ok(owed) => {
                    owed.iter().for_each(|sink| self.publish(sink));
                    break;
                }
            }
        }
        self.watch_output();
        if self.outbox.is_empty() {
            self.outbox_empty();
        }
    }

    /// The order to give up the final output is durable: cancels the job, which discards that output.
    pub(super) fn output_abandoned(&mut self, reply: Reply<Vec<v1::AbandonedOutput>>) {
        // The user may no longer wait.
        let _ = reply.send(Ok(abandoned(&self.outbox.unpublished())));
        // Two users can give it up at the same time. The second order once kept the job from going on after
        // the first one.
        let was_recovering = std::mem::take(&mut self.is_recovering);
        if !self.accepts(Event::EndAbandoned) {
            self.is_recovering = was_recovering;
        }
    }

    fn outbox_empty(&mut self) {
        match self.lifecycle.stage() {
            Stage::Republishing => self.happened(Event::Republished),
            Stage::Publishing => self.sweep_finished(),
            Stage::Discarding if self.may_discard() => self.discard(),
            _ => {}
        }
    }

    /// Whether it is known which output is committed, because that must not be discarded. Until then this is
    /// asked again after every write of the metadata.
    fn may_discard(&self) -> bool {
        !self.is_discarding && !self.is_committing() && self.ledger.is_written()
    }

    /// The job ends without another attempt. Committed output is sent once more: the worker that was
    /// publishing when the tasks stopped may be lost, and nothing else sends the order again.
    pub(super) fn publish_rest(&mut self) {
        self.outbox.no_attempt_follows();
        if self.ledger.durable().abandoned_end.is_some() {
            // A publisher of the end may still be at work.
            let sinks = self.sinks_with_slots().map(|(sink, _)| sink).collect();
            self.outbox.fence(sinks);
        }
        self.drain_outbox();
    }

    /// Removes all output that is not committed.
    fn discard(&mut self) {
        self.is_discarding = true;
        let of_finals = self.finals.values().flat_map(|state| &state.operators);
        let of_finals = of_finals.flat_map(|operator| wire_output(&operator.uid, &operator.state));
        let mut all: Vec<v1::Committable> = self.uncommitted.take();
        all.extend(of_finals);
        // The end repeats output of the last checkpoint that is not published.
        let abandoned_end = self.ledger.durable().abandoned_end.as_ref().filter(|_| !self.is_last_unread());
        match abandoned_end.map(|end| Manifest::decode(end, "the end that was given up")).transpose() {
            Ok(end) => all.extend(end.iter().flat_map(committables).flat_map(|(_, output)| output)),
            Err(error) => {
                tracing::warn!(cause = report(&error), "output that was given up may stay beside the output")
            }
        }
        let committed: Vec<v1::Committable> = self
            .point
            .as_ref()
            .map(|point| committables(&point.manifest).into_values().flatten().collect())
            .unwrap_or_default();
        // Write-ahead output consists of objects in the checkpoint store, and is deleted there.
        let with_slots: BTreeSet<String> = self.sinks_with_slots().map(|(sink, _)| sink.0).collect();
        all.retain(|committable| {
            !committed.contains(committable) && !with_slots.contains(&committable.operator)
        });
        self.discards.add_output(distinct(all));
        self.sinks_to_sweep().into_iter().for_each(|sink| self.discards.add_sink(sink));
        let owed = self.discards.begin();
        if owed.is_empty() {
            return self.happened(Event::Discarded);
        }
        owed.iter().for_each(|sink| self.publish(sink));
    }

    /// Sinks that may have left more hidden output than this master knows: that of attempts whose workers
    /// died.
    fn sinks_to_sweep(&self) -> Vec<OperatorUid> {
        let has_run = self.lifecycle.has_earlier_attempts() || !self.placement.is_empty();
        if !has_run || self.is_last_unread() && self.lifecycle.stage() != Stage::Publishing {
            return Vec::new();
        }
        let leaves =
            |kind: &str| self.context.registry.sink(kind).is_some_and(|sink| sink.has_hidden_output());
        let operators = self.job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        let sinks = operators.filter(|operator| operator.role == PlannedRole::Sink && leaves(&operator.kind));
        sinks.map(|sink| sink.uid.clone()).collect()
    }

    /// Whether the last checkpoint could not be read. Then nobody knows which hidden output it needs.
    pub(super) fn is_last_unread(&self) -> bool {
        self.point.is_none() && self.ledger.next().latest().is_some()
    }

    /// Whether the last checkpoint is retained after the job has ended. Then the hidden output that it needs
    /// is pinned, as for a savepoint.
    fn keeps_last(&self) -> bool {
        let end = match self.lifecycle.failure() {
            _ if self.lifecycle.stage() == Stage::Publishing => JobState::Finished,
            Some(_) => JobState::Failed,
            None => JobState::Canceled,
        };
        let is_own = self.point.as_ref().is_some_and(|point| point.manifest.job == self.id);
        is_own && !self.are_deleted(end)
    }

    /// Orders a worker to publish or discard the output of one sink. Prefers a worker that wrote some of it,
    /// because the output may be on its disk.
    pub(super) fn publish(&mut self, sink: &OperatorUid) {
        let is_owed =
            if self.is_discarding { self.discards.is_owed(sink) } else { self.outbox.is_owed(sink) };
        // Between two attempts nothing is sent: the next one publishes the output of the checkpoint it
        // restores.
        let is_between =
            matches!(self.lifecycle.stage(), Stage::BackingOff | Stage::Recovering | Stage::WaitingForSlots);
        if !is_owed || is_between {
            return;
        }
        let operators = self.job.wire_plan.vertices.iter().enumerate();
        let mut found = operators
            .flat_map(|(vertex, chain)| chain.operators.iter().map(move |operator| (vertex, operator)));
        let Some((vertex, operator)) = found.find(|(_, operator)| operator.uid == sink.0) else {
            // The job no longer has this sink. The user chose to leave out its state, and with it its output.
            tracing::warn!(%sink, "output of a sink that the job no longer has is not published");
            return self.skip_removed_sink(sink);
        };
        let (checkpoint, output) = match self.is_discarding {
            true => (END, self.discards.committables(sink)),
            false => (self.outbox.front().unwrap_or(END), self.outbox.committables(sink)),
        };
        let subtask = output.first().map(|first| first.subtask_index).or(self.is_discarding.then_some(0));
        let writer = subtask.map(|subtask| TaskKey::new(vertex as u32, subtask));
        let writer =
            writer.and_then(|task| self.placement.get(&task).or_else(|| self.placed_before.get(&task)));
        let Some(link) = self.context.cluster.some_worker(writer) else {
            // Tries again until the stage times out. A restarted coordinator once carried out a cancel before
            // the first worker had registered, and all hidden output of the job stayed.
            return self.retry(sink, 1);
        };
        let order_id = match self.is_discarding {
            true => self.discards.sent(sink, link.worker().clone()),
            false => self.outbox.sent(sink, link.worker().clone()),
        };
        let slots = self.sinks_with_slots().find(|(with_slots, _)| with_slots == sink);
        link.publish(v1::Publish {
            order_id,
            cut: self.outbox.cut().filter(|_| !self.is_discarding && checkpoint != FENCE),
            incarnation: self.ledger.durable().incarnation.to_string(),
            // What was just confirmed counts at once: the next cut repeats its output.
            published_checkpoint_id: self.ledger.next().published.0,
            store: self.store_of(checkpoint),
            store_options: self.job.plan.options.checkpoints.store.clone().into_iter().collect(),
            slot_count: slots.map_or(0, |(_, count)| count),
            fence: checkpoint == FENCE,
            token: Some(self.wire_token()),
            operator: sink.0.clone(),
            kind: operator.kind.clone(),
            settings: operator.settings.clone(),
            committables: output,
            discard: self.is_discarding,
            checkpoint_id: checkpoint,
            sweep: self.is_discarding && self.sinks_to_sweep().contains(sink),
            last: self.point.as_ref().filter(|_| self.is_discarding).map(|point| held(&point.manifest, sink)),
            keeps_last: self.is_discarding && self.keeps_last(),
        });
        self.watch(&link);
    }

    /// The store with the write-ahead output of a cut. A savepoint has its own.
    fn store_of(&self, checkpoint: u64) -> String {
        match &self.point {
            Some(point) if point.manifest.checkpoint.0 == checkpoint && !point.store.is_empty() => {
                point.store.clone()
            }
            _ => self.job.store.url().to_owned(),
        }
    }

    fn skip_removed_sink(&mut self, sink: &OperatorUid) {
        let nobody = WorkerId::from("");
        if self.is_discarding {
            let order = self.discards.sent(sink, nobody.clone());
            let step = self.discards.answered(sink, (&nobody, order), None);
            self.discard_step(sink, step);
        } else {
            let front = self.outbox.front().unwrap_or(END);
            let order = self.outbox.sent(sink, nobody.clone());
            let progress = self.outbox.answered(front, sink, (&nobody, order), None);
            self.outbox_step(sink, progress);
        }
    }

    /// A worker has published or discarded the output of a sink, or failed, or reports progress.
    pub(super) fn published(&mut self, worker: &WorkerId, answer: v1::Published) {
        if answer.is_underway {
            self.failover.progress_at = self.context.clock.monotonic();
            return self.extend_deadline();
        }
        let (sink, asked) = (OperatorUid(answer.operator), (worker, answer.order_id));
        self.note_publish_failure(&sink, answer.failure.as_ref());
        if self.is_discarding && answer.checkpoint_id != END {
            // A late answer to an order to publish. Its number says nothing: each cut counts its own orders.
            tracing::debug!(%sink, "ignored a stale answer");
        } else if self.is_discarding {
            let step = self.discards.answered(&sink, asked, answer.failure);
            self.discard_step(&sink, step);
        } else {
            let progress = self.outbox.answered(answer.checkpoint_id, &sink, asked, answer.failure);
            self.outbox_step(&sink, progress);
        }
    }

    fn outbox_step(&mut self, sink: &OperatorUid, progress: OutboxStep) {
        match progress {
            OutboxStep::Ignore | OutboxStep::Wait => {}
            OutboxStep::Retry(tries) => self.retry(sink, tries),
            OutboxStep::Confirmed(checkpoint) => {
                self.failover.progress_at = self.context.clock.monotonic();
                if checkpoint != END && checkpoint != FENCE {
                    self.confirmed(checkpoint);
                }
                self.drain_outbox();
            }
            OutboxStep::Failed(failure) => {
                let why = failure.chain.join(": ");
                tracing::warn!(why, "committed output cannot be published");
                self.outbox.again();
                if self.lifecycle.stage() == Stage::Discarding {
                    // The job ends. Its committed output stays in its last checkpoint, which is retained.
                    if self.may_discard() {
                        self.discard();
                    }
                    return;
                }
                self.publication_failed(failure);
            }
        }
    }

    fn discard_step(&mut self, sink: &OperatorUid, step: PublicationStep) {
        match step {
            PublicationStep::Ignore | PublicationStep::Wait => {}
            PublicationStep::Retry(tries) => self.retry(sink, tries),
            PublicationStep::AllAnswered(failure) => {
                if let Some(failure) = failure {
                    tracing::warn!(
                        cause = failure.chain.join(": "),
                        "could not discard all unpublished output"
                    );
                }
                let has_finished = self.lifecycle.stage() == Stage::Publishing;
                self.happened(if has_finished { Event::Published } else { Event::Discarded });
            }
        }
    }

    fn retry(&mut self, sink: &OperatorUid, tries: u32) {
        let pause = PUBLISH_BACKOFF.pause(tries, self.context.stores.draw_unit());
        let pause = self.context.clock.sleep(pause);
        let sink = sink.clone();
        self.in_background(async move {
            pause.await;
            BackgroundResult::PublishAgain(sink)
        });
    }

    /// A worker is lost: its orders go to another one.
    pub(super) fn publisher_lost(&mut self, worker: &WorkerId) {
        let mut owed: BTreeSet<OperatorUid> = self.outbox.worker_lost(worker).into_iter().collect();
        owed.extend(self.discards.worker_lost(worker));
        owed.iter().for_each(|sink| self.publish(sink));
    }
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
