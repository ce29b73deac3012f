//! Elasticsearch and OpenSearch: `elasticsearch_sink` writes a document for each row.
//!
//! ```text
//! options, settings   what a user sets
//! id, index           where the document of a row is
//! piece               the last change of each document, in its stored form
//! migrate             the state of earlier releases
//! writer              rows -> pieces, written ahead or sent at once
//! sink                the factory, and the publisher of pieces
//! item                the conditional writes of one change, and what their answers mean
//! document            merges that the server would get wrong, and whose a document is
//! rollover            finds repeated rows in the older indexes of an alias
//! bulk                pieces -> bulk requests
//! client              hosts, logins and TLS
//! inspect             whether the index is there and writable
//! keys                the keys of an index, for a rebuild
//! targets             what a name stands for, and whether that is still the same
//! ```

mod bulk;
mod client;
mod document;
mod id;
mod index;
mod inspect;
mod item;
mod keys;
mod migrate;
pub mod options;
mod piece;
mod rollover;
mod settings;
mod sink;
mod targets;
mod writer;

#[cfg(test)]
mod loss_tests;
#[cfg(test)]
mod mock;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod server_tests;
#[cfg(test)]
mod tests;

pub use keys::ElasticsearchKeys;
pub use sink::ElasticsearchSink;
