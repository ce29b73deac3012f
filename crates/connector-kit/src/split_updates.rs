//! A refused update deletes nothing. A sink that still holds the first half of the update takes it back. One
//! that has passed it on as a deletion cannot, and stops the job. *Pure*.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use weir_operator_api::{OperatorError, Result};

/// How many keys are remembered at least. Twice as many take about a megabyte.
const KEYS_KEPT: usize = 32_768;

/// The keys whose last change is a `-U` that the sink has passed on as a deletion.
///
/// An update that changes its key, or whose new row a filter drops, has no second half. So a key is forgotten
/// at the second checkpoint after it, or after many others.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SplitUpdates {
    newer: BTreeSet<u64>,
    older: BTreeSet<u64>,
}

impl SplitUpdates {
    /// The `-U` of a key can no longer be taken back.
    pub fn passed_on(&mut self, key: &[u8]) {
        if self.newer.len() >= KEYS_KEPT {
            self.age();
        }
        self.newer.insert(hash(key));
    }

    /// Whether no key is remembered, so that a sink need not work out the keys of its rows.
    pub fn is_empty(&self) -> bool {
        self.newer.is_empty() && self.older.is_empty()
    }

    /// The sink has taken a later change of a key.
    pub fn accepted(&mut self, key: &[u8]) {
        self.forget(key);
    }

    /// The sink refuses the `+U` of a key, for a reason.
    ///
    /// **Errors**: `update-refused` if the old row is deleted.
    pub fn refused(&mut self, key: &[u8], reason: &str) -> Result<()> {
        if !self.forget(key) {
            return Ok(());
        }
        let message = format!(
            "the new row of an update is refused, and the deletion of its old row is already passed on: \
             {reason}. Make the target take the row, or correct it in the job, and start from the last \
             checkpoint"
        );
        Err(OperatorError::user("update-refused", message))
    }

    /// To be called at each checkpoint.
    pub fn age(&mut self) {
        self.older = std::mem::take(&mut self.newer);
    }

    fn forget(&mut self, key: &[u8]) -> bool {
        if self.is_empty() {
            return false;
        }
        let hash = hash(key);
        let was_older = self.older.remove(&hash);
        self.newer.remove(&hash) || was_older
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_deletion_without_a_later_change_stops_the_job() {
        let mut updates = SplitUpdates::default();
        for key in [b"a", b"b", b"c"] {
            updates.passed_on(key);
        }
        updates.age();
        updates.accepted(b"b");
        assert_eq!(updates.refused(b"a", "too long").unwrap_err().code, "update-refused");
        assert!(updates.refused(b"b", "too long").is_ok());
        updates.age();
        assert!(updates.refused(b"c", "too long").is_ok());
    }

    #[test]
    fn halves_that_never_come_take_bounded_memory() {
        let mut updates = SplitUpdates::default();
        (0..=2 * KEYS_KEPT).for_each(|key| updates.passed_on(&key.to_le_bytes()));
        assert_eq!((updates.older.len(), updates.newer.len()), (KEYS_KEPT, 1));
    }
}
