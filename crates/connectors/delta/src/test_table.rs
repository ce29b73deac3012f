//! A table for tests, with the steps of the jobs that write and read it.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use weir_connector_api::sink::{Lull, SinkState};
use weir_connector_api::{
    BadRecord, CommitContext, CommitControl, Committable, CommittedCut, MemoryBudget, OperatorError, Result,
    SinkContext, SinkCut, SinkWriter,
};
use weir_core::{
    AttemptNumber, Batch, CheckpointId, Clock, FencingToken, Incarnation, JobId, Settings, SubtaskIndex,
    Value,
};
use weir_file_store::table_reader::without_deleted;
use weir_s3::S3Environment;
use weir_testkit::source_contract::{SettingsMap, lines};
use weir_testkit::{FakeClock, SystemClock, TestSink, sink_contract};

use crate::DeltaSink;
use crate::action::{Action, DataFile};
use crate::data_file::{FileReader, deleted_rows};
use crate::settings::Location;
use crate::store::Store;
use crate::version::{Version, commit_path};

pub fn texts(texts: &[&str]) -> Value {
    Value::List(texts.iter().map(|text| Value::from(*text)).collect())
}

/// Asserts that something has failed with this code, and says these words.
#[track_caller]
pub fn assert_fails<T>(outcome: Result<T>, code: &str, words: &str) -> OperatorError {
    let Err(error) = outcome else { panic!("expected {code}: {words}") };
    let report = weir_core::error::report(&error);
    assert!(error.code == code && report.contains(words), "{}: {report}", error.code);
    error
}

#[derive(Clone)]
pub struct Table {
    directory: Arc<tempfile::TempDir>,
    pub settings: SettingsMap,
    pub environment: S3Environment,
    /// It starts at the real time, because files have that.
    pub clock: FakeClock,
    pub memory: Arc<MemoryBudget>,
}

impl Table {
    pub fn new() -> Table {
        let directory = Arc::new(tempfile::tempdir().expect("a directory"));
        let clock = FakeClock::default();
        clock.set_wall_unix_us(SystemClock::default().wall_unix_us());
        let (environment, memory) = (S3Environment::default(), MemoryBudget::unlimited());
        let table = Table { directory, settings: SettingsMap::new(), environment, clock, memory };
        let path = table.path();
        table.with("table_path", path.to_str().expect("it is text"))
    }

    pub fn with(mut self, setting: &str, value: impl Into<Value>) -> Table {
        self.settings.insert(setting.to_owned(), value.into());
        self
    }

    /// Its name needs escaping in a URL.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("my täble")
    }

    pub fn sink(&self) -> DeltaSink {
        DeltaSink::with(self.environment.clone())
    }

    pub fn store(&self) -> Arc<Store> {
        Store::open(&Location::read(&Settings::new("", &self.settings)), Some(&self.environment))
            .expect("opens")
    }

    pub fn version(&self) -> Version {
        Version::required(&self.store()).expect("exists")
    }

    /// The rows of the newest version, sorted.
    pub fn rows(&self) -> Vec<String> {
        rows_of(&self.version())
    }

    /// The rows that all versions append, sorted. A file that is added twice is in the table once, but a
    /// follower reads it twice.
    pub fn appended_rows(&self) -> Vec<String> {
        let version = self.version();
        let commits = (0..=version.number()).map(|number| version.store.read(&commit_path(number)));
        let log: Vec<u8> = commits.flat_map(|text| text.expect("reads").expect("is kept")).collect();
        let actions = serde_json::Deserializer::from_slice(&log).into_iter::<Action>();
        let adds = actions.filter_map(|action| action.expect("is an action").add);
        let rows = rows_in(&version, adds.filter(|add| add.data_change).map(|add| add.file).collect());
        assert_eq!(rows, rows_of(&version));
        rows
    }

    /// Runs Python, in which `path` is the table and `query` asks `deltalake` for sorted lines of its rows.
    pub fn python(&self, program: &str) -> String {
        const START: &str = "
import sys, os, datetime, decimal, json, pyarrow as pa, pyarrow.parquet as pq, deltalake
from deltalake import DeltaTable, QueryBuilder, write_deltalake
path = sys.argv[1]
def query(sql):
    rows = pa.table(QueryBuilder().register('t', DeltaTable(path)).execute(sql).read_all()).to_pylist()
    return sorted(','.join('' if value is None else str(value) for value in row.values()) for row in rows)
";
        // Its threads may still be at work when the interpreter is taken down.
        let program = format!("{START}{program}\nsys.stdout.flush()\nos._exit(0)");
        weir_testkit::python::run(&program, &[&self.path() as &dyn AsRef<OsStr>]).trim_end().to_owned()
    }

    /// Starts a job whose sink gets rows of this schema.
    pub async fn job(&self, incarnation: u128, input: &SchemaRef) -> Job {
        let sink = self.sink();
        let writer = self.writer(&sink, input, 1).await.expect("opens");
        let saved = Vec::new();
        let (table, input) = (self.clone(), Arc::clone(input));
        Job { table, sink, input, writer, saved, incarnation, attempt: 1, checkpoint: 0, published: 0 }
    }

    pub async fn writer(
        &self,
        sink: &DeltaSink,
        input: &SchemaRef,
        attempt: u32,
    ) -> Result<Box<dyn SinkWriter>> {
        self.restored_writer(sink, input, attempt, &[]).await
    }

    pub async fn restored_writer(
        &self,
        sink: &DeltaSink,
        input: &SchemaRef,
        attempt: u32,
        restored: &[SinkState],
    ) -> Result<Box<dyn SinkWriter>> {
        let context = SinkContext {
            restored: restored.to_vec(),
            input: Arc::clone(input),
            clock: Arc::new(self.clock.clone()),
            memory: Arc::clone(&self.memory),
            ..sink_contract::context(&self.settings, attempt)
        };
        sink.writer(context).await
    }

    /// Lets time pass for the jobs, so that all files that exist are old.
    pub fn wait_days(&self, days: u64) {
        self.clock.advance(Duration::from_secs(days * 24 * 3600));
    }
}

pub fn rows_of(version: &Version) -> Vec<String> {
    rows_in(version, version.files().expect("has files"))
}

fn rows_in(version: &Version, files: Vec<DataFile>) -> Vec<String> {
    let (schema, mut rows) = (version.schema().expect("has a schema"), Vec::new());
    for file in files {
        let deleted = deleted_rows(&version.store, &file).expect("reads");
        let mut reader = FileReader::open(&version.store, &file, &schema, (0, 1000)).expect("opens");
        while let Some((first, batch)) = reader.next_rows().expect("reads") {
            rows.extend(lines(&without_deleted(batch, first, &deleted).expect("filters")));
        }
    }
    rows.sort();
    rows
}

/// A cut and its output.
pub type Cut = (CommittedCut, Vec<Committable>);

/// A job with one subtask.
pub struct Job {
    table: Table,
    sink: DeltaSink,
    input: SchemaRef,
    pub writer: Box<dyn SinkWriter>,
    /// The state of the last cut, which the next attempt restores.
    pub saved: Vec<SinkState>,
    incarnation: u128,
    attempt: u32,
    pub checkpoint: u64,
    pub published: u64,
}

impl Job {
    pub async fn write(&mut self, rows: RecordBatch) -> Vec<BadRecord> {
        self.writer.write(Batch::new(rows, 0)).await.expect("writes")
    }

    /// Writes rows, given as text, and takes a checkpoint.
    pub async fn prepare(&mut self, rows: &str) -> Cut {
        assert_eq!(self.write(weir_testkit::read_rows(&self.input, rows)).await, []);
        self.cut().await
    }

    pub async fn cut(&mut self) -> Cut {
        self.cut_for(SinkCut::Checkpoint(CheckpointId(self.checkpoint + 1))).await.expect("prepares")
    }

    /// Writes rows, given as text, and ends the input.
    pub async fn end(&mut self, rows: &str) -> Result<Cut> {
        if !rows.is_empty() {
            self.writer.write(Batch::new(weir_testkit::read_rows(&self.input, rows), 0)).await?;
        }
        self.cut_for(SinkCut::End).await
    }

    async fn cut_for(&mut self, why: SinkCut) -> Result<Cut> {
        assert_eq!(self.writer.write_held_rows(Lull::NothingInFlight).await?, []);
        self.checkpoint += 1;
        let (checkpoint, prepared) = (CheckpointId(self.checkpoint), self.writer.prepare(why).await?);
        self.saved =
            vec![SinkState { subtask: SubtaskIndex(0), values: prepared.values, tables: prepared.tables }];
        let output = prepared.items.into_iter().map(|item| Committable {
            sink: "out".into(),
            subtask: SubtaskIndex(0),
            checkpoint,
            sequence: 0,
            description: item.description,
            pieces: Vec::new(),
        });
        let context = self.context();
        let cut = CommittedCut { incarnation: context.incarnation, attempt: context.token, checkpoint };
        Ok((cut, output.collect()))
    }

    pub fn context(&self) -> CommitContext {
        CommitContext {
            job: JobId(self.incarnation),
            sink: "out".into(),
            settings: self.table.settings.clone(),
            incarnation: Incarnation(self.incarnation),
            token: FencingToken { term: 1, attempt: AttemptNumber(self.attempt) },
            slot: None,
            published: CheckpointId(self.published),
            control: CommitControl::default(),
            memory: Arc::clone(&self.table.memory),
            clock: Arc::new(self.table.clock.clone()),
        }
    }

    pub async fn publish(&self, (cut, output): &Cut) -> Result<()> {
        self.sink.committer(self.context()).await?.publish(cut, output.clone()).await
    }

    /// Writes rows, takes a checkpoint and publishes it.
    pub async fn commit(&mut self, rows: &str) {
        let cut = self.prepare(rows).await;
        self.publish(&cut).await.expect("publishes");
    }

    /// Takes a checkpoint and publishes it.
    pub async fn commit_written(&mut self) {
        let cut = self.cut().await;
        self.publish(&cut).await.expect("publishes");
    }

    /// Starts the next attempt.
    pub async fn restart(&mut self) {
        self.attempt += 1;
        let writer = self.table.restored_writer(&self.sink, &self.input, self.attempt, &self.saved);
        self.writer = writer.await.expect("opens");
    }
}

/// One cut with the output of two.
pub fn joined(first: &Cut, second: &Cut) -> Cut {
    (second.0, [first.1.clone(), second.1.clone()].concat())
}
