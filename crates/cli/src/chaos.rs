//! `weir chaos`: reads a job, has `weir_faults` test it, and prints the verdict.

mod arguments;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use weir::Engine;
use weir_core::planted;
use weir_faults::fault::Kind;
use weir_faults::own::{self, Own};
use weir_faults::report::{FILES, Report, Suite, command_line, say};
use weir_faults::run::Plan;
use weir_faults::scenario::Scenario;
use weir_faults::subject::Nodes;
use weir_faults::tally::Tally;
use weir_faults::verdict::Verdict;
use weir_sql::tables::is_secret_option;

use self::arguments::ChaosOptions;
use crate::job_file::{JobText, Language};
use crate::named::declared;
use crate::output::{duration_ms, error_text, number, warning};
use crate::signals::{self, EXIT_BY_SIGNAL};
use crate::table::{Align, Table};
use crate::{EXIT_TROUBLE, engine, exit};

pub(crate) const NAME: &str = "chaos";
/// Tells a coordinator or worker that it belongs to a test.
const NODE: &str = "WEIR_CHAOS_NODE";

/// The command.
pub(crate) fn command() -> clap::Command {
    ChaosOptions::command()
}

/// The engine of a server. Only the nodes of a test get its operators, which may use any local path.
pub(crate) fn of_server(engine: Engine) -> Engine {
    if std::env::var_os(NODE).is_some() { engine.map_registry(own::with_kinds) } else { engine }
}

/// Runs the command, and ends the process with the status of its verdict.
pub(crate) async fn run(own: &ArgMatches) -> anyhow::Result<()> {
    exit::now(test(ChaosOptions::from_arg_matches(own)?).await.unwrap_or_else(|error| {
        warning(&error_text(&error));
        EXIT_TROUBLE
    }))
}

async fn test(options: ChaosOptions) -> anyhow::Result<i32> {
    let out = std::path::absolute(&options.out).context("find the directory of --out")?;
    // An earlier verdict must not pass for this one.
    for old in FILES.map(|name| out.join(name)).iter().filter(|old| old.exists()) {
        std::fs::remove_file(old).with_context(|| format!("remove {}", old.display()))?;
    }
    let mut scenario = scenario(&options)?;
    let given = (&options.definitions[..], options.parallelism);
    let file = JobText::of_job(&options.file, Language::Sql, &options.definitions)?;
    let (mut job, ..) = declared::plan(file, given, &options.coordinator, false).await?;
    if job.name.is_empty() {
        job.name.clone_from(&scenario.name);
    }
    own::fit(&mut job, &mut scenario, &options.definitions)?;
    std::fs::create_dir_all(&out).with_context(|| format!("make {}", out.display()))?;
    let seed = options.seed.unwrap_or_else(|| RandomState::new().hash_one(0) % 1_000_000);
    let drawn = if options.seed.is_none() { format!(" --seed {seed}") } else { String::new() };
    // Only a user's own program has the functions of its job.
    let program = std::env::args_os().next().unwrap_or_else(|| "weir".into());
    let plan = Plan {
        scenario: &scenario,
        seed,
        directory: &out.join(format!("{}-{seed}", scenario.name)),
        bug: std::env::var(planted::VARIABLE).ok(),
        old_program: options.upgrade_from.as_deref(),
        replay: command_line(&program.to_string_lossy(), without_secret) + &drawn,
    };
    let interrupt = interrupt()?;
    let own = Own {
        job,
        registry: engine().registry(),
        catalog: &engine().local_catalog(),
        options: own::Options {
            scratch: options.scratch,
            ignored_columns: options.ignore_column,
            rows_max: options.max_rows,
            record_for: options.record_for,
            records_all: options.record,
            allows_any_order: options.any_order,
            is_as_written: options.for_suite,
            ..own::Options::new(plan.directory.join("rows"))
        },
        has_results_at_end: options.results_at_end,
        nodes: Nodes {
            program: std::env::current_exe().context("find this program")?,
            arguments: Vec::from_iter(options.allow_python.then(|| "--allow-python".to_owned())),
            environment: vec![(NODE.to_owned(), "1".to_owned())],
        },
        interrupt: interrupt.clone(),
    };
    let (report, ended) = tokio::task::block_in_place(|| own::prove(own, &plan));
    let commit = env!("WEIR_VERSION").split(['(', ')']).nth(1).unwrap_or_default();
    let mut suite = Suite::new(vec![report], commit.to_owned());
    note_overload(&mut suite);
    suite.scenarios.iter().filter(|report| report.took_ms > 0).for_each(|report| print(report, &out));
    ended.as_ref().err().into_iter().for_each(|error| warning(&error_text(error)));
    suite.write(&out, &plan.replay)?;
    Ok(match suite.verdict {
        Verdict::Wrong => 1,
        _ if ended.is_err() && interrupt.is_cancelled() => EXIT_BY_SIGNAL,
        Verdict::NotDeterministic if options.for_suite => 1,
        _ if options.for_suite => i32::from(!suite.is_right || ended.is_err()),
        _ if ended.is_err() => EXIT_TROUBLE,
        Verdict::Right => 0,
        Verdict::NotDeterministic => 3,
        Verdict::Inconclusive => 4,
    })
}

/// Starved nodes look dead, which explains a slow recovery, but no wrong row.
fn note_overload(suite: &mut Suite) {
    let load = suite.load.split(' ').filter_map(|load| load.parse::<f64>().ok()).fold(0.0, f64::max);
    let processors = suite.processors;
    for report in suite.scenarios.iter_mut().filter(|report| report.verdict == Verdict::Wrong) {
        if load > 2.0 * processors as f64 && report.records.as_ref().is_none_or(Tally::is_right) {
            report.reasons.push(format!(
                "The load was {load:.0} on {processors} processors, and starved nodes look dead. Try a \
                 longer --lease, such as 15s."
            ));
        }
    }
}

/// An argument as the reports show it, which a CI may publish.
fn without_secret(word: String) -> String {
    let is_secret = |(name, value): &(&str, &str)| {
        ["key", "webhook", "python.arguments"].iter().any(|end| name.ends_with(end))
            || is_secret_option(name, value, false)
    };
    word.split_once('=').filter(is_secret).map_or(word.clone(), |(name, _)| format!("{name}=******"))
}

/// A token that SIGINT, SIGTERM and the loss of the terminal cancel.
fn interrupt() -> anyhow::Result<CancellationToken> {
    let interrupt = signals::shutdown()?;
    // Under `nohup` the signal stays ignored. It is the lowest bit of the mask.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")?.chars().last()?.to_digit(16));
    if ignored.is_none_or(|mask| mask & 1 == 0) {
        let (mut hangup, token) = (signal(SignalKind::hangup())?, interrupt.clone());
        tokio::spawn(async move { hangup.recv().await.map(|()| token.cancel()) });
    }
    Ok(interrupt)
}

fn scenario(options: &ChaosOptions) -> anyhow::Result<Scenario> {
    let text = |time: Duration| format!("{} ms", time.as_millis());
    let mut faults = options.faults.clone();
    if faults.iter().any(|word| word == "all") {
        faults.extend(Kind::ORDERS.map(|kind| kind.name().to_owned()));
    }
    let stem = options.file.file_stem().filter(|stem| *stem != "-");
    // The suite's timeout is too short for large state. A job must still recover in time after one.
    let timeout = ("execution.checkpointing.timeout".to_owned(), text(options.recovers_within / 2));
    let scenario = Scenario {
        config: (!options.for_suite).then_some(timeout).into_iter().collect(),
        name: stem.map_or("job".into(), |stem| stem.to_string_lossy().into_owned()),
        about: format!("Your job {}.", options.file.display()),
        workload: "your job".to_owned(),
        coordinators: options.coordinators,
        workers: options.workers,
        memory: options.memory.map(|bytes| bytes.to_string()),
        lease: text(options.lease),
        faults,
        together: options.together,
        lasts: options.lasts.map(text),
        recovers_within: text(options.recovers_within),
        ..Scenario::default()
    };
    scenario.check().map(|()| scenario)
}

fn print(report: &Report, out: &Path) {
    say("");
    report.print_checks();
    let (left, right) = (Align::Left, Align::Right);
    let mut faults =
        Table::new(&[("", right), ("Fault", left), ("Hit", left), ("Lasted", right), ("Pause", right)]);
    for (place, fault) in (1..).zip(&report.faults) {
        let [lasted, pause] = [fault.ended_ms - fault.began_ms, fault.gap_ms].map(duration_ms);
        faults.row(vec![number(place), fault.kind.to_owned(), fault.target.clone(), lasted, pause]);
    }
    say(&format!("\n{}", faults.text().trim_end()));
    if !report.skipped.is_empty() {
        say(&format!("Left out: {}", Vec::from_iter(report.skipped.iter().map(|of| of.kind)).join(", ")));
    }
    let counts = Tally::COUNTS.map(|name| (name, right));
    let mut sinks = Table::new(&[&[("Sink", left), ("Compared", left)][..], &counts].concat());
    for sink in &report.sinks {
        let names = [sink.name.clone(), sink.compared.clone()];
        sinks.row(names.into_iter().chain(sink.records.counts().map(number)).collect());
    }
    if !report.sinks.is_empty() {
        say(&format!("\n{}", sinks.text().trim_end()));
    }
    report.reasons.iter().for_each(|reason| say(&format!("\n{reason}")));
    say(&format!("\nReport   {}\nJUnit    {}", out.join(FILES[0]).display(), out.join(FILES[1]).display()));
    say(&format!("Seed     {}\nAgain    {}", report.seed, report.replay));
    say(&format!("VERDICT: {}", report.verdict.word().to_uppercase()));
}
