//! The data files of a snapshot with their position deletes, as upserts and compaction need them. Manifests
//! never change, so a committer decodes each once.

use std::collections::BTreeMap;
use std::sync::Arc;

use iceberg::spec::{
    DataContentType, DataFile, DataFileFormat, Datum, ManifestContentType, ManifestFile, PrimitiveLiteral,
    Struct,
};
use weir_connector_api::{BufferShare, MemoryBudget, Result};

use crate::scan::{DELETED_PATH_ID, Scan, StoredFile, Task};
use crate::snapshot::{Layout, NewSnapshot, Removals};

/// The memory of a listed file, roughly.
const FILE_BYTES: usize = 768;

/// A data file, without the figures of columns outside the key.
pub struct LiveFile {
    /// How it is read, without deletes.
    pub task: Task,
    pub layout: Layout,
    pub partition: Struct,
    pub row_count: u64,
    /// For each column of the key, unless it may have a null or a NaN.
    bounds: Vec<Option<[Datum; 2]>>,
}

impl LiveFile {
    /// `key` has the ids of columns.
    pub fn new(task: Task, layout: &Layout, file: &DataFile, key: &[i32]) -> LiveFile {
        let bounds = |id: &i32| {
            let bounds = [file.lower_bounds().get(id)?.clone(), file.upper_bounds().get(id)?.clone()];
            let is_whole = file.null_value_counts().get(id) == Some(&0)
                && !matches!(bounds[0].literal(), PrimitiveLiteral::Float(_) | PrimitiveLiteral::Double(_));
            is_whole.then_some(bounds)
        };
        LiveFile {
            task,
            layout: layout.clone(),
            partition: file.partition().clone(),
            row_count: file.record_count(),
            bounds: key.iter().map(bounds).collect(),
        }
    }

    pub fn path(&self) -> &str {
        &self.task.file.path
    }

    /// Bounds from before a column was widened are in no order with later ones.
    pub fn may_share_keys(&self, other: &LiveFile) -> bool {
        !self.bounds.iter().zip(&other.bounds).any(|both| match both {
            (Some([low, high]), Some([other_low, other_high])) => high < other_low || other_high < low,
            _ => false,
        })
    }
}

/// A file of position deletes for one data file. Other deletes are never replaced, so they stay in force.
pub struct OwnDeletes {
    pub file: Arc<StoredFile>,
    pub row_count: u64,
    data_path: String,
}

impl OwnDeletes {
    fn of(file: &DataFile) -> Option<OwnDeletes> {
        if (file.content_type(), file.file_format())
            != (DataContentType::PositionDeletes, DataFileFormat::Parquet)
        {
            return None;
        }
        let [low, high] = [file.lower_bounds(), file.upper_bounds()].map(|of| of.get(&DELETED_PATH_ID));
        let data_path = file.referenced_data_file().or_else(|| match low?.literal() {
            PrimitiveLiteral::String(path) if low == high => Some(path.clone()),
            _ => None,
        })?;
        Some(OwnDeletes {
            file: Arc::new(crate::scan::stored(file)),
            row_count: file.record_count(),
            data_path,
        })
    }
}

/// A data file in a snapshot.
pub struct Listed<'a> {
    pub file: &'a LiveFile,
    manifest: &'a str,
    /// Each with its manifest.
    deletes: Vec<(&'a str, &'a OwnDeletes)>,
}

impl Listed<'_> {
    pub fn deletes(&self) -> impl Iterator<Item = &OwnDeletes> {
        self.deletes.iter().map(|(_, deletes)| *deletes)
    }

    pub fn remove_deletes(&self, removals: &mut Removals) {
        for (manifest, deletes) in &self.deletes {
            removals.entry((*manifest).to_owned()).or_default().insert(deletes.file.path.clone());
        }
    }

    /// Removes the file, and its deletes.
    pub fn remove(&self, removals: &mut Removals) {
        removals.entry(self.manifest.to_owned()).or_default().insert(self.file.path().to_owned());
        self.remove_deletes(removals);
    }
}

#[derive(Default)]
struct Entries {
    data: Vec<LiveFile>,
    /// Each with its sequence number.
    deletes: Vec<(i64, OwnDeletes)>,
}

/// The manifests of the snapshot that was read last, by their paths.
pub struct LiveFiles {
    key: Vec<i32>,
    manifests: BTreeMap<String, Entries>,
    memory: BufferShare,
}

impl LiveFiles {
    pub fn new(memory: &Arc<MemoryBudget>) -> LiveFiles {
        LiveFiles { key: Vec::new(), manifests: BTreeMap::new(), memory: memory.buffer() }
    }

    /// The files that a snapshot begins with, oldest first. The scan is of no snapshot.
    pub async fn of(&mut self, snapshot: &NewSnapshot, scan: &Scan, key: &[i32]) -> Result<Vec<Listed<'_>>> {
        let mut known = std::mem::take(&mut self.manifests);
        if self.key != key {
            (self.key, known) = (key.to_vec(), BTreeMap::new());
        }
        for listed in &snapshot.manifests {
            let entries = match known.remove(&listed.manifest_path) {
                Some(entries) => entries,
                None => entries_of(snapshot, scan, listed, key).await?,
            };
            self.manifests.insert(listed.manifest_path.clone(), entries);
        }
        let counts = self.manifests.values().map(|of| of.data.len() + of.deletes.len());
        self.memory.set(FILE_BYTES * counts.sum::<usize>());
        Ok(self.listed())
    }

    fn listed(&self) -> Vec<Listed<'_>> {
        let (mut by_path, mut all) = (BTreeMap::<&str, Vec<_>>::new(), Vec::new());
        for (manifest, entries) in &self.manifests {
            for (sequence, deletes) in &entries.deletes {
                by_path
                    .entry(&deletes.data_path)
                    .or_default()
                    .push((*sequence, (manifest.as_str(), deletes)));
            }
        }
        for (manifest, entries) in &self.manifests {
            for file in &entries.data {
                let deletes = by_path.get(file.path()).into_iter().flatten();
                let deletes = deletes.filter(|(sequence, _)| *sequence >= file.task.sequence);
                all.push(Listed { file, manifest, deletes: deletes.map(|(_, of)| *of).collect() });
            }
        }
        all.sort_by_key(|listed| listed.file.task.sequence);
        all
    }
}

async fn entries_of(
    snapshot: &NewSnapshot,
    scan: &Scan,
    listed: &ManifestFile,
    key: &[i32],
) -> Result<Entries> {
    let (manifest, layout) = snapshot.read_manifest(listed).await?;
    let (alive, mut entries) = (manifest.entries().iter().filter(|of| of.is_alive()), Entries::default());
    if listed.content == ManifestContentType::Data {
        let both = scan.tasks_of(listed, &manifest)?.into_iter().zip(alive);
        entries.data.extend(both.map(|(task, of)| LiveFile::new(task, &layout, of.data_file(), key)));
    } else {
        entries.deletes.extend(alive.filter_map(|entry| {
            Some((
                entry.sequence_number.unwrap_or(listed.sequence_number),
                OwnDeletes::of(entry.data_file())?,
            ))
        }));
    }
    Ok(entries)
}
