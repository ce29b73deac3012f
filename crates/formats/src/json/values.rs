//! Finds the records of a JSON file that are not one per line (pure): the items of an array, or objects that
//! are spread over lines. The decoder uses it, and readers that cut files into blocks.
//!
//! Brackets and commas between records are skipped like white space. So nothing has to be known about the
//! text before a record, and a restored reader can go on at any.

use arrow_schema::Schema;

use crate::names::{are_equal_in_any_case, places_of};

/// Whether a file that begins with `front` has such records. One with lines of objects never has, even if
/// its first line is damaged or an array.
pub fn has_spread_values(front: &[u8], schema: &Schema) -> bool {
    let front = front.trim_ascii_start();
    let (first, rest) = front.split_at(memchr::memchr(b'\n', front).unwrap_or(front.len()));
    match front.first() {
        Some(b'[') => {
            let is_line = !matches!(first.trim_ascii_end().last(), Some(b'[' | b','))
                && rest.trim_ascii_start().starts_with(b"{");
            !is_line && matches!(front[1..].trim_ascii_start().first(), Some(b'{' | b']'))
        }
        // An object that only wraps the records must not become one row of nulls.
        Some(b'{') if value_len(first).is_none() => {
            let names = first_names(front);
            let is_followed = |len: usize| front[len..].trim_ascii_start().starts_with(b"{");
            names.iter().any(|name| is_column(name, schema))
                || !names.is_empty() && value_len(front).is_some_and(is_followed)
        }
        _ => false,
    }
}

/// Whether `front` is the beginning of a longer object that is spread over lines, and has a column among the
/// names so far.
pub fn begins_long_object(front: &[u8], schema: &Schema) -> bool {
    let front = front.trim_ascii();
    let is_cut = || serde_json::from_slice::<Object>(front).is_err_and(|error| error.is_eof());
    if !front.starts_with(b"{") || !front.contains(&b'\n') || !is_cut() {
        return false;
    }
    let (mut depth, mut at) = (0, 0);
    while let Some(byte) = front.get(at) {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b'"' => {
                let Some(end) = text_end(front, at + 1) else { return false };
                if depth == 1
                    && front[end + 1..].trim_ascii_start().starts_with(b":")
                    && let Ok(name) = serde_json::from_slice::<String>(&front[at..=end])
                    && schema.field_with_name(&name).is_ok()
                {
                    return true;
                }
                at = end;
            }
            _ => {}
        }
        at += 1;
    }
    false
}

fn is_column(name: &str, schema: &Schema) -> bool {
    schema.fields().iter().any(|field| are_equal_in_any_case(name.as_bytes(), field.name().as_bytes()))
}

/// Whether the records of such a file are the items of an array.
pub fn is_array(front: &[u8]) -> bool {
    front.trim_ascii_start().starts_with(b"[")
}

type Object = serde_json::Map<String, serde_json::Value>;

/// The first record, if it is a whole object.
fn first_object(front: &[u8]) -> Option<Object> {
    let rest = &front[before_value(front)..];
    serde_json::from_slice(&rest[..value_len(rest)?]).ok()
}

fn first_names(front: &[u8]) -> Vec<String> {
    first_object(front).into_iter().flatten().map(|(name, _)| name).collect()
}

/// An undeclared field of the first record, with an array whose first object has more of the columns than the
/// record has.
pub fn wrapped_records(front: &[u8], schema: &Schema) -> Option<String> {
    let is_declared = |name: &str| is_column(name, schema);
    let declared = |object: &Object| object.keys().filter(|name| is_declared(name)).count();
    let record = first_object(front)?;
    let has_records = |field: &serde_json::Value| {
        let mut open = vec![field];
        while let Some(value) = open.pop() {
            let first = value.get(0).and_then(serde_json::Value::as_object);
            if first.is_some_and(|first| declared(first) > declared(&record)) {
                return true;
            }
            open.extend(value.as_object().into_iter().flat_map(Object::values));
        }
        false
    };
    record.iter().find(|(name, field)| !is_declared(name) && has_records(field)).map(|(name, _)| name.clone())
}

/// A column that the first record lacks, and its name there, which differs in blanks or underscores.
pub fn misspelled_name(front: &[u8], schema: &Schema) -> Option<(String, String)> {
    let names = first_names(front);
    schema.fields().iter().find_map(|field| {
        let name = &names[*places_of(field.name(), &names, schema).first()?];
        let is_read = are_equal_in_any_case(name.as_bytes(), field.name().as_bytes());
        (!is_read).then(|| (field.name().clone(), name.clone()))
    })
}

/// Bytes before the next record.
pub fn before_value(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| byte.is_ascii_whitespace() || matches!(byte, b'[' | b']' | b',')).count()
}

/// The length of the record that `bytes` begin with; `None` if they end within it. A damaged record ends
/// before the next object that cannot be a part of it, so that it takes no good ones with it.
pub(super) fn value_len(bytes: &[u8]) -> Option<usize> {
    record_len(bytes, false)
}

/// [`value_len`]. `is_continued`: whether more text may follow `bytes`.
fn record_len(bytes: &[u8], is_continued: bool) -> Option<usize> {
    scan(bytes, |stray| {
        // Only what follows an object shows that it is within another one: a closing brace, or a name.
        let len = scan(stray, |_| Stray::Record);
        match len.and_then(|len| Some((len, *stray.get(len + before_value(&stray[len..]))?))) {
            Some((len, b'}' | b'"')) => Stray::Part(len),
            None if is_continued => Stray::Unknown,
            _ => Stray::Record,
        }
    })
}

/// What an object is that stands where none may.
enum Stray {
    /// The next record.
    Record,
    /// A part of the damaged one, of this length.
    Part(usize),
    Unknown,
}

fn scan(bytes: &[u8], judge: impl Fn(&[u8]) -> Stray) -> Option<usize> {
    // A bit for each open bracket, set for objects.
    let (mut objects, mut depth, mut last, mut at) = (0u128, 0usize, 0, 0);
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'"' => at = text_end(bytes, at + 1)?,
            b'{' if at > 0 && (depth == 0 || objects & 1 == 1 && last != b':') => match judge(&bytes[at..]) {
                Stray::Record => return Some(at),
                Stray::Part(len) => at += len - 1,
                Stray::Unknown => return None,
            },
            b'{' | b'[' => (objects, depth) = (objects << 1 | u128::from(byte == b'{'), depth + 1),
            b',' | b']' | b'\n' if depth == 0 => return Some(at.max(1)),
            b'}' | b']' if depth <= 1 => return Some(at + 1),
            b'}' | b']' => (objects, depth) = (objects >> 1, depth - 1),
            _ => {}
        }
        last = if byte.is_ascii_whitespace() { last } else { byte };
        at += 1;
    }
    None
}

/// The offset of the quote that closes a text, or of the line end where that is missing.
fn text_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr::memchr3(b'"', b'\\', b'\n', bytes.get(at..)?)?;
        if bytes[at] != b'\\' {
            return Some(at);
        }
        at += 2;
    }
}

/// The offset after the last whole record; `None` if the first is not whole. The gap before a record stays
/// with it, since it shows whether the record begins a line.
pub fn last_value_end(bytes: &[u8]) -> Option<usize> {
    let mut start = before_value(bytes);
    // Nothing but a gap must not pass for an endless record.
    let mut end = if start == bytes.len() { start } else { 0 };
    while let Some(len) = record_len(&bytes[start..], true) {
        end = start + len;
        start = end + before_value(&bytes[end..]);
    }
    (end > 0).then_some(end)
}
