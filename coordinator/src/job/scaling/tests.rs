//! The autoscaler on the model of a job.

use std::time::Duration;

use weir_core::metric;
use weir_proto::v1::{Gauge, OperatorMetrics, TaskMetrics};

use super::model::{Model, SPEED};
use super::shape::{OperatorShape, VertexShape};
use super::{Autoscaler, Shape, Situation, TaskCounts};

const HOUR: u64 = 3600;
const NONE: [u32; 0] = [];

#[track_caller]
fn assert_says(job: &Model, text: &str) {
    assert!(job.advice.reason.contains(text), "{}", job.advice.reason);
}

/// A job at some utilization: its steps under steady load, after a fourfold rise, and after the fall.
fn steps(parallelism: u32, (seed, utilization): (u64, f64), steady_s: u64) -> [Vec<u32>; 3] {
    let (mut job, load) = (Model::new(parallelism, seed), utilization * f64::from(parallelism));
    (job.noise, job.overhead) = (0.2, 0.1);
    [(load, steady_s), (4.0 * load, HOUR), (load, HOUR)].map(|(load, seconds)| {
        let steps = job.run(load, seconds);
        assert!(job.lag() < 30.0 * load * SPEED, "seed {seed}: it is behind after {steps:?}");
        steps
    })
}

#[test]
fn fourfold_rise_takes_one_step_and_the_fall_two() {
    assert_eq!(steps(4, (0, 0.7), HOUR).map(|steps| steps.len()), [0, 1, 2]);
}

/// It prints the steps that docs/performance.md reports.
#[test]
#[ignore = "make test-long"]
fn simulated_days_on_many_cores() {
    let starts = [2, 8, 32].into_iter().flat_map(|of| [0.45, 0.7, 0.9].map(|utilization| (of, utilization)));
    for (seed, (parallelism, utilization)) in (1..).zip(starts) {
        let [day, rise, fall] = steps(parallelism, (seed, utilization), 24 * HOUR);
        eprintln!("{parallelism} at {utilization}: steady day {day:?}, rise {rise:?}, fall {fall:?}");
        assert!(day.len() <= 2 && (1..=3).contains(&rise.len()) && (1..=3).contains(&fall.len()));
    }
}

#[test]
fn capacity_is_learned_under_backlog_and_a_step_down_halves_at_most() {
    let mut job = Model::new(2, 0);
    job.overhead = 1.0;
    assert_eq!(job.run(0.1, 600), NONE, "it is always busy, and keeps up");
    assert_eq!(job.run(10.0, 600), [17]);
    assert_eq!(job.run(0.1, 2 * HOUR), [9, 5, 3, 2, 1]);
}

#[test]
fn full_cores_ask_for_workers_and_not_for_subtasks() {
    let mut job = Model::new(4, 0);
    job.cores = 1.0;
    assert_eq!(job.run(2.0, 120), NONE);
    assert_says(&job, "too few cores");
    assert_eq!((job.advice.slots_wanted, job.advice.cores_wanted.ceil()), (4, 4.0));
    job.cores = 4.0;
    assert_eq!(job.run(2.0, 5).len(), 1, "it spreads to the new workers");
}

#[test]
fn waiting_for_its_own_operator_is_work_and_waiting_for_memory_is_not() {
    let mut job = Model::new(1, 0);
    (job.computes, job.cores) = (false, 1.0);
    assert_eq!(job.run(3.0, 600), [5]);
    job.distort = |task| task.memory_wait_ms = std::mem::take(&mut task.operator_wait_ms);
    job.restart(1, 0.0);
    assert_eq!(job.run(3.0, 600), NONE);
    assert_says(&job, "wait for memory");
}

#[test]
fn unknown_load_is_not_taken_for_none() {
    fn add(task: &mut TaskMetrics, name: &str) {
        task.operators[0].gauges.push(Gauge { name: name.to_owned(), value: 1e5, ..Gauge::default() });
    }
    let check = |distort: fn(&mut TaskMetrics), reason| {
        let mut job = Model::new(4, 0);
        job.distort = distort;
        assert_eq!(job.run(0.1, 1200), NONE, "{reason}");
        assert_says(&job, reason);
    };
    check(|task| task.operators[0].gauges.clear(), "no source reports");
    check(|task| (0..2).for_each(|_| add(task, metric::PARTITION_SPLIT)), "no source reports");
    check(|task| add(task, metric::RECORDS_LAG_MS), "backlog of unknown size");
    check(|task| task.cpu_us = None, "version 0.1");
    check(|task| (task.busy_ms, task.idle_ms) = (1, 1), "silent");
}

#[test]
fn restart_begins_the_measurement_anew() {
    let mut job = Model::new(1, 0);
    for _ in 0..2 {
        job.restart(1, 0.0);
        assert_eq!(job.run(3.0, 85), NONE);
        assert_says(&job, "measured for 90 s first");
    }
    assert_eq!(job.run(3.0, 5).len(), 1);
}

#[test]
fn hot_key_is_named_and_not_scaled_for() {
    let mut job = Model::new(8, 0);
    job.hot_share = 0.6;
    assert_eq!(job.run(2.0, HOUR), NONE, "the average subtask is mostly idle");
    assert_says(&job, "one key has 92 %");
    assert!(job.advice.hot_key == "card = 4711" && !job.advice.reason.contains("4711"));
    job.hot_share = 0.45;
    job.restart(4, 0.0);
    assert_eq!(job.run(1.8, 120).len(), 1, "a subtask can keep up with that key alone");
}

#[test]
fn step_that_gains_nothing_is_undone_and_tried_ever_more_rarely() {
    let mut job = Model::new(2, 0);
    (job.computes, job.sink_rate, job.slots) = (false, 2.1 * SPEED, 4);
    assert_eq!(job.run(3.0, HOUR), [4, 2]);
    assert_says(&job, "parallelism 4 was hardly faster than 2: the sink `out` is the limit");
    assert_eq!(job.advice.slots_wanted, 2, "workers would not help");
    assert_eq!(job.run(3.0, 2 * HOUR), [4, 2]);
}

#[test]
fn step_down_waits_for_backlog_and_probation_and_goes_to_the_highest_need() {
    let mut job = Model::new(20, 0);
    job.options.down_factor = 1.0;
    job.distort = |task| task.operators[0].gauges[0].value += 500.0;
    assert_eq!(job.run(1.0, 1200), NONE);
    job.distort = |_| ();
    assert_eq!([job.run(1.0, 300), job.run(5.0, 300)], [NONE; 2]);
    assert_eq!(job.run(1.0, 400), [8]);
    job.is_on_probation = true;
    assert_eq!(job.run(1.0, 1200), NONE);
    assert_eq!(job.run(10.0, 300).len(), 1, "it may scale up");
}

#[test]
fn job_takes_the_slots_that_help_up_to_its_partitions() {
    let mut job = Model::new(2, 0);
    (job.partitions, job.slots) = (16, 12);
    assert_eq!(job.run(20.0, 600), [8], "at 12, some subtasks would still have two partitions");
    assert_says(&job, "12 of 16 slots");
    job.slots = 64;
    assert_eq!(job.run(20.0, 600), [16]);
    assert_says(&job, "limited by its partitions");
}

#[test]
fn bounds_of_the_user_hold() {
    let mut job = Model::new(1, 0);
    (job.options.parallelism_min, job.options.parallelism_max, job.options.up_factor) = (2, 6, 1.0);
    assert_eq!(job.run(0.1, HOUR), [2]);
    assert_eq!(job.run(20.0, 600), [4, 6]);
}

#[test]
fn each_vertex_grows_with_its_own_sources_and_the_greatest_need_counts() {
    // Its source, its busy milliseconds per second, and the growth of its lag, at 100 records a second.
    let vertices = [(0, 100, 200), (1, 900, 0), (0, 1000, 0), (1, 900, 0)];
    let vertex = |index: usize| VertexShape {
        sources: [vertices[index].0].into(),
        operators: vec![OperatorShape { name: format!("`{index}`"), units: None, limit: (128, "") }],
    };
    let shape = &Shape { parallelism: 1, key_group_count: 128, vertices: (0..4).map(vertex).collect() };
    let (options, mut autoscaler) = (&Model::new(1, 0).options, Autoscaler::default());
    let [.., advice] = [30, 60, 90].map(|second: u64| {
        let counts = vertices.map(|(_, busy, growth): (usize, u64, u64)| {
            let lag = Gauge {
                name: metric::RECORDS_LAG.into(),
                value: (growth * second) as f64,
                ..Gauge::default()
            };
            let operators =
                vec![OperatorMetrics { records_out: 100 * second, gauges: vec![lag], ..Default::default() }];
            let (busy_ms, idle_ms) = (busy * second, (1000 - busy) * second);
            let task = TaskMetrics { busy_ms, idle_ms, cpu_us: Some(0), operators, ..Default::default() };
            std::collections::BTreeMap::from([(0, TaskCounts::of(&task))])
        });
        let now = Duration::from_secs(second);
        let job = Situation {
            now,
            options,
            shape,
            slots: 99,
            cores: None,
            cores_held: None,
            is_on_probation: false,
        };
        autoscaler.advise(counts.into(), &job)
    });
    assert_eq!((advice.parallelism, advice.reason.as_str()), (5, "`2` needs 360 % of its capacity"));
}
