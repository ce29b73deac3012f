//! `weir-trucks`: runs the truck-tracking job as in production and compares all that it gives with the truth,
//! while it runs and at the end. `make demo-kafka` calls it. Kafka, Redis, S3 and all processes are real; one
//! worker is killed on the way.
//!
//! ```text
//! fleet (weir local run) -> Kafka -> job on two workers -> Redis    <- looks at it, five times per second
//!                             |                         -> webhook  <- is it
//!                             |                         -> topics, S3
//!                             +-> truth: what all of them must hold <- at the end
//! ```

#![allow(clippy::disallowed_methods, reason = "it measures real processes on the real clock")]

mod archive;
mod latest;
mod truth;
mod verdict;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use weir_demos::cluster::Cluster;
use weir_demos::kafka::Topics;
use weir_demos::system::unix_ms;
use weir_demos::webhook::Webhook;

use latest::LatestPositions;
use truth::Truth;
use verdict::Verdict;

/// The job and what feeds it.
const JOB: &str = "examples/truck-tracking/production.yaml";
const FLEET: &str = "examples/truck-tracking/fleet-to-kafka.yaml";
/// Topics, of which the first is the job's input.
const INPUT: &str = "truck-positions";
const TRAFFIC: &str = "region-traffic";
const LATE_REPORTS: &str = "late-reports";
const LATE_SHIPMENTS: &str = "late-shipments";
const DEAD_LETTERS: &str = "truck-dead-letters";
/// What the webhook must get with each alert. The job names the variable only.
const ROUTING_KEY: &str = "R0UT1NG";
/// Longest time from the last report until everything is where it belongs.
const PATIENCE: Duration = Duration::from_secs(120);
/// Seconds of event time between two reports of a truck.
const REPORT_INTERVAL_S: u64 = 2;
/// The time that the job has to catch up after the kill. How soon it does says how many cores are spare, so
/// these looks have a goal of their own. **Units**: milliseconds.
const RECOVERY_MS: i64 = 15_000;

/// The truck-tracking job between Kafka, Redis, S3 and a webhook, with a verdict.
#[derive(Parser)]
struct Options {
    /// The `weir` binary.
    #[arg(long, default_value = "target/release/weir")]
    weir: PathBuf,
    /// Where the directory `live` is, with logs and data. A run replaces it.
    #[arg(long, default_value = "target/demo-kafka")]
    out: PathBuf,
    /// The broker. The job's topics are made anew.
    #[arg(long = "kafka", value_name = "HOST:PORT")]
    brokers: String,
    /// A database of Redis. It is emptied first.
    #[arg(long, value_name = "URL")]
    redis: String,
    /// The S3 server.
    #[arg(long, value_name = "URL")]
    s3: String,
    /// A bucket on it, for the archive.
    #[arg(long, default_value = "weir")]
    bucket: String,
    /// Reports per second.
    #[arg(long, default_value_t = 100_000)]
    rate: u64,
    /// How long the trucks drive.
    #[arg(long, default_value_t = 90)]
    seconds: u64,
    /// Kill no worker.
    #[arg(long)]
    no_kill: bool,
    /// Do not judge how soon results came, for slow machines.
    #[arg(long)]
    untimed: bool,
}

fn main() -> anyhow::Result<()> {
    let options = &Options::parse();
    let archive = format!("s3://{}/trucks-{}", options.bucket, std::process::id());
    let directory = options.out.join("live");
    let _ = std::fs::remove_dir_all(&directory);
    let topics = Topics::new(&options.brokers);
    for topic in [INPUT, TRAFFIC, LATE_REPORTS, LATE_SHIPMENTS, DEAD_LETTERS] {
        topics.make(topic).with_context(|| format!("make the topic '{topic}' on {}", options.brokers))?;
    }
    let mut latest = LatestPositions::new(&options.redis, options.rate * REPORT_INTERVAL_S)?;
    let webhook = Webhook::start(ROUTING_KEY, "late-")?;
    let environment = [("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1"), ("PAGERDUTY_ROUTING_KEY", ROUTING_KEY)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut cluster = Cluster::start(&options.weir, &directory, environment.to_vec())?;
    let definitions = [
        ("brokers", options.brokers.clone()),
        ("redis", options.redis.clone()),
        ("webhook", webhook.url()),
        ("archive", archive.clone()),
        ("s3", options.s3.clone()),
    ];
    let job = cluster.submit(&[JOB, "-p", "2"], &definitions)?;
    cluster.wait_for(&job, "RUNNING", PATIENCE)?;
    say("The job runs on two workers. The trucks start");
    let mut fleet = Fleet::start(options, &directory)?;
    let killed_ms = drive(options, &mut cluster, &mut latest, &webhook, &mut fleet)?;

    say("The trucks have stopped. Reading what they sent, to know what must be found");
    let truth = Truth::read(&topics, latest.trucks())?;
    let counted = wait_for_counters(&mut latest, &truth)?;
    cluster.client(&["stop", "--drain", &job])?;
    cluster.wait_for(&job, "FINISHED", PATIENCE)?;

    let mut verdict = Verdict::new(!options.untimed);
    let recovers = |now_ms| killed_ms.is_some_and(|killed| (killed..killed + RECOVERY_MS).contains(&now_ms));
    verdict.latest(latest.staleness(&truth, |now_ms| !recovers(now_ms)));
    if killed_ms.is_some() {
        verdict.recovery(latest.staleness(&truth, recovers), latest.staleness(&truth, |_| true));
    }
    verdict.counters(&truth, &counted);
    verdict.alerts(&truth, &webhook.alerts(), &directory.join("truth.csv"))?;
    verdict.topics(&truth, &topics)?;
    verdict.archive(&truth, archive::rows(&options.s3, &archive)?);
    verdict.print()
}

fn say(text: &str) {
    eprintln!("==> {text}");
}

/// The trucks: a process of its own, which nobody kills.
struct Fleet {
    process: Child,
}

impl Fleet {
    fn start(options: &Options, directory: &Path) -> anyhow::Result<Fleet> {
        // It begins when it is ready to send, some tenths of a second from now.
        let start = chrono::DateTime::from_timestamp_millis(unix_ms()? + 500).context("a strange clock")?;
        let definitions = [
            format!("brokers={}", options.brokers),
            format!("start={}", start.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)),
            format!("trucks={}", options.rate * REPORT_INTERVAL_S),
            format!("report_interval={REPORT_INTERVAL_S} s"),
            format!("duration={} s", options.seconds),
            // The last reports come this much after the end.
            format!("disorder={} s", (options.seconds / 3).min(30)),
            format!("truth={}", directory.join("truth.csv").display()),
        ];
        let log = std::fs::File::create(directory.join("fleet.log")).context("create a log")?;
        let mut command = Command::new(&options.weir);
        command.args(["local", "run", FLEET, "-p", "1"]);
        definitions.iter().for_each(|definition| _ = command.args(["-D", definition]));
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        Ok(Fleet { process: process.context("start the fleet")? })
    }

    /// Whether it still drives.
    fn drives(&mut self) -> anyhow::Result<bool> {
        let Some(status) = self.process.try_wait()? else { return Ok(true) };
        ensure!(status.success(), "the fleet failed; its log is fleet.log");
        Ok(false)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Looks at Redis while the trucks drive, says how it goes, and kills a worker half way. Returns when.
fn drive(
    options: &Options,
    cluster: &mut Cluster,
    latest: &mut LatestPositions,
    webhook: &Webhook,
    fleet: &mut Fleet,
) -> anyhow::Result<Option<i64>> {
    let began = Instant::now();
    let (mut said, mut killed_ms) = (0, None);
    while fleet.drives()? {
        latest.look()?;
        let seconds = began.elapsed().as_secs();
        if !options.no_kill && killed_ms.is_none() && seconds >= options.seconds / 2 {
            killed_ms = Some(unix_ms()?);
            say("kill -9 of a worker, and another one in its place");
            cluster.replace_worker()?;
        }
        if seconds >= said + 10 {
            said = seconds;
            let (counted, alerts) = (latest.counters()?.values().sum::<i64>(), webhook.alerts().len());
            eprintln!("    {seconds:>4} s: {counted} reports counted, {alerts} alerts");
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(killed_ms)
}

/// Waits until as many reports are counted as were sent, and a checkpoint longer, in which nothing more may
/// come.
fn wait_for_counters(
    latest: &mut LatestPositions,
    truth: &Truth,
) -> anyhow::Result<std::collections::BTreeMap<String, i64>> {
    let until = Instant::now() + PATIENCE;
    let sent: i64 = truth.regions.values().sum();
    while latest.counters()?.values().sum::<i64>() < sent && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(200));
    }
    std::thread::sleep(Duration::from_secs(6));
    latest.counters()
}
