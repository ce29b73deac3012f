//! Tests of `weir sql` on files, mostly without a table: its rows, and the advice of its refusals.

use std::path::Path;
use std::process::{Command, Stdio};

const PAYMENTS: &str =
    "id,amount,paid\n1,1250.50,3/14/2026 8:15\n2,99.90,11/2/2026 17:45\n3,n/a,1/25/2026 9:00\n";

/// Runs a script beside `a.csv`. Returns the rows of its results with their headers, and standard error.
fn run(file: &str, script: &str) -> (Vec<String>, String) {
    run_to(true, file, script)
}

fn run_to(is_success: bool, file: &str, script: &str) -> (Vec<String>, String) {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("a.csv"), file).expect("write the file");
    let (shown, errors) = run_in(directory.path(), is_success, script);
    (rows_of(&shown), errors)
}

/// Returns standard output and standard error.
fn run_in(directory: &Path, is_success: bool, script: &str) -> (String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
    command.args(["sql", "-e", script]).current_dir(directory).env_remove("RUST_LOG");
    let output = command.stdin(Stdio::null()).output().expect("weir runs");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.success(), is_success, "{errors}");
    (String::from_utf8(output.stdout).expect("text"), errors)
}

fn rows_of(shown: &str) -> Vec<String> {
    let row = |line: &str| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim)).join(",");
    shown.lines().filter(|line| line.starts_with('|')).map(row).collect()
}

#[test]
fn numbers_and_dates_are_typed_and_can_still_be_parsed() {
    let script = "SELECT MAX(amount) AS a, COUNT(amount) AS n, MAX(paid) AS p FROM 'a.csv';
        SELECT amount AS a, TO_TIMESTAMP(paid, 'M/d/yyyy H:mm') AS p FROM 'a.csv' WHERE amount = 'n/a'";
    let (rows, errors) = run(PAYMENTS, script);
    assert_eq!(rows, ["a,n,p", "1250.5,2,2026-11-02 17:45:00.000000", "a,p", "n/a,2026-01-25 09:00:00.000"]);
    assert!(!errors.contains("warning"), "{errors}");
}

#[test]
fn missing_number_after_a_mebibyte_is_null() {
    let filled = format!("2,{}\n", "x".repeat(10_000)).repeat(110);
    let (rows, _) = run(&format!("n,s\n{filled}n/a,NA\n"), "SELECT s FROM 'a.csv' WHERE n IS NULL");
    assert_eq!(rows, ["s", "NA"]);
}

#[test]
fn stray_cell_after_a_mebibyte_keeps_its_row_where_it_is_only_shown() {
    let filled = format!("2,{}\n", "x".repeat(10_000)).repeat(110);
    let file = format!("n,s\n1,first\nn/a,second\n{filled}pending,last\n");
    assert_eq!(run(&file, "SELECT n FROM 'a.csv' WHERE s = 'last'").0, ["n", "pending"]);
}

#[test]
fn stray_cell_after_a_mebibyte_fails_a_query_only_in_a_column_that_needs_its_type() {
    let filled = format!("2,2,{}\n", "x".repeat(10_000)).repeat(110);
    let file = format!("n,m,s\nn/a,n/a,first\n{filled}10,pending,last\n");
    let (rows, errors) = run(&file, "WITH t (s) AS (SELECT n FROM 'a.csv') SELECT MAX(s) AS top FROM t");
    assert_eq!(rows, ["top", "10"], "{errors}");
    assert!(!errors.contains("sample"), "{errors}");
    let (_, errors) = run_to(false, &file, "SELECT MAX(m) FROM 'a.csv'");
    for part in ["the column 'm' is text", "'pending' in line 113", "TRY_CAST(`m` AS DOUBLE)"] {
        assert!(errors.contains(part), "{part} is not in:\n{errors}");
    }
}

#[test]
fn field_beyond_the_sample_is_declared_or_left_out_as_its_failure_advises() {
    let directory = tempfile::tempdir().expect("a directory");
    // A sample has 256 files, and of these it lacks the last but one.
    for id in 0..=256 {
        let tip = if id == 255 { r#","tip":5"# } else { "" };
        let record = format!("{{\"id\":{id},\"shop\":7{tip}}}\n");
        std::fs::write(directory.path().join(format!("{id:03}.json")), record).expect("write the file");
    }
    let run = |is_success, script: &str| run_in(directory.path(), is_success, script);
    let all_fields = "SELECT * FROM '*.json' WHERE id = 255";
    let (shown, errors) = run(false, &format!("SHOW CREATE TABLE '*.json'; {all_fields}"));
    for part in ["this field: 'tip'", "SHOW CREATE TABLE '*.json'", "name the columns in place of *"] {
        assert!(errors.contains(part), "{part} is not in:\n{errors}");
    }

    let (table, _) = shown.split_once("'\n)").expect(&shown);
    let table = table.replace("`*.json`", "t").replace("`shop` BIGINT", "`shop` BIGINT, tip BIGINT");
    let named = "SELECT id, shop FROM '*.json' WHERE id = 255";
    let (shown, _) = run(true, &format!("{named}; {table}'); SELECT * FROM t WHERE id = 255"));
    assert_eq!(rows_of(&shown), ["id,shop", "255,7", "id,shop,tip", "255,7,5"]);
}

#[test]
fn lookup_with_retries_becomes_a_join_or_loses_its_hint() {
    let file = "1,,2026-01-01 00:00:00\n2,,2026-01-01 00:00:01\n1,Ann,2026-01-01 00:00:05\n";
    let tables = "
        CREATE TABLE events (id INT, name STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'a.csv', 'format' = 'csv');
        CREATE VIEW o AS SELECT id, ts, PROCTIME() AS seen FROM events WHERE COALESCE(name, '') = '';";
    let query = |hint: &str, version: &str, span: &str| {
        let condition = format!("o.id = n.id AND n.name <> '' {span}");
        format!("SELECT {hint} o.id, n.name FROM o JOIN events {version} AS n ON {condition};")
    };
    let (hint, lookup) =
        ("/*+ LOOKUP('table' = 'n', 'retry-predicate' = 'lookup_miss') */", "FOR SYSTEM_TIME AS OF o.seen");
    let (_, refusal) = run_to(false, file, &[tables, &query(hint, lookup, "")].concat());
    assert!(refusal.contains("a regular or an interval join") && refusal.contains("hint out"), "{refusal}");

    let interval = "AND n.ts BETWEEN o.ts AND o.ts + INTERVAL '1' MINUTE";
    let remedies = [query("", "", ""), query("", "", interval), query("", lookup, "")].concat();
    assert_eq!(run(file, &[tables, &remedies].concat()).0, ["id,name", "1,Ann"].repeat(3));
}

#[test]
fn expression_that_a_refusal_gives_reads_the_column() {
    for (values, end, largest) in [
        ("9\n10.5\npending\nn/a", ", which", "10.5"),
        ("$99.90\n\"$1,250.50\"", ", which", "1250.5"),
        ("2026-03-14\n2026-11-02\nsoon", ", which", "2026-11-02"),
        ("3/14/2026\n11/2/2026\nsoon", ", which", "2026-11-02"),
        ("3/4/2026\n11/2/2026\nn/a", " or ", "2026-11-02"),
        ("\"9,000\"\n\"10,500\"", ", and", "10500.0"),
    ] {
        let rows = Vec::from_iter(values.lines().map(|value| format!("1,{value}\n")));
        let file = format!("id,c\n{}", rows.concat());
        let (_, refusal) = run_to(false, &file, "SELECT MAX(c) FROM 'a.csv'");
        let advice = refusal.split_once("write ").and_then(|(_, rest)| rest.split_once(end));
        let (expression, _) = advice.expect(&refusal);
        let (rows, errors) = run(&file, &format!("SELECT MAX({expression}) AS m FROM 'a.csv'"));
        assert_eq!(rows, ["m", largest], "{expression}");
        assert!(!errors.contains("warning"), "{errors}");
    }
}

#[test]
fn seconds_become_a_time_once_their_unit_is_named() {
    let table = |of_type: &str| {
        let options = "'connector' = 'filesystem', 'path' = 'a.csv', 'format' = 'csv'";
        format!("CREATE TABLE t (n {of_type}) WITH ({options});")
    };
    let (_, errors) = run_to(false, "915148800\n", &(table("TIMESTAMP_LTZ(3)") + "SELECT n FROM t"));
    assert!(errors.contains("TO_TIMESTAMP_LTZ(n, 0)"), "{errors}");
    let query = "SELECT CAST(TO_TIMESTAMP_LTZ(n, 0) AS DATE) AS d FROM t";
    assert_eq!(run("915148800\n", &(table("BIGINT") + query)).0, ["d", "1999-01-01"]);
}
