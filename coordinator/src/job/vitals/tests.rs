//! Tests of the diagnosis, and the counters that the tests of all findings are made from.

use weir_proto::v1::{self, Health, JobFinding, JobState};

use super::finding::Kind;
use super::*;

pub(super) const CALM: (f64, f64) = (0.1, 0.0);

/// A vertex whose subtasks have these shares of busy and backpressured time.
pub(super) fn vertex(vertex_id: u32, chain: &[(&str, &str)], shares: &[(f64, f64)]) -> VertexDetails {
    let operators =
        chain.iter().map(|(uid, _)| OperatorMetrics { operator: (*uid).into(), ..Default::default() });
    let metrics = Some(v1::TaskMetrics { operators: operators.collect(), ..Default::default() });
    let subtask = |(subtask_index, &(busy, back_pressured)): (u32, &(f64, f64))| {
        let records_out_per_s = vec![5.0; chain.len()];
        let rates = Some(v1::Rates { busy, back_pressured, records_out_per_s, ..Default::default() });
        let (state, metrics) = (v1::TaskState::Running.into(), metrics.clone());
        v1::SubtaskDetails { subtask_index, state, metrics, rates, ..Default::default() }
    };
    let subtasks: Vec<_> = (0..).zip(shares).map(subtask).collect();
    VertexDetails {
        vertex_id,
        name: chain[0].0.to_owned(),
        parallelism: shares.len() as u32,
        rates: of_vertex(subtasks.iter().flat_map(|of| &of.rates)),
        roles: chain.iter().map(|(_, role)| (*role).to_owned()).collect(),
        metrics,
        subtasks,
    }
}

pub(super) fn operator(metrics: &mut Option<v1::TaskMetrics>, index: usize) -> &mut OperatorMetrics {
    &mut metrics.as_mut().expect("it has some").operators[index]
}

pub(super) fn set(metrics: &mut Option<v1::TaskMetrics>, index: usize, name: &str, value: f64) {
    let labels = [("topic", "trucks"), ("partition", "7")].map(|(name, of)| (name.into(), of.into())).into();
    operator(metrics, index).gauges.push(v1::Gauge { name: name.to_owned(), labels, value });
}

fn job(state: JobState, findings: Vec<JobFinding>) -> JobDetails {
    let summary = Some(v1::JobSummary { state: state.into(), running_task_count: 1, ..Default::default() });
    let vitals = Some(Vitals { findings, ..Default::default() });
    JobDetails {
        summary,
        vertices: vec![vertex(0, &[("in", "source")], &[CALM])],
        vitals,
        ..Default::default()
    }
}

fn said(job: &JobDetails) -> (Health, String) {
    let vitals = vitals(job, 0);
    (vitals.health(), vitals.diagnosis)
}

#[test]
fn gravest_finding_is_told_and_a_healthy_job_hides_no_record() {
    let grave = JobFinding { is_grave: true, ..Kind::LateRecords.found("late".into()) };
    let findings = vec![Kind::BadRecords.found("bad".into()), grave];
    assert_eq!(said(&job(JobState::Running, findings)), (Health::Bad, "late".into()));
    let healthy = JobDetails { late_records: 1, ..job(JobState::Running, Vec::new()) };
    assert_eq!(said(&healthy), (Health::Good, "keeps up with its input; it has had 1 late record".into()));
}

#[test]
fn job_that_was_archived_without_findings_is_judged_by_its_counts() {
    let ended = JobDetails { vitals: None, bad_records: 19, ..job(JobState::Finished, Vec::new()) };
    assert_eq!(said(&ended), (Health::Ended, "has finished; it has had 19 bad records".into()));
    let text = "has finished, but its result is incomplete: it lacks 19 bad records";
    assert_eq!(said(&JobDetails { dropped_records: 19, ..ended }), (Health::Warning, text.into()));
}

#[test]
fn lag_of_a_finished_source_does_not_count() {
    let mut vertices = job(JobState::Running, Vec::new()).vertices;
    set(&mut vertices[0].metrics, 0, metric::RECORDS_LAG_MS, 42_000.0);
    assert_eq!(figures(&vertices).lag_ms, Some(42_000));
    vertices[0].subtasks[0].state = v1::TaskState::Finished.into();
    assert_eq!(figures(&vertices).lag_ms, None);
}

#[test]
fn two_failed_checkpoints_in_a_row_are_an_alarm() {
    use v1::CheckpointStatus::{Completed, Failed, InProgress};
    let health = |statuses: &[v1::CheckpointStatus]| {
        let latest =
            statuses.iter().map(|of| v1::CheckpointDetails { status: (*of).into(), ..Default::default() });
        let checkpoints = Some(v1::CheckpointOverview { latest: latest.collect(), ..Default::default() });
        said(&JobDetails { checkpoints, ..job(JobState::Running, Vec::new()) }).0
    };
    assert_eq!(health(&[InProgress, Failed, Failed, Completed]), Health::Bad);
    assert_eq!(health(&[Failed, Completed, Failed]), Health::Good);
}

#[test]
fn samples_have_the_least_watermark_and_give_the_cost_of_the_last_minute() {
    let mut vertices = [vertex(0, &[("in", "source"), ("window", "operator"), ("out", "sink")], &[CALM])];
    for (index, at) in [i64::MIN, 9000, 7000].into_iter().enumerate() {
        operator(&mut vertices[0].metrics, index).watermark_in_unix_us = at;
    }
    let mut samples = Samples::default();
    let costs = [None, Some(2.0), Some(0.5)].map(|cores| {
        vertices[0].rates.as_mut().expect("it has some").cpu_cores = cores;
        (0..COST_SAMPLES).for_each(|_| samples.add(&vertices, 1));
        samples.cost()
    });
    assert_eq!(costs, [None, Some(400_000.0), Some(100_000.0)], "of five records a second");
    assert_eq!(samples.after(0)[0].watermark_unix_ms, Some(7));
}
