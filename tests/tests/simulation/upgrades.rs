//! The life of a named job: an upgrade, a rescale, a revision that fails at its start and one that fails
//! later, two applies at once, and a suspension. Its leader is killed in every phase, and while it removes
//! earlier runs. Its output stays exact, and the store has only what it needs.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow_schema::Schema;
use async_trait::async_trait;
use tonic::Status;
use weir_checkpoint::layout::{MANIFEST, locate};
use weir_connector_api::connector::SinkProperties;
use weir_connector_api::{
    BadRecord, CommitContext, OperatorError, PreparedOutput, Result, Sink, SinkCommitter, SinkContext,
    SinkCut, SinkFactory, SinkWriter,
};
use weir_core::{Batch, Settings};
use weir_proto::convert::job_to_proto;
use weir_proto::v1::named_job_service_client::NamedJobServiceClient as NamedJobs;
use weir_proto::v1::{self, ApplyOutcome, NamedJobPhase as Phase, RevisionStatus};

use crate::client::PAUSE;
use crate::invariants::Invariant::{NeededObjectsStay, NoOrphans, OrdersTakeEffect};
use crate::invariants::{Checked, Violation};
use crate::user::{User, until};
use crate::world::{World, below, ms_below, world};
use crate::{golden, store};

pub const NAME: &str = "golden";
const PHASES: [&str; 4] = ["Checking", "Cutting", "Starting", "Probation"];
/// Rows that the topic gets with each step of the user.
const STEP_ROWS: i64 = 25;
/// How long after the last fault the store may have what nothing needs. A second sweep comes after 15 s.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(35);

/// What the scenario controls.
#[derive(Default)]
pub struct Upgrades {
    /// The source finds only rows with smaller ids, so that the job outlives the scenario.
    pub rows_written: i64,
    /// The phases in which the leader is still to be killed.
    pub deadly: BTreeSet<&'static str>,
    /// The leader dies at this deletion from an earlier run, counted from now and from 1; never if it is 0.
    deadly_deletion: u64,
    is_sink_broken: bool,
    /// Whether the job is rebuilt. Its grafts try the ids that follow its cuts until one is free.
    pub has_builds: bool,
}

pub fn control<T>(access: impl FnOnce(&mut Upgrades) -> T) -> T {
    world(|world| access(world.upgrades.get_or_insert_default()))
}

impl World {
    /// The present host has written down the phase that `text` begins with.
    pub fn phase_begins(&mut self, text: &str) {
        let phase = text.split(' ').next().unwrap_or_default();
        if !self.upgrades.as_mut().is_some_and(|upgrades| upgrades.deadly.remove(phase)) {
            return;
        }
        self.count(&format!("fault: the leader dies in the phase {phase}"), "");
        if phase == "Cutting" {
            // A build comes back to this phase for its last round.
            self.upgrades
                .iter_mut()
                .filter(|upgrades| upgrades.has_builds)
                .for_each(|upgrades| _ = upgrades.deadly.insert("Building"));
        }
        // A check takes only one request to the store.
        let longest_ms = match phase {
            "Checking" => 0,
            "Building" | "Reconciling" => 800,
            _ => 250,
        };
        self.dies_after(if longest_ms == 0 { Duration::ZERO } else { ms_below(longest_ms) });
    }

    /// The present host deletes a manifest or an object of an earlier run.
    pub fn earlier_run_is_removed(&mut self) {
        let Some(upgrades) = self.upgrades.as_mut().filter(|of| of.deadly_deletion > 0) else { return };
        upgrades.deadly_deletion -= 1;
        if upgrades.deadly_deletion == 0 {
            self.count("fault: the leader dies while it removes an earlier run", "");
            self.dies_after(ms_below(30));
        }
    }

    fn dies_after(&mut self, delay: Duration) {
        let host = self.host();
        let kill = move || {
            world(|world| {
                if world.up.contains(host) && !world.paused.contains(host) {
                    world.kill(host, ms_below(1500));
                }
            })
        };
        self.effects.push((self.now + delay, Box::new(kill)));
    }
}

pub fn refused(status: Status) -> Violation {
    OrdersTakeEffect.broken(format!("the order is refused: {}", status.message()))
}

fn named() -> v1::NamedJobRequest {
    v1::NamedJobRequest { name: NAME.to_owned() }
}

/// A request that keeps no cut, so that the store has only what the job needs.
pub fn request(graph: v1::JobGraph, probation_ms: u64) -> v1::ApplyJobRequest {
    v1::ApplyJobRequest {
        document: Some(v1::JobDocument { language: "yaml".to_owned(), ..Default::default() }),
        job: Some(graph),
        probation_ms: Some(probation_ms),
        keep_cut_ms: Some(0),
        from_now_on: true,
        key: below(u64::MAX).to_string(),
        ..Default::default()
    }
}

/// Lets more rows in, and has the leader die in each phase with the chance of one in `odds`.
pub fn next_step(odds: u64) {
    world(|world| world.disturb(Duration::ZERO));
    control(|upgrades| {
        upgrades.rows_written += STEP_ROWS;
        upgrades.deadly = PHASES.into_iter().filter(|_| below(odds) == 0).collect();
        upgrades.deadly_deletion = below(4);
    });
}

impl User {
    /// Plays [`crate::scenario::Kind::Upgrades`].
    pub async fn upgrades(&self) -> Checked {
        next_step(4);
        let first = self.apply(request(self.revision(1), 0)).await?;
        self.until_phase(first, Phase::Running).await?;
        world(|world| world.begun_at = Some(world.now));

        next_step(1);
        let second = self.apply(request(self.revision(2), 1000)).await?;
        let job_id = self.until_phase(second, Phase::Running).await?.job_id;
        until("the leader has died in every phase", |world| {
            world.upgrades.iter().all(|of| of.deadly.is_empty())
        })
        .await;
        let rescale = v1::RescaleJobRequest { job_id, parallelism: self.scenario.parallelism(1) };
        // It is refused while the run recovers.
        if self.client.request(async |mut jobs| jobs.rescale_job(rescale.clone()).await).await.is_ok() {
            world(|world| world.count("order: a run of a named job is rescaled", ""));
        }

        for (number, fails_at_once) in [(3, true), (4, false)] {
            next_step(3);
            control(|upgrades| upgrades.is_sink_broken = fails_at_once);
            let mut graph = self.revision(number);
            let (uid, kind, inputs) = ("brittle".into(), BrittleSink.kind().into(), vec!["rows".into()]);
            graph.operators.push(v1::Operator { uid, kind, inputs, ..Default::default() });
            let broken = self.apply(request(graph, 600_000)).await?;
            if !fails_at_once {
                self.until_phase(broken, Phase::Probation).await?;
                next_step(3);
                tokio::time::sleep(ms_below(2500)).await;
                control(|upgrades| upgrades.is_sink_broken = true);
            }
            let job = self.until_phase(second, Phase::Running).await?;
            if job.revisions[0].status() != RevisionStatus::Failed || !job.alarm.contains("rolled back") {
                return Err(OrdersTakeEffect.broken(format!("the rollback is not told: {job:?}")));
            }
        }

        next_step(4);
        let (one, other) =
            tokio::join!(self.apply(request(self.revision(5), 0)), self.apply(request(self.revision(6), 0)));
        let newest = one?.max(other?);
        self.until_phase(newest, Phase::Running).await?;

        next_step(3);
        self.client
            .request_on(async |to| NamedJobs::new(to).suspend_job(named()).await)
            .await
            .map_err(refused)?;
        let kept = self.until_phase(newest, Phase::Suspended).await?.state_path;
        store_has_only(Some(&locate(&kept).manifest)).await?;
        self.client
            .request_on(async |to| NamedJobs::new(to).resume_job(named()).await)
            .await
            .map_err(refused)?;
        control(|upgrades| upgrades.rows_written = i64::MAX);
        self.until_phase(newest, Phase::Finished).await?;
        self.scenario.job.is_whole(&self.directory)?;
        store_has_only(None).await?;
        golden::has_nothing_hidden(&self.directory)
    }

    /// The golden job, with another plan for each number.
    fn revision(&self, number: u32) -> v1::JobGraph {
        let job = self.scenario.job.document(&self.directory, self.scenario.parallelism(1), "fixed-delay");
        let mut graph = job_to_proto(&job);
        graph.config.insert("slot.request.timeout".to_owned(), format!("{} s", 300 + number));
        // A cut that fails for a killed worker must be told from one that times out.
        graph.config.insert("execution.checkpointing.timeout".to_owned(), "30 s".to_owned());
        graph
    }

    /// Returns the number of the revision.
    pub async fn apply(&self, request: v1::ApplyJobRequest) -> Checked<u32> {
        world(|world| world.waits_until("a revision is accepted"));
        loop {
            let answer =
                self.client.request_on(async |to| NamedJobs::new(to).apply_job(request.clone()).await);
            let answer = answer.await.map_err(refused)?;
            match answer.problems.as_slice() {
                [] if answer.outcome() != ApplyOutcome::Unchanged => return Ok(answer.revision),
                [only] if only.reason.contains("start more workers") => tokio::time::sleep(PAUSE).await,
                _ => return Err(OrdersTakeEffect.broken(format!("the revision is not accepted: {answer:?}"))),
            }
        }
    }

    pub async fn until_phase(&self, revision: u32, phase: Phase) -> Checked<v1::NamedJob> {
        world(|world| world.waits_until(format!("revision {revision} is in the phase {phase:?}")));
        loop {
            let job =
                self.client.request_on(async |to| NamedJobs::new(to).get_named_job(named()).await).await;
            let job = job.map_err(refused)?;
            if (job.revision, job.phase()) == (revision, phase) {
                return Ok(job);
            } else if job.phase() == Phase::Failed || job.target_revision < revision {
                return Err(OrdersTakeEffect.broken(job.alarm));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Waits until the store has the checkpoint with this manifest whole, and nothing else.
pub async fn store_has_only(kept: Option<&str>) -> Checked {
    world(|world| world.waits_until("all that no checkpoint needs is removed"));
    world(|world| world.disturb(Duration::ZERO));
    loop {
        let stored = stored_objects().await;
        let mut needed = BTreeSet::new();
        if let Some(kept) = kept {
            if !store::needed_by(kept).await.is_some_and(|paths| paths.is_subset(&stored)) {
                return Err(NeededObjectsStay.broken(format!("{kept} is not whole")));
            }
            // A leader may have died before it dropped the checkpoint before. The job then keeps both.
            let run = kept.split('/').next().unwrap_or_default();
            for manifest in stored.iter().filter(|path| path.starts_with(run) && path.ends_with(MANIFEST)) {
                needed.extend(store::needed_by(manifest).await.unwrap_or_default());
            }
        }
        let left = Vec::from_iter(stored.difference(&needed));
        if left.is_empty() {
            return Ok(());
        } else if world(|world| world.now > world.calm_at + REMOVAL_TIMEOUT) {
            return Err(NoOrphans.broken(format!("objects are left: {left:?}")));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The objects of all runs, except those that no manifest has named and that came after their run's last
/// sweep: a write may outlive its task.
async fn stored_objects() -> BTreeSet<String> {
    let is_named =
        |path: &String| path.ends_with(MANIFEST) || world(|world| world.stores.named_objects.contains(path));
    let mut stored = BTreeSet::new();
    for run in store::jobs().await {
        let swept_at = world(|world| world.stores.listed_at.get(&run).copied());
        stored.extend(store::objects_of(&run, swept_at.unwrap_or(Duration::MAX)).await);
        stored.extend(store::objects_of(&run, Duration::MAX).await.into_iter().filter(is_named));
    }
    stored
}

/// Takes rows without a trace, and fails while the scenario says so.
pub struct BrittleSink;

impl SinkFactory for BrittleSink {
    fn kind(&self) -> &'static str {
        "brittle_sink"
    }

    fn configure(&self, _settings: &Settings<'_>) -> Option<Box<dyn Sink>> {
        Some(Box::new(BrittleSink))
    }
}

#[async_trait]
impl Sink for BrittleSink {
    fn describe(&self, _: &Settings<'_>, _: &Schema) -> Option<SinkProperties> {
        Some(SinkProperties::default())
    }

    async fn writer(self: Box<Self>, _: SinkContext) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(BrittleSink))
    }

    async fn committer(self: Box<Self>, _: CommitContext) -> Result<Box<dyn SinkCommitter>> {
        Err(OperatorError::internal("it prepares no output"))
    }
}

#[async_trait]
impl SinkWriter for BrittleSink {
    async fn write(&mut self, _: Batch) -> Result<Vec<BadRecord>> {
        Ok(Vec::new())
    }

    async fn prepare(&mut self, _: SinkCut) -> Result<PreparedOutput> {
        match control(|upgrades| upgrades.is_sink_broken) {
            true => Err(OperatorError::external("sink-io", "it is broken")),
            false => Ok(PreparedOutput::default()),
        }
    }

    async fn abort(&mut self) {}
}
