//! The reply sink. It gets each id with its reply as JSON, and hands that to the gateways that wait for it.
//! Nobody can hold the job up: a reply for which nobody waits is remembered briefly, and then dropped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_schema::Schema;
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tonic::Status;
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Effect, Outlook, PrimarySink, Step};
use weir_connector_api::{
    BadRecord, BufferShare, PreparedOutput, Result, Sink, SinkContext, SinkCut, SinkFactory, SinkWriter,
};
use weir_core::{Batch, Clock, Settings};
use weir_graph::push::REPLY_SINK;
use weir_proto::v1;

use super::{OperatorName, body, settings};

/// A gateway asks when the source has told it the id, and the reply may be faster.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);
const REMEMBERED_BYTES_MAX: usize = 16 << 20;
/// What a remembered reply takes beside its texts.
const ENTRY_BYTES: usize = 128;

/// Creates reply sinks, and knows their replies. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ReplySink {
    desks: Arc<Mutex<BTreeMap<OperatorName, Weak<Mutex<Desk>>>>>,
}

/// Where the replies of one sink meet those who wait for them.
#[derive(Debug, Default)]
struct Desk {
    waiting: BTreeMap<String, Vec<oneshot::Sender<Arc<str>>>>,
    /// When each came last, and the reply.
    remembered: BTreeMap<Arc<str>, (Duration, Arc<str>)>,
    /// Their times, ids and sizes, oldest first. The id of a retry is here again.
    arrivals: VecDeque<(Duration, Arc<str>, usize)>,
    bytes: usize,
}

impl Desk {
    fn deliver(&mut self, id: &str, reply: &str, now: Duration) {
        let reply: Arc<str> = reply.into();
        for waiter in self.waiting.remove(id).into_iter().flatten() {
            waiter.send(Arc::clone(&reply)).ok();
        }
        let bytes = id.len() + reply.len() + ENTRY_BYTES;
        let id: Arc<str> = id.into();
        self.remembered.insert(Arc::clone(&id), (now, reply));
        self.arrivals.push_back((now, id, bytes));
        self.bytes += bytes;
    }

    fn forget_old(&mut self, now: Duration) {
        while let Some((came_at, id, bytes)) = self.arrivals.pop_front_if(|(came_at, ..)| {
            *came_at + REMEMBERED_FOR <= now || self.bytes > REMEMBERED_BYTES_MAX
        }) {
            self.bytes -= bytes;
            if self.remembered.get(&id).is_some_and(|(last_at, _)| *last_at == came_at) {
                self.remembered.remove(&id);
            }
        }
    }

    fn forget_those_who_left(&mut self) {
        self.waiting.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.is_closed());
            !waiters.is_empty()
        });
    }
}

impl ReplySink {
    /// See `weir.v1.AwaitReplyRequest`.
    pub(super) async fn reply(
        &self,
        request: v1::AwaitReplyRequest,
        now: Duration,
    ) -> Result<String, Status> {
        let v1::AwaitReplyRequest { job_id, sink, id } = request;
        let desk = self.desks.lock().get(&(job_id, sink)).and_then(Weak::upgrade);
        let (waiter, reply) = oneshot::channel();
        // The desk is let go before the wait, so that it ends with its task.
        {
            let desk = desk.ok_or_else(|| Status::not_found("the job's reply sink does not run"))?;
            let mut desk = desk.lock();
            desk.forget_old(now);
            if let Some((_, reply)) = desk.remembered.get(id.as_str()) {
                return Ok(reply.to_string());
            }
            desk.waiting.entry(id).or_default().push(waiter);
        }
        let reply = reply.await.map_err(|_| Status::unavailable("the job's reply sink has stopped"))?;
        Ok(reply.to_string())
    }
}

impl SinkFactory for ReplySink {
    fn kind(&self) -> &'static str {
        REPLY_SINK
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(self.clone()))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }
}

#[async_trait]
impl Sink for ReplySink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        settings::check_reply(settings, input)?;
        Some(SinkProperties { parallelism_max: Some(1), ..Default::default() })
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let desk = Arc::default();
        let mut desks = self.desks.lock();
        desks.retain(|_, desk| desk.strong_count() > 0);
        desks.insert((context.job.to_string(), context.uid.0), Arc::downgrade(&desk));
        Ok(Box::new(ReplyWriter { desk, memory: context.memory.buffer(), clock: context.clock }))
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, _step: Step) -> Result<Outlook> {
        if primary.has_stopped {
            return Ok(Outlook::local());
        }
        Ok(Outlook::new(Effect::MayLack, "rows that got a reply after the copy are forgotten, as in a crash"))
    }
}

struct ReplyWriter {
    desk: Arc<Mutex<Desk>>,
    memory: BufferShare,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl SinkWriter for ReplyWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let ids = body::ids_as_json(batch.records.column(0))?;
        let replies = batch.records.column(1).as_string::<i32>();
        let now = self.clock.monotonic();
        let mut desk = self.desk.lock();
        // Before, so that a batch which is too large still has time to be asked for.
        desk.forget_old(now);
        ids.iter().enumerate().for_each(|(row, id)| desk.deliver(id, replies.value(row), now));
        self.memory.set(desk.bytes);
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        let mut desk = self.desk.lock();
        desk.forget_old(self.clock.monotonic());
        desk.forget_those_who_left();
        self.memory.set(desk.bytes);
        Ok(PreparedOutput::default())
    }

    async fn abort(&mut self) {}
}
