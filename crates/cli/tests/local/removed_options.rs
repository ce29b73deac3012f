//! The values of removed options are refused, and the advice of each refusal ends in right rows.

use super::weir;

const SUMS: &str = "
name: sums
operators:
  - {uid: rows, kind: file_source, path: HERE/in, format: json, schema: [k STRING, n INT]}
  - {uid: sums, kind: group_aggregate, input: rows, key: [k], aggregates: [SUM(n) AS total]}
  - {uid: out, kind: file_sink, input: sums, path: HERE/out.csv, upsert_key: k}
";
/// The first number needs a conversion.
const ROWS: &str = "{\"k\":\"a\",\"n\":\"1\"}\n{\"k\":\"a\",\"n\":2}\n";
const TOTALS: &str = "k,total\na,3\n";

/// Runs a job over these rows. Returns the file that it writes, or standard error if it fails.
fn run(job: &str, rows: &str, keys: &[&str]) -> Result<String, String> {
    let directory = tempfile::tempdir().expect("a directory");
    let here = directory.path();
    std::fs::create_dir(here.join("in")).expect("create the input");
    std::fs::write(here.join("in/a.json"), rows).expect("write the input");
    let arguments = Vec::from_iter(keys.iter().flat_map(|key| ["-D", *key]));
    let output = weir(&job.replace("HERE", &here.display().to_string()), &arguments);
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(std::fs::read_to_string(here.join("out.csv")).expect("the job has written it"))
}

#[track_caller]
fn assert_fails(outcome: Result<String, String>, wanted: &str) {
    let errors = outcome.expect_err(wanted);
    assert!(errors.contains(wanted), "{errors}");
}

#[test]
fn budget_of_zero_replaces_the_switch_for_the_first_bad_record() {
    let stream = "
name: stream
operators:
  - {uid: rows, kind: file_source, path: HERE/in, format: json, schema: [n INT], watch: 100 ms}
  - {uid: out, kind: blackhole, input: rows}
";
    assert_fails(
        run(SUMS, ROWS, &["dead-letters.fail-on-first=true"]),
        "'dead-letters.budget.share' to '0%'",
    );
    let budget = [
        "dead-letters.budget.share=0%",
        "dead-letters.budget.min-bad-records=1",
        "dead-letters.budget.then=fail",
    ];
    assert_fails(run(stream, "{\"n\":1}\n{\"n\":\"x\"}\n", &budget), "'rows' met a bad record");
}

#[test]
fn ttl_of_the_planners_steps_replaces_the_derived_one() {
    let job = SUMS.replace("key: [k],", "key: [k], state_ttl: 1 h,");
    assert_fails(
        run(&job, ROWS, &["table.exec.state.derived-ttl=enabled"]),
        "table.exec.state.changelog-ttl",
    );
    assert_eq!(run(&job, ROWS, &["table.exec.state.changelog-ttl=1 h"]).as_deref(), Ok(TOTALS));
}

#[test]
fn job_without_the_refused_setting_converts_its_values_and_keeps_its_rows() {
    let unconverted = SUMS.replace("format: json,", "format: json, convert: none,");
    assert_fails(run(&unconverted, ROWS, &[]), "remove the setting");
    let standing_still = SUMS.replace("key: [k],", "key: [k], state_ttl: 1 h,");
    assert_fails(run(&standing_still, ROWS, &["table.exec.state.running-time=disabled"]), "remove the TTL");
    assert_eq!(run(SUMS, ROWS, &[]).as_deref(), Ok(TOTALS));
}
