//! The rounds of a rebuild.

use tokio::time::timeout;
use weir_connector_api::replay::{Replay, ReplayRequest, SavedSplit};
use weir_connector_api::{Result, SourceEvent, Split};
use weir_postgres::cdc::ROWS;
use weir_testkit::source_contract::SettingsMap;

use super::{DEADLINE, Job, ONE_ROW, PLAIN, assert_stops, server};
use crate::MysqlCdcSource;

on_both_servers!(
    round_ends_exactly_where_the_serving_run_is,
    snapshot_cures_a_truncation_and_a_lost_log,
    job_without_a_snapshot_is_read_again_from_its_start,
    shard_that_is_renamed_within_its_pattern_is_never_read_twice
);

impl Job {
    fn saved(&self) -> Vec<SavedSplit> {
        let positions = self.reader.as_ref().unwrap().positions().unwrap();
        let saved = positions.into_iter().zip(&self.splits).map(|(at, split)| SavedSplit {
            split: Split { position: at.position, ..split.clone() },
            is_finished: at.is_finished,
        });
        saved.collect()
    }

    /// Runs a round of a build, which begins if it has no splits.
    async fn round(&mut self, serving: &Job) -> Result<()> {
        let (uid, served) = ("source".into(), serving.saved());
        let settings = MysqlCdcSource.round_settings(request(&uid, &serving.settings, &served)).await?;
        if self.splits.is_empty() {
            *self = Job::submit(settings).await?;
        } else {
            self.stop();
            self.settings = settings;
        }
        let read = async {
            while !matches!(self.poll().await?, Some(SourceEvent::SplitFinished(ROWS))) {}
            self.poll().await
        };
        assert!(timeout(DEADLINE, read).await.expect("the round ends")?.is_none());
        assert!(
            MysqlCdcSource.progress(&self.settings, &self.saved()).is_done && !self.saved()[0].is_finished
        );
        Ok(())
    }

    /// Goes on after the last round.
    fn take_over(&mut self, serving: &Job) {
        self.stop();
        self.settings = serving.settings.clone();
    }
}

fn request<'a>(
    uid: &'a weir_core::OperatorUid,
    settings: &'a SettingsMap,
    served: &'a [SavedSplit],
) -> ReplayRequest<'a> {
    let (served, served_settings) = (Some(served), Some(settings));
    ReplayRequest { uid, settings, served, served_settings, since_unix_us: None, scratch_name: "scratch" }
}

async fn round_ends_exactly_where_the_serving_run_is(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let mut serving = Job::started(&server, PLAIN, &[]).await;
    server.sql("INSERT INTO t VALUES (2, 2)");
    let mut build = Job::default();
    build.round(&serving).await.unwrap();
    assert!(MysqlCdcSource.is_ahead(&build.saved(), &serving.saved()));

    let rows = Vec::from_iter((3..40).map(|id| format!("({id}, 0)"))).join(", ");
    server.sql(&format!("ALTER TABLE t MODIFY n smallint; INSERT INTO t VALUES {rows}; UPDATE t SET n = 5"));
    // It stops within the insertion, and then within the update.
    for batches in [4, 15] {
        serving.read(&server, batches).await.unwrap();
        assert!(!serving.positions()[0].open.is_empty());
        build.round(&serving).await.unwrap();
        assert_eq!(build.rows, serving.rows);
        assert!(!MysqlCdcSource.is_ahead(&build.saved(), &serving.saved()));
    }
    build.take_over(&serving);
    build.assert_mirrors(&server).await;
}

async fn snapshot_cures_a_truncation_and_a_lost_log(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let mut failed = Job::started(&server, PLAIN, &[]).await;
    server.sql("ALTER TABLE t RENAME COLUMN n TO m");
    failed.catch_up(&server).await.unwrap();
    MysqlCdcSource.check_rewind(&failed.settings, &failed.saved()).await.unwrap();
    server.sql("TRUNCATE t; INSERT INTO t VALUES (2, 3)");
    let error = failed.catch_up(&server).await.unwrap_err();
    assert!(MysqlCdcSource.is_cured_by_snapshot(error.code, &error.message));
    for loses_log in [false, true] {
        if loses_log {
            super::reset_log(&server);
            assert_stops(MysqlCdcSource.check_rewind(&failed.settings, &failed.saved()).await, "lacks");
        }
        let mut build = Job::default();
        build.round(&failed).await.unwrap();
        build.take_over(&failed);
        server.sql("UPDATE t SET m = m + 1");
        build.assert_mirrors(&server).await;
    }
}

async fn job_without_a_snapshot_is_read_again_from_its_start(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let mut serving = Job::started(&server, PLAIN, &[("start", "latest-offset")]).await;
    server.sql("INSERT INTO t VALUES (2, 2); FLUSH BINARY LOGS");
    serving.catch_up(&server).await.unwrap();
    server.sql("INSERT INTO t VALUES (3, 3)");
    let mut build = Job::default();
    build.round(&serving).await.unwrap();
    build.assert_rows("2,2");
    let (uid, served) = ("source".into(), serving.saved());
    let settings = serving.settings.clone();
    let history = async || MysqlCdcSource.history(request(&uid, &settings, &served)).await.unwrap();
    assert_eq!(history().await, Default::default());
    build.stop();
    // A file stays while a reader has it open.
    while server.sql("PURGE BINARY LOGS TO 'log.000002'; SHOW BINARY LOGS").contains("log.000001") {}
    assert!(history().await.expired.is_some());
    // A snapshot would give its targets other rows.
    server.sql("TRUNCATE t");
    let error = serving.catch_up(&server).await.unwrap_err();
    assert_eq!(error.code, "mysql-cdc-changed");
    assert!(!MysqlCdcSource.is_cured_by_snapshot(error.code, &error.message));
}

async fn shard_that_is_renamed_within_its_pattern_is_never_read_twice(options: &[&str]) {
    let server = server(options, ONE_ROW);
    let rotation = "CREATE TABLE fresh LIKE t; RENAME TABLE t TO t1, fresh TO t";
    let detour = "ALTER TABLE t RENAME away; CREATE TABLE t LIKE away; RENAME TABLE away TO t1";
    for (sql, is_running, migrations) in [
        ("RENAME TABLE t TO t1", false, "verify"),
        ("RENAME TABLE t TO t1", false, "trust"),
        ("RENAME TABLE t TO t1", true, "trust"),
        (rotation, false, "verify"),
        (detour, false, "trust"),
    ] {
        server.sql(&format!("DROP TABLE IF EXISTS t1; {ONE_ROW}"));
        let mut job =
            Job::started(&server, PLAIN, &[("table_name", "t1?"), ("migrations", migrations)]).await;
        if !is_running {
            job.stop();
        }
        server.sql(sql);
        let error = job.catch_up(&server).await.unwrap_err();
        assert!(
            error.message.contains("was renamed to") && !error.message.contains("trust"),
            "{sql}: {error}"
        );
        assert!(MysqlCdcSource.is_cured_by_snapshot(error.code, &error.message));

        let mut build = Job::default();
        build.round(&job).await.unwrap();
        build.take_over(&job);
        server.sql("UPDATE t1 SET n = 2");
        while !build.rows.contains("1,2") {
            timeout(DEADLINE, async { while build.poll().await.unwrap().is_none() {} }).await.unwrap();
        }
        build.assert_rows("1,2");
    }
}
