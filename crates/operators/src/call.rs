//! `call`: adds to each row the results of a function that a provider computes. Built by `create`. It knows
//! the function only by its contract.
//!
//! One batch is under way at a time, and the task waits for its results without holding its thread. So rows
//! keep their order, nothing overtakes them, and at a barrier there are none to remember. If each row has one
//! result, no column is copied.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::take::take;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, Settings, metric};
use weir_graph::descriptor::JoinType;
use weir_operator_api::call::{Callee, CalleeContext, Returned};
use weir_operator_api::capability::{AsyncResume, Request};
use weir_operator_api::{Gauges, Operator, OperatorContext, OperatorError, Output, Progress, Result};

use crate::bad_rows::bad_rows;
use crate::long_rows::{BATCH_BYTES, rows_at_once, widest_row};
use crate::mini_batch::signs;

mod arguments;

use arguments::{Arguments, Given};

/// Unlike an expression, a function may fail for a retraction although it did not for its row.
const NOT_TAKEN_BACK: &str = "a row is not taken back, so its results stay if it had any: ";

/// Builds the operator of one subtask.
pub fn create(call: &weir_graph::call::Call, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let kind = &call.provider;
    let factory = context.callees.0.get(kind.as_str());
    let factory =
        factory.ok_or_else(|| OperatorError::internal(format!("this worker has no provider '{kind}'")))?;
    let settings = Settings::new(context.uid.as_str(), &call.function);
    let properties = factory
        .describe(&settings, &arguments::given(call, context)?)
        .ok_or_else(|| OperatorError::internal(format!("this worker cannot call {}", call.title())))?;
    let callee = factory.open(CalleeContext {
        uid: context.uid.clone(),
        settings: call.function.clone(),
        arguments: Arc::clone(&properties.arguments),
        subtask: context.subtask,
        clock: Arc::clone(&context.clock),
    })?;
    Ok(Box::new(Call {
        arguments: Arguments::compile(call, properties.arguments, context)?,
        callee_bytes: callee.size_bytes(),
        callee: Some(callee),
        stage: Stage::Idle,
        postponed: None,
        keeps_empty: !properties.is_table || call.join_type == JoinType::Left,
        results: properties.results,
        change: context.inputs[0].index_of(CHANGE_COLUMN).ok(),
        output: Arc::clone(&context.output),
        batch_rows: context.batch_rows.max(1),
        gauges: context.gauges.clone(),
    }))
}

/// A call, which gives the function back when it ends.
type Running = Pin<Box<dyn Future<Output = (Box<dyn Callee>, Result<Returned>)> + Send>>;

struct Call {
    arguments: Arguments,
    /// Absent while it runs.
    callee: Option<Box<dyn Callee>>,
    callee_bytes: usize,
    stage: Stage,
    /// The rest of the batch under way, with its arguments.
    postponed: Option<(Given, RecordBatch)>,
    /// Whether a row without results stays, with nulls.
    keeps_empty: bool,
    results: SchemaRef,
    /// The place of the column of changes in the input.
    change: Option<usize>,
    output: SchemaRef,
    batch_rows: usize,
    gauges: Gauges,
}

/// How far the batch under way has come.
enum Stage {
    Idle,
    Calling(Given, RecordBatch, Running),
    Returned(Given, RecordBatch, Result<Returned>),
    Emitting(Pairs),
}

/// The rows of the output: each is a row of the input and one of the results, or none.
struct Pairs {
    batch: Batch,
    results: RecordBatch,
    rows: UInt32Array,
    places: UInt32Array,
    emitted: usize,
    at_once: usize,
}

impl Call {
    fn call(&mut self, given: Given, arguments: RecordBatch) -> Result<Progress> {
        let mut callee =
            self.callee.take().ok_or_else(|| OperatorError::internal("rows have come during a call"))?;
        let sent = arguments.clone();
        let running = async move {
            let returned = callee.call(sent).await;
            (callee, returned)
        };
        self.stage = Stage::Calling(given, arguments, Box::pin(running));
        Ok(Progress::More)
    }

    fn returned(&mut self, given: Given, returned: Returned, out: &mut dyn Output) -> Result<Progress> {
        check(&returned, given.count())?;
        let Returned { rows: results, counts, failed, .. } = returned;
        let is_whole = counts.is_none() && results.num_rows() == given.batch.num_rows();
        if is_whole && results.get_array_memory_size() <= BATCH_BYTES {
            let records = self.records(given.batch.records.columns().to_vec(), results.columns())?;
            out.emit(given.batch.with_columns(records));
            return Ok(Progress::Done);
        }
        let (mut rows, mut places, mut bad) = (Vec::new(), Vec::new(), Vec::new());
        let (mut failed, mut called, mut place) = (failed.into_iter().peekable(), 0, 0);
        let signs = signs(&given.batch);
        for row in 0..given.batch.num_rows() as u32 {
            let mut count = 0;
            if given.is_called(row as usize) {
                called += 1;
                if let Some(failure) = failed.next_if(|failure| failure.row == called - 1) {
                    let lead = if signs.get(row as usize) == Some(&-1) { NOT_TAKEN_BACK } else { "" };
                    bad.push((failure.code, (row, format!("{lead}{}", failure.message))));
                    continue;
                }
                count = counts.as_ref().map_or(1, |counts| counts[called - 1]);
            }
            places.extend((place..place + count).map(Some));
            places.extend((count == 0 && self.keeps_empty).then_some(None));
            rows.resize(places.len(), row);
            place += count;
        }
        for run in bad.chunk_by(|one, next| one.0 == next.0) {
            out.bad(bad_rows(run[0].0, &given.batch, run.iter().map(|(_, row)| row.clone()).collect())?);
        }
        let at_once = rows_at_once(self.batch_rows, widest_row(&given.batch.records) + widest_row(&results));
        let (rows, places) = (rows.into(), places.into());
        self.emit(Pairs { batch: given.batch, results, rows, places, emitted: 0, at_once }, out)
    }

    /// Emits one piece.
    fn emit(&mut self, mut pairs: Pairs, out: &mut dyn Output) -> Result<Progress> {
        let count = pairs.at_once.min(pairs.rows.len() - pairs.emitted);
        let [rows, places] = [&pairs.rows, &pairs.places].map(|all| all.slice(pairs.emitted, count));
        if count > 0 {
            let passed = gather(&pairs.batch.records, &rows)?;
            let records = self.records(passed, &gather(&pairs.results, &places)?)?;
            out.emit(pairs.batch.with_records_of(records, &rows));
        }
        pairs.emitted += count;
        if pairs.emitted == pairs.rows.len() {
            return Ok(Progress::Done);
        }
        self.stage = Stage::Emitting(pairs);
        Ok(Progress::More)
    }

    fn records(&self, mut columns: Vec<ArrayRef>, results: &[ArrayRef]) -> Result<RecordBatch> {
        let change = self.change.map(|place| columns.remove(place));
        columns.extend(results.iter().cloned().chain(change));
        Ok(RecordBatch::try_new(Arc::clone(&self.output), columns)?)
    }
}

/// Some rows of all columns. If they are all of them, each once, nothing is copied.
fn gather(records: &RecordBatch, rows: &UInt32Array) -> Result<Vec<ArrayRef>> {
    if rows.iter().eq((0..records.num_rows() as u32).map(Some)) {
        return Ok(records.columns().to_vec());
    }
    let column = |column: &ArrayRef| match column.is_empty() {
        true => Ok(arrow_array::new_null_array(column.data_type(), rows.len())),
        false => Ok(take(column, rows, None)?),
    };
    records.columns().iter().map(column).collect()
}

/// Checks that the results belong to so many rows. Otherwise rows would get those of others.
fn check(returned: &Returned, count: usize) -> Result<()> {
    let Returned { rows, counts, failed, .. } = returned;
    let are_rows =
        failed.is_sorted_by(|one, next| one.row < next.row) && failed.last().is_none_or(|of| of.row < count);
    let fits = are_rows
        && match counts {
            None => rows.num_rows() + failed.len() == count,
            Some(counts) => {
                counts.len() == count
                    && failed.iter().all(|failure| counts[failure.row] == 0)
                    && counts.iter().map(|count| *count as usize).sum::<usize>() == rows.num_rows()
            }
        };
    if fits {
        return Ok(());
    }
    let (results, failures) = (rows.num_rows(), failed.len());
    Err(OperatorError::internal(format!(
        "the function has answered {count} rows with {results} results and {failures} failures, which do not \
         match them"
    )))
}

impl Operator for Call {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let (given, columns) = self.arguments.evaluate(batch, out)?;
        if given.count() == 0 {
            let rows = RecordBatch::new_empty(Arc::clone(&self.results));
            return self.returned(
                given,
                Returned { rows, counts: Some(Vec::new()), failed: Vec::new(), postponed: 0 },
                out,
            );
        }
        let options = RecordBatchOptions::new().with_row_count(Some(given.count()));
        let arguments = RecordBatch::try_new_with_options(self.arguments.schema(), columns, &options)?;
        self.call(given, arguments)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let progress = match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => Progress::Done,
            calling @ Stage::Calling(..) => {
                self.stage = calling;
                Progress::More
            }
            Stage::Returned(mut given, arguments, returned) => {
                let returned = returned?;
                if (1..given.count()).contains(&returned.postponed) {
                    let answered = given.count() - returned.postponed;
                    self.postponed =
                        Some((given.split_off(answered), arguments.slice(answered, returned.postponed)));
                }
                self.returned(given, returned, out)?
            }
            Stage::Emitting(pairs) => self.emit(pairs, out)?,
        };
        match self.postponed.take_if(|_| progress == Progress::Done) {
            Some((given, arguments)) => self.call(given, arguments),
            None => Ok(progress),
        }
    }

    fn state_bytes(&self) -> usize {
        let results = match &self.stage {
            Stage::Emitting(pairs) => pairs.results.get_array_memory_size() + 8 * pairs.rows.len(),
            _ => 0,
        };
        self.callee_bytes + results
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::AsyncResume(slot) = request {
            *slot = Some(self);
        }
    }
}

impl AsyncResume for Call {
    fn poll_resumable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Stage::Calling(_, _, running) = &mut self.stage else { return Poll::Ready(()) };
        let (callee, returned) = ready!(running.as_mut().poll(context));
        self.callee_bytes = callee.size_bytes();
        self.gauges.set(metric::CALL_CPU_TIME, &[], callee.cpu_time().as_secs_f64() * 1e3);
        self.callee = Some(callee);
        if let Stage::Calling(given, arguments, _) = std::mem::replace(&mut self.stage, Stage::Idle) {
            self.stage = Stage::Returned(given, arguments, returned);
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests;
