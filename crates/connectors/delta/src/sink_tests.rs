//! Appends of `delta_sink`: its contract, its markers, other readers of its tables, and maintenance.

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use proptest::prelude::*;
use weir_core::{RetryHint, Settings};
use weir_s3::S3Environment;
use weir_testkit::s3_server::BUCKET;
use weir_testkit::sink_contract::{self, SinkHarness, key_of};
use weir_testkit::{Fault, FaultProxy, S3Server, TestSink, read_rows, schema};

use crate::test_table::{Table, assert_fails, joined, rows_of, texts};
use crate::version::commit_path;

proptest! {
    #![proptest_config(weir_testkit::cases(90))]

    #[test]
    fn l12_each_row_is_in_the_table_once_whatever_fails(
        script in sink_contract::script(30),
        (is_partitioned, is_keyed, again) in any::<(bool, bool, bool)>(),
    ) {
        let mut table = Table::new();
        let chosen = [("partition_by", is_partitioned), ("upsert_key", is_keyed)];
        for (setting, _) in chosen.iter().filter(|(_, is_chosen)| *is_chosen) {
            table = table.with(setting, texts(&["k"]));
        }
        let check = |harness: &SinkHarness<'_>| {
            let rows = harness.covered[..harness.published_rows].iter();
            let place = |row: i64| if is_keyed { key_of(row) } else { row };
            let last = rows.map(|row| (place(*row), format!("{},{row}", key_of(*row))));
            let mut expected = Vec::from_iter(std::collections::BTreeMap::from_iter(last).into_values());
            expected.sort();
            assert_eq!(if is_keyed { table.rows() } else { table.appended_rows() }, expected);
        };
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let sink = table.sink();
            let mut harness = SinkHarness::open(&sink, table.settings.clone(), 2).await;
            harness.run(&script, check).await;
            harness.end(again).await;
            check(&harness);
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l2_l13_output_of_a_savepoint_is_published_once_by_whoever_comes_first() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut old = table.job(1, &input).await;
    let (first, second) = (old.prepare("1").await, old.prepare("2").await);
    old.publish(&first).await.expect("publishes");
    let savepoint = joined(&first, &second);
    let mut new = table.job(2, &input).await;
    new.publish(&savepoint).await.expect("publishes");
    new.publish(&savepoint).await.expect("publishes again");
    assert_eq!(table.appended_rows(), ["1", "2"]);
    let third = old.prepare("3").await;
    old.publish(&joined(&second, &third)).await.expect("the old job goes on");
    new.commit("4").await;
    assert_eq!(
        table.appended_rows(),
        ["1", "2", "3", "4"],
        "the marker of the old job swallows nothing of the new one"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn l3_marker_of_a_later_attempt_says_nothing_of_a_savepoint_and_ids_that_go_back_are_refused() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut old = table.job(1, &input).await;
    let (first, second) = (old.prepare("1").await, old.prepare("2").await);
    old.publish(&first).await.expect("publishes");
    old.restart().await;
    old.commit("3").await;
    table.job(2, &input).await.publish(&joined(&first, &second)).await.expect("publishes");
    assert_eq!(table.appended_rows(), ["1", "2", "3"]);
    old.restart().await;
    old.checkpoint = 1;
    let forgetful = old.prepare("4").await;
    assert_fails(old.publish(&forgetful).await, "sink-marker-lost", "has forgotten");
}

#[tokio::test(flavor = "multi_thread")]
async fn l1_l9_lost_markers_files_and_tables_stop_the_job() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut job = table.job(1, &input).await;
    let first = job.prepare("1").await;
    job.publish(&first).await.expect("publishes");
    job.commit_written().await;
    assert_eq!(table.version().number(), 1, "a cut without rows makes no version");
    let file = table.path().join(&table.version().files().expect("lists")[0].path);
    std::fs::remove_file(table.path().join(commit_path(1))).expect("removes");
    let next = job.prepare("2").await;
    let error = assert_fails(job.publish(&next).await, "sink-marker-lost", "checkpoint 1");
    assert_eq!(error.retry, RetryHint::GiveUp);
    job.published = 1;
    assert_fails(job.publish(&first).await, "sink-marker-lost", "checkpoint 1");

    let other = table.job(2, &input).await;
    std::fs::remove_file(file).expect("removes");
    assert_fails(other.publish(&first).await, "sink-part-lost", "would be missed");
    let mut edited = first.clone();
    let mut output: crate::commit::Output = crate::error::restore(&first.1[0].description).expect("reads");
    output.flushes[0].files[0].path.insert_str(0, "../");
    edited.1[0].description = crate::error::save(&output);
    assert_fails(other.publish(&edited).await, "restore-path", "../");
    assert_fails(Table::new().job(3, &input).await.publish(&first).await, "delta-table", "another path");
}

#[tokio::test(flavor = "multi_thread")]
async fn l4_l5_lost_answers_of_a_bucket_neither_repeat_nor_lose_rows() {
    let server = S3Server::start().await;
    let proxy = FaultProxy::start(server.address()).await;
    let mut table = Table::new()
        .with("table_path", format!("s3://{BUCKET}/my tables/t").as_str())
        .with("s3.endpoint", format!("http://{}", proxy.address()).as_str())
        .with("s3.path-style-access", true);
    table.environment = S3Environment::of(server.environment());
    let input = schema("n BIGINT");
    table.sink().configured(&table.settings).preflight(&input).await.expect("the store will do");
    let mut job = table.job(1, &input).await;
    let faults = |applied| {
        let status = |code| Fault::Status { code, applied };
        [status(503), status(403), Fault::Reset { applied }, Fault::Fin { applied }]
    };
    let mut expected = Vec::new();
    for (row, fault) in (10..).zip([faults(true), faults(false), faults(true)].concat()) {
        let cut = job.prepare(&row.to_string()).await;
        proxy.next("PUT", [fault]);
        if let Err(error) = job.publish(&cut).await {
            assert_eq!((error.code, error.retry), ("delta-io", RetryHint::RestartFromCheckpoint));
            job.publish(&cut).await.expect("the engine tries again");
        }
        expected.push(row.to_string());
        assert_eq!(proxy.waiting(), 0);
    }
    assert_eq!(table.appended_rows(), expected);

    // A commit that is tried again finds its own deletion vector, and cleanup keeps that.
    let keyed = table.clone().with("table_path", format!("s3://{BUCKET}/my tables/keyed").as_str());
    let keyed = keyed.with("upsert_key", texts(&["k"]));
    let mut job = keyed.job(2, &schema("k BIGINT, n BIGINT")).await;
    job.commit("1 0 | 2 0").await;
    let cut = job.prepare("1 1").await;
    proxy.next("PUT", [Fault::None, Fault::Status { code: 503, applied: true }]);
    job.publish(&cut).await.expect("publishes");
    let orphan = job.prepare("3 3").await;
    keyed.wait_days(8);
    let now_ms = weir_core::Clock::wall_unix_us(&keyed.clock) / 1000;
    crate::maintenance::clean_up(&keyed.version(), now_ms, &job.context()).expect("cleans up");
    assert_eq!((keyed.version().number(), keyed.rows()), (2, vec!["1,1".to_owned(), "2,0".to_owned()]));
    assert_fails(job.publish(&orphan).await, "sink-part-lost", "would be missed");

    proxy.always("PUT", Fault::Status { code: 403, applied: false });
    assert_fails(table.sink().configured(&table.settings).preflight(&input).await, "delta-io", "403");
}

#[tokio::test(flavor = "multi_thread")]
async fn l13_two_jobs_create_and_write_one_table_at_once() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let run = async |id: u128| {
        // The twin is a publisher that was given up, and is still at work.
        let (mut job, twin) = (table.job(id, &input).await, table.job(id, &input).await);
        for row in 0..12 {
            let cut = job.prepare(&(id * 100 + row).to_string()).await;
            let (one, two) = tokio::join!(job.publish(&cut), twin.publish(&cut));
            // The engine tries again. The other job can get in the way once for each of its versions.
            let mut outcome = one.and(two);
            for _ in 0..30 {
                let Err(error) = &outcome else { break };
                assert_eq!(error.code, "delta-io", "{error}");
                outcome = job.publish(&cut).await;
            }
            outcome.expect("publishes");
        }
    };
    tokio::join!(run(1), run(2));
    let expected = Vec::from_iter((100..112).chain(200..212).map(|row| row.to_string()));
    assert_eq!(table.appended_rows(), expected);
    assert_eq!(table.python("print(*query('select n from t'))"), expected.join(" "));
}

#[tokio::test(flavor = "multi_thread")]
async fn deltalake_reads_all_types_partitions_and_added_columns() {
    let table = Table::new().with("partition_by", texts(&["s", "t"]));
    let columns = "s STRING, t TIMESTAMP, b BOOLEAN, i TINYINT, d DOUBLE, l ARRAY<INT>, m MAP<STRING, INT>, \
                   r ROW<a INT, b STRING>";
    let rows = r#"a/b%=ü 1.5 true 1 0.5 [1,2] [{"key":"x","value":1}] {"a":1,"b":"y"} | - - - - - - - -"#;
    table.job(1, &schema(columns)).await.commit(rows).await;
    let wider = schema("s STRING, T TIMESTAMP, day DATE, price DECIMAL(38,2)");
    let risks = table.sink().configured(&table.settings).preflight(&wider).await.expect("accepts");
    assert!(
        risks[0].ends_with("new columns: day, price") && risks[1].ends_with("b, i, d, l, m, r"),
        "{risks:?}"
    );
    let texts = ["z", "1970-01-01T00:00:02", "2024-02-29", "123456789012345678901234567890.12"];
    let values = wider.fields().iter().zip(texts).map(|(field, text)| {
        crate::columns::convert(&(Arc::new(StringArray::from(vec![text])) as ArrayRef), field.data_type())
    });
    let rows =
        RecordBatch::try_new(wider.clone(), values.collect::<Result<_, _>>().expect("fit")).expect("fits");
    let mut job =
        table.clone().with("partition_by", crate::test_table::texts(&["s", "T"])).job(2, &wider).await;
    assert_eq!(job.write(rows).await, []);
    job.commit_written().await;
    let read = table.python(
        "print(*query('select s, t, b, i, d, l, m, r, day, price from t'), sep='\\n')
print(query(\"select i from t where s = 'a/b%=ü'\"), query(\"select s from t where day = '2024-02-29'\"))
print(query(\"select s from t where price >= cast('123456789012345678901234567890.12' as decimal(38,2))\"))",
    );
    let expected = [
        ",,,,,,,,,",
        "a/b%=ü,1970-01-01 00:00:01.500000+00:00,True,1,0.5,[1, 2],[('x', 1)],{'a': 1, 'b': 'y'},,",
        "z,1970-01-01 00:00:02+00:00,,,,,,,2024-02-29,123456789012345678901234567890.12",
        "['1'] ['z']",
        "['z']",
    ];
    assert_eq!(read, expected.join("\n"));
    assert_eq!(table.appended_rows().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn l11_filters_find_the_extremes_of_row_groups_long_strings_and_nan() {
    const ROWS: i64 = 140_000;
    let (table, input) = (Table::new(), schema("n BIGINT, s STRING, d DOUBLE, t TIMESTAMP"));
    let long = "z".repeat(100);
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(0..ROWS)),
        Arc::new(StringArray::from_iter_values((0..ROWS).map(|n| if n == 7 { long.as_str() } else { "a" }))),
        Arc::new(Float64Array::from_iter_values((0..ROWS).map(|n| if n == 8 { f64::NAN } else { 1.0 }))),
        Arc::new(TimestampMicrosecondArray::from_iter_values(0..ROWS).with_timezone("UTC")),
    ];
    let mut job = table.job(1, &input).await;
    job.write(RecordBatch::try_new(input, columns).expect("fits")).await;
    job.commit_written().await;
    let stats = table.version().files().expect("lists")[0].stats.clone().expect("has some");
    let stats: serde_json::Value = serde_json::from_str(&stats).expect("is JSON");
    let greatest = format!("{}{{", &long[..63]);
    let greatest = serde_json::json!({ "n": ROWS - 1, "s": greatest, "t": "1970-01-01T00:00:00.139Z" });
    assert_eq!(stats["maxValues"], greatest);
    let found = table.python(
        "for of in ['n >= 139999', 'n < 1', \"s = '\" + 'z' * 100 + \"'\", 'isnan(d)',
           \"t >= '1970-01-01T00:00:00.139999Z'\"]:
    print(*query('select n from t where ' + of))
print(len(DeltaTable(path).to_pyarrow_table(filters=[('n', '>', 139990)])))",
    );
    assert_eq!(found, "139999\n0\n7\n8\n139999\n9");
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_the_table_cannot_hold_are_dead_letters() {
    let table = Table::new();
    table.python(
        "columns = [pa.field('n', pa.int64(), False), ('p', pa.string()), ('t', pa.timestamp('us')),
           ('m', pa.map_(pa.string(), pa.int32()))]
DeltaTable.create(path, pa.schema(columns), partition_by=['p', 't'])",
    );
    let input = schema("n INT, p STRING, t TIMESTAMP, m MAP<STRING, INT>");
    let mut job = table.job(1, &input).await;
    let rows = r#"1 a 1 - | - a 1 - | 3 "" 1 - | 4 a max - | 5 a 1 [{"value":1}] | 6 - - [{"key":"k"}]"#;
    let refused = job.write(read_rows(&input, rows)).await;
    let reasons = ["NOT NULL", "years 1 to 9999", "'m' cannot hold"];
    assert_eq!(refused.len(), reasons.len(), "{refused:?}");
    for (record, reason) in refused.iter().zip(reasons) {
        assert!(record.code == "bad-record-delta" && record.message.contains(reason), "{record:?}");
    }
    job.commit_written().await;
    assert_eq!(
        table.python("print(*query('select n, p, t from t'))"),
        "1,a,1970-01-01 00:00:01 3,,1970-01-01 00:00:01 6,,"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_do_not_suit_are_refused_by_name() {
    let refuses = async |table: &Table, input: &str, words: &str| {
        assert_fails(
            table.sink().configured(&table.settings).preflight(&schema(input)).await,
            "delta-table",
            words,
        );
        assert_fails(table.writer(&table.sink(), &schema(input), 1).await, "delta-table", words);
    };
    let (table, same) = (Table::new().with("partition_by", texts(&["p"])), "p INT, n INT");
    table.job(1, &schema(same)).await;
    refuses(&table, "p INT, n BIGINT", "'n' as INT, and the sink writes BIGINT").await;
    refuses(&table.clone().with("partition_by", texts(&["n"])), same, "partitioned by (p)").await;
    refuses(&table.clone().with("upsert_key", texts(&["n"])), same, "delta.enableDeletionVectors").await;
    for (reader, writer) in [("", "rowTracking"), ("", "ofTomorrow"), ("\"ofTomorrow\"", "ofTomorrow")] {
        let protocol = format!(
            r#"{{"protocol":{{"minReaderVersion":3,"minWriterVersion":7,"readerFeatures":[{reader}],
            "writerFeatures":["domainMetadata","{writer}"]}}}}"#
        );
        std::fs::write(table.path().join(commit_path(1)), protocol.replace('\n', "")).expect("writes");
        refuses(&table, same, writer).await;
    }
}

#[test]
fn wrong_settings_name_their_place() {
    for (input, setting, value, words) in [
        ("t TIME", "maintenance", true.into(), "Delta has no type TIME"),
        ("a INT, A INT", "maintenance", true.into(), "rename 'A'"),
        ("a INT", "partition_by", texts(&["a"]), "names all columns"),
        ("a INT, d DOUBLE", "partition_by", texts(&["d"]), "'d' is DOUBLE"),
        ("id INT", "upsert_key", texts(&["idd"]), "no column 'idd'"),
        ("a INT", "retention", "1 min".into(), "at least 1 h"),
        ("a INT", "table_path", "hdfs://x/y".into(), "expected a path"),
        ("a INT", "table_path", "s3://bucket/a/../b".into(), "'..'"),
    ] {
        let table = Table::new().with(setting, value);
        let settings = Settings::new("out", &table.settings);
        table.sink().describe(&settings, &schema(input));
        let problems = Vec::from_iter(settings.finish().iter().map(ToString::to_string));
        assert!(problems.len() == 1 && problems[0].contains(words), "{problems:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l1_l10_files_and_log_stay_small_and_only_what_has_expired_is_deleted() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut idle = table.job(9, &input).await;
    let early = idle.prepare("10").await;
    idle.publish(&early).await.expect("publishes");
    let mut job = table.job(1, &input).await;
    for row in 11..32 {
        job.commit(&row.to_string()).await;
    }
    let version = table.version();
    assert!(
        version.files().expect("lists").len() < 10
            && version.snapshot.log_segment().checkpoint_version.is_some()
    );
    let count = || std::fs::read_dir(table.path()).expect("lists").count();
    std::fs::write(table.path().join("of-somebody-else.parquet"), "").expect("writes");
    let clean_up = || {
        let now_ms = weir_core::Clock::wall_unix_us(&table.clock) / 1000;
        crate::maintenance::clean_up(&table.version(), now_ms, &job.context()).expect("cleans up");
    };
    let before = count();
    table.wait_days(6);
    clean_up();
    assert_eq!(count(), before);
    assert_eq!(rows_of(&table.version().back_to(2).expect("is kept")), ["10", "11"]);

    table.wait_days(2);
    clean_up();
    assert_eq!(count(), version.files().expect("lists").len() + 2, "and the log, and the foreign file");
    assert_fails(table.version().back_to(2), "delta-version-lost", "version 2");
    idle.publish(&early).await.expect("its marker has outlived its version");
    let expected = Vec::from_iter((10..32).map(|row| row.to_string()));
    assert_eq!(table.python("print(*query('select n from t'))"), expected.join(" "));
}
