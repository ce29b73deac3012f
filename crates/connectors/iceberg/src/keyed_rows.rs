//! The keys of the rows that a writer of upserts has gathered. They decide which rows a flush writes, and
//! those that it deletes become a file.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use async_trait::async_trait;
use bytes::Bytes;
use iceberg::spec::Schema;
use weir_connector_api::{Result, SinkContext};
use weir_core::Batch;
use weir_file_store::changes::{Change, Gathered, last_changes};
use weir_file_store::{PartitionedWriter, RowPlace, TableFiles};

use crate::columns::Conversion;
use crate::data_file::{self, WrittenFile};
use crate::error::{blocking, unencodable};
use crate::partition::Partition;
use crate::store::Store;

/// How keys become a file.
pub struct KeyLayout {
    /// Only the columns of the key.
    schema: Schema,
    conversion: Conversion,
    store: Store,
    directory: String,
}

impl KeyLayout {
    /// `key` has the ids of columns of the table.
    pub fn new(table: &Schema, key: &[i32], store: &Store, directory: &str) -> Result<Arc<KeyLayout>> {
        let fields = key.iter().filter_map(|id| table.field_by_id(*id)).cloned();
        let schema = Schema::builder().with_fields(fields).build().map_err(unencodable)?;
        let conversion = Conversion::to_table(schema.as_struct());
        Ok(Arc::new(KeyLayout { schema, conversion, store: store.clone(), directory: directory.to_owned() }))
    }
}

#[async_trait]
impl TableFiles for KeyLayout {
    type Partition = ();
    type File = WrittenFile;

    fn encode(
        &self,
        (): (),
        rows: impl Iterator<Item = Result<RecordBatch>>,
    ) -> Result<(WrittenFile, Bytes)> {
        data_file::encode((&self.schema, &self.conversion.schema), &Vec::new(), rows)
    }

    async fn store(&self, file: &WrittenFile, bytes: Bytes) -> Result<()> {
        self.store.write(&file.path(&self.directory), bytes).await
    }
}

/// The rows of a batch that are written: the number under which they are held, and their numbers by
/// partition. An empty list stands for all.
pub type Held = (usize, BTreeMap<Partition, Vec<usize>>);

/// The changes since the last flush.
pub struct KeyedRows {
    pub layout: Arc<KeyLayout>,
    gathered: Vec<Gathered>,
    /// For each of `gathered`.
    held: Vec<Held>,
    /// Holds the batches of `gathered`, in the same order.
    keys: PartitionedWriter<()>,
}

impl KeyedRows {
    pub fn new(layout: Arc<KeyLayout>, context: &SinkContext) -> KeyedRows {
        KeyedRows {
            layout,
            gathered: Vec::new(),
            held: Vec::new(),
            keys: PartitionedWriter::new(&context.memory),
        }
    }

    /// The keys of a batch, and the rows that it writes. Of the others only the key counts.
    ///
    /// **Errors**: why the table cannot hold one of the keys.
    pub fn divide(&self, batch: &Batch) -> Result<(Gathered, RecordBatch), String> {
        let (rows, changes) = (self.layout.conversion.apply(&batch.records)?, Change::of_rows(batch));
        let is_written = Vec::from_iter(changes.iter().map(|change| *change == Change::Write));
        let written = match is_written.contains(&false) {
            true => filter_record_batch(&batch.records, &BooleanArray::from(is_written)),
            false => Ok(batch.records.clone()),
        };
        Ok((Gathered { rows, changes }, written.map_err(|error| error.to_string())?))
    }

    pub fn keep(&mut self, keys: Gathered, held: Held) {
        // Sorting takes some words for each row.
        self.keys.hold(keys.rows.clone(), 48 * keys.rows.num_rows());
        self.gathered.push(keys);
        self.held.push(held);
    }

    /// Whether it is time for a flush.
    pub fn is_full(&self) -> bool {
        self.keys.is_full()
    }

    /// Assigns the last row of each key to its partition, and stores the keys that end without a row.
    pub async fn flush(&mut self, rows: &mut PartitionedWriter<Partition>) -> Result<Option<WrittenFile>> {
        if self.gathered.is_empty() {
            return Ok(None);
        }
        let gathered = std::mem::take(&mut self.gathered);
        let sort = move || {
            let key = Vec::from_iter(0..gathered[0].rows.num_columns());
            let (written, removed) = last_changes(&gathered, &key)?;
            Ok((survivors(&gathered, &written), removed))
        };
        let (survivors, removed) = blocking(sort).await?;
        for ((batch, partitions), survives) in self.held.drain(..).zip(survivors) {
            for (partition, mut listed) in partitions {
                if listed.is_empty() {
                    listed.extend(0..survives.len());
                }
                listed.retain(|row| survives[*row]);
                if !listed.is_empty() {
                    rows.assign(partition, listed.into_iter().map(|row| (batch, row)));
                }
            }
        }
        if !removed.is_empty() {
            self.keys.assign((), removed);
        }
        let mut files = Vec::new();
        self.keys.roll(Arc::clone(&self.layout), &mut files).await?;
        Ok(files.pop())
    }
}

/// For each row that a batch writes, whether it is among the `last`.
fn survivors(gathered: &[Gathered], last: &[RowPlace]) -> Vec<Vec<bool>> {
    let mut all = Vec::from_iter(gathered.iter().map(|of| vec![false; of.rows.num_rows()]));
    last.iter().for_each(|(batch, row)| all[*batch][*row] = true);
    for (rows, of) in all.iter_mut().zip(gathered) {
        let mut changes = of.changes.iter();
        rows.retain(|_| changes.next().is_none_or(|change| *change == Change::Write));
    }
    all
}
