//! How far each operator of a job can be scaled, and how its work divides (pure).

use std::collections::BTreeSet;

use weir_graph::plan::{Phase, PlannedRole};
use weir_graph::{OperatorKind, Partitioning, PlannedOperator, Vertex};

use crate::job::discovery::Splits;
use crate::job::plans::Plans;
use crate::job::vitals::step_name;

/// A job as the autoscaler sees it.
#[derive(Clone, Debug)]
pub(in crate::job) struct Shape {
    /// `parallelism.default`.
    pub(super) parallelism: u32,
    pub(super) key_group_count: u32,
    pub(super) vertices: Vec<VertexShape>,
}

#[derive(Clone, Debug)]
pub(super) struct VertexShape {
    /// The indexes of the source vertices whose rows reach it. A source has its own.
    pub(super) sources: BTreeSet<usize>,
    /// In chain order.
    pub(super) operators: Vec<OperatorShape>,
}

#[derive(Clone, Debug)]
pub(super) struct OperatorShape {
    pub(super) name: String,
    /// The partitions or key groups that its subtasks share; `None` if rows are dealt out evenly.
    pub(super) units: Option<u32>,
    /// Beyond which `parallelism.default` it gains nothing, and what sets that number.
    pub(super) limit: (u32, &'static str),
}

impl OperatorShape {
    /// How many times the work of its busiest subtask it does in all. With 16 partitions, 15 subtasks are no
    /// faster than 8.
    pub(super) fn width(&self, parallelism: u32) -> f64 {
        let subtasks = parallelism.min(self.limit.0).max(1);
        self.units.map_or(subtasks.into(), |units| f64::from(units) / f64::from(units.div_ceil(subtasks)))
    }
}

impl Shape {
    pub(in crate::job) fn of(job: &Plans, splits: &Splits) -> Shape {
        let mut vertices: Vec<VertexShape> = Vec::new();
        for (index, vertex) in job.plan.vertices.iter().enumerate() {
            let inputs = job.plan.inputs_of(vertex.id).filter_map(|edge| vertices.get(edge.source.index()));
            let mut sources: BTreeSet<usize> = inputs.flat_map(|input| &input.sources).copied().collect();
            sources.extend(vertex.operators.iter().any(|of| of.role == PlannedRole::Source).then_some(index));
            vertices.push(VertexShape { sources, operators: operators(job, vertex, splits) });
        }
        let options = &job.plan.options;
        Shape { parallelism: options.parallelism, key_group_count: options.key_group_count, vertices }
    }
}

fn operators(job: &Plans, vertex: &Vertex, splits: &Splits) -> Vec<OperatorShape> {
    let groups = job.plan.options.key_group_count;
    let by_key = (Some(groups), (groups, "pipeline.max-parallelism"));
    let is_keyed =
        job.plan.inputs_of(vertex.id).any(|of| matches!(of.partitioning, Partitioning::Hash { .. }));
    let (mut units, mut of_chain) = (by_key.0.filter(|_| is_keyed), by_key.1);
    let shape = |operator: &PlannedOperator| {
        // At parallelism 1, a chain goes on where it would otherwise end at an exchange.
        let key = if vertex.parallelism == 1 { key_of(operator) } else { None };
        if let Some(splits) = splits.get(&operator.uid) {
            let count = (splits.open.len() + splits.found.len()).max(1) as u32;
            (units, of_chain) = (Some(count), (count, "the partitions of its source"));
        } else if key.is_some() {
            (units, of_chain) = by_key;
        }
        let submitted = job.graph.operators.iter().find(|of| of.uid == operator.uid.as_str());
        let limits = [
            submitted.and_then(|of| of.parallelism).map(|_| (1, "its own parallelism")),
            job.sinks_with_slots()
                .find(|(uid, _)| *uid == operator.uid)
                .map(|(_, slots)| (slots, "its slots")),
            key.filter(Vec::is_empty).map(|_| (1, "its lack of a key")),
            (vertex.parallelism < job.plan.options.parallelism).then_some((vertex.parallelism, "the plan")),
            Some(of_chain),
        ];
        let limit = limits.into_iter().flatten().min_by_key(|(max, _)| *max).unwrap_or(of_chain);
        OperatorShape {
            name: step_name(operator.uid.as_str(), &operator.kind, operator.role.name()),
            units,
            limit,
        }
    };
    vertex.operators.iter().map(shape).collect()
}

fn key_of(operator: &PlannedOperator) -> Option<Vec<String>> {
    if operator.role != PlannedRole::Operator || operator.phase == Phase::Local {
        return None;
    }
    OperatorKind::read_planned(&operator.kind, operator.uid.as_str(), &operator.settings).ok()?.input_key(0)
}
