//! Sends the requests of one sink subtask in the background, on the threads for network. It runs until the
//! sink is gone; `sink` shares the queue with it.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_connector_api::{BufferShare, Gauges};
use weir_core::random::{Random, SplitMix64};
use weir_core::{Clock, OperatorUid, metric};

use crate::client::Client;
use crate::queue::{Answer, NextRequest, Queue};

/// Share of the last answer in the latency that is shown.
const LATENCY_SHARE: f64 = 0.2;

/// A queue that a sink and its courier share.
pub struct SharedQueue {
    state: Mutex<QueueState>,
    /// There is something new for the courier.
    pub added: Notify,
    /// There is something new for the sink.
    pub settled: Notify,
}

struct QueueState {
    queue: Queue,
    memory: BufferShare,
    has_broken_down: bool,
}

impl SharedQueue {
    /// Shares a queue. Its bytes count in `memory`.
    pub fn new(queue: Queue, memory: BufferShare) -> Self {
        let state = Mutex::new(QueueState { queue, memory, has_broken_down: false });
        SharedQueue { state, added: Notify::new(), settled: Notify::new() }
    }

    /// Works with the queue. Short: both sides wait for it.
    pub fn with<T>(&self, work: impl FnOnce(&mut Queue) -> T) -> T {
        let mut state = self.state.lock();
        let result = work(&mut state.queue);
        let bytes = state.queue.bytes();
        state.memory.set(bytes);
        result
    }

    /// Whether the courier has ended by a mistake.
    pub fn has_broken_down(&self) -> bool {
        self.state.lock().has_broken_down
    }

    /// The sink is gone.
    pub fn release_memory(&self) {
        self.state.lock().memory.set(0);
    }
}

/// Tells the sink when the courier ends: it would wait for ever.
struct EndNotice(Arc<SharedQueue>);

impl Drop for EndNotice {
    fn drop(&mut self) {
        self.0.state.lock().has_broken_down = true;
        self.0.settled.notify_one();
    }
}

/// What a courier works with.
pub struct Courier {
    /// Whose requests it sends.
    pub sink: OperatorUid,
    /// Sends them.
    pub client: Client,
    /// The requests.
    pub queue: Arc<SharedQueue>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Shows how it goes.
    pub gauges: Gauges,
    /// For the jitter of pauses.
    pub random: SplitMix64,
    /// Whether the last request has failed.
    pub is_failing: bool,
    /// How long answers take. **Units**: milliseconds.
    pub latency_ms: f64,
}

impl Courier {
    /// Sends requests, for ever. Dropped to end; requests under way may have arrived then.
    pub async fn run(mut self) {
        let _notice = EndNotice(Arc::clone(&self.queue));
        let (client, clock, queue) = (&self.client, Arc::clone(&self.clock), Arc::clone(&self.queue));
        let mut sending = FuturesUnordered::new();
        let mut answered: Option<(u64, Answer, Duration)> = None;
        loop {
            if let Some((number, answer, took)) = answered.take() {
                heard(&self.sink, &mut self.is_failing, &answer);
                let latency = took.as_secs_f64() * 1000.0;
                self.latency_ms += (latency - self.latency_ms) * LATENCY_SHARE;
                let (now, draw) = (clock.monotonic(), self.random.unit());
                queue.with(|queue| queue.answered(number, answer, now, draw));
            }
            let next = queue.with(|queue| queue.next(clock.monotonic()));
            queue.settled.notify_one();
            let until = match next {
                NextRequest::Send(number, request) => {
                    let clock = Arc::clone(&clock);
                    sending.push(async move {
                        let began = clock.monotonic();
                        let answer = client.send(&request).await;
                        (number, answer, clock.monotonic().saturating_sub(began))
                    });
                    continue;
                }
                NextRequest::WaitUntil(until) => Some(until),
                NextRequest::Wait => None,
            };
            show(&self.gauges, &queue, self.latency_ms);
            let due = async {
                match until {
                    Some(until) => clock.sleep(until.saturating_sub(clock.monotonic())).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some(answer) = sending.next(), if !sending.is_empty() => answered = Some(answer),
                () = queue.added.notified() => {}
                () = due => {}
            }
        }
    }
}

/// Logs when the webhook begins to fail, and when it is back.
fn heard(sink: &OperatorUid, is_failing: &mut bool, answer: &Answer) {
    match answer {
        Answer::Failed { reason, .. } if !*is_failing => {
            tracing::warn!(operator = %sink, "a request has failed and is tried again: {reason}");
            *is_failing = true;
        }
        Answer::Delivered if *is_failing => {
            tracing::info!(operator = %sink, "requests get through again");
            *is_failing = false;
        }
        _ => {}
    }
}

fn show(gauges: &Gauges, queue: &SharedQueue, latency_ms: f64) {
    let (circuit, open, bytes) = queue.with(|queue| (queue.circuit().gauge(), queue.open(), queue.bytes()));
    gauges.set(metric::CIRCUIT_STATE, &[], circuit);
    gauges.set(metric::REQUESTS_BUFFERED, &[], open as f64);
    gauges.set(metric::REQUESTS_BUFFERED_BYTES, &[], bytes as f64);
    gauges.set(metric::REQUEST_LATENCY, &[], latency_ms);
}
