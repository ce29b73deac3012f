//! The values that conditions and measures read of kept rows. The matcher reads them one by one, as cells;
//! expressions get many cells at once, as arrays. It does not know keys or matches (pure).
//!
//! A cell is 128 bits: a whole number, a decimal, a date or a time itself, or the bits of a float. For any
//! other type it says where the bytes of the value are. So the matcher has no code for single types.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, Float32Array, Float64Array, PrimitiveArray, new_null_array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::{DataType, Field, Schema, TimeUnit};
use weir_state::row_codec::RowCodec;
use weir_state::{ByteColumn, Result};

/// One value.
pub(super) type Cell = i128;
/// No decimal has so many digits.
pub(super) const NULL: Cell = Cell::MIN;

/// How the values of one type become cells, and back.
pub(super) struct CellType {
    data_type: DataType,
    form: Form,
}

enum Form {
    Whole {
        read: fn(&dyn Array) -> Vec<Cell>,
        build: fn(&[Cell], &DataType) -> ArrayRef,
    },
    Float,
    /// In Arrow's row format, whose bytes compare as the values do. The cell is the slot of the row.
    Encoded {
        codec: RowCodec,
        null: Vec<u8>,
    },
}

impl CellType {
    pub(super) fn new(data_type: &DataType) -> Result<Self> {
        let form = match data_type {
            DataType::Int8 => whole::<Int8Type>(),
            DataType::Int16 => whole::<Int16Type>(),
            DataType::Int32 => whole::<Int32Type>(),
            DataType::Int64 => whole::<Int64Type>(),
            DataType::Date32 => whole::<Date32Type>(),
            DataType::Timestamp(TimeUnit::Microsecond, _) => whole::<TimestampMicrosecondType>(),
            DataType::Decimal128(..) => whole::<Decimal128Type>(),
            DataType::Float32 | DataType::Float64 => Form::Float,
            other => {
                let codec = RowCodec::new(&Schema::new(vec![Field::new("value", other.clone(), true)]))?;
                let null = codec.encode_columns(&[new_null_array(other, 1)])?.row(0).data().to_vec();
                Form::Encoded { codec, null }
            }
        };
        Ok(CellType { data_type: data_type.clone(), form })
    }

    pub(super) fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// The array of some cells. `bytes` has the values that are not numbers.
    pub(super) fn array(&self, cells: &[Cell], bytes: &ByteColumn) -> Result<ArrayRef> {
        let floats = cells.iter().map(|cell| float_of(*cell));
        Ok(match &self.form {
            Form::Whole { build, .. } => build(cells, &self.data_type),
            Form::Float if self.data_type == DataType::Float32 => {
                Arc::new(Float32Array::new(floats.map(|float| float as f32).collect(), nulls(cells)))
            }
            Form::Float => Arc::new(Float64Array::new(floats.collect(), nulls(cells))),
            Form::Encoded { codec, null } => {
                let bytes_of = |cell: &Cell| u32::try_from(*cell).ok().and_then(|slot| bytes.get(slot));
                codec.decode(cells.iter().map(|cell| bytes_of(cell).unwrap_or(null.as_slice())))?.remove(0)
            }
        })
    }
}

fn whole<T>() -> Form
where
    T: ArrowPrimitiveType<Native: Into<Cell> + TryFrom<Cell>>,
{
    Form::Whole {
        read: |array| array.as_primitive::<T>().values().iter().map(|value| (*value).into()).collect(),
        build: |cells, data_type| {
            let values = cells.iter().map(|cell| if *cell == NULL { 0 } else { *cell });
            let values = values.map(|cell| T::Native::try_from(cell).unwrap_or_default()).collect();
            Arc::new(PrimitiveArray::<T>::new(values, nulls(cells)).with_data_type(data_type.clone()))
        },
    }
}

fn nulls(cells: &[Cell]) -> Option<NullBuffer> {
    let is_valid = |row: usize| cells[row] != NULL;
    cells.contains(&NULL).then(|| NullBuffer::new(BooleanBuffer::collect_bool(cells.len(), is_valid)))
}

#[inline]
pub(super) fn float_of(cell: Cell) -> f64 {
    f64::from_bits(cell as u64)
}

#[inline]
pub(super) fn float_cell(float: f64) -> Cell {
    Cell::from(float.to_bits())
}

/// The values of all kept rows of a subtask. Each row has a slot.
pub(super) struct Values {
    types: Arc<[CellType]>,
    /// Slot after slot.
    cells: Vec<Cell>,
    /// For each value its bytes by slot, if it has any.
    bytes: Vec<ByteColumn>,
    slot_count: u32,
    free: Vec<u32>,
    /// Bytes of the longest value so far.
    pub(super) widest: usize,
}

impl Values {
    pub(super) fn new(types: Arc<[CellType]>) -> Self {
        let bytes = types.iter().map(|_| ByteColumn::default()).collect();
        Values { types, cells: Vec::new(), bytes, slot_count: 0, free: Vec::new(), widest: size_of::<Cell>() }
    }

    /// A slot for a row. It has no values before [`Values::write`].
    #[inline]
    pub(super) fn take_slot(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            self.slot_count += 1;
            self.slot_count - 1
        })
    }

    #[inline]
    pub(super) fn release(&mut self, slot: u32) {
        self.bytes.iter_mut().for_each(|bytes| bytes.remove(slot));
        self.free.push(slot);
    }

    /// **Shapes**: an array for each value, with a row for each slot.
    pub(super) fn write(&mut self, slots: &[u32], arrays: &[ArrayRef]) -> Result<()> {
        let width = self.types.len();
        self.cells.resize(self.slot_count as usize * width, NULL);
        for (value, array) in arrays.iter().enumerate() {
            let cells: Vec<Cell> = match &self.types[value].form {
                Form::Whole { read, .. } => read(array.as_ref()),
                Form::Float => {
                    let floats = arrow_cast::cast(array, &DataType::Float64)?;
                    floats.as_primitive::<Float64Type>().values().iter().copied().map(float_cell).collect()
                }
                Form::Encoded { codec, .. } => {
                    for (slot, row) in
                        slots.iter().zip(codec.encode_columns(std::slice::from_ref(array))?.iter())
                    {
                        self.bytes[value].set(*slot, row.data());
                        self.widest = self.widest.max(row.data().len());
                    }
                    slots.iter().map(|slot| Cell::from(*slot)).collect()
                }
            };
            let nulls = array.logical_nulls();
            for (row, (slot, cell)) in slots.iter().zip(cells).enumerate() {
                let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
                self.cells[*slot as usize * width + value] = if is_null { NULL } else { cell };
            }
        }
        Ok(())
    }

    /// Copies a row of other values of the same types. Returns its slot here.
    pub(super) fn copy_from(&mut self, other: &Values, from: u32) -> u32 {
        let (slot, width) = (self.take_slot(), self.types.len());
        self.cells.resize(self.slot_count as usize * width, NULL);
        for value in 0..width {
            let mut cell = other.cell(from, value);
            if let Some(bytes) = other.bytes_of(value, cell) {
                self.bytes[value].set(slot, bytes);
                cell = Cell::from(slot);
            }
            self.cells[slot as usize * width + value] = cell;
        }
        self.widest = other.widest;
        slot
    }

    #[inline]
    pub(super) fn cell(&self, slot: u32, value: usize) -> Cell {
        self.cells[slot as usize * self.types.len() + value]
    }

    /// Reads the first cell of some rows, so that their cache misses overlap.
    pub(super) fn prefetch(&self, slots: &[u32]) {
        let cells = slots.iter().filter_map(|slot| self.cells.get(*slot as usize * self.types.len()));
        std::hint::black_box(cells.fold(0, |all, cell| all ^ cell));
    }

    /// The bytes behind a cell of a value that is no number.
    pub(super) fn bytes_of(&self, value: usize, cell: Cell) -> Option<&[u8]> {
        self.bytes[value].get(u32::try_from(cell).ok()?)
    }

    #[inline]
    pub(super) fn is_float(&self, value: usize) -> bool {
        matches!(self.types[value].form, Form::Float)
    }

    /// Compares two cells of one value that are not null. NaN is the greatest number.
    #[inline]
    pub(super) fn compare(&self, value: usize, a: Cell, b: Cell) -> Ordering {
        match self.types[value].form {
            Form::Whole { .. } => a.cmp(&b),
            Form::Float => {
                let (a, b) = (float_of(a), float_of(b));
                a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
            }
            Form::Encoded { .. } => self.bytes_of(value, a).cmp(&self.bytes_of(value, b)),
        }
    }

    /// The array of some cells of one value.
    pub(super) fn array(&self, value: usize, cells: &[Cell]) -> Result<ArrayRef> {
        self.types[value].array(cells, &self.bytes[value])
    }

    /// One value of some rows.
    pub(super) fn column(&self, value: usize, slots: &[u32]) -> Result<ArrayRef> {
        self.array(value, &slots.iter().map(|slot| self.cell(*slot, value)).collect::<Vec<_>>())
    }

    /// About how many bytes the values of one row take.
    pub(super) fn row_bytes(&self) -> usize {
        self.size_bytes() / (self.slot_count as usize).max(1)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let bytes: usize = self.bytes.iter().map(ByteColumn::size_bytes).sum();
        bytes + self.cells.capacity() * size_of::<Cell>() + self.free.capacity() * size_of::<u32>()
    }
}
