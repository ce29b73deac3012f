//! Named jobs whose input cannot be read again, from MQTT or a push table: their ways back, and promotions.

#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::path::Path;

use tempfile::TempDir;
use weir_testkit::MqttBroker;
use weir_tests::{eventually, files_below};

use crate::standby::Site;
use crate::web::ui;

const JOB: &str = "
name: orders
config: {execution.checkpointing.interval: 200 ms}
operators:
  - {uid: in, schema: [n INT], SOURCE}
  - {uid: out, kind: file_sink, input: in, path: HERE/out, format: csv, header: false}
";

/// Writes `job.yaml`, whose source has these settings.
fn declare(here: &Path, source: &str) {
    let job = JOB.replace("SOURCE", source).replace("HERE", here.to_str().unwrap());
    fs::write(here.join("job.yaml"), job).unwrap();
}

fn subscriber(broker: &MqttBroker, topic: &str) -> String {
    format!("kind: mqtt_source, url: '{}', topic: {topic}", broker.url())
}

fn publish(broker: &MqttBroker, numbers: Range<u32>) {
    broker.publish(&Vec::from_iter(numbers.map(|number| ("trucks", format!("{{\"n\":{number}}}")))));
}

/// Returns whether the row was acknowledged.
fn push(site: &Site, number: u32, deadline_ms: u32) -> bool {
    let body = format!("{{\"n\":{number}}}");
    let request = format!(
        "POST /api/named-jobs/orders/tables/in?deadline_ms={deadline_ms} HTTP/1.1\r\nHost: localhost\r\n\
         Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(ui(&site.cluster.coordinators[0]).replace("http://", "")).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.starts_with("HTTP/1.1 200")
}

/// The published numbers, in ascending order.
fn published(here: &Path) -> Vec<u32> {
    let mut files = files_below(&here.join("out"));
    files.retain(|path| !path.strip_prefix(here).unwrap().to_str().unwrap().contains("/."));
    let text = String::from_iter(files.iter().map(|path| fs::read_to_string(path).unwrap()));
    let mut numbers = Vec::from_iter(text.lines().map(|line| line.parse().unwrap()));
    numbers.sort_unstable();
    numbers
}

fn await_all_below(here: &Path, end: u32) {
    eventually("all rows are published", || {
        let mut numbers = published(here);
        numbers.dedup();
        numbers.into_iter().eq(0..end)
    });
}

#[test]
fn changed_topic_is_rolled_back_and_no_rewind_is_offered() {
    let broker = MqttBroker::start();
    let here = broker.directory();
    let site = Site::new("east", here);
    declare(here, &subscriber(&broker, "trucks"));
    site.says("apply -f job.yaml --probation 0s", "Revision 1 runs");
    declare(here, &subscriber(&broker, "truks"));
    let applied = site.says("apply -f job.yaml --probation 0s", "Revision 2 runs");
    assert!(!applied.contains("One-way"), "{applied}");
    site.until("history orders", "'orders': running");
    let history = site.says("history orders", "stable");
    assert!(!history.contains("rewind") && !history.contains("rewound"), "{history}");
    site.refuses("rollback orders --rewind", "roll back without --rewind");
    site.says("rollback orders", "Revision 3 runs");
    // Its first checkpoint does not wait for the broker.
    eventually("the job has subscribed", || {
        publish(&broker, 0..1);
        published(here).contains(&0)
    });
    publish(&broker, 1..10);
    await_all_below(here, 10);
}

#[test]
#[ignore = "make test-long"]
fn session_moves_between_sites_without_losing_a_message() {
    let broker = MqttBroker::start();
    let here = broker.directory();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here));
    declare(here, &subscriber(&broker, "trucks"));
    east.says("apply -f job.yaml", "Revision 1 runs");
    publish(&broker, 0..100);
    await_all_below(here, 100);
    east.suspend_and_copy();
    publish(&broker, 100..200);
    west.says("standby promote --yes", "takes the session over");
    west.says("resume orders", "Revision 1 runs");
    await_all_below(here, 200);
    assert_eq!(published(here).len(), 200, "a planned switch repeats nothing");

    west.says("standby status --wait 30s", "orders");
    east.until("history orders", "site 'west' was promoted");
    east.refuses("standby promote --yes --allow-duplicates", "--allow-unfenced accepts");
    std::thread::scope(|scope| {
        scope.spawn(|| (2..8).for_each(|part| publish(&broker, part * 100..(part + 1) * 100)));
        east.says("standby promote --yes --allow-duplicates --allow-unfenced", "from site 'west'");
    });
    west.until("history orders", "'orders': suspended");
    publish(&broker, 800..900);
    await_all_below(here, 900);
}

#[test]
fn another_broker_needs_consent_and_gets_a_new_session() {
    let [first, second] = [(); 2].map(|()| MqttBroker::start());
    let here = first.directory();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here));
    declare(here, &subscriber(&first, "trucks"));
    east.says("apply -f job.yaml", "Revision 1 runs");
    publish(&first, 0..10);
    await_all_below(here, 10);
    east.suspend_and_copy();
    let promote = format!("standby promote --yes --replace {}={}", first.address(), second.address());
    west.refuses(&promote, "--allow-missing accepts");
    west.says(&format!("{promote} --allow-missing"), "its broker has another address");
    west.says("resume orders", "Revision 1 runs");
    eventually("the job has subscribed", || {
        publish(&second, 10..11);
        published(here).contains(&10)
    });
}

#[test]
fn pushed_rows_are_acknowledged_only_by_the_site_that_has_the_job() {
    let directory = TempDir::new().unwrap();
    let here = directory.path();
    let [east, west] = ["east", "west"].map(|name| Site::new(name, here));
    declare(here, "kind: push_source, id: n");
    east.says("apply -f job.yaml", "Revision 1 runs");
    assert!((0..3).all(|number| push(&east, number, 60_000)));
    west.says("standby promote --yes --allow-duplicates", "send clients to this site");
    assert!(!push(&east, 3, 2000));
    assert!((2..6).all(|number| push(&west, number, 60_000)));
    await_all_below(here, 6);
    assert_eq!(published(here)[..4], [0, 1, 2, 3], "the copy has the ids of acknowledged rows");
}
