//! Keeps the values of a column that was dropped and added again while a writer ran.
//!
//! The new column has another id, so it would be null in the writer's files. Only the committer loads the
//! table for each cut, and it publishes copies of those files with the new ids.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::Fields;
use iceberg::spec::Schema;
use weir_connector_api::Result;

use crate::columns::Conversion;
use crate::data_file::{self, WrittenFile};
use crate::error::blocking;
use crate::parquet_file::ParquetFile;
use crate::scan::StoredFile;
use crate::snapshot::NewSnapshot;

const BATCH_ROWS: usize = 8192;

/// The copies that a publication has made, by the ids of their original and their schema. Another try takes
/// the same ones.
#[derive(Default)]
pub struct Copies(BTreeMap<(u128, i32), WrittenFile>);

impl Copies {
    /// A copy of a file for the table's current schema, in the same directory; `None` if it needs none.
    pub async fn of(
        &mut self,
        snapshot: &NewSnapshot,
        (directory, file): (&str, &WrittenFile),
        written: &Schema,
    ) -> Result<Option<WrittenFile>> {
        let (schema, name) = (Arc::clone(snapshot.table.metadata.current_schema()), &snapshot.table.name);
        let (replaced, key) = (replaced(file, written, &schema), (file.id, schema.schema_id()));
        if replaced.is_empty() || self.0.contains_key(&key) {
            return Ok(self.0.get(&key).cloned());
        }
        if self.0.is_empty() {
            tracing::warn!("{name} has a replaced column, so files are written twice until the job restarts");
        }
        let conversion = Conversion::to_later(schema.as_struct(), &replaced);
        let stored = StoredFile { path: file.path(directory), size_bytes: file.size_bytes };
        let all = |fields: &Fields| Ok((0..fields.len()).collect());
        let mut parquet = ParquetFile::open(&snapshot.store, &stored, (0, BATCH_ROWS), all).await?;
        let mut batches = Vec::new();
        while let Some(rows) = parquet.next().await? {
            snapshot.control.advance()?;
            batches.push(conversion.apply(&rows).map_err(|reason| {
                name.refused(format!(
                    "has replaced a column of the sink, and {reason}. Give it its earlier type"
                ))
            })?);
        }
        let encode = move || {
            data_file::encode((&schema, &conversion.schema), &Vec::new(), batches.into_iter().map(Ok))
        };
        let (mut copy, bytes) = blocking(encode).await?;
        copy.partition.clone_from(&file.partition);
        snapshot.store.write(&copy.path(directory), bytes).await?;
        Ok(Some(self.0.entry(key).or_insert(copy).clone()))
    }
}

/// By the id of a field for which the file has no values, that of a dropped one with its name and values.
fn replaced(file: &WrittenFile, written: &Schema, now: &Schema) -> BTreeMap<i32, i32> {
    let has_values = |id: i32| written.field_by_id(id).is_some() && !file.is_null(id);
    let dropped = written.field_id_to_name_map().iter().filter(|(id, _)| now.field_by_id(**id).is_none());
    let pairs = dropped.filter_map(|(id, name)| Some((now.field_id_by_name(name)?, *id)));
    pairs.filter(|(new, old)| has_values(*old) && !has_values(*new)).collect()
}
