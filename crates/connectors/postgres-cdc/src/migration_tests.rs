//! Migrations: those that keep the rows cost nothing, and those that look alike and change rows stop the job.

use weir_connector_api::replay::Replay;
use weir_testkit::PostgresServer;

use crate::PostgresCdcSource;
use crate::change_tests::PARTITIONED;
use crate::tests::{Job, assert_changed, create, server, settings, with};

const COLUMNS: &[&str] = &["id BIGINT", "n DECIMAL(20,2)", "m STRING"];
/// The table `$`, which is published with its schema.
const PLAIN: &str = "
    CREATE TYPE $_mood AS ENUM ('ok', 'unused'); CREATE PUBLICATION $ FOR TABLES IN SCHEMA public;
    CREATE TABLE $ (id int PRIMARY KEY, n int, m $_mood[], unread int); ALTER TABLE $ REPLICA IDENTITY FULL;
    INSERT INTO $ VALUES (1, 10, '{ok}')";
const ATTACH: &str = "CREATE TABLE $_new (LIKE $ INCLUDING ALL); ALTER TABLE $_new REPLICA IDENTITY FULL;
    ALTER TABLE $ ATTACH PARTITION $_new FOR VALUES FROM (10) TO (20)";

/// A job that has read the table, and is stopped.
async fn stopped(database: &PostgresServer, table: &str, setup: &str, mode: &str) -> Job {
    database.psql(&setup.replace('$', table));
    let columns = if setup == PLAIN { COLUMNS } else { &["id INT", "n INT"] };
    let given = with(&settings(database, table, columns, 1), &[("changelog_mode", mode)]);
    let mut job = Job::started(database, &given).await;
    job.restore(&job.checkpoint());
    job
}

/// Runs each migration of the table `t` while the job is stopped, and then a change.
async fn assert_follows(job: &mut Job, database: &PostgresServer, migrations: &[&str], query: &str) {
    for migration in migrations {
        println!("{migration}");
        database.psql(&migration.replace('$', "t"));
        database.psql("INSERT INTO t (id, n) SELECT max(id) + 1, 5 FROM t");
        job.catch_up(database).await;
        job.assert_rows(database, query);
        job.restore(&job.checkpoint());
    }
}

async fn assert_warns(job: &mut Job, database: &PostgresServer, reason: &str) {
    job.catch_up(database).await;
    let warnings = job.gauges.warnings();
    assert!(warnings.iter().any(|(_, text)| text.contains(reason)), "{reason}: {warnings:?}");
}

const PLAIN_ROWS: &str = "SELECT id, n::numeric(20, 2), m FROM t";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_that_keeps_the_rows_is_followed() {
    let database = server(&[]);
    let mut job = stopped(&database, "t", PLAIN, "all").await;
    let migrations = [
        "UPDATE t SET n = 20; ALTER TABLE t ALTER id TYPE int8, ALTER n TYPE int8; UPDATE t SET n = 5e9",
        "ALTER TABLE t ALTER n TYPE numeric(14, 1); UPDATE t SET n = n + 0.5;
         ALTER TABLE t ALTER n TYPE numeric(16, 2)",
        "ALTER TYPE t_mood RENAME VALUE 'unused' TO 'other'",
        "ALTER TABLE t ALTER m TYPE text[]",
        "ALTER TABLE t SET UNLOGGED; ALTER TABLE t SET LOGGED",
    ];
    assert_follows(&mut job, &database, &migrations, PLAIN_ROWS).await;
    assert!(job.gauges.warnings().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statement_that_changes_rows_outside_the_log_stops_the_job() {
    let database = server(&["max_replication_slots=20"]);
    database.psql("CREATE SCHEMA away");
    let around =
        |before: &str, after: &str| format!("{before}; COMMIT; INSERT INTO $ VALUES (2); COMMIT; {after}");
    let all_kinds = "ALTER PUBLICATION $ SET (publish = 'insert, update, delete, truncate')";
    let schema = |verb: &str| format!("ALTER PUBLICATION $ {verb} TABLES IN SCHEMA public");
    let moved = "ALTER TABLE $ SET SCHEMA away; DELETE FROM away.$; ALTER TABLE away.$ SET SCHEMA public";
    let detached = "ALTER TABLE $ DETACH PARTITION $_old; UPDATE $_old SET n = 9;
        ALTER TABLE $ ATTACH PARTITION $_old FOR VALUES FROM (0) TO (10)";
    let cases = [
        (PLAIN, "ALTER TABLE $ ALTER n TYPE int USING n * 10".to_owned(), "rewritten with a change of"),
        (PLAIN, "ALTER TYPE $_mood RENAME VALUE 'ok' TO 'fine'".to_owned(), "other labels"),
        (PLAIN, around("ALTER TABLE $ SET UNLOGGED", "ALTER TABLE $ SET LOGGED"), "unlogged"),
        (PLAIN, around("ALTER PUBLICATION $ SET (publish = 'delete')", all_kinds), "altered publication"),
        (PLAIN, around(&schema("DROP"), &schema("ADD")), "publication"),
        (PLAIN, moved.to_owned(), "publication"),
        (PARTITIONED, detached.to_owned(), "attached again"),
    ];
    for (number, (setup, statements, reason)) in cases.into_iter().enumerate() {
        println!("{statements}");
        let table = format!("t{number}");
        let mut job = stopped(&database, &table, setup, "all").await;
        let before = job.checkpoint();
        database.psql(&statements.replace('$', &table));
        assert_changed(&mut job, reason).await;
        // A checkpoint from between the doubt and the comparison is no way around it.
        job.restore(&job.checkpoint());
        assert_changed(&mut job, "rows differ").await;
        job.restore(&before);
        job.settings = with(&job.settings, &[("changelog_mode", "upsert")]);
        assert_changed(&mut job, "no checksum").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_without_a_checksum_follows_what_is_harmless_and_may_trust_the_rest() {
    let database = server(&[]);
    let mut job = stopped(&database, "t", PLAIN, "upsert").await;
    assert_follows(&mut job, &database, &["VACUUM FULL t"], PLAIN_ROWS).await;
    assert!(job.gauges.warnings().is_empty());
    let migrations = [
        "ALTER TYPE t_mood ADD VALUE 'new'; ALTER TABLE t ALTER n SET NOT NULL",
        "CREATE TABLE other (id int); ALTER PUBLICATION t ADD TABLE other",
        "INSERT INTO t SELECT i, i FROM generate_series(100, 200) i",
    ];
    assert_follows(&mut job, &database, &migrations, PLAIN_ROWS).await;
    for unverifiable in [
        "ALTER TABLE t ALTER unread TYPE int8",
        "CREATE ROLE boss SUPERUSER; ALTER PUBLICATION t OWNER TO boss",
    ] {
        database.psql(unverifiable);
        assert_changed(&mut job, "no checksum").await;
        job.restore(&job.checkpoint());
        job.settings = with(&job.settings, &[("migrations", "trust")]);
        assert_follows(&mut job, &database, &["SELECT"], PLAIN_ROWS).await;
        job.settings = with(&job.settings, &[("migrations", "verify")]);
    }
    database.psql(
        "UPDATE t SET n = 7 WHERE id % 2 = 0; DELETE FROM t WHERE id % 3 = 0;
         ALTER TABLE t ALTER id TYPE int8, ALTER n TYPE numeric(12, 2)",
    );
    assert_changed(&mut job, "set 'migrations' to 'trust'").await;
    job.restore(&job.checkpoint());
    for (migrations, next) in [
        ("trust", "UPDATE t SET n = 5e9 WHERE id % 5 = 0"),
        ("verify", "ALTER TABLE t ALTER n TYPE numeric(14, 2)"),
    ] {
        job.settings = with(&job.settings, &[("migrations", migrations)]);
        assert_follows(&mut job, &database, &[next], PLAIN_ROWS).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_come_empty_and_go_if_truncations_are_ignored() {
    let database = server(&[]);
    let mut job = stopped(&database, "t", PARTITIONED, "all").await;
    let written = format!("{ATTACH}; COMMIT; INSERT INTO t VALUES (11)");
    let migrations = [&written, "VACUUM FULL t_old", "DELETE FROM t_new; DROP TABLE t_new"];
    assert_follows(&mut job, &database, &migrations, "SELECT * FROM t").await;
    database.psql("DROP TABLE t_old");
    assert_changed(&mut job, "set 'truncate' to 'ignore'").await;
    job.restore(&job.checkpoint());
    job.settings = with(&job.settings, &[("truncate", "ignore")]);
    // The job has no checksum from here on, and needs none for an empty partition.
    for statements in [&ATTACH.replace('$', "t"), "INSERT INTO t VALUES (15)"] {
        database.psql(statements);
        job.catch_up(&database).await;
    }
    assert_eq!(Vec::from_iter(job.seen.rows.keys()), ["1", "15", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_column_has_its_first_value_in_older_changes() {
    let database = server(&[]);
    for (table, setup) in [("plain", PLAIN), ("parted", PARTITIONED)] {
        let mut job = stopped(&database, table, setup, "all").await;
        let before = job.checkpoint();
        let statements = "INSERT INTO $ VALUES (2), (3); DELETE FROM $ WHERE id = 3;
            ALTER TABLE $ ADD note text, ADD flags bool[] NOT NULL DEFAULT '{true}';
            ALTER TABLE $ ALTER note SET DEFAULT 'later'; UPDATE $ SET note = 'x' WHERE id = 2";
        database.psql(&statements.replace('$', table));
        job.settings = settings(&database, table, &["id INT", "note STRING", "flags STRING"], 1);
        job.catch_up(&database).await;
        assert_eq!(job.seen.changes[1..], ["+I 2,,{t}", "+I 3,,{t}", "-D 3,,{t}", "-U 2,,{t}", "+U 2,x,{t}"]);

        job.restore(&before);
        database.psql(&format!("ALTER TABLE {table} ADD drawn float8 DEFAULT random()"));
        job.settings = settings(&database, table, &["id INT", "drawn DOUBLE"], 1);
        assert_changed(&mut job, "without the column 'drawn'").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wider_declared_type_retracts_only_what_was_emitted() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t VALUES (1, 1), (2, 999)");
    let [narrow, wide] = ["n TINYINT", "n INT"].map(|of| settings(&database, "t", &["id INT", of], 1));
    let mut job = Job::started(&database, &narrow).await;
    let lacks_a_row = job.checkpoint();
    database.psql("DELETE FROM t WHERE id = 2; UPDATE t SET n = 500");
    job.catch_up(&database).await;
    job.restore(&job.checkpoint());
    job.settings = wide;
    database.psql("UPDATE t SET n = 600");
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1,1", "-U 1,1", "+U 1,600"]);
    job.restore(&lacks_a_row);
    assert_changed(&mut job, "were bad records while 'n'").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_whose_updates_were_refused_are_bounded() {
    let database = server(&[]);
    create(&database, "t", "n int, body text");
    database.psql("INSERT INTO t SELECT generate_series(1, 3), 1, repeat('x', 400000)");
    let given = settings(&database, "t", &["id INT", "n TINYINT", "body STRING"], 1);
    let mut job = Job::started(&database, &given).await;
    database.psql("UPDATE t SET n = 999");
    let error = job.failure().await;
    assert!(error.message.contains("3 rows whose updates are bad records"), "{error}");
    assert!(!PostgresCdcSource.is_cured_by_snapshot(error.code, &error.message), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_without_a_checksum_stops_at_what_may_be_a_conversion() {
    let database = server(&[]);
    let and_back = "int8 USING n * 100; INSERT INTO $ VALUES (2); ALTER TABLE $ ALTER n TYPE int";
    let cases = [(PLAIN, "int8 USING n * 100"), (PLAIN, and_back), (PARTITIONED, "int USING n * 100")];
    for (number, (setup, conversion)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        let mut job = stopped(&database, &table, setup, "upsert").await;
        database.psql(&format!("ALTER TABLE $ ALTER n TYPE {conversion}").replace('$', &table));
        assert_changed(&mut job, "the column 'n', and the job has no checksum").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_that_ignores_truncations_warns_of_what_looks_like_a_reload() {
    let database = server(&[]);
    let unlogged = "ALTER TABLE $ SET UNLOGGED; INSERT INTO $ VALUES (9); ALTER TABLE $ SET LOGGED";
    let cases = [
        (PLAIN, format!("{unlogged}, ALTER unread TYPE int8"), "unlogged"),
        (PARTITIONED, unlogged.replace('$', "$_old"), "unlogged"),
    ];
    for (number, (setup, statements, reason)) in cases.into_iter().enumerate() {
        let table = format!("t{number}");
        let mut job = stopped(&database, &table, setup, "upsert").await;
        job.settings = with(&job.settings, &[("truncate", "ignore")]);
        database.psql(&statements.replace('$', &table));
        assert_warns(&mut job, &database, reason).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ignoring_truncations_does_not_hide_an_unlogged_load() {
    let database = server(&[]);
    let mut job = stopped(&database, "t", PLAIN, "upsert").await;
    job.settings = with(&job.settings, &[("truncate", "ignore")]);
    assert_follows(&mut job, &database, &["TRUNCATE t; INSERT INTO t VALUES (1)"], PLAIN_ROWS).await;
    database.psql("ALTER TABLE t SET UNLOGGED; INSERT INTO t VALUES (9); ALTER TABLE t SET LOGGED");
    assert_changed(&mut job, "unlogged").await;
}
