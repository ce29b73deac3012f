//! Lets a checkpoint write only the entries in memory that have changed (pure). [`crate::SharedMemory`] keeps
//! the layers, and `native` reads them.
//!
//! Each barrier makes a *layer* of the ids that have changed since the one before. Its piece has the rows of
//! those of them that are in no newer layer, each with its id. A later checkpoint may name that piece again,
//! or write it anew without what has changed since. A reader drops the rows whose ids are in a newer layer,
//! and is left with the memory as it was at the barrier. So deletions need no rows, and operators no
//! versions.
//!
//! A restored memory begins with the layers of its checkpoint (`layers/restored.rs`).

use std::sync::Arc;

use weir_core::KeyGroupRange;

use crate::id_set::IdSet;
use crate::native::{counter_of, piece_number};

mod restored;

use restored::LayerRestore;
pub use restored::LayerRows;
pub(crate) use restored::{RestoredLayers, StoredIds};

/// With more, the newest are merged.
const LAYERS_MAX: usize = if cfg!(test) { 3 } else { 8 };

/// Ids that changed between two barriers. The oldest layer has all that there were.
#[derive(Clone)]
pub(crate) struct Layer {
    /// That of its piece. Greater in newer layers, and never given twice.
    pub(crate) number: u64,
    pub(crate) ids: Arc<IdSet>,
    /// Stored ids whose older rows it hides, though they may be those of none of its entries.
    hidden: Arc<IdSet>,
    /// Then it need hide no others.
    is_restored: bool,
    count: usize,
}

impl Layer {
    /// The stored ids whose rows in older layers no longer count.
    pub(crate) fn hidden_ids(&self, stored_ids: &StoredIds) -> IdSet {
        let mut hidden = IdSet::clone(&self.hidden);
        if stored_ids.restored_count() == 0 {
            hidden.insert_set(&self.ids);
        } else if !self.is_restored {
            self.ids.iter().for_each(|id| _ = hidden.insert(stored_ids.of(id)));
        }
        hidden
    }
}

/// The layers of one memory, oldest first.
#[derive(Default)]
pub(crate) struct Layers {
    layers: Vec<Layer>,
    changed: IdSet,
    /// All ids were below this at the last barrier.
    bound: usize,
    next_counter: u64,
    stored_ids: Arc<StoredIds>,
    /// As [`Layer::hidden`], for the next layer.
    hidden: IdSet,
    restore: Option<LayerRestore>,
}

impl Layers {
    /// Whether the next checkpoint has to know what has changed.
    #[inline]
    pub(crate) fn is_watching(&self) -> bool {
        !self.layers.is_empty() || self.restore.is_some()
    }

    /// These entries have got restored rows. No barrier has come yet.
    pub(crate) fn restore(&mut self, rows: &LayerRows, ids: &[u32]) {
        if let Some(restore) = LayerRestore::begin(rows) {
            let counters = restore.numbers().iter().map(|number| counter_of(*number) + 1);
            let next_counter = counters.fold(self.next_counter, u64::max);
            *self = Layers { next_counter, restore: Some(restore), ..Layers::default() };
        }
        let Some(restore) = &mut self.restore else { return };
        if !restore.add(rows, ids, &mut self.changed, &mut self.hidden) {
            self.clear();
        }
    }

    /// The ids that entries have in the present layers.
    pub(crate) fn stored_ids(&self) -> &Arc<StoredIds> {
        &self.stored_ids
    }

    fn end_restore(&mut self) {
        let Some(restore) = self.restore.take() else { return };
        let Some((layers, stored_ids)) = restore.finish() else { return self.clear() };
        self.layers = layers;
        self.bound = stored_ids.restored_count();
        self.stored_ids = Arc::new(stored_ids);
    }

    /// These entries change now.
    #[inline]
    pub(crate) fn note(&mut self, ids: impl Iterator<Item = u32>) {
        if self.is_watching() {
            ids.for_each(|id| _ = self.changed.insert(id));
        }
    }

    /// All entries change now.
    pub(crate) fn clear(&mut self) {
        *self = Layers { next_counter: self.next_counter, ..Layers::default() };
    }

    /// A barrier, with all ids below `bound`.
    pub(crate) fn cut(&mut self, bound: usize, key_groups: KeyGroupRange) -> &[Layer] {
        self.end_restore();
        self.changed.insert_all(self.bound as u32..bound as u32);
        let mut largest = self.changed.len();
        // A restore reads at most one and a half rows per id.
        let row_count = largest + self.layers.iter().map(|layer| layer.count).sum::<usize>();
        if bound < self.bound || 2 * row_count > 3 * bound {
            self.clear();
            return self.cut(bound, key_groups);
        }
        self.bound = bound;
        if largest == 0 {
            return &self.layers;
        }
        let mut ids = std::mem::take(&mut self.changed);
        let mut hidden = std::mem::take(&mut self.hidden);
        // Layers of similar size are merged, so that a row is not written again and again.
        let mut merged = if self.layers.len() >= LAYERS_MAX { self.layers.pop() } else { None };
        while let Some(layer) = merged {
            ids.insert_set(&layer.ids);
            hidden.insert_set(&layer.hidden);
            largest = largest.max(layer.count);
            merged = self.layers.pop_if(|older| older.count <= 2 * largest);
        }
        self.layers.push(Layer {
            number: piece_number(key_groups, self.next_counter),
            count: ids.len(),
            ids: Arc::new(ids),
            hidden: Arc::new(hidden),
            is_restored: false,
        });
        self.next_counter += 1;
        &self.layers
    }

    /// Bytes of memory held.
    pub(crate) fn size_bytes(&self) -> usize {
        let layers = self.layers.iter().map(|layer| layer.ids.size_bytes() + layer.hidden.size_bytes());
        let restored = self.restore.as_ref().map_or(0, LayerRestore::size_bytes);
        let stored_ids = self.stored_ids.restored_count() * size_of::<u32>();
        self.changed.size_bytes() + self.hidden.size_bytes() + layers.sum::<usize>() + restored + stored_ids
    }
}
