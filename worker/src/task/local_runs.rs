//! Gives the operators of a task the runs that the worker's disk still has of their checkpoint. `build` calls
//! it before any keyed rows are read. A section is left out only when an operator has taken its run, and only
//! then may the next checkpoint name it again.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use weir_checkpoint::retention::ObjectOwner;
use weir_core::CheckpointId;
use weir_state::{Offer, StateScope, StateStores, StateTable};

use super::runner::TaskRunner;
use crate::error::TaskError;
use crate::snapshot::copies::RestoredBytes;
use crate::snapshot::kept_runs::{JobRuns, pieces_of};
use crate::snapshot::restore::KeyedSection;
use crate::snapshot::reuse::{CheckpointHistory, WrittenPieces};
use crate::snapshot::unread::KeyedRestore;

/// What is read may go to disk, where rows are larger than in sections, beside those of other tasks. The runs
/// of subtasks that are elsewhere now, and of the job whose savepoint this is, must not stand in the way.
const ROOM_PER_BYTE: u64 = 4;

/// Where a task notes what it has restored.
#[derive(Clone, Debug, Default)]
pub struct RestoreRecord {
    /// The checkpoint that it restores.
    pub checkpoint: CheckpointId,
    /// For the coordinator.
    pub bytes: Arc<RestoredBytes>,
    /// For its later checkpoints.
    pub history: Arc<Mutex<CheckpointHistory>>,
}

/// Where a task looks for runs.
pub(super) struct LocalRuns {
    pub(super) runs: Arc<JobRuns>,
    pub(super) stores: StateStores,
    pub(super) record: RestoreRecord,
}

impl LocalRuns {
    /// Takes the sections of the runs that are restored out of `rows`. Checkpoints can name objects of
    /// `owner`.
    /// **Cancel safety**: the task can only be aborted afterwards.
    pub(super) async fn restore(
        self,
        runner: &mut TaskRunner,
        rows: &mut KeyedRestore,
        owner: Option<ObjectOwner>,
    ) -> Result<(), TaskError> {
        let (unread, mut taken, mut written) = (rows.unread(), BTreeSet::new(), WrittenPieces::new());
        let sections: Vec<_> = unread.sections().iter().map(|keyed| &keyed.section).collect();
        for (name, places) in self.runs.find(&sections) {
            let own = &unread.sections()[places.clone()];
            let Some(note) = self.offer(&name, &own[0], runner)? else {
                self.runs.remove(&name);
                continue;
            };
            if owner.is_some_and(|owner| own.iter().all(|keyed| rows.is_nameable(keyed, owner))) {
                let key = |number| (own[0].operator.clone(), own[0].table.clone(), number);
                let pieces = pieces_of(&note, &sections[places.clone()]).unwrap_or_default();
                written.extend(pieces.into_iter().map(|(number, sections)| (key(number), sections)));
            }
            taken.extend(places);
            self.runs.taken(name);
            // Tasks share threads; others get their turn.
            tokio::task::yield_now().await;
        }
        if !taken.is_empty() {
            let kept_bytes = taken.iter().map(|place| sections[*place].length as usize).sum();
            tracing::info!(kept_bytes, "state that is still on this worker's disk is not read");
            self.record.bytes.count_copied(kept_bytes);
            self.record.history.lock().restored(self.record.checkpoint, written);
            rows.skip(&taken);
        }
        self.runs.make_room(ROOM_PER_BYTE.saturating_mul(rows.unread().size_bytes()));
        Ok(())
    }

    /// The note of the run that begins with a section, if the operator of that has taken it.
    fn offer(
        &self,
        name: &str,
        first: &KeyedSection,
        runner: &mut TaskRunner,
    ) -> Result<Option<Vec<u64>>, TaskError> {
        let unusable =
            |error: &_| tracing::info!("a kept run is not used, the checkpoint has the same: {error}");
        let Ok((run, note)) = self.stores.offer(name).inspect_err(unusable) else { return Ok(None) };
        let table = StateTable::new(&first.table, first.version, StateScope::Keyed, Vec::new());
        runner
            .restore_rows(&first.operator, StateTable { offered: Some(Offer::Run(run.clone())), ..table })?;
        Ok(run.is_taken().then_some(note))
    }
}
