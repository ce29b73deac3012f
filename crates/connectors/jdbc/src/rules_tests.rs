//! The rules that every source and sink keeps, on both databases.

use weir_connector_api::promotion::Effect;
use weir_testkit::rules::{
    EqualKeys, FaultySetup, History, Migration, Outcome, RefusedUpdate, SinkCheck, SourceCheck, Values,
    updating,
};
use weir_testkit::{MariaDbServer, PostgresServer};

use crate::tests::Database;
use crate::{JdbcSink, JdbcSource};

weir_testkit::sink_rules!(jdbc_sink {
    values: rounded_values,
    migration: new_label_and_wider_types,
    refused_update: text_too_long,
    equal_keys: keys_in_lower_case,
    faulty_setup: no_policy_for_deletes,
    history: lost_commits
});
weir_testkit::source_rules!(jdbc_source {
    values: values_that_sql_lacks,
    migration: wider_key,
    refused_update: "A scan only appends.",
    faulty_setup: no_right,
    history: replaced_rows
});

fn postgres() -> Database {
    Database::Postgres(PostgresServer::start())
}

async fn on_both<Proof>(check: impl AsyncFn(&Database) -> Proof) -> Proof {
    check(&postgres()).await;
    check(&Database::MariaDb(MariaDbServer::start())).await
}

/// A sink of the table `t` with the key `k`.
pub fn sink<'a>(
    factory: &'a JdbcSink,
    database: &'a Database,
    columns: &str,
    more: &[(&str, &str)],
) -> SinkCheck<'a, impl AsyncFn() -> Vec<String> + use<'a>> {
    let read = async move || database.sql("SELECT * FROM t").lines().map(str::to_owned).collect::<Vec<_>>();
    SinkCheck::new(
        factory,
        database.settings("t", &[&[("key", "k")], more].concat()),
        updating(columns),
        read,
    )
}

fn source(database: &Database, columns: &str, more: &[(&str, &str)]) -> SourceCheck<'static> {
    SourceCheck::new(&JdbcSource, database.settings("t", &[&[("schema", columns)], more].concat()))
}

async fn rounded_values() -> Values {
    on_both(async |database| {
        let stamp = database.pick("TIMESTAMP(3)", "DATETIME(3)");
        database.sql(&format!("CREATE TABLE t (k {stamp} PRIMARY KEY, n DECIMAL(4, 2), f DOUBLE PRECISION)"));
        database.sql("INSERT INTO t VALUES ('1970-01-01 00:00:02.001', 0, 0)");
        sink(&JdbcSink::default(), database, "k TIMESTAMP, n DOUBLE, f DECIMAL(4, 1)", &[])
            .values("+I 1.1236 0.336 1.5 | -D 2.0006 0 0", &["1970-01-01 00:00:01.124|0.34|1.5"])
            .await
    })
    .await
}

async fn new_label_and_wider_types() -> Migration {
    on_both(async |database| {
        database.sql(database.pick(
            "CREATE TYPE mood AS ENUM ('a'); CREATE TABLE t (k INT PRIMARY KEY, v mood)",
            "CREATE TABLE t (k INT PRIMARY KEY, v ENUM('a'))",
        ));
        let migration = database.pick(
            "ALTER TYPE mood ADD VALUE 'b'; ALTER TABLE t ALTER k TYPE BIGINT",
            "ALTER TABLE t MODIFY v ENUM('a', 'b'), MODIFY k BIGINT",
        );
        let (after, shown) = ("-U 1 a | +U 1 b | +I 5000000000 a", ["1|b", "5000000000|a"]);
        sink(&JdbcSink::default(), database, "k BIGINT, v STRING", &[])
            .migration("+I 1 a", async || drop(database.sql(migration)), after, &shown)
            .await
    })
    .await
}

async fn text_too_long() -> RefusedUpdate {
    let database = postgres();
    database.sql("CREATE TABLE t (k INT PRIMARY KEY, v VARCHAR(1))");
    // A checkpoint and a restart lie between the halves.
    sink(&JdbcSink::default(), &database, "k INT, v STRING", &[])
        .history("+I 1 a | -U 1 a", async || (), "+U 1 aa", Outcome::Stops("deletion of its old row"))
        .await;
    database.sql("DROP TABLE weir_commits");
    sink(&JdbcSink::default(), &database, "k INT, v STRING", &[])
        .parted_update("+I 1 a", "-U 1 a", "+U 1 aa")
        .await;
    database.sql("DROP TABLE weir_commits");
    // The keys 2 and 3 must be gone again.
    let rows = "-U 1 a | +U 1 aa | +I 2 b | -D 2 b | +I 2 bb | -U 2 bb | +U 2 cc | +I 3 c | -U 3 c | +I 3 cc";
    sink(&JdbcSink::default(), &database, "k INT, v STRING", &[]).refused_update("+I 1 a", rows).await
}

async fn keys_in_lower_case() -> EqualKeys {
    on_both(async |database| {
        database.sql(database.pick(
            "CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
             CREATE TABLE t (k TEXT COLLATE any_case PRIMARY KEY, n INT)",
            "CREATE TABLE t (k VARCHAR(9) COLLATE utf8mb4_general_ci PRIMARY KEY, n INT)",
        ));
        let all = |row: fn(u8) -> String| (0..20).map(row).collect::<Vec<_>>();
        let before = all(|n| format!("+I K{n} 0")).join(" | ") + " | +I x 0";
        let after = all(|n| format!("-U K{n} 0 | +U k{n} 1")).join(" | ") + " | +U x 1 | +U X 2";
        let shown = all(|n| format!("k{n}|1"));
        let shown: Vec<&str> = shown.iter().map(String::as_str).chain(["x|2"]).collect();
        sink(&JdbcSink::default(), database, "k STRING, n INT", &[]).equal_keys(&before, &after, &shown).await
    })
    .await
}

async fn no_policy_for_deletes() -> FaultySetup {
    let (database, factory) = (postgres(), JdbcSink::default());
    database.sql(
        "CREATE USER job PASSWORD 'test-secret'; CREATE TABLE t (k INT PRIMARY KEY); GRANT ALL ON t TO job;
         ALTER TABLE t ENABLE ROW LEVEL SECURITY",
    );
    let check = async |fault: &str, cause: &str| {
        database.sql("CREATE POLICY everything ON t TO job USING (true)");
        let fault = async || drop(database.sql(&format!("DROP POLICY everything ON t; {fault}")));
        sink(&factory, &database, "k INT", &[("user", "job"), ("delivery", "at_least_once")])
            .faulty_setup("+I 1 | -D 2", fault, "-D 1", cause)
            .await
    };
    check("", "FOR SELECT").await;
    check("CREATE POLICY seen ON t FOR SELECT USING (true)", "FOR DELETE").await
}

async fn lost_commits() -> History {
    let database = postgres();
    database.sql("CREATE TABLE t (k INT PRIMARY KEY)");
    let replace = async || drop(database.sql("DROP TABLE t; CREATE TABLE t (k INT PRIMARY KEY)"));
    let factory = JdbcSink::default();
    let fresh = |more| {
        database.sql("DROP TABLE IF EXISTS weir_commits");
        sink(&factory, &database, "k INT", &[more])
    };
    for delivery in ["exactly_once", "at_least_once"].map(|name| ("delivery", name)) {
        fresh(delivery).history("+I 1", &replace, "+I 2", Outcome::Stops("was replaced")).await;
        fresh(delivery).faulty_setup("+I 1", &replace, "+I 2", "was replaced").await;
    }
    fresh(("ignore_replacement", "true")).history("+I 1", &replace, "+I 2", Outcome::GoesOn(&["2"])).await;

    let set_back = async || drop(database.sql("DELETE FROM t; TRUNCATE weir_commits"));
    fresh(("delivery", "exactly_once"))
        .history("+I 1", set_back, "+I 2", Outcome::Stops("lost commits"))
        .await
}

async fn values_that_sql_lacks() -> Values {
    let database = Database::MariaDb(MariaDbServer::start());
    database.sql("CREATE TABLE t (d DATE, s DATETIME); INSERT INTO t VALUES ('0000-00-00', '0000-00-00')");
    let rounding = database.url_at(database.address()) + "?zeroDateTimeBehavior=round";
    source(&database, "d DATE, s TIMESTAMP", &[]).values(&[","]).await;
    source(&database, "d DATE", &[("url", &rounding)]).values(&["0001-01-01"]).await;

    let database = postgres();
    database.sql(
        "CREATE TABLE t (n NUMERIC, d DATE, c CHAR(3), i INET, b BOOLEAN);
         INSERT INTO t VALUES (2 / 3.0, 'infinity', 'a', '10.0.0.1', true), ('NaN', NULL, NULL, NULL, NULL)",
    );
    source(&database, "n DECIMAL(4,2), d DATE, c STRING, i STRING, b STRING", &[])
        .values(&["0.67,9999-12-31,a,10.0.0.1,t", ",,,,"])
        .await
}

/// The scan reads two pages ahead, so the new rows are in its way.
async fn wider_key() -> Migration {
    let database = postgres();
    database.sql("CREATE TABLE t (k INT PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 5)");
    let migration = "ALTER TABLE t ALTER k TYPE BIGINT, ADD v TEXT; INSERT INTO t VALUES (6)";
    source(&database, "k BIGINT", &[("page_rows", "1")])
        .migration(1, async || drop(database.sql(migration)), &["2", "3", "4", "5", "6"])
        .await
}

async fn no_right() -> FaultySetup {
    let database = postgres();
    database.sql("CREATE USER job PASSWORD 'test-secret'; CREATE TABLE t (k INT)");
    source(&database, "k INT", &[("user", "job")]).faulty_setup("GRANT SELECT").await
}

async fn replaced_rows() -> History {
    let database = postgres();
    let keyed = "CREATE TABLE t (k INT PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 5)";
    database.sql(keyed);
    let replace = async || drop(database.sql(&format!("DROP TABLE t; {keyed}")));
    source(&database, "k INT", &[]).history(2, replace, Outcome::Stops("was replaced")).await;

    database.sql("DROP TABLE t");
    database.sql("CREATE TABLE t AS SELECT generate_series(1, 5) k");
    let replace = async || drop(database.sql("UPDATE t SET k = -k"));
    source(&database, "k INT", &[]).history(2, replace, Outcome::Stops("has changed")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_retires_the_primary() {
    let factory = JdbcSink::default();
    on_both(async |database| {
        database.sql("CREATE TABLE t (k INT PRIMARY KEY)");
        let lose = async || drop(database.sql("DROP TABLE weir_commits"));
        sink(&factory, database, "k INT", &[])
            .promotion(["+I 1", "+I 2", "+I 3", "+I 4"], Effect::Exact, &["1", "2", "4"])
            .await;
        lose().await;
        sink(&factory, database, "k INT", &[]).promotion_on_replica("+I 5", lose).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_notices_a_replica_behind_an_idle_copy() {
    let factory = JdbcSink::default();
    on_both(async |database| {
        database.sql("CREATE TABLE t (k INT PRIMARY KEY)");
        let remember = async || drop(database.sql("CREATE TABLE seen AS SELECT * FROM weir_commits"));
        let set_back = async |()| {
            database.sql("DELETE FROM weir_commits");
            database.sql("INSERT INTO weir_commits SELECT * FROM seen");
        };
        sink(&factory, database, "k INT", &[])
            .promotion_of_idle_copy((["+I 1", "+I 2"], false), remember, set_back)
            .await;
    })
    .await;
}
