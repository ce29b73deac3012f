//! Rows of a keyed table that memory does not hold, found by key. [`crate::KeyedState`] uses it. It does not
//! know what the rows mean.
//!
//! ```text
//! shard    a range of the subtask's hashes; has runs, oldest first
//! run      rows in pages on disk, sorted by the hashes of their keys; never changed
//! ```
//! Each spill writes a run in every shard it has keys of. A key is looked up in the newest run first. Each
//! run has a filter, and a hit reads one page. Runs of a shard are merged when one is no larger than all
//! newer ones together. The rows of the stream after a spill pay for that, bit by bit. Then there are few
//! runs, and at most half of all rows are older ones of keys that have newer ones.
//!
//! Checkpoints name the pieces of a run again as long as the run exists, so a checkpoint may have a key more
//! than once. Each piece says which run it is of, so that a restore can make it a run again (`adopt.rs`).

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::Schema;
use arrow_select::take::take_arrays;
use memchr::memchr_iter;

use crate::key_ids::KeyIds;
use crate::layout::{BATCH_ROWS, Layout, group_of};
use crate::origin::{Origin, RunOrigin};
use crate::row_codec::RowCodec;
use crate::sizes::steps;
use crate::state_table::FrozenBatches;
use crate::{ByteSlices, FrozenPiece, KeyedContext, Result, StateError, StateSpace, StateStores};

mod adopt;
mod filter;
mod page;
mod run;
mod values;
mod whole;

pub(crate) use adopt::AdoptedRows;
use filter::FilterBits;
pub(crate) use page::checksum;
use page::{Page, PageRow};
use run::{FileWriter, KeyRun, Merge, Pages, RunBuilder, read_steps};
pub(crate) use values::ValueCodec;
pub(crate) use whole::UnseenRows;
pub use whole::{OfferedRun, WholeRun};

/// Judges one row of some columns.
type RowTest<'a> = &'a dyn Fn(&[ArrayRef], usize) -> bool;

/// Rows that are encoded or decoded together, and the bytes at which a step ends before. This bounds what is
/// held twice meanwhile, and keeps every column far below the 2 GiB that it can hold.
const STEP: (usize, usize) = if cfg!(test) { (5, 60) } else { (16 * 1024, 32 << 20) };
/// The same for rows that leave memory. They are copied four times on their way, and so few stay in the cache
/// of a core meanwhile.
const PUT_STEP: (usize, usize) = if cfg!(test) { STEP } else { (1024, 128 << 10) };
/// Rows of one piece of a checkpoint, about.
const PIECE_ROWS: usize = if cfg!(test) { 7 } else { BATCH_ROWS };
/// Rows that are merged at most per row that was written, and per row of the stream after that. A shard can
/// have millions of rows: merged at the spill, they would all stop the stream at once.
pub(crate) const MERGED_PER_ROW: usize = 8;

/// Rows by key.
pub struct DiskRows {
    stores: StateStores,
    format: Arc<Format>,
    /// See [`DiskRows::shape`].
    shape: u64,
    /// The first hash of each shard except the first.
    starts: Vec<u64>,
    shards: Vec<Shard>,
    /// Numbers the pieces of checkpoints.
    next_piece: u64,
    /// The shard at which the next merges begin.
    next_shard: usize,
    /// Rows that may still be merged for those that were written. It drops to 0 when no merge is due or one
    /// fails. Nothing is forgotten by that: which merges are due follows from the runs.
    to_merge: usize,
    merging: Option<RunningMerge>,
    /// The shard and the number of the run that adopted rows last.
    growing: Option<(usize, u64)>,
}

/// Rows as bytes and back.
struct Format {
    layout: Layout,
    key_group_count: u32,
    keys: RowCodec,
    /// The columns after the key, if the table has some.
    after_key: Option<ValueCodec>,
}

/// Runs of a range of hashes, oldest first.
#[derive(Default)]
struct Shard {
    runs: Vec<NumberedRun>,
}

struct NumberedRun {
    run: Arc<KeyRun>,
    /// Greater than that of older runs of its shard. Checkpoints have it, so it never changes.
    number: u64,
    /// The number of its first piece; `None` while it is being adopted, with the number that it had before.
    first_piece: Option<u64>,
    /// The number that its first piece had, if the run was taken whole.
    old_first_piece: Option<u64>,
}

/// The expiry of rows that never expire.
pub const FOREVER: i64 = i64::MAX;

/// What was found of some keys.
pub struct FoundRows {
    /// The keys, in no order.
    pub ids: Vec<u32>,
    /// The columns after the key, with a row for each of `ids`.
    pub columns: Vec<ArrayRef>,
}

impl FoundRows {
    /// Keeps the rows for which this is true.
    pub fn retain(&mut self, is_kept: impl Fn(&[ArrayRef], usize) -> bool) -> Result<()> {
        let kept: Vec<u32> =
            (0..self.ids.len() as u32).filter(|row| is_kept(&self.columns, *row as usize)).collect();
        if kept.len() < self.ids.len() {
            self.ids = kept.iter().map(|row| self.ids[*row as usize]).collect();
            self.columns = take_arrays(&self.columns, &UInt32Array::from(kept), None)?;
        }
        Ok(())
    }
}

/// Rows that a merge leaves out. Each is judged by its columns after the key.
pub struct DroppedRows<'a> {
    /// Rows that have expired. Older rows of their keys must have expired too.
    pub is_expired: RowTest<'a>,
    /// Rows that only say that there is none. They go when nothing older can be on disk; absent while all of
    /// them must stay.
    pub is_deletion: Option<RowTest<'a>>,
}

/// A key that goes to disk.
struct LeavingKey {
    hash: u64,
    id: u32,
    /// About those of its row. It is asked in the order of ids: in that of hashes each would wait for memory.
    bytes: u32,
}

/// A key that is looked up.
struct WantedKey {
    hash: u64,
    id: u32,
    /// Bits of the runs of its shard that may have it; none once it was found.
    runs: u32,
}

/// All runs from this one on share the last bit of [`WantedKey::runs`].
const SHARED_BIT: usize = u32::BITS as usize - 1;

/// The bit of a run in [`WantedKey::runs`].
#[inline]
fn run_bit(run: usize) -> u32 {
    1 << run.min(SHARED_BIT)
}

impl WantedKey {
    /// Whether a page of the run at this place of its shard has to be read for it.
    #[inline]
    fn may_be_in(&self, at: usize, run: &KeyRun) -> bool {
        self.runs & run_bit(at) != 0
            && (at < SHARED_BIT || run.may_hold(self.hash, FilterBits::of(self.hash)))
    }
}

/// Rows of a merge that are still to be judged and written, many at a time.
#[derive(Default)]
struct MergedRows {
    hashes: Vec<u64>,
    keys: ByteSlices,
    after_key: ByteSlices,
}

impl MergedRows {
    fn push(&mut self, row: PageRow<'_>) {
        self.hashes.push(row.hash);
        self.keys.push(row.key);
        self.after_key.push(row.after_key);
    }

    fn is_full(&self) -> bool {
        self.hashes.len() >= STEP.0 || self.after_key.size_bytes() >= STEP.1
    }

    fn write(
        &mut self,
        (run, file): (&mut RunBuilder, &mut FileWriter),
        codec: &ValueCodec,
        is_dropped: impl Fn(&[ArrayRef], usize) -> bool,
    ) -> Result<()> {
        let columns = codec.decode(self.after_key.iter())?;
        let rows = self.hashes.iter().zip(self.keys.iter()).zip(self.after_key.iter()).enumerate();
        for (row, ((hash, key), after_key)) in rows {
            if !is_dropped(&columns, row) {
                run.push(PageRow { hash: *hash, key, after_key }, file)?;
            }
        }
        self.hashes.clear();
        self.keys.clear();
        self.after_key.clear();
        Ok(())
    }
}

/// Runs that are becoming one, some rows at a time.
struct RunningMerge {
    shard: usize,
    /// The runs, oldest first. They are read until the new one is whole.
    runs: Vec<Arc<KeyRun>>,
    /// No older run is in the shard.
    has_oldest: bool,
    /// When all rows have expired.
    end: i64,
    merge: Merge,
    into: RunBuilder,
    file: FileWriter,
}

impl RunningMerge {
    /// Merges at most `count` rows. Returns how many, and whether there may be more.
    fn step(&mut self, count: usize, format: &Format, dropped: &DroppedRows<'_>) -> Result<(usize, bool)> {
        // Where an older run remains, it may have the row that a deletion stands against.
        let is_deletion = dropped.is_deletion.filter(|_| self.has_oldest);
        let is_dropped = |columns: &[ArrayRef], row: usize| {
            (dropped.is_expired)(columns, row) || is_deletion.is_some_and(|is_one| is_one(columns, row))
        };
        let may_drop = self.end < FOREVER || is_deletion.is_some();
        let codec = format.after_key.as_ref().filter(|_| may_drop);
        let (into, file) = (&mut self.into, &mut self.file);
        let (mut merged, mut taken) = (MergedRows::default(), 0);
        let has_more = self.merge.step((count, usize::MAX), |row| {
            taken += 1;
            let Some(codec) = codec else { return into.push(row, file) };
            merged.push(row);
            if merged.is_full() { merged.write((into, file), codec, is_dropped) } else { Ok(()) }
        })?;
        if let Some(codec) = codec {
            merged.write((into, file), codec, is_dropped)?;
        }
        Ok((taken, has_more))
    }
}

impl Format {
    /// The rows of some pages of a run.
    fn batch(&self, run: &KeyRun, pages: Range<usize>) -> Result<RecordBatch> {
        let pages = run.read(pages)?;
        let rows = || pages.iter().flat_map(Page::rows);
        let groups = rows().map(|row| group_of(row.hash, self.key_group_count)).collect();
        let mut columns = self.keys.decode(rows().map(|row| row.key))?;
        if let Some(codec) = &self.after_key {
            columns.extend(codec.decode(rows().map(|row| row.after_key))?);
        }
        self.layout.keyed_batch(groups, columns)
    }
}

/// The first of the newest runs that are to become one: it is at most as large as all newer ones together. So
/// a row is written again only for a run that is twice as large, and each run that stays is larger than all
/// newer ones.
fn first_to_merge(rows: &[usize]) -> usize {
    let (mut first, mut newer) = (rows.len(), 0);
    for (at, count) in rows.iter().enumerate().rev() {
        if *count <= newer {
            first = at;
        }
        newer += count;
    }
    first
}

impl DiskRows {
    /// Nothing on disk yet. `layout` is that of the table: the columns of the key, then others.
    pub fn new(context: &KeyedContext, layout: &Layout, key_count: usize) -> Result<Self> {
        let (keys, after_key) = layout.schema().fields()[1..].split_at(key_count);
        let (count, shards) = (context.key_group_count, context.stores.sizes().shards);
        let first_hash = |group: u32| (u128::from(group) << 64).div_ceil(u128::from(count));
        let (from, to) = (first_hash(context.key_groups.start), first_hash(context.key_groups.end));
        let start = |shard: u8| (from + (to - from) * u128::from(shard) / u128::from(shards)) as u64;
        let starts: Vec<u64> = (1..shards).map(start).collect();
        Ok(DiskRows {
            stores: context.stores.clone(),
            shape: DiskRows::shape(layout, context.key_groups, &starts),
            format: Arc::new(Format {
                layout: layout.clone(),
                key_group_count: count,
                keys: RowCodec::new(&Schema::new(keys.to_vec()))?,
                after_key: if after_key.is_empty() { None } else { Some(ValueCodec::new(after_key)?) },
            }),
            starts,
            shards: (0..shards).map(|_| Shard::default()).collect(),
            next_piece: 0,
            next_shard: 0,
            to_merge: 0,
            merging: None,
            growing: None,
        })
    }

    /// Whether writing this much to disk frees more than one part in [`crate::StepSizes::worth_part`] of what
    /// rows on disk cost in memory. **Units**: bytes.
    pub fn is_worth(&self, bytes: usize) -> bool {
        bytes >= self.size_bytes() / self.stores.sizes().worth_part
    }

    /// Whether nothing is on disk.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.shards.iter().all(|shard| shard.runs.is_empty())
    }

    #[inline]
    fn shard_of(&self, hash: u64) -> usize {
        self.starts.partition_point(|start| *start <= hash)
    }

    /// Whether a key with this hash may have a row on disk; `false` is certain.
    pub fn may_hold(&self, hash: u64) -> bool {
        let bits = FilterBits::of(hash);
        self.shards[self.shard_of(hash)].runs.iter().any(|run| run.run.may_hold(hash, bits))
    }

    /// Writes the rows of some keys, all or none. They replace rows of the same keys that are on disk.
    /// `after_key` gives the columns after the key of some of them, `size_of` about the bytes of a row. At
    /// `end` all of these rows have expired.
    ///
    /// **Errors**: the store cannot write; a key twice.
    pub fn put(
        &mut self,
        keys: &KeyIds,
        ids: &[u32],
        after_key: impl Fn(&[u32]) -> Result<Vec<ArrayRef>>,
        size_of: impl Fn(u32) -> usize,
        end: i64,
    ) -> Result<()> {
        // Memory is used up, so only the hashes of one shard are held at a time.
        let mut shards = Vec::with_capacity(ids.len());
        for ids in ids.chunks(PUT_STEP.0) {
            shards.extend(keys.hashes_of_ids(ids).into_iter().map(|hash| self.shard_of(hash) as u8));
        }
        let mut file = FileWriter::new(&self.stores)?;
        let mut new: Vec<(usize, Pages)> = Vec::new();
        for shard in 0..self.shards.len() {
            let own: Vec<u32> = memchr_iter(shard as u8, &shards).map(|at| ids[at]).collect();
            let bytes = |id: u32| u32::try_from(size_of(id)).unwrap_or(u32::MAX);
            let leaving = |(id, hash): (&u32, u64)| LeavingKey { hash, id: *id, bytes: bytes(*id) };
            let mut of_shard = Vec::with_capacity(own.len());
            for ids in own.chunks(PUT_STEP.0) {
                of_shard.extend(ids.iter().zip(keys.hashes_of_ids(ids)).map(leaving));
            }
            if of_shard.is_empty() {
                continue;
            }
            // Runs are sorted by hash, then by the bytes of the key. A merge relies on it.
            of_shard.sort_unstable_by_key(|key| key.hash);
            for same in of_shard.chunk_by_mut(|a, b| a.hash == b.hash).filter(|same| same.len() > 1) {
                same.sort_unstable_by(|a, b| keys.compare(a.id, b.id));
                if same.windows(2).any(|two| keys.compare(two[0].id, two[1].id).is_eq()) {
                    return Err(StateError::KeyTwice);
                }
            }
            let mut run = RunBuilder::new(&self.stores, of_shard.len(), end);
            for rows in steps(&of_shard, PUT_STEP, |key| key.bytes as usize) {
                self.write(keys, rows, &after_key, (&mut run, &mut file))?;
            }
            new.extend(run.finish(&mut file)?.map(|run| (shard, run)));
        }
        let file = file.finish()?;
        for (shard, run) in new {
            let run = self.numbered(Arc::new(KeyRun::new(&file, run)));
            self.shards[shard].runs.push(run);
        }
        self.to_merge += MERGED_PER_ROW * ids.len();
        Ok(())
    }

    /// Writes some rows to a run.
    fn write(
        &self,
        keys: &KeyIds,
        rows: &[LeavingKey],
        after_key: &impl Fn(&[u32]) -> Result<Vec<ArrayRef>>,
        (run, file): (&mut RunBuilder, &mut FileWriter),
    ) -> Result<()> {
        let ids: Vec<u32> = rows.iter().map(|row| row.id).collect();
        let keys = self.format.keys.encode_columns(&keys.columns_of(&ids)?)?;
        let after_key = match &self.format.after_key {
            Some(codec) => Some(codec.encode(&after_key(&ids)?, ids.len())?),
            None => None,
        };
        for (row, LeavingKey { hash, .. }) in rows.iter().enumerate() {
            let after_key = after_key.as_ref().map_or(&[][..], |rows| rows.get(row));
            run.push(PageRow { hash: *hash, key: keys.row(row).data(), after_key }, file)?;
        }
        Ok(())
    }

    /// Numbers the pieces of a new run.
    fn numbered(&mut self, run: Arc<KeyRun>) -> NumberedRun {
        let first_piece = self.next_piece;
        self.next_piece += run.page_count() as u64;
        NumberedRun { run, number: first_piece, first_piece: Some(first_piece), old_first_piece: None }
    }

    /// The rows on disk of some keys, in parts that columns can hold. A key that is given twice is found
    /// once. The rows stay on disk until they are replaced or expire.
    ///
    /// **Errors**: the store cannot read.
    pub fn find(&self, keys: &KeyIds, ids: impl Iterator<Item = u32>) -> Result<Vec<FoundRows>> {
        let mut wanted = self.wanted(keys, ids.collect());
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        wanted.sort_unstable_by_key(|wanted| (wanted.hash, wanted.id));
        wanted.dedup_by_key(|wanted| wanted.id);
        let ids: Vec<u32> = wanted.iter().map(|wanted| wanted.id).collect();
        let encoded = self.format.keys.encode_columns(&keys.columns_of(&ids)?)?;
        let (mut found, mut found_ids, mut values) = (Vec::new(), Vec::new(), ByteSlices::default());
        let mut start = 0;
        for (at, shard) in self.shards.iter().enumerate() {
            let end =
                self.starts.get(at).map_or(wanted.len(), |end| wanted.partition_point(|key| key.hash < *end));
            for (run, numbered) in shard.runs.iter().enumerate().rev() {
                let mut hits: Vec<usize> = Vec::new();
                let of_run = (start..end).filter(|at| wanted[*at].may_be_in(run, &numbered.run));
                let of_run = of_run.map(|at| (wanted[at].hash, at));
                numbered.run.find(
                    of_run,
                    |at| encoded.row(at).data(),
                    |at, after_key| {
                        hits.push(at);
                        values.push(after_key);
                    },
                )?;
                hits.iter().for_each(|at| wanted[*at].runs = 0);
                found_ids.extend(hits.iter().map(|at| ids[*at]));
                if values.size_bytes() >= STEP.1 {
                    found.push(self.found(std::mem::take(&mut found_ids), &values)?);
                    values.clear();
                }
            }
            start = end;
        }
        if !found_ids.is_empty() {
            found.push(self.found(found_ids, &values)?);
        }
        Ok(found)
    }

    /// Those of the keys that pass the filter of some run.
    fn wanted(&self, keys: &KeyIds, mut ids: Vec<u32>) -> Vec<WantedKey> {
        // New keys get ids that count up, so most repeats go before they are hashed. `find` drops the rest.
        let mut seen = 0..0;
        ids.retain(|id| {
            let is_new = !seen.contains(id);
            seen = if *id == seen.end {
                seen.start..id + 1
            } else if is_new {
                *id..id + 1
            } else {
                seen.clone()
            };
            is_new
        });
        let room = 2 * ids.len() / self.shards.len();
        let mut of_shards: Vec<Vec<WantedKey>> =
            self.shards.iter().map(|_| Vec::with_capacity(room)).collect();
        let hashes = keys.hashes_of_ids(&ids);
        let shards: Vec<usize> = hashes.iter().map(|hash| self.shard_of(*hash)).collect();
        for ((id, hash), shard) in ids.into_iter().zip(hashes).zip(shards) {
            of_shards[shard].push(WantedKey { hash, id, runs: 0 });
        }
        for (shard, wanted) in self.shards.iter().zip(&mut of_shards) {
            let bits: Vec<FilterBits> = wanted.iter().map(|key| FilterBits::of(key.hash)).collect();
            for (at, NumberedRun { run, .. }) in shard.runs.iter().enumerate() {
                run.prefetch(wanted.iter().map(|key| key.hash).zip(bits.iter().copied()));
                for (key, bits) in wanted.iter_mut().zip(&bits) {
                    key.runs |= u32::from(run.may_hold(key.hash, *bits)) * run_bit(at);
                }
            }
        }
        of_shards.into_iter().flatten().filter(|key| key.runs != 0).collect()
    }

    fn found(&self, ids: Vec<u32>, after_key: &ByteSlices) -> Result<FoundRows> {
        Ok(FoundRows { ids, columns: self.decode_after_key(after_key.iter())? })
    }

    /// Forgets runs of which all rows have expired at `now`.
    pub fn drop_expired(&mut self, now: i64) {
        if now < FOREVER {
            self.shards.iter_mut().for_each(|shard| shard.runs.retain(|run| run.run.end() > now));
            self.merging = self.merging.take().filter(|merging| merging.end > now);
        }
    }

    /// How many rows [`DiskRows::compact`] would merge at most.
    #[inline]
    pub(crate) fn rows_to_merge(&self) -> usize {
        self.to_merge
    }

    /// Merges at most `rows_max` rows of runs, so that these stay few and use disk in proportion to the rows
    /// there are. A merge also drops rows that have expired at `now`.
    ///
    /// **Errors**: the store cannot read or write; nothing is lost then, and merges wait for the next put.
    pub fn compact(&mut self, now: i64, dropped: &DroppedRows<'_>, rows_max: usize) -> Result<()> {
        self.drop_expired(now);
        let to_merge = std::mem::take(&mut self.to_merge);
        let mut left = to_merge.min(rows_max);
        while left > 0 {
            // After an error the merge begins again: its runs are still there.
            let merging = self.merging.take().map_or_else(|| self.next_merge(), |merging| Ok(Some(merging)));
            let Some(mut merging) = merging? else { return Ok(()) };
            let (count, has_more) = merging.step(left, &self.format, dropped)?;
            left -= count;
            if has_more {
                self.merging = Some(merging);
            } else {
                self.finish(merging)?;
            }
        }
        self.to_merge = to_merge.saturating_sub(rows_max);
        Ok(())
    }

    /// Begins the next merge that is due, if there is one.
    fn next_merge(&mut self) -> Result<Option<RunningMerge>> {
        for _ in 0..self.shards.len() {
            let shard = self.next_shard;
            self.next_shard = (shard + 1) % self.shards.len();
            let rows: Vec<usize> = self.shards[shard].runs.iter().map(|run| run.run.row_count()).collect();
            // Runs that are being adopted come first. They may still grow, and others may come between them.
            let adopted = self.shards[shard].runs.partition_point(|run| run.first_piece.is_none());
            let first = adopted + first_to_merge(&rows[adopted..]);
            if first == rows.len() {
                continue;
            }
            let runs = self.shards[shard].runs[first..].iter().map(|run| Arc::clone(&run.run));
            let runs: Vec<Arc<KeyRun>> = runs.collect();
            let end = runs.iter().map(|run| run.end()).max().unwrap_or(FOREVER);
            return Ok(Some(RunningMerge {
                shard,
                has_oldest: first == 0,
                end,
                merge: Merge::new(runs.iter().map(Arc::clone))?,
                into: RunBuilder::new(&self.stores, rows[first..].iter().sum(), end),
                file: FileWriter::new(&self.stores)?,
                runs,
            }));
        }
        Ok(None)
    }

    /// Puts the new run in the place of those that were merged. Newer ones may have come meanwhile.
    fn finish(&mut self, merged: RunningMerge) -> Result<()> {
        let RunningMerge { shard, runs, into, mut file, .. } = merged;
        let new = into.finish(&mut file)?;
        let file = file.finish()?;
        let is_old = |known: &NumberedRun| runs.iter().any(|run| Arc::ptr_eq(run, &known.run));
        // If all of them have expired, so have the rows of the new one.
        let Some(at) = self.shards[shard].runs.iter().position(is_old) else { return Ok(()) };
        let number = self.shards[shard].runs[at].number;
        self.shards[shard].runs.retain(|known| !is_old(known));
        if let Some(new) = new {
            let new = NumberedRun { number, ..self.numbered(Arc::new(KeyRun::new(&file, new))) };
            self.shards[shard].runs.insert(at, new);
        }
        Ok(())
    }

    /// The newest row of each key of one of [`DiskRows::shard_count`] shards.
    ///
    /// **Errors**: the store cannot read.
    pub fn scan(&self, shard: usize) -> Result<RowScan> {
        Ok(RowScan { merge: Merge::new(self.shards[shard].runs.iter().map(|run| Arc::clone(&run.run)))? })
    }

    /// A new space in the same store.
    ///
    /// **Errors**: the store cannot be opened.
    pub fn space(&self) -> Result<StateSpace> {
        Ok(self.stores.space()?)
    }

    /// See [`DiskRows::scan`].
    pub fn shard_count(&self) -> usize {
        self.shards.len()
    }

    /// The columns after the key, from bytes.
    pub fn decode_after_key<'a>(&self, rows: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        self.format.after_key.as_ref().map_or_else(|| Ok(Vec::new()), |codec| codec.decode(rows))
    }

    /// All rows as pieces of a checkpoint. The pieces keep them on disk until they are written. With
    /// `unseen` they also give their runs as they are.
    pub(crate) fn frozen(&self, unseen: Option<UnseenRows>) -> Vec<FrozenPiece> {
        let mut pieces = Vec::new();
        for NumberedRun { run, number, first_piece, .. } in self.shards.iter().flat_map(|shard| &shard.runs) {
            let first_piece = first_piece.expect("adoption ends before a barrier");
            let origin = Origin::Run(RunOrigin { number: *number, row_count: run.row_count() });
            let step = (PIECE_ROWS * run.page_count() / run.row_count()).max(1);
            let whole = |unseen| WholeRun {
                run: Arc::clone(run),
                number: *number,
                first_piece,
                shape: self.shape,
                unseen,
            };
            let whole = unseen.map(whole).map(Arc::new);
            for (piece, start) in (0..run.page_count()).step_by(step).enumerate() {
                let (format, run) = (Arc::clone(&self.format), Arc::clone(run));
                let pages = start..run.page_count().min(start + step);
                let rows = move || -> FrozenBatches {
                    let (format, run) = (Arc::clone(&format), Arc::clone(&run));
                    let steps = read_steps(Arc::clone(&run), pages.clone());
                    Box::new(steps.map(move |pages| Ok(origin.mark(format.batch(&run, pages)?)?)))
                };
                let (number, rows) = (first_piece + piece as u64, Arc::new(rows));
                pieces.push(match &whole {
                    Some(whole) => FrozenPiece::OfRun(number, rows, Arc::clone(whole)),
                    None => FrozenPiece::NumberedBatches(number, rows),
                });
            }
        }
        pieces
    }

    /// Bytes of memory held, roughly.
    pub fn size_bytes(&self) -> usize {
        let runs = self.shards.iter().flat_map(|shard| &shard.runs);
        runs.map(|run| size_of::<NumberedRun>() + run.run.size_bytes()).sum()
    }
}

/// Reads rows on disk, some at a time.
pub struct RowScan {
    merge: Merge,
}

impl RowScan {
    /// Calls `take` with the next rows: the bytes of the key, which compare like the key, and those after it.
    /// Stops after `count` rows, or at the bytes that a column can hold. Whether there may be more.
    ///
    /// **Errors**: the store cannot read; those of `take`.
    pub fn step(&mut self, count: usize, mut take: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<bool> {
        self.merge.step((count, STEP.1), |row| take(row.key, row.after_key))
    }
}

#[cfg(test)]
pub(crate) mod tests;
