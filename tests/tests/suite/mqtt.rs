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

fn assert_copied(out: &Path, count: u32) {
    let mut expected = Vec::from_iter((0..count).map(|n| format!(r#"{{"n":{n},"device":"trucks/7"}}"#)));
    expected.sort();
    assert_same(&published(out), &expected, "the copies");
}

/// Needs `log_type all`.
fn wait_for_subscription(broker: &MqttBroker) {
    eventually("the job has subscribed", || broker.log().contains("Sending SUBACK to fleet\n"));
}

#[test]
fn messages_count_once_through_kills_rescales_and_queries() {
    let (broker, mut cluster) = (MqttBroker::start_with("log_type all"), Cluster::start(1, 4));
    let out = broker.directory().join("out");
    let submitted =
        succeed(cluster.client(&["sql", "-d", "-p", "2", "-e", &copying(&broker, "300 ms", &out)]));
    let job = submitted.split_whitespace().last().unwrap().to_owned();
    wait_for_subscription(&broker);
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
    // Only the rescaled source can read this one, so its connection is among those that are counted.
    publish(&broker, 900..901);
    cluster.wait_for_records(&job, 901);

    let connections = || broker.log().matches(" as fleet (").count();
    let before = connections();
    let mut count = 901;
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
    assert_copied(&out, count);
}

#[test]
#[ignore = "make test-long"]
fn upgrade_suspend_and_stop_leave_the_default_queue_free() {
    let (mut broker, cluster) = (MqttBroker::start_with("log_type all"), Cluster::start(1, 2));
    let (file, out) = (broker.directory().join("fleet.sql"), broker.directory().join("out"));
    let apply = |broker: &MqttBroker, interval: &str| {
        std::fs::write(&file, copying(broker, interval, &out)).unwrap();
        succeed(cluster.client(&["apply", file.to_str().unwrap(), "--name", "fleet", "--probation", "0 s"]));
    };
    let wait_for_acknowledgements = |broker: &MqttBroker, count: usize| {
        eventually("all but the anchor", || broker.log().matches("Received PUBACK").count() >= count - 1);
    };
    apply(&broker, "1 h");
    wait_for_subscription(&broker);
    apply(&broker, "2 h");
    eventually("the new run takes an open connection over", || broker.log().contains("already connected"));

    publish(&broker, 0..1500);
    cluster.wait_for_records("fleet", 1500);
    succeed(cluster.client(&["suspend", "fleet"]));
    wait_for_acknowledgements(&broker, 1500);
    // The client is surely absent then.
    broker.start_again();
    publish(&broker, 1500..2000);
    succeed(cluster.client(&["resume", "fleet"]));
    cluster.wait_for_records("fleet", 2000);

    publish(&broker, 2000..2100);
    cluster.wait_for_records("fleet", 2100);
    let savepoints = broker.directory().join("savepoints");
    succeed(cluster.client(&["stop", "fleet", "--savepointPath", savepoints.to_str().unwrap()]));
    wait_for_acknowledgements(&broker, 601);
    assert_copied(&out, 2100);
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
fn session_without_checkpoints_is_refused_until_it_has_them_or_is_temporary() {
    let cluster = Cluster::start(1, 1);
    for (interval, session) in [("300 ms", "persistent"), ("0", "temporary")] {
        let broker = MqttBroker::start_with("log_type all");
        let out = broker.directory().join("out");
        let refusal = fail(cluster.client(&["sql", "-d", "-e", &copying(&broker, "0", &out)]));
        assert!(refusal.contains("set execution.checkpointing.interval, or 'session' to 'temporary'"));

        let options = format!("'session' = '{session}', 'client-id'");
        let script = copying(&broker, interval, &out).replace("'client-id'", &options);
        let submitted = succeed(cluster.client(&["sql", "-d", "-e", &script]));
        let job = submitted.split_whitespace().last().unwrap();
        // The other subscription is the check at submission.
        eventually("the job has subscribed", || broker.log().matches("Sending SUBACK").count() == 2);
        publish(&broker, 0..10);
        cluster.wait_for_records(job, 10);
        succeed(cluster.client(&["stop", job]));
        cluster.wait_for(job, "FINISHED");
        assert_copied(&out, 10);
    }
}

#[test]
fn rewind_is_refused_and_a_plain_rollback_keeps_all_messages() {
    let (broker, cluster) = (MqttBroker::start_with("log_type all"), Cluster::start(1, 2));
    let (file, out) = (broker.directory().join("fleet.sql"), broker.directory().join("out"));
    for (interval, numbers) in [("300 ms", 0..10), ("200 ms", 10..20)] {
        std::fs::write(&file, copying(&broker, interval, &out)).unwrap();
        succeed(cluster.client(&["apply", file.to_str().unwrap(), "--name", "fleet", "--probation", "0 s"]));
        wait_for_subscription(&broker);
        publish(&broker, numbers);
    }
    let refusal = fail(cluster.client(&["rollback", "fleet", "--rewind", "--allow-duplicates"]));
    assert!(refusal.contains("roll back without --rewind"), "{refusal}");
    succeed(cluster.client(&["rollback", "fleet"]));
    publish(&broker, 20..30);
    cluster.wait_for_records("fleet", 30);
    succeed(cluster.client(&["suspend", "fleet"]));
    assert_copied(&out, 30);
}
