//! Writes the output of one subtask of `file_sink` into hidden parts. At each cut it returns what to publish
//! and what to save. The task drives it; file operations run on threads that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use tokio::task::JoinHandle;
use weir_connector_api::{
    BackgroundDelivery, BadRecord, BufferShare, CommitControl, OperatorError, PreparedItem, PreparedOutput,
    Result, SinkContext, SinkCut, SinkWriter,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{Batch, EventTime};
use weir_formats::Encode;

use crate::bucket::{BucketAccess, UNSIZED_BYTES_MAX};
use crate::commit::{FileCommit, JoinedFile};
use crate::confine::check_parts;
use crate::held_parts::{self, HeldPart, HeldParts, RollingPolicy};
use crate::join::{PartJoiner, require};
use crate::migrate;
use crate::names::{HiddenFileKind, PartId, PartNames};
use crate::overwrite::{self, OldFiles};
use crate::part::{PartChunk, PartPaths, PartWriter};
use crate::partitions::Partitions;
use crate::pins::{pin_for_job, sweep};
use crate::sink_settings::{SinkSettings, visible_schema};
use crate::sink_state::{FilePart, FileSinkState, MERGED_BYTES_MAX, part_path, parts_to_merge};
use crate::storage::{FinishedFile, OutputStorage, OutputStorages};
use crate::success::{SuccessFiles, WaitingPartitions};

/// Bytes of text that are written to the file at once.
const CHUNK_BYTES: usize = 256 * 1024;

/// Bytes after which a hidden part of a single file in a bucket is finished. Publishing reads whole parts
/// into memory.
const BUCKET_PART_BYTES: u64 = 64 * 1024 * 1024;

/// Most parts of other partitions that stay open, and most bytes that they may buffer. Then all are ended.
const PARKED_MAX: usize = 128;
const PARKED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Parts that are ended at the same time. Each waits for a sync or a request.
const ENDING_MAX: usize = 8;
/// Most uploads of partitions in one cut, of all subtasks. Publishing and sweeping list at most 100,000.
const CUT_UPLOADS_MAX: usize = 80_000;

/// What a blocking step returns.
type WriteStep = (Option<PartWriter>, Result<()>);

/// Writes the parts of one subtask.
pub struct FileSinkWriter {
    settings: SinkSettings,
    context: SinkContext,
    names: PartNames,
    storage: OutputStorage,
    storages: OutputStorages,
    /// The columns of the files.
    schema: SchemaRef,
    visible: Vec<usize>,
    partitions: Option<Partitions>,
    /// The files that the output replaces, if it does.
    old_files: Option<OldFiles>,
    /// The directory of the open part, within that of the sink.
    partition: String,
    /// The open parts of other partitions.
    parked: BTreeMap<String, (OpenPart, PartWriter)>,
    /// The parts that are no files yet. A partition has either such a part, or an open one with rows.
    held: HeldParts,
    /// The partitions whose restored timers the first subtask runs. It may mark them at any cut, so their
    /// parts end at each one here, until this subtask's own, later timer is due.
    marked_elsewhere: WaitingPartitions,
    /// How many parts of the next cut were restored. Those of all subtasks may be among them.
    restored_count: usize,
    encoder: Option<Box<dyn Encode>>,
    /// Encoded text that is not written to the part yet.
    buffer: Vec<u8>,
    /// The memory of `buffer` and `part`.
    memory: BufferShare,
    part: Option<PartWriter>,
    /// The blocking step that is running; it has the part.
    step: Option<JoinHandle<WriteStep>>,
    open: Option<OpenPart>,
    next_number: u32,
    /// Hidden files that may exist and that no cut covers.
    unprepared: Vec<PathBuf>,
    /// Parts that were finished since the last cut.
    ended: Vec<(PartPaths, FinishedFile)>,
    /// The state that the next cut saves.
    saved: FileSinkState,
    /// The watermark at the next cut.
    watermark: EventTime,
}

/// The part that is being written.
#[derive(Clone, Copy)]
struct OpenPart {
    number: u32,
    bytes: u64,
    has_rows: bool,
    since: Duration,
}

impl FileSinkWriter {
    /// Opens a writer: restores its state, removes leftovers of earlier attempts and creates the first part.
    /// So a path that cannot be written ends the job at once, and not after hours of work.
    ///
    /// **Errors**: `sink-io`; `sink-part-lost` when a part that the checkpoint needs is gone; `sink-state`.
    pub async fn open(
        settings: SinkSettings,
        access: &BucketAccess,
        context: SinkContext,
    ) -> Result<FileSinkWriter> {
        let mut writer = FileSinkWriter::new(settings, access, context)?;
        migrate::check_sink_state(&writer.context.restored, &writer.settings)?;
        let (names, saved) = (writer.names.clone(), writer.saved.clone());
        let (storage, mut storages) = (writer.storage.clone(), writer.storages.clone());
        let takes_over = writer.context.subtask.0 == 0 || writer.context.restarted_within.is_some();
        let is_left = writer.leftovers();
        let settings = writer.settings.clone();
        blocking(move || {
            overwrite::check_single_file(&settings, &storage)?;
            storage.prepare(names.directory())?;
            if takes_over {
                sweep(&mut storages, names.directory(), names.mark(), is_left)?;
            }
            if saved.is_finished { Ok(()) } else { secure_parts(&names, &saved.parts, &mut storages) }
        })
        .await?;
        if !writer.saved.is_finished {
            writer.open_part().await?;
        }
        if writer.partitions.is_some() {
            writer.remove_open_part().await?;
        }
        if takes_over {
            let restored = held_parts::restored(&writer.context.restored)?;
            writer.restored_count = restored.len();
            for (partition, part) in restored {
                writer.begin_with(partition, part).await?;
                writer.end_part().await?;
            }
        }
        writer.context.restored.clear();
        Ok(writer)
    }

    /// Tells which hidden files were left by the writers that this one replaces. One that restarts alone
    /// replaces only those of its subtask: the parts of the others have older tokens too, and are in use.
    fn leftovers(&self) -> impl Fn(&str, HiddenFileKind) -> bool + Send + use<> {
        let SinkContext { token, subtask, restarted_within, .. } = self.context;
        let covered = self.saved.covered.clone();
        let kept: BTreeSet<String> = self.saved.parts.iter().map(|part| part.name.clone()).collect();
        move |name: &str, hidden| {
            let HiddenFileKind::Part(part) = hidden else { return false };
            let is_replaced = part.token < token
                && restarted_within.is_none_or(|attempt| part.subtask == subtask && part.token >= attempt);
            is_replaced && !covered.covers(part) && !kept.contains(name)
        }
    }

    fn new(settings: SinkSettings, access: &BucketAccess, context: SinkContext) -> Result<Self> {
        let whole = visible_schema(&context.input);
        let partitions = settings
            .partition_by
            .as_ref()
            .map(|names| Partitions::new(&whole, names, settings.null_partition.clone()));
        let partitions = partitions.transpose().map_err(OperatorError::internal)?;
        let partitions = partitions.map(|partitions| partitions.below(&settings.path));
        let schema = partitions.as_ref().map_or(whole, |partitions| Arc::clone(&partitions.of_files));
        let settings = settings.continuing(&schema, &context.restored);
        let fields = context.input.fields().iter().enumerate();
        let visible =
            fields.filter(|(_, field)| field.name() != CHANGE_COLUMN).map(|(index, _)| index).collect();
        let names = PartNames::new(context.job, &context.uid, settings.split_path()?, settings.extension());
        // Nobody limits or cancels the work of a writer: its task waits for it.
        let mut storages = OutputStorages::new(access.clone(), CommitControl::default());
        let mut saved =
            FileSinkState::of_restored(settings.initial_state(names.mark(), &schema)?, &context.restored)?;
        check_parts(names.directory(), &saved.parts)?;
        let mut marked_elsewhere = WaitingPartitions::new();
        if context.subtask.0 > 0 && context.restarted_within.is_none() {
            // The first subtask saves the covered parts of earlier attempts and jobs, for all subtasks.
            (saved.covered, saved.earlier) = Default::default();
            // It also takes over their partitions. Where these wait, all subtasks have the same watermark.
            let waiting = std::mem::take(&mut saved.waiting);
            if settings.success_files.as_ref().is_some_and(SuccessFiles::is_by_clock) {
                marked_elsewhere = waiting;
            }
        }
        Ok(FileSinkWriter {
            storage: storages.of(names.directory())?,
            storages,
            names,
            encoder: settings.encoder(&schema)?,
            old_files: OldFiles::of(&settings, partitions.as_ref(), access, context.parallelism)?,
            settings,
            memory: context.memory.buffer(),
            context,
            schema,
            visible,
            partitions,
            partition: String::new(),
            parked: BTreeMap::new(),
            held: HeldParts::default(),
            marked_elsewhere,
            restored_count: 0,
            buffer: Vec::new(),
            part: None,
            step: None,
            open: None,
            next_number: 0,
            unprepared: Vec::new(),
            ended: Vec::new(),
            saved,
            watermark: EventTime::MIN,
        })
    }

    /// Starts a blocking step after the previous one has ended.
    async fn start_step(
        &mut self,
        step: impl FnOnce(Option<PartWriter>) -> WriteStep + Send + 'static,
    ) -> Result<()> {
        self.finish_step().await?;
        let part = self.part.take();
        self.step = Some(weir_blocking::spawn(move || step(part)));
        Ok(())
    }

    /// Waits for the blocking step that is running.
    async fn finish_step(&mut self) -> Result<()> {
        let Some(step) = &mut self.step else { return Ok(()) };
        let joined = step.await;
        self.step = None;
        let (part, result) =
            joined.map_err(|error| OperatorError::internal("a file writer panicked").because(error))?;
        self.part = part;
        self.report_memory();
        result
    }

    fn report_memory(&mut self) {
        let open = self.buffer.capacity() + self.part.as_ref().map_or(0, PartWriter::buffered_bytes);
        self.memory.set(open + self.parked_bytes() + self.held.size_bytes());
    }

    fn parked_bytes(&self) -> usize {
        self.parked.values().map(|(_, part)| part.buffered_bytes()).sum()
    }

    /// Lets the next rows go to the part of this partition.
    async fn turn_to(&mut self, partition: String) -> Result<()> {
        if partition == self.partition {
            return Ok(());
        }
        if !self.buffer.is_empty() {
            self.write_buffer().await?;
        }
        self.finish_step().await?;
        if self.parked.len() >= PARKED_MAX || self.parked_bytes() >= PARKED_BYTES_MAX {
            self.end_parked_parts().await?;
        }
        let left = std::mem::replace(&mut self.partition, partition);
        self.parked.extend(self.open.take().zip(self.part.take()).map(|open| (left, open)));
        (self.open, self.part) = self.parked.remove(&self.partition).unzip();
        Ok(())
    }

    async fn end_parked_parts(&mut self) -> Result<()> {
        while !self.parked.is_empty() {
            let mut ending = Vec::new();
            while ending.len() < ENDING_MAX
                && let Some((_, (_, part))) = self.parked.pop_first()
            {
                ending.push(blocking(move || part.finish()));
            }
            for ended in futures::future::join_all(ending).await {
                self.ended.push(ended?);
            }
        }
        self.report_memory();
        Ok(())
    }

    /// The paths of a new part. This writer removes it when it is aborted before a cut covers it.
    fn next_paths(&mut self) -> (u32, PartPaths) {
        let number = self.next_number;
        let part = PartId { token: self.context.token, subtask: self.context.subtask, number };
        let paths = self.names.paths_in(&self.partition, part);
        self.unprepared.push(paths.in_progress.clone());
        self.next_number += 1;
        (number, paths)
    }

    fn check_room_for_upload(&self) -> Result<()> {
        let most = CUT_UPLOADS_MAX / self.context.parallelism.max(1) as usize;
        let is_full = self.ended.len() + self.parked.len() >= most + self.restored_count;
        if is_full && self.partitions.is_some() && self.settings.is_in_bucket() {
            let message = format!(
                "a subtask has begun {most} files in '{}' since the last checkpoint: take checkpoints more \
                 often, or partition by columns with fewer values",
                self.settings.path
            );
            return Err(OperatorError::user("sink-io", message));
        }
        Ok(())
    }

    async fn open_part(&mut self) -> Result<()> {
        self.check_room_for_upload()?;
        let (number, paths) = self.next_paths();
        let since = self.context.clock.monotonic();
        self.open = Some(OpenPart { number, bytes: 0, has_rows: false, since });
        let (storage, kind) = (self.storage.clone(), self.settings.kind(&self.schema));
        self.start_step(move |_| match PartWriter::create(&storage, paths, kind) {
            Ok(part) => (Some(part), Ok(())),
            Err(error) => (None, Err(error)),
        })
        .await?;
        // The parts of a single file are joined: only the first one has a header.
        let is_first = self.saved.parts.is_empty() && self.ended.is_empty();
        if let Some(encoder) = self.encoder.as_mut().filter(|_| is_first || !self.settings.is_single_file) {
            encoder.header(&mut self.buffer);
        }
        self.finish_step().await
    }

    /// Adds rows to the held part of the present partition.
    async fn hold(&mut self, batch: Batch, policy: RollingPolicy, bad: &mut Vec<BadRecord>) -> Result<()> {
        let partition = self.partition.clone();
        let now = self.context.clock.monotonic();
        if self.held.is_due(&partition, policy, now) {
            self.release(partition.clone()).await?;
            self.end_part().await?;
        }
        let encoder = self.encoder.as_mut().ok_or_else(|| OperatorError::internal("only text is held"))?;
        let mut text = Vec::new();
        if !self.held.has(&partition) {
            encoder.header(&mut text);
        }
        encode(encoder.as_mut(), &batch, &mut text, bad)?;
        let bytes = self.held.add(&partition, &text, now)?;
        if self.bytes_max().is_some_and(|most| bytes >= most) {
            self.release(partition).await?;
            self.end_part().await?;
        }
        while let Some(largest) = self.held.excess() {
            self.release(largest).await?;
        }
        self.report_memory();
        Ok(())
    }

    /// Makes the held part of a partition the open one, which the next cut ends.
    async fn release(&mut self, partition: String) -> Result<()> {
        match self.held.take(&partition) {
            Some(part) => self.begin_with(partition, part).await,
            None => Ok(()),
        }
    }

    async fn begin_with(&mut self, partition: String, part: HeldPart) -> Result<()> {
        self.turn_to(partition).await?;
        if self.open.is_none() {
            self.open_part().await?;
        }
        self.note_rows(self.context.clock.monotonic());
        // The held text has its own header.
        self.buffer.clear();
        for text in part.into_text(CHUNK_BYTES)? {
            let text = text?;
            self.count_bytes(text.len());
            self.write_chunk(PartChunk::Text(text)).await?;
        }
        Ok(())
    }

    /// Releases the held parts that end at a cut: by their policy, or because their success file is due.
    async fn release_at(&mut self, cut: SinkCut, now_us: i64) -> Result<()> {
        let Some(policy) = self.settings.rolling_policy else { return Ok(()) };
        let is_last = self.held.take_ending() || cut == SinkCut::End;
        let now = self.context.clock.monotonic();
        let partitions = self.held.partitions();
        let mut due = Vec::from_iter(
            partitions.filter(|partition| is_last || self.held.is_due(partition, policy, now)).cloned(),
        );
        if let Some(success_files) = &self.settings.success_files {
            for partition in self.held.partitions() {
                self.saved.waiting.entry(partition.clone()).or_insert(now_us);
            }
            let may_be_marked = |partition: &&String| self.marked_elsewhere.contains_key(*partition);
            due.extend(self.held.partitions().filter(may_be_marked).cloned());
            let mut waiting = self.saved.waiting.clone();
            due.extend(success_files.take_due(&mut waiting, self.watermark, now_us, &self.context.gauges));
        }
        for partition in due {
            self.release(partition).await?;
        }
        Ok(())
    }

    fn note_rows(&mut self, now: Duration) {
        if let Some(open) = self.open.as_mut().filter(|open| !open.has_rows) {
            open.has_rows = true;
            open.since = now;
        }
    }

    async fn add(&mut self, batch: Batch, bad: &mut Vec<BadRecord>) -> Result<()> {
        let has_file = self.open.is_some_and(|open| open.has_rows);
        if let Some(policy) = self.settings.rolling_policy.filter(|_| !has_file) {
            return self.hold(batch, policy, bad).await;
        }
        let (now, most) = (self.context.clock.monotonic(), self.settings.roll_interval);
        let is_old = |open: &OpenPart| {
            open.has_rows && most.is_some_and(|most| now.saturating_sub(open.since) >= most)
        };
        if self.open.as_ref().is_some_and(is_old) {
            self.end_part().await?;
        }
        if self.open.is_none() {
            self.open_part().await?;
        }
        self.note_rows(now);
        match &mut self.encoder {
            Some(encoder) => {
                encode(encoder.as_mut(), &batch, &mut self.buffer, bad)?;
                if self.buffer.len() >= CHUNK_BYTES {
                    self.write_buffer().await?;
                }
            }
            None => {
                self.count_bytes(batch.size_bytes());
                self.write_chunk(PartChunk::Rows(batch.records)).await?;
            }
        }
        let bytes = self.open.map_or(0, |open| open.bytes) + self.buffer.len() as u64;
        if self.bytes_max().is_some_and(|most| bytes >= most) { self.end_part().await } else { Ok(()) }
    }

    /// Size at which a part is finished.
    fn bytes_max(&self) -> Option<u64> {
        match &self.storage {
            OutputStorage::Bucket(_) if self.settings.is_single_file => Some(BUCKET_PART_BYTES),
            OutputStorage::Bucket(_) => {
                Some(self.settings.roll_bytes.unwrap_or(u64::MAX).min(UNSIZED_BYTES_MAX))
            }
            OutputStorage::Disk => self.settings.roll_bytes,
        }
    }

    fn count_bytes(&mut self, bytes: usize) {
        if let Some(open) = &mut self.open {
            open.bytes += bytes as u64;
        }
    }

    /// Writes the buffered text to the part.
    async fn write_buffer(&mut self) -> Result<()> {
        let fresh = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
        let text = std::mem::replace(&mut self.buffer, fresh);
        self.count_bytes(text.len());
        self.write_chunk(PartChunk::Text(text)).await
    }

    async fn write_chunk(&mut self, chunk: PartChunk) -> Result<()> {
        self.start_step(move |part| match part {
            Some(mut part) => {
                let result = part.write(chunk);
                (Some(part), result)
            }
            None => (None, Err(OperatorError::internal("no part is open to be written"))),
        })
        .await
    }

    /// Finishes the open part: it is durable then, and still hidden.
    async fn end_part(&mut self) -> Result<()> {
        if !self.buffer.is_empty() {
            self.write_buffer().await?;
        }
        self.finish_step().await?;
        self.open = None;
        let Some(part) = self.part.take() else { return Ok(()) };
        let ended = blocking(move || part.finish()).await?;
        self.ended.push(ended);
        self.report_memory();
        Ok(())
    }

    /// Finishes the open part at a cut. A part without rows stays open at a checkpoint. At the end it is
    /// removed, unless a single file has no other part.
    async fn end_part_at(&mut self, cut: SinkCut) -> Result<()> {
        let Some(open) = self.open else { return Ok(()) };
        let is_whole_file =
            self.settings.is_single_file && self.saved.parts.is_empty() && self.ended.is_empty();
        if open.has_rows || (cut == SinkCut::End && is_whole_file) {
            return self.end_part().await;
        }
        if cut == SinkCut::End { self.remove_open_part().await } else { Ok(()) }
    }

    /// Removes the open part, which has no rows.
    async fn remove_open_part(&mut self) -> Result<()> {
        self.finish_step().await?;
        self.part = None;
        self.buffer.clear();
        let Some(open) = self.open.take() else { return Ok(()) };
        // A promotion would miss a part that is covered and never shown.
        if !self.settings.is_single_file {
            self.next_number = open.number;
        }
        let (path, storage) = (self.path_of(open), self.storage.clone());
        blocking(move || storage.remove(&path)).await
    }

    fn path_of(&self, open: OpenPart) -> PathBuf {
        let OpenPart { number, .. } = open;
        self.names
            .paths_in(
                &self.partition,
                PartId { token: self.context.token, subtask: self.context.subtask, number },
            )
            .in_progress
    }

    /// Joins small parts of a single file when there are many. The old ones stay until the file is published:
    /// the job may still be restored from a checkpoint that needs them.
    async fn merge_parts(&mut self) -> Result<()> {
        let bytes_max =
            if matches!(self.storage, OutputStorage::Disk) { MERGED_BYTES_MAX } else { BUCKET_PART_BYTES };
        let names = self.names.clone();
        while let Some(range) = parts_to_merge(&self.saved.parts, bytes_max, |name| names.are_of(name)) {
            // A cut covers all parts before the open one, so the joined part must not come after it.
            self.remove_open_part().await?;
            let (_, paths) = self.next_paths();
            let level = self.saved.parts[range.start].level + 1;
            let (whole, is_parquet) = (paths.in_progress.clone(), self.settings.is_parquet());
            let (storage, directory) = (self.storage.clone(), self.names.directory().to_path_buf());
            let (storages, parts) = (self.storages.clone(), self.saved.parts[range.clone()].to_vec());
            let old = PartJoiner { storage, storages, directory, parts, is_parquet };
            let FinishedFile { bytes, hash, .. } = blocking(move || old.join(&whole)).await?;
            self.saved.parts.splice(range, [FilePart { name: hidden_name(&paths)?, bytes, hash, level }]);
        }
        Ok(())
    }

    /// Rows come although the input had ended: a user stopped the job with a savepoint, and a new job
    /// continues from it. It will publish the whole file again.
    async fn continue_after_end(&mut self) -> Result<()> {
        // The last rows per key are gone after the end. Keys that do not come again would be missing.
        if !self.settings.is_single_file || self.settings.upsert_key.is_some() {
            let message = format!(
                "'{}' was finished before the checkpoint, and new rows may update what it contains",
                self.settings.path
            );
            return Err(OperatorError::user("sink-state", message));
        }
        self.saved.is_finished = false;
        let (names, parts, mut storages) =
            (self.names.clone(), self.saved.parts.clone(), self.storages.clone());
        blocking(move || secure_parts(&names, &parts, &mut storages)).await
    }

    /// The removal of the files that the ended parts replace, if the sink overwrites.
    async fn removal(&mut self, cut: SinkCut) -> Result<Option<FileCommit>> {
        let Some(old_files) = self.old_files.clone() else { return Ok(None) };
        if cut != SinkCut::End {
            return Err(OperatorError::internal("a job that overwrites files must take no checkpoints"));
        }
        let targets = Vec::from_iter(self.ended.iter().map(|(paths, _)| paths.target.clone()));
        let subtask = self.context.subtask.0;
        let storage = self.storage.clone();
        let files = blocking(move || old_files.replaced_by(&targets, subtask, &storage)).await?;
        Ok(Some(FileCommit::RemoveReplaced { directory: self.names.directory().to_path_buf(), files }))
    }

    /// What to publish once a cut is committed.
    fn commits(&mut self, cut: SinkCut, now_us: i64) -> Result<Vec<FileCommit>> {
        let ended = std::mem::take(&mut self.ended);
        self.restored_count = 0;
        let directory = self.names.directory().to_path_buf();
        let mark = self.names.mark().to_owned();
        if self.settings.is_single_file {
            let fresh = ended.len();
            for (paths, FinishedFile { bytes, hash, .. }) in &ended {
                let name = hidden_name(paths)?;
                self.saved.parts.push(FilePart { name, bytes: *bytes, hash: *hash, level: 0 });
            }
            let parts = self.saved.parts.clone();
            let (_, file) = self.settings.split_path()?;
            let is_parquet = self.settings.is_parquet();
            let join = file.map(|file| {
                FileCommit::JoinParts(JoinedFile { directory, parts, fresh, file, mark, is_parquet })
            });
            return Ok(join.into_iter().filter(|_| cut == SinkCut::End).collect());
        }
        let commit = |(paths, ended): (PartPaths, FinishedFile)| match ended.upload {
            Some(upload) => FileCommit::CompleteUpload { target: paths.target, upload },
            None => FileCommit::RenamePart(paths),
        };
        let due = self.take_due_partitions(&ended, now_us);
        let mut commits: Vec<FileCommit> = ended.into_iter().map(commit).collect();
        for partition in due {
            self.marked_elsewhere.remove(&partition);
            commits.push(FileCommit::MarkPartition { directory: directory.clone(), partition });
        }
        // Every subtask: any of them may be the last to publish, some checkpoints after the others.
        if cut == SinkCut::End {
            // It removes the hidden parts of all older tokens, maybe while other subtasks still write.
            let token = self.context.restarted_within.unwrap_or(self.context.token);
            commits.push(FileCommit::CloseDirectory { directory, mark, token });
        }
        Ok(commits)
    }

    /// The partitions that get their success files with a cut that has these parts.
    fn take_due_partitions(&mut self, ended: &[(PartPaths, FinishedFile)], now_us: i64) -> Vec<String> {
        let Some(success_files) = &self.settings.success_files else {
            self.saved.waiting.clear();
            return Vec::new();
        };
        let directories = ended.iter().filter_map(|(paths, _)| paths.target.parent());
        for partition in
            directories.filter_map(|directory| directory.strip_prefix(self.names.directory()).ok())
        {
            self.saved.waiting.entry(format!("{}/", partition.display())).or_insert(now_us);
        }
        success_files.take_due(&mut self.saved.waiting, self.watermark, now_us, &self.context.gauges)
    }

    /// The state that a cut saves.
    fn state_at_cut(&mut self) -> FileSinkState {
        // A part that stays open has no rows of this cut.
        let limit = self.open.map_or(self.next_number, |open| open.number);
        self.saved.covered.cover(self.context.token, self.context.subtask, limit);
        self.state()
    }

    fn state(&self) -> FileSinkState {
        let held_kind = self.saved.held_kind.clone().filter(|_| self.held.size_bytes() > 0);
        FileSinkState { held_kind, ..self.saved.clone() }
    }
}

/// Makes sure that the parts of a single file exist and stay. Parts of another job belong to a savepoint,
/// which its owner may dispose of at any time: this job pins them for itself.
fn secure_parts(names: &PartNames, parts: &[FilePart], storages: &mut OutputStorages) -> Result<()> {
    let of_others = parts.iter().filter(|part| !names.are_of(&part.name));
    pin_for_job(names.mark(), of_others.map(|part| part_path(names.directory(), &part.name)), storages)?;
    require(storages, names.directory(), parts)
}

fn encode(
    encoder: &mut dyn Encode,
    batch: &Batch,
    text: &mut Vec<u8>,
    bad: &mut Vec<BadRecord>,
) -> Result<()> {
    encoder.rows(&batch.records, text)?;
    let refused = encoder.take_refused().into_iter();
    bad.extend(refused.map(|(row, refused)| refused.made_of(batch.source_record(row))));
    Ok(())
}

fn hidden_name(paths: &PartPaths) -> Result<String> {
    let name = paths.in_progress.file_name().and_then(|name| name.to_str());
    name.map(str::to_owned).ok_or_else(|| OperatorError::internal("the name of a part is not UTF-8"))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = weir_blocking::spawn(work).await;
    done.map_err(|error| OperatorError::internal("a file writer panicked").because(error))?
}

#[async_trait]
impl SinkWriter for FileSinkWriter {
    async fn write(&mut self, batch: Batch) -> Result<Vec<BadRecord>> {
        if self.saved.is_finished {
            self.continue_after_end().await?;
        }
        let rows = batch.records.project(&self.visible)?;
        let mut bad = Vec::new();
        if let Some(partitions) = &self.partitions {
            for (partition, rows) in partitions.split(&batch.with_columns(rows), &mut bad)? {
                self.turn_to(partition).await?;
                self.add(rows, &mut bad).await?;
            }
        } else {
            // Drops the metadata of the stream, which the schema of the files does not have.
            let rows = RecordBatch::try_new(Arc::clone(&self.schema), rows.columns().to_vec())?;
            self.add(batch.with_columns(rows), &mut bad).await?;
        }
        Ok(bad)
    }

    fn note_watermark(&mut self, watermark: EventTime) {
        self.watermark = watermark;
    }

    async fn prepare(&mut self, cut: SinkCut) -> Result<PreparedOutput> {
        if self.saved.is_finished {
            // Everything was prepared before; a restored job publishes it from its checkpoint.
            return Ok(PreparedOutput { values: vec![self.state().to_value()], ..PreparedOutput::default() });
        }
        let now_us = self.context.clock.wall_unix_us();
        self.release_at(cut, now_us).await?;
        self.end_parked_parts().await?;
        self.end_part_at(cut).await?;
        let has_news = !self.ended.is_empty();
        let removal = self.removal(cut).await?;
        let mut commits = self.commits(cut, now_us)?;
        commits.extend(removal);
        if cut != SinkCut::End {
            self.merge_parts().await?;
        } else if self.context.restarted_within.is_some() {
            // The writer before may have been frozen, and have left more since this one was opened.
            let (names, mut storages, is_left) =
                (self.names.clone(), self.storages.clone(), self.leftovers());
            blocking(move || sweep(&mut storages, names.directory(), names.mark(), is_left)).await?;
        }
        if has_news {
            // Without this a power cut can lose the names of the parts, and with them the parts.
            let (storage, directory) = (self.storage.clone(), self.names.directory().to_path_buf());
            blocking(move || storage.sync(&directory)).await?;
        }
        // Other directories can always get more parts.
        let is_whole = self.settings.is_single_file || self.old_files.is_some();
        self.saved.is_finished = cut == SinkCut::End && (is_whole || self.settings.upsert_key.is_some());
        let saved = self.state_at_cut();
        self.unprepared = self.open.map(|open| self.path_of(open)).into_iter().collect();
        Ok(PreparedOutput {
            items: commits
                .iter()
                .map(|commit| commit.to_value().map(PreparedItem::from))
                .collect::<Result<_>>()?,
            values: vec![saved.to_value()],
            tables: self.held.save()?.into_iter().collect(),
        })
    }

    fn background(&mut self) -> Option<&mut dyn BackgroundDelivery> {
        if self.settings.rolling_policy.is_some() { Some(&mut self.held) } else { None }
    }

    async fn abort(&mut self) {
        // A running step may still create its file, so it must end first.
        if self.finish_step().await.is_err() {
            tracing::debug!(sink = %self.context.uid, "the last write of an aborted sink failed");
        }
        self.part = None;
        self.parked.clear();
        let (paths, storage) = (std::mem::take(&mut self.unprepared), self.storage.clone());
        let removing = weir_blocking::spawn(move || {
            for path in paths {
                if let Err(error) = storage.remove(&path) {
                    tracing::warn!(path = %path.display(), %error, "an unfinished file cannot be removed");
                }
            }
        });
        if let Err(error) = removing.await {
            tracing::warn!(sink = %self.context.uid, %error, "unfinished files may be left");
        }
    }
}
