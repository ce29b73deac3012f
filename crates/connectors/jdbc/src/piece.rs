//! Rows as they are written ahead. Checkpoints keep these formats, so they outlive the program.
//!
//! ```text
//! description   {version: 1, columns: [names], key: [names], identity}, and has_offsets: true with a zone
//! piece         I (insert), U (upsert) or D (delete), then a line for each row; for D only of its key
//! log           L, then U or D and such a line for each change, in their order
//! ```
//! Lines are in the text format of PostgreSQL's `COPY`, so that an append is sent as it is. Text also stays
//! valid when the type of a column is widened between writing and publishing.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use weir_connector_api::{OperatorError, Result};
use weir_connector_spec::texts;
use weir_core::Value;

use crate::history::IDENTITY;

const VERSION: i64 = 1;
const HAS_OFFSETS: &str = "has_offsets";
/// Stands for null in a line.
pub const NULL: &str = "\\N";

/// What the stored form of a log begins with.
pub const LOG: u8 = b'L';

/// Values as text.
pub type Cells<'a> = Vec<Option<Cow<'a, str>>>;

/// What is done with the rows of a piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Action {
    Insert = b'I',
    Upsert = b'U',
    Delete = b'D',
}

/// Rows with one action. Unless they are inserted, each key is there once.
#[derive(Clone, Debug)]
pub struct Piece {
    pub action: Action,
    pub lines: Bytes,
}

/// A piece or a log, or a part of one.
pub struct Changes {
    /// `None` if each line begins with its own.
    action: Option<Action>,
    pub lines: Bytes,
}

impl Action {
    fn read(stored: &[u8]) -> Result<Action> {
        let mut actions = [Action::Insert, Action::Upsert, Action::Delete].into_iter();
        actions.find(|action| stored.first() == Some(&(*action as u8))).ok_or_else(unreadable)
    }

    /// The values of the key in a line with this action.
    fn key_of(self, line: &[u8], key: &[usize]) -> Vec<u8> {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        if self == Action::Delete {
            return line.to_vec();
        }
        let cell = |index: &usize| line.split(|byte| *byte == b'\t').nth(*index).unwrap_or_default();
        key.iter().map(cell).collect::<Vec<_>>().join(&b'\t')
    }
}

impl Changes {
    /// Reads the stored form.
    pub fn read(stored: &Bytes) -> Result<Changes> {
        let action = if stored.first() == Some(&LOG) { None } else { Some(Action::read(stored)?) };
        Ok(Changes { action, lines: stored.slice(1..) })
    }

    /// The last change of each key, deletes first. `key` has the indexes of its columns.
    pub fn folded(&self, key: &[usize]) -> Result<Vec<Piece>> {
        if let Some(action) = self.action {
            return Ok(vec![Piece { action, lines: self.lines.clone() }]);
        }
        let (mut seen, mut last) = (BTreeSet::new(), Vec::new());
        for line in self.lines.split_inclusive(|byte| *byte == b'\n').rev() {
            let (action, line) = (Action::read(line)?, &line[1..]);
            last.extend(seen.insert(action.key_of(line, key)).then_some((action, line)));
        }
        let piece = |action: Action| {
            let own = last.iter().rev().filter(|(own, _)| *own == action).map(|(_, line)| *line);
            Piece { action, lines: own.collect::<Vec<_>>().concat().into() }
        };
        Ok([Action::Delete, Action::Upsert]
            .into_iter()
            .map(piece)
            .filter(|of| !of.lines.is_empty())
            .collect())
    }

    /// Two parts of about the same size; `None` for one row.
    pub fn halves(&self) -> Option<[Changes; 2]> {
        let inner = &self.lines[..self.lines.len().saturating_sub(1)];
        let (middle, is_end) = (inner.len() / 2, |byte: &u8| *byte == b'\n');
        let after = inner[middle..].iter().position(is_end).map(|distance| middle + distance);
        let cut = after.or_else(|| inner.iter().rposition(is_end))? + 1;
        Some([self.lines.slice(..cut), self.lines.slice(cut..)].map(|lines| Changes { lines, ..*self }))
    }
}

impl Piece {
    /// A piece with one row.
    pub fn of_row(action: Action, values: &[&str]) -> Piece {
        let mut line = Vec::new();
        for (index, value) in values.iter().enumerate() {
            let start = line.len();
            line.extend_from_slice(value.as_bytes());
            escape(&mut line, start);
            line.push(if index + 1 == values.len() { b'\n' } else { b'\t' });
        }
        Piece { action, lines: line.into() }
    }

    /// Its rows, each of which must have `width` values.
    pub fn rows(&self, width: usize) -> Result<Vec<Cells<'_>>> {
        let text = std::str::from_utf8(&self.lines).map_err(|_| unreadable())?;
        let row =
            |line| Some(Vec::from_iter(cells(line))).filter(|row| row.len() == width).ok_or_else(unreadable);
        text.split_terminator('\n').map(row).collect()
    }

    /// The same by column.
    pub fn columns(&self, width: usize) -> Result<Vec<Cells<'_>>> {
        let text = std::str::from_utf8(&self.lines).map_err(|_| unreadable())?;
        let row_count = self.row_count();
        let mut columns: Vec<Cells<'_>> = (0..width).map(|_| Vec::with_capacity(row_count)).collect();
        for line in text.split_terminator('\n') {
            let mut cells = cells(line);
            for column in &mut columns {
                column.push(cells.next().ok_or_else(unreadable)?);
            }
            if cells.next().is_some() {
                return Err(unreadable());
            }
        }
        Ok(columns)
    }

    /// How many rows it has.
    pub fn row_count(&self) -> usize {
        self.lines.iter().filter(|byte| **byte == b'\n').count()
    }

    /// The key of each row.
    pub fn keys(&self, key: &[usize]) -> Vec<Vec<u8>> {
        self.lines.split_inclusive(|byte| *byte == b'\n').map(|line| self.action.key_of(line, key)).collect()
    }
}

/// Escapes the value that begins at `start` and ends the line so far.
pub fn escape(line: &mut Vec<u8>, start: usize) {
    // Without an early exit, the compiler tests many bytes at once.
    let is_special = |byte: &u8| matches!(byte, b'\\' | b'\t' | b'\n' | b'\r');
    if !line[start..].iter().fold(false, |found, byte| found | is_special(byte)) {
        return;
    }
    for byte in line.split_off(start) {
        match byte {
            b'\\' => line.extend_from_slice(b"\\\\"),
            b'\t' => line.extend_from_slice(b"\\t"),
            b'\n' => line.extend_from_slice(b"\\n"),
            b'\r' => line.extend_from_slice(b"\\r"),
            plain => line.push(plain),
        }
    }
}

fn cells(line: &str) -> impl Iterator<Item = Option<Cow<'_, str>>> {
    line.split('\t').map(|cell| (cell != NULL).then(|| unescaped(cell)))
}

fn unescaped(cell: &str) -> Cow<'_, str> {
    if !cell.contains('\\') {
        return cell.into();
    }
    let (mut text, mut marks) = (String::with_capacity(cell.len()), cell.chars());
    while let Some(mark) = marks.next() {
        text.push(match (mark == '\\').then(|| marks.next()).flatten() {
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            _ => mark,
        });
    }
    text.into()
}

/// The description of pieces with these columns.
pub fn description(columns: &[String], key: &[String], identity: Value, has_zone: bool) -> Value {
    let always =
        [("version", VERSION.into()), ("columns", texts(columns)), ("key", texts(key)), (IDENTITY, identity)];
    let fields = always.into_iter().chain(has_zone.then_some((HAS_OFFSETS, Value::Bool(true))));
    Value::Map(fields.map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Whether the pieces mean the same in a session of any zone. Others may need one in UTC.
pub fn has_offsets(description: &Value) -> bool {
    description.as_map().is_some_and(|map| map.contains_key(HAS_OFFSETS))
}

/// The columns and the key of a description.
pub fn read_description(description: &Value) -> Result<(Vec<String>, Vec<String>)> {
    let map = description.as_map().filter(|map| map.get("version") == Some(&Value::Integer(VERSION)));
    let names = |field| read_texts(map?.get(field)?);
    names("columns").zip(names("key")).ok_or_else(unreadable)
}

/// The items of a list of texts.
pub fn read_texts(list: &Value) -> Option<Vec<String>> {
    let Value::List(items) = list else { return None };
    items.iter().map(|item| item.as_text().map(str::to_owned)).collect()
}

fn unreadable() -> OperatorError {
    let message = "the checkpoint has output that this sink cannot read: it is of another kind of sink, or \
                   of a newer version of Weir";
    OperatorError::user("sink-state", message)
}
