//! The reader. The snapshot and the stream run in a task beside it, which ends with it, and hand over events
//! with the position after each.
//!
//! A second split has no rows, and ends when the changes have passed the snapshot's last segment. Until then
//! it holds the watermark back: the rows of a snapshot come in the order of their keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tracing::Instrument;
use weir_core::{CheckpointId, SplitIndex, metric};
use weir_operator_api::{
    Gauges, OperatorError, ReaderContext, Result, SourceEvent, SourceReader, Split, SplitPosition,
    SplitStart, Stall,
};
use weir_postgres::values::RowDecoder;

use crate::changes::Stream;
use crate::checksum::Checksum;
use crate::guard::{Guard, SharedKnown};
use crate::identity::{Doubt, Known};
use crate::inspect::{Followed, connect, inspect};
use crate::output::{Output, QUEUED_STEPS_MAX, ROWS, Step};
use crate::position::{Lsn, Position, Submission, Timeline};
use crate::settings::{SourceSettings, Start};
use crate::wire::{Dialer, Mode, Wire};
use crate::{replay, slot, snapshot, timeline};

/// The split that holds the watermark back.
pub const HOLD: SplitIndex = SplitIndex(1);

/// How often the catalog and the slot are checked.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Reads one table.
pub struct CdcReader {
    settings: Arc<SourceSettings>,
    steps: mpsc::Receiver<Step>,
    task: JoinHandle<Result<()>>,
    /// `None` before the first row of the snapshot.
    position: Option<Position>,
    /// Whether [`HOLD`] is finished; `None` if it was so in the checkpoint.
    is_hold_finished: Option<bool>,
    /// Whether [`ROWS`] is finished, which only a snapshot without changes gets.
    is_finished: bool,
    confirmed: watch::Sender<(Option<Timeline>, Lsn)>,
    /// Whether a later attempt may need the slot's changes. Until the first barrier of a job that began with
    /// a snapshot, it would take a new one. So a job without checkpoints can release the server's log.
    may_be_resumed: AtomicBool,
    submission: Arc<Submission>,
    known: SharedKnown,
    stall: Stall,
}

/// The reader of a snapshot that was complete in the checkpoint.
pub struct Finished;

/// The work of the task.
struct Follower {
    dialer: Dialer,
    submission: Arc<Submission>,
    known: SharedKnown,
    confirmed: watch::Receiver<(Option<Timeline>, Lsn)>,
    stall: Stall,
    gauges: Gauges,
}

impl CdcReader {
    /// Starts to connect. What goes wrong with that comes from `next`.
    pub fn open(mut settings: SourceSettings, context: &ReaderContext) -> Result<CdcReader> {
        let split = |index| context.splits.iter().find(|split| split.index == index);
        let rows = split(ROWS).ok_or_else(|| {
            OperatorError::user(
                "state-incompatible",
                "the state is that of a finished snapshot, without changes",
            )
        })?;
        let submission = Arc::new(Submission::of_value(&rows.description)?);
        let mut position =
            rows.position.as_ref().map(Position::of_value).transpose()?.or(submission.start.clone());
        let known = position.as_mut().map(|at| restore(at, &submission, &settings));
        let known = SharedKnown::new(known.unwrap_or_default());
        if settings.is_slot_temporary {
            let digits = submission.token.replace(|mark: char| !mark.is_ascii_hexdigit(), "");
            settings.slot = format!("{}{digits}", slot::TEMPORARY);
            // A table that was not published is so only for this reader.
            if !submission.identity.stamps.contains_key("publication") {
                settings.publication.clone_from(&settings.slot);
            }
        }
        // Weir 0.1, which stored no stamps, refused inexact values. Such rows must not be retracted.
        let decoder = match submission.identity.stamps.is_empty() && !settings.is_upsert {
            true => RowDecoder::new(&settings.fields),
            false => RowDecoder::for_job(&settings.fields, &settings.times, &settings.key),
        };
        let (settings, stall) = (Arc::new(settings), Stall::default());
        stall.set(true);
        let (steps_tx, steps) = mpsc::channel(QUEUED_STEPS_MAX);
        let (confirmed, confirmed_rx) = watch::channel((None, Lsn::default()));
        let output =
            Output::new(Arc::clone(&settings), decoder.map_err(OperatorError::internal)?, context, steps_tx);
        let application = format!("weir-cdc {}", submission.token);
        let follower = Follower {
            dialer: Dialer {
                settings: Arc::clone(&settings),
                application,
                clock: Arc::clone(&context.clock),
            },
            submission: Arc::clone(&submission),
            known: known.clone(),
            confirmed: confirmed_rx,
            stall: stall.clone(),
            gauges: context.gauges.clone(),
        };
        Ok(CdcReader {
            settings,
            steps,
            task: tokio::spawn(follower.run(position.clone(), output).in_current_span()),
            may_be_resumed: AtomicBool::new(position.is_some()),
            position,
            submission,
            known,
            is_finished: false,
            is_hold_finished: split(HOLD).map(|_| false),
            confirmed,
            stall,
        })
    }
}

/// Takes what was known out of a stored position, and fits its checksum to the settings.
fn restore(position: &mut Position, submission: &Submission, settings: &SourceSettings) -> Known {
    let new_partitions = std::mem::take(&mut position.new_partitions);
    let known = position.known.take().map(|known| *known).unwrap_or_else(|| {
        let mut identity = submission.identity.clone();
        // The first file of a table has the table's id.
        identity.partitions.extend(new_partitions.into_iter().map(|id| (id.clone(), id)));
        Known { identity, ..Known::default() }
    });
    let checksum = position.checksum.take().filter(|_| known.is_summed && settings.needs_old_rows);
    position.checksum = checksum.map(|checksum| checksum.for_fields(&settings.fields));
    Known { is_summed: position.checksum.is_some(), ..known }
}

#[async_trait]
impl SourceReader for Finished {
    async fn next(&mut self) -> Result<SourceEvent> {
        Ok(SourceEvent::EndOfInput)
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl SourceReader for CdcReader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            let is_past_snapshot = self.position.as_ref().is_some_and(|at| at.segments.is_empty());
            if is_past_snapshot && self.is_hold_finished == Some(false) {
                self.is_hold_finished = Some(true);
                return Ok(SourceEvent::SplitFinished(HOLD));
            }
            if is_past_snapshot && self.settings.start == Start::Snapshot {
                let was_finished = std::mem::replace(&mut self.is_finished, true);
                return Ok(if was_finished {
                    SourceEvent::EndOfInput
                } else {
                    SourceEvent::SplitFinished(ROWS)
                });
            }
            let Some(Step { event, position }) = self.steps.recv().await else {
                let broke = || OperatorError::internal("the task that reads PostgreSQL has ended");
                (&mut self.task).await.map_err(|error| broke().because(error))??;
                return Err(broke());
            };
            if !self.may_be_resumed.load(Relaxed) {
                // With the next regular status: the server answers each one, which would cause the next.
                self.confirmed.send_if_modified(|confirmed| {
                    *confirmed = (position.timeline, position.lsn);
                    false
                });
            }
            self.position = Some(position);
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        self.may_be_resumed.store(true, Relaxed);
        let position = self.position.clone().map(|at| {
            let (known, submitted) = (self.known.lock().clone(), &self.submission.identity.partitions);
            let new = known.identity.partitions.keys().filter(|id| !submitted.contains_key(*id));
            Position { new_partitions: new.cloned().collect(), known: Some(Box::new(known)), ..at }.to_value()
        });
        let hold = |is_finished| SplitPosition { split: HOLD, position: None, is_finished };
        let rows = SplitPosition { split: ROWS, position, is_finished: self.is_finished };
        Ok([rows].into_iter().chain(self.is_hold_finished.map(hold)).collect())
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, split: &Split) -> SplitStart {
        match split.index {
            HOLD if self.settings.is_time_ordered => SplitStart::LaterInTime,
            HOLD => SplitStart::InTurn,
            _ => SplitStart::Now,
        }
    }

    fn discards_confirmed_input(&self) -> bool {
        true
    }

    fn checkpoint_completed(&mut self, _checkpoint: CheckpointId, positions: &[SplitPosition]) {
        let stored = positions.iter().find(|at| at.split == ROWS).and_then(|at| at.position.as_ref());
        if let Some(Ok(position)) = stored.map(Position::of_value) {
            self.confirmed.send_replace((position.timeline, position.lsn));
        }
    }
}

impl Drop for CdcReader {
    fn drop(&mut self) {
        self.task.abort();
        if self.settings.is_slot_temporary || self.settings.start == Start::Snapshot {
            return;
        }
        let (server, statement) = (&self.settings.server, slot::drop_statement(&self.settings));
        tracing::info!("{server} keeps its log for the slot; if the job does not resume, run: {statement}");
    }
}

impl Follower {
    async fn run(self, position: Option<Position>, mut output: Output) -> Result<()> {
        let (dialer, settings) = (&self.dialer, &*self.dialer.settings);
        let client = connect(settings).await?;
        let guard = Guard { dialer, client: &client, known: &self.known, turn: Default::default() };
        let followed = dialer.in_time(inspect(&client, settings)).await?;
        let was = if position.is_some() {
            self.known.lock().identity.clone()
        } else {
            self.submission.identity.clone()
        };
        followed.check_same(&was, settings)?;
        output.trim(&followed.identity.trimmed);
        if settings.start == Start::Snapshot {
            return self.read_once(&guard, &followed, position, &mut output).await;
        }
        let needs_snapshot =
            position.as_ref().map_or(settings.start == Start::Initial, |at| at.snapshot_key().is_some());
        let (followed, mut wire, position) = match position {
            Some(position) => self.resume(&guard, &followed, position).await?,
            None => self.begin(&guard, followed).await?,
        };
        slot::mark_for_failover(&mut wire, settings, followed.version).await?;
        // Any other connection would only be idle during the snapshot.
        let wire = (settings.is_slot_temporary || !needs_snapshot).then_some(wire);
        let (membership, confirmed) = (position.membership.clone(), self.confirmed.clone());
        output.position = position;
        let read = async {
            if needs_snapshot {
                snapshot::read(&followed, &guard, &mut output).await?;
            }
            let wire = match wire {
                Some(wire) => wire,
                None => timeline::open(dialer, &output.position).await?,
            };
            let (submitted, stall, gauges) = (&self.submission.identity, &self.stall, &self.gauges);
            let stream =
                Stream { dialer, submitted, followed: &followed, guard: &guard, confirmed, stall, gauges };
            stream.run(wire, &mut output).await
        };
        tokio::try_join!(read, self.watch(&guard, &membership)).map(drop)
    }

    /// Takes the slot for a job that has no rows yet, so that nothing before now can be in doubt.
    async fn begin(&self, guard: &Guard<'_>, mut followed: Followed) -> Result<(Followed, Wire, Position)> {
        let (dialer, client, settings) = (&self.dialer, guard.client, &*self.dialer.settings);
        dialer.in_time(slot::take(client, dialer)).await?;
        if settings.is_slot_temporary && settings.publication == settings.slot {
            slot::drop_publication_later(dialer).await?;
            // That of an earlier attempt may have been dropped since the first look.
            followed = dialer.in_time(inspect(client, settings)).await?;
        }
        let followed = slot::publish(client, dialer, followed).await?;
        let mut wire = dialer.open(Mode::Replication).await?;
        let mut position = slot::create(client, dialer, &mut wire, &followed, &self.submission.slot).await?;
        let is_summed = settings.start == Start::Initial && settings.needs_old_rows;
        position.checksum = is_summed.then(|| Checksum::empty(&settings.fields));
        *self.known.lock() = Known { identity: followed.identity.clone(), doubts: Vec::new(), is_summed };
        Ok((followed, wire, position))
    }

    /// Takes the slot if the server has all that follows a position. The checks come first: a job from an
    /// outdated savepoint must not disturb the one that runs.
    async fn resume(
        &self,
        guard: &Guard<'_>,
        followed: &Followed,
        mut position: Position,
    ) -> Result<(Followed, Wire, Position)> {
        let (dialer, client, settings) = (&self.dialer, guard.client, &*self.dialer.settings);
        let history = timeline::history(&mut dialer.open(Mode::Replication).await?).await?;
        timeline::follow(&mut position, &history, settings)?;
        let state = dialer.in_time(slot::check(client, settings, Some(position.lsn))).await?;
        followed.check_published(&position.membership, settings)?;
        if position.absent_count > 0 && !settings.is_upsert {
            followed.check_declared(&self.known.lock().identity, settings)?;
        }
        // A snapshot does not tell its transactions, so `replay` cannot look for them.
        let is_unproven = position.reach_unix_us.is_none() && state.confirmed < position.reach;
        if is_unproven && followed.identity.is_restamped(&self.known.lock().identity, "started") {
            let what = "is on a server that was restarted or restored as the job began";
            self.known.lock().doubts.push(Doubt::of_rows(what).routine());
        }
        let followed = guard.look().await?;
        dialer.in_time(slot::take(client, dialer)).await?;
        replay::check(client, dialer, followed.table.oid, &position).await?;
        Ok((followed, timeline::open(dialer, &position).await?, position))
    }

    /// Reads a snapshot that no changes follow.
    async fn read_once(
        &self,
        guard: &Guard<'_>,
        followed: &Followed,
        position: Option<Position>,
        output: &mut Output,
    ) -> Result<()> {
        let is_complete = position.as_ref().is_some_and(|at| at.snapshot_key().is_none());
        match position {
            Some(position) => output.position = position,
            None => self.known.lock().identity.clone_from(&followed.identity),
        }
        if !is_complete {
            snapshot::read(followed, guard, output).await?;
        }
        output.position.segments.clear();
        output.flush().await
    }

    /// Looks for what sends no change, and shows the slot's lag. Runs until it fails.
    async fn watch(&self, guard: &Guard<'_>, membership: &str) -> Result<()> {
        let (dialer, settings) = (&self.dialer, &*self.dialer.settings);
        let mut told = None;
        loop {
            let state = dialer.in_time(slot::check(guard.client, settings, None)).await?;
            let labels = [("slot", settings.slot.as_str())];
            self.gauges.set(metric::SLOT_LAG_BYTES, &labels, state.retained_bytes() as f64);
            dialer.clock.sleep(WATCH_INTERVAL).await;
            let followed = guard.look().await?;
            followed.check_published(membership, settings)?;
            if told != followed.publication.harm {
                told = followed.publication.harm.inspect(|harm| tracing::error!("{harm}"));
            }
        }
    }
}
