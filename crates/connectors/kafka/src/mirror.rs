//! Where a source goes on at a standby site. On the primary's brokers its offsets hold. In a mirror it looks
//! for its [landmarks](crate::landmarks), and starts after the newest that is there.
//!
//! A timestamp alone would lose records: if the last record that was read is not in the mirror, the first
//! with a later timestamp may come after unread ones with earlier timestamps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Message, Timestamp};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::{OperatorError, Result, Split, SystemClock};
use weir_core::Clock;

use crate::client::{Logged, TIMEOUT, explained, failed};
use crate::landmarks::{Landmark, Landmarks};
use crate::partitions::{PartitionSplit, find, offsets, topic_ids};
use crate::reader::{group_offset, position_after};
use crate::sender::blocking;
use crate::source_settings::{Bound, SourceSettings};
use crate::topic_ids::{SKIP, TopicIds};

/// Error code of a mirror that a source may not or cannot go on in.
pub const MIRROR: &str = "kafka-mirror";
/// Most records that are searched for one landmark.
const SEARCHED_MAX: i64 = 1_000_000;
/// Most clients that search at once, and the fewest partitions that are worth one.
const CLIENTS_MAX: usize = 16;
const SHARE_MIN: usize = 4;
const POLL: Duration = Duration::from_millis(100);
/// Most partitions that an outlook names for one finding.
const NAMED_MAX: usize = 5;

/// A topic and a partition.
type Partition = (String, i32);

/// How a partition goes on, if not at its offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    NewestLandmark,
    OlderLandmark,
    FromStart,
    FromRetained,
    Unrecognised,
    Skipped,
}

impl Finding {
    fn told(self) -> (Effect, &'static str) {
        match self {
            Finding::NewestLandmark => (Effect::Repeats, "it resumes by timestamp in"),
            Finding::OlderLandmark => {
                (Effect::Repeats, "the mirror lags or is compacted, so it resumes at an earlier record in")
            }
            Finding::FromStart => (Effect::Repeats, "the copy names no record, so it reads all of"),
            Finding::FromRetained => {
                (Effect::MayLack, "the copy names no record, and unread ones may have been deleted from")
            }
            Finding::Unrecognised => {
                (Effect::MayLack, "it finds no record that the job has read (is this the mirror?) in")
            }
            Finding::Skipped => (Effect::MayLack, "it skips the records that are gone from"),
        }
    }
}

/// The topics of a source at both sites.
struct Topics<'s> {
    settings: &'s SourceSettings,
    on_mirror: OnMirror,
    /// Those that the primary has read.
    known: BTreeSet<String>,
    /// The partitions that the settings name here.
    present: Vec<Partition>,
    ids: TopicIds,
}

/// How a split goes on.
struct Resumed {
    name: String,
    finding: Option<Finding>,
    backlog: i64,
}

/// See [`weir_connector_api::Source::resume_at_standby`].
pub async fn resume(settings: SourceSettings, splits: &mut [Split], on_mirror: OnMirror) -> Result<Outlook> {
    let known = splits.iter().map(|split| Ok(PartitionSplit::of_value(&split.description)?.topic));
    let known = known.collect::<Result<BTreeSet<_>>>()?;
    let share = splits.len().div_ceil(CLIENTS_MAX).max(SHARE_MIN);
    let shares = Vec::from_iter(splits.chunks(share).map(|share| {
        let (settings, known, share) = (settings.clone(), known.clone(), share.to_vec());
        blocking(move || {
            let brokers = Brokers::connect(&settings)?;
            let present = find(&brokers.client, &settings)?;
            // A source also reads topics that only its state still names.
            let all = known.iter().map(|topic| (topic.clone(), 0)).chain(present.iter().cloned());
            let ids = topic_ids(&brokers.client, &Vec::from_iter(all))?;
            let topics = Topics { settings: &settings, on_mirror, known, present, ids };
            let resume = |mut split| Ok((topics.resume(&mut split, &brokers)?, split));
            share.into_iter().map(resume).collect::<Result<Vec<_>>>()
        })
    }));
    let (all, mut taken) = (try_join_all(shares).await?, BTreeSet::new());
    let (mut findings, mut total) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for (split, (Resumed { name, finding, backlog }, moved)) in
        splits.iter_mut().zip(all.into_iter().flatten())
    {
        if !taken.insert(name.clone()) {
            return Err(OperatorError::user(MIRROR, format!("two partitions would both go on in {name}")));
        }
        if let Some(finding) = finding {
            findings.entry(finding).or_default().push(name);
        }
        (*split, total) = (moved, total + backlog);
    }
    Ok(outlook(total, &findings))
}

fn outlook(backlog: i64, findings: &BTreeMap<Finding, Vec<String>>) -> Outlook {
    let mut outlook = Outlook::new(Effect::Exact, format!("it replays up to {backlog} records"));
    for (finding, names) in findings {
        let ((effect, text), (named, more)) = (finding.told(), names.split_at(names.len().min(NAMED_MAX)));
        outlook.effect = outlook.effect.max(effect);
        outlook.text += &format!("; {text} {}", named.join(", "));
        if !more.is_empty() {
            outlook.text += &format!(" and {} more", more.len());
        }
    }
    outlook
}

impl Topics<'_> {
    fn resume(&self, split: &mut Split, brokers: &Brokers) -> Result<Resumed> {
        let old = PartitionSplit::of_value(&split.description)?;
        let landmarks = split.position.as_ref().map(Landmarks::of_position).unwrap_or_default();
        let (own, mirrors) = ((old.topic.clone(), old.partition), self.mirrors_of(&old));
        let is_same = match &old.topic_id {
            _ if !self.settings.takes(&old.topic) && !mirrors.is_empty() => false,
            Some(id) => self.ids.get(&old.topic) == Some(id),
            None => self.present.contains(&own) && brokers.has_in_place(&own, &landmarks)?,
        };
        let partition = if is_same { own } else { self.only_mirror(&old, &mirrors)? };
        let (held, name) = (brokers.held(&partition)?, format!("{}[{}]", partition.0, partition.1));
        let (finding, next) = if is_same {
            let next = split.position.as_ref().and_then(group_offset).unwrap_or(old.start);
            let loss = match next < held.start {
                true => Some(format!("whose records before {} are gone", held.start)),
                false if brokers.has_in_place(&partition, &landmarks)? => None,
                false => Some("whose log was truncated before that".to_owned()),
            };
            if let Some(loss) = loss.as_ref().filter(|_| !self.settings.skips_lost_records) {
                let message = format!(
                    "the copy is at offset {next} of {name}, {loss}; only a job with {SKIP} can go on"
                );
                return Err(OperatorError::external("kafka-offsets-lost", message).permanent());
            }
            (loss.and(Some(Finding::Skipped)), next)
        } else {
            let (finding, start, landmark) = brokers.locate(&partition, &landmarks, &held)?;
            let (topic_id, topic) = (self.ids.get(&partition.0).cloned(), partition.0);
            split.description = PartitionSplit { topic, topic_id, start, ..old }.to_value();
            split.position = landmark.map(position_after);
            (Some(finding), start)
        };
        Ok(Resumed { name, finding, backlog: (held.end - next.max(held.start)).max(0) })
    }

    fn mirrors_of(&self, old: &PartitionSplit) -> Vec<&str> {
        let here = self.present.iter().filter(|(_, partition)| *partition == old.partition);
        likeliest(&old.topic, &self.known, &Vec::from_iter(here.map(|(topic, _)| topic.as_str())))
    }

    fn only_mirror(&self, old: &PartitionSplit, mirrors: &[&str]) -> Result<Partition> {
        let PartitionSplit { topic, partition, end, .. } = old;
        let why = match mirrors {
            _ if self.on_mirror == OnMirror::Refuse => {
                "its offsets mean nothing in a mirror. Pass --resume-by-timestamp to go on, at least once"
            }
            _ if end.is_some() => "the source ends at an offset, which a mirror lacks. Run the job anew",
            [only] => return Ok(((*only).to_owned(), *partition)),
            _ => &format!("the source must name one mirror of partition {partition}, like 'ALIAS.{topic}'"),
        };
        let message = format!("the standby does not read the primary's topic '{topic}': {why}");
        Err(OperatorError::user(MIRROR, message))
    }
}

/// The topics that may mirror one of the `known`, by name. MirrorMaker puts the alias of a cluster before
/// it, or keeps it. A failback takes the alias off again.
pub fn likeliest<'t>(topic: &str, known: &BTreeSet<String>, present: &[&'t str]) -> Vec<&'t str> {
    let extends =
        |long: &str, short: &str| long.strip_suffix(short).is_some_and(|alias| alias.ends_with('.'));
    let is_of_longer = |name: &str| {
        known.iter().any(|other| extends(other, topic) && (name == other || extends(name, other)))
    };
    let rank = |name: &str| {
        [extends(name, topic) && !is_of_longer(name), name == topic, extends(topic, name)]
            .iter()
            .position(|is| *is)
    };
    let best = present.iter().filter_map(|name| rank(name)).min();
    present.iter().copied().filter(|name| best.is_some() && rank(name) == best).collect()
}

/// A client. Each call blocks its thread.
struct Brokers {
    client: Arc<BaseConsumer<Logged>>,
}

impl Brokers {
    fn connect(settings: &SourceSettings) -> Result<Brokers> {
        let isolation = if settings.is_uncommitted_read { "read_uncommitted" } else { "read_committed" };
        let owned = [
            ("group.id", "weir"),
            ("enable.auto.commit", "false"),
            ("enable.partition.eof", "true"),
            ("auto.offset.reset", "earliest"),
            ("isolation.level", isolation),
            // The next search waits for the last fetch of the one before.
            ("fetch.wait.max.ms", "10"),
        ];
        settings.connection.check_names()?;
        Ok(Brokers {
            client: settings.connection.consumer(
                &[("queued.max.messages.kbytes", "4096"), ("fetch.queue.backoff.ms", "10")],
                &owned,
            )?,
        })
    }

    /// The offsets that a partition has.
    fn held(&self, partition: &Partition) -> Result<Range<i64>> {
        let found = offsets(&self.client, std::slice::from_ref(partition), &Bound::Earliest)?[0];
        Ok(found.low..found.high)
    }

    /// Whether the newest landmark is at its offset, unless that record was deleted. It is not in a log that
    /// was truncated, or in a mirror.
    fn has_in_place(&self, partition: &Partition, landmarks: &Landmarks) -> Result<bool> {
        let Some(&newest) = landmarks.0.last() else { return Ok(true) };
        if newest.offset >= self.held(partition)?.end {
            return Ok(false);
        }
        let judge = |offset, _, found| ControlFlow::Break(offset > newest.offset || found == Some(newest));
        Ok(self.search(partition, newest.offset, judge)?.unwrap_or(true))
    }

    /// The offset to go on at, and the landmark before it if that is certain.
    fn locate(
        &self,
        partition: &Partition,
        landmarks: &Landmarks,
        held: &Range<i64>,
    ) -> Result<(Finding, i64, Option<Landmark>)> {
        for (age, landmark) in landmarks.0.iter().rev().enumerate() {
            let time = Bound::Time(landmark.time_ms);
            let first = offsets(&self.client, std::slice::from_ref(partition), &time)?[0].or_high();
            let (from, mut count) = ((first - 1).max(0), 0);
            let judge = |offset: i64, time, found: Option<Landmark>| {
                count += 1;
                // The times of brokers only grow.
                let is_past = matches!(time, Timestamp::LogAppendTime(time) if time > landmark.time_ms);
                match found.filter(|found| found.is_like(*landmark)) {
                    None if offset < held.end && count < SEARCHED_MAX && !is_past => {
                        ControlFlow::Continue(())
                    }
                    found => ControlFlow::Break(found),
                }
            };
            let Some(found) = self.search(partition, from.max(held.start), judge)?.flatten() else {
                continue;
            };
            let finding = if age == 0 { Finding::NewestLandmark } else { Finding::OlderLandmark };
            // Where records were deleted, this may be a later one with the landmark's time and value.
            let has_gap = from + count <= found.offset;
            return Ok(if has_gap {
                (finding, first, None)
            } else {
                (finding, found.offset + 1, Some(found))
            });
        }
        let finding = match landmarks.0.is_empty() {
            true if held.start == 0 => Finding::FromStart,
            true => Finding::FromRetained,
            false => Finding::Unrecognised,
        };
        Ok((finding, held.start, None))
    }

    /// Shows `judge` the records from an offset on, until it decides or the partition ends.
    fn search<T>(
        &self,
        (topic, partition): &Partition,
        from: i64,
        mut judge: impl FnMut(i64, Timestamp, Option<Landmark>) -> ControlFlow<T>,
    ) -> Result<Option<T>> {
        let (what, mut list) = (format!("search {topic}[{partition}]"), TopicPartitionList::new());
        let added = list.add_partition_offset(topic, *partition, Offset::Offset(from));
        added.and_then(|()| self.client.assign(&list)).map_err(|error| failed(&what, error))?;
        let clock = SystemClock::default();
        let (mut heard_at, mut last) =
            (clock.monotonic(), KafkaError::Global(RDKafkaErrorCode::OperationTimedOut));
        while clock.monotonic() < heard_at + TIMEOUT {
            match self.client.poll(POLL) {
                Some(Ok(record)) => {
                    let (offset, time_ms) = (record.offset(), record.timestamp().to_millis());
                    let found = Landmark::of_record(offset, time_ms, record.payload());
                    if let ControlFlow::Break(verdict) = judge(offset, record.timestamp(), found) {
                        return Ok(Some(verdict));
                    }
                    heard_at = clock.monotonic();
                }
                Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
                // librdkafka connects again, and needs no right on the group.
                Some(Err(error)) => last = error,
                None => {}
            }
        }
        Err(explained(&self.client, &what, last))
    }
}
