//! Files, Delta and Iceberg tables and checkpoints in the emulators of Google and Azure.

use weir_testkit::CloudEmulator;
use weir_tests::{command, succeed};

/// Runs a script whose checkpoints are in the emulator too; what it prints.
fn sql(server: &CloudEmulator, script: &str) -> String {
    let mut keys = server.keys();
    keys.insert("execution.checkpointing.dir".to_owned(), server.url("state"));
    let settings = String::from_iter(keys.iter().map(|(key, value)| format!("SET '{key}' = '{value}';")));
    let mut command = command(&["sql", "-e", &format!("{settings} {script}")]);
    command.envs(server.environment());
    succeed(command)
}

#[test]
#[ignore = "make test-long"]
fn tables_in_google_and_azure_are_read_back() {
    for server in CloudEmulator::each() {
        let table = |options: String| format!("CREATE TABLE t (n INT, part STRING) {options};");
        let at =
            |connector: &str| format!("'connector' = '{connector}', 'path' = '{}'", server.url(connector));
        let catalog = format!(
            "CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = '{}'); \
             USE CATALOG lake; CREATE DATABASE IF NOT EXISTS d; USE d; \
             CREATE TABLE IF NOT EXISTS t (n INT, part STRING);",
            server.url("iceberg")
        );
        for definition in [
            table(format!("PARTITIONED BY (part) WITH ({}, 'format' = 'parquet')", at("filesystem"))),
            table(format!("WITH ('connector' = 'delta', 'table-path' = '{}')", server.url("delta"))),
            catalog,
        ] {
            for rows in ["(1000, 'a'), (200, 'b')", "(34, 'a')"] {
                sql(&server, &format!("{definition} INSERT INTO t VALUES {rows};"));
            }
            let query = "SET 'execution.runtime-mode' = 'batch'; SELECT sum(n) FROM t;";
            let printed = sql(&server, &format!("{definition} {query}"));
            assert!(printed.contains("1234"), "{definition}\n{printed}");
        }
    }
}
