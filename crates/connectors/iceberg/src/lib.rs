//! The connector `iceberg`: tables of Apache Iceberg in a REST catalog or a directory.
//!
//! The crate `iceberg` decodes metadata, encodes manifests and has the partition transforms. Data files are
//! written and read here, with Weir's own Arrow and Parquet. So are the requests to the catalog, because a
//! commit must never be repeated without a look at its marker.

mod access;
mod access_options;
mod aws;
pub mod options;
mod places;
mod sink_settings;
mod source_options;
mod source_settings;

mod catalog;
mod directory;
mod rest;
mod session;
mod sql_catalog;
mod vended;

mod avro_header;
mod base_snapshot;
mod columns;
mod error;
mod file_directories;
mod partition;
mod snapshot;
mod store;

mod commit;
mod data_file;
mod definition;
mod lost_tags;
mod maintenance;
mod marker;
mod migrate;
mod receipt;
mod replaced_columns;
mod retire;
mod sink;
mod writer;

mod compaction;
mod keyed_rows;
mod live_files;
mod output;
mod position_deletes;
mod summary;
mod upsert;
mod write_options;

mod cursor;
mod equality;
mod parquet_file;
mod pruning;
mod rebuild;
mod route;
mod scan;
mod source;

pub use sink::IcebergSink;
pub use source::IcebergSource;
pub use sql_catalog::IcebergCatalogs;

#[cfg(test)]
mod aws_tests;
#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod directory_tests;
#[cfg(test)]
mod follow_tests;
#[cfg(test)]
mod foreign_tests;
#[cfg(test)]
mod pruning_tests;
#[cfg(test)]
mod rest_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod test_table;
#[cfg(test)]
mod upsert_tests;
