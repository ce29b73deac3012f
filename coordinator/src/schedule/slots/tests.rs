//! Tests of `slots.rs`: who gets which slots, in which order, and when jobs move.

use proptest::prelude::*;

use super::*;

fn jobs(grants: &[SlotGrant]) -> Vec<u128> {
    grants.iter().map(|grant| grant.job.0).collect()
}

#[test]
fn jobs_are_served_in_order() {
    let mut ledger = SlotLedger::default();
    ledger.add_worker("w".into(), 4);
    assert_eq!(jobs(&ledger.request(JobId(1), 3)), [1]);
    assert!(ledger.request(JobId(2), 2).is_empty());
    assert!(ledger.request(JobId(3), 1).is_empty(), "a later job does not overtake");
    assert_eq!(jobs(&ledger.release(JobId(1))), [2, 3]);
    assert_eq!((ledger.free(), ledger.total()), (1, 4));
}

/// Idle workers once got all tasks of a job, also those whose state was still on their worker.
#[test]
fn job_gets_the_slots_that_it_prefers_where_they_are_free() {
    let mut ledger = SlotLedger::default();
    ["a", "b", "c", "d"].into_iter().for_each(|worker| _ = ledger.add_worker(worker.into(), 2));
    ledger.set_access(&"d".into(), SlotAccess::Draining);
    ledger.prefer(JobId(1), [("c".into(), 3), ("d".into(), 1), ("lost".into(), 1)].into());
    assert_eq!(ledger.request(JobId(1), 3)[0].slots, ["c".into(), "c".into(), "a".into()]);
    ledger.release(JobId(1));
    assert_eq!(ledger.request(JobId(1), 2)[0].slots, ["a".into(), "b".into()]);
}

#[test]
fn job_larger_than_the_cluster_holds_nobody_up() {
    let mut ledger = SlotLedger::default();
    ledger.add_worker("a".into(), 2);
    assert!(ledger.request(JobId(1), 3).is_empty());
    assert_eq!(jobs(&ledger.request(JobId(2), 1)), [2]);
    assert_eq!(jobs(&ledger.add_worker("b".into(), 2)), [1]);
}

#[test]
fn slots_in_which_tasks_run_are_held_when_their_worker_comes() {
    let mut ledger = SlotLedger::default();
    ledger.expect(JobId(1), BTreeMap::from([("a".into(), 2), ("b".into(), 1)]));
    ledger.expect(JobId(2), BTreeMap::from([("a".into(), 1)]));
    assert!(ledger.request(JobId(3), 2).is_empty());
    assert_eq!(ledger.expecting(&"a".into()), [JobId(1), JobId(2)]);
    assert!(ledger.add_worker("a".into(), 4).is_empty(), "one is free");
    assert!(ledger.add_worker("a".into(), 4).is_empty(), "it comes again, and runs the same");
    assert_eq!(ledger.free(), 1);
    assert_eq!(jobs(&ledger.release(JobId(2))), [3]);
    ledger.release(JobId(1));
    ledger.add_worker("b".into(), 1);
    assert_eq!(ledger.free(), 3, "it no longer expects anything");
}

#[test]
fn lost_worker_takes_its_slots_along() {
    let mut ledger = SlotLedger::default();
    ledger.add_worker("a".into(), 1);
    ledger.add_worker("b".into(), 1);
    ledger.request(JobId(1), 2);
    ledger.remove_worker(&"a".into());
    assert_eq!((ledger.free(), ledger.total()), (0, 1));
    ledger.release(JobId(1));
    assert_eq!(ledger.free(), 1);
}

fn workers(names: &[&str]) -> BTreeSet<WorkerId> {
    names.iter().map(|name| WorkerId((*name).to_owned())).collect()
}

/// A job that has moved needs its slots at once. One that waits for slots once took them meanwhile.
#[test]
fn job_that_moves_has_its_next_slots_before_it_stops() {
    let mut ledger = SlotLedger::default();
    for worker in ["a", "b"] {
        ledger.add_worker(worker.into(), 2);
    }
    assert_eq!(jobs(&ledger.request(JobId(1), 2)), [1]);
    ledger.set_access(&"a".into(), SlotAccess::Draining);
    assert_eq!(ledger.jobs_to_move(), [JobId(1)]);
    assert!(ledger.begin_move(JobId(1)));
    assert!(ledger.request(JobId(2), 1).is_empty(), "both slots of b are taken");
    let grants = ledger.finish_move(JobId(1), 2);
    assert_eq!(grants, [SlotGrant { job: JobId(1), slots: vec!["b".into(), "b".into()] }]);
    assert!(ledger.jobs_on(&"a".into()).is_empty() && ledger.jobs_to_move().is_empty());
    assert!(!ledger.begin_move(JobId(1)), "it moves once");
    assert_eq!(jobs(&ledger.set_access(&"a".into(), SlotAccess::Open)), [2]);
}

#[test]
fn job_moves_once_when_its_next_worker_is_closed_meanwhile() {
    let mut ledger = SlotLedger::default();
    for worker in ["a", "b", "c"] {
        ledger.add_worker(worker.into(), 1);
    }
    ledger.request(JobId(1), 1);
    ledger.set_access(&"a".into(), SlotAccess::Draining);
    assert!(ledger.begin_move(JobId(1)));
    assert_eq!(ledger.jobs_on(&"b".into()), [JobId(1)]);
    ledger.set_access(&"b".into(), SlotAccess::Draining);
    assert_eq!(ledger.finish_move(JobId(1), 1)[0].slots, ["c".into()]);
}

#[test]
fn job_without_slots_elsewhere_stays_unless_its_worker_leaves() {
    let mut ledger = SlotLedger::default();
    for worker in ["a", "b"] {
        ledger.add_worker(worker.into(), 1);
    }
    ledger.request(JobId(1), 2);
    assert_eq!(
        ledger.shortage_without(&workers(&["b"])),
        Some(Shortage { job: JobId(1), needed: 2, room: 1 })
    );
    ledger.set_access(&"b".into(), SlotAccess::Draining);
    assert!(ledger.jobs_to_move().is_empty() && !ledger.begin_move(JobId(1)));
    ledger.set_access(&"b".into(), SlotAccess::Leaving);
    assert_eq!(ledger.jobs_to_move(), [JobId(1)]);
    assert!(ledger.begin_move(JobId(1)));
    assert!(ledger.finish_move(JobId(1), 2).is_empty(), "it waits");
    assert_eq!(jobs(&ledger.add_worker("c".into(), 1)), [1]);
}

#[test]
fn several_workers_are_emptied_only_if_all_jobs_fit_on_the_others() {
    let mut ledger = SlotLedger::default();
    for worker in ["a", "b", "c", "d"] {
        ledger.add_worker(worker.into(), 1);
    }
    for job in 1..=2 {
        ledger.request(JobId(job), 1);
    }
    assert_eq!(ledger.shortage_without(&workers(&["a", "b"])), None);
    assert_eq!(ledger.shortage_without(&workers(&["a", "b", "c"])).map(|short| short.job), Some(JobId(2)));
}

#[test]
fn job_that_moves_goes_where_it_can_stay() {
    let mut ledger = SlotLedger::default();
    for worker in ["old-1", "old-2", "old-3"] {
        ledger.add_worker(worker.into(), 2);
    }
    ledger.request(JobId(1), 2);
    ledger.add_worker("new".into(), 2);
    ledger.set_last(workers(&["old-1", "old-2", "old-3"]));
    ledger.set_access(&"old-1".into(), SlotAccess::Draining);
    assert!(ledger.begin_move(JobId(1)));
    let grants = ledger.finish_move(JobId(1), 2);
    assert_eq!(grants[0].slots, ["new".into(), "new".into()], "also those of its tasks that could stay");
}

/// Another job once took the slots on b while a was restarted, and the job waited until that one ended.
#[test]
fn job_that_waits_for_its_worker_to_return_keeps_its_other_slots() {
    let mut ledger = SlotLedger::default();
    for worker in ["a", "b"] {
        ledger.add_worker(worker.into(), 2);
    }
    ledger.request(JobId(1), 4);
    ledger.request(JobId(2), 2);
    ledger.set_access(&"a".into(), SlotAccess::Leaving);
    assert!(ledger.begin_move(JobId(1)));
    assert!(ledger.finish_move(JobId(1), 4).is_empty(), "both wait");
    ledger.remove_worker(&"a".into());
    assert_eq!(jobs(&ledger.add_worker("a again".into(), 2)), [1]);
    assert_eq!(jobs(&ledger.release(JobId(1))), [2]);
}

#[test]
fn slots_that_are_kept_hold_up_neither_a_drain_nor_each_other() {
    let mut ledger = SlotLedger::default();
    for job in 1..=2u128 {
        for worker in ["a", "b"] {
            ledger.add_worker(WorkerId(format!("{worker}{job}")), 2);
        }
        assert_eq!(jobs(&ledger.request(JobId(job), 4)), [job]);
    }
    for job in 1..=2u128 {
        ledger.set_access(&WorkerId(format!("a{job}")), SlotAccess::Leaving);
    }
    assert!(ledger.begin_move(JobId(1)) && ledger.begin_move(JobId(2)));
    let first = ledger.finish_move(JobId(1), 4);
    assert_eq!(jobs(&[first, ledger.finish_move(JobId(2), 4)].concat()), [2], "one of them runs");
    ledger.release(JobId(2));
    assert_eq!(ledger.held_by(JobId(1)), 4);

    ledger.set_access(&"b1".into(), SlotAccess::Leaving);
    assert!(ledger.begin_move(JobId(1)));
    assert!(ledger.finish_move(JobId(1), 4).is_empty());
    assert_eq!(ledger.jobs_on(&"b2".into()), [JobId(1)]);
    ledger.set_access(&"b2".into(), SlotAccess::Draining);
    assert_eq!(ledger.jobs_on(&"b2".into()), [], "nothing runs there");
}

/// Its tasks on a cordoned worker run on; it once could not move away from another one.
#[test]
fn job_that_moves_keeps_its_slots_on_cordoned_workers() {
    let mut ledger = SlotLedger::default();
    for worker in ["a", "b"] {
        ledger.add_worker(worker.into(), 1);
    }
    ledger.request(JobId(1), 2);
    ledger.add_worker("c".into(), 1);
    ledger.set_access(&"b".into(), SlotAccess::Cordoned);
    assert_eq!(ledger.shortage_without(&workers(&["a"])), None);
    ledger.set_access(&"a".into(), SlotAccess::Draining);
    assert!(ledger.begin_move(JobId(1)));
    ledger.set_access(&"c".into(), SlotAccess::Cordoned);
    let grants = ledger.finish_move(JobId(1), 2);
    assert_eq!(grants[0].slots, ["b".into(), "c".into()], "also if c is cordoned meanwhile");
    ledger.release(JobId(1));
    assert!(ledger.request(JobId(1), 1).is_empty(), "it gets no new ones");
}

#[derive(Clone, Debug)]
enum Step {
    Add(u8, u32),
    Remove(u8),
    Request(u32),
    Release(u8),
    Access(u8, u8),
    Move(u8),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..4u8, 1..4u32).prop_map(|(worker, slots)| Step::Add(worker, slots)),
        (0..4u8).prop_map(Step::Remove),
        (0..6u32).prop_map(Step::Request),
        any::<u8>().prop_map(Step::Release),
        (0..4u8, 0..4u8).prop_map(|(worker, access)| Step::Access(worker, access)),
        any::<u8>().prop_map(Step::Move),
    ]
}

proptest! {
    #[test]
    fn no_slot_is_given_twice(steps in prop::collection::vec(any_step(), 0..60)) {
        let mut ledger = SlotLedger::default();
        let mut next_job = 0u128;
        let mut granted: Vec<u128> = Vec::new();
        for step in steps {
            let before = ledger.clone();
            let job = |job: u8| JobId(u128::from(job) % (next_job + 1));
            let grants = match step {
                Step::Add(worker, slots) => {
                    let worker = WorkerId(worker.to_string());
                    let mut grants = ledger.remove_worker(&worker);
                    grants.extend(ledger.add_worker(worker, slots));
                    grants
                }
                Step::Remove(worker) => ledger.remove_worker(&WorkerId(worker.to_string())),
                Step::Request(needed) => {
                    next_job += 1;
                    ledger.request(JobId(next_job), needed)
                }
                Step::Release(released) => ledger.release(job(released)),
                Step::Access(worker, access) => {
                    let access = [
                        SlotAccess::Open,
                        SlotAccess::Cordoned,
                        SlotAccess::Draining,
                        SlotAccess::Leaving,
                    ][usize::from(access)];
                    ledger.set_access(&WorkerId(worker.to_string()), access)
                }
                Step::Move(moved) => {
                    let (moved, needed) = (job(moved), ledger.held_by(job(moved)));
                    let is_due = ledger.jobs_to_move().contains(&moved);
                    prop_assert_eq!(ledger.begin_move(moved), is_due);
                    if is_due {
                        prop_assert_eq!(ledger.held_by(moved), needed, "its tasks still run");
                        granted.retain(|granted| *granted != moved.0);
                        ledger.finish_move(moved, needed)
                    } else {
                        Vec::new()
                    }
                }
            };
            for grant in grants {
                let is_own = |worker: &WorkerId| {
                    let slots = before.workers.get(worker);
                    slots.is_some_and(|slots| slots.own(grant.job) > 0)
                };
                let closed = |worker: &&WorkerId| match ledger.access(worker) {
                    SlotAccess::Open => false,
                    SlotAccess::Cordoned => !is_own(worker),
                    SlotAccess::Draining | SlotAccess::Leaving => true,
                };
                prop_assert_eq!(grant.slots.iter().find(closed), None, "nothing new on closed workers");
                prop_assert!(!granted.contains(&grant.job.0), "granted once");
                granted.push(grant.job.0);
            }
            for worker in ledger.workers.values() {
                prop_assert_eq!(worker.held.values().sum::<u32>(), worker.held_count);
                prop_assert!(worker.held_count <= worker.total);
            }
            let first_fitting =
                ledger.waiting.iter().find(|(job, needed)| *needed <= ledger.reach()(*job));
            prop_assert!(
                first_fitting.is_none_or(|(_, needed)| *needed > ledger.free()),
                "nobody waits in vain"
            );
        }
    }
}

#[test]
fn kept_slots_go_to_the_successor_and_not_to_a_job_that_waits() {
    let (old, waiting, new) = (JobId(1), JobId(2), JobId(3));
    let mut ledger = SlotLedger::default();
    ledger.add_worker("w".into(), 2);
    ledger.request(old, 2);
    ledger.request(waiting, 1);
    ledger.keep(old);
    assert!(ledger.release(old).is_empty());
    ledger.pass_on(old, new);
    // Every master begins with that.
    assert!(ledger.release(new).is_empty());
    assert_eq!(jobs(&ledger.request(new, 2)), [3]);
    assert!(ledger.release(new).is_empty());
    assert_eq!(jobs(&ledger.keep_no_more(new)), [2]);
}
