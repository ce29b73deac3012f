//! A multiset of rows per key, in an order (pure). `top_n` and `final_rows` keep whole rows in it, and
//! `group_aggregate` the values of `min`, `max`, `first` and `last` that may be taken back.
//!
//! Rows are bytes ([`codec`]). So are their orders, in Arrow's row format: none begins with another.
//! The first 16 bytes of an order are a number in the tree, so most comparisons read nothing else.
//!
//! A retraction names a row. Where ties are sorted by their rows, it finds the row in the same tree. Where
//! they are sorted by arrival, a second tree has the same entries by their rows.

mod codec;

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type, Int64Type};
use arrow_array::{Array, ArrayRef, Int64Array, ListArray, StructArray};
use arrow_buffer::OffsetBuffer;
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::{DataType, Field, Fields, Schema, SortOptions};
use weir_core::batch::CHANGE_COLUMN;
use weir_expr::order_item;
use weir_operator_api::OperatorError;
use weir_state::keyed::CopiedColumns;
use weir_state::layout::Column;
use weir_state::{ByteColumn, ByteSlices, Result, SortCodec, SortedLists};

use crate::versioned::Contents;

use codec::EntryCodec;

/// Ties are numbered away from here, so that a row can go to either end of them.
const MIDDLE: u64 = 1 << 63;

/// How rows with equal orders are sorted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TieOrder {
    /// By all their columns, whenever they came. Equal rows are one entry with a count.
    ByRow,
    /// The row that came first is in front.
    FirstInFront,
    /// The row that came last is in front.
    LastInFront,
}

/// The columns and the order of rows.
pub(crate) struct RowFormat {
    /// The indexes of the row's columns in the input.
    visible: Vec<usize>,
    fields: Fields,
    pub(crate) codec: EntryCodec,
    order_columns: Vec<(usize, SortOptions)>,
    order: RowConverter,
    ties: TieOrder,
    /// Whether rows are looked for by the second tree.
    is_indexed: bool,
}

impl RowFormat {
    /// Rows of a stream, without its column of changes. `order` has indexes of the row's columns.
    pub(crate) fn new(input: &Schema, order: &[(usize, SortOptions)], ties: TieOrder) -> Result<Self> {
        let visible: Vec<usize> =
            (0..input.fields().len()).filter(|column| input.field(*column).name() != CHANGE_COLUMN).collect();
        let nullable = |field: &Field| Field::new(field.name(), field.data_type().clone(), true);
        let fields: Fields = visible.iter().map(|column| nullable(input.field(*column))).collect();
        let sorted = |(column, options): &(usize, SortOptions)| {
            SortField::new_with_options(fields[*column].data_type().clone(), *options)
        };
        Ok(RowFormat {
            codec: EntryCodec::new(&fields, ties)?,
            order_columns: order.to_vec(),
            order: RowConverter::new(order.iter().map(sorted).collect())?,
            ties,
            is_indexed: ties != TieOrder::ByRow,
            visible,
            fields,
        })
    }

    /// As [`RowFormat::new`], by orderings as a job has them.
    pub(crate) fn ordered_by(
        input: &Schema,
        order_by: &[String],
        ties: TieOrder,
    ) -> weir_operator_api::Result<Self> {
        let visible = input.fields().iter().filter(|field| field.name() != CHANGE_COLUMN);
        let rows = Arc::new(Schema::new(visible.cloned().collect::<Fields>()));
        let mut order = Vec::new();
        for sql in order_by {
            let item = order_item(sql, &rows).map_err(|error| {
                OperatorError::internal("a planned ordering does not compile").because(error)
            })?;
            let options = SortOptions::new(item.is_descending, item.has_nulls_first());
            order.push((rows.index_of(&item.column)?, options));
        }
        Ok(RowFormat::new(input, &order, ties)?)
    }

    /// The format for rows that are never taken back: they need no second tree.
    pub(crate) fn without_retractions(self) -> Self {
        RowFormat { is_indexed: false, ..self }
    }

    pub(crate) fn ties(&self) -> TieOrder {
        self.ties
    }

    /// The first column of the order, if it descends.
    pub(crate) fn leading_descending_column(&self) -> Option<usize> {
        let (column, options) = self.order_columns.first()?;
        options.descending.then(|| self.visible[*column])
    }

    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    /// Bytes that sort like [`RowFormat::orders`] and may be stored. `codec` is that of its fields.
    pub(crate) fn stored_orders(&self, codec: &SortCodec, rows: &[ArrayRef]) -> Result<ByteSlices> {
        codec.encode_by(&Vec::from_iter(rows.iter().map(one_pattern_per_number)), &self.order_columns)
    }

    /// The columns of rows, of those of the input.
    pub(crate) fn rows_of(&self, input: &[ArrayRef]) -> Vec<ArrayRef> {
        self.visible.iter().map(|column| Arc::clone(&input[*column])).collect()
    }

    /// The columns of keys in a table.
    pub(crate) fn table_columns(&self) -> Vec<Column> {
        let rows = DataType::new_list(DataType::Struct(self.fields.clone()), true);
        vec![
            Column::new("rows", rows).of_rows(),
            Column::new("counts", DataType::new_list(DataType::Int64, true)),
        ]
    }

    /// Those columns for keys with so many entries each.
    pub(crate) fn copied(
        self: &Arc<Self>,
        lens: Vec<usize>,
        rows: ByteSlices,
        counts: Vec<i64>,
    ) -> CopiedColumns {
        let offsets = OffsetBuffer::<i32>::from_lengths(lens);
        let format = Arc::clone(self);
        Box::new(move || {
            let rows = StructArray::try_new(format.fields.clone(), format.codec.decode(rows.iter())?, None)?;
            let list = |values: ArrayRef| -> Result<ArrayRef> {
                let item = Arc::new(Field::new_list_field(values.data_type().clone(), true));
                Ok(Arc::new(ListArray::try_new(item, offsets.clone(), values, None)?))
            };
            Ok(vec![list(Arc::new(rows))?, list(Arc::new(Int64Array::from(counts)))?])
        })
    }

    /// What some rows are ordered by.
    pub(crate) fn orders(&self, rows: &[ArrayRef]) -> Result<Orders> {
        if self.order_columns.is_empty() {
            return Ok(Orders(None));
        }
        let columns = self.order_columns.iter().map(|(column, _)| one_pattern_per_number(&rows[*column]));
        Ok(Orders(Some(self.order.convert_columns(&columns.collect::<Vec<_>>())?)))
    }
}

/// `-0.0` ties with `0.0`, and every NaN is greater than all numbers.
pub(crate) fn one_pattern_per_number(column: &ArrayRef) -> ArrayRef {
    match column.data_type() {
        DataType::Float32 => {
            let one = |value: f32| if value.is_nan() { f32::NAN } else { value + 0.0 };
            Arc::new(column.as_primitive::<Float32Type>().unary::<_, Float32Type>(one))
        }
        DataType::Float64 => {
            let one = |value: f64| if value.is_nan() { f64::NAN } else { value + 0.0 };
            Arc::new(column.as_primitive::<Float64Type>().unary::<_, Float64Type>(one))
        }
        _ => Arc::clone(column),
    }
}

/// What the rows of a batch are ordered by.
pub(crate) struct Orders(Option<Rows>);

impl Orders {
    #[inline]
    pub(crate) fn get(&self, row: usize) -> Order<'_> {
        let bytes = self.0.as_ref().map_or(&[][..], |rows| rows.row(row).data());
        if let Some((prefix, rest)) = bytes.split_first_chunk::<16>() {
            return Order { prefix: u128::from_be_bytes(*prefix), rest };
        }
        let prefix = match (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
            // The two words overlap, and agree where they do.
            (Some(first), Some(last)) => {
                let [first, last] = [first, last].map(|word| u128::from(u64::from_be_bytes(*word)));
                (first << 64) | (last << (8 * (16 - bytes.len())))
            }
            _ => {
                (0..).zip(bytes).fold(0, |prefix, (at, byte)| prefix | (u128::from(*byte) << (120 - 8 * at)))
            }
        };
        Order { prefix, rest: &[] }
    }
}

/// What one row is ordered by. Lesser ones are in front.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Order<'a> {
    /// The first 16 bytes, filled up with zeros.
    pub(crate) prefix: u128,
    pub(crate) rest: &'a [u8],
}

impl Order<'_> {
    /// The time of an order that begins with a descending timestamp. After a byte for null, the row format
    /// has it with every bit flipped but the sign.
    #[inline]
    pub(crate) fn descending_time(self) -> i64 {
        (self.prefix >> 56) as i64 ^ i64::MAX
    }
}

/// An entry whose row is still to be set.
#[derive(Clone, Copy)]
pub(crate) struct Placed {
    key: u32,
    entry: u32,
    tie: u64,
}

/// Equal rows of one key.
pub(crate) struct Entry<'a> {
    pub(crate) order: Order<'a>,
    pub(crate) row: &'a [u8],
    pub(crate) count: i64,
}

#[derive(Clone, Copy, Default)]
struct Node {
    prefix: u128,
    /// Sorts equal orders by arrival; 0 where they are sorted by their rows, and in free nodes.
    tie: u64,
    count: i64,
}

/// Is greater for a row that came later than its ties.
fn arrival(ties: TieOrder, tie: u64) -> u64 {
    if ties == TieOrder::LastInFront { !tie } else { tie }
}

/// The bytes of entries.
#[derive(Default)]
struct EntryBytes {
    /// Orders from their 17th byte on.
    rests: ByteColumn,
    rows: ByteColumn,
}

impl EntryBytes {
    fn row(&self, entry: u32) -> &[u8] {
        self.rows.get(entry).unwrap_or_default()
    }

    fn order(&self, entry: u32, node: &Node) -> Order<'_> {
        Order { prefix: node.prefix, rest: self.rests.get(entry).unwrap_or_default() }
    }

    /// Compares an entry with a row.
    #[inline]
    fn compare(&self, entry: u32, node: &Node, (order, tie, row): (Order<'_>, u64, &[u8])) -> Ordering {
        let by_order = node.prefix.cmp(&order.prefix).then_with(|| self.order(entry, node).cmp(&order));
        by_order.then_with(|| if tie == 0 { self.row(entry).cmp(row) } else { node.tie.cmp(&tie) })
    }
}

#[derive(Clone, Copy, Default)]
struct KeySize {
    entries: usize,
    row_bytes: usize,
}

/// Rows by key id, in order.
pub(crate) struct SortedRows {
    format: Arc<RowFormat>,
    lists: SortedLists<Node>,
    /// The entries by their rows; equal rows in the order of their arrival.
    by_row: SortedLists<u32>,
    bytes: EntryBytes,
    sizes: Vec<KeySize>,
    arrived: u64,
}

impl SortedRows {
    pub(crate) fn new(format: Arc<RowFormat>) -> Self {
        let (lists, by_row, bytes) = Default::default();
        SortedRows { format, lists, by_row, bytes, sizes: Vec::new(), arrived: 0 }
    }

    pub(crate) fn format(&self) -> &Arc<RowFormat> {
        &self.format
    }

    /// How many entries a key has.
    #[inline]
    pub(crate) fn len(&self, key: u32) -> usize {
        self.sizes[key as usize].entries
    }

    /// How many entries all keys have.
    pub(crate) fn entry_count(&self) -> usize {
        self.lists.len()
    }

    /// Gives back the memory of entries that have gone.
    pub(crate) fn compact(&mut self) {
        *self = self.select(&Vec::from_iter(0..self.sizes.len() as u32));
    }

    /// Compares a row with the last entry of a key, apart from arrival. It is behind an empty list.
    pub(crate) fn compare_with_last(&self, key: u32, order: Order<'_>, row: &[u8]) -> Ordering {
        self.lists.last(key).map_or(Ordering::Greater, |last| {
            let node = self.lists.get(last);
            self.bytes.compare(last, node, (order, node.tie, row)).reverse()
        })
    }

    /// The entries of a key in order.
    pub(crate) fn entries(&self, key: u32) -> impl Iterator<Item = Entry<'_>> {
        self.lists.of(key).map(|(entry, node)| Entry {
            order: self.bytes.order(entry, node),
            row: self.bytes.row(entry),
            count: node.count,
        })
    }

    /// The order of the last entry of a key.
    pub(crate) fn last_order(&self, key: u32) -> Option<Order<'_>> {
        self.lists.last(key).map(|entry| self.bytes.order(entry, self.lists.get(entry)))
    }

    /// Whether a key has rows that are not equal. Only for rows that are taken back and sorted by arrival.
    pub(crate) fn has_different_rows(&self, key: u32) -> bool {
        let row = |found: Option<u32>| found.map(|found| self.bytes.row(*self.by_row.get(found)));
        self.len(key) > 1 && row(self.by_row.first(key)) != row(self.by_row.last(key))
    }

    /// Adds a row.
    pub(crate) fn add(&mut self, key: u32, order: Order<'_>, row: &[u8]) {
        self.add_counted(key, order, row, 1);
    }

    fn add_counted(&mut self, key: u32, order: Order<'_>, row: &[u8], count: i64) {
        let tie = self.next_tie();
        match if tie == 0 { self.find(key, order, row) } else { None } {
            Some(entry) => self.lists.get_mut(entry).count += count,
            None => self.insert(key, Entry { order, row, count }, tie),
        }
    }

    /// Gives a row its place before it is encoded: it may be pushed out by the next ones. Only for rows that
    /// are never taken back and are sorted by arrival.
    #[inline]
    pub(crate) fn place(&mut self, key: u32, order: Order<'_>) -> Placed {
        let tie = self.next_tie();
        Placed { key, entry: self.link(key, &Entry { order, row: &[], count: 1 }, tie), tie }
    }

    /// Whether an entry is still there.
    pub(crate) fn is_placed(&self, placed: Placed) -> bool {
        self.lists.get(placed.entry).tie == placed.tie
    }

    /// Sets the row of an entry that is still there.
    pub(crate) fn fill(&mut self, placed: Placed, row: &[u8]) {
        self.bytes.rows.set(placed.entry, row);
        self.sizes[placed.key as usize].row_bytes += row.len();
    }

    /// Takes a row back; of equal ones the one that came first. Returns whether it was there.
    pub(crate) fn take(&mut self, key: u32, order: Order<'_>, row: &[u8]) -> bool {
        let found =
            if self.format.is_indexed { self.take_indexed(key, row) } else { self.find(key, order, row) };
        let Some(entry) = found else { return false };
        let node = self.lists.get_mut(entry);
        node.count -= 1;
        if node.count == 0 {
            let (wanted, bytes) = ((order, node.tie, row), &self.bytes);
            self.lists.remove(key, |entry, node| bytes.compare(entry, node, wanted).is_lt());
            self.release(key, entry);
        }
        true
    }

    /// Takes back the first of the rows that have this order, and returns it.
    pub(crate) fn take_first(&mut self, key: u32, order: Order<'_>) -> Option<Vec<u8>> {
        let entry = self.lists.seek(key, |entry, node| self.bytes.order(entry, node) < order)?;
        if self.bytes.order(entry, self.lists.get(entry)) != order {
            return None;
        }
        let row = self.bytes.row(entry).to_vec();
        self.take(key, order, &row).then_some(row)
    }

    /// Removes the last entry of a key, which must not be in the second tree.
    pub(crate) fn remove_last(&mut self, key: u32) {
        if let Some(last) = self.lists.last(key) {
            self.lists.remove(key, |entry, _| entry != last);
            self.release(key, last);
        }
    }

    /// Moves the row of the last entry of a key to `rows`, and returns its count.
    pub(crate) fn pop_last(&mut self, key: u32, rows: &mut ByteSlices) -> Option<i64> {
        let last = self.lists.last(key)?;
        let (bytes, lists, ties) = (&self.bytes, &self.lists, self.format.ties);
        let count = lists.get(last).count;
        rows.push(bytes.row(last));
        if self.format.is_indexed {
            let place = |entry: u32| (bytes.row(entry), arrival(ties, lists.get(entry).tie));
            self.by_row.remove(key, |_, other| place(*other) < place(last));
        }
        self.remove_last(key);
        Some(count)
    }

    /// Adds entries that are in order, and belong behind all that a key has.
    pub(crate) fn append(&mut self, key: u32, rows: &[ArrayRef], counts: &[i64]) -> Result<()> {
        let (orders, encoded) = (self.format.orders(rows)?, self.format.codec.encode_columns(rows)?);
        for (at, count) in counts.iter().enumerate() {
            self.arrived += 1;
            let tie = if self.format.ties == TieOrder::ByRow { 0 } else { MIDDLE + self.arrived };
            self.insert(key, Entry { order: orders.get(at), row: encoded.row(at), count: *count }, tie);
        }
        Ok(())
    }

    fn next_tie(&mut self) -> u64 {
        self.arrived += 1;
        match self.format.ties {
            TieOrder::ByRow => 0,
            TieOrder::FirstInFront => MIDDLE + self.arrived,
            TieOrder::LastInFront => MIDDLE - self.arrived,
        }
    }

    fn find(&self, key: u32, order: Order<'_>, row: &[u8]) -> Option<u32> {
        let compare = |entry: u32, node: &Node| self.bytes.compare(entry, node, (order, 0, row));
        let found = self.lists.seek(key, |entry, node| compare(entry, node).is_lt());
        found.filter(|entry| compare(*entry, self.lists.get(*entry)).is_eq())
    }

    /// Removes a row from the second tree. Returns its entry.
    fn take_indexed(&mut self, key: u32, row: &[u8]) -> Option<u32> {
        let bytes = &self.bytes;
        let is_before = |_: u32, entry: &u32| bytes.row(*entry) < row;
        self.by_row.seek(key, is_before).filter(|found| bytes.row(*self.by_row.get(*found)) == row)?;
        self.by_row.remove(key, is_before).map(|(_, entry)| entry)
    }

    #[inline]
    fn link(&mut self, key: u32, new: &Entry<'_>, tie: u64) -> u32 {
        let (node, bytes) = (Node { prefix: new.order.prefix, tie, count: new.count }, &self.bytes);
        let is_before =
            |entry: u32, node: &Node| bytes.compare(entry, node, (new.order, tie, new.row)).is_lt();
        let entry = self.lists.insert(key, node, is_before);
        if !new.order.rest.is_empty() {
            self.bytes.rests.set(entry, new.order.rest);
        }
        self.sizes[key as usize].entries += 1;
        entry
    }

    fn insert(&mut self, key: u32, new: Entry<'_>, tie: u64) {
        let entry = self.link(key, &new, tie);
        self.fill(Placed { key, entry, tie }, new.row);
        if self.format.is_indexed {
            let (bytes, lists, ties) = (&self.bytes, &self.lists, self.format.ties);
            self.by_row.insert(key, entry, |_, other| {
                (bytes.row(*other), arrival(ties, lists.get(*other).tie)) < (new.row, arrival(ties, tie))
            });
        }
    }

    /// Frees the bytes of an entry that has left the tree.
    fn release(&mut self, key: u32, entry: u32) {
        let size = &mut self.sizes[key as usize];
        size.entries -= 1;
        size.row_bytes -= self.bytes.row(entry).len();
        self.bytes.rows.remove(entry);
        self.bytes.rests.remove(entry);
    }
}

/// In a table a key has two lists: its entries in order, and their counts.
impl Contents for SortedRows {
    fn columns(&self) -> Result<Vec<Column>> {
        Ok(self.format.table_columns())
    }

    fn resize(&mut self, bound: usize) {
        self.sizes.resize(bound, KeySize::default());
    }

    fn clear(&mut self, id: u32) {
        while self.by_row.remove(id, |_, _| false).is_some() {}
        while let Some((entry, _)) = self.lists.remove(id, |_, _| false) {
            self.release(id, entry);
        }
    }

    fn select(&self, ids: &[u32]) -> Self {
        let mut selected = SortedRows { arrived: self.arrived, ..SortedRows::new(Arc::clone(&self.format)) };
        selected.resize(ids.len());
        for (new, id) in (0u32..).zip(ids) {
            for (entry, (_, node)) in self.entries(*id).zip(self.lists.of(*id)) {
                selected.insert(new, entry, node.tie);
            }
        }
        selected
    }

    fn copy(&self, ids: &[u32]) -> Result<CopiedColumns> {
        let (mut rows, mut counts) = (ByteSlices::default(), Vec::new());
        for entry in ids.iter().flat_map(|id| self.entries(*id)) {
            rows.push(entry.row);
            counts.push(entry.count);
        }
        Ok(self.format.copied(ids.iter().map(|id| self.len(*id)).collect(), rows, counts))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> Result<()> {
        let (rows, counts) = entries_of(columns);
        let (orders, encoded) = (self.format.orders(&rows)?, self.format.codec.encode_columns(&rows)?);
        let mut start = 0;
        for (id, len) in ids.iter().zip(columns[0].as_list::<i32>().offsets().lengths()) {
            for at in 0..len {
                // Ties come again in the order in which they came.
                let row = start + if self.format.ties == TieOrder::LastInFront { len - 1 - at } else { at };
                self.add_counted(*id, orders.get(row), encoded.row(row), counts.value(row));
            }
            start += len;
        }
        Ok(())
    }

    fn size_bytes(&self) -> usize {
        let bytes = self.bytes.rows.size_bytes() + self.bytes.rests.size_bytes();
        let trees = self.lists.size_bytes() + self.by_row.size_bytes();
        bytes + trees + self.sizes.capacity() * size_of::<KeySize>()
    }

    fn bytes_of(&self, id: u32) -> usize {
        let size = self.sizes[id as usize];
        size.row_bytes + size.entries * 2 * size_of::<i64>()
    }
}

/// The entries of all keys of a table, key after key: the columns of their rows, and their counts.
pub(crate) fn entries_of(columns: &[ArrayRef]) -> (Vec<ArrayRef>, Int64Array) {
    let [rows, counts] = [&columns[0], &columns[1]].map(|column| {
        let lists = column.as_list::<i32>();
        let [start, end] = [0, lists.len()].map(|at| lists.value_offsets()[at] as usize);
        lists.values().slice(start, end - start)
    });
    (rows.as_struct().columns().to_vec(), counts.as_primitive::<Int64Type>().clone())
}
