//! A job as a fluid, to try the autoscaler on many cores and over days: a source with partitions, chained to
//! a sink that takes the time. The autoscaler gets only the counters that workers would report.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::metric;
use weir_core::random::{Random, SplitMix64};
use weir_graph::JobOptions;
use weir_graph::config::autoscaler::AutoscalerOptions;
use weir_proto::v1::{Gauge, OperatorMetrics, TaskMetrics};

use super::shape::{OperatorShape, VertexShape};
use super::{Advice, Autoscaler, Shape, Situation, TaskCounts};

const TICK: Duration = Duration::from_secs(5);
/// Records per second of one subtask.
pub(super) const SPEED: f64 = 1000.0;

#[derive(Clone, Default)]
struct Task {
    metrics: TaskMetrics,
    read: f64,
    lag: f64,
}

pub(super) struct Model {
    pub(super) options: AutoscalerOptions,
    pub(super) partitions: u32,
    pub(super) slots: u32,
    pub(super) cores: f64,
    /// Whether the work takes a core; otherwise it is a wait.
    pub(super) computes: bool,
    /// Records per second that the sink takes in all.
    pub(super) sink_rate: f64,
    /// The share of their spare time that tasks spend on small batches.
    pub(super) overhead: f64,
    /// The share of the records that have one key.
    pub(super) hot_share: f64,
    /// How far the arrival and each subtask's speed stray, as a share.
    pub(super) noise: f64,
    /// Changes what the workers report.
    pub(super) distort: fn(&mut TaskMetrics),
    pub(super) is_on_probation: bool,
    pub(super) advice: Advice,
    autoscaler: Autoscaler,
    tasks: Vec<Task>,
    now: Duration,
    random: SplitMix64,
}

impl Model {
    pub(super) fn new(parallelism: u32, seed: u64) -> Self {
        let defaults = JobOptions::read(&BTreeMap::new(), &mut Vec::new()).autoscaler;
        Model {
            options: AutoscalerOptions { is_enabled: true, ..defaults },
            partitions: 720,
            slots: 256,
            cores: 256.0,
            computes: true,
            sink_rate: f64::INFINITY,
            overhead: 0.0,
            hot_share: 0.0,
            noise: 0.0,
            distort: |_| (),
            is_on_probation: false,
            advice: Advice::default(),
            autoscaler: Autoscaler::default(),
            tasks: vec![Task::default(); parallelism as usize],
            now: Duration::ZERO,
            random: SplitMix64::new(seed),
        }
    }

    pub(super) fn lag(&self) -> f64 {
        self.tasks.iter().map(|task| task.lag).sum()
    }

    /// Starts the tasks again, with this backlog.
    pub(super) fn restart(&mut self, parallelism: u32, lag: f64) {
        let task = |index| Task { lag: lag * self.share(index, parallelism), ..Task::default() };
        self.tasks = (0..parallelism).map(task).collect();
        self.autoscaler.begin(self.now);
    }

    /// Runs under a load that would keep so many subtasks fully at work. Returns each new parallelism.
    pub(super) fn run(&mut self, load: f64, seconds: u64) -> Vec<u32> {
        let (mut steps, mut swell) = (Vec::new(), 1.0);
        for tick in 0..seconds / TICK.as_secs() {
            // Noise that only changed with each tick would cancel out within a window.
            swell = if tick % 12 == 0 { self.stray() } else { swell };
            let (arrived, from) =
                (load * SPEED * TICK.as_secs_f64() * swell * self.stray(), self.tasks.len() as u32);
            self.now += TICK;
            let counts = (0..from).map(|index| (index, self.work(index, arrived))).collect();
            let job = Situation {
                now: self.now,
                options: &self.options,
                shape: &self.shape(),
                slots: self.slots,
                cores: Some(self.cores),
                cores_held: Some(self.cores),
                is_on_probation: self.is_on_probation,
            };
            self.advice = self.autoscaler.advise(vec![counts], &job);
            if self.advice.parallelism != from {
                steps.push(self.advice.parallelism);
                self.now += TICK;
                self.autoscaler.followed(&self.advice, TICK);
                self.restart(self.advice.parallelism, self.lag() + arrived);
            }
        }
        steps
    }

    fn stray(&mut self) -> f64 {
        1.0 + self.noise * (2.0 * self.random.unit() - 1.0)
    }

    fn share(&self, index: u32, parallelism: u32) -> f64 {
        let own = self.partitions / parallelism + u32::from(index < self.partitions % parallelism);
        let even = (1.0 - self.hot_share) * f64::from(own) / f64::from(self.partitions);
        if index == 0 { even + self.hot_share } else { even }
    }

    fn work(&mut self, index: u32, arrived: f64) -> TaskCounts {
        let (count, share) = (self.tasks.len() as f64, self.share(index, self.tasks.len() as u32));
        let turn = if self.computes { (self.cores / count).min(1.0) } else { 1.0 };
        let capacity = (SPEED * turn * self.stray()).min(self.sink_rate / count) * TICK.as_secs_f64();
        let Task { metrics, read, lag } = &mut self.tasks[index as usize];
        // As with Kafka, the reported lag is some seconds old.
        let (reported_lag, done) = (*lag, capacity.min(*lag + arrived * share));
        (*read, *lag) = (*read + done, *lag + arrived * share - done);
        let idle_ms = ((1.0 - done / capacity) * (1.0 - self.overhead) * TICK.as_millis() as f64) as u64;
        metrics.idle_ms += idle_ms;
        let working_ms = if self.computes { &mut metrics.busy_ms } else { &mut metrics.back_pressured_ms };
        *working_ms += TICK.as_millis() as u64 - idle_ms;
        let operator = |name: &str, value| OperatorMetrics {
            records_out: *read as u64,
            gauges: vec![Gauge { name: name.to_owned(), value, ..Gauge::default() }],
            ..OperatorMetrics::default()
        };
        let is_hot = index == 0 && self.hot_share > share / 2.0;
        let mut report = TaskMetrics {
            operators: vec![
                operator(metric::RECORDS_LAG, reported_lag),
                operator(metric::SPENT_TIME, *working_ms as f64),
            ],
            operator_wait_ms: metrics.back_pressured_ms,
            cpu_us: Some(if self.computes { (1e6 * *read / SPEED) as u64 } else { 0 }),
            hot_key: if is_hot { "card = 4711".to_owned() } else { String::new() },
            hot_key_percent: (100.0 * self.hot_share / share) as u32,
            ..metrics.clone()
        };
        (self.distort)(&mut report);
        TaskCounts::of(&report)
    }

    fn shape(&self) -> Shape {
        let (units, limit) = (Some(self.partitions), (self.partitions, "its partitions"));
        let operators =
            ["`in`", "the sink `out`"].map(|name| OperatorShape { name: name.to_owned(), units, limit });
        let vertices = vec![VertexShape { sources: [0].into(), operators: operators.into() }];
        Shape { parallelism: self.tasks.len() as u32, key_group_count: 720, vertices }
    }
}
