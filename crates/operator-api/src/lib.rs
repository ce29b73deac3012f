//! The contract of operators, which `operators` implements and `worker` calls. It adds keyed state to
//! `weir_connector_api`, and repeats what operators use of that crate. It must not know any concrete
//! operator, nor tasks.

pub mod capability;
pub mod operator;

pub use operator::{AlignedPosition, Operator, OperatorContext, Output, OutputTag, Progress};
pub use weir_connector_api::{
    BadRecord, Gauges, JsonRows, OperatorError, Result, SplitEvent, StateScope, SystemClock, call, json_rows,
    lookup, process, reconcile, source, stage,
};
pub use weir_state::{FrozenPiece, FrozenTable, StateStores, StateTable};
