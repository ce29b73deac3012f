//! A trial: the interface of [`super::DiskRows`] on RocksDB, to measure it against runs. A spill writes
//! sorted files and ingests them, a batch is one multi-get, and a compaction filter drops expired rows.
//!
//! It is not for use: databases are never closed, deletions stay rows, a checkpoint reads all rows, and a
//! restore goes key by key. Variables of the environment choose it and tune it:
//!
//! ```text
//! WEIR_TRIAL_ROCKS     a directory; each table gets a database below it
//! WEIR_TRIAL_OPTIONS   a RocksDB option string, over `OPTIONS`
//! WEIR_TRIAL_BY_HASH   1: rows are sorted by the hashes of their keys, as in runs; 0: by their keys
//! WEIR_TRIAL_FILE_KB   the size of ingested files
//! WEIR_TRIAL_CACHE_KB  the block cache that all tables share
//! WEIR_TRIAL_FILL      1: look-ups fill it
//! WEIR_TRIAL_FILTER_KB a Bloom filter of the whole table, asked before RocksDB; 0: none
//! WEIR_TRIAL_NO_COLD   no cold keys, with either store (`keyed/cold.rs`)
//! ```

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use arrow_array::{ArrayRef, RecordBatch};
use rocksdb::{
    BlockBasedOptions, Cache, CompactionDecision, DB, DBRawIterator, IngestExternalFileOptions, Options,
    ReadOptions, SstFileWriter,
};

use super::filter::{FilterBits, KeyFilter};
use super::{FOREVER, Format, FoundRows, PUT_STEP, STEP};
use crate::key_ids::KeyIds;
use crate::layout::{BATCH_ROWS, group_of};
use crate::sizes::steps;
use crate::state_table::FrozenBatches;
use crate::{ByteSlices, FrozenPiece, Result, StateError, StateStores};

const OPTIONS: &str = "create_if_missing=true;compression=kNoCompression;max_open_files=-1;\
    max_background_jobs=2;stats_dump_period_sec=0;verify_sst_unique_id_in_manifest=false;\
    force_consistency_checks=false;compaction_verify_record_count=false";
const COLUMN: &str = "default";
/// Keys of one multi-get. Their blocks stay pinned until it is done.
const KEYS_AT_ONCE: usize = 256;
const WORD: usize = size_of::<u64>();

fn knob(name: &str, default: usize) -> usize {
    let value = std::env::var(format!("WEIR_TRIAL_{name}")).ok();
    value.map_or(default, |value| value.parse().expect("a knob is a number"))
}

/// The rows of one table.
pub(super) struct RocksRows {
    directory: PathBuf,
    format: Arc<Format>,
    stores: StateStores,
    /// Bytes of the hash before each key.
    prefix: usize,
    file_bytes: u64,
    read: ReadOptions,
    /// Since the first spill.
    opened: Option<Opened>,
    /// For the compaction filter.
    now: Arc<AtomicI64>,
    /// Of indexes and filters, after the last spill.
    reader_bytes: usize,
    spill_count: u64,
}

struct Opened {
    db: &'static DB,
    options: Options,
    /// Bytes of the expiry before each value. Tables whose first rows never expire have none.
    stamp: usize,
    filter: Option<KeyFilter>,
}

/// A key to be sorted: its first bytes, and its place.
struct SortKey {
    head: [u64; 2],
    at: u32,
    /// About those of its row.
    bytes: u32,
}

fn sorted(keys: &ByteSlices, bytes: impl Fn(usize) -> u32) -> Vec<SortKey> {
    let sort_key = |(at, key): (usize, &[u8])| {
        let (mut head, length) = ([0; 2 * WORD], key.len().min(2 * WORD));
        head[..length].copy_from_slice(&key[..length]);
        let head = u128::from_be_bytes(head);
        SortKey { head: [(head >> 64) as u64, head as u64], at: at as u32, bytes: bytes(at) }
    };
    let mut order: Vec<SortKey> = keys.iter().enumerate().map(sort_key).collect();
    let whole = |key: &SortKey| keys.get(key.at as usize);
    order.sort_unstable_by(|a, b| a.head.cmp(&b.head).then_with(|| whole(a).cmp(whole(b))));
    order
}

impl RocksRows {
    /// `None` unless the environment asks for the trial.
    pub(super) fn chosen(stores: &StateStores, format: &Arc<Format>) -> Option<Self> {
        static TABLES: AtomicU64 = AtomicU64::new(0);
        let root = PathBuf::from(std::env::var_os("WEIR_TRIAL_ROCKS")?);
        let mut read = ReadOptions::default();
        read.fill_cache(knob("FILL", 0) == 1);
        Some(RocksRows {
            directory: root.join(TABLES.fetch_add(1, Relaxed).to_string()),
            format: Arc::clone(format),
            stores: stores.clone(),
            prefix: WORD * knob("BY_HASH", 0),
            file_bytes: (knob("FILE_KB", 8 << 10) as u64) << 10,
            read,
            opened: None,
            now: Arc::new(AtomicI64::new(i64::MIN)),
            reader_bytes: 0,
            spill_count: 0,
        })
    }

    fn open(&self, expires: bool) -> std::result::Result<Opened, rocksdb::Error> {
        static CACHE: OnceLock<Cache> = OnceLock::new();
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(CACHE.get_or_init(|| Cache::new_lru_cache(knob("CACHE_KB", 8 << 10) << 10)));
        blocks.set_bloom_filter(10.0, false);
        let mut options = Options::default();
        options.set_block_based_table_factory(&blocks);
        let tuned = std::env::var("WEIR_TRIAL_OPTIONS").unwrap_or_default();
        let mut options = options.get_options_from_string(OPTIONS)?.get_options_from_string(tuned)?;
        if expires {
            let now = Arc::clone(&self.now);
            options.set_compaction_filter("expiry", move |_: u32, _: &[u8], value: &[u8]| {
                let end = value.first_chunk().map_or(FOREVER, |end| i64::from_le_bytes(*end));
                if end <= now.load(Relaxed) { CompactionDecision::Remove } else { CompactionDecision::Keep }
            });
        }
        let db = DB::open_cf_with_opts(&options, &self.directory, [(COLUMN, options.clone())])?;
        let words = Some((knob("FILTER_KB", 0) << 10) / WORD).filter(|words| *words > 0);
        let filter = words.map(|words| KeyFilter::of_words(vec![0; words], &self.stores));
        Ok(Opened { db: Box::leak(Box::new(db)), options, stamp: WORD * usize::from(expires), filter })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.opened.is_none()
    }

    /// RocksDB cannot be asked for a hash alone.
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let passes = |filter: &KeyFilter| filter.may_hold(FilterBits::of(hash));
        self.opened.as_ref().is_some_and(|opened| opened.filter.as_ref().is_none_or(passes))
    }

    pub(super) fn set_now(&self, now: i64) {
        if now < FOREVER {
            self.now.store(now, Relaxed);
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        let filter = self.opened.as_ref().and_then(|opened| opened.filter.as_ref());
        self.reader_bytes + filter.map_or(0, KeyFilter::size_bytes)
    }

    /// Some keys as RocksDB has them.
    fn encode(&self, keys: &KeyIds, ids: &[u32]) -> Result<ByteSlices> {
        let mut encoded = ByteSlices::default();
        for ids in ids.chunks(PUT_STEP.0) {
            let rows = self.format.keys.encode_columns(&keys.columns_of(ids)?)?;
            let hashes = if self.prefix > 0 { keys.hashes_of_ids(ids) } else { Vec::new() };
            for (at, row) in rows.iter().enumerate() {
                encoded.push_with(|bytes| {
                    hashes.get(at).into_iter().for_each(|hash| bytes.extend_from_slice(&hash.to_be_bytes()));
                    bytes.extend_from_slice(row.data());
                });
            }
        }
        Ok(encoded)
    }

    /// As [`super::DiskRows::put`].
    pub(super) fn put(
        &mut self,
        keys: &KeyIds,
        ids: &[u32],
        after_key: impl Fn(&[u32]) -> Result<Vec<ArrayRef>>,
        size_of: impl Fn(u32) -> usize,
        end: i64,
    ) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        if self.opened.is_none() {
            self.opened = Some(self.open(end < FOREVER).map_err(StateError::other)?);
        }
        let encoded = self.encode(keys, ids)?;
        let order = sorted(&encoded, |at| u32::try_from(size_of(ids[at])).unwrap_or(u32::MAX));
        let Opened { db, options, stamp, filter } = self.opened.as_mut().expect("it was just opened");
        if let Some(filter) = filter {
            ids.chunks(KEYS_AT_ONCE).for_each(|ids| filter.insert_all(&keys.hashes_of_ids(ids)));
        }
        let (mut paths, mut stamped) = (Vec::new(), Vec::new());
        let mut parts = steps(&order, PUT_STEP, |key| key.bytes as usize).peekable();
        while parts.peek().is_some() {
            let path = self.directory.join(format!("spill-{}-{}", self.spill_count, paths.len()));
            let mut file = SstFileWriter::create(options);
            file.open(&path).map_err(StateError::other)?;
            while let Some(part) = parts.next_if(|_| file.file_size() < self.file_bytes) {
                let ids: Vec<u32> = part.iter().map(|key| ids[key.at as usize]).collect();
                let values = match &self.format.after_key {
                    Some(codec) => Some(codec.encode(&after_key(&ids)?, ids.len())?),
                    None => None,
                };
                for (row, key) in part.iter().enumerate() {
                    let mut value = values.as_ref().map_or(&[][..], |values| values.get(row));
                    if *stamp > 0 {
                        stamped.clear();
                        stamped.extend_from_slice(&end.to_le_bytes());
                        stamped.extend_from_slice(value);
                        value = &stamped;
                    }
                    file.put(encoded.get(key.at as usize), value).map_err(StateError::other)?;
                }
            }
            file.finish().map_err(StateError::other)?;
            paths.push(path);
        }
        let mut ingest = IngestExternalFileOptions::default();
        ingest.set_move_files(true);
        db.ingest_external_file_opts(&ingest, paths).map_err(StateError::other)?;
        let readers = db.property_int_value("rocksdb.estimate-table-readers-mem");
        self.reader_bytes = readers.map_err(StateError::other)?.unwrap_or(0) as usize;
        self.spill_count += 1;
        Ok(())
    }

    /// As [`super::DiskRows::find`].
    pub(super) fn find(&self, keys: &KeyIds, mut ids: Vec<u32>) -> Result<Vec<FoundRows>> {
        let Some(Opened { db, stamp, filter, .. }) = &self.opened else { return Ok(Vec::new()) };
        ids.sort_unstable();
        ids.dedup();
        if let Some(filter) = filter {
            let bits: Vec<FilterBits> = keys.hashes_of_ids(&ids).into_iter().map(FilterBits::of).collect();
            filter.prefetch(bits.iter().copied());
            let mut passes = bits.into_iter().map(|bits| filter.may_hold(bits));
            ids.retain(|_| passes.next() == Some(true));
        }
        let encoded = self.encode(keys, &ids)?;
        let column = db.cf_handle(COLUMN).expect("it was opened with it");
        let (mut found, mut found_ids, mut values) = (Vec::new(), Vec::new(), ByteSlices::default());
        let order = sorted(&encoded, |_| 0);
        for (number, part) in order.chunks(KEYS_AT_ONCE).enumerate() {
            let wanted = part.iter().map(|key| encoded.get(key.at as usize));
            for (key, value) in part.iter().zip(db.batched_multi_get_cf_opt(column, wanted, true, &self.read))
            {
                if let Some(value) = value.map_err(StateError::other)? {
                    found_ids.push(ids[key.at as usize]);
                    values.push(&value[*stamp..]);
                }
            }
            let is_last = (number + 1) * KEYS_AT_ONCE >= order.len();
            if !found_ids.is_empty() && (is_last || values.size_bytes() >= STEP.1) {
                let columns = self.format.after_key.as_ref().map(|codec| codec.decode(values.iter()));
                let columns = columns.transpose()?.unwrap_or_default();
                found.push(FoundRows { ids: std::mem::take(&mut found_ids), columns });
                values.clear();
            }
        }
        Ok(found)
    }

    /// All rows as they are now, if there are any.
    pub(super) fn scan(&self) -> Option<RocksScan> {
        let Opened { db, stamp, .. } = self.opened.as_ref()?;
        let mut read = ReadOptions::default();
        read.fill_cache(false);
        let mut rows = db.raw_iterator_opt(read);
        rows.seek_to_first();
        Some(RocksScan { rows, prefix: self.prefix, stamp: *stamp })
    }

    /// All rows, as a piece of a checkpoint. Their key groups follow from their hashes.
    pub(super) fn frozen(&self) -> Option<FrozenPiece> {
        let (mut scan, format) = (self.scan()?, Arc::clone(&self.format));
        assert!(self.prefix > 0, "checkpoints of the trial need WEIR_TRIAL_BY_HASH=1");
        let batches = std::iter::from_fn(move || scan.rows.valid().then(|| Ok(scan.batch(&format)?)));
        let batches: FrozenBatches = Box::new(batches);
        Some(FrozenPiece::once(batches))
    }
}

/// Reads all rows of a table.
pub(super) struct RocksScan {
    rows: DBRawIterator<'static>,
    prefix: usize,
    stamp: usize,
}

impl RocksScan {
    /// As [`super::RowScan::step`].
    pub(super) fn step(
        &mut self,
        count: usize,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<bool> {
        let prefix = self.prefix;
        self.whole_keys(count, |key, value| take(&key[prefix..], value))
    }

    fn whole_keys(&mut self, count: usize, mut take: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<bool> {
        let mut bytes = 0;
        for _ in 0..count {
            let Some((key, value)) = self.rows.item().filter(|_| bytes < STEP.1) else { break };
            bytes += key.len() + value.len();
            take(key, &value[self.stamp..])?;
            self.rows.next();
        }
        self.rows.status().map_err(StateError::other)?;
        Ok(self.rows.valid())
    }

    fn batch(&mut self, format: &Format) -> Result<RecordBatch> {
        let (mut groups, mut keys, mut values) = (Vec::new(), ByteSlices::default(), ByteSlices::default());
        self.whole_keys(BATCH_ROWS, |key, value| {
            let (hash, key) = key.split_first_chunk().ok_or(StateError::Damaged)?;
            groups.push(group_of(u64::from_be_bytes(*hash), format.key_group_count));
            keys.push(key);
            values.push(value);
            Ok(())
        })?;
        let mut columns = format.keys.decode(keys.iter())?;
        if let Some(codec) = &format.after_key {
            columns.extend(codec.decode(values.iter())?);
        }
        format.layout.keyed_batch(groups, columns)
    }
}
