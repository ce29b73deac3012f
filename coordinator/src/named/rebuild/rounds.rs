//! The jobs of a build: its rounds, and the one that corrects the keyed sinks.

use std::sync::Arc;

use weir_core::{EventTime, JobId, Value};
use weir_graph::bad_records::{SHARE_OF_REPLAYS, needs_every_record};
use weir_graph::config::{BUDGET_KEYS, BUDGET_SHARE};
use weir_graph::late_rows::waits_for_end;
use weir_graph::plan::PlannedRole;
use weir_graph::rebuild::{CEILING, NO_CEILING, PAUSED};
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::{convert, v1};

use super::design::{Design, Stored};
use super::scope::{self, Uids, settings_of};
use crate::job::master::CoordinatorContext;
use crate::job::record::drops_bad_records;
use crate::job::submit::{PreparedJob, RestorePoint, foreign, plan};
use crate::meta::Origin;
use crate::named::stand_ins::{muted, reconciling};
use crate::named::succession::{Rejection, about};
use crate::named_book::Build;
use crate::recovery::plan::{UnclaimedState, check};
use crate::splits::enumerate::enumerate;

/// A job that can be submitted.
pub(super) struct Helper {
    pub(super) job: PreparedJob,
    pub(super) found: Option<(Origin, RestorePoint)>,
}

/// How far a round is.
pub(super) struct Measure {
    pub(super) progress: Vec<v1::SourceProgress>,
    pub(super) is_done: bool,
}

/// Plans a job that restores what it can use of `from`. Its state is not judged, since the build has made it.
/// `revision` is the plan from which `graph` was derived.
async fn helper(
    mut graph: v1::JobGraph,
    revision: &JobPlan,
    from: Option<Stored>,
    context: &CoordinatorContext,
) -> Result<Helper, Rejection> {
    // With the job's own name, commands could not tell which of the two is meant.
    graph.name += " (rebuild)";
    // The serving run has spent its error budget on the bad records of the history already.
    graph.config.retain(|key, _| !key.starts_with("job.autoscaler.") && !key.starts_with(BUDGET_KEYS));
    let registry = &context.registry;
    let is_bounded = |source: &PlannedOperator| registry.is_source_bounded(&source.kind, &source.settings);
    // The sink of dead letters is not among the operators that are rebuilt.
    let takes_letters = !revision.operators_in(PlannedRole::Source).all(drops_bad_records);
    if takes_letters || !needs_every_record(revision, is_bounded) {
        graph.config.insert(BUDGET_SHARE.to_owned(), SHARE_OF_REPLAYS.to_owned());
    }
    graph.config.insert("execution.checkpointing.aligned-checkpoint-timeout".to_owned(), "0".to_owned());
    let mut job = plan(graph, context).await?;
    let unclaimed = UnclaimedState::LeftOut;
    let known = from.as_ref().map(|from| check(&from.manifest, &job.plan, unclaimed)).transpose()?;
    let splits = enumerate(&job.plan, &known.unwrap_or_default(), &context.listing()).await;
    job.splits = splits.map_err(|problems| Rejection { may_pass: true, ..problems.into() })?;
    let found = from.map(|Stored { origin, manifest }| {
        let point = RestorePoint::new(Arc::new(manifest), foreign(&origin.store, &job), unclaimed);
        (origin, RestorePoint { inherits_objects: true, ..point })
    });
    Ok(Helper { job, found })
}

fn add_setting(operator: &mut v1::Operator, name: &str, value: Value) {
    let mut settings = settings_of(operator);
    settings.insert(name.to_owned(), value);
    operator.settings = Some(convert::map_to_struct(&settings));
}

/// The round that follows the one which has left `built`.
pub(super) async fn next_round(
    design: &Design,
    built: Option<Stored>,
    context: &CoordinatorContext,
) -> Result<Helper, Rejection> {
    let (registry, revision) = (&context.registry, &design.job.plan);
    let mut graph = design.built();
    if let Some(cut) = &design.cut {
        let sources = graph.operators.iter_mut().filter(|operator| operator.inputs.is_empty());
        sources.for_each(|source| add_setting(source, PAUSED, Value::Bool(true)));
        return helper(muted(graph, revision, registry, true), revision, Some(cut.clone()), context).await;
    }
    for source in design.replayed_in_rounds(context).await? {
        let settings = source.ask(source.replay.round_settings(source.request()), context).await?;
        let operator = graph.operators.iter_mut().find(|operator| operator.uid == source.uid.as_str());
        operator.into_iter().for_each(|operator| operator.settings = Some(convert::map_to_struct(&settings)));
    }
    for watermark in graph.operators.iter_mut().filter(|operator| scope::strategy_of(operator).is_some()) {
        let is_finite = |of: &PlannedOperator| registry.is_source_finite(&of.kind, &of.settings);
        let waits = waits_for_end(revision, &watermark.uid.as_str().into(), is_finite);
        let ceiling = design.ceiling(watermark, registry).or(waits.then_some(EventTime::MIN));
        add_setting(
            watermark,
            CEILING,
            Value::Text(ceiling.map_or(NO_CEILING.to_owned(), |time| time.0.to_string())),
        );
    }
    helper(muted(graph, revision, registry, false), revision, built, context).await
}

/// The operators that run in the tasks of the sources of a job.
fn chained_to_sources(id: JobId, context: &CoordinatorContext) -> Uids {
    let vertices = context.table.details(id).unwrap_or_default().vertices;
    let of_sources =
        vertices.iter().filter(|vertex| vertex.roles.first().is_some_and(|role| role == "source"));
    of_sources.flat_map(|vertex| vertex.name.split(" -> ")).map(str::to_owned).collect()
}

/// Judges a checkpoint of a round by the settings that it has.
pub(super) fn measure(built: &Stored, context: &CoordinatorContext) -> Measure {
    let mut measure = Measure { progress: Vec::new(), is_done: true };
    // A watermark behind an exchange does not hear that the splits are read, and stays below its ceiling.
    let chained = chained_to_sources(built.manifest.job, context);
    for operator in built.graph().operators {
        let settings = settings_of(&operator);
        if let Some(ceiling) = settings.get(CEILING).and_then(|ceiling| ceiling.as_text()?.parse().ok()) {
            let reached = scope::least(&built.manifest, &operator.uid, |subtask| subtask.watermark_out);
            measure.is_done &= reached >= EventTime(ceiling) || !chained.contains(&operator.uid);
        }
        let replay = context.registry.source(&operator.kind).and_then(|source| source.replay());
        if let Some(replay) = replay.filter(|_| !settings.contains_key(PAUSED)) {
            let own = replay.progress(&settings, &built.splits(&operator.uid));
            measure.is_done &= own.is_done;
            let (read, total, unit) = (own.read, own.total, own.unit.to_owned());
            measure.progress.push(v1::SourceProgress { operator: operator.uid, read, total, unit });
        }
    }
    measure
}

/// The sources of which the build has read more than the serving run.
pub(super) fn ahead(design: &Design, built: &Stored, context: &CoordinatorContext) -> Vec<String> {
    let sources = design.replayed(&context.registry).unwrap_or_default().into_iter();
    let ahead = sources.filter(|source| {
        let own = built.splits(source.uid.as_str());
        source.served.as_ref().is_some_and(|served| source.replay.is_ahead(&own, served))
    });
    ahead.filter(|_| design.cut.is_none()).map(|source| source.uid.0).collect()
}

/// **Errors**: an appending sink would lack the changes between the cut and a later snapshot.
pub(super) fn check_gap(
    design: &Design,
    built: &Stored,
    context: &CoordinatorContext,
) -> Result<(), Rejection> {
    for source in ahead(design, built, context).into_iter().filter(|_| !design.build.accepts_gap) {
        if let Some(sink) = design.appending(&design.around(&source), &context.registry).first() {
            let reason = format!(
                "the job has stopped before the snapshot of '{source}', so this sink would lack the changes \
                 in between: order it again while the job runs, or when it has failed"
            );
            return Err(vec![about(&sink.uid, reason)].into());
        }
    }
    Ok(())
}

/// The job that gives the keyed sinks of `revision` the rows in `built`.
pub(super) async fn reconciler(
    build: &Build,
    revision: &PreparedJob,
    built: Stored,
    context: &CoordinatorContext,
) -> Result<Helper, Rejection> {
    let part = scope::restricted(&revision.graph, &Uids::from_iter(build.operators.iter().cloned()));
    let graph = reconciling(&part, &revision.plan, &context.registry, &build.order.keep_rows);
    let graph = graph.ok_or_else(|| Rejection::of("the revision has no keyed sink".to_owned()))?;
    helper(graph, &revision.plan, Some(built), context).await
}
