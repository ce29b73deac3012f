//! What is kept of one key for one call: some words of totals, and the entries of the frame from the oldest
//! to the newest, all in one block (pure). It does not know what words and values mean.
//!
//! ```text
//! | two positions | words | free | entry | entry | entry | free |       entry: tag, step, length, value
//!                                ^ head                  ^ tail
//! ```
//! An entry has only the step from the position of the entry before it. Its tag says how many bytes the step
//! has (3 bits), whether it counts in thousands (1 bit; most times are whole milliseconds), and how long the
//! value is (4 bits). Only a long value has four more bytes for its length. So a row of a week's frame costs
//! five bytes and its argument.
//!
//! Checkpoints hold the number of words and then all this without the free parts, so it is a format on disk.
//! Numbers are little-endian.

use std::ops::Range;

pub(super) const WORD: usize = size_of::<i64>();
/// Before the words of the owner: the position that the step of the oldest entry counts from, and the
/// position of the newest entry.
const BASE: usize = 0;
const NEWEST: usize = 1;
pub(super) const OWN_WORDS: usize = 2;
/// The parts of a tag.
const STEP_BYTES: u8 = 0b111;
const IN_THOUSANDS: u8 = 0b1000;
const LENGTH_SHIFT: u8 = 4;
/// In the place of a length: the length follows in four bytes.
const LONG: usize = 15;
/// No bounded frame is longer than this, and in others positions do not matter.
const STEP_MAX: i64 = (1 << 56) - 1;
/// The most bytes of an entry besides its value.
pub(super) const OVERHEAD_MAX: usize = 12;

/// The words and entries of one key. A new queue has no memory, and all its words are zero.
pub(super) struct Queue<'b> {
    bytes: &'b mut [u8],
    ends: &'b mut Ends,
}

/// Where the entries of a queue begin and end.
#[derive(Clone, Copy, Default)]
pub(super) struct Ends {
    pub(super) head: u32,
    pub(super) tail: u32,
}

/// One entry of a queue.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Where it begins.
    pub(super) start: usize,
    /// Where its value is. The next entry begins at the end of it.
    pub(super) value: Range<usize>,
}

/// The first bytes of a slice as an array; zeros if there are too few.
#[inline]
pub(super) fn first<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or([0; N])
}

impl Ends {
    #[inline]
    pub(super) fn range(self) -> Range<usize> {
        self.head as usize..self.tail as usize
    }
}

impl<'b> Queue<'b> {
    #[inline]
    pub(super) fn new(bytes: &'b mut [u8], ends: &'b mut Ends) -> Self {
        Queue { bytes, ends }
    }

    /// Bytes of the entries.
    #[inline]
    pub(super) fn entry_bytes(&self) -> usize {
        (self.ends.tail - self.ends.head) as usize
    }

    #[inline]
    pub(super) fn head(&self) -> usize {
        self.ends.head as usize
    }

    #[inline]
    pub(super) fn tail(&self) -> usize {
        self.ends.tail as usize
    }

    #[inline]
    pub(super) fn word(&self, index: usize) -> i64 {
        self.own_word(OWN_WORDS + index)
    }

    /// Sets a word. Room was made for it.
    #[inline]
    pub(super) fn set_word(&mut self, index: usize, word: i64) {
        self.set_own_word(OWN_WORDS + index, word);
    }

    #[inline]
    fn own_word(&self, index: usize) -> i64 {
        i64::from_le_bytes(first(self.bytes.get(index * WORD..).unwrap_or_default()))
    }

    #[inline]
    fn set_own_word(&mut self, index: usize, word: i64) {
        self.bytes[index * WORD..][..WORD].copy_from_slice(&word.to_le_bytes());
    }

    #[inline]
    pub(super) fn bytes(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }

    #[inline]
    pub(super) fn bytes_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        &mut self.bytes[range]
    }

    /// The entry that begins here.
    #[inline]
    pub(super) fn entry(&self, start: usize) -> Entry {
        let tag = self.bytes[start];
        let after = start + 1 + usize::from(tag & STEP_BYTES);
        let value = match usize::from(tag >> LENGTH_SHIFT) {
            LONG => after + 4..after + 4 + u32::from_le_bytes(first(&self.bytes[after..])) as usize,
            length => after..after + length,
        };
        Entry { start, value }
    }

    /// The step of the entry that begins here.
    #[inline]
    fn step(&self, start: usize) -> i64 {
        let tag = self.bytes[start];
        let bytes = &self.bytes[start + 1..][..usize::from(tag & STEP_BYTES)];
        let step = bytes.iter().rev().fold(0, |step: i64, byte| step << 8 | i64::from(*byte));
        if tag & IN_THOUSANDS == 0 { step } else { step * 1000 }
    }

    /// The position of the oldest entry: the event time of its row, or the number of the row within its key.
    #[inline]
    pub(super) fn oldest_position(&self) -> Option<i64> {
        (self.ends.head < self.ends.tail).then(|| self.own_word(BASE) + self.step(self.head()))
    }

    /// The position of the newest entry.
    #[inline]
    pub(super) fn newest_position(&self) -> Option<i64> {
        (self.ends.head < self.ends.tail).then(|| self.own_word(NEWEST))
    }

    #[inline]
    pub(super) fn oldest(&self) -> Option<Entry> {
        (self.ends.head < self.ends.tail).then(|| self.entry(self.head()))
    }

    /// All entries, from the oldest on.
    #[inline]
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> {
        let next = |entry: &Entry| (entry.value.end < self.tail()).then(|| self.entry(entry.value.end));
        std::iter::successors(self.oldest(), next)
    }

    /// Removes the oldest entry if its position is before this one. Its value can be read until room is
    /// made for another.
    #[inline]
    pub(super) fn pop_before(&mut self, position: i64) -> Option<Entry> {
        self.set_own_word(BASE, self.oldest_position().filter(|oldest| *oldest < position)?);
        let oldest = self.entry(self.head());
        self.ends.head = oldest.value.end as u32;
        Some(oldest)
    }

    /// Removes the newest entry, which begins here.
    #[inline]
    pub(super) fn pop_newest(&mut self, start: usize) {
        self.set_own_word(NEWEST, self.own_word(NEWEST) - self.step(start));
        self.ends.tail = start as u32;
    }

    /// Adds an entry whose value has two parts. Room was made for it. Positions go back only in an unbounded
    /// frame, after a rewind.
    #[inline]
    pub(super) fn push(&mut self, position: i64, value: &[u8], suffix: &[u8]) {
        if self.ends.head == self.ends.tail {
            [BASE, NEWEST].into_iter().for_each(|index| self.set_own_word(index, position));
        }
        let step = position.saturating_sub(self.own_word(NEWEST)).clamp(0, STEP_MAX);
        self.set_own_word(NEWEST, position);
        let (step, unit) = if step % 1000 == 0 { (step / 1000, IN_THOUSANDS) } else { (step, 0) };
        let (step_bytes, length) = (WORD - step.leading_zeros() as usize / 8, value.len() + suffix.len());
        self.append(&[step_bytes as u8 | unit | (length.min(LONG) as u8) << LENGTH_SHIFT]);
        // There is room for a whole word, and a copy of a fixed length is no call.
        self.append(&step.to_le_bytes());
        self.ends.tail -= (WORD - step_bytes) as u32;
        if length >= LONG {
            self.append(&(length as u32).to_le_bytes());
        }
        if !value.is_empty() {
            self.append(value);
        }
        if !suffix.is_empty() {
            self.append(suffix);
        }
    }

    #[inline]
    fn append(&mut self, bytes: &[u8]) {
        self.bytes[self.ends.tail as usize..][..bytes.len()].copy_from_slice(bytes);
        self.ends.tail += bytes.len() as u32;
    }
}
