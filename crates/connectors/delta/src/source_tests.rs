//! `delta_source`: its contract, tables of other writers, and followers.

use std::sync::Arc;

use weir_connector_api::{ReaderContext, Result, SourceEvent, SourceReader, Split};
use weir_core::{RetryHint, Settings, Value};
use weir_testkit::s3_server::BUCKET;
use weir_testkit::source_contract::{self, ReadAttempt, SourceOutput, lines};
use weir_testkit::{S3Server, SystemClock, TestSource, schema};

use crate::DeltaSource;
use crate::test_table::{Table, assert_fails, texts};
use crate::version::commit_path;

pub fn reading(table: &Table, columns: &[&str]) -> Table {
    let mut source = table.clone().with("schema", texts(columns));
    source.settings.remove("upsert_key");
    source
}

pub fn following(table: &Table) -> Table {
    reading(table, &["n BIGINT"]).with("mode", "streaming").with("poll_interval", "10 ms")
}

pub async fn splits(source: &Table, parallelism: u32) -> Result<Vec<Split>> {
    DeltaSource::with(source.environment.clone()).configured(&source.settings).enumerate(parallelism).await
}

/// Reads with restores at many places, and returns the sorted rows.
pub async fn read_all(source: &Table) -> (Vec<String>, SourceOutput) {
    let attempts = [(2, 1, 1), (1, 2, 2), (3, 3, 1), (1, 1, 3)];
    let attempts =
        attempts.map(|(parallelism, batch_rows, events)| ReadAttempt { parallelism, batch_rows, events });
    let splits = splits(source, 2).await.expect("lists");
    let output =
        source_contract::check(&DeltaSource::default(), &source.settings, splits, None, &attempts).await;
    let mut rows = Vec::from_iter(output.rows.values().flatten().cloned());
    rows.sort();
    (rows, output)
}

pub async fn open(source: &Table, splits: Vec<Split>) -> Box<dyn SourceReader> {
    let context = source_contract::context(&source.settings, splits, 1, 1);
    let context = ReaderContext { clock: Arc::new(SystemClock::default()), ..context };
    DeltaSource::with(source.environment.clone()).reader(context).await.expect("opens")
}

pub async fn next_row(reader: &mut Box<dyn SourceReader>) -> Result<String> {
    match tokio::time::timeout(std::time::Duration::from_secs(60), reader.next()).await.expect("in time")? {
        SourceEvent::Batch(batch) => Ok(lines(&batch.records).concat()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_versions_that_deltalake_wrote_across_restores() {
    let table = Table::new();
    table.python(
        "def rows(numbers, **more):
    return pa.table({'n': pa.array(numbers, pa.int32()), 'p': [[None, 'a b/%ü'][n % 2] for n in numbers],
        'day': [datetime.date(2024, 2, 29)] * len(numbers), **more})
small = deltalake.WriterProperties(max_row_group_size=2)
write_deltalake(path, rows(range(10, 22)), partition_by=['p', 'day'], writer_properties=small)
DeltaTable(path).create_checkpoint()
more = rows([23], m=pa.array([[('x', 1)]], pa.map_(pa.string(), pa.int32())), t=[datetime.datetime(2020, 1, 2)])
write_deltalake(path, more, mode='append', schema_mode='merge')
DeltaTable(path).delete('n > 11 and n < 22')",
    );
    let all = ["N BIGINT", "p STRING", "day DATE", "m MAP<STRING, INT>", "t TIMESTAMP"];
    let expected = [
        "10,,2024-02-29,,",
        "11,a b/%ü,2024-02-29,,",
        "23,a b/%ü,2024-02-29,[{key: x, value: 1}],2020-01-02T00:00:00Z",
    ];
    assert_eq!(read_all(&reading(&table, &all)).await.0, expected);
    let first = |columns| reading(&table, columns).with("version", 0);
    assert_eq!(read_all(&first(&["n INT"])).await.0, Vec::from_iter((10..22).map(|n| n.to_string())));
    let (rows, output) = read_all(&first(&["p STRING NOT NULL"])).await;
    assert_eq!((rows.len(), output.bad.len()), (6, 6), "only a partition column is read, and half is null");

    for (source, words) in [
        (reading(&table, &["n SMALLINT"]), "has 'n' as INT"),
        (first(&["t TIMESTAMP"]), "has no column 't'"),
        (reading(&table, &["n INT"]).with("version", 9), "has no version 9"),
        (following(&table).with("starting_version", 9), "has no version 9"),
        (reading(&Table::new(), &["n INT"]), "does not exist"),
    ] {
        assert_fails(splits(&source, 1).await, "delta-table", words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_the_int96_timestamps_of_spark_in_all_years() {
    let table = Table::new();
    table.job(1, &schema("t TIMESTAMP, l ARRAY<TIMESTAMP>")).await;
    let size = table.python(
        "import pyarrow.parquet
times = [datetime.datetime(1600, 1, 2), datetime.datetime(9999, 12, 31, 1, 2, 3, 456789)]
rows = pa.table({'t': times, 'l': [[time] for time in times]})
pyarrow.parquet.write_table(rows, path + '/spark.parquet', use_deprecated_int96_timestamps=True)
print(os.path.getsize(path + '/spark.parquet'))",
    );
    let (path, size) = ("spark.parquet".to_owned(), size.parse().expect("a number"));
    let file = crate::action::DataFile { path, size, ..Default::default() };
    let add = file.add(crate::action::Effect::ChangesRows);
    std::fs::write(table.path().join(commit_path(1)), add.to_string()).expect("writes");
    let expected = ["1600-01-02T00:00:00Z", "9999-12-31T01:02:03.456789Z"].map(|of| format!("{of},[{of}]"));
    assert_eq!(read_all(&reading(&table, &["t TIMESTAMP", "l ARRAY<TIMESTAMP>"])).await.0, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_a_table_in_a_bucket() {
    let server = S3Server::start().await;
    let mut table = Table::new()
        .with("table_path", format!("s3://{BUCKET}/my tables/t").as_str())
        .with("s3.endpoint", format!("http://{}", server.address()).as_str())
        .with("s3.path-style-access", true)
        .with("upsert_key", texts(&["k"]));
    table.environment = weir_s3::S3Environment::of(server.environment());
    let mut job = table.job(1, &schema("k BIGINT, n BIGINT")).await;
    job.commit("1 10 | 2 20").await;
    table.wait_days(1);
    job.commit("1 11").await;
    let source = following(&table);
    let mut reader = open(&source, splits(&source, 1).await.expect("lists")).await;
    for row in ["20", "11"] {
        assert_eq!(next_row(&mut reader).await.expect("reads"), row);
    }
    let (row, ()) = tokio::join!(next_row(&mut reader), job.commit("3 30"));
    assert_eq!(row.expect("waits"), "30");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_rows_and_later_versions_are_left_out() {
    let table = Table::new().with("upsert_key", texts(&["k"]));
    let mut job = table.job(1, &schema("k BIGINT, n BIGINT")).await;
    job.commit("1 - | 2 0 | 3 - | 4 0 | 5 0 | 6 - | 7 0").await;
    job.commit("1 1 | 4 1 | 7 1").await;
    job.commit("2 2").await;
    let (rows, output) =
        read_all(&reading(&table, &["k BIGINT", "n BIGINT NOT NULL"]).with("version", 2)).await;
    assert_eq!(rows, ["1,1", "2,0", "4,1", "5,0", "7,1"]);
    assert_eq!(Vec::from_iter(output.bad.iter().map(|bad| bad.position)), [Some(2), Some(5)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn l10_follower_gets_each_row_once_across_restores_and_compaction() {
    let table = Table::new();
    let mut job = table.job(1, &schema("n BIGINT")).await;
    job.commit("0 | 1").await;
    let source = following(&table);
    let mut open_splits = splits(&source, 3).await.expect("lists");
    let mut latest =
        open(&source, splits(&source.clone().with("starting_version", "latest"), 1).await.unwrap()).await;
    for round in 1..14 {
        job.commit(&format!("{} | {}", 2 * round, 2 * round + 1)).await;
    }
    assert!(table.version().number() > 14, "files were merged");
    for first in (0..27).step_by(3) {
        let mut reader = open(&source, open_splits.clone()).await;
        for row in first..first + 3 {
            assert_eq!(next_row(&mut reader).await.expect("reads"), row.to_string());
        }
        open_splits = source_contract::resume(&open_splits, reader.positions().expect("has some"));
    }
    assert_eq!(next_row(&mut latest).await.expect("reads"), "2");

    let mut reader = open(&source, open_splits).await;
    assert_eq!(next_row(&mut reader).await.expect("reads"), "27");
    let (row, ()) = tokio::join!(next_row(&mut reader), job.commit("28"));
    assert_eq!(row.expect("waits"), "28");
    table.python("DeltaTable(path).delete('n = 3')");
    let error = assert_fails(next_row(&mut reader).await, "delta-rows-changed", "deletes or changes rows");
    assert_eq!(error.retry, RetryHint::GiveUp);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_has_expired_or_was_replaced_stops_a_reader() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let mut job = table.job(1, &input).await;
    job.commit("1").await;
    let (batch, follower) = (reading(&table, &["n BIGINT"]), following(&table).with("starting_version", 1));
    let sources =
        [(&batch, splits(&batch, 1).await.unwrap()), (&follower, splits(&follower, 1).await.unwrap())];
    let all_fail = async |words: &str| {
        for (source, splits) in &sources {
            let failed = next_row(&mut open(source, splits.clone()).await).await;
            assert_eq!(assert_fails(failed, "delta-version-lost", words).retry, RetryHint::GiveUp);
        }
    };
    let file = table.path().join(&table.version().files().expect("lists")[0].path);
    for row in 2..12 {
        job.commit(&row.to_string()).await;
    }
    std::fs::remove_file(file).expect("removes");
    all_fail("is gone").await;
    (0..5).for_each(|number| std::fs::remove_file(table.path().join(commit_path(number))).expect("removes"));
    all_fail("version 1 of").await;
    std::fs::remove_dir_all(table.path()).expect("removes");
    table.job(2, &input).await.commit("1").await;
    all_fail("replaced").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_in_another_store_is_not_read() {
    let table = Table::new();
    table.job(1, &schema("n BIGINT")).await;
    let file =
        crate::action::DataFile { path: "s3://bucket/x.parquet".to_owned(), size: 9, ..Default::default() };
    let add = file.add(crate::action::Effect::ChangesRows);
    std::fs::write(table.path().join(commit_path(1)), add.to_string()).expect("writes");
    let source = reading(&table, &["n BIGINT"]);
    let mut reader = open(&source, splits(&source, 1).await.expect("lists")).await;
    assert_fails(next_row(&mut reader).await, "file-not-allowed", "another store");
}

#[test]
fn settings_of_the_other_mode_are_refused() {
    for (mode, setting, value, words) in [
        ("batch", "starting_version", Value::from(1), "needs the mode streaming"),
        ("streaming", "version", Value::from(1), "is for the mode batch"),
        ("streaming", "starting_version", Value::from("-1"), "or latest"),
    ] {
        let source = reading(&Table::new(), &["n INT"]).with("mode", mode).with(setting, value);
        let settings = Settings::new("in", &source.settings);
        DeltaSource::default().describe(&settings);
        let problems = Vec::from_iter(settings.finish().iter().map(ToString::to_string));
        assert!(problems.len() == 1 && problems[0].contains(words), "{problems:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn skips_partitions_and_keeps_its_place_under_other_conditions() {
    let table = Table::new();
    let mut job = table.clone().with("partition_by", texts(&["p"])).job(1, &schema("p INT, n INT")).await;
    for rows in ["1 1 | 1 2", "2 1 | 2 2", "- 1", "3 1"] {
        job.commit(rows).await;
    }
    let all = reading(&table, &["p BIGINT", "n INT"]);
    let needing = |source: &Table, condition: &[&str]| {
        source.clone().with("needed_partitions", Value::List(vec![texts(condition)]))
    };
    assert_eq!(read_all(&needing(&all, &["<>", "p", "2"])).await.0, ["1,1", "1,2", "3,1"]);
    assert_eq!(read_all(&needing(&all, &["IS NULL", "p"])).await.0, [",1"]);

    let follower = all.with("mode", "streaming").with("starting_version", "0");
    let unread = splits(&follower, 1).await.expect("lists");
    let mut reader = open(&needing(&follower, &["=", "p", "2"]), unread.clone()).await;
    assert_eq!(next_row(&mut reader).await.expect("reads"), "2,1");
    let saved = source_contract::resume(&unread, reader.positions().expect("has positions"));
    for (source, expected) in [(needing(&follower, &["<>", "p", "2"]), "3,1"), (follower, "2,2")] {
        assert_eq!(next_row(&mut open(&source, saved.clone()).await).await.expect("reads"), expected);
    }
}
