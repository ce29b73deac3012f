//! PostgreSQL's change data capture: `postgres_cdc_source` reads a snapshot of a table, and then its changes
//! from a replication slot. The only room that knows the replication protocol.
//!
//! ```text
//! options     the connector's description, and its SQL tables
//! settings    the settings of the source
//! position    what checkpoints store, with `identity`
//! shards      the tables of a pattern, and their stored form
//! migrate     what earlier releases stored -> today's form
//! discovery   finds those that are created later
//! inspect     can this table be followed? With `storage` and `publication`
//! guard       has it changed outside its log?
//! slot        the replication slot: who may use it, and whether it has all changes
//! timeline    does the server's log contain what was read?
//! same_log    the same within one timeline
//! wire        a connection that gets values as text, also for replication
//! pgoutput    the messages of logical replication
//! decoder     messages -> changes of the declared columns
//! reselect    large values that a change lacks
//! emit        changes -> rows and bad records
//! output      rows -> batches, each with the position after it
//! snapshot    the table in key order, in segments
//! log         what the sources of one slot share, and its stream
//! changes     the stream -> changes that the snapshot does not contain
//! follower    runs the snapshot and the changes beside the task, with `progress`
//! reader      hands their rows to the task, and confirms checkpoints
//! source      the factory, which connects by `visit`
//! rebuild     reads the table again beside a running job
//! ```

mod changes;
mod decoder;
mod discovery;
mod emit;
mod follower;
mod guard;
mod identity;
mod inspect;
mod log;
mod migrate;
pub mod options;
mod outlook;
mod output;
mod pgoutput;
mod position;
mod progress;
mod publication;
mod reader;
mod rebuild;
mod reselect;
mod same_log;
mod settings;
mod shards;
mod slot;
mod snapshot;
mod source;
mod storage;
mod timeline;
mod visit;
mod wire;

#[cfg(test)]
mod change_tests;
#[cfg(test)]
mod history_tests;
#[cfg(test)]
mod migration_tests;
#[cfg(test)]
mod rebuild_tests;
#[cfg(test)]
mod refusal_tests;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod server_tests;
#[cfg(test)]
mod shard_tests;
#[cfg(test)]
mod shared_tests;
#[cfg(test)]
mod tests;

use weir_postgres::{checksum, stored};

pub use source::PostgresCdcSource;
