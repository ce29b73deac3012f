//! Three to five members in one thread, on a network, disks and a clock that are simulated. Members crash in
//! the middle of a write, lose each other, join and leave, while clients count. Nothing that was answered may
//! be lost, no read may be older than an answer before it, no term may have two leaders, and in the end all
//! members must have the same table. A run follows from its seed.
//!
//! `WEIR_RAFT_RUNS` sets how many seeds are played, `WEIR_RAFT_FIRST` the first of them.

#![allow(clippy::disallowed_methods, reason = "the clock is tokio's, which the test moves")]

mod simulated;

use simulated::{grow_from_one, play};
use weir_core::planted;

/// Runs of the short form.
const SHORT: u64 = 20;
/// Runs of the long form, whose seeds follow those of the short one.
const LONG: u64 = 480;
/// Runs in which a planted bug must be found.
const RUNS_MAX: u64 = 2000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

#[test]
fn nothing_that_was_answered_is_lost() {
    play_seeds(number("WEIR_RAFT_FIRST").unwrap_or(0), number("WEIR_RAFT_RUNS").unwrap_or(SHORT));
}

#[test]
#[ignore = "make test-long"]
fn nothing_that_was_answered_is_lost_in_many_runs() {
    play_seeds(SHORT, LONG);
}

fn play_seeds(first: u64, runs: u64) {
    let (mut changes, mut seconds, mut leaders) = (0, 0, 0);
    for seed in first..first + runs {
        let outcome = play(seed, None).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
        changes += outcome.changes;
        seconds += outcome.seconds;
        leaders += outcome.leaders;
    }
    eprintln!("{runs} runs, {seconds} simulated seconds, {changes} changes, {leaders} leaders");
    assert!(changes > 20 * runs && leaders > 2 * runs, "the runs did something");
}

#[test]
fn same_seed_plays_the_same_run() {
    for seed in 0..10 {
        assert_eq!(play(seed, None), play(seed, None), "seed {seed}");
    }
}

#[test]
#[ignore = "make test-long"]
fn planted_mistakes_are_found() {
    for bug in planted::REPLICATED {
        let found = (0..RUNS_MAX).find_map(|seed| Some((seed, play(seed, Some(bug)).err()?)));
        let (seed, reason) = found.unwrap_or_else(|| panic!("{bug} is not found in {RUNS_MAX} runs"));
        // A row of the table of `make sim-bugs`.
        let reason = reason.split(['[', '\n']).next().unwrap_or_default().trim_end_matches(": ");
        eprintln!("\n| replicated log | `{bug}` | the log alone | {} | {reason} |", seed + 1);
        play(seed, None).expect("nothing is planted");
    }
}

/// The first snapshot of the first member says that it is alone. When it starts again, it must know better.
#[test]
fn first_of_three_never_leads_alone() {
    for seed in 0..20 {
        grow_from_one(seed).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
    }
}
