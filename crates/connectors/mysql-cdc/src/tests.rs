//! Tests against MySQL, with a job that checks every change against the rows so far.

/// Runs tests on a server with GTIDs and full metadata, and on one without.
macro_rules! on_both_servers {
    ($($test:ident),+) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "make test-long"]
            async fn prepared() {
                super::$test(&[]).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "make test-long"]
            async fn as_installed() {
                super::$test(crate::tests::AS_INSTALLED).await;
            }
        }
    )+};
}

mod migrations;
mod pitfalls;
mod rounds;
mod tables;
mod unlogged;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use proptest::prelude::*;
use tokio::time::timeout;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{Gauges, ReaderContext, Result, SourceEvent, SourceReader, Split, SystemClock};
use weir_core::{ChangeKind, Clock, RetryHint, Value};
use weir_testkit::source_contract::{self, ReadAttempt, SettingsMap, context, lines, resume};
use weir_testkit::{MariaDbServer, TestSource};

use crate::MysqlCdcSource;
use crate::gtid::{GtidSet, Place};
use crate::position::{self, Position};

const DEADLINE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
/// The defaults of MySQL 8, also where a later one logs what foreign keys do.
const AS_INSTALLED: &[&str] =
    &["--gtid-mode=OFF", "--binlog-row-metadata=MINIMAL", "--loose-innodb-native-foreign-keys"];
const PLAIN: &[&str] = &["id INT", "n STRING"];
pub const ONE_ROW: &str =
    "DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)";

pub fn server(options: &[&str], sql: &str) -> MariaDbServer {
    let usual = "--log-bin=log --gtid-mode=ON --enforce-gtid-consistency=ON --binlog-row-metadata=FULL \
        --log-replica-updates --sync-binlog=0 --default-time-zone=+08:00 --character-set-server=utf8mb4";
    let server = MariaDbServer::start_mysql(&[&Vec::from_iter(usual.split(' '))[..], options].concat());
    // What Flink CDC's manual asks for.
    server.sql(
        "REVOKE ALL ON *.* FROM weir@'127.0.0.1';
         GRANT SELECT, SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO weir@'127.0.0.1'",
    );
    server.sql(sql);
    server
}

/// The end of the log, with GTIDs and as a place.
fn log_end(server: &MariaDbServer) -> [GtidSet; 2] {
    let facts = server.sql("SELECT @@gtid_executed; SELECT '|', @@server_uuid, '|'; SHOW BINARY LOGS");
    let (gtids, rest) = facts.split_once("||").unwrap();
    let (uuid, files) = rest.split_once("||").unwrap();
    let last: Vec<&str> = files.lines().last().unwrap().split('|').collect();
    [GtidSet::parse(gtids).unwrap(), Place::new(uuid, last[0], last[1].parse().unwrap()).unwrap().into()]
}

fn logs_cascades(server: &MariaDbServer) -> bool {
    server.sql("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'").ends_with("OFF")
}

/// `MYSQL_VERSION=8.0` runs these tests without what that lacks.
fn is_old(server: &MariaDbServer) -> bool {
    server.sql("SELECT VERSION()").starts_with("8.0")
}

pub fn reset_log(server: &MariaDbServer) {
    server.sql(if is_old(server) { "RESET MASTER" } else { "RESET BINARY LOGS AND GTIDS" });
}

/// Settings for the table `t`.
pub fn settings(server: &MariaDbServer, columns: &[&str], more: &[(&str, &str)]) -> SettingsMap {
    weir_connector_kit::secret::trust_jobs();
    let all = Value::from([
        ("hostname", "127.0.0.1".into()),
        ("port", i64::from(server.address().port()).into()),
        ("username", MariaDbServer::USER.into()),
        ("password", server.password_reference().as_str().into()),
        ("database_name", MariaDbServer::DATABASE.into()),
        ("table_name", "t".into()),
        ("page_rows", 7.into()),
        ("schema", Value::List(columns.iter().map(|column| (*column).into()).collect())),
    ]);
    let more = more.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value)));
    all.as_map().unwrap().clone().into_iter().chain(more).collect()
}

#[derive(Default)]
struct Job {
    settings: SettingsMap,
    splits: Vec<Split>,
    reader: Option<Box<dyn SourceReader>>,
    /// Its place at a log that it shares.
    seat: Option<LogSeat>,
    gauges: Gauges,
    rows: BTreeSet<String>,
    /// It has not caught up without a scan that ends after this time.
    verified_us: i64,
}

impl Job {
    async fn submit(settings: SettingsMap) -> Result<Job> {
        let splits = MysqlCdcSource.configured(&settings).enumerate(1).await?;
        Ok(Job { settings, splits, ..Job::default() })
    }

    async fn started(server: &MariaDbServer, columns: &[&str], more: &[(&str, &str)]) -> Job {
        let mut job = Job::submit(settings(server, columns, more)).await.unwrap();
        job.catch_up(server).await.unwrap();
        job
    }

    async fn catch_up(&mut self, server: &MariaDbServer) -> Result<()> {
        self.read(server, usize::MAX).await
    }

    async fn open(&mut self) -> Result<&mut Box<dyn SourceReader>> {
        if self.reader.is_none() {
            let context = ReaderContext {
                clock: Arc::new(SystemClock::default()),
                gauges: self.gauges.clone(),
                ..context(&self.settings, self.splits.clone(), 2, 3)
            };
            let seat = self.seat.take().unwrap_or_else(LogSeat::alone);
            self.reader =
                Some(MysqlCdcSource.reader(ReaderContext { log_seat: Some(seat), ..context }).await?);
        }
        Ok(self.reader.as_mut().unwrap())
    }

    fn positions(&self) -> Vec<Position> {
        let splits = self.reader.as_ref().unwrap().positions().unwrap();
        position::of_value(splits[0].position.as_ref().unwrap()).unwrap()
    }

    /// Waits a moment for an event. The call of `next` is then dropped, as by a barrier.
    async fn poll(&mut self) -> Result<Option<SourceEvent>> {
        let event = timeout(POLL, self.open().await?.next()).await.ok().transpose()?;
        if let Some(SourceEvent::Batch(batch)) = &event {
            lines(&batch.records).iter().for_each(|line| apply(&mut self.rows, line));
        }
        Ok(event)
    }

    /// Reads so many batches, or all that is committed now.
    async fn read(&mut self, server: &MariaDbServer, mut batches: usize) -> Result<()> {
        let ends = log_end(server);
        let verified_us = self.verified_us;
        let has_arrived = |at: &Position| {
            let end = &ends[usize::from(at.done.place().is_some())];
            at.is_past_snapshot()
                && at.done.includes(end)
                && at.doubt.is_none()
                && at.verified_us >= verified_us
        };
        self.open().await?;
        let read = async {
            while batches > 0 && !self.positions().iter().all(has_arrived) {
                batches -= usize::from(matches!(self.poll().await?, Some(SourceEvent::Batch(_))));
            }
            Ok(())
        };
        timeout(DEADLINE, read).await.expect("the job gets there")
    }

    async fn await_scan(&mut self, server: &MariaDbServer) -> Result<()> {
        self.verified_us = SystemClock::default().wall_unix_us();
        self.catch_up(server).await
    }

    fn stop(&mut self) {
        self.splits = resume(&self.splits, self.reader.take().unwrap().positions().unwrap());
    }

    async fn assert_mirrors(&mut self, server: &MariaDbServer) {
        self.catch_up(server).await.unwrap();
        assert_eq!(
            self.rows,
            server.sql("SELECT * FROM t").lines().map(|row| row.replace('|', ",")).collect()
        );
    }
}

fn apply(rows: &mut BTreeSet<String>, line: &str) {
    let (row, kind) = line.rsplit_once(',').unwrap();
    let kind = ChangeKind::from_i8(kind.parse().unwrap()).unwrap();
    let fits = if kind.is_addition() { rows.insert(row.to_owned()) } else { rows.remove(row) };
    assert!(fits, "{} {row:?} after {rows:?}", kind.symbol());
}

#[track_caller]
fn assert_stops<T>(result: Result<T>, cause: &str) {
    let error = result.err().unwrap_or_else(|| panic!("no error with '{cause}'"));
    assert!(error.message.contains(cause) && error.retry == RetryHint::GiveUp, "{cause}: {error:?}");
}

/// Keys whose order is not that of their bytes.
fn key(number: u8) -> String {
    format!("'{}', {}", ["a", "B", "ç", "D", "é", "F"][usize::from(number % 6)], number / 6)
}

#[test]
#[ignore = "make test-long"]
fn job_that_stops_and_resumes_anywhere_has_each_change_once() {
    for options in [&[], AS_INSTALLED] {
        stop_and_resume(&server(options, "CREATE TABLE t (a varchar(9), b int, n int, PRIMARY KEY (a, b))"));
    }
}

fn stop_and_resume(server: &MariaDbServer) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let scenario = async |steps: Vec<(u8, u8, usize)>| {
        let rows: Vec<_> = (0..30).map(|number| format!("({}, 0)", key(number))).collect();
        server.sql(&format!("DELETE FROM t; INSERT INTO t VALUES {}", rows.join(",")));
        let mut job = Job::submit(settings(server, &["a STRING", "b INT", "n INT"], &[])).await.unwrap();
        for (one, other, batches) in steps {
            job.read(server, batches).await.unwrap();
            job.stop();
            let (bulk, one, other) = (one % 5, key(one), key(other));
            server.sql(&format!(
                "BEGIN; UPDATE t SET n = n + 1 WHERE b >= {bulk}; DELETE FROM t WHERE (a, b) = ({one});
                 UPDATE IGNORE t SET a = ELT(1, {one}) WHERE (a, b) = ({other}); COMMIT;
                 REPLACE INTO t VALUES ({other}, 7)"
            ));
        }
        // Raises a doubt, so the checksum must be right too.
        server.sql("ALTER TABLE t MODIFY n smallint; ALTER TABLE t MODIFY n int");
        job.assert_mirrors(server).await;
    };
    let config = ProptestConfig { cases: 4, max_shrink_iters: 8, ..ProptestConfig::default() };
    let steps = prop::collection::vec((0..40u8, 0..40u8, 0..6usize), 5..12);
    proptest!(config, |(steps in steps)| runtime.block_on(scenario(steps)));
}

on_both_servers!(
    snapshot_beside_writers_agrees_with_the_log,
    every_type_has_the_same_values_and_order_in_snapshot_and_log,
    unusual_transactions_are_followed,
    what_the_log_does_not_tell_stops_the_job
);

async fn snapshot_beside_writers_agrees_with_the_log(options: &[&str]) {
    let rows: Vec<_> = (2..80).map(|id| format!(", ({id}, 0)")).collect();
    let server = Arc::new(server(options, &(ONE_ROW.to_owned() + &rows.concat())));
    let is_over = Arc::new(AtomicBool::new(false));
    let writers = [0, 1].map(|rest| {
        let (server, is_over) = (Arc::clone(&server), Arc::clone(&is_over));
        tokio::task::spawn_blocking(move || {
            for _ in (0..200).take_while(|_| !is_over.load(Relaxed)) {
                server.sql(
                    &format!("UPDATE t SET n = n + 1 WHERE id % 7 = {rest}; DO SLEEP(0.002);").repeat(50),
                );
            }
        })
    });
    let often = [("segment_duration", "1 ms"), ("verify_interval", "1 ms")];
    let mut job = Job::submit(settings(&server, PLAIN, &often)).await.unwrap();
    let read = async {
        job.read(&server, 33).await?;
        job.await_scan(&server).await
    };
    let read = read.await;
    is_over.store(true, Relaxed);
    futures::future::try_join_all(writers).await.unwrap();
    read.unwrap();
    job.assert_mirrors(&server).await;

    let once = MysqlCdcSource.rehearsal_input(&job.settings, 1).await.unwrap();
    let attempts = [2, 5, 99].map(|events| ReadAttempt { parallelism: 1, batch_rows: 4, events });
    let output = source_contract::check(&MysqlCdcSource, &once.settings, once.splits, None, &attempts).await;
    assert_eq!(job.rows, output.rows.into_values().flatten().collect());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn geometry_is_json_a_set_is_an_array_and_a_strict_boolean_has_two_values() {
    let server = server(&[], ONE_ROW);
    let insert = |id: u8, flag: u8| {
        server.sql(&format!(r#"INSERT INTO t VALUES ({id}, POINT(13.5, 52), 'a,"b', {flag})"#));
    };
    server.sql(r#"DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, g point, s set('a', '"b'), f bool)"#);
    insert(1, 1);
    let columns = ["id INT", "g STRING", "s ARRAY<STRING>", "f BOOLEAN"];
    let settings = [("strict_booleans_by_default", "true")];
    let mut job = Job::started(&server, &columns, &settings).await;
    let mut earlier =
        Job::submit(self::settings(&server, &columns, &[("json_geometries", "false")])).await.unwrap();
    assert_stops(earlier.catch_up(&server).await, "may have them in hexadecimal");
    insert(2, 1);
    job.catch_up(&server).await.unwrap();
    let values = r#"{"coordinates":[13.5,52],"type":"Point","srid":0},[a, "b],true"#;
    assert_eq!(job.rows, BTreeSet::from([1, 2].map(|id| format!("{id},{values}"))));
    insert(3, 2);
    assert_stops(job.catch_up(&server).await, "column 'f' has the value '2'");
}

/// A type, what it is declared as besides `STRING`, whether it can be a key, and values.
const TYPES: &[(&str, &str, bool, &str)] = &[
    ("tinyint(1)", "BOOLEAN", true, "0; -128"),
    ("mediumint", "INT", true, "-1; -8388608; 8388607"),
    ("mediumint unsigned", "INT", false, "16777215"),
    ("bigint unsigned", "DECIMAL(20,0)", true, "18446744073709551615; 18446744073709551614"),
    ("decimal(30, 10)", "DECIMAL(30,10)", true, "0; -0.05; 1000000000.5; -12345678901234567890.0123456789"),
    ("decimal(6, 2) zerofill", "DOUBLE", false, "1.5; 0"),
    ("decimal(18, 0)", "BIGINT", false, "0; 7; 1000000000"),
    ("float", "FLOAT", false, "1.2345678; -1e30"),
    ("double", "DOUBLE", false, "0.1e0 + 0.2e0; 1e-300"),
    ("bit(64)", "DECIMAL(20,0)", false, "258; 18446744073709551615"),
    ("year", "INT", true, "0; 2155"),
    ("date", "DATE", true, "0; '2024-00-01'; '9999-12-31'"),
    ("time(1)", "STRING", true, "'-838:59:58.9'; '-00:00:00.1'; '-00:00:01'; '12:00:00.5'"),
    ("time(2)", "STRING", true, "'-01:02:03.99'; '-00:00:00.01'; 0; '838:59:59'"),
    ("time(3)", "STRING", true, "'-838:59:59'; '-00:00:01.5'; '12:00:00.001'"),
    ("datetime(6)", "TIMESTAMP", true, "0; '1000-01-01 00:00:00.000001'"),
    ("timestamp(2)", "TIMESTAMP", true, "0; '2025-01-01 08:00:00.99'; '2025-01-01'"),
    ("char(100)", "STRING", true, "'😀 '; ''"),
    ("varchar(9) charset latin1", "STRING", true, "'é€ '; x'81'; 'Z'"),
    ("text", "STRING", false, "x'efbbbf61'"),
    ("binary(4)", "BYTES", true, "x'ff00'; ''; 'a '"),
    ("blob", "BYTES", false, "x'00ff00'; ''"),
    ("enum('b', 'é') charset latin1", "STRING", false, "'é'; 'none'"),
    ("set('a','b','c','d','e','f','g','h','i')", "STRING", false, "'i,a'; ''"),
    (r"enum('it''s', 'a\\b', 'x,)')", "STRING", false, "1; 2; 3"),
    ("set('a','','b')", "STRING", false, "2; 3; 6; 7"),
    ("point", "BYTES", false, "POINT(1, 2)"),
    ("json", "STRING", false, r#"'{"aa": [1, -2, null, {}], "b": "é\\n\\u001f/", "": true}'; 'null'"#),
    ("json", "STRING", false, "'[0.0, -0.0, 1.5, 1e14, 1e15, 1e-15, 1e-16, 1234567890123456.5, 1.5e300]'"),
    ("json", "STRING", false, "JSON_ARRAY(1.50, 0.0, NOW(), CURDATE(), TIME'-01:02:03', ~0)"),
    ("json", "STRING", false, "JSON_ARRAY(REPEAT(x'ff', 57), REPEAT(x'ff', 99))"),
];

/// The log retracts the rows of the snapshot, which it only can with equal values.
async fn every_type_has_the_same_values_and_order_in_snapshot_and_log(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let mut wrong: Vec<&&str> = Vec::new();
    for (own, declared, is_key, values) in TYPES {
        let rows = values.split("; ").map(|value| format!("({value}, {value}), ({value}, NULL)"));
        let (rows, key) = (rows.collect::<Vec<_>>(), if *is_key { "a, id" } else { "id" });
        server.sql(&format!(
            "SET sql_mode = ''; DROP TABLE t;
             CREATE TABLE t (id serial, /*!90000 v vector(2), */ g point, y year, a {own}, b {own},
                 c int AS (y IS NULL), PRIMARY KEY ({key}), KEY ((y + 1)));
             INSERT INTO t (a, b) VALUES {}",
            rows.join(",")
        ));
        let columns = ["ID INT", "a STRING", &format!("b {declared}"), "c INT"];
        let mut job = Job::submit(settings(&server, &columns, &[])).await.unwrap();
        job.read(&server, 1).await.unwrap();
        job.stop();
        server.sql("SET sql_mode = ''; UPDATE t SET y = 2000");
        let test = async {
            job.catch_up(&server).await.unwrap();
            assert_eq!(job.rows.len(), 2 * rows.len());
            server.sql("DELETE FROM t");
            job.assert_mirrors(&server).await;
        };
        let outcome = futures::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(test)).await;
        wrong.extend(outcome.err().map(|_| own));
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

async fn unusual_transactions_are_followed(options: &[&str]) {
    let mut server = server(options, ONE_ROW);
    let has_gtids = options.is_empty();
    let mut job = Job::started(&server, PLAIN, &[("database_name", "^we.*$")]).await;
    for sql in [
        "SET binlog_transaction_compression = ON; INSERT INTO t VALUES (2, 2), (3, 3), (4, 4)",
        "SET gtid_next = 'AUTOMATIC:tag'; UPDATE t SET n = 5; UPDATE t SET n = id",
        "SET gtid_next = 'aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:5'; BEGIN; COMMIT",
        "SET gtid_next = 'aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:2'; DELETE FROM t WHERE id = 4",
        "BEGIN; INSERT INTO t VALUES (6, 1); SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; COMMIT",
        "CREATE TABLE p (id int PRIMARY KEY) SELECT id FROM t; OPTIMIZE TABLE t",
        "XA START 'x'; INSERT INTO p VALUES (9); XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'",
        "ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES p (id) ON DELETE CASCADE; DELETE FROM p WHERE id = 2",
        "INSERT INTO p VALUES (10); FLUSH BINARY LOGS",
    ] {
        let lacks_gtids = !has_gtids && sql.contains("gtid_next") || is_old(&server) && sql.contains(":tag");
        if lacks_gtids || sql.contains("CASCADE") && !logs_cascades(&server) {
            continue;
        }
        server.sql(sql);
        job.assert_mirrors(&server).await;
        job.stop();
    }
    server.start_again();
    // Only GTIDs tell that a purged file had nothing more.
    if !has_gtids {
        job.catch_up(&server).await.unwrap();
    }
    let before = server.sql("PURGE BINARY LOGS TO 'log.000003'; SELECT @@gtid_executed");
    let mut latest = Job::started(&server, PLAIN, &[("start", "latest-offset")]).await;
    server.sql("INSERT INTO t VALUES (7, 1)");
    job.assert_mirrors(&server).await;
    latest.catch_up(&server).await.unwrap();
    assert_eq!(latest.rows, ["7,1".to_owned()].into());
    let point = if has_gtids { ("start_gtids", &*before) } else { ("start_file", "log.000003") };
    for start in ["earliest-offset", "specific-offset"] {
        let other = Job::started(&server, PLAIN, &[("start", start), point]).await;
        assert_eq!(other.rows, latest.rows);
    }
    assert_starts_at_a_time(&server).await;
}

async fn assert_starts_at_a_time(server: &MariaDbServer) {
    // The creation of a file is known to the second.
    server.sql("FLUSH BINARY LOGS; DO SLEEP(1); INSERT INTO t VALUES (8, 1); DO SLEEP(0.01)");
    let now = server.sql("SELECT FLOOR(UNIX_TIMESTAMP(NOW(3)) * 1000)");
    let from = |time: &str| settings(server, PLAIN, &[("start", "timestamp"), ("start_timestamp", time)]);
    let at_the_end = Job::submit(from(&now)).await.unwrap();
    server.sql("INSERT INTO t VALUES (9, 1); FLUSH BINARY LOGS; INSERT INTO t VALUES (10, 1)");
    for mut job in [at_the_end, Job::submit(from(&now)).await.unwrap()] {
        job.catch_up(server).await.unwrap();
        assert_eq!(job.rows, ["9,1".to_owned(), "10,1".to_owned()].into());
    }
    assert_stops(Job::submit(from("1000")).await, "does not reach back");
    assert_stops(Job::submit(from(&format!("{now}000"))).await, "in the future");
}

async fn what_the_log_does_not_tell_stops_the_job(options: &[&str]) {
    let mut server = server(options, ONE_ROW);
    let json = "ALTER TABLE t MODIFY n text; UPDATE t SET n = JSON_ARRAY(1, REPEAT('a', 99));
        ALTER TABLE t MODIFY n json";
    let partial = "SET binlog_row_value_options = PARTIAL_JSON; UPDATE t SET n = JSON_SET(n, '$[0]', 2)";
    for (before, sql, cause) in [
        ("", "TRUNCATE t", "truncated"),
        ("", "SET binlog_format = STATEMENT; UPDATE t SET n = 2", "binlog_format"),
        ("CREATE VIEW v AS SELECT n FROM t", "SET binlog_format = STATEMENT; DELETE FROM v", "binlog_format"),
        ("", "SET binlog_row_image = MINIMAL; UPDATE t SET n = 2", "binlog_row_image"),
        (json, partial, "PARTIAL_JSON"),
        ("", "XA START 'x'; DELETE FROM t; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'", "XA"),
        ("", "ALTER TABLE t DROP n, ADD n int", "lost a declared column"),
        ("", "ALTER TABLE t MODIFY n float; DELETE FROM t", "another type"),
    ] {
        server.sql(&format!("{ONE_ROW}; {before}"));
        let mut job = Job::started(&server, PLAIN, &[]).await;
        server.sql(sql);
        assert_stops(job.catch_up(&server).await, cause);
    }
    let again = "INSERT INTO t VALUES (2, 2), (3, 3); DELETE FROM t";
    reset_log(&server);
    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("INSERT INTO t VALUES (1, 1)");
    job.catch_up(&server).await.unwrap();
    job.stop();
    reset_log(&server);
    server.sql(again);
    assert_stops(job.catch_up(&server).await, "was set back");
    job.stop();
    server.start_again();
    server.sql("PURGE BINARY LOGS TO 'log.000002'");
    assert_stops(job.catch_up(&server).await, "has purged");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn refusal_at_submission_names_the_fix() {
    let server = server(AS_INSTALLED, ONE_ROW);
    let submit = async || Job::submit(settings(&server, PLAIN, &[("table_name", "t[0-9]?")])).await;
    server.sql("REVOKE ALL ON *.* FROM weir@'127.0.0.1'; GRANT SELECT ON t TO weir@'127.0.0.1'");
    server.sql("SET GLOBAL binlog_row_image = MINIMAL; ALTER TABLE t ENGINE = MyISAM");
    for fix in ["binlog_row_image", "InnoDB", "REPLICATION CLIENT"] {
        let message = submit().await.err().unwrap().message;
        assert!(message.contains(fix), "{message}");
        server.sql(message.split_once("run: ").unwrap().1);
    }
    submit().await.unwrap().assert_mirrors(&server).await;
    for (sql, cause) in [
        ("ALTER TABLE t DROP PRIMARY KEY", "ADD PRIMARY KEY"),
        ("ALTER TABLE t DROP n", "no column 'n'"),
        ("ALTER TABLE t MODIFY id char(9)", "as STRING"),
        ("ALTER TABLE t MODIFY n text CHARSET gbk", "utf8mb4"),
        ("ALTER TABLE t MODIFY n enum('1', '😀')", "binlog_row_metadata"),
        ("REVOKE REPLICATION SLAVE ON *.* FROM weir@'127.0.0.1'", "GRANT REPLICATION SLAVE"),
    ] {
        server.sql(&format!("{ONE_ROW}; {sql}"));
        assert_stops(submit().await, cause);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-long"]
async fn unique_index_without_nulls_serves_as_the_key() {
    let table = "CREATE TABLE t (id int NOT NULL UNIQUE, n int UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2)";
    let server = server(AS_INSTALLED, table);
    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("DELETE FROM t WHERE id = 1; UPDATE t SET id = 3; INSERT INTO t VALUES (4, 4)");
    job.assert_mirrors(&server).await;
    server.sql("DROP INDEX id ON t");
    assert_stops(job.catch_up(&server).await, "no unique index");
}
