//! Groups of one slice on disk: keys and partials, one value of the state store per key group. So a window
//! that is too large for memory is emitted key group by key group. The slice and the key group are known, so
//! values do not contain them.
//!
//! When single keys are looked up (late rows update windows), a key group has many small values, each for a
//! range of hashes.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow_schema::{Schema, SchemaRef};
use arrow_select::concat::concat;
use arrow_select::interleave::interleave_record_batch;
use weir_operator_api::Result;
use weir_state::layout::{Layout, StateRows};
use weir_state::store::Entries;
use weir_state::{KeyTable, StateError, StateSpace, rows_codec, steps};

use super::groups::{Accumulators, GroupShape, Groups};
use super::restored::{RestoredGroups, counted_bytes};
use super::rows::{Rows, Values};
use super::state::WindowContext;
use super::{output::times, state};
use crate::long_rows::rows_at_once;

/// About how many rows a value has. This bounds the memory for reading it.
const VALUE_ROWS: usize = if cfg!(test) { 1 } else { 64 * 1024 };
/// Rows of a value when single keys are looked up: enough for a blob file.
const FINE_VALUE_ROWS: usize = if cfg!(test) { 2 } else { 256 };
/// Bytes of values that are written at once.
const WRITE_BYTES: usize = 1 << 20;
/// Bytes of restored groups that are sorted by key group at once.
const SORTED_BYTES: usize = if cfg!(test) { 2048 } else { 8 << 20 };

/// One run. Its values are deleted with it.
#[derive(Debug)]
pub(super) struct SliceRun {
    space: StateSpace,
    number: u64,
    slice_start: i64,
    /// All values, sorted by key group, with older layers first.
    values: Vec<GroupValue>,
}

/// One value: some rows of one key group.
#[derive(Clone, Copy, Debug)]
struct GroupValue {
    group: u32,
    /// Its number within the run.
    index: u32,
    /// Least and greatest hash of its keys if they are sorted by hash; otherwise the whole range.
    hashes: (u64, u64),
}

/// Groups in memory that go into a run: a layer, or a shadow with the keys of its layer.
pub(super) struct RunPart<'a> {
    pub(super) keys: &'a KeyTable,
    pub(super) accumulators: &'a Accumulators,
    pub(super) ids: Vec<Range<u32>>,
}

impl<'a> RunPart<'a> {
    /// The groups of a layer from an id on.
    pub(super) fn of(layer: &'a Groups, first: u32) -> Self {
        let ids = first..layer.keys.id_bound() as u32;
        RunPart { keys: &layer.keys, accumulators: &layer.accumulators, ids: vec![ids] }
    }

    /// As [`Groups::rows_at_once`].
    fn rows_at_once(&self, most: usize) -> usize {
        rows_at_once(most, (self.keys.long_bytes() + self.accumulators.long_bytes()) / self.keys.len().max(1))
    }
}

/// The formats of rows of slices.
#[derive(Clone)]
pub(super) struct SliceRowsLayout {
    pub(super) layout: Layout,
    pub(super) context: WindowContext,
    value_schema: SchemaRef,
    key_count: usize,
    /// Whether single keys are looked up.
    is_fine: bool,
}

impl SliceRowsLayout {
    pub(super) fn new(shape: &GroupShape, context: WindowContext, is_fine: bool) -> Self {
        let layout = state::slices(shape);
        let key_count = shape.key_types.len();
        // The columns are key group, keys, start of the slice, partials.
        let fields =
            layout.schema().fields().iter().enumerate().skip(1).filter(|(index, _)| *index != 1 + key_count);
        let value_schema = Arc::new(Schema::new(fields.map(|(_, field)| field.clone()).collect::<Vec<_>>()));
        SliceRowsLayout { layout, context, value_schema, key_count, is_fine }
    }

    /// Some groups as rows of a checkpoint.
    pub(super) fn rows(&self, groups: &Groups, ids: &[u32], slice_start: i64) -> Result<RecordBatch> {
        let mut columns = groups.keys.columns(ids)?;
        columns.push(times(std::iter::repeat_n(slice_start, ids.len())));
        columns.extend(groups.accumulators.partials(ids)?);
        Ok(self.layout.keyed_batch(self.context.key_groups(&groups.keys, ids), columns)?)
    }

    /// Some groups as rows of a value.
    fn value_rows(&self, groups: &RunPart<'_>, ids: &[u32]) -> Result<RecordBatch> {
        let columns =
            groups.keys.columns(ids)?.into_iter().chain(groups.accumulators.partials(ids)?).collect();
        Ok(RecordBatch::try_new_with_options(self.value_schema.clone(), columns, &self.row_count(ids.len()))?)
    }

    /// Cuts the ids of one key group into values, each with its range of hashes.
    fn cut_into_values(&self, groups: &RunPart<'_>, of_group: &[u32]) -> Vec<(Vec<u32>, (u64, u64))> {
        if !self.is_fine {
            let rows = groups.rows_at_once(VALUE_ROWS);
            return of_group.chunks(rows).map(|ids| (ids.to_vec(), (0, u64::MAX))).collect();
        }
        let mut by_hash: Vec<(u64, u32)> =
            of_group.iter().map(|id| (groups.keys.hash_of(*id), *id)).collect();
        by_hash.sort_unstable();
        let range = |chunk: &[(u64, u32)]| (chunk[0].0, chunk[chunk.len() - 1].0);
        let ids = |chunk: &[(u64, u32)]| chunk.iter().map(|id| id.1).collect();
        by_hash.chunks(groups.rows_at_once(FINE_VALUE_ROWS)).map(|chunk| (ids(chunk), range(chunk))).collect()
    }

    /// Without keys and aggregates a row has no columns.
    fn row_count(&self, rows: usize) -> RecordBatchOptions {
        RecordBatchOptions::new().with_row_count(Some(rows))
    }

    /// The rows of a checkpoint as those of a value. Columns are copied: they may be parts of one buffer,
    /// which each of them would keep in memory and count as its own.
    pub(super) fn to_value(&self, rows: &StateRows) -> Result<RecordBatch> {
        let (keys, partials) = (&rows.columns[..self.key_count], &rows.columns[self.key_count + 1..]);
        // Arrow does not copy a single part.
        let copy = |column: &ArrayRef| concat(&[column.as_ref(), column.slice(0, 0).as_ref()]);
        let columns = keys.iter().chain(partials).map(copy).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(self.value_schema.clone(), columns)?)
    }

    /// The key group of each row of a value.
    pub(super) fn key_groups(&self, rows: &RecordBatch) -> Result<Vec<u32>> {
        self.context.key_groups_of(&rows.columns()[..self.key_count], rows.num_rows())
    }

    /// The rows of a value as those of a checkpoint.
    pub(super) fn to_checkpoint(
        &self,
        rows: &RecordBatch,
        key_groups: Vec<u32>,
        slice_start: i64,
    ) -> Result<RecordBatch> {
        let (keys, partials) = rows.columns().split_at(self.key_count);
        let start = [times(std::iter::repeat_n(slice_start, rows.num_rows()))];
        let columns = keys.iter().cloned().chain(start).chain(partials.iter().cloned()).collect();
        Ok(self.layout.keyed_batch(key_groups, columns)?)
    }

    /// The rows of a value, to be added to groups.
    pub(super) fn to_rows(&self, rows: &RecordBatch, slice_start: i64) -> Result<Rows> {
        let (keys, partials) = rows.columns().split_at(self.key_count);
        let starts = vec![slice_start; rows.num_rows()];
        Rows::new(keys.to_vec(), starts.into(), Values::Partials(partials.to_vec()))
    }
}

impl SliceRun {
    /// Writes the groups of some layers, oldest first, and restored groups.
    pub(super) fn write(
        (space, number): (StateSpace, u64),
        layout: &SliceRowsLayout,
        slice_start: i64,
        layers: &[RunPart<'_>],
        restored: &RestoredGroups,
    ) -> Result<SliceRun> {
        let sorted: Vec<SortedIds> =
            layers.iter().map(|layer| SortedIds::new(layer, layout.context)).collect();
        let mut run = SliceRun { space, number, slice_start, values: Vec::new() };
        let mut unwritten = Unwritten::default();
        for group in 0..layout.context.key_group_count() {
            for (layer, ids) in layers.iter().zip(&sorted) {
                for (ids, hashes) in layout.cut_into_values(layer, ids.of_group(group)) {
                    run.append(group, hashes, &layout.value_rows(layer, &ids)?, &mut unwritten)?;
                }
            }
        }
        let restored: Vec<&RecordBatch> = restored.batches().map(|(_, batch)| batch.as_ref()).collect();
        for batches in steps(&restored, (usize::MAX, SORTED_BYTES), |batch| counted_bytes(batch)) {
            run.append_unsorted(layout, batches, &mut unwritten)?;
        }
        unwritten.write(&run)?;
        run.values.sort_unstable_by_key(|value| (value.group, value.index));
        Ok(run)
    }

    /// Adds a value for each key group that has rows in these batches.
    fn append_unsorted(
        &mut self,
        layout: &SliceRowsLayout,
        batches: &[&RecordBatch],
        unwritten: &mut Unwritten,
    ) -> Result<()> {
        let mut by_group = vec![Vec::new(); layout.context.key_group_count() as usize];
        for (index, batch) in batches.iter().enumerate() {
            for (row, group) in layout.key_groups(batch)?.into_iter().enumerate() {
                by_group[group as usize].push((index, row));
            }
        }
        for (group, rows) in (0..).zip(by_group).filter(|(_, rows)| !rows.is_empty()) {
            self.append(group, (0, u64::MAX), &interleave_record_batch(batches, &rows)?, unwritten)?;
        }
        Ok(())
    }

    fn append(
        &mut self,
        group: u32,
        hashes: (u64, u64),
        rows: &RecordBatch,
        unwritten: &mut Unwritten,
    ) -> Result<()> {
        let value = GroupValue { group, index: self.values.len() as u32, hashes };
        // The value is noted before it is written, so that it is deleted with the run in any case.
        self.values.push(value);
        unwritten.push(self, value, rows_codec::encode(rows)?)
    }

    /// Its number. Nothing else that the operator numbers has the same one.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Start of the slice.
    pub(super) fn slice_start(&self) -> i64 {
        self.slice_start
    }

    /// The key groups with rows, in order.
    pub(super) fn key_groups(&self) -> impl Iterator<Item = u32> {
        self.values.chunk_by(|a, b| a.group == b.group).map(|values| values[0].group)
    }

    /// The rows of one key group, value by value.
    pub(super) fn read(&self, group: u32) -> impl Iterator<Item = Result<RecordBatch>> {
        self.values_of(group).iter().map(|value| self.read_value(value))
    }

    /// The rows of one key group, value by value. Values without any of these hashes are skipped.
    ///
    /// **Shapes**: sorted hashes.
    pub(super) fn read_some(&self, group: u32, hashes: &[u64]) -> impl Iterator<Item = Result<RecordBatch>> {
        let has_some = move |value: &&GroupValue| {
            let (least, greatest) = value.hashes;
            hashes.get(hashes.partition_point(|hash| *hash < least)).is_some_and(|hash| *hash <= greatest)
        };
        self.values_of(group).iter().filter(has_some).map(|value| self.read_value(value))
    }

    fn values_of(&self, group: u32) -> &[GroupValue] {
        let start = self.values.partition_point(|value| value.group < group);
        let len = self.values[start..].partition_point(|value| value.group == group);
        &self.values[start..start + len]
    }

    fn key(&self, value: &GroupValue) -> Vec<u8> {
        let mut key = self.number.to_be_bytes().to_vec();
        key.extend(value.index.to_be_bytes());
        key
    }

    fn read_value(&self, value: &GroupValue) -> Result<RecordBatch> {
        let value = self.space.get(&[self.key(value)])?.pop().flatten().ok_or(StateError::Lost)?;
        Ok(rows_codec::decode(&value)?)
    }
}

impl Drop for SliceRun {
    fn drop(&mut self) {
        let keys: Vec<_> = self.values.iter().map(|value| self.key(value)).collect();
        // The values are deleted with the whole space at the latest, when the operator ends.
        if let Err(error) = self.space.delete(&keys) {
            tracing::warn!("groups of a finished window stay on disk: {error}");
        }
    }
}

/// Values of a run that are not written yet.
#[derive(Default)]
struct Unwritten {
    entries: Entries,
    bytes: usize,
}

impl Unwritten {
    fn push(&mut self, run: &SliceRun, value: GroupValue, bytes: Vec<u8>) -> Result<()> {
        self.bytes += bytes.len();
        self.entries.push((run.key(&value), bytes));
        if self.bytes >= WRITE_BYTES { self.write(run) } else { Ok(()) }
    }

    fn write(&mut self, run: &SliceRun) -> Result<()> {
        self.bytes = 0;
        if self.entries.is_empty() {
            return Ok(());
        }
        Ok(run.space.put(std::mem::take(&mut self.entries))?)
    }
}

/// Ids of groups, sorted by key group with a counting sort. They are there only while memory is used up, so
/// they take few bytes.
struct SortedIds {
    ids: Vec<u32>,
    /// Where the ids of each key group end.
    ends: Vec<u32>,
}

/// Ids whose key groups are found at once.
const SORT_STEP: usize = if cfg!(test) { 2 } else { 16 * 1024 };

impl SortedIds {
    fn new(groups: &RunPart<'_>, context: WindowContext) -> Self {
        let steps = || {
            groups.ids.iter().flat_map(|range| {
                range.clone().step_by(SORT_STEP).map(move |start| {
                    let ids: Vec<u32> = (start..range.end.min(start + SORT_STEP as u32)).collect();
                    (context.key_groups(groups.keys, &ids), ids)
                })
            })
        };
        let mut ends = vec![0u32; context.key_group_count() as usize + 1];
        steps().for_each(|(of_ids, _)| of_ids.iter().for_each(|group| ends[*group as usize + 1] += 1));
        (1..ends.len()).for_each(|group| ends[group] += ends[group - 1]);
        let mut ids = vec![0; groups.ids.iter().map(|ids| ids.len()).sum()];
        // Each entry is the start of its group, and becomes its end.
        for (group, id) in steps().flat_map(|(of_ids, ids)| of_ids.into_iter().zip(ids)) {
            let place = &mut ends[group as usize];
            ids[*place as usize] = id;
            *place += 1;
        }
        SortedIds { ids, ends }
    }

    fn of_group(&self, group: u32) -> &[u32] {
        let group = group as usize;
        let start = if group == 0 { 0 } else { self.ends[group - 1] };
        &self.ids[start as usize..self.ends[group] as usize]
    }
}
