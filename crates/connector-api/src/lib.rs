//! The contracts of connectors and functions: sources, sinks, lookup tables, catalogs, and their registry.
//!
//! `connectors` implements them, `worker` calls them, and `coordinator` asks them. This crate must not know
//! any concrete connector, nor tasks, nor keyed state: an edit there would rebuild all connectors.

pub mod bad_record;
pub mod call;
pub mod catalog;
pub mod clock;
pub mod commit;
#[doc(hidden)]
pub mod committers;
pub mod connector;
pub mod dead_letter;
pub mod division;
pub mod equal_items;
pub mod job_files;
#[doc(hidden)]
pub mod job_log;
pub mod json_rows;
pub mod lookup;
pub mod metrics;
#[doc(hidden)]
pub mod own_credentials;
pub mod places;
pub mod process;
pub mod promotion;
pub mod reconcile;
mod registry;
pub mod rehearsal;
pub mod replay;
pub mod shared_log;
pub mod sink;
pub mod source;
pub mod stage;
pub mod target;
pub mod text;

pub use bad_record::BadRecord;
pub use clock::SystemClock;
pub use commit::{CommitContext, CommitControl, CommitLease, CommittedCut};
pub use connector::{SettingsMap, Sink, SinkFactory, Source, SourceFactory, checked};
pub use json_rows::JsonRows;
pub use metrics::{Gauges, OperatorMetrics};
pub use registry::Registry;
pub use sink::{
    BackgroundDelivery, Committable, OutputPiece, PinnedOutput, PreparedItem, PreparedOutput, SinkCommitter,
    SinkContext, SinkCut, SinkLeftovers, SinkReport, SinkState, SinkWriter, WriteAheadLog,
};
pub use source::{
    ReaderContext, RetiredReader, SourceEvent, SourceReader, Split, SplitEvent, SplitPosition, SplitStart,
    Stall,
};
pub use weir_core::OperatorError;
pub use weir_core::memory_budget::{BufferShare, MemoryBudget, Reservation};
pub use weir_core::row_table::StateScope;

/// Rows that a sink keeps in a checkpoint.
pub type StateTable = weir_core::row_table::RowTable<std::convert::Infallible>;

/// The result of connectors and operators.
pub type Result<T, E = OperatorError> = std::result::Result<T, E>;
