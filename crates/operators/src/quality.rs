//! Checks rows against rules. Built by `create`. All rules are checked on all rows, a batch at a time, and a
//! row may break several. What then happens to it, the rule says: it passes, it passes with the names of the
//! rules, or it leaves by the dead-letter output.
//!
//! ```text
//! rows -> rules.rs (conditions) -> seen.rs (unique keys) -> flags.rs (names of broken rules) -> rows
//!                                                        -> counts.rs -> quality_results.rs, once per job
//! ```
//! Where no row breaks a rule, a batch costs its conditions and nothing else, and rows pass as they are.

use crate::functions::functions;
use arrow_array::{BooleanArray, RecordBatch};
use arrow_schema::SchemaRef;
use weir_core::batch::event_time_index;
use weir_core::{Batch, EventTime};
use weir_graph::quality::{OnFailure, Quality};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::RestoredTables;
use weir_state::{FrozenTable, StateTable};

mod counts;
mod flags;
mod rules;
mod seen;

use counts::SliceCounts;
use flags::Flags;
use rules::{CheckedRule, FailedRows};
use seen::SeenKeys;

/// The row breaks a rule that diverts.
const BAD_RULE: &str = "bad-record-rule";

/// Builds the operator of one subtask.
pub fn create(quality: &Quality, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let has_time = event_time_index(&context.inputs[0]).is_some();
    let counts = has_time.then(|| SliceCounts::new(quality));
    Ok(Box::new(QualityRules::new(quality, counts, context)?))
}

struct QualityRules {
    rules: Vec<CheckedRule>,
    /// The keys of the unique rule, and which rule that is.
    seen: Option<(SeenKeys, usize)>,
    /// Counts for the results; absent without event time.
    counts: Option<SliceCounts>,
    /// The column with the broken rules, if rows have it.
    flags: Option<Flags>,
    output: SchemaRef,
    gauges: Gauges,
    watermark: EventTime,
}

impl QualityRules {
    fn new(quality: &Quality, counts: Option<SliceCounts>, context: &OperatorContext) -> Result<Self> {
        let input = &context.inputs[0];
        let rules: Vec<CheckedRule> = quality
            .rules
            .iter()
            .map(|rule| CheckedRule::new(rule, input, functions(context)))
            .collect::<Result<_>>()?;
        rules.iter().for_each(|rule| rule.show(&context.gauges));
        let unique = rules.iter().position(|rule| rule.is_unique);
        let seen = match (quality.unique(), unique) {
            (Some(unique), Some(rule)) => Some((SeenKeys::new(unique, context)?, rule)),
            _ => None,
        };
        let flags = quality.has(OnFailure::Flag).then(Flags::default);
        let (output, gauges) = (context.output.clone(), context.gauges.clone());
        Ok(QualityRules { rules, seen, counts, flags, output, gauges, watermark: EventTime::MIN })
    }

    /// The rows that break each rule.
    fn check(&mut self, records: &RecordBatch) -> Result<Vec<Option<FailedRows>>> {
        let mut failed: Vec<Option<FailedRows>> = self.rules.iter().map(|rule| rule.check(records)).collect();
        if let Some((seen, rule)) = &mut self.seen {
            // A row that another rule diverts may come again when it was corrected. So it is not seen.
            let diverted = rules::union(&self.rules, &failed, OnFailure::Divert);
            failed[*rule] = seen.check(records, diverted.as_ref())?;
        }
        Ok(failed)
    }

    /// Sends the rows on, without those that are diverted and with the names of broken rules.
    fn pass(&mut self, batch: Batch, failed: &[Option<FailedRows>], out: &mut dyn Output) -> Result<()> {
        let diverted = rules::union(&self.rules, failed, OnFailure::Divert);
        let mut passing = batch.clone();
        if let Some(flags) = &mut self.flags {
            let mut columns = batch.records.columns().to_vec();
            columns.push(flags.column(&self.rules, failed, batch.num_rows()));
            passing = batch.with_columns(RecordBatch::try_new(self.output.clone(), columns)?);
        }
        if let Some(diverted) = diverted {
            let bad =
                diverted.set_indices().map(|row| (row as u32, rules::message(&self.rules, failed, row)));
            out.bad(crate::bad_rows::bad_rows(BAD_RULE, &batch, bad.collect())?);
            let passes = BooleanArray::new(!&diverted, None);
            passing = passing.filter(&passes)?;
        }
        if passing.num_rows() > 0 {
            out.emit(passing);
        }
        Ok(())
    }

    /// Forgets some keys whose time is over. After the last it passes the watermark on.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if let Some((seen, _)) = &mut self.seen
            && seen.forget()? == Progress::More
        {
            return Ok(Progress::More);
        }
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }

    /// Sends all counts, so that they need not be state.
    fn send_counts(&mut self, out: &mut dyn Output) -> Result<()> {
        self.counts.iter_mut().try_for_each(|counts| counts.send_before(i64::MAX, out))
    }
}

impl Operator for QualityRules {
    fn process(&mut self, _input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        let failed = self.check(&batch.records)?;
        for (rule, failed) in self.rules.iter_mut().zip(&failed) {
            if let Some(failed) = failed {
                rule.failures += failed.rows.count_set_bits();
                rule.show(&self.gauges);
            }
        }
        if let Some(counts) = &mut self.counts {
            counts.add(&batch, &failed, out)?;
        }
        self.pass(batch, &failed, out)?;
        Ok(Progress::Done)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = watermark;
        if let Some(counts) = &mut self.counts {
            counts.on_watermark(watermark, out)?;
        }
        if let Some((seen, _)) = &mut self.seen {
            seen.on_watermark(watermark);
        }
        self.step(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.step(out)
    }

    fn on_idle(&mut self, is_idle: bool, out: &mut dyn Output) -> Result<()> {
        self.send_counts(out)?;
        out.idle(is_idle);
        Ok(())
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.send_counts(out)?;
        Ok(Progress::Done)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.send_counts(out)?;
        Ok(Progress::Done)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        self.seen.iter_mut().map(|(seen, _)| seen.freeze()).collect()
    }

    fn spill(&mut self) -> Result<()> {
        self.seen.iter_mut().try_for_each(|(seen, _)| seen.spill())
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.seen.iter_mut().try_fold(false, |has_spilled, (seen, _)| Ok(has_spilled || seen.spill_oldest()?))
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.counts.iter_mut().for_each(|counts| counts.restore(watermark));
        let mut restored = RestoredTables::new(tables);
        match &mut self.seen {
            Some((seen, _)) => seen.restore(&mut restored, watermark)?,
            // The job no longer has its unique rule.
            None => restored.ignore(&seen::table(Vec::new())),
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.seen.as_ref().map_or(0, |(seen, _)| seen.size_bytes())
    }
}

#[cfg(test)]
pub(crate) mod tests;
