//! The order in which a rehearsal gives rows to the steps that depend on it.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::{
    ReaderContext, Registry, Result, Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir_core::{Settings, Value};
use weir_rehearsal::Run;
use weir_testkit::TestSource;
use weir_testkit::source_contract::{self, ReadAttempt};

use super::{Stage, short};

const PARTITIONS: &str = "{uid: rows, kind: partitions, path: 'DIR/partitions', format: json, \
                          schema: [id BIGINT, k BIGINT, at TIMESTAMP]}";
const TIMED: &str = "{uid: timed, kind: watermark, input: rows, column: at, idle_timeout: 1 s}";
const COUNTS: &str = "{uid: counts, kind: window, input: timed, key: [k], \
                      window: {type: tumble, size: 10 s}, aggregates: [count(*) AS n]}";
const OUT: &str = "{uid: out, kind: blackhole, input: counts}";
const ROW_COUNT: u64 = 3000;
const ARRIVAL: Duration = Duration::from_secs(1_000_000);

/// Files as the partitions of a topic: their reader promises no order, and gives one after the other.
struct Partitions(Arc<dyn SourceFactory>);

struct PartitionReader(Box<dyn SourceReader>);

pub(super) fn with_partitions(registry: Registry) -> Registry {
    let files = Arc::clone(registry.source("file_source").unwrap());
    registry.with_source(Partitions(files))
}

impl SourceFactory for Partitions {
    fn kind(&self) -> &'static str {
        "partitions"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(ConfiguredPartitions(self.0.configure(settings)?)))
    }
}

struct ConfiguredPartitions(Box<dyn Source>);

#[async_trait]
impl Source for ConfiguredPartitions {
    fn describe(&self) -> SourceProperties {
        SourceProperties { is_replay: true, ..self.0.describe() }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>> {
        self.0.enumerate(1).await
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        self.0.rehearsal_input(request).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(PartitionReader(self.0.reader(context).await?)))
    }
}

#[async_trait]
impl SourceReader for PartitionReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        self.0.next().await
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        self.0.positions()
    }
}

/// A row for each second, in partitions of 1,000, 2,000 and no rows. Each hundredth row is a minute behind,
/// and a bad record follows it.
async fn stage_with_partitions() -> Stage {
    let stage = Stage::new().await;
    let mut partitions = [String::new(), String::new(), "broken\n".to_owned()];
    for id in 0..ROW_COUNT {
        let is_behind = id % 100 == 99;
        let at_ms = 1000 * if is_behind { id - 60 } else { id };
        let partition = &mut partitions[usize::from(id % 3 > 0)];
        *partition += &format!("{{\"id\":{id},\"k\":{},\"at\":{at_ms}}}\n", id % 5);
        *partition += if is_behind { "broken\n" } else { "" };
    }
    fs::create_dir(stage.path("partitions")).unwrap();
    for (number, text) in (0..).zip(partitions) {
        let path = stage.path(&format!("partitions/{number}"));
        fs::write(&path, text).unwrap();
        fs::File::open(path).unwrap().set_modified(UNIX_EPOCH + ARRIVAL * (number + 1)).unwrap();
    }
    stage
}

/// The id and the arrival time of each row, from a reader that is restored after every so many events.
async fn rows_in_order(
    factory: &dyn SourceFactory,
    settings: &BTreeMap<String, Value>,
    attempt: &ReadAttempt,
) -> Vec<(u64, i64)> {
    let splits = factory.configured(settings).enumerate(1).await.unwrap();
    let mut open = splits.clone();
    let mut rows = Vec::new();
    while !open.is_empty() {
        let context = source_contract::context(settings, open, splits.len(), attempt.batch_rows);
        let mut reader = factory.reader(context).await.unwrap();
        for _ in 0..attempt.events {
            let SourceEvent::Batch(batch) = reader.next().await.unwrap() else { continue };
            let arrivals = batch.provenance.unwrap().arrival_times().unwrap();
            for (row, line) in
                source_contract::lines(&batch.records.project(&[0]).unwrap()).iter().enumerate()
            {
                rows.push((line.parse().unwrap(), arrivals.get(row)));
            }
        }
        open = source_contract::resume(&splits, reader.positions().unwrap());
    }
    rows
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_advance_together_in_an_order_that_batches_restores_and_recording_do_not_change() {
    let stage = stage_with_partitions().await;
    let mut orders = Vec::new();
    for is_recorded in [false, true] {
        let operators = [PARTITIONS, TIMED, COUNTS, OUT];
        let mut rehearsal =
            stage.prepare(&operators, |options| options.records_all = is_recorded).await.unwrap();
        assert_eq!(rehearsal.sources()[0].treatment.starts_with("recorded"), is_recorded);
        let source = rehearsal.job(Run::Reference, None).await.unwrap().operators.remove(0);
        let factory = stage.engine.registry().source(&source.kind).unwrap().as_ref();
        for (batch_rows, events) in [(1000, 2000), (5, 17), (2, 111)] {
            let attempt = ReadAttempt { parallelism: 2, batch_rows, events };
            orders.push(rows_in_order(factory, &source.settings, &attempt).await);
            let splits = factory.configured(&source.settings).enumerate(1).await.unwrap();
            let all = source_contract::check(factory, &source.settings, splits, None, &[attempt]).await;
            assert_eq!(all.bad.len(), 31);
        }
    }
    assert!(orders.iter().all(|order| *order == orders[0]));
    assert_eq!(orders[0].len() as u64, ROW_COUNT);
    for (place, (id, arrival_us)) in (0..).zip(&orders[0]) {
        assert!(id.abs_diff(place) < ROW_COUNT / 100, "row {id} comes as number {place}");
        assert_eq!(*arrival_us, ARRIVAL.as_micros() as i64 * if id % 3 == 0 { 1 } else { 2 });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn same_rows_are_late_in_each_run_and_at_any_parallelism() {
    let stage = stage_with_partitions().await;
    let operators = [PARTITIONS, TIMED, COUNTS, OUT, "{uid: late, kind: blackhole, input: counts.late}"];
    let mut rehearsal = stage.prepare(&operators, |_| {}).await.unwrap();
    for (run, parallelism) in [(Run::Reference, 1), (Run::Disturbed, 3)] {
        let mut job = rehearsal.job(run, None).await.unwrap();
        job.config.insert("parallelism.default".to_owned(), Value::Integer(parallelism));
        job.config.insert("dead-letters.budget.share".to_owned(), "100%".into());
        stage.finish(&job).await;
    }
    assert!(rehearsal.notes()[0].ends_with("all splits end: idle_timeout."));
    assert_eq!(short(&rehearsal.compare().await.unwrap()), "late Same 30, out Same 1500");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_steps_that_pass_rows_to_one_that_depends_on_their_order_lose_their_parallelism() {
    let stage = stage_with_partitions().await;
    let totals = "{uid: counts, kind: group_aggregate, input: timed, key: [k], aggregates: [count(*) AS n]}";
    let once = "{uid: once, kind: first_by_key, input: timed, key: [id], processing_time: true}";
    let after_once = COUNTS.replace("input: timed", "input: once");
    let minutes = COUNTS.replace("uid: counts", "uid: minutes").replace("10 s", "1 min");
    let after_minutes = COUNTS.replace("input: timed", "input: minutes").replace("10 s", "1 h");
    let cases: [(&[&str], bool, &[&str]); 5] = [
        (&[totals], false, &[]),
        (&[COUNTS], false, &["rows", "timed"]),
        (&[COUNTS], true, &[]),
        (&[once, &after_once], false, &["rows", "timed", "once"]),
        (&[&minutes, &after_minutes], false, &["rows", "timed"]),
    ];
    for (steps, allows_any_order, expected) in cases {
        let timed = TIMED.replace("idle_timeout", "advance_when_idle");
        let operators = [&[PARTITIONS, &timed], steps, &[OUT]].concat();
        let prepared = stage.prepare(&operators, |options| options.allows_any_order = allows_any_order).await;
        let job = prepared.unwrap().job(Run::Reference, None).await.unwrap();
        let single = job.operators.iter().filter(|operator| operator.parallelism == Some(1));
        assert_eq!(Vec::from_iter(single.map(|operator| &operator.uid)), expected, "{steps:?}");
        assert_eq!(Vec::from_iter(job.operators[1].settings.keys()), ["column"]);
    }
}
