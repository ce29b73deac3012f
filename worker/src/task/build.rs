//! Builds a task: creates its operators and opens its source reader and sink writers. Opening may wait for
//! other systems, so it runs on the control threads, all of a task in parallel, with a timeout.
//!
//! A cancel ends all of it. It aborts downloads. A connector that is just being opened gets a moment; after
//! that it is closed in the background. So an unreachable system does not hold up the task, and a writer that
//! opens late leaves no file.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;
use weir_checkpoint::{CheckpointStore, TaskState};
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{
    Gauges, OperatorError, ReaderContext, Registry, SinkContext, SinkWriter, SourceReader, Split,
};
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, Clock, EdgeId, EventTime, FencingToken, JobId, KeyGroupRange, OperatorUid};
use weir_graph::descriptor::ADVANCE_WHEN_IDLE;
use weir_graph::late_rows::with_watermark_held;
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, Phase, PlannedOperator, Vertex};
use weir_operator_api::{Operator, OperatorContext};

use weir_state::{MemoryBudget, StateStores};

use super::broadcast_start::BroadcastStart;
use super::chain::{Chain, NodeBody};
use super::counters::TaskCounters;
use super::detached_watermark;
use super::last_deliveries::LastDeliveries;
use super::log_cuts::LogCuts;
use super::memory_guard::MemoryGuard;
use super::native::{NativeRestore, RestoreRecord};
use super::ranges;
use super::runner::{SnapshotHandler, TaskRunner, TaskSink};
use super::source_pace::SourceWatermarks;
use super::source_role::{PausedReader, SourceRole};
use super::source_task::TaskSource;
use super::suspects::SuspectGuard;
use super::untimely_keys::UntimelyKeys;
use crate::error::{DEPLOY_INVALID, OPEN_TIMEOUT, TaskError};
use crate::input::{Gate, OvertakeTimer};
use crate::inspect::Taps;
use crate::output::EdgeWriter;
use crate::snapshot::Checkpointing;
use crate::snapshot::input_end;
use crate::snapshot::migrate::TableConversions;
use crate::snapshot::restore::{self, KeyedRows, RestoredTask, SectionReader};
use crate::snapshot::rollback::{KeptState, LeftPoints, TaskPoints};
use crate::snapshot::sink_log::SinkLog;
use crate::snapshot::unread::KeyedRestore;
use crate::task_key::TaskKey;

/// How long a cancelled task waits for connectors that are being opened, before they are closed in the
/// background.
const OPEN_LINGER: Duration = Duration::from_secs(1);

/// Creates an operator from its plan; `weir_operators::create` outside of tests.
pub type CreateOperator = fn(&PlannedOperator, OperatorContext) -> Result<Box<dyn Operator>, OperatorError>;

/// The splits of one source task.
#[derive(Clone, Debug, Default)]
pub struct SourcePart {
    /// Splits of this task.
    pub splits: Vec<Split>,
    /// Splits of the whole source.
    pub split_count: u32,
}

/// What all tasks of a process share.
#[derive(Clone)]
pub struct Environment {
    /// Sources and sinks.
    pub registry: Registry,
    /// The functions that expressions may call.
    pub functions: weir_expr::Functions,
    /// Operators.
    pub create: CreateOperator,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Threads for calls that wait for other systems.
    pub control: Handle,
    /// Longest time that a reader or writer may take to open.
    pub open_timeout: Duration,
    /// Memory for the state of all tasks.
    pub budget: Arc<MemoryBudget>,
    /// See [`crate::memory::ceiling`].
    pub memory_ceiling: Option<u64>,
    /// Stores for state that does not fit into memory.
    pub stores: StateStores,
    /// Where the rows of tasks are sampled.
    pub taps: Taps,
}

/// Everything a task is built from.
pub struct TaskParts {
    /// What all tasks of the process share.
    pub environment: Environment,
    /// The job.
    pub job: JobId,
    /// Coordinator's term and attempt.
    pub token: FencingToken,
    /// The attempt of the job, if `token` is that of a region which was restarted alone.
    pub restarted_within: Option<FencingToken>,
    /// Its plan.
    pub plan: Arc<JobPlan>,
    /// Which task.
    pub key: TaskKey,
    /// Splits, when the head is a source.
    pub source: SourcePart,
    /// The uids of the job's sources that have finished no split.
    pub early_sources: Vec<String>,
    /// Whether its source may wait for the broadcasts of the job.
    pub may_hold_source: bool,
    /// The sources of its region on this worker.
    pub region_sources: SourceWatermarks,
    /// Its seat, if its source reads a shared log.
    pub log_seat: Option<LogSeat>,
    /// Channels in.
    pub gate: Gate,
    /// Channels out.
    pub writers: BTreeMap<EdgeId, EdgeWriter>,
    /// Counters, one entry per operator.
    pub counters: Arc<TaskCounters>,
    /// Takes the snapshots; absent when the job has no checkpoints.
    pub snapshots: Option<Arc<dyn SnapshotHandler>>,
    /// Stores the write-ahead output of sinks; absent like `snapshots`.
    pub checkpointing: Option<Checkpointing>,
    /// Says when a barrier has waited long enough, so that the task sends without credit.
    pub overtake_timer: Arc<OvertakeTimer>,
    /// The state to restore, and its store.
    pub restore: Option<(TaskState, Arc<dyn CheckpointStore>)>,
    /// Where it notes what it has restored of that.
    pub restored: Option<RestoreRecord>,
    /// Where it keeps its ways back, and the tables that its last run has left.
    pub rollback: (TaskPoints, LeftPoints),
    /// Guards of operators with suspect rows, by their index in the chain.
    pub suspect_guards: Vec<(usize, SuspectGuard)>,
}

/// A task whose connectors are open.
pub struct BuiltTask {
    /// Chain, edges and sinks.
    pub runner: TaskRunner,
    /// Where its input comes from.
    pub head: TaskInput,
    /// The state to restore before the operators get input.
    pub restoring: TaskRestore,
}

/// Why a task was not built. All that was opened is closed again.
#[derive(Debug)]
pub enum BuildError {
    /// It was cancelled.
    Canceled,
    /// A connector or operator could not be opened.
    Failed(TaskError),
}

impl From<TaskError> for BuildError {
    fn from(error: TaskError) -> Self {
        BuildError::Failed(error)
    }
}

/// The state that is being restored into the operators of a task.
pub struct TaskRestore {
    pub(super) at_once: RestoredTask,
    pub(super) rows: Option<KeyedRestore>,
    pub(super) native: NativeRestore,
    pub(super) left: Vec<KeptState>,
    pub(super) budget: Arc<MemoryBudget>,
}

impl TaskRestore {
    /// Restores the state that the operators need before they run. **Cancel safety**: the task can only be
    /// aborted afterwards.
    pub async fn restore(self, runner: &mut TaskRunner) -> Result<(), TaskError> {
        runner.chain.restore(self.at_once)?;
        let Some(mut rows) = self.rows else { return Ok(()) };
        let (on_disk, in_memory): (Vec<_>, Vec<_>) = self.left.into_iter().partition(KeptState::is_on_disk);
        let layers = self.native.restore(runner, &mut rows, on_disk).await?;
        if self.native.can_name_objects {
            runner.leave_unread(&mut rows, self.budget).await?;
        }
        runner.restore_with(rows, in_memory, &self.native.record).await?;
        self.native.finish(&layers);
        Ok(())
    }
}

/// A local phase has no keyed rows: those under its uid belong to the final phase.
fn keyed_rows_of(planned: &PlannedOperator) -> KeyedRows {
    match (planned.role, planned.phase) {
        (PlannedRole::Operator, Phase::Local) => KeyedRows::NotHere,
        (PlannedRole::Operator, _) => KeyedRows::Follow,
        (PlannedRole::Source | PlannedRole::Sink, _) => KeyedRows::AtOnce,
    }
}

/// Where the input of a task comes from.
#[allow(clippy::large_enum_variant, reason = "there is one for each task")]
pub enum TaskInput {
    /// A source.
    Source(Box<TaskSource>),
    /// Exchanges.
    Gate(Gate),
}

enum OpenedOperator {
    Operator(Box<dyn Operator>),
    Reader(Box<dyn SourceReader>),
    Writer(Box<dyn SinkWriter>),
}

impl TaskParts {
    fn vertex(&self) -> &Vertex {
        &self.plan.vertices[self.key.vertex.index()]
    }

    /// Opens everything, until `cancel`. Do not drop the future before it returns: it removes what it has
    /// opened.
    ///
    /// **Errors**: the first operator that cannot be opened; open sinks are aborted.
    pub async fn build(mut self, cancel: &CancellationToken) -> Result<BuiltTask, BuildError> {
        let planned = self.vertex().operators.clone();
        let begun = tokio::select! {
            biased;
            () = cancel.cancelled() => return Err(BuildError::Canceled),
            begun = self.begin_restore(&planned) => begun,
        };
        let mut restoring = begun?;
        let conversions = self.convert_tables(&planned, &mut restoring)?;
        for (uid, operator) in &mut restoring.at_once {
            // Operators that were heads of their chains can be in the middle of one now. A job once could not
            // be restored at a smaller parallelism.
            let ended_at = input_end::take(&mut operator.tables);
            if *uid == planned[0].uid {
                self.gate.restore_in_flight(std::mem::take(&mut operator.in_flight))?;
                self.gate.restore_input_end(ended_at);
            }
        }
        let restored = &restoring.at_once;
        let opening: Vec<_> = planned.iter().map(|operator| self.open(operator, restored, cancel)).collect();
        let opened = futures::future::join_all(opening).await;
        if cancel.is_cancelled() || opened.iter().any(Result::is_err) {
            return Err(close(opened).await);
        }
        let opened = opened.into_iter().flatten().collect();
        *self.counters.untimely_keys.lock() = UntimelyKeys::of_task(Arc::clone(&self.plan), self.key.vertex);
        let (mut runner, head) = self.assemble(&planned, opened);
        runner.chain.convert_rows_by(conversions);
        runner.chain.count_keys_in(Arc::clone(&runner.counters.untimely_keys));
        Ok(BuiltTask { runner, head, restoring })
    }

    /// Converts the tables that are restored at once, and returns the conversions for the keyed rows.
    fn convert_tables(
        &self,
        planned: &[PlannedOperator],
        restoring: &mut TaskRestore,
    ) -> Result<TableConversions, TaskError> {
        let groups = self.plan.options.key_group_count;
        let range = KeyGroupRange::of_subtask(self.key.subtask.0, self.vertex().parallelism, groups);
        let rewound = &restoring.native.record.rewound;
        let latest = |uid: &OperatorUid| rewound.get(uid.as_str()).copied().map(EventTime);
        let conversions = TableConversions::new(planned, range, groups, latest);
        for (uid, operator) in &mut restoring.at_once {
            operator.tables.iter_mut().try_for_each(|table| conversions.apply(uid, table))?;
        }
        Ok(conversions)
    }

    /// Fetches the state that is restored at once, on the control threads.
    async fn begin_restore(&mut self, planned: &[PlannedOperator]) -> Result<TaskRestore, TaskError> {
        let budget = Arc::clone(&self.environment.budget);
        let record = self.restored.clone().unwrap_or_default();
        self.counters.follow_restore(&record.bytes);
        let left = std::mem::take(&mut self.rollback.1).of(record.checkpoint);
        let plans = self.checkpointing.as_ref().map(Checkpointing::plans).unwrap_or_default();
        let mut native =
            NativeRestore { stores: self.environment.stores.clone(), plans, can_name_objects: false, record };
        let Some((state, store)) = self.restore.take() else {
            let at_once = RestoredTask::new();
            return Ok(TaskRestore { at_once, rows: None, native, left, budget });
        };
        self.counters.account.restore_bytes.get_or_init(|| state.section_bytes());
        let is_inherited = native.record.inherits_objects;
        native.can_name_objects = self
            .checkpointing
            .as_ref()
            .is_some_and(|setup| setup.can_name(&state, store.as_ref(), is_inherited));
        let groups = self.plan.options.key_group_count;
        let mut range = KeyGroupRange::of_subtask(self.key.subtask.0, self.vertex().parallelism, groups);
        if planted(planted::KEY_GROUP_OFF_BY_ONE) {
            range.start += u32::from(range.start > 0);
            range.end += u32::from(range.end < groups);
        }
        if planted(planted::KEYED_STATE_NOT_RESTORED) {
            range.end = range.start;
        }
        let keyed_rows =
            planned.iter().map(|planned| (planned.uid.clone(), keyed_rows_of(planned))).collect();
        let (control, schemas) = (&self.environment.control, self.gate.schemas());
        let beginning = restore::begin(state, Arc::clone(&store), range, (keyed_rows, schemas));
        let beginning = AbortOnDropHandle::new(control.spawn(beginning));
        let gone = |error: JoinError| match error.try_into_panic() {
            Ok(payload) => TaskError::panic(payload.as_ref()),
            Err(_) => TaskError::external(OPEN_TIMEOUT, "the worker is shutting down"),
        };
        let (at_once, sections) = beginning.await.map_err(gone)??;
        // The tasks of sources seldom have keyed rows, so the others leave no memory to them.
        let is_source = |vertex: &Vertex| vertex.operators[0].role == PlannedRole::Source;
        let sharing =
            self.plan.vertices.iter().filter(|vertex| !is_source(vertex) || is_source(self.vertex()));
        let task_count = sharing.map(|vertex| vertex.parallelism as usize).sum();
        let (control, fetches) = (control.clone(), restore::fetches_for(budget.limit(), task_count));
        let rows = KeyedRestore::new(sections, SectionReader { store, range, control, fetches });
        Ok(TaskRestore { at_once, rows: Some(rows), native, left, budget })
    }

    async fn open(
        &self,
        planned: &PlannedOperator,
        restored: &RestoredTask,
        cancel: &CancellationToken,
    ) -> Result<OpenedOperator, BuildError> {
        let unknown = |what: &str| {
            let message = format!(
                "this worker has no {what} of kind '{}'; are all processes of one version?",
                planned.kind
            );
            TaskError { operator: Some(planned.uid.clone()), ..TaskError::internal(DEPLOY_INVALID, message) }
        };
        let registry = &self.environment.registry;
        weir_connector_api::job_files::check(registry.connectors(), &planned.kind, &planned.settings)
            .map_err(|error| TaskError::of_operator(&planned.uid, &error))?;
        match planned.role {
            PlannedRole::Operator => {
                let ahead = restored.get(&planned.uid).map_or(&[][..], |operator| &operator.ahead);
                let is_finite = |of: &PlannedOperator| registry.is_source_finite(&of.kind, &of.settings);
                let planned = &with_watermark_held(&self.plan, planned, is_finite);
                let planned = &self.plan.with_clock_settings(planned);
                ranges::create(self.environment.create, planned, self.operator_context(planned), ahead)
                    .map(OpenedOperator::Operator)
                    .map_err(|error| TaskError::of_operator(&planned.uid, &error).into())
            }
            PlannedRole::Source if weir_graph::rebuild::is_paused(planned) => {
                Ok(OpenedOperator::Reader(Box::new(PausedReader)))
            }
            PlannedRole::Source => {
                let factory = registry.source(&planned.kind).ok_or_else(|| unknown("source"))?.clone();
                let context = self.reader_context(planned);
                let opening = async move {
                    let source = factory.configure_checked(&context.settings)?;
                    source.reader(context).await.map(OpenedOperator::Reader)
                };
                self.bounded(planned, opening, cancel).await
            }
            PlannedRole::Sink => {
                let factory = registry.sink(&planned.kind).ok_or_else(|| unknown("sink"))?.clone();
                let mut context = self.sink_context(planned);
                context.restored =
                    restored.get(&planned.uid).map(|sink| sink.sinks.clone()).unwrap_or_default();
                let opening = async move {
                    let sink = factory.configure_checked(&context.settings)?;
                    sink.writer(context).await.map(OpenedOperator::Writer)
                };
                self.bounded(planned, opening, cancel).await
            }
        }
    }

    async fn bounded(
        &self,
        planned: &PlannedOperator,
        open: impl Future<Output = Result<OpenedOperator, OperatorError>> + Send + 'static,
        cancel: &CancellationToken,
    ) -> Result<OpenedOperator, BuildError> {
        let (clock, timeout) = (self.environment.clock.clone(), self.environment.open_timeout);
        let bounded = async move {
            tokio::select! {
                opened = open => opened,
                () = clock.sleep(timeout) => Err(OperatorError::external(
                    OPEN_TIMEOUT,
                    format!("did not open within {timeout:?}; is the system behind it reachable?"),
                )),
            }
        };
        let mut opening = self.environment.control.spawn(bounded.in_current_span());
        let clock = &self.environment.clock;
        let given_up = async {
            cancel.cancelled().await;
            clock.sleep(OPEN_LINGER).await;
        };
        let opened = tokio::select! {
            biased;
            opened = &mut opening => opened,
            () = given_up => {
                self.environment.control.spawn(remove_late(opening, planned.uid.clone()));
                return Err(BuildError::Canceled);
            }
        };
        Ok(match opened {
            Ok(opened) => opened.map_err(|error| TaskError::of_operator(&planned.uid, &error))?,
            Err(error) if error.is_panic() => {
                let error = TaskError::panic(error.into_panic().as_ref());
                return Err(TaskError { operator: Some(planned.uid.clone()), ..error }.into());
            }
            Err(_) => return Err(TaskError::external(OPEN_TIMEOUT, "the worker is shutting down").into()),
        })
    }

    fn operator_context(&self, planned: &PlannedOperator) -> OperatorContext {
        let (parallelism, groups) = (self.vertex().parallelism, self.plan.options.key_group_count);
        OperatorContext {
            uid: planned.uid.clone(),
            subtask: self.key.subtask,
            parallelism,
            key_group_count: groups,
            key_groups: KeyGroupRange::of_subtask(self.key.subtask.0, parallelism, groups),
            inputs: planned.inputs.clone(),
            output: planned.output.clone(),
            may_emit_late: self.plan.accepts_late_results_of(planned),
            batch_rows: self.plan.options.batch_rows,
            clock: self.environment.clock.clone(),
            stores: self.environment.stores.clone().with_account(self.counters.disk_of(&planned.uid)),
            gauges: self.gauges(&planned.uid),
            lookups: self.environment.registry.lookups().clone(),
            callees: self.environment.registry.callees().of_job(self.job),
            processes: self.environment.registry.processes().clone(),
            functions: Some(Arc::new(self.environment.functions.clone())),
        }
    }

    fn reader_context(&self, planned: &PlannedOperator) -> ReaderContext {
        ReaderContext {
            uid: planned.uid.clone(),
            settings: crate::push::with_job(&planned.kind, planned.settings.clone(), self.job),
            subtask: self.key.subtask,
            parallelism: self.vertex().parallelism,
            splits: self.source.splits.clone(),
            split_count: self.source.split_count,
            projection: planned.projection.clone(),
            notes_provenance: self.plan.notes_provenance(self.vertex()),
            batch_rows: self.plan.options.batch_rows,
            flush_interval: self.plan.options.flush_interval,
            memory: Arc::clone(&self.environment.budget),
            clock: self.environment.clock.clone(),
            gauges: self.gauges(&planned.uid),
            log_seat: self.log_seat.clone(),
        }
    }

    fn sink_context(&self, planned: &PlannedOperator) -> SinkContext {
        let (parallelism, groups) = (self.vertex().parallelism, self.plan.options.key_group_count);
        SinkContext {
            job: self.job,
            job_name: self.plan.name.clone(),
            uid: planned.uid.clone(),
            settings: planned.settings.clone(),
            subtask: self.key.subtask,
            parallelism,
            key_group_count: groups,
            key_groups: KeyGroupRange::of_subtask(self.key.subtask.0, parallelism, groups),
            input: planned.inputs.first().unwrap_or(&planned.output).clone(),
            token: self.token,
            restarted_within: self.restarted_within,
            restored: Vec::new(),
            log: Arc::new(SinkLog::new(
                self.checkpointing.clone(),
                Arc::clone(&self.environment.budget),
                self.environment.control.clone(),
            )),
            memory: Arc::clone(&self.environment.budget),
            clock: self.environment.clock.clone(),
            gauges: self.gauges(&planned.uid),
        }
    }

    fn gauges(&self, uid: &OperatorUid) -> Gauges {
        let counters = self.counters.operators.iter().find(|operator| operator.uid == *uid);
        counters.map(|operator| operator.metrics.gauges.clone()).unwrap_or_default()
    }

    fn task_source(&self, planned: &[PlannedOperator], reader: Box<dyn SourceReader>) -> Box<TaskSource> {
        let options = &self.plan.options;
        let cuts = LogCuts::new(
            self.log_seat.clone(),
            options.checkpoints.timeout,
            Arc::clone(&self.overtake_timer),
            self.environment.clock.clone(),
        );
        let (uid, splits) = (planned[0].uid.clone(), self.source.splits.clone());
        let pace = self.region_sources.join();
        let mut source = TaskSource::new(uid, reader, splits, options.idleness_interval(), pace, cuts);
        source.role = SourceRole::of(planned);
        if planned.iter().any(|operator| operator.settings.contains_key(ADVANCE_WHEN_IDLE)) {
            source.stall.want_caught_up();
        }
        // Such a reader is caught up only when all its records are confirmed, which a busy one never is.
        let cannot_confirm = source.reader.discards_confirmed_input();
        if self.may_hold_source {
            let (registry, gauges) = (&self.environment.registry, self.gauges(&source.uid));
            source.start = BroadcastStart::of(&self.plan, self.key.vertex, registry, &source.stall, gauges);
        }
        if cannot_confirm && !source.start.is_held() {
            source.start.finish();
        }
        Box::new(source)
    }

    fn assemble(self, planned: &[PlannedOperator], opened: Vec<OpenedOperator>) -> (TaskRunner, TaskInput) {
        let (mut sinks, mut bodies, mut source) = (Vec::new(), Vec::new(), None);
        for (node, opened) in opened.into_iter().enumerate() {
            let body = match opened {
                OpenedOperator::Operator(operator) => NodeBody::Operator(Some(operator)),
                OpenedOperator::Reader(reader) => {
                    source = Some(self.task_source(planned, reader));
                    NodeBody::Source
                }
                OpenedOperator::Writer(writer) => {
                    let uid = planned[node].uid.clone();
                    // Sinks may go on with the delivery of restored rows, also when no new ones come.
                    let (due, uncommitted) = (Some(self.environment.clock.monotonic()), VecDeque::new());
                    let allowance = super::allowance::SinkAllowance::default();
                    sinks.push(TaskSink { uid, writer, node, due, prepared: None, uncommitted, allowance });
                    NodeBody::Sink(sinks.len() - 1)
                }
            };
            bodies.push((body, self.counters.operators[node].metrics.clone()));
        }
        let clock = self.environment.clock;
        let mut runner = TaskRunner {
            chain: Chain::new(planned, bodies, clock.clone(), self.key.subtask.0),
            sinks,
            writers: self.writers,
            counters: self.counters,
            flush_interval: self.plan.options.flush_interval,
            sinks_quiet_at: Duration::ZERO,
            state_due: clock.monotonic(),
            snapshots: self.snapshots,
            freeze: Duration::ZERO,
            memory: self.environment.budget.share(),
            frozen: Weak::new(),
            freezable_bytes: 0,
            memory_guard: MemoryGuard::new(self.environment.memory_ceiling),
            unread: None,
            points: self.rollback.0,
            spill_after: Duration::ZERO,
            spilling: None,
            overtake_timer: self.overtake_timer,
            is_cutting: false,
            completed_count: 0,
            next_checkpoint: self.checkpointing.as_ref().map_or(CheckpointId(1), |of| of.first_checkpoint()),
            last_deliveries: LastDeliveries::new(self.plan.options.checkpoints.timeout),
            clock,
        };
        runner.chain.set_job(&self.plan.name, self.job);
        runner.chain.set_tap(self.environment.taps.open(self.job, Arc::clone(&self.plan), self.key));
        runner.chain.set_next_checkpoint(runner.next_checkpoint);
        runner.chain.keep_letters_in(self.checkpointing.and_then(|of| of.letters()));
        let (registry, early) = (&self.environment.registry, &self.early_sources);
        runner.chain.refuse_lost_records(&self.plan, self.key.vertex, registry);
        let unordered = detached_watermark::sources_of(&self.plan, self.key.vertex, registry, early);
        runner.chain.refuse_late(unordered);
        let mut guards = self.suspect_guards;
        // All subtasks get the rows of a broadcast, and one dead letter stands for them all.
        if let Some((_, head)) = guards.iter_mut().find(|(index, _)| *index == 0 && self.key.subtask.0 > 0) {
            head.copied_input = self.gate.broadcast_channels().first().map(|one| self.gate.input_of(*one));
        }
        runner.chain.guard_suspects(guards);
        (runner, source.map_or(TaskInput::Gate(self.gate), TaskInput::Source))
    }
}

/// Closes what was opened, after a failure or a cancel. Returns the first failure.
async fn close(opened: Vec<Result<OpenedOperator, BuildError>>) -> BuildError {
    let mut first = None;
    for opened in opened {
        match opened {
            Ok(OpenedOperator::Writer(mut writer)) => writer.abort().await,
            Ok(_) | Err(BuildError::Canceled) => {}
            Err(failed) => {
                first.get_or_insert(failed);
            }
        }
    }
    first.unwrap_or(BuildError::Canceled)
}

/// Aborts a sink that opens after its task was cancelled. Opening has a timeout.
async fn remove_late(opening: JoinHandle<Result<OpenedOperator, OperatorError>>, operator: OperatorUid) {
    if let Ok(Ok(OpenedOperator::Writer(mut writer))) = opening.await {
        tracing::info!(%operator, "a sink opened after its task was cancelled; its output is removed");
        writer.abort().await;
    }
}
