//! Claims a job in the standby bucket, notices that another site has taken it over, and releases it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;

use super::Site;
use crate::job::master::CoordinatorContext;
use crate::named_book::{Book, Desired, Tenure};
use crate::standby_bucket::format::{self, COPIES, OBJECTS, RUNS};
use crate::standby_bucket::{Claim, Inventory, Trouble};

/// Time between two looks for the next claim of a job.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// It grows with the number of jobs, so that a cluster asks at most 50 times a second.
const LOOK_INTERVAL_PER_JOB: Duration = Duration::from_millis(20);
/// How long a new leader waits for the bucket before it resumes its jobs.
const FIRST_LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// The entry with the last time at which the cluster had a leader, microseconds since 1970-01-01 UTC.
const ALIVE: &str = "standby-alive";
const ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A cluster counts as having been down if that entry is older.
const DOWN_AFTER: Duration = Duration::from_secs(30);

pub(super) type Books = watch::Receiver<Arc<Book>>;

/// Changes the tenure of a book, unless that has changed since: a promotion may have replaced the book.
async fn set(book: &Book, tenure: Tenure, context: &CoordinatorContext) -> Result<(), Trouble> {
    let change = |present: &mut Book| {
        if present.tenure == book.tenure {
            present.tenure = tenure;
        }
        Ok(())
    };
    Ok(context.named.change(&book.name, change).await.map(drop)?)
}

async fn set_doubt(book: &Book, is_in_doubt: bool, context: &CoordinatorContext) -> Result<(), Trouble> {
    match book.tenure.is_in_doubt == is_in_doubt {
        true => Ok(()),
        false => set(book, Tenure { is_in_doubt, ..book.tenure.clone() }, context).await,
    }
}

/// Lets a job run, and its purge end, in a cluster that no longer has a standby bucket.
pub(super) async fn go_without_bucket(name: String, context: CoordinatorContext) {
    tracing::warn!(
        name,
        "WEIR_STANDBY is not set: the copy of this job ages, and a promotion goes unnoticed"
    );
    let Some(mut books) = context.named.follow(&name) else { return };
    let book = Arc::clone(&books.borrow());
    // It fails only if another coordinator leads.
    let _ = set_doubt(&book, false, &context).await;
    let purged = books.wait_for(|book| book.desired() == Desired::Purged).await.map(|book| Arc::clone(&book));
    let Ok(book) = purged else { return };
    while books.has_changed().is_ok() && set(&book, Tenure::default(), &context).await.is_err() {
        context.clock.sleep(LOOK_INTERVAL).await;
    }
}

impl Site {
    /// Takes one step towards a claim. Returns whether the book has the newest, and does not change.
    pub(super) async fn claim(&self, book: &Book) -> Result<bool, Trouble> {
        let Tenure { token, generation, .. } = book.tenure;
        let free = match self.bucket.newest_claim(&book.name).await? {
            Some(own) if own.token == token => {
                set(book, Tenure { generation: own.generation, ..book.tenure.clone() }, &self.context)
                    .await?;
                return Ok(own.generation == generation);
            }
            Some(released) if released.is_release && generation == 0 => released.generation + 1,
            // It has never run here, and waits for a promotion.
            Some(_) if book.is_unclaimed() => {
                self.note(&book.name, |progress| progress.is_held_elsewhere = true);
                self.context.clock.sleep(LOOK_INTERVAL).await;
                return Ok(false);
            }
            Some(other) => {
                return Err(Trouble(format!(
                    "a cluster of site '{}' holds a job of this name in the standby bucket, so this one is \
                     not copied: suspend it if both are the same job, or else use another prefix",
                    other.site
                )));
            }
            // The bucket may also be a new one.
            None => generation.max(1),
        };
        if token == 0 {
            let token = self.context.stores.draw().max(1);
            set(book, Tenure { token, ..Tenure::default() }, &self.context).await?;
        } else {
            self.bucket.check().await?;
            let site = self.bucket.site.clone();
            let claim = Claim { generation: free, token, site, is_release: false, first_generation: free };
            self.bucket.claim(&book.name, &claim).await?;
        }
        Ok(false)
    }

    /// Frees the name of a purged job, and deletes its copy. The release is a claim, so that either it or a
    /// promotion wins.
    pub(super) async fn release(&self, book: &Book) -> Result<(), Trouble> {
        let newest = self.bucket.newest_claim(&book.name).await?;
        if let Some(mut own) = newest.filter(|claim| claim.token == book.tenure.token) {
            if !own.is_release {
                (own.generation, own.is_release) = (own.generation + 1, true);
                self.bucket.claim(&book.name, &own).await?;
            }
            let is_earlier = |path: &str| format::parse(path).is_some_and(|(_, of)| of < own.generation);
            self.inventory_of(&book.name).await?.delete(is_earlier).await?;
        }
        set(book, Tenure::default(), &self.context).await
    }

    /// All objects of a job but its claims, which stay for ever.
    pub(super) async fn inventory_of(&self, name: &str) -> Result<Inventory, Trouble> {
        let directories = [COPIES, RUNS, OBJECTS].map(|kind| format!("{kind}/{name}"));
        self.bucket.inventory(&self.bucket.store, &directories).await
    }

    /// Records a promotion elsewhere, upon which the driver of the job ends its run.
    async fn look_for_loss(&self, book: &Book, limit: Duration) -> Result<(), Trouble> {
        if book.tenure.generation == 0 || book.has_moved() {
            return Ok(());
        }
        let answer = self.within(limit, self.bucket.loss(book)).await;
        match answer.ok_or_else(|| Trouble("the standby bucket does not answer".to_owned()))?? {
            Some(loss) => {
                tracing::error!(name = book.name, "{loss}");
                set(book, Tenure { loss, ..book.tenure.clone() }, &self.context).await
            }
            None => set_doubt(book, false, &self.context).await,
        }
    }

    /// Keeps a cluster that comes back from resuming jobs that have moved, or may have. After a mere change
    /// of the leader, jobs go on without the bucket.
    pub(super) async fn look_for_losses(&self) {
        let kept = self.context.meta.load_entry(ALIVE).await.ok().flatten();
        let alive_at = kept.and_then(|text| std::str::from_utf8(&text).ok()?.parse::<i64>().ok());
        let gap = alive_at.map(|at| Duration::from_micros(self.context.clock.wall_unix_us().abs_diff(at)));
        let look = |book: Arc<Book>| async move {
            if self.look_for_loss(&book, FIRST_LOOK_TIMEOUT).await.is_err() && gap > Some(DOWN_AFTER) {
                // It fails only if another coordinator leads.
                let _ = set_doubt(&book, true, &self.context).await;
            }
        };
        join_all(self.context.named.books().into_iter().map(look)).await;
    }

    /// Lets the next leader tell for how long the cluster had none.
    pub(super) async fn keep_alive(self) {
        let CoordinatorContext { meta, clock, .. } = self.context;
        while meta.keep_entry(ALIVE, Some(clock.wall_unix_us().to_string().into())).await.is_ok() {
            clock.sleep(ALIVE_INTERVAL).await;
        }
    }

    /// Runs beside the copier, whose transfer may take hours.
    pub(super) async fn watch_claim(&self, books: &Books) {
        while books.has_changed().is_ok() {
            let book = Arc::clone(&books.borrow());
            let looked = self.look_for_loss(&book, Duration::from_secs(60)).await;
            self.note(&book.name, |progress| progress.outage = looked.err().map(|trouble| trouble.0));
            let job_count = self.progress.lock().len() as u32;
            self.context.clock.sleep(LOOK_INTERVAL.max(LOOK_INTERVAL_PER_JOB * job_count)).await;
        }
    }
}
