//! Tests of the JSON decoder: compared with serde_json, with fields in other orders, and with damaged bytes.

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int32Array, Int64Array, RecordBatch, StringArray};
use arrow_schema::{Field, Schema, SchemaRef};
use expect_test::{Expect, expect};
use proptest::prelude::*;
use serde_json::{Map, Number, Value, json};
use weir_connector_api::JsonRows;

use super::{Decoder, Encoder};
use crate::convert::Conversion;
use crate::messages::EncodeMessages;
use crate::notation::Notation;
use crate::{BadText, Decode, DecodePosition, Encode};

fn schema(columns: &[(&str, &str)]) -> SchemaRef {
    let fields = columns.iter().map(|(name, type_name)| {
        let nullable = !type_name.ends_with("NOT NULL");
        let type_name = type_name.trim_end_matches("NOT NULL");
        Field::new(*name, weir_core::data_type::parse(type_name).expect("a type"), nullable)
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Decodes everything, `rows_max` rows at a time.
fn decode(schema: &SchemaRef, text: &[u8], rows_max: usize) -> (Vec<RecordBatch>, Vec<BadText>) {
    let mut decoder = Decoder::new(Arc::clone(schema), 10_000).expect("types fit");
    let (mut position, mut bad, mut batches) = (DecodePosition::default(), Vec::new(), Vec::new());
    while position.at < text.len() {
        decoder.decode(text, &mut position, rows_max, &mut bad).expect("decodes");
        if decoder.rows() > 0 {
            batches.push(decoder.take().expect("a batch"));
        }
    }
    (batches, bad)
}

fn encode(batches: &[RecordBatch]) -> String {
    let mut out = Vec::new();
    for batch in batches {
        Encoder::new(batch.schema_ref()).rows(batch, &mut out).expect("encodes");
    }
    String::from_utf8(out).expect("JSON is UTF-8")
}

fn check(columns: &[(&str, &str)], text: &str, expected: Expect) {
    let (batches, bad) = decode(&schema(columns), text.as_bytes(), 2);
    let bad = bad.iter().map(|bad| format!("bad line {}: {}\n", bad.position.lines + 1, bad.message));
    expected.assert_eq(&(encode(&batches) + &bad.collect::<String>()));
}

#[test]
fn offset_needs_no_colon_at_any_depth() {
    check(
        &[("t", "TIMESTAMP"), ("r", "ROW<t TIMESTAMP>"), ("a", "ARRAY<TIMESTAMP>")],
        r#"{"t":"2031-05-01T06:00-0330","r":{"t":"2031-05-01T06:00:00-0330"},"a":["2031-05-01 06:00+02"]}"#,
        expect![[r#"
            {"t":"2031-05-01T09:30:00Z","r":{"t":"2031-05-01T09:30:00Z"},"a":["2031-05-01T04:00:00Z"]}
        "#]],
    );
}

#[test]
fn date_that_flink_would_not_read_is_read_by_the_pattern_that_its_error_asks_for() {
    let schema = schema(&[("paid", "DATE")]);
    let read = |settings: &[(String, weir_core::Value)]| {
        let settings = settings.iter().cloned().collect();
        let notation = Notation::read(&weir_core::Settings::new("in", &settings), "json", &schema);
        let decoder = Decoder::new(Arc::clone(&schema), 100).expect("types fit");
        let (mut decoder, mut bad) =
            (decoder.converting(Conversion::Cast).with_notation(&notation), Vec::new());
        let line = b"{\"paid\":\"19/04/2031\"}\n";
        decoder.decode(line, &mut DecodePosition::default(), 9, &mut bad).expect("decodes");
        bad.pop().map_or_else(|| encode(&[decoder.take().expect("a batch")]), |bad| bad.message)
    };
    assert!(read(&[]).contains("'weir.source.timestamps', like '{paid: dd/MM/yyyy}'"));
    let pattern = weir_core::Value::from([("paid", "dd/MM/yyyy".into())]);
    assert_eq!(read(&[("timestamps".to_owned(), pattern)]), "{\"paid\":\"2031-04-19\"}\n");
}

#[test]
fn name_in_another_case_is_read_if_the_exact_name_is_absent() {
    let schema = schema(&[("id", "INT"), ("r", "ROW<n INT>"), ("ab", "INT"), ("AB", "INT")]);
    let lines = [
        r#"{"ID":1,"R":{"N":2}}"#,
        r#"{"ID":"x","id":1,"r":{"N":"x","n":2}}"#,
        r#"{"id":1,"Id":3,"r":{"n":2,"N":3},"Ab":4}"#,
    ];
    // Enough lines of each kind to be read as alike.
    let text = lines.map(|line| format!("{line}\n").repeat(20)).concat().repeat(2);
    let (batches, bad) = decode(&schema, text.as_bytes(), 1000);
    assert!(bad.is_empty());
    assert_eq!(encode(&batches), "{\"id\":1,\"r\":{\"n\":2},\"ab\":null,\"AB\":null}\n".repeat(120));
}

#[test]
fn fields_come_in_any_order_and_may_be_missing_or_unknown() {
    check(
        &[("id", "STRING"), ("n", "BIGINT"), ("x", "DOUBLE")],
        concat!(
            "{\"id\":\"a\",\"n\":1,\"x\":1.5}\n",
            "{\"n\":-2,\"other\":{\"deep\":[1,{\"x\":null}],\"e\":{}},\"id\":\"b\"}\n",
            "  { \"x\" : 3e2 , \"id\" : \"c \\u00e9\\ud83d\\ude00\\n\" }  \r\n",
            "\n   \n{}\n",
            "{\"id\":\"first\",\"id\":\"last\",\"\\u006e\":7,\"x\":null}\n",
            "{\"x\":9007199254740993,\"n\":9223372036854775807}",
        ),
        expect![[r#"
            {"id":"a","n":1,"x":1.5}
            {"id":"b","n":-2,"x":null}
            {"id":"c é😀\n","n":null,"x":300.0}
            {"id":null,"n":null,"x":null}
            {"id":"last","n":7,"x":null}
            {"id":null,"n":9223372036854775807,"x":9007199254740992.0}
        "#]],
    );
}

#[test]
fn bad_lines_do_not_affect_others() {
    check(
        &[("id", "STRING"), ("n", "BIGINT"), ("s", "SMALLINT"), ("k", "INT NOT NULL")],
        concat!(
            "{\"id\":\"good\",\"k\":1}\n",
            "nonsense\n[1]\n{\"id\":1,\"k\":1}\n{\"id\":\"a\",\"n\":1.0,\"k\":1}\n\
             {\"n\":9223372036854775808,\"k\":1}\n",
            "{\"s\":32768,\"k\":1}\n{\"id\":\"x\",\"k\":1} tail\n{\"id\":\"open\n{\"id\":\"\\q\",\"k\":1}\n",
            "{\"id\":\"a\"}\n{\"k\":null}\n{\"k\":1,}\n{\"k\":01}\n{\"z\":[1,],\"k\":1}\n\
             {\"z\":tru,\"k\":1}\n",
            "{\"id\":\"\\ud800\",\"k\":1}\n{\"id\":\"tab\there\",\"k\":1}\n{\"k\":1\n",
            "{\"id\":\"good too\",\"k\":2}\n",
        ),
        expect![[r#"
            {"id":"good","n":null,"s":null,"k":1}
            {"id":"good too","n":null,"s":null,"k":2}
            bad line 2: byte 1: expected an object
            bad line 3: byte 1: expected an object
            bad line 4: column 'id' (STRING), byte 7: expected a text
            bad line 5: column 'n' (BIGINT), byte 15: expected a whole number, found one with a fraction or exponent
            bad line 6: column 'n' (BIGINT), byte 6: the number is too large for its type
            bad line 7: column 's' (SMALLINT), byte 6: the number is too large for its type
            bad line 8: byte 18: unexpected text after the object
            bad line 9: column 'id' (STRING), byte 12: the text is not closed by a quote
            bad line 10: column 'id' (STRING), byte 8: an escape that JSON does not know
            bad line 11: column 'k' (INT), byte 11: the field is missing and the column is NOT NULL
            bad line 12: column 'k' (INT), byte 6: null in a column that is NOT NULL
            bad line 13: byte 8: expected a field name in quotes
            bad line 14: column 'k' (INT), byte 6: a number with leading zeros
            bad line 15: byte 9: expected a value
            bad line 16: byte 6: expected a value
            bad line 17: column 'id' (STRING), byte 8: an escape \u that is half of a pair
            bad line 18: column 'id' (STRING), byte 11: a control character inside a text
            bad line 19: byte 7: expected a comma or the end of the object
        "#]],
    );
}

#[test]
fn every_type_is_read() {
    check(
        &[
            ("b", "BOOLEAN"),
            ("f", "FLOAT"),
            ("d", "DECIMAL(10,3)"),
            ("day", "DATE"),
            ("t", "TIMESTAMP(3)"),
            ("a", "ARRAY<BIGINT>"),
            ("r", "ROW<x DOUBLE, y ARRAY<ROW<z STRING>>>"),
        ],
        concat!(
            "{\"b\":true,\"f\":0.1,\"d\":12.5,\"day\":\"2018-08-01\",\"t\":1533099600123,\"a\":[1,null,3],",
            "\"r\":{\"y\":[{\"z\":\"a\"},null,{}],\"x\":1,\"x\":2}}\n",
            "{\"b\":false,\"f\":\"NaN\",\"d\":\"-0.001\",\"t\":\"2018-08-01T05:00:00Z\",",
            "\"a\":[],\"r\":null}\n",
            "{\"b\":1}\n{\"f\":1e39}\n{\"d\":1e7}\n{\"day\":\"2018-13-01\"}\n{\"t\":253402300800000}\n",
            "{\"a\":[1,2,\"x\"],\"b\":true}\n{\"r\":{\"x\":1,\"y\":[{\"z\":\"kept?\"},{\"z\":1}]}}\n\
             {\"r\":{}}\n",
        ),
        expect![[r#"
            {"b":true,"f":0.1,"d":12.500,"day":"2018-08-01","t":"2018-08-01T05:00:00.123Z","a":[1,null,3],"r":{"x":2.0,"y":[{"z":"a"},null,{"z":null}]}}
            {"b":false,"f":"NaN","d":-0.001,"day":null,"t":"2018-08-01T05:00:00Z","a":[],"r":null}
            {"b":null,"f":null,"d":null,"day":null,"t":null,"a":null,"r":{"x":null,"y":null}}
            bad line 3: column 'b' (BOOLEAN), byte 6: expected true or false
            bad line 4: column 'f' (FLOAT), byte 6: the number is too large for its type
            bad line 5: column 'd' (DECIMAL(10,3)), byte 6: the number has more digits than the DECIMAL's precision
            bad line 6: column 'day' (DATE), byte 8: expected a date like "2018-08-01"
            bad line 7: column 't' (TIMESTAMP(6)), byte 6: the timestamp is no valid time of the years 1 to 9999
            bad line 8: column 'a' (ARRAY<BIGINT>), byte 11: expected a whole number
            bad line 9: column 'r' (ROW<x DOUBLE, y ARRAY<ROW<z STRING>>>), byte 37: expected a text
        "#]],
    );
}

#[test]
fn long_lines_and_foreign_bytes_are_bad() {
    let columns = schema(&[("id", "STRING")]);
    let mut text =
        format!("{{\"id\":\"{}\"}}\n{{\"id\":\"\u{e9}\"}}\n{{\"id\":\"", "x".repeat(10_000)).into_bytes();
    text.extend_from_slice(b"\xff\"}\n{\"id\":\"ok\"}\n");
    let (batches, bad) = decode(&columns, &text, 10);
    assert_eq!(encode(&batches), "{\"id\":\"é\"}\n{\"id\":\"ok\"}\n");
    let bad: Vec<_> = bad.iter().map(|bad| (bad.code, bad.message.as_str())).collect();
    assert_eq!(
        bad,
        [
            ("bad-record-too-long", "the line has 10009 bytes, more than 10000 (max_line_bytes)"),
            ("bad-record-json", "byte 8: not UTF-8"),
        ]
    );
}

const WIDE: [(&str, &str); 6] = [
    ("i", "BIGINT"),
    ("x", "DOUBLE"),
    ("s", "STRING"),
    ("b", "BOOLEAN"),
    ("a", "ARRAY<INT>"),
    ("r", "ROW<k STRING>"),
];

fn values() -> impl Strategy<Value = Map<String, Value>> {
    let float = any::<f64>().prop_filter("finite", |number| number.is_finite());
    let fields = (
        proptest::option::of(any::<i64>()),
        proptest::option::of(float),
        proptest::option::of("\\PC{0,12}|[\\x00-\\x7f]{0,9}"),
        proptest::option::of(any::<bool>()),
        proptest::option::of(proptest::collection::vec(proptest::option::of(any::<i32>()), 0..4)),
        proptest::option::of(proptest::option::of("[a-z\"]{0,3}")),
    );
    (fields, any::<u64>(), any::<u8>()).prop_map(|((i, x, s, b, a, r), order, absent)| {
        let mut entries = vec![
            ("i", json!(i)),
            ("x", x.and_then(Number::from_f64).map_or(Value::Null, Value::Number)),
            ("s", json!(s)),
            ("b", json!(b)),
            ("a", json!(a)),
            ("r", r.map_or(Value::Null, |k| json!({ "k": k }))),
            ("stranger", json!({"deep": [s, {"x": a}], "n": i})),
        ];
        let shift = order as usize % entries.len();
        entries.rotate_left(shift);
        entries.retain(|(name, value)| !(value.is_null() && absent % 2 == 0) || *name == "stranger");
        entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    })
}

/// The expected result of a row: the declared columns in order, missing ones null.
fn expected(row: &Map<String, Value>) -> Value {
    let fields =
        WIDE.iter().map(|(name, _)| ((*name).to_owned(), row.get(*name).cloned().unwrap_or(Value::Null)));
    Value::Object(fields.collect())
}

/// Whether serde_json accepts a line as an object.
fn serde_accepts(line: &[u8]) -> bool {
    matches!(serde_json::from_slice::<Value>(line), Ok(Value::Object(_)))
}

/// What a decoder has learnt from earlier lines must not change what a line means.
fn check_lines_are_read_as_alone(schema: &SchemaRef, lines: &[&[u8]], rows_max: usize) {
    let (mut rows, mut bad, mut position) = (String::new(), Vec::new(), DecodePosition::default());
    for line in lines {
        let (batches, own) = decode(schema, line, 1);
        rows += &encode(&batches);
        bad.extend(own.into_iter().map(|own| BadText { position, ..own }));
        position = DecodePosition { at: position.at + line.len() + 1, lines: position.lines + 1 };
    }
    let text = lines.join(&b'\n');
    let (batches, together) = decode(schema, &text, rows_max);
    assert!(batches.iter().all(|batch| batch.num_rows() <= rows_max));
    assert_eq!((encode(&batches), together), (rows, bad), "{}", String::from_utf8_lossy(&text));
}

#[test]
fn line_that_differs_anywhere_from_those_around_it_is_read_as_alone() {
    let long = "a_name_of_more_than_thirty_two_bytes";
    let columns = [("i", "INT NOT NULL"), ("s", "STRING"), ("a", "ARRAY<INT>"), (long, "INT"), ("no", "INT")];
    let good = format!(r#"{{"s":"a\tb", "i": 1,"u":[{{"x":"é"}}],"a":[1,2],"{long}":null }}"#);
    let too_long = format!("\"{}\"", "x".repeat(10_000));
    let changes = [(": 1", ": null"), ("\"é\"", &too_long), ("\"u\"", "\"i\":2,\"u\""), (" }", "} 1")];
    let mut others = changes.map(|(from, to)| good.replace(from, to).into_bytes()).to_vec();
    let (schema, good) = (schema(&columns), good.as_bytes());
    for at in 0..good.len() {
        others
            .extend([&b""[..], b"7", b"\"", b"\xff"].map(|new| [&good[..at], new, &good[at + 1..]].concat()));
    }
    for other in &others {
        check_lines_are_read_as_alone(
            &schema,
            &[good, good, good, good, other, other, other, other, good],
            8,
        );
    }
}

/// Reads values as a column of a type, and skips them. Lines at the end have no room for a window, so a long
/// blank one follows.
fn check_values_are_read_as_alone(type_name: &str, values: &[&[u8]]) {
    let mut lines: Vec<_> = values.iter().map(|value| [b"{\"v\":", *value, b",\"n\":1}"].concat()).collect();
    lines.push(vec![b' '; 200]);
    let lines: Vec<_> = lines.iter().map(Vec::as_slice).collect();
    for name in ["v", "other"] {
        check_lines_are_read_as_alone(&schema(&[(name, type_name), ("n", "BIGINT")]), &lines, 100);
    }
}

#[test]
fn usual_value_with_any_byte_changed_is_read_as_alone() {
    for (type_name, good) in [
        ("TIMESTAMP(3)", &b"\"9999-12-31 23:59:59.999\""[..]),
        ("TIMESTAMP(3)", b"\"0001-01-01T00:00:01.234Z\""),
        ("STRING", b"\"ant\""),
        ("BIGINT", b"-105"),
        ("DOUBLE", b"-10.25"),
    ] {
        for (at, byte) in (0..good.len()).flat_map(|at| b"0269/:.-eZz \"\\\0\x1f\xff".map(|byte| (at, byte)))
        {
            let other = [&good[..at], &[byte], &good[at + 1..]].concat();
            check_values_are_read_as_alone(type_name, &[good, good, good, good, &other, good]);
        }
    }
}

#[test]
fn shortest_lines_fill_the_largest_groups() {
    let lines = [&b"{}"[..], b"{}", b"{ }"].repeat(100);
    check_lines_are_read_as_alone(&schema(&[]), &lines, 1000);
}

/// A type, and values around the limits of its windows. Some are bad.
fn usual_values() -> impl Strategy<Value = (&'static str, Vec<String>)> {
    let kinds = vec![
        ("STRING", r#""[ !#a-zé]{0,34}""#),
        ("STRING", r#""[a-z]{0,140}""#),
        ("BIGINT", "-?[0-9]{1,20}"),
        ("DOUBLE", r"-?[0-9]{1,9}(\.[0-9]{1,30})?(e-?[0-9]{1,3})?"),
        ("TIMESTAMP(3)", r#""2024-02-29 23:5[89]:[0-6][0-9]\.[0-9]{3}(||Z|4{0,3}(-01:00)?)""#),
    ];
    prop::sample::select(kinds).prop_flat_map(|(type_name, usual)| {
        let other = r#"null| 1|1700000000000|"NaN"|"[a-z]{0,130}(\\n|\\|\\"|\t|")[a-z]{0,3}""#;
        (Just(type_name), prop::collection::vec(prop_oneof![9 => usual, 1 => other], 1..24))
    })
}

fn number_of_any_length() -> impl Strategy<Value = i64> + Clone {
    let near_power = (0u32..19, -1i64..2).prop_map(|(power, more)| 10i64.pow(power) + more);
    prop_oneof![(any::<i64>(), 0..64).prop_map(|(number, shift)| number >> shift), near_power]
}

proptest! {
    #[test]
    fn usual_values_are_read_as_alone((type_name, values) in usual_values()) {
        check_values_are_read_as_alone(type_name, &values.iter().map(String::as_bytes).collect::<Vec<_>>());
    }

    #[test]
    fn sinks_write_the_bytes_that_bad_records_have(
        numbers in prop::collection::vec(prop::option::weighted(0.9, number_of_any_length()), 12),
        doubles in prop::collection::vec(prop::num::f64::ANY, 12),
        mut texts in prop::collection::vec(prop::option::of("[ !#a-zé]{0,40}"), 12),
        (marked, mark) in (0usize..12, r#"["\\\x00\n\x1f]?"#),
        (name, from) in ("[a-z\"]{0,40}", 0usize..=12),
    ) {
        texts[marked].get_or_insert_default().push_str(&mark);
        let mut columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from(numbers.clone())),
            Arc::new(Int32Array::from_iter(numbers.iter().map(|number| Some((*number)? as i32)))),
            Arc::new(Float64Array::from(doubles)),
            Arc::new(StringArray::from(texts)),
        ];
        for unit in [1.0, -1e2, 1e6, 1e7] {
            let parts = numbers.iter().map(|number| Some((*number)? as f64 / unit));
            columns.push(Arc::new(Float64Array::from_iter(parts)));
        }
        let rows = RecordBatch::try_from_iter(columns.into_iter().map(|column| (&name, column)))?;
        let (rows, mut plain) = (rows.slice(from, 12 - from), Vec::new());
        JsonRows::new(rows.schema_ref()).write(&rows, &mut plain)?;
        let messages = Encoder::new(rows.schema_ref()).messages(&rows).expect("encodes");
        prop_assert_eq!(String::from_utf8_lossy(&messages.bytes), String::from_utf8_lossy(&plain));
        let ends: Vec<_> = memchr::memchr_iter(b'\n', &plain).map(|end| (end, end + 1)).collect();
        prop_assert_eq!(messages.ends, ends);
    }

    #[test]
    fn lines_are_read_as_alone(rows in proptest::collection::vec(values(), 1..12), rows_max in 1usize..9) {
        let lines: Vec<String> = rows.iter().map(|row| expected(row).to_string()).collect();
        let lines: Vec<&[u8]> = lines.iter().map(String::as_bytes).collect();
        check_lines_are_read_as_alone(&schema(&WIDE), &lines, rows_max);
    }
}

proptest! {
    #[test]
    fn rows_survive_the_round_trip(
        rows in proptest::collection::vec(values(), 1..12),
        rows_max in 1usize..5,
    ) {
        let text: String = rows.iter().map(|row| format!("{}\n", Value::Object(row.clone()))).collect();
        let (batches, bad) = decode(&schema(&WIDE), text.as_bytes(), rows_max);
        prop_assert_eq!(bad, vec![]);
        prop_assert!(batches.iter().all(|batch| batch.num_rows() <= rows_max));
        let encoded = encode(&batches);
        for (line, row) in encoded.lines().zip(&rows) {
            // serde_json parses the floats of both sides once more, so that only the decoder can differ.
            let decoded: Value = serde_json::from_str(line).expect("JSON");
            let row: Value = serde_json::from_str(&expected(row).to_string()).expect("JSON");
            prop_assert_eq!(decoded, row);
        }
        prop_assert_eq!(encoded.lines().count(), rows.len());
    }

    #[test]
    fn mutated_lines_are_accepted_if_serde_json_accepts_them(
        row in values(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
        other in "[{}\\[\\]\",:0-9eE.tn\\\\ -]{0,3}",
    ) {
        // No declared columns: only the grammar counts.
        let mut line = Value::Object(row).to_string().into_bytes();
        let index = at.index(line.len());
        line[index] = byte;
        line.splice(index..index, other.bytes());
        line.retain(|byte| *byte != b'\n');
        prop_assume!(!line.trim_ascii_start().starts_with(b"["));
        let (batches, bad) = decode(&schema(&[]), &line, 10);
        let accepted = batches.iter().map(RecordBatch::num_rows).sum::<usize>();
        let is_blank = line.iter().all(|byte| b" \t\r".contains(byte));
        prop_assert_eq!(accepted + bad.len(), usize::from(!is_blank));
        let huge_number = line.windows(3).any(|w| w[0].is_ascii_digit() && w[1].eq_ignore_ascii_case(&b'e'))
            || line.split(|b| !b.is_ascii_digit()).any(|digits| digits.len() > 300);
        if !huge_number {
            prop_assert_eq!(accepted == 1, serde_accepts(&line), "{}", String::from_utf8_lossy(&line));
        }
    }

    #[test]
    fn mutated_lines_never_affect_their_neighbours(
        row in values(),
        at in any::<prop::sample::Index>(),
        bytes in proptest::collection::vec(any::<u8>(), 0..4),
    ) {
        let good = "{\"i\":1,\"a\":[7],\"r\":{\"k\":\"z\"},\"s\":\"same\"}";
        let mut line = Value::Object(row).to_string().into_bytes();
        let index = at.index(line.len());
        line.splice(index..index + 1, bytes.into_iter().filter(|byte| *byte != b'\n'));
        prop_assume!(!line.trim_ascii_start().starts_with(b"["));
        let text = [good.as_bytes(), b"\n", &line, b"\n", good.as_bytes()].concat();
        let (batches, bad) = decode(&schema(&WIDE), &text, 10);
        let encoded = encode(&batches);
        let lines: Vec<&str> = encoded.lines().collect();
        let is_blank = line.iter().all(|byte| b" \t\r".contains(byte));
        prop_assert_eq!(lines.len() + bad.len(), 3 - usize::from(is_blank));
        prop_assert!(lines[0].contains("\"same\"") && lines[0] == lines[lines.len() - 1]);
    }
}

#[test]
fn maps_are_objects_with_any_fields() {
    check(
        &[("tags", "MAP<STRING, ARRAY<INT>>"), ("n", "INT")],
        concat!(
            "{\"tags\":{\"a\\n\":[1,null], \"\" : null},\"n\":1}\n",
            "{\"tags\":{}}\n{\"tags\":null}\n",
            "{\"tags\":[1]}\n{\"tags\":{\"a\":[\"x\"]}}\n{\"tags\":{\"a\":[1],}}\n{\"n\":2}\n",
        ),
        expect![[r#"
            {"tags":{"a\n":[1,null],"":null},"n":1}
            {"tags":{},"n":null}
            {"tags":null,"n":null}
            {"tags":null,"n":2}
            bad line 4: column 'tags' (MAP<STRING, ARRAY<INT>>), byte 9: expected an object
            bad line 5: column 'tags' (MAP<STRING, ARRAY<INT>>), byte 15: expected a whole number
            bad line 6: column 'tags' (MAP<STRING, ARRAY<INT>>), byte 18: expected a text
        "#]],
    );
}

#[test]
fn unknown_fields_are_refused_by_choice() {
    let schema = schema(&[("id", "BIGINT"), ("at", "ROW<x INT>")]);
    let decoder = Decoder::new(Arc::clone(&schema), 10_000).expect("types fit");
    let mut decoder = decoder.refusing_unknown(true);
    let text = b"{\"id\":1,\"at\":{\"x\":1}}\n{\"id\":1,\"y\":2}\n{\"id\":1,\"at\":{\"x\":1,\"y\":2}}\n";
    let (mut position, mut bad) = (DecodePosition::default(), Vec::new());
    decoder.decode(text, &mut position, 100, &mut bad).expect("decodes");
    let bad: Vec<String> = bad.into_iter().map(|bad| bad.message).collect();
    expect![[r#"
        byte 13: the schema does not declare this field: 'y'
        column 'at' (ROW<x INT>), byte 25: the schema does not declare this field: 'y'"#]]
    .assert_eq(&bad.join("\n"));
    assert_eq!(decoder.rows(), 1);
}

#[test]
fn missing_fields_are_refused_by_choice_and_nulls_are_not() {
    let schema = schema(&[("id", "BIGINT"), ("at", "ARRAY<ROW<x INT, y INT>>")]);
    let mut decoder = Decoder::new(schema, 10_000).expect("types fit").refusing_missing(true);
    let text = r#"{"id":null,"at":null}
{"id":1,"at":[{"x":null,"y":2}]}
{"id":2,"at":[{"x":1,"y":2},{"y":2}]}
{"id":3,"at":[{}]}
{"id":4,"id":4}
{"at":[null],"id":5}
"#;
    let (mut position, mut bad) = (DecodePosition::default(), Vec::new());
    decoder.decode(text.as_bytes(), &mut position, 100, &mut bad).expect("decodes");
    let bad: Vec<String> = bad.into_iter().map(|bad| bad.message).collect();
    expect![[r#"
        column 'at' (ARRAY<ROW<x INT, y INT>>), byte 35: a field of the row is missing, and missing fields are refused
        column 'at' (ARRAY<ROW<x INT, y INT>>), byte 16: a field of the row is missing, and missing fields are refused
        column 'at' (ARRAY<ROW<x INT, y INT>>), byte 16: the field is missing, and missing fields are refused"#]]
    .assert_eq(&bad.join("\n"));
    assert_eq!(decoder.take().expect("a batch").num_rows(), 3);
}
