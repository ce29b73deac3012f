//! Chooses where a new revision gets its state, so that it ends in the rows of its own query.

use weir_core::Problem;
use weir_proto::v1::{self, StateFate};

use super::check::examine_build;
use super::scope::find;
use crate::job::master::CoordinatorContext;
use crate::job::submit::{owner_of, whole_job};
use crate::named::connectors::check_connectors;
use crate::named::stand_ins::keyed_sinks;
use crate::named::succession::{Rejection, Succession, about, examine_revision};
use crate::named_book::{Application, Book, BuildOrder, Revision};

const REBUILT: &str = "the state is rebuilt, so that the query also holds for earlier rows";

/// How a revision gets its state. Leaves the order of a build in the application only if there is to be one.
pub(crate) async fn choose_succession(
    book: &Book,
    applied: &mut Application,
    revision: &Revision,
    graph: &v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<Succession, Rejection> {
    let plain = || Box::pin(examine_revision(book, revision, graph.clone(), context));
    let build = |order: BuildOrder| {
        let trial = book.trial_build(order);
        Box::pin(async move { examine_build(book, &trial, (revision, graph.clone()), context).await })
    };
    let has_past = book.state.writer > 0 || book.run.is_some() && !book.state.path.is_empty();
    let ordered = applied.build.take().filter(|_| has_past);
    let judged = match (&ordered, &applied.owner) {
        (Some(_), None) => None,
        _ if applied.from_now_on => Some(plain().await),
        _ => Some(async { Box::pin(refuse_outdated(plain().await?, revision, context)).await }.await),
    };
    let is_unfit = |verdict: &v1::StateVerdict| verdict.fate() == StateFate::Refused;
    let mut rejection = match judged {
        Some(Err(rejection)) if rejection.is_outdated || rejection.verdicts.iter().any(is_unfit) => rejection,
        // The order of a resource stays in it, and so holds only where the state does not suffice.
        Some(outcome) => return outcome,
        None => Rejection::default(),
    };
    if let Some(order) = ordered {
        applied.build = Some(order.clone());
        let Some(succession) = build(order).await? else {
            applied.build = None;
            return plain().await;
        };
        return Ok(succession);
    }
    if !has_past || applied.from_now_on || !may_rebuild_unasked(book, revision, graph, &rejection) {
        return Err(rejection);
    }
    let order = BuildOrder { keep_rows: applied.keep_rows.clone(), ..BuildOrder::default() };
    let Ok(Some(mut succession)) = build(order.clone()).await else { return Err(rejection) };
    let judgement = &mut succession.judgement;
    // A rebuild with a risk, such as a function that is called again, is for the user to order.
    if judgement.has_risky_build || !judgement.deleting_sinks.is_empty() {
        rejection.problems.extend(judgement.deleting_sinks.iter().map(|uid| may_have_other_rows(uid)));
        return Err(rejection);
    }
    judgement.risks.extend(whole_job("", REBUILT.to_owned()));
    applied.build = Some(order);
    Ok(succession)
}

/// Nothing in a keyed sink tells who has written a row, so only a user may have rows deleted there.
fn may_have_other_rows(uid: &str) -> Problem {
    let reason = format!(
        "--rebuild deletes all its rows that the query does not give, also those of other programs: to keep \
         them, add --keep-rows {uid}"
    );
    about(uid, reason)
}

/// Refuses state that fits, but is that of another query. A user who gives up state has chosen to go on
/// without the earlier rows.
async fn refuse_outdated(
    succession: Succession,
    revision: &Revision,
    context: &CoordinatorContext,
) -> Result<Succession, Rejection> {
    let judgement = &succession.judgement;
    let keyed = keyed_sinks(&succession.job.plan, &context.registry);
    // The rows of an appending sink stay in any case.
    let appends = |uid: &str| {
        find(&succession.job.graph, uid).is_some_and(|step| context.registry.sink(&step.kind).is_some())
            && keyed.iter().all(|sink| sink.uid != uid)
    };
    let problems = judgement.outdated_problems(appends);
    let discards = !revision.discard.is_empty() && judgement.discards_state();
    if problems.is_empty() || discards {
        return Ok(succession);
    }
    // A misspelt topic is better named as such.
    check_connectors(&succession, context).await?;
    Err(Rejection { verdicts: succession.judgement.verdicts, is_outdated: true, ..problems.into() })
}

/// Whether a rebuild would answer all of a refusal, and override no choice of the user.
fn may_rebuild_unasked(book: &Book, revision: &Revision, graph: &v1::JobGraph, refusal: &Rejection) -> bool {
    // A step that is gone takes its state with it, which needs consent.
    let is_of_unfit_step = |problem: &Problem| {
        let is_refused = |verdict: &v1::StateVerdict| {
            verdict.operator == problem.operator && verdict.fate() == StateFate::Refused
        };
        refusal.verdicts.iter().any(is_refused) && find(graph, owner_of(&problem.operator)).is_some()
    };
    // Keyed sinks may have rows from before a dropped state, which the rebuild would delete.
    !book.has_dropped_state
        && revision.restore_path.is_empty()
        && (refusal.is_outdated
            || revision.discard.is_empty() && refusal.problems.iter().all(is_of_unfit_step))
}
