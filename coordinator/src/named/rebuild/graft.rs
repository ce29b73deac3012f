//! Joins the state that a build has made with the state that it leaves as it was, in one manifest.
//!
//! The manifest has the job and incarnation of the cut, because the sinks recognise their output by those.

use std::sync::Arc;

use prost::Message;
use weir_checkpoint::store::write_manifest;
use weir_checkpoint::{CheckpointError, Manifest, OperatorState, layout};
use weir_connector_api::promotion::{PrimarySink, RETIRED, Step};
use weir_connector_api::replay::ReplayRequest;
use weir_connector_api::{CommitContext, MemoryBudget, Registry};
use weir_core::error::report;
use weir_core::{CheckpointId, RetryHint};
use weir_graph::JobPlan;
use weir_graph::plan::PlannedRole;

use super::design::{Design, Stored, ask};
use super::scope::find;
use crate::checkpoint::complete::committables;
use crate::job::master::CoordinatorContext;
use crate::job::submit::{adapted, owner_of};
use crate::meta::Origin;
use crate::named::stand_ins::is_stand_in;
use crate::named::succession::{Rejection, Succession, take_over};
use crate::named_book::{Book, Build, Checkpoints, Graft, Revision};

fn is_sink(state: &OperatorState, registry: &Registry) -> bool {
    registry.sink(&state.kind).is_some()
}

fn has_rows_in_flight(state: &OperatorState) -> bool {
    state.subtasks.iter().flat_map(|subtask| &subtask.channels).any(|channel| channel.section.is_some())
}

fn forget_channels(state: &mut OperatorState) {
    state.subtasks.iter_mut().for_each(|subtask| subtask.channels.clear());
}

/// The newest checkpoint without the state that the build replaces, and with the graph that it has then.
fn kept_state(design: &Design, registry: &Registry) -> Manifest {
    let mut manifest = adapted(design.served.manifest.clone(), &design.served.origin);
    manifest.operators.retain_mut(|state| {
        if !design.replaced.contains(owner_of(state.uid.as_str())) {
            return true;
        }
        forget_channels(state);
        // The input that has led to this output is read again.
        if let Some(cut) = &design.cut {
            let outputs = state.subtasks.iter_mut().map(|subtask| &mut subtask.committables);
            outputs.for_each(|all| all.retain(|output| output.checkpoint <= cut.manifest.checkpoint));
        }
        is_sink(state, registry) && !design.corrects(state.uid.as_str())
    });
    let mut graph = design.built();
    graph
        .operators
        .extend(design.before.operators.iter().filter(|old| !design.replaced.contains(&old.uid)).cloned());
    Manifest {
        graph: graph.encode_to_vec().into(),
        key_group_count: design.job.plan.options.key_group_count,
        ..manifest
    }
}

/// Judges what the build leaves as it was, as for any other revision.
pub(super) async fn judge(
    book: &Book,
    revision: &Revision,
    design: &Design,
    context: &CoordinatorContext,
) -> Result<Succession, Rejection> {
    let is_replaced = |state: &&OperatorState| design.replaced.contains(owner_of(state.uid.as_str()));
    let loses_rows = match &design.cut {
        Some(cut) => cut.manifest.operators.iter().any(has_rows_in_flight),
        // The checkpoint of a cut is aligned.
        None => {
            book.run.is_none()
                && design.served.manifest.operators.iter().filter(is_replaced).any(has_rows_in_flight)
                && !design.appending(&design.built(), &context.registry).is_empty()
        }
    };
    if loses_rows {
        let cure = match design.cut {
            Some(_) => "roll back with --rebuild in place of --rewind",
            // Behind a backlog, a cut may time out and fall back on an unaligned checkpoint.
            None => "let the job run until it has caught up, with `weir resume` if it has stopped",
        };
        return Err(Rejection::of(format!(
            "the checkpoint that it goes on from has rows in flight, which its sinks would lack: {cure}"
        )));
    }
    let origin = Origin { published_sinks: Vec::new(), ..design.served.origin.clone() };
    let state = (origin, kept_state(design, &context.registry));
    Box::pin(take_over(book, revision, (design.declared.clone(), state), context)).await
}

/// The operators that the build has made, with the positions from which their sources go on.
async fn built_state(
    design: &Design,
    built: Stored,
    context: &CoordinatorContext,
) -> Result<Manifest, Rejection> {
    let mut manifest = built.manifest.clone();
    manifest.operators.retain(|state| !is_sink(state, &context.registry) && !is_stand_in(state.uid.as_str()));
    manifest.operators.iter_mut().for_each(forget_channels);
    if design.cut.is_some() {
        return Ok(manifest);
    }
    for source in design.replayed_in_rounds(context).await? {
        let mut splits = built.splits(source.uid.as_str());
        source.ask(source.replay.resume(source.request(), &mut splits), context).await?;
        let states = manifest.operators.iter_mut().filter(|state| state.uid == source.uid);
        let saved = states.flat_map(|state| &mut state.subtasks).flat_map(|subtask| &mut subtask.splits);
        for (saved, resumed) in saved.zip(splits) {
            saved.description = resumed.split.description;
            saved.position = resumed.split.position;
            saved.is_finished = resumed.is_finished;
        }
    }
    Ok(manifest)
}

/// Whether the build has left records out. One that reads what is left has not, unless some have expired.
async fn lacks_history(design: &Design, context: &CoordinatorContext) -> Result<bool, Rejection> {
    if design.cut.is_some() {
        return Ok(false);
    } else if design.build.order.since_unix_ms.is_some_and(|since_ms| since_ms > 0) {
        return Ok(true);
    }
    let sources = design.replayed_in_rounds(context).await?;
    for source in sources.iter().filter(|source| source.request().since_unix_us.is_some()) {
        let whole = ReplayRequest { since_unix_us: None, ..source.request() };
        let history = source.ask(source.replay.history(whole), context).await;
        if !history.is_ok_and(|history| history.expired.is_none()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The corrected sinks to whose targets a publisher of the cut's run may still write.
fn unpublished_sinks(book: &Book, design: &Design, registry: &Registry) -> Vec<String> {
    let has_same_target = |uid: &String| {
        find(&design.job.graph, uid).is_some_and(|sink| design.served_sink(sink, registry).is_some())
    };
    let with_output = committables(&design.served.manifest).into_keys().map(|sink| sink.0);
    with_output
        .filter(|uid| !book.state.is_published && design.corrects(uid) && has_same_target(uid))
        .collect()
}

/// Shuts the publishers of the cut's run out of the sinks whose unpublished output the graft has dropped. One
/// on a worker that was given up could else overwrite the corrections. No run fences them, since none goes on
/// with that output.
pub(super) async fn fence_dropped_output(
    build: &Build,
    grafted: &Manifest,
    plan: &JobPlan,
    context: &CoordinatorContext,
) -> Result<(), Rejection> {
    for sink in
        plan.operators_in(PlannedRole::Sink).filter(|sink| build.unpublished_sinks.contains(&sink.uid.0))
    {
        let commits = CommitContext {
            job: grafted.job,
            sink: sink.uid.clone(),
            settings: sink.settings.clone(),
            incarnation: grafted.incarnation,
            token: RETIRED,
            slot: None,
            published: CheckpointId(0),
            control: Default::default(),
            memory: MemoryBudget::unlimited(),
            clock: Arc::clone(&context.clock),
        };
        let retiring = async {
            let configured = context.registry.configured_sink(&sink.kind, &sink.settings)?;
            configured.retire(&PrimarySink::new(commits, None), Step::Fence).await
        };
        ask(sink.uid.as_str(), retiring, context).await?;
    }
    Ok(())
}

/// Writes the manifest. `built` is the last checkpoint of the last round, if there was one.
pub(super) async fn write(
    book: &Book,
    revision: &Revision,
    design: &Design,
    built: Option<Stored>,
    context: &CoordinatorContext,
) -> Result<Graft, Rejection> {
    let Succession { found, .. } = judge(book, revision, design, context).await?;
    let lacks_history = lacks_history(design, context).await?;
    let discarded = found.map(|(origin, _)| origin.discarded).unwrap_or_default();
    let mut manifest =
        adapted(kept_state(design, &context.registry), &Origin { discarded, ..Origin::default() });
    // Restating may change the steps behind the one that restates, so a rewind takes the cut itself.
    if let Some(built) = design.cut.clone().or(built) {
        let built = built_state(design, built, context).await?;
        manifest.checkpoint = manifest.checkpoint.max(built.checkpoint);
        manifest.operators.splice(..0, built.operators);
    }
    manifest.created_unix_ms = context.clock.wall_unix_us() / 1000;
    manifest.packing = None;
    let store = design.job.store.as_ref();
    loop {
        // An id may be taken by an aborted checkpoint, or by a try of another leader.
        manifest.checkpoint = CheckpointId(manifest.checkpoint.0 + 1);
        match write_manifest(store, &manifest).await {
            Ok(_) => break,
            Err(CheckpointError::AlreadyExists { .. }) => {}
            Err(error) => {
                let reason = format!("the new state cannot be stored: {} [{}]", report(&error), error.code());
                return Err(Rejection {
                    may_pass: error.retry() != RetryHint::GiveUp,
                    ..Rejection::of(reason)
                });
            }
        }
    }
    let directory = layout::checkpoint_directory(manifest.job, manifest.incarnation, manifest.checkpoint);
    let paths = vec![format!("{}/{directory}", store.url().trim_end_matches('/'))];
    let keeps_rows = |sink: &&_| design.keeps_rows(sink, &context.registry);
    let has_corrections = design.replaced.iter().any(|uid| design.corrects(uid));
    let operators = design.replaced.iter().filter(|uid| find(&design.job.graph, uid).is_some());
    Ok(Graft {
        checkpoint: Checkpoints { paths, store_keys: design.job.plan.options.checkpoints.store.clone() },
        replaces: book.state.path.clone(),
        lacks_history,
        unpublished_sinks: unpublished_sinks(book, design, &context.registry),
        operators: operators.filter(|_| has_corrections).cloned().collect(),
        keep_rows: design.keyed.iter().filter(keeps_rows).map(|sink| sink.uid.clone()).collect(),
        spared_places: design.spared_places(&context.registry),
        now_unix_ms: context.clock.wall_unix_us() / 1000,
    })
}
