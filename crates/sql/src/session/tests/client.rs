//! What scripts for Flink's client have around their queries.

use weir_graph::JobOptions;

use super::*;

fn run(script: &str) -> Result<Vec<Step>, String> {
    prepare(&mut Session::new(), &format!("{TABLES}{script}")).map_err(|all| all[0].reason.clone())
}

fn job(script: &str) -> SubmittedJob {
    match run(script).expect(script).pop() {
        Some(Step::Insert(prepared) | Step::Select(prepared, _)) => prepared.job,
        other => panic!("{other:?}"),
    }
}

#[test]
fn lists_are_shown_until_the_script_quits() {
    check(
        "SHOW JARS; SHOW FULL MODULES; // that's all;\n SHOW PROCEDURES IN a LIKE 'b'; exit; SELEKT",
        expect![[r#"
            jars
            module name | used
            core | true
            procedure name
        "#]],
    );
    run("CREATE DATABASE modules; USE modules; CREATE VIEW job AS SELECT 1; DESC job; QUIT").unwrap();
}

#[test]
fn statements_without_an_effect_warn() {
    for (statement, expected) in [
        ("LOAD MODULE hive WITH ('hive-version' = '3')", "modules have no effect"),
        ("USE MODULES core, hive", "modules have no effect"),
        ("UNLOAD MODULE hive", "modules have no effect"),
        ("ANALYZE TABLE clicks PARTITION (a = 1, b) COMPUTE STATISTICS FOR COLUMNS id, t", "statistics"),
        ("CLEAR", "only in the shell"),
        ("CREATE FUNCTION f AS 'F'; DROP FUNCTION f; CREATE FUNCTION f AS 'F' USING JAR 'a'", "PYTHON"),
    ] {
        let warnings = run(statement).expect(statement).pop().unwrap().warnings();
        assert!(warnings[0].reason.contains(expected), "{statement}: {warnings:?}");
        assert_eq!(job(&format!("{statement}; TABLE clicks")), job("TABLE clicks"));
    }
}

#[test]
fn refusals_name_the_nearest_way() {
    let table = |options: &str| format!("CREATE TABLE t (n INT) WITH ('connector' = {options}); TABLE t");
    let files = |option: &str| table(&format!("'filesystem', 'path' = 'a', 'format' = 'csv', {option}"));
    let java = |query: &str| (format!("CREATE FUNCTION f AS 'F'; {query}"), "LANGUAGE PYTHON");
    let cases = [
        ("USE MODULES hive, core".to_owned(), "keep 'core'"),
        ("EXECUTE PLAN 'a.json'".to_owned(), "run the INSERT"),
        ("CREATE CATALOG c WITH ('type' = 'paimon')".to_owned(), "'delta'"),
        (table("'hudi'"), "'delta'"),
        (table("'fluss'"), "for a log table"),
        (table("'starrocks'"), "Routine Load"),
        (files("'csv.ignore-first-line' = 'true'"), "'weir.header'"),
        (files("'source.path.regex-pattern' = '.*'"), "'file.path'"),
        java("SELECT f(id) FROM clicks"),
        java("SELECT page, f(id) FROM clicks GROUP BY page"),
        java("SELECT f(id) OVER (ORDER BY t) FROM clicks"),
        java("SELECT * FROM clicks, LATERAL TABLE(f(id))"),
        java("CREATE TABLE t (n INT, m AS f(n)) WITH ('connector' = 'datagen')"),
    ];
    let found = cases.map(|(script, way)| (run(&script).err().unwrap_or_default(), way, script));
    let wrong = Vec::from_iter(found.iter().filter(|(reason, way, _)| !reason.contains(way)));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn values_of_keys_have_the_spellings_of_flink() {
    let options = |value: &str| {
        let config = job(&format!("SET 'restart-strategy' = '{value}'; TABLE clicks")).config;
        format!("{:?}", JobOptions::read(&config, &mut Vec::new()))
    };
    for (alias, name) in [("disable", "none"), ("OFF", "none"), ("fixeddelay", "fixed-delay")] {
        assert_eq!(options(alias), options(name));
    }
    let script = "SET 'parallelism.default' = '3'; SET 'table.exec.resource.default-parallelism' = '-1';
        SET 'table.local-time-zone' = 'Asia/Tokyo'; SET 'table.local-time-zone' = 'default';
        SET a = file:///a; SET b = ${dir}";
    let mut session = Session::new();
    session.prepare(script, &[("dir".into(), "s3://b".into())].into(), &FakeConnectors).unwrap();
    let expected = [("a", "file:///a"), ("b", "s3://b"), ("parallelism.default", "3")];
    assert_eq!(Vec::from_iter(session.settings().all()), expected);
}

#[test]
fn lookup_needs_no_processing_time_on_its_left() {
    for left in ["clicks", "(SELECT page, COUNT(*) AS id FROM clicks GROUP BY page)"] {
        for time in ["asked", "p.asked", "PROCTIME()"] {
            let job = job(&format!(
                "CREATE TABLE pages (asked AS PROCTIME()) LIKE counts;
                 SELECT * FROM {left} c LEFT JOIN pages FOR SYSTEM_TIME AS OF {time} AS p ON c.page = p.page"
            ));
            assert!(job.operators.iter().any(|operator| operator.kind == "lookup"), "{time}");
        }
    }
}

#[test]
fn older_options_of_the_registry_take_effect() {
    let text = job_text(&job("
        CREATE TABLE t (n INT) WITH ('connector' = 'kafka', 'topic' = 't', 'format' = 'avro-confluent',
          'properties.bootstrap.servers' = 'b:1', 'avro-confluent.schema-registry.url' = 'http://r',
          'avro-confluent.schema-registry.subject' = 'own', 'avro-confluent.ssl.ca.location' = 'ca.pem');
        INSERT INTO t VALUES (1)"));
    assert!(text.contains("subject: own") && text.contains("ca: ca.pem"), "{text}");
}

const JDBC: &str =
    "'connector' = 'jdbc', 'url' = 'jdbc:postgresql://db/x', 'table-name' = 't', 'username' = 'u'";

#[test]
fn insert_of_some_columns_gives_a_database_only_those() {
    let table = format!(
        "CREATE TABLE people (id INT, email STRING NOT NULL, score INT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ({JDBC});"
    );
    let scores = "INSERT INTO people (score, id) VALUES (5, 1);";
    let planned = format!("{:?}", job(&format!("{table} {scores}")).operators);
    assert!(planned.contains("score") && !planned.contains("email"), "{planned}");

    let emails = "INSERT INTO people (id, email) VALUES (1, 'a');";
    let set = job(&format!("{table} EXECUTE STATEMENT SET BEGIN {scores} {scores} {emails} END"));
    assert_eq!(set.operators.iter().filter(|operator| operator.kind == "jdbc_sink").count(), 2);

    let refusal = run(&format!("{table} INSERT INTO people (score) VALUES (5)")).err();
    assert_eq!(refusal.as_deref(), Some("the column 'id' is NOT NULL, so it cannot be left out"));
}

#[test]
fn like_takes_the_check_of_booleans_along_without_the_options() {
    for (strict, is_taken) in [("true", true), ("false", false)] {
        let script = format!(
            "CREATE TABLE found (flag BOOLEAN) WITH ({JDBC}, 'strict-types' = '{strict}');
             CREATE TABLE t WITH ('connector' = 'mysql-cdc') LIKE found (EXCLUDING OPTIONS);
             SHOW CREATE TABLE t"
        );
        let Some(Step::Text(shown)) = run(&script).unwrap().pop() else { panic!("it shows a text") };
        assert_eq!(shown.contains("'strict-booleans-by-default' = 'true'"), is_taken, "{shown}");
    }
}

#[test]
fn hint_cannot_switch_off_the_check_of_guessed_types() {
    for (strict, is_refused) in [("true", true), ("false", false)] {
        let script = format!(
            "CREATE TABLE found (flag BOOLEAN) WITH ({JDBC}, 'strict-types' = '{strict}');
             SELECT flag FROM found /*+ OPTIONS('strict-types' = 'false') */"
        );
        let reason = run(&script).err().unwrap_or_default();
        assert_eq!(reason.contains("Weir sets this by itself"), is_refused, "{reason}");
    }
}

#[test]
fn option_can_repeat_an_internal_setting_but_not_change_it() {
    let script = |value: &str| {
        format!(
            "CREATE TABLE copied (id INT PRIMARY KEY NOT ENFORCED)
             WITH ('connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'a:1',
                   'key.format' = 'json', 'value.format' = 'json', 'weir.sink.fold_updates' = '{value}');
             INSERT INTO copied VALUES (1)"
        )
    };
    assert_eq!(run(&script("true")).err(), None);
    let reason = run(&script("false")).err().unwrap_or_default();
    assert!(reason.contains("Weir sets this by itself"), "{reason}");
}

#[test]
fn names_of_shards_complete_a_key_only_for_a_copy() {
    for (sink_key, query, is_completed) in [
        ("shard, id", "SELECT shard, id FROM users WHERE id > 0", true),
        ("id", "SELECT shard, id FROM users", false),
        ("shard, id", "SELECT a.shard, b.id FROM users a JOIN users b ON a.id = b.id", false),
        ("shard, id", "SELECT shard, MAX(id) FROM users GROUP BY shard", false),
    ] {
        let job = job(&format!(
            "CREATE TABLE users (shard STRING METADATA FROM 'table_name', id INT PRIMARY KEY NOT ENFORCED)
             WITH ('connector' = 'mysql-cdc', 'hostname' = 'db', 'username' = 'weir',
                   'database-name' = 'shop', 'table-name' = 'users_[0-9]+');
             CREATE TABLE copied (shard STRING, id INT, PRIMARY KEY ({sink_key}) NOT ENFORCED)
             WITH ('connector' = 'upsert-kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'a:1',
                   'key.format' = 'json', 'value.format' = 'json');
             INSERT INTO copied {query}"
        ));
        let has_setting = job.operators.iter().any(|operator| operator.settings.contains_key("key_by_table"));
        assert_eq!(has_setting, is_completed, "{sink_key}: {query}");
    }
}
