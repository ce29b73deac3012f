//! One version of a rule in one subtask: its compiled condition, its figures, and the circuit breaker that
//! switches it off. Rules are evaluated one by one, so the failure of one changes nothing for the others.

use std::ops::Range;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_buffer::BooleanBuffer;
use arrow_schema::SchemaRef;
use weir_core::error::report;
use weir_core::{Batch, Clock};
use weir_expr::Predicate;
use weir_graph::rules::{DIFFERENCES, Mode, Rule, Rules};
use weir_operator_api::{BadRecord, Gauges};

use super::{SWITCHED_OFF, letter};

/// Fewer failures than this switch no rule off, however few rows there were.
const FAILURES_MIN: usize = 10;
/// Failures are counted anew after so many rows, so that a long good past does not hide them.
const COUNTED_ROWS: usize = 10_000;
/// What an evaluation may take besides the time of its rows.
const TIME_PER_BATCH: Duration = Duration::from_millis(1);
/// A rule is too slow if it is so for this many batches in a row. Once may be the fault of the machine.
const SLOW_BATCHES_MAX: usize = 5;

/// Whether so many failures among so many rows are too many.
pub(super) fn is_failing(failures: usize, rows: usize, settings: &Rules) -> bool {
    failures >= FAILURES_MIN && failures as f64 > settings.failure_rate_max * rows as f64
}

/// Whether this time is too long for so many rows.
pub(super) fn is_slow(time: Duration, rows: usize, settings: &Rules) -> bool {
    let for_rows = (settings.time_per_row_max_us as u64).saturating_mul(rows as u64);
    time > TIME_PER_BATCH + Duration::from_micros(for_rows)
}

/// The condition of a rule, compiled for the columns of the events.
pub(super) struct Condition {
    predicate: Predicate,
    /// The columns that it reads.
    columns: Vec<usize>,
}

impl Condition {
    /// **Errors**: a sentence for the author of the rule.
    pub(super) fn compile(rule: &Rule, events: &SchemaRef) -> Result<Condition, String> {
        let predicate = Predicate::compile(&rule.condition()?, events).map_err(|error| report(&error))?;
        let columns =
            predicate.typed().columns.iter().filter_map(|name| events.index_of(name).ok()).collect();
        Ok(Condition { predicate, columns })
    }

    /// For which rows it is true, for which it fails and why, and how long it took.
    pub(super) fn evaluate(
        &self,
        records: &RecordBatch,
        clock: &dyn Clock,
    ) -> (BooleanBuffer, Vec<(u32, String)>, Duration) {
        let began = clock.monotonic();
        let (is_true, failures) = match self.predicate.evaluate(records) {
            Ok(is_true) => (is_true, Vec::new()),
            Err(_) => self.predicate.evaluate_rows(records),
        };
        (is_true.into_parts().0, failures, clock.monotonic().saturating_sub(began))
    }
}

/// What a version did for each row of a batch.
pub(super) struct Outcome {
    /// The row has a time for which the version counts.
    pub(super) applies: BooleanBuffer,
    pub(super) fired: BooleanBuffer,
    /// It applies, and the version failed or is switched off.
    pub(super) skipped: BooleanBuffer,
}

/// A version that runs.
pub(super) struct Running {
    pub(super) rule: Rule,
    /// The event times for which it counts.
    pub(super) times: Range<i64>,
    /// The position of its action among the actions.
    pub(super) severity: usize,
    /// Of a shadow: its rows on the shadow output, by difference.
    pub(super) differences: [u64; DIFFERENCES.len()],
    /// Or why it does not fit the job.
    condition: Result<Condition, String>,
    /// Why the breaker has switched it off.
    tripped: Option<String>,
    row_count: u64,
    fired_count: u64,
    failure_count: u64,
    recent_rows: usize,
    recent_failures: usize,
    slow_batches: usize,
}

impl Running {
    pub(super) fn new(rule: &Rule, settings: &Rules, events: &SchemaRef) -> Running {
        let severity = settings.severity_of(rule, events);
        Running {
            rule: rule.clone(),
            times: i64::MIN..i64::MAX,
            severity: severity.clone().unwrap_or(0),
            differences: Default::default(),
            condition: severity.and_then(|_| Condition::compile(rule, events)),
            tripped: None,
            row_count: 0,
            fired_count: 0,
            failure_count: 0,
            recent_rows: 0,
            recent_failures: 0,
            slow_batches: 0,
        }
    }

    pub(super) fn is_shadow(&self) -> bool {
        self.rule.mode == Mode::Shadow
    }

    /// The columns that its condition reads.
    pub(super) fn columns(&self) -> &[usize] {
        self.condition.as_ref().map_or(&[], |condition| &condition.columns)
    }

    /// Why it is not evaluated.
    pub(super) fn off_reason(&self) -> Option<&str> {
        self.tripped_reason().or(self.condition.as_ref().err().map(String::as_str))
    }

    /// Why the breaker has switched it off. That is state; whether it fits the job is found out anew.
    pub(super) fn tripped_reason(&self) -> Option<&str> {
        self.tripped.as_deref()
    }

    pub(super) fn trip(&mut self, reason: &str) {
        self.tripped = Some(reason.to_owned());
    }

    /// If it is off: logs that, and returns the dead letter that says so.
    pub(super) fn alarm(&self) -> Option<BadRecord> {
        let message = format!("{} is switched off: {}", self.rule, self.off_reason()?);
        tracing::error!("{message}");
        Some(letter(SWITCHED_OFF, message, &self.rule.to_json()))
    }

    pub(super) fn evaluate(&mut self, batch: &Batch, settings: &Rules, clock: &dyn Clock) -> Outcome {
        let count = batch.num_rows();
        let applies = match batch.event_times().filter(|_| self.times != (i64::MIN..i64::MAX)) {
            Some(times) => BooleanBuffer::collect_bool(count, |row| self.times.contains(&times.value(row))),
            None => BooleanBuffer::new_set(count),
        };
        let (rows, none) = (applies.count_set_bits(), BooleanBuffer::new_unset(count));
        let (Ok(condition), None, 1..) = (&self.condition, &self.tripped, rows) else {
            return Outcome { fired: none, skipped: applies.clone(), applies };
        };
        let (is_true, mut failures, time) = condition.evaluate(&batch.records, clock);
        // The search for the rows that fail is slow, whatever the rule is.
        let was_slow = failures.is_empty() && is_slow(time, count, settings);
        self.slow_batches = if was_slow { self.slow_batches + 1 } else { 0 };
        failures.retain(|(row, _)| applies.value(*row as usize));
        let has_failed = |row: usize| failures.binary_search_by_key(&(row as u32), |(row, _)| *row).is_ok();
        let skipped = if failures.is_empty() { none } else { BooleanBuffer::collect_bool(count, has_failed) };
        let fired = &is_true & &applies;
        self.fired_count += fired.count_set_bits() as u64;
        self.watch(rows, &failures, settings);
        Outcome { applies, fired, skipped }
    }

    /// Counts rows and failures, and switches the version off if it has to be.
    fn watch(&mut self, rows: usize, failures: &[(u32, String)], settings: &Rules) {
        self.row_count += rows as u64;
        self.failure_count += failures.len() as u64;
        if self.recent_rows >= COUNTED_ROWS {
            (self.recent_rows, self.recent_failures) = (0, 0);
        }
        self.recent_rows += rows;
        self.recent_failures += failures.len();
        let (rows, failed) = (self.recent_rows, self.recent_failures);
        if let Some((_, message)) = failures.first().filter(|_| is_failing(failed, rows, settings)) {
            self.trip(&format!("it failed for {failed} of the last {rows} events: {message}"));
        } else if self.slow_batches >= SLOW_BATCHES_MAX {
            let limit = settings.time_per_row_max_us;
            self.trip(&format!(
                "it took more than {limit} us per row for {SLOW_BATCHES_MAX} batches in a row"
            ));
        }
    }

    /// Sets its gauges.
    pub(super) fn show(&self, gauges: &Gauges) {
        let is_off = u64::from(self.off_reason().is_some());
        let version = self.rule.version.to_string();
        let [rule, version] = [("rule", self.rule.id.as_str()), ("version", &version)];
        let figures = [
            ("ruleIsRunning", 1 - is_off),
            ("ruleIsSwitchedOff", is_off),
            ("ruleRecords", self.row_count),
            ("ruleFiredRecords", self.fired_count),
            ("ruleFailedRecords", self.failure_count),
        ];
        figures.into_iter().for_each(|(metric, value)| gauges.set(metric, &[rule, version], value as f64));
        for (difference, count) in DIFFERENCES.into_iter().zip(self.differences).filter(|_| self.is_shadow())
        {
            gauges.set("ruleShadowRecords", &[rule, version, ("difference", difference)], count as f64);
        }
    }

    /// Sets its gauges for the last time. An alarm about it ends.
    pub(super) fn show_replaced(&self, gauges: &Gauges) {
        self.show(gauges);
        let version = self.rule.version.to_string();
        for metric in ["ruleIsRunning", "ruleIsSwitchedOff"] {
            gauges.set(metric, &[("rule", &self.rule.id), ("version", &version)], 0.0);
        }
    }
}
