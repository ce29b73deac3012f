//! One input of a join: which of its columns are its key, and which are kept. The three joins read their
//! batches through it.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_buffer::NullBuffer;
use arrow_select::concat::concat_batches;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::planted::planted;
use weir_core::{Batch, EventTime};
use weir_graph::join::{Join, LEFT, RIGHT};
use weir_operator_api::{OperatorContext, OperatorError, Result};
use weir_state::ByteSlices;

use super::codec::Codec;
use super::rows::UniqueKey;
use super::store::{JoinStore, batch};
use crate::planted::NULL_EQUALS_NULL;

pub(super) struct Input {
    /// Packs the columns that are kept.
    pub(super) codec: Arc<Codec>,
    kept: Vec<usize>,
    key: Vec<usize>,
    /// The columns of the key in which null equals nothing.
    strict: Vec<usize>,
}

/// A batch whose keys are loaded.
pub(super) struct LoadedRows {
    /// The columns that are kept.
    pub(super) records: RecordBatch,
    /// The same as bytes.
    pub(super) packed: ByteSlices,
    /// The key of each row.
    pub(super) keys: Vec<u32>,
    /// Null for rows whose keys equal nothing.
    comparable: Option<NullBuffer>,
}

impl LoadedRows {
    /// The key of a row, unless it equals nothing. Such a row never has a partner, and is not kept.
    #[inline]
    pub(super) fn key(&self, row: usize) -> Option<u32> {
        self.comparable.as_ref().is_none_or(|rows| rows.is_valid(row)).then(|| self.keys[row])
    }
}

impl Input {
    /// Both inputs, with all their columns.
    pub(super) fn both(join: &Join, context: &OperatorContext) -> Result<[Input; 2]> {
        Ok([Input::new(join, LEFT, context, |_| true)?, Input::new(join, RIGHT, context, |_| true)?])
    }

    /// One input, of which the columns with some names are kept.
    pub(super) fn new(
        join: &Join,
        side: usize,
        context: &OperatorContext,
        is_kept: impl Fn(&String) -> bool,
    ) -> Result<Input> {
        let schema = &context.inputs[side];
        let names = schema.fields().iter().map(|field| field.name()).enumerate();
        let kept: Vec<usize> =
            names.filter(|(_, name)| *name != CHANGE_COLUMN && is_kept(name)).map(|(at, _)| at).collect();
        let key: Vec<usize> =
            join.keys[side].iter().map(|name| Ok(schema.index_of(name)?)).collect::<Result<_>>()?;
        let strict = key.iter().zip(&join.keys[LEFT]).filter(|(_, name)| !join.null_equal.contains(name));
        let strict = strict.map(|(column, _)| *column).filter(|_| !planted(NULL_EQUALS_NULL)).collect();
        let codec = Arc::new(Codec::new(schema.project(&kept)?.fields().clone())?);
        Ok(Input { codec, kept, key, strict })
    }

    /// The unique key of a side, if it has one and its columns are kept.
    pub(super) fn unique_key(&self, join: &Join, side: usize) -> Option<UniqueKey> {
        let names = join.unique_keys[side].as_ref()?.iter().filter(|name| !join.keys[side].contains(name));
        let columns = names.map(|name| Some(self.codec.fields().find(name)?.0)).collect::<Option<_>>()?;
        Some(UniqueKey { codec: Arc::clone(&self.codec), columns })
    }

    /// Adds stored rows behind those of a batch.
    pub(super) fn extend(&self, loaded: &mut LoadedRows, rows: &ByteSlices) -> Result<()> {
        let rows: Vec<&[u8]> = rows.iter().collect();
        if !rows.is_empty() {
            let schema = loaded.records.schema();
            let added = batch(&schema, self.codec.columns(&rows)?, rows.len())?;
            loaded.records = concat_batches(&schema, [&loaded.records, &added])?;
            rows.into_iter().for_each(|row| loaded.packed.push(row));
        }
        Ok(())
    }

    /// Null for the rows of a batch whose keys equal nothing.
    pub(super) fn comparable(&self, records: &RecordBatch) -> Option<NullBuffer> {
        let nulls = self.strict.iter().map(|column| records.column(*column).logical_nulls());
        nulls.fold(None, |all, nulls| NullBuffer::union(all.as_ref(), nulls.as_ref()))
    }

    /// Packs the rows of a batch and loads their keys.
    pub(super) fn load(&self, records: &RecordBatch, store: &mut JoinStore) -> Result<LoadedRows> {
        let key: Vec<ArrayRef> = self.key.iter().map(|column| Arc::clone(records.column(*column))).collect();
        let comparable = self.comparable(records);
        let (count, records) = (records.num_rows(), records.project(&self.kept)?);
        let packed = self.codec.pack(records.columns(), count)?;
        Ok(LoadedRows { records, packed, keys: store.load(key, count)?, comparable })
    }
}

/// The event time of each row.
pub(super) fn times_of(batch: &Batch) -> Result<&[i64]> {
    Ok(batch.event_times().ok_or_else(|| OperatorError::internal("rows without event time"))?.values())
}

/// The event time of each row, where it has one. A deletion may have only its key.
pub(super) fn known_times(batch: &Batch) -> impl Fn(usize) -> Option<EventTime> {
    let times = batch.event_times();
    move |row| times.filter(|times| times.is_valid(row)).map(|times| EventTime(times.value(row)))
}
