//! Keeps the recent events of each partition as keyed state, and computes the aggregates of rules from them.
//!
//! Only events are state, so a new rule, a restore and a key that comes back from disk all take one way: the
//! windows of a partition are built from its events when the next one comes. A partition with many events
//! then keeps its windows, so that a further event does not cost more for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use weir_core::{Batch, EventTime};
use weir_graph::rules::{BoundAggregate, EventHistory};
use weir_operator_api::{OperatorContext, OperatorError, Progress, Result};
use weir_state::expiry::TOUCHED;
use weir_state::layout::{Layout, RestoredTables};
use weir_state::row_codec::RowCodec;
use weir_state::{ByteSlices, FrozenTable, KeyIds, KeyedMemory, KeyedState, StateTable};

use super::aggregate::{Aggregate, Computed};
use super::events::{Format, Partition, Partitions};
use super::window::Window;
use super::{EVENTS, EVENTS_FORGOTTEN};
use crate::forgotten::Forgotten;
use crate::leaps::Tolerance;
use crate::long_rows::BATCH_BYTES;

/// A partition with more events keeps its windows between batches. They take more memory than the events.
const REPLAYED_EVENTS_MAX: usize = if cfg!(test) { 3 } else { 32 };
/// The most bytes of a partition. Its events are one row of the table.
const PARTITION_BYTES_MAX: usize = 1 << 30;

/// The history of a subtask.
pub(super) struct History {
    state: KeyedState<Partitions>,
    forgotten: Forgotten,
    format: Arc<Format>,
    /// The positions of its columns among those of the events.
    positions: Vec<usize>,
    length_us: i64,
    tolerance: Tolerance,
    /// The aggregates for which partitions have windows.
    windowed: Vec<BoundAggregate>,
    /// Keys that are forgotten in one step.
    keys_at_once: usize,
}

/// The values of some aggregates for one batch. Rules with an equal aggregate share them.
#[derive(Default)]
pub(super) struct Aggregated<'a>(BTreeMap<Identity<'a>, Computed>);

/// What makes aggregates equal.
type Identity<'a> = (&'a str, &'a [usize], i64);

fn identity(aggregate: &Aggregate) -> Identity<'_> {
    (&aggregate.bound.call, &aggregate.bound.inner_key, aggregate.bound.window_us)
}

impl<'a> Aggregated<'a> {
    /// The values of some of the aggregates.
    pub(super) fn of(&self, aggregates: &'a [Aggregate]) -> Vec<Computed> {
        aggregates.iter().map(|aggregate| self.0[&identity(aggregate)].clone()).collect()
    }
}

impl History {
    pub(super) fn new(
        settings: &EventHistory,
        partition: &[String],
        context: &OperatorContext,
    ) -> Result<Self> {
        let events = &context.inputs[0];
        let schema = settings.schema(events);
        let format = Arc::new(Format { codec: RowCodec::new(&schema)?, schema });
        let keys = KeyIds::new(partition, events)?;
        let layout =
            Layout::keyed(EVENTS, keys.state_columns(events).chain(format.table_columns()).collect());
        let partitions = Partitions::new(Arc::clone(&format), settings.length_us);
        Ok(History {
            state: KeyedState::new(context.keyed(), layout, keys, partitions)?,
            forgotten: Forgotten::new(TOUCHED, context).named(EVENTS_FORGOTTEN, i64::MIN..=i64::MAX),
            format,
            positions: settings.positions(events),
            length_us: settings.length_us,
            tolerance: Tolerance(Some(settings.date_back_after)),
            windowed: Vec::new(),
            keys_at_once: context.stores.sizes().forgotten_at_once,
        })
    }

    /// Keeps the events of a batch, and computes these aggregates for each.
    ///
    /// **Errors**: `frame-too-large`; the store cannot read.
    pub(super) fn add<'a>(
        &mut self,
        batch: &Batch,
        aggregates: impl Iterator<Item = &'a Aggregate>,
    ) -> Result<Aggregated<'a>> {
        let times = batch.event_times().ok_or_else(|| OperatorError::internal("rows without event time"))?;
        let kept = batch.records.project(&self.positions)?;
        let distinct = BTreeMap::from_iter(aggregates.map(|aggregate| (identity(aggregate), aggregate)));
        let aggregates: Vec<&Aggregate> = distinct.into_values().collect();
        let mut state = self.state.open();
        if !aggregates.iter().map(|aggregate| &aggregate.bound).eq(&self.windowed) {
            self.windowed = aggregates.iter().map(|aggregate| aggregate.bound.clone()).collect();
            state.columns.drop_windows();
        }
        state.load(&batch.records)?;
        let KeyedMemory { keys, columns: partitions, .. } = &mut *state;
        let mut touched = keys.ids().to_vec();
        touched.sort_unstable();
        touched.dedup();
        build_windows(partitions, &touched, &aggregates, &self.format)?;
        let rows = self.format.codec.encode_all(&kept)?;
        let inputs = aggregates.iter().map(|aggregate| aggregate.inputs(&kept));
        let inputs = inputs.collect::<Result<Vec<_>>>()?;
        let mut results = Vec::from_iter(aggregates.iter().map(|aggregate| aggregate.results()));
        for (row, (id, time)) in keys.ids().iter().zip(times.values()).enumerate() {
            if correct_future(partitions, *id, *time, self.tolerance) {
                build_windows(partitions, &[*id], &aggregates, &self.format)?;
            }
            let time = keep(partitions, *id, *time, rows.row(row).data(), self.tolerance)?;
            for (at, window) in partitions.by_id[*id as usize].windows.iter_mut().enumerate() {
                let key = inputs[at].key(row);
                window.evict(time.saturating_sub(aggregates[at].bound.window_us));
                if let Some(value) = inputs[at].value(row) {
                    window.add(time, key, value);
                }
                results[at].push(window.group(key));
            }
        }
        let mut aggregated = Aggregated::default();
        for (aggregate, results) in aggregates.into_iter().zip(results) {
            aggregated.0.insert(identity(aggregate), results.finish()?);
        }
        for id in touched {
            let partition = &mut partitions.by_id[id as usize];
            if partition.events.count() <= REPLAYED_EVENTS_MAX {
                partition.windows = Vec::new();
            }
            partitions.note_change(id);
        }
        Ok(aggregated)
    }

    /// Forgets some partitions whose events have expired. The last watermark forgets none, so that a job that
    /// goes on after a drain has its history.
    pub(super) fn forget(&mut self, watermark: EventTime) -> Result<Progress> {
        if watermark == EventTime::MAX {
            return Ok(Progress::Done);
        }
        self.forgotten.pass(watermark, Some(self.length_us));
        let mut state = self.state.open();
        let partitions = &mut state.columns;
        partitions.watermark = partitions.watermark.max(watermark.0);
        let mut gone = Vec::new();
        for _ in 0..self.keys_at_once {
            let Some(id) = partitions.timers.pop_due(watermark.0) else { break };
            match partitions.expiry(id) {
                Some(expiry) if expiry <= watermark.0 => gone.push(id),
                Some(expiry) => partitions.timers.set(id, expiry),
                None => {}
            }
        }
        state.remove(&gone)?;
        if state.columns.timers.is_due(watermark.0) {
            return Ok(Progress::More);
        }
        state.shrink();
        Ok(Progress::Done)
    }

    pub(super) fn freeze(&mut self) -> Result<Vec<FrozenTable>> {
        Ok(std::iter::once(self.state.open().freeze()?).chain(self.forgotten.freeze()?).collect())
    }

    pub(super) fn spill(&mut self) -> Result<()> {
        Ok(self.state.open().spill()?)
    }

    pub(super) fn spill_oldest(&mut self) -> Result<bool> {
        Ok(self.state.open().spill_oldest()?)
    }

    /// The tables of a checkpoint without the partitions that were forgotten. [`History::restore`] follows.
    pub(super) fn sift(&mut self, tables: Vec<StateTable>, watermark: EventTime) -> Result<Vec<StateTable>> {
        if watermark < EventTime::MAX {
            self.forgotten.pass(watermark, Some(self.length_us));
            self.state.open().columns.watermark = watermark.0;
        }
        self.forgotten.sift_tables(tables)
    }

    pub(super) fn restore(&mut self, tables: &mut RestoredTables) -> Result<()> {
        for rows in tables.take(self.state.layout())? {
            self.state.open().restore(&rows)?;
        }
        Ok(())
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.state.size_bytes()
    }
}

/// Dates back the events of a partition that its next event, at `time`, [shows](crate::leaps) to be from the
/// future. Returns whether there were any; its windows are then gone.
fn correct_future(partitions: &mut Partitions, id: u32, time: i64, tolerance: Tolerance) -> bool {
    let Partition { events, leaps, windows, .. } = &mut partitions.by_id[id as usize];
    let Some(present) = leaps.take_back(time, partitions.watermark, tolerance) else { return false };
    events.date_back(present);
    windows.clear();
    true
}

/// Adds an event to its partition, and returns the time at which it counts. That is not before the others,
/// and is after the watermark, so it does not matter when partitions are forgotten.
fn keep(partitions: &mut Partitions, id: u32, time: i64, row: &[u8], tolerance: Tolerance) -> Result<i64> {
    let earliest = partitions.watermark + 1;
    let Partition { events, leaps, .. } = &mut partitions.by_id[id as usize];
    let newest = events.newest().unwrap_or(i64::MIN);
    let time = time.max(earliest).max(newest);
    leaps.note(newest, time, partitions.watermark, tolerance);
    // An open leap may yet be taken back, so the events before it stay.
    let present = leaps.earliest().map_or(time, |from| from.max(earliest));
    events.evict(present.saturating_sub(partitions.length_us));
    if events.used_bytes() + row.len() > PARTITION_BYTES_MAX {
        let message = "the events of one partition in the history of rules take more than 1 GiB";
        return Err(OperatorError::user("frame-too-large", message));
    }
    events.push(time, row);
    Ok(time)
}

/// Events on their way from the history into windows. Those of many partitions are evaluated at once.
#[derive(Default)]
struct Replay {
    rows: ByteSlices,
    /// For each the position of its partition among those that get windows, and its time.
    places: Vec<(usize, i64)>,
}

impl Replay {
    fn flush(
        &mut self,
        windows: &mut [Vec<Window>],
        aggregates: &[&Aggregate],
        format: &Format,
    ) -> Result<()> {
        if self.places.is_empty() {
            return Ok(());
        }
        let kept = RecordBatch::try_new(Arc::clone(&format.schema), format.codec.decode(self.rows.iter())?)?;
        for (at, aggregate) in aggregates.iter().enumerate() {
            let inputs = aggregate.inputs(&kept)?;
            for (row, (place, time)) in self.places.iter().enumerate() {
                let Some(value) = inputs.value(row) else { continue };
                let window = &mut windows[*place][at];
                window.evict(time.saturating_sub(aggregate.bound.window_us));
                window.add(*time, inputs.key(row), value);
            }
        }
        self.rows.clear();
        self.places.clear();
        Ok(())
    }
}

/// Gives windows to those of these partitions that have none.
fn build_windows(
    partitions: &mut Partitions,
    ids: &[u32],
    aggregates: &[&Aggregate],
    format: &Format,
) -> Result<()> {
    let Some(longest_us) = aggregates.iter().map(|aggregate| aggregate.bound.window_us).max() else {
        return Ok(());
    };
    let lacking = ids.iter().map(|id| *id as usize).filter(|id| partitions.by_id[*id].windows.is_empty());
    let lacking: Vec<usize> = lacking.collect();
    let empty_windows = |_| Vec::from_iter(aggregates.iter().map(|_| Window::default()));
    let mut windows: Vec<Vec<Window>> = lacking.iter().map(empty_windows).collect();
    let mut replay = Replay::default();
    for (place, id) in lacking.iter().enumerate() {
        let events = &partitions.by_id[*id].events;
        let first = events.newest().unwrap_or(i64::MIN).saturating_sub(longest_us);
        for (time, row) in events.iter().skip_while(|(time, _)| *time < first) {
            replay.rows.push(row);
            replay.places.push((place, time));
            if replay.rows.size_bytes() > BATCH_BYTES {
                replay.flush(&mut windows, aggregates, format)?;
            }
        }
    }
    replay.flush(&mut windows, aggregates, format)?;
    lacking.into_iter().zip(windows).for_each(|(id, windows)| partitions.by_id[id].windows = windows);
    Ok(())
}
