//! Tables that are truncated, replaced or rebuilt under a sink or a scan.

use std::sync::Arc;

use weir_connector_api::{Gauges, SinkContext, SinkCut, SinkState};
use weir_connector_spec::texts;
use weir_core::{Batch, CheckpointId, SubtaskIndex};
use weir_testkit::source_contract::{self, SourceOutput};
use weir_testkit::{FakeClock, TestSink, TestSource, read_rows, schema, sink_contract};

use crate::tests::{Database, on_all};
use crate::watch::INTERVAL;
use crate::{JdbcSink, JdbcSource};

on_all!(
    sink_warns_of_lost_rows_and_not_of_a_rebuild,
    keyed_sink_stops_at_a_truncation_until_it_starts_without_state,
    resumed_scan_notices_a_refilled_table
);

const FRESH: &str =
    "DROP TABLE IF EXISTS t; CREATE TABLE t (k INT PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)";

/// The number of warnings of a sink that runs during a change, and of one that is restored after it.
async fn sink_warnings(database: &Database, change: &str, more: &[(&str, &str)]) -> [usize; 2] {
    database.sql(FRESH);
    let settings = database.settings("t", &[&[("delivery", "at_least_once")], more].concat());
    let (factory, clock) = (JdbcSink::default(), FakeClock::default());
    let context = |gauges: &Gauges, restored| SinkContext {
        input: schema("k INT"),
        clock: Arc::new(clock.clone()),
        gauges: gauges.clone(),
        restored,
        ..sink_contract::context(&settings, 1)
    };
    let gauges = [Gauges::default(), Gauges::default()];
    let mut writer = factory.writer(context(&gauges[0], Vec::new())).await.unwrap();
    writer.write(Batch::new(read_rows(&schema("k INT"), "4"), 0)).await.unwrap();
    let saved = writer.prepare(SinkCut::Checkpoint(CheckpointId(1))).await.unwrap();
    database.sql(change);
    clock.advance(INTERVAL);
    writer.prepare(SinkCut::Checkpoint(CheckpointId(2))).await.unwrap();
    let state = SinkState { subtask: SubtaskIndex(0), values: saved.values, tables: saved.tables };
    factory.writer(context(&gauges[1], vec![state])).await.unwrap();
    gauges.map(|gauges| gauges.warnings().len())
}

async fn sink_warns_of_lost_rows_and_not_of_a_rebuild(database: Database) {
    for (change, count) in [
        ("TRUNCATE t; INSERT INTO t VALUES (1)", 1),
        ("DELETE FROM t", 0),
        (database.pick("CLUSTER t USING t_pkey", "OPTIMIZE TABLE t"), 0),
        (database.pick("ALTER TABLE t ALTER k TYPE BIGINT", "ALTER TABLE t MODIFY k BIGINT"), 0),
    ] {
        assert_eq!(sink_warnings(&database, change, &[]).await, [count; 2], "{change}");
    }
    assert_eq!(sink_warnings(&database, "TRUNCATE t", &[("ignore_replacement", "true")]).await, [0; 2]);

    database.sql(database.pick(
        "CREATE USER job PASSWORD 'test-secret'; ALTER DEFAULT PRIVILEGES GRANT INSERT ON TABLES TO job",
        "CREATE USER job@'127.0.0.1' IDENTIFIED BY 'test-secret'; GRANT ALL ON weir.* TO job@'127.0.0.1'",
    ));
    assert_eq!(sink_warnings(&database, "TRUNCATE t", &[("user", "job")]).await, [1; 2], "with few rights");

    if database.pick(false, true) {
        for (copied, count) in [("TRUE", 0), ("k < 3", 1)] {
            let swap = format!(
                "CREATE TABLE n LIKE t; INSERT INTO n SELECT * FROM t WHERE {copied};
                 DROP TABLE t; RENAME TABLE n TO t"
            );
            assert_eq!(sink_warnings(&database, &swap, &[]).await, [count; 2], "{swap}");
        }
    } else {
        let slow = "TRUNCATE t; INSERT INTO t VALUES (1); GRANT SELECT ON t TO job;
            ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY slow ON t USING (pg_sleep(99)::text = '')";
        assert_eq!(sink_warnings(&database, slow, &[("user", "job")]).await, [1; 2], "with slow keys");
        assert_eq!(database.sql("SELECT COUNT(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), "0");
    }
}

async fn keyed_sink_stops_at_a_truncation_until_it_starts_without_state(database: Database) {
    database.sql("CREATE TABLE t (k INT PRIMARY KEY)");
    let settings = database.settings("t", &[("delivery", "at_least_once"), ("key", "k")]);
    let (factory, clock) = (JdbcSink::default(), FakeClock::default());
    let context = |restored| SinkContext {
        input: schema("k INT"),
        clock: Arc::new(clock.clone()),
        restored,
        ..sink_contract::context(&settings, 1)
    };
    let row = || Batch::new(read_rows(&schema("k INT"), "4"), 0);
    let mut writer = factory.writer(context(Vec::new())).await.unwrap();
    writer.write(row()).await.unwrap();
    writer.prepare(SinkCut::Checkpoint(CheckpointId(1))).await.unwrap();
    database.sql(database.pick("CLUSTER t USING t_pkey", "OPTIMIZE TABLE t"));
    clock.advance(INTERVAL);
    let saved = writer.prepare(SinkCut::Checkpoint(CheckpointId(2))).await.unwrap();

    database.sql("TRUNCATE t");
    clock.advance(INTERVAL);
    let running = writer.prepare(SinkCut::Checkpoint(CheckpointId(3))).await.err();
    let state = SinkState { subtask: SubtaskIndex(0), values: saved.values, tables: saved.tables };
    let restored = factory.writer(context(vec![state])).await.err();
    for error in [running, restored] {
        let message = error.expect("it stops").message;
        assert!(message.contains("truncated") && message.contains("--rebuild"), "{message}");
    }

    let mut writer = factory.writer(context(Vec::new())).await.unwrap();
    writer.write(row()).await.unwrap();
    writer.prepare(SinkCut::End).await.unwrap();
    assert_eq!(database.sql("SELECT k FROM t"), "4");
}

async fn resumed_scan_notices_a_refilled_table(database: Database) {
    for (change, is_ignored, stops, warning_count) in [
        ("TRUNCATE t; INSERT INTO t VALUES (7)", "false", true, 0),
        ("TRUNCATE t; INSERT INTO t VALUES (7)", "true", false, 0),
        ("TRUNCATE t; INSERT INTO t VALUES (1), (2), (3)", "false", false, 1),
        (database.pick("CLUSTER t USING t_pkey", "OPTIMIZE TABLE t"), "false", false, 1),
        ("DELETE FROM t", "false", false, 0),
        (
            database.pick("ALTER TABLE t ADD v INT", "DO SLEEP(1.1); ALTER TABLE t ADD v INT"),
            "false",
            false,
            0,
        ),
    ] {
        database.sql(FRESH);
        let settings = database.settings("t", &[("schema", "k INT"), ("ignore_replacement", is_ignored)]);
        let mut splits = JdbcSource.configured(&settings).enumerate(1).await.unwrap();
        splits[0].position = Some(texts(["1"]));
        database.sql(change);
        let context = source_contract::context(&settings, splits, 1, 30);
        let gauges = context.gauges.clone();
        let mut reader = JdbcSource.reader(context).await.unwrap();
        let read = source_contract::read(reader.as_mut(), usize::MAX, &mut SourceOutput::default()).await;
        let is_named = read.err().map(|error| error.message.contains("was truncated"));
        assert_eq!((is_named, gauges.warnings().len()), (stops.then_some(true), warning_count), "{change}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn scan_outlasts_a_renamed_label() {
    let database = Database::Postgres(weir_testkit::PostgresServer::start());
    database.sql(
        "CREATE TYPE e AS ENUM ('a', 'b'); CREATE TABLE t (k e PRIMARY KEY);
         INSERT INTO t VALUES ('a'), ('b')",
    );
    let settings = database.settings("t", &[("schema", "k STRING")]);
    let mut splits = JdbcSource.configured(&settings).enumerate(1).await.unwrap();
    splits[0].position = Some(texts(["a"]));
    database.sql("ALTER TYPE e RENAME VALUE 'b' TO 'c'");
    let mut reader = JdbcSource.reader(source_contract::context(&settings, splits, 1, 30)).await.unwrap();
    let mut output = SourceOutput::default();
    source_contract::read(reader.as_mut(), usize::MAX, &mut output).await.unwrap();
    assert_eq!(output.rows.into_values().flatten().collect::<Vec<_>>(), ["c"]);
}
