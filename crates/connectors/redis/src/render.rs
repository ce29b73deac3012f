//! Turns rows into operations of the script `write.lua`, whose head explains them. `writer` sends them.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::Range;

use arrow_array::{Array, RecordBatch};
use arrow_schema::{Schema, SchemaRef};
use weir_connector_api::{BadRecord, JsonRows, Result};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, ChangeKind, Changes};

use crate::command::{Action, Command};
use crate::composite::{COLLISION, CompositePlace};
use crate::operations::{Items, Kind, Operation, Operations};
use crate::removals::Removals;
use crate::sink_settings::SinkSettings;
use crate::template::{Part, RowTexts, Word};

/// Code of rows that cannot be written.
pub const BAD_ROW: &str = "bad-record-redis";
/// The reason that the script gives when a place has another owner.
pub const TAKEN: &str = "taken";
/// How long Redis remembers the time of an entry that was removed. Older rows come back only when a job reads
/// them again after an outage, and then their removal comes again too. **Units**: milliseconds.
const GONE_MS: u64 = 3_600_000;

/// How long an entry is there, at first, that is written again although its time is over: others of its key
/// may still come, and the key then lives as long as the youngest. **Units**: milliseconds.
const OTHERS_MS: u64 = 3_600_000;

/// A call of the script, and the rows of its operations.
#[derive(Clone, Debug)]
pub struct Call {
    /// What it does.
    pub operations: Operations,
    /// The row of each operation.
    pub rows: Vec<u32>,
    /// How many removals of the subtask are done with this call.
    pub removed_count: u64,
    /// The operations that write a row whose old entry, in another place, is removed before.
    pub moves: Vec<usize>,
    /// Whether it removes the old entry of a row whose new place is null.
    pub has_move_to_null: bool,
}

impl Call {
    fn new() -> Call {
        Call {
            operations: Operations::new(),
            rows: Vec::new(),
            removed_count: 0,
            moves: Vec::new(),
            has_move_to_null: false,
        }
    }
}

/// Fills templates in.
pub struct Renderer {
    commands: Vec<Command>,
    /// Of each command, whether no two rows that are valid at one time write to the same place.
    is_own: Vec<bool>,
    /// Of each command, what different rows may fill in alike.
    places: Vec<CompositePlace>,
    /// Of each command, whether it leaves out an update that changes nothing.
    skips_unchanged: Vec<bool>,
    /// The columns that templates name.
    used: Vec<usize>,
    json: RowJson,
    /// Whether a template has the whole row.
    needs_json: bool,
    rows_per_call: usize,
}

impl Renderer {
    /// For rows of `input`.
    pub fn new(settings: &SinkSettings, input: &Schema) -> Renderer {
        let commands = settings.commands.clone();
        let words = || commands.iter().flat_map(Command::words);
        let mut used: Vec<usize> = words().flat_map(Word::columns).collect();
        used.sort_unstable();
        used.dedup();
        let needs_json = words().any(|word| word.0.contains(&Part::Row));
        let changes = Changes::of(input);
        let is_own = |command: &Command| {
            let columns = command.place().into_iter().flat_map(Word::columns);
            let columns: Vec<String> = columns.map(|index| input.field(index).name().clone()).collect();
            changes.keys().is_none_or(|keys| keys.first().is_none() || keys.is_unique_by(&columns))
        };
        let is_own = commands.iter().map(is_own).collect();
        let place = |command| match settings.is_by_arrival {
            true => CompositePlace::default(),
            false => CompositePlace::of(command, input),
        };
        let places = commands.iter().map(place).collect();
        // The operator before a sink that keeps rows repeats them for entries that may be gone: those that
        // expire, and those that another sink removes without leaving a time. A repetition is no message.
        let keeps_rows = commands.iter().any(Command::is_kept);
        let expires = |key: &Word| commands.iter().any(|other| other.key == *key && other.ttl_ms > 0);
        let may_be_gone =
            |command: &Command| command.is_kept() && (settings.is_by_arrival || expires(&command.key));
        let skips_unchanged = commands.iter().map(|command| keeps_rows && !may_be_gone(command)).collect();
        let json = RowJson::new(input);
        let rows_per_call = settings.pipeline;
        Renderer { used, needs_json, json, is_own, places, skips_unchanged, commands, rows_per_call }
    }

    /// The calls that make removals again.
    pub fn remove_again(&self, removed: &Removals) -> Vec<Call> {
        let mut calls: Vec<Call> = Vec::new();
        for (index, (number, operation)) in removed.kept().enumerate() {
            if index % self.rows_per_call == 0 {
                calls.push(Call::new());
            }
            if let Some(call) = calls.last_mut() {
                call.operations.add(operation);
                call.removed_count = number;
            }
        }
        calls
    }

    /// The calls for a batch. `newest` is the latest event time there was.
    ///
    /// Rows with a null where something must be are returned as well.
    ///
    /// **Errors**: internal; types were checked when the job was submitted.
    pub fn calls(
        &self,
        batch: &Batch,
        (newest, removed): (i64, &mut Removals),
    ) -> Result<(Vec<Call>, Vec<BadRecord>)> {
        let json = if self.needs_json { self.json.lines(&batch.records)? } else { Vec::new() };
        let texts = RowTexts::new(&batch.records, &self.used, json)?;
        let has_nulls = |index: &usize| batch.records.column(*index).logical_null_count() > 0;
        let is_plain = !self.used.iter().any(has_nulls)
            && batch.event_times().is_none_or(|times| times.values().iter().all(|time| *time >= 0));
        let rows = Rows { batch, texts: &texts, newest, is_again: batch.is_again(), is_plain };
        let (mut calls, mut missing) = (Vec::new(), BTreeSet::new());
        let mut start = 0;
        while start < batch.num_rows() {
            let mut end = batch.num_rows().min(start + self.rows_per_call);
            // What a row replaces or takes back stays with it.
            end += usize::from(rows.is_pair(end - 1) || rows.has_cause(end - 1));
            let mut call = Call::new();
            let changed = OnceCell::<Vec<_>>::new();
            let all = start..end;
            for (at, command) in self.commands.iter().enumerate() {
                let command = (command, self.is_own[at], &self.places[at]);
                let ranges: &[Range<usize>] = match self.skips_unchanged[at] {
                    true => changed.get_or_init(|| rows.without_unchanged(start..end, &self.json.visible)),
                    false => std::slice::from_ref(&all),
                };
                for range in ranges {
                    rows.add(command, range.clone(), (&mut call, &mut *removed), &mut missing);
                }
            }
            if !call.operations.is_empty() {
                calls.push(Call { removed_count: removed.count(), ..call });
            }
            start = end;
        }
        let bad = missing.into_iter().map(|row| {
            let message = "a column that says where or what to write is null".to_owned();
            self.json.bad(batch, row, message)
        });
        Ok((calls, bad.collect::<Result<_>>()?))
    }

    /// The bad record of a row that Redis has refused.
    ///
    /// **Errors**: internal.
    pub fn refused(&self, batch: &Batch, row: u32, reason: &str) -> Result<BadRecord> {
        let message =
            if reason == TAKEN { COLLISION.to_owned() } else { format!("Redis refuses it: {reason}") };
        self.json.bad(batch, row as usize, message)
    }
}

/// Rows of a batch as JSON.
pub struct RowJson {
    schema: SchemaRef,
    visible: Vec<usize>,
    rows: JsonRows,
}

impl RowJson {
    /// For rows of `input`, without its column of changes.
    pub fn new(input: &Schema) -> RowJson {
        let visible: Vec<usize> =
            (0..input.fields().len()).filter(|index| input.field(*index).name() != CHANGE_COLUMN).collect();
        let fields: Vec<_> = visible.iter().map(|index| input.field(*index).clone()).collect();
        let schema = SchemaRef::new(Schema::new(fields));
        RowJson { rows: JsonRows::new(&schema), schema, visible }
    }

    fn lines(&self, records: &RecordBatch) -> Result<Vec<u8>> {
        let columns = self.visible.iter().map(|index| records.column(*index).clone()).collect();
        let mut lines = Vec::new();
        self.rows.write(&RecordBatch::try_new(self.schema.clone(), columns)?, &mut lines)?;
        Ok(lines)
    }

    /// A row that goes to the dead letters.
    ///
    /// **Errors**: internal.
    pub fn bad(&self, batch: &Batch, row: usize, message: String) -> Result<BadRecord> {
        let line = self.lines(&batch.records.slice(row, 1))?;
        Ok(BadRecord::of_row((BAD_ROW, message), Some(line.trim_ascii_end()), batch.source_record(row)))
    }
}

struct Rows<'b> {
    batch: &'b Batch,
    texts: &'b RowTexts,
    newest: i64,
    is_again: bool,
    /// No template meets a null, and no row is from before 1970. Redis writes such hashes faster.
    is_plain: bool,
}

impl Rows<'_> {
    fn change(&self, row: usize) -> ChangeKind {
        let change = self.batch.changes().and_then(|changes| ChangeKind::from_i8(changes.value(row)));
        change.unwrap_or(ChangeKind::Insert)
    }

    /// Whether the next row replaces this one.
    fn is_pair(&self, row: usize) -> bool {
        self.change(row) == ChangeKind::UpdateBefore
            && row + 1 < self.batch.num_rows()
            && self.change(row + 1) == ChangeKind::UpdateAfter
    }

    /// The parts of these rows that lie between the updates which change none of these columns.
    fn without_unchanged(&self, rows: Range<usize>, columns: &[usize]) -> Vec<Range<usize>> {
        let is_unchanged = |row: &usize| {
            let is_equal = |index: &usize| {
                let column = self.batch.records.column(*index);
                *column.slice(*row, 1) == *column.slice(row + 1, 1)
            };
            // Keys usually come first, and are equal.
            self.is_pair(*row) && self.time(*row) == self.time(row + 1) && columns.iter().rev().all(is_equal)
        };
        let mut parts = Vec::new();
        let mut start = rows.start;
        for row in rows.clone().filter(is_unchanged) {
            parts.push(start..row);
            start = row + 2;
        }
        parts.push(start..rows.end);
        parts
    }

    /// Whether the next row says that this one is gone.
    fn has_cause(&self, row: usize) -> bool {
        self.change(row) == ChangeKind::Delete
            && row + 1 < self.batch.num_rows()
            && self.change(row + 1) == ChangeKind::UpdateBefore
            && !self.is_pair(row + 1)
    }

    /// The event time; 0 for all rows of a stream without one, whose order then decides.
    fn time(&self, row: usize) -> i64 {
        self.batch.event_times().map_or(0, |times| times.value(row))
    }

    /// Adds what a command does for some rows. `missing` gets those with a null where something must be.
    ///
    /// A removal has the event time of the row that causes it: Redis may have a later one than that which is
    /// taken back, from before a restart. Only where rows share a place it has its own, because the later one
    /// may be that of another row.
    fn add(
        &self,
        (command, is_own, place): (&Command, bool, &CompositePlace),
        rows: Range<usize>,
        (call, removed): (&mut Call, &mut Removals),
        missing: &mut BTreeSet<usize>,
    ) {
        let (mut written, mut removal) = (Operation::default(), Operation::default());
        // Without `gone_ms`, there may never have been anything.
        let mut remove = |(row, time): (usize, i64), gone_ms: Option<u64>, call: &mut Call| {
            // A row with a null was refused when it came: there is nothing to remove.
            if self.remove(command, (row, time), gone_ms.unwrap_or(0), &mut removal) {
                self.guard((command, place), row, Some(gone_ms.unwrap_or(0)), &mut removal);
                call.operations.add(&removal);
                call.rows.push(row as u32);
                if gone_ms.is_some() {
                    let kept = removal.clone();
                    self.remove(command, (row, 0), gone_ms.unwrap_or(0), &mut removal);
                    self.guard((command, place), row, gone_ms, &mut removal);
                    removed.push(kept, time, &removal);
                }
            }
        };
        let later = |row: usize| if is_own { self.time(row).max(self.time(row + 1)) } else { self.time(row) };
        let mut row = rows.start;
        while row < rows.end {
            let change = self.change(row);
            let (mut replaced, operation_count) = (None, call.rows.len());
            if self.is_pair(row) {
                match self.is_same_place((command, place), row, row + 1) {
                    true => replaced = Some(self.time(row)),
                    false => remove((row, later(row)), Some(0), call),
                }
                row += 1;
            } else if self.has_cause(row) && self.is_same_place((command, place), row, row + 1) {
                remove((row, later(row)), Some(GONE_MS), call);
                row += 2;
                continue;
            } else if !change.is_addition() {
                match change {
                    ChangeKind::Delete => remove((row, self.time(row)), Some(GONE_MS), call),
                    _ if is_own => remove((row, self.time(row)), None, call),
                    _ => {}
                }
                row += 1;
                continue;
            }
            if command.is_removal() {
                let gone_ms = if command.ttl_ms > 0 { command.ttl_ms } else { GONE_MS };
                if command.place().iter().any(|word| word.is_null(self.texts, row)) {
                    missing.insert(row);
                } else {
                    remove((row, self.time(row)), Some(gone_ms), call);
                }
            } else if let Some(life) = self.life(command, row) {
                if self.is_emptied(command, row) {
                    let time = replaced.map_or(self.time(row), |replaced| replaced.max(self.time(row)));
                    remove((row, time), Some(GONE_MS), call);
                } else if self.write(command, row, (life, replaced), &mut written) {
                    self.guard((command, place), row, None, &mut written);
                    call.moves.extend(Some(call.rows.len()).filter(|count| *count > operation_count));
                    call.operations.add(&written);
                    call.rows.push(row as u32);
                } else {
                    call.has_move_to_null |= call.rows.len() > operation_count;
                    missing.insert(row);
                }
            }
            row += 1;
        }
    }

    /// Whether a row has a null as value: its entry goes, as a field does.
    fn is_emptied(&self, command: &Command, row: usize) -> bool {
        let is_null = |word: &Word| word.is_null(self.texts, row);
        let has_no_value = match &command.action {
            Action::Member { score, .. } => is_null(score),
            Action::Place { lon, lat, .. } => is_null(lon) || is_null(lat),
            Action::Value(value) => is_null(value),
            _ => false,
        };
        has_no_value && !command.place().into_iter().any(is_null)
    }

    fn is_same_place(
        &self,
        (command, composite): (&Command, &CompositePlace),
        one: usize,
        other: usize,
    ) -> bool {
        let place = |row| {
            let mut place = Items::default();
            command.place().into_iter().for_each(|word| place.text(|out| word.write(self.texts, row, out)));
            (place, composite.owner(self.texts, row))
        };
        let is_known = |row| command.place().iter().all(|word| !word.is_null(self.texts, row));
        is_known(one) && is_known(other) && place(one) == place(other)
    }

    /// Puts an operation into one that asks for the owner first, if other values can make its place too.
    /// `gone_ms` is how long a removal is remembered, and `None` for a write.
    #[inline]
    fn guard(
        &self,
        (command, place): (&Command, &CompositePlace),
        row: usize,
        gone_ms: Option<u64>,
        operation: &mut Operation,
    ) {
        let Some(owner) = place.owner(self.texts, row) else { return };
        let mut guarded = Operations::new();
        guarded.add(operation);
        let kind = Kind { what: "O", ttl_ms: gone_ms.unwrap_or(0), replaces: false, is_again: false };
        operation.begin(kind, true, |_| {});
        let own = &mut operation.own;
        own.text(|out| out.extend_from_slice(owner.split.as_bytes()));
        own.text(|out| out.extend_from_slice(guarded.bytes()));
        own.text(|out| command.key.write(self.texts, row, out));
        match command.entry().filter(|_| owner.is_of_entry) {
            Some(entry) => own.text(|out| entry.write(self.texts, row, out)),
            None => own.flag(false),
        }
        own.flag(matches!(command.action, Action::Fields(_) | Action::RemoveFields(_)));
        own.flag(gone_ms.is_some());
    }

    /// Writes a row. `replaced` is the event time of the row that it replaces at the same place. `false` for
    /// a null where something must be.
    fn write(
        &self,
        command: &Command,
        row: usize,
        (ttl_ms, replaced): (u64, Option<i64>),
        operation: &mut Operation,
    ) -> bool {
        let is_null = |word: &Word| !self.is_plain && word.is_null(self.texts, row);
        let text = |items: &mut Items, word: &Word| items.text(|out| word.write(self.texts, row, out));
        let is_again = self.is_again && ttl_ms > 0;
        let kind = |what| {
            let ttl_ms = if is_again { 0 } else { ttl_ms };
            Kind { what, ttl_ms, replaces: replaced.is_some(), is_again }
        };
        let (what, own, values): (_, _, &[&Word]) = match &command.action {
            Action::Fields(fields) => {
                if is_null(&command.key) || fields.iter().any(|(name, _)| is_null(name)) {
                    return false;
                }
                let is_fixed = fields.iter().all(|(name, _)| name.text().is_some());
                let what = if self.is_plain && replaced.is_none() && !is_again { "F" } else { "H" };
                operation.begin(kind(what), is_fixed, |shared| {
                    shared.number(fields.len() as u64);
                    fields.iter().for_each(|(name, _)| text(shared, name));
                });
                text(&mut operation.own, &command.key);
                self.times(row, replaced, is_again.then_some(ttl_ms), operation);
                for (_, value) in fields {
                    match is_null(value) {
                        true => operation.own.null(),
                        false => text(&mut operation.own, value),
                    }
                }
                return true;
            }
            Action::Member { score, member } => ("Z", member, &[score]),
            Action::Place { lon, lat, member } => ("G", member, &[lon, lat]),
            Action::Value(value) => ("S", &command.key, &[value]),
            Action::Publish(message) => ("P", &command.key, &[message]),
            // Removals are no writes, and counters have a sink of their own.
            _ => return true,
        };
        if is_null(&command.key) || is_null(own) || values.iter().any(|value| is_null(value)) {
            return false;
        }
        let shares_key = matches!(what, "Z" | "G");
        operation.begin(kind(what), !shares_key || command.key.text().is_some(), |shared| {
            if shares_key {
                text(shared, &command.key);
            }
        });
        text(&mut operation.own, own);
        self.times(row, replaced, is_again.then_some(ttl_ms), operation);
        values.iter().for_each(|value| text(&mut operation.own, value));
        true
    }

    fn times(&self, row: usize, replaced: Option<i64>, life: Option<u64>, operation: &mut Operation) {
        let time = self.time(row);
        operation.own.decimal(time);
        replaced.into_iter().for_each(|replaced| operation.own.decimal(time.max(replaced)));
        life.into_iter().for_each(|life| operation.own.number(life));
    }

    /// Removes what a row has written, unless something later is there. `false` when there is nothing to
    /// remove.
    fn remove(
        &self,
        command: &Command,
        (row, time): (usize, i64),
        ttl_ms: u64,
        operation: &mut Operation,
    ) -> bool {
        if command.place().iter().any(|word| word.is_null(self.texts, row)) {
            return false;
        }
        let text = |items: &mut Items, word: &Word| items.text(|out| word.write(self.texts, row, out));
        let kind = |what| Kind { what, ttl_ms, replaces: false, is_again: false };
        let own = match (&command.action, command.entry()) {
            (Action::Fields(_) | Action::RemoveFields(_), _) => {
                let names = &command.place()[1..];
                operation.begin(kind("h"), names.iter().all(|name| name.text().is_some()), |shared| {
                    shared.number(names.len() as u64);
                    names.iter().for_each(|name| text(shared, name));
                });
                &command.key
            }
            (Action::Value(_) | Action::RemoveValue, _) => {
                operation.begin(kind("s"), true, |_| {});
                &command.key
            }
            (Action::Member { .. } | Action::Place { .. } | Action::RemoveMember(_), Some(member)) => {
                operation.begin(kind("z"), command.key.text().is_some(), |shared| text(shared, &command.key));
                member
            }
            _ => return false,
        };
        text(&mut operation.own, own);
        operation.own.decimal(time);
        true
    }

    /// How long the entry of a row lives, 0 for ever; `None` if there is nothing to write. Of rows that are
    /// written again, the time since then has passed, measured in event time: an outage ends no life.
    fn life(&self, command: &Command, row: usize) -> Option<u64> {
        if !self.is_again || !command.is_kept() {
            return (!self.is_again).then_some(command.ttl_ms);
        }
        if command.ttl_ms == 0 {
            return Some(0);
        }
        let age_ms = u64::try_from(self.newest.saturating_sub(self.time(row)) / 1000).unwrap_or(0);
        let left = command.ttl_ms.checked_sub(age_ms).filter(|left| *left > 0);
        left.or_else(|| command.shares_key().then_some(OTHERS_MS.min(command.ttl_ms)))
    }
}
