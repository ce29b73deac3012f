//! The sink that captures rows exactly once. A writer fills one Arrow file per checkpoint, and publishing
//! renames it. Faults end processes and not the machine, so nothing is synced.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use arrow_array::RecordBatch;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::Schema;
use async_trait::async_trait;
use uuid::Uuid;
use weir_connector_api::connector::{CommitRules, SinkProperties};
use weir_connector_api::{
    BadRecord, CommitContext, Committable, CommittedCut, PreparedOutput, Registry, Result, Sink,
    SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkWriter,
};
use weir_core::{Batch, Settings, Value};

use crate::stand_in::{self, unusable};

/// The kind of sink that captures rows.
pub const KIND: &str = "rehearsal_sink";

/// A file with rows.
#[derive(Clone, Debug)]
pub struct Part {
    pub path: PathBuf,
    pub rows: u64,
    /// When it was published, if that is known.
    pub at_unix_us: Option<i64>,
}

/// The published files in the order in which they were written, which is that of the changes of each key.
pub fn published(directory: &Path) -> io::Result<Vec<Part>> {
    let mut parts = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let rows = path.to_str().and_then(|name| name.strip_suffix(".arrows")?.rsplit_once('-'));
        if let Some(rows) = rows.and_then(|(_, rows)| rows.parse().ok()) {
            // Renaming a file sets this time.
            let at = fs::metadata(&path)?;
            let at_unix_us = Some(at.ctime() * 1_000_000 + at.ctime_nsec() / 1000);
            // By the clock of the file system, because faults move those of the workers.
            parts.insert((at.modified()?, path.clone()), Part { path, rows, at_unix_us });
        }
    }
    Ok(parts.into_values().collect())
}

pub struct CaptureSink(pub Registry);

impl SinkFactory for CaptureSink {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        let real = match stand_in::real_kind(settings).as_str() {
            "" => None,
            kind => Some(self.0.sink(kind)?.configure(settings)?),
        };
        Some(Box::new(ConfiguredCapture { real }))
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

struct ConfiguredCapture {
    /// `None` for a capture that was added, and replaces no sink.
    real: Option<Box<dyn Sink>>,
}

#[async_trait]
impl Sink for ConfiguredCapture {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let Some(real) = &self.real else { return Some(SinkProperties::default()) };
        // It takes what shapes the plan, and nothing that concerns the real target.
        let SinkProperties { parallelism_max, takes, takes_store_keys, partition_by, .. } =
            real.describe(settings, input)?;
        Some(SinkProperties {
            parallelism_max,
            takes,
            takes_store_keys,
            partition_by,
            ..SinkProperties::default()
        })
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Writer::new(stand_in::own(&Settings::new("", &context.settings))?)))
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Ok(Box::new(Committer(stand_in::own(&Settings::new("", &context.settings))?)))
    }
}

pub struct Writer {
    directory: PathBuf,
    part_count: u64,
    open: Option<OpenPart>,
}

struct OpenPart {
    name: String,
    file: StreamWriter<BufWriter<File>>,
    rows: usize,
}

impl Writer {
    pub fn new(directory: PathBuf) -> Writer {
        Writer { directory, part_count: 0, open: None }
    }

    pub fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        let part = match &mut self.open {
            Some(part) => part,
            None => {
                self.part_count += 1;
                let name = format!("{:010}-{}", self.part_count, Uuid::new_v4().simple());
                let file = File::create_new(self.directory.join(&name)).map_err(unusable)?;
                let file = StreamWriter::try_new_buffered(file, rows.schema_ref())?;
                self.open.insert(OpenPart { name, file, rows: 0 })
            }
        };
        part.file.write(rows).map_err(unusable)?;
        part.rows += rows.num_rows();
        Ok(())
    }

    /// Finishes the open part, and returns the name under which it is to be published.
    fn close(&mut self) -> Result<Option<String>> {
        let Some(OpenPart { name, mut file, rows }) = self.open.take() else { return Ok(None) };
        file.finish().and_then(|()| file.flush()).map_err(unusable)?;
        Ok(Some(format!("{name}-{rows}.arrows")))
    }

    /// Publishes its rows at once, where there is no checkpoint to wait for.
    pub fn publish(&mut self) -> Result<()> {
        self.close()?.map_or(Ok(()), |name| publish(&self.directory, &name))
    }
}

fn publish(directory: &Path, name: &str) -> Result<()> {
    let (hidden, _) = name.rsplit_once('-').ok_or_else(|| unusable("a part has no name"))?;
    let target = directory.join(name);
    match fs::rename(directory.join(hidden), &target) {
        Err(error) if !target.exists() => Err(unusable(error)),
        _ => Ok(()),
    }
}

#[async_trait]
impl SinkWriter for Writer {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        self.add(&batch.records).map(|()| Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        let mut output = PreparedOutput::default();
        if let Some(name) = self.close()? {
            output.items.push(Value::Text(name).into());
        }
        Ok(output)
    }

    async fn abort(&mut self) {
        self.open = None;
    }
}

struct Committer(PathBuf);

#[async_trait]
impl SinkCommitter for Committer {
    async fn publish(&mut self, _cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        let mut names = committables.iter().map(|part| part.description.as_text().unwrap_or_default());
        names.try_for_each(|name| publish(&self.0, name))
    }
}
