//! Tells which keys are surely not in a run: a few bits per key in memory instead of a look-up on disk.
//! `run.rs` asks it.
//!
//! A blocked Bloom filter. It is made for a number of keys. With more keys than its largest size is made for
//! it answers "perhaps" more often, which costs look-ups but no memory.
//!
//! **Source**: F. Putze, P. Sanders, J. Singler, "Cache-, hash- and space-efficient Bloom filters" (2007).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use weir_core::key_hash::mix;

use crate::StateStores;

/// Bits of one block: a cache line, so that a look-up costs one cache miss.
const BLOCK_BITS: usize = 512;
const BLOCK_WORDS: usize = BLOCK_BITS / 64;
/// Keys of one block on average, below the largest size.
const BLOCK_KEYS: usize = 64;
/// Bits that a key sets.
const KEY_BITS: u32 = 4;
/// A large filter takes one part in this many of what is left for all: a table has about as many.
const FILTER_PART: usize = 32;

/// The hashes of keys.
#[derive(Debug)]
pub(super) struct KeyFilter {
    words: Vec<u64>,
    /// Of all filters of the worker.
    all_bytes: Arc<AtomicUsize>,
}

impl Drop for KeyFilter {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(size_of_val(&self.words[..]), Relaxed);
    }
}

/// The bits of a key: a position that is scaled to the number of blocks, and bits in the block.
#[derive(Clone, Copy)]
pub(super) struct FilterBits {
    block: u64,
    bits: u64,
}

impl FilterBits {
    /// Keys of one subtask share the high bits of their hashes, so the hashes are mixed first.
    #[inline]
    pub(super) fn of(hash: u64) -> Self {
        let block = mix(hash ^ 0x9E37_79B9_7F4A_7C15);
        FilterBits { block, bits: mix(block) }
    }

    #[inline]
    fn first_word(self, words: usize) -> usize {
        ((u128::from(self.block) * (words / BLOCK_WORDS) as u128) >> 64) as usize * BLOCK_WORDS
    }

    /// Each with its word in the block.
    #[inline]
    fn in_block(self) -> impl Iterator<Item = (usize, u64)> {
        (0..KEY_BITS).map(move |bit| {
            let bit = (self.bits >> (bit * BLOCK_BITS.ilog2())) as usize % BLOCK_BITS;
            (bit / 64, 1 << (bit % 64))
        })
    }
}

impl KeyFilter {
    /// A filter for at most `count` keys, as far as there is room. No spill frees a filter, so the large ones
    /// of a worker share a bound. With small ones only, each new key beyond some millions was looked for on
    /// disk, however much memory there was.
    pub(super) fn for_keys(count: usize, stores: &StateStores) -> Self {
        let (sizes, all_bytes) = (stores.sizes(), Arc::clone(stores.filter_bytes()));
        let left = sizes.all_filter_bytes.saturating_sub(all_bytes.load(Relaxed));
        let bytes_max = sizes.filter_bytes.max(left / FILTER_PART);
        // A power of two, so that the filter can be halved.
        let blocks =
            count.div_ceil(BLOCK_KEYS).next_power_of_two().min(1 << (bytes_max / (BLOCK_BITS / 8)).ilog2());
        all_bytes.fetch_add(blocks * BLOCK_BITS / 8, Relaxed);
        KeyFilter { words: vec![0; blocks * BLOCK_WORDS], all_bytes }
    }

    /// The filter that had these [words](KeyFilter::words).
    pub(super) fn of_words(words: Vec<u64>, stores: &StateStores) -> Self {
        let all_bytes = Arc::clone(stores.filter_bytes());
        all_bytes.fetch_add(size_of_val(&words[..]), Relaxed);
        KeyFilter { words, all_bytes }
    }

    pub(super) fn words(&self) -> &[u64] {
        &self.words
    }

    /// Reads the blocks of some keys, so that their cache misses overlap.
    #[inline]
    pub(super) fn prefetch(&self, keys: impl Iterator<Item = FilterBits>) {
        let words = keys.map(|bits| self.words[bits.first_word(self.words.len())]);
        std::hint::black_box(words.fold(0, |all, word| all ^ word));
    }

    /// Adds the hashes of the keys of a page.
    pub(super) fn insert_all(&mut self, hashes: &[u64]) {
        let keys: Vec<FilterBits> = hashes.iter().map(|hash| FilterBits::of(*hash)).collect();
        self.prefetch(keys.iter().copied());
        keys.into_iter().for_each(|bits| self.set(bits));
    }

    #[inline]
    fn set(&mut self, bits: FilterBits) {
        let first = bits.first_word(self.words.len());
        let block = &mut self.words[first..][..BLOCK_WORDS];
        bits.in_block().for_each(|(word, bit)| block[word] |= bit);
    }

    /// Whether the key may have been added; `false` is certain.
    #[inline]
    pub(super) fn may_hold(&self, bits: FilterBits) -> bool {
        let block = &self.words[bits.first_word(self.words.len())..][..BLOCK_WORDS];
        bits.in_block().fold(0, |missing, (word, bit)| missing | (bit & !block[word])) == 0
    }

    /// Gives back the memory that `count` keys do not need. No more than these were added.
    pub(super) fn shrink(&mut self, count: usize) {
        // Positions are scaled, so a block of a filter half as large is two neighbours of this one.
        while self.words.len() >= 2 * BLOCK_WORDS && self.words.len() / BLOCK_WORDS / 2 * BLOCK_KEYS >= count
        {
            let pairs = self.words.chunks_exact(2 * BLOCK_WORDS);
            self.words =
                pairs.flat_map(|pair| (0..BLOCK_WORDS).map(|at| pair[at] | pair[BLOCK_WORDS + at])).collect();
            self.all_bytes.fetch_sub(size_of_val(&self.words[..]), Relaxed);
        }
    }

    /// Bytes of memory held.
    pub(super) fn size_bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::StepSizes;
    use crate::store::MemoryStore;

    proptest! {
        /// Every key that was added is found, also when the filter has far more keys than it is made for, or
        /// was halved.
        #[test]
        fn keys_that_were_taken_are_never_denied(
            hashes in prop::collection::vec(any::<u64>(), 0..1000),
            expected in 0usize..1000,
        ) {
            let mut filter = KeyFilter::for_keys(expected, &StateStores::tiny());
            hashes.iter().for_each(|hash| filter.insert_all(&[*hash]));
            prop_assert!(hashes.iter().all(|hash| filter.may_hold(FilterBits::of(*hash))));
            filter.shrink(hashes.len());
            prop_assert!(hashes.iter().all(|hash| filter.may_hold(FilterBits::of(*hash))));
            prop_assert!(filter.size_bytes() <= StepSizes::TINY.filter_bytes);
        }
    }

    #[test]
    fn large_filters_share_a_bound_and_give_their_part_back() {
        let sizes = StepSizes { all_filter_bytes: 1 << 20, ..StepSizes::TINY };
        let stores = StateStores::of_sizes(|| Ok(Arc::new(MemoryStore::default())), sizes);
        let mut filters: Vec<_> = (0..1000).map(|_| KeyFilter::for_keys(1 << 20, &stores)).collect();
        let large = filters.iter().map(KeyFilter::size_bytes).filter(|bytes| *bytes > sizes.filter_bytes);
        assert!((1 << 19..=1 << 20).contains(&large.sum::<usize>()));
        filters[0].shrink(1);
        drop(filters);
        assert_eq!(stores.filter_bytes().load(Relaxed), 0);
    }

    #[test]
    fn most_other_keys_are_denied() {
        let keys = (2 * BLOCK_KEYS) as u64;
        let filter_for = |count: usize| {
            let mut filter = KeyFilter::for_keys(count, &StateStores::tiny());
            // Hashes as one subtask of many sees them: the high bits are the same.
            (0..keys).for_each(|key| filter.insert_all(&[mix(key) >> 8]));
            filter
        };
        let wrong = |filter: &KeyFilter| {
            (keys..101 * keys).filter(|key| filter.may_hold(FilterBits::of(mix(*key) >> 8))).count() as u64
        };
        let mut large = filter_for(2 * keys as usize);
        large.shrink(keys as usize);
        for filter in [filter_for(keys as usize), large] {
            assert_eq!(filter.size_bytes(), 2 * BLOCK_BITS / 8);
            assert!(wrong(&filter) <= 6 * keys, "{} of {} are wrong", wrong(&filter), 100 * keys);
        }
    }
}
