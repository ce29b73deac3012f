//! The workloads `sites-*`: a job moves from the site east to the site west, each with a cluster and an S3
//! server. Only rows that east may have published after its last copy may repeat.

mod rows;
mod site;

use std::ops::RangeInclusive;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use tokio::runtime::Runtime;
use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_testkit::mirror_maker::MirrorMaker;
use weir_testkit::s3_server::S3Server;
use weir_testkit::{Fault, FaultProxy, KafkaBroker, PostgresServer};

use self::rows::{Input, PARTITIONS};
use self::site::Site;
use crate::ground::{Ground, Machine};
use crate::report::Report;
use crate::run::Plan;
use crate::tally::Tally;
use crate::verdict::{Check, Evidence, Happened};
use crate::watch::Seen;

const JOB: &str = "numbering";
/// What the error of a fenced job and the refusal of an order both say.
const FENCED: &str = "was promoted";
const CUT: Fault = Fault::Reset { applied: false };
/// How long a site that comes back lacks its link. After a long outage it starts no job without that.
const ALONE_MAX: Duration = Duration::from_secs(40);
const TICK: Duration = Duration::from_millis(100);

/// How the job leaves east.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Switch {
    /// East is killed, and comes back without its link to west.
    Killed,
    /// East loses that link, and runs on.
    CutOff,
    /// The job is suspended first.
    Planned,
    /// East is killed with its Kafka, of which west has a mirror.
    Mirrored,
}

impl Switch {
    /// That of a workload, if it has two sites.
    pub fn of(workload: &str) -> Option<Switch> {
        Some(match workload.strip_prefix("sites-")? {
            "killed" => Switch::Killed,
            "cut-off" => Switch::CutOff,
            "planned" => Switch::Planned,
            "mirrored" => Switch::Mirrored,
            _ => return None,
        })
    }
}

struct Sites<'a> {
    plan: &'a Plan<'a>,
    east: Site,
    west: Site,
    /// From east to the bucket of copies.
    link: FaultProxy,
    mirror: Option<(MirrorMaker, KafkaBroker)>,
    broker: KafkaBroker,
    database: PostgresServer,
    input: Input,
    random: SplitMix64,
    notes: Vec<String>,
    runtime: Runtime,
}

/// Plays a switch.
///
/// **Errors**: a step of the run book fails, or does what it must refuse.
pub fn play(switch: Switch, plan: &Plan<'_>, machine: &Machine) -> anyhow::Result<Report> {
    if machine.ground == Ground::Namespaces {
        let is_up = Command::new("ip").args(["link", "set", "lo", "up"]).status()?.success();
        ensure!(is_up, "the namespace of the run has no loopback");
    }
    let machine = Machine { ground: Ground::Loopback("it has two clusters".to_owned()), ..machine.clone() };
    let (began, mut sites) = (Instant::now(), Sites::start(switch, plan, &machine)?);
    let now_ms = || began.elapsed().as_millis() as u64;
    sites.run_in_east()?;
    sites.leave_east(switch)?;
    let fault = Happened::begun("lose-site", "east".to_owned(), now_ms());
    sites.promote(switch)?;
    let fault = Happened { ended_ms: now_ms(), gap_ms: now_ms() - fault.began_ms, ..fault };
    let mut checks = vec![sites.bring_east_back(switch)?];
    // What is missing then shows in the tallies.
    _ = sites.until("all rows are published", Sites::has_all_rows);
    sites.west.run(&["suspend", JOB])?;
    let mut all = Tally::default();
    let rules =
        ["the topic has the promised rows", "the table has the promised rows", "CDC misses no change"];
    for (rule, (tally, repeated)) in rules.into_iter().zip(sites.tallies()) {
        let mut found = vec![format!("{} rows, of which {repeated} repeat with consent", tally.found)];
        found.extend_from_slice(&tally.examples);
        checks.push(Check { rule, holds: Some(tally.is_right()), found: found.join("; ") });
        all.merge(tally);
    }
    let notes = std::mem::take(&mut sites.notes);
    drop(sites);
    if checks.iter().all(|check| check.holds == Some(true)) {
        std::fs::remove_dir_all(plan.directory)?;
    }
    let evidence = Evidence { outcome: Some(Ok(Some(all))), ..Evidence::default() };
    Ok(Report::new(
        plan,
        &machine,
        (vec![fault], Vec::new()),
        (checks, notes),
        (&Seen::default(), now_ms()),
        evidence,
    ))
}

impl<'a> Sites<'a> {
    fn start(switch: Switch, plan: &'a Plan<'a>, machine: &Machine) -> anyhow::Result<Sites<'a>> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (broker, database) = (KafkaBroker::start(), PostgresServer::start());
        database.psql(rows::TABLES);
        runtime.block_on(async {
            broker.create_topic_with("payments", PARTITIONS, &[("retention.ms", "-1")]).await;
            broker.create_topic("numbered", PARTITIONS).await;
            // A mirror then has other offsets.
            broker.produce("payments", &[(0, "", Some("{}")); 500]);
            broker.delete_records("payments", 0, 500).await;
        });
        let mirror = (switch == Switch::Mirrored).then(KafkaBroker::start).map(|mirror| {
            runtime.block_on(mirror.create_topic_with(
                "east.payments",
                PARTITIONS,
                &[("retention.ms", "-1")],
            ));
            runtime.block_on(mirror.create_topic("numbered", PARTITIONS));
            (MirrorMaker::start(&broker, &mirror), mirror)
        });
        let [first, second] = [(); 2].map(|()| runtime.block_on(S3Server::start()));
        let (copies, link) = (second.address(), runtime.block_on(FaultProxy::start(second.address())));
        let east = Site::start("east", first, link.address(), (plan, machine))?;
        let west = Site::start("west", second, copies, (plan, machine))?;
        let (input, random, notes) = (Input::default(), SplitMix64::new(plan.seed), Vec::new());
        Ok(Sites { plan, east, west, link, mirror, broker, database, input, random, notes, runtime })
    }

    /// Runs the job until a copy covers the first rows.
    fn run_in_east(&mut self) -> anyhow::Result<()> {
        let (file, scenario) = (self.plan.directory.join(format!("{JOB}.sql")), self.plan.scenario);
        let mut script = format!(
            "SET 'execution.checkpointing.interval' = '2 s'; SET 'parallelism.default' = '{}';\n",
            scenario.parallelism
        );
        script.extend(scenario.config.iter().map(|(key, value)| format!("SET '{key}' = '{value}';\n")));
        std::fs::write(&file, script + &rows::job(&self.broker, &self.database))?;
        self.east.run(&["apply", "-f", &file.display().to_string()])?;
        // In a mirror the job may go back before its copy.
        self.feed_until_published(if self.mirror.is_some() { 1..=2 } else { 1..=1 })?;
        self.until("the mirror has records", |sites| {
            sites.mirror.iter().all(|(_, mirror)| mirror.end_of("east.payments", 0) > 0)
        })?;
        // The slot follows the copies, and these rows were published before this point in the log.
        let now = self.database.psql("SELECT pg_current_wal_lsn()");
        let has_passed = format!("SELECT bool_and(confirmed_flush_lsn > '{now}') FROM pg_replication_slots");
        self.until("the slot releases what is copied", |sites| sites.database.psql(&has_passed) == "t")
    }

    fn leave_east(&mut self, switch: Switch) -> anyhow::Result<()> {
        match switch {
            Switch::Planned => {
                self.feed(1..=1);
                self.east.run(&["suspend", JOB])?;
                self.east.run(&["standby", "status", "--wait", "1 min"])?;
                self.east.kill();
            }
            Switch::CutOff => {
                self.set_link(&CUT);
                self.feed_until_published(2..=2)?;
                self.refuses(&[], "--allow-duplicates")?;
                // A refused promotion has not disturbed east.
                self.feed_until_published(2..=2)?;
            }
            Switch::Killed | Switch::Mirrored => {
                self.feed(1..=2);
                self.east.kill();
                self.mirror.iter().for_each(|_| self.broker.kill());
            }
        }
        Ok(())
    }

    fn promote(&mut self, switch: Switch) -> anyhow::Result<()> {
        let brokers =
            self.mirror.as_ref().map(|(_, to)| format!("{}={}", self.broker.address(), to.address()));
        let mut flags = Vec::from_iter((switch != Switch::Planned).then_some("--allow-duplicates"));
        if let Some(brokers) = &brokers {
            flags.extend(["--replace", brokers, "--replace", "payments=east.payments"]);
            for flag in ["--resume-by-timestamp", "--allow-missing", "--allow-unfenced"] {
                self.refuses(&flags, flag)?;
                flags.push(flag);
            }
        }
        let said = self.west.run(&[&["standby", "promote", "--yes"], &flags[..]].concat())?;
        self.notes.extend(said.lines().filter(|line| !line.is_empty()).map(str::to_owned));
        if switch == Switch::Planned {
            self.west.run(&["resume", JOB])?;
        }
        Ok(())
    }

    /// Gives east new input, and every chance to publish it.
    fn bring_east_back(&mut self, switch: Switch) -> anyhow::Result<Check> {
        match switch {
            Switch::Killed => self.set_link(&CUT),
            Switch::Mirrored => self.broker.start_again(),
            Switch::CutOff | Switch::Planned => {}
        }
        // MirrorMaker itself may repeat records after an outage.
        let times = if switch == Switch::Mirrored { 1..=2 } else { 1..=1 };
        self.feed(times.clone());
        if switch != Switch::CutOff {
            self.east.come_back(&self.runtime)?;
        }
        let order = if switch == Switch::Planned { "resume" } else { "info" };
        let answer =
            |sites: &Sites<'_>| sites.east.run(&[order, JOB]).unwrap_or_else(|error| error.to_string());
        if switch == Switch::Killed {
            let end = Instant::now() + ALONE_MAX;
            self.until("east is alone", |sites| answer(sites).contains(FENCED) || Instant::now() > end)?;
            self.set_link(&Fault::None);
        }
        let is_fenced = self.until("east is fenced", |sites| answer(sites).contains(FENCED)).is_ok();
        self.feed(times);
        let said = answer(self);
        let found = said.lines().find(|line| line.contains(FENCED)).unwrap_or(&said).trim().to_owned();
        Ok(Check { rule: "the first site is fenced", holds: Some(is_fenced), found })
    }

    fn refuses(&self, flags: &[&str], missing: &str) -> anyhow::Result<()> {
        match self.west.run(&[&["standby", "promote", "--yes"], flags].concat()) {
            Err(refusal) if refusal.to_string().contains(missing) => Ok(()),
            answer => bail!("the promotion does not ask for {missing}: {answer:?}"),
        }
    }

    fn set_link(&self, fault: &Fault) {
        for method in ["GET", "PUT", "HEAD", "DELETE", "POST"] {
            self.link.always(method, fault.clone());
        }
    }

    /// Writes records for some checkpoints; the seed says how long.
    fn feed(&mut self, times: RangeInclusive<u64>) {
        let count = (self.plan.scenario.rate as f64 * TICK.as_secs_f64()) as usize;
        for _ in 0..10 + self.random.below(10) {
            std::thread::sleep(TICK);
            self.database.psql("INSERT INTO ticks DEFAULT VALUES");
            self.input.feed(&self.broker, count, times.clone());
        }
    }

    fn feed_until_published(&mut self, times: RangeInclusive<u64>) -> anyhow::Result<()> {
        self.feed(times);
        self.until("east publishes", |sites| {
            sites.rows().iter().all(|rows| rows.len() >= sites.input.count())
        })
    }

    /// Those of the topics, and those of the table.
    fn rows(&self) -> [Vec<rows::Row>; 2] {
        let mut all = [rows::in_topic(&self.broker), rows::in_table(&self.database)];
        if let Some((_, mirror)) = &self.mirror {
            all[0].extend(rows::in_topic(mirror));
            // A record that is read twice counts twice, so a number may be too high, but never too low.
            all.iter_mut().flatten().for_each(|row| *row = rows::right_row(row.0).min(*row));
        }
        all
    }

    fn tallies(&self) -> [(Tally, u64); 3] {
        let [topic, table] = self.rows().map(|rows| self.input.compare(&rows));
        [topic, table, (rows::ticks(&self.database), 0)]
    }

    fn has_all_rows(&self) -> bool {
        self.tallies().iter().all(|(tally, _)| tally.missing == 0)
    }

    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        let (began, limit) = (Instant::now(), self.plan.scenario.recovers_within()?);
        while !is_so(self) {
            ensure!(began.elapsed() < limit, "not within {limit:?}: {what}");
            self.east.cluster.tend()?;
            self.west.cluster.tend()?;
            std::thread::sleep(TICK * 3);
        }
        Ok(())
    }
}
