//! Writes and reads the native form of checkpoints as a worker does. Part of the check of restores.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use weir_core::key_group::KEY_GROUP_COUNT_MAX;
use weir_core::{EventTime, KeyGroupRange};
use weir_state::native::{FILES_SUFFIX, IncomingFiles, IncomingLayers, LAYERS_SUFFIX, is_file_table};
use weir_state::{FrozenTable, Generation, Offer, StateScope, StateStores, StateTable};

use super::{print_sorted, print_table, restore_calls};
use crate::script::Runner;

pub(super) const ALL_GROUPS: KeyGroupRange = KeyGroupRange { start: 0, end: KEY_GROUP_COUNT_MAX };

/// Writes the checkpoints of one subtask. It does not read the pieces whose numbers its last one has.
#[derive(Clone, Default)]
pub(super) struct NativeWriter {
    written: BTreeMap<(String, u64), Vec<RecordBatch>>,
}

impl NativeWriter {
    pub(super) fn write(&mut self, frozen: Vec<FrozenTable>) -> Vec<StateTable> {
        let (mut base, mut stored) = (std::mem::take(&mut self.written), Vec::new());
        for table in frozen.into_iter().flat_map(|table| table.into_native(0)) {
            let mut batches = Vec::new();
            for piece in table.pieces {
                let key = piece.number().map(|number| (table.name.clone(), number));
                let known = key.as_ref().and_then(|key| base.remove(key));
                let rows = known.unwrap_or_else(|| piece.batches().expect("frozen state can be read"));
                batches.extend_from_slice(&rows);
                let earlier = key.and_then(|key| self.written.insert(key, rows));
                assert!(earlier.is_none(), "two pieces of table '{}' have one number", table.name);
            }
            stored.push(StateTable::new(table.name, table.version, table.scope, batches));
        }
        stored
    }

    /// Writes a checkpoint, which must have the rows of a savepoint of the same moment.
    pub(super) fn check(&mut self, runner: &mut Runner) {
        let stored = self.write(runner.operator().freeze().expect("freeze succeeds"));
        let read = Incoming::new(&stored, ALL_GROUPS, &StateStores::in_memory());
        let on_disk = read.declined_rows();
        for plain in runner.operator().freeze().expect("freeze succeeds") {
            let name = plain.name.clone();
            let tables = read.rows.iter().chain(&on_disk).filter(|table| table.name == name);
            assert_eq!(
                print_sorted(tables.flat_map(|table| &table.batches)),
                print_table(plain),
                "table '{name}' differs in checkpoint and savepoint; was each key named before it changed?"
            );
        }
    }

    /// The writer after a restore at the same parallelism. It knows the files and layers that were taken.
    pub(super) fn after(&self, restored: &Incoming) -> NativeWriter {
        let whole = restored.generations.iter().filter(|(_, generation)| generation.is_taken_whole());
        let files = whole.map(|(table, _)| format!("{}{FILES_SUFFIX}", table.name));
        let layers = restored.layers.iter().filter(|rows| rows.offered.as_ref().is_some_and(Offer::is_taken));
        let names: Vec<String> = files.chain(layers.map(|rows| rows.name.clone())).collect();
        let mut written = self.written.clone();
        written.retain(|(name, _), _| names.contains(name));
        NativeWriter { written }
    }
}

/// A checkpoint of either form, as one new subtask reads it.
pub(super) struct Incoming {
    owned: KeyGroupRange,
    /// Those of all key groups, without what newer layers have replaced.
    rows: Vec<StateTable>,
    /// Each with its table, which has no rows.
    generations: Vec<(StateTable, Generation)>,
    /// Further rows, batch by batch, with the offer of their layer.
    layers: Vec<StateTable>,
}

impl Incoming {
    /// `stored` has the tables of all old subtasks.
    pub(super) fn new(stored: &[StateTable], owned: KeyGroupRange, stores: &StateStores) -> Self {
        let mut read = Incoming { owned, rows: Vec::new(), generations: Vec::new(), layers: Vec::new() };
        let tables = stored.iter().filter(|table| !is_file_table(&table.name));
        for (name, table) in BTreeMap::from_iter(tables.map(|table| (table.name.as_str(), table))) {
            let batches = |suffix: &'static str| {
                let parts = stored.iter().filter(move |part| part.name.strip_prefix(name) == Some(suffix));
                parts.flat_map(|part| &part.batches)
            };
            let of = |batches| StateTable::new(name, table.version, table.scope, batches);
            let mut layers = IncomingLayers::default();
            let mut files = IncomingFiles::new(stores.clone(), owned);
            batches(LAYERS_SUFFIX).for_each(|rows| layers.add(rows).expect("the layers are in order"));
            batches(FILES_SUFFIX).for_each(|rows| files.add(rows).expect("the files are in order"));
            let (live, generations) = (layers.finish(), files.finish().expect("the files are whole"));
            let rows = batches("").map(|rows| live.of(rows.clone()).expect("their layer is listed"));
            read.rows.push(of(rows.collect()));
            read.generations.extend(generations.into_iter().map(|generation| (of(Vec::new()), generation)));
        }
        read
    }

    /// Gives the rows of layers as a worker does, so that tables go on with them. `own` has the tables of the
    /// old subtask with the same key groups.
    pub(super) fn offer_layers(&mut self, own: &[StateTable]) {
        for list in own {
            let Some(name) = list.name.strip_suffix(LAYERS_SUFFIX) else { continue };
            let mut layers = IncomingLayers::default();
            list.batches.iter().for_each(|rows| layers.add(rows).expect("the layers are in order"));
            let live = layers.finish_for(self.owned, 0);
            self.rows.iter_mut().filter(|table| table.name == name).for_each(|table| table.batches.clear());
            for rows in own.iter().filter(|table| table.name == name).flat_map(|table| &table.batches) {
                let (rows, layer) = live.offer(rows.clone()).expect("their layer is listed");
                let table = StateTable::new(name, list.version, list.scope, vec![rows]);
                self.layers.push(StateTable { offered: layer.map(Offer::Layer), ..table });
            }
        }
    }

    fn declined_rows(&self) -> Vec<StateTable> {
        let with_rows = |(table, generation): &(StateTable, Generation)| {
            let rows = generation.rows(self.owned).map(|rows| rows.expect("the files can be read"));
            StateTable { batches: rows.collect(), ..table.clone() }
        };
        self.generations.iter().filter(|(_, generation)| !generation.is_taken()).map(with_rows).collect()
    }

    /// Offers the generations, after the shared tables. Returns the remaining calls of `restore`.
    pub(super) fn offer(&self, runner: &mut Runner, watermark: EventTime) -> Vec<Vec<StateTable>> {
        let mut calls = restore_calls(&self.rows, self.owned);
        calls.extend(self.layers.iter().map(|rows| vec![rows.clone()]));
        if self.generations.is_empty() {
            return calls;
        }
        let shared = calls[0].extract_if(.., |table| table.scope == StateScope::Shared).collect();
        runner.restore(shared, watermark).expect("restore succeeds");
        for (table, generation) in &self.generations {
            let offer = StateTable { offered: Some(Offer::Generation(generation.clone())), ..table.clone() };
            runner.restore(vec![offer], watermark).expect("restore succeeds");
        }
        // Older rows come before the newer ones in some restores, and after them in others.
        let at = if calls.len().is_multiple_of(2) { 0 } else { calls.len() };
        let declined = restore_calls(&self.declined_rows(), self.owned);
        calls.splice(at..at, declined.into_iter().filter(|tables| !tables.is_empty()));
        calls
    }
}

/// Restores `new` from a checkpoint of the only subtask, which must have spilled. Whether it has taken all
/// generations as they are; it gets the rows of the others.
pub fn restore_native(old: &mut Runner, new: &mut Runner, watermark: EventTime) -> bool {
    let read = Incoming::new(&NativeWriter::default().write(old.frozen()), ALL_GROUPS, &StateStores::tiny());
    assert!(!read.generations.is_empty(), "nothing was on disk");
    for tables in read.offer(new, watermark) {
        new.restore(tables, watermark).expect("restore succeeds");
    }
    read.generations.iter().all(|(_, generation)| generation.is_taken())
}
