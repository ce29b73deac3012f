//! Keeps the old row of a refused update in the topic. *Pure*.
//!
//! The deletion of a `-U` is held until the next row, and is dropped if that is the refused `+U`. A reader
//! of change events then still has the old row, so its deletion is *withheld*: it is written in the place of
//! the refused row's, whenever that comes.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{UInt32Type, UInt64Type};
use arrow_array::{ArrayRef, BinaryArray, RecordBatch, UInt32Array, UInt64Array};
use weir_connector_kit::split_updates::SplitUpdates;
use weir_core::{ChangeKind, Changes, KeyGroup};
use weir_operator_api::{OperatorError, Result, SinkContext, StateScope, StateTable};

use crate::records::{self, OutputRecord, murmur2};

const TABLE: &str = "withheld-deletions";
/// Every checkpoint has all withheld deletions. Beyond this, an update counts as split.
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

/// A row of the input.
#[derive(Clone, Copy)]
pub struct Change<'r> {
    pub kind: ChangeKind,
    /// Its value, without an event around it.
    pub row: &'r [u8],
    pub record: OutputRecord<'r>,
}

/// The updates of one subtask that are not complete.
pub struct Updates {
    split: SplitUpdates,
    /// Whether a key has at most one row.
    is_unique: bool,
    /// Whether the last row was a `-U`, of `open_key`.
    is_open: bool,
    open_key: Vec<u8>,
    /// A piece with its deletion; empty if it has none.
    held: Vec<u8>,
    /// A piece with a tombstone that the next value of its key makes needless, unless that is refused.
    folded: Vec<u8>,
    /// By the keys of their records.
    withheld: BTreeMap<Vec<u8>, Vec<Withheld>>,
    withheld_bytes: usize,
}

impl Updates {
    /// Restores the withheld deletions of the subtask's keys.
    pub fn new(context: &SinkContext, key: &[String]) -> Result<Updates> {
        let (is_open, open_key, held, folded, withheld, withheld_bytes) = Default::default();
        let split = SplitUpdates::new(context);
        let is_unique = Changes::of(&context.input).keys().is_some_and(|keys| keys.is_unique_by(key));
        let mut updates =
            Updates { split, is_unique, is_open, open_key, held, folded, withheld, withheld_bytes };
        let tables = context.restored.iter().flat_map(|state| &state.tables);
        for rows in tables.filter(|table| table.name == TABLE).flat_map(|table| &table.batches) {
            let damaged = || OperatorError::user("sink-state", format!("the state '{TABLE}' is damaged"));
            for deletion in read(rows).ok_or_else(damaged)? {
                if context.key_groups.contains(KeyGroup::of(deletion.key_hash, context.key_group_count)) {
                    updates.withhold(deletion)?;
                }
            }
        }
        Ok(updates)
    }

    /// Whether a row of this kind is replaced by a next row of its key. Where the input has one row for each
    /// key, a `-D` is a change by itself. Only joins, which keep no key, write updates with it.
    pub fn may_be_replaced(&self, kind: ChangeKind) -> bool {
        kind == ChangeKind::UpdateBefore || kind == ChangeKind::Delete && !self.is_unique
    }

    /// Holds the first half of an update, which has no record so far.
    pub fn open(&mut self, key: &[u8], buffer: &mut Vec<u8>) {
        self.pass_on(buffer);
        self.is_open = true;
        key.clone_into(&mut self.open_key);
    }

    /// Takes a tombstone that directly precedes another change of its key.
    pub fn fold(&mut self, tombstone: OutputRecord<'_>, buffer: &mut Vec<u8>) {
        self.pass_on(buffer);
        self.folded.clear();
        records::write(tombstone, &mut self.folded);
    }

    fn unfold(&mut self, buffer: &mut Vec<u8>) {
        records::append(&self.folded, buffer);
        self.folded.clear();
    }

    /// Writes the deletion that is held, without the rest of its update.
    pub fn pass_on(&mut self, buffer: &mut Vec<u8>) {
        if !self.held.is_empty() {
            self.split.passed_on(&self.open_key);
        }
        self.close(buffer);
    }

    fn close(&mut self, buffer: &mut Vec<u8>) {
        records::append(&self.held, buffer);
        self.held.clear();
        self.is_open = false;
    }

    fn completes(&self, record: OutputRecord<'_>) -> bool {
        self.is_open && record.key == Some(self.open_key.as_slice())
    }

    /// Takes a `-U` or `-D`. Returns whether it has a record: its own, or a withheld one.
    pub fn retract(&mut self, change: Change<'_>, is_refused: bool, buffer: &mut Vec<u8>) -> Result<bool> {
        self.unfold(buffer);
        let (record, withheld) = (change.record, self.take_withheld(change, is_refused));
        let out = if let Some(key) = record.key.filter(|_| change.kind == ChangeKind::UpdateBefore) {
            self.open(key, buffer);
            &mut self.held
        } else {
            self.pass_on(buffer);
            self.split.accepted(record.key.unwrap_or_default());
            buffer
        };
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

    /// Writes a `+I` or `+U`.
    pub fn add(&mut self, record: OutputRecord<'_>, buffer: &mut Vec<u8>) {
        self.folded.clear();
        if self.completes(record) {
            self.close(buffer);
        } else {
            self.pass_on(buffer);
        }
        self.split.accepted(record.key.unwrap_or_default());
        records::write(record, buffer);
    }

    /// Leaves out a `+I` or `+U`. `key_hash` is given if records are change events.
    ///
    /// **Errors**: those of [`SplitUpdates::refused`].
    pub fn refuse(
        &mut self,
        change: Change<'_>,
        key_hash: Option<u64>,
        reason: &str,
        buffer: &mut Vec<u8>,
    ) -> Result<()> {
        self.unfold(buffer);
        let is_update = change.kind == ChangeKind::UpdateAfter;
        if is_update && self.completes(change.record) && self.withheld_bytes < WITHHELD_BYTES_MAX {
            if let Some(key_hash) = key_hash.filter(|_| !self.held.is_empty()) {
                self.withhold(Withheld {
                    key_hash,
                    row_hash: murmur2(change.row),
                    piece: self.held.clone(),
                })?;
            }
            self.held.clear();
            self.is_open = false;
            return Ok(());
        }
        self.pass_on(buffer);
        if is_update {
            return self.split.refused(change.record.key.unwrap_or_default(), reason);
        }
        self.split.warn_of_refusal();
        Ok(())
    }

    fn withhold(&mut self, deletion: Withheld) -> Result<()> {
        let mut key = Vec::new();
        records::read(&deletion.piece, 0, |record| {
            key.extend_from_slice(record.key.unwrap_or_default());
            Ok(false)
        })?;
        self.withheld_bytes += deletion.piece.len();
        self.withheld.entry(key).or_default().push(deletion);
        Ok(())
    }

    fn take_withheld(&mut self, change: Change<'_>, is_refused: bool) -> Option<Vec<u8>> {
        let key = change.record.key?;
        let (all, row_hash) = (self.withheld.get_mut(key)?, murmur2(change.row));
        // A changed job may have corrected the refused row.
        let fallback = (is_refused || self.is_unique).then_some(0);
        let place = all.iter().position(|of| of.row_hash == row_hash).or(fallback)?;
        let piece = all.remove(place).piece;
        if all.is_empty() {
            self.withheld.remove(key);
        }
        self.withheld_bytes -= piece.len();
        Some(piece)
    }

    /// The memory of the deletions that are not written, roughly.
    pub fn size_bytes(&self) -> usize {
        self.held.capacity() + self.withheld_bytes
    }

    /// Passes on what is held, and returns the state for a checkpoint.
    pub fn cut(&mut self, buffer: &mut Vec<u8>) -> Result<Vec<StateTable>> {
        self.pass_on(buffer);
        let mut tables = Vec::from_iter(self.split.cut()?);
        if self.withheld.is_empty() {
            return Ok(tables);
        }
        let all = Vec::from_iter(self.withheld.values().flatten());
        let columns: [(&str, ArrayRef); 3] = [
            ("key_hash", Arc::new(UInt64Array::from_iter_values(all.iter().map(|of| of.key_hash)))),
            ("row_hash", Arc::new(UInt32Array::from_iter_values(all.iter().map(|of| of.row_hash)))),
            ("piece", Arc::new(BinaryArray::from_iter_values(all.iter().map(|of| of.piece.as_slice())))),
        ];
        tables.push(StateTable::new(
            TABLE,
            1,
            StateScope::Shared,
            vec![RecordBatch::try_from_iter(columns)?],
        ));
        Ok(tables)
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
    use weir_core::{KeyGroupRange, RowKeys, SubtaskIndex};
    use weir_operator_api::SinkState;
    use weir_testkit::sink_contract::context;

    use super::*;

    /// Runs changes of one key up to a cut, whose state it leaves in `context`. Capital rows are refused.
    fn run(context: &mut SinkContext, changes: &str) -> String {
        let mut updates = Updates::new(context, &["k".to_owned()]).expect("its own state");
        let mut buffer = Vec::new();
        for text in changes.split(' ') {
            let (symbol, row) = text.split_at(2);
            let kind = (0..4).filter_map(ChangeKind::from_i8).find(|kind| kind.symbol() == symbol);
            let (key, value) = (Some(b"k".as_slice()), Some(text.as_bytes()));
            let record = OutputRecord { partition: 0, time_ms: 0, key, value, headers: &[] };
            let change = Change { kind: kind.expect("a kind"), row: row.as_bytes(), record };
            match (change.kind.is_addition(), row.starts_with(char::is_uppercase)) {
                (true, false) => updates.add(record, &mut buffer),
                (true, true) => updates.refuse(change, Some(0), "too long", &mut buffer).expect("goes on"),
                (false, is_refused) => _ = updates.retract(change, is_refused, &mut buffer).expect("writes"),
            }
        }
        let tables = updates.cut(&mut buffer).expect("saves");
        context.restored = vec![SinkState { subtask: SubtaskIndex(0), values: Vec::new(), tables }];
        let mut written = Vec::new();
        let read = records::read(&buffer, 0, |record| {
            written.push(String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned());
            Ok(true)
        });
        read.expect("a piece");
        written.join(" ")
    }

    #[test]
    fn refused_insert_takes_no_retraction_back() {
        assert_eq!(run(&mut context(&BTreeMap::new(), 1), "-Ua +IB -UB +UC"), "-Ua");
    }

    #[test]
    fn split_update_is_remembered_after_a_restart() {
        let mut own = context(&BTreeMap::new(), 1);
        run(&mut own, "-Ua");
        let mut split = Updates::new(&own, &[]).expect("its own state").split;
        assert_eq!(split.refused(b"k", "too long").unwrap_err().code, "update-refused");
    }

    #[test]
    fn old_row_stays_until_the_refused_one_is_retracted_also_after_a_rescale() {
        let mut own = context(&BTreeMap::new(), 1);
        assert_eq!(run(&mut own, "+Ia +Ix -Ua +UB"), "+Ia +Ix");
        assert_eq!(run(&mut own, "-Dx -UB +UC"), "-Dx");
        let mut other = SinkContext { key_groups: KeyGroupRange { start: 1, end: 2 }, ..own.clone() };
        assert_eq!(run(&mut other, "-DC"), "");
        assert_eq!(run(&mut own, "-UC +Ud -Dd"), "-Ua +Ud -Dd");
        assert!(own.restored[0].tables.is_empty());
    }

    #[test]
    fn old_row_is_deleted_when_a_changed_job_has_corrected_the_refused_one() {
        let changes = Changes::Full { keys: RowKeys::one(&["k".to_owned()]) };
        let input = changes.annotate(&weir_testkit::rules::updating("k STRING"));
        let mut own = SinkContext { input, ..context(&BTreeMap::new(), 1) };
        assert_eq!(run(&mut own, "+Ia -Ua +UB"), "+Ia");
        assert_eq!(run(&mut own, "-Ub +Uc"), "-Ua +Uc");
        assert!(own.restored[0].tables.is_empty());
    }
}
