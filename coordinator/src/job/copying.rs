//! The checkpoints that a master keeps for the copier of a standby site (pure). They are at most three,
//! however long a copy takes, and the master never waits for one.

use std::collections::BTreeSet;

use weir_core::CheckpointId;

use crate::meta::JobMeta;

/// A checkpoint whose output is published.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Offer {
    pub(crate) checkpoint: CheckpointId,
    /// The address of its directory.
    pub(crate) path: String,
    /// Its place among the completed checkpoints of the job, from 1. Ids have gaps.
    pub(crate) number: u64,
}

/// What the master and the copier of a job share.
#[derive(Debug, Default)]
pub(crate) struct Copying {
    /// Whether the job has a copier.
    is_wanted: bool,
    offered: Option<Offer>,
    /// The checkpoint that is being copied.
    held: Option<CheckpointId>,
    /// The number of the job's last checkpoint.
    pub(crate) completed_count: u64,
    /// The newest checkpoint in the standby bucket; 0 if this master knows of none.
    pub(crate) copied: CheckpointId,
}

impl Copying {
    /// Offers the newest published checkpoint of this durable metadata.
    pub(crate) fn offer(&mut self, meta: &JobMeta, store_url: &str) {
        self.completed_count = meta.completed_count;
        let retained = meta.retained.iter().zip(meta.retained_state(store_url).checkpoints);
        let newest = retained.rev().zip(0..).find(|((pointer, _), _)| pointer.checkpoint <= meta.published);
        let before = self.offered.take();
        self.offered = newest.map(|((pointer, path), later_count)| {
            let (checkpoint, number) = (pointer.checkpoint, meta.completed_count.saturating_sub(later_count));
            before.filter(|offer| offer.checkpoint == checkpoint).unwrap_or(Offer {
                checkpoint,
                path,
                number,
            })
        });
    }

    /// Keeps the offered checkpoint until the next call, and returns it.
    pub(crate) fn hold(&mut self) -> Option<Offer> {
        (self.is_wanted, self.held) = (true, self.offered.as_ref().map(|offer| offer.checkpoint));
        self.offered.clone()
    }

    /// The checkpoints that must not be dropped.
    pub(super) fn pinned(&self, meta: &JobMeta) -> BTreeSet<CheckpointId> {
        let offered = self.offered.as_ref().map(|offer| offer.checkpoint);
        // Behind a slow sink, each checkpoint would otherwise be dropped before it is published.
        let next = meta.retained.iter().map(|pointer| pointer.checkpoint).find(|id| Some(*id) > offered);
        [self.held, offered, next].into_iter().flatten().filter(|_| self.is_wanted).collect()
    }
}

#[cfg(test)]
mod tests {
    use weir_core::{Incarnation, JobId};

    use super::*;
    use crate::meta::CompletedPointer;

    #[test]
    fn slow_copy_keeps_its_checkpoint_and_gets_only_published_ones_behind_a_slow_sink() {
        let mut meta = JobMeta::new(JobId(1), Default::default(), Incarnation(2), 0);
        let (mut copying, mut copied) = (Copying::default(), Vec::new());
        assert_eq!(copying.hold(), None);
        for id in 1..=30 {
            meta.retained.push(CompletedPointer { checkpoint: CheckpointId(id), manifest: String::new() });
            (meta.completed_count, meta.published) = (id, CheckpointId(id.saturating_sub(3)));
            copying.offer(&meta, "/store");
            let pinned = copying.pinned(&meta);
            meta.retained.retain(|of| of.checkpoint.0 == id || pinned.contains(&of.checkpoint));
            if id % 10 == 0 {
                copied.push(copying.hold().expect("one is published").checkpoint.0);
            }
            let retained = Vec::from_iter(meta.retained.iter().map(|of| of.checkpoint.0));
            assert!(
                retained.len() <= 4 && copied.last().is_none_or(|id| retained.contains(id)),
                "{retained:?}"
            );
        }
        assert_eq!(copied, [7, 17, 27]);
        assert_eq!(Copying::default().pinned(&meta), BTreeSet::new());
    }
}
