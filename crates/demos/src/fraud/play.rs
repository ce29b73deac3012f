//! One run: starts the job, feeds it, changes a rule, kills a worker, and has the results judged.
//!
//! ```text
//! feed (this thread) -> job -> decisions (a thread follows them)
//!                        ^  -> webhook, blocked cards, shadow, late, dead letters: read at the end
//! a thread directs: a rule in shadow after a quarter, its promotion at half, the kill at three quarters
//! ```

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use weir_demos::cluster::Cluster;
use weir_demos::system::{ProcessorTime, peak_mb};
use weir_demos::webhook::Webhook;

use crate::bank::Bank;
use crate::decisions::{self, Decided, Progress};
use crate::feed::{Feed, PATIENCE, Sent};
use crate::surroundings::{JobFile, Surroundings};
use crate::troubles::Troubles;
use crate::truth::Truth;
use crate::verdict::{Verdict, latencies_csv};
use crate::{RunOptions, explain};

/// What the webhook must get with each alert. The job names the variable only.
const ROUTING_KEY: &str = "R0UT1NG";
const ENVIRONMENT: [(&str, &str); 2] =
    [("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1"), ("PAGERDUTY_ROUTING_KEY", ROUTING_KEY)];
const NEW_RULE: &str = "examples/fraud/travel-by-air.yaml";
/// Longest time from the last decision until all other results are there.
const LAST_RESULTS: Duration = Duration::from_secs(30);

/// The processes of the job. They end with it.
enum Processes {
    Embedded(Child),
    Cluster(Box<Cluster>),
}

impl Processes {
    fn start(job: &JobFile, options: &RunOptions, directory: &Path) -> anyhow::Result<Processes> {
        let parallelism = options.parallelism.to_string();
        if options.kafka.is_none() {
            let log = std::fs::File::create(directory.join("weir.log")).context("create a log")?;
            let mut command = job.command(["local", "run"]);
            command.args(["-p", &parallelism]).envs(ENVIRONMENT).env("TMPDIR", directory);
            command.args(options.memory.iter().flat_map(|memory| ["--memory", memory]));
            let process = command.stdout(Stdio::null()).stderr(log).spawn();
            return Ok(Processes::Embedded(process.with_context(|| format!("start {command:?}"))?));
        }
        let environment = ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let cluster = Cluster::start(&job.weir, directory, environment)?;
        let definitions: Vec<_> =
            job.parameters.iter().map(|(name, value)| (&**name, value.clone())).collect();
        cluster.submit(&[&job.path.to_string_lossy(), "-p", &parallelism], &definitions)?;
        Ok(Processes::Cluster(Box::new(cluster)))
    }

    /// The sum of the most memory that each process with state has held.
    fn peak_mb(&self) -> f64 {
        match self {
            Processes::Embedded(process) => peak_mb(process.id()).unwrap_or_default(),
            Processes::Cluster(cluster) => {
                cluster.processes.workers.iter().filter_map(|it| peak_mb(it.id())).sum()
            }
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        if let Processes::Embedded(process) = self {
            // It may have ended by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// All that is known when the last transaction is decided.
pub struct Run<'r> {
    pub options: &'r RunOptions,
    pub truth: &'r Truth,
    pub decided: Vec<Decided>,
    pub sent: Sent,
    /// From the start of the run until the first transaction.
    pub lead_time: Duration,
    /// How many transactions were decided when a worker was killed.
    pub killed_after: Option<usize>,
    /// Readings of the machine, some ten per second, with their times since the start of the run.
    pub readings: Vec<(Duration, ProcessorTime)>,
}

fn say(text: &str) {
    eprintln!("==> {text}");
}

/// Plays the bank through the job, and prints the verdict.
///
/// **Errors**: something is not as it must be.
pub fn play(options: &RunOptions, weir: &Path, out: &Path) -> anyhow::Result<()> {
    let directory = std::path::absolute(out.join("run"))?;
    if directory.exists() {
        std::fs::remove_dir_all(&directory).with_context(|| format!("empty '{}'", directory.display()))?;
    }
    std::fs::create_dir_all(&directory).with_context(|| format!("create '{}'", directory.display()))?;
    let troubles = Troubles::of(&options.troubles);
    let truth = Truth::of(Bank { seed: options.seed, cards: options.cards, days: options.days, troubles });
    std::fs::write(directory.join("frauds.csv"), truth.frauds_csv())?;
    let webhook = Webhook::start(ROUTING_KEY, "fraud-")?;
    let (shape, parameters) = shape(options, &directory, &webhook);
    let job = JobFile::write(weir, &directory, shape, parameters)?;
    let surroundings = job.surroundings()?;
    let risk = |merchant| (format!("shop-{merchant}"), if Bank::is_risky(merchant) { "high" } else { "low" });
    surroundings.prepare(&mut (0..truth.bank.merchants()).map(risk))?;
    let mut processes = Processes::start(&job, options, &directory)?;
    let (count, RunOptions { cards, days, .. }) = (truth.stream.len(), options);
    say(&format!(
        "{count} transactions of {cards} cards in {days} days. Job and logs: {}",
        directory.display()
    ));
    if troubles.any() {
        say(&truth.troubles_text());
    }

    let run = run(options, &truth, &job, &*surroundings, &mut processes)?;
    if options.kafka.is_some() && options.rate > 0 {
        std::fs::write(directory.join("latencies.csv"), latencies_csv(&run))?;
    }
    let until = Instant::now() + LAST_RESULTS;
    let mut verdict = Verdict::of(&run, processes.peak_mb());
    // Alerts wait for the watermark, and most other results for a checkpoint.
    while !verdict.read_results(&run, &*surroundings, &webhook.alerts())? && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(500));
    }
    drop(processes);
    if let Some(id) = verdict.example.filter(|_| !options.steady) {
        let command = std::env::args().next().unwrap_or_default();
        say(&format!("{command} --weir {} --out {} explain {id}", weir.display(), out.display()));
        write!(std::io::stdout(), "{}", explain::explain(&job, id as i64)?)?;
    }
    if options.steady && options.kafka.is_none() {
        // Gigabytes.
        std::fs::remove_dir_all(directory.join("data"))?;
    }
    verdict.print()
}

/// The file with the sources and sinks of the job, and its parameters.
fn shape(
    options: &RunOptions,
    directory: &Path,
    webhook: &Webhook,
) -> (&'static str, BTreeMap<String, String>) {
    let (shape, own) = match options.kafka.clone().zip(options.redis.clone()) {
        Some((brokers, redis)) => {
            let mut own =
                vec![("brokers", brokers), ("redis", redis), ("delivery", options.delivery.clone())];
            if options.delivery == "at_least_once" {
                let soon = [
                    // Each exchange between several subtasks cuts batches smaller, unless it gathers rows.
                    ("buffer_timeout", "3 ms"),
                    ("fetch_bytes", "1"),
                    ("checkpoint_interval", "10 s"),
                    ("checkpoint_cpu", "5 %"),
                ];
                own.extend(soon.map(|(name, value)| (name, value.to_owned())));
            }
            ("kafka", own)
        }
        None => ("files", vec![("data", directory.join("data").display().to_string())]),
    };
    let own =
        own.into_iter().chain([("webhook", webhook.url())]).map(|(name, value)| (name.to_owned(), value));
    (shape, own.chain(options.definitions.iter().cloned()).collect())
}

/// Ends the run with the thread that holds it, also by a panic. The other threads would wait for ever.
struct EndsRun<'p>(&'p Progress);

impl Drop for EndsRun<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Relaxed);
    }
}

/// Feeds the job until every transaction is decided, or nothing comes any more.
fn run<'r>(
    options: &'r RunOptions,
    truth: &'r Truth,
    job: &JobFile,
    surroundings: &dyn Surroundings,
    processes: &mut Processes,
) -> anyhow::Result<Run<'r>> {
    let (progress, count, start) = (&Progress::default(), truth.stream.len(), Instant::now());
    // Nobody measures how soon files grow, so there the bank waits for its changes, on any machine.
    let holds = if options.kafka.is_none() && !options.steady { vec![count / 4, count / 2] } else { vec![] };
    std::thread::scope(|scope| {
        let _ends = EndsRun(progress);
        let follower = scope.spawn(|| {
            let _ends = EndsRun(progress);
            decisions::follow(surroundings, progress, count, start)
        });
        let reader = scope.spawn(|| read_machine(progress, start));
        let director = scope.spawn(|| {
            let _ends = EndsRun(progress);
            direct(options, job, processes, progress, count)
        });
        let sent =
            Feed::begin(truth, progress, surroundings).and_then(|feed| feed.send(options.rate, &holds));
        let sent = sent.inspect_err(|_| progress.has_ended.store(true, Relaxed));
        // Their errors first: the feed only notices that the run has ended.
        let killed_after = director.join().map_err(|_| anyhow!("the director has panicked"))?;
        let decided = follower.join().map_err(|_| anyhow!("the reader of decisions has panicked"))??;
        let (killed_after, sent) = (killed_after?, sent?);
        let readings = reader.join().map_err(|_| anyhow!("the reader of the machine has panicked"))?;
        Ok(Run { options, truth, decided, lead_time: sent.began - start, sent, killed_after, readings })
    })
}

/// Reads the time of the processors until the run has ended.
fn read_machine(progress: &Progress, start: Instant) -> Vec<(Duration, ProcessorTime)> {
    let mut readings = Vec::new();
    while !progress.has_ended.load(Relaxed) {
        readings.extend(ProcessorTime::now().map(|time| (start.elapsed(), time)));
        std::thread::sleep(Duration::from_millis(100));
    }
    readings
}

/// Says how it goes, and does what happens on the way. Returns how much was decided before the kill.
fn direct(
    options: &RunOptions,
    job: &JobFile,
    processes: &mut Processes,
    progress: &Progress,
    count: usize,
) -> anyhow::Result<Option<usize>> {
    let (mut next_quarter, mut killed_after) = (if options.steady { usize::MAX } else { 1 }, None);
    let (mut said, mut moved) = (Instant::now(), (0, Instant::now()));
    loop {
        std::thread::sleep(Duration::from_millis(100));
        let (sent, decided) = (progress.sent.load(Relaxed), progress.decided.load(Relaxed));
        if decided > moved.0 {
            moved = (decided, Instant::now());
        }
        let has_given_up = sent == count && moved.1.elapsed() > PATIENCE;
        if decided == count || has_given_up || progress.has_ended.load(Relaxed) {
            return Ok(killed_after);
        }
        if let Processes::Embedded(process) = processes {
            ensure!(process.try_wait()?.is_none(), "the job has ended; see weir.log");
        }
        if said.elapsed() >= Duration::from_secs(5) && sent > 0 {
            said = Instant::now();
            eprintln!(
                "    {sent} sent, {decided} decided; rules at revision {}",
                progress.revision.load(Relaxed)
            );
        }
        // A new job first reads its rules, so one that is put too soon would be there from the start.
        if next_quarter > 3 || sent < count * next_quarter / 4 || decided == 0 {
            continue;
        }
        match (next_quarter, &mut *processes) {
            (1, _) => {
                say(&format!("People who fly are blocked. weir rules put JOB {NEW_RULE} --shadow"));
                job.rules("put", &[NEW_RULE, "--shadow"])?;
            }
            (2, _) => {
                say("weir rules promote JOB impossible_travel");
                job.rules("promote", &["impossible_travel"])?;
            }
            (_, Processes::Cluster(cluster)) => {
                say("kill -9 of a worker, and another one in its place");
                killed_after = Some(decided);
                cluster.replace_worker()?;
            }
            (_, Processes::Embedded(_)) => {}
        }
        next_quarter += 1;
    }
}
