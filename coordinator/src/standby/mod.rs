//! Copies the named jobs of this cluster to the standby bucket, and takes those of another site over. Both
//! sites do the same, so failing back is a promotion too.

mod arrival;
mod copier;
mod outlooks;
mod promotion;
mod relocation;
mod source;
mod status;
mod tenure;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use weir_connector_api::SystemClock;
use weir_core::Clock;

use self::status::Progress;
use crate::config::CoordinatorConfig;
use crate::job::master::CoordinatorContext;
use crate::standby_bucket::Bucket;

/// Time between two looks for new jobs, and between two updates of the gauges.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// Checks `WEIR_STANDBY`. Must be called within a tokio runtime.
///
/// **Errors**: a sentence that names the wrong entry.
pub fn check_standby() -> Result<(), String> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    Bucket::of_process(&clock, 0).map(drop)
}

/// This cluster as one of several sites, for one term; cheap to clone.
#[derive(Clone)]
pub(crate) struct Site {
    context: CoordinatorContext,
    pub(crate) bucket: Bucket,
    /// Has an entry for each job with a copier.
    progress: Arc<Mutex<BTreeMap<String, Progress>>>,
    /// For each job in the bucket that was asked for, the right to promote it.
    promotions: Arc<Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>>,
    /// Held while a model is in memory.
    model_turn: Arc<tokio::sync::Mutex<()>>,
}

impl Site {
    /// Finds out which jobs have moved, and begins to copy the others. Called before any job is resumed.
    /// `None` without a standby bucket.
    pub(crate) async fn start(
        context: &CoordinatorContext,
        config: &CoordinatorConfig,
        stopped: CancellationToken,
    ) -> Option<Site> {
        let seed = context.clock.wall_unix_us().unsigned_abs();
        // The cluster within a command or a program is no site, whatever its environment says.
        let opened =
            if config.replication.is_some() { Bucket::of_process(&context.clock, seed) } else { Ok(None) };
        let Ok(Some(bucket)) = opened.inspect_err(|reason| tracing::error!("no job is copied: {reason}"))
        else {
            for book in context.named.books().iter().filter(|book| book.may_have_copy()) {
                let going = tenure::go_without_bucket(book.name.clone(), context.clone());
                tokio::spawn(stopped.clone().run_until_cancelled_owned(going));
            }
            return None;
        };
        context.named.begin_copying();
        let (progress, promotions, model_turn) = Default::default();
        let site = Site { context: context.clone(), bucket, progress, promotions, model_turn };
        site.look_for_losses().await;
        tokio::spawn(stopped.clone().run_until_cancelled_owned(site.clone().keep_alive()));
        tokio::spawn(site.clone().watch(stopped));
        Some(site)
    }

    async fn watch(self, stopped: CancellationToken) {
        self.context.jobs_live.cancelled().await;
        while !stopped.is_cancelled() {
            for book in self.context.named.books() {
                if self.progress.lock().contains_key(&book.name) {
                    status::export(&self.own_status(&book));
                } else {
                    self.progress.lock().insert(book.name.clone(), Progress::default());
                    let span = tracing::info_span!("standby", name = book.name);
                    tokio::spawn(self.clone().tend(book.name.clone(), stopped.clone()).instrument(span));
                }
            }
            self.context.clock.sleep(WATCH_INTERVAL).await;
        }
    }

    /// Copies a job and watches its claim, until its book is removed.
    async fn tend(self, name: String, stopped: CancellationToken) {
        if let Some(books) = self.context.named.follow(&name) {
            let both = futures::future::join(copier::run(&self, &books), self.watch_claim(&books));
            stopped.run_until_cancelled(Box::pin(both)).await;
        }
        self.progress.lock().remove(&name);
        status::export(&weir_proto::v1::StandbyCopy { name, ..Default::default() });
    }

    /// `None` if the work takes longer than `limit`.
    async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.context.clock.sleep(limit) => None,
        }
    }
}
