//! How a job is doing, derived from the counters of its tasks (pure): rates, the last hour, and a diagnosis.
//! Only the findings of an ended job are stored, so a new leader begins with empty charts.

mod bottleneck;
mod delivery;
mod diagnosis;
mod failures;
mod finding;
mod growth;
mod holds;
mod losses;
mod rates;
mod shortage;
#[cfg(test)]
mod tests;
mod untimely;
mod watch;

use std::collections::VecDeque;

use weir_core::metric;
use weir_proto::v1::{JobDetails, OperatorMetrics, Sample, VertexDetails, Vitals};

pub(super) use self::bottleneck::step_name;
pub(super) use self::delivery::{has_endless_source, waits_for_checkpoints, withheld_sinks};
pub(super) use self::finding::span;
pub(super) use self::growth::StateGrowth;
pub(super) use self::rates::{EdgeRecord, RateWindow, elapsed_ms, of_vertex, spent_ms};
pub(crate) use self::shortage::hide_neighbours;
pub(super) use self::watch::Watch;

/// Two of `VertexDetails.roles`.
const SOURCE: &str = "source";
const SINK: &str = "sink";

const SAMPLE_INTERVAL_MS: i64 = 2000;
/// An hour.
const SAMPLES_MAX: usize = 1800;
/// A minute.
const COST_SAMPLES: usize = 30;

/// A job at a glance. Its details come with the findings of its [`Watch`].
pub(crate) fn vitals(job: &JobDetails, now_unix_ms: i64) -> Vitals {
    let has_ended = job.summary.as_ref().is_some_and(|summary| summary.ended_at_unix_ms > 0);
    let mut vitals = if has_ended { Vitals::default() } else { figures(&job.vertices) };
    vitals.findings = match &job.vitals {
        Some(watched) => watched.findings.clone(),
        // An older coordinator has archived it.
        None => Vec::from_iter(losses::incomplete(job.dropped_records, 0)),
    };
    if let Some(watched) = &job.vitals {
        vitals.scaling = watched.scaling.clone().filter(|_| !has_ended);
        vitals.cpu_s_per_million_records = watched.cpu_s_per_million_records;
    }
    vitals.untimely_keys = untimely::keys(&job.vertices);
    vitals.bottleneck_vertex_id = bottleneck::bottleneck(&job.vertices).map(|vertex| vertex.vertex_id);
    let (health, diagnosis) = diagnosis::diagnose(job, &vitals, now_unix_ms);
    Vitals { health: health.into(), diagnosis, ..vitals }
}

fn figures(vertices: &[VertexDetails]) -> Vitals {
    let mut vitals = Vitals::default();
    for vertex in vertices {
        let Some(rates) = &vertex.rates else { continue };
        let of = |wanted: &str, rates: &[f64]| -> f64 {
            vertex.roles.iter().zip(rates).filter(|(role, _)| *role == wanted).map(|(_, rate)| rate).sum()
        };
        vitals.records_in_per_s += of(SOURCE, &rates.records_out_per_s);
        vitals.records_out_per_s += of(SINK, &rates.records_in_per_s);
    }
    // A source that has finished keeps its last gauges.
    let is_finished = |vertex: &VertexDetails| {
        let finished = weir_proto::v1::TaskState::Finished;
        !vertex.subtasks.is_empty() && vertex.subtasks.iter().all(|subtask| subtask.state() == finished)
    };
    let gauges = vertices
        .iter()
        .filter(|vertex| !is_finished(vertex))
        .flat_map(operators)
        .flat_map(|operator| &operator.gauges);
    vitals.lag_ms = gauges.filter(|of| of.name == metric::RECORDS_LAG_MS).map(|of| of.value as u64).max();
    vitals
}

fn operators(vertex: &VertexDetails) -> &[OperatorMetrics] {
    vertex.metrics.as_ref().map_or(&[], |metrics| &metrics.operators)
}

fn gauge(operator: &OperatorMetrics, name: &str) -> Option<f64> {
    operator.gauges.iter().find(|gauge| gauge.name == name).map(|gauge| gauge.value)
}

/// The least watermark, of the operators that have one and whose input has not ended.
fn watermark_unix_ms(vertices: &[VertexDetails]) -> Option<i64> {
    let all = vertices.iter().flat_map(operators).map(|operator| operator.watermark_in_unix_us);
    all.filter(|at| ![i64::MIN, i64::MAX].contains(at)).min().map(|at| at.div_euclid(1000))
}

/// The last hour of a job.
#[derive(Debug, Default)]
pub(crate) struct Samples(VecDeque<Sample>);

impl Samples {
    /// Whether it is time for the next one.
    pub(super) fn is_due(&self, now_unix_ms: i64) -> bool {
        self.0.back().is_none_or(|last| now_unix_ms - last.at_unix_ms >= SAMPLE_INTERVAL_MS)
    }

    /// Adds one.
    pub(super) fn add(&mut self, vertices: &[VertexDetails], at_unix_ms: i64) {
        let Vitals { records_in_per_s, records_out_per_s, lag_ms, .. } = figures(vertices);
        let rates = || vertices.iter().filter_map(|vertex| vertex.rates.as_ref());
        let state = vertices.iter().filter_map(|vertex| vertex.metrics.as_ref()).map(|of| of.state_bytes);
        if self.0.len() >= SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Sample {
            at_unix_ms,
            records_in_per_s,
            records_out_per_s,
            lag_ms,
            busy: rates().map(|of| of.busy).fold(0.0, f64::max),
            back_pressured: rates().map(|of| of.back_pressured).fold(0.0, f64::max),
            state_bytes: state.fold(0, u64::saturating_add),
            watermark_unix_ms: watermark_unix_ms(vertices),
            late_records_per_s: rates().fold(0.0, |sum, of| sum + of.late_records_per_s),
            cpu_cores: rates().try_fold(0.0, |sum, of| Some(sum + of.cpu_cores?)),
        });
    }

    /// CPU-seconds per million records, over the last minute.
    pub(crate) fn cost(&self) -> Option<f64> {
        let recent = || self.0.iter().rev().take(COST_SAMPLES);
        let cores: f64 = recent().map(|sample| sample.cpu_cores).sum::<Option<f64>>()?;
        let records: f64 = recent().map(|sample| sample.records_in_per_s).sum();
        (records > 0.0).then(|| 1e6 * cores / records)
    }

    /// Those after a time, oldest first.
    pub(crate) fn after(&self, unix_ms: i64) -> Vec<Sample> {
        self.0.iter().filter(|sample| sample.at_unix_ms > unix_ms).copied().collect()
    }
}
