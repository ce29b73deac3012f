//! Tables whose constraints tie rows to each other, or to the rows of another sink.

use std::sync::Arc;

use bytes::Bytes;
use weir_connector_api::{
    CommitContext, CommitControl, Committable, CommittedCut, Result, SinkCommitter, SinkContext,
};
use weir_core::{CheckpointId, Incarnation, SubtaskIndex, Value};
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{SystemClock, TestSink, sink_contract};

use crate::JdbcSink;
use crate::rules_tests::sink;
use crate::tests::{Database, error_of, on_all};

on_all!(
    changes_that_were_valid_in_their_order_are_applied,
    upsert_leaves_other_keys_alone,
    submission_warns_of_rejected_updates,
    upsert_keeps_a_key_of_any_type,
    sinks_wait_for_each_other_at_a_foreign_key
);

const JOB: Incarnation = Incarnation(7);

async fn committer(settings: &SettingsMap) -> Box<dyn SinkCommitter> {
    let SinkContext { job, uid: sink, settings, token, memory, .. } = sink_contract::context(settings, 1);
    let (slot, published) = (Some(SubtaskIndex(0)), CheckpointId(0));
    let (control, clock) = (CommitControl::default(), Arc::new(SystemClock::default()));
    let context = CommitContext {
        job,
        sink,
        settings,
        incarnation: JOB,
        token,
        slot,
        published,
        control,
        memory,
        clock,
    };
    JdbcSink::default().committer(context).await.unwrap()
}

/// Publishes stored pieces of the key `k` and the column `v`, with the description of a job in UTC.
pub async fn publish(settings: &SettingsMap, checkpoint: u64, stored: &[&'static str]) -> Result<()> {
    let (context, checkpoint, mut pieces) =
        (sink_contract::context(settings, 1), CheckpointId(checkpoint), Vec::new());
    for piece in stored {
        pieces.push(context.log.append(Bytes::from(*piece)).await?);
    }
    let (columns, key) = (Value::List(vec!["k".into(), "v".into()]), Value::List(vec!["k".into()]));
    let description = Value::from([("version", Value::Integer(1)), ("columns", columns), ("key", key)]);
    let output = Committable {
        sink: context.uid,
        subtask: SubtaskIndex(0),
        checkpoint,
        sequence: 0,
        description,
        pieces,
    };
    let cut = CommittedCut { incarnation: JOB, attempt: context.token, checkpoint };
    committer(settings).await.publish(&cut, vec![output]).await
}

async fn changes_that_were_valid_in_their_order_are_applied(database: Database) {
    let factory = JdbcSink::default();
    database.sql("CREATE TABLE t (k INT PRIMARY KEY, v VARCHAR(9) UNIQUE, kept INT DEFAULT 0)");
    // A swap by way of a third value, a value that is taken before it is freed, and a swap by deletes.
    let changes = "-U 1 a | +U 1 x | -U 2 b | +U 2 a | -U 1 x | +U 1 b | +U 3 d | +U 4 y \
                   | -D 5 e | -D 6 f | +I 5 f | +I 6 e";
    for more in [("rejects", "false"), ("rejects", "true"), ("delivery", "at_least_once")] {
        database.sql(
            "DROP TABLE IF EXISTS weir_commits; DELETE FROM t;
             INSERT INTO t VALUES (1, 'a', 7), (2, 'b', 7), (3, 'c', 7), (4, 'd', 7)",
        );
        sink(&factory, &database, "k INT, v STRING", &[more])
            .equal_keys("+I 5 e | +I 6 f", changes, &["1|b|7", "2|a|7", "3|d|7", "4|y|7", "5|f|0", "6|e|0"])
            .await;
    }
    assert_eq!(database.sql("SELECT COUNT(*) FROM weir_rejects"), "0");

    database.sql("DROP TABLE t; CREATE TABLE t (k INT PRIMARY KEY, v INT, FOREIGN KEY (v) REFERENCES t (k))");
    sink(&factory, &database, "k INT, v INT", &[])
        .equal_keys("+I 9 9 | +I 2 9 | +I 1 2", "+I 3 9 | +U 1 3 | -D 2 9", &["9|9", "3|9", "1|3"])
        .await;
}

async fn upsert_leaves_other_keys_alone(database: Database) {
    database.sql(
        "CREATE TABLE t (k INT PRIMARY KEY, v VARCHAR(9),
             initial_letter CHAR(1) GENERATED ALWAYS AS (LEFT(v, 1)) STORED UNIQUE);
         INSERT INTO t (k, v) VALUES (1, 'a1')",
    );
    let rows = || database.sql("SELECT k, v FROM t ORDER BY k");
    let settings = |rejects| database.settings("t", &[("key", "k"), ("rejects", rejects)]);
    let error = error_of(publish(&settings("false"), 1, &["U2\ta2\n"]).await, "database-constraint");
    assert!(error.message.contains("unique"), "{error}");
    assert_eq!(rows(), "1|a1");

    // The held row of the key 3 must not overwrite its later one.
    publish(&settings("true"), 1, &["U2\ta2\n3\ta3\n4\ta4\n", "LU3\tc3\nD4\nU1\tb1\nU5\tb5\n"])
        .await
        .unwrap();
    assert_eq!(rows(), "1|b1\n2|a2\n3|c3");
    assert_eq!(database.sql("SELECT line FROM weir_rejects").replace('\t', "|"), "5|b5");
}

#[tokio::test]
async fn single_subtask_for_a_uuid_is_announced() {
    let (factory, database) =
        (JdbcSink::default(), Database::Postgres(weir_testkit::PostgresServer::start()));
    database.sql("CREATE TABLE t (k UUID PRIMARY KEY)");
    let mut settings = database.settings("t", &[("key", "k")]);
    let added = factory.settings_at_submission(&settings).await.unwrap();
    settings.extend(added);
    let risks = factory.configured(&settings).preflight(&weir_testkit::schema("k STRING")).await.unwrap();
    assert!(risks.concat().contains("one subtask"), "{risks:?}");
}

/// On MySQL, an upsert assigns the key to itself.
async fn upsert_keeps_a_key_of_any_type(database: Database) {
    let own: &[&str] =
        database.pick(&["BOOLEAN"], &["BIT(1)", "BIT(9)", "ENUM('2', '1')", "BIGINT AUTO_INCREMENT"]);
    for (checkpoint, key) in (1..).zip(["FLOAT", "DECIMAL(30, 2)", "CHAR(3)"].iter().chain(own)) {
        database.sql(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t (k {key} PRIMARY KEY, v INT)"));
        let pieces = ["U1\t1\n", "U1\t2\n", "U1\t3\n"];
        publish(&database.settings("t", &[("key", "k")]), checkpoint, &pieces).await.expect(key);
        assert_eq!(database.sql("SELECT v FROM t"), "3", "{key}");
    }
}

async fn sinks_wait_for_each_other_at_a_foreign_key(database: Database) {
    database.sql(
        "CREATE TABLE shops (k INT PRIMARY KEY, v INT);
         CREATE TABLE orders (k INT PRIMARY KEY, v INT, FOREIGN KEY (v) REFERENCES shops (k))",
    );
    let settings = |table, more| database.settings(table, &[("key", "k"), more]);
    for (checkpoint, rejects) in [(1, "false"), (2, "true")] {
        database.sql(
            "DELETE FROM orders; DELETE FROM shops;
             INSERT INTO shops VALUES (1, 0); INSERT INTO orders VALUES (1, 1)",
        );
        let [shops, orders] = ["shops", "orders"].map(|table| settings(table, ("rejects", rejects)));
        for sink in [&shops, &orders] {
            committer(sink).await.fence().await.unwrap();
        }
        // Neither can commit all of its changes before the other has committed some.
        let replaced = publish(&shops, checkpoint, &["D1\n", "U2\t0\n"]);
        tokio::try_join!(publish(&orders, checkpoint, &["U1\t2\n"]), replaced).unwrap();
        assert_eq!(database.sql("SELECT * FROM shops; SELECT * FROM orders"), "2|0\n1|2");
    }

    publish(&settings("shops", ("rejects", "false")), 3, &[]).await.unwrap();
    let orphan = ["U2\t2\n3\t9\n"];
    error_of(publish(&settings("orders", ("timeout", "5 s")), 3, &orphan).await, "database-constraint");
    publish(&settings("orders", ("rejects", "true")), 3, &orphan).await.unwrap();
    assert_eq!(
        database.sql("SELECT * FROM orders ORDER BY k; SELECT COUNT(*) FROM weir_rejects"),
        "1|2\n2|2\n1"
    );
}

async fn submission_warns_of_rejected_updates(database: Database) {
    database.sql("CREATE TABLE t (k INT PRIMARY KEY)");
    let (factory, input) = (JdbcSink::default(), weir_testkit::rules::updating("k INT"));
    for rejects in ["false", "true"] {
        let settings = database.settings("t", &[("key", "k"), ("rejects", rejects)]);
        let risks = factory.configured(&settings).preflight(&input).await.expect("the table fits");
        assert_eq!(risks.concat().contains("without a row"), rejects == "true", "{risks:?}");
    }
}
