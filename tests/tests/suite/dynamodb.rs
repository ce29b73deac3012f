//! DynamoDB in SQL, and the trucks on AWS.

use std::process::Command;

use serde_json::json;
use weir_testkit::aws_emulator::sql_options;
use weir_testkit::{AwsEmulator, reserved_address};
use weir_tests::succeed;

#[test]
fn table_of_flink_gets_its_key_from_dynamodb_and_keeps_its_spellings() {
    let (server, directory) = (AwsEmulator::dynamodb(), tempfile::tempdir().expect("a directory"));
    server.create_table("items", &[("k", "N")]);
    let script = format!(
        "CREATE TABLE items (k INT, n BIGINT, m MAP<INT, TIMESTAMP(3)>, t TIMESTAMP_LTZ(3)) PARTITIONED BY (k)
         WITH ('connector' = 'dynamodb', 'table-name' = 'items', {});
         INSERT INTO items SELECT k, COUNT(*), MAP[k, TIMESTAMP '2026-03-01 06:00:00'], TO_TIMESTAMP_LTZ(0, 3)
         FROM (VALUES (1), (2), (1), (2), (2)) AS v (k) GROUP BY k HAVING COUNT(*) < 3;",
        sql_options(&server.endpoint())
    );
    let weir = |script: &str| {
        std::fs::write(directory.path().join("job.sql"), script).expect("write the script");
        let mut weir = Command::new(weir_tests::weir());
        weir.args(["sql", "-f", "job.sql"]).current_dir(directory.path());
        weir
    };
    // HAVING deletes items.
    let refused = weir(&script).output().expect("starts");
    assert!(!refused.status.success() && format!("{refused:?}").contains("sink.tombstones"), "{refused:?}");
    succeed(weir(&script.replace("WITH (", "WITH ('sink.tombstones' = 'false', ")));
    let found =
        Vec::from_iter(server.items("items").iter().map(|item| json!([item["n"], item["m"], item["t"]])));
    let expected =
        json!([{"N": "2"}, {"M": {"1": {"S": "2026-03-01T06:00"}}}, {"S": "1970-01-01T00:00:00Z"}]);
    assert_eq!(found, [expected]);
}

#[test]
#[ignore = "make test-long"]
fn trucks_on_aws_survive_reshards_and_a_killed_worker_and_one_report_too_many_is_noticed() {
    for (option, code, verdict) in
        [(None, 0, "everything is right"), (Some("--extra-report"), 1, "wrong counts of regions")]
    {
        let target = tempfile::tempdir().expect("a directory");
        let ports =
            ["KINESIS_PORT", "DYNAMODB_PORT"].map(|name| (name, reserved_address().port().to_string()));
        let mut demo = Command::new(weir_tests::root().join("scripts/demo-aws"));
        demo.args(option).envs(ports).env("WEIR", weir_tests::weir()).env("CARGO_TARGET_DIR", target.path());
        let output = demo.output().expect("starts");
        let is_told = output.stdout.trim_ascii_end().ends_with(verdict.as_bytes());
        assert!(output.status.code() == Some(code) && is_told, "{output:?}");
    }
}
