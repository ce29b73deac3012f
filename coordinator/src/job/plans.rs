//! The plan that a job runs with, and those that it changes to. Pure.
//!
//! A job that has changed may be restored from an unaligned checkpoint, which contains in-flight data. That
//! data can only be processed by the tasks and operators it was meant for. So the job first runs with the
//! plan of the checkpoint, the *interim plan*. It takes one aligned checkpoint, which has no in-flight data,
//! and restarts from that one with its new plan, the *target job*.
//!
//! None of this is durable: the graph in the metadata is always that of the target job. After a crash before
//! the aligned checkpoint the next attempt finds the same unaligned one, and starts here again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;
use weir_checkpoint::Manifest;
use weir_connector_api::connector::CommitRules;
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::{Registry, Split};
use weir_core::planted::{self, planted};
use weir_core::{OperatorUid, Problem, Value};
use weir_graph::config::{CHANGELOG_TTL, DERIVED_TTL, RUNNING_TIME_STEPS};
use weir_graph::plan::{PlannedOperator, PlannedRole};
use weir_proto::{convert, v1};

use super::orders::CheckpointRequest;
use super::sink_delivery::SinkDelivery;
use super::state::TaskKey;
use super::submit::PreparedJob;
use super::vitals::has_endless_source;
use crate::checkpoint::failure::task_name;
use crate::recovery::plan::{fits, sink_values};

const PARALLELISM: &str = "parallelism.default";
/// The settings that say where a connector reaches its system, and those that say how.
const ADDRESS: [&str; 8] = ["brokers", "url", "uri", "hostname", "hosts", "endpoint", "port", "sentinels"];
const LOGIN: [&str; 6] = ["username", "password", "api_key", "access_key_id", "secret_key", "properties"];

/// The plans of one job. Dereferences to the one in force, which changes only while no task runs.
pub(super) struct Plans {
    current: PreparedJob,
    /// The job at another parallelism, from the next attempt on.
    next: Option<Box<PreparedJob>>,
    /// The target job, while an interim plan is in force.
    target: Option<Box<PreparedJob>>,
    /// The sinks of the plan in force, about which each checkpoint asks.
    sinks: Vec<SinkDelivery>,
    /// Whether a source has no end.
    is_endless: bool,
    registry: Registry,
}

impl Deref for Plans {
    type Target = PreparedJob;

    fn deref(&self) -> &PreparedJob {
        &self.current
    }
}

impl Plans {
    pub(super) fn new(current: PreparedJob, registry: Registry) -> Self {
        let sinks = SinkDelivery::all(&current.plan, &registry);
        let is_endless = has_endless_source(&current.plan, &registry);
        Plans { current, next: None, target: None, sinks, is_endless, registry }
    }

    /// Remembers the splits of sources that start without state. They outlast changes of the plan.
    pub(super) fn add_listed(&mut self, listed: BTreeMap<OperatorUid, Vec<Split>>) {
        self.current.splits.extend(listed);
    }

    /// The graph of the target job at another parallelism.
    pub(super) fn graph_at(&self, parallelism: u32) -> v1::JobGraph {
        let mut graph = self.target.as_deref().unwrap_or(&self.current).graph.clone();
        graph.config.insert(PARALLELISM.to_owned(), parallelism.to_string());
        graph
    }

    /// The next attempt runs this job.
    pub(super) fn rescale(&mut self, job: Box<PreparedJob>) {
        self.next = (!planted(planted::RESCALE_IGNORED)).then_some(job);
    }

    /// Ends an interim plan, and puts a rescaled job in force. Returns the graph of that one.
    pub(super) fn begin_attempt(&mut self) -> Option<Bytes> {
        let graph = self.next.as_ref().map(|job| job.graph_bytes());
        if let Some(job) = self.next.take().or(self.target.take()) {
            self.current = PreparedJob { splits: std::mem::take(&mut self.current.splits), ..*job };
            self.sinks = SinkDelivery::all(&self.current.plan, &self.registry);
        }
        graph
    }

    /// The graph of an interim plan, if restoring this manifest needs one.
    pub(super) fn interim_graph(&self, manifest: &Manifest) -> Option<Result<v1::JobGraph, Problem>> {
        if self.is_interim() || !manifest.is_unaligned() {
            return None;
        }
        let mut graph = as_it_was(manifest, self);
        if let Ok(graph) = &mut graph {
            self.keep_slots(graph);
            take_connections(graph, &self.graph);
            let saved = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
            withhold_secrets(graph, saved, &self.graph);
        }
        let has_changed = graph.as_ref().is_ok_and(|graph| self.gives_other_rows(graph));
        (has_changed || !fits(manifest, &self.plan)).then_some(graph)
    }

    /// Sinks with sink slots keep the settings of the target job: the slots of an incarnation never change.
    fn keep_slots(&self, graph: &mut v1::JobGraph) {
        for (sink, _) in self.sinks_with_slots() {
            let is_sink = |operator: &&v1::Operator| operator.uid == sink.as_str();
            let settings =
                self.graph.operators.iter().find(is_sink).map(|operator| operator.settings.clone());
            let before = graph.operators.iter_mut().find(|operator| operator.uid == sink.as_str());
            if let (Some(before), Some(settings)) = (before, settings) {
                before.settings = settings;
            }
        }
    }

    /// Whether in-flight rows may have other columns, or another meaning, in the job than in the graph that
    /// they come from. Settings of sinks make no difference.
    fn gives_other_rows(&self, before: &v1::JobGraph) -> bool {
        let sinks: BTreeSet<&str> = self.operators(PlannedRole::Sink).map(|sink| sink.uid.as_str()).collect();
        let others = |graph: &'_ v1::JobGraph| -> BTreeMap<String, v1::Operator> {
            let others = graph.operators.iter().filter(|operator| !sinks.contains(operator.uid.as_str()));
            others.map(|operator| (operator.uid.clone(), operator.clone())).collect()
        };
        others(before) != others(&self.graph)
    }

    /// Puts an interim plan in force.
    pub(super) fn begin_interim(&mut self, mut job: PreparedJob) {
        job.splits.clone_from(&self.splits);
        self.target = Some(Box::new(std::mem::replace(&mut self.current, job)));
        self.sinks = SinkDelivery::all(&self.current.plan, &self.registry);
    }

    pub(super) fn is_interim(&self) -> bool {
        self.target.is_some()
    }

    /// The checkpoint after which the target job starts, if an interim plan is in force.
    pub(super) fn target_checkpoint(&self) -> Option<CheckpointRequest> {
        // Nobody waits for the reply.
        self.target.clone().map(|job| CheckpointRequest::Rescale(job, oneshot::channel().0))
    }

    pub(super) fn operators(&self, role: PlannedRole) -> impl Iterator<Item = &PlannedOperator> {
        self.plan.operators_in(role)
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The shares of the sinks that divide their state in this manifest.
    pub(super) fn divide_sinks(&self, manifest: &Manifest) -> BTreeMap<OperatorUid, Shares> {
        let before = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
        let divide = |sink: &PlannedOperator, parallelism: u32| {
            let saved = Some(sink_values(manifest, sink)).filter(|saved| !saved.is_empty())?;
            let [then, now] = [&before, &self.graph].map(|graph| {
                graph.operators.iter().find(|of| of.uid == sink.uid.as_str()).map(|of| &of.settings)
            });
            let mut division = Division::new(&saved, parallelism, manifest.key_group_count);
            division.has_same_settings = then.is_some() && then == now;
            let shares =
                self.registry.configured_sink(&sink.kind, &sink.settings).ok()?.divide_state(&division)?;
            (shares.len() == parallelism as usize).then(|| (sink.uid.clone(), shares))
        };
        let mut divided = BTreeMap::new();
        for vertex in self.plan.vertices.iter().filter(|vertex| vertex.parallelism > 1) {
            let sinks = vertex.operators.iter().filter(|operator| operator.role == PlannedRole::Sink);
            divided.extend(sinks.filter_map(|sink| divide(sink, vertex.parallelism)));
        }
        divided
    }

    /// The sinks that publish through sink slots, and how many each has.
    pub(super) fn sinks_with_slots(&self) -> impl Iterator<Item = (OperatorUid, u32)> + '_ {
        self.sinks.iter().filter_map(|sink| Some((sink.uid.clone(), sink.slots?)))
    }

    pub(super) fn sinks_writing_ahead(&self) -> impl Iterator<Item = OperatorUid> {
        self.sinks.iter().filter(|sink| sink.writes_ahead).map(|sink| sink.uid.clone())
    }

    /// Whether the output of this operator brings checkpoints forward. An interval that a user has set is
    /// followed, and a job that ends publishes then.
    pub(super) fn hastens_checkpoints(&self, uid: &str) -> bool {
        self.is_endless
            && !self.graph.config.contains_key("execution.checkpointing.interval")
            && SinkDelivery::hastens_checkpoints(&self.sinks, uid)
    }

    /// The sinks whose output does not wait for checkpoints.
    pub(super) fn sinks_writing_at_once(&self) -> impl Iterator<Item = OperatorUid> {
        self.sinks.iter().filter(|sink| !sink.waits_for_checkpoints()).map(|sink| sink.uid.clone())
    }

    /// The sinks that publish in step, each with the first sink of its kind.
    pub(super) fn shared_queues(&self) -> BTreeMap<OperatorUid, OperatorUid> {
        let mut first_by_kind = BTreeMap::new();
        let mut queues = BTreeMap::new();
        for sink in self.operators(PlannedRole::Sink) {
            if self.registry.commit_rules(&sink.kind).publishes_in_step {
                let first = *first_by_kind.entry(&sink.kind).or_insert(&sink.uid);
                queues.insert(sink.uid.clone(), first.clone());
            }
        }
        queues
    }

    /// Whether two sinks publish in step, so that rows which belong together must be in one checkpoint.
    pub(super) fn has_sinks_in_step(&self) -> bool {
        let queues = self.shared_queues();
        let used = Vec::from_iter(self.sinks_writing_ahead().filter_map(|sink| queues.get(&sink)));
        used.iter().enumerate().any(|(index, queue)| used[..index].contains(queue))
    }

    /// The sinks whose subtasks can only restart together, and the sources that share a log with others.
    pub(super) fn joint_operators(&self) -> BTreeSet<OperatorUid> {
        let mut readers: BTreeMap<_, Vec<OperatorUid>> = BTreeMap::new();
        for source in self.operators(PlannedRole::Source) {
            let properties = self.registry.describe_source(&source.kind, &source.settings);
            if let Some(log) = properties.and_then(|source| source.shared_log) {
                readers.entry((&source.kind, log)).or_default().push(source.uid.clone());
            }
        }
        let sinks = self.sinks_where(|rules| !rules.restarts_by_subtask);
        readers.into_values().filter(|sources| sources.len() > 1).flatten().chain(sinks).collect()
    }

    /// The sinks for which a rescale is a risk, and which.
    pub(super) fn rescale_risks(&self) -> Vec<(OperatorUid, &'static str)> {
        self.sinks.iter().filter_map(|sink| Some((sink.uid.clone(), sink.rescale_risk?))).collect()
    }

    /// The sinks whose connector meets a condition, in the order of the plan.
    pub(super) fn sinks_where(
        &self,
        condition: impl Fn(CommitRules) -> bool,
    ) -> impl Iterator<Item = OperatorUid> {
        self.sinks.iter().filter(move |sink| condition(sink.rules)).map(|sink| sink.uid.clone())
    }

    pub(super) fn name_of(&self, task: TaskKey) -> String {
        let vertex = self.plan.vertices.get(task.vertex.index());
        task_name(vertex.map_or("", |vertex| &vertex.name), task)
    }
}

/// The graph of the manifest, with the present configuration of the job except for the keys that shape
/// its plan.
pub(super) fn as_it_was(manifest: &Manifest, job: &PreparedJob) -> Result<v1::JobGraph, Problem> {
    let mut graph = v1::JobGraph::decode(manifest.graph.clone()).map_err(|error| Problem {
        operator: String::new(),
        field: "fromSavepoint".to_owned(),
        reason: format!("the graph in the checkpoint cannot be read: {error}"),
        nearest: None,
    })?;
    reconfigure(&mut graph, &job.graph);
    crate::sealing::replace_restored(&mut graph, &job.graph.operators);
    Ok(graph)
}

/// Operators that differ only in their connection take the present one: the old one may no longer work. If
/// more has changed, the new address may have no such topic or table.
fn take_connections(old: &mut v1::JobGraph, present: &v1::JobGraph) {
    let is_connection = |name: &str| ADDRESS.contains(&name) || LOGIN.contains(&name);
    let rest = |operator: &v1::Operator| {
        let mut settings = convert::struct_to_map(operator.settings.clone()).ok()?;
        if let Some(Value::Map(lookup)) = settings.get_mut("table") {
            lookup.retain(|name, _| !is_connection(name));
        }
        settings.retain(|name, _| !is_connection(name));
        Some(settings)
    };
    for before in &mut old.operators {
        let now = present.operators.iter().find(|now| now.uid == before.uid && now.kind == before.kind);
        if let Some(now) = now.filter(|now| rest(now) == rest(before)) {
            before.settings.clone_from(&now.settings);
        }
    }
}

/// An operator that keeps its old address must not log in there with the secrets of the new one.
fn withhold_secrets(old: &mut v1::JobGraph, mut saved: v1::JobGraph, present: &v1::JobGraph) {
    crate::sealing::replace_restored(&mut saved, &[]);
    let read = |of: &v1::Operator| convert::struct_to_map(of.settings.clone()).unwrap_or_default();
    for (before, saved) in old.operators.iter_mut().zip(saved.operators) {
        let now = present.operators.iter().find(|now| now.uid == before.uid);
        if now.is_some_and(|now| has_moved(&read(before), &read(now))) {
            *before = saved;
        }
    }
}

fn has_moved(before: &BTreeMap<String, Value>, now: &BTreeMap<String, Value>) -> bool {
    before.keys().chain(now.keys()).any(|name| match (before.get(name), now.get(name)) {
        (Some(Value::Map(before)), Some(Value::Map(now))) => has_moved(before, now),
        (Some(Value::Map(one)), _) | (_, Some(Value::Map(one))) => has_moved(one, &BTreeMap::new()),
        (before, now) => ADDRESS.iter().any(|end| name.ends_with(end)) && before != now,
    })
}

fn reconfigure(old: &mut v1::JobGraph, present: &v1::JobGraph) {
    let shapes_plan =
        |key: &str| [PARALLELISM, DERIVED_TTL, CHANGELOG_TTL, RUNNING_TIME_STEPS].contains(&key);
    old.config.retain(|key, _| shapes_plan(key));
    let others = present.config.iter().filter(|(key, _)| !shapes_plan(key));
    old.config.extend(others.map(|(key, value)| (key.clone(), value.clone())));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_graph_takes_a_corrected_address_but_not_that_of_another_topic() {
        let graph = |brokers: &str, topic: &str| {
            let settings = [("brokers".to_owned(), brokers.into()), ("topic".to_owned(), topic.into())];
            let settings = Some(convert::map_to_struct(&settings.into()));
            v1::JobGraph {
                operators: vec![v1::Operator { settings, ..Default::default() }],
                ..Default::default()
            }
        };
        for (topic, expected) in [("a", "new"), ("b", "old")] {
            let mut old = graph("old", "a");
            take_connections(&mut old, &graph("new", topic));
            assert_eq!(old, graph(expected, "a"));
        }
    }

    #[test]
    fn new_secret_never_goes_to_an_old_address() {
        let graph = |url: &str, password: &str| {
            let table = Value::from([("url", url.into()), ("password", password.into())]);
            let settings = Some(convert::map_to_struct(&[("table".to_owned(), table)].into()));
            let operators = vec![v1::Operator { settings, ..Default::default() }];
            v1::JobGraph { operators, ..Default::default() }
        };
        for (url, expected) in [("old", "${env:NEW}"), ("new", "${env:WEIR_SEALED_}")] {
            let (saved, present) = (graph("old", "${env:WEIR_SEALED_01}"), graph(url, "${env:NEW}"));
            let mut old = saved.clone();
            crate::sealing::replace_restored(&mut old, &present.operators);
            assert_eq!(old, graph("old", "${env:NEW}"));
            withhold_secrets(&mut old, saved, &present);
            assert_eq!(old, graph("old", expected));
        }
    }

    #[test]
    fn any_added_or_removed_address_is_a_move() {
        for name in ["port", "sentinels", "oauth2_server_uri", "role_sts_endpoint", "s3.endpoint", "topic"] {
            let flat = BTreeMap::from([(name.to_owned(), Value::from("a"))]);
            let nested = BTreeMap::from([("table".to_owned(), Value::Map(flat.clone()))]);
            for settings in [flat, nested] {
                let moves = [has_moved(&settings, &BTreeMap::new()), has_moved(&BTreeMap::new(), &settings)];
                assert_eq!(moves, [name != "topic"; 2], "{name}");
            }
        }
    }

    #[test]
    fn old_graph_keeps_the_keys_that_shape_its_plan() {
        let graph = |config: &[(&str, &str)]| v1::JobGraph {
            config: config.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            ..Default::default()
        };
        let mut old = graph(&[(DERIVED_TTL, "enabled"), ("gone", "1")]);
        reconfigure(&mut old, &graph(&[(PARALLELISM, "2"), (CHANGELOG_TTL, "1 h"), ("new", "1")]));
        assert_eq!(old, graph(&[(DERIVED_TTL, "enabled"), ("new", "1")]));
    }
}
