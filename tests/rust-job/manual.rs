//! What `docs/jobs/rust.md` teaches beyond the example: connectors, scalar functions and the client. It is
//! only compiled, and names everything through `weir`.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use weir::api::connector::{SinkProperties, SourceProperties};
use weir::api::lookup::{FoundRows, LookupContext, LookupFactory, LookupProperties, LookupTable};
use weir::api::places::Places;
use weir::api::rehearsal::{Reading, RehearsalInput, Scratch, ScratchContext};
use weir::api::{
    BackgroundDelivery, BadRecord, CommitContext, Committable, CommittedCut, PreparedOutput, ReaderContext,
    Result, SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkWriter, SourceEvent, SourceFactory,
    SourceReader, Split, SplitPosition,
};
use weir::arrow::array::{AsArray, RecordBatch};
use weir::arrow::datatypes::{Int32Type, Int64Type, Schema, SchemaRef};
use weir::client::jobs::{rescale, stop};
use weir::core::{Batch, OperatorUid, Settings, Value};
use weir::spec::{Connector, Kind, Scan, SqlTable, TableRules, Takes, setting};
use weir::{Engine, Function, NullHandling};

const SOURCE: Kind = Kind::new(
    "echo_source",
    &[&[
        setting("text", Takes::Text, "The word of each row.").sql("echo.text").required(),
        setting("row_count", Takes::Integer(1, 9), "How often it comes.").in_sql().or("2"),
    ]],
);
const ECHO: Connector =
    Connector { source: Some(&SOURCE), tables: Some(&Echo), ..Connector::new("echo", "Repeats a word.") };

struct Echo;

fn engine() -> anyhow::Result<Engine> {
    let twice = Function::new("twice", &[("x", "INT")], "BIGINT", |arguments| {
        let x = arguments[0].as_primitive::<Int32Type>();
        Ok(Arc::new(x.unary::<_, Int64Type>(|x| 2 * i64::from(x))))
    })?;
    let builder = Engine::builder().function(twice.with_help("Doubles an integer."));
    builder.connector(&ECHO).source(Echo).sink(Echo).lookup(Echo).build()
}

impl TableRules for Echo {
    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        Scan { is_bounded: true, ..Scan::default() }
    }
}

#[async_trait]
impl SourceFactory for Echo {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn describe(&self, settings: &Settings<'_>) -> Option<SourceProperties> {
        let row_count: usize = SOURCE.on(settings).value("row_count");
        let schema = Arc::new(Schema::empty());
        Some(SourceProperties { schema, is_bounded: true, can_project: false, parallelism_max: Some(1) })
    }

    async fn enumerate(&self, _: &OperatorUid, _: &BTreeMap<String, Value>, _: u32) -> Result<Vec<Split>> {
        Ok(Vec::new())
    }

    async fn reader(&self, _context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Echo))
    }
}

#[async_trait]
impl SourceReader for Echo {
    async fn next(&mut self) -> Result<SourceEvent> {
        std::future::pending().await
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl SinkFactory for Echo {
    fn kind(&self) -> &'static str {
        "echo_sink"
    }

    fn describe(&self, _settings: &Settings<'_>, _input: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties::default())
    }

    async fn writer(&self, _context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Echo))
    }

    async fn committer(&self, _context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(Echo))
    }
}

#[async_trait]
impl SinkWriter for Echo {
    async fn write(&mut self, _batch: Batch) -> Result<Vec<BadRecord>> {
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput::default())
    }

    async fn abort(&mut self) {}
}

#[async_trait]
impl SinkCommitter for Echo {
    async fn publish(&mut self, _cut: &CommittedCut, _committables: Vec<Committable>) -> Result<()> {
        Ok(())
    }
}

impl LookupFactory for Echo {
    fn kind(&self) -> &'static str {
        "echo"
    }

    fn describe(&self, _settings: &Settings<'_>, _key: &[String]) -> Option<LookupProperties> {
        None
    }

    fn open(&self, _context: LookupContext) -> Result<Arc<dyn LookupTable>> {
        Ok(Arc::new(Echo))
    }
}

#[async_trait]
impl LookupTable for Echo {
    fn schema(&self) -> SchemaRef {
        Arc::new(Schema::empty())
    }

    async fn find(&self, _keys: &RecordBatch) -> Result<FoundRows> {
        std::future::pending().await
    }
}
