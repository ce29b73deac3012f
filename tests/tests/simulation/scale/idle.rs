//! `idle_source`: one split per subtask, without rows and without an end.

use std::collections::BTreeMap;

use async_trait::async_trait;
use weir_core::{OperatorUid, Settings, SplitIndex, Value};
use weir_operator_api::connector::SourceProperties;
use weir_operator_api::{
    ReaderContext, Result, SourceEvent, SourceFactory, SourceReader, Split, SplitPosition,
};

use crate::source::TopicSource;

/// Keeps a job running.
pub struct IdleSource;

#[async_trait]
impl SourceFactory for IdleSource {
    fn kind(&self) -> &'static str {
        "idle_source"
    }

    fn describe(&self, settings: &Settings<'_>) -> Option<SourceProperties> {
        Some(SourceProperties { is_bounded: false, ..TopicSource.describe(settings)? })
    }

    async fn enumerate(
        &self,
        _: &OperatorUid,
        _: &BTreeMap<String, Value>,
        count: u32,
    ) -> Result<Vec<Split>> {
        let split = |index: u32| {
            let description = Value::from([("partition", i64::from(index).into())]);
            Split { index: SplitIndex(index), description, position: None }
        };
        Ok((0..count).map(split).collect())
    }

    async fn reader(&self, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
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
