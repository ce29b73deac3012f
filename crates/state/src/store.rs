//! The store for state that memory does not hold. Blocks lie in one database of the worker, which operators
//! use through [`StateSpace`]. Each keyed table has a database of its own ([`table`]). The store does not
//! know what the bytes mean.
//!
//! A store is scratch space of one process. Everything in it is in a checkpoint too, or comes again by
//! replay, and it is empty after a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::{CopiedBytes, MemoryBudget, StepSizes};

mod account;
mod memory_table;
#[cfg(feature = "rocksdb")]
pub mod rocks;
pub mod table;

pub use account::DiskAccount;
pub(crate) use account::DiskCharge;
use memory_table::{MemoryDisk, MemoryFiles};
use table::TableFiles;

/// The store cannot write or read: its disk is full, damaged or gone.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the state store in '{place}' cannot {doing}: {reason}; is its disk full or read-only?")]
pub struct StateStoreError {
    /// Directory of the store.
    pub place: String,
    /// What it was doing.
    pub doing: &'static str,
    /// The error of the store.
    pub reason: String,
}

const NO_ROCKSDB: &str = "this build has no RocksDB";

impl StateStoreError {
    /// Whether this build has no store at all, so that no further try can help.
    pub fn is_unsupported(&self) -> bool {
        self.reason == NO_ROCKSDB
    }
}

/// Result of the store.
pub type Result<T> = std::result::Result<T, StateStoreError>;

/// Entries of a store: keys with their values.
pub type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// Bytes by key, sorted by key. Tasks call it on their threads and may wait for the disk.
pub trait StateStore: Send + Sync {
    /// Writes entries, all or none. An entry replaces an older one with its key.
    fn put(&self, entries: &Entries) -> Result<()>;

    /// The values of some keys. Sorted keys are cheapest.
    ///
    /// **Shapes**: one answer per key.
    fn get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>>;

    /// The entries with keys from `from` to `to`, sorted, at most `count`. `to` is excluded.
    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Entries>;

    /// Deletes some keys.
    fn delete(&self, keys: &[Vec<u8>]) -> Result<()>;

    /// Deletes all keys from `from` to `to`. `to` is excluded. After an error they may still go later, though
    /// not after another write.
    fn delete_range(&self, from: &[u8], to: &[u8]) -> Result<()>;

    /// A place for the files of a keyed table, which has none yet.
    fn table_files(&self) -> Box<dyn TableFiles>;

    /// As [`StateStore::table_files`], with an option string of RocksDB. Other stores ignore that.
    fn tuned_table_files(&self, _options: &str) -> Result<Box<dyn TableFiles>> {
        Ok(self.table_files())
    }

    /// Bytes on disk or in memory, roughly, with all files.
    fn size_bytes(&self) -> u64;

    /// A numeric property of RocksDB over all databases, such as `rocksdb.estimate-num-keys`.
    fn property(&self, _name: &str) -> u64 {
        0
    }
}

/// A store in memory: for tests and the simulation.
#[derive(Debug, Default)]
pub struct MemoryStore {
    entries: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    disk: Arc<MemoryDisk>,
}

impl MemoryStore {
    /// While it is full, every write fails.
    pub fn set_full(&self, is_full: bool) {
        self.disk.is_full.store(is_full, Relaxed);
    }
}

impl StateStore for MemoryStore {
    fn put(&self, entries: &Entries) -> Result<()> {
        self.disk.check_room()?;
        self.entries.lock().extend(entries.iter().cloned());
        Ok(())
    }

    fn get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let entries = self.entries.lock();
        Ok(keys.iter().map(|key| entries.get(key).cloned()).collect())
    }

    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Entries> {
        if from >= to {
            return Ok(Entries::new());
        }
        let entries = self.entries.lock();
        let range = entries.range(from.to_vec()..to.to_vec()).take(count);
        Ok(range.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn delete(&self, keys: &[Vec<u8>]) -> Result<()> {
        let mut entries = self.entries.lock();
        keys.iter().for_each(|key| _ = entries.remove(key));
        Ok(())
    }

    fn delete_range(&self, from: &[u8], to: &[u8]) -> Result<()> {
        if from < to {
            self.entries.lock().retain(|key, _| key.as_slice() < from || key.as_slice() >= to);
        }
        Ok(())
    }

    fn table_files(&self) -> Box<dyn TableFiles> {
        Box::new(MemoryFiles::new(&self.disk))
    }

    fn size_bytes(&self) -> u64 {
        let entries = self.entries.lock();
        self.disk.bytes.load(Relaxed)
            + entries.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>()
    }
}

/// Opens the store when it is first used. Most jobs never use it.
type Open = Box<dyn Fn() -> Result<Arc<dyn StateStore>> + Send + Sync>;

/// The store of a worker. Cheap to clone.
#[derive(Clone)]
pub struct StateStores {
    inner: Arc<Inner>,
    table_options: Arc<str>,
    budget: Option<Arc<MemoryBudget>>,
    free_disk: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    account: DiskAccount,
}

struct Inner {
    open: Open,
    opened: Mutex<Option<Arc<dyn StateStore>>>,
    next_space: AtomicU64,
    sizes: StepSizes,
    copied_bytes: CopiedBytes,
    filter_bytes: Arc<AtomicUsize>,
}

impl std::fmt::Debug for StateStores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateStores").field("is_open", &self.inner.opened.lock().is_some()).finish()
    }
}

impl StateStores {
    /// A store that `open` opens.
    pub fn new(open: impl Fn() -> Result<Arc<dyn StateStore>> + Send + Sync + 'static) -> Self {
        StateStores::of_sizes(open, StepSizes::USUAL)
    }

    /// As [`StateStores::new`], with steps of these sizes.
    pub fn of_sizes(
        open: impl Fn() -> Result<Arc<dyn StateStore>> + Send + Sync + 'static,
        sizes: StepSizes,
    ) -> Self {
        let inner = Inner {
            open: Box::new(open),
            opened: Mutex::default(),
            next_space: AtomicU64::new(0),
            sizes,
            copied_bytes: CopiedBytes::default(),
            filter_bytes: Arc::default(),
        };
        StateStores {
            inner: Arc::new(inner),
            table_options: Arc::default(),
            budget: None,
            free_disk: None,
            account: DiskAccount::default(),
        }
    }

    /// The same store for a job whose keyed tables have this option string of RocksDB, on top of the
    /// defaults.
    #[must_use]
    pub fn tuned(self, options: &str) -> Self {
        StateStores { table_options: options.into(), ..self }
    }

    /// The same store, for operators that spill within an input when this budget is used up.
    #[must_use]
    pub fn with_budget(self, budget: Arc<MemoryBudget>) -> Self {
        StateStores { budget: Some(budget), ..self }
    }

    /// The same store, with a way to drop caches from a full disk. The call returns whether there were any.
    #[must_use]
    pub fn with_caches(self, free_disk: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        StateStores { free_disk: Some(Arc::new(free_disk)), ..self }
    }

    /// The same store, for an operator whose spilled state counts in this account.
    #[must_use]
    pub fn with_account(self, account: DiskAccount) -> Self {
        StateStores { account, ..self }
    }

    /// Counts the files of a table until the result is dropped.
    pub(crate) fn charge(&self, files: &dyn TableFiles) -> DiskCharge {
        self.account.charge(files.list().iter().map(|(_, length)| length).sum())
    }

    pub(crate) fn free_disk(&self) -> bool {
        self.free_disk.as_ref().is_some_and(|free| free())
    }

    pub(crate) fn budget(&self) -> Option<Arc<MemoryBudget>> {
        self.budget.clone()
    }

    /// Bounds of single steps for state that may go to this store.
    pub fn sizes(&self) -> StepSizes {
        self.inner.sizes
    }

    /// Copies that checkpoints hold of all state that may go here. The worker's memory budget counts them.
    pub fn copied_bytes(&self) -> CopiedBytes {
        let all = &self.inner.copied_bytes;
        self.budget.as_ref().map_or_else(|| all.clone(), |budget| all.charged_to(budget))
    }

    /// What the filters of all tables in this store hold. Their tasks report it to the budget.
    pub(crate) fn filter_bytes(&self) -> &Arc<AtomicUsize> {
        &self.inner.filter_bytes
    }

    /// A store in memory.
    pub fn in_memory() -> Self {
        StateStores::new(|| Ok(Arc::new(MemoryStore::default())))
    }

    /// A store in memory with [`StepSizes::TINY`], for tests.
    pub fn tiny() -> Self {
        StateStores::of_sizes(|| Ok(Arc::new(MemoryStore::default())), StepSizes::TINY)
    }

    /// A store on disk. Nothing else may use this directory.
    ///
    /// **Units**: `memory` in bytes: what the store itself may hold.
    #[cfg(feature = "rocksdb")]
    pub fn on_disk(directory: PathBuf, memory: usize) -> Self {
        let sizes = StepSizes::of_store(memory);
        let open = move || Ok(Arc::new(rocks::RocksStore::open(&directory, memory)?) as Arc<dyn StateStore>);
        StateStores::of_sizes(open, sizes)
    }

    /// A store on disk. This build has none, and says so when state should go to disk.
    #[cfg(not(feature = "rocksdb"))]
    pub fn on_disk(directory: PathBuf, memory: usize) -> Self {
        let place = directory.display().to_string();
        let reason = NO_ROCKSDB.to_owned();
        let open =
            move || Err(StateStoreError { place: place.clone(), doing: "open", reason: reason.clone() });
        StateStores::of_sizes(open, StepSizes::of_store(memory))
    }

    fn store(&self) -> Result<Arc<dyn StateStore>> {
        let mut opened = self.inner.opened.lock();
        Ok(match &*opened {
            Some(store) => Arc::clone(store),
            None => Arc::clone(opened.insert((self.inner.open)()?)),
        })
    }

    /// As [`StateStore::table_files`].
    ///
    /// **Errors**: the store cannot be opened.
    pub(crate) fn table_files(&self) -> Result<Box<dyn TableFiles>> {
        self.store()?.tuned_table_files(&self.table_options)
    }

    /// A part of the store that nothing else uses.
    ///
    /// **Errors**: the store cannot be opened.
    pub fn space(&self) -> Result<StateSpace> {
        let store = self.store()?;
        let number = self.inner.next_space.fetch_add(1, Relaxed);
        let charge = Mutex::new(self.account.charge(0));
        Ok(StateSpace { own: Arc::new(Own { store, number, charge }) })
    }

    /// Bytes in the store. **Units**: bytes.
    pub fn size_bytes(&self) -> u64 {
        self.inner.opened.lock().as_ref().map_or(0, |store| store.size_bytes())
    }

    /// As [`StateStore::property`]; 0 until the store is used.
    pub fn property(&self, name: &str) -> u64 {
        self.inner.opened.lock().as_ref().map_or(0, |store| store.property(name))
    }
}

/// A part of a store, by prefix. It is deleted with its last handle. Handles are cheap to clone, so a
/// checkpoint that reads the space keeps it alive.
#[derive(Clone)]
pub struct StateSpace {
    own: Arc<Own>,
}

struct Own {
    store: Arc<dyn StateStore>,
    number: u64,
    charge: Mutex<DiskCharge>,
}

impl std::fmt::Debug for StateSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateSpace").field("number", &self.own.number).finish_non_exhaustive()
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        let forgotten = self.store.delete_range(&self.number.to_be_bytes(), &(self.number + 1).to_be_bytes());
        if let Err(error) = forgotten {
            tracing::warn!("state that is no longer needed stays on disk for now: {error}");
        }
    }
}

impl StateSpace {
    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.own.number.to_be_bytes()[..], key].concat()
    }

    /// As [`StateStore::put`].
    pub fn put(&self, entries: Entries) -> Result<()> {
        self.put_replacing(entries, 0)
    }

    /// As [`StateSpace::put`], when so many of the keys have an entry already. The account of the operator
    /// would count those twice.
    pub fn put_replacing(&self, entries: Entries, replaced_count: usize) -> Result<()> {
        let entries: Entries = entries.into_iter().map(|(key, value)| (self.key(&key), value)).collect();
        self.own.store.put(&entries)?;
        let bytes: usize = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
        let mut charge = self.own.charge.lock();
        charge.remove(replaced_count as u64);
        charge.add(bytes as u64, entries.len() as u64);
        Ok(())
    }

    /// As [`StateStore::get`].
    pub fn get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Vec<u8>>>> {
        let keys: Vec<_> = keys.iter().map(|key| self.key(key.as_ref())).collect();
        self.own.store.get(&keys)
    }

    /// As [`StateStore::range`]; without an end when `to` is `None`.
    pub fn range(&self, from: &[u8], to: Option<&[u8]>, count: usize) -> Result<Entries> {
        let end = match to {
            Some(to) => self.key(to),
            None => (self.own.number + 1).to_be_bytes().to_vec(),
        };
        let mut entries = self.own.store.range(&self.key(from), &end, count)?;
        entries.iter_mut().for_each(|(key, _)| _ = key.drain(..size_of::<u64>()));
        Ok(entries)
    }

    /// As [`StateStore::delete`].
    pub fn delete<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<()> {
        let keys: Vec<_> = keys.iter().map(|key| self.key(key.as_ref())).collect();
        self.own.store.delete(&keys)?;
        self.own.charge.lock().remove(keys.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_for_a_slow_checkpoint_pause_their_own_job() {
        let stores = StateStores::in_memory();
        let budget = MemoryBudget::with_copies(100 << 20, stores.copied_bytes());
        let [slow, neighbour] = [1, 2].map(|job| budget.of_job(weir_core::JobId(job)));
        let mut task = neighbour.share();
        task.set(45 << 20);
        let _copy = stores.with_budget(Arc::clone(&slow)).copied_bytes().add(70 << 20);
        assert!(slow.pause().is_some() && neighbour.pause().is_none());
    }
}
