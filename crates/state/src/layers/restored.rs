//! Lets a restored table go on with the layers of its checkpoint, so that the next one names their pieces
//! again. [`crate::native::LiveRows`] offers each batch with its stored ids, and `layers.rs` takes them.
//!
//! Restored rows get new, dense ids in memory. Checkpoints go on using the stored ones, so that a new layer
//! hides the old rows of what has changed. The table must have got every live row just as it was read.
//! Otherwise its next checkpoint writes everything, under new numbers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use parking_lot::Mutex;

use super::Layer;
use crate::id_set::IdSet;

/// With more stored ids for each own row, as after a wide rescale, every restore would mostly read in vain.
const STORED_PER_ROW_MAX: usize = 10;
/// Leaves room for the ids of new keys.
const STORED_BOUND_MAX: usize = 1 << 31;

/// The layers of one table of a checkpoint, while a subtask reads them.
#[derive(Debug)]
pub(crate) struct RestoredLayers {
    /// As the reading subtask gives them, oldest first.
    numbers: Vec<u64>,
    /// Whether they were written for more key groups than it has.
    is_narrowed: bool,
    read: Mutex<Vec<ReadLayer>>,
    is_taken: AtomicBool,
}

/// What was read of a layer so far.
#[derive(Clone, Debug, Default)]
struct ReadLayer {
    row_count: usize,
    live_count: usize,
    /// The stored ids of its other rows.
    replaced: IdSet,
}

/// Says that the batch of a table is the live rows of one section of a layer.
#[derive(Clone, Debug)]
pub struct LayerRows {
    layers: Arc<RestoredLayers>,
    place: usize,
    stored_ids: UInt32Array,
    rows: RecordBatch,
}

impl RestoredLayers {
    pub(crate) fn new(numbers: Vec<u64>, is_narrowed: bool) -> Self {
        let read = Mutex::new(vec![ReadLayer::default(); numbers.len()]);
        RestoredLayers { numbers, is_narrowed, read, is_taken: AtomicBool::new(false) }
    }

    /// Whether a table knows their numbers, and so gives them to no other rows.
    pub(crate) fn is_taken(&self) -> bool {
        self.is_taken.load(Relaxed)
    }

    /// Notes the rows of a section: the live ones with their ids, and the ids of the others.
    pub(crate) fn offer(
        self: &Arc<Self>,
        place: usize,
        (rows, stored_ids): (RecordBatch, UInt32Array),
        replaced: impl Iterator<Item = u32>,
    ) -> LayerRows {
        let mut read = self.read.lock();
        let layer = &mut read[place];
        layer.live_count += stored_ids.len();
        layer.row_count += stored_ids.len();
        for id in replaced {
            layer.replaced.insert(id);
            layer.row_count += 1;
        }
        LayerRows { layers: Arc::clone(self), place, stored_ids, rows }
    }
}

impl LayerRows {
    /// The number under which later checkpoints of the table may have these rows.
    pub fn number(&self) -> u64 {
        self.layers.numbers[self.place]
    }

    /// Whether they would have to name the section as [regrouped](crate::native::regrouped) for the subtask.
    pub fn is_narrowed(&self) -> bool {
        self.layers.is_narrowed
    }

    /// See [`crate::native::LiveRows::is_taken`].
    pub fn is_taken(&self) -> bool {
        self.layers.is_taken()
    }

    /// Whether these are its very columns after the key groups. A filter or conversion makes others.
    pub(crate) fn has_columns(&self, columns: &[ArrayRef]) -> bool {
        let own = &self.rows.columns()[1..];
        own.len() == columns.len() && own.iter().zip(columns).all(|(own, other)| Arc::ptr_eq(own, other))
    }
}

/// The ids that the entries of a memory have in checkpoints. By default they are the same.
#[derive(Debug, Default)]
pub(crate) struct StoredIds {
    /// Those of the first entries.
    restored: Vec<u32>,
    /// Above all of these. The other entries follow from here.
    bound: u32,
}

impl StoredIds {
    #[inline]
    pub(crate) fn of(&self, id: u32) -> u32 {
        match self.restored.get(id as usize) {
            Some(stored) => *stored,
            None => self.bound + (id - self.restored.len() as u32),
        }
    }

    /// How many entries were restored. With none, all ids are the same.
    pub(crate) fn restored_count(&self) -> usize {
        self.restored.len()
    }
}

/// What a memory has got of restored layers, until its first barrier.
pub(super) struct LayerRestore {
    layers: Arc<RestoredLayers>,
    /// The entries of each layer.
    ids: Vec<IdSet>,
    /// By entry.
    stored_ids: Vec<u32>,
    row_count: usize,
}

impl LayerRestore {
    /// `None` if a table has begun with these layers before.
    pub(super) fn begin(first: &LayerRows) -> Option<Self> {
        let layers = Arc::clone(&first.layers);
        let ids = vec![IdSet::default(); layers.numbers.len()];
        let was_taken = layers.is_taken.swap(true, Relaxed);
        (!was_taken).then_some(LayerRestore { layers, ids, stored_ids: Vec::new(), row_count: 0 })
    }

    /// The numbers of its layers.
    pub(super) fn numbers(&self) -> &[u64] {
        &self.layers.numbers
    }

    /// These entries have got the rows. Returns `false` if the memory has had other rows in between.
    pub(super) fn add(
        &mut self,
        rows: &LayerRows,
        ids: &[u32],
        changed: &mut IdSet,
        hidden: &mut IdSet,
    ) -> bool {
        if !Arc::ptr_eq(&self.layers, &rows.layers) {
            return false;
        }
        for (id, stored) in ids.iter().copied().zip(rows.stored_ids.values().iter().copied()) {
            match (id as usize).cmp(&self.stored_ids.len()) {
                std::cmp::Ordering::Equal => {
                    self.stored_ids.push(stored);
                    self.ids[rows.place].insert(id);
                    changed.remove(id);
                }
                // The entry keeps the stored id of a row that has expired or spilled, so this row moves.
                std::cmp::Ordering::Less => {
                    changed.insert(id);
                    hidden.insert(stored);
                }
                std::cmp::Ordering::Greater => return false,
            }
        }
        self.row_count += ids.len();
        true
    }

    /// The layers, oldest first. `None` if the memory has missed rows, or had better write its own anew.
    pub(super) fn finish(mut self) -> Option<(Vec<Layer>, StoredIds)> {
        let read = self.layers.read.lock();
        let bound = *self.stored_ids.iter().max()? as usize + 1;
        let is_whole = read.iter().map(|layer| layer.live_count).sum::<usize>() == self.row_count;
        if !is_whole || bound > STORED_BOUND_MAX.min(STORED_PER_ROW_MAX * self.row_count) {
            return None;
        }
        // Each layer need only hide the replaced rows of the one before, so other key groups cost nothing.
        let (mut layers, mut hidden) = (Vec::new(), Arc::default());
        for ((number, ids), own) in self.layers.numbers.iter().zip(self.ids).zip(read.iter()) {
            let hidden = std::mem::replace(&mut hidden, Arc::new(own.replaced.clone()));
            let (number, ids, count) = (*number, Arc::new(ids), own.row_count);
            layers.push(Layer { number, ids, hidden, is_restored: true, count });
        }
        self.stored_ids.shrink_to_fit();
        Some((layers, StoredIds { restored: self.stored_ids, bound: bound as u32 }))
    }

    /// Bytes of memory held.
    pub(super) fn size_bytes(&self) -> usize {
        crate::grown_bytes(&self.stored_ids) + self.ids.iter().map(IdSet::size_bytes).sum::<usize>()
    }
}
