//! `interval_join`: rows of a key meet when their times are within bounds of each other.
//!
//! The rows of a key are ordered by time, so a new row looks only at its range, and pairs leave at once. A
//! row is kept until the watermark has passed the time of its last possible partner. Then the timer of its
//! key removes it, and emits it if it never had a partner and the join keeps such rows.
//!
//! A late row is reported. On a preserved side of an outer join, it also takes part like any other, with
//! the rows that are left of the other side. **Source**: as Flink's `TimeIntervalJoin`, which does so for
//! every late row.

use arrow_array::Int64Array;
use weir_core::{Batch, ChangeKind, EventTime};
use weir_graph::descriptor::JoinType;
use weir_graph::join::{Join, LEFT, RIGHT};
use weir_operator_api::{Operator, OperatorContext, Output, Progress, Result};
use weir_state::{FrozenTable, StateTable};

use super::input::{Input, times_of};
use super::late::LateOutput;
use super::pairs::{NO_ROW, Pairing, Pairs, Source};
use super::probe::{Candidates, Found, Probe, ProbingRow};
use super::rows::{Aging, DiskExpiry, Due, Entry, Order, Side};
use super::store::JoinStore;
use super::unindexed::IndexedJoin;
use crate::long_rows::BATCH_BYTES;

pub(super) struct IntervalJoin {
    inputs: [Input; 2],
    store: JoinStore,
    pairing: Pairing,
    late: LateOutput,
    probe: Option<Probe>,
    /// Where the partners of the rows of each side are.
    ranges: [PartnerRange; 2],
    /// How far the times of results may be behind the watermark. **Units**: microseconds.
    delay: i64,
    watermark: EventTime,
    is_watermark_sent: bool,
}

/// The least and the greatest distance from the time of a row to those of its partners.
#[derive(Clone, Copy)]
pub(super) struct PartnerRange {
    pub(super) from: i64,
    pub(super) to: i64,
}

impl Candidates for PartnerRange {
    #[inline]
    fn first(&self, stored: &mut Side, key: u32, row: &ProbingRow) -> Option<u32> {
        let from = row.own.time.saturating_add(self.from);
        stored.entries.seek_mut(key, |_, entry| entry.time < from)
    }

    #[inline]
    fn judge(&self, entry: &Entry, row: &ProbingRow) -> Option<bool> {
        (entry.time <= row.own.time.saturating_add(self.to)).then_some(true)
    }
}

impl IntervalJoin {
    pub(super) fn new(
        join: &Join,
        (lower, upper): (i64, i64),
        event_time: usize,
        context: &OperatorContext,
    ) -> Result<Self> {
        let inputs = Input::both(join, context)?;
        let ranges = [PartnerRange { from: lower, to: upper }, PartnerRange { from: -upper, to: -lower }];
        let sides = ranges.map(|range| Side::new(Order::Time, Due::After(range.to)));
        let mut store = JoinStore::new(join, &inputs, sides, context)?;
        // The late rows of an outer join would meet expired ones.
        if join.join_type == JoinType::Inner {
            store.open().columns.disk_expiry = DiskExpiry::Unread;
        }
        let mut interval = IntervalJoin {
            store,
            pairing: Pairing::new(join, &inputs, context)?,
            inputs,
            late: LateOutput::new(context),
            probe: None,
            ranges,
            delay: ranges[event_time].to.max(0),
            watermark: EventTime::MIN,
            is_watermark_sent: true,
        };
        interval.store.set_agings(interval.silent_agings());
        Ok(interval)
    }

    /// Which rows have expired on the sides that emit none of them. No row waits for a first watermark.
    fn silent_agings(&self) -> [Aging; 2] {
        [LEFT, RIGHT].map(|side| match self.pairing.join_type.keeps_unmatched(side) {
            true => Aging::NONE,
            false => Aging { first_watermark: i64::MIN + 1, ..self.aging(side) },
        })
    }

    /// Removes rows of some keys for which no partner can come, and emits those that never had one.
    fn expire(&mut self, keys: &[u32], out: &mut dyn Output) -> Result<()> {
        let (now, join_type) = (self.watermark.0, self.pairing.join_type);
        let keeps_unmatched = [LEFT, RIGHT].map(|side| join_type.keeps_unmatched(side));
        let mut state = self.store.open();
        let stored = &mut state.columns;
        let (mut results, mut bytes, mut expired) = (Pairs::default(), 0, Vec::with_capacity(keys.len()));
        for (key, side) in keys.iter().flat_map(|key| [(*key, LEFT), (*key, RIGHT)]) {
            let mut next = None;
            for (id, entry) in stored.sides[side].entries.of(key) {
                let due = entry.time.saturating_add(self.ranges[side].to);
                let is_full = results.len() >= self.pairing.batch_rows || bytes >= BATCH_BYTES;
                if due > now || is_full || expired.len() >= EXPIRED_AT_ONCE {
                    next = Some(due);
                    break;
                }
                expired.push((key, side));
                if keeps_unmatched[side] && entry.count == 0 {
                    results.push(side, id, NO_ROW, ChangeKind::Insert);
                    bytes += stored.sides[side].row(id).len();
                }
            }
            next.into_iter().for_each(|due| stored.set_timer(key, due));
        }
        self.pairing.emit(results, Source::stored(stored), None, out)?;
        expired.into_iter().for_each(|(key, side)| stored.remove_first(side, key));
        Ok(())
    }

    /// Fires some timers. After the last it passes the watermark on.
    fn fire(&mut self, out: &mut dyn Output) -> Result<Progress> {
        let (now, join_type) = (self.watermark.0, self.pairing.join_type);
        // At the end of the input only results matter: the memory is freed as a whole.
        let gives_results = join_type.keeps_unmatched(LEFT) || join_type.keeps_unmatched(RIGHT);
        self.store.cutoffs.is_all_expired = gives_results && self.watermark == EventTime::MAX;
        if gives_results || self.watermark < EventTime::MAX {
            if let Some(keys) = self.store.due_keys(now, self.pairing.batch_rows)? {
                self.expire(&keys, out)?;
                self.store.release_due(keys)?;
            }
            if self.store.is_due(now) {
                return Ok(Progress::More);
            }
        }
        if !std::mem::replace(&mut self.is_watermark_sent, true) {
            out.watermark(self.watermark.minus_micros(self.delay));
        }
        Ok(Progress::Done)
    }
}

impl IndexedJoin for IntervalJoin {
    fn parts(&mut self) -> (&mut JoinStore, &mut Pairing) {
        (&mut self.store, &mut self.pairing)
    }

    fn admit(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<(Batch, Int64Array)> {
        let times = times_of(&batch)?;
        let timely = self.late.split(side, &batch, |row| times[row] <= self.watermark.0, out)?;
        // An anti join would claim that a row has no partner, though the partner has only expired.
        let is_preserved =
            self.pairing.join_type.gives_pairs() && self.pairing.join_type.keeps_unmatched(side);
        let batch = if is_preserved { batch } else { timely };
        let times = Int64Array::from(times_of(&batch)?.to_vec());
        Ok((batch, times))
    }

    /// The count of a row is 1 once it has had a partner.
    fn probe(&mut self, mut probe: Probe, out: &mut dyn Output) -> Result<Progress> {
        let (side, join_type) = (probe.side, self.pairing.join_type);
        let (mut state, shelves) = self.store.open_with_shelves();
        probe.prepare(&mut state, shelves, &self.pairing, Some(self.ranges[side]))?;
        let stored = &mut state.columns;
        let range = &self.ranges[side];
        let (mut results, found) = match join_type {
            JoinType::Inner => (probe.next_pairs(stored, range, &self.pairing, out)?, Vec::new()),
            _ => (Pairs::default(), probe.next_piece(stored, range, &self.pairing, out)?),
        };
        for found in found {
            match found {
                Found::Partner(at, entry) => {
                    let (row, count) = probe.pair(stored, at, entry);
                    row.own.count = 1;
                    let before = std::mem::replace(count, 1);
                    if join_type.gives_pairs() {
                        results.push(side, row.row, entry, ChangeKind::Insert);
                    } else if join_type == JoinType::Semi && side == RIGHT && before == 0 {
                        results.push(LEFT, entry, NO_ROW, ChangeKind::Insert);
                    }
                }
                Found::End(at) => {
                    let row = &probe.rows[at as usize];
                    if let Some(entry) = row.entry.filter(|_| row.own.count > 0) {
                        stored.sides[side].entries.get_mut(entry).count = 1;
                    }
                    // A stored row without a partner may still get one.
                    let is_decided = row.own.count > 0 || row.entry.is_none();
                    if is_decided && join_type.shows_alone(side, row.own.count) {
                        results.push(side, row.row, NO_ROW, ChangeKind::Insert);
                    }
                }
            }
        }
        self.pairing.emit(results, probe.sources(stored), None, out)?;
        drop(state);
        if !probe.is_done() {
            self.probe = Some(probe);
            return Ok(Progress::More);
        }
        self.store.release(probe.keys)?;
        // All partners of a new row may have come before it, if it is late or both bounds have one sign.
        Ok(if self.store.is_due(self.watermark.0) { Progress::More } else { Progress::Done })
    }

    fn aging(&self, side: usize) -> Aging {
        Aging { ttl: Some(self.ranges[side].to), watermark: self.watermark.0, first_watermark: i64::MIN }
    }

    fn range(&self, side: usize) -> Option<PartnerRange> {
        Some(self.ranges[side])
    }
}

/// Rows that are removed in one step. This bounds how long a hot key holds up a barrier.
const EXPIRED_AT_ONCE: usize = 64 * 1024;

impl Operator for IntervalJoin {
    fn process(&mut self, side: usize, batch: Batch, out: &mut dyn Output) -> Result<Progress> {
        self.pairing.origin_us = batch.origin_us;
        let (batch, times) = self.admit(side, batch, out)?;
        let loaded = self.inputs[side].load(&batch.records, &mut self.store)?;
        let mut state = self.store.open();
        let store_row = |(at, time): (usize, &i64)| {
            let (key, own) = (loaded.key(at), Entry { time: *time, count: 0 });
            let entry = key.map(|key| state.columns.insert(side, key, own, loaded.packed.get(at)));
            ProbingRow {
                row: at as u32,
                key,
                kind: ChangeKind::Insert,
                entry,
                own,
                has_met: false,
                is_replaced: false,
            }
        };
        let probing = times.values().iter().enumerate().map(store_row).collect();
        drop(state);
        self.probe(Probe::new(side, loaded, probing), out)
    }

    fn on_watermark(&mut self, watermark: EventTime, out: &mut dyn Output) -> Result<Progress> {
        (self.watermark, self.is_watermark_sent) = (self.watermark.max(watermark), false);
        self.store.expire(self.silent_agings())?;
        self.fire(out)
    }

    fn resume(&mut self, out: &mut dyn Output) -> Result<Progress> {
        match self.probe.take() {
            Some(probe) => self.probe(probe, out),
            None => self.fire(out),
        }
    }

    fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        self.store.freeze(self.watermark.0)
    }

    fn spill(&mut self) -> Result<()> {
        self.store.spill()
    }

    fn spill_oldest(&mut self) -> Result<bool> {
        self.store.spill_oldest()
    }

    fn restore(&mut self, mut tables: Vec<StateTable>, watermark: EventTime) -> Result<()> {
        self.watermark = watermark;
        self.store.take_times(&mut tables)?;
        self.store.set_agings(self.silent_agings());
        self.store.restore(tables)
    }

    fn state_bytes(&self) -> usize {
        self.store.size_bytes()
    }
}
