//! Says beforehand whether a build can end in right rows, and what each sink will get.

use chrono::DateTime;
use weir_connector_api::Registry;
use weir_connector_api::replay::History;
use weir_core::{JobId, Problem};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;
use weir_proto::v1::{self, StateFate};

use super::design::{Design, Replayed, data_sets};
use super::graft;
use super::scope::{self, find, settings_of};
use crate::job::failure;
use crate::job::master::CoordinatorContext;
use crate::job::submit::{owner_of, plan, whole_job};
use crate::named::one_way::reads_once;
use crate::named::sink_keys::{KeyChange, spelling, type_change};
use crate::named::stand_ins::{KeyedSink, keyed_sinks, reconciling};
use crate::named::succession::{Rejection, Succession, about};
use crate::named_book::{Book, Build, BuildKind, Revision};
use crate::splits::enumerate::check_input;

/// What a check has found besides the state.
#[derive(Default)]
struct Findings {
    problems: Vec<Problem>,
    risks: Vec<Problem>,
    /// An appending sink would lack changes if the job stood still during the build.
    needs_run: bool,
}

/// Examines a revision that gets its state from a build. `None` if that would make nothing anew.
pub(crate) async fn examine_build(
    book: &Book,
    build: &Build,
    (revision, declared): (&Revision, v1::JobGraph),
    context: &CoordinatorContext,
) -> Result<Option<Succession>, Rejection> {
    let design = Design::new(book, build, declared, revision, context).await?;
    if design.replaced.is_empty() {
        return Ok(None);
    }
    let mut findings = Findings::default();
    match &design.cut {
        Some(_) => check_positions(&design, &mut findings, context).await,
        None => check_histories(book, &design, &mut findings, context).await?,
    }
    findings.problems.extend(unknown_kept_sinks(book, &design, &context.registry));
    let before = Box::pin(plan(design.before.clone(), context)).await.ok().map(|job| job.plan);
    check_sinks(book, (&design, before.as_ref()), &mut findings, context);
    check_appending_sinks(&design, &mut findings, &context.registry);
    findings.problems.extend(unread_targets(&design, context).await?);
    let mut succession = match graft::judge(book, revision, &design, context).await {
        Ok(succession) if findings.problems.is_empty() => succession,
        Ok(_) => return Err(findings.problems.into()),
        Err(mut rejection) => {
            rejection.problems.extend(findings.problems);
            return Err(rejection);
        }
    };
    check_slots(book, &design, &findings, context)?;
    for verdict in &mut succession.judgement.verdicts {
        if let Some(remark) = remark(&design, verdict, &context.registry) {
            verdict.remarks = vec![remark];
            if design.cut.is_none() && context.registry.sink(&verdict.kind).is_none() {
                verdict.set_fate(StateFate::Empty);
            }
        }
    }
    let deleting = design.keyed.iter().filter(|sink| !design.keeps_rows(sink, &context.registry));
    succession.judgement.deleting_sinks = deleting.map(|sink| sink.uid.clone()).collect();
    succession.judgement.has_risky_build = !findings.risks.is_empty();
    succession.judgement.risks.extend(findings.risks);
    succession.one_way = match build.order.kind() {
        BuildKind::Reread => String::new(),
        kind if design.before.operators.iter().any(|operator| reads_once(&operator.kind)) => {
            format!("its state comes from a {}", kind.word())
        }
        kind => {
            format!("its state comes from a {}, so the way back is `weir rollback --rewind`", kind.word())
        }
    };
    Ok(Some(succession))
}

/// What becomes of an operator that the build concerns.
fn remark(design: &Design, verdict: &v1::StateVerdict, registry: &Registry) -> Option<String> {
    let uid = owner_of(&verdict.operator);
    find(&design.job.graph, uid).filter(|_| design.replaced.contains(uid))?;
    let keyed = design.keyed.iter().find(|sink| sink.uid == verdict.operator);
    let remark = match (keyed, registry.sink(&verdict.kind), &design.cut) {
        (Some(sink), ..) if !design.corrects(&sink.uid) => {
            "it gets the rows for the input since the cut again"
        }
        (Some(sink), ..) if design.keeps_rows(sink, registry) => {
            "it gets all rows that differ, and loses none"
        }
        (Some(_), ..) => "it gets all rows that differ, and loses all that the query does not give",
        (None, Some(_), Some(_)) => "it gets the rows for the input since the cut a second time",
        (None, Some(_), None) => "it gets only the rows that follow the cut",
        (None, None, Some(_)) => "it goes back to the cut",
        (None, None, None) if registry.source(&verdict.kind).is_some() => "its history is read again",
        (None, None, None) => "it is computed anew",
    };
    Some(remark.to_owned())
}

fn check_slots(
    book: &Book,
    design: &Design,
    findings: &Findings,
    context: &CoordinatorContext,
) -> Result<(), Rejection> {
    let vertices = design.job.plan.vertices.iter();
    let built =
        vertices.filter(|vertex| design.replaced.contains(owner_of(vertex.operators[0].uid.as_str())));
    let needed = built.map(|vertex| vertex.parallelism).max().unwrap_or(0);
    let room = context.cluster.free_slots(JobId(0));
    // A build that this one replaces gives its slots back.
    let Some(run) = book.run_id().filter(|_| needed > room && book.builds.is_empty()) else { return Ok(()) };
    if book.owner.is_some() {
        // Its controller may add workers, and asks again.
        context.cluster.want_slots(run, needed + design.job.plan.slots_needed());
    }
    let other_way = match findings.needs_run {
        true => ". The job has to run meanwhile, or its appending sinks would lack changes",
        false => ", or suspend the job first",
    };
    let lack = failure::waiting_for(needed, room);
    let reason = format!("beside the running revision, the build {lack}: start more workers{other_way}");
    Err(Rejection { may_pass: true, ..whole_job("parallelism.default", reason).into() })
}

async fn check_positions(design: &Design, findings: &mut Findings, context: &CoordinatorContext) {
    let Some(cut) = &design.cut else { return };
    for operator in design.job.graph.operators.iter().filter(|operator| operator.inputs.is_empty()) {
        let Some(source) = Replayed::new(operator, &design.build, &context.registry) else { continue };
        let splits = cut.splits(&operator.uid);
        let checked =
            source.ask(source.replay.check_rewind(source.request().settings, &splits), context).await;
        for problem in checked.err().into_iter().flat_map(|rejection| rejection.problems) {
            let reason = format!("{}; roll back with --rebuild in place of --rewind", problem.reason);
            findings.problems.push(Problem { reason, ..problem });
        }
    }
}

async fn check_histories(
    book: &Book,
    design: &Design,
    findings: &mut Findings,
    context: &CoordinatorContext,
) -> Result<(), Rejection> {
    let order = &design.build.order;
    for source in design.replayed(&context.registry)? {
        let uid = source.uid.as_str();
        let history = source.ask(source.replay.history(source.request()), context).await?;
        let part = design.around(uid);
        let appending = design.appending(&part, &context.registry);
        let is_enough = is_enough(design, &part, &history, &context.registry);
        let is_partial = book.lacks_history && !history.is_snapshot && design.needed_span(&part).is_none();
        let left_out = is_partial.then(|| "an earlier rebuild has left its oldest records out".to_owned());
        match history.expired.clone().filter(|_| !is_enough).or(left_out) {
            Some(expired) if order.since_unix_ms.is_none() => {
                let time = history.complete_since_unix_us.and_then(DateTime::from_timestamp_micros);
                let left = time.map(|time| format!(", which is complete since {time}")).unwrap_or_default();
                let reason = format!(
                    "its history has expired: {expired}. The results would lack those records. With --since \
                     earliest, they are computed from what is left{left}"
                );
                findings.problems.push(about(uid, reason));
            }
            _ if order.since_unix_ms.is_some() && !history.is_snapshot => {
                let reason = "results that depend on records from before --since are written without them";
                findings.risks.push(about(uid, reason.to_owned()));
            }
            _ => {}
        }
        for sink in appending {
            check_added_input(design, uid, sink, findings, &context.registry);
            if source.served.is_none() {
                continue;
            }
            findings.needs_run |= history.is_snapshot;
            let has_gap = history.is_snapshot && book.run.is_none();
            let gap = format!("it would lack the changes of '{uid}' between the job's stop and the snapshot");
            if has_gap && !order.cures.is_empty() {
                findings.problems.push(about(&sink.uid, format!("{gap}, which `weir reread` accepts")));
            } else if has_gap && design.build.accepts_gap {
                findings.risks.push(about(&sink.uid, gap));
            } else if has_gap {
                let cure = "resume the job first, with enough workers for the build beside it";
                findings.problems.push(about(&sink.uid, format!("{gap}: {cure}")));
            }
        }
        if !order.cures.is_empty() && !history.is_snapshot {
            let reason = "it is joined with that table, and `weir reread` reads its history again too";
            findings.problems.push(about(uid, reason.to_owned()));
        }
    }
    let built = design.built();
    for sink in design.appending(&built, &context.registry) {
        findings.problems.extend(unmatched_time(design, sink, &context.registry));
    }
    for (uid, reason) in scope::unrepeatable(&built) {
        let list = if order.cures.is_empty() { &mut findings.risks } else { &mut findings.problems };
        list.push(about(uid, format!("its results may differ from the first time: {reason}")));
    }
    Ok(())
}

/// The rounds read the records of a new source, topic or path, and give an appending sink nothing for them.
fn check_added_input(
    design: &Design,
    uid: &str,
    sink: &v1::Operator,
    findings: &mut Findings,
    registry: &Registry,
) {
    let graph = &design.job.graph;
    let Some(source) = find(graph, uid).filter(|_| scope::sources_of(graph, sink).contains(&uid)) else {
        return;
    };
    let predecessor = |uid: &str| design.predecessor(find(graph, uid)?, registry);
    let old_sink = design.served_sink(sink, registry);
    // Input that takes the place of another may be its copy, whose rows the sink has.
    let (added, is_addition) = match predecessor(uid) {
        Some(old) => {
            let [old, new] = [old, source].map(|source| data_sets(source, registry));
            let Some(place) = new.iter().find(|place| !old.contains(place)) else { return };
            (place.name.clone(), old.iter().all(|place| new.contains(place)))
        }
        None => {
            let stays = |old: &&str| {
                graph.operators.iter().any(|new| predecessor(&new.uid).is_some_and(|own| own.uid == *old))
            };
            let all_stay =
                old_sink.is_some_and(|old| scope::sources_of(&design.before, old).iter().all(stays));
            (uid.to_owned(), all_stay && scope::adds_rows(graph, sink, uid, |uid| predecessor(uid).is_none()))
        }
    };
    let lack = format!("no rows for the records that '{added}' has already");
    let awaited = scope::awaited_watermarks(graph, sink);
    if awaited.iter().any(|watermark| scope::sources_of(graph, watermark).contains(&uid)) {
        let reason = format!("its results up to the present watermark stay as they are, without '{added}'");
        findings.risks.push(about(&sink.uid, reason));
    } else if is_addition && old_sink.is_some() {
        let reason = format!(
            "it would get {lack}. Add '{added}' in a revision of its own, with --from-now-on in place of \
             --rebuild, and apply the other edits after it. Or let the sink write to a new place, and pass \
             --fresh instead"
        );
        findings.problems.push(about(&sink.uid, reason));
    } else {
        findings.risks.push(about(&sink.uid, format!("it gets {lack}")));
    }
}

/// Refuses an appending sink for which the build cannot hold back the same rows as the serving run.
fn unmatched_time(design: &Design, sink: &v1::Operator, registry: &Registry) -> Option<Problem> {
    let before = scope::awaited_watermarks(&design.before, design.served_sink(sink, registry)?);
    let after = scope::awaited_watermarks(&design.job.graph, sink);
    let lacks_ceiling = after.iter().any(|watermark| design.ceiling(watermark, registry).is_none());
    let cause = match (before.is_empty(), after.is_empty()) {
        (true, false) => "its rows wait for the watermark, unlike before, so it would get some twice",
        (false, true) => "it would never get the rows that wait for the present revision's watermark",
        _ if lacks_ceiling => "its rows wait for another event time, so it would get some twice or never",
        _ => return None,
    };
    let cure = "Let the sink write to a new place. That gets the later rows, or all with --fresh in place of \
                --rebuild";
    Some(about(&sink.uid, format!("{cause}. {cure}")))
}

/// Whether what is left of a history reaches back as far as the open windows of this part of the job.
fn is_enough(design: &Design, part: &v1::JobGraph, history: &History, registry: &Registry) -> bool {
    let watermarks = part.operators.iter().filter(|operator| scope::strategy_of(operator).is_some());
    let reached = watermarks.filter_map(|watermark| design.ceiling(watermark, registry)).min();
    let needed = reached.zip(design.needed_span(part)).map(|(reached, span)| reached.0.saturating_sub(span));
    history.complete_since_unix_us.zip(needed).is_some_and(|(left, needed)| left <= needed)
}

/// The keyed sinks whose rows cannot be read right now, as without the right to. The reconciling job would
/// find that out only after the cut.
async fn unread_targets(design: &Design, context: &CoordinatorContext) -> Result<Vec<Problem>, Vec<Problem>> {
    let keeping = design.keyed.iter().filter(|sink| design.keeps_rows(sink, &context.registry));
    let keep_rows = &Vec::from_iter(keeping.map(|sink| sink.uid.clone()));
    let Some(graph) = reconciling(&design.built(), &design.job.plan, &context.registry, keep_rows) else {
        return Ok(Vec::new());
    };
    let reconciler = plan(graph, context).await?;
    let mut problems = Vec::new();
    for source in reconciler.plan.operators_in(PlannedRole::Source) {
        if let Err(reason) = check_input(source, &context.listing()).await {
            let reason = format!("its rows have to be read, so that they can be corrected: {reason}");
            problems.push(about(owner_of(source.uid.as_str()), reason));
        }
    }
    Ok(problems)
}

/// The names of `--keep-rows` that no keyed sink has. If one is remembered, its sink may have been renamed.
fn unknown_kept_sinks(book: &Book, design: &Design, registry: &Registry) -> Vec<Problem> {
    let ordered = &design.build.order.keep_rows;
    let deletes = design.keyed.iter().any(|sink| !design.keeps_rows(sink, registry));
    let (named, when, cure) = match ordered.is_empty() {
        false => (ordered, "--keep-rows names", ""),
        true if deletes => {
            (&book.keep_rows, "an earlier --keep-rows has named", ". Pass it again, or --keep-rows ''")
        }
        true => return Vec::new(),
    };
    // The list replaces the remembered one, so it must be able to name the sinks of other parts too.
    let keyed = Vec::from_iter(keyed_sinks(&design.job.plan, registry).into_iter().map(|sink| sink.uid));
    let unknown = named.iter().filter(|uid| !uid.is_empty() && !keyed.contains(uid));
    let known = keyed.join(", ");
    unknown.map(|uid| about("", format!("{when} '{uid}', but the keyed sinks are: {known}{cure}"))).collect()
}

/// What keeps a sink from deleting the rows that the serving run has written to its place. `before` is the
/// plan of that run, if it can still be planned.
fn key_change(
    design: &Design,
    before: Option<&JobPlan>,
    sink: &KeyedSink,
    registry: &Registry,
) -> Option<KeyChange> {
    let new = find(&design.job.graph, &sink.uid)?;
    let places = data_sets(new, registry);
    let is_same_place = |old: &&v1::Operator| old.kind == new.kind && data_sets(old, registry) == places;
    design.before.operators.iter().filter(is_same_place).find_map(|old| {
        if spelling(&old.kind, &settings_of(old)) != spelling(&new.kind, &settings_of(new)) {
            return Some(KeyChange::Respelled);
        }
        let [old, new] = [(before?, old), (&design.job.plan, new)].map(|(plan, sink)| {
            plan.operators_in(PlannedRole::Sink).find(|planned| planned.uid.as_str() == sink.uid)
        });
        type_change(old?, new?, registry)
    })
}

fn check_sinks(
    book: &Book,
    (design, before): (&Design, Option<&JobPlan>),
    findings: &mut Findings,
    context: &CoordinatorContext,
) {
    let (order, registry) = (&design.build.order, &context.registry);
    for sink in &design.keyed {
        let uid = &sink.uid;
        let key_change = key_change(design, before, sink, registry);
        let reason = if design.keeps_rows(sink, registry) {
            if order.cures.is_empty() {
                continue;
            }
            "it would keep the rows that the table has lost, which `weir reread` accepts".to_owned()
        } else if !design.corrects(uid) {
            format!(
                "the cut does not have its rows, so those that only the later revision has written would \
                 stay wrong: roll back with --rebuild in place of --rewind, or accept that with \
                 --keep-rows {uid}"
            )
        } else if book.cut_at(&order.cut).is_some_and(|cut| cut.lacks_history) {
            format!(
                "the cut lacks the records that a rebuild with --since has left out, so their rows would be \
                 deleted: pass --keep-rows {uid}"
            )
        } else if book.cut_at(&order.cut).is_some_and(|cut| cut.has_dropped_state) {
            format!(
                "the cut lacks the state that an earlier revision has dropped with --fresh or --discard, so \
                 the rows from before that would be deleted: pass --keep-rows {uid}"
            )
        } else if key_change == Some(KeyChange::Respelled) {
            format!(
                "its key has changed, so its rows under the old key cannot be deleted. Let the sink write to \
                 a new place, or leave those rows with --keep-rows {uid}"
            )
        } else if let Some(why) = &sink.unreadable {
            format!(
                "rows that the query does not give cannot be found there, because {why}. Let the sink write \
                 to a new place, or leave such rows with --keep-rows {uid}"
            )
        } else if let Some(other) = other_writer(design, sink, context) {
            format!("{other} writes there too, and its rows would be deleted: pass --keep-rows {uid}")
        } else if !order.keep_rows.is_empty() {
            // The user has said which sinks keep their rows, and this is none of them.
            continue;
        } else if let Some(KeyChange::Narrowed(change)) = key_change {
            format!(
                "{change}, so a row whose key does not fit could not be deleted. Delete such rows, if there \
                 are any, and go on with --keep-rows ''; or let the sink write to a new place"
            )
        } else if design.places(sink, registry).iter().any(|place| book.spared_places.contains(place)) {
            format!(
                "the rebuild that first wrote there has left the rows that it found. Pass --keep-rows {uid} \
                 to keep them, or --keep-rows '' to delete all that the query does not give"
            )
        } else {
            continue;
        };
        findings.problems.push(about(uid, reason));
    }
}

fn check_appending_sinks(design: &Design, findings: &mut Findings, registry: &Registry) {
    let order = &design.build.order;
    let built = design.built();
    for sink in design.appending(&built, registry) {
        let planned = design.job.plan.vertices.iter().flat_map(|vertex| &vertex.operators);
        let mut own = planned.filter(|planned| planned.uid.as_str() == sink.uid);
        if design.cut.is_some() && !order.allows_duplicates {
            let reason = "it would get the rows for the input since the cut a second time: accept that with \
                          --allow-duplicates, or roll back with --rebuild, which gives it only later rows";
            findings.problems.push(about(&sink.uid, reason.to_owned()));
        } else if own.any(|planned| weir_core::batch::is_changing(&planned.output)) {
            let reason = "it is a log of changes without a key, and gets no corrections: later changes may \
                          take back rows that it has had with other values";
            let list = if order.cures.is_empty() { &mut findings.risks } else { &mut findings.problems };
            list.push(about(&sink.uid, reason.to_owned()));
        }
    }
}

/// Another sink that is known to write to the same place.
fn other_writer(design: &Design, sink: &KeyedSink, context: &CoordinatorContext) -> Option<String> {
    let (graph, registry) = (&design.job.graph, &context.registry);
    let places = data_sets(find(graph, &sink.uid)?, registry);
    let is_rival = |other: &&v1::Operator| {
        other.uid != sink.uid
            && registry.sink(&other.kind).is_some()
            && data_sets(other, registry).iter().any(|place| places.contains(place))
    };
    if let Some(other) = graph.operators.iter().find(is_rival) {
        return Some(format!("'{}'", other.uid));
    }
    let books = context.named.books();
    let own =
        Vec::from_iter(books.iter().filter(|book| book.name == graph.name).flat_map(|book| &book.builds));
    let last_runs = books.iter().filter(|book| !book.is_deleted()).filter_map(|book| {
        book.revision(book.last_started).and_then(|revision| revision.shown.job_id.parse().ok())
    });
    let mut jobs = context.table.all_live().into_iter().map(|(id, _)| id).chain(last_runs);
    jobs.find_map(|id| {
        let name = context.table.name(id).filter(|name| *name != graph.name)?;
        let uses =
            context.table.data_sets(id).filter(|_| own.iter().all(|build| build.job_id() != Some(id)))?;
        let is_same = |used: &v1::DataSetUse| {
            used.usage == "writes"
                && places.iter().any(|place| (&place.namespace, &place.name) == (&used.namespace, &used.name))
        };
        uses.iter().any(is_same).then(|| format!("the job '{name}'"))
    })
}
