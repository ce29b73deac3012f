//! Tables of PostgreSQL, MySQL and MariaDB: a sink, a lookup table and a scan. The name and the options are
//! those of Flink's connector; there is no Java in it.
//!
//! ```text
//! options, sql       settings, and how a SQL table becomes them
//! catalog            a server's tables for `CREATE CATALOG`
//! address            the URL and the login
//! table              what a table holds, in the same terms for both dialects
//! dialect            what differs: postgres, mysql
//! link               a connection with time limits, and retries
//! encode             rows -> lines of text, if the table can hold them
//! piece              lines as they are written ahead
//! sink, preflight    the factory of the sink, and what it refuses at submission
//! buffer, writer     collects lines; writes them ahead, or at once
//! respelled          spares the rows that a rebuild finds under another spelling of their key
//! apply              lines -> the table, or the table of rejects
//! own_table          creates that table, and the one of markers
//! marker, publish    exactly once: one transaction for each slot and checkpoint
//! history, sample    whether a table was replaced or truncated
//! watch              the sink's regular look at that
//! lookup             keys -> rows
//! source, scan       pages of a table
//! filter             the conditions that a scan hands to the database
//! decode             printed rows -> columns
//! ```

mod address;
mod apply;
mod buffer;
mod catalog;
mod decode;
mod dialect;
mod encode;
mod filter;
mod history;
mod link;
mod lookup;
mod marker;
mod mysql;
pub mod options;
mod own_table;
mod piece;
mod postgres;
mod preflight;
mod publish;
mod respelled;
mod retire;
mod sample;
mod scan;
mod sink;
mod source;
mod sql;
mod table;
mod watch;
mod writer;

#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod read_tests;
mod rehearsal;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod sample_tests;
#[cfg(test)]
mod session_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod tests;

/// What `mysql-cdc` shares with this connector, so that both connect and print alike.
pub mod mysql_client {
    pub use crate::address::Url;
    pub use crate::mysql::{bytes, failure, open, print, print_value, showing_bytes_beyond_ascii};
}

pub use catalog::JdbcCatalogs;
pub use lookup::JdbcLookup;
pub use sink::JdbcSink;
pub use source::JdbcSource;
