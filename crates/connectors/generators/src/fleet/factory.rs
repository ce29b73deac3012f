//! Settings and splits of the source `fleet`. The registry contains the factory.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::rehearsal::{Reading, RehearsalInput, RehearsalRequest, changed};
use weir_connector_api::{OperatorError, ReaderContext, Result, Source, SourceFactory, SourceReader, Split};
use weir_connector_kit::local_path;
use weir_core::settings::nearest;
use weir_core::{Settings, SplitIndex, Value};

use super::columns::{FleetColumn, schema_of};
use super::places::REGIONS;
use super::plan::{DAY_MS, Fleet, FleetSettings, MINUTE_MS, SECOND_MS, SILENCE_NEEDS_MS};
use super::reader::FleetReader;
use super::report_truth::REPORTS_PER_TRUCK_MAX;
use super::troubles::{Nights, Troubles};
use crate::options::FLEET;

const DURATION_MAX_MS: i64 = 366 * 86_400 * SECOND_MS;

impl FleetSettings {
    /// Reads the settings; `None` after recording problems.
    pub(super) fn read(settings: &Settings<'_>) -> Option<FleetSettings> {
        // Reads everything before it returns, so that all problems are reported together.
        let own = FLEET.on(settings);
        let [duplicates, stored_and_forwarded, malformed, silent, delayed] =
            ["duplicates", "stored_and_forwarded", "malformed", "silent", "delayed"]
                .map(|share| own.value(share));
        let (seed, trucks) = (own.value("seed"), own.value("trucks"));
        let regions = read_regions(settings);
        let start_unix_ms = read_start(settings);
        let report_interval_ms = read_millis(settings, "report_interval", (1_000, 60_000));
        let disorder_max_ms = read_millis(settings, "disorder_max", (0, 120_000));
        let interval_ms = report_interval_ms.unwrap_or(SECOND_MS);
        let duration_ms = read_duration(settings, trucks, interval_ms);
        let speedup = read_speedup(settings, trucks, interval_ms);
        let truth_path = own.get::<String>("truth_path").filter(|path| !path.is_empty());
        let truth_directory = own.get::<String>("truth_directory").filter(|path| !path.is_empty());
        for (field, path) in [("truth_path", &truth_path), ("truth_directory", &truth_directory)] {
            let path = path.as_deref().unwrap_or_default();
            local_path::check(settings, field, path, "a path on the file systems of the workers");
        }
        let troubles = read_troubles(settings, start_unix_ms.unwrap_or_default());
        let read = FleetSettings {
            seed,
            trucks: trucks as u32,
            regions: regions?,
            start_unix_ms: start_unix_ms?,
            duration_ms: duration_ms?,
            report_interval_ms: report_interval_ms?,
            disorder_max_ms: disorder_max_ms?,
            duplicates,
            stored_and_forwarded,
            malformed,
            silent,
            delayed,
            troubles: troubles?,
            speedup: speedup?,
            truth_path,
            truth_directory,
        };
        if settings.has("silent") && read.silent > 0.0 && read.duration_ms < SILENCE_NEEDS_MS {
            let reason =
                "needs at least 40 min of event time: a silence begins after 10 min and must become known";
            settings.problem("silent", reason);
        }
        read.check_truth(settings);
        Some(read)
    }

    /// Refuses expected results that would be wrong or cannot be computed.
    fn check_truth(&self, settings: &Settings<'_>) {
        let troubles = &self.troubles;
        let changes_times = troubles.offline + troubles.wrong_clocks() > 0.0 || troubles.nights.length_ms > 0;
        if self.truth_path.is_some() && self.truth_directory.is_some() {
            settings.problem("truth_directory", "cannot be set together with truth_path; leave one out");
        } else if self.truth_path.is_some() && changes_times {
            let reason = "does not hold with outages, wrong clocks or nights; use truth_directory";
            settings.problem("truth_path", reason);
        }
        if self.truth_directory.is_some()
            && self.duration_ms / self.report_interval_ms > REPORTS_PER_TRUCK_MAX
        {
            let reason =
                format!("takes at most {REPORTS_PER_TRUCK_MAX} reports per truck; shorten the duration");
            settings.problem("truth_directory", reason);
        }
    }
}

fn read_millis(settings: &Settings<'_>, field: &str, (min, max): (i64, i64)) -> Option<i64> {
    let millis = FLEET.on(settings).get::<Duration>(field)?.as_millis() as i64;
    if !(min..=max).contains(&millis) {
        settings.problem(field, format!("must be from {} s to {} s", min / SECOND_MS, max / SECOND_MS));
        return None;
    }
    Some(millis)
}

fn read_troubles(settings: &Settings<'_>, start_unix_ms: i64) -> Option<Troubles> {
    let own = FLEET.on(settings);
    let offline_duration_ms = read_millis(settings, "offline_duration", (10 * MINUTE_MS, DAY_MS));
    let clock_error_max_ms = read_millis(settings, "clock_error_max", (SECOND_MS, DURATION_MAX_MS));
    let night_ms = read_millis(settings, "night", (0, DAY_MS * 2 / 3));
    Some(Troubles {
        offline: own.value("offline"),
        newest_first: own.value("newest_first"),
        repeated_uploads: own.value("repeated_uploads"),
        fast_clocks: own.value("fast_clocks"),
        slow_clocks: own.value("slow_clocks"),
        rolled_over_clocks: own.value("rolled_over_clocks"),
        no_fix: own.value("no_fix"),
        offline_duration_ms: offline_duration_ms?,
        clock_error_max_ms: clock_error_max_ms?,
        nights: Nights { length_ms: night_ms?, start_of_stream_ms: start_unix_ms % DAY_MS },
    })
}

/// Reads `regions`: a number of regions or a list of names.
fn read_regions(settings: &Settings<'_>) -> Option<Vec<u8>> {
    let all = REGIONS.len() as u8;
    let names = match settings.get("regions") {
        None => return Some((0..all).collect()),
        Some(Value::Integer(count)) if (1..=i64::from(all)).contains(count) => {
            return Some((0..*count as u8).collect());
        }
        Some(Value::Text(text)) if text.parse().is_ok_and(|count: u8| (1..=all).contains(&count)) => {
            return text.parse().ok().map(|count: u8| (0..count).collect());
        }
        Some(Value::Integer(_)) => {
            settings
                .problem("regions", format!("must be a number from 1 to {all}, or a list of region names"));
            return None;
        }
        Some(_) => settings.required_texts("regions"),
    };
    let mut regions = Vec::new();
    let mut is_right = !names.is_empty();
    for name in &names {
        match REGIONS.iter().position(|(region, _)| region == name) {
            Some(index) if !regions.contains(&(index as u8)) => regions.push(index as u8),
            Some(_) => {
                settings.problem("regions", format!("names '{name}' twice"));
                is_right = false;
            }
            None => {
                let known = REGIONS.map(|(region, _)| region);
                let reason = format!("'{name}' is not a region; known are {}", known.join(", "));
                settings.problem_near("regions", reason, nearest(name, known));
                is_right = false;
            }
        }
    }
    is_right.then_some(regions)
}

fn read_start(settings: &Settings<'_>) -> Option<i64> {
    let text: String = FLEET.on(settings).get("start")?;
    match chrono::DateTime::parse_from_rfc3339(&text) {
        Ok(start) if (0..7_258_118_400_000).contains(&start.timestamp_millis()) => {
            Some(start.timestamp_millis())
        }
        _ => {
            let reason = format!("'{text}' is not a time from 1970 to 2199 like '2024-01-01T00:00:00Z'");
            settings.problem("start", reason);
            None
        }
    }
}

/// Reads `duration`, or computes it from the number of `reports`.
fn read_duration(settings: &Settings<'_>, trucks: i64, interval_ms: i64) -> Option<i64> {
    let duration_ms = match (settings.has("duration"), settings.has("reports")) {
        (true, true) => {
            settings.problem("reports", "cannot be set together with duration; leave one out");
            settings.allow("reports");
            return None;
        }
        (false, false) => FLEET.on(settings).value::<Duration>("duration").as_millis() as i64,
        (true, false) => settings.required_duration("duration").as_millis() as i64,
        (false, true) => {
            let reports: i64 = FLEET.on(settings).get("reports")?;
            (i128::from(reports) * i128::from(interval_ms))
                .div_euclid(i128::from(trucks))
                .min(i128::from(i64::MAX)) as i64
        }
    };
    if duration_ms > DURATION_MAX_MS {
        let field = if settings.has("reports") { "reports" } else { "duration" };
        settings.problem(field, "gives more than 366 days of event time; that is the most");
        return None;
    }
    Some(duration_ms.max(1))
}

/// Reads `speedup`, or computes it from `pace`, in reports per second. The outer `None` means a problem.
fn read_speedup(settings: &Settings<'_>, trucks: i64, interval_ms: i64) -> Option<Option<f64>> {
    let number = |field: &str| FLEET.on(settings).get::<f64>(field).filter(|number| *number > 0.0);
    match (number("pace"), number("speedup")) {
        (Some(_), Some(_)) => {
            settings.problem("speedup", "cannot be set together with pace; leave one out");
            None
        }
        (Some(pace), None) => Some(Some(pace * interval_ms as f64 / 1_000.0 / trucks as f64)),
        (None, speedup) => Some(speedup),
    }
}

/// Creates `fleet` sources.
///
/// All settings are optional: `seed` (1), `trucks` (1000; at most 1000000), `regions` (a number or names; all
/// 8), `duration` of event time (1 h) or an approximate number of `reports`, `start`
/// (`2024-01-01T00:00:00Z`), `report_interval` (10 s; 1 s to 60 s), `disorder_max` (30 s; at most 120 s), the
/// shares of reports `duplicates` (0.01), `stored_and_forwarded` (0.01; at most 0.1) and `malformed` (0.001),
/// the share of trucks `silent` (0.01), the share of shipments `delayed` (0.1), `pace` (reports per second)
/// or `speedup` (event time per wall time), and `truth_path`.
///
/// - Reports of a split come in the order of `received_at`, which is at most `disorder_max` after
///   `event_time`. Reports from a dead zone are stored and arrive together with the first one after it, less
///   than 10 minutes later.
/// - A duplicate is the same report again, with a later `received_at`.
/// - A malformed report is a bad record with the code `bad-record-fleet`.
/// - A silent truck sends nothing for 12 to 60 minutes or never again. The first 16 trucks never fall silent,
///   and none does in a stream shorter than 40 minutes.
/// - If `truth_path` is set, the expected results are written there, see [`super::truth`].
/// - The settings of [`super::troubles`] are off by default, and weaken these statements.
///
/// **Shapes**: one split per subtask. Split i of P contains the trucks i, i + P, ... All columns are not
/// null.
#[derive(Clone, Copy, Debug, Default)]
pub struct FleetSource;

impl SourceFactory for FleetSource {
    fn kind(&self) -> &'static str {
        "fleet"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(FleetSettings::read(settings)?))
    }

    fn places(&self, _settings: &Settings<'_>) -> Option<Places> {
        Some(Places::default())
    }
}

#[async_trait]
impl Source for FleetSettings {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            can_project: true,
            is_replay: true,
            ..SourceProperties::new(schema_of(&FleetColumn::ALL), true)
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        let split = |index: u32| Split {
            index: SplitIndex(index),
            position: None,
            description: Value::from([
                ("first_truck", Value::Integer(i64::from(index))),
                ("truck_stride", Value::Integer(i64::from(parallelism))),
            ]),
        };
        Ok((0..parallelism).map(split).collect())
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        request.input(changed(request.given, &["truth_path", "truth_directory"], []), Reading::Open).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        // A restored split generates the reports of some minutes again, which may take a while.
        let opening =
            tokio::task::spawn_blocking(move || FleetReader::new(Arc::new(Fleet::new(*self)), context));
        let reader = opening
            .await
            .map_err(|error| OperatorError::internal("opening a fleet panicked").because(error))?;
        Ok(Box::new(reader?))
    }
}

/// Decodes the description of a split: its first truck and the distance to the next one.
///
/// **Errors**: internal, when another source wrote it.
pub(super) fn read_split(split: &Split) -> Result<(u32, u32)> {
    let number = |name: &str| match split.description.as_map().and_then(|fields| fields.get(name)) {
        Some(Value::Integer(number)) => u32::try_from(*number).ok(),
        _ => None,
    };
    match (number("first_truck"), number("truck_stride")) {
        (Some(first), Some(stride)) if stride > 0 => Ok((first, stride)),
        _ => Err(OperatorError::internal(format!(
            "split {} is not one of fleet: {}",
            split.index, split.description
        ))),
    }
}
