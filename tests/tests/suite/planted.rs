//! The crash tests, shown red: each mistake of `weir_core::planted::ALL` is planted in all processes, and the
//! procedure of the crash matrix must find it within a few runs. The run that found one is played again
//! without it, and must be green. Only mistakes are here that every crash brings to light; those that need a
//! crash at the right moment are found by the simulation (`tests/tests/simulation`), which chooses it.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::time::Duration;

use weir_core::planted;
use weir_tests::crash::{Fault, Job, Run, play};

/// Runs in which a mistake must be found.
const RUNS_MAX: u64 = 5;

/// Restarts come to an end: a job that cannot be restored is to say so soon.
const SETTINGS: [(&str, &str); 3] = [
    ("restart-strategy.type", "fixed-delay"),
    ("restart-strategy.fixed-delay.attempts", "8"),
    ("restart-strategy.fixed-delay.delay", "50 ms"),
];

/// Plays until the mistake is found. `sign` is what a finding of it says: a failure of another kind is none.
fn check(bug: &'static str, (job, fault): (Job, Fault), parallelism: u64, sign: &str) {
    for number in 0..RUNS_MAX {
        // On a slow machine checkpoints share their first object later.
        let moment = Duration::from_millis(1200 << number);
        let run = Run {
            number,
            job,
            fault,
            parallelism,
            order: None,
            moment,
            settings: SETTINGS.into(),
            bug: Some(bug),
            timeout: Duration::from_secs(150),
        };
        match play(&run) {
            Ok(said) => eprintln!("{bug}: not found in {run} ({said})"),
            Err(reason) => {
                assert!(reason.contains(sign), "{bug}: {run} fails otherwise than by '{sign}': {reason}");
                eprintln!("{bug}: found in {run}");
                // It is the mistake that was found: without it the same run is green.
                play(&Run { bug: None, ..run }).expect("nothing is planted");
                return;
            }
        }
    }
    panic!("{bug} is not found in {RUNS_MAX} runs");
}

/// What a checkpoint says that cannot be read.
const GONE: &str = "checkpoint-not-found";

const SHARING: Job = Job::ManyKeys { events: 3_000_000 };

#[test]
#[ignore = "make test-long"]
fn shared_object_deleted_early_is_found() {
    check(planted::SHARED_OBJECT_DELETED_EARLY, (SHARING, Fault::KillWorker), 2, GONE);
}
