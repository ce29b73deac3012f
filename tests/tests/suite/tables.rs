//! One SQL job between PostgreSQL and Delta tables, while a worker is killed. `psql` and Python's `deltalake`
//! say what arrived. The chaos suite has the other faults.

use nix::sys::signal::Signal;
use weir_testkit::PostgresServer;
use weir_tests::{Cluster, ClusterOptions, eventually, query_delta, succeed};

const TABLES: &str = "
CREATE TABLE orders (id bigint PRIMARY KEY, shop int NOT NULL, cents bigint NOT NULL);
ALTER TABLE orders REPLICA IDENTITY FULL;
INSERT INTO orders SELECT n, n % 7, n FROM generate_series(1, 2000) n;
CREATE TABLE totals (shop int PRIMARY KEY, cents bigint);
CREATE TABLE scans (n bigint)";

const SCANS: &str = "5000";

const SCRIPT: &str = "
SET 'execution.checkpointing.interval' = '500 ms';
SET 'parallelism.default' = '2';
CREATE TABLE orders (id BIGINT, shop INT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{port}', 'database-name' = 'postgres',
  'table-name' = 'orders', 'slot.name' = 'orders', {login});
CREATE TABLE scanned (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000',
  'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{scans}');
CREATE TABLE totals (shop INT, cents BIGINT, PRIMARY KEY (shop) NOT ENFORCED)
  WITH ('connector' = 'jdbc', 'url' = '{url}', 'table-name' = 'totals', {login});
CREATE TABLE scans (n BIGINT) WITH ('connector' = 'jdbc', 'url' = '{url}', 'table-name' = 'scans', {login});
CREATE TABLE lake_orders (id BIGINT, shop INT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED)
  WITH ('connector' = 'delta', 'table-path' = '{lake}/orders');
CREATE TABLE lake_scans (n BIGINT) WITH ('connector' = 'delta', 'table-path' = '{lake}/scans');
EXECUTE STATEMENT SET BEGIN
  INSERT INTO totals SELECT shop, SUM(cents) FROM orders GROUP BY shop;
  INSERT INTO lake_orders SELECT * FROM orders;
  INSERT INTO scans SELECT * FROM scanned;
  INSERT INTO lake_scans SELECT * FROM scanned;
END;";

/// Inserts, updates, moves to another key and deletes some orders.
fn change_orders(database: &PostgresServer, round: u32) {
    database.psql(&format!(
        "INSERT INTO orders SELECT {round} * 10000 + n, n % 7, n FROM generate_series(1, 200) n;
         UPDATE orders SET shop = (shop + 1) % 7, cents = cents + 3 WHERE id % 5 = {round};
         UPDATE orders SET id = -id WHERE id % 31 = {round};
         DELETE FROM orders WHERE id % 17 = {round}"
    ));
}

#[test]
fn tables_agree_after_a_worker_was_killed() {
    let (database, lake) = (PostgresServer::start(), tempfile::tempdir().expect("a directory"));
    database.psql(TABLES);
    let environment =
        [("WEIR_JOB_SECRETS", "env:SHOP_PASSWORD"), ("SHOP_PASSWORD", PostgresServer::PASSWORD)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let cluster = Cluster::with(2, 4, ClusterOptions { environment, ..ClusterOptions::patient() });
    let script = SCRIPT
        .replace("{login}", "'username' = 'postgres', 'password' = '${env:SHOP_PASSWORD}'")
        .replace("{port}", &database.address().port().to_string())
        .replace("{url}", &database.url())
        .replace("{scans}", SCANS)
        .replace("{lake}", &lake.path().display().to_string());
    let submitted = succeed(cluster.client(&["sql", "-d", "-e", &script]));
    let job = submitted.split_whitespace().last().expect("the job's id");
    cluster.wait_for_checkpoint(job);

    change_orders(&database, 1);
    cluster.workers[0].signal(Signal::SIGKILL);
    cluster.wait_for_checkpoint(job);
    change_orders(&database, 2);

    let in_lake = |table: &str, query: &str| query_delta(&lake.path().join(table), query);
    let totals = database.psql("SELECT shop, sum(cents) FROM orders GROUP BY shop ORDER BY shop");
    eventually("the totals agree", || database.psql("SELECT * FROM totals ORDER BY shop") == totals);
    eventually("all scans are there", || database.psql("SELECT count(DISTINCT n) FROM scans") == SCANS);
    let orders = database.psql("SELECT * FROM orders ORDER BY id");
    eventually("the orders agree", || in_lake("orders", "SELECT * FROM t ORDER BY id") == orders);
    eventually("the lake has all scans", || in_lake("scans", "SELECT count(DISTINCT n) FROM t") == SCANS);
    assert_eq!(database.psql("SELECT count(*) FROM scans"), SCANS);
    assert_eq!(in_lake("scans", "SELECT count(*) FROM t"), SCANS);
}

#[test]
fn select_from_changes_leaves_no_slot() {
    let database = PostgresServer::start();
    database.psql(TABLES);
    let environment =
        [("WEIR_JOB_SECRETS", "env:SHOP_PASSWORD"), ("SHOP_PASSWORD", PostgresServer::PASSWORD)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
    let table = format!(
        "CREATE TABLE orders (id BIGINT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1',
           'port' = '{}', 'database-name' = 'postgres', 'table-name' = 'orders', 'slot.name' = 'orders',
           'username' = 'postgres', 'password' = '${{env:SHOP_PASSWORD}}',
           'debezium.snapshot.mode' = 'initial', 'debezium.slot.drop.on.stop' = 'false');",
        database.address().port()
    );
    let once = "SELECT SUM(id) FROM orders /*+ OPTIONS('scan.startup.mode' = 'snapshot') */";
    let sum = succeed(cluster.client(&["sql", "-e", &format!("{table} {once}")]));
    assert!(sum.contains("2001000"), "{sum}");

    let mut query = cluster.client(&["sql", "-e", &format!("{table} SELECT id FROM orders WHERE id = 1")]);
    let mut query = query.spawn().expect("the client starts");
    let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    eventually("the query reads changes", || database.psql(streaming) == "1");
    cluster.workers[0].signal(Signal::SIGKILL);
    query.kill().and_then(|()| query.wait()).expect("the client ends");
    eventually("no slot is left", || database.psql("SELECT count(*) FROM pg_replication_slots") == "0");
    eventually("no publication is left", || database.psql("SELECT count(*) FROM pg_publication") == "0");
}

#[test]
fn no_row_of_a_snapshot_is_late_in_a_parallel_job() {
    let database = PostgresServer::start();
    database.psql(
        "CREATE TABLE t (id int PRIMARY KEY, ms bigint); ALTER TABLE t REPLICA IDENTITY FULL;
         INSERT INTO t SELECT n, n % 2 * 60000 FROM generate_series(1, 80000) n",
    );
    let cluster = Cluster::with(1, 2, ClusterOptions::patient());
    for mode in ["snapshot", "initial"] {
        let script = format!(
            "CREATE TABLE t (id INT PRIMARY KEY NOT ENFORCED, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
                 WATERMARK FOR ts AS ts)
               WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{}',
                 'database-name' = 'postgres', 'table-name' = 't', 'slot.name' = 't',
                 'username' = 'postgres', 'password' = '{}', 'scan.startup.mode' = '{mode}');
             SELECT 'counted ' || CAST(COUNT(*) AS STRING)
             FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
             GROUP BY window_start, window_end HAVING SUM(ms) = 0 LIMIT 1",
            database.address().port(),
            PostgresServer::PASSWORD
        );
        let said = succeed(cluster.client(&["sql", "-p", "2", "-e", &script]));
        assert!(said.contains("counted 40000"), "{mode}: {said}");
    }
}

const DETACHED: &str = "
name: detached
parameters: {port: null, page: null}
operators:
  - {uid: t, kind: postgres_cdc_source, hostname: 127.0.0.1, port: '${port}', database_name: postgres,
     username: postgres, password: '${env:DB}', table_name: t, slot_name: t, schema: [ts TIMESTAMP],
     page_rows: '${page}', segment_duration: 1 ms, parallelism: 1}
  - {uid: signed, kind: signed_rows, input: t, column: sign, event_time: ts, parallelism: 1}
  - {uid: times, kind: watermark, input: signed, parallelism: 2, column: ts, max_out_of_orderness: 0 s}
  - {uid: counts, kind: window, input: times, window: {type: tumble, size: 1 min},
     aggregates: [count(*) AS n]}
  - {uid: out, kind: blackhole, input: counts}";

#[test]
#[ignore = "make test-long"]
fn late_row_behind_a_detached_watermark_stops_a_job_only_within_its_snapshot() {
    let (database, directory) = (PostgresServer::start(), tempfile::tempdir().expect("a directory"));
    database.psql(
        "CREATE TABLE t (id int PRIMARY KEY, ts timestamp); ALTER TABLE t REPLICA IDENTITY FULL;
         INSERT INTO t SELECT n, '2025-01-01' FROM generate_series(1, 80000) n;
         INSERT INTO t VALUES (80001, '2024-01-01')",
    );
    let environment = [("WEIR_JOB_SECRETS", "env:DB"), ("DB", PostgresServer::PASSWORD)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let cluster = Cluster::with(1, 2, ClusterOptions { environment, ..ClusterOptions::patient() });
    let (place, port) = (directory.path().display().to_string(), database.address().port().to_string());
    let file = format!("{place}/job.yaml");
    std::fs::write(&file, DETACHED).expect("writes");
    let slow = cluster.submit(&[&file], &[("port", &port), ("page", "1")]);
    cluster.wait_for_records(&slow, 5);
    let said = succeed(cluster.client(&["stop", "--savepointPath", &place, &slow]));
    let savepoint = said.split_whitespace().find(|word| word.contains(&place)).expect("its path");
    let rest = cluster.submit(&[&file, "-s", savepoint], &[("port", &port), ("page", "5000")]);
    cluster.wait_for(&rest, "would drop rows as late");

    let ordered = DETACHED.replace("slot_name: t", "slot_name: v, time_ordered: true");
    std::fs::write(&file, ordered).expect("writes");
    let dropping = cluster.submit(&[&file], &[("port", &port), ("page", "5000")]);
    cluster.wait_for_records(&dropping, 80001);
    cluster.wait_for_checkpoint(&dropping);
    succeed(cluster.client(&["cancel", &dropping]));

    database.psql("DELETE FROM t WHERE id > 4");
    let strict = "config: {restart-strategy.type: none}";
    std::fs::write(&file, strict.to_owned() + &DETACHED.replace("slot_name: t", "slot_name: u"))
        .expect("writes");
    let new = cluster.submit(&[&file], &[("port", &port), ("page", "5000")]);
    // Each of these batches gives another subtask its watermark.
    for id in 5..8 {
        database.psql(&format!("INSERT INTO t VALUES ({id}, '2025-01-01')"));
        cluster.wait_for_records(&new, id);
    }
    cluster.wait_for_checkpoint(&new);
    cluster.wait_for_checkpoint(&new);
    database.psql("INSERT INTO t VALUES (0, '2024-01-01')");
    cluster.wait_for_records(&new, 8);
    cluster.wait_for_checkpoint(&new);
    cluster.wait_for_checkpoint(&new);
}
