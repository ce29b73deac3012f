//! When the parts of `file_sink` end, if they outlast checkpoints.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, RecordBatch, StringArray};
use weir_connector_api::{SinkContext, SinkCut, SinkState, SinkWriter};
use weir_core::{Batch, CheckpointId, SubtaskIndex, Value};
use weir_testkit::sink_contract::context;
use weir_testkit::source_contract::SettingsMap;
use weir_testkit::{FakeClock, TestSink};

use crate::FileSink;
use crate::sink_tests::{CUT, as_committables, committer_of, settings};

const CHECKPOINT: SinkCut = SinkCut::Checkpoint(CheckpointId(1));
const NO_PARTS: [&str; 0] = [];

/// A sink of CSV with one subtask, whose parts end after 30 minutes.
struct Job {
    directory: tempfile::TempDir,
    settings: SettingsMap,
    clock: Arc<FakeClock>,
    attempt: u32,
    subtask: SubtaskIndex,
    saved: Vec<SinkState>,
}

/// A row like `a1` has the shop `a`.
fn rows(ids: &[&str]) -> RecordBatch {
    let shops: ArrayRef = Arc::new(StringArray::from_iter_values(ids.iter().map(|id| &id[..1])));
    let ids: ArrayRef = Arc::new(StringArray::from(ids.to_vec()));
    RecordBatch::try_from_iter([("id", ids), ("shop", shops)]).expect("fits")
}

async fn write(writer: &mut dyn SinkWriter, ids: &[&str]) {
    writer.write(Batch::new(rows(ids), 0)).await.expect("writes");
}

impl Job {
    fn new(more: &[(&str, Value)]) -> Job {
        let directory = tempfile::tempdir().expect("a directory");
        let usual = [("format", "csv".into()), ("roll_at_checkpoints", false.into())];
        let settings = settings(directory.path(), &[&usual, more].concat());
        let subtask = SubtaskIndex(0);
        Job { directory, settings, clock: Arc::default(), attempt: 0, subtask, saved: Vec::new() }
    }

    /// A writer that goes on from the last cut.
    async fn start(&mut self) -> Box<dyn SinkWriter> {
        self.attempt += 1;
        let context = SinkContext {
            input: rows(&[]).schema(),
            restored: self.saved.clone(),
            clock: self.clock.clone(),
            subtask: self.subtask,
            ..context(&self.settings, self.attempt)
        };
        FileSink::new().writer(context).await.expect("opens")
    }

    fn wait(&self, minutes: u64) {
        self.clock.advance(Duration::from_secs(60 * minutes));
    }

    /// Publishes a cut, and takes the visible files away. Returns their texts with blanks between the lines.
    async fn cut(&mut self, writer: &mut dyn SinkWriter, cut: SinkCut) -> Vec<String> {
        let prepared = writer.prepare(cut).await.expect("prepares");
        let values = prepared.values.clone();
        self.saved = vec![SinkState { subtask: SubtaskIndex(0), values, tables: prepared.tables.clone() }];
        committer_of(&self.settings).await.publish(&CUT, as_committables(prepared)).await.expect("publishes");
        let mut texts = take_visible(self.directory.path());
        texts.sort();
        texts
    }
}

fn take_visible(directory: &Path) -> Vec<String> {
    let mut texts = Vec::new();
    for entry in std::fs::read_dir(directory).expect("lists").map(|entry| entry.expect("lists")) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("shop=") {
            texts.extend(take_visible(&entry.path()).iter().map(|text| format!("{name}: {text}")));
        } else if !name.starts_with('.') {
            let text = std::fs::read_to_string(entry.path()).expect("reads");
            texts.push(if text.is_empty() { name } else { text.trim_end().replace('\n', " ") });
            std::fs::remove_file(entry.path()).expect("removes");
        }
    }
    texts
}

#[tokio::test]
async fn part_outlasts_checkpoints_until_it_is_old_or_idle() {
    let mut job = Job::new(&[("partition_by", "shop".into()), ("roll_idle", "20 min".into())]);
    let writer = &mut *job.start().await;
    write(writer, &["a1", "b1"]).await;
    job.wait(15);
    write(writer, &["a2"]).await;
    assert_eq!(job.cut(writer, CHECKPOINT).await, NO_PARTS);
    job.wait(5);
    assert_eq!(job.cut(writer, CHECKPOINT).await, ["shop=b: id b1"]);
    job.wait(10);
    write(writer, &["a3"]).await;
    assert_eq!(job.cut(writer, CHECKPOINT).await, ["shop=a: id a1 a2"]);
    assert_eq!(job.cut(writer, SinkCut::End).await, ["shop=a: id a3"]);
}

#[tokio::test]
async fn part_ends_at_its_size() {
    let mut job = Job::new(&[("roll_bytes", 16.into())]);
    let writer = &mut *job.start().await;
    write(writer, &["a1"]).await;
    assert_eq!(job.cut(writer, CHECKPOINT).await, NO_PARTS);
    write(writer, &["a2"]).await;
    write(writer, &["a3"]).await;
    assert_eq!(job.cut(writer, CHECKPOINT).await, ["id,shop a1,a a2,a"]);
}

#[tokio::test]
async fn restored_job_publishes_the_rows_of_its_checkpoint_once() {
    let mut job = Job::new(&[]);
    let failed = &mut *job.start().await;
    write(failed, &["a1"]).await;
    assert_eq!(job.cut(failed, CHECKPOINT).await, NO_PARTS);
    write(failed, &["a2"]).await;
    // This attempt dies before its first checkpoint.
    drop(job.start().await);
    job.settings.remove("roll_at_checkpoints");
    let restored = &mut *job.start().await;
    assert_eq!(job.cut(restored, CHECKPOINT).await, ["id,shop a1,a"]);
    let again = &mut *job.start().await;
    assert_eq!(job.cut(again, SinkCut::End).await, NO_PARTS);
}

#[tokio::test]
async fn held_rows_keep_their_format() {
    let mut job = Job::new(&[]);
    let writer = &mut *job.start().await;
    write(writer, &["a1"]).await;
    job.cut(writer, CHECKPOINT).await;
    job.settings.insert("format".to_owned(), "json".into());
    let check =
        |job: &Job| FileSink::new().configured(&job.settings).check_restore(&rows(&[]).schema(), &job.saved);
    assert_eq!(check(&job).expect_err("they are CSV").code, "sink-state");
    // As a savepoint that stops the job.
    writer.background().expect("it holds rows").settled().await.expect("takes note");
    assert_eq!(job.cut(writer, CHECKPOINT).await, ["id,shop a1,a"]);
    check(&job).expect("no rows are left");
}

#[tokio::test]
async fn success_file_comes_with_all_rows_of_its_partition() {
    let marking = [("commit_policies", "success-file".into()), ("commit_delay", "10 min".into())];
    let mut job = Job::new(&[&marking[..], &[("partition_by", "shop".into())]].concat());
    let writer = &mut *job.start().await;
    write(writer, &["a1"]).await;
    assert_eq!(job.cut(writer, CHECKPOINT).await, NO_PARTS);
    job.wait(10);
    write(writer, &["a2", "b1"]).await;
    assert_eq!(job.cut(writer, CHECKPOINT).await, ["shop=a: _SUCCESS", "shop=a: id a1 a2"]);
}

#[tokio::test]
async fn rows_are_not_held_while_the_first_subtask_may_mark_their_partition() {
    let marking = [("commit_policies", "success-file".into()), ("commit_delay", "10 min".into())];
    let mut job = Job::new(&[&marking[..], &[("partition_by", "shop".into())]].concat());
    let failed = &mut *job.start().await;
    write(failed, &["a1"]).await;
    assert_eq!(job.cut(failed, CHECKPOINT).await, NO_PARTS);
    job.subtask = SubtaskIndex(1);
    let owner = &mut *job.start().await;
    write(owner, &["a2", "b1"]).await;
    assert_eq!(job.cut(owner, CHECKPOINT).await, ["shop=a: id a2"]);
    job.wait(10);
    job.cut(owner, CHECKPOINT).await;
    write(owner, &["a3"]).await;
    assert_eq!(job.cut(owner, CHECKPOINT).await, NO_PARTS);
}

#[tokio::test]
async fn part_that_is_too_large_for_checkpoints_ends_at_the_next() {
    let mut job = Job::new(&[("header", false.into())]);
    let writer = &mut *job.start().await;
    // Hexadecimal digits shrink by half at most.
    let noise = (0..1_200_000u64).map(|index| xxhash_rust::xxh3::xxh3_64(&index.to_le_bytes()));
    let id = String::from_iter(noise.map(|hash| format!("{hash:016x}")));
    write(writer, &[&id]).await;
    write(writer, &["a1"]).await;
    assert!(job.cut(writer, CHECKPOINT).await == [format!("{id},{} a1,a", &id[..1])]);
}
