//! Files of Protobuf messages of one type, each after its length as a varint: what Java's `writeDelimitedTo`
//! and Go's `protodelim` write. `file_source` and `file_sink` use it. Such a file does not say what its
//! messages are, so the job does.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use weir_connector_api::{BadRecord, OperatorError, Result};

use super::MessageType;
use super::decode::Input;
use super::encode::{ProtobufEncoder, with_varint_length};
use super::resolve::MessagePlan;
use crate::messages::EncodeMessages;
use crate::rows::RowsBuilder;
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition, Encode};

pub(super) const DAMAGED: &str = "bad-record-protobuf";

/// The first message of some bytes and where it ends; `None` if it is not whole.
fn first_message(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let mut input = Input::new(bytes);
    let len = usize::try_from(input.varint().ok()?).ok()?;
    let start = bytes.len() - input.len();
    Some((bytes[start..].get(..len)?, start + len))
}

/// The end of the last whole message of a block; `None` if there is none.
pub fn last_message_end(block: &[u8]) -> Option<usize> {
    let mut end = 0;
    while let Some((_, len)) = first_message(&block[end..]) {
        end += len;
    }
    (end > 0).then_some(end)
}

/// Decodes the messages of a file.
pub struct DelimitedDecoder {
    plan: MessagePlan,
    rows: RowsBuilder,
}

impl DelimitedDecoder {
    /// A decoder of rows with these columns.
    ///
    /// **Errors**: internal: columns that were not refused.
    pub fn new(of_type: &MessageType, columns: SchemaRef) -> Result<Self> {
        let plan = of_type.plan(&columns, &mut Vec::new()).map_err(OperatorError::internal)?;
        Ok(DelimitedDecoder { plan, rows: RowsBuilder::new(Arc::clone(&columns))? })
    }
}

impl Decode for DelimitedDecoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while position.at < block.len()
            && self.rows.len() < rows_max
            && !self.rows.is_large()
            && bad.len() < BAD_TEXTS_MAX
        {
            let rest = &block[position.at..];
            let (read, len) = match first_message(rest) {
                Some((message, len)) => {
                    (self.rows.add(message.len(), |columns| self.plan.read(message, columns)), len)
                }
                None => (Err("the file ends in the middle of this message".to_owned()), rest.len()),
            };
            if let Err(message) = read {
                bad.push(BadText { code: DAMAGED, message, position: *position, len });
            }
            position.at += len;
            position.lines += 1;
        }
        Ok(())
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn is_large(&self) -> bool {
        self.rows.is_large()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.rows.take()
    }
}

/// Writes rows as the messages of a file.
pub struct DelimitedEncoder {
    encoder: ProtobufEncoder,
    refused: Vec<(usize, BadRecord)>,
}

impl DelimitedEncoder {
    /// An encoder of rows with these columns.
    ///
    /// **Errors**: internal: columns that were not refused.
    pub fn new(of_type: &MessageType, columns: &Schema) -> Result<Self> {
        Ok(DelimitedEncoder { encoder: of_type.encoder(columns)?, refused: Vec::new() })
    }
}

impl Encode for DelimitedEncoder {
    fn header(&mut self, _out: &mut Vec<u8>) {}

    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        let messages = self.encoder.messages(rows)?;
        let (messages, refused) = messages.split(rows, DAMAGED)?;
        messages.into_iter().for_each(|message| with_varint_length(message, out));
        self.refused.extend(refused);
        Ok(())
    }

    fn take_refused(&mut self) -> Vec<(usize, BadRecord)> {
        std::mem::take(&mut self.refused)
    }
}
