//! What the library takes from the inner crates. Each module names what the manual teaches. The rest of its
//! crate is hidden, and stays because released programs may use it.

/// The contracts of sources, sinks and lookup tables.
///
/// A factory checks settings in the coordinator, and makes the readers, writers or tables on the workers.
/// [`EngineBuilder`](crate::EngineBuilder) registers it.
pub mod api {
    #[doc(hidden)]
    pub use weir_operator_api::*;
    pub use weir_operator_api::{
        BackgroundDelivery, BadRecord, CommitContext, Committable, CommittedCut, OperatorError,
        PreparedOutput, ReaderContext, Registry, Result, SinkCommitter, SinkContext, SinkCut, SinkFactory,
        SinkReport, SinkState, SinkWriter, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
        SplitStart, WriteAheadLog, connector, division, lookup,
    };
}

/// Submits and commands the jobs of a cluster, as the command line does.
pub mod client {
    #[doc(hidden)]
    pub use weir_client::*;
    pub use weir_client::{connection, jobs, submission};
}

/// Batches, settings and ids, which the traits of [`api`] take and return.
pub mod core {
    #[doc(hidden)]
    pub use weir_core::*;
    pub use weir_core::{
        Batch, ChangeKind, CheckpointId, Clock, EventTime, JobId, OperatorUid, Problem, Settings, SplitIndex,
        SubtaskIndex, Value,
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
    #[doc(hidden)]
    pub use weir_connector_spec::*;
    pub use weir_connector_spec::{
        Accepts, Connector, Declared, Draft, Kind, Scan, Setting, SqlTable, TableRules, Takes, option,
        setting,
    };
}
