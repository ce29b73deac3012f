//! The checkpoint store and its content: names of objects, manifests, state objects, and the rules for their
//! deletion.
//!
//! Workers write and read state objects. The coordinator writes and reads manifests, and deletes objects.
//! This crate must not know when checkpoints are taken, how state is encoded, or the protocol between the
//! two.

pub mod envelope;
pub mod layout;
pub mod letters;
pub mod manifest;
pub mod output;
pub mod retention;
pub mod state_object;
pub mod store;
pub mod task_state;

pub mod error;

mod json;
mod migrate;
mod packed;
mod section_index;

pub use error::CheckpointError;
pub use layout::{Incarnation, ManifestLocation};
pub use manifest::{
    ChannelState, CheckpointKind, Manifest, ObjectRef, OperatorState, RangeWatermark, SectionRef,
    SeenSections, SplitState, SubtaskState, TableScope, TableState,
};
pub use output::OutputState;
pub use section_index::{Packing, SectionIndex};
pub use state_object::StateObjectWriter;
pub use store::{
    CheckpointStore, ListedObject, LocalCheckpoints, MemoryCheckpoints, ObjectStoreCheckpoints, OpenStore,
    S3Options, StoreOptions, open, read_manifest, write_manifest,
};
pub use task_state::{INPUT_END_TABLE, OperatorTaskState, TaskState};

/// Result of this crate.
pub type Result<T, E = CheckpointError> = std::result::Result<T, E>;
