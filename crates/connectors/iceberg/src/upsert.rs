//! Turns new files into upserts: finds the rows that they replace, and deletes those by position. Each try of
//! a commit does so anew, because another writer may have moved the rows.
//!
//! The equality deletes of other writers are not read. They reach only files that are older than they, and a
//! row may well be deleted twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_schema::Schema;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::DataFile;
use roaring::RoaringTreemap;
use weir_connector_api::{BufferShare, MemoryBudget, Result};
use weir_file_store::key_index::{ChangedKeys, FileKeys, KeyIndex};

use crate::cursor::{DataRows, deleted_rows};
use crate::error::blocking;
use crate::live_files::{Listed, LiveFile, LiveFiles};
use crate::scan::{self, Pin, Scan, Task};
use crate::snapshot::{Layout, NewSnapshot, Removals};
use crate::{columns, position_deletes};

const BATCH_ROWS: usize = 32_768;
/// Delete files that are encoded and stored at once.
const FILES_AT_ONCE: usize = 8;

/// Files that a writer has stored at once. No key is in them twice.
pub struct NewFiles {
    pub rows: Vec<(Layout, DataFile)>,
    pub removed_keys: Option<(Layout, DataFile)>,
}

/// Applies upserts. It keeps only what files say, which never change.
pub struct Upserter {
    budget: Arc<MemoryBudget>,
    index: KeyIndex,
    /// The rows in the delete files that it has written, by the paths of those.
    deleted: BTreeMap<String, RoaringTreemap>,
    memory: BufferShare,
}

/// A scan of these columns, for files that are found without it or in the snapshot with this id.
pub async fn scan_of(snapshot: &NewSnapshot, ids: &[i32], snapshot_id: Option<i64>) -> Result<Scan> {
    let (table, schema) = (&snapshot.table, snapshot.table.metadata.current_schema());
    let fields: Option<Vec<_>> =
        ids.iter().map(|id| Some(columns::stored(schema.field_by_id(*id)?))).collect();
    let fields = fields.ok_or_else(|| {
        table.name.refused("has dropped a column of the sink's key: start the job without its checkpoint")
    })?;
    let pin = Pin { table: table.metadata.uuid().to_string(), snapshot_id, schema_id: schema.schema_id() };
    Scan::open(table, snapshot.store.clone(), &pin, &Arc::new(Schema::new(fields)), None).await
}

/// A file of a flush. One of removed keys has no entry.
struct Flushed {
    file: LiveFile,
    entry: Option<DataFile>,
}

fn flushed(files: NewFiles, key: &[i32]) -> Vec<Flushed> {
    let rows = files.rows.into_iter().map(|file| (file, true));
    let described = |((layout, entry), has_rows): ((Layout, DataFile), bool)| {
        let task = Task::of(scan::stored(&entry));
        Flushed { file: LiveFile::new(task, &layout, &entry, key), entry: has_rows.then_some(entry) }
    };
    rows.chain(files.removed_keys.map(|file| (file, false))).map(described).collect()
}

impl Upserter {
    pub fn new(budget: &Arc<MemoryBudget>) -> Upserter {
        let (index, memory) = (KeyIndex::new(budget), budget.buffer());
        Upserter { budget: Arc::clone(budget), index, deleted: BTreeMap::new(), memory }
    }

    /// Applies flushes, oldest first, to a snapshot that has just begun. `key` has the ids of columns.
    pub async fn apply(
        &mut self,
        snapshot: &mut NewSnapshot,
        live: &mut LiveFiles,
        (key, flushes): (&[i32], Vec<NewFiles>),
    ) -> Result<()> {
        let scan = scan_of(snapshot, key, None).await?;
        let mut old = live.of(snapshot, &scan, key).await?;
        let flushes = Vec::from_iter(flushes.into_iter().map(|files| flushed(files, key)));
        self.keep(
            (snapshot.table.metadata.uuid().to_string(), (*scan.conversion.schema).clone()),
            &old,
            &flushes,
        );
        old.retain(|old| flushes.iter().flatten().any(|new| new.file.may_share_keys(old.file)));

        let (mut changed, mut added, mut deletes) = (ChangedKeys::new(&self.budget), Vec::new(), Vec::new());
        for flush in flushes.iter().rev() {
            for Flushed { file, entry } in flush {
                let (keys, replaced);
                (keys, replaced, changed) = self.look_up(snapshot, &scan, file, changed).await?;
                changed.add(&keys);
                let Some(entry) = entry.as_ref().filter(|_| replaced.len() < keys.row_count()) else {
                    snapshot.spent.push(file.path().to_owned());
                    continue;
                };
                added.push((file.layout.clone(), entry.clone()));
                deletes.extend((!replaced.is_empty()).then_some((file, replaced)));
            }
            let sort = move || {
                changed.end_flush();
                Ok(changed)
            };
            changed = blocking(sort).await?;
        }
        added.reverse();
        let mut removals = Removals::new();
        for listed in &old {
            let (keys, replaced);
            (keys, replaced, changed) = self.look_up(snapshot, &scan, listed.file, changed).await?;
            match self.with_earlier(&scan, listed, replaced).await? {
                Some(deleted) if deleted.len() >= keys.row_count() => listed.remove(&mut removals),
                Some(deleted) => {
                    listed.remove_deletes(&mut removals);
                    deletes.push((listed.file, deleted));
                }
                None => {}
            }
        }
        added.extend(self.write(snapshot, deletes).await?);
        snapshot.remove(removals).await?;
        snapshot.add_all(added).await
    }

    /// Forgets all other files.
    fn keep(&mut self, subject: (String, Schema), old: &[Listed<'_>], flushes: &[Vec<Flushed>]) {
        let files = old.iter().map(|of| of.file).chain(flushes.iter().flatten().map(|of| &of.file));
        self.index.keep(subject, &files.map(LiveFile::path).collect());
        let deletes = BTreeSet::from_iter(old.iter().flat_map(Listed::deletes).map(|of| &of.file.path));
        self.deleted.retain(|path, _| deletes.contains(path));
    }

    /// The keys of a file, and the rows of those that have changed.
    async fn look_up(
        &mut self,
        snapshot: &NewSnapshot,
        scan: &Scan,
        file: &LiveFile,
        changed: ChangedKeys,
    ) -> Result<(FileKeys, RoaringTreemap, ChangedKeys)> {
        snapshot.control.advance()?;
        let keys = match self.index.get(file.path()) {
            Some(keys) => keys,
            None => self.read_keys(snapshot, scan, file).await?,
        };
        blocking(move || Ok((keys.clone(), changed.rows_in(&keys), changed))).await
    }

    async fn read_keys(&mut self, snapshot: &NewSnapshot, scan: &Scan, file: &LiveFile) -> Result<FileKeys> {
        let refused = |reason: String| {
            scan.store
                .name
                .refused(format!("has the file '{}', whose keys cannot be read: {reason}", file.path()))
        };
        let mut hasher = self.index.hasher()?;
        let mut reader = DataRows::open(scan, &file.task, &scan.conversion, (0, BATCH_ROWS)).await?;
        while let Some(rows) = reader.next().await? {
            snapshot.control.advance()?;
            hasher.add(&scan.conversion.apply(&rows).map_err(refused)?)?;
        }
        let keys = blocking(move || Ok(hasher.finish())).await?;
        let keys = keys.ok_or_else(|| refused("it has too many rows".to_owned()))?;
        self.index.insert(file.path(), &keys);
        Ok(keys)
    }

    /// Adds the rows in the file's own deletes; `None` if those have all of these.
    async fn with_earlier(
        &self,
        scan: &Scan,
        listed: &Listed<'_>,
        replaced: RoaringTreemap,
    ) -> Result<Option<RoaringTreemap>> {
        if replaced.is_empty() {
            return Ok(None);
        }
        let (mut earlier, mut unread) = (RoaringTreemap::new(), listed.file.task.clone());
        for deletes in listed.deletes() {
            match self.deleted.get(&deletes.file.path) {
                Some(rows) => earlier |= rows,
                None => unread.deletes.push(Arc::clone(&deletes.file)),
            }
        }
        earlier |= deleted_rows(scan, &unread).await?;
        Ok((!replaced.is_subset(&earlier)).then(|| earlier | replaced))
    }

    async fn write(
        &mut self,
        snapshot: &NewSnapshot,
        deletes: Vec<(&LiveFile, RoaringTreemap)>,
    ) -> Result<Vec<(Layout, DataFile)>> {
        let writes =
            Vec::from_iter(deletes.iter().map(|(file, rows)| position_deletes::write(snapshot, file, rows)));
        let entries: Vec<DataFile> =
            stream::iter(writes).buffered(FILES_AT_ONCE).boxed().try_collect().await?;
        let mut added = Vec::new();
        for (entry, (file, rows)) in entries.into_iter().zip(deletes) {
            self.deleted.insert(entry.file_path().to_owned(), rows);
            added.push((file.layout.clone(), entry));
        }
        self.memory.set(self.deleted.values().map(RoaringTreemap::serialized_size).sum());
        Ok(added)
    }
}
