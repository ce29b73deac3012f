//! The source `file_source`: records from files on disk or in S3, plain or compressed.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `path` | file, directory, or pattern with `*`; or a list of these | required |
//! | `schema` | columns as `name TYPE` (optionally `NOT NULL`) | required |
//! | `format` | `json`, `csv`, or another of `settings.rs` | by the first path's name |
//! | `compression` | `auto` (by name), `none`, `gzip`, `zstd` | `auto` |
//! | `encoding` | that of text without a byte order mark | `utf-8` |
//! | `header`, `delimiter` | CSV: whether there is a header line; the separator | true, `,` |
//! | `null`, `quoted_newlines` | CSV: the text of null; whether quotes may contain line ends | empty, true |
//! | `rate`, `pace` | records per second of the whole source; speed of event time | unlimited |
//! | `split_bytes` | size of splits of plain JSON, and of CSV without quoted line ends | 64 MiB or less |
//! | `time_ordered` | whether the files are in order of event time | false |
//! | `recursive` | whether a directory is read with those within it | false |
//! | `partition_by` | columns whose values are in the names of directories | none |
//! | `partition_default_name` | what else stands for null in these names | none |
//! | `s3.endpoint`, `s3.region`, ... | how a bucket is reached, for `s3://bucket/...` | those of the job |
//! | `metadata` | further columns, with the path, name, size or time of the file | none |
//! | `watch` | how often to look for new files; the source never ends then | never |
//! | `max_line_bytes` | longest record; longer ones are bad records | 1 MiB |

use std::error::Error;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use weir_connector_api::connector::SourceProperties;
use weir_connector_api::places::Places;
use weir_connector_api::rehearsal::{RehearsalInput, RehearsalRequest};
use weir_connector_api::replay::Replay;
use weir_connector_api::{
    OperatorError, ReaderContext, Result, SettingsMap, Source, SourceFactory, SourceReader, Split,
};
use weir_core::batch::is_changing;
use weir_core::{Settings, SplitIndex, Value};

use crate::confine::check_split;
use crate::enumerate::{FilePiece, discover, enumerate};
use crate::reader::FileReader;
use crate::settings::SourceSettings;

/// Creates file sources.
#[derive(Clone, Copy, Debug, Default)]
pub struct FileSource;

impl SourceFactory for FileSource {
    fn kind(&self) -> &'static str {
        "file_source"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Source>> {
        Some(Box::new(SourceSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn configure_checked(&self, settings: &SettingsMap) -> Result<Box<dyn Source>> {
        Ok(Box::new(SourceSettings::of_checked(&self.kind().into(), settings)?))
    }

    fn replay(&self) -> Option<&dyn Replay> {
        Some(self)
    }
}

#[async_trait]
impl Source for SourceSettings {
    fn describe(&self) -> SourceProperties {
        // A round finds its new files before it starts, and none later.
        let discovery_interval =
            if self.round.is_some() { Some(Duration::from_secs(3600)) } else { self.watch };
        SourceProperties {
            // A wrong value makes a bad record even in a column that nobody reads.
            can_project: false,
            // The changes of a row may be in any file, and must stay in order.
            parallelism_max: is_changing(&self.schema).then_some(1),
            discovery_interval,
            takes_store_keys: self.paths.iter().any(|path| weir_s3::address::is_bucket(path)),
            ignores_parse_errors: self.format.ignores_parse_errors(),
            confirms_caught_up: true,
            is_replay: self.pace.rate.is_some() || self.pace.event_time.is_some(),
            ..SourceProperties::new(self.output(), self.watch.is_none())
        }
    }

    async fn enumerate(self: Box<Self>, parallelism: u32) -> Result<Vec<Split>> {
        if let Some(round) = &self.round {
            let split =
                |(index, description)| Split { index: SplitIndex(index), description, position: None };
            return Ok((0..).zip(round.discover(&[])?).map(split).collect());
        }
        let listing = weir_blocking::spawn(move || enumerate(&self, parallelism));
        listing.await.map_err(|error| OperatorError::internal("listing files stopped").because(error))?
    }

    async fn discover(self: Box<Self>, known: Vec<Value>) -> Result<Vec<Value>> {
        if let Some(round) = &self.round {
            return round.discover(&known);
        }
        let listing = weir_blocking::spawn(move || discover(&self, &known).map_err(lasting_if_denied));
        listing.await.map_err(|error| OperatorError::internal("listing files stopped").because(error))?
    }

    async fn missed_input(self: Box<Self>, finished: Vec<Split>) -> Result<Option<OperatorError>> {
        if self.round.is_some() {
            return Ok(None);
        }
        let listing = weir_blocking::spawn(move || crate::unread::missed_input(&self, &finished));
        listing.await.map_err(|error| OperatorError::internal("listing files stopped").because(error))?
    }

    fn check_restore(&self, descriptions: &[Value]) -> Result<()> {
        descriptions.iter().try_for_each(|piece| check_split(&self.paths, &FilePiece::of_value(piece)?.path))
    }

    async fn restore_warnings(
        self: Box<Self>,
        finished: Vec<Split>,
        unfinished: Vec<Split>,
    ) -> Result<Vec<String>> {
        if self.round.is_some() {
            return Ok(Vec::new());
        }
        let listing = weir_blocking::spawn(move || crate::unread::warnings(&self, &finished, &unfinished));
        listing.await.map_err(|error| OperatorError::internal("listing files stopped").because(error))?
    }

    async fn rehearsal_input(self: Box<Self>, request: RehearsalRequest<'_>) -> Result<RehearsalInput> {
        crate::rehearsal::input(request).await
    }

    async fn reader(self: Box<Self>, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(FileReader::new(*self, context)?))
    }
}

/// Waiting brings no permission, so a restart does not wait for it.
fn lasting_if_denied(error: OperatorError) -> OperatorError {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    let is_denied = cause.is_some_and(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
    if is_denied { error.permanent() } else { error }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use weir_core::RetryHint;
    use weir_testkit::TestSource;

    use super::*;

    #[test]
    fn only_a_denied_listing_lasts() {
        for (kind, lasts) in [(io::ErrorKind::PermissionDenied, true), (io::ErrorKind::TimedOut, false)] {
            let error = OperatorError::external("file-read", "cannot list").because(io::Error::from(kind));
            assert_eq!(lasting_if_denied(error).retry == RetryHint::GiveUp, lasts, "{kind}");
        }
    }

    #[tokio::test]
    async fn restore_needs_a_path_that_names_the_unfinished_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let reading = |name: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, "{}\n").expect("writes");
            let schema = Value::List(vec!["n BIGINT".into()]);
            let path = Value::from(path.to_str().expect("UTF-8"));
            BTreeMap::from([("path".to_owned(), path), ("schema".to_owned(), schema)])
        };
        let splits = FileSource.configured(&reading("a.json")).enumerate(1).await.expect("lists");
        let open: Vec<Value> = splits.into_iter().map(|split| split.description).collect();
        let refusal =
            |name| FileSource.configured(&reading(name)).check_restore(&open).err().map(|why| why.code);
        assert_eq!([refusal("a.json"), refusal("b.json")], [None, Some("restore-path")]);
    }
}
