//! A table for tests, with the steps of the jobs that write and read it.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use serde_json::{Value as Json, json};
use weir_connector_api::sink::Lull;
use weir_connector_api::{
    BadRecord, CommitContext, CommitControl, Committable, CommittedCut, MemoryBudget, OperatorError, Result,
    SinkContext, SinkCut, SinkWriter, SourceEvent, Split,
};
use weir_core::{AttemptNumber, Batch, CheckpointId, FencingToken, Incarnation, JobId, SubtaskIndex, Value};
use weir_s3::S3Environment;
use weir_testkit::source_contract::{self, SettingsMap, lines};
use weir_testkit::{IcebergCatalog, SystemClock, TestSink, TestSource, read_rows, sink_contract};

use crate::catalog::{Catalog, Table};
use crate::sink_settings::SinkSettings;
use crate::{IcebergSink, IcebergSource};

pub fn list(texts: &str) -> Value {
    Value::List(texts.split("; ").map(Value::from).collect())
}

/// Asserts that something has failed with this code, and says these words.
#[track_caller]
pub fn assert_fails<T>(outcome: Result<T>, code: &str, words: &str) -> OperatorError {
    let error = outcome.err().unwrap_or_else(|| panic!("expected {code}: {words}"));
    let said = weir_core::error::report(&error);
    assert!(error.code == code && said.contains(words), "{}: {said}", error.code);
    error
}

/// Runs Python, in which `catalog` is PyIceberg's, with further properties. Returns what it prints.
pub fn pyiceberg(catalog: &IcebergCatalog, properties: &Json, program: &str) -> String {
    const START: &str = "
import sys, os, json, datetime as dt, pyarrow as pa, pyarrow.parquet as pq
from decimal import Decimal
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.expressions import *
from pyiceberg.transforms import *
from pyiceberg.types import *
# With the checksums that pyarrow adds to uploads by default, versitygw refuses the next request now and then.
os.environ.update(AWS_REQUEST_CHECKSUM_CALCULATION='when_required', AWS_EC2_METADATA_DISABLED='true')
catalog = RestCatalog('test', uri=sys.argv[1], **json.loads(sys.argv[2]))
catalog.create_namespace_if_not_exists('db')
";
    let program = format!("{START}{program}\nsys.stdout.flush()\nos._exit(0)");
    weir_testkit::python::run(&program, &[&catalog.uri(), &properties.to_string()]).trim_end().to_owned()
}

#[derive(Clone)]
pub struct TestTable {
    pub settings: SettingsMap,
    pub environment: S3Environment,
}

impl TestTable {
    pub fn new(catalog: &IcebergCatalog, name: &str) -> TestTable {
        let table = TestTable { settings: SettingsMap::new(), environment: S3Environment::default() };
        table.with("uri", catalog.uri().as_str()).with("database", "db").with("table", name)
    }

    pub fn with(&self, setting: &str, value: impl Into<Value>) -> TestTable {
        let mut table = self.clone();
        table.settings.insert(setting.to_owned(), value.into());
        table
    }

    pub fn sink(&self) -> IcebergSink {
        IcebergSink::with(self.environment.clone())
    }

    pub fn source(&self) -> IcebergSource {
        IcebergSource::with(self.environment.clone())
    }

    pub async fn catalog(&self) -> Catalog {
        Catalog::connect(&SinkSettings::of(&self.settings).access).await.expect("connects")
    }

    pub async fn load(&self) -> Table {
        self.catalog().await.load().await.expect("loads").expect("exists")
    }

    /// Commits an update as another client.
    pub async fn update(&self, update: Json) {
        let catalog = self.catalog().await;
        let table = catalog.load().await.expect("loads").expect("exists");
        catalog.commit(&table, Vec::new(), vec![update]).await.expect("commits");
    }

    pub async fn set_properties(&self, properties: Json) {
        self.update(json!({ "action": "set-properties", "updates": properties })).await;
    }

    /// Makes a snapshot the current one.
    pub async fn roll_back(&self, id: Option<i64>) {
        let action = "set-snapshot-ref";
        self.update(json!({ "action": action, "ref-name": "main", "type": "branch", "snapshot-id": id }))
            .await;
    }

    /// Edits the list of columns as another client.
    pub async fn alter(&self, edit: impl FnOnce(&mut Json)) {
        let table = self.load().await;
        let mut schema = json!(table.metadata.current_schema());
        edit(&mut schema["fields"]);
        let updates = vec![
            json!({ "action": "add-schema", "schema": schema }),
            json!({ "action": "set-current-schema", "schema-id": -1 }),
        ];
        self.catalog().await.commit(&table, Vec::new(), updates).await.expect("commits");
    }

    /// Expires all snapshots but the current one.
    pub async fn expire(&self) {
        let metadata = self.load().await.metadata;
        let all = metadata.snapshots().map(|snapshot| snapshot.snapshot_id());
        let old = Vec::from_iter(all.filter(|id| Some(*id) != metadata.current_snapshot_id()));
        self.update(json!({ "action": "remove-snapshots", "snapshot-ids": old })).await;
    }

    pub async fn splits(&self, parallelism: u32) -> Result<Vec<Split>> {
        self.source().configured(&self.settings).enumerate(parallelism).await
    }

    /// The sorted rows of these splits.
    pub async fn read(&self, splits: Vec<Split>) -> Result<Vec<String>> {
        let mut reader =
            self.source().reader(source_contract::context(&self.settings, splits, 1, 999)).await?;
        let mut rows = Vec::new();
        loop {
            match reader.next().await? {
                SourceEvent::Batch(batch) => rows.extend(lines(&batch.records)),
                SourceEvent::SplitFinished(_) => {}
                SourceEvent::EndOfInput => break,
                other => panic!("{other:?}"),
            }
        }
        rows.sort();
        Ok(rows)
    }

    /// These columns of all rows, sorted.
    pub async fn rows(&self, columns: &str) -> Vec<String> {
        let source = self.with("schema", list(columns));
        source.read(source.splits(1).await.expect("lists")).await.expect("reads")
    }

    pub async fn writer(&self, input: &SchemaRef, attempt: u32) -> Result<Box<dyn SinkWriter>> {
        let context = sink_contract::context(&self.settings, attempt);
        self.sink().writer(SinkContext { input: Arc::clone(input), ..context }).await
    }

    /// Starts a job whose sink gets rows of this schema.
    pub async fn job(&self, incarnation: u128, input: &SchemaRef) -> Job {
        let writer = self.writer(input, 1).await.expect("opens");
        let (table, input) = (self.clone(), Arc::clone(input));
        Job { table, input, writer, incarnation, attempt: 1, checkpoint: 0, published: 0 }
    }
}

/// A cut and its output.
pub type Cut = (CommittedCut, Vec<Committable>);

/// A job with one subtask.
pub struct Job {
    pub table: TestTable,
    input: SchemaRef,
    pub writer: Box<dyn SinkWriter>,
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
        if !rows.is_empty() {
            assert_eq!(self.write(read_rows(&self.input, rows)).await, []);
        }
        self.checkpoint += 1;
        let (checkpoint, CommitContext { incarnation, token, sink, .. }) =
            (CheckpointId(self.checkpoint), self.context());
        assert_eq!(self.writer.write_held_rows(Lull::NothingInFlight).await.expect("writes"), []);
        let prepared = self.writer.prepare(SinkCut::Checkpoint(checkpoint)).await.expect("prepares");
        let output = prepared.items.into_iter().map(|item| Committable {
            sink: sink.clone(),
            subtask: SubtaskIndex(0),
            checkpoint,
            sequence: 0,
            description: item.description,
            pieces: item.pieces,
        });
        (CommittedCut { incarnation, attempt: token, checkpoint }, output.collect())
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
            memory: MemoryBudget::unlimited(),
            clock: Arc::new(SystemClock::default()),
        }
    }

    pub async fn publish(&self, (cut, output): &Cut) -> Result<()> {
        self.table.sink().committer(self.context()).await?.publish(cut, output.clone()).await
    }

    /// Writes rows, takes a checkpoint and publishes it.
    pub async fn commit(&mut self, rows: &str) {
        let cut = self.prepare(rows).await;
        self.publish(&cut).await.expect("publishes");
    }

    /// Starts the next attempt.
    pub async fn restart(&mut self) {
        self.attempt += 1;
        self.writer = self.table.writer(&self.input, self.attempt).await.expect("opens");
    }
}
