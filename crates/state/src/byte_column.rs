//! Bytes of any length by id: whole rows, sort keys, encoded values. Columns of keyed state use it. It does
//! not know what the bytes mean (pure).
//!
//! ```text
//! page     values one after the other, each with its id and its length in front
//! ```
//! A value of the same length is written over the old one. Any other value goes to the open page and leaves a
//! hole. A page that is more than half holes is emptied into the open one. So no value costs an allocation of
//! its own, and no write copies more than a page. One arena for all values would stop the stream to close its
//! holes.
//!
//! The last few such pages wait. Values mostly go in the order in which they came, so soon none is left to
//! move.

use crate::{ByteSlices, grown_bytes};

/// Size at which a page is closed. **Units**: bytes.
const PAGE_BYTES: usize = if cfg!(test) { 64 } else { 64 << 10 };
/// Pages that wait to be emptied.
const SPARSE_MAX: usize = if cfg!(test) { 1 } else { 4 };
/// The id and the length in front of each value.
const HEADER_BYTES: usize = 2 * size_of::<u32>();

/// Where the bytes of an id lie.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ByteRange {
    page: u32,
    start: u32,
    len: u32,
}

/// No bytes.
const NOWHERE: ByteRange = ByteRange { page: u32::MAX, start: 0, len: 0 };

#[derive(Clone, Debug, Default)]
struct Page {
    bytes: Vec<u8>,
    /// Bytes that are not holes, with their headers.
    live: usize,
}

impl Page {
    #[inline]
    fn is_sparse(&self) -> bool {
        self.live * 2 < self.bytes.len()
    }
}

/// Bytes by id. An id that was never set has none.
#[derive(Clone, Debug, Default)]
pub struct ByteColumn {
    ranges: Vec<ByteRange>,
    pages: Vec<Page>,
    /// Pages without bytes.
    free: Vec<u32>,
    /// Closed pages that are more than half holes, oldest first.
    sparse: Vec<u32>,
    /// The page for new values, if there is one.
    open: Option<u32>,
    /// Capacity of all pages together.
    capacity: usize,
}

impl ByteColumn {
    /// The bytes of an id, if it has any. They may be empty.
    #[inline]
    pub fn get(&self, id: u32) -> Option<&[u8]> {
        let range = self.ranges.get(id as usize).filter(|range| **range != NOWHERE)?;
        Some(&self.pages[range.page as usize].bytes[range.start as usize..][..range.len as usize])
    }

    /// Reads both ends of the bytes of some ids, so that their cache misses overlap.
    pub fn prefetch(&self, ids: &[u32]) {
        // In one loop, each miss of the bytes would wait for that of their range.
        let starts = ids.iter().filter_map(|id| self.ranges.get(*id as usize));
        std::hint::black_box(starts.fold(0, |all, range| all ^ range.start));
        let ends =
            ids.iter().filter_map(|id| self.get(*id)).filter_map(|own| Some(own.first()? ^ own.last()?));
        std::hint::black_box(ends.fold(0, |all, ends| all ^ ends));
    }

    /// Sets the bytes of an id.
    ///
    /// **Panics**: at 4 GiB.
    #[inline]
    pub fn set(&mut self, id: u32, bytes: &[u8]) {
        if id as usize == self.ranges.len() {
            let range = self.append(id, bytes);
            self.ranges.push(range);
        } else {
            self.replace(id, bytes);
        }
    }

    #[inline]
    fn replace(&mut self, id: u32, bytes: &[u8]) {
        let slot = id as usize;
        if slot >= self.ranges.len() {
            self.ranges.resize(slot + 1, NOWHERE);
        }
        let old = self.ranges[slot];
        if old != NOWHERE && old.len as usize == bytes.len() {
            self.pages[old.page as usize].bytes[old.start as usize..][..bytes.len()].copy_from_slice(bytes);
            return;
        }
        // The hole comes first: emptying a page must not move the old bytes.
        self.ranges[slot] = NOWHERE;
        self.release(old);
        self.ranges[slot] = self.append(id, bytes);
    }

    /// Removes the bytes of an id.
    #[inline]
    pub fn remove(&mut self, id: u32) {
        if let Some(range) = self.ranges.get_mut(id as usize) {
            let old = std::mem::replace(range, NOWHERE);
            self.release(old);
        }
    }

    #[inline]
    fn append(&mut self, id: u32, bytes: &[u8]) -> ByteRange {
        let size = HEADER_BYTES + bytes.len();
        let len = |page: u32| self.pages[page as usize].bytes.len();
        let has_room = |page: &u32| len(*page) == 0 || len(*page) + size <= PAGE_BYTES;
        let open = match self.open.filter(has_room) {
            Some(open) => open,
            None => self.open_page(),
        };
        let page = &mut self.pages[open as usize];
        let before = page.bytes.capacity();
        page.bytes.extend_from_slice(&(u64::from(id) | (bytes.len() as u64) << 32).to_le_bytes());
        let start = u32::try_from(page.bytes.len()).expect("a page is far smaller than 4 GiB");
        page.bytes.extend_from_slice(bytes);
        page.live += size;
        self.capacity += page.bytes.capacity() - before;
        ByteRange {
            page: open,
            start,
            len: u32::try_from(bytes.len()).expect("a value is smaller than 4 GiB"),
        }
    }

    /// Closes the open page and opens another.
    #[cold]
    fn open_page(&mut self) -> u32 {
        let next = self.free.pop().unwrap_or_else(|| {
            self.pages.push(Page::default());
            self.pages.len() as u32 - 1
        });
        let closed = self.open.replace(next);
        // It may have got holes while it was open.
        if let Some(closed) = closed {
            // A column that has filled one page will fill the next: growing it would copy its bytes again.
            let bytes = &mut self.pages[next as usize].bytes;
            bytes.reserve_exact(PAGE_BYTES);
            self.capacity += bytes.capacity();
            if self.pages[closed as usize].is_sparse() {
                self.note_sparse(closed);
            }
        }
        next
    }

    /// Marks these bytes as a hole.
    #[inline]
    fn release(&mut self, old: ByteRange) {
        if old != NOWHERE {
            let page = &mut self.pages[old.page as usize];
            let was_sparse = page.is_sparse();
            page.live -= HEADER_BYTES + old.len as usize;
            if (page.is_sparse() != was_sparse || page.live == 0) && self.open != Some(old.page) {
                self.note_sparse(old.page);
            }
        }
    }

    /// A closed page has become sparse, or has lost its last value.
    #[cold]
    fn note_sparse(&mut self, at: u32) {
        let page = &self.pages[at as usize];
        if page.live == 0 || page.bytes.len() > PAGE_BYTES {
            self.sparse.retain(|sparse| *sparse != at);
            return self.empty(at);
        }
        self.sparse.push(at);
        if self.sparse.len() > SPARSE_MAX {
            let oldest = self.sparse.remove(0);
            self.empty(oldest);
        }
    }

    /// Moves the values of a closed page to the open one.
    fn empty(&mut self, at: u32) {
        let old = std::mem::take(&mut self.pages[at as usize]);
        self.capacity -= old.bytes.capacity();
        let mut rest = if old.live == 0 { &[] } else { old.bytes.as_slice() };
        while let Some((header, after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let [id, len] =
                [0, 4].map(|from| header[from..].first_chunk().map_or(0, |word| u32::from_le_bytes(*word)));
            let start = (old.bytes.len() - after.len()) as u32;
            let (bytes, next) = after.split_at(len as usize);
            if self.ranges[id as usize] == (ByteRange { page: at, start, len }) {
                self.ranges[id as usize] = self.append(id, bytes);
            }
            rest = next;
        }
        self.free.push(at);
    }

    /// The bytes of some ids, numbered anew in this order.
    pub fn select(&self, ids: &[u32]) -> Self {
        let mut selected = ByteColumn::default();
        (0u32..)
            .zip(ids)
            .for_each(|(new, id)| self.get(*id).into_iter().for_each(|bytes| selected.set(new, bytes)));
        selected
    }

    /// Copies the bytes of some ids, skipping those without any.
    pub fn copy(&self, ids: &[u32]) -> ByteSlices {
        let mut copied = ByteSlices::default();
        ids.iter().filter_map(|id| self.get(*id)).for_each(|bytes| copied.push(bytes));
        copied
    }

    /// Bytes of memory held.
    pub fn size_bytes(&self) -> usize {
        let pages = self.pages.capacity() * size_of::<Page>() + self.free.capacity() * size_of::<u32>();
        self.capacity + pages + grown_bytes(&self.ranges)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Like a map, whatever came and went. Holes never take much more memory than the values.
        #[test]
        fn bytes_are_those_that_were_set_last(
            steps in prop::collection::vec(
                (0u32..30, prop::option::weighted(0.8, 0usize..90), any::<u8>()),
                1..400,
            ),
        ) {
            let (mut column, mut model) = (ByteColumn::default(), BTreeMap::new());
            for (id, len, byte) in steps {
                match len {
                    Some(len) => {
                        column.set(id, &vec![byte; len]);
                        model.insert(id, vec![byte; len]);
                    }
                    None => {
                        column.remove(id);
                        model.remove(&id);
                    }
                }
                let found: BTreeMap<u32, Vec<u8>> =
                    (0..40).filter_map(|id| Some((id, column.get(id)?.to_vec()))).collect();
                prop_assert_eq!(&found, &model);
                let live: usize = model.values().map(|bytes| bytes.len() + HEADER_BYTES).sum();
                let held: usize = column.pages.iter().map(|page| page.bytes.len()).sum();
                prop_assert!(held <= 2 * live + 2 * PAGE_BYTES + 100, "{} bytes for {}", held, live);
                prop_assert_eq!(
                    column.capacity,
                    column.pages.iter().map(|page| page.bytes.capacity()).sum::<usize>()
                );
            }
            let ids: Vec<u32> = (0..40).rev().step_by(3).collect();
            let copied: Vec<Vec<u8>> = column.copy(&ids).iter().map(<[u8]>::to_vec).collect();
            prop_assert_eq!(copied, ids.iter().filter_map(|id| model.get(id).cloned()).collect::<Vec<_>>());
            let selected = column.select(&ids);
            for (new, id) in (0u32..).zip(&ids) {
                prop_assert_eq!(selected.get(new), column.get(*id));
            }
        }
    }
}
