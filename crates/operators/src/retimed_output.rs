//! An output for operators that run another one at a time of its own.

use weir_core::{Batch, EventTime, OutputTag};
use weir_operator_api::{BadRecord, Output, SplitEvent};

/// Decides what later operators hear of the inner operator's time.
pub trait Timing {
    /// The inner operator has sent a watermark.
    fn watermark(&mut self, watermark: EventTime, out: &mut dyn Output);

    /// It has said that it is idle, or active again.
    fn idle(&mut self, is_idle: bool, out: &mut dyn Output) {
        out.idle(is_idle);
    }
}

/// Gives watermarks and idleness to a [`Timing`], and passes everything else on.
pub struct RetimedOutput<'a, T> {
    /// The output of the outer operator.
    pub out: &'a mut dyn Output,
    /// Gets watermarks and idleness.
    pub timing: T,
}

impl<T: Timing> Output for RetimedOutput<'_, T> {
    fn emit_to(&mut self, tag: OutputTag, batch: Batch) {
        self.out.emit_to(tag, batch);
    }

    fn bad(&mut self, bad: Vec<BadRecord>) {
        self.out.bad(bad);
    }

    fn report_early(&mut self, rows: &Batch) {
        self.out.report_early(rows);
    }

    fn is_connected(&self, tag: OutputTag) -> bool {
        self.out.is_connected(tag)
    }

    fn watermark(&mut self, watermark: EventTime) {
        self.timing.watermark(watermark, self.out);
    }

    fn idle(&mut self, is_idle: bool) {
        self.timing.idle(is_idle, self.out);
    }

    fn split(&mut self, event: SplitEvent) {
        self.out.split(event);
    }
}
