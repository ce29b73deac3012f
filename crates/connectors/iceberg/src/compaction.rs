//! Merges small data files, and rewrites those with many deleted rows. It runs between two publications of a
//! sink, makes a snapshot of its own, and no row depends on it.
//!
//! A merged file is newer than all deletes, so it must have applied all that reach its parts. A merge is
//! therefore dropped if those have changed before its commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow_array::BooleanArray;
use arrow_select::filter::filter_record_batch;
use iceberg::spec::{DataFile, Operation};
use weir_connector_api::{CommitContext, Result};
use weir_core::RetryHint;
use weir_core::error::report;
use weir_file_store::merges::{FileFigures, TARGETS_PER_ROUND, merges};

use crate::catalog::{Catalog, TRIES_MAX, Table};
use crate::columns::{Conversion, is_writable};
use crate::cursor::{DataRows, deleted_rows};
use crate::data_file::FileEncoder;
use crate::error::blocking;
use crate::live_files::{Listed, LiveFile, LiveFiles};
use crate::marker::Marker;
use crate::partition::{Partitioner, partition_of};
use crate::scan::{Scan, Task};
use crate::snapshot::{Layout, NewSnapshot, Removals};
use crate::upsert::scan_of;
use crate::{definition, retire};

/// Snapshots from one round to the next, at least.
const INTERVAL: usize = 10;
const TARGET_BYTES: u64 = 64 << 20;
const BATCH_ROWS: usize = 8192;

/// Whether the table has changed enough since its last compaction.
pub fn is_due(table: &Table) -> bool {
    table.metadata.last_sequence_number() >= INTERVAL as i64
        && table.lineage().take(INTERVAL - 1).all(|of| of.summary().operation != Operation::Replace)
}

/// Files with the deletes that reached them, and a new one with their other rows, if they have any.
pub struct Merged {
    old: Vec<Task>,
    new: Option<(Layout, DataFile)>,
}

/// One round.
pub struct Compaction<'a> {
    pub context: &'a CommitContext,
    pub live: &'a mut LiveFiles,
    /// The key that `live` is kept for.
    pub key: &'a [i32],
    /// The paths of files that cannot be merged, so that they keep no others from it.
    pub skipped: &'a mut BTreeSet<String>,
}

impl Compaction<'_> {
    /// Writes merged files, which are not part of the table yet.
    pub async fn rewrite(
        &mut self,
        snapshot: &NewSnapshot,
        target_bytes: Option<u64>,
    ) -> Result<Vec<Merged>> {
        let (table, budget) = (&snapshot.table, &self.context.memory);
        let schema = table.metadata.current_schema();
        if !schema.field_id_to_fields().values().all(|field| is_writable(&field.field_type)) {
            return Err(table.name.refused("has a column of uuid: have another engine compact it"));
        }
        let target_bytes =
            target_bytes.or_else(|| table.property("write.target-file-size-bytes")?.parse().ok());
        let target_bytes =
            target_bytes.unwrap_or(TARGET_BYTES).min((budget.limit() as u64 / 8).clamp(1 << 20, 1 << 30));
        let mut files = self.live.of(snapshot, &scan_of(snapshot, &[], None).await?, self.key).await?;
        files.retain(|of| {
            !self.skipped.contains(of.file.path()) && Partitioner::new(&of.file.layout.1, schema).is_ok()
        });
        let figures = |of: &Listed<'_>| FileFigures {
            partition: (of.file.layout.1.spec_id(), partition_of(&of.file.partition)),
            size_bytes: of.file.task.file.size_bytes,
            row_count: Some(of.file.row_count),
            deleted_count: of.deletes().map(|deletes| deletes.row_count).sum(),
        };
        let groups = merges(files, figures, target_bytes);
        if groups.is_empty() {
            return Ok(Vec::new());
        }
        let paths = groups.iter().flatten().map(|of| of.file.path()).collect();
        let (mut scan, mut tasks) = tasks_of(snapshot, paths).await?;
        scan.conversion = Conversion::within_table(schema.as_struct(), &scan.mapped);
        scan.memory = Arc::clone(budget);
        let (mut merged, mut rewritten_bytes, mut memory) = (Vec::new(), 0, budget.buffer());
        for group in groups {
            let old = Vec::from_iter(group.iter().filter_map(|of| tasks.remove(of.file.path())));
            let bytes: u64 = old.iter().map(|task| task.file.size_bytes).sum();
            memory.set(2 * bytes as usize);
            match merge(snapshot, &scan, group[0].file, &old).await {
                Ok(new) => merged.push(Merged { old, new }),
                Err(error) if error.retry == RetryHint::GiveUp => {
                    tracing::warn!("some files stay unmerged: {}", report(&error));
                    self.skipped.extend(old.into_iter().map(|task| task.file.path));
                }
                Err(error) => return Err(error),
            }
            rewritten_bytes += bytes;
            if rewritten_bytes >= TARGETS_PER_ROUND * target_bytes {
                break;
            }
        }
        Ok(merged)
    }

    /// Puts merged files in the place of their parts, first in the snapshot that they were written for. After
    /// a success the parts are gone, so nothing is left for the next try.
    pub async fn swap(
        &mut self,
        catalog: &Catalog,
        mut snapshot: NewSnapshot,
        mut merged: Vec<Merged>,
    ) -> Result<()> {
        let (store, scan) = (snapshot.store.clone(), scan_of(&snapshot, &[], None).await?);
        for _ in 0..TRIES_MAX {
            if merged.is_empty() {
                break;
            }
            let (table, id, mut removals) = (Arc::clone(&snapshot.table), snapshot.id, Removals::new());
            retire::check(&table, self.context)?;
            definition::check_version(&table)?;
            let paths = paths_of(&merged);
            let files = self.live.of(&snapshot, &scan, self.key).await?;
            files.iter().filter(|of| paths.contains(of.file.path())).for_each(|of| of.remove(&mut removals));
            let added = merged.iter().filter_map(|of| of.new.clone()).collect();
            snapshot.only_moves_rows = true;
            snapshot.remove(removals).await?;
            snapshot.add_all(added).await?;
            let note = Marker::default().set_with((id, table.metadata.next_sequence_number()));
            let (requirement, updates) =
                snapshot.finish(self.context.clock.wall_unix_us() / 1000, note).await?;
            catalog.commit(&table, vec![requirement], updates).await?;

            let lacks_it = |now: &Table| {
                now.metadata.uuid() == table.metadata.uuid() && now.metadata.snapshot_by_id(id).is_none()
            };
            let Some(table) = catalog.load().await?.filter(lacks_it) else { break };
            snapshot =
                NewSnapshot::begin(Arc::new(table), store.clone(), self.context.control.clone()).await?;
            let (_, tasks) = tasks_of(&snapshot, paths).await?;
            let is_untouched =
                |old: &Task| tasks.get(&old.file.path).map(deletes_of) == Some(deletes_of(old));
            merged.retain(|merge| merge.old.iter().all(is_untouched));
        }
        Ok(())
    }
}

fn paths_of(merged: &[Merged]) -> BTreeSet<&str> {
    merged.iter().flat_map(|of| &of.old).map(|task| task.file.path.as_str()).collect()
}

fn deletes_of(task: &Task) -> BTreeSet<&str> {
    let equalities = task.equalities.iter().flat_map(|of| &of.files).filter(|(_, of)| task.sequence < *of);
    let equalities = equalities.map(|(file, _)| file.path.as_str());
    task.deletes.iter().map(|of| of.path.as_str()).chain(equalities).collect()
}

/// Those of these files that a snapshot begins with, as a source would read them.
async fn tasks_of(snapshot: &NewSnapshot, paths: BTreeSet<&str>) -> Result<(Scan, BTreeMap<String, Task>)> {
    let scan = scan_of(snapshot, &[], snapshot.table.metadata.current_snapshot_id()).await?;
    let mut found = BTreeMap::new();
    for index in 0.. {
        snapshot.control.advance()?;
        let Some(tasks) = scan.tasks(index).await? else { break };
        let wanted = tasks.into_iter().filter(|task| paths.contains(task.file.path.as_str()));
        found.extend(wanted.map(|task| (task.file.path.clone(), task)));
    }
    Ok((scan, found))
}

/// Stores the rows that files have left, in the partition of the first.
async fn merge(
    snapshot: &NewSnapshot,
    scan: &Scan,
    first: &LiveFile,
    old: &[Task],
) -> Result<Option<(Layout, DataFile)>> {
    let mut encoder = FileEncoder::new(&scan.conversion.schema)?;
    for task in old {
        let unfit =
            |reason| scan.store.name.refused(format!("has the file '{}', and {reason}", task.file.path));
        let (deleted, mut position) = (deleted_rows(scan, task).await?, 0);
        let mut reader = DataRows::open(scan, task, &scan.conversion, (0, BATCH_ROWS)).await?;
        while let Some(rows) = reader.next().await? {
            snapshot.control.advance()?;
            let is_live =
                Vec::from_iter((position..).take(rows.num_rows()).map(|row| !deleted.contains(row)));
            position += rows.num_rows() as u64;
            let rows = filter_record_batch(&rows, &BooleanArray::from(is_live))?;
            let rows = scan.conversion.apply(&rows).map_err(unfit)?;
            encoder = blocking(move || encoder.write(&rows).map(|()| encoder)).await?;
        }
    }
    let (schema, partition) = (Arc::clone(&scan.schema), partition_of(&first.partition));
    let (file, bytes) = blocking(move || encoder.finish(&schema, &partition)).await?;
    if file.row_count == 0 {
        return Ok(None);
    }
    let layout = (Arc::clone(&scan.schema), Arc::clone(&first.layout.1));
    let entry = file.entry(&snapshot.data_directory().await, &layout.0, &layout.1);
    let entry =
        entry.ok_or_else(|| scan.store.name.refused("has dropped a column of an old partitioning"))?;
    snapshot.store.write(entry.file_path(), bytes).await?;
    Ok(Some((layout, entry)))
}
