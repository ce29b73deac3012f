//! Checkpoints on the worker. Snapshots of tasks are encoded and uploaded while the stream goes on. State to
//! restore is fetched, verified and filtered by key group. Tasks and `agent` use this room; it decides
//! nothing.

pub mod buffers;
pub mod copies;
pub mod encode;
pub mod in_flight;
pub mod input_end;
pub mod layers;
pub mod letters;
mod lost_objects;
pub mod migrate;
pub mod objects;
pub mod pieces;
pub mod plan_hash;
pub mod recent_output;
pub mod restore;
pub mod reuse;
pub mod rollback;
pub mod sink_log;
pub mod stores;
pub mod take;
#[cfg(test)]
mod test_columns;
pub mod throttle;
pub mod unread;
pub mod upload;

pub use stores::CheckpointStores;
pub use take::{OperatorSnapshot, TaskSnapshot};
pub use upload::{Checkpointing, TriggerOrder};
