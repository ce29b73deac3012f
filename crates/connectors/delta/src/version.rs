//! One version of a table, as `delta_kernel` reads it from the log, and what Weir can do with it. Every call
//! blocks.

use std::sync::Arc;
use std::time::Duration;

use arrow_json::writer::{LineDelimited, WriterBuilder};
use arrow_schema::{Field, Schema};
use delta_kernel::actions::{LOG_REMOVE_SCHEMA, Metadata};
use delta_kernel::engine::arrow_conversion::TryIntoArrow;
use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::table_features::{ColumnMappingMode, Operation, TableFeature};
use delta_kernel::{EngineData, KernelError, KernelResult, Snapshot, SnapshotRef};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use weir_connector_api::{OperatorError, Result};

use crate::action::{self, Action, DataFile, PartitionValues, Remove};
use crate::columns::{self, FIELD_ID, PHYSICAL_NAME};
use crate::error::VERSION_LOST;
use crate::store::{LOG, Store};

/// The features that ask nothing of Weir as a writer, or whose use `check_writable` refuses.
const WRITER_FEATURES: [&str; 15] = [
    "appendOnly",
    "changeDataFeed",
    "checkConstraints",
    "columnMapping",
    "deletionVectors",
    "domainMetadata",
    "generatedColumns",
    "identityColumns",
    "invariants",
    "timestampNtz",
    "typeWidening",
    "typeWidening-preview",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantType",
];

/// What a schema contains if its columns have rules that a writer must obey, and the name of each.
const COLUMN_RULES: [(&str, &str); 5] = [
    ("\"delta.invariants\"", "invariants"),
    ("\"delta.generationExpression\"", "generatedColumns"),
    ("\"delta.identity.", "identityColumns"),
    ("\"__CHAR_VARCHAR_TYPE_STRING\"", "CHAR or VARCHAR columns"),
    ("\"type\":\"variant\"", "variantType"),
];

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long removed files are kept unless the table says otherwise.
pub const FILE_RETENTION: Duration = DAY.saturating_mul(7);
/// The same for the log.
pub const LOG_RETENTION: Duration = DAY.saturating_mul(30);

/// The file of a commit.
pub fn commit_path(number: u64) -> String {
    format!("{LOG}/{number:020}.json")
}

/// Tries to make these actions the version `number`, with the outcomes of [`Store::create`].
pub fn commit(
    store: &Store,
    number: u64,
    (operation, now_ms): (&str, i64),
    actions: &[Json],
) -> Result<bool> {
    store.create(&commit_path(number), action::commit_text(operation, now_ms, actions).into_bytes())
}

/// The actions in the text of a commit.
pub fn actions(store: &Store, number: u64, text: &[u8]) -> impl Iterator<Item = Result<Action>> {
    let failed = move |error: serde_json::Error| store.failed(&format!("read version {number}"), &error);
    serde_json::Deserializer::from_slice(text).into_iter().map(move |action| action.map_err(failed))
}

/// A version of a table.
#[derive(Clone)]
pub struct Version {
    pub store: Arc<Store>,
    pub snapshot: SnapshotRef,
}

impl Version {
    /// The newest version; `None` if there is no table.
    pub fn newest(store: &Arc<Store>) -> Result<Option<Version>> {
        if store.is_absent() {
            return Ok(None);
        }
        let build =
            || Snapshot::builder_for(store.root.as_str()).build(&store.engine).map_err(without_backtrace);
        // The listing of a directory that is being written can have a version and lack the one before it.
        let built = build().or_else(|error| match error {
            KernelError::EmptyLog | KernelError::ObjectStore(_) => Err(error),
            _ => build(),
        });
        match built {
            Ok(snapshot) => Ok(Some(Version { store: Arc::clone(store), snapshot })),
            Err(KernelError::EmptyLog) => Ok(None),
            Err(error) => Err(of_kernel(store, error)),
        }
    }

    /// The newest version of a table that must exist.
    pub fn required(store: &Arc<Store>) -> Result<Version> {
        let missing = || store.refused(format!("does not exist: there is no version in its {LOG}"));
        Version::newest(store)?.ok_or_else(missing)
    }

    /// This version, or an earlier one.
    pub fn back_to(self, number: u64) -> Result<Version> {
        let (store, newest) = (&self.store, self.number());
        if number == newest {
            return Ok(self);
        }
        if number > newest {
            return Err(store.refused(format!("has no version {number}: its newest is {newest}")));
        }
        let built = Snapshot::builder_for(store.root.as_str()).at_version(number).build(&store.engine);
        match built.map_err(without_backtrace) {
            Ok(snapshot) => Ok(Version { snapshot, ..self }),
            Err(
                error @ (KernelError::EmptyLog
                | KernelError::MissingVersion(_)
                | KernelError::StartVersionNotFound { .. }
                | KernelError::InvalidLogSegment(_)),
            ) => Err(expired(store, number).because(error.to_string())),
            // Failures of the store also come wrapped in those of Parquet and Arrow.
            Err(error) => Err(of_kernel(store, error)),
        }
    }

    pub fn number(&self) -> u64 {
        self.snapshot.version()
    }

    pub fn metadata(&self) -> &Metadata {
        self.snapshot.table_configuration().metadata()
    }

    /// What the names of Weir's files in this table begin with. No other files are ever deleted.
    pub fn mark(&self) -> String {
        format!("weir{:08x}", xxhash_rust::xxh3::xxh3_64(self.metadata().id().as_bytes()) as u32)
    }

    /// All columns, with the types that they have in files. Under column mapping, the metadata of each field
    /// says how files name it.
    pub fn schema(&self) -> Result<Schema> {
        let schema: Result<Schema, _> = self.snapshot.schema().as_ref().try_into_arrow();
        let schema =
            schema.map_err(|error| self.store.refused("has a column of an unknown type").because(error))?;
        let keys: &[&str] = match self.snapshot.table_configuration().column_mapping_mode() {
            ColumnMappingMode::None => &[],
            ColumnMappingMode::Name => &[PHYSICAL_NAME],
            ColumnMappingMode::Id => &[PHYSICAL_NAME, FIELD_ID],
        };
        let keep = |field: &mut Field| field.metadata_mut().retain(|key, _| keys.contains(&key.as_str()));
        Ok(Schema::new(columns::edited(schema.fields(), &keep)))
    }

    /// Checks that Weir understands all that a reader has to.
    pub fn check_readable(&self) -> Result<()> {
        let configuration = self.snapshot.table_configuration();
        configuration
            .ensure_operation_supported(Operation::Scan)
            .map_err(|error| of_kernel(&self.store, error))
    }

    /// Checks that Weir obeys all that a writer has to.
    pub fn check_writable(&self) -> Result<()> {
        self.check_readable()?;
        if self.snapshot.table_configuration().column_mapping_mode() != ColumnMappingMode::None {
            return Err(self.store.refused("uses columnMapping, which Weir reads and does not write"));
        }
        let protocol = self.snapshot.table_configuration().protocol();
        if protocol.min_writer_version() > 7 {
            return Err(self.unsupported(&format!("writer version {}", protocol.min_writer_version())));
        }
        let mut features = protocol.writer_features().unwrap_or_default().iter().map(crate::error::json);
        if let Some(name) = features.find(|name| !WRITER_FEATURES.contains(&name.trim_matches('"'))) {
            return Err(self.unsupported(name.trim_matches('"')));
        }
        if self.metadata().configuration().keys().any(|key| key.starts_with("delta.constraints.")) {
            return Err(self.unsupported("checkConstraints"));
        }
        let rule = COLUMN_RULES.iter().find(|(text, _)| self.metadata().schema_string().contains(text));
        rule.map_or(Ok(()), |(_, name)| Err(self.unsupported(name)))
    }

    /// Checks that rows may be deleted by deletion vectors.
    pub fn check_upserts(&self) -> Result<()> {
        let properties = self.snapshot.table_properties();
        let has_vectors = self.has_feature(&TableFeature::DeletionVectors);
        let needed = if properties.append_only == Some(true) {
            "'delta.appendOnly' = 'false'"
        } else if properties.enable_change_data_feed == Some(true) {
            "'delta.enableChangeDataFeed' = 'false'"
        } else if !has_vectors || properties.enable_deletion_vectors != Some(true) {
            "'delta.enableDeletionVectors' = 'true'"
        } else {
            return Ok(());
        };
        Err(self.store.refused(format!(
            "takes no upserts: write to a new table, or run ALTER TABLE ... SET TBLPROPERTIES ({needed}) in \
             another client"
        )))
    }

    pub fn has_feature(&self, feature: &TableFeature) -> bool {
        self.snapshot.table_configuration().protocol().writer_features().unwrap_or_default().contains(feature)
    }

    fn unsupported(&self, feature: &str) -> OperatorError {
        self.store.refused(format!("uses {feature}, which Weir does not support"))
    }

    /// The number that an application has last recorded.
    pub fn transaction(&self, id: &str) -> Result<Option<i64>> {
        self.snapshot
            .get_app_id_version(id, &self.store.engine)
            .map_err(|error| of_kernel(&self.store, error))
    }

    /// The data files, oldest first. A version always has them in the same order.
    pub fn files(&self) -> Result<Vec<DataFile>> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Scanned {
            #[serde(flatten)]
            file: DataFile,
            file_constant_values: Constants,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Constants {
            partition_values: Option<PartitionValues>,
            tags: Option<Json>,
        }
        let read = || -> KernelResult<Vec<DataFile>> {
            let (scan, mut files) = (Arc::clone(&self.snapshot).scan_builder().build()?, Vec::new());
            for found in scan.scan_metadata(&self.store.engine)? {
                for row in rows::<Scanned>(found?.scan_files.apply_selection_vector()?)? {
                    let Constants { partition_values, tags } = row.file_constant_values;
                    files.push(DataFile {
                        partition_values: partition_values.unwrap_or_default(),
                        tags,
                        ..row.file
                    });
                }
            }
            Ok(files)
        };
        let mut files = read().map_err(|error| of_kernel(&self.store, error))?;
        files.sort_by(|one, two| (one.modification_time, &one.path).cmp(&(two.modification_time, &two.path)));
        Ok(files)
    }

    /// The removals that the log remembers: at least those within the retention of files.
    pub fn removals(&self) -> Result<Vec<Remove>> {
        let read = || -> KernelResult<Vec<Remove>> {
            let mut removals = Vec::new();
            let log = self.snapshot.log_segment();
            for batch in log.read_actions(&self.store.engine, Arc::clone(&LOG_REMOVE_SCHEMA))? {
                removals
                    .extend(rows::<Action>(batch?.actions)?.into_iter().filter_map(|action| action.remove));
            }
            Ok(removals)
        };
        read().map_err(|error| of_kernel(&self.store, error))
    }
}

/// The error of a source that needs a version which is gone.
pub fn expired(store: &Store, number: u64) -> OperatorError {
    let message = format!(
        "version {number} of the Delta table '{}' has expired, and rows that were not read yet would be \
         missed: start a new job, which reads the table as it is now",
        store.name
    );
    OperatorError::external(VERSION_LOST, message).permanent()
}

/// Sorts an error of the kernel by whether another try can help.
pub fn of_kernel(store: &Store, error: KernelError) -> OperatorError {
    match without_backtrace(error) {
        error @ (KernelError::Unsupported(_) | KernelError::InvalidProtocol(_)) => {
            store.refused(format!("needs what Weir does not support: {error}"))
        }
        KernelError::GenericError { source } => match source.downcast::<OperatorError>() {
            Ok(refusal) => *refusal,
            Err(source) => store.failed("use the log", &*source),
        },
        // The kernel's error leaves out its causes, such as a certificate that is not trusted.
        KernelError::ObjectStore(error) => store.failed("use the log", &error),
        error => store.failed("use the log", &error),
    }
}

fn without_backtrace(error: KernelError) -> KernelError {
    match error {
        KernelError::Backtraced { source, .. } => without_backtrace(*source),
        error => error,
    }
}

/// Reads rows of the log by way of JSON, so that one type serves commits and checkpoints.
fn rows<T: DeserializeOwned>(data: Box<dyn EngineData>) -> KernelResult<Vec<T>> {
    let mut writer = WriterBuilder::new().with_explicit_nulls(true).build::<_, LineDelimited>(Vec::new());
    writer.write(&data.try_into_record_batch()?)?;
    let text = writer.into_inner();
    Ok(serde_json::Deserializer::from_slice(&text).into_iter().collect::<Result<_, _>>()?)
}
