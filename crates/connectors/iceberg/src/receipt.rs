//! A sink's note of its last commit to a directory catalog. A client that overwrites a version takes the
//! marker back together with the rows, so only a file outside the versions can show the loss.

use serde::{Deserialize, Serialize};
use serde_json::json;
use weir_connector_api::{CommitContext, CommittedCut, OperatorError, Result};
use xxhash_rust::xxh3::xxh3_128;

use crate::catalog::{Catalog, Table};
use crate::marker::{self, Marker, Place};
use crate::output::Output;
use crate::store::Store;

#[derive(Default, Serialize, Deserialize)]
struct Receipt {
    /// That of the snapshot which has set the marker. Not even a rollback lowers it.
    sequence: i64,
    checkpoint: u64,
}

/// Brings the receipt of a cut's job up to its marker.
///
/// **Errors**: permanent; the table has lost a commit that `all` cannot repeat.
pub async fn reconcile(
    (catalog, table, store): (&Catalog, &Table, &Store),
    context: &CommitContext,
    cut: &CommittedCut,
    all: &[(Place, Output)],
) -> Result<()> {
    let id = xxh3_128(format!("{}{}", table.metadata.uuid(), marker::key(context, cut)).as_bytes());
    let path = table.path("metadata", &format!("weir-{id:032x}-receipt.json"));
    let kept = store.read(&path).await?.map(|text| serde_json::from_slice::<Receipt>(&text)).transpose();
    let kept = kept.map_err(|error| table.name.undecodable(&path, &error))?.unwrap_or_default();
    let marker = Marker::of(table, context, cut)?;
    if marker.sequence() > kept.sequence {
        let new = Receipt { sequence: marker.sequence(), checkpoint: marker.last_checkpoint() };
        return store.replace(&path, json!(new).to_string().into()).await;
    }
    if marker.sequence() < kept.sequence
        && cut.misses(kept.checkpoint, all.iter().map(|(place, _)| place.0))
        // The receipt may be newer than the table that was loaded.
        && let Some(now) = catalog.load().await?
        && Marker::of(&now, context, cut)?.sequence() < kept.sequence
    {
        let message = format!(
            "{} has lost the commit of checkpoint {}, as when another engine overwrites a version, and its \
             rows would be missed: start the job from an earlier savepoint, and use a REST catalog",
            table.name, kept.checkpoint
        );
        return Err(OperatorError::external("sink-marker-lost", message).permanent());
    }
    Ok(())
}
