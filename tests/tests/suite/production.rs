//! `make demo-kafka` in a small form: the truck-tracking job between Kafka, Redis, S3 and a webhook, with a
//! worker that dies, gives exactly what the trucks sent. How soon is not judged here. And `make fraud`.

use weir_testkit::s3_server::BUCKET;
use weir_testkit::{KafkaBroker, RedisServer, S3Server};

#[test]
fn truck_tracking_as_in_production_gives_everything_once() {
    let (broker, redis) = (KafkaBroker::start(), RedisServer::start());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let s3 = runtime.expect("a runtime").block_on(S3Server::start());
    let (weir, out) = (weir_tests::weir(), tempfile::tempdir().expect("a directory"));
    let trucks = weir.with_file_name("weir-trucks");
    assert!(trucks.exists(), "{} is missing: build it with `cargo build -p weir-demos`", trucks.display());
    let mut command = std::process::Command::new(trucks);
    command
        .current_dir(weir_tests::root())
        .envs(s3.environment())
        .args(["--kafka", &broker.address().to_string(), "--redis", &redis.url()])
        .args(["--s3", &format!("http://{}", s3.address()), "--bucket", BUCKET])
        .args(["--rate", "1000", "--seconds", "10", "--untimed"])
        .arg("--weir")
        .arg(weir)
        .arg("--out")
        .arg(out.path());
    let output = weir_tests::run(command);
    let said =
        [output.stderr, output.stdout].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "{said}");
    assert!(said.contains("Everything is as it must be"), "{said}");
}

#[test]
fn fraud_is_found_as_the_bank_knows_it_while_a_rule_changes() {
    let out = tempfile::tempdir().expect("a directory");
    let fraud = weir_tests::weir().with_file_name("weir-fraud");
    assert!(fraud.exists(), "{} is missing: build it with `cargo build -p weir-demos`", fraud.display());
    let mut command = std::process::Command::new(fraud);
    command.current_dir(weir_tests::root()).arg("--out").arg(out.path());
    command.args(["run", "--cards", "400", "--rate", "8000", "-Dexecution.checkpointing.interval=300ms"]);
    command.args(["--troubles", "all"]);
    let said = weir_tests::succeed(command);
    for part in
        ["impossible_travel, version 3, says block", "events  behind km", "Everything is as it must be"]
    {
        assert!(said.contains(part), "{said}");
    }
}
