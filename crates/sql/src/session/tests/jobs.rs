//! Statements about jobs, the keys of a restore, and the scripts of named jobs.

use expect_test::expect;

use super::*;

const ENDS: &str = "CREATE TABLE g (k INT, t TIMESTAMP(3), twice AS k * 2, WATERMARK FOR t AS t - \
    INTERVAL '1' SECOND) WITH ('connector' = 'datagen'); \
    CREATE TABLE o (v STRING) WITH ('connector' = 'blackhole');\n";
const INSERT: &str = "INSERT INTO o SELECT 'a' FROM g;\n";

fn declared(script: &str) -> Checked<PreparedJob> {
    let mut session = Session::new();
    session.set_cluster_catalog(Ok(ClusterCatalog::default()));
    session.prepare_declaration(script, &BTreeMap::new(), &FakeConnectors)
}

#[test]
fn job_statements_take_ids_names_and_the_directory_of_the_session() {
    check(
        "show jobs; STOP JOB 'Orders'; /** hint */ stop job 7e3a-b WITH SAVEPOINT;
         SET 'state.savepoints.dir' = '/s'; STOP JOB 'a' WITH SAVEPOINT WITH DRAIN",
        expect![[r#"
            Show
            Stop { job: "Orders", savepoint_directory: None, drain: false }
            Stop { job: "7e3a-b", savepoint_directory: Some(""), drain: false }
            Stop { job: "a", savepoint_directory: Some("/s"), drain: true }
        "#]],
    );
    check(
        "STOP JOB 'a' WITH SAVEPIONT",
        expect![[r#"
            line 1, column 14: expected [WITH SAVEPOINT] [WITH DRAIN], found 'WITH'
        "#]],
    );
}

#[test]
fn keys_of_a_restore_hold_under_both_names_until_they_are_emptied() {
    let script = format!(
        "{ENDS} SET 'execution.savepoint.path' = '/s'; {INSERT}
         SET 'execution.savepoint.ignore-unclaimed-state' = 'TRUE';
         SET 'execution.state-recovery.path' = ''; {INSERT}"
    );
    let steps = prepare(&mut Session::new(), &script).unwrap();
    let restores = steps.iter().filter_map(|step| match step {
        Step::Insert(job) => Some((job.settings.restore_path(), job.settings.ignores_unclaimed_state())),
        _ => None,
    });
    assert_eq!(Vec::from_iter(restores), [(Some("/s"), false), (None, true)]);
    let twice = prepare(&mut Session::new(), &script.replace("= ''", "= '/s'")).unwrap_err();
    assert!(twice[0].reason.contains("an earlier INSERT starts from this savepoint"));
}

#[test]
fn declaration_has_a_name_only_if_its_script_gives_one() {
    assert_eq!(declared(&format!("{ENDS}{INSERT}")).unwrap().job.name, "");
    let named =
        declared(&format!("SET 'pipeline.name' = 'a'; SET 'rest.port' = '1'; {ENDS}{INSERT}")).unwrap();
    assert_eq!(named.job.name, "a");
    assert!(named.warnings[0].reason.contains("'rest.port' has no effect"));
}

#[test]
fn declaration_that_does_more_than_one_job_is_refused_with_the_place() {
    for (statement, line, words) in [
        ("SELECT * FROM g;", 2, "INSERT INTO"),
        (INSERT.trim(), 3, "STATEMENT SET"),
        ("CREATE TABLE c WITH ('connector' = 'blackhole') AS SELECT k FROM g;", 3, "STATEMENT SET"),
        ("CREATE DATABASE cluster.shop;", 2, "cluster's catalog"),
        ("SHOW JOBS;", 2, "list or stop"),
        ("STOP JOB 'a';", 2, "list or stop"),
        ("SET 'execution.savepoint.path' = '/s';", 2, "-s PATH"),
        ("SET 'execution.savepoint.ignore-unclaimed-state' = 'true';", 2, "--discard"),
    ] {
        let problems = declared(&format!("{ENDS}{statement}\n{INSERT}")).unwrap_err();
        let found = Vec::from_iter(problems.iter().map(|of| (of.position.line, of.reason.contains(words))));
        assert_eq!(found, [(line, true)], "{problems:?}");
    }
    assert!(declared(ENDS).unwrap_err()[0].reason.contains("has no job"));
}

#[test]
fn declaration_gives_one_graph_whatever_its_comments_and_layout() {
    let script = format!(
        "{ENDS} CREATE VIEW v AS SELECT k, t FROM g WHERE RAND() < 0.5; EXECUTE STATEMENT SET BEGIN
         INSERT INTO o SELECT UUID() || uuid() FROM v;
         INSERT INTO o SELECT CAST(SUM(twice + 1) AS STRING) FROM g GROUP BY TUMBLE(t, INTERVAL '1' HOUR);
         INSERT INTO o SELECT CAST(a.k AS STRING) FROM g a JOIN v ON a.k = v.k WHERE a.k IN (1, 2); END;"
    );
    let job = declared(&script).unwrap().job;
    for blank in [" ", "\r\n\t", " /* RAND() */ ", " -- a note\n"] {
        assert_eq!(declared(&script.replace(' ', blank)).unwrap().job, job, "{blank:?}");
    }
    let text = format!("{job:?}");
    let salts = BTreeSet::from_iter(text.split("sql_uuid(").skip(1).map(|call| call.split(')').next()));
    assert_eq!(salts.len(), 2, "each call draws its own value: {text}");
}
