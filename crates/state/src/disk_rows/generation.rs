//! The files of a table's database after a spill: a *generation*. A barrier names the newest, and needs no
//! disk for that. A checkpoint holds its files, and a savepoint its rows.
//!
//! Beside the files of the database and the filters, a checkpoint has `schema.arrow` and `table.json`
//! ([`Description`]). All are a disk format.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};
use weir_core::KeyGroupRange;

use super::filter::{self, FilterFacts, KeyFilters};
use super::format::{RowFormat, read_front, rows_of};
use crate::native::{Chunk, chunk_rows, incomplete, piece_number};
use crate::state_table::FrozenBatches;
use crate::store::table::{CHUNK_BYTES, TableFiles};
use crate::{FrozenPiece, Result, StateError, StateStores, StepSizes, rows_codec};

const DESCRIPTION: &str = "table.json";
const SCHEMA: &str = "schema.arrow";

/// The first damage that anybody has found in the files of a table. Its task must then restore a checkpoint.
#[derive(Clone, Default)]
pub(super) struct Damage(Arc<OnceLock<(String, String)>>);

impl Damage {
    /// Passes a result on, and remembers it if it is damage.
    pub(super) fn note<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(StateError::Damaged { place, reason }) = &result {
            self.0.get_or_init(|| (place.clone(), reason.clone()));
        }
        result
    }

    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        self.0.get().cloned().map_or(Ok(()), |(place, reason)| Err(StateError::Damaged { place, reason }))
    }
}

/// A file, and the counter of the piece that has its first chunk.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NumberedFile {
    length: u64,
    first_piece: u64,
}

impl NumberedFile {
    fn chunk_count(&self) -> usize {
        (self.length as usize).div_ceil(CHUNK_BYTES).max(1)
    }
}

/// What stays the same from one spill to the next.
pub(super) struct Linked {
    pub(super) files: Box<dyn TableFiles>,
    pub(super) filters: KeyFilters,
    pub(super) numbered: BTreeMap<String, NumberedFile>,
    pub(super) format: Arc<RowFormat>,
    pub(super) key_groups: KeyGroupRange,
    pub(super) sizes: StepSizes,
    pub(super) damage: Damage,
}

impl Linked {
    /// Numbers the pieces of its files. Those that `before` has too keep their numbers, and so are not
    /// uploaded again.
    pub(super) fn number(&mut self, before: Option<&Linked>, next_piece: &mut u64) {
        for (name, length) in self.files.list().into_iter().chain(self.filters.list()) {
            let known = before.filter(|_| name.contains('.')).and_then(|before| before.numbered.get(&name));
            let file = known.copied().unwrap_or_else(|| {
                let file = NumberedFile { length, first_piece: *next_piece };
                *next_piece += file.chunk_count() as u64;
                file
            });
            self.numbered.insert(name, file);
        }
    }

    /// A counter above those of its pieces.
    pub(super) fn next_piece(&self) -> u64 {
        self.numbered.values().map(|file| file.first_piece + file.chunk_count() as u64).max().unwrap_or(0)
    }

    fn chunk(&self, name: &str, index: usize) -> Result<Vec<u8>> {
        self.filters.chunk(name, index).map_or_else(|| self.damage.note(self.files.chunk(name, index)), Ok)
    }
}

/// What only the barrier knows.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AtBarrier {
    /// Rows that expire before this time are gone.
    pub(super) horizon: i64,
    /// See [`crate::KeyedColumns::newest_version`].
    pub(super) newest_version: Option<i64>,
    /// See [`Generation::plan`].
    pub(super) plan: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    barrier: AtBarrier,
    key_count: usize,
    key_group_count: u32,
    files: BTreeMap<String, NumberedFile>,
    filters: Vec<FilterFacts>,
}

/// What one subtask had on disk of one table at a barrier. Its files stay as long as a clone of it.
#[derive(Clone)]
pub struct Generation {
    pub(super) linked: Arc<Linked>,
    pub(super) barrier: AtBarrier,
    /// The key groups of the table that has taken it.
    pub(super) taken: Arc<OnceLock<KeyGroupRange>>,
}

impl std::fmt::Debug for Generation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Generation").field("files", &self.linked.numbered).finish_non_exhaustive()
    }
}

impl Generation {
    /// Those of the subtask that wrote it.
    pub fn key_groups(&self) -> KeyGroupRange {
        self.linked.key_groups
    }

    /// That of its rows.
    pub fn schema(&self) -> &SchemaRef {
        &self.linked.format.schema
    }

    /// How many columns after the key group are the key.
    pub fn key_count(&self) -> usize {
        self.linked.format.key_count
    }

    /// What its writer passed to [`crate::FrozenTable::into_native`]. Expiries, timers and packed rows follow
    /// from the settings of the operator, so it must not be offered to one with another plan.
    pub fn plan(&self) -> u64 {
        self.barrier.plan
    }

    /// The same with a plan, for an offer of its own: nobody has taken the result.
    #[must_use]
    pub fn of_plan(&self, plan: u64) -> Generation {
        let barrier = AtBarrier { plan, ..self.barrier };
        Generation { linked: Arc::clone(&self.linked), barrier, taken: Arc::default() }
    }

    /// Whether a table has its rows now, as far as they are in that table's key groups.
    pub fn is_taken(&self) -> bool {
        self.taken.get().is_some()
    }

    /// The key groups of that table. Those of its files that the table keeps are the same pieces there, with
    /// [other numbers](crate::native::renumbered).
    pub fn taken_for(&self) -> Option<KeyGroupRange> {
        self.taken.get().copied()
    }

    /// Whether that table has the same key groups. Its pieces then keep their numbers.
    pub fn is_taken_whole(&self) -> bool {
        self.taken.get() == Some(&self.key_groups())
    }

    /// Whether damage was found in files that it may share.
    pub fn is_damaged(&self) -> bool {
        self.linked.damage.check().is_err()
    }

    /// Its rows in some key groups, without deleted and expired ones: one per key, by key group and key. A
    /// row of the same key that was in memory is newer. Batches may be empty.
    pub fn rows(&self, key_groups: KeyGroupRange) -> FrozenBatches {
        let (linked, horizon) = (Arc::clone(&self.linked), self.barrier.horizon);
        let (mut range, mut store) = (rows_of(key_groups), None);
        Box::new(std::iter::from_fn(move || {
            if range.is_empty() {
                return None;
            }
            let mut read = || {
                let opened = store.take().map_or_else(|| linked.files.read(), Ok)?;
                let step = (linked.sizes.copied_at_once, linked.sizes.copied_bytes_at_once);
                linked.format.batch(&read_front(&**store.insert(opened), &mut range, horizon, step)?)
            };
            let rows = linked.damage.note(read());
            Some(rows.inspect_err(|_| range.end.clear()).map_err(Into::into))
        }))
    }

    /// Its files as pieces of a checkpoint.
    pub(crate) fn pieces(&self) -> Vec<FrozenPiece> {
        let (mut pieces, groups) = (Vec::new(), self.key_groups());
        for (name, file) in &self.linked.numbered {
            for index in 0..file.chunk_count() {
                let (linked, name) = (Arc::clone(&self.linked), name.clone());
                let number = piece_number(groups, file.first_piece + index as u64);
                let rows = move || {
                    let place = (name.as_str(), (index * CHUNK_BYTES) as u64);
                    Ok(vec![chunk_rows(groups, Some(number), place, linked.chunk(&name, index)?)?])
                };
                pieces.push(FrozenPiece::Numbered(number, Arc::new(rows)));
            }
        }
        let generation = self.clone();
        pieces.push(FrozenPiece::Later(Arc::new(move || Ok(generation.description()?))));
        pieces
    }

    fn description(&self) -> Result<Vec<RecordBatch>> {
        let Linked { filters, numbered, format, key_groups, .. } = &*self.linked;
        let description = Description {
            barrier: self.barrier,
            key_count: format.key_count,
            key_group_count: format.key_group_count,
            files: numbered.clone(),
            filters: filters.facts(),
        };
        let schema = rows_codec::encode(&RecordBatch::new_empty(Arc::clone(&format.schema)))?;
        let description = serde_json::to_vec(&description).map_err(StateError::other)?;
        let files = [(SCHEMA, schema), (DESCRIPTION, description)].into_iter();
        files.map(|(name, bytes)| chunk_rows(*key_groups, None, (name, 0), bytes)).collect()
    }
}

/// A generation whose files are coming from a checkpoint.
pub(crate) struct IncomingGeneration {
    files: Box<dyn TableFiles>,
    /// The files that are not those of the database.
    others: BTreeMap<String, Vec<u8>>,
    lengths: BTreeMap<String, u64>,
    key_groups: KeyGroupRange,
}

impl IncomingGeneration {
    /// The name of the file with the schema.
    pub(crate) const SCHEMA: &str = SCHEMA;

    pub(crate) fn new(key_groups: KeyGroupRange, stores: &StateStores) -> Result<Self> {
        let (others, lengths) = (BTreeMap::new(), BTreeMap::new());
        Ok(IncomingGeneration { files: stores.table_files()?, others, lengths, key_groups })
    }

    /// A chunk that it has already is skipped, so that a caller can try again when the disk was full.
    pub(crate) fn add(&mut self, Chunk { name, offset, bytes, .. }: Chunk<'_>) -> Result<()> {
        let length = self.lengths.entry(name.to_owned()).or_default();
        if offset != *length {
            return if offset < *length { Ok(()) } else { Err(incomplete(name)) };
        }
        if [SCHEMA, DESCRIPTION].contains(&name) || name.ends_with(filter::EXTENSION) {
            self.others.entry(name.to_owned()).or_default().extend_from_slice(bytes);
        } else {
            self.files.append(name, bytes)?;
        }
        *length += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn finish(self, stores: &StateStores) -> Result<Generation> {
        let IncomingGeneration { files, mut others, lengths, key_groups } = self;
        let mut take = |name: &str| others.remove(name).ok_or_else(|| incomplete(name));
        let description: Description =
            serde_json::from_slice(&take(DESCRIPTION)?).map_err(|_| incomplete(DESCRIPTION))?;
        let Description { barrier, key_count, key_group_count, files: numbered, filters: facts } =
            description;
        if let Some((name, _)) = numbered.iter().find(|(name, file)| lengths.get(*name) != Some(&file.length))
        {
            return Err(incomplete(name));
        }
        let format =
            RowFormat::new(rows_codec::decode(&take(SCHEMA)?)?.schema(), key_count, key_group_count)?;
        let mut filters = KeyFilters::default();
        for facts in facts {
            let name = facts.file_name();
            filters.add_file(facts, &take(&name)?, stores).ok_or_else(|| incomplete(&name))?;
        }
        let (sizes, damage) = (stores.sizes(), Damage::default());
        let linked = Arc::new(Linked { files, filters, numbered, format, key_groups, sizes, damage });
        Ok(Generation { linked, barrier, taken: Arc::default() })
    }
}
