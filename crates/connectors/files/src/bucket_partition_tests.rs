//! `file_sink` with partitions in a bucket.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use proptest::prelude::*;
use weir_connector_api::promotion::Effect;
use weir_connector_api::{SinkContext, SinkCut};
use weir_core::{Batch, Value};
use weir_testkit::rules::SinkCheck;
use weir_testkit::s3_server::{ACCESS_KEY, BUCKET, SECRET_KEY};
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, SinkStep, batch, context, key_of, script};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{TestSink, python};

use crate::bucket_kit::{Store, on_each_server, run, settings};
use crate::bucket_layout;
use crate::bucket_source_tests::{SOURCE, to_the_end};
use crate::bucket_tests::{runner, sink};
use crate::sink_contract_tests::{cancelled, sorted};
use crate::sink_tests::as_committables;

on_each_server!(
    each_row_is_shown_once_in_its_partition,
    savepoint_keeps_its_uploads_until_it_is_disposed_of,
    many_and_odd_values_come_back_from_the_source_and_pyarrow,
    too_many_uploads_stop_the_job_and_are_aborted,
    table_gets_directories_unless_it_has_output_without_them,
    promotion_fences_the_primary_and_notices_a_missing_partition,
);

fn by_key(server: &Store, directory: &str) -> SettingsMap {
    let more = [("format", "csv".into()), ("header", false.into()), ("partition_by", "k".into())];
    settings(server.address(), directory, &more)
}

fn shown(server: &Store, directory: &str) -> Vec<i64> {
    let mut rows = Vec::new();
    for (key, text) in server.texts(directory) {
        for row in text.lines().map(|line| line.parse().expect("a number")) {
            assert!(key.starts_with(&format!("{directory}/k={}/part-", key_of(row))), "{row} in {key}");
            rows.push(row);
        }
    }
    sorted(&rows)
}

fn each_row_is_shown_once_in_its_partition(server: &Store) {
    let cases = std::cell::Cell::new(0);
    let ran = runner(8).run(&(script(20), 1usize..4, any::<bool>()), |(script, parallelism, again)| {
        let (sink, directory) = (sink(server), format!("case={}", cases.replace(cases.get() + 1)));
        run(async {
            let mut harness = SinkHarness::open(&sink, by_key(server, &directory), parallelism).await;
            let look = |harness: &SinkHarness<'_>| {
                assert_eq!(shown(server, &directory), sorted(&harness.covered[..harness.published_rows]));
            };
            harness.run(&script, look).await;
            harness.end(again).await;
            assert_eq!(shown(server, &directory), sorted(&harness.covered));
            assert_eq!(server.leftovers(&directory), [""; 0]);
        });
        Ok(())
    });
    ran.expect("every script keeps the contract");
}

fn savepoint_keeps_its_uploads_until_it_is_disposed_of(server: &Store) {
    run(async {
        let sink = sink(server);
        for (directory, next) in [("same", Some("same")), ("old", Some("new")), ("disposed", None)] {
            let mut harness = SinkHarness::open(&sink, by_key(server, directory), 1).await;
            harness.write(0, vec![1, 2, 3]).await;
            let savepoint = harness.savepoint().await;
            let how = AttemptEnd::Cancelled;
            let crash = SinkStep::Crash { prepared: 0, at_end: false, how, parallelism: 2 };
            cancelled(&mut harness, &[crash], (AttemptEnd::Killed, false)).await;
            // The second job finds that a reader has taken what the first one has published.
            for (job, rows) in [(0xdd, &[1, 2, 3][..]), (0xde, &[])] {
                let Some(next) = next else { break };
                let mut job = SinkHarness::begin_with(&sink, by_key(server, next), (&savepoint, job)).await;
                job.end(false).await;
                assert_eq!(shown(server, directory), rows, "{directory}");
                server.texts(directory).iter().for_each(|(key, _)| server.delete(key));
            }
            harness.release(&savepoint.pin).await;
            assert_eq!(shown(server, directory), [0; 0]);
            assert_eq!(server.leftovers(directory), [""; 0], "{directory}");
        }
    });
}

const PYARROW: &str = r#"
import json, os, sys
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
import pyarrow.dataset, pyarrow.fs
address, key, secret, path = sys.argv[1:]
store = pyarrow.fs.S3FileSystem(
    access_key=key, secret_key=secret, region="us-east-1", scheme="http", endpoint_override=address)
rows = pyarrow.dataset.dataset(path, filesystem=store, partitioning="hive").to_table().to_pylist()
print(json.dumps([f"{row['n']},{row['a'] or ''},{row['k']}" for row in rows]))
"#;

fn many_and_odd_values_come_back_from_the_source_and_pyarrow(server: &Store) {
    let odd = [
        "",
        "..",
        "a/b",
        " a+b ",
        "%41",
        "é日本🚚",
        "<&amp;>",
        "?#*\\=",
        "\t\0",
        "~|`$;@",
        "-p3.",
        "SlowDown",
        "InternalError",
        "a\u{85}\u{2028}\u{2029}\u{9f}\u{feff}\u{fffe}\u{ffff}b",
    ];
    // More than stay open.
    let mut values =
        Vec::from_iter(odd.map(str::to_owned).into_iter().chain((0..120).map(|n| format!("v{n}"))));
    let mut expected = Vec::from_iter(values.iter().enumerate().map(|(n, value)| format!("{n},{value},7")));
    expected.sort();
    // It fits a directory, but no key below this path.
    values.push("x".repeat(250));
    let directory = vec!["d".repeat(220); 3].join("/");
    let columns: [(&str, ArrayRef); 3] = [
        ("n", Arc::new(Int64Array::from_iter_values(0..values.len() as i64))),
        ("k", Arc::new(Int64Array::from(vec![7; values.len()]))),
        ("a", Arc::new(StringArray::from(values))),
    ];
    let rows = RecordBatch::try_from_iter(columns).expect("columns");
    let more = [
        ("format", "parquet".into()),
        ("partition_by", Value::List(vec!["a".into(), "k".into()])),
        ("partition_default_name", "__HIVE_DEFAULT_PARTITION__".into()),
    ];
    let (sink, mut map) = (sink(server), settings(server.address(), &directory, &more));
    let of_source = run(async {
        let harness = SinkHarness::open(&sink, by_key(server, &directory), 1).await;
        let opened = sink.writer(SinkContext { input: rows.schema(), ..context(&map, 1) }).await;
        let mut writer = opened.expect("opens");
        assert_eq!(writer.write(Batch::new(rows, 0)).await.expect("writes").len(), 1);
        let output = as_committables(writer.prepare(SinkCut::End).await.expect("prepares"));
        harness.publish_all(&output).await.expect("publishes");
        harness.sweep_finished().await;
        let schema = ["n BIGINT", "a STRING", "k INT"].map(Value::from);
        map.insert("schema".to_owned(), Value::List(schema.into()));
        to_the_end(SOURCE.open(&map).await.as_mut()).await.expect("reads")
    });
    assert_eq!(server.leftovers(&directory), [""; 0]);
    let (address, path) = (server.address().to_string(), format!("{BUCKET}/{directory}"));
    let printed = python::run(PYARROW, &[&address, &ACCESS_KEY, &SECRET_KEY, &path]);
    for mut read in [of_source, serde_json::from_str(&printed).expect("JSON")] {
        read.sort();
        assert_eq!(read, expected);
    }
}

fn too_many_uploads_stop_the_job_and_are_aborted(server: &Store) {
    run(async {
        let one_of_many = SinkContext { parallelism: 20_000, ..context(&by_key(server, "out"), 1) };
        let mut writer = sink(server).writer(one_of_many).await.expect("opens");
        writer.write(batch(&[0, 1, 2, 3])).await.expect("they are its share");
        let error = writer.write(batch(&[4])).await.expect_err("one too many");
        assert!(error.message.contains("has begun 4 files"), "{error}");
        writer.abort().await;
        assert_eq!(server.leftovers("out"), [""; 0]);
    });
}

fn promotion_fences_the_primary_and_notices_a_missing_partition(server: &Store) {
    let sink = sink(server);
    let check = |directory: &'static str| {
        let read = async move || shown(server, directory).iter().map(i64::to_string).collect::<Vec<_>>();
        SinkCheck::new(&sink, by_key(server, directory), weir_testkit::sink_contract::schema(), read)
    };
    run(check("out").promotion(["1 1", "2 2", "3 3", "4 4"], Effect::Exact, &["1", "2", "4"]));
    let lose = async || server.delete(&server.texts("replica")[0].0);
    run(check("replica").promotion_on_replica("1 1 | 2 2", lose));
    let hide_note = async || {
        let note = server.names("frozen").into_iter().find(|name| name.ends_with(".retired"));
        server.delete(&format!("frozen/{}", note.expect("there is a note")));
    };
    run(check("frozen").promotion_before_publication(["1 1", "2 2"], hide_note));
}

fn table_gets_directories_unless_it_has_output_without_them(server: &Store) {
    for key in ["flat/part-0.csv", "deep/k=1/part-0.csv", "deep/_metadata", "deep.csv"] {
        server.put(key, "1\n");
    }
    let flat = |directory: &str| settings(server.address(), directory, &[("format", "csv".into())]);
    let is_partitioned = |directory: &str, before: Option<SettingsMap>| {
        let mut map = flat(directory);
        map.insert(bucket_layout::IF_NEW.to_owned(), Value::from([("partition_by", "k".into())]));
        before.iter().for_each(|before| bucket_layout::carry_over(before, &mut map));
        let added = run(sink(server).settings_at_submission(&map)).expect("lists");
        map.extend(added.clone());
        let risks = run(sink(server).configured(&map).preflight(&arrow_schema::Schema::empty()))
            .expect("asks nothing");
        assert_eq!(risks.is_empty(), added.contains_key("partition_by"), "{risks:?}");
        added.contains_key("partition_by")
    };
    assert!(is_partitioned("new", None) && is_partitioned("deep", None));
    let mut beside_files = flat("flat");
    beside_files.insert(bucket_layout::IF_NEW.to_owned(), Value::from([("partition_by", "k".into())]));
    let error = run(sink(server).settings_at_submission(&beside_files)).expect_err("layouts would mix");
    assert!(error.message.contains("'sink.partition-directories' = 'false'"), "{error}");
    assert!(run(sink(server).settings_at_submission(&flat("flat"))).expect("is so planned").is_empty());
    assert!(!is_partitioned("flat", Some(flat("flat"))));
    assert!(!is_partitioned("new", Some(flat("new/"))), "a reader may have taken the files of that job");
    assert!(is_partitioned("new", Some(flat("flat"))), "it has another path");
    assert!(is_partitioned("flat", Some(by_key(server, "flat"))));
}
