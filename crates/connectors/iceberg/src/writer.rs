//! The writer of `iceberg_sink`. It gathers rows until a cut, or until it has too many, and then stores them
//! as one file for each partition. Nobody reads these files before a manifest names them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use weir_connector_api::{OperatorError, PreparedOutput, Result, SinkContext, SinkCut, SinkWriter, target};
use weir_connector_kit::change_buffer::{ChangeBuffer, ChangeWriter, Refusal, TargetKind};
use weir_core::Batch;
use weir_file_store::fit::keep_fitting_rows;
use weir_file_store::{PartitionedWriter, RowPlace, TableFiles};

use crate::catalog::{Catalog, Table};
use crate::columns::Conversion;
use crate::data_file::{self, WrittenFile};
use crate::error::{BAD_RECORD, TABLE};
use crate::keyed_rows::{KeyLayout, KeyedRows};
use crate::marker::attempt_of;
use crate::output::{Flush, Output, is_still_valid};
use crate::partition::{Partition, Partitioner};
use crate::sink_settings::written_fields;
use crate::store::Store;

/// Rows with the table's columns, and their numbers by partition. Without partitions, they are not listed.
type Placed = (RecordBatch, BTreeMap<Partition, Vec<usize>>);

/// How rows become files of the table.
struct Layout {
    table: Table,
    conversion: Conversion,
    partitioner: Partitioner,
    store: Store,
    directory: String,
}

/// Writes the files of one subtask.
pub struct IcebergWriter {
    catalog: Catalog,
    layout: Arc<Layout>,
    files: PartitionedWriter<Partition>,
    /// Absent for appends.
    keyed: Option<KeyedRows>,
    /// What is stored since the last cut.
    output: Output,
    /// Whether the table has got rows of this writer, or of those that it goes on from.
    has_written: bool,
}

impl IcebergWriter {
    /// Writes to a table that has all columns of the input. Its files go to `directory`.
    pub fn open(
        catalog: Catalog,
        table: Table,
        store: Store,
        directory: String,
        key: &[String],
        context: &SinkContext,
    ) -> Result<Box<dyn SinkWriter>> {
        let changes = ChangeBuffer::partitioned(context, key, TargetKind::Table)?;
        let (schema, spec) = (table.metadata.current_schema(), table.metadata.default_partition_spec());
        let partitioner = Partitioner::new(spec, schema).map_err(|reason| table.name.refused(reason))?;
        let conversion = Conversion::to_table(schema.as_struct());
        let key =
            Vec::from_iter(key.iter().filter_map(|name| Some(schema.as_struct().field_by_name(name)?.id)));
        let keys = (!key.is_empty()).then(|| KeyLayout::new(schema, &key, &store, &directory)).transpose()?;
        let output = Output {
            table: table.metadata.uuid().to_string(),
            directory: directory.clone(),
            schema_id: schema.schema_id(),
            spec_id: spec.spec_id(),
            attempt: attempt_of(context.token),
            previous: None,
            files: Vec::new(),
            key,
            flushes: Vec::new(),
        };
        Ok(changes.before(IcebergWriter {
            has_written: target::saved_id(&context.restored, &catalog.table_url()).is_some(),
            catalog,
            layout: Arc::new(Layout { table, conversion, partitioner, store, directory }),
            files: PartitionedWriter::new(&context.memory),
            keyed: keys.map(|layout| KeyedRows::new(layout, context)),
            output,
        }))
    }

    /// Takes over the table's schema of today, if that no longer requires a value that the writer's does.
    async fn follow_definition(&mut self) -> Result<()> {
        let loaded = self.catalog.load().await;
        let Some(table) = loaded?.filter(|of| of.metadata.uuid().to_string() == self.output.table) else {
            return Ok(());
        };
        let (before, now) = (self.layout.table.metadata.current_schema(), table.metadata.current_schema());
        let is_required = |id: i32| now.field_by_id(id).is_some_and(|field| field.required);
        if before.field_id_to_fields().values().all(|field| !field.required || is_required(field.id)) {
            return Ok(());
        }
        // The files of one cut have one schema, so the new one must describe those that are written.
        let has_all =
            before.field_id_to_name_map().iter().all(|(id, name)| now.field_id_by_name(name) == Some(*id));
        let spec = table.metadata.partition_spec_by_id(self.output.spec_id);
        let Some(spec) = spec.filter(|_| has_all && is_still_valid(before, &table)) else {
            let message = format!("{} has got other columns, for which the sink must restart", table.name);
            return Err(OperatorError::external(TABLE, message));
        };
        let partitioner = Partitioner::new(spec, now).map_err(|reason| table.name.refused(reason))?;
        let conversion = Conversion::to_table(now.as_struct());
        self.store_gathered().await?;
        self.output.schema_id = now.schema_id();
        let (store, directory) = (self.layout.store.clone(), self.output.directory.clone());
        if let Some(keyed) = &mut self.keyed {
            keyed.layout = KeyLayout::new(now, &self.output.key, &store, &directory)?;
        }
        self.layout = Arc::new(Layout { table, conversion, partitioner, store, directory });
        Ok(())
    }

    /// Gathers all rows, or none.
    ///
    /// **Errors**: why the table cannot hold one of them.
    fn keep(&mut self, batch: &Batch) -> Result<(), String> {
        let (keys, written) = self.keyed.as_ref().map(|keyed| keyed.divide(batch)).transpose()?.unzip();
        let (rows, partitions) = self.layout.placed(written.as_ref().unwrap_or(&batch.records))?;
        let values = partitions.keys().flatten().flatten().map(|value| 64 + value.len());
        let places = partitions.values().map(|rows| 2 * size_of::<RowPlace>() * rows.len());
        let batch = self.files.hold(rows, values.chain(places).sum());
        if let Some((keyed, keys)) = self.keyed.as_mut().zip(keys) {
            keyed.keep(keys, (batch, partitions));
            return Ok(());
        }
        for (partition, rows) in partitions {
            match self.layout.partitioner.is_constant() {
                true => self.files.assign_all(partition),
                false => self.files.assign(partition, rows.into_iter().map(|row| (batch, row))),
            }
        }
        Ok(())
    }

    async fn store_gathered(&mut self) -> Result<()> {
        let (layout, Output { files, flushes, .. }) = (Arc::clone(&self.layout), &mut self.output);
        let Some(keyed) = &mut self.keyed else { return self.files.roll(layout, files).await };
        let (before, removed_keys) = (files.len(), keyed.flush(&mut self.files).await?);
        self.files.roll(layout, files).await?;
        if files.len() > before || removed_keys.is_some() {
            flushes.push(Flush { file_count: files.len() - before, removed_keys });
        }
        Ok(())
    }
}

#[async_trait]
impl ChangeWriter for IcebergWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        let mut refused = Vec::new();
        if batch.num_rows() > 0 && self.keep(&batch).is_err() {
            self.follow_definition().await?;
            let input = batch.records.schema_ref();
            let shown = Vec::from_iter(written_fields(input).iter().flat_map(|of| input.index_of(of.name())));
            refused = keep_fitting_rows(&batch, BAD_RECORD, &shown, |part| self.keep(part))?;
        }
        if self.files.is_full() || self.keyed.as_ref().is_some_and(KeyedRows::is_full) {
            self.store_gathered().await?;
        }
        Ok(refused)
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        self.store_gathered().await?;
        let mut prepared = PreparedOutput::default();
        if self.output.placed_files().next().is_some() {
            prepared.items.push(self.output.save().into());
            self.output.take_files();
            self.has_written = true;
            if let SinkCut::Checkpoint(checkpoint) = cut {
                self.output.previous = Some(checkpoint.0);
            }
        }
        if self.has_written && cut != SinkCut::End {
            prepared.tables.push(target::save(&self.catalog.table_url(), &self.output.table)?);
        }
        Ok(prepared)
    }

    async fn abort(&mut self) {
        for file in self.output.take_files() {
            if let Err(error) = self.layout.store.delete(&file.path(&self.output.directory)).await {
                tracing::warn!("a file that was never committed stays as an orphan: {error}");
            }
        }
    }
}

impl Layout {
    /// The rows with the table's columns, and by partition.
    ///
    /// **Errors**: why the table cannot hold one of them.
    fn placed(&self, rows: &RecordBatch) -> Result<Placed, String> {
        let (rows, mut partitions) = (self.conversion.apply(rows)?, BTreeMap::<_, Vec<_>>::new());
        if self.partitioner.is_constant() {
            partitions.insert(self.partitioner.partition(&rows, 0)?, Vec::new());
            return Ok((rows, partitions));
        }
        for row in 0..rows.num_rows() {
            partitions.entry(self.partitioner.partition(&rows, row)?).or_default().push(row);
        }
        Ok((rows, partitions))
    }
}

#[async_trait]
impl TableFiles for Layout {
    type Partition = Partition;
    type File = WrittenFile;

    fn encode(
        &self,
        partition: Partition,
        rows: impl Iterator<Item = Result<RecordBatch>>,
    ) -> Result<(WrittenFile, Bytes)> {
        let schemas = (&**self.table.metadata.current_schema(), &self.conversion.schema);
        data_file::encode(schemas, &partition, rows)
    }

    async fn store(&self, file: &WrittenFile, bytes: Bytes) -> Result<()> {
        self.store.write(&file.path(&self.directory), bytes).await
    }
}
