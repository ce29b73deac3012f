//! `hook_sink`: delivers rows in the background and at least once, as `http_sink` does. So a task outlives
//! its input, and the last barrier of a stop takes time to pass.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::sink::BackgroundDelivery;
use weir_connector_api::{
    BadRecord, CommitContext, Committable, CommittedCut, PreparedOutput, Result, Sink, SinkCommitter,
    SinkContext, SinkCut, SinkFactory, SinkWriter,
};
use weir_core::{Batch, Clock, Settings, Value};

use crate::invariants::OpenWriter;
use crate::world::{ms_below, world};

/// Longest time that a delivery takes.
const DELIVERY_MS_MAX: u64 = 1500;
/// Pause before a webhook that is down is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The webhook.
#[derive(Default)]
pub struct Hook {
    pub is_down: bool,
    /// Whether a sink has had rows for it.
    pub is_awaited: bool,
    /// The ids that it has got.
    pub ids: BTreeSet<i64>,
}

/// Delivers the first column, an id.
pub struct HookSink;

impl SinkFactory for HookSink {
    fn kind(&self) -> &'static str {
        "hook_sink"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(HookSink))
    }
}

#[async_trait]
impl Sink for HookSink {
    fn describe(&self, _: &Settings<'_>, _: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties::default())
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let own =
            context.restored.iter().filter(|old| old.subtask.0 % context.parallelism == context.subtask.0);
        let id =
            |value: &Value| if let Value::Integer(id) = value { *id } else { panic!("{value:?} is no id") };
        let ids = own.flat_map(|old| &old.values).map(id).collect();
        let _open = OpenWriter::new(&context);
        Ok(Box::new(Writer { ids, due_at: Duration::ZERO, clock: context.clock, _open }))
    }

    async fn committer(self: Box<Self>, _: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(HookSink))
    }
}

#[async_trait]
impl SinkCommitter for HookSink {
    async fn publish(&mut self, _: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        assert!(committables.is_empty(), "rows are delivered before any commit");
        Ok(())
    }
}

struct Writer {
    /// What is under way.
    ids: Vec<i64>,
    due_at: Duration,
    clock: Arc<dyn Clock>,
    _open: OpenWriter,
}

impl Writer {
    fn deliver_due(&mut self) {
        let now = self.clock.monotonic();
        if now >= self.due_at {
            world(|world| match world.hook.is_down {
                true => self.due_at = now + RETRY_PAUSE,
                false => world.hook.ids.extend(self.ids.drain(..)),
            });
        }
    }
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.ids.extend(batch.records.column(0).as_primitive::<Int64Type>().values());
        self.due_at = self.clock.monotonic() + ms_below(DELIVERY_MS_MAX);
        world(|world| world.hook.is_awaited = true);
        Ok(Vec::new())
    }

    async fn flush(&mut self) -> Result<()> {
        self.deliver_due();
        Ok(())
    }

    async fn prepare(&mut self, _: SinkCut) -> Result<PreparedOutput> {
        let values = self.ids.iter().copied().map(Value::Integer).collect();
        Ok(PreparedOutput { values, ..PreparedOutput::default() })
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        Some(self)
    }

    async fn abort(&mut self) {}
}

#[async_trait]
impl BackgroundDelivery for Writer {
    async fn room(&mut self) -> Result<()> {
        Ok(())
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    fn is_under_way(&self) -> bool {
        !self.ids.is_empty()
    }

    async fn settled(&mut self) -> Result<()> {
        while self.is_under_way() {
            self.clock.sleep(self.due_at.saturating_sub(self.clock.monotonic())).await;
            self.deliver_due();
        }
        Ok(())
    }

    fn hand_over(&mut self) {
        self.ids.clear();
    }
}
