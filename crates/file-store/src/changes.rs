//! Reduces the changes that a writer of upserts has gathered to the last one of each key (pure).

use arrow_array::RecordBatch;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::Schema;
use weir_connector_api::Result;
use weir_core::{Batch, ChangeKind, Changes, SinkInput};

use crate::RowPlace;

/// A batch that waits for its flush.
pub struct Gathered {
    /// At least the columns of the key.
    pub rows: RecordBatch,
    /// What each row does; empty if all are written.
    pub changes: Vec<Change>,
}

/// What a row does to its key.
#[derive(Clone, Copy, PartialEq)]
pub enum Change {
    /// Replaces its row.
    Write,
    /// Deletes its row.
    Delete,
    /// Nothing: it is the old row of an update.
    Skip,
}

impl Change {
    /// Empty for a batch without changes.
    pub fn of_rows(batch: &Batch) -> Vec<Change> {
        let of = |kind: &i8| match ChangeKind::from_i8(*kind) {
            Some(kind) if kind.is_addition() => Change::Write,
            Some(ChangeKind::UpdateBefore) => Change::Skip,
            _ => Change::Delete,
        };
        batch.changes().map(|kinds| kinds.values().iter().map(of).collect()).unwrap_or_default()
    }
}

/// What a sink with this key needs of its input. Without a key it appends.
pub fn needed_changes(input: &Schema, key: &[String]) -> SinkInput {
    match Changes::of(input) {
        _ if key.is_empty() => SinkInput::NewRows,
        // Other upserts need retractions, or a row would stay under the key that it had before.
        Changes::Upsert { keys, .. }
            if keys.is_unique_by(key) && key.iter().all(|of| keys.fixed_columns().contains(of.as_str())) =>
        {
            SinkInput::AnyChanges
        }
        _ => SinkInput::FullChanges,
    }
}

/// The rows to write, and those whose keys are to be removed. Only the last change of a key counts.
pub fn last_changes(gathered: &[Gathered], key: &[usize]) -> Result<(Vec<RowPlace>, Vec<RowPlace>)> {
    let of_batch = |(batch, of): (usize, &Gathered)| (0..of.rows.num_rows()).map(move |row| (batch, row));
    let mut places: Vec<RowPlace> = gathered.iter().enumerate().flat_map(of_batch).collect();
    let change = |(batch, row): &RowPlace| *gathered[*batch].changes.get(*row).unwrap_or(&Change::Write);
    places.retain(|place| change(place) != Change::Skip);
    if !key.is_empty() {
        let keys = comparable(gathered, key)?;
        let key = |(batch, row): &RowPlace| keys[*batch].row(*row);
        places.sort_unstable_by(|one, two| key(one).cmp(&key(two)).then(two.cmp(one)));
        places.dedup_by(|one, two| key(one) == key(two));
    }
    Ok(places.into_iter().partition(|place| change(place) == Change::Write))
}

fn projected(gathered: &[Gathered], columns: &[usize]) -> Result<Vec<RecordBatch>> {
    gathered.iter().map(|of| Ok(of.rows.project(columns)?)).collect()
}

/// Some columns of each batch, as bytes that are equal where the values are.
pub fn comparable(gathered: &[Gathered], columns: &[usize]) -> Result<Vec<Rows>> {
    let batches = projected(gathered, columns)?;
    let converter = row_converter(batches[0].schema_ref())?;
    batches.iter().map(|rows| Ok(converter.convert_columns(rows.columns())?)).collect()
}

/// Makes bytes of rows, which are equal where the values are.
pub(crate) fn row_converter(schema: &Schema) -> Result<RowConverter> {
    Ok(RowConverter::new(schema.fields().iter().map(|of| SortField::new(of.data_type().clone())).collect())?)
}
