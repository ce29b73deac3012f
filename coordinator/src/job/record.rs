//! What users see of one job: its master writes it, services read it. Pure data.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::{JobId, OperatorUid, Settings, VertexId, WorkerId};
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, OutputTag, PlannedOperator};
use weir_proto::v1::{
    DataSetUse, ErrorBudget, JobDetails, JobGraph, JobSummary, LiveSink, OperatorMetrics, Problem,
    RetainedState, SinkReport, SinkTotals, SubtaskDetails, TaskMetrics, VertexDetails, Vitals,
};

use super::counters;
use super::state::{JobState, TaskKey, TaskState};
use super::vitals::{self, EdgeRecord, RateWindow, Samples, Watch};
use crate::checkpoint::history::CheckpointHistory;
use crate::meta::JobMeta;
use crate::timeline::Timeline;

#[derive(Debug)]
struct TaskRecord {
    state: TaskState,
    worker: Option<WorkerId>,
    metrics: TaskMetrics,
    window: RateWindow,
}

#[derive(Debug)]
struct VertexRecord {
    name: String,
    tasks: Vec<TaskRecord>,
    /// For each operator, whether it is a source.
    is_source: Vec<bool>,
    roles: Vec<String>,
    /// For each operator, whether nothing takes its dead letters.
    drops_bad_records: Vec<bool>,
}

/// What users see of one job.
#[derive(Debug)]
pub(crate) struct JobRecord {
    id: JobId,
    name: String,
    config: BTreeMap<String, String>,
    submitted_at_unix_ms: i64,
    ended_at_unix_ms: i64,
    state: JobState,
    slots_awaited: Option<u32>,
    /// The source that the job waits for, in words; empty if none.
    pub(crate) source_awaited: String,
    vertices: Vec<VertexRecord>,
    edges: Vec<EdgeRecord>,
    live_sinks: Vec<LiveSink>,
    /// The tables into which rows can be pushed.
    pub(crate) push_tables: Vec<weir_graph::push::PushTable>,
    /// Its last hour.
    pub(crate) samples: Samples,
    /// What is wrong with it.
    pub(crate) watch: Watch,
    reports: BTreeMap<String, SinkReport>,
    /// Its checkpoints.
    pub(crate) history: CheckpointHistory,
    restart_count: u32,
    restored_checkpoint_id: u64,
    has_unpublished_output: bool,
    error_budget: Option<ErrorBudget>,
    /// What the check at its submission found risky.
    pub(crate) risks: Vec<Problem>,
    /// What happened to it.
    pub(crate) timeline: Timeline,
    /// Names what it writes ahead.
    pub(crate) incarnation: String,
    /// The job as submitted.
    pub(crate) graph: JobGraph,
    /// What it reads and writes.
    pub(crate) data_sets: Vec<DataSetUse>,
    /// What another job could go on from.
    pub(crate) retained: RetainedState,
    /// It is the run of a revision that may still be rolled back.
    pub(crate) is_on_probation: bool,
    /// Under this master, its own plan has had a checkpoint whose output is published.
    pub(crate) has_published: bool,
    /// The topics that each source reads, if lineage is exported.
    pub(crate) topics: BTreeMap<OperatorUid, BTreeSet<String>>,
    /// The checkpoints that are kept for a standby site.
    pub(crate) copying: super::copying::Copying,
}

impl JobRecord {
    /// A job that was just accepted.
    pub(crate) fn new(id: JobId, plan: &JobPlan, config: BTreeMap<String, String>, now_unix_us: i64) -> Self {
        JobRecord {
            id,
            name: plan.name.clone(),
            config,
            submitted_at_unix_ms: now_unix_us / 1000,
            ended_at_unix_ms: 0,
            state: JobState::Initializing,
            slots_awaited: None,
            source_awaited: String::new(),
            vertices: plan.vertices.iter().map(VertexRecord::new).collect(),
            edges: EdgeRecord::all(plan),
            live_sinks: live_sinks(plan),
            push_tables: weir_graph::push::tables(plan),
            samples: Samples::default(),
            watch: Watch::new(plan),
            reports: empty_reports(plan),
            history: CheckpointHistory::default(),
            restart_count: 0,
            restored_checkpoint_id: 0,
            has_unpublished_output: false,
            error_budget: None,
            risks: Vec::new(),
            timeline: Timeline::default(),
            incarnation: String::new(),
            graph: JobGraph::default(),
            data_sets: Vec::new(),
            retained: RetainedState::default(),
            is_on_probation: false,
            has_published: false,
            topics: BTreeMap::new(),
            copying: Default::default(),
        }
    }

    /// A job that an earlier coordinator ran: its counts continue, and its retained checkpoints in the store
    /// at `store_url` are shown. A user who canceled a job after a restart could not see from which
    /// checkpoint it can be started again.
    pub(crate) fn resume(mut self, meta: &JobMeta, store_url: &str) -> Self {
        self.history = CheckpointHistory::of_counts(meta.completed_count, meta.failed_count);
        self.retained = meta.retained_state(store_url);
        self.copying.offer(meta, store_url);
        for (pointer, path) in meta.retained.iter().zip(&self.retained.checkpoints) {
            self.history.kept(pointer.checkpoint.0, path.clone());
        }
        self.restart_count = meta.restart_count;
        self
    }

    /// Another attempt begins: resets all counters of tasks. Those that continue are part of the restored
    /// state.
    pub(crate) fn begin_attempt(&mut self, plan: &JobPlan, config: BTreeMap<String, String>) {
        self.config = config;
        self.vertices = plan.vertices.iter().map(VertexRecord::new).collect();
        (self.edges, self.live_sinks) = (EdgeRecord::all(plan), live_sinks(plan));
        self.reports = empty_reports(plan);
        self.watch.begin_attempt(plan);
    }

    /// The attempt restores this checkpoint; 0 if it starts without state.
    pub(crate) fn set_restored(&mut self, checkpoint_id: u64) {
        self.restored_checkpoint_id = checkpoint_id;
    }

    /// The number of restarts.
    pub(crate) fn set_restarts(&mut self, count: u32) {
        self.restart_count = count;
    }

    /// Number of restarts after failures.
    pub(crate) fn restart_count(&self) -> u32 {
        self.restart_count
    }

    /// The state of the job.
    pub(crate) fn state(&self) -> JobState {
        self.state
    }

    /// Name shown to people.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The job has reached a state.
    pub(crate) fn set_state(&mut self, state: JobState, now_unix_us: i64) {
        self.state = state;
        if state.is_final() && self.ended_at_unix_ms == 0 {
            self.ended_at_unix_ms = now_unix_us / 1000;
        }
    }

    /// How many records are bad, against what the job allows.
    pub(crate) fn set_error_budget(&mut self, error_budget: ErrorBudget) {
        self.error_budget = Some(error_budget);
    }

    /// How many records are bad, if the job has an error budget.
    pub(crate) fn error_budget(&self) -> Option<&ErrorBudget> {
        self.error_budget.as_ref()
    }

    /// Whether the job has ended with output that is committed and not published.
    pub(crate) fn set_unpublished_output(&mut self, has_unpublished_output: bool) {
        self.has_unpublished_output = has_unpublished_output;
    }

    /// Whether the job will not write to its outputs any more.
    pub(crate) fn has_released_output(&self) -> bool {
        self.state.is_final() && !self.has_unpublished_output
    }

    /// The job waits for this many slots, or no longer does.
    pub(crate) fn set_slots_awaited(&mut self, slots: Option<u32>) {
        self.slots_awaited = slots;
    }

    /// Number of slots that the job waits for.
    pub(crate) fn slots_awaited(&self) -> Option<u32> {
        self.slots_awaited
    }

    /// A task has reached a state.
    pub(crate) fn set_task(&mut self, task: TaskKey, state: TaskState) {
        if let Some(record) = self.task(task) {
            record.state = state;
        }
    }

    /// A task was placed.
    pub(crate) fn place(&mut self, task: TaskKey, worker: WorkerId) {
        if let Some(record) = self.task(task) {
            record.worker = Some(worker);
        }
    }

    /// A task begins again while others go on: resets its counters.
    pub(crate) fn begin_task(&mut self, task: TaskKey) {
        self.watch.begin_task();
        if let Some(record) = self.task(task) {
            record.window = RateWindow::default();
            let operators = record.metrics.operators.iter();
            record.metrics =
                counters::none_yet(operators.map(|one| (one.operator.as_str(), one.kind.as_str())));
        }
    }

    /// As the task has last reported them.
    pub(crate) fn restore_steps(&mut self, task: TaskKey) -> u64 {
        self.task(task).map_or(0, |record| record.metrics.restore_steps)
    }

    /// Replaces the counters of a task, unless they have no operators or others than planned.
    pub(crate) fn set_metrics(&mut self, task: TaskKey, metrics: TaskMetrics) {
        let Some(record) = self.task(task) else { return };
        let known = record.metrics.operators.iter().map(|operator| &operator.operator);
        if known.eq(metrics.operators.iter().map(|operator| &operator.operator)) {
            record.window.add(record.state, &metrics);
            record.metrics = metrics;
        } else if !metrics.operators.is_empty() {
            tracing::warn!(?task, "worker counts other operators than planned");
        }
    }

    /// Adds the totals of a finished sink subtask, modulo 2^64.
    pub(crate) fn add_totals(&mut self, totals: Vec<SinkTotals>) {
        for sink in totals {
            let report =
                self.reports.entry(sink.operator.clone()).or_insert_with(|| empty_report(&sink.operator, ""));
            for (name, value) in sink.totals {
                let total = report.totals.entry(name).or_default();
                *total = total.wrapping_add(value);
            }
        }
    }

    /// How many rows have gone into these operators, in these tasks.
    pub(crate) fn rows_into(&self, operators: &BTreeSet<OperatorUid>, tasks: &[TaskKey]) -> u64 {
        let record = |task: &TaskKey| self.vertices.get(task.vertex.index())?.tasks.get(task.subtask.index());
        let tasks = tasks.iter().filter_map(record);
        let all = tasks.flat_map(|task| &task.metrics.operators);
        let wanted = all.filter(|operator| operators.iter().any(|uid| uid.0 == operator.operator));
        counters::total(wanted.map(|operator| operator.records_in))
    }

    /// The tasks of a vertex, with their states and counters.
    pub(crate) fn tasks_of(
        &self,
        vertex: VertexId,
    ) -> impl Iterator<Item = (TaskKey, TaskState, &TaskMetrics)> {
        let tasks = self.vertices.get(vertex.index()).into_iter().flat_map(|vertex| &vertex.tasks);
        (0..).zip(tasks).map(move |(index, task)| (TaskKey::new(vertex.0, index), task.state, &task.metrics))
    }

    /// The job as a line of a list.
    pub(crate) fn summary(&self) -> JobSummary {
        let tasks = || self.vertices.iter().flat_map(|vertex| &vertex.tasks);
        JobSummary {
            job_id: self.id.to_string(),
            name: self.name.clone(),
            state: weir_proto::v1::JobState::from(self.state).into(),
            submitted_at_unix_ms: self.submitted_at_unix_ms,
            ended_at_unix_ms: self.ended_at_unix_ms,
            running_task_count: tasks().filter(|task| task.state == TaskState::Running).count() as u32,
            task_count: tasks().count() as u32,
            incarnation: self.incarnation.clone(),
        }
    }

    /// Adds a sample to its last hour and looks for what is wrong, if that is due.
    pub(crate) fn sample(&mut self, now_unix_ms: i64) {
        if self.samples.is_due(now_unix_ms) {
            let vertices = self.vertex_details();
            self.samples.add(&vertices, now_unix_ms);
            let slots_awaited = self.slots_awaited.filter(|_| self.source_awaited.is_empty());
            // Only checkpoints tell how much has spilled.
            let in_memory = vertices.iter().flat_map(|vertex| &vertex.metrics).map(|of| of.state_bytes);
            let stored = self.history.last_completed().map(|checkpoint| checkpoint.bytes);
            let bytes = stored.unwrap_or_else(|| in_memory.fold(0, u64::saturating_add));
            self.watch.growth.measure(bytes, now_unix_ms);
            self.watch.look(&vertices, &self.timeline, slots_awaited, now_unix_ms);
        }
    }

    /// The worker that runs the first subtask of an operator.
    pub(crate) fn worker_of(&self, uid: &str) -> Option<&WorkerId> {
        let vertex = self.vertices.iter().find(|vertex| vertex.name.split(" -> ").any(|name| name == uid))?;
        vertex.tasks.first()?.worker.as_ref()
    }

    fn vertex_details(&self) -> Vec<VertexDetails> {
        (0..).zip(&self.vertices).map(|(id, vertex)| vertex.details(id)).collect()
    }

    /// All details of the job, except the slots that it waits for. Its vitals have only the findings.
    pub(crate) fn details(&self) -> JobDetails {
        let vertices = self.vertex_details();
        let sum_of = |count: fn(&OperatorMetrics) -> u64| {
            let metrics = vertices.iter().flat_map(|vertex| &vertex.metrics);
            counters::total(metrics.flat_map(|metrics| &metrics.operators).map(count))
        };
        let chosen = |choice: fn(&VertexRecord) -> &[bool]| -> Vec<&OperatorMetrics> {
            let all = self.vertices.iter().zip(&vertices).flat_map(|(record, vertex)| {
                vertex.metrics.iter().flat_map(|metrics| &metrics.operators).zip(choice(record))
            });
            all.filter(|(_, is_chosen)| **is_chosen).map(|(operator, _)| operator).collect()
        };
        let (sources, dropping) = (chosen(|of| &of.is_source), chosen(|of| &of.drops_bad_records));
        let has_failed = matches!(self.state, JobState::Failing | JobState::Failed);
        let findings = match self.state.is_final() {
            true => self.watch.final_findings(&vertices, &self.timeline),
            false => self.watch.findings().to_vec(),
        };
        JobDetails {
            summary: Some(self.summary()),
            failure: self.timeline.final_failure().filter(|_| has_failed).cloned(),
            waiting_for: self.source_awaited.clone(),
            reports: self.reports.values().filter(|report| !report.totals.is_empty()).cloned().collect(),
            late_records: sum_of(|operator| operator.late_records),
            bad_records: sum_of(|operator| operator.bad_records),
            source_records: counters::total(sources.iter().map(|operator| operator.records_out)),
            dropped_records: counters::total(dropping.iter().map(|operator| operator.bad_records)),
            dropped_reason: most_frequent_reason(&dropping).unwrap_or_default(),
            config: self.config.clone().into_iter().collect(),
            vitals: Some(Vitals {
                findings,
                scaling: self.watch.scaling.clone(),
                cpu_s_per_million_records: self.samples.cost(),
                ..Vitals::default()
            }),
            edges: self.edges.iter().map(|edge| edge.details(&vertices)).collect(),
            live_sinks: self.live_sinks.clone(),
            vertices,
            checkpoints: Some(self.history.overview()),
            retained: Some(self.retained.clone()),
            restart_count: self.restart_count,
            restored_checkpoint_id: self.restored_checkpoint_id,
            last_restart_cause: self.timeline.restart_cause().cloned(),
            has_unpublished_output: self.has_unpublished_output,
            error_budget: self.error_budget.clone(),
            risks: self.risks.clone(),
            timeline: Some(self.timeline.after(None)),
            ..JobDetails::default()
        }
    }

    fn task(&mut self, task: TaskKey) -> Option<&mut TaskRecord> {
        self.vertices.get_mut(task.vertex.index())?.tasks.get_mut(task.subtask.index())
    }
}

impl VertexRecord {
    fn new(vertex: &weir_graph::Vertex) -> Self {
        let operators =
            || vertex.operators.iter().map(|operator| (operator.uid.as_str(), operator.kind.as_str()));
        let task = |_| TaskRecord {
            state: TaskState::Created,
            worker: None,
            metrics: counters::none_yet(operators()),
            window: RateWindow::default(),
        };
        VertexRecord {
            name: vertex.name.clone(),
            tasks: (0..vertex.parallelism).map(task).collect(),
            is_source: vertex.operators.iter().map(|operator| operator.role == PlannedRole::Source).collect(),
            roles: vertex.operators.iter().map(|operator| operator.role.name().to_owned()).collect(),
            drops_bad_records: vertex.operators.iter().map(drops_bad_records).collect(),
        }
    }

    fn details(&self, vertex_id: u32) -> VertexDetails {
        let subtask = |(subtask_index, task): (u32, &TaskRecord)| SubtaskDetails {
            subtask_index,
            state: weir_proto::v1::TaskState::from(task.state).into(),
            worker: task.worker.as_ref().map(|worker| worker.0.clone()).unwrap_or_default(),
            metrics: Some(task.metrics.clone()),
            rates: task.window.rates(&task.metrics).filter(|_| task.state == TaskState::Running),
        };
        let subtasks: Vec<SubtaskDetails> = (0..).zip(&self.tasks).map(subtask).collect();
        VertexDetails {
            vertex_id,
            name: self.name.clone(),
            parallelism: self.tasks.len() as u32,
            metrics: Some(counters::sum(self.tasks.iter().map(|task| &task.metrics))),
            rates: vitals::of_vertex(subtasks.iter().flat_map(|subtask| &subtask.rates)),
            roles: self.roles.clone(),
            subtasks,
        }
    }
}

/// Whether nothing takes the dead letters of the operator.
pub(crate) fn drops_bad_records(operator: &PlannedOperator) -> bool {
    operator.routes.iter().all(|route| route.output != OutputTag::DeadLetter)
}

fn live_sinks(plan: &JobPlan) -> Vec<LiveSink> {
    let sink = |operator: &PlannedOperator| {
        let settings = Settings::new("", &operator.settings);
        LiveSink {
            operator: operator.uid.0.clone(),
            key: settings.texts("key").unwrap_or_default(),
            position: ["latitude", "longitude"].iter().filter_map(|name| settings.text(name)).collect(),
        }
    };
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    operators.filter(|operator| operator.kind == weir_proto::LIVE_SINK).map(sink).collect()
}

fn most_frequent_reason(operators: &[&OperatorMetrics]) -> Option<String> {
    let reasons =
        operators.iter().flat_map(|of| of.bad_reasons.iter().map(move |reason| (&of.operator, reason)));
    let (operator, reason) = reasons.min_by_key(|(_, reason)| std::cmp::Reverse(reason.count))?;
    Some(format!("{} {} in '{operator}', such as: {}", reason.count, reason.code, reason.first_message))
}

fn empty_reports(plan: &JobPlan) -> BTreeMap<String, SinkReport> {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let sinks = operators.filter(|operator| operator.role == PlannedRole::Sink);
    sinks.map(|sink| (sink.uid.0.clone(), empty_report(&sink.uid.0, &sink.kind))).collect()
}

fn empty_report(operator: &str, kind: &str) -> SinkReport {
    SinkReport { operator: operator.to_owned(), kind: kind.to_owned(), ..SinkReport::default() }
}
