//! The push source. Requests wait in a bounded queue, and the task decodes them on its job's threads.
//!
//! Its position counts the requests that wait for a checkpoint. It replays nothing: a client whose rows no
//! checkpoint holds gets no success, and sends them again.
//!
//! A source that stops at a checkpoint, as for an upgrade, never hears that it is complete. So the position
//! also names the requests that wait. Their gateways send them to the next reader, which knows them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_select::concat::concat_batches;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tonic::Status;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest};
use weir_connector_api::{
    ReaderContext, Result, Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir_core::{Batch, CheckpointId, Clock, JobId, Settings, SplitIndex, Value};
use weir_formats::BATCH_BYTES_MAX;
use weir_graph::push::PUSH_SOURCE;
use weir_proto::v1;

use super::settings::PushSettings;
use super::{OperatorName, body};

/// What may wait for a source's task.
pub(super) const QUEUED_REQUESTS_MAX: usize = 4096;
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// A gateway sends the id back to ask for its reply, and a call that is too large would end all others.
const ID_BYTES_MAX: usize = 64 << 10;
const SPLIT: SplitIndex = SplitIndex(0);
/// The setting by which the worker tells a reader its job.
const JOB: &str = "$job";
/// The field of a position with the count of requests.
const TAKEN: &str = "taken";
/// The field of a position with the row count of each request that waits, by its id.
const WAITING: &str = "waiting";

type Answer = oneshot::Sender<Result<v1::PushResponse, Status>>;

/// Creates push sources, and knows their queues. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PushSource {
    queues: Arc<Mutex<BTreeMap<OperatorName, Queue>>>,
}

#[derive(Clone, Debug)]
struct Queue {
    requests: mpsc::Sender<Queued>,
    /// In bytes.
    room: Arc<Semaphore>,
}

struct Queued {
    request_id: String,
    body: Bytes,
    wants_reply: bool,
    answer: Answer,
    _room: OwnedSemaphorePermit,
}

/// The settings for the reader of a source of any kind. A push source must know its job: requests name it.
pub(crate) fn with_job(
    kind: &str,
    mut settings: BTreeMap<String, Value>,
    job: JobId,
) -> BTreeMap<String, Value> {
    if kind == PUSH_SOURCE {
        settings.insert(JOB.to_owned(), Value::Text(job.to_string()));
    }
    settings
}

impl PushSource {
    /// See `weir.v1.PushRequest`.
    pub(super) async fn push(&self, request: v1::PushRequest) -> Result<v1::PushResponse, Status> {
        let v1::PushRequest { job_id, source, body, wants_reply, request_id } = request;
        let absent = || Status::not_found("the job's source does not run; no row was taken");
        let full = || Status::resource_exhausted("the job is behind; no row was taken: try again later");
        let queue = self.queues.lock().get(&(job_id, source)).cloned();
        let queue = queue.filter(|queue| !queue.requests.is_closed()).ok_or_else(absent)?;
        let room = queue.room.try_acquire_many_owned(body.len() as u32).map_err(|_| full())?;
        let (answer, answered) = oneshot::channel();
        match queue.requests.try_send(Queued { request_id, body, wants_reply, answer, _room: room }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Err(full()),
            Err(TrySendError::Closed(_)) => return Err(absent()),
        }
        answered.await.map_err(|_| Status::aborted("the job's source has stopped"))?
    }
}

impl SourceFactory for PushSource {
    fn kind(&self) -> &'static str {
        PUSH_SOURCE
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        let settings = PushSettings::read(settings)?;
        Some(Box::new(ConfiguredPushSource { settings, queues: Arc::clone(&self.queues) }))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }
}

struct ConfiguredPushSource {
    settings: PushSettings,
    queues: Arc<Mutex<BTreeMap<OperatorName, Queue>>>,
}

#[async_trait]
impl Source for ConfiguredPushSource {
    fn describe(&self) -> SourceProperties {
        let schema = Arc::clone(&self.settings.schema);
        SourceProperties { parallelism_max: Some(1), ..SourceProperties::new(schema, false) }
    }

    async fn enumerate(self: Box<Self>, _parallelism: u32) -> Result<Vec<Split>> {
        Ok(vec![Split { index: SPLIT, description: "pushed rows".into(), position: None }])
    }

    async fn resume_at_standby(
        self: Box<Self>,
        _splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        Ok(Outlook::new(Effect::Exact, "the copy has all acknowledged rows; send clients to this site"))
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        let note = Some("Pushed rows cannot be read a second time, so it gives none.");
        Ok(RehearsalInput { note, ..request.input(request.given.clone(), Reading::Open).await? })
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let job = context.settings.get(JOB).and_then(Value::as_text).unwrap_or_default();
        let (sender, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let queue = Queue { requests: sender, room: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)) };
        let position = context.splits.first().and_then(|split| split.position.as_ref());
        let restored = field(position, WAITING).and_then(Value::as_map).cloned().unwrap_or_default();
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| !queue.requests.is_closed());
        queues.insert((job.to_owned(), context.uid.0), queue);
        Ok(Box::new(PushReader {
            settings: self.settings,
            requests,
            taken_count: 0,
            unconfirmed: VecDeque::new(),
            restored,
            has_confirmed: false,
            batch_rows: context.batch_rows,
            clock: context.clock,
        }))
    }
}

fn field<'a>(position: Option<&'a Value>, name: &str) -> Option<&'a Value> {
    position?.as_map()?.get(name)
}

struct PushReader {
    settings: PushSettings,
    requests: mpsc::Receiver<Queued>,
    /// Since it was opened. It hears only of checkpoints that it has taken part in.
    taken_count: i64,
    /// Oldest first.
    unconfirmed: VecDeque<Unconfirmed>,
    /// The requests that waited at the restored checkpoint, which has their rows.
    restored: BTreeMap<String, Value>,
    /// Until then, its positions pass `restored` on: gateways may not have found this reader yet.
    has_confirmed: bool,
    batch_rows: usize,
    clock: Arc<dyn Clock>,
}

/// A request that waits for a checkpoint.
struct Unconfirmed {
    request_id: String,
    /// The first position that covers it.
    position: i64,
    row_count: u64,
    answer: Answer,
}

impl PushReader {
    /// The rows of a request, which the caller must return. `None` if it is refused or adds none.
    ///
    /// A client that has gone may have acted on its default, so its row counts too.
    fn take(&mut self, request: Queued) -> Option<RecordBatch> {
        if let Some(Value::Integer(row_count)) = self.restored.remove(&request.request_id) {
            self.await_checkpoint(request, row_count as u64);
            return None;
        }
        let decoded = body::decode(&mut self.settings, &request.body).and_then(|rows| {
            let id = request.wants_reply.then(|| self.only_id(&rows)).transpose()?;
            Ok((rows, id))
        });
        let (rows, id) = match decoded {
            Ok(decoded) => decoded,
            Err(refusal) => {
                request.answer.send(Err(refusal)).ok();
                return None;
            }
        };
        let row_count = rows.num_rows() as u64;
        if id.is_some() || row_count == 0 {
            request.answer.send(Ok(v1::PushResponse { row_count, id: id.unwrap_or_default() })).ok();
        } else {
            self.await_checkpoint(request, row_count);
        }
        (row_count > 0).then_some(rows)
    }

    fn await_checkpoint(&mut self, request: Queued, row_count: u64) {
        let Queued { request_id, answer, .. } = request;
        self.taken_count += 1;
        self.unconfirmed.push_back(Unconfirmed { request_id, position: self.taken_count, row_count, answer });
    }

    fn only_id(&self, rows: &RecordBatch) -> Result<String, Status> {
        let count = rows.num_rows();
        let column = self.settings.id.filter(|_| count == 1).ok_or_else(|| {
            Status::invalid_argument(format!("a reply is for one row with an id, and the body has {count}"))
        })?;
        let ids = body::ids_as_json(rows.column(column));
        let id = ids.map_err(|error| Status::internal(error.to_string()))?.concat();
        if id.len() > ID_BYTES_MAX {
            let reason = format!("the id of a row that waits for a reply has at most {ID_BYTES_MAX} bytes");
            return Err(Status::invalid_argument(reason));
        }
        Ok(id)
    }
}

#[async_trait]
impl SourceReader for PushReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        // While checkpoints fail, clients give up.
        while self.unconfirmed.pop_front_if(|request| request.answer.is_closed()).is_some() {}
        let mut batches = Vec::new();
        while batches.is_empty() {
            // Without a sender, a newer attempt has taken over, and this one is about to end.
            let Some(first) = self.requests.recv().await else { return std::future::pending().await };
            // No await follows, so a dropped call loses nothing. Requests that wait share a batch.
            let (mut rows, mut bytes) = (0, 0);
            let mut next = Some(first);
            while let Some(request) = next {
                bytes += request.body.len();
                let taken = self.take(request);
                rows += taken.as_ref().map_or(1, RecordBatch::num_rows);
                batches.extend(taken);
                let has_room = rows < self.batch_rows && bytes < BATCH_BYTES_MAX;
                next = if has_room { self.requests.try_recv().ok() } else { None };
            }
        }
        let records = match &batches[..] {
            [only] => only.clone(),
            all => concat_batches(&self.settings.schema, all)?,
        };
        Ok(SourceEvent::Batch(Batch::of_split(records, SPLIT, self.clock.wall_unix_us())))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let mut waiting = if self.has_confirmed { BTreeMap::new() } else { self.restored.clone() };
        for request in self.unconfirmed.iter().filter(|request| !request.request_id.is_empty()) {
            waiting.insert(request.request_id.clone(), Value::Integer(request.row_count as i64));
        }
        let position =
            Some(Value::from([(TAKEN, Value::Integer(self.taken_count)), (WAITING, Value::Map(waiting))]));
        Ok(vec![SplitPosition { split: SPLIT, position, is_finished: false }])
    }

    fn limit_batch_rows(&mut self, rows: usize) {
        self.batch_rows = rows;
    }

    fn checkpoint_completed(&mut self, _checkpoint: CheckpointId, positions: &[SplitPosition]) {
        let position = positions.first().and_then(|split| split.position.as_ref());
        let Some(Value::Integer(covered)) = field(position, TAKEN) else { return };
        self.has_confirmed = true;
        while let Some(request) = self.unconfirmed.pop_front_if(|request| request.position <= *covered) {
            request
                .answer
                .send(Ok(v1::PushResponse { row_count: request.row_count, id: String::new() }))
                .ok();
        }
    }

    fn discards_confirmed_input(&self) -> bool {
        true
    }
}
