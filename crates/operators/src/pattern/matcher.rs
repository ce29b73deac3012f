//! Finds the matches in the rows of many keys. The operator calls it. It does not know watermarks, the disk
//! or the output: it gets partitions and a time, and gives positions.
//!
//! What a start matches does not depend on other starts. A search decides that: [`super::groups`] where no
//! condition reads the match, [`super::rounds`] otherwise. Which of these results count is settled here,
//! start after start, by `AFTER MATCH SKIP`.

use std::ops::Range;

use weir_graph::pattern::automaton::Label;
use weir_graph::pattern::{RowsPerMatch, Skip};
use weir_operator_api::{BadRecord, OperatorError, Result};

use super::formula::{Progress, Questions, Subject};
use super::groups::Groups;
use super::partition::{Partition, Position};
use super::program::Program;
use super::registers::Taken;
use super::rounds::Rounds;
use super::values::Values;

/// Matches that give one row each are taken when they have this many rows for each that may be emitted.
const ROWS_PER_RESULT: usize = 32;

/// What a search works with.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) program: &'a Program,
    pub(super) values: &'a Values,
    /// All rows up to this time are in their partitions.
    pub(super) clock: i64,
    /// Whether rows may still come between these.
    pub(super) is_provisional: bool,
}

/// How a start has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    Match,
    /// Time ran out on a partial match, and there is no whole one.
    Timeout,
    Failure,
}

/// What has become of a start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub(super) ending: Ending,
    /// The position after the last row of the match.
    pub(super) end: Position,
    /// The event time at which it was certain.
    pub(super) time: i64,
}

/// A start that gives rows.
pub(super) struct Finding {
    /// The index of its partition.
    pub(super) id: u32,
    pub(super) start: Position,
    pub(super) ending: Ending,
    pub(super) time: i64,
    pub(super) number: i64,
    /// Where the labels of its rows are.
    pub(super) labels: Range<usize>,
}

/// What a search has found. Its rows must stay in their partitions until it was taken.
#[derive(Default)]
pub(super) struct Found {
    pub(super) findings: Vec<Finding>,
    pub(super) labels: Vec<Label>,
    /// What conditions have failed on.
    pub(super) bad: Vec<BadRecord>,
    /// Partial matches that a pause of their key has ended.
    pub(super) expired_count: u64,
    /// It is full with so many findings, or labels.
    limits: (usize, usize),
}

impl Found {
    /// Empties it. It will be full with about so many rows of output.
    pub(super) fn reset(&mut self, rows_max: usize, program: &Program) {
        let per_result = if program.pattern.rows == RowsPerMatch::One { ROWS_PER_RESULT } else { 1 };
        self.limits = (rows_max, rows_max * per_result);
        self.findings.clear();
        self.labels.clear();
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.findings.len() >= self.limits.0 || self.labels.len() >= self.limits.1
    }
}

/// Decides starts.
pub(super) trait Search {
    /// What has become of the start at the front; `None` while it is open.
    fn outcome(&mut self, partition: &mut Partition, context: &Context<'_>) -> Option<Outcome>;

    /// Adds the labels of the rows of that outcome.
    fn label(&mut self, partition: &Partition, outcome: &Outcome, program: &Program, labels: &mut Vec<Label>);

    /// Reports what conditions have failed on in the search from the front.
    fn report(&mut self, _partition: &mut Partition, _bad: &mut Vec<BadRecord>) {}
}

/// The searches, with the memory that they use again and again.
#[derive(Default)]
pub(super) struct Matcher {
    groups: Groups,
    rounds: Rounds,
    questions: Questions,
}

impl Matcher {
    /// Evaluates the conditions that read rows before a row, for rows that were just added.
    pub(super) fn judge(
        &mut self,
        partitions: &mut [Partition],
        rows: &[(u32, Position)],
        context: &Context<'_>,
        bad: &mut Vec<BadRecord>,
    ) -> Result<()> {
        let Context { program, values, .. } = *context;
        for (variable, condition) in program.neighbour_conditions.iter().filter(|_| !rows.is_empty()) {
            for &(id, position) in rows {
                let partition = &partitions[id as usize];
                let (variable, slot) = (*variable as u8, partition.row(position).slot);
                let current = Taken { position, variable, slot }.cell();
                let subject = Subject::open(partition, position, Progress { registers: &[], current });
                condition.ask(&mut self.questions, &subject, values, program);
            }
            let truths = condition.answer(&mut self.questions, values, program)?.reported(bad).truths();
            for (&(id, position), _) in rows.iter().zip(&truths).filter(|(_, is_true)| !is_true) {
                partitions[id as usize].row_mut(position).fits &= !(1 << variable);
            }
        }
        Ok(())
    }

    /// Searches the partitions in `busy` until `found` is full, or for some time. Those with which it is done
    /// leave `busy`.
    ///
    /// **Errors**: `pattern-skip`, `pattern-budget`.
    pub(super) fn search(
        &mut self,
        partitions: &mut [Partition],
        busy: &mut Vec<u32>,
        context: &Context<'_>,
        found: &mut Found,
    ) -> Result<()> {
        if context.program.running_variables != 0 {
            return self.rounds.search(partitions, busy, context, found);
        }
        while let Some(&id) = busy.last() {
            self.groups.search((id, &mut partitions[id as usize]), context, found)?;
            if found.is_full() {
                break;
            }
            busy.pop();
        }
        Ok(())
    }
}

/// Moves the front of a partition over the starts that are decided, until `found` is full.
#[inline]
pub(super) fn settle(
    search: &mut impl Search,
    (id, partition): (u32, &mut Partition),
    context: &Context<'_>,
    found: &mut Found,
) -> Result<()> {
    let Context { program, clock, .. } = *context;
    let pattern = &program.pattern;
    while partition.front < partition.begun && !found.is_full() {
        let Some(mut outcome) = search.outcome(partition, context) else { break };
        let start = partition.front;
        if outcome.ending == Ending::Timeout && !pattern.emits_timeouts {
            found.expired_count += u64::from(pattern.within.is_none() && clock < i64::MAX);
            outcome.ending = Ending::Failure;
        }
        if outcome.ending != Ending::Failure && outcome.end > start {
            let seen_at =
                partition.sees_ahead((start, outcome.end - 1), program.measure_lookahead, clock, program);
            let Some(seen_at) = seen_at else { break };
            outcome.time = outcome.time.max(seen_at);
        }
        search.report(partition, &mut found.bad);
        let row = *partition.row(start);
        let before = if row.follows_pause { 0 } else { partition.match_count };
        partition.match_count = before + i64::from(outcome.ending == Ending::Match);
        partition.settled_at = partition.settled_at.max(outcome.time);
        let first_label = found.labels.len();
        if outcome.ending != Ending::Failure {
            search.label(partition, &outcome, program, &mut found.labels);
        }
        let shows_unmatched = pattern.rows == RowsPerMatch::AllWithUnmatched;
        if outcome.ending != Ending::Failure || (shows_unmatched && !row.is_matched) {
            let (time, number) = (partition.settled_at, partition.match_count);
            let labels = first_label..found.labels.len();
            found.findings.push(Finding { id, start, ending: outcome.ending, time, number, labels });
        }
        let labels = if outcome.ending == Ending::Match { &found.labels[first_label..] } else { &[] };
        if shows_unmatched {
            (start..).zip(labels).for_each(|(position, _)| partition.row_mut(position).is_matched = true);
        }
        partition.front += skipped(labels, context)?;
        partition.begun = partition.begun.max(partition.front);
    }
    Ok(())
}

/// How many rows after the first of a match the search goes on.
#[inline]
fn skipped(labels: &[Label], context: &Context<'_>) -> Result<u64> {
    let is_of = |variables: u64| move |label: &Label| (variables >> label.variable) & 1 == 1;
    let target = match context.program.pattern.skip {
        _ if labels.is_empty() => Some(1),
        Skip::PastLastRow => Some(labels.len()),
        Skip::ToNextRow => Some(1),
        Skip::ToFirst(variables) => labels.iter().position(is_of(variables)),
        Skip::ToLast(variables) => labels.iter().rposition(is_of(variables)),
    };
    let reason = match target {
        Some(rows @ 1..) => return Ok(rows as u64),
        // The match may never become final.
        _ if context.is_provisional => return Ok(1),
        Some(_) => "its first row, and so for ever",
        None => "a variable that has no row in it",
    };
    Err(OperatorError::user("pattern-skip", format!("after a match the search is to skip to {reason}")))
}

/// The error for a key that has more of something than the job allows.
pub(super) fn over_budget(what: &str, setting: &str, most: usize) -> OperatorError {
    OperatorError::user(
        "pattern-budget",
        format!("a key has more than {most} {what}, the limit of {setting}"),
    )
}
