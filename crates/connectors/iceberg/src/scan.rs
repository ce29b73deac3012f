//! Chooses the snapshot that a source reads, and lists its data files with the deletes that apply to them.
//!
//! A snapshot never changes, and the order of its files here is part of what positions in checkpoints mean:
//! manifests by their oldest sequence number, then by path; the files of a manifest as it has them.
//!
//! **Source**: "Scan Planning" and "Column Projection" in Iceberg's specification.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use futures::lock::Mutex;
use iceberg::spec::{
    DEFAULT_SCHEMA_NAME_MAPPING, DataContentType, DataFile, DataFileFormat, Datum, Literal, Manifest,
    ManifestContentType, ManifestEntryRef, ManifestFile, ManifestStatus, MappedField, NameMapping,
    PrimitiveLiteral, Schema, Struct, Transform,
};
use serde::{Deserialize, Serialize};
use weir_connector_api::{MemoryBudget, Result};
use weir_connector_kit::pruning::NeededPartitions;

use crate::catalog::Table;
use crate::columns::{Conversion, MappedNames};
use crate::equality::{DeletedKeys, Equalities, key_columns};
use crate::partition::is_avro_name;
use crate::pruning::{Pruner, have_values};
use crate::snapshot;
use crate::source_settings::Choice;
use crate::store::Store;

/// The ids that the columns of position delete files have in all tables.
pub const DELETED_PATH_ID: i32 = 2_147_483_546;
pub const DELETED_ROW_ID: i32 = 2_147_483_545;

/// What a source reads. Checkpoints contain it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pin {
    /// The UUID of the table.
    pub table: String,
    /// `None` for a table that has no snapshot yet.
    pub snapshot_id: Option<i64>,
    /// The schema that has the declared names.
    pub schema_id: i32,
}

impl Pin {
    /// As in other engines, the past has the schema of its time, and a branch that of today.
    pub fn choose(table: &Table, choice: &Choice) -> Result<Pin> {
        let metadata = &table.metadata;
        let referenced = |kind: &str, name: &str| {
            let reference = table.references.get(name).filter(|reference| reference["type"] == kind);
            (reference.and_then(|of| of["snapshot-id"].as_i64()), format!("{kind} '{name}'"))
        };
        let mut pin = Pin {
            table: metadata.uuid().to_string(),
            snapshot_id: metadata.current_snapshot_id(),
            schema_id: metadata.current_schema_id(),
        };
        let (id, wanted) = match choice {
            Choice::Current => return Ok(pin),
            Choice::Branch(name) if name == "main" => return Ok(pin),
            Choice::Branch(name) => referenced("branch", name),
            Choice::Tag(name) => referenced("tag", name),
            Choice::Id(id) => (Some(*id), format!("snapshot {id}")),
            Choice::AsOfMs(time_ms) => {
                let then = metadata.history().iter().rfind(|entry| entry.timestamp_ms <= *time_ms);
                (then.map(|entry| entry.snapshot_id), format!("snapshot as of {time_ms} ms since 1970"))
            }
        };
        let snapshot = id.and_then(|id| metadata.snapshot_by_id(id));
        let snapshot =
            snapshot.ok_or_else(|| table.name.refused(format!("has no {wanted}, or no longer")))?;
        if !matches!(choice, Choice::Branch(_)) {
            pin.schema_id = snapshot.schema_id().unwrap_or(pin.schema_id);
        }
        Ok(Pin { snapshot_id: id, ..pin })
    }

    /// **Errors**: it is of another table.
    pub fn check(&self, table: &Table) -> Result<()> {
        if table.metadata.uuid().to_string() != self.table {
            return Err(table.name.lost("is not the one that the job began to read, since it was replaced"));
        }
        Ok(())
    }
}

/// A Parquet file.
#[derive(Clone, Debug)]
pub struct StoredFile {
    pub path: String,
    pub size_bytes: u64,
}

/// A data file to read.
#[derive(Clone, Debug)]
pub struct Task {
    pub file: StoredFile,
    /// By the id of their column, the values that all its rows have because of their partition. `None`
    /// is one that is not known: the library gives null for a field whose name is escaped in the manifest.
    pub constants: Vec<(i32, Option<PrimitiveLiteral>)>,
    pub sequence: i64,
    /// The files that may delete rows of it by their positions, and by their values.
    pub deletes: Vec<Arc<StoredFile>>,
    pub equalities: Vec<Arc<Equalities>>,
    /// Whether its partition has none of the needed rows. It keeps its place, which positions count.
    pub is_ruled_out: bool,
}

impl Task {
    /// A file as it stands.
    pub fn of(file: StoredFile) -> Task {
        Task {
            file,
            constants: Vec::new(),
            sequence: 0,
            deletes: Vec::new(),
            equalities: Vec::new(),
            is_ruled_out: false,
        }
    }
}

/// A file of position deletes.
struct Deletes {
    file: Arc<StoredFile>,
    sequence: i64,
    partition: (i32, Struct),
    /// The lowest and the highest path that it names, if known.
    paths: [Option<String>; 2],
}

impl Deletes {
    fn apply_to(&self, path: &str, partition: &(i32, Struct), sequence: i64) -> bool {
        sequence <= self.sequence
            && *partition == self.partition
            && self.paths[0].as_deref().is_none_or(|lowest| lowest <= path)
            && self.paths[1].as_deref().is_none_or(|highest| path <= highest)
    }
}

/// The reading of one snapshot.
pub struct Scan {
    pub store: Store,
    pub schema: Arc<Schema>,
    pub conversion: Conversion,
    pub mapped: MappedNames,
    /// Has the room for `deleted_keys`.
    pub memory: Arc<MemoryBudget>,
    pub deleted_keys: Mutex<DeletedKeys>,
    pub needed: NeededPartitions,
    /// All that the table has had, newest first.
    schemas: Vec<Arc<Schema>>,
    /// The snapshot whose new files alone count.
    added_by: Option<i64>,
    data_manifests: Vec<ManifestFile>,
    deletes: Vec<Deletes>,
    equalities: Vec<Arc<Equalities>>,
}

impl Scan {
    /// With a `target_key`, only those columns are read if another one does not fit.
    ///
    /// **Errors**: the snapshot is gone, lacks a declared column, or has deletes that Weir cannot apply.
    pub async fn open(
        table: &Table,
        store: Store,
        pin: &Pin,
        declared: &SchemaRef,
        target_key: Option<&[String]>,
    ) -> Result<Scan> {
        let name = &table.name;
        pin.check(table)?;
        if table.is_planned_by_server {
            return Err(name.refused(
                "has the 'scan-planning-mode' 'server', and Weir reads manifests itself: allow that in the \
                 catalog",
            ));
        }
        let schema = table.metadata.schema_by_id(pin.schema_id).cloned();
        let schema = schema.ok_or_else(|| name.lost("has forgotten the schema that the job reads"))?;
        let mapped = mapped_names(table)?;
        let mut conversion = Conversion::from_table(schema.as_struct(), declared, &mapped);
        if let (Err(_), Some(key)) = (&conversion, target_key) {
            conversion = Conversion::of_key(schema.as_struct(), declared, key, &mapped);
        }
        let conversion = conversion.map_err(|reason| name.refused(reason))?;
        let mut schemas = Vec::from_iter(table.metadata.schemas_iter().cloned());
        schemas.sort_by_key(|of| std::cmp::Reverse(of.schema_id()));
        let mut scan = Scan {
            store,
            schema,
            conversion,
            mapped,
            memory: MemoryBudget::unlimited(),
            deleted_keys: Mutex::default(),
            needed: NeededPartitions::default(),
            schemas,
            added_by: None,
            data_manifests: Vec::new(),
            deletes: Vec::new(),
            equalities: Vec::new(),
        };
        let Some(id) = pin.snapshot_id else { return Ok(scan) };
        for listed in scan.manifests(table, id).await? {
            if listed.content == ManifestContentType::Data {
                scan.data_manifests.push(listed);
            } else {
                let manifest = scan.manifest(&listed).await?;
                scan.note_deletes(&listed, &manifest)?;
            }
        }
        Ok(scan)
    }

    /// Makes a scan without a snapshot read the files that this one has added.
    pub async fn take_added(&mut self, table: &Table, id: i64) -> Result<()> {
        (self.data_manifests, self.added_by) = (self.manifests(table, id).await?, Some(id));
        self.data_manifests.retain(|of| {
            of.content == ManifestContentType::Data && of.added_snapshot_id == id && of.has_added_files()
        });
        Ok(())
    }

    async fn manifests(&self, table: &Table, id: i64) -> Result<Vec<ManifestFile>> {
        let expired = || table.name.lost(format!("no longer has the snapshot {id}"));
        let snapshot = table.metadata.snapshot_by_id(id).ok_or_else(expired)?;
        let mut manifests = snapshot::manifests(table, &self.store, snapshot).await?.ok_or_else(expired)?;
        manifests.sort_by_cached_key(|of| (of.min_sequence_number, of.manifest_path.clone()));
        Ok(manifests)
    }

    /// Applies the files of a manifest of deletes to later tasks.
    pub fn note_deletes(&mut self, listed: &ManifestFile, manifest: &Manifest) -> Result<()> {
        let is_partitioned = !manifest.metadata().partition_spec.is_unpartitioned();
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            let (file, sequence) =
                (entry.data_file(), entry.sequence_number.unwrap_or(listed.sequence_number));
            let unknown = match file.file_format() {
                DataFileFormat::Parquet => None,
                DataFileFormat::Puffin => Some("deletion vectors"),
                _ => Some("delete files that are not Parquet"),
            };
            if let Some(unknown) = unknown {
                return Err(self.store.name.refused(format!(
                    "has {unknown}, which Weir does not apply, so deleted rows would be read: have another \
                     engine rewrite its data files and remove the delete files"
                )));
            }
            let partition = (listed.partition_spec_id, widened(file.partition()));
            if file.content_type() == DataContentType::EqualityDeletes {
                let ids = file.equality_ids().unwrap_or_default();
                self.check_partition_is_known(manifest, file, &ids)?;
                self.equalities(is_partitioned.then_some(partition), ids)?
                    .files
                    .push((stored(file), sequence));
                continue;
            }
            let text = |bound: Option<&Datum>| match bound.map(Datum::literal) {
                Some(PrimitiveLiteral::String(path)) => Some(path.clone()),
                _ => None,
            };
            let bounds = [file.lower_bounds(), file.upper_bounds()].map(|of| text(of.get(&DELETED_PATH_ID)));
            self.deletes.push(Deletes {
                file: Arc::new(stored(file)),
                sequence,
                partition,
                paths: bounds.map(|bound| file.referenced_data_file().or(bound)),
            });
        }
        Ok(())
    }

    /// The library gives null for a partition field whose name is escaped. Equality deletes would then reach
    /// other partitions, unless they compare the column of that field too.
    fn check_partition_is_known(&self, manifest: &Manifest, deletes: &DataFile, ids: &[i32]) -> Result<()> {
        let mut values = manifest.metadata().partition_spec.fields().iter().zip(deletes.partition().iter());
        let unknown = values.find(|(field, value)| {
            value.is_none()
                && field.transform != Transform::Void
                && !is_avro_name(&field.name)
                && !ids.contains(&field.source_id)
        });
        let Some((field, _)) = unknown else { return Ok(()) };
        Err(self.store.name.refused(format!(
            "has equality deletes within the partition field '{}', whose name needs escaping in manifests: \
             have another engine rewrite its data files and remove the delete files",
            field.name
        )))
    }

    fn equalities(&mut self, partition: Option<(i32, Struct)>, ids: Vec<i32>) -> Result<&mut Equalities> {
        let known = self.equalities.iter().rposition(|of| of.partition == partition && of.ids == ids);
        let index = known.unwrap_or(self.equalities.len());
        if known.is_none() {
            let columns = key_columns(&ids, &self.schemas, &self.mapped);
            let columns = Arc::new(columns.map_err(|reason| self.store.name.refused(reason))?);
            self.equalities.push(Arc::new(Equalities { index, partition, ids, columns, files: Vec::new() }));
        }
        Ok(Arc::make_mut(&mut self.equalities[index]))
    }

    /// The memory that the lists of manifests and deletes take, roughly.
    pub fn held_bytes(&self) -> usize {
        let equalities: usize = self.equalities.iter().map(|of| of.files.len()).sum();
        512 * (self.data_manifests.len() + self.deletes.len() + equalities)
    }

    /// The data files of the manifest at `index`; `None` after the last.
    pub async fn tasks(&self, index: usize) -> Result<Option<Vec<Task>>> {
        let Some(listed) = self.data_manifests.get(index) else { return Ok(None) };
        self.tasks_of(listed, &self.manifest(listed).await?).map(Some)
    }

    /// The data files of a manifest, in its order.
    pub fn tasks_of(&self, listed: &ManifestFile, manifest: &Manifest) -> Result<Vec<Task>> {
        // A merged manifest repeats the files of older snapshots.
        let counts = |entry: &&ManifestEntryRef| match self.added_by {
            Some(id) => entry.status == ManifestStatus::Added && entry.snapshot_id.is_none_or(|of| of == id),
            None => entry.is_alive(),
        };
        let partitions = manifest.entries().iter().map(|entry| entry.data_file().partition());
        let pruner = Pruner {
            needed: &self.needed,
            columns: &self.conversion.columns,
            schema: &manifest.metadata().schema,
            spec: &manifest.metadata().partition_spec,
            have_values: have_values(&manifest.metadata().partition_spec, partitions),
        };
        let mut tasks = Vec::new();
        for entry in manifest.entries().iter().filter(counts) {
            let (file, sequence) =
                (entry.data_file(), entry.sequence_number.unwrap_or(listed.sequence_number));
            if file.file_format() != DataFileFormat::Parquet || file.content_type() != DataContentType::Data {
                let path = file.file_path();
                let reason = format!("has the data file '{path}', and Weir reads only Parquet: rewrite it");
                return Err(self.store.name.refused(reason));
            }
            let values = manifest.metadata().partition_spec.fields().iter().zip(file.partition().iter());
            let constants = values
                .filter(|(field, _)| field.transform == Transform::Identity)
                .filter(|(field, value)| value.is_some() || !is_avro_name(&field.name))
                .map(|(field, value)| (field.source_id, value.and_then(Literal::as_primitive_literal)));
            let partition = (listed.partition_spec_id, widened(file.partition()));
            let deletes =
                self.deletes.iter().filter(|of| of.apply_to(file.file_path(), &partition, sequence));
            let deletes = deletes.map(|of| Arc::clone(&of.file)).collect();
            let equalities = self.equalities.iter().filter(|of| of.apply_to(&partition, sequence));
            let (constants, equalities) = (constants.collect(), equalities.cloned().collect());
            let is_ruled_out = pruner.rules_out(file.partition());
            tasks.push(Task { file: stored(file), constants, sequence, deletes, equalities, is_ruled_out });
        }
        Ok(tasks)
    }

    async fn manifest(&self, listed: &ManifestFile) -> Result<Manifest> {
        let gone = || self.store.name.lost(format!("no longer has the file '{}'", listed.manifest_path));
        snapshot::manifest(&self.store, listed).await?.ok_or_else(gone)
    }
}

pub fn stored(file: &DataFile) -> StoredFile {
    StoredFile { path: file.file_path().to_owned(), size_bytes: file.file_size_in_bytes() }
}

/// A partition is the same before and after its column was widened.
pub fn widened(partition: &Struct) -> Struct {
    let wide = |value: &Literal| match value {
        Literal::Primitive(PrimitiveLiteral::Int(value)) => Literal::long(*value),
        Literal::Primitive(PrimitiveLiteral::Float(value)) => Literal::double(value.0),
        other => other.clone(),
    };
    partition.iter().map(|value| value.map(wide)).collect()
}

pub fn mapped_names(table: &Table) -> Result<MappedNames> {
    fn note(field: &MappedField, names: &mut MappedNames) {
        names.extend(field.field_id().map(|id| (id, field.names().to_vec())));
        field.fields().iter().for_each(|field| note(field, names));
    }
    let mapping = table.property(DEFAULT_SCHEMA_NAME_MAPPING).unwrap_or("[]");
    let mapping: NameMapping = serde_json::from_str(mapping).map_err(|error| {
        table.name.refused(format!("has a '{DEFAULT_SCHEMA_NAME_MAPPING}' that is none")).because(error)
    })?;
    let mut names = MappedNames::new();
    mapping.fields().iter().for_each(|field| note(field, &mut names));
    Ok(names)
}
