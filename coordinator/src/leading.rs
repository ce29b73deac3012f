//! What a coordinator does while it leads: it resumes the jobs of the leader before it, serves clients and
//! workers, and watches over both. The only coordinator of a cluster leads from its start to its end; one of
//! several from its election until another one is elected.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use weir_connector_api::Registry;
use weir_core::Clock;
use weir_core::planted::{self, planted};
use weir_proto::v1::access_service_server::AccessServiceServer;
use weir_proto::v1::inspect_service_server::InspectServiceServer;
use weir_proto::v1::job_service_server::JobServiceServer;
use weir_proto::v1::named_job_service_server::NamedJobServiceServer;
use weir_proto::v1::worker_link_service_server::WorkerLinkServiceServer;

use crate::access::{Access, AuditLog};
use crate::checkpoint::stores::CheckpointStores;
use crate::cluster::Cluster;
use crate::config::{AtShutdown, CoordinatorConfig};
use crate::drains;
use crate::error::CoordinatorError;
use crate::export::Exports;
use crate::feature_level::{self, LevelRules};
use crate::gauges::Gauges;
use crate::job::archive::Archive;
use crate::job::documents;
use crate::job::launch;
use crate::job::letters;
use crate::job::lineage;
use crate::job::master::{CoordinatorContext, JobMessage, StepTimeouts};
use crate::job::table::JobTable;
use crate::meta::MetaLog;
use crate::named::Drivers;
use crate::named_book::Registrar;
use crate::pins::Pins;
use crate::places;
use crate::service::guarded::Guarded;
use crate::service::inspect::Inspector;
use crate::service::named::NamedJobs;
use crate::service::tokens::TokenService;
use crate::service::worker_facing::WorkerFacing;
use crate::standby::Site;
use crate::worker_link::Probes;

/// Most bytes of one message of a worker: counters of all its tasks, committables of one.
const WORKER_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Gauges are updated less often with more jobs: once a second with a thousand.
const GAUGES_PAUSE_PER_JOB: Duration = Duration::from_millis(1);
/// How long masters may take to end when another coordinator leads.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The services that a leader opens, each with its term.
pub(crate) struct Doors {
    /// For clients.
    pub(crate) admin: watch::Sender<Option<(u64, JobServiceServer<Guarded>)>>,
    /// For clients too.
    pub(crate) tokens: watch::Sender<Option<(u64, AccessServiceServer<TokenService>)>>,
    /// For clients too.
    pub(crate) named: watch::Sender<Option<(u64, NamedJobServiceServer<NamedJobs>)>>,
    /// For clients too.
    pub(crate) inspect: watch::Sender<Option<(u64, InspectServiceServer<Inspector>)>>,
    /// For the services that also answer without a leader.
    pub(crate) access: watch::Sender<Option<Arc<Access>>>,
    /// For workers.
    pub(crate) workers: watch::Sender<Option<(u64, WorkerLinkServiceServer<WorkerFacing>)>>,
}

impl Doors {
    fn close_for_clients(&self) {
        self.admin.send_replace(None);
        self.tokens.send_replace(None);
        self.named.send_replace(None);
        self.inspect.send_replace(None);
        self.access.send_replace(None);
    }
}

/// What a coordinator has in every term.
#[derive(Clone)]
pub(crate) struct Equipment {
    /// Its configuration.
    pub(crate) config: CoordinatorConfig,
    /// The connectors.
    pub(crate) registry: Registry,
    /// The clock.
    pub(crate) clock: Arc<dyn Clock>,
    /// Opens checkpoint stores.
    pub(crate) stores: CheckpointStores,
    /// Takes spans and lineage.
    pub(crate) exports: Exports,
}

impl Equipment {
    /// What the parts of the coordinator share in a term. No worker and no job is known yet.
    ///
    /// **Errors**: ended jobs that cannot be read.
    pub(crate) fn context(
        &self,
        term: u64,
        meta: Arc<dyn MetaLog>,
        archive: Archive,
    ) -> Result<CoordinatorContext, CoordinatorError> {
        let (config, clock) = (&self.config, Arc::clone(&self.clock));
        let lease = if planted(planted::LOST_WITHIN_LEASE) { config.lease * 2 / 5 } else { config.lease };
        let cluster = Cluster::new(Arc::clone(&clock), lease + config.lease_margin);
        let ended = archive.load()?;
        let name = config.replication.as_ref().and_then(|own| Some((own.id, own.own_address()?)));
        let name =
            name.map_or_else(|| "the coordinator".to_owned(), |(id, at)| format!("coordinator {id} at {at}"));
        Ok(CoordinatorContext {
            pins: Pins::new(cluster.clone(), Arc::clone(&clock), term),
            table: JobTable::new(cluster.clone(), archive, ended),
            named: Registrar::new(Arc::clone(&meta)),
            cluster,
            meta,
            stores: self.stores.clone(),
            exports: self.exports.for_term(),
            registry: self.registry.clone(),
            functions: config.functions.clone(),
            probes: Probes::new(Arc::clone(&config.network), Arc::clone(&clock)),
            network: Arc::clone(&config.network),
            clock,
            timeouts: StepTimeouts {
                deploy: config.deploy_timeout,
                cancel: config.cancel_timeout,
                publish: config.publish_timeout,
            },
            enumerate_timeout: config.enumerate_timeout,
            name: name.into(),
            term,
            jobs_live: CancellationToken::new(),
            deposed: CancellationToken::new(),
        })
    }
}

/// Leads until `shutdown`, or until another coordinator does. Then no job runs here any more.
/// `is_new_cluster` is as in [`LevelRules`].
///
/// **Errors**: jobs that cannot be read, or a feature level above this program.
pub(crate) async fn lead(
    context: &CoordinatorContext,
    config: &CoordinatorConfig,
    doors: &Doors,
    is_new_cluster: bool,
    shutdown: &CancellationToken,
) -> Result<(), CoordinatorError> {
    let closing = CancellationToken::new();
    let _closes_when_dropped = closing.clone().drop_guard();
    feature_level::load(context).await?;
    let (meta, audit) = (Arc::clone(&context.meta), AuditLog::new(&config.data_dir));
    let access = Access::load(meta, config.admin_token.as_deref(), audit, Arc::clone(&context.clock)).await?;
    places::settle_list(context.meta.as_ref()).await?;
    crate::sealing::load_keys(context.meta.as_ref()).await?;
    let left = launch::load_jobs(context).await?;
    context.named.load().await?;
    let access = Arc::new(access);
    doors.access.send_replace(Some(Arc::clone(&access)));
    drains::load(context, config).await;
    let workers = WorkerFacing::new(context.clone(), config, closing.clone());
    let workers = WorkerLinkServiceServer::new(workers).max_decoding_message_size(WORKER_MESSAGE_BYTES_MAX);
    // Before the jobs are planned: workers need answers meanwhile, or their leases would end and with them
    // their tasks.
    doors.workers.send_replace(Some((context.term, workers)));
    let site = Site::start(context, config, closing.child_token()).await;
    let site_level = site.as_ref().map(|site| site.bucket.oldest_site);
    let level_rules = LevelRules { max_level: config.max_feature_level, site_level, is_new_cluster };
    if is_new_cluster {
        // Before its first job.
        context.deposed.run_until_cancelled(feature_level::try_to_raise(context, level_rules)).await;
    }
    context.deposed.run_until_cancelled(launch::resume_all(left, context)).await;
    context.jobs_live.cancel();
    lineage::resume(context).await;
    let bucket = site.as_ref().map(|site| site.bucket.clone());
    let drivers = Drivers::start(context, bucket, closing.child_token());
    let named = NamedJobs::served(context, Arc::clone(&access), drivers.clone(), site);
    doors.named.send_replace(Some((context.term, named)));
    doors.inspect.send_replace(Some((context.term, Inspector::served(context, Arc::clone(&access)))));
    let tokens = TokenService { access: Arc::clone(&access), context: context.clone() };
    doors.tokens.send_replace(Some((context.term, AccessServiceServer::new(tokens))));
    doors.admin.send_replace(Some((context.term, Guarded::served(context, access))));
    let is_deposed = tokio::select! {
        () = watch_over(context, config.heartbeat_interval / 2) => false,
        () = drains::watch(context, config) => false,
        () = feature_level::watch(context, level_rules) => false,
        () = documents::expire(context) => false,
        () = letters::expire(context) => false,
        () = shutdown.cancelled() => false,
        () = context.deposed.cancelled() => true,
    };
    drivers.stop();
    match is_deposed {
        true => {
            doors.close_for_clients();
            doors.workers.send_replace(None);
            closing.cancel();
            leave_jobs(context).await;
        }
        false => {
            if context.meta.has_others() {
                // The next leader answers. Here jobs that it resumes would seem not to exist.
                doors.close_for_clients();
            }
            end_jobs(context, config.shutdown_timeout, config.at_shutdown).await;
            context.exports.flush(config.at_shutdown, context.clock.as_ref()).await;
        }
    }
    Ok(())
}

/// Removes lost workers and updates the gauges and samples, for ever.
async fn watch_over(context: &CoordinatorContext, interval: Duration) {
    let (mut gauges, mut gauges_due_at) = (Gauges::default(), Duration::ZERO);
    loop {
        context.cluster.remove_lost_workers();
        let (live, now) = (context.table.all_live(), context.clock.monotonic());
        if now >= gauges_due_at {
            gauges.update(&context.cluster, &context.table);
            context.named.update_gauges();
            context.exports.update_metrics();
            gauges_due_at = now + GAUGES_PAUSE_PER_JOB * live.len() as u32;
        }
        let now_unix_ms = context.clock.wall_unix_us() / 1000;
        live.iter().for_each(|(_, job)| job.record.lock().sample(now_unix_ms));
        context.clock.sleep(interval.min(context.cluster.until_next_loss())).await;
    }
}

/// Ends all masters. Their tasks run on for the next leader.
async fn leave_jobs(context: &CoordinatorContext) {
    context.table.close();
    let live = context.table.all_live();
    tracing::warn!(term = context.term, jobs = live.len(), "this coordinator does not lead any more");
    let all_left = async {
        for (_, job) in &live {
            // The mailbox of a job that is ending may be closed.
            let _ = job.mailbox.send(JobMessage::Depose).await;
        }
        for (_, job) in &live {
            job.ended.cancelled().await;
        }
    };
    tokio::select! {
        () = all_left => {}
        // What they still do is refused: it carries the old term.
        () = context.clock.sleep(LEAVE_TIMEOUT) => {}
    }
}

/// Suspends or cancels all jobs, and waits until they have ended.
async fn end_jobs(context: &CoordinatorContext, timeout: Duration, what: AtShutdown) {
    context.table.close();
    let live = context.table.all_live();
    tracing::info!(jobs = live.len(), "coordinator shuts down");
    let all_ended = async {
        for (_, job) in &live {
            let message = match what {
                AtShutdown::Suspend => JobMessage::Suspend,
                // Nobody waits for the reply. The end of the job is awaited below.
                AtShutdown::Cancel => JobMessage::Cancel(oneshot::channel().0),
            };
            // The mailbox of a job that is ending may be closed.
            let _ = job.mailbox.send(message).await;
        }
        for (_, job) in &live {
            job.ended.cancelled().await;
        }
    };
    let watching = watch_over(context, timeout / 20);
    tokio::select! {
        () = all_ended => {}
        () = watching => {}
        () = context.clock.sleep(timeout) => tracing::warn!("some jobs did not end in time"),
    }
}
