//! The runs of a user's job: one without faults, one with them, and if their rows differ, a second without.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use tokio::runtime::Runtime;
use weir_client::submission::RefusedJob;
use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_graph::SubmittedJob;
use weir_proto::v1::JobState;
use weir_rehearsal::{Outcome as Compared, Publication, Rehearsal, Run};

use super::Waiter;
use super::driver::Driver;
use super::findings::{Findings, ms_since, treatments};
use super::flow::{Flow, FlowStep, Observation, have_all_sinks_begun};
use super::settings::PARALLELISM;
use crate::fault::{Kind, Need};
use crate::network::lock;
use crate::report::say;
use crate::scenario::Scenario;
use crate::subject::{NextFault, Nodes, Outcome, Stage, Subject};
use crate::watch::Watch;

const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// More than sources usually read for a fault: before it, while it is held, and after the restart.
const PER_FAULT: Duration = Duration::from_secs(10);
/// The second undisturbed run is paced too, so that its timing differs from the first.
const CONTROL_LASTS: Duration = Duration::from_secs(5);
/// An order may meet an election, or a worker that is not back yet.
const ORDER_TRIES: usize = 3;
const ORDER_AGAIN: Duration = Duration::from_secs(3);

/// What is known of the job before it runs.
pub(super) struct Shape {
    pub(super) is_paced: bool,
    pub(super) has_results_at_end: bool,
    /// Each upgrade of a node is a further fault.
    pub(super) upgraded_nodes: usize,
    pub(super) parallelisms: Vec<u32>,
    /// As [`Findings::asides`].
    pub(super) asides: Vec<String>,
}

pub(super) struct Runs<'a> {
    scenario: &'a Scenario,
    nodes: Nodes,
    waiter: Waiter,
    /// Its threads are in the network of the nodes, which may be a namespace.
    runtime: Option<Runtime>,
    shape: Shape,
    failed_orders: Mutex<Vec<String>>,
    rehearsal: Mutex<Rehearsal>,
    /// The job under faults.
    disturbed: Mutex<Option<Arc<Driver>>>,
    flow: Mutex<Flow>,
    /// As [`Findings::began_unix_us`].
    began_unix_us: OnceLock<i64>,
    savepoints: OnceLock<PathBuf>,
    parallelism: AtomicU32,
    /// The last one that a rescale gave it besides its own.
    other_parallelism: AtomicU32,
    findings: Mutex<Option<anyhow::Result<Findings>>>,
}

impl<'a> Runs<'a> {
    pub(super) fn new(
        rehearsal: Rehearsal,
        scenario: &'a Scenario,
        nodes: Nodes,
        waiter: Waiter,
        shape: Shape,
    ) -> Runs<'a> {
        let patience = scenario.recovers_within().ok().filter(|_| !shape.has_results_at_end);
        Runs {
            scenario,
            nodes,
            waiter,
            runtime: None,
            shape,
            failed_orders: Mutex::default(),
            rehearsal: Mutex::new(rehearsal),
            disturbed: Mutex::default(),
            flow: Mutex::new(Flow::new(patience.unwrap_or_default())),
            began_unix_us: OnceLock::new(),
            savepoints: OnceLock::new(),
            parallelism: AtomicU32::new(scenario.parallelism as u32),
            other_parallelism: AtomicU32::new(scenario.parallelism as u32),
            findings: Mutex::default(),
        }
    }

    /// After the cluster has ended: what was found, and whether the scratch destinations were removed.
    pub(super) fn finish(self) -> (anyhow::Result<Findings>, anyhow::Result<()>) {
        let cleaned = self.waiter.runtime.block_on(lock(&self.rehearsal).clean_up());
        self.runtime.into_iter().for_each(Runtime::shutdown_background);
        (lock(&self.findings).take().unwrap_or_else(|| Err(anyhow!("the test broke off"))), cleaned)
    }

    fn job(&self, stage: &Stage<'_>, run: Run, lasting: Option<Duration>) -> anyhow::Result<SubmittedJob> {
        let mut rehearsal = lock(&self.rehearsal);
        let known = rehearsal.scratch_places();
        // Not to be interrupted: a server could create a topic after it was removed.
        let mut job =
            self.waiter.runtime.block_on(rehearsal.job(run, lasting.filter(|_| self.shape.is_paced)))?;
        let made = rehearsal.scratch_places().into_iter().filter(|place| !known.contains(place));
        made.for_each(|place| say(&format!("  created {place}")));
        if !rehearsal.writes_outside() {
            job.name = format!("weir-chaos-{run:?}").to_lowercase();
        }
        job.config.extend(stage.settings.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
        job.config.insert(PARALLELISM.to_owned(), i64::from(self.other_parallelism.load(Relaxed)).into());
        Ok(job)
    }

    /// Waits until the job has finished, or until `is_over`.
    ///
    /// **Errors**: it has failed, or has processed nothing new for `patience`.
    fn follow(
        &self,
        job: &Driver,
        run: Run,
        patience: Duration,
        mut is_over: impl FnMut() -> bool,
    ) -> anyhow::Result<()> {
        let (mut most, mut moved) = (0, Instant::now());
        while !is_over() {
            let trouble = match self.waiter.wait(async { Ok(job.look().await) })? {
                Ok(look) if look.state == JobState::Finished => {
                    return lock(&self.rehearsal).take_totals(run, |sink, name| {
                        look.reports.iter().find(|of| of.operator == sink)?.totals.get(name).copied()
                    });
                }
                Ok(look) if look.state == JobState::Failed => bail!("{}", look.trouble),
                Ok(look) => {
                    // Rows that are processed again after each restart are no progress.
                    if look.progress > most {
                        (most, moved) = (look.progress, Instant::now());
                    }
                    look.trouble
                }
                Err(why) => format!("{why:#}"),
            };
            if moved.elapsed() > patience {
                bail!("it has made no progress for {} s (--recovers-within). {trouble}", patience.as_secs());
            }
            std::thread::sleep(LOOK_AGAIN);
        }
        Ok(())
    }

    fn undisturbed(&self, stage: &Stage<'_>, run: Run, lasting: Option<Duration>) -> anyhow::Result<()> {
        let job = self.waiter.wait(Driver::submit(&stage.coordinators, self.job(stage, run, lasting)?))?;
        self.follow(&job, run, stage.settles_within, || false).context("the job fails without faults")
    }

    fn start_disturbed(&self, stage: &Stage<'_>) -> anyhow::Result<Arc<Driver>> {
        let each_once = PER_FAULT * stage.kinds.len() as u32;
        let lasting = self.scenario.lasts()?.unwrap_or(each_once);
        // Rows also flow around each upgrade, and after the last fault.
        let more = PER_FAULT * (self.shape.upgraded_nodes as u32 + 1);
        let job = self.job(stage, Run::Disturbed, Some(lasting.saturating_add(more)))?;
        let driver = loop {
            let started = match stage.kinds.iter().any(|kind| Kind::ORDERS.contains(kind)) {
                true => self.waiter.wait(Driver::declare(&stage.coordinators, job.clone())),
                false => self.waiter.wait(Driver::submit(&stage.coordinators, job.clone())),
            };
            match started {
                // A repetition starts amid faults.
                Err(why) if stage.has_job.load(Relaxed) && !stage.is_quiet() && !why.is::<RefusedJob>() => {
                    std::thread::sleep(LOOK_AGAIN);
                }
                started => break Arc::new(started?),
            }
        };
        *lock(&self.disturbed) = Some(Arc::clone(&driver));
        stage.has_job.store(true, Relaxed);
        Ok(driver)
    }

    /// Lets the job run while faults come, and then to its end. Returns why it did not get there.
    fn outlast(&self, stage: &Stage<'_>, job: &Driver, is_endless: bool) -> anyhow::Result<Option<String>> {
        let mut granted = Ok(());
        let mut ended = self.follow(job, Run::Disturbed, Duration::MAX, || {
            if stage.holds_fault.load(Relaxed) && granted.is_ok() {
                granted = lock(&self.rehearsal).grant();
            }
            stage.is_quiet()
        });
        granted?;
        lock(&self.rehearsal).release(Run::Disturbed)?;
        if is_endless {
            ended = ended.and_then(|()| self.order(job.stop(None)));
        }
        let ended = ended.and_then(|()| self.follow(job, Run::Disturbed, stage.settles_within, || false));
        let Err(why) = ended else {
            return self.order(job.purge()).map(|()| None);
        };
        // Input that retention has deleted is no failure of recovery.
        self.waiter.wait(lock(&self.rehearsal).check_input())?;
        Ok(Some(format!("the job fails under faults: {why:#}")))
    }

    fn began_unix_us(&self, watch: &Watch) -> i64 {
        let began = || chrono::Utc::now().timestamp_micros() - watch.now_ms() as i64 * 1000;
        *self.began_unix_us.get_or_init(began)
    }

    /// Lets the sources read until results come. Returns whether the next fault is due.
    fn lead_to_fault(&self, watch: &Watch, fault: NextFault) -> anyhow::Result<bool> {
        let rehearsal = lock(&self.rehearsal);
        let began_unix_us = self.began_unix_us(watch);
        let results_of = |run| {
            let mut published = rehearsal.published(run)?;
            published.retain(|rows| !self.shape.asides.contains(&rows.sink));
            anyhow::Ok(published)
        };
        let results = results_of(Run::Disturbed)?;
        let is_new = |rows: &Publication| ms_since(began_unix_us, rows.at_unix_us) > fault.calm_since_ms;
        let has_results = results.iter().any(is_new)
            && (!fault.may_be_last || have_all_sinks_begun(&results_of(Run::Reference)?, &results));
        let checkpoints = watch.seen().completed.len();
        let seen = Observation {
            has_results,
            has_read_all: rehearsal.has_read_all(Run::Disturbed),
            checkpoints,
            now: Duration::from_millis(watch.now_ms()),
        };
        let step = lock(&self.flow).next_step(&seen);
        if step == FlowStep::Grant {
            rehearsal.grant()?;
        }
        Ok(step == FlowStep::Fault)
    }

    /// **Errors**: something that says nothing about recovery.
    fn all(&self, stage: &Stage<'_>) -> anyhow::Result<Findings> {
        let mut found = Findings { began_unix_us: self.began_unix_us(&stage.watch), ..Findings::default() };
        self.savepoints.get_or_init(|| stage.directory.join("savepoints"));
        let is_endless = lock(&self.rehearsal).is_endless();
        let runs_once = is_endless || lock(&self.rehearsal).writes_outside();
        if !runs_once {
            say("Running the job without faults.");
            self.undisturbed(stage, Run::Reference, None)?;
        }
        say("Running the job under faults.");
        loop {
            found.failure = self.outlast(stage, &*self.start_disturbed(stage)?, is_endless)?;
            if found.failure.is_some() || runs_once {
                return Ok(found);
            }
            if self.shape.is_paced {
                found.published = lock(&self.rehearsal).published(Run::Disturbed)?;
            }
            found.sinks = self.waiter.wait(lock(&self.rehearsal).compare())?;
            if found.sinks.iter().any(|sink| !matches!(sink.outcome, Compared::Same)) {
                break;
            } else if self.shape.is_paced || stage.is_quiet() {
                return Ok(found);
            }
        }
        say("The rows differ. Running the job without faults again, to see whether it is deterministic.");
        self.undisturbed(stage, Run::Control, Some(CONTROL_LASTS))?;
        found.sinks = self.waiter.wait(lock(&self.rehearsal).compare())?;
        Ok(found)
    }

    fn order<T>(&self, order: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let limit = self.scenario.recovers_within()?;
        self.waiter.wait(async { tokio::time::timeout(limit, order).await.context("it takes too long")? })
    }

    fn rescale(&self, job: &Driver, random: &mut SplitMix64) -> anyhow::Result<String> {
        let (own, from) = (self.scenario.parallelism as u32, self.parallelism.load(Relaxed));
        let choices = Vec::from_iter(self.shape.parallelisms.iter().filter(|to| **to != from));
        let to = *choices[random.below(choices.len() as u64) as usize];
        self.order(job.rescale(to))?;
        self.parallelism.store(to, Relaxed);
        if to != own {
            self.other_parallelism.store(to, Relaxed);
        }
        Ok(format!("parallelism {from} to {to}"))
    }
}

impl Subject for Runs<'_> {
    fn nodes(&self) -> Nodes {
        self.nodes.clone()
    }

    fn start(&mut self) -> anyhow::Result<Vec<(String, String)>> {
        self.waiter.runtime = self.runtime.insert(Runtime::new()?).handle().clone();
        Ok(Vec::new())
    }

    fn play(&self, stage: &Stage<'_>) -> Result<Outcome, String> {
        let found = self.all(stage).map(|found| Findings {
            notes: treatments(&lock(&self.rehearsal)),
            asides: self.shape.asides.clone(),
            has_results_at_end: self.shape.has_results_at_end,
            failed_orders: lock(&self.failed_orders).clone(),
            ..found
        });
        let outcome = found.as_ref().map_err(ToString::to_string).and_then(Findings::outcome);
        *lock(&self.findings) = Some(found);
        outcome
    }

    fn is_ready(&self, watch: &Watch, fault: NextFault) -> bool {
        let Some(job) = lock(&self.disturbed).clone() else { return false };
        let look = self.waiter.wait(job.look());
        let Some(look) = look.ok().filter(|look| look.state == JobState::Running) else { return false };
        // If the run's directory cannot be used, the comparison fails and says why.
        !self.shape.is_paced || look.has_checkpoint && self.lead_to_fault(watch, fault).unwrap_or(true)
    }

    fn recovers_after_each(&self) -> bool {
        true
    }

    fn is_interrupted(&self) -> bool {
        self.waiter.interrupt.is_cancelled()
    }

    fn lacks(&self, kind: Kind) -> Option<&'static str> {
        match kind.need()? {
            _ if kind == Kind::RescaleJob && self.shape.parallelisms.len() < 2 => {
                Some("the job allows only one parallelism")
            }
            Need::NamedJob => (!self.shape.is_paced).then_some("needs `weir chaos`"),
            Need::Store => Some("the test keeps its checkpoints in a local directory"),
            _ => Some("the test never disturbs your servers"),
        }
    }

    fn begin(&self, kind: Kind, random: &mut SplitMix64) -> Result<String, String> {
        let job = lock(&self.disturbed).clone().ok_or("no job runs")?;
        let savepoints = self.savepoints.get().map(PathBuf::as_path);
        let mut give = || match kind {
            Kind::StopJob => self.order(job.stop(savepoints)).map(|()| "with a savepoint".to_owned()),
            Kind::RescaleJob => self.rescale(&job, random),
            Kind::UpgradeJob => self.order(job.upgrade()).map(|number| format!("to revision {number}")),
            _ => Err(anyhow!("it is no order")),
        };
        let why = match give() {
            Ok(target) => return Ok(target),
            Err(why) => format!("{why:#}"),
        };
        for _ in (1..ORDER_TRIES).take_while(|_| !self.is_interrupted()) {
            std::thread::sleep(ORDER_AGAIN);
            if let Ok(target) = give() {
                return Ok(format!("{target}, after a try that failed: {why}"));
            }
        }
        lock(&self.failed_orders).push(format!("{kind} failed {ORDER_TRIES} times: {why}"));
        Err(why)
    }

    fn end(&self, kind: Kind) -> Result<(), String> {
        let stopped = lock(&self.disturbed).clone().filter(|_| kind == Kind::StopJob);
        stopped.map_or(Ok(()), |job| self.order(job.resume()).map_err(|why| format!("{why:#}")))
    }
}
