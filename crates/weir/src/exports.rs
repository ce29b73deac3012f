//! What the library takes from the inner crates: the items that the manual teaches, and the types in their
//! signatures.

/// The contracts of sources, sinks and lookup tables.
///
/// A factory checks settings in the coordinator, and makes the readers, writers or tables on the workers.
/// [`EngineBuilder`](crate::EngineBuilder) registers it.
pub mod api {
    pub use weir_connector_api::{
        BackgroundDelivery, BadRecord, CommitContext, CommitControl, CommitLease, Committable, CommittedCut,
        Gauges, MemoryBudget, OperatorError, OutputPiece, PinnedOutput, PreparedItem, PreparedOutput,
        ReaderContext, Registry, Reservation, Result, RetiredReader, SettingsMap, Sink, SinkCommitter,
        SinkContext, SinkCut, SinkFactory, SinkLeftovers, SinkReport, SinkState, SinkWriter, Source,
        SourceEvent, SourceFactory, SourceReader, Split, SplitEvent, SplitPosition, SplitStart, Stall,
        StateScope, StateTable, WriteAheadLog, connector, division, lookup, places, promotion, reconcile,
        rehearsal, replay, shared_log, sink, source,
    };
}

/// Submits and commands the jobs of a cluster, as the command line does.
pub mod client {
    pub use weir_client::{connection, jobs, submission};
}

/// Batches, settings and ids, which the traits of [`api`] take and return.
pub mod core {
    pub use weir_core::{
        ArrivalTimes, AttemptNumber, Batch, ChangeKind, Changes, CheckpointId, Clock, ErrorDomain, EventTime,
        FencingToken, Incarnation, Inserts, JobId, KeyGroup, KeyGroupRange, OperatorUid, Problem, Provenance,
        ProvenanceBuilder, RetryHint, RowKeys, Settings, SinkInput, SourceRecord, SplitIndex, SubtaskIndex,
        Value,
    };
}

/// How a connector describes its settings to job files, SQL and `weir connectors`.
///
/// ```
/// use weir::spec::{Connector, Kind, Takes, setting};
///
/// const SOURCE: Kind =
///     Kind::new("echo_source", &[&[setting("text", Takes::Text, "The word.").sql("echo.text").required()]]);
/// const ECHO: Connector = Connector { source: Some(&SOURCE), ..Connector::new("echo", "Repeats a word.") };
/// let builder = weir::Engine::builder().connector(&ECHO);
/// ```
pub mod spec {
    pub use weir_connector_spec::{
        Accepts, Column, Connector, Connectors, Declared, Draft, EmbedFiles, Format, FromSetting, Groups,
        Kind, Metadata, MetadataColumn, Options, OwnTable, Position, RecordPart, Result, Scan, Setting,
        SqlProblem, SqlTable, SqlType, TableRules, Takes, option, reference, setting,
    };
}
