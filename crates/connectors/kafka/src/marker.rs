//! Markers: what was published through a sink slot. A marker is the committed offset of a consumer group that
//! has no members, and is written in the transaction of the output. `publish` reads and writes them.
//!
//! ```text
//! offset   of the topic's first partition: the last checkpoint, with or without output
//! text     weir-kafka 1 <newest attempt> <id of the topic> [<last cut with output>]
//!          weir-kafka 2 <newest attempt> <id of the topic> <cut> <piece> <offset> [<last cut with output>]
//! ```
//! The text is a format that outlives the program. Version 2 is written only while a checkpoint is published
//! in part: a release that cannot read it must stop, or it would send that part again.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_connector_api::{CommittedCut, OperatorError, Result};
use weir_core::planted::{self, planted};
use weir_core::{AttemptNumber, CheckpointId, FencingToken, Incarnation};

use crate::client::{EndsElsewhere, Logged, explained, failed};
use crate::sender::Sender;
use crate::sink_settings::SinkSettings;

/// What a marker begins with: format and version.
const MAGIC: &str = "weir-kafka 1";
const MAGIC_WITH_PART: &str = "weir-kafka 2";
/// Stands for the id of a topic where brokers have none.
const NO_ID: &str = "-";

/// What was published through a slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Marker {
    /// The newest attempt that has taken the slot over.
    pub newest: FencingToken,
    /// The last checkpoint, with or without output; 0 for nothing.
    pub checkpoint: CheckpointId,
    /// The last cut with output.
    pub cut: Option<CommittedCut>,
    /// The id of the topic, where the brokers have one.
    pub topic_id: Option<String>,
    /// What is published of the next checkpoint with output.
    pub part: Option<PublishedPart>,
}

/// A place in the output that a slot has of one checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct OutputPosition {
    /// Which piece, from 0.
    pub piece: usize,
    /// Where a record of that piece begins, or 0. **Units**: bytes.
    pub offset: usize,
}

/// The first part of output that is too large for one transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishedPart {
    /// Names the output, with the checkpoint that it was prepared for.
    pub cut: CommittedCut,
    /// Where the rest begins.
    pub end: OutputPosition,
}

fn token_text(token: FencingToken) -> String {
    format!("{} {}", token.term, token.attempt)
}

fn cut_text(cut: CommittedCut) -> String {
    format!("{} {} {}", cut.incarnation, token_text(cut.attempt), cut.checkpoint)
}

fn read_token(term: &str, attempt: &str) -> Option<FencingToken> {
    Some(FencingToken { term: term.parse().ok()?, attempt: AttemptNumber(attempt.parse().ok()?) })
}

fn read_cut(words: &[&str]) -> Option<CommittedCut> {
    let [incarnation, term, attempt, checkpoint] = words else { return None };
    Some(CommittedCut {
        incarnation: Incarnation::from_str(incarnation).ok()?,
        attempt: read_token(term, attempt)?,
        checkpoint: CheckpointId(checkpoint.parse().ok()?),
    })
}

impl Marker {
    /// Whether it is of the topic with this id. It is not, when the topic was created again, or when a tool
    /// has copied the marker to other brokers.
    pub fn is_of(&self, topic_id: &Option<String>) -> bool {
        self.topic_id.is_none() || self.topic_id == *topic_id
    }

    /// Whether the last checkpoint that it knows had no output.
    pub fn is_idle(&self) -> bool {
        self.checkpoint > self.cut.map_or(CheckpointId(0), |cut| cut.checkpoint)
    }

    /// What is committed with its offset.
    pub fn text(&self) -> String {
        let magic = if self.part.is_some() { MAGIC_WITH_PART } else { MAGIC };
        let mut text =
            format!("{magic} {} {}", token_text(self.newest), self.topic_id.as_deref().unwrap_or(NO_ID));
        if let Some(PublishedPart { cut, end }) = self.part {
            text += &format!(" {} {} {}", cut_text(cut), end.piece, end.offset);
        }
        if let Some(cut) = self.cut {
            text += &format!(" {}", cut_text(cut));
        }
        text
    }

    /// The marker that a group has committed.
    ///
    /// **Errors**: permanent, if someone else has written to the group.
    pub fn of_committed(offset: i64, text: &str) -> Result<Marker> {
        Marker::read(CheckpointId(offset.cast_unsigned()), text).ok_or_else(|| {
            let message = format!("someone else has written the marker '{text}'");
            OperatorError::external("sink-marker-lost", message).permanent()
        })
    }

    /// `None` for a text that is no marker.
    pub fn read(checkpoint: CheckpointId, text: &str) -> Option<Marker> {
        let with_part = text.strip_prefix(MAGIC_WITH_PART);
        let words: Vec<&str> = with_part.or(text.strip_prefix(MAGIC))?.split_whitespace().collect();
        let ([term, attempt, topic_id], mut rest) = words.split_first_chunk()?;
        let mut part = None;
        if with_part.is_some() {
            let [cut @ .., piece, offset] = rest.split_off(..6)? else { return None };
            let end = OutputPosition { piece: piece.parse().ok()?, offset: offset.parse().ok()? };
            part = Some(PublishedPart { cut: read_cut(cut)?, end });
        }
        let cut = if rest.is_empty() { None } else { Some(read_cut(rest)?) };
        let topic_id = Some((*topic_id).to_owned()).filter(|id| id != NO_ID);
        Some(Marker { newest: read_token(term, attempt)?, checkpoint, cut, topic_id, part })
    }
}

/// Reads the marker of a slot with librdkafka; cheap to clone.
#[derive(Clone)]
pub struct MarkerGroup {
    consumer: Arc<EndsElsewhere<Arc<BaseConsumer<Logged>>>>,
    place: MarkerPlace,
}

/// Where the marker of a slot is.
#[derive(Clone)]
pub struct MarkerPlace {
    /// The name of its consumer group.
    pub group: String,
    topic: String,
}

impl MarkerGroup {
    /// Connects. Nobody becomes a member of the group. Blocks its thread.
    ///
    /// **Errors**: a secret is missing, or librdkafka refuses a property.
    pub fn open(settings: &SinkSettings, name: &str) -> Result<MarkerGroup> {
        let isolation =
            if planted(planted::MARKER_BEFORE_FENCE) { "read_uncommitted" } else { "read_committed" };
        let owned = [
            ("group.id", name),
            ("enable.auto.commit", "false"),
            // Waits until a transaction with a newer marker has ended.
            ("isolation.level", isolation),
        ];
        let consumer = settings.connection.consumer(&[], &owned)?;
        let place = MarkerPlace::new(settings, name);
        Ok(MarkerGroup { consumer: Arc::new(EndsElsewhere::new(consumer)), place })
    }

    /// The marker; `None` if there is none. Blocks its thread.
    ///
    /// **Errors**: the brokers do not answer; permanent, if someone else has written to the group.
    pub fn read(&self, timeout: Duration) -> Result<Option<Marker>> {
        // Nobody else polls a reader that is kept.
        self.consumer.context().serve(self.consumer.client(), || drop(self.consumer.poll(Duration::ZERO)));
        let mut wanted = TopicPartitionList::new();
        wanted.add_partition(&self.place.topic, 0);
        let found = self.consumer.committed_offsets(wanted, timeout);
        let found = found.map_err(|error| self.unreadable(error))?;
        let elements = found.elements();
        let Some(element) = elements.first() else {
            return Ok(None);
        };
        // Only a missing offset without an error means that there is no marker.
        element.error().map_err(|error| self.unreadable(error))?;
        let Offset::Offset(checkpoint) = element.offset() else {
            return Ok(None);
        };
        Marker::of_committed(checkpoint, element.metadata()).map(Some)
    }

    /// A broker that holds the marker back says why only to librdkafka, which asks again until its time is
    /// over. Ending that transaction from here would be a guess about whether it was committed.
    fn unreadable(&self, error: KafkaError) -> OperatorError {
        let is_held_back = error.rdkafka_error_code() == Some(RDKafkaErrorCode::OperationTimedOut);
        let mut error = explained(&self.consumer, "read a marker", error);
        if is_held_back {
            error.message += &format!(
                "; if the brokers answer otherwise, the one that coordinates the consumer group '{}' holds \
                 it back: restart that broker (docs/operating/runbooks/kafka.md, \
                 \"A marker cannot be read\")",
                self.place.group
            );
        }
        error
    }

    /// Waits until a broker answers for the group, or the group is refused, for about `time_max` at most.
    /// Blocks its thread.
    pub fn wait_for_broker(&self, time_max: Duration) {
        let is_refusal = |error: KafkaError| {
            error.rdkafka_error_code() == Some(RDKafkaErrorCode::GroupAuthorizationFailed)
        };
        for _ in 0..time_max.as_secs() {
            let mut wanted = TopicPartitionList::new();
            wanted.add_partition(&self.place.topic, 0);
            let Err(error) = self.consumer.committed_offsets(wanted, Duration::from_secs(1)) else { return };
            // A refusal of the search for that broker comes only as an event.
            let event = self.consumer.poll(Duration::from_millis(50));
            if is_refusal(error) || event.and_then(|event| event.err()).is_some_and(is_refusal) {
                return;
            }
        }
    }

    /// Waits before the brokers are asked again. Blocks its thread.
    pub fn pause(&self, pause: Duration) {
        let _ = self.consumer.poll(pause);
    }
}

impl MarkerPlace {
    /// That in the group with this name.
    pub fn new(settings: &SinkSettings, group: &str) -> MarkerPlace {
        MarkerPlace { group: group.to_owned(), topic: settings.topic.clone() }
    }

    /// Adds a marker to the transaction of a producer. Blocks its thread.
    ///
    /// **Errors**: the brokers do not answer; the producer was shut out.
    pub fn write(&self, sender: &Sender, marker: &Marker) -> Result<()> {
        let mut offsets = TopicPartitionList::new();
        let offset = Offset::Offset(marker.checkpoint.0.cast_signed());
        let added = offsets.add_partition_offset(&self.topic, 0, offset);
        added.map_err(|error: KafkaError| failed("write a marker", error))?;
        offsets.elements().iter_mut().for_each(|element| element.set_metadata(marker.text()));
        sender.send_offsets(&offsets, &self.group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Markers outlive the program that wrote them.
    #[test]
    fn golden_texts() {
        let token = |term, attempt| FencingToken { term, attempt: AttemptNumber(attempt) };
        let cut = CommittedCut {
            incarnation: Incarnation(0xab),
            attempt: token(3, 2),
            checkpoint: CheckpointId(17),
        };
        let (checkpoint, topic_id) = (CheckpointId(19), Some("0f".to_owned()));
        let whole = Marker { newest: token(4, 5), checkpoint, cut: Some(cut), topic_id, part: None };
        let bare = Marker { cut: None, topic_id: None, ..whole.clone() };
        let part = Some(PublishedPart { cut, end: OutputPosition { piece: 6, offset: 70 } });
        for (marker, text) in [
            (
                Marker { part, ..bare.clone() },
                "weir-kafka 2 4 5 - 000000000000000000000000000000ab 3 2 17 6 70",
            ),
            (
                Marker { part, ..whole.clone() },
                "weir-kafka 2 4 5 0f 000000000000000000000000000000ab 3 2 17 6 70 \
                 000000000000000000000000000000ab 3 2 17",
            ),
            (whole, "weir-kafka 1 4 5 0f 000000000000000000000000000000ab 3 2 17"),
            (bare, "weir-kafka 1 4 5 -"),
        ] {
            assert_eq!(marker.text(), text);
            assert_eq!(Marker::read(checkpoint, text), Some(marker));
        }
        for wrong in
            ["", "weir-kafka 2 4 5 -", "weir-kafka 1 x 1 -", "weir-kafka 1 4", "weir-kafka 1 4 5 - 1"]
        {
            assert_eq!(Marker::read(checkpoint, wrong), None, "{wrong}");
        }
    }
}
