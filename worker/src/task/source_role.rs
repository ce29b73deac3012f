//! What a source task does differently in the jobs of a [rebuild](weir_graph::rebuild).

use std::collections::BTreeSet;

use async_trait::async_trait;
use weir_connector_api::{Result, SourceEvent, SourceReader, SplitEvent, SplitPosition, Stall};
use weir_core::SplitIndex;
use weir_graph::PlannedOperator;
use weir_graph::rebuild::{CEILING, is_paused};

/// What a source is there for.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum SourceRole {
    /// It reads its input.
    Ordinary,
    /// It reads up to a bound, for a watermark with a ceiling. The splits in the set have no more rows, and
    /// are not known to be finished.
    Round(BTreeSet<SplitIndex>),
    /// It only keeps its positions.
    Paused,
}

impl SourceRole {
    /// That of the source at the head of a chain.
    pub(super) fn of(chain: &[PlannedOperator]) -> Self {
        if chain.first().is_some_and(is_paused) {
            SourceRole::Paused
        } else if chain.iter().any(|operator| operator.settings.contains_key(CEILING)) {
            SourceRole::Round(BTreeSet::new())
        } else {
            SourceRole::Ordinary
        }
    }

    /// What the chain is told before a checkpoint. Only positions say which splits are finished for good.
    pub(super) fn on_positions(&mut self, positions: &[SplitPosition]) -> Vec<SplitEvent> {
        let SourceRole::Round(at_bound) = self else { return Vec::new() };
        let finished = positions.iter().filter(|at| at.is_finished && at_bound.remove(&at.split));
        finished.map(|at| SplitEvent::Finished(at.split)).collect()
    }
}

/// Stands in for the reader of a paused source.
pub(super) struct PausedReader;

#[async_trait]
impl SourceReader for PausedReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        std::future::pending().await
    }

    /// A split without a position keeps the restored one.
    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(Vec::new())
    }

    /// Its splits are not idle.
    fn stall(&self) -> Stall {
        let stall = Stall::default();
        stall.set(true);
        stall
    }
}
