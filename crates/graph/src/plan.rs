//! The job graph: operators chained into vertices, edges between them, all schemas resolved. [`plan`] creates
//! it, the coordinator places it, and workers receive and run it unchanged.

use std::collections::{BTreeMap, BTreeSet};

use arrow_schema::SchemaRef;
use weir_core::batch::event_time_index;
pub use weir_core::element::OutputTag;
use weir_core::{EdgeId, OperatorUid, Problem, Settings, Value, VertexId};

use crate::catalog::Catalog;
use crate::config::{JobOptions, TtlOptions, listed_steps};
use crate::descriptor::RUNNING_TIME;
use crate::process::PROCESS;
use crate::python_process::PYTHON_PROCESS;
use crate::state_change::{StateBounds, follow_feeders, is_from_feeder, requested_ttls};
use crate::submitted::SubmittedJob;

mod chain;
mod detached;
mod downstream;
mod keyed_time;
mod physical;
mod provenance;
mod regions;
mod stand_ins;

pub(crate) use physical::output_schema;

/// A job ready to be placed.
#[derive(Clone, Debug)]
pub struct JobPlan {
    /// Name shown to users.
    pub name: String,
    /// Options of the whole job.
    pub options: JobOptions,
    /// Chains of operators, in topological order; `VertexId` is the index.
    pub vertices: Vec<Vertex>,
    /// Exchanges between vertices; `EdgeId` is the index.
    pub edges: Vec<Edge>,
}

/// A chain of operators that runs as one task per subtask.
#[derive(Clone, Debug)]
pub struct Vertex {
    /// Index in the plan.
    pub id: VertexId,
    /// The uids of the chain joined by ` -> `.
    pub name: String,
    /// How many subtasks.
    pub parallelism: u32,
    /// The operators: a tree in topological order. `operators[0]` is the head: a source, or the one operator
    /// that all incoming edges feed.
    pub operators: Vec<PlannedOperator>,
}

impl Vertex {
    /// Whether its rows are to be late as if a watermark followed each of them.
    pub fn has_watermark_per_row(&self) -> bool {
        self.operators.iter().filter(|operator| operator.kind == "watermark").any(|operator| {
            let per_row = operator.settings.get("per_row");
            per_row == Some(&Value::Bool(true)) || per_row.and_then(Value::as_text) == Some("true")
        })
    }
}

/// Which part of an operator a planned operator is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Phase {
    /// The whole operator.
    Whole,
    /// Aggregation before the exchange: `Main` has the partial results, `Raw` the rows that are passed on as
    /// they are.
    Local,
    /// Aggregation after the exchange: input 0 takes rows, input 1 takes partials.
    Final,
}

/// One operator of a chain.
#[derive(Clone, Debug)]
pub struct PlannedOperator {
    /// The user's name.
    pub uid: OperatorUid,
    /// Kind, as in the job graph.
    pub kind: String,
    /// Whether the kind is a connector's source or sink, or a built-in operator.
    pub role: PlannedRole,
    /// Settings, as submitted and checked.
    pub settings: BTreeMap<String, Value>,
    /// Which part of the operator this is.
    pub phase: Phase,
    /// Schema of each input (none for a source). For [`Phase::Final`]: rows, partials.
    pub inputs: Vec<SchemaRef>,
    /// Schema of the main output (the input's for a sink).
    pub output: SchemaRef,
    /// Columns a source is to produce, when it may leave some out.
    pub projection: Option<Vec<String>>,
    /// Where each output goes. An output without a route is dropped (late and bad rows are still counted).
    pub routes: Vec<Route>,
}

/// What kind of code runs a planned operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlannedRole {
    /// A source of the connector registry.
    Source,
    /// A built-in operator.
    Operator,
    /// A sink of the connector registry.
    Sink,
}

/// Connects one output of an operator with a target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// Which output.
    pub output: OutputTag,
    /// Where its rows go.
    pub target: Target,
}

/// The target of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// An operator of the same chain, by a direct call.
    Operator {
        /// Index in [`Vertex::operators`], greater than the sender's.
        index: usize,
        /// Which of its inputs.
        input: usize,
    },
    /// An exchange.
    Edge(EdgeId),
}

/// An exchange between two vertices.
#[derive(Clone, Debug)]
pub struct Edge {
    /// Index in the plan.
    pub id: EdgeId,
    /// The sending vertex.
    pub source: VertexId,
    /// The receiving vertex.
    pub target: VertexId,
    /// Which input of the receiving head operator.
    pub input: usize,
    /// How rows are distributed over the receiving subtasks.
    pub partitioning: Partitioning,
    /// Schema of the rows.
    pub schema: SchemaRef,
}

/// Which row goes to which subtask of the receiving vertex.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Partitioning {
    /// Subtask i to subtask i; both sides have the same parallelism. One channel per subtask.
    Forward,
    /// By key group of the hash of these columns (indexes into the edge's schema).
    Hash {
        /// Key columns.
        columns: Vec<usize>,
    },
    /// Whole batches, round robin to all subtasks.
    Rebalance,
    /// Each sender has one fixed receiver (`subtask * receivers / senders`), which keeps the order of rows.
    Rescale,
    /// Every row to all subtasks. See also [`JobPlan::is_timeless`].
    Broadcast,
}

impl PlannedRole {
    /// Its name for people.
    pub fn name(self) -> &'static str {
        match self {
            PlannedRole::Source => "source",
            PlannedRole::Operator => "operator",
            PlannedRole::Sink => "sink",
        }
    }
}

impl Partitioning {
    /// Its name in Flink.
    pub fn name(&self) -> &'static str {
        match self {
            Partitioning::Forward => "FORWARD",
            Partitioning::Hash { .. } => "HASH",
            Partitioning::Rebalance => "REBALANCE",
            Partitioning::Rescale => "RESCALE",
            Partitioning::Broadcast => "BROADCAST",
        }
    }
}

impl JobPlan {
    /// How many slots the job needs: one slot holds one subtask of each vertex.
    pub fn slots_needed(&self) -> u32 {
        self.vertices.iter().map(|vertex| vertex.parallelism).max().unwrap_or(0)
    }

    /// The operators that have this role.
    pub fn operators_in(&self, role: PlannedRole) -> impl Iterator<Item = &PlannedOperator> {
        self.vertices.iter().flat_map(|vertex| &vertex.operators).filter(move |of| of.role == role)
    }

    /// Lets the TTLs of the operators with these uids count running time.
    pub fn count_running_time(&mut self, uids: &BTreeSet<&str>) {
        for operator in self.vertices.iter_mut().flat_map(|vertex| &mut vertex.operators) {
            let has_state = operator.role == PlannedRole::Operator && operator.phase != Phase::Local;
            if has_state && uids.contains(operator.uid.as_str()) {
                operator.settings.insert(RUNNING_TIME.to_owned(), Value::Bool(true));
            }
        }
    }

    /// The edges that end in `vertex`.
    pub fn inputs_of(&self, vertex: VertexId) -> impl Iterator<Item = &Edge> {
        self.edges.iter().filter(move |edge| edge.target == vertex)
    }

    /// Whether an edge neither holds the watermark back nor advances it. That is so for a broadcast, unless
    /// it brings rows with event time to a process function, whose timers must wait for them.
    pub fn is_timeless(&self, edge: &Edge) -> bool {
        let head = self.vertices.get(edge.target.index()).and_then(|vertex| vertex.operators.first());
        let is_process = head.is_some_and(|head| head.kind == PROCESS || head.kind == PYTHON_PROCESS);
        let has_time = is_process && event_time_index(&edge.schema).is_some();
        edge.partitioning == Partitioning::Broadcast && !has_time
    }

    /// A name for each edge, by id, that is the same in every plan that has this edge: sender, output,
    /// receiver and partitioning. All at once, because equal names are numbered: to look for them for one
    /// edge after another once took minutes in a large job, in which its worker sent no heartbeat.
    pub fn edge_names(&self) -> Vec<String> {
        let mut senders = vec![Vec::new(); self.edges.len()];
        for operator in self.vertices.iter().flat_map(|vertex| &vertex.operators) {
            for route in &operator.routes {
                if let Target::Edge(edge) = route.target
                    && let Some(senders) = senders.get_mut(edge.index())
                {
                    senders.push(format!("{} {:?} {:?}", operator.uid, operator.phase, route.output));
                }
            }
        }
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let named = self.edges.iter().zip(senders).map(|(edge, senders)| {
            let head = self.vertices.get(edge.target.index()).and_then(|vertex| vertex.operators.first());
            let to = head.map_or_else(String::new, |head| format!("{} {:?}", head.uid, head.phase));
            let partitioning = match &edge.partitioning {
                Partitioning::Hash { columns } => format!("Hash {columns:?}"),
                other => format!("{other:?}"),
            };
            // Plain upserts that were in flight do not fit such an edge.
            let form = if is_from_feeder(self, edge) { " from a feeder" } else { "" };
            let name = format!("{} -> {to} {}: {partitioning}{form}", senders.join(", "), edge.input);
            let count = counts.entry(name.clone()).or_default();
            *count += 1;
            if *count == 1 { name } else { format!("{name} #{count}") }
        });
        named.collect()
    }

    /// The edges that begin in `vertex`.
    pub fn outputs_of(&self, vertex: VertexId) -> impl Iterator<Item = &Edge> {
        self.edges.iter().filter(move |edge| edge.source == vertex)
    }
}

impl Edge {
    /// The receiving subtasks that sending subtask `from` has a channel to.
    pub fn receivers(&self, from: u32, senders: u32, receivers: u32) -> std::ops::Range<u32> {
        match self.partitioning {
            Partitioning::Forward => from..from + 1,
            Partitioning::Hash { .. } | Partitioning::Rebalance | Partitioning::Broadcast => 0..receivers,
            Partitioning::Rescale => {
                let to = (u64::from(from) * u64::from(receivers) / u64::from(senders)) as u32;
                to..to + 1
            }
        }
    }
}

/// Checks a submitted job and plans it.
///
/// **Errors**: all problems at once, ordered as the operators were given.
pub fn plan(job: &SubmittedJob, catalog: &dyn Catalog) -> Result<JobPlan, Vec<Problem>> {
    let (mut job, muted_sinks) = stand_ins::unmuted(job);
    let mut plan = plan_as_given(&job, catalog)?;
    let ended_sides = StateBounds::ttls_of_ended_sides(&plan, catalog);
    if !ended_sides.is_empty() {
        for operator in &mut job.to_mut().operators {
            for (_, ttl) in ended_sides.iter().filter(|(uid, _)| *uid == operator.uid) {
                operator.settings.remove(*ttl);
            }
        }
        plan = plan_as_given(&job, catalog)?;
    }
    let job = job.as_ref();
    let options = TtlOptions::read(&Settings::new("", &job.config));
    let ttls = requested_ttls(&plan, options.fallback_us, catalog);
    if job.operators.iter().any(|operator| ttls.contains_key(&operator.uid)) {
        // A TTL changes what an operator promises of its output.
        let mut job = job.clone();
        for operator in &mut job.operators {
            operator.settings.extend(ttls.get(&operator.uid).cloned());
        }
        plan = plan_as_given(&job, catalog)?;
    }
    for operator in plan.vertices.iter_mut().flat_map(|vertex| &mut vertex.operators) {
        operator.settings.extend(ttls.get(operator.uid.as_str()).cloned());
    }
    if options.is_derived {
        follow_feeders(&mut plan, catalog);
    }
    plan.count_running_time(&listed_steps(&options.running_time_steps));
    plan.mute(&muted_sinks, catalog);
    Ok(plan)
}

fn plan_as_given(job: &SubmittedJob, catalog: &dyn Catalog) -> Result<JobPlan, Vec<Problem>> {
    crate::topology::check_size(job)?;
    let mut problems = Vec::new();
    let options = JobOptions::read(&job.config, &mut problems);
    let job = &*crate::process::with_declarations(job, catalog, &mut problems);
    let topology = crate::topology::check(job, catalog, &mut problems);
    let stream_graph = crate::resolve::resolve(job, &topology, &options, catalog, &mut problems);
    match stream_graph {
        Some(stream_graph) if problems.is_empty() => {
            Ok(chain::chain(&job.name, options, physical::expand(stream_graph)))
        }
        _ => Err(problems),
    }
}
