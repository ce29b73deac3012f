//! `ApplyJob`: compares a declaration with what the job has, checks it, and adds it as a revision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tonic::Status;
use weir_core::{JobId, Problem, hex};
use weir_graph::config::{REWIND_WATERMARK, asks_for_rewind};
use weir_proto::v1::{self, ApplyOutcome, NamedJobPhase as Phase};

use super::{NamedJobs, to_its_end};
use crate::feature_level;
use crate::job::replacing::{replacing_sink, with_settings_at_submission};
use crate::job::submit::{
    in_form_of, only_followed, repeated_output, taken_sessions, whole_job, with_functions,
    without_old_ttl_keys,
};
use crate::named::{
    Rejection, Succession, check_connectors, check_forgotten, choose_succession, effects_of_discard,
    effects_of_fresh, keep_steps_if_asked, ways_on,
};
use crate::named_book::{Application, Book, BuildOrder, Declaration, Novelty, Revision};
use crate::sealing::{self, Owner};
use crate::service::document::PlannedDocument;

const NAME_BYTES_MAX: usize = 128;
const PROBATION_MS: u64 = 5 * 60 * 1000;
const PROBATION_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
const KEEP_CUT_MS: u64 = 24 * 3600 * 1000;
const KEEP_CUT_MS_MAX: u64 = 30 * KEEP_CUT_MS;
/// How long a check waits for a change that is under way, whose state it should see.
const CHANGE_WAIT: Duration = Duration::from_secs(5);
const RETENTION: &str = "execution.checkpointing.externalized-checkpoint-retention";
const RETAIN: &str = "RETAIN_ON_CANCELLATION";

/// An apply or a rollback.
pub(super) struct Order {
    /// With the name of the job, and without its document and graph.
    pub(super) request: v1::ApplyJobRequest,
    pub(super) document: v1::JobDocument,
    pub(super) planned: Result<PlannedDocument, Vec<v1::DocumentProblem>>,
    /// The revision that a rollback repeats.
    pub(super) copy_of: u32,
    /// What a rollback that rewinds orders in place of a rebuild.
    pub(super) rewind: Option<BuildOrder>,
}

/// **Errors**: the first field that is past its limit.
pub(super) fn check_request(request: &v1::ApplyJobRequest) -> Result<(), String> {
    let sizes = [
        ("name", request.name.len(), NAME_BYTES_MAX),
        ("key", request.key.len(), 64),
        ("owner.uid", request.owner.as_ref().map_or(0, |owner| owner.uid.len()), 128),
        ("restore_path", request.restore_path.len(), 4096),
        ("discard", request.discard.iter().map(|uid| uid.len() + 1).sum(), 16 * 1024),
        ("keep_rows", request.keep_rows.iter().map(|uid| uid.len() + 1).sum(), 16 * 1024),
    ];
    match sizes.into_iter().find(|(_, bytes, max)| bytes > max) {
        Some((field, bytes, max)) => Err(format!("'{field}' has {bytes} bytes; at most {max}")),
        None if request.probation_ms > Some(PROBATION_MS_MAX) => {
            Err("a probation takes at most 7 d".to_owned())
        }
        None if request.fresh && !request.restore_path.is_empty() => {
            Err("a job starts either without state or from a savepoint: give one of the two".to_owned())
        }
        None if request.keep_cut_ms > Some(KEEP_CUT_MS_MAX) => {
            Err("a cut is kept for at most 30 d".to_owned())
        }
        None if request.rebuild
            && request.owner.is_none()
            && (request.fresh || !request.restore_path.is_empty()) =>
        {
            Err("a rebuild computes the state itself: give neither a savepoint nor a fresh start".to_owned())
        }
        None if request.rebuild && request.from_now_on && request.owner.is_none() => {
            Err("a change holds either for all rows or from now on: give one of the two".to_owned())
        }
        None if !request.rebuild && request.since_unix_ms.is_some() => {
            Err("'since' belongs to a rebuild: ask for one, or leave it out".to_owned())
        }
        None => Ok(()),
    }
}

/// Names stand in keys, paths and addresses, and wherever an id can.
pub(super) fn check_name(name: &str) -> Result<(), Vec<v1::DocumentProblem>> {
    let reason = match name {
        "" => "the job has no name: SET 'pipeline.name' in the script, or name it in the request".to_owned(),
        _ if name.parse::<JobId>().is_ok() => format!("'{name}' would be taken for a job id: choose another"),
        _ if name.len() <= NAME_BYTES_MAX
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) =>
        {
            return Ok(());
        }
        _ => format!(
            "'{name}' cannot name an applied job: use up to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' \
             and '-', beginning with a letter or digit, in the file or with --name"
        ),
    };
    Err(vec![v1::DocumentProblem { field: "name".to_owned(), reason, ..Default::default() }])
}

/// Leaders of all versions should agree on this, or the same file would restart its job once.
fn digest(graph: &v1::JobGraph) -> String {
    let mut digest = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    // A rewind belongs to one start, and not to the plan.
    let config = graph.config.iter().filter(|(key, _)| *key != REWIND_WATERMARK);
    for text in BTreeMap::from_iter(config).into_iter().flat_map(<[&String; 2]>::from) {
        digest.update(&text.encode_length_delimited_to_vec());
    }
    let mut operators = Vec::from_iter(&graph.operators);
    operators.sort_by_key(|operator| &operator.uid);
    operators.iter().for_each(|operator| digest.update(&operator.encode_length_delimited_to_vec()));
    hex::encode(digest.finish())
}

fn application(
    request: v1::ApplyJobRequest,
    rewind: Option<BuildOrder>,
    graph: &v1::JobGraph,
    shown: v1::Revision,
) -> Application {
    // Those of a rewind say nothing about other writers.
    let keep_rows = if rewind.is_some() { Vec::new() } else { request.keep_rows.clone() };
    let rebuild = BuildOrder {
        since_unix_ms: request.since_unix_ms,
        keep_rows: request.keep_rows,
        ..BuildOrder::default()
    };
    let build = rewind.or(request.rebuild.then_some(rebuild));
    let revision = Revision {
        shown: v1::Revision { status: v1::RevisionStatus::Pending.into(), ..shown },
        key: request.key,
        discard: request.discard,
        is_fresh: request.fresh,
        restore_path: request.restore_path,
        probation_ms: request.probation_ms.unwrap_or(PROBATION_MS),
        keep_cut_ms: request.keep_cut_ms.unwrap_or(KEEP_CUT_MS),
        rereads_by_itself: true,
        reads_once: graph.operators.iter().any(|operator| crate::named::reads_once(&operator.kind)),
        declared_parallelism: graph.config.get("parallelism.default").cloned().unwrap_or_default(),
        ..Revision::default()
    };
    let (retries, suspends, owner) = (request.retry, request.suspend, request.owner);
    let rewinds = asks_for_rewind(graph.config.get(REWIND_WATERMARK));
    Application {
        revision,
        retries,
        rewinds,
        suspends,
        owner,
        base: request.base_revision,
        build,
        from_now_on: request.from_now_on,
        keep_rows,
    }
}

/// **Errors**: a name that the graph lacks. With a typing error, the sink that is meant would lose rows.
fn has_sinks(graph: v1::JobGraph, keep_rows: &[String]) -> Result<v1::JobGraph, Vec<Problem>> {
    let is_known =
        |uid: &String| uid.is_empty() || graph.operators.iter().any(|operator| operator.uid == *uid);
    match keep_rows.iter().find(|uid| !is_known(uid)) {
        Some(uid) => Err(whole_job(
            "",
            format!("--keep-rows names '{uid}', which is no uid of the job: --dry-run lists them"),
        )),
        None => Ok(graph),
    }
}

/// Returns a warning if the graph has asked for something else.
fn retain_checkpoints(graph: &mut v1::JobGraph) -> Vec<Problem> {
    match graph.config.insert(RETENTION.into(), RETAIN.into()) {
        Some(own) if !own.eq_ignore_ascii_case(RETAIN) => {
            whole_job(RETENTION, "it has no effect: a named job keeps its state".to_owned())
        }
        _ => Vec::new(),
    }
}

fn outcome(novelty: Novelty, book: &Book) -> (ApplyOutcome, u32) {
    match novelty {
        Novelty::New => (ApplyOutcome::Applied, book.next_number()),
        Novelty::Known(outcome, number) | Novelty::Repeated(outcome, number) => (outcome, number),
    }
}

impl NamedJobs {
    pub(super) async fn apply(
        &self,
        order: Order,
        caller: v1::Caller,
    ) -> Result<v1::ApplyJobResponse, Status> {
        self.confirm_lead().await?;
        let name = order.request.name.clone();
        let answer = match self.book_of(&name).is_stale(order.request.owner.as_ref())? {
            true => v1::ApplyJobResponse { outcome: ApplyOutcome::Stale.into(), ..Default::default() },
            false => Box::pin(self.answer(order, caller.name.clone())).await?,
        };
        let job = self.context.named.book(&name).map(|book| book.shown(caller.role()));
        Ok(v1::ApplyJobResponse { job, ..answer })
    }

    /// An empty one for a job that is new.
    fn book_of(&self, name: &str) -> Arc<Book> {
        self.context
            .named
            .book(name)
            .unwrap_or_else(|| Arc::new(Book { name: name.to_owned(), ..Book::default() }))
    }

    async fn answer(&self, order: Order, applied_by: String) -> Result<v1::ApplyJobResponse, Status> {
        let Order { request, document, planned, copy_of, rewind } = order;
        let mut answer = v1::ApplyJobResponse { outcome: ApplyOutcome::Refused.into(), ..Default::default() };
        let planned = match planned {
            Ok(planned) => planned,
            Err(problems) => return Ok(v1::ApplyJobResponse { problems, ..answer }),
        };
        let placed = |problems: &[Problem]| Vec::from_iter(problems.iter().map(|of| planned.placed(of)));
        let (name, is_dry) = (request.name.clone(), request.dry_run);
        let mut graph = v1::JobGraph { name: name.clone(), ..planned.graph.clone() };
        // Nobody can edit a stored revision.
        if copy_of > 0 && request.rebuild {
            graph = without_old_ttl_keys(graph);
        }
        let mut risks = retain_checkpoints(&mut graph);
        let completed = self.completed(graph, copy_of > 0).await;
        let mut graph = match completed.and_then(|graph| has_sinks(graph, &request.keep_rows)) {
            Ok(graph) => graph,
            Err(problems) => return Ok(v1::ApplyJobResponse { problems: placed(&problems), ..answer }),
        };
        let applied_at_unix_ms = self.context.clock.wall_unix_us() / 1000;
        let book = self.book_of(&name);
        let digest = match book.revision(copy_of) {
            Some(copied) => copied.shown.digest.clone(),
            None if request.fresh => digest(&graph),
            None => self.digest_among(&graph, &book).await,
        };
        let shown = v1::Revision { digest, applied_by, applied_at_unix_ms, copy_of, ..Default::default() };
        let has_savepoint = !request.restore_path.is_empty();
        let mut application = application(request, rewind, &graph, shown);
        let mut novelty = book.novelty(&mut application)?;
        if has_savepoint && application.revision.restore_path.is_empty() {
            let reason =
                "it is ignored, since the job has gone on from it; `weir delete --purge` forgets that";
            risks.extend(whole_job("fromSavepoint", reason.to_owned()));
        }
        if novelty == Novelty::New {
            match self.check(&mut application, &mut graph).await {
                Ok(Succession { judgement, one_way, .. }) => {
                    application.rewinds &= judgement.is_rewound;
                    novelty = book.novelty(&mut application)?;
                    application.revision.shown.one_way.clone_from(&one_way);
                    (answer.verdicts, answer.one_way) = (judgement.verdicts, one_way);
                    risks.extend(judgement.risks);
                }
                Err(mut rejection) => {
                    answer.ways = Box::pin(self.advise(&application, graph, &mut rejection)).await;
                    let Rejection { problems, verdicts, .. } = rejection;
                    let (problems, warnings) = (placed(&problems), placed(&risks));
                    return Ok(v1::ApplyJobResponse { problems, verdicts, warnings, ..answer });
                }
            }
            if book.owner.is_some() && application.owner.is_none() && !book.is_deleted() {
                let reason = "a resource declares this job, and its next change replaces this revision";
                risks.extend(whole_job("", reason.to_owned()));
            }
        }
        let (outcome, revision) = match is_dry {
            true => outcome(novelty, &book),
            false => {
                let document = sealing::without_secrets(&document);
                to_its_end(self.clone().commit(application, novelty, Declaration { graph, document })).await?
            }
        };
        let warnings = [planned.warnings.clone(), placed(&risks)].concat();
        Ok(v1::ApplyJobResponse { outcome: outcome.into(), revision, warnings, ..answer })
    }

    /// The ways on after a refusal. If a rebuild is the first, the problems name it first too.
    async fn advise(
        &self,
        applied: &Application,
        graph: v1::JobGraph,
        rejection: &mut Rejection,
    ) -> Vec<v1::WayOn> {
        if applied.build.is_some() || applied.revision.is_fresh || !applied.revision.restore_path.is_empty() {
            return Vec::new();
        }
        let book = self.book_of(&graph.name);
        let mut revision = applied.revision.clone();
        revision.shown.number = book.next_number();
        let ways = ways_on(&book, (&revision, graph), rejection, &self.context).await;
        if ways.first().is_some_and(|way| way.field == "rebuild") {
            for problem in &mut rejection.problems {
                problem.reason =
                    problem.reason.replace("; undo the change", "; pass --rebuild, or undo the change");
            }
        }
        ways
    }

    /// The digest of the present revision if that is this graph in the form of an earlier release, and else
    /// the own. A revision that cannot be read counts as another, which costs at most a restart.
    async fn digest_among(&self, graph: &v1::JobGraph, book: &Book) -> String {
        let own = digest(graph);
        let present = book.revision(book.target).map(|present| present.shown.digest.clone());
        let Some(present) = present.filter(|present| *present != own) else { return own };
        let Ok(stored) = self.context.named.declaration(&book.name, book.target).await else { return own };
        if digest(&in_form_of(&stored.graph, graph.clone())) == present { present } else { own }
    }

    /// With its functions, and its secrets sealed. Those of a stored revision are sealed already.
    async fn completed(&self, graph: v1::JobGraph, is_stored: bool) -> Result<v1::JobGraph, Vec<Problem>> {
        let graph = if is_stored { graph } else { self.sealed(only_followed(graph)?).await? };
        with_functions(graph, &self.context).await
    }

    async fn sealed(&self, graph: v1::JobGraph) -> Result<v1::JobGraph, Vec<Problem>> {
        let meta = self.context.meta.as_ref();
        if self.site.is_none() {
            return sealing::sealed(graph, Owner::NamedJob, meta).await;
        }
        // A new job has no revision. One that cannot be read excuses no secret either.
        let target = self.book_of(&graph.name).target;
        let declared = self.context.named.declaration(&graph.name, target).await;
        let present = declared.map(|declared| declared.graph.operators).unwrap_or_default();
        sealing::sealed(graph, Owner::CopiedJob { present: &present }, meta).await
    }

    /// Waits for a change of the job that is under way, at most for [`CHANGE_WAIT`].
    async fn until_settled(&self, name: &str) {
        let Some(mut books) = self.context.named.follow(name) else { return };
        let is_settled =
            |book: &Arc<Book>| !matches!(book.phase(), Phase::Checking | Phase::Cutting | Phase::Starting);
        tokio::select! {
            biased;
            () = async { drop(books.wait_for(is_settled).await) } => {}
            () = self.context.clock.sleep(CHANGE_WAIT) => {}
        }
    }

    /// Everything that can be known of a revision without starting it. Adds to its graph what its sinks
    /// decide by their systems, so that no later run needs to ask them.
    async fn check(
        &self,
        applied: &mut Application,
        graph: &mut v1::JobGraph,
    ) -> Result<Succession, Rejection> {
        let context = &self.context;
        let too_new = feature_level::problems(graph, context);
        if !too_new.is_empty() {
            return Err(too_new.into());
        }
        self.until_settled(&graph.name).await;
        let (book, mut revision) = (self.book_of(&graph.name), applied.revision.clone());
        let namesake = context.table.all_live().into_iter().find(|(_, job)| {
            let record = job.record.lock();
            record.name() == graph.name && !record.state().is_final()
        });
        if let Some((id, _)) =
            namesake.filter(|_| book.revisions.is_empty() || book.phase() == Phase::Deleted)
        {
            let cure = "stop it with a savepoint and apply with -s, or choose another name";
            return Err(
                whole_job("name", format!("job {id} has this name, and was not applied: {cure}")).into()
            );
        }
        let unasked = self.check_name_is_free(&book).await?;
        revision.shown.number = book.next_number();
        let step_risks =
            keep_steps_if_asked(&book, &revision, applied.build.is_some(), graph, context).await?;
        let ordered = applied.build.clone();
        let mut succession = Box::pin(choose_succession(&book, applied, &revision, graph, context)).await?;
        let plan = &succession.job.plan;
        if plan.options.checkpoints.interval.is_none() {
            let reason =
                "a named job hands its state over in checkpoints: set an interval above 0".to_owned();
            return Err(whole_job("execution.checkpointing.interval", reason).into());
        }
        if let Some(sink) = replacing_sink(plan, &context.registry) {
            let cure = "run such a job once, with `weir sql` or `weir run`";
            return Err(Rejection::of(format!("'{}' replaces rows when its input ends: {cure}", sink.uid)));
        }
        if let Some(fixed) = with_settings_at_submission(&succession.job, graph, &context.listing()).await? {
            // A sink may have become keyed, so a build that was only chosen must be chosen again.
            applied.build = ordered;
            succession = Box::pin(choose_succession(&book, applied, &revision, &fixed, context)).await?;
            *graph = fixed;
        }
        let mut risks = check_connectors(&succession, context).await?;
        // The path in a resource stays there long after the job has gone on from it.
        let is_chosen = revision.is_fresh || !revision.restore_path.is_empty() && applied.owner.is_none();
        if book.revisions.is_empty() && !is_chosen {
            risks.extend(check_forgotten(&succession, context).await?);
        }
        if let Some((origin, point)) = succession.found.as_ref().filter(|_| !revision.restore_path.is_empty())
        {
            let taken = taken_sessions(&succession.job, (origin, &point.manifest), Some(&book.name), context);
            if !taken.is_empty() {
                return Err(taken.into());
            }
            risks.extend(repeated_output(&succession.job, (origin, &point.manifest), None, context));
        }
        if revision.is_fresh && book.last_started > 0 {
            risks.extend(effects_of_fresh(&succession.job, &context.registry));
        }
        let discarded = succession.found.iter().flat_map(|(origin, _)| origin.discarded.clone());
        risks.extend(effects_of_discard(&succession.job, &discarded.collect(), &context.registry));
        succession.judgement.risks.extend(risks.into_iter().chain(unasked).chain(step_risks));
        Ok(succession)
    }

    /// Writes an application into the book, which may have changed during its check.
    async fn commit(
        self,
        mut application: Application,
        expected: Novelty,
        declaration: Declaration,
    ) -> Result<(ApplyOutcome, u32), Status> {
        let turn = self.context.named.turn().await;
        let mut book = Arc::unwrap_or_clone(self.book_of(&declaration.graph.name));
        let (novelty, is_first) = (book.novelty(&mut application)?, book.revisions.is_empty());
        let cut = application.build.as_ref().map(|order| &order.cut).filter(|cut| !cut.is_empty());
        if novelty == Novelty::New && cut.is_some_and(|cut| book.cuts.iter().all(|kept| kept.path != *cut)) {
            return Err(Status::failed_precondition("the cut has just expired: roll back with --rebuild"));
        }
        if novelty == Novelty::New && expected != Novelty::New {
            return Err(Status::aborted("another change of the job came first: apply this one again"));
        }
        if is_first {
            book.run_key = self.context.stores.draw();
        }
        let outcome = outcome(novelty, &book);
        book.apply(application, novelty);
        turn.write(&book, (novelty == Novelty::New).then_some(&declaration)).await?;
        if is_first {
            self.drivers.add(&book.name);
        }
        Ok(outcome)
    }
}
