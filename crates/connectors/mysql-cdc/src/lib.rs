//! MySQL's change data capture: `mysql_cdc_source` reads a snapshot of tables, and then their changes from
//! the binary log. Both are printed as `jdbc` prints values, so that one decoder serves all three.
//!
//! ```text
//! options     the connector's description, and its SQL tables
//! settings    the settings of the source
//! gtid        sets of transactions, by GTIDs or by places in the log
//! position    what checkpoints store
//! migrate     what earlier releases stored -> today's form
//! session     a connection with time limits
//! history     does the server have what follows a position?
//! log         the log as entries
//! start_time  the point of the log that belongs to a time
//! shared      what the sources of a job have in common
//! inspect     can this table be followed?
//! column      types, and how keys are compared
//! definition  the columns at one point of the log
//! locate      relates the catalog to such a point
//! layout      rows of the log -> printed values, with `value` and `json`
//! geometry    spatial values as JSON
//! statement   what a logged statement does to a table
//! prepared    has an XA transaction from before the start written it?
//! cascade     may a foreign key have?
//! output      rows -> batches, each with the positions after it
//! view        a table as it was after a set of transactions, without a lock
//! verify      does the table have the rows that the job has read?
//! snapshot    tables in key order, in segments
//! changes     the log -> changes of one table that its snapshot does not contain
//! follow      runs these two for all tables of a source
//! reader      runs that beside the task
//! replay      the rounds of a rebuild
//! source      the factory
//! ```

mod cascade;
mod changes;
mod column;
mod definition;
mod follow;
mod geometry;
mod gtid;
mod history;
mod inspect;
mod json;
mod layout;
mod locate;
mod log;
mod migrate;
pub mod options;
mod output;
mod position;
mod prepared;
mod reader;
mod replay;
mod session;
mod settings;
mod shared;
mod snapshot;
mod source;
mod start_time;
mod statement;
mod value;
mod verify;
mod view;

#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;

pub use source::MysqlCdcSource;
