//! Decodes values as Postgres prints them into Arrow columns of declared types. Queries and logical
//! replication print alike, given [`SESSION_SETTINGS`]. A value with more digits than its column, or one that
//! SQL lacks, becomes the nearest that there is. One that is too large is an error for its row.
//!
//! **Source**: PostgreSQL manual, chapter "Data Types", on the output formats.

use std::sync::Arc;

use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    Time64MicrosecondType, TimestampMicrosecondType,
};
use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, ListArray, PrimitiveArray, StringArray,
};
use arrow_buffer::{NullBuffer, NullBufferBuilder, OffsetBuffer};
use arrow_schema::{DataType, FieldRef, Fields, TimeUnit};
use chrono::NaiveDate;
use weir_core::hex;

use crate::{FIRST_TIMESTAMP, LAST_TIMESTAMP, LocalTimes, Shift};

/// Settings that a session needs so that values are printed as this module reads them.
pub const SESSION_SETTINGS: &[(&str, &str)] = &[
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "iso_8601"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
];

/// Most characters of a value that a message shows.
const SHOWN_CHARACTERS_MAX: usize = 60;
const DAY_US: i64 = 86_400_000_000;

/// Whether columns of this type can be read from Postgres at all.
pub fn is_readable(declared: &DataType) -> bool {
    column(declared, LocalTimes::default().of(""), Leeway::None).is_some()
}

/// Whether a column of a Postgres type can be read as `declared`. Single values may still be too large.
///
/// `type_name` is `pg_type.typname`, of the base type for a domain: `int4`, or `_int4` for its arrays. Every
/// type can be read as `STRING`.
pub fn fits(type_name: &str, declared: &DataType) -> bool {
    let is_exact = matches!(type_name, "int2" | "int4" | "int8" | "oid" | "numeric");
    match declared {
        DataType::Utf8 => true,
        DataType::Boolean => type_name == "bool",
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => is_exact,
        DataType::Decimal128(_, scale) => is_exact && *scale >= 0,
        DataType::Float32 | DataType::Float64 => is_exact || matches!(type_name, "float4" | "float8"),
        DataType::Binary => type_name == "bytea",
        DataType::Date32 => type_name == "date",
        DataType::Time64(TimeUnit::Microsecond) => type_name == "time",
        DataType::Timestamp(TimeUnit::Microsecond, _) => matches!(type_name, "timestamp" | "timestamptz"),
        // The items of an array of boxes are separated by semicolons.
        DataType::List(item) => {
            type_name.strip_prefix('_').is_some_and(|of| of != "box" && fits(of, innermost(item.data_type())))
        }
        _ => false,
    }
}

/// The type to declare for a Postgres type, named as for [`fits`], for messages.
pub fn suggestion(type_name: &str) -> String {
    match type_name {
        "bool" => "BOOLEAN",
        "int2" => "SMALLINT",
        "int4" => "INT",
        "int8" | "oid" => "BIGINT",
        "float4" => "FLOAT",
        "float8" => "DOUBLE",
        "numeric" => "DECIMAL(p, s)",
        "bytea" => "BYTES",
        "date" => "DATE",
        "time" => "TIME",
        "timestamp" | "timestamptz" => "TIMESTAMP(6)",
        other => match other.strip_prefix('_').filter(|item| *item != "box") {
            Some(item) => return format!("ARRAY<{}>", suggestion(item)),
            None => "STRING",
        },
    }
    .to_owned()
}

/// Postgres has one type for the arrays of all dimensions.
fn innermost(declared: &DataType) -> &DataType {
    match declared {
        DataType::List(item) => innermost(item.data_type()),
        plain => plain,
    }
}

/// What becomes of a value that its type lacks.
#[derive(Clone, Copy, PartialEq)]
enum Leeway {
    /// It is an error.
    None,
    /// The nearest value, unless it is a number: rounded, two keys could become one.
    Key,
    /// The nearest value.
    Any,
}

/// Collects rows of printed values as columns.
pub struct RowDecoder {
    columns: Vec<(FieldRef, Box<dyn Column>, Leeway)>,
    row_count: usize,
    text_bytes: usize,
}

impl RowDecoder {
    /// A decoder for rows with these fields, in UTC, that refuses any value that they cannot hold exactly.
    ///
    /// **Errors**: a sentence that names a field whose type is not [readable](is_readable).
    pub fn new(fields: &Fields) -> Result<RowDecoder, String> {
        RowDecoder::with_leeway(fields, &LocalTimes::default(), |_| Leeway::None)
    }

    /// A decoder in the zone of a job that takes the nearest values. Numbers of the `key` must be exact.
    pub fn for_job(fields: &Fields, times: &LocalTimes, key: &[String]) -> Result<RowDecoder, String> {
        let leeway = |field: &FieldRef| if key.contains(field.name()) { Leeway::Key } else { Leeway::Any };
        RowDecoder::with_leeway(fields, times, leeway)
    }

    fn with_leeway(
        fields: &Fields,
        times: &LocalTimes,
        leeway: impl Fn(&FieldRef) -> Leeway,
    ) -> Result<RowDecoder, String> {
        let of = |field: &FieldRef| column(field.data_type(), times.of(field.name()), leeway(field));
        let columns = fields.iter().map(|field| match of(field) {
            Some(column) => Ok((Arc::clone(field), column, leeway(field))),
            None => Err(format!(
                "column '{}' has the type {}, which cannot be read from Postgres; declare it as STRING",
                field.name(),
                weir_core::data_type::name(field.data_type())
            )),
        });
        Ok(RowDecoder { columns: columns.collect::<Result<_, _>>()?, row_count: 0, text_bytes: 0 })
    }

    /// Drops the trailing blanks of a field that is a text. Call it before the first row.
    pub fn trim(&mut self, name: &str) {
        for (field, column, _) in &mut self.columns {
            if field.name() == name && *field.data_type() == DataType::Utf8 {
                *column = Box::new(Strings::new(Content::TrimmedText));
            }
        }
    }

    /// Adds a row: one value per field, `None` for null. Missing values count as null.
    ///
    /// **Errors**: a sentence that names the column and the value that does not fit. The row is left out, and
    /// the decoder goes on.
    pub fn push<'a>(&mut self, values: impl IntoIterator<Item = Option<&'a [u8]>>) -> Result<(), String> {
        let mut values = values.into_iter();
        let mut text_bytes = 0;
        let outcome =
            self.columns.iter_mut().try_for_each(|(field, column, leeway)| match values.next().flatten() {
                Some(text) => {
                    text_bytes += text.len();
                    push_value(column.as_mut(), field, text, *leeway).ok_or_else(|| misfit(field, text))
                }
                None if field.is_nullable() => {
                    column.push_null();
                    Ok(())
                }
                None => Err(format!("column '{}' is null, but declared NOT NULL", field.name())),
            });
        if outcome.is_ok() {
            self.row_count += 1;
            self.text_bytes += text_bytes;
        } else {
            self.truncate(self.row_count);
        }
        outcome
    }

    /// Keeps only the first `row_count` rows.
    pub fn truncate(&mut self, row_count: usize) {
        self.row_count = self.row_count.min(row_count);
        for (_, column, _) in &mut self.columns {
            column.truncate(self.row_count);
        }
    }

    /// The rows since the last [`finish`](RowDecoder::finish).
    pub fn row_count(&self) -> usize {
        self.row_count
    }

    /// The size of their values as printed, by which callers bound a batch.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Takes the columns, in the order of the fields, and starts anew.
    pub fn finish(&mut self) -> Vec<ArrayRef> {
        (self.row_count, self.text_bytes) = (0, 0);
        self.columns.iter_mut().map(|(_, column, _)| column.finish()).collect()
    }
}

/// The `NaN` and the infinities of a `numeric` are null for exact types, as they are for Debezium.
fn push_value(column: &mut dyn Column, field: &FieldRef, text: &[u8], leeway: Leeway) -> Option<()> {
    column.push(text).or_else(|| {
        let is_no_number =
            field.data_type().is_numeric() && matches!(text, b"NaN" | b"Infinity" | b"-Infinity");
        (is_no_number && leeway == Leeway::Any && field.is_nullable()).then(|| column.push_null())
    })
}

fn misfit(field: &FieldRef, text: &[u8]) -> String {
    let text = String::from_utf8_lossy(&text[..text.len().min(4 * SHOWN_CHARACTERS_MAX + 1)]);
    let shown: String = text.chars().take(SHOWN_CHARACTERS_MAX).collect();
    let rest = if shown.len() < text.len() { "..." } else { "" };
    let declared = weir_core::data_type::name(field.data_type());
    format!("column '{}' has the value '{shown}{rest}', which does not fit {declared}", field.name())
}

/// A column under construction. Arrow's builders cannot take back the values of a row that fails later.
trait Column: Send + Sync {
    /// `None` if the value does not fit; the column must then be truncated.
    fn push(&mut self, text: &[u8]) -> Option<()>;
    fn push_null(&mut self);
    fn truncate(&mut self, len: usize);
    fn finish(&mut self) -> ArrayRef;
}

fn column(declared: &DataType, shift: Shift, leeway: Leeway) -> Option<Box<dyn Column>> {
    Some(match declared {
        DataType::Boolean => {
            fixed(boolean, |values, nulls| Arc::new(BooleanArray::new(values.into(), nulls)))
        }
        DataType::Int8 => primitive::<Int8Type>(declared, move |text| integer(text, leeway)),
        DataType::Int16 => primitive::<Int16Type>(declared, move |text| integer(text, leeway)),
        DataType::Int32 => primitive::<Int32Type>(declared, move |text| integer(text, leeway)),
        DataType::Int64 => primitive::<Int64Type>(declared, move |text| integer(text, leeway)),
        DataType::Float32 => primitive::<Float32Type>(declared, move |text| float(text, leeway)),
        DataType::Float64 => primitive::<Float64Type>(declared, move |text| float(text, leeway)),
        DataType::Decimal128(precision, scale) => {
            let (limit, scale) = (10u128.checked_pow(u32::from(*precision))?, usize::try_from(*scale).ok()?);
            let excess = if leeway == Leeway::Any { Excess::Round } else { Excess::Refuse };
            let read =
                move |text: &[u8]| scaled(text, scale, excess).filter(|value| value.unsigned_abs() < limit);
            primitive::<Decimal128Type>(declared, read)
        }
        DataType::Date32 => primitive::<Date32Type>(declared, move |text| date(text, leeway)),
        DataType::Time64(TimeUnit::Microsecond) => {
            primitive::<Time64MicrosecondType>(declared, move |text| {
                time(text).or_else(|| end_of_day(text, leeway))
            })
        }
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            primitive::<TimestampMicrosecondType>(declared, move |text| {
                timestamp(text, shift).or_else(|| infinite(text, leeway))
            })
        }
        DataType::Utf8 => Box::new(Strings::new(Content::Text)),
        DataType::Binary => Box::new(Strings::new(Content::Bytes)),
        DataType::List(item) => {
            let items = column(item.data_type(), shift, leeway)?;
            Box::new(Lists { item: Arc::clone(item), items, leeway, ends: Ends::new() })
        }
        _ => return None,
    })
}

struct Fixed<T, R, B> {
    values: Vec<T>,
    nulls: NullBufferBuilder,
    read: R,
    build: B,
}

fn fixed<T, R, B>(read: R, build: B) -> Box<dyn Column>
where
    T: Default + Send + Sync + 'static,
    R: Fn(&[u8]) -> Option<T> + Send + Sync + 'static,
    B: Fn(Vec<T>, Option<NullBuffer>) -> ArrayRef + Send + Sync + 'static,
{
    Box::new(Fixed { values: Vec::new(), nulls: NullBufferBuilder::new(0), read, build })
}

fn primitive<T: ArrowPrimitiveType>(
    declared: &DataType,
    read: impl Fn(&[u8]) -> Option<T::Native> + Send + Sync + 'static,
) -> Box<dyn Column> {
    let declared = declared.clone();
    fixed(read, move |values, nulls| {
        Arc::new(PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(declared.clone()))
    })
}

impl<T, R, B> Column for Fixed<T, R, B>
where
    T: Default + Send + Sync,
    R: Fn(&[u8]) -> Option<T> + Send + Sync,
    B: Fn(Vec<T>, Option<NullBuffer>) -> ArrayRef + Send + Sync,
{
    fn push(&mut self, text: &[u8]) -> Option<()> {
        self.values.push((self.read)(text)?);
        self.nulls.append_non_null();
        Some(())
    }

    fn push_null(&mut self) {
        self.values.push(T::default());
        self.nulls.append_null();
    }

    fn truncate(&mut self, len: usize) {
        self.values.truncate(len);
        self.nulls.truncate(len);
    }

    fn finish(&mut self) -> ArrayRef {
        (self.build)(std::mem::take(&mut self.values), self.nulls.finish())
    }
}

/// Where the values of varying length end, after a leading zero, and which are null.
struct Ends {
    offsets: Vec<i32>,
    nulls: NullBufferBuilder,
}

impl Ends {
    fn new() -> Ends {
        Ends { offsets: vec![0], nulls: NullBufferBuilder::new(0) }
    }

    fn last(&self) -> usize {
        self.offsets[self.offsets.len() - 1] as usize
    }

    fn push(&mut self, end: usize) -> Option<()> {
        self.offsets.push(i32::try_from(end).ok()?);
        self.nulls.append_non_null();
        Some(())
    }

    fn push_null(&mut self) {
        self.offsets.push(self.last() as i32);
        self.nulls.append_null();
    }

    fn truncate(&mut self, len: usize) {
        self.offsets.truncate(len + 1);
        self.nulls.truncate(len);
    }

    fn finish(&mut self) -> (OffsetBuffer<i32>, Option<NullBuffer>) {
        (OffsetBuffer::new(std::mem::replace(&mut self.offsets, vec![0]).into()), self.nulls.finish())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Content {
    Text,
    TrimmedText,
    Bytes,
}

struct Strings {
    content: Content,
    bytes: Vec<u8>,
    ends: Ends,
}

impl Strings {
    fn new(content: Content) -> Strings {
        Strings { content, bytes: Vec::new(), ends: Ends::new() }
    }
}

impl Column for Strings {
    fn push(&mut self, text: &[u8]) -> Option<()> {
        if self.content != Content::Bytes {
            let text = std::str::from_utf8(text).ok()?;
            let text = if self.content == Content::TrimmedText { text.trim_end_matches(' ') } else { text };
            self.bytes.extend_from_slice(text.as_bytes());
        } else {
            self.bytes.extend_from_slice(&hex::decode(text.strip_prefix(b"\\x")?)?);
        }
        self.ends.push(self.bytes.len())
    }

    fn push_null(&mut self) {
        self.ends.push_null();
    }

    fn truncate(&mut self, len: usize) {
        self.ends.truncate(len);
        self.bytes.truncate(self.ends.last());
    }

    fn finish(&mut self) -> ArrayRef {
        let ((offsets, nulls), bytes) = (self.ends.finish(), std::mem::take(&mut self.bytes).into());
        if self.content != Content::Bytes {
            Arc::new(StringArray::new(offsets, bytes, nulls))
        } else {
            Arc::new(BinaryArray::new(offsets, bytes, nulls))
        }
    }
}

struct Lists {
    item: FieldRef,
    items: Box<dyn Column>,
    leeway: Leeway,
    ends: Ends,
}

impl Column for Lists {
    /// Reads `{1,NULL,"a \"b\""}`. An array that does not start at index 1 has its bounds in front, which are
    /// dropped, as by the JDBC driver.
    fn push(&mut self, text: &[u8]) -> Option<()> {
        let has_bounds = text.starts_with(b"[") && self.leeway != Leeway::None;
        let text = if has_bounds { split_at_byte(text, b'=')?.1 } else { text };
        let mut rest = text.strip_prefix(b"{")?.strip_suffix(b"}")?;
        let mut end = self.ends.last();
        let is_nested = matches!(self.item.data_type(), DataType::List(_));
        while !rest.is_empty() {
            let (item, after) = rest.split_at(item_len(rest));
            if item.starts_with(b"{") != is_nested {
                return None;
            }
            match item {
                b"NULL" if self.item.is_nullable() => self.items.push_null(),
                b"NULL" => return None,
                [b'"', quoted @ .., b'"'] => self.items.push(&unescaped(quoted))?,
                plain => push_value(self.items.as_mut(), &self.item, plain, self.leeway)?,
            }
            end += 1;
            rest = after.get(1..).unwrap_or_default();
        }
        self.ends.push(end)
    }

    fn push_null(&mut self) {
        self.ends.push_null();
    }

    fn truncate(&mut self, len: usize) {
        self.ends.truncate(len);
        self.items.truncate(self.ends.last());
    }

    fn finish(&mut self) -> ArrayRef {
        let (offsets, nulls) = self.ends.finish();
        Arc::new(ListArray::new(Arc::clone(&self.item), offsets, self.items.finish(), nulls))
    }
}

/// The length up to the first comma outside of quotes and braces.
fn item_len(items: &[u8]) -> usize {
    let (mut depth, mut is_quoted, mut is_escaped) = (0i64, false, false);
    let ends_item = |byte: &u8| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' => return depth == 0,
            _ => {}
        }
        false
    };
    items.iter().position(ends_item).unwrap_or(items.len())
}

fn unescaped(quoted: &[u8]) -> Vec<u8> {
    let mut is_escaped = false;
    let is_kept = |byte: &u8| {
        is_escaped = !is_escaped && *byte == b'\\';
        !is_escaped
    };
    quoted.iter().copied().filter(is_kept).collect()
}

fn boolean(text: &[u8]) -> Option<bool> {
    match text {
        // A cast to text spells them out.
        b"t" | b"true" => Some(true),
        b"f" | b"false" => Some(false),
        _ => None,
    }
}

fn parsed<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Also reads a `numeric`, whose fraction is cut off as by `CAST`.
fn integer<T: std::str::FromStr + TryFrom<i128>>(text: &[u8], leeway: Leeway) -> Option<T> {
    let excess = if leeway == Leeway::Any { Excess::Cut } else { Excess::Refuse };
    parsed(text).or_else(|| T::try_from(scaled(text, 0, excess)?).ok())
}

/// A finite number must stay finite, and a key must keep its digits.
fn float<T: std::str::FromStr + Into<f64> + Copy + ToString>(text: &[u8], leeway: Leeway) -> Option<T> {
    let value: T = parsed(text)?;
    let has_overflowed = value.into().is_infinite() && text.last().is_some_and(u8::is_ascii_digit);
    // Printers of floats differ in the last digit of a fraction, and only floats have an exponent.
    let is_other_key = leeway == Leeway::Key && !text.contains(&b'e') && {
        let (given, kept) = (significant(text), significant(value.to_string().as_bytes()));
        if text.contains(&b'.') { given.len() > kept.len() } else { given != kept }
    };
    (!has_overflowed && !is_other_key).then_some(value)
}

fn significant(number: &[u8]) -> String {
    let digits = number.iter().filter(|byte| byte.is_ascii_digit());
    digits.map(|digit| char::from(*digit)).collect::<String>().trim_matches('0').to_owned()
}

/// What happens to digits after the scale.
#[derive(Clone, Copy, PartialEq)]
enum Excess {
    Refuse,
    Cut,
    /// Half away from zero.
    Round,
}

/// A decimal number times ten to the `scale`.
fn scaled(text: &[u8], scale: usize, excess: Excess) -> Option<i128> {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    let (whole, fraction) = split_at_byte(digits, b'.').unwrap_or((digits, b""));
    let (kept, dropped) = fraction.split_at(scale.min(fraction.len()));
    if whole.is_empty() || (excess == Excess::Refuse && dropped.iter().any(|digit| *digit != b'0')) {
        return None;
    }
    let padding = std::iter::repeat_n(&b'0', scale - kept.len());
    let value = whole.iter().chain(kept).chain(padding).try_fold(0i128, |value, digit| {
        value.checked_mul(10)?.checked_add(i128::from(char::from(*digit).to_digit(10)?))
    })?;
    let is_up = excess == Excess::Round && dropped.first().is_some_and(|digit| *digit >= b'5');
    Some(sign * value.checked_add(is_up.into())?)
}

fn split_at_byte(text: &[u8], mark: u8) -> Option<(&[u8], &[u8])> {
    let index = text.iter().position(|byte| *byte == mark)?;
    Some((&text[..index], &text[index + 1..]))
}

/// The text without its era, and whether that is BC.
fn era(text: &[u8]) -> (&[u8], bool) {
    text.strip_suffix(b" BC").map_or((text, false), |text| (text, true))
}

fn date(text: &[u8], leeway: Leeway) -> Option<i32> {
    days(era(text)).or_else(|| Some(infinite(text, leeway)?.div_euclid(DAY_US) as i32))
}

fn infinite(text: &[u8], leeway: Leeway) -> Option<i64> {
    match text {
        _ if leeway == Leeway::None => None,
        b"infinity" => Some(LAST_TIMESTAMP),
        b"-infinity" => Some(FIRST_TIMESTAMP),
        _ => None,
    }
}

fn days((text, is_bc): (&[u8], bool)) -> Option<i32> {
    let (year, rest) = split_at_byte(text, b'-')?;
    let (month, day) = split_at_byte(rest, b'-')?;
    let year: i32 = parsed(year)?;
    let date = NaiveDate::from_ymd_opt(if is_bc { 1 - year } else { year }, parsed(month)?, parsed(day)?)?;
    Some(Date32Type::from_naive_date(date))
}

/// Postgres also has the time `24:00:00`, which becomes the last of the day.
fn end_of_day(text: &[u8], leeway: Leeway) -> Option<i64> {
    (text == b"24:00:00" && leeway != Leeway::None).then_some(DAY_US - 1)
}

fn time(text: &[u8]) -> Option<i64> {
    duration_us(text).filter(|us| *us < DAY_US)
}

/// Reads `HH[:MM[:SS[.ffffff]]]`.
fn duration_us(text: &[u8]) -> Option<i64> {
    let mut parts = text.splitn(3, |byte| *byte == b':');
    let hours: u8 = parsed(parts.next()?)?;
    let minutes: u8 = parts.next().map_or(Some(0), parsed)?;
    let second_us =
        u32::try_from(parts.next().map_or(Some(0), |seconds| scaled(seconds, 6, Excess::Refuse))?).ok()?;
    Some((i64::from(hours) * 60 + i64::from(minutes)) * 60_000_000 + i64::from(second_us))
}

/// A timestamp with an offset is an instant, and any other a local time.
fn timestamp(text: &[u8], shift: Shift) -> Option<i64> {
    let (text, is_bc) = era(text);
    let (day, rest) = split_at_byte(text, b' ')?;
    let (clock, zone) =
        rest.split_at(rest.iter().position(|byte| b"+-".contains(byte)).unwrap_or(rest.len()));
    let offset_us = match zone {
        [] => 0,
        [b'-', offset @ ..] => -duration_us(offset)?,
        [_, offset @ ..] => duration_us(offset)?,
    };
    let us = i64::from(days((day, is_bc))?).checked_mul(DAY_US)?.checked_add(time(clock)? - offset_us)?;
    Some(shift.to_job(us, !zone.is_empty()))
}

#[cfg(test)]
#[path = "values_tests.rs"]
mod tests;
