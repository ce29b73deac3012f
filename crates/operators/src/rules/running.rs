//! One version of a rule in one subtask: its compiled condition, its figures, and the circuit breaker that
//! switches it off. Rules are evaluated one by one, so the failure of one changes nothing for the others.

use std::ops::Range;

use arrow_array::RecordBatch;
use arrow_buffer::BooleanBuffer;
use arrow_schema::SchemaRef;
use weir_core::{Batch, Clock, metric};
use weir_expr::Functions;
use weir_graph::pattern::Variables;
use weir_graph::rules::{DIFFERENCES, IS_RUNNING, IS_SWITCHED_OFF, Mode, Rule, Rules, SWITCHED_OFF};
use weir_operator_api::{BadRecord, Gauges};

use super::aggregate::{Aggregate, Computed};
use super::condition::{Condition, Evaluation, TRIES, failed_rows, is_failing};
use super::matcher::Partial;
use super::partials::Search;
use crate::broadcast::letter;

/// Rows and failures count half after so many rows, so that a long good past does not hide failures. If they
/// were counted anew, a few would be too many that happen to come first.
const COUNTED_ROWS: usize = 10_000;
/// A rule is too slow if it was so in this many more batches than not. Once may be the fault of the machine.
const SLOW_BATCHES_MAX: usize = 5;

/// A version is tried on some rows before it gets a batch with more than so many times those it has had.
const ROWS_GROWTH: usize = 8;

/// What a version did for each row of a batch.
pub(super) struct Outcome {
    /// The row has a time for which the version counts.
    pub(super) applies: BooleanBuffer,
    pub(super) fired: BooleanBuffer,
    /// It applies, and the version failed or is switched off.
    pub(super) skipped: BooleanBuffer,
    /// As [`Evaluation::widened`].
    pub(super) widened: Option<RecordBatch>,
    /// Of a pattern: the rows at which a match ends, in order.
    pub(super) matches: Vec<(u32, Partial)>,
    /// Of a pattern that was evaluated: for each row the variables that it fits.
    fits: Vec<Variables>,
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
    /// The most rows that it has evaluated at once in this subtask.
    rows_max: usize,
}

impl Running {
    pub(super) fn new(rule: &Rule, settings: &Rules, events: &SchemaRef, functions: &Functions) -> Running {
        let severity = settings.severity_of(rule, events);
        Running {
            rule: rule.clone(),
            times: i64::MIN..i64::MAX,
            severity: severity.clone().unwrap_or(0),
            differences: Default::default(),
            condition: severity.and_then(|_| Condition::compile(rule, settings, events, functions)),
            tripped: None,
            row_count: 0,
            fired_count: 0,
            failure_count: 0,
            recent_rows: 0,
            recent_failures: 0,
            slow_batches: 0,
            rows_max: 0,
        }
    }

    pub(super) fn is_shadow(&self) -> bool {
        self.rule.mode == Mode::Shadow
    }

    /// The columns that its condition reads.
    pub(super) fn columns(&self) -> &[usize] {
        self.condition.as_ref().map_or(&[], |condition| &condition.columns)
    }

    /// The aggregates that it needs; none while it is off.
    pub(super) fn aggregates(&self) -> &[Aggregate] {
        match (&self.condition, &self.tripped) {
            (Ok(condition), None) => &condition.aggregates,
            _ => &[],
        }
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

    /// Evaluates its conditions. [`Running::search`] and [`Running::finish`] follow.
    pub(super) fn evaluate(
        &mut self,
        batch: &Batch,
        computed: &[Computed],
        settings: &Rules,
        clock: &dyn Clock,
    ) -> Outcome {
        let count = batch.num_rows();
        let applies = match batch.event_times().filter(|_| self.times != (i64::MIN..i64::MAX)) {
            Some(times) => BooleanBuffer::collect_bool(count, |row| self.times.contains(&times.value(row))),
            None => BooleanBuffer::new_set(count),
        };
        let (rows, matches) = (applies.count_set_bits(), Vec::new());
        // A match may begin before the version counts.
        let is_needed = rows > 0 || self.rule.pattern.is_some();
        if is_needed {
            self.try_on_few(&batch.records, settings, clock);
        }
        let (Ok(condition), None, true) = (&self.condition, &self.tripped, is_needed) else {
            let (fired, skipped) = (BooleanBuffer::new_unset(count), applies.clone());
            return Outcome { applies, fired, skipped, widened: None, matches, fits: Vec::new() };
        };
        // Waiting for a processor is no fault of a rule. Only the time of the thread leaves that out, but
        // it costs a call of the system, so the first suspicion comes from the other clock.
        let now = || if self.slow_batches > 0 { clock.thread_time() } else { clock.monotonic() };
        let evaluation = condition.evaluate(&batch.records, computed, now);
        let is_slow = evaluation.is_slow(settings);
        self.slow_batches = if is_slow { self.slow_batches + 1 } else { self.slow_batches.saturating_sub(1) };
        let Evaluation { is_true, fits, mut failures, widened, .. } = evaluation;
        failures.retain(|(row, _)| applies.value(*row as usize));
        self.watch(rows, &failures, settings);
        Outcome {
            fired: &is_true & &applies,
            applies,
            skipped: failed_rows(&failures, count),
            widened,
            matches,
            fits,
        }
    }

    /// Switches it off if it would hold up the job for long with this batch. An evaluation cannot be
    /// interrupted, and a rule that came right after a start has had no dry run.
    pub(super) fn try_on_few(&mut self, records: &RecordBatch, settings: &Rules, clock: &dyn Clock) {
        let (Ok(condition), None) = (&self.condition, &self.tripped) else { return };
        for count in tried_counts(self.rows_max, records.num_rows()) {
            // Each try has other rows, so that one huge event does not decide.
            let rows =
                |attempt: usize| records.slice((records.num_rows() - count) * attempt / (TRIES - 1), count);
            let evaluate = |attempt| condition.evaluate(&rows(attempt), &[], || clock.thread_time());
            if (0..TRIES).all(|attempt| evaluate(attempt).is_far_too_slow(settings)) {
                let limit = settings.time_per_row_max_us;
                return self
                    .trip(&format!("it took far more than {limit} us per row when it was tried on {count}"));
            }
        }
        self.rows_max = self.rows_max.max(records.num_rows());
    }

    /// What it looks for, if it is a pattern that was evaluated.
    pub(super) fn search<'a>(&'a self, outcome: &'a mut Outcome) -> Option<Search<'a>> {
        let matcher = self.condition.as_ref().ok()?.matcher.as_ref().filter(|_| !outcome.fits.is_empty())?;
        Some(Search { matcher, fits: &outcome.fits, found: &mut outcome.matches })
    }

    /// Lets a pattern fire only where a match ends, and counts.
    pub(super) fn finish(&mut self, outcome: &mut Outcome) {
        if self.rule.pattern.is_some() {
            let mut ends = outcome.matches.iter().map(|(row, _)| *row as usize).peekable();
            let is_end =
                BooleanBuffer::collect_bool(outcome.fired.len(), |row| ends.next_if_eq(&row).is_some());
            outcome.fired = &outcome.fired & &is_end;
        }
        self.fired_count += outcome.fired.count_set_bits() as u64;
    }

    /// Counts rows and failures, and switches the version off if it has to be.
    fn watch(&mut self, rows: usize, failures: &[(u32, String)], settings: &Rules) {
        self.row_count += rows as u64;
        self.failure_count += failures.len() as u64;
        if self.recent_rows >= COUNTED_ROWS {
            (self.recent_rows, self.recent_failures) = (self.recent_rows / 2, self.recent_failures / 2);
        }
        self.recent_rows += rows;
        self.recent_failures += failures.len();
        let (rows, failed) = (self.recent_rows, self.recent_failures);
        if let Some((_, message)) = failures.first().filter(|_| is_failing(failed, rows, settings)) {
            self.trip(&format!("it failed for {failed} of the last {rows} events: {message}"));
        } else if self.slow_batches >= SLOW_BATCHES_MAX {
            let limit = settings.time_per_row_max_us;
            self.trip(&format!("it took more than {limit} us per row in {SLOW_BATCHES_MAX} or more batches"));
        }
    }

    /// Sets its gauges.
    pub(super) fn show(&self, gauges: &Gauges) {
        let is_off = u64::from(self.off_reason().is_some());
        let version = self.rule.version.to_string();
        let [rule, version] = [("rule", self.rule.id.as_str()), ("version", &version)];
        let figures = [
            (IS_RUNNING, 1 - is_off),
            (IS_SWITCHED_OFF, is_off),
            (metric::RULE_RECORDS, self.row_count),
            (metric::RULE_FIRED_RECORDS, self.fired_count),
            (metric::RULE_FAILED_RECORDS, self.failure_count),
        ];
        figures.into_iter().for_each(|(metric, value)| gauges.set(metric, &[rule, version], value as f64));
        for (difference, count) in DIFFERENCES.into_iter().zip(self.differences).filter(|_| self.is_shadow())
        {
            gauges.set(
                metric::RULE_SHADOW_RECORDS,
                &[rule, version, ("difference", difference)],
                count as f64,
            );
        }
    }

    /// Removes its gauges. An alarm about it ends.
    pub(super) fn hide(&self, gauges: &Gauges) {
        gauges.remove(&[("rule", &self.rule.id), ("version", &self.rule.version.to_string())]);
    }
}

/// On how many of `row_count` rows a rule is tried, one after the other, if it has had `rows_max` at once.
/// Never on more than half: the first and the last try would have rows in common.
pub(super) fn tried_counts(rows_max: usize, row_count: usize) -> impl Iterator<Item = usize> {
    let counts =
        std::iter::successors(Some((rows_max * ROWS_GROWTH).max(1)), |count| Some(count * ROWS_GROWTH));
    counts.take_while(move |count| *count < row_count).map(move |count| count.min(row_count / 2))
}
