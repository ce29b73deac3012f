//! Tests from the outside that commands take SQL and YAML alike, and explain the usual mistakes in both.

use std::process::{Command, Stdio};

const JOB_FILE: &str = "
name: copy
operators:
  - {uid: in, kind: file_source, path: in.json, schema: [n INT]}
  - {uid: out, kind: file_sink, input: in, path: '${to}'}
";
const SCRIPT: &str = "\
CREATE TABLE i (n INT) WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
CREATE TABLE o (n INT) WITH ('connector' = 'filesystem', 'path' = '${to}', 'format' = 'json');
INSERT INTO o SELECT n FROM i;
";

/// A directory with the same job in both languages, and its input.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Project {
        let project = Project(tempfile::tempdir().expect("a directory"));
        project.write("job.yaml", JOB_FILE);
        project.write("job.sql", SCRIPT);
        project.write("in.json", "{\"n\":7}\n");
        project
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).expect("write a file");
    }

    /// Runs a command line, checks whether it succeeds, and returns all that it has printed.
    fn weir(&self, line: &str, succeeds: bool) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
        command.args(line.split(' ')).current_dir(self.0.path()).env_remove("RUST_LOG").stdin(Stdio::null());
        let output = command.output().expect("weir runs");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), succeeds, "{line}: {printed}");
        printed
    }
}

#[test]
fn commands_run_a_job_in_either_language() {
    let project = Project::new();
    let lines = ["local run job.sql", "local run -f job.yaml", "sql job.sql", "sql -f job.yaml"];
    for (index, line) in lines.into_iter().enumerate() {
        project.weir(&format!("{line} -D to=out{index}.json"), true);
        let written = std::fs::read_to_string(project.0.path().join(format!("out{index}.json")));
        assert_eq!(written.expect("the output"), "{\"n\":7}\n", "{line}");
    }
    let refusal = project.weir("sql -i job.sql job.yaml", false);
    assert!(refusal.contains("leave -i out"), "{refusal}");
}

#[test]
fn validate_plans_a_script_and_starts_nothing() {
    let project = Project::new();
    let verdict = project.weir("validate job.sql -D to=out.json", true);
    assert!(verdict.contains("valid script with 1 job."), "{verdict}");
    assert!(!project.0.path().join("out.json").exists());
    project.write("job.sql", &SCRIPT.replace("SELECT n", "SELECT m"));
    let refusal = project.weir("validate -f job.sql -D to=out.json", false);
    assert!(refusal.contains("job.sql:3:22: "), "{refusal}");
}

#[test]
fn warning_of_set_names_the_line_of_its_own_file() {
    let project = Project::new();
    project.write("init.sql", "\n\nSET 'pipeline.name' = 'a';\n");
    project.write("job.sql", "SET 'pipeline.jars' = 'a.jar';");
    let printed = project.weir("sql -i init.sql job.sql", true);
    assert!(printed.contains("warning: job.sql:1:5: 'pipeline.jars' has no effect"), "{printed}");
}

#[test]
fn dead_letters_of_a_script_are_found_in_its_table() {
    let project = Project::new();
    let letters = "
        CREATE TABLE letters (
          code STRING, operator STRING, message STRING, source STRING, `position` BIGINT, original STRING,
          event_time TIMESTAMP_LTZ(3), failed_at TIMESTAMP_LTZ(3), job STRING, job_id STRING
        ) WITH ('connector' = 'filesystem', 'path' = 'letters.jsonl', 'format' = 'json');
        SET 'dead-letters.table' = 'letters';";
    project.write("job.sql", &format!("{letters}\n{SCRIPT}"));
    project.write("in.json", "{\"n\":7}\n{\"n\":\"many\"}\n");
    project.weir("sql job.sql -D to=out.json", true);
    let listed = project.weir("dlq list job.sql -D to=out.json", true);
    assert!(listed.contains("bad-record-json"), "{listed}");
}

#[test]
fn bad_record_fails_a_job_that_ends_unless_it_has_a_budget() {
    for command in ["local run job.yaml -D to=out.json", "sql -f job.sql -D to=out.json"] {
        let project = Project::new();
        project.write("in.json", "{\"n\":7}\n{\"n\":\"many\"}\n");
        let out = || std::fs::read_to_string(project.0.path().join("out.json")).unwrap_or_default();
        let failure = project.weir(command, false);
        for part in ["bad-record-json", "in.json:2", "'dead-letters.budget.share' = '100%'"] {
            assert!(failure.contains(part), "{part} is not in:\n{failure}");
        }
        assert_eq!(out(), "");
        project.weir(&format!("{command} -D dead-letters.budget.share=100%"), true);
        assert_eq!(out(), "{\"n\":7}\n");
    }
}

#[test]
fn dlq_takes_a_dash_for_standard_input() {
    let refusal = Project::new().weir("dlq list -", false);
    assert!(refusal.contains("standard input: is empty"), "{refusal}");
}

#[test]
fn dlq_says_that_a_script_is_missing() {
    let refusal = Project::new().weir("dlq list -m 127.0.0.1:1 nope.sql", false);
    assert!(refusal.contains("read the file 'nope.sql'"), "{refusal}");
}

#[cfg(feature = "iceberg")]
#[test]
fn partition_transform_is_valid_in_the_quotes_that_the_refusal_shows() {
    let project = Project::new();
    let job = "name: lake
operators:
  - {uid: in, kind: file_source, path: in.json, format: json, schema: [n INT]}
  - {uid: out, kind: iceberg_sink, input: in, uri: 'http://127.0.0.1:1', table: t, partition_by: [bucket(16, n)]}
";
    project.write("job.yaml", job);
    let refusal = project.weir("validate job.yaml", false);
    let advice = refusal.lines().find_map(|line| line.split_once("put it in quotes, as "));
    let (_, quoted) = advice.expect(&refusal);
    project.write("job.yaml", &job.replace("bucket(16, n)", quoted));
    project.weir("validate job.yaml", true);
}

#[cfg(feature = "kafka")]
#[test]
fn wrong_schema_makes_no_valid_setting_unknown() {
    let project = Project::new();
    let source = "kafka_source, brokers: '127.0.0.1:1', topic: t, format: debezium-json, key: n, topik: t";
    let job = JOB_FILE.replace("file_source, path: in.json", source).replace("n INT", "n INTT");
    project.write("job.yaml", &job);
    let refusal = project.weir("local run job.yaml -D to=out.json", false);
    for part in ["2 problems", "schema[0]", "topik: unknown field"] {
        assert!(refusal.contains(part), "{part} is not in:\n{refusal}");
    }
}
