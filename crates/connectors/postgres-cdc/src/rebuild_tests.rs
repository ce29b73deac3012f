//! Rounds of a rebuild beside a serving run, and the handover to the job's own slot.

use weir_connector_api::replay::{Replay, ReplayRequest, SavedSplit};
use weir_testkit::PostgresServer;
use weir_testkit::source_contract::SettingsMap;

use crate::PostgresCdcSource;
use crate::inspect::{CHANGED, SETUP};
use crate::shared_tests::{Group, table};
use crate::slot::{IN_USE, LOST};
use crate::tests::{Job, Saved, WAITING_FOR_SLOT, connect, server, until, with};

const SOURCE: PostgresCdcSource = PostgresCdcSource;
const SLOTS: &str = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";

fn splits(saved: &Saved) -> Vec<SavedSplit> {
    saved.splits.iter().map(|split| SavedSplit { split: split.clone(), is_finished: false }).collect()
}

/// The rebuild of one source.
pub struct Build {
    settings: SettingsMap,
    served: Option<Vec<SavedSplit>>,
    job: Option<Job>,
}

impl Build {
    pub fn of(settings: &SettingsMap) -> Build {
        Build { settings: settings.clone(), served: None, job: None }
    }

    fn request(&self) -> ReplayRequest<'_> {
        static UID: std::sync::LazyLock<weir_core::OperatorUid> = std::sync::LazyLock::new(|| "t".into());
        let (settings, served) = (&self.settings, self.served.as_deref());
        ReplayRequest {
            uid: &UID,
            settings,
            served,
            served_settings: served.and(Some(settings)),
            since_unix_us: None,
            scratch_name: "scratch",
        }
    }

    /// Runs a round, and returns its last checkpoint.
    pub async fn round(&mut self, served: Option<&Saved>) -> Saved {
        self.served = served.map(splits);
        let settings = SOURCE.round_settings(self.request()).await.unwrap();
        let mut job = match self.job.take() {
            Some(job) => job,
            None => Job::submit(&settings).await.unwrap(),
        };
        (job.settings, job.seen.is_at_end) = (settings, false);
        job.read_until(|job| job.seen.is_at_end).await;
        // It reads no further, however long it runs.
        for _ in 0..10 {
            assert!(!job.poll().await.unwrap());
        }
        let built = job.checkpoint();
        assert!(SOURCE.progress(&job.settings, &splits(&built)).is_done);
        job.restore(&built);
        self.job = Some(job);
        built
    }

    pub fn is_ahead(&self, built: &Saved) -> bool {
        SOURCE.is_ahead(&splits(built), self.served.as_ref().unwrap())
    }

    /// The source of the next ordinary run.
    pub async fn take_over(mut self, mut built: Saved) -> Job {
        let mut resumed = splits(&built);
        for _repetition in 0..2 {
            SOURCE.resume(self.request(), &mut resumed).await.unwrap();
        }
        for _repetition in 0..2 {
            SOURCE.release(self.request()).await.unwrap();
        }
        built.splits = resumed.into_iter().map(|saved| saved.split).collect();
        let mut job = self.job.take().unwrap();
        job.restore(&built);
        job.settings = self.settings;
        job
    }
}

async fn confirm(job: &mut Job, database: &PostgresServer) -> Saved {
    job.catch_up(database).await;
    let saved = job.checkpoint();
    job.complete(&saved);
    let lsn = saved.position().unwrap().lsn;
    let confirmed = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'shop'";
    until(database, &format!("SELECT ({confirmed}) = '{lsn}'")).await;
    saved
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rounds_read_exactly_up_to_the_serving_run_even_within_a_transaction() {
    let database = server(&[]);
    let given = table(&database, "t");
    database.psql("INSERT INTO t VALUES (1, 1), (2, 2); ANALYZE t");
    let mut serving = Job::submit(&given).await.unwrap();
    serving.batch_rows = 1;
    let (first, mut build) = (confirm(&mut serving, &database).await, Build::of(&given));
    assert!(SOURCE.history(build.request()).await.unwrap().is_snapshot);
    let unread = SOURCE.progress(&SOURCE.round_settings(build.request()).await.unwrap(), &[]);
    assert_eq!((unread.read, unread.total, unread.is_done), (0, 2, false));
    database.psql("DELETE FROM t WHERE id = 1");
    let built = build.round(Some(&first)).await;
    assert!(build.is_ahead(&built) && built.seen.changes == ["+I 2,2"]);
    SOURCE.check_rewind(&given, &splits(&first)).await.unwrap();

    database.psql("INSERT INTO t VALUES (3, 3)");
    let second = confirm(&mut serving, &database).await;
    assert_eq!(SOURCE.check_rewind(&given, &splits(&first)).await.unwrap_err().code, LOST);
    database.psql("INSERT INTO t VALUES (4, 4), (5, 5), (6, 6)");
    let built = build.round(Some(&second)).await;
    assert!(!build.is_ahead(&built) && built.seen.rows == second.seen.rows);

    serving.read_until(|job| job.seen.rows.len() == 4).await;
    let cut = serving.checkpoint();
    drop(serving);
    for _round in 0..2 {
        let built = build.round(Some(&cut)).await;
        assert!(!build.is_ahead(&built) && built.seen.rows == cut.seen.rows);
    }
    let built = build.job.as_ref().unwrap().checkpoint();
    let mut next = build.take_over(built).await;
    next.catch_up(&database).await;
    assert_eq!(next.seen.changes, ["+I 2,2", "+I 3,3", "+I 4,4", "+I 5,5", "+I 6,6"]);
    assert_eq!(database.psql(SLOTS), "shop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn table_that_is_read_again_passes_its_truncation_and_the_other_misses_nothing() {
    let database = server(&[]);
    let all = [table(&database, "t"), table(&database, "other")];
    database.psql("INSERT INTO t VALUES (1, 1)");
    let mut group = Group::submit(&all).await;
    group.catch_up(&database).await;
    let (served, kept) = (group.jobs[0].checkpoint(), group.jobs[1].checkpoint());
    database.psql("INSERT INTO other VALUES (1, 1); TRUNCATE t; INSERT INTO t VALUES (2, 2)");
    let error = group.jobs[0].failure().await;
    assert!(error.code == CHANGED && SOURCE.is_cured_by_snapshot(error.code, &error.message), "{error}");
    assert!(error.message.contains("weir reread"), "{error}");
    let mut other = group.jobs.remove(1);
    drop((group, other.restore(&kept)));
    other.seat = None;

    let mut build = Build::of(&all[0]);
    let built = build.round(Some(&served)).await;
    database.psql("INSERT INTO t VALUES (3, 3)");
    let mut group = Group::of(vec![build.take_over(built).await, other]);
    group.catch_up(&database).await;
    assert_eq!(group.jobs[0].seen.changes, ["+I 2,2", "+I 3,3"]);
    assert_eq!(group.jobs[1].seen.changes, ["+I 1,1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_without_a_slot_gets_a_copy_of_the_scratch_slot() {
    let database = server(&[]);
    let given = table(&database, "t");
    let latest = Build::of(&with(&given, &[("start", "latest-offset")]));
    assert!(SOURCE.history(latest.request()).await.unwrap().expired.is_some());
    SOURCE.release(latest.request()).await.unwrap();
    let mut build = Build::of(&given);
    database.psql("INSERT INTO t VALUES (1, 1)");
    build.round(None).await;
    database.psql("INSERT INTO t VALUES (2, 2)");
    let built = build.round(None).await;
    assert_eq!(built.seen.rows.len(), 2);
    database.psql("INSERT INTO t VALUES (3, 3)");
    let mut next = build.take_over(built).await;
    next.catch_up(&database).await;
    assert_eq!(next.seen.changes, ["+I 1,1", "+I 2,2", "+I 3,3"]);
    assert_eq!(database.psql(SLOTS), "shop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn build_that_is_given_up_while_its_slot_waits_for_a_transaction_leaves_none() {
    let database = server(&[]);
    let build = Build::of(&table(&database, "t"));
    let writer = connect(&build.settings).await;
    writer.batch_execute("BEGIN; INSERT INTO t VALUES (1, 1)").await.unwrap();
    let mut round = Job::submit(&SOURCE.round_settings(build.request()).await.unwrap()).await.unwrap();
    round.read_until(|_| database.psql(WAITING_FOR_SLOT) == "1").await;
    drop(round);
    SOURCE.release(build.request()).await.unwrap();
    assert_eq!(database.psql(SLOTS), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_lacks_the_history_of_a_source_that_keeps_truncated_rows() {
    let database = server(&[]);
    let given = table(&database, "t");
    let served = Some(splits(&Job::submit(&given).await.unwrap().checkpoint()));
    let keeping = with(&given, &[("truncate", "ignore")]);
    let cases = [(&given, &served, false), (&keeping, &None, false), (&keeping, &served, true)];
    for (settings, served, has_expired) in cases {
        let build = Build { served: served.clone(), ..Build::of(settings) };
        assert_eq!(SOURCE.history(build.request()).await.unwrap().expired.is_some(), has_expired);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slot_of_another_reader_is_refused_before_the_handover() {
    let database = server(&[]);
    let given = table(&database, "t");
    database.psql("SELECT pg_create_physical_replication_slot('standby')");
    let physical = Build::of(&with(&given, &[("slot_name", "standby")]));
    assert_eq!(SOURCE.history(physical.request()).await.unwrap_err().code, SETUP);

    let (mut build, program) = (Build::of(&given), connect(&given).await);
    program.batch_execute("SELECT pg_advisory_lock(x'57454952'::int, hashtext('shop'))").await.unwrap();
    assert_eq!(SOURCE.history(build.request()).await.unwrap_err().code, IN_USE);
    program.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();

    // Until the cut, this could be another source of the same job.
    let _other_job = Job::started(&database, &table(&database, "other")).await;
    SOURCE.history(build.request()).await.unwrap();
    let mut built = splits(&build.round(None).await);
    assert_eq!(SOURCE.resume(build.request(), &mut built).await.unwrap_err().code, IN_USE);
}
