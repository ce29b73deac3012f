//! The results of frames in a checkpoint, as of each key's newest row, for [`crate::state_view`] (pure).

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, BinaryArray, RecordBatch};
use arrow_schema::SchemaRef;
use weir_expr::Functions;
use weir_graph::over::{Frame, Over};
use weir_operator_api::Result;

use super::{Call, Fold, Method};
use crate::over::blocks::Blocks;
use crate::over::collected::Collected;
use crate::over::frame_column;
use crate::over::picks::Picks;
use crate::over::totals::{Ranks, Totals};
use crate::state_view::{Columns, column};

pub(crate) struct StoredFrames(Vec<Call>);

impl StoredFrames {
    pub(crate) fn new(over: &Over, input: &SchemaRef, functions: &Functions) -> Result<Self> {
        let calls = over.calls.iter().map(|call| Call::compile(call, over, input, functions));
        calls.collect::<Result<_>>().map(StoredFrames)
    }

    /// A column per call, for rows of the table `frames`.
    pub(crate) fn results(&self, rows: &RecordBatch) -> Result<Columns> {
        let (numbers, mut results) =
            (column(rows, "rows")?.as_primitive::<Int64Type>().values(), Columns::new());
        for call in &self.0 {
            let queues = column(rows, &frame_column(&call.name))?.as_binary::<i32>();
            let stored = Stored { queues, numbers, word_count: call.word_count() };
            // Only `lag` looks at it, and at the position.
            let length = if let Frame::Rows(length) = call.frame { length } else { None };
            let result = match &call.method {
                Method::Total(total) | Method::Distinct(total, _) => {
                    stored.through(Totals::new(*total, call, length, rows.num_rows()))
                }
                Method::Pick(pick, codec) => stored.through(Picks::new(*pick, codec, length, None)),
                Method::Collect(codec) => stored.through(Collected::new(codec)),
                Method::Rank => stored.through(Ranks::with_gaps()),
                Method::DenseRank => stored.through(Ranks::dense()),
            };
            results.push((call.name.clone(), result?));
        }
        Ok(results)
    }
}

/// The queues of one call, and the number of each key's newest row.
struct Stored<'a> {
    queues: &'a BinaryArray,
    numbers: &'a [i64],
    word_count: usize,
}

impl Stored<'_> {
    fn through(&self, mut fold: impl Fold) -> Result<ArrayRef> {
        let mut blocks = Blocks::new(self.word_count);
        blocks.resize(1);
        for (queue, number) in self.queues.iter().zip(self.numbers) {
            blocks.read(0, queue.unwrap_or_default());
            fold.result(&blocks.open(0), *number);
        }
        fold.finish()
    }
}
