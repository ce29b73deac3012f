//! Measures SQL, for `--sql`: NEXMark's queries with state, and the fraud scripts on many cards. Called by
//! `main`. It runs the scripts that the tests compare with Flink's results, with more events and a sink that
//! drops the rows.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Serialize;

use crate::measure::{children_cpu_seconds, median, watch};

/// The queries, each with its million events.
const QUERIES: [(&str, u64); 14] = [
    ("q3", 20),
    ("q4", 3),
    ("q7", 3),
    ("q9", 3),
    ("q15", 5),
    ("q16", 3),
    ("q17", 5),
    ("q18", 4),
    ("q19", 3),
    ("q20", 3),
    ("cep_q0", 3),
    ("cep_q1", 3),
    ("cep_q2", 3),
    ("cep_q3", 3),
];
/// The scripts, each with the lines per CPU-second that were recorded of Flink 2.3, on another machine and
/// with 40,000 cards. The first only reads and filters, and has no goal.
const SCRIPTS: [(&str, Option<f64>); 5] = [
    ("001-filter-project", None),
    ("074-interval-join", Some(56_000.0)),
    ("077-temporal-join", Some(82_000.0)),
    ("090-match-card-testing", Some(49_000.0)),
    ("100-fraud-velocity", Some(44_000.0)),
];
/// What `--only fraud` stands for: the pattern queries and the scripts.
const FRAUD: &str = "cep,0,1";
/// Their goals: events per CPU-second, and times those of Flink.
const RATE_GOAL: f64 = 1e6;
const RATIO_GOAL: f64 = 10.0;
/// Lines of `testdata/fraud/txns.jsonl.gz`, which has 2,000 cards.
const TRANSACTIONS: u64 = 119_173;
/// Copies of them: 100,000 cards.
const COPIES: u64 = 50;
/// Memory of the process, and time between checkpoints. Runs take about a second: with the default of 10 s
/// they would have no checkpoint. In the last, state that does not fit goes to disk.
const MODES: [(&str, &str); 3] = [("8GiB", "0 s"), ("8GiB", "250 ms"), ("256MiB", "250 ms")];
/// With so many times the events, state is far larger than the small memory.
const LONG_FACTOR: u64 = 10;

/// What is measured, and how.
pub struct SqlBench {
    /// The binary.
    pub weir: PathBuf,
    /// Directory for scripts, data and results.
    pub out: PathBuf,
    /// Runs of each script.
    pub runs: usize,
    /// Divides the number of events.
    pub shrink: u64,
    /// Events per CPU-second of another engine, by name.
    pub peer: BTreeMap<String, f64>,
    /// The letters of the columns to measure: `a` to `c` for the [`MODES`].
    pub columns: String,
    /// Whether queries get [`LONG_FACTOR`] times the events.
    pub is_long: bool,
}

#[derive(Serialize)]
struct SqlResult {
    name: String,
    events: u64,
    /// Medians, of the whole process, planning too, in each of the [`MODES`].
    events_per_cpu_s: [Option<f64>; 3],
    /// The same of the peer.
    peer: Option<f64>,
    /// In the first mode. **Units**: 10^6 bytes.
    peak_mb: f64,
}

/// One run of a script.
struct ScriptRun {
    cpu_seconds: f64,
    peak_mb: f64,
}

impl SqlResult {
    fn print(&self) -> anyhow::Result<()> {
        let millions = |rate: Option<f64>| rate.map(|rate| format!("{:.2}", rate / 1e6)).unwrap_or_default();
        let rates = self.events_per_cpu_s.into_iter().chain([self.peer]).map(millions);
        let ratio = self.events_per_cpu_s[0].zip(self.peer).map(|(own, peer)| format!("{:.1}", own / peer));
        let sizes = [self.events.to_string(), format!("{:.0}", self.peak_mb)];
        print_row(&self.name, sizes.into_iter().chain(rates).chain(ratio))
    }

    /// How a pattern query or a script that ran in memory stands to its goals.
    fn verdict(&self) -> Option<String> {
        let recorded = SCRIPTS.iter().find(|(name, _)| *name == self.name).and_then(|(_, rate)| *rate);
        let rate = self.events_per_cpu_s[0].filter(|_| recorded.is_some() || self.name.starts_with("cep"))?;
        let judged = |figure: f64, goal: f64| if figure >= goal { "met" } else { "MISSED" };
        let times = |peer: f64, which: &str| {
            let (ratio, word) = (rate / peer, judged(rate / peer, RATIO_GOAL));
            format!("{ratio:.1} times {which} (goal {RATIO_GOAL}: {word})")
        };
        let ratio = match (self.peer, recorded) {
            (Some(peer), _) => times(peer, "the peer"),
            (None, Some(peer)) => times(peer, "Flink's recorded figure"),
            (None, None) => "no ratio without --peer".to_owned(),
        };
        let (name, millions, goal, word) = (&self.name, rate / 1e6, RATE_GOAL / 1e6, judged(rate, RATE_GOAL));
        Some(format!("{name:<24}{millions:.2} M/CPU-s (goal {goal}: {word}); {ratio}"))
    }
}

impl SqlBench {
    /// Measures the scripts whose names begin with one of the texts in `only`, which commas separate.
    pub fn measure(&self, only: &str) -> anyhow::Result<()> {
        let only = if only == "fraud" { FRAUD } else { only };
        let is_wanted = |name: &str| only.split(',').any(|part| name.starts_with(part));
        let heads = "events,peak MB,a memory,b checkpts,c 256 MiB,peer,a/peer";
        print_row("M/CPU-s", heads.split(',').map(str::to_owned))?;
        let mut results = Vec::new();
        for (name, millions) in QUERIES.into_iter().filter(|(name, _)| is_wanted(name)) {
            let millions = if self.is_long { millions * LONG_FACTOR } else { millions };
            let events = millions * 1_000_000 / self.shrink.max(1);
            let script = read(&format!("examples/nexmark/{name}.sql"))?;
            let script = replaced(&script, "'events' = '1000000'", &format!("'events' = '{events}'"))?;
            let script = replaced(&script, "'connector' = 'hash'", "'connector' = 'blackhole'")?;
            let result = self.script(name, &script, events)?;
            result.print()?;
            results.push(result);
        }
        let copies = (COPIES / self.shrink.max(1)).max(1);
        for (name, _) in SCRIPTS.into_iter().filter(|(name, _)| is_wanted(name)) {
            let script = read(&format!("testdata/sql/{name}.sql"))?;
            let sink = "'connector' = 'filesystem', 'path' = '${output}', 'format' = 'csv'";
            let script = replaced(&script, sink, "'connector' = 'blackhole'")?;
            let script = replaced(&script, "${data}", &self.widened(copies)?.display().to_string())?;
            let result = self.script(name, &script, copies * TRANSACTIONS)?;
            result.print()?;
            results.push(result);
        }
        for verdict in results.iter().filter_map(SqlResult::verdict) {
            writeln!(std::io::stdout(), "{verdict}")?;
        }
        crate::report::write(&results, &self.out.join("sql.json"))
    }

    /// The directory with so many copies of the fraud data, each with cards of its own.
    fn widened(&self, copies: u64) -> anyhow::Result<PathBuf> {
        let directory = self.out.join(format!("fraud-{copies}"));
        if !directory.exists() {
            let begun = directory.with_extension("begun");
            let mut python = Command::new("python3");
            python.args(["testdata/sql/replicate.py", "testdata/fraud"]).arg(&begun).arg(copies.to_string());
            ensure!(python.status().context("start python3")?.success(), "the data cannot be copied");
            std::fs::rename(&begun, &directory)?;
        }
        Ok(directory)
    }

    fn script(&self, name: &str, script: &str, events: u64) -> anyhow::Result<SqlResult> {
        let path = self.out.join(format!("{name}.sql"));
        std::fs::write(&path, script).with_context(|| format!("write {}", path.display()))?;
        let (mut events_per_cpu_s, mut peak_mb) = ([None; 3], None);
        let modes = events_per_cpu_s.iter_mut().zip(MODES).zip('a'..);
        for ((rate, mode), _) in modes.filter(|(_, column)| self.columns.contains(*column)) {
            let runs = (0..self.runs.max(1))
                .map(|_| self.run(&path, mode).map(|run| (run.cpu_seconds, run.peak_mb)));
            let (seconds, peaks): (Vec<f64>, Vec<f64>) = runs.collect::<anyhow::Result<_>>()?;
            peak_mb.get_or_insert(median(peaks));
            *rate = Some(events as f64 / median(seconds));
        }
        let (peer, peak_mb) = (self.peer.get(name).copied(), peak_mb.unwrap_or_default());
        Ok(SqlResult { name: name.to_owned(), events, events_per_cpu_s, peer, peak_mb })
    }

    fn run(&self, script: &Path, (memory, interval): (&str, &str)) -> anyhow::Result<ScriptRun> {
        let log = script.with_extension("log");
        let mut command = Command::new(&self.weir);
        command.args(["sql", "-p", "1", "--memory", memory, "-f"]).arg(script);
        command.arg("-D").arg(format!("execution.checkpointing.interval={interval}"));
        command.stdout(Stdio::null()).stderr(std::fs::File::create(&log)?);
        let before = children_cpu_seconds()?;
        let (status, peak_mb) = watch(&mut command.spawn().context("start weir")?)?;
        ensure!(status.success(), "weir {status}:\n{}", std::fs::read_to_string(&log)?);
        Ok(ScriptRun { cpu_seconds: children_cpu_seconds()? - before, peak_mb })
    }
}

/// The text of a file.
pub fn read(path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {path}"))
}

/// **Errors**: the script does not have the text, and something else than meant would be measured.
pub fn replaced(script: &str, old: &str, new: &str) -> anyhow::Result<String> {
    ensure!(script.contains(old), "a script does not contain {old}");
    Ok(script.replace(old, new))
}

fn print_row(name: &str, others: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let others: String = others.map(|cell| format!("{cell:>11}")).collect();
    Ok(writeln!(std::io::stdout(), "{name:<24}{others}")?)
}
