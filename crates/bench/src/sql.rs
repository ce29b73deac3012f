//! Measures SQL, for `--sql`: NEXMark's queries with state, and the fraud scripts on many cards. Called by
//! `main`. It runs the scripts that the tests compare with Flink's results, with more events and a sink that
//! drops the rows, as Flink was measured.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::Value;

use crate::flink::{Backend, Flink};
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
/// Copies for Flink, which would take minutes for each script otherwise.
const FLINK_COPIES: u64 = 20;
/// Memory of the process, and time between checkpoints. Runs take about a second: with the 10 s that Flink
/// has, they would have no checkpoint. In the last, state that does not fit goes to RocksDB.
const MODES: [(&str, &str); 3] = [("8GiB", "0 s"), ("8GiB", "250 ms"), ("256MiB", "250 ms")];
/// The columns with as many checkpoints as Flink, and their memory: what Flink's RocksDB has beside as much
/// heap, and a twelfth of that.
const LIKE_FLINK: [(char, &str); 2] = [('f', "3GiB"), ('g', "256MiB")];
/// The time between Flink's checkpoints.
const FLINK_INTERVAL: &str = "10 s";
/// With so many times the events, state is far larger than the small memory.
const LONG_FACTOR: u64 = 10;
/// Weir completes at least so many checkpoints in a long run, so that most of its state has been written.
const LONG_CHECKPOINTS: usize = 4;
/// The shortest time between checkpoints that is tried, and the one for a stream that is slowed down.
const INTERVAL_MS_MIN: u64 = 100;
const PACED_INTERVAL_MS: u64 = 1000;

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
    /// The directory of a harness that runs Flink, right after each script.
    pub flink: Option<PathBuf>,
    /// The letters of the columns to measure: `a` to `c` for the [`MODES`], `d` and `e` for Flink, `f` and
    /// `g` for [`LIKE_FLINK`]. `E` is `e` with the memory of `g` for Flink's RocksDB.
    pub columns: String,
    /// Whether queries get [`LONG_FACTOR`] times the events, and `f` and `g` [`LONG_CHECKPOINTS`].
    pub is_long: bool,
}

#[derive(Serialize)]
struct SqlResult {
    name: String,
    events: u64,
    /// Medians, of the whole process, planning too, in each of the [`MODES`].
    events_per_cpu_s: [Option<f64>; 3],
    /// The same of the peer: with state on its heap, and in RocksDB with checkpoints.
    peer: [Option<f64>; 2],
    /// Medians with at least as many checkpoints as the peer, in each memory of [`LIKE_FLINK`].
    like_peer: [Option<f64>; 2],
    /// The fewest checkpoints of one of those runs, and those of the peer.
    checkpoints: [Option<usize>; 2],
    /// In the first mode. **Units**: 10^6 bytes.
    peak_mb: f64,
}

/// One run of a script.
struct ScriptRun {
    cpu_seconds: f64,
    peak_mb: f64,
    /// Of the job alone.
    duration_ms: u64,
    /// Those that were completed.
    checkpoints: usize,
}

impl SqlResult {
    fn print(&self) -> anyhow::Result<()> {
        let ([plain, kept, small], [heap, rocks]) = (self.events_per_cpu_s, self.peer);
        let millions = |rate: Option<f64>| rate.map(|rate| format!("{:.2}", rate / 1e6)).unwrap_or_default();
        let ratio = |own: Option<f64>, peer: Option<f64>| Some(format!("{:.1}", own? / peer?));
        let [alike, alike_small] = self.like_peer;
        let rates = [plain, kept, small, heap, rocks, alike, alike_small].map(millions);
        let on_rocks = [kept, small, alike, alike_small].map(|own| ratio(own, rocks));
        let ratios = [ratio(plain, heap)].into_iter().chain(on_rocks);
        let counts = self.checkpoints.map(|count| count.map(|count| count.to_string()));
        let cells = [self.events.to_string(), format!("{:.0}", self.peak_mb)].into_iter().chain(rates);
        print_row(&self.name, cells.chain(ratios.chain(counts).map(Option::unwrap_or_default)))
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
        let ratio = match (self.peer[0], recorded) {
            (Some(peer), _) => times(peer, "the peer"),
            (None, Some(peer)) => times(peer, "Flink's recorded figure"),
            (None, None) => "no figure of Flink without --flink".to_owned(),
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
        let flink = self.flink.as_ref().map(|harness| Flink::install(harness, &self.out)).transpose()?;
        let heads = "events,peak MB,a memory,b checkpts,c 256 MiB,d heap,e RocksDB,f like e,g 256 MiB,\
                     a/d,b/e,c/e,f/e,g/e,f g ckpts,e ckpts";
        print_row("M/CPU-s; d, e: the peer", heads.split(',').map(str::to_owned))?;
        let mut results = Vec::new();
        for (name, millions) in QUERIES.into_iter().filter(|(name, _)| is_wanted(name)) {
            let millions = if self.is_long { millions * LONG_FACTOR } else { millions };
            let events = millions * 1_000_000 / self.shrink.max(1);
            let script = read(&format!("examples/nexmark/{name}.sql"))?;
            let script = replaced(&script, "'events' = '1000000'", &format!("'events' = '{events}'"))?;
            let script = replaced(&script, "'connector' = 'hash'", "'connector' = 'blackhole'")?;
            let mut result = self.script(name, &script, events)?;
            if let Some(flink) = &flink {
                let on = |backend| flink.query(name, &script, events, backend);
                // The goals for patterns are about the heap only.
                let rocks = self.columns.contains(['e', 'E']) && !name.starts_with("cep");
                let backend =
                    if self.columns.contains('E') { Backend::SmallRocksDb } else { Backend::RocksDb };
                let rocks = rocks.then(|| on(backend)).transpose()?;
                let heap = self.columns.contains('d').then(|| on(Backend::Heap)).transpose()?;
                result.checkpoints[1] = rocks.as_ref().map(|run| run.checkpoints);
                result.peer = [heap, rocks].map(|run| run.map(|run| run.events_per_cpu_s));
            }
            if !name.starts_with("cep") {
                self.measure_like_flink(&script, &mut result)?;
            }
            result.print()?;
            results.push(result);
        }
        let copies = (COPIES / self.shrink.max(1)).max(1);
        for (name, _) in SCRIPTS.into_iter().filter(|(name, _)| is_wanted(name)) {
            let path = format!("testdata/sql/{name}.sql");
            let script = read(&path)?;
            let sink = "'connector' = 'filesystem', 'path' = '${output}', 'format' = 'csv'";
            let script = replaced(&script, sink, "'connector' = 'blackhole'")?;
            let script = replaced(&script, "${data}", &self.widened(copies)?.display().to_string())?;
            let mut result = self.script(name, &script, copies * TRANSACTIONS)?;
            if let Some(flink) = flink.as_ref().filter(|_| self.columns.contains('d')) {
                let copies = copies.min(FLINK_COPIES);
                let data = self.widened(copies)?;
                result.peer[0] = Some(flink.script(Path::new(&path), &data, copies * TRANSACTIONS)?);
            }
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

    fn path_of(&self, name: &str) -> PathBuf {
        self.out.join(format!("{name}.sql"))
    }

    fn measure_like_flink(&self, script: &str, result: &mut SqlResult) -> anyhow::Result<()> {
        let checkpoints =
            if self.is_long { LONG_CHECKPOINTS } else { result.checkpoints[1].unwrap_or(0).max(1) };
        let columns = result.like_peer.iter_mut().zip(LIKE_FLINK);
        for (rate, (_, memory)) in columns.filter(|(_, (column, _))| self.columns.contains(*column)) {
            let runs = self.runs_like_flink((&result.name, script, result.events), memory, checkpoints)?;
            *rate = Some(result.events as f64 / median(runs.iter().map(|run| run.cpu_seconds).collect()));
            result.checkpoints[0] = runs.iter().map(|run| run.checkpoints).chain(result.checkpoints[0]).min();
        }
        Ok(())
    }

    /// Runs that each have at least so many checkpoints. Weir is done with Flink's events long before 10 s
    /// are over, so it gets the interval that spreads them over its run. Where they do not fit into that,
    /// the events come more slowly, as they do for Flink.
    fn runs_like_flink(
        &self,
        (name, script, events): (&str, &str, u64),
        memory: &str,
        checkpoints: usize,
    ) -> anyhow::Result<Vec<ScriptRun>> {
        let (mut path, mut interval) = (self.path_of(name), FLINK_INTERVAL.to_owned());
        let (mut runs, mut interval_ms, mut paced_ms) = (Vec::new(), u64::MAX, 0);
        while runs.len() < self.runs.max(1) {
            let run = self.run(&path, (memory, &interval))?;
            if run.checkpoints >= checkpoints {
                runs.push(run);
                continue;
            }
            interval_ms = (run.duration_ms / (checkpoints as u64 + 1)).min(interval_ms / 4 * 3);
            interval = format!("{interval_ms} ms");
            if interval_ms < INTERVAL_MS_MIN {
                ensure!(paced_ms < 600_000, "{name} has only {} checkpoints in ten minutes", run.checkpoints);
                paced_ms =
                    (paced_ms * 3 / 2).max(checkpoints as u64 * PACED_INTERVAL_MS + PACED_INTERVAL_MS / 2);
                let paced = format!("'pace' = '{}', 'events' =", events * 1000 / paced_ms);
                (path, interval) =
                    (self.path_of(&format!("{name}-paced")), format!("{PACED_INTERVAL_MS} ms"));
                std::fs::write(&path, replaced(script, "'events' =", &paced)?).context("write a script")?;
            }
        }
        Ok(runs)
    }

    fn script(&self, name: &str, script: &str, events: u64) -> anyhow::Result<SqlResult> {
        let path = self.path_of(name);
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
        let (peer, peak_mb) = ([self.peer.get(name).copied(), None], peak_mb.unwrap_or_default());
        let (name, like_peer, checkpoints) = (name.to_owned(), [None; 2], [None; 2]);
        Ok(SqlResult { name, events, events_per_cpu_s, peer, like_peer, checkpoints, peak_mb })
    }

    fn run(&self, script: &Path, (memory, interval): (&str, &str)) -> anyhow::Result<ScriptRun> {
        let (log, summary) = (script.with_extension("log"), script.with_extension("summary.json"));
        let mut command = Command::new(&self.weir);
        command.args(["sql", "-p", "1", "--memory", memory, "-f"]).arg(script).arg("--summary").arg(&summary);
        command.arg("-D").arg(format!("execution.checkpointing.interval={interval}"));
        command.stdout(Stdio::null()).stderr(std::fs::File::create(&log)?);
        let before = children_cpu_seconds()?;
        let (status, peak_mb) = watch(&mut command.spawn().context("start weir")?)?;
        ensure!(status.success(), "weir {status}:\n{}", std::fs::read_to_string(&log)?);
        let cpu_seconds = children_cpu_seconds()? - before;
        let summary: Value =
            serde_json::from_str(&std::fs::read_to_string(&summary)?).context("read the summary")?;
        // A job without checkpoints may have no such part.
        let checkpoints = usize::try_from(summary["checkpoints"]["completed"].as_u64().unwrap_or(0))?;
        let duration_ms = summary["duration_ms"].as_u64().context("a summary without duration_ms")?;
        Ok(ScriptRun { cpu_seconds, peak_mb, duration_ms, checkpoints })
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

fn print_row(name: &str, others: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let others: String = others.map(|cell| format!("{cell:>11}")).collect();
    Ok(writeln!(std::io::stdout(), "{name:<24}{others}")?)
}
