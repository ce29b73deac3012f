//! The commits of `iceberg_sink`: its contract, its markers, lost answers, other writers and maintenance.
//! Each test starts a catalog, so each has several cases.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures::future::join_all;
use proptest::prelude::any;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;
use weir_core::RetryHint;
use weir_testkit::sink_contract::{self, SinkHarness, key_of};
use weir_testkit::{Fault, FaultProxy, IcebergCatalog, schema};

use crate::catalog::Table;
use crate::error::{TableName, restore};
use crate::output::Output;
use crate::store::Store;
use crate::test_table::{Cut, TestTable, assert_fails, list, pyiceberg};
use crate::{maintenance, snapshot};

const N: &str = "n BIGINT";

/// One cut with the output of two.
fn joined(first: &Cut, second: &Cut) -> Cut {
    (second.0, [first.1.clone(), second.1.clone()].concat())
}

fn numbers(all: std::ops::Range<i32>) -> Vec<String> {
    all.map(|number| number.to_string()).collect()
}

#[test]
fn l12_each_row_is_in_the_table_once_whatever_fails() {
    let (catalog, case) = (IcebergCatalog::start(), Cell::new(0));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut runner = TestRunner::new(Config { max_shrink_iters: 20, ..weir_testkit::cases(36) });
    let cases = (sink_contract::script(30), any::<(bool, bool, bool)>());
    let outcome = runner.run(&cases, |(script, (is_partitioned, is_keyed, again))| {
        let mut table = TestTable::new(&catalog, &format!("t{}", case.replace(case.get() + 1)));
        if is_partitioned {
            table = table.with("partition_by", list("k"));
        }
        if is_keyed {
            table = table.with("primary_key", list("k")).with("upsert_enabled", true);
        }
        let check = |harness: &SinkHarness<'_>| {
            let published = harness.covered[..harness.published_rows].iter();
            let last =
                BTreeMap::from_iter(published.map(|row| (if is_keyed { key_of(*row) } else { *row }, row)));
            let mut expected =
                Vec::from_iter(last.into_values().map(|row| format!("{},{row}", key_of(*row))));
            expected.sort();
            let rows = tokio::task::block_in_place(|| runtime.block_on(table.rows("k BIGINT; n BIGINT")));
            assert_eq!(rows, expected);
        };
        runtime.block_on(async {
            let sink = table.sink();
            let mut harness = SinkHarness::open(&sink, table.settings.clone(), 2).await;
            harness.run(&script, check).await;
            harness.end(again).await;
            check(&harness);
        });
        Ok(())
    });
    outcome.unwrap_or_else(|failure| panic!("{failure}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn l1_l2_l3_l4_l5_l9_l10_commits_neither_repeat_nor_lose_rows() {
    let catalog = IcebergCatalog::start();
    let table = |name| TestTable::new(&catalog, name);
    savepoint_is_published_once_by_whoever_comes_first(&table("savepoint")).await;
    later_attempt_says_nothing_of_a_savepoint(&table("attempts")).await;
    lost_markers_files_and_tables_stop_the_job(&table("lost")).await;
    lost_answers(&catalog, &table("answers")).await;
    writers_race(&table("a race?ü+").with("database", "two.levels")).await;
    metadata_stays_small(&table("small")).await;
    writer_outlasts_a_new_partitioning_and_a_new_location(&catalog, &table("changed")).await;
    let read = "for name in ['answers', 'small']:
    table = catalog.load_table(('db', name))
    print(sorted(table.scan(row_filter='n > 17').to_arrow()['n'].to_pylist()),
        table.current_snapshot().summary['total-records'])";
    assert_eq!(pyiceberg(&catalog, &json!({}), read), "[18, 19, 20] 11\n[18, 19, 20, 21] 12");
}

async fn savepoint_is_published_once_by_whoever_comes_first(table: &TestTable) {
    let mut old = table.job(1, &schema(N)).await;
    let (first, second) = (old.prepare("1").await, old.prepare("2").await);
    old.publish(&first).await.expect("publishes");
    let (savepoint, mut new) = (joined(&first, &second), table.job(2, &schema(N)).await);
    new.publish(&savepoint).await.expect("publishes");
    new.commit("3").await;
    table.expire().await;
    assert_eq!(table.load().await.metadata.snapshots().len(), 1);
    new.publish(&savepoint).await.expect("the marker has outlived its snapshot");
    let third = old.prepare("4").await;
    old.publish(&joined(&second, &third)).await.expect("the old job goes on");
    assert_eq!(table.rows(N).await, numbers(1..5));
}

async fn later_attempt_says_nothing_of_a_savepoint(table: &TestTable) {
    let mut old = table.job(1, &schema(N)).await;
    let (first, second) = (old.prepare("1").await, old.prepare("2").await);
    old.publish(&first).await.expect("publishes");
    old.restart().await;
    old.commit("3").await;
    table.job(2, &schema(N)).await.publish(&joined(&first, &second)).await.expect("publishes");
    assert_eq!(table.rows(N).await, numbers(1..4));
    old.restart().await;
    old.checkpoint = 1;
    let forgetful = old.prepare("4").await;
    assert_fails(old.publish(&forgetful).await, "sink-marker-lost", "has forgotten");
}

async fn lost_markers_files_and_tables_stop_the_job(table: &TestTable) {
    let mut job = table.job(1, &schema(N)).await;
    let first = job.prepare("1").await;
    job.publish(&first).await.expect("publishes");
    job.commit("").await;
    let loaded = table.load().await;
    assert_eq!(loaded.metadata.snapshots().len(), 1, "a cut without rows makes no snapshot");
    let markers = Vec::from_iter(loaded.metadata.properties().keys().filter(|key| key.starts_with("weir.")));
    table.update(json!({ "action": "remove-properties", "removals": markers })).await;
    let next = job.prepare("2").await;
    let error = assert_fails(job.publish(&next).await, "sink-marker-lost", "checkpoint 1");
    assert_eq!(error.retry, RetryHint::GiveUp);
    job.published = 1;
    assert_fails(job.publish(&first).await, "sink-marker-lost", "checkpoint 1");

    let output: Output = restore(&first.1[0].description).expect("reads");
    std::fs::remove_file(output.files[0].path(&output.directory).trim_start_matches("file://"))
        .expect("removes");
    assert_fails(table.job(2, &schema(N)).await.publish(&first).await, "sink-part-lost", "would be missed");
    let other = table.with("table", "other").job(3, &schema(N)).await;
    assert_fails(other.publish(&first).await, "iceberg-table", "another name");
}

async fn lost_answers(catalog: &IcebergCatalog, table: &TestTable) {
    let proxy = FaultProxy::start(catalog.address()).await;
    let mut job = table.with("uri", format!("http://{}", proxy.address()).as_str()).job(1, &schema(N)).await;
    let faults = |applied| {
        let status = |code| Fault::Status { code, applied };
        // 409 may follow a commit that a gateway has repeated, and 200 may be a lie.
        [status(504), status(409), status(200), Fault::Reset { applied }, Fault::Fin { applied }]
    };
    for (row, fault) in (10..).zip([&faults(true)[..], &faults(false), &[Fault::HalfHead]].concat()) {
        let cut = job.prepare(&row.to_string()).await;
        proxy.next("POST", [fault.clone()]);
        if let Err(error) = job.publish(&cut).await {
            assert_ne!(error.retry, RetryHint::GiveUp, "{fault:?}: {error}");
            job.publish(&cut).await.expect("publishes at the second try");
        }
        assert_eq!((proxy.waiting(), table.rows(N).await), (0, numbers(10..row + 1)), "{fault:?}");
    }
}

/// Three jobs create the table at once. Each cut has two publishers, as when one was given up.
async fn writers_race(table: &TestTable) {
    let run = async |incarnation: i32| {
        let mut job = table.job(incarnation as u128, &schema(N)).await;
        for round in 0..3 {
            let cut = job.prepare(&(10 + 3 * round + incarnation).to_string()).await;
            futures::try_join!(job.publish(&cut), job.publish(&cut)).expect("publishes");
        }
    };
    join_all((0..3).map(run)).await;
    assert_eq!(table.rows(N).await, numbers(10..19));
}

/// How many snapshots a table has, and how many manifests the current one.
async fn counts_of(table: &TestTable) -> (usize, usize) {
    let loaded = table.load().await;
    let store = Store::open(&loaded, &Default::default(), Some(&table.environment)).await.expect("opens");
    let current = loaded.metadata.current_snapshot().expect("has one");
    let manifests = snapshot::manifests(&loaded, &store, current).await.expect("reads").expect("is there");
    (loaded.metadata.snapshots().len(), manifests.len())
}

async fn metadata_stays_small(table: &TestTable) {
    let counts = || counts_of(table);
    let mut job = table.with("partition_by", list("n")).job(1, &schema(N)).await;
    table.set_properties(json!({ "commit.manifest.min-count-to-merge": "3" })).await;
    for row in 10..16 {
        job.commit(&row.to_string()).await;
    }
    assert_eq!(counts().await, (6, 2), "young snapshots stay");
    let tagged = table.load().await.metadata.current_snapshot_id();
    table
        .update(
            json!({ "action": "set-snapshot-ref", "ref-name": "t", "type": "tag", "snapshot-id": tagged }),
        )
        .await;
    table.set_properties(json!({ "history.expire.max-snapshot-age-ms": "-60000" })).await;
    job.commit("16").await;
    job.commit("17").await;
    assert_eq!((counts().await, table.with("tag", "t").rows(N).await), ((3, 2), numbers(10..16)));
    table.update(json!({ "action": "remove-snapshot-ref", "ref-name": "t" })).await;
    job.commit("18").await;
    assert_eq!(counts().await, (2, 3));
    let files = std::fs::read_dir(table.load().await.path("metadata", "").trim_start_matches("file://"));
    let names = Vec::from_iter(files.expect("lists").map(|file| file.expect("reads").file_name()));
    let count = |start| names.iter().filter(|name| name.to_string_lossy().starts_with(start)).count();
    assert_eq!((count("snap-"), count("weir-")), (2, 3), "expired snapshots leave no files");
    job.table = table.with("maintenance", false);
    for row in 19..22 {
        job.commit(&row.to_string()).await;
    }
    assert_eq!((counts().await, table.rows(N).await), ((5, 6), numbers(10..22)));
}

async fn writer_outlasts_a_new_partitioning_and_a_new_location(catalog: &IcebergCatalog, table: &TestTable) {
    let mut job = table.with("partition_by", list("n")).job(1, &schema(N)).await;
    table.set_properties(json!({ "commit.manifest.min-count-to-merge": "3" })).await;
    let updates = vec![
        json!({ "action": "add-spec", "spec": { "spec-id": 1, "fields": [] } }),
        json!({ "action": "set-default-spec", "spec-id": -1 }),
    ];
    table.catalog().await.commit(&table.load().await, Vec::new(), updates).await.expect("commits");
    for row in 10..14 {
        job.commit(&row.to_string()).await;
    }
    assert_eq!(counts_of(table).await, (4, 2));
    let waiting = job.prepare("14").await;
    let moved = format!("file://{}/moved", catalog.directory().display());
    table.update(json!({ "action": "set-location", "location": moved })).await;
    job.publish(&waiting).await.expect("its files are where they were");
    job.commit("15").await;
    assert_eq!(table.rows(N).await, numbers(10..16));
}

/// The metadata of a table that has got a snapshot every two seconds.
pub fn metadata_of(count: i64, properties: &serde_json::Value) -> serde_json::Value {
    let snapshot = |id: i64| {
        json!({
            "snapshot-id": id, "parent-snapshot-id": id - 1, "sequence-number": id, "timestamp-ms": 2000 * id,
            "manifest-list": "/none", "summary": { "operation": "append", "engine-name": snapshot::ENGINE },
        })
    };
    json!({
        "format-version": 2, "table-uuid": uuid::Uuid::nil().to_string(), "location": "/none",
        "last-sequence-number": count, "last-updated-ms": 2000 * count, "last-column-id": 0,
        "current-schema-id": 0, "schemas": [{ "type": "struct", "schema-id": 0, "fields": [] }],
        "default-spec-id": 0, "partition-specs": [], "last-partition-id": 999,
        "default-sort-order-id": 0, "sort-orders": [], "properties": properties,
        "current-snapshot-id": count, "snapshots": Vec::from_iter((1..=count).map(snapshot)),
    })
}

fn table_of(metadata: serde_json::Value) -> Table {
    Table {
        name: TableName { namespace: Vec::new(), table: String::new() },
        metadata: serde_json::from_value(metadata).expect("is metadata"),
        references: Default::default(),
        is_planned_by_server: false,
        grant: None,
    }
}

/// The updates that expire snapshots of such a table.
fn expiry_of(count: i64, properties: &serde_json::Value) -> Vec<serde_json::Value> {
    let table = table_of(metadata_of(count, properties));
    maintenance::expired(&table, 2000 * count).iter().flatten().map(maintenance::removal).collect()
}

fn removal(id: i64) -> serde_json::Value {
    json!({ "action": "remove-snapshots", "snapshot-ids": [id] })
}

#[test]
fn l10_each_expired_snapshot_has_its_own_update() {
    assert_eq!(expiry_of(3, &json!({ "history.expire.max-snapshot-age-ms": "0" })), [removal(1), removal(2)]);
}

#[test]
fn l10_frequent_commits_expire_young_snapshots_unless_the_table_has_an_age() {
    assert_eq!(expiry_of(10_001, &json!({})), [removal(1)]);
    assert!(expiry_of(10_001, &json!({ "history.expire.max-snapshot-age-ms": "86400000" })).is_empty());
}

const DAY_MS: i64 = 24 * 3_600_000;

/// Gives a table its snapshot log: the id of each snapshot that became current, and the day on which it did.
fn table_with_log(mut metadata: serde_json::Value, log: &[(i64, i64)]) -> Table {
    let entry = |(id, day): &(i64, i64)| json!({ "snapshot-id": id, "timestamp-ms": day * DAY_MS });
    metadata["snapshot-log"] = log.iter().map(entry).collect();
    metadata["last-updated-ms"] = entry(log.last().expect("is not empty"))["timestamp-ms"].take();
    table_of(metadata)
}

fn expired_on_day(table: &Table, day: i64) -> Vec<i64> {
    let expired = maintenance::expired(table, day * DAY_MS).expect("the table allows it");
    expired.iter().map(|snapshot| snapshot.snapshot_id()).collect()
}

#[test]
fn last_snapshot_before_a_pause_ages_from_when_it_was_replaced() {
    let mut metadata = metadata_of(3, &json!({}));
    metadata["snapshots"][2]["timestamp-ms"] = json!(6 * DAY_MS);
    let table = table_with_log(metadata, &[(1, 0), (2, 0), (3, 6)]);
    assert_eq!(expired_on_day(&table, 6), [1], "queries may still be reading the second snapshot");
    assert_eq!(expired_on_day(&table, 10), [1]);
    assert_eq!(expired_on_day(&table, 11), [1, 2]);
}

#[test]
fn snapshot_that_a_table_was_rolled_back_to_ages_from_when_it_was_replaced() {
    let undone = metadata_of(300, &json!({}));
    let mut continued = undone.clone();
    continued["snapshots"][299]["parent-snapshot-id"] = json!(1);
    continued["snapshots"][299]["timestamp-ms"] = json!(6 * DAY_MS);
    for metadata in [continued, undone] {
        let table = table_with_log(metadata, &[(299, 0), (1, 0), (300, 6)]);
        assert!(expired_on_day(&table, 6).is_empty(), "queries may still be reading the first snapshot");
        assert_eq!(maintenance::risk(&table), None, "the others only wait for the first");
        assert_eq!(expired_on_day(&table, 11), Vec::from_iter(1..=200));
    }
}

#[test]
fn warning_about_many_snapshots_names_their_cause() {
    let age = json!({ "history.expire.max-snapshot-age-ms": DAY_MS.to_string() });
    let busy = table_of(metadata_of(10_201, &age));
    assert!(maintenance::risk(&busy).expect("warns").contains("history.expire.max-snapshot-age-ms"));

    let ageless = table_of(metadata_of(10_201, &json!({ "history.expire.min-snapshots-to-keep": "20000" })));
    let warning = maintenance::risk(&ageless).expect("warns");
    assert!(warning.contains("history.expire.min-snapshots-to-keep"), "{warning}");
    assert!(!warning.contains("max-snapshot-age-ms"), "an age would lift the cap: {warning}");

    let uncollected = table_of(metadata_of(10_201, &json!({ "gc.enabled": "false" })));
    assert!(maintenance::risk(&uncollected).expect("warns").contains("gc.enabled is false"));

    let generous = metadata_of(300, &json!({ "history.expire.min-snapshots-to-keep": "1000" }));
    let mut generous = table_with_log(generous, &[(300, 6)]);
    generous.references.insert("audit".to_owned(), json!({ "type": "tag", "snapshot-id": 1 }));
    assert_eq!(maintenance::risk(&generous), None, "the table keeps them without the tag too");

    let mut tagged = table_with_log(metadata_of(300, &age), &[(300, 2)]);
    assert_eq!(maintenance::risk(&tagged), None);
    tagged.references.insert("audit".to_owned(), json!({ "type": "tag", "snapshot-id": 1 }));
    assert!(maintenance::risk(&tagged).expect("warns").contains("from a tag on"));
}

#[test]
fn snapshots_expire_once_the_advice_about_their_number_is_followed() {
    let expired_count = |properties: serde_json::Value, main: serde_json::Value| {
        let mut table = table_of(metadata_of(10_201, &properties));
        table.references.insert("main".to_owned(), main);
        maintenance::expired(&table, 2000 * 10_201).expect("the table allows it").len()
    };
    for (key, high, low) in [("max-snapshot-age-ms", DAY_MS, 60_000), ("min-snapshots-to-keep", 20_000, 1)] {
        let property = |value: i64| json!({ format!("history.expire.{key}"): value.to_string() });
        assert_eq!(expired_count(property(high), json!({})), 0, "{key}");
        assert_eq!(expired_count(property(low), json!({})), 200, "{key}");
        assert_eq!(expired_count(property(low), json!({ key: high })), 0, "{key} of the branch counts");
        assert_eq!(expired_count(property(high), json!({ key: low })), 200, "{key} of the branch counts");
    }
}

#[test]
fn snapshot_of_another_client_expires_only_if_it_is_a_plain_append() {
    let with_second = |summary: serde_json::Value| {
        let mut metadata = metadata_of(300, &json!({ "history.expire.max-snapshot-age-ms": "0" }));
        metadata["snapshots"][1]["summary"] = summary;
        let table = table_of(metadata);
        let expired = maintenance::expired(&table, 600_000).expect("the table allows it");
        (expired.len(), maintenance::risk(&table).is_some())
    };
    assert_eq!(with_second(json!({ "operation": "append", "added-records": "1" })), (200, false));
    let of_flink = json!({ "operation": "append", "flink.max-committed-checkpoint-id": "7" });
    assert_eq!(with_second(of_flink), (0, true));
    assert_eq!(with_second(json!({ "operation": "replace" })), (0, true));
}
