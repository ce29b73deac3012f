//! State in memory that checkpoints read while the stream goes on: a barrier copies nothing.
//! [`crate::KeyedState`], session windows and top-N keep their state in it.
//!
//! Between two calls of the operator, the writers of checkpoints have the memory, for some entries at a time.
//! During a call the operator has it. Before the operator changes an entry that a checkpoint still needs, it
//! copies that entry.
//!
//! ```text
//! barrier     no entry is copied yet; each table of the checkpoint has its own marks
//! operator    says which entries it is about to change; those without a mark are copied first
//! writer      takes what the operator copied; then waits until the operator is between two calls, and copies
//!             the next entries without a mark; it gets each batch before the next one is copied
//! ```
//! Under load the time between two calls is shorter than a thread takes to wake up. So the operator copies
//! some entries for each writer that waits when its next call begins. Without that a checkpoint could take as
//! long as the load lasted.
//!
//! A table can be cut into layers (`layers.rs`), which are pieces of their own. A writer that has them from
//! an earlier checkpoint drops these pieces unread.
//!
//! Several checkpoints may read at once. The next call notices a writer that gave up. An operator that ends
//! leaves the memory to the writers.
//!
//! Copies that wait for their writer count in the worker's memory budget ([`crate::CopiedBytes`]). While a
//! store was slow they once were outside of it, and the last piece of a table put all of them together at
//! once: as much memory again as the state itself.
//!
//! Copying everything at the barrier stopped the stream for 123 ms with seven million keys. Copying chunks on
//! the first write moves that time into the batches after the barrier: each of them touches nearly all
//! chunks.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arrow_array::RecordBatch;
use parking_lot::{Condvar, Mutex};
use weir_core::KeyGroupRange;

use crate::id_set::IdSet;
use crate::layers::{LayerRows, Layers};
use crate::native::{FrozenLayer, without_ids};
use crate::state_table::FreezeError;
use crate::{CopiedBytes, CopiedShare, FrozenPiece, Result, StateError, StateStores, StepSizes};

/// See [`TableRows::copy`].
type CopyEntries<M> = Box<dyn Fn(&M, &[u32]) -> Result<CopiedRows> + Send + Sync>;

/// See [`TableRows::size_of`].
type SizeOfEntry<M> = Box<dyn Fn(&M, u32) -> usize + Send + Sync>;

/// Rows that were copied as they were in memory. The call makes a batch of them, beside the stream.
pub type CopiedRows = Box<dyn FnOnce() -> Result<RecordBatch> + Send>;

/// One table of a checkpoint: which rows the entries of a memory have in it.
pub struct TableRows<M> {
    /// About how many bytes the rows of an entry take. It bounds each copy, and counts it.
    pub size_of: SizeOfEntry<M>,
    /// Copies the rows of some entries. Ids may be free; entries without rows are skipped.
    pub copy: CopyEntries<M>,
}

/// Memory with entries by dense ids. Every call of the operator begins with [`SharedMemory::acquire`] and
/// ends with [`SharedMemory::release`].
pub struct SharedMemory<M> {
    own: Option<Box<Shared<M>>>,
    handover: Arc<Handover<M>>,
    sizes: StepSizes,
    copied_bytes: CopiedBytes,
    layers: Layers,
}

/// The memory, and the tables of checkpoints that still read it.
struct Shared<M> {
    memory: M,
    readers: Vec<Reader<M>>,
}

/// One piece of a table of one checkpoint.
struct Reader<M> {
    rows: Arc<TableRows<M>>,
    /// At the barrier all ids were below this.
    bound: u32,
    /// Entries that are copied, are in another piece, or were not there at the barrier.
    copied: IdSet,
    /// Entries below are copied.
    next: u32,
    copies: Arc<TableCopies>,
}

/// What the operator hands to the writer of a table.
#[derive(Default)]
struct TableCopies {
    /// Entries that the operator was about to change, or copied for a writer that waited.
    waiting: Mutex<Vec<CountedCopy>>,
    /// The writer waits for the memory.
    is_awaited: AtomicBool,
    /// All entries are copied: nothing more comes.
    is_complete: AtomicBool,
    /// Some rows have a mark and no copy. Without this flag the checkpoint would lack them.
    is_broken: AtomicBool,
}

/// A copy that counts in the memory budget until it is a batch of the writer.
struct CountedCopy {
    rows: CopiedRows,
    share: CopiedShare,
}

/// Where the memory is between two calls of the operator.
struct Handover<M> {
    state: Mutex<HandoverState<M>>,
    is_released: Condvar,
}

struct HandoverState<M> {
    shared: Option<Box<Shared<M>>>,
    /// The operator ended in the middle of a call.
    is_broken: bool,
}

const ACQUIRED: &str = "every call of the operator acquires the memory first";

impl<M> Handover<M> {
    fn empty() -> Arc<Self> {
        let state = Mutex::new(HandoverState { shared: None, is_broken: false });
        Arc::new(Handover { state, is_released: Condvar::new() })
    }

    fn release(&self, shared: Option<Box<Shared<M>>>) {
        self.state.lock().shared = shared;
        self.is_released.notify_all();
    }
}

impl<M> Reader<M> {
    fn new(rows: &Arc<TableRows<M>>, bound: usize, copied: IdSet) -> Self {
        Reader { rows: Arc::clone(rows), bound: bound as u32, copied, next: 0, copies: Arc::default() }
    }

    /// Gives an entry its mark. Whether it is one of this piece that had none.
    #[inline]
    fn mark(&mut self, id: u32) -> bool {
        id < self.bound && self.copied.insert(id)
    }

    /// Copies entries that have a mark already.
    fn copy(&self, memory: &M, ids: &[u32], copied_bytes: &CopiedBytes) -> Result<CountedCopy> {
        let bytes = ids.iter().map(|id| (self.rows.size_of)(memory, *id)).sum();
        self.copy_sized(memory, (ids, bytes), copied_bytes)
    }

    fn copy_sized(
        &self,
        memory: &M,
        (ids, bytes): (&[u32], usize),
        copied_bytes: &CopiedBytes,
    ) -> Result<CountedCopy> {
        let rows =
            (self.rows.copy)(memory, ids).inspect_err(|_| self.copies.is_broken.store(true, Relaxed))?;
        Ok(CountedCopy { rows, share: copied_bytes.add(bytes) })
    }

    /// Copies the next entries without a mark; `None` when all have one.
    fn copy_next(
        &mut self,
        memory: &M,
        sizes: &StepSizes,
        copied_bytes: &CopiedBytes,
    ) -> Result<Option<CountedCopy>> {
        let (mut ids, mut bytes) = (Vec::new(), 0);
        while ids.len() < sizes.copied_at_once && bytes < sizes.copied_bytes_at_once {
            self.next = self.copied.next_absent(self.next);
            let id = self.next;
            if !self.mark(id) {
                break;
            }
            bytes += (self.rows.size_of)(memory, id);
            ids.push(id);
        }
        if ids.is_empty() { Ok(None) } else { self.copy_sized(memory, (&ids, bytes), copied_bytes).map(Some) }
    }

    /// Whether its writer is done or gave up.
    fn is_over(&self) -> bool {
        Arc::strong_count(&self.copies) == 1
    }
}

impl<M> Deref for SharedMemory<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.own.as_ref().expect(ACQUIRED).memory
    }
}

impl<M> DerefMut for SharedMemory<M> {
    fn deref_mut(&mut self) -> &mut M {
        &mut self.own.as_mut().expect(ACQUIRED).memory
    }
}

impl<M: Send + 'static> SharedMemory<M> {
    /// Memory that nobody reads yet. `stores` says how long a writer may hold the operator up, and counts
    /// copies.
    pub fn new(memory: M, stores: &StateStores) -> Self {
        SharedMemory {
            own: Some(Box::new(Shared { memory, readers: Vec::new() })),
            handover: Handover::empty(),
            sizes: stores.sizes(),
            copied_bytes: stores.copied_bytes(),
            layers: Layers::default(),
        }
    }

    /// Bytes that it takes to know what has changed.
    pub fn layer_bytes(&self) -> usize {
        self.layers.size_bytes()
    }

    /// Whether a checkpoint reads the memory, or the next one has to know what has changed.
    #[inline]
    pub fn is_watched(&self) -> bool {
        self.layers.is_watching() || self.is_read()
    }

    /// Takes the memory from the writers; waits while one of them copies some entries. Copies some for each
    /// writer that came too late.
    pub fn acquire(&mut self) {
        if self.own.is_none() {
            self.own = self.handover.state.lock().shared.take();
        }
        let Some(Shared { memory, readers }) = self.own.as_deref_mut() else { return };
        readers.retain(|reader| !reader.is_over());
        for reader in readers.iter_mut().filter(|reader| reader.copies.is_awaited.swap(false, Relaxed)) {
            // After an error the writer finds that its table is broken. It wakes up at the end of the call.
            match reader.copy_next(memory, &self.sizes, &self.copied_bytes) {
                Ok(Some(copy)) => reader.copies.waiting.lock().push(copy),
                // A writer that only looked at the memory for it never got to its end under load.
                Ok(None) => reader.copies.is_complete.store(true, Relaxed),
                Err(_) => {}
            }
        }
    }

    /// Leaves the memory to the writers, if there are any.
    pub fn release(&mut self) {
        if self.own.as_ref().is_some_and(|own| !own.readers.is_empty()) {
            self.handover.release(self.own.take());
        }
    }

    /// Looks at the memory, wherever it is; waits while a writer copies some entries.
    pub fn look<T>(&self, look: impl FnOnce(&M) -> T) -> T {
        match &self.own {
            Some(own) => look(&own.memory),
            None => {
                let state = self.handover.state.lock();
                look(&state.shared.as_ref().expect("the operator released it").memory)
            }
        }
    }

    /// Whether a checkpoint reads the memory.
    #[inline]
    pub fn is_read(&self) -> bool {
        self.own.as_ref().is_none_or(|own| !own.readers.is_empty())
    }

    /// Bytes of the copies that writers have not taken yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        let of = |reader: &Reader<M>| {
            reader.copies.waiting.lock().iter().map(|copy| copy.share.bytes()).sum::<usize>()
        };
        self.own.as_ref().expect(ACQUIRED).readers.iter().map(of).sum()
    }

    /// The operator is about to change these entries: copies those that a writer still needs.
    ///
    /// **Errors**: rows that cannot be copied; the checkpoint fails with them.
    pub fn before_change(&mut self, ids: impl Iterator<Item = u32> + Clone) -> Result<()> {
        let Shared { memory, readers } = self.own.as_deref_mut().expect(ACQUIRED);
        self.layers.note(ids.clone());
        for reader in readers {
            let uncopied: Vec<u32> = ids.clone().filter(|id| reader.mark(*id)).collect();
            for ids in self.sizes.copy_steps(&uncopied, |id| (reader.rows.size_of)(memory, *id)) {
                let copy = reader.copy(memory, ids, &self.copied_bytes)?;
                reader.copies.waiting.lock().push(copy);
            }
        }
        Ok(())
    }

    /// These ids were free and have new entries: no checkpoint that reads now has them.
    pub fn mark_new(&mut self, ids: &[u32]) {
        self.layers.note(ids.iter().copied());
        for reader in &mut self.own.as_deref_mut().expect(ACQUIRED).readers {
            ids.iter().for_each(|id| _ = reader.mark(*id));
        }
    }

    /// These entries have got the rows of a layer of the checkpoint that is restored, one each. From now on
    /// changes must be named.
    pub(crate) fn mark_restored(&mut self, rows: &LayerRows, ids: &[u32]) {
        self.layers.restore(rows, ids);
    }

    /// Replaces the memory; writers keep the old one.
    pub fn replace(&mut self, memory: M) {
        self.layers.clear();
        let old = self.own.replace(Box::new(Shared { memory, readers: Vec::new() }));
        if let Some(old) = old.filter(|old| !old.readers.is_empty()) {
            std::mem::replace(&mut self.handover, Handover::empty()).release(Some(old));
        }
    }

    /// Moves the memory, with those who read it, to the result. Nothing may be called here afterwards.
    pub(crate) fn leave(&mut self) -> Self {
        let (own, handover) = (self.own.take(), std::mem::replace(&mut self.handover, Handover::empty()));
        SharedMemory {
            own,
            handover,
            sizes: self.sizes,
            copied_bytes: self.copied_bytes.clone(),
            layers: Layers::default(),
        }
    }

    /// The memory alone. Writers that still read it get an error.
    pub(crate) fn into_memory(mut self) -> M {
        let mut state = self.handover.state.lock();
        let shared = self.own.take().or_else(|| state.shared.take());
        state.is_broken = true;
        self.handover.is_released.notify_all();
        shared.expect("the operator has it, or has released it").memory
    }

    /// The rows of one table of a checkpoint, as they are now, in the layers that all tables of the memory
    /// share. All ids are below `bound`. Copies must be [`crate::native::with_ids`], and depend on nothing
    /// but their entries. The operator must name all changes while [`SharedMemory::is_watched`].
    ///
    /// **Errors**: rows that cannot be copied.
    pub fn freeze_changes(
        &mut self,
        bound: usize,
        key_groups: KeyGroupRange,
        rows: TableRows<M>,
    ) -> Result<Vec<FrozenPiece>> {
        let rows = Arc::new(rows);
        let small = self.copy_if_small(bound, &rows)?;
        if bound == 0 || small.is_some() {
            self.layers.clear();
            let plain = |table: TableReader<M>| FrozenPiece::once(table.map(|rows| rows.map(without_ids)));
            return Ok(small.map(plain).into_iter().collect());
        }
        // What has changed lately comes first: it is about to change again, and its copies wait.
        let layers = self.layers.cut(bound, key_groups).to_vec();
        let (mut newer, mut frozen) = (IdSet::default(), Vec::new());
        for layer in layers.into_iter().rev() {
            let mut elsewhere = layer.ids.complement(bound);
            elsewhere.insert_set(&newer);
            newer.insert_set(&layer.ids);
            let rows = FrozenPiece::once(self.begin(Reader::new(&rows, bound, elsewhere)));
            frozen.push(FrozenLayer { layer, stored_ids: Arc::clone(self.layers.stored_ids()), rows });
        }
        Ok(vec![FrozenPiece::of_layers(key_groups, frozen)])
    }

    /// Copies all entries now, if there are some and that is one step.
    fn copy_if_small(&self, bound: usize, rows: &Arc<TableRows<M>>) -> Result<Option<TableReader<M>>> {
        if bound >= self.sizes.shared_min {
            return Ok(None);
        }
        let ids: Vec<u32> = (0..bound as u32).collect();
        let first = self.sizes.copy_steps(&ids, |id| (rows.size_of)(self, *id)).next();
        if first.is_none_or(|first| first.len() < bound) {
            return Ok(None);
        }
        let all = Reader::new(rows, bound, IdSet::default());
        all.copies.waiting.lock().push(all.copy(self, &ids, &self.copied_bytes)?);
        Ok(Some(TableReader { copies: all.copies, next: None }))
    }

    fn begin(&mut self, reader: Reader<M>) -> TableReader<M> {
        let (handover, copied_bytes) = (Arc::clone(&self.handover), self.copied_bytes.clone());
        let next = Some(NextEntries { handover, sizes: self.sizes, copied_bytes });
        let table = TableReader { copies: Arc::clone(&reader.copies), next };
        self.own.as_deref_mut().expect(ACQUIRED).readers.push(reader);
        table
    }
}

/// Writers must not wait for an operator that ended in the middle of a call.
impl<M> Drop for SharedMemory<M> {
    fn drop(&mut self) {
        if self.own.as_ref().is_some_and(|own| !own.readers.is_empty()) {
            self.handover.state.lock().is_broken = true;
            self.handover.is_released.notify_all();
        }
    }
}

/// Gives a writer the rows of a table, batch by batch.
struct TableReader<M> {
    copies: Arc<TableCopies>,
    /// Absent when everything was copied at the barrier, and after the last row.
    next: Option<NextEntries<M>>,
}

/// A writer that gives up frees its copies at once: the next call of the operator may be far away.
impl<M> Drop for TableReader<M> {
    fn drop(&mut self) {
        self.copies.waiting.lock().clear();
    }
}

/// Copies entries that the operator did not change, in the order of their ids.
struct NextEntries<M> {
    handover: Arc<Handover<M>>,
    sizes: StepSizes,
    copied_bytes: CopiedBytes,
}

impl<M> NextEntries<M> {
    /// Waits until the operator is between two calls, and copies some entries, or until the operator did
    /// that; `None` when all are copied.
    fn copy(&mut self, copies: &Arc<TableCopies>) -> Result<Option<CountedCopy>> {
        let mut state = self.handover.state.lock();
        loop {
            if state.is_broken || copies.is_broken.load(Relaxed) {
                return Err(StateError::BrokenOff);
            }
            if let Some(Shared { memory, readers }) = state.shared.as_deref_mut() {
                copies.is_awaited.store(false, Relaxed);
                let reader = readers.iter_mut().find(|reader| Arc::ptr_eq(&reader.copies, copies));
                let Some(reader) = reader else { return Ok(None) };
                return reader.copy_next(memory, &self.sizes, &self.copied_bytes);
            }
            if let Some(copy) = copies.waiting.lock().pop() {
                return Ok(Some(copy));
            }
            if copies.is_complete.load(Relaxed) {
                return Ok(None);
            }
            copies.is_awaited.store(true, Relaxed);
            self.handover.is_released.wait(&mut state);
        }
    }
}

impl<M> TableReader<M> {
    fn next_copy(&mut self) -> Result<Option<CountedCopy>> {
        // What waits comes first, so that it is not held for long.
        if let Some(copy) = self.copies.waiting.lock().pop() {
            return Ok(Some(copy));
        }
        let Some(next) = &mut self.next else { return Ok(None) };
        if let Some(copy) = next.copy(&self.copies)? {
            return Ok(Some(copy));
        }
        // The operator may have copied the last entries between the two looks. It copies no more.
        Ok(self.copies.waiting.lock().pop())
    }
}

impl<M> Iterator for TableReader<M> {
    type Item = std::result::Result<RecordBatch, FreezeError>;

    fn next(&mut self) -> Option<Self::Item> {
        let batch = self.next_copy().and_then(|copy| copy.map(|copy| (copy.rows)()).transpose());
        match batch.transpose()? {
            Ok(batch) => Some(Ok(batch)),
            Err(error) => {
                // Rows that have a mark are missing: nothing may follow that looks like the rest.
                self.copies = Arc::default();
                self.next = None;
                Some(Err(error.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests;
