//! Columns that come, go and move, and foreign keys.

use weir_core::Value;

use super::{AS_INSTALLED, Job, ONE_ROW, PLAIN, assert_stops, server, settings};

on_both_servers!(
    values_keep_their_columns_however_late_the_job_reads_a_migration,
    new_column_is_null_in_older_changes,
    renamed_column_goes_on_under_either_name,
    wider_column_needs_no_checksum,
    migration_does_not_wait_for_a_snapshot
);

impl Job {
    fn declare(&mut self, columns: &[&str]) {
        self.settings.insert("schema".into(), Value::List(columns.iter().map(|&name| name.into()).collect()));
    }

    #[track_caller]
    pub(super) fn assert_rows(&self, rows: &str) {
        assert_eq!(Vec::from_iter(self.rows.iter().cloned()).join(" "), rows);
    }
}

async fn values_keep_their_columns_however_late_the_job_reads_a_migration(options: &[&str]) {
    let server = server(options, "CREATE TABLE t (id int PRIMARY KEY, m int, n int, e enum('a', 'b'))");
    let columns = ["id INT", "n INT", "e STRING"];
    let mut prompt = Job::started(&server, &columns, &[]).await;
    let mut late = Job::started(&server, &columns, &[]).await;
    late.stop();
    let migrations = [
        "ALTER TABLE t ADD o int DEFAULT 7 FIRST",
        "ALTER TABLE t MODIFY m int AFTER n",
        "ALTER TABLE t DROP o, ADD p int DEFAULT 8 AFTER id",
        "ALTER TABLE t MODIFY e enum('a', 'b', 'c') AFTER id, RENAME COLUMN m TO p, RENAME COLUMN p TO m",
        "CREATE TABLE _t_gho (n int, e enum('c', 'b', 'a'), id int KEY) SELECT n, e, id FROM t;
         RENAME TABLE t TO _t_del, _t_gho TO t",
        "ALTER TABLE t ADD q int DEFAULT 9 FIRST",
    ];
    for (id, migration) in migrations.into_iter().enumerate() {
        server.sql(&format!(
            "{migration}; INSERT INTO t (id, n, e) VALUES ({id}, 1, 'b'); UPDATE t SET n = n + 1, e = 'a'"
        ));
        prompt.catch_up(&server).await.unwrap();
        if id == 2 {
            late.catch_up(&server).await.unwrap();
            late.stop();
        }
    }
    prompt.assert_rows("0,7,a 1,6,a 2,5,a 3,4,a 4,3,a 5,2,a");
    // The labels between the second change of `e` and the swap were never in the catalog of the late job.
    match options.is_empty() {
        true => late.catch_up(&server).await.map(|()| assert_eq!(late.rows, prompt.rows)).unwrap(),
        false => assert_stops(late.catch_up(&server).await, "labels of 'e'"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn columns_that_cannot_be_told_apart_stop_the_job() {
    let server = server(AS_INSTALLED, "CREATE TABLE t (id int PRIMARY KEY, n int, m int)");
    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("INSERT INTO t VALUES (1, 1, 0)");
    job.catch_up(&server).await.unwrap();
    server.sql(
        "SET sql_log_bin = 0; ALTER TABLE t MODIFY n int AFTER m; SET sql_log_bin = 1;
         INSERT INTO t (id, n, m) VALUES (2, 2, 0)",
    );
    assert_stops(job.catch_up(&server).await, "outside the log");
    job.assert_rows("1,1");

    let start = super::log_end(&server)[1].place().unwrap();
    let mut from_start =
        settings(&server, PLAIN, &[("start", "specific-offset"), ("start_file", &start.file())]);
    from_start.insert("start_offset".into(), (start.offset as i64).into());
    server.sql("INSERT INTO t VALUES (3, 0, 3); ALTER TABLE t ADD o int FIRST");
    let mut job = Job::submit(from_start.clone()).await.unwrap();
    job.catch_up(&server).await.unwrap();
    job.assert_rows("3,3");
    server.sql("ALTER TABLE t DROP m");
    assert_stops(Job::submit(from_start).await.unwrap().catch_up(&server).await, "does not name its columns");
}

async fn new_column_is_null_in_older_changes(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let mut job = Job::started(&server, PLAIN, &[]).await;
    job.stop();
    server
        .sql("INSERT INTO t VALUES (2, 2); ALTER TABLE t ADD a text FIRST; INSERT INTO t VALUES ('x', 3, 3)");
    job.declare(&["id INT", "n INT", "a STRING"]);
    job.catch_up(&server).await.unwrap();
    job.assert_rows("1,1 2,2, 3,3,x");
}

async fn renamed_column_goes_on_under_either_name(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let mut running = Job::started(&server, PLAIN, &[]).await;
    let mut restored = Job::started(&server, PLAIN, &[]).await;
    let mut edited = Job::started(&server, PLAIN, &[]).await;
    restored.stop();
    edited.stop();
    edited.declare(&["id INT", "o STRING"]);
    for sql in [
        "INSERT INTO t VALUES (2, 2); ALTER TABLE t RENAME COLUMN n TO m; INSERT INTO t VALUES (3, 3)",
        "ALTER TABLE t CHANGE m o bigint; UPDATE t SET o = o + 1",
    ] {
        server.sql(sql);
        running.assert_mirrors(&server).await;
    }
    restored.assert_mirrors(&server).await;
    edited.assert_mirrors(&server).await;
    // The scan reads it under the new name too.
    restored.stop();
    restored.settings.insert("verify_interval".into(), "1 ms".into());
    restored.await_scan(&server).await.unwrap();
    server.sql("ALTER TABLE t ADD n int");
    assert_stops(running.catch_up(&server).await, "lost a declared column");
}

async fn wider_column_needs_no_checksum(options: &[&str]) {
    let server = server(options, &format!("{ONE_ROW}; ALTER TABLE t MODIFY n varchar(20)"));
    let mut job = Job::started(&server, PLAIN, &[("cascades", "ignore")]).await;
    server.sql("ALTER TABLE t MODIFY n varchar(400); INSERT INTO t VALUES (2, REPEAT('b', 300))");
    job.assert_mirrors(&server).await;
    job.stop();
    // Today's type does not excuse the one between.
    server.sql("SET sql_mode = ''; ALTER TABLE t MODIFY n varchar(9); ALTER TABLE t MODIFY n varchar(500)");
    assert_stops(job.catch_up(&server).await, "no checksum");
}

async fn migration_does_not_wait_for_a_snapshot(options: &[&str]) {
    let rows: String = (2..60).map(|id| format!(", ({id}, 0)")).collect();
    let server = server(options, &format!("{ONE_ROW}{rows}"));
    let mut job = Job::submit(settings(&server, PLAIN, &[])).await.unwrap();
    for migration in ["ADD m int, ALGORITHM = INSTANT", "DROP m, ALGORITHM = COPY", "RENAME COLUMN n TO o"] {
        job.read(&server, 3).await.unwrap();
        assert!(job.positions()[0].is_in_snapshot);
        server.sql(&format!(
            "SET lock_wait_timeout = 5; ALTER TABLE t {migration}; UPDATE t SET id = id + 100"
        ));
    }
    job.assert_mirrors(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn change_of_a_parent_leads_to_a_scan_only_if_it_can_cascade() {
    let server = server(
        AS_INSTALLED,
        "CREATE TABLE g (id int KEY); INSERT INTO g VALUES (1), (2);
         CREATE TABLE p (name text, id int KEY, g int, FOREIGN KEY (g) REFERENCES g (id) ON DELETE CASCADE);
         CREATE TABLE t (id int KEY, n int, FOREIGN KEY (n) REFERENCES p (id)
             ON UPDATE CASCADE ON DELETE SET NULL);
         INSERT INTO p VALUES ('', 1, 1), ('', 2, 2), ('', 3, 2); INSERT INTO t VALUES (1, 1)",
    );
    let mut job = Job::started(&server, PLAIN, &[]).await;
    for (sql, needs_scan) in [
        ("UPDATE p SET name = 'x'; INSERT INTO g VALUES (3); UPDATE g SET id = 4 WHERE id = 3", false),
        (
            "BEGIN; INSERT INTO t VALUES (2, 1); UPDATE p SET id = 4 WHERE id = 3;
             DELETE FROM t WHERE id = 2; COMMIT",
            true,
        ),
        ("DELETE FROM g WHERE id = 2; INSERT INTO t VALUES (3, 1)", true),
    ] {
        let verified_us = job.positions()[0].verified_us;
        server.sql(sql);
        job.assert_mirrors(&server).await;
        assert_eq!(job.positions()[0].verified_us > verified_us, needs_scan, "{sql}");
    }
    for sql in ["UPDATE p SET id = 5", "DELETE FROM g"] {
        let mut job = Job::started(&server, PLAIN, &[]).await;
        let rows = job.rows.clone();
        server.sql(&format!("{sql}; UPDATE t SET id = id + 10"));
        assert_stops(job.catch_up(&server).await, "foreign key");
        assert_eq!(job.rows, rows);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn columns_that_move_and_move_back_between_restarts_keep_their_values() {
    let mut server =
        server(AS_INSTALLED, "CREATE TABLE t (id int PRIMARY KEY, n int, m int); CREATE TABLE other LIKE t");
    let mut job = Job::started(&server, PLAIN, &[]).await;
    job.stop();
    // After each start, the first table that is written gets the same id in the log.
    for sql in [
        "ALTER TABLE t MODIFY n int AFTER m; INSERT INTO t (id, n, m) VALUES (1, 1, 0);
         ALTER TABLE t MODIFY n int AFTER id",
        "INSERT INTO t VALUES (2, 2, 0)",
        "INSERT INTO other VALUES (9, 9, 9); INSERT INTO t VALUES (3, 3, 0)",
    ] {
        server.sql(sql);
        server.start_again();
    }
    job.catch_up(&server).await.unwrap();
    job.assert_rows("1,1 2,2 3,3");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn foreign_keys_that_the_user_may_not_see_are_refused() {
    let server = server(
        AS_INSTALLED,
        "CREATE TABLE p (id int KEY);
         CREATE TABLE t (id int KEY, n int, FOREIGN KEY (n) REFERENCES p (id) ON DELETE CASCADE);
         REVOKE SELECT ON *.* FROM weir@'127.0.0.1'",
    );
    for (right, hidden) in [("SELECT (id, n) ON t", "`t`"), ("SELECT ON t", "`p`")] {
        server.sql(&format!("GRANT {right} TO weir@'127.0.0.1'"));
        let submitted = Job::submit(super::settings(&server, PLAIN, &[])).await;
        assert_stops(submitted, &format!("{hidden}, whose cascades are not logged"));
        Job::started(&server, PLAIN, &[("cascades", "ignore")]).await;
    }
    server.sql("GRANT SELECT ON p TO weir@'127.0.0.1'");
    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("SET foreign_key_checks = 0; DROP TABLE p; INSERT INTO t VALUES (1, 1)");
    job.assert_mirrors(&server).await;
}
