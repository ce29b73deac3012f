//! What a run has shown, as data (`report.json`) and as lines for people. `html.rs`, `junit.rs` and
//! `markdown.rs` make pages of it.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::Context;
use serde::Serialize;
pub use weir_rehearsal::junit::printable;

use crate::ground::{Ground, Machine};
use crate::run::Plan;
use crate::tally::Tally;
use crate::verdict::{Check, Evidence, Happened, Verdict, percentiles};
use crate::watch::{Sample, Seen};
use crate::{html, junit, markdown};

/// The forms of a report.
pub const FILES: [&str; 4] = ["report.html", "junit.xml", "report.json", "report.md"];

/// A fault that could not be had.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Skipped {
    /// The name of its kind.
    pub kind: &'static str,
    /// What is missing, and how to get it.
    pub why: String,
}

/// The comparison of one sink of a user's job.
#[derive(Clone, Debug, Serialize)]
pub struct Sink {
    /// Its name in the job.
    pub name: String,
    /// How its rows were compared.
    pub compared: String,
    /// What that has found.
    pub records: Tally,
}

/// One scenario.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Its name.
    pub scenario: String,
    /// What it is for.
    pub about: String,
    /// Whether no rule was broken.
    pub is_right: bool,
    /// What it has shown.
    pub verdict: Verdict,
    /// For a user's job: rows that differ, causes, and what was not proved.
    pub reasons: Vec<String>,
    /// The sinks of a user's job.
    pub sinks: Vec<Sink>,
    /// What everything was drawn from.
    pub seed: u64,
    /// The command that plays it again.
    pub replay: String,
    /// The cluster and the job.
    pub played: String,
    /// How long it took.
    pub took_ms: u64,
    /// The rules, and what was found.
    pub checks: Vec<Check>,
    /// The comparison with the truth.
    pub records: Option<Tally>,
    /// In the order of time.
    pub faults: Vec<Happened>,
    /// What could not be done here.
    pub skipped: Vec<Skipped>,
    /// How often jobs were started again.
    pub restarts: u64,
    /// What else is worth knowing.
    pub notes: Vec<String>,
    /// A few looks a second.
    pub samples: Vec<Sample>,
}

impl Report {
    /// Puts it together.
    pub fn new(
        plan: &Plan<'_>,
        machine: &Machine,
        (faults, skipped): (Vec<Happened>, Vec<Skipped>),
        (checks, notes): (Vec<Check>, Vec<String>),
        (seen, took_ms): (&Seen, u64),
        evidence: Evidence,
    ) -> Report {
        let scenario = plan.scenario;
        let ground = match &machine.ground {
            Ground::Namespaces => "each in a network of its own".to_owned(),
            Ground::Loopback(why) => format!("on loopback through proxies, without namespaces ({why})"),
        };
        let is_right = checks.iter().all(|check| check.holds != Some(false));
        Report {
            scenario: scenario.name.clone(),
            about: scenario.about.clone(),
            is_right,
            verdict: if is_right { Verdict::Right } else { Verdict::Wrong },
            reasons: Vec::new(),
            sinks: Vec::new(),
            seed: plan.seed,
            replay: plan.replay.clone(),
            played: format!(
                "{} with {} coordinators and {} workers, {ground}",
                scenario.workload, scenario.coordinators, scenario.workers
            ),
            took_ms,
            checks,
            records: evidence.outcome.and_then(|outcome| outcome.ok().flatten()),
            faults,
            skipped,
            restarts: seen.restart_count().unwrap_or(0),
            notes,
            samples: seen.samples.clone(),
        }
    }

    /// For a scenario that did not come to its end.
    pub fn not_played(plan: &Plan<'_>, machine: &Machine, why: &anyhow::Error) -> Report {
        let found = format!("{why:#}");
        let check = Check { rule: "the scenario can be played", holds: Some(false), found };
        let nothing = (Vec::new(), Vec::new());
        Report::new(
            plan,
            machine,
            nothing,
            (vec![check], Vec::new()),
            (&Seen::default(), 0),
            Evidence::default(),
        )
    }

    /// Shows the checks and notes.
    pub fn print_checks(&self) {
        for check in &self.checks {
            let mark = match check.holds {
                Some(true) => "ok     ",
                Some(false) => "BROKEN ",
                None => "unknown",
            };
            say(&format!("  {mark}  {}: {}", check.rule, check.found));
        }
        self.notes.iter().for_each(|note| say(&format!("  note     {note}")));
    }

    /// Shows the verdict.
    pub fn print(&self) {
        self.print_checks();
        let (name, seconds) = (&self.scenario, self.took_ms / 1000);
        match self.is_right {
            true => say(&format!("{name}: RIGHT, {} faults in {seconds} s\n", self.faults.len())),
            false => say(&format!("{name}: WRONG. Again: {}\n", self.replay)),
        }
    }
}

/// Times after one kind of fault.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Recovery {
    /// How many such faults there were.
    pub faults: usize,
    /// Longest time without new output: for half of the faults, for 99 of 100, and for all; in milliseconds.
    pub gap_ms: Option<[u64; 3]>,
    /// The same for the time from the end of the fault to two new checkpoints.
    pub recovered_ms: Option<[u64; 3]>,
}

/// All scenarios of a command.
#[derive(Clone, Debug, Serialize)]
pub struct Suite {
    /// Whether no rule was broken.
    pub is_right: bool,
    /// The worst of its scenarios.
    pub verdict: Verdict,
    /// The day on which it ended, in UTC.
    pub date: String,
    /// The revision of the sources, if it is known.
    pub commit: String,
    /// Processors of the machine.
    pub processors: usize,
    /// Processes that wanted to run on them, on average over the last minutes.
    pub load: String,
    /// By kind of fault.
    pub recovery: BTreeMap<&'static str, Recovery>,
    /// In the order in which they were played.
    pub scenarios: Vec<Report>,
}

impl Suite {
    /// Puts the scenarios together.
    pub fn new(scenarios: Vec<Report>, commit: String) -> Suite {
        let mut by_kind: BTreeMap<&'static str, Vec<&Happened>> = BTreeMap::new();
        for fault in scenarios.iter().flat_map(|scenario| &scenario.faults) {
            by_kind.entry(fault.kind).or_default().push(fault);
        }
        let recovery = by_kind.into_iter().map(|(kind, faults)| {
            let gaps: Vec<u64> = faults.iter().map(|fault| fault.gap_ms).collect();
            let recovered: Vec<u64> = faults.iter().filter_map(|fault| fault.recovered_ms).collect();
            let (gap_ms, recovered_ms) = (percentiles(&gaps), percentiles(&recovered));
            (kind, Recovery { faults: faults.len(), gap_ms, recovered_ms })
        });
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        Suite {
            is_right: scenarios.iter().all(|scenario| scenario.is_right),
            verdict: scenarios.iter().map(|scenario| scenario.verdict).max().unwrap_or(Verdict::Right),
            date: chrono::Utc::now().date_naive().to_string(),
            commit,
            processors: std::thread::available_parallelism().map_or(0, usize::from),
            load: load.split(' ').take(3).collect::<Vec<_>>().join(" "),
            recovery: recovery.collect(),
            scenarios,
        }
    }

    /// Writes its [`FILES`] into a directory. `command` has played it.
    ///
    /// **Errors**: one cannot be written.
    pub fn write(&self, directory: &Path, command: &str) -> anyhow::Result<()> {
        let json = serde_json::to_string(self).context("write the report")?;
        let texts = [html::page(self), junit::page(self), json, markdown::page(self, command)];
        for (path, text) in FILES.map(|name| directory.join(name)).iter().zip(texts) {
            std::fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }

    /// How many faults were played in all.
    pub fn fault_count(&self) -> usize {
        self.recovery.values().map(|recovery| recovery.faults).sum()
    }

    /// Shows the times by kind.
    pub fn print(&self) {
        say(&format!("{:<22} {:>6}  {:>24}  {:>24}", "", "", "nothing new for", "recovered after"));
        say(&format!("{:<22} {:>6}  {:>24}  {:>24}", "fault", "times", "p50 / p99 / max", "p50 / p99 / max"));
        for (kind, recovery) in &self.recovery {
            let (gap, recovered) = (seconds(recovery.gap_ms), seconds(recovery.recovered_ms));
            say(&format!("{kind:<22} {:>6}  {gap:>24}  {recovered:>24}", recovery.faults));
        }
        let faults = self.fault_count();
        let skipped: Vec<&str> = self
            .scenarios
            .iter()
            .flat_map(|scenario| &scenario.skipped)
            .map(|skipped| skipped.kind)
            .collect();
        let skipped = if skipped.is_empty() { "none".to_owned() } else { skipped.join(", ") };
        say(&format!("\n{faults} faults in {} scenarios; skipped: {skipped}", self.scenarios.len()));
        let load = format!("{} processors, load {}", self.processors, self.load);
        say(&format!("{} ({load})", if self.is_right { "VERDICT: RIGHT" } else { "VERDICT: WRONG" }));
    }
}

/// Three times, for people.
pub fn seconds(times: Option<[u64; 3]>) -> String {
    let all = times.map(|times| times.map(|time| format!("{:.1}", time as f64 / 1000.0)).join(" / "));
    all.map_or_else(|| "-".to_owned(), |all| all + " s")
}

/// How this program was called, for a shell, with each argument as it is `shown`.
pub fn command_line(program: &str, shown: impl Fn(String) -> String) -> String {
    let words = std::env::args_os().skip(1).map(|word| shown(word.to_string_lossy().into_owned()));
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-+=.,:/@%".contains(letter);
    let quoted = words.map(|word| match !word.is_empty() && word.chars().all(is_plain) {
        true => format!(" {word}"),
        false => format!(" '{}'", word.replace('\'', "'\\''")),
    });
    program.to_owned() + &quoted.collect::<String>()
}

/// A line on standard output. A reader that has gone is no reason to stop.
pub fn say(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{}", printable(line));
}
