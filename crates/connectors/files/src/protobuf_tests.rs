//! Tests of files of Protobuf messages: written and read again, restored, cut off, and with wrong settings.

use std::sync::Arc;

use arrow_array::{Int64Array, RecordBatch, StringArray};
use weir_core::{Settings, Value};
use weir_formats::schema::columns;
use weir_testkit::source_contract::{ReadAttempt, check};

use super::FileSource;
use super::settings::SourceSettings;
use super::sink_settings::SinkSettings;
use super::source_tests::{read_all, runtime, settings, splits};

const PROTO: &str = "syntax = 'proto3'; message Other {} message Row { optional string s = 3; int64 n = 7; }";

fn protobuf() -> [(&'static str, Value); 3] {
    [("format", "protobuf".into()), ("proto", PROTO.into()), ("message", "Row".into())]
}

/// The bytes that a sink writes for the numbers from 1.
fn written(count: i64) -> Vec<u8> {
    let schema = columns(&["n BIGINT NOT NULL", "s STRING"]);
    let texts: StringArray = (1..=count).map(|n| Some("x".repeat(n as usize % 200))).collect();
    let numbers = Int64Array::from_iter_values(1..=count);
    let rows = RecordBatch::try_new(Arc::clone(&schema), vec![Arc::new(numbers), Arc::new(texts)]);
    let map = settings("out".as_ref(), &protobuf());
    let sink = SinkSettings::read(&Settings::new("out", &map)).expect("is right");
    let (mut encoder, mut bytes) = (sink.encoder(&schema).expect("fits").expect("has one"), Vec::new());
    encoder.rows(&rows.expect("fits"), &mut bytes).expect("encodes");
    bytes
}

#[test]
fn messages_have_the_numbers_of_their_type_and_their_length_before_them() {
    assert_eq!(written(1), [5, 7 << 3, 1, 3 << 3 | 2, 1, b'x']);
}

#[test]
fn restored_readers_give_each_message_once_and_a_cut_off_one_is_bad() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut bytes = written(500);
    bytes.pop();
    std::fs::write(directory.path().join("rows.binpb"), bytes).expect("writes");
    let map = settings(directory.path(), &protobuf());
    assert_eq!(read_all(&map, 2).expect("reads").numbers(), Vec::from_iter(1..500));
    let attempts = [(1, 7, 9), (2, 50, 3)];
    let attempts =
        attempts.map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
    let output = runtime().block_on(async {
        check(&FileSource, &map, splits(&map, 2).await.expect("lists"), None, &attempts).await
    });
    let bad: Vec<_> = output.bad.iter().map(|bad| bad.message.as_str()).collect();
    assert_eq!(bad, ["record 500: the file ends in the middle of this message"]);
}

#[test]
fn bare_message_is_told_that_it_needs_its_length() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, bare) = (directory.path().join("row.binpb"), written(1).split_off(1));
    std::fs::write(&path, &bare).expect("writes");
    let map = settings(&path, &protobuf());
    let read = read_all(&map, 1).expect("reads");
    assert!(read.bad[0].message.contains("put its length before it"), "{}", read.bad[0].message);
    std::fs::write(&path, [vec![bare.len() as u8], bare].concat()).expect("writes");
    assert_eq!(read_all(&map, 1).expect("reads").numbers(), [1]);
}

#[test]
fn length_beyond_the_limit_stops_the_job() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("rows.binpb"), vec![0xf7; 20_000]).expect("writes");
    let mut map = settings(directory.path(), &protobuf());
    map.insert("max_line_bytes".to_owned(), Value::Integer(1000));
    assert_eq!(read_all(&map, 1).err().map(|error| error.code), Some("file-damaged"));
}

#[test]
fn column_without_a_field_is_refused() {
    let mut map = settings("in".as_ref(), &protobuf());
    map.insert("message".to_owned(), "Other".into());
    let given = Settings::new("in", &map);
    SourceSettings::read(&given);
    assert_eq!(given.finish()[0].reason, "the message Other has no field 'n'");
}
