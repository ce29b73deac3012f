//! The database of a keyed table in memory, for tests and the simulation. Like RocksDB it has immutable
//! files, and compacts them at moments that its user cannot foresee; here they follow from the contents.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use weir_core::key_hash::mix;

use super::StateStoreError;
use super::table::{CHUNK_BYTES, KeyRange, Put, TableFiles, TableStore, Visit, split_expiry};
use crate::{Result, StateError};

/// One of so many writes is followed by a compaction, on average.
const WRITES_PER_COMPACTION: u64 = 4;
const EXTENSION: &str = ".rows";

/// What the tables of one store share.
#[derive(Debug, Default)]
pub(super) struct MemoryDisk {
    pub(super) bytes: AtomicU64,
    pub(super) is_full: AtomicBool,
}

impl MemoryDisk {
    pub(super) fn check_room(&self) -> super::Result<()> {
        if !self.is_full.load(Relaxed) {
            return Ok(());
        }
        let reason = "No space left on device".to_owned();
        Err(StateStoreError { place: "memory".to_owned(), doing: "write", reason })
    }
}

/// Files by number. Each has keys and values in turn, each after its length. The value of an empty key is a
/// range that was cut, as one such entry.
#[derive(Clone)]
pub(super) struct MemoryFiles {
    files: BTreeMap<u64, Arc<Vec<u8>>>,
    disk: Arc<MemoryDisk>,
}

struct MemoryTable(Mutex<Contents>);

struct Contents {
    files: MemoryFiles,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    horizon: i64,
}

fn number_of(name: &str) -> Result<u64> {
    let number = name.strip_suffix(EXTENSION).and_then(|number| number.parse().ok());
    number.ok_or_else(|| StateError::incompatible(format!("a store in memory cannot read '{name}'")))
}

fn write_entry(file: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for bytes in [key, value] {
        file.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        file.extend_from_slice(bytes);
    }
}

fn read_entries(mut file: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let mut next = move || {
        let (length, rest) = file.split_first_chunk()?;
        file = rest;
        file.split_off(..u32::from_le_bytes(*length) as usize).map(<[u8]>::to_vec)
    };
    std::iter::from_fn(move || Some((next()?, next()?)))
}

fn apply(file: &[u8], entries: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
    for (key, value) in read_entries(file) {
        if key.is_empty() {
            for (start, end) in read_entries(&value) {
                entries.retain(|key, _| *key < start || *key >= end);
            }
        } else {
            entries.insert(key, value);
        }
    }
}

impl MemoryFiles {
    pub(super) fn new(disk: &Arc<MemoryDisk>) -> Self {
        MemoryFiles { files: BTreeMap::new(), disk: Arc::clone(disk) }
    }

    fn next_number(&self) -> u64 {
        self.files.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    fn size_bytes(&self) -> u64 {
        self.files.values().map(|file| file.len() as u64).sum()
    }
}

impl TableFiles for MemoryFiles {
    fn list(&self) -> Vec<(String, u64)> {
        self.files.iter().map(|(number, file)| (format!("{number}{EXTENSION}"), file.len() as u64)).collect()
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<()> {
        self.disk.check_room()?;
        Arc::make_mut(self.files.entry(number_of(name)?).or_default()).extend_from_slice(bytes);
        Ok(())
    }

    fn chunk(&self, name: &str, index: usize) -> Result<Vec<u8>> {
        let file = self.files.get(&number_of(name)?).ok_or(StateError::Lost)?;
        Ok(file.chunks(CHUNK_BYTES).nth(index).unwrap_or_default().to_vec())
    }

    fn open(&self) -> Result<Arc<dyn TableStore>> {
        self.disk.check_room()?;
        self.read()
    }

    fn read(&self) -> Result<Arc<dyn TableStore>> {
        let mut entries = BTreeMap::new();
        self.files.values().for_each(|file| apply(file, &mut entries));
        self.disk.bytes.fetch_add(self.size_bytes(), Relaxed);
        Ok(Arc::new(MemoryTable(Mutex::new(Contents { files: self.clone(), entries, horizon: i64::MIN }))))
    }
}

impl Drop for Contents {
    fn drop(&mut self) {
        self.files.disk.bytes.fetch_sub(self.files.size_bytes(), Relaxed);
    }
}

impl TableStore for MemoryTable {
    fn ingest(&self, deleted: &[KeyRange], fill: &mut dyn FnMut(&mut Put<'_>) -> Result<()>) -> Result<()> {
        let mut file = Vec::new();
        fill(&mut |key, value| {
            write_entry(&mut file, key, value);
            Ok(())
        })?;
        let mut contents = self.0.lock();
        let Contents { files, entries, horizon } = &mut *contents;
        files.disk.check_room()?;
        deleted.iter().for_each(|range| entries.retain(|key, _| !range.contains(key)));
        entries.extend(read_entries(&file));
        let number = files.next_number();
        if !deleted.is_empty() || mix(number + file.len() as u64).is_multiple_of(WRITES_PER_COMPACTION) {
            entries.retain(|_, value| split_expiry(value).0 >= *horizon);
            files.disk.bytes.fetch_sub(files.size_bytes(), Relaxed);
            files.files.clear();
            file.clear();
            entries.iter().for_each(|(key, value)| write_entry(&mut file, key, value));
        }
        files.disk.bytes.fetch_add(file.len() as u64, Relaxed);
        files.files.insert(number, Arc::new(file));
        Ok(())
    }

    fn cut(&self, ranges: &[KeyRange]) -> Result<()> {
        let mut bounds = Vec::new();
        ranges.iter().for_each(|range| write_entry(&mut bounds, &range.start, &range.end));
        let mut file = Vec::new();
        write_entry(&mut file, &[], &bounds);
        let mut contents = self.0.lock();
        let Contents { files, entries, .. } = &mut *contents;
        files.disk.check_room()?;
        apply(&file, entries);
        files.disk.bytes.fetch_add(file.len() as u64, Relaxed);
        files.files.insert(files.next_number(), Arc::new(file));
        Ok(())
    }

    fn get(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<()> {
        let contents = self.0.lock();
        let values = keys.iter().enumerate().filter_map(|(at, key)| Some((at, contents.entries.get(*key)?)));
        values.for_each(|(at, value)| found(at, value));
        Ok(())
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<()> {
        if !range.is_empty() {
            self.0.lock().entries.range(range.clone()).all(|(key, value)| visit(key, value));
        }
        Ok(())
    }

    fn expire(&self, horizon: i64) {
        self.0.lock().horizon = horizon;
    }

    fn link(&self) -> Result<Box<dyn TableFiles>> {
        Ok(Box::new(self.0.lock().files.clone()))
    }
}
