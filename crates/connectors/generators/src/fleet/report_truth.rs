//! The expected results of `truth_directory`: five CSV files, computed by plain loops over the reports of one
//! truck after the other. Unlike those of [`super::truth`], they hold with every trouble.
//! `docs/connectors/generators.md` defines them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use chrono::DateTime;

use super::columns::{Report, shipment_id, truck_id};
use super::places::EARTH_RADIUS_M;
use super::plan::{Fleet, LATE_AFTER_MS, MINUTE_MS, SECOND_MS, SILENT_AFTER_MS};
use super::stream::SplitStream;
use super::troubles::ROLLOVER_MS;
use super::truck::TruckStatus;
use super::truth::write_file;

/// All reports of one truck are in memory at once.
pub(super) const REPORTS_PER_TRUCK_MAX: i64 = 1_000_000;

const HOUR_MS: i64 = 60 * MINUTE_MS;
/// A trip or a stop ends with a longer gap between its reports, and a stop lasts at least this long.
const PAUSE_MS: i64 = 5 * MINUTE_MS;
const MOVING_TENTHS_KMH: u16 = 50;

/// The valid reports of one truck, in the order of their arrival. **Units**: milliseconds since 1970; a
/// rollover is taken out of the event times.
type Reports = [Report];

/// Gives the lines of one truck.
type LinesOfTruck = fn(&Reports) -> Vec<String>;

/// Writes the files. Each gets its name only when it is complete, and none is left when `stop` is set.
///
/// **Errors**: those of the file system.
pub(super) fn write(fleet: &Arc<Fleet>, directory: &Path, stop: &AtomicBool) -> io::Result<()> {
    weir_connector_api::job_files::check_path(&directory.to_string_lossy()).map_err(io::Error::other)?;
    weir_durable::create_directory(directory)?;
    let trucks = || {
        let numbers = (0..fleet.settings.trucks).take_while(|_| !stop.load(Relaxed));
        numbers.map(|number| reports_of(fleet, number))
    };
    // SQL writes no header, and these files are to be compared with its results.
    let files: [(&str, &str, LinesOfTruck); 4] = [
        ("alerts.csv", "shipment_id,truck_id,known_at,estimated_delay_s\n", alerts),
        ("mileage.csv", "", mileage),
        ("trips.csv", "", trips),
        ("stops.csv", "", stops),
    ];
    for (name, header, lines_of) in files {
        write_file(&directory.join(name), stop, |out| {
            out.write_all(header.as_bytes())?;
            trucks().flat_map(|reports| lines_of(&reports)).try_for_each(|line| writeln!(out, "{line}"))
        })?;
    }
    write_file(&directory.join("silent.csv"), stop, |out| write_silences(trucks(), out))
}

fn reports_of(fleet: &Arc<Fleet>, truck: u32) -> Vec<Report> {
    let mut reports = Vec::new();
    SplitStream::new(Arc::clone(fleet), truck, u32::MAX).take(usize::MAX, &mut reports);
    reports.retain(|report| !report.is_broken());
    let has_rolled_over = fleet.settings.troubles.clock_error_ms(fleet.truck_seed(truck)) == -ROLLOVER_MS;
    for report in &mut reports {
        report.received_ms += fleet.settings.start_unix_ms;
        report.planned_arrival_ms += fleet.settings.start_unix_ms;
        report.event_ms += fleet.settings.start_unix_ms + if has_rolled_over { ROLLOVER_MS } else { 0 };
    }
    reports
}

/// The first report to arrive that says that its shipment will be late; of one upload, the least delay.
fn alerts(reports: &Reports) -> Vec<String> {
    let mut first = BTreeMap::new();
    for report in reports.iter().filter(|report| report.status != TruckStatus::Delivered) {
        let driving_ms = i64::from(report.remaining_m) * 36 / (i64::from(report.cruise_kmh) * 10) * SECOND_MS;
        let delay_ms = report.event_ms.min(report.received_ms) + driving_ms - report.planned_arrival_ms;
        if delay_ms > LATE_AFTER_MS {
            let alert = (report.received_ms, delay_ms);
            let known = first.entry((report.truck, report.leg)).or_insert(alert);
            *known = alert.min(*known);
        }
    }
    let line = |((truck, leg), (known_at_ms, delay_ms)): ((u32, u32), (i64, i64))| {
        format!("{},{},{known_at_ms},{}", shipment_id(truck, leg), truck_id(truck), delay_ms / SECOND_MS)
    };
    first.into_iter().map(line).collect()
}

fn write_silences(trucks: impl Iterator<Item = Vec<Report>>, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "truck_id,last_heard")?;
    let mut write = |last: &Report| writeln!(out, "{},{}", truck_id(last.truck), last.received_ms);
    let mut last_reports = Vec::new();
    for reports in trucks {
        let gaps =
            reports.windows(2).filter(|pair| pair[1].received_ms - pair[0].received_ms > SILENT_AFTER_MS);
        gaps.map(|pair| &pair[0]).try_for_each(&mut write)?;
        last_reports.extend(reports.last().copied());
    }
    // A silence without an end shows only in the reports of other trucks.
    let end_ms = last_reports.iter().map(|last| last.received_ms).max().unwrap_or_default();
    last_reports.iter().filter(|last| end_ms - last.received_ms > SILENT_AFTER_MS).try_for_each(write)
}

/// A report with a position.
struct Fix {
    truck: u32,
    time_ms: i64,
    is_moving: bool,
    /// The distance from the fix before it.
    metres: i64,
}

/// The fixes of a truck in the order of their times.
fn fixes(reports: &Reports) -> Vec<Fix> {
    let placed = reports.iter().filter(|report| report.lat != 0.0 || report.lon != 0.0);
    let by_time: BTreeMap<i64, &Report> = placed.map(|report| (report.event_ms, report)).collect();
    let mut before = None;
    let mut fixes = Vec::new();
    for report in by_time.into_values() {
        let metres = before.replace(report).map_or(0, |before| metres_between(before, report));
        let is_moving = report.speed_tenths >= MOVING_TENTHS_KMH;
        fixes.push(Fix { truck: report.truck, time_ms: report.event_ms, is_moving, metres });
    }
    fixes
}

fn metres_between(from: &Report, to: &Report) -> i64 {
    let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
    let narrowing = from.lat.to_radians().cos() * to.lat.to_radians().cos();
    let half_chord = (haversine(to.lat - from.lat) + narrowing * haversine(to.lon - from.lon)).sqrt();
    (2.0 * EARTH_RADIUS_M * half_chord.asin()).round() as i64
}

/// A time as SQL writes a `TIMESTAMP_LTZ(3)` to CSV.
fn time_text(unix_ms: i64) -> String {
    DateTime::from_timestamp_millis(unix_ms).unwrap_or_default().format("%F %T%.3fZ").to_string()
}

fn total_metres(fixes: &[Fix]) -> i64 {
    fixes.iter().map(|fix| fix.metres).sum()
}

fn mileage(reports: &Reports) -> Vec<String> {
    let hour_start = |fix: &Fix| fix.time_ms - fix.time_ms.rem_euclid(HOUR_MS);
    let line = |hour: &[Fix]| {
        format!("{},{},{}", truck_id(hour[0].truck), time_text(hour_start(&hour[0])), total_metres(hour))
    };
    fixes(reports).chunk_by(|one, next| hour_start(one) == hour_start(next)).map(line).collect()
}

fn has_no_pause(one: &Fix, next: &Fix) -> bool {
    next.time_ms - one.time_ms <= PAUSE_MS
}

/// The truck, and the times of the first and the last of some fixes.
fn span_text(run: &[Fix]) -> String {
    format!(
        "{},{},{}",
        truck_id(run[0].truck),
        time_text(run[0].time_ms),
        time_text(run[run.len() - 1].time_ms)
    )
}

fn trips(reports: &Reports) -> Vec<String> {
    let mut moving = fixes(reports);
    moving.retain(|fix| fix.is_moving);
    moving.chunk_by(has_no_pause).map(|trip| format!("{},{}", span_text(trip), total_metres(trip))).collect()
}

fn stops(reports: &Reports) -> Vec<String> {
    let mut standing = fixes(reports);
    standing.retain(|fix| !fix.is_moving);
    let is_long = |stop: &&[Fix]| stop[stop.len() - 1].time_ms - stop[0].time_ms >= PAUSE_MS;
    standing.chunk_by(has_no_pause).filter(is_long).map(span_text).collect()
}
