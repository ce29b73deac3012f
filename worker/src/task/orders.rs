//! Orders to a running task. `agent` sends them; the task loops handle them between two elements.

use std::time::Duration;

use weir_connector_api::Split;
use weir_core::{Barrier, CheckpointId};

/// Orders that may wait for a task. An order is dropped when the queue is full. A trigger is then declined. A
/// lost confirmation only delays cleanup. A lost abort is made up for by the barrier of the next checkpoint.
/// New splits and notices are sent again, and allowances expire.
pub const ORDERS_MAX: usize = 64;

/// An order to one task.
#[derive(Clone, PartialEq, Debug)]
pub enum TaskOrder {
    /// A source sends a barrier. Other tasks take it from their input, unless that has ended.
    Trigger {
        /// The barrier.
        barrier: Barrier,
        /// What it does after the barrier.
        after: AfterBarrier,
    },
    /// The checkpoint is committed.
    Completed {
        /// Which.
        checkpoint: CheckpointId,
        /// The newest that a standby site has, if the job is copied.
        copied: Option<CheckpointId>,
    },
    /// The job has finished, and all its output is published. Only a retired reader is left to hear it.
    EndPublished,
    /// The checkpoint will not be completed.
    Aborted(CheckpointId),
    /// A source reads these splits too. The order is repeated until a checkpoint includes them, so the source
    /// ignores splits that it has.
    AddSplits(Vec<Split>),
    /// An operator hears what concerns all its subtasks.
    Notice {
        /// Its uid.
        operator: String,
        /// In its own format.
        text: String,
    },
    /// A sink whose publication is slow takes only so many more rows.
    Allowance {
        /// Its uid.
        sink: String,
        /// How many.
        rows: u64,
        /// After this time there is no limit.
        valid_for: Duration,
    },
}

/// What a source does after a barrier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterBarrier {
    /// Continues.
    GoOn,
    /// Ends; open windows do not fire.
    Stop,
    /// Sends a last watermark of MAX before the barrier, then ends.
    Drain,
}
