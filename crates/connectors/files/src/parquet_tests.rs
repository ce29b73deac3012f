//! Tests of Parquet files as a source: their types, rows that do not fit, and restores at any point.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use arrow_array::builder::{
    Int64Builder, ListBuilder, MapBuilder, StringBuilder, TimestampMicrosecondBuilder, UInt64Builder,
};
use arrow_array::types::Int32Type;
use arrow_array::{
    ArrayRef, DictionaryArray, Float64Array, Int64Array, RecordBatch, StringArray, TimestampNanosecondArray,
};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::Int96;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use proptest::prelude::*;
use weir_connector_api::SourceEvent;
use weir_core::Value;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{ReadAttempt, SourceOutput, check, context, read};

use super::FileSource;
use super::source_tests::{runtime, settings, splits};

/// Writes a file with row groups of 70 rows.
pub(super) fn write(path: &Path, columns: Vec<(&str, ArrayRef)>) {
    let columns = columns.into_iter().map(|(name, column)| (name, column, true));
    let rows = RecordBatch::try_from_iter_with_nullable(columns).expect("as many of each");
    let properties = WriterProperties::builder().set_max_row_group_row_count(Some(70)).build();
    let file = File::create(path).expect("creates");
    let mut writer = ArrowWriter::try_new(file, rows.schema(), Some(properties)).expect("types fit");
    writer.write(&rows).expect("writes");
    writer.close().expect("writes");
}

fn schema(declared: &[&str]) -> (&'static str, Value) {
    ("schema", Value::List(declared.iter().map(|column| (*column).into()).collect()))
}

fn read_file(path: &Path, more: &[(&str, Value)]) -> Result<SourceOutput, (&'static str, String)> {
    let settings = settings(path, more);
    runtime().block_on(async {
        let splits = splits(&settings, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&settings, splits, 1, 100)).await.expect("opens");
        let mut output = SourceOutput::default();
        let read = read(reader.as_mut(), usize::MAX, &mut output).await;
        read.map_err(|error| (error.code, weir_core::error::report(&error))).map(|()| output)
    })
}

proptest! {
    #![proptest_config(weir_testkit::cases(30))]
    /// Each eleventh row has no `n`, which is NOT NULL, and each seventh has one that is too large.
    #[test]
    fn restored_readers_continue_where_the_old_ones_stopped(
        counts in proptest::collection::vec(0i64..300, 1..3),
        rate in prop_oneof![Just(0), Just(1_000)],
        attempts in proptest::collection::vec((1usize..3, 1usize..60, 0usize..20), 0..4),
    ) {
        let directory = tempfile::tempdir().expect("a directory");
        for (index, count) in counts.iter().enumerate() {
            let number = |n: i64| (n % 11 > 0).then_some(if n % 7 == 0 { 1 << 40 } else { n });
            let numbers: ArrayRef = Arc::new((0..*count).map(number).collect::<Int64Array>());
            write(&directory.path().join(format!("{index}.parquet")), vec![("n", numbers)]);
        }
        let rate = ("rate", Value::Integer(rate));
        let more = [("format", "parquet".into()), schema(&["n INT NOT NULL", "s STRING"]), rate];
        let settings = settings(directory.path(), &more);
        let attempt = |(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events };
        let attempts: Vec<_> = attempts.into_iter().map(attempt).collect();
        let output = runtime().block_on(async {
            let splits = splits(&settings, 2).await.expect("lists");
            check(&FileSource, &settings, splits, None, &attempts).await
        });
        let bad = |count: &i64| (0..*count).filter(|n| n % 11 == 0 || n % 7 == 0).count();
        let rows: usize = output.rows.values().map(Vec::len).sum();
        prop_assert_eq!(output.bad.len(), counts.iter().map(bad).sum::<usize>());
        prop_assert_eq!((rows + output.bad.len()) as i64, counts.iter().sum::<i64>());
    }
}

#[test]
fn types_of_other_programs_are_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.parquet");
    let mut map = MapBuilder::new(None, StringBuilder::new(), Int64Builder::new());
    for n in 0..3 {
        map.keys().append_value("k");
        map.values().append_value(n);
        map.append(true).expect("as many keys");
    }
    let words = ["a", "b", "a"];
    let texts: ArrayRef = Arc::new(StringArray::from(words.to_vec()));
    write(
        &path,
        vec![
            ("word", Arc::new(words.into_iter().collect::<DictionaryArray<Int32Type>>())),
            ("at", Arc::new(TimestampNanosecondArray::from(vec![Some(1_500), None, Some(-1)]))),
            ("millis", Arc::new(Int64Array::from(vec![1, 2, 3]))),
            ("extra", Arc::new(map.finish())),
            ("unread", texts),
        ],
    );
    let declared =
        ["extra MAP<STRING, BIGINT>", "later INT", "word STRING", "at TIMESTAMP", "millis TIMESTAMP"];
    let output = read_file(&path, &[schema(&declared)]).expect("it is whole");
    expect_test::expect![[r#"
        [{key: k, value: 0}],,a,1970-01-01T00:00:00.000001Z,1970-01-01T00:00:00.001Z
        [{key: k, value: 1}],,b,,1970-01-01T00:00:00.002Z
        [{key: k, value: 2}],,a,1969-12-31T23:59:59.999999Z,1970-01-01T00:00:00.003Z"#]]
    .assert_eq(&output.rows.into_values().flatten().collect::<Vec<_>>().join("\n"));

    let refused = |declared: &str| {
        let (code, message) = read_file(&path, &[schema(&[declared])]).expect_err("it does not fit");
        format!("{code}: {}\n", message.replace(directory.path().to_str().expect("UTF-8"), "DIR"))
    };
    let found = [refused("word INT"), refused("gone INT NOT NULL"), refused("gone INT")];
    std::fs::write(&path, "{}\n").expect("writes");
    let found = found.concat() + &refused("word STRING");
    expect_test::expect![[r#"
        file-header: 'DIR/a.parquet': its column 'word' is Dictionary(Int32, Utf8), and the job has INT
        file-header: 'DIR/a.parquet': it has no column 'gone', which is NOT NULL
        file-header: 'DIR/a.parquet': it has none of the columns
        file-damaged: 'DIR/a.parquet' is no Parquet file, or a damaged one: copy it again: EOF: Parquet file too small. Size is 3 but need 8
    "#]].assert_eq(&found);
}

/// Reads `events` events of a file, puts another one in its place, and reads on.
fn read_replaced(events: usize, rate: i64, numbers: impl Fn(bool) -> Int64Array) -> Option<&'static str> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.parquet");
    write(&path, vec![("n", Arc::new(numbers(false)))]);
    let size = || std::fs::metadata(&path).expect("it is there").len();
    let before = size();
    let settings = settings(&path, &[("rate", Value::Integer(rate))]);
    runtime().block_on(async {
        let mut all = splits(&settings, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&settings, all.clone(), 1, 50)).await.expect("opens");
        read(reader.as_mut(), events, &mut SourceOutput::default()).await.expect("reads");
        all[0].position = reader.positions().expect("positions").remove(0).position;
        write(&path, vec![("n", Arc::new(numbers(true)))]);
        assert_eq!(size(), before, "a file of another size is easy to tell");
        let mut reader = FileSource.reader(context(&settings, all, 1, 50)).await.expect("opens");
        read(reader.as_mut(), 1, &mut SourceOutput::default()).await.err().map(|error| error.code)
    })
}

#[test]
fn another_file_under_the_old_name_is_an_error() {
    let changed = Some("file-changed");
    let moved = |is_other| (0..200).map(|n| Some(n + if is_other { 7 } else { 0 })).collect();
    assert_eq!(read_replaced(1, 0, moved), changed);
    assert_eq!(read_replaced(1, 1_000, moved), changed, "in the middle of the first batch");
    let first_is_bad =
        |is_other| (0..200).map(|n| (n > 0).then_some(n + if is_other { 7 } else { 0 })).collect();
    assert_eq!(read_replaced(1, 0, first_is_bad), changed, "after a bad record and before the first rows");
    let differs_early =
        |is_other| (0..9_000).map(|n| Some(if n == 0 && is_other { -1 } else { n })).collect();
    assert_eq!(read_replaced(1, 0, differs_early), changed, "the footer is long, and its end is the same");
    assert_eq!(read_replaced(1, 0, |_| (0..200).map(Some).collect()), None, "it was only touched");
}

/// Spark and Hive wrote times like these, with the year 9999 for "never".
#[test]
fn old_timestamps_of_all_years_are_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.parquet");
    let schema = "message m {
        required group r { required int32 n; required int96 at; }
        required int64 nanos (TIMESTAMP(NANOS,true));
        required int96 at;
    }";
    let schema = Arc::new(parse_message_type(schema).expect("a schema"));
    let file = File::create(&path).expect("creates");
    let mut writer = SerializedFileWriter::new(file, schema, Default::default()).expect("writes");
    let mut group = writer.next_row_group().expect("writes");
    // Nanoseconds of the day, and the day.
    let never = Int96::from(vec![1_000, 0, 5_373_484]);
    while let Some(mut column) = group.next_column().expect("writes") {
        let written = match column.untyped() {
            ColumnWriter::Int32ColumnWriter(column) => column.write_batch(&[5], None, None),
            ColumnWriter::Int64ColumnWriter(column) => column.write_batch(&[1_500], None, None),
            ColumnWriter::Int96ColumnWriter(column) => column.write_batch(&[never], None, None),
            _ => panic!("no such column"),
        };
        assert_eq!(written.expect("writes"), 1);
        column.close().expect("writes");
    }
    group.close().expect("writes");
    writer.close().expect("writes");
    let declared = ["at TIMESTAMP", "nanos TIMESTAMP", "r ROW<n INT, at TIMESTAMP>"];
    let output = read_file(&path, &[self::schema(&declared)]).expect("it is whole");
    let never = "9999-12-31T00:00:00.000001Z";
    let expected = format!("{never},1970-01-01T00:00:00.000001Z,{{n: 5, at: {never}}}");
    assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), [expected]);
}

#[test]
fn large_rows_come_in_small_batches() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.parquet");
    // The file has the text once.
    let text = "x".repeat(900_000);
    write(&path, vec![("s", Arc::new(StringArray::from(vec![text.as_str(); 20])))]);
    assert!(std::fs::metadata(&path).expect("it is there").len() < 3 << 20);
    let settings = settings(&path, &[schema(&["s STRING"])]);
    runtime().block_on(async {
        let splits = splits(&settings, 1).await.expect("lists");
        let mut reader = FileSource.reader(context(&settings, splits, 1, 8192)).await.expect("opens");
        let mut counts = Vec::new();
        while let SourceEvent::Batch(batch) = reader.next().await.expect("reads") {
            counts.push(batch.num_rows());
        }
        assert!(counts.iter().all(|count| *count <= 9) && counts.iter().sum::<usize>() == 20, "{counts:?}");
    });
}

#[test]
fn rows_that_do_not_fit_are_bad_and_the_others_come() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.parquet");
    let mut times = ListBuilder::new(TimestampMicrosecondBuilder::new());
    let mut map = MapBuilder::new(None, StringBuilder::new(), TimestampMicrosecondBuilder::new());
    for n in 0..9 {
        times.append_value([Some(n), None, Some(if n == 4 { i64::MAX } else { 0 })]);
        map.keys().append_value("k");
        map.values().append_value(if n == 7 { i64::MIN } else { n });
        map.append(true).expect("as many keys");
    }
    times.append_null();
    map.append(false).expect("as many keys");
    let wide = [0.1, 1e300, f64::INFINITY, -1e39, 3.4e38, 0.0, 0.0, 0.0, 0.0, 0.0];
    write(
        &path,
        vec![
            ("times", Arc::new(times.finish())),
            ("map", Arc::new(map.finish())),
            ("f", Arc::new(Float64Array::from(wide.to_vec()))),
        ],
    );
    let declared = ["f FLOAT", "times ARRAY<TIMESTAMP>", "map MAP<STRING, TIMESTAMP>"];
    let output = read_file(&path, &[schema(&declared)]).expect("it is whole");
    let bad: Vec<_> = output.bad.iter().map(|bad| bad.message.as_str()).collect();
    let rows: Vec<_> = output.rows.into_values().flatten().collect();
    expect_test::expect![[r#"
        record 2: column 'f' (FLOAT): the value does not fit
        record 4: column 'f' (FLOAT): the value does not fit
        record 5: column 'times' (ARRAY<TIMESTAMP(6)>): the value does not fit
        record 8: column 'map' (MAP<STRING, TIMESTAMP(6)>): the value does not fit
        0.1,[1970-01-01T00:00:00Z, , 1970-01-01T00:00:00Z],[{key: k, value: 1970-01-01T00:00:00Z}]
        inf,[1970-01-01T00:00:00.000002Z, , 1970-01-01T00:00:00Z],[{key: k, value: 1970-01-01T00:00:00.000002Z}]
        0.0,[1970-01-01T00:00:00.000005Z, , 1970-01-01T00:00:00Z],[{key: k, value: 1970-01-01T00:00:00.000005Z}]
        0.0,[1970-01-01T00:00:00.000006Z, , 1970-01-01T00:00:00Z],[{key: k, value: 1970-01-01T00:00:00.000006Z}]
        0.0,[1970-01-01T00:00:00.000008Z, , 1970-01-01T00:00:00Z],[{key: k, value: 1970-01-01T00:00:00.000008Z}]
        0.0,,"#]].assert_eq(&[bad.join("\n"), rows.join("\n")].join("\n"));
}

/// The rows of a file with these bytes, or the code of its error.
fn rows_of(bytes: &[u8], declared: &str) -> Result<String, &'static str> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.parquet");
    std::fs::write(&path, bytes).expect("writes");
    let output = read_file(&path, &[schema(&[declared])]).map_err(|(code, _)| code)?;
    Ok(output.rows.into_values().flatten().collect::<Vec<_>>().join(" "))
}

/// A file with the column `v`.
fn file_of(column: ArrayRef, codec: Compression) -> Vec<u8> {
    let rows = RecordBatch::try_from_iter([("v", column)]).expect("rows");
    let properties = WriterProperties::builder().set_compression(codec).build();
    let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties)).expect("types fit");
    writer.write(&rows).and_then(|()| writer.into_inner()).expect("writes")
}

#[test]
fn every_codec_is_read_also_under_a_footer_that_counts_no_rows() {
    let (gzip, brotli) = (Compression::GZIP(Default::default()), Compression::BROTLI(Default::default()));
    for codec in [gzip, brotli, Compression::LZ4, Compression::LZ4_RAW] {
        let mut bytes = file_of(Arc::new(Int64Array::from_iter_values(0..3)), codec);
        // In Thrift, the total of 3 and the list of row groups behind it.
        let total = memchr::memmem::rfind(&bytes, b"\x16\x06\x19\x1c").expect("a footer");
        bytes[total + 1] = 0;
        assert_eq!(rows_of(&bytes, "v BIGINT").as_deref(), Ok("0 1 2"), "{codec}");
    }
}

/// PyArrow wrote the file: the writer of this crate sets no checksums.
#[test]
fn page_with_a_wrong_checksum_is_damage() {
    let mut bytes = include_bytes!("../testdata/checksums.parquet").to_vec();
    assert_eq!(rows_of(&bytes, "v STRING").as_deref(), Ok("paid"));
    let at = memchr::memmem::find(&bytes, b"paid").expect("it is not compressed");
    bytes[at] = b'r';
    assert_eq!(rows_of(&bytes, "v STRING"), Err("file-damaged"));
}

#[test]
fn numbers_are_converted_at_any_depth_and_decimals_are_rounded() {
    let mut map = MapBuilder::new(None, Int64Builder::new(), UInt64Builder::new());
    map.keys().append_value(7);
    map.values().append_value(u64::MAX);
    map.append(true).expect("as many keys");
    let bytes = file_of(Arc::new(map.finish()), Compression::SNAPPY);
    let found = rows_of(&bytes, "v ARRAY<ROW<key INT, value DECIMAL(20,0)>>");
    assert_eq!(found.as_deref(), Ok("[{key: 7, value: 18446744073709551615}]"));
    let amounts = arrow_array::Decimal128Array::from(vec![1234, -1235]).with_precision_and_scale(9, 3);
    let bytes = file_of(Arc::new(amounts.expect("a type")), Compression::SNAPPY);
    assert_eq!(rows_of(&bytes, "v DECIMAL(3,2)").as_deref(), Ok("1.23 -1.24"));
}
