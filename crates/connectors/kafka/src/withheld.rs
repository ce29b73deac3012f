//! After a refused update, a reader of change events still has the old row. So the deletion of that row is
//! *withheld*: it is written in the place of the refused row's, whenever that comes. *Pure*.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{UInt32Type, UInt64Type};
use arrow_array::{ArrayRef, BinaryArray, RecordBatch, UInt32Array, UInt64Array};
use weir_connector_api::{OperatorError, Result, SinkContext, StateScope, StateTable};
use weir_core::{Changes, KeyGroup};

use crate::records::{self, OutputRecord, murmur2};

const TABLE: &str = "withheld-deletions";
/// Every checkpoint has all withheld deletions. Beyond this, no more are withheld.
const WITHHELD_BYTES_MAX: usize = 16 << 20;

/// The deletion of a row whose update was refused.
struct Withheld {
    /// The hash by which its key is partitioned.
    key_hash: u64,
    /// The hash of the refused row: several rows may share a key.
    row_hash: u32,
    /// A piece with one record.
    piece: Vec<u8>,
}

/// The withheld deletions of one subtask.
pub struct WithheldDeletions {
    /// Whether a key has at most one row.
    pub is_unique: bool,
    /// By the keys of their records.
    withheld: BTreeMap<Vec<u8>, Vec<Withheld>>,
    pub size_bytes: usize,
}

impl WithheldDeletions {
    /// Restores those of the subtask's keys.
    pub fn restore(context: &SinkContext, key: &[String]) -> Result<WithheldDeletions> {
        let is_unique = Changes::of(&context.input).keys().is_some_and(|keys| keys.is_unique_by(key));
        let mut deletions = WithheldDeletions { is_unique, withheld: BTreeMap::new(), size_bytes: 0 };
        let tables = context.restored.iter().flat_map(|state| &state.tables);
        for rows in tables.filter(|table| table.name == TABLE).flat_map(|table| &table.batches) {
            let damaged = || OperatorError::user("sink-state", format!("the state '{TABLE}' is damaged"));
            for deletion in read(rows).ok_or_else(damaged)? {
                if context.key_groups.contains(KeyGroup::of(deletion.key_hash, context.key_group_count)) {
                    deletions.insert(deletion)?;
                }
            }
        }
        Ok(deletions)
    }

    /// Writes the record of a `-U` or `-D` of `row`, or the deletion that was withheld in its place. Returns
    /// whether there was either.
    pub fn retract(
        &mut self,
        record: OutputRecord<'_>,
        row: &[u8],
        is_refused: bool,
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let withheld = record.key.and_then(|key| self.take(key, row, is_refused));
        if let Some(piece) = &withheld {
            records::read(piece, 0, |old| {
                // A job that is changed to upserts writes a tombstone.
                let value = record.value.and(old.value);
                records::write(OutputRecord { value, headers: old.headers, ..record }, out);
                Ok(true)
            })?;
        } else if !is_refused {
            records::write(record, out);
        }
        Ok(withheld.is_some() || !is_refused)
    }

    /// Keeps a piece with the deletion of an old row, whose new `row` is refused. Returns whether it fits.
    pub fn withhold(&mut self, piece: &[u8], key_hash: u64, row: &[u8]) -> Result<bool> {
        let has_room = self.size_bytes < WITHHELD_BYTES_MAX;
        if has_room {
            self.insert(Withheld { key_hash, row_hash: murmur2(row), piece: piece.to_vec() })?;
        }
        Ok(has_room)
    }

    fn insert(&mut self, deletion: Withheld) -> Result<()> {
        let mut key = Vec::new();
        records::read(&deletion.piece, 0, |record| {
            key.extend_from_slice(record.key.unwrap_or_default());
            Ok(false)
        })?;
        self.size_bytes += deletion.piece.len();
        self.withheld.entry(key).or_default().push(deletion);
        Ok(())
    }

    fn take(&mut self, key: &[u8], row: &[u8], is_refused: bool) -> Option<Vec<u8>> {
        let all = self.withheld.get_mut(key)?;
        let row_hash = murmur2(row);
        // A changed job may have corrected the refused row.
        let fallback = (is_refused || self.is_unique).then_some(0);
        let place = all.iter().position(|of| of.row_hash == row_hash).or(fallback)?;
        let piece = all.remove(place).piece;
        if all.is_empty() {
            self.withheld.remove(key);
        }
        self.size_bytes -= piece.len();
        Some(piece)
    }

    /// The state for a checkpoint.
    pub fn save(&self) -> Result<Vec<StateTable>> {
        if self.withheld.is_empty() {
            return Ok(Vec::new());
        }
        let all = Vec::from_iter(self.withheld.values().flatten());
        let columns: [(&str, ArrayRef); 3] = [
            ("key_hash", Arc::new(UInt64Array::from_iter_values(all.iter().map(|of| of.key_hash)))),
            ("row_hash", Arc::new(UInt32Array::from_iter_values(all.iter().map(|of| of.row_hash)))),
            ("piece", Arc::new(BinaryArray::from_iter_values(all.iter().map(|of| of.piece.as_slice())))),
        ];
        Ok(vec![StateTable::new(TABLE, 1, StateScope::Shared, vec![RecordBatch::try_from_iter(columns)?])])
    }
}

fn read(rows: &RecordBatch) -> Option<Vec<Withheld>> {
    let key_hashes = rows.column_by_name("key_hash")?.as_primitive_opt::<UInt64Type>()?;
    let row_hashes = rows.column_by_name("row_hash")?.as_primitive_opt::<UInt32Type>()?;
    let pieces = rows.column_by_name("piece")?.as_binary_opt::<i32>()?;
    let deletion = |row: usize| Withheld {
        key_hash: key_hashes.value(row),
        row_hash: row_hashes.value(row),
        piece: pieces.value(row).to_vec(),
    };
    Some((0..rows.num_rows()).map(deletion).collect())
}

#[cfg(test)]
mod tests {
    use weir_connector_api::SinkState;
    use weir_core::{KeyGroupRange, RowKeys, SubtaskIndex};
    use weir_testkit::sink_contract::context;

    use super::*;

    fn event(text: &str) -> OutputRecord<'_> {
        OutputRecord { partition: 0, time_ms: 0, key: Some(b"k"), value: Some(text.as_bytes()), headers: &[] }
    }

    fn restored(context: &SinkContext) -> WithheldDeletions {
        WithheldDeletions::restore(context, &["k".to_owned()]).expect("its own state")
    }

    /// The context after a checkpoint that follows the refused update of the row `a` to `B`.
    fn after_refusal(context: SinkContext) -> SinkContext {
        let mut deletions = restored(&context);
        let mut piece = Vec::new();
        records::write(event("a"), &mut piece);
        assert!(deletions.withhold(&piece, 0, b"B").expect("a piece"));
        let tables = deletions.save().expect("saves");
        SinkContext {
            restored: vec![SinkState { subtask: SubtaskIndex(0), values: Vec::new(), tables }],
            ..context
        }
    }

    /// The row that is deleted when `row` is retracted. Capital rows are refused.
    fn deleted(deletions: &mut WithheldDeletions, row: &str) -> String {
        let mut piece = Vec::new();
        let is_refused = row.starts_with(char::is_uppercase);
        deletions.retract(event(row), row.as_bytes(), is_refused, &mut piece).expect("writes");
        let mut written = String::new();
        let read = records::read(&piece, 0, |record| {
            written += &String::from_utf8_lossy(record.value.unwrap_or_default());
            Ok(true)
        });
        read.expect("a piece");
        written
    }

    #[test]
    fn old_row_stays_until_the_refused_one_is_retracted_also_after_a_rescale() {
        let own = after_refusal(context(&BTreeMap::new(), 1));
        let other = SinkContext { key_groups: KeyGroupRange { start: 1, end: 2 }, ..own.clone() };
        assert_eq!(deleted(&mut restored(&other), "B"), "");
        let mut deletions = restored(&own);
        assert_eq!(["x", "B", "B"].map(|row| deleted(&mut deletions, row)), ["x", "a", ""]);
        assert!(deletions.save().expect("saves").is_empty());
    }

    #[test]
    fn old_row_is_deleted_when_a_changed_job_has_corrected_the_refused_one() {
        let changes = Changes::Full { keys: RowKeys::one(&["k".to_owned()]) };
        let input = changes.annotate(&weir_testkit::rules::updating("k STRING"));
        let mut deletions = restored(&after_refusal(SinkContext { input, ..context(&BTreeMap::new(), 1) }));
        assert_eq!(["b", "c"].map(|row| deleted(&mut deletions, row)), ["a", "c"]);
    }
}
