//! The contract of lookup tables: rows outside of the job that are found by key. Connectors implement it, and
//! the operator `lookup` calls it.
//!
//! A table only answers. Caching, the number of requests at a time, timeouts and retries belong to the
//! operator, so that they are the same for every system.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::SchemaRef;
use arrow_select::take::take_record_batch;
use async_trait::async_trait;
use hashbrown::HashTable;
use weir_core::key_hash::one_pattern_per_number;
use weir_core::{Clock, OperatorUid, Settings, SubtaskIndex, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::places::Places;
use crate::{BadRecord, Result};

/// The setting by which an operator tells a table of files to keep the rows that it has read first, because
/// retractions look their keys up again.
pub const PINNED: &str = "pinned";

/// The properties of a lookup table with given settings.
#[derive(Clone, Debug)]
pub struct LookupProperties {
    /// Schema of its rows, with the columns of the key.
    pub schema: SchemaRef,
    /// Whether a key gives the same rows for as long as a task runs, at least with [`PINNED`].
    pub is_constant: bool,
}

/// What a table gets when it opens.
#[derive(Clone, Debug)]
pub struct LookupContext {
    /// Name of the operator.
    pub uid: OperatorUid,
    /// The settings of the table, already checked.
    pub settings: BTreeMap<String, Value>,
    /// The columns of the table by which rows are looked up.
    pub key: Vec<String>,
    /// Which subtask asks. Each has a table of its own.
    pub subtask: SubtaskIndex,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// The answer to a request.
#[derive(Debug)]
pub struct FoundRows {
    /// The rows of all keys, in the order of the keys, with all columns of the table.
    pub rows: RecordBatch,
    /// How many rows each key has.
    pub counts: Vec<u32>,
    /// What the table has for some keys and is no row of it. These keys count as having none.
    pub bad: Vec<BadRecord>,
}

/// Creates lookup tables of one kind.
#[async_trait]
pub trait LookupFactory: Send + Sync {
    /// The kind in the setting `table`, like `redis`.
    fn kind(&self) -> &'static str;

    /// Its data sets, and all that it connects to. With `None`, a cluster with a residency list refuses it
    /// unless its kind is listed. The settings are checked already. Pure.
    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        None
    }

    /// Checks the settings, and whether rows can be found by the columns `key`; `None` after recording
    /// problems. The caller checks that these columns exist. Pure.
    fn describe(&self, settings: &Settings<'_>, key: &[String]) -> Option<LookupProperties>;

    /// Whether it takes the job's keys for object stores (`s3.*`) where its settings have none.
    fn takes_store_keys(&self, _settings: &Settings<'_>) -> bool {
        false
    }

    /// Looks at the outside system before the job is accepted, as [`crate::Sink::preflight`] does.
    async fn preflight(&self, _settings: &BTreeMap<String, Value>, _key: &[String]) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Makes a table in a worker. It touches nothing outside before it is asked.
    fn open(&self, context: LookupContext) -> Result<Arc<dyn LookupTable>>;
}

/// The lookup tables that a process has, by kind.
#[derive(Clone, Default)]
pub struct LookupFactories(pub BTreeMap<&'static str, Arc<dyn LookupFactory>>);

impl std::fmt::Debug for LookupFactories {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// A table in one subtask. Its calls run on a data thread, and must not block it.
///
/// **Errors** of both calls: those that a restart may help with are tried again, the others end the job.
/// **Cancel safety**: required; a call that takes too long is dropped, and made again.
#[async_trait]
pub trait LookupTable: Send + Sync {
    /// Schema of its rows, as [`LookupFactory::describe`] gave it.
    fn schema(&self) -> SchemaRef;

    /// Comes before each [`LookupTable::find`], and has no timeout: a table that is held in memory reads its
    /// rows here when that is due. Returns records that are no rows of it, each once.
    async fn prepare(&self) -> Result<Vec<BadRecord>> {
        Ok(Vec::new())
    }

    /// The rows of some keys. Several calls may run at a time.
    ///
    /// **Shapes**: the columns of [`LookupContext::key`], with the types of the table and without nulls.
    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows>;

    /// Bytes that it holds in memory, for the memory budget.
    fn size_bytes(&self) -> usize {
        0
    }
}

/// All rows of a table in memory, by key: for tables that cannot be asked for single keys.
pub struct IndexedRows {
    rows: RecordBatch,
    converter: RowConverter,
    /// Each key once. Its position here is its id.
    keys: Rows,
    ids: HashTable<u32>,
    /// `order[starts[id]..starts[id + 1]]` are the rows of a key.
    starts: Vec<u32>,
    order: Vec<u32>,
}

impl IndexedRows {
    /// Indexes rows by some of their columns. The rows of a key keep their order.
    pub fn new(rows: RecordBatch, key: &[String]) -> Result<IndexedRows> {
        let positions = key.iter().map(|name| rows.schema_ref().index_of(name));
        let key_columns = rows.project(&positions.collect::<Result<Vec<_>, _>>()?)?;
        let fields = key_columns.columns().iter().map(|column| SortField::new(column.data_type().clone()));
        let converter = RowConverter::new(fields.collect())?;
        let mut keys = encode(&converter, &key_columns)?;
        let KeyNumbering { ids, row_ids, first_rows } = KeyNumbering::of(&keys);
        if first_rows.len() < rows.num_rows() {
            keys = encode(&converter, &take_record_batch(&key_columns, &UInt32Array::from(first_rows))?)?;
        }
        // A counting sort. Each start begins at the end of its key's rows, and moves back as they are placed.
        let mut starts = vec![0_u32; ids.len() + 1];
        row_ids.iter().for_each(|id| starts[*id as usize] += 1);
        (1..starts.len()).for_each(|id| starts[id] += starts[id - 1]);
        let mut order = vec![0; row_ids.len()];
        for (row, id) in row_ids.into_iter().enumerate().rev() {
            let start = &mut starts[id as usize];
            *start -= 1;
            order[*start as usize] = row as u32;
        }
        Ok(IndexedRows { rows, converter, keys, ids, starts, order })
    }

    /// As [`LookupTable::find`].
    pub fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        let mut found = Vec::with_capacity(keys.num_rows());
        let mut counts = Vec::with_capacity(keys.num_rows());
        for key in &encode(&self.converter, keys)? {
            let id = self.ids.find(xxh3_64(key.data()), |id| self.keys.row(*id as usize) == key);
            let own = id.map(|id| self.rows_of(*id as usize)).unwrap_or_default();
            found.extend_from_slice(own);
            counts.push(own.len() as u32);
        }
        let rows = take_record_batch(&self.rows, &UInt32Array::from(found))?;
        Ok(FoundRows { rows, counts, bad: Vec::new() })
    }

    fn rows_of(&self, id: usize) -> &[u32] {
        &self.order[self.starts[id] as usize..self.starts[id + 1] as usize]
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        let index = self.ids.allocation_size() + (self.starts.len() + self.order.len()) * size_of::<u32>();
        self.rows.get_array_memory_size() + self.keys.size() + index
    }
}

/// Ids for the keys of rows, from 0 in the order in which the keys first occur.
struct KeyNumbering {
    /// The ids, by the hashes of their keys.
    ids: HashTable<u32>,
    /// The id of each row.
    row_ids: Vec<u32>,
    /// The first row of each id.
    first_rows: Vec<u32>,
}

impl KeyNumbering {
    fn of(keys: &Rows) -> KeyNumbering {
        // Most tables have one row per key, and growing would hash the keys again.
        let mut ids: HashTable<u32> = HashTable::with_capacity(keys.num_rows());
        let mut row_ids = Vec::with_capacity(keys.num_rows());
        let mut first_rows: Vec<u32> = Vec::new();
        for (row, key) in keys.iter().enumerate() {
            let key_of = |id: &u32| keys.row(first_rows[*id as usize] as usize);
            let entry =
                ids.entry(xxh3_64(key.data()), |id| key_of(id) == key, |id| xxh3_64(key_of(id).data()));
            let next_id = first_rows.len() as u32;
            let id = *entry.or_insert(next_id).get();
            if id == next_id {
                first_rows.push(row as u32);
            }
            row_ids.push(id);
        }
        ids.shrink_to_fit(|id| xxh3_64(keys.row(first_rows[*id as usize] as usize).data()));
        KeyNumbering { ids, row_ids, first_rows }
    }
}

/// Keys as bytes that are equal when the keys are.
fn encode(converter: &RowConverter, keys: &RecordBatch) -> Result<Rows> {
    let columns: Vec<ArrayRef> = keys.columns().iter().map(one_pattern_per_number).collect();
    Ok(converter.convert_columns(&columns)?)
}

#[cfg(test)]
mod tests {
    use arrow_array::cast::AsArray;
    use arrow_array::types::Int32Type;
    use arrow_array::{Float64Array, Int32Array, StringArray};

    use super::*;

    #[test]
    fn equal_numbers_find_the_rows_of_their_key_in_order() {
        let keys = |keys: &[f64]| ("key", Arc::new(Float64Array::from(keys.to_vec())) as ArrayRef);
        let values = ("value", Arc::new(Int32Array::from_iter_values(0..5)) as ArrayRef);
        let rows = RecordBatch::try_from_iter([values, keys(&[0.0, 1.0, -0.0, f64::NAN, 0.0])]).unwrap();
        let indexed = IndexedRows::new(rows, &["key".to_owned()]).unwrap();
        let asked = RecordBatch::try_from_iter([keys(&[-f64::NAN, 2.0, -0.0, 1.0])]).unwrap();
        let found = indexed.find(&asked).unwrap();
        assert_eq!(found.counts, [1, 0, 3, 1]);
        assert_eq!(found.rows.column(0).as_primitive::<Int32Type>().values(), &[3, 0, 2, 4, 1]);
    }

    #[test]
    fn key_is_held_once_however_many_rows_it_has() {
        let keys = |count: usize| {
            let texts = StringArray::from_iter_values((0..count).map(|row| format!("{:036}", row % 10)));
            RecordBatch::try_from_iter([("key", Arc::new(texts) as ArrayRef)]).unwrap()
        };
        for count in [0, 10, 10_000] {
            let rows = keys(count);
            let indexed = IndexedRows::new(rows.clone(), &["key".to_owned()]).unwrap();
            assert_eq!(indexed.find(&keys(10)).unwrap().counts, [count as u32 / 10; 10]);
            let index_bytes = indexed.size_bytes() - rows.get_array_memory_size();
            assert!(index_bytes < 4 * count + 2_000, "{index_bytes} bytes for {count} rows");
        }
    }
}
