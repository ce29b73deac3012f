//! Programs that `python` starts, on a real broker.

use std::process::Command;

use weir_testkit::KafkaBroker;
use weir_testkit::kafka_broker::Record;
use weir_testkit::python::output_of;
use weir_tests::{root, weir};

use super::Project;

/// Runs a program of `python/compat/tests/kafka`, and returns what it prints.
fn run(name: &str, broker: &KafkaBroker) -> String {
    let project = Project::new();
    let mut python = Command::new(project.python());
    python.arg("-B").arg(root().join("python/compat/tests/kafka").join(name));
    output_of(python.arg(broker.address().to_string()).env("WEIR_BINARY", weir()))
}

fn create_topic(broker: &KafkaBroker, topic: &str, partitions: i32) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(broker.create_topic(topic, partitions));
}

#[test]
#[ignore = "make test-long"]
fn watermark_behind_a_source_waits_for_each_backlog_and_for_no_empty_partition() {
    let broker = KafkaBroker::start();
    create_topic(&broker, "seconds", 4);
    let seconds = Vec::from_iter((0..=3000).map(|second| second.to_string()));
    for partition in 0..3 {
        let records: Vec<Record<'_>> =
            seconds.iter().map(|second| (partition, "", Some(&**second))).collect();
        broker.produce("seconds", &records);
    }
    assert_eq!(run("backlog.py", &broker), "[3000, 3000, 3000]\n");
}

#[test]
#[ignore = "make test-long"]
fn big_numbers_keep_their_digits_from_topic_to_topic() {
    let broker = KafkaBroker::start();
    create_topic(&broker, "in", 1);
    create_topic(&broker, "out", 1);
    let payments = [
        r#"{"id":"a","amount":12.50}"#,
        r#"{"id":"b","amount":123456789012345678901234.5}"#,
        r#"{"id":"c","amount":0.00012345678901234567}"#,
        r#"{"id":"d","amount":null}"#,
    ];
    let mut records: Vec<Record<'_>> = payments.iter().map(|payment| (0, "", Some(*payment))).collect();
    records.insert(1, (0, "", Some("{broken")));
    broker.produce("in", &records);
    run("amounts.py", &broker);
    let written = broker.committed("out", 1).remove(&0).expect("the partition has records");
    assert_eq!(Vec::from_iter(written.iter().map(|(_, value)| value.as_str())), payments);
}
