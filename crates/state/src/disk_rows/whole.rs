//! Runs that go from one task to the next as they are, without anybody reading their rows. A checkpoint gives
//! each with its pieces ([`WholeRun`]), and a restore may offer it in their place ([`OfferedRun`]).
//!
//! Only a table with the same columns and key groups takes one. Whoever offers it must know that the
//! operator is the same: the bytes of a row, and when it expires, also follow from its settings and inputs.

use std::sync::Arc;

use parking_lot::Mutex;
use weir_core::KeyGroupRange;

use super::page::checksum;
use super::run::{KeyRun, Pages};
use super::{DiskRows, NumberedRun};
use crate::layout::Layout;
use crate::store::StateFile;
use crate::{Result, StateError, StateStores};

/// What a table has to know of rows that it takes without seeing them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnseenRows {
    /// See [`crate::KeyedColumns::newest_version`].
    pub(crate) newest_version: i64,
    pub(crate) has_deletions: bool,
}

/// A run at a barrier.
#[derive(Debug)]
pub struct WholeRun {
    pub(super) run: Arc<KeyRun>,
    /// As in the origin of its rows.
    pub(super) number: u64,
    /// The number of its first piece.
    pub(super) first_piece: u64,
    /// See [`DiskRows::shape`].
    pub(super) shape: u64,
    pub(super) unseen: UnseenRows,
}

impl WholeRun {
    pub(crate) fn file(&self) -> &Arc<dyn StateFile> {
        self.run.file()
    }

    /// Appends a note and all but its file, and a checksum of that.
    pub(crate) fn index(&self, mut bytes: Vec<u8>, note: &[u64]) -> Vec<u8> {
        let (start, UnseenRows { newest_version, has_deletions }) = (bytes.len(), self.unseen);
        put_words(note, &mut bytes);
        put_words(
            &[self.number, self.first_piece, self.shape, newest_version as u64, has_deletions.into()],
            &mut bytes,
        );
        self.run.write_pages(&mut bytes);
        let sum = checksum(&bytes[start..]);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// The run as a later process would find it, for tests.
    ///
    /// **Errors**: none, unless the index is read wrongly.
    pub fn offer(&self, stores: &StateStores) -> Result<OfferedRun> {
        OfferedRun::read(Arc::clone(self.file()), &self.index(Vec::new(), &[]), stores).map(|(run, _)| run)
    }
}

/// Appends a list of words.
pub(super) fn put_words(words: &[u64], bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&(words.len() as u64).to_le_bytes());
    bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

/// Takes a list of [`put_words`] from the front.
pub(super) fn take_words(bytes: &mut &[u8]) -> Option<Vec<u64>> {
    let (count, rest) = bytes.split_first_chunk()?;
    let length = usize::try_from(u64::from_le_bytes(*count)).ok()?.checked_mul(size_of::<u64>())?;
    let words;
    (words, *bytes) = rest.split_at_checked(length)?;
    Some(words.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect())
}

/// A run that a table may take in place of its rows. Clones are the same offer.
#[derive(Clone, Debug)]
pub struct OfferedRun(Arc<Mutex<Option<WholeRun>>>);

impl OfferedRun {
    /// The run of a file and of [`WholeRun::index`], and its note.
    pub(crate) fn read(
        file: Arc<dyn StateFile>,
        index: &[u8],
        stores: &StateStores,
    ) -> Result<(Self, Vec<u64>)> {
        let read = || {
            let (mut bytes, sum) = index.split_last_chunk()?;
            (checksum(bytes) == u64::from_le_bytes(*sum)).then_some(())?;
            let note = take_words(&mut bytes)?;
            let [number, first_piece, shape, newest_version, has_deletions] =
                take_words(&mut bytes)?.try_into().ok()?;
            let run = Arc::new(KeyRun::new(&file, Pages::read(&mut bytes, stores)?));
            let unseen =
                UnseenRows { newest_version: newest_version as i64, has_deletions: has_deletions != 0 };
            Some((WholeRun { run, number, first_piece, shape, unseen }, note))
        };
        let (whole, note) = read().ok_or(StateError::Damaged)?;
        whole.run.check_end()?;
        Ok((OfferedRun(Arc::new(Mutex::new(Some(whole)))), note))
    }

    /// Whether a table has the run now. If not, its rows are still to be restored.
    pub fn is_taken(&self) -> bool {
        self.0.lock().is_none()
    }
}

impl DiskRows {
    /// A hash of all that decides which bytes a row has, and in which shard.
    pub(super) fn shape(layout: &Layout, groups: KeyGroupRange, starts: &[u64]) -> u64 {
        let fields = layout.schema().fields().iter();
        let columns: Vec<_> = fields.map(|field| format!("{} {}", field.name(), field.data_type())).collect();
        checksum(format!("{} {columns:?} {groups:?} {starts:?}", layout.name()).as_bytes())
    }

    /// Takes a run if it fits, as [`DiskRows::adopt`] takes rows. The numbers of its pieces will mean the
    /// same rows as before, or are never given again. So none is taken when the table has numbered a run of
    /// its own.
    pub(crate) fn adopt_whole(&mut self, offered: &OfferedRun) -> Option<UnseenRows> {
        let has_own = self.shards.iter().flat_map(|shard| &shard.runs).any(|run| run.first_piece.is_some());
        let fits = |run: &mut WholeRun| run.shape == self.shape && !has_own;
        let WholeRun { run, number, first_piece, unseen, .. } = offered.0.lock().take_if(fits)?;
        self.next_piece = self.next_piece.max(first_piece + run.page_count() as u64);
        let shard = self.shard_of(run.last_hash());
        self.insert_adopted(
            shard,
            NumberedRun { run, number, first_piece: None, old_first_piece: Some(first_piece) },
        );
        Some(unseen)
    }
}
