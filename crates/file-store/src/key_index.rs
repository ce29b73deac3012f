//! Finds the rows that upserts replace, by their positions in the files of a table (pure).
//!
//! Keys are looked up in the very version that a commit follows. The index of a file depends on nothing but
//! that file, which never changes. So no restore, other writer or compaction can make a cached one wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_row::RowConverter;
use arrow_schema::Schema;
use roaring::RoaringTreemap;
use uuid::Uuid;
use weir_connector_api::{BufferShare, MemoryBudget, Result};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::changes::row_converter;

/// A row of a file: 96 bits of the hash of its key, above 32 bits of its number. Among 10^9 keys, the chance
/// that two have the same hash is below 10^-11.
type Entry = u128;
const ROW_BITS: u32 = 32;

/// The keys of all rows of a file, sorted. A clone is cheap.
#[derive(Clone)]
pub struct FileKeys(Arc<Vec<Entry>>);

impl FileKeys {
    /// Counts deleted rows too.
    pub fn row_count(&self) -> u64 {
        self.0.len() as u64
    }

    fn bytes(&self) -> usize {
        size_of_val(self.0.as_slice())
    }
}

/// The keys of files. It takes at most a third of the worker's memory; files that do not fit are read again
/// for each commit.
pub struct KeyIndex {
    /// The id of the table and the columns that the entries are of.
    subject: (String, Schema),
    /// Secret, so that nobody can choose keys with one hash.
    seed: u64,
    files: BTreeMap<String, FileKeys>,
    bytes: usize,
    bytes_max: usize,
    memory: BufferShare,
}

impl KeyIndex {
    /// Counts what it holds in this budget.
    pub fn new(memory: &Arc<MemoryBudget>) -> KeyIndex {
        KeyIndex {
            subject: (String::new(), Schema::empty()),
            seed: Uuid::new_v4().as_u64_pair().1,
            files: BTreeMap::new(),
            bytes: 0,
            bytes_max: memory.limit() / 3,
            memory: memory.buffer(),
        }
    }

    /// Forgets all but these files, and those too if the id of the table or its key has changed.
    pub fn keep(&mut self, subject: (String, Schema), paths: &BTreeSet<&str>) {
        self.files.retain(|path, _| subject == self.subject && paths.contains(path.as_str()));
        self.subject = subject;
        self.bytes = self.files.values().map(FileKeys::bytes).sum();
        self.memory.set(self.bytes);
    }

    /// The columns of the key.
    pub fn key(&self) -> &Schema {
        &self.subject.1
    }

    /// The keys of a file, unless it has to be read.
    pub fn get(&self, path: &str) -> Option<FileKeys> {
        self.files.get(path).cloned()
    }

    /// Begins the keys of a file.
    pub fn hasher(&self) -> Result<KeyHasher> {
        Ok(KeyHasher { converter: row_converter(self.key())?, seed: self.seed, entries: Vec::new() })
    }

    /// Keeps the keys of a file, if they fit.
    pub fn insert(&mut self, path: &str, keys: &FileKeys) {
        if self.bytes + keys.bytes() <= self.bytes_max {
            self.files.insert(path.to_owned(), keys.clone());
            self.bytes += keys.bytes();
            self.memory.set(self.bytes);
        }
    }
}

/// The keys of a file while it is read.
pub struct KeyHasher {
    converter: RowConverter,
    seed: u64,
    entries: Vec<Entry>,
}

impl KeyHasher {
    /// Takes the key columns of the next rows, deleted or not.
    pub fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        for (row, key) in (self.entries.len() as u64..).zip(&self.converter.convert_columns(rows.columns())?)
        {
            self.entries.push(xxh3_128_with_seed(key.data(), self.seed) << ROW_BITS | Entry::from(row));
        }
        Ok(())
    }

    /// `None` if the file has too many rows.
    pub fn finish(mut self) -> Option<FileKeys> {
        self.entries.sort_unstable();
        self.entries.shrink_to_fit();
        Some(FileKeys(Arc::new(self.entries))).filter(|keys| keys.row_count() >> ROW_BITS == 0)
    }
}

/// The keys that a commit writes or deletes. A *flush* is files that were written at once, with no key twice.
/// They are added from the newest back, and each loses the rows whose keys have changed after it.
pub struct ChangedKeys {
    entries: Vec<Entry>,
    /// So many are of flushes that have ended, and sorted.
    ended_count: usize,
    memory: BufferShare,
}

impl ChangedKeys {
    /// Counts what it holds in this budget.
    pub fn new(memory: &Arc<MemoryBudget>) -> ChangedKeys {
        ChangedKeys { entries: Vec::new(), ended_count: 0, memory: memory.buffer() }
    }

    /// Adds a file of the present flush.
    pub fn add(&mut self, keys: &FileKeys) {
        self.entries.extend_from_slice(&keys.0);
    }

    /// Goes on to an older flush, or to the files of the table.
    pub fn end_flush(&mut self) {
        self.entries.sort();
        self.entries.dedup_by_key(|entry| *entry >> ROW_BITS);
        self.ended_count = self.entries.len();
        self.memory.set(size_of_val(self.entries.as_slice()));
    }

    /// The rows of a file that the ended flushes replace.
    pub fn rows_in(&self, keys: &FileKeys) -> RoaringTreemap {
        rows_with(&keys.0, &self.entries[..self.ended_count])
    }
}

/// The rows of a file that have one of the `changed` keys. Both lists are sorted, and each skips ahead to
/// the other.
fn rows_with(mut file: &[Entry], mut changed: &[Entry]) -> RoaringTreemap {
    fn from(entries: &[Entry], hash: Entry) -> &[Entry] {
        let mut reach = 1;
        while reach < entries.len() && entries[reach] >> ROW_BITS < hash {
            reach *= 2;
        }
        &entries[entries[..reach.min(entries.len())].partition_point(|entry| entry >> ROW_BITS < hash)..]
    }
    let mut rows = Vec::new();
    while let (Some(row), Some(key)) = (file.first(), changed.first()) {
        match (row >> ROW_BITS).cmp(&(key >> ROW_BITS)) {
            std::cmp::Ordering::Less => file = from(file, key >> ROW_BITS),
            std::cmp::Ordering::Greater => changed = from(changed, row >> ROW_BITS),
            std::cmp::Ordering::Equal => {
                rows.push(u64::from(*row as u32));
                file = &file[1..];
            }
        }
    }
    rows.sort_unstable();
    rows.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn skipping_finds_every_row_of_a_changed_key(
            file in vec(0u128..60, 0..80),
            keys in vec(0u128..60, 0..30),
        ) {
            let sorted = |hashes: &[u128]| {
                let entries = hashes.iter().zip(0..).map(|(hash, row)| hash << ROW_BITS | row);
                Vec::from_iter(BTreeSet::from_iter(entries))
            };
            let expected = (0..file.len() as u64).filter(|row| keys.contains(&file[*row as usize]));
            prop_assert_eq!(rows_with(&sorted(&file), &sorted(&keys)), expected.collect::<RoaringTreemap>());
        }
    }
}
