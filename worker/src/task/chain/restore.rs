//! Gives the operators of a chain the state of a checkpoint. Part of the chain; it does not know where the
//! state comes from.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use weir_core::{EventTime, OperatorUid, StreamElement};
use weir_state::StateTable;

use super::{Chain, NodeBody};
use crate::error::TaskError;
use crate::snapshot::migrate::TableConversions;
use crate::snapshot::restore::RestoredOperator;
use crate::snapshot::take::resume_counters;

impl Chain {
    /// Converts the keyed rows that [`Chain::restore_rows`] gives to the operators.
    pub(in crate::task) fn convert_rows_by(&mut self, conversions: TableConversions) {
        self.conversions = conversions;
    }

    /// Restores the operators from a checkpoint, before any input, and sends their watermarks downstream.
    ///
    /// **Errors**: state that an operator cannot read.
    pub fn restore(
        &mut self,
        mut restored: BTreeMap<OperatorUid, RestoredOperator>,
    ) -> Result<(), TaskError> {
        // MAX was the end of an earlier attempt's input and not a time. A job that continues from a drained
        // savepoint has more input: with MAX all its rows would be late, and no watermark would ever rise.
        let time = |watermark| if watermark == EventTime::MAX { EventTime::MIN } else { watermark };
        for node in &mut self.nodes {
            let Some(state) = restored.remove(&node.uid) else { continue };
            resume_counters(&node.metrics, &state.counters);
            (node.watermark_in, node.watermark_out) = (time(state.watermark_in), time(state.watermark_out));
            node.ahead = state.ahead;
            node.metrics.watermark_in.store(node.watermark_in.0, Relaxed);
            node.metrics.watermark_out.store(node.watermark_out.0, Relaxed);
            if let NodeBody::Operator(Some(operator)) = &mut node.body {
                let taken = operator.restore(state.tables, node.watermark_in);
                taken.map_err(|error| TaskError::of_operator(&node.uid, &error))?;
                if state.watermark_in == EventTime::MAX
                    && let Some(deferring) = operator.as_deferring()
                {
                    deferring.on_restore_after_end();
                }
            }
        }
        for index in 0..self.nodes.len() {
            let watermark = self.nodes[index].watermark_out;
            if watermark > EventTime::MIN {
                self.to_edges(index, &StreamElement::Watermark(watermark));
            }
        }
        Ok(())
    }

    /// Restores more rows of a keyed table, after [`Chain::restore`].
    ///
    /// **Errors**: state that it cannot read.
    pub fn restore_rows(&mut self, uid: &OperatorUid, mut table: StateTable) -> Result<(), TaskError> {
        self.conversions.apply(uid, &mut table)?;
        for node in self.nodes.iter_mut().filter(|node| node.uid == *uid) {
            if let NodeBody::Operator(Some(operator)) = &mut node.body {
                let taken = operator.restore(vec![table.clone()], node.watermark_in);
                taken.map_err(|error| TaskError::of_operator(&node.uid, &error))?;
            }
        }
        Ok(())
    }

    /// Whether this names one of its operators, and not a source or sink.
    pub fn has_operator(&self, uid: &OperatorUid) -> bool {
        self.nodes.iter().any(|node| node.uid == *uid && matches!(node.body, NodeBody::Operator(_)))
    }

    /// The head operator with the first watermark for which it needs its keyed rows, if they can wait.
    pub fn restore_deadline(&mut self) -> Option<(&OperatorUid, EventTime)> {
        let deadline = self.nodes[0].operator()?.as_lazy_restore()?.restore_deadline()?;
        Some((&self.nodes[0].uid, deadline))
    }
}
