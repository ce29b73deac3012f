//! `delta_source` in a rebuild: where its rounds begin and stop.
//!
//! What began with all rows of a version begins with those of the newest version that the serving run has
//! read whole, as a new job would. Old versions expire, and their files are vacuumed.

use std::sync::Arc;

use async_trait::async_trait;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{MemoryBudget, Result, SettingsMap, SourceFactory, Split, checked};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::Settings;

use crate::DeltaSource;
use crate::cursor::{Cursor, Position, Seen, Share};
use crate::error::{finished, save};
use crate::settings::{SourceSettings, Start};
use crate::source::place_of;
use crate::store::Store;
use crate::version::{Version, commit_path, expired};

impl DeltaSource {
    /// Works on the table, on a thread that may block.
    async fn with_table<T: Send + 'static>(
        &self,
        settings: &SettingsMap,
        work: impl FnOnce(Arc<Store>, SourceSettings) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (settings, environment) = (checked(settings, SourceSettings::read)?, self.environment.clone());
        let open = move || work(Store::open(&settings.location, environment.as_ref())?, settings);
        finished(weir_blocking::spawn(open)).await
    }

    /// The splits that a round follows. A batch that has ended, or is new, is read as in a new job.
    async fn served_splits(&self, request: ReplayRequest<'_>) -> Result<ServedSplits> {
        let mut served = request.served.unwrap_or_default().to_vec();
        let descriptions = Vec::from_iter(served.iter().map(|saved| saved.split.description.clone()));
        let is_new = served.iter().all(|saved| saved.is_finished)
            || self.configure_checked(request.settings)?.check_restore(&descriptions).is_err();
        if is_new {
            let listed = self.configure_checked(request.settings)?.enumerate(1).await?;
            served = listed.into_iter().map(|split| SavedSplit { split, is_finished: false }).collect();
        }
        self.with_table(request.settings, move |store, settings| {
            if is_new && !settings.follows {
                return Ok(ServedSplits::default());
            }
            for SavedSplit { split, .. } in &mut served {
                let (share, position) = place_of(split)?;
                if is_new {
                    split.position =
                        Some(save(&Position::at_appends_of(Version::required(&store)?.number() + 1)));
                } else if share.follows {
                    let start = follower_start(&store, &settings, &share, position)?;
                    split.position = Some(save(&position));
                    split.description = save(&Share { start, ..share });
                }
            }
            Ok(ServedSplits(served))
        })
        .await
    }
}

fn follower_start(
    store: &Store,
    settings: &SourceSettings,
    share: &Share,
    served: Position,
) -> Result<Position> {
    Ok(match (settings.start, served.version.checked_sub(1)) {
        (Start::Rows(_), Some(read)) if !served.is_whole => {
            Position { is_whole: true, seen: Seen::read(store, read)?, ..Position::at_appends_of(read) }
        }
        (Start::Appends(Some(first)), _) if first < share.start.version && !share.start.is_whole => {
            Position::at_appends_of(first)
        }
        _ => share.start,
    })
}

/// Checks that the table has the version of a position, unless that is its next one.
fn check_version(store: &Arc<Store>, settings: &SourceSettings, split: &Split) -> Result<()> {
    let (share, position) = place_of(split)?;
    let memory = MemoryBudget::unlimited().buffer();
    Cursor::new(Arc::clone(store), (share, position), (settings, 1), memory).check_history()?;
    let newest = Version::required(store)?;
    if position.is_whole {
        return newest.back_to(position.version).map(drop);
    }
    if position.version <= newest.number() && store.size(&commit_path(position.version))?.is_none() {
        return Err(expired(store, position.version));
    }
    Ok(())
}

#[async_trait]
impl Replay for DeltaSource {
    /// A first version that has expired is an error: versions are not found by time.
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History> {
        let starts = self.served_splits(request).await?.unread().unwrap_or_default();
        self.with_table(request.settings, move |store, settings| {
            starts.iter().try_for_each(|split| check_version(&store, &settings, split))?;
            Ok(History { is_snapshot: matches!(settings.start, Start::Rows(_)), ..History::default() })
        })
        .await
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        Ok(self.served_splits(request).await?.added_to(request.settings))
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let round = ServedSplits::read(&Settings::new("", round_settings)).unwrap_or_default();
        round.progress(built, |built, served| match (place_of(built), place_of(served)) {
            (Ok((_, built)), Ok((_, served))) => built.has_reached(&served),
            _ => false,
        })
    }

    async fn check_rewind(&self, settings: &SettingsMap, splits: &[SavedSplit]) -> Result<()> {
        let open = Vec::from_iter(splits.iter().filter(|saved| !saved.is_finished).cloned());
        self.with_table(settings, move |store, settings| {
            open.iter().try_for_each(|saved| check_version(&store, &settings, &saved.split))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use weir_testkit::replay_contract::{SourceRun, check_growing_table};
    use weir_testkit::schema;

    use super::*;
    use crate::source_tests::{following, reading};
    use crate::test_table::{Table, assert_fails};

    #[tokio::test(flavor = "multi_thread")]
    async fn rounds_and_the_next_run_read_each_row_once() {
        let (table, factory) = (Table::new(), DeltaSource::default());
        let mut job = table.job(1, &schema("n BIGINT")).await;
        job.commit("1 | 2 | 3").await;
        job.commit("4 | 5 | 6").await;
        let appends = following(&table).with("starting_version", 1);
        let sources = [(following(&table), 12), (appends.clone(), 12), (reading(&table, &["n BIGINT"]), 6)];
        let sources = sources.map(|(source, last)| (source.settings.clone(), last));
        check_growing_table(&factory, sources, async |rows| _ = job.commit(rows).await).await;

        let mut early = SourceRun::new(&factory, appends.settings);
        early.read_until(1).await;
        assert_eq!(early.history().await, History::default());
        table.python("DeltaTable(path).create_checkpoint()");
        (0..2).for_each(|version| {
            std::fs::remove_file(table.path().join(commit_path(version))).expect("removes")
        });
        assert_fails(factory.check_rewind(&early.settings, &early.splits).await, "delta-version-lost", "1");
    }
}
