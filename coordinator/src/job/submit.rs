//! Prepares a submitted graph: limits, conversion, checks, plan, the state to restore, splits. Reports all
//! problems at once.

mod carried;
mod declarations;
mod functions;
mod migrate;
mod moved;
mod origin;
mod padded;
mod repeats;
mod residency;
mod retractions;
mod rewind;
mod running_time;
mod single_reader;
mod state;
mod stored_steps;
mod unfollowed;
mod value_forms;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use weir_checkpoint::{CheckpointError, CheckpointStore, Manifest, layout, read_manifest};
use weir_connector_api::{Split, job_files};
use weir_core::error::report;
use weir_core::{OperatorUid, Problem};
use weir_graph::config::{ALLOW_DUPLICATES, FROM_NOW_ON};
use weir_graph::limits::GRAPH_BYTES_MAX;
use weir_graph::state_change::StateBounds;
use weir_graph::{JobOptions, JobPlan, SubmittedJob};
use weir_proto::{convert, v1};

pub(crate) use self::migrate::{advise_rollback, in_form_of, keep_old_steps, without_old_ttl_keys};
pub(crate) use self::moved::keep_old_uid;
pub(crate) use self::origin::{adapted, discarded_uid, owner_of};
pub(crate) use self::repeats::{note_origin, repeated_output, taken_sessions};
pub(crate) use self::residency::plan_to_run;
pub(crate) use self::rewind::{Occasion, Rewound};
pub(crate) use self::single_reader::detached_snapshots;
pub(crate) use self::state::{Judgement, forget_foreign_watermarks};
use self::state::{judge, refuse_outdated_steps};
pub(crate) use self::stored_steps::{keep_stored_steps, take_keep_steps};
pub(crate) use self::unfollowed::only_followed;
use super::claims::OutputClaims;
use super::master::CoordinatorContext;
use super::preflight::{preflight, store_risk};
use super::replacing;
use crate::catalog::ConnectorCatalog;
use crate::meta::Origin;
use crate::recovery::plan::UnclaimedState;
use crate::splits::enumerate::enumerate;
use crate::splits::positions::restore_warnings;
use crate::{job_defaults, wire};

/// A job that is checked and planned.
#[derive(Clone, Debug)]
pub(crate) struct PreparedJob {
    /// The graph as submitted, with its configuration and the defaults that depend on it.
    pub(crate) graph: v1::JobGraph,
    /// The plan.
    pub(crate) plan: JobPlan,
    /// What limits the state of its steps.
    pub(crate) bounds: StateBounds,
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

/// The checkpoint or savepoint that a job starts from.
#[derive(Clone, Debug)]
pub(crate) enum RestoreRequest {
    /// One that a user names.
    Path {
        /// Its directory.
        path: String,
        /// What happens to state that no operator of the job takes.
        unclaimed: UnclaimedState,
    },
    /// The state of a named job. It is read already, since a running job soon deletes its checkpoint.
    Succession(Origin, Arc<Manifest>, Occasion),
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
    /// The operators that forget times in the future. The manifest has their watermarks reset.
    pub(crate) rewound: Rewound,
    /// Whether its objects stay for as long as the job's checkpoints refer to them.
    pub(crate) inherits_objects: bool,
}

impl RestorePoint {
    /// One whose objects belong to another job, and that rewinds nothing.
    pub(crate) fn new(manifest: Arc<Manifest>, store: String, unclaimed: UnclaimedState) -> Self {
        RestorePoint { manifest, store, unclaimed, rewound: Rewound::new(), inherits_objects: false }
    }
}

/// Checks and plans a job, reads the state to restore, and lists the splits of its sources.
///
/// **Errors**: all problems of the job.
pub(crate) async fn prepare(
    graph: v1::JobGraph,
    wish: Option<RestoreRequest>,
    context: &CoordinatorContext,
) -> Result<(PreparedJob, Option<(Origin, RestorePoint)>), Vec<Problem>> {
    let (mut job, found, judgement) = examine(graph, wish, context).await?;
    if !judgement.problems.is_empty() {
        return Err(judgement.problems);
    }
    if found.is_some() {
        replacing::check_restore(&job.plan, &context.registry)?;
    }
    let known = judgement.known;
    if let Some(graph) = replacing::with_settings_at_submission(&job, &job.graph, &context.listing()).await? {
        job = plan(graph, context).await?;
    }
    job.splits = enumerate(&job.plan, &known, &context.listing()).await?;
    job.risks = preflight(&job.plan, &context.listing()).await?;
    job.risks.extend(store_risk(&job.plan, &job.store, context.clock.as_ref()).await);
    job.risks.extend(judgement.risks);
    if let Some((_, point)) = &found {
        job.risks.extend(restore_warnings(&point.manifest, &job.plan, &context.listing()).await);
    }
    Ok((job, found))
}

/// As [`prepare`], but asks nothing of the systems that the job reads and writes, and leaves the problems of
/// its state in the judgement.
///
/// **Errors**: the job is wrong by itself, or the state cannot be read.
pub(crate) async fn examine(
    graph: v1::JobGraph,
    wish: Option<RestoreRequest>,
    context: &CoordinatorContext,
) -> Result<(PreparedJob, Option<(Origin, RestorePoint)>, Judgement), Vec<Problem>> {
    let mut graph = v1::JobGraph { config: config_with_defaults(&graph)?.into_iter().collect(), ..graph };
    let keeps_steps = take_keep_steps(&mut graph);
    let allows_duplicates = stored_steps::take_switch(&mut graph, ALLOW_DUPLICATES);
    let holds_from_now_on = stored_steps::take_switch(&mut graph, FROM_NOW_ON);
    let graph = value_forms::submitted(graph, context.registry.connectors());
    let graph = with_functions(with_defaults(graph, context), context).await?;
    let graph = declarations::with_declarations(graph, context).await?;
    let mut job = plan(graph, context).await?;
    if let Some(graph) = single_reader::with_chained_watermarks(&job.graph, &job.plan, &context.registry) {
        job = plan(graph, context).await?;
    }
    check_surroundings(&job, context)?;
    let is_from_path = matches!(wish, Some(RestoreRequest::Path { .. }));
    let mut occasion = Occasion::Ordered;
    let mut found = match wish {
        Some(RestoreRequest::Path { path, unclaimed }) => {
            Some(find(&job, (&path, unclaimed), context).await?)
        }
        Some(RestoreRequest::Succession(origin, manifest, own)) => {
            occasion = own;
            let (store, unclaimed) = (foreign(&origin.store, &job), UnclaimedState::LeftOut);
            Some((origin, RestorePoint::new(manifest, store, unclaimed)))
        }
        None => None,
    };
    let manifest = found.as_ref().map(|(_, point)| &*point.manifest);
    let mut step_risks = Vec::new();
    if let Some(manifest) = manifest {
        let mut graph = job.graph.clone();
        migrate::keep_derived_ttl(&mut graph, manifest);
        if keeps_steps {
            step_risks = keep_stored_steps(&mut graph, manifest, &context.registry)?;
        }
        if graph != job.graph {
            job = plan(with_functions(graph, context).await?, context).await?;
            check_surroundings(&job, context)?;
        }
    }
    let (job, retraction_risks) = retractions::secured(job, manifest, context).await?;
    let (mut job, clock_risks) = Box::pin(running_time::settled(job, manifest, context)).await?;
    let mut judgement = Judgement::default();
    if let Some((_, point)) = &found {
        // A revision has the models that it was applied with.
        let (graph, mut risks) = match is_from_path {
            true => functions::restored(&job, &point.manifest, &context.registry),
            false => (job.graph.clone(), Vec::new()),
        };
        let graph = carried::with_earlier_defaults(graph, &point.manifest, &context.registry, &mut risks);
        if graph != job.graph {
            // What it keeps must move into this job's directory of checkpoints.
            job = plan(with_functions(graph, context).await?, context).await?;
        }
        judgement = judge(&job, point, context).await;
        judgement.risks.extend(risks);
        if is_from_path && !holds_from_now_on {
            refuse_outdated_steps(&job.plan, &mut judgement);
        }
        if is_from_path && !allows_duplicates {
            judgement.problems.extend(repeats::published_later(&job, &point.manifest, context));
        }
    }
    padded::remember(&mut job.graph, &judgement.padded, manifest);
    if let Some(found) = &mut found {
        rewind::settle(&job, found, occasion, context.clock.wall_unix_us(), &mut judgement);
    }
    judgement.risks.extend([step_risks, retraction_risks, clock_risks].concat());
    judgement.risks.extend(single_reader::detached_watermarks(&job.plan, &context.registry));
    Ok((job, found, judgement))
}

/// **Errors**: what the job may not do with its sources and sinks, or on this cluster.
fn check_surroundings(job: &PreparedJob, context: &CoordinatorContext) -> Result<(), Vec<Problem>> {
    let mut collisions = job.claims.problems();
    collisions.extend(foreign_files(&job.plan, context));
    collisions.extend(residency::problems(&job.plan, context));
    collisions.extend(replacing::endless_sources(&job.plan, &context.registry));
    collisions.extend(super::quiet_sources::problems(&job.plan, &context.registry));
    collisions.extend(super::mqtt_sessions::problems(&job.plan));
    if let Some(Err(error)) = job.plan.options.checkpoints.dir.as_ref().map(|url| context.stores.check(url)) {
        collisions.extend(whole_job("execution.checkpointing.dir", report(&error)));
    }
    if collisions.is_empty() { Ok(()) } else { Err(collisions) }
}

/// The graph in today's form, with the code and the models that its client has left open.
pub(crate) async fn with_functions(
    graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<v1::JobGraph, Vec<Problem>> {
    let graph = migrate::upgraded(graph);
    // A large model is copied beside the checkpoints, whose place may come from the defaults.
    let config = graph.config.clone();
    let graph = v1::JobGraph { config: config_with_defaults(&graph)?.into_iter().collect(), ..graph };
    let graph = functions::completed(graph, &context.registry, context.stores.default_dir()).await?;
    Ok(v1::JobGraph { config, ..graph })
}

fn config_with_defaults(graph: &v1::JobGraph) -> Result<BTreeMap<String, String>, Vec<Problem>> {
    job_defaults::completed(graph.config.clone().into_iter().collect())
        .map_err(|reason| whole_job("", reason))
}

/// The keys with which this job would reach a checkpoint store.
pub(crate) fn store_keys(graph: &v1::JobGraph) -> Result<BTreeMap<String, String>, Vec<Problem>> {
    let config =
        config_with_defaults(graph)?.into_iter().map(|(name, text)| (name, text.as_str().into())).collect();
    Ok(JobOptions::read(&config, &mut Vec::new()).checkpoints.store)
}

/// The paths of sources and sinks that jobs may not use. Workers check them again, by their own setting.
fn foreign_files(plan: &JobPlan, context: &CoordinatorContext) -> Vec<Problem> {
    let problem = |operator: &weir_graph::PlannedOperator| {
        let refusal =
            job_files::check(context.registry.connectors(), &operator.kind, &operator.settings).err()?;
        let reason = format!("{} [{}]", refusal.message, refusal.code);
        Some(Problem { operator: operator.uid.0.clone(), field: String::new(), reason, nearest: None })
    };
    plan.vertices.iter().flat_map(|vertex| &vertex.operators).filter_map(problem).collect()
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

/// Checks and plans a job. Does not list its splits.
///
/// **Errors**: all problems of the job.
pub(crate) async fn plan(
    graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<PreparedJob, Vec<Problem>> {
    let graph = migrate::upgraded(graph);
    let size = graph.encoded_len();
    if size > GRAPH_BYTES_MAX {
        return Err(whole_job("", format!("the job graph has {size} bytes, {GRAPH_BYTES_MAX} are allowed")));
    }
    let catalog = ConnectorCatalog::new(context.registry.clone()).with_functions(context.functions.clone());
    let submitted = graph.clone();
    // Typing the expressions of a large job takes long, so not on a thread of the async runtime.
    let registry = context.registry.clone();
    let planning = weir_blocking::spawn(move || -> Result<_, Vec<Problem>> {
        let job = wire::submitted_job(submitted)?;
        let plan = weir_graph::plan::plan(&job, &catalog)?;
        let claims = OutputClaims::of(&plan, &registry);
        let bounds = StateBounds::of(&plan, &catalog);
        Ok((wire::plan(&plan), config_in_force(&job), plan, bounds, claims))
    });
    let (wire_plan, config, plan, bounds, claims) = planning
        .await
        .unwrap_or_else(|error| Err(whole_job("", format!("planning the job broke: {error}"))))?;
    let store = context.stores.of_job(&plan.options.checkpoints);
    let store = store.map_err(|error| whole_job("execution.checkpointing.dir", report(&error)))?;
    let (splits, risks) = (BTreeMap::new(), Vec::new());
    Ok(PreparedJob { graph, plan, bounds, wire_plan, splits, config, claims, risks, store })
}

/// Reads the manifest that a user named.
async fn find(
    job: &PreparedJob,
    (path, unclaimed): (&str, UnclaimedState),
    context: &CoordinatorContext,
) -> Result<(Origin, RestorePoint), Vec<Problem>> {
    let wrong = |error: CheckpointError| {
        let reason = format!("'{path}' cannot be restored: {} [{}]", report(&error), error.code());
        vec![Problem { operator: String::new(), field: "fromSavepoint".to_owned(), reason, nearest: None }]
    };
    let located = layout::locate(path);
    let store = context.stores.open(&located.store, &job.plan.options.checkpoints.store).map_err(wrong)?;
    let manifest = read_manifest(store.as_ref(), &located.manifest).await.map_err(wrong)?;
    weir_checkpoint::store::check_objects(store.as_ref(), &manifest).await.map_err(wrong)?;
    let origin = Origin {
        store: store.url().to_owned(),
        manifest: located.manifest,
        leaves_out_unclaimed: unclaimed == UnclaimedState::LeftOut,
        ..Origin::default()
    };
    let manifest = Arc::new(adapted(manifest, &origin));
    let point = RestorePoint::new(manifest, foreign(store.url(), job), unclaimed);
    Ok((origin, point))
}

/// The address of a store as tasks get it: empty for the job's own.
pub(crate) fn foreign(url: &str, job: &PreparedJob) -> String {
    if url == job.store.url() { String::new() } else { url.to_owned() }
}

/// A problem of no single operator.
pub(crate) fn whole_job(field: &str, reason: String) -> Vec<Problem> {
    vec![Problem { operator: String::new(), field: field.to_owned(), reason, nearest: None }]
}

fn config_in_force(job: &SubmittedJob) -> BTreeMap<String, String> {
    let defaults = weir_graph::config::KEYS.iter().map(|key| (key.name.to_owned(), key.default.to_owned()));
    let mut config: BTreeMap<String, String> = defaults.collect();
    let as_text = |value: &weir_core::Value| value.as_text().map_or_else(|| value.to_string(), str::to_owned);
    config.extend(job.config.iter().map(|(name, value)| (name.clone(), as_text(value))));
    config
}
