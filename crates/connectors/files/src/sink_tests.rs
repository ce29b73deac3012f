//! Tests of the writers and committers of file sinks, and of the files that they leave.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int8Array, RecordBatch, StringArray};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use expect_test::expect;
use weir_connector_api::sink::{SinkCommitter, SinkState};
use weir_connector_api::{
    CommitContext, CommitControl, Committable, CommittedCut, Gauges, MemoryBudget, PreparedItem,
    PreparedOutput, SinkContext, SinkCut, SinkFactory, SinkLeftovers, SinkWriter, SystemClock,
};
use weir_core::batch::change_field;
use weir_core::{
    AttemptNumber, Batch, CheckpointId, FencingToken, Incarnation, JobId, KeyGroupRange, OperatorUid,
    Settings, SinkInput, SubtaskIndex, Value,
};
use weir_testkit::{MemoryLog, TestSink};

use super::FileSink;
use super::commit::{FileCommit, JoinedFile};
use super::part::PartPaths;
use super::sink_state::FilePart;

/// The sink under test.
static SINK: FileSink = FileSink::new();

/// The cut of all output in these tests.
pub(super) const CUT: CommittedCut = CommittedCut {
    incarnation: Incarnation(1),
    attempt: FencingToken { term: 1, attempt: AttemptNumber(1) },
    checkpoint: CheckpointId(1),
};

type SettingsMap = BTreeMap<String, Value>;

fn plain_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("k", DataType::Utf8, true),
        Field::new("v", DataType::Float64, true),
    ]))
}

fn changing_schema() -> SchemaRef {
    let mut fields: Vec<_> = plain_schema().fields().iter().map(|field| field.as_ref().clone()).collect();
    fields.push(change_field());
    Arc::new(Schema::new(fields))
}

fn rows(rows: &[(i8, &str, f64)], schema: SchemaRef) -> Batch {
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from_iter_values(rows.iter().map(|row| row.1))),
        Arc::new(Float64Array::from_iter_values(rows.iter().map(|row| row.2))),
    ];
    if schema.fields().len() == 3 {
        columns.push(Arc::new(Int8Array::from_iter_values(rows.iter().map(|row| row.0))));
    }
    Batch::new(RecordBatch::try_new(schema, columns).expect("fits"), 0)
}

pub(super) fn settings(path: &Path, more: &[(&str, Value)]) -> SettingsMap {
    let mut map = BTreeMap::from([("path".to_owned(), Value::from(path.to_str().expect("UTF-8")))]);
    map.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    map
}

fn context(settings: &SettingsMap, input: SchemaRef, subtask: u32) -> SinkContext {
    SinkContext {
        job: JobId(0xdb),
        job_name: "job".to_owned(),
        uid: OperatorUid::from("out"),
        settings: settings.clone(),
        subtask: SubtaskIndex(subtask),
        parallelism: 2,
        key_group_count: 128,
        key_groups: KeyGroupRange::of_subtask(subtask, 2, 128),
        input,
        token: FencingToken { term: 1, attempt: AttemptNumber(1) },
        restarted_within: None,
        restored: Vec::new(),
        log: Arc::new(MemoryLog),
        memory: MemoryBudget::unlimited(),
        clock: Arc::new(SystemClock::default()),
        gauges: Gauges::default(),
    }
}

async fn writer(settings: &SettingsMap, input: SchemaRef) -> Box<dyn SinkWriter> {
    SINK.writer(context(settings, input, 0)).await.expect("opens")
}

/// Converts prepared output into committables, as the engine does.
pub(super) fn as_committables(prepared: PreparedOutput) -> Vec<Committable> {
    let committable = |(sequence, item): (u32, PreparedItem)| Committable {
        sink: "out".into(),
        subtask: SubtaskIndex(0),
        checkpoint: CUT.checkpoint,
        sequence,
        description: item.description,
        pieces: item.pieces,
    };
    (0..).zip(prepared.items).map(committable).collect()
}

/// What the engine orders when the job has finished.
async fn sweep(settings: &SettingsMap) {
    let leftovers = SinkLeftovers { job: JobId(0xdb), sink: "out".into(), last: None, keeps_last: false };
    committer_of(settings).await.sweep(leftovers).await.expect("sweeps");
}

pub(super) async fn committer_of(settings: &SettingsMap) -> Box<dyn SinkCommitter> {
    SINK.committer(commit_context(settings)).await.expect("opens")
}

fn commit_context(settings: &SettingsMap) -> CommitContext {
    CommitContext {
        job: JobId(0xdb),
        sink: "out".into(),
        settings: settings.clone(),
        incarnation: CUT.incarnation,
        token: CUT.attempt,
        slot: None,
        published: CheckpointId(0),
        control: CommitControl::default(),
        memory: MemoryBudget::unlimited(),
        clock: Arc::new(SystemClock::default()),
    }
}

fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(work)
}

/// All files of a directory with their contents, also hidden ones.
fn files(directory: &Path) -> Vec<(String, String)> {
    let mut found: Vec<_> = std::fs::read_dir(directory)
        .expect("lists")
        .map(|entry| {
            let path = entry.expect("lists").path();
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            (name, String::from_utf8_lossy(&std::fs::read(&path).expect("reads")).into_owned())
        })
        .collect();
    found.sort();
    found
}

pub(super) async fn write_and_prepare(settings: &SettingsMap, batches: Vec<Batch>) -> Vec<Committable> {
    let mut writer = writer(settings, batches[0].records.schema()).await;
    for batch in batches {
        assert_eq!(writer.write(batch).await.expect("writes"), vec![]);
    }
    as_committables(writer.prepare(SinkCut::End).await.expect("prepares"))
}

/// The note of the parts being published once stayed for ever when subtask 0 was not the last to end.
#[test]
fn nothing_hidden_is_left_when_subtasks_end_in_different_cuts() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(directory.path(), &[("format", "csv".into())]);
    run(async {
        for subtask in [0, 1] {
            let mut writer = SINK.writer(context(&map, plain_schema(), subtask)).await.expect("opens");
            writer.write(rows(&[(0, "a", 1.5)], plain_schema())).await.expect("writes");
            let output = as_committables(writer.prepare(SinkCut::End).await.expect("prepares"));
            committer_of(&map).await.publish(&CUT, output).await.expect("publishes");
        }
        sweep(&map).await;
    });
    let found = files(directory.path());
    assert!(found.len() == 2 && found.iter().all(|(name, _)| !name.starts_with('.')), "{found:?}");
}

#[test]
fn nothing_is_visible_before_publish_and_publishing_twice_changes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let target = directory.path().join("deep/er/out.csv");
    let map = settings(&target, &[("format", "csv".into())]);
    run(async {
        let batches =
            vec![rows(&[(0, "a,\"b\"", 38000.0)], plain_schema()), rows(&[(0, "c", 0.5)], plain_schema())];
        let committables = write_and_prepare(&map, batches).await;
        let parent = target.parent().expect("a parent");
        assert_eq!(
            files(parent).iter().map(|file| file.0.as_str()).collect::<Vec<_>>(),
            [".out.csv.000000000000000000000000000000db-8bb39110-0-1-1-0.inprogress"]
        );
        let mut committer = committer_of(&map).await;
        let expected = vec![("out.csv".to_owned(), "k,v\n\"a,\"\"b\"\"\",38000.0\nc,0.5\n".to_owned())];
        for _ in 0..2 {
            committer.publish(&CUT, committables.clone()).await.expect("publishes");
            sweep(&map).await;
            assert_eq!(files(parent), expected);
        }
        committer.discard(committables.clone()).await.expect("discards what is gone");
        assert_eq!(files(parent), expected, "published files are not discarded");
        std::fs::remove_file(&target).expect("removes");
        let error = committer.publish(&CUT, committables).await.expect_err("both are gone");
        assert_eq!(error.code, "sink-part-lost");
    });
}

#[test]
fn publishing_replaces_an_older_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let target = directory.path().join("out.json");
    let map = settings(&target, &[]);
    std::fs::write(&target, "old").expect("writes");
    run(async {
        let committables = write_and_prepare(&map, vec![rows(&[(0, "a", 1.0)], plain_schema())]).await;
        assert_eq!(std::fs::read_to_string(&target).expect("reads"), "old");
        committer_of(&map).await.publish(&CUT, committables).await.expect("publishes");
        sweep(&map).await;
    });
    assert_eq!(files(directory.path()), [("out.json".to_owned(), "{\"k\":\"a\",\"v\":1.0}\n".to_owned())]);
}

#[test]
fn abort_and_discard_leave_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let parts = settings(
        &directory.path().join("parts"),
        &[("format", "json".into()), ("roll_bytes", Value::Integer(10))],
    );
    run(async {
        let mut writer = writer(&parts, plain_schema()).await;
        let mut committables = Vec::new();
        for prepares in [false, true] {
            for _ in 0..3 {
                writer.write(rows(&[(0, "a", 1.0)], plain_schema())).await.expect("writes");
            }
            if !prepares {
                let prepared = writer.prepare(SinkCut::Checkpoint(CheckpointId(1))).await.expect("prepares");
                committables = as_committables(prepared);
            }
        }
        assert_eq!(files(&directory.path().join("parts")).len(), 6);
        writer.abort().await;
        assert_eq!(files(&directory.path().join("parts")).len(), 3, "what was prepared is left alone");
        committer_of(&parts).await.discard(committables).await.expect("discards");
        assert_eq!(files(&directory.path().join("parts")), []);
    });
}

#[test]
fn directory_gets_rolled_parts_named_after_job_and_subtask() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(directory.path(), &[("format", "csv".into()), ("roll_bytes", Value::Integer(14))]);
    run(async {
        let batches = (0..3).map(|n| rows(&[(0, "abc", f64::from(n))], plain_schema())).collect();
        let committables = write_and_prepare(&map, batches).await;
        committer_of(&map).await.publish(&CUT, committables).await.expect("publishes");
        sweep(&map).await;
    });
    let job = "000000000000000000000000000000db";
    let names: Vec<_> = files(directory.path()).into_iter().collect();
    let expected = [
        (format!("part-{job}-8bb39110-0-1-1-0.csv"), "k,v\nabc,0.0\nabc,1.0\n".to_owned()),
        (format!("part-{job}-8bb39110-0-1-1-1.csv"), "k,v\nabc,2.0\n".to_owned()),
    ];
    assert_eq!(names, expected);
}

#[test]
fn empty_result_still_writes_its_file() {
    let directory = tempfile::tempdir().expect("a directory");
    for name in ["out.csv", "out.json", "out.parquet"] {
        run(async {
            let map = settings(&directory.path().join(name), &[]);
            let committables = as_committables(
                writer(&map, plain_schema()).await.prepare(SinkCut::End).await.expect("prepares"),
            );
            committer_of(&map).await.publish(&CUT, committables).await.expect("publishes");
            sweep(&map).await;
        });
    }
    let found = files(directory.path());
    assert_eq!(found[0], ("out.csv".to_owned(), "k,v\n".to_owned()));
    assert_eq!(found[1], ("out.json".to_owned(), String::new()));
    assert!(found[2].1.starts_with("PAR1"));
}

/// A sink with `upsert_key` gets the whole result once. Rows after the end are part of another result.
#[test]
fn result_of_last_rows_is_not_replaced_by_a_part_of_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(&directory.path().join("out.csv"), &[("upsert_key", "k".into())]);
    let error = run(async {
        let mut ended = writer(&map, plain_schema()).await;
        ended.write(rows(&[(0, "a", 1.0), (0, "b", 2.0)], plain_schema())).await.expect("writes");
        let values = ended.prepare(SinkCut::End).await.expect("prepares").values;
        let restored = vec![SinkState { subtask: SubtaskIndex(0), values, tables: Vec::new() }];
        let mut again = SINK
            .writer(SinkContext { restored, ..context(&map, plain_schema(), 0) })
            .await
            .expect("it opens");
        again.write(rows(&[(0, "a", 3.0)], plain_schema())).await.expect_err("'b' would be missing")
    });
    assert_eq!(error.code, "sink-state");
}

#[test]
fn compressed_text_and_parquet_are_read_back() {
    let directory = tempfile::tempdir().expect("a directory");
    let publish = |name: &str| {
        let map = settings(&directory.path().join(name), &[]);
        run(async {
            let many: Vec<_> =
                (0..200).map(|n| rows(&vec![(0, "key", f64::from(n)); 100], plain_schema())).collect();
            let committables = write_and_prepare(&map, many).await;
            committer_of(&map).await.publish(&CUT, committables).await.expect("publishes");
        });
        std::fs::read(directory.path().join(name)).expect("reads")
    };
    let expected: String = (0..20_000).map(|n| format!("{{\"k\":\"key\",\"v\":{}.0}}\n", n / 100)).collect();
    let mut text = String::new();
    flate2::read::GzDecoder::new(&publish("a.json.gz")[..]).read_to_string(&mut text).expect("decompresses");
    assert!(text == expected);
    assert!(zstd::decode_all(&publish("a.jsonl.zst")[..]).expect("decompresses") == expected.as_bytes());
    publish("a.parquet");
    let file = std::fs::File::open(directory.path().join("a.parquet")).expect("opens");
    let reader =
        parquet::arrow::arrow_reader::ParquetRecordBatchReader::try_new(file, 1024).expect("parquet");
    assert_eq!(reader.map(|rows| rows.expect("reads").num_rows()).sum::<usize>(), 20_000);
}

#[test]
fn parquet_has_the_chosen_codec_also_when_its_parts_are_joined() {
    use parquet::file::reader::{FileReader, SerializedFileReader};

    for (setting, word, expected) in [
        ("parquet_compression", "snappy", "SNAPPY"),
        ("parquet_compression", "gzip", "GZIP"),
        ("compression", "none", "UNCOMPRESSED"),
        ("format", "parquet", "ZSTD"),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("a.parquet");
        let map = settings(&path, &[(setting, word.into())]);
        run(async {
            let mut writer = writer(&map, plain_schema()).await;
            let mut prepared = PreparedOutput::default();
            for cut in [SinkCut::Checkpoint(weir_core::CheckpointId(1)), SinkCut::End] {
                writer.write(rows(&[(0, "key", 1.0)], plain_schema())).await.expect("writes");
                prepared = writer.prepare(cut).await.expect("prepares");
            }
            committer_of(&map).await.publish(&CUT, as_committables(prepared)).await.expect("publishes");
        });
        let file = SerializedFileReader::new(std::fs::File::open(&path).expect("opens")).expect("Parquet");
        let codec = file.metadata().row_group(0).column(0).compression();
        assert!(codec.to_string().starts_with(expected), "{word}: {codec}");
    }
}

#[test]
fn unwritable_path_is_an_error_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("file"), "in the way").expect("writes");
    let map = settings(&directory.path().join("file/out.csv"), &[]);
    let error = run(SINK.writer(context(&map, plain_schema(), 0))).err().expect("a file is in the way");
    assert_eq!(error.code, "sink-io");
    assert!(error.message.contains("/file'"), "{error}");
}

#[test]
fn sink_with_upsert_key_takes_last_rows() {
    let check = |more: &[(&str, Value)], input: SchemaRef| {
        let map = settings(Path::new("out.csv"), more);
        let settings = Settings::new("out", &map);
        let properties = SINK.describe(&settings, &input);
        let problems: Vec<_> = settings.finish().iter().map(ToString::to_string).collect();
        (properties.map(|one| (one.parallelism_max, one.takes)), problems.join("\n"))
    };
    assert_eq!(check(&[], plain_schema()), (Some((Some(1), SinkInput::NewRows)), String::new()));
    assert_eq!(
        check(&[("upsert_key", "k".into())], changing_schema()),
        (Some((Some(1), SinkInput::LastRows(vec!["k".to_owned()]))), String::new())
    );
    expect!["operator 'out', upsert_key: the input has no column 'kk'; did you mean 'k'?"]
        .assert_eq(&check(&[("upsert_key", "kk".into())], plain_schema()).1);
}

/// Anybody can write a savepoint that names other files as the parts of a sink.
#[cfg(target_os = "linux")]
#[test]
fn secrets_are_no_parts() {
    let directory = tempfile::tempdir().expect("a directory");
    let map = settings(directory.path(), &[("format", "csv".into())]);
    let secret = "/proc/self/environ".to_owned();
    let part = FilePart { name: secret.clone(), bytes: 0, hash: None, level: 0 };
    let joined = FileCommit::JoinParts(JoinedFile {
        directory: directory.path().to_owned(),
        parts: vec![part],
        fresh: 0,
        file: "out".to_owned(),
        mark: crate::names::mark_of(JobId(0xdb), &"out".into()),
        is_parquet: false,
    });
    let target = directory.path().join("out");
    for commit in [joined, FileCommit::RenamePart(PartPaths { in_progress: secret.into(), target })] {
        let item = PreparedItem { description: commit.to_value().expect("UTF-8"), pieces: Vec::new() };
        let committables = as_committables(PreparedOutput { items: vec![item], ..PreparedOutput::default() });
        let error = run(async { committer_of(&map).await.publish(&CUT, committables).await });
        assert_eq!(error.expect_err("is refused").code, "restore-path");
        assert!(!directory.path().join("out").exists());
    }
}

#[test]
fn subtask_that_restarts_alone_removes_its_own_leftovers_and_no_part_of_others() {
    for alone in [0, 1] {
        let directory = tempfile::tempdir().expect("a directory");
        let map = settings(directory.path(), &[("format", "csv".into()), ("header", false.into())]);
        let row = |key| rows(&[(0, key, 1.5)], plain_schema());
        run(async {
            let mut other = SINK.writer(context(&map, plain_schema(), 1 - alone)).await.expect("opens");
            other.write(row("other")).await.expect("writes");
            let mut frozen = SINK.writer(context(&map, plain_schema(), alone)).await.expect("opens");
            frozen.write(row("lost")).await.expect("writes");
            frozen.prepare(SinkCut::Checkpoint(CheckpointId(2))).await.expect("prepares");
            let again = SinkContext {
                token: FencingToken { term: 1, attempt: AttemptNumber(2) },
                restarted_within: Some(CUT.attempt),
                ..context(&map, plain_schema(), alone)
            };
            let mut again = SINK.writer(again).await.expect("opens");
            assert!(files(directory.path()).iter().all(|(_, text)| !text.contains("lost")));
            frozen.write(row("late")).await.expect("writes");
            again.write(row("again")).await.expect("writes");
            for mut writer in [again, other] {
                let output = as_committables(writer.prepare(SinkCut::End).await.expect("prepares"));
                committer_of(&map).await.publish(&CUT, output).await.expect("publishes");
            }
        });
        let parts = files(directory.path()).into_iter().filter(|(name, _)| name.contains("part-"));
        let mut texts: Vec<String> = parts.map(|(_, text)| text).collect();
        texts.sort();
        assert_eq!(texts, ["again,1.5\n", "other,1.5\n"]);
    }
}

#[test]
fn address_of_another_store_is_no_local_path() {
    let sinks: [&dyn SinkFactory; 2] = [&SINK, &crate::AppendSink];
    for (path, says) in
        [("hdfs://host/out.json", "'hdfs:' is not supported"), ("file:///out.json", "leave out")]
    {
        for sink in sinks {
            let map = settings(Path::new(path), &[]);
            let settings = Settings::new("out", &map);
            sink.describe(&settings, &plain_schema());
            let problems = settings.finish();
            assert!(problems.iter().any(|problem| problem.reason.contains(says)), "{problems:?}");
        }
    }
}
