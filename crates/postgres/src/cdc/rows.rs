//! Collects the printed rows of snapshots and changes into batches.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int8Array, RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use weir_connector_api::Result;
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_core::{Batch, ChangeKind, Clock};

use super::{MetadataColumns, MetadataField, ROWS};
use crate::values::RowDecoder;

/// Most steps that wait for the reader, each with a batch at most.
pub const QUEUED_STEPS_MAX: usize = 2;
/// A batch ends with the change that makes it this large. **Units**: bytes of printed values.
const BATCH_BYTES: usize = 1 << 20;

/// What a row has besides its values.
#[derive(Clone, Copy)]
pub struct RowOrigin<T> {
    /// The kind of its change.
    pub kind: ChangeKind,
    /// Its table, if a batch has rows of several.
    pub table: T,
    /// The time of its commit; 0 in a snapshot. **Units**: microseconds since 1970.
    pub commit_us: i64,
}

/// The rows that are in no batch yet.
pub struct ChangeRows<T> {
    decoder: RowDecoder,
    origins: Vec<RowOrigin<T>>,
    /// When the first of them was added.
    first_unix_us: i64,
    schema: SchemaRef,
    metadata: MetadataColumns,
    clock: Arc<dyn Clock>,
    batch_rows: usize,
}

impl<T: Copy> ChangeRows<T> {
    /// `schema` is that of [`MetadataColumns::schema`] for the columns of the decoder.
    pub fn new(
        decoder: RowDecoder,
        schema: SchemaRef,
        metadata: MetadataColumns,
        clock: Arc<dyn Clock>,
        batch_rows: usize,
    ) -> ChangeRows<T> {
        ChangeRows { decoder, origins: Vec::new(), first_unix_us: 0, schema, metadata, clock, batch_rows }
    }

    /// Drops the trailing blanks of these columns. Call it before the first row.
    pub fn trim(&mut self, columns: &[String]) {
        columns.iter().for_each(|name| self.decoder.trim(name));
    }

    /// Adds a row.
    ///
    /// **Errors**: why one of its values does not fit. Nothing is added then.
    pub fn push<'a>(
        &mut self,
        origin: RowOrigin<T>,
        values: impl IntoIterator<Item = Option<&'a [u8]>>,
    ) -> Result<(), String> {
        self.decoder.push(values)?;
        if self.origins.is_empty() {
            self.first_unix_us = self.clock.wall_unix_us();
        }
        self.origins.push(origin);
        Ok(())
    }

    /// Makes an update of the last two rows, a deletion and an insertion.
    pub fn join_update(&mut self) {
        if let [.., old, new] = &mut self.origins[..] {
            (old.kind, new.kind) = (ChangeKind::UpdateBefore, ChangeKind::UpdateAfter);
        }
    }

    /// How many rows wait.
    pub fn row_count(&self) -> usize {
        self.origins.len()
    }

    /// Keeps only the first `row_count` rows.
    pub fn truncate(&mut self, row_count: usize) {
        self.decoder.truncate(row_count);
        self.origins.truncate(row_count);
    }

    /// Whether the rows are enough for a batch.
    pub fn is_full(&self) -> bool {
        self.origins.len() >= self.batch_rows || self.decoder.text_bytes() >= BATCH_BYTES
    }

    /// Takes all rows. `name_of` gives the name of a table, of its schema or of its database.
    pub fn take_batch<'a>(&mut self, name_of: impl Fn(T, MetadataField) -> &'a str) -> Result<Batch> {
        let origins = || self.origins.iter();
        let metadata_column = |field: MetadataField| -> ArrayRef {
            match field {
                MetadataField::Kind => {
                    Arc::new(StringArray::from_iter_values(origins().map(|row| row.kind.symbol())))
                }
                MetadataField::CommitTime => {
                    let times = EventTimeArray::from_iter_values(origins().map(|row| row.commit_us));
                    Arc::new(times.with_data_type(event_time_type()))
                }
                _ => Arc::new(StringArray::from_iter_values(origins().map(|row| name_of(row.table, field)))),
            }
        };
        let mut columns = self.decoder.finish();
        columns.extend(self.metadata.fields().map(metadata_column));
        // The schema of a mere snapshot ends here.
        if columns.len() < self.schema.fields().len() {
            columns.push(Arc::new(Int8Array::from_iter_values(origins().map(|row| row.kind as i8))));
        }
        self.origins.clear();
        let records = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        Ok(Batch::of_split(records, ROWS, self.first_unix_us))
    }
}
