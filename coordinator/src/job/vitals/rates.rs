//! Turns the counters of a task into rates (pure). The time between two reports is the task's own, so that a
//! late heartbeat distorts nothing.

use std::collections::VecDeque;

use weir_core::{OutputTag, metric};
use weir_graph::JobPlan;
use weir_graph::plan::Target;
use weir_proto::v1::{EdgeDetails, OperatorMetrics, Rates, TaskMetrics, VertexDetails};

use crate::job::counters;
use crate::job::state::TaskState;

/// Time between two reports that are kept.
const STEP_MS: u64 = 1000;
/// Reports that are kept. They span five seconds.
const REPORTS_MAX: usize = 6;

/// Some earlier reports of one task.
#[derive(Debug, Default)]
pub(in crate::job) struct RateWindow(VecDeque<Report>);

#[derive(Debug)]
struct Report {
    elapsed_ms: u64,
    busy_ms: u64,
    back_pressured_ms: u64,
    cpu_us: u64,
    late_records: u64,
    /// Rows into and out of each operator, and its milliseconds.
    records: Vec<[u64; 3]>,
}

fn late_records(metrics: &TaskMetrics) -> u64 {
    counters::total(metrics.operators.iter().map(|operator| operator.late_records))
}

pub(in crate::job) fn spent_ms(operator: &OperatorMetrics) -> u64 {
    super::gauge(operator, metric::SPENT_TIME).unwrap_or_default() as u64
}

pub(in crate::job) fn elapsed_ms(metrics: &TaskMetrics) -> u64 {
    metrics.busy_ms.saturating_add(metrics.idle_ms).saturating_add(metrics.back_pressured_ms)
}

impl RateWindow {
    /// The task has reported.
    pub(in crate::job) fn add(&mut self, state: TaskState, metrics: &TaskMetrics) {
        let elapsed_ms = elapsed_ms(metrics);
        // Before it runs, a task may not have restored its counters.
        if state != TaskState::Running
            || elapsed_ms == 0
            || self.0.back().is_some_and(|last| elapsed_ms.saturating_sub(last.elapsed_ms) < STEP_MS)
        {
            return;
        }
        if self.0.len() >= REPORTS_MAX {
            self.0.pop_front();
        }
        let records =
            metrics.operators.iter().map(|of| [of.records_in, of.records_out, spent_ms(of)]).collect();
        let TaskMetrics { busy_ms, back_pressured_ms, .. } = *metrics;
        let (cpu_us, late_records) = (metrics.cpu_us(), late_records(metrics));
        self.0.push_back(Report { elapsed_ms, busy_ms, back_pressured_ms, cpu_us, late_records, records });
    }

    /// The rates from the oldest report to `now`.
    pub(in crate::job) fn rates(&self, now: &TaskMetrics) -> Option<Rates> {
        let first = self.0.front()?;
        let span_ms = elapsed_ms(now).checked_sub(first.elapsed_ms).filter(|span| *span >= STEP_MS / 2)?;
        let per_ms = |now: u64, before: u64| now.saturating_sub(before) as f64 / span_ms as f64;
        let operators = || now.operators.iter().zip(&first.records);
        Some(Rates {
            busy: per_ms(now.busy_ms, first.busy_ms).min(1.0),
            back_pressured: per_ms(now.back_pressured_ms, first.back_pressured_ms).min(1.0),
            records_in_per_s: operators().map(|(now, of)| 1e3 * per_ms(now.records_in, of[0])).collect(),
            records_out_per_s: operators().map(|(now, of)| 1e3 * per_ms(now.records_out, of[1])).collect(),
            cpu_cores: now.cpu_us.map(|cpu_us| per_ms(cpu_us, first.cpu_us) / 1e3),
            late_records_per_s: 1e3 * per_ms(late_records(now), first.late_records),
            time_shares: operators().map(|(now, of)| per_ms(spent_ms(now), of[2]).min(1.0)).collect(),
        })
    }
}

/// The rates of a vertex, from those of its subtasks.
pub(in crate::job) fn of_vertex<'a>(subtasks: impl Iterator<Item = &'a Rates>) -> Option<Rates> {
    subtasks.cloned().reduce(|mut all, one| {
        let add =
            |sums: &mut [f64], more: &[f64]| sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        add(&mut all.records_in_per_s, &one.records_in_per_s);
        add(&mut all.records_out_per_s, &one.records_out_per_s);
        all.time_shares.iter_mut().zip(&one.time_shares).for_each(|(most, share)| *most = most.max(*share));
        Rates {
            busy: all.busy.max(one.busy),
            back_pressured: all.back_pressured.max(one.back_pressured),
            cpu_cores: all.cpu_cores.zip(one.cpu_cores).map(|(sum, more)| sum + more),
            late_records_per_s: all.late_records_per_s + one.late_records_per_s,
            ..all
        }
    })
}

/// An edge of a plan.
#[derive(Debug)]
pub(in crate::job) struct EdgeRecord {
    ends: [u32; 2],
    partitioning: &'static str,
    /// The index of the operator whose main output it carries.
    sender: Option<usize>,
    is_only_input: bool,
}

impl EdgeRecord {
    /// All edges of a plan.
    pub(in crate::job) fn all(plan: &JobPlan) -> Vec<EdgeRecord> {
        let record = |edge: &weir_graph::plan::Edge| {
            let mut senders = plan.vertices[edge.source.index()].operators.iter();
            let route = (OutputTag::Main, Target::Edge(edge.id));
            EdgeRecord {
                ends: [edge.source.0, edge.target.0],
                partitioning: edge.partitioning.name(),
                sender: senders.position(|of| of.routes.iter().any(|of| (of.output, of.target) == route)),
                is_only_input: plan.edges.iter().filter(|other| other.target == edge.target).count() == 1,
            }
        };
        plan.edges.iter().map(record).collect()
    }

    /// The edge with what flows on it.
    pub(in crate::job) fn details(&self, vertices: &[VertexDetails]) -> EdgeDetails {
        let [source, target] = self.ends.map(|id| vertices.get(id as usize).and_then(|of| of.rates.as_ref()));
        let records_per_s = match self.sender {
            Some(index) => source.and_then(|of| of.records_out_per_s.get(index)),
            None => target.filter(|_| self.is_only_input).and_then(|of| of.records_in_per_s.first()),
        };
        // A receiver that is idle has room, so the sender waits for another one.
        let waited =
            source.zip(target).map(|(from, to)| from.back_pressured.min(to.busy + to.back_pressured));
        EdgeDetails {
            source_vertex_id: self.ends[0],
            target_vertex_id: self.ends[1],
            partitioning: self.partitioning.to_owned(),
            records_per_s: records_per_s.copied(),
            back_pressured: waited.unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_counts_are_no_burst_of_records() {
        let report = |busy_ms, records_in| TaskMetrics {
            busy_ms,
            cpu_us: Some(busy_ms * 250),
            operators: vec![OperatorMetrics {
                records_in,
                late_records: records_in / 100,
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut window = RateWindow::default();
        window.add(TaskState::Deploying, &report(30, 0));
        window.add(TaskState::Running, &report(500, 30_200));
        let rates = window.rates(&report(1500, 30_600)).expect("a second has passed");
        assert_eq!(
            (rates.records_in_per_s[0], rates.late_records_per_s, rates.cpu_cores),
            (400.0, 4.0, Some(0.25))
        );
    }

    #[test]
    fn rates_are_those_of_the_last_five_seconds() {
        // It is restored with a million rows, works for ten seconds, and then waits for room.
        let at = |second: u64| TaskMetrics {
            busy_ms: second.min(10) * 1000,
            back_pressured_ms: second.saturating_sub(10) * 1000,
            operators: vec![OperatorMetrics {
                records_in: 1_000_000 + 50 * second.min(10),
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut window = RateWindow::default();
        let mut rates = |second| {
            window.add(TaskState::Running, &at(second));
            window.rates(&at(second)).map(|of| (of.busy, of.back_pressured, of.records_in_per_s[0]))
        };
        let all: Vec<_> = (1..=15).map(&mut rates).collect();
        assert_eq!([all[0], all[1]], [None, Some((1.0, 0.0, 50.0))]);
        assert_eq!([all[11], all[14]], [Some((0.6, 0.4, 30.0)), Some((0.0, 1.0, 0.0))]);
    }
}
