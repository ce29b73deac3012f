//! The load of a job over some observations of its counters (pure).

use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::metric;
use weir_proto::v1::TaskMetrics;

use super::shape::{OperatorShape, Shape};
use crate::job::vitals::{elapsed_ms, spent_ms};

/// A lag that never falls below so many seconds of reading is a backlog. Less is in flight, or a burst.
const BACKLOG_S: f64 = 1.0;
/// Unread records of this age are a backlog of unknown size: the age also grows while brokers do not answer.
const BACKLOG_AGE_MS: f64 = 30_000.0;
/// A source without a lag that waits for input for this share of its time has no backlog.
const IDLE: f64 = 0.9;

/// What the autoscaler keeps of a task's counters.
#[derive(Clone, Debug)]
pub(in crate::job) struct TaskCounts {
    elapsed_ms: u64,
    /// It has processed, or waited for its own operators.
    working_ms: u64,
    idle_ms: u64,
    memory_wait_ms: u64,
    cpu_us: Option<u64>,
    /// Rows out of its first operator.
    read: u64,
    operators_ms: Vec<u64>,
    partition_count: usize,
    /// The unread records of each partition that knows them.
    lags: Vec<f64>,
    lag_ms: f64,
    hot_key: Option<(String, u32)>,
}

impl TaskCounts {
    pub(in crate::job) fn of(task: &TaskMetrics) -> Self {
        let head = task.operators.first();
        let gauges = |name: &'static str| {
            head.into_iter().flat_map(|of| &of.gauges).filter(move |of| of.name == name).map(|of| of.value)
        };
        TaskCounts {
            elapsed_ms: elapsed_ms(task),
            working_ms: task.busy_ms.saturating_add(task.operator_wait_ms),
            idle_ms: task.idle_ms,
            memory_wait_ms: task.memory_wait_ms,
            cpu_us: task.cpu_us,
            read: head.map_or(0, |head| head.records_out),
            operators_ms: task.operators.iter().map(spent_ms).collect(),
            partition_count: gauges(metric::PARTITION_SPLIT).count(),
            lags: gauges(metric::RECORDS_LAG).collect(),
            lag_ms: gauges(metric::RECORDS_LAG_MS).fold(0.0, f64::max),
            hot_key: (!task.hot_key.is_empty()).then(|| (task.hot_key.clone(), task.hot_key_percent)),
        }
    }
}

/// The running tasks of each vertex at one time, by their subtask indexes.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) at: Duration,
    pub(super) vertices: Vec<BTreeMap<u32, TaskCounts>>,
}

/// What one or more sources read, and have to read. **Units**: records, and records per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Input {
    pub(super) read: f64,
    pub(super) arrival: f64,
    pub(super) lag: f64,
    /// Whether any of them reports its lag.
    pub(super) is_known: bool,
    pub(super) has_backlog: bool,
    /// Whether a backlog cannot be ruled out.
    pub(super) may_be_behind: bool,
}

impl Input {
    fn and(self, other: &Input) -> Input {
        Input {
            read: self.read + other.read,
            arrival: self.arrival + other.arrival,
            lag: self.lag + other.lag,
            is_known: self.is_known || other.is_known,
            has_backlog: self.has_backlog || other.has_backlog,
            may_be_behind: self.may_be_behind || other.may_be_behind,
        }
    }
}

/// A vertex, judged by its busiest subtask: an average would hide skew.
#[derive(Debug)]
pub(super) struct VertexLoad<'s> {
    /// The operator that takes most of that subtask's time.
    pub(super) operator: &'s OperatorShape,
    /// The share of its time in which it works.
    pub(super) working: f64,
    /// The key of most of its rows, and its percentage.
    pub(super) hot_key: Option<(String, u32)>,
    /// The sources upstream.
    pub(super) input: Input,
}

#[derive(Debug, Default)]
pub(super) struct Load<'s> {
    /// Those that run.
    pub(super) vertices: Vec<VertexLoad<'s>>,
    pub(super) input: Input,
    pub(super) cores: f64,
    /// The greatest share of its time that a task pauses for memory.
    pub(super) memory_wait: f64,
}

/// The first and the last counts of a task.
struct Span<'o>(&'o TaskCounts, &'o TaskCounts);

impl Span<'_> {
    /// By the task's own time, so that a late heartbeat distorts nothing.
    fn per_ms(&self, count: impl Fn(&TaskCounts) -> u64) -> f64 {
        count(self.1).saturating_sub(count(self.0)) as f64 / (self.1.elapsed_ms - self.0.elapsed_ms) as f64
    }

    fn working(&self) -> f64 {
        self.per_ms(|task| task.working_ms).min(1.0)
    }

    fn slowest_operator(&self) -> usize {
        let share = |index: usize| self.per_ms(|task| task.operators_ms.get(index).copied().unwrap_or(0));
        let others = 1..self.1.operators_ms.len();
        // The time of a source is not counted, so the head has what the others leave.
        let head = (0, self.working() - others.clone().map(share).sum::<f64>());
        others
            .map(|index| (index, share(index)))
            .fold(head, |most, one| if one.1 > most.1 { one } else { most })
            .0
    }
}

impl<'s> Load<'s> {
    /// `None` if a task has not reported in between, or its worker does not tell its waits apart.
    pub(super) fn over(observations: &[Observation], shape: &'s Shape) -> Option<Self> {
        let (first, last) = (observations.first()?, observations.last()?);
        let (mut load, mut inputs) = (Load::default(), BTreeMap::new());
        for (index, vertex) in shape.vertices.iter().enumerate() {
            let mut tasks = Vec::new();
            for (subtask, now) in last.vertices.get(index)? {
                let before = first.vertices.get(index)?.get(subtask);
                let task =
                    Span(before.filter(|of| of.elapsed_ms < now.elapsed_ms && now.cpu_us.is_some())?, now);
                load.cores += task.per_ms(|of| of.cpu_us.unwrap_or(0)) / 1e3;
                load.memory_wait = load.memory_wait.max(task.per_ms(|of| of.memory_wait_ms));
                tasks.push(task);
            }
            let Some(busiest) = tasks.iter().max_by(|a, b| a.working().total_cmp(&b.working())) else {
                continue;
            };
            if vertex.sources.contains(&index) {
                inputs.insert(index, input(&tasks, lags(observations, index), last.at - first.at));
            }
            load.vertices.push(VertexLoad {
                operator: vertex.operators.get(busiest.slowest_operator())?,
                working: busiest.working(),
                hot_key: busiest.1.hot_key.clone(),
                input: vertex
                    .sources
                    .iter()
                    .filter_map(|of| inputs.get(of))
                    .fold(Input::default(), Input::and),
            });
        }
        Some(Load { input: inputs.values().fold(Input::default(), Input::and), ..load })
    }
}

/// The lag of a source at each observation. `None` unless all its partitions have reported throughout: the
/// first report of one would look like a flood of records.
fn lags(observations: &[Observation], vertex: usize) -> Option<Vec<f64>> {
    let mut first_count = None;
    let lag = |observation: &Observation| {
        let tasks = observation.vertices.get(vertex)?;
        let count: usize = tasks.values().map(|task| task.lags.len()).sum();
        let is_whole = count > 0 && tasks.values().all(|task| task.lags.len() >= task.partition_count);
        (is_whole && *first_count.get_or_insert(count) == count)
            .then(|| tasks.values().flat_map(|task| &task.lags).sum::<f64>())
    };
    observations.iter().map(lag).collect()
}

fn input(tasks: &[Span<'_>], lags: Option<Vec<f64>>, span: Duration) -> Input {
    let read = tasks.iter().map(|task| 1e3 * task.per_ms(|of| of.read)).sum();
    let Some(lags @ [first, .., lag]) = lags.as_deref() else {
        let is_idle = |task: &Span<'_>| task.1.partition_count == 0 && task.per_ms(|of| of.idle_ms) >= IDLE;
        return Input { read, arrival: read, may_be_behind: !tasks.iter().all(is_idle), ..Input::default() };
    };
    let has_backlog = lags.iter().all(|lag| *lag > read * BACKLOG_S);
    Input {
        read,
        arrival: f64::max(read + (lag - first) / span.as_secs_f64(), 0.0),
        lag: *lag,
        is_known: true,
        has_backlog,
        may_be_behind: has_backlog || tasks.iter().any(|task| task.1.lag_ms >= BACKLOG_AGE_MS),
    }
}
