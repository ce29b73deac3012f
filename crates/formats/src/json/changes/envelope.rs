//! Finds the parts of a change event in its line, and the values of its rows (pure). It must not know the
//! types of columns.

use std::borrow::Cow;

use crate::changes::{Cell, Content, PLACEHOLDER_BYTES, is_placeholder};
use crate::json::field_order::{FieldOrder, NextField};
use crate::json::scan::{
    ScanResult, byte, colon, fault, integer, skip_space, skip_value, string_end, unescape,
};

/// Calls `each` with the name of every field of the object at `at`, and where its value begins. It returns
/// the offset after the value, as this function returns the one after the object.
pub(in crate::json) fn each_field(
    line: &[u8],
    mut at: usize,
    mut each: impl FnMut(&[u8], usize) -> ScanResult<usize>,
) -> ScanResult<usize> {
    if byte(line, at) != b'{' {
        return fault("expected an object", at);
    }
    at = skip_space(line, at + 1);
    if byte(line, at) == b'}' {
        return Ok(at + 1);
    }
    loop {
        if byte(line, at) != b'"' {
            return fault("expected a field name in quotes", at);
        }
        let (name, end) = text(line, at)?;
        at = skip_space(line, each(&name, colon(line, end)?)?);
        match byte(line, at) {
            b',' => at = skip_space(line, at + 1),
            b'}' => return Ok(at + 1),
            _ => return fault("expected a comma or the end of the object", at),
        }
    }
}

/// Where the values of these fields begin in the object at `at`, unless they are null or missing, and the
/// offset after the object.
pub(super) fn fields<const N: usize>(
    line: &[u8],
    at: usize,
    names: [&str; N],
) -> ScanResult<([Option<usize>; N], usize)> {
    let mut found = [None; N];
    let end = each_field(line, at, |name, at| {
        if let Some(index) = names.iter().position(|wanted| wanted.as_bytes() == name) {
            found[index] = not_null(line, at);
        }
        skip_value(line, at)
    })?;
    Ok((found, end))
}

/// The offset of a value, unless that is null.
pub(super) fn not_null(line: &[u8], at: usize) -> Option<usize> {
    Some(at).filter(|at| byte(line, *at) != b'n')
}

/// Where the items of the array at `at` begin. Its grammar was checked.
pub(in crate::json) fn items(line: &[u8], at: usize) -> ScanResult<Vec<usize>> {
    if byte(line, at) != b'[' {
        return fault("expected an array", at);
    }
    let (mut starts, mut at) = (Vec::new(), skip_space(line, at + 1));
    while byte(line, at) != b']' {
        starts.push(at);
        at = skip_space(line, skip_value(line, at)?);
        at = skip_space(line, at + usize::from(byte(line, at) == b','));
    }
    Ok(starts)
}

/// The content of the text at `at`, and the offset after it.
pub(in crate::json) fn text(line: &[u8], at: usize) -> ScanResult<(Cow<'_, [u8]>, usize)> {
    if byte(line, at) != b'"' {
        return fault("expected a text", at);
    }
    let quoted = string_end(line, at + 1)?;
    if !quoted.has_escapes {
        return Ok((Cow::Borrowed(&line[at + 1..quoted.end]), quoted.end + 1));
    }
    let mut content = Vec::new();
    unescape(line, at + 1, quoted.end, |piece| content.extend_from_slice(piece))?;
    Ok((Cow::Owned(content), quoted.end + 1))
}

/// The values of one row of an event.
pub(super) struct RowCells {
    order: FieldOrder,
    has_placeholders: bool,
    /// One per column.
    pub(super) cells: Vec<Cell>,
}

impl RowCells {
    pub(super) fn new(names: &[&str], has_placeholders: bool) -> RowCells {
        let order = FieldOrder::new(names.iter().copied());
        RowCells { order, has_placeholders, cells: vec![Cell::default(); names.len()] }
    }

    /// Finds the values of the object at `at`. Returns the offset after it.
    pub(super) fn find(&mut self, line: &[u8], at: usize) -> ScanResult<usize> {
        self.cells.fill(Cell::default());
        self.overwrite(line, at)
    }

    /// The same, where columns that the object lacks keep their values.
    pub(super) fn overwrite(&mut self, line: &[u8], at: usize) -> ScanResult<usize> {
        if byte(line, at) != b'{' {
            return fault("expected an object", at);
        }
        let (mut end, mut position) = (at + 1, 0);
        loop {
            let (column, start) = match self.order.next(line, end, position)? {
                NextField::Value(column, start) => (column, start),
                NextField::OtherCase(column, start) => {
                    // It leaves a value of this object alone, and a later exact name replaces it.
                    let is_found = (at + 1..start).contains(&self.cells[column].start);
                    ((!is_found).then_some(column), start)
                }
                NextField::End(end) => return Ok(end),
            };
            (end, position) = (skip_value(line, start)?, position + 1);
            let Some(column) = column else { continue };
            let content = match line[start..end].trim_ascii_end() {
                b"null" => Content::Null,
                b"\"\"" | b"[]" | b"{}" | b"\"{}\"" => Content::Empty,
                value if self.has_placeholders && is_unavailable(value) => Content::Unavailable,
                _ => Content::Other,
            };
            self.cells[column] = Cell { content, start, end };
        }
    }
}

/// Whether a value is Debezium's placeholder, in the form that it has for the value's type.
fn is_unavailable(value: &[u8]) -> bool {
    if !PLACEHOLDER_BYTES.contains(&value.len()) {
        return false;
    }
    if value[0] == b'"' {
        let may_be = matches!(value[1], b'_' | b'X' | b'{');
        return may_be && text(value, 0).is_ok_and(|(content, _)| is_placeholder(&content));
    }
    let (mut content, mut at) = (Vec::new(), 0);
    while at < value.len() {
        let end = match value[at] {
            b'"' => text(value, at).ok().map(|(text, end)| {
                content.extend_from_slice(&text);
                end
            }),
            b'0'..=b'9' => integer(value, at).ok().and_then(|(number, end)| {
                content.push(u8::try_from(number).ok()?);
                Some(end)
            }),
            b'[' | b']' | b'{' | b'}' | b',' | b':' | b' ' | b'\t' | b'\r' => Some(at + 1),
            _ => None,
        };
        let Some(end) = end else { return false };
        at = end;
    }
    is_placeholder(&content)
}
