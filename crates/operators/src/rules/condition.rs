//! What a rule asks of single events, compiled for their columns: its `when`, the conditions of its pattern,
//! and the arguments of its aggregates. The check and the running versions evaluate it, and judge it by the
//! same limits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{RecordBatch, new_null_array};
use arrow_buffer::BooleanBuffer;
use arrow_schema::{Schema, SchemaRef};
use weir_core::error::report;
use weir_expr::{Functions, Predicate};
use weir_graph::pattern::Variables;
use weir_graph::rules::{Rule, Rules, appended, with_aggregates};

use super::aggregate::{Aggregate, Computed, Failures};
use super::matcher::Matcher;

/// Fewer failures than this switch no rule off, however few rows there were.
const FAILURES_MIN: usize = 10;
/// What an evaluation may take besides the time of its rows, and again for the search of each row that fails.
const TIME_PER_BATCH: Duration = Duration::from_millis(1);

/// What a few rows may take besides their time before a rule is switched off at once.
const TIME_PER_TRIAL: Duration = Duration::from_millis(200);
/// A rule is too slow if it is so this often in a row. Once may be the fault of the machine.
pub(super) const TRIES: usize = 3;

/// Whether so many failures among so many rows are too many.
pub(super) fn is_failing(failures: usize, rows: usize, settings: &Rules) -> bool {
    failures >= FAILURES_MIN && failures as f64 > settings.failure_rate_max * rows as f64
}

/// The conditions of a rule.
pub(super) struct Condition {
    /// Absent in a pattern without `when`.
    when: Option<Predicate>,
    /// The condition of each variable of its pattern.
    variables: Vec<Option<Predicate>>,
    pub(super) matcher: Option<Matcher>,
    pub(super) aggregates: Vec<Aggregate>,
    /// The columns of the events that the history has.
    kept_columns: Vec<usize>,
    /// The columns that its conditions read: of the events, followed by its aggregates.
    pub(super) columns: Vec<usize>,
}

/// What they say of a batch.
pub(super) struct Evaluation {
    /// `when` is true, and nothing has failed.
    pub(super) is_true: BooleanBuffer,
    /// With a pattern: for each row the variables that it fits.
    pub(super) fits: Vec<Variables>,
    /// The rows for which a condition fails, in order and each once, with the reason.
    pub(super) failures: Vec<(u32, String)>,
    /// With aggregates: the events, with a column for each.
    pub(super) widened: Option<RecordBatch>,
    time: Duration,
}

impl Evaluation {
    /// Whether it took too long.
    pub(super) fn is_slow(&self, settings: &Rules) -> bool {
        self.time > TIME_PER_BATCH * (1 + self.failures.len() as u32) + self.time_for_rows(settings)
    }

    /// Whether it took so long that eight times the rows would hold up the job for seconds.
    pub(super) fn is_far_too_slow(&self, settings: &Rules) -> bool {
        self.is_slow(settings) && self.time > TIME_PER_TRIAL + self.time_for_rows(settings)
    }

    fn time_for_rows(&self, settings: &Rules) -> Duration {
        Duration::from_micros((settings.time_per_row_max_us as u64).saturating_mul(self.is_true.len() as u64))
    }
}

impl Condition {
    /// **Errors**: a sentence for the author of the rule.
    pub(super) fn compile(
        rule: &Rule,
        settings: &Rules,
        events: &SchemaRef,
        functions: &Functions,
    ) -> Result<Condition, String> {
        let aggregate_of = |sql: &str, schema: &Schema| {
            let call = functions.aggregate_call(sql, &Arc::new(schema.clone()));
            call.map(|call| call.typed()).map_err(|error| report(&error))
        };
        let bound = settings.aggregates_of(rule, events, &aggregate_of)?;
        let widened = with_aggregates(events, &bound);
        let (mut aggregates, mut kept_columns) = (Vec::new(), Vec::new());
        if let Some(history) = settings.history.as_ref().filter(|_| !bound.is_empty()) {
            let kept = history.schema(events);
            let compiled = bound.into_iter().map(|bound| Aggregate::compile(bound, &kept, functions));
            aggregates = compiled.collect::<Result<_, _>>()?;
            kept_columns = history.positions(events);
        }
        let compile = |sql: &str| functions.predicate(sql, &widened).map_err(|error| report(&error));
        let type_of = |sql: &str, schema: &Schema| match functions.expression(sql, &Arc::new(schema.clone()))
        {
            Ok(expression) => Ok(expression.data_type().clone()),
            Err(error) => Err(report(&error)),
        };
        let pattern = settings.pattern_of(rule, events, &type_of)?;
        let has_when = pattern.is_none() || !rule.when.is_empty();
        let when = has_when.then(|| compile(&rule.condition()?)).transpose()?;
        let variables = pattern.iter().flat_map(|pattern| &pattern.variables);
        let variables = variables.map(|(_, sql)| sql.as_deref().map(compile).transpose());
        let variables: Vec<Option<Predicate>> = variables.collect::<Result<_, _>>()?;
        let names = when.iter().chain(variables.iter().flatten()).flat_map(|it| &it.typed().columns);
        let mut seen = BTreeSet::new();
        let columns = names.filter_map(|name| widened.index_of(name).ok()).filter(|at| seen.insert(*at));
        let columns = columns.collect();
        let matcher = pattern.map(|pattern| Matcher::new(&rule.id, pattern));
        Ok(Condition { when, variables, matcher, aggregates, kept_columns, columns })
    }

    /// The events with its aggregates. Adds the events for which one of those fails.
    fn widen(&self, events: &RecordBatch, computed: &[Computed], failures: &mut Failures) -> RecordBatch {
        let kept = events.project(&self.kept_columns).expect("they are columns of the events");
        let (mut fields, mut columns) = (Vec::new(), events.columns().to_vec());
        for (at, aggregate) in self.aggregates.iter().enumerate() {
            let field = &aggregate.bound.result;
            // Evaluating the arguments here lets their time count for the rule.
            failures.extend(aggregate.failures(&kept));
            columns.push(match computed.get(at) {
                Some(Computed { column, overflows }) => {
                    failures.extend_from_slice(overflows);
                    Arc::clone(column)
                }
                None => new_null_array(field.data_type(), events.num_rows()),
            });
            fields.push(field.clone());
        }
        RecordBatch::try_new(appended(events.schema_ref(), fields), columns).expect("they have their types")
    }

    /// `computed` has the values of its aggregates; in a trial it is empty, and they are null. `now` is the
    /// clock by which its time is measured.
    pub(super) fn evaluate(
        &self,
        events: &RecordBatch,
        computed: &[Computed],
        now: impl Fn() -> Duration,
    ) -> Evaluation {
        let (began, count) = (now(), events.num_rows());
        let mut failures = Vec::new();
        let widened = (!self.aggregates.is_empty()).then(|| self.widen(events, computed, &mut failures));
        let records = widened.as_ref().unwrap_or(events);
        let mut truths = |predicate: &Option<Predicate>| {
            let Some(predicate) = predicate else { return BooleanBuffer::new_set(count) };
            let truths = predicate.evaluate(records).unwrap_or_else(|_| {
                let (truths, failed) = predicate.evaluate_rows(records);
                failures.extend(failed);
                truths
            });
            truths.into_parts().0
        };
        let mut is_true = truths(&self.when);
        let mut fits = vec![0; if self.matcher.is_some() { count } else { 0 }];
        for (variable, predicate) in self.variables.iter().enumerate() {
            truths(predicate).set_indices().for_each(|row| fits[row] |= 1 << variable);
        }
        if !failures.is_empty() {
            failures.sort_by_key(|(row, _)| *row);
            failures.dedup_by_key(|(row, _)| *row);
            is_true = &is_true & &!&failed_rows(&failures, count);
        }
        Evaluation { is_true, fits, failures, widened, time: now().saturating_sub(began) }
    }
}

/// Which of so many rows are among the failures.
pub(super) fn failed_rows(failures: &[(u32, String)], count: usize) -> BooleanBuffer {
    if failures.is_empty() {
        return BooleanBuffer::new_unset(count);
    }
    let has_failed = |row: usize| failures.binary_search_by_key(&(row as u32), |(row, _)| *row).is_ok();
    BooleanBuffer::collect_bool(count, has_failed)
}
