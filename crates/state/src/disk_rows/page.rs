//! Some rows of a keyed table as the bytes of one page, sorted by the hashes of their keys (pure). `run.rs`
//! writes and reads pages. They do not know what the bytes of a row mean.
//!
//! ```text
//! page     checksum of all that follows (u64; all numbers are little-endian), count, width of a key,
//!          width of the rest of a row (u32 each), count hashes (u64), ends, bytes
//! ends     only where rows have different widths, which a key width of u32::MAX says: per row the ends of
//!          its key and of its rest
//! bytes    per row its key, then its rest: the columns after the key
//! ```
//! The format is scratch: only the binary that wrote a page reads it.

use weir_core::key_hash::mix;

use crate::{Result, StateError};

/// The width of a key in pages whose rows have different widths.
const VARYING: u32 = u32::MAX;
const CHECKSUM_BYTES: usize = size_of::<u64>();
const HEADER_BYTES: usize = CHECKSUM_BYTES + 12;
const HASH_BYTES: usize = size_of::<u64>();
const ENDS_BYTES: usize = 2 * size_of::<u32>();

/// A row: the hash of its key, its key, and the columns after the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageRow<'a> {
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
    pub(super) after_key: &'a [u8],
}

/// Adds a word to a sum. The odd factor and the rotation lose no bits, so a single change always shows.
#[inline(always)]
fn add(sum: u64, word: &[u8]) -> u64 {
    let word = word.first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
    (sum ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29)
}

/// Finds out when a disk gives back other bytes than were written.
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    let steps = bytes.chunks_exact(4 * size_of::<u64>());
    let last = steps.remainder();
    // Four sums, so that the processor need not wait for one of them.
    let (mut a, mut b, mut c, mut d) = (1, 2, 3, 4);
    for step in steps {
        (a, b, c, d) = (add(a, step), add(b, &step[8..]), add(c, &step[16..]), add(d, &step[24..]));
    }
    let sum = [a, b, c, d].iter().fold(bytes.len() as u64, |sum, part| mix(sum ^ part));
    let (words, last) = last.as_chunks::<8>();
    let sum = words.iter().fold(sum, |sum, word| add(sum, word));
    mix(sum ^ last.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

/// Collects the rows of a page.
#[derive(Debug, Default)]
pub(super) struct PageWriter {
    hashes: Vec<u64>,
    ends: Vec<(u32, u32)>,
    bytes: Vec<u8>,
    /// The widths of the key and the rest, if all rows have the same.
    widths: Option<(u32, u32)>,
}

impl PageWriter {
    /// Adds a row after the others.
    #[inline]
    pub(super) fn push(&mut self, row: PageRow<'_>) {
        let widths = (row.key.len() as u32, row.after_key.len() as u32);
        match self.hashes.is_empty() {
            true => self.widths = Some(widths),
            false => self.widths = self.widths.filter(|known| *known == widths),
        }
        self.hashes.push(row.hash);
        self.bytes.extend_from_slice(row.key);
        let key_end = self.bytes.len() as u32;
        self.bytes.extend_from_slice(row.after_key);
        self.ends.push((key_end, self.bytes.len() as u32));
    }

    /// About how large the page is.
    #[inline]
    pub(super) fn size(&self) -> usize {
        HEADER_BYTES + self.hashes.len() * HASH_BYTES + self.bytes.len()
    }

    /// The hashes of the rows.
    pub(super) fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// Writes the page and begins the next one.
    pub(super) fn finish(&mut self, page: &mut Vec<u8>) {
        let start = page.len();
        page.extend_from_slice(&[0; CHECKSUM_BYTES]);
        let (key_width, after_key_width) = self.widths.unwrap_or((VARYING, 0));
        [self.hashes.len() as u32, key_width, after_key_width]
            .iter()
            .for_each(|n| page.extend_from_slice(&n.to_le_bytes()));
        self.hashes.iter().for_each(|hash| page.extend_from_slice(&hash.to_le_bytes()));
        if key_width == VARYING {
            let ends = self.ends.iter().flat_map(|(key, after_key)| [key, after_key]);
            ends.for_each(|end| page.extend_from_slice(&end.to_le_bytes()));
        }
        page.extend_from_slice(&self.bytes);
        let checksum = checksum(&page[start + CHECKSUM_BYTES..]).to_le_bytes();
        page[start..start + CHECKSUM_BYTES].copy_from_slice(&checksum);
        self.hashes.clear();
        self.ends.clear();
        self.bytes.clear();
    }
}

/// The rows of a page.
#[derive(Debug)]
pub(super) struct Page<B> {
    page: B,
    count: usize,
    /// The widths of the key and the rest, if all rows have the same.
    widths: Option<(usize, usize)>,
    /// Where the bytes of rows begin.
    start: usize,
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> usize {
    bytes[at..].first_chunk().map_or(0, |word| u32::from_le_bytes(*word) as usize)
}

impl<B: AsRef<[u8]>> Page<B> {
    /// Reads what [`PageWriter::finish`] made.
    ///
    /// **Errors**: anything else.
    pub(super) fn read(page: B) -> Result<Self> {
        let bytes = page.as_ref();
        let sum = bytes.first_chunk().map(|sum| u64::from_le_bytes(*sum));
        if bytes.len() < HEADER_BYTES || sum != Some(checksum(&bytes[CHECKSUM_BYTES..])) {
            return Err(StateError::Damaged);
        }
        let [count, key_width, after_key_width] = [0, 4, 8].map(|at| u32_at(bytes, CHECKSUM_BYTES + at));
        let widths = Some((key_width, after_key_width)).filter(|_| key_width != VARYING as usize);
        let of_row = if widths.is_some() { HASH_BYTES } else { HASH_BYTES + ENDS_BYTES };
        let start = HEADER_BYTES + count * of_row;
        Ok(Page { page, count, widths, start })
    }

    /// How many rows there are, at least one.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    #[inline]
    pub(super) fn hash(&self, row: usize) -> u64 {
        let bytes = &self.page.as_ref()[HEADER_BYTES + row * HASH_BYTES..];
        bytes.first_chunk().map_or(0, |hash| u64::from_le_bytes(*hash))
    }

    /// Where the ends of a row are, in a page that has them.
    #[inline]
    fn ends_at(&self, row: usize) -> usize {
        HEADER_BYTES + self.count * HASH_BYTES + row * ENDS_BYTES
    }

    /// Where the bytes of a row end.
    #[inline]
    fn end(&self, row: usize) -> usize {
        match self.widths {
            Some((key, after_key)) => self.start + (row + 1) * (key + after_key),
            None => self.start + u32_at(self.page.as_ref(), self.ends_at(row) + size_of::<u32>()),
        }
    }

    /// A row.
    #[inline]
    pub(super) fn row_at(&self, row: usize) -> PageRow<'_> {
        let bytes = self.page.as_ref();
        let (start, end) = (if row == 0 { self.start } else { self.end(row - 1) }, self.end(row));
        let middle = match self.widths {
            Some((key, _)) => start + key,
            None => self.start + u32_at(bytes, self.ends_at(row)),
        };
        PageRow { hash: self.hash(row), key: &bytes[start..middle], after_key: &bytes[middle..end] }
    }

    /// All rows.
    pub(super) fn rows(&self) -> impl Iterator<Item = PageRow<'_>> {
        (0..self.count).map(|row| self.row_at(row))
    }

    /// The columns after a key, if the key is here.
    #[inline]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            if self.hash(middle) < hash { low = middle + 1 } else { high = middle }
        }
        // Different keys may have one hash.
        let same = (low..self.count).map(|row| self.row_at(row)).take_while(|row| row.hash == hash);
        same.into_iter().find(|row| row.key == key).map(|row| row.after_key)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Rows come back as they were written and are found by hash and key: with one width or many, and
        /// with hashes that collide. A page that is cut off or changed is refused.
        #[test]
        fn rows_are_found_as_they_were_written(
            rows in prop::collection::btree_map(
                (0u64..9, prop::collection::vec(0u8..3, 0..4)),
                prop::collection::vec(any::<u8>(), 0..3),
                1..40,
            ),
            width in prop_oneof![Just(None), Just(Some(3usize))],
            (at, bit) in (any::<prop::sample::Index>(), 0u32..8),
        ) {
            let fit = |bytes: &[u8]| {
                bytes.iter().chain(&[0; 3]).take(width.unwrap_or(bytes.len())).copied().collect::<Vec<u8>>()
            };
            let rows: BTreeMap<(u64, Vec<u8>), Vec<u8>> =
                rows.iter().map(|((hash, key), after_key)| ((*hash, fit(key)), fit(after_key))).collect();
            let mut writer = PageWriter::default();
            for round in 0..2 {
                rows.iter().for_each(|((hash, key), after_key)| {
                    writer.push(PageRow { hash: *hash, key, after_key })
                });
                let mut bytes = Vec::new();
                writer.finish(&mut bytes);
                let page = Page::read(bytes.as_slice()).expect("it was written so");
                let expected: Vec<PageRow<'_>> = rows
                    .iter()
                    .map(|((hash, key), after_key)| PageRow { hash: *hash, key, after_key })
                    .collect();
                prop_assert_eq!(page.rows().collect::<Vec<_>>(), expected, "round {}", round);
                for ((hash, key), after_key) in &rows {
                    prop_assert_eq!(page.find(*hash, key), Some(after_key.as_slice()));
                    prop_assert_eq!(page.find(*hash + 100, key), None);
                    prop_assert_eq!(page.find(*hash, &[7; 5]), None);
                }
                let length = bytes.len();
                prop_assert!(Page::read(&bytes[..length - 1]).is_err());
                bytes[at.index(length)] ^= 1 << bit;
                prop_assert!(Page::read(&bytes[..]).is_err());
            }
        }
    }
}
