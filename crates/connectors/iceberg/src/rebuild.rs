//! `iceberg_source` in a rebuild: where its rounds begin and stop.
//!
//! What began with all rows of a snapshot begins with those of the newest snapshot that the serving run has
//! read whole, as a new job would. Old snapshots expire.

use std::sync::Arc;

use async_trait::async_trait;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{MemoryBudget, Result, SettingsMap, SourceFactory, Split, checked};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::Settings;

use crate::IcebergSource;
use crate::catalog::Table;
use crate::cursor::{Position, Share};
use crate::error::{SNAPSHOT_LOST, save};
use crate::route::Stage;
use crate::source::{ConfiguredIcebergSource, place_of};
use crate::source_settings::Start;

impl IcebergSource {
    fn parse_checked(&self, settings: &SettingsMap) -> Result<ConfiguredIcebergSource> {
        checked(settings, |settings| self.parse(settings))
    }

    /// The splits that a round follows, and the table of a follower that the serving run has. A batch that
    /// has ended, or is new, is read as in a new job.
    async fn served_splits(&self, request: ReplayRequest<'_>) -> Result<(ServedSplits, Option<Arc<Table>>)> {
        let source = self.parse_checked(request.settings)?;
        let mut served = request.served.unwrap_or_default().to_vec();
        let descriptions = Vec::from_iter(served.iter().map(|saved| saved.split.description.clone()));
        let is_new = served.iter().all(|saved| saved.is_finished)
            || self.configure_checked(request.settings)?.check_restore(&descriptions).is_err();
        if is_new {
            let listed = self.configure_checked(request.settings)?.enumerate(1).await?;
            let followers = listed.into_iter().filter(|_| source.settings.is_streaming);
            served = followers.map(|split| SavedSplit { split, is_finished: false }).collect();
        }
        let mut table = None;
        for SavedSplit { split, .. } in &mut served {
            let (mut share, position) = place_of(split)?;
            let bound = match is_new {
                true => Position::at(Stage::After(share.pin.snapshot_id)),
                false => position.resolved(&share),
            };
            if source.settings.is_streaming && !is_new {
                let cursors =
                    source.cursors(std::slice::from_ref(split), (MemoryBudget::unlimited(), 1)).await?;
                let loaded = table.insert(cursors[0].table());
                let is_whole = source.settings.start == Some(Start::WholeTable);
                move_start(&mut share, (loaded, bound), is_whole, request.since_unix_us);
            }
            (split.description, split.position) = (save(&share), Some(save(&bound)));
        }
        Ok((ServedSplits(served), table))
    }

    async fn check(&self, settings: &SettingsMap, splits: &[Split]) -> Result<()> {
        for cursor in self.parse_checked(settings)?.cursors(splits, (MemoryBudget::unlimited(), 1)).await? {
            cursor.check().await?;
        }
        Ok(())
    }
}

/// Lets a follower begin with a whole snapshot, or with the first one since a time.
fn move_start(share: &mut Share, (table, bound): (&Table, Position), is_whole: bool, since_us: Option<i64>) {
    let read = match bound.stage_in(share) {
        Stage::Whole => return,
        Stage::After(read) => read,
        Stage::Within(id) => match table.metadata.snapshot_by_id(id) {
            Some(snapshot) => snapshot.parent_snapshot_id(),
            None => return,
        },
    };
    let Some(increments) = &mut share.increments else { return };
    if is_whole {
        (increments.start, share.pin.snapshot_id) = (Stage::Whole, read);
    } else if let Some(since_us) = since_us {
        let since = table.lineage_of(read).take_while(|snapshot| snapshot.timestamp_ms() * 1000 >= since_us);
        increments.start =
            since.last().map_or(Stage::After(read), |first| Stage::Within(first.snapshot_id()));
    }
}

#[async_trait]
impl Replay for IcebergSource {
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History> {
        let (served, table) = self.served_splits(ReplayRequest { since_unix_us: None, ..request }).await?;
        let is_snapshot =
            matches!(self.parse_checked(request.settings)?.settings.start, None | Some(Start::WholeTable));
        match (self.check(request.settings, &served.unread().unwrap_or_default()).await, table) {
            (Err(error), Some(table)) if error.code == SNAPSHOT_LOST && !is_snapshot => {
                let oldest = table.lineage_of(table.metadata.current_snapshot_id()).last();
                Ok(History {
                    expired: Some(format!("{} has expired snapshots that the job has read", table.name)),
                    complete_since_unix_us: oldest.map(|snapshot| snapshot.timestamp_ms() * 1000),
                    is_snapshot,
                })
            }
            (checked, _) => checked.map(|()| History { is_snapshot, ..History::default() }),
        }
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        Ok(self.served_splits(request).await?.0.added_to(request.settings))
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let round = ServedSplits::read(&Settings::new("", round_settings)).unwrap_or_default();
        round.progress(built, |built, served| match (place_of(built), place_of(served)) {
            (Ok((share, built)), Ok((_, served))) => built.has_reached(&share, &served),
            _ => false,
        })
    }

    async fn check_rewind(&self, settings: &SettingsMap, splits: &[SavedSplit]) -> Result<()> {
        let open = splits.iter().filter(|saved| !saved.is_finished).map(|saved| saved.split.clone());
        self.check(settings, &open.collect::<Vec<_>>()).await
    }
}

#[cfg(test)]
mod tests {
    use weir_testkit::replay_contract::{SourceRun, check_growing_table};
    use weir_testkit::schema;

    use super::*;
    use crate::directory_tests::in_directory;
    use crate::source_settings::TABLE_SCAN;
    use crate::test_table::list;

    #[tokio::test(flavor = "multi_thread")]
    async fn rounds_and_the_next_run_read_each_row_once() {
        let (_directory, table) = in_directory();
        let (factory, mut job) = (table.source(), table.job(1, &schema("n BIGINT")).await);
        job.commit("1 | 2 | 3").await;
        job.commit("4 | 5 | 6").await;
        let batch = table.with("schema", list("n BIGINT"));
        let follower = |strategy: &str| batch.with("streaming", true).with("starting_strategy", strategy);
        let appends = follower("INCREMENTAL_FROM_EARLIEST_SNAPSHOT");
        let sources = [(follower(TABLE_SCAN), 12), (appends, 12), (batch.clone(), 6)];
        let sources = sources.map(|(source, last)| (source.settings.clone(), last));
        let mut runs = check_growing_table(&factory, sources, async |rows| _ = job.commit(rows).await).await;

        let [whole, appends, _] = &mut runs;
        job.commit("13").await;
        appends.read_until(13).await;
        whole.read_until(13).await;
        job.commit("14").await;
        appends.read_until(14).await;
        assert_eq!([whole.history().await.expired, appends.history().await.expired], [None, None]);
        table.expire().await;
        let History { expired, complete_since_unix_us, .. } = appends.history().await;
        assert!(expired.is_some());
        let mut build = SourceRun::new(&factory, appends.settings.clone());
        build.round(Some(appends), complete_since_unix_us).await.expect("reads");
        assert_eq!(build.rows, ["14"]);
    }
}
