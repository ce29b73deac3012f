//! `idle_source`: one split per subtask, without rows and without an end.

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::{
    ReaderContext, Result, Source, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};
use weir_core::{Settings, SplitIndex, Value};

use crate::source::TopicSource;

/// Keeps a job running.
pub struct IdleSource;

impl SourceFactory for IdleSource {
    fn kind(&self) -> &'static str {
        "idle_source"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(IdleSource))
    }
}

#[async_trait]
impl Source for IdleSource {
    fn describe(&self) -> SourceProperties {
        SourceProperties { is_bounded: false, ..TopicSource.describe() }
    }

    async fn enumerate(self: Box<Self>, count: u32) -> Result<Vec<Split>> {
        let split = |index: u32| {
            let description = Value::from([("partition", i64::from(index).into())]);
            Split { index: SplitIndex(index), description, position: None }
        };
        Ok((0..count).map(split).collect())
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Reader(context.splits.iter().map(|split| split.index).collect())))
    }
}

struct Reader(Vec<SplitIndex>);

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        std::future::pending().await
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |&split: &SplitIndex| SplitPosition { split, position: None, is_finished: false };
        Ok(self.0.iter().map(position).collect())
    }
}
