//! Tests of Debezium's events in Avro.

use expect_test::expect;

use super::*;
use crate::Encode;
use crate::changes::changelog;
use crate::rows::RowsBuilder;
use crate::schema::columns;

/// As Debezium's connectors describe their tables.
const EVENTS: &str = r#"{"type":"record","name":"Envelope","namespace":"shop.public.orders","fields":[
    {"name":"before","type":["null",{"type":"record","name":"Value","fields":[
        {"name":"id","type":"long"},
        {"name":"note","type":["null","string"],"default":null},
        {"name":"tags","type":["null",{"type":"array","items":["null","string"]}],"default":null},
        {"name":"paid","type":{"type":"int","connect.type":"int16"}},
        {"name":"at","type":["null",{"type":"long","connect.name":"io.debezium.time.MicroTimestamp"}]}]}]},
    {"name":"after","type":["null","Value"],"default":null},
    {"name":"source","type":{"type":"record","name":"Source","fields":[{"name":"lsn","type":["null","long"]}]}},
    {"name":"op","type":"string"},
    {"name":"ts_ms","type":["null","long"],"default":null}]}"#;
const TOAST: &str = "__debezium_unavailable_value";
const NULL: &[u8] = &[0];

fn registered(text: &str) -> RegisteredSchema {
    RegisteredSchema { kind: SchemaKind::Avro, text: text.to_owned(), references: Vec::new() }
}

/// A row with one tag, which is paid if its id is odd.
fn row(id: u8, note: &str, tag: &str) -> Vec<u8> {
    let text = |text: &str| [&[2, 2 * text.len() as u8], text.as_bytes()].concat();
    [&[2, 2 * id][..], &text(note), &[2, 2], &text(tag), &[0, 2 * (id % 2), 2, 2]].concat()
}

/// The rows of events, each given by `before`, `after` and `op`, and why others are bad.
fn read(key: &[String], events: &[(&[u8], &[u8], u8)]) -> String {
    let columns =
        columns(&["note STRING", "id BIGINT", "tags ARRAY<STRING>", "paid BOOLEAN", "at TIMESTAMP"]);
    let changelog = changelog(&columns, key);
    let plan = DebeziumRecords::new(&changelog).plan(&registered(EVENTS), &[]).expect("it has an envelope");
    let (mut rows, mut bad) = (RowsBuilder::new(changelog).expect("types fit"), String::new());
    for (before, after, op) in events.iter().copied() {
        let event = [before, after, NULL, &[2, op], NULL].concat();
        match rows.add_or_stop(1, |columns| DebeziumRecords::read(&plan, &event, columns)) {
            Ok(reason) => bad.extend(reason.map(|reason| reason + "\n")),
            Err(error) => bad += &format!("stop: {}\n", error.code),
        }
    }
    let (batch, mut out) = (rows.take().expect("a batch"), Vec::new());
    crate::json::Encoder::new(batch.schema_ref()).rows(&batch, &mut out).expect("encodes");
    String::from_utf8(out)
        .expect("JSON")
        .replace(r#""at":"1970-01-01T00:00:00.000001Z","__weir_change":"#, "")
        + &bad
}

#[test]
fn events_of_a_table_with_a_key_become_upserts() {
    let (a, b) = (row(1, "a", "x"), row(1, "b", "x"));
    let events: &[(&[u8], &[u8], u8)] = &[
        (NULL, &a, b'r'),
        (&a, &b, b'u'),
        (NULL, &b, b'u'),
        (&b, &row(2, TOAST, TOAST), b'u'),
        (&row(2, TOAST, TOAST), NULL, b'd'),
        (NULL, &row(1, TOAST, "x"), b'u'),
        (&row(1, "", "x"), &row(1, TOAST, "x"), b'u'),
        (NULL, &row(1, "a", TOAST), b'u'),
        (NULL, NULL, b'd'),
        (NULL, NULL, b't'),
    ];
    expect![[r#"
        {"note":"a","id":1,"tags":["x"],"paid":true,0}
        {"note":"b","id":1,"tags":["x"],"paid":true,2}
        {"note":"b","id":1,"tags":["x"],"paid":true,2}
        {"note":"b","id":1,"tags":["x"],"paid":true,3}
        {"note":"b","id":2,"tags":["x"],"paid":false,0}
        {"note":null,"id":2,"tags":null,"paid":false,3}
        column 'note' (STRING): unavailable
        column 'note' (STRING): unavailable
        column 'tags' (ARRAY<STRING>): unavailable
        a deletion without 'before': give the table a REPLICA IDENTITY
        stop: change-event-unusable
    "#]]
    .assert_eq(&read(&["id".to_owned()], events).replace(crate::changes::UNAVAILABLE, "unavailable"));
}

#[test]
fn update_of_a_table_without_a_key_retracts_the_old_row() {
    let (a, b) = (row(1, "a", "x"), row(1, "b", "x"));
    expect![[r#"
        {"note":"a","id":1,"tags":["x"],"paid":true,1}
        {"note":"b","id":1,"tags":["x"],"paid":true,2}
        stop: change-event-unusable
    "#]]
    .assert_eq(&read(&[], &[(&a, &b, b'u'), (NULL, &b, b'u')]));
}

#[test]
fn versions_of_a_schema_are_compared_by_their_rows() {
    let format = DebeziumRecords::new(&changelog(&columns(&["id BIGINT", "at TIMESTAMP"]), &[]));
    let plan = format.plan(&registered(EVENTS), &[]).expect("it has an envelope");
    let fields = format.fields(&registered(EVENTS), &plan).expect("it has a row");
    assert!(fields.has(&["at".into()]) && !fields.has(&["op".into()]));
    let plain = r#"{"type":"record","name":"Row","fields":[{"name":"id","type":"long"}]}"#;
    let refused = format.plan(&registered(plain), &[]).err().expect("these are no events");
    assert!(refused.contains("envelope"), "{refused}");
}
