//! Additions to groups that a checkpoint is reading: separate accumulators over the ids of the frozen layer.
//! So no key is looked up and stored a second time. `slice` creates a shadow at a barrier and adds it to its
//! layer afterwards.

use std::ops::Range;

use weir_operator_api::Result;
use weir_state::key_table::NO_ID;

use super::groups::{Accumulators, GroupShape, Groups, PIECE_BITS};
use super::rows::Rows;
use super::run::RunPart;

/// Groups that are added to the layer with every batch. This takes some tenths of a millisecond.
const STEP: u32 = if cfg!(test) { 1 } else { 128 * 1024 };

/// Additions to the groups of one layer.
pub(super) struct Shadow {
    accumulators: Accumulators,
    /// All ids of the layer are below this one.
    bound: u32,
    /// Whether something was added, per piece of ids.
    is_touched: Vec<bool>,
    /// Ids below are already added to the layer.
    folded: u32,
}

impl Shadow {
    /// No additions yet. `spare` are the empty accumulators of an earlier shadow.
    pub(super) fn new(layer: &Groups, spare: Option<Accumulators>, shape: &GroupShape) -> Result<Shadow> {
        let bound = layer.keys.id_bound() as u32;
        let accumulators = spare.map_or_else(|| shape.accumulators(), Ok)?;
        Ok(Shadow {
            accumulators,
            bound,
            is_touched: vec![false; bound.div_ceil(1 << PIECE_BITS) as usize],
            folded: 0,
        })
    }

    /// Adds the rows whose keys the layer has. Returns the others.
    pub(super) fn add(&mut self, layer: &Groups, rows: &Rows, ids: &mut Vec<u32>) -> Result<Option<Rows>> {
        layer.keys.find(&rows.keys, &rows.hashes, ids);
        self.accumulators.resize(self.bound as usize);
        if !ids.contains(&NO_ID) {
            ids.iter().for_each(|id| self.is_touched[(id >> PIECE_BITS) as usize] = true);
            self.accumulators.update(ids, rows)?;
            return Ok(None);
        }
        let of = |is_known: bool| -> arrow_array::UInt32Array {
            (0u32..).zip(&*ids).filter(|(_, id)| (**id != NO_ID) == is_known).map(|(row, _)| row).collect()
        };
        let (known, new) = (of(true), of(false));
        ids.retain(|id| *id != NO_ID);
        ids.iter().for_each(|id| self.is_touched[(id >> PIECE_BITS) as usize] = true);
        self.accumulators.update(ids, &rows.take(&known)?)?;
        Ok(Some(rows.take(&new)?))
    }

    /// Adds some groups to their layer, which no checkpoint holds any more. `true` when all are added.
    pub(super) fn fold(&mut self, layer: &mut Groups) -> Result<bool> {
        while self.folded < self.bound && !self.is_touched[(self.folded >> PIECE_BITS) as usize] {
            self.folded = self.bound.min((self.folded | ((1 << PIECE_BITS) - 1)) + 1);
        }
        // A step ends with its piece: the next one may have no additions.
        let piece_end = (self.folded | ((1 << PIECE_BITS) - 1)) + 1;
        let end = self.bound.min(piece_end).min(self.folded.saturating_add(STEP));
        if self.folded < end {
            layer.fold(&mut self.accumulators, self.folded..end)?;
            self.folded = end;
        }
        Ok(self.folded == self.bound)
    }

    /// The additions as groups of their own, for a layer that a checkpoint still holds.
    pub(super) fn to_groups(&self, layer: &Groups, shape: &GroupShape) -> Result<Groups> {
        let mut groups = shape.groups()?;
        for ids in self.touched() {
            groups.merge_beside(&layer.keys, &self.accumulators, ids)?;
        }
        Ok(groups)
    }

    /// The additions as they go to disk, for a layer that a checkpoint still holds.
    pub(super) fn run_part<'a>(&'a self, layer: &'a Groups) -> RunPart<'a> {
        RunPart { keys: &layer.keys, accumulators: &self.accumulators, ids: self.touched().collect() }
    }

    /// The ids of the pieces with additions.
    fn touched(&self) -> impl Iterator<Item = Range<u32>> {
        let touched = (0u32..).zip(&self.is_touched).filter(|(_, is_touched)| **is_touched);
        touched.map(|(piece, _)| piece << PIECE_BITS..self.bound.min((piece + 1) << PIECE_BITS))
    }

    /// The accumulators, which are empty when everything was added to the layer.
    pub(super) fn into_spare(self) -> Accumulators {
        self.accumulators
    }

    /// Bytes in memory.
    pub(super) fn size_bytes(&self) -> usize {
        self.accumulators.size_bytes()
    }
}
