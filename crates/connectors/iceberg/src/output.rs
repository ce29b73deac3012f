//! What writers hand to the committer, and its entries for manifests.

use std::sync::Arc;

use iceberg::spec::{PartitionSpec, Schema};
use serde::{Deserialize, Serialize};
use weir_connector_api::Result;
use weir_core::Value;

use crate::catalog::Table;
use crate::data_file::WrittenFile;
use crate::error::{incompatible, save, save_upserts};
use crate::marker::Attempt;
use crate::replaced_columns::Copies;
use crate::snapshot::NewSnapshot;
use crate::upsert::NewFiles;

/// What one subtask has stored for one cut. Checkpoints contain it.
#[derive(Serialize, Deserialize)]
pub struct Output {
    /// The UUID of the table.
    pub table: String,
    /// The directory of the files. The table may have got another location since.
    pub directory: String,
    /// The schema and the partition spec that the files were written for.
    pub schema_id: i32,
    pub spec_id: i32,
    /// The attempt that wrote it.
    pub attempt: Attempt,
    /// The last checkpoint for which the same writer had output.
    pub previous: Option<u64>,
    pub files: Vec<WrittenFile>,
    /// The ids of the columns by which its rows replace others; none for appends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key: Vec<i32>,
    /// Divides the files of upserts, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flushes: Vec<Flush>,
}

/// Files that were written at once. No key is in them twice.
#[derive(Serialize, Deserialize)]
pub struct Flush {
    pub file_count: usize,
    /// One more file, of keys whose rows are deleted. It never becomes part of the table.
    pub removed_keys: Option<WrittenFile>,
}

impl Output {
    pub fn save(&self) -> Value {
        if self.key.is_empty() { save(self) } else { save_upserts(self) }
    }

    /// All files, each with its directory.
    pub fn placed_files(&self) -> impl Iterator<Item = (&str, &WrittenFile)> {
        let of_keys = self.flushes.iter().flat_map(|flush| &flush.removed_keys);
        self.files.iter().chain(of_keys).map(|file| (self.directory.as_str(), file))
    }

    pub fn take_files(&mut self) -> Vec<WrittenFile> {
        self.files.drain(..).chain(self.flushes.drain(..).filter_map(|flush| flush.removed_keys)).collect()
    }

    /// Its files by flush; appends are one. They stay valid when columns or partitions change, as long as a
    /// manifest says what they were written for.
    pub async fn entries(&self, snapshot: &NewSnapshot, copies: &mut Copies) -> Result<Vec<NewFiles>> {
        let table = &snapshot.table;
        let schema =
            table.metadata.schema_by_id(self.schema_id).filter(|schema| is_still_valid(schema, table));
        let (schema, spec) =
            schema.zip(table.metadata.partition_spec_by_id(self.spec_id)).ok_or_else(|| {
                table.name.refused(
                    "requires more columns than the checkpoint's output has, or has forgotten its schema or \
                 partitioning: undo that change, or start the job without that checkpoint",
                )
            })?;
        let described = |file: &WrittenFile, schema: &Arc<Schema>, spec: &Arc<PartitionSpec>| {
            let entry = file.entry(&self.directory, schema, spec).ok_or_else(incompatible);
            entry.map(|entry| ((Arc::clone(schema), Arc::clone(spec)), entry))
        };
        let mut rows = Vec::new();
        for file in &self.files {
            rows.push(match copies.of(snapshot, (&self.directory, file), schema).await? {
                Some(copy) => described(&copy, table.metadata.current_schema(), spec)?,
                None => described(file, schema, spec)?,
            });
        }
        if self.key.is_empty() {
            return Ok(vec![NewFiles { rows, removed_keys: None }]);
        }
        let (mut rows, whole) = (rows.into_iter(), Arc::new(PartitionSpec::unpartition_spec()));
        let files = |flush: &Flush| {
            let removed_keys = flush.removed_keys.as_ref().map(|file| described(file, schema, &whole));
            Ok(NewFiles {
                rows: rows.by_ref().take(flush.file_count).collect(),
                removed_keys: removed_keys.transpose()?,
            })
        };
        self.flushes.iter().map(files).collect()
    }
}

/// Whether files of this schema have all columns that the table requires.
pub fn is_still_valid(written: &Schema, table: &Table) -> bool {
    let mut required = table.metadata.current_schema().as_struct().fields().iter().filter(|of| of.required);
    required.all(|column| written.field_by_id(column.id).is_some_and(|before| before.required))
}
