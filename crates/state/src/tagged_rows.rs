//! Blocks of rows on disk that are written once, as they are, and read by their numbers. Each row has a tag
//! by which a reader chooses it. Joins use it for rows that have no index. It does not know what the bytes
//! mean.
//!
//! ```text
//! block    tags | ends | pages; each of them is followed by its checksum
//! tags     a u32 for each row (all numbers are little-endian)
//! ends     where each page ends, a u64 from the beginning of the first
//! page     some rows, each after its length as u32
//! ```
//! So a reader pays four bytes for each row that it does not want, and a page for each that it wants. The
//! format lives as long as the process: it is scratch.

use std::ops::Range;

use crate::blocks::{BlockWriter, DiskBlock};
use crate::disk_rows::checksum;
use crate::{Result, StateError, StateStores};

const PAGE_ROWS: usize = if cfg!(test) { 3 } else { 32 };
const CHECKSUM_BYTES: usize = size_of::<u64>();

/// Writes the blocks of one operator.
pub struct TaggedRowWriter {
    blocks: BlockWriter,
}

/// A block on disk. Cheap to clone.
#[derive(Clone)]
pub struct TaggedRows {
    block: DiskBlock,
    count: usize,
}

/// Rows that were read.
pub struct ReadRows {
    pages: Vec<u8>,
    rows: Vec<Range<usize>>,
    /// How many rows were on the pages that had to be read.
    pub passed: usize,
}

impl ReadRows {
    /// The rows in the order of their numbers.
    pub fn rows(&self) -> Vec<&[u8]> {
        self.rows.iter().map(|row| &self.pages[row.clone()]).collect()
    }
}

/// Adds the checksum of the bytes from `start` on.
fn seal(bytes: &mut Vec<u8>, start: usize) {
    bytes.extend_from_slice(&checksum(&bytes[start..]).to_le_bytes());
}

/// The bytes before a checksum.
fn unsealed(bytes: &[u8]) -> Result<&[u8]> {
    match bytes.split_last_chunk() {
        Some((bytes, sum)) if checksum(bytes) == u64::from_le_bytes(*sum) => Ok(bytes),
        _ => Err(StateError::Damaged),
    }
}

impl TaggedRowWriter {
    /// Writes to this store. It is opened with the first block.
    pub fn new(stores: StateStores) -> Self {
        TaggedRowWriter { blocks: BlockWriter::new(stores) }
    }

    /// Writes a row for each tag.
    ///
    /// **Errors**: the store cannot write; earlier blocks stay as they are.
    pub fn write<'r>(&mut self, tags: &[u32], row: impl Fn(usize) -> &'r [u8]) -> Result<TaggedRows> {
        let (count, lengths) = (tags.len(), (0..tags.len()).map(|at| size_of::<u32>() + row(at).len()));
        let pages = (0..count).step_by(PAGE_ROWS).map(|first| first..count.min(first + PAGE_ROWS));
        let size = pages_at(count) + lengths.sum::<usize>() + pages.len() * CHECKSUM_BYTES;
        let (mut bytes, mut end) = (Vec::with_capacity(size), 0);
        bytes.extend(tags.iter().flat_map(|tag| tag.to_le_bytes()));
        seal(&mut bytes, 0);
        for page in pages.clone() {
            end += page.map(|at| size_of::<u32>() + row(at).len()).sum::<usize>() + CHECKSUM_BYTES;
            bytes.extend_from_slice(&(end as u64).to_le_bytes());
        }
        seal(&mut bytes, ends_at(count));
        for page in pages {
            let start = bytes.len();
            for row in page.map(&row) {
                bytes.extend_from_slice(&(row.len() as u32).to_le_bytes());
                bytes.extend_from_slice(row);
            }
            seal(&mut bytes, start);
        }
        Ok(TaggedRows { block: self.blocks.write(&bytes)?, count })
    }
}

/// Where the ends are in a block of so many rows.
fn ends_at(count: usize) -> usize {
    count * size_of::<u32>() + CHECKSUM_BYTES
}

/// Where its pages are.
fn pages_at(count: usize) -> usize {
    ends_at(count) + count.div_ceil(PAGE_ROWS) * size_of::<u64>() + CHECKSUM_BYTES
}

impl TaggedRows {
    /// The tag of each row.
    ///
    /// **Errors**: the store cannot read, or gives other bytes than were written.
    pub fn tags(&self) -> Result<Vec<u32>> {
        let mut bytes = Vec::new();
        self.block.read_to(0..ends_at(self.count), &mut bytes)?;
        Ok(unsealed(&bytes)?.as_chunks().0.iter().map(|tag| u32::from_le_bytes(*tag)).collect())
    }

    /// Some rows. Neighbouring pages are read at once.
    ///
    /// **Shapes**: numbers in ascending order. **Errors**: as [`TaggedRows::tags`].
    pub fn read(&self, numbers: &[u32]) -> Result<ReadRows> {
        let mut ends = Vec::new();
        self.block.read_to(ends_at(self.count)..pages_at(self.count), &mut ends)?;
        let (ends, _) = unsealed(&ends)?.as_chunks();
        let start_of = |page: usize| {
            let before = page.checked_sub(1).map_or(0, |before| u64::from_le_bytes(ends[before]));
            pages_at(self.count) + before as usize
        };
        let page_of = |number: &u32| *number as usize / PAGE_ROWS;
        let mut read = ReadRows { pages: Vec::new(), rows: Vec::with_capacity(numbers.len()), passed: 0 };
        for near in numbers.chunk_by(|a, b| page_of(b) <= page_of(a) + 1) {
            let (mut at, first, last) = (read.pages.len(), page_of(&near[0]), page_of(&near[near.len() - 1]));
            self.block.read_to(start_of(first)..start_of(last + 1), &mut read.pages)?;
            let mut wanted = near.iter().peekable();
            for page in first..=last {
                let mut rest = unsealed(&read.pages[at..at + start_of(page + 1) - start_of(page)])?;
                let mut number = (page * PAGE_ROWS) as u32;
                while let Some((len, after)) = rest.split_first_chunk() {
                    let len = u32::from_le_bytes(*len) as usize;
                    at += size_of::<u32>() + len;
                    read.rows.extend(wanted.next_if_eq(&&number).map(|_| at - len..at));
                    (rest, number, read.passed) = (&after[len..], number + 1, read.passed + 1);
                }
                at += CHECKSUM_BYTES;
            }
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chosen_rows_come_back_and_files_go_with_their_blocks(
            blocks in prop::collection::vec(
                prop::collection::vec((any::<u32>(), prop::collection::vec(any::<u8>(), 0..9)), 0..20),
                1..5,
            ),
        ) {
            let stores = StateStores::in_memory();
            let mut writer = TaggedRowWriter::new(stores.clone());
            let tags = |rows: &[(u32, Vec<u8>)]| rows.iter().map(|row| row.0).collect::<Vec<_>>();
            let written = blocks.iter().map(|rows| writer.write(&tags(rows), |at| &rows[at].1));
            let written: Vec<TaggedRows> = written.collect::<Result<_>>().expect("the store is there");
            for (block, rows) in written.into_iter().zip(&blocks) {
                prop_assert_eq!(block.tags().expect("it is there"), tags(rows));
                let chosen = (0u32..).zip(rows).filter(|(_, row)| row.0 % 3 == 0);
                let (numbers, expected): (Vec<_>, Vec<_>) = chosen.map(|(at, row)| (at, &row.1[..])).unzip();
                let read = block.read(&numbers).expect("it is there");
                prop_assert_eq!(read.rows(), expected);
                prop_assert!(read.passed <= PAGE_ROWS * numbers.len());
            }
            prop_assert_eq!(stores.size_bytes(), 0);
        }
    }

    #[test]
    fn every_changed_byte_is_noticed() {
        let stores = StateStores::in_memory();
        let block = TaggedRowWriter::new(stores.clone()).write(&[1, 2, 3, 4], |_| b"row").expect("a store");
        let (mut bytes, len) = (Vec::new(), stores.size_bytes() as usize);
        block.block.read_to(0..len, &mut bytes).expect("it is there");
        for at in 0..len {
            bytes[at] ^= 1;
            let block = BlockWriter::new(stores.clone()).write(&bytes).expect("a store");
            let changed = TaggedRows { block, count: 4 };
            assert!(changed.tags().is_err() || changed.read(&[0, 3]).is_err(), "{at}");
            bytes[at] ^= 1;
        }
    }
}
