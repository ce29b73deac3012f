//! Which partitions a source reads, and where each of them begins and ends. The coordinator asks; everything
//! here blocks its thread.
//!
//! Where a partition begins is decided once and written into its split. A job that began at the latest offset
//! once decided it again after a restart, and lost what had come in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_connector_api::{OperatorError, Result, SystemClock};
use weir_connector_kit::pattern::is_pattern;
use weir_core::settings::nearest;
use weir_core::{Clock, Value};
use weir_formats::SchemaVersions;

use crate::client::{Logged, TIMEOUT, TOPIC, explained, failed};
use crate::groups::GroupReader;
use crate::native::log_ends::log_ends;
use crate::native::{self, TopicRight, Unstable};
use crate::preflight::check_rights;
use crate::shared;
use crate::source_settings::{Bound, OffsetReset, SourceSettings};

/// How often a partition without a leader is asked again, and the pause between.
const LEADER_TRIES: u32 = 20;
const LEADER_PAUSE: Duration = Duration::from_millis(250);
/// Longest wait for the end of open transactions, and the pause between two looks.
const OPEN_WAIT: Duration = Duration::from_secs(5);
const OPEN_PAUSE: Duration = Duration::from_millis(50);

/// What a split describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSplit {
    /// The topic.
    pub topic: String,
    /// The id of the topic, where the broker has one.
    pub topic_id: Option<String>,
    /// The partition.
    pub partition: i32,
    /// The first offset to read.
    pub start: i64,
    /// The first offset not to read; `None` to read for ever.
    pub end: Option<i64>,
    /// The versions of schemas when the job was submitted; the same in all splits of a source.
    pub schema_versions: SchemaVersions,
}

impl PartitionSplit {
    /// Encodes it for the engine. Offsets are text: not every 64-bit number survives as a JSON number.
    pub fn to_value(&self) -> Value {
        let mut map = BTreeMap::from([
            ("topic".to_owned(), Value::from(self.topic.as_str())),
            ("partition".to_owned(), Value::Integer(self.partition.into())),
            ("start".to_owned(), Value::Text(self.start.to_string())),
        ]);
        map.extend(self.topic_id.clone().map(|id| ("topic_id".to_owned(), Value::Text(id))));
        map.extend(self.end.map(|end| ("end".to_owned(), Value::Text(end.to_string()))));
        if !self.schema_versions.is_empty() {
            let versions = self.schema_versions.iter().map(|(of, last)| (of.clone(), Value::Integer(*last)));
            map.insert("schema_versions".to_owned(), Value::Map(versions.collect()));
        }
        Value::Map(map)
    }

    /// Whether both are the same partition of the same topic. Where an id is missing, the name decides.
    pub fn is_same_partition(&self, other: &PartitionSplit) -> bool {
        (self.partition, &self.topic) == (other.partition, &other.topic)
            && self.topic_id.as_ref().zip(other.topic_id.as_ref()).is_none_or(|(own, other)| own == other)
    }

    /// Decodes the description of a split.
    ///
    /// **Errors**: internal, when another source wrote it.
    pub fn of_value(value: &Value) -> Result<PartitionSplit> {
        let read = || {
            let map = value.as_map()?;
            let text = |name: &str| map.get(name).and_then(Value::as_text);
            let Some(Value::Integer(partition)) = map.get("partition") else { return None };
            let version = |(subject, version): (&String, &Value)| match version {
                Value::Integer(version) => Some((subject.clone(), *version)),
                _ => None,
            };
            let versions = map.get("schema_versions").and_then(Value::as_map).into_iter().flatten();
            Some(PartitionSplit {
                topic: text("topic")?.to_owned(),
                topic_id: text("topic_id").map(str::to_owned),
                partition: i32::try_from(*partition).ok()?,
                start: text("start")?.parse().ok()?,
                end: text("end").map(str::parse).transpose().ok()?,
                schema_versions: versions.map(version).collect::<Option<_>>()?,
            })
        };
        read().ok_or_else(|| OperatorError::internal(format!("not a partition of Kafka: {value}")))
    }
}

/// The partitions that are there now, in order.
///
/// **Errors**: a topic does not exist; the brokers do not answer.
pub fn list(settings: &SourceSettings, schema_versions: &SchemaVersions) -> Result<Vec<PartitionSplit>> {
    let question = |client: &BaseConsumer<Logged>| list_with(client, settings, schema_versions);
    if is_target(settings) {
        // Committed records may lie behind an open transaction, so the reader has to wait for its end.
        return shared::ask_with_isolation(&settings.connection, "read_uncommitted", question);
    }
    ask(settings, question)
}

/// The names of the topics that this one may mirror. After a promotion, a source reads such mirrors.
pub fn originals(topic: &str) -> impl Iterator<Item = &str> {
    topic.match_indices('.').map(|(dot, _)| &topic[dot + 1..])
}

fn is_target(settings: &SourceSettings) -> bool {
    settings.keys.as_ref().is_some_and(|keys| keys.is_target)
}

/// As [`list`], with a client.
pub fn list_with(
    client: &BaseConsumer<Logged>,
    settings: &SourceSettings,
    schema_versions: &SchemaVersions,
) -> Result<Vec<PartitionSplit>> {
    let is_target = is_target(settings);
    let found = match find(client, settings) {
        // The first record of its sink creates it.
        Err(error) if is_target && error.code == TOPIC => return Ok(Vec::new()),
        found => found?,
    };
    if found.is_empty() {
        let topics = settings.topics.join("', '");
        let more =
            settings.topic_regex.as_ref().map_or(String::new(), |regex| format!(" and matches {regex}"));
        return Err(OperatorError::user(TOPIC, format!("no topic is called '{topics}'{more}")));
    }
    let mut topics: Vec<&str> = found.iter().map(|(topic, _)| topic.as_str()).collect();
    topics.dedup();
    check_rights(client, &topics, &[TopicRight::Read])?;
    let mut starts = offsets(client, &found, &settings.start)?;
    if let Bound::Group(reset) = settings.start {
        start_as_committed(settings, reset, found.iter().zip(&mut starts))?;
    }
    let ends_before_open = !settings.is_uncommitted_read && !is_target;
    if matches!(settings.end, Some(Bound::Latest | Bound::Time(_))) && ends_before_open {
        wait_for_open_transactions(client, settings, &found)?;
    }
    let ends = settings.end.as_ref().map(|end| offsets(client, &found, end)).transpose()?;
    let ids = topic_ids(client, &found)?;
    let split = |(at, (topic, partition)): (usize, &(String, i32))| PartitionSplit {
        topic_id: ids.get(topic).cloned(),
        topic: topic.clone(),
        partition: *partition,
        start: starts[at].or_low(),
        end: ends.as_ref().map(|ends| ends[at].or_high()),
        schema_versions: schema_versions.clone(),
    };
    Ok(found.iter().enumerate().map(split).collect())
}

/// Partitions that are not among the `known` ones. They are read from their first record, whatever the source
/// does at its start. A topic that was created again is a new one. A missing topic has none: its readers
/// judge that, since brokers that start do not know all topics, and `lost_records` may allow it.
///
/// **Errors**: the brokers do not answer, or refuse.
pub fn discover(settings: &SourceSettings, known: &[Value]) -> Result<Vec<Value>> {
    let mut schema_versions = SchemaVersions::new();
    let known = known.iter().map(|value| {
        let split = PartitionSplit::of_value(value)?;
        // A split that an older Weir has found has none.
        if schema_versions.is_empty() {
            schema_versions = split.schema_versions;
        }
        Ok((split.topic, split.partition, split.topic_id))
    });
    let known: BTreeSet<(String, i32, Option<String>)> = known.collect::<Result<_>>()?;
    let (mut new, ids) = ask(settings, |client| {
        let (found, _missing) = find_existing(client, settings)?;
        let ids = if found.is_empty() { BTreeMap::new() } else { topic_ids(client, &found)? };
        Ok((found, ids))
    })?;
    new.retain(|(topic, partition)| {
        // Where an id is missing, the name decides.
        let is_other =
            |id: &Option<String>| id.as_ref().zip(ids.get(topic)).is_some_and(|(was, is)| was != is);
        let mut namesakes =
            known.range((topic.clone(), *partition, None)..(topic.clone(), partition + 1, None));
        namesakes.all(|(_, _, id)| is_other(id))
    });
    if new.is_empty() {
        return Ok(Vec::new());
    }
    let starts = ask(settings, |client| offsets(client, &new, &Bound::Earliest))?;
    let split = |((topic, partition), start): ((String, i32), PartitionOffsets)| PartitionSplit {
        topic_id: ids.get(&topic).cloned(),
        topic,
        partition,
        start: start.or_low(),
        end: None,
        schema_versions: schema_versions.clone(),
    };
    Ok(new.into_iter().zip(starts).map(|found| split(found).to_value()).collect())
}

/// Commits the last offsets of a job for its consumer group, if it has one.
///
/// **Errors**: the brokers do not answer, or refuse.
pub fn commit(settings: &SourceSettings, last: &[(PartitionSplit, i64)]) -> Result<()> {
    let group = settings.group.as_deref().filter(|_| settings.commits_offsets);
    let Some(group) = group.filter(|_| !last.is_empty()) else { return Ok(()) };
    let client = connect_as(settings, group)?;
    let names: Vec<_> = last.iter().map(|(split, _)| (split.topic.clone(), split.partition)).collect();
    let (ids, mut list) = (topic_ids(&client, &names)?, TopicPartitionList::new());
    let unwritten = |error| failed(&format!("commit the last offsets of the group '{group}'"), error);
    for (PartitionSplit { topic, topic_id, partition, .. }, offset) in last {
        if topic_id.is_none() || topic_id.as_ref() == ids.get(topic) {
            list.add_partition_offset(topic, *partition, Offset::Offset(*offset)).map_err(unwritten)?;
        }
    }
    if list.count() == 0 { Ok(()) } else { client.commit(&list, CommitMode::Sync).map_err(unwritten) }
}

fn connect_as(settings: &SourceSettings, group: &str) -> Result<Arc<BaseConsumer<Logged>>> {
    settings.connection.check_names()?;
    // An offset within an open transaction is not beyond the end of its partition.
    let owned =
        [("group.id", group), ("enable.auto.commit", "false"), ("isolation.level", "read_uncommitted")];
    settings.connection.consumer(&[], &owned)
}

/// Asks a client that sees what the source would.
pub fn ask<T>(settings: &SourceSettings, question: impl Fn(&BaseConsumer<Logged>) -> Result<T>) -> Result<T> {
    // With committed reads, the latest offset is that before the first open transaction.
    let isolation = if settings.is_uncommitted_read { "read_uncommitted" } else { "read_committed" };
    shared::ask_with_isolation(&settings.connection, isolation, question)
}

/// Brokers confirm a commit before they show its records, so a range could end before the output of a job
/// that has just finished. Waits for some seconds; transactions that stay open are no part of the range.
fn wait_for_open_transactions(
    client: &BaseConsumer<Logged>,
    settings: &SourceSettings,
    of: &[(String, i32)],
) -> Result<()> {
    let mut wanted = TopicPartitionList::new();
    for (topic, partition) in of {
        let added = wanted.add_partition_offset(topic, *partition, Offset::End);
        added.map_err(|error| failed("ask for the ends of partitions", error))?;
    }
    let written_ends = |timeout: Duration| {
        let ends = log_ends(client.client(), &wanted, timeout).ok()?;
        of.iter().map(|partition| ends.get(partition).copied()).collect::<Option<Vec<_>>>()
    };
    let shown_ends = |timeout: Duration| {
        let found = client.offsets_for_times(wanted.clone(), timeout).ok()?;
        let ends = found.elements();
        ends.iter().map(|end| end.error().ok().and(end.offset().to_raw())).collect::<Option<Vec<_>>>()
    };
    let clock = SystemClock::default();
    let until = clock.monotonic() + OPEN_WAIT;
    let left = || until.saturating_sub(clock.monotonic());
    let mut written = None;
    while !left().is_zero() {
        written = written.or_else(|| written_ends(left()));
        if let Some(written) = &written
            && let Some(shown) = shown_ends(left())
            && shown.iter().zip(written).all(|(shown, written)| shown >= written)
        {
            return Ok(());
        }
        let _ = client.poll(OPEN_PAUSE);
    }
    tracing::warn!(
        "transactions in '{}' are still open after {OPEN_WAIT:?}, or the brokers do not tell: the source \
         ends before the first open one of each partition",
        settings.topics.join("', '")
    );
    Ok(())
}

/// The partitions of all topics that the settings name.
pub fn find(client: &BaseConsumer<Logged>, settings: &SourceSettings) -> Result<Vec<(String, i32)>> {
    let (found, missing) = find_existing(client, settings)?;
    missing.map_or(Ok(found), Err)
}

/// The partitions of the topics that exist, and the error for the first topic that does not.
type Existing = (Vec<(String, i32)>, Option<OperatorError>);

fn find_existing(client: &BaseConsumer<Logged>, settings: &SourceSettings) -> Result<Existing> {
    let has_pattern = settings.topics.iter().any(|topic| is_pattern(topic));
    let wanted: Vec<Option<&str>> = match has_pattern {
        true => vec![None],
        false => settings.topics.iter().map(|topic| Some(topic.as_str())).collect(),
    };
    let (mut found, mut names, mut unknown) = (BTreeSet::new(), Vec::new(), None);
    for topic in wanted {
        let metadata = client.fetch_metadata(topic, TIMEOUT);
        let metadata = metadata.map_err(|error| explained(client, "list the partitions of topics", error))?;
        for topic in metadata.topics() {
            let error = topic.error().map(RDKafkaErrorCode::from);
            let is_taken = settings.takes(topic.name()) && !(has_pattern && topic.name().starts_with("__"));
            match error {
                Some(error) if is_taken && error != RDKafkaErrorCode::LeaderNotAvailable => {
                    let what = format!("read the topic '{}'", topic.name());
                    let error = failed(&what, KafkaError::MetadataFetch(error));
                    if error.code != TOPIC {
                        return Err(error);
                    }
                    unknown = unknown.or(Some(error));
                }
                _ if is_taken => {
                    let partitions = topic.partitions().iter();
                    found.extend(partitions.map(|partition| (topic.name().to_owned(), partition.id())));
                }
                _ => names.push(topic.name().to_owned()),
            }
        }
    }
    // A misspelt name among several would otherwise be missed.
    let is_found = |topic: &&String| is_pattern(topic) || found.iter().any(|(name, _)| name == *topic);
    if let Some(missing) = settings.topics.iter().find(|topic| !is_found(topic)) {
        let near = nearest(missing, names.iter().map(String::as_str));
        let near = near.map_or(String::new(), |near| format!("; did you mean '{near}'?"));
        unknown =
            unknown.or(Some(OperatorError::user(TOPIC, format!("there is no topic '{missing}'{near}"))));
    }
    Ok((found.into_iter().collect(), unknown))
}

/// The ids of the topics of these partitions, as far as the brokers have them.
pub fn topic_ids(client: &BaseConsumer<Logged>, of: &[(String, i32)]) -> Result<BTreeMap<String, String>> {
    let topics: BTreeSet<&str> = of.iter().map(|(topic, _)| topic.as_str()).collect();
    let topics: Vec<&str> = topics.into_iter().collect();
    match native::topic_ids(client.client(), &topics, TIMEOUT) {
        // Brokers before 2.8 have no ids.
        Err(RDKafkaErrorCode::UnsupportedFeature | RDKafkaErrorCode::UnsupportedVersion) => {
            Ok(BTreeMap::new())
        }
        Err(error) => Err(failed("ask for the ids of topics", KafkaError::AdminOp(error))),
        Ok(ids) => Ok(ids),
    }
}

/// The first and the last offset of a partition, and the one that was asked for.
#[derive(Clone, Copy)]
pub struct PartitionOffsets {
    pub low: i64,
    pub high: i64,
    wanted: Option<i64>,
}

impl PartitionOffsets {
    fn or_low(self) -> i64 {
        self.wanted.unwrap_or(self.low)
    }

    pub fn or_high(self) -> i64 {
        self.wanted.unwrap_or(self.high)
    }
}

/// Lets partitions begin at the offsets that the consumer group has committed.
fn start_as_committed<'a>(
    settings: &SourceSettings,
    reset: OffsetReset,
    starts: impl Iterator<Item = (&'a (String, i32), &'a mut PartitionOffsets)>,
) -> Result<()> {
    let group = settings.group.as_deref().unwrap_or_default();
    let mut groups = GroupReader::new(|| connect_as(settings, group), TIMEOUT)?;
    let purpose = format!("ask for the offsets of the group '{group}'");
    let committed = groups.offsets(group, Unstable::AsBefore, &purpose)?;
    let committed: BTreeMap<(&str, i32), i64> =
        committed.iter().map(|found| ((found.topic.as_str(), found.partition), found.offset)).collect();
    for ((topic, partition), start) in starts {
        let offset = committed.get(&(topic.as_str(), *partition)).copied().filter(|offset| *offset >= 0);
        // The partition may have grown since its end was asked for.
        let high = match offset > Some(start.high) {
            true => offsets(&groups.client, &[(topic.clone(), *partition)], &Bound::Latest)?[0].high,
            false => start.high,
        };
        match offset.filter(|offset| (start.low..=high).contains(offset)) {
            Some(offset) => start.wanted = Some(offset),
            None if reset == OffsetReset::Fail => {
                let message = format!(
                    "the group '{group}' has no offset of a record in partition {partition} of '{topic}': \
                     reset it to earliest or latest, or start elsewhere"
                );
                return Err(OperatorError::user("kafka-offsets-lost", message));
            }
            None if offset.is_some() => tracing::warn!(
                offset,
                "the offset of the group '{group}' is outside partition {partition} of '{topic}', which has \
                 {} to {high}: the job starts at {}",
                start.low,
                start.or_low()
            ),
            None => tracing::info!("the group '{group}' has no offset in partition {partition} of '{topic}'"),
        }
    }
    Ok(())
}

/// Whether a partition that is there gets its leader soon: it was just created, or a broker has gone.
fn has_no_leader(error: &KafkaError) -> bool {
    let codes = [
        RDKafkaErrorCode::NotLeaderForPartition,
        RDKafkaErrorCode::LeaderNotAvailable,
        RDKafkaErrorCode::UnknownPartition,
        RDKafkaErrorCode::UnknownTopicOrPartition,
    ];
    error.rdkafka_error_code().is_some_and(|code| codes.contains(&code))
}

/// The offset of a bound in each partition.
pub fn offsets(
    client: &BaseConsumer<Logged>,
    of: &[(String, i32)],
    bound: &Bound,
) -> Result<Vec<PartitionOffsets>> {
    let mut found = Vec::with_capacity(of.len());
    for (topic, partition) in of {
        let mut bounds = client.fetch_watermarks(topic, *partition, TIMEOUT);
        for _ in 0..LEADER_TRIES {
            match &bounds {
                Err(error) if has_no_leader(error) => _ = client.poll(LEADER_PAUSE),
                _ => break,
            }
            bounds = client.fetch_watermarks(topic, *partition, TIMEOUT);
        }
        let what = || format!("ask for the offsets of partition {partition} of '{topic}'");
        let (low, high) = bounds.map_err(|error| explained(client, &what(), error))?;
        let wanted = match bound {
            Bound::Earliest | Bound::Group(OffsetReset::Earliest | OffsetReset::Fail) => Some(low),
            Bound::Latest | Bound::Group(OffsetReset::Latest) => Some(high),
            Bound::Offsets(offsets) => offsets.get(partition).copied(),
            // Asked for together, below.
            Bound::Time(_) => Some(high),
        };
        found.push(PartitionOffsets { low, high, wanted });
    }
    if let Bound::Time(time) = bound {
        let mut times = TopicPartitionList::with_capacity(of.len());
        for (topic, partition) in of {
            let added = times.add_partition_offset(topic, *partition, Offset::Offset(*time));
            added.map_err(|error| failed("ask for the offsets of a time", error))?;
        }
        let first = client.offsets_for_times(times, TIMEOUT);
        let first = first.map_err(|error| explained(client, "ask for the offsets of a time", error))?;
        for ((topic, partition), offsets) in of.iter().zip(&mut found) {
            let offset = first.find_partition(topic, *partition).map(|element| element.offset());
            if let Some(Offset::Offset(offset)) = offset {
                offsets.wanted = Some(offset);
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_survive_their_encoding() {
        let whole = PartitionSplit {
            topic: "t".to_owned(),
            topic_id: Some("0a".to_owned()),
            partition: 3,
            start: i64::MAX - 1,
            end: Some(i64::MAX),
            schema_versions: SchemaVersions::from([("t-value".to_owned(), 7)]),
        };
        let schema_versions = SchemaVersions::new();
        for split in [whole.clone(), PartitionSplit { topic_id: None, end: None, schema_versions, ..whole }] {
            assert_eq!(PartitionSplit::of_value(&split.to_value()).expect("it is one"), split);
        }
        assert!(PartitionSplit::of_value(&Value::from("t")).is_err());
    }
}
