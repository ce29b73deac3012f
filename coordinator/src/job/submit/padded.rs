//! Keeps the padded columns of a job in its graph, so that its checkpoints carry them to the next change
//! (pure). They are no settings: they change no plan.

use prost::Message;
use weir_checkpoint::Manifest;
use weir_core::EventTime;
use weir_graph::state_change::PaddedColumn;
use weir_proto::v1;

use super::owner_of;

/// Whether the watermark has passed all rows that lack a column, so that they have left its step.
fn has_expired(column: &v1::PaddedColumn, manifest: &Manifest) -> bool {
    let states = manifest.operators.iter().filter(|state| state.uid.as_str() == column.step);
    let least = states.flat_map(|state| &state.subtasks).map(|subtask| subtask.watermark_in).min();
    least.zip(column.until_unix_us).is_some_and(|(least, until_us)| least.0 > until_us)
}

/// The padded columns of the state in a manifest. Judging it reports a graph that cannot be read.
pub(super) fn remembered(manifest: &Manifest) -> Vec<PaddedColumn> {
    let graph = v1::JobGraph::decode(manifest.graph.clone()).unwrap_or_default();
    let mut padded = Vec::new();
    for operator in graph.operators {
        // An operator whose state is discarded has another uid than its columns name.
        let own = operator.padded_columns.into_iter().filter(|column| owner_of(&column.step) == operator.uid);
        padded.extend(own.filter(|column| !has_expired(column, manifest)).map(|column| PaddedColumn {
            step: column.step,
            input: column.input.map(|input| input as usize),
            name: column.name,
            lifetime_us: None,
        }));
    }
    padded
}

/// The time that the input has reached in a manifest. Its clock counts too, since a split can be far ahead of
/// the watermark that a slower one holds.
fn newest_us(manifest: &Manifest) -> i64 {
    let subtasks = manifest.operators.iter().flat_map(|state| &state.subtasks);
    let watermarks = subtasks.map(|subtask| subtask.watermark_out).filter(|time| *time != EventTime::MAX);
    watermarks.map(|time| time.0).fold(manifest.created_unix_ms.saturating_mul(1000), i64::max)
}

/// Gives the graph these padded columns, and no others. Their rows are those in `restored`.
pub(super) fn remember(graph: &mut v1::JobGraph, padded: &[PaddedColumn], restored: Option<&Manifest>) {
    let newest_us = restored.map(newest_us);
    let listed = |column: &PaddedColumn| v1::PaddedColumn {
        step: column.step.clone(),
        input: column.input.map(|input| input as u32),
        name: column.name.clone(),
        until_unix_us: newest_us
            .zip(column.lifetime_us)
            .map(|(time, lifetime)| time.saturating_add(lifetime)),
    };
    for operator in &mut graph.operators {
        let own = padded.iter().filter(|column| owner_of(&column.step) == operator.uid);
        operator.padded_columns = own.map(listed).collect();
    }
}
