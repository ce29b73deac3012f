//! The reader. The snapshot and the stream run in a task beside it, which ends with it, and hand over events
//! with the position after each.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tracing::Instrument;
use weir_connector_api::shared_log::LogSeat;
use weir_connector_api::{
    OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition, SplitStart, Stall,
};
use weir_connector_kit::shared_log::Member;
use weir_core::CheckpointId;
use weir_postgres::cdc::{HOLD, QUEUED_STEPS_MAX, ROWS, split_start, task_failure};

use crate::follower::{Follower, SourceTable};
use crate::guard::SharedKnown;
use crate::identity::Known;
use crate::log::{Need, SharedSlot, SlotLog};
use crate::output::{Outlet, Step};
use crate::position::{Position, Submission};
use crate::progress::Progress;
use crate::settings::{SourceSettings, Start};
use crate::shards::{self, SavedTable};
use crate::slot;
use crate::wire::Dialer;

/// Reads the tables of one source.
pub struct CdcReader {
    settings: Arc<SourceSettings>,
    steps: mpsc::Receiver<Step>,
    task: JoinHandle<Result<()>>,
    tables: Vec<SavedTable>,
    /// What is known of each.
    known: Vec<SharedKnown>,
    /// Whether [`HOLD`] is finished; `None` if it was so in the checkpoint.
    is_hold_finished: Option<bool>,
    /// Whether the end of [`ROWS`] was returned. Only a snapshot without changes and a round have one.
    has_ended: bool,
    needs: watch::Sender<Vec<Need>>,
    /// Its place among those.
    seat: usize,
    /// Whether a later attempt may need the slot's changes. Until the first barrier of a job that began with
    /// a snapshot, it would take a new one. So a job without checkpoints can release the server's log.
    may_be_resumed: AtomicBool,
    stall: Stall,
}

/// The reader of a snapshot that was complete in the checkpoint.
pub struct Finished {
    pub is_in_round: bool,
}

impl CdcReader {
    /// Starts to connect. What goes wrong with that comes from `next`.
    pub fn open(mut settings: SourceSettings, context: &ReaderContext, seat: LogSeat) -> Result<CdcReader> {
        let split = |index| context.splits.iter().find(|split| split.index == index);
        let rows = split(ROWS).ok_or_else(|| {
            OperatorError::user(
                "state-incompatible",
                "the state is that of a finished snapshot, without changes",
            )
        })?;
        let mut tables = shards::of_split(rows)?;
        if settings.is_slot_temporary {
            name_temporary_slot(&mut settings, &tables);
        }
        let (settings, stall) = (Arc::new(settings), Stall::default());
        stall.set(true);
        let (steps_tx, steps) = mpsc::channel(QUEUED_STEPS_MAX);
        let application = format!("weir-cdc {}", tables[0].submission.token);
        let dialer =
            Dialer { settings: Arc::clone(&settings), application, clock: Arc::clone(&context.clock) };
        let mut saved = Vec::new();
        for (index, SavedTable { name, submission, position }) in tables.iter_mut().enumerate() {
            let known = position.as_mut().map(|at| restore(at, submission, &settings));
            let table = SourceTable {
                index,
                name: name.clone(),
                dialer: dialer.of_table(name.as_ref()),
                submission: submission.clone(),
                known: SharedKnown::new(known.unwrap_or_default()),
            };
            saved.push((Arc::new(table), position.clone()));
        }
        let known = saved.iter().map(|(table, _)| table.known.clone()).collect();
        let (seat_index, seat_count) = (seat.index(), seat.seat_count());
        let member = Member::join(seat, || SlotLog(Arc::new(SharedSlot::new(dialer.clone(), seat_count))))?;
        let slot = Arc::clone(&member.log().0);
        slot.enrol(&dialer);
        let needs = slot.needs.clone();
        let follower = Follower {
            dialer,
            slot,
            seat: seat_index,
            outlet: Arc::new(Outlet::new(context, steps_tx)),
            stall: stall.clone(),
            progress: Progress::new(context),
        };
        let follow = async move {
            follower.run(member, saved).await?;
            std::future::pending().await
        };
        let reader = CdcReader {
            settings,
            steps,
            task: tokio::spawn(follow.in_current_span()),
            may_be_resumed: AtomicBool::new(shards::least(&tables).is_some()),
            tables,
            known,
            has_ended: false,
            is_hold_finished: split(HOLD).map(|_| false),
            needs,
            seat: seat_index,
            stall,
        };
        reader.hold_for_later_snapshot();
        Ok(reader)
    }

    fn is_past_snapshots(&self) -> bool {
        self.tables.iter().all(|table| table.position.as_ref().is_some_and(|at| at.segments.is_empty()))
    }

    /// [`HOLD`] has ended when a new shard joins, whose rows come in the order of their keys too.
    fn hold_for_later_snapshot(&self) {
        if self.is_hold_finished != Some(false) && !self.settings.is_time_ordered && !self.is_past_snapshots()
        {
            self.stall.hold_watermark(Some(0));
        }
    }

    fn move_to(&mut self, table: &SourceTable, position: Position) {
        if table.index == self.tables.len() {
            let (name, submission) = (table.name.clone(), table.submission.clone());
            self.tables.push(SavedTable { name, submission, position: None });
            self.known.push(table.known.clone());
        }
        self.tables[table.index].position = Some(position);
        self.hold_for_later_snapshot();
        if !self.may_be_resumed.load(Relaxed)
            && let Some(least) = shards::least(&self.tables)
        {
            // With the next regular status: the server answers each one, which would cause the next.
            self.needs.send_if_modified(|needs| {
                needs[self.seat] = Need::From(least.timeline, least.lsn);
                false
            });
        }
    }
}

fn name_temporary_slot(settings: &mut SourceSettings, tables: &[SavedTable]) {
    let digits = tables[0].submission.token.replace(|mark: char| !mark.is_ascii_hexdigit(), "");
    settings.slot = format!("{}{digits}", slot::TEMPORARY);
    // A table that was not published is so only for this reader.
    if !tables.iter().all(|table| table.submission.identity.stamps.contains_key("publication")) {
        settings.publication.clone_from(&settings.slot);
    }
}

/// Takes what was known out of a stored position, and fits its checksum to the settings.
fn restore(position: &mut Position, submission: &Submission, settings: &SourceSettings) -> Known {
    let known = match position.known.take() {
        Some(known) => *known,
        None => Known { identity: submission.identity.clone(), ..Known::default() },
    };
    let checksum = position.checksum.take().filter(|_| known.is_summed && settings.needs_old_rows);
    position.checksum = checksum.map(|checksum| checksum.for_fields(&settings.fields));
    Known { is_summed: position.checksum.is_some(), ..known }
}

#[async_trait]
impl SourceReader for Finished {
    async fn next(&mut self) -> Result<SourceEvent> {
        if self.is_in_round { std::future::pending().await } else { Ok(SourceEvent::EndOfInput) }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl SourceReader for CdcReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            let is_past_snapshot = self.is_past_snapshots();
            if is_past_snapshot {
                self.stall.hold_watermark(None);
            }
            if is_past_snapshot && self.is_hold_finished == Some(false) {
                self.is_hold_finished = Some(true);
                return Ok(SourceEvent::SplitFinished(HOLD));
            }
            let is_at_end = match self.settings.round {
                Some(round) => self.settings.shard_ends.are_reached(&self.tables, round.end),
                None => is_past_snapshot && self.settings.start == Start::Snapshot,
            };
            if is_at_end && !std::mem::replace(&mut self.has_ended, true) {
                return Ok(SourceEvent::SplitFinished(ROWS));
            }
            if is_at_end && self.settings.round.is_none() {
                return Ok(SourceEvent::EndOfInput);
            }
            let Some(Step { event, table, position }) = self.steps.recv().await else {
                return Err(task_failure(&mut self.task, "PostgreSQL").await);
            };
            self.move_to(&table, position);
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        self.may_be_resumed.store(true, Relaxed);
        let mut tables = self.tables.clone();
        for (SavedTable { position, .. }, known) in tables.iter_mut().zip(&self.known) {
            let Some(position) = position else { continue };
            position.known = Some(Box::new(known.lock().clone()));
        }
        let position = shards::position(&tables);
        let hold = |is_finished| SplitPosition { split: HOLD, position: None, is_finished };
        let is_finished = self.has_ended && self.settings.start == Start::Snapshot;
        let rows = SplitPosition { split: ROWS, position, is_finished };
        Ok([rows].into_iter().chain(self.is_hold_finished.map(hold)).collect())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        split_start(split, self.settings.is_time_ordered)
    }

    fn discards_confirmed_input(&self) -> bool {
        true
    }

    fn checkpoint_completed(&mut self, _checkpoint: CheckpointId, positions: &[SplitPosition]) {
        let stored = positions.iter().find(|at| at.split == ROWS).and_then(|at| at.position.as_ref());
        let description = shards::description(&self.tables[..1]);
        let tables = shards::of_stored(&description, stored).unwrap_or_default();
        if let Some(position) = shards::least(&tables) {
            self.needs.send_modify(|needs| needs[self.seat] = Need::From(position.timeline, position.lsn));
        }
    }
}

impl Drop for CdcReader {
    fn drop(&mut self) {
        self.task.abort();
        if !self.settings.keeps_slot() || self.settings.round.is_some() || self.seat > 0 {
            return;
        }
        let (server, statement) = (&self.settings.server, slot::drop_statement(&self.settings));
        tracing::info!("{server} keeps its log for the slot; if the job does not resume, run: {statement}");
    }
}
