//! Reads of what snapshots append.

use std::sync::Arc;

use futures::FutureExt;
use serde_json::json;
use weir_connector_api::promotion::OnMirror;
use weir_connector_api::{Result, SourceEvent, SourceReader, Split};
use weir_core::{Settings, Value};
use weir_testkit::rules::{Migration, SourceCheck};
use weir_testkit::source_contract::{self, ReadAttempt, lines};
use weir_testkit::{Fault, FaultProxy, IcebergCatalog, TestSource, schema};

use crate::directory_tests::in_directory;
use crate::source_settings::TABLE_SCAN;
use crate::test_table::{TestTable, assert_fails, list, pyiceberg};

const N: &str = "n BIGINT";
const LOST: &str = "iceberg-snapshot-lost";

fn streaming(table: &TestTable) -> TestTable {
    table.with("schema", list(N)).with("streaming", true).with("monitor_interval", "10 ms")
}

fn from(table: &TestTable, strategy: &str) -> TestTable {
    streaming(table).with("starting_strategy", format!("incremental_from_{strategy}").as_str())
}

struct Follower {
    table: TestTable,
    splits: Vec<Split>,
    reader: Box<dyn SourceReader>,
    clock: Arc<dyn weir_core::Clock>,
}

impl Follower {
    async fn start(table: &TestTable) -> Follower {
        Follower::at(table, table.splits(3).await.expect("lists")).await
    }

    async fn at(table: &TestTable, splits: Vec<Split>) -> Follower {
        let context = source_contract::context(&table.settings, splits.clone(), 1, 1);
        let clock = Arc::clone(&context.clock);
        Follower {
            table: table.clone(),
            splits,
            clock,
            reader: table.source().reader(context).await.expect("opens"),
        }
    }

    fn saved(&self) -> Vec<Split> {
        source_contract::resume(&self.splits, self.reader.positions().expect("has them"))
    }

    async fn restored(&self) -> Follower {
        Follower::at(&self.table, self.saved()).await
    }

    /// The rows until several polls have found nothing. It drops all calls that wait, as barriers may.
    async fn rows(&mut self) -> Result<String> {
        let (mut rows, end) = (Vec::new(), self.clock.monotonic() + std::time::Duration::from_millis(60));
        while self.clock.monotonic() < end {
            match self.reader.next().now_or_never().transpose()? {
                Some(SourceEvent::Batch(batch)) => rows.extend(lines(&batch.records)),
                Some(other) => panic!("{other:?}"),
                None => {
                    weir_core::Clock::sleep(&weir_testkit::SystemClock::default(), Default::default()).await
                }
            }
        }
        Ok(rows.join(" "))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_start_gives_its_rows_and_then_the_new_ones() {
    let (_directory, table) = in_directory();
    let (mut job, mut made) = (table.job(1, &schema(N)).await, Vec::new());
    let empty = Follower::start(&streaming(&table)).await;
    for rows in ["1", "2", "3 | 4"] {
        job.commit(rows).await;
        made.extend(table.load().await.metadata.current_snapshot().cloned());
    }
    let (id, time_ms) = (made[1].snapshot_id(), made[1].timestamp_ms());
    for kind in ["tag", "branch"] {
        table
            .update(
                json!({ "action": "set-snapshot-ref", "ref-name": kind, "type": kind, "snapshot-id": id }),
            )
            .await;
    }
    let mut followers = vec![(empty, "1 2 3 4 5 6")];
    for (source, rows) in [
        (streaming(&table), "1 2 3 4 5 6"),
        (from(&table, "latest_snapshot"), "3 4 5 6"),
        (streaming(&table).with("starting_strategy", TABLE_SCAN), "1 2 3 4 5 6"),
        (streaming(&table).with("start_snapshot_id", id), "3 4 5 6"),
        (streaming(&table).with("branch", "branch"), "1 2"),
        (from(&table, "latest_snapshot_exclusive"), "5 6"),
        (from(&table, "earliest_snapshot"), "1 2 3 4 5 6"),
        (from(&table, "snapshot_id").with("start_snapshot_id", id), "2 3 4 5 6"),
        (from(&table, "snapshot_timestamp").with("start_timestamp_ms", time_ms), "2 3 4 5 6"),
    ] {
        followers.push((Follower::start(&source).await, rows));
    }
    // The start is part of the split, so a job keeps it under settings that would begin elsewhere.
    let stored = from(&table, "latest_snapshot").splits(1).await.expect("lists");
    followers.push((Follower::at(&streaming(&table), stored).await, "3 4 5 6"));
    job.commit("5").await;
    job.commit("6").await;
    for (mut follower, rows) in followers {
        assert_eq!(follower.restored().await.rows().await.unwrap(), rows, "{:?}", follower.table.settings);
        assert_eq!(follower.rows().await.unwrap(), rows);
        assert_eq!(follower.restored().await.rows().await.unwrap(), "");
    }
    assert_eq!(table.with("start_tag", "tag").rows(N).await, ["3", "4", "5", "6"]);
    assert_eq!(table.with("end_tag", "tag").rows(N).await, ["1", "2"]);
    let range = table.with("start_snapshot_id", id).with("schema", list(N));
    assert_eq!(range.with("end_snapshot_id", made[2].snapshot_id()).rows(N).await, ["3", "4"]);
    let backwards = range.with("end_snapshot_id", made[0].snapshot_id());
    assert_fails(backwards.splits(1).await, "iceberg-table", "in the history");
    let batch = [range.splits(1).await.unwrap().remove(0).description];
    let restored = table.source().configured(&streaming(&table).settings).check_restore(&batch);
    assert_fails(restored, "state-incompatible", "was not streaming");
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_after_any_row_changes_nothing() {
    let (_directory, table) = in_directory();
    let mut job = table.with("partition_by", list("p")).job(1, &schema("n BIGINT, p INT")).await;
    table.set_properties(json!({ "commit.manifest.min-count-to-merge": "2" })).await;
    for first in [0, 3, 6, 9] {
        job.commit(&format!("{first} 0 | {} 1 | {} 1", first + 1, first + 2)).await;
    }
    let range = table.with("schema", list(N)).with("start_timestamp_ms", 0);
    for source in [from(&table, "earliest_snapshot"), from(&table, "latest_snapshot_exclusive"), range] {
        let input = source.source().rehearsal_input(&source.settings, 2).await.unwrap();
        let attempts = vec![ReadAttempt { parallelism: 2, batch_rows: 1, events: 1 }; 12];
        let read =
            source_contract::check(&source.source(), &source.settings, input.splits, None, &attempts).await;
        let mut rows = Vec::from_iter(read.rows.values().flatten().map(|row| row.parse::<i32>().unwrap()));
        rows.sort_unstable();
        assert_eq!(rows, Vec::from_iter(0..12));
    }

    let mut follower = Follower::start(&from(&table, "earliest_snapshot")).await;
    let mut changes = vec![follower.reader.stall().hold_events().len()];
    for _ in 0..5 {
        follower.reader.next().await.unwrap();
        changes.push(follower.reader.stall().hold_events().len());
    }
    changes.push(follower.restored().await.reader.stall().hold_events().len());
    follower.rows().await.unwrap();
    changes.push(follower.reader.stall().hold_events().len());
    assert_eq!(changes, [1, 0, 0, 0, 2, 0, 1, 1], "each snapshot holds the watermark until it is read");
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_stops_where_it_would_miss_rows() {
    let (_directory, table) = in_directory();
    let mut job = table.job(1, &schema(N)).await;
    let mut never = Follower::start(&streaming(&table)).await;
    job.commit("1").await;
    let mut follower = Follower::start(&streaming(&table)).await;
    assert_eq!(follower.rows().await.unwrap(), "1");
    let mut slow = follower.restored().await;
    for row in ["2", "3"] {
        job.commit(row).await;
        table.expire().await;
        assert_eq!(follower.rows().await.unwrap(), row, "a snapshot that is read may expire");
    }
    assert_fails(never.rows().await, LOST, "its first snapshots");
    assert_fails(slow.rows().await, LOST, "has expired");
    let standby = async |of: &Follower| {
        table
            .source()
            .configured(&of.table.settings)
            .resume_at_standby(&mut of.saved(), OnMirror::Refuse)
            .await
    };
    standby(&follower).await.expect("has its snapshot");
    assert_fails(standby(&slow).await, LOST, "replica");
    let expired = streaming(&table).with("start_timestamp_ms", 0);
    assert_fails(expired.splits(1).await, "iceberg-table", "has expired");

    let before = table.load().await.metadata.current_snapshot_id();
    job.commit("4").await;
    assert_eq!(follower.rows().await.unwrap(), "4");
    table.roll_back(before).await;
    assert_fails(follower.rows().await, LOST, "was rolled back");
    table.catalog().await.backend.drop_table(&table.load().await.name).await.unwrap();
    assert_fails(follower.rows().await, LOST, "was dropped");
    table.job(2, &schema(N)).await;
    assert_fails(never.rows().await, LOST, "it was replaced");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_appends_of_other_clients_are_read() {
    const WRITE: &str = "
rows = lambda *numbers: pa.table({'n': numbers})
merging = {'commit.manifest-merge.enabled': 'true', 'commit.manifest.min-count-to-merge': '1'}
table = catalog.create_table('db.t', rows(1).schema, properties=merging)
table.append(rows(1)); table.append(rows(2, 3))
assert len(table.current_snapshot().manifests(table.io)) == 1
table.delete('n = 1'); table.append(rows(4)); table.delete('n = 2'); table.append(rows(5))";
    let catalog = IcebergCatalog::start();
    pyiceberg(&catalog, &json!({}), WRITE);
    let table = TestTable::new(&catalog, "t");
    let metadata = table.load().await.metadata;
    let last = metadata.current_snapshot().unwrap();
    let rewrite = json!({
        "snapshot-id": 7, "parent-snapshot-id": last.snapshot_id(), "sequence-number": 7,
        "timestamp-ms": last.timestamp_ms(), "manifest-list": "/no", "summary": { "operation": "replace" },
    });
    table.update(json!({ "action": "add-snapshot", "snapshot": rewrite })).await;
    table.roll_back(Some(7)).await;
    let proxy = FaultProxy::start(catalog.address()).await;
    let mut source =
        from(&table, "earliest_snapshot").with("uri", format!("http://{}", proxy.address()).as_str());
    for kind in ["delete", "overwrite"] {
        assert_fails(Follower::start(&source).await.rows().await, "iceberg-rows-changed", kind);
        source = source.with(&format!("skip_{kind}s"), true);
    }
    let (mut follower, away) = (Follower::start(&source).await, Fault::Status { code: 503, applied: false });
    proxy.next("GET", vec![away.clone(); 3]);
    assert_eq!(follower.rows().await.unwrap(), "1 2 3 4 5");
    proxy.next("GET", vec![away; 4]);
    assert_fails(follower.rows().await, "iceberg-catalog", "503");
}

pub async fn column_is_dropped_and_added_again() -> Migration {
    let (_directory, table) = in_directory();
    table.job(1, &schema(N)).await.commit("1").await;
    let migrate = async || {
        table.alter(|columns| columns[0]["id"] = json!(2)).await;
        table.job(2, &schema("n BIGINT, more INT")).await.commit("2 0").await;
    };
    SourceCheck::new(&table.source(), streaming(&table).settings).migration(1, migrate, &["2"]).await
}

#[test]
fn contradicting_settings_are_named() {
    let (_directory, table) = in_directory();
    let header = |name, value: &str| streaming(&table).with("headers", Value::from([(name, value.into())]));
    for (source, words) in [
        (streaming(&table).with("end_tag", "t"), "no last snapshot"),
        (streaming(&table).with("start_tag", "t").with("start_snapshot_id", 1), "in one way"),
        (from(&table, "snapshot_id"), "needs 'start-snapshot-id'"),
        (from(&table, "earliest_snapshot").with("start_snapshot_id", 1), "by itself"),
        (streaming(&table).with("warehouse", "hdfs://name/lake"), "mount"),
        (streaming(&table).with("auth_type", "basic"), "go together"),
        (header("Authorization", "hush"), "must be a reference"),
        (header("Realm", "a\nb"), "one line"),
        (header("Host", "a"), "sets it itself"),
    ] {
        let settings = Settings::new("in", &source.settings);
        source.source().describe(&settings);
        let problems = settings.finish();
        assert!(problems.len() == 1 && problems[0].reason.contains(words), "{words}: {problems:?}");
    }
}
