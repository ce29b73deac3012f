//! What is kept of one key so that it can run again (pure).
//!
//! Its recent past is cut into **blocks**. A block has the state at its start, and the rows and results up to
//! its end, where the next one starts. The newest block is open and lies in the key's **head**. The others
//! are records of their own, which no step reads unless a late row comes. The head lists the ends of only
//! some of them, so that it stays small. The start of a block leads to the one before it.
//!
//! ```text
//! state    its rows in the operator's table, each as: length (u32) | packed row
//! block    start | end | length of the state | state | entries
//! entry    0 for a row, 1 for a result (u8) | time | length (u32) | packed row
//! head     ran until | due | kept until | unlisted blocks | number of ends | ends | length of the state |
//!          state | open block
//! ```
//! Numbers are little-endian, and have 64 bits unless noted. **Checkpoints have these formats.**

use std::collections::VecDeque;

use weir_state::FOREVER;

use crate::key_records::{Record, take_number};

/// A block is sealed when its entries have this many bytes, and at least as many as a state. So the open
/// blocks of all keys stay small, and states take at most half of a history.
pub(super) const BLOCK_BYTES: usize = if cfg!(test) { 100 } else { 2048 };

/// When memory is short, a block is sealed with this many.
pub(super) const SMALL_BLOCK_BYTES: usize = BLOCK_BYTES / 8;
/// A head skips at most this many blocks in a row in its list of ends.
const UNLISTED_MAX: i64 = if cfg!(test) { 2 } else { 7 };

/// Appends a row to a state.
pub(super) fn push_row(state: &mut Vec<u8>, row: &[u8]) {
    state.extend_from_slice(&(row.len() as u32).to_le_bytes());
    state.extend_from_slice(row);
}

fn take_row<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (row, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(row)
}

/// The packed rows of a state.
pub(super) fn rows_of_state(mut state: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_row(&mut state))
}

fn push_numbers(bytes: &mut Vec<u8>, numbers: impl IntoIterator<Item = i64>) {
    numbers.into_iter().for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
}

/// What an entry of a block is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryKind {
    /// A row of the input, with its event time.
    Row = 0,
    /// A result that was emitted, with its place.
    Result = 1,
}

/// The past of a key after `start`, up to and including `end`.
#[derive(Clone, Default)]
pub(super) struct Block {
    pub(super) start: i64,
    pub(super) end: i64,
    state_length: usize,
    /// The state at the start, then the entries.
    bytes: Vec<u8>,
}

impl Block {
    pub(super) fn new(start: i64, state: &[u8]) -> Block {
        Block { start, end: start, state_length: state.len(), bytes: state.to_vec() }
    }

    /// The state at its start.
    pub(super) fn state(&self) -> &[u8] {
        &self.bytes[..self.state_length]
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.bytes.len() - self.state_length
    }

    /// Rows must come in the order of their times.
    pub(super) fn push(&mut self, kind: EntryKind, time: i64, row: &[u8]) {
        const FRAME_BYTES: usize = 13;
        let needed = FRAME_BYTES + row.len();
        if self.bytes.capacity() - self.bytes.len() < needed {
            // Doubling would leave a third of the memory of all open blocks unused.
            self.bytes.reserve_exact(needed.max(self.bytes.len() / 2));
        }
        self.bytes.push(kind as u8);
        self.bytes.extend_from_slice(&time.to_le_bytes());
        push_row(&mut self.bytes, row);
    }

    /// The time and the bytes of each entry of one kind.
    pub(super) fn entries(&self, wanted: EntryKind) -> impl Iterator<Item = (i64, &[u8])> {
        let mut rest = &self.bytes[self.state_length..];
        let all = std::iter::from_fn(move || {
            let kind = *rest.split_off_first()?;
            Some((kind, take_number(&mut rest)?, take_row(&mut rest)?))
        });
        all.filter(move |(kind, ..)| *kind == wanted as u8).map(|(_, time, row)| (time, row))
    }
}

impl Record for Block {
    fn encode(&self, bytes: &mut Vec<u8>) {
        push_numbers(bytes, [self.start, self.end, self.state_length as i64]);
        bytes.extend_from_slice(&self.bytes);
    }

    fn decode(mut bytes: &[u8]) -> Option<Block> {
        let start = take_number(&mut bytes)?;
        let end = take_number(&mut bytes)?;
        let state_length = usize::try_from(take_number(&mut bytes)?).ok()?;
        (state_length <= bytes.len()).then(|| Block { start, end, state_length, bytes: bytes.to_vec() })
    }

    fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Its clock is the horizon: no late row can fall into it once that has reached its end.
    fn expires(&self) -> i64 {
        self.end
    }
}

/// The present of a key, and where its past is.
#[derive(Clone)]
pub(super) struct Head {
    /// As of `ran_until`. It holds until a row comes or `state_due` is reached.
    pub(super) state: Vec<u8>,
    ran_until: i64,
    pub(super) state_due: i64,
    /// The watermark at which no late row can need its past any more; [`FOREVER`] if it has none.
    pub(super) kept_until: i64,
    /// The ends of some sealed blocks and of the newest one, ascending. The first ones may have expired.
    pub(super) ends: VecDeque<i64>,
    /// No more blocks than this lie between the last two of them.
    unlisted: i64,
    /// Absent while it would have no entries.
    pub(super) open: Option<Block>,
}

impl Default for Head {
    fn default() -> Head {
        Head {
            state: Vec::new(),
            ran_until: i64::MIN,
            state_due: FOREVER,
            kept_until: FOREVER,
            ends: VecDeque::new(),
            unlisted: 0,
            open: None,
        }
    }
}

impl Head {
    pub(super) fn is_empty(&self) -> bool {
        self.state.is_empty() && self.kept_until == FOREVER
    }

    pub(super) fn forget_past(&mut self) {
        self.kept_until = FOREVER;
        self.ends = VecDeque::new();
        self.open = None;
    }

    /// Time goes back when a job goes on after a drain, or its watermark is rewound. The key keeps its state
    /// then, as it would without lateness, and its past begins anew.
    pub(super) fn follow_time(&mut self, reached: i64) {
        if self.ran_until > reached {
            self.forget_past();
            self.ran_until = i64::MIN;
        }
    }

    /// The open block, which is begun if there is none.
    pub(super) fn open_block(&mut self) -> &mut Block {
        self.open.get_or_insert_with(|| Block::new(self.ran_until, &self.state))
    }

    /// Notes that the key has run up to a time, and has its new state. Returns the open block if it is full.
    pub(super) fn finish_run(&mut self, until: i64, lateness_us: i64) -> Option<Block> {
        self.ran_until = until;
        if until == FOREVER {
            self.forget_past();
            return None;
        }
        self.kept_until = until.saturating_add(lateness_us).min(FOREVER - 1);
        let horizon = until.saturating_sub(lateness_us);
        while self.ends.pop_front_if(|end| *end <= horizon).is_some() {}
        self.seal(BLOCK_BYTES)
    }

    /// Whether the open block has so many bytes of entries, and at least as many as a state.
    pub(super) fn can_seal(&self, bytes_min: usize) -> bool {
        self.open.as_ref().is_some_and(|open| open.entry_bytes() >= bytes_min.max(self.state.len()))
    }

    /// Takes the open block if it [can be sealed](Head::can_seal).
    pub(super) fn seal(&mut self, bytes_min: usize) -> Option<Block> {
        let can_seal = self.can_seal(bytes_min);
        let mut sealed = self.open.take_if(|_| can_seal)?;
        sealed.end = self.ran_until;
        if self.unlisted < UNLISTED_MAX {
            self.ends.pop_back();
            self.unlisted += 1;
        } else {
            self.unlisted = 0;
        }
        self.ends.push_back(sealed.end);
        Some(sealed)
    }
}

impl Record for Head {
    const HAS_TIMER: bool = true;

    fn encode(&self, bytes: &mut Vec<u8>) {
        push_numbers(bytes, [self.ran_until, self.state_due, self.kept_until, self.unlisted]);
        push_numbers(bytes, [self.ends.len() as i64]);
        push_numbers(bytes, self.ends.iter().copied());
        push_numbers(bytes, [self.state.len() as i64]);
        bytes.extend_from_slice(&self.state);
        if let Some(open) = &self.open {
            open.encode(bytes);
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<Head> {
        let ran_until = take_number(&mut bytes)?;
        let state_due = take_number(&mut bytes)?;
        let kept_until = take_number(&mut bytes)?;
        let unlisted = take_number(&mut bytes)?;
        let end_count = take_number(&mut bytes)?;
        let ends = (0..end_count).map(|_| take_number(&mut bytes)).collect::<Option<_>>()?;
        let state_length = usize::try_from(take_number(&mut bytes)?).ok()?;
        let (state, open) = bytes.split_at_checked(state_length)?;
        let open = if open.is_empty() { None } else { Some(Block::decode(open)?) };
        Some(Head { state: state.to_vec(), ran_until, state_due, kept_until, ends, unlisted, open })
    }

    fn heap_bytes(&self) -> usize {
        let open = self.open.as_ref().map_or(0, Block::heap_bytes);
        self.state.capacity() + self.ends.capacity() * size_of::<i64>() + open
    }

    fn due(&self) -> i64 {
        self.state_due.min(self.kept_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_lists_every_third_block_and_the_newest() {
        let mut head = Head::default();
        for time in 1..=10 {
            head.open_block().push(EntryKind::Row, time, &[0; BLOCK_BYTES]);
            assert!(head.finish_run(time, 100).is_some());
        }
        assert_eq!(head.ends, [2, 5, 8, 10]);
    }
}
