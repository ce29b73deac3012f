//! Catalogs and databases, `ALTER`, temporary names, and files in the place of tables.

use std::collections::BTreeMap;

use expect_test::expect;

use super::{Session, Step, check, prepare};
use crate::session::FileTable;
use crate::sql_type::{Column, SqlType};

/// A table over the file that has its name.
fn table(head: &str, file: &str) -> String {
    format!(
        "CREATE {head} (n INT, s STRING) \
         WITH ('connector' = 'filesystem', 'path' = '{file}', 'format' = 'json');"
    )
}

/// For each job of a script, the uids and the paths of its sources and sinks, and the columns of its result.
fn jobs_in(mut session: Session, script: &str) -> Vec<String> {
    let text = |step: &Step| {
        let (Step::Insert(prepared) | Step::Select(prepared, _)) = step else { return None };
        let operators = prepared.job.operators.iter();
        let paths =
            operators.filter_map(|of| Some(format!("{}={}", of.uid, of.settings.get("path")?.as_text()?)));
        let columns = if let Step::Select(_, result) = step { &result.columns[..] } else { &[] };
        Some(paths.chain(columns.iter().map(|column| column.name.clone())).collect::<Vec<_>>().join(" "))
    };
    prepare(&mut session, script).expect("it is right").iter().filter_map(text).collect()
}

fn jobs(script: &str) -> Vec<String> {
    jobs_in(Session::new(), script)
}

#[test]
fn one_name_in_two_databases_is_two_tables_with_two_uids() {
    let tables = [("TABLE t", "a"), ("TABLE north.t", "b"), ("TABLE farm.`default`.t", "c")];
    let script = format!(
        "CREATE DATABASE north; CREATE CATALOG farm WITH ('type' = 'generic_in_memory'); {}
         SELECT north.t.*, default_catalog.default_database.t.s AS own FROM t JOIN north.t
           ON default_database.t.n = north.t.n;
         CREATE VIEW v AS SELECT n FROM t;
         USE north; SELECT n FROM t; TABLE default_database.v; WITH t AS (SELECT 1 AS k) TABLE north.t;
         USE CATALOG farm;
         EXECUTE STATEMENT SET BEGIN
           INSERT INTO t SELECT * FROM default_catalog.north.t;
           INSERT INTO farm.`default`.t SELECT * FROM default_catalog.t;
         END",
        tables.map(|(head, file)| table(head, file)).concat()
    );
    expect![[r#"
        t-file_source=a north_t-file_source=b n s own
        north_t-file_source=b n
        t-file_source=a n
        north_t-file_source=b n s
        north_t-file_source=b t-file_source=a farm_default_t-file_sink=c"#]]
    .assert_eq(&jobs(&script).join("\n"));
}

#[test]
fn catalogs_and_databases_are_shown() {
    check(
        "CREATE CATALOG farm COMMENT 'ours' WITH ('type' = 'generic_in_memory', 'default-database' = 'barn');
         ALTER CATALOG farm SET ('password' = 'p'); CREATE DATABASE farm.field WITH ('a' = '1');
         CREATE VIEW farm.field.v AS SELECT 1 AS one; ALTER DATABASE farm.field SET ('a' = '2');
         SHOW CATALOGS LIKE 'f%'; SHOW DATABASES IN farm; SHOW VIEWS FROM farm.field;
         SHOW CREATE CATALOG farm; DESCRIBE DATABASE EXTENDED farm.field; SHOW CREATE VIEW farm.field.v;
         USE CATALOG farm; SHOW CURRENT DATABASE; DROP DATABASE field CASCADE; CREATE DATABASE field;
         SHOW TABLES IN field; USE default_catalog.default_database; DROP CATALOG farm; SHOW CATALOGS",
        expect![[r#"
            catalog name
            farm
            database name
            barn
            field
            view name
            v
            CREATE CATALOG `farm`
            COMMENT 'ours'
            WITH (
              'default-database' = 'barn',
              'password' = '******',
              'type' = 'generic_in_memory'
            )
            info name | info value
            name | field
            catalog | farm
            comment
            option:a | 2
            CREATE VIEW `farm`.`field`.`v` (`one`) AS
            SELECT 1 AS one
            current database name
            barn
            table name
            catalog name
            default_catalog
        "#]],
    );
}

#[test]
fn wrong_names_of_databases_have_their_cure() {
    check(
        "CREATE DATABASE north; CREATE DATABASE north; CREATE DATABASE farm.north; USE nort;
CREATE VIEW north.v AS SELECT 1 AS one; TABLE v; TABLE south.v; DROP DATABASE north;
DROP DATABASE default_database; DROP CATALOG default_catalog; CREATE VIEW `north.v` AS SELECT 1;
CREATE CATALOG lake WITH ('type' = 'hive'); USE CATALOG lake; USE CATALOG default_catalog;
SELECT north.v.on FROM north.v; SELECT north.v.one FROM north.v AS v;
SELECT CAST(CURRENT_DATABASE() AS INT); USE north; SELECT CAST(CURRENT_DATABASE() AS INT);",
        expect![[r#"
            line 1, column 40: the database 'north' exists already: DROP it first, or write IF NOT EXISTS
            line 1, column 63: there is no catalog 'farm'
            line 1, column 79: there is no database 'nort' (did you mean 'north'?)
            line 2, column 47: there is no table or view 'v'; the database 'north' has one of that name
            line 2, column 56: there is no database 'south' (did you mean 'north'?)
            line 2, column 79: the database 'north' still has 'v': drop that first, or write CASCADE
            line 3, column 15: the database 'default_database' is in use: USE another one first
            line 3, column 46: the catalog 'default_catalog' is in use: USE CATALOG another one first
            line 3, column 75: another table or view is spelled 'north.v' too: rename one of them
            line 4, column 16: catalog 'lake': the type 'hive' is not supported: to keep declarations, USE CATALOG cluster; read or write the table's directory with 'connector' = 'filesystem' and PARTITIONED BY
            line 5, column 16: 'v' has no column 'on' (did you mean 'one'?)
            line 5, column 40: there is no table or column 'north' here
            line 6, column 13: a constant fails for every row: cannot cast 'default_database' to INT
            line 6, column 52: a constant fails for every row: cannot cast 'north' to INT
        "#]],
    );
}

#[test]
fn a_temporary_name_hides_the_other_until_it_is_dropped() {
    let (permanent, temporary) = (table("TABLE t", "kept"), table("TEMPORARY TABLE t", "trial"));
    let queries = "CREATE VIEW v AS SELECT n FROM t; TABLE v; DROP TEMPORARY TABLE t; TABLE v;
                   DROP TEMPORARY TABLE IF EXISTS t; TABLE v";
    for tables in [format!("{permanent}{temporary}"), format!("{temporary}{permanent}")] {
        let expected = ["trial", "kept", "kept"].map(|file| format!("t-file_source={file} n"));
        assert_eq!(jobs(&(tables + queries)), expected);
    }
    check(
        "CREATE TEMPORARY VIEW counts AS SELECT 1 AS one; DROP TABLE counts;
CREATE TEMPORARY VIEW counts AS SELECT 2; CREATE TEMPORARY VIEW clicks AS SELECT * FROM clicks;",
        expect![[r#"
            line 1, column 61: a temporary 'counts' hides the other one: drop it first, with DROP TEMPORARY
            line 2, column 23: 'counts' exists already: DROP it first, or write IF NOT EXISTS
            line 2, column 65: the view 'clicks' would read itself: give it another name
        "#]],
    );
}

#[test]
fn hiding_in_spite_of_if_not_exists_is_a_warning() {
    check(
        "CREATE TEMPORARY VIEW IF NOT EXISTS counts AS SELECT 1 AS one;
CREATE TEMPORARY TABLE IF NOT EXISTS clicks (n INT); CREATE TEMPORARY TABLE IF NOT EXISTS fresh (n INT);",
        expect![[r#"
            warning: line 1, column 37: this hides the permanent 'counts'; to keep that, leave TEMPORARY out
            warning: line 2, column 38: this hides the permanent 'clicks'; to keep that, leave TEMPORARY out
        "#]],
    );
}

#[test]
fn alter_changes_the_declaration() {
    check(
        "ALTER TABLE clicks ADD (twice AS id * 2 AFTER id, k STRING FIRST, \
           CONSTRAINT c PRIMARY KEY (k) NOT ENFORCED);
         ALTER TABLE clicks RENAME id TO `user`; ALTER TABLE clicks RENAME t TO seen;
         ALTER TABLE clicks MODIFY `user` BIGINT COMMENT 'who'; ALTER TABLE clicks DROP page;
         ALTER TABLE clicks RENAME TO visits; ALTER TABLE IF EXISTS clicks DROP WATERMARK;
         SHOW CREATE TABLE visits;
         ALTER TABLE visits MODIFY WATERMARK FOR seen AS seen; ALTER TABLE visits DROP CONSTRAINT c;
         ALTER TABLE visits DROP (twice, `user`); DESCRIBE visits; SHOW TABLES",
        expect![[r#"
            CREATE TABLE `visits` (
              `k` STRING,
              `user` BIGINT COMMENT 'who',
              `twice` AS `user` * 2,
              `seen` TIMESTAMP(3),
              WATERMARK FOR `seen` AS `seen` - INTERVAL '5' SECOND,
              CONSTRAINT `c` PRIMARY KEY (`k`) NOT ENFORCED
            )
            WITH (
              'connector' = 'filesystem',
              'format' = 'json',
              'path' = 'in.json'
            )
            name | type | null | key | extras | watermark
            k | STRING | TRUE
            seen | TIMESTAMP(3) *ROWTIME* | TRUE |  |  | seen
            table name
            counts
            visits
        "#]],
    );
}

#[test]
fn alter_refuses_what_would_leave_a_table_wrong() {
    check(
        "CREATE TABLE a (n INT, t TIMESTAMP(3), m AS n + 1, WATERMARK FOR t AS t);
ALTER TABLE a DROP n; ALTER TABLE a DROP t; ALTER TABLE a ADD n INT; ALTER TABLE a MODIFY nn INT;
ALTER TABLE a ADD WATERMARK FOR t AS t; ALTER TABLE a DROP PRIMARY KEY; ALTER TABLE a RENAME n TO m;
ALTER TABLE a RENAME TO clicks; ALTER VIEW a AS SELECT 1; ALTER TABLE a ADD PARTITION (n = 1);
CREATE VIEW v AS SELECT 1 AS one; ALTER VIEW v AS SELECT one FROM v;",
        expect![[r#"
            line 2, column 13: 'a' would be wrong after this: there is no physical or metadata column 'n'
            line 2, column 35: 'a' would be wrong after this: there is no column of event time 't'
            line 2, column 63: 'a' has a column 'n' already
            line 2, column 91: 'a' has no column 'nn' (did you mean 'n'?)
            line 3, column 13: 'a' has a WATERMARK already: write MODIFY
            line 3, column 53: 'a' has no PRIMARY KEY
            line 3, column 99: 'a' has a column 'm' already
            line 4, column 25: 'clicks' exists already: DROP it first
            line 4, column 44: 'a' is not a view
            line 4, column 77: partitions and distributions cannot be altered: a connector finds its partitions itself
            line 5, column 46: the view 'v' would read itself: give it another name
        "#]],
    );
}

#[test]
fn a_star_in_a_view_keeps_its_columns() {
    let script = table("TABLE t", "a")
        + "CREATE VIEW v AS SELECT DISTINCT * FROM t; CREATE VIEW w AS TABLE v;
           ALTER TABLE t ADD more INT FIRST; TABLE w;
           ALTER VIEW v AS SELECT * FROM t; ALTER VIEW w RENAME TO x; TABLE v; TABLE x";
    assert_eq!(jobs(&script), ["n s", "more n s", "n s"].map(|columns| format!("t-file_source=a {columns}")));
}

#[test]
fn what_has_no_effect_yet_is_a_warning() {
    let unused = "CREATE TABLE far (n INT) WITH ('connector' = 'filesystem', 'path' = 'a', 'format' = 'orc');
CREATE VIEW over_far AS SELECT n FROM far;";
    check(
        &format!(
            "{unused}
SET 'execution.detached' = 'false'; SET 'execution.checkpointing.write-buffer' = '1'; RESET 'my.own';
CREATE TABLE twice (n INT) WITH ('connector' = 'print', 'connector' = 'blackhole'); SHOW CREATE TABLE twice"
        ),
        expect![[r#"
            warning: line 1, column 74: no query can use table 'far', 'format': expected one of json, csv, raw, avro, protobuf, parquet, debezium-json, canal-json, maxwell-json, debezium-avro
            warning: line 3, column 5: 'execution.detached' has no effect: there is no such key; docs/sql/tables.md lists them
            warning: line 3, column 41: 'execution.checkpointing.write-buffer' has no effect: there is no such key; docs/sql/tables.md lists them
            warning: line 4, column 34: the option 'connector' is given again, and the last value counts
            CREATE TABLE `twice` (
              `n` INT
            )
            WITH (
              'connector' = 'blackhole'
            )
        "#]],
    );
    check(
        &format!(
            "{unused} TABLE over_far;
SET 'table.exec.state.tll' = '1 h'; SET 'execution.savepoint.pth' = '/s'; SET 'state.checkpoint.dir' = '/c';"
        ),
        expect![[r#"
            line 1, column 74: table 'far', 'format': expected one of json, csv, raw, avro, protobuf, parquet, debezium-json, canal-json, maxwell-json, debezium-avro
            line 3, column 5: there is no key 'table.exec.state.tll'; docs/sql/tables.md lists them (did you mean 'table.exec.state.ttl'?)
            line 3, column 41: there is no key 'execution.savepoint.pth'; docs/sql/tables.md lists them (did you mean 'execution.savepoint.path'?)
            line 3, column 79: there is no key 'state.checkpoint.dir'; docs/sql/tables.md lists them (did you mean 'state.checkpoints.dir'?)
        "#]],
    );
}

#[test]
fn a_path_is_a_table_where_the_session_may_read_files() {
    let session = Session::new().with_files(|path, _| {
        let options = [("connector", "filesystem"), ("format", "json"), ("path", path)];
        let options: BTreeMap<_, _> = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let columns = vec![Column { name: "s".to_owned(), sql_type: SqlType::String, is_nullable: true }];
        let is_file = path.ends_with(".json");
        is_file.then(|| FileTable { columns, options, ..FileTable::default() }).ok_or(format!("no '{path}'"))
    });
    let script =
        "SELECT TRIM(BOTH 'x' FROM 'xy') AS y FROM 'a.json' a, (SELECT s FROM 'b.json') b WHERE a.s = b.s;
                  DESCRIBE 'c.json'";
    assert_eq!(jobs_in(session, script), ["file_a_json-file_source=a.json file_b_json-file_source=b.json y"]);
    check(
        "SELECT * FROM 'a.json'; DESCRIBE 'a.json'",
        expect![[r#"
        line 1, column 15: only `weir sql` finds the columns of a file: run SHOW CREATE TABLE 'path' there, and declare that table here
        line 1, column 34: only `weir sql` finds the columns of a file: run SHOW CREATE TABLE 'path' there, and declare that table here
    "#]],
    );
}
