//! Sends the records of one writer in the background. `PutRecords` keeps no order, and may take any part of
//! its records. So the next record of a key waits until the one before it has arrived.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::Instrument;
use weir_aws::{AwsError, ErrorKind};
use weir_connector_api::{
    BackgroundDelivery, BadRecord, BufferShare, Gauges, OperatorError, Result, SinkContext,
};

use crate::aggregate::hash;
use crate::stream::{PATIENCE, SLOW, Stream, Summary, fault};

/// With so much undelivered, the writer takes no more.
const BUFFER_BYTES: usize = 16 << 20;
/// What memory has beside a record.
const OVERHEAD_BYTES: usize = 100;
/// So many waiting records of one key take seconds.
const HOT_KEY_RECORDS: usize = 1000;

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub is_ordered: bool,
    pub fails_on_error: bool,
    pub request_records: usize,
    pub request_bytes: usize,
    pub requests: usize,
    pub buffered_records: usize,
}

/// The summary of a stream that suits the policy.
pub async fn look(stream: &Stream, policy: Policy) -> Result<Summary> {
    let failed = |error| stream.address.failed(&error);
    let summary = stream.summary(PATIENCE).await.map_err(failed)?;
    let harm = "it suits only a sink with 'ordered: false' (SQL: 'sink.ordered')";
    summary.check_keys(policy.is_ordered.then_some(harm)).map_err(failed)?;
    Ok(summary)
}

pub struct Outgoing {
    pub key: String,
    pub value: Vec<u8>,
}

impl Outgoing {
    /// As the limits of Kinesis count it.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

/// A record and the number of its batch.
type Queued = (u64, Outgoing);

/// What has not arrived yet.
#[derive(Default)]
struct Backlog {
    /// For each batch: when it came, and its records.
    batches: BTreeMap<u64, (Duration, usize)>,
    records: usize,
    bytes: usize,
}

/// The writer's end. Dropping it stops all requests.
pub struct Courier {
    stream: Arc<Stream>,
    buffered_records: usize,
    batch_count: u64,
    input: mpsc::Sender<(u64, Vec<Outgoing>)>,
    backlog: watch::Sender<Backlog>,
    task: JoinSet<Result<()>>,
    memory: BufferShare,
}

impl Courier {
    pub fn start(stream: Arc<Stream>, policy: Policy, context: &SinkContext) -> Courier {
        let ((input, batches), backlog) = (mpsc::channel(16), watch::Sender::default());
        let dispatcher = Dispatcher {
            stream: Arc::clone(&stream),
            policy,
            backlog: backlog.clone(),
            gauges: context.gauges.clone(),
            ready: VecDeque::new(),
            waiting: BTreeMap::new(),
            placement: Placement::default(),
            requests: JoinSet::new(),
        };
        let (mut task, memory) = (JoinSet::new(), context.memory.buffer());
        task.spawn(dispatcher.run(batches).in_current_span());
        Courier {
            stream,
            buffered_records: policy.buffered_records,
            batch_count: 0,
            input,
            backlog,
            task,
            memory,
        }
    }

    pub async fn send(&mut self, records: Vec<Outgoing>) -> Result<()> {
        if !records.is_empty() {
            self.batch_count += 1;
            self.backlog.send_modify(|backlog| {
                backlog.batches.insert(self.batch_count, (self.stream.clock.monotonic(), records.len()));
                backlog.records += records.len();
                backlog.bytes += records.iter().map(Outgoing::bytes).sum::<usize>();
            });
            if self.input.send((self.batch_count, records)).await.is_err() {
                return self.settled().await;
            }
        }
        self.check().await
    }

    /// Fails if the delivery has broken down.
    pub async fn check(&mut self) -> Result<()> {
        self.wait_for(|_| true).await
    }

    async fn wait_for(&mut self, is_reached: impl Fn(&Backlog) -> bool + Send) -> Result<()> {
        let mut backlog = self.backlog.subscribe();
        tokio::select! {
            biased;
            ended = self.task.join_next() => match ended {
                Some(Ok(Err(error))) => Err(error),
                _ => Err(OperatorError::internal("the delivery to Kinesis has ended")),
            },
            Ok(left) = backlog.wait_for(is_reached) => {
                // Requests have them once more, in Base64.
                self.memory.set(left.bytes * 7 / 3 + left.records * OVERHEAD_BYTES);
                Ok(())
            }
        }
    }

    pub fn stop(&mut self) {
        self.task.abort_all();
    }
}

#[async_trait]
impl BackgroundDelivery for Courier {
    async fn room(&mut self) -> Result<()> {
        let records = self.buffered_records;
        self.wait_for(|backlog| backlog.records < records && backlog.bytes < BUFFER_BYTES).await
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    fn is_under_way(&self) -> bool {
        self.backlog.borrow().records > 0
    }

    fn undelivered_for(&self) -> Duration {
        let oldest = self.backlog.borrow().batches.values().next().copied();
        oldest.map_or(Duration::ZERO, |(since, _)| self.stream.clock.monotonic().saturating_sub(since))
    }

    async fn settled(&mut self) -> Result<()> {
        self.wait_for(|backlog| backlog.records == 0).await
    }

    /// Nothing is under way after `prepare`.
    fn hand_over(&mut self) {}
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Receipt {
    sequence_number: Option<String>,
    shard_id: Option<String>,
    error_code: Option<String>,
    error_message: Option<String>,
}

struct Sent {
    records: Vec<Queued>,
    /// How often they had failed before.
    failures: u32,
    receipts: Result<Vec<Receipt>, AwsError>,
}

/// For each shard, the least and the greatest hash of the keys that it has taken.
#[derive(Default)]
struct Placement(BTreeMap<String, (u128, u128)>);

impl Placement {
    /// Returns whether a key may have changed its shard: by a reshard, or since the stream ignores keys.
    fn note(&mut self, sent: &Sent) -> bool {
        for ((_, record), receipt) in sent.records.iter().zip(sent.receipts.iter().flatten()) {
            let (Some(shard), key) = (&receipt.shard_id, hash(&record.key)) else { continue };
            match self.0.get_mut(shard) {
                Some(span) => *span = (span.0.min(key), span.1.max(key)),
                None => _ = self.0.insert(shard.clone(), (key, key)),
            }
        }
        let mut spans = Vec::from_iter(self.0.iter().map(|(shard, span)| (*span, shard)));
        spans.sort_unstable();
        let parents = Vec::from_iter(spans.windows(2).filter_map(|pair| {
            let (((_, end), one), ((start, _), other)) = (pair[0], pair[1]);
            (start <= end).then(|| one.min(other).clone())
        }));
        self.0.retain(|shard, _| !parents.contains(shard));
        !parents.is_empty()
    }
}

struct Dispatcher {
    stream: Arc<Stream>,
    policy: Policy,
    backlog: watch::Sender<Backlog>,
    gauges: Gauges,
    ready: VecDeque<Queued>,
    /// For each key with a record that is ready or sent: its later records.
    waiting: BTreeMap<String, VecDeque<Queued>>,
    placement: Placement,
    requests: JoinSet<Sent>,
}

impl Dispatcher {
    async fn run(mut self, mut batches: mpsc::Receiver<(u64, Vec<Outgoing>)>) -> Result<()> {
        loop {
            while self.requests.len() < self.policy.requests && !self.ready.is_empty() {
                let mut bytes = 0;
                let fitting =
                    self.ready.iter().take(self.policy.request_records).take_while(|(_, record)| {
                        bytes += record.bytes();
                        bytes <= self.policy.request_bytes
                    });
                let count = fitting.count().max(1);
                let records = self.ready.drain(..count).collect();
                self.request(records, 0);
            }
            tokio::select! {
                Some((batch, records)) = batches.recv() => {
                    records.into_iter().for_each(|record| self.add(batch, record));
                }
                Some(sent) = self.requests.join_next() => {
                    let sent = sent.map_err(|_| OperatorError::internal("a request panicked"))?;
                    // Before the next records of these keys go, or a checkpoint covers them.
                    if self.policy.is_ordered && self.placement.note(&sent) {
                        look(&self.stream, self.policy).await?;
                    }
                    self.settle(sent)?;
                }
                else => return Ok(()),
            }
        }
    }

    fn add(&mut self, batch: u64, record: Outgoing) {
        if self.policy.is_ordered {
            match self.waiting.entry(record.key.clone()) {
                Entry::Vacant(first) => _ = first.insert(VecDeque::new()),
                Entry::Occupied(mut later) => {
                    if later.get().len() == HOT_KEY_RECORDS {
                        let text = "many records of one partition key wait, since each needs its own \
                                    request to stay in order: choose a key with more values, or set \
                                    'ordered: false' (SQL: 'sink.ordered')";
                        self.gauges.warn(SLOW, text);
                    }
                    return later.get_mut().push_back((batch, record));
                }
            }
        }
        self.ready.push_back((batch, record));
    }

    /// A request that backs off keeps its place among those in flight, so throttling slows the writer down.
    fn request(&mut self, records: Vec<Queued>, failures: u32) {
        let stream = Arc::clone(&self.stream);
        self.requests.spawn(async move {
            if failures > 0 {
                stream.client.back_off(failures).await;
            }
            Sent { receipts: put(&stream, &records).await, records, failures }
        });
    }

    fn settle(&mut self, Sent { records, mut failures, receipts }: Sent) -> Result<()> {
        let (mut arrived, mut left, mut error) = (Vec::new(), Vec::new(), None);
        match receipts {
            Err(of_all) => (left, error) = (records, Some(of_all)),
            Ok(receipts) => {
                for (record, receipt) in records.into_iter().zip(receipts) {
                    let refusal = receipt.refusal();
                    if refusal.is_some() { &mut left } else { &mut arrived }.push(record);
                    error = refusal.or(error);
                }
            }
        }
        self.release(&arrived);
        let Some(error) = error else { return Ok(()) };
        if self.policy.fails_on_error {
            return Err(self.stream.address.failed(&error));
        }
        failures = if arrived.is_empty() { failures + 1 } else { 1 };
        self.stream.endure(&error, failures)?;
        self.request(left, failures);
        Ok(())
    }

    fn release(&mut self, arrived: &[Queued]) {
        self.backlog.send_modify(|backlog| {
            for (batch, record) in arrived {
                match self.waiting.get_mut(&record.key).and_then(VecDeque::pop_front) {
                    Some(next) => self.ready.push_back(next),
                    None => _ = self.waiting.remove(&record.key),
                }
                backlog.records -= 1;
                backlog.bytes -= record.bytes();
                backlog.batches.entry(*batch).and_modify(|(_, left)| *left -= 1);
            }
            backlog.batches.retain(|_, (_, left)| *left > 0);
        });
    }
}

impl Receipt {
    fn refusal(self) -> Option<AwsError> {
        let code = self.error_code.or(self.sequence_number.is_none().then(String::new))?;
        let is_throttled =
            matches!(&*code, "ProvisionedThroughputExceededException" | "KMSThrottlingException");
        let kind = if is_throttled { ErrorKind::Throttled } else { ErrorKind::Unavailable };
        Some(AwsError { kind, code, message: self.error_message.unwrap_or_default() })
    }
}

async fn put(stream: &Stream, records: &[Queued]) -> Result<Vec<Receipt>, AwsError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Answer {
        records: Vec<Receipt>,
    }
    // Written directly, which spares two copies of each value.
    let mut body = String::with_capacity(
        records.iter().map(|(_, record)| record.bytes() * 4 / 3 + 40).sum::<usize>() + 400,
    );
    body += stream.named(json!({})).to_string().trim_end_matches('}');
    body += r#","Records":["#;
    for (_, record) in records {
        body.extend([r#"{"PartitionKey":"#, &json!(record.key).to_string(), r#","Data":""#]);
        BASE64_STANDARD.encode_string(&record.value, &mut body);
        body += r#""},"#;
    }
    body.pop();
    body += "]}";
    let answer = serde_json::from_slice::<Answer>(&stream.client.send("PutRecords", body.into()).await?).ok();
    let receipts = answer.map(|answer| answer.records).filter(|receipts| receipts.len() == records.len());
    receipts.ok_or_else(|| fault(ErrorKind::Unavailable, "the answer does not have a result for each record"))
}
