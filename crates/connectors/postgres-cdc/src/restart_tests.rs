//! Restarts, and what is confirmed to the slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use weir_connector_api::promotion::OnMirror;
use weir_connector_api::{SystemClock, checked};
use weir_core::random::{Random, SplitMix64};
use weir_core::{Clock, RetryHint};
use weir_postgres::{Server, UNREACHABLE};
use weir_testkit::{PostgresServer, TestSource};

use crate::settings::SourceSettings;
use crate::slot::{IN_USE, LOST};
use crate::tests::{Job, WAITING_FOR_SLOT, connect, create, server, settings, until, with};

/// The collation orders `a, B, c, D` and the ids are numbers, so a comparison of bytes is wrong for both.
const PARCELS: &str = r#"
    CREATE SEQUENCE versions;
    CREATE TABLE parcels (depot text COLLATE "und-x-icu", id int, version bigint, PRIMARY KEY (depot, id));
    ALTER TABLE parcels REPLICA IDENTITY FULL;
    INSERT INTO parcels SELECT d, i, 0 FROM unnest('{a,B,c,D}'::text[]) d, generate_series(1, 120, 2) i"#;

/// Commits random transactions until it is stopped. Conflicts and outages fail some.
async fn write(server: Server, seed: u64, is_stopped: Arc<AtomicBool>) {
    let (mut random, clock) = (SplitMix64::new(seed), SystemClock::default());
    let mut client = server.connect().await;
    while !is_stopped.load(Relaxed) {
        let mut statement = || {
            let mut below = |count: u64| random.next_u64() % count;
            let mut key = || format!("('{}', {})", ["a", "B", "c", "D"][below(4) as usize], below(120));
            let (one, other) = (key(), key());
            match below(5) {
                0 => format!("INSERT INTO parcels SELECT *, nextval('versions') FROM (VALUES {one}) v"),
                1 => format!("DELETE FROM parcels WHERE (depot, id) = {one}"),
                2 => format!("UPDATE parcels SET (depot, id) = {other} WHERE (depot, id) = {one}"),
                _ => format!("UPDATE parcels SET version = nextval('versions') WHERE id = {}", below(120)),
            }
        };
        let transaction = format!("{}; SELECT pg_sleep(0.003); {}", statement(), statement());
        match &client {
            Ok(open) if !open.is_closed() => drop(open.batch_execute(&transaction).await),
            _ => client = server.connect().await,
        }
        clock.sleep(Duration::from_millis(15)).await;
    }
}

async fn check_random_restarts(seed: u64) {
    println!("seed {seed}");
    let mut database = server(&["deadlock_timeout=20ms", "max_replication_slots=30", "max_wal_senders=30"]);
    database.psql(PARCELS);
    let given = settings(&database, "parcels", &["depot STRING", "id INT", "version BIGINT"], 2);
    let given = with(&given, &[("page_rows", "25"), ("segment_duration", "1 ms")]);
    let address = checked(&given, SourceSettings::read).unwrap().server;
    let is_stopped = Arc::new(AtomicBool::new(false));
    let writer = |number| tokio::spawn(write(address.clone(), seed * 10 + number, Arc::clone(&is_stopped)));
    let writers: Vec<_> = (0..3).map(writer).collect();
    let (mut job, mut random) = (Job::submit(&given).await.unwrap(), SplitMix64::new(seed));
    let (mut saved, mut segment_count) = (job.checkpoint(), 0);
    for attempt in 0..24 {
        job.batch_rows = 1 + (random.next_u64() % 12) as usize;
        // The first attempt crashes before any checkpoint.
        for is_saved in [attempt > 0, false] {
            let count = job.seen.changes.len() + 1 + (random.next_u64() % 60) as usize;
            job.read_until(|job| job.seen.changes.len() >= count).await;
            if is_saved {
                saved = job.checkpoint();
                segment_count = segment_count.max(saved.position().unwrap().segments.len());
                if random.next_u64() % 3 > 0 {
                    job.complete(&saved);
                }
            }
        }
        if attempt % 10 == 4 {
            database.kill();
            let error = job.failure().await;
            assert_eq!((error.code, error.retry), (UNREACHABLE, RetryHint::RestartFromCheckpoint), "{error}");
            database.start_again();
        }
        job.restore(&saved);
        if attempt % 8 == 2 {
            // Raises a doubt, so the checksum must be right too.
            database.psql("ALTER PUBLICATION parcels SET (publish_via_partition_root = true)");
        }
    }
    is_stopped.store(true, Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM parcels");
    assert!(segment_count > 2, "{segment_count} segments");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_g7_every_retraction_is_right_under_writers_restarts_and_crashes_of_the_database() {
    check_random_restarts(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-long"]
async fn g6_g7_every_retraction_is_right_with_other_seeds() {
    for seed in 2..12 {
        check_random_restarts(seed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_restart_after_each_event_of_one_transaction_repeats_and_loses_nothing() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t VALUES (1, 1), (2, 999), (3, 3)");
    let mut job = Job::submit(&settings(&database, "t", &["id INT", "n TINYINT"], 1)).await.unwrap();
    let read_with_restarts = async |job: &mut Job, count: usize| {
        let seen_count = |job: &Job| job.seen.changes.len() + job.seen.bad.len();
        while seen_count(job) < count {
            let before = seen_count(job);
            job.read_until(|job| seen_count(job) > before).await;
            let saved = job.checkpoint();
            job.complete(&saved);
            job.restore(&saved);
        }
    };
    // The bad record of the snapshot ends a batch that is not full.
    read_with_restarts(&mut job, 3).await;
    job.batch_rows = 1;
    job.catch_up(&database).await;
    // The rows of a COPY share their LSN.
    database.psql(
        "COPY t FROM PROGRAM 'printf \"4,4\\n5,5\\n\"' CSV; UPDATE t SET n = 500 WHERE id = 1; \
         UPDATE t SET n = 2 WHERE id = 2; UPDATE t SET n = 30 WHERE id = 3; \
         UPDATE t SET id = 6 WHERE id = 5; \
         UPDATE t SET n = 501 WHERE id = 1; UPDATE t SET n = 7 WHERE id = 1",
    );
    read_with_restarts(&mut job, 15).await;
    // The checksum has each row once, also the bad ones.
    database.psql("ALTER TABLE t ALTER n TYPE int8");
    job.catch_up(&database).await;
    let expected = "+I 1,1; +I 3,3; +I 4,4; +I 5,5; +I 2,2; -U 3,3; +U 3,30; -D 5,5; +I 6,5; -U 1,1; +U 1,7";
    assert_eq!(job.seen.changes.join("; "), expected);
    let originals: Vec<&str> = job.seen.bad.iter().map(|bad| bad.original.as_deref().unwrap()).collect();
    let expected =
        [(2, 999), (1, 500), (2, 999), (1, 501)].map(|(id, n)| format!(r#"{{"id":"{id}","n":"{n}"}}"#));
    assert_eq!(originals, expected);
}

/// Random writers seldom hit the last key of a segment. Here every key is one, and changes between all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_g7_key_gets_exactly_the_changes_after_its_segment() {
    let database = server(&[]);
    database.psql(PARCELS);
    database.psql("DELETE FROM parcels WHERE id NOT IN (9, 11)");
    let given = settings(&database, "parcels", &["depot STRING", "id INT", "version BIGINT"], 2);
    let mut job = Job::submit(&given).await.unwrap();
    job.batch_rows = 1;
    for count in 1..=8 {
        job.read_until(|job| job.seen.rows.len() == count).await;
        job.restore(&job.checkpoint());
        database.psql("UPDATE parcels SET version = version + 1");
    }
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT * FROM parcels");
    assert_eq!(job.seen.changes.len(), 8 + 2 * (1..=8).sum::<usize>());
}

fn of_slot(slot: &str, what: &str) -> String {
    format!("SELECT {what} FROM pg_replication_slots WHERE slot_name = '{slot}'")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g2_slot_moves_to_completed_checkpoints_only_and_also_for_an_idle_table() {
    let database = server(&[]);
    create(&database, "t", "n int");
    create(&database, "busy", "n int");
    let mut job = Job::started(&database, &settings(&database, "t", &["id INT"], 1)).await;
    database.psql("INSERT INTO busy SELECT generate_series(1, 1000)");
    let end = database.psql("SELECT pg_current_wal_flush_lsn()");
    job.catch_up(&database).await;
    let saved = job.checkpoint();
    database.psql("INSERT INTO t VALUES (1)");
    job.catch_up(&database).await;
    job.checkpoint();
    job.complete(&saved);
    until(&database, &of_slot("t", &format!("confirmed_flush_lsn >= '{end}'"))).await;
    assert_eq!(
        database.psql(&of_slot("t", "confirmed_flush_lsn")),
        saved.position().unwrap().lsn.to_string()
    );
    job.restore(&saved);
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1"]);
    assert!(job.gauges.all().iter().any(|(name, bytes)| name.metric == "slotLagBytes" && *bytes > 0.0));

    // A job without checkpoints releases the log as well, and starts with a new snapshot.
    let mut job = Job::submit(&settings(&database, "busy", &["id INT"], 1)).await.unwrap();
    let fresh = job.checkpoint();
    job.read_until(|job| job.seen.is_released).await;
    database.psql("DELETE FROM busy WHERE id > 2");
    let end = database.psql("SELECT pg_current_wal_flush_lsn()");
    let is_confirmed = of_slot("busy", &format!("confirmed_flush_lsn >= '{end}'"));
    job.read_until(|job| job.seen.rows.len() == 2 && database.psql(&is_confirmed) == "t").await;
    job.restore(&fresh);
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1", "+I 2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_slot_waits_for_an_open_transaction_despite_a_restart_and_the_limits_of_the_role() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("CREATE PUBLICATION t FOR TABLE t");
    let given = settings(&database, "t", &["id INT"], 1);
    let writer = connect(&given).await;
    writer.batch_execute("BEGIN; INSERT INTO t VALUES (1)").await.unwrap();
    database.psql(
        "CREATE ROLE weir LOGIN SUPERUSER PASSWORD 'test-secret'; ALTER ROLE weir SET lock_timeout = 500",
    );
    let mut job = Job::submit(&with(&given, &[("username", "weir")])).await.unwrap();
    let waits_since = |time: &str| {
        format!("{WAITING_FOR_SLOT} AND backend_start > '{time}' AND query_start < now() - interval '1 s'")
    };
    for _attempt in 0..2 {
        job.restore(&job.checkpoint());
        let waits = waits_since(&database.psql("SELECT now()"));
        job.read_until(|_| database.psql(&waits) == "1").await;
    }
    writer.batch_execute("COMMIT").await.unwrap();
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_first_checkpoint_can_be_restored_although_the_reader_has_confirmed_before_it() {
    let database = server(&[]);
    create(&database, "t", "n int");
    let mut job = Job::submit(&settings(&database, "t", &["id INT"], 1)).await.unwrap();
    job.read_until(|job| job.seen.is_released).await;
    database.psql("INSERT INTO t VALUES (1)");
    let end = database.psql("SELECT pg_current_wal_flush_lsn()");
    let is_confirmed = of_slot("t", &format!("confirmed_flush_lsn >= '{end}'"));
    job.read_until(|job| job.seen.rows.len() == 1 && database.psql(&is_confirmed) == "t").await;
    // The reader never hears that it is complete, and the next one fails.
    let saved = job.checkpoint();
    database.psql("INSERT INTO t VALUES (2)");
    job.catch_up(&database).await;
    job.checkpoint();
    let now = database.psql("SELECT now()");
    until(&database, &format!("SELECT bool_or(reply_time > '{now}') FROM pg_stat_replication")).await;
    job.restore(&saved);
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1", "+I 2"]);
}

async fn assert_lost(job: &mut Job, reason: &str) {
    let error = job.failure().await;
    assert_eq!((error.code, error.retry), (LOST, RetryHint::GiveUp), "{error}");
    assert!(error.message.contains(reason) && error.message.contains("would be missed"), "{error}");
}

async fn drop_slot(database: &PostgresServer) {
    until(database, &of_slot("t", "NOT active")).await;
    database.psql("SELECT pg_drop_replication_slot('t')");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_slot_that_lacks_changes_stops_the_job() {
    let database = server(&["max_slot_wal_keep_size=8MB", "wal_keep_size=0"]);
    create(&database, "t", "n int");
    let given = settings(&database, "t", &["id INT"], 1);
    let mut job = Job::started(&database, &given).await;
    let outdated = job.checkpoint();
    database.psql("INSERT INTO t VALUES (1)");
    job.catch_up(&database).await;
    let saved = job.checkpoint();
    job.complete(&saved);
    let lsn = saved.position().unwrap().lsn;
    until(&database, &of_slot("t", &format!("confirmed_flush_lsn = '{lsn}'"))).await;
    job.restore(&outdated);
    assert_lost(&mut job, "has moved on").await;

    until(&database, &of_slot("t", "NOT active")).await;
    database.psql("SELECT pg_logical_emit_message(false, 'fill', repeat('x', 12000000))");
    database.psql("CHECKPOINT");
    job.restore(&saved);
    assert_lost(&mut job, "has lost its log").await;
    let refusal = Job::submit(&given).await.err().unwrap();
    assert!(refusal.message.contains("run: SELECT pg_drop_replication_slot('t')"), "{refusal}");

    drop_slot(&database).await;
    job.restore(&saved);
    assert_lost(&mut job, "is gone").await;
    database.psql("SELECT pg_create_logical_replication_slot('t', 'pgoutput')");
    job.restore(&saved);
    assert_lost(&mut job, "has moved on").await;

    let checked = checked(&given, SourceSettings::read).unwrap();
    let followed = crate::inspect::inspect(&checked.server.connect().await.unwrap(), &checked).await.unwrap();
    let elsewhere = crate::identity::Identity { system: "1".to_owned(), ..followed.identity.clone() };
    assert_eq!(followed.check_same(&elsewhere, &checked).unwrap_err().code, LOST);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slot_is_taken_from_an_old_attempt_and_never_shared_with_another_source() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t SELECT generate_series(1, 50)");
    let given = settings(&database, "t", &["id INT"], 1);
    let (mut job, mut rival) = (Job::submit(&given).await.unwrap(), Job::submit(&given).await.unwrap());
    job.batch_rows = 1;
    job.read_until(|job| !job.seen.rows.is_empty()).await;
    // Nobody streams from the slot during the snapshot.
    let (refusal, error) = tokio::join!(Job::submit(&given), rival.failure());
    assert_eq!((refusal.err().unwrap().code, error.code, error.retry), (IN_USE, IN_USE, RetryHint::GiveUp));
    assert!(!job.seen.is_released, "the watermark waits for the snapshot");

    job.catch_up(&database).await;
    let old_attempt = job.restore(&job.checkpoint());
    database.psql("DELETE FROM t WHERE id > 1");
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT id FROM t");
    drop((old_attempt, job, rival));

    // A new job takes over the slot that a cancelled one has left, without its changes.
    until(&database, "SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name LIKE 'weir%'").await;
    assert_eq!(Job::started(&database, &given).await.seen.changes, ["+I 1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g8_status_is_sent_under_backpressure_and_silence_is_an_error() {
    let database = server(&[]);
    create(&database, "t", "n int");
    let mut job = Job::submit(&settings(&database, "t", &["id INT"], 1)).await.unwrap();
    job.batch_rows = 1;
    job.catch_up(&database).await;
    database.psql("INSERT INTO t SELECT generate_series(1, 100)");
    job.read_until(|job| !job.seen.rows.is_empty()).await;
    let now = database.psql("SELECT now() + interval '1.5 s'");
    until(&database, &format!("SELECT bool_or(reply_time > '{now}') FROM pg_stat_replication")).await;

    job.settings = with(&job.settings, &[("silence_timeout", "2 s")]);
    let saved = job.checkpoint();
    // On a busy machine, the limit can be reached before the server is frozen.
    job.restore(&saved);
    while job.seen.rows.len() < 100 {
        if job.poll().await.inspect_err(|error| assert_eq!(error.code, UNREACHABLE, "{error}")).is_err() {
            job.restore(&saved);
        }
    }
    database.freeze();
    let error = job.failure().await;
    assert!(error.code == UNREACHABLE && error.message.contains("has been silent"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_is_refused_once_the_slot_has_passed_the_copy() {
    let database = server(&[]);
    create(&database, "t", "n int");
    let given = settings(&database, "t", &["id INT"], 1);
    let mut job = Job::started(&database, &given).await;
    let mut copy = job.checkpoint().splits;
    let mut resume = async || {
        crate::PostgresCdcSource.configured(&given).resume_at_standby(&mut copy, OnMirror::Refuse).await
    };
    database.psql("INSERT INTO t VALUES (1, 1)");
    job.catch_up(&database).await;
    assert!(resume().await.unwrap().text.contains("bytes of log from the slot"));
    job.complete(&job.checkpoint());
    let lsn = job.checkpoint().position().unwrap().lsn;
    let confirmed = format!("SELECT bool_or(confirmed_flush_lsn >= '{lsn}') FROM pg_replication_slots");
    until(&database, &confirmed).await;
    assert_eq!(resume().await.unwrap_err().code, LOST);
}
