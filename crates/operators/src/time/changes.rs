//! `change_time`: adds the wall clock to rows that update, so that a row is taken back with the time that it
//! was added with.
//!
//! An upsert takes nothing back as it was, so it only needs the clock. Of full changes every row is kept with
//! its time, ordered by its other columns. Of equal rows the oldest is taken back. With a TTL it forgets
//! rows, as its input does.

use std::sync::Arc;
use std::time::Duration;

use arrow_array::{BooleanArray, RecordBatch};
use arrow_schema::{SchemaRef, SortOptions};
use arrow_select::filter::filter;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, EventTime};
use weir_graph::time::ProcessingTime;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::{ByteSlices, FrozenTable, KeyIds, KeyedMemory, StateTable};

use super::TimeColumns;
use super::processing::ProcessingClock;
use crate::drained::Drained;
use crate::forgotten::Forgotten;
use crate::mini_batch::{report_unmatched, signs};
use crate::sorted_rows::{RowFormat, SortedRows, TieOrder};
use crate::versioned::{TableKeys, VersionedState};

/// The table of a checkpoint that has the rows.
const ROWS: &str = "rows";

/// Builds the operator of one subtask.
pub fn create_for_changes(time: &ProcessingTime, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let (input, output) = (&context.inputs[0], &context.output);
    let place = output.index_of(&time.column)?;
    let clock =
        ProcessingClock::new(time, TimeColumns { places: vec![place], output: output.clone() }, context);
    let Some(key) = ProcessingTime::key_of_changes(input) else { return Ok(Box::new(clock)) };
    // The time stands right before the column of changes, so it has the same place among the visible ones.
    let others = (0..output.fields().len() - 1).filter(|column| *column != place);
    let order: Vec<_> = others.map(|column| (column, SortOptions::default())).collect();
    let format = Arc::new(RowFormat::new(output, &order, TieOrder::ByRow)?);
    let keys = TableKeys {
        name: ROWS.to_owned(),
        ids: KeyIds::new(&key, input)?,
        schema: input,
        ttl_us: time.state_ttl,
    };
    Ok(Box::new(ChangeTime {
        state: VersionedState::new(keys, SortedRows::new(Arc::clone(&format)), context)?,
        ttl_us: time.state_ttl,
        drained: Drained::new(),
        forgotten: Forgotten::new(TOUCHED, context),
        passing: None,
        clock,
        format,
        change: output.index_of(CHANGE_COLUMN)?,
        output: output.clone(),
    }))
}

struct ChangeTime {
    clock: ProcessingClock,
    state: VersionedState<SortedRows>,
    ttl_us: Option<i64>,
    drained: Drained,
    forgotten: Forgotten,
    /// The watermark that follows when all expired rows are forgotten.
    passing: Option<EventTime>,
    format: Arc<RowFormat>,
    /// The index of the column of changes in the output.
    change: usize,
    output: SchemaRef,
}

impl Operator for ChangeTime {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let stamped = self.clock.stamp(&batch, out)?;
        let mut state = self.state.open();
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns, .. } = &mut *state;
        columns.touch(keys.ids(), columns.newest() + 1, batch.event_times());
        let rows = self.format.rows_of(stamped.columns());
        let (orders, encoded) = (self.format.orders(&rows)?, self.format.codec.encode_columns(&rows)?);
        let (mut emitted, mut unmatched, mut shorter) = (ByteSlices::default(), Vec::new(), Vec::new());
        let mut passes = vec![true; batch.num_rows()];
        for (row, (id, sign)) in keys.ids().iter().zip(signs(&batch)).enumerate() {
            if sign > 0 {
                columns.contents.add(*id, orders.get(row), encoded.row(row));
                emitted.push(encoded.row(row));
                continue;
            }
            shorter.push(*id);
            match columns.contents.take_first(*id, orders.get(row)) {
                Some(as_it_came) => emitted.push(&as_it_came),
                None => {
                    passes[row] = false;
                    unmatched.push(row as u32);
                }
            }
        }
        shorter.retain(|id| columns.contents.len(*id) == 0);
        shorter.sort_unstable();
        shorter.dedup();
        state.remove(&shorter)?;
        state.shrink();
        report_unmatched(&batch, unmatched, out)?;
        if passes.contains(&true) {
            let mut columns = self.format.codec.decode(emitted.iter())?;
            columns.insert(self.change, filter(stamped.column(self.change), &BooleanArray::from(passes))?);
            out.emit(batch.with_records(RecordBatch::try_new(self.output.clone(), columns)?));
        }
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if self.ttl_us.is_some() {
            self.drained.pass(watermark);
            self.forgotten.pass(watermark, self.ttl_us);
            if watermark < EventTime::MAX && self.state.forget_some(watermark.0)?.1 {
                self.passing = Some(watermark);
                return Ok(Progress::More);
            }
        }
        self.clock.on_watermark(watermark, out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.passing.take().map_or(Ok(Progress::Done), |watermark| self.on_watermark(watermark, out))
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        self.clock.on_idle(is_idle, out)
    }

    fn wake_at(&self) -> Option<Duration> {
        self.clock.wake_at()
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.clock.on_wake(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut tables = self.clock.freeze()?;
        tables.push(self.state.open().freeze()?);
        tables.extend(self.drained.freeze()?.into_iter().chain(self.forgotten.freeze()?));
        Ok(tables)
    }

    fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.forgotten.pass(watermark, self.ttl_us);
        let mut tables = self.forgotten.sift(tables)?;
        self.clock.restore_from(&mut tables)?;
        let reached = self.drained.restore(&mut tables, watermark)?;
        self.state.restore(&mut tables, reached)?;
        Ok(tables.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.state.keyed.size_bytes()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use weir_core::EventTime;

    use crate::updating_runs::{operator, runner};

    const SETTINGS: &str = "kind: change_time, column: at, event_time: false";

    #[test]
    fn rows_expire_also_those_of_a_checkpoint_without_a_ttl() {
        let [mut old, mut new] = ["", ", state_ttl: 10 s"].map(|ttl| {
            runner(&operator("k STRING, __weir_change TINYINT NOT NULL", &format!("{SETTINGS}{ttl}")), 100)
        });
        old.run("rows a 0 | b 0");
        new.restore(old.snapshot(), EventTime(5_000_000)).expect("the time of a row is optional");
        assert!(new.run("wm 14\nrows a 3").contains("-D a"));
        assert!(new.run("wm 15\nrows b 3").contains("bad-record-retraction"));
    }

    #[test]
    fn row_is_taken_back_with_the_time_that_it_came_with_also_after_a_restore() {
        let planned = operator("k STRING, list ARRAY<INT>, __weir_change TINYINT NOT NULL", SETTINGS);
        let mut first = runner(&planned, 100);
        let mut transcript = first.run("clock 1\nrows a [1] 0 | b [] 0\nclock 1\nrows a [1] 0 | a [2] 0");
        first.operator().spill().expect("the store is there");
        let mut second = runner(&planned, 100);
        second.restore(first.snapshot(), EventTime::MIN).expect("its own state");
        transcript += &second.run("clock 3\nrows a [2] 1 | a [3] 2 | a [1] 3 | c [] 3\nrows a [1] 3");
        expect![[r#"
            > clock 1
            > rows a [1] 0 | b [] 0
              main (k list at)
              main +I a [1] 1704067201
              main +I b [] 1704067201
            > clock 1
            > rows a [1] 0 | a [2] 0
              main +I a [1] 1704067202
              main +I a [2] 1704067202
            > clock 3
            > rows a [2] 1 | a [3] 2 | a [1] 3 | c [] 3
              bad bad-record-retraction: a row is taken back that is not there: it never came, or its state has expired <- {"k":"c","list":[],"__weir_change":3}
              main (k list at)
              main -U a [2] 1704067202
              main +U a [3] 1704067203
              main -D a [1] 1704067201
            > rows a [1] 3
              main -D a [1] 1704067202
        "#]].assert_eq(&transcript);
    }
}
