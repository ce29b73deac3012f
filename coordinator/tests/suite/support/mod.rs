//! A coordinator on loopback, clients, a fake worker that only speaks the protocol, and fake connectors.

#![allow(dead_code, missing_docs, reason = "shared by test files, none of which uses all of it")]

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow_schema::{DataType, Field, Schema};
use async_trait::async_trait;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use weir_checkpoint::{OperatorTaskState, SplitState, SubtaskState, TaskState as KeptState};
use weir_connector_api::connector::{
    CommitRules, OutputLocation, SinkProperties, SourceProperties, WatermarkHold,
};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::sink::SinkCommitter;
use weir_connector_api::{
    CommitContext, OperatorError, ReaderContext, Registry, Sink, SinkContext, SinkFactory, SinkWriter,
    Source, SourceFactory, SourceReader, Split,
};
use weir_coordinator::{Coordinator, CoordinatorConfig, CoordinatorError, Replication};
use weir_core::{Clock, Settings, SplitIndex, SubtaskIndex, Value};
use weir_proto::v1;
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::job_service_client::JobServiceClient;
use weir_proto::v1::worker_link_service_client::WorkerLinkServiceClient;
use weir_proto::v1::worker_message::Message as Report;
use weir_testkit::clock::FakeClock;

struct FakeSource;

impl SourceFactory for FakeSource {
    fn kind(&self) -> &'static str {
        "fake_source"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(ConfiguredFakeSource {
            splits: settings.integer("splits", 0..=100),
            found: settings.integer("found", 0..=100),
            down_if: settings.text("down_if"),
            is_gone: settings.has("gone"),
            hangs: settings.has("hangs"),
            has_snapshot: settings.has("snapshot"),
        }))
    }
}

struct ConfiguredFakeSource {
    splits: Option<i64>,
    found: Option<i64>,
    down_if: Option<String>,
    is_gone: bool,
    hangs: bool,
    has_snapshot: bool,
}

#[async_trait]
impl Source for ConfiguredFakeSource {
    fn describe(&self) -> SourceProperties {
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
        SourceProperties {
            discovery_interval: self.found.map(|_| Duration::from_secs(1)),
            watermark_hold: self.has_snapshot.then_some(WatermarkHold::DuringSnapshot),
            ..SourceProperties::new(schema, self.found.is_none())
        }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>, OperatorError> {
        match self.splits {
            Some(0) => Err(OperatorError::user("source-missing", "there is no file 'x.csv'")),
            Some(count) => Ok((0..count as u32)
                .map(|index| Split {
                    index: SplitIndex(index),
                    description: Value::Integer(i64::from(index)),
                    position: None,
                })
                .collect()),
            None => Ok(Vec::new()),
        }
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<(), OperatorError> {
        match self.is_gone && !descriptions.is_empty() {
            true => Err(OperatorError::user("restore-path", "a split is out of reach")),
            false => Ok(()),
        }
    }

    /// Each look finds two more splits, until there are `found`. It fails while the file `down_if` exists,
    /// for good with `gone`, and never ends with `hangs`.
    async fn discover(self: Box<Self>, known: Vec<Value>) -> Result<Vec<Value>, OperatorError> {
        let Some(found) = self.found else { return Ok(Vec::new()) };
        if self.down_if.as_ref().is_some_and(|path| Path::new(path).exists()) {
            return Err(OperatorError::external("source-down", "no answer"));
        }
        if self.hangs {
            return std::future::pending().await;
        }
        if self.is_gone {
            return Err(OperatorError::external("source-missing", "it was deleted").permanent());
        }
        Ok((known.len() as i64..found).take(2).map(Value::Integer).collect())
    }

    async fn reader(self: Box<Self>, _: ReaderContext) -> Result<Box<dyn SourceReader>, OperatorError> {
        Err(OperatorError::internal("coordinators read nothing"))
    }
}

struct FakeSink {
    is_in_step: bool,
}

impl SinkFactory for FakeSink {
    fn kind(&self) -> &'static str {
        if self.is_in_step { "fake_sink_in_step" } else { "fake_sink" }
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(ConfiguredFakeSink {
            path: settings.text("path"),
            has_slots: settings.has("slots"),
            writes_ahead: settings.has("writes_ahead"),
        }))
    }

    fn add_defaults_without_checkpoints(&self, settings: &mut BTreeMap<String, Value>) {
        if let Some(slots) = settings.remove("slots_without_checkpoints") {
            settings.insert("slots".to_owned(), slots);
        }
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules {
            restarts_by_subtask: true,
            checks_restored_cut: true,
            publishes_in_step: self.is_in_step,
            ..CommitRules::default()
        }
    }
}

struct ConfiguredFakeSink {
    path: Option<String>,
    has_slots: bool,
    writes_ahead: bool,
}

#[async_trait]
impl Sink for ConfiguredFakeSink {
    fn describe(&self, _: &Settings<'_>, _: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties { writes_ahead_without_slots: self.writes_ahead, ..SinkProperties::default() })
    }

    fn output_location(&self) -> Option<OutputLocation> {
        Some(OutputLocation { address: self.path.clone()?, is_exclusive: true })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        division.has_same_settings.then(|| division.by_key_groups())
    }

    async fn writer(self: Box<Self>, _: SinkContext) -> Result<Box<dyn SinkWriter>, OperatorError> {
        Err(OperatorError::internal("coordinators write nothing"))
    }

    fn slots(&self) -> Option<u32> {
        self.has_slots.then_some(3)
    }

    async fn committer(self: Box<Self>, _: CommitContext) -> Result<Box<dyn SinkCommitter>, OperatorError> {
        Err(OperatorError::internal("coordinators publish nothing"))
    }
}

/// A coordinator that serves on a free port of loopback.
pub struct Served {
    pub addr: SocketAddr,
    pub clock: FakeClock,
    pub client: JobServiceClient<Channel>,
    shutdown: CancellationToken,
    server: JoinHandle<Result<(), CoordinatorError>>,
    /// Its own threads, when it is to die with everything it runs.
    runtime: Option<Runtime>,
}

impl Served {
    pub async fn start(data_dir: &Path) -> Served {
        Served::start_with(data_dir, |_| {}).await
    }

    pub async fn start_with(data_dir: &Path, change: impl Fn(&mut CoordinatorConfig)) -> Served {
        Served::start_on(None, data_dir, change).await
    }

    /// One that can be killed. It has its own thread, and workers may be silent for an hour.
    pub async fn start_mortal(data_dir: &Path) -> Served {
        Served::start_mortal_as(data_dir, Some(Replication::alone())).await
    }

    /// The same with its jobs in files, where a test can read them and put things in their way.
    pub async fn start_on_files(data_dir: &Path) -> Served {
        Served::start_mortal_as(data_dir, None).await
    }

    async fn start_mortal_as(data_dir: &Path, replication: Option<Replication>) -> Served {
        let threads = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let patient = |config: &mut CoordinatorConfig| {
            config.lease = Duration::from_secs(3600);
            config.replication.clone_from(&replication);
        };
        Served::start_on(Some(threads.expect("a thread")), data_dir, patient).await
    }

    async fn start_on(
        runtime: Option<Runtime>,
        data_dir: &Path,
        change: impl Fn(&mut CoordinatorConfig),
    ) -> Served {
        let threads =
            runtime.as_ref().map_or_else(tokio::runtime::Handle::current, |runtime| runtime.handle().clone());
        let clock = FakeClock::default();
        let mut config = CoordinatorConfig::new("127.0.0.1:0".parse().expect("an address"), data_dir);
        change(&mut config);
        // Every life of a coordinator draws other ids.
        let life = std::fs::read(data_dir.join("life")).map_or(1, |life| life[0] + 1);
        std::fs::write(data_dir.join("life"), [life]).expect("the directory is there");
        config.seed = Some(life.into());
        let bound = loop {
            let registry = Registry::default()
                .with_source(FakeSource)
                .with_sink(FakeSink { is_in_step: false })
                .with_sink(FakeSink { is_in_step: true });
            let (config, handle): (_, Arc<dyn Clock>) = (config.clone(), Arc::new(clock.clone()));
            let bound = threads.spawn(Coordinator::bind(config, registry, handle)).await.expect("no panic");
            match bound {
                // One that was killed a moment ago may not have let go yet.
                Err(CoordinatorError::DataDirInUse { .. }) => tokio::task::yield_now().await,
                bound => break bound.expect("bind"),
            }
        };
        let addr = bound.local_addr();
        let shutdown = CancellationToken::new();
        let server = threads.spawn(bound.serve(shutdown.clone()));
        let client = JobServiceClient::connect(format!("http://{addr}")).await.expect("connect");
        Served { addr, clock, client, shutdown, server, runtime }
    }

    /// Dies with everything it runs, without a word to anyone.
    pub fn kill(self) {
        self.runtime.expect("it is mortal").shutdown_background();
    }

    pub fn begin_shutdown(&self) {
        self.shutdown.cancel();
    }

    pub async fn ended(self) {
        self.shutdown.cancel();
        let Served { server, clock, client, runtime, .. } = self;
        drop(client);
        let mut server = server;
        // Time passes while the last connections linger; not faster than a disk writes the ends of the jobs.
        let result = loop {
            match tokio::time::timeout(Duration::from_millis(1), &mut server).await {
                Ok(result) => break result,
                Err(_) => clock.advance(Duration::from_millis(20)),
            }
        };
        result.expect("the server does not panic").expect("the server ends in order");
        runtime.into_iter().for_each(Runtime::shutdown_background);
    }

    pub async fn submit(&mut self, graph: v1::JobGraph) -> String {
        let answer = self
            .client
            .submit_job(v1::SubmitJobRequest { job: Some(graph), ..v1::SubmitJobRequest::default() })
            .await
            .expect("submit");
        let answer = answer.into_inner();
        assert_eq!(answer.problems, []);
        answer.job_id
    }

    pub async fn details(&mut self, job: &str) -> v1::JobDetails {
        let request = v1::GetJobRequest { job_id: job.to_owned() };
        self.client.get_job(request).await.expect("the job is known").into_inner()
    }

    pub async fn state(&mut self, job: &str) -> v1::JobState {
        self.details(job).await.summary.expect("a summary").state()
    }

    /// Asks until the job is in `state`; `meanwhile` is done between two questions.
    pub async fn until_state(&mut self, job: &str, state: v1::JobState, meanwhile: impl Fn(&FakeClock)) {
        for _ in 0..100_000 {
            if self.state(job).await == state {
                return;
            }
            meanwhile(&self.clock);
        }
        panic!("job is {:?} and does not become {state:?}", self.state(job).await);
    }

    /// Asks a question that anyone may ask at any time.
    pub async fn list(&mut self) -> Vec<v1::JobSummary> {
        self.client.list_jobs(v1::ListJobsRequest {}).await.expect("an answer").into_inner().jobs
    }

    /// Asks until the job's details are as wanted; `meanwhile` is done between two questions.
    pub async fn until(
        &mut self,
        job: &str,
        is_so: impl Fn(&v1::JobDetails) -> bool,
        meanwhile: impl Fn(&FakeClock),
    ) -> v1::JobDetails {
        for _ in 0..100_000 {
            let details = self.details(job).await;
            if is_so(&details) {
                return details;
            }
            meanwhile(&self.clock);
        }
        panic!("the job does not become so: {:?}", self.details(job).await);
    }

    pub async fn until_workers(&mut self, count: usize) {
        for _ in 0..10_000 {
            let cluster =
                self.client.get_cluster(v1::GetClusterRequest {}).await.expect("cluster").into_inner();
            if cluster.workers.len() == count {
                return;
            }
        }
        panic!("there are not {count} workers");
    }
}

/// A worker that says what the test wants.
pub struct FakeWorker {
    /// Somebody listens at its address as long as it lives. The first to go: who misses it then finds nobody
    /// there.
    door: TcpListener,
    pub id: String,
    register: v1::Register,
    /// Number of its last report.
    sequence: AtomicU64,
    reports: mpsc::Sender<v1::WorkerMessage>,
    orders: tonic::Streaming<v1::CoordinatorMessage>,
}

impl FakeWorker {
    pub async fn connect(served: &Served, register: v1::Register) -> FakeWorker {
        let door = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let data_address = door.local_addr().expect("an address").to_string();
        FakeWorker::connect_from(door, served, v1::Register { data_address, ..register }).await
    }

    async fn connect_from(door: TcpListener, served: &Served, register: v1::Register) -> FakeWorker {
        let id = register.worker.clone();
        let (reports, rx) = mpsc::channel(64);
        let first = v1::WorkerMessage { message: Some(Report::Register(register.clone())), sequence: 0 };
        reports.send(first).await.expect("room");
        let mut client =
            WorkerLinkServiceClient::connect(format!("http://{}", served.addr)).await.expect("connect");
        let orders = client.attach(ReceiverStream::new(rx)).await.expect("attach").into_inner();
        FakeWorker { door, id, register, sequence: AtomicU64::new(0), reports, orders }
    }

    /// A worker that is part of the cluster.
    pub async fn attach(served: &Served, id: &str, slots: u32) -> FakeWorker {
        let mut worker = FakeWorker::connect(served, register(id, slots)).await;
        let Some(Order::Registered(registered)) = worker.next().await else { panic!("not registered") };
        assert!(
            registered.term > 0 && registered.lease_ms >= 2750 && registered.heartbeat_interval_ms == 250
        );
        worker.register.session = registered.session;
        worker
    }

    /// Opens another stream, which continues the session after the last order that the worker has seen.
    pub async fn reconnect(self, served: &Served) -> FakeWorker {
        let FakeWorker { door, register, sequence, reports, orders, .. } = self;
        drop((reports, orders));
        let session = register.session;
        let mut worker = FakeWorker::connect_from(door, served, register).await;
        let Some(Order::Registered(registered)) = worker.next().await else { panic!("not registered") };
        assert_eq!(registered.session, session, "the session goes on");
        worker.sequence = AtomicU64::new(registered.reports_taken);
        assert!(registered.reports_taken <= sequence.into_inner());
        worker
    }

    /// Its stream breaks and does not come back, though its process is there as long as the value lives.
    pub fn vanish(self) -> TcpListener {
        self.door
    }

    /// Finds another coordinator, and tells it what became of its tasks: the last report of each.
    pub async fn come_back(self, served: &Served, tasks: Vec<v1::TaskStateChanged>) -> FakeWorker {
        let FakeWorker { door, register, reports, orders, .. } = self;
        drop((reports, orders));
        let mut worker = FakeWorker::connect_from(door, served, v1::Register { tasks, ..register }).await;
        let Some(Order::Registered(registered)) = worker.next().await else { panic!("not registered") };
        let (session, tasks, orders_taken) = (registered.session, Vec::new(), 0);
        worker.register = v1::Register { session, tasks, orders_taken, ..worker.register };
        worker
    }

    /// Registers as if it had never heard the answer to its last registration.
    pub async fn register_again(mut self, served: &Served, tasks: Vec<v1::TaskStateChanged>) -> FakeWorker {
        self.register.session = 0;
        self.come_back(served, tasks).await
    }

    /// The next order; `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<Order> {
        loop {
            let message = self.orders.message().await.ok().flatten()?;
            self.register.orders_taken = self.register.orders_taken.max(message.sequence);
            match message.message {
                Some(Order::HeartbeatAnswered(_)) => {}
                order => return order,
            }
        }
    }

    /// The next answer to a heartbeat. Orders that come before it are lost.
    pub async fn heartbeat_answer(&mut self) -> v1::HeartbeatAnswered {
        loop {
            let message = self.orders.message().await.expect("a stream").expect("it goes on");
            if let Some(Order::HeartbeatAnswered(answer)) = message.message {
                return answer;
            }
        }
    }

    pub async fn deploy(&mut self) -> v1::Deploy {
        match self.next().await {
            Some(Order::Deploy(deploy)) => deploy,
            other => panic!("expected Deploy, came {other:?}"),
        }
    }

    pub async fn start(&mut self) {
        let order = self.next().await;
        assert!(matches!(order, Some(Order::Start(_))), "expected Start, came {order:?}");
    }

    pub async fn cancel(&mut self) {
        let order = self.next().await;
        assert!(matches!(order, Some(Order::Cancel(_))), "expected Cancel, came {order:?}");
    }

    pub async fn publish(&mut self) -> v1::Publish {
        match self.next().await {
            Some(Order::Publish(publish)) => publish,
            other => panic!("expected Publish, came {other:?}"),
        }
    }

    /// The next barrier to be put into the sources.
    pub async fn trigger(&mut self) -> v1::TriggerCheckpoint {
        match self.next().await {
            Some(Order::TriggerCheckpoint(trigger)) => trigger,
            other => panic!("expected TriggerCheckpoint, came {other:?}"),
        }
    }

    /// Expects the message that a checkpoint is committed and published; returns its id.
    pub async fn completed(&mut self) -> u64 {
        match self.next().await {
            Some(Order::CheckpointCompleted(completed)) => completed.checkpoint_id,
            other => panic!("expected CheckpointCompleted, came {other:?}"),
        }
    }

    /// Expects the message that a checkpoint has failed; returns its id.
    pub async fn aborted(&mut self) -> u64 {
        match self.next().await {
            Some(Order::CheckpointAborted(aborted)) => aborted.checkpoint_id,
            other => panic!("expected CheckpointAborted, came {other:?}"),
        }
    }

    /// Answers a checkpoint for all tasks of a deployment, each with one part of output.
    pub async fn acknowledge(&self, deploy: &v1::Deploy, checkpoint_id: u64) {
        for task in &deploy.tasks {
            self.send(Report::CheckpointAcknowledged(acknowledgement(deploy, task, checkpoint_id))).await;
        }
    }

    /// Takes a barrier, answers it, publishes what it commits, and hears that it is complete.
    pub async fn checkpoint(&mut self, deploy: &v1::Deploy) -> u64 {
        let trigger = self.trigger().await;
        self.acknowledge(deploy, trigger.checkpoint_id).await;
        let publish = self.publish().await;
        assert_eq!((publish.checkpoint_id, publish.discard), (trigger.checkpoint_id, false));
        self.answer(&publish, None).await;
        assert_eq!(self.completed().await, trigger.checkpoint_id);
        trigger.checkpoint_id
    }

    pub async fn send(&self, report: Report) {
        let sequence = match &report {
            Report::Heartbeat(_) | Report::Register(_) => 0,
            _ => 1 + self.sequence.fetch_add(1, Ordering::Relaxed),
        };
        self.reports.send(v1::WorkerMessage { message: Some(report), sequence }).await.expect("connected");
    }

    pub async fn report(&self, change: v1::TaskStateChanged) {
        self.send(Report::TaskStateChanged(change)).await;
    }

    /// Reports a state of all tasks of a deployment.
    pub async fn report_all(&self, deploy: &v1::Deploy, state: v1::TaskState) {
        for task in &deploy.tasks {
            self.report(change(deploy, task, state)).await;
        }
    }

    pub async fn answer(&self, publish: &v1::Publish, failure: Option<v1::Failure>) {
        self.send(Report::Published(v1::Published { failure, ..published(publish) })).await;
    }

    /// Takes a deployment and brings its tasks to RUNNING, alone in the cluster.
    pub async fn run_alone(&mut self) -> v1::Deploy {
        let deploy = self.deploy().await;
        self.report_all(&deploy, v1::TaskState::Initializing).await;
        self.start().await;
        self.report_all(&deploy, v1::TaskState::Running).await;
        deploy
    }

    /// Takes a task whose restore goes on for two minutes, and then stands still until it is cancelled.
    pub async fn restores_until_it_is_stuck(&mut self, served: &mut Served, job: &str) -> v1::Deploy {
        let deploy = self.deploy().await;
        // A region is started at once.
        if deploy.token.as_ref().is_some_and(|token| token.region_attempt > 0) {
            self.start().await;
        }
        for sequence in 1..=11 {
            served.clock.advance(Duration::from_secs(15));
            let metrics = Some(v1::TaskMetrics { restore_steps: sequence.min(8), ..counted(sequence) });
            let (token, task) = (deploy.token.clone(), Some(deploy.tasks[0]));
            let tasks = vec![v1::TaskReport { token, task, metrics, alignment: None }];
            self.send(Report::Heartbeat(v1::Heartbeat { sequence, tasks, ..Default::default() })).await;
            served.until(job, |job| job.source_records == sequence, |_| ()).await;
        }
        served.clock.advance(Duration::from_secs(16));
        self.cancel().await;
        deploy
    }
}

/// The answer that an order was carried out.
pub fn published(publish: &v1::Publish) -> v1::Published {
    v1::Published {
        token: publish.token.clone(),
        operator: publish.operator.clone(),
        checkpoint_id: publish.checkpoint_id,
        order_id: publish.order_id,
        ..v1::Published::default()
    }
}

pub fn register(id: &str, slots: u32) -> v1::Register {
    v1::Register {
        worker: id.to_owned(),
        version: weir_proto::VERSION.to_owned(),
        slots,
        data_address: "127.0.0.1:1".to_owned(),
        http_address: String::new(),
        process_id: 1,
        ..v1::Register::default()
    }
}

pub fn change(deploy: &v1::Deploy, task: &v1::TaskId, state: v1::TaskState) -> v1::TaskStateChanged {
    v1::TaskStateChanged {
        token: deploy.token.clone(),
        task: Some(*task),
        state: state.into(),
        ..v1::TaskStateChanged::default()
    }
}

/// A task that finished with one committable and a total.
pub fn finished(deploy: &v1::Deploy, task: &v1::TaskId, rows: u64) -> v1::TaskStateChanged {
    let committable = v1::Committable {
        operator: "out".to_owned(),
        subtask_index: task.subtask_index,
        ..Default::default()
    };
    let totals = [("rows".to_owned(), rows)].into_iter().collect();
    v1::TaskStateChanged {
        committables: vec![committable],
        totals: vec![v1::SinkTotals { operator: "out".to_owned(), totals }],
        metrics: Some(counted(rows)),
        ..change(deploy, task, v1::TaskState::Finished)
    }
}

/// Counters of a task of [`job`] that read `rows`, one of them bad.
pub fn counted(rows: u64) -> v1::TaskMetrics {
    let operator = |uid: &str, kind: &str| v1::OperatorMetrics {
        operator: uid.to_owned(),
        kind: kind.to_owned(),
        records_out: rows,
        ..v1::OperatorMetrics::default()
    };
    let source = v1::OperatorMetrics { bad_records: 1, ..operator("in", "fake_source") };
    v1::TaskMetrics { operators: vec![source, operator("out", "fake_sink")], ..v1::TaskMetrics::default() }
}

pub fn failure(code: &str, domain: &str) -> v1::Failure {
    v1::Failure {
        code: code.to_owned(),
        domain: domain.to_owned(),
        chain: vec![format!("{code} happened"), "disk on fire".to_owned()],
        ..v1::Failure::default()
    }
}

/// `in` (fake_source) -> `out` (fake_sink), one vertex.
pub fn job(parallelism: u32, splits: i64) -> v1::JobGraph {
    let settings = |fields: &[(&str, Value)]| {
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Some(weir_proto::convert::map_to_struct(&fields))
    };
    let source = v1::Operator {
        uid: "in".to_owned(),
        kind: "fake_source".to_owned(),
        settings: settings(&[("splits", Value::Integer(splits))]),
        ..v1::Operator::default()
    };
    let sink = v1::Operator {
        uid: "out".to_owned(),
        kind: "fake_sink".to_owned(),
        inputs: vec!["in".to_owned()],
        settings: settings(&[]),
        ..v1::Operator::default()
    };
    v1::JobGraph {
        name: "job".to_owned(),
        config: [("parallelism.default".to_owned(), parallelism.to_string())].into_iter().collect(),
        operators: vec![source, sink],
    }
}

/// The state of a task of [`job`] at a checkpoint: each split at position `checkpoint`, and these
/// committables.
pub fn kept(deploy: &v1::Deploy, task: &v1::TaskId, checkpoint: u64, parts: &[&str]) -> KeptState {
    let subtask = SubtaskIndex(task.subtask_index);
    let mut source = SubtaskState::new(subtask);
    let splits = deploy.splits.iter().filter(|assignment| assignment.task.as_ref() == Some(task));
    source.splits = splits
        .flat_map(|assignment| &assignment.splits)
        .map(|split| SplitState {
            index: SplitIndex(split.index),
            description: Value::Null,
            position: Some(Value::Integer(checkpoint as i64)),
            is_finished: false,
        })
        .collect();
    source.counters = BTreeMap::from([("records_out".to_owned(), checkpoint)]);
    let mut sink = SubtaskState::new(subtask);
    sink.committables = parts.iter().map(|part| Value::from(*part).into()).collect();
    let operators = vec![
        OperatorTaskState { uid: "in".into(), state: source },
        OperatorTaskState { uid: "out".into(), state: sink },
    ];
    KeptState { operators }
}

/// The answer of a task to a checkpoint, with the part `<subtask>-<checkpoint>`.
pub fn acknowledgement(
    deploy: &v1::Deploy,
    task: &v1::TaskId,
    checkpoint_id: u64,
) -> v1::CheckpointAcknowledged {
    let part = format!("{}-{checkpoint_id}", task.subtask_index);
    v1::CheckpointAcknowledged {
        token: deploy.token.clone(),
        task: Some(*task),
        checkpoint_id,
        state: kept(deploy, task, checkpoint_id, &[&part]).encode().expect("right").to_vec(),
        stats: Some(v1::CheckpointStats {
            bytes: 10,
            new_bytes: 5,
            freeze_us: 7,
            ..v1::CheckpointStats::default()
        }),
        passed: Vec::new(),
    }
}

/// What a publish order brings, as the test gave it.
pub fn parts(publish: &v1::Publish) -> Vec<String> {
    let text = |committable: &v1::Committable| {
        let value =
            weir_proto::convert::value_from_proto(committable.description.clone().expect("a description"));
        value.expect("readable").as_text().unwrap_or("?").to_owned()
    };
    publish.committables.iter().map(text).collect()
}

/// [`job`] with more configuration.
pub fn job_with(parallelism: u32, splits: i64, config: &[(&str, &str)]) -> v1::JobGraph {
    let mut graph = job(parallelism, splits);
    graph.config.extend(config.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())));
    graph
}

/// The configuration of a job that does not restart.
pub const NO_RESTART: (&str, &str) = ("restart-strategy.type", "none");

/// All manifests below a directory.
pub fn manifests(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(next) = open.pop() {
        for entry in std::fs::read_dir(&next).into_iter().flatten() {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                open.push(path);
            } else if path.file_name().is_some_and(|name| name == "manifest") {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Positions of the splits that a deployment hands to its tasks, by index.
pub fn positions(deploy: &v1::Deploy) -> Vec<(u32, Option<i64>)> {
    let position = |split: &v1::Split| {
        let value = split
            .position
            .clone()
            .map(|value| weir_proto::convert::value_from_proto(value).expect("readable"));
        match value {
            Some(weir_core::Value::Integer(position)) => Some(position),
            _ => None,
        }
    };
    let splits = deploy.splits.iter().flat_map(|assignment| &assignment.splits);
    let mut all: Vec<_> = splits.map(|split| (split.index, position(split))).collect();
    all.sort_unstable();
    all
}

/// Time until the next checkpoint of a job's own.
pub fn interval(served: &Served) {
    served.clock.advance(Duration::from_secs(10));
}
