//! `weir-chaos`: plays scenarios, or faults under a job of the user's, and writes a report. The exit code is
//! 0 when no rule was broken, 1 when one was or a scenario could not be played, and 2 when nothing was.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Parser, Subcommand};
use weir_chaos::fault::Kind;
use weir_chaos::ground::{self, Ground, Machine};
use weir_chaos::own::Own;
use weir_chaos::report::{Report, Suite, say};
use weir_chaos::run::{Plan, play};
use weir_chaos::scenario::Scenario;
use weir_chaos::workload::Workload;
use weir_chaos::{html, markdown};

/// Breaks clusters of Weir under running jobs, and judges what the jobs leave.
#[derive(Parser, Debug)]
#[command(name = "weir-chaos", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Play a scenario, a directory of them, or faults under your own job.
    Run(Box<RunOptions>),
    /// List the kinds of faults.
    Faults,
}

#[derive(Args, Debug)]
struct RunOptions {
    /// A scenario (scenarios/smoke/network) or a directory of them.
    #[arg(default_value = "scenarios/smoke", conflicts_with = "job")]
    scenario: PathBuf,
    /// Your own job. Its file sinks write into the report's directory instead of where they would.
    #[arg(long, value_name = "FILE")]
    job: Option<PathBuf>,
    /// With --job: a parameter or setting of the job, as for `weir run`.
    #[arg(short = 'D', value_name = "NAME=VALUE", value_parser = definition, requires = "job")]
    definitions: Vec<(String, String)>,
    /// Only these kinds of faults, or those whose names begin so: kill,pause,partition.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    faults: Vec<String>,
    /// How many faults are held at the same time, as far as their kinds go together.
    #[arg(long, value_name = "N")]
    together: Option<usize>,
    /// How long faults come, such as 10m. Without it, each kind comes once.
    #[arg(long = "for", value_name = "DURATION")]
    lasts: Option<String>,
    /// Everything that is drawn follows from it.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// With --job: its parallelism.
    #[arg(short = 'p', long, value_name = "N", requires = "job")]
    parallelism: Option<usize>,
    /// How many coordinators.
    #[arg(long, value_name = "N")]
    coordinators: Option<usize>,
    /// How many workers.
    #[arg(long, value_name = "N")]
    workers: Option<usize>,
    /// How long tasks run without a coordinator. On a busy machine choose more than the default of 2.75 s.
    #[arg(long, value_name = "DURATION")]
    lease: Option<String>,
    /// How many scenarios are played at the same time, each in a network of its own: they mostly wait.
    #[arg(long, value_name = "N", default_value = "1")]
    at_once: NonZeroUsize,
    /// Where the report goes, and the logs of runs that went wrong.
    #[arg(long, value_name = "DIR", default_value = "target/chaos")]
    out: PathBuf,
    /// Begin with this `weir` on all nodes, and replace it on one after another while the job runs.
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    upgrade_from: Option<PathBuf>,
    /// Plant a mistake in all processes, to see the verdict red: a name from `weir_core::planted`.
    #[arg(long, value_name = "BUG")]
    plant: Option<String>,
}

fn definition(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| "expected NAME=VALUE".to_owned())
}

fn program(path: &str) -> Result<PathBuf, String> {
    let path = Path::new(path).canonicalize().map_err(|error| error.to_string())?;
    match std::process::Command::new(&path).arg("--version").output() {
        Ok(output) if output.stdout.starts_with(b"weir ") => Ok(path),
        Ok(_) => Err("expected a `weir`, and its --version says something else".to_owned()),
        Err(error) => Err(format!("it cannot be started: {error}")),
    }
}

fn main() -> ExitCode {
    let answer = match Arguments::parse().command {
        Command::Faults => {
            Kind::ALL.iter().for_each(|kind| say(&format!("{:<22} {}", kind.name(), kind.about())));
            return ExitCode::SUCCESS;
        }
        Command::Run(options) => run(&options),
    };
    answer.unwrap_or_else(|error| {
        say(&format!("weir-chaos: {error:#}"));
        ExitCode::from(2)
    })
}

fn run(options: &RunOptions) -> anyhow::Result<ExitCode> {
    // Mistakes in the arguments are found before anything starts.
    let scenarios = scenarios(options)?;
    let ground = match ground::enter()? {
        Ok(ground) => ground,
        Err(inner) => return Ok(inner),
    };
    std::fs::create_dir_all(&options.out).with_context(|| format!("make {}", options.out.display()))?;
    let out = options.out.canonicalize().with_context(|| format!("find {}", options.out.display()))?;
    let mut reports = Vec::new();
    // On loopback their addresses would meet.
    let at_once = if ground == Ground::Namespaces { options.at_once.get() } else { 1 };
    for together in scenarios.chunks(at_once) {
        let played: Vec<_> = std::thread::scope(|scope| {
            let (ground, out) = (&ground, &out);
            let spawn = |scenario| scope.spawn(move || play_one(options, scenario, ground, out));
            let playing: Vec<_> = together.iter().map(spawn).collect();
            playing.into_iter().map(|playing| playing.join()).collect()
        });
        for report in played {
            let report = report.ok().context("a scenario broke off")??;
            report.print();
            reports.push(report);
        }
    }
    let suite = Suite::new(reports);
    suite.print();
    write(&out.join("report.json"), &serde_json::to_string(&suite).context("write the report")?)?;
    write(&out.join("report.html"), &html::page(&suite))?;
    write(&out.join("report.md"), &markdown::page(&suite, &command_line()))?;
    say(&format!("{}", out.join("report.html").display()));
    Ok(if suite.is_right { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn play_one(
    options: &RunOptions,
    scenario: &Scenario,
    ground: &Ground,
    out: &Path,
) -> anyhow::Result<Report> {
    let machine = Machine::look(ground.clone());
    let directory = out.join(format!("{}-{}", scenario.name, options.seed));
    if directory.exists() {
        std::fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    let replay = replay(options, scenario);
    let (bug, old_program) = (options.plant.clone(), options.upgrade_from.as_deref());
    let plan = Plan { scenario, seed: options.seed, directory: &directory, bug, old_program, replay };
    let mut workload = workload(options, scenario)?;
    // One that cannot be played does not keep the others from being played.
    let report = play(&plan, workload.as_mut(), &machine);
    Ok(report.unwrap_or_else(|why| Report::not_played(&plan, &machine, &why)))
}

/// How this program was called, for a shell.
fn command_line() -> String {
    let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let quoted = words.map(|word| if word.contains(' ') { format!(" '{word}'") } else { format!(" {word}") });
    "weir-chaos".to_owned() + &quoted.collect::<String>()
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

/// What is to be played, with what the command line changes.
fn scenarios(options: &RunOptions) -> anyhow::Result<Vec<Scenario>> {
    let mut scenarios = match &options.job {
        None => Scenario::load(&options.scenario)?,
        Some(job) => {
            let name = job.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let about = format!("Your job {}.", job.display());
            let parallelism = options.parallelism.unwrap_or(2);
            let workload = "your job".to_owned();
            vec![Scenario { name, about, workload, parallelism, ..Scenario::default() }]
        }
    };
    for scenario in &mut scenarios {
        if !options.faults.is_empty() {
            scenario.faults.clone_from(&options.faults);
        }
        scenario.lasts = options.lasts.clone().or_else(|| scenario.lasts.take());
        scenario.together = options.together.unwrap_or(scenario.together);
        scenario.coordinators = options.coordinators.unwrap_or(scenario.coordinators);
        scenario.workers = options.workers.unwrap_or(scenario.workers);
        // How many restarts a scenario may have follows from its own lease.
        let lease = options.lease.clone().filter(|_| scenario.restarts_at_most.is_none());
        scenario.lease = lease.unwrap_or_else(|| scenario.lease.clone());
        scenario.check()?;
        workload(options, scenario)?;
    }
    Ok(scenarios)
}

fn workload(options: &RunOptions, scenario: &Scenario) -> anyhow::Result<Box<dyn Workload>> {
    match &options.job {
        Some(job) => Ok(Box::new(Own::read(job, options.definitions.clone())?)),
        None => scenario.workload(),
    }
}

/// The command that plays this scenario again, alone.
fn replay(options: &RunOptions, scenario: &Scenario) -> String {
    let mut words = vec!["weir-chaos run".to_owned()];
    let path = &options.scenario;
    words.push(match &options.job {
        Some(job) => format!("--job {}", job.display()),
        None if path.ends_with(&scenario.name) || path.is_file() => path.display().to_string(),
        None => path.join(&scenario.name).display().to_string(),
    });
    words.extend(options.definitions.iter().map(|(name, value)| format!("-D '{name}={value}'")));
    if !options.faults.is_empty() {
        words.push(format!("--faults {}", options.faults.join(",")));
    }
    words.extend(options.together.iter().map(|count| format!("--together {count}")));
    words.extend(options.lasts.iter().map(|lasts| format!("--for '{lasts}'")));
    words.extend(options.parallelism.iter().map(|count| format!("-p {count}")));
    words.extend(options.coordinators.iter().map(|count| format!("--coordinators {count}")));
    words.extend(options.workers.iter().map(|count| format!("--workers {count}")));
    words.extend(options.lease.iter().map(|lease| format!("--lease '{lease}'")));
    words.extend(options.upgrade_from.iter().map(|old| format!("--upgrade-from '{}'", old.display())));
    words.extend(options.plant.iter().map(|bug| format!("--plant {bug}")));
    words.push(format!("--seed {}", options.seed));
    words.join(" ")
}
