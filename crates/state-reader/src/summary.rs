//! How many keys and bytes each operator of a checkpoint has, and which keys are the largest. The types are
//! the output of `weir state --json`.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use futures::TryStreamExt;
use serde::Serialize;
use weir_checkpoint::{CheckpointKind, OperatorState, SeenSections, SubtaskState};
use weir_connector_api::{JsonRows, OperatorError, Result};
use weir_operators::state_view::{STATE_BYTES, View};
use weir_state::row_bytes;

use crate::columns::sql_type;
use crate::scan;
use crate::snapshot::Snapshot;
use crate::tally::{Size, Tally, encode_keys};

/// Memory for the keys of a scan, and again for their sizes.
const KEY_BYTES: usize = if cfg!(test) { 0 } else { 64 << 20 };

/// A checkpoint or savepoint.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// Where it is.
    pub path: String,
    /// The id of its job.
    pub job_id: String,
    /// The name of its job.
    pub job_name: String,
    /// Its id.
    pub checkpoint_id: u64,
    /// Whether it is a savepoint.
    pub is_savepoint: bool,
    /// When it was written.
    pub created_unix_ms: i64,
    /// Those with tables or bytes.
    pub operators: Vec<OperatorSummary>,
}

/// One operator, over all its subtasks.
#[derive(Debug, Serialize)]
pub struct OperatorSummary {
    /// Its uid.
    pub uid: String,
    /// Its kind.
    pub kind: String,
    /// What it takes in the checkpoint store, with replaced rows, rows in flight and pending output.
    pub stored_bytes: u64,
    /// Its keyed state.
    pub tables: Vec<TableSummary>,
}

/// The live rows of one table.
#[derive(Debug, Default, Serialize)]
pub struct TableSummary {
    /// Its name.
    pub name: String,
    /// The SQL type of each column.
    pub columns: serde_json::Map<String, serde_json::Value>,
    /// How many different keys it has.
    pub keys: u64,
    /// How many rows it has.
    pub rows: u64,
    /// The bytes of their values.
    pub bytes: u64,
    /// The largest first.
    pub largest_keys: Vec<KeySummary>,
}

/// One key of a table.
#[derive(Debug, Serialize)]
pub struct KeySummary {
    /// Its columns by name.
    pub key: serde_json::Value,
    /// How many rows it has.
    pub rows: u64,
    /// The bytes of their values.
    pub bytes: u64,
}

/// The largest keys so far, in order: each with its bytes and its JSON. Sizes only grow, so a key that was
/// pushed out comes back with its whole size.
struct Largest {
    keys: Vec<(Size, Vec<u8>, serde_json::Value)>,
    count: usize,
}

impl Largest {
    fn offer(&mut self, size: Size, key: Vec<u8>, columns: impl FnOnce() -> RecordBatch) -> Result<()> {
        let place = self.keys.partition_point(|(other, ..)| *other >= size);
        if place < self.count {
            let known = self.keys[place..].iter().position(|(_, other, _)| *other == key);
            let shown = match known {
                Some(known) => self.keys.remove(place + known).2,
                None => json(&columns())?,
            };
            self.keys.insert(place, (size, key, shown));
            self.keys.truncate(self.count);
        }
        Ok(())
    }
}

fn json(row: &RecordBatch) -> Result<serde_json::Value> {
    let mut text = Vec::new();
    JsonRows::new(row.schema_ref()).write(row, &mut text)?;
    serde_json::from_slice(&text).map_err(|error| OperatorError::internal("a key is no JSON").because(error))
}

/// The bytes of each row.
fn weigh(rows: &RecordBatch) -> Vec<u64> {
    match rows.column_by_name(STATE_BYTES).and_then(|bytes| bytes.as_primitive_opt::<Int64Type>()) {
        Some(bytes) => bytes.values().iter().map(|bytes| bytes.unsigned_abs()).collect(),
        None => (0..rows.num_rows()).map(|row| row_bytes(rows, row) as u64).collect(),
    }
}

impl Snapshot {
    /// Reads all rows of one operator or of all, and names `top` keys of each table.
    ///
    /// **Errors**: no such operator; those of the checkpoint store and of the scratch directory.
    pub async fn summary(self: &Arc<Self>, uid: Option<&str>, top: usize) -> Result<Summary> {
        let mut operators = Vec::new();
        for operator in self.operators(uid)? {
            let mut tables = Vec::new();
            for view in self.views(operator).await? {
                tables.push(self.table_summary(operator, Arc::new(view), top).await?);
            }
            let sections = operator.subtasks.iter().flat_map(SubtaskState::sections);
            let mut seen = SeenSections::default();
            let stored_bytes: u64 = sections.filter(|it| seen.is_new(it)).map(|section| section.length).sum();
            if stored_bytes > 0 || !tables.is_empty() {
                let (uid, kind) = (operator.uid.to_string(), operator.kind.clone());
                operators.push(OperatorSummary { uid, kind, stored_bytes, tables });
            }
        }
        Ok(Summary {
            path: self.path.clone(),
            job_id: self.manifest.job.to_string(),
            job_name: self.manifest.job_name.clone(),
            checkpoint_id: self.manifest.checkpoint.0,
            is_savepoint: self.manifest.kind == CheckpointKind::Savepoint,
            created_unix_ms: self.manifest.created_unix_ms,
            operators,
        })
    }

    async fn table_summary(
        self: &Arc<Self>,
        operator: &OperatorState,
        view: Arc<View>,
        top: usize,
    ) -> Result<TableSummary> {
        let mut table = TableSummary { name: view.name.clone(), ..TableSummary::default() };
        for field in view.schema.fields() {
            table.columns.insert(field.name().clone(), sql_type(field.data_type()).to_string().into());
        }
        let mut largest = Largest { keys: Vec::new(), count: top };
        for subtask in &operator.subtasks {
            let mut tally = Tally::new(&self.reader.stores, KEY_BYTES);
            let mut batches = scan::rows(self, &view, subtask, KEY_BYTES);
            while let Some(rows) = batches.try_next().await? {
                let (columns, bytes) = (rows.project(&view.key)?, weigh(&rows));
                let keys = encode_keys(&columns)?;
                let sizes = tally.add(&keys, |row| bytes[row])?;
                for (row, (key, size)) in keys.into_iter().zip(sizes).enumerate() {
                    table.keys += u64::from(size.rows == 1);
                    table.bytes = table.bytes.saturating_add(bytes[row]);
                    largest.offer(size, key, || columns.slice(row, 1))?;
                }
                table.rows += rows.num_rows() as u64;
            }
        }
        for (Size { bytes, rows }, _, key) in largest.keys {
            table.largest_keys.push(KeySummary { key, rows, bytes });
        }
        Ok(table)
    }
}
