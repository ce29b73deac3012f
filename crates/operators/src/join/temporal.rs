//! `temporal_join`: a left row meets the version of its key that was valid at its time.
//!
//! Left rows and versions are kept by key, in the order of their times. When the watermark reaches a row, no
//! earlier version can come: the timer of its key walks along both lists, emits the row, and drops the
//! versions before the one that is valid now.
//!
//! A row behind the watermark is joined at once if the version that is valid now was valid at its time too,
//! unless an operator downstream would find the result late.
//!
//! With a `history`, replaced versions stay for so long, and a row that is no further behind the watermark
//! is joined at once.
//!
//! With `max_wait`, a right watermark that stands still for so long no longer holds the rows up. With
//! `emit: on_arrival` no row waits at all: [`on_arrival`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_schema::Schema;
use weir_core::{Batch, ChangeKind, Clock, EventTime};
use weir_graph::join::{Join, LEFT, RIGHT, WHOLE_HISTORY};
use weir_operator_api::capability::{InputWatermarks, Request};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::{FrozenTable, StateTable};

use super::input::{Input, known_times, times_of};
use super::late::LateOutput;
use super::pairs::{NO_ROW, Pairing, Pairs, Source};
use super::rows::{Due, Entry, JoinRows, NEVER, Order, Side, end_in_history};
use super::store::JoinStore;
use crate::long_rows::BATCH_BYTES;

mod on_arrival;

/// The count of a version that says that its key has no row from its time on.
const DELETION: u32 = 1;
/// A deletion stays so long, or a late version from before it would bring its key back. It does not stay for
/// ever, since keys may come and go. **Source**: Kafka's default of `delete.retention.ms`.
const DELETION_KEPT_US: i64 = 86_400_000_000;

pub(super) struct TemporalJoin {
    inputs: [Input; 2],
    store: JoinStore,
    pairing: Pairing,
    late: LateOutput,
    has_flag: bool,
    is_on_arrival: bool,
    history_us: i64,
    /// Whether a row behind the watermark meets the current version, if that is the one of its time.
    joins_late_rows: bool,
    /// Rows up to this time are joined: the watermark of both inputs, or of the left after `max_wait`.
    reached: EventTime,
    /// How far the fastest subtask had come before a restore, if it did not wait for the watermark.
    reached_before: EventTime,
    is_watermark_sent: bool,
    input_watermarks: [EventTime; 2],
    max_wait: Option<Duration>,
    /// Since when the right watermark has stood behind the left one, by the monotonic clock.
    waiting_since: Option<Duration>,
    clock: Arc<dyn Clock>,
}

/// Left rows whose time has come, with their versions.
#[derive(Default)]
struct ReadyRows {
    /// Those that have a version.
    candidates: Pairs,
    /// All of them: key, entry, and whether it is among the candidates.
    rows: Vec<(u32, u32, bool)>,
    bytes: usize,
    /// Whether rows may be many versions apart.
    has_history: bool,
}

impl ReadyRows {
    /// Adds the rows of a key up to `now`, while there are fewer than `limit`.
    fn add(&mut self, stored: &JoinRows, key: u32, now: i64, limit: usize) {
        let [lefts, versions] = &stored.sides;
        // A row waits until the rows and versions before it have come back from their shelves.
        let listed = versions.shelf(key).map_or(NEVER, |shelf| shelf.earliest.saturating_sub(1));
        let now = now.min(listed).min(lefts.earliest_shelved(key));
        let (mut valid, mut later) = (None, versions.entries.from(versions.entries.first(key)).peekable());
        for (id, row) in lefts.entries.of(key).take_while(|(_, row)| row.time <= now) {
            if self.rows.len() >= limit || self.bytes >= BATCH_BYTES {
                return;
            }
            if self.has_history {
                let entries = &versions.entries;
                let is_replaced =
                    |id, _: &Entry| entries.next(id).is_some_and(|next| entries.get(next).time <= row.time);
                later = entries.from(entries.seek(key, is_replaced)).peekable();
            }
            while let Some((version, entry)) = later.next_if(|(_, version)| version.time <= row.time) {
                valid = (entry.count != DELETION).then_some(version);
            }
            self.rows.push((key, id, valid.is_some()));
            self.bytes += lefts.row(id).len();
            if let Some(version) = valid {
                self.candidates.push(LEFT, id, version, ChangeKind::Insert);
                self.bytes += versions.row(version).len();
            }
        }
    }
}

/// Whether the version of a time may have been dropped by a subtask that had come to `reached`.
fn may_be_dropped(versions: &Side, key: u32, time: i64, reached: EventTime) -> bool {
    let first = || versions.time_at(key, 0).unwrap_or(NEVER).min(versions.earliest_shelved(key));
    time < reached.0 && (time + 1..=reached.0.min(NEVER - 1)).contains(&first())
}

/// The latest time of a row for which a subtask that has come to `reached` may have no version left.
fn horizon(reached: EventTime, history_us: i64) -> EventTime {
    if history_us == WHOLE_HISTORY { EventTime::MIN } else { EventTime(reached.0.saturating_sub(history_us)) }
}

/// Drops the versions of a key that no row can need, and sets its timer.
fn tidy(stored: &mut JoinRows, key: u32, reached: EventTime, history_us: i64) {
    // The end of the input is no time: a job that goes on still needs its history.
    let history_us =
        if history_us > 0 && reached >= EventTime::SANE_MAX { WHOLE_HISTORY } else { history_us };
    let [lefts, versions] = &stored.sides;
    let next_row = lefts.time_at(key, 0).unwrap_or(NEVER).min(lefts.earliest_shelved(key));
    let now = horizon(reached, history_us).0.min(versions.earliest_shelved(key));
    loop {
        let mut versions = stored.sides[RIGHT].entries.of(key).map(|(_, version)| *version);
        // When the first version stops being of use. Before the first there is no row, as after a deletion.
        let deletion = versions.next().filter(|first| first.count == DELETION);
        let forgotten = deletion.map_or(NEVER, |first| first.time.saturating_add(DELETION_KEPT_US));
        let end = versions.next().map_or(NEVER, |second| second.time).min(forgotten);
        drop(versions);
        if end == NEVER || end > now.min(next_row) {
            return stored.set_timer(key, end_in_history(end, history_us).min(next_row));
        }
        stored.remove_first(RIGHT, key);
    }
}

impl TemporalJoin {
    pub(super) fn new(
        join: &Join,
        max_wait_us: Option<i64>,
        history_us: i64,
        flag_column: Option<&str>,
        context: &OperatorContext,
    ) -> Result<Self> {
        let inputs = Input::both(join, context)?;
        let of_versions =
            if history_us > 0 { Due::AsHistory(history_us) } else { Due::AsVersion(DELETION_KEPT_US) };
        let sides = [Due::After(0), of_versions].map(|due| Side::new(Order::Time, due));
        Ok(TemporalJoin {
            store: JoinStore::new(join, &inputs, sides, context)?,
            pairing: Pairing::new(join, &inputs, context)?,
            inputs,
            late: LateOutput::new(context),
            has_flag: flag_column.is_some(),
            is_on_arrival: false,
            history_us,
            // A history is a declared limit, which a row and its retraction must both be judged by.
            joins_late_rows: context.may_emit_late && history_us == 0,
            reached: EventTime::MIN,
            reached_before: EventTime::MIN,
            is_watermark_sent: true,
            input_watermarks: [EventTime::MIN; 2],
            max_wait: max_wait_us.map(|micros| Duration::from_micros(micros as u64)),
            waiting_since: None,
            clock: Arc::clone(&context.clock),
        })
    }

    /// Which left rows cannot be joined. The versions that were replaced before the watermark are not asked,
    /// so the answer does not depend on when they are dropped.
    fn late_rows(&mut self, batch: &Batch) -> Result<Vec<bool>> {
        let times = times_of(batch)?;
        let latest_late = horizon(self.reached, self.history_us);
        let mut is_late = Vec::from_iter(times.iter().map(|time| *time <= latest_late.0));
        if !self.joins_late_rows || !is_late.contains(&true) {
            return Ok(is_late);
        }
        let now = self.reached.max(self.reached_before).0;
        let loaded = self.inputs[LEFT].load(&batch.records, &mut self.store)?;
        let state = self.store.open();
        let versions = &state.columns.sides[RIGHT];
        for (at, is_late) in is_late.iter_mut().enumerate().filter(|(_, is_late)| **is_late) {
            let Some(key) = loaded.key(at).filter(|key| versions.earliest_shelved(*key) > now) else {
                continue;
            };
            let current = versions.entries.of(key).take_while(|(_, version)| version.time <= now).last();
            *is_late = current.is_none_or(|(_, version)| version.time > times[at]);
        }
        drop(state);
        self.store.release(loaded.keys)?;
        Ok(is_late)
    }

    fn add_rows(&mut self, batch: &Batch, out: &mut dyn Output) -> Result<()> {
        if self.is_on_arrival {
            return self.join_on_arrival(batch, out);
        }
        let is_late = self.late_rows(batch)?;
        let batch = self.late.split(LEFT, batch, |row| is_late[row], out)?;
        let loaded = self.inputs[LEFT].load(&batch.records, &mut self.store)?;
        let (mut state, mut alone) = (self.store.open(), Pairs::default());
        for (at, time) in times_of(&batch)?.iter().enumerate() {
            let entry = Entry { time: *time, count: 0 };
            match loaded.key(at) {
                Some(key) => _ = state.columns.insert(LEFT, key, entry, loaded.packed.get(at)),
                None if self.pairing.join_type.keeps_unmatched(LEFT) => {
                    alone.push(LEFT, at as u32, NO_ROW, ChangeKind::Insert);
                }
                None => {}
            }
        }
        let flag = self.has_flag.then(|| Arc::new(BooleanArray::from(vec![false; alone.len()])) as ArrayRef);
        let sources = [Source::Batch(&loaded.records), Source::Stored(&state.columns.sides[RIGHT])];
        self.pairing.emit(alone, sources, flag, out)?;
        drop(state);
        self.store.release(loaded.keys)
    }

    /// A late version is reported, and counts all the same: without it, all later rows would get an old one.
    fn add_versions(&mut self, batch: &Batch, out: &mut dyn Output) -> Result<()> {
        let (kinds, time_of) = (batch.changes(), known_times(batch));
        let kind_of = |row: usize| kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(row)));
        // The row that an update replaces was valid until the time of the new one.
        let is_version = |row: usize| kind_of(row) != Some(ChangeKind::UpdateBefore);
        let is_late = |row: usize| is_version(row) && time_of(row).is_some_and(|time| time <= self.reached);
        self.late.split(RIGHT, batch, is_late, out)?;
        let loaded = self.inputs[RIGHT].load(&batch.records, &mut self.store)?;
        let mut state = self.store.open();
        for at in (0..batch.num_rows()).filter(|row| is_version(*row)) {
            let Some(key) = loaded.key(at) else { continue };
            // A deletion without a time follows all that has happened so far.
            let time = time_of(at).map(|time| time.0).unwrap_or_else(|| {
                let versions = &state.columns.sides[RIGHT];
                let listed = versions.entries.last(key).map(|last| versions.entries.get(last).time);
                let last = listed.max(versions.shelf(key).map(|shelf| shelf.latest));
                last.unwrap_or(i64::MIN).max(self.reached.0 + 1)
            });
            let (count, row) = match kind_of(at) {
                Some(ChangeKind::Delete) => (DELETION, &[][..]),
                _ => (0, loaded.packed.get(at)),
            };
            state.columns.insert(RIGHT, key, Entry { time, count }, row);
        }
        drop(state);
        self.store.release(loaded.keys)
    }

    /// Emits the rows of some keys whose time has come.
    fn join(&mut self, keys: &[u32], out: &mut dyn Output) -> Result<()> {
        let mut state = self.store.open();
        let stored = &mut state.columns;
        let mut ready = ReadyRows { has_history: self.history_us > 0, ..ReadyRows::default() };
        for key in keys.iter().filter(|_| ready.has_history) {
            // Looking for the end of a long list gives it the tree by which rows find their versions.
            let last = stored.sides[RIGHT].entries.last(*key);
            stored.sides[RIGHT].entries.seek_mut(*key, |id, _| Some(id) != last);
        }
        let dropped_until = horizon(self.reached_before, self.history_us);
        keys.iter().for_each(|key| ready.add(stored, *key, self.reached.0, self.pairing.batch_rows));
        let matches = self.pairing.matches(&ready.candidates, Source::stored(stored), out)?;
        let mut versions = ready.candidates.rows[RIGHT].iter().zip(&matches);
        let (mut results, mut missed) = (Pairs::default(), BTreeSet::new());
        for (key, row, has_version) in &ready.rows {
            let time = || stored.sides[LEFT].entries.get(*row).time;
            if !has_version && may_be_dropped(&stored.sides[RIGHT], *key, time(), dropped_until) {
                missed.insert(*row);
            }
            let version = if *has_version { versions.next().filter(|(_, is_match)| *is_match) } else { None };
            if version.is_some() || self.pairing.join_type.keeps_unmatched(LEFT) {
                results.push(LEFT, *row, version.map_or(NO_ROW, |(version, _)| *version), ChangeKind::Insert);
            }
        }
        let flag = self.has_flag.then(|| {
            let is_uncertain = |row: &u32| {
                stored.sides[LEFT].entries.get(*row).time > self.input_watermarks[RIGHT].0
                    || missed.contains(row)
            };
            Arc::new(BooleanArray::from(results.rows[LEFT].iter().map(is_uncertain).collect::<Vec<_>>()))
                as ArrayRef
        });
        self.pairing.emit(results, Source::stored(stored), flag, out)?;
        if !missed.is_empty() {
            let (codec, rows) =
                (&self.inputs[LEFT].codec, missed.iter().map(|row| stored.sides[LEFT].row(*row)));
            let schema = Arc::new(Schema::new(codec.fields().clone()));
            let rows = RecordBatch::try_new(schema, codec.columns(&Vec::from_iter(rows))?)?;
            self.late.emit(LEFT, &Batch::new(rows, self.pairing.origin_us), out)?;
        }
        ready.rows.iter().for_each(|(key, ..)| stored.remove_first(LEFT, *key));
        keys.iter().for_each(|key| tidy(stored, *key, self.reached, self.history_us));
        Ok(())
    }

    /// Fires some timers. After the last it passes the watermark on.
    fn fire(&mut self, out: &mut dyn Output) -> Result<Progress> {
        if let Some(keys) = self.store.due_keys(self.reached.0, self.pairing.batch_rows)? {
            self.join(&keys, out)?;
            self.store.release_due(keys)?;
            if self.store.is_due(self.reached.0) {
                return Ok(Progress::More);
            }
        }
        if !std::mem::replace(&mut self.is_watermark_sent, true) {
            out.watermark(self.reached);
        }
        Ok(Progress::Done)
    }

    fn advance(&mut self, time: EventTime, out: &mut dyn Output) -> Result<Progress> {
        if time > self.reached {
            (self.reached, self.is_watermark_sent) = (time, false);
        }
        self.fire(out)
    }

    /// How far the left input has come. Its end is not that of the operator.
    fn left_time(&self) -> EventTime {
        match self.input_watermarks[LEFT] {
            // No row waits. A time near the last would let all keys after the join expire before a savepoint.
            EventTime::MAX if self.is_on_arrival => self.reached,
            left => left.min(EventTime::SANE_MAX),
        }
    }
}

impl Operator for TemporalJoin {
    fn process(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        if side == LEFT {
            self.pairing.origin_us = batch.origin_us;
            self.add_rows(&batch, out)?;
        } else {
            self.add_versions(&batch, out)?;
        }
        self.fire(out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        // While the left input is idle, `watermark` is that of the versions, which may be far ahead.
        let is_early = self.is_on_arrival && self.input_watermarks[LEFT].max(watermark) < EventTime::MAX;
        self.advance(if is_early { self.left_time() } else { watermark }, out)
    }

    fn wake_at(&self) -> Option<Duration> {
        let due = if self.is_on_arrival { Duration::ZERO } else { self.waiting_since? + self.max_wait? };
        (self.left_time() > self.reached).then_some(due)
    }

    fn on_wake(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.advance(self.left_time(), out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        self.fire(out)
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let ahead = Some(self.reached_before).filter(|before| *before > self.reached);
        self.store.freeze_with(std::iter::once(self.reached).chain(ahead).map(|time| time.0).collect())
    }

    fn spill(&mut self) -> Result<()> {
        self.store.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.store.spill_oldest()
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        // The end of an earlier input is no time: a job that goes on may have more rows.
        // The time of a subtask that is further would make the rows late that are in flight to this one.
        let times = self.store.take_times(&mut tables)?.into_iter().map(EventTime);
        let times = times.filter(|time| *time < EventTime::SANE_MAX);
        if self.is_on_arrival || self.max_wait.is_some() {
            self.reached_before = times.clone().fold(self.reached_before, EventTime::max);
        }
        let reached = times.min();
        let watermark = if self.is_on_arrival { EventTime::MIN } else { watermark };
        self.reached = self.reached.max(watermark).max(reached.unwrap_or(EventTime::MIN));
        self.store.restore(tables)
    }

    fn state_bytes(&self) -> usize {
        self.store.size_bytes()
    }

    fn provide<'a>(&'a mut self, request: Request<'_, 'a>) {
        if let Request::InputWatermarks(slot) = request {
            *slot = Some(self);
        }
    }
}

impl InputWatermarks for TemporalJoin {
    fn on_input_watermarks(&mut self, watermarks: &[EventTime]) {
        let [left, right] = *watermarks else { return };
        if right > self.input_watermarks[RIGHT] || left <= right {
            self.waiting_since = None;
        }
        if left > right {
            self.waiting_since.get_or_insert_with(|| self.clock.monotonic());
        }
        self.input_watermarks = [left, right.max(self.input_watermarks[RIGHT])];
    }
}

#[cfg(test)]
mod tests;
