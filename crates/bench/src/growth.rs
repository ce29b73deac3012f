//! Measures whether cost grows faster than the work, for `--growth`: NEXMark's queries with much state, at
//! one size and at ten times that. Called by `main`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Serialize;

use crate::beside::in_turn;
use crate::measure::{children_cpu_seconds, median, watch};
use crate::sql::{read, replaced};

const QUERIES: [&str; 6] = ["q4", "q9", "q16", "q18", "q19", "q20"];
/// The events of the small run, and how many times as many the large one has.
const EVENTS: u64 = 4_000_000;
const FACTOR: u64 = 10;
/// Times between checkpoints: none, and the default. Only the large run lasts long enough to have any.
const INTERVALS: [&str; 2] = ["0 s", "10 s"];

/// What is measured, and how.
pub struct GrowthBench {
    /// The binary.
    pub weir: PathBuf,
    /// Another one, which takes turns with it.
    pub beside: Option<PathBuf>,
    /// Directory for scripts and results.
    pub out: PathBuf,
    /// Pairs of a large and a small run.
    pub runs: usize,
    /// Divides the number of events.
    pub shrink: u64,
}

#[derive(Serialize)]
struct Growth {
    query: &'static str,
    interval: &'static str,
    weir: PathBuf,
    /// Events per CPU-second of the small and the large run of each pair.
    pairs: Vec<[f64; 2]>,
}

impl Growth {
    fn print(&self) -> anyhow::Result<()> {
        let [small, large] = [0, 1].map(|at| median(self.pairs.iter().map(|pair| pair[at] / 1e6).collect()));
        let ratios: Vec<f64> = self.pairs.iter().map(|[small, large]| large / small).collect();
        let [least, most] = [f64::min, f64::max].map(|of| ratios.iter().copied().reduce(of).unwrap_or(0.0));
        Ok(writeln!(
            std::io::stdout(),
            "{:<4} checkpoints {:>4}: {small:.2} and {large:.2} M/CPU-s, ratio {:.2} \
             ({least:.2} to {most:.2}), {}",
            self.query,
            self.interval,
            median(ratios),
            self.weir.display()
        )?)
    }
}

impl GrowthBench {
    /// Measures the queries that `only` names, with commas between them; all if it is empty.
    pub fn measure(&self, only: &str) -> anyhow::Result<()> {
        let wanted: Vec<&str> = only.split(',').filter(|name| !name.is_empty()).collect();
        ensure!(wanted.iter().all(|name| QUERIES.contains(name)), "--only takes {}", QUERIES.join(","));
        let mut results = Vec::new();
        for query in QUERIES.into_iter().filter(|query| wanted.is_empty() || wanted.contains(query)) {
            // The host of a virtual machine may take free pages back. They then cost twenty times as much as
            // those that a run has just left, so every pair follows a large run.
            self.rate(&self.weir, query, FACTOR, INTERVALS[0])?;
            for interval in INTERVALS {
                for growth in self.growths(query, interval)? {
                    growth.print()?;
                    results.push(growth);
                }
            }
        }
        crate::report::write(&results, &self.out.join("growth.json"))
    }

    /// One for each binary.
    fn growths(&self, query: &'static str, interval: &'static str) -> anyhow::Result<Vec<Growth>> {
        let pair = |weir: &Path| -> anyhow::Result<[f64; 2]> {
            Ok([self.rate(weir, query, 1, interval)?, self.rate(weir, query, FACTOR, interval)?])
        };
        let (mut own, mut others) = (Vec::new(), Vec::new());
        for turn in 0..self.runs.max(1) {
            let beside = || self.beside.as_deref().map(pair).transpose();
            let [one, other] = in_turn(turn, || pair(&self.weir).map(Some), beside)?;
            own.extend(one);
            others.extend(other);
        }
        let binaries = std::iter::once(self.weir.clone()).chain(self.beside.clone());
        Ok(binaries.zip([own, others]).map(|(weir, pairs)| Growth { query, interval, weir, pairs }).collect())
    }

    /// Events per CPU-second of one run.
    fn rate(&self, weir: &Path, query: &str, factor: u64, interval: &str) -> anyhow::Result<f64> {
        let events = factor * (EVENTS / self.shrink.max(1)).max(1);
        let script = read(&format!("examples/nexmark/{query}.sql"))?;
        let script = replaced(&script, "'events' = '1000000'", &format!("'events' = '{events}'"))?;
        let script = replaced(&script, "'connector' = 'hash'", "'connector' = 'blackhole'")?;
        let [path, log] = ["sql", "log"].map(|ending| self.out.join(format!("growth-{query}.{ending}")));
        std::fs::write(&path, script).with_context(|| format!("write {}", path.display()))?;
        let mut command = Command::new(weir);
        command.args(["sql", "-p", "2", "--memory", "8GiB", "-f"]).arg(&path);
        command.arg("-D").arg(format!("execution.checkpointing.interval={interval}"));
        command.stdout(Stdio::null()).stderr(std::fs::File::create(&log)?);
        let before = children_cpu_seconds()?;
        let (status, _) = watch(&mut command.spawn().context("start weir")?)?;
        ensure!(status.success(), "weir {status}:\n{}", std::fs::read_to_string(&log)?);
        Ok(events as f64 / (children_cpu_seconds()? - before))
    }
}
