//! The writer of `delta_sink`. It gathers rows until a cut, or until it has too many, and then stores them as
//! one file for each partition. Nobody reads these files before the log names them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow_schema::{ArrowError, Field, Schema, SchemaRef};
use async_trait::async_trait;
use bytes::Bytes;
use weir_connector_api::sink::SinkState;
use weir_connector_api::{
    CommitControl, OperatorError, PreparedOutput, Result, SinkContext, SinkCut, SinkWriter, target,
};
use weir_connector_kit::change_buffer::{ChangeBuffer, ChangeWriter, Refusal, TargetKind};
use weir_core::{Batch, Clock};
use weir_file_store::changes::{Change, Gathered, comparable, last_changes};
use weir_file_store::fit::keep_fitting_rows;
use weir_file_store::{PartitionedWriter, RowPlace, TableFiles};

use crate::action::{DataFile, PartitionValues};
use crate::columns::{self, convert, partition_value};
use crate::commit::{Flush, Output, attempt_number, check_layout};
use crate::data_file::{FileWriter, path_prefix};
use crate::error::{BAD_RECORD, finished, restore, save, save_overwrite};
use crate::overwrite::Overwrite;
use crate::settings::{SinkSettings, visible};
use crate::store::Store;
use crate::version::Version;

/// What a file of a flush has.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    /// The rows of a partition. Its rank orders the files by values, not by their spelling.
    Rows { rank: usize, values: PartitionValues },
    /// It is the last file.
    RemovedKeys,
}

/// The files of one flush.
struct FlushFiles {
    layout: Arc<Layout>,
    now_ms: i64,
}

/// How rows become files of one table. Its lists are positions in `schema`.
struct Layout {
    store: Arc<Store>,
    mark: String,
    /// The columns of the input, with the table's names and types. All may be null.
    schema: SchemaRef,
    /// Where the input has each of them.
    inputs: Vec<usize>,
    required: Vec<usize>,
    partition_by: Vec<usize>,
    key: Vec<usize>,
}

/// Writes the files of one subtask.
pub struct DeltaWriter {
    layout: Arc<Layout>,
    gathered: Vec<Gathered>,
    /// Holds the batches of `gathered`, in the same order.
    files: PartitionedWriter<Content>,
    clock: Arc<dyn Clock>,
    /// What is stored and not handed over yet.
    output: Output,
    /// How many of its flushes are in checkpoints, as those of an overwrite are until its end.
    saved_count: usize,
    /// Whether it has handed over an overwrite. A second one would replace the first with nothing.
    has_overwritten: bool,
    /// Whether the table has got rows of this writer, or of those that it goes on from.
    has_written: bool,
}

/// What a sink that overwrites has saved: its output so far, or nothing after it has handed that over.
///
/// **Errors**: `state-incompatible` if only one of the checkpoint and the settings is of an overwrite.
pub fn saved_overwrite(settings: &SinkSettings, restored: &[SinkState]) -> Result<Option<Option<Output>>> {
    let saved = restored.iter().find_map(|state| state.values.first());
    if !restored.is_empty() && saved.is_some() != settings.overwrite.is_some() {
        return Err(changed_overwrite());
    }
    saved.map(restore).transpose()
}

fn changed_overwrite() -> OperatorError {
    let message = "the Delta sink differs from that of the checkpoint in whether or what it overwrites: keep \
                   its table, key and partition, or start the job without the checkpoint";
    OperatorError::user("state-incompatible", message)
}

impl DeltaWriter {
    /// Writes to a version that has all columns of the input.
    pub fn open(
        version: &Version,
        settings: &SinkSettings,
        context: &SinkContext,
    ) -> Result<Box<dyn SinkWriter>> {
        let overwrite = settings.overwrite.as_ref().map(|of| Overwrite::new(version, of)).transpose()?;
        let mut writer = DeltaWriter {
            layout: Arc::new(Layout::new(version, &settings.key, &context.input)?),
            gathered: Vec::new(),
            files: PartitionedWriter::new(&context.memory),
            clock: Arc::clone(&context.clock),
            output: Output {
                table: version.metadata().id().to_owned(),
                schema: version.metadata().schema_string().to_owned(),
                attempt: attempt_number(context.token),
                previous: None,
                key: settings.key.clone(),
                flushes: Vec::new(),
                overwrite,
            },
            saved_count: 0,
            has_overwritten: false,
            has_written: target::saved_id(&context.restored, &version.store.name).is_some(),
        };
        match saved_overwrite(settings, &context.restored)? {
            Some(Some(saved)) => writer.resume(version, saved)?,
            Some(None) => writer.has_overwritten = true,
            None => {}
        }
        Ok(ChangeBuffer::partitioned(context, &settings.key, TargetKind::Table)?.before(writer))
    }

    /// Goes on with an overwrite. It is as old as the rows that it has read, also in a new job.
    fn resume(&mut self, version: &Version, saved: Output) -> Result<()> {
        let is_same = saved.table == self.output.table && saved.key == self.output.key;
        let both = self.output.overwrite.as_mut().zip(saved.overwrite.as_ref());
        let (now, before) = both
            .filter(|(now, before)| is_same && now.fixed == before.fixed)
            .ok_or_else(changed_overwrite)?;
        check_layout(version, &saved)?;
        now.since = now.since.min(before.since);
        (self.saved_count, self.output.flushes) = (saved.flushes.len(), saved.flushes);
        Ok(())
    }

    async fn prepare_overwrite(&mut self, overwrite: Overwrite, cut: SinkCut) -> Result<PreparedOutput> {
        let mut items = Vec::new();
        if cut == SinkCut::End && !self.has_overwritten {
            let store = Arc::clone(&self.layout.store);
            let files = Vec::from_iter(self.output.flushes.iter().flat_map(|flush| flush.files.clone()));
            // The commit checks again. A job that fails here leaves no output that waits to be published.
            let has_partitions = weir_blocking::spawn(move || {
                let version = Version::required(&store)?;
                let partitions = overwrite.partitions(&version, files.iter());
                if !partitions.is_empty() {
                    overwrite.check_unchanged(&version, &partitions, &CommitControl::default())?;
                }
                Ok(!partitions.is_empty())
            });
            items.extend(finished(has_partitions).await?.then(|| save_overwrite(&self.output).into()));
            self.output.flushes.clear();
            self.has_overwritten = true;
        }
        self.saved_count = self.output.flushes.len();
        let values = vec![save_overwrite(&(!self.has_overwritten).then_some(&self.output))];
        Ok(PreparedOutput { items, values, ..PreparedOutput::default() })
    }

    /// Takes over the table's columns of today, if they hold all that those of before did.
    async fn follow_definition(&mut self, input: &Schema) -> Result<()> {
        let store = Arc::clone(&self.layout.store);
        let version = finished(weir_blocking::spawn(move || Version::required(&store))).await?;
        let (table, schema) = (version.metadata().id(), version.metadata().schema_string());
        if table == self.output.table && *schema != self.output.schema {
            self.store_gathered().await?;
            check_layout(&version, &self.output)?;
            self.layout = Arc::new(Layout::new(&version, &self.output.key, input)?);
            self.output.schema.clone_from(schema);
        }
        Ok(())
    }

    /// Gathers all rows, or none.
    ///
    /// **Errors**: why the table cannot hold one of them.
    fn keep(&mut self, batch: &Batch) -> Result<(), String> {
        let gathered = self.layout.converted(batch)?;
        // Sorting rows into files takes some words for each.
        self.files.hold(gathered.rows.clone(), 48 * gathered.rows.num_rows());
        self.gathered.push(gathered);
        Ok(())
    }

    async fn store_gathered(&mut self) -> Result<()> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        let (layout, gathered) = (Arc::clone(&self.layout), std::mem::take(&mut self.gathered));
        let now_ms = self.clock.wall_unix_us() / 1000;
        let contents = finished(weir_blocking::spawn(move || layout.contents(&gathered))).await?;
        let removes_keys = matches!(contents.last(), Some((Content::RemovedKeys, _)));
        contents.into_iter().for_each(|(content, places)| self.files.assign(content, places));
        let (table, mut files) = (FlushFiles { layout: Arc::clone(&self.layout), now_ms }, Vec::new());
        self.files.roll(Arc::new(table), &mut files).await?;
        let flush = Flush { removed_keys: files.pop_if(|_| removes_keys), files };
        let checked = self.output.overwrite.as_ref().map_or(Ok(()), |overwrite| overwrite.check_rows(&flush));
        if flush.all_files().next().is_some() {
            self.output.flushes.push(flush);
        }
        checked
    }
}

#[async_trait]
impl ChangeWriter for DeltaWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<Refusal>> {
        let mut refused = Vec::new();
        if batch.num_rows() > 0 {
            if self.has_overwritten {
                let message = "the Delta sink had finished its overwrite at the checkpoint, and gets more \
                               rows: start the job without the checkpoint";
                return Err(OperatorError::user("state-incompatible", message));
            }
            if self.keep(&batch).is_err() {
                self.follow_definition(batch.records.schema_ref()).await?;
                let shown = self.layout.inputs.clone();
                refused = keep_fitting_rows(&batch, BAD_RECORD, &shown, |part| self.keep(part))?;
            }
        }
        if self.files.is_full() {
            self.store_gathered().await?;
        }
        Ok(refused)
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        self.store_gathered().await?;
        if let Some(overwrite) = self.output.overwrite.clone() {
            return self.prepare_overwrite(overwrite, cut).await;
        }
        let mut prepared = PreparedOutput::default();
        if !self.output.flushes.is_empty() {
            prepared.items.push(save(&self.output).into());
            self.output.flushes.clear();
            self.has_written = true;
            if let SinkCut::Checkpoint(checkpoint) = cut {
                self.output.previous = Some(checkpoint.0);
            }
        }
        if self.has_written && cut != SinkCut::End {
            prepared.tables.push(target::save(&self.layout.store.name, &self.output.table)?);
        }
        Ok(prepared)
    }

    async fn abort(&mut self) {
        let (layout, flushes) = (Arc::clone(&self.layout), self.output.flushes.split_off(self.saved_count));
        let removed = weir_blocking::spawn(move || {
            let mut files = flushes.iter().flat_map(Flush::all_files);
            files.try_for_each(|file| layout.store.delete(layout.store.locate(&file.path)?))
        });
        if let Err(error) = finished(removed).await {
            tracing::warn!("files that were never committed stay until the table's cleanup: {error}");
        }
    }
}

impl Layout {
    fn new(version: &Version, key: &[String], whole: &Schema) -> Result<Layout> {
        let (table, input) = (version.schema()?, visible(whole));
        let (mut fields, mut inputs, mut required) = (Vec::new(), Vec::new(), Vec::new());
        for column in table.fields() {
            let Some(index) = columns::position(input.fields(), column.name()) else { continue };
            required.extend((!column.is_nullable()).then_some(fields.len()));
            inputs.push(whole.index_of(input.field(index).name())?);
            fields.push(Field::new(column.name(), column.data_type().clone(), true));
        }
        let schema = Arc::new(Schema::new(fields));
        let find = |names: &[String]| -> Vec<usize> {
            names.iter().filter_map(|name| columns::position(schema.fields(), name)).collect()
        };
        let (partition_by, key) = (find(version.metadata().partition_columns()), find(key));
        let store = Arc::clone(&version.store);
        Ok(Layout { store, mark: version.mark(), schema, inputs, required, partition_by, key })
    }

    /// **Errors**: why the table cannot hold one of the rows.
    fn converted(&self, batch: &Batch) -> Result<Gathered, String> {
        let changes = Change::of_rows(batch);
        let is_written = |row: &usize| changes.get(*row).is_none_or(|change| *change == Change::Write);
        let written = || (0..batch.num_rows()).filter(is_written);
        let mut columns = Vec::new();
        for (index, (field, input)) in self.schema.fields().iter().zip(&self.inputs).enumerate() {
            let refusal = |reason: String| format!("the column '{}' cannot hold it: {reason}", field.name());
            // Of a row that is not written, only the key counts.
            let mut column = match written().next().is_none() && !self.key.contains(&index) {
                true => arrow_array::new_null_array(field.data_type(), batch.num_rows()),
                false => convert(batch.records.column(*input), field.data_type())
                    .map_err(|error| refusal(error.to_string()))?,
            };
            if self.partition_by.contains(&index) {
                column = without_empty_texts(column).map_err(|error| refusal(error.to_string()))?;
            }
            if self.required.contains(&index) && written().any(|row| column.is_null(row)) {
                return Err(refusal("it is NOT NULL in the table".to_owned()));
            }
            if self.partition_by.contains(&index) && field.data_type().is_temporal() {
                // This is quicker than spelling each value.
                let is_odd = |row: &usize| columns::time_of(&column, *row).is_none();
                written()
                    .filter(is_odd)
                    .try_for_each(|row| partition_value(&column, row).map(drop))
                    .map_err(refusal)?;
            }
            columns.push(column);
        }
        let rows =
            RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(|error| error.to_string())?;
        Ok(Gathered { rows, changes })
    }

    /// The files to write, and the rows of each.
    fn contents(&self, gathered: &[Gathered]) -> Result<Vec<(Content, Vec<RowPlace>)>> {
        let (written, removed) = last_changes(gathered, &self.key)?;
        let mut contents = Vec::new();
        for (rank, places) in self.partitions(gathered, written)?.into_iter().enumerate() {
            let (batch, row) = places[0];
            let mut values = PartitionValues::new();
            for (name, index) in self.partition_names().zip(&self.partition_by) {
                let value = partition_value(gathered[batch].rows.column(*index), row);
                values.insert(name, value.map_err(OperatorError::internal)?);
            }
            contents.push((Content::Rows { rank, values }, places));
        }
        contents.extend((!removed.is_empty()).then_some((Content::RemovedKeys, removed)));
        Ok(contents)
    }

    fn partition_names(&self) -> impl Iterator<Item = String> {
        self.partition_by.iter().map(|index| self.schema.field(*index).name().clone())
    }

    /// The rows of each partition that has some, in their order.
    fn partitions(&self, gathered: &[Gathered], places: Vec<RowPlace>) -> Result<Vec<Vec<RowPlace>>> {
        if self.partition_by.is_empty() {
            return Ok(Vec::from_iter((!places.is_empty()).then_some(places)));
        }
        let (values, mut partitions) = (comparable(gathered, &self.partition_by)?, BTreeMap::new());
        for (batch, row) in places {
            partitions.entry(values[batch].row(row)).or_insert_with(Vec::new).push((batch, row));
        }
        Ok(partitions.into_values().collect())
    }
}

#[async_trait]
impl TableFiles for FlushFiles {
    type Partition = Content;
    type File = DataFile;

    fn encode(
        &self,
        content: Content,
        rows: impl Iterator<Item = Result<RecordBatch>>,
    ) -> Result<(DataFile, Bytes)> {
        let Layout { mark, schema, partition_by, key, .. } = &*self.layout;
        let (columns, place): (Vec<usize>, _) = match content {
            Content::RemovedKeys => (key.clone(), (format!("{mark}/keys"), PartitionValues::new())),
            Content::Rows { values, .. } => {
                let columns = (0..schema.fields().len()).filter(|index| !partition_by.contains(index));
                let prefix = path_prefix(mark, &Vec::from_iter(self.layout.partition_names()), &values);
                (columns.collect(), (prefix, values))
            }
        };
        let mut writer = FileWriter::new(Arc::new(schema.project(&columns)?))?;
        for rows in rows {
            writer.write(&rows?.project(&columns)?)?;
        }
        writer.encoded(place, self.now_ms)
    }

    async fn store(&self, file: &DataFile, bytes: Bytes) -> Result<()> {
        let (store, path) = (Arc::clone(&self.layout.store), file.path.clone());
        finished(weir_blocking::spawn(move || store.write(&path, bytes))).await
    }
}

/// Delta takes an empty partition value for null.
fn without_empty_texts(values: ArrayRef) -> Result<ArrayRef, ArrowError> {
    match values.as_string_opt::<i32>() {
        Some(texts) => arrow_select::nullif::nullif(texts, &BooleanArray::from_unary(texts, str::is_empty)),
        None => Ok(values),
    }
}
