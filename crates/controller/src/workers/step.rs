//! The next step towards a number of workers (pure).
//!
//! A Deployment that shrinks removes pods that are not ready, and then those with the lowest deletion cost.
//! So workers are drained, then their pods are marked, and only then `replicas` falls. Each step follows from
//! what the cluster shows, so another controller can take the next one.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_proto::v1::{WorkerDetails, WorkerState};

use super::WorkerScaling;

/// Ends the reason of the controller's drains, and so tells them from those of people, which it never undoes.
/// It is no field, because coordinators of every release store the reason and nothing else.
const DRAIN_MARK: &str = "[controller-scale-down]";

pub(super) fn drain_reason() -> String {
    format!("the controller removes this worker {DRAIN_MARK}")
}

fn is_own_drain(worker: &WorkerDetails) -> bool {
    worker.reason.ends_with(DRAIN_MARK)
}

#[derive(Clone, Debug)]
pub(super) struct WorkerPod {
    pub(super) name: String,
    /// Pods differ in it during a rollout.
    pub(super) template: Option<String>,
    pub(super) is_ready: bool,
    /// Whether it has the lowest deletion cost.
    pub(super) is_marked: bool,
    /// `None` unless it is registered with the leader.
    pub(super) worker: Option<WorkerDetails>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Drain {
        workers: Vec<String>,
        reason: String,
    },
    Uncordon(Vec<String>),
    /// Pods, and whether each is to have the lowest deletion cost.
    Mark(Vec<(String, bool)>),
    Scale(u32),
}

/// The highest demand within the delay of a scale-down. A new controller waits for a whole delay.
pub(super) struct Demand {
    scaling: WorkerScaling,
    known_since: Option<Duration>,
    /// When each number of workers was last wanted.
    wanted_at: BTreeMap<u32, Duration>,
}

impl Demand {
    pub(super) fn new(scaling: &WorkerScaling) -> Demand {
        Demand { scaling: scaling.clone(), known_since: None, wanted_at: BTreeMap::new() }
    }

    /// The number of workers to aim for, if it is known.
    pub(super) fn observe(&mut self, wanted: Option<u32>, replicas: u32, now: Duration) -> Option<u32> {
        let WorkerScaling { count_min, count_max, scale_down_delay, .. } = self.scaling;
        self.known_since = wanted.and(self.known_since.or(Some(now)));
        let Some(wanted) = wanted.map(|count| count.min(count_max).max(count_min)) else {
            return (replicas < count_min).then_some(count_min);
        };
        self.wanted_at.insert(wanted, now);
        self.wanted_at.retain(|_, at| now - *at <= scale_down_delay);
        if wanted >= replicas {
            return Some(wanted);
        }
        let highest = *self.wanted_at.last_key_value()?.0;
        Some(if now - self.known_since? >= scale_down_delay { highest.min(replicas) } else { replicas })
    }
}

/// `None` if there is nothing to do, or something to wait for.
pub(super) fn next_step(target: Option<u32>, replicas: u32, pods: &[WorkerPod]) -> Option<Step> {
    let target = target?;
    if target > replicas {
        return Some(Step::Scale(target));
    }
    let is_rolling = pods.iter().any(|pod| pod.template != pods[0].template);
    if is_rolling || pods.len() > replicas as usize {
        return None;
    }
    let mut pods: Vec<&WorkerPod> = pods.iter().collect();
    pods.sort_by_key(|pod| (pod.is_ready, pod.worker.as_ref().map(cost), pod.name.clone()));
    let (leaving, staying) = pods.split_at(pods.len().saturating_sub(target as usize));
    let needed = ids(staying, is_own_drain);
    if !needed.is_empty() {
        return Some(Step::Uncordon(needed));
    }
    if let Some(drain) = drain(leaving) {
        return Some(drain);
    }
    let wrong = pods.iter().enumerate().filter(|(index, pod)| pod.is_marked != (*index < leaving.len()));
    let marks: Vec<_> = wrong.map(|(_, pod)| (pod.name.clone(), !pod.is_marked)).collect();
    if !marks.is_empty() {
        return Some(Step::Mark(marks));
    }
    // A ready pod without a worker may have tasks that a new leader has yet to adopt.
    let is_empty = |pod: &&WorkerPod| pod.worker.as_ref().map_or(!pod.is_ready, |of| of.job_ids.is_empty());
    let is_safe = leaving.iter().chain(staying.iter().filter(|pod| !pod.is_ready)).all(is_empty);
    (target < replicas && is_safe).then_some(Step::Scale(target))
}

/// Workers that get no tasks leave first, and then those with the fewest.
fn cost(worker: &WorkerDetails) -> (bool, bool, u32) {
    let used = worker.slots_total.saturating_sub(worker.slots_available);
    (worker.state() == WorkerState::Active, is_own_drain(worker), used)
}

fn drain(leaving: &[&WorkerPod]) -> Option<Step> {
    // All in one order, so that each job moves once.
    let active = ids(leaving, |worker| worker.state() == WorkerState::Active);
    if !active.is_empty() {
        return Some(Step::Drain { workers: active, reason: drain_reason() });
    }
    let mut workers = leaving.iter().filter_map(|pod| pod.worker.as_ref());
    let cordoned = workers.find(|worker| worker.state() == WorkerState::Cordoned)?;
    Some(Step::Drain { workers: vec![cordoned.worker.clone()], reason: cordoned.reason.clone() })
}

fn ids(pods: &[&WorkerPod], is_wanted: impl Fn(&WorkerDetails) -> bool) -> Vec<String> {
    let workers = pods.iter().filter_map(|pod| pod.worker.as_ref());
    workers.filter(|worker| is_wanted(worker)).map(|worker| worker.worker.clone()).collect()
}
