//! What depends on the settings of a session: time zones, pools, and the memory for sorting.

use weir_testkit::rules::{SinkCheck, SourceCheck, updating};
use weir_testkit::{MariaDbServer, PgBouncer, PostgresServer};

use crate::order_tests::publish;
use crate::read_tests::{counts, lookup};
use crate::tests::{Database, on_all};
use crate::{JdbcSink, JdbcSource};

on_all!(zone_of_the_job_applies_between_instants_and_local_times);

async fn zone_of_the_job_applies_between_instants_and_local_times(database: Database) {
    let (instant, local) =
        database.pick(("TIMESTAMPTZ", "TIMESTAMP"), ("TIMESTAMP DEFAULT NOW()", "DATETIME"));
    let in_utc = |sql: &str| {
        let zone = database.pick("SET TIME ZONE 'UTC'", "SET time_zone = '+00:00'");
        database.sql(&format!("{zone}; {sql}")).replace("+00", "")
    };
    in_utc(&format!("CREATE TABLE t (k {instant} PRIMARY KEY, v {local}, loaded {local} DEFAULT NOW())"));
    let loaded = "SELECT k, v FROM t WHERE loaded > NOW() + INTERVAL '7' HOUR OR v IS NULL";
    let read = async || in_utc(loaded).lines().map(str::to_owned).collect::<Vec<_>>();
    let url = database.url_at(database.address()) + "?serverTimezone=GMT%2B8";
    for (zone, delivery) in
        [(("time_zone", "Asia/Shanghai"), "exactly_once"), (("url", url.as_str()), "at_least_once")]
    {
        in_utc("DELETE FROM t; INSERT INTO t (k) VALUES ('1970-01-02 16:00:00')");
        let times = [zone, ("local_columns", "k")];
        let writing = database.settings("t", &[&times[..], &[("key", "k"), ("delivery", delivery)]].concat());
        SinkCheck::new(&JdbcSink::default(), writing, updating("k TIMESTAMP, v TIMESTAMP"), &read)
            .values("+I 86400 86400 | -D 172800 -", &["1970-01-01 16:00:00|1970-01-02 08:00:00"])
            .await;
        let reading =
            database.settings("t", &[&times[..], &[("schema", "k TIMESTAMP, v TIMESTAMP")]].concat());
        assert_eq!(counts(&*lookup(&reading, "k"), "k TIMESTAMP", "86400 | 57600").await, [1, 0]);
        SourceCheck::new(&JdbcSource, reading).values(&["1970-01-02T00:00:00Z,1970-01-02T00:00:00Z"]).await;
    }

    // Pieces without offsets are in UTC, also for a job with a zone.
    let settings = database.settings("t", &[("key", "k"), ("time_zone", "Asia/Shanghai")]);
    publish(&settings, 1, &["U2025-01-01 00:00:00\t\\N\n"]).await.unwrap();
    assert_eq!(in_utc("SELECT k FROM t WHERE v IS NULL"), "2025-01-01 00:00:00");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "make test-long"]
async fn pool_in_transaction_mode_keeps_nothing_of_a_job() {
    let server = PostgresServer::start_18(&["DateStyle=German", "timezone=America/New_York"]);
    let (pool, database) = (PgBouncer::start(&server, "transaction"), Database::Postgres(server));
    database.sql("CREATE TABLE t (k INT, v TIMESTAMPTZ)");
    let (url, columns) = (pool.url(), "k INT, v TIMESTAMP");
    let left = "SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val
                    AND name NOT IN ('application_name', 'client_encoding')
                UNION SELECT name FROM pg_prepared_statements";
    let read = async || vec![database.sql("SELECT k, extract(epoch FROM v)::int FROM t")];
    let settings = database.settings("t", &[("url", &url)]);
    SinkCheck::new(&JdbcSink::default(), settings, weir_testkit::schema(columns), read)
        .values("1 60", &["1|60"])
        .await;
    assert_eq!(pool.psql(left), "");
    let reading = database.settings("t", &[("url", &url), ("schema", columns)]);
    assert_eq!(counts(&*lookup(&reading, "k"), "k INT", "1 | 2").await, [1, 0]);
    SourceCheck::new(&JdbcSource, reading).values(&["1,1970-01-01T00:01:00Z"]).await;
    assert_eq!(pool.psql(left), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "make test-long"]
async fn sink_and_scan_turn_off_the_timeout_of_transactions() {
    let database = Database::Postgres(PostgresServer::start_18(&[]));
    database.sql(
        "CREATE TABLE t (k INT, timeout TEXT DEFAULT current_setting('transaction_timeout'));
         CREATE VIEW v AS SELECT current_setting('transaction_timeout') AS timeout;
         ALTER ROLE ALL SET transaction_timeout = '1 h'",
    );
    let read = async || vec![database.sql("SELECT k, timeout FROM t")];
    SinkCheck::new(&JdbcSink::default(), database.settings("t", &[]), weir_testkit::schema("k INT"), read)
        .values("1", &["1|0"])
        .await;
    SourceCheck::new(&JdbcSource, database.settings("v", &[("schema", "timeout STRING")]))
        .values(&["0"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "make test-long"]
async fn large_documents_without_a_key_are_read_from_mysql() {
    let database = Database::MariaDb(MariaDbServer::start_mysql(&[]));
    database.sql("CREATE TABLE t (j JSON); INSERT INTO t VALUES (JSON_ARRAY(REPEAT('x', 2000000))), ('[]')");
    let large = format!("[\"{}\"]", "x".repeat(2_000_000));
    SourceCheck::new(&JdbcSource, database.settings("t", &[("schema", "j STRING")]))
        .values(&[&large, "[]"])
        .await;
}
