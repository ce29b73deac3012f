//! Coordinators, workers and a user in one thread, on a network (turmoil), a clock, an object store and a
//! broker that are simulated. All of them fail, and the results must be exactly those of an undisturbed run.
//! A run follows from its seed. `docs/internals/design/simulation.md` says how to use it; `scripts/sim`
//! sets the variables that are read here.

#![allow(clippy::disallowed_methods, reason = "the clock is tokio's, which turmoil moves")]

mod broker;
mod bugs;
mod campaign;
mod client;
mod cluster;
mod disk;
mod events;
mod external;
mod faults;
mod file_sink;
mod golden;
mod hook;
mod invariants;
mod machine;
mod meter;
mod orders;
mod rebuilds;
mod scale;
mod scenario;
mod source;
mod spills;
mod store;
mod table;
mod upgrades;
mod user;
mod world;

use campaign::{on_all_cores, play_all, play_twice};
use scenario::{Kind, Run};

/// Seeds that have found a bug in the product. Later changes shift what a seed does, so they are no proof
/// that the bug is still gone.
const ONCE_FAILED: &[(Kind, u64)] = &[
    // A file sink left a hidden file when its subtask 0 was not the last to end.
    (Kind::Mixed, 1),
    (Kind::Savepoint, 3),
    // A stop without drain fired windows that were not complete.
    (Kind::Mixed, 49),
    (Kind::Mixed, 165),
    // A new leader began an attempt beside tasks that it could not adopt.
    (Kind::Mixed, 86),
    // A coordinator that was added ended because another one had lost its disk.
    (Kind::Mixed, 249),
    // Of the simulation itself: a worker counted as running in the tick in which it woke, before its turn.
    (Kind::Mixed, 305),
];

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("WEIR_SIMULATION_{name}")).ok().filter(|text| !text.is_empty())
}

fn number(name: &str) -> Option<u64> {
    variable(name).map(|text| text.parse().unwrap_or_else(|_| panic!("{name}: '{text}' is not a number")))
}

#[test]
fn results_are_those_of_an_undisturbed_run() {
    let mut kinds = Kind::ALL.to_vec();
    if let Some(name) = variable("KIND").filter(|name| name != "all") {
        kinds.retain(|kind| format!("{kind:?}") == name);
        assert!(!kinds.is_empty(), "KIND is 'all' or one of {:?}", Kind::ALL);
    }
    let bug = variable("BUG").map(|name| {
        let known = bugs::BUGS.map(|(_, bug, ..)| bug);
        known.into_iter().find(|bug| *bug == name).unwrap_or_else(|| panic!("BUG is one of {known:?}"))
    });
    let first = number("FIRST").unwrap_or(0);
    let runs = kinds.into_iter().flat_map(|kind| {
        let (quick, long) = if kind == Kind::Mixed { (4, 100) } else { (1, 5) };
        let count = number("SEEDS").unwrap_or(weir_testkit::quick_or_long(quick, long));
        (first..first + count).map(move |seed| Run { kind, seed, bug })
    });
    play_all(&runs.collect::<Vec<_>>());
}

#[test]
#[ignore = "make test-long"]
fn seeds_that_once_failed_pass() {
    play_all(&ONCE_FAILED.iter().map(|&(kind, seed)| Run { kind, seed, bug: None }).collect::<Vec<_>>());
}

#[test]
#[ignore = "make test-long"]
fn some_seed_restores_spilled_state_from_its_files() {
    let takes_files = |seed| {
        let run = Run { kind: Kind::Crashes, seed, bug: None };
        let outcome = cluster::play(run);
        outcome.violation.as_ref().inspect(|violation| panic!("{run}: {violation}"));
        outcome.events.iter().any(|event| event.contains("offered its files") && event.contains("taken=true"))
    };
    assert!((0..100).any(takes_files));
}

#[test]
#[ignore = "make test-long"]
fn some_seed_hands_stored_objects_on_to_the_next_run() {
    let inherits = |seed| {
        let run = Run { kind: Kind::Upgrades, seed, bug: None };
        let outcome = cluster::play(run);
        outcome.violation.as_ref().inspect(|violation| panic!("{run}: {violation}"));
        outcome.events.iter().any(|event| event.contains("a run refers to objects of an earlier one"))
    };
    assert!((0..100).any(inherits));
}

#[test]
fn same_seed_gives_the_same_event_log() {
    let seeds = 20..weir_testkit::quick_or_long(22, 24);
    let runs: Vec<_> = seeds.map(|seed| Run { kind: Kind::Mixed, seed, bug: None }).collect();
    let hashes = on_all_cores(&runs, |run| {
        let outcome = play_twice(*run);
        outcome.violation.as_ref().inspect(|violation| panic!("{run}: {violation}"));
        outcome.hash()
    });
    assert_ne!(hashes[0], hashes[1], "another seed gives another log");
}
