//! The table of a live sink: changes, bounds, positions and checkpoints.

use arrow_array::Int8Array;
use weir_testkit::{read_rows, schema};

use super::*;

const COLUMNS: &str = "truck STRING, lat DOUBLE, lon DOUBLE, status STRING";

fn table(key: &[usize], position: Option<[usize; 2]>, rows_max: usize) -> LiveTable {
    let settings =
        LiveSettings { key: key.to_vec(), position, status: Some(3), rows_max, ..Default::default() };
    LiveTable::new(settings, &schema(COLUMNS), 1 << 20).expect("its types are known")
}

fn write(table: &mut LiveTable, at: i64, changes: &[(ChangeKind, &str)]) {
    let lines: Vec<&str> = changes.iter().map(|(_, row)| *row).collect();
    let rows = read_rows(&schema(COLUMNS), &lines.join("\n"));
    let mut fields: Vec<_> = rows.schema().fields().iter().map(|field| field.as_ref().clone()).collect();
    fields.push(weir_core::batch::change_field());
    let kinds: ArrayRef = Arc::new(Int8Array::from_iter_values(changes.iter().map(|(kind, _)| *kind as i8)));
    let rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), [rows.columns(), &[kinds]].concat());
    table.write(&Batch::new(rows.expect("they fit"), 0), at).expect("is written");
}

fn insert(table: &mut LiveTable, at: i64, row: &str) {
    write(table, at, &[(ChangeKind::Insert, row)]);
}

fn found(table: &LiveTable, request: v1::GetLiveRowsRequest) -> Vec<String> {
    let rows = table.find(&v1::GetLiveRowsRequest { limit: 100, ..request }, 1 << 20).expect("is read").rows;
    rows.iter().map(|row| format!("{} {}", row.values[0].text, row.values[3].text)).collect()
}

fn all(table: &LiveTable) -> Vec<String> {
    found(table, v1::GetLiveRowsRequest::default())
}

#[test]
fn key_has_its_last_row_until_that_is_retracted() {
    use ChangeKind::{Delete, UpdateAfter, UpdateBefore};
    let mut table = table(&[0], None, 10);
    insert(&mut table, 1, "a 0 0 new");
    insert(&mut table, 2, "b 0 0 new");
    write(&mut table, 3, &[(UpdateBefore, "a 0 0 new"), (UpdateAfter, "a 0 0 late")]);
    write(&mut table, 4, &[(UpdateAfter, "b 0 0 late"), (UpdateBefore, "b 0 0 new")]);
    assert_eq!(all(&table), ["b late", "a late"]);
    write(&mut table, 5, &[(Delete, "a - - -"), (UpdateBefore, "b 0 0 late"), (Delete, "b - - -")]);
    assert_eq!((all(&table).len(), table.bytes(), table.free.len()), (0, 0, 2));
}

#[test]
fn deletion_of_one_row_leaves_another_with_its_key() {
    let mut table = table(&[0], None, 10);
    table.settings.has_other_key = true;
    ["a 0 0 new", "a 0 0 late"].iter().for_each(|row| insert(&mut table, 1, row));
    write(&mut table, 2, &[(ChangeKind::Delete, "a 0 0 new")]);
    assert_eq!(all(&table), ["a late"]);
}

#[test]
fn search_between_blanks_finds_a_whole_key() {
    let mut table = table(&[0], None, 10);
    ["7 0 0 x", "17 0 0 x", "70 0 0 x"].iter().for_each(|row| insert(&mut table, 1, row));
    assert_eq!(found(&table, v1::GetLiveRowsRequest { search: " 7 ".into(), ..Default::default() }), ["7 x"]);
}

#[test]
fn rows_without_a_key_are_counted() {
    let mut table = table(&[], None, 10);
    (0..3).for_each(|at| insert(&mut table, at, "a 0 0 late"));
    write(&mut table, 3, &[(ChangeKind::Delete, "a 0 0 late"), (ChangeKind::Delete, "a 0 0 other")]);
    assert_eq!(all(&table), ["a late", "a late"]);
}

#[test]
fn rows_that_were_written_longest_ago_are_evicted() {
    let mut table = table(&[0], None, 2);
    ["a", "b", "a", "c"]
        .iter()
        .zip(0..)
        .for_each(|(key, at)| insert(&mut table, at, &format!("{key} 0 0 x")));
    assert_eq!((all(&table), table.evicted_count()), (vec!["c x".to_owned(), "a x".to_owned()], 1));
    insert(&mut table, 5, &format!("d 0 0 {}", "x".repeat(2 << 20)));
    assert!(table.bytes() <= 1 << 20);
}

#[test]
fn reader_gets_each_changed_position_once() {
    let (mut table, mut seen) = (table(&[0], Some([1, 2]), 10), 0);
    ["Ab 50 8 late", "c 91 8 late", "d 40 - late", "Ab 51 9 driving"]
        .iter()
        .for_each(|row| insert(&mut table, 0, row));
    let page = table.positions(&mut seen);
    assert_eq!((page.latitudes[0], page.longitudes[0]), (51.0, 9.0));
    assert_eq!(page.status_names[usize::from(page.statuses[0])], "driving");
    assert!(page.latitudes[1].is_nan() && page.latitudes[2].is_nan(), "{page:?}");
    assert!(table.positions(&mut seen).places.is_empty());
    let request = v1::GetLiveRowsRequest::default;
    for only in [
        v1::GetLiveRowsRequest { bounds: vec![-90.0, -180.0, 90.0, 180.0], ..request() },
        v1::GetLiveRowsRequest { search: "aB".to_owned(), ..request() },
        v1::GetLiveRowsRequest { hidden_statuses: vec!["late".to_owned()], ..request() },
        v1::GetLiveRowsRequest { id: Some(page.ids[0]), ..request() },
    ] {
        assert_eq!(found(&table, only), ["Ab driving"]);
    }
    write(&mut table, 1, &[(ChangeKind::Delete, "Ab - - -")]);
    let page = table.positions(&mut seen);
    assert!(page.places == [0] && page.latitudes[0].is_nan());
}

#[test]
fn restore_gives_each_row_to_one_subtask() {
    let mut before = table(&[0], None, 100);
    (0..40).for_each(|at| insert(&mut before, at, &format!("k{at} 0 0 x")));
    let saved = before.save().expect("is saved").expect("it has rows");
    let restored = [0, 1].map(|subtask| {
        let mut table = table(&[0], None, 100);
        table
            .restore(&saved.batches[0], KeyGroupRange::of_subtask(subtask, 2, 128), 128)
            .expect("is restored");
        all(&table)
    });
    for part in &restored {
        assert!(!part.is_empty() && all(&before).iter().filter(|row| part.contains(row)).eq(part));
    }
    assert_eq!(restored.concat().len(), 40);
}

const TIMED: &str = "truck STRING, lat DOUBLE, lon DOUBLE, status STRING, t TIMESTAMP*";
const MAP: &str = "key: [truck], latitude: lat, longitude: lon";
/// The wall clock, an hour after the time 0.
const NOW_US: i64 = 3_600_000_000;

fn configured(settings: &str, input: &Schema) -> LiveTable {
    let fields = weir_graph::document::read_value(&format!("{{{settings}}}"), "test").expect("it is YAML");
    let settings = weir_core::Settings::new("", fields.as_map().expect("it is a map"));
    let settings = LiveSettings::read(&settings, input).expect("they are right");
    LiveTable::new(settings, input, 1 << 20).expect("its types are known")
}

fn report(table: &mut LiveTable, rows: &[&str]) {
    table.write(&Batch::new(read_rows(&schema(TIMED), &rows.join("\n")), 0), NOW_US).expect("is written");
}

/// The row of the only truck on a map, and the latitude of its point.
fn shown_after(settings: &str, rows: &[&str]) -> String {
    let mut table = configured(settings, &schema(TIMED));
    report(&mut table, rows);
    format!("{} {}", all(&table).concat(), table.positions(&mut 0).latitudes[0])
}

#[test]
fn newest_row_is_shown_whatever_the_order_of_arrival() {
    let upload = ["a 52 13 now 20", "a 48 11 stored 10"];
    assert_eq!(shown_after(MAP, &upload), "a now 52");
    assert_eq!(shown_after(&format!("{MAP}, keep: last"), &upload), "a stored 48");
    assert_eq!(shown_after(MAP, &["a 52 13 first 20", "a 48 11 second 20"]), "a second 48");
}

#[test]
fn row_from_the_future_does_not_hold_its_key() {
    assert_eq!(shown_after(MAP, &["a 1 1 wrong 9000", "a 48 11 right 3590"]), "a right 48");
    assert_eq!(shown_after(MAP, &["a 1 1 wrong 3720", "a 48 11 right 3600"]), "a right 48");
    assert_eq!(shown_after(MAP, &["a 52 13 fast 3650", "a 48 11 stored 10"]), "a fast 52");
    assert_eq!(shown_after(MAP, &["a 52 13 simulated 9000", "a 48 11 stored 8000"]), "a simulated 52");
}

#[test]
fn clock_that_rolls_over_does_not_freeze_its_key() {
    let rows = ["a 48 11 before 20", "a 50 11 rolled -619315170", "a 49 11 stored -619315175"];
    assert_eq!(shown_after(MAP, &rows), "a rolled 50");
    assert_eq!(shown_after(MAP, &["a 48 11 present 20", "a 50 11 stored -31536000"]), "a present 48");
}

#[test]
fn point_stays_at_the_newest_fix() {
    let mut rows = ["a 48 11 parked 10", "a 49 11 driving 20", "a 0 0 lost 30"];
    for _ in 0..rows.len() {
        rows.rotate_left(1);
        assert_eq!(shown_after(MAP, &rows), "a lost 49", "{rows:?}");
    }
    assert_eq!(shown_after(MAP, &["a 0 0 lost 30"]), "a lost NaN");
    let mut table = configured(MAP, &schema(TIMED));
    report(&mut table, &["a 0 0 lost 1", "a 0 11 equator 2", "b 0 0 lost 1"]);
    assert_eq!(table.rows_without_fix(), 2);
}

#[test]
fn restored_row_is_not_replaced_by_an_older_one() {
    let [mut before, mut after] = [(); 2].map(|()| configured("key: [truck]", &schema(TIMED)));
    report(&mut before, &["a 0 0 now 20"]);
    let saved = before.save().expect("is saved").expect("it has rows");
    after.restore(&saved.batches[0], KeyGroupRange::of_subtask(0, 1, 128), 128).expect("is restored");
    report(&mut after, &["a 0 0 stored 10"]);
    assert_eq!(all(&after), ["a now"]);
}

#[test]
fn correction_with_an_older_time_replaces_its_row() {
    let timed = schema(TIMED);
    let mut fields = timed.fields().to_vec();
    fields.push(Arc::new(weir_core::batch::change_field()));
    let input = Arc::new(Schema::new_with_metadata(fields, timed.metadata().clone()));
    let mut table = configured(MAP, &input);
    let rows = read_rows(&timed, "a 52 13 first 20\na 48 11 corrected 10");
    let kinds = Int8Array::from(vec![ChangeKind::Insert as i8, ChangeKind::UpdateAfter as i8]);
    let rows = RecordBatch::try_new(input, [rows.columns(), &[Arc::new(kinds) as ArrayRef]].concat());
    table.write(&Batch::new(rows.expect("they fit"), 0), NOW_US).expect("is written");
    assert_eq!(all(&table), ["a corrected"]);
}
