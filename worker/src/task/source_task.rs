//! The loop of a task that starts with a source: handles orders first, then one event of the reader, which it
//! passes through the chain. A barrier enters the stream between two events, with the reader's positions at
//! that point.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use weir_checkpoint::SplitState;
use weir_connector_api::{SourceEvent, SourceReader, Split, SplitEvent, SplitPosition, SplitStart, Stall};
use weir_core::planted::{self, planted};
use weir_core::{Barrier, EventTime, OperatorUid, Passage, SplitIndex};
use weir_graph::rules::RELEASE_NOTICE;

use super::batch_limit::BatchLimit;
use super::broadcast_start::BroadcastStart;
use super::counters::TaskActivity;
use super::listening::ListeningTime;
use super::log_cuts::LogCuts;
use super::orders::{AfterBarrier, TaskOrder};
use super::runner::{CheckpointCut, TaskRunner};
use super::source_pace::{SourcePace, Turn};
use super::source_role::SourceRole;
use super::supervise::StopMode;
use super::unconfirmed::Unconfirmed;
use crate::error::TaskError;

/// How long the planted mistake `offsets-after-barrier` waits for a batch.
const PLANTED_PATIENCE: Duration = Duration::from_millis(50);

/// Nobody gives way to a source that has waited so long for an event.
const SILENT_AFTER: Duration = Duration::from_millis(100);

/// The source of a task.
pub struct TaskSource {
    /// Its uid.
    pub uid: OperatorUid,
    /// Its reader.
    pub reader: Box<dyn SourceReader>,
    /// Whether it has records that it cannot give.
    pub stall: Stall,
    /// The splits it reads, including those that were found while it runs.
    pub splits: Vec<Split>,
    /// How many of them are not read to their end.
    pub open_splits: usize,
    /// How often the chain hears how long the source has listened.
    pub watermark_interval: Duration,
    /// Splits that are paused, because they are ahead of others in event time.
    pub held_back: BTreeSet<SplitIndex>,
    /// The reader is not asked for events: it waits for broadcasts, or all that it reads is ahead and it
    /// cannot pause single splits.
    pub is_paused: bool,
    /// Sizes its batches, if the chain calls a function.
    pub(super) batch_limit: Option<BatchLimit>,
    pub(super) role: SourceRole,
    pub(super) start: BroadcastStart,
    pub(super) unconfirmed: Unconfirmed,
    /// The positions at the barrier behind which it stops.
    pub(super) stopped_at: Option<Vec<SplitPosition>>,
    pace: SourcePace,
    cuts: LogCuts,
    /// Whether bad records have come since the task looked for orders.
    has_read_bad: bool,
    /// Whether that look was left out.
    defers_orders: bool,
}

impl TaskSource {
    /// A source that starts with `splits`.
    pub(super) fn new(
        uid: OperatorUid,
        reader: Box<dyn SourceReader>,
        splits: Vec<Split>,
        interval: Duration,
        pace: SourcePace,
        cuts: LogCuts,
    ) -> Self {
        let open_splits = splits.len();
        let (held_back, unconfirmed) = (BTreeSet::new(), Unconfirmed::default());
        TaskSource {
            uid,
            stall: reader.stall(),
            reader,
            splits,
            open_splits,
            watermark_interval: interval,
            held_back,
            is_paused: false,
            batch_limit: None,
            role: SourceRole::Ordinary,
            start: BroadcastStart::Done,
            unconfirmed,
            stopped_at: None,
            pace,
            cuts,
            has_read_bad: false,
            defers_orders: false,
        }
    }

    /// A held source would never read up to the end of a transaction.
    fn may_stop(&mut self) -> bool {
        self.start.is_held() || self.cuts.may_stop()
    }

    /// Whether the task stops asking for events while all that the source reads is ahead.
    fn pauses_as_a_whole(&self) -> bool {
        !self.reader.can_hold_back() && !self.cuts.must_read()
    }
}

/// Why a source has stopped reading.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SourceEnd {
    /// Every split was read to its end.
    OfInput,
    /// It was stopped.
    Ordered(StopMode),
}

/// Runs until the source ends or is stopped. Returns its final positions. Dropped to cancel.
pub async fn run(
    runner: &mut TaskRunner,
    source: &mut TaskSource,
    stop: &mut watch::Receiver<Option<StopMode>>,
    orders: &mut mpsc::Receiver<TaskOrder>,
) -> Result<Vec<SplitState>, TaskError> {
    begin(runner, source).await?;
    let (now, back_pressured) = (runner.clock.monotonic(), runner.counters.back_pressured());
    let mut listening = ListeningTime::new(source.watermark_interval, now, back_pressured);
    let end = loop {
        if let Some(mode) = stop.borrow_and_update().filter(|_| source.may_stop()) {
            break SourceEnd::Ordered(mode);
        }
        if obey_all(runner, source, orders).await? {
            break SourceEnd::Ordered(StopMode::NoDrain);
        }
        if !wait_for_turn(runner, &mut source.pace).await? {
            continue;
        }
        listen(runner, &mut listening, (source.open_splits, &source.stall)).await?;
        source.start.follow(source.open_splits, &source.stall);
        source.is_paused = is_ahead(runner) && source.pauses_as_a_whole() || source.start.is_held();
        if let Some(ahead) = runner.chain.splits_ahead().filter(|ahead| **ahead != source.held_back) {
            source.held_back.clone_from(ahead);
            source.reader.hold_back(ahead);
        }
        let step = match runner.is_full() {
            true => wait_for_room(runner, &source.cuts, (&mut *stop, &mut *orders)).await?,
            false => next(runner, source, (&mut *stop, &mut *orders), &mut listening).await?,
        };
        let event = match step {
            NextStep::Event(event) => event,
            NextStep::Order(order) => match obey(runner, source, order).await? {
                true => break SourceEnd::Ordered(StopMode::NoDrain),
                false => continue,
            },
            NextStep::Stop | NextStep::Alignment | NextStep::Room | NextStep::Cut => continue,
        };
        match event {
            SourceEvent::Batch(batch) => {
                batch.split.into_iter().for_each(|split| source.stall.heard(split));
                tell_hold(runner, &source.stall).await?;
                runner.chain.emit_source(batch)?;
                source.pace.has_read(runner.chain.source_watermark());
            }
            SourceEvent::Bad(bad) => {
                tell_hold(runner, &source.stall).await?;
                runner.chain.bad(0, bad)?;
                source.has_read_bad = true;
            }
            SourceEvent::SplitFinished(split) => finished(runner, source, split)?,
            SourceEvent::EndOfInput => break SourceEnd::OfInput,
        }
        runner.send_output().await?;
        runner.flush_due().await?;
        tokio::task::yield_now().await;
    };
    // Nobody waits for a source that has ended.
    runner.counters.alignment.set_own(None);
    source.pace.stand_aside();
    source.start.finish();
    if matches!(end, SourceEnd::OfInput | SourceEnd::Ordered(StopMode::Drain)) {
        runner.chain.watermark(EventTime::MAX)?;
        runner.send_output().await?;
    }
    runner.chain.end()?;
    runner.send_output().await?;
    left_behind(runner, source, end)
}

/// Tells the chain the splits that the source starts with.
async fn begin(runner: &mut TaskRunner, source: &mut TaskSource) -> Result<(), TaskError> {
    tell_starts(runner, source, 0)?;
    source.stall.lane_events().into_iter().try_for_each(|event| runner.chain.split(event))?;
    // Before any rows: a split that was idle at the checkpoint may have got records since.
    tell_backlog(runner, &source.stall)?;
    tell_if_round_is_read(runner, source)?;
    source.start.begin(runner.counters.operators[0].metrics.records_out.load(Relaxed) > 0);
    join_alignment(runner, source);
    runner.send_output().await
}

/// The others would wait for a paused source for ever, and a held one waits for them.
fn join_alignment(runner: &mut TaskRunner, source: &TaskSource) {
    let reads = source.role != SourceRole::Paused && !source.start.is_held();
    if let Some(group) = runner.chain.alignment_group().filter(|_| reads) {
        runner.counters.alignment.join(group);
    }
}

/// Waits while memory is short. `false` if the source must not read yet: orders are not held up for that.
async fn wait_for_turn(runner: &mut TaskRunner, pace: &mut SourcePace) -> Result<bool, TaskError> {
    let turn = pace.next_turn(&runner.memory);
    if let Turn::Read(Some(pause)) | Turn::GiveWay(pause) = turn {
        let pause = runner.clock.sleep(pause);
        runner.counters.watch(TaskActivity::AwaitsMemory, pause).await;
        runner.flush_due().await?;
    }
    Ok(matches!(turn, Turn::Read(_)))
}

/// Compares the source with the others of its group. `true` if all that it reads is too far ahead.
fn is_ahead(runner: &mut TaskRunner) -> bool {
    let shared = &runner.counters.alignment;
    let position = runner.chain.align(shared.others());
    shared.set_own(position.watermark);
    position.is_ahead
}

/// Tells the chain how the splits from number `first` on start.
fn tell_starts(runner: &mut TaskRunner, source: &TaskSource, first: usize) -> Result<(), TaskError> {
    for split in &source.splits[first..] {
        match source.reader.split_start(split) {
            SplitStart::Now => runner.chain.split(SplitEvent::Added(split.index))?,
            SplitStart::InTurn => runner.chain.split(SplitEvent::Queued(split.index))?,
            SplitStart::LaterInTime => {}
        }
    }
    Ok(())
}

/// Tells the chain which splits have records that wait for their turn.
fn tell_backlog(runner: &mut TaskRunner, stall: &Stall) -> Result<(), TaskError> {
    stall.passed_over().into_iter().try_for_each(|split| runner.chain.split(SplitEvent::Backlogged(split)))
}

/// Tells the chain when the reader has begun or ceased to hold the watermark, as a whole or for a lane.
async fn tell_hold(runner: &mut TaskRunner, stall: &Stall) -> Result<(), TaskError> {
    for event in stall.hold_events().into_iter().chain(stall.lane_events()) {
        runner.chain.split(event)?;
        runner.send_output().await?;
    }
    Ok(())
}

fn finished(runner: &mut TaskRunner, source: &mut TaskSource, split: SplitIndex) -> Result<(), TaskError> {
    source.open_splits = source.open_splits.saturating_sub(1);
    if let SourceRole::Round(at_bound) = &mut source.role {
        at_bound.insert(split);
        runner.chain.at_bound(split)?;
    } else {
        runner.chain.split(SplitEvent::Finished(split))?;
    }
    tell_if_round_is_read(runner, source)
}

/// A round of a rebuild waits for this, so it is told at once.
fn tell_if_round_is_read(runner: &mut TaskRunner, source: &TaskSource) -> Result<(), TaskError> {
    match source.role {
        SourceRole::Round(_) if source.open_splits == 0 => {
            runner.chain.split(SplitEvent::Unassigned { waited_us: 0 })
        }
        _ => Ok(()),
    }
}

/// Tells the chain how long the source has listened, once that is long enough. Rows of some splits do not
/// restart the time: an empty split next to a busy one has to become idle.
async fn listen(
    runner: &mut TaskRunner,
    listening: &mut ListeningTime,
    (open_splits, stall): (usize, &Stall),
) -> Result<(), TaskError> {
    tell_hold(runner, stall).await?;
    let (now, back_pressured) = (runner.clock.monotonic(), runner.counters.back_pressured());
    if stall.is_on() {
        listening.skip(now, back_pressured);
        return Ok(());
    }
    let listened = listening.look(now, back_pressured);
    let Some(listened) = listened else { return Ok(()) };
    let waited_us = listened.as_micros() as i64;
    tell_backlog(runner, stall)?;
    if let Some(unix_us) = stall.caught_up() {
        runner.chain.caught_up(unix_us);
    }
    runner.chain.split(if open_splits == 0 {
        SplitEvent::Unassigned { waited_us }
    } else {
        SplitEvent::Waited { waited_us }
    })?;
    runner.send_output().await
}

/// Handles the orders that have come, and sends a barrier that is due. `true` when the source has to stop.
async fn obey_all(
    runner: &mut TaskRunner,
    source: &mut TaskSource,
    orders: &mut mpsc::Receiver<TaskOrder>,
) -> Result<bool, TaskError> {
    // Readers emit the bad records of a chunk before its rows. A barrier between them would make a quiet
    // stream look mostly bad, so orders wait for one more event, if that is ready.
    source.defers_orders = std::mem::take(&mut source.has_read_bad) && !source.defers_orders;
    let mut is_over = false;
    while !source.defers_orders
        && let Ok(order) = orders.try_recv()
    {
        is_over |= obey(runner, source, order).await?;
    }
    if let Some((barrier, after)) = source.cuts.due_trigger() {
        is_over |= send_barrier(runner, source, barrier, after).await?;
        source.cuts.pass(barrier.checkpoint);
    }
    Ok(is_over)
}

/// Handles an order. `true` when the source has to stop after it.
async fn obey(runner: &mut TaskRunner, source: &mut TaskSource, order: TaskOrder) -> Result<bool, TaskError> {
    let (barrier, after) = match order {
        TaskOrder::Trigger { barrier, after } => (barrier, after),
        TaskOrder::Completed { checkpoint, copied } => {
            runner.completed(checkpoint);
            let safe = copied.filter(|_| source.reader.discards_confirmed_input()).unwrap_or(checkpoint);
            if let Some((of, at)) = source.unconfirmed.confirm(safe) {
                source.reader.checkpoint_completed(of, &at);
            }
            return Ok(false);
        }
        TaskOrder::EndPublished => return Ok(false),
        TaskOrder::Aborted(checkpoint) => {
            source.cuts.pass(checkpoint);
            runner.overtake_timer.passed(checkpoint);
            source.unconfirmed.abort(checkpoint);
            return Ok(false);
        }
        TaskOrder::Notice { text, .. } if text == RELEASE_NOTICE => {
            source.start.finish();
            join_alignment(runner, source);
            return Ok(false);
        }
        TaskOrder::Notice { operator, text } => {
            runner.chain.notice(&operator, &text);
            return Ok(false);
        }
        TaskOrder::Allowance { sink, rows, valid_for } => {
            runner.allow(&sink, rows, valid_for);
            return Ok(false);
        }
        TaskOrder::AddSplits(splits) => {
            add_splits(runner, source, splits)?;
            runner.send_output().await?;
            return Ok(false);
        }
    };
    let is_delayed = source.cuts.delays(barrier, after, source.start.is_held());
    Ok(!is_delayed && send_barrier(runner, source, barrier, after).await?)
}

/// Sends a barrier with the reader's positions. `true` when the source has to stop after it.
async fn send_barrier(
    runner: &mut TaskRunner,
    source: &mut TaskSource,
    barrier: Barrier,
    after: AfterBarrier,
) -> Result<bool, TaskError> {
    let checkpoint = barrier.checkpoint;
    let ahead = match planted(planted::OFFSETS_AFTER_BARRIER) {
        true => read_ahead(runner.clock.sleep(PLANTED_PATIENCE), source).await,
        false => None,
    };
    let at = match positions(source) {
        Ok(at) => at,
        Err(error) => {
            runner.overtake_timer.passed(checkpoint);
            runner.decline(checkpoint, error);
            return Ok(false);
        }
    };
    for event in source.role.on_positions(&at) {
        runner.chain.split(event)?;
        runner.send_output().await?;
    }
    if after == AfterBarrier::Drain {
        runner.chain.watermark(EventTime::MAX)?;
        runner.send_output().await?;
    }
    cut(runner, barrier, states(&source.splits, &at)).await?;
    if after != AfterBarrier::GoOn {
        source.stopped_at = Some(at.clone());
    }
    source.unconfirmed.push(checkpoint, at);
    match ahead {
        Some(SourceEvent::Batch(batch)) => runner.chain.emit_source(batch)?,
        Some(SourceEvent::SplitFinished(split)) => finished(runner, source, split)?,
        _ => return Ok(after != AfterBarrier::GoOn),
    }
    runner.send_output().await?;
    Ok(after != AfterBarrier::GoOn)
}

/// Adds the splits that the source does not have yet.
fn add_splits(
    runner: &mut TaskRunner,
    source: &mut TaskSource,
    mut splits: Vec<Split>,
) -> Result<(), TaskError> {
    let known: BTreeSet<SplitIndex> = source.splits.iter().map(|split| split.index).collect();
    splits.retain(|split| !known.contains(&split.index));
    if splits.is_empty() {
        return Ok(());
    }
    let first = source.splits.len();
    source.open_splits += splits.len();
    source.splits.extend(splits.iter().cloned());
    // Before any of their rows: otherwise the watermark of other splits would make them late.
    tell_starts(runner, source, first)?;
    source.reader.add_splits(splits).map_err(|error| TaskError::of_operator(&source.uid, &error))
}

/// The event that a planted mistake reads before it records the positions.
async fn read_ahead(patience: impl Future<Output = ()>, source: &mut TaskSource) -> Option<SourceEvent> {
    tokio::select! {
        event = source.reader.next() => event.ok(),
        () = patience => None,
    }
}

/// Takes part in a checkpoint without a barrier from the input.
pub(super) async fn cut(
    runner: &mut TaskRunner,
    barrier: Barrier,
    splits: Vec<SplitState>,
) -> Result<(), TaskError> {
    let checkpoint = barrier.checkpoint;
    let began_at = runner.overtake_timer.arrived_at(checkpoint).unwrap_or_else(|| runner.clock.monotonic());
    // The source was blocked for so long that it sent its rows without credit: the barrier has to overtake
    // downstream too.
    let is_late = runner.overtake_timer.overtaking() == Some(checkpoint);
    let passage = if is_late { Passage::Overtakes } else { barrier.passage };
    let barrier = Barrier { checkpoint, passage };
    runner.cut(CheckpointCut { barrier, began_at, splits, input_end: None, in_flight: None }).await
}

fn positions(source: &TaskSource) -> Result<Vec<SplitPosition>, TaskError> {
    source.reader.positions().map_err(|error| TaskError::of_operator(&source.uid, &error))
}

/// The state of the splits for a checkpoint, with the reader's positions.
fn states(splits: &[Split], at: &[SplitPosition]) -> Vec<SplitState> {
    // A directory may have a hundred thousand files. A search through the list for each of them once held up
    // the task for seconds at every checkpoint.
    let at: BTreeMap<SplitIndex, &SplitPosition> = at.iter().map(|at| (at.split, at)).collect();
    let split = |split: &Split| {
        let at = at.get(&split.index);
        SplitState {
            index: split.index,
            description: split.description.clone(),
            // The reader has no position for a split that it has not started.
            position: at.map_or_else(|| split.position.clone(), |at| at.position.clone()),
            is_finished: at.is_some_and(|at| at.is_finished),
        }
    };
    splits.iter().map(split).collect()
}

/// The final positions of the source, which all later checkpoints use.
///
/// **Errors**: a reader that was stopped before its end and cannot report its position. If the error were
/// ignored, a job restored from a later checkpoint would miss the rest of the splits.
fn left_behind(
    runner: &TaskRunner,
    source: &TaskSource,
    end: SourceEnd,
) -> Result<Vec<SplitState>, TaskError> {
    match positions(source) {
        Ok(at) => Ok(states(&source.splits, &at)),
        // All splits are read to their end, whatever the reader reports.
        Err(_) if end == SourceEnd::OfInput => {
            let mut states = states(&source.splits, &[]);
            states.iter_mut().for_each(|state| state.is_finished = true);
            Ok(states)
        }
        // The job takes no checkpoints.
        Err(_) if runner.snapshots.is_none() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// What a source does next.
enum NextStep {
    Event(SourceEvent),
    Order(TaskOrder),
    Stop,
    /// The set of splits to pause has changed.
    Alignment,
    /// The sinks of the task may have room.
    Room,
    /// The barrier or the stop that waits for the end of a transaction is due.
    Cut,
}

/// Waits until the sinks of the task have room, or for an order. Flushes meanwhile.
async fn wait_for_room(
    runner: &mut TaskRunner,
    cuts: &LogCuts,
    (stop, orders): (&mut watch::Receiver<Option<StopMode>>, &mut mpsc::Receiver<TaskOrder>),
) -> Result<NextStep, TaskError> {
    let (deadline, clock, counters) = (runner.deadline(), runner.clock.clone(), runner.counters.clone());
    let wait = async {
        tokio::select! {
            biased;
            changed = stop.changed() => match changed {
                Ok(()) => Ok(NextStep::Stop),
                // The sender is gone: the attempt is being cancelled.
                Err(_) => std::future::pending().await,
            },
            Some(order) = orders.recv() => Ok(NextStep::Order(order)),
            () = cuts.due() => Ok(NextStep::Cut),
            room = runner.room() => room.map(|()| NextStep::Room),
            () = TaskRunner::wait_for_deadline(deadline, clock.as_ref()) => Ok(NextStep::Room),
        }
    };
    let step = counters.watch(TaskActivity::BackPressured, wait).await?;
    runner.flush_due().await?;
    Ok(step)
}

/// Waits for the next event or order. Reports the listening time to the chain and flushes meanwhile.
async fn next(
    runner: &mut TaskRunner,
    source: &mut TaskSource,
    (stop, orders): (&mut watch::Receiver<Option<StopMode>>, &mut mpsc::Receiver<TaskOrder>),
    listening: &mut ListeningTime,
) -> Result<NextStep, TaskError> {
    if let Some(limit) = &mut source.batch_limit {
        source.reader.limit_batch_rows(limit.next_rows());
    }
    let uid = source.uid.clone();
    let pauses_as_a_whole = source.pauses_as_a_whole();
    let (reader, cuts, is_paused) = (&mut source.reader, &source.cuts, source.is_paused);
    let mut event = pin!(async {
        match is_paused {
            true => std::future::pending().await,
            false => reader.next().await,
        }
    });
    // A split is not idle because nobody asks for its rows.
    let waiting = if is_paused { TaskActivity::BackPressured } else { TaskActivity::Idle };
    let failed = |error| TaskError::of_operator(&uid, &error);
    // Most events are available at once and need no timer.
    if let Poll::Ready(event) = poll_once(event.as_mut()).await {
        return event.map(NextStep::Event).map_err(failed);
    }
    let (clock, listening_since) = (runner.clock.clone(), runner.clock.monotonic());
    loop {
        let report_at = clock.monotonic() + listening.left();
        let wake_at = runner.deadline().map_or(report_at, |deadline| deadline.min(report_at));
        let wait = async {
            tokio::select! {
                biased;
                changed = stop.changed() => SourceWakeup::Stop(changed.is_ok()),
                Some(order) = orders.recv() => SourceWakeup::Order(order),
                event = &mut event => SourceWakeup::Event(event),
                () = cuts.due() => SourceWakeup::Cut,
                () = TaskRunner::wait_for_deadline(Some(wake_at), clock.as_ref()) => SourceWakeup::Timer,
            }
        };
        let woken = runner.counters.watch(waiting, wait).await;
        listen(runner, listening, (source.open_splits, &source.stall)).await?;
        // A shorter wait may be for the system behind the reader, and not for records.
        if is_paused || listening_since + SILENT_AFTER <= clock.monotonic() {
            source.pace.stand_aside();
        }
        source.start.follow(source.open_splits, &source.stall);
        let is_paused_still = is_ahead(runner) && pauses_as_a_whole || source.start.is_held();
        let is_aligned = runner.chain.splits_ahead().is_none_or(|ahead| *ahead == source.held_back)
            && is_paused_still == is_paused;
        match woken {
            SourceWakeup::Stop(true) => return Ok(NextStep::Stop),
            SourceWakeup::Order(order) => return Ok(NextStep::Order(order)),
            // The sender is gone: the attempt is being cancelled.
            SourceWakeup::Stop(false) => std::future::pending().await,
            SourceWakeup::Event(event) => return event.map(NextStep::Event).map_err(failed),
            SourceWakeup::Cut => return Ok(NextStep::Cut),
            SourceWakeup::Timer if !is_aligned => return Ok(NextStep::Alignment),
            SourceWakeup::Timer => runner.flush_due().await?,
        }
    }
}

enum SourceWakeup {
    Stop(bool),
    Order(TaskOrder),
    Event(weir_connector_api::Result<SourceEvent>),
    Cut,
    Timer,
}

async fn poll_once<F: Future>(mut future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
    std::future::poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use weir_connector_api::SystemClock;
    use weir_core::Value;

    use super::*;

    #[test]
    fn positions_of_many_splits_are_found_quickly() {
        let position = |split| Some(Value::Integer(i64::from(split)));
        let split = |n| Split { index: SplitIndex(n), description: Value::Null, position: None };
        let splits: Vec<Split> = (0..200_000).map(split).collect();
        let at = (0..200_000).rev().map(|n| SplitPosition {
            split: SplitIndex(n),
            position: position(n),
            is_finished: n % 2 == 0,
        });
        let (at, clock) = (at.collect::<Vec<_>>(), SystemClock::default());
        let began = weir_core::Clock::monotonic(&clock);
        let states = states(&splits, &at);
        let took = weir_core::Clock::monotonic(&clock) - began;
        assert!(took < Duration::from_secs(10), "{took:?}");
        assert!(states.iter().all(|state| state.position == position(state.index.0)));
        assert!(states.iter().all(|state| state.is_finished == (state.index.0 % 2 == 0)));
    }
}
