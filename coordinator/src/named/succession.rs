//! Whether and how a revision takes over the state of its job. An apply, the check before a cut and the start
//! of a run all ask here. Nothing here disturbs a running job.

use std::sync::Arc;

use prost::Message;
use weir_checkpoint::store::check_objects;
use weir_checkpoint::{CheckpointError, Manifest, layout, read_manifest};
use weir_connector_api::sink::REQUESTS_TABLE;
use weir_core::error::report;
use weir_core::{Problem, RetryHint};
use weir_graph::plan::PlannedRole;
use weir_graph::state_change::NEW_UID;
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::v1::{self, StateFate};

use super::one_way::{counterpart, one_way};
use crate::checkpoint::complete::committables;
use crate::job::failure;
use crate::job::master::CoordinatorContext;
use crate::job::submit::{
    Judgement, Occasion, PreparedJob, RestorePoint, RestoreRequest, adapted, advise_rollback, discarded_uid,
    examine, keep_old_steps, keep_old_uid, keep_stored_steps, owner_of, store_keys, take_keep_steps,
    whole_job, with_functions,
};
use crate::meta::Origin;
use crate::named_book::{Book, Revision, Source};

pub(super) const PARALLELISM: &str = "parallelism.default";
/// Checkpoints of a running job that are tried, since it deletes each when it has the next.
const READS_MAX: usize = 5;
const ALLOW: &str = "--allowNonRestoredState";

/// A revision that can start.
pub(crate) struct Succession {
    /// Without splits and risks.
    pub(crate) job: PreparedJob,
    pub(crate) found: Option<(Origin, RestorePoint)>,
    pub(crate) judgement: Judgement,
    /// Why the revision before could not take the state back; empty if it could.
    pub(crate) one_way: String,
}

/// Why a revision cannot start.
#[derive(Default)]
pub(crate) struct Rejection {
    pub(crate) problems: Vec<Problem>,
    pub(crate) verdicts: Vec<v1::StateVerdict>,
    /// The store has not answered, or slots are missing.
    pub(crate) may_pass: bool,
    /// The state fits, so the revision could hold from now on.
    pub(crate) is_outdated: bool,
}

impl Rejection {
    pub(crate) fn of(reason: String) -> Self {
        whole_job("", reason).into()
    }
}

impl From<Vec<Problem>> for Rejection {
    fn from(problems: Vec<Problem>) -> Self {
        Rejection { problems, ..Rejection::default() }
    }
}

/// Plans a revision against the newest state of its job, and against the slots and outputs of other jobs.
pub(crate) async fn examine_revision(
    book: &Book,
    revision: &Revision,
    graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<Succession, Rejection> {
    let run = book.run_id().and_then(|id| Some((id, context.table.details(id)?)));
    let graph = with_inherited_parallelism(book, revision, graph, context);
    let mut succession = match read_state(book, revision, &graph, context).await? {
        Some(state) => take_over(book, revision, (graph, state), context).await?,
        None => {
            let (job, found, judgement) = examine(graph, None, context).await?;
            Succession { job, found, judgement, one_way: String::new() }
        }
    };
    let Succession { job, judgement, .. } = &succession;
    context.table.check_claims(book.run_id(), &job.claims).map_err(|why| Rejection::of(why.to_string()))?;
    if let Some((id, run)) = run.filter(|_| revision.shown.status() == v1::RevisionStatus::Pending) {
        let (needed, room) = (job.plan.slots_needed(), context.cluster.free_slots(id));
        if needed > room && run.vertices.iter().all(|vertex| vertex.parallelism < needed) {
            if book.owner.is_some() {
                // Its controller may add workers, and asks again.
                context.cluster.want_slots(id, needed);
            }
            let reason = format!("the job {}: start more workers first", failure::waiting_for(needed, room));
            // A leader that was just elected knows no workers yet.
            return Err(Rejection { may_pass: true, ..whole_job(PARALLELISM, reason).into() });
        }
    }
    let has_predecessor = book.state.writer > 0 || book.run.is_some();
    if has_predecessor && revision.shown.status() == v1::RevisionStatus::Pending {
        succession.one_way = match &judgement.before {
            _ if revision.is_fresh || !revision.restore_path.is_empty() => {
                "it starts from other state".to_owned()
            }
            _ if succession.found.as_ref().is_some_and(|(_, from)| has_other_server(&from.manifest, job)) => {
                "its checkpoints go to another server".to_owned()
            }
            Some(before) => {
                one_way(before.clone(), job.plan.clone(), judgement.padded.clone(), context).await
            }
            None if succession.found.is_some() => "the revision before it cannot be planned".to_owned(),
            None => String::new(),
        };
    }
    Ok(succession)
}

/// The graph of a revision with the parallelism that a rescale has given the job.
pub(super) fn with_inherited_parallelism(
    book: &Book,
    revision: &Revision,
    mut graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> v1::JobGraph {
    let present = book.run_id().and_then(|id| context.table.details(id)?.config.remove(PARALLELISM));
    let inherited = book.inherited_parallelism(revision, present);
    graph.config.extend(inherited.map(|parallelism| (PARALLELISM.to_owned(), parallelism)));
    graph
}

fn has_other_server(manifest: &Manifest, job: &PreparedJob) -> bool {
    let before = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    let differs = |key: &&str| before.config.get(*key) != job.graph.config.get(*key);
    match weir_core::buckets::Cloud::of(job.store.url()) {
        Some(weir_core::buckets::Cloud::S3) => ["s3.endpoint", "s3.region"].iter().any(differs),
        cloud => cloud.is_some_and(|cloud| differs(&cloud.endpoint_key())),
    }
}

pub(super) fn about(uid: &str, reason: String) -> Problem {
    Problem { operator: uid.to_owned(), field: String::new(), reason, nearest: None }
}

/// The end of a source fires all windows, and that of the job removes its state. No rollback undoes that.
fn ending_sources(before: &JobPlan, after: &JobPlan, context: &CoordinatorContext) -> Vec<Problem> {
    let is_bounded = |source: &PlannedOperator| {
        Some(context.registry.describe_source(&source.kind, &source.settings)?.is_bounded)
    };
    let ends = |new: &&PlannedOperator| {
        is_bounded(new) == Some(true) && counterpart(new, before).and_then(is_bounded) == Some(false)
    };
    let reason = "it had no end and now has one, at which all windows would fire and the state be removed: \
                  undo that, or end the job with `weir stop --drain`";
    after
        .operators_in(PlannedRole::Source)
        .filter(ends)
        .map(|of| about(&of.uid.0, reason.to_owned()))
        .collect()
}

/// The manifest that a revision starts from; `None` if it starts empty.
pub(super) async fn read_state(
    book: &Book,
    revision: &Revision,
    graph: &v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<Option<(Origin, Manifest)>, Rejection> {
    let source = || {
        let retained = book.run_id().and_then(|id| context.table.details(id)?.retained);
        book.source(revision, retained.and_then(|mut retained| retained.checkpoints.pop()))
    };
    let cure = "apply the job with -s and a savepoint, or with --fresh to start without state";
    let keys = store_keys(graph)?;
    for _ in 0..READS_MAX {
        let wanted = source();
        let (path, is_published) = match &wanted {
            Source::Nothing => return Ok(None),
            Source::Missing => return Err(Rejection::of(format!("its last run has left no state: {cure}"))),
            Source::At { path, is_published } => (path, *is_published),
        };
        let located = layout::locate(path);
        let read = async {
            let store = context.stores.open(&located.store, &keys)?;
            let manifest = read_manifest(store.as_ref(), &located.manifest).await?;
            if *path == revision.restore_path {
                check_objects(store.as_ref(), &manifest).await?;
            }
            Ok::<_, CheckpointError>((store.url().to_owned(), manifest))
        };
        match read.await {
            Ok((store, manifest)) => {
                let origin = Origin {
                    store,
                    manifest: located.manifest,
                    leaves_out_unclaimed: true,
                    published_sinks: if is_published {
                        unmarked(&manifest, graph, context)
                    } else {
                        Vec::new()
                    },
                    ..Origin::default()
                };
                return Ok(Some((origin, manifest)));
            }
            Err(CheckpointError::NotFound { .. }) if source() != wanted => {}
            Err(error) => {
                let may_pass = error.retry() != RetryHint::GiveUp;
                let mut reason = format!("its state in '{path}' cannot be read: {}", report(&error));
                if !may_pass {
                    reason += &format!("; bring it back, or {cure}");
                }
                return Err(Rejection { may_pass, ..Rejection::of(format!("{reason} [{}]", error.code())) });
            }
        }
    }
    let reason = "its checkpoints are replaced faster than one can be read: try again".to_owned();
    Err(Rejection { may_pass: true, ..Rejection::of(reason) })
}

/// The sinks of a manifest that could not tell by their markers that its output is published: they write
/// elsewhere now, or are gone, or their markers may be.
fn unmarked(manifest: &Manifest, graph: &v1::JobGraph, context: &CoordinatorContext) -> Vec<String> {
    // A graph that cannot be read is reported with the state.
    let before = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    let is_unmarked = |old: &v1::Operator| {
        let is_same =
            graph.operators.iter().any(|new| (&new.uid, &new.settings) == (&old.uid, &old.settings));
        context.registry.sink(&old.kind).is_some_and(|sink| !is_same || sink.commit_rules().markers_expire)
    };
    before.operators.into_iter().filter(is_unmarked).map(|sink| sink.uid).collect()
}

/// Once a revision has written a checkpoint, it is never refused or rewound for its watermark.
fn occasion(book: &Book, revision: &Revision) -> Occasion {
    if revision.shown.number <= book.state.writer || revision.shown.copy_of > 0 {
        Occasion::Continued
    } else if book.run.is_some() && revision.restore_path.is_empty() {
        Occasion::BeforeCut
    } else {
        Occasion::Ordered
    }
}

/// Writes the steps of its state into the graph of a new revision that asks for them, unless it is
/// rebuilt. Returns the warning of that.
pub(crate) async fn keep_steps_if_asked(
    book: &Book,
    revision: &Revision,
    is_rebuilt: bool,
    graph: &mut v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<Vec<Problem>, Rejection> {
    if !take_keep_steps(graph) || is_rebuilt {
        return Ok(Vec::new());
    }
    let Some((_, manifest)) = read_state(book, revision, graph, context).await? else {
        return Ok(Vec::new());
    };
    let risks = keep_stored_steps(graph, &manifest, &context.registry)?;
    // The models of a savepoint's job must move into this job's directory.
    *graph = with_functions(graph.clone(), context).await?;
    Ok(risks)
}

/// Judges the state, and drops what does not fit as far as the user has named it.
pub(crate) async fn take_over(
    book: &Book,
    revision: &Revision,
    (mut graph, (mut origin, manifest)): (v1::JobGraph, (Origin, Manifest)),
    context: &CoordinatorContext,
) -> Result<Succession, Rejection> {
    let is_new = revision.shown.number > book.state.writer;
    if revision.shown.number == book.state.writer {
        keep_old_steps(&mut graph, &manifest);
    }
    let (job, found, mut judgement) = loop {
        let seen = Arc::new(adapted(manifest.clone(), &origin));
        let state = RestoreRequest::Succession(origin.clone(), seen, occasion(book, revision));
        let (job, found, judgement) = examine(graph.clone(), Some(state), context).await?;
        if origin.discarded.is_empty()
            && keep_old_uid(&mut graph, (&job, &judgement), &revision.discard, context)
        {
            continue;
        }
        // A fallback takes the steps of the failed revision only if its own do not fit the state.
        if !is_new && !judgement.problems.is_empty() && keep_old_steps(&mut graph, &manifest) {
            continue;
        }
        let unfit =
            |uid: &&String| judgement.problems.iter().any(|of| owner_of(&of.operator) == owner_of(uid));
        // A step that starts empty may need the steps before it to do so, although their state fits.
        let is_stuck = origin.discarded.iter().any(|uid| unfit(&uid));
        let named = revision.discard.iter().filter(|uid| is_new && (is_stuck || unfit(uid)));
        let more = named.map(|uid| owner_of(uid).to_owned()).filter(|uid| !origin.discarded.contains(uid));
        let more: Vec<String> = more.collect();
        if more.is_empty() {
            break (job, found, judgement);
        }
        origin.discarded.extend(more);
    };
    // The checkpoint of a cut is aligned.
    let has_rows_in_flight = manifest.is_unaligned() && book.run.is_none();
    if !origin.discarded.is_empty() && (has_rows_in_flight || judgement.before.is_none()) {
        let reason = "the last checkpoint has rows in flight, or its job cannot be planned: give the steps \
                      that start empty new names, and discard the old ones";
        judgement.problems.extend(whole_job("discard", reason.to_owned()));
    }
    if has_rows_in_flight && is_new {
        let reason = "the last checkpoint has rows in flight, which the old steps may have to process first";
        judgement.risks.extend(whole_job("", reason.to_owned()));
    }
    if let Some(before) = judgement.before.as_ref().filter(|_| book.state.writer > 0) {
        judgement.problems.extend(ending_sources(before, &job.plan, context));
    }
    let owed = adapted(manifest.clone(), &Origin { discarded: Default::default(), ..origin.clone() });
    let mut unpublished = Vec::from_iter(committables(&owed).into_keys().map(|sink| sink.0));
    let waiting = manifest.operators.iter().filter(|operator| {
        operator.subtasks.iter().flat_map(|of| &of.tables).any(|table| table.name == REQUESTS_TABLE)
    });
    unpublished.extend(waiting.map(|sink| sink.uid.0.clone()));
    let is_rollback = revision.shown.number < book.state.writer || is_new && revision.shown.copy_of > 0;
    settle(&mut judgement, &origin, Consent { discard: &revision.discard, is_new, is_rollback, unpublished });
    match judgement.problems.is_empty() {
        true => Ok(Succession { job, found, judgement, one_way: String::new() }),
        false => Err(Rejection { verdicts: judgement.verdicts, ..judgement.problems.into() }),
    }
}

/// Which state a revision may go without.
struct Consent<'r> {
    discard: &'r [String],
    /// Otherwise it drops only what a failed revision has added.
    is_new: bool,
    is_rollback: bool,
    /// Sinks with committed output that may not be visible yet. Only a user gives that up.
    unpublished: Vec<String>,
}

/// Refuses every loss of state that the user has not named, and words the advice for `weir apply`.
fn settle(judgement: &mut Judgement, origin: &Origin, consent: Consent<'_>) {
    let Judgement { verdicts, problems, risks, new_aggregates, .. } = judgement;
    for (uid, name) in new_aggregates.iter().filter(|_| consent.is_rollback) {
        let reason = format!(
            "a later revision has dropped the aggregate '{name}', which would start empty: roll back with \
             --rewind or --rebuild"
        );
        problems.push(about(uid, reason));
    }

    for problem in problems.iter_mut() {
        if consent.is_rollback {
            advise_rollback(problem);
        }
        let own = format!("start it empty with --discard {}", owner_of(&problem.operator));
        let reason = problem.reason.replace(&format!("{NEW_UID} and pass {ALLOW}"), &own);
        problem.reason = reason.replace(ALLOW, "--discard for each step that they had");
    }
    verdicts.retain(|verdict| discarded_uid(&verdict.operator).is_none());
    for verdict in verdicts.iter_mut() {
        let uid = owner_of(&verdict.operator).to_owned();
        let reason = match verdict.fate() {
            StateFate::Empty if origin.discarded.contains(&uid) => {
                verdict.set_fate(StateFate::Discarded);
                continue;
            }
            _ if consent.discard.iter().any(|named| owner_of(named) == uid) => continue,
            StateFate::Discarded if consent.is_new => {
                format!("it has state, and is no longer in the job: keep its name, or pass --discard {uid}")
            }
            StateFate::Discarded if consent.unpublished.contains(&uid) => {
                format!("it has output that is not published: `weir rollback --discard {uid}` gives that up")
            }
            StateFate::Discarded => {
                risks.push(about(&uid, "the rollback has dropped it with its state".to_owned()));
                continue;
            }
            StateFate::Empty if consent.is_rollback => {
                format!("a later revision has dropped its state: to start it empty, pass --discard {uid}")
            }
            _ => continue,
        };
        verdict.set_fate(StateFate::Refused);
        problems.push(about(&verdict.operator, reason));
    }
    for uid in consent.discard.iter().filter(|_| consent.is_new).map(|uid| owner_of(uid)) {
        if verdicts.iter().all(|of| owner_of(&of.operator) != uid || of.fate() == StateFate::Restored) {
            let reason = "--discard has no effect on state that fits: to drop that, also rename its step";
            risks.push(about(uid, reason.to_owned()));
        }
    }
}
