//! Settings and splits of the source `nexmark`. The registry contains the factory.

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::replay::Replay;
use weir_connector_api::{OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::{Settings, SplitIndex, Value};

use super::reader::NexmarkReader;
use super::rules::BLOCK_EVENTS;
use super::tables::NexmarkTable;
use crate::rebuild::GeneratorReplay;

/// Longest event time of a stream: a hundred years.
const SPAN_SECONDS_MAX: u64 = 36_525 * 86_400;

/// The settings of the stream.
#[derive(Clone, Debug)]
pub(super) struct NexmarkSettings {
    pub(super) table: NexmarkTable,
    /// Blocks of 50 events.
    pub(super) blocks: u64,
    /// Events per second of event time.
    pub(super) rate: u64,
    /// Events per second of wall time; not paced when absent.
    pub(super) pace: Option<f64>,
    /// When the stream began, on the wall clock. If absent, a paced stream begins when its reader opens.
    /// **Units**: microseconds since 1970-01-01 UTC.
    pub(super) live_since_us: Option<i64>,
    pub(super) round: Option<ServedSplits>,
}

impl NexmarkSettings {
    /// Reads the settings; `None` after recording problems.
    pub(super) fn read(settings: &Settings<'_>) -> Option<NexmarkSettings> {
        let own = crate::options::NEXMARK.on(settings);
        let table = own.get("table").and_then(NexmarkTable::from_name);
        let (events, rate) = (own.get::<u64>("events"), own.value::<u64>("rate"));
        let pace = own.get::<f64>("pace").filter(|pace| *pace > 0.0);
        let live_since_ms = own.get::<i64>("live_since_ms").filter(|since| *since > 0);
        if live_since_ms.is_some() && pace.is_none() {
            settings
                .problem("live_since_ms", "is only for a stream with a pace: give pace too, or leave it out");
        }
        let round = ServedSplits::read(settings);
        let events = events?;
        if !events.is_multiple_of(BLOCK_EVENTS) {
            let lower = events - events % BLOCK_EVENTS;
            let cure = format!("take {lower} or {}", lower + BLOCK_EVENTS);
            settings.problem(
                "events",
                format!("must be a multiple of 50, as the stream comes in blocks of 50: {cure}"),
            );
            return None;
        }
        if events / rate > SPAN_SECONDS_MAX {
            settings.problem(
                "rate",
                "spreads the events over more than 100 years of event time; take a higher rate",
            );
            return None;
        }
        let live_since_us = live_since_ms.map(|since| since * 1000);
        let (blocks, pace) = (events / BLOCK_EVENTS, pace.filter(|_| round.is_none()));
        Some(NexmarkSettings { table: table?, blocks, rate, pace, live_since_us, round })
    }
}

/// Creates `nexmark` sources.
///
/// Settings: `table` (`person`, `auction` or `bid`), `events` (of all tables together, a multiple of 50),
/// `rate` (events per second of event time, default 100000), `pace` (events of all tables per second of wall
/// time; 0 or absent: as fast as possible), `live_since_ms` (when a paced stream began; 0 or absent: when its
/// reader opens).
///
/// **Shapes**: one split per subtask. Split i of P contains the blocks of 50 events i, i + P, ... All columns
/// are not null.
#[derive(Clone, Copy, Debug, Default)]
pub struct NexmarkSource;

impl SourceFactory for NexmarkSource {
    fn kind(&self) -> &'static str {
        "nexmark"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(NexmarkSettings::read(settings)?))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(&GeneratorReplay { rows_before, is_bounded: |_| true })
    }
}

#[async_trait]
impl Source for NexmarkSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            can_project: true,
            is_replay: true,
            ..SourceProperties::new(self.table.schema(), true)
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        let split = |index: u32| Split {
            index: SplitIndex(index),
            position: None,
            description: Value::from([
                ("first_block", Value::Integer(i64::from(index))),
                ("block_stride", Value::Integer(i64::from(parallelism))),
            ]),
        };
        Ok(self
            .round
            .as_ref()
            .and_then(ServedSplits::unread)
            .unwrap_or_else(|| (0..parallelism).map(split).collect()))
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(NexmarkReader::new(*self, context)?))
    }
}

/// How many rows of a split come before its position.
pub(super) fn rows_before(split: &Split) -> u64 {
    read_position(split).unwrap_or_default()
}

/// Decodes the position of a split: how many of its rows were emitted; 0 at its beginning.
///
/// **Errors**: internal, when another source wrote it.
pub(super) fn read_position(split: &Split) -> Result<u64> {
    match &split.position {
        None => Ok(0),
        Some(Value::Integer(rows)) if *rows >= 0 => Ok(*rows as u64),
        Some(other) => Err(OperatorError::internal(format!(
            "split {} has a position not of nexmark: {other}",
            split.index
        ))),
    }
}

/// Decodes the description of a split: its first block and the distance to the next one.
///
/// **Errors**: internal, when another source wrote it.
pub(super) fn read_split(split: &Split) -> Result<(u64, u64)> {
    let number = |name: &str| match split.description.as_map().and_then(|fields| fields.get(name)) {
        Some(Value::Integer(number)) if *number >= 0 => Some(*number as u64),
        _ => None,
    };
    match (number("first_block"), number("block_stride")) {
        (Some(first), Some(stride)) if stride > 0 => Ok((first, stride)),
        _ => Err(OperatorError::internal(format!(
            "split {} is not one of nexmark: {}",
            split.index, split.description
        ))),
    }
}

#[cfg(test)]
mod tests {
    use weir_testkit::TestSource;

    use super::*;

    fn problems(fields: &[(&str, Value)]) -> String {
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let settings = Settings::new("bids", &fields);
        NexmarkSource.describe(&settings);
        settings.finish().iter().map(|problem| format!("{problem}\n")).collect()
    }

    #[test]
    fn wrong_settings_are_reported_at_once_with_the_cure() {
        expect_test::expect![[r#"
            operator 'bids', table: 'bids' is not one of person, auction, bid; did you mean 'bid'?
            operator 'bids', events: must be a multiple of 50, as the stream comes in blocks of 50: take 100 or 150
            operator 'bids', speed: unknown field; known here: events, live_since_ms, pace, rate, table
        "#]]
        .assert_eq(&problems(&[("table", "bids".into()), ("events", 120.into()), ("speed", 1.into())]));
        expect_test::expect![[r#"
            operator 'bids', table: is missing: expected one of person, auction, bid
            operator 'bids', events: is missing: expected a whole number from 0 to 1000000000000
        "#]]
        .assert_eq(&problems(&[]));
        assert_eq!(problems(&[("table", "bid".into()), ("events", 100.into()), ("pace", 0.into())]), "");
    }
}
