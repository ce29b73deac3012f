//! Prepares a submitted graph: limits, conversion, checks, plan, the state to restore, splits. Reports all
//! problems at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use weir_checkpoint::{CheckpointError, CheckpointStore, Manifest, layout, read_manifest};
use weir_core::error::report;
use weir_core::{OperatorUid, Problem};
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::state_changes;
use weir_graph::{JobOptions, JobPlan, SubmittedJob};
use weir_operator_api::{SinkState, Split};
use weir_proto::{convert, v1};

use super::claims::OutputClaims;
use super::failure;
use super::in_flight::as_it_was;
use super::master::CoordinatorContext;
use super::preflight::preflight;
use crate::catalog::ConnectorCatalog;
use crate::meta::Origin;
use crate::recovery::plan::{UnclaimedState, check};
use crate::splits::enumerate::enumerate;
use crate::wire;

/// A job that is checked and planned.
#[derive(Clone, Debug)]
pub(crate) struct PreparedJob {
    /// The graph as submitted, with its configuration and the defaults that depend on it.
    pub(crate) graph: v1::JobGraph,
    /// The plan.
    pub(crate) plan: JobPlan,
    /// The plan as it is sent to workers.
    pub(crate) wire_plan: v1::JobPlan,
    /// Splits of the sources that start without state.
    pub(crate) splits: BTreeMap<OperatorUid, Vec<Split>>,
    /// Configuration in force, defaults included.
    pub(crate) config: BTreeMap<String, String>,
    /// The locations that its sinks write to.
    pub(crate) claims: OutputClaims,
    /// What its connectors find risky.
    pub(crate) risks: Vec<Problem>,
    /// The store of its checkpoints.
    pub(crate) store: Arc<dyn CheckpointStore>,
}

impl PreparedJob {
    /// The graph as it is stored in metadata and manifests.
    pub(crate) fn graph_bytes(&self) -> Bytes {
        self.graph.encode_to_vec().into()
    }
}

/// The checkpoint or savepoint that a user starts a job from.
#[derive(Clone, Debug)]
pub(crate) struct RestoreRequest {
    /// Directory of a checkpoint or savepoint.
    pub(crate) path: String,
    /// What happens to state that no operator of the job takes.
    pub(crate) unclaimed: UnclaimedState,
}

/// The checkpoint or savepoint that an attempt restores.
#[derive(Clone, Debug)]
pub(crate) struct RestorePoint {
    /// Its manifest.
    pub(crate) manifest: Arc<Manifest>,
    /// The store of its objects; empty for the job's own.
    pub(crate) store: String,
    /// What happens to state that no operator of the job takes.
    pub(crate) unclaimed: UnclaimedState,
}

/// Checks and plans a job, reads the state to restore, and lists the splits of its sources.
///
/// **Errors**: all problems of the job.
pub(crate) async fn prepare(
    graph: v1::JobGraph,
    wish: Option<RestoreRequest>,
    context: &CoordinatorContext,
) -> Result<(PreparedJob, Option<(Origin, RestorePoint)>), Vec<Problem>> {
    let mut job = plan(with_defaults(graph, context), context).await?;
    let collisions = job.claims.problems();
    if !collisions.is_empty() {
        return Err(collisions);
    }
    let found = match wish {
        Some(wish) => Some(find(&job, &wish, context).await?),
        None => None,
    };
    let known = match &found {
        Some((_, point)) => state_fits(&job, point, context).await?,
        None => BTreeSet::new(),
    };
    job.splits = enumerate(&job.plan, &known, &context.listing()).await?;
    job.risks = preflight(&job.plan, &context.listing()).await?;
    Ok((job, found))
}

/// Writes the defaults of sinks in a job without checkpoints into its graph. Only at submission: a stored
/// graph is planned again, maybe by a newer coordinator, and its sinks must go on as they began.
fn with_defaults(mut graph: v1::JobGraph, context: &CoordinatorContext) -> v1::JobGraph {
    // Planning reports what cannot be read here.
    let config = graph.config.iter().map(|(name, text)| (name.clone(), text.as_str().into())).collect();
    if JobOptions::read(&config, &mut Vec::new()).checkpoints.interval.is_some() {
        return graph;
    }
    for operator in &mut graph.operators {
        if let Some(sink) = context.registry.sink(&operator.kind)
            && let Ok(given) = convert::struct_to_map(operator.settings.clone())
        {
            let mut settings = given.clone();
            sink.add_defaults_without_checkpoints(&mut settings);
            if settings != given {
                operator.settings = Some(convert::map_to_struct(&settings));
            }
        }
    }
    graph
}

/// Checks that the operators of the job can restore the state in the manifest. Returns the sources in the
/// manifest.
///
/// **Errors**: everything that does not fit, by operator and setting or column.
async fn state_fits(
    job: &PreparedJob,
    point: &RestorePoint,
    context: &CoordinatorContext,
) -> Result<BTreeSet<OperatorUid>, Vec<Problem>> {
    let manifest = &point.manifest;
    let known = check(manifest, &job.plan, point.unclaimed);
    let before = match as_it_was(manifest, job) {
        Ok(graph) => plan(graph, context).await,
        Err(problem) => Err(vec![problem]),
    };
    let changes = match before {
        Ok(before) => {
            state_changes(&before.plan, &job.plan, &ConnectorCatalog::new(context.registry.clone()))
        }
        // The state may fit all the same: the operators check every table when they restore it.
        Err(problems) => {
            let checkpoint = manifest.checkpoint;
            let problems = failure::listed(&problems);
            tracing::warn!(%checkpoint, problems, "the job of a checkpoint cannot be planned");
            Vec::new()
        }
    };
    let sinks = sinks_fit(manifest, job, context);
    match known {
        Ok(known) if changes.is_empty() && sinks.is_empty() => Ok(known),
        known => Err(known.err().into_iter().flatten().chain(changes).chain(sinks).collect()),
    }
}

/// Sinks that cannot restore their state.
fn sinks_fit(manifest: &Manifest, job: &PreparedJob, context: &CoordinatorContext) -> Vec<Problem> {
    let operators = job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let mut problems = Vec::new();
    for sink in operators.filter(|operator| operator.role == PlannedRole::Sink) {
        let before =
            manifest.operators.iter().filter(|state| state.uid == sink.uid && state.kind == sink.kind);
        let restored: Vec<SinkState> = before
            .flat_map(|state| &state.subtasks)
            .map(|state| SinkState {
                subtask: state.subtask_index,
                values: state.sink_states.clone(),
                tables: Vec::new(),
            })
            .collect();
        let kind = context.registry.sink(&sink.kind).zip(sink.inputs.first());
        let fits = kind.map_or(Ok(()), |(kind, input)| kind.check_restore(&sink.settings, input, &restored));
        if let Err(error) = fits {
            let reason = format!("{} [{}]", report(&error), error.code);
            problems.push(Problem {
                operator: sink.uid.0.clone(),
                field: "path".to_owned(),
                reason,
                nearest: None,
            });
        }
    }
    problems
}

/// Checks and plans a job. Does not list its splits.
///
/// **Errors**: all problems of the job.
pub(crate) async fn plan(
    graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<PreparedJob, Vec<Problem>> {
    let size = graph.encoded_len();
    if size > GRAPH_BYTES_MAX {
        return Err(whole_job("", format!("the job graph has {size} bytes, {GRAPH_BYTES_MAX} are allowed")));
    }
    let catalog = ConnectorCatalog::new(context.registry.clone());
    let submitted = graph.clone();
    // Typing the expressions of a large job takes long, so not on a thread of the async runtime.
    let registry = context.registry.clone();
    let planning = weir_blocking::spawn(move || -> Result<_, Vec<Problem>> {
        let job = wire::submitted_job(submitted)?;
        let plan = weir_graph::plan::plan(&job, &catalog)?;
        let claims = OutputClaims::of(&plan, &registry);
        Ok((wire::plan(&plan), config_in_force(&job), plan, claims))
    });
    let (wire_plan, config, plan, claims) = planning
        .await
        .unwrap_or_else(|error| Err(whole_job("", format!("planning the job broke: {error}"))))?;
    let store = context.stores.of_job(&plan.options.checkpoints);
    let store = store.map_err(|error| whole_job("execution.checkpointing.dir", report(&error)))?;
    let (splits, risks) = (BTreeMap::new(), Vec::new());
    Ok(PreparedJob { graph, plan, wire_plan, splits, config, claims, risks, store })
}

/// Reads the manifest that a user named.
async fn find(
    job: &PreparedJob,
    wish: &RestoreRequest,
    context: &CoordinatorContext,
) -> Result<(Origin, RestorePoint), Vec<Problem>> {
    let wrong = |error: CheckpointError| {
        let reason = format!("'{}' cannot be restored: {} [{}]", wish.path, report(&error), error.code());
        vec![Problem { operator: String::new(), field: "fromSavepoint".to_owned(), reason, nearest: None }]
    };
    let located = layout::locate(&wish.path);
    let store = context.stores.open(&located.store, &job.plan.options.checkpoints.store).map_err(wrong)?;
    let manifest = Arc::new(read_manifest(store.as_ref(), &located.manifest).await.map_err(wrong)?);
    let origin = Origin {
        store: store.url().to_owned(),
        manifest: located.manifest,
        leaves_out_unclaimed: wish.unclaimed == UnclaimedState::LeftOut,
    };
    let point = RestorePoint { manifest, store: foreign(store.url(), job), unclaimed: wish.unclaimed };
    Ok((origin, point))
}

/// The address of a store as tasks get it: empty for the job's own.
pub(crate) fn foreign(url: &str, job: &PreparedJob) -> String {
    if url == job.store.url() { String::new() } else { url.to_owned() }
}

fn whole_job(field: &str, reason: String) -> Vec<Problem> {
    vec![Problem { operator: String::new(), field: field.to_owned(), reason, nearest: None }]
}

fn config_in_force(job: &SubmittedJob) -> BTreeMap<String, String> {
    let defaults = weir_graph::config::KEYS.iter().map(|key| (key.name.to_owned(), key.default.to_owned()));
    let mut config: BTreeMap<String, String> = defaults.collect();
    let as_text = |value: &weir_core::Value| value.as_text().map_or_else(|| value.to_string(), str::to_owned);
    config.extend(job.config.iter().map(|(name, value)| (name.clone(), as_text(value))));
    config
}
