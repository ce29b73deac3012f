//! What is kept of one key: its rows from the oldest open start on, and how far the search has come in them
//! (pure). All parts of the matcher use it. It does not know the values of rows.
//!
//! ```text
//! first          front                  begun            end
//!   | for PREV   | starts that were begun | not yet begun |   waiting (only with emit_early)
//! ```
//! Every row is a start: a match may begin at it. Starts are settled in order, at the front. Only the rows
//! and the front are state; the rest is found again by searching from the front.

use std::collections::{BTreeMap, VecDeque};

use weir_graph::pattern::Variables;

use super::program::Program;
use super::rounds::{Run, Runs};
use super::values::Values;

/// Where a row stands among those of its key. Positions count from 1.
pub(super) type Position = u64;

/// The time of a start that is not decided yet.
pub(super) const OPEN: i64 = i64::MAX;

/// The first row of a match: its time, and how many rows of its key with this time came before it.
pub(super) type MatchId = (i64, u32);

#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) time: i64,
    /// The variables whose conditions it meets, and those whose conditions read the match.
    pub(super) fits: Variables,
    /// Where its values are.
    pub(super) slot: u32,
    /// How many rows of its key with the same time came before it. Only counted for provisional matches.
    pub(super) tie: u32,
    /// Whether its key had no row in the time to live before it.
    pub(super) follows_pause: bool,
    /// Whether it is in a match. Only noted where unmatched rows are shown.
    pub(super) is_matched: bool,
    pub(super) start: Start,
}

/// What is known of the matches that begin at a row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    /// When no other match of it was possible any more, or [`OPEN`].
    pub(super) decided_at: i64,
    /// The position after its best match so far; 0 without one.
    pub(super) end: Position,
    /// A later start whose fate it shares, for all rows from `joined_at` on; 0 without one.
    pub(super) leader: Position,
    pub(super) joined_at: Position,
}

impl Start {
    pub(super) const NEW: Start = Start { decided_at: OPEN, end: 0, leader: 0, joined_at: 0 };
}

impl Row {
    pub(super) fn new(time: i64, fits: Variables, slot: u32) -> Self {
        Row { time, fits, slot, tie: 0, follows_pause: false, is_matched: false, start: Start::NEW }
    }
}

/// What a match finds at a position after its last row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sight {
    /// A row, with its time.
    Row(i64),
    /// No row that it could take; that was certain at this time.
    Closed(i64),
    /// Nothing yet.
    Unknown,
}

pub(super) struct Partition {
    pub(super) rows: VecDeque<Row>,
    pub(super) first: Position,
    pub(super) front: Position,
    pub(super) begun: Position,
    /// The time of the newest row, also when it is no longer kept.
    pub(super) newest: i64,
    /// The latest time at which a settled start was decided.
    pub(super) settled_at: i64,
    /// Matches since the last pause.
    pub(super) match_count: i64,
    /// No more starts than this are open.
    pub(super) open_bound: usize,
    /// Where no condition reads the match: the states of each group of starts, with its leader.
    pub(super) groups: Vec<(Position, u32)>,
    /// Otherwise: the starts that are open, and those that have a result and are not at the front yet.
    pub(super) runs: Runs,
    pub(super) decided: VecDeque<Box<Run>>,
    /// The search was to its end and then forgotten. It had shown that time alone gives no result.
    pub(super) is_quiet: bool,
    /// Rows ahead of the watermark, in order.
    pub(super) waiting: VecDeque<Row>,
    /// Provisional matches that were emitted, with the hash of their row.
    pub(super) announced: BTreeMap<MatchId, u64>,
}

impl Default for Partition {
    fn default() -> Self {
        Partition {
            rows: VecDeque::new(),
            first: 1,
            front: 1,
            begun: 1,
            newest: i64::MIN,
            settled_at: i64::MIN,
            match_count: 0,
            open_bound: 0,
            groups: Vec::new(),
            runs: Vec::new(),
            decided: VecDeque::new(),
            is_quiet: false,
            waiting: VecDeque::new(),
            announced: BTreeMap::new(),
        }
    }
}

/// So many keys are fetched at once.
pub(super) const PREFETCHED_KEYS: usize = 64;

/// Reads some partitions and their first rows, so that their cache misses overlap.
fn prefetch(partitions: &[Partition], ids: &[u32]) {
    let all = || ids.iter().map(|id| &partitions[*id as usize]);
    let words = all().map(|of| of.rows.len() ^ of.decided.len() ^ of.announced.len() ^ of.open_bound);
    std::hint::black_box(words.fold(0, |all, word| all ^ word));
    std::hint::black_box(
        all().filter_map(|of| of.rows.front()).fold(0, |all, row| all ^ row.time ^ i64::from(row.slot)),
    );
}

/// The same for the next keys of a loop that has come to `index`.
#[inline]
pub(super) fn prefetch_from(partitions: &[Partition], ids: &[u32], index: usize) {
    if index.is_multiple_of(PREFETCHED_KEYS) {
        prefetch(partitions, &ids[index..ids.len().min(index + PREFETCHED_KEYS)]);
    }
}

/// The same with the rows of their next starts, and the values of those.
pub(super) fn prefetch_starts(partitions: &[Partition], ids: &[u32], values: &Values) {
    const ROWS_MAX: usize = 1024;
    prefetch(partitions, ids);
    let mut slots = Vec::with_capacity(ROWS_MAX);
    for partition in ids.iter().map(|id| &partitions[*id as usize]) {
        let count = ROWS_MAX.min((partition.end() - partition.begun) as usize);
        slots.extend(partition.rows_from(partition.begun, count).map(|row| row.slot));
    }
    values.prefetch(&slots);
}

impl Partition {
    /// The position of the next row.
    #[inline]
    pub(super) fn end(&self) -> Position {
        self.first + self.rows.len() as u64
    }

    #[inline]
    pub(super) fn row(&self, position: Position) -> &Row {
        &self.rows[(position - self.first) as usize]
    }

    #[inline]
    pub(super) fn row_mut(&mut self, position: Position) -> &mut Row {
        &mut self.rows[(position - self.first) as usize]
    }

    #[inline]
    pub(super) fn rows_from(
        &self,
        position: Position,
        count: usize,
    ) -> impl ExactSizeIterator<Item = &Row> + Clone {
        let index = (position - self.first) as usize;
        self.rows.range(index..index + count)
    }

    /// Adds the next row in the order of event time. Returns its position.
    #[inline]
    pub(super) fn push(&mut self, row: Row, program: &Program) -> Position {
        let follows_pause = row.time >= program.pattern.expires_at(self.newest);
        // Where there are many keys, most of them never get a second row.
        if self.rows.capacity() == 0 {
            self.rows = VecDeque::with_capacity(1);
        }
        self.rows.push_back(Row { follows_pause, ..row });
        (self.newest, self.is_quiet) = (row.time, false);
        self.open_bound += 1;
        self.end() - 1
    }

    /// Adds a row that is ahead of the watermark.
    pub(super) fn hold(&mut self, row: Row) {
        let index = self.waiting.partition_point(|waiting| waiting.time <= row.time);
        let before = index.checked_sub(1).map(|before| &self.waiting[before]);
        let tie = before.filter(|before| before.time == row.time).map_or(0, |before| before.tie + 1);
        self.waiting.insert(index, Row { tie, ..row });
        // It may go on with an open start, also if one watermark passes both it and the end of that start.
        self.is_quiet = false;
    }

    /// The same rows, of which the search knows nothing yet.
    pub(super) fn rewound(&self) -> Partition {
        Partition {
            rows: self.rows.iter().map(|row| Row { start: Start::NEW, ..*row }).collect(),
            begun: self.front,
            groups: Vec::new(),
            runs: Vec::new(),
            decided: VecDeque::new(),
            waiting: self.waiting.clone(),
            announced: self.announced.clone(),
            ..*self
        }
    }

    /// Forgets what the search knows of the open starts. It has no runs any more.
    #[inline]
    pub(super) fn rewind(&mut self) {
        (self.front..self.begun).for_each(|position| self.row_mut(position).start = Start::NEW);
        self.begun = self.front;
    }

    /// Settles all starts without a search, if it is known that their time has run out without a result.
    #[inline]
    pub(super) fn pass_if_quiet(&mut self, clock: i64, program: &Program) {
        let is_over = program.pattern.within.is_some_and(|within| self.newest + (within - 1) <= clock);
        if self.is_quiet && is_over && !program.numbers_matches {
            (self.front, self.begun) = (self.end(), self.end());
        }
    }

    /// Whether a search is of no use, because there is no start, or one that can only wait for a second row.
    /// Where there are many keys, most of them are so.
    #[inline]
    pub(super) fn rest_if_alone(&mut self, clock: i64, program: &Program) -> bool {
        let (front, end) = (self.front, self.end());
        let waits = || {
            program.needs_second_row
                && program.automaton.states[0].edges.iter().any(|edge| edge.takes(self.row(front).fits))
                && self.sight((front, front), clock, program) == Sight::Unknown
        };
        let has_runs = self.runs.capacity() + self.decided.capacity() > 0;
        let rests = self.begun == front && !has_runs && (front == end || (front + 1 == end && waits()));
        if rests {
            self.is_quiet = self.waiting.is_empty();
        }
        rests
    }

    /// The first time that is too late for a match from `start` that has come as far as the row `last`.
    #[inline]
    fn deadline(&self, start: Position, last: Position, program: &Program) -> i64 {
        match program.pattern.within {
            Some(within) => self.row(start).time + within,
            None => program.pattern.expires_at(self.row(last).time),
        }
    }

    /// What a match from `start` finds after the row `last`, when all rows up to `clock` have come.
    #[inline]
    pub(super) fn sight(&self, (start, last): (Position, Position), clock: i64, program: &Program) -> Sight {
        let deadline = self.deadline(start, last, program);
        match self.rows.get((last + 1 - self.first) as usize) {
            Some(row) if row.time < deadline => Sight::Row(row.time),
            None if deadline - 1 > clock => Sight::Unknown,
            // The end of the input has no time that a result could carry.
            _ if deadline == i64::MAX => Sight::Closed(self.row(last).time),
            _ => Sight::Closed(deadline),
        }
    }

    /// When the `count` rows after `last` were there, or known not to come; `None` if they still may.
    #[inline]
    pub(super) fn sees_ahead(
        &self,
        (start, last): (Position, Position),
        count: u32,
        clock: i64,
        program: &Program,
    ) -> Option<i64> {
        let mut seen_at = self.row(last).time;
        for last in last..last + u64::from(count) {
            match self.sight((start, last), clock, program) {
                Sight::Row(time) => seen_at = time,
                Sight::Closed(time) => return Some(time),
                Sight::Unknown => return None,
            }
        }
        Some(seen_at)
    }

    /// The row that is `shift` rows after another one, if a match from `start` can see it.
    #[inline]
    pub(super) fn shifted(
        &self,
        start: Position,
        from: Position,
        shift: i32,
        program: &Program,
    ) -> Option<&Row> {
        let to =
            from.checked_add_signed(i64::from(shift)).filter(|to| (self.first..self.end()).contains(to))?;
        let is_cut_off = (from.min(to)..from.max(to)).any(|position| self.row(position + 1).follows_pause)
            || (shift > 0 && self.row(to).time >= self.deadline(start, to, program));
        (!is_cut_off).then(|| self.row(to))
    }

    /// Frees the rows that no match can read any more, when all rows up to `clock` have come.
    pub(super) fn trim(&mut self, clock: i64, values: &mut Values, program: &Program) {
        let is_forgotten = self.front == self.end() && program.pattern.expires_at(self.newest) - 1 <= clock;
        if is_forgotten || !program.numbers_matches {
            self.match_count = 0;
        }
        let before_front = (self.front - self.first) as usize;
        let count = before_front.saturating_sub(if is_forgotten { 0 } else { program.lookback as usize });
        self.rows.drain(..count).for_each(|row| values.release(row.slot));
        self.first += count as u64;
        if self.rows.capacity() > 4 * self.rows.len().max(4) {
            self.rows.shrink_to(2 * self.rows.len());
            self.decided.shrink_to_fit();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.waiting.is_empty() && self.announced.is_empty() && self.match_count == 0
    }

    /// The time at which something changes without a new row.
    pub(super) fn due(&self, program: &Program) -> Option<i64> {
        let own = if self.front < self.end() {
            Some(self.deadline(self.front, self.end() - 1, program) - 1)
        } else {
            let remembers = !self.rows.is_empty() || self.match_count > 0;
            remembers.then(|| program.pattern.expires_at(self.newest) - 1)
        };
        own.into_iter().chain(self.waiting.front().map(|row| row.time)).min()
    }

    /// The time at which nothing is left of it, unless a new row comes.
    pub(super) fn expiry(&self, program: &Program) -> i64 {
        if self.is_empty() {
            return i64::MIN;
        }
        let remembers = program.lookback > 0 || program.numbers_matches;
        let newest = self.waiting.back().map_or(self.newest, |row| row.time);
        match program.pattern.within.filter(|_| !remembers) {
            Some(within) => newest.saturating_add(within - 1),
            None => program.pattern.expires_at(newest) - 1,
        }
    }

    /// Whether time alone may make it emit something.
    pub(super) fn may_emit(&self, program: &Program) -> bool {
        if self.is_quiet || self.front == self.end() {
            return !self.waiting.is_empty();
        }
        let open = || self.rows.range((self.front - self.first) as usize..);
        let has_match = self.runs.iter().any(|run| run.may_emit()) || open().any(|row| row.start.end > 0);
        let is_unsure = program.emits_without_match || self.begun < self.end() || !self.decided.is_empty();
        !self.waiting.is_empty() || has_match || is_unsure
    }

    /// Bytes that it holds besides itself and the values of its rows.
    pub(super) fn heap_bytes(&self) -> usize {
        const ANNOUNCED_BYTES: usize = 64;
        let open: usize = self.runs.iter().map(|run| run.size_bytes()).sum();
        let decided = self.decided.front().map_or(0, |run| run.size_bytes() * self.decided.len());
        (self.rows.capacity() + self.waiting.capacity()) * size_of::<Row>()
            + self.groups.capacity() * size_of::<(Position, u32)>()
            + (self.runs.capacity() + self.decided.capacity()) * size_of::<Box<Run>>()
            + self.announced.len() * ANNOUNCED_BYTES
            + open
            + decided
    }
}
