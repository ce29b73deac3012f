//! The positions of a reader at checkpoints that are not confirmed yet (pure). A confirmation comes when the
//! checkpoint's output is published, which can be many checkpoints later, and it may be lost.

use std::collections::VecDeque;

use weir_connector_api::SplitPosition;
use weir_core::CheckpointId;

/// Checkpoints whose positions are kept.
const KEPT_MAX: usize = 4;

/// Oldest first.
#[derive(Default)]
pub(super) struct Unconfirmed(VecDeque<(CheckpointId, Vec<SplitPosition>)>);

impl Unconfirmed {
    /// Keeps the oldest and the newest. Without the oldest, a reader behind a slow sink would never hear of
    /// a checkpoint, and a database would keep its log for ever.
    pub(super) fn push(&mut self, checkpoint: CheckpointId, positions: Vec<SplitPosition>) {
        self.0.truncate(KEPT_MAX - 1);
        self.0.push_back((checkpoint, positions));
    }

    pub(super) fn abort(&mut self, checkpoint: CheckpointId) {
        self.0.retain(|(of, _)| *of != checkpoint);
    }

    /// The positions at exactly this checkpoint.
    pub(super) fn at(&self, checkpoint: CheckpointId) -> Option<&[SplitPosition]> {
        self.0.iter().find(|(of, _)| *of == checkpoint).map(|(_, positions)| &positions[..])
    }

    /// Takes the newest positions that a committed checkpoint covers.
    pub(super) fn confirm(&mut self, checkpoint: CheckpointId) -> Option<(CheckpointId, Vec<SplitPosition>)> {
        let covered = self.0.partition_point(|(of, _)| *of <= checkpoint);
        self.0.drain(..covered).next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_hears_of_checkpoints_however_far_publication_lags() {
        for lag in [0, 3, 4, 20] {
            let (mut unconfirmed, mut heard) = (Unconfirmed::default(), 0);
            for taken in 1..=100_u64 {
                unconfirmed.push(CheckpointId(taken), Vec::new());
                let published = taken.saturating_sub(lag);
                heard = unconfirmed.confirm(CheckpointId(published)).map_or(heard, |(of, _)| of.0);
                assert!(heard <= published && published <= heard + lag, "{heard} at {published}, lag {lag}");
            }
            heard = unconfirmed.confirm(CheckpointId(100)).map_or(heard, |(of, _)| of.0);
            assert_eq!(heard, 100);
        }
    }
}
