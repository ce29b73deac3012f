//! Retires a run of the primary site: the marker of each slot gets a newest attempt that no attempt passes.
//! A producer's epoch would not do, since the next init wins it back.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use weir_connector_api::Result;
use weir_connector_api::promotion::{Effect, LastOutput, Outlook, PrimarySink, Step};
use weir_core::{CheckpointId, RetryHint, SubtaskIndex};

use crate::groups::GroupReader;
use crate::marker::Marker;
use crate::native::Unstable;
use crate::partitions::topic_ids;
use crate::publish::KafkaCommitter;
use crate::sender::blocking;
use crate::sink_settings::{Delivery, SinkSettings};

const SLOTS_AT_ONCE: usize = 8;
/// A primary that still runs takes the producer back at each checkpoint.
const TRIES_MAX: u32 = 10;
/// Brokers confirm a commit before they show its marker. A preview waits so often for that, with such pauses.
const SETTLE_TRIES: u32 = 40;
const SETTLE_PAUSE: Duration = Duration::from_millis(50);

/// See [`weir_connector_api::Sink::retire`].
pub async fn retire(settings: SinkSettings, primary: &PrimarySink, step: Step) -> Result<Outlook> {
    if settings.delivery == Delivery::AtLeastOnce {
        return Ok(primary.unmarked());
    }
    let slots = Vec::from_iter((0..settings.slots).map(|slot| KafkaCommitter {
        context: primary.slot(slot),
        settings: settings.clone(),
        slot: SubtaskIndex(slot),
        kept: None,
    }));
    let names = Vec::from_iter(slots.iter().map(|slot| slot.name(primary.context.incarnation)));
    let target = format!("the topic '{}'", settings.topic);
    let mut markers = blocking(move || peek(&settings, &names)).await?;
    // A run with a checkpoint has had markers, and fails without them.
    if primary.copy.is_some() && markers.iter().all(Option::is_none) {
        return Ok(primary.behind(&target));
    }
    if step == Step::Fence {
        let fences = Vec::from_iter(slots.into_iter().map(fence));
        markers = stream::iter(fences).buffered(SLOTS_AT_ONCE).map_ok(Some).try_collect().await?;
    }
    let markers = Vec::from_iter(markers.into_iter().map(Option::unwrap_or_default));
    for marker in markers.iter().filter(|marker| marker.checkpoint < primary.context.published) {
        // A late request can bring back an idle marker, but none from before the last output.
        if !marker.is_idle() || primary.may_lack(|_| Ok(marker.checkpoint))? {
            return Ok(primary.behind(&target));
        }
    }
    if primary.last_output != LastOutput::Never && markers.iter().any(|marker| marker.topic_id.is_none()) {
        let text =
            format!("{target} has no id at these brokers, so it cannot be told from a mirror that lags");
        return Ok(Outlook::new(Effect::MayLack, text));
    }
    let last = markers
        .iter()
        .map(|marker| primary.checkpoint_of(marker.part.map(|part| part.cut).or(marker.cut)))
        .max();
    Ok(primary.published_until(last.unwrap_or_default(), &target))
}

async fn fence(slot: KafkaCommitter) -> Result<Marker> {
    for _ in 1..TRIES_MAX {
        match slot.retire().await {
            Err(error) if error.retry != RetryHint::GiveUp => tracing::debug!("fencing again: {error}"),
            fenced => return fenced,
        }
    }
    slot.retire().await
}

/// The markers of this very topic. It does not wait for a transaction that a dead primary has left open.
fn peek(settings: &SinkSettings, groups: &[String]) -> Result<Vec<Option<Marker>>> {
    settings.connection.check_names()?;
    // Without a group of its own, librdkafka crashes when it hears that a coordinator has moved.
    let group = groups.first().map_or("weir-txn", String::as_str);
    let owned = [("group.id", group), ("enable.auto.commit", "false")];
    let mut reader = GroupReader::new(|| settings.connection.consumer(&[], &owned), settings.timeout)?;
    let topic_id = topic_ids(&reader.client, &[(settings.topic.clone(), 0)])?.remove(&settings.topic);
    let mut tries = 0..SETTLE_TRIES;
    let purpose = "read a marker";
    let read = |group: &String| {
        while reader.offsets(group, Unstable::Marked, purpose)?.iter().any(|offset| offset.is_unstable)
            && tries.next().is_some()
        {
            _ = reader.client.poll(SETTLE_PAUSE);
        }
        let offsets = reader.offsets(group, Unstable::AsBefore, purpose)?;
        let found = offsets.iter().find(|found| found.topic == settings.topic && found.offset >= 0);
        let marker = found.and_then(|of| Marker::read(CheckpointId(of.offset.cast_unsigned()), &of.text));
        Ok(marker.filter(|marker| marker.is_of(&topic_id)))
    };
    groups.iter().map(read).collect()
}
