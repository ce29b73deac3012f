//! Makes an operator that merges the changes of a key emit each of them. `create` wraps it in this.
//!
//! A batch is cut into runs in which no key changes twice, and the operator emits the results of each run
//! before it gets the next. So the order of the rows is kept, and the state is the same as without this.
//!
//! A retraction and the next row of its key are one update, unless the retraction is a deletion for sure.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use arrow_array::ArrayRef;
use arrow_schema::Schema;
use weir_core::batch::{CHANGE_COLUMN, is_changing};
use weir_core::key_hash::{hash_columns, is_key_type};
use weir_core::{Batch, ChangeKind, Changes, EventTime};
use weir_graph::OperatorKind;
use weir_operator_api::capability::Request;
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::{FrozenTable, StateTable};

use crate::held_output::HeldOutput;
use crate::long_rows::BATCH_BYTES;

/// Wraps the operator of this kind.
pub(crate) fn wrap(
    inner: Box<dyn Operator>,
    kind: &OperatorKind,
    context: &OperatorContext,
) -> Result<Box<dyn Operator>> {
    let cutters = context.inputs.iter().map(|input| Cutter::new(kind, input));
    Ok(Box::new(EveryChange {
        inner,
        cutters: cutters.collect::<Result<_>>()?,
        has_mini_batches: !matches!(kind, OperatorKind::Join(_) | OperatorKind::LastByKey(_)),
        runs: VecDeque::new(),
        input: 0,
        is_within_batch: false,
        is_inner_busy: false,
        batch_rows: context.batch_rows.max(1),
    }))
}

/// Cuts the batches of one input.
struct Cutter {
    /// The columns by which the operator merges changes.
    key: Vec<usize>,
    /// Whether a `-D` is never the first half of an update.
    has_true_deletions: bool,
}

impl Cutter {
    /// `None` if the operator merges nothing of this input.
    fn new(kind: &OperatorKind, input: &Schema) -> Result<Option<Self>> {
        let key = match kind {
            OperatorKind::Join(_) if !is_changing(input) => return Ok(None),
            // A join leaves out a row that its own batch takes back.
            OperatorKind::Join(_) => {
                let fields = input.fields().iter().enumerate();
                let compared = fields
                    .filter(|(_, field)| field.name() != CHANGE_COLUMN && is_key_type(field.data_type()));
                compared.map(|(index, _)| index).collect()
            }
            _ => {
                let names = kind.partition_key().unwrap_or_default();
                names.iter().map(|name| Ok(input.index_of(name)?)).collect::<Result<_>>()?
            }
        };
        // A join writes an update as `-D` and `+I`, and its results have no key.
        let has_true_deletions = Changes::of(input).keys().is_some_and(|keys| keys.first().is_some());
        Ok(Some(Cutter { key, has_true_deletions }))
    }

    /// Keys with the same hash only make a run shorter than it could be.
    fn runs(&self, batch: &Batch) -> Result<VecDeque<Batch>> {
        let columns: Vec<ArrayRef> = self.key.iter().map(|at| batch.records.column(*at).clone()).collect();
        let mut hashes = Vec::new();
        hash_columns(&columns, &mut hashes)?;
        // Without a key, all rows have the same.
        hashes.resize(batch.num_rows(), 0);
        let kinds = batch.changes();
        let mut runs = VecDeque::new();
        let mut start = 0;
        let mut changed = BTreeSet::new();
        for (row, hash) in hashes.into_iter().enumerate() {
            if changed.contains(&hash) {
                runs.push_back(batch.slice(start, row - start));
                start = row;
                changed.clear();
            }
            let is_complete = match kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(row))) {
                Some(ChangeKind::UpdateBefore) => false,
                Some(ChangeKind::Delete) => self.has_true_deletions,
                _ => true,
            };
            if is_complete {
                changed.insert(hash);
            }
        }
        runs.push_back(batch.slice(start, batch.num_rows() - start));
        Ok(runs)
    }
}

struct EveryChange {
    inner: Box<dyn Operator>,
    /// One for each input.
    cutters: Vec<Option<Cutter>>,
    /// Whether the operator holds its results until it is woken.
    has_mini_batches: bool,
    /// What is left of the present batch.
    runs: VecDeque<Batch>,
    /// The input of that batch.
    input: usize,
    /// Whether a batch is not done yet.
    is_within_batch: bool,
    /// Whether the operator has more results of its last call.
    is_inner_busy: bool,
    batch_rows: usize,
}

impl EveryChange {
    /// Goes on until the batch is done, or until the results fill a batch.
    fn advance(&mut self, out: &mut dyn Output) -> Result<Progress> {
        // The results of several runs go out together, so that the operators downstream get no tiny batches.
        // No operator emits a watermark while it takes rows, so nothing overtakes them.
        let mut gathered = HeldOutput::new(out);
        let progress = loop {
            if gathered.row_count >= self.batch_rows || gathered.bytes >= BATCH_BYTES {
                break Progress::More;
            }
            let progress = if self.is_inner_busy {
                self.inner.resume(&mut gathered)?
            } else if self.has_mini_batches && self.inner.wake_at().is_some() {
                self.inner.on_wake(&mut gathered)?
            } else if let Some(run) = self.runs.pop_front() {
                self.inner.process(self.input, run, &mut gathered)?
            } else {
                break Progress::Done;
            };
            self.is_inner_busy = progress == Progress::More;
            if self.is_inner_busy && !self.has_mini_batches {
                // A join may work for long without results, and its task must stay responsive.
                break Progress::More;
            }
        };
        self.is_within_batch = progress == Progress::More;
        if let Some((first, others)) = gathered.batches.split_first() {
            gathered.out.emit(first.followed_by(others)?);
        }
        Ok(progress)
    }
}

impl Operator for EveryChange {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let Some(cutter) = &self.cutters[input] else { return self.inner.process(input, batch, out) };
        self.runs = cutter.runs(&batch)?;
        self.input = input;
        self.advance(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.is_within_batch { self.advance(out) } else { self.inner.resume(out) }
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.inner.on_watermark(watermark, out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        self.inner.on_idle(is_idle, out)
    }

    fn wake_at(&self) -> Option<Duration> {
        self.inner.wake_at()
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.inner.on_wake(out)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.inner.on_end(out)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.inner.on_barrier(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        self.inner.freeze()
    }

    fn spill(&mut self) -> Result<()> {
        self.inner.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.inner.spill_oldest()
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.inner.restore(tables, watermark)
    }

    fn state_bytes(&self) -> usize {
        self.inner.state_bytes()
    }

    fn self_counted_bytes(&self) -> usize {
        self.inner.self_counted_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        self.inner.provide(request);
    }
}

#[cfg(test)]
mod tests;
