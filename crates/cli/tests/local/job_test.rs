//! `weir test` from the outside: what it prints, its exit code, and the files that it writes.

use std::path::Path;
use std::process::{Command, Stdio};

use expect_test::expect;

const JOB_FILE: &str = "
name: revenue
config: {execution.checkpointing.interval: 1 s, execution.checkpointing.dir: checkpoints}
dead_letters: {kind: file_sink, path: letters.jsonl}
operators:
  - {uid: orders, kind: file_source, path: none.json, schema: [customer STRING, amount INT, at TIMESTAMP]}
  - {uid: timed, kind: watermark, input: orders, column: at, max_out_of_orderness: 10 s, parallelism: 4}
  - uid: sums
    kind: window
    input: timed
    key: [customer]
    window: {type: tumble, size: 1 min}
    aggregates: ['sum(amount) AS total']
  - {uid: out, kind: file_sink, input: sums, path: out.csv}
";
const ORDERS: &str = "job: job.yaml
tests:
  - name: sums
    steps:
      - give:
          orders:
            - {customer: ada, amount: 10, at: 2025-01-01 09:00:20}
            - {customer: bob, amount: 7, at: 2025-01-01 09:00:30}
            - {customer: cy, amount: 25, at: 2025-01-01 09:01:10}
            - {customer: ada, amount: 5, at: 2025-01-01 09:00:50}
";
const SCRIPT: &str = "
CREATE TABLE payments (
  card STRING, amount DECIMAL(30, 2), note STRING,
  sent TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', part INT METADATA FROM 'partition' VIRTUAL,
  place BIGINT METADATA FROM 'offset' VIRTUAL, now AS PROCTIME()
) WITH ('connector' = 'kafka', 'topic' = 'p', 'properties.bootstrap.servers' = '127.0.0.1:1',
  'properties.group.id' = 'g', 'format' = 'json');
CREATE TABLE cards (card STRING, owner STRING) WITH ('connector' = 'jdbc', 'table-name' = 'cards',
  'url' = 'jdbc:postgresql://127.0.0.1:1/bank', 'username' = 'u', 'password' = '${env:WEIR_UNSET}');
CREATE TABLE results WITH ('connector' = 'print') AS
";

struct Project(tempfile::TempDir);

impl Project {
    fn with(job: (&str, &str), tests: &str) -> Project {
        let project = Project(tempfile::tempdir().expect("a directory"));
        project.write(job.0, job.1);
        project.write("a.test.yaml", tests);
        project
    }

    fn of_orders(further_steps: &str) -> Project {
        Project::with(("job.yaml", JOB_FILE), &format!("{ORDERS}{further_steps}"))
    }

    /// A script with one test, whose steps are a list on one line each.
    fn of_script(script: &str, steps: &[&str]) -> Project {
        let steps: String = steps.iter().map(|step| format!("      - {step}\n")).collect();
        let tests =
            format!("job: job.sql\nclock: 2025-01-01 09:00:00\ntests:\n  - name: t\n    steps:\n{steps}");
        Project::with(("job.sql", script), &tests)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).expect("write a file");
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).expect("read a file")
    }

    fn test(&self, arguments: &[&str], status: i32) -> String {
        weir_test(self.0.path(), arguments, status)
    }
}

/// Checks the exit code, and returns the standard output.
fn weir_test(directory: &Path, arguments: &[&str], status: i32) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
    command.arg("test").args(arguments).current_dir(directory).env_remove("RUST_LOG").stdin(Stdio::null());
    let output = command.output().expect("weir runs");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(status), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[test]
fn tests_of_the_examples_pass() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    let printed = weir_test(&examples, &[], 0);
    for file in ["fraud/fraud", "fraud/http", "truck-tracking/production", "truck-tracking/trips"] {
        assert!(printed.contains(&format!("{file}.test.yaml\n  ok ")), "{printed}");
    }
}

#[test]
fn steps_see_what_has_fired_and_no_file_of_the_job_is_touched() {
    let project = Project::of_orders(
        "      - expect:
          out: [{customer: ada, total: 10}, {customer: bob, total: 7}]
          sums.late: [{amount: 5}]
      - give: {orders: [{customer: eve}, {customer: dee, amount: 1, at: 2025-01-01 09:02:05}]}
      - watermark: {orders: 2025-01-01 09:02:00}
      - expect:
          out: [{customer: cy}, {customer: bob}, {customer: ada}]
          dead_letters: [{code: bad-record-time, operator: timed}]
",
    );
    expect![[r"
        a.test.yaml
          ok      sums
                  Still open: 1 row for out.
        1 passed, 0 failed
    "]]
    .assert_eq(&project.test(&[], 0));
    assert_eq!(project.0.path().read_dir().expect("a directory").count(), 2);
}

#[test]
fn difference_is_printed_and_reported_as_junit() {
    let project = Project::of_orders(
        "      - end
      - expect:
          out:
            - {customer: ada, window_start: 2025-01-01 09:00:00, total: 15}
            - {customer: bob, window_start: 2025-01-01 09:00:00, total: 7}
            - {customer: <&>, window_start: 2025-01-01 09:05:00, total: 1}
",
    );
    expect![[r#"
        a.test.yaml
          FAILED  sums
                  step 3: out has 3 rows, 1 as expected of 3
                              customer  window_start          total
                    expected  ada       2025-01-01T09:00:00Z  15
                    found     ada       2025-01-01T09:00:00Z  10
                                                              ^^
                    missing   "<&>"     2025-01-01T09:05:00Z  1
                    extra     cy        2025-01-01T09:01:00Z  25
                  'sums' found 1 row late.
        0 passed, 1 failed
    "#]]
    .assert_eq(&project.test(&["--junit", "reports/junit.xml"], 1));
    let xml = project.read("reports/junit.xml");
    for part in
        ["tests=\"1\" failures=\"1\" errors=\"0\"", "<failure message=\"step 3: out has", "&lt;&amp;&gt;"]
    {
        assert!(xml.contains(part), "{xml}");
    }
}

#[test]
fn recording_rewrites_only_the_steps_that_do_not_hold() {
    let held = "      - expect: {out: [{total: 7}, {total: 10}]} # holds\n      - end\n";
    let project = Project::of_orders(&format!(
        "{held}      - expect: # at the end
          # Only these columns.
          out: [{{customer: nobody, total: 0}}]
          sums.late: expected/late.jsonl

      # The last word.
"
    ));
    let printed = project.test(&["--record"], 0);
    assert!(printed.starts_with("Recorded expected/late.jsonl\nRecorded a.test.yaml\n"), "{printed}");
    let recorded = "      - expect: # at the end
          # Only these columns.
          out:
            - {customer: ada, total: 10}
            - {customer: bob, total: 7}
            - {customer: cy, total: 25}
          sums.late: expected/late.jsonl

      # The last word.
";
    assert_eq!(project.read("a.test.yaml"), format!("{ORDERS}{held}{recorded}"));
    let late = "{\"customer\": \"ada\", \"amount\": 5, \"at\": \"2025-01-01T09:00:50Z\"}\n";
    assert_eq!(project.read("expected/late.jsonl"), late);
    assert!(!project.test(&["--record"], 0).contains("Recorded"));
}

#[test]
fn recorded_values_of_all_types_are_read_back() {
    let script = format!(
        "{SCRIPT} SELECT note, amount, amount / 7 AS share, CAST(amount AS DOUBLE) / 7e20 AS ratio, sent,
         CAST(sent AS DATE) AS d, CAST(sent AS TIME) AS t, MAP['k', ENCODE(note, 'UTF-8')] AS m,
         ARRAY[amount] AS a, ROW(card, part) AS r, amount > 0 AS b, UUID() AS random FROM payments"
    );
    let notes = ["null", "true", "1.10", "007", "a: b, #c", "", " x", "\\u0085\\u007f\\n\\u2028é", "~", "-"];
    let rows = notes.map(|note| format!("{{note: \"{note}\", amount: 0.1, sent: 1735722000123}}")).join(", ");
    let give = format!("give: {{payments: [{rows}, {{amount: '12345678901234567890.12'}}, {{}}]}}");
    let project = Project::of_script(&script, &[&give, "expect:"]);
    assert!(project.test(&[], 1).contains("results has 12 rows, and none are written down"));
    project.test(&["--record"], 0);
    let recorded = project.read("a.test.yaml");
    assert!(recorded.contains("amount: \"12345678901234567890.12\""), "{recorded}");
    assert!(!recorded.contains("random"), "{recorded}");
}

#[test]
fn script_gets_metadata_and_lookup_tables_and_its_updates_are_a_table() {
    let script = format!(
        "{SCRIPT} SELECT owner, SUM(amount) AS total, MAX(sent) AS latest, MAX(part) AS part FROM payments
         JOIN cards FOR SYSTEM_TIME AS OF payments.now ON payments.card = cards.card GROUP BY owner"
    );
    let project = Project::of_script(
        &script,
        &[
            "give: {cards: [{card: a, owner: ada}, {card: b, owner: ada}]}",
            "give: {payments: [{card: a, amount: 1.5, sent: 2025-01-01 08:00:00, part: 3, place: 9}]}",
            "expect: {results: [{owner: ada, total: 1.5}]}",
            "give: {payments: [{card: b, amount: 2, note: unread}, {card: unknown, amount: 4}]}",
            "expect: {results: [{owner: ada, total: 3.5, latest: 2025-01-01 08:00:00, part: 3}]}",
            "give: {cards: [{card: a, owner: bob}]}",
            "give: {payments: [{card: a, amount: 8}, {card: b, amount: 16}]}",
            "expect: {results: [{owner: ada, total: 3.5}, {owner: bob, total: 8}]}",
        ],
    );
    project.test(&[], 0);
}

#[test]
fn windows_of_processing_time_follow_the_clock_of_the_test() {
    let script = format!(
        "{SCRIPT} SELECT window_start, COUNT(*) AS n
         FROM TUMBLE(TABLE payments, DESCRIPTOR(now), INTERVAL '1' MINUTE) GROUP BY window_start, window_end"
    );
    let give = "give: {payments: [{card: a}]}";
    let fired = "expect: {results: [{window_start: 2025-01-01 09:00:00, n: 2}]}";
    let steps = [give, "wait: 59 s", give, "expect: {results: []}", "wait: 1 s", fired];
    Project::of_script(&script, &steps).test(&[], 0);
}

#[test]
fn changes_retract_rows_and_constant_rows_need_no_step() {
    let script = "
        CREATE TABLE stock (item STRING, n INT) WITH ('connector' = 'kafka', 'topic' = 's',
          'properties.bootstrap.servers' = '127.0.0.1:1', 'properties.group.id' = 'g',
          'format' = 'debezium-json');
        CREATE TABLE results WITH ('connector' = 'print') AS
        SELECT n * price AS worth FROM stock
        JOIN (VALUES ('a', 2), ('b', 3)) AS prices (item, price) USING (item)";
    let project = Project::of_script(
        script,
        &[
            "give: {stock: [{item: a, n: 3}, {item: b, n: 2}]}",
            "expect: {results: [{worth: 6}, {worth: 6}]}",
            "give: {stock: [{$change: -U, item: a, n: 3}, {$change: +U, item: a, n: 4}]}",
            "give: {stock: [{$change: -D, item: b, n: 2}]}",
            "expect: {results: [{worth: 8}]}",
        ],
    );
    project.test(&[], 0);
}

#[test]
fn files_may_come_from_other_systems() {
    let project = Project::of_orders("");
    let tests = "\u{feff}job: job.yaml\ntests:\n- name: t\n  steps:\n  - give: {orders: rows}\n  - expect:\n";
    project.write("a.test.yaml", &format!("{tests}      orders:\n").replace('\n', "\r\n"));
    project.write("rows", "\u{feff}{\"amount\": 1}\r\n\r\n{\"amount\": 2}\r{\"amount\": 3}");
    project.test(&["--record"], 0);
    let recorded = project.read("a.test.yaml");
    assert_eq!(recorded.matches("at: null}\r\n").count(), 3, "{recorded}");
}

const NO_BAD_RECORD: [&str; 3] = [
    "-Ddead-letters.budget.share=0%",
    "-Ddead-letters.budget.min-bad-records=1",
    "-Ddead-letters.budget.then=fail",
];

#[test]
fn job_that_fails_is_a_failed_test() {
    let project = Project::of_orders("      - give: {orders: [{}]}\n      - expect: {out: []}\n");
    let printed = project.test(&NO_BAD_RECORD, 1);
    assert!(printed.contains("step 2: the job fails in 'timed': "), "{printed}");
}

#[test]
fn job_that_fails_on_its_open_windows_fails_a_test_without_an_end() {
    let project = Project::of_orders("      - expect: {out: [{total: 10}, {total: 7}]}\n");
    let shares = "{uid: shares, kind: project, input: sums, columns: [total, 1 / (total - 25) AS share]}";
    project.write("job.yaml", &format!("{}  - {shares}\n", JOB_FILE.replace("input: sums", "input: shares")));
    let printed = project.test(&NO_BAD_RECORD, 1);
    assert!(printed.contains("at the end of the input: the job fails in 'shares': "), "{printed}");
}

#[test]
fn warnings_of_the_script_are_shown() {
    let script = "CREATE TABLE given (n INT) WITH ('connector' = 'datagen');
                  CREATE TABLE kept (n INT) WITH ('connector' = 'blackhole');
                  INSERT INTO kept SELECT /*+ OVER_ON_ARRIVAL */ n FROM given;";
    let project = Project::of_script(script, &["give: {given: [{n: 1}]}", "expect: {kept: [{n: 1}]}"]);
    let mut command = Command::new(env!("CARGO_BIN_EXE_weir"));
    let output = command.arg("test").current_dir(project.0.path()).output().expect("weir runs");
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warnings.contains("OVER_ON_ARRIVAL has no effect"), "{output:?}");
}

#[test]
fn job_that_loses_the_cents_does_not_pass() {
    let job = "CREATE TABLE paid (amount DECIMAL(9, 2)) WITH ('connector' = 'datagen');
               CREATE TABLE booked (amount DECIMAL(9, 0)) WITH ('connector' = 'blackhole');
               INSERT INTO booked SELECT amount FROM paid;";
    for (amount, status) in [("12.34", 2), ("'12.34'", 2), ("12.00", 0), ("'12.00'", 0)] {
        let directory = tempfile::tempdir().expect("a directory");
        let steps = "[give: {paid: [{amount: 12.34}]}, expect: {booked: [{amount: AMOUNT}]}]";
        let test =
            format!("job: job.sql\ntests: [{{name: cents, steps: {steps}}}]").replace("AMOUNT", amount);
        std::fs::write(directory.path().join("job.sql"), job).expect("write the job");
        std::fs::write(directory.path().join("job.test.yaml"), test).expect("write the test");
        let printed = weir_test(directory.path(), &[], status);
        assert_eq!(
            printed.contains("has 0 digits after the point, and 12.34 more"),
            status == 2,
            "{printed}"
        );
    }
}

#[test]
fn mistakes_in_a_test_name_their_place() {
    for (step, message) in [
        ("give: {order: []}", "step 2: the job reads no source or table 'order'; did you mean 'orders'?"),
        ("give: {orders: [{amout: 1}]}", "step 2, give orders: row 1: there is no column 'amout'; did you"),
        ("give: {orders: [{}, {amount: 1.5}]}", "row 2: column 'amount' (INT): expected a whole number"),
        ("give: {orders: [{customer: 1.10}]}", "column 'customer' is a STRING: put its value in quotes"),
        ("give: {orders: [{$change: -D}]}", "only the rows that a source of changes gets have $change"),
        ("give: {orders: job.yaml}", "job.yaml:2:2: a file of rows needs one JSON object on each line"),
        ("give: {orders: [], more: []}", "step 2: give names one source or table"),
        ("expect: {output: []}", "step 2: the job has no sink or step 'output'"),
        ("expect: {out: [{totl: 1}]}", "step 2: expect out: row 1: there is no column 'totl'"),
        ("watermark: 09:00", "step 2: expected a time like"),
        ("end: order", "step 2: the job has no source 'order'"),
        ("end\n      - give: {orders: []}", "step 3: 'orders' has ended in step 2"),
        ("wiat: 1 s", "'wiat' is no kind of step; did you mean 'wait'?"),
    ] {
        let printed =
            Project::of_orders(&format!("      - {step}\n      - expect: {{out: []}}\n")).test(&[], 2);
        assert!(printed.contains(message), "{step}: {printed}");
    }
    assert!(Project::of_orders("").test(&[], 2).contains("it has no expect step"));
    Project::of_orders("      - expect: {out: []}\n").test(&["--only", "no such name"], 2);
}

#[test]
fn row_with_a_wrong_clock_does_not_stall_frames_on_arrival() {
    for (options, first_time, last_count) in [
        ("", "12:00:00", 1),
        // It is within the declared disorder, so its clock may be right.
        ("", "09:08:00", 3),
        ("('date-back-after' = '1 min')", "09:08:00", 1),
    ] {
        let script = format!(
            "CREATE TABLE paid (card STRING, t TIMESTAMP(3), WATERMARK FOR t AS t - INTERVAL '10' MINUTE)
              WITH ('connector' = 'filesystem', 'path' = 'none.json', 'format' = 'json');
            CREATE TABLE counts WITH ('connector' = 'print') AS
            SELECT /*+ OVER_ON_ARRIVAL{options} */
              COUNT(*) OVER (PARTITION BY card ORDER BY t RANGE INTERVAL '5' MINUTE PRECEDING) AS n
            FROM paid;"
        );
        let rows =
            [first_time, "09:00:00", "09:06:00"].map(|time| format!("{{card: a, t: 2025-01-01 {time}}}"));
        let give = format!("give: {{paid: [{}]}}", rows.join(", "));
        let expect = format!("expect: {{counts: [{{n: 1}}, {{n: 2}}, {{n: {last_count}}}]}}");
        Project::of_script(&script, &[&give, &expect]).test(&[], 0);
    }
}
