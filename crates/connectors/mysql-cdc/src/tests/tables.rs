//! Several sources at one log, and several tables in one source.

use std::sync::Arc;

use tokio::time::timeout;
use weir_connector_api::shared_log::LogSeat;
use weir_core::{CheckpointId, Value, metric};
use weir_testkit::MariaDbServer;

use super::{AS_INSTALLED, DEADLINE, Job, ONE_ROW, PLAIN, assert_stops, server, settings};

on_both_servers!(
    sources_read_the_log_once_and_are_cut_between_transactions,
    pattern_selects_shards_and_later_tables
);

/// The readers take turns, since each waits for the slowest.
async fn catch_up_all(jobs: &mut [Job], server: &MariaDbServer) {
    let ends = super::log_end(server);
    let has_arrived = |job: &Job| {
        let at = &job.positions()[0];
        at.is_past_snapshot()
            && at.doubt.is_none()
            && at.done.includes(&ends[usize::from(at.done.place().is_some())])
    };
    let read = async {
        while jobs.iter().any(|job| job.reader.is_none() || !has_arrived(job)) {
            futures::future::try_join_all(jobs.iter_mut().map(Job::poll)).await.unwrap();
        }
    };
    timeout(DEADLINE, read).await.expect("the jobs get there");
}

async fn sources(server: &MariaDbServer, seats: &[LogSeat]) -> Vec<Job> {
    let mut jobs = Vec::new();
    for seat in seats {
        let table = format!("t{}", seat.index());
        server.sql(&format!("CREATE TABLE IF NOT EXISTS {table} (id int KEY, n int)"));
        let job = Job::submit(settings(server, PLAIN, &[("table_name", &table)])).await.unwrap();
        jobs.push(Job { seat: Some(seat.clone()), ..job });
    }
    catch_up_all(&mut jobs, server).await;
    jobs
}

async fn sources_read_the_log_once_and_are_cut_between_transactions(options: &[&str]) {
    let server = Arc::new(server(options, "CREATE TABLE other (b longblob)"));
    let seats = LogSeat::all(5);
    let mut jobs = sources(&server, &seats).await;
    let sent =
        || server.sql("SHOW GLOBAL STATUS LIKE 'Bytes_sent'")["Bytes_sent|".len()..].parse::<u64>().unwrap();
    // A pass that has ended lasts on the server until a heartbeat fails.
    let readers = "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog%'";
    while server.sql(readers) != "1" {
        futures::future::try_join_all(jobs.iter_mut().map(Job::poll)).await.unwrap();
    }
    let before = sent();
    server.sql("INSERT INTO other VALUES (REPEAT('x', 2e6))");
    catch_up_all(&mut jobs, &server).await;
    assert!((2_000_000..2_200_000).contains(&(sent() - before)));

    let write =
        |id| format!("BEGIN; INSERT INTO t0 VALUES ({id}, 0); INSERT INTO t4 VALUES ({id}, 0); COMMIT;");
    let writer = {
        let (server, sql) = (Arc::clone(&server), (0..300).map(write).collect::<String>());
        tokio::task::spawn_blocking(move || server.sql(&sql))
    };
    let mut cut = CheckpointId(0);
    while jobs[0].rows.len() < 300 {
        cut.0 += 1;
        seats.iter().for_each(|seat| seat.ask_for_cut(cut));
        while !seats.iter().all(|seat| seat.is_at(cut)) {
            futures::future::try_join_all(jobs.iter_mut().map(Job::poll)).await.unwrap();
        }
        assert_eq!(jobs[0].rows, jobs[4].rows);
        seats.iter().for_each(|seat| seat.pass(cut));
    }
    writer.await.unwrap();

    // One pauses for a scan, and comes back behind the others.
    server.sql("ALTER TABLE t0 MODIFY n smallint; UPDATE t0 SET n = 1; UPDATE t4 SET n = 1");
    catch_up_all(&mut jobs, &server).await;
    assert!(jobs[0].rows == jobs[4].rows && jobs[0].rows.contains("299,1"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn position_in_a_file_goes_on_beside_gtids_but_not_on_another_server() {
    let server = server(AS_INSTALLED, ONE_ROW);
    let mut old = Job::started(&server, PLAIN, &[]).await;
    for mode in ["OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"] {
        server.sql(&format!("SET GLOBAL gtid_mode = {mode}; UPDATE t SET n = n + 1"));
        old.assert_mirrors(&server).await;
    }
    old.stop();
    let mut jobs = [old, Job::submit(settings(&server, PLAIN, &[])).await.unwrap()];
    jobs.iter_mut().zip(LogSeat::all(2)).for_each(|(job, seat)| job.seat = Some(seat));
    catch_up_all(&mut jobs, &server).await;
    server.sql("UPDATE t SET n = 9");
    catch_up_all(&mut jobs, &server).await;
    jobs.iter().for_each(|job| job.assert_rows("1,9"));

    let other = super::server(AS_INSTALLED, ONE_ROW);
    let [mut moved, _] = jobs;
    moved.stop();
    moved.settings = settings(&other, PLAIN, &[]);
    let failure = async {
        while moved.poll().await?.is_none() {}
        Ok(())
    };
    assert_stops(timeout(DEADLINE, failure).await.unwrap(), "the job has read");
}

async fn pattern_selects_shards_and_later_tables(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let add =
        |table: &str| server.sql(&format!("CREATE TABLE {table} LIKE t; INSERT INTO {table} VALUES (1, 1)"));
    add("s1");
    add("s2");
    let mut given = settings(&server, PLAIN, &[("table_name", ".*s[0-9].*")]);
    given.insert("metadata".into(), Value::from([("shard", "table_name".into())]));
    let mut job = Job::submit(given).await.unwrap();
    job.catch_up(&server).await.unwrap();
    add("s3");
    add("_s1_gho");
    server.sql("ALTER TABLE s2 ADD m int FIRST; UPDATE s2 SET n = 2; UPDATE s3 SET n = 3");
    job.catch_up(&server).await.unwrap();
    job.assert_rows("1,1,s1 1,2,s2 1,3,s3");
    let gauge =
        |name| job.gauges.all().into_iter().find(|(gauge, _)| gauge.metric == name).map(|(_, value)| value);
    assert_eq!([metric::IS_SNAPSHOTTING, metric::SNAPSHOT_ROWS_READ].map(gauge), [Some(0.0), Some(3.0)]);

    job.stop();
    add("s4");
    server.sql("UPDATE s1 SET n = 0");
    job.catch_up(&server).await.unwrap();
    job.assert_rows("1,0,s1 1,1,s4 1,2,s2 1,3,s3");
    server.sql("DROP TABLE s2");
    assert_stops(job.catch_up(&server).await, "was dropped");
    job.stop();
    assert_stops(job.catch_up(&server).await, "weir reread");
    job.stop();
    job.settings.insert("migrations".into(), "trust".into());
    job.catch_up(&server).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn key_that_may_repeat_in_shards_stops_the_job() {
    let server = server(AS_INSTALLED, ONE_ROW);
    let mut keyed = settings(&server, PLAIN, &[("table_name", "t[0-9]?")]);
    keyed.insert("key".into(), Value::List(vec!["id".into()]));
    let mut job = Job::submit(keyed.clone()).await.unwrap();
    job.catch_up(&server).await.unwrap();
    server.sql("CREATE TABLE t2 LIKE t; INSERT INTO t2 VALUES (2, 2)");
    assert_stops(job.catch_up(&server).await, "may repeat");
    job.assert_rows("1,1");
    job.stop();
    job.settings.insert("unique_keys".into(), true.into());
    job.catch_up(&server).await.unwrap();
    job.assert_rows("1,1 2,2");

    assert_stops(Job::submit(keyed.clone()).await, "may repeat");
    keyed.insert("key_by_table".into(), true.into());
    keyed.insert("metadata".into(), Value::from([("shard", "database_name".into())]));
    assert_stops(Job::submit(keyed.clone()).await, "may repeat");
    keyed.insert("metadata".into(), Value::from([("shard", "table_name".into())]));
    Job::submit(keyed).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn reset_log_without_a_transaction_at_the_last_place_stops_the_job() {
    let server = server(AS_INSTALLED, ONE_ROW);
    super::reset_log(&server);
    let mut job = Job::started(&server, PLAIN, &[]).await;
    server.sql("INSERT INTO t VALUES (2, 2)");
    job.catch_up(&server).await.unwrap();
    job.stop();
    server.sql("INSERT INTO t VALUES (3, 3)");
    super::reset_log(&server);
    server.sql("FLUSH BINARY LOGS; INSERT INTO t VALUES (4, 4)");
    assert_stops(job.catch_up(&server).await, "was set back");
    job.assert_rows("1,1 2,2");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn reset_log_stops_a_job_that_has_seen_no_transaction() {
    let server = server(AS_INSTALLED, ONE_ROW);
    super::reset_log(&server);
    let mut idle = Job::started(&server, PLAIN, &[]).await;
    idle.stop();
    let unbegun = Job::submit(settings(&server, PLAIN, &[("start", "latest-offset")])).await.unwrap();
    // Files have their times in seconds.
    server.sql("INSERT INTO t VALUES (2, 2); DO SLEEP(1)");
    super::reset_log(&server);
    server.sql("INSERT INTO t VALUES (3, 3)");
    for mut job in [idle, unbegun] {
        assert_stops(job.catch_up(&server).await, "was set back");
        assert!(!job.rows.contains("3,3"));
    }
}
