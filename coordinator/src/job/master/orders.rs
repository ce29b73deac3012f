//! Carries out orders to a running job: cancel, stop, checkpoints, savepoints, another parallelism, a move.
//! Cancel and stop are durable before they are answered, so that a failure or a restart of the coordinator
//! does not lose them.

use tokio::sync::oneshot;
use weir_core::Problem;
use weir_proto::v1;
use weir_sql::submission::{RESULT_UID, rows_max};

use super::Master;
use crate::job::background::{BackgroundResult, Continuation};
use crate::job::lifecycle::{Event, Stage};
use crate::job::orders::{CheckpointRequest, Reply, RescaleResult, TakenCheckpoint};
use crate::job::state::JobState;
use crate::job::submit::{PreparedJob, plan};
use crate::job::{failure, replacing};
use crate::meta::AcceptedOrder;
use crate::meta::command::Command;
use crate::timeline::{EventKind, event};
use crate::worker_link::Drain;

impl Master {
    /// Cancels the job at once. The user gets the reply when the order is durable.
    pub(super) fn cancel(&mut self, reply: Reply<()>) {
        tracing::info!("cancel requested");
        // The job is ending already. The order is recorded all the same: the next coordinator would otherwise
        // restart the job after a crash.
        let is_ending = matches!(self.lifecycle.state(), JobState::Cancelling | JobState::Failing);
        if self.accepts(Event::CancelRequested) || is_ending {
            return self
                .persist(Some(Continuation::Accepted(reply)), Command::OrderAccepted(AcceptedOrder::Cancel));
        }
        let why = "all its tasks have finished and their output is being published: to give up what is not \
                   visible yet, cancel with --abandon-output";
        // The user may no longer wait.
        let _ = reply.send(Err(why.to_owned()));
    }

    /// Records that a user gives up the final output, which cannot be published. Until the order is durable,
    /// publications continue.
    pub(super) fn abandon_output(&mut self, reply: Reply<Vec<v1::AbandonedOutput>>) {
        // Also when the end is still being written.
        if (self.ledger.next().end.is_none() || self.is_end_published()) && !self.is_abandoning_output() {
            let why = "it has no output that is committed and waits to be published";
            return drop(reply.send(Err(why.to_owned())));
        }
        tracing::warn!("a user gives up output that is not published yet");
        self.persist(Some(Continuation::EndAbandoned(reply)), Command::EndAbandoned);
    }

    /// Whether an order to give up the final output is being written. Until it is durable, nothing else may
    /// end the job.
    pub(super) fn is_abandoning_output(&self) -> bool {
        self.ledger.durable().end.is_some() && self.ledger.next().end.is_none()
    }

    /// Stops the job: its sources end in this attempt, and in every later one until the job has ended.
    pub(super) fn stop(&mut self, drain: Drain, reply: Reply<()>) {
        if self.lifecycle.stage() != Stage::Running {
            let state = self.lifecycle.state().name();
            let hint = "only a RUNNING job whose tasks have all started can be stopped; cancel it instead";
            return drop(reply.send(Err(format!("the job is {state}: {hint}"))));
        }
        if let Err(why) = replacing::check_stop(&self.job.plan, &self.context.registry) {
            return drop(reply.send(Err(why)));
        }
        tracing::info!(?drain, "stop requested");
        // The sources are told when the order is durable. Otherwise the next coordinator might find that some
        // sources have ended and others have not.
        self.persist(Some(Continuation::Accepted(reply)), Command::OrderAccepted(AcceptedOrder::Stop(drain)));
    }

    /// Stops the job of a `SELECT` if these counters say that its sink has all rows that its `LIMIT` allows.
    pub(super) fn stop_at_limit(&mut self, metrics: &v1::TaskMetrics) {
        let Some(counted) = metrics.operators.iter().find(|of| of.operator == RESULT_UID) else { return };
        let sink = self.job.graph.operators.iter().find(|of| of.kind == weir_proto::RESULT_SINK);
        let limit = sink.and_then(|sink| rows_max(sink.inputs.first()?));
        if limit.is_some_and(|limit| counted.records_in >= limit) && self.ledger.next().accepted.is_none() {
            // If not all tasks run yet, the next counters ask again.
            self.stop(Drain::No, oneshot::channel().0);
        }
    }

    /// Ends the sources if a stop was accepted, maybe in an earlier attempt, and all tasks run. An attempt
    /// that only processes in-flight data with an old plan is not stopped; the one after it is.
    pub(super) fn stop_again(&mut self) {
        if let Some(AcceptedOrder::Stop(drain)) = self.ledger.durable().accepted
            && self.lifecycle.stage() == Stage::Running
            && !self.job.is_interim()
        {
            self.stop_triggering();
            if !self.makes_way_for_stop() {
                return;
            }
            self.attempt.stop_sources(drain);
        }
    }

    /// Queues a request that needs a checkpoint.
    pub(super) fn ask(&mut self, request: CheckpointRequest) {
        if self.lifecycle.stage() != Stage::Running || self.orders.is_stopping() {
            let state = self.lifecycle.state().name();
            return request
                .refuse(&format!("the job is {state}: only a RUNNING job whose tasks have all started can"));
        }
        if matches!(self.ledger.next().accepted, Some(AcceptedOrder::Stop(_))) {
            // Nothing is triggered any more: the request would wait until the job has ended.
            return request.refuse(
                "the job is being stopped, and its sinks still deliver the last rows: wait until it has \
                 ended, or cancel it and start it again from its last checkpoint",
            );
        }
        if let Err(why) = replacing::check_checkpoint(&self.job.plan, &self.context.registry) {
            return request.refuse(&why);
        }
        self.checkpointing.ask(request);
    }

    pub(super) fn ask_savepoint(&mut self, directory: Option<String>, reply: Reply<TakenCheckpoint>) {
        match self.savepoint_directory(directory) {
            Ok(directory) => self.ask(CheckpointRequest::Savepoint(directory, reply)),
            Err(why) => drop(reply.send(Err(why))),
        }
    }

    /// `directory` is `None` if the user has not asked for the savepoint. It then goes beside the
    /// checkpoints, unless the job has a directory for savepoints. The last checkpoint would not do: rows are
    /// published and offsets are committed after it.
    pub(super) fn ask_stop(&mut self, directory: Option<String>, drain: Drain, reply: Reply<String>) {
        let directory = directory
            .or_else(|| self.job.plan.options.checkpoints.savepoint_dir.clone())
            .or_else(|| Some(self.job.store.url().to_owned()));
        let may_stop = replacing::check_stop(&self.job.plan, &self.context.registry);
        match may_stop.and_then(|()| self.savepoint_directory(directory)) {
            Ok(directory) => self.ask(CheckpointRequest::Stop(directory, drain, reply)),
            Err(why) => drop(reply.send(Err(why))),
        }
    }

    fn savepoint_directory(&self, directory: Option<String>) -> Result<String, String> {
        let own = || self.job.plan.options.checkpoints.savepoint_dir.clone();
        directory.filter(|directory| !directory.is_empty()).or_else(own).ok_or_else(|| {
            "no directory: name one, or set execution.checkpointing.savepoint-dir in the job".to_owned()
        })
    }

    /// Plans the job at another parallelism, in the background.
    pub(super) fn replan(&mut self, parallelism: u32, reply: Reply<RescaleResult>) {
        let (graph, context) = (self.job.graph_at(parallelism), self.context.clone());
        self.background
            .run(async move { BackgroundResult::Replanned(Box::new(plan(graph, &context).await), reply) });
    }

    pub(super) fn replanned(
        &mut self,
        result: Result<PreparedJob, Vec<Problem>>,
        reply: Reply<RescaleResult>,
    ) {
        match result {
            Err(problems) => drop(reply.send(Err(failure::listed(&problems)))),
            Ok(job) => {
                let needed = job.plan.slots_needed();
                let room = self.context.cluster.room_for(self.id);
                if needed > room {
                    self.context.cluster.want_slots(self.id, needed);
                    let why = failure::waiting_for(needed, room);
                    return drop(reply.send(Err(format!("the job {why}: start more workers first"))));
                }
                self.set_rescale_deadline(job.plan.options.parallelism);
                self.ask(CheckpointRequest::Rescale(Box::new(job), reply));
            }
        }
    }

    /// Triggers a checkpoint if it is needed to learn which splits the tasks have.
    pub(super) fn ask_which_splits(&mut self) {
        if self.discovery.awaits_checkpoint() {
            // Nobody waits for the reply.
            self.ask(CheckpointRequest::Checkpoint(oneshot::channel().0));
        }
    }

    /// All tasks run: triggers the checkpoint after which the target job starts, if there is one.
    pub(super) fn ask_target_checkpoint(&mut self) {
        if let Some(request) = self.job.target_checkpoint() {
            self.ask(request);
        }
    }

    /// The job has slots on a worker that is to be emptied.
    pub(super) fn move_away(&mut self) {
        // A job that runs with an interim plan is about to be deployed again anyway.
        if self.lifecycle.stage() == Stage::Running
            && !self.job.is_interim()
            && let Some(request) = self.slots.move_checkpoint(self.now())
        {
            tracing::info!("takes a checkpoint to move away from a worker that is to be emptied");
            self.ask(request);
        }
    }

    /// The checkpoint for the move is committed: the tasks restart elsewhere.
    pub(super) fn begin_move(&mut self) {
        if self.lifecycle.stage() != Stage::Running || !self.slots.begin_move() {
            return;
        }
        let text = "the job moves away from a worker that is to be emptied; its last checkpoint is committed";
        self.tell(event(EventKind::WorkerDrain, text.to_owned()));
        self.happened(Event::RedeployRequested);
    }
}
