//! Streams and revisions with steps that reject their records.

use weir_checkpoint::SubtaskState;
use weir_core::{JobId, SubtaskIndex};
use weir_graph::plan::Route;

use super::*;
use crate::checkpoint::complete::tests::{chain, empty_manifest};

/// A run of `in -> cast -> out`, with the sink `letters` for the dead letters of `cast`.
struct Run {
    watch: RegressionWatch,
    plan: JobPlan,
    last: Manifest,
    next: Manifest,
    watched: Vec<OperatorUid>,
    is_on_probation: bool,
}

fn graph(source_kind: &str, cast_kind: &str) -> bytes::Bytes {
    let step = |uid: &str, kind: &str, inputs: &[&str]| v1::Operator {
        uid: uid.to_owned(),
        kind: kind.to_owned(),
        inputs: inputs.iter().map(|input| input.to_string()).collect(),
        ..v1::Operator::default()
    };
    let operators = vec![step("in", source_kind, &[]), step("cast", cast_kind, &["in"])];
    v1::JobGraph { operators, ..v1::JobGraph::default() }.encode_to_vec().into()
}

impl Run {
    /// After a revision whose `cast` was another, and has rejected so many of 1,000 records.
    fn after(bad_before: u64) -> Run {
        let mut plan = chain(&[("cast", &[]), ("out", &[]), ("letters", &[])]);
        let operators = &mut plan.vertices[0].operators;
        let target = operators[2].routes.remove(0).target;
        operators[1].routes.push(Route { output: OutputTag::DeadLetter, target });
        operators[2..].iter_mut().for_each(|sink| sink.role = PlannedRole::Sink);
        let state = |uid: &str| OperatorState {
            uid: uid.into(),
            kind: String::new(),
            parallelism: 1,
            subtasks: vec![SubtaskState::new(SubtaskIndex(0))],
        };
        let operators = ["cast", "out", "letters"].map(state).to_vec();
        let next = Manifest { operators, graph: graph("csv", "new"), ..empty_manifest(1) };
        let mut run = Run {
            watch: RegressionWatch::default(),
            plan,
            last: next.clone(),
            next,
            watched: Vec::new(),
            is_on_probation: true,
        };
        run.reads(bad_before, 1000 - bad_before);
        run.last = Manifest { job: JobId(99), graph: graph("csv", "old"), ..run.next.clone() };
        run
    }

    /// Outside probation, and nothing takes the letters of `cast`.
    fn stream() -> Run {
        Run { watched: vec!["cast".into()], is_on_probation: false, ..Run::after(0) }
    }

    fn count(&mut self, operator: usize, name: &str, more: u64) {
        *self.next.operators[operator].subtasks[0].counters.entry(name.to_owned()).or_default() += more;
    }

    fn reads(&mut self, bad: u64, good: u64) -> &mut Run {
        self.count(0, "bad-records", bad);
        self.count(0, RECORDS_IN, bad + good);
        self.count(1, RECORDS_IN, good);
        self.count(2, RECORDS_IN, bad);
        self
    }

    fn judged(&mut self, second: u64, is_awaited: bool) -> &'static str {
        self.next.checkpoint.0 += 1;
        let candidate = Candidate {
            manifest: &self.next,
            last: Some(&self.last),
            plan: &self.plan,
            is_awaited,
            watched: &self.watched,
            is_on_probation: self.is_on_probation,
        };
        match self.watch.judge(&candidate, Duration::from_secs(second)) {
            Verdict::Commit => {
                self.last = self.next.clone();
                "commit"
            }
            Verdict::Hold(_) => "hold",
            Verdict::Fail(_) => "fail",
        }
    }

    fn at(&mut self, second: u64) -> &'static str {
        self.judged(second, false)
    }
}

#[test]
fn only_a_new_majority_of_bad_records_counts() {
    let verdicts = [(10, 9), (9, 1), (50, 50)].map(|(bad, good)| Run::after(5).reads(bad, good).at(0));
    assert_eq!(verdicts, ["fail", "commit", "commit"]);
    assert_eq!([1, 100].map(|bad| Run::after(600).reads(bad, 0).at(0)), ["commit"; 2]);
}

#[test]
fn slow_stream_of_bad_records_is_never_committed() {
    let mut run = Run::after(0);
    assert_eq!(run.at(0), "commit");
    for second in 1..10 {
        assert_eq!(run.reads(1, 0).at(second * 20), "hold");
    }
    assert_eq!(run.reads(1, 0).at(200), "fail");

    let mut slower = Run::after(0);
    assert_eq!([0, 150, 300].map(|second| slower.reads(1, 0).at(second)), ["hold", "hold", "fail"]);
}

#[test]
fn good_record_ends_a_hold() {
    let mut run = Run::after(0);
    assert_eq!(run.reads(1, 0).at(0), "hold");
    assert_eq!(run.reads(0, 5).at(1), "commit");
    assert_eq!(run.reads(1, 0).at(2), "commit", "most of its records are good");
}

#[test]
fn one_bad_record_delays_requests_and_other_output_only_briefly() {
    let mut asked = Run::after(0);
    assert_eq!(asked.reads(1, 0).at(0), "hold");
    assert_eq!([100, 114, 115].map(|second| asked.judged(second, true)), ["hold", "hold", "commit"]);
    assert_eq!(asked.at(116), "commit");
    assert_eq!(asked.reads(1, 0).at(117), "hold", "the next has its own time");

    let mut branched = Run::after(0);
    branched.reads(1, 0).count(1, RECORDS_IN, 7);
    assert_eq!([0, 14, 15].map(|second| branched.at(second)), ["hold", "hold", "commit"]);
}

#[test]
fn record_that_the_revision_before_would_reject_too_is_not_held() {
    let with_graph_before = |source_kind, job| {
        let mut run = Run::after(0);
        run.last = Manifest { graph: graph(source_kind, "new"), job, ..run.last };
        run.reads(3, 0).at(0)
    };
    assert_eq!(with_graph_before("csv", JobId(99)), "commit");
    assert_eq!(with_graph_before("json", JobId(99)), "hold", "its input has changed");
    assert_eq!(with_graph_before("csv", empty_manifest(1).job), "hold", "a new leader knows only this run");
}

#[test]
fn savepoint_is_not_held() {
    let mut run = Run::after(0);
    run.next.kind = CheckpointKind::Savepoint;
    assert_eq!(run.reads(1, 0).at(0), "commit");
}

#[test]
fn stream_stops_when_most_records_are_bad_also_after_many_good_ones() {
    let verdicts = [(1, 0), (9, 0), (50, 50), (10, 9), (2000, 0)].map(|(bad, good)| {
        let mut run = Run::stream();
        assert_eq!(run.reads(0, 1_000_000).at(0), "commit");
        run.reads(bad, good).at(1)
    });
    assert_eq!(verdicts, ["commit", "commit", "commit", "fail", "fail"]);
    let mut with_sink = Run { watched: Vec::new(), ..Run::stream() };
    assert_eq!(with_sink.reads(2000, 0).at(0), "commit");
}

#[test]
fn bad_records_of_a_quiet_stream_add_up_until_good_ones_outnumber_them() {
    let mut run = Run::stream();
    for second in 0..30 {
        assert_eq!(run.reads(1, 0).at(2 * second), "commit");
        assert_eq!(run.reads(0, 1).at(2 * second + 1), "commit");
    }
    assert_eq!(
        [60, 61, 62, 63].map(|second| run.reads(3, 0).at(second)),
        ["commit", "commit", "commit", "fail"]
    );
}

/// When a stream without checkpoints fails, if its source `in` has these bad and good records every 5 s.
fn second_of_failure(rate: i64, records: &[(u64, i64)]) -> Option<u64> {
    let mut plan = chain(&[]);
    plan.vertices[0].parallelism = 1;
    plan.vertices[0].operators[0].settings.insert("rate".to_owned(), Value::Integer(rate));
    plan.options.batch_rows = 100;
    let mut watch = ReportWatch::new(None, Duration::ZERO);
    let mut counters = v1::OperatorMetrics { operator: "in".to_owned(), ..v1::OperatorMetrics::default() };
    (1u64..).zip(records).find_map(|(round, (bad, good))| {
        counters.bad_records += bad;
        counters.records_out = counters.records_out.saturating_add_signed(*good);
        let now = Duration::from_secs(5 * round);
        watch.judge(std::iter::once(&counters), &plan, &["in".into()], now).map(|_| now.as_secs())
    })
}

#[test]
fn stream_without_checkpoints_fails_when_most_records_stay_bad() {
    assert_eq!(second_of_failure(0, &[(0, 5000), (20, 5), (0, 0)]), Some(15));
    assert_eq!(second_of_failure(0, &[(1, 0); 12]), Some(55));
    assert_eq!(second_of_failure(0, &[(100, 1000); 12]), None);
    // The first report has come between the bad records of a batch and its rows.
    assert_eq!(second_of_failure(0, &[(20, 0), (0, 80), (0, 0)]), None);
}

#[test]
fn counts_that_fall_with_a_restarted_region_hide_no_good_records() {
    assert_eq!(second_of_failure(0, &[(0, 90_000), (1, -40_000), (10, 5000), (1, 5000), (1, 5000)]), None);
    assert_eq!(second_of_failure(0, &[(0, 90_000), (1, -40_000), (20, 5), (0, 0)]), Some(20));
}

#[test]
fn paced_source_fails_only_if_its_waiting_rows_cannot_outnumber_its_bad_records() {
    assert_eq!(second_of_failure(1, &[(40, 5), (0, 5), (0, 5)]), None);
    assert_eq!(second_of_failure(1, &[(200, 5), (0, 5)]), Some(10));
}
