//! The search for patterns with conditions that read the match. The matcher calls it.
//!
//! Each start is a run with threads of its own, in the order of preference, and each thread has its
//! registers. A condition costs a call of its expression, so runs move in rounds:
//!
//! ```text
//! drive    every run goes on until it needs a condition that reads the match, or a row that has not come
//! ask      its threads put their questions
//! answer   one call for each variable, over the questions of all runs of all keys
//! step     the runs take their row
//! ```
//! Runs of one key stand at different rows, so a key with many rows fills the rounds by itself. A run that
//! has stayed in one loop for some rows guesses that it will for as many more, and asks about all of them at
//! once. So a long match needs few rounds too. In a steady loop, where no row changes what conditions read,
//! guesses are cheap: they begin at its first row and grow faster.
//!
//! A run is in vain if an earlier match skips its start. So among many keys, the starts of those with few
//! rows begin in turn: each only when no earlier one asks. A hot key would need too many rounds for that.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use arrow_buffer::BooleanBuffer;
use hashbrown::hash_table::Entry;
use hashbrown::{DefaultHashBuilder, HashTable};
use weir_graph::pattern::automaton::Label;
use weir_graph::pattern::{Skip, Variables};
use weir_operator_api::{BadRecord, Result};

use super::formula::{Progress, Questions, Subject};
use super::matcher::{Context, Ending, Found, Outcome, Search, over_budget, settle};
use super::partition::{OPEN, PREFETCHED_KEYS, Partition, Position, Sight, prefetch_starts};
use super::program::Program;
use super::registers::{Seen, Taken};
use super::values::Cell;

/// Most runs of one key that are not settled. Later starts wait: their results could not leave before those
/// of earlier ones, and many of them will be skipped.
const RUNS_MAX: usize = if cfg!(test) { 3 } else { 32 };
/// A round takes no more keys than this, so that its runs stay in the processor's cache.
const ASKING_MAX: usize = if cfg!(test) { 2 } else { 128 };
/// A key with no more open rows than this keeps no runs while it waits. Finding them again costs less than
/// fetching them from memory, and they are larger than the rows.
const REWOUND_MAX: u64 = if cfg!(test) { 1 } else { 3 };
/// Most rows that a run asks about at once.
const ASKED_MAX: u32 = 256;
/// In a steady loop a run asks about so many more rows from the first on.
const GUESSED_MIN: u32 = 3;
/// So many keys pay for the rounds of one more start that begins in turn.
const KEYS_PER_TURN: usize = 32;
/// Longer values make questions expensive.
const SHORT_BYTES_MAX: usize = 256;
/// A search pauses when threads have taken this many rows, with or without results: some 50 ms.
const STEPS_MAX: usize = if cfg!(test) { 50 } else { 1 << 20 };
/// With fewer threads, equal ones are cheaper to keep than to find.
const DISTINCT_MIN: usize = if cfg!(test) { 2 } else { 6 };
/// Most runs whose memory waits for another start.
const SPARE_MAX: usize = 4096;
/// About what a report of a failure takes, with its texts.
const BAD_RECORD_BYTES: usize = 256;
/// The stretch before the first.
const NO_STRETCH: u32 = u32::MAX;

/// The open runs of a key, by their starts.
#[allow(clippy::vec_box, reason = "runs move from list to list")]
pub(super) type Runs = Vec<Box<Run>>;

/// The search from one start.
#[derive(Default)]
pub(super) struct Run {
    start: Position,
    /// The position of the row that it takes next.
    next: Position,
    /// The time of the latest row that it has looked at.
    time: i64,
    threads: Vec<Thread>,
    /// The registers of each thread, one after the other.
    registers: Vec<Cell>,
    /// The labels of all threads, as a tree.
    stretches: Vec<Stretch>,
    /// The end of the best match so far, and its last stretch.
    best: Option<(Position, u32)>,
    /// For how many rows it has had one thread, with the same state and label.
    streak: u32,
    /// How many rows it asks about in this round.
    asked: u32,
    /// What its conditions have failed on. That is reported when it is settled: before, it may be skipped, or
    /// searched once more.
    bad: Vec<BadRecord>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Thread {
    state: u32,
    /// The stretch of its last row.
    stretch: u32,
}

/// Rows in succession with the same label.
#[derive(Clone, Copy)]
struct Stretch {
    from: Position,
    label: Label,
    before: u32,
}

impl Run {
    /// Whether it has a match, or something to report.
    pub(super) fn may_emit(&self) -> bool {
        self.best.is_some() || !self.bad.is_empty()
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of::<Run>()
            + self.threads.capacity() * size_of::<Thread>()
            + self.registers.capacity() * size_of::<Cell>()
            + self.stretches.capacity() * size_of::<Stretch>()
            + self.bad.capacity() * BAD_RECORD_BYTES
    }

    /// The position after the rows of a run that has ended, and their last stretch.
    fn result(&self) -> Option<(Position, u32)> {
        self.best.or_else(|| Some((self.next, self.threads.first()?.stretch)))
    }
}

/// The answers to the questions about one variable.
struct Verdicts {
    truths: BooleanBuffer,
    /// A failure is reported when its answer is used: a wrong guess is nobody's bad record.
    failed: BTreeMap<u32, BadRecord>,
    next: usize,
}

/// Memory that the search uses again and again.
#[derive(Default)]
pub(super) struct Rounds {
    /// The questions of this round and their answers, by variable.
    questions: Vec<Questions>,
    verdicts: Vec<Verdicts>,
    /// The registers of a run if its guess is right.
    guessed: Vec<Cell>,
    spare: Runs,
    /// The threads and the registers of a run after its next row.
    threads: Vec<Thread>,
    registers: Vec<Cell>,
    distinct: HashTable<usize>,
    hasher: DefaultHashBuilder,
    /// Conditions have no aggregates with `DISTINCT`, so it stays empty.
    seen: Seen,
    /// Rows that threads have taken in this search.
    step_count: usize,
    /// A key with no more new rows than this begins its starts in turn.
    in_turn_max: u64,
    /// A condition has failed for some row.
    has_failed: bool,
    /// A wrong guess costs little: no value is long, and no row has to be evaluated alone.
    is_guess_cheap: bool,
}

impl Rounds {
    /// Searches the partitions in `busy` until it pauses. Those with which it is done leave `busy`.
    pub(super) fn search(
        &mut self,
        partitions: &mut [Partition],
        busy: &mut Vec<u32>,
        context: &Context<'_>,
        found: &mut Found,
    ) -> Result<()> {
        let Context { program, values, .. } = *context;
        self.questions.resize_with(program.running_conditions.len(), Questions::default);
        let no_verdicts =
            || Verdicts { truths: BooleanBuffer::new_unset(0), failed: BTreeMap::new(), next: 0 };
        self.verdicts.resize_with(program.running_conditions.len(), no_verdicts);
        let (mut asking, mut unfetched) = (Vec::new(), busy.len());
        self.step_count = 0;
        let in_turn_max = if cfg!(test) { 3 * busy.len() } else { RUNS_MAX.min(busy.len() / KEYS_PER_TURN) };
        self.in_turn_max = if program.pattern.skip == Skip::ToNextRow { 0 } else { in_turn_max as u64 };
        while !busy.is_empty() && !self.pauses(found) {
            self.is_guess_cheap = !self.has_failed && values.widest <= SHORT_BYTES_MAX;
            while let Some(id) = busy.pop() {
                if busy.len() <= unfetched {
                    unfetched = busy.len().saturating_sub(PREFETCHED_KEYS);
                    prefetch_starts(partitions, &busy[unfetched..], values);
                }
                let partition = &mut partitions[id as usize];
                if partition.rest_if_alone(context.clock, program) {
                    continue;
                }
                self.drive((id, partition), context, found)?;
                if self.ask(partition, context) || self.pauses(found) {
                    asking.push(id);
                } else if partition.end() - partition.front <= REWOUND_MAX {
                    self.rewind(partition, program);
                }
                if asking.len() == ASKING_MAX || self.pauses(found) {
                    break;
                }
            }
            for (variable, condition) in program.running_conditions.iter().enumerate() {
                if let Some((formula, _)) = condition.as_ref().filter(|_| self.questions[variable].len > 0) {
                    let answers = formula.answer(&mut self.questions[variable], values, program)?;
                    self.has_failed |= !answers.failed.is_empty();
                    self.verdicts[variable] =
                        Verdicts { truths: answers.truths(), failed: answers.failed, next: 0 };
                }
            }
            for id in asking.drain(..) {
                let partition = &mut partitions[id as usize];
                let mut runs = std::mem::take(&mut partition.runs);
                for run in runs.iter_mut().filter(|run| run.asked > 0) {
                    self.take_answered_rows(run, partition, context);
                }
                partition.runs = runs;
                busy.push(id);
            }
        }
        Ok(())
    }

    #[inline]
    fn pauses(&self, found: &Found) -> bool {
        found.is_full() || self.step_count >= STEPS_MAX
    }

    /// Does all that needs no answer: begins starts, moves runs, and settles.
    fn drive(
        &mut self,
        (id, partition): (u32, &mut Partition),
        context: &Context<'_>,
        found: &mut Found,
    ) -> Result<()> {
        let most = context.program.pattern.open_matches_max;
        let is_in_turn = partition.end() - partition.begun <= self.in_turn_max;
        if !is_in_turn || partition.runs.is_empty() {
            self.begin(partition, context.program, is_in_turn);
        }
        loop {
            let (mut runs, mut kept, mut thread_count) = (std::mem::take(&mut partition.runs), 0, 0);
            while let Some(run) = runs.get_mut(kept) {
                // Beyond the budget later runs wait. They keep their threads: at worst a budget's each.
                if run.start < partition.front
                    || (thread_count <= most && self.proceed(run, partition, context))
                {
                    self.retire(runs.remove(kept), partition, context.program);
                } else {
                    (kept, thread_count) = (kept + 1, thread_count + run.threads.len());
                }
            }
            partition.runs = runs;
            settle(self, (id, partition), context, found)?;
            self.drop_settled(partition);
            let is_overtaken = partition.runs.first().is_some_and(|run| run.start < partition.front);
            let waits = is_in_turn && partition.runs.iter().any(|run| run.asked > 0);
            if !waits && !self.pauses(found) && may_begin(partition, context.program) {
                self.begin(partition, context.program, is_in_turn);
            } else if !is_overtaken {
                let may_exceed = thread_count > most && !self.pauses(found);
                return if may_exceed { check_threads(&partition.runs, most) } else { Ok(()) };
            }
        }
    }

    /// Frees the runs of a key that waits for rows.
    fn rewind(&mut self, partition: &mut Partition, program: &Program) {
        partition.is_quiet = !partition.may_emit(program);
        let runs =
            std::mem::take(&mut partition.runs).into_iter().chain(std::mem::take(&mut partition.decided));
        runs.for_each(|run| self.recycle(run));
        partition.rewind();
    }

    fn begin(&mut self, partition: &mut Partition, program: &Program, only_one: bool) {
        while may_begin(partition, program) {
            let start = partition.begun;
            partition.begun += 1;
            let row = partition.row_mut(start);
            if !program.may_start(row.fits) {
                row.start.decided_at = row.time;
                continue;
            }
            let accepts = program.automaton.states[0].accepts;
            let best = accepts.then_some((start, NO_STRETCH));
            let mut run = self.spare.pop().unwrap_or_default();
            (run.start, run.next, run.time, run.best) = (start, start, row.time, best);
            (run.streak, run.asked) = (0, 0);
            run.threads.clear();
            run.stretches.clear();
            run.bad.clear();
            run.registers.clone_from(&program.condition_registers.initial);
            if !(accepts && program.automaton.takes_shortest) {
                run.threads.push(Thread { state: 0, stretch: NO_STRETCH });
            }
            partition.runs.push(run);
            if only_one {
                break;
            }
        }
    }

    /// Moves a run as far as it can go without answers. Returns whether it has ended.
    #[inline]
    fn proceed(&mut self, run: &mut Run, partition: &Partition, context: &Context<'_>) -> bool {
        let Context { program, clock, .. } = *context;
        // Too many threads are the caller's to report.
        while run.asked == 0 && (1..=program.pattern.open_matches_max).contains(&run.threads.len()) {
            if run.next > run.start {
                match partition.sight((run.start, run.next - 1), clock, program) {
                    Sight::Row(time) => run.time = run.time.max(time),
                    Sight::Closed(time) => {
                        run.time = time;
                        return true;
                    }
                    Sight::Unknown => return false,
                }
            }
            let states = &program.automaton.states;
            let tried =
                run.threads.iter().fold(0, |tried, thread| tried | states[thread.state as usize].variables);
            let asked = tried & program.running_variables;
            if asked == 0 {
                self.step(run, partition, context);
                continue;
            }
            let conditions = bits(asked).filter_map(|variable| program.running_conditions[variable].as_ref());
            let ahead = conditions.map(|(_, ahead)| *ahead).max().unwrap_or(0);
            let Some(time) = partition.sees_ahead((run.start, run.next), ahead, clock, program) else {
                return false;
            };
            let guessed = match run.threads[..] {
                _ if ahead > 0 => 0,
                [only] if self.is_guess_cheap && program.is_steady_loop[only.state as usize] => {
                    (GUESSED_MIN + 2 * run.streak.min(ASKED_MAX)).min(ASKED_MAX - 1)
                }
                _ => run.streak.min(ASKED_MAX).saturating_sub(1),
            };
            let has_next = |last: &Position| {
                matches!(partition.sight((run.start, *last), clock, program), Sight::Row(_))
            };
            let further = (run.next..).take(guessed as usize).take_while(has_next).count();
            (run.time, run.asked) = (run.time.max(time), 1 + further as u32);
        }
        run.threads.is_empty()
    }

    /// Notes that a run has ended, or was skipped. It is kept if its labels may be needed.
    fn retire(&mut self, run: Box<Run>, partition: &mut Partition, program: &Program) {
        if run.start < partition.front {
            return self.recycle(run);
        }
        partition.row_mut(run.start).start.decided_at = run.time;
        let counts_timeout = program.pattern.emits_timeouts || program.pattern.within.is_none();
        if run.may_emit() || (counts_timeout && !run.threads.is_empty()) {
            let index = partition.decided.partition_point(|other| other.start < run.start);
            partition.decided.insert(index, run);
        } else {
            self.recycle(run);
        }
    }

    #[inline]
    fn drop_settled(&mut self, partition: &mut Partition) {
        while partition.decided.front().is_some_and(|run| run.start < partition.front) {
            partition.decided.pop_front().into_iter().for_each(|run| self.recycle(run));
        }
    }

    fn recycle(&mut self, run: Box<Run>) {
        const SPARE_BYTES_MAX: usize = 1024;
        if self.spare.len() < SPARE_MAX && run.size_bytes() <= SPARE_BYTES_MAX {
            self.spare.push(run);
        }
    }

    /// Puts the questions of the runs of a partition. Returns whether there are any.
    fn ask(&mut self, partition: &Partition, context: &Context<'_>) -> bool {
        let Context { program, values, .. } = *context;
        let width = program.condition_registers.initial.len();
        let mut guessed = std::mem::take(&mut self.guessed);
        for run in partition.runs.iter().filter(|run| run.asked > 0) {
            for (index, thread) in run.threads.iter().enumerate() {
                let registers = &run.registers[index * width..][..width];
                self.ask_about((run.start, run.next), (thread, registers), partition, context);
            }
            if run.asked == 1 {
                continue;
            }
            let thread = &run.threads[0];
            let asked = program.automaton.states[thread.state as usize].variables & program.running_variables;
            if program.is_steady_loop[thread.state as usize] {
                let slots = partition.rows_from(run.next + 1, run.asked as usize - 1).map(|row| row.slot);
                for variable in bits(asked) {
                    let Some((formula, _)) = &program.running_conditions[variable] else { continue };
                    formula.ask_again(&mut self.questions[variable], slots.clone(), values);
                }
                continue;
            }
            let variable = run.stretches[thread.stretch as usize].label.variable;
            guessed.clone_from(&run.registers);
            for position in (run.next..).take(run.asked as usize - 1) {
                let row = Taken { position, variable, slot: partition.row(position).slot };
                program.condition_registers.update(&mut guessed, row, values, &mut self.seen);
                self.ask_about((run.start, position + 1), (thread, &guessed), partition, context);
            }
        }
        self.guessed = guessed;
        partition.runs.iter().any(|run| run.asked > 0)
    }

    /// Puts the questions of one thread about one row.
    #[inline]
    fn ask_about(
        &mut self,
        (start, position): (Position, Position),
        (thread, registers): (&Thread, &[Cell]),
        partition: &Partition,
        context: &Context<'_>,
    ) {
        let Context { program, values, .. } = *context;
        let tried = program.automaton.states[thread.state as usize].variables;
        for variable in bits(tried & program.running_variables) {
            let Some((formula, _)) = &program.running_conditions[variable] else { continue };
            // A condition sees the match as if the row were in it already.
            let row = Taken { position, variable: variable as u8, slot: partition.row(position).slot };
            let mut progress = Progress { registers, current: row.cell() };
            if (program.condition_registers.variables >> variable) & 1 == 1 {
                self.registers.clear();
                self.registers.extend_from_slice(registers);
                program.condition_registers.update(&mut self.registers, row, values, &mut self.seen);
                progress.registers = &self.registers;
            }
            formula.ask(
                &mut self.questions[variable],
                &Subject::open(partition, start, progress),
                values,
                program,
            );
        }
    }

    /// Lets a run take the rows that it has asked about, as far as it has guessed right.
    #[inline]
    fn take_answered_rows(&mut self, run: &mut Run, partition: &Partition, context: &Context<'_>) {
        let (states, state) = (&context.program.automaton.states, run.threads[0].state as usize);
        let (tried, is_steady) = (states[state].variables, context.program.is_steady_loop[state]);
        let (asked, mut left) =
            (tried & context.program.running_variables, std::mem::take(&mut run.asked) as usize);
        while left > 0 {
            let best = run.best;
            run.time = run.time.max(partition.row(run.next).time);
            self.step(run, partition, context);
            left -= 1;
            let tries_the_same =
                matches!(run.threads[..], [only] if states[only.state as usize].variables == tried);
            if run.streak == 0 && !(is_steady && tries_the_same) {
                return bits(asked).for_each(|variable| self.verdicts[variable].next += left);
            } else if left > 0 && run.streak > 0 && run.best == best {
                left -= self.stay(run, (asked, left), partition, context);
            }
        }
    }

    /// A run has stayed in its loop without a match. So it does for the next rows that fit the same
    /// variables, of `most` that it has `asked` about. Returns how many these are.
    fn stay(
        &mut self,
        run: &mut Run,
        (asked, most): (Variables, usize),
        partition: &Partition,
        context: &Context<'_>,
    ) -> usize {
        let fits = partition.row(run.next - 1).fits;
        let is_judged_alike = |offset: usize| {
            bits(asked).map(|variable| &self.verdicts[variable]).all(|Verdicts { truths, failed, next }| {
                failed.is_empty() && truths.value(next + offset) == truths.value(next - 1)
            })
        };
        let rows = partition.rows_from(run.next, most).enumerate();
        let count = rows.take_while(|(offset, row)| row.fits == fits && is_judged_alike(*offset)).count();
        let registers = &context.program.condition_registers;
        let variable = run.stretches[run.threads[0].stretch as usize].label.variable;
        if (registers.variables >> variable) & 1 == 1 {
            for (position, row) in (run.next..).zip(partition.rows_from(run.next, count)) {
                let taken = Taken { position, variable, slot: row.slot };
                registers.update(&mut run.registers, taken, context.values, &mut self.seen);
            }
        }
        bits(asked).for_each(|variable| self.verdicts[variable].next += count);
        self.step_count += count;
        (run.next, run.streak) = (run.next + count as u64, run.streak + count as u32);
        run.time = run.time.max(partition.row(run.next - 1).time);
        count
    }

    /// Lets a run take its next row. It reads the answers in the order in which it has asked.
    #[inline]
    fn step(&mut self, run: &mut Run, partition: &Partition, context: &Context<'_>) {
        let Context { program, values, .. } = *context;
        let (automaton, width) = (&program.automaton, program.condition_registers.initial.len());
        let (position, row) = (run.next, partition.row(run.next));
        self.threads.clear();
        self.registers.clear();
        self.step_count += run.threads.len();
        let mut has_accepted = false;
        for (index, thread) in run.threads.iter().enumerate() {
            let state = &automaton.states[thread.state as usize];
            let mut fits = row.fits & !program.running_variables;
            for variable in bits(state.variables & program.running_variables) {
                let Verdicts { truths, failed, next } = &mut self.verdicts[variable];
                fits |= Variables::from(truths.value(*next)) << variable;
                if !failed.is_empty() {
                    run.bad.extend(failed.remove(&(*next as u32)));
                }
                *next += 1;
            }
            for edge in state.edges.iter().filter(|edge| edge.takes(fits)) {
                if has_accepted {
                    break;
                }
                let mut stretch = thread.stretch;
                if run.stretches.get(stretch as usize).is_none_or(|last| last.label != edge.label) {
                    run.stretches.push(Stretch { from: position, label: edge.label, before: stretch });
                    stretch = run.stretches.len() as u32 - 1;
                }
                let target = &automaton.states[edge.target as usize];
                if !target.edges.is_empty() {
                    let taken = Taken { position, variable: edge.label.variable, slot: row.slot };
                    let at = self.registers.len();
                    self.threads.push(Thread { state: edge.target, stretch });
                    self.registers.extend_from_slice(&run.registers[index * width..][..width]);
                    let cells = &mut self.registers[at..];
                    program.condition_registers.update(cells, taken, values, &mut self.seen);
                }
                if target.accepts {
                    (run.best, has_accepted) = (Some((position + 1, stretch)), true);
                }
            }
        }
        if has_accepted && automaton.takes_shortest {
            self.threads.clear();
        }
        let has_stayed = self.threads.len() == 1 && self.threads == run.threads;
        (run.next, run.streak) = (position + 1, if has_stayed { run.streak + 1 } else { 0 });
        self.keep_distinct(run, width);
    }

    /// Gives a run its new threads. One with the state and the registers of an earlier one could never win.
    #[inline]
    fn keep_distinct(&mut self, run: &mut Run, width: usize) {
        if self.threads.len() < DISTINCT_MIN {
            std::mem::swap(&mut run.threads, &mut self.threads);
            return std::mem::swap(&mut run.registers, &mut self.registers);
        }
        run.threads.clear();
        run.registers.clear();
        let identity = |index: usize| (self.threads[index].state, &self.registers[index * width..][..width]);
        let hash = |index: &usize| self.hasher.hash_one(identity(*index));
        for index in 0..self.threads.len() {
            let is_same = |other: &usize| identity(*other) == identity(index);
            if let Entry::Vacant(entry) = self.distinct.entry(hash(&index), is_same, hash) {
                entry.insert(index);
                run.threads.push(self.threads[index]);
                run.registers.extend_from_slice(identity(index).1);
            }
        }
        self.distinct.clear();
    }
}

impl Search for Rounds {
    #[inline]
    fn outcome(&mut self, partition: &mut Partition, _context: &Context<'_>) -> Option<Outcome> {
        let front = partition.front;
        let time = Some(partition.row(front).start.decided_at).filter(|time| *time != OPEN)?;
        self.drop_settled(partition);
        let run = partition.decided.front().filter(|run| run.start == front);
        Some(match run.and_then(|run| Some((run.best.is_some(), run.result()?.0))) {
            Some((true, end)) => Outcome { ending: Ending::Match, end, time },
            Some((false, end)) => Outcome { ending: Ending::Timeout, end, time },
            None => Outcome { ending: Ending::Failure, end: front, time },
        })
    }

    fn label(
        &mut self,
        partition: &Partition,
        outcome: &Outcome,
        _program: &Program,
        labels: &mut Vec<Label>,
    ) {
        let Some(run) = partition.decided.front() else { return };
        let (mut end, mut next) = run.result().unwrap_or((outcome.end, NO_STRETCH));
        let first = labels.len();
        while let Some(stretch) = run.stretches.get(next as usize) {
            labels.extend((stretch.from..end).map(|_| stretch.label));
            (end, next) = (stretch.from, stretch.before);
        }
        labels[first..].reverse();
    }

    #[inline]
    fn report(&mut self, partition: &mut Partition, bad: &mut Vec<BadRecord>) {
        if let Some(run) = partition.decided.front_mut().filter(|run| run.start == partition.front) {
            bad.append(&mut run.bad);
        }
    }
}

/// Holds the first runs of a key that have stopped to the budget. Those behind a run that still asks may
/// yet be skipped, and may not even have begun if starts begin in turn.
fn check_threads(runs: &Runs, most: usize) -> Result<()> {
    let count: usize = runs.iter().take_while(|run| run.asked == 0).map(|run| run.threads.len()).sum();
    if count > most { Err(over_budget("open matches", "max_open_matches", most)) } else { Ok(()) }
}

/// Whether the next start of a key may get a run. Starts that wait count as open, so at its budget a key lets
/// none wait for runs that have ended.
#[inline]
fn may_begin(partition: &Partition, program: &Program) -> bool {
    let is_at_budget = partition.open_bound > program.pattern.open_matches_max;
    let decided = if is_at_budget { 0 } else { partition.decided.len() };
    partition.runs.len() + decided < RUNS_MAX && partition.begun < partition.end()
}

/// The indexes of some variables.
#[inline]
fn bits(mut variables: Variables) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let index = (variables != 0).then(|| variables.trailing_zeros() as usize)?;
        variables &= variables - 1;
        Some(index)
    })
}
