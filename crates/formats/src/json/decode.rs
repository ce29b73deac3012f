//! Decodes JSON lines into columns, block by block. Readers use it. This is the hot path of every job that
//! reads JSON.
//!
//! Fields are found by [their order](super::field_order). Values are parsed directly into typed columns.
//! Lines that are [alike] are read many at a time. A line may also be one of the [arrays] of objects.
//!
//! A line that does not match the schema is a bad record; its values are removed, and other lines are not
//! affected. The rules:
//! - Fields that the schema does not declare are skipped, unless the user wants them refused. They must be
//!   valid JSON, and their numbers may have any size.
//! - A field whose name differs from a column's only in case is read if the object lacks the exact name.
//! - A missing field or `null` is null, and an error if the column is `NOT NULL`. The user may want missing
//!   fields refused. If a field is repeated, the last one counts.
//! - Values are not converted between types: `"1"` is not a number, `1.0` is not a whole number, and `1` is
//!   not a string. There are three exceptions. DECIMAL accepts numbers and strings, rounded. TIMESTAMP
//!   accepts RFC 3339 strings and whole numbers (epoch milliseconds). FLOAT and DOUBLE accept `"NaN"`,
//!   `"Infinity"` and `"-Infinity"`.
//! - With a [`Conversion`], a value that does not fit is converted if it keeps its meaning.
//! - Every line must be UTF-8. Values may be nested 100 levels deep. Lines of white space are skipped.

use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use weir_connector_api::{OperatorError, Result};

use super::field_order::{FieldOrder, NextField};
use super::scan::{
    QuotedText, ScanError, ScanResult, byte, chunk, colon, fault, float, float32, integer, literal,
    number_end, plain_decimal, skip_space, skip_value, string_end, unescape,
};
use crate::column::{ColumnBuilder, ListBuilder, RowBuilder, TimestampBuilder};
use crate::convert::{Conversion, check_millis, read_time};
use crate::notation::ColumnNotation;
use crate::zones::ColumnZones;
use crate::{BAD_TEXTS_MAX, BATCH_BYTES_MAX, BadText, Decode, DecodePosition, DecodedArray, text, too_long};

mod alike;
mod arrays;
mod saved;
mod usual;

/// Code of lines that do not match the schema.
const CODE: &str = "bad-record-json";
/// Code of lines that are too long.
const CODE_TOO_LONG: &str = "bad-record-too-long";

/// What is wrong with a field that the schema does not declare, if that matters.
const UNKNOWN_FIELD: &str = "the schema does not declare this field";

/// Bytes that are checked for ASCII at once.
const LOOK_BYTES: usize = 8 * 1024;

/// Decodes JSON lines into rows of one schema.
pub struct Decoder {
    schema: SchemaRef,
    columns: Vec<ColumnBuilder>,
    /// Per column: the stamp of the last record that had a value for it.
    stamps: Vec<u64>,
    required: Vec<bool>,
    stamp: u64,
    order: FieldOrder,
    /// The column and the offset of each value of the current object whose name has another case.
    other_cases: Vec<(usize, usize)>,
    /// The stamp of the last record of which such a value was read.
    other_case_stamp: u64,
    /// How many fields the last object had.
    field_count: usize,
    tries: alike::Tries,
    current: Option<usize>,
    rows: usize,
    bytes: usize,
    line_bytes_max: usize,
    refuses_unknown: bool,
    refuses_missing: bool,
    conversion: Conversion,
    /// One per column; none if only the usual spellings are read.
    notations: Vec<ColumnNotation>,
    has_patterns: bool,
    has_spread_values: bool,
    refuses_arrays: bool,
    arrays: Vec<DecodedArray>,
}

impl Decoder {
    /// A decoder of rows of `schema`; lines longer than `line_bytes_max` are bad.
    ///
    /// **Errors**: a column type that JSON cannot be read into.
    pub fn new(schema: SchemaRef, line_bytes_max: usize) -> Result<Self> {
        let fields = schema.fields();
        let columns = fields.iter().map(|field| {
            ColumnBuilder::new(field.data_type()).ok_or_else(|| {
                OperatorError::internal(format!("column '{}' cannot be read from JSON", field.name()))
            })
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        Ok(Decoder {
            stamps: vec![0; columns.len()],
            required: fields.iter().map(|field| !field.is_nullable()).collect(),
            order: FieldOrder::new(fields.iter().map(|field| field.name().as_str())),
            columns,
            schema,
            stamp: 0,
            other_cases: Vec::new(),
            other_case_stamp: 0,
            field_count: 0,
            tries: alike::Tries::default(),
            current: None,
            rows: 0,
            bytes: 0,
            line_bytes_max,
            refuses_unknown: false,
            refuses_missing: false,
            conversion: Conversion::None,
            notations: Vec::new(),
            has_patterns: false,
            has_spread_values: false,
            refuses_arrays: false,
            arrays: Vec::new(),
        })
    }

    /// Whether fields that the schema does not declare make a record bad, also those within rows.
    pub fn refusing_unknown(mut self, refuses_unknown: bool) -> Self {
        self.refuses_unknown = refuses_unknown;
        self.columns.iter_mut().for_each(|column| column.set_refuses_unknown(refuses_unknown));
        self
    }

    /// Whether a record is bad if it lacks a field, also one within a row. A null is not missing.
    pub fn refusing_missing(mut self, refuses_missing: bool) -> Self {
        self.refuses_missing = refuses_missing;
        for column in &mut self.columns {
            column.for_each_row(&|rows| rows.refuses_missing = refuses_missing);
        }
        self
    }

    /// Says what becomes of values that do not have the type of their column.
    pub fn converting(mut self, conversion: Conversion) -> Self {
        self.conversion = conversion;
        self
    }

    /// Says in which zones times without an offset are.
    pub fn in_zones(mut self, zones: &ColumnZones) -> Self {
        zones.apply(&self.schema, &mut self.columns);
        self
    }

    /// Decodes the object at the beginning of `bytes`.
    fn record(&mut self, bytes: &[u8]) -> ScanResult<()> {
        let (filled, at) = self.object(bytes, 0)?;
        let at = skip_space(bytes, at);
        if byte(bytes, at) != b'\n' {
            return fault("unexpected text after the object", at);
        }
        if filled < self.columns.len() { self.fill_missing(at) } else { Ok(()) }
    }

    /// Decodes an object. Returns how many columns have a value, and the offset after the object.
    #[inline(always)]
    fn object(&mut self, bytes: &[u8], at: usize) -> ScanResult<(usize, usize)> {
        self.current = None;
        self.stamp += 1;
        self.other_cases.clear();
        let (mut filled, mut position) = (0, 0);
        let mut at = skip_space(bytes, at);
        if byte(bytes, at) != b'{' {
            return fault("expected an object", at);
        }
        at += 1;
        loop {
            at = match self.order.next(bytes, at, position)? {
                NextField::Value(Some(index), at) => {
                    filled += usize::from(self.stamps[index] != self.stamp);
                    self.field(bytes, at, index)?
                }
                NextField::Value(None, at) | NextField::OtherCase(_, at) if self.refuses_unknown => {
                    return fault(UNKNOWN_FIELD, at);
                }
                NextField::OtherCase(index, at) => {
                    self.other_cases.push((index, at));
                    skip_value(bytes, at)?
                }
                NextField::Value(None, at) => skip_value(bytes, at)?,
                NextField::End(at) => {
                    self.field_count = position;
                    if !self.other_cases.is_empty() {
                        filled += self.fill_from_other_cases(bytes)?;
                    }
                    return Ok((filled, at));
                }
            };
            position += 1;
        }
    }

    #[inline(always)]
    fn field(&mut self, bytes: &[u8], at: usize, index: usize) -> ScanResult<usize> {
        self.current = Some(index);
        let column = &mut self.columns[index];
        if self.stamps[index] == self.stamp {
            column.truncate(self.rows);
        }
        self.stamps[index] = self.stamp;
        let end = if byte(bytes, at) == b'n' {
            if self.required[index] {
                return fault("null in a column that is NOT NULL", at);
            }
            column.push_null();
            literal(bytes, at, b"null", "expected a value")?
        } else if self.has_patterns && self.notations[index].is_binding() {
            self.patterned(bytes, at, index)?
        } else {
            match value(column, bytes, at, self.conversion) {
                Ok(end) => end,
                Err(error) => self.second_try(bytes, at, index, error)?,
            }
        };
        self.current = None;
        Ok(end)
    }

    /// Gives columns without a value the last one whose name has another case. Returns how many got one.
    #[cold]
    fn fill_from_other_cases(&mut self, bytes: &[u8]) -> ScanResult<usize> {
        let mut filled = 0;
        while let Some((index, at)) = self.other_cases.pop() {
            if self.stamps[index] != self.stamp {
                self.field(bytes, at, index)?;
                self.other_case_stamp = self.stamp;
                filled += 1;
            }
        }
        Ok(filled)
    }

    fn fill_missing(&mut self, at: usize) -> ScanResult<()> {
        for index in 0..self.columns.len() {
            if self.stamps[index] != self.stamp {
                if self.required[index] {
                    self.current = Some(index);
                    return fault("the field is missing and the column is NOT NULL", at);
                }
                if self.refuses_missing {
                    self.current = Some(index);
                    return fault("the field is missing, and missing fields are refused", at);
                }
                self.columns[index].push_null();
            }
        }
        Ok(())
    }

    #[cold]
    fn undo(&mut self, fault: ScanError, position: DecodePosition, len: usize) -> BadText {
        self.columns.iter_mut().for_each(|column| column.truncate(self.rows));
        let at = fault.at + 1;
        let message = match self.current {
            Some(index) => {
                let field = self.schema.field(index);
                let type_name = weir_core::data_type::name(field.data_type());
                format!("column '{}' ({type_name}), byte {at}: {}", field.name(), fault.reason)
            }
            None => format!("byte {at}: {}", fault.reason),
        };
        BadText { code: CODE, message, position, len }
    }

    /// Decodes the line at the beginning of `rest`, which has `len` bytes without its newline.
    #[inline]
    fn line(&mut self, rest: &[u8], len: usize, position: DecodePosition, is_ascii: bool) -> Option<BadText> {
        if len > self.line_bytes_max {
            let message = too_long(len as u64, self.line_bytes_max);
            return Some(BadText { code: CODE_TOO_LONG, message, position, len });
        }
        if !is_ascii && let Err(error) = std::str::from_utf8(&rest[..len]) {
            self.current = None;
            return Some(self.undo(
                ScanError { reason: "not UTF-8", at: error.valid_up_to() },
                position,
                len,
            ));
        }
        match self.record(rest) {
            Ok(()) => {
                self.rows += 1;
                self.bytes += len;
                None
            }
            Err(fault) => {
                let name = (fault.reason == UNKNOWN_FIELD).then(|| name_before(rest, fault.at));
                let mut bad = self.undo(fault, position, len);
                bad.message.extend(name.map(|name| format!(": '{name}'")));
                Some(bad)
            }
        }
    }
}

/// The name of the field whose value is at `at`, as it is written.
#[cold]
fn name_before(bytes: &[u8], at: usize) -> String {
    let name = bytes[..at.min(bytes.len())].rsplit(|byte| *byte == b'"').nth(1);
    String::from_utf8_lossy(name.unwrap_or_default()).into_owned()
}

impl Decode for Decoder {
    fn decode(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) -> Result<()> {
        self.arrays.clear();
        if self.has_spread_values {
            self.spread_values(block, position, rows_max, bad);
            return Ok(());
        }
        // Most blocks are ASCII, which is UTF-8. Checking several lines at once is faster than checking each.
        let (mut looked_until, mut is_ascii) = (0, false);
        let look_bytes = if self.rows + 1 == rows_max { 0 } else { LOOK_BYTES };
        while position.at < block.len()
            && self.rows < rows_max
            && !self.is_large()
            && bad.len() < BAD_TEXTS_MAX
        {
            let rest = &block[position.at..];
            let len = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
            // Few lines are blank or arrays, and the first byte usually says so.
            let is_object = byte(rest, 0) == b'{' || self.is_one_record(rest, len);
            if position.at + len > looked_until {
                looked_until = position.at + len.max(look_bytes).min(rest.len());
                is_ascii = block[position.at..looked_until].is_ascii();
            }
            let rows_before = self.rows;
            if is_object {
                bad.extend(self.line(rest, len, *position, is_ascii));
            } else {
                self.array(&rest[..len], *position, is_ascii, bad);
            }
            position.at += (len + 1).min(rest.len());
            position.lines += 1;
            let was_good = is_object && self.rows > rows_before;
            if was_good && self.rows < rows_max && !self.has_patterns && self.tries.is_due() {
                self.alike_lines(block, position, rows_max);
            }
        }
        Ok(())
    }

    fn arrays(&self) -> &[DecodedArray] {
        &self.arrays
    }

    fn refuse_arrays(&mut self) {
        self.refuses_arrays = true;
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn is_large(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX
    }

    fn take(&mut self) -> Result<RecordBatch> {
        let arrays =
            self.columns.iter_mut().map(ColumnBuilder::finish).collect::<std::result::Result<Vec<_>, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        self.rows = 0;
        self.bytes = 0;
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)?)
    }
}

/// Parses a value that is not null into a column. Returns the offset after it.
#[inline(always)]
fn value(column: &mut ColumnBuilder, bytes: &[u8], at: usize, conversion: Conversion) -> ScanResult<usize> {
    match column {
        ColumnBuilder::Text(texts) => {
            if byte(bytes, at) != b'"' {
                return fault("expected a text", at);
            }
            let quoted = string_end(bytes, at + 1)?;
            if quoted.has_escapes {
                let open = texts.open();
                unescape(bytes, at + 1, quoted.end, |piece| open.extend_from_slice(piece))?;
                texts.close();
            } else {
                texts.push_beginning(&bytes[at + 1..], quoted.end - at - 1);
            }
            Ok(quoted.end + 1)
        }
        ColumnBuilder::Float64(numbers) => {
            let (number, end) =
                if byte(bytes, at) == b'"' { non_finite(bytes, at)? } else { float(bytes, at)? };
            numbers.push(number);
            Ok(end)
        }
        ColumnBuilder::Int64(numbers) => {
            let (number, end) = integer(bytes, at)?;
            numbers.push(number);
            Ok(end)
        }
        ColumnBuilder::Timestamp(numbers) => {
            let (time, end) = timestamp(numbers, bytes, at)?;
            numbers.push(time);
            Ok(end)
        }
        ColumnBuilder::Decimal(numbers, precision, scale) => {
            let (number, end) = match plain_decimal(bytes, at, *precision, *scale) {
                Some(plain) => plain,
                None => decimal(bytes, at, *precision, *scale)?,
            };
            numbers.push(number);
            Ok(end)
        }
        other => rare_value(other, bytes, at, conversion),
    }
}

/// Parses values of less frequent types, so that the function for the others stays small.
#[inline(never)]
fn rare_value(
    column: &mut ColumnBuilder,
    bytes: &[u8],
    at: usize,
    conversion: Conversion,
) -> ScanResult<usize> {
    fn small<T: TryFrom<i64>>(bytes: &[u8], at: usize) -> ScanResult<(T, usize)> {
        let (number, end) = integer(bytes, at)?;
        match T::try_from(number) {
            Ok(number) => Ok((number, end)),
            Err(_) => fault("the number is too large for its type", at),
        }
    }
    macro_rules! push {
        ($numbers:expr, $read:expr) => {{
            let (number, end) = $read?;
            $numbers.push(number);
            Ok(end)
        }};
    }
    match column {
        ColumnBuilder::Boolean(booleans) => {
            let truth = byte(bytes, at) == b't';
            let end = literal(bytes, at, if truth { b"true" } else { b"false" }, "expected true or false")?;
            booleans.push(truth);
            Ok(end)
        }
        ColumnBuilder::Int8(numbers) => push!(numbers, small(bytes, at)),
        ColumnBuilder::Int16(numbers) => push!(numbers, small(bytes, at)),
        ColumnBuilder::Int32(numbers) => push!(numbers, small(bytes, at)),
        ColumnBuilder::Float32(numbers) if byte(bytes, at) == b'"' => {
            push!(numbers, non_finite(bytes, at).map(|(number, end)| (number as f32, end)))
        }
        ColumnBuilder::Float32(numbers) => push!(numbers, float32(bytes, at)),
        ColumnBuilder::Date(numbers) => push!(numbers, date(bytes, at)),
        ColumnBuilder::Time(numbers) => push!(numbers, time_of_day(bytes, at)),
        ColumnBuilder::List(lists) => list(lists, bytes, at, conversion),
        ColumnBuilder::Row(rows) => row(rows, bytes, at, conversion),
        // Such columns are refused when the job is submitted.
        ColumnBuilder::Bytes(_) => fault("text has no BYTES", at),
        ColumnBuilder::Text(_)
        | ColumnBuilder::Float64(_)
        | ColumnBuilder::Int64(_)
        | ColumnBuilder::Decimal(..)
        | ColumnBuilder::Timestamp(_) => value(column, bytes, at, conversion),
    }
}

/// Gives a value that does not have the type of its column a second try. Returns the offset after it, or
/// `None` if its record is bad.
#[cold]
fn converted(column: &mut ColumnBuilder, bytes: &[u8], at: usize, conversion: Conversion) -> Option<usize> {
    if conversion == Conversion::None {
        return None;
    }
    let end = skip_value(bytes, at).ok()?;
    let (raw, mut text) = (bytes[at..end].trim_ascii_end(), Vec::new());
    match raw.first()? {
        b'"' => unescape(bytes, at + 1, at + raw.len() - 1, |piece| text.extend_from_slice(piece)).ok()?,
        b'{' | b'[' => without_space(raw, &mut text)?,
        _ => text.extend_from_slice(raw),
    }
    conversion.push(column, &text).then_some(end)
}

/// Copies JSON without the white space between its tokens.
fn without_space(json: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut at = 0;
    while at < json.len() {
        let end = if json[at] == b'"' { string_end(json, at + 1).ok()?.end + 1 } else { at + 1 };
        out.extend_from_slice(&json[at..end]);
        at = skip_space(json, end);
    }
    Some(())
}

/// Reads a quoted value of a type that never needs escapes.
fn plain_text<'a>(bytes: &'a [u8], at: usize, expected: &'static str) -> ScanResult<(&'a [u8], usize)> {
    if byte(bytes, at) != b'"' {
        return fault(expected, at);
    }
    match string_end(bytes, at + 1)? {
        QuotedText { end, has_escapes: false } => Ok((&bytes[at + 1..end], end + 1)),
        QuotedText { .. } => fault(expected, at),
    }
}

fn non_finite(bytes: &[u8], at: usize) -> ScanResult<(f64, usize)> {
    const EXPECTED: &str = "expected a number";
    let (content, end) = plain_text(bytes, at, EXPECTED)?;
    match text::read_non_finite(content) {
        Some(number) => Ok((number, end)),
        None => fault(EXPECTED, at),
    }
}

#[inline(always)]
fn timestamp(column: &mut TimestampBuilder, bytes: &[u8], at: usize) -> ScanResult<(i64, usize)> {
    // Most have milliseconds and a Z. What is a timestamp has no quote and no escape, so it needs no search.
    if let Some([b'"', content @ .., b'"']) = chunk::<26>(bytes, at)
        && let Some(time) = text::read_millis_utc(content)
    {
        return Ok((time, at + 26));
    }
    // SQL's have no Z.
    if let Some([b'"', content @ .., b'"']) = chunk::<25>(bytes, at)
        && let Some(time) = column.read(content)
    {
        return Ok((time, at + 25));
    }
    other_timestamp(column, bytes, at)
}

fn other_timestamp(column: &mut TimestampBuilder, bytes: &[u8], at: usize) -> ScanResult<(i64, usize)> {
    const EXPECTED: &str = "expected a timestamp: RFC 3339 text or epoch milliseconds";
    const OUTSIDE: &str = "the timestamp is no valid time of the years 1 to 9999";
    let (time, end) = match byte(bytes, at) {
        b'"' => {
            let (content, end) = plain_text(bytes, at, EXPECTED)?;
            (column.read(content), end)
        }
        b'-' | b'0'..=b'9' => {
            let (millis, end) = integer(bytes, at)?;
            let millis = check_millis(millis).or_else(|reason| fault(reason, at))?;
            (text::timestamp_from_millis(millis), end)
        }
        _ => return fault(EXPECTED, at),
    };
    match time {
        Some(time) => Ok((time, end)),
        None => fault(OUTSIDE, at),
    }
}

fn date(bytes: &[u8], at: usize) -> ScanResult<(i32, usize)> {
    const EXPECTED: &str = "expected a date like \"2018-08-01\"";
    let (content, end) = plain_text(bytes, at, EXPECTED)?;
    match text::read_date(content) {
        Some(days) => Ok((days, end)),
        None => fault(EXPECTED, at),
    }
}

fn time_of_day(bytes: &[u8], at: usize) -> ScanResult<(i64, usize)> {
    const EXPECTED: &str = "expected a time like \"06:30:00\"";
    let (content, end) = plain_text(bytes, at, EXPECTED)?;
    read_time(content).map_or_else(|| fault(EXPECTED, at), |time| Ok((time, end)))
}

fn decimal(bytes: &[u8], at: usize, precision: u8, scale: u8) -> ScanResult<(i128, usize)> {
    let (content, end) = if byte(bytes, at) == b'"' {
        plain_text(bytes, at, "expected a decimal number")?
    } else {
        let end = number_end(bytes, at)?;
        (&bytes[at..end], end)
    };
    match crate::convert::read_rounded(content, precision, scale) {
        Ok(number) => Ok((number, end)),
        Err(reason) => fault(reason, at),
    }
}

/// Parses a value in an array or a row, which may be null. The declared type limits the depth.
pub(super) fn inner_value(
    column: &mut ColumnBuilder,
    bytes: &[u8],
    at: usize,
    conversion: Conversion,
) -> ScanResult<usize> {
    if byte(bytes, at) == b'n' {
        column.push_null();
        literal(bytes, at, b"null", "expected a value")
    } else {
        let len = column.len();
        value(column, bytes, at, conversion).or_else(|error| {
            column.truncate(len);
            converted(column, bytes, at, conversion).ok_or(error)
        })
    }
}

fn list(lists: &mut ListBuilder, bytes: &[u8], at: usize, conversion: Conversion) -> ScanResult<usize> {
    if lists.is_map {
        return map(lists, bytes, at, conversion);
    }
    if byte(bytes, at) != b'[' {
        return fault("expected an array", at);
    }
    let mut at = skip_space(bytes, at + 1);
    if byte(bytes, at) == b']' {
        lists.close();
        return Ok(at + 1);
    }
    loop {
        at = skip_space(bytes, inner_value(&mut lists.items, bytes, at, conversion)?);
        match byte(bytes, at) {
            b',' => at = skip_space(bytes, at + 1),
            b']' => {
                lists.close();
                return Ok(at + 1);
            }
            _ => return fault("expected a comma or the end of the array", at),
        }
    }
}

/// Parses an object into the entries of a map.
fn map(lists: &mut ListBuilder, bytes: &[u8], at: usize, conversion: Conversion) -> ScanResult<usize> {
    let ColumnBuilder::Row(entries) = lists.items.as_mut() else { return fault("expected an object", at) };
    if byte(bytes, at) != b'{' {
        return fault("expected an object", at);
    }
    let mut at = skip_space(bytes, at + 1);
    if byte(bytes, at) == b'}' {
        lists.close();
        return Ok(at + 1);
    }
    loop {
        let [keys, values] = entries.columns.as_mut_slice() else { return fault("expected an object", at) };
        at = colon(bytes, value(keys, bytes, at, conversion)?)?;
        at = skip_space(bytes, inner_value(values, bytes, at, conversion)?);
        entries.close();
        match byte(bytes, at) {
            b',' => at = skip_space(bytes, at + 1),
            b'}' => {
                lists.close();
                return Ok(at + 1);
            }
            _ => return fault("expected a comma or the end of the object", at),
        }
    }
}

fn row(rows: &mut RowBuilder, bytes: &[u8], at: usize, conversion: Conversion) -> ScanResult<usize> {
    if byte(bytes, at) != b'{' {
        return fault("expected an object", at);
    }
    let mut at = skip_space(bytes, at + 1);
    if byte(bytes, at) == b'}' {
        return close_row(rows, at);
    }
    let (mut other_cases, mut unescaped) = (Vec::new(), Vec::new());
    loop {
        if byte(bytes, at) != b'"' {
            return fault("expected a field name in quotes", at);
        }
        let start = at + 1;
        let quoted = string_end(bytes, start)?;
        let name: &[u8] = if quoted.has_escapes {
            unescaped.clear();
            unescape(bytes, start, quoted.end, |piece| unescaped.extend_from_slice(piece))?;
            &unescaped
        } else {
            &bytes[start..quoted.end]
        };
        at = colon(bytes, quoted.end + 1)?;
        at = match rows.index_of(name) {
            Some(index) => {
                let closed = rows.closed();
                let column = &mut rows.columns[index];
                if column.len() > closed {
                    column.truncate(closed);
                }
                inner_value(column, bytes, at, conversion)?
            }
            None if rows.refuses_unknown => return fault(UNKNOWN_FIELD, at),
            None => {
                other_cases.extend(rows.index_in_any_case(name).map(|index| (index, at)));
                skip_value(bytes, at)?
            }
        };
        at = skip_space(bytes, at);
        match byte(bytes, at) {
            b',' => at = skip_space(bytes, at + 1),
            b'}' => break,
            _ => return fault("expected a comma or the end of the object", at),
        }
    }
    while let Some((index, start)) = other_cases.pop() {
        if rows.columns[index].len() == rows.closed() {
            inner_value(&mut rows.columns[index], bytes, start, conversion)?;
        }
    }
    close_row(rows, at)
}

/// Ends a row at its brace. Returns the offset after that.
#[inline]
fn close_row(rows: &mut RowBuilder, at: usize) -> ScanResult<usize> {
    if rows.refuses_missing && rows.columns.iter().any(|column| column.len() == rows.closed()) {
        return fault("a field of the row is missing, and missing fields are refused", at);
    }
    rows.close();
    Ok(at + 1)
}
