//! Publishes the output of a cut as one snapshot of the table.
//!
//! One request adds the snapshot and sets the marker, on condition that `main` has not moved since the table
//! was loaded. Each try loads the table, and leaves out what its marker covers. So a lost answer, a frozen
//! publisher and another writer all come to the same: load again. That also follows a success, since some
//! catalogs confirm commits that they drop. Nothing needs fencing, and nothing is deleted after an error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::{ManifestStatus, Schema, SnapshotRef};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use weir_core::error::report;
use weir_core::{Incarnation, OperatorUid};
use weir_operator_api::{CommitContext, Committable, CommittedCut, OperatorError, Result, SinkCommitter};
use weir_s3::S3Environment;

use crate::base_snapshot::{self, Base};
use crate::catalog::{Catalog, TRIES_MAX, Table};
use crate::data_file::WrittenFile;
use crate::error::{CATALOG, incompatible, restore};
use crate::marker::{self, Attempt, Marker, Place, UNDO_KEY};
use crate::replaced_columns::Copies;
use crate::settings::SinkSettings;
use crate::snapshot::{self, NewSnapshot};
use crate::store::Store;
use crate::{definition, maintenance, retire};

/// Files whose presence is checked at once.
const CHECKS_AT_ONCE: usize = 8;

/// What one subtask has stored for one cut. Checkpoints contain it.
#[derive(Serialize, Deserialize)]
pub struct Output {
    /// The UUID of the table.
    pub table: String,
    /// The directory of the files. The table may have got another location since.
    pub directory: String,
    /// The schema and the partition spec that the files were written for.
    pub schema_id: i32,
    pub spec_id: i32,
    /// The attempt that wrote it.
    pub attempt: Attempt,
    /// The last checkpoint for which the same writer had output.
    pub previous: Option<u64>,
    pub files: Vec<WrittenFile>,
}

impl Output {
    fn placed_files(&self) -> impl Iterator<Item = (&str, &WrittenFile)> {
        self.files.iter().map(|file| (self.directory.as_str(), file))
    }
}

/// The session of each sink between two commits, and until when it lasts by the monotonic clock.
pub type Sessions = Arc<Mutex<BTreeMap<(Incarnation, OperatorUid), (Catalog, Duration)>>>;

/// Output that is never published stays as orphan files, because a savepoint may need it.
pub struct IcebergCommitter {
    pub context: CommitContext,
    pub environment: Option<S3Environment>,
    pub sessions: Sessions,
}

#[async_trait]
impl SinkCommitter for IcebergCommitter {
    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        if committables.is_empty() && !self.context.is_restored(cut) {
            return Ok(());
        }
        let placed = |of: &Committable| Ok(((of.checkpoint.0, of.subtask.0), restore(&of.description)?));
        let mut all: Vec<(_, Output)> = committables.iter().map(placed).collect::<Result<_>>()?;
        all.sort_by_key(|(place, output)| (output.attempt, *place));
        let (context, settings) = (&self.context, SinkSettings::of(&self.context.settings));
        let (key, now) = ((context.incarnation, context.sink.clone()), context.clock.monotonic());
        self.sessions.lock().retain(|_, (_, until)| now < *until);
        let mut kept = self.sessions.lock().remove(&key);
        loop {
            let is_kept = kept.is_some();
            let (catalog, until) = match kept.take() {
                Some(session) => session,
                None => {
                    let catalog = Catalog::connect(&settings.access).await?;
                    let until = now + catalog.lifetime;
                    (catalog, until)
                }
            };
            let mut outcome = self.commit(&catalog, &settings, cut, &all).await;
            let is_checked = all.is_empty() || cut.incarnation != context.incarnation;
            if outcome.is_ok() && is_checked && !settings.ignores_rollbacks {
                outcome =
                    base_snapshot::record(&catalog, &settings.access.name.to_string(), context, cut).await;
            }
            match outcome {
                // Its token may have been revoked.
                Err(error) if is_kept && error.code == CATALOG => {}
                outcome => {
                    self.sessions.lock().insert(key, (catalog, until));
                    return outcome;
                }
            }
        }
    }
}

impl IcebergCommitter {
    async fn commit(
        &self,
        catalog: &Catalog,
        settings: &SinkSettings,
        cut: &CommittedCut,
        all: &[(Place, Output)],
    ) -> Result<()> {
        let (context, mut sent_id, mut copies, mut expired) =
            (&self.context, None, Copies::default(), Vec::new());
        for tries in 0..=TRIES_MAX {
            context.control.advance()?;
            let table = catalog.load().await?;
            if table.is_none() && all.is_empty() {
                return Ok(());
            }
            let is_meant =
                |table: &Table| all.iter().all(|(_, of)| of.table == table.metadata.uuid().to_string());
            let table = Arc::new(table.filter(is_meant).ok_or_else(|| {
                settings.access.name.refused(
                    "is not the one that the checkpoint has output for: it was dropped or replaced, or the \
                     sink had another name. Start the job without that checkpoint, or with the name it had",
                )
            })?);
            retire::check(&table, context)?;
            let store = Store::open(&table, &settings.access.s3, self.environment.as_ref()).await?;
            let mut marker = Marker::of(&table, context, cut)?;
            let outputs = match settings.ignores_rollbacks {
                true => marker.advance((&table, context, cut), all)?,
                false => self.missing(&mut marker, (&table, &store), cut, all).await?,
            };
            if outputs.is_empty() {
                if let Err(error) =
                    maintenance::delete_files(&table, &store, &expired, &context.control).await
                {
                    tracing::warn!("files of expired snapshots stay as orphans: {}", report(&error));
                }
                return Ok(());
            } else if sent_id.is_some_and(|id| table.metadata.snapshot_by_id(id).is_some()) {
                // Each further try would add the same rows once more.
                return Err(marker::lost(&table, "has the sink's snapshot without its marker"));
            } else if tries == TRIES_MAX {
                break;
            }
            definition::check_writable(&table, settings)?;
            if tries == 0 {
                self.check_files(&table, &store, &outputs).await?;
            }
            let mut snapshot = NewSnapshot::begin(Arc::clone(&table), store, context.control.clone()).await?;
            sent_id = Some(snapshot.id);
            add(&mut snapshot, &table, &outputs, &mut copies).await?;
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
            }
            context.control.advance()?;
            catalog.commit(&table, vec![requirement], updates).await?;
        }
        Err(catalog.contended())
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
        stream::iter(files).map(check).buffer_unordered(CHECKS_AT_ONCE).try_collect().await
    }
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

/// Files stay valid when columns or partitions change, as long as a manifest says what they were written for.
async fn add(
    snapshot: &mut NewSnapshot,
    table: &Table,
    outputs: &[&Output],
    copies: &mut Copies,
) -> Result<()> {
    let mut layouts = BTreeMap::<_, (_, Vec<_>)>::new();
    for output in outputs {
        let (schema_id, spec_id) = (output.schema_id, output.spec_id);
        let schema = table.metadata.schema_by_id(schema_id).filter(|schema| is_still_valid(schema, table));
        let (schema, spec) = schema.zip(table.metadata.partition_spec_by_id(spec_id)).ok_or_else(|| {
            table.name.refused(
                "requires more columns than the checkpoint's output has, or has forgotten its schema or \
                 partitioning: undo that change, or start the job without that checkpoint",
            )
        })?;
        for file in &output.files {
            let copy = copies.of(snapshot, (&output.directory, file), schema).await?;
            let (file, schema) =
                copy.as_ref().map_or((file, schema), |copy| (copy, table.metadata.current_schema()));
            let entry = file.entry(&output.directory, schema, spec).ok_or_else(incompatible)?;
            let new = || ((Arc::clone(schema), Arc::clone(spec)), Vec::new());
            layouts.entry((schema.schema_id(), spec_id)).or_insert_with(new).1.push(entry);
        }
    }
    for (layout, entries) in layouts.into_values() {
        snapshot.add(layout, entries).await?;
    }
    Ok(())
}

/// Whether files of this schema have all columns that the table requires.
pub fn is_still_valid(written: &Schema, table: &Table) -> bool {
    let mut required = table.metadata.current_schema().as_struct().fields().iter().filter(|of| of.required);
    required.all(|column| written.field_by_id(column.id).is_some_and(|before| before.required))
}
