//! The lookup tables of a test, which stand in for those of every kind.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use parking_lot::Mutex;
use weir_connector_api::lookup::{
    FoundRows, IndexedRows, LookupContext, LookupFactory, LookupProperties, LookupTable,
};
use weir_connector_api::{OperatorError, Result};
use weir_core::{OperatorUid, Settings};

/// The rows that a test has given last.
pub struct GivenTable {
    schema: SchemaRef,
    key: Vec<String>,
    rows: Mutex<IndexedRows>,
}

impl GivenTable {
    pub fn empty(schema: SchemaRef, key: Vec<String>) -> Result<GivenTable> {
        let rows = IndexedRows::new(RecordBatch::new_empty(Arc::clone(&schema)), &key)?;
        Ok(GivenTable { schema, key, rows: Mutex::new(rows) })
    }

    pub fn replace(&self, rows: RecordBatch) -> Result<()> {
        *self.rows.lock() = IndexedRows::new(rows, &self.key)?;
        Ok(())
    }
}

#[async_trait]
impl LookupTable for GivenTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    async fn find(&self, keys: &RecordBatch) -> Result<FoundRows> {
        self.rows.lock().find(keys)
    }
}

pub struct StandInLookup {
    pub real: Arc<dyn LookupFactory>,
    /// By the uid of the step that asks.
    pub tables: BTreeMap<OperatorUid, Arc<GivenTable>>,
}

#[async_trait]
impl LookupFactory for StandInLookup {
    fn kind(&self) -> &'static str {
        self.real.kind()
    }

    fn describe(&self, settings: &Settings<'_>, key: &[String]) -> Option<LookupProperties> {
        self.real.describe(settings, key)
    }

    fn open(&self, context: LookupContext) -> Result<Arc<dyn LookupTable>> {
        let table = self.tables.get(&context.uid).cloned();
        Ok(table.ok_or_else(|| OperatorError::internal("a test has no table for this step"))?)
    }
}
