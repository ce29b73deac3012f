//! Tests of `geofence.rs` and of its check: scripts, cut runs, and real positions against shapely.

use std::sync::Arc;

use arrow_array::{RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use expect_test::expect;
use proptest::prelude::*;
use weir_core::{Batch, EventTime, OutputTag};
use weir_graph::document::read_value;
use weir_graph::geofence::{Geofence, event_schema};
use weir_graph::rules::{rule_sources, verdict_schema};
use weir_graph::state_change::state_changes;
use weir_graph::{JobPlan, OperatorKind, Partitioning};
use weir_testkit::restore_check::restore_native;
use weir_testkit::{Recorded, Runner, context, schema};

use crate::cut_runs::{KeyedCase, rows_of_keys, runs, word};
use crate::updating_runs::support::{TestCatalog, planned};

const POSITIONS: &str = "k STRING, lat DOUBLE, lon DOUBLE, t TIMESTAMP*";
/// `a` spans the longitudes 0 to 2, and `b` 1 to 3.
const TWO: &str = "fences: [{id: a, geometry: 'POLYGON ((0 -1, 2 -1, 2 1, 0 1, 0 -1))'},
                            {id: b, geometry: 'POLYGON ((1 -1, 3 -1, 3 1, 1 1, 1 -1))'}]";

macro_rules! answers {
    ($file:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/geography/", $file))
    };
}

fn settings(text: &str) -> Geofence {
    let fields = read_value(&format!("{{key: [k], {text}}}"), "test").expect("it is YAML");
    match OperatorKind::read_planned("geofence", "op", fields.as_map().expect("it is a map")) {
        Ok(OperatorKind::Geofence(geofence)) => geofence,
        other => panic!("{other:?}"),
    }
}

fn output() -> SchemaRef {
    event_schema(vec![schema(POSITIONS).field(0).clone()]).expect("the key has its own name")
}

fn subtask(text: &str) -> Runner {
    let (context, clock) = context(vec![schema(POSITIONS), verdict_schema()], output());
    Runner::new(super::create(&settings(text), &context).expect("it was planned"), &context, clock)
}

fn check(text: &str) -> Runner {
    let (context, clock) = context(vec![schema("fence STRING")], verdict_schema());
    Runner::new(super::check::create(&settings(text), &context).expect("it was planned"), &context, clock)
}

fn pass_verdicts(check: &mut Runner, subtask: &mut Runner) {
    for verdicts in check.recorder.batches(OutputTag::Main) {
        subtask.batch(1, Batch::new(verdicts, 0));
    }
    check.recorder.take();
}

/// Leads fences through the check to a subtask.
fn offer(check: &mut Runner, fences: &[impl AsRef<str>], subtask: &mut Runner) {
    let texts = Arc::new(StringArray::from_iter_values(fences));
    check
        .batch(0, Batch::new(RecordBatch::try_new(schema("fence STRING"), vec![texts]).expect("it fits"), 0));
    pass_verdicts(check, subtask);
}

/// A fence around the equator between two longitudes.
fn strip(fields: &str, west: i32, east: i32) -> String {
    format!(r#"{{{fields}, "geometry": "POLYGON (({west} -1, {east} -1, {east} 1, {west} 1, {west} -1))"}}"#)
}

/// Everything but rows and watermarks that merely pass.
fn told(subtask: &mut Runner, script: &str) -> String {
    let transcript = subtask.run(script);
    let is_told = |line: &&str| !line.contains("(more)") && !line.contains("(k ");
    transcript.lines().filter(is_told).map(|line| format!("{line}\n")).collect()
}

/// A job with these settings of the operator. Its sources end.
fn plan(settings: &str) -> Result<JobPlan, String> {
    planned(&format!(
        "name: j\nconfig: {{parallelism.default: 2}}\noperators:
        - {{uid: in, kind: rows, columns: 'k STRING, lat DOUBLE, lon INT, event STRING, t TIMESTAMP'}}
        - {{uid: wm, kind: watermark, input: in, column: t}}
        - {{uid: changes, kind: rows, columns: 'fence STRING', parallelism: 1}}
        - {{uid: op, kind: geofence, inputs: [wm, changes], {settings}}}
        - {{uid: out, kind: out, input: op}}"
    ))
}

#[test]
fn fences_are_broadcast_and_a_job_does_not_cut_off_those_that_it_waits_for() {
    for settings in ["key: [k]", "key: [k], wait_for_fences: false"] {
        let plan = plan(settings).expect("it is valid");
        assert_eq!(plan.edges.iter().filter(|edge| edge.partitioning == Partitioning::Broadcast).count(), 1);
        assert_eq!(rule_sources(&plan).len(), 0, "{settings}");
    }
}

#[test]
fn planner_names_wrong_settings_and_a_changed_key() {
    let wrong = [
        "key: [k], dwell: 0 s, margin_m: -1, fences: [{id: a}]",
        "key: [event], lat: k, lon: long, fences: [{id: a, geometry: 'POLYGON ((0 0, 1 0, 1 1))'}]",
    ];
    let mut problems = wrong.map(|settings| plan(settings).expect_err("it is wrong")).concat();
    let changes = |new: &str| {
        let [old, new] = ["key: [k]", new].map(|settings| plan(settings).expect("it is valid"));
        state_changes(&old, &new, &TestCatalog)
            .iter()
            .map(|problem| format!("{problem}\n"))
            .collect::<String>()
    };
    problems += &changes("key: [k, t]");
    assert_eq!(
        changes(&format!("key: [k], dwell: 1 s, margin_m: 5, lon: lat, {}", TWO.replace('\n', ""))),
        ""
    );
    expect![[r#"
        operator 'op', dwell: must be longer than zero; leave it out for no dwell events
        operator 'op', fences[0].geometry: expected a shape as WKT or GeoJSON, or `deleted: true`
        operator 'op', margin_m: expected a number from 0 to 10000, found a whole number: -1
        operator 'op', fences[0].geometry: the fence 'a' is not valid: the outer ring is not closed: repeat its first point (0 0) at its end
        operator 'op', lat: 'k' is STRING, not a number of degrees
        operator 'op', lon: there is no column 'long'; the input has k, lat, lon, event, t; did you mean 'lon'?
        operator 'op', key: the events have a column 'event' too; rename it before this operator
        operator 'op', key: the state was kept with [k], the job has [k, t]; give the operator a new uid
    "#]].assert_eq(&problems);
}

#[test]
fn keys_enter_dwell_and_leave_in_the_order_of_event_time() {
    let script = "rows x 0 5 40 | x 0 1.5 20 | y 0 0 12 | x 0 0.5 10 | x 0 -1 5 | x 0 2.5 30
                  wm 21
                  rows y 0 9 21 | y 95 0 22 | y 0 - 23
                  wm 35
                  rows z 0 0 36
                  wm max";
    expect![[r#"
        > rows x 0 5 40 | x 0 1.5 20 | y 0 0 12 | x 0 0.5 10 | x 0 -1 5 | x 0 2.5 30
        > wm 21
          main x a 1 enter 10 10 0.0 0.5
          main y a 1 enter 12 12 0.0 0.0
          main x b 1 enter 20 20 0.0 1.5
          wm 21
        > rows y 0 9 21 | y 95 0 22 | y 0 - 23
          bad bad-record-position: the latitude 95.0 is not between -90 and 90 <- {"k":"y","lat":95.0,"lon":0.0,"t":"1970-01-01T00:00:22Z"}
          bad bad-record-position: 'lon' is null; filter out rows without a position <- {"k":"y","lat":0.0,"lon":null,"t":"1970-01-01T00:00:23Z"}
          late y 0.0 9.0 21
        > wm 35
          main x a 1 dwell 25 10 0.0 1.5
          main x a 1 leave 30 10 0.0 2.5
          main x b 1 dwell 35 20 0.0 2.5
          main y a 1 dwell 27 12 0.0 0.0
          wm 35
        > rows z 0 0 36
        > wm max
          main z a 1 enter 36 36 0.0 0.0
          main x b 1 leave 40 20 0.0 5.0
          wm max
    "#]].assert_eq(&told(&mut subtask(&format!("dwell: 15 s, {TWO}")), script));
}

#[test]
fn margin_keeps_a_key_that_jitters_at_an_edge_inside() {
    // A thousandth of a degree is 111 m.
    let script =
        "rows x 0 -0.0001 1 | x 0 0 2 | x 0 -0.0008 3 | x 0 0.0001 4 | x 0 -0.001 5 | x 0 -0.0001 6\nwm 9";
    expect![[r#"
        > rows x 0 -0.0001 1 | x 0 0 2 | x 0 -0.0008 3 | x 0 0.0001 4 | x 0 -0.001 5 | x 0 -0.0001 6
        > wm 9
          main x a 1 enter 2 2 0.0 0.0
          main x a 1 leave 5 2 0.0 -0.001
          wm 9
    "#]]
    .assert_eq(&told(&mut subtask(&format!("margin_m: 100, {TWO}")), script));
}

/// The events of a script, without their coordinates.
fn events(subtask: &mut Runner, script: &str) -> Vec<String> {
    let transcript = subtask.run(script);
    let rows =
        transcript.lines().filter_map(|line| line.strip_prefix("  main ")).filter(|row| !row.contains("(k "));
    rows.map(|row| row.split(' ').take(5).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn fences_reach_their_radius_around_points_and_lines() {
    let text = "margin_m: 100, fences: [{id: road, geometry: 'LINESTRING (11 48, 12 48)', radius_m: 200}]";
    let mut subtask = subtask(text);
    let records = [
        r#"{"type": "Feature", "id": "shop", "properties": {"radius_m": 150.0000001},
            "geometry": {"type": "Point", "coordinates": [11.5, 48]}}"#
            .to_owned(),
        r#"{"id": "dot", "geometry": "POINT (11.5 48)"}"#.to_owned(),
        strip(r#""id": "wide", "radius_m": 200"#, 20, 21),
        strip(r#""type": "Feature", "id": "drawn", "properties": {"radius_m": 200}"#, 20, 21),
    ];
    offer(&mut check(text), &records, &mut subtask);
    let refusals: Vec<String> = subtask.recorder.bad_records().into_iter().map(|bad| bad.message).collect();
    assert_eq!(
        refusals,
        ["version 1 of the fence 'dot' is refused: a point or a line has no inside; give it a radius_m"]
    );
    let mut restored = self::subtask(text);
    restored.restore(subtask.snapshot(), EventTime::MIN).expect("it fits");
    // A thousandth of a degree is 111 m.
    let script =
        "rows x 48.002 11.2 1 | x 48.0015 11.5 2 | x 48.001 11.5 3 | x 48.0025 11.5 4 | x 1.001 20 5\nwm 9";
    assert_eq!(
        events(&mut restored, script),
        ["x road 1 enter 2", "x shop 1 enter 3", "x shop 1 leave 4", "x road 1 leave 5", "x wide 1 enter 5"]
    );
}

#[test]
fn zero_is_no_position_unless_a_fence_lies_near_it() {
    let run = |west: i32| {
        let geofence = settings(&format!("dwell: 3 s, fences: [{}]", strip(r#""id": "a""#, west, 9)));
        let (context, clock) = context(vec![schema(POSITIONS)], output());
        let mut subtask =
            Runner::new(super::create(&geofence, &context).expect("it was planned"), &context, clock);
        let events = events(&mut subtask, "rows x 0 8 1 | x 0 0 2 | y -0.0 0 2 | x 0 8 3\nwm 4");
        (events.join(", "), context.gauges.all().iter().map(|(_, count)| *count as u64).sum::<u64>())
    };
    assert_eq!(run(5), ("x a 1 enter 1, x a 1 dwell 4".to_owned(), 2));
    assert_eq!(run(4), ("x a 1 enter 1, x a 1 leave 2, x a 1 enter 3".to_owned(), 0));
}

#[test]
fn large_fence_in_the_gulf_of_guinea_does_not_make_zero_a_position() {
    for region in [
        "geometry: 'POINT (-0.2 5.6)', radius_m: 150000",
        "geometry: 'POLYGON ((-18 4, 15 4, 15 20, -18 20, -18 4))'",
        "geometry: 'POLYGON ((-20 -35, 52 -35, 52 38, -20 38, -20 -35))'",
    ] {
        let depot = "{id: accra, geometry: 'POINT (-0.2 5.6)', radius_m: 200}";
        let mut subtask = subtask(&format!("fences: [{depot}, {{id: region, {region}}}]"));
        // `x` is at the depot, and `y` on the road.
        let script = "rows x 5.6 -0.2 1 | y 6 -0.2 2 | x 0 0 3 | y 0 0 4\nwm 9";
        let expected = ["x accra 1 enter 1", "x region 1 enter 1", "y region 1 enter 2"];
        assert_eq!(events(&mut subtask, script), expected, "{region}");
    }
}

#[test]
fn key_leaves_only_after_its_time_outside() {
    let run = |rows: &str| {
        let mut subtask = subtask(&format!("leave_after: 10 s, dwell: 20 s, {TWO}"));
        events(&mut subtask, &format!("rows x 0 0.5 0 | {rows}\nwm 99"))[1..].join(", ")
    };
    assert_eq!(run("x 0 9 1 | x 0 9 5"), "x a 1 leave 11");
    assert_eq!(run("x 0 9 1 | x 0 0.5 11"), "x a 1 dwell 20");
    assert_eq!(run("x 0 9 1 | x 0 0.5 5 | x 0 9 6"), "x a 1 leave 16");
    assert_eq!(run("x 0 9 1 | x 0 0.5 12"), "x a 1 leave 11, x a 1 enter 12, x a 1 dwell 32");
    assert_eq!(run("x 0 9 19"), "x a 1 leave 29", "a key that has gone does not dwell");
    assert_eq!(run("x 0 9 19 | x 0 0.5 25"), "x a 1 dwell 25");
}

#[test]
fn leave_after_can_be_added_and_removed_while_keys_are_on_disk() {
    let [mut first, mut last] = [(); 2].map(|()| subtask(TWO));
    let [mut second, mut third] = [(); 2].map(|()| subtask(&format!("leave_after: 10 s, {TWO}")));
    let count = |subtask: &mut Runner, script: &str| {
        let count = subtask.run(script).matches(" leave ").count();
        subtask.operator().spill().expect("the store is there");
        count
    };
    count(&mut first, &format!("{}\nwm 1", rows_of_keys(0..600, "k# 0 0.5 1")));
    second.restore(first.snapshot(), EventTime(1_000_000)).expect("it fits");
    let outside = [rows_of_keys(0..400, "k# 0 9 2"), rows_of_keys(400..600, "k# 0 9 5")].join("\n");
    assert_eq!(count(&mut second, &format!("{outside}\nwm 11")), 0);
    assert!(restore_native(&mut second, &mut third, EventTime(11_000_000)));
    assert_eq!(count(&mut third, "wm 12"), 400);
    last.restore(third.snapshot(), EventTime(12_000_000)).expect("it fits");
    assert_eq!(count(&mut last, &format!("{}\nwm 20", rows_of_keys(0..600, "k# 0 9 20"))), 200);
}

#[test]
fn order_of_arrival_does_not_decide_between_positions_of_one_time() {
    let events = |rows: [&str; 2]| {
        let mut subtask = subtask(TWO);
        rows.iter().for_each(|row| _ = subtask.run(&format!("rows {row}")));
        told(&mut subtask, "wm 1")
    };
    assert_eq!(events(["x 0 0.5 1", "x 0 2.5 1"]), events(["x 0 2.5 1", "x 0 0.5 1"]));
}

#[test]
fn occupied_fence_that_changes_or_is_deleted_counts_at_the_next_position() {
    let text = format!("dwell: 15 s, {TWO}");
    let (mut check, mut subtask) = (check(&text), subtask(&text));
    subtask.run("rows x 0 0.5 1 | y 0 1.5 1\nwm 1");
    subtask.snapshot();
    let later = strip(r#""id": "c", "valid_from": "1970-01-01T00:00:20Z""#, 0, 1);
    let changes = [
        strip(r#""id": "a", "version": 2"#, 1, 2),
        r#"{"id": "b", "version": 2, "deleted": true}"#.into(),
        later,
    ];
    offer(&mut check, &changes, &mut subtask);
    assert!(!subtask.run("rows x 0 0.5 2\nwm 2").contains("main"), "changes wait for the barrier");
    let mut restored = self::subtask(&text);
    restored.restore(subtask.snapshot(), EventTime(2_000_000)).expect("it fits");
    let script = "rows x 0 0.5 3 | x 0 0.5 19 | x 0 0.5 20 | y 0 1.5 21\nwm 21";
    let events = told(&mut subtask, script);
    expect![[r#"
        > rows x 0 0.5 3 | x 0 0.5 19 | x 0 0.5 20 | y 0 1.5 21
        > wm 21
          main x a 2 leave 3 1 0.0 0.5
          main x c 1 enter 20 20 0.0 0.5
          main y a 2 dwell 16 1 0.0 1.5
          main y b - leave 21 1 0.0 1.5
          wm 21
    "#]]
    .assert_eq(&events);
    assert_eq!(told(&mut restored, script), events);
}

#[test]
fn invalid_fences_are_refused_and_the_old_version_stays() {
    let (mut check, mut subtask) = (check(TWO), subtask(TWO));
    let records = [
        "{".to_owned(),
        r#"{"type": "FeatureCollection", "features": []}"#.to_owned(),
        r#"{"id": "c", "polygon": "POLYGON EMPTY"}"#.to_owned(),
        r#"{"type": "Feature", "properties": {"version": 0}, "geometry": {}}"#.to_owned(),
        strip(r#""id": "a""#, 5, 6),
        strip(r#""id": "a", "version": 2"#, 5, 5),
        format!(r#"{{"id": "c", "geometry": "{}"}}"#, " ".repeat(4096)),
        strip(r#""id": "a""#, 0, 2),
    ];
    offer(&mut check, &records, &mut subtask);
    let letters =
        subtask.recorder.bad_records().into_iter().map(|bad| format!("{}: {}\n", bad.code, bad.message));
    expect![[r#"
        bad-record-fence-refused: a record is no fence: EOF while parsing an object at line 1 column 1; a record is one fence; `jq -c '.features[]'` splits a FeatureCollection
        bad-record-fence-refused: a record is no fence: a record is one fence; `jq -c '.features[]'` splits a FeatureCollection
        bad-record-fence-refused: a record is no fence: geometry: expected a shape as WKT or GeoJSON, or `deleted: true`; polygon: unknown field; known here: deleted, geometry, id, radius_m, type, valid_from, version
        bad-record-fence-refused: a record is no fence: id: is missing: expected text; version: expected a whole number from 1 to 4398046511104, found a whole number: 0
        bad-record-fence-refused: version 1 of the fence 'a' is refused: there is another version 1 of the fence 'a' already; give this one a greater version
        bad-record-fence-refused: version 2 of the fence 'a' is refused: the outer ring has fewer than three corners
        bad-record-fence-refused: version 1 of the fence 'c' is refused: all polygons would have more than 4096 bytes; delete or simplify some
    "#]].assert_eq(&letters.collect::<String>());
    assert!(subtask.run("rows x 0 0.5 1\nwm 1").contains("x a 1 enter"));
}

#[test]
fn positions_wait_for_the_end_of_the_fences_also_across_a_restore() {
    let text = "wait_for_fences: true, dwell: 5 s";
    let (mut check, mut first, mut second) = (check(text), subtask(text), subtask(text));
    offer(&mut check, &[strip(r#""id": "a""#, 0, 2)], &mut first);
    assert_eq!(first.run("rows x 0 1 1\nwm 9\nwm max").lines().count(), 3, "nothing leaves");
    // A task is never restored at the end of its input: it hears the last watermarks again.
    second.restore(first.snapshot(), EventTime::MIN).expect("it fits");
    second.run("wm 9\nwm max");
    offer(&mut check, &[strip(r#""id": "b""#, 1, 3)], &mut second);
    check.watermark(EventTime::MAX);
    pass_verdicts(&mut check, &mut second);
    assert_eq!(second.recorder.last_watermark(), Some(EventTime::MAX));
    expect![[r#"
        x a 1 enter 1 1 0.0 1.0
        x b 1 enter 1 1 0.0 1.0
        x a 1 dwell 6 1 0.0 1.0
        x b 1 dwell 6 1 0.0 1.0"#]]
    .assert_eq(&second.recorder.rows(OutputTag::Main).join("\n"));
    let mut third = subtask(text);
    third.restore(second.snapshot(), EventTime::MIN).expect("it fits");
    assert!(third.run("rows y 0 1 20\nwm 20").contains("y b 1 enter"), "the end is remembered");
}

#[test]
fn idleness_follows_the_events_of_positions_that_waited_for_the_fences() {
    let text = format!("wait_for_fences: true, {TWO}");
    let (mut check, mut subtask) = (check(&text), subtask(&text));
    assert_eq!(subtask.run("rows x 0 0.5 1\nwm 9\nidle").lines().count(), 3, "nothing leaves");
    check.watermark(EventTime::MAX);
    pass_verdicts(&mut check, &mut subtask);
    assert_eq!(subtask.recorder.rows(OutputTag::Main), ["x a 1 enter 1 1 0.0 0.5"]);
    assert!(matches!(subtask.recorder.take().last(), Some(Recorded::Idle(true))));
}

#[test]
fn feature_may_have_members_of_its_own() {
    let (mut check, mut subtask) = (check(""), subtask(""));
    let feature = strip(r#""type": "Feature", "id": 7, "geometry_name": "the_geom""#, 0, 2);
    offer(&mut check, &[feature], &mut subtask);
    assert!(subtask.run("rows x 0 0.5 1\nwm 1").contains("x 7 1 enter"));
}

#[test]
fn dwelling_on_disk_takes_no_memory_and_is_reported_once_through_restores() {
    let [mut first, mut second, mut third] = [(); 3].map(|()| subtask(&format!("dwell: 10 s, {TWO}")));
    first.run(&format!("{} | last 0 0.5 5\nwm 5", rows_of_keys(0..800, "k# 0 0.5 1")));
    let full = first.operator().state_bytes();
    first.operator().spill().expect("the store is there");
    assert!(first.operator().state_bytes() < full / 10);
    assert!(restore_native(&mut first, &mut second, EventTime(5_000_000)));
    assert_eq!(second.run("rows k0 0 9 6\nwm 11").matches(" dwell ").count(), 799);
    assert!(second.operator().state_bytes() < full / 5, "one watermark has loaded all keys");
    assert!(restore_native(&mut second, &mut third, EventTime(11_000_000)));
    assert_eq!(third.run("wm 30").matches(" dwell ").count(), 1);
}

#[test]
fn keys_on_disk_dwell_and_leave_for_good() {
    let mut subtask = subtask(&format!("dwell: 10 s, {TWO}"));
    let mut count = |lon: f64, time: i32, watermark: i32, event: &str| {
        let rows: Vec<String> = (0..300).map(|key| format!("key-{key} 0 {lon} {time}")).collect();
        let transcript = subtask.run(&format!("rows {}\nwm {watermark}", rows.join(" | ")));
        let before = subtask.operator().state_bytes();
        subtask.operator().spill().expect("the store is there");
        (transcript.matches(event).count(), subtask.operator().state_bytes() < before)
    };
    assert_eq!(count(0.5, 1, 1, " enter "), (300, true));
    assert_eq!(count(9.0, 20, 11, " dwell ").0, 300);
    assert_eq!(count(9.0, 21, 21, " leave ").0, 300);
    assert_eq!(count(9.0, 22, 22, "  main ").0, 0);
    assert_eq!(count(0.5, 23, 23, " enter ").0, 300);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn cut_runs_give_the_same_events(run in runs(1, |_, (key, lon, time)| {
        format!("{} 0 {} {time}us", word("k", key), word("", lon))
    }), leave_after in prop::sample::select(vec![0, 4])) {
        let geofence = settings(&format!("dwell: 7 us, leave_after: {leave_after} us, {TWO}"));
        let make = |context: &_| super::create(&geofence, context);
        KeyedCase { inputs: vec![schema(POSITIONS)], output: output(), keys: vec![vec![0]], make: &make }
            .check_at(&run);
    }
}

#[test]
fn real_positions_give_the_events_that_follow_from_shapely() {
    let text = "margin_m: 3000, dwell: 125 s";
    let mut subtask = subtask(text);
    offer(&mut check(text), &Vec::from_iter(answers!("fences.jsonl").lines()), &mut subtask);
    let fields = |text: &'static str| text.lines().skip(1).map(|line| line.split(',').collect::<Vec<_>>());
    let seconds = |ms: &'static str| ms.strip_suffix("000").expect("reports come at whole seconds");
    let row = |of: Vec<&'static str>| format!("v{} {} {} {}", of[0], of[2], of[3], seconds(of[1]));
    let mut rows: Vec<String> = fields(answers!("points.csv")).map(row).collect();
    rows.reverse();
    subtask.run(&format!("rows {}", rows.join(" | ")));
    subtask.watermark(EventTime(2_000_000_000_000_000));
    let event = |row: &String| {
        let words: Vec<&str> = row.split(' ').collect();
        [0, 1, 3, 4, 5].map(|column| words[column]).join(" ")
    };
    let mut found: Vec<String> = subtask.recorder.rows(OutputTag::Main).iter().map(event).collect();
    let answer = |of: Vec<&'static str>| {
        format!("v{} {} {} {} {}", of[0], of[1], of[2], seconds(of[3]), seconds(of[4]))
    };
    let mut expected: Vec<String> = fields(answers!("events.csv")).map(answer).collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}
