//! A worker that speaks the control protocol and runs nothing. It obeys orders at once, sends the counters of
//! its tasks with every heartbeat, and answers checkpoints with references to objects that it never writes.
//! It has no lease and no channels, and begins a new session with every stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc;
use tonic::transport::Endpoint;
use weir_checkpoint::{
    ObjectRef, OperatorTaskState, SectionRef, SplitState, SubtaskState, TableScope, TableState, TaskState,
    layout,
};
use weir_core::random::SplitMix64;
use weir_core::{KeyGroupRange, SplitIndex, SubtaskIndex, Value};
use weir_proto::convert::{token_from_proto, value_from_proto};
use weir_proto::net::{self, Network};
use weir_proto::v1::coordinator_message::Message as Order;
use weir_proto::v1::worker_link_service_client::WorkerLinkServiceClient;
use weir_proto::v1::worker_message::Message as Report;
use weir_proto::{leader, v1};

use crate::machine::{HostClock, SimulatedNetwork};
use crate::meter;
use crate::world::{Host, below, world};

/// As in a real worker.
const ORDER_BYTES_MAX: usize = 64 << 20;
/// After an order to stop, the subtasks of a vertex finish one by one within this time.
const STOP_SPAN: Duration = Duration::from_secs(2);
/// With a greater parallelism, the channels of a keyed exchange do not fit in a manifest.
pub const OVERTAKING_PARALLELISM_MAX: u32 = 256;

struct Task {
    id: v1::TaskId,
    vertex: v1::Vertex,
    splits: Vec<v1::Split>,
    state: v1::TaskState,
    finishes_at: Option<Duration>,
}

struct Attempt {
    token: v1::FencingToken,
    incarnation: String,
    key_group_count: u32,
    tasks: Vec<Task>,
}

struct StandIn {
    port: u16,
    register: v1::Register,
    /// By job.
    attempts: BTreeMap<String, Attempt>,
}

/// Serves whichever of the coordinators leads, for ever.
pub async fn run(host: Host, port: u16, coordinators: Vec<String>, slots: u32) -> turmoil::Result {
    let network: Arc<dyn Network> = Arc::new(SimulatedNetwork(host));
    let listener = network.listen(([127, 0, 0, 1], port).into()).await?;
    tokio::spawn(listener.incoming.for_each(async |_| meter::count(|reading| reading.probes += 1)));
    let register = v1::Register {
        worker: format!("worker-{:016x}", below(u64::MAX)),
        version: weir_proto::VERSION.to_owned(),
        slots,
        data_address: format!("{host}:{port}"),
        restarts_regions: true,
        ..v1::Register::default()
    };
    let (mut worker, clock) = (StandIn { port, register, attempts: BTreeMap::new() }, HostClock::start(host));
    loop {
        if let Ok(leader) = leader::find_leader(&coordinators, &network, &clock).await
            && let Err(error) = worker.serve(&leader, &network).await
        {
            world(|world| world.log(format!("stand-in {port}: {error}")));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

impl StandIn {
    async fn serve(&mut self, leader: &str, network: &Arc<dyn Network>) -> turmoil::Result {
        let channel = net::connect(&Endpoint::from_shared(format!("http://{leader}"))?, network).await?;
        let (up, messages) = mpsc::unbounded();
        let send = |sequence, report| {
            up.unbounded_send(v1::WorkerMessage { message: Some(report), sequence })
                .map_err(|_| "the stream broke")
        };
        let tasks = self.tasks().map(|(attempt, task)| attempt.changed(task)).collect();
        send(0, Report::Register(v1::Register { tasks, ..self.register.clone() }))?;
        let mut client = WorkerLinkServiceClient::new(channel).max_decoding_message_size(ORDER_BYTES_MAX);
        let mut orders = client.attach(messages).await?.into_inner();
        let Some(Order::Registered(registered)) = orders.message().await?.and_then(|first| first.message)
        else {
            return Err("not registered".into());
        };
        let mut beats = tokio::time::interval(Duration::from_millis(registered.heartbeat_interval_ms.into()));
        let (mut beat, mut orders_taken, mut sent) = (0, 0, 0);
        loop {
            let reports = tokio::select! {
                biased;
                order = orders.message() => match order?.ok_or("the stream has ended")? {
                    v1::CoordinatorMessage { message: Some(order), sequence: sequence @ 1.., .. } => {
                        orders_taken += 1;
                        assert_eq!(sequence, orders_taken, "orders come in order");
                        meter::count(|reading| reading.orders += 1);
                        self.obey(order)
                    }
                    _ => Vec::new(),
                },
                _ = beats.tick() => {
                    beat += 1;
                    let tasks = self.tasks().map(|(attempt, task)| attempt.counters(task, beat)).collect();
                    let beat = v1::Heartbeat { sequence: beat, tasks, orders_taken, ..Default::default() };
                    send(0, Report::Heartbeat(beat))?;
                    self.attempts.values_mut().flat_map(Attempt::finish_due).collect()
                }
            };
            for report in reports {
                sent += 1;
                send(sent, report)?;
            }
        }
    }

    fn tasks(&self) -> impl Iterator<Item = (&Attempt, &Task)> {
        self.attempts.values().flat_map(|attempt| attempt.tasks.iter().map(move |task| (attempt, task)))
    }

    fn attempt(&mut self, token: Option<v1::FencingToken>) -> Option<&mut Attempt> {
        let token = token.expect("an order names its attempt");
        self.attempts.get_mut(&token.job_id).filter(|attempt| attempt.token == token)
    }

    fn obey(&mut self, order: Order) -> Vec<Report> {
        let reports = match order {
            Order::Deploy(order) => {
                let mut attempt = Attempt::new(order);
                let reports = attempt.enter(v1::TaskState::Initializing);
                self.attempts.insert(attempt.token.job_id.clone(), attempt);
                Some(reports)
            }
            Order::Start(order) => self.attempt(order.token).map(|of| of.enter(v1::TaskState::Running)),
            Order::Cancel(order) => self.attempt(order.token).map(|of| of.enter(v1::TaskState::Canceled)),
            Order::TriggerCheckpoint(order) => self.attempt(order.token.clone()).map(|of| of.answers(&order)),
            Order::Stop(order) => {
                for task in self.attempt(order.token).into_iter().flat_map(|attempt| &mut attempt.tasks) {
                    let delay = STOP_SPAN * task.id.subtask_index / task.vertex.parallelism;
                    task.finishes_at.get_or_insert(world(|world| world.now) + delay);
                }
                None
            }
            Order::Publish(v1::Publish { token, operator, checkpoint_id, order_id, .. }) => {
                meter::count(|reading| *reading.publications.entry(self.port).or_default() += 1);
                let answer = v1::Published { token, operator, checkpoint_id, order_id, ..Default::default() };
                Some(vec![Report::Published(answer)])
            }
            Order::CheckpointCompleted(_) | Order::CheckpointAborted(_) => None,
            other => panic!("a stand-in cannot do this: {other:?}"),
        };
        reports.unwrap_or_default()
    }
}

impl Attempt {
    fn new(order: v1::Deploy) -> Self {
        let plan = order.plan.expect("an order to deploy has a plan");
        let task = |id: &v1::TaskId| {
            let own = order.splits.iter().filter(|assigned| assigned.task == Some(*id));
            Task {
                id: *id,
                vertex: plan.vertices[id.vertex_id as usize].clone(),
                splits: own.flat_map(|assigned| assigned.splits.clone()).collect(),
                state: v1::TaskState::Deploying,
                finishes_at: None,
            }
        };
        let attempt = Attempt {
            token: order.token.expect("an order names its attempt"),
            incarnation: order.checkpoints.expect("the job takes checkpoints").incarnation,
            key_group_count: plan.config["pipeline.max-parallelism"].parse().expect("a number"),
            tasks: order.tasks.iter().map(task).collect(),
        };
        for restore in &order.restores {
            let task = attempt.tasks.iter().find(|task| Some(task.id) == restore.task).expect("its own task");
            let restored = TaskState::decode(&restore.state, "restore").expect("a task state");
            let tables = restored.operators.iter().flat_map(|operator| &operator.state.tables);
            let own = task.vertex.operators.iter().flat_map(|operator| attempt.tables(task, operator, ""));
            assert_eq!(
                contents(tables),
                contents(&own.collect::<Vec<_>>()),
                "a task restores what it has saved"
            );
        }
        attempt
    }

    fn key_groups(&self, task: &Task) -> KeyGroupRange {
        KeyGroupRange::of_subtask(task.id.subtask_index, task.vertex.parallelism, self.key_group_count)
    }

    fn changed(&self, task: &Task) -> v1::TaskStateChanged {
        let (token, state) = (Some(self.token.clone()), task.state.into());
        v1::TaskStateChanged { token, task: Some(task.id), state, ..Default::default() }
    }

    fn enter(&mut self, state: v1::TaskState) -> Vec<Report> {
        // A new leader repeats the order to start.
        if self.tasks.iter().all(|task| task.state == state) {
            return Vec::new();
        }
        self.tasks.iter_mut().for_each(|task| task.state = state);
        let reports = self.tasks.iter().map(|task| Report::TaskStateChanged(self.changed(task))).collect();
        self.tasks.retain(|task| task.state != v1::TaskState::Canceled);
        reports
    }

    fn finish_due(&mut self) -> Vec<Report> {
        let now = world(|world| world.now);
        let is_due = |task: &mut Task| task.finishes_at.is_some_and(|at| at <= now);
        let due: Vec<Task> = self.tasks.extract_if(.., is_due).collect();
        let finished = |task: &Task| {
            Report::TaskStateChanged(v1::TaskStateChanged {
                state: v1::TaskState::Finished.into(),
                metrics: self.counters(task, 0).metrics,
                final_state: self.state(task),
                ..self.changed(task)
            })
        };
        due.iter().map(finished).collect()
    }

    fn counters(&self, task: &Task, beat: u64) -> v1::TaskReport {
        let operator = |operator: &v1::PlannedOperator| v1::OperatorMetrics {
            operator: operator.uid.clone(),
            kind: operator.kind.clone(),
            watermark_in_unix_us: i64::MIN,
            watermark_out_unix_us: i64::MIN,
            ..Default::default()
        };
        let operators = task.vertex.operators.iter().map(operator).collect();
        let alignment = v1::TaskAlignment { group: "all".to_owned(), watermark_unix_us: Some(beat as i64) };
        v1::TaskReport {
            token: Some(self.token.clone()),
            task: Some(task.id),
            metrics: Some(v1::TaskMetrics { idle_ms: beat * 250, operators, ..Default::default() }),
            alignment: (!task.splits.is_empty()).then_some(alignment),
        }
    }

    fn answers(&self, order: &v1::TriggerCheckpoint) -> Vec<Report> {
        let answer = |task: &Task| {
            let may_overtake = task.vertex.parallelism <= OVERTAKING_PARALLELISM_MAX;
            assert!(order.is_aligned || may_overtake, "backpressure would fail this checkpoint");
            Report::CheckpointAcknowledged(v1::CheckpointAcknowledged {
                token: order.token.clone(),
                task: Some(task.id),
                checkpoint_id: order.checkpoint_id,
                state: self.state(task),
                ..Default::default()
            })
        };
        self.tasks.iter().map(answer).collect()
    }

    fn state(&self, task: &Task) -> Vec<u8> {
        let (job, token) = token_from_proto(Some(self.token.clone())).expect("a valid token");
        let incarnation = self.incarnation.parse().expect("a valid incarnation");
        let path = layout::state_object(job, incarnation, token, &mut SplitMix64::new(below(u64::MAX)));
        let split = |split: &v1::Split| SplitState {
            index: SplitIndex(split.index),
            description: value_from_proto(split.description.clone().unwrap_or_default()).expect("a value"),
            position: Some(Value::Integer(0)),
            is_finished: false,
        };
        let operator = |operator: &v1::PlannedOperator| {
            let mut state = SubtaskState::new(SubtaskIndex(task.id.subtask_index));
            state.counters = [("records-in".to_owned(), 0), ("records-out".to_owned(), 0)].into();
            if operator.role() == v1::Role::Source {
                state.splits = task.splits.iter().map(split).collect();
            }
            state.tables = self.tables(task, operator, &path);
            state.sink_states.extend((operator.kind == "file_sink").then(|| self.file_sink_state(task)));
            OperatorTaskState { uid: operator.uid.as_str().into(), state }
        };
        let state = TaskState { operators: task.vertex.operators.iter().map(operator).collect() };
        state.encode().expect("a valid state").to_vec()
    }

    /// The tables that the real operator saves, each with one section of the object at `path`.
    fn tables(&self, task: &Task, operator: &v1::PlannedOperator, path: &str) -> Vec<TableState> {
        let (own, common) = (u128::MAX - u128::from(task.id.subtask_index), u128::MAX);
        let table = |name: &str, scope, checksum| {
            let KeyGroupRange { start, end } = self.key_groups(task);
            let (first_key_group, last_key_group) =
                if scope == TableScope::Keyed { (start, end - 1) } else { (0, 0) };
            let object = ObjectRef { path: path.to_owned(), length: 1 << 20, checksum: own, inline: None };
            let section = SectionRef {
                object,
                offset: 0,
                length: 1000,
                checksum,
                rows: 1,
                first_key_group,
                last_key_group,
                is_regrouped: false,
            };
            TableState { name: name.to_owned(), version: 1, scope, sections: vec![section] }
        };
        let shared = |name, checksum| table(name, TableScope::Shared, checksum);
        match (operator.kind.as_str(), operator.phase()) {
            ("watermark", _) => vec![shared("splits", own), shared("ended", common)],
            ("window", v1::Phase::Local) => vec![shared("local", common)],
            ("window", _) => vec![shared("windows", common), table("slices", TableScope::Keyed, own)],
            _ => Vec::new(),
        }
    }

    /// Has the fields that a file sink saves for a directory of parts.
    fn file_sink_state(&self, task: &Task) -> Value {
        let covered = Value::from([
            ("term", self.token.term.to_string().as_str().into()),
            ("attempt", Value::Integer(self.token.attempt.into())),
            ("subtask", Value::Integer(task.id.subtask_index.into())),
            ("parts", Value::Integer(1)),
        ]);
        Value::from([
            ("mark", self.token.job_id.as_str().into()),
            ("covered", Value::List(vec![covered])),
            ("parts", Value::List(Vec::new())),
            ("is_finished", false.into()),
            ("directory", "/data/parts".into()),
            ("kind", "csv (id, n)".into()),
        ])
    }
}

/// Names and checksums, in order.
fn contents<'a>(tables: impl IntoIterator<Item = &'a TableState>) -> Vec<(String, u128)> {
    let of =
        |table: &'a TableState| table.sections.iter().map(|section| (table.name.clone(), section.checksum));
    let mut contents: Vec<_> = tables.into_iter().flat_map(of).collect();
    contents.sort();
    contents
}
