//! The writer of `delta_sink`. It gathers rows until a cut, or until it has too many, and then stores them as
//! one file for each partition. Nobody reads these files before the log names them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{ArrowError, Field, Schema, SchemaRef};
use arrow_select::interleave::interleave_record_batch;
use async_trait::async_trait;
use weir_connector_kit::split_updates::SplitUpdates;
use weir_core::{Batch, ChangeKind, Clock};
use weir_operator_api::sink::SinkState;
use weir_operator_api::{
    BadRecord, BufferShare, CommitControl, JsonRows, OperatorError, PreparedOutput, Result, SinkContext,
    SinkCut, SinkWriter, target,
};

use crate::action::{DataFile, PartitionValues};
use crate::columns::{self, convert, partition_value};
use crate::commit::{Flush, Output, attempt_number, check_layout};
use crate::data_file::{BATCH_ROWS, FileWriter, path_prefix};
use crate::error::{BAD_RECORD, finished, restore, save, save_overwrite};
use crate::overwrite::Overwrite;
use crate::settings::{SinkSettings, visible};
use crate::store::Store;
use crate::version::Version;

/// The rows that a writer gathers, in bytes: a sixteenth of its worker's memory, within these bounds.
const BUFFER_BYTES: (usize, usize) = (1 << 20, 64 << 20);

/// A row among those that are gathered: its batch, and its place there.
type RowPlace = (usize, usize);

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

/// Rows with the columns of the layout.
struct Gathered {
    rows: RecordBatch,
    /// What each row does; empty if all are written.
    changes: Vec<Change>,
    /// Why its only row is refused, if that is a `+U`.
    refusal: Option<String>,
}

/// What a row does to its key.
#[derive(Clone, Copy, PartialEq)]
enum Change {
    Write,
    Delete,
    /// Deletes, unless the rest of its update is refused.
    Retract,
    Refused,
}

impl Change {
    fn of_rows(batch: &Batch) -> Vec<Change> {
        let of = |kind: &i8| match ChangeKind::from_i8(*kind) {
            Some(kind) if kind.is_addition() => Change::Write,
            Some(ChangeKind::UpdateBefore) => Change::Retract,
            _ => Change::Delete,
        };
        batch.changes().map(|kinds| kinds.values().iter().map(of).collect()).unwrap_or_default()
    }
}

/// Writes the files of one subtask.
pub struct DeltaWriter {
    layout: Arc<Layout>,
    gathered: Vec<Gathered>,
    gathered_bytes: usize,
    gathered_bytes_max: usize,
    memory: BufferShare,
    clock: Arc<dyn Clock>,
    /// What is stored and not handed over yet.
    output: Output,
    /// How many of its flushes are in checkpoints, as those of an overwrite are until its end.
    saved_count: usize,
    /// Whether it has handed over an overwrite. A second one would replace the first with nothing.
    has_overwritten: bool,
    /// Whether the table has got rows of this writer, or of those that it goes on from.
    has_written: bool,
    split: SplitUpdates,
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
    pub fn new(version: &Version, settings: &SinkSettings, context: &SinkContext) -> Result<DeltaWriter> {
        let overwrite = settings.overwrite.as_ref().map(|of| Overwrite::new(version, of)).transpose()?;
        let mut writer = DeltaWriter {
            layout: Arc::new(Layout::new(version, &settings.key, &context.input)?),
            gathered: Vec::new(),
            gathered_bytes: 0,
            gathered_bytes_max: (context.memory.limit() / 16).clamp(BUFFER_BYTES.0, BUFFER_BYTES.1),
            memory: context.memory.buffer(),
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
            split: SplitUpdates::new(context),
        };
        match saved_overwrite(settings, &context.restored)? {
            Some(Some(saved)) => writer.resume(version, saved)?,
            Some(None) => writer.has_overwritten = true,
            None => {}
        }
        Ok(writer)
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

    fn keep(&mut self, gathered: Gathered) {
        let columns = gathered.rows.columns().iter();
        let bytes = columns.map(|column| column.to_data().get_slice_memory_size().unwrap_or(0) + 128);
        // Sorting rows into files takes some words for each.
        self.gathered_bytes += bytes.sum::<usize>() + 48 * gathered.rows.num_rows();
        self.gathered.push(gathered);
    }

    /// Gathers the rows that the table can hold. Halving finds the others.
    fn gather(&mut self, batch: &Batch, refused: &mut Vec<BadRecord>) -> Result<()> {
        let count = batch.num_rows();
        match self.layout.converted(batch, Change::of_rows(batch)) {
            Ok(gathered) => self.keep(gathered),
            Err(reason) if count == 1 => {
                let is_update =
                    batch.changes().is_some_and(|of| of.value(0) == ChangeKind::UpdateAfter as i8);
                if !self.layout.key.is_empty()
                    && let Ok(key) = self.layout.converted(batch, vec![Change::Refused])
                {
                    self.gathered_bytes += reason.len();
                    self.keep(Gathered { refusal: is_update.then(|| reason.clone()), ..key });
                } else if is_update {
                    self.split.refused(&[], &reason)?;
                }
                let row = batch.records.project(&self.layout.inputs)?;
                let mut line = Vec::new();
                let line = JsonRows::new(row.schema_ref()).write(&row, &mut line).ok().map(|()| line);
                let line = line.as_deref().map(<[u8]>::trim_ascii_end);
                refused.push(BadRecord::of_row((BAD_RECORD, reason), line, batch.source_record(0)));
            }
            Err(_) => {
                self.gather(&batch.slice(0, count / 2), refused)?;
                self.gather(&batch.slice(count / 2, count - count / 2), refused)?;
            }
        }
        Ok(())
    }

    async fn store_gathered(&mut self) -> Result<()> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        let (layout, gathered) = (Arc::clone(&self.layout), std::mem::take(&mut self.gathered));
        let now_ms = self.clock.wall_unix_us() / 1000;
        let mut split = std::mem::take(&mut self.split);
        let stored = move || layout.store(&gathered, &mut split, now_ms).map(|flush| (flush, split));
        let (flush, split) = finished(weir_blocking::spawn(stored)).await?;
        self.split = split;
        let checked = self.output.overwrite.as_ref().map_or(Ok(()), |overwrite| overwrite.check_rows(&flush));
        if flush.all_files().next().is_some() {
            self.output.flushes.push(flush);
        }
        self.gathered_bytes = 0;
        self.memory.set(0);
        checked
    }
}

#[async_trait]
impl SinkWriter for DeltaWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let mut refused = Vec::new();
        if batch.num_rows() > 0 {
            if self.has_overwritten {
                let message = "the Delta sink had finished its overwrite at the checkpoint, and gets more \
                               rows: start the job without the checkpoint";
                return Err(OperatorError::user("state-incompatible", message));
            }
            if let Ok(gathered) = self.layout.converted(&batch, Change::of_rows(&batch)) {
                self.keep(gathered);
            } else {
                self.follow_definition(batch.records.schema_ref()).await?;
                self.gather(&batch, &mut refused)?;
            }
        }
        self.memory.set(self.gathered_bytes);
        // A retraction waits for the rest of its update, which may be refused.
        let is_open = self.gathered.last().and_then(|of| of.changes.last()) == Some(&Change::Retract);
        if self.gathered_bytes >= self.gathered_bytes_max * if is_open { 2 } else { 1 } {
            self.store_gathered().await?;
        }
        Ok(refused)
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        self.store_gathered().await?;
        self.split.age();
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
    fn converted(&self, batch: &Batch, changes: Vec<Change>) -> Result<Gathered, String> {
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
        Ok(Gathered { rows, changes, refusal: None })
    }

    fn store(&self, gathered: &[Gathered], split: &mut SplitUpdates, now_ms: i64) -> Result<Flush> {
        let (written, removed) = self.last_changes(gathered, split)?;
        let in_files =
            Vec::from_iter((0..self.inputs.len()).filter(|index| !self.partition_by.contains(index)));
        let names =
            Vec::from_iter(self.partition_by.iter().map(|index| self.schema.field(*index).name().clone()));
        let (batches, mut files) = (projected(gathered, &in_files)?, Vec::new());
        for places in self.partitions(gathered, written)? {
            let (batch, row) = places[0];
            let mut values = PartitionValues::new();
            for (name, index) in names.iter().zip(&self.partition_by) {
                let value = partition_value(gathered[batch].rows.column(*index), row);
                values.insert(name.clone(), value.map_err(OperatorError::internal)?);
            }
            let place = (path_prefix(&self.mark, &names, &values), values);
            files.push(encoded(&batches, &places)?.finish(&self.store, place, now_ms)?);
        }
        let mut removed_keys: Option<DataFile> = None;
        if !removed.is_empty() {
            let place = (format!("{}/keys", self.mark), PartitionValues::new());
            let keys = encoded(&projected(gathered, &self.key)?, &removed)?;
            removed_keys = Some(keys.finish(&self.store, place, now_ms)?);
        }
        Ok(Flush { files, removed_keys })
    }

    /// The rows to write, and those whose keys are to be removed. Only the last change of a key counts.
    fn last_changes(
        &self,
        gathered: &[Gathered],
        split: &mut SplitUpdates,
    ) -> Result<(Vec<RowPlace>, Vec<RowPlace>)> {
        let of_batch = |(batch, of): (usize, &Gathered)| (0..of.rows.num_rows()).map(move |row| (batch, row));
        let mut places: Vec<RowPlace> = gathered.iter().enumerate().flat_map(of_batch).collect();
        let change = |(batch, row): &RowPlace| *gathered[*batch].changes.get(*row).unwrap_or(&Change::Write);
        if !self.key.is_empty() {
            let keys = comparable(gathered, &self.key)?;
            let key = |(batch, row): &RowPlace| keys[*batch].row(*row);
            places.sort_unstable_by(|one, two| key(one).cmp(&key(two)).then(two.cmp(one)));
            for (index, place) in places.iter().enumerate().rev() {
                let is_first_half = |of: &RowPlace| change(of) == Change::Retract && key(of) == key(place);
                match &gathered[place.0].refusal {
                    Some(_) if places.get(index + 1).is_some_and(is_first_half) => {}
                    Some(reason) => split.refused(key(place).as_ref(), reason)?,
                    None => split.accepted(key(place).as_ref()),
                }
            }
            let mut later: Option<RowPlace> = None;
            places.retain(|place| match (change(place), later.replace(*place)) {
                (Change::Retract, Some(later)) => {
                    change(&later) != Change::Refused || key(&later) != key(place)
                }
                (own, _) => own != Change::Refused,
            });
            places.dedup_by(|one, two| key(one) == key(two));
            for place in places.iter().filter(|place| change(place) == Change::Retract) {
                split.passed_on(key(place).as_ref());
            }
        }
        Ok(places.into_iter().partition(|place| change(place) == Change::Write))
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

/// Delta takes an empty partition value for null.
fn without_empty_texts(values: ArrayRef) -> Result<ArrayRef, ArrowError> {
    match values.as_string_opt::<i32>() {
        Some(texts) => arrow_select::nullif::nullif(texts, &BooleanArray::from_unary(texts, str::is_empty)),
        None => Ok(values),
    }
}

fn projected(gathered: &[Gathered], columns: &[usize]) -> Result<Vec<RecordBatch>> {
    gathered.iter().map(|of| Ok(of.rows.project(columns)?)).collect()
}

/// Some columns of each batch, as bytes that are equal where the values are.
fn comparable(gathered: &[Gathered], columns: &[usize]) -> Result<Vec<Rows>> {
    let batches = projected(gathered, columns)?;
    let converter = row_converter(batches[0].schema_ref())?;
    batches.iter().map(|rows| Ok(converter.convert_columns(rows.columns())?)).collect()
}

/// Makes bytes of rows, which are equal where the values are.
pub fn row_converter(schema: &Schema) -> Result<RowConverter> {
    Ok(RowConverter::new(schema.fields().iter().map(|of| SortField::new(of.data_type().clone())).collect())?)
}

fn encoded(batches: &[RecordBatch], places: &[RowPlace]) -> Result<FileWriter> {
    let mut writer = FileWriter::new(batches[0].schema())?;
    if places.len() == batches.iter().map(RecordBatch::num_rows).sum::<usize>() && places.is_sorted() {
        batches.iter().try_for_each(|rows| writer.write(rows))?;
        return Ok(writer);
    }
    let batches = Vec::from_iter(batches);
    for places in places.chunks(BATCH_ROWS) {
        writer.write(&interleave_record_batch(&batches, places)?)?;
    }
    Ok(writer)
}
