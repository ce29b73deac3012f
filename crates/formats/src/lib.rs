//! Record formats: they decode bytes into rows and encode rows as bytes. Connectors (`files`) use them. A
//! format must not know other formats, nor where the bytes come from. All share the column builders in
//! `column.rs`, and the text of single values, which is in `weir-connector-api` because bad records need it
//! too.

#[cfg(feature = "schemas")]
pub mod avro;
pub mod changes;
pub mod column;
pub mod convert;
pub mod csv;
mod infer;
pub mod json;
pub mod messages;
pub mod names;
pub mod notation;
pub mod options;
pub mod parquet;
#[cfg(all(test, feature = "schemas"))]
mod peers;
#[cfg(feature = "schemas")]
pub mod protobuf;
pub mod raw;
#[cfg(feature = "schemas")]
pub mod registry;
pub mod rows;
pub mod schema;
pub mod spelling;
pub mod table;
pub mod text_columns;
pub mod values;
mod variety;
pub mod zones;

use std::collections::BTreeMap;
use std::ops::Range;

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Schema};
use async_trait::async_trait;
pub use weir_connector_api::text;
use weir_connector_api::{BadRecord, Result, Stall};

/// For subjects of a schema registry, the versions that a job was written for. Names may have a `*`.
pub type SchemaVersions = BTreeMap<String, i64>;

/// The position of a decoder in a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DecodePosition {
    /// Offset in the block.
    pub at: usize,
    /// Number of lines before `at` in the split.
    pub lines: u64,
}

/// Text that is not a record of the schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadText {
    /// Page in `docs/errors`.
    pub code: &'static str,
    /// What is wrong, for a person.
    pub message: String,
    /// Where it starts.
    pub position: DecodePosition,
    /// Its length in bytes.
    pub len: usize,
}

/// A record that is an array of JSON. Each of its items is a row, or a [`BadText`] that begins within it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedArray {
    /// Where it is in the block.
    pub place: Range<usize>,
    /// Where the items are in the block that became rows.
    pub rows: Vec<Range<usize>>,
}

/// Decodes records from blocks of text into rows of one schema. Records that are no text come in frames; see
/// [`messages::Framing`].
#[async_trait]
pub trait Decode: Send {
    /// Gets what the records of a block need before they can be decoded, like the schemas of their writers.
    /// Waits as long as that takes.
    ///
    /// **Cancel safety**: the next call goes on where a dropped one was.
    async fn prepare(&mut self, _block: &[u8]) -> Result<()> {
        Ok(())
    }

    /// Tells it, before the first block, which versions of its writers' schemas the job was submitted with.
    /// It keeps what it was told before: a split that an older Weir has found has none.
    fn set_schema_versions(&mut self, _versions: SchemaVersions) {}

    /// What the decoder sets while [`Decode::prepare`] waits.
    fn stall(&self) -> Stall {
        Stall::default()
    }

    /// Decodes whole records of `block`, starting at `position`. Stops when `rows_max` rows are buffered, the
    /// block ends, the buffered rows are large, or [`BAD_TEXTS_MAX`] records are bad. A block ends at the end
    /// of a record or of the input. A record is decoded whole, even if its rows go beyond `rows_max`.
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()>;

    /// The arrays among the records of the last call of [`Decode::decode`], in their order. One that is bad
    /// as a whole is not among them.
    fn arrays(&self) -> &[DecodedArray] {
        &[]
    }

    /// Makes every array a bad record, for a caller that needs one row of each record.
    fn refuse_arrays(&mut self) {}

    /// Rows buffered.
    fn rows(&self) -> usize;

    /// Whether the buffered rows are so large that they should be taken, even if they are few.
    fn is_large(&self) -> bool;

    /// Takes the buffered rows.
    fn take(&mut self) -> Result<RecordBatch>;
}

/// Encodes rows as text, one record after the other.
pub trait Encode: Send {
    /// Appends the header, if the format has one.
    fn header(&mut self, out: &mut Vec<u8>);

    /// Appends all rows. The batch has exactly the columns of the encoder's schema.
    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()>;

    /// Takes the rows that were left out since the last call, because the format has no form for them, each
    /// with its place in its batch.
    fn take_refused(&mut self) -> Vec<(usize, BadRecord)> {
        Vec::new()
    }
}

/// Bytes of input after which buffered rows are large. Keeps batches of long records small, because offsets
/// have 32 bits.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bad records after which decoding pauses, so that a file full of them does not fill the memory.
pub const BAD_TEXTS_MAX: usize = 1_000;

/// The message for a record that is too long.
pub fn too_long(len: u64, line_bytes_max: usize) -> String {
    format!("the line has {len} bytes, more than {line_bytes_max} (max_line_bytes)")
}

/// Columns that no text format can read, as (column, reason).
pub fn unreadable_columns(schema: &Schema) -> Vec<(String, String)> {
    let bytes = schema.fields().iter().filter(|field| holds_bytes(field.data_type()));
    bytes
        .map(|field| {
            let reason =
                format!("column '{}': BYTES cannot be read from text: declare it as STRING", field.name());
            (field.name().clone(), reason)
        })
        .collect()
}

fn holds_bytes(data_type: &DataType) -> bool {
    match data_type {
        DataType::Binary | DataType::LargeBinary => true,
        DataType::List(item) => holds_bytes(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| holds_bytes(field.data_type())),
        _ => false,
    }
}
