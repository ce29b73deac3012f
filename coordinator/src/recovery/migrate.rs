//! Moves state that earlier releases stored with another operator than today's plans do (pure). The tasks
//! convert the rows themselves.

use std::borrow::Cow;

use weir_checkpoint::{ChannelState, Manifest, OperatorState, SubtaskState};
use weir_graph::descriptor::LAST_ROWS;
use weir_graph::{JobPlan, PlannedOperator};

/// The manifest with its state under the operators of `plan`.
pub(super) fn for_plan<'m>(manifest: &'m Manifest, plan: &JobPlan) -> Cow<'m, Manifest> {
    let mut manifest = Cow::Borrowed(manifest);
    for operator in plan.vertices.iter().flat_map(|vertex| &vertex.operators) {
        if let Some(sink) = sink_that_kept_rows(&manifest, operator) {
            let operators = &mut manifest.to_mut().operators;
            let kept = take_rows(&mut operators[sink], operator);
            operators.push(kept);
        }
    }
    manifest
}

/// The file sink of 0.1 kept the last row of each key itself. Returns the place of that sink in the manifest,
/// if `operator` is the one that keeps them today, and has no state.
fn sink_that_kept_rows(manifest: &Manifest, operator: &PlannedOperator) -> Option<usize> {
    let sink = operator.uid.as_str().strip_suffix(LAST_ROWS)?.strip_suffix('~')?;
    let place = |uid: &str| manifest.operators.iter().position(|state| state.uid.as_str() == uid);
    place(sink).filter(|_| place(operator.uid.as_str()).is_none())
}

/// The state of `keeper`: the tables and watermarks of the sink, and the rows in flight to it.
fn take_rows(sink: &mut OperatorState, keeper: &PlannedOperator) -> OperatorState {
    let old_target = format!(" -> {} ", sink.uid);
    let new_target = format!(" -> {} ", keeper.uid);
    let redirect = |channel: ChannelState| ChannelState {
        edge: channel.edge.replace(&old_target, &new_target),
        ..channel
    };
    let take = |subtask: &mut SubtaskState| SubtaskState {
        tables: subtask.tables.clone(),
        watermark_in: subtask.watermark_in,
        watermark_out: subtask.watermark_out,
        channels: subtask.channels.drain(..).map(&redirect).collect(),
        ..SubtaskState::new(subtask.subtask_index)
    };
    let subtasks = sink.subtasks.iter_mut().map(take).collect();
    OperatorState { uid: keeper.uid.clone(), kind: keeper.kind.clone(), subtasks, ..sink.clone() }
}
