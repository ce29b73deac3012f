//! The sink `elasticsearch_sink`: its factory, and the publisher of what it writes ahead.

use std::sync::Arc;

use arrow_schema::Schema;
use async_trait::async_trait;
use futures::future::OptionFuture;
use weir_connector_api::connector::{CommitRules, SinkProperties, default_to_at_least_once};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::{DataSet, Destination, Endpoint, Places};
use weir_connector_api::reconcile::KeyedTarget;
use weir_connector_api::{
    CommitContext, Committable, CommittedCut, Result, SettingsMap, Sink, SinkCommitter, SinkContext,
    SinkFactory, SinkWriter,
};
use weir_connector_kit::target_keys;
use weir_core::batch::is_changing;
use weir_core::{Changes, CheckpointId, Settings, SinkInput};

use crate::bulk::Sender;
use crate::options::SINK;
use crate::piece;
use crate::settings::{Layout, SinkSettings};
use crate::writer::Writer;

/// They have no markers, so one without output costs no request.
const SLOTS: u32 = 128;

/// Makes sinks that write to Elasticsearch or OpenSearch.
#[derive(Clone, Copy, Debug, Default)]
pub struct ElasticsearchSink;

pub fn places(settings: &Settings<'_>) -> Option<Places> {
    let SinkSettings { address, index, rejects_index, .. } = SinkSettings::read(settings);
    let first = address.hosts.iter().min().and_then(|host| Endpoint::of_http(host.as_str()));
    let name = index.split_once('{').map_or(index.clone(), |(start, _)| format!("{start}*"));
    let names = [name].into_iter().chain(rejects_index);
    let servers = address.hosts.iter().map(|host| Destination::server(Endpoint::of_http(host.as_str())));
    Some(
        Places::of(names.map(|name| DataSet::at("elasticsearch", first.as_ref(), name)))
            .reaching("hosts", servers),
    )
}

impl SinkFactory for ElasticsearchSink {
    fn kind(&self) -> &'static str {
        SINK.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(SinkSettings::read(settings)))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { markers_expire: true, ..CommitRules::default() }
    }

    fn add_defaults_without_checkpoints(&self, settings: &mut SettingsMap) {
        default_to_at_least_once(settings);
    }
}

#[async_trait]
impl Sink for SinkSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let parallelism_max = self.slots();
        let Layout { index, key, .. } = Layout::read(settings, input);
        if is_changing(input) && index.inputs().any(|column| column.is_none()) {
            let reason = "the input updates its rows, and by the clock an update would miss its document: \
                          name a column of the row";
            settings.problem("index", reason);
        }
        let names = Vec::from_iter(key.iter().map(|at| input.field(*at).name().clone()));
        let is_key =
            |known: &Vec<String>| known.len() == names.len() && known.iter().all(|of| names.contains(of));
        // Only its old values say where a row was.
        let may_move = index.inputs().flatten().any(|column| !key.contains(&column));
        let takes = match Changes::of(input) {
            _ if key.is_empty() => SinkInput::NewRows,
            Changes::Upsert { keys, .. } if !may_move && keys.0.iter().any(is_key) => SinkInput::AnyChanges,
            _ => SinkInput::FullChanges,
        };
        let partition_by = Some(names).filter(|names| !names.is_empty());
        Some(SinkProperties { parallelism_max, takes, partition_by, ..SinkProperties::default() })
    }

    fn slots(&self) -> Option<u32> {
        self.writes_ahead.then_some(SLOTS)
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(division.by_key_groups())
    }

    async fn preflight(self: Box<Self>, input: &Schema) -> Result<Vec<String>> {
        crate::inspect::preflight(*self, input).await
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Writer::open(*self, context).await
    }

    /// With an index by the clock, a row that is written again would be a second document.
    fn keyed_target(&self, given: &SettingsMap, input: &Schema) -> Option<KeyedTarget> {
        let Layout { index, key, .. } = Layout::read(&Settings::new("", given), input);
        let is_keyed = !key.is_empty() && index.inputs().all(|column| column.is_some());
        let key = key.iter().map(|column| input.field(*column).name().clone()).collect();
        is_keyed.then(|| match self.fixed_index() {
            Some(_) => target_keys::target(key, crate::keys::KEYS, given, input),
            None => KeyedTarget { key, reading: Err("its rows choose their indexes".to_owned()) },
        })
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(Publisher { settings: *self, context, sender: None, last: None }))
    }
}

/// Sends all output that is not confirmed, in its order. Doing so again ends in the same documents.
struct Publisher {
    settings: SinkSettings,
    context: CommitContext,
    sender: Option<Sender>,
    /// The cut of its last order.
    last: Option<CheckpointId>,
}

#[async_trait]
impl SinkCommitter for Publisher {
    fn kept_context(&mut self) -> Option<&mut CommitContext> {
        self.sender.as_ref().map(|_| &mut self.context)
    }

    async fn publish(&mut self, cut: &CommittedCut, mut committables: Vec<Committable>) -> Result<()> {
        let CommitContext { incarnation, published, control, memory, clock, .. } = &self.context;
        control.advance()?;
        committables.retain(|output| cut.incarnation != *incarnation || output.checkpoint > *published);
        // A publisher that fails is not kept, so only one that goes on from its own work knows what is new.
        let may_repeat = self.last.replace(cut.checkpoint) != Some(*published);
        for output in committables {
            let sender = match &mut self.sender {
                Some(sender) => sender,
                none => none.insert(Sender::open(self.settings.clone(), Arc::clone(clock)).await?),
            };
            sender.may_repeat = may_repeat;
            let said = |name: &str| output.description.as_map()?.get(name)?.as_text();
            if said("place") == Some(&sender.settings.place()) {
                sender.targets.get_mut().restore(said("pins").unwrap_or_default(), &sender.settings);
            }
            // A trial run from a savepoint must not write to the index of the original job.
            let is_moved = said("index") != Some(&sender.settings.index);
            let moved_to = sender.settings.fixed_index().filter(|_| is_moved).map(piece::quoted);
            if is_moved && moved_to.is_none() {
                control.warn("the output in the savepoint is written to the indexes that it was made for");
            }
            let read = |at: usize| OptionFuture::from(output.pieces.get(at).map(|piece| piece.read()));
            let (mut next, mut at, mut share) = (read(0).await, 0, memory.buffer());
            while let Some(piece) = next.transpose()? {
                share.set(4 * piece.len());
                let mut changes = piece::read(&piece)?;
                if let Some(index) = &moved_to {
                    changes.iter_mut().for_each(|change| change.index = index);
                }
                // The server would be idle while the next piece is read.
                at += 1;
                next = tokio::try_join!(sender.send(changes, control), async { Ok(read(at).await) })?.1;
            }
        }
        let Some(sender) = &mut self.sender else { return Ok(()) };
        sender.settle(control).await
    }
}
