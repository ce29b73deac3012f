//! Generators in a rebuild. A round has the splits of the serving run, and makes their rows again, at full
//! speed. Nothing expires.

use async_trait::async_trait;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{Result, SettingsMap, Split};
use weir_connector_kit::served_splits::ServedSplits;
use weir_core::{Settings, SplitIndex};

/// How many rows of a split come before its position.
pub(crate) type RowsBefore = fn(&Split) -> u64;

/// How many rows of a split a round reads. A new source has a history only if it is bounded.
pub(crate) fn rows_max(
    round: &ServedSplits,
    split: SplitIndex,
    rows_before: RowsBefore,
    is_bounded: bool,
) -> u64 {
    round.get(split).map_or(if is_bounded { u64::MAX } else { 0 }, |served| rows_before(&served.split))
}

/// The [`Replay`] of a kind of generator.
pub(crate) struct GeneratorReplay {
    pub(crate) rows_before: RowsBefore,
    /// Whether it ends with these settings.
    pub(crate) is_bounded: fn(&Settings<'_>) -> bool,
}

#[async_trait]
impl Replay for GeneratorReplay {
    async fn history(&self, _: ReplayRequest<'_>) -> Result<History> {
        Ok(History::default())
    }

    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        Ok(ServedSplits(request.served.unwrap_or_default().to_vec()).added_to(request.settings))
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let settings = Settings::new("", round_settings);
        let round = ServedSplits::read(&settings).unwrap_or_default();
        let is_bounded = (self.is_bounded)(&settings);
        let rows_before = |saved: &SavedSplit| (self.rows_before)(&saved.split);
        let is_read = |saved: &SavedSplit| {
            saved.is_finished
                || rows_before(saved) >= rows_max(&round, saved.split.index, self.rows_before, is_bounded)
        };
        ReplayProgress {
            read: built.iter().map(rows_before).sum(),
            total: round.0.iter().map(rows_before).sum(),
            unit: "rows",
            is_done: !built.is_empty() && built.iter().all(is_read),
        }
    }

    async fn check_rewind(&self, _: &SettingsMap, _: &[SavedSplit]) -> Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_api::SourceFactory;
    use weir_core::Value;
    use weir_testkit::replay_contract::SourceRun;

    use crate::datagen::DatagenSource;
    use crate::faker::FakerSource;
    use crate::nexmark::NexmarkSource;

    #[tokio::test]
    async fn rounds_and_the_next_run_make_each_row_once() {
        let schema =
            |columns: &[&str]| ("schema", Value::List(columns.iter().map(|&text| text.into()).collect()));
        let name = Value::from([("name", Value::from([("expression", "#{Name.firstName}".into())]))]);
        let kinds: [(&dyn SourceFactory, Value); 3] = [
            (&DatagenSource, [schema(&["n BIGINT", "t TIMESTAMP"]), ("rows", 300.into())].into()),
            (&FakerSource, [schema(&["name STRING"]), ("fields", name), ("rows", 300.into())].into()),
            (&NexmarkSource, [("table", "bid".into()), ("events", 300.into()), ("pace", 100.into())].into()),
        ];
        for (factory, settings) in kinds {
            let run = || SourceRun::new(factory, settings.as_map().expect("a map").clone());
            let (mut served, mut build, mut new_source) = (run(), run(), run());
            build.batch_rows = 100;
            for row_count in [0, 20, 150] {
                served.read_until(row_count).await;
                build.round(Some(&served), None).await.expect("reads");
                assert_eq!(build.sorted_rows(), served.sorted_rows());
            }
            served.read_until(usize::MAX).await;
            build.read_until(usize::MAX).await;
            new_source.round(None, None).await.expect("reads");
            assert_eq!(
                [build.sorted_rows(), new_source.sorted_rows()],
                [served.sorted_rows(), served.sorted_rows()]
            );
        }
    }
}
