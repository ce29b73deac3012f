//! Decides when a checkpoint begins. Pure: it gets events with their times, and tells what to begin now and
//! when to ask again.
//!
//! There is one checkpoint at a time. Those that users request come first, and ignore the minimum pause.
//! Periodic ones keep their interval, from begin to begin, and the minimum pause after the end of the last
//! one. If a checkpoint takes longer than the interval, the next one begins right after the pause.
//! While output waits for a checkpoint the interval is shorter, as far as the cost of checkpoints allows.

use std::collections::VecDeque;
use std::time::Duration;

use weir_graph::JobPlan;

/// How many requests of users may wait; more are refused.
pub const WAITING_MAX: usize = 16;
/// The interval while output waits.
const PROMPT_INTERVAL: Duration = Duration::from_secs(1);
/// That interval is at least so many times as long as a task has worked on the last checkpoint.
const INTERVAL_PER_COST: u32 = 10;
/// Most channels of a job whose barriers may overtake. A manifest then lists every channel, with about 750
/// bytes if it has rows in flight, and could outgrow its limit at every checkpoint under backpressure.
pub(crate) const OVERTAKING_CHANNELS_MAX: usize = 256 * 256;

/// Most state that lies in one manifest. **Units**: bytes.
const INLINE_BYTES_MAX: u64 = 4 << 20;
/// Most of it in an order to deploy, which holds 64 MiB. Each subtask may get the shared tables of all
/// subtasks of its vertex, and one worker may get all tasks. **Units**: bytes.
const DEPLOYED_BYTES_MAX: u64 = 32 << 20;

/// How much state each task of a job may put into a manifest. **Units**: bytes.
pub(crate) fn inline_bytes_max(plan: &JobPlan) -> u32 {
    let widths = plan.vertices.iter().map(|vertex| u64::from(vertex.parallelism));
    let task_count: u64 = widths.clone().sum();
    let pair_count: u64 = widths.map(|width| width * width).sum();
    let share = (INLINE_BYTES_MAX / task_count.max(1)).min(DEPLOYED_BYTES_MAX / pair_count.max(1));
    plan.options.checkpoints.inline_bytes_max.min(share as u32)
}

/// Whether the barriers of a job may overtake rows.
pub(crate) fn may_overtake(plan: &JobPlan) -> bool {
    let channels = plan.edges.iter().map(|edge| {
        let [senders, receivers] =
            [edge.source, edge.target].map(|end| plan.vertices[end.index()].parallelism);
        senders as usize * edge.receivers(0, senders, receivers).len()
    });
    channels.sum::<usize>() <= OVERTAKING_CHANNELS_MAX
}

/// A checkpoint that is due.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DueCheckpoint<M> {
    /// A periodic one.
    Periodic,
    /// One that a user has requested.
    Requested(M),
}

/// Decides when checkpoints begin; `M` is the request of a user.
#[derive(Debug)]
pub struct CheckpointTrigger<M> {
    interval: Option<Duration>,
    min_pause: Duration,
    waiting: VecDeque<M>,
    is_running: bool,
    is_busy: bool,
    /// When the current interval began.
    interval_start: Duration,
    /// Whether output has been waiting since then.
    has_waiting_output: bool,
    /// The longest that a task has worked on the last checkpoint.
    cost: Duration,
    ended_at: Option<Duration>,
}

impl<M> CheckpointTrigger<M> {
    /// No checkpoint begins before [`CheckpointTrigger::job_runs`]. Without an `interval` there are no
    /// periodic ones.
    pub fn new(interval: Option<Duration>, min_pause: Duration) -> Self {
        CheckpointTrigger {
            interval,
            min_pause,
            waiting: VecDeque::new(),
            is_running: false,
            is_busy: false,
            interval_start: Duration::ZERO,
            has_waiting_output: false,
            cost: Duration::ZERO,
            ended_at: None,
        }
    }

    /// All tasks run: the first checkpoint is due after one interval.
    pub fn job_runs(&mut self, now: Duration) {
        self.is_running = true;
        self.is_busy = false;
        self.begin_interval(now);
    }

    fn begin_interval(&mut self, now: Duration) {
        self.interval_start = now;
        self.has_waiting_output = false;
    }

    /// A sink has taken rows that only a checkpoint publishes: shortens the current interval.
    pub fn output_waits(&mut self) {
        self.has_waiting_output = true;
    }

    /// Notes the longest that a task has worked on the last checkpoint.
    pub fn set_cost(&mut self, cost: Duration) {
        self.cost = cost;
    }

    /// The tasks are being stopped. Returns the requests of users, to be refused.
    pub fn job_stopped(&mut self) -> Vec<M> {
        self.is_running = false;
        self.is_busy = false;
        self.waiting.drain(..).collect()
    }

    /// Adds the request of a user. Returns it if too many are waiting.
    pub fn ask(&mut self, request: M) -> Result<(), M> {
        if self.waiting.len() >= WAITING_MAX {
            return Err(request);
        }
        self.waiting.push_back(request);
        Ok(())
    }

    /// Withdraws the next request, if it meets a condition.
    pub fn withdraw_if(&mut self, condition: impl FnOnce(&mut M) -> bool) -> Option<M> {
        self.waiting.pop_front_if(condition)
    }

    /// The checkpoint that begins at `now`, if one is due.
    pub fn begin(&mut self, now: Duration) -> Option<DueCheckpoint<M>> {
        if !self.is_running || self.is_busy {
            return None;
        }
        let begin = match self.waiting.pop_front() {
            Some(request) => DueCheckpoint::Requested(request),
            None if self.due_at().is_some_and(|due| due <= now) => DueCheckpoint::Periodic,
            None => return None,
        };
        self.is_busy = true;
        if matches!(begin, DueCheckpoint::Periodic) {
            self.begin_interval(now);
        }
        Some(begin)
    }

    /// The checkpoint in progress is complete or has failed.
    pub fn ended(&mut self, now: Duration) {
        self.is_busy = false;
        self.ended_at = Some(now);
    }

    /// When to call [`CheckpointTrigger::begin`] next; `None` until another event.
    pub fn wake_at(&self) -> Option<Duration> {
        match self.is_running && !self.is_busy {
            true if !self.waiting.is_empty() => Some(Duration::ZERO),
            true => self.due_at(),
            false => None,
        }
    }

    fn due_at(&self) -> Option<Duration> {
        let mut interval = self.interval?;
        if self.has_waiting_output {
            interval = interval.min(PROMPT_INTERVAL.max(self.cost.saturating_mul(INTERVAL_PER_COST)));
        }
        let after_pause = self.ended_at.map_or(Duration::ZERO, |ended| ended + self.min_pause);
        Some((self.interval_start + interval).max(after_pause))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn running(interval: u64, pause: u64) -> CheckpointTrigger<u32> {
        let mut trigger =
            CheckpointTrigger::new(Some(ms(interval)).filter(|interval| !interval.is_zero()), ms(pause));
        trigger.job_runs(ms(0));
        trigger
    }

    #[test]
    fn interval_counts_from_beginning_to_beginning() {
        let mut trigger = running(100, 0);
        assert_eq!(trigger.begin(ms(99)), None);
        assert_eq!(trigger.begin(ms(100)), Some(DueCheckpoint::Periodic));
        trigger.ended(ms(130));
        assert_eq!(trigger.wake_at(), Some(ms(200)));
    }

    #[test]
    fn waiting_output_gets_a_checkpoint_each_second_as_far_as_its_cost_allows() {
        let mut trigger = running(10_000, 0);
        trigger.output_waits();
        assert_eq!(trigger.begin(ms(999)), None);
        assert_eq!(trigger.begin(ms(1000)), Some(DueCheckpoint::Periodic));
        trigger.ended(ms(1020));
        assert_eq!(trigger.wake_at(), Some(ms(11_000)), "the job is idle");
        trigger.output_waits();
        for (cost, due_at) in [(20, 2000), (300, 4000), (5000, 11_000)] {
            trigger.set_cost(ms(cost));
            assert_eq!(trigger.wake_at(), Some(ms(due_at)));
        }
    }

    #[test]
    fn long_checkpoint_is_followed_after_the_pause() {
        let mut trigger = running(100, 30);
        trigger.begin(ms(100));
        assert_eq!(trigger.begin(ms(250)), None, "one at a time");
        trigger.ended(ms(250));
        assert_eq!(trigger.wake_at(), Some(ms(280)));
    }

    #[test]
    fn users_come_first_and_wait_for_no_pause() {
        let mut trigger = running(100, 1000);
        trigger.begin(ms(100));
        trigger.ask(7).expect("room");
        trigger.ask(8).expect("room");
        assert_eq!(trigger.wake_at(), None);
        trigger.ended(ms(110));
        assert_eq!(trigger.begin(ms(110)), Some(DueCheckpoint::Requested(7)));
        assert_eq!(trigger.job_stopped(), [8]);
        assert_eq!(trigger.begin(ms(9000)), None);
    }

    #[test]
    fn without_an_interval_only_users_begin_checkpoints() {
        let mut trigger = running(0, 0);
        assert_eq!((trigger.wake_at(), trigger.begin(ms(1_000_000))), (None, None));
        trigger.ask(1).expect("room");
        assert_eq!(trigger.begin(ms(0)), Some(DueCheckpoint::Requested(1)));
    }

    proptest! {
        #[test]
        fn never_two_at_once_never_early_never_forgotten(
            interval in 1..200u64,
            pause in 0..200u64,
            steps in prop::collection::vec((0..60u64, 0..4u8), 1..200),
        ) {
            let mut trigger = running(interval, pause);
            let (mut now, mut is_busy, mut last_begin, mut last_end) = (0, false, 0u64, None::<u64>);
            for (gap, step) in steps {
                now += gap;
                match step {
                    0 => drop(trigger.ask(1)),
                    1 if is_busy => {
                        trigger.ended(ms(now));
                        (is_busy, last_end) = (false, Some(now));
                    }
                    _ => {
                        let asked = !trigger.waiting.is_empty();
                        let wake = trigger.wake_at();
                        let begun = trigger.begin(ms(now));
                        prop_assert_eq!(
                            begun.is_some(),
                            wake.is_some_and(|at| at <= ms(now)),
                            "it says when to ask"
                        );
                        match begun {
                            Some(DueCheckpoint::Periodic) => {
                                prop_assert!(!is_busy && !asked);
                                prop_assert!(now >= last_begin + interval);
                                prop_assert!(last_end.is_none_or(|end| now >= end + pause));
                                (is_busy, last_begin) = (true, now);
                            }
                            Some(DueCheckpoint::Requested(_)) => {
                                prop_assert!(!is_busy && asked);
                                is_busy = true;
                            }
                            None => {
                                let is_due = now >= last_begin + interval
                                    && last_end.is_none_or(|end| now >= end + pause);
                                prop_assert!(is_busy || !(asked || is_due));
                            }
                        }
                    }
                }
            }
        }
    }
}
