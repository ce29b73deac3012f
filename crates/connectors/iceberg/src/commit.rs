//! Publishes the output of a cut as one snapshot of the table.
//!
//! One request adds the snapshot and sets the marker, on condition that `main` has not moved since the table
//! was loaded. Each try loads the table, and leaves out what its marker covers. So a lost answer, a frozen
//! publisher and another writer all come to the same: load again. That also follows a success, since some
//! catalogs confirm commits that they drop. Nothing needs fencing, and nothing is deleted after an error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::{ManifestStatus, SnapshotRef};
use serde_json::json;
use weir_connector_api::{CommitContext, Committable, CommittedCut, OperatorError, Result, SinkCommitter};
use weir_core::error::report;
use weir_s3::S3Environment;

use crate::base_snapshot::{self, Base};
use crate::catalog::{Catalog, TRIES_MAX, Table};
use crate::compaction::{self, Compaction};
use crate::error::{IO, SNAPSHOT_LOST, restore};
use crate::file_directories::TriedDirectories;
use crate::live_files::LiveFiles;
use crate::maintenance::ForeignFiles;
use crate::marker::{self, Marker, Place, SnapshotName, UNDO_KEY};
use crate::output::Output;
use crate::replaced_columns::Copies;
use crate::sink_settings::SinkSettings;
use crate::snapshot::{self, NewSnapshot};
use crate::store::Store;
use crate::upsert::{Upserter, scan_of};
use crate::{definition, lost_tags, maintenance, receipt, retire};

/// Files that are checked or deleted at once.
const FILES_AT_ONCE: usize = 8;
/// Commits between two warnings of snapshots that pile up.
const RISK_INTERVAL: i64 = 100;

/// Output that is never published stays as orphan files, because a savepoint may need it. What it keeps from
/// one publication to the next only saves work.
pub struct IcebergCommitter {
    settings: Arc<SinkSettings>,
    context: CommitContext,
    environment: Option<S3Environment>,
    catalog: Option<Catalog>,
    live: LiveFiles,
    upserter: Upserter,
    unmergeable: BTreeSet<String>,
    foreign: ForeignFiles,
    tried: TriedDirectories,
    /// The last snapshot whose commit is known to have cost no tag.
    checked: Option<SnapshotName>,
}

#[async_trait]
impl SinkCommitter for IcebergCommitter {
    fn kept_context(&mut self) -> Option<&mut CommitContext> {
        Some(&mut self.context)
    }

    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        if committables.is_empty() && !self.context.is_restored(cut) {
            return Ok(());
        }
        let placed = |of: &Committable| Ok(((of.checkpoint.0, of.subtask.0), restore(&of.description)?));
        let mut all: Vec<(_, Output)> = committables.iter().map(placed).collect::<Result<_>>()?;
        all.sort_by_key(|(place, output)| (output.attempt, *place));
        let settings = Arc::clone(&self.settings);
        let catalog = match self.catalog.take() {
            Some(catalog) => catalog,
            None => Catalog::connect(&settings.access).await?,
        };
        self.commit(&catalog, &settings, cut, &all).await?;
        if (all.is_empty() || cut.incarnation != self.context.incarnation) && !settings.ignores_rollbacks {
            base_snapshot::record(&catalog, &settings.access.name.to_string(), &self.context, cut).await?;
        }
        self.catalog = Some(catalog);
        Ok(())
    }
}

impl IcebergCommitter {
    pub fn new(settings: SinkSettings, context: CommitContext, environment: Option<S3Environment>) -> Self {
        let settings = Arc::new(settings);
        let (live, upserter) = (LiveFiles::new(&context.memory), Upserter::new(&context.memory));
        let (catalog, unmergeable, foreign, tried, checked) = Default::default();
        Self { settings, context, environment, catalog, live, upserter, unmergeable, foreign, tried, checked }
    }

    async fn commit(
        &mut self,
        catalog: &Catalog,
        settings: &SinkSettings,
        cut: &CommittedCut,
        all: &[(Place, Output)],
    ) -> Result<()> {
        let (context, mut sent_id, mut copies, mut expired) =
            (&self.context.clone(), None, Copies::default(), Vec::new());
        for tries in 0..=TRIES_MAX {
            context.control.advance()?;
            let Some(table) = table_of(catalog, settings, all).await? else { return Ok(()) };
            retire::check(&table, context)?;
            let mut store = Store::open(&table, &settings.access.s3, self.environment.as_ref()).await?;
            store.tried = self.tried.clone();
            if settings.access.is_directory && !settings.ignores_rollbacks {
                receipt::reconcile((catalog, &table, &store), context, cut, all).await?;
            }
            let mut marker = Marker::of(&table, context, cut)?;
            if self.restores_tags((catalog, &table, &store), &marker, &mut expired).await? {
                continue;
            }
            let outputs = match settings.ignores_rollbacks {
                true => marker.advance((&table, context, cut), all)?,
                false => self.missing(&mut marker, (&table, &store), cut, all).await?,
            };
            if outputs.is_empty() {
                if let Some((_, last)) = all.last().filter(|_| sent_id.is_some()) {
                    self.maintain(catalog, settings, (table, store), &last.key, &expired).await;
                }
                return Ok(());
            } else if sent_id.is_some_and(|id| table.metadata.snapshot_by_id(id).is_some()) {
                // Each further try would add the same rows once more.
                return Err(marker::lost(&table, "has the sink's snapshot without its marker"));
            } else if tries == TRIES_MAX {
                break;
            }
            definition::check_version(&table)?;
            if sent_id.is_none() {
                self.check_files(&table, &store, &outputs).await?;
            }
            let mut snapshot = NewSnapshot::begin(Arc::clone(&table), store, context.control.clone()).await?;
            sent_id = Some(snapshot.id);
            self.add(&mut snapshot, settings, &outputs, &mut copies).await?;
            if settings.maintains
                && let Err(error) = maintenance::merge_manifests(&mut snapshot).await
            {
                tracing::warn!("manifests stay unmerged for now: {}", report(&error));
            }
            let now_ms = context.clock.wall_unix_us() / 1000;
            let note = marker.set_with((snapshot.id, table.metadata.next_sequence_number()));
            let (requirement, mut updates) = snapshot.finish(now_ms, note).await?;
            let property = BTreeMap::from([(marker::key(context, cut), json!(marker).to_string())]);
            updates.push(json!({ "action": "set-properties", "updates": property }));
            if settings.maintains {
                expired = maintenance::expiry(catalog, &table, now_ms).await?;
                updates.extend(expired.iter().map(maintenance::removal));
                if table.metadata.next_sequence_number() % RISK_INTERVAL == 0
                    && let Some(risk) = maintenance::risk(&table)
                {
                    tracing::warn!("{risk}");
                    context.control.warn(&risk);
                }
            }
            // A directory takes any change for a conflict.
            if !expired.is_empty() && !settings.access.is_directory {
                updates[0]["snapshot"]["summary"][lost_tags::BASE_KEY] =
                    lost_tags::last_logged(&table).into();
            }
            context.control.advance()?;
            catalog.commit(&table, vec![requirement], updates).await?;
        }
        Err(catalog.contended())
    }

    /// Whether it has sent a commit for the tags that the last expiry has cost. Where it cannot tell, no
    /// snapshot counts as `expired`, so that their files stay.
    async fn restores_tags(
        &mut self,
        (catalog, table, store): (&Catalog, &Table, &Store),
        marker: &Marker,
        expired: &mut Vec<SnapshotRef>,
    ) -> Result<bool> {
        if self.checked == marker.snapshot() {
            return Ok(false);
        }
        match lost_tags::repair((table, store), marker, self.context.clock.wall_unix_us() / 1000).await {
            Ok(Some((requirements, updates))) => {
                return catalog.commit(table, requirements, updates).await.map(|()| true);
            }
            Ok(None) => self.checked = marker.snapshot(),
            Err(error) => {
                expired.clear();
                tracing::warn!(
                    "files of expired snapshots stay, in case one had just got a tag: {}",
                    report(&error)
                );
            }
        }
        Ok(false)
    }

    async fn add(
        &mut self,
        snapshot: &mut NewSnapshot,
        settings: &SinkSettings,
        outputs: &[&Output],
        copies: &mut Copies,
    ) -> Result<()> {
        let (key, mut flushes) = (outputs[0].key.as_slice(), Vec::new());
        for output in outputs {
            if output.key != key {
                let reason = "has replaced a column of the sink's key: start the job without its checkpoint";
                return Err(snapshot.table.name.refused(reason));
            }
            flushes.extend(output.entries(snapshot, copies).await?);
        }
        if key.is_empty() {
            definition::check_appends(Some(&snapshot.table), settings)?;
            let files = flushes.into_iter().flat_map(|files| files.rows).collect();
            return snapshot.add_all(files).await;
        }
        // Another writer may have replaced and expired a file since the table was loaded.
        self.upserter.apply(snapshot, &mut self.live, (key, flushes)).await.map_err(|error| {
            match error.code == SNAPSHOT_LOST {
                true => {
                    OperatorError::external(IO, "cannot find the rows that upserts replace").because(error)
                }
                false => error,
            }
        })
    }

    /// Follows a commit, on the table as it is after that. No row depends on it.
    async fn maintain(
        &mut self,
        catalog: &Catalog,
        settings: &SinkSettings,
        (table, store): (Arc<Table>, Store),
        key: &[i32],
        expired: &[SnapshotRef],
    ) {
        if let Err(error) = self.delete_files((&table, &store), key, expired).await {
            tracing::warn!("files of expired snapshots stay as orphans: {}", report(&error));
        }
        if !settings.compacts.unwrap_or(settings.maintains && !key.is_empty()) || !compaction::is_due(&table)
        {
            return;
        }
        let context = &self.context;
        let mut round = Compaction { context, live: &mut self.live, key, skipped: &mut self.unmergeable };
        let compacted = async {
            let snapshot = NewSnapshot::begin(table, store, context.control.clone()).await?;
            let merged = round.rewrite(&snapshot, settings.target_file_bytes).await?;
            round.swap(catalog, snapshot, merged).await
        };
        if let Err(error) = compacted.await {
            tracing::warn!("compaction has failed, and is tried again later: {}", report(&error));
        }
    }

    async fn delete_files(
        &mut self,
        (table, store): (&Arc<Table>, &Store),
        key: &[i32],
        expired: &[SnapshotRef],
    ) -> Result<()> {
        let control = &self.context.control;
        let mut spent = maintenance::spent_files(table, store, expired, control).await?;
        if !spent.is_empty() {
            // Somebody may have added one again.
            let now = NewSnapshot::begin(Arc::clone(table), store.clone(), control.clone()).await?;
            for listed in self.live.of(&now, &scan_of(&now, &[], None).await?, key).await? {
                spent.remove(listed.file.path());
                listed.deletes().for_each(|deletes| _ = spent.remove(&deletes.file.path));
            }
            self.foreign.spare(&now, expired, &mut spent).await?;
        }
        let delete = |path: String| async move {
            control.advance()?;
            store.delete(&path).await
        };
        stream::iter(spent).map(delete).buffer_unordered(FILES_AT_ONCE).try_collect::<()>().await?;
        maintenance::delete_files(table, store, expired, control).await
    }

    /// Moves the marker past the output that the table lacks, also because of a rollback, and returns that.
    async fn missing<'o>(
        &self,
        marker: &mut Marker,
        (table, store): (&Table, &Store),
        cut: &CommittedCut,
        all: &'o [(Place, Output)],
    ) -> Result<Vec<&'o Output>> {
        let (undone, is_own) = (marker.follow_rollback(table)?, cut.incarnation == self.context.incarnation);
        let base = Base::of(table, &self.context, cut).filter(|_| marker.is_empty());
        // Only a job that has gone back too, to a savepoint, writes the removed rows again.
        if undone.is_some_and(|undone| is_own || cut.misses(undone, all.iter().map(|(place, _)| place.0)))
            || base.and_then(|base| base.snapshot).is_some_and(|name| marker::is_rolled_back(table, name))
            || marker.lacks_snapshot() && self.has_left_main(table, store, all).await?
        {
            return Err(marker::rolled_back(table));
        }
        let is_unnamed = marker.lacks_snapshot() || base.is_some_and(|base| base.snapshot.is_none());
        if is_unnamed && let Some(suspect) = suspects(table).first() {
            self.context.control.warn(&format!(
                "a rollback has removed snapshot {} from {}, and the release that wrote it does not say for \
                 which job. If it had rows from before this job's checkpoint, start from an older savepoint",
                suspect.snapshot_id(),
                table.name
            ));
        }
        let outputs = marker.advance((table, &self.context, cut), all);
        outputs.map_err(|error| if undone.is_some() { marker::rolled_back(table) } else { error })
    }

    /// Whether an earlier release has published some of this output in a snapshot that was rolled back.
    async fn has_left_main(&self, table: &Table, store: &Store, all: &[(Place, Output)]) -> Result<bool> {
        let files = all.iter().flat_map(|(_, output)| output.placed_files());
        let paths = BTreeSet::from_iter(files.map(|(directory, file)| file.path(directory)));
        for suspect in suspects(table) {
            self.context.control.advance()?;
            let mut manifests = snapshot::manifests(table, store, suspect).await?.unwrap_or_default();
            manifests.retain(|listed| listed.added_snapshot_id == suspect.snapshot_id());
            for listed in manifests {
                let Some(manifest) = snapshot::manifest(store, &listed).await? else { continue };
                let mut added =
                    manifest.entries().iter().filter(|entry| entry.status == ManifestStatus::Added);
                if added.any(|entry| paths.contains(entry.file_path())) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Another client's cleanup takes files that wait in a savepoint for orphans.
    async fn check_files(&self, table: &Table, store: &Store, outputs: &[&Output]) -> Result<()> {
        let files = outputs.iter().flat_map(|output| output.placed_files());
        let files = Vec::from_iter(files.map(|(directory, file)| (file.path(directory), file.size_bytes)));
        let check = |(path, size_bytes): (String, u64)| async move {
            self.context.control.advance()?;
            if store.size(&path).await? == Some(size_bytes) {
                return Ok(());
            }
            let message = format!(
                "'{path}' was removed or changed before it was published to {}: its rows would be missed",
                table.name
            );
            Err(OperatorError::external("sink-part-lost", message).permanent())
        };
        stream::iter(files).map(check).buffer_unordered(FILES_AT_ONCE).try_collect().await
    }
}

/// The table that the output is for; `None` if there is neither.
async fn table_of(
    catalog: &Catalog,
    settings: &SinkSettings,
    all: &[(Place, Output)],
) -> Result<Option<Arc<Table>>> {
    let table = catalog.backend.load_final(&settings.access.name).await?;
    let id = table.as_ref().map(|table| table.metadata.uuid().to_string());
    if all.iter().any(|(_, of)| Some(&of.table) != id.as_ref()) {
        return Err(settings.access.name.refused(
            "is not the one that the checkpoint has output for: it was dropped or replaced, or the sink had \
             another name. Start the job without that checkpoint, or with the name it had",
        ));
    }
    Ok(table.map(Arc::new))
}

/// The snapshots of an earlier release that were rolled back, oldest first.
fn suspects(table: &Table) -> Vec<&SnapshotRef> {
    let lineage = BTreeSet::from_iter(table.lineage().map(|snapshot| snapshot.snapshot_id()));
    let is_suspect = |of: &&SnapshotRef| {
        !lineage.contains(&of.snapshot_id())
            && snapshot::is_own(of)
            && snapshot::noted(of, UNDO_KEY).is_none()
            && marker::is_rolled_back(table, (of.snapshot_id(), of.sequence_number()))
    };
    let mut suspects = Vec::from_iter(table.metadata.snapshots().filter(is_suspect));
    suspects.sort_by_key(|of| of.sequence_number());
    suspects
}
