//! Prints rows as lines of a piece, and checks that their columns can hold them.
//! A value that the database refused only when it is published could not become a dead letter any more.

use std::io::Write;
use std::ops::RangeInclusive;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    Time64MicrosecondType, TimestampMicrosecondType,
};
use arrow_array::{Array, ArrowPrimitiveType};
use arrow_buffer::NullBuffer;
use arrow_schema::DataType;
use chrono::{Datelike, NaiveDate};
use weir_core::hex;
use weir_postgres::{FIRST_TIMESTAMP, LAST_TIMESTAMP, Shift};

use crate::piece::{NULL, escape};
use crate::table::{Characters, Column, Holds, TextLimits};

/// The longest line. MariaDB takes 16 MiB in a statement by default.
const LINE_BYTES_MAX: usize = 14 << 20;
const DAY_US: i64 = 86_400_000_000;
const OUT_OF_RANGE: &str = "the value is out of range";
const ROUNDED: &str = "a key is not rounded";
const TOO_LONG: &str = "the value is too long";
const HAS_NUL: &str = "the value has the character NUL";

/// The times that stand for none: that of a snapshot's rows, and the infinities.
const PLACEHOLDER_TIMES: [i64; 3] = [0, FIRST_TIMESTAMP, LAST_TIMESTAMP];
/// The first instant of MySQL's `TIMESTAMP`.
const FIRST_OF_1970: i64 = 1_000_000;
/// Its last.
const LAST_OF_2038: i64 = (1 << 31) * 1_000_000 - 1;
/// What MySQL's `latin1` has in the place of the code points from 128 to 159.
const WESTERN_SIGNS: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// What happens to the digits that a column lacks.
#[derive(Clone, Copy, PartialEq)]
pub enum Digits {
    /// The database rounds them, by the type that the column has then.
    Value,
    /// Times are rounded here, so that a delete finds its row. Numbers are refused.
    Key,
    /// They are refused: no row has such a value.
    Sought,
}

/// How the values of a column are printed.
#[derive(Clone, Copy)]
pub struct Style {
    pub digits: Digits,
    pub shift: Shift,
}

/// Nothing, or why a value is refused.
type Checked = Result<(), &'static str>;
/// Appends the value of a row that is not null, and checks it.
type Printer<'a> = Box<dyn Fn(usize, &mut Vec<u8>) -> Checked + Send + 'a>;

/// Prints some columns of a batch.
pub struct Encoder<'a> {
    columns: Vec<PrintedColumn<'a>>,
}

struct PrintedColumn<'a> {
    column: &'a Column,
    nulls: Option<NullBuffer>,
    print: Printer<'a>,
    /// Numbers and times have no character to escape.
    needs_escaping: bool,
}

impl<'a> Encoder<'a> {
    /// Each column [takes](Holds::takes) the type of its array.
    pub fn new(columns: impl IntoIterator<Item = (&'a Column, &'a dyn Array, Style)>) -> Encoder<'a> {
        let with_printer = |(column, array, style): (&'a Column, &'a dyn Array, Style)| PrintedColumn {
            column,
            nulls: array.logical_nulls(),
            print: printer(array, &column.holds, style),
            needs_escaping: !array.data_type().is_primitive(),
        };
        Encoder { columns: columns.into_iter().map(with_printer).collect() }
    }

    /// Appends the line of a row.
    ///
    /// **Errors**: why the table cannot hold the row. Nothing is appended then.
    pub fn line(&self, row: usize, out: &mut Vec<u8>) -> Result<(), String> {
        let line_start = out.len();
        for PrintedColumn { column, nulls, print, needs_escaping } in &self.columns {
            let start = out.len();
            let checked = if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                out.extend_from_slice(NULL.as_bytes());
                require(column.is_nullable, "the value is null")
            } else {
                print(row, out).map(|()| {
                    if *needs_escaping {
                        escape(out, start)
                    }
                })
            };
            let is_short = out.len() - line_start <= LINE_BYTES_MAX;
            if let Err(reason) = checked.and(require(is_short, "the row has more than 14 MiB")) {
                out.truncate(line_start);
                return Err(format!(
                    "the column '{}' ({}) refuses it: {reason}",
                    column.name, column.type_name
                ));
            }
            out.push(b'\t');
        }
        out.pop();
        out.push(b'\n');
        Ok(())
    }
}

fn require(holds: bool, reason: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(reason) }
}

/// The most common pairs of types are checked by their values, and the others by what is printed.
fn printer<'a>(array: &'a dyn Array, holds: &'a Holds, style: Style) -> Printer<'a> {
    match (array.data_type(), holds) {
        (DataType::Int32, &Holds::Integer(min, max)) => within::<Int32Type>(array, min..=max, integer),
        (DataType::Int64, &Holds::Integer(min, max)) => within::<Int64Type>(array, min..=max, integer),
        (&DataType::Decimal128(_, own), &Holds::Decimal(Some((precision @ ..=38, scale))))
            if i32::from(own) == scale =>
        {
            let max = 10i128.pow(precision.unsigned_abs()) - 1;
            within::<Decimal128Type>(array, -max..=max, move |value, out| decimal(value, own as usize, out))
        }
        (DataType::Utf8, Holds::Text(limits)) => {
            let values = array.as_string::<i32>();
            Box::new(move |row, out| {
                out.extend_from_slice(values.value(row).as_bytes());
                check_text(values.value(row), limits)
            })
        }
        _ => {
            let print = unchecked_printer(array, holds, style);
            Box::new(move |row, out| {
                let start = out.len();
                print(row, out).and_then(|()| check(holds, &out[start..], style.digits))
            })
        }
    }
}

fn within<'a, T: ArrowPrimitiveType<Native: Into<i128>>>(
    array: &'a dyn Array,
    range: RangeInclusive<i128>,
    print: impl Fn(T::Native, &mut Vec<u8>) -> Checked + Send + 'a,
) -> Printer<'a> {
    each::<T>(array, move |value, out| {
        require(range.contains(&value.into()), OUT_OF_RANGE).and_then(|()| print(value, out))
    })
}

fn unchecked_printer<'a>(array: &'a dyn Array, holds: &'a Holds, style: Style) -> Printer<'a> {
    // The digits of a decimal are counted, so it gets no exponent.
    let is_plain = matches!(holds, Holds::Decimal(_));
    match (array.data_type(), holds) {
        (DataType::Boolean, _) => {
            let values = array.as_boolean();
            Box::new(move |row, out| integer(u8::from(values.value(row)), out))
        }
        (DataType::Int8, _) => each::<Int8Type>(array, integer),
        (DataType::Int16, _) => each::<Int16Type>(array, integer),
        (DataType::Int32, _) => each::<Int32Type>(array, integer),
        (DataType::Int64, _) => each::<Int64Type>(array, integer),
        (DataType::Float32, _) => each::<Float32Type>(array, move |value, out| float(value, is_plain, out)),
        (DataType::Float64, _) => each::<Float64Type>(array, move |value, out| float(value, is_plain, out)),
        (&DataType::Decimal128(_, scale), _) => {
            each::<Decimal128Type>(array, move |value, out| decimal(value, scale as usize, out))
        }
        (DataType::Date32, Holds::Timestamp { .. }) => each::<Date32Type>(array, move |days, out| {
            let midnight = i64::from(days).checked_mul(DAY_US).ok_or(OUT_OF_RANGE)?;
            timestamp(midnight, holds, Style { shift: style.shift.of_local(), ..style }, out)
        }),
        (DataType::Date32, _) => each::<Date32Type>(array, move |days, out| {
            let era = date(days.into(), matches!(holds, Holds::Date { has_any_year: true }), out)?;
            out.extend_from_slice(era);
            Ok(())
        }),
        (DataType::Time64(_), &Holds::Time(digits)) => {
            each::<Time64MicrosecondType>(array, move |us, out| {
                time(fitted(us, digits, DAY_US - 1, style.digits)?, out)
            })
        }
        (DataType::Time64(_), _) => each::<Time64MicrosecondType>(array, time),
        (DataType::Timestamp(..), _) => {
            each::<TimestampMicrosecondType>(array, move |us, out| timestamp(us, holds, style, out))
        }
        (DataType::Utf8, _) => {
            let values = array.as_string::<i32>();
            Box::new(move |row, out| {
                out.extend_from_slice(values.value(row).as_bytes());
                Ok(())
            })
        }
        (DataType::Binary, _) => {
            let values = array.as_binary::<i32>();
            Box::new(move |row, out| {
                hexadecimal(values.value(row), out);
                Ok(())
            })
        }
        (DataType::List(_), Holds::List(item)) => list(array, item, style),
        _ => Box::new(|_, _| Err("the value has another type")),
    }
}

fn each<'a, T: ArrowPrimitiveType>(
    array: &'a dyn Array,
    print: impl Fn(T::Native, &mut Vec<u8>) -> Checked + Send + 'a,
) -> Printer<'a> {
    let values = array.as_primitive::<T>().values();
    Box::new(move |row, out| print(values[row], out))
}

/// Prints `{"1",NULL,"a \"b\""}`.
fn list<'a>(array: &'a dyn Array, item: &'a Holds, style: Style) -> Printer<'a> {
    let (offsets, items) = (array.as_list::<i32>().value_offsets(), array.as_list::<i32>().values());
    let (print, nulls) = (printer(items.as_ref(), item, style), items.logical_nulls());
    Box::new(move |row, out| {
        let (first, mut text) = (offsets[row] as usize, Vec::new());
        out.push(b'{');
        for index in first..offsets[row + 1] as usize {
            out.extend((index > first).then_some(b','));
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(index)) {
                out.extend_from_slice(b"NULL");
                continue;
            }
            print(index, &mut text)?;
            out.push(b'"');
            for byte in text.drain(..) {
                out.extend(matches!(byte, b'"' | b'\\').then_some(b'\\').into_iter().chain([byte]));
            }
            out.push(b'"');
        }
        out.push(b'}');
        Ok(())
    })
}

fn integer(value: impl itoa::Integer, out: &mut Vec<u8>) -> Checked {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    Ok(())
}

fn float(value: impl ryu::Float + std::fmt::Display, is_plain: bool, out: &mut Vec<u8>) -> Checked {
    match is_plain {
        true => write!(out, "{value}"),
        false => out.write_all(ryu::Buffer::new().format(value).as_bytes()),
    }
    .map_err(|_| TOO_LONG)
}

fn decimal(value: i128, scale: usize, out: &mut Vec<u8>) -> Checked {
    out.extend((value < 0).then_some(b'-'));
    match u64::try_from(value.unsigned_abs()) {
        Ok(small) => padded(small, scale + 1, out),
        Err(_) => padded(value.unsigned_abs(), scale + 1, out),
    }
    if scale > 0 {
        out.insert(out.len() - scale, b'.');
    }
    Ok(())
}

fn padded(value: impl itoa::Integer, width: usize, out: &mut Vec<u8>) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(value);
    out.extend(std::iter::repeat_n(b'0', width.saturating_sub(digits.len())));
    out.extend_from_slice(digits.as_bytes());
}

fn two_digits(value: u8) -> [u8; 2] {
    [b'0' + value / 10, b'0' + value % 10]
}

/// A time for a column with so many digits after the second. It is cut off where rounding would pass `last`.
fn fitted(us: i64, digits: usize, last: i64, excess: Digits) -> Result<i64, &'static str> {
    if digits >= 6 {
        return Ok(us);
    }
    let unit = 10i64.pow(6 - digits as u32);
    let cut = us.saturating_sub(us.rem_euclid(unit));
    let rounded = if (us - cut) * 2 >= unit { cut.saturating_add(unit) } else { cut };
    match excess {
        Digits::Sought => require(cut == us, ROUNDED).map(|()| us),
        _ if us <= last && rounded > last => Ok(cut),
        Digits::Key => Ok(rounded),
        Digits::Value => Ok(us),
    }
}

/// Instants are in UTC. For PostgreSQL they say so, and for MySQL their statement does.
fn timestamp(us: i64, holds: &Holds, style: Style, out: &mut Vec<u8>) -> Checked {
    let (us, has_offset, has_any_year) = match *holds {
        Holds::Timestamp { digits, is_instant, has_any_year } => {
            let ends_in_2038 = is_instant && !has_any_year;
            let is_placeholder = style.digits == Digits::Value && PLACEHOLDER_TIMES.contains(&us);
            let mut us = style.shift.to_database(us, is_instant);
            if ends_in_2038 && is_placeholder {
                us = us.clamp(FIRST_OF_1970, LAST_OF_2038);
            }
            require(!ends_in_2038 || (FIRST_OF_1970..=LAST_OF_2038).contains(&us), OUT_OF_RANGE)?;
            let last = if ends_in_2038 { LAST_OF_2038 } else { LAST_TIMESTAMP };
            (fitted(us, digits, last, style.digits)?, is_instant && has_any_year, has_any_year)
        }
        _ => (us, false, false),
    };
    let era = date(us.div_euclid(DAY_US), has_any_year, out)?;
    out.push(b' ');
    time(us.rem_euclid(DAY_US), out)?;
    if has_offset {
        out.extend_from_slice(b"+00");
    }
    out.extend_from_slice(era);
    Ok(())
}

/// Returns the era, which ends a value.
fn date(days: i64, has_any_year: bool, out: &mut Vec<u8>) -> Result<&'static [u8], &'static str> {
    // 1970 begins with day 719,163 of the common era.
    let date = i32::try_from(days + 719_163).ok().and_then(NaiveDate::from_num_days_from_ce_opt);
    let years = if has_any_year { -4712..=i32::MAX } else { 1..=9999 };
    let date = date.filter(|date| years.contains(&date.year())).ok_or("the year is out of range")?;
    let (is_our_era, year) = date.year_ce();
    padded(year, 4, out);
    let [month, day] = [date.month(), date.day()].map(|part| two_digits(part as u8));
    out.extend_from_slice(&[b'-', month[0], month[1], b'-', day[0], day[1]]);
    Ok(if is_our_era { b"" } else { b" BC" })
}

fn time(us: i64, out: &mut Vec<u8>) -> Checked {
    require((0..DAY_US).contains(&us), OUT_OF_RANGE)?;
    let (seconds, fraction) = (us / 1_000_000, us % 1_000_000);
    let parts = [seconds / 3600, seconds / 60 % 60, seconds % 60];
    let [hour, minute, second] = parts.map(|part| two_digits(part as u8));
    out.extend_from_slice(&[hour[0], hour[1], b':', minute[0], minute[1], b':', second[0], second[1]]);
    if fraction > 0 {
        out.push(b'.');
        padded(fraction, 6, out);
    }
    Ok(())
}

/// Prints bytes as PostgreSQL does.
pub fn hexadecimal(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"\\x");
    hex::append(bytes, out);
}

/// Whether a column holds a printed value.
fn check(holds: &Holds, printed: &[u8], excess: Digits) -> Checked {
    let text = || std::str::from_utf8(printed).unwrap_or_default();
    let is_finite = || printed.last().is_some_and(u8::is_ascii_digit);
    match holds {
        Holds::Integer(min, max) => {
            require(text().parse().is_ok_and(|value: i128| (*min..=*max).contains(&value)), OUT_OF_RANGE)
        }
        Holds::Float { has_nan, .. } => require(*has_nan || is_finite(), "the value is not finite"),
        Holds::Decimal(limits) => {
            require(is_finite(), "the value is not finite")?;
            limits.map_or(Ok(()), |(precision, scale)| check_digits(text(), precision, scale, excess))
        }
        Holds::Text(limits) => check_text(text(), limits),
        Holds::Labels(labels) => require(labels.iter().any(|label| label == text()), "the value is no label"),
        Holds::Uuid => require(is_uuid(printed), "the value is no UUID"),
        Holds::Json { has_nul } => {
            let json = serde_json::from_slice(printed).map_err(|_| "the value is no JSON")?;
            require(*has_nul || !json_has_nul(&json), HAS_NUL)
        }
        Holds::Bytes(bytes_max) => require(printed.len() / 2 - 1 <= *bytes_max, TOO_LONG),
        Holds::Other => require(!printed.contains(&0), HAS_NUL),
        Holds::Boolean | Holds::Date { .. } | Holds::Time(_) | Holds::Timestamp { .. } | Holds::List(_) => {
            Ok(())
        }
    }
}

/// The digits after the point, without zeros at their end.
fn fraction(text: &str) -> &str {
    text.split_once('.').map_or("", |(_, digits)| digits.trim_end_matches('0'))
}

/// PostgreSQL's scale may be negative, or greater than the precision.
fn check_digits(text: &str, precision: i32, scale: i32, excess: Digits) -> Checked {
    let whole = text.split('.').next().unwrap_or_default().trim_start_matches(['-', '0']);
    let zeros = |digits: &str, rest: &str| (rest.len() as i32) - (digits.len() as i32);
    let fraction = fraction(text);
    let (before, after) = match (whole, fraction) {
        ("", "") => return Ok(()),
        ("", _) => (zeros(fraction, fraction.trim_start_matches('0')), fraction.len() as i32),
        (_, "") => (whole.len() as i32, zeros(whole, whole.trim_end_matches('0'))),
        _ => (whole.len() as i32, fraction.len() as i32),
    };
    let mut digits = whole.bytes().chain(fraction.bytes()).skip_while(|digit| *digit == b'0');
    let is_rounded_out = before == precision - scale
        && digits.by_ref().take(precision as usize).all(|digit| digit == b'9')
        && digits.next().is_some_and(|digit| digit >= b'5');
    require(before <= precision - scale && !is_rounded_out, OUT_OF_RANGE)?;
    require(after <= scale || excess == Digits::Value, ROUNDED)
}

fn check_text(text: &str, limits: &TextLimits) -> Checked {
    require(limits.has_nul || !text.contains('\0'), HAS_NUL)?;
    let is_short = text.len() <= limits.characters_max || text.chars().count() <= limits.characters_max;
    require(is_short && text.len() <= limits.bytes_max, TOO_LONG)?;
    let is_western =
        |mark| matches!(mark, '\0'..='\u{7f}' | '\u{a0}'..='\u{ff}') || WESTERN_SIGNS.contains(mark);
    let is_known = match limits.characters {
        Characters::UpTo(char::MAX) | Characters::Unknown => true,
        Characters::UpTo(last) => text.chars().all(|mark| mark <= last),
        Characters::Western => text.chars().all(is_western),
    };
    require(is_known, "the value has a character that its character set lacks")
}

/// With all its hyphens, or with none.
fn is_uuid(text: &[u8]) -> bool {
    let is_hyphen = |index: usize| text.len() == 36 && [8, 13, 18, 23].contains(&index);
    let fits =
        |(index, byte): (usize, &u8)| if is_hyphen(index) { *byte == b'-' } else { byte.is_ascii_hexdigit() };
    matches!(text.len(), 32 | 36) && text.iter().enumerate().all(fits)
}

fn json_has_nul(json: &serde_json::Value) -> bool {
    match json {
        serde_json::Value::String(text) => text.contains('\0'),
        serde_json::Value::Array(items) => items.iter().any(json_has_nul),
        serde_json::Value::Object(map) => {
            map.iter().any(|(key, item)| key.contains('\0') || json_has_nul(item))
        }
        _ => false,
    }
}
