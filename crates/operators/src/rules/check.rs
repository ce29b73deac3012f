//! Accepts or refuses each rule that comes by the second input of `rules`. Built by `create`.
//!
//! A rule must read as one, fit the book, compile for the columns of the events, and pass a dry run on the
//! newest sampled events, in which its aggregates are null. The job has one subtask of this operator: with a
//! sample of its own, each subtask of `rules` could come to another verdict.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{RecordBatch, StringArray};
use arrow_schema::{DataType, SchemaRef};
use arrow_select::concat::concat_batches;
use weir_core::{Batch, Clock, EventTime, metric};
use weir_expr::Functions;
use weir_graph::rules::{Addition, Mode, RULE_INPUT, Rule, Rules, rule_column};
use weir_operator_api::{Gauges, Operator, OperatorContext, OperatorError, Output, Progress, Result};
use weir_state::StateTable;
use weir_state::layout::{Column, Layout, RestoredTables};

use super::condition::{Condition, TRIES, is_failing};
use crate::broadcast::{KeptBook, emit_verdicts};
use crate::functions::functions;
use crate::long_rows::BATCH_BYTES;

/// The most rows of the sample.
const SAMPLE_ROWS: usize = 1024;
/// A dry run begins with so many rows, so that a very slow rule is not run on all.
const FIRST_ROWS: usize = 16;
/// The most refusals that checkpoints hold.
const REFUSED_MAX: usize = 1000;

/// Builds the operator.
pub fn create(rules: &Rules, context: &OperatorContext) -> Result<Box<dyn Operator>> {
    Ok(Box::new(Check {
        kept: KeptBook::new(rules.book()),
        refused: VecDeque::new(),
        sample: VecDeque::new(),
        settings: rules.clone(),
        functions: functions(context).clone(),
        rule_column: rule_column(&context.inputs[RULE_INPUT]).map_err(OperatorError::internal)?,
        events: Arc::clone(&context.inputs[0]),
        clock: Arc::clone(&context.clock),
        gauges: context.gauges.clone(),
    }))
}

struct Check {
    kept: KeptBook<Rule>,
    /// Id and version of the last rules that were refused. `weir rules` asks for them, also after a restart.
    refused: VecDeque<(String, String)>,
    /// Batches of events with their bytes, the newest last. They are no state.
    sample: VecDeque<(RecordBatch, usize)>,
    settings: Rules,
    functions: Functions,
    rule_column: usize,
    events: SchemaRef,
    clock: Arc<dyn Clock>,
    gauges: Gauges,
}

fn refused_layout() -> Layout {
    Layout::shared("refused", ["rule", "version"].map(|name| Column::new(name, DataType::Utf8)).to_vec())
}

impl Check {
    fn note_refusal(&mut self, id: &str, version: &str) {
        if self.was_refused(id, version) {
            return;
        }
        self.gauges.set(metric::RULE_IS_REFUSED, &[("rule", id), ("version", version)], 1.0);
        self.refused.push_back((id.to_owned(), version.to_owned()));
        for (id, version) in self.refused.drain(..self.refused.len().saturating_sub(REFUSED_MAX)) {
            self.gauges.remove(&[("rule", &id), ("version", &version)]);
        }
    }

    fn was_refused(&self, id: &str, version: &str) -> bool {
        self.refused.iter().any(|refused| refused.0 == id && refused.1 == version)
    }

    fn keep_sample(&mut self, batch: Batch) {
        let bytes = batch.size_bytes();
        self.sample.push_back((batch.records, bytes));
        let rows = |check: &Check| check.sample.iter().map(|(records, _)| records.num_rows()).sum::<usize>();
        while self.sample.len() > 1 && (rows(self) > SAMPLE_ROWS || self.state_bytes() > BATCH_BYTES) {
            self.sample.pop_front();
        }
    }

    /// The rule as subtasks get it; `None` if it changes nothing.
    ///
    /// **Errors**: why it is refused.
    fn judge(&mut self, text: &str, sample: &RecordBatch) -> Result<Option<String>, String> {
        let rule = Rule::parse(text).map_err(|reason| format!("a record is no rule: {reason}"))?;
        let accepted = self.kept.book().would_add(&rule).and_then(|addition| match addition {
            Addition::New => self.try_out(&rule, sample).and_then(|()| self.add(&rule)),
            Addition::Known | Addition::Replaced => Ok(addition),
        });
        match accepted {
            Ok(Addition::New) => {
                tracing::info!(mode = rule.mode.name(), "{rule} is accepted");
                Ok(Some(rule.to_json()))
            }
            Ok(addition) => {
                tracing::info!(?addition, "{rule} changes nothing");
                Ok(None)
            }
            Err(reason) => {
                // Otherwise `weir rules` would take the version that was accepted for refused.
                if !self.kept.book().has_version_of(&rule) {
                    self.note_refusal(&rule.id, &rule.version.to_string());
                }
                Err(format!("{rule} is refused: {reason}"))
            }
        }
    }

    /// A number that was refused is used up: of two records with one number the history shows the first.
    fn add(&mut self, rule: &Rule) -> Result<Addition, String> {
        if self.was_refused(&rule.id, &rule.version.to_string()) {
            return Err("one with this version was refused before; give it a greater version".to_owned());
        }
        self.kept.add(rule.clone())
    }

    fn try_out(&self, rule: &Rule, sample: &RecordBatch) -> Result<(), String> {
        rule.check_text()?;
        self.settings.severity_of(rule, &self.events)?;
        if rule.mode == Mode::Off {
            return Ok(());
        }
        let condition = Condition::compile(rule, &self.settings, &self.events, &self.functions)?;
        let count = sample.num_rows();
        for rows in [count.min(FIRST_ROWS), count].map(|count| sample.slice(0, count)) {
            let mut is_fast = false;
            for _ in 0..TRIES {
                let evaluation = condition.evaluate(&rows, &[], || self.clock.thread_time());
                let failures = &evaluation.failures;
                if let Some((_, message)) = failures.first()
                    && (failures.len() == count || is_failing(failures.len(), count, &self.settings))
                {
                    let (failed, tried) = (failures.len(), rows.num_rows());
                    return Err(format!("it fails for {failed} of {tried} recent events: {message}"));
                }
                is_fast = !evaluation.is_slow(&self.settings);
                if is_fast {
                    break;
                }
            }
            if !is_fast {
                let limit = self.settings.time_per_row_max_us;
                return Err(format!(
                    "it takes more than {limit} us per row on recent events (max_time_per_row)"
                ));
            }
        }
        Ok(())
    }
}

impl Operator for Check {
    fn process(&mut self, input: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if input != RULE_INPUT {
            self.keep_sample(batch);
            return Ok(Progress::Done);
        }
        let sample = concat_batches(&self.events, self.sample.iter().map(|(records, _)| records))?;
        emit_verdicts((&batch, self.rule_column), |text| self.judge(text, &sample), out)?;
        Ok(Progress::Done)
    }

    fn snapshot(&mut self) -> Result<Vec<StateTable>> {
        let (ids, versions): (Vec<String>, Vec<String>) = self.refused.iter().cloned().unzip();
        let refused = refused_layout()
            .shared_table(vec![Arc::new(StringArray::from(ids)), Arc::new(StringArray::from(versions))])?;
        Ok(vec![self.kept.table()?, refused])
    }

    fn restore(&mut self, tables: Vec<StateTable>, _watermark: EventTime) -> Result<()> {
        let mut restored = RestoredTables::new(tables);
        self.kept.restore(&mut restored)?;
        for rows in restored.take(&refused_layout())? {
            let [ids, versions] =
                [0, 1].map(|column| rows.columns[column].as_string::<i32>().iter().flatten());
            ids.zip(versions).for_each(|(id, version)| self.note_refusal(id, version));
        }
        Ok(restored.finish()?)
    }

    fn state_bytes(&self) -> usize {
        self.sample.iter().map(|(_, bytes)| bytes).sum()
    }
}
