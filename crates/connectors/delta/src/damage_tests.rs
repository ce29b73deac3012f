//! What must not damage a table or stop its readers: the cleanup, and what other clients do to the table.

use serde_json::{Value as Json, json};
use weir_core::{Clock, RetryHint};
use weir_testkit::schema;

use crate::maintenance;
use crate::test_table::{Job, Table, assert_fails, rows_of, texts};
use crate::version::{self, Version, commit_path};

pub fn clean_up(table: &Table, version: &Version, job: &Job) {
    maintenance::clean_up(version, table.clock.wall_unix_us() / 1000, &job.context()).expect("cleans up");
}

/// Commits other metadata, as another client would.
pub fn alter(table: &Table, edit: impl FnOnce(&mut Json)) {
    let version = table.version();
    let mut metadata = json!(version.metadata());
    edit(&mut metadata);
    let actions = [json!({ "metaData": metadata })];
    assert!(version::commit(&version.store, version.number() + 1, ("ALTER", 0), &actions).expect("commits"));
}

#[tokio::test(flavor = "multi_thread")]
async fn l9_job_that_catches_up_keeps_the_files_of_its_later_cuts() {
    let table = Table::new();
    let mut job = table.job(1, &schema("n BIGINT")).await;
    for row in 1..10 {
        job.commit(&row.to_string()).await;
    }
    let waiting = [job.prepare("10").await, job.prepare("11").await];
    table.wait_days(8);
    for cut in &waiting {
        job.publish(cut).await.expect("publishes");
    }
    assert_eq!(table.appended_rows().len(), 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn l9_cleanup_keeps_old_output_that_was_published_since_it_began() {
    let table = Table::new();
    let mut job = table.job(1, &schema("n BIGINT")).await;
    let savepoint = job.prepare("1").await;
    table.wait_days(8);
    let before = table.version();
    job.publish(&savepoint).await.expect("publishes");
    clean_up(&table, &before, &job);
    assert_eq!(table.rows(), ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cleanup_keeps_copies_of_its_files() {
    let table = Table::new().with("partition_by", texts(&["p"]));
    let mut job = table.job(1, &schema("p INT, n INT")).await;
    let cut = job.prepare("1 1").await;
    let output: crate::commit::Output = crate::error::restore(&cut.1[0].description).expect("reads");
    let (path, mark) = (&output.flushes[0].files[0].path, table.version().mark());
    let copies = [
        format!("backup=monday/{path}"),
        path.replace("p=1", "backup=monday"),
        format!("{path}.bak"),
        format!("{mark}/notes.txt"),
    ];
    let (orphan, copies) = (table.path().join(path), copies.map(|copy| table.path().join(copy)));
    for copy in &copies {
        std::fs::create_dir_all(copy.parent().expect("has one")).expect("creates");
        std::fs::copy(&orphan, copy).expect("copies");
    }
    table.wait_days(8);
    clean_up(&table, &table.version(), &job);
    assert_eq!((orphan.exists(), copies.map(|copy| copy.exists())), (false, [true; 4]));
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_commit_of_a_killed_publisher_expires_with_the_log() {
    let table = Table::new();
    let mut job = table.job(1, &schema("n BIGINT")).await;
    job.commit("1").await;
    let version = table.version();
    let files = [format!("_delta_log/.{}.tmp", uuid::Uuid::new_v4()), "_delta_log/.other.tmp".to_owned()];
    files.iter().for_each(|file| version.store.write(file, vec![b'{']).expect("writes"));
    for (days, sizes) in [(1, [Some(1), Some(1)]), (31, [None, Some(1)])] {
        table.wait_days(days);
        clean_up(&table, &version, &job);
        assert_eq!(files.each_ref().map(|file| version.store.size(file).expect("looks")), sizes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_of_several_units_is_not_cut_short() {
    let table = Table::new().with("upsert_key", texts(&["k"]));
    let mut job = table.job(1, &schema("k INT, n INT")).await;
    job.commit("1 0").await;
    job.commit("1 1").await;
    alter(&table, |metadata| {
        metadata["configuration"]["delta.deletedFileRetentionDuration"] = json!("interval 1 week 3 days");
    });
    table.wait_days(8);
    clean_up(&table, &table.version(), &job);
    assert_eq!(rows_of(&table.version().back_to(1).expect("is kept")), ["1,0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_not_added_to_a_table_that_was_redefined_since_they_were_written() {
    let column = |name: &str, of: Json| json!({ "name": name, "type": of, "nullable": true, "metadata": {} });
    let row = |fields: &[Json]| json!({ "type": "struct", "fields": fields });
    let [n, a, more] = ["n", "a", "more"].map(|name| column(name, json!("integer")));
    let r = column("r", row(std::slice::from_ref(&a)));
    let required = |column: &Json| {
        let mut column = column.clone();
        column["nullable"] = json!(false);
        column
    };
    for (fields, partition_by, is_taken) in [
        (vec![n.clone(), r.clone()], vec!["n"], false),
        (vec![column("n", json!("string")), r.clone()], vec![], false),
        (vec![r.clone()], vec![], false),
        (vec![required(&n), r.clone()], vec![], false),
        (vec![n.clone(), r.clone(), required(&more)], vec![], false),
        (vec![more.clone(), n.clone(), column("r", row(&[a.clone(), more.clone()]))], vec![], true),
    ] {
        let table = Table::new();
        let mut job = table.job(1, &schema("n INT, r ROW<a INT>")).await;
        let cut = job.prepare("1 -").await;
        alter(&table, |metadata| {
            metadata["schemaString"] = json!(row(&fields).to_string());
            metadata["partitionColumns"] = json!(partition_by);
        });
        match job.publish(&cut).await {
            outcome if is_taken => outcome.expect("columns were only added"),
            outcome => drop(assert_fails(outcome, "delta-table", "other columns or partitions")),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l1_markers_have_a_time_at_which_no_client_expires_them() {
    let table = Table::new();
    table.job(1, &schema("n BIGINT")).await.commit("1").await;
    let text = std::fs::read_to_string(table.path().join(commit_path(1))).expect("reads");
    let actions = text.lines().map(|line| serde_json::from_str::<Json>(line).expect("is JSON"));
    let times = Vec::from_iter(actions.filter_map(|of| Some(of.get("txn")?["lastUpdated"].as_i64())));
    table.wait_days(36_500);
    let is_recent = |time_ms: Option<i64>| time_ms > Some(table.clock.wall_unix_us() / 1000);
    assert_eq!(Vec::from_iter(times.into_iter().map(is_recent)), [true; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_that_cannot_be_read_just_now_is_no_expired_version() {
    let table = Table::new().with("maintenance", false);
    let mut job = table.job(1, &schema("n BIGINT")).await;
    for row in 1..12 {
        job.commit(&row.to_string()).await;
    }
    let newest = table.version();
    let checkpoint = table.path().join(commit_path(10).replace("json", "checkpoint.parquet"));
    std::fs::write(checkpoint, "only a part of it has arrived").expect("writes");
    let error = assert_fails(newest.back_to(10), "delta-io", "use the log");
    assert_eq!(error.retry, RetryHint::RestartFromCheckpoint);
}

#[tokio::test(flavor = "multi_thread")]
async fn sidecars_of_a_checkpoint_are_confined_and_cleaned_up_like_data_files() {
    let table = Table::new();
    table.job(1, &schema("n BIGINT")).await.commit("1").await;
    let version = table.version();
    version.snapshot.checkpoint(&version.store.engine, None).expect("writes");
    let log = table.path().join("_delta_log");
    let sidecar = log.join("_sidecars/part.parquet");
    std::fs::create_dir(log.join("_sidecars")).expect("creates");
    std::fs::rename(log.join(format!("{:020}.checkpoint.parquet", 1)), &sidecar).expect("moves");
    std::fs::remove_file(log.join("_last_checkpoint")).expect("removes");
    let files = |path: &str| {
        let size = sidecar.metadata().expect("exists").len();
        let actions = [
            json!({ "checkpointMetadata": { "version": 1 } }),
            json!({ "protocol": { "minReaderVersion": 3, "minWriterVersion": 7,
                "readerFeatures": ["v2Checkpoint"], "writerFeatures": ["v2Checkpoint"] } }),
            json!({ "metaData": version.metadata() }),
            json!({ "sidecar": { "path": path, "sizeInBytes": size, "modificationTime": 0 } }),
        ];
        let name = format!("{:020}.checkpoint.{}.json", 1, uuid::Uuid::from_u128(7));
        std::fs::write(log.join(name), actions.map(|action| format!("{action}\n")).concat()).expect("writes");
        Version::required(&table.store())?.files()
    };
    assert_eq!(files("part.parquet").expect("reads").len(), 1);
    let unnamed = sidecar.with_file_name("unnamed.parquet");
    std::fs::copy(&sidecar, &unnamed).expect("copies");
    table.wait_days(8);
    clean_up(&table, &table.version(), &table.job(2, &schema("n BIGINT")).await);
    assert_eq!((sidecar.exists(), unnamed.exists()), (true, false));
    let elsewhere = format!("s3://bucket{}_delta_log/_sidecars/part.parquet", version.store.root.path());
    assert_fails(files(&elsewhere), "file-not-allowed", "another store");
}

#[tokio::test(flavor = "multi_thread")]
async fn path_with_a_percent_sign_is_not_taken_for_another_table() {
    let (table, input) = (Table::new(), schema("n BIGINT"));
    let beside = |name: &str| {
        table.clone().with("table_path", table.path().with_file_name(name).to_str().expect("is text"))
    };
    table.job(1, &input).await.commit("1").await;
    let escaped = beside("my%20täble");
    assert_fails(escaped.writer(&escaped.sink(), &input, 1).await, "delta-table", "'%'");
    let odd = beside("100% #1?");
    odd.job(2, &input).await.commit("2").await;
    assert_eq!(odd.rows(), ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_of_the_store_keeps_its_causes() {
    let table = Table::new();
    table.job(1, &schema("n BIGINT")).await.commit("1").await;
    let cause = std::io::Error::other("invalid peer certificate");
    let source = weir_connector_api::OperatorError::internal("error sending request").because(cause).into();
    let error = object_store::Error::Generic { store: "S3", source };
    let error = version::of_kernel(&table.version().store, error.into());
    assert_fails(Err::<(), _>(error), "delta-io", "invalid peer certificate");
}
