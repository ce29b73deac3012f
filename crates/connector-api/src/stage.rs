//! The contract of stages: users' code that runs elsewhere, over state that the operator `python_process`
//! keeps. Providers implement it. The state of a key is opaque bytes, two due times and some logs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use weir_core::{Clock, OperatorUid, SubtaskIndex, Value};

use crate::Result;

/// What a stage gets when it opens.
#[derive(Clone, Debug)]
pub struct StageContext {
    /// Name of the operator.
    pub uid: OperatorUid,
    /// The settings of the function, completed.
    pub settings: BTreeMap<String, Value>,
    /// Which subtask this is.
    pub subtask: SubtaskIndex,
    /// How many subtasks there are.
    pub parallelism: u32,
    /// The main output, then the side outputs.
    pub schemas: Vec<SchemaRef>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// What a stage is to do.
#[derive(Clone, Debug)]
pub enum Work {
    /// Handle rows of the input with this index.
    Rows(usize, RecordBatch),
    /// Fire the timers of the step's keys.
    Timers {
        /// Otherwise they are those of processing time.
        is_event_time: bool,
        /// Timers at this time fire too.
        until_ms: i64,
    },
}

/// One request.
#[derive(Clone, Debug)]
pub struct Step {
    /// What is to be done.
    pub work: Work,
    /// The least value before the first watermark, and the greatest at the end of the input.
    pub watermark_ms: i64,
    /// The wall clock.
    pub processing_time_ms: i64,
    /// Those keys of the work that have state, each with that state.
    pub states: Vec<(Vec<u8>, Vec<u8>)>,
    /// Those keys of the work that have logs. The stage reads only what it needs of them. It drops them
    /// before it returns, or a change has to copy them.
    pub logs: BTreeMap<Vec<u8>, Arc<Logs>>,
    /// The restored broadcast state, in the first step.
    pub shared: Option<Vec<u8>>,
}

/// The large parts of a key's state, by the numbers that the stage has given them. None is empty.
pub type Logs = BTreeMap<u64, Vec<u8>>;

/// What a step has written to a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogChange {
    /// A key of the work. The change is ignored if the step leaves that without state.
    pub key: Vec<u8>,
    /// Which of the key's logs it is.
    pub number: u64,
    /// Otherwise the bytes replace the log, and no bytes remove it.
    pub is_appended: bool,
    /// Only the stage knows what they mean.
    pub bytes: Vec<u8>,
}

/// The state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// Only the stage knows what it means.
    pub state: Vec<u8>,
    /// The earliest timer in event time.
    pub event_due_ms: Option<i64>,
    /// The earliest timer in processing time.
    pub processing_due_ms: Option<i64>,
}

/// What a step has done.
#[derive(Debug, Default)]
pub struct StepResult {
    /// In the order and with the types of [`StageContext::schemas`].
    pub outputs: Vec<Option<RecordBatch>>,
    /// Keys of the work with their new state. `None` removes the key with its logs.
    pub changed: Vec<(Vec<u8>, Option<KeyState>)>,
    /// In the order in which they apply.
    pub log_changes: Vec<LogChange>,
    /// The length of each log that it has read.
    pub read_lengths: Vec<usize>,
    /// The rows of the work that it has dropped as late, by their index.
    pub late_rows: Vec<u32>,
    /// How many of the last rows of the work it has left to the next step, for want of memory. Never all.
    pub rows_left: usize,
    /// The new broadcast state, if it has changed.
    pub shared: Option<Vec<u8>>,
    /// The processor time that it has taken in other processes.
    pub cpu_time: Duration,
}

/// A stage in one subtask. Its calls run on a data thread, one at a time, and must not block.
///
/// **Errors**: fail the task. **Cancel safety**: not required; the stage is dropped with the call.
#[async_trait]
pub trait Stage: Send {
    /// Makes it ready. This is the first call.
    async fn open(&mut self) -> Result<()>;

    /// Does one step.
    async fn step(&mut self, step: Step) -> Result<StepResult>;

    /// The input has ended. This is the last call.
    async fn close(&mut self) -> Result<()>;
}
