//! Makes operators spill around their barriers. Simulated jobs have too little state for the memory budget to
//! do so, and their checkpoints would have no files.

use std::sync::LazyLock;
use std::time::Duration;

use weir_core::{Batch, EventTime};
use weir_graph::PlannedOperator;
use weir_operator_api::capability::Request;
use weir_operator_api::{FrozenTable, Operator, OperatorContext, Output, Progress, Result, StateTable};
use weir_worker::WorkerConfig;
use weir_worker::task::build::CreateOperator;

use crate::world::below;

/// A spill comes before one in so many barriers, and after as many. More would leave few rollbacks in memory.
const BARRIERS_PER_SPILL: u64 = 8;

/// Creates the product's operator, which spills as the seed says.
pub fn create(planned: &PlannedOperator, context: OperatorContext) -> Result<Box<dyn Operator>> {
    static USUAL: LazyLock<CreateOperator> = LazyLock::new(|| WorkerConfig::new("", 1, "").create);
    Ok(Box::new(Spilling((*USUAL)(planned, context)?)))
}

struct Spilling(Box<dyn Operator>);

impl Spilling {
    fn perhaps_spill(&mut self) -> Result<()> {
        if below(BARRIERS_PER_SPILL) == 0 { self.0.spill() } else { Ok(()) }
    }
}

impl Operator for Spilling {
    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        self.perhaps_spill()?;
        let tables = self.0.freeze()?;
        self.perhaps_spill()?;
        Ok(tables)
    }

    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.0.process(input, batch, out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.0.on_watermark(watermark, out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.0.resume(out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        self.0.on_idle(is_idle, out)
    }

    fn wake_at(&self) -> Option<Duration> {
        self.0.wake_at()
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.0.on_wake(out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.0.on_end(out)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.0.on_barrier(out)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.0.restore(tables, watermark)
    }

    fn state_bytes(&self) -> usize {
        self.0.state_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        self.0.provide(request)
    }
}
