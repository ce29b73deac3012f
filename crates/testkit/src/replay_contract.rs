//! Runs a source as the jobs of a rebuild do, and checks the contract of its `Replay` on the way.

use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{Result, SourceEvent, SourceFactory, SourceReader, Split};
use weir_core::{OperatorUid, Settings, SplitIndex};

use crate::TestSource;
use crate::source_contract::{SettingsMap, context, lines, poll_once};

/// One source through several jobs, each of which starts from the checkpoint of the one before.
pub struct SourceRun<'f> {
    factory: &'f dyn SourceFactory,
    uid: OperatorUid,
    has_started: bool,
    /// Its ordinary settings.
    pub settings: SettingsMap,
    /// Rows per batch.
    pub batch_rows: usize,
    /// Its last checkpoint.
    pub splits: Vec<SavedSplit>,
    /// All that it has read, as text.
    pub rows: Vec<String>,
}

impl<'f> SourceRun<'f> {
    /// One that has not started.
    pub fn new(factory: &'f dyn SourceFactory, settings: SettingsMap) -> Self {
        let (splits, rows) = (Vec::new(), Vec::new());
        SourceRun { factory, uid: "in".into(), has_started: false, settings, batch_rows: 7, splits, rows }
    }

    /// Runs an ordinary job until there are at least so many rows in all, or its input ends.
    pub async fn read_until(&mut self, row_count: usize) {
        let mut reader = self.open(&self.settings.clone()).await.expect("the reader opens");
        while self.rows.len() < row_count {
            match reader.next().await.expect("reads") {
                SourceEvent::Batch(batch) => self.rows.extend(lines(&batch.records)),
                SourceEvent::EndOfInput => break,
                SourceEvent::Bad(_) | SourceEvent::SplitFinished(_) => {}
            }
        }
        self.checkpoint(reader.as_ref());
    }

    /// Its rows in the order of their texts.
    pub fn sorted_rows(&self) -> Vec<String> {
        let mut rows = self.rows.clone();
        rows.sort();
        rows
    }

    /// What a rebuild would find of the input of this run.
    pub async fn history(&self) -> History {
        self.replay().history(self.request(Some(self), None)).await.expect("it can be read again")
    }

    /// Runs a round up to the checkpoint of a serving run. It is restored once, after its first event.
    ///
    /// **Errors**: those of the source.
    pub async fn round(
        &mut self,
        served: Option<&SourceRun<'_>>,
        since_unix_us: Option<i64>,
    ) -> Result<ReplayProgress> {
        let settings = self.replay().round_settings(self.request(served, since_unix_us)).await?;
        let [ordinary, in_round] = [&self.settings, &settings].map(|given| {
            let given = Settings::new("in", given);
            let properties = self.factory.describe(&given).expect("the settings are right");
            assert_eq!(given.finish(), []);
            (properties.schema, properties.is_bounded)
        });
        assert_eq!(ordinary, in_round, "a round has the plan of an ordinary job");
        let mut reader = self.open(&settings).await?;
        self.read_in_round(reader.as_mut(), 1).await?;
        let row_count = self.replay().progress(&settings, &self.splits).is_done.then_some(self.rows.len());
        reader = self.open(&settings).await?;
        self.read_in_round(reader.as_mut(), usize::MAX).await?;
        assert!(row_count.is_none_or(|count| count == self.rows.len()), "rows came after the round was done");
        let progress = self.replay().progress(&settings, &self.splits);
        assert!(progress.is_done && [0, progress.read].contains(&progress.total), "{progress:?}");
        Ok(progress)
    }

    async fn read_in_round(&mut self, reader: &mut dyn SourceReader, event_count: usize) -> Result<()> {
        let mut open_count = self.splits.iter().filter(|split| !split.is_finished).count();
        for _ in 0..event_count {
            if open_count == 0 {
                assert!(poll_once(reader.next()).await.is_none(), "an event after the bound");
                break;
            }
            match reader.next().await? {
                SourceEvent::Batch(batch) => self.rows.extend(lines(&batch.records)),
                SourceEvent::SplitFinished(_) => open_count -= 1,
                SourceEvent::EndOfInput => panic!("the input of a round has ended"),
                SourceEvent::Bad(_) => {}
            }
        }
        self.checkpoint(reader);
        Ok(())
    }

    fn replay(&self) -> &'f dyn Replay {
        self.factory.replay().expect("the source has a replay")
    }

    fn request<'r>(&'r self, served: Option<&'r SourceRun<'_>>, since: Option<i64>) -> ReplayRequest<'r> {
        ReplayRequest {
            uid: &self.uid,
            settings: &self.settings,
            served: served.map(|served| &served.splits[..]),
            served_settings: served.map(|served| &served.settings),
            since_unix_us: since,
            scratch_name: "scratch",
        }
    }

    async fn open(&mut self, settings: &SettingsMap) -> Result<Box<dyn SourceReader>> {
        let mut found = Vec::new();
        if !std::mem::replace(&mut self.has_started, true) {
            found = self.factory.configured(settings).enumerate(2).await?;
        } else if self.factory.configured(settings).describe().discovery_interval.is_some() {
            let known = self.splits.iter().map(|saved| saved.split.description.clone()).collect();
            let descriptions = self.factory.configured(settings).discover(known).await?;
            let split =
                |(index, description)| Split { index: SplitIndex(index), description, position: None };
            found.extend((self.splits.len() as u32..).zip(descriptions).map(split));
        }
        self.splits.extend(found.into_iter().map(|split| SavedSplit { split, is_finished: false }));
        let open = self.splits.iter().filter(|saved| !saved.is_finished).map(|saved| saved.split.clone());
        self.factory.reader(context(settings, open.collect(), self.splits.len(), self.batch_rows)).await
    }

    fn checkpoint(&mut self, reader: &dyn SourceReader) {
        for at in reader.positions().expect("positions are known") {
            let saved = self.splits.iter_mut().find(|saved| saved.split.index == at.split);
            let saved = saved.expect("a split of the source");
            (saved.split.position, saved.is_finished) = (at.position, at.is_finished);
        }
    }
}

/// Checks rounds over a table of numbers that has 1 to 6, while `commit` adds those up to 12. Each source
/// comes with the last number that it reads, and the first follows the whole table. Returns the serving runs.
pub async fn check_growing_table<'f, const N: usize>(
    factory: &'f dyn SourceFactory,
    sources: [(SettingsMap, usize); N],
    mut commit: impl AsyncFnMut(&str),
) -> [SourceRun<'f>; N] {
    let mut new_source = SourceRun::new(factory, sources[0].0.clone());
    let mut runs =
        sources.map(|(settings, last)| ([(); 3].map(|()| SourceRun::new(factory, settings.clone())), last));
    for (rows, row_count) in [("7 | 8 | 9", 2), ("10", 4), ("11 | 12", 8)] {
        for ([served, early, late], last) in &mut runs {
            served.batch_rows = 1;
            served.read_until(row_count.min(*last - 1)).await;
            for build in [early, late].into_iter().take(if row_count < 8 { 1 } else { 2 }) {
                build.round(Some(served), None).await.expect("reads");
                assert_eq!(build.sorted_rows(), served.sorted_rows());
            }
        }
        commit(rows).await;
    }
    for (of_source, last) in &mut runs {
        for run in of_source {
            run.read_until(12).await;
            let mut numbers =
                Vec::from_iter(run.rows.iter().map(|row| row.parse::<usize>().expect("a number")));
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter(1..=*last));
        }
    }
    new_source.round(None, None).await.expect("reads");
    assert_eq!(new_source.rows.len(), 12);
    runs.map(|([served, ..], _)| served)
}
