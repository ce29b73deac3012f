//! Publishes committed output, sink by sink, through the outbox. When the job ends for good, discards the
//! output that is not committed. `publishing.rs` keeps the state.
//!
//! Sinks with hidden output are swept at every end. A job that finishes first writes down that all is
//! published: they keep notes for the case that a cut is repeated, and those go with the sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use weir_checkpoint::{CheckpointError, Manifest};
use weir_core::error::report;
use weir_core::{Backoff, CheckpointId, OperatorUid, WorkerId};
use weir_proto::v1;

use super::Master;
use crate::checkpoint::complete::{committables, wire_output};
use crate::job::background::BackgroundResult;
use crate::job::lifecycle::{Event, Stage};
use crate::job::mqtt_sessions::has_session;
use crate::job::orders::Reply;
use crate::job::outbox::{END, FENCE, OutboxStep};
use crate::job::publication::PublicationStep;
use crate::job::publishing::{PublishingStep, abandoned};
use crate::job::state::{JobState, TaskKey};
use crate::job::way_back::{GONE_BACK, Return};
use crate::meta::command::Command;
use crate::pins::held;
use crate::splits::positions::{splits_in, tell_finished};
use crate::timeline::{EventKind, event};

/// Pauses before a sink is published again.
const PUBLISH_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(10));

impl Master {
    /// Fences the sinks against older attempts, then publishes the output of the restored checkpoint. No task
    /// is deployed before that.
    pub(super) fn republish(&mut self) {
        self.publishing.fence(&self.job);
        self.drain_outbox();
    }

    /// The end is durable: publishes the final output, after all earlier cuts.
    pub(super) fn publish_end(&mut self) {
        match self.end_manifest() {
            Ok(Some(end)) if end.checkpoint <= self.ledger.durable().published => {}
            Ok(end) => self.publishing.push(END, end.as_ref(), &self.job),
            Err(error) => {
                let failure = self.failure(error.code(), error.domain(), report(&error));
                return self.happened(Event::PublishFailed(failure));
            }
        }
        self.drain_outbox();
    }

    /// The committed end. There is none if the job has no final output.
    fn end_manifest(&self) -> Result<Option<Manifest>, CheckpointError> {
        self.ledger.durable().end.as_ref().map(|end| Manifest::decode(end, "the end of the job")).transpose()
    }

    /// All output is published: tells the sources where the job has ended.
    pub(super) fn tell_sources(&self) -> BoxFuture<'static, ()> {
        // An end that cannot be read has failed the job.
        let end = self.end_manifest().ok().flatten();
        let splits_of = |source: &OperatorUid| {
            let finals = self.attempt.finals().values().flat_map(|task| &task.operators);
            let finals = finals.filter(|left| left.uid == *source).flat_map(|left| &left.state.splits);
            let mut splits = end.as_ref().map_or_else(|| finals.collect(), |end| splits_in(end, source));
            splits.extend(self.discovery.splits().get(source).into_iter().flat_map(|known| &known.finished));
            splits
        };
        tell_finished(&self.job.plan, splits_of, &self.context.listing())
    }

    /// Lets the retired readers of MQTT acknowledge their last messages, unless a standby site needs those.
    pub(super) fn tell_retired_readers(&self) {
        for (task, _) in self.lifecycle.tasks().filter(|_| self.copied().is_none()) {
            let operators = &self.job.plan.vertices[task.vertex.index()].operators;
            if let Some(link) = self.attempt.link_of(task).filter(|_| operators.iter().any(has_session)) {
                link.notify(v1::Notify {
                    token: Some(self.task_token(task)),
                    task: Some(task.into()),
                    is_end_published: true,
                    ..v1::Notify::default()
                });
            }
        }
    }

    /// Tells the sources of a hand-over's cut, in the background: the next run need not wait for it.
    pub(super) fn tell_sources_of_cut(&self) {
        if let Some(cut) = self.restore.manifest().filter(|_| self.publishing.outbox().is_empty()) {
            tokio::spawn(tell_finished(&self.job.plan, |uid| splits_in(cut, uid), &self.context.listing()));
        }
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
            self.persist(None, Command::Published { checkpoint, finals: BTreeMap::new() });
        }
        if self.may_discard() {
            self.extend_deadline();
            self.publishing.begin_discard(Vec::new(), sinks).iter().for_each(|sink| self.publish(sink));
        }
    }

    /// That sweep takes too long. The job has finished all the same.
    pub(super) fn sweep_timed_out(&mut self) {
        if !self.publishing.is_discarding() {
            // The job waits for the coordinator's own disk.
            return self.extend_deadline();
        }
        let sinks = self.publishing.undiscarded();
        tracing::warn!(?sinks, "sinks were not swept in time: hidden files stay beside the output");
        self.happened(Event::Published);
    }

    /// The metadata was written: continues with the end of the job, if that has waited for it.
    pub(super) fn end_may_go_on(&mut self) {
        let waits = match self.lifecycle.stage() {
            Stage::Discarding => true,
            Stage::Publishing => self.publishing.outbox().is_empty(),
            _ => false,
        };
        if waits && !self.publishing.is_discarding() {
            self.drain_outbox();
        }
    }

    /// Publishes the first cut of each sink. If none is left, continues with what waited for that.
    pub(super) fn drain_outbox(&mut self) {
        loop {
            match self.publishing.begin_cut() {
                Err(END) => {}
                Err(checkpoint) => self.confirmed(checkpoint),
                Ok(owed) => {
                    owed.iter().for_each(|sink| self.publish(sink));
                    break;
                }
            }
        }
        self.watch_output();
        if self.publishing.outbox().is_empty() {
            self.outbox_empty();
        }
    }

    /// The order to give up the final output is durable: cancels the job, which discards that output.
    pub(super) fn output_abandoned(&mut self, reply: Reply<Vec<v1::AbandonedOutput>>) {
        // The user may no longer wait.
        let _ = reply.send(Ok(abandoned(&self.publishing.outbox().unpublished())));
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
        !self.publishing.is_discarding() && !self.checkpointing.is_committing() && self.ledger.is_written()
    }

    /// The job ends without another attempt. Committed output is sent once more: the worker that was
    /// publishing when the tasks stopped may be lost, and nothing else sends the order again.
    pub(super) fn publish_rest(&mut self) {
        self.publishing.no_attempt_follows();
        if self.ledger.durable().abandoned_end.is_some() {
            // A publisher of the end may still be at work.
            self.publishing.fence(&self.job);
        }
        self.drain_outbox();
    }

    /// Removes all output that is not committed.
    fn discard(&mut self) {
        let of_finals = self.attempt.finals().values().flat_map(|state| &state.operators);
        let of_finals = of_finals.flat_map(|operator| wire_output(&operator.uid, &operator.state));
        let mut all = self.publishing.take_uncommitted();
        all.extend(of_finals);
        // The end repeats output of the last checkpoint that is not published.
        let abandoned_end = self.ledger.durable().abandoned_end.as_ref().filter(|_| !self.is_last_unread());
        match abandoned_end.map(|end| Manifest::decode(end, "the end that was given up")).transpose() {
            Ok(end) => all.extend(end.iter().flat_map(committables).flat_map(|(_, output)| output)),
            Err(error) => {
                tracing::warn!(cause = report(&error), "output that was given up may stay beside the output")
            }
        }
        let committed = self.restore.manifest().map(committables).unwrap_or_default();
        let committed: Vec<v1::Committable> = committed.into_values().flatten().collect();
        // Write-ahead output consists of objects in the checkpoint store, and is deleted there.
        let writing_ahead: BTreeSet<String> = self.job.sinks_writing_ahead().map(|sink| sink.0).collect();
        all.retain(|committable| {
            !committed.contains(committable) && !writing_ahead.contains(&committable.operator)
        });
        let owed = self.publishing.begin_discard(all, self.sinks_to_sweep());
        if owed.is_empty() {
            return self.happened(Event::Discarded);
        }
        owed.iter().for_each(|sink| self.publish(sink));
    }

    /// Sinks that may have left more hidden output than this master knows: that of attempts whose workers
    /// died.
    fn sinks_to_sweep(&self) -> Vec<OperatorUid> {
        let has_run = self.lifecycle.has_earlier_attempts() || !self.attempt.placement().is_empty();
        if !has_run || self.is_last_unread() && self.lifecycle.stage() != Stage::Publishing {
            return Vec::new();
        }
        self.job.sinks_where(|rules| rules.has_hidden_output).collect()
    }

    /// Whether the last checkpoint could not be read. Then nobody knows which hidden output it needs.
    pub(super) fn is_last_unread(&self) -> bool {
        self.restore.manifest().is_none() && self.ledger.next().latest().is_some()
    }

    /// Whether the last checkpoint is retained after the job has ended. Then the hidden output that it needs
    /// is pinned, as for a savepoint.
    fn keeps_last(&self) -> bool {
        let end = match self.lifecycle.failure() {
            _ if self.lifecycle.stage() == Stage::Publishing => JobState::Finished,
            Some(_) => JobState::Failed,
            None => JobState::Canceled,
        };
        self.restore.manifest_of(self.id).is_some() && !self.are_deleted(end)
    }

    /// Orders a worker to publish or discard the output of one sink. Prefers a worker that wrote some of it,
    /// because the output may be on its disk.
    pub(super) fn publish(&mut self, sink: &OperatorUid) {
        // Between two attempts nothing is sent: the next one publishes the output of the checkpoint it
        // restores.
        let is_between =
            matches!(self.lifecycle.stage(), Stage::BackingOff | Stage::Recovering | Stage::WaitingForSlots);
        let Some((checkpoint, output)) = self.publishing.owed(sink).filter(|_| !is_between) else { return };
        let is_discarding = self.publishing.is_discarding();
        let operators = self.job.wire_plan.vertices.iter().enumerate();
        let mut found = operators
            .flat_map(|(vertex, chain)| chain.operators.iter().map(move |operator| (vertex, operator)));
        let Some((vertex, operator)) = found.find(|(_, operator)| operator.uid == sink.0) else {
            // The job no longer has this sink. The user chose to leave out its state, and with it its output.
            tracing::warn!(%sink, "output of a sink that the job no longer has is not published");
            let nobody = WorkerId::from("");
            let order = self.publishing.sent(sink, nobody.clone());
            let step = self.publishing.answered(checkpoint, sink, (&nobody, order), None);
            return self.publishing_step(sink, step);
        };
        let subtask = output.first().map(|first| first.subtask_index).or(is_discarding.then_some(0));
        let writer = subtask.map(|subtask| TaskKey::new(vertex as u32, subtask));
        let writer = writer.and_then(|task| {
            self.attempt.placement().get(&task).or_else(|| self.attempt.placed_before().get(&task))
        });
        // Without output, a worker of the job: otherwise one worker would publish for all idle jobs.
        let writer = writer.or_else(|| self.attempt.placement().get(&TaskKey::new(vertex as u32, 0)));
        let slots = self.job.sinks_with_slots().find(|(with_slots, _)| with_slots == sink);
        // A publication of an earlier attempt goes on, with its lease, until its worker gets the next order.
        let at_work = self.publish_orders.get(sink).map(|(.., link)| link.clone());
        let writes_ahead = self.job.sinks_writing_ahead().any(|one| one == *sink);
        let at_work = at_work.filter(|link| writes_ahead && !link.lost().is_cancelled());
        let Some(link) = at_work.or_else(|| self.context.cluster.some_worker(writer)) else {
            // Tries again until the stage times out. A restarted coordinator once carried out a cancel before
            // the first worker had registered, and all hidden output of the job stayed.
            return self.retry(sink, 1);
        };
        let order_id = self.publishing.sent(sink, link.worker().clone());
        self.publish_orders.insert(sink.clone(), (order_id, self.wall_unix_us(), link.clone()));
        let now = self.now();
        if let Some(throttle) = self.throttles.get_mut(sink).filter(|_| checkpoint != FENCE) {
            throttle.sent(checkpoint, now);
        }
        // What was just confirmed counts at once: the next cut repeats its output. A sink may be ahead
        // of others.
        let published = self.ledger.next().published_by(sink).0;
        let order = v1::Publish {
            order_id,
            cut: self.publishing.outbox().cut(sink).filter(|_| !is_discarding && checkpoint != FENCE),
            incarnation: self.ledger.durable().incarnation.to_string(),
            published_checkpoint_id: published,
            store: self.restore.foreign_store(checkpoint).unwrap_or(self.job.store.url()).to_owned(),
            store_options: self.job.plan.options.checkpoints.store.clone().into_iter().collect(),
            slot_count: slots.map_or(0, |(_, count)| count),
            fence: checkpoint == FENCE,
            token: Some(self.attempt.wire_token()),
            operator: sink.0.clone(),
            kind: operator.kind.clone(),
            settings: operator.settings.clone(),
            committables: output,
            discard: is_discarding,
            checkpoint_id: checkpoint,
            sweep: is_discarding && self.sinks_to_sweep().contains(sink),
            last: self.restore.manifest().filter(|_| is_discarding).map(|manifest| held(manifest, sink)),
            keeps_last: is_discarding && self.keeps_last(),
        };
        self.way_back.sent(&order);
        link.publish(order);
        self.background.watch(&link);
    }

    /// A worker has published or discarded the output of a sink, or failed, or reports progress.
    pub(super) fn published(&mut self, worker: &WorkerId, answer: v1::Published) {
        if !answer.warning.is_empty() {
            self.tell_warning(&answer.operator, &answer.warning, &answer.warning);
        }
        if answer.is_underway {
            self.failover.publication_progressed(self.now());
            return self.extend_deadline();
        }
        self.trace_publication(worker, &answer);
        self.way_back.answered(&answer);
        let (sink, asked) = (OperatorUid(answer.operator), (worker, answer.order_id));
        self.note_publish_failure(&sink, answer.failure.as_ref());
        let has_succeeded = answer.failure.is_none();
        let step = self.publishing.answered(answer.checkpoint_id, &sink, asked, answer.failure);
        let is_stale = matches!(step, PublishingStep::Publish(OutboxStep::Ignore));
        let now = self.now();
        if let Some(throttle) = self.throttles.get_mut(&sink).filter(|_| has_succeeded && !is_stale) {
            throttle.published(now);
        }
        self.publishing_step(&sink, step);
    }

    fn publishing_step(&mut self, sink: &OperatorUid, step: PublishingStep) {
        use PublishingStep::{Discard, Publish};
        // The write begins last, so that it also has the confirmation which may follow.
        for (sink, progress) in self.publishing.take_published() {
            let command = Command::SinkPublished { sink, checkpoint: CheckpointId(progress.checkpoint) };
            // A successor that does not know of an idle cut has nothing to publish again.
            match progress.has_output {
                true => self.ledger.record(None, command),
                false => self.ledger.record_later(command),
            }
        }
        match step {
            Publish(OutboxStep::Ignore | OutboxStep::Wait) => {}
            Discard(PublicationStep::Ignore | PublicationStep::Wait) => {}
            Publish(OutboxStep::Retry(tries)) | Discard(PublicationStep::Retry(tries)) => {
                self.retry(sink, tries)
            }
            Publish(OutboxStep::Published) => {
                self.failover.publication_progressed(self.now());
                self.drain_outbox();
            }
            Publish(OutboxStep::Failed(failure)) => {
                tracing::warn!(why = failure.chain.join(": "), "committed output cannot be published");
                if self.lifecycle.stage() != Stage::Discarding {
                    self.publication_failed(failure);
                } else if self.may_discard() && !self.goes_back() {
                    // The job ends. Its committed output stays in its last checkpoint, which is retained.
                    self.discard();
                }
            }
            Discard(PublicationStep::AllAnswered(failure)) => {
                if let Some(cause) = failure.map(|failure| failure.chain.join(": ")) {
                    tracing::warn!(cause, "could not discard all unpublished output");
                }
                let has_finished = self.lifecycle.stage() == Stage::Publishing;
                self.happened(if has_finished { Event::Published } else { Event::Discarded });
            }
        }
        self.write_ledger();
    }

    /// Withdraws the checkpoints whose output is refused, if it can. The end goes on when that is durable.
    fn goes_back(&mut self) -> bool {
        let Some(Return { point, withdrawn }) = self.way_back.take(self.ledger.next()) else { return false };
        for checkpoint in withdrawn {
            self.ledger.record(None, Command::CheckpointWithdrawn { checkpoint });
        }
        self.restore.set_point(point);
        self.publishing.withdraw();
        self.tell(event(EventKind::Warning, GONE_BACK.to_owned()));
        true
    }

    fn retry(&mut self, sink: &OperatorUid, tries: u32) {
        let pause = PUBLISH_BACKOFF.pause(tries, self.context.stores.draw_unit());
        self.background.after(pause, BackgroundResult::PublishAgain(sink.clone()));
    }
}
