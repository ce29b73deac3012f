//! What only some operators do. An operator implements the trait of a capability and hands it out in
//! [`Operator::provide`]; the task asks for it by the methods of `dyn Operator`.

use std::collections::BTreeSet;
use std::task::{Context, Poll};

use arrow_array::RecordBatch;
use weir_core::{EventTime, SplitIndex};

use crate::{AlignedPosition, Operator, Output, Progress, Result, SplitEvent};

macro_rules! capabilities {
    ($($method:ident: $capability:ident,)*) => {
        /// Asks an operator for one capability. If it has that one, it puts itself into the slot.
        pub enum Request<'slot, 'operator> {
            $(
                #[doc = concat!("For [`", stringify!($capability), "`].")]
                $capability(&'slot mut Option<&'operator mut dyn $capability>),
            )*
        }

        impl dyn Operator + '_ {
            $(
                #[doc = concat!("The operator as [`", stringify!($capability), "`], if it provides that.")]
                pub fn $method(&mut self) -> Option<&mut dyn $capability> {
                    let mut slot = None;
                    self.provide(Request::$capability(&mut slot));
                    slot
                }
            )*
        }
    };
}

capabilities! {
    as_split_tracker: SplitTracker,
    as_input_watermarks: InputWatermarks,
    as_async_resume: AsyncResume,
    as_deferring: Deferring,
    as_row_keeper: RowKeeper,
    as_result_holder: ResultHolder,
    as_coordinated: Coordinated,
    as_lazy_restore: LazyRestore,
}

impl dyn Operator + '_ {
    /// Gives an event of a source's splits to a [`SplitTracker`]. Other operators forward it unchanged.
    pub fn pass_split(&mut self, event: SplitEvent, out: &mut dyn Output) -> Result<Progress> {
        let Some(tracker) = self.as_split_tracker() else {
            out.split(event);
            return Ok(Progress::Done);
        };
        tracker.on_split(event, out)
    }
}

/// Follows the splits of the source in whose chain it runs, and may hold them back.
pub trait SplitTracker {
    /// An event of the source's splits.
    fn on_split(&mut self, event: SplitEvent, out: &mut dyn Output) -> Result<Progress>;

    /// The split has no more rows in this round of a rebuild. It does not hold the watermark
    /// back, but its time is kept for the job that goes on with it. [`SplitEvent::Finished`] follows if the
    /// split has ended for good. The task passes the call on to the next operators.
    fn on_at_bound(&mut self, _split: SplitIndex, _out: &mut dyn Output) {}

    /// The source has given all records that the outside system had at this time, in microseconds since 1970.
    fn on_caught_up(&mut self, _unix_us: i64) {}

    /// The splits that the source must not read now, because they are too far ahead of the others in event
    /// time; `None` if it never holds splits back. Called between two events.
    fn splits_ahead(&self) -> Option<&BTreeSet<SplitIndex>> {
        None
    }

    /// The group of sources that wait for each other, unique in the job; `None` if it never holds splits
    /// back.
    fn alignment_group(&self) -> Option<&str> {
        None
    }

    /// Learns how far the other subtasks and sources of its group have come; `None` if none has to be waited
    /// for. Returns how far this one has. Called often, between two events of the source.
    fn align(&mut self, _others: Option<EventTime>) -> AlignedPosition {
        AlignedPosition::default()
    }
}

/// Has several inputs, and does not always wait for the least of their watermarks.
pub trait InputWatermarks {
    /// The watermark of each input. It comes before the [`Operator::on_watermark`] that follows from it. An
    /// idle input stays where it was.
    fn on_input_watermarks(&mut self, watermarks: &[EventTime]);
}

/// Waits for another system between [`Progress::More`] and [`Operator::resume`].
pub trait AsyncResume {
    /// Whether [`Operator::resume`] can go on. The operator lets its requests run here, and the task gives
    /// its thread to others meanwhile. Barriers wait too, so the wait must end.
    fn poll_resumable(&mut self, context: &mut Context<'_>) -> Poll<()>;
}

/// Applies rows, or emits their results, later than it gets them.
pub trait Deferring {
    /// Whether the rows of the last [`Operator::process`] are still to be applied by [`Operator::resume`]. A
    /// crash there makes them suspect, as one in `process` does.
    fn defers_rows(&mut self) -> bool;

    /// Called after [`Operator::restore`] if the last watermark had passed it at the checkpoint. It gets that
    /// watermark again, and may have no state that tells what it has emitted then.
    fn on_restore_after_end(&mut self) {}
}

/// Keeps the rows of the sink after it, whose system may lose them. So its state counts after the end of its
/// input too, when all other operators have none.
pub trait RowKeeper {
    /// The sink has lost its rows: emits all that are kept.
    fn emit_again(&mut self, out: &mut dyn Output) -> Result<Progress>;
}

/// Has its whole present result in its state, so that a rewind can correct a sink by it.
pub trait ResultHolder {
    /// The next rows of the result as inserts, perhaps none; `None` after the last. A row may come twice. The
    /// operator gets no input between these calls, and has no changes that it has not emitted.
    fn next_of_result(&mut self) -> Result<Option<RecordBatch>>;
}

/// Keeps in step with the other subtasks of its operator.
pub trait Coordinated {
    /// A barrier has come by a broadcast, and will not pass: its checkpoint was aborted. Other subtasks may
    /// have had [`Operator::on_barrier`] for it. Nothing of the broadcast that follows it has come yet.
    fn on_lost_barrier(&mut self) -> Result<()>;

    /// The coordinator tells what it has learnt from the gauges of other subtasks. The call comes between two
    /// inputs, at no certain place in the stream, and perhaps more than once.
    fn on_notice(&mut self, _text: &str) {}
}

/// Can process input before all keyed rows of its checkpoint are restored.
pub trait LazyRestore {
    /// The first watermark for which the operator needs those rows; `None` if it needs them before any input.
    /// Asked once, after the first call of [`Operator::restore`]. Until that watermark, further calls may
    /// come between two inputs, with the watermark of that moment. Rows that have not come at a barrier are
    /// added to the checkpoint by the task; after the end none come.
    fn restore_deadline(&self) -> Option<EventTime>;
}
