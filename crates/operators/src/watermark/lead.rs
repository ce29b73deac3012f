//! Decides which rows of one split are early, and so do not move its watermark (pure).
//!
//! The *lead* of a row is its event time less its arrival time. A right clock gives no positive lead. A row
//! is *early* if its lead exceeds the split's *common lead* by more than a tolerance.
//!
//! | Stream | Its leads | Common lead |
//! |---|---|---|
//! | Live, or a replay | At most 0 | 0 |
//! | In local time | Steady | That offset |
//! | A simulation, or one with wrong arrival times | Rising | The greatest so far, with room for a step |
//!
//! The common lead has a *credit*, which rows that agree with it raise and early rows use up. Without credit,
//! the split adopts the lead of its early rows. Adopting a lead wrongly loses rows, while adopting it late
//! only delays results, so a lead that has been steady gets much credit. A sender that is alone with its lead
//! uses up none, if the job has a key by which that can be seen.
//!
//! Checkpoints keep only the punctual senders. [`CommonLead::resumed`] derives the rest from the restored
//! watermark.

use std::collections::VecDeque;

/// The credit of a lead that has not been steady: so many early rows in a row replace it.
const CREDIT_MIN: u32 = 8;
/// More than the reports that a few devices store while they are offline, or send alone in a night.
const CREDIT_MAX: u32 = 2048;
/// A restore cannot tell a punctual split from one in local time that has been silent for long.
const CREDIT_RESUMED: u32 = 256;
/// The credit of an agreeing row. An early row costs 1, so more than four in five must be early.
const CREDIT_PER_ROW: u32 = 4;
/// The cost of an early row whose lead keeps rising, as when a simulation overtakes the wall clock.
const RISING_COST: u32 = 16;
/// A lead is steady when it has not risen in so much arrival time.
const STEADY_AFTER_US: i64 = 60_000_000;
/// The greatest leap of a simulation that is believed without further rows.
const LEAP_MAX_US: i64 = 7 * 86_400_000_000;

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

/// Early rows without another row between them.
#[derive(Clone, Copy, Debug)]
struct EarlyRun {
    first: RowTimes,
    /// How far time had come before the run.
    reached_before_us: i64,
    /// The greatest lead that the run has risen to without a leap, and the rows with such leads.
    top_lead_us: i64,
    row_count: u32,
    /// Whether the lead of its last row has risen as that of a simulation does.
    is_rising: bool,
}

impl EarlyRun {
    fn new(first: RowTimes, reached_before_us: i64) -> Self {
        EarlyRun { first, reached_before_us, top_lead_us: first.lead_us, row_count: 0, is_rising: false }
    }
}

/// The lead that the rows of a split have in common.
#[derive(Clone, Debug)]
pub struct CommonLead {
    tolerance_us: i64,
    /// 0 in a punctual split.
    lead_us: i64,
    /// The greatest rise of `lead_us` since it was last steady, and the arrival time of the last rise.
    step_us: i64,
    rose_at_us: i64,
    credit: u32,
    /// While `lead_us` is positive: by how many the recent rows without a lead outnumber the others.
    punctual_excess: u32,
    /// How far time has come in the split.
    reached_us: i64,
    /// The newest early rows that agreeing rows have not outweighed.
    early_rows: VecDeque<RowTimes>,
    run: Option<EarlyRun>,
    /// The first senders of rows that were not early. Of two, one is not the sender of an early row.
    agreeing_senders: [Option<u64>; 2],
    /// When the split's first row arrived; `i64::MIN` if that is not known.
    began_at_us: i64,
}

impl CommonLead {
    /// That of a split which has had no rows.
    pub fn new(tolerance_us: i64) -> Self {
        CommonLead {
            tolerance_us,
            lead_us: 0,
            step_us: 0,
            rose_at_us: 0,
            credit: CREDIT_MIN,
            punctual_excess: 0,
            reached_us: i64::MIN,
            early_rows: VecDeque::new(),
            run: None,
            agreeing_senders: [None; 2],
            began_at_us: i64::MIN,
        }
    }

    /// That of a split whose first row arrived at `arrival_us`.
    pub fn beginning_at(tolerance_us: i64, arrival_us: i64) -> Self {
        CommonLead { began_at_us: arrival_us, ..CommonLead::new(tolerance_us) }
    }

    /// That of a restored split whose time had come to `reached_us`, and whose next row arrived at
    /// `arrival_us`. The rows before arrived no later, so their lead was at least the difference.
    pub fn resumed(tolerance_us: i64, reached_us: i64, arrival_us: i64) -> Self {
        let fresh = CommonLead { reached_us, ..CommonLead::new(tolerance_us) };
        match reached_us - arrival_us {
            lead_us if lead_us > tolerance_us => CommonLead { lead_us, rose_at_us: arrival_us, ..fresh },
            _ => CommonLead { credit: CREDIT_RESUMED, ..fresh },
        }
    }

    /// That of the split which follows this one, like the next file. Its rows may be older than these.
    pub fn inherited(mut self) -> Self {
        self.early_rows.iter_mut().for_each(|row| row.reached_us = i64::MIN);
        CommonLead { reached_us: i64::MIN, run: None, ..self }
    }

    /// Whether the split's rows have no lead in common.
    pub fn is_punctual(&self) -> bool {
        self.lead_us == 0
    }

    /// Whether [`CommonLead::note_sender`] can tell it anything new.
    pub fn lacks_senders(&self) -> bool {
        self.agreeing_senders[1].is_none()
    }

    /// The first senders of rows that were not early, if the split is punctual.
    pub fn punctual_senders(&self) -> Vec<u64> {
        self.agreeing_senders.iter().flatten().copied().filter(|_| self.is_punctual()).collect()
    }

    /// A row of this sender was not early.
    pub fn note_sender(&mut self, sender: Option<u64>) {
        match &mut self.agreeing_senders {
            [first @ None, _] => *first = sender,
            [first, second @ None] if *first != sender => *second = sender,
            _ => {}
        }
    }

    /// Does at once what [`CommonLead::judge`] does with rows of a punctual split of which none is early.
    pub fn pass_punctual(&mut self, row_count: usize, reached_us: i64) {
        self.add_credit(row_count.min(CREDIT_MAX as usize) as u32, CREDIT_MAX);
        self.reached_us = self.reached_us.max(reached_us);
    }

    /// Judges the next row.
    #[inline]
    pub fn judge(&mut self, row: RowTimes) -> Verdict {
        let verdict = if row.lead_us <= self.limit_us() {
            self.note_agreeing(row);
            Verdict { is_early: false, reached_us: row.reached_us }
        } else {
            self.judge_early(row)
        };
        self.reached_us = self.reached_us.max(verdict.reached_us);
        verdict
    }

    /// Whether the split ends in early rows that [`CommonLead::settle`] would believe.
    pub fn is_unsettled(&self) -> bool {
        let Some(run) = self.run else { return false };
        let is_one_sender = self.early_rows.iter().all(|row| row.sender == run.first.sender);
        let is_contradicted = is_one_sender && self.is_contradicted(run.first);
        if !self.is_punctual() {
            // A stream in local time does not rise, so there a single early row is that of a wrong clock.
            let is_simulation = self.step_us > 0 || (self.early_rows.len() > 1 && !is_contradicted);
            return self.credit <= CREDIT_MIN && is_simulation;
        }
        if is_contradicted {
            return false;
        }
        let times = || self.early_rows.iter().map(|row| row.arrival_us + row.lead_us);
        if self.credit >= CREDIT_MIN {
            // A simulation has overtaken the wall clock. Unlike real senders, it wrote the split at once.
            let is_written_at_once = run.first.arrival_us.saturating_sub(self.began_at_us) < STEADY_AFTER_US;
            let is_in_order = run.row_count >= CREDIT_MIN && times().is_sorted();
            return is_written_at_once && run.is_rising && is_in_order;
        }
        // Rows of one moment, or of one sender far ahead, may be those of a wrong clock that reported first.
        let span_us = times().max().zip(times().min()).map_or(0, |(greatest, least)| greatest - least);
        let is_lone_leap = is_one_sender && run.first.sender.is_some() && run.first.lead_us > LEAP_MAX_US;
        span_us > self.tolerance_us && !is_lone_leap
    }

    /// Whether something else than its sender speaks against an early row: the rows of another sender, or
    /// the time that a punctual split has reached, which a restore keeps.
    fn is_contradicted(&self, row: RowTimes) -> bool {
        let Some(sender) = row.sender else { return false };
        let is_leap = self.is_punctual() && self.reached_us > i64::MIN && row.lead_us > LEAP_MAX_US;
        is_leap || self.agreeing_senders.iter().flatten().any(|other| *other != sender)
    }

    /// Whether an early row adds nothing to those of its sender: it follows one of them, or it has a lead
    /// that only they have, as when several wrong clocks report in turn.
    fn repeats_its_sender(&self, row: RowTimes) -> bool {
        let previous = self.early_rows.back().filter(|_| self.run.is_some());
        if previous.is_some_and(|previous| previous.sender == row.sender) {
            return true;
        }
        let has_same_lead = |other: &&RowTimes| (other.lead_us - row.lead_us).abs() <= self.tolerance_us;
        let mut alike = self.early_rows.iter().filter(has_same_lead).peekable();
        alike.peek().is_some() && alike.all(|other| other.sender == row.sender)
    }

    /// No more rows come for now. A simulation is believed without them, or its last windows would stay
    /// open. Returns how far time has come by that.
    pub fn settle(&mut self) -> Option<i64> {
        if !self.is_unsettled() {
            return None;
        }
        while let Some(next) = self.early_rows.iter().min_by_key(|row| row.lead_us).copied()
            && (self.is_punctual() || next.lead_us - self.lead_us <= LEAP_MAX_US)
        {
            self.adopt(next);
        }
        self.run = None;
        Some(self.reached_us).filter(|reached_us| *reached_us > i64::MIN)
    }

    /// The greatest lead of a row that is not early.
    fn limit_us(&self) -> i64 {
        self.lead_us + self.tolerance_us + 2 * self.step_us
    }

    #[inline]
    fn note_agreeing(&mut self, row: RowTimes) {
        self.note_sender(row.sender);
        if self.is_punctual() {
            return self.add_credit(1, CREDIT_MAX);
        }
        if row.lead_us > self.lead_us + self.tolerance_us {
            self.rise_to(row);
        }
        let is_steady = row.arrival_us - self.rose_at_us >= STEADY_AFTER_US;
        if is_steady {
            self.step_us = 0;
        }
        self.add_credit(1, if is_steady { CREDIT_MAX } else { CREDIT_MIN });
        self.punctual_excess = match row.lead_us <= self.tolerance_us {
            true => self.punctual_excess + 1,
            false => self.punctual_excess.saturating_sub(1),
        };
        // The lead was that of a wrong clock, or the wall clock has caught up.
        if self.punctual_excess >= CREDIT_MIN {
            *self = CommonLead { reached_us: self.reached_us, ..CommonLead::new(self.tolerance_us) };
        }
    }

    #[inline]
    fn add_credit(&mut self, row_count: u32, credit_max: u32) {
        let gained = row_count * CREDIT_PER_ROW;
        self.credit = (self.credit + gained).min(credit_max);
        self.run = None;
        if !self.early_rows.is_empty() {
            self.early_rows.drain(..self.early_rows.len().min(gained as usize));
        }
    }

    #[cold]
    fn judge_early(&mut self, row: RowTimes) -> Verdict {
        let common_us = self.lead_us;
        let is_alone = self.is_contradicted(row) && self.repeats_its_sender(row);
        let run = self.run.get_or_insert(EarlyRun::new(row, self.reached_us));
        // Another wrong clock leaps to another lead. A simulation rises in steps like its first one.
        let is_gradual = row.lead_us - common_us <= 3 * (run.top_lead_us - common_us);
        if is_gradual {
            run.top_lead_us = run.top_lead_us.max(row.lead_us);
            run.row_count = run.row_count.saturating_add(1);
        }
        let has_doubled = row.lead_us - common_us >= 2 * (run.first.lead_us - common_us);
        run.is_rising = is_gradual && has_doubled && run.row_count >= 3;
        let cost = match (is_alone, run.is_rising) {
            (true, _) => 0,
            (false, true) => RISING_COST,
            (false, false) => 1,
        };
        // While a wrong clock is the only one that reports, time passes as its rows arrive.
        let passed_us = row.arrival_us - run.first.arrival_us;
        let reached_us = match run.reached_before_us {
            i64::MIN => i64::MIN,
            before_us => (before_us + passed_us).min(row.arrival_us + common_us),
        };
        if self.early_rows.len() == CREDIT_MIN as usize {
            self.early_rows.pop_front();
        }
        self.early_rows.push_back(row);
        self.credit = self.credit.saturating_sub(cost);
        if self.credit > 0 {
            return Verdict { is_early: true, reached_us };
        }
        // The median, since some of these rows may be outliers among the others.
        let mut sorted = Vec::from(self.early_rows.clone());
        sorted.sort_by_key(|row| row.lead_us);
        self.adopt(sorted[(sorted.len() - 1) / 2]);
        self.run = self.early_rows.front().map(|first| EarlyRun::new(*first, self.reached_us));
        Verdict { is_early: row.lead_us > self.limit_us(), reached_us: self.reached_us }
    }

    /// Makes the lead of this row the common one, and follows the early rows that agree with it.
    fn adopt(&mut self, row: RowTimes) {
        self.rise_to(row);
        self.credit = CREDIT_MIN;
        let limit_us = self.limit_us();
        let agreeing = self.early_rows.iter().filter(|row| row.lead_us <= limit_us);
        self.reached_us = agreeing.map(|row| row.reached_us).fold(self.reached_us, i64::max);
        self.early_rows.retain(|row| row.lead_us > limit_us);
    }

    fn rise_to(&mut self, row: RowTimes) {
        // The first lead is an offset, and says nothing about further steps.
        if !self.is_punctual() {
            self.step_us = self.step_us.max(row.lead_us - self.lead_us);
        }
        self.lead_us = self.lead_us.max(row.lead_us);
        self.rose_at_us = row.arrival_us;
    }
}

#[cfg(test)]
mod tests;
