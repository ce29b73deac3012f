//! Decodes JSON as people save it, away from the hot path: records that are
//! [spread over lines](crate::json::values), and values in [other notations](crate::notation).

use super::super::scan::{ScanError, ScanResult, byte, fault, number_end, skip_value, string_end, unescape};
use super::super::values::{before_value, value_len};
use super::{Decoder, converted, value};
use crate::column::ColumnBuilder;
use crate::convert::Conversion;
use crate::notation::{ColumnNotation, Notation};
use crate::{BAD_TEXTS_MAX, BadText, Decode, DecodePosition};

impl Decoder {
    /// Lets it read dates and times in other spellings than the usual one.
    pub fn with_notation(mut self, notation: &Notation) -> Self {
        self.notations = notation.columns(&self.schema);
        self.has_patterns = self.notations.iter().any(ColumnNotation::is_binding);
        self
    }

    /// From now on records are the items of an array, or objects that are spread over lines.
    pub fn set_spread_values(&mut self) {
        self.has_spread_values = true;
    }

    /// [`Decode::decode`] for such records. Each is copied into one line.
    pub(super) fn spread_values(
        &mut self,
        block: &[u8],
        position: &mut DecodePosition,
        rows_max: usize,
        bad: &mut Vec<BadText>,
    ) {
        let pass = |position: &mut DecodePosition, len: usize| {
            position.lines += memchr::memchr_iter(b'\n', &block[position.at..][..len]).count() as u64;
            position.at += len;
        };
        let mut line = Vec::new();
        while self.rows < rows_max && !self.is_large() && bad.len() < BAD_TEXTS_MAX {
            pass(position, before_value(&block[position.at..]));
            let rest = &block[position.at..];
            if rest.is_empty() {
                return;
            }
            let len = value_len(rest).unwrap_or(rest.len());
            line.clear();
            line.extend_from_slice(&rest[..len]);
            // Not a blank, which would heal a text that has a line end.
            line.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b'\r');
            bad.extend(self.line(&line, len, *position, false));
            pass(position, len);
        }
    }

    /// Reads a value of a column that has a pattern. That comes first, because the usual spelling would take
    /// `20260131` for milliseconds. Returns the offset after the value.
    #[cold]
    pub(super) fn patterned(&mut self, bytes: &[u8], at: usize, index: usize) -> ScanResult<usize> {
        let conversion = if self.required[index] { self.conversion.never_null() } else { self.conversion };
        let written = match byte(bytes, at) {
            b'"' => unescaped(bytes, at),
            b'-' | b'0'..=b'9' => number_end(bytes, at).ok().map(|end| (bytes[at..end].to_vec(), end)),
            _ => None,
        };
        let column = &mut self.columns[index];
        match written.map(|(text, end)| (self.notations[index].respell(&text), end)) {
            Some((Ok(Some(usual)), end)) => {
                let usual = format!("\"{usual}\"");
                match value(column, usual.as_bytes(), 0, conversion) {
                    Err(error) if converted(column, usual.as_bytes(), 0, conversion).is_none() => {
                        fault(error.reason, at)
                    }
                    _ => Ok(end),
                }
            }
            Some((Err(_), _)) if conversion == Conversion::CastOrNull => {
                column.push_null();
                skip_value(bytes, at)
            }
            Some((Err(reason), _)) => fault(reason, at),
            _ => {
                value(column, bytes, at, conversion).or_else(|error| self.second_try(bytes, at, index, error))
            }
        }
    }

    /// Gives a value of a column that is not spelled as usual a second try. Returns the offset after it.
    #[cold]
    pub(super) fn second_try(
        &mut self,
        bytes: &[u8],
        at: usize,
        index: usize,
        mut error: ScanError,
    ) -> ScanResult<usize> {
        let conversion = if self.required[index] { self.conversion.never_null() } else { self.conversion };
        let column = &mut self.columns[index];
        column.truncate(self.rows);
        let notation =
            self.notations.get(index).filter(|notation| notation.has_times() && !conversion.has_sql_rules());
        if let Some(notation) = notation
            && byte(bytes, at) == b'"'
            && let Some((text, end)) = unescaped(bytes, at)
        {
            match notation.respell(&text) {
                Ok(Some(usual))
                    if value(column, format!("\"{usual}\"").as_bytes(), 0, conversion).is_ok() =>
                {
                    return Ok(end);
                }
                Ok(_) => {}
                Err(reason) => error.reason = reason,
            }
        }
        if !self.notations.is_empty()
            && !conversion.has_sql_rules()
            && let Some(end) = bare_non_finite(column, bytes, at)
        {
            return Ok(end);
        }
        if let Some(end) = converted(column, bytes, at, conversion) {
            return Ok(end);
        }
        if let Some(notation) = self.notations.get(index).filter(|_| conversion.has_sql_rules())
            && byte(bytes, at) == b'"'
            && let Some(advice) = unescaped(bytes, at).and_then(|(text, _)| notation.advice(&text))
        {
            return fault(advice, at);
        }
        Err(error)
    }
}

/// Reads `NaN` and the infinities without quotes, as Python and DuckDB write them.
fn bare_non_finite(column: &mut ColumnBuilder, bytes: &[u8], at: usize) -> Option<usize> {
    let len = bytes.get(at..)?.iter().take_while(|byte| byte.is_ascii_alphabetic() || **byte == b'-').count();
    let number = crate::text::read_non_finite(&bytes[at..at + len])?;
    match column {
        ColumnBuilder::Float64(numbers) => numbers.push(number),
        ColumnBuilder::Float32(numbers) => numbers.push(number as f32),
        _ => return None,
    }
    Some(at + len)
}

/// A text and the offset after it. PHP and others escape the slashes of a date.
fn unescaped(bytes: &[u8], at: usize) -> Option<(Vec<u8>, usize)> {
    let (end, mut text) = (string_end(bytes, at + 1).ok()?.end, Vec::new());
    unescape(bytes, at + 1, end, |piece| text.extend_from_slice(piece)).ok()?;
    Some((text, end + 1))
}
