//! The distinct values of one argument in all groups. It passes each value on to a call when it comes to a
//! group for the first time, and again when it has gone. It does not know what the calls compute.
//!
//! Each pair of a group and a value is a key of a table of its own, in the key group of its group. So one
//! group with millions of values is copied for a checkpoint, written to disk and loaded value by value.
//!
//! Calls with different filters share the set. A pair has one bit per call, or one count where rows are taken
//! back. The rows of a batch are first reduced to their pairs, so a hot value is looked up once.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::take::take;
use weir_core::Batch;
use weir_core::batch::{EventTimeArray, is_changing};
use weir_core::key_hash::{hash_columns, mix};
use weir_operator_api::{OperatorContext, OperatorError, Result};
use weir_state::keyed::CopiedColumns;
use weir_state::layout::Column;
use weir_state::{KeyIds, KeyTable, KeyedMemory, SlotIndex};

use super::aggregate::{argument_of, for_each_counted};
use super::calls::Calls;
use crate::versioned::{Contents, TableKeys, VersionedState};
use crate::window::accumulator::Input;

/// The rows of a batch, with their groups.
pub(super) struct GroupedRows<'a> {
    pub(super) batch: &'a Batch,
    pub(super) key_columns: &'a [usize],
    /// The group of each row.
    pub(super) ids: &'a [u32],
    /// Empty if no row is ever taken back.
    pub(super) signs: &'a [i8],
    /// The version at which each group began, and that of this batch.
    pub(super) born: &'a [i64],
    pub(super) version: i64,
}

/// The values that have come or gone for one call.
pub(super) struct PassedValues {
    pub(super) call: usize,
    pub(super) ids: Vec<u32>,
    pub(super) input: Input,
    pub(super) signs: Vec<i8>,
}

pub(super) struct DistinctSet {
    calls: Vec<usize>,
    pub(super) state: VersionedState<Marks>,
    /// The key columns, then the value.
    schema: SchemaRef,
    is_counted: bool,
    has_ttl: bool,
    pairs: BatchPairs,
}

/// Numbers the pairs of one batch.
struct BatchPairs {
    values: KeyTable,
    hashes: Vec<u64>,
    value_ids: Vec<u32>,
    index: SlotIndex,
    /// The pair of each row.
    of_row: Vec<u32>,
    /// The first row of each pair.
    first_rows: Vec<u32>,
}

impl BatchPairs {
    fn number(&mut self, ids: &[u32], column: &ArrayRef) -> Result<()> {
        let columns = std::slice::from_ref(column);
        hash_columns(columns, &mut self.hashes)?;
        self.values.clear();
        self.values.intern(columns, &self.hashes, &mut self.value_ids)?;
        let BatchPairs { value_ids, index, of_row, first_rows, .. } = self;
        index.clear();
        index.reserve(ids.len());
        first_rows.clear();
        of_row.clear();
        // The group and the pair with which each value came last: mostly it comes with the same again.
        let mut last = vec![(u32::MAX, 0); self.values.id_bound()];
        for ((row, id), value) in (0u32..).zip(ids).zip(value_ids.iter()) {
            let last = &mut last[*value as usize];
            if last.0 != *id {
                let (hash, next) = (mix((u64::from(*id) << 32) | u64::from(*value)), first_rows.len() as u32);
                let is_equal = |pair: u32| {
                    let first = first_rows[pair as usize] as usize;
                    (ids[first], value_ids[first]) == (*id, *value)
                };
                *last = (*id, index.find_or_insert(hash, is_equal, || next));
                if last.1 == next {
                    first_rows.push(row);
                }
            }
            of_row.push(last.1);
        }
        Ok(())
    }

    /// The latest event time of each pair.
    fn latest(&self, times: &EventTimeArray) -> Vec<i64> {
        let mut latest = vec![i64::MIN; self.first_rows.len()];
        for (pair, time) in self.of_row.iter().zip(times) {
            latest[*pair as usize] = latest[*pair as usize].max(time.unwrap_or(i64::MIN));
        }
        latest
    }
}

impl DistinctSet {
    /// The set of some calls. `keys` has the key columns of the groups.
    pub(super) fn new(
        number: usize,
        (calls, all): (Vec<usize>, &Calls),
        (keys, ttl_us): (&Schema, Option<i64>),
        context: &OperatorContext,
    ) -> Result<Self> {
        let value_type = all.get(calls[0]).argument.clone();
        let value_type = value_type.ok_or_else(|| OperatorError::internal("DISTINCT has no argument"))?;
        // Columns are named by their places, so that no key can have the name of the value.
        let types = keys.fields().iter().map(|field| field.data_type()).chain([&value_type]);
        let fields = types
            .enumerate()
            .map(|(place, data_type)| Field::new(place.to_string(), data_type.clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let ids = KeyIds::within(keys.fields().len(), &schema, context.key_group_count)?;
        let is_counted = is_changing(&context.inputs[0]);
        let marks = Marks { words: Vec::new(), width: if is_counted { calls.len() } else { 1 } };
        let keys = TableKeys { name: format!("distinct-{number}"), ids, schema: &schema, ttl_us };
        let state = VersionedState::new(keys, marks, context)?;
        let values = KeyTable::new(&[value_type])?;
        let (hashes, value_ids, index, of_row, first_rows) = Default::default();
        let pairs = BatchPairs { values, hashes, value_ids, index, of_row, first_rows };
        Ok(DistinctSet { calls, state, schema, is_counted, has_ttl: ttl_us.is_some(), pairs })
    }

    /// What the rows of a batch add to the words of its pairs.
    fn words_of_pairs(&self, rows: &GroupedRows<'_>, inputs: &[Input], width: usize) -> Vec<i64> {
        let of_row = &self.pairs.of_row;
        let mut words = vec![0; self.pairs.first_rows.len() * width];
        for (place, input) in self.calls.iter().map(|call| &inputs[*call]).enumerate() {
            if self.is_counted {
                let add =
                    |row: usize| words[of_row[row] as usize * width + place] += i64::from(rows.signs[row]);
                for_each_counted(of_row.len(), input, add);
            } else {
                for_each_counted(of_row.len(), input, |row| words[of_row[row] as usize] |= 1 << place);
            }
        }
        words
    }

    /// Applies the rows of a batch. `inputs` are those of all calls of the operator.
    pub(super) fn apply(&mut self, rows: &GroupedRows<'_>, inputs: &[Input]) -> Result<Vec<PassedValues>> {
        let column = argument_of(&inputs[self.calls[0]])?;
        self.pairs.number(rows.ids, column)?;
        let width = if self.is_counted { self.calls.len() } else { 1 };
        let added = self.words_of_pairs(rows, inputs, width);
        let added_to = |pair: usize| &added[pair * width..][..width];
        // Nulls, rows that pass no filter, and rows that came and went leave nothing behind.
        let matters = |pair: &usize| added_to(*pair).iter().any(|word| *word != 0);
        let pairs: Vec<usize> = (0..self.pairs.first_rows.len()).filter(matters).collect();
        if pairs.is_empty() {
            return Ok(Vec::new());
        }
        let first_rows = UInt32Array::from_iter_values(pairs.iter().map(|pair| self.pairs.first_rows[*pair]));
        let groups: Vec<u32> = first_rows.values().iter().map(|row| rows.ids[*row as usize]).collect();
        let columns = rows.key_columns.iter().map(|key| rows.batch.records.column(*key)).chain([column]);
        let columns =
            columns.map(|column| Ok(take(column, &first_rows, None)?)).collect::<Result<Vec<_>>>()?;
        let values = columns.last().cloned();
        let latest = rows.batch.event_times().filter(|_| self.has_ttl).map(|times| self.pairs.latest(times));
        let times =
            latest.map(|latest| EventTimeArray::from_iter_values(pairs.iter().map(|pair| latest[*pair])));

        let mut state = self.state.open();
        state.load(&RecordBatch::try_new(self.schema.clone(), columns)?)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        let (mut signs, mut gone) = (vec![vec![0i8; pairs.len()]; self.calls.len()], Vec::new());
        for (at, id) in keys.ids().iter().enumerate() {
            if columns.version(*id) < rows.born[groups[at] as usize] {
                columns.contents.clear(*id);
            }
            let words = columns.contents.of_mut(*id);
            let pass = |place: usize, sign: i8| signs[place][at] = sign;
            if !self.is_counted {
                add_bits(&mut words[0], added[pairs[at]], pass);
            } else if !add_counts(words, added_to(pairs[at]), pass) {
                gone.push(*id);
            }
        }
        columns.touch(keys.ids(), rows.version, times.as_ref());
        state.remove(&gone)?;
        state.shrink();
        let passed = |(call, signs): (&usize, Vec<i8>)| {
            let valid = NullBuffer::new(BooleanBuffer::collect_bool(signs.len(), |at| signs[at] != 0));
            let input = Input { values: values.clone(), valid: Some(valid) };
            PassedValues { call: *call, ids: groups.clone(), input, signs }
        };
        Ok(self.calls.iter().zip(signs).map(passed).collect())
    }
}

/// Sets bits, and passes on those that are new.
#[inline]
fn add_bits(word: &mut i64, added: i64, mut pass: impl FnMut(usize, i8)) {
    let mut new = (added & !*word) as u64;
    *word |= added;
    while new != 0 {
        pass(new.trailing_zeros() as usize, 1);
        new &= new - 1;
    }
}

/// Adds to counts, and passes on those that leave or reach zero. Returns whether any is left.
#[inline]
fn add_counts(counts: &mut [i64], added: &[i64], mut pass: impl FnMut(usize, i8)) -> bool {
    for (place, (count, added)) in counts.iter_mut().zip(added).enumerate() {
        // A value that is not there cannot go.
        let before = std::mem::replace(count, (*count + added).max(0));
        pass(place, i8::from(*count > 0) - i8::from(before > 0));
    }
    counts.iter().any(|count| *count > 0)
}

/// Some words per pair: one of bits, or a count for each call.
pub(super) struct Marks {
    words: Vec<i64>,
    width: usize,
}

impl Marks {
    fn of(&self, id: u32) -> &[i64] {
        &self.words[id as usize * self.width..][..self.width]
    }

    #[inline]
    fn of_mut(&mut self, id: u32) -> &mut [i64] {
        &mut self.words[id as usize * self.width..][..self.width]
    }
}

impl Contents for Marks {
    fn columns(&self) -> weir_state::Result<Vec<Column>> {
        Ok((0..self.width).map(|place| Column::new(format!("marks.{place}"), DataType::Int64)).collect())
    }

    fn resize(&mut self, bound: usize) {
        self.words.resize(bound * self.width, 0);
    }

    fn clear(&mut self, id: u32) {
        self.of_mut(id).fill(0);
    }

    fn select(&self, ids: &[u32]) -> Self {
        Marks { words: ids.iter().flat_map(|id| self.of(*id)).copied().collect(), width: self.width }
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let column = |place: usize| {
            Arc::new(Int64Array::from_iter_values(ids.iter().map(|id| self.of(*id)[place]))) as ArrayRef
        };
        let columns = (0..self.width).map(column).collect();
        Ok(Box::new(move || Ok(columns)))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        for (place, column) in columns.iter().enumerate() {
            let words = column.as_primitive::<Int64Type>().values();
            ids.iter().zip(words).for_each(|(id, word)| self.of_mut(*id)[place] = *word);
        }
        Ok(())
    }

    fn size_bytes(&self) -> usize {
        self.words.capacity() * size_of::<i64>()
    }

    fn bytes_of(&self, _id: u32) -> usize {
        self.width * size_of::<i64>()
    }
}
