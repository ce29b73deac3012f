//! A member of a cluster of coordinators, which may be the only one: it takes part in the replicated log, and
//! leads whenever it is elected. What it does then is in `leading.rs`.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use weir_core::{Clock, metric};
use weir_proto::v1::BeginStage;
use weir_raft::{Handle, LogFiles, Node, NodeError, NodeOptions, Status};

use crate::data_dir::{earlier_term, log_dir};
use crate::error::CoordinatorError;
use crate::inherited;
use crate::job::archive::Archive;
use crate::leading::{Doors, Equipment, lead};
use crate::members::peers::Peers;
use crate::members::{NUMBERS, Own, begin, check_versions, hand_over, is_removed, joined};
use crate::meta::MetaLog;
use crate::meta::replicated::ReplicatedMeta;

/// The log is replaced by a snapshot after so many bytes, or more if the metadata is larger. A start applies
/// the log again, and has to be over within the lease.
const SNAPSHOT_AFTER_BYTES: usize = 1024 * 1024;
/// How long another coordinator may take to lead after this one has asked it to.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// A coordinator that knows no leader asks the others as often whether it was removed.
const SILENCE: Duration = Duration::from_secs(3);
/// Gauges are set again after this time. The recorder forgets what is not set for two minutes.
const SHOWN_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Pause after a leadership that was over before the jobs were read.
const PAUSE: Duration = Duration::from_millis(20);

/// Shows who leads, and whether the others follow.
async fn show(mut status: watch::Receiver<Status>, clock: &dyn Clock) -> Infallible {
    loop {
        let now = status.borrow_and_update().clone();
        let others = now.progress.iter().filter(|(id, _)| **id != now.id).map(|(_, progress)| progress);
        let silent = others.clone().filter(|progress| !progress.is_active).count();
        let lag = others.map(|progress| now.last_index.saturating_sub(progress.matched_index)).max();
        gauge!(metric::IS_LEADER).set(f64::from(u8::from(now.is_leading)));
        gauge!(metric::LEADER_TERM).set(now.term as f64);
        // Only the leader knows.
        gauge!(metric::SILENT_COORDINATORS).set(silent as f64);
        gauge!(metric::LOG_LAG_MAX).set(lag.unwrap_or(0) as f64);
        tokio::select! {
            changed = status.changed() => if changed.is_err() {
                // The node has ended, and this coordinator with it.
                std::future::pending::<()>().await;
            },
            () = clock.sleep(SHOWN_AGAIN_AFTER) => {}
        }
    }
}

/// A place in the cluster.
pub(crate) struct Member {
    /// Its directory.
    pub(crate) data_dir: PathBuf,
    /// What it leads with.
    pub(crate) equipment: Equipment,
    /// Who it is, and who the others are.
    pub(crate) own: Own,
    /// Draws election timeouts.
    pub(crate) seed: u64,
    /// The services that it opens while it leads.
    pub(crate) doors: Doors,
    /// Everybody who needs the log gets it here.
    pub(crate) log: watch::Sender<Option<Handle>>,
}

impl Member {
    /// Takes part until `shutdown`.
    ///
    /// **Errors**: this coordinator cannot remember what it has promised, or has another state than the
    /// others, or was removed. Its process must end.
    pub(crate) async fn run(
        self,
        files: LogFiles,
        shutdown: &CancellationToken,
    ) -> Result<(), CoordinatorError> {
        let earlier_term = earlier_term(&self.data_dir)?;
        let (network, clock) =
            (Arc::clone(&self.equipment.config.network), Arc::clone(&self.equipment.clock));
        check_versions(&self.own.replication, &network, &clock).await?;
        let had_no_data = earlier_term == 0 && begin::stage(files.directory()) != BeginStage::Member;
        let id = tokio::select! {
            id = begin::until_member(&files, earlier_term, &self.own, &network, &clock) => id?,
            () = shutdown.cancelled() => return Ok(()),
        };
        // One that has joined a running cluster has a greater number.
        let is_new_cluster = had_no_data && id < NUMBERS;
        let options = NodeOptions {
            id,
            election_timeout: self.own.replication.election_timeout,
            seed: self.seed,
            snapshot_after_bytes: SNAPSHOT_AFTER_BYTES,
        };
        let peers = Peers::new(self.own.clone(), network, Arc::clone(&clock));
        let (node, log) = Node::open(options, files, clock, peers.sender())
            .map_err(|source| CoordinatorError::DataDir { path: log_dir(&self.data_dir), source })?;
        self.log.send_replace(Some(log.clone()));
        let mut node = AbortOnDropHandle::new(tokio::spawn(node.run()));
        let led = tokio::select! {
            error = &mut node => Err(CoordinatorError::Member(error.unwrap_or_else(|panic| {
                NodeError::Unreadable(format!("its node panicked: {panic}"))
            }))),
            never = show(log.status(), self.equipment.clock.as_ref()) => match never {},
            failed = joined::follow(&self.data_dir, &self.own.replication, &log) => failed,
            never = peers.follow_members(&log) => match never {},
            () = self.until_removed(&log) => Err(CoordinatorError::Member(NodeError::Removed)),
            led = self.lead_when_elected(&log, is_new_cluster, shutdown) => led,
        };
        if led.is_ok() {
            self.hand_over(&log).await;
        }
        led
    }

    async fn lead_when_elected(
        &self,
        log: &Handle,
        is_new_cluster: bool,
        shutdown: &CancellationToken,
    ) -> Result<(), CoordinatorError> {
        let mut status = log.status();
        while !shutdown.is_cancelled() {
            let elected = async {
                let elected = status.wait_for(|status| status.is_leading).await;
                elected.map(|status| status.term).ok()
            };
            let term = tokio::select! {
                term = elected => match term {
                    Some(term) => term,
                    // The node has ended; its error is awaited elsewhere.
                    None => std::future::pending().await,
                },
                () = self.wants_to_lead(log) => continue,
                () = shutdown.cancelled() => break,
            };
            tracing::info!(term, "this coordinator leads");
            match self.lead_in(term, log, is_new_cluster, shutdown).await {
                // Another one was elected before the jobs were read.
                Err(CoordinatorError::Replicated { source }) => {
                    tracing::warn!(%source, "cannot read the jobs yet");
                    self.equipment.clock.sleep(PAUSE).await;
                }
                led => led?,
            }
        }
        Ok(())
    }

    async fn lead_in(
        &self,
        term: u64,
        log: &Handle,
        is_new_cluster: bool,
        shutdown: &CancellationToken,
    ) -> Result<(), CoordinatorError> {
        let meta = ReplicatedMeta::new(log.clone(), term);
        if inherited::is_pending(&self.data_dir) {
            inherited::take_over(&self.data_dir, &meta).await?;
        }
        if log.status().borrow().is_alone() {
            // Its --checkpoint-dir may have changed, because others are to join.
            inherited::check_checkpoints(&meta.load().await?, &self.data_dir, &self.own.checkpoint_dir)?;
        }
        let context = self.equipment.context(term, Arc::new(meta.clone()), Archive::Replicated(meta))?;
        let mut status = log.status();
        let deposed = async {
            let leads = |status: &Status| status.is_leading && status.term == term;
            // An error: the node has ended, and this coordinator with it.
            let _ = status.wait_for(|status| !leads(status)).await;
            context.deposed.cancel();
            std::future::pending().await
        };
        tokio::select! {
            led = lead(&context, &self.equipment.config, &self.doors, is_new_cluster, shutdown) => led,
            () = deposed => Ok(()),
        }
    }

    /// Completes when this coordinator is no member any more.
    async fn until_removed(&self, log: &Handle) {
        let (network, clock) = (&self.equipment.config.network, &self.equipment.clock);
        loop {
            clock.sleep(SILENCE).await;
            let hears_leader = log.status().borrow().leader.is_some();
            if !hears_leader && is_removed(log, &self.own.replication, network, clock).await {
                return;
            }
        }
    }

    /// Asks the leader for its place, as long as jobs lie in files here that only a leader can take over.
    async fn wants_to_lead(&self, log: &Handle) {
        if !inherited::is_pending(&self.data_dir) {
            return std::future::pending().await;
        }
        self.equipment.clock.sleep(HAND_OVER_TIMEOUT).await;
        log.hand_over(log.id()).await;
    }

    /// Lets another coordinator lead at once, instead of after an election timeout.
    async fn hand_over(&self, log: &Handle) {
        let mut status = log.status();
        if status.borrow_and_update().is_leading && hand_over(log).await {
            tokio::select! {
                _ = status.wait_for(|status| !status.is_leading) => {}
                () = self.equipment.clock.sleep(HAND_OVER_TIMEOUT) => {}
            }
        }
    }
}
