//! `weir-chaos`: plays scenarios, or faults under a job of the user's, and writes a report. The exit code is
//! 0 when no rule was broken, 1 when one was or a scenario could not be played, and 2 when nothing was.

use std::num::NonZeroUsize;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Parser, Subcommand};
use weir_chaos::built_in;
use weir_chaos::cluster::program;
use weir_chaos::fault::Kind;
use weir_chaos::ground::{self, Ground, Machine};
use weir_chaos::report::{Report, Suite, command_line, say};
use weir_chaos::run::Plan;
use weir_chaos::scenario::Scenario;
use weir_chaos::sites::Switch;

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
    /// Your own job. File sinks write into the report's directory, all others to their real destinations.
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
    let own = options.job.as_deref().map(|job| own_job(options, job)).transpose()?;
    let scenarios = if own.is_none() { scenarios(options)? } else { Vec::new() };
    let ground = match ground::enter()? {
        Ok(ground) => ground,
        Err(inner) => return Ok(inner),
    };
    if let Some(mut weir) = own {
        return Err(weir.exec()).context("run `weir chaos`");
    }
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
    let suite = Suite::new(reports, commit());
    suite.print();
    suite.write(&out, &command_line("weir-chaos", |word| word))?;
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
    // One that cannot be played does not keep the others from being played.
    let report = built_in::play(&plan, &machine);
    Ok(report.unwrap_or_else(|why| Report::not_played(&plan, &machine, &why)))
}

/// The revision of the checkout, if it is known.
fn commit() -> String {
    let mut git = std::process::Command::new("git");
    let said = git.args(["rev-parse", "--short", "HEAD"]).current_dir(weir_tests::root()).output();
    said.map(|said| String::from_utf8_lossy(&said.stdout).trim().to_owned()).unwrap_or_default()
}

/// The same as `weir chaos`, with the defaults, destinations and exit codes of this command.
fn own_job(options: &RunOptions, job: &Path) -> anyhow::Result<std::process::Command> {
    let kinds = match &options.faults[..] {
        [] => Kind::ALL.into(),
        words => Kind::chosen(words).map_err(anyhow::Error::msg)?,
    };
    let number = |count: Option<usize>| count.map(|count| count.to_string());
    let flags = [
        ("faults", Some(Vec::from_iter(kinds.into_iter().map(Kind::name)).join(","))),
        ("seed", Some(options.seed.to_string())),
        ("parallelism", number(options.parallelism.or(Some(2)))),
        ("together", number(options.together)),
        ("coordinators", number(options.coordinators)),
        ("workers", number(options.workers)),
        ("for", options.lasts.clone()),
        ("lease", options.lease.clone()),
    ];
    let mut weir = std::process::Command::new(weir_tests::weir());
    weir.args(["chaos", "--for-suite", "-f"]).arg(job).arg("--out").arg(&options.out);
    weir.args(flags.into_iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value?))));
    weir.args(options.definitions.iter().map(|(name, value)| format!("-D{name}={value}")));
    weir.args(options.upgrade_from.iter().flat_map(|old| [Path::new("--upgrade-from"), old]));
    weir.envs(options.plant.iter().map(|bug| (weir_core::planted::VARIABLE, bug)));
    Ok(weir)
}

/// What is to be played, with what the command line changes.
fn scenarios(options: &RunOptions) -> anyhow::Result<Vec<Scenario>> {
    let mut scenarios = built_in::scenarios(&options.scenario)?;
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
        if Switch::of(&scenario.workload).is_none() {
            built_in::workload(scenario)?;
        }
    }
    Ok(scenarios)
}

/// The command that plays this scenario again, alone.
fn replay(options: &RunOptions, scenario: &Scenario) -> String {
    let mut words = vec!["weir-chaos run".to_owned()];
    let path = &options.scenario;
    let is_one = path.ends_with(&scenario.name) || path.is_file();
    words.push(if is_one { path.clone() } else { path.join(&scenario.name) }.display().to_string());
    if !options.faults.is_empty() {
        words.push(format!("--faults {}", options.faults.join(",")));
    }
    words.extend(options.together.iter().map(|count| format!("--together {count}")));
    words.extend(options.lasts.iter().map(|lasts| format!("--for '{lasts}'")));
    words.extend(options.coordinators.iter().map(|count| format!("--coordinators {count}")));
    words.extend(options.workers.iter().map(|count| format!("--workers {count}")));
    words.extend(options.lease.iter().map(|lease| format!("--lease '{lease}'")));
    words.extend(options.upgrade_from.iter().map(|old| format!("--upgrade-from '{}'", old.display())));
    words.extend(options.plant.iter().map(|bug| format!("--plant {bug}")));
    words.push(format!("--seed {}", options.seed));
    words.join(" ")
}
