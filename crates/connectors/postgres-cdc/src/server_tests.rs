//! What a job creates on the server, and what it leaves alone.

use std::sync::Arc;

use weir_connector_api::{SystemClock, checked};
use weir_testkit::PostgresServer;

use crate::inspect::{ask_one, connect};
use crate::settings::SourceSettings;
use crate::tests::{Job, create, server, settings, until, with};
use crate::wire::{Dialer, Mode};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn temporary_slot_leaves_the_named_one_alone_and_ends_with_its_reader() {
    let database = server(&[]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t VALUES (1)");
    let given = settings(&database, "t", &["id INT"], 1);
    let mut job = Job::started(&database, &given).await;
    let saved = job.checkpoint();
    database.psql("INSERT INTO t VALUES (2)");
    for (id, start, first) in [(3, "initial", 1), (4, "committed-offset", 2), (5, "latest-offset", 5)] {
        let temporary = with(&given, &[("temporary_slot", "true"), ("start", start)]);
        let mut query = Job::started(&database, &temporary).await;
        database.psql(&format!("INSERT INTO t VALUES ({id})"));
        query.catch_up(&database).await;
        query.complete(&query.checkpoint());
        query.assert_rows(&database, &format!("SELECT id FROM t WHERE id >= {first}"));
    }
    until(&database, "SELECT array_agg(slot_name) = '{t}' FROM pg_replication_slots").await;
    job.restore(&saved);
    job.catch_up(&database).await;
    job.assert_rows(&database, "SELECT id FROM t");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_alone_needs_no_replication_and_ends_from_every_checkpoint() {
    let database = server(&["wal_level=replica"]);
    database.psql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)");
    let given = with(&settings(&database, "t", &["id INT"], 1), &[("start", "snapshot")]);
    let mut job = Job::submit(&given).await.unwrap();
    job.batch_rows = 2;
    while !job.seen.has_ended {
        if job.poll().await.unwrap() {
            job.restore(&job.checkpoint());
        }
    }
    assert_eq!(job.seen.changes, ["+I 1", "+I 2", "+I 3"]);
    assert_eq!(database.psql("SELECT count(*) FROM pg_publication"), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_share_a_publication_that_weir_creates() {
    let database = server(&[]);
    let [one, two] = ["one", "two"].map(|table| {
        create(&database, table, "n int");
        with(&settings(&database, table, &["id INT"], 1), &[("publication", "shop")])
    });
    let refusal = Job::submit(&with(&one, &[("create_publication", "disabled")])).await.err().unwrap();
    assert!(refusal.message.contains("run: CREATE PUBLICATION"), "{refusal}");
    let (mut one, mut two) = tokio::join!(Job::started(&database, &one), Job::started(&database, &two));
    database.psql("INSERT INTO one VALUES (1); INSERT INTO two VALUES (2)");
    tokio::join!(one.catch_up(&database), two.catch_up(&database));
    assert_eq!([one.seen.changes, two.seen.changes], [["+I 1"], ["+I 2"]]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-long"]
async fn table_with_a_generated_column_stays_writable() {
    let database = PostgresServer::start_18(&[]);
    create(&database, "t", "n int, twice int GENERATED ALWAYS AS (2 * n) STORED");
    create(&database, "v", "n int, twice int GENERATED ALWAYS AS (2 * n) VIRTUAL");
    database.psql("INSERT INTO t VALUES (1, 1); INSERT INTO v VALUES (1, 1); CREATE PUBLICATION other");
    let stored = settings(&database, "t", &["id INT", "twice INT"], 1);
    let refusal = Job::submit(&with(&stored, &[("publication", "other")])).await.err().unwrap();
    database.psql(refusal.message.split_once("run: ").unwrap().1);
    let mut job = Job::started(&database, &stored).await;
    let given = with(&settings(&database, "v", &["id INT", "n INT"], 1), &[("changelog_mode", "upsert")]);
    let refusal = Job::submit(&with(&given, &[("start", "latest-offset")])).await.err().unwrap();
    assert!(refusal.message.contains("virtual generated column 'twice'"), "{refusal}");
    database.psql("UPDATE t SET n = 2; UPDATE v SET n = 2; ALTER TABLE v REPLICA IDENTITY DEFAULT");
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1,2", "-U 1,2", "+U 1,4"]);
    let mut job = Job::started(&database, &given).await;
    database.psql("UPDATE v SET n = 3");
    job.catch_up(&database).await;
    assert_eq!(job.seen.changes, ["+I 1,2", "+U 1,3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn temporary_slot_takes_its_publication_along() {
    let database = server(&[]);
    create(&database, "t", "n int");
    // As a restart of the server leaves one.
    database.psql(&format!("CREATE PUBLICATION weir_temporary_{:032}", 0));
    let given = settings(&database, "t", &["id INT"], 1);
    let temporary = with(&given, &[("temporary_slot", "true")]);
    let first = Job::started(&database, &temporary).await;
    let mut second = Job::started(&database, &temporary).await;
    let _job = Job::started(&database, &given).await;
    drop(first);
    until(&database, "SELECT count(*) = 2 FROM pg_publication").await;
    database.psql("INSERT INTO t VALUES (1)");
    second.catch_up(&database).await;
    assert_eq!(second.seen.changes, ["+I 1"]);
    drop(second);
    until(&database, "SELECT array_agg(pubname) = '{t}' FROM pg_publication").await;
}

/// Checks that each kind of connection turns off a timeout that its role has.
async fn assert_lifted(database: &PostgresServer, timeout: &str) {
    database.psql(&format!("ALTER ROLE CURRENT_USER SET {timeout} = '1 h'"));
    let given = settings(database, "t", &["id INT"], 1);
    let settings = Arc::new(checked(&given, SourceSettings::read).unwrap());
    let (client, show) = (connect(&settings).await.unwrap(), format!("SELECT current_setting('{timeout}')"));
    assert_eq!(ask_one(&client, &show, &[]).await.unwrap().get::<_, &str>(0), "0");
    let dialer = Dialer { settings, application: "test".to_owned(), clock: Arc::new(SystemClock::default()) };
    for mode in [Mode::Queries, Mode::Replication] {
        assert_eq!(dialer.open(mode).await.unwrap().command(&show).await.unwrap(), ["0"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_turn_off_the_timeout_of_idle_sessions() {
    assert_lifted(&server(&[]), "idle_session_timeout").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-long"]
async fn connections_turn_off_the_timeout_of_transactions() {
    assert_lifted(&PostgresServer::start_18(&[]), "transaction_timeout").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-long"]
async fn slots_outlast_their_idle_timeout_during_a_snapshot() {
    let database = PostgresServer::start_18(&["idle_replication_slot_timeout=12s"]);
    create(&database, "t", "n int");
    database.psql("INSERT INTO t SELECT generate_series(1, 1000)");
    let given = settings(&database, "t", &["id INT"], 1);
    let mut jobs = Vec::new();
    for given in [given.clone(), with(&given, &[("temporary_slot", "true")])] {
        let mut job = Job::submit(&given).await.unwrap();
        job.batch_rows = 2;
        job.read_until(|job| !job.seen.changes.is_empty()).await;
        jobs.push(job);
    }
    // Backpressure holds the snapshots. The server invalidates slots at its checkpoints.
    database.psql("SELECT pg_sleep(14)");
    database.psql("CHECKPOINT");
    database.psql("INSERT INTO t VALUES (0)");
    for job in &mut jobs {
        job.catch_up(&database).await;
        job.assert_rows(&database, "SELECT id FROM t");
    }
}
