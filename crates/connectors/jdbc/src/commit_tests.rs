//! Exactly once: the contract of sinks, and failures around the commit.

use std::collections::BTreeMap;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use weir_connector_api::{CommitControl, checked};
use weir_core::{JobId, SubtaskIndex};
use weir_testkit::request_proxy::{Disturbance, RequestProxy};
use weir_testkit::sink_contract::{AttemptEnd, SinkHarness, SinkStep, key_of, script};

use crate::JdbcSink;
use crate::address::Address;
use crate::link::Link;
use crate::tests::{Database, error_of, on_both};

on_both!(
    rows_are_published_once_whatever_fails,
    lost_answer_killed_database_and_lost_marker,
    savepoint_is_published_once_by_the_old_job_or_the_new,
    frozen_publisher_is_shut_out,
    only_output_that_was_never_committed_is_withheld
);

const TABLE: &str = "CREATE TABLE t (k BIGINT, n BIGINT)";
const ROWS: &str = "SELECT n FROM t ORDER BY n";
const CHECKPOINT: SinkStep = SinkStep::Checkpoint { completes: true };
const PUBLISH: SinkStep = SinkStep::Publish { twice: false };

async fn rows_are_published_once_whatever_fails(database: Database) {
    let factory = JdbcSink::default();
    database.sql(&format!("{TABLE}; CREATE TABLE u (k BIGINT PRIMARY KEY, n BIGINT)"));
    let write = |subtask| SinkStep::Write { subtask, rows: 4 };
    let crash = SinkStep::Crash { prepared: 1, at_end: false, how: AttemptEnd::GivenUp, parallelism: 1 };
    let (twice, zombie) = (SinkStep::Publish { twice: true }, SinkStep::Zombie { which: 0, prepares: true });
    let mut fixed =
        vec![write(0), write(1), CHECKPOINT, SinkStep::CancelledPublish, twice, write(1), CHECKPOINT];
    fixed.extend([write(0), crash, zombie, PUBLISH, SinkStep::Republish { which: 0 }]);
    let mut runner = weir_testkit::quick_or_long(TestRunner::deterministic(), TestRunner::default());
    for case in 0..weir_testkit::quick_or_long(4, 100) {
        let steps =
            if case < 2 { fixed.clone() } else { script(16).new_tree(&mut runner).unwrap().current() };
        let is_upsert = case % 2 == 1;
        let more = [("slots", "2"), ("retries", "1"), ("key", "k")];
        let table = if is_upsert { "u" } else { "t" };
        database.sql("DELETE FROM t; DELETE FROM u; DROP TABLE IF EXISTS weir_commits");
        let look = |sink: &SinkHarness<'_>| {
            let mut expected = sink.covered[..sink.published_rows].to_vec();
            if is_upsert {
                let last: BTreeMap<i64, i64> = expected.iter().map(|row| (key_of(*row), *row)).collect();
                expected = last.into_values().collect();
            }
            expected.sort_unstable();
            assert_eq!(database.numbers(&format!("SELECT n FROM {table} ORDER BY n")), expected, "{steps:?}");
        };
        let settings = database.settings(table, &more[..2 + usize::from(is_upsert)]);
        let mut sink = SinkHarness::open(&factory, settings, 2).await;
        sink.run(&steps, look).await;
        sink.end(case == 0).await;
        look(&sink);
    }
}

async fn lost_answer_killed_database_and_lost_marker(mut database: Database) {
    let factory = JdbcSink::default();
    database.sql(TABLE);
    let is_commit = |request: &[u8]| request.ends_with(b"COMMIT") || request.ends_with(b"COMMIT\0");
    let proxy = RequestProxy::start(database.address(), is_commit, Disturbance::LostAnswer).await;
    let more = [("url", database.url_at(proxy.address())), ("slots", "1".into()), ("retries", "1".into())];
    let settings = database.settings("t", &more.each_ref().map(|(name, value)| (*name, value.as_str())));
    let mut sink = SinkHarness::open(&factory, settings, 1).await;

    sink.write(0, vec![1, 2]).await;
    proxy.disturb(1);
    sink.run(&[CHECKPOINT, PUBLISH], |_| ()).await;
    assert_eq!((proxy.waiting(), database.numbers(ROWS)), (0, vec![1, 2]));
    let old = database.sql("SELECT marker FROM weir_commits");

    sink.write(0, vec![3]).await;
    database.kill();
    sink.run(&[CHECKPOINT], |_| ()).await;
    error_of(sink.try_publish().await, "database-unreachable");
    database.start_again();
    sink.run(&[PUBLISH], |_| ()).await;
    assert_eq!(database.numbers(ROWS), [1, 2, 3]);

    sink.write(0, vec![4]).await;
    sink.run(&[CHECKPOINT], |_| ()).await;
    let behind = format!("UPDATE weir_commits SET marker = '{old}'");
    for loss in [
        &behind,
        "UPDATE weir_commits SET marker = 'x'",
        "DELETE FROM weir_commits",
        "DROP TABLE weir_commits",
    ] {
        database.sql(loss);
        error_of(sink.try_publish().await, "sink-marker-lost");
        error_of(sink.try_fence().await, "sink-marker-lost");
    }
    assert_eq!(database.numbers(ROWS), [1, 2, 3]);
}

async fn only_output_that_was_never_committed_is_withheld(database: Database) {
    let factory = JdbcSink::default();
    database.sql("CREATE TABLE t (k BIGINT, n BIGINT, CHECK (n <> 13))");
    let is_commit = |request: &[u8]| request.ends_with(b"COMMIT") || request.ends_with(b"COMMIT\0");
    let proxy = RequestProxy::start(database.address(), is_commit, Disturbance::LostAnswer).await;
    let url = database.url_at(proxy.address());
    let settings = database.settings("t", &[("url", &url), ("slots", "1"), ("retries", "0")]);
    let mut sink = SinkHarness::open(&factory, settings, 1).await;
    let is_withheld = async |sink: &SinkHarness<'_>, code| {
        let control = CommitControl::default();
        error_of(sink.try_publish_under(&control).await, code);
        control.is_withheld(Some(SubtaskIndex(0)))
    };

    sink.write(0, vec![1]).await;
    sink.run(&[CHECKPOINT], |_| ()).await;
    proxy.disturb(1);
    assert!(!is_withheld(&sink, "database-unreachable").await);
    sink.run(&[PUBLISH], |_| ()).await;

    sink.write(0, vec![2, 13]).await;
    sink.run(&[CHECKPOINT], |_| ()).await;
    assert!(is_withheld(&sink, crate::dialect::CONSTRAINT).await);
    assert_eq!(database.numbers(ROWS), [1]);
}

async fn savepoint_is_published_once_by_the_old_job_or_the_new(database: Database) {
    let factory = JdbcSink::default();
    database.sql(&format!("{TABLE}; CREATE TABLE other (k BIGINT, n BIGINT)"));
    let settings = |table| database.settings(table, &[("slots", "1"), ("retries", "1")]);
    let mut old = SinkHarness::open(&factory, settings("t"), 1).await;
    old.write(0, vec![1]).await;
    old.run(&[CHECKPOINT], |_| ()).await;
    old.write(0, vec![2]).await;
    let savepoint = old.savepoint().await;
    old.run(&[PUBLISH], |_| ()).await;

    let mut new = SinkHarness::begin_with(&factory, settings("t"), (&savepoint, 2)).await;
    assert_eq!((new.job, database.numbers(ROWS)), (JobId(2), vec![1, 2]));
    SinkHarness::begin_with(&factory, settings("other"), (&savepoint, 3)).await;
    assert_eq!(database.numbers("SELECT n FROM other ORDER BY n"), [1, 2]);

    // Two jobs write one table.
    old.write(0, vec![3]).await;
    new.write(0, vec![4]).await;
    tokio::join!(old.end(false), new.end(false));
    assert_eq!(database.numbers(ROWS), [1, 2, 3, 4]);
}

/// It has the lock of its slot, and with PostgreSQL it is in the middle of a `COPY`.
async fn frozen_publisher_is_shut_out(database: Database) {
    let factory = JdbcSink::default();
    database.sql(TABLE);
    let in_copy = |request: &[u8]| request.windows(6).any(|bytes| bytes == b"77777\n");
    let in_insert = |request: &[u8]| request.windows(3).any(|bytes| bytes == b"`n`");
    let is_hit = database.pick::<fn(&[u8]) -> bool>(in_copy, in_insert);
    let proxy = RequestProxy::start(database.address(), is_hit, Disturbance::Frozen).await;
    let url = database.url_at(proxy.address());
    let settings = |timeout| {
        database.settings("t", &[("url", &url), ("slots", "1"), ("retries", "1"), ("timeout", timeout)])
    };
    let mut frozen = SinkHarness::open(&factory, settings(database.pick("30 s", "10 s")), 1).await;
    let mut next = SinkHarness::open(&factory, settings(database.pick("10 s", "30 s")), 1).await;
    for sink in [&mut frozen, &mut next] {
        sink.write(0, vec![77777]).await;
        sink.run(&[CHECKPOINT], |_| ()).await;
    }
    proxy.disturb(1);
    let taking_over = async {
        proxy.disturbed().await;
        while let Err(error) = next.try_publish().await {
            assert_eq!(error.code, "database-unreachable", "{error:?}");
        }
    };
    tokio::select! {
        ended = frozen.try_publish() => panic!("it is frozen: {ended:?}"),
        done = tokio::time::timeout(std::time::Duration::from_secs(60), taking_over) => done.unwrap(),
    }
    assert_eq!(database.numbers(ROWS), [77777]);
}

/// Somebody has the lock of a slot in a transaction that they forgot. It is not for the sink to end that.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn session_of_another_program_is_not_ended() {
    let factory = JdbcSink::default();
    let database = Database::Postgres(weir_testkit::PostgresServer::start());
    database.sql(TABLE);
    let settings = database.settings("t", &[("slots", "1")]);
    SinkHarness::open(&factory, settings.clone(), 1).await;
    let (address, slot) = (checked(&settings, Address::read).unwrap(), "SELECT slot FROM weir_commits");
    let (mut person, mut sink) = (Link::open(&address).await.unwrap(), Link::open(&address).await.unwrap());
    person.run(&format!("SET application_name = 'psql'; BEGIN; {slot} FOR UPDATE")).await.unwrap();
    let name = weir_postgres::TableName { schema: None, name: "weir_commits".to_owned() };
    let commits = sink.session.describe(&name).await.unwrap().unwrap();
    sink.session.end_stalled(&commits, &database.sql(slot), std::time::Duration::ZERO).await.unwrap();
    person.run("COMMIT").await.expect("the session is still there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn publisher_keeps_its_connection_while_it_is_used() {
    let (factory, database) =
        (JdbcSink::default(), Database::Postgres(weir_testkit::PostgresServer::start()));
    database.sql("CREATE TABLE t (k BIGINT, n BIGINT, pid INT DEFAULT pg_backend_pid())");
    let settings = database.settings("t", &[("slots", "1"), ("retries", "0")]);
    let mut sink = SinkHarness::open(&factory, settings, 1).await;
    let sessions = "FROM pg_stat_activity WHERE pid IN (SELECT pid FROM t)";
    let until_closed = async |sink: &mut SinkHarness<'_>, meanwhile: &[SinkStep]| {
        let closed = async {
            while database.numbers(&format!("SELECT COUNT(*) {sessions}")) != [0] {
                sink.run(meanwhile, |_| ()).await;
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), closed).await.expect("the session ends");
    };
    for row in [1, 2, 3] {
        sink.write(0, vec![row]).await;
        sink.run(&[CHECKPOINT, PUBLISH], |_| ()).await;
        if row == 2 {
            // Without a retry, only a new connection can publish the next row.
            database.sql(&format!("SELECT pg_terminate_backend(pid) {sessions}"));
            until_closed(&mut sink, &[]).await;
        }
    }
    assert_eq!(database.numbers("SELECT COUNT(*) FROM t GROUP BY pid ORDER BY MIN(n)"), [2, 1]);
    until_closed(&mut sink, &[SinkStep::Wait]).await;
}

/// After a switchover the old primary may keep its sessions. They answer, and cannot write.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn kept_connections_to_a_former_primary_cost_one_try() {
    let (factory, database) =
        (JdbcSink::default(), Database::Postgres(weir_testkit::PostgresServer::start()));
    database.sql(TABLE);
    let settings = database.settings("t", &[("slots", "1"), ("retries", "1")]);
    let mut sink = SinkHarness::open(&factory, settings, 1).await;
    tokio::try_join!(sink.try_fence(), sink.try_fence()).unwrap();
    database.sql(
        "CREATE TABLE former AS SELECT pid FROM pg_stat_activity WHERE application_name = 'weir';
         CREATE FUNCTION demoted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             IF pg_backend_pid() IN (TABLE former) THEN RAISE read_only_sql_transaction; END IF;
             RETURN NEW; END $$;
         CREATE TRIGGER demoted BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION demoted()",
    );
    sink.write(0, vec![1]).await;
    sink.run(&[CHECKPOINT], |_| ()).await;
    sink.try_publish().await.unwrap();
    assert_eq!(database.numbers(ROWS), [1]);
}
