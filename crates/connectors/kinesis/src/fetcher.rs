//! Fetches the records of one shard, and finds out whether some have expired unread. Kinesis does not tell:
//! it goes on with the oldest that it has.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::{Value as Json, json};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use weir_aws::{AwsError, ErrorKind};
use weir_connector_api::{Gauges, OperatorError, Result};

use crate::frontier::{Claim, Cursor, Mark, Origin, Sequence, Shard, WHOLE, cover};
use crate::source_settings::SourceSettings;
use crate::stream::{HOUR_MS, LOST, PATIENCE, Stream, Summary, fault, millis, time_text};

/// What a request aims at. Five in a second are more than a shard gives.
pub const PAGE_BYTES: usize = 512 << 10;
/// Until the size of records is known.
const FIRST_LIMIT: usize = 100;
const RETENTION_MIN_MS: i64 = 24 * HOUR_MS;
/// More than clocks can differ while AWS accepts a signature.
const SKEW_MS: i64 = HOUR_MS;
/// A page can be empty though records follow. Before an expired record, all may be.
const PEEK_PAGES_MAX: u32 = 10;
/// An account gets twenty summaries in a second.
const SUMMARY_AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
pub struct Record {
    #[serde(rename = "SequenceNumber", deserialize_with = "sequence")]
    pub sequence: Sequence,
    #[serde(rename = "ApproximateArrivalTimestamp")]
    arrival_s: f64,
    #[serde(rename = "PartitionKey", default)]
    pub key: String,
    #[serde(rename = "Data", deserialize_with = "decoded")]
    pub data: Bytes,
}

fn sequence<'de, D: Deserializer<'de>>(from: D) -> Result<Sequence, D::Error> {
    String::deserialize(from).map(Sequence::new)
}

fn decoded<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(from)?).map(Bytes::from).map_err(serde::de::Error::custom)
}

impl Record {
    pub fn arrival_ms(&self) -> i64 {
        millis(self.arrival_s)
    }

    /// The position after one of its items.
    pub fn after(&self, item: u32) -> Cursor {
        self.within(item, WHOLE)
    }

    /// The position after so many bytes of one of its items.
    pub fn within(&self, item: u32, bytes: u32) -> Cursor {
        Cursor::after(Mark { sequence: self.sequence.clone(), item, bytes, arrival_ms: self.arrival_ms() })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    records: Vec<Record>,
    next_shard_iterator: Option<String>,
    millis_behind_latest: Option<i64>,
}

/// Asks for an iterator, without the shard and the stream in `seek`.
pub async fn iterator(
    stream: &Stream,
    shard: &Shard,
    mut seek: Json,
    patience: Duration,
) -> Result<String, AwsError> {
    seek["ShardId"] = shard.id().into();
    let answer: Json = stream.call("GetShardIterator", seek, patience).await?;
    let found = answer["ShardIterator"].as_str().map(str::to_owned);
    found.ok_or_else(|| fault(ErrorKind::Unavailable, "the answer has no iterator"))
}

/// Asks for one record. Returns the last page.
async fn peek(stream: &Stream, shard: &Shard, seek: Json) -> Result<Answer, AwsError> {
    let (mut iterator, mut count) = (iterator(stream, shard, seek, PATIENCE).await?, 0);
    loop {
        let request = json!({"ShardIterator": iterator, "Limit": 1});
        let page: Answer = stream.call("GetRecords", request, PATIENCE).await?;
        count += 1;
        let may_follow = page.records.is_empty() && page.millis_behind_latest != Some(0);
        match page.next_shard_iterator {
            Some(next) if may_follow && count < PEEK_PAGES_MAX => iterator = next,
            _ => return Ok(page),
        }
    }
}

/// The first record from a place that may have expired.
async fn find(stream: &Stream, shard: &Shard, seek: Json) -> Result<Option<Record>, AwsError> {
    match peek(stream, shard, seek).await {
        Ok(page) => Ok(page.records.into_iter().next()),
        Err(error) if error.kind == ErrorKind::NotFound || error.code == "InvalidArgumentException" => {
            Ok(None)
        }
        Err(error) if error.code == "ExpiredIteratorException" => {
            Err(AwsError { kind: ErrorKind::Unavailable, ..error })
        }
        Err(error) => Err(error),
    }
}

/// Tries the rights to read.
pub async fn try_reading(stream: &Stream, shard: &Shard) -> Result<(), AwsError> {
    peek(stream, shard, json!({"ShardIteratorType": "LATEST"})).await.map(drop)
}

/// A time before which a shard has no record.
pub async fn oldest_ms(stream: Arc<Stream>, shard: Shard) -> Result<i64, AwsError> {
    let asked_ms = stream.now_ms();
    let page = match peek(&stream, &shard, json!({"ShardIteratorType": "TRIM_HORIZON"})).await {
        Err(error) if error.kind == ErrorKind::NotFound => return Ok(asked_ms),
        page => page?,
    };
    Ok(match (page.records.first(), page.next_shard_iterator) {
        (Some(first), _) => first.arrival_ms(),
        (None, None) => asked_ms,
        (None, Some(_)) => page.millis_behind_latest.map_or(0, |behind_ms| asked_ms - behind_ms),
    })
}

/// About what they take in memory.
fn bytes_of(records: &[Record]) -> usize {
    records.iter().map(|record| record.data.len() + 100).sum()
}

fn at_record(kind: &str, mark: &Mark) -> Json {
    json!({"ShardIteratorType": kind, "StartingSequenceNumber": mark.sequence.as_str()})
}

/// What follows the records of a fetch.
pub enum Then {
    More,
    /// The keys go on in these shards, with this [`Cursor::safe_ms`].
    Children(Vec<Shard>, i64),
    /// The source's `end`.
    End,
}

pub struct Fetched {
    /// The position before them, which the first records may repeat.
    pub from: Cursor,
    pub records: Vec<Record>,
    pub behind_ms: i64,
    pub then: Then,
}

/// What the fetchers of a reader share.
pub struct Shared {
    pub stream: Stream,
    pub settings: SourceSettings,
    pub origin: Origin,
    pub gauges: Gauges,
    /// A permit for each page that memory has room for.
    pub pages: Arc<Semaphore>,
    /// With the time at which it was asked for.
    pub summary: Mutex<Option<(Duration, Summary)>>,
    /// The time of the oldest record that was found, by the retention then and the shard.
    pub first_arrivals: Mutex<BTreeMap<(i64, u32), Option<i64>>>,
}

enum Failure {
    Request(AwsError),
    Lost(String),
}

impl From<AwsError> for Failure {
    fn from(error: AwsError) -> Failure {
        Failure::Request(error)
    }
}

/// Why a stream is not the one that a job began with.
pub fn replaced(origin: &Origin, summary: &Summary) -> Option<String> {
    (summary.created_ms() != origin.created_ms).then(|| {
        let (now, before) = (time_text(summary.created_ms()), time_text(origin.created_ms));
        format!("the stream was created again at {now}, and the job has read the one of {before}")
    })
}

impl Shared {
    pub fn warn(&self, missed: &str) {
        tracing::warn!("{missed}");
        self.gauges.warn(LOST, missed);
    }

    /// Whether some shard still has a record of this time or before.
    async fn reaches_back(&self, time_ms: i64, summary: &Summary) -> Result<bool, AwsError> {
        let mut known = self.first_arrivals.lock().await;
        for (shard, _) in self.stream.shards().await? {
            let first_ms = match known.entry((summary.retention_period_hours, shard.number)) {
                Entry::Occupied(entry) => *entry.get(),
                Entry::Vacant(entry) => {
                    let first = find(&self.stream, &shard, json!({"ShardIteratorType": "TRIM_HORIZON"}));
                    *entry.insert(first.await?.map(|first| first.arrival_ms()))
                }
            };
            if first_ms.is_some_and(|first_ms| first_ms <= time_ms) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A summary of the job's own stream, no older than `since`.
    async fn summary(&self, since: Duration) -> Result<Summary, Failure> {
        let mut known = self.summary.lock().await;
        if let Some((_, summary)) = known.filter(|(asked, _)| *asked >= since) {
            return Ok(summary);
        }
        let asked = self.stream.clock.monotonic();
        let summary = self.stream.summary(Duration::ZERO).await.map_err(|error| match error.kind {
            ErrorKind::NotFound => Failure::Lost("the stream was deleted".to_owned()),
            _ => Failure::Request(error),
        })?;
        replaced(&self.origin, &summary).map_or(Ok(()), |why| Err(Failure::Lost(why)))?;
        summary.check_keys(self.settings.harm_without_keys())?;
        Ok(known.insert((asked, summary)).1)
    }
}

pub struct Fetcher {
    shared: Arc<Shared>,
    pub shard: Shard,
    /// After all that was fetched.
    pub cursor: Cursor,
    iterator: Option<String>,
    limit: usize,
    /// The readers of a shard share its five requests in a second.
    interval: Duration,
    pub due: Duration,
    failures: u32,
}

/// A fetcher that is back: with records and their share of memory, or with none after a passing failure.
pub type Returned = (Fetcher, Option<(Fetched, OwnedSemaphorePermit)>);

impl Fetcher {
    pub fn new(shared: &Arc<Shared>, claim: &Claim) -> Fetcher {
        Fetcher {
            shared: Arc::clone(shared),
            shard: claim.shard.clone(),
            cursor: claim.least(),
            iterator: None,
            limit: FIRST_LIMIT,
            interval: shared.settings.poll_interval * claim.reader_count(),
            due: Duration::ZERO,
            failures: 0,
        }
    }

    /// Waits for its turn, and tries once.
    pub async fn fetch(mut self) -> Result<Returned> {
        let shared = Arc::clone(&self.shared);
        let stream = &shared.stream;
        if self.failures > 0 {
            stream.client.back_off(self.failures).await;
        }
        stream.clock.sleep(self.due.saturating_sub(stream.clock.monotonic())).await;
        let permit = Arc::clone(&shared.pages).acquire_owned().await.expect("nobody closes it");
        self.due = stream.clock.monotonic() + self.interval;
        match self.attempt().await {
            Ok(fetched) => Ok((Fetcher { failures: 0, ..self }, Some((fetched, permit)))),
            Err(Failure::Lost(why)) => Err(OperatorError::external(LOST, self.missed(&why)).permanent()),
            Err(Failure::Request(error)) => {
                self.failures += 1;
                stream.endure(&error, self.failures).map(|()| (self, None))
            }
        }
    }

    fn missed(&self, why: &str) -> String {
        let from = match &self.cursor.last {
            Some(last) => {
                format!("after number {} of {}", last.sequence.as_str(), time_text(last.arrival_ms))
            }
            None if self.cursor.safe_ms > 0 => format!("from {} on", time_text(self.cursor.safe_ms)),
            None => "from its start".to_owned(),
        };
        format!(
            "the job may miss records of {} in '{}', {from}: {why}",
            self.shard.id(),
            self.shared.origin.stream
        )
    }

    /// Moves only if all goes well.
    async fn attempt(&mut self) -> Result<Fetched, Failure> {
        let (now, asked_ms) = (self.shared.stream.clock.monotonic(), self.shared.stream.now_ms());
        let summary = self.shared.summary(now.saturating_sub(SUMMARY_AGE_MAX)).await?;
        let answer = match self.request(summary.horizon_ms(asked_ms)).await {
            Ok(answer) => answer,
            Err(error) => return self.refused(error).await,
        };
        if !self.is_intact(&summary).await? {
            self.expired(&summary)?;
        }
        let Answer { mut records, next_shard_iterator, millis_behind_latest } = answer;
        let (end_ms, is_caught_up) =
            (self.shared.origin.end_ms, records.is_empty() && millis_behind_latest == Some(0));
        let then = match end_ms
            .and_then(|end_ms| records.iter().position(|record| record.arrival_ms() > end_ms))
        {
            Some(count) => {
                records.truncate(count);
                Then::End
            }
            None if next_shard_iterator.is_none() => {
                let children = self.successors(|shard| shard.parents.contains(&self.shard.number)).await?;
                Then::Children(children, self.shared.origin.start_ms.unwrap_or(0))
            }
            None if is_caught_up && end_ms.is_some() && self.is_open().await? == Some(true) => Then::End,
            None => Then::More,
        };
        let from = self.cursor.clone();
        if let Some(last) = records.last() {
            self.cursor = last.after(WHOLE).max(from.clone());
            self.limit = (PAGE_BYTES * records.len()).div_ceil(bytes_of(&records));
        } else if let Some(behind_ms) = millis_behind_latest {
            self.cursor.safe_ms = from.safe_ms.max(asked_ms - behind_ms);
            self.cursor.retention_hours = Some(summary.retention_period_hours);
            self.cursor.caught_up_ms = from.caught_up_ms.max(if is_caught_up { asked_ms } else { 0 });
        }
        self.iterator = next_shard_iterator;
        Ok(Fetched { from, records, behind_ms: millis_behind_latest.unwrap_or(0), then })
    }

    async fn request(&self, horizon_ms: i64) -> Result<Answer, AwsError> {
        let Shared { stream, settings, .. } = &*self.shared;
        let iterator = match &self.iterator {
            Some(iterator) => iterator.clone(),
            None => iterator(stream, &self.shard, self.seek(horizon_ms), Duration::ZERO).await?,
        };
        let request = json!({"ShardIterator": iterator, "Limit": self.limit.min(settings.records_max)});
        stream.call("GetRecords", request, Duration::ZERO).await
    }

    /// A quiet shard is not searched from its last record: that takes many empty pages, or has expired.
    fn seek(&self, horizon_ms: i64) -> Json {
        let at_time =
            |time_ms: i64| json!({"ShardIteratorType": "AT_TIMESTAMP", "Timestamp": time_ms as f64 / 1e3});
        let quiet_ms = Some(self.cursor.caught_up_ms - SKEW_MS).filter(|time_ms| *time_ms > 0);
        match (&self.cursor.last, quiet_ms.max(self.shared.origin.start_ms)) {
            (Some(last), _) if last.arrival_ms >= quiet_ms.unwrap_or(0).max(horizon_ms) => at_record(
                if last.item == WHOLE { "AFTER_SEQUENCE_NUMBER" } else { "AT_SEQUENCE_NUMBER" },
                last,
            ),
            (_, Some(time_ms)) => at_time(time_ms),
            (_, None) => json!({"ShardIteratorType": "TRIM_HORIZON"}),
        }
    }

    async fn refused(&mut self, error: AwsError) -> Result<Fetched, Failure> {
        if !matches!(error.kind, ErrorKind::Invalid | ErrorKind::NotFound) {
            return Err(error.into());
        }
        self.iterator = None;
        let summary = self.shared.summary(self.shared.stream.clock.monotonic()).await?;
        if error.kind == ErrorKind::NotFound && self.is_open().await?.is_none() {
            let Cursor { last, safe_ms, .. } = &self.cursor;
            let mut safe_ms = *safe_ms;
            if last.is_some() || !self.is_retained(&summary).await? {
                self.expired(&summary)?;
                safe_ms = self.shared.stream.now_ms();
            }
            let then =
                Then::Children(self.successors(|shard| shard.number > self.shard.number).await?, safe_ms);
            return Ok(Fetched { from: self.cursor.clone(), records: Vec::new(), behind_ms: 0, then });
        }
        // The start may be in the future of Kinesis, by the difference of two clocks.
        let passes = error.kind == ErrorKind::NotFound
            || error.code == "ExpiredIteratorException"
            || error.message.contains("timestampInMillis");
        Err(AwsError { kind: if passes { ErrorKind::Unavailable } else { error.kind }, ..error }.into())
    }

    /// `None` if the shard has expired.
    async fn is_open(&self) -> Result<Option<bool>, AwsError> {
        let shards = self.shared.stream.shards().await?;
        Ok(shards.iter().find(|(shard, _)| shard.number == self.shard.number).map(|(_, is_open)| *is_open))
    }

    async fn successors(&self, follows: impl Fn(&Shard) -> bool) -> Result<Vec<Shard>, AwsError> {
        let listed = self.shared.stream.shards().await?;
        let shards = Vec::from_iter(listed.into_iter().map(|(shard, _)| shard).filter(follows));
        match cover(&self.shard.keys, &shards) {
            Some(_) => Ok(shards),
            None => Err(fault(
                ErrorKind::Unavailable,
                format!("the children of {} are not listed", self.shard.id()),
            )),
        }
    }

    /// Whether all after the cursor is still there. Where its time does not prove that, something older
    /// must: the last record, or a parent.
    async fn is_intact(&self, summary: &Summary) -> Result<bool, AwsError> {
        let (stream, safe_ms) = (&self.shared.stream, self.cursor.safe_ms);
        let horizon_ms = summary.horizon_ms(stream.now_ms());
        let Some(last) = &self.cursor.last else {
            let is_parent = |(shard, _): &(Shard, bool)| self.shard.parents.contains(&shard.number);
            return Ok(self.is_retained(summary).await? || stream.shards().await?.iter().any(is_parent));
        };
        // Retention that was raised after a long stop brings nothing back.
        let may_be_raised = self.iterator.is_none()
            && safe_ms < stream.now_ms() - RETENTION_MIN_MS
            && last.arrival_ms >= horizon_ms;
        if !may_be_raised && self.is_retained(summary).await? {
            return Ok(true);
        }
        let first = find(stream, &self.shard, at_record("AT_SEQUENCE_NUMBER", last)).await?;
        Ok(first.is_some_and(|first| first.sequence == last.sequence))
    }

    /// Whether the stream has kept all since the cursor's time. Retention that was raised while nobody read
    /// may have come too late, so it counts only with a record that is old enough.
    async fn is_retained(&self, summary: &Summary) -> Result<bool, AwsError> {
        let (now_ms, safe_ms) = (self.shared.stream.now_ms(), self.cursor.safe_ms);
        let seen_hours = self.cursor.retention_hours.unwrap_or(self.shared.origin.retention_hours);
        let is_sure =
            self.iterator.is_some() || safe_ms >= now_ms - RETENTION_MIN_MS.max(seen_hours * HOUR_MS);
        Ok(safe_ms >= summary.horizon_ms(now_ms)
            && (is_sure || self.shared.reaches_back(safe_ms, summary).await?))
    }

    fn expired(&self, summary: &Summary) -> Result<(), Failure> {
        let (hours, horizon_ms) =
            (summary.retention_period_hours, summary.horizon_ms(self.shared.stream.now_ms()));
        let why = if self.cursor.safe_ms < horizon_ms {
            let back = time_text(horizon_ms);
            format!("they have expired, as the stream keeps {hours} hours, at most back to {back}")
        } else {
            format!("they may have expired before the stream's retention became {hours} hours")
        };
        if !self.shared.settings.skips_lost {
            return Err(Failure::Lost(format!(
                "{why}. To go on, set 'lost_records: skip' (SQL: 'scan.lost-records'). Skipped updates \
                 and deletes leave stale rows; a new job can start at a later time instead"
            )));
        }
        self.shared.warn(&self.missed(&why));
        Ok(())
    }
}
