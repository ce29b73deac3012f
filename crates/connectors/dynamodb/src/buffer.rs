//! The last change of each key (pure).
//!
//! **Format**: a *piece* has a line for each key: `+` and its item, or `-` and the key, in DynamoDB's JSON.
//! `=` stands for `+` if the table should have the key already.

use std::collections::BTreeMap;

use weir_connector_api::{OperatorError, Result};
use weir_core::ChangeKind;
use xxhash_rust::xxh3::xxh3_64;

/// What the map and the allocator take for a key, beside its texts.
const ENTRY_BYTES: usize = 128;

/// Changes that are not handed on yet.
#[derive(Default)]
pub struct Buffer {
    changes: BTreeMap<Box<str>, Last>,
    pub size_bytes: usize,
}

#[derive(Default)]
struct Last {
    /// Empty if the key is deleted.
    item: String,
    /// Whether its first change was no insert.
    was_there: bool,
}

/// A line of a piece.
#[derive(Clone, Copy)]
pub enum Change<'a> {
    Put(&'a str),
    Replace(&'a str),
    Delete(&'a str),
}

impl Buffer {
    pub fn key_count(&self) -> usize {
        self.changes.len()
    }

    /// Takes a change of a key. `item` only counts if the change adds a row.
    pub fn change(&mut self, key: &str, item: &str, kind: ChangeKind) {
        let last = match self.changes.get_mut(key) {
            Some(last) => last,
            None => {
                self.size_bytes += key.len() + ENTRY_BYTES;
                let first = Last { was_there: kind != ChangeKind::Insert, ..Last::default() };
                self.changes.entry(key.into()).or_insert(first)
            }
        };
        last.item.clear();
        if kind.is_addition() {
            self.size_bytes -= last.item.capacity();
            last.item.reserve_exact(item.len());
            last.item.push_str(item);
            self.size_bytes += last.item.capacity();
        }
    }

    /// Takes the changes out as a piece.
    pub fn take(&mut self) -> String {
        let mut piece = String::with_capacity(self.size_bytes);
        let mut changes = Vec::from_iter(std::mem::take(self).changes);
        // In the order of their keys, all requests at one time would go to one partition.
        changes.sort_by_cached_key(|(key, _)| xxh3_64(key.as_bytes()));
        for (key, last) in changes {
            match last.item.is_empty() {
                true => piece.extend(["-", &key, "\n"]),
                false => piece.extend([if last.was_there { "=" } else { "+" }, &last.item, "\n"]),
            }
        }
        piece
    }
}

/// The changes of a piece.
pub fn changes(piece: &[u8]) -> Result<Vec<Change<'_>>> {
    let unknown = || OperatorError::user("sink-state", "the checkpoint has items in an unknown form");
    let lines = std::str::from_utf8(piece).map_err(|_| unknown())?.lines();
    let changes = lines.map(|line| match line.split_at_checked(1) {
        Some(("+", item)) => Ok(Change::Put(item)),
        Some(("=", item)) => Ok(Change::Replace(item)),
        Some(("-", key)) => Ok(Change::Delete(key)),
        _ => Err(unknown()),
    });
    changes.collect()
}
