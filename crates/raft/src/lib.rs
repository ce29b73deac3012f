//! A table of values that several processes keep alike (Raft, by the crate of TiKV): the node that takes part
//! in elections and replicates the log, the log on disk, and the table as state machine. The coordinator
//! keeps its metadata in it.
//!
//! ```text
//! Handle::change -> node -> log on disk and at the other members -> committed -> Table::apply -> answer
//! ```
//! It must not know what the values are, nor how messages travel: [`SendMessage`] takes them, and
//! [`Handle::receive`] gets those of the others.

mod disk;
mod handle;
mod membership;
mod node;
mod output;
mod record;
mod storage;
mod table;

pub use disk::{Disk, Kept, LogFiles, StageSnapshot};
pub use handle::{Handle, NotChanged, NotLeading, Progress, Status};
pub use membership::{MemberId, first_snapshot, member_address, members};
pub use node::{Node, NodeError, NodeOptions, SendMessage};
pub use raft::eraftpb::Snapshot;
pub use table::{Change, Command, Diverged, Effect, Table};
