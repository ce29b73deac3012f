//! What the newest row of each key is ordered by (pure). Most jobs order by one time. A few numbers and
//! times are kept as words, and any other columns as bytes that compare like them.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMicrosecondType;
use arrow_array::{Array, ArrayRef, PrimitiveArray, RecordBatch};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{DataType, Schema, SchemaRef, SortOptions, TimeUnit};
use weir_core::Present;
use weir_core::batch::event_time_index;
use weir_expr::order_item;
use weir_operator_api::{OperatorError, Result};
use weir_state::keyed::CopiedColumns;
use weir_state::{ByteColumn, WordRows};

use super::forgetting::Verdict;

/// The columns of the order, and the newest values of each key.
pub(super) struct Order {
    columns: Vec<usize>,
    newest: Newest,
}

enum Newest {
    /// One timestamp, ascending. [`UNKNOWN`] for keys without a row, [`NULL`] for rows without a time.
    Time(Vec<i64>, DataType),
    /// Whole numbers, dates and times.
    Words(WordRows),
    /// As bytes that compare like the columns.
    Bytes(ByteColumn, Arc<RowConverter>),
}

const UNKNOWN: i64 = i64::MIN;
/// Older than all times.
const NULL: i64 = i64::MIN + 1;

impl Order {
    pub(super) fn new(order_by: &[String], input: &SchemaRef) -> Result<Self> {
        let missing =
            || OperatorError::internal("last_by_key was planned without an order and without event time");
        let items: Vec<(usize, SortOptions)> = if order_by.is_empty() {
            vec![(event_time_index(input).ok_or_else(missing)?, SortOptions::default())]
        } else {
            let item = |sql: &String| -> Result<(usize, SortOptions)> {
                let item = order_item(sql, input).map_err(|error| {
                    OperatorError::internal("a planned ordering does not compile").because(error)
                })?;
                // Greater bytes are newer, so nulls are the oldest unless the ordering says otherwise.
                let options = SortOptions::new(item.is_descending, item.nulls_first.unwrap_or(true));
                Ok((input.index_of(&item.column)?, options))
            };
            order_by.iter().map(item).collect::<Result<_>>()?
        };
        let typed: Vec<(DataType, SortOptions)> = items
            .iter()
            .map(|(column, options)| (input.field(*column).data_type().clone(), *options))
            .collect();
        let newest = match (typed.as_slice(), WordRows::new(&typed)) {
            ([(data_type, SortOptions { descending: false, nulls_first: true })], _)
                if matches!(data_type, DataType::Timestamp(TimeUnit::Microsecond, _)) =>
            {
                Newest::Time(Vec::new(), data_type.clone())
            }
            (_, Some(words)) => Newest::Words(words),
            (_, None) => {
                let field = |(data_type, options): &(DataType, SortOptions)| {
                    SortField::new_with_options(data_type.clone(), *options)
                };
                let converter = RowConverter::new(typed.iter().map(field).collect())?;
                Newest::Bytes(ByteColumn::default(), Arc::new(converter))
            }
        };
        Ok(Order { columns: items.into_iter().map(|(column, _)| column).collect(), newest })
    }

    /// Whether the order is that of event time.
    pub(super) fn is_by_event_time(&self, input: &SchemaRef) -> bool {
        matches!(self.newest, Newest::Time(..)) && event_time_index(input) == self.columns.first().copied()
    }

    /// The columns in the table of a checkpoint.
    pub(super) fn table(&self, input: &Schema) -> Vec<weir_state::layout::Column> {
        // An order may have the same column twice.
        let column = |(index, column): (usize, &usize)| {
            let field = input.field(*column);
            weir_state::layout::Column::new(
                format!("order.{index}.{}", field.name()),
                field.data_type().clone(),
            )
        };
        self.columns.iter().enumerate().map(column).collect()
    }

    /// The columns of a batch that the order is by.
    pub(super) fn columns_of(&self, records: &RecordBatch) -> Vec<ArrayRef> {
        self.columns.iter().map(|column| records.column(*column).clone()).collect()
    }

    /// Compares rows with the newest ones of their keys. `verdict` says how each row is treated. A row that
    /// is at least as new becomes the newest one. `take` gets it, with whether its key is new.
    #[inline]
    pub(super) fn offer(
        &mut self,
        columns: &[ArrayRef],
        ids: &[u32],
        present: Present,
        verdict: impl Fn(usize) -> Verdict,
        mut take: impl FnMut(usize, u32, bool),
    ) -> weir_state::Result<()> {
        let begins = |row: usize| match verdict(row) {
            Verdict::Compared => Some(false),
            Verdict::Begins => Some(true),
            Verdict::Ignored | Verdict::Late => None,
        };
        match &mut self.newest {
            Newest::Time(newest, _) => {
                let times = columns[0].as_primitive::<TimestampMicrosecondType>();
                for (row, id) in ids.iter().enumerate() {
                    let Some(begins) = begins(row) else { continue };
                    let time = if times.is_null(row) { NULL } else { times.value(row) };
                    let known = &mut newest[*id as usize];
                    if begins || time >= *known || present.displaces(time, *known) {
                        let is_new = begins || *known == UNKNOWN;
                        *known = time;
                        take(row, *id, is_new);
                    }
                }
            }
            Newest::Words(newest) => {
                let rows = newest.encode(columns);
                for (row, id) in ids.iter().enumerate() {
                    let Some(begins) = begins(row) else { continue };
                    let is_new = begins || !newest.holds(*id);
                    if is_new || newest.compare(*id, &rows, row).is_le() {
                        newest.set(*id, &rows, row);
                        take(row, *id, is_new);
                    }
                }
            }
            Newest::Bytes(newest, converter) => {
                let rows = converter.convert_columns(columns)?;
                for (row, id) in ids.iter().enumerate() {
                    let Some(begins) = begins(row) else { continue };
                    let bytes = rows.row(row).data();
                    let known = newest.get(*id);
                    if begins || known.is_none_or(|known| bytes >= known) {
                        let is_new = begins || known.is_none();
                        newest.set(*id, bytes);
                        take(row, *id, is_new);
                    }
                }
            }
        }
        Ok(())
    }

    /// Takes the rows of the next ids at once, where that is faster than offering them. Whether it did.
    pub(super) fn append(&mut self, columns: &[ArrayRef]) -> bool {
        let Newest::Words(newest) = &mut self.newest else { return false };
        newest.append(columns);
        true
    }

    /// What the newest rows of these keys are ordered by, as columns.
    pub(super) fn copy(&self, ids: &[u32]) -> CopiedColumns {
        match &self.newest {
            Newest::Time(newest, data_type) => {
                let times = ids.iter().map(|id| Some(newest[*id as usize]).filter(|time| *time != NULL));
                let times = times.collect::<PrimitiveArray<TimestampMicrosecondType>>();
                let times: ArrayRef = Arc::new(times.with_data_type(data_type.clone()));
                Box::new(move || Ok(vec![times]))
            }
            Newest::Words(newest) => {
                let rows = newest.select(ids);
                Box::new(move || Ok(rows.decode()))
            }
            Newest::Bytes(newest, converter) => {
                let (bytes, converter) = (newest.copy(ids), Arc::clone(converter));
                Box::new(move || {
                    let parser = converter.parser();
                    Ok(converter.convert_rows(bytes.iter().map(|row| parser.parse(row)))?)
                })
            }
        }
    }

    pub(super) fn resize(&mut self, bound: usize) {
        match &mut self.newest {
            Newest::Time(newest, _) => newest.resize(bound, UNKNOWN),
            Newest::Words(newest) => newest.resize(bound),
            Newest::Bytes(..) => {}
        }
    }

    /// Whether the key has a row.
    #[inline]
    pub(super) fn holds(&self, id: u32) -> bool {
        match &self.newest {
            Newest::Time(newest, _) => newest[id as usize] != UNKNOWN,
            Newest::Words(newest) => newest.holds(id),
            Newest::Bytes(newest, _) => newest.get(id).is_some(),
        }
    }

    pub(super) fn remove(&mut self, id: u32) {
        match &mut self.newest {
            Newest::Time(newest, _) => newest[id as usize] = UNKNOWN,
            Newest::Words(newest) => newest.remove(id),
            Newest::Bytes(newest, _) => newest.remove(id),
        }
    }

    /// What is kept of some keys, numbered anew in this order.
    pub(super) fn select(&self, ids: &[u32]) -> Self {
        let newest = match &self.newest {
            Newest::Time(newest, data_type) => {
                Newest::Time(ids.iter().map(|id| newest[*id as usize]).collect(), data_type.clone())
            }
            Newest::Words(newest) => Newest::Words(newest.select(ids)),
            Newest::Bytes(newest, converter) => Newest::Bytes(newest.select(ids), Arc::clone(converter)),
        };
        Order { columns: self.columns.clone(), newest }
    }

    /// Bytes that are kept of a key, where they can be more than a word.
    pub(super) fn bytes_of(&self, id: u32) -> usize {
        match &self.newest {
            Newest::Time(..) => 0,
            Newest::Words(newest) => newest.row_bytes(),
            Newest::Bytes(newest, _) => newest.get(id).map_or(0, <[u8]>::len),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        match &self.newest {
            Newest::Time(newest, _) => newest.capacity() * size_of::<i64>(),
            Newest::Words(newest) => newest.size_bytes(),
            Newest::Bytes(newest, _) => newest.size_bytes(),
        }
    }
}
