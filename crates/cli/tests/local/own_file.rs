//! Tests of `weir sql` on a CSV file without a table: its rows, and the advice of its refusals.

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
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
    command.args(["sql", "-e", script]).current_dir(directory.path()).env_remove("RUST_LOG");
    let output = command.stdin(Stdio::null()).output().expect("weir runs");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.success(), is_success, "{errors}");
    let shown = String::from_utf8(output.stdout).expect("text");
    let row = |line: &str| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim)).join(",");
    (shown.lines().filter(|line| line.starts_with('|')).map(row).collect(), errors)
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
