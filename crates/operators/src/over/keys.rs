//! What `over` keeps of each key: the time of its newest row, how many rows it has had, and a queue per call
//! (pure). A key is forgotten when the watermark has passed its newest row by the horizon. A row that comes
//! more than the horizon after that row begins anew, so results do not depend on when keys are forgotten.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, BinaryArray, Int64Array};
use arrow_buffer::OffsetBuffer;
use arrow_schema::DataType;
use weir_core::batch::{EventTimeArray, event_time_type};
use weir_operator_api::Result;
use weir_state::expiry::TOUCHED;
use weir_state::keyed::CopiedColumns;
use weir_state::layout::Column;
use weir_state::{Expiry, KeyedColumns, StateError};

use super::blocks::Blocks;
use super::call::{Arguments, Call, Pass};
use super::distinct::Indexes;
use super::undo::{Journal, Undo, Undos, put_bytes, take_bytes};
use crate::leaps::Tolerance;
use crate::rewind::REWOUND;

/// The frames of all keys.
pub(super) struct Frames {
    /// Per key the time of its newest row, and how many rows it has had: none for unknown keys.
    pub(super) newest: Vec<(i64, i64)>,
    /// Those of each call, and after them those of each gap.
    pub(super) calls: Vec<Queues>,
    pub(super) undos: Undos,
    /// Tells the journals of these calls from those of a job with others. Only where rows with times count on
    /// arrival is there one, and a last column in the table for the undos.
    calls_digest: Option<i64>,
    expiry: Expiry,
    pub(super) horizon_us: Option<i64>,
    /// The watermark up to which all rows have been processed.
    pub(super) now: i64,
}

/// The queues of one call, by key.
pub(super) struct Queues {
    pub(super) blocks: Blocks,
    pub(super) indexes: Indexes,
}

/// The rows of a batch with their keys.
pub(super) struct KeyedRows {
    pub(super) ids: Vec<u32>,
    /// Event times that never go back within a key.
    pub(super) times: Vec<i64>,
    /// The number of each row within its key, from 1. The frames of a key are empty before its first row.
    pub(super) numbers: Vec<i64>,
}

impl Queues {
    /// Gives a key the queue that has this form in a checkpoint.
    fn set(&mut self, id: u32, written: &[u8]) {
        self.blocks.read(id, written);
        self.indexes.remove(id);
    }

    fn column(&self, ids: &[u32]) -> weir_state::Result<ArrayRef> {
        let (mut bytes, mut offsets) = (Vec::new(), vec![0]);
        for id in ids {
            self.blocks.write(*id, &mut bytes);
            offsets.push(i32::try_from(bytes.len()).map_err(StateError::other)?);
        }
        Ok(Arc::new(BinaryArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), None)?))
    }
}

impl Frames {
    /// No keys yet. `word_counts` has one number per call, and per gap.
    pub(super) fn new(
        word_counts: impl Iterator<Item = usize>,
        horizon_us: Option<i64>,
        calls_digest: Option<i64>,
        tolerance: Tolerance,
    ) -> Self {
        let queues = |word_count| Queues { blocks: Blocks::new(word_count), indexes: Indexes::default() };
        let calls = word_counts.map(queues).collect();
        Frames {
            newest: Vec::new(),
            calls,
            undos: Undos::new(tolerance),
            calls_digest,
            expiry: Expiry::default(),
            horizon_us,
            now: i64::MIN,
        }
    }

    /// The columns of a checkpoint between the key and the queues.
    pub(super) fn own_columns() -> [Column; 2] {
        [Column::new(TOUCHED, event_time_type()), Column::new("rows", DataType::Int64)]
    }

    /// Counts rows for their keys.
    pub(super) fn count(&mut self, ids: &[u32], mut times: Vec<i64>) -> KeyedRows {
        let mut numbers = Vec::with_capacity(ids.len());
        for (id, time) in ids.iter().zip(&mut times) {
            let number;
            (*time, number) = self.count_row(*id, *time);
            numbers.push(number);
        }
        KeyedRows { ids: ids.to_vec(), times, numbers }
    }

    /// Counts rows and notes their leaps, up to the first row that takes a leap back. A key gets a journal
    /// with its first open leap. Its queues have none of these rows yet, so all of them must be logged.
    pub(super) fn count_on_arrival(&mut self, ids: &[u32], event_times: &[i64]) -> KeyedRows {
        let mut times = Vec::with_capacity(ids.len());
        let mut numbers = Vec::with_capacity(ids.len());
        let watermark = self.now;
        let tolerance = self.undos.tolerance;
        for (&id, &event_time) in ids.iter().zip(event_times) {
            if self
                .undos
                .journal(id)
                .is_some_and(|journal| journal.leaps.are_refuted_by(event_time, watermark, tolerance))
            {
                break;
            }
            let previous = self.newest[id as usize];
            let (time, number) = self.count_row(id, event_time);
            if tolerance.separates(time, watermark) || self.undos.get(id).is_some() {
                self.note_for_undo(id, previous, time);
            }
            times.push(time);
            numbers.push(number);
        }
        KeyedRows { ids: ids[..times.len()].to_vec(), times, numbers }
    }

    /// Returns the time and number of a row. One that is older than the watermark or than the newest row of
    /// its key gets that time: only rows that leave on arrival can be.
    #[inline]
    fn count_row(&mut self, id: u32, event_time: i64) -> (i64, i64) {
        let previous = self.newest[id as usize];
        let mut time = event_time.max(self.now + 1);
        if previous.1 == 0 {
            self.set_timer(id, time);
        } else {
            time = time.max(previous.0);
        }
        let counted = (time, self.number_after(previous, time));
        self.newest[id as usize] = counted;
        counted
    }

    /// The number of a row at `time` that follows a row with this time and number.
    #[inline]
    pub(super) fn number_after(&self, (newest, count): (i64, i64), time: i64) -> i64 {
        if time > self.end_of(newest) { 1 } else { count + 1 }
    }

    fn note_for_undo(&mut self, id: u32, previous: (i64, i64), time: i64) {
        let watermark = self.now;
        let tolerance = self.undos.tolerance;
        let newest = if previous.1 == 0 { i64::MIN } else { previous.0 };
        if tolerance.separates(time, newest.max(watermark)) && self.undos.journal(id).is_none() {
            let has_frames = previous.1 > 0 && self.end_of(newest) > watermark;
            let queues = if has_frames { self.copy_queues(id) } else { Vec::new() };
            self.undos.get_or_insert(id).journal = Some(Journal { queues, previous, ..Journal::default() });
        }
        let Some(undo) = self.undos.get_mut(id) else { return };
        if let Some(journal) = &mut undo.journal {
            journal.leaps.note(newest, time, watermark, tolerance);
        }
        undo.dated_back.take_if(|dated| time > dated.greatest_time);
        if let Some(dated) = &mut undo.dated_back {
            dated.version += 1;
        }
    }

    /// Leads rows through all calls. Returns the columns of the calls.
    ///
    /// **Errors**: those of [`Call::run`].
    pub(super) fn run(
        &mut self,
        calls: &[Call],
        rows: &KeyedRows,
        arguments: &[Arguments],
        pass: Pass,
    ) -> Result<Vec<ArrayRef>> {
        let (frames, gaps) = self.calls.split_at_mut(calls.len());
        let mut gaps = gaps.iter_mut().map(|queues| &mut queues.blocks);
        let results = calls.iter().zip(frames).zip(arguments).map(|((call, queues), arguments)| {
            let recent = if call.has_gap() { gaps.next() } else { None };
            call.run(queues, recent, rows, arguments, pass)
        });
        results.collect()
    }

    /// All queues of a key as bytes.
    pub(super) fn copy_queues(&self, id: u32) -> Vec<u8> {
        let mut copy = Vec::new();
        let mut written = Vec::new();
        for call in &self.calls {
            written.clear();
            call.blocks.write(id, &mut written);
            put_bytes(&mut copy, Some(&written));
        }
        copy
    }

    /// Gives a key the queues of a copy, or empty ones for no bytes.
    pub(super) fn set_queues(&mut self, id: u32, mut copy: &[u8]) {
        for call in &mut self.calls {
            call.set(id, take_bytes(&mut copy).unwrap_or_default());
        }
    }

    /// The time of a key in the table, by which it expires. It never goes back.
    pub(super) fn greatest_time(&self, id: u32) -> i64 {
        let dated_back = self.undos.get(id).and_then(|undo| undo.dated_back);
        dated_back.map_or(self.newest[id as usize].0, |dated| dated.greatest_time)
    }

    /// All rows up to this watermark have been processed. Returns the next keys to forget, found among at
    /// most `count` timers, and whether there are more.
    pub(super) fn expire(&mut self, watermark: i64, count: usize) -> (Vec<u32>, bool) {
        self.now = watermark;
        let mut gone = Vec::new();
        for _ in 0..count {
            let Some(id) = self.expiry.pop_due(watermark) else { break };
            match (self.greatest_time(id), self.newest[id as usize].1) {
                (_, 0) => {}
                (newest, _) if self.end_of(newest) <= watermark => gone.push(id),
                (newest, _) => self.set_timer(id, newest),
            }
        }
        (gone, self.expiry.is_due(watermark))
    }

    /// The last time at which a key with this newest row is known.
    #[inline]
    fn end_of(&self, newest: i64) -> i64 {
        self.horizon_us.map_or(i64::MAX, |horizon| newest.saturating_add(horizon))
    }

    fn set_timer(&mut self, id: u32, newest: i64) {
        if self.horizon_us.is_some() {
            self.expiry.set(id, self.end_of(newest));
        }
    }
}

impl KeyedColumns for Frames {
    fn resize(&mut self, bound: usize) {
        self.newest.resize(bound, (0, 0));
        self.calls.iter_mut().for_each(|call| call.blocks.resize(bound));
    }

    fn holds(&self, id: u32) -> bool {
        self.newest[id as usize].1 > 0
    }

    fn remove(&mut self, id: u32) {
        self.newest[id as usize] = (0, 0);
        self.undos.remove(id);
        for call in &mut self.calls {
            call.blocks.clear(id);
            call.indexes.remove(id);
        }
    }

    fn select(&self, ids: &[u32]) -> Self {
        let word_counts = self.calls.iter().map(|call| call.blocks.word_count);
        let mut selected = Frames::new(word_counts, self.horizon_us, self.calls_digest, self.undos.tolerance);
        selected.now = self.now;
        selected.resize(ids.len());
        let mut written = Vec::new();
        for (new, old) in (0u32..).zip(ids) {
            let newest = self.newest[*old as usize];
            selected.newest[new as usize] = newest;
            selected.set_timer(new, newest.0);
            selected.undos.set(new, self.undos.get(*old).cloned(), self.now);
            for (to, from) in selected.calls.iter_mut().zip(&self.calls) {
                written.clear();
                from.blocks.write(*old, &mut written);
                to.set(new, &written);
            }
        }
        selected
    }

    fn copy(&self, ids: &[u32]) -> weir_state::Result<CopiedColumns> {
        let newest = || ids.iter().map(|id| self.newest[*id as usize]);
        let times = EventTimeArray::from_iter_values(ids.iter().map(|id| self.greatest_time(*id)));
        let mut columns: Vec<ArrayRef> = vec![
            Arc::new(times.with_data_type(event_time_type())),
            Arc::new(Int64Array::from_iter_values(newest().map(|(_, count)| count))),
        ];
        for call in &self.calls {
            columns.push(call.column(ids)?);
        }
        if let Some(digest) = self.calls_digest {
            let undo = |id: &u32| Some(self.undos.get(*id)?.to_bytes(self.newest[*id as usize].0, digest));
            columns.push(Arc::new(ids.iter().map(undo).collect::<BinaryArray>()));
        }
        Ok(Box::new(move || Ok(columns)))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        let times = columns[0].as_primitive::<TimestampMicrosecondType>();
        let counts = columns[1].as_primitive::<Int64Type>();
        let queues: Vec<&BinaryArray> = columns[2..].iter().map(AsArray::as_binary).collect();
        let undos = self.calls_digest.zip(queues.last());
        for (row, id) in ids.iter().enumerate() {
            let touched = times.value(row);
            let (undo, time) = undos
                .filter(|(_, undos)| undos.is_valid(row) && touched != REWOUND)
                .map(|(digest, undos)| Undo::from_bytes(undos.value(row), touched, digest))
                .unzip();
            // Of two rows of a key, the one with the greater triple is the newer one.
            let stored = (touched, undo.as_ref().map_or(0, Undo::version), counts.value(row));
            let known_version = self.undos.get(*id).map_or(0, Undo::version);
            let known = (self.greatest_time(*id), known_version, self.newest[*id as usize].1);
            // A rewind has taken the time of a key, but its rows go on counting.
            let is_rewound = touched == REWOUND || known.0 == REWOUND;
            let is_older = if is_rewound { stored.2 <= known.2 } else { stored <= known };
            if self.end_of(touched) <= self.now || self.holds(*id) && is_older {
                continue;
            }
            self.newest[*id as usize] = (time.unwrap_or(touched), counts.value(row));
            self.set_timer(*id, touched);
            self.undos.set(*id, undo, self.now);
            for (call, column) in self.calls.iter_mut().zip(&queues) {
                // A call that was added since the checkpoint begins empty.
                call.set(*id, if column.is_null(row) { &[] } else { column.value(row) });
            }
        }
        Ok(())
    }

    fn newest_version(&self) -> Option<i64> {
        Some(0)
    }

    fn size_bytes(&self) -> usize {
        let of_call = |call: &Queues| call.blocks.size_bytes() + call.indexes.size_bytes();
        let own = self.newest.capacity() * size_of::<(i64, i64)>() + self.expiry.size_bytes();
        own + self.undos.size_bytes() + self.calls.iter().map(of_call).sum::<usize>()
    }

    fn bytes_of(&self, id: u32) -> usize {
        let queue_bytes: usize = self.calls.iter().map(|call| call.blocks.bytes_of(id)).sum();
        queue_bytes + self.undos.get(id).map_or(0, Undo::size_bytes)
    }

    fn now(&self) -> i64 {
        self.now
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        ids.iter().map(|id| self.end_of(self.greatest_time(*id))).max().unwrap_or(i64::MIN)
    }

    fn is_expired(&self, columns: &[ArrayRef], row: usize) -> bool {
        self.end_of(columns[0].as_primitive::<TimestampMicrosecondType>().value(row)) <= self.now
    }
}
