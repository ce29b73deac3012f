//! Decides which rows of one split are early, and so do not move its watermark (pure).
//!
//! The *lead* of a row is its event time less its arrival time. A row is *early* if its lead exceeds a
//! tolerance. In a simulation or in local time all rows have a lead. So a split has a *credit*, which
//! punctual rows raise and early rows use up. Without credit, time has come as far as the earliest of the
//! last rows. Once a split has been punctual, only a lead that keeps rising uses up its credit.
//!
//! **Invariant**: no single sender moves the time beyond its arrival. Successive rows of one sender count as
//! one. Following a lead wrongly loses rows, while following it late only delays results.
//!
//! Checkpoints keep only whether a split was punctual. [`CommonLead::resumed`] derives the rest from the
//! restored watermark.

use std::collections::VecDeque;

/// So many early rows must have reached a time before it is followed.
const WITNESS_COUNT: usize = 4;
/// The credit of a split without punctual rows.
const CREDIT_MIN: u32 = 8;
/// More than the reports that a few devices store while they are offline, or send alone in a night.
const CREDIT_MAX: u32 = 2048;
/// That of a restored split which is not known to be punctual. It may be in local time, and have been silent.
const CREDIT_RESUMED: u32 = 256;
/// The credit of a punctual row. An early row costs 1, so more than four in five must be early.
const CREDIT_PER_ROW: u32 = 4;
/// So many early rows use up credit after each rise of the lead.
const ROWS_PER_RISE: u32 = 64;
/// No time zone is further ahead.
const LEAP_MAX_US: i64 = 86_400_000_000;
/// Arrival times that span so much are not those of one backfill, whose rows may be much older.
const LIVE_AFTER_US: i64 = 60_000_000;

/// The times of a row. **Units**: microseconds.
#[derive(Clone, Copy, Debug)]
pub struct RowTimes {
    /// How far time has come with the row, unless it is early.
    pub reached_us: i64,
    /// When it arrived.
    pub arrival_us: i64,
    /// How far it is ahead of that.
    pub lead_us: i64,
    /// The hash of its sender's key; `None` if the job has no such key.
    pub sender: Option<u64>,
}

/// What follows from a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// Whether the row's own time is ignored.
    pub is_early: bool,
    /// How far time has come with the row; `i64::MIN` if it says nothing about that.
    pub reached_us: i64,
}

/// Early rows without a punctual row between them.
#[derive(Clone, Copy, Debug)]
struct EarlyRun {
    first_arrival_us: i64,
    /// How far time had come before the run.
    reached_before_us: i64,
}

/// Tells a simulation that overtakes the wall clock from wrong clocks, whose lead stays as it is.
#[derive(Clone, Copy, Debug, Default)]
struct Rise {
    lead_us: i64,
    rows_left: u32,
}

impl Rise {
    /// Notes an early row. Returns whether the lead has risen lately.
    fn goes_on(&mut self, lead_us: i64, tolerance_us: i64) -> bool {
        if lead_us - self.lead_us > tolerance_us {
            *self = Rise { lead_us, rows_left: ROWS_PER_RISE };
        }
        let has_risen = self.rows_left > 0;
        self.rows_left = self.rows_left.saturating_sub(1);
        has_risen
    }
}

/// Successive rows that are more than a day beyond the time that was followed.
#[derive(Clone, Copy, Debug, Default)]
struct Leap {
    rise: Rise,
    row_count: u32,
    last_sender: Option<u64>,
}

impl Leap {
    /// Notes one more. Returns whether a simulation has skipped ahead.
    fn is_confirmed_by(&mut self, row: RowTimes, tolerance_us: i64) -> bool {
        let is_other_sender = row.sender.is_none() || row.sender != self.last_sender;
        self.last_sender = row.sender;
        if is_other_sender && self.rise.goes_on(row.lead_us, tolerance_us) {
            self.row_count = self.row_count.saturating_add(1);
        }
        self.row_count >= CREDIT_MAX
    }
}

/// Whether the rows of a split have a lead in common, and how far they have come with it.
#[derive(Clone, Debug)]
pub struct CommonLead {
    tolerance_us: i64,
    credit: u32,
    /// How far time has come in the split.
    reached_us: i64,
    /// The greatest time that was followed, also in the splits before this one.
    followed_us: i64,
    /// The last early rows. No two neighbours have the same sender.
    witnesses: VecDeque<RowTimes>,
    run: Option<EarlyRun>,
    /// Present from when the split has its full credit until it has none.
    rise: Option<Rise>,
    leap: Option<Leap>,
}

impl CommonLead {
    /// That of a split which has had no rows.
    pub fn new(tolerance_us: i64) -> Self {
        CommonLead {
            tolerance_us,
            credit: CREDIT_MIN,
            reached_us: i64::MIN,
            followed_us: i64::MIN,
            witnesses: VecDeque::new(),
            run: None,
            rise: None,
            leap: None,
        }
    }

    /// That of a restored split whose time had come to `reached_us`, and whose next row arrived at
    /// `arrival_us`. The rows before arrived no later, so their lead was at least the difference.
    pub fn resumed(tolerance_us: i64, reached_us: i64, arrival_us: i64) -> Self {
        let credit = if reached_us - arrival_us > tolerance_us { 0 } else { CREDIT_RESUMED };
        CommonLead { credit, reached_us, followed_us: reached_us, ..CommonLead::new(tolerance_us) }
    }

    /// The same, for a split of which a checkpoint says whether it [was punctual](CommonLead::is_punctual).
    pub fn with_punctuality(self, was_punctual: bool) -> Self {
        if was_punctual {
            CommonLead { credit: CREDIT_MAX, rise: Some(Rise::default()), ..self }
        } else {
            self
        }
    }

    /// Whether only a lead that keeps rising would be followed.
    pub fn is_punctual(&self) -> bool {
        self.rise.is_some()
    }

    /// That of the split which follows this one, like the next file. Its rows may be older than these.
    pub fn inherited(self) -> Self {
        CommonLead { reached_us: i64::MIN, run: None, ..self }
    }

    /// Does at once what [`CommonLead::judge`] does with rows of which none is ahead of its arrival.
    #[inline]
    pub fn pass_punctual(&mut self, row_count: usize, reached_us: i64) {
        let gained = row_count.min(CREDIT_MAX as usize) as u32 * CREDIT_PER_ROW;
        self.credit = (self.credit + gained).min(CREDIT_MAX);
        if self.credit == CREDIT_MAX {
            self.rise = Some(Rise::default());
        }
        self.reached_us = self.reached_us.max(reached_us);
        self.run = None;
        self.leap = None;
    }

    /// Judges the next row, while the wall clock shows `now_us`.
    #[inline]
    pub fn judge(&mut self, row: RowTimes, now_us: i64) -> Verdict {
        if row.lead_us <= self.tolerance_us {
            self.pass_punctual(1, row.reached_us);
            return Verdict { is_early: false, reached_us: row.reached_us };
        }
        let verdict = match self.follow(row, now_us) {
            Some(reached_us) => Verdict { is_early: false, reached_us },
            None => Verdict { is_early: true, reached_us: self.time_by_arrival(row.arrival_us) },
        };
        self.reached_us = self.reached_us.max(verdict.reached_us);
        verdict
    }

    /// Counts a row with a lead. Returns how far time has come, if the split is ahead as a whole.
    #[inline]
    fn follow(&mut self, row: RowTimes, now_us: i64) -> Option<i64> {
        if row.arrival_us + row.lead_us <= now_us.max(self.followed_us).saturating_add(LEAP_MAX_US) {
            self.leap = None;
        } else {
            // Only a split that is ahead of the wall clock already can be a simulation that skips days.
            let may_skip = self.followed_us > now_us.saturating_add(self.tolerance_us);
            if !may_skip || !self.leap.get_or_insert_default().is_confirmed_by(row, self.tolerance_us) {
                return None;
            }
        }
        if row.sender.is_some() && self.witnesses.back().is_some_and(|last| last.sender == row.sender) {
            self.witnesses.pop_back();
        } else {
            if self.rise.as_mut().is_none_or(|rise| rise.goes_on(row.lead_us, self.tolerance_us)) {
                self.credit = self.credit.saturating_sub(1);
            }
            if self.witnesses.len() == WITNESS_COUNT {
                self.witnesses.pop_front();
            }
        }
        self.witnesses.push_back(row);
        if self.credit > 0 || self.witnesses.len() < WITNESS_COUNT {
            return None;
        }
        self.rise = None;
        let reached_us = self.witnesses.iter().map(|witness| witness.reached_us).min()?;
        self.followed_us = self.followed_us.max(reached_us);
        Some(reached_us)
    }

    /// While only wrong clocks report, time passes as their rows arrive. They hold no other split back.
    fn time_by_arrival(&mut self, arrival_us: i64) -> i64 {
        let begun = EarlyRun { first_arrival_us: arrival_us, reached_before_us: self.reached_us };
        let run = self.run.get_or_insert(begun);
        let passed_us = arrival_us - run.first_arrival_us;
        match run.reached_before_us {
            i64::MIN if passed_us < LIVE_AFTER_US => i64::MIN,
            i64::MIN => arrival_us,
            before_us => (before_us + passed_us).min(arrival_us),
        }
    }
}

#[cfg(test)]
mod tests;
