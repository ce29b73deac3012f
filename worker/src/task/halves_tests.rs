//! Tests that an edge carries the halves of an update together, although an operator has parted them.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, Int8Array, RecordBatch};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, EdgeId, StreamElement, SubtaskIndex};
use weir_graph::plan::PlannedRole;
use weir_graph::{Partitioning, PlannedOperator, Route, Target};
use weir_operator_api::{Operator, Output, OutputTag, Progress, Result};

use super::{planned, task};
use crate::channel::ChannelKey;
use crate::exchange::ChannelSender;
use crate::input::Gate;
use crate::input::gate::ChannelInput;
use crate::output::{EdgeWriter, Partitioner, WriterOptions};
use crate::task::chain::{Chain, NodeBody};

/// Emits its input row by row, and then needs one more turn.
struct RowByRow {
    rows: Vec<Batch>,
    rows_per_turn: usize,
}

impl Operator for RowByRow {
    fn process(&mut self, _: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.rows = (0..batch.num_rows()).map(|row| batch.slice(row, 1)).collect();
        self.resume(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let count = self.rows_per_turn.min(self.rows.len());
        self.rows.drain(..count).for_each(|row| out.emit(row));
        Ok(if count == 0 { Progress::Done } else { Progress::More })
    }
}

/// The kinds of the rows in each batch that leaves a task with that operator.
async fn sent_batches(kinds: &[ChangeKind], rows_per_turn: usize) -> Vec<String> {
    let kinds: ArrayRef = Arc::new(Int8Array::from_iter_values(kinds.iter().map(|kind| *kind as i8)));
    let records = RecordBatch::try_from_iter([(CHANGE_COLUMN, kinds)]).expect("one column");
    let mut gate = Gate::default();
    let subtask = SubtaskIndex(0);
    let input = ChannelInput { input: 0, schema: records.schema(), edge: "e".into(), sender: subtask };
    let key = ChannelKey { edge: EdgeId(0), source: subtask, target: subtask };
    let channel = ChannelSender::local(key, gate.open_local(input, 1 << 20));
    let partitioner = Partitioner::new(&Partitioning::Forward, 1, 128, 0);
    let options = WriterOptions { batch_rows: 100, flush_interval: Duration::ZERO };

    let route = Route { output: OutputTag::Main, target: Target::Edge(EdgeId(0)) };
    let plan = [PlannedOperator { role: PlannedRole::Operator, ..planned("pieces", vec![route]) }];
    let body = NodeBody::Operator(Some(Box::new(RowByRow { rows: Vec::new(), rows_per_turn })));
    let mut runner = task().runner;
    runner.chain = Chain::new(&plan, vec![(body, Arc::default())], Arc::clone(&runner.clock), 0);
    runner.sinks.clear();
    runner.writers.insert(EdgeId(0), EdgeWriter::new(partitioner, vec![channel], options));
    runner.chain.process(0, Batch::new(records, 0)).expect("takes them");
    runner.send_output().await.expect("sends");

    let symbol = |kind: &i8| ChangeKind::from_i8(*kind).expect("a kind").symbol();
    let mut batches = Vec::new();
    while let Some(received) = gate.try_next().expect("no channel breaks") {
        let StreamElement::Batch(batch) = received.element else { panic!("only rows were emitted") };
        batches.push(Vec::from_iter(batch.changes().expect("kinds").values().iter().map(symbol)).join(" "));
    }
    batches
}

#[tokio::test]
async fn no_batch_ends_between_halves_and_a_last_retraction_is_not_kept() {
    use ChangeKind::{Delete, Insert, UpdateAfter, UpdateBefore};
    let kinds = [Insert, UpdateBefore, UpdateAfter, Delete, Delete, Insert, UpdateBefore];
    for rows_per_turn in [1, kinds.len()] {
        assert_eq!(sent_batches(&kinds, rows_per_turn).await, ["+I", "-U +U", "-D", "-D +I", "-U"]);
    }
}
