//! Builds a [`SlotIndex`] of many entries at once, after a restore. It knows entries only by their ids.
//!
//! One by one, each entry would wait for a cache line. So they are first put side by side in the region of
//! their homes, which writes few places of memory in order, and then spread region by region.
//!
//! The whole job stands still meanwhile, and its other tasks may have nothing to restore. So a large index is
//! built in parts, on several threads. What a look-up finds does not depend on their number.

use parking_lot::Mutex;

use super::{SlotIndex, id_of, slots_for, word};

/// So many slots stay in the cache of a core.
const REGION_SLOTS: usize = if cfg!(test) { 128 } else { 64 * 1024 };
/// Pairs of entries with one hash that are compared together.
const TWINS_AT_ONCE: usize = 64;
/// An odd number of cache lines.
const STAGGER_SLOTS: usize = 9 * 8;
/// With fewer entries, a part is done about as fast as a thread is started and has its caches filled.
const PART_ENTRIES_MIN: usize = 512 * 1024;
/// Each part writes to all regions, and memory is not much faster for more threads.
const PARTS_MAX: usize = 4;
/// Slots in the smallest page of memory.
const PAGE_SLOTS: usize = 512;

/// What a region holds while it is filled, as bits. Looking at its slots one by one takes a branch that
/// cannot be foreseen for every entry.
#[derive(Default)]
struct RegionMarks {
    used: Vec<u64>,
    /// By the low bits of hashes; eight for each slot.
    hashes: Vec<u8>,
}

impl RegionMarks {
    /// An empty region of so many slots, a power of two.
    fn begin(&mut self, size: usize) {
        (self.used, self.hashes) = (vec![0; size.div_ceil(64)], vec![0; size]);
    }

    /// Notes a hash. Whether it may have come before; `false` is certain.
    #[inline]
    fn may_repeat(&mut self, hash: usize) -> bool {
        let (at, bit) = ((hash / 8) & (self.hashes.len() - 1), 1 << (hash % 8));
        let before = self.hashes[at];
        self.hashes[at] |= bit;
        before & bit != 0
    }

    /// The first free slot from `home` on, which is used from now on. It may lie behind the region.
    #[inline]
    fn take_free(&mut self, home: usize) -> Option<usize> {
        let mut at = home / 64;
        let mut free = !self.used[at] & (u64::MAX << (home % 64));
        while free == 0 {
            at += 1;
            free = !*self.used.get(at)?;
        }
        self.used[at] |= free.isolate_lowest_one();
        Some(at * 64 + free.trailing_zeros() as usize)
    }
}

impl SlotIndex {
    /// The index of the ids below `count`. `None` if two of them are equal.
    pub(crate) fn of_hashes(
        count: usize,
        hash_of: impl Fn(u32) -> u64 + Sync,
        are_equal: impl Fn(u32, u32) -> bool + Sync,
    ) -> Option<Self> {
        let mut part_count = (count / PART_ENTRIES_MIN).clamp(1, PARTS_MAX);
        if part_count > 1 {
            part_count = part_count.min(std::thread::available_parallelism().map_or(1, usize::from));
        }
        build(count, hash_of, are_equal, 1 << part_count.ilog2())
    }
}

/// Does each part, on a thread of its own where one can be started. The results are in their order.
fn in_parallel<P: Send, R: Send>(parts: Vec<P>, work: impl Fn(usize, P) -> R + Sync) -> Vec<R> {
    let (count, done) = (parts.len(), Mutex::new(Vec::new()));
    let waiting = Mutex::new(parts.into_iter().enumerate());
    let next = || waiting.lock().next();
    let work_on = || {
        while let Some((number, part)) = next() {
            let result = work(number, part);
            done.lock().push((number, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..count {
            // Without it, the others do its part.
            let _ = std::thread::Builder::new().name("weir-index".to_owned()).spawn_scoped(scope, work_on);
        }
        work_on();
    });
    let mut done = done.into_inner();
    done.sort_unstable_by_key(|(number, _)| *number);
    done.into_iter().map(|(_, result)| result).collect()
}

/// How an index is cut: into regions, and each of them into a share for each part. All are powers of two.
#[derive(Clone, Copy)]
struct Regions {
    shift: u32,
    slot_count: usize,
    share_slots: usize,
}

impl Regions {
    #[inline]
    fn home(&self, slot: u64) -> usize {
        ((slot >> 32) as u32 >> self.shift) as usize
    }

    /// Where a share has its first entry. Regions fill at one pace: begun at their first slots, they would
    /// share a few sets of the cache.
    fn first_place(&self, region: usize) -> usize {
        (region * STAGGER_SLOTS) & (self.share_slots - 1)
    }

    /// Puts entries into the shares of one part. Returns how many each has, and those that found no room.
    fn gather(&self, shares: Vec<&mut [u64]>, slots: impl Iterator<Item = u64>) -> (Vec<usize>, Vec<u64>) {
        let (mut wrapped, mut free): (Vec<_>, Vec<_>) = (0..)
            .zip(shares)
            .map(|(region, share)| share.split_at_mut(self.first_place(region)))
            .map(|(wrapped, first)| (wrapped.iter_mut(), first.iter_mut()))
            .unzip();
        let (mut left, shift) = (Vec::new(), 32 + self.shift + self.slot_count.ilog2());
        for slot in slots {
            let region = slot.unbounded_shr(shift) as usize;
            if free[region].len() == 0 {
                free[region] = std::mem::take(&mut wrapped[region]);
            }
            match free[region].next() {
                Some(place) => *place = slot,
                None => left.push(slot),
            }
        }
        let counts =
            free.iter().zip(&wrapped).map(|(free, wrapped)| self.share_slots - free.len() - wrapped.len());
        (counts.collect(), left)
    }

    /// Moves the entries of the regions from `first` on to their homes. `counts` are those of all parts.
    /// Returns the entries that belong behind their region, or `None` if two are equal.
    fn spread(
        &self,
        (first, slots): (usize, &mut [u64]),
        counts: &[Vec<usize>],
        are_equal: &impl Fn(u32, u32) -> bool,
    ) -> Option<Vec<u64>> {
        // Entries with one hash are compared many at a time, so that the cache misses for their keys overlap.
        let mut twins: Vec<(u32, u32)> = Vec::new();
        let has_equal = |twins: &mut Vec<_>| twins.drain(..).fold(false, |any, (a, b)| any | are_equal(a, b));
        let (mut own, mut marks, mut left) = (Vec::new(), RegionMarks::default(), Vec::new());
        for (number, region) in (first..).zip(slots.chunks_mut(self.slot_count)) {
            for (share, counts) in region.chunks(self.share_slots).zip(counts) {
                let ((wrapped, first), count) = (share.split_at(self.first_place(number)), counts[number]);
                own.extend_from_slice(&first[..count.min(first.len())]);
                own.extend_from_slice(&wrapped[..count.saturating_sub(first.len())]);
            }
            region.fill(0);
            marks.begin(self.slot_count);
            for slot in own.drain(..) {
                let home = self.home(slot) & (self.slot_count - 1);
                if marks.may_repeat((slot >> 32) as usize) {
                    let passed = region[home..].iter().take_while(|other| **other != 0);
                    let same = passed.filter(|other| **other >> 32 == slot >> 32);
                    twins.extend(same.map(|other| (id_of(*other), id_of(slot))));
                    if twins.len() >= TWINS_AT_ONCE && has_equal(&mut twins) {
                        return None;
                    }
                }
                match marks.take_free(home).and_then(|free| region.get_mut(free)) {
                    Some(free) => *free = slot,
                    None => left.push(slot),
                }
            }
        }
        (!has_equal(&mut twins)).then_some(left)
    }
}

/// [`SlotIndex::of_hashes`] in so many parts, a power of two.
fn build(
    count: usize,
    hash_of: impl Fn(u32) -> u64 + Sync,
    are_equal: impl Fn(u32, u32) -> bool + Sync,
    part_count: usize,
) -> Option<SlotIndex> {
    let mut index = SlotIndex::default();
    index.grow(slots_for(count));
    let slot_count = REGION_SLOTS.min(index.slots.len());
    let regions = Regions { shift: index.shift, slot_count, share_slots: slot_count / part_count };
    let part_slots = (index.slots.len() / part_count).max(slot_count);
    if part_count > 1 {
        // Threads that meet at a new page would each have the kernel clear it.
        let touch = |slot: &mut u64| *slot = std::hint::black_box(0);
        let parts = index.slots.chunks_mut(part_slots).collect();
        in_parallel(parts, |_, slots: &mut [u64]| slots.iter_mut().step_by(PAGE_SLOTS).for_each(touch));
    }
    let mut shares: Vec<Vec<&mut [u64]>> = (0..part_count).map(|_| Vec::new()).collect();
    for (number, share) in index.slots.chunks_mut(regions.share_slots).enumerate() {
        shares[number % part_count].push(share);
    }
    let gathered = in_parallel(shares, |part, shares| {
        let [start, end] = [part, part + 1].map(|part| (count * part / part_count) as u32);
        regions.gather(shares, (start..end).map(|id| word(hash_of(id), id)))
    });
    let (counts, mut left): (Vec<_>, Vec<_>) = gathered.into_iter().unzip();
    let spread = in_parallel(index.slots.chunks_mut(part_slots).collect(), |part, slots| {
        regions.spread((part * part_slots / slot_count, slots), &counts, &are_equal)
    });
    left.extend(spread.into_iter().collect::<Option<Vec<_>>>()?);
    index.len = count - left.iter().map(Vec::len).sum::<usize>();
    let is_new = |slot: u64| {
        let id = id_of(slot);
        index.find_or_insert(slot >> 32, |other| are_equal(other, id), || id) == id
    };
    left.into_iter().flatten().all(is_new).then_some(index)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Also where hashes have few bits, so that regions overflow and runs wrap around the end.
        #[test]
        fn index_that_is_built_at_once_finds_all_and_notices_a_key_twice(
            count in 1u64..400, bits in 1u32..33, high in any::<u32>(), twice in any::<prop::sample::Index>(),
            part_bits in 0u32..3,
        ) {
            let hash = |key: &u64| (weir_core::key_hash::mix(*key) << (32 - bits)) ^ u64::from(high);
            let built = |keys: &[u64]| {
                let are_equal = |a: u32, b: u32| keys[a as usize] == keys[b as usize];
                build(keys.len(), |id| hash(&keys[id as usize]), are_equal, 1 << part_bits)
            };
            let mut keys: Vec<u64> = (0..count).collect();
            let mut index = built(&keys).expect("the keys differ");
            prop_assert_eq!(index.len(), keys.len());
            prop_assert_eq!(index.size_bytes(), SlotIndex::bytes_for(keys.len()));
            for key in &keys {
                prop_assert_eq!(index.find(hash(key), |id| u64::from(id) == *key), Some(*key as u32));
                prop_assert!(index.remove(hash(key), *key as u32));
            }
            prop_assert_eq!(index.ids().count(), 0);
            keys.push(*twice.get(&keys));
            prop_assert!(built(&keys).is_none());
        }
    }
}
