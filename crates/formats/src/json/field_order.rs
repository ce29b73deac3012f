//! Finds the next field of an object, and its column. `decode.rs` calls it. It must not know values.
//!
//! Most records have the fields of the one before, in the same order and spacing. So all text from one value
//! to the next is remembered, by its place in the object, and costs one comparison. The place matters: the
//! text of the first field has no comma, and would let a record without commas pass at any other.

use wide::u8x32;

use super::scan::{ScanResult, byte, chunk, colon, fault, skip_space, string_end, unescape};
use crate::names::place_in_any_case;

/// Most fields per record whose order is remembered.
const EXPECTED_MAX: usize = 1_024;
/// Longest text before a value that is remembered.
const EXPECTED_BYTES_MAX: usize = 8 * FRONT_BYTES;
/// So many bytes of it are compared at once.
const FRONT_BYTES: usize = size_of::<u8x32>();

/// The fields of the previous record, in their order.
pub(super) struct FieldOrder {
    /// The name of each column.
    names: Vec<Vec<u8>>,
    expected: Vec<Expected>,
}

/// What follows the brace of an object, or one of its values.
pub(super) enum NextField {
    /// The column of a field, if it is declared, and the offset of its value.
    Value(Option<usize>, usize),
    /// The column that has the field's name in another case, and the offset of the value. The value counts
    /// only if the object lacks the exact name.
    OtherCase(usize, usize),
    /// The offset after the object.
    End(usize),
}

/// One field of the previous record.
#[derive(Default)]
pub(super) struct Expected {
    /// `,"name":` with any white space in it. Empty if it was too long.
    text: Vec<u8>,
    /// Its first bytes, and a bit for each place that it does not fill.
    front: u8x32,
    unused: u32,
    pub(super) column: Option<usize>,
    /// Without a column: the one that has its name in another case.
    other_case: Option<usize>,
}

impl NextField {
    #[inline(always)]
    fn of(column: Option<usize>, other_case: Option<usize>, value: usize) -> NextField {
        match (column, other_case) {
            (None, Some(column)) => NextField::OtherCase(column, value),
            _ => NextField::Value(column, value),
        }
    }
}

impl Expected {
    fn set(&mut self, text: &[u8], column: Option<usize>) {
        self.text.clear();
        self.text.extend_from_slice(if text.len() <= EXPECTED_BYTES_MAX { text } else { &[] });
        let (mut front, len) = ([0; FRONT_BYTES], text.len().min(FRONT_BYTES));
        front[..len].copy_from_slice(&text[..len]);
        (self.front, self.unused, self.column) = (front.into(), (u64::MAX << len) as u32, column);
    }

    /// The offset of its value, if it is at this offset.
    #[inline(always)]
    pub(super) fn value_after(&self, bytes: &[u8], at: usize) -> Option<usize> {
        let at = self.is_at(bytes, at).then_some(at + self.text.len())?;
        Some(if byte(bytes, at) > b' ' { at } else { skip_space(bytes, at) })
    }

    /// The offset after it and `N` bytes from there, if it is short, at this offset, and not near the end.
    #[inline(always)]
    pub(super) fn window_after<'a, const N: usize>(
        &self,
        bytes: &'a [u8],
        at: usize,
    ) -> Option<(usize, &'a [u8; N])> {
        let len = self.unused.trailing_zeros() as usize;
        if len == FRONT_BYTES {
            return None;
        }
        let both = bytes.get(at..)?.get(..FRONT_BYTES + N)?;
        self.begins(both.first_chunk()?).then_some((at + len, both[len..].first_chunk()?))
    }

    #[inline(always)]
    fn begins(&self, front: &[u8; FRONT_BYTES]) -> bool {
        u8x32::from_array(*front).simd_eq(self.front).to_bitmask() | self.unused == u32::MAX
    }

    /// Whether it is at this offset. Short texts of all lengths take the same branch.
    #[inline(always)]
    fn is_at(&self, bytes: &[u8], at: usize) -> bool {
        match chunk(bytes, at) {
            Some(front) if self.unused != 0 => self.begins(front),
            _ => self.is_wholly_at(bytes, at),
        }
    }

    #[cold]
    fn is_wholly_at(&self, bytes: &[u8], at: usize) -> bool {
        !self.text.is_empty() && bytes.get(at..).is_some_and(|rest| rest.starts_with(&self.text))
    }
}

impl FieldOrder {
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        FieldOrder { names: names.map(|name| name.as_bytes().to_vec()).collect(), expected: Vec::new() }
    }

    /// The first fields of the previous record, if so many are remembered.
    pub(super) fn first(&self, count: usize) -> Option<&[Expected]> {
        self.expected.get(..count)
    }

    /// Goes on at `at`, after the first `position` fields of an object.
    #[inline(always)]
    pub(super) fn next(&mut self, bytes: &[u8], at: usize, position: usize) -> ScanResult<NextField> {
        if let Some(expected) = self.expected.get(position)
            && let Some(value) = expected.value_after(bytes, at)
        {
            return Ok(NextField::of(expected.column, expected.other_case, value));
        }
        if byte(bytes, at) == b'}' {
            Ok(NextField::End(at + 1))
        } else {
            self.unexpected(bytes, at, position)
        }
    }

    #[cold]
    fn unexpected(&mut self, bytes: &[u8], start: usize, position: usize) -> ScanResult<NextField> {
        let mut at = skip_space(bytes, start);
        match byte(bytes, at) {
            b'}' => return Ok(NextField::End(at + 1)),
            _ if position == 0 => {}
            b',' => at = skip_space(bytes, at + 1),
            _ => return fault("expected a comma or the end of the object", at),
        }
        if byte(bytes, at) != b'"' {
            return fault("expected a field name in quotes", at);
        }
        let quoted = string_end(bytes, at + 1)?;
        let value = colon(bytes, quoted.end + 1)?;
        let (column, other_case) = if quoted.has_escapes {
            let mut name = Vec::new();
            unescape(bytes, at + 1, quoted.end, |piece| name.extend_from_slice(piece))?;
            self.column_of(&name, position)
        } else {
            self.column_of(&bytes[at + 1..quoted.end], position)
        };
        if position < EXPECTED_MAX {
            self.expected.resize_with(self.expected.len().max(position + 1), Expected::default);
            self.expected[position].set(&bytes[start..value], column);
            self.expected[position].other_case = other_case;
        }
        Ok(NextField::of(column, other_case, value))
    }

    /// Looks up a name, starting at its position in the declared order. Returns its column, or else the
    /// column that has it in another case.
    fn column_of(&self, name: &[u8], position: usize) -> (Option<usize>, Option<usize>) {
        let start = position.min(self.names.len());
        match (start..self.names.len()).chain(0..start).find(|column| self.names[*column] == name) {
            None => (None, place_in_any_case(name, self.names.iter())),
            exact => (exact, None),
        }
    }
}
