//! Stops of the database connectors, each followed through its remedy to right rows.

use weir_testkit::{MariaDbServer, PostgresServer};
use weir_tests::eventually;

use super::rebuild::{ORDERS, SUMS, produce};
use super::{ENDLESS_BRANCH, Site, broker, refuses, says};

const STABLE: [&str; 3] = ["--probation", "0s", "--until-stable"];

/// Creates the table `totals`, and returns its declaration.
fn create_totals(database: &PostgresServer) -> String {
    database.psql("CREATE TABLE totals (k int PRIMARY KEY, total int)");
    format!(
        "CREATE TABLE totals (k INT PRIMARY KEY NOT ENFORCED, total INT) WITH ('connector' = 'jdbc',
         'url' = '{}', 'table-name' = 'totals', 'username' = 'postgres', 'password' = '${{env:PASSWORD}}');",
        database.url()
    )
}

fn has_totals(database: &PostgresServer, wanted: &str) {
    eventually(wanted, || database.psql("SELECT * FROM totals ORDER BY k").replace('\n', " ") == wanted);
}

fn stops_with(site: &Site, advice: &str) {
    eventually(advice, || site.run("info orders").is_ok_and(|info| info.contains(advice)));
    site.until("'orders': failed");
}

#[test]
#[ignore = "make test-long"]
fn rebuild_refills_a_truncated_table() {
    let (broker, database) = (broker(&["in"]), PostgresServer::start());
    let script = [ORDERS, &create_totals(&database), &SUMS.replace("SUM(amount)", "SUM(id)")].concat();
    let site = Site::with_password("orders.sql", &script.replace("BROKERS", &broker.address().to_string()));
    produce(&broker, 0..10);
    says(site.apply(&[], &STABLE), "Revision 1 runs");
    has_totals(&database, "0|5 1|7 2|9 3|11 4|13");

    // A running sink looks only once a minute, and a restored one at once.
    says(site.run("suspend orders"), "suspended");
    database.psql("TRUNCATE totals");
    site.run("resume orders -d").unwrap();
    stops_with(&site, "weir apply --rebuild");

    says(site.apply(&[], &["--rebuild"]), "Revision 2 runs");
    produce(&broker, 10..11);
    has_totals(&database, "0|15 1|7 2|9 3|11 4|13");
}

#[test]
#[ignore = "make test-long"]
fn reread_passes_the_truncation_of_a_table_in_mysql() {
    let source = MariaDbServer::start_mysql(&["--log-bin=log", "--binlog-row-metadata=FULL"]);
    source.sql("CREATE TABLE t (id int PRIMARY KEY, note text); INSERT INTO t VALUES (1, 'a')");
    let database = PostgresServer::start();
    let script = format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         CREATE TABLE notes (id INT PRIMARY KEY NOT ENFORCED, note STRING) WITH ('connector' = 'mysql-cdc',
           'hostname' = '127.0.0.1', 'port' = '{}', 'database-name' = 'weir', 'table-name' = 't',
           'username' = 'weir', 'password' = '${{env:MYSQL_PASSWORD}}');
         {} INSERT INTO totals SELECT id, CHAR_LENGTH(note) FROM notes;",
        source.address().port(),
        create_totals(&database)
    );
    let site = Site::with_password("orders.sql", &script);
    // A job with kept rows does not read its table again by itself.
    let flags = [STABLE.as_slice(), &["--keep-rows", "totals-jdbc_sink"]].concat();
    says(site.apply(&[], &flags), "Revision 1 runs");
    has_totals(&database, "1|1");

    source.sql("TRUNCATE t; INSERT INTO t VALUES (1, 'dddd'), (2, 'bb')");
    stops_with(&site, "read the table again with `weir reread JOB TABLE`");

    says(site.run("reread orders notes"), "The reread is done");
    source.sql("INSERT INTO t VALUES (3, 'ccc')");
    has_totals(&database, "1|4 2|2 3|3");
}

const NAMES: &str = "
config: {execution.checkpointing.interval: 300 ms}
operators:
  - uid: numbers
    kind: datagen
    parallelism: 1
    rate: 50
    schema: [n BIGINT]
    fields: {n: {kind: sequence, start: 0, end: 9999999}}
  - {uid: codes, kind: project, input: numbers, columns: ['MOD(n, 2) AS code']}
  - uid: named
    kind: lookup
    input: codes
    join: left
    left_key: [code]
    right_key: [id]
    table: {kind: jdbc, table: names, schema: [id BIGINT, name STRING], LOGIN}
    columns: [name]
  - {uid: out, kind: jdbc_sink, input: named, table: totals, key: [name], LOGIN}
";

/// Weir 0.3 stored no `char_padding`. The null keeps a submission from adding it, so the job has the settings
/// with which one of that release is opened.
const AS_STORED_EARLIER: (&str, &str) =
    ("kind: jdbc,", "kind: jdbc, char_padding: null, compared_columns: [],");

#[test]
#[ignore = "make test-long"]
fn fresh_start_replaces_padded_keys() {
    let database = PostgresServer::start();
    // The blanks of a `varchar` stay, so the job writes the keys that Weir 0.3 wrote for a `char(n)`.
    database.psql(
        "CREATE TABLE names (id bigint PRIMARY KEY, name varchar(4));
         INSERT INTO names VALUES (0, 'Al  '), (1, 'Bea ');
         CREATE TABLE totals (name text PRIMARY KEY, code bigint)",
    );
    let has_rows = |wanted: &str| {
        eventually(wanted, || database.psql("SELECT name, code FROM totals ORDER BY code") == wanted);
    };
    let login = format!("url: '{}', user: postgres, password: '${{env:PASSWORD}}'", database.url());
    let site = Site::with_password("orders.yaml", &(NAMES.replace("LOGIN", &login) + ENDLESS_BRANCH));
    says(site.apply(&[AS_STORED_EARLIER], &STABLE), "Revision 1 runs");
    has_rows("Al  |0\nBea |1");
    says(site.run("suspend orders"), "suspended");
    database.psql("ALTER TABLE names ALTER name TYPE char(4)");

    let advice = "empty its outputs and start it without state (`weir apply --fresh`)";
    site.run("resume orders -d").unwrap();
    stops_with(&site, advice);
    refuses(site.apply(&[], &[]), advice);

    database.psql("TRUNCATE totals");
    says(site.apply(&[], &["--fresh"]), "Revision 2 runs");
    has_rows("Al|0\nBea|1");
}
