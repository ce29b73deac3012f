//! A job that is stopped with a savepoint at random points, and resumed at another parallelism each time,
//! gives the output of a straight run. The jobs in `resume/` have every kind of operator and sink, which
//! [`coverage`] checks. Their results depend neither on the order of arrival nor on the parallelism.
//!
//! No stop can come too late, however slow the machine is: the source has no end before the last resume. It
//! then gets one beyond all that was read, and the straight run comes last, with the same end.
//!
//! `WEIR_RESUME_SEED` plays one seed.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

mod coverage;
mod job;
mod outputs;

use std::time::Instant;

use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_testkit::quick_or_long;
use weir_tests::{TIMEOUT, difference, eventually, succeed};

use job::{Input, Job, Run};
use outputs::Systems;

/// Declares the jobs, and a test of each: the name of a file in `resume/`, and whether the job is endless.
macro_rules! jobs {
    ($($(#[$attribute:meta])* $name:ident: $is_endless:literal),+) => {
        const JOBS: &[Job] = &[$(Job { name: stringify!($name), is_endless: $is_endless }),+];

        mod output_equals_that_of_a_straight_run {
            $(#[test]
            $(#[$attribute])*
            fn $name() {
                super::check(super::Job { name: stringify!($name), is_endless: $is_endless });
            })+
        }
    };
}

jobs!(
    windows: false, joins: false, keys: false, sinks: false, tables: false, calls: false, silences: true,
    corrections: false,
    #[ignore = "make test-long"] search: false
);

const PARALLELISM_MAX: u64 = 3;
/// Rows per second while the job waits for its stop: a few windows of event time.
const SLOW: u64 = 200;
/// The most rows that a job is to read before it is told to stop.
const ROWS_BETWEEN_MAX: u64 = 200;
/// The fewest rows that are left after the last stop.
const ROWS_LEFT: u64 = 300;

#[allow(clippy::print_stderr, reason = "the output of a failed test names its seed")]
fn check(job: Job) {
    let systems = Systems::start(job);
    let chosen = std::env::var("WEIR_RESUME_SEED").ok().map(|seed| seed.parse().expect("a seed is a number"));
    for seed in chosen.map_or(quick_or_long(0..1, 0..10), |seed: u64| seed..seed + 1) {
        eprintln!("WEIR_RESUME_SEED={seed}");
        // Each job has its own stops and parallelisms.
        let random = &mut SplitMix64::new(seed ^ (job.name.bytes().map(u64::from).sum::<u64>() << 32));
        let [resumed, straight] = ["resumed", "straight"].map(|name| systems.prepare(job, name, seed));
        let (rows, info) = run_with_stops(&systems, &resumed, random);
        let found = systems.outputs(&resumed, &info);
        let info = finish(&systems, &straight, rows, (1 + random.below(PARALLELISM_MAX), None));
        let mut wrong = Vec::new();
        for (sink, expected) in systems.outputs(&straight, &info) {
            assert!(!expected.is_empty(), "seed {seed}: '{sink}' has no output");
            wrong.extend(difference(&found[&sink], &expected).err().map(|how| format!("'{sink}': {how}")));
        }
        assert!(wrong.is_empty(), "seed {seed}, after the stops:\n{}", wrong.join("\n"));
    }
}

/// Stops and resumes a job several times, and lets it end. Returns the rows of its input, and its last
/// `weir info`.
#[allow(clippy::print_stderr, reason = "the output of a failed test says what was done")]
fn run_with_stops(systems: &Systems, run: &Run, random: &mut SplitMix64) -> (u64, String) {
    let splits = 1 + random.below(PARALLELISM_MAX);
    let (mut parallelism, mut savepoint, mut read) = (splits, None, 0);
    for _ in 0..quick_or_long(3, 5) {
        let id = submit(systems, run, Input::endless(SLOW), (parallelism, savepoint.as_deref()));
        let point = read + 1 + random.below(ROWS_BETWEEN_MAX);
        wait(systems, &id, |info| info.contains("State      RUNNING") && rows_read(info) >= point);
        let answer = succeed(systems.cluster.client(&["stop", &id, "-p", &systems.path("savepoints")]));
        let path = answer.lines().find_map(|line| line.strip_prefix("Savepoint completed. Path: "));
        savepoint = Some(path.unwrap_or_else(|| panic!("no savepoint in:\n{answer}")).to_owned());
        read = rows_read(&wait(systems, &id, is_finished));
        eprintln!("stopped after {read} rows, at parallelism {parallelism}");
        // Any other one.
        parallelism = 1 + (parallelism + random.below(PARALLELISM_MAX - 1)) % PARALLELISM_MAX;
    }
    // A split has every `splits`th row, and at worst one of them has read all that was read.
    let rows = read * splits + ROWS_LEFT;
    eprintln!("resumed at parallelism {parallelism}, up to {rows} rows");
    let info = finish(systems, run, rows, (parallelism, savepoint.as_deref()));
    assert!(rows_read(&info) >= read + ROWS_LEFT, "the last stop was not in mid-stream:\n{info}");
    (rows, info)
}

/// Runs a job until it has processed so many rows in all. Returns its last `weir info`.
fn finish(systems: &Systems, run: &Run, rows: u64, start: (u64, Option<&str>)) -> String {
    if !run.job.is_endless {
        let input = Input { source_rows: rows, ids: rows, rate: 0 };
        return wait(systems, &submit(systems, run, input, start), is_finished);
    }
    let id = submit(systems, run, Input { ids: rows, ..Input::endless(10 * SLOW) }, start);
    for sink in run.sinks() {
        eventually(&format!("'{}' has {rows} different rows", sink.uid), || {
            let mut found = systems.output(sink, run, "");
            found.dedup();
            found.len() as u64 >= rows
        });
    }
    succeed(systems.cluster.client(&["stop", &id]));
    wait(systems, &id, is_finished)
}

/// Starts a job at a parallelism, from a savepoint or from nothing. Returns its id.
fn submit(systems: &Systems, run: &Run, input: Input, start: (u64, Option<&str>)) -> String {
    let (file, parallelism) = (systems.path("job.yaml"), start.0.to_string());
    std::fs::write(&file, run.text(input)).expect("write the job");
    let mut arguments = vec![file.as_str(), "-p", &parallelism];
    arguments.extend(start.1.iter().flat_map(|savepoint| ["-s", savepoint]));
    // The last start of an endless job lowers the bound of its filter, which no earlier row has reached.
    let is_changed = start.1.is_some() && input.ids != input.source_rows;
    arguments.extend(is_changed.then_some("--from-now-on"));
    systems.cluster.submit(&arguments, &[])
}

fn wait(systems: &Systems, id: &str, is_wanted: impl Fn(&str) -> bool) -> String {
    let info = systems.cluster.user().until(id, Instant::now() + TIMEOUT, is_wanted);
    info.unwrap_or_else(|error| panic!("{error}"))
}

fn is_finished(info: &str) -> bool {
    info.contains("State      FINISHED")
}

/// The rows that the sources have read, also before the savepoint.
fn rows_read(info: &str) -> u64 {
    let count = info.lines().find_map(|line| line.strip_prefix("Records    ")?.split(' ').next());
    count.and_then(|count| count.replace(',', "").parse().ok()).expect("`weir info` counts the records")
}
