//! Samples from taps that the tests feed as a chain does.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::poll;
use weir_core::{Batch, EdgeId, SubtaskIndex, VertexId};
use weir_graph::plan::PlannedRole;
use weir_graph::{Edge, JobOptions, JobPlan, Partitioning, Phase, PlannedOperator, Route, Target, Vertex};
use weir_operator_api::OutputTag::{Late, Main};
use weir_testkit::{FakeClock, read_rows, schema};

use super::*;
use crate::task_key::TaskKey;

/// The chain `a -> b`. The late rows of `b` go to vertex 1.
fn open(taps: &Taps, job: u128, subtask: u32) -> Arc<Tap> {
    let operator = |uid: &str, output, target| PlannedOperator {
        uid: uid.into(),
        kind: "any".to_owned(),
        role: PlannedRole::Operator,
        settings: BTreeMap::new(),
        phase: Phase::Whole,
        inputs: Vec::new(),
        output: schema("k STRING"),
        projection: None,
        routes: vec![Route { output, target }],
    };
    let chained = Target::Operator { index: 1, input: 0 };
    let operators = vec![operator("a", Main, chained), operator("b", Late, Target::Edge(EdgeId(0)))];
    let (source, target, partitioning) = (VertexId(0), VertexId(1), Partitioning::Forward);
    let plan = JobPlan {
        name: "job".to_owned(),
        options: JobOptions::read(&BTreeMap::new(), &mut Vec::new()),
        vertices: vec![Vertex { id: source, name: "a -> b".to_owned(), parallelism: 2, operators }],
        edges: vec![Edge {
            id: EdgeId(0),
            source,
            target,
            input: 0,
            partitioning,
            schema: schema("k STRING"),
        }],
    };
    taps.open(JobId(job), Arc::new(plan), TaskKey { vertex: source, subtask: SubtaskIndex(subtask) })
}

fn batch(rows: &str) -> Batch {
    Batch::new(read_rows(&schema("k STRING"), rows), 0)
}

fn of(operator: &str, limit: u32) -> v1::SampleRowsRequest {
    v1::SampleRowsRequest { operator: operator.to_owned(), limit, wait_ms: 5000, ..Default::default() }
}

/// The rows of a sample of job 1, while `run` feeds the taps.
async fn sampled(taps: &Taps, request: v1::SampleRowsRequest, run: impl FnOnce()) -> Vec<String> {
    let clock = FakeClock::default();
    let mut taking = Box::pin(sample::take(taps, JobId(1), &request, &clock));
    assert!(poll!(&mut taking).is_pending());
    run();
    let (outputs, ()) = futures::join!(taking, async { clock.advance(Duration::from_secs(5)) });
    let mut lines = Vec::new();
    for v1::SampledOutput { operator, output, rows, .. } in outputs.expect("a sample") {
        let line = |row: &v1::SampledRow| {
            format!("{operator}.{output} {} {}", row.subtask_index, row.values[0].text)
        };
        lines.extend(rows.iter().map(line));
    }
    lines
}

#[tokio::test]
async fn sample_has_only_the_rows_of_its_job_and_place() {
    let taps = Taps::default();
    let (own, other) = (open(&taps, 1, 0), open(&taps, 2, 0));
    let run = || {
        other.pass(1, Late, &batch("foreign"));
        own.pass(0, Main, &batch("x"));
        own.pass(1, Main, &batch("y"));
        own.pass(1, Late, &batch("z"));
    };
    assert_eq!(sampled(&taps, of("a", 9), run).await, ["a.main 0 x"]);
    assert_eq!(sampled(&taps, of("b", 9), run).await, ["b.late 0 z", "b.main 0 y"]);
    let main = v1::SampleRowsRequest { output: "main".to_owned(), ..of("b", 9) };
    assert_eq!(sampled(&taps, main, run).await, ["b.main 0 y"]);
    let edge = v1::SampleRowsRequest { target_vertex_id: Some(1), ..of("", 9) };
    assert_eq!(sampled(&taps, edge, run).await, ["b.late 0 z"]);
}

#[tokio::test]
async fn sample_is_bounded_and_leaves_no_reader_behind() {
    let taps = Taps::default();
    let (first, second) = (open(&taps, 1, 0), open(&taps, 1, 1));
    let flood = || {
        first.pass(0, Main, &batch(&"x".repeat(5000)));
        (0..1000).for_each(|_| second.pass(0, Main, &batch("y\nz")));
    };
    let cut = format!("a.main 0 {}…", "x".repeat(1000));
    assert_eq!(sampled(&taps, of("a", 2), flood).await, [cut.as_str(), "a.main 1 y"]);
    assert!(!second.has_readers());
    assert_eq!(sampled(&taps, of("a", 2), || ()).await, [""; 0], "nothing has passed in time");
    first.pass(1, Main, &batch("x"));
    assert!(!first.has_readers());
}
