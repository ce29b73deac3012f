//! A restored job may have another schema than the one that wrote its savepoint. It judges records anew, and
//! each record comes out once: as a row, or as a dead letter.

use std::path::Path;

use weir_core::Value;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{SettingsMap, SourceOutput, context, read, resume};

use super::FileSource;
use super::source_tests::{runtime, settings, splits};

const RECORDS: i64 = 300;

/// The numbers of all records that came out, sorted. `header_lines` come before the first one.
fn numbers(output: SourceOutput, header_lines: i64) -> Vec<i64> {
    let number = |row: &String| row.split(',').next().and_then(|n| n.parse().ok()).expect("a number");
    let rows = output.rows.values().flatten().map(number);
    let bad = output.bad.iter().map(|bad| bad.position.expect("a line") - header_lines - 1);
    let mut numbers: Vec<i64> = rows.chain(bad).collect();
    numbers.sort_unstable();
    numbers
}

/// Stops a job after each number of events, and goes on with another schema.
fn check(path: &Path, more: &[(&str, Value)], header_lines: i64, schemas: [&[&str]; 2]) {
    for (events, rate) in (0..40).flat_map(|events| [(events, 0), (events, 1_000)]) {
        let [old, new]: [SettingsMap; 2] = schemas.map(|columns| {
            let schema = Value::List(columns.iter().map(|column| (*column).into()).collect());
            settings(path, &[more, &[("schema", schema), ("rate", Value::Integer(rate))]].concat())
        });
        let output = runtime().block_on(async {
            let all = splits(&old, 1).await.expect("lists");
            let mut output = SourceOutput::default();
            let mut reader = FileSource.reader(context(&old, all.clone(), 1, 30)).await.expect("opens");
            read(reader.as_mut(), events, &mut output).await.expect("reads");
            let open = resume(&all, reader.positions().expect("positions"));
            let mut reader = FileSource.reader(context(&new, open.clone(), 1, 17)).await.expect("opens");
            // The new job is restored too, before it has passed what the old one had emitted.
            read(reader.as_mut(), 1, &mut output).await.expect("reads");
            let open = resume(&all, reader.positions().expect("positions"));
            let mut reader = FileSource.reader(context(&new, open, 1, 100)).await.expect("opens");
            read(reader.as_mut(), usize::MAX, &mut output).await.expect("reads");
            output
        });
        let expected: Vec<i64> = (0..RECORDS).collect();
        assert_eq!(numbers(output, header_lines), expected, "{more:?}, after {events} events, rate {rate}");
    }
}

/// A value that both schemas take, one that only the old or the new one takes, and one that none takes.
fn text(values: [&str; 4], line: impl Fn(i64, &str) -> String) -> String {
    (0..RECORDS).map(|n| line(n, values[(n * n / 3 % 4) as usize])).collect()
}

#[test]
fn records_are_judged_anew_by_another_schema_and_none_is_lost() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("records");
    let json = text(["null", "1", "\"x\"", "[]"], |n, s| format!("{{\"n\":{n},\"s\":{s}}}\n"));
    std::fs::write(&path, json).expect("writes");
    check(&path, &[("format", "json".into())], 0, [&["n BIGINT", "s BIGINT"], &["n BIGINT", "s STRING"]]);

    let csv = text(["", "1", "true", "x"], |n, s| format!("{n},{s}\n"));
    std::fs::write(&path, format!("n,s\n{csv}")).expect("writes");
    check(&path, &[("format", "csv".into())], 1, [&["n BIGINT", "s BIGINT"], &["n BIGINT", "s BOOLEAN"]]);

    let changes = text(["null", "1", "\"x\"", "[]"], |n, s| {
        format!("{{\"op\":\"c\",\"after\":{{\"n\":{n},\"s\":{s}}}}}\n")
    });
    std::fs::write(&path, changes).expect("writes");
    let more = [("format", "debezium-json".into()), ("key", "n".into())];
    check(&path, &more, 0, [&["n BIGINT", "s BIGINT"], &["n BIGINT", "s STRING"]]);
}

#[cfg(feature = "schemas")]
#[test]
fn records_of_avro_files_are_judged_anew_too() {
    use std::sync::Arc;

    use arrow_array::{Int64Array, RecordBatch};
    use weir_formats::Encode;
    use weir_formats::avro::{Codec, ContainerEncoder};
    use weir_formats::schema::columns;

    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("records.avro");
    let schema = columns(&["n BIGINT", "s BIGINT"]);
    let values = (0..RECORDS).map(|n| [Some(5), Some(300), None][(n * n / 3 % 3) as usize]);
    let rows = vec![
        Arc::new((0..RECORDS).map(Some).collect::<Int64Array>()) as _,
        Arc::new(values.collect::<Int64Array>()) as _,
    ];
    let rows = RecordBatch::try_new(Arc::clone(&schema), rows).expect("as many of each");
    let (mut encoder, mut file) =
        (ContainerEncoder::new(&Default::default(), &schema, Codec::Zstd).expect("types fit"), Vec::new());
    encoder.header(&mut file);
    encoder.rows(&rows, &mut file).expect("encodes");
    std::fs::write(&path, file).expect("writes");
    check(&path, &[], 0, [&["n BIGINT", "s TINYINT"], &["n BIGINT", "s BIGINT NOT NULL"]]);
}

#[test]
fn records_of_parquet_files_are_judged_anew_too() {
    use std::sync::Arc;

    use arrow_array::Int64Array;

    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("records.parquet");
    let values = (0..RECORDS).map(|n| [Some(5), Some(300), None][(n * n / 3 % 3) as usize]);
    let columns = vec![
        ("n", Arc::new((0..RECORDS).map(Some).collect::<Int64Array>()) as _),
        ("s", Arc::new(values.collect::<Int64Array>()) as _),
    ];
    super::parquet_tests::write(&path, columns);
    check(&path, &[], 0, [&["n BIGINT", "s TINYINT"], &["n BIGINT", "s BIGINT NOT NULL"]]);
}
