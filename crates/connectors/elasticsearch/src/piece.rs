//! A *piece* has at most one change of each document, so that its requests need no order. *Pure*.
//!
//! A change is the byte of its action and three lines of JSON: the id, the index and the document. The id and
//! the document can be followed by [`NOTE`] and more JSON.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use weir_connector_api::json_rows::write_quoted;
use weir_connector_api::{OperatorError, Result};

/// What a map and the allocator take for an entry, beside its bytes.
pub const ENTRY_BYTES: usize = 96;
/// No JSON has this byte.
pub const NOTE: u8 = 0x1f;
/// Stands for the action of an upsert that [covers a delete](Change::covers_delete).
const COVERING: u8 = b'r';

/// What happens to a document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Action {
    /// Its id is of this row alone, so a document that has it is this row.
    Append = b'a',
    Upsert = b'u',
    Delete = b'd',
}

/// A change of one document. All parts are JSON.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    pub action: Action,
    /// Whether it has taken the place of a delete, which is due if the server refuses the document.
    pub covers_delete: bool,
    pub id: &'a [u8],
    pub index: &'a [u8],
    pub document: &'a [u8],
    /// Empty, unless another key can have this id: the length of each value of the key, by column.
    pub key: &'a [u8],
    /// Empty, or a list of the columns that the server must not merge.
    pub whole: &'a [u8],
}

impl Change<'_> {
    /// Its lines of id and index, and its line of the document, with notes even if they are empty.
    pub fn stored(&self) -> [Vec<u8>; 2] {
        [
            [self.id, &[NOTE], self.key, b"\n", self.index, b"\n"].concat(),
            [self.document, &[NOTE], self.whole, b"\n"].concat(),
        ]
    }

    pub fn index_name(&self) -> String {
        serde_json::from_slice(self.index).unwrap_or_default()
    }
}

/// The names of the indexes of some changes.
pub fn index_names(changes: &[Change<'_>]) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    changes.iter().filter(|change| seen.insert(change.index)).map(Change::index_name).collect()
}

pub fn unreadable() -> OperatorError {
    OperatorError::user("sink-state", "the stored documents cannot be read")
}

/// A text as JSON.
pub fn quoted(text: &str) -> Vec<u8> {
    let mut json = Vec::with_capacity(text.len() + 2);
    write_quoted(text, &mut json);
    json
}

/// The lines of a text, without their ends.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', text).map(move |end| &text[std::mem::replace(&mut start, end + 1)..end])
}

/// The changes of a piece.
pub fn read(piece: &[u8]) -> Result<Vec<Change<'_>>> {
    let (mut lines, mut changes) = (lines(piece), Vec::new());
    while let Some(first) = lines.next() {
        let mut actions = [Action::Append, Action::Upsert, Action::Delete].into_iter();
        let action = actions.find(|action| first.first() == Some(&(*action as u8)));
        let covers_delete = first.first() == Some(&COVERING);
        let action = action.or(covers_delete.then_some(Action::Upsert));
        let (Some(action), Some(index), Some(document)) = (action, lines.next(), lines.next()) else {
            return Err(unreadable());
        };
        let [(id, key), (document, whole)] = [&first[1..], document].map(|line| {
            memchr::memchr(NOTE, line).map_or((line, &[][..]), |at| (&line[..at], &line[at + 1..]))
        });
        changes.push(Change { action, covers_delete, id, index, document, key, whole });
    }
    Ok(changes)
}

/// Changes that are not handed on yet.
#[derive(Default)]
pub struct Buffer {
    appended: Vec<u8>,
    /// By the lines of id and index, each with whether it was ever deleted. A deleted document is empty.
    documents: BTreeMap<Vec<u8>, (Box<[u8]>, bool)>,
    /// What `documents` takes.
    keyed_bytes: usize,
    /// The rows since the last piece.
    pub row_count: usize,
}

fn write_index(index: &str, out: &mut Vec<u8>) {
    out.push(b'\n');
    write_quoted(index, out);
    out.push(b'\n');
}

impl Buffer {
    pub fn size_bytes(&self) -> usize {
        self.appended.len() + self.keyed_bytes
    }

    /// Takes a row without a key.
    pub fn append(&mut self, id: &str, index: &str, document: &[u8]) {
        self.row_count += 1;
        self.appended.push(Action::Append as u8);
        write_quoted(id, &mut self.appended);
        write_index(index, &mut self.appended);
        self.appended.extend_from_slice(document);
        self.appended.push(b'\n');
    }

    /// Takes a change of a key, with the lines of its id and document.
    pub fn set(&mut self, id: &[u8], index: &str, document: &[u8]) {
        self.row_count += 1;
        let mut place = Vec::with_capacity(id.len() + index.len() + 4);
        place.extend_from_slice(id);
        write_index(index, &mut place);
        let entry_bytes = ENTRY_BYTES + place.len();
        let (last, was_deleted) = self.documents.entry(place).or_insert_with(|| {
            self.keyed_bytes += entry_bytes;
            Default::default()
        });
        self.keyed_bytes = self.keyed_bytes + document.len() - last.len();
        *last = document.into();
        *was_deleted |= document.is_empty();
    }

    /// Ends a piece.
    pub fn take(&mut self) -> Bytes {
        let mut piece = std::mem::take(&mut self.appended);
        piece.reserve_exact(self.keyed_bytes - self.documents.len() * (ENTRY_BYTES - 2));
        for (place, (document, was_deleted)) in std::mem::take(&mut self.documents) {
            let action = match was_deleted {
                true if document.is_empty() => Action::Delete as u8,
                true => COVERING,
                false => Action::Upsert as u8,
            };
            for part in [&[action][..], &place, &document, b"\n"] {
                piece.extend_from_slice(part);
            }
        }
        (self.keyed_bytes, self.row_count) = (0, 0);
        piece.into()
    }
}
