//! What the connectors of PostgreSQL share: how a server is reached, what its errors mean, its tables and its
//! values. Also what both sources of change data capture share. It must not know a connector.

pub mod catalog;
pub mod cdc;
pub mod checksum;
mod connect;
mod failure;
mod local_times;
mod padding;
mod server;
pub mod stored;
mod tls;
pub mod values;

pub use catalog::{Column, Table, TableName, UniqueIndex, quote};
pub use connect::{Connection, Socket};
pub use failure::{REFUSED, UNREACHABLE, failure, of_state, refused, refused_login, unreachable};
pub use local_times::{FIRST_TIMESTAMP, LAST_TIMESTAMP, LocalTimes, Shift};
pub use padding::Padding;
pub use server::{Server, SslMode, TlsNames, is_reference};
