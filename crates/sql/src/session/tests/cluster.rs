//! The catalog `cluster`, with sessions that share it as the shell and the gateway do.

use std::collections::BTreeMap;

use expect_test::expect;

use super::{Session, Step, prepare};
use crate::ClusterCatalog;

const JSON: &str = "WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json')";

/// Runs a script, and makes its change. Returns its problems, or what it shows: of a job, all operators.
fn run_in(session: &mut Session, kept: &mut ClusterCatalog, script: &str) -> String {
    if session.needs_cluster_catalog(script, &BTreeMap::new()) {
        session.set_cluster_catalog(Ok(kept.clone()));
    }
    let shown = shown(session, script);
    if let Some(change) = session.take_cluster_change() {
        assert_eq!(change.version, kept.version);
        kept.version += 1;
        kept.entries.extend(change.entries);
        kept.entries.retain(|_, definition| !definition.is_empty());
    }
    session.release_cluster_catalog();
    shown
}

fn run(kept: &mut ClusterCatalog, script: &str) -> String {
    run_in(&mut Session::new(), kept, &format!("USE CATALOG cluster; {script}"))
}

fn shown(session: &mut Session, script: &str) -> String {
    let text = |step: &Step| match step {
        Step::Done(_, warnings) => super::warning_lines(warnings),
        Step::Text(text) => Some(text.clone()),
        Step::Rows { rows, .. } => Some(Vec::from_iter(rows.iter().map(|row| row.join(" "))).join(", ")),
        Step::Insert(prepared) | Step::Select(prepared, _) => Some(format!("{:?}", prepared.job.operators)),
        Step::Command(..) => None,
    };
    let lines: Vec<String> = match prepare(session, script) {
        Ok(steps) => steps.iter().filter_map(text).collect(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    };
    lines.join("\n")
}

fn with_table() -> ClusterCatalog {
    let mut kept = ClusterCatalog::default();
    assert_eq!(run(&mut kept, &format!("CREATE TABLE t (n INT, s STRING) {JSON}")), "");
    kept
}

/// Clusters keep these texts for good: add a form, and never change one.
#[test]
fn entries_have_their_stored_forms() {
    let mut kept = with_table();
    let script = "CREATE DATABASE shop COMMENT 'it''s' WITH ('owner' = 'me');
        CREATE VIEW shop.`v``1` (a, b) AS SELECT n, -- one\n 'x' FROM t /*+ OPTIONS('path' = 'b') */";
    assert_eq!(run(&mut kept, script), "");
    let entries: String = kept.entries.iter().map(|(name, text)| format!("{name}: {text}\n")).collect();
    expect![[r#"
        `default`.`t`: CREATE TABLE `t` (
          `n` INT,
          `s` STRING
        )
        WITH (
          'connector' = 'filesystem',
          'format' = 'json',
          'path' = 'in.json'
        )
        `shop`: CREATE DATABASE `shop`
        COMMENT 'it''s'
        WITH (
          'owner' = 'me'
        )
        `shop`.`v``1`: CREATE VIEW `v``1` (`a` 'INT', `b` 'STRING' NOT NULL)
        IN `cluster`.`default`
        SEEING `cluster.default.t` (`n`, `s`)
        AS SELECT n, 'x' FROM t /*+ OPTIONS('path' = 'b') */
    "#]]
    .assert_eq(&entries);
}

#[test]
fn another_session_plans_and_shows_what_the_declaring_one_does() {
    let declarations = format!(
        r#"CREATE DATABASE `a.b` COMMENT 'c' WITH ('k' = 'v');
        CREATE TABLE `odd ``one` (
          n INT NOT NULL COMMENT 'it''s', s STRING, r ROW<`a b` ARRAY<MAP<STRING, DECIMAL(9, 2)>>>, ms BIGINT,
          ts AS TO_TIMESTAMP_LTZ(ms, 3), p AS PROCTIME(), j AS JSON_VALUE(s, '$.a' DEFAULT 'x''' ON EMPTY),
          c AS TRIM(LEADING '\' FROM s) || '$${{left}} ${{data}}', m AS MAP['k', n],
          k AS -${{pipeline.max-parallelism}},
          f STRING METADATA FROM 'file.path' VIRTUAL, WATERMARK FOR ts AS ts - INTERVAL '5' SECOND
        ) COMMENT 'c' {JSON};
        CREATE TABLE `a.b`.copy (CONSTRAINT own PRIMARY KEY (n) NOT ENFORCED) LIKE `odd ``one`;
        ALTER TABLE `a.b`.copy RENAME s TO `s 2`;
        CREATE VIEW whole AS TABLE `odd ``one`;
        CREATE VIEW hinted AS SELECT a.j, U&'caf\00E9' AS u, x'0A' AS b, NULL AS nothing
          FROM `a.b`.copy /*+ OPTIONS('path' = 'other.json') */ a WHERE n<>-1;
        CREATE VIEW counts AS SELECT window_start, COUNT(*) AS n
          FROM TABLE(TUMBLE(TABLE whole, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
          GROUP BY window_start, window_end;
        CREATE VIEW rises AS SELECT * FROM whole MATCH_RECOGNIZE (PARTITION BY s ORDER BY ts
          MEASURES B.n AS top AFTER MATCH SKIP PAST LAST ROW PATTERN (A+? B) DEFINE B AS B.n > 3);"#
    );
    let uses = "SHOW CREATE DATABASE `a.b`; SHOW CREATE TABLE `a.b`.copy; DESCRIBE hinted; DESCRIBE whole;
                SELECT j, c, m, k, r FROM whole; SELECT j, u, b FROM hinted; TABLE counts; TABLE rises;
                SELECT c FROM cluster.`a.b`.copy";
    let mut kept = ClusterCatalog::default();
    let at_once = run(&mut kept, &format!("{declarations} {uses}"));
    assert!(at_once.contains("other.json") && at_once.contains("${left} /data"), "{at_once}");
    assert!(at_once.contains("JSON_VALUE(`s 2`, '$.a' DEFAULT 'x''' ON EMPTY)"), "{at_once}");
    assert_eq!(run(&mut kept, uses), at_once);
    assert_eq!(kept.version, 1, "reading changes nothing");
}

#[test]
fn session_sees_the_changes_of_others_at_its_next_script_and_views_keep_their_columns() {
    let (mut kept, mut session) = (with_table(), Session::new());
    let own = "CREATE VIEW own AS TABLE cluster.`default`.t; USE CATALOG cluster; CREATE VIEW v AS TABLE t";
    assert_eq!(run_in(&mut session, &mut kept, own), "");
    let uses = "TABLE v; TABLE default_catalog.default_database.own";
    assert_eq!(run(&mut kept, "ALTER TABLE t ADD added INT FIRST; ALTER VIEW v RENAME TO w"), "");
    assert_eq!(run_in(&mut session, &mut kept, "SHOW TABLES; ALTER VIEW w RENAME TO v"), "t, w");
    let planned = run_in(&mut session, &mut kept, uses);
    assert!(planned.matches("file_source").count() >= 2 && !planned.contains("line "), "{planned}");
    assert_eq!(run(&mut kept, "DROP TABLE t"), "");
    assert_eq!(
        run_in(&mut session, &mut kept, "\nSELECT n FROM v"),
        "line 2, column 15: there is no table or view 'cluster.default.t'; this is in the view \
         'cluster.default.v'"
    );
}

#[test]
fn temporary_names_other_catalogs_and_refused_scripts_change_nothing() {
    let (mut kept, mut session) = (with_table(), Session::new());
    run(&mut kept, "CREATE VIEW v AS SELECT n FROM t");
    let before = kept.clone();
    for script in [
        format!(
            "CREATE TABLE t (n INT) {JSON}; USE CATALOG cluster;
             CREATE TEMPORARY TABLE t (n INT) {JSON}"
        ),
        "ALTER TABLE t ADD more INT; CREATE TEMPORARY VIEW w AS TABLE v".to_owned(),
        "DROP TEMPORARY TABLE t; CREATE TABLE IF NOT EXISTS t (x INT); EXPLAIN TABLE v".to_owned(),
        "CREATE VIEW gone AS TABLE t; DROP VIEW gone".to_owned(),
    ] {
        let shown = run_in(&mut session, &mut kept, &script);
        assert!(!shown.starts_with("line "), "{shown}");
    }
    assert!(run_in(&mut session, &mut kept, "DROP VIEW v; SELECT x FROM t").contains("no column 'x'"));
    assert_eq!(kept, before);
    assert!(!Session::new().needs_cluster_catalog("CREATE TABLE t (n INT)", &BTreeMap::new()));
}

#[test]
fn permanent_table_behind_a_temporary_one_follows_the_cluster() {
    let (mut kept, mut session) = (with_table(), Session::new());
    run_in(&mut session, &mut kept, "USE CATALOG cluster; CREATE TEMPORARY VIEW t AS SELECT 1 AS own");
    run(&mut kept, "ALTER TABLE t DROP s");
    let shown = run_in(&mut session, &mut kept, "DESCRIBE t; DROP TEMPORARY VIEW t; DESCRIBE t");
    assert_eq!(shown.split_whitespace().collect::<Vec<_>>(), ["own", "INT", "FALSE", "n", "INT", "TRUE"]);
    assert_eq!(kept.version, 2);
}

#[test]
fn what_other_sessions_could_not_use_and_credentials_are_refused() {
    let mut kept = with_table();
    let script = format!(
        "CREATE TABLE default_catalog.default_database.own (n INT) {JSON}; \
         CREATE TEMPORARY VIEW tmp AS TABLE t;
CREATE VIEW v1 AS SELECT n FROM default_catalog.default_database.own;
CREATE VIEW v2 AS SELECT n FROM t WHERE n IN (SELECT n FROM tmp);
CREATE VIEW v3 AS WITH tmp AS (SELECT n FROM t) SELECT n FROM tmp; ALTER VIEW v3 AS TABLE tmp;
ALTER TABLE default_catalog.default_database.own RENAME TO cluster.`default`.own;
CREATE TABLE j (n INT) WITH ('connector' = 'jdbc', 'password' = 'hunter2');
ALTER TABLE t SET ('url' = 'redis://me:hunter2@host');
CREATE DATABASE d WITH ('jaas' = 'Module required password=\"hunter2\";');
ALTER TABLE t SET ('password' = '${{env:P}}', 'fields.password.length' = '8', 'url' = 'http://h/a:b@c');
USE CATALOG default_catalog; DROP DATABASE cluster.`default` CASCADE;
DROP CATALOG cluster;
CREATE CATALOG cluster WITH ('type' = 'generic_in_memory')"
    );
    expect![[r#"
        line 2, column 66: other sessions would not know this, and 'cluster.default.v1' is in the cluster's catalog: it can read only permanent tables and views of that catalog, and no files, models or functions in Python; make it TEMPORARY
        line 3, column 61: other sessions would not know this, and 'cluster.default.v2' is in the cluster's catalog: it can read only permanent tables and views of that catalog, and no files, models or functions in Python; make it TEMPORARY
        line 4, column 91: other sessions would not know this, and 'cluster.default.v3' is in the cluster's catalog: it can read only permanent tables and views of that catalog, and no files, models or functions in Python; make it TEMPORARY
        line 5, column 78: nothing is renamed into or out of the cluster's catalog: CREATE it there, as with LIKE
        line 6, column 52: option 'password': the cluster's catalog keeps no credentials; write a reference such as '${env:NAME}' or '${file:/run/secrets/name}'
        line 7, column 20: option 'url': the cluster's catalog keeps no credentials; write a reference such as '${env:NAME}' or '${file:/run/secrets/name}'
        line 8, column 25: option 'jaas': the cluster's catalog keeps no credentials; write a reference such as '${env:NAME}' or '${file:/run/secrets/name}'
        line 10, column 44: the database 'cluster.default' is always there: drop its tables and views
        line 11, column 14: the catalog 'cluster' belongs to the cluster, and can be neither dropped nor altered
        line 12, column 16: the cluster's catalog has this name and is in use: take another one"#]].assert_eq(&run(&mut kept, &script));
}

#[test]
fn script_with_its_own_catalog_of_that_name_runs_again_and_again() {
    let mut kept = with_table();
    let before = kept.clone();
    for creation in ["CREATE CATALOG IF NOT EXISTS", "DROP CATALOG IF EXISTS cluster; CREATE CATALOG"] {
        let mut session = Session::new();
        let script = format!(
            "{creation} cluster WITH ('type' = 'generic_in_memory'); USE CATALOG cluster;
             CREATE TABLE t (x INT) {JSON}; CREATE TABLE u LIKE t"
        );
        assert!(run_in(&mut session, &mut kept, &script).ends_with("what it holds ends with the session"));
        let script = "SHOW TABLES; USE CATALOG default_catalog; DROP CATALOG cluster;
                      SHOW TABLES IN cluster.`default`";
        assert_eq!(run_in(&mut session, &mut kept, script), "t, u\nt");
        assert_eq!(kept, before);
    }
}

#[test]
fn catalog_that_cannot_be_had_fails_only_the_statements_that_use_it() {
    let (mut kept, mut session) = (with_table(), Session::new());
    assert!(shown(&mut session, "USE CATALOG cluster").contains("`weir sql -m"));
    run_in(&mut session, &mut kept, "USE CATALOG cluster");
    session.set_cluster_catalog(Err("no coordinator leads".to_owned()));
    let uses =
        ["TABLE t", "SHOW TABLES", "SHOW DATABASES", "DROP TABLE IF EXISTS t", "CREATE TABLE u (n INT)"];
    for script in uses.into_iter().chain(["DROP DATABASE IF EXISTS d"]) {
        assert!(shown(&mut session, script).ends_with(": no coordinator leads"), "{script}");
    }
    assert_eq!(shown(&mut session, "USE CATALOG default_catalog; CREATE VIEW v AS SELECT 1 AS cluster"), "");
    assert_eq!(session.take_cluster_change(), None);
}

#[test]
fn entry_that_cannot_be_read_stops_no_other_and_stays_until_it_is_dropped() {
    let mut kept = with_table();
    let others =
        [("`default`.`new`", "CREATE TABLE `new` (n AS LATER(1), s INT)"), ("? of a later release", "?")];
    kept.entries.extend(others.map(|(name, text)| (name.to_owned(), text.to_owned())));
    assert_eq!(run(&mut kept, "DROP TABLE t; SHOW TABLES"), "new");
    assert_eq!(kept.entries.len(), 2);
    expect![[r#"
        line 1, column 28: this program cannot read 'cluster.default.new' in the cluster's catalog: there is no function LATER; use the program that has declared it, or DROP it
        line 2, column 14: this program cannot read 'cluster.default.new' in the cluster's catalog: there is no function LATER; use the program that has declared it, or DROP it"#]].assert_eq(&run(&mut kept, "TABLE new;\nCREATE TABLE new (n INT)"));
    assert_eq!(run(&mut kept, "DROP TABLE new; SHOW TABLES"), "");
    assert_eq!(Vec::from_iter(kept.entries.keys()), ["? of a later release"]);
}

#[test]
fn dropped_database_takes_its_entries_along() {
    let mut kept = ClusterCatalog::default();
    run(&mut kept, &format!("CREATE DATABASE d; CREATE TABLE d.t (n INT) {JSON}"));
    assert!(run(&mut kept, "DROP DATABASE d").contains("still has 't'"));
    assert_eq!(run(&mut kept, "DROP DATABASE d CASCADE; SHOW DATABASES"), "default");
    assert_eq!(kept, ClusterCatalog { version: 2, entries: BTreeMap::new() });
}

#[test]
fn credentials_are_found_in_hints_headers_and_logins_and_references_pass() {
    let options = [
        ("headers.X-Api-Key", "?"),
        ("properties.sasl.jaas.config", r#"Plain required username = "${env:U}" password = "?";"#),
        ("url", "jdbc:mysql://${env:HOST}/d?password=?&user=${env:U}"),
        ("url", "redis://me:?@${env:HOST}"),
        ("password", "?"),
    ];
    for (key, value) in options {
        for secret in ["hunter2", "${env:DB_PASSWORD}", "${file:/run/secrets/password}"] {
            let (before, after) = value.rsplit_once('?').expect("it has a place");
            let option = format!("'{key}' = '{before}{secret}{after}'");
            let hinted = format!("CREATE VIEW v AS SELECT n FROM t /*+ OPTIONS({option}) */");
            for script in [format!("ALTER TABLE t SET ({option})"), hinted] {
                let shown = run(&mut with_table(), &script);
                assert_eq!(shown.contains("keeps no credentials"), secret == "hunter2", "{script}: {shown}");
            }
        }
    }
}

#[test]
fn released_session_holds_no_table_and_still_completes_names() {
    let (mut kept, mut session) = (with_table(), Session::new());
    run_in(&mut session, &mut kept, "USE CATALOG cluster");
    assert!(session.catalog.tables.is_empty());
    assert_eq!(session.names(), ["n", "s", "t"]);
    run_in(&mut session, &mut kept, "ALTER TABLE t DROP s");
    assert_eq!(session.names(), ["n", "t"]);
}

#[test]
fn expressions_have_the_usual_spelling_where_that_means_the_same() {
    let mut kept = with_table();
    run(&mut kept, "ALTER TABLE t ADD (a AS cast(n as bigint)*2, b AS trim(leading 'x' from s), c AS - -n)");
    let shown = run(&mut kept, "SHOW CREATE TABLE t");
    for part in ["AS CAST(n AS BIGINT) * 2,", "AS trim(leading 'x' from s),", "AS - -n"] {
        assert!(shown.contains(part), "{shown}");
    }
}

#[test]
fn default_names_outside_have_no_database_and_keep_their_own_dots() {
    let redis = "(n INT PRIMARY KEY NOT ENFORCED) WITH ('connector' = 'redis', 'url' = 'redis://host')";
    let (mut kept, insert) = (ClusterCatalog::default(), "INSERT INTO `new.one` VALUES (1)");
    let renamed = format!("CREATE TABLE old {redis}; ALTER TABLE old RENAME TO `new.one`; {insert}");
    let own = format!("USE CATALOG default_catalog; CREATE TABLE `new.one` {redis}; {insert}");
    for script in [renamed.as_str(), insert, own.as_str()] {
        let shown = run(&mut kept, script);
        assert!(shown.contains("\"new.one:{n}"), "{script}: {shown}");
    }
}

#[test]
fn view_of_late_rows_keeps_its_columns_in_any_catalog() {
    for catalog in ["cluster", "default_catalog"] {
        let (mut kept, mut session) = (ClusterCatalog::default(), Session::new());
        let script = format!(
            "USE CATALOG {catalog}; CREATE TABLE t (n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) {JSON};
             CREATE VIEW late AS SELECT * FROM t$late; DESCRIBE late"
        );
        let before = run_in(&mut session, &mut kept, &script);
        let script = "ALTER TABLE t ADD more INT FIRST; CREATE VIEW again AS TABLE late; DESCRIBE again";
        assert_eq!(run_in(&mut session, &mut kept, script), before);
    }
}
