//! The sink `file_sink`: JSON lines, CSV or Parquet. Nothing is visible before the commit, and every row is
//! in the output exactly once, whatever fails.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `path` | a file by its extension (`.csv`, `.json.gz`, `.parquet`, ...), else a directory | required |
//! | `format` | `json`, `csv` or `parquet` | by the file's name; required for a directory |
//! | `header` | whether CSV starts with the column names | true |
//! | `compression` | `none`, `gzip`, `zstd`, Avro's `snappy` | by the file's name, `none` |
//! | `upsert_key` | columns; only the last row per key is written, at the end, in key order | all rows |
//! | `partition_by` | columns after whose values directories are named | none |
//! | `partition_default_name` | what stands for null in these names | `__DEFAULT_PARTITION__` |
//! | `roll_bytes`, `roll_interval` | size and age at which a part of a directory is finished | never |
//! | `overwrite`, `overwrite_partition` | whether and where older files are removed at the end | no |
//! | `s3.endpoint`, `s3.region`, ... | how a bucket is reached, for `s3://bucket/...` | those of the job |
//!
//! Until it is published, a part is a hidden file beside its target (`names.rs`). Parts of a directory become
//! visible when their checkpoint is complete. A single file is written by one subtask and becomes visible at
//! the end: each checkpoint finishes a hidden part, the list of parts is the state of the sink, and the
//! committer joins them. It replaces an older file in one step; `overwrite: false` refuses to begin if there
//! is one. An empty result writes a file without rows, or leaves the directory empty.

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, OutputLocation, SinkProperties};
use weir_connector_api::division::{Division, Shares};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::rehearsal::{Scratch, ScratchContext};
use weir_connector_api::sink::SinkCommitter;
use weir_connector_api::{
    CommitContext, OperatorError, Result, SettingsMap, Sink, SinkContext, SinkFactory, SinkState, SinkWriter,
};
use weir_core::{ErrorDomain, Settings, SinkInput, Value};
use weir_s3::{RequestLimits, S3Environment, S3Options};

use crate::bucket::{BucketAccess, LIMITS, RequestFailure, unusable};
use crate::bucket_layout;
use crate::committer::FileCommitter;
use crate::confine::check_parts;
use crate::sink_settings::{SinkSettings, visible_schema};
use crate::sink_state::FileSinkState;
use crate::success::{self, SuccessFiles};
use crate::writer::FileSinkWriter;

/// Makes file sinks.
#[derive(Clone, Debug)]
pub struct FileSink {
    /// Credentials of buckets; those of the process when absent.
    environment: Option<S3Environment>,
    limits: RequestLimits,
}

impl FileSink {
    /// Uses the credentials of the process.
    pub const fn new() -> Self {
        FileSink { environment: None, limits: LIMITS }
    }

    /// Uses these credentials and limits.
    pub const fn with(environment: S3Environment, limits: RequestLimits) -> Self {
        FileSink { environment: Some(environment), limits }
    }

    fn access(&self, options: S3Options) -> BucketAccess {
        let environment = self.environment.clone().unwrap_or_else(S3Environment::of_process);
        BucketAccess { options, environment, limits: self.limits.clone() }
    }
}

struct ConfiguredFileSink {
    settings: SinkSettings,
    access: BucketAccess,
}

impl ConfiguredFileSink {
    async fn check_host(&self) -> Result<()> {
        if !self.settings.is_in_bucket() {
            return Ok(());
        }
        let access = self.access.clone();
        let path = self.settings.path.clone();
        let checked = weir_blocking::spawn(move || access.check_host(&path)).await;
        let checked =
            checked.map_err(|error| OperatorError::internal("resolving a name panicked").because(error))?;
        checked.map_err(|error| unusable(&error))
    }

    async fn check_older_file(&self) -> Result<()> {
        if !self.settings.keeps_older_file {
            return Ok(());
        }
        self.check_host().await?;
        let (settings, access) = (self.settings.clone(), self.access.clone());
        crate::committer::run(move || crate::overwrite::check_file_is_empty(&settings, access)).await
    }
}

impl SinkFactory for FileSink {
    fn kind(&self) -> &'static str {
        "file_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        let settings = SinkSettings::read(settings)?;
        Some(Box::new(ConfiguredFileSink { access: self.access(settings.s3.clone()), settings }))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { has_hidden_output: true, restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for ConfiguredFileSink {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let read = &self.settings;
        read.check_input(settings, input);
        let waits = read.success_files.as_ref().is_some_and(SuccessFiles::waits);
        Some(SinkProperties {
            parallelism_max: read.is_single_file.then_some(1),
            takes_store_keys: read.is_in_bucket(),
            takes: read.upsert_key.clone().map_or(SinkInput::NewRows, SinkInput::LastRows),
            partition_by: read.partition_by.clone().filter(|_| waits),
            needs_whole_input: read.overwrite.is_some(),
            ..SinkProperties::default()
        })
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(crate::sink_state::divide(division))
    }

    async fn preflight(self: Box<Self>, _input: &Schema) -> Result<Vec<String>> {
        let mut risks = success::risks(&self.settings.commit_policies, self.settings.partition_by.is_some());
        risks.extend(self.settings.stays_flat.then(|| bucket_layout::FLAT_RISK.to_owned()));
        risks.extend(self.settings.rolling_risk.map(str::to_owned));
        Ok(risks)
    }

    async fn settings_at_submission(self: Box<Self>, given: &SettingsMap) -> Result<SettingsMap> {
        self.check_older_file().await?;
        if given.contains_key(bucket_layout::IF_NEW) {
            self.check_host().await?;
            let given = given.clone();
            let decide = move || bucket_layout::decide(&given, &self.settings, &self.access);
            return crate::committer::run(decide).await;
        }
        // An earlier release wrote parts into a path like `out.txt`, and no file can replace that directory.
        let path = given.get("path").and_then(Value::as_text).unwrap_or_default();
        let is_directory = given.contains_key("format")
            && [".txt", ".avro", ".binpb"].iter().any(|ending| path.ends_with(ending))
            && std::path::Path::new(path).is_dir();
        Ok(is_directory.then(|| ("path".to_owned(), Value::Text(format!("{path}/")))).into_iter().collect())
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        self.check_host().await?;
        // A later attempt may meet a refusal that passes, as while keys are replaced.
        let is_first = context.token.attempt.0 <= 1;
        if is_first && context.restored.is_empty() {
            // The coordinator may have looked at another disk.
            self.check_older_file().await?;
        }
        let opened = FileSinkWriter::open(self.settings, &self.access, context).await;
        Ok(Box::new(opened.map_err(|error| if is_first { final_if_refused(error) } else { error })?))
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        self.check_host().await?;
        let primary = primary.clone();
        crate::committer::run(move || crate::retire::retire(&self.settings, self.access, &primary, step))
            .await
    }

    fn check_restore(&self, input: &Schema, restored: &[SinkState]) -> Result<()> {
        let settings = self.settings.clone().continuing(&visible_schema(input), restored);
        let own = settings.initial_state("", &visible_schema(input))?;
        check_parts(&settings.split_path()?.0, &FileSinkState::of_restored(own, restored)?.parts)
    }

    fn output_location(&self) -> Option<OutputLocation> {
        self.settings.output_location()
    }

    fn scratch(self: Box<Self>, context: ScratchContext<'_>) -> Result<Scratch, String> {
        if self.settings.overwrite.is_some() {
            return Err("a job that overwrites files takes no checkpoints".to_owned());
        }
        crate::rehearsal::scratch(context)
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        self.check_host().await?;
        Ok(Box::new(FileCommitter { access: self.access, settings: self.settings, context }))
    }
}

/// A store that refuses the first writer of a job would refuse that of each later attempt too.
fn final_if_refused(error: OperatorError) -> OperatorError {
    match RequestFailure::of(&error) {
        Some(failure) if failure.is_refusal => {
            OperatorError { domain: ErrorDomain::User, ..error.permanent() }
        }
        _ => error,
    }
}

impl Default for FileSink {
    fn default() -> Self {
        FileSink::new()
    }
}
