//! Refusals at submission. The statement that a refusal names is run, and must fix it.

use weir_testkit::source_contract::SettingsMap;

use crate::inspect::SETUP;
use crate::tests::{Job, create, server, settings, with};

async fn refusal(given: &SettingsMap, reason: &str) -> String {
    let error = Job::submit(given).await.err().unwrap_or_else(|| panic!("accepted despite: {reason}"));
    assert!(error.code == SETUP && error.message.contains(reason), "expected '{reason}': {error}");
    error.message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g9_each_refusal_names_the_statement_that_fixes_it() {
    let database = server(&[]);
    database.psql(
        "CREATE UNLOGGED TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1);
         ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE ROLE weir LOGIN PASSWORD 'test-secret';
         CREATE PUBLICATION other WITH (publish = 'insert'); REVOKE USAGE ON SCHEMA public FROM PUBLIC",
    );
    let given = with(&settings(&database, "t", &["id INT", "n INT"], 1), &[("username", "weir")]);
    let fix = async |given: &SettingsMap, reason: &str| {
        database.psql(refusal(given, reason).await.split_once("run: ").unwrap().1);
    };
    fix(&given, "may not use the schema").await;
    for reason in ["not logged", "may not read", "policies", "old rows", "replication", "may not create"] {
        fix(&given, reason).await;
    }
    assert_eq!(database.psql("SELECT count(*) FROM pg_replication_slots"), "0");
    assert_eq!(Job::started(&database, &given).await.seen.changes, ["+I 1,1"]);

    let given = with(&given, &[("slot_name", "second"), ("publication", "other")]);
    fix(&given, "kinds of changes").await;
    fix(&given, "does not have the table").await;
    for part in ["WHERE (id > 1)", "(id)"] {
        database.psql(&format!("ALTER PUBLICATION other SET TABLE t {part}"));
        fix(&given, "rows or columns").await;
    }
    Job::submit(&given).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn table_or_slot_that_cannot_be_followed_is_refused() {
    let database = server(&["max_replication_slots=2"]);
    create(&database, "t", "n text, twice int GENERATED ALWAYS AS (2 * id) STORED");
    database.psql(
        "CREATE TABLE keyless (id int UNIQUE, n int NOT NULL UNIQUE DEFERRABLE);
         CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE);
         CREATE VIEW shown AS SELECT 1 id; CREATE SCHEMA hidden; CREATE EXTENSION citext SCHEMA hidden;
         CREATE TABLE mails (id hidden.citext PRIMARY KEY); ALTER TABLE mails REPLICA IDENTITY FULL",
    );
    for (table, column, reason) in [
        ("missing", "id INT", "has no table"),
        ("shown", "id INT", "is a view"),
        ("keyless", "id INT", "ADD PRIMARY KEY"),
        ("deferred", "id INT", "deferrable"),
        ("mails", "id STRING", "search_path = public, hidden"),
        ("t", "n STRING", "has the primary key (id)"),
    ] {
        refusal(&settings(&database, table, &[column], 1), reason).await;
    }
    for (column, reason) in [("x INT", "it has id, n"), ("n INT", "as STRING"), ("twice INT", "generated")] {
        refusal(&settings(&database, "t", &["id INT", column], 1), reason).await;
    }
    let given = settings(&database, "t", &["id INT"], 1);
    refusal(&with(&given, &[("start", "committed-offset")]), "there is no slot").await;
    database.psql("SELECT pg_create_physical_replication_slot('physical')");
    refusal(&with(&given, &[("slot_name", "physical")]), "not one of pgoutput").await;
    refusal(&given, "max_replication_slots = 3").await;
    database.psql("SELECT pg_create_logical_replication_slot('t', 'pgoutput')");
    refusal(&with(&given, &[("start", "committed-offset")]), "older than its publication").await;

    let database = server(&["wal_level=replica"]);
    refusal(&settings(&database, "t", &["id INT"], 1), "ALTER SYSTEM SET wal_level = logical").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unique_index_without_nulls_serves_as_the_key() {
    let database = server(&[]);
    database.psql(
        "CREATE TABLE t (a int NOT NULL, b int NOT NULL, n int NOT NULL UNIQUE);
         CREATE UNIQUE INDEX pair ON t (b, a); INSERT INTO t VALUES (1, 1, 1), (1, 2, 2)",
    );
    let columns = ["a INT", "b INT", "n INT"];
    refusal(&settings(&database, "t", &columns, 1), "has the unique key (n)").await;
    let given = with(&settings(&database, "t", &columns, 2), &[("changelog_mode", "upsert")]);
    database.psql(refusal(&given, "old rows").await.split_once("run: ").unwrap().1);
    let mut job = Job::started(&database, &given).await;
    database.psql("DELETE FROM t WHERE b = 1; UPDATE t SET a = 3; INSERT INTO t VALUES (2, 1, 3)");
    job.catch_up(&database).await;
    job.assert_rows(&database, "TABLE t");
    let saved = job.checkpoint();
    job.restore(&saved);
    database.psql("DROP INDEX pair");
    assert_eq!(job.failure().await.code, SETUP);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_keeps_its_unique_index_when_that_is_rebuilt() {
    let database = server(&[]);
    database.psql(
        "CREATE TABLE t (a int NOT NULL, b int NOT NULL); ALTER TABLE t REPLICA IDENTITY FULL;
         CREATE UNIQUE INDEX of_a ON t (a); CREATE UNIQUE INDEX of_b ON t (b); INSERT INTO t VALUES (1, 1)",
    );
    let given = settings(&database, "t", &["a INT", "b INT"], 0);
    let mut job = Job::started(&database, &given).await;
    let saved = job.checkpoint();
    database.psql("REINDEX INDEX CONCURRENTLY of_a");
    job.restore(&saved);
    database.psql("UPDATE t SET b = 2; INSERT INTO t VALUES (2, 1)");
    job.catch_up(&database).await;
    job.assert_rows(&database, "TABLE t");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inheriting_table_stops_the_job_and_is_read_by_the_pattern_that_the_error_names() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t VALUES (1, 1)");
    let given = settings(&database, "t", &["id INT", "n INT"], 1);
    let mut job = Job::started(&database, &given).await;
    database.psql(
        "CREATE TABLE child (card text, PRIMARY KEY (id)) INHERITS (t);
         ALTER TABLE child REPLICA IDENTITY FULL; INSERT INTO child VALUES (2, 2)",
    );
    let remedy = "'schema-name' = 'public' and 'table-name' = 't|child'";
    let error = job.failure().await;
    assert!(error.code == SETUP && error.message.contains(remedy), "{error}");
    drop(job);
    refusal(&with(&given, &[("start", "snapshot")]), remedy).await;
    refusal(&with(&given, &[("table_name", "t|other")]), "'table-name' = 't|other|child'").await;

    let given = with(&given, &[("table_name", "t|child"), ("unique_keys", "true"), ("slot_name", "both")]);
    let mut job = Job::started(&database, &given).await;
    database.psql("UPDATE t SET n = n + 1; INSERT INTO child VALUES (3, 3)");
    job.catch_up(&database).await;
    job.assert_rows(&database, "TABLE t");
}
