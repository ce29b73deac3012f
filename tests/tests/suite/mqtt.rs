//! Jobs that read Mosquitto, to which paho-mqtt publishes.

use std::ops::Range;
use std::path::Path;

use weir_testkit::MqttBroker;
use weir_tests::{Cluster, assert_same, eventually, fail, succeed};

fn table(broker: &MqttBroker) -> String {
    format!(
        "CREATE TABLE reports (n INT, device STRING METADATA FROM 'topic' VIRTUAL) WITH ('connector' = 'mqtt',
           'url' = '{}', 'topic' = 'trucks/+', 'format' = 'json', 'client-id' = 'fleet');",
        broker.url()
    )
}

fn copying(broker: &MqttBroker, interval: &str, out: &Path) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '{interval}'; {}
         CREATE TABLE copies (n INT, device STRING)
           WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         INSERT INTO copies SELECT * FROM reports;",
        table(broker),
        out.display()
    )
}

fn publish(broker: &MqttBroker, numbers: Range<u32>) {
    broker.publish(&Vec::from_iter(numbers.map(|number| ("trucks/7", format!("{{\"n\":{number}}}")))));
}

fn published(out: &Path) -> Vec<String> {
    let files = std::fs::read_dir(out).into_iter().flatten().map(|entry| entry.expect("it is listed"));
    let visible = files.filter(|file| !file.file_name().to_string_lossy().starts_with(['.', '_']));
    let read = |file: std::fs::DirEntry| std::fs::read_to_string(file.path()).expect("it stays");
    let text = String::from_iter(visible.map(read));
    let mut rows = Vec::from_iter(text.lines().map(str::to_owned));
    rows.sort();
    rows
}

#[test]
fn messages_count_once_through_kills_rescales_and_queries() {
    let (broker, mut cluster) = (MqttBroker::start(), Cluster::start(1, 4));
    let out = broker.directory().join("out");
    let submitted =
        succeed(cluster.client(&["sql", "-d", "-p", "2", "-e", &copying(&broker, "300 ms", &out)]));
    let job = submitted.split_whitespace().last().unwrap().to_owned();
    eventually("the job has connected", || broker.log().contains(" as fleet ("));
    cluster.wait_for_checkpoint(&job);

    publish(&broker, 0..300);
    cluster.workers[0].kill();
    publish(&broker, 300..600);
    cluster.revive_workers(4);
    cluster.wait_for_records(&job, 600);
    std::thread::scope(|scope| {
        scope.spawn(|| publish(&broker, 600..900));
        succeed(cluster.client(&["rescale", &job, "-p", "1"]));
    });
    cluster.wait_for_records(&job, 900);

    let connections = || broker.log().matches(" as fleet (").count();
    let (before, mut count) = (connections(), 900);
    let query =
        cluster.client(&["sql", "-e", &format!("{} SELECT device FROM reports LIMIT 1;", table(&broker))]);
    std::thread::scope(|scope| {
        let query = scope.spawn(|| succeed(query));
        while !query.is_finished() {
            publish(&broker, count..count + 1);
            count += 1;
        }
        assert!(query.join().unwrap().contains("trucks/7"));
    });
    let rival = copying(&broker, "1 s", &broker.directory().join("other"));
    assert!(fail(cluster.client(&["sql", "-d", "-e", &rival])).contains("give another client_id"));
    assert_eq!(connections(), before, "nothing has taken the session over");

    cluster.wait_for_records(&job, count.into());
    succeed(cluster.client(&["stop", &job]));
    cluster.wait_for(&job, "FINISHED");
    let mut expected = Vec::from_iter((0..count).map(|n| format!(r#"{{"n":{n},"device":"trucks/7"}}"#)));
    expected.sort();
    assert_same(&published(&out), &expected, "the copies");
}

#[test]
fn savepoint_is_refused_while_its_job_uses_the_session() {
    let (broker, cluster) = (MqttBroker::start(), Cluster::start(1, 2));
    let path = |name: &str| broker.directory().join(name).display().to_string();
    for name in ["first", "copy"] {
        let script = copying(&broker, "300 ms", &broker.directory().join(name));
        std::fs::write(path(&format!("{name}.sql")), script.replace(", 'client-id' = 'fleet'", "")).unwrap();
    }
    let submitted = succeed(cluster.client(&["run", "-d", &path("first.sql")]));
    let job = submitted.split_whitespace().last().unwrap();
    cluster.wait_for_checkpoint(job);
    let taken = succeed(cluster.client(&["savepoint", job, &path("savepoints")]));
    let savepoint = taken.split_whitespace().find(|word| word.starts_with("file://")).unwrap();
    let copy = || cluster.client(&["run", "-d", &path("copy.sql"), "-s", savepoint]);
    let named_copy = cluster.client(&["apply", &path("copy.sql"), "--name", "copy", "-s", savepoint]);
    for refusal in [fail(copy()), fail(named_copy)] {
        assert!(refusal.contains("still uses the MQTT session"), "{refusal}");
    }
    succeed(cluster.client(&["stop", job]));
    cluster.wait_for(job, "FINISHED");
    succeed(copy());
}

#[test]
fn session_without_checkpoints_is_refused() {
    let (broker, cluster) = (MqttBroker::start(), Cluster::start(1, 1));
    let script = copying(&broker, "0", &broker.directory().join("out"));
    assert!(fail(cluster.client(&["sql", "-d", "-e", &script])).contains("nothing is acknowledged"));
}

#[test]
fn rewind_is_refused_because_messages_cannot_be_read_again() {
    let (broker, cluster) = (MqttBroker::start(), Cluster::start(1, 2));
    let file = broker.directory().join("fleet.sql");
    for interval in ["300 ms", "200 ms"] {
        std::fs::write(&file, copying(&broker, interval, &broker.directory().join("out"))).unwrap();
        succeed(cluster.client(&["apply", file.to_str().unwrap(), "--name", "fleet", "--probation", "0 s"]));
    }
    let refusal = fail(cluster.client(&["rollback", "fleet", "--rewind", "--allow-duplicates"]));
    assert!(refusal.contains("taken since the cut would be lost"), "{refusal}");
}
