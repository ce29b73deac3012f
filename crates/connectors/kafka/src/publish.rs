//! Publishes what a checkpoint has committed: one short transaction per sink slot and checkpoint, with a
//! marker in it that says what was published. Output that takes too long, as under a quota, is divided among
//! several transactions.
//!
//! librdkafka cannot go on with a transaction after a crash, and nobody can tell whether a commit without
//! answer took place. So each publication begins with a new producer. Its first call ends what an older one
//! has left in doubt, and shuts it out. Then the marker says what is missing (`CommitContext::unpublished`).
//!
//! ```text
//! producer   named after the slot (`ids.rs`); a new one for each cut: late requests of the old are refused
//! marker     the committed offset of a group of that name (`marker.rs`)
//! ```
//! Kafka lets the last producer win. So a publisher of an old attempt that wakes up also reads in the marker
//! that a newer one has begun, and stops.
//!
//! A marker lives as long as Kafka keeps the offsets of groups without members (7 days), counted from the
//! last checkpoint. So each checkpoint writes it again, also without output.
//!
//! A slot without output keeps its producer for that, and opens no connection. A late request of
//! such a producer finds no records to publish. It can only bring back an earlier idle marker, which names
//! the same output as the newest.
//!
//! Markers are read, and transactions without records are sent, over connections that slots share
//! (`direct`). If that fails, librdkafka repeats the whole order, as after any other failure.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use weir_connector_api::promotion::{RETIRED, retired};
use weir_connector_api::{CommitContext, Committable, CommittedCut, OperatorError, Result, SinkCommitter};
use weir_core::planted::{self, planted};
use weir_core::{CheckpointId, Incarnation, RetryHint, SubtaskIndex, Value};

use crate::client::{REFUSED, TOPIC, UNREACHABLE};
use crate::direct::{Coordinators, DisputedCoordinator};
use crate::marker::{Marker, MarkerGroup, MarkerPlace, OutputPosition, PublishedPart};
use crate::preflight;
use crate::sender::{Sender, blocking};
use crate::sink_settings::{LostMarker, SinkSettings};
use crate::slot_producer::{SlotProducer, unserved};

/// How often the marker is asked for while brokers start, and the pause between.
const MARKER_TRIES: u32 = 10;
const MARKER_PAUSE: Duration = Duration::from_millis(200);
/// A producer that needs longer to take over may have met a broker that has died. So may a kept
/// reader that needs longer to answer.
const CLIENT_AGE_MAX: Duration = Duration::from_secs(1);
/// Slots that take turns on a direct connection. More would delay the checkpoint.
const SLOTS_PER_CONNECTION: u32 = 4;

/// Publishes through one sink slot.
pub struct KafkaCommitter {
    /// The job and sink that publish.
    pub context: CommitContext,
    /// The settings of the sink.
    pub settings: SinkSettings,
    /// The slot.
    pub slot: SubtaskIndex,
    /// The checkpoint that it has published last, and the client that is left of that.
    pub kept: Option<(CheckpointId, KeptClient)>,
}

/// The one client that a slot keeps from a checkpoint to the next.
pub enum KeptClient {
    /// After a fence, or a cut with output: the reader of the marker if it has needed one, and that marker.
    /// The producer must not see another transaction.
    Reader(Option<MarkerGroup>, Marker),
    /// After a cut without: the producer, which has written nothing but idle markers, and the last of them.
    Renewer(SlotProducer, MarkerPlace, Marker),
}

/// The committer of a sink that sends at once. It only gets output from the time when the sink wrote ahead.
/// That goes through the slots that wrote it: only their markers say what is published already.
pub struct PlainCommitter {
    /// The job and sink that publish.
    pub context: CommitContext,
    /// The settings of the sink.
    pub settings: SinkSettings,
}

#[async_trait]
impl SinkCommitter for PlainCommitter {
    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let mut by_slot: BTreeMap<SubtaskIndex, Vec<Committable>> = BTreeMap::new();
        for committable in committables {
            by_slot.entry(committable.subtask).or_default().push(committable);
        }
        for (slot, output) in by_slot {
            let context = CommitContext { slot: Some(slot), ..self.context.clone() };
            let mut committer = KafkaCommitter { context, settings: self.settings.clone(), slot, kept: None };
            // Nobody else fences for a sink without slots.
            committer.fence().await?;
            committer.publish(cut, output).await?;
        }
        Ok(())
    }
}

/// Field of a committable's description.
const TOPIC_FIELD: &str = "topic";

/// Describes output for a topic.
pub fn description(topic: &str) -> Value {
    Value::from([(TOPIC_FIELD, topic.into())])
}

/// Which producer takes a slot over.
enum Route {
    /// One that writes only markers.
    Direct,
    /// That of librdkafka, perhaps with a reader that is kept.
    Library(Option<MarkerGroup>),
}

/// A sink slot that this attempt has taken over.
struct Slot {
    producer: SlotProducer,
    place: MarkerPlace,
    /// There is none if the marker was read directly.
    reader: Option<MarkerGroup>,
    marker: Option<Marker>,
}

/// Whether an order on the direct route has failed in a way that librdkafka may overcome, or explain.
fn needs_library<T>(direct: &Result<T>) -> bool {
    let unserved = direct.as_ref().err().filter(|error| error.code == UNREACHABLE);
    unserved.inspect(|error| tracing::debug!("librdkafka writes the marker: {}", error.message)).is_some()
}

impl KafkaCommitter {
    /// The name of the slot's producer and group in an incarnation of the job.
    pub fn name(&self, incarnation: Incarnation) -> String {
        self.settings.id_prefixes.of_slot(&self.context, incarnation, self.slot)
    }

    /// Names the slots that share direct connections with this one.
    fn connection_users(&self) -> String {
        format!("{} {} {}", self.context.job, self.context.sink, self.slot.0 / SLOTS_PER_CONNECTION)
    }

    /// Passes on the outcome of a publication. After a failure, coordinators may have moved.
    async fn forget_coordinators_on_error(
        &self,
        published: Result<Option<KeptClient>>,
    ) -> Result<Option<KeptClient>> {
        if published.is_err() {
            let settings = self.settings.clone();
            let users = self.connection_users();
            blocking(move || {
                if let Ok(coordinators) = Coordinators::of(&settings, &users) {
                    coordinators.forget();
                }
                Ok(())
            })
            .await?;
        }
        published
    }

    /// Shuts out every producer of the slot, ends what it has left in doubt, then reads the marker. It can
    /// only be read after that: a transaction in doubt hides it.
    async fn take_over(&self, incarnation: Incarnation, route: Route) -> Result<Slot> {
        self.context.control.advance()?;
        let (settings, name) = (self.settings.clone(), self.name(incarnation));
        let early = match planted(planted::MARKER_BEFORE_FENCE) {
            true => Some(self.read_marker(&name, None).await?.1),
            false => None,
        };
        let producer = match planted(planted::SLOT_NOT_FENCED) {
            true => format!("{name}-{}", self.context.clock.monotonic().as_nanos()),
            false => name.clone(),
        };
        let began = self.context.clock.monotonic();
        let place = MarkerPlace::new(&settings, &name);
        let asked = place.clone();
        let users = self.connection_users();
        let is_direct = matches!(route, Route::Direct);
        let (producer, committed) = blocking(move || {
            let coordinators = Coordinators::of(&settings, &users);
            if is_direct {
                let coordinators = coordinators.map_err(unserved)?;
                let producer = coordinators.take_over(&producer).map_err(unserved)?;
                let committed = producer.committed(&asked);
                return Ok((SlotProducer::Direct(producer), committed));
            }
            let sender = Sender::new(&settings, Some(&producer))?;
            sender.take_over()?;
            let committed = coordinators.and_then(|coordinators| coordinators.committed(&asked));
            Ok((SlotProducer::Library(sender), committed))
        })
        .await?;
        let (reader, marker) = match (committed, route) {
            (Ok(committed), _) => {
                (None, committed.map(|(offset, text)| Marker::of_committed(offset, &text)).transpose()?)
            }
            (Err(reason), Route::Direct) => return Err(unserved(reason)),
            (Err(reason), _) if reason.is::<DisputedCoordinator>() => return Err(unserved(reason)),
            (Err(reason), Route::Library(kept)) => {
                tracing::debug!("librdkafka reads the marker: {reason}");
                let is_quick = self.context.clock.monotonic().saturating_sub(began) < CLIENT_AGE_MAX;
                let (reader, marker) = self.read_marker(&name, kept.filter(|_| is_quick)).await?;
                (Some(reader), marker)
            }
        };
        Ok(Slot { producer, place, reader, marker: early.unwrap_or(marker) })
    }

    /// Asks a `kept` reader briefly. Then each try has a new client, so that none waits for a broker that has
    /// died under the one before.
    async fn read_marker(
        &self,
        name: &str,
        kept: Option<MarkerGroup>,
    ) -> Result<(MarkerGroup, Option<Marker>)> {
        if let Some(group) = kept {
            let asked = group.clone();
            if let Ok(marker) = blocking(move || asked.read(CLIENT_AGE_MAX)).await {
                return Ok((group, marker));
            }
        }
        let mut tries = 0;
        loop {
            self.context.control.advance()?;
            let (settings, name) = (self.settings.clone(), name.to_owned());
            let group = blocking(move || MarkerGroup::open(&settings, &name)).await?;
            let (asked, timeout) = (group.clone(), self.settings.timeout);
            match blocking(move || asked.read(timeout)).await {
                // Brokers that have just started do not know their groups yet.
                Err(error) if tries < MARKER_TRIES && error.retry != RetryHint::GiveUp => {
                    tries += 1;
                    tracing::warn!(tries, "output waits: {}", error.message);
                    blocking(move || {
                        group.pause(MARKER_PAUSE);
                        Ok(())
                    })
                    .await?;
                }
                read => return Ok((group, read?)),
            }
        }
    }

    /// Shuts all attempts out of the slot for good. Returns its last marker.
    pub async fn retire(&self) -> Result<Marker> {
        let slot = self.take_over(self.context.incarnation, Route::Library(None)).await?;
        let topic_id = slot.producer.topic_id().await?;
        let found = slot.marker.filter(|marker| marker.is_of(&topic_id)).unwrap_or_default();
        let marker = Marker { newest: RETIRED, topic_id, ..found };
        self.transaction(&slot.producer, &slot.place, &marker).await?;
        Ok(marker)
    }

    fn check_site(&self, marker: Option<&Marker>) -> Result<()> {
        match marker.is_some_and(|marker| marker.newest == RETIRED) {
            true => Err(retired(&format!("the topic '{}'", self.settings.topic))),
            false => Ok(()),
        }
    }

    /// The producer for the output of a savepoint is that of its old slot. Retiring the own slot does not
    /// shut that one out, so the own marker is read once more.
    async fn producer_for<'s>(&self, own: &'s Slot, old: Option<&'s Slot>) -> Result<&'s SlotProducer> {
        let Some(old) = old else { return Ok(&own.producer) };
        let name = self.name(self.context.incarnation);
        self.check_site(self.read_marker(&name, own.reader.clone()).await?.1.as_ref())?;
        Ok(&old.producer)
    }

    /// Takes the slot of this job over, and checks that nothing is lost.
    async fn begin(&self, route: Route) -> Result<(Slot, Marker)> {
        let mut slot = self.take_over(self.context.incarnation, route).await?;
        if let SlotProducer::Library(sender) = &slot.producer
            && slot.marker.is_none()
            && self.context.published == CheckpointId(0)
        {
            sender.ask_to_create_topic().await?;
        }
        let topic_id = slot.producer.topic_id().await?;
        let is_lost = slot.marker.as_ref().is_some_and(|marker| !marker.is_of(&topic_id));
        if is_lost && slot.marker.take().is_some_and(|marker| marker.cut.is_some()) {
            return Err(self.topic_lost());
        }
        self.check_site(slot.marker.as_ref())?;
        let marker = slot.marker.clone().unwrap_or_default();
        if marker.newest > self.context.token {
            let message = format!("'{}' is written by a newer attempt", self.settings.topic);
            return Err(OperatorError::external("sink-fenced", message));
        }
        // An idle marker may be an earlier one. `publish_each` checks that it lacks no confirmed output.
        if marker.checkpoint < self.context.published && !marker.is_idle() {
            let (published, found) = (self.context.published, marker.checkpoint);
            let message = format!(
                "the consumer group '{}' says {found}, and checkpoint {published} was published",
                self.name(self.context.incarnation)
            );
            return Err(self.marker_lost(&message));
        }
        let checkpoint = marker.checkpoint.max(self.context.published);
        Ok((slot, Marker { newest: self.context.token, checkpoint, topic_id, ..marker }))
    }

    /// As [`KafkaCommitter::begin`], for a slot that was fenced before: it has a marker.
    async fn begin_again(&self, route: Route) -> Result<(Slot, Marker)> {
        let (slot, marker) = self.begin(route).await?;
        if planted(planted::MARKER_NOT_READ) {
            return Ok((slot, Marker { checkpoint: self.context.published, cut: None, ..marker }));
        }
        if slot.marker.is_none() {
            let group = self.name(self.context.incarnation);
            return Err(self.marker_lost(&format!("the consumer group '{group}' was deleted, or the topic")));
        }
        Ok((slot, marker))
    }

    fn marker_lost(&self, what: &str) -> OperatorError {
        let message = format!(
            "the marker of what was published to '{}' is lost: {what}. Nobody can say what is missing",
            self.settings.topic
        );
        OperatorError::external("sink-marker-lost", message).permanent()
    }

    fn topic_lost(&self) -> OperatorError {
        let message = format!(
            "the topic '{}' was deleted, or created again: what was published to it is gone",
            self.settings.topic
        );
        OperatorError::external(TOPIC, message).permanent()
    }

    /// Takes over the slot of the job whose savepoint this one has started from. That job may still be at
    /// work, and publish the same output. So it goes through its slot: whoever comes last shuts the other
    /// out. Returns what is left to publish.
    async fn take_over_old(
        &self,
        (cut, topic_id): (&CommittedCut, &Option<String>),
        left: Vec<Committable>,
    ) -> Result<(Slot, Vec<Committable>)> {
        let mut old = self.take_over(cut.incarnation, Route::Library(None)).await?;
        // A copy on other brokers says nothing.
        old.marker = old.marker.filter(|marker| marker.is_of(topic_id));
        // Markers belong to a topic. A new one gets everything.
        let is_here = |committable: &Committable| {
            let topic = committable.description.as_map().and_then(|map| map.get(TOPIC_FIELD));
            topic.and_then(Value::as_text) == Some(&self.settings.topic)
        };
        if old.marker.is_some() || !left.iter().any(is_here) {
            let marker = old.marker.as_ref().and_then(|marker| marker.cut.as_ref());
            let left = self.context.unpublished(cut, marker, left);
            return Ok((old, left));
        }
        match self.settings.lost_marker {
            LostMarker::Publish => Ok((old, left)),
            LostMarker::Skip => Ok((old, Vec::new())),
            LostMarker::Fail => {
                let cure =
                    "the savepoint is older than Kafka keeps offsets; 'lost_marker' says what to do then";
                Err(self.marker_lost(cure))
            }
        }
    }

    /// Takes the slot over, and names this attempt in its marker. Returns the client to keep.
    async fn fence_by(&self, route: Route) -> Result<KeptClient> {
        let (slot, new) = self.begin(route).await?;
        self.transaction(&slot.producer, &slot.place, &new).await?;
        // Not the producer: a late request could bring back this marker, which need not be an idle one.
        Ok(KeptClient::Reader(slot.reader, new))
    }

    /// Publishes a marker alone.
    async fn transaction(&self, producer: &SlotProducer, place: &MarkerPlace, marker: &Marker) -> Result<()> {
        producer.begin()?;
        self.commit(producer, vec![(place, marker.clone())]).await
    }

    /// Where the unpublished part of one checkpoint's output begins, according to these slots.
    fn start_of(
        &self,
        cut: &CommittedCut,
        output: &[Committable],
        slots: [Option<&Slot>; 2],
    ) -> OutputPosition {
        let is_of_output = |part: &PublishedPart| {
            output.first().is_some_and(|first| first.checkpoint == part.cut.checkpoint)
                && self.context.unpublished(cut, Some(&part.cut), output.to_vec()).is_empty()
        };
        let parts = slots.into_iter().flatten().filter_map(|slot| slot.marker.as_ref()?.part);
        parts.filter(is_of_output).map(|part| part.end).max().unwrap_or_default()
    }

    /// Ends the open transaction with the markers.
    async fn commit(&self, producer: &SlotProducer, markers: Vec<(&MarkerPlace, Marker)>) -> Result<()> {
        for (place, marker) in markers {
            producer.write_marker(place.clone(), marker).await?;
        }
        self.context.control.advance()?;
        producer.commit().await
    }

    /// Publishes a cut, with the client that is kept from the one before, and keeps one for the next.
    async fn publish_cut(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let kept = self.kept.take().filter(|(checkpoint, _)| *checkpoint == self.context.published);
        let next = match kept.map(|(_, client)| client) {
            Some(KeptClient::Reader(reader, marker)) => {
                self.publish_each(cut, committables, (reader, marker.cut)).await?
            }
            Some(KeptClient::Renewer(producer, place, marker))
                if self.is_idle(cut, &committables, &marker) =>
            {
                let marker = Marker { checkpoint: cut.checkpoint, ..marker };
                match self.renew(&producer, &place, &marker).await {
                    Ok(()) => Some(KeptClient::Renewer(producer, place, marker)),
                    Err(error) => {
                        tracing::debug!("the marker is renewed by a new producer: {}", error.message);
                        drop(producer);
                        self.publish_each(cut, committables, (None, marker.cut)).await?
                    }
                }
            }
            Some(KeptClient::Renewer(_, _, marker)) => {
                self.publish_each(cut, committables, (None, marker.cut)).await?
            }
            None => self.publish_each(cut, committables, (None, None)).await?,
        };
        self.kept = next.map(|next| (cut.checkpoint, next));
        Ok(())
    }

    /// Whether a cut follows a marker, and adds no output to it.
    fn is_idle(&self, cut: &CommittedCut, committables: &[Committable], marker: &Marker) -> bool {
        // A cut may repeat output that is published.
        self.context.unpublished(cut, marker.cut.as_ref(), committables.to_vec()).is_empty()
            && cut.incarnation == self.context.incarnation
            && cut.checkpoint > marker.checkpoint
    }

    /// Writes an idle marker with the producer that wrote the one before. It need not read that: whoever has
    /// written another has shut this producer out.
    async fn renew(&self, producer: &SlotProducer, place: &MarkerPlace, marker: &Marker) -> Result<()> {
        self.context.control.advance()?;
        self.transaction(producer, place, marker).await?;
        self.check_topic(producer, marker).await
    }

    /// A commit succeeds also when the topic was deleted meanwhile, and its records are gone.
    async fn check_topic(&self, producer: &SlotProducer, marker: &Marker) -> Result<()> {
        if producer.topic_id().await? == marker.topic_id { Ok(()) } else { Err(self.topic_lost()) }
    }

    /// **Errors**: the marker of the slot is an earlier one, and lacks output that was confirmed.
    fn check_confirmed(
        &self,
        slot: &Slot,
        unpublished: &[Committable],
        written: Option<CommittedCut>,
    ) -> Result<()> {
        let published = self.context.published;
        let Some(marker) = slot.marker.as_ref().filter(|marker| marker.checkpoint < published) else {
            return Ok(());
        };
        let repeated = unpublished.first().map(|first| first.checkpoint).filter(|first| *first <= published);
        let forgotten =
            written.filter(|written| marker.cut != Some(*written)).map(|written| written.checkpoint);
        match repeated.or(forgotten) {
            Some(checkpoint) => Err(self.marker_lost(&format!(
                "the consumer group '{}' lacks checkpoint {checkpoint}, which was published",
                self.name(self.context.incarnation)
            ))),
            None => Ok(()),
        }
    }

    /// As [`KafkaCommitter::publish_by`], on the direct route if there are no records.
    async fn publish_each(
        &self,
        cut: &CommittedCut,
        committables: Vec<Committable>,
        (reader, written): (Option<MarkerGroup>, Option<CommittedCut>),
    ) -> Result<Option<KeptClient>> {
        if committables.is_empty() {
            let direct = self.publish_by(Route::Direct, cut, Vec::new(), written).await;
            if !needs_library(&direct) {
                return self.forget_coordinators_on_error(direct).await;
            }
        }
        let published = self.publish_by(Route::Library(reader), cut, committables, written).await;
        self.forget_coordinators_on_error(published).await
    }

    /// One transaction for each checkpoint: after an outage there can be many, and each must end in time. And
    /// a new producer for each transaction. Brokers take a request for that of the running transaction when
    /// it is of the same producer: an old order to commit, which the network has kept, would publish half.
    /// `written` is the last cut with output that this process knows to be in the marker. Returns the client
    /// to keep.
    async fn publish_by(
        &self,
        mut route: Route,
        cut: &CommittedCut,
        mut left: Vec<Committable>,
        mut written: Option<CommittedCut>,
    ) -> Result<Option<KeptClient>> {
        // A marker says that everything up to a checkpoint is published.
        left.sort_by_key(|committable| committable.checkpoint);
        let mut used = None;
        loop {
            let (own, marker) = match used.take().filter(|_| planted(planted::PRODUCER_REUSED)) {
                Some(used) => used,
                None => self.begin_again(route).await?,
            };
            self.context.check_order(cut, marker.cut.as_ref())?;
            self.context.check_order(cut, marker.part.map(|part| part.cut).as_ref())?;
            left = self.context.unpublished(cut, marker.cut.as_ref(), left);
            self.check_confirmed(&own, &left, written)?;
            let mut old = None;
            if marker.checkpoint == CheckpointId(0) && cut.incarnation != self.context.incarnation {
                let taken = self.take_over_old((cut, &marker.topic_id), left).await?;
                (old, left) = (Some(taken.0), taken.1);
            }
            if marker.checkpoint >= cut.checkpoint && left.is_empty() {
                return Ok(None);
            }
            let oldest = left.first().map_or(cut.checkpoint, |committable| committable.checkpoint);
            let later = left.split_off(left.partition_point(|committable| committable.checkpoint == oldest));
            let output = std::mem::replace(&mut left, later);
            let through = self.producer_for(&own, old.as_ref().filter(|_| !output.is_empty())).await?;
            let from = self.start_of(cut, &output, [Some(&own), old.as_ref()]);
            through.begin()?;
            let time_max = self.settings.sending_time_max;
            let (producer, rest) = through.send_all(&output, from, time_max, &self.context).await?;
            let is_last = left.is_empty() && rest.is_none();
            let done = CommittedCut { checkpoint: if is_last { cut.checkpoint } else { oldest }, ..*cut };
            let part = rest.map(|end| PublishedPart { cut: done, end });
            let keeps_cut = part.is_some() || output.is_empty() && old.is_none();
            let new = Marker {
                checkpoint: if is_last { cut.checkpoint } else { marker.checkpoint },
                cut: if keeps_cut { marker.cut } else { Some(done) },
                part: if output.is_empty() { marker.part } else { part },
                ..marker
            };
            let mut markers = vec![(&own.place, new.clone())];
            // The next job that starts from the same savepoint finds what was published of it.
            if let Some(old) = old.as_ref().filter(|_| !output.is_empty()) {
                let before = old.marker.clone().unwrap_or_default();
                if before.checkpoint < done.checkpoint {
                    let mut moved = Marker { topic_id: new.topic_id.clone(), part, ..before };
                    if part.is_none() {
                        moved.checkpoint = done.checkpoint;
                        moved.cut = Some(done);
                    }
                    markers.push((&old.place, moved));
                }
            }
            self.commit(&producer, markers).await?;
            if is_last {
                self.check_topic(&producer, &new).await?;
            }
            // The producer of the old slot has not shut out a late fence of the own one, which would set the
            // marker back. Another turn does, and mends the marker if that has happened.
            let is_through_old = old.is_some() && !output.is_empty();
            if is_last && !is_through_old {
                return Ok(Some(match output.is_empty() && new.is_idle() {
                    true => KeptClient::Renewer(own.producer, own.place, new),
                    false => KeptClient::Reader(own.reader, new),
                }));
            }
            if part.is_some() {
                left.splice(0..0, output);
            }
            route = Route::Library(own.reader.clone());
            written = new.cut;
            used = Some((own, new));
        }
    }
}

#[async_trait]
impl SinkCommitter for KafkaCommitter {
    fn kept_context(&mut self) -> Option<&mut CommitContext> {
        self.kept.is_some().then_some(&mut self.context)
    }

    async fn fence(&mut self) -> Result<()> {
        let mut fenced = self.fence_by(Route::Direct).await;
        if needs_library(&fenced) {
            fenced = self.fence_by(Route::Library(None)).await;
        }
        self.kept = Some((self.context.published, fenced?));
        Ok(())
    }

    /// The settings of the topic are asked for only after a refusal.
    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let mut refusal = match self.publish_cut(cut, committables.clone()).await {
            Err(error) if error.code == REFUSED && error.retry == RetryHint::GiveUp => error,
            published => return published,
        };
        let Some(limits) = preflight::answered_limits(&self.settings).await else {
            refusal.retry = RetryHint::RestartFromCheckpoint;
            return Err(refusal);
        };
        if !self.settings.shrink_to(&limits) {
            return Err(refusal);
        }
        let (topic, fits) = (&self.settings.topic, limits.record_bytes_max);
        tracing::warn!(
            "'{topic}' takes less than it did (max.message.bytes), so output is sent again in smaller \
             batches; keep max_record_bytes, and batch.size if it is set, at {fits} or less"
        );
        self.publish_cut(cut, committables).await
    }
}
