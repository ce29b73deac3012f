//! Messages that are bare Avro records, without a registry. They say nothing of their schema, and other types
//! or another order give other values. So the job has to give the schema, in both directions.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use weir_connector_api::{OperatorError, Result};
use weir_core::Settings;

use super::AvroRecords;
use super::output::{AVRO_SCHEMA, read_schema};
use super::resolve::RootPlan;
use crate::messages::{LENGTH_BYTES, next_frame};
use crate::registry::{MAGIC, WriterFormat};
use crate::rows::RowsBuilder;
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition};

/// Whether messages with these settings are bare. Those with neither setting are told that they need a
/// registry, as most do.
pub fn is_plain(settings: &Settings<'_>) -> bool {
    settings.has(AVRO_SCHEMA) && !settings.has("schema_registry")
}

/// The schema that wrote bare records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainSchema(String);

impl PlainSchema {
    /// Reads `avro_schema` of a source with these columns; `None` after recording problems.
    pub fn read(settings: &Settings<'_>, columns: &Schema) -> Option<PlainSchema> {
        let schema = PlainSchema(read_schema(settings)?);
        schema.plan(columns).map_err(|reason| settings.problem(AVRO_SCHEMA, reason)).ok()?;
        Some(schema)
    }

    /// A decoder of rows with these columns.
    ///
    /// **Errors**: internal: columns that were not refused.
    pub fn decoder(&self, columns: SchemaRef) -> Result<Box<dyn Decode>> {
        let plan = self.plan(&columns).map_err(OperatorError::internal)?;
        Ok(Box::new(PlainDecoder { plan, rows: RowsBuilder::new(Arc::clone(&columns))? }))
    }

    /// Unlike a registry's, this schema never changes: a column without a field is a mistake.
    fn plan(&self, columns: &Schema) -> Result<RootPlan, String> {
        let plan = super::plan(&self.0, &[], columns)?;
        match plan.missing.first() {
            Some(path) => Err(format!("it has no field '{}'", path.join("."))),
            None => Ok(plan),
        }
    }
}

struct PlainDecoder {
    plan: RootPlan,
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
            let read = self.rows.add(record.len(), |columns| AvroRecords::read(&self.plan, record, columns));
            if let Err(mut message) = read {
                if record.starts_with(&[MAGIC, 0]) {
                    message += "; it may begin with the id of a schema, and need a schema registry";
                }
                bad.push(BadText { code: AvroRecords::DAMAGED, message, position: *position, len });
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
