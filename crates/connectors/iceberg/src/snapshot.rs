//! Reads the manifests of a snapshot, and writes those of the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use iceberg::io::FileIO;
use iceberg::spec::{
    DataContentType, DataFile, Manifest, ManifestContentType, ManifestEntry, ManifestFile, ManifestList,
    ManifestListWriter, ManifestStatus, ManifestWriter, ManifestWriterBuilder, PartitionSpecRef, SchemaRef,
    Snapshot,
};
use serde_json::{Value as Json, json};
use uuid::Uuid;
use weir_connector_api::{CommitControl, Result};

use crate::avro_header::with_decimals_defined;
use crate::catalog::Table;
use crate::error::{blocking, unencodable};
use crate::file_directories;
use crate::partition::is_avro_name;
use crate::store::Store;
use crate::summary::{self, Counts};

/// The value of `engine-name` in the summaries of Weir's snapshots, and how the names of its manifests begin.
pub const ENGINE: &str = "weir";
/// A manifest with so many files gets no more. Entries take some kilobytes of memory each.
pub const FILES_ENOUGH: u32 = 2000;

/// The schema and the partition spec of a manifest.
pub type Layout = (SchemaRef, PartitionSpecRef);
/// What the files of a manifest have in common.
type Kind = (ManifestContentType, Layout);
/// The paths of files, by those of their manifests.
pub type Removals = BTreeMap<String, BTreeSet<String>>;

/// The manifests of a snapshot; `None` if their list is gone.
pub async fn manifests(
    table: &Table,
    store: &Store,
    snapshot: &Snapshot,
) -> Result<Option<Vec<ManifestFile>>> {
    let (path, version) = (snapshot.manifest_list().to_owned(), table.metadata.format_version());
    let (Some(bytes), name) = (store.read(&path).await?, Arc::clone(&store.name)) else { return Ok(None) };
    blocking(move || match ManifestList::parse_with_version(&bytes, version) {
        Ok(list) => Ok(Some(list.consume_entries().into_iter().collect())),
        Err(error) => Err(name.undecodable(&path, &error)),
    })
    .await
}

/// A manifest; `None` if it is gone. Entries that it adds lack the numbers that they inherit from `listed`.
pub async fn manifest(store: &Store, listed: &ManifestFile) -> Result<Option<Manifest>> {
    let path = listed.manifest_path.clone();
    let (Some(bytes), name) = (store.read(&path).await?, Arc::clone(&store.name)) else { return Ok(None) };
    blocking(move || {
        let again =
            |error: iceberg::Error| Manifest::parse_avro(&with_decimals_defined(&bytes).ok_or(error)?);
        Manifest::parse_avro(&bytes).or_else(again).map(Some).map_err(|error| name.undecodable(&path, &error))
    })
    .await
}

/// An entry of a snapshot's summary.
pub fn noted<'s>(snapshot: &'s Snapshot, key: &str) -> Option<&'s str> {
    snapshot.summary().additional_properties.get(key).map(String::as_str)
}

/// Whether Weir has made a snapshot.
pub fn is_own(snapshot: &Snapshot) -> bool {
    noted(snapshot, "engine-name") == Some(ENGINE)
}

/// The path of the list of a snapshot's spent files, if it has any.
pub fn spent_list(table: &Table, id: i64) -> String {
    table.path("metadata", &format!("{ENGINE}-{id}-spent.json"))
}

/// The files that a manifest has, as entries of a later one. They keep their sequence numbers, which say what
/// deletes apply to them.
pub fn carried_over(manifest: Manifest, listed: &ManifestFile) -> Vec<ManifestEntry> {
    let existing = |entry: ManifestEntry| ManifestEntry {
        status: ManifestStatus::Existing,
        snapshot_id: entry.snapshot_id.or(Some(listed.added_snapshot_id)),
        sequence_number: entry.sequence_number.or(Some(listed.sequence_number)),
        file_sequence_number: entry.file_sequence_number.or(Some(listed.sequence_number)),
        data_file: entry.data_file,
    };
    let alive = manifest.into_parts().0.into_iter().filter(|entry| entry.is_alive());
    alive.map(Arc::unwrap_or_clone).map(existing).collect()
}

fn content_of(file: &DataFile) -> ManifestContentType {
    match file.content_type() {
        DataContentType::Data => ManifestContentType::Data,
        _ => ManifestContentType::Deletes,
    }
}

/// What goes into one manifest. Manifests of others may give different schemas the same id.
fn group_of<T>(groups: &mut Vec<(Kind, Vec<T>)>, kind: Kind) -> &mut Vec<T> {
    let index = groups.iter().position(|(known, _)| *known == kind).unwrap_or(groups.len());
    if index == groups.len() {
        groups.push((kind, Vec::new()));
    }
    &mut groups[index].1
}

/// The next snapshot of `main`, while its files are written.
pub struct NewSnapshot {
    pub table: Arc<Table>,
    pub store: Store,
    pub control: CommitControl,
    /// Newest first.
    pub manifests: Vec<ManifestFile>,
    pub id: i64,
    /// Whether it is a compaction.
    pub only_moves_rows: bool,
    /// The files that nothing needs once it has expired: those that it removes, and output that it has used
    /// up, which a savepoint publishes again after a rollback.
    pub spent: Vec<String>,
    added: Counts,
    removed: Counts,
}

impl NewSnapshot {
    /// Begins with all files of the current snapshot.
    pub async fn begin(table: Arc<Table>, store: Store, control: CommitControl) -> Result<NewSnapshot> {
        let mut manifests = match table.metadata.current_snapshot() {
            // It may have expired since the table was loaded.
            Some(parent) => manifests(&table, &store, parent)
                .await?
                .ok_or_else(|| table.name.gone(parent.manifest_list()))?,
            None => Vec::new(),
        };
        let (high, low) = Uuid::new_v4().as_u64_pair();
        manifests.retain(|listed| listed.has_added_files() || listed.has_existing_files());
        let (id, (only_moves_rows, spent, added, removed)) = (((high ^ low) >> 1) as i64, Default::default());
        Ok(NewSnapshot { table, store, control, manifests, id, only_moves_rows, spent, added, removed })
    }

    /// The directory of the data and delete files that it writes.
    pub async fn data_directory(&self) -> String {
        // The writers of the job have warned already.
        file_directories::of_data(&self.table, &self.store, |_| ()).await
    }

    /// Adds data files, or delete files, in a manifest of their own.
    pub async fn add(&mut self, layout: Layout, files: Vec<DataFile>) -> Result<()> {
        let Some(content) = files.first().map(content_of) else { return Ok(()) };
        files.iter().for_each(|file| self.added.add(file));
        // A negative sequence number is left out, so that the files inherit that of the snapshot.
        let fill =
            |writer: &mut ManifestWriter| files.into_iter().try_for_each(|file| writer.add_file(file, -1));
        let manifest = self.write_manifest((content, layout), fill).await?;
        self.manifests.insert(0, manifest);
        Ok(())
    }

    /// Adds files of any kinds.
    pub async fn add_all(&mut self, files: Vec<(Layout, DataFile)>) -> Result<()> {
        let mut groups = Vec::new();
        for (layout, file) in files {
            group_of(&mut groups, (content_of(&file), layout)).push(file);
        }
        for ((_, layout), files) in groups {
            self.add(layout, files).await?;
        }
        Ok(())
    }

    /// Removes files, by replacing their manifests.
    pub async fn remove(&mut self, removals: Removals) -> Result<()> {
        let mut groups = Vec::new();
        for listed in
            Vec::from_iter(self.manifests.extract_if(.., |of| removals.contains_key(&of.manifest_path)))
        {
            let (manifest, layout) = self.read_manifest(&listed).await?;
            let (kind, mut entries) = ((listed.content, layout), carried_over(manifest, &listed));
            for entry in
                entries.iter_mut().filter(|of| removals[&listed.manifest_path].contains(of.file_path()))
            {
                entry.status = ManifestStatus::Deleted;
                self.removed.add(&entry.data_file);
                self.spent.push(entry.file_path().to_owned());
            }
            let group = group_of(&mut groups, kind.clone());
            group.extend(entries);
            if group.len() >= FILES_ENOUGH as usize {
                self.carry_over(kind, std::mem::take(group)).await?;
            }
        }
        groups.retain(|(_, entries)| !entries.is_empty());
        for (kind, entries) in groups {
            self.carry_over(kind, entries).await?;
        }
        Ok(())
    }

    /// Adds a manifest with entries of [`carried_over`].
    pub async fn carry_over(&mut self, kind: Kind, entries: Vec<ManifestEntry>) -> Result<()> {
        let fill = |writer: &mut ManifestWriter| {
            entries.into_iter().try_for_each(|entry| {
                let (id, sequence) = entry.snapshot_id.zip(entry.sequence_number).unwrap_or_default();
                match entry.is_alive() {
                    true => {
                        writer.add_existing_file(entry.data_file, id, sequence, entry.file_sequence_number)
                    }
                    // Despite its name, this marks a file as removed.
                    false => writer.add_delete_file(entry.data_file, sequence, entry.file_sequence_number),
                }
            })
        };
        let manifest = self.write_manifest(kind, fill).await?;
        self.manifests.push(manifest);
        Ok(())
    }

    /// A manifest that it has from its parent, and what that was written for.
    pub async fn read_manifest(&self, listed: &ManifestFile) -> Result<(Manifest, Layout)> {
        self.control.advance()?;
        let (name, path) = (&self.table.name, &listed.manifest_path);
        let manifest = manifest(&self.store, listed).await?.ok_or_else(|| name.gone(path))?;
        // The library reads null for a field whose name is escaped, and deletes need the true partition.
        let spec = self.table.metadata.partition_spec_by_id(listed.partition_spec_id);
        let spec = spec.filter(|spec| spec.fields().iter().all(|field| is_avro_name(&field.name)));
        let spec = spec.ok_or_else(|| {
            name.refused(format!(
                "has an old partitioning in '{path}' that Weir cannot write: rewrite its files"
            ))
        })?;
        let layout = (Arc::clone(&manifest.metadata().schema), Arc::clone(spec));
        Ok((manifest, layout))
    }

    /// Stores a manifest, which is not yet among those of the snapshot.
    async fn write_manifest(
        &self,
        (content, (schema, spec)): Kind,
        fill: impl FnOnce(&mut ManifestWriter) -> iceberg::Result<()> + Send + 'static,
    ) -> Result<ManifestFile> {
        let id = self.id;
        self.write(&format!("{ENGINE}-{}-m0.avro", Uuid::new_v4()), async move |memory, path| {
            let builder =
                ManifestWriterBuilder::new(memory.new_output(path)?, Some(id), schema, (*spec).clone());
            let mut writer = match content {
                ManifestContentType::Data => builder.build_v2_data(),
                ManifestContentType::Deletes => builder.build_v2_deletes(),
            };
            fill(&mut writer)?;
            writer.write_manifest_file().await
        })
        .await
    }

    /// Stores the list of manifests, and a note in the summary. Returns
    /// what a commit must require, and its updates.
    pub async fn finish(mut self, now_ms: i64, (key, note): (&str, String)) -> Result<(Json, Vec<Json>)> {
        let table = Arc::clone(&self.table);
        let (id, parent) = (self.id, table.metadata.current_snapshot_id());
        let (sequence, manifests) =
            (table.metadata.next_sequence_number(), std::mem::take(&mut self.manifests));
        let name = format!("snap-{id}-1-{}.avro", Uuid::new_v4());
        let list = self.write(&name, async move |memory, path| {
            let file = memory.new_output(&path)?.writer().await?;
            let mut writer = ManifestListWriter::v2(file, id, parent, sequence);
            writer.add_manifests(manifests.into_iter())?;
            writer.close().await.map(|()| path)
        });
        let list = list.await?;
        if !self.spent.is_empty() && !table.is_in_table_bucket() {
            self.store.write(&spent_list(&table, id), json!(self.spent).to_string().into()).await?;
        }
        let mut snapshot = json!({
            "snapshot-id": id,
            "sequence-number": sequence,
            // Catalogs refuse a time that goes back, as it would on a worker whose clock is behind.
            "timestamp-ms": now_ms.max(table.metadata.last_updated_ms()),
            "manifest-list": list,
            "schema-id": table.metadata.current_schema_id(),
            "summary": self.summary(),
        });
        snapshot["summary"][key] = note.into();
        parent.into_iter().for_each(|parent| snapshot["parent-snapshot-id"] = parent.into());
        // The branch keeps its rules of retention.
        let mut main = table.references.get("main").and_then(Json::as_object).cloned().unwrap_or_default();
        let moved = [("action", "set-snapshot-ref"), ("ref-name", "main"), ("type", "branch")];
        main.extend(moved.map(|(key, value)| (key.to_owned(), value.into())));
        main.insert("snapshot-id".to_owned(), id.into());
        let requirement = json!({ "type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": parent });
        Ok((requirement, vec![json!({ "action": "add-snapshot", "snapshot": snapshot }), main.into()]))
    }

    fn summary(&self) -> BTreeMap<String, String> {
        let (added, removed) = (&self.added, &self.removed);
        let mut all = summary::figures(self.table.metadata.current_snapshot(), added, removed);
        let operation = if self.only_moves_rows { "replace" } else { summary::operation(added, removed) };
        all.extend(
            [("operation", operation), ("engine-name", ENGINE)].map(|(key, of)| (key.into(), of.into())),
        );
        all
    }

    /// The library writes only through its own `FileIO`, so it gets one in memory, which never waits.
    async fn write<T: Send + 'static>(
        &self,
        name: &str,
        encode: impl AsyncFnOnce(FileIO, String) -> iceberg::Result<T> + Send + 'static,
    ) -> Result<T> {
        self.control.advance()?;
        let warn = |text: &str| self.control.warn(text);
        let path = file_directories::of_manifests(&self.table, &self.store, warn).await + name;
        let own = path.clone();
        let (made, bytes) = blocking(move || {
            let encoded = futures::executor::block_on(async {
                let memory = FileIO::new_with_memory();
                let made = encode(memory.clone(), own.clone()).await?;
                iceberg::Result::Ok((made, memory.new_input(own)?.read().await?))
            });
            encoded.map_err(unencodable)
        })
        .await?;
        self.store.write(&path, bytes).await.map(|()| made)
    }
}
