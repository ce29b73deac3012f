//! Kafka in a rebuild: where the history of each partition begins, and whether it is still there. The
//! coordinator asks. [`crate::round`] carries the answers to the readers.
//!
//! The offsets of a consumer group are never asked for: the serving run has moved them to its own position.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{OperatorError, Result, SettingsMap, Split, checked};
use weir_core::{Settings, Value};
use weir_formats::SchemaVersions;

use crate::client::{Logged, TIMEOUT, explained, failed};
use crate::fetcher::LOST;
use crate::landmarks::Landmarks;
use crate::native::configs::{self, Resource};
use crate::partitions::{PartitionSplit, ask, list_with, offsets, originals};
use crate::round::{ROUND, Reached, Round, RoundPartition};
use crate::sender::blocking;
use crate::shared::ask_with_isolation;
use crate::source::KafkaSource;
use crate::source_settings::{Bound, SourceSettings, read_topic_filter};

/// No record is later: the year 9999, in milliseconds since 1970.
const TIME_MAX_MS: i64 = 253_402_300_800_000;

/// **Source**: Kafka's default of `delete.retention.ms`, for brokers that do not tell theirs.
const TOMBSTONE_RETENTION_MS: i64 = 86_400_000;

/// A partition that the source reads, as it is now.
struct LivePartition {
    /// As a new job would read it.
    split: PartitionSplit,
    low: i64,
    high: i64,
    /// Where the serving run began, and how far it has read.
    served: Option<(PartitionSplit, i64)>,
}

impl LivePartition {
    /// Names the records that the serving run has read and the end of the log has lost, as a clause.
    fn cut_off(&self) -> Option<String> {
        let (PartitionSplit { topic, partition, start, .. }, offset) = self.served.as_ref()?;
        let (first, last) = (self.high.max(*start), offset - 1);
        (first <= last)
            .then(|| format!("records {first} to {last} of partition {partition} of '{topic}' were cut off"))
    }
}

/// How a topic keeps only the newest record of each key.
struct Compaction {
    /// Whether retention deletes those records too.
    has_retention: bool,
    /// Its `delete.retention.ms`.
    tombstone_retention_ms: i64,
}

/// What the brokers have of the input of a source.
struct Survey {
    settings: SourceSettings,
    served: Option<Reached>,
    since_ms: Option<i64>,
    partitions: Vec<LivePartition>,
    /// By topic.
    compacted: BTreeMap<String, Compaction>,
}

impl Survey {
    async fn of(
        settings: &SettingsMap,
        served: Option<&[SavedSplit]>,
        since_us: Option<i64>,
    ) -> Result<Self> {
        let mut settings = checked(settings, SourceSettings::read)?;
        let served = served.map(Reached::of).transpose()?;
        let since_ms = since_us.map(|since_us| since_us.div_euclid(1000).max(0));
        settings.start = match (since_ms, settings.start) {
            (Some(since_ms), _) => Bound::Time(since_ms),
            // As with `latest`, only the served splits tell where the job once began.
            (None, Bound::Group(_)) if served.is_some() => Bound::Latest,
            (None, Bound::Group(_)) => Bound::Earliest,
            (None, start) => start,
        };
        let (partitions, compacted) = Default::default();
        let mut survey = Survey { settings, served, since_ms, partitions, compacted };
        blocking(move || {
            (survey.partitions, survey.compacted) = ask(&survey.settings, |client| survey.look(client))?;
            survey.look_behind_open_transactions()?;
            Ok(survey)
        })
        .await
    }

    fn look(
        &self,
        client: &BaseConsumer<Logged>,
    ) -> Result<(Vec<LivePartition>, BTreeMap<String, Compaction>)> {
        let splits = list_with(client, &self.settings, &SchemaVersions::new())?;
        let ranges = offsets(client, &names(&splits), &Bound::Earliest)?;
        let mut compacted = BTreeMap::new();
        for topic in splits.iter().map(|split| &split.topic).collect::<BTreeSet<_>>() {
            let config = configs::describe(client.client(), &Resource::Topic(topic.clone()), TIMEOUT);
            let config = config.map_err(|code| failed("ask for settings", KafkaError::Global(code)))?;
            let policy = config.get("cleanup.policy").filter(|policy| policy.contains("compact"));
            let Some(policy) = policy else { continue };
            let told_ms = config.get("delete.retention.ms").and_then(|text| text.parse().ok());
            let tombstone_retention_ms = told_ms.unwrap_or(TOMBSTONE_RETENTION_MS);
            let compaction = Compaction { has_retention: policy.contains("delete"), tombstone_retention_ms };
            compacted.insert(topic.clone(), compaction);
        }
        let partitions = splits.into_iter().zip(ranges).map(|(split, range)| {
            let served = self.served.as_ref().and_then(|served| served.find(&split)).cloned();
            LivePartition { split, low: range.low, high: range.high, served }
        });
        Ok((partitions.collect(), compacted))
    }

    /// An open transaction hides the end of a log, which a run with another `isolation` may have read.
    fn look_behind_open_transactions(&mut self) -> Result<()> {
        let short = Vec::from_iter(self.partitions.iter_mut().filter(|live| live.cut_off().is_some()));
        if short.is_empty() {
            return Ok(());
        }
        let names = names(short.iter().map(|live| &live.split));
        let written = ask_with_isolation(&self.settings.connection, "read_uncommitted", |client| {
            offsets(client, &names, &Bound::Earliest)
        })?;
        short.into_iter().zip(written).for_each(|(live, written)| live.high = written.high);
        Ok(())
    }

    /// The topics without splits in the serving run that the rounds read. Those that its settings take are
    /// left for it or the next run to discover, since appending sinks are still to get their rows.
    fn added_topics(&self, served_settings: Option<&SettingsMap>) -> BTreeSet<&str> {
        let mut added: BTreeSet<&str> = self.partitions.iter().map(|live| &*live.split.topic).collect();
        for (topic, ..) in self.served.iter().flat_map(|served| served.0.keys()) {
            added.remove(topic.as_str());
        }
        if let Some(served_settings) = served_settings.filter(|_| self.settings.discovery_interval.is_some())
        {
            let was_taken = read_topic_filter(&Settings::new("", served_settings));
            added.retain(|topic| !was_taken(topic));
        }
        added
    }

    fn is_upsert(&self) -> bool {
        self.settings.keys.as_ref().is_some_and(|keys| keys.is_upsert)
    }

    /// Whether the topic has the present row of every key, wherever its log begins.
    fn keeps_all_rows(&self, topic: &str) -> bool {
        self.is_upsert() && self.compacted.get(topic).is_some_and(|compaction| !compaction.has_retention)
    }

    /// It lacks the partitions that the serving run has yet to discover.
    fn round(&self, served_settings: Option<&SettingsMap>) -> Round {
        let added = self.added_topics(served_settings);
        let is_read = |live: &&LivePartition| live.served.is_some() || added.contains(&*live.split.topic);
        Round(self.partitions.iter().filter(is_read).map(|live| self.in_round(live)).collect())
    }

    fn in_round(&self, live: &LivePartition) -> RoundPartition {
        let compaction = self.compacted.get(&live.split.topic).filter(|_| self.is_upsert());
        let tombstone_retention_ms = compaction.map(|compaction| compaction.tombstone_retention_ms);
        let is_latest = self.settings.start == Bound::Latest;
        let Some((served, offset)) = &live.served else {
            // As in any job, a partition that comes after the start is read from its first record.
            let found_start = if is_latest { live.low } else { live.split.start };
            let start = if self.served.is_some() { found_start } else { live.split.start };
            let split = PartitionSplit { start, ..live.split.clone() };
            return RoundPartition { split, found_start, bound: live.high, tombstone_retention_ms };
        };
        // A reader would wait for ever for offsets that the log has lost.
        let bound = if live.cut_off().is_some() { live.high } else { *offset };
        // A start before the first record fails the reader, which must not skip what has expired meanwhile.
        let mut start = live.split.start.min(if self.since_ms.is_some() { bound } else { served.start });
        if self.keeps_all_rows(&served.topic) {
            start = start.max(live.low.min(bound));
        }
        let is_end_kept = self.settings.end == Some(Bound::Latest);
        let end = served.end.filter(|_| is_end_kept).or(live.split.end);
        let split = PartitionSplit { start, end, ..live.split.clone() };
        RoundPartition { split, found_start: start, bound, tombstone_retention_ms }
    }

    /// The splits of the serving run whose topics are still to be read, and were deleted or created again.
    fn vanished(&self) -> impl Iterator<Item = &(PartitionSplit, i64)> {
        let served = self.served.iter().flat_map(|served| served.0.values());
        served
            .filter(|(split, _)| self.settings.takes(&split.topic))
            .filter(|(split, _)| !self.partitions.iter().any(|live| live.split.is_same_partition(split)))
    }

    fn cut_off(&self) -> Option<String> {
        self.partitions.iter().find_map(LivePartition::cut_off)
    }

    /// The partitions that lack the first records which the serving run has read.
    fn expired(&self) -> Vec<&LivePartition> {
        let has_lost = |live: &&LivePartition| {
            live.served.as_ref().is_some_and(|(served, offset)| served.start < live.low.min(*offset))
        };
        let lost = self.partitions.iter().filter(has_lost);
        lost.filter(|live| !self.keeps_all_rows(&live.split.topic)).collect()
    }

    fn what_has_expired(&self) -> Option<String> {
        let (expired, mut clauses) = (self.expired(), Vec::new());
        if let Some(first @ LivePartition { served: Some((served, _)), .. }) = expired.first() {
            let (partition, topic, last) = (served.partition, &served.topic, first.low - 1);
            let others = match expired.len() - 1 {
                0 => String::new(),
                1 => ", and records of one more partition".to_owned(),
                count => format!(", and records of {count} more partitions"),
            };
            clauses.push(format!(
                "retention has deleted records {} to {last} of partition {partition} of '{topic}'{others}",
                served.start
            ));
        }
        clauses.extend(self.cut_off());
        let vanished = self.vanished().find(|(split, offset)| *offset > split.start);
        clauses.extend(vanished.map(|(split, _)| format!("the topic '{}' was deleted", split.topic)));
        let served_topics = self.partitions.iter().filter(|live| live.served.is_some());
        let mut served_topics = served_topics.map(|live| &live.split.topic);
        let thinned = served_topics.find(|topic| !self.is_upsert() && self.compacted.contains_key(*topic));
        clauses.extend(thinned.map(|topic| format!("'{topic}' keeps only the newest record of each key")));
        (!clauses.is_empty()).then(|| clauses.join("; "))
    }

    /// The time of the first record in each expired partition that has one. Brokers only tell the first
    /// offset from a time on, so it is found by bisection.
    fn first_times_ms(&self, client: &BaseConsumer<Logged>) -> Result<Vec<i64>> {
        const WHAT: &str = "ask for the offsets of a time";
        let expired = self.expired();
        let first_from = |times_ms: &[i64]| {
            let mut wanted = TopicPartitionList::new();
            for (LivePartition { split, .. }, time_ms) in expired.iter().zip(times_ms) {
                let added =
                    wanted.add_partition_offset(&split.topic, split.partition, Offset::Offset(*time_ms));
                added.map_err(|error| failed(WHAT, error))?;
            }
            let found = client.offsets_for_times(wanted, TIMEOUT);
            let found = found.map_err(|error| explained(client, WHAT, error))?;
            let offset = |LivePartition { split, .. }: &&LivePartition| {
                found.find_partition(&split.topic, split.partition)?.offset().to_raw().filter(|at| *at >= 0)
            };
            Ok::<_, OperatorError>(expired.iter().map(offset).collect::<Vec<_>>())
        };
        let mut times_ms = vec![0; expired.len()];
        let first = first_from(&times_ms)?;
        for bit in (0..=TIME_MAX_MS.ilog2()).rev() {
            let tried: Vec<i64> = times_ms.iter().map(|time_ms| time_ms | 1 << bit).collect();
            for (at, found) in first_from(&tried)?.into_iter().enumerate() {
                times_ms[at] = if found == first[at] { tried[at] } else { times_ms[at] };
            }
        }
        Ok(times_ms.into_iter().zip(first).filter_map(|(time_ms, first)| first.and(Some(time_ms))).collect())
    }

    /// The time after the last record that was read, in each partition that has lost all of those.
    fn times_after_losses_ms(&self, served: &[SavedSplit]) -> Vec<i64> {
        let time_after = |saved: &SavedSplit| {
            let split = PartitionSplit::of_value(&saved.split.description).ok()?;
            let last = *Landmarks::of_position(saved.split.position.as_ref()?).0.last()?;
            let live = self.partitions.iter().find(|live| live.split.is_same_partition(&split));
            let is_lost = live.is_none_or(|live| last.offset < live.low);
            (is_lost && self.settings.takes(&split.topic)).then_some(last.time_ms + 1)
        };
        served.iter().filter_map(time_after).collect()
    }
}

fn names<'s>(splits: impl IntoIterator<Item = &'s PartitionSplit>) -> Vec<(String, i32)> {
    splits.into_iter().map(|split| (split.topic.clone(), split.partition)).collect()
}

#[async_trait]
impl Replay for KafkaSource {
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History> {
        let survey = Survey::of(request.settings, request.served, None).await?;
        let is_snapshot = survey.is_upsert() && !survey.compacted.is_empty();
        let Some(expired) = survey.what_has_expired() else {
            return Ok(History { is_snapshot, ..History::default() });
        };
        if survey.cut_off().is_some() {
            // The newest records are missing, so no time has all that follow it.
            return Ok(History { expired: Some(expired), complete_since_unix_us: None, is_snapshot });
        }
        let mut times_ms = survey.times_after_losses_ms(request.served.unwrap_or_default());
        if !survey.expired().is_empty() {
            let first_times_ms = move || ask(&survey.settings, |client| survey.first_times_ms(client));
            times_ms.extend(blocking(first_times_ms).await?);
        }
        let complete_since_unix_us = times_ms.into_iter().max().map(|time_ms| time_ms.saturating_mul(1000));
        Ok(History { expired: Some(expired), complete_since_unix_us, is_snapshot })
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        let survey = Survey::of(request.settings, request.served, request.since_unix_us).await?;
        let vanished = survey.vanished().find(|(split, offset)| *offset > split.start);
        let vanished = vanished.map(|(split, _)| format!("the topic '{}' was deleted", split.topic));
        if let Some(what) = vanished.or_else(|| survey.cut_off())
            && request.since_unix_us.is_none()
        {
            let message = format!("{what} during the rebuild: with --since earliest, it reads what is left");
            return Err(OperatorError::external(LOST, message).permanent());
        }
        let mut settings = request.settings.clone();
        settings.insert(ROUND.to_owned(), survey.round(request.served_settings).to_value());
        Ok(settings)
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let round = Round::read(&Settings::new("", round_settings)).unwrap_or_default();
        round.progress(&Reached::of(built).unwrap_or_default())
    }

    fn is_ahead(&self, built: &[SavedSplit], served: &[SavedSplit]) -> bool {
        let [built, served] = [built, served].map(|splits| Reached::of(splits).unwrap_or_default());
        built.0.values().any(|(split, offset)| served.find(split).is_some_and(|(_, served)| offset > served))
    }

    async fn start_as_served(&self, request: ReplayRequest<'_>, listed: &mut [Split]) -> Result<()> {
        let survey = Survey::of(request.settings, request.served, None).await?;
        for split in listed {
            let own = PartitionSplit::of_value(&split.description)?;
            let live = survey.partitions.iter().find(|live| live.split.is_same_partition(&own));
            if let Some(LivePartition { served: Some((served, _)), low, high, .. }) = live {
                let start = served.start.min(*high).max(*low);
                split.description = PartitionSplit { start, ..own }.to_value();
            }
        }
        Ok(())
    }

    fn is_unnamed(&self, before: &SettingsMap, now: &SettingsMap, description: &Value) -> bool {
        let is_same = ["topic", "topic_regex"].into_iter().all(|name| before.get(name) == now.get(name));
        let Ok(PartitionSplit { topic, .. }) = PartitionSplit::of_value(description) else { return false };
        let (before, now) = (Settings::new("", before), Settings::new("", now));
        let (was_taken, is_taken) = (read_topic_filter(&before), read_topic_filter(&now));
        let is_mirror = !was_taken(&topic) && originals(&topic).any(&is_taken);
        !is_same && !is_taken(&topic) && !is_mirror
    }

    async fn check_rewind(&self, settings: &SettingsMap, splits: &[SavedSplit]) -> Result<()> {
        let open: Vec<SavedSplit> = splits.iter().filter(|split| !split.is_finished).cloned().collect();
        let survey = Survey::of(settings, Some(&open), None).await?;
        let vanished = survey.vanished().map(|(split, _)| format!("the topic '{}' was deleted", split.topic));
        let deleted = survey.partitions.iter().filter_map(|live| {
            let (PartitionSplit { topic, partition, .. }, offset) = live.served.as_ref()?;
            let last = live.low - 1;
            let what =
                format!("records {offset} to {last} of partition {partition} of '{topic}' were deleted");
            (*offset < live.low).then_some(what)
        });
        let Some(what) = vanished.chain(deleted).chain(survey.cut_off()).next() else { return Ok(()) };
        Err(OperatorError::external(LOST, format!("{what} since the checkpoint")).permanent())
    }
}
