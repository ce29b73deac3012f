//! Reads the values of change events where databases spell them otherwise than plain JSON does (pure): times
//! as numbers, decimals as bytes, booleans as 0 and 1. All others are left to the decoder of JSON.
//!
//! A column of another type than the value's gets what the event has: `BIGINT` takes the number of a time.

use std::ops::Range;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::Envelope;
use super::connect::Meaning;
use super::envelope::{each_field, fields, items, text};
use crate::column::{ColumnBuilder, RowBuilder};
use crate::convert::{Conversion, check_millis, read_time};
use crate::json::decode::inner_value;
use crate::json::scan::{ScanError, byte, integer, skip_value};
use crate::text::{read_date, read_decimal, read_timestamp, write_date};
use crate::values::{Read, TOO_LARGE, timestamp, whole, wide_unscaled};

const DAY_US: i64 = 86_400_000_000;
const DAY_MS: i64 = 86_400_000;
/// The days of the years 1 to 9999, counted from 1970.
const DAYS: Range<i64> = -719_162..2_932_897;
/// The days of the years 1750 to 2249. Microseconds that were taken for milliseconds fall outside of them,
/// unless they are within four months of 1970-01-01.
const LIKELY_DAYS: Range<i64> = -80_353..102_268;

const NO_UNIT: &str = "the event does not name the unit of this number, and milliseconds are unlikely: let \
                       the events have their schema (value.converter.schemas.enable=true), or set \
                       'time_unit' (in SQL: the format's 'time-unit') to millis, micros or nanos";
const MAYBE_SECONDS: &str = "the event does not name the unit of this number, and it may count seconds: \
                             declare a BIGINT, and convert it with TO_TIMESTAMP_LTZ(n, 0); in a job file, \
                             with to_timestamp_seconds(n). If it counts milliseconds, set 'time_unit' (in \
                             SQL: the format's 'time-unit') to millis. If it spells a date, declare a \
                             STRING, and convert it with TO_TIMESTAMP or to_timestamp";
const NO_SCALE: &str = "the event has this decimal as bytes, and does not name its scale: let the events \
                        have their schema (value.converter.schemas.enable=true), or give Debezium \
                        decimal.handling.mode=string";

/// Reads the values of one column of one event.
#[derive(Clone, Copy)]
pub(super) struct ValueReader<'l> {
    pub(super) line: &'l [u8],
    pub(super) envelope: Envelope,
    pub(super) conversion: Conversion,
    /// Of times whose schema names none, if the user does. **Units**: so many make a second.
    pub(super) time_unit: Option<i64>,
}

fn reason(error: ScanError) -> String {
    error.reason.to_owned()
}

impl ValueReader<'_> {
    /// Adds the value at `at` to a column.
    pub(super) fn read(self, column: &mut ColumnBuilder, at: usize, meaning: &Meaning) -> Read<()> {
        let len = column.len();
        let read = self.value(column, at, meaning);
        if read.is_err() && self.conversion == Conversion::CastOrNull {
            column.truncate(len);
            column.push_null();
            return Ok(());
        }
        read
    }

    fn plain(self, column: &mut ColumnBuilder, json: &[u8], at: usize) -> Read<()> {
        inner_value(column, json, at, self.conversion).map(drop).map_err(reason)
    }

    fn value(self, column: &mut ColumnBuilder, at: usize, meaning: &Meaning) -> Read<()> {
        use ColumnBuilder as To;
        let (line, first) = (self.line, byte(self.line, at));
        let number = || integer(line, at).map(|(number, _)| number).map_err(reason);
        match (column, first) {
            (To::Boolean(booleans), b'-' | b'0'..=b'9') => booleans.push(number()? != 0),
            (To::Boolean(booleans), b'"') => booleans.push(truth(&text(line, at).map_err(reason)?.0)?),
            (To::Date(days), b'-' | b'0'..=b'9') => days.push(date(number()?, meaning)?),
            (To::Time(times), b'-' | b'0'..=b'9') => times.push(self.time(number()?, meaning)?),
            (To::Timestamp(times), b'-' | b'0'..=b'9') => times.push(self.timestamp(number()?, meaning)?),
            (column @ (To::Date(_) | To::Time(_)), b'"') => self.zoned(column, at)?,
            (To::List(lists), b'[') if !lists.is_map => {
                let meaning = if let Meaning::Items(item) = meaning { item } else { &Meaning::Plain };
                for at in items(line, at).map_err(reason)? {
                    self.read(&mut lists.items, at, meaning)?;
                }
                lists.close();
            }
            (To::Row(rows), b'{') => self.row(rows, at, meaning)?,
            (column, b'"' | b'{') if is_number(column) => self.encoded_number(column, at, meaning)?,
            (column, _) => self.plain(column, line, at)?,
        }
        Ok(())
    }

    fn row(self, rows: &mut RowBuilder, at: usize, meaning: &Meaning) -> Read<()> {
        let mut starts = vec![None; rows.columns.len()];
        let note = |name: &[u8], at| {
            if let Some(index) = rows.index_of(name) {
                starts[index] = Some(at);
            } else if let Some(index) = rows.index_in_any_case(name) {
                starts[index] = starts[index].or(Some(at));
            }
            skip_value(self.line, at)
        };
        each_field(self.line, at, note).map_err(reason)?;
        for (index, at) in starts.into_iter().enumerate() {
            let meaning = if let Meaning::Fields(all) = meaning { &all[index] } else { &Meaning::Plain };
            at.map_or(Ok(()), |at| self.read(&mut rows.columns[index], at, meaning))?;
        }
        rows.close();
        Ok(())
    }

    fn time(self, number: i64, meaning: &Meaning) -> Read<i64> {
        let units = match (meaning, self.time_unit) {
            (Meaning::Time(units), _) => *units,
            (Meaning::Date | Meaning::Timestamp(_), _) => return Err(other_type(meaning)),
            (_, Some(units)) => units,
            (_, None) if number < DAY_MS => 1_000,
            (_, None) => return Err(NO_UNIT.to_owned()),
        };
        let time = timestamp(number, units).ok().filter(|time| (0..DAY_US).contains(time));
        time.ok_or_else(|| "the time is not within a day: declare the column as BIGINT".to_owned())
    }

    fn timestamp(self, number: i64, meaning: &Meaning) -> Read<i64> {
        match (meaning, self.time_unit) {
            (Meaning::Timestamp(units), _) => timestamp(number, *units),
            (Meaning::Date, _) => timestamp(number.saturating_mul(DAY_MS), 1_000),
            (Meaning::Time(_), _) => Err(other_type(meaning)),
            (_, Some(units)) => timestamp(number, units),
            (_, None) if check_millis(number).is_err() => Err(MAYBE_SECONDS.to_owned()),
            (_, None) if is_likely(number.div_euclid(DAY_MS)) => timestamp(number, 1_000),
            (_, None) => Err(NO_UNIT.to_owned()),
        }
    }

    /// Reads the text of a date or a time, which may have a zone. Times are moved to UTC.
    fn zoned(self, column: &mut ColumnBuilder, at: usize) -> Read<()> {
        let content = text(self.line, at).map_err(reason)?.0;
        let in_utc = || read_timestamp(&[b"1970-01-02T", &*content].concat()).map(|time| time % DAY_US);
        let read = match &mut *column {
            ColumnBuilder::Date(days) => {
                read_date(content.strip_suffix(b"Z").unwrap_or(&content)).map(|day| days.push(day))
            }
            ColumnBuilder::Time(times) => read_time(&content).or_else(in_utc).map(|time| times.push(time)),
            _ => None,
        };
        read.map_or_else(|| self.plain(column, self.line, at), Ok)
    }

    /// Reads a text or an object into a column of numbers.
    fn encoded_number(self, column: &mut ColumnBuilder, at: usize, meaning: &Meaning) -> Read<()> {
        let line = self.line;
        if byte(line, at) == b'{' {
            // Debezium's VariableScaleDecimal.
            let ([Some(scale), Some(value)], _) = fields(line, at, ["scale", "value"]).map_err(reason)?
            else {
                return self.plain(column, line, at);
            };
            let scale = integer(line, scale).map_err(reason)?.0;
            return self.decimal(column, &text(line, value).map_err(reason)?.0, scale);
        }
        let content = text(line, at).map_err(reason)?.0;
        let is_decimal = matches!(column, ColumnBuilder::Decimal(..));
        match meaning {
            Meaning::Decimal(scale) => self.decimal(column, &content, *scale),
            _ if self.envelope == Envelope::Canal && !is_decimal => {
                let is_read = Conversion::Cast.push(column, &content);
                is_read.then_some(()).ok_or_else(|| "the text is no number of this type".to_owned())
            }
            _ => self.plain(column, line, at).map_err(|reason| {
                let is_bytes = !content.is_empty()
                    && !content.iter().all(u8::is_ascii_digit)
                    && BASE64_STANDARD.decode(&content).is_ok();
                if is_bytes && self.envelope.is_of_debezium() { NO_SCALE.to_owned() } else { reason }
            }),
        }
    }

    /// Adds a decimal whose digits are bytes in Base64: the highest first, with their sign.
    fn decimal(self, column: &mut ColumnBuilder, base64: &[u8], scale: i64) -> Read<()> {
        let bytes = BASE64_STANDARD.decode(base64).ok().filter(|bytes| !bytes.is_empty());
        let bytes = bytes.ok_or("expected the bytes of a decimal in Base64")?;
        // As text it is rounded, or refused, just as with `decimal.handling.mode: string`.
        let number = format!("{}e{}", wide_unscaled(&bytes)?, scale.saturating_neg());
        match column {
            ColumnBuilder::Decimal(..) | ColumnBuilder::Float32(_) | ColumnBuilder::Float64(_) => {
                self.plain(column, number.as_bytes(), 0)
            }
            _ => whole(read_decimal(number.as_bytes(), 38, 0)?.try_into().map_err(|_| TOO_LARGE)?, column),
        }
    }
}

/// Whether tables are likely to have times of this day. One like 9999-12-31 stands for "never".
fn is_likely(day: i64) -> bool {
    let is_turn_of_year = || {
        let mut date = Vec::new();
        write_date(day as i32, &mut date);
        date.ends_with(b"-01-01") || date.ends_with(b"-12-31")
    };
    LIKELY_DAYS.contains(&day) || DAYS.contains(&day) && is_turn_of_year()
}

fn is_number(column: &ColumnBuilder) -> bool {
    use ColumnBuilder::*;
    matches!(column, Int8(_) | Int16(_) | Int32(_) | Int64(_) | Float32(_) | Float64(_) | Decimal(..))
}

/// MySQL's `BOOLEAN` is a small number, which is true unless it is 0. Flink takes any other text for false.
fn truth(text: &[u8]) -> Read<bool> {
    let text = String::from_utf8_lossy(text.trim_ascii()).to_ascii_lowercase();
    let number = || text.parse::<i64>().map(|number| number != 0);
    text.parse().or_else(|_| number()).map_err(|_| "expected true, false or a whole number".to_owned())
}

/// Debezium counts a date in days in all of its modes. Oracle's `DATE` is a timestamp.
fn date(number: i64, meaning: &Meaning) -> Read<i32> {
    let days = match meaning {
        Meaning::Timestamp(units) if number % (units * 86_400) == 0 => number / (units * 86_400),
        Meaning::Timestamp(_) | Meaning::Time(_) => return Err(other_type(meaning)),
        _ => number,
    };
    let valid = i32::try_from(days).ok().filter(|_| DAYS.contains(&days));
    valid.ok_or_else(|| "the number of days since 1970 is no date of the years 1 to 9999".to_owned())
}

fn other_type(meaning: &Meaning) -> String {
    let name = match meaning {
        Meaning::Date => "DATE",
        Meaning::Time(_) => "TIME",
        _ => "TIMESTAMP",
    };
    format!("the schema of the event has a {name} here: declare the column so")
}
