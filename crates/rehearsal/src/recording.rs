//! Records the events of a source and replays them. Splits, their order, bad records, arrival times and
//! holds of the watermark are kept, because they decide which rows are late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use arrow_array::{ArrayRef, Int8Array, RecordBatch, RecordBatchOptions};
use arrow_ipc::reader::FileReader;
use arrow_ipc::writer::FileWriter;
use arrow_schema::{FieldRef, SchemaRef};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use weir_connector_api::source::FIRST_LANE;
use weir_connector_api::{
    BadRecord, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitEvent, SplitPosition,
    SplitStart, Stall,
};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::{ArrivalTimes, Batch, ChangeKind, Provenance, SplitIndex, Value};

use crate::stand_in::unusable;
use crate::turns::Turns;

const ROWS: &str = "rows.arrow";
/// Has eight bytes for each row, in the order in which the rows were read.
const ARRIVALS: &str = "arrivals";
const STARTS: [SplitStart; 3] = [SplitStart::Now, SplitStart::InTurn, SplitStart::LaterInTime];

/// All but the rows and their arrival times, which are in files of their own. In an upgrade, nodes of the
/// release before read it too.
#[derive(Default, Serialize, Deserialize)]
pub struct Recording {
    /// For each split, an index of [`STARTS`].
    starts: BTreeMap<u32, usize>,
    events: Vec<Event>,
}

#[derive(Serialize, Deserialize)]
struct Event {
    split: u32,
    hold: Option<u64>,
    content: Content,
}

#[derive(Serialize, Deserialize)]
enum Content {
    Rows { batch: usize, count: usize, first_arrival: usize },
    Bad { code: String, message: String, place: (Option<String>, Option<i64>), original: Option<String> },
    End,
}

impl Content {
    /// The position in a split is the sum of these.
    fn len(&self) -> usize {
        if let Content::Rows { count, .. } = self { *count } else { 1 }
    }
}

pub struct Recorder {
    path: PathBuf,
    file: FileWriter<BufWriter<File>>,
    recording: Recording,
    batch_count: usize,
    arrival_times: Vec<i64>,
    open: BTreeSet<u32>,
    rows_by_split: BTreeMap<u32, u64>,
    stall: Stall,
    hold: Option<u64>,
}

impl Recorder {
    pub fn new(
        directory: &Path,
        schema: SchemaRef,
        reader: &dyn SourceReader,
        splits: &[Split],
    ) -> anyhow::Result<Recorder> {
        let start = |split: &Split| {
            let start = reader.split_start(split);
            (split.index.0, STARTS.iter().position(|known| *known == start).unwrap_or_default())
        };
        Recorder::create(directory, &schema, splits.iter().map(start).collect(), reader.stall())
    }

    /// For rows that no connector has read.
    pub fn of_one_split(directory: &Path, schema: SchemaRef, split: SplitIndex) -> anyhow::Result<Recorder> {
        Recorder::create(directory, &schema, [(split.0, 0)].into(), Stall::default())
    }

    fn create(
        directory: &Path,
        schema: &SchemaRef,
        starts: BTreeMap<u32, usize>,
        stall: Stall,
    ) -> anyhow::Result<Recorder> {
        let path = directory.join(ROWS);
        Ok(Recorder {
            file: FileWriter::try_new_buffered(File::create(&path)?, schema)?,
            path,
            batch_count: 0,
            arrival_times: Vec::new(),
            open: starts.keys().copied().collect(),
            rows_by_split: starts.keys().map(|split| (*split, 0)).collect(),
            recording: Recording { starts, events: Vec::new() },
            stall,
            hold: None,
        })
    }

    /// Adds an event without its last `beyond` records.
    pub fn add(&mut self, event: SourceEvent, beyond: usize) -> anyhow::Result<()> {
        if let Some(change) = self.stall.hold_events().pop() {
            self.hold = matches!(change, SplitEvent::Queued(_)).then_some(self.recording.events.len() as u64);
        }
        match event {
            SourceEvent::Batch(batch) if batch.num_rows() > beyond => {
                // Lanes follow each other, so one split keeps their order.
                let split = match batch.split {
                    Some(lane) if lane >= FIRST_LANE => self.open.first().copied().map(SplitIndex),
                    split => split.filter(|split| self.open.contains(&split.0)),
                };
                let split = split.context("it gave rows that belong to none of its open splits")?;
                let count = batch.num_rows() - beyond;
                let rows = conformed(&batch.records.slice(0, count), self.file.schema())?;
                self.write(split.0, &rows, self.arrival_times.len())?;
                // A row without an arrival time has arrived when it was read.
                let noted = batch.provenance.as_ref().and_then(Provenance::arrival_times);
                let times = noted.unwrap_or(ArrivalTimes::All(batch.origin_us));
                self.arrival_times.extend((0..count).map(|row| times.get(row).min(batch.origin_us)));
                *self.rows_by_split.entry(split.0).or_default() += count as u64;
            }
            SourceEvent::Bad(mut bad) => {
                bad.truncate(bad.len() - beyond);
                // They name no split, and any will do.
                let split = *self.open.first().context("it gave bad records after its last split")?;
                for BadRecord { code, message, source, position, original, .. } in bad {
                    let (code, place) = (code.to_owned(), (source, position));
                    self.push(split, Content::Bad { code, message, place, original });
                }
            }
            SourceEvent::SplitFinished(split) => self.end(split.0),
            SourceEvent::Batch(_) | SourceEvent::EndOfInput => {}
        }
        Ok(())
    }

    fn write(&mut self, split: u32, rows: &RecordBatch, first_arrival: usize) -> anyhow::Result<()> {
        self.file.write(rows)?;
        self.push(split, Content::Rows { batch: self.batch_count, count: rows.num_rows(), first_arrival });
        self.batch_count += 1;
        Ok(())
    }

    fn push(&mut self, split: u32, content: Content) {
        self.recording.events.push(Event { split, hold: self.hold, content });
    }

    fn end(&mut self, split: u32) {
        if self.open.remove(&split) {
            self.push(split, Content::End);
        }
    }

    /// The open splits that have their share of `rows_max`, while others do not.
    pub fn splits_ahead(&self, rows_max: u64) -> BTreeSet<SplitIndex> {
        let share = rows_max.div_ceil(self.rows_by_split.len().max(1) as u64);
        let ahead = self.open.iter().filter(|split| self.rows_by_split[*split] >= share);
        let ahead = BTreeSet::from_iter(ahead.copied().map(SplitIndex));
        if ahead.len() < self.open.len() { ahead } else { BTreeSet::new() }
    }

    /// `None` unless the connector reads several splits side by side, and so in no order of its own.
    pub fn turns(&self) -> Option<Turns> {
        let Recording { starts, events } = &self.recording;
        let are_side_by_side = starts.len() > 1
            && starts.values().all(|start| STARTS[*start] == SplitStart::Now)
            && events.iter().all(|event| event.hold.is_none());
        are_side_by_side.then(|| Turns::new(self.rows_by_split.clone()))
    }

    /// With `turns`, the recording gets their order.
    pub fn finish(mut self, turns: Option<&Turns>) -> anyhow::Result<Recording> {
        self.open.clone().into_iter().for_each(|split| self.end(split));
        self.file.finish()?;
        self.file.flush()?;
        let arrivals = Vec::from_iter(self.arrival_times.iter().flat_map(|time| time.to_le_bytes()));
        std::fs::write(self.path.with_file_name(ARRIVALS), arrivals)?;
        if let Some(turns) = turns {
            self.rewrite_in(turns)?;
        }
        Ok(self.recording)
    }

    fn rewrite_in(&mut self, turns: &Turns) -> anyhow::Result<()> {
        let file = FileReader::try_new_buffered(File::open(&self.path)?, None)?;
        let mut batches = file.collect::<Result<Vec<_>, _>>()?;
        self.file = FileWriter::try_new_buffered(File::create(&self.path)?, self.file.schema())?;
        self.batch_count = 0;
        let mut waiting: BTreeMap<u32, VecDeque<Content>> = BTreeMap::new();
        for event in std::mem::take(&mut self.recording.events) {
            waiting.entry(event.split).or_default().push_back(event.content);
        }
        // Each split by its rank, with the rows that it has given.
        let mut ranked = BTreeMap::from_iter(waiting.keys().map(|split| (turns.rank(*split, 0), 0)));
        while let Some(((_, split), mut given)) = ranked.pop_first() {
            let contents = waiting.entry(split).or_default();
            match contents.pop_front() {
                Some(Content::Rows { batch, count, first_arrival }) => {
                    let rest = &mut batches[batch];
                    let due = turns.due_rows(split, given, rest);
                    self.write(split, &rest.slice(0, due), first_arrival)?;
                    given += due as u64;
                    if due < count {
                        *rest = rest.slice(due, count - due);
                        let first_arrival = first_arrival + due;
                        contents.push_front(Content::Rows { batch, count: count - due, first_arrival });
                    }
                }
                Some(content) => self.push(split, content),
                None => continue,
            }
            ranked.insert(turns.rank(split, given), given);
        }
        self.file.finish()?;
        Ok(self.file.flush()?)
    }

    pub fn discard(self) -> std::io::Result<()> {
        std::fs::remove_file(self.path)
    }
}

/// The rows of a snapshot become the inserts of a changing stream.
fn conformed(rows: &RecordBatch, schema: &SchemaRef) -> anyhow::Result<RecordBatch> {
    let column = |field: &FieldRef| {
        let inserts =
            || Arc::new(Int8Array::from_value(ChangeKind::Insert as i8, rows.num_rows())) as ArrayRef;
        let found = rows.column_by_name(field.name()).cloned();
        let found = found.or_else(|| (field.name() == CHANGE_COLUMN).then(inserts));
        found.with_context(|| format!("its rows lack the column '{}'", field.name()))
    };
    let columns = schema.fields().iter().map(column).collect::<anyhow::Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
}

/// Replays the events of some splits in the order of the recording.
pub struct Replay {
    context: ReaderContext,
    file: FileReader<File>,
    arrivals: File,
    starts: BTreeMap<u32, usize>,
    /// Each with the number of its rows that are given already.
    events: VecDeque<(Event, usize)>,
    /// The position of each split, and whether it is finished.
    positions: BTreeMap<u32, (usize, bool)>,
    /// The rows of the first event.
    rows: Option<RecordBatch>,
    codes: BTreeMap<String, &'static str>,
    stall: Stall,
}

impl Replay {
    pub fn open(directory: &Path, recording: Recording, context: ReaderContext) -> Result<Replay> {
        let position = |split: &Split| match split.position {
            Some(Value::Integer(position)) => (split.index.0, (position as usize, false)),
            _ => (split.index.0, (0, false)),
        };
        let positions = BTreeMap::from_iter(context.splits.iter().map(position));
        let mut to_skip = positions.clone();
        let events = VecDeque::from_iter(recording.events.into_iter().filter_map(|event| {
            let (left, _) = to_skip.get_mut(&event.split)?;
            let given = event.content.len().min(*left);
            *left -= given;
            (given < event.content.len()).then_some((event, given))
        }));
        let (stall, starts) = (Stall::default(), recording.starts);
        stall.hold_watermark(events.front().and_then(|(event, _)| event.hold));
        let file = FileReader::try_new(File::open(directory.join(ROWS)).map_err(unusable)?, None)?;
        let arrivals = File::open(directory.join(ARRIVALS)).map_err(unusable)?;
        Ok(Replay {
            context,
            file,
            arrivals,
            starts,
            events,
            positions,
            rows: None,
            codes: BTreeMap::new(),
            stall,
        })
    }

    fn arrival_times(&self, first: usize, count: usize) -> Result<ArrivalTimes> {
        let mut times = vec![[0; size_of::<i64>()]; count];
        let offset = (first * size_of::<i64>()) as u64;
        self.arrivals.read_exact_at(times.as_flattened_mut(), offset).map_err(unusable)?;
        Ok(ArrivalTimes::Each(times.into_iter().map(i64::from_le_bytes).collect()))
    }

    fn load(&mut self, batch: usize) -> Result<RecordBatch> {
        self.file.set_index(batch)?;
        let rows = self.file.next().ok_or_else(|| unusable("a recording is cut off"))??;
        let Some(names) = &self.context.projection else { return Ok(rows) };
        let columns = names.iter().map(|name| rows.schema_ref().index_of(name));
        Ok(rows.project(&columns.collect::<Result<Vec<_>, _>>()?)?)
    }
}

#[async_trait]
impl SourceReader for Replay {
    async fn next(&mut self) -> Result<SourceEvent> {
        let Some((event, given)) = self.events.pop_front() else { return Ok(SourceEvent::EndOfInput) };
        self.stall.hold_watermark(event.hold);
        let split = SplitIndex(event.split);
        let taken = (event.content.len() - given).min(self.context.batch_rows.max(1));
        let position = self.positions.entry(event.split).or_default();
        *position = (position.0 + taken, matches!(event.content, Content::End));
        Ok(match event.content {
            Content::Rows { batch, count, first_arrival } => {
                let all = self.rows.take().map_or_else(|| self.load(batch), Ok)?;
                let rows = all.slice(given, taken);
                if given + taken < count {
                    self.rows = Some(all);
                    self.events.push_front((event, given + taken));
                }
                let rows = Batch::of_split(rows, split, self.context.clock.wall_unix_us());
                SourceEvent::Batch(rows.with_arrival_times(self.arrival_times(first_arrival + given, taken)?))
            }
            Content::Bad { code, message, place: (source, position), original } => {
                // A source has few codes.
                let code = *self.codes.entry(code).or_insert_with_key(|code| code.clone().leak());
                SourceEvent::Bad(vec![BadRecord { code, message, source, position, original, refused: None }])
            }
            Content::End => SourceEvent::SplitFinished(split),
        })
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let positions = self.positions.iter().map(|(split, (position, is_finished))| SplitPosition {
            split: SplitIndex(*split),
            position: Some(Value::Integer(*position as i64)),
            is_finished: *is_finished,
        });
        Ok(positions.collect())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        self.starts.get(&split.index.0).map_or(SplitStart::Now, |start| STARTS[*start])
    }
}
