//! Catalogs that other systems keep, in `weir sql`, the gateway and `SubmitSql`.

use std::path::Path;

use serde_json::json;
use weir_proto::v1;
use weir_testkit::{IcebergCatalog, PostgresServer, python};
use weir_tests::{Cluster, ClusterOptions, command, fail, files_below, succeed};

use super::{ask, execute};

fn in_directory(warehouse: &Path) -> String {
    let warehouse = format!("'warehouse' = 'file://{}'", warehouse.display());
    format!("CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', {warehouse});")
}

/// The sorted rows of a query, after a script.
fn rows(script: &str, query: &str) -> Vec<String> {
    let home = tempfile::tempdir().expect("a directory");
    let out = home.path().join("out.csv");
    let script = format!(
        "{script}; CREATE TABLE default_catalog.default_database.o
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv') AS {query}",
        out.display()
    );
    succeed(command(&["sql", "-p", "1", "-e", &script]));
    let mut rows = weir_tests::sorted_lines(&out);
    // It has no header.
    rows.sort();
    rows
}

#[test]
fn script_reads_the_lake_table_that_it_has_created_and_a_check_changes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let fill = |with: &str| {
        format!(
            "CREATE DATABASE lake.yard; CREATE TABLE lake.yard.heavy (id INT) {with};
             INSERT INTO lake.yard.heavy
             SELECT id FROM (VALUES (1, 8), (2, 15), (3, 40)) t(id, kg) WHERE kg > 10"
        )
    };
    let (iceberg, query) = (in_directory(&home.path().join("lake")), "SELECT id FROM lake.yard.heavy");
    // It gets as far as the INSERT, whose savepoint is missing.
    let saved = format!("{}/unsaved", home.path().display());
    let said = fail(command(&["sql", "--check", "-s", &saved, "-e", &format!("{iceberg} {}", fill(""))]));
    assert!(said.contains("unsaved"), "{said}");
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0);
    assert_eq!(rows(&format!("{iceberg} {}", fill("")), query), ["2", "3"]);

    let mut data = files_below(home.path());
    data.retain(|file| file.extension().is_some_and(|of| of == "parquet"));
    let again = "USE lake.yard; CREATE TABLE kept AS TABLE heavy; DROP TABLE heavy;
                 CREATE TABLE heavy AS SELECT id * 10 AS id FROM kept";
    assert_eq!(rows(&format!("{iceberg} {again}"), query), ["20", "30"]);
    assert!(!data.is_empty() && data.iter().all(|file| file.exists()));

    let delta = "CREATE CATALOG lake WITH ('type' = 'delta-catalog', 'catalog-type' = 'in-memory');";
    let with = format!("WITH ('connector' = 'delta', 'table-path' = '{}/delta')", home.path().display());
    assert_eq!(rows(&format!("{delta} {}", fill(&with)), query), ["2", "3"]);
}

#[test]
fn databases_are_the_namespaces_of_a_rest_catalog() {
    let catalog = IcebergCatalog::start();
    let with = format!("'catalog-type' = 'rest', 'uri' = '{}'", catalog.uri());
    let declared = ["north", "south"].map(|of| {
        format!(
            "CREATE DATABASE {of}; CREATE TABLE {of}.users (v STRING) WITH ('connector' = 'iceberg', {with});
             INSERT INTO {of}.users VALUES ('{of}')"
        )
    });
    assert_eq!(rows(&declared.join(";"), "TABLE north.users"), ["north"]);
    let script = format!(
        "CREATE CATALOG lake WITH ('type' = 'iceberg', {with}); INSERT INTO lake.south.users VALUES ('more');
         USE CATALOG lake; CREATE TABLE south.copy WITH ('team' = 'docks') AS TABLE north.users;
         DROP DATABASE north CASCADE"
    );
    assert_eq!(rows(&script, "TABLE south.users"), ["more", "south"]);
    let program = "import sys; from pyiceberg.catalog.rest import RestCatalog
lake = RestCatalog('lake', uri=sys.argv[1]); table = lake.load_table('south.copy')
print(lake.list_namespaces(), table.properties['team'], table.scan().to_arrow().to_pylist())";
    assert_eq!(python::run(program, &[&catalog.uri()]).trim(), "[('south',)] docks [{'v': 'north'}]");
}

#[test]
fn tables_of_a_database_serve_all_clients_and_its_password_is_found_nowhere() {
    let (database, cluster) = (PostgresServer::start(), Cluster::start(1, 4));
    database.psql(
        "CREATE USER clerk SUPERUSER PASSWORD 'planted'; CREATE SCHEMA shop;
         CREATE TABLE shop.stock (id int PRIMARY KEY, n bigint); INSERT INTO shop.stock VALUES (1, 5)",
    );
    let create = format!(
        "CREATE CATALOG db WITH ('type' = 'jdbc', 'base-url' = 'jdbc:postgresql://{}',
         'default-database' = 'postgres', 'username' = 'clerk', 'password' = 'planted')",
        database.address()
    );
    let script = format!(
        "{create}; CREATE TABLE s (twice AS n * 2) LIKE db.postgres.`shop.stock`; USE CATALOG db;
         INSERT INTO `shop.stock` SELECT id, twice FROM default_catalog.default_database.s;
         SHOW CREATE TABLE `shop.stock`; EXPLAIN TABLE `shop.stock`"
    );
    let said = succeed(cluster.client(&["sql", "-e", &script]));
    assert_eq!(database.psql("SELECT n FROM shop.stock"), "10");

    let gateway = &cluster.coordinators[0];
    let opened = ask(gateway, "/v2/sessions", Some(json!({})));
    let session = format!("/v2/sessions/{}", opened["sessionHandle"].as_str().expect("it is open"));
    execute(gateway, &session, &create);
    assert_eq!(execute(gateway, &session, "SHOW TABLES FROM db.postgres LIKE '%ock'"), ["shop.stock"]);
    assert_eq!(execute(gateway, &session, "SELECT n FROM db.postgres.`shop.stock`"), [10]);

    let kept = cluster.files_with("").into_iter().map(|path| std::fs::read(path).unwrap_or_default());
    for bytes in kept.chain([said.into_bytes()]) {
        let text = String::from_utf8_lossy(&bytes);
        assert!(!text.contains("planted") && !text.contains("706c616e746564"), "{text}");
    }
}

#[tokio::test]
async fn leader_changes_catalogs_for_its_clients_under_its_guards() {
    let home = tempfile::tempdir().unwrap();
    let warehouse = home.path().join("allowed");
    let environment = [("WEIR_JOB_FILES", warehouse.to_str().unwrap()), ("WEIR_SCRIPT_SECRETS", "forbid")];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let [listed, unlisted] = [(); 2].map(|()| weir_launcher::reserved_address());
    let coordinator_arguments = vec![format!("--residency={listed}")];
    let options = ClusterOptions { environment, coordinator_arguments, ..ClusterOptions::patient() };
    let (cluster, lake) = (Cluster::with(0, 1, options), in_directory(&warehouse) + "USE CATALOG lake;");
    let edit = |verb: &str, text: &str| {
        let path = format!("/api/sql/{verb}");
        ask(&cluster.coordinators[0], &path, Some(json!({"text": text})))["problems"].to_string()
    };
    let jdbc = |address, more: &str| {
        format!(
            "CREATE CATALOG db WITH ('type' = 'jdbc', 'base-url' = 'jdbc:postgresql://{address}/d',
             'username' = 'u' {more}); SHOW DATABASES FROM db"
        )
    };
    for (script, reason) in [
        (in_directory(&home.path().join("other")) + "CREATE DATABASE lake.d", "WEIR_JOB_FILES"),
        (jdbc(unlisted, ""), "residency list"),
        (jdbc(listed, ", 'password' = 'x'"), "WEIR_SCRIPT_SECRETS"),
        (jdbc(listed, ", 'password' = '${env:WEIR_JOB_FILES}'"), "those of Weir itself"),
        (jdbc(listed, ", 'pasword' = 'x'"), "did you mean 'password'"),
        (format!("{lake} CREATE TABLE t AS SELECT 1 AS n; DROP TABLE t"), "may still run"),
    ] {
        let said = edit("run", &script);
        assert!(said.contains(reason), "{script}: {said}");
    }
    for verb in ["check", "run"] {
        assert_eq!(edit(verb, &format!("{lake} CREATE TABLE by_{verb} (n INT)")), "[]");
    }
    let mut client = weir_cli::client::connect(&cluster.coordinators[0].address()).await.unwrap();
    for (statement, problem_count) in [("CREATE TABLE by_grpc LIKE by_run", 0), ("DROP TABLE by_run", 1)] {
        let (script, key) = (format!("{lake} {statement}"), "key".to_owned());
        let answer = client.submit_sql(v1::SubmitSqlRequest { script, key, ..Default::default() }).await;
        assert_eq!(answer.unwrap().into_inner().problems.len(), problem_count, "{statement}");
    }
    let show = format!("{lake} SHOW TABLES");
    let tables = succeed(cluster.client(&["sql", "-e", &show]));
    assert_eq!(["by_check", "by_run", "by_grpc"].map(|name| tables.contains(name)), [false, true, true]);
    assert!(succeed(cluster.client(&["audit"])).contains("iceberg: default.by_run"));
    // Nothing listens there, so only a login is a problem.
    assert_eq!(["check", "run"].map(|verb| edit(verb, &jdbc(listed, "")) == "[]"), [true, false]);
    assert!(edit("check", &jdbc(listed, ", 'pasword' = 'x'")).contains("did you mean"));

    let admin = succeed(cluster.client(&["token", "create", "root", "--role", "admin"]));
    let with = |token: &str, arguments: &[&str]| {
        let mut client = cluster.client(arguments);
        client.env("WEIR_TOKEN", token.trim());
        client
    };
    let viewer = succeed(with(&admin, &["token", "create", "wall", "--role", "viewer"]));
    assert!(fail(with(&viewer, &["sql", "-e", &show])).contains("takes the role operator"));
    let team = succeed(with(&admin, &["token", "create", "team", "--role", "operator", "--jobs", "a-*"]));
    succeed(with(&team, &["sql", "-e", &format!("{lake} CREATE TABLE own (n INT)")]));
    let drop = ["sql", "-e", &format!("{lake} DROP TABLE by_run")];
    assert!(fail(with(&team, &drop)).contains("a token for all jobs"));
    succeed(with(&admin, &drop));
}
