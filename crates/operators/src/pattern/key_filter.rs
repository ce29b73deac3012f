//! Says of most keys without state that they have none, from their hash alone (pure). The operator uses it to
//! drop rows that can begin nothing, before their keys are looked up: in most streams that is nearly all
//! rows.
//!
//! It has one bit for many keys. Bits stay when keys go, so it is built anew when enough were set.

use weir_core::key_hash::mix;

/// Bits for each key that it has room for. At most one in eight of them is set.
const BITS_PER_KEY: usize = 16;
const KEYS_MIN: usize = if cfg!(test) { 4 } else { 4096 };

#[derive(Default)]
pub(super) struct KeyFilter {
    words: Vec<u64>,
    /// How many more bits may be set before it is built anew.
    room: usize,
}

impl KeyFilter {
    /// Whether it must be built before it is asked.
    pub(super) fn is_stale(&self) -> bool {
        self.room == 0
    }

    /// Notes that keys have got state that it does not know of.
    pub(super) fn invalidate(&mut self) {
        self.room = 0;
    }

    /// Begins anew with the hashes of all keys that have state, which are at most `count`.
    pub(super) fn build(&mut self, hashes: impl Iterator<Item = u64>, count: usize) {
        let keys = count.max(KEYS_MIN).next_power_of_two();
        self.words = vec![0; keys * BITS_PER_KEY / 64];
        hashes.for_each(|hash| self.insert(hash));
        self.room = keys;
    }

    #[inline]
    pub(super) fn insert(&mut self, hash: u64) {
        let (word, bit) = self.place(hash);
        self.room = self.room.saturating_sub(usize::from(self.words[word] & bit == 0));
        self.words[word] |= bit;
    }

    #[inline]
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        let (word, bit) = self.place(hash);
        self.words[word] & bit != 0
    }

    /// The keys of a subtask agree in the bits that choose key groups, so the hash is mixed once more.
    #[inline]
    fn place(&self, hash: u64) -> (usize, u64) {
        let mixed = mix(hash);
        ((mixed >> 6) as usize & (self.words.len() - 1), 1 << (mixed & 63))
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }
}
