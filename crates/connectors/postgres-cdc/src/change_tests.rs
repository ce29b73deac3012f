//! Values, modes and metadata, and changes of a table that its log does not express.

use weir_core::Value;
use weir_testkit::PostgresServer;

use crate::inspect::CHANGED;
use crate::tests::{Job, WAITING_FOR_SLOT, assert_changed, connect, create, server, settings, with};

/// Too large for a page, even compressed.
const LARGE: &str = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 400) n)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_and_changes_agree_on_all_types_over_tls_with_scram() {
    let database = PostgresServer::start_with_tls();
    database.psql(
        r#"CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN cents AS numeric(6,2);
        ALTER ROLE postgres SET DateStyle = 'German'; ALTER ROLE postgres SET TimeZone = 'Asia/Kolkata';
        CREATE TABLE "Odd ""name" (id uuid PRIMARY KEY, "a""b" bool, unread point, f float8, d cents, c char(3),
            m mood, j jsonb, b bytea, day date, t time, at timestamptz, list text[], ip inet);
        ALTER TABLE "Odd ""name" REPLICA IDENTITY FULL;
        INSERT INTO "Odd ""name" VALUES ('00000000-0000-0000-0000-000000000001', true, null, 0.1, 12.5, 'ü',
            'ok', '{"k":1}', '\x00ff', '2024-02-29', '12:00:00.25', '2024-01-01 12:00+02', '{"x y"}', '::1')"#,
    );
    let columns = "id STRING; a\"b BOOLEAN; f DOUBLE; d DECIMAL(6,2); c STRING; m STRING; j STRING; b BYTES; \
                   day DATE; t TIME; at TIMESTAMP; list ARRAY<STRING>; ip STRING";
    let given = settings(&database, "odd", &columns.split("; ").collect::<Vec<_>>(), 1);
    let root = database.root_certificate().display().to_string();
    let more = [("table_name", "Odd \"name"), ("ssl_mode", "verify-ca"), ("root_certificate", &root)];
    let mut job = Job::started(&database, &with(&given, &more)).await;
    assert_eq!(
        database.psql("SELECT ssl FROM pg_stat_ssl JOIN pg_replication_slots ON pid = active_pid"),
        "t"
    );
    database.psql(r#"DELETE FROM "Odd ""name""#);
    job.catch_up(&database).await;
    let row = "00000000-0000-0000-0000-000000000001,true,0.1,12.50,ü,ok,{\"k\": 1},00ff,2024-02-29,\
               12:00:00.250,2024-01-01T10:00:00Z,[x y],::1";
    assert_eq!(job.seen.changes, [format!("+I {row}"), format!("-D {row}")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upserts_metadata_and_starts_without_a_snapshot() {
    let database = server(&[]);
    database.psql("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)");
    let given = settings(&database, "t", &["id INT", "n TINYINT NOT NULL"], 1);
    let given = with(&given, &[("changelog_mode", "upsert")]);
    let mut described = with(&given, &[("slot_name", "described")]);
    let metadata = [("a", "table_name".into()), ("b", "row_kind".into()), ("c", "op_ts".into())];
    described.insert("metadata".to_owned(), Value::from(metadata));
    let mut described = Job::started(&database, &described).await;
    let mut latest = Job::submit(&with(&given, &[("start", "latest-offset")])).await.unwrap();
    database.psql("UPDATE t SET n = 2; UPDATE t SET id = 2; UPDATE t SET n = 999; DELETE FROM t");
    let expected = ["+U 1,2", "-D 1,", "+I 2,2", "-D 2,"];
    latest.catch_up(&database).await;
    assert_eq!((&latest.seen.changes, latest.seen.bad.len()), (&expected.map(String::from).to_vec(), 1));
    drop(latest);
    crate::tests::until(&database, "SELECT count(*) = 1 FROM pg_locks WHERE locktype = 'advisory'").await;
    crate::tests::until(&database, "SELECT count(*) = 1 FROM pg_replication_slots WHERE active").await;
    let committed = Job::started(&database, &with(&given, &[("start", "committed-offset")])).await;
    assert_eq!(committed.seen.changes, expected);

    described.catch_up(&database).await;
    assert_eq!(described.seen.changes[0], "+I 1,1,t,+I,1970-01-01T00:00:00Z");
    let time = described.seen.changes[1].strip_prefix("+U 1,2,t,+U,").unwrap();
    assert_eq!(database.psql(&format!("SELECT '{time}' BETWEEN pg_postmaster_start_time() AND now()")), "t");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_unchanged_large_value_comes_from_the_old_row_or_from_the_table() {
    let database = server(&[]);
    create(&database, "t", "n int, body text");
    database.psql(&format!("INSERT INTO t VALUES (1, 0, {LARGE})"));
    // Without a declared key, and without the key's column.
    let mut job = Job::started(&database, &settings(&database, "t", &["n INT", "body STRING"], 0)).await;
    database.psql("UPDATE t SET n = 1");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT n, body FROM t");
    drop(job);

    database.psql("ALTER TABLE t REPLICA IDENTITY DEFAULT");
    let upserts = |slot, columns: &[&str]| {
        with(&settings(&database, "t", columns, 1), &[("changelog_mode", "upsert"), ("slot_name", slot)])
    };
    let mut wide = Job::started(&database, &upserts("wide", &["id INT", "body STRING"])).await;
    let mut narrow = Job::started(&database, &upserts("narrow", &["id INT", "n INT"])).await;
    database.psql("UPDATE t SET n = 2");
    wide.catch_up(&database).await;
    wide.assert_rows(&database, "SELECT id, body FROM t");
    // More than one query completes, and rows that have moved or are gone when their updates are read.
    database.psql(&format!(
        "INSERT INTO t SELECT i, 0, i || {LARGE} FROM generate_series(2, 100) i; UPDATE t SET n = 3;
         UPDATE t SET id = -id WHERE id < 5; DELETE FROM t WHERE id = 7;
         UPDATE t SET body = NULL WHERE id = 8"
    ));
    wide.catch_up(&database).await;
    wide.assert_rows(&database, "SELECT id, body FROM t");
    narrow.catch_up(&database).await;
    narrow.assert_rows(&database, "SELECT id, n FROM t");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g9_g11_change_of_the_table_stops_the_job_even_if_it_was_undone() {
    let database = server(&["max_replication_slots=20"]);
    let cases = [
        (
            "ALTER TABLE $ REPLICA IDENTITY DEFAULT; DELETE FROM $; ALTER TABLE $ REPLICA IDENTITY FULL",
            "FULL",
        ),
        ("ALTER TABLE $ RENAME n TO m; DELETE FROM $; ALTER TABLE $ RENAME m TO n", "without the column 'n'"),
        ("ALTER TABLE $ ALTER n TYPE int8 USING n * 2", "another type"),
        ("ALTER PUBLICATION $ DROP TABLE $; DELETE FROM $; ALTER PUBLICATION $ ADD TABLE $", "publication"),
        ("TRUNCATE $", "was truncated"),
    ];
    for (number, (statements, reason)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        create(&database, &table, "n int");
        database.psql(&format!("INSERT INTO {table} VALUES (1, 1)"));
        let mut job = Job::started(&database, &settings(&database, &table, &["id INT", "n INT"], 1)).await;
        let saved = job.checkpoint();
        job.restore(&saved);
        database.psql(&statements.replace('$', &table));
        assert_changed(&mut job, reason).await;
        if reason == "was truncated" {
            job.settings = with(&job.settings, &[("truncate", "ignore")]);
            job.restore(&saved);
            // A new column changes nothing for the job.
            database.psql(&format!("ALTER TABLE {table} ADD more int; INSERT INTO {table} VALUES (2, 2, 2)"));
            job.catch_up(&database).await;
            assert_eq!(job.seen.changes, ["+I 1,1", "+I 2,2"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_partitions_are_read_as_their_table_and_watched() {
    let database = server(&[]);
    database.psql(
        "CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
         CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10);
         CREATE TABLE high (n int, id int PRIMARY KEY);
         ALTER TABLE t ATTACH PARTITION high FOR VALUES FROM (10) TO (20);
         ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE low REPLICA IDENTITY FULL;
         INSERT INTO t VALUES (1, 1), (11, 2)",
    );
    let given = settings(&database, "t", &["id INT", "n INT"], 1);
    let refusal = Job::submit(&given).await.err().unwrap();
    database.psql(refusal.message.split_once("run: ").unwrap().1);
    let mut job = Job::started(&database, &given).await;
    database.psql("UPDATE t SET n = 5; UPDATE t SET id = 12 WHERE id = 1");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM t");
    let saved = job.checkpoint();
    // While it runs, and with no change that tells.
    database.psql("TRUNCATE high");
    assert_changed(&mut job, "truncated").await;
    database.psql("ALTER TABLE t DETACH PARTITION high");
    job.restore(&saved);
    assert_changed(&mut job, "lost a partition").await;
}

/// The table `$`, with one partition that has a row.
pub const PARTITIONED: &str = "
    CREATE TABLE $ (id serial PRIMARY KEY, n int DEFAULT 0) PARTITION BY RANGE (id);
    CREATE TABLE $_old PARTITION OF $ FOR VALUES FROM (0) TO (10);
    ALTER TABLE $ REPLICA IDENTITY FULL; ALTER TABLE $_old REPLICA IDENTITY FULL; INSERT INTO $ VALUES (1)";
const BORN: &str =
    "CREATE TABLE $_new PARTITION OF $ FOR VALUES FROM (10) TO (20); ALTER TABLE $_new REPLICA IDENTITY FULL";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_partition_that_is_created_empty_is_followed_and_watched() {
    let database = server(&[]);
    database.psql(&PARTITIONED.replace('$', "t"));
    create(&database, "other", "n int");
    database.psql(
        "ALTER TABLE other REPLICA IDENTITY DEFAULT;
         CREATE PUBLICATION t FOR TABLE t, other WITH (publish_via_partition_root = true)",
    );
    let mut job = Job::submit(&settings(&database, "t", &["id INT", "n INT"], 1)).await.unwrap();
    // Only the snapshot has this row.
    database.psql(&format!("{BORN}; INSERT INTO t VALUES (11)").replace('$', "t"));
    job.catch_up(&database).await;
    let before = job.checkpoint();
    database.psql(
        "CREATE TABLE inner_node PARTITION OF t FOR VALUES FROM (20) TO (40) PARTITION BY RANGE (id);
         CREATE TABLE leaf PARTITION OF inner_node DEFAULT; ALTER TABLE leaf REPLICA IDENTITY FULL;
         INSERT INTO t VALUES (21), (22); INSERT INTO other VALUES (1); DELETE FROM t WHERE id = 22;
         UPDATE t SET id = 23 WHERE id = 1",
    );
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM t");
    job.restore(&before);
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM t");

    let saved = job.checkpoint();
    job.restore(&saved);
    // Rewrites the columns in the catalog, which then no longer tells how the partitions began.
    database.psql("ALTER TABLE t ALTER id SET STATISTICS 5, ALTER n SET STATISTICS 5; UPDATE t SET n = 1");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM t");
    job.restore(&saved);
    database.psql("TRUNCATE leaf");
    assert_changed(&mut job, "truncated").await;
    database.psql("DROP TABLE t_new, inner_node");
    job.restore(&before);
    assert_changed(&mut job, "lost a partition").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_new_partition_whose_rows_are_not_all_in_the_log_stops_the_job() {
    let database = server(&["max_replication_slots=20"]);
    let filled = "CREATE TABLE $_new (id int NOT NULL, n int); INSERT INTO $_new VALUES (11, 1)";
    let attach = "ALTER TABLE $ ATTACH PARTITION $_new FOR VALUES FROM (10) TO (20)";
    let full = "ALTER TABLE $_new REPLICA IDENTITY FULL";
    let nested = "CREATE TABLE $_new (LIKE $) PARTITION BY RANGE (id);
        CREATE TABLE $_leaf PARTITION OF $_new DEFAULT; ALTER TABLE $_leaf REPLICA IDENTITY FULL";
    let insert = "INSERT INTO $_new VALUES (12, 2)";
    let cases = [
        (format!("{filled}; {full}; COMMIT; {attach}"), "attached"),
        (format!("{filled}; {attach}; {full}"), "attached"),
        (format!("{nested}; {insert}; COMMIT; {attach}"), "attached"),
        (format!("{BORN}; ALTER TABLE $ DETACH PARTITION $_new; {insert}; {attach}"), "attached"),
        (format!("{BORN}; {insert}; COMMIT; TRUNCATE $_new"), "truncated"),
        // Only the log knows of the rest.
        (format!("{BORN}; {insert}; TRUNCATE $_new"), "may have truncated"),
        (format!("BEGIN; SAVEPOINT s; {BORN}; {insert}; TRUNCATE $_new; COMMIT"), "may have truncated"),
        (format!("{BORN}; {insert}; COMMIT; DROP TABLE $_new"), "lost a partition"),
        (
            format!("{BORN}; {insert}; ALTER TABLE $_new REPLICA IDENTITY DEFAULT; DELETE FROM $; {full}"),
            "FULL",
        ),
    ];
    for (number, (statements, reason)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        database.psql(&PARTITIONED.replace('$', &table));
        let mut job = Job::started(&database, &settings(&database, &table, &["id INT", "n INT"], 1)).await;
        job.restore(&job.checkpoint());
        database.psql(&statements.replace('$', &table));
        assert_changed(&mut job, reason).await;
    }
}

/// Rows may arrive between the two statements. Only old rows depend on the identity.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_partition_may_get_rows_before_it_gets_its_replica_identity() {
    let database = server(&[]);
    database.psql(&PARTITIONED.replace('$', "t"));
    let mut job = Job::started(&database, &settings(&database, "t", &["id INT", "n INT"], 1)).await;
    job.restore(&job.checkpoint());
    database.psql(
        "CREATE TABLE late PARTITION OF t FOR VALUES FROM (10) TO (20); COMMIT;
         INSERT INTO t VALUES (11, NULL), (12, 2); UPDATE t SET n = 1 WHERE id = 1; COMMIT;
         ALTER TABLE late REPLICA IDENTITY FULL; DELETE FROM t WHERE id = 11",
    );
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM t");

    // The deletion names no partition, and another one was described last.
    job.restore(&job.checkpoint());
    database.psql(
        "ALTER TABLE late REPLICA IDENTITY DEFAULT; INSERT INTO t VALUES (13, 3), (2, 2);
         DELETE FROM t WHERE id = 12; ALTER TABLE late REPLICA IDENTITY FULL",
    );
    assert_changed(&mut job, "FULL").await;
}

/// The log has a commit before other sessions see it; here for as long as it waits for a standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_partition_may_be_in_the_log_before_it_is_in_the_catalog() {
    let database = server(&["synchronous_standby_names=absent", "synchronous_commit=local"]);
    database.psql(&PARTITIONED.replace('$', "t"));
    let given = settings(&database, "t", &["id INT", "n INT"], 1);
    let mut job = Job::started(&database, &given).await;
    let statements =
        format!("SET synchronous_commit = on; {BORN}; INSERT INTO t VALUES (11)").replace('$', "t");
    let writer = connect(&given).await;
    let committing = tokio::spawn(async move { writer.batch_execute(&statements).await });
    let both_wait = "SELECT count(*) FROM pg_stat_activity WHERE pid <> pg_backend_pid() \
                     AND (wait_event = 'SyncRep' OR query LIKE '%transactionid::text%')";
    job.read_until(|_| database.psql(both_wait) == "2").await;
    database.psql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    committing.await.unwrap().unwrap();
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM t");
}

/// Names and types stay, and no change is sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_g9_column_or_order_of_keys_that_was_replaced_stops_the_job() {
    let database = server(&[]);
    let cases = [
        ("ALTER TABLE $ DROP n, ADD n int", "another column under the name 'n'"),
        ("ALTER TABLE $ RENAME n TO old; ALTER TABLE $ RENAME m TO n", "another column under the name 'n'"),
        (r#"ALTER TABLE $ ALTER id TYPE text COLLATE "und-x-icu""#, "another collation"),
    ];
    let mut outcomes = Vec::new();
    for (number, (statements, _)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        database.psql(&format!(
            "CREATE TABLE {table} (id text PRIMARY KEY, n int, m int);
             ALTER TABLE {table} REPLICA IDENTITY FULL; INSERT INTO {table} VALUES ('B', 1, 2), ('a', 1, 2)"
        ));
        let mut job = Job::submit(&settings(&database, &table, &["id STRING", "n INT"], 1)).await.unwrap();
        job.batch_rows = 1;
        job.read_until(|job| job.seen.rows.len() == 1).await;
        job.restore(&job.checkpoint());
        database.psql(&statements.replace('$', &table));
        outcomes.push(job.try_read_until(|job| job.seen.is_released).await.map(|()| job.seen.changes));
    }
    for (outcome, (_, reason)) in outcomes.iter().zip(cases) {
        let is_stopped = outcome.as_ref().is_err_and(|of| of.code == CHANGED && of.message.contains(reason));
        assert!(is_stopped, "expected '{reason}': {outcomes:?}");
    }
}

/// A cast to the old type would cut the keys, which then fall into the wrong segment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_key_may_get_longer_during_the_snapshot() {
    let database = server(&[]);
    database.psql(
        "CREATE TABLE t (id varchar(1) PRIMARY KEY); ALTER TABLE t REPLICA IDENTITY FULL;
         INSERT INTO t SELECT chr(n) FROM generate_series(97, 122) n",
    );
    let given = settings(&database, "t", &["id STRING"], 1);
    let mut job = Job::submit(&given).await.unwrap();
    job.batch_rows = 1;
    job.read_until(|job| job.seen.rows.len() == 1).await;
    job.restore(&job.checkpoint());
    // The next attempt learns the type, and then its segment waits for this transaction.
    let migration = connect(&given).await;
    migration.batch_execute("BEGIN; SELECT pg_current_xact_id()").await.unwrap();
    job.read_until(|_| database.psql(WAITING_FOR_SLOT) == "1").await;
    let statements = "ALTER TABLE t ALTER id TYPE varchar(2); INSERT INTO t VALUES ('ab'); COMMIT";
    migration.batch_execute(statements).await.unwrap();
    job.read_until(|job| job.seen.is_released).await;
    job.assert_rows(&database, "SELECT id FROM t");
}

/// The rows that were there before do not store the value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g9_old_row_has_the_default_of_a_column_that_was_added() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t VALUES (1, 1); ALTER TABLE t ADD added int DEFAULT 7");
    let mut job = Job::started(&database, &settings(&database, "t", &["id INT", "added INT"], 1)).await;
    database.psql("DELETE FROM t");
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1,7", "-D 1,7"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn padding_is_dropped_in_snapshot_and_changes_and_cannot_be_kept() {
    let database = server(&[]);
    create(&database, "t", "code char(5), note text");
    database.psql("INSERT INTO t VALUES (1, 'DE', 'a '), (2, 'FR', 'b')");
    let given = settings(&database, "t", &["id INT", "code STRING", "note STRING"], 1);
    let mut job = Job::started(&database, &given).await;
    database.psql("UPDATE t SET code = 'IT' WHERE id = 2");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT id, code::text, note FROM t");

    job.restore(&job.checkpoint());
    job.settings = with(&given, &[("char_padding", "keep")]);
    let error = job.failure().await;
    assert!(error.message.contains("remove 'char-padding'"), "{error}");
}
