//! Decides on each event by rules that change while the job runs. Built by `create`.
//!
//! ```text
//! sample     passes a few events on to the check
//! check      accepts or refuses each rule, once for the whole job
//! condition  what a rule asks of single events
//! matcher    a pattern: the partial matches of a key and its next event -> the next ones, and a match
//! partials   the partial matches of all keys, as state
//! history    the recent events of all keys, as state -> the aggregates of rules
//!   events     those of one key
//!   aggregate  what events bring to an aggregate, and its column
//!   window     the events that an aggregate covers, with their totals; `float_sum` adds floats
//! running    one version that runs: its figures, and when it is switched off
//! decisions  what fired -> the columns of decisions and of the shadow output
//! ```
//! Rules change as `broadcast` describes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::StringArray;
use arrow_array::cast::AsArray;
use arrow_schema::{DataType, SchemaRef};
use weir_core::{Batch, Clock, EventTime, OutputTag, metric};
use weir_expr::Functions;
use weir_graph::rules::{RULE_INPUT, Rule, Rules, appended, shadow_fields, switch_off_notice};
use weir_operator_api::capability::{Coordinated, Request};
use weir_operator_api::{BadRecord, Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::{Column, Layout};
use weir_state::{FrozenTable, StateTable};

mod aggregate;
pub mod check;
mod condition;
mod decisions;
mod events;
mod float_sum;
mod history;
mod matcher;
mod partials;
mod running;
pub mod sample;
mod window;

use crate::broadcast::Switch;
use crate::forgotten::Forgotten;
use crate::functions::functions;
use aggregate::Computed;
use decisions::Decisions;
use history::History;
use partials::Partials;
use running::{Outcome, Running};

/// The tables of the history: its events, and up to which time it has forgotten them.
pub(crate) const EVENTS: &str = "events";
pub(crate) const EVENTS_FORGOTTEN: &str = "events-forgotten";

/// Rows times rules of one step. All rules may fire for all rows.
const EVALUATIONS_AT_ONCE: usize = if cfg!(test) { 8 } else { 256 * 1024 };
/// How old the gauges may be.
const GAUGE_DELAY: Duration = Duration::from_millis(200);

/// Builds the operator of one subtask.
pub fn create(rules: &Rules, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    let events = Arc::clone(&context.inputs[0]);
    let is_keyed = !rules.partition.is_empty();
    let history = rules.history.as_ref().map(|history| History::new(history, &rules.partition, context));
    let mut operator = RulesOperator {
        history: history.transpose()?,
        partials: is_keyed.then(|| Partials::new(&rules.partition, context)).transpose()?,
        forgotten: Forgotten::new(partials::EXPIRES_COLUMN, context),
        watermark: EventTime::MIN,
        switch: Switch::new(rules.book(), rules.switches_at_barrier, context),
        running: Vec::new(),
        rest: None,
        letters: Vec::new(),
        gauges_due: None,
        settings: rules.clone(),
        functions: functions(context).clone(),
        is_first_subtask: context.subtask.0 == 0,
        outputs: (Arc::clone(&context.output), appended(&events, shadow_fields())),
        events,
        clock: Arc::clone(&context.clock),
        gauges: context.gauges.clone(),
    };
    operator.run_book();
    Ok(Box::new(operator))
}

struct RulesOperator {
    switch: Switch<Rule>,
    /// The versions of the book that run, by id and version.
    running: Vec<Running>,
    /// Absent without a `partition`.
    partials: Option<Partials>,
    forgotten: Forgotten,
    /// Absent without a `history`.
    history: Option<History>,
    watermark: EventTime,
    /// Events of the current batch that have no decision yet.
    rest: Option<Batch>,
    /// Alarms that leave with the next decisions, or before the next barrier.
    letters: Vec<BadRecord>,
    gauges_due: Option<Duration>,
    settings: Rules,
    functions: Functions,
    /// It reports what all subtasks know.
    is_first_subtask: bool,
    events: SchemaRef,
    /// Of decisions, and of the shadow output.
    outputs: (SchemaRef, SchemaRef),
    clock: Arc<dyn Clock>,
    gauges: Gauges,
}

fn switched_off_layout() -> Layout {
    let columns = ["rule", "reason"].map(|name| Column::new(name, DataType::Utf8));
    Layout::shared("switched-off", columns.to_vec())
}

impl RulesOperator {
    fn switch_at_barrier(&mut self) -> Result<()> {
        if self.switch.at_barrier()? {
            self.run_book();
        }
        Ok(())
    }

    /// Lets the versions of the book run. Those that ran before keep their figures, and stay off if they are.
    fn run_book(&mut self) {
        let by_name = |running: Running| ((running.rule.id.clone(), running.rule.version), running);
        let mut before: BTreeMap<_, _> = self.running.drain(..).map(by_name).collect();
        for span in self.switch.kept.book().spans() {
            let mut running =
                before.remove(&(span.rule.id.clone(), span.rule.version)).unwrap_or_else(|| {
                    let running = Running::new(span.rule, &self.settings, &self.events, &self.functions);
                    // The columns of the job have changed since the rule was accepted.
                    self.letters.extend(running.alarm().filter(|_| self.is_first_subtask));
                    running
                });
            running.times = span.from..span.until;
            running.show(&self.gauges);
            self.running.push(running);
        }
        before.values().for_each(|replaced| replaced.hide(&self.gauges));
        self.gauges.set(metric::RULES_REVISION, &[], self.switch.kept.book().revision() as f64);
    }

    /// Decides on the next events of the current batch.
    fn step(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let Some(mut batch) = self.rest.take() else { return Ok(Progress::Done) };
        let count = (EVALUATIONS_AT_ONCE / self.running.len().max(1)).max(1);
        if batch.num_rows() > count {
            self.rest = Some(batch.slice(count, batch.num_rows() - count));
            batch = batch.slice(0, count);
        }
        let outcomes = self.evaluate(&batch)?;
        let decisions = Decisions::new(&batch.records, &self.running, &outcomes, &self.settings.actions);
        let differences = decisions.differences();
        let revision = self.switch.kept.book().revision();
        out.emit(batch.with_columns(decisions.records(&self.outputs.0, revision)?));
        if !differences.is_empty() && out.is_connected(OutputTag::Shadow) {
            out.emit_to(
                OutputTag::Shadow,
                batch.with_records(decisions.shadow_records(&self.outputs.1, &differences)?),
            );
        }
        differences.iter().for_each(|found| self.running[found.shadow].differences[found.kind] += 1);
        self.send_letters(out);
        self.gauges_due.get_or_insert_with(|| self.clock.monotonic() + GAUGE_DELAY);
        Ok(if self.rest.is_some() { Progress::More } else { Progress::Done })
    }

    /// What each version does for a batch.
    fn evaluate(&mut self, batch: &Batch) -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::with_capacity(self.running.len());
        let were_off = Vec::from_iter(self.running.iter().map(|running| running.off_reason().is_some()));
        let computed = self.compute_aggregates(batch)?;
        for ((running, computed), was_off) in self.running.iter_mut().zip(computed).zip(were_off) {
            outcomes.push(running.evaluate(batch, &computed, &self.settings, self.clock.as_ref()));
            self.letters.extend(if was_off { None } else { running.alarm() });
        }
        if let Some(partials) = &mut self.partials {
            let versions = self.running.iter().zip(&mut outcomes);
            partials
                .search(batch, versions.filter_map(|(running, outcome)| running.search(outcome)).collect())?;
        }
        self.running.iter_mut().zip(&mut outcomes).for_each(|(running, outcome)| running.finish(outcome));
        Ok(outcomes)
    }

    /// Adds a batch to the history. Returns the aggregates of each version for it.
    fn compute_aggregates(&mut self, batch: &Batch) -> Result<Vec<Vec<Computed>>> {
        let Some(history) = &mut self.history else { return Ok(vec![Vec::new(); self.running.len()]) };
        // A very slow argument must not get to the history.
        for running in self.running.iter_mut().filter(|running| !running.aggregates().is_empty()) {
            running.try_on_few(&batch.records, &self.settings, self.clock.as_ref());
        }
        let aggregated = history.add(batch, self.running.iter().flat_map(Running::aggregates))?;
        Ok(self.running.iter().map(|running| aggregated.of(running.aggregates())).collect())
    }

    /// Forgets some keys. After the last it passes the watermark on.
    fn forget(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if let Some(partials) = &mut self.partials {
            self.forgotten.up_to(self.watermark.0);
            if partials.forget(self.watermark)? == Progress::More {
                return Ok(Progress::More);
            }
        }
        if let Some(history) = &mut self.history
            && history.forget(self.watermark)? == Progress::More
        {
            return Ok(Progress::More);
        }
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }

    fn send_letters(&mut self, out: &mut dyn Output) {
        if !self.letters.is_empty() {
            out.bad(std::mem::take(&mut self.letters));
        }
    }

    fn show(&mut self) {
        self.gauges_due = None;
        self.running.iter().for_each(|running| running.show(&self.gauges));
    }
}

impl Operator for RulesOperator {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if input != RULE_INPUT {
            self.rest = Some(batch);
        } else if self.switch.take_verdicts(&batch.records, out)? {
            self.run_book();
        }
        self.step(out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        self.watermark = self.watermark.max(watermark);
        self.forget(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if self.rest.is_some() { self.step(out) } else { self.forget(out) }
    }

    fn wake_at(&self) -> Option<Duration> {
        self.gauges_due
    }

    fn on_wake(&mut self, _out: &mut dyn Output) -> Result<Progress> {
        self.show();
        Ok(Progress::Done)
    }

    fn on_end(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.send_letters(out);
        self.show();
        Ok(Progress::Done)
    }

    fn on_barrier(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.switch_at_barrier()?;
        self.send_letters(out);
        Ok(Progress::Done)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let off = |running: &Running| Some((running.rule.to_json(), running.tripped_reason()?.to_owned()));
        let (texts, reasons): (Vec<String>, Vec<String>) = self.running.iter().filter_map(off).unzip();
        let switched_off = switched_off_layout()
            .shared_table(vec![Arc::new(StringArray::from(texts)), Arc::new(StringArray::from(reasons))])?;
        let shared = [self.switch.kept.table()?, switched_off].map(FrozenTable::from);
        let keyed = self.partials.as_mut().map(Partials::freeze).transpose()?;
        let history = self.history.as_mut().map(History::freeze).transpose()?.unwrap_or_default();
        Ok(shared.into_iter().chain(keyed).chain(self.forgotten.freeze()?).chain(history).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.history.as_mut().map_or(Ok(()), History::spill)?;
        self.partials.as_mut().map_or(Ok(()), Partials::spill)
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        if self.history.as_mut().map_or(Ok(false), History::spill_oldest)? {
            return Ok(true);
        }
        self.partials.as_mut().map_or(Ok(false), Partials::spill_oldest)
    }

    fn restore(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        if self.partials.is_some() && EventTime::MIN < watermark && watermark < EventTime::MAX {
            self.forgotten.up_to(watermark.0);
        }
        let tables = match &mut self.history {
            Some(history) => history.sift(tables, watermark)?,
            None => tables,
        };
        let mut restored = self.forgotten.sift(tables)?;
        match &mut self.history {
            Some(history) => history.restore(&mut restored)?,
            None => restored.drop_tables(|table| [EVENTS, EVENTS_FORGOTTEN].contains(&table)),
        }
        if self.switch.restore(&mut restored)? {
            self.run_book();
        }
        for rows in restored.take(&switched_off_layout())? {
            let [texts, reasons] =
                [0, 1].map(|column| rows.columns[column].as_string::<i32>().iter().flatten());
            let off: BTreeMap<&str, &str> = texts.zip(reasons).collect();
            for running in &mut self.running {
                off.get(running.rule.to_json().as_str()).into_iter().for_each(|reason| running.trip(reason));
            }
        }
        if let Some(partials) = &mut self.partials {
            partials.restore(&mut restored, watermark)?;
        }
        self.show();
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        let rule_bytes = self.switch.size_bytes() + self.running.len() * size_of::<Running>();
        let history_bytes = self.history.as_ref().map_or(0, History::size_bytes);
        rule_bytes + history_bytes + self.partials.as_ref().map_or(0, Partials::size_bytes)
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::Coordinated(slot) = request {
            *slot = Some(self);
        }
    }
}

impl Coordinated for RulesOperator {
    fn on_lost_barrier(&mut self) -> Result<()> {
        self.switch_at_barrier()
    }

    /// The subtask that has switched it off has raised the alarm.
    fn on_notice(&mut self, text: &str) {
        for running in self.running.iter_mut().filter(|running| running.off_reason().is_none()) {
            if text == switch_off_notice(&running.rule.id, &running.rule.version.to_string()) {
                running.trip("another subtask has switched it off");
                running.show(&self.gauges);
            }
        }
    }
}

#[cfg(test)]
mod tests;
