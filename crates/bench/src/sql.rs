//! Measures SQL, for `--sql`: NEXMark's queries with state, and the fraud scripts on many cards. Called by
//! `main`. It runs the scripts that the tests compare with Flink's results, with more events and a sink that
//! drops the rows, as Flink was measured.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Serialize;

use crate::measure::{children_cpu_seconds, median, watch};

/// The queries, each with as many million events as Flink got.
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
/// The first only reads and filters.
const SCRIPTS: [&str; 5] = [
    "001-filter-project",
    "074-interval-join",
    "077-temporal-join",
    "090-match-card-testing",
    "100-fraud-velocity",
];
/// Lines of `testdata/fraud/txns.jsonl.gz`, which has 2,000 cards.
const TRANSACTIONS: u64 = 119_173;
/// Copies of them: 100,000 cards.
const COPIES: u64 = 50;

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
}

#[derive(Serialize)]
struct SqlResult {
    name: String,
    events: u64,
    /// Medians, of the whole process, planning too: without checkpoints, and with one every 10 s.
    events_per_cpu_s: [f64; 2],
    /// **Units**: 10^6 bytes.
    peak_mb: f64,
}

impl SqlBench {
    /// Measures the scripts whose names contain one of the texts in `only`, which commas separate.
    pub fn measure(&self, only: &str) -> anyhow::Result<()> {
        let is_wanted = |name: &str| only.split(',').any(|part| name.contains(part));
        let heads = ["script", "events", "M/CPU-s", "checkpoints", "peak MB", "to the peer"];
        print_row(heads.map(str::to_owned))?;
        let mut results = Vec::new();
        for (name, millions) in QUERIES.into_iter().filter(|(name, _)| is_wanted(name)) {
            let events = millions * 1_000_000 / self.shrink.max(1);
            let script = read(&format!("examples/nexmark/{name}.sql"))?;
            let script = replaced(&script, "'events' = '1000000'", &format!("'events' = '{events}'"))?;
            let script = replaced(&script, "'connector' = 'hash'", "'connector' = 'blackhole'")?;
            results.push(self.script(name, &script, events)?);
        }
        let copies = (COPIES / self.shrink.max(1)).max(1);
        for name in SCRIPTS.into_iter().filter(|name| is_wanted(name)) {
            let script = read(&format!("testdata/sql/{name}.sql"))?;
            let sink = "'connector' = 'filesystem', 'path' = '${output}', 'format' = 'csv'";
            let script = replaced(&script, sink, "'connector' = 'blackhole'")?;
            let script = replaced(&script, "${data}", &self.widened(copies)?.display().to_string())?;
            results.push(self.script(name, &script, copies * TRANSACTIONS)?);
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
        let (mut events_per_cpu_s, mut peak_mb) = ([0.0; 2], 0.0f64);
        for (rate, interval) in events_per_cpu_s.iter_mut().zip(["0 s", "10 s"]) {
            let runs = (0..self.runs.max(1)).map(|_| self.run(&path, interval));
            let runs = runs.collect::<anyhow::Result<Vec<_>>>()?;
            peak_mb = runs.iter().fold(peak_mb, |most, (_, peak)| most.max(*peak));
            *rate = events as f64 / median(runs.iter().map(|(seconds, _)| *seconds).collect());
        }
        let [plain, kept] = events_per_cpu_s.map(|rate| format!("{:.2}", rate / 1e6));
        let ratio = self.peer.get(name).map(|peer| format!("{:.1}", events_per_cpu_s[0] / peer));
        let (count, peak) = (events.to_string(), format!("{peak_mb:.0}"));
        print_row([name.to_owned(), count, plain, kept, peak, ratio.unwrap_or_default()])?;
        Ok(SqlResult { name: name.to_owned(), events, events_per_cpu_s, peak_mb })
    }

    /// CPU-seconds and peak memory of one run.
    fn run(&self, script: &Path, interval: &str) -> anyhow::Result<(f64, f64)> {
        let log = script.with_extension("log");
        let mut command = Command::new(&self.weir);
        command.args(["sql", "-p", "1", "--memory", "8GiB", "-f"]).arg(script);
        command.arg("-D").arg(format!("execution.checkpointing.interval={interval}"));
        command.stdout(Stdio::null()).stderr(std::fs::File::create(&log)?);
        let before = children_cpu_seconds()?;
        let (status, peak_mb) = watch(&mut command.spawn().context("start weir")?)?;
        ensure!(status.success(), "weir {status}:\n{}", std::fs::read_to_string(&log)?);
        Ok((children_cpu_seconds()? - before, peak_mb))
    }
}

fn read(path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {path}"))
}

/// **Errors**: the script does not have the text, and something else than meant would be measured.
fn replaced(script: &str, old: &str, new: &str) -> anyhow::Result<String> {
    ensure!(script.contains(old), "a script does not contain {old}");
    Ok(script.replace(old, new))
}

fn print_row([name, others @ ..]: [String; 6]) -> anyhow::Result<()> {
    let others: String = others.iter().map(|cell| format!("{cell:>13}")).collect();
    Ok(writeln!(std::io::stdout(), "{name:<24}{others}")?)
}
