//! Finds the operators whose bad records are lost, and judges those whose input has ended. `regression.rs`
//! judges the checkpoints of a stream. Pure.
//!
//! A source or sink that has rejected everything is misconfigured. Only the sum over all subtasks counts,
//! since one of them may have a single bad file.

use std::collections::BTreeMap;

use weir_checkpoint::Manifest;
use weir_connector_api::Registry;
use weir_core::{OperatorUid, VertexId};
use weir_graph::bad_records::needs_every_record;
use weir_graph::geofence::FENCES_CHECK;
use weir_graph::plan::PlannedRole;
use weir_graph::rules::{RULES, RULES_CHECK, rule_sources};
use weir_graph::{JobPlan, OutputTag, Target};
use weir_proto::v1::OperatorMetrics;

use super::counters::{self, BAD_RECORDS};
use super::record::{JobRecord, drops_bad_records};
use super::state::TaskState;

/// An error budget above this share allows most records to be bad.
const MOST_PERCENT: f64 = 50.0;
/// It takes the event time of a source's records, and so is part of reading them.
const WATERMARK: &str = "watermark";

/// The remedies for a job that is right as it is.
pub(super) const TO_GO_ON: &str = "To go on all the same, keep the records with 'dead_letters' (in SQL, \
                                   'dead-letters.table'), or drop them with \
                                   -D dead-letters.budget.share=100%";

/// Watches the operators of one attempt.
#[derive(Debug, Default)]
pub(super) struct RejectionWatch {
    watched: Vec<WatchedOperator>,
    /// Those that stop a stream when most of their records are bad.
    pub(super) of_stream: Vec<OperatorUid>,
    /// Those that must not have lost a record, because the job ends.
    strict: Vec<OperatorUid>,
}

/// A source or sink whose input ends.
#[derive(Debug)]
struct WatchedOperator {
    vertex: VertexId,
    /// Its place in the chain.
    index: usize,
    role: PlannedRole,
}

/// An operator that has rejected too many records.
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
    /// Watches the operators whose bad records are dropped, unless the user has allowed that.
    pub(super) fn new(plan: &JobPlan, registry: &Registry) -> Self {
        let mut watch = RejectionWatch::default();
        if plan.options.budget.is_some_and(|budget| budget.percent >= 100.0) {
            return watch;
        }
        // A wrong rule must not end the job, and a job does not wait for the end of its rules.
        let of_rules = rule_sources(plan);
        let mut upstream: BTreeMap<(VertexId, usize), Upstream> = BTreeMap::new();
        let mut is_stream = false;
        for vertex in plan.vertices.iter().filter(|vertex| !of_rules.contains(&vertex.id)) {
            for (index, operator) in vertex.operators.iter().enumerate() {
                let mut own = upstream.remove(&(vertex.id, index)).unwrap_or_default();
                let mut is_watched = ![RULES_CHECK, FENCES_CHECK].contains(&operator.kind.as_str());
                if operator.role == PlannedRole::Source
                    && let Some(source) = registry.describe_source(&operator.kind, &operator.settings)
                {
                    own.is_unbounded = !source.is_bounded;
                    is_stream |= own.is_unbounded;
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
                if !is_watched || !drops_bad_records(operator) || own.has_dead_letters {
                    continue;
                }
                // The counter of `rules` includes rules that were switched off, which cost no record.
                if operator.kind != RULES {
                    watch.strict.push(operator.uid.clone());
                }
                watch.of_stream.push(operator.uid.clone());
                let is_connector = operator.role != PlannedRole::Operator || operator.kind == WATERMARK;
                if is_connector && !own.is_unbounded {
                    watch.watched.push(WatchedOperator { vertex: vertex.id, index, role: operator.role });
                }
            }
        }
        if !is_stream || plan.options.budget.is_some_and(|budget| budget.percent > MOST_PERCENT) {
            watch.of_stream.clear();
        }
        if !needs_every_record(plan, |_| !is_stream) {
            watch.strict.clear();
        }
        watch
    }

    /// The first operator that had lost records by this checkpoint, although the job needs every record.
    /// Tasks fail at such a record, so the count can only come from the restored state of another run.
    pub(super) fn lost_before(&self, checkpoint: &Manifest) -> Option<Rejection> {
        let mut strict = checkpoint.operators.iter().filter(|operator| self.strict.contains(&operator.uid));
        strict.find_map(|operator| {
            let counts = operator.subtasks.iter().filter_map(|subtask| subtask.counters.get(BAD_RECORDS));
            let count = Some(counters::total(counts.copied())).filter(|count| *count > 0)?;
            let sentence = format!(
                "'{}' met a bad record before the job was restored ({count} in all), so the result is \
                 incomplete. Correct the records or the job, and run it from the beginning. To finish \
                 without them, run it from its last checkpoint with -D dead-letters.budget.share=100%",
                operator.uid
            );
            Some(Rejection { operator: operator.uid.clone(), sentence })
        })
    }

    /// The first operator that has rejected all of a bounded input.
    pub(super) fn judge(&self, record: &JobRecord) -> Option<Rejection> {
        self.watched.iter().find_map(|watched| watched.judge(record))
    }
}

impl WatchedOperator {
    fn judge(&self, record: &JobRecord) -> Option<Rejection> {
        let (vertex, index) = (self.vertex, self.index);
        if record.tasks_of(vertex).any(|(_, state, _)| state != TaskState::Finished) {
            return None;
        }
        let subtasks = record.tasks_of(vertex).filter_map(|(_, _, metrics)| metrics.operators.get(index));
        let sum = Some(counters::sum_operator(subtasks)).filter(|sum| sum.has_rejected_all)?;
        Some(Rejection { operator: sum.operator.as_str().into(), sentence: self.sentence(&sum) })
    }

    fn sentence(&self, sum: &OperatorMetrics) -> String {
        let records = match sum.bad_records {
            1 => "its only record".to_owned(),
            count => format!("all its {count} records"),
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
            "'{}' rejected {records}{}. Check {settings}. {TO_GO_ON}",
            sum.operator,
            first.unwrap_or_default()
        )
    }
}
