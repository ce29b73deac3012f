//! What a build makes anew, and what it takes from the state that the job has. Every step of a build derives
//! that again from the book and the newest checkpoint.

use std::collections::BTreeMap;

use prost::Message;
use weir_checkpoint::{CheckpointKind, Manifest, layout, read_manifest};
use weir_connector_api::places::DataSet;
use weir_connector_api::replay::{Replay, ReplayRequest, SavedSplit};
use weir_connector_api::{OperatorError, Registry, Split};
use weir_core::error::report;
use weir_core::{EventTime, OperatorUid, Problem, RetryHint, Settings, Value};
use weir_graph::state_change::family_of;
use weir_proto::v1;

use super::scope::{self, Uids, find, settings_of};
use crate::job::master::CoordinatorContext;
use crate::job::submit::{PreparedJob, examine};
use crate::meta::Origin;
use crate::named::stand_ins::{KeyedSink, keyed_sinks};
use crate::named::succession::{Rejection, about, read_state, take_over, with_inherited_parallelism};
use crate::named_book::{Book, Build, BuildKind, Revision};
use crate::splits::positions::splits_in;

/// A checkpoint, and where it lies.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) origin: Origin,
    pub(super) manifest: Manifest,
}

impl Stored {
    pub(super) async fn read(
        path: &str,
        keys: &BTreeMap<String, String>,
        context: &CoordinatorContext,
    ) -> Result<Stored, Rejection> {
        let located = layout::locate(path);
        let read = async {
            let store = context.stores.reopen(&located.store, keys)?;
            let manifest = read_manifest(store.as_ref(), &located.manifest).await?;
            Ok::<_, weir_checkpoint::CheckpointError>((store.url().to_owned(), manifest))
        };
        let (store, manifest) = read.await.map_err(|error| Rejection {
            may_pass: error.retry() != RetryHint::GiveUp,
            ..Rejection::of(format!("'{path}' cannot be read: {} [{}]", report(&error), error.code()))
        })?;
        let origin =
            Origin { store, manifest: located.manifest, leaves_out_unclaimed: true, ..Origin::default() };
        Ok(Stored { origin, manifest })
    }

    pub(super) fn graph(&self) -> v1::JobGraph {
        // A graph that cannot be read is reported with the state.
        v1::JobGraph::decode(self.manifest.graph.clone()).unwrap_or_default()
    }

    pub(super) fn splits(&self, source: &str) -> Vec<SavedSplit> {
        let saved = |state: &weir_checkpoint::SplitState| SavedSplit {
            split: Split {
                index: state.index,
                description: state.description.clone(),
                position: state.position.clone(),
            },
            is_finished: state.is_finished,
        };
        splits_in(&self.manifest, &OperatorUid(source.to_owned())).into_iter().map(saved).collect()
    }

    /// The job of this graph, with the settings that its state needs.
    pub(super) async fn settled(
        &self,
        book: &Book,
        graph: v1::JobGraph,
        context: &CoordinatorContext,
    ) -> Result<PreparedJob, Rejection> {
        // As the revision that has written the job's state, it is neither new nor a rollback.
        let shown = v1::Revision { number: book.state.writer, ..Default::default() };
        let state = (self.origin.clone(), self.manifest.clone());
        Ok(Box::pin(take_over(book, &Revision { shown, ..Revision::default() }, (graph, state), context))
            .await?
            .job)
    }
}

/// A build against one checkpoint of the job.
pub(super) struct Design {
    pub(super) build: Build,
    /// The revision's graph as it is declared.
    pub(super) declared: v1::JobGraph,
    /// The revision, whole and with its real connectors.
    pub(super) job: PreparedJob,
    /// The newest checkpoint of the job, and its graph.
    pub(super) served: Stored,
    pub(super) before: v1::JobGraph,
    /// The cut that a rewind returns to.
    pub(super) cut: Option<Stored>,
    /// The operators of either graph whose state is replaced.
    pub(super) replaced: Uids,
    /// The keyed sinks among them.
    pub(super) keyed: Vec<KeyedSink>,
    /// The sinks that keep their rows by an order, this one or one before it.
    keep_rows: Uids,
}

/// A source that a build reads again.
pub(super) struct Replayed<'d> {
    pub(super) uid: OperatorUid,
    pub(super) replay: &'d dyn Replay,
    pub(super) served: Option<Vec<SavedSplit>>,
    served_settings: Option<BTreeMap<String, Value>>,
    settings: BTreeMap<String, Value>,
    since_unix_us: Option<i64>,
    scratch_name: String,
}

impl<'d> Replayed<'d> {
    /// `None` if its connector cannot do that.
    pub(super) fn new(source: &v1::Operator, build: &Build, registry: &'d Registry) -> Option<Self> {
        Some(Replayed {
            uid: OperatorUid(source.uid.clone()),
            replay: registry.source(&source.kind)?.replay()?,
            served: None,
            served_settings: None,
            settings: settings_of(source),
            since_unix_us: build.order.since_unix_ms.map(|since| since.saturating_mul(1000)),
            scratch_name: format!("weir_rebuild_{:016x}", build.key),
        })
    }

    pub(super) fn request(&self) -> ReplayRequest<'_> {
        ReplayRequest {
            uid: &self.uid,
            settings: &self.settings,
            served: self.served.as_deref(),
            served_settings: self.served_settings.as_ref(),
            since_unix_us: self.since_unix_us,
            scratch_name: &self.scratch_name,
        }
    }

    /// Waits for an answer of its system.
    pub(super) async fn ask<T>(
        &self,
        call: impl Future<Output = Result<T, OperatorError>>,
        context: &CoordinatorContext,
    ) -> Result<T, Rejection> {
        ask(self.uid.as_str(), call, context).await
    }
}

/// Waits for an answer of a connector's system, as long as for a listing of splits.
pub(super) async fn ask<T>(
    uid: &str,
    call: impl Future<Output = Result<T, OperatorError>>,
    context: &CoordinatorContext,
) -> Result<T, Rejection> {
    let (reason, may_pass) = tokio::select! {
        biased;
        answer = call => match answer {
            Ok(answer) => return Ok(answer),
            Err(error) => {
                (format!("{} [{}]", report(&error), error.code), error.retry != RetryHint::GiveUp)
            }
        },
        () = context.clock.sleep(context.listing().timeout) => {
            ("its system does not answer".to_owned(), true)
        }
    };
    Err(Rejection { may_pass, ..vec![about(uid, reason)].into() })
}

/// What a connector reads or writes.
pub(super) fn data_sets(operator: &v1::Operator, registry: &Registry) -> Vec<DataSet> {
    let given = settings_of(operator);
    let settings = Settings::new(&operator.uid, &given);
    let of_source = || registry.source(&operator.kind)?.places(&settings);
    let places = registry.sink(&operator.kind).and_then(|sink| sink.places(&settings)).or_else(of_source);
    places.unwrap_or_default().data_sets
}

/// The uid of the source that a user means by `table`.
///
/// **Errors**: there is none, or there are several.
pub(crate) fn source_named(graph: &v1::JobGraph, table: &str) -> Result<String, Vec<Problem>> {
    let sources = Vec::from_iter(graph.operators.iter().filter(|operator| operator.inputs.is_empty()));
    let is_of_table = |source: &&&v1::Operator| {
        let stem = family_of(&source.uid, &source.kind).and_then(|stem| stem.strip_suffix(&source.kind));
        stem.and_then(|stem| stem.strip_suffix('-')) == Some(table)
    };
    let matches = Vec::from_iter(sources.iter().filter(is_of_table));
    match (sources.iter().find(|source| source.uid == table), matches.as_slice()) {
        (Some(source), _) | (None, &[source]) => Ok(source.uid.clone()),
        _ => {
            let uids = Vec::from_iter(sources.iter().map(|source| source.uid.as_str())).join(", ");
            Err(vec![about("", format!("'{table}' names no single source of the job: name one of {uids}"))])
        }
    }
}

impl Design {
    pub(super) async fn new(
        book: &Book,
        build: &Build,
        declared: v1::JobGraph,
        revision: &Revision,
        context: &CoordinatorContext,
    ) -> Result<Design, Rejection> {
        let declared = with_inherited_parallelism(book, revision, declared, context);
        let going_on = Revision { has_checkpointed: true, ..revision.clone() };
        let Some((origin, manifest)) = read_state(book, &going_on, &declared, context).await? else {
            return Err(Rejection::of(
                "the job has no checkpoint yet: apply the revision as it is".to_owned(),
            ));
        };
        let served = Stored { origin, manifest };
        let cut = match book.cut_at(&build.order.cut) {
            Some(cut) => Some(Stored::read(&cut.path, &cut.checkpoints.store_keys, context).await?),
            None => None,
        };
        let job = match (build.order.kind(), &cut) {
            (BuildKind::Rebuild, _) => Box::pin(examine(declared.clone(), None, context)).await?.0,
            (BuildKind::Reread, _) => served.settled(book, declared.clone(), context).await?,
            (BuildKind::Rewind, Some(cut)) => cut.settled(book, declared.clone(), context).await?,
            (BuildKind::Rewind, None) => {
                return Err(Rejection::of("its cut is not kept any more".to_owned()));
            }
        };
        let is_elsewhere = |stored: &Stored| stored.origin.store != job.store.url();
        if served.manifest.kind == CheckpointKind::Savepoint || cut.iter().chain([&served]).any(is_elsewhere)
        {
            return Err(Rejection::of(
                "the job's state is a savepoint, or lies in another directory than the revision's \
                 checkpoints: let the job take a checkpoint in that directory first"
                    .to_owned(),
            ));
        }
        let keyed = keyed_sinks(&job.plan, &context.registry);
        let before = served.graph();
        let named = if build.order.keep_rows.is_empty() { &book.keep_rows } else { &build.order.keep_rows };
        // The sinks of a build that could not be reconciled are still as they were before it.
        let pending = book.reconciliation().into_iter().flat_map(|pending| &pending.order.keep_rows);
        let keep_rows = named.iter().chain(pending).cloned().collect();
        let build = build.clone();
        let mut design =
            Design { build, declared, job, served, before, cut, replaced: Uids::new(), keyed, keep_rows };
        let components = scope::components(&[&design.before, &design.job.graph]).into_iter();
        let replaced = components.filter(|component| design.replaces(component, &context.registry));
        design.replaced = replaced.flatten().collect();
        design.keyed.retain(|sink| design.replaced.contains(&sink.uid));
        Ok(design)
    }

    fn replaces(&self, component: &Uids, registry: &Registry) -> bool {
        let graph = scope::restricted(&self.job.graph, component);
        match self.build.order.kind() {
            BuildKind::Rewind => true,
            BuildKind::Reread => component.contains(&self.build.order.source),
            BuildKind::Rebuild => {
                // Steps that are all new read their history anyway, and their sinks are to get it.
                let has_past = graph.operators.iter().any(|new| self.predecessor(new, registry).is_some());
                let has_keyed_sink = self.keyed.iter().any(|sink| component.contains(&sink.uid));
                has_past && (has_keyed_sink || scope::horizon(&graph) != Some(0))
            }
        }
    }

    /// The operator of the serving run that has this one's uid, or else its place in an outside system.
    pub(super) fn predecessor(&self, new: &v1::Operator, registry: &Registry) -> Option<&v1::Operator> {
        let mut alike = self.before.operators.iter().filter(|old| old.kind == new.kind);
        alike.clone().find(|old| old.uid == new.uid).or_else(|| {
            let places = data_sets(new, registry);
            alike.find(|old| !places.is_empty() && data_sets(old, registry) == places)
        })
    }

    /// The part of the revision that is made anew.
    pub(super) fn built(&self) -> v1::JobGraph {
        let mut graph = scope::restricted(&self.job.graph, &self.replaced);
        // Rows that are read again have all their columns. A rewind goes back to the rows of its cut.
        if self.cut.is_none() {
            graph.operators.iter_mut().for_each(|operator| operator.padded_columns.clear());
        }
        graph
    }

    /// The sinks of a part of the revision that keep all rows which they get.
    pub(super) fn appending<'g>(&self, part: &'g v1::JobGraph, registry: &Registry) -> Vec<&'g v1::Operator> {
        let appends = |sink: &&v1::Operator| {
            self.keyed.iter().all(|keyed| keyed.uid != sink.uid)
                && registry.sink(&sink.kind).is_some()
                && !data_sets(sink, registry).is_empty()
                && !sink.inputs.iter().all(|input| input.ends_with(".dead_letter"))
        };
        part.operators.iter().filter(appends).collect()
    }

    /// The part of the revision that is connected to this operator.
    pub(super) fn around(&self, uid: &str) -> v1::JobGraph {
        let component = scope::components(&[&self.job.graph]).into_iter().find(|all| all.contains(uid));
        scope::restricted(&self.job.graph, &component.unwrap_or_default())
    }

    /// The sources that the rounds read.
    ///
    /// **Errors**: one problem for each that cannot be read again.
    pub(super) fn replayed<'r>(&self, registry: &'r Registry) -> Result<Vec<Replayed<'r>>, Vec<Problem>> {
        let (mut sources, mut problems) = (Vec::new(), Vec::new());
        let built = self.built();
        for source in built.operators.iter().filter(|operator| operator.inputs.is_empty()) {
            match Replayed::new(source, &self.build, registry) {
                Some(replayed) => {
                    let predecessor = self.predecessor(source, registry);
                    let served = predecessor.map(|old| self.served.splits(&old.uid));
                    let served_settings = predecessor.map(settings_of);
                    sources.push(Replayed { served, served_settings, ..replayed });
                }
                None => {
                    let reason = format!("a {} cannot read its history a second time", source.kind);
                    problems.push(about(&source.uid, reason));
                }
            }
        }
        if problems.is_empty() { Ok(sources) } else { Err(problems) }
    }

    /// As [`Design::replayed`], for the rounds. If records have expired, a source whose part needs only a
    /// bounded history begins with what is left, which the check has found to be enough.
    pub(super) async fn replayed_in_rounds<'r>(
        &self,
        context: &'r CoordinatorContext,
    ) -> Result<Vec<Replayed<'r>>, Rejection> {
        let mut sources = self.replayed(&context.registry)?;
        for source in sources.iter_mut().filter(|source| source.since_unix_us.is_none()) {
            if self.needed_span(&self.around(source.uid.as_str())).is_some() {
                let history = source.ask(source.replay.history(source.request()), context).await?;
                source.since_unix_us = history.expired.map(|_| 0);
            }
        }
        Ok(sources)
    }

    /// How far before its watermark the records lie that a part of the revision needs; `None` if it needs
    /// all.
    pub(super) fn needed_span(&self, part: &v1::JobGraph) -> Option<i64> {
        scope::horizon(part).filter(|_| self.keyed.iter().all(|sink| find(part, &sink.uid).is_none()))
    }

    /// The sink of the serving run that writes to the place of this one.
    pub(super) fn served_sink(&self, new: &v1::Operator, registry: &Registry) -> Option<&v1::Operator> {
        let places = data_sets(new, registry);
        let is_same_place = |old: &&v1::Operator| old.kind == new.kind && data_sets(old, registry) == places;
        self.before.operators.iter().filter(is_same_place).max_by_key(|old| old.uid == new.uid)
    }

    /// The ceiling for the time of a new source: how far the appending sinks that wait for it have had their
    /// results. Below that, old windows would stay open and reach them again. Above it, they would miss some.
    fn ceiling_of_sinks(&self, watermark: &v1::Operator, registry: &Registry) -> Option<EventTime> {
        let graph = &self.job.graph;
        let waits = |sink: &&v1::Operator| {
            scope::awaited_watermarks(graph, sink).iter().any(|awaited| awaited.uid == watermark.uid)
        };
        let reached_by = |sink: &v1::Operator| {
            let awaited = scope::awaited_watermarks(&self.before, self.served_sink(sink, registry)?);
            let reached = |old: &&v1::Operator| {
                scope::effective_watermark(&self.before, &self.served.manifest, &old.uid)
            };
            // The end of the old input says nothing about the time of the new one.
            awaited.iter().map(reached).min().filter(|reached| *reached < EventTime::MAX)
        };
        self.appending(graph, registry).into_iter().filter(waits).filter_map(reached_by).max()
    }

    /// Where this `watermark` stops in a round; `None` if the serving run has none for that time. So the
    /// build fires exactly the windows whose results the appending sinks have had.
    pub(super) fn ceiling(&self, watermark: &v1::Operator, registry: &Registry) -> Option<EventTime> {
        let own = scope::strategy_of(watermark)?;
        let sources = scope::sources_of(&self.job.graph, watermark).into_iter();
        let sources = sources.filter_map(|uid| self.predecessor(find(&self.job.graph, uid)?, registry));
        let sources = Vec::from_iter(sources.map(|old| old.uid.as_str()));
        let of_same_rows = Vec::from_iter(self.before.operators.iter().filter_map(|old| {
            let strategy = scope::strategy_of(old)?;
            let has_same_rows = scope::sources_of(&self.before, old).iter().any(|uid| sources.contains(uid));
            has_same_rows.then_some((old, strategy))
        }));
        if of_same_rows.is_empty() {
            return self.ceiling_of_sinks(watermark, registry);
        }
        let of_same_time = of_same_rows
            .into_iter()
            .filter(|(_, strategy)| (&strategy.column, &strategy.time) == (&own.column, &own.time));
        let (old, strategy) = of_same_time.max_by_key(|(old, _)| old.uid == watermark.uid)?;
        let reached = scope::effective_watermark(&self.before, &self.served.manifest, &old.uid);
        // Where no result can come twice, a longer wait for rows holds from the start.
        let longer_wait = match self.appending(&self.around(&watermark.uid), registry).is_empty() {
            true => (own.max_out_of_orderness - strategy.max_out_of_orderness).max(0),
            false => 0,
        };
        Some(if reached == EventTime::MAX {
            reached
        } else {
            EventTime(reached.0.saturating_sub(longer_wait))
        })
    }

    /// Whether a keyed sink keeps the rows that the build lacks.
    pub(super) fn keeps_rows(&self, sink: &KeyedSink, registry: &Registry) -> bool {
        self.keep_rows.contains(&sink.uid)
            || self.build.order.since_unix_ms.is_some()
            || self.has_new_place(sink, registry)
    }

    /// The job has written nothing to a new place, so whatever is there belongs to others.
    fn has_new_place(&self, sink: &KeyedSink, registry: &Registry) -> bool {
        find(&self.job.graph, &sink.uid).is_some_and(|new| self.served_sink(new, registry).is_none())
    }

    /// The places of a keyed sink, as the book names them.
    pub(super) fn places(&self, sink: &KeyedSink, registry: &Registry) -> Vec<String> {
        let places = find(&self.job.graph, &sink.uid).into_iter().flat_map(|sink| data_sets(sink, registry));
        places.map(|place| format!("{}/{}", place.namespace, place.name)).collect()
    }

    /// The new places whose rows this build leaves, although its user has not said whether later ones should.
    pub(super) fn spared_places(&self, registry: &Registry) -> Vec<String> {
        let is_open = self.cut.is_none() && self.build.order.keep_rows.is_empty();
        let sinks = self.keyed.iter().filter(|sink| is_open && self.has_new_place(sink, registry));
        sinks.flat_map(|sink| self.places(sink, registry)).collect()
    }

    /// Whether the reconciling job writes all rows of this sink, so that its own state is outdated.
    pub(super) fn corrects(&self, sink: &str) -> bool {
        self.keyed.iter().any(|keyed| keyed.uid == sink && (self.cut.is_none() || keyed.is_restatable))
    }
}
