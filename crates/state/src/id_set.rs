//! A set of dense ids, one bit each (pure).

use std::ops::Range;

/// Ids that are in the set.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdSet {
    words: Vec<u64>,
}

impl IdSet {
    /// An empty set with room for ids below `bound`.
    pub(crate) fn with_room(bound: usize) -> Self {
        // The operating system gives zeroed memory without touching it, so this costs nothing at a barrier.
        IdSet { words: vec![0; bound.div_ceil(64)] }
    }

    /// Adds an id; whether it was absent.
    #[inline]
    pub(crate) fn insert(&mut self, id: u32) -> bool {
        let (word, bit) = (id as usize / 64, 1 << (id % 64));
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        is_new
    }

    /// Adds a range of ids, 64 at a time.
    pub(crate) fn insert_all(&mut self, ids: Range<u32>) {
        self.words.resize(self.words.len().max((ids.end as usize).div_ceil(64)), 0);
        let mut id = ids.start;
        while id < ids.end {
            let count = (64 - id % 64).min(ids.end - id);
            self.words[id as usize / 64] |= (u64::MAX >> (64 - count)) << (id % 64);
            id += count;
        }
    }

    /// Adds the ids of another set.
    pub(crate) fn insert_set(&mut self, other: &IdSet) {
        self.words.resize(self.words.len().max(other.words.len()), 0);
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word |= other);
    }

    /// The absent ids below `bound`, and perhaps some above it.
    pub(crate) fn complement(&self, bound: usize) -> IdSet {
        let mut words = vec![u64::MAX; bound.div_ceil(64)];
        words.iter_mut().zip(&self.words).for_each(|(word, own)| *word = !own);
        IdSet { words }
    }

    /// Counts the ids.
    pub(crate) fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The ids, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        (0u32..).zip(self.words.iter().copied()).flat_map(|(at, mut word)| {
            std::iter::from_fn(move || {
                let id = (word != 0).then(|| at * 64 + word.trailing_zeros())?;
                word &= word - 1;
                Some(id)
            })
        })
    }

    /// The distance of each id from the one before, in LEB128. A disk format.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (mut bytes, mut last) = (Vec::new(), 0);
        for id in self.iter() {
            let mut gap = id - std::mem::replace(&mut last, id);
            while gap >= 0x80 {
                bytes.push(gap as u8 | 0x80);
                gap >>= 7;
            }
            bytes.push(gap as u8);
        }
        bytes
    }

    /// Reads what [`IdSet::encode`] wrote.
    pub(crate) fn decode(bytes: &[u8]) -> Option<IdSet> {
        let (mut set, mut id, mut shift) = (IdSet::default(), 0u32, 0);
        for byte in bytes {
            id = id.checked_add(u32::from(byte & 0x7f).checked_shl(shift)?)?;
            shift = if *byte < 0x80 { 0 } else { shift + 7 };
            if shift == 0 {
                set.insert(id);
            }
        }
        (shift == 0).then_some(set)
    }

    /// The first id from `from` on that is absent. Skips 64 ids at a time where all are in the set.
    pub(crate) fn next_absent(&self, from: u32) -> u32 {
        let mut word = from as usize / 64;
        let mut absent = !self.words.get(word).copied().unwrap_or(0) & (u64::MAX << (from % 64));
        while absent == 0 {
            word += 1;
            absent = !self.words.get(word).copied().unwrap_or(0);
        }
        word as u32 * 64 + absent.trailing_zeros()
    }

    /// Whether an id is in the set.
    #[inline]
    pub(crate) fn contains(&self, id: u32) -> bool {
        self.words.get(id as usize / 64).is_some_and(|word| word & (1 << (id % 64)) != 0)
    }

    /// Removes an id.
    pub(crate) fn remove(&mut self, id: u32) {
        if let Some(word) = self.words.get_mut(id as usize / 64) {
            *word &= !(1 << (id % 64));
        }
    }

    /// Bytes of memory held.
    pub(crate) fn size_bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn next_absent_id_is_that_of_a_set(
            mut ids in prop::collection::btree_set(0u32..300, 0..300),
            (start, end) in (0u32..300, 0u32..300),
            from in 0u32..320,
        ) {
            let mut set = IdSet::default();
            ids.iter().for_each(|id| _ = set.insert(*id));
            set.insert_all(start..end);
            ids.extend(start..end);
            let expected = (from..).find(|id| !ids.contains(id));
            prop_assert_eq!(Some(set.next_absent(from)), expected);
            let held: BTreeSet<u32> = (0..400).filter(|id| set.contains(*id)).collect();
            prop_assert_eq!(held, ids);
        }
    }
}
