//! What `docs/jobs/rust.md` teaches beyond the example: connectors, scalar functions and the client. It is
//! only compiled, and names everything through `weir`.

use std::sync::Arc;
use weir::api::connector::{SinkProperties, SourceProperties};
use weir::api::rehearsal::{Reading, RehearsalInput, Scratch, ScratchContext};
use weir::api::{
    BackgroundDelivery, BadRecord, CommitContext, Committable, CommittedCut, PreparedOutput, ReaderContext,
    Result, Sink, SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkWriter, Source, SourceEvent,
    SourceFactory, SourceReader, Split, SplitPosition,
};

use async_trait::async_trait;
use weir::api::lookup::{FoundRows, LookupContext, LookupFactory, LookupProperties, LookupTable};
use weir::api::places::Places;
use weir::arrow::array::{AsArray, RecordBatch};
use weir::arrow::datatypes::{Int32Type, Int64Type, Schema, SchemaRef};
use weir::client::jobs::{rescale, stop};
use weir::core::{Batch, Settings};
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

impl SourceFactory for Echo {
    fn kind(&self) -> &'static str {
        SOURCE.name
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(EchoSource { row_count: SOURCE.on(settings).value("row_count") }))
    }
}

struct EchoSource {
    row_count: usize,
}

#[async_trait]
impl Source for EchoSource {
    fn describe(&self) -> SourceProperties {
        SourceProperties {
            parallelism_max: Some(1),
            ..SourceProperties::new(Arc::new(Schema::empty()), true)
        }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>> {
        Ok(Vec::new())
    }

    async fn reader(self: Box<Self>, _context: ReaderContext) -> Result<Box<dyn SourceReader>> {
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

impl SinkFactory for Echo {
    fn kind(&self) -> &'static str {
        "echo_sink"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(Echo))
    }
}

#[async_trait]
impl Sink for Echo {
    fn describe(&self, _settings: &Settings<'_>, _input: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties::default())
    }

    async fn writer(self: Box<Self>, _context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Echo))
    }

    async fn committer(self: Box<Self>, _context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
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
