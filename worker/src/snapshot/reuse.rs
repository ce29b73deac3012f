//! Incremental checkpoints: which objects of an earlier checkpoint of a task a later one may refer to again.
//! Pure; `upload` asks.
//!
//! Rows with a number are written once, as long as their object is worth keeping. An object is not, when less
//! than half of it is still referenced, or when there are many small ones. Then its pieces are written again,
//! unless they are larger than the objects that this frees. So a checkpoint takes about twice its size at
//! most, in few objects. Objects from before a rescale are the exception: other subtasks name the rest.
//!
//! Small tables have no numbers, and are encoded at each barrier. Their object is not uploaded if the
//! checkpoint before has one with the same bytes. Rows that lie in the manifest are encoded at each barrier
//! too, so a task never has more of them there than one checkpoint may.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_checkpoint::{ObjectRef, SectionRef};
use weir_core::{CheckpointId, OperatorUid};

/// Small objects that a checkpoint may refer to, before the smaller half is merged. Each layer of a table
/// may be in one, and the table merges its layers itself.
const SMALL_OBJECTS_MAX: usize = 16;
/// No larger object is small, since that is all that a job gets while others hold the pool of buffers.
const SMALL_BYTES_MAX: u64 = 2 << 20;
/// An unchanged object is uploaded again at this age. Lifecycle rules count days, so none reaches it.
const UNCHANGED_AGE_MAX: Duration = Duration::from_secs(3600);

/// Rows of one operator: its uid, the table, and the number of the rows.
pub type PieceKey = (OperatorUid, String, u64);

/// The numbered rows of a task's checkpoint, with their sections.
pub type WrittenPieces = BTreeMap<PieceKey, Vec<SectionRef>>;

/// An object that a checkpoint has encoded.
#[derive(Clone, Debug)]
pub struct EncodedObject {
    /// Where it is stored.
    pub object: ObjectRef,
    /// When it was uploaded, monotonic.
    pub uploaded_at: Duration,
}

/// What one checkpoint of a task has in the store.
#[derive(Clone, Debug, Default)]
pub struct StoredState {
    /// Its numbered rows.
    pub pieces: WrittenPieces,
    /// The objects that it has encoded itself.
    pub encoded: Vec<EncodedObject>,
}

impl StoredState {
    fn without_inline(mut self) -> Self {
        self.pieces.retain(|_, sections| !sections.iter().any(|section| section.object.is_inline()));
        self
    }

    /// All its objects, some more than once.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        let of_pieces = self.pieces.values().flatten().map(|section| &section.object);
        of_pieces.chain(self.encoded.iter().map(|encoded| &encoded.object))
    }
}

impl From<WrittenPieces> for StoredState {
    fn from(pieces: WrittenPieces) -> Self {
        StoredState { pieces, encoded: Vec::new() }.without_inline()
    }
}

/// The checkpoints of one task that a later one may build on: the base, and the newest that was written on
/// top of it. If that one has failed, its objects still stay until another checkpoint completes. So a task
/// whose state takes longer than one time-out to upload catches up.
#[derive(Debug, Default)]
pub struct CheckpointHistory {
    /// Objects that the store has lost, and of which the coordinator has not heard.
    pub lost_count: u64,
    base: CheckpointId,
    checkpoints: BTreeMap<CheckpointId, StoredState>,
    /// The checkpoint that the task has restored, and those of its pieces whose numbers still hold.
    restored: Option<(CheckpointId, WrittenPieces)>,
}

impl CheckpointHistory {
    /// What a checkpoint on top of `base` may refer to again. `full_bytes` is the target size of objects.
    pub fn reusable(&mut self, base: CheckpointId, full_bytes: u64, now: Duration) -> StoredState {
        let is_same_base = std::mem::replace(&mut self.base, base) == base;
        let failed = self.checkpoints.keys().next_back().copied().filter(|_| is_same_base);
        self.checkpoints.retain(|checkpoint, _| *checkpoint == base || Some(*checkpoint) == failed);
        let Some(StoredState { pieces, encoded }) = self.checkpoints.values().next_back() else {
            return StoredState::default();
        };
        let kept = worth_keeping(pieces.values().flatten(), full_bytes);
        let is_kept = |sections: &Vec<SectionRef>| {
            let objects = sections.iter().map(|section| (&section.object.path, section.object.length));
            let freed: BTreeMap<_, _> = objects.filter(|(path, _)| !kept.contains(*path)).collect();
            let bytes: u64 = sections.iter().map(|section| section.length).sum();
            freed.is_empty() || bytes > freed.values().sum::<u64>()
        };
        let mut pieces = pieces.clone();
        pieces.retain(|_, sections| is_kept(sections));
        // No section may stand in a checkpoint twice, as an old piece and as a new one with the same rows.
        let of_pieces = BTreeSet::from_iter(pieces.values().flatten().map(|section| &section.object.path));
        let mut encoded = encoded.clone();
        encoded.retain(|earlier| {
            now < earlier.uploaded_at + UNCHANGED_AGE_MAX && !of_pieces.contains(&earlier.object.path)
        });
        StoredState { pieces, encoded }
    }

    /// What the task has stored for a checkpoint.
    pub fn stored(&self, checkpoint: CheckpointId) -> Option<&StoredState> {
        self.checkpoints.get(&checkpoint)
    }

    /// What it has stored for the newest checkpoint that has failed on top of `base`.
    pub fn failed(&self, base: CheckpointId) -> Option<&StoredState> {
        let (newest, stored) = self.checkpoints.last_key_value()?;
        (self.base == base && *newest > base).then_some(stored)
    }

    /// The store has lost the objects with these paths, so their rows are written again.
    pub fn forget(&mut self, lost: &BTreeSet<String>) {
        self.lost_count += lost.len() as u64;
        let is_lost = |object: &ObjectRef| lost.contains(&object.path);
        for StoredState { pieces, encoded } in self.checkpoints.values_mut() {
            pieces.retain(|_, sections| !sections.iter().any(|section| is_lost(&section.object)));
            encoded.retain(|earlier| !is_lost(&earlier.object));
        }
    }

    /// The task has restored these pieces without giving their numbers another meaning. They add to those
    /// that it has restored of this checkpoint before.
    pub fn restored(&mut self, checkpoint: CheckpointId, mut pieces: WrittenPieces) {
        let before = self.restored.take().filter(|(before, _)| *before == checkpoint);
        pieces.extend(before.into_iter().flat_map(|(_, before)| before));
        self.restored = Some((checkpoint, pieces)).filter(|(_, pieces)| !pieces.is_empty());
    }

    /// Those pieces, until they are [recorded](CheckpointHistory::record). Only on top of their checkpoint:
    /// with another base their objects may be deleted any time. A job without a base has inherited them.
    pub fn unchecked(&mut self, base: CheckpointId) -> Option<WrittenPieces> {
        let is_on_top = |checkpoint: CheckpointId| base == checkpoint || base == CheckpointId(0);
        self.restored
            .take_if(|(checkpoint, _)| !is_on_top(*checkpoint) || self.checkpoints.contains_key(&base));
        self.restored.as_ref().map(|(_, pieces)| pieces.clone())
    }

    /// Records a checkpoint that was written.
    pub fn record(&mut self, checkpoint: CheckpointId, stored: impl Into<StoredState>) {
        self.checkpoints.insert(checkpoint, stored.into().without_inline());
    }
}

/// The paths of the objects of these sections that are worth keeping.
fn worth_keeping<'a>(sections: impl Iterator<Item = &'a SectionRef>, full_bytes: u64) -> BTreeSet<String> {
    let mut named: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for section in sections {
        let (live, length) = named.entry(&section.object.path).or_default();
        // Writing its own part again would not free an object that other subtasks name too.
        *live += if section.is_regrouped { section.object.length } else { section.length };
        *length = section.object.length;
    }
    named.retain(|_, (live, length)| *live * 2 >= *length);
    let lengths = named.iter().map(|(path, (_, length))| (*length, *path));
    let small_bytes = SMALL_BYTES_MAX.min(full_bytes / 2);
    let small: BTreeSet<(u64, &str)> = lengths.filter(|(length, _)| *length < small_bytes).collect();
    if small.len() > SMALL_OBJECTS_MAX {
        small.into_iter().rev().skip(SMALL_OBJECTS_MAX / 2).for_each(|(_, path)| _ = named.remove(path));
    }
    named.into_keys().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FULL_BYTES: u64 = 32 << 20;

    fn section(object: u64, object_length: u64, length: u64) -> SectionRef {
        let object =
            ObjectRef { path: format!("o{object}"), length: object_length, checksum: 0, inline: None };
        SectionRef {
            object,
            offset: 0,
            length,
            checksum: 0,
            rows: 1,
            first_key_group: 0,
            last_key_group: 0,
            is_regrouped: false,
        }
    }

    fn key(number: u64) -> PieceKey {
        (OperatorUid::from("op"), "t".to_owned(), number)
    }

    #[test]
    fn only_the_base_counts_and_older_ones_are_forgotten() {
        let mut history = CheckpointHistory::default();
        for id in 1..4 {
            history.record(CheckpointId(id), WrittenPieces::from([(key(id), vec![section(id, 100, 90)])]));
        }
        assert_eq!(
            history
                .reusable(CheckpointId(2), FULL_BYTES, Duration::ZERO)
                .pieces
                .into_keys()
                .collect::<Vec<_>>(),
            [key(2)]
        );
        assert!(
            history.reusable(CheckpointId(1), FULL_BYTES, Duration::ZERO).pieces.is_empty(),
            "older checkpoints than a base are forgotten"
        );
        assert!(
            history.reusable(CheckpointId(9), FULL_BYTES, Duration::ZERO).pieces.is_empty(),
            "a base of another attempt"
        );
    }

    #[test]
    fn restored_pieces_only_count_on_top_of_their_checkpoint() {
        let are_given = [7, 0, 8].map(|base| {
            let mut history = CheckpointHistory::default();
            history.restored(CheckpointId(7), WrittenPieces::from([(key(1), vec![section(1, 100, 90)])]));
            let tries = [(); 2].map(|()| history.unchecked(CheckpointId(base)).is_some());
            history.record(CheckpointId(base), WrittenPieces::new());
            assert!(history.unchecked(CheckpointId(base)).is_none());
            tries
        });
        assert_eq!(are_given, [[true; 2], [true; 2], [false; 2]]);
    }

    #[test]
    fn failed_checkpoint_is_built_on_only_while_its_base_is_the_newest() {
        let mut history = CheckpointHistory::default();
        let pieces = |id: u64| WrittenPieces::from([(key(id), vec![section(id, 100, 90)])]);
        history.record(CheckpointId(1), pieces(1));
        for id in 2..100 {
            assert_eq!(history.reusable(CheckpointId(1), FULL_BYTES, Duration::ZERO).pieces, pieces(id - 1));
            history.record(CheckpointId(id), pieces(id));
            assert!(history.checkpoints.len() <= 3, "earlier failed ones are forgotten");
        }
        // A new leader finds the commit of which the old one had no answer.
        assert_eq!(history.reusable(CheckpointId(98), FULL_BYTES, Duration::ZERO).pieces, pieces(98));
    }

    /// The oldest layer of a table is one piece, whose last rows share an object with others.
    #[test]
    fn large_piece_is_not_written_again_for_its_last_object_or_for_small_ones() {
        let full = |object, length| section(object, FULL_BYTES, length);
        let mut pieces = WrittenPieces::from([
            (key(1), vec![full(1, FULL_BYTES), full(2, FULL_BYTES), full(3, 100)]),
            (key(2), vec![section(4, 1 << 20, 1 << 20)]),
            (key(3), vec![full(5, 100)]),
        ]);
        pieces.extend((10..40).map(|number| (key(number), vec![section(number, number, number)])));
        let mut history = CheckpointHistory::default();
        history.record(CheckpointId(1), pieces);
        let reusable = history.reusable(CheckpointId(1), FULL_BYTES, Duration::ZERO).pieces;
        assert_eq!([1, 2, 3, 10].map(|it| reusable.contains_key(&key(it))), [true, true, false, false]);
    }

    #[test]
    fn object_that_other_subtasks_name_too_is_kept_for_a_small_part() {
        let own = section(1, FULL_BYTES, 100);
        let shared = section(2, FULL_BYTES, 100).regrouped(weir_core::KeyGroupRange { start: 4, end: 8 });
        let mut history = CheckpointHistory::default();
        history.record(CheckpointId(1), WrittenPieces::from([(key(1), vec![own]), (key(2), vec![shared])]));
        let reusable = history.reusable(CheckpointId(1), FULL_BYTES, Duration::ZERO).pieces;
        assert_eq!(Vec::from_iter(reusable.into_keys()), [key(2)]);
    }

    proptest! {
        /// Over many checkpoints with changing rows, the referenced objects take at most twice the size of
        /// the rows (and the changes of one checkpoint), and are few.
        #[test]
        fn space_and_objects_stay_bounded(
            changes in prop::collection::vec(prop::collection::btree_set(0u64..40, 0..40), 1..60),
            large in any::<bool>(),
        ) {
            let length = if large { 8 << 20 } else { 1000 };
            let (mut history, mut numbers, mut next) = (CheckpointHistory::default(), BTreeMap::new(), 0);
            for (id, changed) in (1u64..).zip(changes) {
                for piece in changed {
                    next += 1;
                    numbers.insert(piece, next);
                }
                let reusable = history.reusable(CheckpointId(id - 1), FULL_BYTES, Duration::ZERO).pieces;
                let known = |number: &u64| reusable.get(&key(*number)).cloned();
                let new_count = numbers.values().filter(|number| known(number).is_none()).count();
                let object_length = new_count as u64 * length;
                let written = || vec![section(id, object_length, length)];
                let sections = |number: &u64| known(number).unwrap_or_else(written);
                let pieces: WrittenPieces =
                    numbers.values().map(|number| (key(*number), sections(number))).collect();
                let objects = pieces.values().flatten().map(|section| &section.object);
                let objects: BTreeMap<_, _> =
                    objects.map(|object| (object.path.clone(), object.length)).collect();
                let full = numbers.len() as u64 * length;
                prop_assert!(objects.values().sum::<u64>() <= 3 * full, "{objects:?} for {full} bytes");
                let large_count = objects.values().filter(|length| **length >= SMALL_BYTES_MAX).count();
                prop_assert!(objects.len() - large_count <= SMALL_OBJECTS_MAX + 1, "{objects:?}");
                history.record(CheckpointId(id), pieces);
            }
        }
    }
}
