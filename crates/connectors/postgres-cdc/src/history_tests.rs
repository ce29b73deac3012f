//! Failovers, restored images, and state that Weir 0.1 has stored.

use bytes::Bytes;
use weir_connector_api::checked;
use weir_core::{RetryHint, Value};
use weir_testkit::PostgresServer;

use crate::change_tests::PARTITIONED;
use crate::checksum::Checksum;
use crate::position::{Lsn, Position, Timeline};
use crate::settings::SourceSettings;
use crate::slot::LOST;
use crate::tests::{Job, assert_changed, create, server, settings, with};
use crate::timeline;

fn offline_settings() -> SourceSettings {
    let names = ["hostname", "username", "database_name", "table_name", "slot_name"];
    let schema = [("schema".to_owned(), vec!["n INT".into()].into())].into();
    checked(&with(&schema, &names.map(|name| (name, "t"))), SourceSettings::read).unwrap()
}

#[test]
fn position_follows_only_a_history_that_has_all_it_emitted() {
    let history =
        timeline::parse(4, "1\t0/10\tno recovery target specified\n\n# note\n2\t0/50\tat \"x\"\n").unwrap();
    let follow = |id, begin: u64, reach| {
        let timeline = Some(Timeline { id, begin: Some(Lsn(begin)) });
        let mut position = Position { timeline, lsn: Lsn(0x60), reach: Lsn(reach), ..Position::default() };
        timeline::follow(&mut position, &history, &offline_settings()).ok().map(|()| position.lsn.0)
    };
    assert_eq!(follow(4, 0x50, 0x60), Some(0x60));
    assert_eq!(follow(2, 0x10, 0x50), Some(0x50));
    assert_eq!([follow(2, 0x10, 0x51), follow(3, 0x20, 0x30), follow(4, 0x48, 0x30)], [None; 3]);
}

#[test]
fn hashes_of_the_checksum_stay_as_they_are_stored() {
    let fields = offline_settings().fields;
    let sum = |value: &'static str| {
        let mut checksum = Checksum::empty(&fields);
        checksum.add(&[Some(Bytes::from(value)), Some(Bytes::from("1"))], &fields, 1);
        checksum.of_column("n").unwrap()
    };
    assert_eq!(["10", "10.00"].map(sum), [2_718_162_538_632_272_422; 2]);
    assert_ne!(sum("10"), sum("1"));
}

/// Recovery from an archive that has nothing starts a timeline at the end of the log, and keeps the slots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_timeline_that_has_lost_nothing_is_followed() {
    let mut database = server(&["restore_command=false"]);
    create(&database, "t", "n int");
    let given = settings(&database, "t", &["id INT"], 1);
    let mut job = Job::started(&database, &given).await;
    job.restore(&job.checkpoint());
    let data = std::path::PathBuf::from(database.psql("INSERT INTO t VALUES (1); SHOW data_directory"));
    std::fs::write(data.join("recovery.signal"), "").unwrap();
    database.start_again();
    crate::tests::until(&database, "SELECT NOT pg_is_in_recovery()").await;
    database.psql("INSERT INTO t VALUES (2)");
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1", "+I 2"]);
    assert_eq!(job.checkpoint().position().unwrap().timeline.unwrap().id, 2);

    std::fs::remove_file(data.join("pg_wal/00000002.history")).unwrap();
    let other = Job::started(&database, &with(&given, &[("slot_name", "without_history")])).await;
    other.assert_rows(&database, "SELECT id FROM t");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-long"]
async fn standby_that_lags_stops_only_the_job_whose_rows_it_lacks() {
    let primary = PostgresServer::start_18(&[]);
    let (mut standby, mut jobs) = (primary.standby(), Vec::new());
    for table in ["busy", "quiet"] {
        create(&primary, table, "n int");
        let given = with(&settings(&primary, table, &["id INT"], 1), &[("slot_failover", "true")]);
        let mut job = Job::started(&primary, &given).await;
        job.restore(&job.checkpoint());
        standby.sync_slots(&primary);
        jobs.push(job);
    }
    let judge = |given: &_, position: Option<Position>| {
        crate::outlook::outlook(checked(given, SourceSettings::read).unwrap(), Vec::from_iter(position))
    };
    let early = judge(&settings(&standby, "busy", &["id INT"], 1), Some(Position::default())).await;
    assert!(early.unwrap_err().message.contains("promote the database first"));
    standby.kill();
    primary.psql("INSERT INTO busy SELECT generate_series(1, 100)");
    let mut copies = Vec::new();
    for job in &mut jobs {
        job.catch_up(&primary).await;
        copies.push(job.checkpoint().position());
        job.restore(&job.checkpoint());
    }
    standby.take_over(primary);
    judge(&jobs[1].settings, copies[1].clone()).await.expect("the quiet table has lost nothing");
    standby.psql("INSERT INTO quiet VALUES (1); COMMIT; INSERT INTO busy SELECT generate_series(1000, 1300)");
    assert_eq!(judge(&jobs[0].settings, copies[0].clone()).await.unwrap_err().code, LOST);
    let error = jobs[0].failure().await;
    assert_eq!((error.code, error.retry), (LOST, RetryHint::GiveUp), "{error}");
    assert!(error.message.contains("left the timeline 1"), "{error}");
    jobs[1].catch_up(&standby).await;
    assert_eq!(jobs[1].seen.changes, ["+I 1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_of_the_first_release_goes_on_with_its_values_and_its_partitions() {
    let database = server(&[]);
    database.psql(&PARTITIONED.replace('$', "t"));
    database.psql(
        "ALTER TABLE t ADD at timestamp; INSERT INTO t VALUES (2, 0, 'infinity');
         CREATE TABLE late PARTITION OF t DEFAULT; ALTER TABLE late REPLICA IDENTITY FULL",
    );
    let given = settings(&database, "t", &["id INT", "at TIMESTAMP"], 1);
    let mut job = Job::started(&database, &given).await;
    let mut saved = job.checkpoint();
    let ask = |what: &str| Value::Text(database.psql(&format!("SELECT {what}")));
    let (old, at) = (database.psql("SELECT 't_old'::regclass::oid"), saved.position().unwrap());
    saved.splits[0].description = Value::from([
        ("version", 1.into()),
        ("token", "9c1e".into()),
        ("slot", "t".into()),
        ("system", ask("system_identifier FROM pg_control_system()")),
        ("table", ask("oid || '/' || 't'::regclass::oid FROM pg_database WHERE datname = 'postgres'")),
        ("key", vec!["id".into()].into()),
        ("types", Value::from([("id", "23/-1".into()), ("at", "1114/-1".into())])),
        ("numbers", Value::from([("id", "1".into()), ("at", "3".into())])),
        ("collations", Value::from([])),
        ("partitions", Value::from([(old.as_str(), old.as_str().into())])),
        ("start", Value::Null),
    ]);
    saved.splits[0].position = Some(Value::from([
        ("version", 1.into()),
        ("lsn", Value::Text(at.lsn.to_string())),
        ("open", Value::Null),
        ("segments", Value::List(Vec::new())),
        ("membership", ask("oid FROM pg_publication_rel")),
        ("new_partitions", vec![ask("'late'::regclass::oid")].into()),
    ]));
    job.restore(&saved);
    // That release took it for a bad record.
    job.seen.rows.remove("2");
    database.psql("UPDATE t SET at = NULL; INSERT INTO t VALUES (11)");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT id, at FROM t");
    job.restore(&job.checkpoint());
    database.psql("DELETE FROM t WHERE id = 1");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT id, at FROM t");

    job.restore(&saved);
    job.settings = with(&given, &[("time_zone", "Asia/Shanghai")]);
    let error = job.failure().await;
    assert!(error.message.contains("set 'time-zone' to 'UTC'"), "{error}");
    job.restore(&saved);
    job.settings = given;
    database.psql("DROP TABLE late");
    assert_changed(&mut job, "lost a partition").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_image_stops_the_jobs_whose_table_has_another_history() {
    let (mut database, mut jobs) = (server(&[]), Vec::new());
    for table in ["lost", "missed", "intact", "copied"] {
        create(&database, table, "n int");
        let mut job = Job::started(&database, &settings(&database, table, &["id INT"], 1)).await;
        job.restore(&job.checkpoint());
        jobs.push(job);
    }
    let data = database.psql("INSERT INTO intact VALUES (1); SHOW data_directory");
    let image = format!("{data}.image");
    database.kill();
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
    database.start_again();
    let fill = |bytes: u32| format!("SELECT pg_logical_emit_message(true, 'fill', repeat('x', {bytes}))");
    database.psql(&format!("INSERT INTO lost VALUES (1); INSERT INTO copied VALUES (1); {}", fill(500_000)));
    // This one has the lost row from a snapshot.
    jobs[3] = Job::submit(&settings(&database, "copied", &["id INT"], 1)).await.unwrap();
    for job in &mut jobs {
        job.catch_up(&database).await;
        job.restore(&job.checkpoint());
    }
    database.kill();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&image, &data).unwrap();
    database.start_again();
    database.psql("INSERT INTO missed VALUES (1)");
    database.psql(&format!("{}; INSERT INTO intact VALUES (2)", fill(2_000_000)));
    for job in &mut jobs[..2] {
        let error = job.failure().await;
        assert_eq!((error.code, error.retry), (LOST, RetryHint::GiveUp), "{error}");
        assert!(error.message.contains("restored image"), "{error}");
    }
    jobs[2].catch_up(&database).await;
    assert_eq!(jobs[2].seen.changes, ["+I 1", "+I 2"]);
    assert_changed(&mut jobs[3], "restarted or restored").await;
}
