//! How keyed state takes a checkpoint.
//!
//! ```text
//! a generation       becomes its database, without the rows of other key groups
//! rows from memory   go to the end of the columns; the index of the keys is built when it is first needed
//!                    (the next checkpoint builds on their layers, if they come just as they were read)
//!                    (a table that is still there is rolled back instead: `rollback.rs`)
//! any other rows     key by key: what is kept of the key is loaded, and the newer of both wins
//! ```
//! The last way is right for all rows, and the others only as long as no row has taken it. So it is taken
//! from the first row on that needs it: one that was on disk, or one whose columns have changed.

use super::{KeyedAccess, KeyedColumns, KeyedMemory};
use crate::layout::StateRows;
use crate::{Generation, Offer, Result, consecutive};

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
    /// Adds rows of the table of a checkpoint, in any order, or takes what is offered in their place.
    /// [`KeyedColumns::now`] should be the restored time by then, or no generation of expiring rows fits.
    ///
    /// **Errors**: the store cannot read.
    pub fn restore(&mut self, rows: &StateRows) -> Result<()> {
        match &rows.offered {
            Some(Offer::Generation(generation)) => self.take(generation),
            Some(Offer::Table(point)) => self.roll_back(point)?,
            Some(Offer::Layer(_)) | None => self.restore_rows(rows)?,
        }
        Ok(())
    }

    fn restore_rows(&mut self, rows: &StateRows) -> Result<()> {
        let (keys, after_key) = rows.columns.split_at(self.keys.columns().len());
        if rows.is_from_memory && self.state.restore == Restore::ByOrigin {
            let KeyedMemory { keys: ids, columns, .. } = &mut *self.state.memory;
            let next = ids.id_bound()..ids.id_bound() + rows.row_count;
            ids.append_keys(keys, rows.row_count)?;
            // No checkpoint has been taken, so none needs a copy of what was there.
            if consecutive(ids.ids()) == Some(next)
                && !ids.has_key_twice()
                && columns.append(ids.ids(), after_key)?
            {
                self.note_layer(rows);
                return Ok(());
            }
            self.admit()?;
        } else {
            self.state.restore = Restore::ByKey;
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
        if self.note_layer(rows) {
            let is_dropped = |id: &u32| !self.has_own_row(*id);
            let dropped: Vec<u32> = self.keys.ids().iter().copied().filter(is_dropped).collect();
            self.before_change(&dropped)?;
        }
        self.drop_unused_keys();
        Ok(())
    }

    /// Notes the layer of the rows that were added last, if they have one and are unchanged. Returns whether.
    fn note_layer(&mut self, rows: &StateRows) -> bool {
        let Some(Offer::Layer(layer)) = &rows.offered else { return false };
        let is_appended = rows.is_from_memory && self.state.restore == Restore::ByOrigin;
        if !is_appended || !layer.has_columns(&rows.columns) {
            return false;
        }
        let ids = self.keys.ids().to_vec();
        self.state.memory.mark_restored(layer, &ids);
        true
    }

    /// Takes a generation if it can. Else nothing changes, and its rows come later.
    fn take(&mut self, generation: &Generation) {
        if self.state.restore != Restore::ByOrigin || self.columns.newest_version().is_none() {
            return;
        }
        let now = self.columns.now();
        match self.state.disk.take(generation, now) {
            Ok(Some(newest)) => self.columns.adopt_version(newest),
            Ok(None) => {}
            Err(error) => tracing::warn!("state that was on disk is restored row by row: {error}"),
        }
    }

    /// All rows of the checkpoint are here: deletions had to outlive the older rows among them. With nothing
    /// on disk they are of no use any more.
    pub(crate) fn end_restore(&mut self) -> Result<()> {
        self.state.disk.check()?;
        if std::mem::replace(&mut self.state.restore, Restore::Over) == Restore::Over {
            return Ok(());
        }
        self.expire_on_disk();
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
