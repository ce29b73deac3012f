//! Turns findings into rows: computes the measures of many matches at once. The operator calls it. It does
//! not know how matches were found.

use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray};
use arrow_select::filter::filter;
use arrow_select::nullif::nullif;
use weir_graph::pattern::RowsPerMatch;
use weir_graph::pattern::automaton::Label;
use weir_operator_api::{BadRecord, Result};

use super::formula::{Progress, Questions, Subject};
use super::matcher::{Context, Ending, Finding, Found};
use super::partition::Partition;
use super::registers::{Seen, Taken};
use super::values::{Cell, NULL};

/// The rows of some findings.
pub(super) struct Results {
    /// The columns of the input with all rows per match; the measures; whether it is a timeout, if asked for.
    pub(super) columns: Vec<ArrayRef>,
    /// For each row the index of its finding.
    pub(super) findings: Vec<usize>,
}

/// The questions to the measures, and what else is known of each row.
struct Gathered<'a> {
    context: &'a Context<'a>,
    /// No result has an earlier time. Only a job that was changed finds matches in the past.
    time_min: i64,
    questions: Vec<Questions>,
    findings: Vec<usize>,
    slots: Vec<u32>,
    whole: Vec<Cell>,
    running: Vec<Cell>,
    seen: Seen,
}

impl Results {
    /// Computes the rows. One for which a measure fails is reported and left out.
    pub(super) fn new(
        partitions: &[Partition],
        found: &Found,
        (context, time_min): (&Context<'_>, i64),
        bad: &mut Vec<BadRecord>,
    ) -> Result<Self> {
        let Context { program, values, .. } = *context;
        let mut gathered = Gathered {
            context,
            time_min,
            questions: program.measures.iter().map(|_| Questions::default()).collect(),
            findings: Vec::new(),
            slots: Vec::new(),
            whole: Vec::new(),
            running: Vec::new(),
            seen: Seen::new(),
        };
        for (index, finding) in found.findings.iter().enumerate() {
            gathered.add(
                (index, finding),
                &partitions[finding.id as usize],
                &found.labels[finding.labels.clone()],
            );
        }
        let Gathered { mut questions, mut findings, slots, .. } = gathered;
        let ended = |ending: Ending| -> BooleanArray {
            findings.iter().map(|index| found.findings[*index].ending == ending).collect::<Vec<_>>().into()
        };
        let mut columns = Vec::new();
        for (_, value) in program.kept_columns.iter().filter(|_| program.pattern.rows != RowsPerMatch::One) {
            columns.push(values.column(*value, &slots)?);
        }
        let is_unmatched =
            (program.pattern.rows == RowsPerMatch::AllWithUnmatched).then(|| ended(Ending::Failure));
        let mut is_good = vec![true; findings.len()];
        for (measure, questions) in program.measures.iter().zip(&mut questions) {
            let mut answers = measure.answer(questions, values, program)?;
            answers.failed.retain(|row, _| found.findings[findings[*row as usize]].ending != Ending::Failure);
            answers.failed.keys().for_each(|row| is_good[*row as usize] = false);
            let answers = answers.reported(bad);
            columns.push(match is_unmatched.as_ref().filter(|_| !measure.is_match_time) {
                Some(is_unmatched) => nullif(&answers.values, is_unmatched)?,
                None => answers.values,
            });
        }
        if program.pattern.emits_timeouts {
            columns.push(Arc::new(ended(Ending::Timeout)));
        }
        if is_good.contains(&false) {
            findings = findings
                .iter()
                .zip(&is_good)
                .filter(|(_, is_good)| **is_good)
                .map(|(index, _)| *index)
                .collect();
            let is_good = BooleanArray::from(is_good);
            columns = columns.iter().map(|column| filter(column, &is_good)).collect::<Result<_, _>>()?;
        }
        Ok(Results { columns, findings })
    }
}

impl Gathered<'_> {
    fn add(&mut self, (index, finding): (usize, &Finding), partition: &Partition, labels: &[Label]) {
        let Context { program, values, .. } = *self.context;
        let (registers, shape) = (&program.measure_registers, program.pattern.rows);
        let rows = (finding.start..).zip(labels).map(|(position, label)| {
            (
                Taken { position, variable: label.variable, slot: partition.row(position).slot },
                label.is_excluded,
            )
        });
        self.whole.clone_from(&registers.initial);
        self.seen.clear();
        let mut last = NULL;
        for (row, _) in rows.clone() {
            registers.update(&mut self.whole, row, values, &mut self.seen);
            last = row.cell();
        }
        let whole = Progress { registers: &self.whole, current: last };
        let number = if finding.ending == Ending::Match { Cell::from(finding.number) } else { NULL };
        let time = Cell::from(finding.time.max(self.time_min));
        let mut ask = |running: Progress<'_>, slot: u32| {
            let subject = Subject { partition, start: finding.start, labels, running, whole, number, time };
            for (measure, questions) in program.measures.iter().zip(&mut self.questions) {
                measure.ask(questions, &subject, values, program);
            }
            self.findings.push(index);
            self.slots.push(slot);
        };
        if shape == RowsPerMatch::One || (labels.is_empty() && shape != RowsPerMatch::AllOmitEmpty) {
            return ask(whole, partition.row(finding.start).slot);
        }
        self.running.clone_from(&registers.initial);
        self.seen.clear();
        for (row, is_excluded) in rows {
            registers.update(&mut self.running, row, values, &mut self.seen);
            if !is_excluded {
                ask(Progress { registers: &self.running, current: row.cell() }, row.slot);
            }
        }
    }
}
