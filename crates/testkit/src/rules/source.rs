//! Checks the rules on a source: enumerates, reads, checkpoints, discovers and restores as the engine does,
//! on the real clock.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use weir_connector_api::{BadRecord, ReaderContext, Result, SourceEvent, SourceFactory, SourceReader, Split};
use weir_core::{ChangeKind, CheckpointId, Settings, SplitIndex};

use super::{
    DEADLINE, FaultySetup, History, Migration, Outcome, RefusedUpdate, Values, assert_fails, assert_rows,
    assert_stops,
};
use crate::SystemClock;
use crate::TestSource;
use crate::source_contract::{SettingsMap, context, lines, resume};

/// After so long without an event, a checkpoint is taken.
const QUIET: Duration = Duration::from_millis(200);
const UID: &str = "source";

/// A source with one subtask. In its checks, `before` is the number of rows that are read first, and `shown`
/// are the rows after those, in any order, as [`lines`] prints them.
pub struct SourceCheck<'a> {
    factory: &'a dyn SourceFactory,
    settings: SettingsMap,
    is_bounded: bool,
    splits: Vec<Split>,
    reader: Option<Box<dyn SourceReader>>,
    checkpoint: u64,
    has_ended: bool,
    rows: Vec<String>,
    /// Additions less retractions among `rows`.
    balance: i64,
    bad: Vec<BadRecord>,
}

impl<'a> SourceCheck<'a> {
    /// **Panics**: when the settings are wrong.
    pub fn new(factory: &'a dyn SourceFactory, settings: SettingsMap) -> Self {
        let given = Settings::new(UID, &settings);
        let properties = factory.describe(&given);
        assert_eq!(given.finish(), []);
        let is_bounded = properties.expect("the settings are right").is_bounded;
        let (splits, reader, checkpoint, has_ended, rows, balance, bad) = Default::default();
        SourceCheck {
            factory,
            settings,
            is_bounded,
            splits,
            reader,
            checkpoint,
            has_ended,
            rows,
            balance,
            bad,
        }
    }

    /// These rows arrive, and no bad record.
    pub async fn values(mut self, shown: &[&str]) -> Values {
        assert!(!shown.is_empty(), "a value must arrive");
        self.submit().await.expect("the job starts");
        self.finish(shown).await;
        Values(())
    }

    /// A reader that was open during a migration gets the rows that `migrate` adds after it.
    pub async fn migration(
        mut self,
        before: usize,
        migrate: impl AsyncFnOnce(),
        shown: &[&str],
    ) -> Migration {
        self.begin(before).await;
        migrate().await;
        self.finish(shown).await;
        Migration(())
    }

    /// An update whose new row cannot be read is reported, and does not retract the old row.
    pub async fn refused_update(mut self, before: usize, update: impl AsyncFnOnce()) -> RefusedUpdate {
        self.begin(before).await;
        update().await;
        let read = self.read_until(|check| !check.bad.is_empty()).await;
        if read.is_ok() && self.drain().await.is_ok() {
            assert!(!self.bad.is_empty(), "the refusal is not reported");
        }
        assert!(self.balance >= 0, "the old row is gone: {:?}", self.rows);
        RefusedUpdate(())
    }

    /// Without a right or the like, the job fails with the cause, and blames no record.
    pub async fn faulty_setup(mut self, cause: &str) -> FaultySetup {
        let mut result = self.submit().await;
        if result.is_ok() {
            result = self.read_until(|check| !check.bad.is_empty()).await;
        }
        assert_eq!(self.bad, [], "a fault of the set-up is no bad record");
        assert_fails(result, cause);
        FaultySetup(())
    }

    /// What is read is replaced or set back between a checkpoint and its restore.
    pub async fn history(
        mut self,
        before: usize,
        change: impl AsyncFnOnce(),
        outcome: Outcome<'_>,
    ) -> History {
        self.begin(before).await;
        let unfinished = self.take_checkpoint().expect("it has positions");
        self.reader = None;
        change().await;
        match (self.restore(unfinished).await, outcome) {
            (Ok(()), Outcome::Stops(cause)) => {
                let read = self.read_until(|check| !check.rows.is_empty()).await;
                assert!(self.rows.is_empty(), "rows of another history: {:?}", self.rows);
                assert_stops(read, cause);
            }
            (failed, Outcome::Stops(cause)) => assert_stops(failed, cause),
            (restored, Outcome::GoesOn(shown)) => {
                restored.expect("nothing is lost, so the job goes on");
                self.finish(shown).await;
            }
        }
        History(())
    }

    async fn begin(&mut self, count: usize) {
        self.submit().await.expect("the job starts");
        self.expect_rows(count).await;
        if !self.is_bounded {
            self.drain().await.expect("reads on");
        }
        assert_eq!(self.rows.len(), count, "the first rows: {:?}", self.rows);
        (self.rows, self.balance) = (Vec::new(), 0);
    }

    async fn finish(&mut self, shown: &[&str]) {
        self.expect_rows(shown.len()).await;
        self.drain().await.expect("reads on");
        assert_eq!(self.bad, [], "a valid value is no bad record");
        assert_rows(std::mem::take(&mut self.rows), shown);
    }

    async fn expect_rows(&mut self, count: usize) {
        let read = self.read_until(|check| check.rows.len() >= count || !check.bad.is_empty()).await;
        read.expect("the rows arrive");
        assert_eq!(self.bad, [], "a valid value is no bad record");
    }

    async fn submit(&mut self) -> Result<()> {
        self.splits = self.factory.configured(&self.settings).enumerate(1).await?;
        self.open(self.splits.clone()).await
    }

    async fn restore(&mut self, mut unfinished: Vec<Split>) -> Result<()> {
        let descriptions: Vec<_> = unfinished.iter().map(|split| split.description.clone()).collect();
        self.factory.configured(&self.settings).check_restore(&descriptions)?;
        unfinished.extend(self.discover().await);
        self.open(unfinished).await
    }

    async fn open(&mut self, splits: Vec<Split>) -> Result<()> {
        let (context, clock) =
            (context(&self.settings, splits, self.splits.len(), 1), SystemClock::default());
        self.reader = Some(self.factory.reader(ReaderContext { clock: Arc::new(clock), ..context }).await?);
        self.has_ended = false;
        Ok(())
    }

    fn reader(&mut self) -> &mut dyn SourceReader {
        self.reader.as_deref_mut().expect("it is open")
    }

    /// The new splits. The engine only logs an error here, so it stops no job.
    async fn discover(&mut self) -> Vec<Split> {
        let count = self.splits.len();
        let known = self.splits.iter().map(|split| split.description.clone()).collect();
        for description in self.factory.configured(&self.settings).discover(known).await.unwrap_or_default() {
            let index = SplitIndex(self.splits.len() as u32);
            self.splits.push(Split { index, description, position: None });
        }
        self.splits[count..].to_vec()
    }

    /// Returns the splits that a restore gets.
    fn take_checkpoint(&mut self) -> Result<Vec<Split>> {
        self.checkpoint += 1;
        let (checkpoint, positions) = (CheckpointId(self.checkpoint), self.reader().positions()?);
        self.reader().checkpoint_completed(checkpoint, &positions);
        Ok(resume(&self.splits, positions))
    }

    async fn read_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let work = async {
            while !self.has_ended && !is_done(self) {
                self.step().await?;
            }
            Ok(())
        };
        let read = timeout(DEADLINE, work).await;
        read.unwrap_or_else(|_| panic!("the source neither goes on nor fails after {:?}", self.rows))
    }

    /// Reads what is there, so that a row too many shows.
    async fn drain(&mut self) -> Result<()> {
        while !self.has_ended && self.step().await? {}
        Ok(())
    }

    /// Returns whether an event came.
    async fn step(&mut self) -> Result<bool> {
        let Ok(event) = timeout(QUIET, self.reader().next()).await else {
            self.take_checkpoint()?;
            if self.factory.configured(&self.settings).describe().discovery_interval.is_some() {
                let found = self.discover().await;
                self.reader().add_splits(found)?;
            }
            return Ok(false);
        };
        match event? {
            SourceEvent::Batch(batch) => {
                let kinds = batch.changes().into_iter().flatten().flatten().filter_map(ChangeKind::from_i8);
                self.balance += kinds.map(|kind| if kind.is_addition() { 1 } else { -1 }).sum::<i64>();
                self.rows.extend(lines(&batch.records));
            }
            SourceEvent::Bad(bad) => self.bad.extend(bad),
            SourceEvent::SplitFinished(_) => {}
            SourceEvent::EndOfInput => self.has_ended = true,
        }
        Ok(true)
    }
}
