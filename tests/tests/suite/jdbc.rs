//! What the planner tells the connector `jdbc`: conditions and the time zone. And what its sinks tell the
//! planner and the coordinator.

use serde_json::json;
use weir_testkit::PostgresServer;
use weir_tests::{Cluster, ClusterOptions, command, succeed};

/// The view fails if its third row is read.
const TABLES: &str = "
CREATE TABLE t (id int, name text, price numeric(5, 2), made timestamp, paid timestamptz);
INSERT INTO t SELECT n, 'n''' || n, n, DATE '2025-01-01' + n, '2025-05-31 23:00+00'
    FROM generate_series(1, 3) n;
CREATE VIEW v AS SELECT *, 2 / (3 - id) AS q FROM t;
CREATE TABLE o (id int PRIMARY KEY, q int UNIQUE, scanned date, found date, paid timestamptz,
    writer bigint DEFAULT txid_current())";

const DECLARATIONS: &str = "
SET 'table.local-time-zone' = 'Asia/Shanghai';
SET 'execution.checkpointing.interval' = '1 h';
CREATE TABLE v (id INT, name STRING, price DECIMAL(5, 2), made TIMESTAMP(3), paid TIMESTAMP(3), q INT,
    seen AS PROCTIME()) WITH ({table} 'v');
CREATE TABLE t (id INT, paid TIMESTAMP(3)) WITH ({table} 't');
CREATE TABLE o (id INT PRIMARY KEY NOT ENFORCED, q INT, scanned DATE, found DATE, paid TIMESTAMP(3))
    WITH ({table} 'o', 'sink.parallelism' = '4');";

#[test]
#[ignore = "make test-long"]
fn conditions_and_the_zone_reach_the_database() {
    let database = PostgresServer::start();
    database.psql(TABLES);
    let environment =
        [("WEIR_JOB_SECRETS", "env:SHOP_PASSWORD"), ("SHOP_PASSWORD", PostgresServer::PASSWORD)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let cluster = Cluster::with(1, 4, ClusterOptions { environment, ..ClusterOptions::patient() });
    let login = "'username' = 'postgres', 'password' = '${env:SHOP_PASSWORD}'";
    let table = format!("'connector' = 'jdbc', 'url' = '{}', {login}, 'table-name' =", database.url());
    let run =
        |sql: &str| succeed(cluster.client(&["sql", "-e", &(DECLARATIONS.replace("{table}", &table) + sql)]));
    let into = "INSERT INTO o (id, q)";

    for condition in [
        "3 > n",
        "n BETWEEN -1 AND 2",
        "name IN ('n''1', 'n''2') OR name IS NULL",
        "price <= 2.5 AND UPPER(name) <> ''",
        "made < TIMESTAMP '2025-01-03 12:00:00'",
    ] {
        run(&format!(
            "{into} SELECT n, q FROM (SELECT id AS n, name, price, made, q FROM v) WHERE {condition}"
        ));
        assert_eq!(database.psql("SELECT id FROM o ORDER BY id; DELETE FROM o"), "1\n2", "{condition}");
    }

    // Two queries share a scan, and the second unique index leaves the sink one subtask.
    run(&format!("{into} SELECT id, id FROM t WHERE id = 1 UNION ALL SELECT id, id FROM t WHERE id > 1"));
    assert_eq!(database.psql("SELECT count(*), count(DISTINCT writer) FROM o; DELETE FROM o"), "3|1");

    run("INSERT INTO o SELECT v.id, q, CAST(v.paid AS DATE), CAST(t.paid AS DATE), v.paid
         FROM v JOIN t FOR SYSTEM_TIME AS OF v.seen ON t.id = v.id WHERE v.id = 1");
    let written = database.psql("SELECT scanned, found, o.paid = t.paid FROM o JOIN t USING (id)");
    assert_eq!(written, "2025-06-01|2025-06-01|t");
}

const PARENTS_AND_CHILDREN: &str = "
name: family
operators:
  - {uid: changes, kind: file_source, path: INPUT, format: debezium-json, schema: [id BIGINT, parent BIGINT]}
  - {uid: parents, kind: filter, input: changes, predicate: parent IS NULL}
  - {uid: children, kind: filter, input: changes, predicate: parent IS NOT NULL}
  - {uid: parent, kind: jdbc_sink, input: parents, table: parent, key: [id], timeout: 5 s, LOGIN}
  - {uid: child, kind: jdbc_sink, input: children, table: child, key: [id], timeout: 5 s, LOGIN}
";

/// Deletes make the sink of the parents wait, and the input is so fast that barriers are late. Each sink has
/// an exchange of its own.
#[test]
#[ignore = "make test-long"]
fn parents_behind_a_delete_are_published_with_their_children() {
    let database = PostgresServer::start();
    database.psql(
        "CREATE TABLE parent (id bigint PRIMARY KEY, parent bigint);
         CREATE TABLE child (id bigint PRIMARY KEY, parent bigint REFERENCES parent)",
    );
    let mut changes = Vec::new();
    for id in 1..=30_000 {
        changes.push(json!({"op": "c", "after": {"id": id}}));
        changes.push(json!({"op": "c", "after": {"id": id, "parent": id}}));
        if id % 200 == 0 {
            changes.push(json!({"op": "c", "after": {"id": -id}}));
            changes.push(json!({"op": "d", "before": {"id": -id}}));
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let [input, job] = ["changes.json", "job.yaml"].map(|name| directory.path().join(name));
    let lines = Vec::from_iter(changes.iter().map(ToString::to_string));
    std::fs::write(&input, lines.join("\n")).expect("writes");
    let login =
        format!("url: '{}', user: postgres, password: '{}'", database.url(), database.password_reference());
    let text = PARENTS_AND_CHILDREN.replace("INPUT", &input.display().to_string()).replace("LOGIN", &login);
    std::fs::write(&job, text).expect("writes");

    let mut run = command(&["local", "run", "-p", "2", "-Dexecution.checkpointing.interval=1s"]);
    run.args(["-Drestart-strategy.type=none", "-Dexecution.checkpointing.aligned-checkpoint-timeout=1ms"]);
    run.arg(job);
    succeed(run);
    let counts = database.psql("SELECT (SELECT count(*) FROM parent), (SELECT count(*) FROM child)");
    assert_eq!(counts, "30000|30000");
}
