//! Indexes: objects that list many sections once, so that the manifests of a large job cost only what has
//! changed. The coordinator makes them with [`Manifest::pack`]; `store.rs` writes and reads them with their
//! manifest.
//!
//! A disk format: a state object with an empty section `probe`, and a section `index` that has one list of
//! `packed.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::manifest::{Manifest, ObjectRef, SectionRef};
use crate::state_object::{self, SectionHeader};
use crate::{CheckpointError, CheckpointStore, Result, StateObjectWriter, packed};

/// The manifest lists fewer sections itself, in at most about 400 kB.
const INDEX_SECTIONS_MIN: usize = 1 << 14;
/// Keeps an index at about 3 MB, far below the size of other objects.
const INDEX_SECTIONS_MAX: usize = 1 << 17;

const PROBE: &str = "probe";
const INDEX: &str = "index";

/// How a manifest of version 6 lists its sections.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Packing {
    /// The indexes that it refers to. Without any, it can be read on its own.
    pub indexes: Vec<SectionIndex>,
}

/// An object that lists sections; cheap to clone.
#[derive(Clone, PartialEq, Debug)]
pub struct SectionIndex {
    pub(crate) object: ObjectRef,
    pub(crate) sections: Arc<[SectionRef]>,
}

impl SectionIndex {
    fn new(path: &str, sections: Arc<[SectionRef]>) -> Self {
        let (_, mut own) = writer(&packed::encode_list(&sections)).finish(path);
        SectionIndex { object: own.swap_remove(0).object, sections }
    }

    /// Reads and verifies it.
    ///
    /// **Errors**: as [`CheckpointStore::get`]; `Malformed` when the object is no index.
    pub(crate) async fn read(store: &dyn CheckpointStore, object: ObjectRef) -> Result<Self> {
        let place = format!("{}/{}", store.url(), object.path);
        let bytes = store.get(&object).await?;
        match state_object::read_object(&bytes, &place)?.as_slice() {
            [_, (header, list)] if header.table == INDEX => {
                Ok(SectionIndex { object, sections: packed::decode_list(list, &place)?.into() })
            }
            _ => Err(CheckpointError::Malformed { place, reason: "it is no index of sections".to_owned() }),
        }
    }

    /// Stores it unless the store has it. So one that the store has lost, as to a lifecycle rule, comes back
    /// with the next manifest.
    ///
    /// **Errors**: as [`CheckpointStore::create`].
    pub(crate) async fn ensure_stored(&self, store: &dyn CheckpointStore) -> Result<()> {
        let path = &self.object.path;
        let (_, mut own) = writer(&[]).finish(path);
        let probe = SectionRef { object: self.object.clone(), ..own.swap_remove(0) };
        match store.get_section(&probe).await {
            Ok(_) => return Ok(()),
            Err(error @ CheckpointError::Unreachable { .. }) => return Err(error),
            Err(error) if error.is_damage() => store.delete(path).await?,
            // S3 denies the read of a missing object to those who may not list it.
            Err(_) => {}
        }
        store.create(path, self.bytes()).await
    }

    fn bytes(&self) -> Bytes {
        writer(&packed::encode_list(&self.sections)).finish(&self.object.path).0
    }
}

fn writer(list: &[u8]) -> StateObjectWriter {
    let mut writer = StateObjectWriter::new();
    for (table, payload) in [(PROBE, &list[..0]), (INDEX, list)] {
        let header =
            SectionHeader { table: table.to_owned(), rows: 0, first_key_group: 0, last_key_group: 0 };
        writer.append(header, payload).expect("the name is short");
    }
    writer
}

type SectionKey = (u128, u128, u64, u32);

/// Finds sections in some indexes.
pub(crate) struct IndexedSections<'a>(BTreeMap<SectionKey, (usize, &'a SectionRef)>);

impl<'a> IndexedSections<'a> {
    pub(crate) fn new(indexes: &'a [SectionIndex]) -> Self {
        let sections = indexes.iter().flat_map(|index| index.sections.iter());
        IndexedSections(sections.enumerate().map(|entry| (Self::key(entry.1), entry)).collect())
    }

    /// The number of a section, counted through all indexes.
    pub(crate) fn number_of(&self, section: &SectionRef) -> Option<usize> {
        let (number, found) = self.0.get(&Self::key(section))?;
        (*found == section).then_some(*number)
    }

    /// Objects of several subtasks may have the same bytes, so the key has a hash of the path. And each
    /// regrouped reference to a section needs its own entry.
    fn key(section: &SectionRef) -> SectionKey {
        let path_hash = xxhash_rust::xxh3::xxh3_128(section.object.path.as_bytes());
        (section.checksum, path_hash, section.offset, section.first_key_group)
    }
}

impl Manifest {
    /// Chooses version 6 for a checkpoint, with indexes for most of its sections. `new_path`
    /// names a new state object.
    ///
    /// `base` must be the newest completed checkpoint, which stays until this one completes. If the same
    /// attempt wrote it, those of its indexes are kept of which at least half is still needed.
    pub fn pack(&mut self, base: Option<&Manifest>, mut new_path: impl FnMut() -> String) {
        let writer_of = |manifest: &Manifest| (manifest.job, manifest.incarnation, manifest.attempt);
        let earlier = base.filter(|base| writer_of(base) == writer_of(self)).map(Manifest::indexes);
        let earlier = earlier.unwrap_or_default();
        // Rows in flight and output are gone with the next checkpoint.
        let tables = self.subtasks().flat_map(|subtask| &subtask.tables);
        let lasting = tables.flat_map(|table| &table.sections).filter(|section| !section.object.is_inline());
        let indexed = IndexedSections::new(earlier);
        let numbered = Vec::from_iter(lasting.map(|section| (indexed.number_of(section), section)));
        let mut is_needed = vec![false; earlier.iter().map(|index| index.sections.len()).sum()];
        numbered.iter().filter_map(|(number, _)| *number).for_each(|number| is_needed[number] = true);
        let mut indexes = Vec::new();
        let mut is_kept = Vec::new();
        for index in earlier {
            let own = &is_needed[is_kept.len()..][..index.sections.len()];
            let is_worth_keeping = 2 * own.iter().filter(|is_needed| **is_needed).count() >= own.len();
            is_kept.extend(std::iter::repeat_n(is_worth_keeping, own.len()));
            indexes.extend(is_worth_keeping.then(|| index.clone()));
        }
        let unlisted = numbered.iter().filter(|(number, _)| !number.is_some_and(|number| is_kept[number]));
        let mut unlisted = Vec::from_iter(unlisted.map(|(_, section)| *section));
        // Subtasks may share sections. A second entry would count as unneeded for ever.
        let mut seen = BTreeSet::new();
        unlisted.retain(|section| seen.insert(IndexedSections::key(section)));
        for sections in unlisted.chunks(INDEX_SECTIONS_MAX).filter(|all| all.len() >= INDEX_SECTIONS_MIN) {
            indexes.push(SectionIndex::new(&new_path(), sections.iter().copied().cloned().collect()));
        }
        self.packing = Some(Packing { indexes });
    }

    /// Makes its bytes readable without any other object.
    pub fn drop_indexes(&mut self) {
        if let Some(packing) = &mut self.packing {
            packing.indexes.clear();
        }
    }

    pub(crate) fn indexes(&self) -> &[SectionIndex] {
        self.packing.as_ref().map(|packing| packing.indexes.as_slice()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
