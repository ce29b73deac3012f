//! Gives back a tag or branch that was set while a commit expired its snapshot. No requirement of the REST
//! protocol can rule that out, and the catalog drops the name with the snapshot. But it logs each version of
//! the table, so the one that the commit has replaced shows the loss before any file is deleted.

use iceberg::io::FileIO;
use iceberg::spec::{SnapshotRef, TableMetadata};
use serde_json::{Value as Json, json};
use weir_connector_api::Result;

use crate::catalog::Table;
use crate::error::blocking;
use crate::marker::{Marker, SnapshotName};
use crate::snapshot::{self, ENGINE, noted};
use crate::store::{Store, file_name};

/// In the summary of a snapshot whose commit expires others: the [`last_logged`] of its table.
pub const BASE_KEY: &str = "weir.expiry-base";

/// The file of the version before this one.
pub fn last_logged(table: &Table) -> &str {
    table.metadata.metadata_log().last().map_or("", |of| file_name(&of.metadata_file))
}

/// The library decompresses only what it reads through its own `FileIO`.
async fn version(store: &Store, path: &str) -> Result<TableMetadata> {
    let bytes = store.read(path).await?.ok_or_else(|| store.name.gone(path))?;
    let (name, path) = (store.name.clone(), path.to_owned());
    blocking(move || {
        let decoded = futures::executor::block_on(async {
            let memory = FileIO::new_with_memory();
            memory.new_output(&path)?.write(bytes).await?;
            TableMetadata::read_from(&memory, &path).await
        });
        decoded.map_err(|error| name.undecodable(&path, &error))
    })
    .await
}

/// The names that the commit of a snapshot has dropped, each with its definition and its snapshot. It reads
/// nothing if that commit is the only one since its table was loaded.
async fn dropped(
    table: &Table,
    store: &Store,
    (id, sequence): SnapshotName,
) -> Result<Vec<(String, Json, SnapshotRef)>> {
    let base = table.metadata.snapshot_by_id(id).and_then(|own| noted(own, BASE_KEY));
    let (log, Some(base)) = (table.metadata.metadata_log(), base) else { return Ok(Vec::new()) };
    let known_count = log.iter().position(|of| file_name(&of.metadata_file) == base).map_or(0, |at| at + 2);
    let (mut before, mut after) = (None, None);
    for logged in log.iter().skip(known_count) {
        let version = version(store, &logged.metadata_file).await?;
        if version.last_sequence_number() >= sequence {
            after = Some(version);
            break;
        }
        before = Some(version);
    }
    let (after, Some(before)) = (after.as_ref().unwrap_or(&table.metadata), before) else {
        return Ok(Vec::new());
    };
    let references = json!(before)["refs"].as_object().cloned().unwrap_or_default();
    let lost = references.into_iter().filter_map(|(name, reference)| {
        let old = before.snapshot_for_ref(&name)?.clone();
        after.snapshot_by_id(old.snapshot_id()).is_none().then_some((name, reference, old))
    });
    Ok(lost.collect())
}

/// The requirements and updates that restore what the commit of the marker has dropped; `None` for nothing.
///
/// Catalogs refuse an old sequence number, so a name gets a new snapshot with the same manifests. Its id
/// follows from the old one, so that this happens once.
///
/// **Errors**: a version or a manifest cannot be read.
pub async fn repair(
    (table, store): (&Table, &Store),
    marker: &Marker,
    now_ms: i64,
) -> Result<Option<(Vec<Json>, Vec<Json>)>> {
    let Some(own) = marker.snapshot() else { return Ok(None) };
    let (mut requirements, mut updates, mut added) = (Vec::new(), Vec::new(), Vec::new());
    for (name, mut reference, old) in dropped(table, store, own).await? {
        let id = old.snapshot_id() ^ own.0;
        if table.references.contains_key(&name) || table.metadata.snapshot_by_id(id).is_some() {
            continue;
        }
        if !added.contains(&id) {
            let manifests = snapshot::manifests(table, store, &old).await?;
            for listed in manifests.ok_or_else(|| store.name.gone(old.manifest_list()))? {
                store
                    .size(&listed.manifest_path)
                    .await?
                    .ok_or_else(|| store.name.gone(&listed.manifest_path))?;
            }
            let sequence = table.metadata.next_sequence_number() + added.len() as i64;
            // Without a note it would pass for a snapshot of an earlier release.
            let (key, note) = Marker::default().set_with((id, sequence));
            let copy = json!({
                "snapshot-id": id,
                // Only with a parent does a catalog check that the sequence number is free.
                "parent-snapshot-id": old.snapshot_id(),
                "sequence-number": sequence,
                "timestamp-ms": now_ms.max(table.metadata.last_updated_ms()),
                "manifest-list": old.manifest_list(),
                "schema-id": old.schema_id(),
                "summary": { "operation": "append", "engine-name": ENGINE, key: note },
            });
            updates.push(json!({ "action": "add-snapshot", "snapshot": copy }));
            added.push(id);
        }
        requirements.push(json!({ "type": "assert-ref-snapshot-id", "ref": name, "snapshot-id": null }));
        reference["action"] = "set-snapshot-ref".into();
        reference["ref-name"] = name.into();
        reference["snapshot-id"] = id.into();
        updates.push(reference);
    }
    Ok((!updates.is_empty()).then_some((requirements, updates)))
}
