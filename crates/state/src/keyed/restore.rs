//! How keyed state takes the rows of a checkpoint. They go back to where they were ([`Origin`]):
//!
//! ```text
//! from a run     to a run on this disk, as they come; a run that is still there is taken as it is
//! from a block   to a block of cold keys, as far as there is room; else as from memory
//! from memory    to the end of the columns; the index of the keys is built once, when it is first needed
//!                (a table that is still there is rolled back instead: `rollback.rs`)
//! any other      key by key: what is kept of the key is loaded, and the newer of both wins
//! ```
//! The last way is right for all rows, and the others only as long as no row has taken it. So it is taken
//! from the first row on that needs it: one of an older checkpoint, one whose columns have changed, one that
//! its operator has to see, or one that the disk has no room for.

use arrow_array::{ArrayRef, UInt32Array};
use arrow_select::take::take_arrays;

use super::{KeyedAccess, KeyedColumns, KeyedMemory};
use crate::disk_rows::AdoptedRows;
use crate::layout::StateRows;
use crate::origin::Origin;
use crate::{Offer, OfferedRun, Result, consecutive};

/// How far the restore is. State without a checkpoint begins in the same way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Restore {
    /// All rows so far went back to where they were.
    ByOrigin,
    /// Rows are compared with what is kept of their keys.
    ByKey,
    /// Rows of the stream have come.
    Over,
}

impl<C: KeyedColumns> KeyedAccess<'_, C> {
    /// Adds rows of the table of a checkpoint, in any order.
    ///
    /// **Errors**: the store cannot read.
    pub fn restore(&mut self, rows: &StateRows) -> Result<()> {
        let origin = rows.origin.filter(|_| self.state.restore == Restore::ByOrigin);
        if self.adopt(rows)? || (origin == Some(Origin::Cold) && self.adopt_cold(rows)?) {
            return Ok(());
        }
        let (keys, after_key) = rows.columns.split_at(self.keys.columns().len());
        if matches!(origin, Some(Origin::Memory | Origin::Cold)) {
            let KeyedMemory { keys: ids, columns, .. } = &mut *self.state.memory;
            let next = ids.id_bound()..ids.id_bound() + rows.row_count;
            ids.append_keys(keys, rows.row_count)?;
            // No checkpoint has been taken, so none has to hear of the change.
            if consecutive(ids.ids()) == Some(next)
                && !ids.has_key_twice()
                && columns.append(ids.ids(), after_key)?
            {
                return Ok(());
            }
            self.admit()?;
        } else {
            self.go_on(Restore::ByKey);
            self.load_cold(|_, column| &keys[column])?;
            self.keys.intern_keys(keys, rows.row_count)?;
            self.admit()?;
            self.load_from_disk()?;
            // A final row from disk may be older than a deletion, and than the rows after that.
            let KeyedMemory { keys, on_disk, .. } = &mut *self.state.memory;
            keys.ids().iter().for_each(|id| on_disk.remove(*id));
        }
        let KeyedMemory { keys, columns, .. } = &mut *self.state.memory;
        columns.restore(keys.ids(), after_key)?;
        self.state.has_deletions |= keys.ids().iter().any(|id| columns.is_deleted(*id));
        self.drop_unused_keys();
        Ok(())
    }

    /// The part of [`KeyedAccess::restore`] that puts rows back on disk, for an operator that keeps timers of
    /// such rows. If it returns `false`, the rows are still to be restored.
    ///
    /// **Errors**: keys that cannot be hashed.
    pub fn adopt(&mut self, rows: &StateRows) -> Result<bool> {
        if let Some(offered) = &rows.offered {
            match offered {
                Offer::Run(run) => self.adopt_whole(run),
                Offer::Table(point) => self.roll_back(point)?,
            }
            return Ok(true);
        }
        let (Restore::ByOrigin, Some(Origin::Run(origin))) = (self.state.restore, rows.origin) else {
            return Ok(false);
        };
        let key_count = self.keys.columns().len();
        let Some(end) = self.columns.adopt(&rows.columns[key_count..]) else {
            self.go_on(Restore::ByKey);
            return Ok(false);
        };
        let (columns, row_count) = self.without_expired(rows)?;
        let (keys, after_key) = columns.split_at(key_count);
        self.state.has_deletions =
            self.state.has_deletions || (0..row_count).any(|row| self.columns.is_deletion(after_key, row));
        let hashes = self.keys.hashes_of(keys, row_count)?;
        let adopted = self.state.disk.adopt(&AdoptedRows { origin, hashes: &hashes, keys, after_key, end });
        if let Err(error) = &adopted {
            tracing::warn!("state that was on disk is restored into memory: {error}");
            self.go_on(Restore::ByKey);
        }
        Ok(adopted.is_ok())
    }

    /// Takes a run if it can. Else nothing changes, and the rows of the run come later.
    fn adopt_whole(&mut self, offered: &OfferedRun) {
        if self.state.restore == Restore::ByOrigin
            && self.columns.newest_version().is_some()
            && let Some(unseen) = self.state.disk.adopt_whole(offered)
        {
            self.state.has_deletions |= unseen.has_deletions;
            self.columns.adopt_version(unseen.newest_version);
        }
    }

    /// The columns and the number of the rows that have not expired. The others must not get on disk: a job
    /// that goes on after a drain begins its time anew.
    pub(super) fn without_expired(&self, rows: &StateRows) -> Result<(Vec<ArrayRef>, usize)> {
        let after_key = &rows.columns[self.keys.columns().len()..];
        let is_kept = |row: &u32| !self.columns.is_expired(after_key, *row as usize);
        let all = 0..rows.row_count as u32;
        if all.clone().all(|row| is_kept(&row)) {
            return Ok((rows.columns.clone(), rows.row_count));
        }
        let kept = UInt32Array::from_iter_values(all.filter(is_kept));
        Ok((take_arrays(&rows.columns, &kept, None)?, kept.len()))
    }

    /// Leaves [`Restore::ByOrigin`] for ever, if that is not done yet.
    pub(super) fn go_on(&mut self, next: Restore) {
        if std::mem::replace(&mut self.state.restore, next) == Restore::ByOrigin {
            self.state.disk.end_adoption();
        }
    }

    /// All rows of the checkpoint are here: deletions had to outlive the older rows among them. With nothing
    /// on disk they are of no use any more.
    pub(super) fn end_restore(&mut self) -> Result<()> {
        if self.state.restore == Restore::Over {
            return Ok(());
        }
        self.go_on(Restore::Over);
        if !self.state.has_deletions || !self.state.disk.is_empty() {
            return Ok(());
        }
        let is_useless = |id: &u32| self.columns.is_deleted(*id) && !self.columns.is_inherited(*id);
        let deleted: Vec<u32> = self.held_ids().filter(is_useless).collect();
        self.before_change(&deleted)?;
        deleted.into_iter().for_each(|id| self.forget(id));
        let has_deletions = self.held_ids().any(|id| self.columns.is_deleted(id));
        self.state.has_deletions = has_deletions;
        Ok(())
    }
}
