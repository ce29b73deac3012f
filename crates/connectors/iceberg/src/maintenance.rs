//! Keeps the metadata of a table from growing with each commit. Both steps are part of the commit itself, so
//! they conflict with nothing. They leave alone the manifests of other clients, and those of their
//! snapshots that are more than plain appends.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use iceberg::spec::{ManifestContentType, ManifestFile, ManifestStatus, Operation, SnapshotRef};
use serde_json::{Value as Json, json};
use weir_connector_api::{CommitControl, Result};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::{Catalog, Table};
use crate::snapshot::{self, ENGINE, FILES_ENOUGH, NewSnapshot, carried_over, is_own, spent_list};
use crate::store::{Store, file_name};

const AGE_KEY: &str = "max-snapshot-age-ms";
/// The defaults of Iceberg's table properties: 100 manifests, and 5 days.
const MERGED_COUNT_MIN: i64 = 100;
const AGE_MS_MAX: i64 = 5 * 24 * 3_600_000;
/// Snapshots that stay, however young, unless the table has an age for them. Each commit loads the list of
/// all, and with a commit every few seconds that of five days is too long to be loaded.
const SNAPSHOTS_MAX: usize = 10_000;
/// Most manifests that one commit merges, and most snapshots that it expires.
const STEPS_MAX: usize = 200;
/// How the keys begin by which a summary counts files and rows, or names its writer.
const DESCRIPTIVE_KEYS: [&str; 15] = [
    "added-",
    "app-id",
    "app-name",
    "changed-partition-count",
    "engine-name",
    "engine-version",
    "entries-processed",
    "iceberg-version",
    "manifests-",
    "partition-summaries-included",
    "partitions.",
    "spark.app.id",
    "total-",
    "trino_query_id",
    "trino_user",
];

fn is_off(table: &Table, key: &str) -> bool {
    table.property(key).is_some_and(|value| !value.eq_ignore_ascii_case("true"))
}

/// `None` if the property is no number.
fn number(table: &Table, key: &str, default: i64) -> Option<i64> {
    table.property(key).map_or(Some(default), |value| value.parse().ok())
}

/// Replaces small manifests of earlier commits by one, once there are many. They are those of the partition
/// spec that the snapshot adds to: a running writer keeps its spec when the table gets another.
pub async fn merge_manifests(snapshot: &mut NewSnapshot) -> Result<()> {
    merge(snapshot, ManifestContentType::Data).await?;
    merge(snapshot, ManifestContentType::Deletes).await
}

async fn merge(snapshot: &mut NewSnapshot, content: ManifestContentType) -> Result<()> {
    let table = Arc::clone(&snapshot.table);
    let (schema, newest) =
        (table.metadata.current_schema(), snapshot.manifests.iter().find(|of| of.content == content));
    let spec = newest.and_then(|of| table.metadata.partition_spec_by_id(of.partition_spec_id));
    // A column of an old spec may have been dropped.
    let Some(spec) = spec.filter(|spec| spec.partition_type(schema).is_ok()) else { return Ok(()) };
    let own = [table.metadata_path(ENGINE), table.path("metadata", ENGINE)];
    let file_count = |of: &ManifestFile| Some(of.added_files_count? + of.existing_files_count?);
    let is_small = |of: &&ManifestFile| {
        let is_committed = of.sequence_number >= 0;
        is_committed
            && own.iter().any(|own| of.manifest_path.starts_with(own))
            && (of.content, of.partition_spec_id) == (content, spec.spec_id())
            && file_count(of).is_some_and(|count| count < FILES_ENOUGH)
    };
    let small = Vec::from_iter(snapshot.manifests.iter().filter(is_small));
    let count_min = number(&table, "commit.manifest.min-count-to-merge", MERGED_COUNT_MIN);
    if is_off(&table, "commit.manifest-merge.enabled")
        || count_min.is_none_or(|min| (small.len() as i64) < min)
    {
        return Ok(());
    }
    let (mut merged, mut entries) = (BTreeSet::new(), Vec::new());
    for listed in small.into_iter().take(STEPS_MAX) {
        snapshot.control.advance()?;
        let Some(manifest) = snapshot::manifest(&snapshot.store, listed).await? else { continue };
        // The values of a partition column that was widened since have another type.
        if spec.partition_type(&manifest.metadata().schema).ok() != spec.partition_type(schema).ok() {
            continue;
        }
        merged.insert(listed.manifest_path.clone());
        entries.push(carried_over(manifest, listed));
        if entries.iter().map(Vec::len).sum::<usize>() >= FILES_ENOUGH as usize {
            break;
        }
    }
    if merged.len() < 2 {
        return Ok(());
    }
    let entries = entries.into_iter().rev().flatten().collect();
    snapshot.carry_over((content, (Arc::clone(schema), Arc::clone(spec))), entries).await?;
    snapshot.manifests.retain(|of| !merged.contains(&of.manifest_path));
    Ok(())
}

/// The snapshots that a commit expires, if it is sent at once. No requirement can say that they have got no
/// tag since `table` was loaded, so it is loaded again. For a still later one, see [`crate::lost_tags`].
pub async fn expiry(catalog: &Catalog, table: &Table, now_ms: i64) -> Result<Vec<SnapshotRef>> {
    if expired(table, now_ms).is_none_or(|expired| expired.is_empty()) {
        return Ok(Vec::new());
    }
    Ok(catalog.load().await?.and_then(|table| expired(&table, now_ms)).unwrap_or_default())
}

/// The update that removes a snapshot. Catalogs on older versions of Iceberg's Java library refuse one with a
/// longer list.
pub fn removal(snapshot: &SnapshotRef) -> Json {
    json!({ "action": "remove-snapshots", "snapshot-ids": [snapshot.snapshot_id()] })
}

/// The warning for a table whose snapshots nobody seems to expire.
pub fn risk(table: &Table) -> Option<String> {
    if table.is_in_table_bucket() {
        return risk_in_table_bucket(table);
    }
    let history = oldest_first(table);
    let count = history.len();
    let is_stuck = |retention: &Retention| {
        retention.due_count(table, &history, table.metadata.last_updated_ms()) > STEPS_MAX
            && count.saturating_sub(retention.kept_count) > STEPS_MAX
            && held_by_others(table).contains(&history[0].snapshot_id())
    };
    let advice = match Retention::of(table) {
        Some(retention) if is_stuck(&retention) => {
            "The sink expires none from a tag on, or from a snapshot of another client that is more than a \
             plain append: expire them with another engine"
        }
        _ if count <= SNAPSHOTS_MAX + STEPS_MAX => return None,
        Some(retention) if retention.has_age => {
            "If their number does not fall while the sink's maintenance is on, checkpoint less often, or \
             lower the table's history.expire.max-snapshot-age-ms and history.expire.min-snapshots-to-keep. \
             Where the branch main sets one of these itself, lower it there"
        }
        // An age would lift the cap on their number, so this advice names none.
        Some(_) => {
            "If their number does not fall while the sink's maintenance is on, lower the table's \
             history.expire.min-snapshots-to-keep. If the branch main sets it itself, lower it there"
        }
        None => {
            "The sink expires none while the table has other branches, gc.enabled is false, or a \
             history.expire property is not a number: change that, or expire them with another engine"
        }
    };
    Some(format!("{} has {count} snapshots, which slow each commit down. {advice}", table.name))
}

fn risk_in_table_bucket(table: &Table) -> Option<String> {
    let obstacles = crate::aws::obstacles_to_expiry(table).join(", ");
    let count = table.metadata.snapshots().len();
    let reason = match obstacles.is_empty() {
        false => format!("keeps all snapshots, since S3 Tables expires none until you remove {obstacles}"),
        true if count > SNAPSHOTS_MAX => format!(
            "has {count} snapshots: lower its maxSnapshotAgeHours in S3 Tables, or checkpoint less often"
        ),
        true => return None,
    };
    Some(format!("{} {reason}. The service refuses a table whose metadata exceeds 50 MB", table.name))
}

/// The files in the table's data directory that expired snapshots have spent. Only a snapshot counts from
/// which all others descend: one that was rolled back has removed nothing.
pub async fn spent_files(
    table: &Table,
    store: &Store,
    expired: &[SnapshotRef],
    control: &CommitControl,
) -> Result<BTreeSet<String>> {
    let parent =
        |of: &SnapshotRef| expired.iter().find(|old| Some(old.snapshot_id()) == of.parent_snapshot_id());
    let ancestors = |oldest: &SnapshotRef| {
        let all = std::iter::successors(parent(oldest), |of| parent(of)).take(expired.len());
        BTreeSet::from_iter(all.map(|of| of.snapshot_id()))
    };
    let (common, mut paths) =
        (oldest_snapshots(table).into_iter().map(ancestors).reduce(|all, of| &all & &of), BTreeSet::new());
    for id in common.unwrap_or_default() {
        control.advance()?;
        let list = store.read(&spent_list(table, id)).await?.unwrap_or_default();
        paths.extend(serde_json::from_slice::<Vec<String>>(&list).unwrap_or_default());
    }
    // Files elsewhere were imported, and may belong to another table too.
    let own_directory = table.path("data", "");
    // Several tables may name one data path, so there only the files that Weir has written count.
    let own_files = format!("{}{ENGINE}-", table.data_directory());
    let is_below = |rest: &str| rest.split('/').all(|part| part != "..");
    paths.retain(|path| {
        path.strip_prefix(&own_directory).is_some_and(is_below)
            || path.strip_prefix(&own_files).is_some_and(|rest| !rest.contains('/'))
    });
    Ok(paths)
}

/// Hashes of the files that each snapshot of another client adds. Only there can a spent file come back.
#[derive(Default)]
pub struct ForeignFiles(BTreeMap<i64, BTreeSet<u64>>);

impl ForeignFiles {
    /// Takes them out of `spent`, also those of snapshots that have just `expired`: later ones may still have
    /// them. It reads each snapshot once.
    pub async fn spare(
        &mut self,
        now: &NewSnapshot,
        expired: &[SnapshotRef],
        spent: &mut BTreeSet<String>,
    ) -> Result<()> {
        let metadata = &now.table.metadata;
        self.0.retain(|id, _| metadata.snapshot_by_id(*id).is_some());
        let snapshots = metadata.snapshots().chain(expired);
        for foreign in Vec::from_iter(snapshots.filter(|snapshot| !is_own(snapshot))) {
            let added = match self.0.entry(foreign.snapshot_id()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(added_by(now, foreign).await?),
            };
            spent.retain(|path| !added.contains(&hash_of(path)));
        }
        Ok(())
    }
}

/// Only the name counts, since clients spell a directory in several ways. A collision leaves an orphan.
fn hash_of(path: &str) -> u64 {
    xxh3_64(file_name(path).as_bytes())
}

async fn added_by(now: &NewSnapshot, foreign: &SnapshotRef) -> Result<BTreeSet<u64>> {
    now.control.advance()?;
    let manifests = snapshot::manifests(&now.table, &now.store, foreign).await?;
    let mut hashes = BTreeSet::new();
    for listed in manifests.ok_or_else(|| now.table.name.gone(foreign.manifest_list()))? {
        if listed.added_snapshot_id == foreign.snapshot_id() && listed.has_added_files() {
            let (manifest, _) = now.read_manifest(&listed).await?;
            let added = manifest.entries().iter().filter(|entry| entry.status == ManifestStatus::Added);
            hashes.extend(added.map(|entry| hash_of(entry.file_path())));
        }
    }
    Ok(hashes)
}

/// Those whose parent the table does not have.
fn oldest_snapshots(table: &Table) -> Vec<&SnapshotRef> {
    let is_gone = |id: i64| table.metadata.snapshot_by_id(id).is_none();
    table.metadata.snapshots().filter(|of| of.parent_snapshot_id().is_none_or(is_gone)).collect()
}

/// Deletes the manifest lists of those snapshots that the table no longer has, and Weir's manifests that only
/// they had. A snapshot has older manifests only from its parent, so those without one tell what is needed.
pub async fn delete_files(
    table: &Table,
    store: &Store,
    expired: &[SnapshotRef],
    control: &CommitControl,
) -> Result<()> {
    let is_gone = |id: i64| table.metadata.snapshot_by_id(id).is_none();
    let expired = Vec::from_iter(expired.iter().filter(|of| is_gone(of.snapshot_id())));
    if expired.is_empty() {
        return Ok(());
    }
    let mut paths = BTreeSet::new();
    for snapshot in expired {
        control.advance()?;
        let manifests = snapshot::manifests(table, store, snapshot).await?.unwrap_or_default();
        paths.extend(manifests.into_iter().map(|listed| listed.manifest_path));
        paths.extend([snapshot.manifest_list().to_owned(), spent_list(table, snapshot.snapshot_id())]);
    }
    for oldest in oldest_snapshots(table) {
        let Some(manifests) = snapshot::manifests(table, store, oldest).await? else { return Ok(()) };
        paths.remove(oldest.manifest_list());
        for listed in manifests {
            paths.remove(&listed.manifest_path);
        }
    }
    let own =
        [ENGINE, "snap-"].map(|start| [table.metadata_path(start), table.path("metadata", start)]).concat();
    paths.retain(|path| {
        own.iter().any(|own| path.strip_prefix(own.as_str()).is_some_and(|rest| !rest.contains('/')))
    });
    for path in paths {
        control.advance()?;
        store.delete(&path).await?;
    }
    Ok(())
}

/// The rules of a table for its history.
struct Retention {
    age_ms_max: i64,
    /// Whether the table sets that age itself.
    has_age: bool,
    kept_count: usize,
}

impl Retention {
    /// `None` if they are not known to let any snapshot expire.
    fn of(table: &Table) -> Option<Retention> {
        let has_other_branch =
            table.references.iter().any(|(name, reference)| name != "main" && reference["type"] != "tag");
        if has_other_branch || is_off(table, "gc.enabled") || table.is_in_table_bucket() {
            return None;
        }
        let of_branch = |key: &str| table.references.get("main").and_then(|main| main[key].as_i64());
        let property = |key: &str| format!("history.expire.{key}");
        let rule = |key: &str, default| of_branch(key).or_else(|| number(table, &property(key), default));
        Some(Retention {
            age_ms_max: rule(AGE_KEY, AGE_MS_MAX)?,
            has_age: of_branch(AGE_KEY).is_some() || table.property(&property(AGE_KEY)).is_some(),
            kept_count: rule("min-snapshots-to-keep", 1)?.max(1) as usize,
        })
    }

    /// How many snapshots at the start of `history` are too many, or were neither made nor replaced within
    /// the age. Queries begin on a snapshot until it is replaced, which after a pause or a rollback is long
    /// after it was made.
    fn due_count(&self, table: &Table, history: &[&SnapshotRef], now_ms: i64) -> usize {
        let limit_ms = now_ms.saturating_sub(self.age_ms_max);
        let recently_current = BTreeSet::from_iter(
            (table.metadata.history().array_windows())
                .filter(|[_, replacement]| replacement.timestamp_ms > limit_ms)
                .map(|[replaced, _]| replaced.snapshot_id),
        );
        let is_overdue = |snapshot: &&&SnapshotRef| {
            snapshot.timestamp_ms() <= limit_ms && !recently_current.contains(&snapshot.snapshot_id())
        };
        let surplus = if self.has_age { 0 } else { history.len().saturating_sub(SNAPSHOTS_MAX) };
        history.iter().take_while(is_overdue).count().max(surplus)
    }
}

/// Whether a snapshot only adds files, and notes nothing that its writer may look for again, as the
/// checkpoint of Flink or the offsets of Kafka Connect.
fn is_plain_append(snapshot: &SnapshotRef) -> bool {
    let summary = snapshot.summary();
    let is_descriptive = |key: &String| DESCRIPTIVE_KEYS.iter().any(|start| key.starts_with(start));
    summary.operation == Operation::Append && summary.additional_properties.keys().all(is_descriptive)
}

/// All snapshots of the table.
fn oldest_first(table: &Table) -> Vec<&SnapshotRef> {
    let mut history = Vec::from_iter(table.metadata.snapshots());
    let lineage = Vec::from_iter(table.lineage().map(|snapshot| snapshot.snapshot_id()));
    sort_oldest_first(&mut history, &lineage);
    history
}

/// Sorts snapshots by their sequence numbers. All that a table got in format version 1 have 0, so their place
/// in the `lineage` (newest first) orders those: the clocks of their writers may disagree. Those outside of
/// it come first, so that nothing expires past them.
fn sort_oldest_first(history: &mut [&SnapshotRef], lineage: &[i64]) {
    let depths = BTreeMap::from_iter(lineage.iter().enumerate().map(|(depth, id)| (*id, depth)));
    history.sort_by_cached_key(|snapshot| {
        let depth = depths.get(&snapshot.snapshot_id()).copied();
        (snapshot.sequence_number(), depth.map(Reverse), snapshot.timestamp_ms())
    });
}

/// The ids of the snapshots that tags and other clients keep from expiring.
///
/// A snapshot of another client is one, and so is its parent, unless it is a plain append to `main`. It may
/// have that client's marker, and whoever expires the two can tell by them which data files are no longer
/// needed.
fn held_by_others(table: &Table) -> BTreeSet<i64> {
    let lineage = BTreeSet::from_iter(table.lineage().map(|snapshot| snapshot.snapshot_id()));
    let mut held = BTreeSet::new();
    for foreign in table.metadata.snapshots().filter(|snapshot| !is_own(snapshot)) {
        if !is_plain_append(foreign) || !lineage.contains(&foreign.snapshot_id()) {
            held.insert(foreign.snapshot_id());
            held.extend(foreign.parent_snapshot_id());
        }
    }
    let tags = table.references.iter().filter(|(name, _)| *name != "main");
    held.extend(tags.filter_map(|(_, tag)| tag["snapshot-id"].as_i64()));
    held
}

/// The oldest snapshots, as far as the table's retention allows; `None` if its rules are not known to allow
/// any. None is skipped, because other clients take the snapshots before a gap for rolled back.
pub fn expired(table: &Table, now_ms: i64) -> Option<Vec<SnapshotRef>> {
    let retention = Retention::of(table)?;
    let history = oldest_first(table);
    let mut kept = held_by_others(table);
    kept.extend(table.lineage().take(retention.kept_count).map(|snapshot| snapshot.snapshot_id()));
    let due_count = retention.due_count(table, &history, now_ms);
    let due = history.into_iter().take(due_count.min(STEPS_MAX));
    Some(due.take_while(|snapshot| !kept.contains(&snapshot.snapshot_id())).cloned().collect())
}

#[cfg(test)]
mod tests {
    use iceberg::spec::{Snapshot, Summary};

    use super::*;

    fn append(id: i64, sequence: i64, timestamp_ms: i64) -> SnapshotRef {
        let summary = Summary { operation: Operation::Append, additional_properties: Default::default() };
        let snapshot = Snapshot::builder()
            .with_snapshot_id(id)
            .with_sequence_number(sequence)
            .with_timestamp_ms(timestamp_ms)
            .with_manifest_list("unused.avro")
            .with_summary(summary)
            .build();
        Arc::new(snapshot)
    }

    #[test]
    fn snapshots_without_sequence_numbers_are_ordered_by_lineage() {
        let snapshots =
            [append(3, 0, 20), append(4, 1, 5), append(1, 0, 20), append(9, 0, 30), append(2, 0, 10)];
        let mut history = Vec::from_iter(&snapshots);
        sort_oldest_first(&mut history, &[4, 3, 2, 1]);
        assert_eq!(Vec::from_iter(history.iter().map(|snapshot| snapshot.snapshot_id())), [9, 1, 2, 3, 4]);
    }
}
