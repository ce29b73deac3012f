//! What a `file_sink` has published in a bucket, for commands that read it back and keep notes beside it.
//! Parts that are not published are open uploads or have hidden names, so they are never listed here.
//! Whatever asks the bucket blocks its thread, as in `bucket.rs`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use weir_connector_api::{OperatorError, Result};
use weir_core::{Problem, Settings, Value};
use weir_s3::S3Environment;

use crate::bucket::{Bucket, BucketAccess, LIMITS};
use crate::sink_settings::SinkSettings;

/// The output of a sink in a bucket; cheap to clone.
#[derive(Clone, Debug)]
pub struct PublishedOutput {
    bucket: Bucket,
    directory: PathBuf,
    /// The single file; all parts of the directory when absent.
    file: Option<String>,
}

impl PublishedOutput {
    /// The output of a sink with these settings in a job with this configuration; `None` if it is not in a
    /// bucket. The credentials are those of the process. The bucket is not asked yet.
    ///
    /// **Errors**: `sink-io` of the user when settings or credentials cannot be used.
    pub fn of(sink: &BTreeMap<String, Value>, config: &BTreeMap<String, Value>) -> Result<Option<Self>> {
        let path = sink.get("path").and_then(Value::as_text).unwrap_or_default();
        if !weir_s3::address::is_bucket(path) {
            return Ok(None);
        }
        // As the planner does: the keys of the job hold where the sink has none.
        let mut fields = config.clone();
        let is_encryption = |key: &String| key.starts_with("s3.sse.");
        let has_encryption = sink.keys().any(is_encryption);
        fields.retain(|key, _| {
            weir_core::buckets::is_store_key(key) && !(has_encryption && is_encryption(key))
        });
        fields.extend(sink.clone());
        let reader = Settings::new("", &fields);
        let Some(settings) = SinkSettings::read(&reader) else {
            let problems: Vec<String> = reader.finish().iter().map(Problem::to_string).collect();
            let message = format!("the sink that writes '{path}' is wrong: {}", problems.join("; "));
            return Err(OperatorError::user("sink-io", message));
        };
        if settings.partition_by.is_some() {
            let message = format!("this command reads no partitions: query '{path}' as a partitioned table");
            return Err(OperatorError::user("sink-io", message));
        }
        let (directory, file) = settings.split_path()?;
        let environment = S3Environment::of_process();
        let access = BucketAccess { options: settings.s3, environment, limits: LIMITS };
        Ok(Some(PublishedOutput { bucket: Bucket::open(path, &access)?, directory, file }))
    }

    /// The names of the published files, in order.
    ///
    /// **Errors**: `sink-io`.
    pub fn files(&self) -> Result<Vec<String>> {
        let mut names = self.names(self.file.as_deref().unwrap_or_default())?;
        names.retain(|name| match &self.file {
            Some(file) => name == file,
            // As `file_source` does in a directory.
            None => !name.starts_with(['.', '_']),
        });
        Ok(names)
    }

    /// Copies one of the [files](PublishedOutput::files).
    ///
    /// **Errors**: `sink-io`.
    pub fn copy_to(&self, name: &str, to: &mut impl Write) -> Result<()> {
        self.bucket.copy_to(&self.directory.join(name), to)
    }

    /// The names of the notes that begin like this, in order. Notes are hidden objects beside the output:
    /// `.<name>` in a directory, `.<file>.<name>` beside a single file.
    ///
    /// **Errors**: `sink-io`.
    pub fn notes(&self, beginning: &str) -> Result<Vec<String>> {
        let (hidden, names) = (self.hidden(""), self.names(&self.hidden(beginning))?);
        Ok(names.iter().filter_map(|name| name.strip_prefix(hidden.as_str())).map(str::to_owned).collect())
    }

    /// Reads a note, if it exists.
    ///
    /// **Errors**: `sink-io`.
    pub fn read_note(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.bucket.read_note(&self.directory.join(self.hidden(name)))
    }

    /// As [`Bucket::create_note`]: `false` if somebody else was first.
    ///
    /// **Errors**: `sink-io`.
    pub fn create_note(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        self.bucket.create_note(&self.directory.join(self.hidden(name)), bytes)
    }

    fn hidden(&self, name: &str) -> String {
        self.file.as_ref().map_or_else(|| format!(".{name}"), |file| format!(".{file}.{name}"))
    }

    fn names(&self, beginning: &str) -> Result<Vec<String>> {
        let objects = self.bucket.objects_in(&self.directory, beginning)?;
        let mut names: Vec<String> = objects.into_iter().map(|(name, _)| name).collect();
        names.sort_unstable();
        Ok(names)
    }
}
