//! A stream: its address, what source and sink ask about it, and their errors.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use weir_aws::{Access, AwsError, Client, ErrorKind, KINESIS};
use weir_connector_api::places::{DataSet, Places};
use weir_connector_api::{OperatorError, Result};
use weir_core::{Clock, Settings};
use weir_formats::messages::{REGISTRY, registries};

use crate::frontier::Shard;

pub const SETUP: &str = "kinesis-setup";
pub const UNAVAILABLE: &str = "kinesis-unavailable";
pub const LOST: &str = "kinesis-records-lost";
pub const SLOW: &str = "kinesis-slow";

/// How long a question about the stream is repeated.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// So many failures in a row last about two minutes. Then the task fails, unless it is only throttled.
const FAILURES_MAX: u32 = 35;
pub const HOUR_MS: i64 = 3_600_000;

#[derive(Clone, Debug)]
pub struct Address {
    pub name: String,
    arn: Option<String>,
    pub access: Access,
}

/// The name and the region in the setting `stream`.
pub fn parse(stream: &str) -> Option<(&str, Option<&str>)> {
    let (name, region) = match stream.split(':').collect::<Vec<_>>()[..] {
        [name] => (name, None),
        ["arn", _, "kinesis", region, _, resource] => (resource.strip_prefix("stream/")?, Some(region)),
        _ => return None,
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    ((1..=128).contains(&name.len()) && name.bytes().all(is_allowed)).then_some((name, region))
}

/// The stream of a source or sink, and the servers that it connects to.
pub fn places(settings: &Settings<'_>) -> Option<Places> {
    Some(Address::read(settings).map(|address| address.places(settings)).unwrap_or_default())
}

impl Address {
    /// `None` after recording problems.
    pub fn read(settings: &Settings<'_>) -> Option<Address> {
        let stream = settings.required_text("stream");
        let parsed = parse(&stream);
        if parsed.is_none() && settings.has("stream") {
            settings.problem(
                "stream",
                "expected one stream: a name, or arn:aws:kinesis:REGION:ACCOUNT:stream/NAME",
            );
        }
        let access = Access::read(KINESIS, settings, parsed.and_then(|(_, region)| region))?;
        let (name, region) = parsed?;
        Some(Address { name: name.to_owned(), arn: region.map(|_| stream.clone()), access })
    }

    pub fn places(&self, settings: &Settings<'_>) -> Places {
        Places::of([DataSet::new(format!("kinesis://{}", self.access.region()), &self.name)])
            .reaching("endpoint", self.access.destinations())
            .reaching(REGISTRY, registries(settings))
    }

    pub fn failed(&self, error: &AwsError) -> OperatorError {
        let stream = format!("the stream '{}' in {}", self.name, self.access.region());
        match error.kind {
            _ if error.is_transient() => {
                OperatorError::external(UNAVAILABLE, format!("{stream} is unavailable: {error}"))
            }
            ErrorKind::NotFound => {
                let cure = "create it, or correct its name and region";
                OperatorError::user(SETUP, format!("{stream} is not there: {cure} ({error})"))
            }
            // Credentials are renewed, and rights and keys are given back.
            _ => OperatorError::external(SETUP, format!("{stream} cannot be used: {error}")),
        }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Summary {
    pub retention_period_hours: i64,
    stream_creation_timestamp: f64,
    max_record_size_in_ki_b: Option<usize>,
    record_distribution_strategy: Option<Distribution>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum Distribution {
    #[serde(rename = "AUTO")]
    Anywhere,
    #[serde(other)]
    ByKey,
}

impl Summary {
    pub fn created_ms(&self) -> i64 {
        millis(self.stream_creation_timestamp)
    }

    /// Records that arrived before this may have expired.
    pub fn horizon_ms(&self, now_ms: i64) -> i64 {
        now_ms - self.retention_period_hours * HOUR_MS
    }

    /// Refuses a stream that ignores partition keys, if that does any `harm`.
    pub fn check_keys(&self, harm: Option<&str>) -> Result<(), AwsError> {
        let (Some(Distribution::Anywhere), Some(harm)) = (self.record_distribution_strategy, harm) else {
            return Ok(());
        };
        let cure = "change its record distribution strategy from AUTO to USER_PARTITION_KEY";
        Err(fault(ErrorKind::Invalid, format!("it ignores partition keys, so {harm}: {cure}")))
    }

    /// For a value and its partition key together.
    pub fn record_bytes_max(&self) -> usize {
        self.max_record_size_in_ki_b.unwrap_or(1024) * 1024
    }
}

pub fn millis(seconds: f64) -> i64 {
    (seconds * 1e3).round() as i64
}

pub fn time_text(time_ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
    time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)
}

/// An error that Weir finds in an answer.
pub fn fault(kind: ErrorKind, message: impl Into<String>) -> AwsError {
    AwsError { kind, code: String::new(), message: message.into() }
}

#[derive(Debug)]
pub struct Stream {
    pub address: Address,
    pub client: Client,
    pub clock: Arc<dyn Clock>,
}

impl Stream {
    /// Sends nothing yet.
    pub fn new(address: &Address, clock: Arc<dyn Clock>) -> Result<Stream> {
        let client =
            Client::new(&address.access, Arc::clone(&clock)).map_err(|error| address.failed(&error))?;
        Ok(Stream { address: address.clone(), client, clock })
    }

    pub fn now_ms(&self) -> i64 {
        self.clock.wall_unix_us() / 1000
    }

    /// Names the stream in a request. Another account's needs its ARN, and older emulators know only names.
    pub fn named(&self, mut request: Json) -> Json {
        // AWS refuses any name beside the token of a further page.
        if request.get("NextToken").is_some() {
            return request;
        }
        if let Some(arn) = &self.address.arn {
            request["StreamARN"] = json!(arn);
        }
        if request.get("ShardIterator").is_none() {
            request["StreamName"] = json!(self.address.name);
        }
        request
    }

    pub async fn call<T: DeserializeOwned>(
        &self,
        action: &str,
        request: Json,
        patience: Duration,
    ) -> Result<T, AwsError> {
        self.client.call(action, &self.named(request), patience).await
    }

    pub async fn summary(&self, patience: Duration) -> Result<Summary, AwsError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Answer {
            stream_description_summary: Summary,
        }
        Ok(self
            .call::<Answer>("DescribeStreamSummary", json!({}), patience)
            .await?
            .stream_description_summary)
    }

    /// The shards that have not expired, parents first, and whether each is open.
    pub async fn shards(&self) -> Result<Vec<(Shard, bool)>, AwsError> {
        let (mut shards, mut request) = (Vec::new(), json!({}));
        loop {
            let page: Json = self.call("ListShards", request, PATIENCE).await?;
            for listed in page["Shards"].as_array().into_iter().flatten() {
                let shard = shard_of(listed)
                    .ok_or_else(|| fault(ErrorKind::Invalid, format!("no shard: {listed}")))?;
                shards.push((shard, listed["SequenceNumberRange"]["EndingSequenceNumber"].is_null()));
            }
            let Some(token) = page["NextToken"].as_str() else { break };
            request = json!({"NextToken": token});
        }
        shards.sort_by_key(|(shard, _)| shard.number);
        Ok(shards)
    }

    /// Fails, unless a request that has failed so often in a row is worth another try.
    pub fn endure(&self, error: &AwsError, failures: u32) -> Result<()> {
        if error.kind != ErrorKind::Throttled && (!error.is_transient() || failures >= FAILURES_MAX) {
            return Err(self.address.failed(error));
        }
        if failures >= 8 && failures.is_power_of_two() {
            tracing::warn!(stream = self.address.name, failures, "a request to Kinesis is repeated: {error}");
        }
        Ok(())
    }
}

fn shard_of(listed: &Json) -> Option<Shard> {
    let number = |field: &str| listed[field].as_str()?.strip_prefix("shardId-")?.parse::<u32>().ok();
    let key = |field: &str| listed["HashKeyRange"][field].as_str()?.parse::<u128>().ok();
    let keys = key("StartingHashKey")?..key("EndingHashKey")?.saturating_add(1);
    let parents = ["ParentShardId", "AdjacentParentShardId"].into_iter().filter_map(number).collect();
    (!keys.is_empty()).then_some(Shard { number: number("ShardId")?, keys, parents })
}
