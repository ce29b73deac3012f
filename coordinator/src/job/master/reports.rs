//! Takes the reports of workers about tasks: changes of their state, counters, and crashes.

use weir_checkpoint::{OperatorTaskState, SubtaskState, TaskState as KeptState};
use weir_connector_api::metrics::WARNING;
use weir_core::error::report;
use weir_core::{ErrorDomain, SubtaskIndex, VertexId, WorkerId};
use weir_graph::plan::PlannedRole;
use weir_graph::rules::RELEASE_NOTICE;
use weir_proto::v1::{self, Failure};

use super::Master;
use crate::checkpoint::complete::read_output;
use crate::checkpoint::failure::task_name;
use crate::job::failure;
use crate::job::held_sources::{HeldStep, TRIES_MAX};
use crate::job::lifecycle::{Event, Stage};
use crate::job::quiet_sources::{QuietReport, quiet_since};
use crate::job::replacing::check_checkpoint;
use crate::job::state::{TaskKey, TaskState, reported_state};
use crate::killers::{KILLS_MAX, KILLS_WITHIN, WorkerKill, is_killer, signal_name};
use crate::meta::FinalState;
use crate::meta::command::Command;
use crate::recovery::incidents::Incident;
use crate::timeline::{EventKind, event};

/// To judge the counters of a job reads those of all its tasks. So it is done at most this often per round
/// of heartbeats, and not for each worker.
const JUDGEMENTS_PER_ROUND: usize = 16;
/// In a job with more tasks, the end of one waits for the next write of the metadata. Each write encodes the
/// final states of all, and until then the worker keeps the report for the next leader.
const PROMPT_TASKS_MAX: usize = 16;

impl Master {
    pub(super) fn task_changed(&mut self, worker: WorkerId, change: v1::TaskStateChanged) {
        if self.changed_in_search(&worker, &change) {
            return;
        }
        let state = v1::TaskState::try_from(change.state).ok().and_then(reported_state);
        let (Some(task), Some(state)) = (change.task, state) else {
            tracing::warn!(%worker, "ignored a report without a task or with an impossible state");
            return;
        };
        if !self.is_of_current_task(change.token.as_ref(), change.task) {
            tracing::debug!(%worker, token = ?change.token, "ignored a stale report");
            return;
        }
        let task = TaskKey::from(task);
        let unexplained = || failure::unexplained(state, &worker, self.wall_unix_us());
        let cause = change.failure.clone().unwrap_or_else(unexplained);
        let mut cause = self.located(cause, task, &worker);
        if !self.lifecycle.admits(task, &worker, state) {
            tracing::debug!(%worker, ?task, ?state, "ignored a report that does not fit");
            return;
        }
        let aside_before = self.poison.set_aside_count();
        if let (TaskState::Failed, Some(suspects)) = (state, &change.suspects) {
            let place = (task.vertex.0, suspects.operator_index);
            cause.may_be_one_record =
                self.poison.killed(place, task.subtask, &suspects.rows, cause.chain.join(": "));
        }
        if state == TaskState::Failed {
            self.suspect_worker(task, &worker, &cause);
        }
        if state == TaskState::Initializing {
            self.count_restored(change.restored);
        }
        // Before the event, which may lead to publishing or discarding the output in this report.
        if state == TaskState::Finished
            && let Err(reason) = self.keep_final(task, &change)
        {
            let failure = self.failure("checkpoint-invalid", ErrorDomain::Internal, reason);
            return self.happened(Event::Broken(self.located(failure, task, &worker)));
        }
        if let Some(metrics) = &change.metrics {
            self.count_bad(task, metrics);
            self.watch_rules(task, metrics);
            self.tell_warnings(metrics);
        }
        self.count_last(task, state, change.metrics, change.totals);
        self.judge_budget(Some(state));
        let failed = matches!(state, TaskState::Failed | TaskState::Canceled).then_some(task);
        let changed = Event::TaskChanged { task, worker, state, failure: cause.clone() };
        self.fail_over(failed.into_iter().collect(), cause, changed);
        if let Some(suspects) = change.suspects.filter(|_| self.poison.set_aside_count() > aside_before) {
            self.tell_set_aside(task, suspects.operator_index);
        }
        if state == TaskState::Finished {
            self.task_finished(task);
        }
    }

    /// The operator is looked up in the plan, because the failure of a panic names none.
    fn tell_set_aside(&mut self, task: TaskKey, operator_index: u32) {
        let vertex = self.job.plan.vertices.get(task.vertex.index());
        let operator = vertex.and_then(|vertex| vertex.operators.get(operator_index as usize));
        let operator = operator.map_or("", |operator| operator.uid.as_str());
        let text = format!("the record at which operator '{operator}' fails goes to the dead letters");
        self.tell(event(EventKind::RecordSetAside, text));
    }

    /// Keeps the final state of a finished task, and the output in its report.
    fn keep_final(&mut self, task: TaskKey, change: &v1::TaskStateChanged) -> Result<(), String> {
        let mut kept = match change.final_state.is_empty() {
            true => KeptState::default(),
            false => KeptState::decode(&change.final_state, "final state").map_err(|error| report(&error))?,
        };
        for committable in &change.committables {
            let (uid, output) =
                read_output(committable).map_err(|error| format!("its output cannot be read: {error}"))?;
            let position =
                kept.operators.iter().position(|operator| operator.uid == uid).unwrap_or_else(|| {
                    kept.operators.push(OperatorTaskState { uid, state: SubtaskState::new(task.subtask) });
                    kept.operators.len() - 1
                });
            let known = &mut kept.operators[position].state.committables;
            if !known.contains(&output) {
                known.push(output);
            }
        }
        let is_whole = !change.final_state.is_empty();
        let state = kept.encode().map_err(|error| report(&error))?;
        let left =
            FinalState { state, is_whole, metrics: change.metrics.clone(), totals: change.totals.clone() };
        match self.lifecycle.task_count() {
            ..=PROMPT_TASKS_MAX => self.persist(None, Command::TaskFinished { task, left }),
            _ => self.persist_soon(Command::TaskFinished { task, left }),
        }
        self.attempt.finished(task, kept, is_whole);
        Ok(())
    }

    /// Adds the task and worker to a failure if they are missing.
    fn located(&self, mut failure: v1::Failure, task: TaskKey, worker: &WorkerId) -> v1::Failure {
        if failure.worker.is_empty() {
            failure.worker = worker.0.clone();
        }
        if failure.vertex.is_empty()
            && let Some(vertex) = self.job.plan.vertices.get(task.vertex.index())
        {
            failure.vertex = vertex.name.clone();
            failure.subtask_index = task.subtask.0;
        }
        if failure.failed_at_unix_ms == 0 {
            failure.failed_at_unix_ms = self.wall_unix_us() / 1000;
        }
        failure
    }

    /// Takes the counters in a task's report, and the totals of its sinks if it has finished.
    pub(super) fn count_last(
        &self,
        task: TaskKey,
        state: TaskState,
        metrics: Option<v1::TaskMetrics>,
        totals: Vec<v1::SinkTotals>,
    ) {
        let mut record = self.record.lock();
        if let Some(metrics) = metrics {
            record.set_metrics(task, metrics);
        }
        if state == TaskState::Finished {
            record.add_totals(totals);
        }
    }

    /// Takes counters of running tasks. Those of ended tasks came with their last report, and are newer.
    pub(super) fn count(&mut self, counts: Vec<(TaskKey, v1::TaskMetrics)>) {
        self.unjudged_count += counts.len();
        for (task, metrics) in counts {
            if self.lifecycle.task_state(task) == Some(TaskState::Deploying)
                && metrics.restore_steps > self.record.lock().restore_steps(task)
            {
                self.restore_goes_on();
            }
            if self.lifecycle.task_state(task) == Some(TaskState::Running) {
                self.pace.counted(task, &metrics);
                let sinks = metrics.operators.iter().filter(|of| self.job.hastens_checkpoints(&of.operator));
                let rows = sinks.map(|sink| sink.records_in).fold(0, u64::wrapping_add);
                self.checkpointing.count_output(task, rows);
                self.stop_at_limit(&metrics);
                self.answer_quiet_watermarks(task, &metrics);
                self.answer_held_source(task, &metrics);
            }
            if self.lifecycle.task_state(task).is_some_and(|state| !state.is_final()) {
                self.count_bad(task, &metrics);
                self.watch_rules(task, &metrics);
                self.tell_warnings(&metrics);
                self.record.lock().set_metrics(task, metrics);
            }
        }
        if self.unjudged_count * JUDGEMENTS_PER_ROUND < self.lifecycle.count(TaskState::Running) {
            return;
        }
        self.unjudged_count = 0;
        self.tell_rows();
        self.suspect_slow_workers();
        self.judge_budget(None);
        self.fail_if_all_rejected();
        self.fail_if_mostly_rejected();
    }

    /// Tells each watermark of a task that has `advance_when_idle` since when all its subtasks are quiet.
    fn answer_quiet_watermarks(&mut self, task: TaskKey, metrics: &v1::TaskMetrics) {
        for operator in &metrics.operators {
            let Some(since_unix_ms) = quiet_since(operator) else { continue };
            let vertex = &self.job.plan.vertices[task.vertex.index()];
            let found_count = self.discovery.found_count(&vertex.operators[0].uid);
            let token = self.task_token(task);
            let subtasks = self.quiet_subtasks.entry(operator.operator.clone()).or_default();
            subtasks.reported(QuietReport { subtask: task.subtask, token: token.clone(), since_unix_ms });
            let Some(found_count) = found_count else { continue };
            subtasks.note_found_splits(found_count, self.context.clock.wall_unix_us() / 1000);
            let tasks = (0..vertex.parallelism).map(|index| TaskKey { subtask: SubtaskIndex(index), ..task });
            let tokens = tasks.map(|task| self.task_token(task));
            if let Some(all_since) = self.quiet_subtasks[&operator.operator].all_since(tokens)
                && let Some(link) = self.attempt.link_of(task)
            {
                link.notify(v1::Notify {
                    token: Some(token),
                    task: Some(task.into()),
                    operator: operator.operator.clone(),
                    text: all_since.to_string(),
                    allowance: None,
                    is_end_published: false,
                });
            }
        }
    }

    /// Releases a source that waits for the broadcasts of its job, or takes the next step towards that.
    fn answer_held_source(&mut self, task: TaskKey, metrics: &v1::TaskMetrics) {
        let vertices = &self.job.plan.vertices;
        let is_source =
            |task: TaskKey| vertices[task.vertex.index()].operators[0].role == PlannedRole::Source;
        if !is_source(task) || self.lifecycle.stage() != Stage::Running {
            return;
        }
        let token = self.task_token(task);
        if !self.held_sources.reported(task, token.clone(), metrics) {
            return;
        }
        let sources =
            self.lifecycle.tasks().filter(|(of, state)| is_source(*of) && *state != TaskState::Finished);
        let unfinished: Vec<_> = sources.map(|(source, _)| (source, self.task_token(source))).collect();
        let tries_max = check_checkpoint(&self.job.plan, &self.context.registry).map_or(0, |()| TRIES_MAX);
        let now = self.now();
        match self.held_sources.next_step(&unfinished, tries_max, now) {
            HeldStep::Wait => {}
            HeldStep::Ask(request) => self.ask(request),
            HeldStep::Release => {
                let Some(link) = self.attempt.link_of(task) else { return };
                link.notify(v1::Notify {
                    token: Some(token),
                    task: Some(task.into()),
                    text: RELEASE_NOTICE.to_owned(),
                    ..v1::Notify::default()
                });
            }
        }
    }

    /// A task has restored more of its state, which may have any size. So the timeout starts again.
    fn restore_goes_on(&mut self) {
        match self.lifecycle.stage() {
            Stage::Deploying => self.extend_deadline(),
            _ => self.failover.extend_start(self.now() + self.context.timeouts.deploy),
        }
    }

    fn tell_warnings(&mut self, metrics: &v1::TaskMetrics) {
        for operator in &metrics.operators {
            let warnings = operator.gauges.iter().filter(|gauge| gauge.name == WARNING);
            for (code, text) in warnings.flat_map(|gauge| &gauge.labels) {
                self.tell_warning(&operator.operator, code, text);
            }
        }
    }

    fn watch_rules(&mut self, task: TaskKey, metrics: &v1::TaskMetrics) {
        let (token, link) = (self.task_token(task), self.attempt.link_of(task));
        for text in self.switched_off.reported(task, metrics, &token, link) {
            self.tell(event(EventKind::RuleSwitchedOff, text));
        }
    }

    /// Counters have come: tells the cluster of workers on which tasks are much slower than elsewhere.
    fn suspect_slow_workers(&mut self) {
        let home = |worker: &WorkerId| self.context.cluster.home(worker);
        for worker in self.pace.slow_workers(self.attempt.placement(), home, self.now()) {
            self.context.cluster.blame(&worker, Incident::Slow);
        }
    }

    /// A task has failed. If others of the same operators run elsewhere, that may be the fault of its worker.
    fn suspect_worker(&mut self, task: TaskKey, worker: &WorkerId, cause: &Failure) {
        let is_own = cause.domain == ErrorDomain::User.to_string()
            || cause.may_be_one_record
            || failure::OF_CLUSTER.contains(&cause.code.as_str());
        if is_own {
            return;
        }
        self.slots.suspect(worker.clone());
        let runs_elsewhere = |(other, place): (&TaskKey, &WorkerId)| {
            let is_running = self.lifecycle.task_state(*other) == Some(TaskState::Running);
            other.vertex == task.vertex && place != worker && is_running
        };
        // Where regions restart, the others run on while one outage fails task after task.
        if self.attempt.placement().iter().any(runs_elsewhere) && self.failover.blame(worker) {
            self.context.cluster.blame(worker, Incident::TaskFailed(self.id));
        }
    }

    /// A worker was started again, and reports that a task of this job crashed the process before it.
    pub(super) fn worker_killed(&mut self, crash: &v1::TaskCrash) {
        let (Some(token), Some(task)) = (&crash.token, crash.task) else { return };
        let vertex = self.job.plan.vertices.get(VertexId(task.vertex_id).index());
        let kill = WorkerKill {
            attempt: token.attempt,
            // The plan may have changed since.
            vertex: vertex.map_or_else(|| format!("vertex {}", task.vertex_id), |vertex| vertex.name.clone()),
            subtask: task.subtask_index,
            signal: crash.signal,
            heard_at_unix_ms: self.wall_unix_us() / 1000,
        };
        tracing::error!(?kill, "a task has crashed its worker");
        let (place, signal) = (task_name(&kill.vertex, task.into()), signal_name(kill.signal));
        self.tell(event(
            EventKind::WorkerCrashed,
            format!("{place} has ended the process of its worker by {signal}"),
        ));
        // It is written before the next placement, so that crashes are also counted if the coordinator dies.
        self.persist(None, Command::WorkerKilled(kill));
        self.stop_killer();
    }

    /// Ends the job if it has crashed too many workers, as `killers.rs` decides. While its state is being
    /// read this has no effect, and is done again afterwards.
    pub(super) fn stop_killer(&mut self) {
        let (kills, now) = (&self.ledger.next().worker_kills, self.wall_unix_us());
        let Some(last) = kills.last().filter(|_| is_killer(kills, now / 1000)) else { return };
        let message = format!(
            "a task has ended the process of its worker in {KILLS_MAX} attempts within {} min, at last by \
             {}: the job is not started again, so that others can go on",
            KILLS_WITHIN.as_secs() / 60,
            signal_name(last.signal)
        );
        let failure = v1::Failure {
            vertex: last.vertex.clone(),
            subtask_index: last.subtask,
            is_final: true,
            ..failure::of_coordinator("kills-workers", ErrorDomain::Internal, message, now)
        };
        self.happened(Event::Broken(failure));
    }
}
