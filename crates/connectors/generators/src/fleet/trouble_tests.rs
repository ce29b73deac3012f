//! Each trouble changes what it says in the stream, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use expect_test::expect;
use weir_core::{Settings, Value};
use weir_testkit::TestSource;

use super::columns::Report;
use super::plan::{DAY_MS, MINUTE_MS};
use super::stream::SplitStream;
use super::tests::{SettingsMap, fields, fleet, rough};
use super::troubles::ROLLOVER_MS;
use super::{FleetSource, report_truth};

const HOUR_MS: i64 = 60 * MINUTE_MS;

fn settings(more: &[(&str, Value)]) -> SettingsMap {
    rough(100, "6 h").into_iter().chain(fields(more)).collect()
}

fn reports(more: &[(&str, Value)]) -> Vec<Report> {
    let mut reports = Vec::new();
    SplitStream::new(fleet(&settings(more)), 0, 1).take(usize::MAX, &mut reports);
    assert!(reports.is_sorted_by_key(|report| report.received_ms));
    reports
}

/// What was measured, whenever and however often it arrived.
fn measurements(reports: &[Report]) -> BTreeSet<(u32, i64, u32)> {
    reports.iter().map(|report| (report.truck, report.event_ms, report.remaining_m)).collect()
}

/// The event times of each upload, in the order of the stream.
fn uploads(reports: &[Report]) -> Vec<Vec<i64>> {
    let together =
        reports.chunk_by(|one, next| one.truck == next.truck && one.received_ms == next.received_ms);
    let long = together.filter(|upload| upload.len() > 2);
    long.map(|upload| upload.iter().map(|report| report.event_ms).collect()).collect()
}

#[test]
fn outages_delay_their_share_of_reports_and_lose_none() {
    let more = [("offline", Value::Float(0.1)), ("offline_duration", "40 min".into())];
    let delayed = reports(&more);
    assert_eq!(measurements(&delayed), measurements(&reports(&[])));
    let longest_ms = delayed.iter().map(|report| report.received_ms - report.event_ms).max().unwrap();
    assert!((40 * MINUTE_MS..60 * MINUTE_MS).contains(&longest_ms), "{longest_ms}");
    let held: usize = uploads(&delayed).iter().map(Vec::len).filter(|length| *length > 20).sum();
    let share = held as f64 / delayed.len() as f64;
    assert!((0.07..0.13).contains(&share), "{share}");
}

#[test]
fn uploads_can_come_backwards_and_twice() {
    let calm = ("malformed", Value::Float(0.0));
    let single = ("duplicates", Value::Float(0.0));
    let forwards = uploads(&reports(&[calm.clone(), single.clone()]));
    assert!(forwards.len() > 50 && forwards.iter().all(|upload| upload.is_sorted()));
    let more = [calm, single, ("newest_first", 1.into()), ("repeated_uploads", 1.into())];
    let mut found = uploads(&reports(&more));
    let backwards = forwards.into_iter().map(|upload| upload.into_iter().rev().collect::<Vec<_>>());
    let mut expected: Vec<_> = backwards.flat_map(|upload| [upload.clone(), upload]).collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn wrong_clocks_shift_all_times_of_their_trucks() {
    let shares = ["fast_clocks", "slow_clocks", "rolled_over_clocks"].map(|name| (name, Value::Float(0.2)));
    let mut errors = BTreeMap::new();
    for (wrong, right) in reports(&shares).iter().zip(reports(&[])) {
        assert_eq!(wrong.received_ms, right.received_ms);
        let error_ms = wrong.event_ms - right.event_ms;
        assert_eq!(*errors.entry(wrong.truck).or_insert(error_ms), error_ms);
    }
    for range in [1..=2 * HOUR_MS, -2 * HOUR_MS..=-1, -ROLLOVER_MS..=-ROLLOVER_MS] {
        let count = errors.values().filter(|error_ms| range.contains(error_ms)).count();
        assert!((10..=30).contains(&count), "{count} in {range:?}");
    }
    assert!(errors.values().any(|error_ms| (1..5 * MINUTE_MS).contains(error_ms)), "{errors:?}");
}

#[test]
fn reports_without_a_fix_are_at_zero() {
    let all = reports(&[("no_fix", Value::Float(0.1))]);
    let zeros = all.iter().filter(|report| report.lat == 0.0 && report.lon == 0.0).count();
    assert!((0.09..0.11).contains(&(zeros as f64 / all.len() as f64)), "{zeros} of {}", all.len());
}

#[test]
fn trucks_send_nothing_at_night_and_go_on_where_they_were() {
    let talkative = ("silent", Value::Float(0.0));
    let whole = ("malformed", Value::Float(0.0));
    let rested = reports(&[
        talkative.clone(),
        whole.clone(),
        ("start", "2024-01-01T22:00:00Z".into()),
        ("duration", "14 h".into()),
        ("night", "8 h".into()),
        ("offline", Value::Float(0.25)),
    ]);
    let quiet = 2 * HOUR_MS + MINUTE_MS..10 * HOUR_MS;
    assert!(!rested.iter().any(|report| quiet.contains(&report.received_ms)));
    let without_night = |time_ms: i64| if time_ms >= 10 * HOUR_MS { time_ms - 8 * HOUR_MS } else { time_ms };
    let joined: Vec<_> =
        rested.iter().map(|report| Report { event_ms: without_night(report.event_ms), ..*report }).collect();
    assert_eq!(measurements(&joined), measurements(&reports(&[talkative, whole])));
    let is_by_day = |report: &Report| (22 * HOUR_MS + report.planned_arrival_ms) % DAY_MS >= 8 * HOUR_MS;
    assert!(rested.iter().all(is_by_day));
}

#[test]
fn mileage_trips_and_stops_do_not_depend_on_how_reports_arrive() {
    let written = |more: &[(&str, Value)]| {
        let folder = tempfile::tempdir().unwrap();
        let settings = rough(20, "6 h").into_iter().chain(fields(more)).collect();
        report_truth::write(&fleet(&settings), folder.path(), &false.into()).unwrap();
        ["mileage.csv", "trips.csv", "stops.csv"]
            .map(|name| std::fs::read_to_string(folder.path().join(name)).unwrap())
    };
    let punctual = written(&[]);
    assert!(punctual.iter().all(|text| text.lines().count() > 10), "{punctual:?}");
    let troubles = ["offline", "newest_first", "repeated_uploads", "rolled_over_clocks"];
    assert_eq!(written(&troubles.map(|name| (name, Value::Float(0.25)))), punctual);
}

#[test]
fn truth_that_would_be_wrong_is_refused() {
    let problems = |more: &[(&str, Value)]| {
        let fields = settings(more);
        let settings = Settings::new("fleet", &fields);
        FleetSource.describe(&settings);
        settings.finish().iter().map(|problem| format!("{problem}\n")).collect::<String>()
    };
    let said = [
        problems(&[("truth_path", "a.csv".into()), ("night", "1 h".into())]),
        problems(&[("truth_path", "a.csv".into()), ("truth_directory", "b".into())]),
        problems(&[("truth_directory", "b".into()), ("duration", "360 d".into())]),
        problems(&[("offline_duration", "1 min".into())]),
    ];
    expect![[r#"
        operator 'fleet', truth_path: does not hold with outages, wrong clocks or nights; use truth_directory
        operator 'fleet', truth_directory: cannot be set together with truth_path; leave one out
        operator 'fleet', truth_directory: takes at most 1000000 reports per truck; shorten the duration
        operator 'fleet', offline_duration: must be from 600 s to 86400 s
    "#]]
    .assert_eq(&said.concat());
}
