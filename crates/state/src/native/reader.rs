//! Reads the native form of one table of one operator, as any number of its subtasks have written it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt32Type;
use arrow_array::{BooleanArray, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::filter::{filter, filter_record_batch};
use weir_core::KeyGroupRange;

use super::{
    ID_COLUMN, LAYER_KEY, LAYER_LIST, LAYER_PLAN, chunks, incomplete, layer_of, renumbered, without_ids,
};
use crate::disk_rows::IncomingGeneration;
use crate::id_set::IdSet;
use crate::layers::{LayerRows, RestoredLayers};
use crate::{Generation, Result, StateStores, rows_codec};

/// How many key groups two ranges share.
fn overlap(a: KeyGroupRange, b: KeyGroupRange) -> u32 {
    a.end.min(b.end).saturating_sub(a.start.max(b.start))
}

/// Puts the files of `TABLE~files` on the local disk.
pub struct IncomingFiles {
    stores: StateStores,
    wanted: KeyGroupRange,
    /// By their first key group.
    generations: BTreeMap<u32, IncomingGeneration>,
}

impl IncomingFiles {
    /// Takes the generations that have some of these key groups.
    pub fn new(stores: StateStores, wanted: KeyGroupRange) -> Self {
        IncomingFiles { stores, wanted, generations: BTreeMap::new() }
    }

    /// Adds the next rows. It waits for the disk.
    ///
    /// **Errors**: `Store`, after which the same rows may be given again; rows that are not the next.
    pub fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        for chunk in chunks(rows)?.filter(|chunk| overlap(chunk.key_groups, self.wanted) > 0) {
            let generation = match self.generations.entry(chunk.key_groups.start) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(IncomingGeneration::new(chunk.key_groups, &self.stores)?),
            };
            generation.add(chunk)?;
        }
        Ok(())
    }

    /// The schema of the last generation, without its other files. Give it the table's batches from the
    /// last to the first, with the same `bytes`, until it answers.
    pub fn schema_from_end(rows: &RecordBatch, bytes: &mut Vec<u8>) -> Result<Option<SchemaRef>> {
        let own: Vec<_> = chunks(rows)?.filter(|chunk| chunk.name == IncomingGeneration::SCHEMA).collect();
        for chunk in own.iter().rev() {
            *bytes = [chunk.bytes, bytes.as_slice()].concat();
            if chunk.offset == 0 {
                return Ok(Some(rows_codec::decode(bytes)?.schema()));
            }
        }
        Ok(None)
    }

    /// The generations, first the one with the most wanted key groups: a table takes only one as it is.
    ///
    /// **Errors**: a file that is missing or incomplete, by name.
    pub fn finish(self) -> Result<Vec<Generation>> {
        let finished = self.generations.into_values().map(|generation| generation.finish(&self.stores));
        let mut generations = finished.collect::<Result<Vec<_>>>()?;
        generations
            .sort_by_key(|generation| std::cmp::Reverse(overlap(generation.key_groups(), self.wanted)));
        Ok(generations)
    }
}

/// Collects the files of `TABLE~layers`.
#[derive(Default)]
pub struct IncomingLayers {
    /// By first key group and name.
    files: BTreeMap<(u32, String), Vec<u8>>,
    /// The key groups of each list of layers.
    lists: Vec<KeyGroupRange>,
}

impl IncomingLayers {
    /// Adds the next rows.
    ///
    /// **Errors**: rows that are not the next.
    pub fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        for chunk in chunks(rows)? {
            let file = self.files.entry((chunk.key_groups.start, chunk.name.to_owned())).or_default();
            if chunk.offset != file.len() as u64 {
                return Err(incomplete(chunk.name));
            }
            file.extend_from_slice(chunk.bytes);
            if chunk.name == LAYER_LIST && chunk.offset == 0 {
                self.lists.push(chunk.key_groups);
            }
        }
        Ok(())
    }

    /// The filter of the table's rows. A section may also list the layers of key groups whose ids were not
    /// read, so a missing file is an error only for the rows that need it.
    pub fn finish(self) -> LiveRows {
        let mut replaced = BTreeMap::new();
        for ((group, _), list) in self.files.iter().filter(|((_, name), _)| name == LAYER_LIST) {
            let mut newer = IdSet::default();
            for number in list.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number).to_string()) {
                replaced.insert(number.clone(), newer.clone());
                let ids = self.files.get(&(*group, number)).and_then(|file| IdSet::decode(file));
                let Some(ids) = ids else { break };
                newer.insert_set(&ids);
            }
        }
        LiveRows { replaced, offered: None }
    }

    /// The same for a subtask whose later checkpoints may name the sections that it reads. Its table is
    /// offered the layers if one subtask has written all of its key groups, under this plan. Those of several
    /// cannot be joined, because each has its own ids.
    pub fn finish_for(self, key_groups: KeyGroupRange, plan: u64) -> LiveRows {
        let offered = self.offered_to(key_groups, plan);
        LiveRows { offered, ..self.finish() }
    }

    fn offered_to(&self, own: KeyGroupRange, plan: u64) -> Option<OfferedLayers> {
        let written = self.lists.iter().find(|written| overlap(**written, own) == own.end - own.start)?;
        let file = |name: &str| self.files.get(&(written.start, name.to_owned()));
        if *file(LAYER_PLAN)? != plan.to_le_bytes() {
            return None;
        }
        let newest_first = file(LAYER_LIST)?.as_chunks::<8>().0;
        let numbers: Vec<u64> = newest_first.iter().rev().map(|number| u64::from_le_bytes(*number)).collect();
        let own_numbers = numbers.iter().map(|number| renumbered(*number, own)).collect();
        Some(OfferedLayers { numbers, layers: Arc::new(RestoredLayers::new(own_numbers, *written != own)) })
    }
}

/// Layers that a table may go on with.
struct OfferedLayers {
    /// As they were written, oldest first.
    numbers: Vec<u64>,
    layers: Arc<RestoredLayers>,
}

/// Makes plain rows of those of `TABLE`. The default is for a table without layers.
#[derive(Default)]
pub struct LiveRows {
    /// For each layer, the ids of all newer ones.
    replaced: BTreeMap<String, IdSet>,
    offered: Option<OfferedLayers>,
}

impl std::fmt::Debug for LiveRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.replaced.keys()).finish()
    }
}

impl LiveRows {
    /// Those of the rows that were in memory at the barrier. Rows of no layer pass as they are.
    ///
    /// **Errors**: rows of a layer that it does not know.
    pub fn of(&self, rows: RecordBatch) -> Result<RecordBatch> {
        if !rows.schema_ref().metadata().contains_key(LAYER_KEY) {
            return Ok(rows);
        }
        let (_, is_live) = self.live_ids(&rows)?;
        Ok(filter_record_batch(&without_ids(rows), &is_live)?)
    }

    /// As [`LiveRows::of`], with what [`crate::Offer::Layer`] needs if the table is offered its layers. It
    /// must be given each section once, without the rows of other key groups.
    ///
    /// **Errors**: as [`LiveRows::of`].
    pub fn offer(&self, rows: RecordBatch) -> Result<(RecordBatch, Option<LayerRows>)> {
        let place = self.offered.as_ref().zip(layer_of(&rows)).and_then(|(offered, layer)| {
            Some((&offered.layers, offered.numbers.iter().position(|number| *number == layer)?))
        });
        let Some((layers, place)) = place else { return Ok((self.of(rows)?, None)) };
        let (ids, is_live) = self.live_ids(&rows)?;
        let live = filter_record_batch(&without_ids(rows), &is_live)?;
        let live_ids = filter(&ids, &is_live)?.as_primitive::<UInt32Type>().clone();
        let is_replaced = !is_live.values();
        let replaced = is_replaced.set_indices().map(|row| ids.value(row));
        Ok((live.clone(), Some(layers.offer(place, (live, live_ids), replaced))))
    }

    /// Whether a table has taken the offer. It then gives the [numbers](LayerRows::number) to no other rows.
    pub fn is_taken(&self) -> bool {
        self.offered.as_ref().is_some_and(|offered| offered.layers.is_taken())
    }

    /// The ids of the rows of a layer, and whether each is live.
    fn live_ids(&self, rows: &RecordBatch) -> Result<(UInt32Array, BooleanArray)> {
        let replaced = rows.schema_ref().metadata().get(LAYER_KEY).and_then(|layer| self.replaced.get(layer));
        let ids = rows.column_by_name(ID_COLUMN).and_then(|ids| ids.as_primitive_opt::<UInt32Type>());
        let (replaced, ids) = replaced.zip(ids).ok_or_else(|| incomplete(LAYER_LIST))?;
        Ok((ids.clone(), BooleanArray::from_unary(ids, |id| !replaced.contains(id))))
    }
}
