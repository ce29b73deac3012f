//! The memory of the queues of one call: a block for each key (pure). It does not know what is in them.
//!
//! ```text
//! chunk:  | key, queue | key, queue | key, queue | free |       all blocks of a chunk have one size
//! ```
//! Blocks of one size lie side by side: the last one moves into the place of one that is freed. The frames of
//! a million keys grow through the same sizes at the same time. When each had an allocation of its own, the
//! few that stayed behind kept the allocator's pages of every size: half as much again as all queues.

use std::ops::Range;

use weir_operator_api::{OperatorError, Result};

use super::queue::{Ends, OVERHEAD_MAX, OWN_WORDS, Queue, WORD, first};

/// **Units**: bytes.
const CHUNK: usize = if cfg!(test) { 1024 } else { 16 * 1024 };
/// A larger block is a chunk of its own.
const SHARED_MAX: usize = if cfg!(test) { 256 } else { 1024 };
/// A block of up to this size stays with its id when the queue is emptied. Where keys come and go, making and
/// freeing their blocks cost more than all that was done in them.
const KEPT_MAX: usize = 80;
/// The sizes of blocks are multiples of this.
const SIZE_STEP: usize = 16;
/// The id of its key is in front of each queue.
const ID_BYTES: usize = size_of::<u32>();
/// Chunks of so many bytes stay in the cache of a core.
const CACHED_BYTES: usize = if cfg!(test) { CHUNK } else { 1 << 20 };
/// A column of a checkpoint holds no more than 2 GiB.
const BYTES_MAX: usize = 1 << 30;

/// Where the queue of a key is. One without a block is in the first chunk, which is empty.
#[derive(Clone, Copy, Default)]
struct Place {
    chunk: u32,
    start: u32,
    capacity: u32,
    ends: Ends,
}

/// The blocks of one size. All chunks but the last are full.
#[derive(Clone, Default)]
struct SameSize {
    chunks: Vec<u32>,
    count: usize,
}

/// The queues of one call, by key.
pub(super) struct Blocks {
    /// How many words of its owner each queue begins with.
    pub(super) word_count: usize,
    places: Vec<Place>,
    chunks: Vec<Box<[u8]>>,
    free_chunks: Vec<u32>,
    /// The chunk that became empty last. A single key that changes its size then allocates nothing.
    spare: Option<Box<[u8]>>,
    /// By size, in steps.
    sizes: Vec<SameSize>,
    chunk_bytes: usize,
}

impl Place {
    /// Bytes of the queue. A new one has none, also in a block that was kept.
    #[inline]
    fn len(&self) -> usize {
        if self.ends.tail == 0 { 0 } else { self.capacity as usize }
    }

    /// These bytes of the queue, within its chunk.
    #[inline]
    fn at(&self, bytes: Range<usize>) -> Range<usize> {
        self.start as usize + bytes.start..self.start as usize + bytes.end
    }
}

impl Blocks {
    pub(super) fn new(word_count: usize) -> Self {
        let (places, free_chunks, sizes) = Default::default();
        let chunks = vec![Box::default()];
        Blocks { word_count, places, chunks, free_chunks, spare: None, sizes, chunk_bytes: 0 }
    }

    pub(super) fn resize(&mut self, bound: usize) {
        self.places.resize(bound, Place::default());
    }

    /// Bytes of memory held.
    pub(super) fn size_bytes(&self) -> usize {
        let chunks = self.chunks.capacity() * (size_of::<Box<[u8]>>() + size_of::<u32>());
        self.places.capacity() * size_of::<Place>() + chunks + self.chunk_bytes
    }

    pub(super) fn bytes_of(&self, id: u32) -> usize {
        self.places[id as usize].len()
    }

    #[inline]
    pub(super) fn open(&mut self, id: u32) -> Queue<'_> {
        let place = &mut self.places[id as usize];
        let bytes = &mut self.chunks[place.chunk as usize][place.at(0..place.len())];
        Queue::new(bytes, &mut place.ends)
    }

    /// Reads the words and both ends of the queues of some keys, so that their cache misses overlap.
    pub(super) fn prefetch(&self, ids: &[u32]) {
        if self.chunk_bytes <= CACHED_BYTES {
            return;
        }
        let places = || ids.iter().map(|id| &self.places[*id as usize]);
        std::hint::black_box(places().fold(0, |all, place| all ^ place.chunk ^ place.ends.tail));
        let bytes = places().flat_map(|place| {
            let chunk = &self.chunks[place.chunk as usize];
            [0, place.ends.head, place.ends.tail].map(|at| chunk.get((place.start + at) as usize))
        });
        std::hint::black_box(bytes.fold(0, |all, byte| all ^ byte.unwrap_or(&0)));
    }

    /// Makes the queue of a key a new one.
    #[inline]
    pub(super) fn clear(&mut self, id: u32) {
        let place = &mut self.places[id as usize];
        place.ends = Ends::default();
        if place.capacity as usize > KEPT_MAX {
            self.free(id);
        }
    }

    fn free(&mut self, id: u32) {
        let place = std::mem::take(&mut self.places[id as usize]);
        self.release(place);
    }

    /// Makes room for the words, and for an entry with a value of this length if there is one. Returns how
    /// far the entries have moved towards the front.
    ///
    /// **Errors**: `frame-too-large`.
    #[inline]
    pub(super) fn reserve(&mut self, id: u32, value: Option<usize>) -> Result<usize> {
        let (place, added) = (&self.places[id as usize], value.map_or(0, |length| OVERHEAD_MAX + length));
        if place.ends.tail == 0 && added <= BYTES_MAX {
            self.begin(id, added);
        } else if place.ends.tail as usize + added > place.capacity as usize {
            return self.move_entries(id, added);
        }
        Ok(0)
    }

    /// Gives a new queue its words, and room for so many bytes.
    #[inline]
    fn begin(&mut self, id: u32, added: usize) {
        let word_bytes = self.word_bytes();
        if (self.places[id as usize].capacity as usize) < word_bytes + added {
            self.free(id);
            self.places[id as usize] = self.allocate(id, word_bytes + added);
        }
        let place = &mut self.places[id as usize];
        self.chunks[place.chunk as usize][place.at(0..word_bytes)].fill(0);
        place.ends = Ends { head: word_bytes as u32, tail: word_bytes as u32 };
    }

    /// Moves the entries to the front, of this block or of another. At least a sixteenth is free afterwards,
    /// so that each byte is moved a bounded number of times.
    fn move_entries(&mut self, id: u32, added: usize) -> Result<usize> {
        let (old, word_bytes) = (self.places[id as usize], self.word_bytes());
        let entries = old.ends.range();
        let needed = word_bytes + entries.len() + added;
        if needed > BYTES_MAX {
            let message = "the rows of one key in the frame of one call take more than 1 GiB";
            return Err(OperatorError::user("frame-too-large", message));
        }
        // Only a large block costs an allocation.
        let most = if needed > SHARED_MAX { 2 * needed } else { needed + entries.len() / 4 + 2 * SIZE_STEP };
        let fits = (needed + entries.len() / 16..=most).contains(&(old.capacity as usize));
        let new = if fits { old } else { self.allocate(id, needed + entries.len() / 8) };
        self.copy((old.chunk, old.at(0..word_bytes)), (new.chunk, new.start as usize));
        self.copy((old.chunk, old.at(entries.clone())), (new.chunk, new.start as usize + word_bytes));
        let ends = Ends { head: word_bytes as u32, tail: (word_bytes + entries.len()) as u32 };
        self.places[id as usize] = Place { ends, ..new };
        if !fits {
            self.release(old);
        }
        Ok(entries.start - word_bytes)
    }

    /// Appends the form that the queue of a key has in a checkpoint.
    pub(super) fn write(&self, id: u32, out: &mut Vec<u8>) {
        let place = &self.places[id as usize];
        if place.len() > 0 {
            let chunk = &self.chunks[place.chunk as usize];
            out.push(self.word_count as u8);
            out.extend_from_slice(&chunk[place.at(0..self.word_bytes())]);
            out.extend_from_slice(&chunk[place.at(place.ends.range())]);
        }
    }

    /// Makes what [`Blocks::write`] wrote the queue of a key.
    pub(super) fn read(&mut self, id: u32, written: &[u8]) {
        self.free(id);
        let Some((word_count, bytes)) = written.split_first() else { return };
        let place = self.allocate(id, bytes.len());
        self.chunks[place.chunk as usize][place.at(0..bytes.len())].copy_from_slice(bytes);
        let head = (OWN_WORDS + usize::from(*word_count)) * WORD;
        self.places[id as usize] =
            Place { ends: Ends { head: head as u32, tail: bytes.len() as u32 }, ..place };
    }

    #[inline]
    fn word_bytes(&self) -> usize {
        (OWN_WORDS + self.word_count) * WORD
    }

    /// A block for a key, with room for at least so many bytes. It has any content.
    fn allocate(&mut self, id: u32, bytes: usize) -> Place {
        let size = (ID_BYTES + bytes).next_multiple_of(SIZE_STEP);
        let (chunk, offset) = if size > SHARED_MAX { (self.add_chunk(size), 0) } else { self.append(size) };
        self.chunks[chunk as usize][offset..][..ID_BYTES].copy_from_slice(&id.to_le_bytes());
        let (start, capacity) = ((offset + ID_BYTES) as u32, (size - ID_BYTES) as u32);
        Place { chunk, start, capacity, ends: Ends::default() }
    }

    /// Adds a block after all others of its size. Returns its chunk, and where it begins there.
    fn append(&mut self, size: usize) -> (u32, usize) {
        let (class, per_chunk) = (size / SIZE_STEP, CHUNK / size);
        self.sizes.resize(self.sizes.len().max(class + 1), SameSize::default());
        let index = self.sizes[class].count;
        if index.is_multiple_of(per_chunk) {
            let chunk = self.add_chunk(CHUNK);
            self.sizes[class].chunks.push(chunk);
        }
        self.sizes[class].count += 1;
        (self.sizes[class].chunks[index / per_chunk], index % per_chunk * size)
    }

    /// Frees a block that is no longer the place of a key.
    fn release(&mut self, freed: Place) {
        let size = ID_BYTES + freed.capacity as usize;
        if freed.capacity == 0 {
            return;
        } else if size > SHARED_MAX {
            return self.drop_chunk(freed.chunk);
        }
        let (same, per_chunk) = (&mut self.sizes[size / SIZE_STEP], CHUNK / size);
        same.count -= 1;
        let (chunk, offset) = (same.chunks[same.count / per_chunk], same.count % per_chunk * size);
        same.chunks.truncate(same.count.div_ceil(per_chunk));
        let hole = (freed.chunk, freed.start as usize - ID_BYTES);
        if hole != (chunk, offset) {
            let id = u32::from_le_bytes(first(&self.chunks[chunk as usize][offset..]));
            self.copy((chunk, offset..offset + size), hole);
            let moved = &mut self.places[id as usize];
            (moved.chunk, moved.start) = (freed.chunk, freed.start);
        }
        if offset == 0 {
            self.drop_chunk(chunk);
        }
    }

    fn add_chunk(&mut self, size: usize) -> u32 {
        let chunk = self.spare.take_if(|spare| spare.len() == size).unwrap_or_else(|| vec![0; size].into());
        let number = self.free_chunks.pop().unwrap_or_else(|| {
            self.chunks.push(Box::default());
            self.chunks.len() as u32 - 1
        });
        self.chunks[number as usize] = chunk;
        self.chunk_bytes += size;
        number
    }

    fn drop_chunk(&mut self, number: u32) {
        let chunk = std::mem::take(&mut self.chunks[number as usize]);
        self.chunk_bytes -= chunk.len();
        self.free_chunks.push(number);
        if chunk.len() == CHUNK {
            self.spare = Some(chunk);
        }
    }

    /// Copies bytes of a chunk to a place in the same or in another.
    fn copy(&mut self, (from, bytes): (u32, Range<usize>), (to, start): (u32, usize)) {
        match self.chunks.get_disjoint_mut([from as usize, to as usize]) {
            Ok([from, to]) => to[start..][..bytes.len()].copy_from_slice(&from[bytes]),
            Err(_) => self.chunks[from as usize].copy_within(bytes, start),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(weir_testkit::cases(30))]
        /// Each step adds a value to the queue of a key, of which only the newest ones stay.
        #[test]
        fn queues_keep_their_entries_while_blocks_move_and_leave_no_holes(
            steps in prop::collection::vec((0u32..24, 0usize..40, 0usize..30), 0..400),
        ) {
            let (mut blocks, mut model) = (Blocks::new(1), vec![VecDeque::new(); 24]);
            blocks.resize(model.len());
            for (position, (id, length, staying)) in (0i64..).zip(steps) {
                let (kept, value) = (&mut model[id as usize], vec![position as u8; length]);
                if staying == 0 {
                    blocks.clear(id);
                    kept.clear();
                }
                kept.drain(..kept.len().saturating_sub(staying)).for_each(|_| {
                    blocks.open(id).pop_before(position);
                });
                blocks.reserve(id, Some(length)).expect("it is small");
                prop_assert_eq!(blocks.open(id).word(0), if kept.is_empty() { 0 } else { id.into() });
                blocks.open(id).set_word(0, id.into());
                blocks.open(id).push(position, &value, &[]);
                kept.push_back(value);
            }
            for (id, kept) in (0..).zip(&model) {
                let queue = blocks.open(id);
                prop_assert!(queue.entries().map(|entry| queue.bytes(entry.value)).eq(kept));
            }
            (0..24).for_each(|id| blocks.clear(id));
            prop_assert!(blocks.places.iter().all(|place| place.capacity as usize <= KEPT_MAX));
            (0..24).for_each(|id| blocks.free(id));
            prop_assert_eq!(blocks.chunk_bytes, 0);
        }
    }
}
