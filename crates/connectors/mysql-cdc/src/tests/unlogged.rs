//! Views without a lock, and changes that only a scan can find.

use std::collections::BTreeMap;

use futures::StreamExt;
use weir_connector_api::{Result, checked};

use super::{AS_INSTALLED, Job, ONE_ROW, PLAIN, assert_stops, log_end, server, settings};
use crate::gtid::{GtidSet, Naming};
use crate::inspect::{Table, inspect};
use crate::log::{Entry, Log, Until};
use crate::position::{Key, Row};
use crate::session::Session;
use crate::settings::SourceSettings;
use crate::view::{Horizon, Rows, View, undo_entries};

const LATEST: &[(&str, &str)] = &[("start", "latest-offset")];

impl Rows for Vec<String> {
    fn push(&mut self, row: Row) -> Result<bool> {
        self.extend([row.into_iter().flatten().take(2).collect::<String>()]);
        Ok(true)
    }

    async fn reach(&mut self, key: &Key) -> Result<()> {
        self.extend(key.iter().flatten().map(|key| format!("<{key}>")));
        Ok(())
    }
}

async fn table(session: &mut Session<'_>) -> Table {
    let name = session.name(weir_testkit::MariaDbServer::DATABASE, "t");
    inspect(session, &name, &BTreeMap::new()).await.unwrap()
}

async fn view<'a>(settings: &'a SourceSettings, gtids: &GtidSet, last_key: Option<Row>) -> Option<View<'a>> {
    let mut session = Session::open(settings).await.unwrap();
    let table = table(&mut session).await;
    View::open(session, table, gtids, last_key).await.unwrap()
}

on_both_servers!(
    scan_finds_unlogged_writes_and_lossy_copies,
    transaction_that_was_prepared_before_the_start_is_not_lost
);

/// The log has a commit a second before queries see it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn place_counts_as_executed_only_once_queries_see_its_commits() {
    let server = std::sync::Arc::new(server(AS_INSTALLED, ONE_ROW));
    let settings = checked(&settings(&server, PLAIN, &[]), SourceSettings::read).unwrap();
    let mut session = Session::open(&settings).await.unwrap();
    server.sql("SET GLOBAL sync_binlog = 1, GLOBAL binlog_group_commit_sync_delay = 1000000");
    let before = log_end(&server);
    let write = |sql: String| {
        let server = std::sync::Arc::clone(&server);
        tokio::task::spawn_blocking(move || server.sql(&sql))
    };
    // With these two, some commit is unfinished all the time.
    let first = write("UPDATE t SET n = n + 1;".repeat(8));
    while GtidSet::from(session.log_end().await.unwrap()) == before[1] {}
    let second = write("REPLACE INTO t VALUES (2, RAND() * 1e9);".repeat(8));
    let executed = session.executed(Naming::Places).await.unwrap();
    assert!(executed != before[1] && !first.is_finished() && !second.is_finished());
    assert_ne!(session.ask_one("SELECT n FROM weir.t WHERE id = 1").await.unwrap(), "1");
    server.sql("SET GLOBAL binlog_group_commit_sync_delay = 0");
    futures::future::try_join_all([first, second]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn view_has_the_rows_of_its_transactions_in_their_ranges_whatever_came_after() {
    let server = server(
        &[],
        "CREATE TABLE t (id char(1) KEY, n int DEFAULT 0);
         INSERT INTO t (id) VALUES ('a'), ('B'), ('c'), ('D'), ('e'), ('G'), ('h')",
    );
    let settings = settings(&server, &["id STRING", "n INT"], &[]);
    let settings = checked(&settings, SourceSettings::read).unwrap();
    let open = async || Session::open(&settings).await.unwrap();
    let gtids = open().await.gtids("executed").await.unwrap();
    server.sql(
        "UPDATE t SET n = 1 WHERE id IN ('a', 'e'); UPDATE t SET id = 'E', n = 2 WHERE id = 'e';
         DELETE FROM t WHERE id IN ('c', 'h'); FLUSH LOGS; INSERT INTO t VALUES ('f', 1);
         UPDATE t SET n = 2 WHERE id = 'f'",
    );
    // A page lasts as long as the job takes for its rows.
    server.sql("SET GLOBAL max_execution_time = 60000");
    let mut view = view(&settings, &gtids, Some(vec![Some("B".into())])).await.unwrap();
    assert_eq!(view.session.ask_one("SELECT @@max_execution_time").await.unwrap(), "0");
    let mut rows = Vec::<String>::new();
    let page = view.fetch().await.unwrap().unwrap();
    assert!(!view.give(page, &mut rows).await.unwrap());
    assert_eq!(rows.join(" "), "D0 c0 <D> G0 e0 <G> h0");
    view.session.ask("COMMIT").await.unwrap();

    // A commit that the log has, and that is not executed yet.
    server.sql("SET GLOBAL binlog_group_commit_sync_delay = 1000000");
    let writer = tokio::task::spawn_blocking(move || (server.sql("ALTER TABLE t ADD m int"), server));
    while view.session.gtids("owned").await.unwrap().is_empty() {
        assert!(!writer.is_finished(), "a commit is owned");
    }
    let _server = writer.await.unwrap();
    assert!(self::view(&settings, &gtids, None).await.is_none());
}

async fn scan_finds_unlogged_writes_and_lossy_copies(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let swap = "CREATE TABLE _t_gho LIKE t; INSERT INTO _t_gho SELECT id, 0 FROM t;
        RENAME TABLE t TO _t_del, _t_gho TO t; DROP TABLE _t_del";
    for start in ["initial", "latest-offset"] {
        for (sql, interval, cause) in [
            ("SET sql_log_bin = 0; UPDATE t SET n = 2", "1 ms", "sql_log_bin"),
            (swap, "24 h", "was swapped for a copy"),
        ] {
            server.sql(ONE_ROW);
            let more = [("start", start), ("verify_interval", interval)];
            let mut job = Job::submit(settings(&server, PLAIN, &more)).await.unwrap();
            job.await_scan(&server).await.unwrap();
            job.stop();
            server.sql(sql);
            // A restart does not forget it.
            for cause in [cause, "rows differ"] {
                assert_stops(job.await_scan(&server).await, cause);
                job.stop();
            }
            job.settings.insert("migrations".into(), "trust".into());
            job.verified_us = 0;
            job.catch_up(&server).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn checksum_begins_anew_after_an_ignored_truncation_and_with_another_key() {
    let server = server(&[], ONE_ROW);
    let mut job = Job::started(&server, PLAIN, &[("truncate", "ignore")]).await;
    for sql in [
        "TRUNCATE t; INSERT INTO t VALUES (2, 2), (3, 3)",
        "ALTER TABLE t ADD e enum('b', 'a') DEFAULT 'a', DROP PRIMARY KEY, ADD PRIMARY KEY (e, id)",
        "UPDATE t SET e = 'b' WHERE id = 3; ALTER TABLE t MODIFY n bigint",
    ] {
        job.stop();
        server.sql(sql);
        job.await_scan(&server).await.unwrap();
    }
}

/// Its rows are in the log before the start, and in the table only after it.
async fn transaction_that_was_prepared_before_the_start_is_not_lost(options: &[&str]) {
    let server = server(options, &format!("{ONE_ROW}; CREATE TABLE u (n int)"));
    let prepare = |sql: &str| server.sql(&format!("XA START 'x'; {sql}; XA END 'x'; XA PREPARE 'x'"));
    prepare("UPDATE t SET n = 0");
    server.sql("XA COMMIT 'x'");
    prepare("INSERT INTO u VALUES (1)");
    server.sql(&"UPDATE t SET n = n + 1;".repeat(1001));
    let mut initial = Job::started(&server, PLAIN, &[]).await;
    let mut latest = Job::submit(settings(&server, PLAIN, LATEST)).await.unwrap();
    server.sql("XA COMMIT 'x'");
    initial.assert_mirrors(&server).await;
    latest.catch_up(&server).await.unwrap();

    // Without a checksum, it must remember those of other tables.
    let mut unsummed = Job::started(&server, PLAIN, &[("cascades", "ignore")]).await;
    prepare("INSERT INTO u VALUES (2)");
    unsummed.catch_up(&server).await.unwrap();
    unsummed.stop();
    server.sql("XA COMMIT 'x'; XA START 'y'; DELETE FROM u; XA END 'y'; XA COMMIT 'y' ONE PHASE");
    unsummed.assert_mirrors(&server).await;

    prepare("UPDATE t SET n = 2");
    let jobs = [Job::started(&server, PLAIN, &[]).await, Job::started(&server, PLAIN, LATEST).await];
    server.sql("XA COMMIT 'x'");
    for mut job in jobs {
        assert_stops(job.catch_up(&server).await, "XA transaction from before");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn log_that_ends_before_the_horizon_undoes_nothing() {
    let server = server(&[], &format!("{ONE_ROW}; GRANT ALL ON *.* TO weir@'127.0.0.1'"));
    let settings = checked(&settings(&server, PLAIN, &[]), SourceSettings::read).unwrap();
    let open = async || Session::open(&settings).await.unwrap();
    let (mut session, mut owner) = (open().await, open().await);
    let (table, sets) = (table(&mut session).await, session.character_sets().await.unwrap());
    // A replica owns a transaction long before it logs it. Then only a heartbeat tells the end.
    let own = "SET gtid_next = 'aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:1'";
    for (sql, needs_heartbeat) in [("DO 0", false), (own, true)] {
        let read = session.gtids("executed").await.unwrap();
        server.sql("UPDATE t SET n = n + 1; UPDATE t SET n = n + 1");
        owner.ask(sql).await.unwrap();
        let (horizon, mut events) = (Horizon::of(&mut session, Naming::Gtids).await.unwrap(), Vec::new());
        let log = Log::open(open().await, &read, Until::Dropped).await.unwrap().entries().boxed();
        let log = log.take(30).inspect(|entry| events.push(entry.as_ref().unwrap().clone()));
        assert!(undo_entries(log, read.clone(), &horizon, &table, &sets, &settings).await.unwrap().is_some());
        assert_eq!(matches!(events.last().unwrap(), Entry::Heartbeat { .. }), needs_heartbeat);
        while events.pop().is_some() {
            let log = futures::stream::iter(events.clone()).map(Ok);
            let undone = undo_entries(log, read.clone(), &horizon, &table, &sets, &settings).await;
            assert!(undone.is_err_and(|error| error.message.contains("has ended its log")));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn changes_after_a_migration_wait_for_its_scan() {
    let server = server(&[], &format!("{ONE_ROW}; ALTER TABLE t MODIFY n varchar(9)"));
    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("ALTER TABLE t MODIFY n text; UPDATE t SET n = 2; ALTER TABLE t MODIFY n varchar(9)");
    job.assert_mirrors(&server).await;
    job.stop();
    server.sql("UPDATE t SET n = 'a '; ALTER TABLE t MODIFY n char(9); INSERT INTO t VALUES (2, 'b')");
    assert_stops(job.catch_up(&server).await, "rows differ");
    assert_eq!(job.rows, ["1,a ".to_owned()].into());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn restart_of_the_server_and_loaded_dump_start_a_scan() {
    let mut server = server(&[], ONE_ROW);
    let mut job = Job::started(&server, PLAIN, &[]).await;
    job.stop();
    // Both times have whole seconds.
    server.sql("SET sql_log_bin = 0; UPDATE t SET n = 2; DO SLEEP(1)");
    server.start_again();
    assert_stops(job.await_scan(&server).await, "outside the log");

    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("UPDATE t SET n = 3");
    job.catch_up(&server).await.unwrap();
    server.sql(&format!("SET sql_log_bin = 0; {ONE_ROW}"));
    assert_stops(job.await_scan(&server).await, "outside the log");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn server_that_filters_statements_is_refused() {
    let database = weir_testkit::MariaDbServer::DATABASE;
    for filter in ["--binlog-ignore-db=other", &format!("--binlog-do-db={database}")] {
        let server = server(&[filter], &format!("{ONE_ROW}; CREATE DATABASE other"));
        assert_stops(Job::submit(settings(&server, PLAIN, &[])).await, "'log-filters'");
        let more = [("log_filters", "ignore"), ("verify_interval", "1 ms")];
        let mut job = Job::started(&server, PLAIN, &more).await;
        job.stop();
        server.sql(&format!("USE other; TRUNCATE {database}.t"));
        assert_stops(job.await_scan(&server).await, "outside the log");
    }
}
