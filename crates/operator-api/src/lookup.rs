//! The contract of lookup tables: rows outside of the job that are found by key. Connectors implement it, and
//! the operator `lookup` calls it.
//!
//! A table only answers. Caching, the number of requests at a time, timeouts and retries belong to the
//! operator, so that they are the same for every system.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::take_record_batch;
use async_trait::async_trait;
use weir_core::{Clock, OperatorUid, Settings, SubtaskIndex, Value};
use weir_state::KeyIds;

use crate::places::Places;
use crate::{BadRecord, Result};

/// The properties of a lookup table with given settings.
#[derive(Clone, Debug)]
pub struct LookupProperties {
    /// Schema of its rows, with the columns of the key.
    pub schema: SchemaRef,
    /// Whether a key gives the same rows for as long as a task runs.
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

    /// Looks at the outside system before the job is accepted, as [`crate::SinkFactory::preflight`] does.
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
    keys: KeyIds,
    /// `order[starts[id]..starts[id + 1]]` are the rows of a key.
    starts: Vec<u32>,
    order: Vec<u32>,
}

impl IndexedRows {
    /// Indexes rows by some of their columns. The rows of a key keep their order.
    pub fn new(rows: RecordBatch, key: &[String]) -> Result<IndexedRows> {
        let mut keys = KeyIds::new(key, rows.schema_ref())?;
        let ids = keys.intern(&rows)?.to_vec();
        let mut order: Vec<u32> = (0..rows.num_rows() as u32).collect();
        order.sort_by_key(|row| ids[*row as usize]);
        let mut starts = vec![0; keys.id_bound() + 1];
        ids.iter().for_each(|id| starts[*id as usize + 1] += 1);
        (1..starts.len()).for_each(|id| starts[id] += starts[id - 1]);
        Ok(IndexedRows { rows, keys, starts, order })
    }

    /// As [`LookupTable::find`].
    pub fn find(&mut self, keys: &RecordBatch) -> Result<FoundRows> {
        let columns: &[ArrayRef] = keys.columns();
        let ids = self.keys.intern_keys(columns, keys.num_rows())?.to_vec();
        let (mut rows, mut counts, mut unknown) = (Vec::new(), Vec::with_capacity(ids.len()), Vec::new());
        for id in ids {
            let own = match self.starts.get(id as usize..id as usize + 2) {
                Some(&[start, end]) => &self.order[start as usize..end as usize],
                _ => {
                    unknown.push(id);
                    &[]
                }
            };
            rows.extend_from_slice(own);
            counts.push(own.len() as u32);
        }
        // Keys are found by adding them. Those that the table does not have must not pile up.
        unknown.sort_unstable();
        unknown.dedup();
        unknown.into_iter().for_each(|id| self.keys.remove(id));
        Ok(FoundRows {
            rows: take_record_batch(&self.rows, &UInt32Array::from(rows))?,
            counts,
            bad: Vec::new(),
        })
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        let index = (self.starts.len() + self.order.len()) * size_of::<u32>();
        self.rows.get_array_memory_size() + self.keys.size_bytes() + index
    }
}
