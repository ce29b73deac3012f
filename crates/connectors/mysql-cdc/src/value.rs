//! Prints one value of the log. The client parses it, except where that is wrong or slow. *Pure*.

use std::io::{Error, Result};

use chrono::{DateTime, Datelike, Timelike};
use encoding_rs::{Encoding, UTF_8};
use mysql_async::Value;
use mysql_async::binlog::value::BinlogValue;
use mysql_async::consts::ColumnType::{self, *};
use mysql_common::binlog::decimal::decimal_bin_size;
use mysql_common::binlog::misc::{my_timestamp_from_binary, time_from_packed};
use mysql_common::io::ParseBuf;
use weir_connector_jdbc::mysql_client::print_value;

use crate::column::Shape;
use crate::json;

/// The values of an enum or a set.
pub type Labels = Vec<Vec<u8>>;

/// A column as the log has it.
pub struct Logged {
    /// In lower case.
    pub name: String,
    pub kind: ColumnType,
    /// The parameters of its type.
    pub sizes: Vec<u8>,
    pub shape: Shape,
    pub is_unsigned: bool,
    pub encoding: Option<&'static Encoding>,
    pub labels: Labels,
}

pub fn is_set(bits: &[u8], at: usize) -> bool {
    bits.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
}

impl Logged {
    pub fn skip<'a>(&'a self, input: &mut ParseBuf<'a>) -> Result<()> {
        if self.shape != Shape::Json {
            return self.parse(input).map(drop);
        }
        // It may be a partial update, which is no document.
        let length = u32::from_le_bytes(input.parse(())?);
        input.parse::<&[u8]>(length as usize).map(drop)
    }

    pub fn read<'a>(&'a self, input: &mut ParseBuf<'a>) -> Result<String> {
        let printed = match self.parse(input)? {
            BinlogValue::Value(value) => self.print(value),
            BinlogValue::Jsonb(value) => Some(json::print(value.parse()?)),
            BinlogValue::JsonDiff(_) => None,
        };
        let invalid =
            || format!("a value of '{}' is not valid for its type, and must be corrected", self.name);
        printed.ok_or_else(|| Error::other(invalid()))
    }

    fn parse<'a>(&'a self, input: &mut ParseBuf<'a>) -> Result<BinlogValue<'a>> {
        Ok(BinlogValue::Value(match (self.kind, &self.sizes[..]) {
            // The client overflows at a negative fraction. The last byte has the hundredths.
            (MYSQL_TYPE_TIME2, [1 | 2]) => {
                let number = i64::from(u32::from_be_bytes(input.parse(())?)) - (1 << 31);
                time_from_packed(number / 256 * (1 << 24) + number % 256 * 10_000)
            }
            (MYSQL_TYPE_TIMESTAMP2, &[digits]) => instant(my_timestamp_from_binary(&mut *input, digits)?),
            (MYSQL_TYPE_NEWDECIMAL, &[precision, scale]) if scale <= precision => {
                let (precision, scale) = (usize::from(precision), usize::from(scale));
                let bytes: &[u8] = input.parse(decimal_bin_size(precision, scale))?;
                Value::Bytes(decimal(bytes, precision - scale, scale))
            }
            (kind, sizes) => return input.parse((kind, sizes, self.is_unsigned, false)),
        }))
    }

    /// `None` for invalid bytes: a replacement character would make different texts, and keys, equal.
    fn text(&self, bytes: Vec<u8>) -> Option<String> {
        match self.encoding? {
            encoding if encoding == UTF_8 => String::from_utf8(bytes).ok(),
            encoding => {
                encoding.decode_without_bom_handling_and_without_replacement(&bytes).map(String::from)
            }
        }
    }

    fn print(&self, value: Value) -> Option<String> {
        match (self.kind, self.shape, value) {
            // The client drops the sign of these, and adds 1900 to the year zero.
            (MYSQL_TYPE_INT24, _, Value::Int(number)) if !self.is_unsigned => {
                Some((number << 40 >> 40).to_string())
            }
            (MYSQL_TYPE_YEAR, _, Value::Bytes(year)) if year == b"1900" => Some("0".to_owned()),
            (MYSQL_TYPE_BIT, _, Value::Bytes(bits)) => {
                Some(bits.iter().fold(0u64, |number, byte| number << 8 | u64::from(*byte)).to_string())
            }
            (MYSQL_TYPE_ENUM, _, Value::Int(0)) => Some(String::new()),
            (MYSQL_TYPE_ENUM, _, Value::Int(number)) => {
                self.text(self.labels.get(number as usize - 1)?.clone())
            }
            (MYSQL_TYPE_SET, _, Value::Bytes(bits)) => {
                let chosen = (0..self.labels.len()).filter(|at| is_set(&bits, *at));
                // The server writes no comma while its text is empty.
                let labels = chosen.map(|at| &self.labels[at][..]).skip_while(|label| label.is_empty());
                self.text(labels.collect::<Vec<_>>().join(&b','))
            }
            (_, _, Value::Int(number)) => Some(itoa::Buffer::new().format(number).to_owned()),
            (_, Shape::Number(_), Value::Bytes(digits)) => String::from_utf8(digits).ok(),
            (_, Shape::Text, Value::Bytes(bytes)) => self.text(bytes),
            (_, Shape::Bytes(length), Value::Bytes(mut bytes)) => {
                bytes.resize(bytes.len().max(length.into()), 0);
                print_value(Value::Bytes(bytes), self.kind, true)
            }
            (_, shape, Value::Date(year, month, day, hour, minute, second, us)) => {
                // With room for a zone.
                let mut text = b"0000-00-00 00:00:00.000000+00".to_vec();
                fill(&mut text[..4], year.into());
                for (at, part) in [(5, month), (8, day), (11, hour), (14, minute), (17, second)] {
                    fill(&mut text[at..at + 2], part.into());
                }
                fill(&mut text[20..26], us);
                text.truncate(match (shape, us) {
                    (Shape::Date, _) => 10,
                    (_, 0) => 19,
                    _ => 26,
                });
                String::from_utf8(text).ok()
            }
            (kind, _, value) => print_value(value, kind, false),
        }
    }
}

fn fill(digits: &mut [u8], mut number: u32) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Zero stands for the date of zeros.
fn instant((seconds, us): (i32, i32)) -> Value {
    let Some(time) = DateTime::from_timestamp(seconds.into(), 0).filter(|_| seconds != 0) else {
        return Value::Date(0, 0, 0, 0, 0, 0, 0);
    };
    let at = time.naive_utc();
    let [month, day, hour, minute, second] =
        [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|part| part as u8);
    Value::Date(at.year() as u16, month, day, hour, minute, second, us as u32)
}

/// Groups of nine digits, counted from the point, are big-endian numbers. The first bit is flipped, and in a
/// negative number then all bits. **Source**: MySQL's `decimal2bin`.
fn decimal(bytes: &[u8], whole: usize, scale: usize) -> Vec<u8> {
    const GROUP_BYTES: [usize; 10] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];
    let is_negative = bytes.first().is_some_and(|first| *first < 0x80);
    let (mask, mut sign) = (if is_negative { 0xff } else { 0 }, 0x80u8);
    let mut bytes = bytes.iter().map(|byte| u32::from(byte ^ mask ^ std::mem::take(&mut sign)));
    // Two more places in front are for a sign and a zero.
    let (point, mut text) = (2 + whole, vec![b'0'; 3 + whole + scale]);
    let (before, after) = text[2..].split_at_mut(whole);
    for group in before.rchunks_mut(9).rev().chain(after[1..].chunks_mut(9)) {
        let number = bytes.by_ref().take(GROUP_BYTES[group.len()]).fold(0, |all, byte| all << 8 | byte);
        fill(group, number);
    }
    let first = text[..point - 1].iter().take_while(|digit| **digit == b'0').count();
    (text[first - 1], text[point]) = (b'-', b'.');
    text.truncate(text.len() - usize::from(scale == 0));
    text.drain(..first - usize::from(is_negative));
    text
}

#[cfg(test)]
mod tests {
    use mysql_common::binlog::decimal::Decimal;
    use proptest::prelude::*;

    #[test]
    fn text_with_invalid_bytes_is_not_read() {
        let read = |encoding, logged: &[u8]| {
            let column = super::Logged {
                name: "note".to_owned(),
                kind: super::ColumnType::MYSQL_TYPE_VARCHAR,
                sizes: vec![40, 0],
                shape: super::Shape::Text,
                is_unsigned: false,
                encoding: Some(encoding),
                labels: Vec::new(),
            };
            column.read(&mut super::ParseBuf(logged)).ok()
        };
        assert_eq!(read(encoding_rs::UTF_8, b"\x02\xc3\xa9").as_deref(), Some("é"));
        assert_eq!(read(encoding_rs::WINDOWS_1252, b"\x01\xe9").as_deref(), Some("é"));
        assert_eq!(read(encoding_rs::UTF_8, b"\x01\xe9"), None);
    }

    proptest! {
        #[test]
        fn decimal_is_printed_as_it_was_written(text in r"-?[1-9][0-9]{0,30}(\.[0-9]{1,30})?") {
            let digits = text.trim_start_matches('-');
            let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
            let mut bytes = Vec::new();
            text.parse::<Decimal>().unwrap().write_bin(&mut bytes).unwrap();
            prop_assert_eq!(super::decimal(&bytes, whole.len(), fraction.len()), text.as_bytes());
        }
    }
}
