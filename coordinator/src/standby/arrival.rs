//! Works out how the job of a copy would go on at this site. Nothing here changes anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use weir_checkpoint::{CheckpointStore, Manifest, ObjectRef, layout};
use weir_core::Problem;
use weir_core::buckets::Cloud;
use weir_graph::PlannedOperator;
use weir_graph::call::CALL;
use weir_graph::plan::PlannedRole;
use weir_proto::convert;
use weir_proto::v1::{self, NamedJobPhase as Phase};

use super::Site;
use super::outlooks::{ForeignRun, of_replica, unfit};
use super::relocation::{DIRECTORY, Relocation};
use crate::feature_level;
use crate::job::preflight::preflight;
use crate::job::submit::{PreparedJob, examine, store_keys, without_old_ttl_keys};
use crate::meta::Origin;
use crate::named::take_over;
use crate::named_book::{Book, Checkpoints, Declaration, Desired, PROMOTED, State, is_promoted};
use crate::splits::positions::restore_warnings;
use crate::standby_bucket::{JobCopy, Trouble, format};

const PARALLELISM: &str = "parallelism.default";

/// A job as it would be at this site.
pub(super) struct Arrival {
    pub(super) book: Book,
    pub(super) declarations: BTreeMap<u32, Declaration>,
    /// The revision that has written the state, planned here.
    pub(super) job: PreparedJob,
    pub(super) manifest: Option<Manifest>,
    /// Where the state goes. It is apart from all checkpoints, since the job may have run here before.
    pub(super) store: Arc<dyn CheckpointStore>,
    pub(super) runs: Vec<ForeignRun>,
}

fn malformed(error: impl std::fmt::Display) -> Trouble {
    Trouble(format!("its copy cannot be read: {error}"))
}

/// Whether the job has brought this state from another site, and has taken no checkpoint since.
fn was_promoted(copy: &JobCopy) -> bool {
    copy.state.as_ref().is_some_and(|state| is_promoted(&layout::locate(&state.path).store, &copy.book.name))
}

impl Site {
    /// Rewrites and checks a copy, and adds what it finds to the answer.
    pub(super) async fn arrival(
        &self,
        copy: &JobCopy,
        request: &v1::PromoteJobRequest,
        answer: &mut v1::PromoteJobResponse,
    ) -> Result<Arrival, Trouble> {
        let (mut book, mut manifest) = (copy.book.clone(), copy.manifest()?);
        let writer = copy.state.as_ref().map_or(0, |state| state.writer);
        let number = if writer > 0 { writer } else { book.target };
        let mut declarations = self.declarations(copy).await?;
        let original =
            declarations.get(&number).ok_or_else(|| malformed("it lacks a revision"))?.graph.clone();
        let mut relocation = Relocation::new(request.replacements.clone());
        for Declaration { graph, document } in declarations.values_mut() {
            relocation.graph(graph, &self.context.registry)?;
            relocation.document(document);
            let too_new = feature_level::problems(graph, &self.context);
            if !too_new.is_empty() {
                return Err(too_new.into());
            }
        }
        answer.replaced = relocation.used.iter().cloned().collect();
        answer.changes = relocation.changes.iter().cloned().collect();
        let declared = without_old_ttl_keys(declarations[&number].graph.clone());
        let (job, ..) = examine(declared, None, &self.context).await?;
        answer.checkpoint_dir = job.store.url().to_owned();
        check_endpoint(&original, &job, &relocation)?;
        let store_keys = job.plan.options.checkpoints.store.clone();
        let url = format!(
            "{}/{PROMOTED}/{}/{}",
            job.store.url().trim_end_matches('/'),
            book.name,
            book.tenure.generation
        );
        let store = self.context.stores.reopen(&url, &store_keys)?;
        let runs = self.foreign_runs(copy, &job, &mut relocation).await?;
        let (mut state, mut parallelism, mut replicas) = (State::default(), None, Vec::new());
        if let Some(manifest) = &mut manifest {
            let graph = v1::JobGraph::decode(manifest.graph.clone()).map_err(malformed)?;
            answer.warnings.extend(other_server(&graph, &job.graph));
            parallelism = graph.config.get(PARALLELISM).cloned();
            let here = self.relocated(graph.clone(), &job, &mut relocation)?;
            replicas.extend(moved_sinks(&graph, &here, &job).filter(|_| !book.is_deleted()).map(of_replica));
            manifest.graph = here.encode_to_vec().into();
            relocation.splits(manifest);
            let subtasks = manifest.operators.iter_mut().flat_map(|operator| &mut operator.subtasks);
            subtasks.filter(|_| writer > 0).for_each(|subtask| subtask.committables.clear());
            let path = format!("{url}/{}", manifest.path()).trim_end_matches("/manifest").to_owned();
            // Removing the savepoint of another job would release output that its original still needs.
            let owned = (writer > 0).then(|| Checkpoints { paths: vec![path.clone()], store_keys });
            state = State { writer, path, is_published: writer > 0, owned, ..State::default() };
        } else if book.has_finished() {
            state.writer = book.state.writer;
        } else if !request.allow_empty {
            answer
                .problems
                .push("its copy has no checkpoint: --allow-empty starts it without state".to_owned());
        }
        for number in book.arrive(state, parallelism) {
            answer
                .warnings
                .push(format!("revision {number} starts from state that is not copied: apply it again"));
        }
        if request.suspend && !book.is_deleted() {
            book.set_desired(Desired::Suspended);
        }
        answer.phase = book.phase().as_str_name().trim_start_matches("NAMED_JOB_PHASE_").to_lowercase();
        let mut arrival = Arrival { book, declarations, job, manifest, store, runs };
        self.judge(&mut arrival, number, request, answer).await?;
        answer.outlooks.extend(replicas);
        Ok(arrival)
    }

    async fn declarations(&self, copy: &JobCopy) -> Result<BTreeMap<u32, Declaration>, Trouble> {
        let mut declarations = BTreeMap::new();
        for file in &copy.files {
            if !file.is_model {
                let object = ObjectRef { path: copy.objects() + &file.path, ..file.object() };
                let bytes = self.bucket.store.get(&object).await?;
                declarations.insert(file.revision, format::open(&bytes, &object.path)?);
            }
        }
        Ok(declarations)
    }

    /// The graph of a run for this site. It has the defaults of its own site, which `job` replaces.
    fn relocated(
        &self,
        mut graph: v1::JobGraph,
        job: &PreparedJob,
        relocation: &mut Relocation,
    ) -> Result<v1::JobGraph, Trouble> {
        let is_of_store = |key: &str| weir_core::buckets::is_store_key(key) || key == DIRECTORY;
        relocation.graph(&mut graph, &self.context.registry)?;
        graph.config.retain(|key, _| !is_of_store(key));
        graph.config.extend(job.graph.config.clone().into_iter().filter(|(key, _)| is_of_store(key)));
        Ok(graph)
    }

    async fn foreign_runs(
        &self,
        copy: &JobCopy,
        job: &PreparedJob,
        relocation: &mut Relocation,
    ) -> Result<Vec<ForeignRun>, Trouble> {
        let (book, mut found, mut runs) = (&copy.book, Vec::new(), Vec::new());
        // The writer of a user's savepoint is another job, and an earlier promotion has retired its runs.
        let own = copy.state.as_ref().filter(|state| state.writer > 0 && !was_promoted(copy));
        if let Some((state, manifest)) = own.zip(copy.manifest()?) {
            let is_last = book.state.path == state.path;
            let has_stopped = is_last && (book.stopped_run == state.job || book.state.owned.is_none());
            let graph = v1::JobGraph::decode(manifest.graph.clone()).map_err(malformed)?;
            found.push((manifest.job, manifest.incarnation, graph, Some(manifest), has_stopped));
        }
        // Newest first, since a run publishes its first cut through the markers of the one before.
        for run in self.bucket.later_runs(copy).await?.into_iter().rev() {
            let (id, incarnation) =
                (run.job.parse().map_err(malformed)?, run.incarnation.parse().map_err(malformed)?);
            found.insert(0, (id, incarnation, run.graph, None, false));
        }
        for (id, incarnation, graph, copied, has_stopped) in found {
            let graph = without_old_ttl_keys(self.relocated(graph, job, relocation)?);
            let plan = examine(graph, None, &self.context).await?.0.plan;
            runs.push(ForeignRun { job: id, incarnation, plan, copied, has_stopped });
        }
        Ok(runs)
    }

    /// Asks the sources for their positions, and checks that the revision `number` can start here.
    async fn judge(
        &self,
        Arrival { book, declarations, job, manifest, store, .. }: &mut Arrival,
        number: u32,
        request: &v1::PromoteJobRequest,
        answer: &mut v1::PromoteJobResponse,
    ) -> Result<(), Trouble> {
        let (context, listing, mut risks) = (&self.context, self.context.listing(), Vec::new());
        if matches!(book.phase(), Phase::Deleted | Phase::Finished) {
            // Its topics and tables may be gone. The apply that revives it checks them.
            return Ok(());
        }
        if let Some((manifest, revision)) = manifest.as_mut().zip(book.revision(number)) {
            answer.outlooks = self.resume_sources(&job.plan, manifest, request).await?;
            let mut graph = declarations[&number].graph.clone();
            graph
                .config
                .extend(book.inherited_parallelism(revision, None).map(|of| (PARALLELISM.to_owned(), of)));
            let origin =
                Origin { store: store.url().to_owned(), manifest: manifest.path(), ..Origin::default() };
            match take_over(book, revision, (graph, (origin, manifest.clone())), context).await {
                Ok(taken) => (*job, risks) = (taken.job, taken.judgement.risks),
                Err(rejection) if request.suspend => risks = rejection.problems,
                Err(rejection) => return Err(unfit(rejection.problems)),
            }
            risks.extend(restore_warnings(manifest, &job.plan, &listing).await);
        }
        if book.phase() == Phase::Starting {
            context.table.check_claims(None, &job.claims).map_err(|why| Trouble(why.to_string()))?;
            // Its models are not here yet.
            let mut connectors = job.plan.clone();
            connectors.vertices.iter_mut().for_each(|vertex| vertex.operators.retain(|of| of.kind != CALL));
            risks.extend(preflight(&connectors, &listing).await.map_err(unfit)?);
            let (needed, free) = (job.plan.slots_needed(), context.cluster.details().slots_available);
            if needed > free {
                answer.warnings.push(format!(
                    "it {}: start more workers",
                    crate::job::failure::waiting_for(needed, free)
                ));
            }
        }
        answer.warnings.extend(risks.iter().map(Problem::to_string));
        Ok(())
    }
}

/// Refuses a job whose own endpoint would send its checkpoints back to the other site unasked.
fn check_endpoint(
    original: &v1::JobGraph,
    job: &PreparedJob,
    relocation: &Relocation,
) -> Result<(), Trouble> {
    let Some(cloud) = Cloud::of(job.store.url()) else { return Ok(()) };
    let key = cloud.endpoint_key();
    let of_site = store_keys(&v1::JobGraph::default())?.remove(key);
    let own = original.config.get(key).filter(|own| Some(*own) != of_site.as_ref());
    match own.filter(|own| relocation.replace(key, &mut own.to_string()).is_empty()) {
        Some(own) => Err(Trouble(format!(
            "its checkpoints would go to its own {key}: name this site's server with \
             --replace {own}=URL, also if that is the same"
        ))),
        None => Ok(()),
    }
}

/// The sinks that have other addresses here.
fn moved_sinks<'j>(
    before: &v1::JobGraph,
    now: &v1::JobGraph,
    job: &'j PreparedJob,
) -> impl Iterator<Item = &'j PlannedOperator> {
    let mut moved = Vec::from_iter(on_other_server(before, now).into_iter().map(|(operator, _)| operator));
    moved.extend(now.operators.iter().filter(|operator| !before.operators.contains(operator)));
    job.plan.operators_in(PlannedRole::Sink).filter(move |sink| moved.iter().any(|of| of.uid == sink.uid.0))
}

fn server(graph: &v1::JobGraph, cloud: Cloud) -> &str {
    let usual = if cloud == Cloud::S3 { "Amazon" } else { "the usual server" };
    graph.config.get(cloud.endpoint_key()).map_or(usual, String::as_str)
}

/// The connectors that take the job's server of a cloud, if that is another one here.
fn on_other_server<'g>(before: &v1::JobGraph, now: &'g v1::JobGraph) -> Vec<(&'g v1::Operator, Cloud)> {
    let moved = |operator: &'g v1::Operator| {
        let settings = convert::struct_to_map(operator.settings.clone()).unwrap_or_default();
        let has_moved = |cloud: &Cloud| {
            !settings.contains_key(cloud.endpoint_key()) && server(before, *cloud) != server(now, *cloud)
        };
        let cloud = settings.values().filter_map(|of| Cloud::of(of.as_text()?)).find(has_moved)?;
        Some((operator, cloud))
    };
    now.operators.iter().filter_map(moved).collect()
}

/// A warning for each of those.
fn other_server(before: &v1::JobGraph, now: &v1::JobGraph) -> Vec<String> {
    let warning = |(operator, cloud): (&v1::Operator, Cloud)| {
        let [old, new] = [before, now].map(|graph| server(graph, cloud));
        let store = if cloud == Cloud::S3 { "S3" } else { "its store" };
        format!("'{}' reaches {store} at {new} here, and nothing is fenced at {old}", operator.uid)
    };
    on_other_server(before, now).into_iter().map(warning).collect()
}
