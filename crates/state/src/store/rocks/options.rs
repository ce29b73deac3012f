//! How RocksDB is configured: the worker's database of blocks, and the database of each keyed table.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompactionStyle, DBCompressionType, DataBlockIndexType,
    InfoLogger, LogLevel, Options, UniversalCompactOptions, WriteBufferManager,
};

/// Values of this size or more go to blob files. **Units**: bytes.
const BLOB_BYTES_MIN: u64 = 4 << 10;
/// Size of the partitions of indexes and filters. **Units**: bytes.
const METADATA_BLOCK_BYTES: usize = 4 << 10;
/// A blob file is closed at this size. **Units**: bytes.
const BLOB_FILE_BYTES: u64 = 64 << 20;
/// Checkpoints hold SST files, so a newer RocksDB must not change their format by itself.
const SST_FORMAT_VERSION: i32 = 6;
/// Three of them compact, so that one long compaction does not let the files of all tables pile up.
const BACKGROUND_JOBS_MIN: usize = 4;

/// The cache of all databases of a worker. **Units**: `memory` in bytes, with the write buffers.
pub(super) fn cache(memory: usize) -> Cache {
    Cache::new_lru_cache(memory.max(16 << 20))
}

fn set_common(options: &mut Options, cache: &Cache) {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    // A look-up decompresses a whole block, so blocks are small. But a compaction holds the index of its
    // file several times, outside the cache: long keys must share their prefixes there.
    blocks.set_block_size(2 << 10);
    blocks.set_index_block_restart_interval(8);
    blocks.set_format_version(SST_FORMAT_VERSION);
    // Filters and indexes of many keys are larger than the cache. In partitions, a look-up reads only what it
    // needs of them.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_metadata_block_size(METADATA_BLOCK_BYTES);
    blocks.set_bloom_filter(10.0, false);
    blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    options.set_block_based_table_factory(&blocks);
    let jobs = std::thread::available_parallelism().map_or(1, usize::from).max(BACKGROUND_JOBS_MIN);
    options.set_max_background_jobs(jobs as i32);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_open_files(256);
    // RocksDB's own log file would grow without a limit.
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Error, |level, line| {
        if matches!(level, LogLevel::Error | LogLevel::Fatal) {
            tracing::warn!("RocksDB: {line}");
        }
    }));
}

/// Those of the database of blocks.
pub(super) fn of_blocks(memory: usize, cache: &Cache) -> Options {
    let write_buffers = (memory / 2).max(8 << 20);
    let mut options = Options::default();
    set_common(&mut options, cache);
    options.create_if_missing(true);
    options.set_blob_cache(cache);
    options.set_write_buffer_size((write_buffers / 2).min(64 << 20));
    // They take their room from the cache only while they are filled, so keyed tables can use all of it.
    let manager = WriteBufferManager::new_write_buffer_manager_with_cache(write_buffers, true, cache.clone());
    options.set_write_buffer_manager(&manager);
    options.set_enable_blob_files(true);
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options.set_blob_file_size(BLOB_FILE_BYTES);
    // Blocks are written and read about once. Compressing them costs more than it saves.
    options.set_blob_compression_type(DBCompressionType::None);
    options
}

/// Those of a keyed table.
pub(super) fn of_tables(cache: &Cache) -> Result<Options, rocksdb::Error> {
    // The crate has no setters for these.
    let text = "file_checksum_gen_factory=FileChecksumGenCrc32cFactory;allow_fallocate=false";
    let mut options = Options::default().get_options_from_string(text)?;
    set_common(&mut options, cache);
    // Every file that a compaction writes is uploaded, and this style writes the fewest.
    options.set_compaction_style(DBCompactionStyle::Universal);
    let mut universal = UniversalCompactOptions::default();
    universal.set_max_size_amplification_percent(100);
    universal.set_size_ratio(20);
    options.set_universal_compaction_options(&universal);
    options.set_level_zero_file_num_compaction_trigger(6);
    // Weir's own filter keeps most absent keys away, so the oldest files need none.
    options.set_optimize_filters_for_hits(true);
    options.set_target_file_size_base(32 << 20);
    options.set_compaction_readahead_size(256 << 10);
    // Each generation has a copy of the manifest.
    options.set_max_manifest_file_size(256 << 10);
    options.set_max_file_opening_threads(1);
    options.set_skip_stats_update_on_db_open(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    Ok(options)
}
