//! A source that starts at its group's offsets has moved them itself. Without its state it must begin where
//! it once began, or all results would lack the records in between.

use weir_core::{OperatorUid, Value};
use weir_proto::v1;

use super::design::{Replayed, Stored};
use super::scope::settings_of;
use crate::job::master::CoordinatorContext;
use crate::job::submit::PreparedJob;
use crate::named::succession::{Rejection, about, read_state};
use crate::named_book::{Book, Build, Revision};

const START_IS_LOST: &str = "the job has moved its group's offsets, and the state that knew their \
    beginning is gone: give the source another start, such as the earliest records, or another group";

/// Whether `old` has committed the offsets at which `new` starts.
fn has_moved_start(old: &v1::Operator, new: &v1::Operator) -> bool {
    let (was, is) = (settings_of(old), settings_of(new));
    old.kind == new.kind
        && was.get("group") == is.get("group")
        && was.get("commit_offsets") != Some(&Value::Bool(false))
}

/// Corrects the splits that were listed for the sources without state.
///
/// **Errors**: it is not known where such a source began.
pub(crate) async fn undo_own_commits(
    book: &Book,
    job: &mut PreparedJob,
    context: &CoordinatorContext,
) -> Result<(), Rejection> {
    let starts_at_group = |source: &&v1::Operator| {
        job.splits.contains_key(&OperatorUid(source.uid.clone()))
            && settings_of(source).get("start").and_then(Value::as_text) == Some("group")
    };
    let sources = Vec::from_iter(job.graph.operators.iter().filter(starts_at_group).cloned());
    let last = book.revisions.iter().rfind(|revision| revision.has_checkpointed);
    let Some(last) = last.filter(|_| !sources.is_empty()) else { return Ok(()) };
    let declared = context.named.declaration(&book.name, last.shown.number).await;
    let before = declared.map_err(|status| Rejection::of(status.message().to_owned()))?.graph;
    for source in &sources {
        for old in before.operators.iter().filter(|old| old.inputs.is_empty() && has_moved_start(old, source))
        {
            let stored = served(book, last, &before, context).await?;
            let stored = stored.ok_or_else(|| vec![about(&source.uid, START_IS_LOST.to_owned())])?;
            let Some(mut replayed) = Replayed::new(source, &Build::default(), &context.registry) else {
                continue;
            };
            replayed.served = Some(stored.splits(&old.uid));
            let listed = job.splits.entry(replayed.uid.clone()).or_default();
            replayed.ask(replayed.replay.start_as_served(replayed.request(), listed), context).await?;
        }
    }
    Ok(())
}

/// The state that the job has had so far; `None` if that is gone.
async fn served(
    book: &Book,
    last: &Revision,
    graph: &v1::JobGraph,
    context: &CoordinatorContext,
) -> Result<Option<Stored>, Rejection> {
    match read_state(book, last, graph, context).await {
        Ok(state) => Ok(state.map(|(origin, manifest)| Stored { origin, manifest })),
        Err(rejection) if rejection.may_pass => Err(rejection),
        Err(_) => Ok(None),
    }
}
