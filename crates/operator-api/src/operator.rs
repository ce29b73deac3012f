//! The contract of operators. They are synchronous and process one batch at a time; the chain of a task calls
//! them.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::SchemaRef;
pub use weir_core::element::OutputTag;
use weir_core::{Batch, Clock, EventTime, KeyGroupRange, OperatorUid, SubtaskIndex};
use weir_state::{FrozenTable, KeyedContext, StateStores, StateTable};

use crate::call::CalleeFactories;
use crate::capability::Request;
use crate::lookup::LookupFactories;
use crate::process::ProcessFactories;
use crate::{BadRecord, Gauges, OperatorError, Result, SplitEvent};

/// Takes the results of an operator. The chain implements it. Calls never block and never fail: if there is
/// no room downstream, the task keeps the rows and gives the operator no input until they are sent.
pub trait Output {
    /// Sends rows of the main output. Empty batches are dropped.
    fn emit(&mut self, batch: Batch) {
        self.emit_to(OutputTag::Main, batch);
    }

    /// Sends rows of any output. Rows for [`OutputTag::Late`] count as late even if the output is not
    /// connected.
    fn emit_to(&mut self, tag: OutputTag, batch: Batch);

    /// Sends bad records. They are counted, logged at a limited rate, and written to the dead-letter output
    /// if it is connected.
    fn bad(&mut self, bad: Vec<BadRecord>);

    /// Reports rows whose event time is ahead of their arrival, so that the diagnosis can name their keys.
    /// The rows themselves leave through [`Output::emit`].
    fn report_early(&mut self, _rows: &Batch) {}

    /// Whether anyone reads this output. If not, its rows need not be built, except late rows, which are
    /// counted here.
    fn is_connected(&self, tag: OutputTag) -> bool;

    /// Sends a watermark to all connected outputs.
    fn watermark(&mut self, watermark: EventTime);

    /// Tells all operators downstream that this stream is idle, or active again.
    fn idle(&mut self, is_idle: bool);

    /// Tells chained operators about a split. Only operators in the chain of a source get this.
    fn split(&mut self, event: SplitEvent);
}

/// Whether a call is finished.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Progress {
    /// All results of the call have been emitted.
    Done,
    /// There are more results. The task sends what was emitted, then calls [`Operator::resume`] until it
    /// returns `Done`. No other input comes in between. So a window with ten million keys is emitted batch by
    /// batch.
    More,
}

/// How far a source subtask has come within its alignment group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AlignedPosition {
    /// The least watermark of its splits; `None` if nobody has to wait for it.
    pub watermark: Option<EventTime>,
    /// All of its splits that have rows are too far ahead of the others.
    pub is_ahead: bool,
}

/// What an operator gets when it is created.
#[derive(Clone, Debug)]
pub struct OperatorContext {
    /// Name of the operator.
    pub uid: OperatorUid,
    /// Which subtask this is.
    pub subtask: SubtaskIndex,
    /// How many subtasks there are.
    pub parallelism: u32,
    /// Key groups of the job.
    pub key_group_count: u32,
    /// The key groups this subtask owns.
    pub key_groups: KeyGroupRange,
    /// Schema of each input.
    pub inputs: Vec<SchemaRef>,
    /// Schema of the main output.
    pub output: SchemaRef,
    /// Whether all operators downstream of the main output take rows that are behind the watermark.
    pub may_emit_late: bool,
    /// Preferred number of rows per emitted batch.
    pub batch_rows: usize,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Stores for state that does not fit into memory.
    pub stores: StateStores,
    /// Figures that only this operator knows.
    pub gauges: Gauges,
    /// The kinds of tables in which rows can be looked up.
    pub lookups: LookupFactories,
    /// The providers of the functions that `call` calls.
    pub callees: CalleeFactories,
    /// The process functions of this binary.
    pub processes: ProcessFactories,
    /// The `weir_expr::Functions` that expressions may call; `None` for the built-in ones. The type is erased
    /// so that this crate does not depend on DataFusion.
    pub functions: Option<Arc<dyn Any + Send + Sync>>,
}

impl OperatorContext {
    /// The part of the context that keyed state needs.
    pub fn keyed(&self) -> KeyedContext {
        let (key_groups, key_group_count) = (self.key_groups, self.key_group_count);
        KeyedContext { key_groups, key_group_count, stores: self.stores.clone() }
    }
}

/// One operator in one subtask. Synchronous and single-threaded; it must not block.
///
/// Watermarks never decrease: the task drops one that would. After `on_watermark(EventTime::MAX)` only
/// `on_end` follows.
pub trait Operator: Send {
    /// Processes rows of one input (counted from 0).
    ///
    /// **Errors**: end the job. A row that cannot be processed is not an error: it goes to [`Output::bad`].
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress>;

    /// The minimum watermark of all inputs has reached `watermark`. The operator emits all results that are
    /// now complete, then forwards the watermark with [`Output::watermark`], if necessary after the last
    /// `resume`.
    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        out.watermark(watermark);
        Ok(Progress::Done)
    }

    /// Continues after [`Progress::More`].
    fn resume(&mut self, _out: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    /// All inputs became idle, or one became active again.
    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        out.idle(is_idle);
        Ok(())
    }

    /// When the clock is to wake the operator, whatever its input does: a time of the context's monotonic
    /// clock. The task asks again and again, so the answer must cost nothing.
    fn wake_at(&self) -> Option<Duration> {
        None
    }

    /// The time of [`Operator::wake_at`] has come. The call may be late, but never early, and it may emit
    /// rows. It comes between two inputs, never between the pieces of a result, and never after the last
    /// watermark.
    fn on_wake(&mut self, _out: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    /// No input follows. The operator emits what is left after a `MAX` watermark. A stop without drain gets
    /// here without that watermark: open windows are not results and emit nothing.
    fn on_end(&mut self, _out: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    /// A barrier has arrived on all inputs. The operator emits what it buffers only for efficiency (partial
    /// results, a batch that is not full), so that it need not be state. [`Operator::snapshot`] follows after
    /// the last `resume`.
    fn on_barrier(&mut self, _out: &mut dyn Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    /// The state at a barrier. It runs on the task's thread, so it only copies; encoding and uploading happen
    /// in the background. Operators with little state implement this method, others [`Operator::freeze`]; the
    /// engine calls only `freeze`.
    fn snapshot(&mut self) -> Result<Vec<StateTable>> {
        Ok(Vec::new())
    }

    /// As [`Operator::snapshot`], for operators with so much state that even copying it would stop the
    /// stream. The result may share memory with the operator and is completed in the background
    /// (`weir_state`).
    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(self.snapshot()?.into_iter().map(FrozenTable::from).collect())
    }

    /// The worker's memory is used up, and this operator has a large part of it: moves as much state as it
    /// can to the state store. Called between two inputs, never while results are unfinished.
    fn spill(&mut self) -> Result<()> {
        Ok(())
    }

    /// Asked before [`Operator::spill`], again and again while memory is used up: moves some megabytes of the
    /// oldest state to the state store, and returns whether it did. The task takes input between the calls,
    /// so large state does not stop the stream for long. Its memory need not be free before the last part.
    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(false)
    }

    /// Restores the state of a checkpoint, before any input. Much state comes in several calls: the first has
    /// all shared tables, and each has some rows of the keyed ones. [`Operator::spill`] may be called in
    /// between. Keyed tables contain exactly the rows of this subtask's key groups, whichever subtask had
    /// them; shared tables contain the rows of all subtasks, and equal tables only once. `watermark` is the
    /// input watermark at the barrier, the minimum over subtasks. What it had closed is closed and does not
    /// fire again.
    ///
    /// **Errors**: a table, version or schema that this operator cannot read.
    fn restore(&mut self, tables: Vec<StateTable>, _watermark: EventTime) -> Result<()> {
        match tables.first() {
            Some(table) => Err(OperatorError::internal(format!(
                "the operator has no state and got the table '{}'",
                table.name
            ))),
            None => Ok(()),
        }
    }

    /// Bytes of state in memory, roughly; for metrics and the memory budget.
    fn state_bytes(&self) -> usize {
        0
    }

    /// The part of [`Operator::state_bytes`] that it counts as copied if that leaves while a checkpoint holds
    /// it. Of all other state, the task assumes that a checkpoint under way holds whatever leaves.
    fn self_counted_bytes(&self) -> usize {
        0
    }

    /// Hands out the [capabilities](crate::capability) that it implements. The answer never changes, and
    /// must cost nothing.
    fn provide<'a>(&'a mut self, _request: Request<'_, 'a>) {}
}
