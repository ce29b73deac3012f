//! Finds a source or sink that rejects everything while nothing takes its dead letters. Such a job is
//! misconfigured, and would otherwise finish, or run for ever, without output. Pure.
//!
//! Only the sum over all subtasks counts, since one of them may have a single bad file. An operator that has
//! ever passed a row on is never at fault, also not after a restore.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_connector_api::Registry;
use weir_core::{OperatorUid, VertexId};
use weir_graph::plan::PlannedRole;
use weir_graph::rules::rule_sources;
use weir_graph::{JobPlan, OutputTag, Target};
use weir_proto::v1::OperatorMetrics;

use super::counters;
use super::record::{JobRecord, drops_bad_records};
use super::state::{TaskKey, TaskState};

/// So many records at the start of an unbounded input must be bad.
const UNBOUNDED_BAD_MIN: u64 = 1000;
/// How long the other subtasks then have to come up with a good record. Readers also emit the bad records of
/// a chunk before its rows.
const PATIENCE: Duration = Duration::from_secs(2);
/// It takes the event time of a source's records, and so is part of reading them.
const WATERMARK: &str = "watermark";

/// Watches the operators of one attempt.
#[derive(Debug, Default)]
pub(super) struct RejectionWatch {
    watched: Vec<WatchedOperator>,
    /// When each running task has last reported its counters.
    reported_at: BTreeMap<TaskKey, Duration>,
}

#[derive(Debug)]
struct WatchedOperator {
    vertex: VertexId,
    /// Its place in the chain.
    index: usize,
    role: PlannedRole,
    is_bounded: bool,
    /// Since when it has rejected enough of an unbounded input.
    suspected_at: Option<Duration>,
}

/// An operator that has rejected everything.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) operator: OperatorUid,
    /// The first reason, and the settings that help.
    pub(super) sentence: String,
}

/// What is upstream of an operator.
#[derive(Clone, Copy, Default)]
struct Upstream {
    is_unbounded: bool,
    has_dead_letters: bool,
}

impl RejectionWatch {
    /// Watches the sources and sinks whose bad records are dropped, unless the user has allowed that.
    pub(super) fn new(plan: &JobPlan, registry: &Registry) -> Self {
        let mut watch = RejectionWatch::default();
        if plan.options.budget.is_some_and(|budget| budget.percent >= 100.0) {
            return watch;
        }
        // A wrong rule must not end the job, and a job does not wait for the end of its rules.
        let of_rules = rule_sources(plan);
        let mut upstream: BTreeMap<(VertexId, usize), Upstream> = BTreeMap::new();
        for vertex in plan.vertices.iter().filter(|vertex| !of_rules.contains(&vertex.id)) {
            for (index, operator) in vertex.operators.iter().enumerate() {
                let mut own = upstream.remove(&(vertex.id, index)).unwrap_or_default();
                let mut is_watched = operator.role != PlannedRole::Operator || operator.kind == WATERMARK;
                if operator.role == PlannedRole::Source
                    && let Some(source) = registry.describe_source(&operator.kind, &operator.settings)
                {
                    own.is_unbounded = !source.is_bounded;
                    is_watched = !source.ignores_parse_errors;
                }
                for route in &operator.routes {
                    let target = match route.target {
                        Target::Operator { index, .. } => (vertex.id, index),
                        Target::Edge(edge) => (plan.edges[edge.index()].target, 0),
                    };
                    let next = upstream.entry(target).or_default();
                    next.is_unbounded |= own.is_unbounded;
                    next.has_dead_letters |= own.has_dead_letters || route.output == OutputTag::DeadLetter;
                }
                // The sink of dead letters may get a single one in a job that is well.
                if is_watched && drops_bad_records(operator) && !own.has_dead_letters {
                    let (vertex, role, is_bounded) = (vertex.id, operator.role, !own.is_unbounded);
                    let watched = WatchedOperator { vertex, index, role, is_bounded, suspected_at: None };
                    watch.watched.push(watched);
                }
            }
        }
        watch
    }

    /// A running task has reported its counters.
    pub(super) fn reported(&mut self, task: TaskKey, now: Duration) {
        self.reported_at.insert(task, now);
    }

    /// The first operator that has rejected all of a bounded input, or the start of an unbounded one.
    pub(super) fn judge(&mut self, record: &JobRecord, now: Duration) -> Option<Rejection> {
        self.watched.iter_mut().find_map(|watched| watched.judge(record, &self.reported_at, now))
    }
}

impl WatchedOperator {
    fn judge(
        &mut self,
        record: &JobRecord,
        reported_at: &BTreeMap<TaskKey, Duration>,
        now: Duration,
    ) -> Option<Rejection> {
        let suspected_at = self.suspected_at.take();
        let (vertex, index) = (self.vertex, self.index);
        let subtasks = || record.tasks_of(vertex).filter_map(|(_, _, metrics)| metrics.operators.get(index));
        if !subtasks().any(|subtask| subtask.has_rejected_all) {
            return None;
        }
        let sum = Some(counters::sum_operator(subtasks())).filter(|sum| sum.has_rejected_all)?;
        let mut open = record.tasks_of(vertex).filter(|(_, state, _)| *state != TaskState::Finished);
        let is_certain = if self.is_bounded {
            open.next().is_none()
        } else {
            // Not the restored count: the user may have corrected the job since.
            if counters::total(sum.bad_reasons.iter().map(|reason| reason.count)) < UNBOUNDED_BAD_MIN {
                return None;
            }
            let due = *self.suspected_at.insert(suspected_at.unwrap_or(now)) + PATIENCE;
            open.all(|(task, ..)| reported_at.get(&task).is_some_and(|at| *at >= due))
        };
        is_certain
            .then(|| Rejection { operator: sum.operator.as_str().into(), sentence: self.sentence(&sum) })
    }

    fn sentence(&self, sum: &OperatorMetrics) -> String {
        let records = match (self.is_bounded, sum.bad_records) {
            (true, 1) => "its only record".to_owned(),
            (true, count) => format!("all its {count} records"),
            (false, count) => format!("all its {count} records so far"),
        };
        let first = sum.bad_reasons.first();
        let first =
            first.map(|first| format!(", the first because {} [{}]", first.first_message, first.code));
        let settings = match self.role {
            PlannedRole::Source => "the format and the columns of the source",
            PlannedRole::Operator => "the column of the event time",
            PlannedRole::Sink => "the settings of the sink",
        };
        format!(
            "'{}' rejected {records}{}. Check {settings}. To go on all the same, keep the records with \
             'dead_letters' (in SQL, 'dead-letters.table'), or drop them with \
             -D dead-letters.budget.share=100%",
            sum.operator,
            first.unwrap_or_default()
        )
    }
}
