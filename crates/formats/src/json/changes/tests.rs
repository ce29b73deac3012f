//! Tests of change events in JSON.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use expect_test::expect;
use proptest::prelude::*;
use serde_json::{Value as Json, json};
use weir_core::{Settings, Value};

use super::{ChangeDecoder, ChangeOptions, Envelope};
use crate::changes::{UNAVAILABLE, changelog};
use crate::messages::read_optional_key;
use crate::schema::columns;
use crate::{Decode, DecodePosition, Encode};

const TOAST: &str = "__debezium_unavailable_value";

fn text_of(rows: &RecordBatch) -> String {
    let mut out = Vec::new();
    crate::json::Encoder::new(rows.schema_ref()).rows(rows, &mut out).expect("encodes");
    String::from_utf8(out).expect("JSON")
}

/// The problems of the settings, the rows of the events with their kinds, and why events are bad.
fn read(envelope: Envelope, declared: &[&str], more: &[(&str, Value)], events: &[impl ToString]) -> String {
    let map: BTreeMap<_, _> = more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    let (settings, columns) = (Settings::new("in", &map), columns(declared));
    let schema = changelog(&columns, &read_optional_key(&settings, &columns));
    let options = ChangeOptions::read(&settings, envelope, &columns);
    let mut found: String = settings.finish().iter().map(|problem| format!("{problem}\n")).collect();
    let mut decoder = ChangeDecoder::new(schema, &options, 10_000).expect("types fit");
    let (lines, mut bad) =
        (events.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"), Vec::new());
    let decoded = decoder.decode(lines.as_bytes(), &mut DecodePosition::default(), 100, &mut bad);
    for row in text_of(&decoder.take().expect("a batch")).lines() {
        let (row, kind) = row.rsplit_once(r#","__weir_change":"#).expect("it is a changelog");
        found += &format!("{} {row}}}\n", ["+I", "-U", "+U", "-D"][usize::from(kind.as_bytes()[0] - b'0')]);
    }
    found.extend(bad.iter().map(|bad| format!("{} {}: {}\n", bad.position.lines + 1, bad.code, bad.message)));
    found.extend(decoded.err().map(|error| format!("stop: {}\n", error.message)));
    found.replace(UNAVAILABLE, "unavailable")
}

fn keyed() -> [(&'static str, Value); 1] {
    [("key", "id".into())]
}

/// An insertion of one column `v`, with the schema of that field unless it is null.
fn insertion(field: &Json, value: &Json) -> Json {
    let event = json!({"op": "c", "after": {"v": value}});
    let Some(mut field) = field.as_object().cloned() else { return event };
    field.insert("field".to_owned(), "v".into());
    let row = json!({"type": "struct", "field": "after", "fields": [{"field": "other"}, field]});
    json!({"schema": {"type": "struct", "fields": [row]}, "payload": event})
}

/// What a column of this type makes of a value: its JSON, or why it is bad.
fn value_of(of_type: &str, (field, value): (Json, Json), more: &[(&str, Value)]) -> String {
    let found = read(Envelope::Debezium, &[&format!("v {of_type}")], more, &[insertion(&field, &value)]);
    let value = found.strip_prefix(r#"+I {"v":"#).and_then(|value| value.strip_suffix("}\n"));
    value.or_else(|| Some(found.split_once("): ")?.1)).expect("a row or a bad value").replace('"', "")
}

fn time(name: &str) -> Json {
    json!({"name": format!("io.debezium.time.{name}")})
}

fn decimal(scale: i32) -> Json {
    json!({"name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": scale.to_string()}})
}

#[test]
fn values_have_the_units_and_scales_of_their_schema() {
    let connect = |name: &str| json!({"name": format!("org.apache.kafka.connect.data.{name}")});
    let variable = json!({"name": "io.debezium.data.VariableScaleDecimal"});
    let nested = json!({"fields": [{"field": "d", "name": "io.debezium.time.MicroTime"}]});
    let cases = [
        ("DATE", time("Date"), json!(20151), "2025-03-04"),
        ("DATE", connect("Date"), json!(-1), "1969-12-31"),
        ("DATE", time("IsoDate"), json!("2025-03-04Z"), "2025-03-04"),
        ("DATE", time("Timestamp"), json!(86_400_000), "1970-01-02"),
        ("DATE", time("Timestamp"), json!(20151), "the schema of the event has a TIMESTAMP here"),
        ("DATE", time("Date"), json!(2_932_897), "the number of days since 1970 is no date"),
        ("TIME", time("Time"), json!(60_500), "00:01:00.500"),
        ("TIME", connect("Time"), json!(60_500), "00:01:00.500"),
        ("TIME", time("MicroTime"), json!(60_500_000), "00:01:00.500"),
        ("TIME", time("NanoTime"), json!(60_500_000_000i64), "00:01:00.500"),
        ("TIME", time("MicroTime"), json!(-1), "the time is not within a day"),
        ("TIME", time("ZonedTime"), json!("07:15:30.5Z"), "07:15:30.500"),
        ("TIME", time("ZonedTime"), json!("00:15:30.5+01:00"), "23:15:30.500"),
        ("TIMESTAMP", time("Timestamp"), json!(34_560_000_000i64), "1971-02-05T00:00:00Z"),
        ("TIMESTAMP", connect("Timestamp"), json!(-34_560_000_000_000i64), "0874-11-02T00:00:00Z"),
        ("TIMESTAMP", time("MicroTimestamp"), json!(34_560_000_000_001i64), "1971-02-05T00:00:00.000001Z"),
        ("TIMESTAMP", time("NanoTimestamp"), json!(-1), "1969-12-31T23:59:59.999999Z"),
        ("TIMESTAMP", time("ZonedTimestamp"), json!("2025-03-04T13:45:30+01:00"), "2025-03-04T12:45:30Z"),
        ("TIMESTAMP", time("Date"), json!(20151), "2025-03-04T00:00:00Z"),
        ("TIMESTAMP", time("MicroTime"), json!(5), "the schema of the event has a TIME here"),
        ("BIGINT", time("MicroTimestamp"), json!(5), "5"),
        ("DECIMAL(10,2)", decimal(2), json!("BOI="), "12.50"),
        ("DECIMAL(10,3)", decimal(2), json!("+x4="), "-12.500"),
        ("DECIMAL(10,2)", decimal(2), json!("1234"), "-26588.24"),
        ("DECIMAL(10,2)", decimal(2), json!("AA=="), "0.00"),
        ("DECIMAL(10,2)", decimal(2), json!(12.5), "12.50"),
        ("DECIMAL(10,2)", decimal(-2), json!("AQ=="), "100.00"),
        ("DECIMAL(10,2)", decimal(2), json!("12.50"), "expected the bytes of a decimal"),
        ("DECIMAL(10,2)", variable.clone(), json!({"scale": 3, "value": "MNQ="}), "12.50"),
        // 12.5 with 40 digits after the point, which 128 bits cannot hold.
        ("DECIMAL(10,2)", variable, json!({"scale": 40, "value": "AW9XjE4KBgtb4pR7PIAAAAAA"}), "12.50"),
        ("DOUBLE", decimal(2), json!("BOI="), "12.5"),
        ("BIGINT", decimal(0), json!("BOI="), "1250"),
        ("BOOLEAN", json!({"type": "int16"}), json!(1), "true"),
        ("ARRAY<DATE>", json!({"items": time("Date")}), json!([1, null]), "[1970-01-02,null]"),
        ("ARRAY<DECIMAL(4,2)>", json!({"items": decimal(2)}), json!(["BOI="]), "[12.50]"),
        ("ROW<n INT, d TIME>", nested, json!({"d": 1_500_000, "x": 1}), "{n:null,d:00:00:01.500}"),
    ];
    for (of_type, field, value, expected) in cases {
        let found = value_of(of_type, (field.clone(), value.clone()), &[]);
        let is_reason = expected.contains(' ') && found.starts_with(expected);
        assert!(found == expected || is_reason, "{of_type}, {field}, {value}: {found}");
    }
}

#[test]
fn name_in_another_case_has_its_value_and_its_unit() {
    let event = insertion(&json!({"name": "io.debezium.time.MicroTime"}), &json!(1_500_000));
    assert_eq!(read(Envelope::Debezium, &["V TIME"], &[], &[event]), "+I {\"V\":\"00:00:01.500\"}\n");
}

#[test]
fn values_without_a_schema_are_read_only_where_their_meaning_is_clear() {
    const NO_UNIT: &str = "the event does not name the unit";
    let (flink, micros) = ([("convert", "flink".into())], [("time_unit", "micros".into())]);
    let nanos = [("time_unit", Value::from([("v", "nanos".into())]))];
    let cases: [(_, _, &[(&str, Value)], _); 23] = [
        ("DATE", json!(20151), &[], "2025-03-04"),
        ("TIME", json!(49_530_123), &[], "13:45:30.123"),
        ("TIME", json!(49_530_123_000i64), &[], NO_UNIT),
        ("TIME", json!(49_530_123_000i64), &micros, "13:45:30.123"),
        ("TIMESTAMP", json!(1_741_095_930_123i64), &[], "2025-03-04T13:45:30.123Z"),
        ("TIMESTAMP", json!(253_402_300_799_000i64), &[], "9999-12-31T23:59:59Z"),
        ("TIMESTAMP", json!(32_503_680_000_000i64), &[], "3000-01-01T00:00:00Z"),
        ("TIMESTAMP", json!(1_741_095_930_123_456i64), &flink, NO_UNIT),
        ("TIMESTAMP", json!(34_560_000_000_000i64), &flink, NO_UNIT),
        ("TIMESTAMP", json!(-34_560_000_000_000i64), &flink, NO_UNIT),
        ("TIMESTAMP", json!(34_560_000_000_000i64), &micros, "1971-02-05T00:00:00Z"),
        ("TIMESTAMP", json!(1_741_095_930), &flink, NO_UNIT),
        ("BIGINT", json!(1_741_095_930), &flink, "1741095930"),
        ("TIMESTAMP", json!(31_536_000_000i64), &[("time_unit", "millis".into())], "1971-01-01T00:00:00Z"),
        ("TIMESTAMP", json!(1_000_000_000), &nanos, "1970-01-01T00:00:01Z"),
        ("DECIMAL(10,2)", json!("12.50"), &[], "12.50"),
        ("DECIMAL(10,2)", json!("BOI="), &flink, "the event has this decimal as bytes"),
        ("DECIMAL(10,2)", json!({"scale": 3, "value": "MNk="}), &flink, "12.51"),
        ("BOOLEAN", json!(0), &flink, "false"),
        ("BOOLEAN", json!(2), &flink, "true"),
        ("BOOLEAN", json!("TRUE"), &flink, "true"),
        ("BOOLEAN", json!("Y"), &flink, "expected true, false or a whole number"),
        ("ARRAY<DATE>", json!([1, 9_999_999]), &[("convert", "flink_or_null".into())], "[1970-01-02,null]"),
    ];
    for (of_type, value, more, expected) in cases {
        let found = value_of(of_type, (Json::Null, value.clone()), more);
        let is_reason = expected.contains(' ') && found.starts_with(expected);
        assert!(found == expected || is_reason, "{of_type}, {value}: {found}");
    }
}

/// Debezium 3.0.8 wrote these events from PostgreSQL 15, with its default settings for all types.
#[test]
fn events_of_debezium_itself_give_what_the_database_had() {
    let event = include_str!("../../../testdata/debezium_types.json");
    let declared = "d DATE;t3 TIME;t6 TIME;tz TIME;ts3 TIMESTAMP;ts6 TIMESTAMP;tstz TIMESTAMP;\
        n DECIMAL(12,2);v DECIMAL(9,6);b BOOLEAN;da ARRAY<DATE>;na ARRAY<DECIMAL(6,2)>;ta ARRAY<TIMESTAMP>";
    expect![[r#"
        +I {"d":"2025-03-04","t3":"13:45:30.123","t6":"00:00:30.123456","tz":"05:15:30.500","ts3":"2025-03-04T13:45:30.123Z","ts6":"1971-02-05T00:00:00.000001Z","tstz":"2025-03-04T12:45:30.123456Z","n":-12.50,"v":3.141590,"b":true,"da":["2025-03-04",null],"na":[1.50,-2.00],"ta":["2025-03-04T13:45:30.123456Z"]}
    "#]]
    .assert_eq(&read(Envelope::Debezium, &declared.split(';').collect::<Vec<_>>(), &[], &[event]));
    // An update of `s` in a row whose text, bytea, text[], int[], hstore, jsonb and uuid[] are large.
    let event = include_str!("../../../testdata/debezium_toast.json");
    let read = |column| read(Envelope::Debezium, &["id INT", column], &keyed(), &[event]);
    assert_eq!(read("s STRING"), "+U {\"id\":1,\"s\":\"signed\"}\n");
    let large = "body STRING;raw STRING;tags ARRAY<STRING>;nums ARRAY<INT>;h STRING;j STRING;u ARRAY<STRING>";
    for column in large.split(';') {
        assert!(read(column).ends_with("): unavailable\n"), "{column}");
    }
}

#[test]
fn each_event_is_read_by_its_own_schema_wherever_that_stands() {
    let [millis, micros] =
        ["Timestamp", "MicroTimestamp"].map(|name| insertion(&time(name), &json!(1_000_000)));
    let first = format!(r#"{{"schema":{},"payload":{}}}"#, micros["schema"], micros["payload"]);
    let last = format!(r#"{{"payload":{},"schema":{}}}"#, millis["payload"], millis["schema"]);
    let events = [&first, &last, &first, &micros["payload"].to_string()];
    expect![[r#"
        +I {"v":"1970-01-01T00:00:01Z"}
        +I {"v":"1970-01-01T00:16:40Z"}
        +I {"v":"1970-01-01T00:00:01Z"}
        +I {"v":"1970-01-01T00:00:00.001Z"}
    "#]]
    .assert_eq(&read(Envelope::Debezium, &["v TIMESTAMP"], &[("time_unit", "nanos".into())], &events));
}

#[test]
fn changed_key_retracts_the_old_row_and_a_table_without_a_key_every_one() {
    let events = [
        r#"{"before":null,"after":{"id":1,"name":"a"},"source":{"lsn":1,"op":"x"},"op":"r"}"#,
        r#"{"schema":{"op":"d"},"payload":{"op":"c","after":{"id":2,"extra":[{}],"name":"b"}}}"#,
        r#"{"op":"u","before":null,"after":{"id":1,"name":"c"}}"#,
        " ",
        r#"{"op":"u","before":{"id":1 ,"name":"c"},"after":{"name":"d", "id": 1}}"#,
        r#"{"op":"u","before":{"id":1,"name":"d"},"after":{"id":3,"name":"d"}}"#,
        r#"{"op":"u","before":{"id":null},"after":{"id":3,"name":"e"}}"#,
        r#"{"op":"u","before":{"id":3,"name":"e"},"after":{"id":"x","name":"f"}}"#,
        r#"{"op":"d","before":{"id":2,"name":null},"after":null}"#,
    ];
    expect![[r#"
        +I {"id":1,"name":"a"}
        +I {"id":2,"name":"b"}
        +U {"id":1,"name":"c"}
        +U {"id":1,"name":"d"}
        -D {"id":1,"name":"d"}
        +I {"id":3,"name":"d"}
        +U {"id":3,"name":"e"}
        -D {"id":2,"name":null}
        8 bad-record-json: column 'id' (INT): expected a whole number
    "#]]
    .assert_eq(&read(Envelope::Debezium, &["id INT", "name STRING"], &keyed(), &events));
    expect![[r#"
        -U {"id":1,"name":"c"}
        +U {"id":1,"name":"d"}
        -U {"id":1,"name":"d"}
        +U {"id":3,"name":"d"}
        3 bad-record-json: column 'name' (STRING): the field is missing and the column is NOT NULL
        4 bad-record-json: column 'id' (INT): expected a whole number
    "#]]
    .assert_eq(&read(Envelope::Debezium, &["id INT", "name STRING NOT NULL"], &[], &events[4..8]));
}

#[test]
fn change_without_its_old_row_stops_until_the_key_is_declared() {
    let created = r#"{"op":"c","after":{"id":1,"name":"a"}}"#;
    let bare = r#"{"op":"d","before":{"id":1,"name":null}}"#;
    let declared = ["id INT", "name STRING NOT NULL"];
    let stop = "stop: an update or deletion lacks the values";
    for (change, row) in [
        (bare, r#"-D {"id":1,"name":null}"#),
        (r#"{"op":"d","before":{"id":1}}"#, r#"-D {"id":1,"name":null}"#),
        (r#"{"op":"u","after":{"id":1,"name":"b"}}"#, r#"+U {"id":1,"name":"b"}"#),
    ] {
        assert!(read(Envelope::Debezium, &declared, &[], &[created, change]).contains(stop), "{change}");
        let found = read(Envelope::Debezium, &declared, &keyed(), &[created, change]);
        assert_eq!(found.lines().last(), Some(row));
    }
    assert!(read(Envelope::Debezium, &declared, &[], &[r#"{"op":"d"}"#]).starts_with(stop));
    let found = read(Envelope::Debezium, &["id INT", "name STRING"], &[], &[created, bare]);
    assert_eq!(found.lines().last(), Some(r#"-D {"id":1,"name":null}"#));
}

#[test]
fn truncation_stops_and_a_start_after_it_gives_the_table() {
    let debezium = [r#"{"op":"t"}"#, r#"{"op":"c","after":{"id":4}}"#];
    let canal = [r#"{"type":"TRUNCATE","sql":"TRUNCATE t"}"#, r#"{"type":"INSERT","data":[{"id":"4"}]}"#];
    for (envelope, events) in [(Envelope::Debezium, debezium), (Envelope::Canal, canal)] {
        let found = read(envelope, &["id INT"], &keyed(), &events);
        assert!(found.starts_with("stop: the table was truncated"), "{found}");
        assert_eq!(read(envelope, &["id INT"], &keyed(), &events[1..]), "+I {\"id\":4}\n");
    }
}

#[test]
fn second_table_stops_until_one_is_chosen() {
    let events = [("a", "orders", 1), ("b", "orders", 2), ("a", "items", 3)].map(|(database, table, id)| {
        json!({"database": database, "table": table, "type": "insert", "data": {"id": id}})
    });
    let found = |more: &[(&str, Value)]| read(Envelope::Maxwell, &["id INT"], more, &events);
    assert!(found(&[]).contains("stop: the events are of several tables, a.orders and b.orders"));
    assert!(found(&[("include_database", "a|b".into())]).contains("a.orders and a.items"));
    assert_eq!(found(&[("include_table", "orders".into())]), "+I {\"id\":1}\n+I {\"id\":2}\n");
}

#[test]
fn placeholder_of_any_type_takes_the_old_value_or_is_bad() {
    let forms = [
        ("STRING", json!(TOAST), json!("long")),
        ("STRING", json!("X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="), json!("AAAA")),
        ("STRING", json!(json!({TOAST: TOAST}).to_string()), json!("{\"a\":\"b\"}")),
        ("ARRAY<STRING>", json!([TOAST]), json!(["a"])),
        ("ARRAY<STRING>", json!(["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]), json!(["a"])),
        ("ARRAY<INT>", json!(TOAST.as_bytes()), json!([1])),
        ("MAP<STRING, STRING>", json!({TOAST: TOAST}), json!({"a": "b"})),
    ];
    for (of_type, placeholder, old) in forms {
        let [new, old] = [placeholder, old].map(|value| json!({"id": 1, "v": value}));
        let events = [
            json!({"op": "u", "before": old, "after": new}),
            json!({"op": "d", "before": new}),
            json!({"op": "u", "after": new}),
            json!({"op": "u", "before": new, "after": new}),
            json!({"op": "u", "before": {"id": 1, "v": ""}, "after": new}),
            json!({"op": "c", "after": new}),
        ];
        let more = [keyed()[0].clone(), ("convert", "flink_or_null".into())];
        let found = read(Envelope::Debezium, &["id INT", &format!("v {of_type}")], &more, &events);
        let bad = |line| format!("{line} bad-record-debezium: column 'v' ({of_type}): unavailable\n");
        let expected = format!("+U {old}\n-D {{\"id\":1,\"v\":null}}\n{}", [3, 4, 5, 6].map(bad).concat());
        assert_eq!(found, expected);
    }
    let unread = json!({"op": "u", "after": {"id": 1, "v": format!("{TOAST}."), "w": TOAST}});
    let found = read(Envelope::Debezium, &["id INT", "v STRING"], &keyed(), &[unread]);
    assert_eq!(found, format!("+U {{\"id\":1,\"v\":\"{TOAST}.\"}}\n"));
}

#[test]
fn events_that_say_no_row_are_bad() {
    let events = [
        r#"{"id":1,"name":"a"}"#,
        r#"{"op":"c","after":{"id":null}}"#,
        r#"{"op":"c","after":{"id":"x"}}"#,
        r#"{"op":"u","before":{"id":1}}"#,
        r#"{"op":"d","before":null}"#,
        r#"{"op":"x","after":null}"#,
        r#"{"op":"m","message":{}}"#,
        r#"{"op":"c","after":{"id":3}"#,
        r#"{"op":"c","after":"{}"}"#,
        r#"{"op":"c","after":{"id":3}}{"op":"c","after":{"id":4}}"#,
        r#"{"op":"c","after":{"id":4}}"#,
    ];
    expect![[r#"
        +I {"id":4}
        1 bad-record-debezium: it has no 'op': expected an event with its envelope
        2 bad-record-json: column 'id' (INT): null in a column that is NOT NULL
        3 bad-record-json: column 'id' (INT): expected a whole number
        4 bad-record-debezium: a change without 'after'
        5 bad-record-debezium: a deletion without 'before': give the table a REPLICA IDENTITY
        6 bad-record-debezium: op 'x' changes no row
        7 bad-record-debezium: op 'm' changes no row
        8 bad-record-debezium: byte 27: expected a comma or the end of the object
        9 bad-record-debezium: byte 19: expected a row as an object
        10 bad-record-debezium: byte 28: unexpected text after the object
    "#]]
    .assert_eq(&read(Envelope::Debezium, &["id INT"], &keyed(), &events));
}

#[test]
fn key_deletes_its_row_by_the_units_of_its_schema() {
    let schema = json!({"fields": [{"field": "id", "name": "io.debezium.time.MicroTimestamp"}]});
    let keys = [json!({"schema": schema, "payload": {"id": 1}}), json!({"id": 1_000}), json!({"other": 1})];
    expect![[r#"
        -D {"id":"1970-01-01T00:00:00.000001Z"}
        -D {"id":"1970-01-01T00:00:01Z"}
        3 bad-record-json: column 'id' (TIMESTAMP(6)): the field is missing and the column is NOT NULL
    "#]]
    .assert_eq(&read(Envelope::DebeziumKey, &["id TIMESTAMP"], &keyed(), &keys));
}

#[test]
fn canal_has_many_rows_in_an_event_and_only_texts() {
    let (db, table) = ("shop_1", "orders");
    let event = |kind: &str, data: Json, old: Json| {
        let mut event = json!({"database": db, "table": table, "sql": ""});
        (event["type"], event["data"], event["old"]) = (kind.into(), data, old);
        event
    };
    let rows = json!([{"id": "1", "paid": "1", "kg": "0.5"}, {"id": "2", "paid": "0", "kg": null}]);
    let events = [
        event("INSERT", rows.clone(), Json::Null),
        event("UPDATE", rows.clone(), json!([{"kg": null}, {"id": "7", "paid": "1"}])),
        event("DELETE", json!([rows[1]]), Json::Null),
        event("ALTER", Json::Null, Json::Null),
        json!({"database": "shop_1", "table": "orders", "type": "UPDATE", "sql": "UPDATE orders SET kg = 1"}),
        json!({"database": "shop_1", "table": "orders_old", "type": "TRUNCATE"}),
        json!({"database": "a_shop_1", "table": "orders", "type": "INSERT", "data": rows}),
        json!({"database": "shop_1", "table": "orders", "type": "CINDEX"}),
        event("UPDATE", rows.clone(), json!([{"kg": null}])),
        event("INSERT", json!([rows[0], {"id": "1.5"}]), Json::Null),
        event("INSERT", Json::Null, Json::Null),
        event("insert", rows[0].clone(), Json::Null),
        json!({"op": "c"}),
    ];
    let declared = ["id INT", "paid BOOLEAN", "kg DOUBLE"];
    let includes = [("include_database", "shop_[0-9]+".into()), ("include_table", "orders|items".into())];
    expect![[r#"
        +I {"id":1,"paid":true,"kg":0.5}
        +I {"id":2,"paid":false,"kg":null}
        -U {"id":1,"paid":true,"kg":null}
        +U {"id":1,"paid":true,"kg":0.5}
        -U {"id":7,"paid":true,"kg":null}
        +U {"id":2,"paid":false,"kg":null}
        -D {"id":2,"paid":false,"kg":null}
        9 bad-record-binlog: 'data' has 2 rows, and 'old' 1
        10 bad-record-json: column 'id' (INT): the text is no number of this type
        11 bad-record-binlog: a change without 'data'
        12 bad-record-binlog: this format has no events of type 'insert'
        13 bad-record-binlog: it has no 'type': expected an event with its envelope
    "#]]
    .assert_eq(&read(Envelope::Canal, &declared, &includes, &events));
    expect![[r#"
        +U {"id":1}
        -D {"id":7}
        +I {"id":2}
    "#]]
    .assert_eq(&read(Envelope::Canal, &declared[..1], &keyed(), &events[1..2]));
}

#[test]
fn maxwell_has_the_changed_columns_in_old() {
    let row = json!({"id": 1, "at": "2016-10-21 05:33:37.523000", "on": 1});
    let events = [
        json!({"type": "table-alter", "old": {"id": "x"}, "def": {}}),
        json!({"type": "bootstrap-start", "data": {}}),
        json!({"type": "bootstrap-insert", "data": row}),
        json!({"type": "update", "data": row, "old": {"at": null, "on": 0}}),
        json!({"type": "delete", "data": row}),
    ];
    expect![[r#"
        +I {"id":1,"at":"2016-10-21T05:33:37.523Z","on":true}
        -U {"id":1,"at":null,"on":false}
        +U {"id":1,"at":"2016-10-21T05:33:37.523Z","on":true}
        -D {"id":1,"at":"2016-10-21T05:33:37.523Z","on":true}
    "#]]
    .assert_eq(&read(Envelope::Maxwell, &["id INT", "at TIMESTAMP", "on BOOLEAN"], &[], &events));
}

#[test]
fn wrong_settings_are_named() {
    let units = Value::from([("ad", "micros".into()), ("at", "micro".into())]);
    let found =
        read(Envelope::Canal, &["at TIME"], &[("time_unit", units), ("include_table", "a)(".into())], &[""]);
    for part in ["no column 'ad'", "time_unit.at: 'micro' is not one of millis", "include_table: regex"] {
        assert!(found.contains(part), "{found}");
    }
}

#[test]
fn metadata_has_the_keys_and_units_of_flink() {
    let source = json!({"ts_ms": 1_000, "db": "d\"", "schema": 5, "table": "t"});
    let events = [
        (Envelope::Debezium, json!({"schema": {}, "payload": {"ts_ms": 2_000, "source": source}})),
        (
            Envelope::Canal,
            json!({"database": "d", "sqlType": {"id": 4}, "pkNames": ["id"], "ts": 2_000, "es": 1_000}),
        ),
        (Envelope::Maxwell, json!({"table": "t", "primary_key_columns": ["id", 1], "ts": 2})),
    ];
    let shown = events.map(|(envelope, event)| {
        let line = event.to_string();
        let column = |field: &super::EnvelopeField| {
            (&field.key["value.".len()..], field.column([line.as_bytes()].into_iter()).expect("a column"))
        };
        text_of(&RecordBatch::try_from_iter(envelope.metadata().iter().map(column)).expect("one row"))
    });
    expect![[r#"
        {"ingestion-timestamp":"1970-01-01T00:00:02Z","source.timestamp":"1970-01-01T00:00:01Z","source.database":"d\"","source.schema":null,"source.table":"t"}
        {"database":"d","table":null,"sql-type":{"id":4},"pk-names":["id"],"ingestion-timestamp":"1970-01-01T00:00:02Z","event-timestamp":"1970-01-01T00:00:01Z"}
        {"database":null,"table":"t","primary-key-columns":null,"ingestion-timestamp":"1970-01-01T00:00:02Z"}
    "#]]
    .assert_eq(&shown.concat());
}

proptest! {
    #![proptest_config(weir_testkit::cases(300))]
    #[test]
    fn damaged_event_spoils_no_other(at in any::<prop::sample::Index>(), cut in 0..20usize, put in "[ -~]?") {
        let row = json!({"v": [{"d": "BOI="}], "w": [95, 1]});
        let mut inner = decimal(2);
        inner["field"] = "d".into();
        let fields = json!([{"field": "v", "items": {"fields": [inner]}}]);
        let schema = json!({"fields": [{"field": "after", "fields": fields}]});
        let update = json!({"op": "u", "before": row, "after": row});
        let plain = json!({"v": [{"d": "12.5"}], "w": ["1"]});
        for (envelope, event) in [
            (Envelope::Debezium, json!({"schema": schema, "payload": update})),
            (Envelope::Canal, json!({"type": "UPDATE", "data": [plain, plain], "old": [{"w": null}, {}]})),
        ] {
            let (good, declared) = (event.to_string(), ["v ARRAY<ROW<d DECIMAL(4,2)>>", "w ARRAY<INT>"]);
            let (mut damaged, at) = (good.clone(), at.index(good.len()));
            damaged.replace_range(at..good.len().min(at + cut), &put);
            let alone = read(envelope, &declared, &[], &[&good]);
            let found = read(envelope, &declared, &[], &[&good, &damaged, &good]);
            // The damage may make a truncation, or an update without its old row.
            prop_assume!(!found.contains("\nstop: "));
            let (rows, bad) = found.split_at(found.find("\n2 bad-").map_or(found.len(), |at| at + 1));
            prop_assert!(alone.starts_with("-U"), "{alone}");
            prop_assert!(rows.starts_with(&alone) && rows.ends_with(&alone), "{found}");
            prop_assert!(bad.is_empty() || rows == alone.repeat(2), "{found}");
        }
    }
}
