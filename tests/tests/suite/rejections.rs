//! A job that rejects every record fails, also within a budget, and one that may drop some says so in its
//! last line.

use weir_tests::{command, defining, run};

const INSERT: &str = "INSERT INTO o SELECT s FROM t;";
const BAD: &str = "one\ntwo\n";
const DROP_ALL: &str = "SET 'dead-letters.budget.share' = '100%';";

/// Whether the statements succeed over a file of these lines, and what they say on standard error.
fn outcome(lines: &str, (columns, options): (&str, &str), statements: &str) -> (bool, String) {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("in.json"), lines).expect("write the input");
    let script = format!(
        "CREATE TABLE t (s STRING {columns})
         WITH ('connector' = 'filesystem', 'path' = '${{here}}/in.json', 'format' = 'json' {options});
         CREATE TABLE o (message STRING) WITH ('connector' = 'blackhole');
         CREATE TABLE letters (code STRING) WITH ('connector' = 'blackhole');
         CREATE TABLE parts (n INT, s STRING) PARTITIONED BY (s)
         WITH ('connector' = 'filesystem', 'path' = '${{here}}/parts', 'format' = 'json');
         {statements}"
    );
    let here = directory.path().display().to_string();
    let output = run(defining(command(&["sql", "-e", &script]), &[("here", &here)]));
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn job_that_rejects_everything_fails_with_the_first_reason() {
    let long = format!("{{\"s\": \"{}\"}}\n", "x".repeat(300));
    let time = ", ts TIMESTAMP(3), WATERMARK FOR ts AS ts";
    let by_time = "SELECT COUNT(*) FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' DAY)
                   GROUP BY window_start, window_end;";
    for (lines, columns, statement, place, code) in [
        (BAD, "", INSERT, "in.json:1", "bad-record-json"),
        (&long, time, by_time, "", "bad-record-time"),
        (&long, "", "INSERT INTO parts SELECT 1, s FROM t;", "", "bad-record-partition"),
    ] {
        for (setting, failure) in
            [("", "met a bad record"), ("SET 'dead-letters.budget.share' = '50%';", "all-records-rejected")]
        {
            let script = format!("{setting} {statement}");
            let (has_succeeded, said) = outcome(lines, (columns, ""), &script);
            let parts = [failure, place, code, "'dead-letters.table'"];
            assert!(!has_succeeded && parts.iter().all(|part| said.contains(part)), "{script}: {said}");
        }
    }
}

#[test]
fn job_finishes_without_input_or_where_its_user_allows_bad_records() {
    for (lines, options, setting, end) in [
        ("", "", "", " 0 bad"),
        (BAD, "", "SET 'dead-letters.table' = 'letters';", " 2 bad"),
        (BAD, "", DROP_ALL, "in.json:1)"),
        (BAD, ", 'json.ignore-parse-errors' = 'true'", "", "in.json:1)"),
    ] {
        let (has_succeeded, said) = outcome(lines, ("", options), &format!("{setting} {INSERT}"));
        assert!(has_succeeded && said.trim_end().ends_with(end), "{options}{setting}: {said}");
    }
}

#[test]
fn last_line_has_the_most_frequent_reason_of_dropped_records() {
    let lines = "one\n{\"s\": \"1\"}\n{\"s\": \"x\"}\n{\"s\": \"y\"}\n";
    for start in ["", "INSERT INTO o"] {
        let statement = format!("{DROP_ALL} {start} SELECT CAST(CAST(s AS INT) + 1 AS STRING) FROM t;");
        let (has_succeeded, said) = outcome(lines, ("", ""), &statement);
        let last = said.lines().last().unwrap_or_default();
        assert!(has_succeeded && last.contains("; 3 dropped, most often 2 bad-record-expression"), "{said}");
    }
}

#[test]
fn script_that_wants_parse_errors_to_fail_is_told_the_setting() {
    let (lines, strict) = ("{\"s\": \"1\"}\ntwo\n", ", 'json.ignore-parse-errors' = 'false'");
    let setting = "SET 'dead-letters.budget.share' = '0%'; SET 'dead-letters.budget.min-bad-records' = '1'; \
                   SET 'dead-letters.budget.then' = 'fail'";
    let (has_succeeded, said) = outcome(lines, ("", strict), INSERT);
    assert!(!has_succeeded && said.contains("met a bad record at "), "{said}");
    let (has_succeeded, said) = outcome(lines, ("", strict), &format!("{DROP_ALL} {INSERT}"));
    assert!(has_succeeded && said.contains(setting), "{said}");
    let (has_succeeded, said) = outcome(lines, ("", strict), &format!("{setting}; {INSERT}"));
    assert!(!has_succeeded && said.contains("in.json:2") && !said.contains(setting), "{said}");
}
