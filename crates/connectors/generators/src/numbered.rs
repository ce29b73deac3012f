//! What `datagen` and `faker` share: sources whose row n is a function of a seed, of n and of the time at
//! which it is due. Split i of P has the rows i, i + P, ... in order. It must not know their columns.

use std::future::pending;

use arrow_array::RecordBatch;
use arrow_schema::{Field, Schema};
use async_trait::async_trait;
use weir_connector_api::{
    BadRecord, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition,
};
use weir_connector_kit::pace::Pacer;
use weir_connector_kit::served_splits::ServedSplits;
use weir_connector_spec::Kind;
use weir_core::settings::nearest;
use weir_core::{Batch, Settings, SplitIndex, Value};
use weir_formats::column::ColumnBuilder;
use weir_formats::text::read_timestamp;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::rebuild::rows_max;

/// Rows per second, as in Flink. Without a rate the times of rows are as far apart as with this one.
const RATE_DEFAULT: f64 = 10_000.0;
/// Longest text or array. A batch of them still fits into memory.
pub(crate) const LENGTH_MAX: i64 = 10_000;

/// Which rows there are, and when.
#[derive(Clone, Debug)]
pub(crate) struct Numbering {
    seed: u64,
    /// How many rows there are; no end when absent.
    pub(crate) rows: Option<u64>,
    /// Rows per second over all subtasks; as fast as possible when absent.
    rate: Option<f64>,
    /// The time of row 0; the wall clock when absent. **Units**: microseconds since 1970.
    start_us: Option<i64>,
    round: Option<ServedSplits>,
}

/// Makes the values of rows.
pub(crate) trait RowMaker: Send + Sync {
    /// Makes the first of some rows, or more. Each is its number and its time in microseconds.
    fn make(&self, seed: u64, rows: &[(u64, i64)]) -> Result<Made>;
}

/// What became of the first rows.
pub(crate) enum Made {
    Rows(RecordBatch),
    /// The first row has a value that does not fit its column.
    Bad(BadRecord),
}

impl Numbering {
    /// Reads the settings, and records their problems.
    pub(crate) fn read(kind: &Kind, settings: &Settings<'_>) -> Numbering {
        let own = kind.on(settings);
        let (seed, rows, rate) = (own.value("seed"), own.get("rows"), own.value("rate"));
        let start = own.get::<String>("start");
        let start_us = start.as_ref().and_then(|start| read_timestamp(start.as_bytes()));
        if start.is_some() && start_us.is_none() {
            settings.problem("start", "expected a time like '2026-03-01T06:00:00Z'");
        }
        let round = ServedSplits::read(settings);
        Numbering { seed, rows, rate: (rate > 0.0).then_some(rate), start_us, round }
    }

    /// One split for each subtask, or those of the serving run.
    pub(crate) fn splits(&self, parallelism: u32) -> Vec<Split> {
        let split = |index: u32| Split {
            index: SplitIndex(index),
            position: None,
            description: Value::from([("stride", Value::Integer(parallelism.into()))]),
        };
        self.round
            .as_ref()
            .and_then(ServedSplits::unread)
            .unwrap_or_else(|| (0..parallelism).map(split).collect())
    }

    fn open(&self, split: &Split, now_us: i64) -> Result<SplitProgress> {
        let served = self.round.as_ref().and_then(|round| round.get(split.index));
        let served = served.map(|served| SplitProgress::of(&served.split, now_us)).transpose()?;
        let start_us = self.start_us.or(served.map(|served| served.start_us)).unwrap_or(now_us);
        let progress = SplitProgress::of(split, start_us)?;
        let rows_of = |round| rows_max(round, split.index, rows_before, self.rows.is_some());
        let row_count = self.round.as_ref().map_or(u64::MAX, rows_of);
        Ok(SplitProgress { bound: row_count.saturating_mul(progress.stride), ..progress })
    }

    /// When a row is due. **Units**: microseconds since row 0.
    fn due_us(&self, n: u64) -> i64 {
        (n as f64 * 1e6 / self.rate.unwrap_or(RATE_DEFAULT)) as i64
    }

    /// The reader of some splits.
    pub(crate) fn reader(self, maker: Box<dyn RowMaker>, context: ReaderContext) -> Result<NumberedReader> {
        let now_us = context.clock.wall_unix_us();
        let splits = context.splits.iter().map(|split| self.open(split, now_us));
        let splits = splits.collect::<Result<Vec<_>>>()?;
        // A restored reader goes on at its rate, and does not wait for the rows before.
        let first = splits.iter().map(|split| split.next - split.next % split.stride).min().unwrap_or(0);
        let speedup = (self.rate.is_some() && self.round.is_none()).then_some(1.0);
        let pacer = Pacer::new(None, speedup, context.flush_interval).anchored_at(self.due_us(first));
        Ok(NumberedReader { numbering: self, maker, splits, pacer, context })
    }
}

/// How many rows of a split come before its position.
pub(crate) fn rows_before(split: &Split) -> u64 {
    SplitProgress::of(split, 0).map_or(0, |split| split.next / split.stride)
}

/// Reads what `fields` has for each column. `read` gets `None` for a column that it does not name.
pub(crate) fn read_fields<Rule>(
    settings: &Settings<'_>,
    schema: &Schema,
    read: impl Fn(Option<&Settings<'_>>, &Field) -> Rule,
) -> Vec<Rule> {
    let fields = settings.nested("fields");
    let columns = || schema.fields().iter().map(|field| field.name().as_str());
    let named = settings.get("fields").and_then(Value::as_map).into_iter().flat_map(|map| map.keys());
    for name in named.filter(|name| columns().all(|column| column != *name)) {
        let reason = format!("there is no column '{name}'");
        settings.problem_near(&format!("fields.{name}"), reason, nearest(name, columns()));
        fields.iter().for_each(|fields| fields.allow(name));
    }
    let rule = |field: &Field| {
        let given = fields.as_ref().and_then(|fields| fields.nested(field.name()));
        let rule = read(given.as_ref(), field);
        settings.absorb(given.map(Settings::finish).unwrap_or_default());
        rule
    };
    let rules = schema.fields().iter().map(|field| rule(field)).collect();
    settings.absorb(fields.map(Settings::finish).unwrap_or_default());
    rules
}

/// An empty column, and its seed. That follows from its name, so it keeps its values when others come or go.
pub(crate) fn begin_column(field: &Field, seed: u64) -> Result<(ColumnBuilder, u64)> {
    let column = ColumnBuilder::new(field.data_type())
        .ok_or_else(|| OperatorError::internal(format!("column '{}' cannot be made", field.name())))?;
    Ok((column, xxh3_64_with_seed(field.name().as_bytes(), seed)))
}

struct SplitProgress {
    index: SplitIndex,
    next: u64,
    stride: u64,
    /// The time of row 0. It is part of the position, so that rows keep their times after a restore.
    start_us: i64,
    /// A round of a rebuild reads no row with this number or a greater one.
    bound: u64,
    is_finished: bool,
}

impl SplitProgress {
    fn of(split: &Split, start_us: i64) -> Result<SplitProgress> {
        let number = |of: &Value, name: &str| match of.as_map().and_then(|fields| fields.get(name)) {
            Some(Value::Integer(number)) => Ok(*number),
            _ => Err(OperatorError::internal(format!("split {} is not of a generator: {of}", split.index))),
        };
        let (next, start_us) = match &split.position {
            Some(position) => (number(position, "next")?, number(position, "start_us")?),
            None => (split.index.0.into(), start_us),
        };
        let stride = number(&split.description, "stride")?.max(1) as u64;
        let (index, next) = (split.index, next as u64);
        Ok(SplitProgress { index, next, stride, start_us, bound: u64::MAX, is_finished: false })
    }
}

/// Emits the rows of splits, at full speed or at a rate.
pub(crate) struct NumberedReader {
    numbering: Numbering,
    maker: Box<dyn RowMaker>,
    splits: Vec<SplitProgress>,
    /// Rows are due by their number, so no reader needs a share of the rate.
    pacer: Pacer,
    context: ReaderContext,
}

#[async_trait]
impl SourceReader for NumberedReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        let (numbering, end) = (&self.numbering, self.numbering.rows.unwrap_or(u64::MAX));
        let is_read = |split: &SplitProgress| split.next >= end.min(split.bound);
        if let Some(split) = self.splits.iter_mut().find(|split| !split.is_finished && is_read(split)) {
            split.is_finished = true;
            return Ok(SourceEvent::SplitFinished(split.index));
        }
        // Reads the slowest split first, so that none holds the watermark back.
        let open = self.splits.iter_mut().filter(|split| !split.is_finished);
        let Some(split) = open.min_by_key(|split| split.next) else {
            return if numbering.round.is_some() { pending().await } else { Ok(SourceEvent::EndOfInput) };
        };
        let (next, stride, end) = (split.next, split.stride, end.min(split.bound));
        let count = (end - next).div_ceil(stride).min(self.context.batch_rows.max(1) as u64) as usize;
        let row_due_us = |row: usize| Some(numbering.due_us(next + row as u64 * stride));
        let count = self.pacer.next_due_rows(self.context.clock.as_ref(), count, row_due_us).await;
        let numbers = (0..count as u64).map(|row| next + row * stride);
        let rows: Vec<_> = numbers.map(|n| (n, split.start_us.saturating_add(numbering.due_us(n)))).collect();
        let records = match self.maker.make(numbering.seed, &rows)? {
            Made::Rows(records) => records,
            Made::Bad(record) => {
                split.next += stride;
                return Ok(SourceEvent::Bad(vec![record]));
            }
        };
        split.next += records.num_rows() as u64 * stride;
        let origin_us = self.context.clock.wall_unix_us();
        Ok(SourceEvent::Batch(Batch::of_split(records, split.index, origin_us)))
    }

    fn limit_batch_rows(&mut self, rows: usize) {
        if self.numbering.rows.is_none() {
            self.context.batch_rows = rows;
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |split: &SplitProgress| SplitPosition {
            split: split.index,
            position: Some(Value::from([
                ("next", Value::Integer(split.next as i64)),
                ("start_us", Value::Integer(split.start_us)),
            ])),
            is_finished: split.is_finished && self.numbering.rows.is_some_and(|end| split.next >= end),
        };
        Ok(self.splits.iter().map(position).collect())
    }
}
