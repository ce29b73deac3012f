//! What a table knows of the output of one sink of one incarnation (pure).
//!
//! It is a table property, which outlives the snapshot that it was set with. Each attempt has its own place
//! in it, because a savepoint may hold output that its job dropped when it went back to a checkpoint.
//!
//! A rollback leaves the properties as they are. So the marker names its snapshot, and the summary of that
//! says how to undo its change of the marker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use weir_connector_api::{CommitContext, CommittedCut, OperatorError, Result};
use weir_core::{AttemptNumber, CheckpointId, FencingToken};

use crate::catalog::Table;
use crate::output::Output;
use crate::snapshot::noted;

const FORMAT: u32 = 1;
/// The key of an [`Undo`] in the summary of a snapshot.
pub const UNDO_KEY: &str = "weir.undo";

/// A term and an attempt.
pub type Attempt = (u64, u32);
/// A checkpoint and a subtask. The output of an attempt is published in this order.
pub type Place = (u64, u32);
/// The id and the sequence number of a snapshot.
pub type SnapshotName = (i64, i64);

pub fn attempt_of(token: FencingToken) -> Attempt {
    (token.term, token.attempt.0)
}

/// The value of the property.
#[derive(Default, Serialize, Deserialize)]
pub struct Marker {
    format: u32,
    /// The attempt and checkpoint of the cut that the incarnation itself has published last.
    last: Option<(Attempt, u64)>,
    /// How far the output of each attempt is published, by `term.attempt`.
    reached: BTreeMap<String, Place>,
    /// The snapshot that it was set with. An earlier release leaves that out.
    snapshot: Option<SnapshotName>,
    /// What has changed since it was read.
    #[serde(skip)]
    undo: Undo,
}

/// The entries that a marker had before a snapshot changed them.
#[derive(Default, Serialize, Deserialize)]
struct Undo {
    reached: BTreeMap<String, Option<Place>>,
    snapshot: Option<SnapshotName>,
}

/// The name of the property.
pub fn key(context: &CommitContext, cut: &CommittedCut) -> String {
    format!("weir.published.{}.{}", cut.incarnation, context.sink)
}

impl Marker {
    /// The marker for this cut, which says that nothing is published if the table has none.
    pub fn of(table: &Table, context: &CommitContext, cut: &CommittedCut) -> Result<Marker> {
        let key = key(context, cut);
        let Some(value) = table.property(&key) else {
            return Ok(Marker { format: FORMAT, ..Marker::default() });
        };
        let marker = serde_json::from_str::<Marker>(value).ok().filter(|marker| marker.format == FORMAT);
        marker.ok_or_else(|| lost(table, &format!("has a property '{key}' that Weir cannot read")))
    }

    /// Goes back behind the snapshots that a rollback has taken out of `main`. Returns the checkpoint up to
    /// which the first of them had published.
    ///
    /// **Errors**: permanent; one of them has expired.
    pub fn follow_rollback(&mut self, table: &Table) -> Result<Option<u64>> {
        let mut undone = None;
        while self.snapshot.is_some_and(|name| is_rolled_back(table, name)) {
            undone = Some(self.step_back(table).ok_or_else(|| rolled_back(table))?);
        }
        Ok(undone)
    }

    /// Goes back behind its snapshot, unless that has expired. Returns the checkpoint that it had published.
    fn step_back(&mut self, table: &Table) -> Option<u64> {
        let (id, sequence) = self.snapshot?;
        let undo = serde_json::from_str::<Undo>(noted(table.metadata.snapshot_by_id(id)?, UNDO_KEY)?).ok();
        let undo = undo.filter(|undo| undo.snapshot.is_none_or(|(_, earlier)| earlier < sequence))?;
        let places = undo.reached.keys().filter_map(|attempt| self.reached.get(attempt));
        let checkpoint = places.max().map_or(0, |(checkpoint, _)| *checkpoint);
        for (attempt, place) in undo.reached {
            self.reached.remove(&attempt);
            self.reached.extend(place.map(|place| (attempt, place)));
        }
        self.snapshot = undo.snapshot;
        Some(checkpoint)
    }

    /// The last snapshot with output up to a checkpoint, if it has one and can tell.
    pub fn snapshot_at(mut self, table: &Table, checkpoint: u64) -> Option<SnapshotName> {
        while self.reached.values().any(|(reached, _)| *reached > checkpoint) {
            self.step_back(table)?;
        }
        self.snapshot
    }

    /// The last checkpoint with published output; 0 for none.
    pub fn last_checkpoint(&self) -> u64 {
        self.reached.values().map(|(checkpoint, _)| *checkpoint).max().unwrap_or(0)
    }

    /// The snapshot that it was set with, if it names one.
    pub fn snapshot(&self) -> Option<SnapshotName> {
        self.snapshot
    }

    /// The sequence number of the snapshot that it was set with; 0 if it names none.
    pub fn sequence(&self) -> i64 {
        self.snapshot.map_or(0, |(_, sequence)| sequence)
    }

    /// Whether it calls no output published.
    pub fn is_empty(&self) -> bool {
        self.reached.is_empty()
    }

    /// Whether it calls output published, and does not say by which snapshot.
    pub fn lacks_snapshot(&self) -> bool {
        self.snapshot.is_none() && !self.reached.is_empty()
    }

    /// Names the snapshot that sets it. Returns the note for the summary of that.
    pub fn set_with(&mut self, snapshot: SnapshotName) -> (&'static str, String) {
        self.undo.snapshot = self.snapshot.replace(snapshot);
        (UNDO_KEY, serde_json::json!(self.undo).to_string())
    }

    /// Moves past the output of a cut, which must be in order, and returns what was not published before.
    /// Cuts without output move no marker, so each output names the one before it.
    ///
    /// **Errors**: permanent; the marker lacks something that was published.
    pub fn advance<'o>(
        &mut self,
        (table, context, cut): (&Table, &CommitContext, &CommittedCut),
        all: &'o [(Place, Output)],
    ) -> Result<Vec<&'o Output>> {
        let (is_own, mut unpublished) = (cut.incarnation == context.incarnation, Vec::new());
        for (place @ (checkpoint, subtask), output) in all {
            let attempt = format!("{}.{}", output.attempt.0, output.attempt.1);
            let reached = self.reached.get(&attempt).copied();
            if reached >= Some(*place) {
                continue;
            }
            let earlier = output.previous.filter(|previous| reached < Some((*previous, *subtask)));
            let confirmed = Some(*checkpoint).filter(|own| is_own && *own <= context.published.0);
            if let Some(missing) = earlier.or(confirmed) {
                return Err(lost(table, &format!("no longer says that checkpoint {missing} was published")));
            }
            self.undo.reached.entry(attempt.clone()).or_insert(reached);
            self.reached.insert(attempt, *place);
            unpublished.push(output);
        }
        if is_own && !unpublished.is_empty() {
            let last = self.last.map(|((term, attempt), checkpoint)| CommittedCut {
                incarnation: cut.incarnation,
                attempt: FencingToken { term, attempt: AttemptNumber(attempt) },
                checkpoint: CheckpointId(checkpoint),
            });
            context.check_order(cut, last.as_ref())?;
            self.last = Some((attempt_of(cut.attempt), cut.checkpoint.0));
        }
        Ok(unpublished)
    }
}

/// The error of a marker that lacks something. `reason` continues a sentence about the table.
pub fn lost(table: &Table, reason: &str) -> OperatorError {
    let message =
        format!("{} {reason}: its properties were changed, or the catalog was set back", table.name);
    OperatorError::external("sink-marker-lost", message).permanent()
}

/// Whether `main` is known not to descend from a snapshot.
pub fn is_rolled_back(table: &Table, (id, sequence): SnapshotName) -> bool {
    let mut parent = None;
    for snapshot in table.lineage() {
        let picked = noted(snapshot, "source-snapshot-id").and_then(|id| id.parse::<i64>().ok());
        if snapshot.snapshot_id() == id || picked == Some(id) {
            return false;
        } else if snapshot.sequence_number() < sequence {
            return true;
        }
        parent = snapshot.parent_snapshot_id();
    }
    // The rest of the lineage has expired, or `REPLACE TABLE` has begun a new one.
    parent.is_none() && table.metadata.snapshot_by_id(id).is_some()
}

/// The error of a sink that cannot publish again what a rollback has removed.
pub fn rolled_back(table: &Table) -> OperatorError {
    let message = format!(
        "{} was rolled back, and rows that the sink had published would be missed: start the job from a \
         savepoint of that time, or set 'ignore-rollbacks' = 'true'",
        table.name
    );
    OperatorError::external("sink-marker-lost", message).permanent()
}
