//! Apache Avro. Records are read by the schema that wrote them, into the columns of the job.
//!
//! ```text
//! schema    JSON -> types of a writer
//! resolve   types of a writer + columns of the job -> how to read a record, or why it cannot be read
//! fields    types of a writer -> its fields, by which its versions are compared
//! decode    bytes -> values of columns
//! derive    columns -> the schema that they stand for
//! table     a SQL table -> the schema that it stands for
//! output    which schema a sink writes
//! encode    rows + a schema -> bytes
//! plain     messages without the id of a schema
//! container whole files, which have their schema
//! debezium  changes of databases, which are records within records
//! ```
//! The crate `arrow-avro` works on whole batches: one damaged record, or one row that its schema has no room
//! for, would lose all others.
//!
//! **Source**: <https://avro.apache.org/docs/1.12.0/specification/>

mod container;
mod debezium;
mod decode;
mod derive;
mod encode;
mod fields;
mod output;
mod plain;
mod resolve;
mod schema;
pub(crate) mod table;

use arrow_schema::{Schema, SchemaRef};

pub use container::{Codec, ContainerDecoder, ContainerEncoder, ContainerFrames};
pub use debezium::DebeziumRecords;
pub use derive::schema_of;
pub use encode::AvroEncoder;
pub use output::OutputSchema;
pub use plain::{PlainSchema, is_plain};

use decode::Input;
use resolve::RootPlan;
use schema::AvroSchema;

use crate::column::ColumnBuilder;
use crate::registry::changes::WrittenFields;
use crate::registry::{ColumnPath, ID_BYTES, ReferencedSchema, RegisteredSchema, SchemaKind, WriterFormat};
use crate::rows::ValueFault;

/// Reads Avro records whose schemas are in a registry.
#[derive(Clone, Debug)]
pub struct AvroRecords {
    columns: SchemaRef,
}

impl AvroRecords {
    /// Reads rows with these columns.
    pub fn new(columns: SchemaRef) -> AvroRecords {
        AvroRecords { columns }
    }

    fn columns(&self) -> &Schema {
        &self.columns
    }
}

impl WriterFormat for AvroRecords {
    type Plan = RootPlan;
    const DAMAGED: &'static str = "bad-record-avro";

    fn header_len(_record: &[u8]) -> Option<usize> {
        Some(ID_BYTES)
    }

    fn plan(&self, schema: &RegisteredSchema, _header: &[u8]) -> Result<RootPlan, String> {
        if schema.kind != SchemaKind::Avro {
            return Err("it is no Avro schema: see 'format'".to_owned());
        }
        plan(&schema.text, &schema.references, &self.columns)
    }

    fn missing(plan: &RootPlan) -> &[ColumnPath] {
        &plan.missing
    }

    fn fields(&self, schema: &RegisteredSchema, _plan: &RootPlan) -> Option<WrittenFields> {
        let schema = AvroSchema::parse(&schema.text, &schema.references).ok()?;
        Some(fields::of_root(&schema, self.columns.fields()))
    }

    fn read(plan: &RootPlan, payload: &[u8], columns: &mut [ColumnBuilder]) -> Result<(), ValueFault> {
        let mut input = Input::new(payload);
        plan.read(&mut input, columns)?;
        match input.len() {
            0 => Ok(()),
            left => Err(ValueFault::new(format!("{left} bytes are left after the record"))),
        }
    }
}

/// How to read the records of a writer's schema into the job's columns.
fn plan(text: &str, references: &[ReferencedSchema], columns: &Schema) -> Result<RootPlan, String> {
    RootPlan::new(AvroSchema::parse(text, references)?, columns)
}

#[cfg(test)]
mod output_tests;
#[cfg(test)]
mod tests;
