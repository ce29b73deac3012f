//! The ways on for a revision whose state does not fit, and what each of them gives the sinks.

use weir_connector_api::Registry;
use weir_core::Problem;
use weir_proto::v1::{self, StateFate};

use super::check::examine_build;
use super::scope::{self, Uids};
use crate::job::master::CoordinatorContext;
use crate::job::submit::{PreparedJob, examine, owner_of, without_old_ttl_keys};
use crate::named::stand_ins::keyed_sinks;
use crate::named::succession::{Rejection, about};
use crate::named_book::{Book, BuildOrder, Revision};

/// What each sink gets if these steps start empty, and the others go on.
pub(crate) fn effects_of_discard(job: &PreparedJob, discarded: &Uids, registry: &Registry) -> Vec<Problem> {
    let keyed = keyed_sinks(&job.plan, registry);
    let effect = |sink: &v1::Operator| {
        let before = scope::upstream(&job.graph, sink);
        let emptied = Vec::from_iter(before.iter().filter(|step| discarded.contains(&step.uid)));
        let is_keyed = keyed.iter().any(|keyed| keyed.uid == sink.uid);
        let reason = match emptied.iter().find(|step| step.uid != sink.uid) {
            _ if emptied.iter().any(|step| step.inputs.is_empty()) => {
                "it gets rows for the records that are read again, and steps that keep their state count \
                 those twice"
                    .to_owned()
            }
            Some(step) if is_keyed => format!(
                "'{}' forgets all records so far, so results without them overwrite the right rows here",
                step.uid
            ),
            Some(step) => {
                format!("'{}' forgets all records so far, so the next rows here lack them", step.uid)
            }
            None if is_keyed && !emptied.is_empty() => {
                "its rows stay as they are until they change, also those that the query does not give"
                    .to_owned()
            }
            None => return None,
        };
        Some(about(&sink.uid, reason))
    };
    job.graph.operators.iter().filter(|step| registry.sink(&step.kind).is_some()).filter_map(effect).collect()
}

/// What each sink gets if a job that has run starts without any state.
pub(crate) fn effects_of_fresh(job: &PreparedJob, registry: &Registry) -> Vec<Problem> {
    let keyed = keyed_sinks(&job.plan, registry);
    let effect = |step: &v1::Operator| {
        let reason = if keyed.iter().any(|keyed| keyed.uid == step.uid) {
            "its rows are overwritten by partial results until the sources have caught up, and rows that the \
             query does not give stay"
        } else if registry.sink(&step.kind).is_some() {
            "it gets rows a second time for all records that the sources read again"
        } else {
            return None;
        };
        Some(about(&step.uid, reason.to_owned()))
    };
    job.graph.operators.iter().filter_map(effect).collect()
}

fn way(field: &str, what: &str, effects: &[Problem]) -> v1::WayOn {
    let sentence = |effect: &Problem| match effect.operator.as_str() {
        "" => effect.reason.clone(),
        uid => format!("'{uid}': {}", effect.reason),
    };
    let effects = [what.to_owned()].into_iter().chain(effects.iter().map(sentence)).collect();
    v1::WayOn { field: field.to_owned(), effects, discard: Vec::new() }
}

/// The way of a rebuild, and whether it ends in right rows once its user has answered what it asks.
async fn rebuilding(
    book: &Book,
    applied: (&Revision, v1::JobGraph),
    context: &CoordinatorContext,
) -> Option<(v1::WayOn, bool)> {
    let what = "The state is computed anew from the sources, while the present revision serves.";
    match examine_build(book, &book.trial_build(BuildOrder::default()), applied, context).await {
        Ok(succession) => {
            let judgement = succession?.judgement;
            let of_sinks =
                judgement.verdicts.iter().filter(|verdict| context.registry.sink(&verdict.kind).is_some());
            let remarks =
                of_sinks.filter_map(|sink| Some(about(&sink.operator, sink.remarks.first()?.clone())));
            Some((way("rebuild", what, &Vec::from_iter(remarks.chain(judgement.risks))), true))
        }
        Err(Rejection { problems, may_pass, .. }) => {
            let is_open = may_pass || problems.iter().all(|problem| problem.reason.contains(" --"));
            Some((way("rebuild", &format!("{what} As it stands, that is refused too:"), &problems), is_open))
        }
    }
}

/// The ways on after a refusal; none if the state is not its cause.
pub(crate) async fn ways_on(
    book: &Book,
    (revision, graph): (&Revision, v1::JobGraph),
    rejection: &Rejection,
    context: &CoordinatorContext,
) -> Vec<v1::WayOn> {
    if rejection.is_outdated {
        let what = "The state stays, and the change holds only for later rows.";
        let mut ways = vec![way("from_now_on", what, &[])];
        if let Some((rebuild, is_open)) = Box::pin(rebuilding(book, (revision, graph), context)).await {
            ways.insert(usize::from(!is_open), rebuild);
        }
        return ways;
    }
    let with_fate = |fate| rejection.verdicts.iter().filter(move |verdict| verdict.fate() == fate);
    let refused =
        Uids::from_iter(with_fate(StateFate::Refused).map(|verdict| owner_of(&verdict.operator).to_owned()));
    if refused.is_empty() {
        return Vec::new();
    }
    let Ok((job, ..)) = examine(without_old_ttl_keys(graph.clone()), None, context).await else {
        return Vec::new();
    };
    let new = with_fate(StateFate::Empty).map(|verdict| owner_of(&verdict.operator).to_owned());
    // A step that has another name is both gone and new.
    let emptied = Uids::from_iter(refused.iter().cloned().chain(new));
    let losses = effects_of_discard(&job, &emptied, &context.registry);
    let discard =
        way("discard", "These steps lose their state, and the others go on where they were.", &losses);
    let fresh = effects_of_fresh(&job, &context.registry);
    let mut ways = vec![
        v1::WayOn { discard: refused.into_iter().collect(), ..discard },
        way("fresh", "All state is dropped, and the sources begin at their configured start.", &fresh),
    ];
    if let Some((rebuild, is_open)) = Box::pin(rebuilding(book, (revision, graph), context)).await {
        ways.insert(if is_open && !losses.is_empty() { 0 } else { ways.len() }, rebuild);
    }
    ways
}
