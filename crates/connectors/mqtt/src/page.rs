//! Messages that have come together, as a decoder takes them and as rows and dead letters name them (pure).

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use weir_connector_api::equal_items::EqualItems;
use weir_connector_api::{BadRecord, Result};
use weir_core::{Provenance, ProvenanceBuilder, SourceRecord};
use weir_formats::messages::{Framing, frame};
use weir_formats::{BadText, Decode, DecodePosition};

use crate::BAD_RECORD;
use crate::wire::{MESSAGE_BYTES_MAX, Message};

/// The most bytes that the copies of a topic may have, one for each item of an array.
const TOPIC_COPIES_BYTES_MAX: usize = 256 << 20;

/// Whether a message is an array that exceeds that limit. Every object in it counts as an item.
fn repeats_topic_too_often(message: &Message) -> bool {
    let is_too_often = |count: usize| count.saturating_mul(message.topic.len()) > TOPIC_COPIES_BYTES_MAX;
    is_too_often(message.payload.len())
        && message.payload.trim_ascii_start().starts_with(b"[")
        && is_too_often(message.payload.iter().filter(|byte| **byte == b'{').count())
}

/// What a row was made of.
#[derive(Clone)]
pub struct RowOrigin {
    message: usize,
    /// In its payload: all of it, or an item of its array.
    text: Range<usize>,
}

pub struct Page {
    pub messages: Vec<Message>,
    /// Their payloads.
    pub block: Vec<u8>,
    /// Where each is in the block; empty for blank JSON.
    places: Vec<Range<usize>>,
    pub first_number: i64,
}

impl Page {
    pub fn new(messages: Vec<Message>, framing: Framing, first_number: i64) -> Page {
        let mut block = Vec::with_capacity(messages.iter().map(|message| message.payload.len() + 4).sum());
        let place = |message: &Message| {
            let start = block.len();
            if message.excess_length.is_none() {
                frame(&message.payload, framing, &mut block);
            }
            start..block.len()
        };
        let places = messages.iter().map(place).collect();
        Page { messages, block, places, first_number }
    }

    pub fn topic(&self, index: usize) -> &str {
        std::str::from_utf8(&self.messages[index].topic).unwrap_or_default()
    }

    /// Adds the rows of a message to the decoder, and their origins to those of its rows. Returns the faults.
    pub fn decode(
        &self,
        index: usize,
        decoder: &mut dyn Decode,
        origins: &mut Vec<RowOrigin>,
    ) -> Result<Vec<BadRecord>> {
        let place = &self.places[index];
        if let Some(length) = self.messages[index].excess_length {
            let reason = format!("the message has {length} bytes; the limit is {MESSAGE_BYTES_MAX}");
            return Ok(vec![BadRecord { original: None, ..self.refused(index, reason) }]);
        } else if place.is_empty() {
            return Ok(vec![self.refused(index, "the message is empty".to_owned())]);
        } else if repeats_topic_too_often(&self.messages[index]) {
            let reason =
                format!("the array's objects times the topic's bytes exceed {TOPIC_COPIES_BYTES_MAX}");
            return Ok(vec![self.refused(index, reason)]);
        }
        let (mut at, mut faults) = (DecodePosition { at: place.start, lines: 0 }, Vec::new());
        decoder.decode(&self.block[..place.end], &mut at, usize::MAX, &mut faults)?;
        let array = decoder.arrays().first();
        let origin = |in_block: &Range<usize>| match array {
            Some(_) => {
                RowOrigin { message: index, text: in_block.start - place.start..in_block.end - place.start }
            }
            None => self.whole(index),
        };
        origins.extend(array.into_iter().flat_map(|array| &array.rows).map(origin));
        origins.resize(decoder.rows(), self.whole(index));
        let bad_record = |fault: BadText| {
            let in_block = fault.position.at..fault.position.at + fault.len;
            self.bad_record(&origin(&in_block), (fault.code, fault.message))
        };
        Ok(faults.into_iter().map(bad_record).collect())
    }

    /// The dead letter of a message that reaches no decoder.
    fn refused(&self, index: usize, reason: String) -> BadRecord {
        self.bad_record(&self.whole(index), (BAD_RECORD, reason))
    }

    fn whole(&self, index: usize) -> RowOrigin {
        RowOrigin { message: index, text: 0..self.messages[index].payload.len() }
    }

    fn record(&self, origin: &RowOrigin) -> SourceRecord<'_> {
        SourceRecord {
            source: self.topic(origin.message),
            position: self.first_number + origin.message as i64,
            original: Some(&self.messages[origin.message].payload[origin.text.clone()]),
        }
    }

    fn bad_record(&self, origin: &RowOrigin, fault: (&'static str, String)) -> BadRecord {
        let SourceRecord { source, position, original } = self.record(origin);
        let (source, position) = (Some(source.to_owned()), Some(position));
        BadRecord { source, position, ..BadRecord::of_row(fault, original, None) }
    }

    pub fn provenance(&self, origins: &[RowOrigin]) -> Provenance {
        let bytes = origins.iter().map(|origin| origin.text.len()).sum();
        let mut records = ProvenanceBuilder::with_capacity(origins.len(), bytes);
        let mut items = EqualItems::default();
        origins.iter().for_each(|origin| items.push(&mut records, self.record(origin), origin.text.start));
        records.finish()
    }

    pub fn with_topics(
        &self,
        rows: &RecordBatch,
        origins: &[RowOrigin],
        schema: &SchemaRef,
    ) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        columns.resize_with(schema.fields().len(), || {
            Arc::new(StringArray::from_iter_values(origins.iter().map(|origin| self.topic(origin.message))))
        });
        Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
    }
}
