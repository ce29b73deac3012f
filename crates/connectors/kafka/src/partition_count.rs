//! How many partitions the topic of a sink has. `sink` chooses the partition of each record itself, so it
//! asks again as often as Kafka's own producers do.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::metadata::Metadata;
use weir_connector_api::{OperatorError, Result};
use weir_core::Clock;

use crate::client::{TIMEOUT, TOPIC, explained};
use crate::sender::{Sender, blocking};
use crate::shared;
use crate::sink_settings::SinkSettings;

/// The property with the interval, and its default in all clients.
const INTERVAL: &str = "topic.metadata.refresh.interval.ms";
const INTERVAL_DEFAULT: Duration = Duration::from_secs(300);
/// Least time between two questions that rows have caused: all rows may name a wrong partition.
const ON_DEMAND_INTERVAL: Duration = Duration::from_secs(1);

/// The count, as one writer knows it. It never falls.
pub struct PartitionCount {
    known: Arc<KnownCount>,
    clock: Arc<dyn Clock>,
    interval: Option<Duration>,
    asked_at: Duration,
    /// When a row may cause a question again.
    demand_due_at: Duration,
}

struct KnownCount {
    count: AtomicI32,
    settings: SinkSettings,
    /// A producer that lives on refuses the partitions that it has not heard of, so it is the one to ask.
    producer: Option<Sender>,
}

impl PartitionCount {
    /// Begins with a count from [`ask`].
    pub fn new(count: i32, settings: &SinkSettings, producer: Option<Sender>, clock: Arc<dyn Clock>) -> Self {
        let interval = match settings.connection.properties.get(INTERVAL).map(|ms| ms.parse::<i64>()) {
            Some(Ok(ms)) => (ms > 0).then(|| Duration::from_millis(ms.cast_unsigned())),
            _ => Some(INTERVAL_DEFAULT),
        };
        let known = Arc::new(KnownCount { count: count.into(), settings: settings.clone(), producer });
        PartitionCount { known, interval, asked_at: clock.monotonic(), demand_due_at: Duration::ZERO, clock }
    }

    /// The count for a batch whose rows name partitions up to `named`. Waits for the brokers only if that one
    /// is unknown.
    pub async fn for_batch(&mut self, named: Option<i64>) -> i32 {
        let (now, known) = (self.clock.monotonic(), &self.known);
        if named.is_some_and(|named| named >= known.count.load(Relaxed).into()) && now >= self.demand_due_at {
            Arc::clone(known).refresh().await;
            self.asked_at = self.clock.monotonic();
            self.demand_due_at = self.asked_at + ON_DEMAND_INTERVAL;
        } else if self.interval.is_some_and(|interval| now.saturating_sub(self.asked_at) >= interval)
            // No question is under way.
            && Arc::strong_count(known) == 1
        {
            self.asked_at = now;
            tokio::spawn(Arc::clone(known).refresh());
        }
        known.count.load(Relaxed)
    }
}

impl KnownCount {
    async fn refresh(self: Arc<Self>) {
        let known = Arc::clone(&self);
        let found = blocking(move || match &known.producer {
            Some(producer) => of_metadata(&producer.metadata()?, &known.settings.topic),
            None => ask(&known.settings),
        });
        let topic = &self.settings.topic;
        match found.await {
            Ok(count) if self.count.fetch_max(count, Relaxed) < count => {
                tracing::info!("'{topic}' has {count} partitions now");
            }
            Ok(_) => {}
            // If the topic or the brokers stay away, sending says so.
            Err(error) => tracing::warn!("cannot look for new partitions: {}", error.message),
        }
    }
}

/// The count for a writer that opens. The first one of a job lets the brokers create a missing topic. For a
/// later one that topic was deleted.
///
/// **Errors**: as [`ask`].
pub async fn at_start(settings: &SinkSettings, is_first: bool) -> Result<i32> {
    let asked = settings.clone();
    match blocking(move || ask(&asked)).await {
        Err(error) if error.code == TOPIC && is_first => {}
        count => return count,
    }
    let asked = settings.clone();
    let producer = blocking(move || Sender::new(&asked, None)).await?;
    producer.ask_to_create_topic().await?;
    let topic = settings.topic.clone();
    blocking(move || of_metadata(&producer.metadata()?, &topic)).await
}

/// Asks the brokers. Blocks its thread.
///
/// **Errors**: the topic is missing; the brokers do not answer.
pub fn ask(settings: &SinkSettings) -> Result<i32> {
    let topic = &settings.topic;
    shared::ask(&settings.connection, |client| {
        let metadata = client.fetch_metadata(Some(topic), TIMEOUT);
        let what = format!("look for the topic '{topic}'");
        of_metadata(&metadata.map_err(|error| explained(client, &what, error))?, topic)
    })
}

fn of_metadata(metadata: &Metadata, topic: &str) -> Result<i32> {
    let found = metadata.topics().iter().find(|found| found.name() == topic);
    match found.map_or(0, |topic| topic.partitions().len()) {
        0 => Err(OperatorError::user(TOPIC, format!("there is no topic '{topic}': create it first"))),
        count => Ok(i32::try_from(count).unwrap_or(i32::MAX)),
    }
}
