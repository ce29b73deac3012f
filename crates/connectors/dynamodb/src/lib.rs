//! DynamoDB: `dynamodb_sink` keeps the last row of each key as an item
//! (`docs/internals/design/keyed-sinks.md`).
//!
//! ```text
//! options   settings, and SQL tables as settings
//! sink      the factory, and the checks at submission
//! table     what DynamoDB says of a table; requests that wait for it
//! value     values -> attributes, with their sizes
//! item      rows -> keys and items, within DynamoDB's limits
//! buffer    the last change of each key, and its stored form
//! writer    writes that ahead, or at once in batches
//! publish   writes a checkpoint's items, each unless the table has a newer one
//! keys      the keys of a table, for a rebuild
//! ```

mod buffer;
mod item;
mod keys;
pub mod options;
mod publish;
mod sink;
mod table;
mod value;
mod writer;

#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;

pub use keys::DynamoDbKeys;
pub use sink::DynamoDbSink;
