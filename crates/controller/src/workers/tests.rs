//! Tests of the scaling of workers.

use weir_proto::v1::WorkerState::{self, Active, Cordoned, Drained, Draining};

use super::step::drain_reason;
use super::*;

fn pod(name: &str, state: WorkerState, used: u32) -> WorkerPod {
    let worker = v1::WorkerDetails {
        worker: name.to_owned(),
        slots_total: 4,
        slots_available: 4 - used,
        job_ids: (0..used).map(|job| job.to_string()).collect(),
        state: state.into(),
        reason: match state {
            Active => String::new(),
            Cordoned => "a new disk".to_owned(),
            _ => drain_reason(),
        },
        ..Default::default()
    };
    WorkerPod {
        name: name.to_owned(),
        template: None,
        is_ready: true,
        is_marked: false,
        worker: Some(worker),
    }
}

fn marked(pod: WorkerPod) -> WorkerPod {
    WorkerPod { is_marked: true, ..pod }
}

/// The step for two replicas: a busy one, and this.
fn step(target: u32, other: WorkerPod) -> Option<Step> {
    next_step(Some(target), 2, &[pod("a", Active, 3), other])
}

#[test]
fn replicas_fall_only_after_the_idlest_worker_is_drained_and_marked() {
    let drain = Step::Drain { workers: vec!["b".into()], reason: drain_reason() };
    assert_eq!(step(1, pod("b", Active, 1)), Some(drain));
    assert_eq!(step(1, pod("b", Drained, 0)), Some(Step::Mark(vec![("b".into(), true)])));
    assert_eq!(step(1, marked(pod("b", Draining, 1))), None);
    assert_eq!(step(1, marked(pod("b", Drained, 0))), Some(Step::Scale(1)));
}

#[test]
fn returning_demand_undoes_a_drain_but_no_cordon_of_a_person() {
    assert_eq!(step(2, marked(pod("b", Drained, 0))), Some(Step::Uncordon(vec!["b".into()])));
    assert_eq!(step(2, marked(pod("b", Active, 0))), Some(Step::Mark(vec![("b".into(), false)])));
    assert_eq!(step(2, pod("b", Cordoned, 4)), None);
    let drain = Step::Drain { workers: vec!["b".into()], reason: "a new disk".into() };
    assert_eq!(step(1, pod("b", Cordoned, 4)), Some(drain));
}

#[test]
fn own_drains_are_known_by_their_mark() {
    for (reason, is_undone) in [
        ("in other words [controller-scale-down]", true),
        ("a new disk, before the controller removes this worker", false),
    ] {
        let mut drained = pod("b", Drained, 0);
        drained.worker.as_mut().expect("it is registered").reason = reason.to_owned();
        assert_eq!(step(2, drained), is_undone.then(|| Step::Uncordon(vec!["b".into()])), "{reason}");
    }
}

#[test]
fn rollout_and_unregistered_worker_hold_a_scale_down() {
    let newer = WorkerPod { template: Some("new".into()), ..pod("b", Active, 0) };
    assert_eq!(step(1, newer.clone()), None);
    assert_eq!(step(3, newer), Some(Step::Scale(3)));
    let unknown = WorkerPod { worker: None, ..marked(pod("b", Active, 0)) };
    assert_eq!(step(1, unknown.clone()), None);
    assert_eq!(step(1, WorkerPod { is_ready: false, ..unknown }), Some(Step::Scale(1)));
}

#[test]
fn demand_rises_at_once_and_falls_to_the_highest_of_the_delay() {
    let scale_down_delay = Duration::from_secs(60);
    let scaling = WorkerScaling { deployment: String::new(), count_min: 2, count_max: 8, scale_down_delay };
    let mut demand = Demand::new(&scaling);
    for (second, wanted, replicas, target) in [
        (0, None, 1, Some(2)),
        (5, Some(3), 5, Some(5)),
        (10, Some(20), 5, Some(8)),
        (65, Some(4), 8, Some(8)),
        (75, Some(1), 8, Some(4)),
        (200, None, 4, None),
        (205, Some(1), 4, Some(4)),
        (265, Some(1), 4, Some(2)),
    ] {
        assert_eq!(demand.observe(wanted, replicas, Duration::from_secs(second)), target, "at {second}");
    }
}

#[test]
fn pod_finds_its_worker_by_address_unless_it_was_evicted() {
    let at = |address: &str| v1::WorkerDetails { data_address: address.to_owned(), ..Default::default() };
    let workers = [at("10.0.0.11:6123"), at("10.0.0.1:6123"), at("[fd00::1]:6123")];
    let find = |phase: &str, ip: &str| {
        let pod = serde_json::from_value(json!({"status": {"phase": phase, "podIP": ip}})).unwrap();
        worker_pod(&pod, &workers).map(|pod| pod.worker)
    };
    assert_eq!(find("Running", "10.0.0.1"), Some(Some(workers[1].clone())));
    assert_eq!(find("Running", "fd00:0::1"), Some(Some(workers[2].clone())));
    assert_eq!(find("Pending", ""), Some(None));
    assert_eq!(find("Failed", "10.0.0.1"), None);
}
