//! The source `kinesis_source`. Its splits are ranges of hash keys, so a reshard needs no discovery.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::task::JoinSet;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Effect, OnMirror, Outlook};
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest, changed};
use weir_connector_api::{
    OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split, SystemClock,
};
use weir_core::{Settings, SplitIndex, Value};

use crate::fetcher::{oldest_ms, replaced, try_reading};
use crate::frontier::{ALL_KEYS, Frontier, Origin, Shard, join, load};
use crate::options::SOURCE;
use crate::source_settings::{SourceSettings, Start};
use crate::stream::{HOUR_MS, LOST, PATIENCE, SETUP, Stream, Summary, UNAVAILABLE, places, time_text};

/// How long a new job has to begin on a full stream, and to complete a checkpoint.
const LEAD_MS: i64 = 5 * 60_000;
const PEEKS_AT_ONCE: usize = 100;

/// Makes sources that read Kinesis.
#[derive(Clone, Copy, Debug, Default)]
pub struct KinesisSource;

async fn look(settings: &SourceSettings) -> Result<(Arc<Stream>, Summary)> {
    let stream = Stream::new(&settings.address, Arc::new(SystemClock::default()))?;
    let summary = stream.summary(PATIENCE).await.map_err(|error| stream.address.failed(&error))?;
    Ok((Arc::new(stream), summary))
}

/// What a job misses whose start is older than the stream's retention.
fn expired_start(start: Start, summary: &Summary, now_ms: i64) -> Option<String> {
    let (Start::Time(start_ms), horizon_ms) = (start, summary.horizon_ms(now_ms)) else { return None };
    (start_ms.max(summary.created_ms()) < horizon_ms).then(|| {
        format!(
            "records between its start at {} and {} have expired",
            time_text(start_ms),
            time_text(horizon_ms)
        )
    })
}

/// A time before which the shards have no record. The search ends at one before `enough_ms`.
async fn oldest_of_all(stream: &Arc<Stream>, shards: &[Shard], enough_ms: i64) -> Result<i64> {
    let mut least_ms = stream.now_ms();
    for some in shards.chunks(PEEKS_AT_ONCE) {
        let peeks = JoinSet::from_iter(some.iter().map(|shard| oldest_ms(Arc::clone(stream), shard.clone())));
        for found in peeks.join_all().await {
            least_ms = least_ms.min(found.map_err(|error| stream.address.failed(&error))?);
        }
        if least_ms < enough_ms {
            break;
        }
    }
    Ok(least_ms)
}

impl SourceFactory for KinesisSource {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(SourceSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        places(settings)
    }
}

#[async_trait]
impl Source for SourceSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            ignores_parse_errors: self.format.ignores_parse_errors(),
            confirms_caught_up: true,
            ..SourceProperties::new(Arc::clone(&self.schema), self.is_bounded)
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        let (stream, summary) = look(&self).await?;
        let (name, failed) = (&stream.address.name, |error| stream.address.failed(&error));
        summary.check_keys(self.harm_without_keys()).map_err(failed)?;
        let listed = stream.shards().await.map_err(failed)?;
        // After the listing: shards that were closed in it have no later record.
        let now_ms = stream.now_ms();
        if let Some(why) = expired_start(self.start, &summary, now_ms).filter(|_| !self.skips_lost) {
            let cure = "name a later time, or 'earliest' (SQL: TRIM_HORIZON)";
            return Err(OperatorError::user(LOST, format!("the job cannot read '{name}', as {why}: {cure}")));
        }
        let start_ms = match self.start {
            Start::Latest => Some(now_ms),
            Start::Time(time_ms) if time_ms > now_ms => {
                let message =
                    format!("'{name}' cannot be read from {}: name a time in the past", time_text(time_ms));
                return Err(OperatorError::user(SETUP, message));
            }
            Start::Time(time_ms) if time_ms > summary.horizon_ms(now_ms) => Some(time_ms),
            Start::Time(_) | Start::Earliest => None,
        };
        let wanted = listed.into_iter().filter(|(_, is_open)| *is_open || self.start != Start::Latest);
        let (shards, mut frontier) = (Vec::from_iter(wanted.map(|(shard, _)| shard)), Frontier::default());
        // Every attempt must find the same first records, or stop: a sink may have rows of an earlier one.
        let may_move = self.start == Start::Earliest && !self.skips_lost;
        let lasting_ms = summary.horizon_ms(now_ms) + if may_move { LEAD_MS } else { 0 };
        let oldest_ms = match start_ms {
            Some(start_ms) => start_ms,
            None => oldest_of_all(&stream, &shards, lasting_ms).await?.max(summary.created_ms()),
        };
        let start_ms = start_ms.or((may_move && oldest_ms < lasting_ms).then_some(lasting_ms));
        frontier.enter(&ALL_KEYS, &shards, start_ms.unwrap_or(oldest_ms)).ok_or_else(|| {
            OperatorError::external(UNAVAILABLE, format!("'{name}' lacks shards: wait until it is ACTIVE"))
        })?;
        try_reading(&stream, &shards[shards.len() - 1]).await.map_err(failed)?;
        let origin = Origin {
            stream: name.clone(),
            created_ms: summary.created_ms(),
            retention_hours: summary.retention_period_hours,
            start_ms,
            end_ms: self.is_bounded.then_some(now_ms),
            schema_versions: self.format.schema_versions().await?,
        };
        let split = |(index, description)| Split { index: SplitIndex(index), description, position: None };
        Ok((0..).zip(origin.divide(frontier, parallelism)).map(split).collect())
    }

    /// A revision goes on from its state, so its start may have expired.
    async fn check_input(self: Box<Self>) -> Result<()> {
        Box::new(SourceSettings { skips_lost: true, ..*self }).enumerate(1).await.map(drop)
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        let Some((origin, _)) = descriptions.first().map(load).transpose()? else { return Ok(()) };
        if origin.stream == self.address.name && origin.end_ms.is_some() == self.is_bounded {
            return Ok(());
        }
        let (stream, with) = (origin.stream, if origin.end_ms.is_some() { "with" } else { "without" });
        let message = format!(
            "the state is of the stream '{stream}', {with} an 'end': keep that, or rename the source"
        );
        Err(OperatorError::user("state-incompatible", message))
    }

    fn redivide(&self, splits: &[Split], parallelism: u32) -> Option<Vec<Value>> {
        let (origin, frontier) = join(splits).ok()?;
        Some(origin?.divide(frontier, parallelism))
    }

    async fn input_warnings(self: Box<Self>) -> Vec<String> {
        let Ok((stream, summary)) = look(&self).await else { return Vec::new() };
        Vec::from_iter(expired_start(self.start, &summary, stream.now_ms()))
    }

    async fn resume_at_standby(
        self: Box<Self>,
        splits: &mut [Split],
        _on_mirror: OnMirror,
    ) -> Result<Outlook> {
        let (_, summary) = look(&self).await?;
        match join(splits)?.0.and_then(|origin| replaced(&origin, &summary)) {
            Some(why) => {
                Err(OperatorError::user(LOST, format!("{why}: both sites must read the same stream")))
            }
            None => Ok(Outlook::new(Effect::Exact, "it goes on in the same stream")),
        }
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        let (stream, summary) = look(&self).await?;
        let lasting_ms = summary.horizon_ms(stream.now_ms()) + 6 * HOUR_MS;
        let (start_ms, note) = match self.start {
            Start::Time(time_ms) if time_ms > lasting_ms => (time_ms, None),
            _ => (lasting_ms, Some("It starts at the oldest records that are kept for six more hours.")),
        };
        let start = Value::Text(time_text(start_ms));
        let settings = changed(request.given, &[], [("start", start), ("end", "latest".into())]);
        Ok(RehearsalInput { note, ..request.input(settings, Reading::Repeatable).await? })
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        crate::reader::open(*self, context)
    }
}
