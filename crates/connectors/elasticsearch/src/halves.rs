//! First halves of updates wait for the second, also across a checkpoint. Sent as a delete, one would take
//! along the fields that the job does not write. A filter or a new key leaves one alone for good. *Pure*.
//!
//! Any `-D` may be a first half too: joins, lookups and rankings update by `-D` and `+I`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray};
use weir_core::KeyGroup;
use weir_operator_api::{Result, SinkContext, StateScope, StateTable};

use crate::piece::{ENTRY_BYTES, NOTE, unreadable};
use crate::settings::SinkSettings;

const TABLE: &str = "first-halves";
/// A half waits so long, or for so many rows. The second follows it in its channel, so only the batches of
/// other channels come between them.
const PATIENCE: Progress = Progress { listened: Duration::from_secs(5), rows: 1 << 20 };

/// How far a writer has come.
#[derive(Clone, Copy, Default)]
pub struct Progress {
    /// The time in which it could take rows.
    pub listened: Duration,
    pub rows: u64,
}

impl Progress {
    /// Whether the patience, divided by `parts`, has passed since an earlier one.
    fn is_past(self, since: Progress, parts: u32) -> bool {
        self.listened >= since.listened + PATIENCE.listened / parts
            || self.rows >= since.rows + PATIENCE.rows / u64::from(parts)
    }
}

pub struct Half {
    pub index: String,
    /// Whether it deletes even if a refused `+U` follows.
    pub is_delete: bool,
    key_hash: u64,
    since: Progress,
}

/// The halves that wait.
#[derive(Default)]
pub struct Halves {
    by_id: BTreeMap<Vec<u8>, Half>,
    pub size_bytes: usize,
    pub now: Progress,
    /// When they were last looked through.
    swept: Progress,
}

impl Halves {
    /// Those of the keys of a subtask. A job with another `index` deletes nothing in the former.
    pub fn restore(context: &SinkContext, settings: &SinkSettings) -> Result<Halves> {
        let tables = context.restored.iter().flat_map(|state| &state.tables);
        let mut halves = Halves::default();
        for rows in tables.filter(|table| table.name == TABLE).flat_map(|table| &table.batches) {
            let texts =
                ["id", "index", "pattern"].map(|name| rows.column_by_name(name)?.as_string_opt::<i32>());
            let hashes = rows.column_by_name("key_hash").and_then(|of| of.as_primitive_opt::<Int64Type>());
            let deletes = rows.column_by_name("is_delete").and_then(|of| of.as_boolean_opt());
            let ([Some(ids), Some(indexes), Some(patterns)], Some(hashes)) = (texts, hashes) else {
                return Err(unreadable());
            };
            for (row, hash) in hashes.values().iter().map(|hash| hash.cast_unsigned()).enumerate() {
                let saved = (patterns.value(row) == settings.index).then(|| indexes.value(row));
                if let Some(index) = saved.or(settings.fixed_index())
                    && context.key_groups.contains(KeyGroup::of(hash, context.key_group_count))
                {
                    halves.hold(
                        ids.value(row).as_bytes(),
                        index,
                        hash,
                        deletes.is_some_and(|of| of.value(row)),
                    );
                }
            }
        }
        Ok(halves)
    }

    /// `pattern` is the setting `index`.
    pub fn save(&self, pattern: &str) -> Result<Option<StateTable>> {
        if self.by_id.is_empty() {
            return Ok(None);
        }
        let (ids, all) = (self.by_id.keys().map(|id| String::from_utf8_lossy(id)), || self.by_id.values());
        let rows = RecordBatch::try_from_iter([
            ("id", Arc::new(StringArray::from_iter_values(ids)) as ArrayRef),
            ("index", Arc::new(StringArray::from_iter_values(all().map(|half| &half.index)))),
            ("pattern", Arc::new(StringArray::from_iter_values(all().map(|_| pattern)))),
            ("key_hash", Arc::new(Int64Array::from_iter_values(all().map(|of| of.key_hash.cast_signed())))),
            ("is_delete", Arc::new(BooleanArray::from_iter(all().map(|half| Some(half.is_delete))))),
        ])?;
        Ok(Some(StateTable::new(TABLE, 1, StateScope::Shared, vec![rows])))
    }

    pub fn hold(&mut self, id: &[u8], index: &str, key_hash: u64, is_delete: bool) {
        self.size_bytes += ENTRY_BYTES + id.len() + index.len();
        self.by_id
            .insert(id.to_owned(), Half { index: index.to_owned(), is_delete, key_hash, since: self.now });
    }

    /// Takes out the half of an id.
    pub fn release(&mut self, id: &[u8]) -> Option<Half> {
        let half = self.by_id.remove(id)?;
        self.size_bytes -= ENTRY_BYTES + id.len() + half.index.len();
        Some(half)
    }

    /// Takes out the half of another key with the same id, whose document would be in the way.
    pub fn release_rival(&mut self, id: &[u8]) -> Option<(Vec<u8>, String)> {
        self.by_id.first_key_value()?;
        let bare = &id[..=memchr::memchr(NOTE, id)?];
        let rival =
            self.by_id.range(bare.to_vec()..).next().filter(|(of, _)| of.starts_with(bare))?.0.clone();
        self.release(&rival).map(|half| (rival, half.index))
    }

    /// Takes out the id and index of those that have waited enough; of all at the end of the input.
    pub fn lone(&mut self, is_end: bool) -> Vec<(Vec<u8>, String)> {
        if !is_end && !self.now.is_past(self.swept, 16) {
            return Vec::new();
        }
        self.swept = self.now;
        let lone = self.by_id.extract_if(.., |_, half| is_end || self.now.is_past(half.since, 1));
        let lone = Vec::from_iter(lone.map(|(id, half)| (id, half.index)));
        lone.iter().for_each(|(id, index)| self.size_bytes -= ENTRY_BYTES + id.len() + index.len());
        lone
    }
}
