//! Reads the keys of one subtask through all their shards. Each shard is a lane with its own watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tracing::Instrument;
use weir_connector_api::source::FIRST_LANE;
use weir_connector_api::{
    OperatorError, ReaderContext, Reservation, Result, SourceEvent, SourceReader, Split, SplitPosition,
    SplitStart, Stall,
};
use weir_core::{Batch, SplitIndex, metric};
use weir_formats::Decode;

use crate::fetcher::{Fetched, Fetcher, PAGE_BYTES, Returned, Shared, Then};
use crate::frontier::{Claim, Cursor, Frontier, join};
use crate::page::{Decoded, Page};
use crate::source_settings::{RECORD_BYTES_MAX, SourceSettings, Start};
use crate::stream::{SLOW, Stream, time_text};

const RESERVED_BYTES: RangeInclusive<usize> = 6 << 20..=24 << 20;
/// A page is there in Base64 and decoded.
const BYTES_PER_PAGE: usize = 3 * PAGE_BYTES;
/// A shard whose answer takes longer is not known to be silent.
const OVERDUE: Duration = Duration::from_millis(500);
const SHARED_LAG_MAX_MS: i64 = 60_000;

fn lane(shard: u32) -> SplitIndex {
    SplitIndex(FIRST_LANE.0 + shard)
}

/// A shard that is being read.
struct Lane {
    /// Until when it counts as having no unread records. Only then can it become idle.
    quiet_until: Duration,
    /// The time up to which it is read, since its first answer.
    reached_ms: i64,
    /// When a request last found no more records. **Units**: microseconds since 1970.
    caught_up_unix_us: Option<i64>,
}

struct OpenPage {
    page: Page,
    shard: u32,
    is_prepared: bool,
    after: Cursor,
    then: Then,
    _memory: OwnedSemaphorePermit,
}

struct Reader {
    shared: Arc<Shared>,
    context: ReaderContext,
    decoder: Box<dyn Decode>,
    stall: Stall,
    /// After what was emitted.
    frontier: Frontier,
    lanes: BTreeMap<u32, Lane>,
    /// Shards that were read to their end, and hold the watermark until their children have lanes.
    ended: BTreeSet<u32>,
    /// Shards that a child waits for. They are never held back: an ended one may be what they are ahead of.
    awaited: BTreeSet<u32>,
    held: BTreeSet<SplitIndex>,
    parked: Vec<Fetcher>,
    fetching: JoinSet<Result<Returned>>,
    open: Option<OpenPage>,
    finished_count: usize,
    _memory: Reservation,
}

pub fn open(settings: SourceSettings, context: ReaderContext) -> Result<Box<dyn SourceReader>> {
    let (Some(origin), frontier) = join(&context.splits)? else {
        return Ok(Box::new(WithoutSplits { is_bounded: settings.is_bounded }));
    };
    let mut decoder = settings.format.decoder(&settings.values, &context, RECORD_BYTES_MAX)?;
    decoder.set_schema_versions(origin.schema_versions.clone());
    let memory = context.memory.reserve(RESERVED_BYTES);
    let stream = Stream::new(&settings.address, Arc::clone(&context.clock))?;
    let shared = Shared {
        stream,
        settings,
        origin,
        gauges: context.gauges.clone(),
        pages: Arc::new(Semaphore::new(memory.bytes() / BYTES_PER_PAGE)),
        summary: None.into(),
        first_arrivals: Default::default(),
    };
    if let (Start::Earliest, Some(start_ms)) = (shared.settings.start, shared.origin.start_ms)
        && frontier.0.values().all(|claim| claim.least() == Cursor::before_all(start_ms))
    {
        shared.warn(&format!(
            "the job leaves out any records of '{}' before {}, which were about to expire at its submission: \
             to read all of a full stream, raise its retention period first",
            shared.origin.stream,
            time_text(start_ms)
        ));
    }
    let mut reader = Reader {
        shared: Arc::new(shared),
        context,
        stall: decoder.stall(),
        decoder,
        frontier,
        lanes: BTreeMap::new(),
        ended: BTreeSet::new(),
        awaited: BTreeSet::new(),
        held: BTreeSet::new(),
        parked: Vec::new(),
        fetching: JoinSet::new(),
        open: None,
        finished_count: 0,
        _memory: memory,
    };
    reader.update_lanes();
    Ok(Box::new(reader))
}

impl Reader {
    fn claim(&mut self, shard: u32) -> &mut Claim {
        self.frontier.0.get_mut(&shard).expect("a shard is claimed until its last page is closed")
    }

    /// Begins the shards whose turn has come, and then lets their parents go.
    fn update_lanes(&mut self) {
        let waits = self.frontier.waits();
        for (number, claim) in &self.frontier.0 {
            if !self.lanes.contains_key(number) && waits.iter().all(|(_, later)| later.number != *number) {
                let reached_ms = self.shared.stream.now_ms();
                let opened = Lane { quiet_until: Duration::ZERO, reached_ms, caught_up_unix_us: None };
                self.lanes.insert(*number, opened);
                self.parked.push(Fetcher::new(&self.shared, claim));
                self.stall.open_lane(lane(*number));
                self.show(metric::PARTITION_SPLIT, *number, lane(*number).0.into());
            }
        }
        for number in
            self.ended.extract_if(.., |ended| waits.iter().all(|(_, later)| !later.parents.contains(ended)))
        {
            self.stall.close_lane(lane(number));
            self.context.gauges.remove(&[("partition", &number.to_string())]);
        }
        self.awaited = waits.iter().map(|(earlier, _)| earlier.number).collect();
        self.tell_backlog();
    }

    fn tell_backlog(&self) {
        let now = self.context.clock.monotonic();
        let behind = self.lanes.iter().filter(|(_, lane)| lane.quiet_until <= now).map(|(number, _)| number);
        self.stall.set_backlogged(behind.chain(&self.ended).copied().map(lane));
    }

    fn show(&self, metric: &'static str, shard: u32, value: f64) {
        let labels = [("topic", self.shared.origin.stream.as_str()), ("partition", &shard.to_string())];
        self.context.gauges.set(metric, &labels, value);
    }

    /// `behind_ms` is `None` after a failure, by which the lag grows.
    fn note_lag(&mut self, fetcher: &Fetcher, behind_ms: Option<i64>) {
        let (shard, overdue) =
            (fetcher.shard.number, fetcher.due.max(self.context.clock.monotonic()) + OVERDUE);
        let quiet_until = if behind_ms == Some(0) { overdue } else { Duration::ZERO };
        let (now_ms, Some(lane)) = (self.shared.stream.now_ms(), self.lanes.get_mut(&shard)) else { return };
        let lag_ms = behind_ms.unwrap_or(now_ms - lane.reached_ms);
        lane.quiet_until = quiet_until;
        lane.reached_ms = now_ms - lag_ms;
        self.show(metric::RECORDS_LAG_MS, shard, lag_ms as f64);
        self.tell_backlog();
        if behind_ms.is_none() && lag_ms > SHARED_LAG_MAX_MS && self.claim(shard).reader_count() > 1 {
            let text = format!(
                "since a merge, several subtasks share the throughput of shard {shard}, and are behind: stop \
                 and resume the job to divide the shards anew"
            );
            self.context.gauges.warn(SLOW, &text);
        }
    }

    /// A shard had no more records at this time. The reader is caught up as far as all its shards are.
    fn note_caught_up(&mut self, shard: u32, caught_up_ms: i64) {
        if let Some(lane) = self.lanes.get_mut(&shard) {
            lane.caught_up_unix_us = Some(caught_up_ms * 1000);
        }
        let least = self.lanes.values().map(|lane| lane.caught_up_unix_us).min().flatten();
        if let Some(unix_us) = least.filter(|_| self.lanes.len() == self.frontier.0.len()) {
            self.stall.set_caught_up(unix_us);
        }
    }

    fn start_fetches(&mut self) {
        let may_go = |fetcher: &mut Fetcher| {
            !self.held.contains(&lane(fetcher.shard.number)) || self.awaited.contains(&fetcher.shard.number)
        };
        for fetcher in self.parked.extract_if(.., may_go) {
            self.fetching.spawn(fetcher.fetch().in_current_span());
        }
    }

    fn receive(&mut self, (fetcher, fetched): Returned) {
        let shard = fetcher.shard.number;
        self.note_lag(&fetcher, fetched.as_ref().map(|(fetched, _)| fetched.behind_ms));
        let Some((Fetched { from, records, then, .. }, memory)) = fetched else {
            return self.parked.push(fetcher);
        };
        let claim = &self.frontier.0[&shard];
        // A boundary that has moved can bring more keys to a shard that is being read.
        if claim.least() < from {
            return self.parked.push(Fetcher::new(&self.shared, claim));
        }
        let (page, after) = (Page::new(records, claim, &self.shared.settings), fetcher.cursor.clone());
        // The time of the request counts: under back pressure, its answer may have waited for long.
        if page.is_done() && after.caught_up_ms > 0 && matches!(then, Then::More) {
            self.note_caught_up(shard, after.caught_up_ms);
        }
        self.parked.extend(matches!(then, Then::More).then_some(fetcher));
        self.open = Some(OpenPage { page, shard, is_prepared: false, after, then, _memory: memory });
    }

    fn close(&mut self, OpenPage { shard, after, then, .. }: OpenPage) {
        self.claim(shard).advance(&after);
        match then {
            Then::More => return,
            Then::End => {}
            Then::Children(shards, safe_ms) => {
                for (keys, _) in std::mem::take(&mut self.claim(shard).pieces) {
                    self.frontier.enter(&keys, &shards, safe_ms).expect("they cover the whole shard");
                }
            }
        }
        self.frontier.0.remove(&shard);
        self.lanes.remove(&shard);
        self.ended.insert(shard);
        self.update_lanes();
    }

    async fn decode(&mut self) -> Result<Option<SourceEvent>> {
        let Some(open) = &mut self.open else { return Ok(None) };
        if !open.is_prepared {
            self.decoder.prepare(&open.page.block).await?;
            open.is_prepared = true;
        }
        let (shard, page) = (open.shard, &mut open.page);
        let (decoded, after) = page.decode(self.decoder.as_mut(), self.context.batch_rows.max(1))?;
        let event = match decoded {
            Decoded::Bad(bad) => (!bad.is_empty()).then_some(SourceEvent::Bad(bad)),
            Decoded::Rows(rows, of_rows) => {
                let rows = page.with_metadata(rows, &of_rows, &self.shared.settings)?;
                let batch = Batch::of_split(rows, lane(shard), self.context.clock.wall_unix_us());
                let provenance = self.context.notes_provenance.then(|| page.provenance(&of_rows));
                let arrival_times = page.arrival_times(&of_rows);
                Some(SourceEvent::Batch(Batch { provenance, ..batch }.with_arrival_times(arrival_times)))
            }
        };
        self.claim(shard).advance(&after);
        Ok(event)
    }
}

#[async_trait]
impl SourceReader for Reader {
    async fn next(&mut self) -> Result<SourceEvent> {
        loop {
            self.start_fetches();
            if let Some(done) = self.open.take_if(|open| open.page.is_done()) {
                self.close(done);
            } else if self.open.is_some() {
                if let Some(event) = self.decode().await? {
                    return Ok(event);
                }
            } else if !self.fetching.is_empty() {
                self.tell_backlog();
                if let Ok(Some(joined)) = tokio::time::timeout(OVERDUE, self.fetching.join_next()).await {
                    self.receive(joined.map_err(|_| OperatorError::internal("a fetch panicked"))??);
                }
            } else if !self.frontier.0.is_empty() || !self.shared.settings.is_bounded {
                if self.frontier.0.is_empty() {
                    // A reader without shards lacks no record, however late it gets.
                    self.stall.set_caught_up(i64::MAX);
                }
                // The task calls again when it holds other shards back.
                return std::future::pending().await;
            } else {
                let split = self.context.splits.get(self.finished_count);
                self.finished_count += 1;
                return Ok(
                    split.map_or(SourceEvent::EndOfInput, |split| SourceEvent::SplitFinished(split.index))
                );
            }
        }
    }

    /// The first split gets all keys, so that they stay together until they are divided anew.
    fn positions(&self) -> Result<Vec<SplitPosition>> {
        let mut frontier = self.frontier.clone();
        let position = |(number, split): (usize, &Split)| SplitPosition {
            split: split.index,
            position: Some(self.shared.origin.store(std::mem::take(&mut frontier))),
            is_finished: number < self.finished_count,
        };
        Ok(self.context.splits.iter().enumerate().map(position).collect())
    }

    fn limit_batch_rows(&mut self, rows: usize) {
        self.context.batch_rows = rows;
    }

    fn stall(&self) -> Stall {
        self.stall.clone()
    }

    fn split_start(&self, _split: &Split) -> SplitStart {
        SplitStart::LaterInTime
    }

    fn hold_back(&mut self, lanes: &BTreeSet<SplitIndex>) {
        self.held.clone_from(lanes);
    }

    fn can_hold_back(&self) -> bool {
        true
    }
}

/// The reader of a subtask beyond the number of shards.
struct WithoutSplits {
    is_bounded: bool,
}

#[async_trait]
impl SourceReader for WithoutSplits {
    async fn next(&mut self) -> Result<SourceEvent> {
        if self.is_bounded { Ok(SourceEvent::EndOfInput) } else { std::future::pending().await }
    }

    fn stall(&self) -> Stall {
        let stall = Stall::default();
        stall.set_caught_up(i64::MAX);
        stall
    }

    fn positions(&self) -> Result<Vec<SplitPosition>> {
        Ok(Vec::new())
    }
}
