//! Sources of one job that share a slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use weir_connector_api::OperatorError;
use weir_connector_api::shared_log::LogSeat;
use weir_core::CheckpointId;
use weir_core::random::{Random, SplitMix64};
use weir_testkit::PostgresServer;
use weir_testkit::source_contract::SettingsMap;

use crate::inspect::{CHANGED, SETUP};
use crate::position::Lsn;
use crate::tests::{DEADLINE, Job, Saved, WAITING_FOR_SLOT, connect, create, server, settings, until, with};

/// The sources of a job, whose barriers are aligned.
pub struct Group {
    pub jobs: Vec<Job>,
    cut: CheckpointId,
}

impl Group {
    /// Submits all at once, as the coordinator does.
    pub async fn submit(all: &[SettingsMap]) -> Group {
        let submit = |given: SettingsMap| tokio::spawn(async move { Job::submit(&given).await.unwrap() });
        let mut jobs = Vec::new();
        for submission in Vec::from_iter(all.iter().cloned().map(submit)) {
            jobs.push(submission.await.unwrap());
        }
        Group::of(jobs)
    }

    /// Seats sources that have no readers.
    pub fn of(mut jobs: Vec<Job>) -> Group {
        LogSeat::all(jobs.len()).into_iter().zip(&mut jobs).for_each(|(seat, job)| job.seat = Some(seat));
        Group { jobs, cut: CheckpointId(0) }
    }

    pub async fn read_until(&mut self, mut is_done: impl FnMut(&[Job]) -> bool) {
        let read = async {
            while !is_done(&self.jobs) {
                for job in &mut self.jobs {
                    job.poll().await.unwrap();
                }
            }
        };
        tokio::time::timeout(DEADLINE, read).await.expect("the sources get there");
    }

    /// Reads until a source fails.
    async fn failure(&mut self) -> OperatorError {
        let read = async {
            loop {
                for job in &mut self.jobs {
                    if let Err(error) = job.poll().await {
                        return error;
                    }
                }
            }
        };
        tokio::time::timeout(DEADLINE, read).await.expect("a source fails")
    }

    pub async fn catch_up(&mut self, server: &PostgresServer) {
        let end = Lsn::parse(&server.psql("SELECT pg_current_wal_flush_lsn()")).unwrap();
        self.read_until(|jobs| jobs.iter().all(|job| job.seen.is_released && job.is_past(end))).await;
    }

    /// A source that has sent its barrier is not read until all have.
    pub async fn checkpoint(&mut self) -> Vec<Saved> {
        self.cut.0 += 1;
        let mut saved: Vec<Option<Saved>> = vec![None; self.jobs.len()];
        let take = async {
            while saved.iter().any(Option::is_none) {
                for (job, saved) in self.jobs.iter_mut().zip(&mut saved).filter(|(_, saved)| saved.is_none())
                {
                    let seat = job.seat.clone().unwrap();
                    seat.ask_for_cut(self.cut);
                    job.poll().await.unwrap();
                    if seat.is_at(self.cut) {
                        *saved = Some(job.checkpoint());
                        seat.pass(self.cut);
                    }
                }
            }
        };
        tokio::time::timeout(DEADLINE, take).await.expect("all reach the cut");
        saved.into_iter().flatten().collect()
    }

    pub fn complete(&mut self, saved: &[Saved]) {
        self.jobs.iter_mut().zip(saved).for_each(|(job, saved)| job.complete(saved));
    }

    /// Goes back to a checkpoint, with more sources.
    pub fn restore(mut self, saved: &[Saved], added: impl IntoIterator<Item = Job>) -> Group {
        self.jobs.iter_mut().zip(saved).for_each(|(job, saved)| drop(job.restore(saved)));
        Group::of(self.jobs.into_iter().chain(added).collect())
    }

    /// Ends the job at a checkpoint.
    async fn stop(mut self, server: &PostgresServer) -> Group {
        let saved = self.checkpoint().await;
        let stopped = self.restore(&saved, []);
        until(server, "SELECT count(*) = 0 FROM pg_locks WHERE locktype = 'advisory'").await;
        stopped
    }
}

/// Settings for a new table in the slot `shop`.
pub fn table(server: &PostgresServer, name: &str) -> SettingsMap {
    create(server, name, "n int");
    with(&settings(server, name, &["id INT", "n INT"], 1), &[("slot_name", "shop")])
}

const CONFIRMED: &str = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'shop'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_have_whole_transactions_of_all_tables_also_after_restarts() {
    let database = server(&[]);
    let all = [table(&database, "orders"), table(&database, "items")];
    let (mut group, mut random) = (Group::submit(&all).await, SplitMix64::new(1));
    group.jobs[1].batch_rows = 3;
    group.catch_up(&database).await;
    let (client, is_stopped) = (connect(&all[0]).await, Arc::new(AtomicBool::new(false)));
    let goes_on = {
        let is_stopped = Arc::clone(&is_stopped);
        move |_: &u32| !is_stopped.load(Relaxed)
    };
    let writer = tokio::spawn(async move {
        for id in (0..).take_while(goes_on) {
            let items = format!("INSERT INTO items SELECT {id} * 10 + n, {id} FROM generate_series(0, 9) n");
            let transaction = format!("INSERT INTO orders VALUES ({id}); SELECT pg_sleep(0.03); {items}");
            client.batch_execute(&transaction).await.unwrap();
        }
    });
    for round in 0..12 {
        let count = group.jobs[1].seen.rows.len() + 1 + (random.next_u64() % 30) as usize;
        group.read_until(|jobs| jobs[1].seen.rows.len() >= count).await;
        let saved = group.checkpoint().await;
        assert_eq!(saved[0].seen.rows.len() * 10, saved[1].seen.rows.len());
        assert_eq!(saved[0].position().unwrap().lsn, saved[1].position().unwrap().lsn);
        assert_eq!(database.psql("SELECT count(*) FROM pg_replication_slots"), "1");
        if round % 2 == 0 {
            group.complete(&saved);
        }
        if round % 3 == 0 {
            group = group.restore(&saved, []);
        }
    }
    is_stopped.store(true, Relaxed);
    writer.await.unwrap();
    group.catch_up(&database).await;
    group.jobs[0].assert_rows(&database, "SELECT * FROM orders");
    group.jobs[1].assert_rows(&database, "SELECT * FROM items");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_table_joins_after_its_snapshot_while_the_others_go_on() {
    let database = server(&[]);
    let mut group = Group::submit(&[table(&database, "old")]).await;
    group.catch_up(&database).await;
    let group = group.stop(&database).await;
    // The new publication is younger than this change.
    database.psql("INSERT INTO old VALUES (1, 1)");
    let given = with(&table(&database, "new"), &[("publication", "later")]);
    database.psql("INSERT INTO new SELECT generate_series(1, 20), 0");
    let mut added = Job::submit(&given).await.unwrap();
    added.batch_rows = 1;
    let mut group = group.restore(&[], [added]);
    group.read_until(|jobs| !jobs[1].seen.rows.is_empty()).await;
    database.psql("UPDATE new SET n = 1; INSERT INTO old VALUES (2, 2)");
    group.jobs[0].catch_up(&database).await;
    let saved = group.checkpoint().await;
    group.complete(&saved);
    let held = saved[1].position().unwrap();
    assert!(held.snapshot_key().is_some() && held.lsn < saved[0].position().unwrap().lsn);
    until(&database, &format!("SELECT ({CONFIRMED}) = '{}'", held.lsn)).await;
    let gauge = |name| group.jobs[1].gauges.all().iter().find(|(gauge, _)| gauge.metric == name).unwrap().1;
    assert_eq!(gauge("isSnapshotting"), 1.0);

    group.catch_up(&database).await;
    let gauge = |name| group.jobs[1].gauges.all().iter().find(|(gauge, _)| gauge.metric == name).unwrap().1;
    assert_eq!((gauge("isSnapshotting"), gauge("snapshotRowsRead")), (0.0, 20.0));
    // One table is scanned, and the other gets nothing twice.
    database.psql("ALTER TABLE new ALTER n TYPE int2; UPDATE new SET n = 2; INSERT INTO old VALUES (3, 3)");
    group.catch_up(&database).await;
    assert_eq!(group.jobs[0].seen.changes, ["+I 1,1", "+I 2,2", "+I 3,3"]);
    group.jobs[1].assert_rows(&database, "SELECT * FROM new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_begins_before_a_publication_exists() {
    let database = server(&[]);
    let mut group = Group::submit(&[table(&database, "old")]).await;
    group.catch_up(&database).await;
    let behind = group.checkpoint().await;
    let group = group.stop(&database).await;
    database.psql("INSERT INTO old VALUES (1, 1)");
    let added = Job::submit(&with(&table(&database, "new"), &[("publication", "later")])).await.unwrap();
    let mut group = group.restore(&[], [added]);
    group.catch_up(&database).await;
    let saved = [behind[0].clone(), group.checkpoint().await.remove(1)];
    database.psql("INSERT INTO new VALUES (2, 2); INSERT INTO old VALUES (3, 3)");
    let mut group = group.restore(&saved, []);
    group.catch_up(&database).await;
    assert_eq!(group.jobs[0].seen.changes, ["+I 1,1", "+I 3,3"]);
    assert_eq!(group.jobs[1].seen.changes, ["+I 2,2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_tables_than_slots_senders_and_connections_need_one_slot_name() {
    let database = server(&["max_replication_slots=3", "max_wal_senders=6", "max_connections=12"]);
    let all = Vec::from_iter((0..14).map(|number| table(&database, &format!("t{number}"))));
    let apart = ["a", "b", "c"].map(|slot| with(&all[0], &[("slot_name", slot)]));
    let (one, two, three) =
        tokio::join!(Job::submit(&apart[0]), Job::submit(&apart[1]), Job::submit(&apart[2]));
    let refusal = one.and(two).and(three).err().unwrap();
    assert!(refusal.code == SETUP && refusal.message.contains("one 'slot.name'"), "{refusal}");

    let insert = |id| {
        database.psql(&String::from_iter((0..14).map(|n| format!("INSERT INTO t{n} VALUES ({id}, 0);"))))
    };
    insert(1);
    let starts = ["initial", "initial", "latest-offset"].into_iter().cycle();
    let all = Vec::from_iter(all.iter().zip(starts).map(|(given, start)| with(given, &[("start", start)])));
    let mut group = Group::submit(&all).await;
    group.catch_up(&database).await;
    insert(2);
    group.catch_up(&database).await;
    for (number, job) in group.jobs.iter().enumerate() {
        assert_eq!(job.seen.changes, ["+I 1,0", "+I 2,0"][usize::from(number % 3 == 2)..]);
    }
    until(&database, "SELECT count(*) = 2 FROM pg_stat_activity WHERE application_name LIKE 'weir%'").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoint_at_the_start_confirms_nothing_before_the_log_is_checked() {
    let database = server(&[]);
    let all = ["a", "b"].map(|name| with(&table(&database, name), &[("publication", name)]));
    let mut group = Group::submit(&all).await;
    group.catch_up(&database).await;
    database.psql("INSERT INTO b VALUES (1, 1)");
    database.psql("INSERT INTO a SELECT generate_series(1, 5000), 1");
    group.catch_up(&database).await;
    let mut group = group.stop(&database).await;
    for job in &mut group.jobs {
        job.open().await.unwrap();
        let saved = job.checkpoint();
        job.complete(&saved);
    }
    database.psql("INSERT INTO b VALUES (2, 2)");
    group.catch_up(&database).await;
    assert_eq!(group.jobs[1].seen.changes, ["+I 1,1", "+I 2,2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_stops_if_another_publication_sends_its_changes_as_those_of_its_parent() {
    let database = server(&[]);
    database.psql(
        "CREATE TABLE parent (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
        CREATE TABLE part PARTITION OF parent DEFAULT;
        ALTER TABLE parent REPLICA IDENTITY FULL; ALTER TABLE part REPLICA IDENTITY FULL",
    );
    let other = table(&database, "other");
    let part = with(&other, &[("table_name", "part"), ("publication", "own")]);
    let mut group = Group::submit(&[other, part]).await;
    group.catch_up(&database).await;
    database.psql("ALTER PUBLICATION shop ADD TABLE parent");
    database.psql("INSERT INTO part VALUES (1, 1)");
    for _attempt in 0..2 {
        let saved = Vec::from_iter(group.jobs.iter().map(Job::checkpoint));
        let error = group.failure().await;
        assert!(error.code == SETUP && error.message.contains("of part as those of parent"), "{error}");
        assert!(group.jobs[1].seen.changes.is_empty());
        group = group.restore(&saved, []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_table_misses_nothing_of_a_transaction_that_was_open_as_it_was_published() {
    let database = server(&[]);
    let (old, new) = (table(&database, "old"), table(&database, "new"));
    let mut group = Group::submit(&[old]).await;
    group.catch_up(&database).await;
    let group = group.stop(&database).await;
    // The stream skips both, and the server notes that the table is not published.
    database.psql("INSERT INTO new VALUES (0, 0); TRUNCATE new");
    let writer = connect(&new).await;
    writer.batch_execute("BEGIN; INSERT INTO new VALUES (1, 1)").await.unwrap();
    let mut group = group.restore(&[], [Job::submit(&new).await.unwrap()]);
    group.read_until(|_| database.psql(WAITING_FOR_SLOT) == "1").await;
    database.psql("INSERT INTO old VALUES (1, 1)");
    group.read_until(|jobs| jobs[0].seen.rows.len() == 1).await;
    let saved = group.checkpoint().await;
    group.complete(&saved);
    writer.batch_execute("INSERT INTO new VALUES (2, 2); COMMIT").await.unwrap();
    group.catch_up(&database).await;
    database.psql("INSERT INTO new VALUES (3, 3)");
    group.catch_up(&database).await;
    assert_eq!(group.jobs[1].seen.changes, ["+I 1,1", "+I 2,2", "+I 3,3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_table_without_a_snapshot_gets_no_part_of_a_transaction() {
    for publication in ["shop", "later"] {
        let database = server(&[]);
        let (old, new) = (table(&database, "old"), table(&database, "new"));
        let mut group = Group::submit(&[old]).await;
        group.catch_up(&database).await;
        let group = group.stop(&database).await;
        let writer = connect(&new).await;
        writer.batch_execute("BEGIN; INSERT INTO new VALUES (1, 1)").await.unwrap();
        let given = with(&new, &[("start", "latest-offset"), ("publication", publication)]);
        let submission = tokio::spawn(async move { Job::submit(&given).await.unwrap() });
        until(&database, &format!("SELECT ({WAITING_FOR_SLOT}) = 1")).await;
        writer.batch_execute("INSERT INTO new VALUES (2, 2); COMMIT").await.unwrap();
        let mut group = group.restore(&[], [submission.await.unwrap()]);
        database.psql("INSERT INTO new VALUES (3, 3); INSERT INTO old VALUES (4, 4)");
        group.catch_up(&database).await;
        assert_eq!(group.jobs[0].seen.changes, ["+I 4,4"]);
        assert_eq!(group.jobs[1].seen.changes, ["+I 3,3"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncation_that_cascades_stops_the_source_that_does_not_ignore_it() {
    let database = server(&[]);
    let all = [with(&table(&database, "orders"), &[("truncate", "ignore")]), table(&database, "items")];
    database.psql("ALTER TABLE items ADD FOREIGN KEY (n) REFERENCES orders");
    let mut group = Group::submit(&all).await;
    group.catch_up(&database).await;
    database.psql("TRUNCATE orders CASCADE");
    let error = group.failure().await;
    assert!(error.code == CHANGED && error.message.contains("items"), "{error}");
}

/// Reads the 50,000 rows of the second source. The first is polled only when they pause: it has no rows to
/// wait for, but its positions fill its queue, which would hold the log up.
async fn read_backlog(group: &mut Group) {
    let read = async {
        while group.jobs[1].seen.rows.len() < 50000 {
            if !group.jobs[1].poll().await.unwrap() {
                group.jobs[0].poll().await.unwrap();
            }
        }
    };
    tokio::time::timeout(DEADLINE, read).await.expect("the backlog is read");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_is_stalled_while_it_skips_the_log_that_another_catches_up_on() {
    let database = server(&[]);
    let mut group = Group::submit(&[table(&database, "ahead"), table(&database, "behind")]).await;
    group.catch_up(&database).await;
    let earlier = group.checkpoint().await;
    database.psql("INSERT INTO behind SELECT generate_series(1, 50000), 0");
    database.psql("INSERT INTO ahead VALUES (1, 1)");
    read_backlog(&mut group).await;
    group.catch_up(&database).await;
    let saved = [group.checkpoint().await.remove(0), earlier[1].clone()];
    let mut group = group.restore(&saved, []);
    group.read_until(|jobs| jobs[1].seen.rows.len() > 200).await;
    assert!(group.jobs[0].stall().is_on());
    read_backlog(&mut group).await;
    group.read_until(|jobs| !jobs[0].stall().is_on()).await;
}
