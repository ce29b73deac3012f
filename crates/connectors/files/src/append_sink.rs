//! The sink `append_sink`: files that grow with every checkpoint, so that people and programs can follow them
//! (`tail -f`). Rows are written ahead into the checkpoint and appended when it is complete, exactly once,
//! whatever fails.
//!
//! | setting | meaning | default |
//! |---|---|---|
//! | `path` | a file (its name ends in `.json`, `.jsonl`, `.ndjson`, `.csv` or `.txt`), else a directory | required |
//! | `format` | `json`, `csv`, or `raw` (one column as it is) | by the file's name; required for a directory |
//! | `header` | whether CSV starts with the column names | true |
//! | `files` | number of files in a directory, and the limit of the sink's parallelism | required for a directory |
//!
//! Subtask 2 appends to `part-2.csv`. Each file is a sink slot. `append_log.rs` has the file and its marker.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use async_trait::async_trait;
use weir_connector_api::connector::{CommitRules, OutputLocation, SinkProperties};
use weir_connector_api::places::Places;
use weir_connector_api::promotion::{Outlook, PrimarySink, Step};
use weir_connector_api::rehearsal::{Scratch, ScratchContext};
use weir_connector_api::{
    BadRecord, BufferShare, CommitContext, Committable, CommittedCut, OperatorError, OutputPiece,
    PreparedItem, PreparedOutput, Result, Sink, SinkCommitter, SinkContext, SinkCut, SinkFactory, SinkWriter,
};
use weir_connector_kit::local_path;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, Settings, SinkInput, Value};
use weir_formats::csv::CsvHeader;
use weir_formats::text::can_write;
use weir_formats::{Encode, csv, json, raw};

use crate::append_log::AppendLog;
use crate::options::APPEND_SINK;
use crate::part::sink_io;
use crate::settings::format_of_name;
use crate::sink_settings::{resolved, visible_schema};

/// The formats that can grow.
const FORMATS: &[&str] = &["json", "csv", "raw"];
/// Bytes of text that are written ahead at once.
const PIECE_BYTES: usize = 4 << 20;
/// Field of a committable's description: the text that an empty file begins with.
const HEADER: &str = "header";

/// Makes sinks that append.
#[derive(Clone, Copy, Debug, Default)]
pub struct AppendSink;

/// Everything a user sets.
struct AppendSettings {
    path: String,
    is_single_file: bool,
    format: &'static str,
    header: CsvHeader,
    files: u32,
}

impl AppendSettings {
    fn read(settings: &Settings<'_>) -> Option<AppendSettings> {
        let path = settings.required_text("path");
        if weir_s3::address::is_bucket(&path) {
            settings.problem("path", "files in a bucket cannot grow: use file_sink, or write to a disk");
        } else {
            local_path::check(settings, "path", &path, "a path on the file systems of the workers");
        }
        // `a.csv/` is a directory.
        let by_name = if path.ends_with('/') { None } else { format_of_name(&path) };
        let is_plain = Path::new(&path).extension().is_some_and(|end| {
            end.to_str()
                .and_then(|end| format_of_name(&format!("x.{end}")))
                .is_some_and(|format| FORMATS.contains(&format))
        });
        if by_name.is_some() && !is_plain {
            settings.problem("path", "only plain text can grow: write compressed files with file_sink");
        }
        let format = APPEND_SINK.on(settings).get("format").or(by_name);
        if format.is_none() && !settings.has("format") {
            settings.problem("format", "is missing and the path does not tell it: expected json, csv or raw");
        }
        let header =
            if APPEND_SINK.on(settings).value("header") { CsvHeader::Names } else { CsvHeader::None };
        if settings.has("header") && format.is_some_and(|format| format != "csv") {
            settings.problem("header", "only the format csv has this field");
        }
        let files = APPEND_SINK.on(settings).get::<i64>("files");
        let is_single_file = by_name.is_some();
        if is_single_file && files.is_some_and(|files| files > 1) {
            settings.problem("files", format!("'{path}' names one file: give a directory to write several"));
        } else if !is_single_file && !settings.has("files") {
            settings.problem("files", "is missing: how many files the directory gets, one for each subtask");
        }
        let files = u32::try_from(files.unwrap_or(1)).unwrap_or(1);
        Some(AppendSettings { format: format?, path, is_single_file, header, files })
    }

    /// The file of a sink slot.
    fn file(&self, slot: u32) -> Result<PathBuf> {
        let path =
            std::path::absolute(&self.path).map_err(|error| sink_io("use", Path::new(&self.path), error))?;
        let ending = if self.format == "raw" { "txt" } else { self.format };
        let name = || format!("part-{slot}.{ending}");
        Ok(if self.is_single_file { path } else { path.join(name()) })
    }
}

impl SinkFactory for AppendSink {
    fn kind(&self) -> &'static str {
        "append_sink"
    }

    fn configure(&self, settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(AppendSettings::read(settings)?))
    }

    fn places(&self, settings: &Settings<'_>) -> Option<Places> {
        Some(crate::places::of(settings))
    }

    fn commit_rules(&self) -> CommitRules {
        CommitRules { restarts_by_subtask: true, ..CommitRules::default() }
    }
}

#[async_trait]
impl Sink for AppendSettings {
    fn describe(&self, settings: &Settings<'_>, input: &Schema) -> Option<SinkProperties> {
        let visible = visible_schema(input);
        if self.format == "raw" {
            raw::unwritable(&visible).into_iter().for_each(|reason| settings.problem("format", reason));
        }
        for field in visible.fields().iter().filter(|field| !can_write(field.data_type())) {
            let reason =
                format!("column '{}' of type {} cannot be written as text", field.name(), field.data_type());
            settings.problem("format", reason);
        }
        Some(SinkProperties {
            parallelism_max: Some(self.files),
            takes: SinkInput::NewRows,
            ..Default::default()
        })
    }

    fn slots(&self) -> Option<u32> {
        Some(self.files)
    }

    async fn writer(self: Box<Self>, context: SinkContext) -> Result<Box<dyn SinkWriter>> {
        let schema = visible_schema(&context.input);
        let mut encoder: Box<dyn Encode> = match self.format {
            "csv" => Box::new(csv::Encoder::new(&schema, self.header)),
            "raw" => Box::new(raw::Encoder),
            _ => Box::new(json::Encoder::new(&schema)),
        };
        let mut header = Vec::new();
        encoder.header(&mut header);
        let header = String::from_utf8_lossy(&header).into_owned();
        let fields = context.input.fields().iter().enumerate();
        let visible =
            fields.filter(|(_, field)| field.name() != CHANGE_COLUMN).map(|(index, _)| index).collect();
        let memory = context.memory.buffer();
        Ok(Box::new(AppendWriter {
            memory,
            context,
            schema,
            visible,
            encoder,
            header,
            buffer: Vec::new(),
            pieces: Vec::new(),
        }))
    }

    fn output_location(&self) -> Option<OutputLocation> {
        let path = std::path::absolute(&self.path).ok()?;
        Some(OutputLocation { address: resolved(&path).display().to_string(), is_exclusive: true })
    }

    async fn retire(self: Box<Self>, primary: &PrimarySink, step: Step) -> Result<Outlook> {
        let mut worst = AppendLog::retire(primary, &self.file(0)?, step).await?;
        for slot in 1..self.files {
            let outlook = AppendLog::retire(primary, &self.file(slot)?, step).await?;
            worst = std::cmp::max_by_key(outlook, worst, |of| (of.effect, of.is_unfenced));
        }
        Ok(worst)
    }

    fn scratch(self: Box<Self>, context: ScratchContext<'_>) -> Result<Scratch, String> {
        crate::rehearsal::scratch(context)
    }

    async fn committer(self: Box<Self>, context: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        let no_slot = || OperatorError::internal("an append sink publishes through its sink slots");
        let slot = context.slot.ok_or_else(no_slot)?;
        let path = self.file(slot.0)?;
        Ok(Box::new(AppendCommitter { context, path }))
    }
}

/// Writes the rows of one subtask ahead.
struct AppendWriter {
    context: SinkContext,
    schema: SchemaRef,
    visible: Vec<usize>,
    encoder: Box<dyn Encode>,
    header: String,
    /// Text that is not in the write-ahead log yet.
    buffer: Vec<u8>,
    /// The memory of `buffer`.
    memory: BufferShare,
    /// What was written ahead since the last cut.
    pieces: Vec<Arc<dyn OutputPiece>>,
}

impl AppendWriter {
    async fn write_ahead(&mut self) -> Result<()> {
        let text = std::mem::take(&mut self.buffer);
        self.pieces.push(self.context.log.append(text.into()).await?);
        // From now on the log counts the memory.
        self.memory.set(0);
        Ok(())
    }
}

#[async_trait]
impl SinkWriter for AppendWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        let rows = batch.records.project(&self.visible)?;
        // Drops the metadata of the stream, which the encoder does not know.
        let rows = RecordBatch::try_new(Arc::clone(&self.schema), rows.columns().to_vec())?;
        self.encoder.rows(&rows, &mut self.buffer)?;
        self.memory.set(self.buffer.capacity());
        if self.buffer.len() >= PIECE_BYTES {
            self.write_ahead().await?;
        }
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _cut: SinkCut) -> Result<PreparedOutput> {
        if !self.buffer.is_empty() {
            self.write_ahead().await?;
        }
        let pieces = std::mem::take(&mut self.pieces);
        let description = Value::from([(HEADER, Value::from(self.header.as_str()))]);
        let items = if pieces.is_empty() { Vec::new() } else { vec![PreparedItem { description, pieces }] };
        Ok(PreparedOutput { items, ..PreparedOutput::default() })
    }

    async fn abort(&mut self) {
        // No checkpoint names these pieces, so a sweep of the checkpoint store removes them.
        self.pieces.clear();
    }
}

/// Appends to the file of one sink slot.
struct AppendCommitter {
    context: CommitContext,
    path: PathBuf,
}

#[async_trait]
impl SinkCommitter for AppendCommitter {
    async fn fence(&mut self) -> Result<()> {
        AppendLog::fence(&self.context, &self.path).await
    }

    async fn publish(&mut self, cut: &CommittedCut, committables: Vec<Committable>) -> Result<()> {
        self.context.control.advance()?;
        let mut log = AppendLog::open(&self.context, &self.path).await?;
        self.context.check_order(cut, log.published())?;
        for committable in self.context.unpublished(cut, log.published(), committables) {
            let header = committable.description.as_map().and_then(|fields| fields.get(HEADER));
            if let Some(header) = header.and_then(Value::as_text).filter(|_| log.is_empty()) {
                log = log.append(header.to_owned().into()).await?;
            }
            for piece in &committable.pieces {
                log = log.append(piece.read().await?).await?;
                self.context.control.advance()?;
            }
        }
        log.finish(&self.context, cut).await
    }
}

#[cfg(test)]
mod tests {
    use weir_connector_api::{SettingsMap, SinkState};
    use weir_core::SubtaskIndex;
    use weir_testkit::TestSink;

    use super::*;

    fn with_files(files: i64) -> SettingsMap {
        let given = [("path", "/out/".into()), ("format", "json".into()), ("files", Value::Integer(files))];
        given.map(|(name, value)| (name.to_owned(), value)).into()
    }

    #[test]
    fn state_of_more_subtasks_than_files_is_refused() {
        let restored = [SinkState { subtask: SubtaskIndex(2), values: Vec::new(), tables: Vec::new() }];
        let restore =
            |files| AppendSink.configured(&with_files(files)).check_restore(&Schema::empty(), &restored);
        assert_eq!(restore(2).unwrap_err().code, "sink-state");
        restore(3).unwrap();
    }

    #[test]
    fn planning_records_a_problem_once() {
        let wrong = with_files(0);
        let settings = Settings::new("out", &wrong);
        TestSink::describe(&AppendSink, &settings, &Schema::empty());
        assert_eq!(settings.finish().len(), 1);
    }
}
