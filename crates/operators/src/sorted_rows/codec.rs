//! The rows of entries as bytes and back (pure). Equal rows have equal bytes. These are only in memory.

use arrow_array::{ArrayRef, UInt32Array};
use arrow_row::Rows;
use arrow_schema::{Fields, Schema};
use arrow_select::take::take_arrays;
use weir_state::row_codec::RowCodec;
use weir_state::{ByteSlices, Result};

use super::TieOrder;
use crate::join::codec::Codec;

/// Converts rows with some columns.
pub(crate) enum EntryCodec {
    /// The bytes compare like the rows.
    Comparable(RowCodec),
    /// They do not. With texts they are a third shorter, and faster to make.
    Packed(Codec),
}

/// The rows of a batch as bytes.
pub(crate) enum EncodedRows {
    Comparable(Rows),
    Packed(ByteSlices),
}

impl EntryCodec {
    pub(super) fn new(fields: &Fields, ties: TieOrder) -> Result<Self> {
        Ok(match Codec::new(fields.clone()) {
            Ok(codec) if ties != TieOrder::ByRow => EntryCodec::Packed(codec),
            // Arrow's rows have all types.
            _ => EntryCodec::Comparable(RowCodec::new(&Schema::new(fields.clone()))?),
        })
    }

    pub(crate) fn encode_columns(&self, columns: &[ArrayRef]) -> Result<EncodedRows> {
        let count = columns.first().map_or(0, |column| column.len());
        Ok(match self {
            EntryCodec::Comparable(codec) => EncodedRows::Comparable(codec.encode_columns(columns)?),
            EntryCodec::Packed(codec) => EncodedRows::Packed(codec.pack(columns, count)?),
        })
    }

    /// Encodes some rows, in this order.
    pub(crate) fn encode_some(&self, columns: &[ArrayRef], rows: &UInt32Array) -> Result<EncodedRows> {
        match self {
            EntryCodec::Comparable(_) => self.encode_columns(&take_arrays(columns, rows, None)?),
            EntryCodec::Packed(codec) => Ok(EncodedRows::Packed(codec.pack_some(columns, rows)?)),
        }
    }

    pub(crate) fn decode<'a>(&self, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        match self {
            EntryCodec::Comparable(codec) => codec.decode(rows),
            EntryCodec::Packed(codec) => Ok(codec.columns(&rows.collect::<Vec<_>>())?),
        }
    }
}

impl EncodedRows {
    #[inline]
    pub(crate) fn row(&self, row: usize) -> &[u8] {
        match self {
            EncodedRows::Comparable(rows) => rows.row(row).data(),
            EncodedRows::Packed(rows) => rows.get(row),
        }
    }
}
