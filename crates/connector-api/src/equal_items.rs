//! Tells equal items of one JSON array apart. They share their source, position and text, so their dead
//! letters would pass for one letter that was written twice, and only one of them would be replayed.
//!
//! Provenance has the place of such an item behind the name of its source. Its letter has it before the
//! reason.

use std::collections::BTreeSet;

use weir_core::{ProvenanceBuilder, SourceRecord};

/// No name of a file, topic or stream has this character.
const SEPARATOR: char = '\0';
const PLACE_MARK: &str = "the item at byte ";

/// Notes the records of rows from one partition or file. It must see all rows of an array.
#[derive(Debug, Default)]
pub struct EqualItems<'a> {
    /// The position and the text of each item so far.
    seen: BTreeSet<(i64, Option<&'a [u8]>)>,
}

impl<'a> EqualItems<'a> {
    /// Adds the record of the next row. `start` is where an item begins in its array, and 0 for other rows.
    #[inline]
    pub fn push(&mut self, records: &mut ProvenanceBuilder, record: SourceRecord<'a>, start: usize) {
        if start == 0 || self.seen.insert((record.position, record.original)) {
            records.push(Some(record));
        } else {
            records.push(Some(SourceRecord { source: &with_place(record.source, start), ..record }));
        }
    }
}

/// The source of an item that begins at `start` in its array or file.
pub fn with_place(source: &str, start: usize) -> String {
    format!("{source}{SEPARATOR}{}", start + 1)
}

/// The reason why such an item cannot be read.
pub fn reason_with_place(reason: &str, start: usize) -> String {
    format!("{PLACE_MARK}{}: {reason}", start + 1)
}

/// The source and the reason of a dead letter, given the source in the provenance of its row.
pub(crate) fn source_and_reason(source: &str, reason: String) -> (&str, String) {
    match source.split_once(SEPARATOR) {
        Some((source, byte)) => (source, format!("{PLACE_MARK}{byte}: {reason}")),
        None => (source, reason),
    }
}

/// The place of the item that the message of a dead letter has first, or after the line.
pub fn place_in(message: &str) -> Option<&str> {
    message.split(": ").take(2).find_map(|part| part.strip_prefix(PLACE_MARK))
}
