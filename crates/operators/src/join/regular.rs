//! `join`: all rows of a key meet, whenever they come, and either input may take rows back.
//!
//! A batch is first applied to the rows of its own side. Then its rows look for their partners. Each stored
//! row of an outer, semi or anti join has the number of its partners: when that leaves or reaches zero, the
//! row by itself is taken back or sent.
//!
//! A row whose time to live is over has no part in anything from that watermark on. Its memory is freed a
//! little later, so that the rows of a hot key are not looked through at every watermark. Results stay as
//! they are when a row expires.
//!
//! So a row whose partners have all expired still counts them. When it is taken back it leaves a *tombstone*,
//! from which an equal row learns that it had a partner. Without it, a busy group that was sent again lost
//! its quiet partner: an outer join gave it with nulls beside the old pair, and a semi join took it back.

use std::collections::BTreeMap;
use std::iter::successors;
use std::sync::Arc;

use arrow_array::Int64Array;
use arrow_schema::DataType;
use weir_core::batch::{event_time_index, is_changing};
use weir_core::planted::planted;
use weir_core::{Batch, ChangeKind, EventTime, metric};
use weir_graph::descriptor::JoinType;
use weir_graph::join::{Join, LEFT, RIGHT, SIDES};
use weir_operator_api::capability::{InputWatermarks, Request};
use weir_operator_api::{Gauges, Operator, OperatorContext, Output, Progress, Result};
use weir_state::layout::{Column, Layout};
use weir_state::{ByteSlices, FrozenTable, StateTable};

use super::arrivals::{self, Arrivals};
use super::input::{Input, LoadedRows, known_times};
use super::pairs::{NO_ROW, Pairing, Pairs, compile_condition};
use super::probe::{Candidates, Found, Probe, ProbingRow};
use super::rows::{
    Aging, DiskExpiry, Due, Entry, JoinRows, NEVER, Order, SWEEPS_PER_TTL, Side, TOMBSTONE, compare_rows,
};
use super::shelves::Wanted;
use super::store::JoinStore;
use super::unindexed::IndexedJoin;
use crate::bad_rows::bad_rows;
use crate::planted::TTL_ONE_STEP_EARLY;

/// A retraction has found no row.
const BAD_RETRACTION: &str = "bad-record-retraction";
/// The count of a row of the current batch, together with its number among the probing rows.
const UNCOUNTED: u32 = 1 << 31;
/// A program that would take tombstones for rows does not know this table, and refuses the checkpoint.
const TOMBSTONES_TABLE: &str = "tombstones";

pub(super) struct RegularJoin {
    inputs: [Input; 2],
    store: JoinStore,
    pairing: Pairing,
    probe: Option<Probe>,
    ttls: [Option<i64>; 2],
    /// Whether rows of each side can leave tombstones.
    may_leave_tombstones: [bool; 2],
    /// Whether any row of this state ever has.
    has_left_tombstones: bool,
    watermark: EventTime,
    first_watermark: EventTime,
    arrivals: [Arrivals; 2],
    /// Rows of each side that have expired since the task began, without those that went unread.
    expired: [usize; 2],
    gauges: Gauges,
}

impl Aging {
    /// The time with which a new row is kept. One behind the watermark has its whole time to live.
    #[inline]
    fn time_of_new(&self, time: EventTime) -> i64 {
        time.0.max(self.watermark)
    }

    /// The oldest row with these bytes that has not expired.
    fn find(&self, stored: &Side, key: u32, row: &[u8]) -> Option<u32> {
        seek(stored, key, row, |entry| !self.is_live(entry))
    }

    #[inline]
    fn is_live(&self, entry: &Entry) -> bool {
        !self.is_expired(entry.time) && !entry.is_tombstone()
    }
}

/// The first entry with these bytes, after those that are skipped.
#[inline]
fn seek(stored: &Side, key: u32, row: &[u8], skips: impl Fn(&Entry) -> bool) -> Option<u32> {
    let first = stored.entries.seek(key, |id, entry| {
        let order = compare_rows(stored.unique_key.as_ref(), stored.row(id), row);
        order.is_lt() || order.is_eq() && skips(entry)
    });
    first.filter(|id| stored.row(*id) == row)
}

impl Candidates for Aging {
    #[inline]
    fn first(&self, stored: &mut Side, key: u32, _row: &ProbingRow) -> Option<u32> {
        stored.entries.first(key)
    }

    #[inline]
    fn judge(&self, entry: &Entry, _row: &ProbingRow) -> Option<bool> {
        Some(self.is_live(entry))
    }
}

/// Applies the rows of a batch to those of its side.
struct Applier<'a> {
    stored: &'a mut JoinRows,
    side: usize,
    aging: Aging,
    /// Equal rows are kept once, and their count says how many they are.
    is_set: bool,
    /// The batch may take back its own rows.
    is_changing: bool,
    /// The rows that have to look for partners; `None` for one that the same batch has taken back.
    probing: Vec<Option<ProbingRow>>,
    /// Entries of a set whose last row was taken back, with the places of these among the probing rows. They
    /// go at the end of the batch, unless they come again: at each update an anti join showed their partners.
    leaving: Vec<(u32, usize)>,
}

impl Applier<'_> {
    #[inline]
    fn add(&mut self, mut row: ProbingRow, key: u32, bytes: &[u8]) {
        let time = row.own.time;
        if !self.is_set {
            let count = if self.is_changing { UNCOUNTED | self.probing.len() as u32 } else { 0 };
            row.entry = Some(self.stored.insert(self.side, key, Entry { time, count }, bytes));
        } else if let Some(id) = self.aging.find(&self.stored.sides[self.side], key, bytes) {
            let known = self.stored.sides[self.side].entries.get_mut(id);
            if self.is_changing && known.count & UNCOUNTED != 0 {
                self.probing[(known.count & !UNCOUNTED) as usize] = None;
                *known = Entry { time, count: 1 };
            } else {
                let count = known.count.saturating_add(1).min(TOMBSTONE - 1);
                *known = Entry { time: known.time.max(time), count };
            }
            return;
        } else {
            self.stored.insert(self.side, key, Entry { time, count: 1 }, bytes);
        }
        self.probing.push(Some(row));
    }

    /// The stored row with the unique key of a new one.
    #[inline]
    fn replaced_by(&self, key: u32, bytes: &[u8]) -> Option<&[u8]> {
        let stored = &self.stored.sides[self.side];
        let (unique_key, entries) = (stored.unique_key.as_ref()?, &stored.entries);
        let order = |id: u32| unique_key.compare(stored.row(id), bytes);
        let first = entries.seek(key, |id, _| order(id).is_lt());
        let mut equal = successors(first, |id| entries.next(*id)).take_while(|id| order(*id).is_eq());
        let stays = |entry: &Entry| self.aging.is_live(entry) && !(self.is_set && entry.count >= UNCOUNTED);
        equal.find(|id| stays(entries.get(*id))).map(|id| stored.row(id))
    }

    /// Returns whether the row was there.
    fn retract(&mut self, row: ProbingRow, key: u32, bytes: &[u8]) -> bool {
        let Some(id) = self.aging.find(&self.stored.sides[self.side], key, bytes) else { return false };
        let known = self.stored.sides[self.side].entries.get_mut(id);
        let own = *known;
        if self.is_set {
            match own.count {
                UNCOUNTED.. => return false,
                2.. => known.count -= 1,
                _ => {
                    known.count = UNCOUNTED | self.probing.len() as u32;
                    self.leaving.push((id, self.probing.len()));
                    self.probing.push(Some(ProbingRow { own, ..row }));
                }
            }
            return true;
        }
        self.stored.remove_entry(self.side, key, id);
        if own.count & UNCOUNTED == 0 {
            self.probing.push(Some(ProbingRow { own, ..row }));
        } else {
            self.probing[(own.count & !UNCOUNTED) as usize] = None;
        }
        true
    }
}

impl RegularJoin {
    pub(super) fn new(join: &Join, ttls: [Option<i64>; 2], context: &OperatorContext) -> Result<Self> {
        let ttls = ttls.map(|ttl| ttl.map(|us| us - i64::from(planted(TTL_ONE_STEP_EARLY))));
        let mut inputs = Input::both(join, context)?;
        if is_set(join.join_type, RIGHT) {
            let condition = compile_condition(join, &inputs, context)?;
            let is_read = |name: &String| condition.as_ref().is_some_and(|condition| condition.reads(name));
            inputs[RIGHT] = Input::new(join, RIGHT, context, is_read)?;
        }
        let sides = [LEFT, RIGHT].map(|side| {
            let is_searched = is_changing(&context.inputs[side]) || is_set(join.join_type, side);
            let order = match ttls[side] {
                _ if is_searched => Order::Bytes,
                Some(_) => Order::Time,
                None => Order::Arrival,
            };
            Side::new(order, ttls[side].map_or(Due::Never, Due::After))
                .unique_by(inputs[side].unique_key(join, side))
        });
        let mut store = JoinStore::new(join, &inputs, sides, context)?;
        if ttls.iter().any(Option::is_some) {
            store.open().columns.disk_expiry = DiskExpiry::UnreadOrDeleted;
            store.set_agings(ttls.map(|ttl| Aging { ttl, ..Aging::NONE }));
        }
        Ok(RegularJoin {
            store,
            pairing: Pairing::new(join, &inputs, context)?,
            inputs,
            probe: None,
            ttls,
            has_left_tombstones: false,
            may_leave_tombstones: [LEFT, RIGHT].map(|side| {
                let counts = join.join_type.shows_alone(side, 0) != join.join_type.shows_alone(side, 1);
                counts && is_changing(&context.inputs[side]) && ttls.iter().all(Option::is_some)
            }),
            watermark: EventTime::MIN,
            first_watermark: EventTime::MIN,
            arrivals: [LEFT, RIGHT].map(|side| {
                Arrivals::new(ttls[side].filter(|_| event_time_index(&context.inputs[side]).is_none()))
            }),
            expired: [0; 2],
            gauges: context.gauges.clone(),
        })
    }

    /// Brings back the shelved rows that a batch may take back, replace or count.
    fn fetch_shelved(&mut self, side: usize, batch: &Batch, loaded: &LoadedRows) -> Result<()> {
        let (mut state, shelves) = self.store.open_with_shelves();
        let (own, kinds) = (&state.columns.sides[side], batch.changes());
        if !own.has_shelves() || own.order != Order::Bytes {
            return Ok(());
        }
        let mut counts: BTreeMap<(u32, Wanted, &[u8]), usize> = BTreeMap::new();
        for at in 0..batch.num_rows() {
            let Some(key) = loaded.key(at).filter(|key| own.shelf(*key).is_some()) else { continue };
            let change = kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(at)));
            let is_addition = change.is_none_or(ChangeKind::is_addition);
            let wanted = [
                (!is_addition || is_set(self.pairing.join_type, side)).then_some(Wanted::Equal),
                (is_addition && own.unique_key.is_some()).then_some(Wanted::SameUniqueKey),
                (is_addition && self.has_left_tombstones).then_some(Wanted::Tombstone),
            ];
            for wanted in wanted.into_iter().flatten() {
                *counts.entry((key, wanted, loaded.packed.get(at))).or_default() += 1;
            }
        }
        for ((key, wanted, row), count) in counts {
            shelves.fetch(&mut state, (side, key), (wanted, row), count)?;
        }
        Ok(())
    }

    /// Adds and removes the rows of a batch. Returns those that have to look for partners, and the
    /// retractions that found nothing. Rows that are replaced are added to `loaded`, as retractions.
    fn apply(
        &mut self,
        side: usize,
        batch: &Batch,
        loaded: &mut LoadedRows,
    ) -> Result<(Vec<ProbingRow>, Vec<u32>)> {
        let (aging, is_set) = (self.aging(side), is_set(self.pairing.join_type, side));
        let mut state = self.store.open();
        let probing = Vec::with_capacity(batch.num_rows());
        let (kinds, time_of, mut unknown) = (batch.changes(), known_times(batch), Vec::new());
        let (is_changing, arrival) = (kinds.is_some(), self.arrivals[side].now);
        let mut applier = Applier {
            stored: &mut state.columns,
            side,
            aging,
            is_set,
            is_changing,
            probing,
            leaving: Vec::new(),
        };
        let mut replaced = ByteSlices::default();
        for at in 0..batch.num_rows() {
            let change = kinds.and_then(|kinds| ChangeKind::from_i8(kinds.value(at)));
            let is_addition = change.is_none_or(ChangeKind::is_addition);
            // The rows of an update may have other keys and other partners, so none is sure to follow.
            let kind = if is_addition { ChangeKind::Insert } else { ChangeKind::Delete };
            let own = Entry { time: aging.time_of_new(time_of(at).unwrap_or(arrival)), count: 0 };
            let row = ProbingRow {
                row: at as u32,
                key: loaded.key(at),
                kind,
                entry: None,
                own,
                has_met: false,
                is_replaced: false,
            };
            match row.key {
                None => applier.probing.push(Some(row)),
                Some(key) if is_addition => {
                    if let Some(old) = applier.replaced_by(key, loaded.packed.get(at)) {
                        let (number, kind) = (replaced.len(), ChangeKind::Delete);
                        replaced.push(old);
                        let old = ProbingRow { row: (batch.num_rows() + number) as u32, kind, ..row };
                        applier.retract(old, key, replaced.get(number));
                    }
                    applier.add(row, key, loaded.packed.get(at));
                }
                Some(key) if applier.retract(row, key, loaded.packed.get(at)) => {}
                Some(_) => unknown.push(row.row),
            }
        }
        let Applier { stored, probing, leaving, .. } = applier;
        for (id, place) in leaving {
            if let Some(ProbingRow { key: Some(key), .. }) = probing[place] {
                stored.remove_entry(side, key, id);
            }
        }
        // In the memory of the same vector.
        #[allow(clippy::filter_map_identity, reason = "`flatten` would allocate")]
        let probing: Vec<ProbingRow> = probing.into_iter().filter_map(|row| row).collect();
        if self.pairing.join_type == JoinType::Inner && kinds.is_some() {
            let added = probing.iter().filter_map(|row| row.entry);
            added.for_each(|entry| stored.sides[side].entries.get_mut(entry).count = 0);
        }
        self.inputs[side].extend(loaded, &replaced)?;
        Ok((probing, unknown))
    }

    fn agings(&self) -> [Aging; 2] {
        [LEFT, RIGHT].map(|side| self.aging(side))
    }

    /// Frees the expired rows of some keys. After the last it passes the watermark on.
    fn sweep(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let now = self.watermark.0;
        if let Some(keys) = self.store.due_keys(now, usize::MAX)? {
            for side in [LEFT, RIGHT] {
                let (aging, Some(ttl)) = (self.aging(side), self.ttls[side]) else { continue };
                let (mut state, mut expired) = (self.store.open(), 0);
                for key in &keys {
                    let (count, next) = sweep_key(&mut state.columns, side, *key, aging);
                    state
                        .columns
                        .set_timer(*key, next.max(now.saturating_add((ttl / SWEEPS_PER_TTL).max(1))));
                    expired += count;
                }
                drop(state);
                self.count_expired(side, expired);
            }
            self.store.release_due(keys)?;
        }
        if self.store.is_due(now) {
            return Ok(Progress::More);
        }
        out.watermark(self.watermark);
        Ok(Progress::Done)
    }
}

impl IndexedJoin for RegularJoin {
    fn parts(&mut self) -> (&mut JoinStore, &mut Pairing) {
        (&mut self.store, &mut self.pairing)
    }

    fn admit(&mut self, side: usize, batch: Batch, _out: &mut dyn Output) -> Result<(Batch, Int64Array)> {
        let (aging, time_of, arrival) = (self.aging(side), known_times(&batch), self.arrivals[side].now);
        let times = (0..batch.num_rows()).map(move |row| aging.time_of_new(time_of(row).unwrap_or(arrival)));
        let times = Int64Array::from_iter_values(times);
        Ok((batch, times))
    }

    fn probe(&mut self, mut probe: Probe, out: &mut dyn Output) -> Result<Progress> {
        let (side, join_type, aging) = (probe.side, self.pairing.join_type, self.aging(1 - probe.side));
        let own_aging = self.aging(side);
        let (mut state, shelves) = self.store.open_with_shelves();
        probe.prepare(&mut state, shelves, &self.pairing, None)?;
        let stored = &mut state.columns;
        let (mut results, found) = match join_type {
            JoinType::Inner => (probe.next_pairs(stored, &aging, &self.pairing, out)?, Vec::new()),
            _ => (Pairs::default(), probe.next_piece(stored, &aging, &self.pairing, out)?),
        };
        for found in found {
            match found {
                Found::Partner(at, entry) => {
                    let (row, partners) = probe.pair(stored, at, entry);
                    row.has_met = true;
                    meet(join_type, side, row, (entry, partners), &mut results);
                }
                Found::End(at) => {
                    let row = &mut probe.rows[at as usize];
                    if self.may_leave_tombstones[side] && !row.has_met {
                        let bytes = probe.packed.get(row.row as usize);
                        self.has_left_tombstones |= row.kind == ChangeKind::Delete && row.own.count > 0;
                        pass_expired_partner(stored, (side, own_aging), row, bytes);
                    }
                    if let Some(entry) = row.entry {
                        stored.sides[side].entries.get_mut(entry).count = row.own.count;
                    }
                    if join_type.shows_alone(side, row.own.count) {
                        results.push(side, row.row, NO_ROW, row.kind);
                    }
                }
            }
        }
        self.pairing.emit(results, probe.sources(stored), None, out)?;
        drop(state);
        if probe.is_done() {
            self.store.release(probe.keys)?;
            return Ok(Progress::Done);
        }
        self.probe = Some(probe);
        Ok(Progress::More)
    }

    fn aging(&self, side: usize) -> Aging {
        Aging {
            ttl: self.ttls[side],
            watermark: self.arrivals[side].expiry,
            first_watermark: self.first_watermark.0,
        }
    }

    fn count_expired(&mut self, side: usize, count: usize) {
        if count > 0 {
            self.expired[side] += count;
            self.gauges.set(metric::EXPIRED_ROWS, &[("side", SIDES[side])], self.expired[side] as f64);
        }
    }
}

/// Whether only the distinct rows of a side count. Then one more equal row costs the same with any number of
/// partners.
fn is_set(join_type: JoinType, side: usize) -> bool {
    side == RIGHT && !join_type.gives_pairs()
}

/// Marks each retraction that an addition to its key directly follows.
fn mark_updates(join_type: JoinType, side: usize, rows: &mut [ProbingRow]) {
    for at in 1..rows.len() {
        let (old, new) = (&rows[at - 1], &rows[at]);
        if old.kind == ChangeKind::Delete && new.kind == ChangeKind::Insert && old.key == new.key {
            // A row that is shown alone is taken back after its last candidate, which must be before the
            // first pair of the new row.
            let is_alone = join_type.gives_pairs() && join_type.shows_alone(side, old.own.count);
            rows[at - 1].is_replaced = !is_alone;
        }
    }
}

/// A row of one side that is added or taken back meets a stored row, given with the number of its partners.
#[inline]
fn meet(
    join_type: JoinType,
    side: usize,
    row: &mut ProbingRow,
    (entry, partners): (u32, &mut u32),
    results: &mut Pairs,
) {
    let (other, is_addition) = (1 - side, row.kind == ChangeKind::Insert);
    row.own.count += u32::from(is_addition);
    let was_shown = join_type.shows_alone(other, *partners);
    if !is_set(join_type, other) {
        *partners = if is_addition { partners.saturating_add(1) } else { partners.saturating_sub(1) };
        *partners = (*partners).min(TOMBSTONE - 1);
    }
    let is_shown = join_type.shows_alone(other, *partners);
    if was_shown && !is_shown {
        results.push(other, entry, NO_ROW, ChangeKind::Delete);
    }
    if join_type.gives_pairs() {
        results.push(side, row.row, entry, row.kind);
    }
    if is_shown && !was_shown {
        results.push(other, entry, NO_ROW, ChangeKind::Insert);
    }
}

/// For a row that has met no partner: leaves a tombstone if it goes and had one, or takes a tombstone if it
/// comes. The halves of an update may be in different batches, and on both sides of a checkpoint.
fn pass_expired_partner(
    stored: &mut JoinRows,
    (side, aging): (usize, Aging),
    row: &mut ProbingRow,
    bytes: &[u8],
) {
    let Some(key) = row.key else { return };
    if row.kind == ChangeKind::Insert {
        let own = &stored.sides[side];
        let first = seek(own, key, bytes, |entry| entry.is_tombstone() && aging.is_expired(entry.time));
        if let Some(id) = first.filter(|id| own.entries.get(*id).is_tombstone()) {
            stored.remove_entry(side, key, id);
            row.own.count = 1;
        }
    } else if row.own.count > 0 {
        let time = aging.time_of_new(EventTime(row.own.time));
        stored.insert(side, key, Entry { time, count: TOMBSTONE }, bytes);
    }
}

/// Removes the expired rows of one side of a key. Returns how many they were, and when the next one expires.
fn sweep_key(stored: &mut JoinRows, side: usize, key: u32, aging: Aging) -> (usize, i64) {
    let (mut count, mut earliest) = (0, NEVER);
    let mut next = stored.sides[side].entries.first(key);
    while let Some(id) = next {
        next = stored.sides[side].entries.next(id);
        match aging.end_of(stored.sides[side].entries.get(id).time) {
            end if end > aging.watermark => earliest = earliest.min(end),
            _ => {
                count += usize::from(!stored.sides[side].entries.get(id).is_tombstone());
                stored.remove_entry(side, key, id);
            }
        }
    }
    (count, earliest)
}

impl Operator for RegularJoin {
    fn process(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.pairing.origin_us = batch.origin_us;
        let mut loaded = self.inputs[side].load(&batch.records, &mut self.store)?;
        self.fetch_shelved(side, &batch, &loaded)?;
        let (mut probing, unknown) = self.apply(side, &batch, &mut loaded)?;
        mark_updates(self.pairing.join_type, side, &mut probing);
        if !unknown.is_empty() {
            let cause =
                if self.ttls[side].is_some() { "it has expired, or never came" } else { "it never came" };
            let message =
                format!("the {} input takes back a row that the join does not have: {cause}", SIDES[side]);
            let bad = unknown.into_iter().map(|row| (row, message.clone())).collect();
            out.bad(bad_rows(BAD_RETRACTION, &batch, bad)?);
        }
        self.probe(Probe::new(side, loaded, probing), out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        // The end of the input is no time: nothing expires by it.
        if watermark == EventTime::MAX {
            out.watermark(watermark);
            return Ok(Progress::Done);
        }
        if self.first_watermark == EventTime::MIN {
            self.first_watermark = watermark;
        }
        self.watermark = self.watermark.max(watermark);
        self.arrivals.iter_mut().for_each(|side| side.expire(watermark));
        self.store.expire(self.agings())?;
        self.sweep(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        match self.probe.take() {
            Some(probe) => self.probe(probe, out),
            None => self.sweep(out),
        }
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        let mut tables = self.store.freeze(self.first_watermark.0)?;
        tables.extend(arrivals::freeze(&self.arrivals)?);
        if self.has_left_tombstones {
            let mark = Layout::shared(TOMBSTONES_TABLE, vec![Column::new("version", DataType::Int64)]);
            tables.push(mark.shared_table(vec![Arc::new(Int64Array::from(vec![1]))])?.into());
        }
        Ok(tables)
    }

    fn spill(&mut self) -> Result<()> {
        self.store.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.store.spill_oldest()
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        arrivals::restore(&mut self.arrivals, &mut tables)?;
        self.has_left_tombstones |= tables.extract_if(.., |table| table.name == TOMBSTONES_TABLE).count() > 0;
        // The earliest: no row that came after its subtask's first watermark is older than that.
        let firsts = self.store.take_times(&mut tables)?.into_iter().filter(|first| *first > i64::MIN);
        self.first_watermark = firsts.min().map_or(self.first_watermark, EventTime);
        self.watermark = watermark;
        self.arrivals.iter_mut().for_each(|side| side.expire(watermark));
        self.store.set_agings(self.agings());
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

impl InputWatermarks for RegularJoin {
    fn on_input_watermarks(&mut self, watermarks: &[EventTime]) {
        self.arrivals.iter_mut().zip(watermarks).for_each(|(side, own)| side.advance(*own));
    }
}
