//! Bounds the unpublished output of a sink by limiting its input. Pure: the master sends the allowances.
//!
//! Time passes in periods of one checkpoint interval, and of ten seconds at least. A target whose every
//! commit takes longer gets longer periods. A sink that publishes within a period has no limit. Otherwise two
//! rules apply:
//!
//! - It is *held* while committed output has waited too long for its turn. Publication goes on without the
//!   tasks, so a hold always ends.
//! - A sink that writes ahead is *paced*: in each period it takes the rows that it can publish in one.
//!   Otherwise it would take a whole backlog when a hold ends. Other sinks write their rows before the
//!   checkpoint, and the time of their commits says little about their rate.

use std::collections::VecDeque;
use std::time::Duration;

const PERIOD_MIN: Duration = Duration::from_secs(10);
/// How many periods the output of a sink that does not write ahead may wait. Its commit may include the
/// maintenance of a table.
const COMMIT_PATIENCE_PERIODS: u32 = 6;
/// After so many periods without a slow publication, a sink is no longer paced.
const PACED_PERIODS: u32 = 3;
/// How often a sink with a limit gets an allowance.
const RENEWAL: Duration = Duration::from_secs(10);
/// When a task forgets an allowance. A new leader does not know of it, and the order that lifts it can be
/// lost.
const VALIDITY: Duration = Duration::from_secs(30);

/// What each subtask of a sink may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Allowance {
    pub(super) rows: u64,
    /// Zero lifts the limit.
    pub(super) valid_for: Duration,
}

/// A checkpoint with new output of the sink.
#[derive(Debug)]
struct CommittedRows {
    checkpoint: u64,
    at: Duration,
    /// Those of the subtask that had the most.
    rows: u64,
}

#[derive(Debug)]
struct Pace {
    rows_per_period: u64,
    /// The rows and the duration of the largest slow publication.
    largest_rows: u64,
    largest_took: Duration,
    last_slow_at: Duration,
}

/// The limit of one sink.
#[derive(Debug)]
pub(super) struct SinkThrottle {
    period: Duration,
    writes_ahead: bool,
    unpublished: VecDeque<CommittedRows>,
    /// The checkpoint that is being published, and since when.
    publishing: Option<(u64, Duration)>,
    pace: Option<Pace>,
    /// The rows of the allowance that the tasks have, and when it was sent.
    granted: Option<(u64, Duration)>,
}

impl SinkThrottle {
    pub(super) fn new(checkpoint_interval: Option<Duration>, writes_ahead: bool) -> Self {
        SinkThrottle {
            period: checkpoint_interval.unwrap_or_default().max(PERIOD_MIN),
            writes_ahead,
            unpublished: VecDeque::new(),
            publishing: None,
            pace: None,
            granted: None,
        }
    }

    /// A checkpoint has committed new output, for which the busiest subtask took so many rows.
    pub(super) fn committed(&mut self, checkpoint: u64, rows: u64, now: Duration) {
        self.unpublished.push_back(CommittedRows { checkpoint, at: now, rows });
    }

    /// A worker has got the order to publish a checkpoint.
    pub(super) fn sent(&mut self, checkpoint: u64, now: Duration) {
        self.publishing = Some((checkpoint, now));
    }

    /// That worker has succeeded.
    pub(super) fn published(&mut self, now: Duration) {
        let Some((checkpoint, since)) = self.publishing.take() else { return };
        let covered = self.unpublished.partition_point(|committed| committed.checkpoint <= checkpoint);
        let rows: u64 = self.unpublished.drain(..covered).map(|committed| committed.rows).sum();
        if self.writes_ahead && rows > 0 {
            self.measure(rows, now.saturating_sub(since), now);
        }
    }

    fn measure(&mut self, rows: u64, took: Duration, now: Duration) {
        let speed = self.period.div_duration_f64(took);
        // At exactly the target's rate, the output that waits would never shrink. The cast saturates.
        let rows_per_period = (rows as f64 * speed * speed.clamp(0.5, 1.0)) as u64;
        match &mut self.pace {
            None if took < self.period => {}
            None => {
                self.pace =
                    Some(Pace { rows_per_period, largest_rows: rows, largest_took: took, last_slow_at: now });
            }
            // Far fewer rows took nearly as long, so the time is a fixed cost. Pacing would starve the job.
            Some(pace) if rows < pace.largest_rows / 2 && took > pace.largest_took * 3 / 4 => {
                self.pace = None;
                self.period = self.period.max(took * 2);
            }
            Some(pace) if took >= self.period / 2 => {
                pace.rows_per_period = rows_per_period;
                pace.last_slow_at = now;
                if rows > pace.largest_rows {
                    pace.largest_rows = rows;
                    pace.largest_took = took;
                }
            }
            // The fixed cost of a small publication makes the rate seem lower than it is.
            Some(pace) => pace.rows_per_period = pace.rows_per_period.max(rows_per_period),
        }
    }

    /// When the oldest output that waits for its turn has waited too long.
    fn held_at(&self) -> Option<Duration> {
        let under_way = self.publishing.map_or(0, |(checkpoint, _)| checkpoint);
        let waiting = self.unpublished.iter().find(|committed| committed.checkpoint > under_way)?;
        let periods = if self.writes_ahead { 1 } else { COMMIT_PATIENCE_PERIODS };
        Some(waiting.at + self.period * periods)
    }

    /// The allowance to send now, if one is due.
    pub(super) fn allowance(&mut self, now: Duration) -> Option<Allowance> {
        let lasts = self.period * PACED_PERIODS;
        let is_slow_now = self.publishing.is_some_and(|(_, since)| since + self.period / 2 <= now);
        self.pace.take_if(|pace| pace.last_slow_at + lasts <= now && !is_slow_now);
        let is_held = self.held_at().is_some_and(|at| at <= now);
        let share = RENEWAL.div_duration_f64(self.period);
        let paced = self.pace.as_ref().map(|pace| ((pace.rows_per_period as f64 * share) as u64).max(1));
        let limit = if is_held { Some(0) } else { paced };
        let Some(rows) = limit else {
            return self.granted.take().map(|_| Allowance { rows: 0, valid_for: Duration::ZERO });
        };
        let is_due = self.granted.is_none_or(|(granted, at)| {
            let has_recovered = rows / 4 > granted;
            at + RENEWAL <= now || is_held != (granted == 0) || has_recovered
        });
        is_due.then(|| {
            self.granted = Some((rows, now));
            Allowance { rows, valid_for: VALIDITY }
        })
    }

    /// When to call [`SinkThrottle::allowance`] next; `None` until another event.
    pub(super) fn wake_at(&self) -> Option<Duration> {
        let renewal = self.granted.map(|(_, at)| at + RENEWAL);
        let is_held = matches!(self.granted, Some((0, _)));
        renewal.into_iter().chain(self.held_at().filter(|_| !is_held)).min()
    }

    /// Whether the sink's input is limited.
    pub(super) fn is_limited(&self) -> bool {
        self.granted.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);
    const READ_PER_TICK: u64 = 10_000;

    /// What the last five of ten minutes have shown.
    struct Outcome {
        published_per_second: u64,
        most_unpublished: u64,
        was_limited: bool,
    }

    /// Copies an endless backlog, from the second minute on, with a checkpoint each second. `cost` is the
    /// time that the target takes for some rows at a given second.
    fn copy(writes_ahead: bool, cost: impl Fn(u64, u64) -> Duration) -> Outcome {
        let mut throttle = SinkThrottle::new(Some(Duration::from_secs(1)), writes_ahead);
        let mut outcome = Outcome { published_per_second: 0, most_unpublished: 0, was_limited: false };
        let mut allowed = u64::MAX;
        let [mut taken, mut committed, mut published, mut published_before] = [0; 4];
        let mut under_way: Option<(u64, Duration)> = None;
        for tick in 1..=6000_u32 {
            let now = TICK * tick;
            let read = allowed.min(if tick < 600 { 200 } else { READ_PER_TICK });
            allowed -= read;
            taken += read;
            if tick % 10 == 0 && taken > committed {
                throttle.committed(now.as_secs(), taken - committed, now);
                committed = taken;
            }
            if let Some((until, _)) = under_way.take_if(|(_, ends_at)| *ends_at <= now) {
                throttle.published(now);
                published = until;
            }
            if under_way.is_none() && committed > published {
                throttle.sent(now.as_secs(), now);
                under_way = Some((committed, now + cost(committed - published, now.as_secs())));
            }
            if let Some(allowance) = throttle.allowance(now) {
                allowed = if allowance.valid_for.is_zero() { u64::MAX } else { allowance.rows };
            }
            assert!(throttle.wake_at().is_none_or(|at| at > now));
            if tick <= 3000 {
                published_before = published;
            } else {
                outcome.most_unpublished = outcome.most_unpublished.max(taken - published);
                outcome.was_limited |= throttle.is_limited();
            }
        }
        Outcome { published_per_second: (published - published_before) / 300, ..outcome }
    }

    #[test]
    fn target_with_a_quota_stays_busy_and_has_a_bounded_backlog() {
        let outcome = copy(true, |rows, _| Duration::from_millis(50 + rows));
        assert!(outcome.published_per_second >= 900, "{}", outcome.published_per_second);
        assert!(outcome.most_unpublished <= 30_000, "{}", outcome.most_unpublished);
    }

    #[test]
    fn target_that_has_recovered_is_not_limited() {
        let cost = |rows, second| Duration::from_micros(if second < 100 { rows * 1000 } else { rows });
        assert!(!copy(true, cost).was_limited);
    }

    #[test]
    fn commits_of_some_seconds_are_not_limited_after_an_outage() {
        assert!(!copy(true, |_, second| Duration::from_secs(if second < 100 { 60 } else { 3 })).was_limited);
    }

    #[test]
    fn slow_commits_do_not_starve_the_job() {
        let full_rate = READ_PER_TICK * 10;
        assert!(!copy(false, |_, _| Duration::from_secs(30)).was_limited);
        for seconds in [11, 15, 40] {
            let rate = copy(true, |_, _| Duration::from_secs(seconds)).published_per_second;
            assert!(rate >= full_rate * 8 / 10, "{rate} rows per second with commits of {seconds} s");
        }
    }

    #[test]
    fn target_that_does_not_answer_holds_the_input() {
        for writes_ahead in [true, false] {
            let outcome = copy(writes_ahead, |_, _| Duration::from_secs(3600));
            assert!(outcome.was_limited);
            assert!(outcome.most_unpublished <= 400_000, "{}", outcome.most_unpublished);
        }
    }
}
