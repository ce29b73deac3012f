//! Checks that an operator survives a restore at any point: it takes a checkpoint after each event, restores
//! new operators from it at the same or another parallelism, and compares their output with a run without
//! restores. Tests of operators with state use it.
//!
//! It distributes rows and state as the engine does: rows by key group (or by split), keyed tables by key
//! group in small batches sorted by it, shared tables to every subtask. After each event the rows of all
//! subtasks together and the least watermark must equal those of the uninterrupted run. At parallelism 1 the
//! order must be equal too.
//!
//! In one of three runs the old subtasks have to spill their state to disk again and again. In another one
//! checkpoints are written so slowly that several exist at once, and none of them may change. Tables
//! that can be rolled back also run on after the checkpoint, and go to the new subtasks (`rollback.rs`).
//! State goes as plain rows, as in a savepoint, and as files and layers of several barriers (`native.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt32Type;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_select::concat::concat_batches;
use arrow_select::take::take_record_batch;
use weir_core::key_hash::{hash_columns, mix};
use weir_core::{Batch, EventTime, KeyGroup, KeyGroupRange, OutputTag, SplitIndex, SubtaskIndex};
use weir_operator_api::{Operator, OperatorContext, SplitEvent};
use weir_state::state_table::{FrozenBatches, KEY_GROUP_COLUMN};
use weir_state::{FrozenPiece, FrozenTable, StateScope, StateTable};

use crate::clock::FakeClock;
use crate::recorder::{Recorded, tag_name};
use crate::rows::print_rows;
use crate::script::{Event, Runner};

mod native;
mod rollback;

pub use native::restore_native;
use native::{Incoming, NativeWriter};
pub use rollback::roll_back;

/// Rows per batch of restored tables: few, so that every table has several batches.
const BATCH_ROWS: usize = 3;
/// Barriers before that of a native restore, whose pieces it may name again.
const EARLIER_BARRIERS: usize = 2;

/// How rows are distributed over subtasks.
#[derive(Clone, Debug)]
pub enum RowDistribution {
    /// By the hash of these columns of each input. Without columns all rows go to the first key group.
    ByKey(Vec<Vec<usize>>),
    /// By their split: the operator runs in the chain of a source.
    BySplit,
}

/// An operator to be checked.
pub struct RestoreCheck<'a> {
    /// The context of its only subtask.
    pub context: OperatorContext,
    /// How rows are distributed over subtasks.
    pub distribution: RowDistribution,
    /// Creates the operator of one subtask.
    pub make: &'a dyn Fn(&OperatorContext) -> Box<dyn Operator>,
}

impl RestoreCheck<'_> {
    /// Restores before every event and after the last, from every parallelism of `from` to every one of `to`.
    /// The quick form takes these pairs of parallelisms in turn, one for each event.
    pub fn check_everywhere(&self, events: &[Event], from: &[u32], to: &[u32]) {
        let uninterrupted = self.uninterrupted_run(events);
        from.iter().for_each(|before| self.check_under_stress(events, &uninterrupted, *before));
        let pairs: Vec<_> = from.iter().flat_map(|before| to.iter().map(|after| (*before, *after))).collect();
        for position in 0..=events.len() {
            // The stress goes by the position too, so each round begins one pair later.
            let turn = (position + position / pairs.len()) % pairs.len();
            for pair in crate::quick_or_long(&pairs[turn..=turn], &pairs) {
                self.check_restores(events, &uninterrupted, position, *pair);
            }
        }
    }

    /// Restores before one event, from one parallelism to another.
    pub fn check_at(&self, events: &[Event], position: usize, parallelism: (u32, u32)) {
        let uninterrupted = self.uninterrupted_run(events);
        self.check_under_stress(events, &uninterrupted, parallelism.0);
        self.check_restores(events, &uninterrupted, position, parallelism);
    }

    fn uninterrupted_run(&self, events: &[Event]) -> Vec<Outcome> {
        let mut uninterrupted = Subtasks::new(self, 1, Duration::ZERO);
        events.iter().map(|event| uninterrupted.feed(event)).collect()
    }

    /// Runs everything without a restore, but with spilled state, slow checkpoints, or one after each event.
    fn check_under_stress(&self, events: &[Event], uninterrupted: &[Outcome], parallelism: u32) {
        for stress in [Stress::Spilling, Stress::SlowCheckpoints, Stress::Both] {
            let mut stressed = Subtasks::new(self, parallelism, Duration::ZERO);
            stressed.stress = stress;
            for (event, expected) in events.iter().zip(uninterrupted) {
                let found = stressed.feed(event);
                found.compare(
                    expected,
                    parallelism == 1,
                    &format!("{stress:?}, without restore, after {}", name(event)),
                );
                stressed.apply_stress();
            }
        }
        let mut subtasks = Subtasks::new(self, parallelism, Duration::ZERO);
        let mut input_watermark = EventTime::MIN;
        for (at, event) in events.iter().enumerate() {
            if let Event::Watermark(watermark) = event {
                input_watermark = *watermark;
            }
            subtasks.feed(event);
            // The following checkpoints build on the restored layers.
            if at % 4 == 2 {
                subtasks = subtasks.restore(parallelism, input_watermark, Form::Native);
            }
            for (runner, writer) in subtasks.runners.iter_mut().zip(&mut subtasks.writers) {
                // Layers need keys in memory, so spills are rare here.
                match at % 8 {
                    3 => _ = runner.operator().spill_oldest().expect("spill succeeds"),
                    7 => runner.operator().spill().expect("spill succeeds"),
                    _ => {}
                }
                writer.check(runner);
            }
        }
    }

    fn check_restores(
        &self,
        events: &[Event],
        expected: &[Outcome],
        position: usize,
        parallelism: (u32, u32),
    ) {
        let stress = [Stress::None, Stress::Spilling, Stress::SlowCheckpoints][position % 3];
        let form = if stress == Stress::SlowCheckpoints { Form::Native } else { Form::Rows };
        self.check_restore(events, expected, (position, stress, form), parallelism);
        if parallelism.0 == parallelism.1 {
            self.check_rollback(events, expected, position, parallelism.0);
        }
        if stress == Stress::None || (stress == Stress::Spilling && parallelism.0 == parallelism.1) {
            self.check_restore(events, expected, (position, Stress::Spilling, Form::Native), parallelism);
        }
    }

    fn check_restore(
        &self,
        events: &[Event],
        uninterrupted: &[Outcome],
        (position, stress, form): (usize, Stress, Form),
        (before, after): (u32, u32),
    ) {
        let mut old = Subtasks::new(self, before, Duration::ZERO);
        old.stress = stress;
        let mut input_watermark = EventTime::MIN;
        for (at, (event, expected)) in events[..position].iter().zip(uninterrupted).enumerate() {
            if let Event::Watermark(watermark) = event {
                input_watermark = *watermark;
            }
            if form == Form::Native && at + EARLIER_BARRIERS >= position {
                for (runner, writer) in old.runners.iter_mut().zip(&mut old.writers) {
                    writer.write(runner.operator().freeze().expect("freeze succeeds"));
                }
            }
            let found = old.feed(event);
            // Some checkpoints have newer rows in memory than on disk.
            if old.stress != Stress::Spilling || at + position % 4 / 2 < position {
                old.apply_stress();
            }
            found.compare(
                expected,
                before == 1,
                &format!("without restore at parallelism {before}, after {}", name(event)),
            );
        }
        let mut new = old.restore(after, input_watermark, form);
        new.stress = [Stress::SlowCheckpoints, Stress::None, Stress::Spilling][position % 3];
        for (at, (event, expected)) in events.iter().zip(uninterrupted).enumerate().skip(position) {
            // Rows that went straight back to disk must lose against newer ones, also after scaling back.
            if new.had_spilled && at == position + 2 {
                new = match form {
                    Form::Native if position % 2 == 1 => new.restore(before, input_watermark, form),
                    _ => new.restore(after, input_watermark, Form::Shuffled),
                };
            }
            if let Event::Watermark(watermark) = event {
                input_watermark = *watermark;
            }
            let found = new.feed(event);
            new.apply_stress();
            let here = format!(
                "restored ({form:?}) before event {position}, parallelism {before} -> {after}, after {}",
                name(event)
            );
            found.compare(expected, before == 1 && after == 1, &here);
        }
    }
}

/// How a checkpoint holds its tables.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Form {
    /// Files and layers.
    Native,
    /// Plain rows, as in a savepoint.
    Rows,
    /// The same, but those from memory have no mark, and are mixed with those from disk.
    Shuffled,
}

/// The output after one event.
#[derive(Debug, PartialEq)]
struct Outcome {
    /// Rows and bad records of all subtasks, with their outputs, sorted.
    rows: Vec<String>,
    /// The least watermark.
    watermark: EventTime,
    /// For a single subtask: the new watermarks, and the rows between them, sorted.
    order: Vec<Vec<String>>,
}

impl Outcome {
    fn compare(&self, expected: &Outcome, with_order: bool, situation: &str) {
        assert_eq!(self.rows, expected.rows, "rows, {situation}");
        assert_eq!(self.watermark, expected.watermark, "watermark, {situation}");
        if with_order {
            assert_eq!(self.order, expected.order, "order, {situation}");
        }
    }
}

/// The state of a subtask's output as the next operators see it.
#[derive(Clone, Copy)]
struct SubtaskOutput {
    watermark: EventTime,
    is_idle: bool,
}

/// What subtasks have to do besides processing events.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Stress {
    None,
    Spilling,
    SlowCheckpoints,
    Both,
}

/// A checkpoint that is being written slowly.
struct SlowCheckpoint {
    tables: Vec<SlowTable>,
    /// Events until it is complete.
    left: usize,
}

/// A table of a slow checkpoint.
struct SlowTable {
    /// The rows that are still to be read.
    batches: FrozenBatches,
    rows: Vec<String>,
    /// The rows that a second checkpoint from the same barrier had at once, sorted.
    expected: Vec<String>,
}

/// How many events happen while a slow checkpoint is written, and then again before the next one.
const SLOW_EVENTS: usize = 2;

/// The subtasks of one operator.
struct Subtasks<'a> {
    stress: Stress,
    /// They were restored with rows from disk.
    had_spilled: bool,
    writers: Vec<NativeWriter>,
    /// The rows of each piece of state, by subtask, table and number.
    numbered: BTreeMap<(usize, String, u64), Vec<String>>,
    slow_checkpoints: Vec<SlowCheckpoint>,
    stressed_events: usize,
    check: &'a RestoreCheck<'a>,
    runners: Vec<Runner>,
    channels: Vec<SubtaskOutput>,
    live_splits: BTreeSet<SplitIndex>,
    watermark: EventTime,
    /// By the clocks of all subtasks.
    elapsed: Duration,
}

impl<'a> Subtasks<'a> {
    /// Makes the operators when `elapsed` has passed since the beginning of the run.
    fn new(check: &'a RestoreCheck<'a>, parallelism: u32, elapsed: Duration) -> Self {
        let runner = |subtask: u32| {
            let clock = Arc::new(FakeClock::default());
            clock.advance(elapsed);
            let count = check.context.key_group_count;
            let context = OperatorContext {
                subtask: SubtaskIndex(subtask),
                parallelism,
                key_groups: KeyGroupRange::of_subtask(subtask, parallelism, count),
                clock: clock.clone(),
                ..check.context.clone()
            };
            Runner::new((check.make)(&context), &context, clock)
        };
        Subtasks {
            stress: Stress::None,
            had_spilled: false,
            writers: vec![NativeWriter::default(); parallelism as usize],
            numbered: BTreeMap::new(),
            slow_checkpoints: Vec::new(),
            stressed_events: 0,
            check,
            runners: (0..parallelism).map(runner).collect(),
            channels: vec![SubtaskOutput { watermark: EventTime::MIN, is_idle: false }; parallelism as usize],
            live_splits: BTreeSet::new(),
            watermark: EventTime::MIN,
            elapsed,
        }
    }

    fn feed(&mut self, event: &Event) -> Outcome {
        match event {
            Event::Rows(input, batch) => self.distribute(*input, batch),
            Event::Split(SplitEvent::Added(split) | SplitEvent::Queued(split)) => {
                self.live_splits.insert(*split);
                self.owner(*split).apply(event);
            }
            Event::Split(SplitEvent::Finished(split)) => {
                self.live_splits.remove(split);
                self.owner(*split).apply(event);
            }
            _ => self.runners.iter_mut().for_each(|runner| runner.apply(event)),
        }
        if let Event::Clock(duration) = event {
            self.elapsed += *duration;
        }
        self.collect()
    }

    fn apply_stress(&mut self) {
        self.slow_checkpoints.iter_mut().for_each(SlowCheckpoint::write_some);
        let (done, slow_checkpoints): (Vec<_>, Vec<_>) = std::mem::take(&mut self.slow_checkpoints)
            .into_iter()
            .partition(|checkpoint| checkpoint.left == 0);
        self.slow_checkpoints = slow_checkpoints;
        done.into_iter().for_each(|mut checkpoint| checkpoint.check());
        self.stressed_events += 1;
        let is_checkpoint_due = self.stressed_events % (2 * SLOW_EVENTS) == 1;
        let is_spill_due = self.stressed_events % (2 * SLOW_EVENTS) == 3;
        for (subtask, runner) in self.runners.iter_mut().enumerate() {
            // Never both after the same event, so that checkpoints see state in memory and on disk.
            if matches!(self.stress, Stress::SlowCheckpoints | Stress::Both) && is_checkpoint_due {
                // Every other time the checkpoint that is read at once is the second one.
                let is_first_held = self.stressed_events % (4 * SLOW_EVENTS) == 1;
                let mut tables = runner.operator().freeze().expect("freeze succeeds");
                let mut at_once = tables.clone();
                if is_first_held {
                    at_once = runner.operator().freeze().expect("freeze succeeds");
                }
                check_numbers(&mut self.numbered, subtask, &mut at_once);
                let rows: Vec<Vec<String>> = at_once.into_iter().map(print_table).collect();
                if !is_first_held {
                    tables = runner.operator().freeze().expect("freeze succeeds");
                }
                self.slow_checkpoints.push(SlowCheckpoint::new(tables, rows));
            }
            if self.stress == Stress::Spilling || self.stress == Stress::Both && is_spill_due {
                runner.operator().spill().expect("spill succeeds");
            } else if self.stress == Stress::Both {
                runner.operator().spill_oldest().expect("spill succeeds");
            }
        }
    }

    fn owner(&mut self, split: SplitIndex) -> &mut Runner {
        let subtask = split.0 as usize % self.runners.len();
        &mut self.runners[subtask]
    }

    fn distribute(&mut self, input: usize, batch: &Batch) {
        let RowDistribution::ByKey(keys) = &self.check.distribution else {
            let split = batch.split.expect("rows distributed by split have one");
            self.live_splits.insert(split);
            return self.owner(split).apply(&Event::Rows(input, batch.clone()));
        };
        let columns: Vec<ArrayRef> =
            keys[input].iter().map(|column| batch.records.column(*column).clone()).collect();
        let mut hashes = Vec::new();
        hash_columns(&columns, &mut hashes).expect("the columns are keys");
        hashes.resize(batch.num_rows(), 0);
        let (parallelism, count) = (self.runners.len() as u32, self.check.context.key_group_count);
        for (subtask, runner) in self.runners.iter_mut().enumerate() {
            let is_own = |row: &u32| {
                KeyGroup::of(hashes[*row as usize], count).subtask(parallelism, count) == subtask as u32
            };
            let rows: Vec<u32> = (0..batch.num_rows() as u32).filter(is_own).collect();
            if !rows.is_empty() {
                let records =
                    take_record_batch(&batch.records, &UInt32Array::from(rows)).expect("the rows are there");
                runner.apply(&Event::Rows(input, batch.with_records(records)));
            }
        }
    }

    /// Takes the output of all subtasks.
    fn collect(&mut self) -> Outcome {
        let (mut rows, mut order) = (Vec::new(), vec![Vec::new()]);
        let before = self.watermark;
        for (runner, channel) in self.runners.iter_mut().zip(&mut self.channels) {
            for element in runner.recorder.take() {
                match element {
                    Recorded::Batch(tag, batch) => lines(tag, &batch.records, &mut rows, &mut order),
                    Recorded::Bad(bad) => rows.extend(bad.iter().map(|bad| format!("{bad:?}"))),
                    Recorded::Watermark(watermark) => {
                        channel.watermark = channel.watermark.max(watermark);
                        if watermark > before {
                            order.push(vec![format!("wm {}", watermark.0)]);
                        }
                    }
                    Recorded::Idle(is_idle) => channel.is_idle = is_idle,
                    Recorded::Split(_) | Recorded::More => {}
                }
            }
        }
        let has_splits = |subtask: usize| {
            let parallelism = self.runners.len();
            self.live_splits.iter().any(|split| split.0 as usize % parallelism == subtask)
        };
        let counts = |(subtask, channel): &(usize, &SubtaskOutput)| {
            // A subtask without splits has ended. The last watermark counts even from idle subtasks.
            let has_ended =
                matches!(self.check.distribution, RowDistribution::BySplit) && !has_splits(*subtask);
            channel.watermark == EventTime::MAX || !(channel.is_idle || has_ended)
        };
        let least =
            self.channels.iter().enumerate().filter(counts).map(|(_, channel)| channel.watermark).min();
        self.watermark = self.watermark.max(least.unwrap_or(EventTime::MIN));
        rows.sort();
        order.iter_mut().for_each(|piece| piece.sort());
        Outcome { rows, watermark: self.watermark, order }
    }

    /// Takes a checkpoint and restores new subtasks from it.
    fn restore(mut self, parallelism: u32, input_watermark: EventTime, form: Form) -> Subtasks<'a> {
        let count = self.check.context.key_group_count;
        let old_parallelism = self.runners.len() as u32;
        let (mut stored, mut had_spilled) = (Vec::new(), false);
        let mut starts = vec![0];
        for (subtask, runner) in self.runners.iter_mut().enumerate() {
            let owned = KeyGroupRange::of_subtask(subtask as u32, old_parallelism, count);
            let frozen = runner.frozen();
            let names: BTreeSet<&str> = frozen.iter().map(|table| table.name.as_str()).collect();
            assert_eq!(names.len(), frozen.len(), "two tables have the same name");
            had_spilled |= frozen.iter().any(|table| table.generations().next().is_some());
            match form {
                Form::Native => stored.extend(self.writers[subtask].write(frozen)),
                _ => stored.extend(frozen.into_iter().map(|table| plain_rows(table, owned, form))),
            }
            starts.push(stored.len());
        }
        let flushed = self.collect();
        assert!(
            flushed.rows.iter().all(|row| row.starts_with("main") || row.starts_with("raw")),
            "a barrier may only emit buffered rows: {flushed:?}"
        );
        let mut new = Subtasks::new(self.check, parallelism, self.elapsed);
        new.had_spilled = had_spilled;
        for (subtask, runner) in new.runners.iter_mut().enumerate() {
            let owned = KeyGroupRange::of_subtask(subtask as u32, parallelism, count);
            let mut read = Incoming::new(&stored, owned, &self.check.context.stores);
            if parallelism == old_parallelism {
                read.offer_layers(&stored[starts[subtask]..starts[subtask + 1]]);
            }
            for part in read.offer(runner, input_watermark) {
                runner.restore(part, input_watermark).expect("restore succeeds");
                if self.stress == Stress::Spilling {
                    runner.operator().spill().expect("spill succeeds");
                }
            }
            if parallelism == old_parallelism {
                new.writers[subtask] = self.writers[subtask].after(&read);
            }
        }
        new.go_on(&Progress::of(&self), flushed.watermark);
        new
    }

    /// Tells restored subtasks what the engine knows besides their state.
    fn go_on(&mut self, progress: &Progress, watermark: EventTime) {
        self.channels.iter_mut().for_each(|channel| channel.watermark = progress.floor);
        (self.live_splits, self.watermark) = (progress.live_splits.clone(), watermark);
        for split in self.live_splits.clone() {
            self.owner(split).split(SplitEvent::Added(split));
        }
        if let RowDistribution::BySplit = self.check.distribution {
            self.runners.iter_mut().for_each(|runner| runner.split(SplitEvent::Waited { waited_us: 0 }));
        }
        let restored = self.collect();
        assert!(restored.rows.is_empty(), "a restore may only emit watermarks: {restored:?}");
        assert_eq!(restored.watermark, watermark, "a restore must not change the watermark");
    }
}

/// How far subtasks were at a barrier.
struct Progress {
    /// The least of their watermarks.
    floor: EventTime,
    live_splits: BTreeSet<SplitIndex>,
}

impl Progress {
    fn of(subtasks: &Subtasks<'_>) -> Self {
        let floor = subtasks.channels.iter().map(|channel| channel.watermark).min().unwrap_or(EventTime::MIN);
        Progress { floor, live_splits: subtasks.live_splits.clone() }
    }
}

/// A table of the subtask with these key groups, in one of the plain forms.
fn plain_rows(table: FrozenTable, owned: KeyGroupRange, form: Form) -> StateTable {
    let has_spilled = table.generations().next().is_some();
    let mut table = table.resolve().expect("it can be read");
    check_table(&table, owned);
    if form == Form::Shuffled {
        table.batches.iter_mut().for_each(|rows| _ = rows.schema_metadata_mut().remove("origin"));
    }
    if form == Form::Shuffled && has_spilled {
        let mut places = (table.num_rows() as u64..).map(mix);
        table.batches.sort_by_cached_key(|_| places.next());
    }
    table
}

impl SlowCheckpoint {
    fn new(tables: Vec<FrozenTable>, expected: Vec<Vec<String>>) -> Self {
        let slow = |(table, expected): (FrozenTable, Vec<String>)| {
            let batches = Box::new(table.pieces.into_iter().flat_map(|piece| piece.rows()));
            SlowTable { batches, rows: Vec::new(), expected }
        };
        SlowCheckpoint { tables: tables.into_iter().zip(expected).map(slow).collect(), left: SLOW_EVENTS }
    }

    /// Reads one batch of each table, and at the end all others.
    fn write_some(&mut self) {
        self.left -= 1;
        for table in &mut self.tables {
            let count = if self.left == 0 { usize::MAX } else { 1 };
            for batch in table.batches.by_ref().take(count) {
                table.rows.extend(print_rows(&batch.expect("frozen state can be read")));
            }
        }
    }

    fn check(&mut self) {
        for table in &mut self.tables {
            table.rows.sort_unstable();
            assert_eq!(table.rows, table.expected, "a checkpoint changed while it was written");
        }
    }
}

/// Checks that pieces of state with the same number have the same rows.
fn check_numbers(
    known: &mut BTreeMap<(usize, String, u64), Vec<String>>,
    subtask: usize,
    tables: &mut [FrozenTable],
) {
    for table in tables {
        for (number, piece) in table.pieces.iter_mut().filter_map(|piece| Some((piece.number()?, piece))) {
            let batches = piece.batches().expect("frozen state can be read");
            let rows: Vec<String> = batches.iter().flat_map(print_rows).collect();
            let before = known.entry((subtask, table.name.clone(), number)).or_insert_with(|| rows.clone());
            assert_eq!(*before, rows, "piece {number} of table '{}' has other rows now", table.name);
            // Some pieces give their rows only once.
            *piece = FrozenPiece::Numbered(number, Arc::new(move || Ok(batches.clone())));
        }
    }
}

/// The rows of a frozen table, sorted.
fn print_table(table: FrozenTable) -> Vec<String> {
    print_sorted(table.resolve().expect("frozen state can be read").batches.iter())
}

fn print_sorted<'b>(batches: impl Iterator<Item = &'b RecordBatch>) -> Vec<String> {
    let mut rows: Vec<String> = batches.flat_map(print_rows).collect();
    rows.sort_unstable();
    rows
}

/// An event as short text.
fn name(event: &Event) -> String {
    match event {
        Event::Rows(input, batch) => {
            format!("rows of input {input}: {}", print_rows(&batch.records).join(" | "))
        }
        other => format!("{other:?}"),
    }
}

/// Adds rows as text, for comparing them as a set and in order.
fn lines(tag: OutputTag, records: &RecordBatch, rows: &mut Vec<String>, order: &mut [Vec<String>]) {
    let printed = print_rows(records).into_iter().map(|row| format!("{} {row}", tag_name(tag)));
    let printed: Vec<String> = printed.collect();
    if let Some(last) = order.last_mut() {
        last.extend_from_slice(&printed);
    }
    rows.extend(printed);
}

/// Checks the contract of state tables. Covers c4: the key groups of rows belong to the subtask that stored
/// them.
fn check_table(table: &StateTable, owned: KeyGroupRange) {
    let name = &table.name;
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    assert!(
        name.chars().all(is_allowed),
        "table '{name}' has characters in its name that a path must not have"
    );
    for batch in &table.batches {
        let (fields, first) = (batch.schema_ref().fields(), table.batches[0].schema_ref().fields());
        assert_eq!(fields, first, "the batches of table '{name}' have the same columns");
        if table.scope == StateScope::Keyed {
            assert_eq!(batch.schema_ref().field(0).name(), KEY_GROUP_COLUMN, "table '{name}'");
            let groups = batch.column(0).as_primitive::<UInt32Type>();
            let is_owned = |group: &u32| (owned.start..owned.end).contains(group);
            assert!(
                groups.values().iter().all(is_owned),
                "table '{name}' has key groups beyond {owned:?}: {groups:?}"
            );
        }
    }
}

/// The calls of `restore` for a subtask with these key groups, from the tables that all subtasks have stored:
/// first all shared tables and the first batch of keyed ones, then the other batches.
pub fn restore_calls(stored: &[StateTable], owned: KeyGroupRange) -> Vec<Vec<StateTable>> {
    let mut by_name: BTreeMap<&str, Vec<StateTable>> = BTreeMap::new();
    stored.iter().for_each(|table| by_name.entry(&table.name).or_default().push(table.clone()));
    let tables: Vec<StateTable> = by_name.values().map(|pieces| own_rows(pieces, owned)).collect();
    let calls =
        tables.iter().filter(|table| table.scope == StateScope::Keyed).map(|table| table.batches.len());
    let part = |call: usize| {
        let piece = |table: &StateTable| match table.scope {
            StateScope::Shared => (call == 0).then(|| table.clone()),
            StateScope::Keyed if call == 0 || call < table.batches.len() => {
                let batches = table.batches.iter().skip(call).take(1).cloned().collect();
                Some(StateTable { batches, ..table.clone() })
            }
            StateScope::Keyed => None,
        };
        tables.iter().filter_map(piece).collect()
    };
    (0..calls.max().unwrap_or(0).max(1)).map(part).collect()
}

/// The rows that a new subtask gets of one table. As in sections, rows keep the metadata of their batch.
fn own_rows(pieces: &[StateTable], owned: KeyGroupRange) -> StateTable {
    let batches: Vec<&RecordBatch> = pieces.iter().flat_map(|piece| &piece.batches).collect();
    let alike = batches.chunk_by(|a, b| a.schema_ref().metadata() == b.schema_ref().metadata());
    let batches = alike.flat_map(|batches| own_batches(batches, pieces[0].scope, owned)).collect();
    StateTable { batches, ..pieces[0].clone() }
}

fn own_batches(batches: &[&RecordBatch], scope: StateScope, owned: KeyGroupRange) -> Vec<RecordBatch> {
    let mut all =
        concat_batches(batches[0].schema_ref(), batches.iter().copied()).expect("the schemas are the same");
    if scope == StateScope::Keyed {
        let groups = all.column(0).as_primitive::<UInt32Type>().values();
        let mut rows: Vec<u32> = (0..all.num_rows() as u32).collect();
        rows.retain(|row| (owned.start..owned.end).contains(&groups[*row as usize]));
        rows.sort_by_key(|row| groups[*row as usize]);
        all = take_record_batch(&all, &UInt32Array::from(rows)).expect("the rows are there");
    }
    let starts = (0..all.num_rows()).step_by(BATCH_ROWS);
    starts.map(|start| all.slice(start, BATCH_ROWS.min(all.num_rows() - start))).collect()
}
