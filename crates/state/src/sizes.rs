//! How large the steps are in which state is copied, forgotten, sorted and written. Each step holds up the
//! stream, so each has a bound. Every part of this crate, and operators with steps of their own, ask here.
//!
//! The sizes come with the store and are no constants. So tests of operators run with [`StepSizes::TINY`],
//! where a handful of keys meets every boundary that ten million keys meet with [`StepSizes::USUAL`].

/// Bounds of single steps.
#[derive(Clone, Copy, Debug)]
pub struct StepSizes {
    /// With fewer entries, copying all of them at the barrier takes less than a millisecond.
    pub shared_min: usize,
    /// Entries that are copied at once for a checkpoint while the stream waits: takes less than a
    /// millisecond.
    pub copied_at_once: usize,
    /// A step ends when it has this many bytes, however few entries they are. Entries alone were counted
    /// once: some thousand long texts would have been more than a column can hold.
    pub bytes_at_once: usize,
    /// The same for a step that copies for a checkpoint. Blocks of 8 MiB come from the system, which cleared
    /// new pages for every step.
    pub copied_bytes_at_once: usize,
    /// Keys that are forgotten at once.
    pub forgotten_at_once: usize,
    /// Keys that are sorted at once.
    pub sorted_at_once: usize,
    /// Keys and bytes that go to disk at once while the stream waits. Smaller parts are compacted more often.
    pub spilled_at_once: (usize, usize),
    /// With fewer ids than this, free ones are not worth a smaller table.
    pub sparse_min: usize,
    /// A filter of spilled keys serves about a key per byte. Each may have this many bytes.
    pub filter_bytes: usize,
    /// They may be larger as long as all of a worker together have fewer than this many.
    pub all_filter_bytes: usize,
    /// State goes to disk when it is more than one part in this many of what rows on disk cost in memory.
    pub worth_part: usize,
    /// A key with more bytes is not read and written whole: see [`crate::OrderedEntries`].
    /// May be `usize::MAX`.
    pub large_key_bytes: usize,
    /// The least of [`StepSizes::whole_key_bytes`], which grows with the memory of the worker.
    pub whole_key_bytes_min: usize,
    /// A smaller table is read from its checkpoint in a moment, and keeps no rows to be rolled back.
    pub rollback_bytes_min: usize,
    /// Those rows may take so many percent of the bytes of their table. More take about as long as reading.
    pub undo_percent: usize,
}

impl StepSizes {
    /// For jobs.
    pub const USUAL: StepSizes = StepSizes {
        shared_min: 8 * 1024,
        copied_at_once: 8 * 1024,
        bytes_at_once: 8 << 20,
        copied_bytes_at_once: 1 << 20,
        forgotten_at_once: 16 * 1024,
        sorted_at_once: 64 * 1024,
        spilled_at_once: (512 * 1024, 64 << 20),
        sparse_min: 16 * 1024,
        filter_bytes: 2 << 20,
        all_filter_bytes: 0,
        worth_part: 4,
        large_key_bytes: 64 << 10,
        whole_key_bytes_min: 0,
        rollback_bytes_min: 16 << 20,
        undo_percent: 12,
    };

    /// For tests.
    pub const TINY: StepSizes = StepSizes {
        shared_min: 1,
        copied_at_once: 2,
        bytes_at_once: 60,
        copied_bytes_at_once: 60,
        forgotten_at_once: 3,
        sorted_at_once: 3,
        spilled_at_once: (2, 200),
        sparse_min: 8,
        filter_bytes: 256,
        all_filter_bytes: 0,
        worth_part: usize::MAX,
        large_key_bytes: 100,
        whole_key_bytes_min: 0,
        rollback_bytes_min: 0,
        undo_percent: 5000,
    };

    /// A key with more bytes is split also while memory is free. A whole key is faster, but a checkpoint
    /// copies all of it when it has changed.
    pub fn whole_key_bytes(&self) -> usize {
        self.large_key_bytes.saturating_mul(256).max(self.whole_key_bytes_min)
    }

    /// For a worker whose store may hold so many bytes of memory.
    pub(crate) fn of_store(memory: usize) -> Self {
        // The row of a key must stay far below the 2 GiB of a column.
        StepSizes { all_filter_bytes: memory, whole_key_bytes_min: memory.min(512 << 20), ..StepSizes::USUAL }
    }

    /// Cuts entries into steps that are copied at once.
    pub(crate) fn copy_steps<'i>(
        &self,
        ids: &'i [u32],
        size_of: impl Fn(&u32) -> usize,
    ) -> impl Iterator<Item = &'i [u32]> {
        steps(ids, (self.copied_at_once, self.copied_bytes_at_once), size_of)
    }
}

/// Bytes of memory that a vector holds which never gets shorter. The system gives a large one its pages when
/// they are first written, so most of the room that it has doubled to takes none.
pub fn grown_bytes<T>(vector: &Vec<T>) -> usize {
    const ROOM_BYTES_MAX: usize = 8 << 20;
    (vector.capacity() * size_of::<T>()).min(size_of_val(vector.as_slice()) + ROOM_BYTES_MAX)
}

/// Cuts a list into steps of at most `count` items. A step also ends with the item that brings it to `bytes`.
pub fn steps<T>(
    items: &[T],
    (count, bytes): (usize, usize),
    size_of: impl Fn(&T) -> usize,
) -> impl Iterator<Item = &[T]> {
    let mut rest = items;
    std::iter::from_fn(move || {
        let mut sum = 0;
        let is_next = |item: &T| {
            let is_full = sum >= bytes;
            sum += size_of(item);
            is_full
        };
        let len = rest.iter().take(count).position(is_next).unwrap_or(rest.len().min(count));
        let step;
        (step, rest) = rest.split_at(len);
        Some(step).filter(|step| !step.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn room_of_a_small_vector_counts_and_little_of_a_large_one() {
        let with_room = |count: usize| {
            let mut vector = Vec::with_capacity(count);
            vector.push(0u64);
            grown_bytes(&vector)
        };
        assert_eq!([with_room(100), with_room(1 << 24)], [800, (8 << 20) + 8]);
    }

    #[test]
    fn larger_worker_keeps_larger_keys_whole() {
        let whole_mib = |mib: usize| StepSizes::of_store(mib << 20).whole_key_bytes() >> 20;
        assert_eq!([1, 100, 4000].map(whole_mib), [16, 100, 512]);
    }

    proptest! {
        #[test]
        fn steps_are_bounded_by_count_and_bytes(
            sizes in prop::collection::vec(0usize..50, 0..60), count in 1usize..9, bytes in 1usize..100,
        ) {
            let cut: Vec<&[usize]> = steps(&sizes, (count, bytes), |size| *size).collect();
            prop_assert_eq!(cut.concat(), &sizes[..]);
            for step in cut {
                prop_assert!(step.len() <= count);
                let before_last: usize = step[..step.len() - 1].iter().sum();
                prop_assert!(before_last < bytes, "{:?}", step);
            }
        }
    }
}
