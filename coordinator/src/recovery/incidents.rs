//! Which workers are sick? Pure: it is told what happens to workers, and when, and says which ones jobs
//! should avoid for a while.
//!
//! A worker that is lost and comes back, again and again, interrupts its jobs each time. So does one on
//! which tasks fail that succeed on others. A person would take it out of service; the leader does so until
//! one can. What hits all workers is not the fault of one: a network that breaks, a machine that is paused
//! with all of them, a job that fails wherever it runs. So a worker must be clearly worse than the others,
//! and never more than half of them are sick.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use weir_core::{Backoff, JobId};

use super::pace::PERIOD;

/// For how long an incident counts.
pub const COUNTS_FOR: Duration = Duration::from_secs(10 * 60);
/// A worker with as many points is sick: three losses or failures, or nine times late or slow.
pub const POINTS_MAX: u32 = 9;
/// The first time that jobs avoid a worker. It doubles with each further time, up to the second value.
const AVOIDED_FOR: (Duration, Duration) = (Duration::from_secs(10 * 60), Duration::from_secs(4 * 3600));
/// After this time in service a worker is as good as new.
const HEALTHY_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Incidents that are remembered, of all workers together.
const REMEMBERED_MAX: usize = 4096;

/// Something that speaks against a worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Incident {
    /// It was lost. One that was shut down in order was not.
    Lost,
    /// A task of this job failed there, while others of the same operators ran on other workers.
    TaskFailed(JobId),
    /// It was silent for so long that it was almost lost.
    Late,
    /// For half a minute its tasks were much slower than those of the same operators elsewhere.
    Slow,
}

/// Why jobs should avoid a worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sickness {
    /// How bad it is.
    pub points: u32,
    /// The same in words.
    pub reason: String,
    /// For how long.
    pub avoided_for: Duration,
}

/// The incidents of the last minutes. Workers are named by what stays when their process is started again.
#[derive(Clone, Debug, Default)]
pub struct Incidents {
    recent: VecDeque<(Duration, String, Incident)>,
    /// Jobs that have failed on workers which were judged for it, and until when that is remembered. If they
    /// fail on the next worker too, it is not to blame.
    judged: BTreeMap<(JobId, String), Duration>,
    /// How often a worker was sick, and when that was over.
    sick_before: BTreeMap<String, (u32, Duration)>,
    are_ignored: bool,
}

impl Incidents {
    /// Remembers nothing: no worker is ever sick.
    pub fn ignored() -> Self {
        Incidents { are_ignored: true, ..Incidents::default() }
    }

    /// Something speaks against this worker.
    pub fn happened(&mut self, worker: &str, incident: Incident, now: Duration) {
        let is_old = |(at, ..): &(Duration, String, Incident)| now.saturating_sub(*at) >= COUNTS_FOR;
        // Every job on a slow worker tells of the same period.
        let mut of_period = self.recent.iter().rev().take_while(|(at, ..)| now.saturating_sub(*at) < PERIOD);
        let is_known =
            incident == Incident::Slow && of_period.any(|(_, of, known)| of == worker && *known == incident);
        if self.are_ignored || is_known {
            return;
        }
        while self.recent.front().is_some_and(is_old) || self.recent.len() >= REMEMBERED_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((now, worker.to_owned(), incident));
        self.sick_before.retain(|_, (_, until)| now < *until + HEALTHY_AFTER);
        self.judged.retain(|_, until| now < *until);
    }

    /// The last loss of this worker was not its fault: a task has crashed it.
    pub fn excuse_loss(&mut self, worker: &str) {
        let is_it = |(_, of, incident): &(_, String, _)| of == worker && *incident == Incident::Lost;
        if let Some(last) = self.recent.iter().rposition(is_it) {
            self.recent.remove(last);
        }
    }

    /// The sick ones among these workers.
    pub fn sick(&self, workers: &BTreeSet<impl AsRef<str>>, now: Duration) -> BTreeMap<String, Sickness> {
        let counting = self.counting(now);
        let of = |worker: &str| counting.get(worker).map_or(&[][..], Vec::as_slice);
        let all = workers.iter().map(|worker| worker.as_ref());
        let mut all: Vec<(u32, &str)> =
            all.map(|worker| (of(worker).iter().map(weight).sum(), worker)).collect();
        all.sort_unstable();
        // For a worker that is worse than this, it is the median of the others.
        let usual = all.get(all.len().saturating_sub(1) / 2).map_or(0, |(points, _)| *points);
        let sick = all.into_iter().filter(|(points, _)| *points >= POINTS_MAX && *points > 2 * usual);
        sick.map(|(points, worker)| (worker.to_owned(), self.sickness(worker, points, of(worker)))).collect()
    }

    /// Jobs avoid this worker until then. What has happened so far does not count again.
    pub fn avoided(&mut self, worker: &str, until: Duration) {
        for (_, _, incident) in self.recent.iter().filter(|(_, of, _)| of == worker) {
            if let Incident::TaskFailed(job) = incident {
                self.judged.insert((*job, worker.to_owned()), until + COUNTS_FOR);
            }
        }
        while self.judged.len() > REMEMBERED_MAX {
            self.judged.pop_first();
        }
        self.recent.retain(|(_, of, _)| of != worker);
        let (times, over) = self.sick_before.entry(worker.to_owned()).or_default();
        (*times, *over) = (times.saturating_add(1), until);
    }

    fn sickness(&self, worker: &str, points: u32, incidents: &[Incident]) -> Sickness {
        let count = |is_it: fn(&Incident) -> bool| incidents.iter().copied().filter(is_it).count();
        let parts = [
            (count(|incident| *incident == Incident::Lost), "lost"),
            (
                count(|incident| matches!(incident, Incident::TaskFailed(_))),
                "failures of tasks that run elsewhere",
            ),
            (count(|incident| *incident == Incident::Late), "late"),
            (count(|incident| *incident == Incident::Slow), "slow"),
        ];
        let times = |(count, what): &(usize, &str)| match *what {
            "lost" | "late" | "slow" => format!("{what} {count} times"),
            _ => format!("{count} {what}"),
        };
        let parts: Vec<String> = parts.iter().filter(|(count, _)| *count > 0).map(times).collect();
        let reason = format!("{} within {} minutes", parts.join(", "), COUNTS_FOR.as_secs() / 60);
        let times = self.sick_before.get(worker).map_or(0, |(times, _)| *times);
        let avoided_for = Backoff::doubling(AVOIDED_FOR.0, AVOIDED_FOR.1).longest(times + 1);
        Sickness { points, reason, avoided_for }
    }

    /// What counts against each worker now. The failures of a job that also fails elsewhere do not.
    fn counting(&self, now: Duration) -> BTreeMap<&str, Vec<Incident>> {
        let mut failed_on: BTreeMap<JobId, BTreeSet<&str>> = BTreeMap::new();
        for (_, worker, incident) in &self.recent {
            if let Incident::TaskFailed(job) = incident {
                failed_on.entry(*job).or_default().insert(worker);
            }
        }
        for ((job, worker), _) in self.judged.iter().filter(|(_, until)| now < **until) {
            failed_on.entry(*job).or_default().insert(worker);
        }
        let mut counting: BTreeMap<&str, Vec<Incident>> = BTreeMap::new();
        for (at, worker, incident) in &self.recent {
            let is_shared = matches!(incident, Incident::TaskFailed(job) if failed_on[job].len() > 1);
            if now.saturating_sub(*at) < COUNTS_FOR && !is_shared {
                counting.entry(worker).or_default().push(*incident);
            }
        }
        counting
    }
}

fn weight(incident: &Incident) -> u32 {
    match incident {
        Incident::Lost | Incident::TaskFailed(_) => POINTS_MAX / 3,
        Incident::Late | Incident::Slow => 1,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn workers(count: usize) -> BTreeSet<String> {
        (0..count).map(|worker| worker.to_string()).collect()
    }

    #[test]
    fn worker_that_is_lost_again_and_again_is_sick_for_a_while() {
        let mut incidents = Incidents::default();
        incidents.happened("0", Incident::Lost, s(0));
        incidents.happened("0", Incident::Lost, s(100));
        incidents.happened("1", Incident::Lost, s(150));
        assert_eq!(incidents.sick(&workers(3), s(150)), BTreeMap::new());
        incidents.happened("0", Incident::Lost, s(200));
        let sick = incidents.sick(&workers(3), s(200));
        assert_eq!(sick.keys().collect::<Vec<_>>(), ["0"]);
        assert_eq!(
            (sick["0"].reason.as_str(), sick["0"].avoided_for),
            ("lost 3 times within 10 minutes", s(600))
        );
        assert_eq!(incidents.sick(&workers(3), s(600)), BTreeMap::new(), "the first is long ago");
        incidents.avoided("0", s(800));
        assert_eq!(incidents.sick(&workers(3), s(200)), BTreeMap::new(), "it begins again");
        (0..3).for_each(|_| incidents.happened("0", Incident::Lost, s(900)));
        assert_eq!(incidents.sick(&workers(3), s(900))["0"].avoided_for, s(1200), "longer each time");
        incidents.excuse_loss("0");
        assert_eq!(incidents.sick(&workers(3), s(900)), BTreeMap::new(), "a task has crashed it once");
    }

    #[test]
    fn job_that_fails_everywhere_makes_no_worker_sick() {
        let mut incidents = Incidents::default();
        (0..3).for_each(|at| incidents.happened("0", Incident::TaskFailed(JobId(1)), s(at)));
        let sick = incidents.sick(&workers(2), s(3));
        assert_eq!(sick["0"].reason, "3 failures of tasks that run elsewhere within 10 minutes");
        incidents.happened("1", Incident::TaskFailed(JobId(1)), s(4));
        assert_eq!(incidents.sick(&workers(2), s(4)), BTreeMap::new());
    }

    /// Each worker that such a job came to was once taken out of service, one after another.
    #[test]
    fn job_that_fails_again_where_it_runs_next_makes_no_other_worker_sick() {
        let mut incidents = Incidents::default();
        (0..3).for_each(|at| incidents.happened("0", Incident::TaskFailed(JobId(1)), s(at)));
        assert_eq!(incidents.sick(&workers(3), s(3)).len(), 1);
        incidents.avoided("0", s(603));
        (700..703).for_each(|at| incidents.happened("1", Incident::TaskFailed(JobId(1)), s(at)));
        assert_eq!(incidents.sick(&workers(3), s(703)), BTreeMap::new());
        (704..707).for_each(|at| incidents.happened("1", Incident::TaskFailed(JobId(2)), s(at)));
        assert_eq!(incidents.sick(&workers(3), s(707)).len(), 1, "others fail there too");
    }

    #[test]
    fn only_worker_is_never_sick_and_nobody_is_if_that_is_not_wanted() {
        for (mut incidents, count) in [(Incidents::default(), 1), (Incidents::ignored(), 3)] {
            (0..9).for_each(|at| incidents.happened("0", Incident::Lost, s(at)));
            assert_eq!(incidents.sick(&workers(count), s(9)), BTreeMap::new());
        }
    }

    #[test]
    fn slow_period_counts_once_however_many_jobs_tell_of_it() {
        let mut incidents = Incidents::default();
        for at in (0..9).map(|period| PERIOD * period) {
            assert_eq!(incidents.sick(&workers(3), at), BTreeMap::new());
            (0..9).for_each(|job| incidents.happened("0", Incident::Slow, at + s(job)));
        }
        assert_eq!(incidents.sick(&workers(3), PERIOD * 9)["0"].points, 9);
    }

    fn any_incident() -> impl Strategy<Value = Incident> {
        prop_oneof![
            Just(Incident::Lost),
            Just(Incident::Late),
            Just(Incident::Slow),
            (0..3u128).prop_map(|job| Incident::TaskFailed(JobId(job))),
        ]
    }

    proptest! {
        #[test]
        fn most_workers_are_healthy_and_those_without_incidents_always(
            count in 1..7usize,
            happened in prop::collection::vec((0..7usize, any_incident(), 0..200u64), 0..80),
        ) {
            let (mut incidents, mut now, workers) = (Incidents::default(), 0, workers(count));
            for (worker, incident, pause) in &happened {
                now += pause;
                incidents.happened(&worker.to_string(), *incident, s(now));
                let sick = incidents.sick(&workers, s(now));
                prop_assert!(sick.len() <= count / 2, "{sick:?}");
                for (sick, sickness) in &sick {
                    let own = happened.iter().filter(|(worker, ..)| worker.to_string() == *sick).count();
                    prop_assert!(own >= 3 && sickness.points >= POINTS_MAX);
                    prop_assert!((AVOIDED_FOR.0..=AVOIDED_FOR.1).contains(&sickness.avoided_for));
                }
            }
            prop_assert_eq!(incidents.sick(&workers, s(now + 600)), BTreeMap::new(), "all ends");
        }

        #[test]
        fn what_hits_all_alike_makes_nobody_sick(count in 1..7usize, rounds in 1..20u64) {
            let (mut incidents, workers) = (Incidents::default(), workers(count));
            for round in 0..rounds {
                workers.iter().for_each(|worker| incidents.happened(worker, Incident::Lost, s(round)));
                prop_assert_eq!(incidents.sick(&workers, s(round)), BTreeMap::new());
            }
        }
    }
}
