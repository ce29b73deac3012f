//! When `file_sink` writes success files.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use weir_connector_api::text::read_timestamp;
use weir_connector_api::{SinkContext, SinkCut, SinkState, SinkWriter};
use weir_core::{Batch, CheckpointId, EventTime, Settings, SubtaskIndex, Value};
use weir_testkit::sink_contract::context;
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, TestSink};

use crate::FileSink;
use crate::sink_tests::{as_committables, committer_of, settings};

const CHECKPOINT: SinkCut = SinkCut::Checkpoint(CheckpointId(1));

/// A sink with one subtask, whose rows are partitioned by their day.
struct Job {
    directory: tempfile::TempDir,
    settings: SettingsMap,
    clock: Arc<FakeClock>,
    attempt: u32,
    saved: Vec<SinkState>,
}

fn rows(days: &[&str]) -> RecordBatch {
    let numbers: ArrayRef = Arc::new(Int64Array::from(vec![1; days.len()]));
    let days: ArrayRef = Arc::new(StringArray::from(days.to_vec()));
    RecordBatch::try_from_iter([("n", numbers), ("day", days)]).expect("fits")
}

fn at(time: &str) -> EventTime {
    EventTime(read_timestamp(time.as_bytes()).expect("a time"))
}

impl Job {
    fn new(more: &[(&str, Value)]) -> Job {
        let directory = tempfile::tempdir().expect("a directory");
        let usual = [
            ("format", "json".into()),
            ("partition_by", "day".into()),
            ("commit_policies", "success-file".into()),
        ];
        let settings = settings(directory.path(), &[&usual, more].concat());
        Job { directory, settings, clock: Arc::default(), attempt: 0, saved: Vec::new() }
    }

    /// Restores a new writer from the last cut, writes rows, and publishes a cut. Returns the marked days.
    async fn run(&mut self, days: &[&str], watermark: EventTime, cut: SinkCut) -> Vec<String> {
        self.attempt += 1;
        let context = SinkContext {
            input: rows(days).schema(),
            restored: self.saved.clone(),
            clock: self.clock.clone(),
            ..context(&self.settings, self.attempt)
        };
        let mut writer: Box<dyn SinkWriter> = FileSink::new().writer(context).await.expect("opens");
        writer.write(Batch::new(rows(days), 0)).await.expect("writes");
        writer.note_watermark(watermark);
        let before = marked(self.directory.path());
        let prepared = writer.prepare(cut).await.expect("prepares");
        assert_eq!(marked(self.directory.path()), before, "nothing is marked before its commit");
        self.saved =
            vec![SinkState { subtask: SubtaskIndex(0), values: prepared.values.clone(), tables: Vec::new() }];
        let output = as_committables(prepared);
        for _ in 0..2 {
            let mut committer = committer_of(&self.settings).await;
            committer.publish(&crate::sink_tests::CUT, output.clone()).await.expect("publishes");
        }
        marked(self.directory.path())
    }

    /// The columns by which the rows of the sink are sent to its subtasks.
    fn key(&self) -> Option<Vec<String>> {
        let settings = Settings::new("out", &self.settings);
        FileSink::new().describe(&settings, &rows(&[]).schema()).expect("is right").partition_by
    }
}

fn marked(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("lists").map(|entry| entry.expect("lists"));
    let marked = entries.filter(|entry| entry.path().join("_SUCCESS").exists());
    let mut names =
        Vec::from_iter(marked.map(|entry| entry.file_name().to_string_lossy().replace("day=", "")));
    names.sort();
    names
}

#[tokio::test]
async fn without_a_delay_a_partition_is_marked_with_its_first_part() {
    let mut job = Job::new(&[]);
    assert_eq!(job.run(&["a", "b"], EventTime::MIN, CHECKPOINT).await, ["a", "b"]);
    assert_eq!(job.key(), None);
}

#[tokio::test]
async fn delay_by_the_clock_outlasts_restarts() {
    let mut job = Job::new(&[("commit_delay", "1 h".into())]);
    assert_eq!(job.run(&["a"], EventTime::MIN, CHECKPOINT).await, [""; 0]);
    job.clock.advance(Duration::from_secs(3599));
    assert_eq!(job.run(&["a", "b"], EventTime::MIN, CHECKPOINT).await, [""; 0]);
    job.clock.advance(Duration::from_secs(1));
    assert_eq!(job.run(&[], EventTime::MIN, CHECKPOINT).await, ["a"]);
}

#[tokio::test]
async fn partition_waits_for_the_watermark_also_when_its_job_is_stopped() {
    let mut job = Job::new(&[("commit_trigger", "partition-time".into()), ("commit_delay", "1 d".into())]);
    assert_eq!(job.key(), Some(vec!["day".to_owned()]));
    let days = ["2026-03-01", "2026-03-02", "no time"];
    assert_eq!(job.run(&days, at("2026-03-01T23:59:59"), CHECKPOINT).await, [""; 0]);
    assert_eq!(job.run(&[], at("2026-03-02T00:00:01"), SinkCut::End).await, days[..1]);
    assert_eq!(job.run(&[], EventTime::MAX, SinkCut::End).await, days);
}
