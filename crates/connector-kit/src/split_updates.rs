//! What the [change buffer](crate::change_buffer) remembers of the first halves that it has given up on. If
//! the second half comes after all and is refused, the job stops. If it cannot tell, it warns. *Pure*.
//!
//! Only a `+U` counts, and only after a `-U`. A join updates by `-D` and `+I`, but nothing tells those from a
//! true deletion and a new row, and a true deletion must not be lost.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt64Type;
use arrow_array::{ArrayRef, RecordBatch, UInt64Array};
use weir_connector_api::{Gauges, OperatorError, Result, SinkContext, StateScope, StateTable};
use weir_connector_spec::{Setting, Takes, setting};
use weir_core::Changes;

/// A setting of earlier releases, which the sinks accept.
pub const IGNORE_REFUSED_UPDATES: Setting =
    setting("ignore_refused_updates", Takes::Ignored, "The job stops rather than lose the row.").in_sql();

const CODE: &str = "update-refused";
/// The coordinator knows this name, and lets a job leave the state behind with its sink.
const TABLE: &str = "split-updates";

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
    /// Whether the updates of the input have first halves.
    has_halves: bool,
    is_ignored: bool,
    gauges: Gauges,
}

impl SplitUpdates {
    /// Those of a writer that opens, with the restored ones.
    pub fn new(context: &SinkContext) -> SplitUpdates {
        let tables = context.restored.iter().flat_map(|state| &state.tables);
        let batches = tables.filter(|table| table.name == TABLE).flat_map(|table| &table.batches);
        let saved = batches.filter_map(|rows| rows.column_by_name("hash")?.as_primitive_opt::<UInt64Type>());
        SplitUpdates {
            older: saved.flat_map(|hashes| hashes.values().iter().copied()).collect(),
            has_halves: matches!(Changes::of(&context.input), Changes::Full { .. }),
            gauges: context.gauges.clone(),
            ..SplitUpdates::default()
        }
    }

    /// Makes a warning of every stop.
    pub(crate) fn ignore(&mut self) {
        self.is_ignored = true;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.newer.is_empty() && self.older.is_empty()
    }

    /// The `-U` of a key can no longer be taken back.
    pub fn passed_on(&mut self, key: &[u8]) {
        if self.newer.len() >= KEYS_KEPT {
            self.age();
        }
        self.newer.insert(hash(key));
    }

    /// The sink has taken a later change of a key.
    pub fn accepted(&mut self, key: &[u8]) {
        self.forget(key);
    }

    /// The sink refuses the `+U` of a key, for a reason, and holds no `-U` to take back.
    ///
    /// **Errors**: `update-refused` if the old row is known to be deleted.
    pub fn refused(&mut self, key: &[u8], reason: &str) -> Result<()> {
        if self.forget(key) && !self.is_ignored {
            let message = format!(
                "the new row of an update is refused, and the deletion of its old row is already passed on: \
                 {reason}. Make the target take the row, or correct it in the job, and start from the last \
                 checkpoint"
            );
            return Err(OperatorError::user(CODE, message));
        }
        // The `-U` may be forgotten, or have had another key. But a filter may have dropped it, so no stop.
        self.warn_of_refusal();
        Ok(())
    }

    /// The sink refuses a row that may have been meant to replace a deleted one, as any `+I` may.
    pub fn warn_of_refusal(&self) {
        if self.has_halves {
            let text = "a new row is refused, and its old row, if the target had one, is deleted: see the \
                        dead letters of the sink, and update those rows again";
            self.gauges.warn(CODE, text);
        }
    }

    /// Returns the state for a checkpoint. A build that hashes otherwise only forgets the keys.
    pub fn cut(&mut self) -> Result<Option<StateTable>> {
        self.age();
        if self.older.is_empty() {
            return Ok(None);
        }
        let hashes: ArrayRef = Arc::new(UInt64Array::from_iter_values(self.older.iter().copied()));
        let rows = RecordBatch::try_from_iter([("hash", hashes)])?;
        Ok(Some(StateTable::new(TABLE, 1, StateScope::Shared, vec![rows])))
    }

    fn age(&mut self) {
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
    fn deletion_that_is_ignored_or_forgotten_is_a_warning() {
        let warnings = |mut updates: SplitUpdates, deleted: &[u8]| {
            updates.passed_on(deleted);
            updates.refused(b"a", "too long").expect("the job goes on");
            updates.gauges.warnings().len()
        };
        let full = || SplitUpdates { has_halves: true, ..SplitUpdates::default() };
        assert_eq!(warnings(SplitUpdates { is_ignored: true, ..full() }, b"a"), 1);
        assert_eq!(warnings(full(), b"b"), 1);
        assert_eq!(warnings(SplitUpdates::default(), b"b"), 0);
    }

    #[test]
    fn halves_that_never_come_take_bounded_memory() {
        let mut updates = SplitUpdates::default();
        (0..=2 * KEYS_KEPT).for_each(|key| updates.passed_on(&key.to_le_bytes()));
        assert_eq!((updates.older.len(), updates.newer.len()), (KEYS_KEPT, 1));
    }
}
