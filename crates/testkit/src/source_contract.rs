//! The contract tests of sources. Readers are stopped anywhere and restored, with the splits distributed
//! differently. Their output must be the same as that of one reader without a restart. The tests of each
//! source call [`check`].

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use weir_connector_api::{
    BadRecord, Gauges, MemoryBudget, ReaderContext, Result, SinkFactory, SourceEvent, SourceFactory,
    SourceReader, Split, SplitPosition,
};
use weir_core::{Clock, SplitIndex, SubtaskIndex, Value};

use crate::TestSink;
use crate::TestSource;
/// Settings of a source.
pub type SettingsMap = BTreeMap<String, Value>;

/// A clock that advances only when somebody sleeps.
#[derive(Debug, Default)]
pub struct SleepClock(AtomicU64);

impl Clock for SleepClock {
    fn wall_unix_us(&self) -> i64 {
        1 + self.0.load(Relaxed) as i64
    }

    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.0.load(Relaxed))
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.0.fetch_add(duration.as_micros() as u64 + 1, Relaxed);
        Box::pin(std::future::ready(()))
    }
}

/// One attempt of a job, between two restores.
#[derive(Clone, Debug)]
pub struct ReadAttempt {
    /// Number of subtasks.
    pub parallelism: usize,
    /// Rows per batch.
    pub batch_rows: usize,
    /// Events that each subtask reads before the barrier.
    pub events: usize,
}

/// The output of a source: rows as text, by split. Bad records have no split.
#[derive(Default, Debug)]
pub struct SourceOutput {
    pub rows: BTreeMap<SplitIndex, Vec<String>>,
    /// Position and bytes of the record of each row, where they were noted.
    pub records: BTreeMap<SplitIndex, Vec<Option<NotedRecord>>>,
    pub bad: Vec<BadRecord>,
    pub finished: Vec<SplitIndex>,
}

type NotedRecord = (i64, Option<Vec<u8>>);

impl SourceOutput {
    fn take(&mut self, event: SourceEvent) {
        match event {
            SourceEvent::Batch(batch) => {
                assert!(batch.num_rows() > 0, "an empty batch");
                let split = batch.split.expect("a batch of a source has a split");
                self.rows.entry(split).or_default().extend(lines(&batch.records));
                assert!(batch.provenance.as_ref().is_none_or(|noted| noted.num_rows() == batch.num_rows()));
                let noted =
                    |row| batch.source_record(row).map(|of| (of.position, of.original.map(Vec::from)));
                self.records.entry(split).or_default().extend((0..batch.num_rows()).map(noted));
            }
            SourceEvent::Bad(bad) => self.bad.extend(bad),
            SourceEvent::SplitFinished(split) => {
                assert!(!self.finished.contains(&split), "{split} finished twice");
                self.finished.push(split);
            }
            SourceEvent::EndOfInput => {}
        }
    }

    fn sorted(mut self) -> SourceOutput {
        self.bad.sort_by_key(|bad| format!("{bad:?}"));
        self.finished.sort_unstable();
        self
    }
}

/// Rows as text, every column.
pub fn lines(rows: &RecordBatch) -> Vec<String> {
    let options = arrow_cast::display::FormatOptions::default();
    let columns: Vec<_> = rows
        .columns()
        .iter()
        .map(|column| arrow_cast::display::ArrayFormatter::try_new(column, &options).expect("a plain column"))
        .collect();
    let line = |row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(",");
    (0..rows.num_rows()).map(line).collect()
}

/// The context of one reader.
pub fn context(
    settings: &SettingsMap,
    splits: Vec<Split>,
    split_count: usize,
    batch_rows: usize,
) -> ReaderContext {
    ReaderContext {
        uid: "source".into(),
        settings: settings.clone(),
        subtask: SubtaskIndex(0),
        parallelism: 1,
        split_count: split_count as u32,
        splits,
        projection: None,
        batch_rows,
        notes_provenance: false,
        flush_interval: Duration::from_millis(5),
        memory: MemoryBudget::unlimited(),
        clock: Arc::new(SleepClock::default()),
        gauges: Gauges::default(),
        log_seat: None,
    }
}

/// What a rebuild reads of the target of a sink: its rows, sorted, and then the reasons of bad records.
pub async fn read_target(
    sink: &dyn SinkFactory,
    source: &dyn SourceFactory,
    settings: &SettingsMap,
    input: &Schema,
) -> Vec<String> {
    let target = sink.keyed_target(settings, input).expect("the sink is keyed");
    let reading = target.reading.expect("its target can be read");
    assert_eq!(reading.source, source.kind());
    let splits = source.configured(&reading.settings).enumerate(1).await.expect("it lists its splits");
    let count = splits.len();
    let mut reader = source.reader(context(&reading.settings, splits, count, 100)).await.expect("it opens");
    let mut output = SourceOutput::default();
    read(reader.as_mut(), usize::MAX, &mut output).await.expect("it reads");
    let mut rows = Vec::from_iter(output.rows.into_values().flatten());
    rows.sort();
    rows.into_iter().chain(output.bad.into_iter().map(|bad| bad.message)).collect()
}

/// Adds up to `events` events of a reader to `given`.
pub async fn read(reader: &mut dyn SourceReader, events: usize, given: &mut SourceOutput) -> Result<()> {
    for _ in 0..events {
        let event = reader.next().await?;
        let is_end = matches!(event, SourceEvent::EndOfInput);
        given.take(event);
        if is_end {
            break;
        }
    }
    Ok(())
}

/// The splits that a restored job gets: the unfinished ones with their positions.
pub fn resume(splits: &[Split], positions: Vec<SplitPosition>) -> Vec<Split> {
    let open = positions.into_iter().filter(|position| !position.is_finished);
    open.map(|SplitPosition { split, position, .. }| {
        let split = splits.iter().find(|known| known.index == split).expect("a split of the source");
        Split { position, ..split.clone() }
    })
    .collect()
}

/// Reads all splits without a restart, then again over several attempts, and compares the output.
pub async fn check(
    factory: &dyn SourceFactory,
    settings: &SettingsMap,
    splits: Vec<Split>,
    projection: Option<Vec<String>>,
    attempts: &[ReadAttempt],
) -> SourceOutput {
    let reader = async |own: Vec<Split>, batch_rows: usize| {
        let context = context(settings, own, splits.len(), batch_rows);
        // Files are decoded in another way for it, so both are tried.
        let notes_provenance = batch_rows % 2 == 1;
        let context = ReaderContext { projection: projection.clone(), notes_provenance, ..context };
        factory.reader(context).await.expect("the reader opens")
    };
    let mut straight = SourceOutput::default();
    read(reader(splits.clone(), 101).await.as_mut(), usize::MAX, &mut straight).await.expect("reads");

    let (mut given, mut open) = (SourceOutput::default(), splits.clone());
    let end = ReadAttempt { parallelism: 1, batch_rows: 64, events: usize::MAX };
    for attempt in attempts.iter().chain([&end]) {
        let mut positions = Vec::new();
        for subtask in 0..attempt.parallelism {
            let own: Vec<_> =
                open.iter().filter(|s| s.index.index() % attempt.parallelism == subtask).cloned().collect();
            let mut reader = reader(own, attempt.batch_rows).await;
            read(reader.as_mut(), attempt.events, &mut given).await.expect("reads");
            // A barrier may drop a pending call.
            let polled = poll_once(reader.next()).await.map(|event| event.expect("reads"));
            polled.into_iter().for_each(|event| given.take(event));
            let found = reader.positions().expect("positions are known");
            positions.extend(found);
        }
        positions.sort_by_key(|position| position.split);
        let known: Vec<_> = positions.iter().map(|position| position.split).collect();
        assert_eq!(
            known,
            open.iter().map(|split| split.index).collect::<Vec<_>>(),
            "each split has its position"
        );
        open = resume(&splits, positions);
    }
    assert_eq!(open, [], "all splits are finished");
    assert!(given.rows == straight.rows, "rows differ after {attempts:?}");
    let mut records = given.records.values().flatten().zip(straight.records.values().flatten());
    let wrong = records.find(|(given, straight)| given.is_some() && given != straight);
    assert_eq!(wrong, None, "the record of a row after {attempts:?}");
    let (given, straight) = (given.sorted(), straight.sorted());
    let wrong = given.bad.iter().zip(&straight.bad).find(|(given, straight)| given != straight);
    let short = |bad: &BadRecord| format!("{bad:?}").chars().take(300).collect::<String>();
    let wrong = wrong.map(|(given, straight)| (short(given), short(straight)));
    assert_eq!((wrong, given.bad.len()), (None, straight.bad.len()), "bad records after {attempts:?}");
    assert_eq!(given.finished, straight.finished, "after {attempts:?}");
    straight
}

/// Polls a future once and drops it.
pub(crate) async fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    let mut future = std::pin::pin!(future);
    let polled = std::future::poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
    if let Poll::Ready(output) = polled { Some(output) } else { None }
}
