//! Plays many runs on all cores, and sums up what has happened in them. Called by the tests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::cluster::{Outcome, play};
use crate::invariants::Invariant;
use crate::scenario::Run;

/// Of so many seeds one is played twice.
const REPEATED_EVERY: u64 = 20;

/// Maps items side by side, and keeps their order.
pub fn on_all_cores<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let (next, cores) = (AtomicUsize::new(0), std::thread::available_parallelism().map_or(1, usize::from));
    let share = || {
        let indices = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        indices.map_while(|index| Some((index, work(items.get(index)?)))).collect::<Vec<_>>()
    };
    let results: BTreeMap<usize, T> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(share)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("see the panic above")).collect()
    });
    results.into_values().collect()
}

/// Plays a run twice. Both event logs must have the same hash.
pub fn play_twice(run: Run) -> Outcome {
    let (mut first, second) = (play(run), play(run));
    first.counts.insert("check: the same event log again".to_owned(), 1);
    if first.hash() != second.hash() {
        let apart = first.events.iter().zip(&second.events).find(|(one, other)| one != other);
        first.violation = Some(Invariant::Repeatable.broken(format!("the event logs part at {apart:#?}")));
    }
    first
}

/// Plays runs, and prints a summary. Fails with the commands that replay those that have failed.
pub fn play_all(runs: &[Run]) {
    let outcomes = on_all_cores(runs, |run| {
        let is_repeated = (run.seed + 1) % REPEATED_EVERY == 0;
        let outcome = if is_repeated { play_twice(*run) } else { play(*run) };
        if runs.len() == 1 {
            eprintln!("{}\nhash of the event log: {:016x}", outcome.events.join("\n"), outcome.hash());
        }
        match &outcome.violation {
            Some(violation) => eprintln!("FAILED {run}\n    {violation}"),
            None if (run.seed + 1) % 100 == 0 => eprintln!("{:?}: seed {} is played", run.kind, run.seed),
            None => {}
        }
        Outcome { events: Vec::new(), ..outcome }
    });
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for (kind, count) in outcomes.iter().flat_map(|outcome| &outcome.counts) {
        *counts.entry(kind).or_default() += count;
    }
    counts.iter().for_each(|(kind, count)| eprintln!("{count:>8}  {kind}"));
    let hours = outcomes.iter().map(|outcome| outcome.length).sum::<Duration>().as_secs_f64() / 3600.0;
    let failed = runs.iter().zip(&outcomes).filter(|(_, outcome)| outcome.violation.is_some());
    let failed: Vec<String> = failed.map(|(run, _)| run.to_string()).collect();
    eprintln!("{} seeds, {hours:.2} simulated hours, {} failed", runs.len(), failed.len());
    assert!(failed.is_empty(), "to play them again:\n{}", failed.join("\n"));
}
