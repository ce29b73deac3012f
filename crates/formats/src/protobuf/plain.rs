//! Records that are bare messages of one type, as Flink's format `protobuf` has them. Sources of brokers use
//! it.

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use weir_connector_api::{OperatorError, Result};
use weir_core::Settings;

use super::MessageType;
use super::delimited::DAMAGED;
use super::resolve::MessagePlan;
use crate::messages::{LENGTH_BYTES, next_frame};
use crate::registry::MAGIC;
use crate::rows::RowsBuilder;
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition};

/// No field has the number 0. Skipped as an unknown one, the id would leave a row of wrong values.
const HAS_ID: &str =
    "no message begins with a zero; it may be the id of a schema, and need a schema registry";

/// Reads the type of a source with these columns; `None` after recording problems.
pub(crate) fn read_type(settings: &Settings<'_>, columns: &Schema) -> Option<MessageType> {
    let of_type = MessageType::read_for_source(settings)?;
    let mut missing = Vec::new();
    let refusal = of_type.plan(columns, &mut missing).err();
    match refusal.or_else(|| Some(of_type.lacks(&missing.first()?.join(".")))) {
        Some(reason) => {
            settings.problem("message", reason);
            None
        }
        None => Some(of_type),
    }
}

/// A decoder of rows with these columns.
///
/// **Errors**: internal: columns that were not refused.
pub(crate) fn decoder(of_type: &MessageType, columns: SchemaRef) -> Result<Box<dyn Decode>> {
    let plan = of_type.plan(&columns, &mut Vec::new()).map_err(OperatorError::internal)?;
    Ok(Box::new(PlainDecoder { plan, rows: RowsBuilder::new(columns)? }))
}

struct PlainDecoder {
    plan: MessagePlan,
    rows: RowsBuilder,
}

impl Decode for PlainDecoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        while self.rows.len() < rows_max && !self.rows.is_large() && bad.len() < BAD_TEXTS_MAX {
            let Some(record) = next_frame(&block[position.at..]) else { break };
            let len = LENGTH_BYTES + record.len();
            let read = match record.first() {
                Some(&MAGIC) => Err(HAS_ID.to_owned()),
                _ => self.rows.add(record.len(), |columns| self.plan.read(record, columns)),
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
