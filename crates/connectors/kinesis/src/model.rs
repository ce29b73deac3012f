//! A stream in memory, with what emulators omit: limits, rights, retention, stale and paged listings, and
//! failures that a seed decides.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use weir_core::random::SplitMix64;
use weir_core::{Clock, Random, Value};
use weir_testkit::SystemClock;
use weir_testkit::aws_emulator::{self, mock, refusal};
use weir_testkit::source_contract::SettingsMap;

use crate::aggregate::hash;
use crate::frontier::Keys;
use crate::stream::millis;

const THROTTLED: &str = "ProvisionedThroughputExceededException";

pub fn now_ms() -> i64 {
    SystemClock::default().wall_unix_us() / 1000
}

pub fn settings(endpoint: &str, more: &[(&str, &str)]) -> SettingsMap {
    let all = aws_emulator::settings(endpoint).map(|(name, value)| (name.to_owned(), Value::Text(value)));
    let more = [("stream", "s")].iter().chain(more).map(|(name, value)| match *name {
        "schema" | "key" => (name.to_string(), Value::List(value.split("; ").map(Value::from).collect())),
        _ => (name.to_string(), Value::from(*value)),
    });
    all.into_iter().chain(more).collect()
}

pub struct Stored {
    pub shard: usize,
    pub key: String,
    pub value: Vec<u8>,
    arrival_ms: i64,
}

struct Shard {
    keys: Keys,
    parents: Vec<usize>,
    closed_ms: Option<i64>,
}

pub struct Model {
    shards: Vec<Shard>,
    /// By sequence number.
    pub records: Vec<Stored>,
    pub random: SplitMix64,
    pub is_faulty: bool,
    pub denied: &'static str,
    pub created_s: i64,
    pub record_kib: usize,
    pub retention_hours: i64,
    /// How long ago the next records arrive.
    pub age_ms: i64,
    pub expired_ms: i64,
    pub distribution: &'static str,
    /// So many of the next pages are empty.
    pub empty_pages: u32,
}

impl Model {
    /// A stream, and the settings that reach it.
    pub async fn start(count: u128, more: &[(&str, &str)]) -> (Arc<Mutex<Model>>, SettingsMap) {
        let edge = |number| if number == count { u128::MAX } else { u128::MAX / count * number };
        let shard =
            |number| Shard { keys: edge(number)..edge(number + 1), parents: Vec::new(), closed_ms: None };
        let model = Arc::new(Mutex::new(Model {
            shards: (0..count).map(shard).collect(),
            records: Vec::new(),
            random: SplitMix64::new(1),
            is_faulty: false,
            denied: "",
            created_s: 1,
            record_kib: 1024,
            retention_hours: 24,
            age_ms: 0,
            expired_ms: 0,
            distribution: "USER_PARTITION_KEY",
            empty_pages: 0,
        }));
        let served = Arc::clone(&model);
        let answer = move |request: aws_emulator::Request| {
            served.lock().answer(&request.action, &request.body).map_or_else(refusal, |answer| (200, answer))
        };
        (model, settings(&mock(answer).await, more))
    }

    pub fn put(&mut self, key: &str, value: impl Into<Vec<u8>>) {
        let place =
            if self.distribution == "AUTO" { hash(&self.records.len().to_string()) } else { hash(key) };
        let shard = self.shards.iter().rposition(|shard| shard.keys.contains(&place)).unwrap();
        let arrival_ms = now_ms() - self.age_ms;
        self.records.push(Stored { shard, key: key.to_owned(), value: value.into(), arrival_ms });
    }

    pub fn values(&self) -> Vec<String> {
        self.records.iter().map(|record| String::from_utf8_lossy(&record.value).into_owned()).collect()
    }

    /// Splits one shard, or merges two.
    pub fn reshard(&mut self, parents: &[usize]) {
        let (start, end) =
            (self.shards[parents[0]].keys.start, self.shards[parents[parents.len() - 1]].keys.end);
        let middle = if parents.len() == 1 { start + (end - start) / 5 * 2 } else { end };
        parents.iter().for_each(|parent| self.shards[*parent].closed_ms = Some(now_ms() - self.age_ms));
        let children = [start..middle, middle..end].into_iter().filter(|keys| !keys.is_empty());
        self.shards.extend(children.map(|keys| Shard { keys, parents: parents.to_vec(), closed_ms: None }));
    }

    pub fn reshard_somehow(&mut self) {
        let mut open =
            Vec::from_iter((0..self.shards.len()).filter(|of| self.shards[*of].closed_ms.is_none()));
        open.sort_by_key(|shard| self.shards[*shard].keys.start);
        let count = open.len().min(1 + self.random.below(2) as usize);
        let first = self.random.below((open.len() - count + 1) as u64) as usize;
        self.reshard(&open[first..first + count]);
    }

    fn slips(&mut self) -> bool {
        self.is_faulty && self.random.below(8) == 0
    }

    fn is_listed(&self, shard: usize) -> bool {
        self.shards[shard].closed_ms.is_none_or(|closed_ms| closed_ms >= self.expired_ms)
    }

    fn answer(&mut self, action: &str, request: &Json) -> Result<Json, &'static str> {
        match action {
            _ if action == self.denied => Err("AccessDeniedException"),
            _ if self.created_s == 0 => Err("ResourceNotFoundException"),
            _ if self.slips() => Err(THROTTLED),
            "DescribeStreamSummary" => Ok(json!({"StreamDescriptionSummary": {
                "RetentionPeriodHours": self.retention_hours,
                "StreamCreationTimestamp": self.created_s,
                "MaxRecordSizeInKiB": self.record_kib,
                "RecordDistributionStrategy": self.distribution,
            }})),
            "ListShards" => Ok(self.list(request)),
            "GetShardIterator" => self.seek(request),
            "GetRecords" if self.slips() => Err("ExpiredIteratorException"),
            "GetRecords" => Ok(self.get(request)),
            _ => self.put_all(request["Records"].as_array().unwrap()),
        }
    }

    fn list(&mut self, request: &Json) -> Json {
        assert_ne!(request["NextToken"].is_null(), request["StreamName"].is_null());
        assert!(request["NextToken"].is_null() || request["StreamARN"].is_null(), "AWS refuses both");
        let first = request["NextToken"].as_str().map_or(0, |token| token.parse().unwrap());
        let count = self.shards.len() - usize::from(self.slips());
        let id = |number: &usize| format!("shardId-{number:012}");
        let listed = (first..count.min(first + 8)).filter(|number| self.is_listed(*number)).map(|number| {
            let Shard { keys, parents, closed_ms } = &self.shards[number];
            let [start, end] = [keys.start, keys.end - 1].map(|key| key.to_string());
            json!({
                "ShardId": id(&number),
                "ParentShardId": parents.first().map(id),
                "AdjacentParentShardId": parents.get(1).map(id),
                "HashKeyRange": {"StartingHashKey": start, "EndingHashKey": end},
                "SequenceNumberRange": {"EndingSequenceNumber": closed_ms.map(|_| "1")},
            })
        });
        let token = (first + 8 < count).then(|| (first + 8).to_string());
        json!({"Shards": Json::from_iter(listed), "NextToken": token})
    }

    fn seek(&self, request: &Json) -> Result<Json, &'static str> {
        let shard: usize = request["ShardId"].as_str().unwrap()[8..].parse().unwrap();
        let sequence = || request["StartingSequenceNumber"].as_str().unwrap().parse::<usize>().unwrap();
        let next = match request["ShardIteratorType"].as_str().unwrap() {
            _ if !self.is_listed(shard) => return Err("ResourceNotFoundException"),
            "TRIM_HORIZON" => 0,
            "LATEST" => self.records.len(),
            "AT_SEQUENCE_NUMBER" => sequence(),
            "AFTER_SEQUENCE_NUMBER" => sequence() + 1,
            _ => self
                .records
                .partition_point(|of| of.arrival_ms < millis(request["Timestamp"].as_f64().unwrap())),
        };
        Ok(json!({"ShardIterator": json!([shard, next]).to_string()}))
    }

    fn get(&mut self, request: &Json) -> Json {
        let [shard, next]: [usize; 2] =
            serde_json::from_str(request["ShardIterator"].as_str().unwrap()).unwrap();
        let is_empty = self.slips() || self.empty_pages > 0;
        self.empty_pages = self.empty_pages.saturating_sub(1);
        let limit = if is_empty { 0 } else { request["Limit"].as_u64().unwrap() as usize };
        assert!(limit <= 10_000);
        let is_there = |(_, of): &(usize, &Stored)| of.shard == shard && of.arrival_ms >= self.expired_ms;
        let mut unread = self.records.iter().enumerate().skip(next).filter(is_there);
        let records = Json::from_iter(unread.by_ref().take(limit).map(|(sequence, record)| {
            json!({
                "SequenceNumber": sequence.to_string(),
                "ApproximateArrivalTimestamp": record.arrival_ms as f64 / 1e3,
                "PartitionKey": record.key,
                "Data": BASE64_STANDARD.encode(&record.value),
            })
        }));
        let (next, behind_ms) =
            unread.next().map_or((self.records.len(), 0), |(next, of)| (next, 1 + now_ms() - of.arrival_ms));
        let goes_on = behind_ms > 0 || self.shards[shard].closed_ms.is_none() || self.slips();
        let iterator = goes_on.then(|| json!([shard, next]).to_string());
        json!({"Records": records, "MillisBehindLatest": behind_ms, "NextShardIterator": iterator})
    }

    /// Stores the records of a request backwards, and may lose its answer.
    fn put_all(&mut self, records: &[Json]) -> Result<Json, &'static str> {
        let (mut receipts, mut bytes) = (Vec::new(), 0);
        for record in records.iter().rev() {
            let key = record["PartitionKey"].as_str().unwrap();
            let value = BASE64_STANDARD.decode(record["Data"].as_str().unwrap()).unwrap();
            bytes += key.len() + value.len();
            assert!((1..=256).contains(&key.encode_utf16().count()));
            assert!(key.len() + value.len() <= self.record_kib << 10 && bytes <= 5 << 20);
            if self.slips() {
                receipts
                    .push(json!({"ErrorCode": if bytes % 2 == 0 { THROTTLED } else { "InternalFailure" }}));
            } else {
                self.put(key, value);
                let shard = self.records.last().unwrap().shard;
                receipts.push(json!({"SequenceNumber": "1", "ShardId": format!("shardId-{shard:012}")}));
            }
        }
        receipts.reverse();
        match records.len() {
            0 | 501.. => Err("ValidationException"),
            _ if self.slips() => Err("InternalFailure"),
            _ => Ok(json!({"Records": receipts})),
        }
    }
}
