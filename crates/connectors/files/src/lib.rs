//! Files: the source `file_source` and the sinks `file_sink` and `append_sink`.
//!
//! Reading: `enumerate.rs` lists files and cuts them into splits. `blocks.rs` reads a split as blocks of
//! whole records, away from the data threads, and `text.rs` decodes them; `parquet.rs` reads Parquet.
//! `reader.rs` emits the rows, `position.rs` has its positions, and `signature.rs` recognizes files that are
//! not text. `layout.rs` finds how a file was saved. `lookup.rs` holds files in memory as a lookup table.
//! `input.rs` opens a file on disk or in a bucket, and `objects.rs` lists and reads the latter.
//! `compression.rs` and `encoding.rs` turn its bytes into text in UTF-8.
//! `infer.rs` finds the columns of files that no table declares, and `lake.rs` the tables that they are of.
//! `unread.rs` finds the input that a source would leave out. `rebuild.rs` and `round.rs` decide what the
//! rounds of a rebuild read.
//!
//! Writing: `part.rs` writes one part, and `writer.rs` puts the rows of a subtask into parts. `names.rs` has
//! their names, and `sink_state.rs` the state that checkpoints save. `commit.rs` describes what to publish,
//! `committer.rs` publishes it, and `join.rs` joins parts. Files are on disk or in a bucket (`storage.rs`,
//! `bucket.rs`). `pins.rs` protects hidden files that savepoints need. `append_sink.rs` writes ahead instead,
//! and `append_log.rs` appends to growing files. `partitions.rs` names directories after values, for both.
//! `published.rs` lets commands read what a sink has published in a bucket. `staged.rs` shows a joined file
//! exactly once, and `staged_upload.rs` in a bucket. `confine.rs` checks the paths that come out of a
//! savepoint, for source and sink. `success.rs` marks partitions for their readers, and `bucket_layout.rs`
//! decides whether a SQL table in a bucket gets any. `held_parts.rs` lets parts outlast checkpoints.
//! `overwrite.rs` finds and removes the files that a job replaces.
//!
//! `migrate.rs` converts what earlier releases stored.

pub mod append_log;
pub mod append_sink;
pub mod blocks;
pub mod bucket;
mod bucket_layout;
mod bucket_settings;
pub mod commit;
pub mod committer;
pub mod compression;
mod confine;
mod encoding;
pub mod enumerate;
mod held_parts;
pub mod infer;
pub mod input;
pub mod join;
mod lake;
pub mod layout;
pub mod lookup;
pub mod metadata;
mod migrate;
mod names;
mod objects;
pub mod options;
mod overwrite;
pub mod parquet;
pub mod part;
pub mod partitions;
pub mod pins;
mod places;
pub mod position;
pub mod published;
pub mod reader;
mod rebuild;
mod rehearsal;
mod retire;
mod round;
pub mod settings;
pub mod signature;
pub mod sink;
pub mod sink_settings;
pub mod sink_state;
pub mod source;
mod staged;
mod staged_upload;
pub mod storage;
mod success;
mod table;
pub mod text;
mod unread;
mod version;
pub mod writer;

pub use append_sink::AppendSink;
pub use lookup::FileLookup;
pub use sink::FileSink;
pub use source::FileSource;
pub use weir_connector_kit::guard::private;

#[cfg(test)]
mod append_tests;
#[cfg(all(test, feature = "schemas"))]
mod avro_tests;
#[cfg(test)]
mod bucket_access_tests;
#[cfg(test)]
mod bucket_kit;
#[cfg(test)]
mod bucket_partition_tests;
#[cfg(test)]
mod bucket_source_tests;
#[cfg(test)]
mod bucket_tests;
#[cfg(test)]
mod cloud_tests;
#[cfg(test)]
mod encoding_tests;
#[cfg(test)]
mod fence_tests;
#[cfg(test)]
mod overwrite_tests;
#[cfg(test)]
mod parquet_tests;
#[cfg(all(test, feature = "schemas"))]
mod protobuf_tests;
#[cfg(test)]
mod pruning_tests;
#[cfg(test)]
mod rebuild_tests;
#[cfg(test)]
mod rolling_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod sink_contract_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod source_found_tests;
#[cfg(test)]
mod source_resume_tests;
#[cfg(test)]
mod source_saved_tests;
#[cfg(test)]
mod source_schema_tests;
#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod success_tests;
#[cfg(test)]
mod types_tests;
