//! Acts on the error budget of a job: shows it, raises the alarm once, or fails the job, as `budget.rs`
//! judges. Also fails a job that rejects too many records, as `rejections.rs` and `regression.rs` judge.
//!
//! A job that is to fail first takes a checkpoint, so that the dead letters which spent the budget can be
//! read when somebody comes to look.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use weir_checkpoint::{Manifest, TaskState as KeptState};
use weir_connector_api::metrics::BAD_BY_CODE;
use weir_core::ErrorDomain;
use weir_graph::JobPlan;
use weir_graph::config::{BudgetAction, costs_data};
use weir_graph::plan::PlannedRole;
use weir_proto::v1;

use super::Master;
use crate::checkpoint::failure::{ALL_REJECTED, CheckpointFailure};
use crate::config::seconds;
use crate::job::background::BackgroundResult;
use crate::job::budget::{BudgetChange, RecordCounts};
use crate::job::counters;
use crate::job::failure;
use crate::job::lifecycle::{Event, Stage};
use crate::job::orders::CheckpointRequest;
use crate::job::regression::{Candidate, Verdict};
use crate::job::rejections::Rejection;
use crate::job::replacing::replacing_sink;
use crate::job::state::{TaskKey, TaskState};
use crate::meta::AcceptedOrder;
use crate::timeline::{EventKind, event};

const CODE: &str = "error-budget-spent";
/// Longest wait for the checkpoint that shows the dead letters.
const LETTERS_WAIT: Duration = Duration::from_secs(30);
/// How many places a message names.
const PLACES_NAMED_MAX: usize = 3;
/// Name of the counter in checkpoints.
const RECORDS_OUT: &str = "records-out";

impl Master {
    /// The tasks of an attempt begin with the counters that they restore.
    pub(super) fn budget_begins(&mut self) {
        let Some(budget) = &mut self.budget else { return };
        let restored = self
            .restore
            .tasks()
            .iter()
            .map(|(task, state)| (*task, restored_counts(&self.job.plan, *task, state)));
        budget.attempt_begins(restored.collect());
    }

    /// The same for the tasks of regions that restart.
    pub(super) fn budget_goes_on(&mut self) {
        let Some(budget) = &mut self.budget else { return };
        for (task, state) in self.restore.tasks() {
            budget.task_begins(*task, restored_counts(&self.job.plan, *task, state));
        }
    }

    /// Passes the counters of a task to the budget.
    pub(super) fn count_bad(&mut self, task: TaskKey, metrics: &v1::TaskMetrics) {
        let now = self.now();
        let (Some(budget), Some(vertex)) =
            (&mut self.budget, self.job.plan.vertices.get(task.vertex.index()))
        else {
            return;
        };
        let (plan, registry) = (&self.job.plan, &self.context.registry);
        let allows_none = budget.budget().allows_no_bad_record();
        let mut counts = RecordCounts::default();
        for (planned, operator) in vertex.operators.iter().zip(&metrics.operators) {
            // As in the task. But a wrong format must not empty a table that the job overwrites.
            let is_spared = allows_none
                && operator.bad_records > 0
                && registry
                    .describe_source(&planned.kind, &planned.settings)
                    .is_some_and(|source| source.ignores_parse_errors)
                && replacing_sink(plan, registry).is_none();
            let mut bad = 0;
            for gauge in operator.gauges.iter().filter(|gauge| gauge.name == BAD_BY_CODE) {
                let code = gauge.labels.get("code").cloned().unwrap_or_default();
                if is_spared || !costs_data(&code) {
                    continue;
                }
                *counts.bad.entry((operator.operator.clone(), code)).or_default() += gauge.value as u64;
                bad += gauge.value as u64;
            }
            if planned.role == PlannedRole::Source {
                counts.records = counts.records.saturating_add(operator.records_out).saturating_add(bad);
            }
        }
        budget.counted(task, counts, now);
    }

    /// Judges the budget after a report. `reported` is the state of the task, if that has changed.
    pub(super) fn judge_budget(&mut self, reported: Option<TaskState>) {
        // An attempt that is ending already cannot fail once more.
        if self.lifecycle.stage() != Stage::Running {
            return;
        }
        let (now, now_unix_us) = (self.now(), self.wall_unix_us());
        let Some(budget) = &mut self.budget else { return };
        // The task has failed at the record itself, which says more than the budget could.
        if reported == Some(TaskState::Failed) && budget.budget().allows_no_bad_record() {
            return;
        }
        let change = budget.judge(now);
        let (recent, allowed, is_spent) = (budget.recent(), *budget.budget(), budget.is_spent());
        let sentence = sentence(&recent, allowed.percent, allowed.window);
        self.record.lock().set_error_budget(v1::ErrorBudget {
            records: recent.records,
            bad_records: recent.bad_count(),
            bad_percent: recent.percent(),
            bad_percent_max: allowed.percent,
            window_ms: u64::try_from(allowed.window.as_millis()).unwrap_or(u64::MAX),
            alarm: if is_spent { sentence.clone() } else { String::new() },
        });
        match change {
            Some(BudgetChange::Spent) => {
                tracing::error!(code = CODE, "{sentence}");
                self.tell(event(EventKind::ErrorBudgetSpent, sentence.clone()));
            }
            Some(BudgetChange::Recovered) => {
                tracing::info!("the job is within its error budget: {sentence}");
                self.tell(event(EventKind::ErrorBudgetKept, sentence.clone()));
            }
            None => {}
        }
        if !is_spent || allowed.then == BudgetAction::Alarm {
            return;
        }
        let failure = v1::Failure {
            operator: most(&recent).map(|(operator, _)| operator.clone()).unwrap_or_default(),
            ..failure::of_coordinator(CODE, ErrorDomain::User, sentence, now_unix_us)
        };
        if reported == Some(TaskState::Finished) {
            // The job may be over before a checkpoint is, and would have FINISHED.
            self.happened(Event::Broken(failure));
        } else if change.is_some() {
            self.fail_after_checkpoint(failure);
        }
    }

    /// Fails the job if a source or sink has rejected everything, or if it is about to finish without records
    /// that it had dropped before a restore. Returns whether it did.
    pub(super) fn fail_if_all_rejected(&mut self) -> bool {
        let meta = self.ledger.next();
        // Sources that end by an order have not read all their input.
        let is_stopped = self.orders.is_stopping()
            || matches!(meta.accepted, Some(AcceptedOrder::Stop(_)))
            || meta.placed.as_ref().is_some_and(|placed| placed.is_ending);
        // An old plan lacks what the user has corrected.
        let runs_as_planned =
            matches!(self.lifecycle.stage(), Stage::Running | Stage::Committing) && !self.job.is_interim();
        if is_stopped || !runs_as_planned {
            return false;
        }
        let last = self.restore.manifest().filter(|_| self.lifecycle.stage() == Stage::Committing);
        let lost = last.and_then(|last| self.rejections.lost_before(last));
        let judged = lost.or_else(|| self.rejections.judge(&self.record.lock()));
        self.fail_for(judged)
    }

    /// Fails a stream without checkpoints if a step rejects most of its records.
    pub(super) fn fail_if_mostly_rejected(&mut self) {
        let has_checkpoints = self.job.plan.options.checkpoints.interval.is_some();
        if has_checkpoints || self.lifecycle.stage() != Stage::Running || self.job.is_interim() {
            return;
        }
        let now = self.now();
        let judged = {
            let (plan, record) = (&self.job.plan, self.record.lock());
            let tasks = plan.vertices.iter().flat_map(|vertex| record.tasks_of(vertex.id));
            let reported = tasks.flat_map(|(_, _, metrics)| &metrics.operators);
            self.report_watch.judge(reported, plan, &self.rejections.of_stream, now)
        };
        self.fail_for(judged);
    }

    /// Ends a checkpoint that would drop most records of a step. Returns whether it did.
    pub(super) fn withhold_if_regressed(&mut self, manifest: &Manifest) -> bool {
        let is_on_probation = self.budget.is_none() && self.record.lock().is_on_probation;
        if self.job.is_interim() {
            return false;
        }
        let is_awaited = self.checkpointing.is_requested() || self.discovery.awaits_checkpoint();
        let candidate = Candidate {
            manifest,
            last: self.restore.manifest(),
            plan: &self.job.plan,
            is_awaited,
            watched: &self.rejections.of_stream,
            is_on_probation,
        };
        match self.regression.judge(&candidate, self.now()) {
            Verdict::Commit => return false,
            Verdict::Fail(rejection) => return self.fail_for(Some(rejection)),
            // The run ends at its last checkpoint, so the next revision reads these records.
            Verdict::Hold(_) if self.checkpointing.is_stop() => self.cancel(oneshot::channel().0),
            Verdict::Hold(Rejection { operator, sentence }) => {
                self.tell_warning(&operator.0, ALL_REJECTED, &sentence);
                self.checkpoint_failed(CheckpointFailure::Held { operator: operator.0 });
            }
        }
        true
    }

    fn fail_for(&mut self, judged: Option<Rejection>) -> bool {
        let Some(Rejection { operator, sentence }) = judged else { return false };
        let failure = self.failure(ALL_REJECTED, ErrorDomain::User, sentence);
        self.accepts(Event::Broken(v1::Failure { operator: operator.0, ..failure }))
    }

    /// The checkpoint is taken, or was waited for in vain.
    pub(super) fn fail_for_budget(&mut self, failure: v1::Failure) {
        if !self.accepts(Event::Broken(failure))
            && let Some(budget) = &mut self.budget
        {
            budget.forget_alarm();
        }
    }

    fn fail_after_checkpoint(&mut self, failure: v1::Failure) {
        let (reply, answer) = oneshot::channel();
        self.ask(CheckpointRequest::Checkpoint(reply));
        let pause = self.context.clock.sleep(LETTERS_WAIT);
        self.background.run(async move {
            let taken = tokio::select! {
                answer = answer => answer.unwrap_or_else(|_| Err("the job's tasks were stopped".to_owned())),
                () = pause => Err(format!("it took longer than {}", seconds(LETTERS_WAIT))),
            };
            if let Err(reason) = taken {
                tracing::warn!(reason, "the last dead letters are not shown: no checkpoint could be taken");
            }
            BackgroundResult::BudgetSpent(Box::new(failure))
        });
    }
}

/// Of the counters that the budget looks at, only rows that left sources are restored.
fn restored_counts(plan: &JobPlan, task: TaskKey, state: &KeptState) -> RecordCounts {
    let vertex = plan.vertices.get(task.vertex.index());
    let sources = vertex.into_iter().flat_map(|vertex| &vertex.operators);
    let sources = sources.filter(|operator| operator.role == PlannedRole::Source);
    let restored = sources.flat_map(|source| {
        let parts = state.operators.iter().filter(|operator| operator.uid == source.uid);
        parts.filter_map(|operator| operator.state.counters.get(RECORDS_OUT))
    });
    RecordCounts { records: counters::total(restored.copied()), bad: BTreeMap::new() }
}

/// The place with the most bad records.
fn most(counts: &RecordCounts) -> Option<&(String, String)> {
    counts.bad.iter().max_by_key(|(_, count)| **count).map(|(place, _)| place)
}

fn spelled(window: Duration) -> String {
    match window.as_secs() {
        whole if whole >= 60 && whole.is_multiple_of(60) => format!("{} min", whole / 60),
        _ => seconds(window),
    }
}

fn sentence(counts: &RecordCounts, percent_max: f64, window: Duration) -> String {
    let (bad, records) = (counts.bad_count(), counts.records);
    let mut places: Vec<_> = counts.bad.iter().collect();
    places.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let named = places.iter().take(PLACES_NAMED_MAX);
    let named: Vec<String> =
        named.map(|((operator, code), count)| format!("{count} {code} in '{operator}'")).collect();
    let more = if places.len() > PLACES_NAMED_MAX { ", and others" } else { "" };
    format!(
        "{bad} of the {records} records of the last {} were bad ({:.2} %, {percent_max} % may be): {}{more}",
        spelled(window),
        counts.percent(),
        named.join(", ")
    )
}
