//! The sink `file_sink`: JSON lines, CSV or Parquet. Nothing is visible before the commit, and every row is
//! in the output exactly once, whatever fails.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `path` | a file by its extension (`.csv`, `.json.gz`, `.parquet`, ...), else a directory | required |
//! | `format` | `json`, `csv` or `parquet` | by the file's name; required for a directory |
//! | `header` | whether CSV starts with the column names | true |
//! | `compression` | `none`, `gzip`, `zstd`, Avro's `snappy`; Parquet uses zstd | by the file's name, `none` |
//! | `upsert_key` | columns; only the last row per key is written, at the end, in key order | all rows |
//! | `partition_by` | columns after whose values directories are named | none |
//! | `partition_default_name` | what stands for null in these names | `__DEFAULT_PARTITION__` |
//! | `roll_bytes`, `roll_interval` | size and age at which a part of a directory is finished | never |
//! | `s3.endpoint`, `s3.region`, ... | how a bucket is reached, for `s3://bucket/...` | those of the job |
//!
//! Until it is published, a part is a hidden file beside its target (`names.rs`). Parts of a directory become
//! visible when their checkpoint is complete. A single file is written by one subtask and becomes visible at
//! the end: each checkpoint finishes a hidden part, the list of parts is the state of the sink, and the
//! committer joins them. It replaces an older file in one step. An empty result writes a file without rows,
//! or leaves the directory empty.

use std::collections::BTreeMap;

use arrow_schema::Schema;
use async_trait::async_trait;
use weir_core::{ErrorDomain, Settings, SinkInput, Value};
use weir_operator_api::connector::{OutputLocation, SinkProperties};
use weir_operator_api::division::{Division, Shares};
use weir_operator_api::places::Places;
use weir_operator_api::promotion::{Outlook, PrimarySink, Step};
use weir_operator_api::rehearsal::{Scratch, ScratchContext};
use weir_operator_api::sink::SinkCommitter;
use weir_operator_api::{
    CommitContext, OperatorError, Result, SinkContext, SinkFactory, SinkState, SinkWriter,
};
use weir_s3::{RequestLimits, S3Environment, S3Options};

use crate::bucket::{BucketAccess, LIMITS, RequestFailure, unusable};
use crate::bucket_layout;
use crate::committer::FileCommitter;
use crate::confine::check_parts;
use crate::partitions::PARTITION_BY;
use crate::sink_settings::{SinkSettings, visible_schema};
use crate::sink_state::FileSinkState;
use crate::success::{self, SuccessFiles};
use crate::writer::FileSinkWriter;

const ROLLS_AT_CHECKPOINTS: &str = "each checkpoint also ends the open parts, so 'roll_interval' \
                                    ('sink.rolling-policy.rollover-interval') only makes them smaller: for \
                                    fewer files, take checkpoints less often";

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

#[async_trait]
impl SinkFactory for FileSink {
    fn kind(&self) -> &'static str {
        "file_sink"
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let read = SinkSettings::read(settings)?;
        read.check_input(settings, input);
        let waits = read.success_files.as_ref().is_some_and(SuccessFiles::waits);
        Some(SinkProperties {
            parallelism_max: read.is_single_file.then_some(1),
            takes_store_keys: read.is_in_bucket(),
            takes: read.upsert_key.map_or(SinkInput::NewRows, SinkInput::LastRows),
            partition_by: read.partition_by.filter(|_| waits),
        })
    }

    async fn preflight(&self, settings: &BTreeMap<String, Value>) -> Result<Vec<String>> {
        let mut risks = success::risks(&Settings::new("", settings), settings.contains_key(PARTITION_BY));
        risks.extend(bucket_layout::risk(settings));
        risks.extend(settings.contains_key("roll_interval").then(|| ROLLS_AT_CHECKPOINTS.to_owned()));
        Ok(risks)
    }

    async fn settings_at_submission(
        &self,
        settings: &BTreeMap<String, Value>,
    ) -> Result<BTreeMap<String, Value>> {
        if settings.contains_key(bucket_layout::IF_NEW) {
            let sink = SinkSettings::read(&Settings::new("", settings))
                .ok_or_else(|| OperatorError::internal("the settings of a file sink were not checked"))?;
            let access = self.access(sink.s3.clone());
            check_host(&sink, &access).await?;
            let settings = settings.clone();
            return crate::committer::run(move || bucket_layout::decide(&settings, &sink, &access)).await;
        }
        // An earlier release wrote parts into a path like `out.txt`, and no file can replace that directory.
        let path = settings.get("path").and_then(Value::as_text).unwrap_or_default();
        let is_directory = settings.contains_key("format")
            && [".txt", ".avro", ".binpb"].iter().any(|ending| path.ends_with(ending))
            && std::path::Path::new(path).is_dir();
        Ok(is_directory.then(|| ("path".to_owned(), Value::Text(format!("{path}/")))).into_iter().collect())
    }

    fn restarts_by_subtask(&self) -> bool {
        true
    }

    fn divide_state(&self, division: &Division<'_>) -> Option<Shares> {
        Some(crate::sink_state::divide(division))
    }

    async fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let reader = Settings::new(context.uid.as_str(), &context.settings);
        let settings = SinkSettings::read(&reader);
        drop(reader);
        let settings = settings
            .ok_or_else(|| OperatorError::internal("the settings of a file sink were not checked"))?;
        let access = self.access(settings.s3.clone());
        check_host(&settings, &access).await?;
        // A later attempt may meet a refusal that passes, as while keys are replaced.
        let is_first = context.token.attempt.0 <= 1;
        let opened = FileSinkWriter::open(settings, &access, context).await;
        Ok(Box::new(opened.map_err(|error| if is_first { final_if_refused(error) } else { error })?))
    }

    async fn retire(&self, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        let settings = SinkSettings::read(&Settings::new("", &primary.context.settings))
            .ok_or_else(|| OperatorError::internal("the settings of a file sink were not checked"))?;
        let (access, primary) = (self.access(settings.s3.clone()), primary.clone());
        check_host(&settings, &access).await?;
        crate::committer::run(move || crate::retire::retire(&settings, access, &primary, step)).await
    }

    fn has_hidden_output(&self) -> bool {
        true
    }

    fn check_restore(
        &self,
        settings: &BTreeMap<String, Value>,
        input: &Schema,
        restored: &[SinkState],
    ) -> Result<()> {
        match SinkSettings::read(&Settings::new("", settings)) {
            Some(settings) => {
                let settings = settings.continuing(&visible_schema(input), restored);
                let own = settings.initial_state("", &visible_schema(input))?;
                check_parts(&settings.split_path()?.0, &FileSinkState::of_restored(own, restored)?.parts)
            }
            None => Ok(()),
        }
    }

    fn output_location(&self, settings: &BTreeMap<String, Value>) -> Option<OutputLocation> {
        SinkSettings::read(&Settings::new("", settings))?.output_location()
    }

    fn scratch(&self, context: ScratchContext<'_>) -> Result<Scratch, String> {
        crate::rehearsal::scratch(context)
    }

    async fn committer(&self, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        let settings = SinkSettings::read(&Settings::new("", &context.settings));
        let options = settings.as_ref().map(|settings| settings.s3.clone()).unwrap_or_default();
        let access = self.access(options);
        if let Some(settings) = &settings {
            check_host(settings, &access).await?;
        }
        Ok(Box::new(FileCommitter { access, settings, context }))
    }
}

async fn check_host(settings: &SinkSettings, access: &BucketAccess) -> Result<()> {
    if !settings.is_in_bucket() {
        return Ok(());
    }
    let (access, path) = (access.clone(), settings.path.clone());
    let checked = weir_blocking::spawn(move || access.check_host(&path)).await;
    let checked =
        checked.map_err(|error| OperatorError::internal("resolving a name panicked").because(error))?;
    checked.map_err(|error| unusable(&error))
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
