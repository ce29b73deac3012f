//! The contract of functions that run outside of the expression compiler: a function in Python, or a model.
//! Providers implement it, and the operator `call` calls it.
//!
//! A provider only computes. Evaluating the arguments, joining the results to their rows and making dead
//! letters belong to the operator, so that they are the same for every provider.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use async_trait::async_trait;
pub use weir_connector_spec::call::{Completion, Signature};
use weir_core::{Clock, JobId, OperatorUid, Settings, SubtaskIndex, Value};

use crate::places::Places;
use crate::stage::{Stage, StageContext};
use crate::{OperatorError, Result};

/// The properties of a function with given settings.
#[derive(Clone, Debug)]
pub struct CalleeProperties {
    /// The types in which it takes its arguments. The operator converts them.
    pub arguments: SchemaRef,
    /// The columns that it returns. [`Returned::rows`] has exactly these types.
    pub results: SchemaRef,
    /// Whether it returns any number of rows for a row, and not exactly one.
    pub is_table: bool,
    /// Whether equal arguments give equal results. Only such a function may see retractions.
    pub is_deterministic: bool,
}

/// What a function gets when it opens.
#[derive(Clone, Debug)]
pub struct CalleeContext {
    /// Name of the operator.
    pub uid: OperatorUid,
    /// The settings of the function, completed and checked.
    pub settings: BTreeMap<String, Value>,
    /// As [`CalleeProperties::arguments`].
    pub arguments: SchemaRef,
    /// Which subtask calls. Each has a function of its own.
    pub subtask: SubtaskIndex,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// The results of a call.
#[derive(Debug)]
pub struct Returned {
    /// The results of all rows that did not fail, in the order of the rows.
    pub rows: RecordBatch,
    /// How many results each row has, with 0 for one that failed. `None` unless it is a table function.
    pub counts: Option<Vec<u32>>,
    /// The rows that become dead letters, in ascending order.
    pub failed: Vec<FailedRow>,
    /// How many rows at the end it has left for the next call, because the results are large enough. Never
    /// all. The other fields know nothing of these rows.
    pub postponed: usize,
}

/// A row for which a function has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedRow {
    /// Its place among the arguments.
    pub row: usize,
    /// Page in `docs/errors`.
    pub code: &'static str,
    /// What went wrong, for a person.
    pub message: String,
}

/// Creates the functions of one provider.
#[async_trait]
pub trait CalleeFactory: Send + Sync {
    /// The provider's name, like `python`.
    fn kind(&self) -> &'static str;

    /// Its data sets, and all that it connects to. With `None`, a cluster with a residency list refuses it
    /// unless its kind is listed. The settings are checked already. Pure.
    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        None
    }

    /// Whether [`CalleeFactory::complete`] would run code of the user for these settings, which it never does
    /// for complete ones. Then only the user's own client calls it. Pure.
    fn runs_users_code(&self, _settings: &BTreeMap<String, Value>) -> bool {
        false
    }

    /// Adds to the settings what fixes the function: its code or model, and its types. The client calls it
    /// before a job is planned, and so does the coordinator if no user's code runs. Settings that are
    /// complete come back as they are. `config` is the job's. May block, and look at the outside.
    ///
    /// **Errors**: the job or the statement is refused with this message.
    fn complete(
        &self,
        settings: &BTreeMap<String, Value>,
        _config: &BTreeMap<String, Value>,
    ) -> Result<Completion> {
        Ok(Completion { settings: settings.clone(), signature: None })
    }

    /// Whether a job that starts from a savepoint goes on with the function that the operator had there,
    /// although it now has other settings. Both are complete. Pure.
    fn keeps_on_restore(&self, _before: &BTreeMap<String, Value>, _now: &BTreeMap<String, Value>) -> bool {
        false
    }

    /// Checks the settings against the arguments that a job gives; `None` after recording problems. Settings
    /// that were never completed are a problem. Pure.
    fn describe(&self, settings: &Settings<'_>, given: &Schema) -> Option<CalleeProperties>;

    /// Whether it takes the job's keys for object stores (`s3.*`) where its settings have none.
    fn takes_store_keys(&self, _settings: &Settings<'_>) -> bool {
        false
    }

    /// Looks at the outside before the job is accepted, as [`crate::Sink::preflight`] does. It runs
    /// in the coordinator, and must not run users' code.
    async fn preflight(&self, _settings: &BTreeMap<String, Value>) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// The file that the function keeps in the job's directory of checkpoints, if it has one: its path there,
    /// which names its content, and its bytes. A standby site gets a copy. May block.
    fn kept_file(&self, _settings: &BTreeMap<String, Value>) -> Result<Option<(String, Vec<u8>)>> {
        Ok(None)
    }

    /// Makes a function in a worker. It touches nothing outside before it is called.
    fn open(&self, context: CalleeContext) -> Result<Box<dyn Callee>>;

    /// As [`CalleeFactory::open`], for an aggregate function.
    fn open_aggregate(&self, _context: CalleeContext) -> Result<Box<dyn AggregateCallee>> {
        Err(OperatorError::user("aggregate-function", format!("'{}' has no aggregates", self.kind())))
    }

    /// As [`CalleeFactory::open`], for the operator `python_process`.
    fn open_stage(&self, _context: StageContext) -> Result<Box<dyn Stage>> {
        Err(OperatorError::user("python-load", format!("'{}' has no stages", self.kind())))
    }

    /// The provider for the operators of one job, if they share something that other jobs must not.
    fn of_job(&self, _job: JobId) -> Option<Arc<dyn CalleeFactory>> {
        None
    }
}

/// An aggregate function in one subtask. It has no state: the operator keeps the accumulators, as bytes.
pub trait AggregateCallee: Send + Sync {
    /// Computes a row for each row of `groups`. It blocks, but lets the other tasks of its thread run.
    ///
    /// A group has a list of accumulators to merge, a list of arguments to apply then, and a list that says
    /// which of these are retractions. Its fourth column, the same for all, says whether the function's value
    /// is wanted. Results have two columns, the accumulator and the value, of which the unwanted one is null.
    fn call(&self, groups: RecordBatch) -> Result<RecordBatch>;
}

/// The providers that a process has, by kind.
#[derive(Clone, Default)]
pub struct CalleeFactories(pub BTreeMap<&'static str, Arc<dyn CalleeFactory>>);

impl CalleeFactories {
    /// The providers for the operators of one job.
    pub fn of_job(&self, job: JobId) -> CalleeFactories {
        let own =
            |factory: &Arc<dyn CalleeFactory>| factory.of_job(job).unwrap_or_else(|| Arc::clone(factory));
        CalleeFactories(self.0.iter().map(|(kind, factory)| (*kind, own(factory))).collect())
    }
}

impl std::fmt::Debug for CalleeFactories {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// A function in one subtask. Its calls run on a data thread: they may compute there, but not block.
#[async_trait]
pub trait Callee: Send {
    /// Computes the results of some rows, at least one. One call runs at a time, and barriers wait for it.
    ///
    /// **Errors**: fail the task. **Cancel safety**: not required; the function is dropped with the call.
    async fn call(&mut self, arguments: RecordBatch) -> Result<Returned>;

    /// The processor time that all its calls have taken in other threads and processes.
    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Bytes that it holds in the worker's memory, for the memory budget.
    fn size_bytes(&self) -> usize {
        0
    }
}
