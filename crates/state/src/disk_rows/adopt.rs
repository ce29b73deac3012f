//! Makes runs of a checkpoint runs on this disk again. Their rows are sorted already, so they need no table,
//! no look-up and no merge. [`crate::KeyedState`] calls it while it restores.
//!
//! Rows may come in any order: a run takes its place by the number that it had, below all that this subtask
//! has written itself. In the order of the checkpoint, each batch continues the run of the one before.

use std::sync::Arc;

use arrow_array::ArrayRef;

use super::page::PageRow;
use super::run::KeyRun;
use super::{DiskRows, NumberedRun};
use crate::Result;
use crate::origin::RunOrigin;

/// Some rows of a run of a checkpoint.
pub(crate) struct AdoptedRows<'a> {
    pub(crate) origin: RunOrigin,
    /// Those of their keys.
    pub(crate) hashes: &'a [u64],
    pub(crate) keys: &'a [ArrayRef],
    pub(crate) after_key: &'a [ArrayRef],
    /// When all of them have expired.
    pub(crate) end: i64,
}

impl DiskRows {
    /// Writes rows of a checkpoint. Until [`DiskRows::end_adoption`], merges leave their runs alone, and
    /// nothing may be frozen.
    ///
    /// **Errors**: the store cannot write. Some of the rows may be on disk then, and no more may be adopted.
    pub(crate) fn adopt(&mut self, rows: &AdoptedRows<'_>) -> Result<()> {
        let keys = self.format.keys.encode_columns(rows.keys)?;
        let codec = self.format.after_key.as_ref();
        let after_key = codec.map(|codec| codec.encode(rows.after_key, rows.hashes.len())).transpose()?;
        let row_at = |row: usize| PageRow {
            hash: rows.hashes[row],
            key: keys.row(row).data(),
            after_key: after_key.as_ref().map_or(&[][..], |after_key| after_key.get(row)),
        };
        // The order is checked: a run that was sorted in another way is cut into several.
        let follows = |row: usize| {
            let (before, hash) = (rows.hashes[row - 1], rows.hashes[row]);
            before < hash || (before == hash && keys.row(row - 1) < keys.row(row))
        };
        let (mut start, count) = (0, rows.hashes.len());
        while start < count {
            // At another parallelism the shards are others.
            let shard = self.shard_of(rows.hashes[start]);
            let last_hash = self.starts.get(shard).map_or(u64::MAX, |next| next - 1);
            let end = (start + 1..count).find(|row| rows.hashes[*row] > last_hash || !follows(*row));
            let end = end.unwrap_or(count);
            self.adopt_sorted((shard, rows.hashes[start]), rows, (start..end).map(row_at))?;
            start = end;
        }
        Ok(())
    }

    /// Writes some of `all`, which are sorted and in one shard.
    fn adopt_sorted<'r>(
        &mut self,
        (shard, first_hash): (usize, u64),
        all: &AdoptedRows<'_>,
        rows: impl Iterator<Item = PageRow<'r>>,
    ) -> Result<()> {
        let number = all.origin.number;
        let is_same = self.growing == Some((shard, number));
        match self.growing_run() {
            Some(run) if is_same && run.last_hash() < first_hash => return run.extend(rows, all.end),
            // Its filter was made for the whole run, of which this shard may have got a small part.
            Some(run) => run.shrink(),
            None => {}
        }
        let mut run = KeyRun::empty(&self.stores, all.origin.row_count)?;
        run.extend(rows, all.end)?;
        self.insert_adopted(
            shard,
            NumberedRun { run: Arc::new(run), number, first_piece: None, old_first_piece: None },
        );
        self.growing = Some((shard, number));
        Ok(())
    }

    /// Puts a run of the checkpoint in its place.
    pub(super) fn insert_adopted(&mut self, shard: usize, new: NumberedRun) {
        let runs = &mut self.shards[shard].runs;
        runs.insert(runs.partition_point(|run| run.first_piece.is_none() && run.number <= new.number), new);
        // A merge that is under way must now keep its deletions: they may stand against these rows.
        if let Some(merging) = self.merging.as_mut().filter(|merging| merging.shard == shard) {
            merging.has_oldest = false;
        }
    }

    /// The run that adopted rows last. No other one grows again: its filter has no room for that.
    fn growing_run(&mut self) -> Option<&mut KeyRun> {
        let (shard, number) = self.growing?;
        let mut runs = self.shards[shard].runs.iter_mut();
        Arc::get_mut(&mut runs.rfind(|run| run.first_piece.is_none() && run.number == number)?.run)
    }

    /// No more rows are adopted. If all came in whole runs, these keep their numbers, and no checkpoint has
    /// to write them again. Else all runs get new numbers, in their order.
    pub(crate) fn end_adoption(&mut self) {
        self.growing_run().into_iter().for_each(KeyRun::shrink);
        self.growing = None;
        let kept = |run: &NumberedRun| run.first_piece.or(run.old_first_piece);
        if self.shards.iter().flat_map(|shard| &shard.runs).all(|run| kept(run).is_some()) {
            let runs = self.shards.iter_mut().flat_map(|shard| &mut shard.runs);
            return runs.for_each(|run| run.first_piece = kept(run));
        }
        for shard in 0..self.shards.len() {
            for NumberedRun { run, .. } in std::mem::take(&mut self.shards[shard].runs) {
                let numbered = self.numbered(run);
                self.shards[shard].runs.push(numbered);
            }
        }
    }
}
