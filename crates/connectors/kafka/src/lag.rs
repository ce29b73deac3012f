//! How far a reader is behind its partitions, as metrics. `reader` says what it has read, and a task beside
//! it asks the brokers where the partitions end: a request per broker every few seconds, and none per fetch.
//!
//! It does not rely on fetches because a source that waits for a slow sink makes none. Its lag would stand
//! still in the very hour in which a person looks at it. On request, it also confirms that the reader is
//! caught up: one that is cut off from its brokers, or waits behind an open transaction, has no rows either.
//!
//! ```text
//! recordsLag    records that are there and were not read
//! recordsLagMs  how old the oldest of them can be: the time since the last record that was read, or since
//!               nothing was left to read, whichever is shorter
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use tokio::task::AbortHandle;
use tracing::Instrument;
use weir_connector_api::{Gauges, ReaderContext, Stall};
use weir_core::{Clock, SplitIndex, metric};

use crate::client::{Logged, TIMEOUT, said};
use crate::native::log_ends::{PartitionEnds, log_ends};
use crate::reports::CurrentConsumer;

mod empty;

/// How long a partition must stay empty. One look could fall between a producer's first records for two
/// partitions.
const EMPTY_AFTER: Duration = Duration::from_secs(2);
/// How often the brokers are asked.
const INTERVAL: Duration = Duration::from_secs(5);
/// The same while somebody may wait for the reader to catch up for the first time.
const FIRST_INTERVAL: Duration = Duration::from_millis(300);
/// The default of the brokers' `producer.id.expiration.ms`.
const PRODUCER_EXPIRY_MS: i64 = 86_400_000;

/// Watches the partitions of one reader until it is dropped.
pub struct LagWatch {
    partitions: Arc<Mutex<BTreeMap<SplitIndex, ReadPartition>>>,
    task: AbortHandle,
    /// Topics that the user was warned of.
    backdated: BTreeSet<String>,
}

/// What is known of a partition.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadPartition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Everything before this offset was read.
    pub next: i64,
    /// The first offset not to read; `None` to read for ever.
    pub end: Option<i64>,
    /// When the last record was produced that was read. **Units**: milliseconds since 1970.
    pub time_ms: Option<i64>,
    /// When nothing was left to read. **Units**: milliseconds since 1970.
    pub caught_up_ms: Option<i64>,
}

impl LagWatch {
    /// Starts to watch. Call it where tokio runs.
    pub fn start(consumer: &Arc<CurrentConsumer>, context: &ReaderContext, stall: Stall) -> LagWatch {
        let partitions = Arc::default();
        let gauges = context.gauges.clone();
        let clock = Arc::clone(&context.clock);
        let watching = watch(Arc::downgrade(consumer), Arc::clone(&partitions), gauges, clock, stall);
        let task = tokio::spawn(watching.in_current_span());
        LagWatch { partitions, task: task.abort_handle(), backdated: BTreeSet::new() }
    }

    /// Adds a partition.
    pub fn add(&self, split: SplitIndex, partition: ReadPartition) {
        self.partitions.lock().insert(split, partition);
    }

    /// Everything before an offset was read, and the last record was produced at this time.
    pub fn read(&mut self, split: SplitIndex, next: i64, time_ms: Option<i64>) {
        if let Some(partition) = self.partitions.lock().get_mut(&split) {
            if partition.is_backdated(time_ms) && self.backdated.insert(partition.topic.clone()) {
                tracing::warn!(
                    "new records of '{}' have timestamps more than a day old. Brokers forget such a producer \
                     unless it uses transactions, and can append its retries twice: set \
                     message.timestamp.type=LogAppendTime on the topic, or deduplicate its rows",
                    partition.topic
                );
            }
            (partition.next, partition.time_ms) = (next, time_ms.or(partition.time_ms));
        }
    }

    /// A partition was read to its end.
    pub fn finished(&self, split: SplitIndex) {
        if let Some(partition) = self.partitions.lock().get_mut(&split) {
            partition.end = Some(partition.next.min(partition.end.unwrap_or(i64::MAX)));
        }
    }
}

impl Drop for LagWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn watch(
    consumer: Weak<CurrentConsumer>,
    partitions: Arc<Mutex<BTreeMap<SplitIndex, ReadPartition>>>,
    gauges: Gauges,
    clock: Arc<dyn Clock>,
    stall: Stall,
) {
    let mut empty_since: BTreeMap<SplitIndex, Duration> = BTreeMap::new();
    let mut unreached = None;
    // The wish for a confirmation comes just after the reader has opened.
    let mut is_first = true;
    loop {
        let asked_unix_us = clock.wall_unix_us();
        let known: Vec<(SplitIndex, ReadPartition)> =
            partitions.lock().iter().map(|(split, known)| (*split, known.clone())).collect();
        let consumer = consumer.clone();
        let is_caught_up_wanted = stall.is_caught_up_wanted();
        // The client may end with this call, which can take long.
        let asked = tokio::task::spawn_blocking(move || {
            let consumer = consumer.upgrade().map(|current| {
                let mut current = current.lock();
                // A reader that waits for a slow sink does not.
                current.gather();
                Arc::clone(&current.client)
            });
            let consumer = consumer?;
            let readable = ends(&known, |wanted| readable_ends(&consumer, wanted));
            let ask_for_log_ends =
                |wanted| log_ends(consumer.client(), &wanted, TIMEOUT).map_err(KafkaError::AdminOp);
            let written = is_caught_up_wanted.then(|| ends(&known, ask_for_log_ends));
            let are_empty = empty::empty_partitions(&consumer, &known, &readable);
            Some((readable, written, are_empty))
        });
        let Ok(Some((ends, written, are_empty))) = asked.await else { return };
        empty_since.retain(|split, _| are_empty.contains(split));
        for split in are_empty {
            let now = clock.monotonic();
            if now >= *empty_since.entry(split).or_insert(now) + EMPTY_AFTER {
                stall.confirm_empty(split);
            }
        }
        let asked = written.map(|ends| AskedEnds { asked_unix_us, ends });
        if let Some(unix_us) = asked.and_then(|asked| reached(&partitions.lock(), asked, &mut unreached)) {
            stall.set_caught_up(unix_us);
        }
        let now_ms = clock.wall_unix_us() / 1000;
        for (split, end) in ends {
            if let Some(known) = partitions.lock().get_mut(&split) {
                let partition = known.partition.to_string();
                let labels = [("topic", known.topic.as_str()), ("partition", partition.as_str())];
                gauges.set(metric::PARTITION_SPLIT, &labels, split.0.into());
                show(known, end, now_ms, &gauges);
            }
        }
        let is_awaited = stall.is_caught_up_wanted() && stall.caught_up().is_none();
        clock
            .sleep(if std::mem::take(&mut is_first) || is_awaited { FIRST_INTERVAL } else { INTERVAL })
            .await;
    }
}

/// Where the partitions ended at some time.
struct AskedEnds {
    asked_unix_us: i64,
    ends: Vec<(SplitIndex, Option<i64>)>,
}

/// The time of the newest ends that were read. A busy topic is always ahead of its reader, so `unreached`
/// keeps earlier ends until the reader has passed them.
fn reached(
    partitions: &BTreeMap<SplitIndex, ReadPartition>,
    asked: AskedEnds,
    unreached: &mut Option<AskedEnds>,
) -> Option<i64> {
    if is_caught_up(partitions, &asked.ends) {
        *unreached = None;
        return Some(asked.asked_unix_us);
    }
    let passed = unreached.take_if(|earlier| is_caught_up(partitions, &earlier.ends));
    let is_whole =
        |of: &AskedEnds| of.ends.len() == partitions.len() && of.ends.iter().all(|(_, end)| end.is_some());
    *unreached = unreached.take().filter(is_whole).or(Some(asked));
    passed.map(|earlier| earlier.asked_unix_us)
}

/// Whether the brokers have told the end of every partition, and all are read up to there.
fn is_caught_up(
    partitions: &BTreeMap<SplitIndex, ReadPartition>,
    ends: &[(SplitIndex, Option<i64>)],
) -> bool {
    let is_read = |(split, end): &(SplitIndex, Option<i64>)| {
        partitions.get(split).zip(*end).is_some_and(|(known, end)| known.unread(end) == 0)
    };
    partitions.len() == ends.len() && ends.iter().all(is_read)
}

/// The end of each partition, as `ask` finds it; `None` where the brokers do not tell.
fn ends(
    partitions: &[(SplitIndex, ReadPartition)],
    ask: impl FnOnce(TopicPartitionList) -> Result<PartitionEnds, KafkaError>,
) -> Vec<(SplitIndex, Option<i64>)> {
    let ask_for_unfinished = || {
        let mut wanted = TopicPartitionList::with_capacity(partitions.len());
        // Of a partition that is read up to an offset, only the rest up to there counts.
        for (_, known) in partitions.iter().filter(|(_, known)| !known.is_finished()) {
            wanted.add_partition_offset(&known.topic, known.partition, Offset::End)?;
        }
        if wanted.count() == 0 { Ok(PartitionEnds::new()) } else { ask(wanted) }
    };
    let found = ask_for_unfinished().unwrap_or_else(|error| {
        tracing::debug!("the lag of partitions is not known: {}", said(&error));
        PartitionEnds::new()
    });
    let end = |known: &ReadPartition| match known.is_finished() {
        true => known.end,
        false => found.get(&(known.topic.clone(), known.partition)).copied(),
    };
    partitions.iter().map(|(split, known)| (*split, end(known))).collect()
}

/// How far the consumer can read: with committed reads, up to the first open transaction.
fn readable_ends(
    consumer: &BaseConsumer<Logged>,
    wanted: TopicPartitionList,
) -> Result<PartitionEnds, KafkaError> {
    let found = consumer.offsets_for_times(wanted, TIMEOUT)?;
    let answered = found.elements().into_iter().filter(|element| element.error().is_ok());
    let ends = answered.filter_map(|element| match element.offset() {
        Offset::Offset(offset) => Some(((element.topic().to_owned(), element.partition()), offset)),
        _ => None,
    });
    Ok(ends.collect())
}

fn show(known: &mut ReadPartition, end: Option<i64>, now_ms: i64, gauges: &Gauges) {
    let partition = known.partition.to_string();
    let labels = [("topic", known.topic.as_str()), ("partition", partition.as_str())];
    let records = end.map(|end| known.unread(end));
    if let Some(records) = records {
        gauges.set(metric::RECORDS_LAG, &labels, records as f64);
    }
    if records == Some(0) {
        known.caught_up_ms = Some(now_ms);
    }
    // Also while the brokers do not answer: the time goes on.
    if let Some(lag_ms) = known.behind_ms(now_ms) {
        gauges.set(metric::RECORDS_LAG_MS, &labels, lag_ms as f64);
    }
}

impl ReadPartition {
    /// Whether a record with this time was already old when it was written.
    fn is_backdated(&self, time_ms: Option<i64>) -> bool {
        time_ms.zip(self.caught_up_ms).is_some_and(|(time, caught_up)| time < caught_up - PRODUCER_EXPIRY_MS)
    }

    fn is_finished(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }

    fn unread(&self, end: i64) -> i64 {
        end.min(self.end.unwrap_or(i64::MAX)).saturating_sub(self.next).max(0)
    }

    /// `None` as long as nothing was read.
    fn behind_ms(&self, now_ms: i64) -> Option<i64> {
        Some(now_ms.saturating_sub(self.time_ms.max(self.caught_up_ms)?).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_is_caught_up_only_if_the_brokers_say_so_of_every_partition() {
        let read = |partition| ReadPartition {
            topic: "t".to_owned(),
            partition,
            next: 100,
            end: None,
            time_ms: None,
            caught_up_ms: None,
        };
        let partitions = BTreeMap::from([(SplitIndex(0), read(0)), (SplitIndex(1), read(1))]);
        let ends = |second| [(SplitIndex(0), Some(100)), (SplitIndex(1), second)];
        assert!(is_caught_up(&partitions, &ends(Some(100))));
        assert!(!is_caught_up(&partitions, &ends(Some(101))), "a record is unread");
        assert!(!is_caught_up(&partitions, &ends(None)), "its broker is away");
        assert!(!is_caught_up(&partitions, &ends(None)[..1]), "it was added after the request");
        let mut unreached = Some(AskedEnds { asked_unix_us: 1, ends: ends(Some(100)).to_vec() });
        let mut ask = |asked_unix_us| {
            reached(&partitions, AskedEnds { asked_unix_us, ends: ends(Some(101)).to_vec() }, &mut unreached)
        };
        assert_eq!([ask(2), ask(3)], [Some(1), None], "a busy topic is read up to an earlier end");
    }

    #[test]
    fn lag_counts_what_is_unread_and_how_old_it_can_be() {
        let gauges = Gauges::default();
        let mut known = ReadPartition {
            topic: "t".to_owned(),
            partition: 3,
            next: 100,
            end: None,
            time_ms: None,
            caught_up_ms: None,
        };
        let shown = |known: &mut ReadPartition, end, now_ms| {
            show(known, end, now_ms, &gauges);
            gauges.all().into_iter().map(|(name, value)| (name.metric, value as i64)).collect::<Vec<_>>()
        };
        let caught_up = ReadPartition { caught_up_ms: Some(PRODUCER_EXPIRY_MS + 1), ..known.clone() };
        assert!(caught_up.is_backdated(Some(0)) && !caught_up.is_backdated(Some(1)));
        assert!(!known.is_backdated(Some(0)), "a backlog may have been written long ago");
        // Nothing was read yet, so nobody knows how old the rest is.
        assert_eq!(shown(&mut known, Some(150), 9_000), [("recordsLag", 50)]);
        (known.next, known.time_ms) = (140, Some(2_000));
        assert_eq!(shown(&mut known, Some(150), 9_000), [("recordsLag", 10), ("recordsLagMs", 7_000)]);
        known.next = 150;
        assert_eq!(shown(&mut known, Some(150), 10_000), [("recordsLag", 0), ("recordsLagMs", 0)]);
        // A new record after a long silence is as old as the silence at most, not as the record before it.
        assert_eq!(shown(&mut known, Some(151), 15_000), [("recordsLag", 1), ("recordsLagMs", 5_000)]);
        // The brokers are away: the time goes on.
        assert_eq!(shown(&mut known, None, 20_000), [("recordsLag", 1), ("recordsLagMs", 10_000)]);
        // Records after the end of the source do not count.
        known.end = Some(150);
        assert_eq!(shown(&mut known, Some(900), 21_000), [("recordsLag", 0), ("recordsLagMs", 0)]);
    }
}
