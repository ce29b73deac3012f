//! Writes and reads the native form of one table as a worker does, for the tests of this crate.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::layout::{Layout, RestoredTables, StateRows};
use crate::state_table::FreezeError;
use crate::{Offer, StateStores, StateTable};

pub(crate) const ALL_GROUPS: KeyGroupRange = KeyGroupRange { start: 0, end: KEY_GROUP_COUNT_MAX };

/// A checkpoint of one subtask.
#[derive(Clone, Default)]
pub(crate) struct Stored {
    rows: Vec<RecordBatch>,
    layers: Vec<RecordBatch>,
    pub(crate) files: Vec<RecordBatch>,
    numbered: BTreeMap<(String, u64), Vec<RecordBatch>>,
    /// The files that the checkpoint before did not have.
    pub(crate) uploaded: BTreeSet<String>,
}

impl Stored {
    /// The next checkpoint. The pieces whose numbers this one has are not read.
    pub(crate) fn then(&self, table: FrozenTable) -> std::result::Result<Stored, FreezeError> {
        let mut next = Stored::default();
        for FrozenTable { name, pieces, .. } in table.into_native(0) {
            for piece in pieces {
                let key = piece.number().map(|number| (name.clone(), number));
                let known = key.as_ref().and_then(|key| self.numbered.get(key));
                let rows = known.cloned().map_or_else(|| piece.batches(), Ok)?;
                if name.ends_with(FILES_SUFFIX) {
                    next.uploaded.extend(rows.iter().filter(|_| known.is_none()).map(file_name));
                    next.files.extend_from_slice(&rows);
                } else if name.ends_with(LAYERS_SUFFIX) {
                    next.layers.extend_from_slice(&rows);
                } else {
                    next.rows.extend_from_slice(&rows);
                }
                assert!(key.and_then(|key| next.numbered.insert(key, rows)).is_none(), "a number came twice");
            }
        }
        Ok(next)
    }

    /// What the first checkpoint after a restore may build on, if its generation was taken whole.
    pub(crate) fn only_files(&self) -> Stored {
        let mut numbered = self.numbered.clone();
        numbered.retain(|(name, _), _| name.ends_with(FILES_SUFFIX));
        Stored { numbered, ..Stored::default() }
    }

    /// The same with the rows of the layers of `restored`, which its table has taken.
    pub(crate) fn with_rows_of(mut self, restored: &Stored) -> Stored {
        let rows = restored.numbered.clone().into_iter().filter(|((name, _), _)| !is_file_table(name));
        self.numbered.extend(rows);
        self
    }

    /// How many rows it has in pieces of layers that `base` has not.
    pub(crate) fn new_row_count(&self, base: &Stored) -> usize {
        let new = self.numbered.iter().filter(|(key, _)| !base.numbered.contains_key(*key));
        let rows = new.filter(|((name, _), _)| !is_file_table(name)).flat_map(|(_, rows)| rows);
        rows.map(RecordBatch::num_rows).sum()
    }

    fn incoming_layers(&self) -> IncomingLayers {
        let mut layers = IncomingLayers::default();
        self.layers.iter().for_each(|rows| layers.add(rows).expect("they are in order"));
        layers
    }

    /// The rows that were in memory, for a subtask with the same key groups and plan.
    pub(crate) fn offered_rows(&self, key_groups: KeyGroupRange) -> Vec<(RecordBatch, Option<LayerRows>)> {
        let live = self.incoming_layers().finish_for(key_groups, 0);
        self.rows.iter().map(|rows| live.offer(rows.clone()).expect("their layer is listed")).collect()
    }

    /// The rows that were in memory.
    pub(crate) fn live_rows(&self) -> Vec<RecordBatch> {
        let live = self.incoming_layers().finish();
        self.rows.iter().map(|rows| live.of(rows.clone()).expect("their layer is listed")).collect()
    }

    /// Puts its files into a store.
    pub(crate) fn download(&self, stores: &StateStores, wanted: KeyGroupRange) -> Result<Option<Generation>> {
        let mut files = IncomingFiles::new(stores.clone(), wanted);
        self.files.iter().try_for_each(|rows| files.add(rows))?;
        Ok(files.finish()?.pop())
    }
}

/// The file that a batch of a file table is a part of.
pub(crate) fn file_name(rows: &RecordBatch) -> String {
    rows.column(3).as_string::<i32>().value(0).to_owned()
}

/// A generation as an operator gets it.
pub(crate) fn offer(layout: &Layout, generation: &Generation) -> StateRows {
    let offered = Some(Offer::Generation(generation.clone()));
    let table = StateTable { offered, ..layout.table(Vec::new()) };
    RestoredTables::new(vec![table]).take(layout).expect("it fits").remove(0)
}

/// Without the ids of a newer layer, the rows that it has deleted would come back.
#[test]
fn rows_of_a_layer_need_the_ids_of_all_newer_ones() {
    let file = |name: &str, bytes: Vec<u8>| chunk_rows(ALL_GROUPS, None, (name, 0), bytes).expect("a file");
    let list = file("layers", [9u64.to_le_bytes(), 4u64.to_le_bytes()].concat());
    let column: ArrayRef = Arc::new(UInt32Array::from(vec![10, 11, 12]));
    let rows = RecordBatch::try_from_iter([("v", column)]).expect("one column");
    let mut rows = with_ids(rows, vec![0, 1, 2]).expect("an id for each");
    rows.schema_metadata_mut().insert("layer".to_owned(), "4".to_owned());
    let live = |files: &[&RecordBatch]| {
        let mut layers = IncomingLayers::default();
        files.iter().for_each(|file| layers.add(file).expect("they are in order"));
        let live = layers.finish().of(rows.clone()).ok();
        live.map(|rows| rows.column(0).as_primitive::<UInt32Type>().values().to_vec())
    };
    assert_eq!(live(&[&file("9", vec![1]), &list]), Some(vec![10, 12]));
    assert_eq!([live(&[&list]), live(&[])], [None, None]);
}

#[test]
fn regrouped_files_change_their_owner_and_other_rows_are_dropped() {
    let groups = KeyGroupRange { start: 2, end: 4 };
    let file = |groups| chunk_rows(groups, Some(7), ("1.sst", 0), vec![9; 120]).expect("a file");
    assert_eq!(regrouped(&file(ALL_GROUPS), groups).expect("it is keyed"), file(groups));
    assert_eq!(
        renumbered(piece_number(KeyGroupRange { start: 5, end: 9 }, 7), groups),
        piece_number(groups, 7)
    );
    let rows = |groups: Vec<u32>| {
        let column: ArrayRef = Arc::new(UInt32Array::from(groups));
        RecordBatch::try_from_iter([(KEY_GROUP_COLUMN, column)]).expect("one column")
    };
    assert_eq!(regrouped(&rows(vec![4, 3, 1, 2]), groups).expect("they are keyed"), rows(vec![3, 2]));
}
