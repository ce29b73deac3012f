//! The *base* of a job from a savepoint: the last snapshot with rows of the jobs before it. Until the job has
//! rows of its own, which a rollback would remove first, only the base shows that a rollback has cost rows.
//!
//! It has a table property of its own, so that a late request to set it cannot replace a newer marker.

use serde::{Deserialize, Serialize};
use serde_json::json;
use weir_connector_api::{CommitContext, CommittedCut, Result, target};

use crate::catalog::{Catalog, TRIES_MAX, Table};
use crate::marker::{self, Marker, SnapshotName};

/// The value of the property.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Base {
    /// Absent if the marker of the job before does not tell it.
    pub snapshot: Option<SnapshotName>,
}

impl Base {
    /// That of the job of this cut.
    pub fn of(table: &Table, context: &CommitContext, cut: &CommittedCut) -> Option<Base> {
        serde_json::from_str(table.property(&key(context, cut))?).ok()
    }
}

fn key(context: &CommitContext, cut: &CommittedCut) -> String {
    format!("{}.base", marker::key(context, cut))
}

/// Records the base of a job that starts from this cut, once its output is published to the table `name`.
/// Warns if that has no marker of a restored cut, also of the job's own.
pub async fn record(
    catalog: &Catalog,
    name: &str,
    context: &CommitContext,
    cut: &CommittedCut,
) -> Result<()> {
    let own = CommittedCut { incarnation: context.incarnation, ..*cut };
    let is_marked = |table: &Table| {
        table.property(&marker::key(context, cut)).is_some() || Base::of(table, context, cut).is_some()
    };
    for _ in 0..=TRIES_MAX {
        context.control.advance()?;
        let Some(table) = catalog.load().await?.filter(is_marked) else {
            context.control.warn(&target::unmarked(name));
            return Ok(());
        };
        if cut.incarnation == context.incarnation {
            return Ok(());
        }
        let mut marker = Marker::of(&table, context, cut)?;
        marker.follow_rollback(&table)?;
        let earlier = Base::of(&table, context, cut).and_then(|base| base.snapshot);
        let base = Base { snapshot: marker.snapshot_at(&table, cut.checkpoint.0).or(earlier) };
        if Base::of(&table, context, &own) == Some(base) {
            return Ok(());
        }
        let (key, value) = (key(context, &own), json!(base).to_string());
        let update = json!({ "action": "set-properties", "updates": { key: value } });
        catalog.commit(&table, Vec::new(), vec![update]).await?;
    }
    Err(catalog.contended())
}
