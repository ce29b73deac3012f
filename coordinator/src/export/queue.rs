//! A bounded queue of messages, and the task that sends them. Nobody waits for room in it.
//!
//! New messages go before those that have failed, which the receiver may be unable to process. Whoever needs
//! an order waits for each receipt.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot, watch};
use tokio_util::task::AbortOnDropHandle;
use weir_core::{Backoff, Clock, metric};

const BYTES_MAX: usize = 16 << 20;
/// A message without a receipt is not tried again after this time.
const AGE_MAX: Duration = Duration::from_secs(600);
/// It needs no jitter: only the leader sends, one request at a time.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(10));
/// The longest pause that a receiver can ask for.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A message counts as refused when it has broken the receiver so often, while others were accepted.
const STRIKES_MAX: u32 = 5;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Where messages go.
pub(super) trait Receiver: Send + Sync + 'static {
    /// Sends one request, within a time limit. Returns how many of its items were rejected.
    fn send(&self, body: Vec<u8>) -> impl Future<Output = Result<u64, NotSent>> + Send;
}

/// A request that has failed.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct NotSent {
    /// For the log.
    pub(super) cause: String,
    /// The least pause before another try; `None` if there must be none.
    pub(super) retry_after: Option<Duration>,
    /// Whether the content of the request may have broken the receiver.
    pub(super) may_be_content: bool,
}

/// The queue of one signal. Its task ends with it.
pub(crate) struct Queue {
    shared: Arc<Shared>,
    _sender: AbortOnDropHandle<()>,
}

struct Shared {
    signal: &'static str,
    clock: Arc<dyn Clock>,
    state: watch::Sender<State>,
    /// Ends a pause.
    hurry: Notify,
}

#[derive(Default)]
struct State {
    messages: VecDeque<Message>,
    /// With the messages that are being sent.
    bytes: usize,
    failures_in_a_row: u32,
    failure_count: u64,
    sent_count: u64,
    full_count: u64,
    expired_count: u64,
    refused_count: u64,
}

struct Message {
    body: Vec<u8>,
    /// How many spans or events it has.
    item_count: u64,
    queued_at: Duration,
    /// How many items had been accepted at its last failure.
    failed_at_count: Option<u64>,
    strike_count: u32,
    receipt: Option<oneshot::Sender<()>>,
}

impl Queue {
    /// Starts to send. Messages are concatenated into requests of up to `batch_bytes`.
    pub(super) fn start(
        signal: &'static str,
        receiver: impl Receiver,
        batch_bytes: usize,
        clock: &Arc<dyn Clock>,
    ) -> Queue {
        tracing::info!("the export of {signal} is on");
        let (state, hurry) = (watch::Sender::default(), Notify::new());
        let shared = Arc::new(Shared { signal, clock: Arc::clone(clock), state, hurry });
        let sender = tokio::spawn(Arc::clone(&shared).send_all(receiver, batch_bytes));
        Queue { shared, _sender: AbortOnDropHandle::new(sender) }
    }

    /// Adds a message, or drops it if there is no room.
    pub(super) fn push(&self, item_count: u64, body: Vec<u8>) {
        if !self.add(item_count, body, None) {
            self.count_overflow(item_count);
        }
    }

    /// Adds an event and waits until it is accepted or refused for good. `false` at once if there is no room.
    ///
    /// **Cancel safety**: the event is not tried again.
    pub(crate) async fn deliver(&self, body: Vec<u8>) -> bool {
        let (receipt, settled) = oneshot::channel();
        self.add(1, body, Some(receipt)) && settled.await.is_ok()
    }

    fn add(&self, item_count: u64, body: Vec<u8>, receipt: Option<oneshot::Sender<()>>) -> bool {
        let queued_at = self.shared.clock.monotonic();
        self.shared.state.send_if_modified(|state| {
            let has_room = state.bytes + body.len() <= BYTES_MAX;
            if has_room {
                state.bytes += body.len();
                state.messages.push_back(Message {
                    body,
                    item_count,
                    queued_at,
                    failed_at_count: None,
                    strike_count: 0,
                    receipt,
                });
            }
            has_room
        })
    }

    /// Counts items that were given up for lack of room.
    pub(crate) fn count_overflow(&self, item_count: u64) {
        self.shared.state.send_modify(|state| state.full_count += item_count);
    }

    /// Whether the last request has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.shared.state.borrow().failures_in_a_row > 0
    }

    pub(super) async fn until_empty(&self) {
        self.shared.until(|state| state.bytes == 0).await;
    }

    /// Tries again at once, and waits for `done`, the next failure or the `timeout`.
    pub(super) async fn flush(&self, done: impl Future<Output = ()>, timeout: impl Future<Output = ()>) {
        let failure_count = self.shared.state.borrow().failure_count;
        self.shared.hurry.notify_one();
        tokio::select! {
            biased;
            () = done => return,
            () = self.shared.until(|state| state.failure_count > failure_count) => {}
            () = timeout => {}
        }
        tracing::warn!("the export of {} ends before everything is sent", self.shared.signal);
    }

    pub(super) fn update_metrics(&self) {
        let signal = self.shared.signal;
        metrics::gauge!(metric::EXPORT_FAILING, "signal" => signal).set(u8::from(self.is_failing()));
        let state = self.shared.state.borrow();
        metrics::counter!(metric::EXPORT_SENT, "signal" => signal).absolute(state.sent_count);
        let dropped =
            [("full", state.full_count), ("expired", state.expired_count), ("refused", state.refused_count)];
        for (reason, count) in dropped {
            metrics::counter!(metric::EXPORT_DROPPED, "signal" => signal, "reason" => reason).absolute(count);
        }
    }
}

impl Shared {
    async fn until(&self, is_so: impl FnMut(&State) -> bool) {
        // The channel cannot close, since this has its sender.
        let _ = self.state.subscribe().wait_for(is_so).await;
    }

    async fn send_all(self: Arc<Self>, receiver: impl Receiver, batch_bytes: usize) {
        let mut quiet_until = Duration::ZERO;
        loop {
            self.until(|state| !state.messages.is_empty()).await;
            let (mut batch, now) = (Vec::new(), self.clock.monotonic());
            self.state.send_modify(|state| batch = state.take(batch_bytes, now));
            if batch.is_empty() {
                continue;
            }
            let body = Vec::from_iter(batch.iter().map(|message| &message.body[..])).concat();
            let answer = receiver.send(body).await;
            if let Some(failure) = answer.as_ref().err().filter(|_| now >= quiet_until) {
                tracing::warn!("the export of {} fails: {}", self.signal, failure.cause);
                quiet_until = now + WARNING_INTERVAL;
            }
            let mut pause = None;
            self.state.send_modify(|state| pause = state.settle(batch, &answer));
            if let Some(pause) = pause {
                tokio::select! {
                    () = self.clock.sleep(pause) => {}
                    () = self.hurry.notified() => {}
                }
            }
        }
    }
}

impl State {
    /// The messages of the next request.
    fn take(&mut self, batch_bytes: usize, now: Duration) -> Vec<Message> {
        self.messages.retain(|message| {
            let has_expired = message.receipt.is_none() && now > message.queued_at + AGE_MAX;
            let is_gone = has_expired || message.receipt.as_ref().is_some_and(oneshot::Sender::is_closed);
            self.expired_count += if has_expired { message.item_count } else { 0 };
            self.bytes -= if is_gone { message.body.len() } else { 0 };
            !is_gone
        });
        self.messages.make_contiguous().sort_by_key(|message| message.failed_at_count.is_some());
        let mut bytes = 0;
        let fitting = self.messages.iter().enumerate().take_while(|(index, message)| {
            bytes += message.body.len();
            *index == 0 || bytes <= batch_bytes
        });
        let count = fitting.count();
        self.messages.drain(..count).collect()
    }

    /// Takes the answer to a request, and returns the pause before the next one.
    fn settle(&mut self, mut batch: Vec<Message>, answer: &Result<u64, NotSent>) -> Option<Duration> {
        self.failures_in_a_row = if answer.is_ok() { 0 } else { self.failures_in_a_row.saturating_add(1) };
        let may_be_content = answer.as_ref().is_err_and(|failure| failure.may_be_content);
        for message in &mut batch {
            let before = message.failed_at_count.replace(self.sent_count);
            message.strike_count +=
                u32::from(may_be_content && before.is_some_and(|count| count < self.sent_count));
        }
        if let Err(NotSent { retry_after: Some(asked), .. }) = answer
            && batch.iter().any(|message| message.strike_count < STRIKES_MAX)
        {
            self.failure_count += 1;
            self.messages.extend(batch);
            return Some(BACKOFF.longest(self.failures_in_a_row).max(*asked).min(PAUSE_MAX));
        }
        let item_count: u64 = batch.iter().map(|message| message.item_count).sum();
        let refused_count = answer.as_ref().map_or(item_count, |rejected| item_count.min(*rejected));
        self.refused_count += refused_count;
        self.sent_count += item_count - refused_count;
        for message in batch {
            self.bytes -= message.body.len();
            // Its sender may have stopped waiting.
            let _ = message.receipt.map(|receipt| receipt.send(()));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use parking_lot::Mutex;
    use weir_testkit::FakeClock;

    use super::*;

    /// Notes each request, and answers by its first byte.
    impl Receiver for Arc<Mutex<Vec<String>>> {
        async fn send(&self, body: Vec<u8>) -> Result<u64, NotSent> {
            self.lock().push(String::from_utf8_lossy(&body).into_owned());
            let failed = |retry_after| {
                Err(NotSent { cause: String::new(), retry_after, may_be_content: body[0] == b'#' })
            };
            match body[0] {
                b'?' | b'#' => failed(Some(Duration::from_secs(30))),
                b'!' => failed(None),
                b'-' => Ok(1),
                b'.' => std::future::pending().await,
                _ => Ok(0),
            }
        }
    }

    struct Bench {
        queue: Queue,
        clock: Arc<FakeClock>,
        requests: Arc<Mutex<Vec<String>>>,
    }

    impl Bench {
        fn new(batch_bytes: usize) -> Bench {
            let (clock, requests) = (Arc::new(FakeClock::default()), Arc::<Mutex<Vec<String>>>::default());
            let queue = Queue::start("test", Arc::clone(&requests), batch_bytes, &(clock.clone() as _));
            Bench { queue, clock, requests }
        }

        /// The requests that follow when so many seconds have passed.
        async fn after(&self, seconds: u64) -> String {
            self.clock.advance(Duration::from_secs(seconds));
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            std::mem::take(&mut *self.requests.lock()).join(" ")
        }

        fn counts(&self) -> [u64; 4] {
            let state = self.queue.shared.state.borrow();
            [state.sent_count, state.refused_count, state.expired_count, state.full_count]
        }
    }

    #[tokio::test]
    async fn failing_message_lets_others_pass_and_every_item_is_counted() {
        let bench = Bench::new(2);
        ["??", "a", "b", "!!", "--"].iter().for_each(|body| bench.queue.push(3, body.as_bytes().to_vec()));
        assert_eq!(bench.after(0).await, "??");
        assert_eq!(bench.after(29).await, "", "the receiver has asked for a pause");
        assert_eq!(bench.after(1).await, "ab !! -- ??");
        assert_eq!(bench.after(600).await, "");
        assert_eq!(bench.counts(), [8, 4, 3, 0]);
        assert!(bench.queue.until_empty().now_or_never().is_some());
    }

    #[tokio::test]
    async fn event_is_tried_for_as_long_as_its_sender_waits() {
        let bench = Bench::new(0);
        let mut delivery = Box::pin(bench.queue.deliver(b"?".to_vec()));
        for _ in 0..3 {
            assert!((&mut delivery).now_or_never().is_none());
            assert_eq!(bench.after(3600).await, "?");
        }
        drop(delivery);
        assert_eq!(bench.after(3600).await, "");
        assert!(bench.queue.deliver(b"a".to_vec()).await && !bench.queue.is_failing());
    }

    #[tokio::test]
    async fn message_that_alone_breaks_the_receiver_is_given_up() {
        let bench = Bench::new(0);
        bench.queue.push(1, b"#".to_vec());
        for _ in 0..2 * STRIKES_MAX {
            assert_eq!(bench.after(30).await, "#", "this may be an outage");
        }
        for _ in 0..STRIKES_MAX {
            bench.queue.push(1, b"a".to_vec());
            assert_eq!(bench.after(30).await, "a #");
        }
        assert_eq!(bench.counts(), [5, 1, 0, 0]);
    }

    #[tokio::test]
    async fn hanging_receiver_costs_bounded_memory() {
        let bench = Bench::new(0);
        for _ in 0..20 {
            bench.queue.push(1, vec![b'.'; 1 << 20]);
            bench.after(0).await;
        }
        assert_eq!(bench.counts(), [0, 0, 0, 4]);
        assert_eq!(bench.queue.deliver(b"a".to_vec()).now_or_never(), Some(false));
    }
}
