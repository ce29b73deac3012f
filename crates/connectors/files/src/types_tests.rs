//! Every SQL type in Parquet, CSV and JSON, both ways against pyarrow and DuckDB. `types_peers.py` has the
//! table.

use std::fs::File;
use std::path::Path;

use arrow_array::RecordBatch;
use arrow_select::concat::concat_batches;
use parquet::arrow::ArrowWriter;
use weir_core::{Batch, Value};
use weir_testkit::python;
use weir_testkit::source_contract::lines;

use super::commit::FileCommit;
use super::sink_state::{FilePart, part_path};
use super::sink_tests::{self, CUT, committer_of, write_and_prepare};
use super::source_tests::{read_all, runtime, settings};

const PEERS: &str = include_str!("types_peers.py");

const COLUMNS: [&str; 17] = [
    "flag BOOLEAN",
    "tiny TINYINT",
    "small SMALLINT",
    "whole INT",
    "big BIGINT",
    "single FLOAT",
    "wide DOUBLE",
    "price DECIMAL(5,2)",
    "huge DECIMAL(38,10)",
    "words STRING",
    "day DATE",
    "clock TIME",
    "instant TIMESTAMP",
    "items ARRAY<INT>",
    "counts MAP<STRING, INT>",
    "nested ROW<n INT, maps ARRAY<MAP<STRING, INT>>>",
    "bytes BYTES",
];

fn read(path: &Path, columns: &[&str]) -> RecordBatch {
    let schema = ("schema", Value::List(columns.iter().map(|column| (*column).into()).collect()));
    let read = read_all(&settings(path, &[schema]), 1).expect("reads");
    assert_eq!(read.bad, [], "{}", path.display());
    concat_batches(read.batches[0].1.schema_ref(), read.batches.iter().map(|(_, rows)| rows)).expect("alike")
}

#[test]
fn every_type_is_what_pyarrow_and_duckdb_write_and_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    python::run(PEERS, &[&"write", &directory.path()]);
    // That these rows are right is shown below, where the programs get them back.
    let table = read(&path("pyarrow.parquet"), &COLUMNS);
    let formats =
        [("parquet", 17, &["duckdb"][..]), ("json", 16, &["duckdb"]), ("csv", 13, &["duckdb", "pyarrow"])];
    for (extension, count, programs) in formats {
        let rows = table.project(&(0..count).collect::<Vec<_>>()).expect("it has them");
        for program in programs {
            let name = format!("{program}.{extension}");
            assert_eq!(read(&path(&name), &COLUMNS[..count]), rows, "{name}");
        }
        let out = path(&format!("weir.{extension}"));
        let batches = vec![Batch::new(rows.slice(0, 1), 0), Batch::new(rows.slice(1, 2), 0)];
        runtime().block_on(async {
            let map = sink_tests::settings(&out, &[]);
            let output = write_and_prepare(&map, batches).await;
            committer_of(&map).await.publish(&CUT, output).await.expect("publishes");
        });
        python::run(PEERS, &[&"check", &out]);
        assert_eq!(read(&out, &COLUMNS[..count]), rows, "{extension}");
    }
    let others = read(&path("others.parquet"), &["millis TIME", "nanos TIME", "no_value MAP<STRING, INT>"]);
    assert_eq!(lines(&others), ["06:30:00.005,06:30:00.000007,"]);
}

#[test]
fn parts_with_lists_for_maps_are_joined_with_new_ones() {
    let directory = tempfile::tempdir().expect("a directory");
    let (input, out) = (directory.path().join("in.json"), directory.path().join("out.parquet"));
    let text = r#"{"m":{"a":{"x":1},"b":null,"a":{"y":2}},"l":[{"key":"k","value":1}]}
        {"m":{"c":{}}}"#;
    std::fs::write(&input, text).expect("writes");
    let rows = read(&input, &["m MAP<STRING, MAP<STRING, INT>>", "l ARRAY<ROW<key STRING, value INT>>"]);
    runtime().block_on(async {
        let new = vec![Batch::new(rows.slice(1, 1), 0)];
        let map = sink_tests::settings(&out, &[]);
        let mut output = write_and_prepare(&map, new).await;
        let Ok(FileCommit::JoinParts(mut file)) = FileCommit::of_value(&output[0].description) else {
            panic!("a single file is joined");
        };
        // Before and after the new part, as the parts of several subtasks are.
        for (place, number) in [(0, 7), (2, 8)] {
            let name = file.parts[0].name.rsplit_once('-').expect("a number").0.to_owned();
            let name = format!("{name}-{number}.inprogress");
            let old = File::create(part_path(&file.directory, &name)).expect("creates");
            let mut writer = ArrowWriter::try_new(old, rows.schema(), None).expect("types fit");
            writer.write(&rows.slice(0, 1)).expect("writes");
            let bytes = writer.into_inner().expect("writes").metadata().expect("exists").len();
            file.parts.insert(place, FilePart { name, bytes, hash: None, level: 0 });
        }
        output[0].description = FileCommit::JoinParts(file).to_value().expect("UTF-8");
        committer_of(&map).await.publish(&CUT, output).await.expect("publishes");
    });
    expect_test::expect![[r#"
        MAP(VARCHAR, MAP(VARCHAR, INTEGER)), STRUCT("key" VARCHAR, "value" INTEGER)[]
        ({'b': None, 'a': {'y': 2}}, [{'key': 'k', 'value': 1}])
        ({'c': {}}, None)
        ({'b': None, 'a': {'y': 2}}, [{'key': 'k', 'value': 1}])
    "#]]
    .assert_eq(&python::run(PEERS, &[&"maps", &out]));
}
