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
use weir_state::expiry::TOUCHED;
use weir_state::keyed::CopiedColumns;
use weir_state::layout::Column;
use weir_state::{Expiry, KeyedColumns, StateError};

use super::blocks::Blocks;
use super::distinct::Indexes;
use crate::rewind::REWOUND;

/// The frames of all keys.
pub(super) struct Frames {
    /// Per key the time of its newest row, and how many rows it has had: none for unknown keys. Of two rows
    /// of a key in a checkpoint the greater pair is the newer one.
    newest: Vec<(i64, i64)>,
    /// Those of each call, and after them those of each gap.
    pub(super) calls: Vec<Queues>,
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
    pub(super) fn new(word_counts: impl Iterator<Item = usize>, horizon_us: Option<i64>) -> Self {
        let queues = |word_count| Queues { blocks: Blocks::new(word_count), indexes: Indexes::default() };
        let calls = word_counts.map(queues).collect();
        Frames { newest: Vec::new(), calls, expiry: Expiry::default(), horizon_us, now: i64::MIN }
    }

    /// The columns of a checkpoint between the key and the queues.
    pub(super) fn own_columns() -> [Column; 2] {
        [Column::new(TOUCHED, event_time_type()), Column::new("rows", DataType::Int64)]
    }

    /// Counts rows for their keys. A row that is older than the watermark or than the newest row of its key
    /// gets that time: only rows that leave on arrival can be.
    pub(super) fn count(&mut self, ids: &[u32], mut times: Vec<i64>) -> KeyedRows {
        let mut numbers = Vec::with_capacity(ids.len());
        for (id, time) in ids.iter().zip(&mut times) {
            let (newest, mut count) = self.newest[*id as usize];
            *time = (*time).max(self.now + 1);
            if count == 0 {
                self.set_timer(*id, *time);
            } else if *time > self.end_of(newest) {
                count = 0;
            } else {
                *time = newest.max(*time);
            }
            self.newest[*id as usize] = (*time, count + 1);
            numbers.push(count + 1);
        }
        KeyedRows { ids: ids.to_vec(), times, numbers }
    }

    /// All rows up to this watermark have been processed. Returns the next keys to forget, found among at
    /// most `count` timers, and whether there are more.
    pub(super) fn expire(&mut self, watermark: i64, count: usize) -> (Vec<u32>, bool) {
        self.now = watermark;
        let mut gone = Vec::new();
        for _ in 0..count {
            let Some(id) = self.expiry.pop_due(watermark) else { break };
            match self.newest[id as usize] {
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
        for call in &mut self.calls {
            call.blocks.clear(id);
            call.indexes.remove(id);
        }
    }

    fn select(&self, ids: &[u32]) -> Self {
        let mut selected = Frames::new(self.calls.iter().map(|call| call.blocks.word_count), self.horizon_us);
        selected.now = self.now;
        selected.resize(ids.len());
        let mut written = Vec::new();
        for (new, old) in (0u32..).zip(ids) {
            let newest = self.newest[*old as usize];
            selected.newest[new as usize] = newest;
            selected.set_timer(new, newest.0);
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
        let times = EventTimeArray::from_iter_values(newest().map(|(time, _)| time));
        let mut columns: Vec<ArrayRef> = vec![
            Arc::new(times.with_data_type(event_time_type())),
            Arc::new(Int64Array::from_iter_values(newest().map(|(_, count)| count))),
        ];
        for call in &self.calls {
            columns.push(call.column(ids)?);
        }
        Ok(Box::new(move || Ok(columns)))
    }

    fn restore(&mut self, ids: &[u32], columns: &[ArrayRef]) -> weir_state::Result<()> {
        let times = columns[0].as_primitive::<TimestampMicrosecondType>();
        let counts = columns[1].as_primitive::<Int64Type>();
        let queues: Vec<&BinaryArray> = columns[2..].iter().map(AsArray::as_binary).collect();
        for (row, id) in ids.iter().enumerate() {
            let newest = (times.value(row), counts.value(row));
            let known = self.newest[*id as usize];
            // A rewind has taken the time of a key, but its rows go on counting.
            let is_rewound = newest.0 == REWOUND || known.0 == REWOUND;
            let is_older = if is_rewound { newest.1 <= known.1 } else { newest <= known };
            if self.end_of(newest.0) <= self.now || self.holds(*id) && is_older {
                continue;
            }
            self.newest[*id as usize] = newest;
            self.set_timer(*id, newest.0);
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
        own + self.calls.iter().map(of_call).sum::<usize>()
    }

    fn bytes_of(&self, id: u32) -> usize {
        self.calls.iter().map(|call| call.blocks.bytes_of(id)).sum()
    }

    fn now(&self) -> i64 {
        self.now
    }

    fn expiry_of(&self, ids: &[u32]) -> i64 {
        ids.iter().map(|id| self.end_of(self.newest[*id as usize].0)).max().unwrap_or(i64::MIN)
    }

    fn is_expired(&self, columns: &[ArrayRef], row: usize) -> bool {
        self.end_of(columns[0].as_primitive::<TimestampMicrosecondType>().value(row)) <= self.now
    }
}
