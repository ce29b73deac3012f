//! The connector `iceberg`: tables of Apache Iceberg behind a REST catalog.
//!
//! The crate `iceberg` decodes metadata, encodes manifests and has the partition transforms. Data files are
//! written and read here, with Weir's own Arrow and Parquet. So are the requests to the catalog, because a
//! commit must never be repeated without a look at its marker.

pub mod options;
mod places;
mod settings;

mod avro_header;
mod base_snapshot;
mod catalog;
mod columns;
mod error;
mod partition;
mod snapshot;
mod store;

mod commit;
mod data_file;
mod definition;
mod maintenance;
mod marker;
mod namesake;
mod replaced_columns;
mod retire;
mod sink;
mod writer;

mod cursor;
mod parquet_file;
mod scan;
mod source;

pub use sink::IcebergSink;
pub use source::IcebergSource;

#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod foreign_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod test_table;
