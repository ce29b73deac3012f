//! A model of a table with a total for each key: a sink that writes to it at once, and a source that reads it
//! back.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int8Type, Int64Type};
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use weir_connector_api::connector::{SinkProperties, SourceProperties};
use weir_connector_api::reconcile::{KeyedTarget, TargetReading};
use weir_connector_api::{
    BadRecord, CommitContext, OperatorError, PreparedOutput, ReaderContext, Result, Sink, SinkCommitter,
    SinkContext, SinkCut, SinkFactory, SinkWriter, Source, SourceEvent, SourceFactory, SourceReader, Split,
    SplitPosition,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Settings, SinkInput, SplitIndex, Value};

use crate::external::{System, request};
use crate::invariants::{Checked, Invariant, OpenWriter};
use crate::world::world;

pub const SINK: &str = "table_sink";
const SOURCE: &str = "table_source";

/// The table has exactly these totals.
pub fn is_table_whole(wanted: &BTreeMap<i64, i64>) -> Checked {
    match world(|world| world.table.clone()) {
        found if found == *wanted => Ok(()),
        found => Err(Invariant::ExactOutput.broken(format!("the table has {found:?}, and not {wanted:?}"))),
    }
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(["key", "total"].map(|name| Field::new(name, DataType::Int64, true)).to_vec()))
}

fn no_answer() -> OperatorError {
    OperatorError::external("sink-io", "the table does not answer")
}

/// The factory of both.
pub struct Table;

impl SinkFactory for Table {
    fn kind(&self) -> &'static str {
        SINK
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(Table))
    }
}

#[async_trait]
impl Sink for Table {
    fn describe(&self, _: &Settings<'_>, _: &Schema) -> Option<SinkProperties> {
        let partition_by = Some(vec!["key".to_owned()]);
        Some(SinkProperties { takes: SinkInput::AnyChanges, partition_by, ..SinkProperties::default() })
    }

    fn keyed_target(&self, _: &BTreeMap<String, Value>, _: &Schema) -> Option<KeyedTarget> {
        let reading = Ok(TargetReading { source: SOURCE, settings: BTreeMap::new() });
        Some(KeyedTarget { key: vec!["key".to_owned()], reading })
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Writer { _open: OpenWriter::new(&context) }))
    }

    async fn committer(self: Box<Self>, _: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Err(OperatorError::internal("it prepares no output"))
    }
}

struct Writer {
    _open: OpenWriter,
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let write = move || {
            let column = |name| batch.records.column_by_name(name).expect("the sink's input has it");
            let [keys, totals] = ["key", "total"].map(|name| column(name).as_primitive::<Int64Type>());
            let kinds = column(CHANGE_COLUMN).as_primitive::<Int8Type>();
            for row in 0..batch.num_rows() {
                let is_removal = [ChangeKind::Delete, ChangeKind::UpdateBefore]
                    .map(|kind| kind as i8)
                    .contains(&kinds.value(row));
                world(|world| match is_removal {
                    true => world.table.remove(&keys.value(row)),
                    false => world.table.insert(keys.value(row), totals.value(row)),
                });
            }
        };
        request(System::Broker, write).await.map(|()| Vec::new()).ok_or_else(no_answer)
    }

    async fn prepare(&mut self, _: SinkCut) -> Result<PreparedOutput> {
        Ok(PreparedOutput::default())
    }

    async fn abort(&mut self) {}
}

impl SourceFactory for Table {
    fn kind(&self) -> &'static str {
        SOURCE
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(Table))
    }
}

#[async_trait]
impl Source for Table {
    fn describe(&self) -> SourceProperties {
        SourceProperties { is_replay: true, ..SourceProperties::new(schema(), true) }
    }

    async fn enumerate(self: Box<Self>, _: u32) -> Result<Vec<Split>> {
        Ok(vec![Split { index: SplitIndex(0), description: SOURCE.into(), position: None }])
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        let has_split = !context.splits.is_empty();
        let mut events = vec![SourceEvent::EndOfInput];
        if has_split {
            events.push(SourceEvent::SplitFinished(SplitIndex(0)));
            let rows =
                request(System::Broker, || world(|world| world.table.clone())).await.ok_or_else(no_answer)?;
            let (keys, totals): (Vec<i64>, Vec<i64>) = rows.into_iter().unzip();
            let columns = [keys, totals].map(|values| Arc::new(Int64Array::from(values)) as ArrayRef);
            let batch =
                Batch::new(RecordBatch::try_new(schema(), columns.to_vec())?, context.clock.wall_unix_us());
            let batch = Batch { split: Some(SplitIndex(0)), ..batch };
            events.extend((batch.num_rows() > 0).then_some(SourceEvent::Batch(batch)));
        }
        Ok(Box::new(Reader { has_split, events }))
    }
}

struct Reader {
    has_split: bool,
    /// The next one last.
    events: Vec<SourceEvent>,
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        Ok(self.events.pop().unwrap_or(SourceEvent::EndOfInput))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position =
            SplitPosition { split: SplitIndex(0), position: None, is_finished: self.events.len() <= 1 };
        Ok(Vec::from_iter(self.has_split.then_some(position)))
    }
}
