//! Sends records as they come, for `delivery: at_least_once`. `sink` hands them over, and the task asks until
//! they are delivered: a refusal of the brokers must not wait for the next row or checkpoint to be heard.
//!
//! One group of records is on its way at a time. What comes meanwhile waits here and is the next group: in
//! librdkafka it would wait as long, and one of its threads would spin (see [`Sender::send_all`]).

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use weir_connector_api::{
    BackgroundDelivery, BadRecord, MemoryBudget, OperatorError, Reservation, Result, SystemClock,
};
use weir_core::{Clock, RetryHint};

use crate::client::REFUSED;
use crate::limits::TopicLimits;
use crate::memory::{PRODUCER_BYTES, QueueLimits};
use crate::preflight;
use crate::sender::Sender;
use crate::sink_settings::SinkSettings;

/// Pause between two looks at a producer that is waited for.
const PAUSE: Duration = Duration::from_millis(2);

/// Least time from one group to the next in a busy stream, as Kafka's own producers linger. Each group costs
/// the brokers a request per partition, and an answer to each reader.
const GROUP_INTERVAL: Duration = Duration::from_millis(5);
/// A stream is busy after a group of so many bytes.
const BUSY_BYTES: usize = 8 << 10;

/// The producer of one subtask.
pub struct AtOnce {
    sender: Sender,
    limits: QueueLimits,
    /// What the topic took when the producer was made.
    topic: (SinkSettings, TopicLimits),
    waiting: Arc<Mutex<WaitingRecords>>,
    /// librdkafka lives on the real clock.
    clock: Arc<SystemClock>,
    _memory: Reservation,
}

/// The next group.
#[derive(Default)]
struct WaitingRecords {
    lists: Vec<Vec<u8>>,
    bytes: usize,
    /// A thread sends groups until none is left. It stays so after a failure.
    is_sending: bool,
    failure: Option<OperatorError>,
    /// When the next group may leave, monotonic.
    due_at: Duration,
    /// When the group that is under way has left, monotonic.
    left_at: Option<Duration>,
}

impl AtOnce {
    /// Connects. Blocks its thread.
    ///
    /// **Errors**: those of [`Sender::new`].
    pub fn new(settings: &SinkSettings, taken: TopicLimits, memory: &Arc<MemoryBudget>) -> Result<AtOnce> {
        let mut settings = settings.clone();
        settings.shrink_to(&taken);
        let memory = memory.reserve(PRODUCER_BYTES);
        let (sender, limits) = (Sender::new(&settings, None)?, QueueLimits::of_producer(memory.bytes()));
        Ok(AtOnce {
            sender,
            limits,
            topic: (settings, taken),
            waiting: Arc::default(),
            clock: Arc::default(),
            _memory: memory,
        })
    }

    /// The producer.
    pub fn sender(&self) -> Sender {
        self.sender.clone()
    }

    /// Sends records in the form of `records`. Waits while the next group is full.
    ///
    /// **Errors**: a record could not be delivered.
    pub async fn send(&self, records: Vec<u8>) -> Result<()> {
        self.check().await?;
        while self.waiting.lock().bytes >= self.limits.bytes {
            pause().await;
            self.check().await?;
        }
        let mut waiting = self.waiting.lock();
        waiting.bytes += records.capacity();
        waiting.lists.push(records);
        if !std::mem::replace(&mut waiting.is_sending, true) {
            self.begin_sending();
        }
        Ok(())
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "its thread may block, and outlive the timers of the runtime"
    )]
    fn begin_sending(&self) {
        let (sender, limits, waiting) = (self.sender.clone(), self.limits, Arc::clone(&self.waiting));
        let clock = Arc::clone(&self.clock);
        let sending = tokio::task::spawn_blocking(move || -> Result<()> {
            loop {
                let rest = waiting.lock().rest(clock.monotonic());
                std::thread::sleep(rest);
                let Some(group) = waiting.lock().take(clock.monotonic(), limits) else { return Ok(()) };
                sender.deliver(group, limits)?;
            }
        });
        let waiting = Arc::clone(&self.waiting);
        tokio::spawn(async move {
            let panicked = |error| Err(OperatorError::internal("a call to Kafka panicked").because(error));
            if let Err(error) = sending.await.unwrap_or_else(panicked) {
                waiting.lock().failure.get_or_insert(error);
            }
        });
    }

    /// Looks at what the producer has reported. Cancel safe: a failure stays in its place during the wait.
    ///
    /// **Errors**: a record could not be delivered.
    pub async fn check(&self) -> Result<()> {
        if self.waiting.lock().failure.is_none() {
            let Err(error) = self.sender.check() else { return Ok(()) };
            self.waiting.lock().failure.get_or_insert(error);
        }
        let is_refusal = |error: &OperatorError| error.retry == RetryHint::GiveUp && error.code == REFUSED;
        let is_refused = self.waiting.lock().failure.as_ref().is_some_and(is_refusal);
        // The next writer knows what the topic takes now.
        let may_heal = is_refused && preflight::answered_limits(&self.topic.0).await != Some(self.topic.1);
        // Later calls fail too.
        self.sender.give_up();
        let Some(mut error) = self.waiting.lock().failure.take() else { return self.sender.check() };
        if may_heal {
            error.retry = RetryHint::RestartFromCheckpoint;
        }
        Err(error)
    }
}

impl WaitingRecords {
    /// How long the records that wait are to gather others.
    fn rest(&self, now: Duration) -> Duration {
        if self.lists.is_empty() { Duration::ZERO } else { self.due_at.saturating_sub(now) }
    }

    /// The next group. Without one, the sending ends.
    fn take(&mut self, now: Duration, limits: QueueLimits) -> Option<Vec<Vec<u8>>> {
        // A large group is worth its requests, and the next one may be full already.
        if (BUSY_BYTES..limits.bytes / 8).contains(&self.bytes) {
            self.due_at = now + GROUP_INTERVAL;
        }
        (self.is_sending, self.bytes) = (!self.lists.is_empty(), 0);
        self.left_at = self.is_sending.then_some(now);
        self.is_sending.then(|| std::mem::take(&mut self.lists))
    }
}

/// Records of an attempt that has ended must not follow those of the next.
impl Drop for AtOnce {
    fn drop(&mut self) {
        self.waiting.lock().lists.clear();
        self.sender.give_up();
    }
}

/// librdkafka lives on the real clock.
async fn pause() {
    SystemClock::default().sleep(PAUSE).await;
}

/// No checkpoint contains records that are under way: `prepare` waits for them. None is refused alone either:
/// brokers refuse whole requests.
#[async_trait]
impl BackgroundDelivery for AtOnce {
    async fn room(&mut self) -> Result<()> {
        Ok(())
    }

    fn refused(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    fn is_under_way(&self) -> bool {
        self.waiting.lock().is_sending
    }

    fn undelivered_for(&self) -> Duration {
        self.waiting.lock().left_at.map_or(Duration::ZERO, |at| self.clock.monotonic().saturating_sub(at))
    }

    async fn settled(&mut self) -> Result<()> {
        loop {
            self.check().await?;
            if !self.is_under_way() {
                return Ok(());
            }
            pause().await;
        }
    }

    fn hand_over(&mut self) {}
}

#[cfg(test)]
mod tests {
    use weir_connector_api::checked;
    use weir_testkit::KafkaBroker;

    use super::*;
    use crate::records::{self, OutputRecord};
    use crate::tests::{settings, tokio_run};

    fn numbered(numbers: std::ops::Range<u32>) -> Vec<u8> {
        let mut list = Vec::new();
        for value in numbers.map(|number| number.to_string()) {
            let value = Some(value.as_bytes());
            records::write(
                OutputRecord { partition: 0, time_ms: -1, key: None, value, headers: &[] },
                &mut list,
            );
        }
        list
    }

    #[test]
    fn only_a_busy_stream_of_small_groups_gathers_records() {
        let (limits, ms) = (QueueLimits::of_producer(16 << 20), Duration::from_millis);
        let rest_after = |bytes: usize| {
            let mut waiting = WaitingRecords { lists: vec![Vec::new()], bytes, ..WaitingRecords::default() };
            assert!(waiting.take(ms(100), limits).is_some() && waiting.rest(ms(101)).is_zero());
            waiting.lists.push(Vec::new());
            waiting.rest(ms(101))
        };
        assert_eq!([300, 20_000, 1 << 20].map(rest_after), [ms(0), ms(4), ms(0)]);
    }

    #[test]
    fn group_is_under_way_until_the_next_is_asked_for() {
        let (limits, now) = (QueueLimits::of_producer(16 << 20), Duration::from_secs(7));
        let mut waiting = WaitingRecords { lists: vec![Vec::new()], ..WaitingRecords::default() };
        assert!(waiting.take(now, limits).is_some() && waiting.left_at == Some(now));
        assert!(waiting.take(2 * now, limits).is_none() && waiting.left_at.is_none());
    }

    /// The brokers are asked whether a refusal is for good. The task may turn to something else meanwhile.
    #[test]
    fn refusal_outlasts_a_check_that_is_given_up_and_is_not_for_good_without_an_answer() {
        tokio_run(async {
            let map = [("brokers", "127.0.0.1:1"), ("topic", "out")];
            let map = map.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
            let settings = checked(&map, SinkSettings::read).expect("they are right");
            let at_once = AtOnce::new(&settings, TopicLimits::default(), &MemoryBudget::unlimited())
                .expect("a producer");
            at_once.waiting.lock().failure = Some(OperatorError::external(REFUSED, "too long").permanent());
            assert!(futures::FutureExt::now_or_never(at_once.check()).is_none());
            let error = at_once.check().await.expect_err("it was refused");
            assert_eq!((error.code, error.retry), (REFUSED, RetryHint::RestartFromCheckpoint));
        });
    }

    #[test]
    fn records_wait_outside_of_librdkafka_for_a_slow_broker_and_follow_by_themselves() {
        let broker = KafkaBroker::start();
        tokio_run(async {
            broker.create_topic("out", 1).await;
            let settings =
                checked(&settings(&broker, "out", &[]), SinkSettings::read).expect("they are right");
            let mut at_once = AtOnce::new(&settings, TopicLimits::default(), &MemoryBudget::unlimited())
                .expect("a producer");
            at_once.send(numbered(0..10)).await.expect("sends");
            at_once.settled().await.expect("the broker is there");
            broker.freeze();
            at_once.send(numbered(10..20)).await.expect("sends");
            // A broker can answer once more before all its threads stand.
            while at_once.sender.held_count() < 10 && at_once.is_under_way() {
                pause().await;
            }
            let is_held = at_once.is_under_way();
            at_once.send(numbered(20..200)).await.expect("sends");
            SystemClock::default().sleep(Duration::from_millis(200)).await;
            let held_count = at_once.sender.held_count();
            broker.unfreeze();
            assert!(held_count < 100 || !is_held, "a thread spins for {held_count} records");
            while at_once.is_under_way() {
                pause().await;
            }
            let found = broker.committed("out", 1).into_values().flatten().map(|(_, value)| value);
            assert!(found.eq((0..200).map(|number| number.to_string())));
        });
    }
}
