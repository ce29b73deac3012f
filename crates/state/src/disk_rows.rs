//! The rows and timers of a keyed table that memory does not hold, in a database of their own.
//! [`crate::KeyedState`] uses it. It does not know what the rows mean.
//!
//! Nothing is opened before the first spill, and the database goes when all its rows have expired. A spill
//! ingests sorted files, then links a [`Generation`]. Only then do its keys leave memory. So the newest
//! generation and the memory always are the whole table, whatever has failed in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, UInt32Array};
use arrow_select::take::take_arrays;
use weir_core::KeyGroupRange;

use crate::layout::{Layout, group_of};
use crate::store::DiskCharge;
use crate::store::table::{KeyRange, TableStore};
use crate::{
    ByteSlices, KeyIds, KeyedColumns, KeyedContext, KeyedMemory, Result, StateError, StateStores, steps,
};

mod filter;
mod format;
mod generation;
pub(crate) mod keys;
mod shape;
mod spill;
mod values;

use filter::KeyFilters;
pub(crate) use format::{RowFormat, StoredRows};
pub use generation::Generation;
pub(crate) use generation::IncomingGeneration;
use generation::{AtBarrier, Damage, Linked};
use spill::Spill;

/// The expiry of rows that never expire, and the time of a key without a timer.
pub const FOREVER: i64 = i64::MAX;

/// The horizon during a restore, which hides only the deletions that have no version.
const RESTORING: i64 = i64::MIN;

/// Rows by key.
pub(crate) struct DiskRows {
    stores: StateStores,
    key_groups: KeyGroupRange,
    pub(crate) format: Arc<RowFormat>,
    database: Option<Database>,
    filters: KeyFilters,
    /// Rows that expire before this time are gone.
    horizon: i64,
    /// That of the generation that it has taken, which holds once the restore is over.
    restored_horizon: i64,
    clocks: Vec<Clock>,
    /// Counts the pieces of checkpoints.
    next_piece: u64,
    damage: Damage,
}

struct Database {
    store: Arc<dyn TableStore>,
    newest: Arc<Linked>,
    /// A write has failed, and `store` only reads `newest`.
    has_failed: bool,
    _charge: DiskCharge,
}

impl Database {
    fn new(store: Arc<dyn TableStore>, newest: Arc<Linked>, stores: &StateStores) -> Self {
        Database { store, _charge: stores.charge(&*newest.files), newest, has_failed: false }
    }

    /// Drops a store whose write has failed: it may have the rows all the same, and may refuse all others.
    fn go_back(&mut self) -> Result<()> {
        if !self.has_failed {
            let lost = |error| match error {
                StateError::Store(error) => StateError::Damaged { place: error.place, reason: error.reason },
                other => other,
            };
            (self.store, self.has_failed) = (self.newest.files.stand_in().map_err(lost)?, true);
        }
        Ok(())
    }
}

/// The timers of one clock.
struct Clock {
    /// Those before have fired, and the next spill deletes them. After a restore they fire again, in vain.
    unread: KeyRange,
    earliest: i64,
}

impl Clock {
    fn new(clock: usize) -> Self {
        Clock { unread: format::timers_of(clock), earliest: FOREVER }
    }
}

/// What was found of some keys.
pub(crate) struct FoundRows {
    /// The keys, in no order.
    pub(crate) ids: Vec<u32>,
    /// The columns after the key, with a row for each of `ids`.
    pub(crate) columns: Vec<ArrayRef>,
}

impl FoundRows {
    /// Keeps the rows for which this is true.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&[ArrayRef], usize) -> bool) -> Result<()> {
        let kept: Vec<u32> =
            (0..self.ids.len() as u32).filter(|row| is_kept(&self.columns, *row as usize)).collect();
        if kept.len() < self.ids.len() {
            self.ids = kept.iter().map(|row| self.ids[*row as usize]).collect();
            self.columns = take_arrays(&self.columns, &UInt32Array::from(kept), None)?;
        }
        Ok(())
    }
}

/// The horizon at a time. The end of the input expires nothing: a drained job may go on.
fn horizon_at(now: i64) -> i64 {
    now.checked_add(1).unwrap_or(RESTORING + 1)
}

impl DiskRows {
    /// Nothing on disk yet. `layout` is that of the table: the columns of the key, then others.
    pub(crate) fn new(
        context: &KeyedContext,
        layout: &Layout,
        key_count: usize,
        clocks: usize,
    ) -> Result<Self> {
        Ok(DiskRows {
            stores: context.stores.clone(),
            key_groups: context.key_groups,
            format: RowFormat::new(Arc::clone(layout.schema()), key_count, context.key_group_count)?,
            database: None,
            filters: KeyFilters::default(),
            horizon: RESTORING,
            restored_horizon: RESTORING,
            clocks: (0..clocks).map(Clock::new).collect(),
            next_piece: 0,
            damage: Damage::default(),
        })
    }

    /// Whether nothing is on disk.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.database.is_none()
    }

    /// Whether a key with this hash may have a row on disk; `false` is certain.
    #[inline]
    pub(crate) fn may_hold(&self, hash: u64) -> bool {
        self.filters.may_hold(hash)
    }

    /// **Errors**: a spill or a checkpoint, which cannot fail the task themselves, has found damage.
    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        self.damage.check()
    }

    fn next_horizon(&self, now: i64) -> i64 {
        self.horizon.max(self.restored_horizon).max(horizon_at(now))
    }

    /// The restore is over, and rows that expire at `now` or earlier are gone.
    pub(crate) fn expire(&mut self, now: i64) {
        self.horizon = self.next_horizon(now);
        let Some(database) = &self.database else { return };
        database.store.expire(self.horizon);
        self.filters.expire(self.horizon);
        if self.filters.is_empty() {
            self.database = None;
            self.clocks = (0..self.clocks.len()).map(Clock::new).collect();
        }
    }

    /// Writes the rows and timers of some keys. They replace rows of the same keys that are on disk.
    ///
    /// **Errors**: the store cannot write, and the keys must stay in memory; a key twice.
    pub(crate) fn put<C: KeyedColumns>(&mut self, memory: &KeyedMemory<C>, ids: Vec<u32>) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let written = self.writable().and_then(|store| self.write(store, memory, ids));
        match &mut self.database {
            Some(database) if written.is_err() => self.damage.note(database.go_back())?,
            Some(_) => {}
            None => self.filters = KeyFilters::default(),
        }
        self.damage.note(written)
    }

    fn writable(&self) -> Result<Arc<dyn TableStore>> {
        match &self.database {
            None => self.stores.table_files()?.open(),
            Some(database) if database.has_failed => database.newest.files.open(),
            Some(database) => Ok(Arc::clone(&database.store)),
        }
    }

    fn write<C: KeyedColumns>(
        &mut self,
        store: Arc<dyn TableStore>,
        memory: &KeyedMemory<C>,
        ids: Vec<u32>,
    ) -> Result<()> {
        let end = ids.iter().map(|id| spill::expiry_of(&memory.columns, *id)).fold(i64::MIN, i64::max);
        self.filters.prepare(ids.len(), (self.horizon, end), &self.stores);
        let count = self.format.key_group_count;
        let mut groups = vec![Vec::new(); count as usize];
        for ids in ids.chunks(spill::ENCODED_AT_ONCE.0) {
            let hashes = memory.keys.hashes_of_ids(ids);
            self.filters.insert(&hashes, end);
            ids.iter().zip(hashes).for_each(|(id, hash)| groups[group_of(hash, count) as usize].push(*id));
        }
        drop(ids);
        let (sizes, is_restoring) = (self.stores.sizes(), self.horizon == RESTORING);
        let spill = Spill { memory, format: &self.format, sizes, groups, is_restoring };
        let fired = |(at, clock): (usize, &Clock)| format::timers_of(at).start..clock.unread.start.clone();
        let fired: Vec<_> = self.clocks.iter().enumerate().map(fired).filter(|it| !it.is_empty()).collect();
        let mut earliest = vec![FOREVER; self.clocks.len()];
        store.expire(self.horizon);
        store.ingest(&fired, &mut |put| spill.write(&mut earliest, put))?;
        self.link(store)?;
        for (at, (clock, earliest)) in self.clocks.iter_mut().zip(earliest).enumerate() {
            *clock = Clock { earliest: clock.earliest.min(earliest), ..Clock::new(at) };
        }
        Ok(())
    }

    /// Goes on with this store, and a new generation of it.
    fn link(&mut self, store: Arc<dyn TableStore>) -> Result<()> {
        let mut linked = Linked {
            files: store.link()?,
            filters: self.filters.clone(),
            numbered: BTreeMap::new(),
            format: Arc::clone(&self.format),
            key_groups: self.key_groups,
            sizes: self.stores.sizes(),
            damage: self.damage.clone(),
        };
        linked.number(self.database.as_ref().map(|database| &*database.newest), &mut self.next_piece);
        self.database = Some(Database::new(store, Arc::new(linked), &self.stores));
        Ok(())
    }

    /// Passes on the rows of some keys, in parts that columns can hold. A key that is given twice is found
    /// once. The rows stay on disk until they are replaced or expire.
    ///
    /// **Errors**: the store cannot read; those of `take`.
    pub(crate) fn find(
        &self,
        keys: &KeyIds,
        mut ids: Vec<u32>,
        mut take: impl FnMut(FoundRows) -> Result<()>,
    ) -> Result<()> {
        ids.dedup();
        let mut may_be_there = self.filters.may_hold_until(&keys.hashes_of_ids(&ids), i64::MIN).into_iter();
        ids.retain(|_| may_be_there.next() == Some(true));
        if ids.is_empty() {
            return Ok(());
        }
        let encoded = self.format.keys_of(keys, &ids)?;
        let mut order = keys::sorted(&encoded);
        order.dedup_by_key(|at| ids[*at]);
        for order in order.chunks(spill::ENCODED_AT_ONCE.0) {
            let (places, values) = self.get(&order.iter().map(|at| encoded.get(*at)).collect::<Vec<_>>())?;
            let found: Vec<(u32, &[u8])> =
                places.iter().map(|at| ids[order[*at]]).zip(values.iter()).collect();
            for found in steps(&found, (usize::MAX, self.stores.sizes().bytes_at_once), |row| row.1.len()) {
                let columns = self.format.values.decode(found.iter().map(|row| row.1))?;
                take(FoundRows { ids: found.iter().map(|row| row.0).collect(), columns })?;
            }
        }
        Ok(())
    }

    /// The places of those of some ascending keys that have a row, and its encoded columns.
    pub(crate) fn get(&self, keys: &[&[u8]]) -> Result<(Vec<usize>, ByteSlices)> {
        let (mut places, mut values) = (Vec::new(), ByteSlices::default());
        if let Some(database) = &self.database {
            self.damage.note(database.store.get(keys, &mut |at, value| {
                if let Some(columns) = format::live_columns(value, self.horizon) {
                    places.push(at);
                    values.push(columns);
                }
            }))?;
        }
        Ok((places, values))
    }

    /// The range of all rows.
    pub(crate) fn all_rows(&self) -> KeyRange {
        format::rows_of(KeyGroupRange { start: 0, end: self.format.key_group_count })
    }

    /// See [`format::read_front`].
    pub(crate) fn read_front(&self, range: &mut KeyRange, step: (usize, usize)) -> Result<StoredRows> {
        let Some(database) = &self.database else {
            range.start = range.end.clone();
            return Ok(StoredRows::default());
        };
        self.damage.note(format::read_front(&*database.store, range, self.horizon, step))
    }

    /// No timer of a clock is due before this time.
    #[inline]
    pub(crate) fn earliest(&self, clock: usize) -> i64 {
        self.clocks[clock].earliest
    }

    /// Takes at most `count` timers that are due at `now`, and returns the keys of their rows.
    pub(crate) fn pop_due(&mut self, clock: usize, now: i64, count: usize) -> Result<ByteSlices> {
        let (mut due, mut left, clock) = (ByteSlices::default(), count, &mut self.clocks[clock]);
        let Some(database) = &self.database else { return Ok(due) };
        let (mut rest, mut earliest) = (clock.unread.start.clone(), FOREVER);
        let (own, bytes_max) =
            (self.key_groups.start..self.key_groups.end, self.stores.sizes().bytes_at_once);
        self.damage.note(database.store.scan(&clock.unread, &mut |timer, _| {
            let (time, key) = format::read_timer(timer);
            if time > now || left == 0 || due.size_bytes() > bytes_max {
                earliest = time;
                return false;
            }
            left -= 1;
            timer.clone_into(&mut rest);
            rest.push(0);
            // A rescale leaves the timers of other key groups behind.
            if own.contains(&keys::group_in(key)) {
                due.push(key);
            }
            true
        }))?;
        (clock.unread.start, clock.earliest) = (rest, earliest);
        Ok(due)
    }

    /// Has the store free the space of garbage, and makes a generation of what that has left.
    pub(crate) fn reclaim(&mut self) {
        let Some(database) = self.database.as_ref().filter(|database| !database.has_failed) else { return };
        if database.store.reclaim(&format::rows_of(self.key_groups)) {
            let linked = self.link(Arc::clone(&database.store));
            if let Err(error) = self.damage.note(linked) {
                tracing::warn!("expired state stays in checkpoints until the next spill: {error}");
            }
        }
    }

    /// What is on disk at a barrier.
    pub(crate) fn generation(&self, now: i64, newest_version: Option<i64>) -> Option<Generation> {
        let barrier = AtBarrier { horizon: self.next_horizon(now), newest_version, plan: 0 };
        let linked = Arc::clone(&self.database.as_ref()?.newest);
        Some(Generation { linked, barrier, taken: Arc::default() })
    }

    /// Goes on with the files of a generation if they fit, and returns their newest version. It takes none
    /// whose time was ahead of `now`, because expired rows would come back.
    ///
    /// **Errors**: the store cannot open or write; nothing has changed then.
    pub(crate) fn take(&mut self, generation: &Generation, now: i64) -> Result<Option<i64>> {
        let (linked, own) = (&generation.linked, &self.format);
        let fits = self.is_empty()
            && generation.barrier.horizon <= horizon_at(now)
            && linked.format.schema.fields() == own.schema.fields()
            && (linked.format.key_count, linked.format.key_group_count)
                == (own.key_count, own.key_group_count);
        let Some(newest_version) = generation.barrier.newest_version.filter(|_| fits) else {
            return Ok(None);
        };
        linked.damage.check()?;
        *self = linked.damage.note(self.opened(linked))?;
        self.restored_horizon = generation.barrier.horizon;
        generation.taken.get_or_init(|| self.key_groups);
        Ok(Some(newest_version))
    }

    fn opened(&self, linked: &Arc<Linked>) -> Result<DiskRows> {
        let store = linked.files.open()?;
        let mut opened = DiskRows {
            stores: self.stores.clone(),
            format: Arc::clone(&self.format),
            database: None,
            filters: linked.filters.clone(),
            clocks: (0..self.clocks.len()).map(Clock::new).collect(),
            next_piece: linked.next_piece(),
            damage: linked.damage.clone(),
            ..*self
        };
        // Its files keep their counters also under other key groups, and so are not uploaded again.
        opened.database = Some(Database::new(Arc::clone(&store), Arc::clone(linked), &self.stores));
        if linked.key_groups != self.key_groups {
            let (old, own) = (format::rows_of(linked.key_groups), format::rows_of(self.key_groups));
            store.cut(&[old.start..own.start, own.end..old.end])?;
            opened.link(store)?;
            opened.reclaim();
        }
        (0..opened.clocks.len()).try_for_each(|clock| opened.pop_due(clock, i64::MIN, 0).map(drop))?;
        Ok(opened)
    }

    /// Bytes of memory held, roughly.
    pub(crate) fn size_bytes(&self) -> usize {
        self.filters.size_bytes()
    }
}

#[cfg(test)]
mod tests;
