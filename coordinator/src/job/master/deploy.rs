//! Begins the attempts of a job: the state that each restores, its slots and splits, and its deployment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::{CheckpointError, read_manifest};
use weir_connector_api::Split;
use weir_core::error::report;
use weir_core::planted::{self, planted};
use weir_core::{AttemptNumber, ErrorDomain, FencingToken, OperatorUid, Problem};
use weir_proto::v1;

use super::Master;
use crate::job::attempt::{Placement, addresses};
use crate::job::background::{BackgroundResult, Continuation};
use crate::job::discovery::{Discovered, NotDiscovered};
use crate::job::failure;
use crate::job::lifecycle::{Event, Stage};
use crate::job::state::TaskState;
use crate::job::submit::{PreparedJob, RestorePoint, adapted, foreign, plan_to_run};
use crate::meta::command::Command;
use crate::meta::{AcceptedOrder, Origin, PlacedAttempt};
use crate::recovery::plan::UnclaimedState;
use crate::schedule::{assign, deploy};
use crate::splits::enumerate::enumerate;
use crate::splits::kept;
use crate::timeline::{EventKind, event};

/// Pause before the sources are asked again for the splits that an attempt has missed.
const MISSED_PAUSE: Duration = Duration::from_secs(1);

impl Master {
    /// Shows where the tasks of the earlier master were. The next placement prefers these workers, which have
    /// the state.
    pub(super) fn show_last_placement(&mut self) {
        if let Some(placed) = &self.ledger.durable().placed {
            self.attempt.assign(&placed.placement);
            self.show_placed(placed);
        }
    }

    /// Shows the placement, and the counters of finished tasks. A job whose final output was published by
    /// another coordinator once showed no records.
    pub(super) fn show_placed(&self, placed: &PlacedAttempt) {
        for (task, worker) in &placed.placement {
            self.record.lock().place(*task, worker.clone());
        }
        for (task, left) in &placed.finished {
            self.record.lock().set_task(*task, TaskState::Finished);
            self.count_last(*task, TaskState::Finished, left.metrics.clone(), left.totals.clone());
        }
    }

    /// Records that no task of the last placement runs any more. If the end was given up, its hidden output
    /// is on the disks of these workers, and is removed there.
    pub(super) fn forget_placed(&mut self) {
        let meta = self.ledger.next();
        if meta.placed.is_some() && meta.abandoned_end.is_none() {
            self.persist(None, Command::AttemptEnded);
        }
    }

    /// Begins an attempt from the last committed checkpoint. If a commit is being written, its outcome is
    /// awaited first: it decides which checkpoint is the last.
    pub(super) fn recover(&mut self) {
        self.is_recovering = !self.ledger.is_written();
        if self.is_recovering {
            return self.write_ledger();
        }
        if self.lifecycle.has_earlier_attempts() {
            self.begin_attempt();
        }
        if self.ledger.durable().end.is_some() {
            return self.happened(Event::EndFound);
        }
        let is_read = self.restore.is_read(self.ledger.durable());
        match self.read_last_state() {
            Some(reading) if !is_read => {
                self.background.run(async move { BackgroundResult::StateRead(reading.await) })
            }
            _ => self.state_known(),
        }
    }

    /// Reads the manifest to restore: that of the last checkpoint, or the one that the user started the job
    /// from; `None` if there is neither.
    pub(super) fn read_last_state(
        &self,
    ) -> Option<impl Future<Output = Result<RestorePoint, CheckpointError>> + Send + use<>> {
        let meta = self.ledger.durable();
        let origin = match meta.latest() {
            Some(latest) => {
                let (store, manifest) = (self.job.store.url().to_owned(), latest.manifest.clone());
                Origin { store, manifest, ..Origin::default() }
            }
            None => meta.origin.clone()?,
        };
        let (context, job, unclaimed) = (self.context.clone(), self.job.clone(), self.unclaimed());
        let id = self.id;
        let is_own = meta.latest().is_some();
        Some(async move {
            context.named.until_undoubted(id).await;
            let store = context.stores.reopen(&origin.store, &job.plan.options.checkpoints.store)?;
            let stored = read_manifest(store.as_ref(), &origin.manifest).await?;
            let manifest = Arc::new(if is_own { stored } else { adapted(stored, &origin) });
            Ok(RestorePoint {
                manifest,
                store: foreign(store.url(), &job),
                unclaimed,
                rewound: origin.rewound,
                inherits_objects: is_own,
            })
        })
    }

    /// Also holds for the job's own checkpoints: that of an interim plan still has all old state.
    pub(super) fn unclaimed(&self) -> UnclaimedState {
        match &self.ledger.durable().origin {
            Some(origin) if origin.leaves_out_unclaimed => UnclaimedState::LeftOut,
            _ => UnclaimedState::Refused,
        }
    }

    /// Begins another attempt, and forgets everything about the earlier one.
    fn begin_attempt(&mut self) {
        // Region attempts have used numbers too.
        let attempt = self.ledger.next().attempt.saturating_add(1);
        self.attempt.set_token(FencingToken { term: self.context.term, attempt: AttemptNumber(attempt) });
        self.publishing.attempt_begins();
        self.throttles.clear();
        if self.ledger.durable().end.is_some() {
            // This attempt only publishes. The counters and the placement of the last tasks stay valid.
            return self.persist(None, Command::AttemptBegun { attempt, graph: None });
        }
        let graph = self.job.begin_attempt();
        self.poison.attempt_begins(graph.is_some());
        self.retention.attempt_begins();
        self.forget_placed();
        self.persist(None, Command::AttemptBegun { attempt, graph });
        self.attempt.forget_tasks();
        self.publishing.forget_uncommitted();
        self.record.lock().begin_attempt(&self.job.plan, self.job.config.clone());
        tracing::info!(attempt, "next attempt begins");
    }

    pub(super) fn state_read(&mut self, result: Result<RestorePoint, CheckpointError>) {
        match result {
            Ok(point) => {
                self.restore.set_point(Some(point));
                self.state_known();
            }
            Err(error) => {
                tracing::error!(cause = report(&error), "the state to restore cannot be read");
                // A damaged checkpoint does not heal. An older one is never restored without an order of the
                // user: the job would repeat output that is already visible.
                let is_hopeless = error.retry() == weir_core::RetryHint::GiveUp;
                let domain = if is_hopeless { ErrorDomain::User } else { error.domain() };
                self.happened(Event::StateLost(self.failure(error.code(), domain, report(&error))));
            }
        }
    }

    pub(super) fn listed(&mut self, result: Result<BTreeMap<OperatorUid, Vec<Split>>, Vec<Problem>>) {
        match result {
            Ok(listed) => {
                self.job.add_listed(listed);
                self.state_known();
            }
            Err(problems) => self.restore_refused(ErrorDomain::External, &problems),
        }
    }

    /// The manifest is read: assigns its state to the tasks, and continues.
    fn state_known(&mut self) {
        if let Some(manifest) = self.restore.manifest()
            && let Some(graph) = self.job.interim_graph(manifest)
        {
            let (context, saved) = (self.context.clone(), manifest.graph.clone());
            let name = self.job.graph.name.clone();
            return self.background.run(async move {
                let own = crate::sealing::OwnSecrets::read(&saved, &name, &context.named).await;
                let graph = graph.map(|graph| own.give_back(graph, crate::sealing::needs_own));
                BackgroundResult::InterimPlanned(Box::new(match graph {
                    Ok(graph) => plan_to_run(graph, &context).await,
                    Err(problem) => Err(vec![problem]),
                }))
            });
        }
        match self.restore.assign(&self.job) {
            Ok(splits) => self.discovery.redivide(&self.job.plan, splits),
            Err(problems) => return self.restore_refused(ErrorDomain::User, &problems),
        }
        if !self.discovery.add_listed(&self.job) {
            let known = self.discovery.splits().keys().cloned().collect();
            let (plan, listing) = (self.job.plan.clone(), self.context.listing());
            return self
                .background
                .run(async move { BackgroundResult::Listed(enumerate(&plan, &known, &listing).await) });
        }
        self.budget_begins();
        let restored = self.restore.checkpoint();
        self.record.lock().set_restored(restored.0);
        if restored > self.ledger.durable().published && !planted(planted::RESTORED_OUTPUT_SKIPPED) {
            self.publishing.push_restored(restored.0, self.restore.manifest(), &self.job);
        } else if let Some(manifest) = self.restore.manifest()
            && manifest.incarnation == self.ledger.durable().incarnation
        {
            self.publishing.push_published(manifest, &self.job);
        }
        self.happened(Event::StateFound(assign::tasks(&self.job.plan).collect()));
        self.stop_killer();
    }

    pub(super) fn interim_planned(&mut self, result: Result<PreparedJob, Vec<Problem>>) {
        match result {
            Ok(job) => {
                tracing::info!("runs with the plan of the checkpoint first, to process in-flight data");
                self.job.begin_interim(job);
                self.record.lock().begin_attempt(&self.job.plan, self.job.config.clone());
                self.state_known();
            }
            Err(problems) => self.restore_refused(ErrorDomain::User, &problems),
        }
    }

    fn restore_refused(&mut self, domain: ErrorDomain, problems: &[Problem]) {
        self.happened(Event::StateLost(self.failure("restore-refused", domain, failure::listed(problems))));
    }

    pub(super) fn request_slots(&mut self) {
        self.slots.request(&self.job, self.restore.manifest(), self.attempt.placed_before());
        self.tell_waiting();
    }

    pub(super) fn slots_granted(&mut self) {
        if !self.discover_missed(Duration::ZERO) {
            self.place();
        }
    }

    fn is_stop_ordered(&self) -> bool {
        matches!(self.ledger.next().accepted, Some(AcceptedOrder::Stop(_)))
    }

    /// Whether splits that came while no task ran are being discovered, after `pause`.
    fn discover_missed(&self, pause: Duration) -> bool {
        let is_listed_just_now = self.restore.manifest().is_none() && !self.lifecycle.has_earlier_attempts();
        if is_listed_just_now || self.is_stop_ordered() {
            return false;
        }
        self.discovery.discover_missed(&self.job, self.attempt.token(), pause, &self.background)
    }

    /// Adds the missed splits to those that the tasks start with and places the tasks, or asks again.
    pub(super) fn missed_splits_found(
        &mut self,
        token: FencingToken,
        asked_at: Duration,
        all: Vec<(OperatorUid, Discovered)>,
    ) {
        if token != self.attempt.token() || self.lifecycle.stage() != Stage::WaitingForSlots {
            return;
        }
        let waited = self.now().saturating_sub(asked_at);
        let unknown = self.discovery.add_missed(&self.job.plan, waited, all);
        let lasting = unknown.iter().find_map(|(uid, of)| Some((uid, of.lasting_code?, &of.reason)));
        if let Some((uid, code, reason)) = lasting.filter(|_| !self.is_stop_ordered()) {
            let message = format!(
                "source '{uid}' cannot list its new splits, whose rows would be late: {reason}; correct \
                 that, and start the job from its last checkpoint"
            );
            let failure = self.failure(code, ErrorDomain::User, message);
            self.happened(Event::Broken(v1::Failure { operator: uid.0.clone(), ..failure }));
            return;
        }
        if let Some((uid, failure)) = unknown.last().filter(|_| self.discover_missed(MISSED_PAUSE)) {
            let awaited = format!("needs the splits of source '{uid}': {}", failure.reason);
            let before = std::mem::replace(&mut self.record.lock().source_awaited, awaited.clone());
            if before.is_empty() {
                self.tell(event(EventKind::Waiting, format!("the job {awaited}")));
            }
            return;
        }
        self.record.lock().source_awaited.clear();
        // Only a job that is to stop starts without them.
        for (uid, NotDiscovered { reason, .. }) in unknown {
            let text = format!(
                "source '{uid}' starts with its known splits; rows of new ones may be late: {reason}"
            );
            self.tell(event(EventKind::SplitsUnknown, text));
        }
        if self.slots.granted().iter().all(|link| !link.lost().is_cancelled()) {
            return self.place();
        }
        // No task was on that worker yet, so its loss is no failure of the job.
        self.slots.release(&self.job.plan, Stage::WaitingForSlots);
        self.request_slots();
        self.extend_deadline();
    }

    /// A source has looked for new splits while the tasks run.
    pub(super) fn splits_found(&mut self, token: FencingToken, source: &OperatorUid, found: Discovered) {
        if token != self.attempt.token() || self.lifecycle.stage() != Stage::Running {
            return;
        }
        if let Err(NotDiscovered { reason, fatal_code: Some(code), .. }) = &found {
            let failure = self.failure(code, ErrorDomain::User, reason.clone());
            self.happened(Event::Broken(v1::Failure { operator: source.0.clone(), ..failure }));
            return;
        }
        if let Some(text) = self.discovery.new_failure(source, &found) {
            self.tell(event(EventKind::SplitsUnknown, text));
        }
        self.discovery.found(&self.job.plan, &self.attempt, source, found, &self.background);
    }

    /// All splits are known: decides and records the placement. It is durable before any task runs, so that
    /// the next coordinator knows all tasks.
    fn place(&mut self) {
        self.attempt.place(&self.job.plan, self.slots.granted());
        let splits = match kept::encode(self.discovery.splits(), &self.job.plan) {
            Ok(splits) => splits,
            Err(error) => return self.broken(&error),
        };
        let placed = PlacedAttempt {
            token: self.attempt.token(),
            graph: self.job.is_interim().then(|| self.job.graph_bytes()),
            restored: self.restore.checkpoint(),
            placement: self.attempt.placement().clone(),
            addresses: addresses(self.slots.granted()),
            splits,
            finished: BTreeMap::new(),
            is_ending: false,
            restarted: BTreeMap::new(),
        };
        self.persist(Some(Continuation::Placed), Command::Placed(placed));
    }

    pub(super) fn broken(&mut self, error: &CheckpointError) {
        self.happened(Event::Broken(self.failure(error.code(), error.domain(), report(error))));
    }

    /// The placement is durable.
    pub(super) fn placed(&mut self) {
        for link in self.slots.take_granted() {
            self.background.watch(&link);
            self.attempt.connect(link);
        }
        {
            let mut record = self.record.lock();
            for (task, worker) in self.attempt.placement() {
                record.place(*task, worker.clone());
            }
        }
        self.tell_scheduled(&self.attempt.placement().clone());
        self.happened(Event::Placed(self.attempt.placement().clone()));
    }

    /// Sends these tasks to their workers.
    pub(super) fn deploy(&mut self, placement: &Placement, token: &v1::FencingToken) {
        self.story_deploys();
        self.pace.tasks_begin();
        let options = &self.job.plan.options.checkpoints;
        let setup = v1::CheckpointSetup {
            store: self.job.store.url().to_owned(),
            store_options: options.store.clone().into_iter().collect(),
            incarnation: self.ledger.durable().incarnation.to_string(),
            aligned_timeout_ms: u32::try_from(options.aligned_timeout.as_millis()).unwrap_or(u32::MAX),
            keeps_local_copies: options.keeps_local_copies,
            first_checkpoint_id: self.checkpointing.next_id().0,
            may_split_keys: true,
        };
        let restores = match self.restore.to_wire() {
            Ok(restores) => restores,
            Err(error) => {
                let failure = self.failure(error.code(), error.domain(), report(&error));
                return self.happened(Event::NotDeployed(failure));
            }
        };
        let deployable = deploy::Deployment {
            plan: &self.job.plan,
            wire_plan: &self.job.wire_plan,
            splits: self.discovery.splits(),
            token,
            setup: &setup,
            restores: &restores,
            suspect_rows: &self.poison.suspect_rows(),
        };
        let orders = deploy::orders(&deployable, placement, &addresses(self.attempt.links()));
        if let Err(why) = deploy::check_sizes(&orders) {
            // Not final: more workers may have registered by the next attempt.
            let failure = self.failure("deploy-too-large", ErrorDomain::External, why);
            return self.happened(Event::NotDeployed(failure));
        }
        for (worker, order) in orders {
            if let Some(link) = self.attempt.link(&worker) {
                link.deploy(order);
            }
        }
    }

    /// Records a restart after a failure.
    pub(super) fn count_restart(&mut self) {
        let why = self.lifecycle.restart_cause().map(|cause| cause.chain.join(": "));
        tracing::warn!(why, pause = ?self.lifecycle.pause(), "the job restarts");
        self.persist(None, Command::Restarted);
        self.record.lock().set_restarts(self.ledger.next().restart_count);
    }
}
