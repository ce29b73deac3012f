//! The reader of `fleet`: emits the reports of its splits, at full speed or at the speed of event time, and
//! starts writing the expected results. The task calls it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use tokio::task::JoinHandle;
use weir_connector_api::{
    BadRecord, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition,
};
use weir_connector_kit::pace::Pacer;
use weir_core::{Batch, Clock, SplitIndex};

use super::columns::{FleetColumn, Report, ReportColumns};
use super::factory::read_split;
use super::plan::Fleet;
use super::position::{ArrivalPosition, FleetPosition};
use super::stream::SplitStream;
use super::{report_truth, truth};

/// Reads some splits of the fleet.
pub(super) struct FleetReader {
    fleet: Arc<Fleet>,
    splits: Vec<FleetSplit>,
    columns: ReportColumns,
    batch_rows: usize,
    pacer: Pacer,
    clock: Arc<dyn Clock>,
    truth: Option<TruthWriter>,
}

struct FleetSplit {
    index: SplitIndex,
    stream: SplitStream,
    /// Reports in the order of arrival; those before `taken` are emitted.
    ready: Vec<Report>,
    taken: usize,
    /// Malformed reports of the last batch, and the position of the split after them.
    bad: Vec<BadRecord>,
    after_bad: ArrivalPosition,
    position: FleetPosition,
    /// Whether it has the first truck. Its reader writes the expected results.
    is_first: bool,
    is_finished: bool,
}

impl FleetSplit {
    fn open(fleet: &Arc<Fleet>, columns: &ReportColumns, split: &Split) -> Result<FleetSplit> {
        let (first, stride) = read_split(split)?;
        let position = FleetPosition::of_split(split)?;
        let FleetPosition { arrival, without_bad } = position;
        let mut ready = Vec::new();
        let stream = if position == FleetPosition::default() {
            SplitStream::new(Arc::clone(fleet), first, stride)
        } else {
            SplitStream::starting_at(Arc::clone(fleet), first, stride, arrival.received_ms, &mut ready)
        };
        let mut split = FleetSplit {
            index: split.index,
            stream,
            ready,
            taken: arrival.count as usize,
            bad: Vec::new(),
            after_bad: arrival,
            position,
            is_first: first == 0,
            is_finished: false,
        };
        let taken = split.taken + without_bad as usize;
        split.stream.take(taken, &mut split.ready);
        let again = split.ready.get(split.taken..taken).ok_or_else(|| {
            OperatorError::internal(format!("split {} of the fleet ends before its position", split.index))
        })?;
        let broken = again.iter().filter(|report| report.is_broken());
        split.bad = broken.map(|report| columns.bad_record(report, fleet.settings.seed)).collect();
        split.after_bad = arrival.after(again);
        split.taken = taken;
        Ok(split)
    }

    /// Generates reports if none are ready, unless the split is at its end.
    fn fill(&mut self, wanted: usize) {
        if self.taken == self.ready.len() && !self.is_finished {
            self.ready.clear();
            self.taken = 0;
            self.stream.take(wanted, &mut self.ready);
        }
    }

    /// Emits the malformed reports of the last batch.
    fn give_bad(&mut self) -> SourceEvent {
        self.position = FleetPosition { arrival: self.after_bad, without_bad: 0 };
        SourceEvent::Bad(std::mem::take(&mut self.bad))
    }

    fn next_ms(&self) -> Option<i64> {
        self.ready.get(self.taken).map(|report| report.received_ms)
    }
}

/// Writes the expected results in the background.
struct TruthWriter {
    path: String,
    task: JoinHandle<std::io::Result<()>>,
    stop: Arc<AtomicBool>,
}

/// Writes the expected results to a path, unless it is stopped.
type WriteTruth = fn(&Arc<Fleet>, &Path, &AtomicBool) -> std::io::Result<()>;

impl TruthWriter {
    /// Starts the writer that the settings ask for, if any.
    fn start(fleet: &Arc<Fleet>) -> Option<TruthWriter> {
        let (path, write): (&String, WriteTruth) = match &fleet.settings.truth_directory {
            Some(directory) => (directory, report_truth::write),
            None => {
                (fleet.settings.truth_path.as_ref()?, |fleet, path, stop| truth::write(fleet, path, stop))
            }
        };
        let stop = Arc::new(AtomicBool::new(false));
        let (fleet, is_stopped) = (Arc::clone(fleet), Arc::clone(&stop));
        let file = PathBuf::from(path);
        let task = tokio::task::spawn_blocking(move || write(&fleet, &file, &is_stopped));
        Some(TruthWriter { path: path.to_owned(), task, stop })
    }

    /// Waits until they are written. **Cancel safety**: it can be called again.
    async fn finish(&mut self) -> Result<()> {
        let failed = || {
            let message = format!("cannot write the truth about the fleet to '{}'", self.path);
            OperatorError::external("fleet-truth-io", message)
        };
        match (&mut self.task).await {
            Ok(written) => written.map_err(|error| failed().because(error)),
            Err(error) => Err(failed().because(error)),
        }
    }
}

impl Drop for TruthWriter {
    /// Stops the writer at the next truck, so that a cancelled job leaves no half-written file.
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
    }
}

impl FleetReader {
    pub(super) fn new(fleet: Arc<Fleet>, context: ReaderContext) -> Result<Self> {
        let columns = FleetColumn::project(context.projection.as_deref()).map_err(|name| {
            OperatorError::internal(format!("source '{}' has no column '{name}'", context.uid))
        })?;
        let columns = ReportColumns::new(columns, fleet.settings.start_unix_ms);
        let splits = context.splits.iter().map(|split| FleetSplit::open(&fleet, &columns, split));
        let splits = splits.collect::<Result<Vec<_>>>()?;
        let is_first = splits.iter().any(|split| split.is_first);
        // The speed limit of a restored reader starts at its position, that of a new one at the start of the
        // stream.
        let anchor_ms = splits.iter().map(|split| split.position.arrival.received_ms).min().unwrap_or(0);
        // Only one reader has the first split, and that one writes the expected results.
        let truth = if is_first { TruthWriter::start(&fleet) } else { None };
        Ok(FleetReader {
            splits,
            columns,
            batch_rows: context.batch_rows.max(1),
            pacer: Pacer::new(None, fleet.settings.speedup, context.flush_interval)
                .anchored_at(anchor_ms * 1_000),
            clock: context.clock,
            truth,
            fleet,
        })
    }

    /// The split whose next report arrives first.
    fn earliest(&mut self) -> Option<usize> {
        let wanted = self.batch_rows;
        self.splits.iter_mut().for_each(|split| split.fill(wanted));
        let open =
            self.splits.iter().enumerate().filter_map(|(number, split)| Some((split.next_ms()?, number)));
        open.min().map(|(_, number)| number)
    }

    /// Converts the next `count` reports of a split into an event. Their malformed reports are an event of
    /// their own.
    fn emit(&mut self, number: usize, count: usize) -> SourceEvent {
        let split = &mut self.splits[number];
        let reports = &split.ready[split.taken..split.taken + count];
        split.taken += count;
        split.after_bad = split.position.arrival.after(reports);
        let seed = self.fleet.settings.seed;
        let broken = reports.iter().filter(|report| report.is_broken());
        split.bad.extend(broken.map(|report| self.columns.bad_record(report, seed)));
        let records = if split.bad.is_empty() {
            split.position.arrival = split.after_bad;
            self.columns.rows(reports)
        } else {
            let whole: Vec<Report> = reports.iter().filter(|report| !report.is_broken()).copied().collect();
            if whole.is_empty() {
                return split.give_bad();
            }
            split.position.without_bad = count as u64;
            self.columns.rows(&whole)
        };
        SourceEvent::Batch(Batch::of_split(records, split.index, self.clock.wall_unix_us()))
    }

    /// Finishes a split. The first split waits for the expected results: a restored job does not read a
    /// finished split again, so nobody would write them.
    ///
    /// **Cancel safety**: a dropped call changes nothing.
    async fn finish(&mut self, number: usize) -> Result<SourceEvent> {
        if let Some(truth) = self.truth.as_mut().filter(|_| self.splits[number].is_first) {
            truth.finish().await?;
            self.truth = None;
        }
        let split = &mut self.splits[number];
        split.is_finished = true;
        Ok(SourceEvent::SplitFinished(split.index))
    }
}

#[async_trait]
impl SourceReader for FleetReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        if let Some(split) = self.splits.iter_mut().find(|split| !split.bad.is_empty()) {
            return Ok(split.give_bad());
        }
        let earliest = self.earliest();
        if let Some(number) =
            self.splits.iter().position(|split| !split.is_finished && split.next_ms().is_none())
        {
            return self.finish(number).await;
        }
        let Some(number) = earliest else { return Ok(SourceEvent::EndOfInput) };
        let split = &self.splits[number];
        let ready = &split.ready[split.taken..];
        let offered = ready.len().min(self.batch_rows);
        let due_us = |row: usize| Some(ready[row].received_ms * 1_000);
        let count = self.pacer.next_due_rows(self.clock.as_ref(), offered, due_us).await;
        Ok(self.emit(number, count))
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let position = |split: &FleetSplit| SplitPosition {
            split: split.index,
            position: split.position.to_value(),
            is_finished: split.is_finished,
        };
        Ok(self.splits.iter().map(position).collect())
    }
}
