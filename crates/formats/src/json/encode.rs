//! Encodes rows as JSON lines, batch by batch. Sinks use it. [`write_value`] has the format of values,
//! because bad records use it too. Usual numbers and texts without escapes take a shorter way to the same
//! bytes.

use arrow_array::{Array, RecordBatch};
use arrow_buffer::NullBuffer;
use arrow_schema::Schema;
use weir_connector_api::Result;
use weir_connector_api::json_rows::{write_quoted, write_value};

use super::without_nulls;
use crate::Encode;
use crate::column::append_beginning;
use crate::text::TextColumn;

/// Room for a number, or for the quotes of a text.
const USUAL_VALUE_BYTES: usize = 12;
/// Names and texts up to this length are copied without a call.
const SHORT_BYTES: usize = 32;
const ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);

/// Encodes rows of one schema as JSON lines.
pub struct Encoder {
    /// Per column: `{"name":` or `,"name":` with padding after it, and its length.
    keys: Vec<(Vec<u8>, usize)>,
    omits_nulls: bool,
}

/// The values of a column, by the way that they are written.
enum Values<'a> {
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    Float64(&'a [f64], &'a TextColumn),
    /// Offsets and bytes of texts of which none needs an escape.
    Plain(&'a [i32], &'a [u8]),
    Other(&'a TextColumn),
}

impl<'a> Values<'a> {
    /// Also gives the nulls that [`Values::write`] does not know.
    fn of(column: &'a TextColumn) -> (Self, Option<&'a NullBuffer>) {
        match column {
            TextColumn::Int32(numbers) => (Values::Int32(numbers.values()), numbers.nulls()),
            TextColumn::Int64(numbers) => (Values::Int64(numbers.values()), numbers.nulls()),
            TextColumn::Float64(numbers) => (Values::Float64(numbers.values(), column), numbers.nulls()),
            TextColumn::Text(texts) if !super::scan::has_marks(text_bytes(column)) => {
                (Values::Plain(texts.value_offsets(), texts.value_data()), texts.nulls())
            }
            _ => (Values::Other(column), None),
        }
    }

    #[inline(always)]
    fn write(&self, row: usize, out: &mut Vec<u8>) {
        match self {
            Values::Int32(numbers) => write_integer(numbers[row].into(), out),
            Values::Int64(numbers) => write_integer(numbers[row], out),
            Values::Float64(numbers, column) => match millionths(numbers[row].abs()) {
                Some(millionths) => write_millionths(numbers[row] < 0.0, millionths, out),
                None => write_value(column, row, out),
            },
            Values::Plain(offsets, bytes) => {
                let (start, end) = (offsets[row] as usize, offsets[row + 1] as usize);
                out.push(b'"');
                append_beginning::<SHORT_BYTES>(&bytes[start..], end - start, out);
                out.push(b'"');
            }
            Values::Other(column) => write_value(column, row, out),
        }
    }
}

/// All values of a column of texts; nothing for other columns.
fn text_bytes(column: &TextColumn) -> &[u8] {
    let TextColumn::Text(texts) = column else { return &[] };
    let offsets = texts.value_offsets();
    &texts.value_data()[offsets[0] as usize..offsets[texts.len()] as usize]
}

/// Below 10^8, no branch depends on the number of digits, which differs from row to row.
#[inline(always)]
fn write_integer(number: i64, out: &mut Vec<u8>) {
    const UNIT: u64 = 100_000_000;
    let whole = number as u64;
    if whole >= UNIT * UNIT {
        return out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }
    let front = eight_digits(if whole < UNIT { whole } else { whole / UNIT });
    // The last digit stays, even if it is a zero.
    let zeros = ((u64::from_le_bytes(front) ^ ZEROS) | 1 << 56).trailing_zeros() as usize / 8;
    append_beginning::<8>(&(u64::from_le_bytes(front) >> (8 * zeros)).to_le_bytes(), 8 - zeros, out);
    if whole >= UNIT {
        out.extend_from_slice(&eight_digits(whole % UNIT));
    }
}

/// A double in millionths, if it is what their text is read as, like most measurements. No two texts of up to
/// 15 digits are read as the same double, so there is no shorter one.
#[inline(always)]
fn millionths(number: f64) -> Option<i64> {
    let millionths = (number * 1e6 + 0.5) as i64;
    // Smaller numbers get an exponent.
    ((1e-5..1e9).contains(&number) && millionths as f64 / 1e6 == number).then_some(millionths)
}

fn write_millionths(is_negative: bool, millionths: i64, out: &mut Vec<u8>) {
    append_beginning::<1>(b"-", usize::from(is_negative), out);
    write_integer(millionths / 1_000_000, out);
    out.push(b'.');
    let fraction = eight_digits(millionths as u64 % 1_000_000 * 100);
    // The first digit stays, even if it is a zero.
    let zeros = ((u64::from_le_bytes(fraction) ^ ZEROS) | 1).leading_zeros() as usize / 8;
    append_beginning::<8>(&fraction, 8 - zeros, out);
}

/// A number below 10^8 with zeros in front. Each step splits all parts of a word at once; the products
/// divide by 100 and by 10.
#[inline(always)]
fn eight_digits(number: u64) -> [u8; 8] {
    let fours = (number / 10_000) | ((number % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x0000_007F_0000_007F;
    let twos = hundreds | ((fours - 100 * hundreds) << 16);
    let tens = ((twos * 103) >> 10) & 0x000F_000F_000F_000F;
    (tens | ((twos - 10 * tens) << 8) | ZEROS).to_le_bytes()
}

impl Encoder {
    /// An encoder of rows of `schema`.
    pub fn new(schema: &Schema) -> Self {
        let padded = |index: usize| {
            let mut name = Vec::new();
            write_quoted(schema.field(index).name(), &mut name);
            let before = if index == 0 { b"{" } else { b"," };
            ([before, &name[..], b":", &[0; SHORT_BYTES]].concat(), name.len() + 2)
        };
        Encoder { keys: (0..schema.fields().len()).map(padded).collect(), omits_nulls: false }
    }

    /// Leaves out the columns, and the fields of rows within them, that are null.
    pub(crate) fn omitting_nulls(self) -> Self {
        Encoder { omits_nulls: true, ..self }
    }

    /// Appends all rows, and tells `ended` the offset of each newline.
    pub(crate) fn lines(
        &self,
        rows: &RecordBatch,
        out: &mut Vec<u8>,
        mut ended: impl FnMut(usize),
    ) -> Result<()> {
        let columns: Vec<_> = rows.columns().iter().map(TextColumn::new).collect::<Result<_, _>>()?;
        if self.omits_nulls {
            let names = rows.schema_ref().fields().iter().map(|field| field.name().as_str());
            for row in 0..rows.num_rows() {
                without_nulls::write_row(names.clone().zip(&columns), row, out);
                ended(out.len());
                out.push(b'\n');
            }
            return Ok(());
        }
        // Growing would copy the lines again.
        let per_row: usize = self.keys.iter().map(|(_, len)| len + USUAL_VALUE_BYTES).sum();
        let texts: usize = columns.iter().map(|column| text_bytes(column).len()).sum();
        out.reserve(rows.num_rows() * per_row + texts + SHORT_BYTES);
        let fields: Vec<_> = self.keys.iter().zip(columns.iter().map(Values::of)).collect();
        for row in 0..rows.num_rows() {
            if fields.is_empty() {
                out.push(b'{');
            }
            for ((key, len), (values, nulls)) in &fields {
                append_beginning::<SHORT_BYTES>(key, *len, out);
                if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                    out.extend_from_slice(b"null");
                } else {
                    values.write(row, out);
                }
            }
            out.extend_from_slice(b"}\n");
            ended(out.len() - 1);
        }
        Ok(())
    }
}

impl Encode for Encoder {
    fn header(&mut self, _out: &mut Vec<u8>) {}

    fn rows(&mut self, rows: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        self.lines(rows, out, |_| {})
    }
}
