//! Runs a user's keyed function in Rust. `weir::process` re-exports what a function needs.
//!
//! ```text
//! value      Rust types and their Arrow columns
//! setup      the function declares its inputs, state, timers and outputs, and gets a handle for each
//! handles    what it does with them during a call
//! large      the same for maps and lists of any size
//! broadcast  the maps that all keys and subtasks share, and their handles
//! inputs     the columns that it reads, in the rows of either input or of timers
//! stores     its state and timers, as the contents of versioned keys
//! tables     the entries of its large maps and lists
//! outputs    what it has emitted
//! operator   calls it for rows and timers
//! ```
//! **Source**: Flink's `KeyedProcessFunction`, `KeyedCoProcessFunction` and `KeyedBroadcastProcessFunction`,
//! but state is declared, and is not serialised per row.

mod broadcast;
mod handles;
mod inputs;
mod large;
mod operator;
mod outputs;
mod setup;
mod stores;
mod tables;
mod value;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use weir_core::Settings;
use weir_core::error::report;
use weir_graph::process::Process;
use weir_operator_api::process::ProcessFactory;
use weir_operator_api::{Operator, OperatorContext, OperatorError};

pub use broadcast::{BroadcastContext, BroadcastWriter};
pub use handles::{
    BroadcastState, Context, Input, LargeList, LargeMap, ListState, MapState, Output, Row, TimeDomain, Timer,
    Timers, ValueState,
};
pub use large::{ListCursor, MapCursor};
use operator::ProcessOperator;
use setup::Declared;
pub use setup::Setup;
pub use tables::{decode_entries, entries_table};
pub use value::{Timestamp, Value};

/// The worker lacks the function, or has another one under its name and version.
const CODE: &str = "process-function";

/// The result of a function. `?` converts any error, and `.into()` a string.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Code that runs for each row of a key, with state and timers of that key. Each subtask has its own
/// instance, whose fields are in no checkpoint. It must not block.
///
/// An error makes a dead letter of the row or timer. What the call has changed and emitted before stays. A
/// panic fails the task, which returns to the last checkpoint.
pub trait ProcessFunction: Send + 'static {
    /// Processes a row, whether it is late or not.
    fn process(&mut self, row: Row<'_>, ctx: &mut Context<'_>) -> Result;

    /// Processes a row of the second input, if the operator has a `second_key`. It gets the same state and
    /// timers as a row of the first input with an equal key. There is no order between the inputs.
    fn process_second(&mut self, _row: Row<'_>, _ctx: &mut Context<'_>) -> Result {
        Err("the function does not implement process_second".into())
    }

    /// Processes a row of the second input, if that is a broadcast. All subtasks get all its rows in the same
    /// order. They must come to the same state, so a call may depend only on the row and that state.
    fn process_broadcast(&mut self, _row: Row<'_>, _ctx: &mut BroadcastContext<'_>) -> Result {
        Err("the function does not implement process_broadcast".into())
    }

    /// A timer has fired. Those of one key and clock fire in the order of their times.
    fn on_timer(&mut self, _timer: Timer<'_>, _ctx: &mut Context<'_>) -> Result {
        Ok(())
    }
}

/// The factory of a function that `open` declares and makes.
pub fn factory<F: ProcessFunction>(
    open: impl Fn(&mut Setup<'_>) -> Result<F> + Send + Sync + 'static,
) -> Arc<FunctionFactory> {
    let factory = Arc::new(Factory(Box::new(open)));
    let declaring = Arc::clone(&factory);
    Arc::new(FunctionFactory {
        declare: Box::new(move |config| Ok(declaring.open(config)?.1.declaration.to_value())),
        create: Box::new(move |settings, context| factory.create(settings, context)),
    })
}

type Declare = dyn Fn(&Settings<'_>) -> std::result::Result<weir_core::Value, String> + Send + Sync;
type Create = dyn Fn(&BTreeMap<String, weir_core::Value>, &OperatorContext) -> Created + Send + Sync;
type Created = weir_operator_api::Result<Box<dyn Operator>>;

/// One version of a process function, whatever its type.
pub struct FunctionFactory {
    declare: Box<Declare>,
    create: Box<Create>,
}

impl FunctionFactory {
    /// Makes the operator of one subtask from its planned settings.
    pub fn create(
        &self,
        settings: &BTreeMap<String, weir_core::Value>,
        context: &OperatorContext,
    ) -> Created {
        (self.create)(settings, context)
    }
}

impl ProcessFactory for FunctionFactory {
    fn declare(&self, config: &Settings<'_>) -> std::result::Result<weir_core::Value, String> {
        (self.declare)(config)
    }
}

type Open<F> = Box<dyn Fn(&mut Setup<'_>) -> Result<F> + Send + Sync>;

struct Factory<F>(Open<F>);

impl<F: ProcessFunction> Factory<F> {
    fn open(&self, config: &Settings<'_>) -> std::result::Result<(F, Declared), String> {
        let mut setup = Setup::new(config);
        let function =
            (self.0)(&mut setup).map_err(|error| format!("it cannot open: {}", report(&*error)))?;
        Ok((function, setup.finish()?))
    }

    fn create(
        &self,
        settings: &BTreeMap<String, weir_core::Value>,
        context: &OperatorContext,
    ) -> weir_operator_api::Result<Box<dyn Operator>> {
        let process = Process::read(&Settings::new(context.uid.as_str(), settings));
        let failed = |reason: &str| {
            let Process { function, version, .. } = &process;
            OperatorError::external(
                CODE,
                format!("version {version} of the process function '{function}': {reason}"),
            )
        };
        let opened = self.open(&Settings::new(context.uid.as_str(), &process.config));
        let (function, declared) = opened.map_err(|reason| failed(&reason))?;
        if process.declared.as_ref() != Some(&declared.declaration) {
            return Err(failed(
                "this worker's declares other inputs, state or outputs than it did at the submission: \
                 register a changed function under a new version",
            ));
        }
        Ok(Box::new(ProcessOperator::new(function, declared, &process, context)?))
    }
}

/// Builds the operator of one subtask.
pub(crate) fn create(
    process: &Process,
    settings: &BTreeMap<String, weir_core::Value>,
    context: &OperatorContext,
) -> weir_operator_api::Result<Box<dyn Operator>> {
    let found = context.processes.find(&process.function, process.version);
    let found = found.map_err(|lacks| OperatorError::external(CODE, format!("this worker {lacks}")))?;
    let found: &dyn Any = &**found;
    let foreign = || OperatorError::internal("a process function was not made by `weir::process`");
    found.downcast_ref::<FunctionFactory>().ok_or_else(foreign)?.create(settings, context)
}

#[cfg(test)]
mod tests;
