//! Reads the splits of one subtask, one after the other, and emits their rows when they are due. It runs in
//! the task; `text.rs` and `parquet.rs` know how a split is read.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use arrow_array::types::{Int64Type, TimestampMicrosecondType};
use arrow_array::{Array, ArrayRef, RecordBatch, cast::AsArray};
use arrow_schema::DataType;
use async_trait::async_trait;
use tokio::task::JoinHandle;
use weir_connector_api::{
    BadRecord, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition,
    SplitStart, Stall,
};
use weir_connector_kit::pace::Pacer;
use weir_core::{ArrivalTimes, Batch, Provenance, SplitIndex};

use crate::confine::check_split;
use crate::enumerate::FilePiece;
use crate::input::Input;
use crate::parquet::ParquetSplit;
use crate::position::{FilePosition, ResumePoint, file_changed};
use crate::settings::{Format, SourceSettings};
use crate::text::TextSplit;

/// How often a reader without files says that it is caught up.
const CAUGHT_UP_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the splits of one subtask in their order.
pub struct FileReader {
    settings: SourceSettings,
    context: ReaderContext,
    waiting: VecDeque<(SplitIndex, FilePiece)>,
    first_split: Option<SplitIndex>,
    current: Option<OpenSplit>,
    /// The offset after which a round of a rebuild does not read the current split.
    bound: Option<u64>,
    /// The file of the split that was opened last.
    input: Option<Input>,
    stall: Stall,
    /// The values that the directories of the current split have in their names.
    partition: Vec<ArrayRef>,
    /// The values of its columns of metadata.
    metadata: Vec<ArrayRef>,
    /// Finds these values, which may take a request.
    looking: Option<JoinHandle<Result<Vec<ArrayRef>>>>,
    paced: Option<PendingRows>,
    ready: VecDeque<PendingEvent>,
    pacer: Pacer,
    /// What was emitted of each split, without what was read ahead.
    given: BTreeMap<SplitIndex, SplitProgress>,
}

#[derive(Default)]
struct SplitProgress {
    position: FilePosition,
    is_finished: bool,
    /// Whether it was finished without a look at its file, so that its size is not known.
    is_skipped: bool,
}

/// Decoded rows that wait until they are due.
struct PendingRows {
    index: SplitIndex,
    rows: RecordBatch,
    provenance: Option<Provenance>,
    /// Where the record of each row ends; empty if they are emitted together.
    ends: Vec<u64>,
    /// The first row that was not emitted.
    start: usize,
    begin: ResumePoint,
    /// `None` if the rows after a bound were cut off.
    end: Option<ResumePoint>,
}

/// An event to emit, with the position of the reader after it.
enum PendingEvent {
    Bad { index: SplitIndex, bad: Vec<BadRecord>, starts: Vec<u64>, resume_point: ResumePoint },
    Finished { index: SplitIndex, size_bytes: u64, version: Option<String> },
    AtBound { index: SplitIndex, bound: u64 },
    Skipped { index: SplitIndex },
}

/// The split being read.
enum OpenSplit {
    Text(SplitIndex, Box<TextSplit>),
    Parquet(SplitIndex, Box<ParquetSplit>),
}

/// What a split gives at a time.
#[derive(Default)]
pub struct SplitOutput {
    /// Records that are bad, and were not emitted before.
    pub bad: Vec<BadRecord>,
    /// Where they start.
    pub bad_starts: Vec<u64>,
    /// Rows that were not emitted before. If they are emitted at different times, also where the record of
    /// each ends.
    pub rows: Option<(RecordBatch, Vec<u64>)>,
    /// Their provenance, if it is noted.
    pub provenance: Option<Provenance>,
    /// Where all of this begins.
    pub begin: ResumePoint,
    /// Where it ends.
    pub end: ResumePoint,
    /// Whether nothing comes after it.
    pub is_finished: bool,
}

impl SplitOutput {
    /// Nothing more.
    pub fn finished(at: ResumePoint) -> SplitOutput {
        SplitOutput { begin: at.clone(), end: at, is_finished: true, ..SplitOutput::default() }
    }

    /// Drops the records after an offset. The rows must have their ends.
    fn cut_at(&mut self, bound: u64) {
        let bad_count = self.bad_starts.partition_point(|start| *start < bound);
        self.bad.truncate(bad_count);
        self.bad_starts.truncate(bad_count);
        self.rows = self.rows.take().and_then(|(rows, mut ends)| {
            ends.retain(|end| *end <= bound);
            self.provenance = self.provenance.as_ref().map(|all| all.slice(0..ends.len()));
            (!ends.is_empty()).then(|| (rows.slice(0, ends.len()), ends))
        });
    }
}

impl FileReader {
    /// A reader of the splits of `context`. Opens no file yet.
    ///
    /// **Errors**: `restore-path` for a split of a file that the settings do not name.
    pub fn new(settings: SourceSettings, context: ReaderContext) -> Result<Self> {
        let pieces =
            context.splits.iter().map(|split| Ok((split.index, FilePiece::of_value(&split.description)?)));
        let mut waiting = pieces.collect::<Result<Vec<_>>>()?;
        waiting.iter().try_for_each(|(_, piece)| check_split(&settings.paths, &piece.path))?;
        waiting.sort_by_key(|(index, _)| *index);
        let mut given = BTreeMap::new();
        for split in &context.splits {
            let position = FilePosition::of_split(split)?;
            given.insert(split.index, SplitProgress { position, ..SplitProgress::default() });
        }
        let newest_us = given.values().filter_map(|given| given.position.newest_us).max();
        let share = match settings.watch {
            None => context.splits.len() as f64 / f64::from(context.split_count.max(1)),
            // Each subtask may get the files that are found later. One that had none at the start once had a
            // rate of 0, and panicked at its first row.
            Some(_) => 1.0 / f64::from(context.parallelism.max(1)),
        };
        Ok(FileReader {
            pacer: settings.pace.pacer(share, context.flush_interval).resumed_at(newest_us),
            first_split: waiting.first().map(|(index, _)| *index),
            waiting: waiting.into(),
            settings,
            context,
            current: None,
            bound: None,
            input: None,
            stall: Stall::default(),
            partition: Vec::new(),
            metadata: Vec::new(),
            looking: None,
            paced: None,
            ready: VecDeque::new(),
            given,
        })
    }

    /// Opens a split, unless a round has nothing to read in it, or its partition is not needed.
    fn begin(&mut self, index: SplitIndex, piece: FilePiece) -> Result<()> {
        self.bound = self.settings.round.as_ref().and_then(|round| round.bound_of(&piece));
        let reached = self.given.get(&index).map_or(0, |given| given.position.reached());
        let partitions = self.settings.partitions.as_ref();
        let is_ruled_out = partitions.is_some_and(|of| of.rules_out(&piece.path, &self.settings.needed));
        match self.bound.filter(|bound| reached >= *bound) {
            Some(bound) => self.ready.push_back(PendingEvent::AtBound { index, bound }),
            // To skip the split in which a round ends would take it past the serving run.
            None if is_ruled_out && self.bound.is_none() => {
                self.ready.push_back(PendingEvent::Skipped { index })
            }
            None => self.current = Some(self.open(index, piece)?),
        }
        Ok(())
    }

    fn open(&mut self, index: SplitIndex, piece: FilePiece) -> Result<OpenSplit> {
        if let Some(partitions) = &self.settings.partitions {
            self.partition = partitions.values_of(&piece.path)?;
        }
        if let Some(metadata) = self.settings.metadata.clone() {
            let (path, storage) = (piece.path.clone(), self.settings.storage.clone());
            self.looking = Some(weir_blocking::spawn(move || metadata.values_of(&path, &storage)));
        }
        let position = self.given.get(&index).map(|given| given.position.clone()).unwrap_or_default();
        // Only the last split of a file is checked for changes.
        let is_watched = self.settings.watch.is_some() && piece.end.is_none();
        let input = self.input.insert(self.settings.storage.input(&piece).noting_version(is_watched)).clone();
        if self.settings.format == Format::Parquet {
            let (columns, rows_max) = (self.settings.schema.clone(), self.context.batch_rows.max(1));
            let split = ParquetSplit::open(input, columns, rows_max, position);
            let split = split.noting_provenance(self.context.notes_provenance);
            return Ok(OpenSplit::Parquet(index, Box::new(split)));
        }
        let has_row_ends = !self.pacer.is_unlimited() || self.bound.is_some();
        let split = TextSplit::open(&self.settings, input, position, has_row_ends)?;
        Ok(OpenSplit::Text(index, Box::new(split.noting_provenance(self.context.notes_provenance))))
    }

    /// Reads the current split until there is something to emit.
    async fn advance(&mut self) -> Result<()> {
        if let Some(looking) = &mut self.looking {
            let looked = looking.await;
            self.looking = None;
            self.metadata = looked
                .map_err(|error| OperatorError::internal("looking at a file panicked").because(error))??;
        }
        let rows_max = self.context.batch_rows.max(1);
        let Some(split) = &mut self.current else { return Ok(()) };
        let (index, mut output) = match split {
            OpenSplit::Text(index, split) => (*index, split.advance(rows_max).await?),
            OpenSplit::Parquet(index, split) => (*index, split.advance().await?),
        };
        let bound = self.bound.filter(|bound| output.end.offset >= Some(*bound));
        if let Some(bound) = bound {
            output.cut_at(bound);
        } else if output.is_finished && self.bound.is_some() {
            let path = self.input.as_ref().map_or("", Input::path);
            return Err(file_changed(path, "it ends before the position of the serving run"));
        }
        let SplitOutput { bad, bad_starts, rows, provenance, begin, end, is_finished } = output;
        let size_bytes = end.size_bytes;
        if !bad.is_empty() {
            // Of a file full of bad records, a position must not name each.
            let resume_point = if rows.is_some() || bound.is_some() { begin.clone() } else { end.clone() };
            self.ready.push_back(PendingEvent::Bad { index, bad, starts: bad_starts, resume_point });
        }
        if let Some((mut rows, ends)) = rows {
            if let Some(partitions) = &self.settings.partitions {
                rows = partitions.join(&rows, &self.partition)?;
            }
            if let Some(metadata) = &self.settings.metadata {
                rows = metadata.join(&rows, &self.metadata)?;
            }
            let end = bound.is_none().then_some(end);
            self.paced = Some(PendingRows { index, rows, provenance, ends, start: 0, begin, end });
        }
        if let Some(bound) = bound {
            self.current = None;
            self.ready.push_back(PendingEvent::AtBound { index, bound });
        } else if is_finished {
            self.current = None;
            let version = self.input.as_ref().and_then(Input::version);
            // The pending rows are emitted first: `next` checks them before this queue.
            self.ready.push_back(PendingEvent::Finished { index, size_bytes, version });
        }
        Ok(())
    }

    /// Waits until the next pending rows are due, and returns them.
    async fn next_paced(&mut self) -> Option<Batch> {
        let paced = self.paced.as_ref()?;
        let (index, start, rows) = (paced.index, paced.start, &paced.rows);
        let left = rows.num_rows() - start;
        let count = if self.pacer.is_unlimited() {
            left
        } else {
            let pace = self.settings.pace.event_time.as_ref();
            let column = pace.and_then(|pace| rows.column_by_name(&pace.column));
            let newest_us = self.pacer.newest_us();
            let time = |row: usize| awaited_time_us(column?.as_ref(), start + row, newest_us, pace?.speedup);
            let due = self.pacer.next_due_rows(self.context.clock.as_ref(), left, time).await;
            // A position is never within a record, so the rows of one change event stay together.
            let last = paced.ends.get(start + due - 1);
            due + paced.ends.iter().skip(start + due).take_while(|end| Some(*end) == last).count()
        };
        let piece = if count == rows.num_rows() { rows.clone() } else { rows.slice(start, count) };
        let provenance = paced.provenance.as_ref().map(|all| all.slice(start..start + count));
        let position = &mut self.given.entry(index).or_default().position;
        match self.paced.take() {
            Some(PendingRows { end: Some(end), .. }) if count == left => position.resume_at(end),
            Some(paced) => {
                position.resume_at(paced.begin.clone());
                position.emitted_until = paced
                    .ends
                    .get(start + count - 1)
                    .copied()
                    .unwrap_or_default()
                    .max(position.emitted_until);
                self.paced = (count < left).then_some(PendingRows { start: start + count, ..paced });
            }
            None => {}
        }
        let batch = Batch { provenance, ..Batch::of_split(piece, index, self.context.clock.wall_unix_us()) };
        let modified_unix_us = self.input.as_ref().and_then(Input::modified_unix_us);
        Some(batch.with_arrival_times(ArrivalTimes::All(modified_unix_us.unwrap_or(ArrivalTimes::UNKNOWN))))
    }

    /// Emits an event and updates the position of its split.
    fn give(&mut self, ready: PendingEvent) -> SourceEvent {
        match ready {
            PendingEvent::Bad { index, bad, starts, resume_point } => {
                let position = &mut self.given.entry(index).or_default().position;
                position.emitted_bad.extend(starts);
                position.resume_at(resume_point);
                SourceEvent::Bad(bad)
            }
            PendingEvent::Finished { index, size_bytes, version } => {
                // Also of a file without rows, so that a restore can tell that it has grown.
                let given = self.given.entry(index).or_default();
                (given.is_finished, given.position.resume_point.size_bytes) = (true, size_bytes);
                given.position.version = version;
                SourceEvent::SplitFinished(index)
            }
            PendingEvent::Skipped { index } => {
                let given = self.given.entry(index).or_default();
                given.is_finished = true;
                given.is_skipped = true;
                SourceEvent::SplitFinished(index)
            }
            PendingEvent::AtBound { index, bound } => {
                let position = &mut self.given.entry(index).or_default().position;
                if position.reached() < bound {
                    position.emitted_until = bound;
                }
                SourceEvent::SplitFinished(index)
            }
        }
    }
}

#[async_trait]
impl SourceReader for FileReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            // Bad records were found before the rows of the same batch were complete, and are not paced.
            if let Some(ready) = self.ready.pop_front_if(|ready| matches!(ready, PendingEvent::Bad { .. })) {
                return Ok(self.give(ready));
            }
            if let Some(batch) = self.next_paced().await {
                return Ok(SourceEvent::Batch(batch));
            }
            if let Some(ready) = self.ready.pop_front() {
                return Ok(self.give(ready));
            }
            if self.current.is_none() {
                match self.waiting.pop_front() {
                    Some((index, piece)) => self.begin(index, piece)?,
                    None if self.settings.round.is_some() => return std::future::pending().await,
                    None => {
                        let Some(watch) = self.settings.watch else { return Ok(SourceEvent::EndOfInput) };
                        // `add_splits` adds new files, between two calls. The coordinator may not have seen
                        // those of the last interval yet, and knows whether its listings fail.
                        let clock = &self.context.clock;
                        self.stall.set_caught_up(clock.wall_unix_us() - watch.as_micros() as i64);
                        clock.sleep(CAUGHT_UP_INTERVAL).await;
                    }
                }
            }
            self.advance().await?;
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let newest_us = self.pacer.newest_us();
        let position = |(split, given): (&SplitIndex, &SplitProgress)| {
            let has_begun =
                given.is_finished && !given.is_skipped || given.position != FilePosition::default();
            let position = has_begun.then(|| FilePosition { newest_us, ..given.position.clone() }.to_value());
            SplitPosition { split: *split, position, is_finished: given.is_finished }
        };
        Ok(self.given.iter().map(position).collect())
    }

    fn add_splits(&mut self, splits: Vec<Split>) -> Result<()> {
        for split in splits {
            self.waiting.push_back((split.index, FilePiece::of_value(&split.description)?));
            let position = FilePosition::of_split(&split)?;
            self.given.insert(split.index, SplitProgress { position, ..SplitProgress::default() });
        }
        Ok(())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        if self.settings.is_time_ordered && self.first_split != Some(split.index) {
            return SplitStart::LaterInTime;
        }
        SplitStart::InTurn
    }
}

/// The event time that the pace waits for at a row of a batch. A row of a wrong clock has none: it leaps far
/// ahead of the rows that were emitted, and later rows fall into the gap. A night stays empty.
fn awaited_time_us(column: &dyn Array, row: usize, newest_us: Option<i64>, speedup: f64) -> Option<i64> {
    const HOUR_US: i64 = 3_600_000_000;
    const WEEK_US: i64 = 7 * 24 * HOUR_US;
    const LOOKAHEAD_ROWS: usize = 256;
    const LAST_ROWS: usize = 8;
    let time_us = event_time_us(column, row)?;
    let newest_us = newest_us.unwrap_or(time_us);
    let leap_us = time_us.saturating_sub(newest_us);
    if leap_us <= HOUR_US {
        return Some(time_us);
    }
    let gap = newest_us..time_us - HOUR_US;
    let mut later_times =
        (row + 1..column.len()).take(LOOKAHEAD_ROWS).filter_map(|later| event_time_us(column, later));
    let is_contradicted = later_times.any(|later_us| gap.contains(&later_us));
    // Too few rows follow the last ones to tell. If such a long gap is real, the next batch waits for it.
    let is_among_last = row > 0 && row + LAST_ROWS >= column.len();
    let is_doubtful = is_among_last && leap_us > WEEK_US && leap_us as f64 / speedup > HOUR_US as f64;
    (!is_contradicted && !is_doubtful).then_some(time_us)
}

fn event_time_us(column: &dyn Array, row: usize) -> Option<i64> {
    if column.is_null(row) {
        return None;
    }
    match column.data_type() {
        DataType::Int64 => Some(column.as_primitive::<Int64Type>().value(row).saturating_mul(1000)),
        DataType::Timestamp(_, _) => Some(column.as_primitive::<TimestampMicrosecondType>().value(row)),
        _ => None,
    }
}
