//! MySQL's change data capture: `mysql_cdc_source` reads a snapshot of a table, and then its changes from the
//! binary log. Both are printed as `jdbc` prints values, so that one decoder serves all three.
//!
//! ```text
//! options     the connector's description, and its SQL tables
//! settings    the settings of the source
//! gtid        sets of transactions
//! position    what checkpoints store
//! session     a connection with time limits; does the server have what follows a position?
//! inspect     can this table be followed?
//! column      types, and how keys are compared
//! layout      rows of the log -> printed values, with `value` and `json`
//! geometry    spatial values as JSON
//! statement   what a logged statement does to the table
//! prepared    has an XA transaction from before the start written it?
//! output      rows -> batches, each with the position after it
//! view        the table as it was after a set of transactions, without a lock
//! verify      does the table have the rows that the job has read?
//! snapshot    the table in key order, in segments
//! changes     the log -> changes that the snapshot does not contain
//! reader      runs these two beside the task
//! source      the factory
//! ```

mod changes;
mod column;
mod geometry;
mod gtid;
mod inspect;
mod json;
mod layout;
pub mod options;
mod output;
mod position;
mod prepared;
mod reader;
mod session;
mod settings;
mod snapshot;
mod source;
mod statement;
mod value;
mod verify;
mod view;

#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;

pub use source::MysqlCdcSource;
