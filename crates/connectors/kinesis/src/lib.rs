//! The source and the sink for Amazon Kinesis Data Streams. See `docs/internals/design/kinesis.md`.

mod aggregate;
mod courier;
mod fetcher;
mod frontier;
pub mod options;
mod page;
mod reader;
mod sink;
mod source;
mod source_settings;
mod stream;
mod table;

#[cfg(test)]
mod model;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod source_tests;

pub use sink::KinesisSink;
pub use source::KinesisSource;
