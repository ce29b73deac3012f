//! The *native* form of a keyed table in a checkpoint, which costs only what has changed. A disk format.
//! Savepoints, and checkpoints that an older release must read, have plain rows instead.
//!
//! ```text
//! TABLE~files    the files of its generation
//! TABLE~layers   a file `layers` with the numbers of its layers, the ids of each but the oldest, and `plan`
//! TABLE          the rows in memory. Those of a layer have the column `~id`, and its number as metadata
//! ```
//! The first two are *file tables*: each row is a part of a file. They belong to every subtask that gets one
//! of the key groups from their first column to their second, and must be read first and in order.

use std::sync::{Arc, LazyLock};

use arrow_array::cast::AsArray;
use arrow_array::types::{UInt32Type, UInt64Type};
use arrow_array::{ArrayRef, BinaryArray, BooleanArray, RecordBatch, StringArray, UInt32Array, UInt64Array};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use weir_core::KeyGroupRange;
use weir_core::key_group::KEY_GROUP_COUNT_MAX;

use crate::layers::{Layer, StoredIds};
use crate::state_table::{FrozenBatches, KEY_GROUP_COLUMN};
use crate::{FrozenPiece, FrozenTable, Generation, Result, StateError};

mod reader;

pub use crate::layers::LayerRows;
pub use reader::{IncomingFiles, IncomingLayers, LiveRows};

/// How the name of the table with a generation ends.
pub const FILES_SUFFIX: &str = "~files";
/// How the name of the table with layers ends.
pub const LAYERS_SUFFIX: &str = "~layers";

/// The lower bits of the number of a piece, which count the pieces of a subtask.
const COUNTER_BITS: u32 = 47;
const ID_COLUMN: &str = "~id";
const LAYER_KEY: &str = "layer";
const LAYER_LIST: &str = "layers";
/// The file with the hash of the plan that the layers were written under. Release 0.2 wrote none.
const LAYER_PLAN: &str = "plan";
/// Bytes of a file in one row. The worker cuts sections between rows.
const ROW_BYTES: usize = if cfg!(test) { 50 } else { 64 << 10 };

static FILE_SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
    Arc::new(Schema::new(vec![
        Field::new(KEY_GROUP_COLUMN, DataType::UInt32, false),
        Field::new("last_key_group", DataType::UInt32, false),
        Field::new("piece", DataType::UInt64, true),
        Field::new("name", DataType::Utf8, false),
        Field::new("offset", DataType::UInt64, false),
        Field::new("bytes", DataType::Binary, false),
    ]))
});

/// What a checkpoint may hold in the place of the rows of a piece.
pub struct NativeForm(Form);

enum Form {
    Generation(Generation),
    /// Newest first.
    Layers(KeyGroupRange, Vec<FrozenLayer>),
}

/// A layer at a barrier.
pub(crate) struct FrozenLayer {
    pub(crate) layer: Layer,
    pub(crate) stored_ids: Arc<StoredIds>,
    /// They have [ids](with_ids), and come once.
    pub(crate) rows: FrozenPiece,
}

/// One row of a file table.
pub(crate) struct Chunk<'r> {
    pub(crate) key_groups: KeyGroupRange,
    pub(crate) name: &'r str,
    pub(crate) offset: u64,
    pub(crate) bytes: &'r [u8],
}

/// Whether the table of this name is a file table.
pub fn is_file_table(name: &str) -> bool {
    name.ends_with(FILES_SUFFIX) || name.ends_with(LAYERS_SUFFIX)
}

/// The number of the piece that these rows of a file table were written in, if that had one.
pub fn piece_of(rows: &RecordBatch) -> Option<u64> {
    rows.column_by_name("piece")?.as_primitive_opt::<UInt64Type>()?.iter().next()?
}

/// The number of a piece. Subtasks, and the instances of an operator in one task, never give the same.
pub(crate) fn piece_number(key_groups: KeyGroupRange, counter: u64) -> u64 {
    (1 << 63) | (u64::from(key_groups.start) << COUNTER_BITS) | counter
}

/// The number that a subtask with these key groups gives to the piece with the same counter.
pub fn renumbered(number: u64, key_groups: KeyGroupRange) -> u64 {
    piece_number(key_groups, counter_of(number))
}

/// The counter in the number of a piece.
pub(crate) fn counter_of(number: u64) -> u64 {
    number & ((1 << COUNTER_BITS) - 1)
}

/// Keyed rows as a subtask means them that names their section for other key groups, after a rescale. Files
/// become its own, whole. Of other rows, only those of these key groups count, and their layer is
/// [renumbered].
///
/// **Errors**: the rows do not begin with key groups.
pub fn regrouped(rows: &RecordBatch, groups: KeyGroupRange) -> std::result::Result<RecordBatch, ArrowError> {
    if rows.schema_ref().fields() == FILE_SCHEMA.fields() {
        let mut columns = rows.columns().to_vec();
        columns[0] = Arc::new(UInt32Array::from(vec![groups.start; rows.num_rows()]));
        columns[1] = Arc::new(UInt32Array::from(vec![groups.end - 1; rows.num_rows()]));
        return RecordBatch::try_new(rows.schema(), columns);
    }
    let written = rows.columns().first().and_then(|column| column.as_primitive_opt::<UInt32Type>());
    let written =
        written.ok_or_else(|| ArrowError::SchemaError("keyed rows lack their key groups".into()))?;
    let is_named = BooleanArray::from_unary(written, |group| (groups.start..groups.end).contains(&group));
    let mut rows = filter_record_batch(rows, &is_named)?;
    if let Some(number) = layer_of(&rows) {
        rows.schema_metadata_mut().insert(LAYER_KEY.to_owned(), renumbered(number, groups).to_string());
    }
    Ok(rows)
}

fn layer_of(rows: &RecordBatch) -> Option<u64> {
    rows.schema_ref().metadata().get(LAYER_KEY)?.parse().ok()
}

pub(crate) fn incomplete(name: &str) -> StateError {
    StateError::incompatible(format!(
        "the checkpoint lacks the file {name:?} or a part of it; start from an earlier one, or a savepoint"
    ))
}

/// Bytes of a file, from an offset on, as rows of a file table.
pub(crate) fn chunk_rows(
    key_groups: KeyGroupRange,
    piece: Option<u64>,
    (name, offset): (&str, u64),
    bytes: Vec<u8>,
) -> Result<RecordBatch> {
    let starts = (0..bytes.len().max(1)).step_by(ROW_BYTES);
    let offsets = OffsetBuffer::from_lengths(starts.clone().map(|start| ROW_BYTES.min(bytes.len() - start)));
    let count = starts.len();
    let columns: Vec<ArrayRef> = vec![
        Arc::new(UInt32Array::from(vec![key_groups.start; count])),
        Arc::new(UInt32Array::from(vec![key_groups.end - 1; count])),
        Arc::new(UInt64Array::from(vec![piece; count])),
        Arc::new(StringArray::from(vec![name; count])),
        Arc::new(UInt64Array::from_iter_values(starts.map(|start| offset + start as u64))),
        Arc::new(BinaryArray::try_new(offsets, bytes.into(), None)?),
    ];
    Ok(RecordBatch::try_new(Arc::clone(&FILE_SCHEMA), columns)?)
}

fn chunks(rows: &RecordBatch) -> Result<impl Iterator<Item = Chunk<'_>>> {
    if rows.schema_ref().fields() != FILE_SCHEMA.fields() {
        return Err(StateError::incompatible("a table of files in the checkpoint has other columns"));
    }
    let [first, last] = [0, 1].map(|column| rows.column(column).as_primitive::<UInt32Type>());
    Ok((0..rows.num_rows()).map(move |row| Chunk {
        key_groups: KeyGroupRange { start: first.value(row), end: last.value(row).saturating_add(1) },
        name: rows.column(3).as_string::<i32>().value(row),
        offset: rows.column(4).as_primitive::<UInt64Type>().value(row),
        bytes: rows.column(5).as_binary::<i32>().value(row),
    }))
}

/// Rows with the id of each one's entry, for [`crate::SharedMemory::freeze_changes`].
pub fn with_ids(rows: RecordBatch, ids: Vec<u32>) -> Result<RecordBatch> {
    let (schema, mut columns, _) = rows.into_parts();
    let id = Arc::new(Field::new(ID_COLUMN, DataType::UInt32, false));
    let fields: Vec<_> = schema.fields().iter().cloned().chain([id]).collect();
    columns.push(Arc::new(UInt32Array::from(ids)));
    Ok(RecordBatch::try_new(Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())), columns)?)
}

/// The plain form of rows [with ids](with_ids).
pub(crate) fn without_ids(mut rows: RecordBatch) -> RecordBatch {
    rows.remove_column(rows.num_columns() - 1);
    rows.schema_metadata_mut().remove(LAYER_KEY);
    rows
}

impl FrozenPiece {
    /// The generation that has its rows, if one does.
    pub fn generation(&self) -> Option<&Generation> {
        match &self.run()?.0 {
            Form::Generation(generation) => Some(generation),
            Form::Layers(..) => None,
        }
    }

    pub(crate) fn of_generation(generation: Generation) -> Self {
        let (own, all) = (generation.clone(), KeyGroupRange { start: 0, end: KEY_GROUP_COUNT_MAX });
        let form = NativeForm(Form::Generation(generation));
        FrozenPiece::OfRun(0, Arc::new(move || own.rows(all)), Arc::new(form))
    }

    /// `layers` has the newest first.
    pub(crate) fn of_layers(key_groups: KeyGroupRange, layers: Vec<FrozenLayer>) -> Self {
        let pieces: Vec<FrozenPiece> = layers.iter().map(|layer| layer.rows.clone()).collect();
        let rows = move || -> FrozenBatches {
            Box::new(pieces.clone().into_iter().flat_map(|piece| piece.rows()).map(|it| it.map(without_ids)))
        };
        FrozenPiece::OfRun(0, Arc::new(rows), Arc::new(NativeForm(Form::Layers(key_groups, layers))))
    }
}

impl FrozenLayer {
    fn numbered_rows(&self) -> FrozenPiece {
        let (rows, number, stored_ids) = (self.rows.clone(), self.layer.number, Arc::clone(&self.stored_ids));
        let stored = move || -> FrozenBatches {
            let stored_ids = Arc::clone(&stored_ids);
            Box::new(rows.rows().map(move |rows| Ok(as_stored(rows?, number, &stored_ids)?)))
        };
        FrozenPiece::NumberedBatches(number, Arc::new(stored))
    }
}

/// Rows [with ids](with_ids) as the piece of a layer has them.
fn as_stored(mut rows: RecordBatch, number: u64, stored_ids: &StoredIds) -> Result<RecordBatch> {
    if stored_ids.restored_count() > 0 {
        let ids = rows.column(rows.num_columns() - 1).as_primitive::<UInt32Type>().values();
        let ids: Vec<u32> = ids.iter().map(|id| stored_ids.of(*id)).collect();
        rows = with_ids(without_ids(rows), ids)?;
    }
    rows.schema_metadata_mut().insert(LAYER_KEY.to_owned(), number.to_string());
    Ok(rows)
}

fn layer_files(groups: KeyGroupRange, layers: &[FrozenLayer], plan: u64) -> Vec<FrozenPiece> {
    let file = |frozen: &FrozenLayer| {
        let (layer, stored_ids) = (frozen.layer.clone(), Arc::clone(&frozen.stored_ids));
        let number = layer.number;
        let rows = move || {
            let ids = layer.hidden_ids(&stored_ids).encode();
            Ok(vec![chunk_rows(groups, Some(number), (&number.to_string(), 0), ids)?])
        };
        FrozenPiece::Numbered(number, Arc::new(rows))
    };
    let numbers: Vec<u8> = layers.iter().flat_map(|frozen| frozen.layer.number.to_le_bytes()).collect();
    let list = move || {
        let plan = chunk_rows(groups, None, (LAYER_PLAN, 0), plan.to_le_bytes().to_vec())?;
        Ok(vec![chunk_rows(groups, None, (LAYER_LIST, 0), numbers.clone())?, plan])
    };
    layers.iter().rev().skip(1).map(file).chain([FrozenPiece::Later(Arc::new(list))]).collect()
}

impl FrozenTable {
    /// What it has on disk: at most one generation for each instance of its operator.
    pub fn generations(&self) -> impl Iterator<Item = &Generation> {
        self.pieces.iter().filter_map(FrozenPiece::generation)
    }

    /// The tables of its native form: itself, then the file tables that it needs. Rows in memory come first,
    /// because the operator copies what it changes of them until they are written. See [`Generation::plan`].
    pub fn into_native(self, plan: u64) -> Vec<FrozenTable> {
        let rollback_at = self.rollback().map(|(at, _)| at);
        let (mut rows, mut files, mut lists, mut point_at) = (Vec::new(), Vec::new(), Vec::new(), None);
        for (at, piece) in self.pieces.into_iter().enumerate() {
            match piece.run().map(|form| &form.0) {
                Some(Form::Generation(generation)) => files.extend(generation.of_plan(plan).pieces()),
                Some(Form::Layers(key_groups, layers)) => {
                    rows.extend(layers.iter().map(FrozenLayer::numbered_rows));
                    lists.extend(layer_files(*key_groups, layers, plan));
                }
                None if Some(at) == rollback_at => {
                    point_at = Some(rows.len());
                    rows.push(piece);
                }
                None => rows.extend(Some(piece).filter(|it| !matches!(it, FrozenPiece::Rollback(..)))),
            }
        }
        if let Some([FrozenPiece::Rollback(_, count), rest @ ..]) = point_at.map(|at| &mut rows[at..]) {
            *count = rest.len();
        }
        let FrozenTable { name, version, scope, .. } = self;
        let tables = [("", rows), (LAYERS_SUFFIX, lists), (FILES_SUFFIX, files)].into_iter();
        tables
            .filter(|(suffix, pieces)| suffix.is_empty() || !pieces.is_empty())
            .map(|(suffix, pieces)| FrozenTable { name: format!("{name}{suffix}"), version, scope, pieces })
            .collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
