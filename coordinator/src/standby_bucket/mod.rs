//! The bucket that two sites share. It has the copies of named jobs, and decides which cluster holds each.
//! It must not know how jobs are run.
//!
//! A holder writes, and then looks for the next claim. A promotion writes that claim, and then lists. So a
//! promotion finds every run that starts, and a copy from which nothing is deleted.

pub(crate) mod format;
mod inventory;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::Semaphore;
use weir_checkpoint::{CheckpointError, CheckpointStore, StoreOptions};
use weir_core::error::report;
use weir_core::random::SplitMix64;
use weir_core::{Clock, FeatureLevel, Problem};

pub(crate) use self::format::{Announcement, Claim, JobCopy, RevisionFile, StateCopy};
use self::format::{CLAIMS, COPIES, RUNS, directory};
pub(crate) use self::inventory::Inventory;
use crate::named_book::Book;

/// Longest call for a claim or an announcement. An outage shows after this time.
const QUICK_DEADLINE: Duration = Duration::from_secs(5);
/// Longest other request. All bytes in flight pass a link of 5 Mbit/s within it.
const BULK_TIMEOUT: Duration = Duration::from_secs(120);
const REQUESTS_MAX: usize = 64;
/// How often the newest copy is looked for, since its holder deletes each when it has the next.
const READS_MAX: usize = 10;

/// Why a step of copying or promotion has failed, for a person.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Trouble(pub(crate) String);

impl From<CheckpointError> for Trouble {
    fn from(error: CheckpointError) -> Self {
        Trouble(format!("{} [{}]", report(&error), error.code()))
    }
}

impl From<tonic::Status> for Trouble {
    fn from(status: tonic::Status) -> Self {
        Trouble(status.message().to_owned())
    }
}

impl From<Vec<Problem>> for Trouble {
    fn from(problems: Vec<Problem>) -> Self {
        Trouble(Vec::from_iter(problems.iter().map(Problem::to_string)).join("; "))
    }
}

/// The standby bucket; cheap to clone.
#[derive(Clone)]
pub(crate) struct Bucket {
    /// The name of this site.
    pub(crate) site: String,
    /// The level of the oldest site, as configured. A standby only reads, so the bucket cannot tell.
    pub(crate) oldest_site: FeatureLevel,
    pub(crate) store: Arc<dyn CheckpointStore>,
    /// The same with a short deadline, and with connections that no upload takes.
    quick: Arc<dyn CheckpointStore>,
    /// One permit for each byte that may be in flight.
    memory: Arc<Semaphore>,
}

impl Bucket {
    /// The bucket of `WEIR_STANDBY`, if that is set. Sends no request yet.
    ///
    /// **Errors**: a sentence that names the wrong entry.
    pub(crate) fn of_process(clock: &Arc<dyn Clock>, seed: u64) -> Result<Option<Bucket>, String> {
        let wrong = |reason: String| format!("{} of the coordinator: {reason}", settings::VARIABLE);
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
        let Some(settings) = settings::read(environment).map_err(wrong)? else { return Ok(None) };
        let open = |timeout: Duration| {
            let options = StoreOptions {
                call_deadline: timeout,
                request_timeout: timeout,
                requests_in_flight_max: REQUESTS_MAX,
                ..settings.options.clone()
            };
            let random = Box::new(SplitMix64::new(seed ^ timeout.as_secs()));
            let opened = weir_checkpoint::open(&settings.url, &options, Arc::clone(clock), random);
            opened.map_err(|error| wrong(report(&error)))
        };
        let bucket = Bucket::new(&settings.site, open(BULK_TIMEOUT)?, open(QUICK_DEADLINE)?);
        Ok(Some(Bucket { oldest_site: settings.oldest_site, ..bucket }))
    }

    fn new(site: &str, store: Arc<dyn CheckpointStore>, quick: Arc<dyn CheckpointStore>) -> Bucket {
        let memory = Arc::new(Semaphore::new(inventory::IN_FLIGHT_BYTES_MAX as usize));
        Bucket { site: site.to_owned(), oldest_site: FeatureLevel::OLDEST, store, quick, memory }
    }

    /// Tries all operations, among them the create-if-absent on which claims rest.
    pub(crate) async fn check(&self) -> Result<(), Trouble> {
        Ok(self.quick.check().await?)
    }

    /// The paths of one kind of a job's small objects, oldest first, from this generation on.
    async fn paths(&self, kind: &str, name: &str, first: u64) -> Result<Vec<String>, Trouble> {
        let paths = self.quick.list(&format!("{kind}/{name}")).await?.into_iter().map(|object| object.path);
        Ok(paths
            .filter(|path| format::parse(path).is_some_and(|(_, generation)| generation >= first))
            .collect())
    }

    /// The jobs that were ever claimed.
    pub(crate) async fn names(&self) -> Result<BTreeSet<String>, Trouble> {
        let paths = self.paths(CLAIMS, "", 0).await?;
        Ok(paths.iter().filter_map(|path| Some(format::parse(path)?.0.to_owned())).collect())
    }

    pub(crate) async fn newest_claim(&self, name: &str) -> Result<Option<Claim>, Trouble> {
        let Some(path) = self.paths(CLAIMS, name, 0).await?.pop() else { return Ok(None) };
        Ok(read(self.quick.as_ref(), &path).await?)
    }

    /// **Errors**: another cluster has this generation, or the outcome is not known.
    pub(crate) async fn claim(&self, name: &str, claim: &Claim) -> Result<(), Trouble> {
        match self.quick.create(&claim_path(name, claim.generation), format::seal(claim)).await {
            Err(CheckpointError::AlreadyExists { .. }) => {
                Err(Trouble("another cluster has claimed the job at the same moment".to_owned()))
            }
            created => Ok(created?),
        }
    }

    /// Who has taken the job of this book over, as a clause.
    pub(crate) async fn loss(&self, book: &Book) -> Result<Option<String>, Trouble> {
        let path = claim_path(&book.name, book.tenure.generation + 1);
        let next = read::<Claim>(self.quick.as_ref(), &path).await?;
        let next = next.filter(|next| next.token != book.tenure.token);
        Ok(next.map(|next| format!("site '{}' was promoted, and has taken the job over", next.site)))
    }

    /// Checks that the bucket has not been emptied or replaced since this book claimed its job.
    pub(crate) async fn check_claim(&self, book: &Book) -> Result<(), Trouble> {
        self.quick.get_small(&claim_path(&book.name, book.tenure.generation)).await?;
        Ok(())
    }

    /// Checks that no promotion had begun when this was called.
    pub(crate) async fn confirm(&self, book: &Book) -> Result<(), Trouble> {
        self.loss(book).await?.map_or(Ok(()), |loss| Err(Trouble(loss)))
    }

    /// After `Ok`, every promotion fences this run.
    pub(crate) async fn announce(
        &self,
        book: &Book,
        run_key: u64,
        run: &Announcement,
    ) -> Result<(), Trouble> {
        let path =
            format!("{}{run_key:020}-{}", directory(RUNS, &book.name, book.tenure.generation), run.job);
        self.quick.create(&path, format::seal(run)).await?;
        self.confirm(book).await
    }

    /// The runs that were announced after the one that wrote the state of this copy, newest first.
    pub(crate) async fn later_runs(&self, copy: &JobCopy) -> Result<Vec<Announcement>, Trouble> {
        let paths = self.paths(RUNS, &copy.book.name, copy.book.tenure.generation).await?;
        let is_later = |path: &&String| copy.state.as_ref().is_none_or(|state| !path.ends_with(&state.job));
        let mut runs = Vec::new();
        for path in paths.iter().rev().take_while(is_later) {
            runs.extend(read::<Announcement>(self.store.as_ref(), path).await?);
        }
        Ok(runs)
    }

    /// The newest copy of a job from the generation `first` on.
    pub(crate) async fn newest_copy(&self, name: &str, first: u64) -> Result<Option<JobCopy>, Trouble> {
        for _ in 0..READS_MAX {
            let Some(path) = self.paths(COPIES, name, first).await?.pop() else { return Ok(None) };
            if let Some(copy) = read(self.store.as_ref(), &path).await? {
                return Ok(Some(copy));
            }
        }
        Err(Trouble("its copies are replaced faster than one can be read: try again".to_owned()))
    }
}

fn claim_path(name: &str, generation: u64) -> String {
    directory(CLAIMS, name, generation) + "claim"
}

/// Reads and verifies a small object; `None` if there is none.
pub(crate) async fn read<T: Message + Default>(
    store: &dyn CheckpointStore,
    path: &str,
) -> Result<Option<T>, CheckpointError> {
    match store.get_small(path).await {
        Err(CheckpointError::NotFound { .. }) => Ok(None),
        bytes => format::open(&bytes?, &format!("{}/{path}", store.url())).map(Some),
    }
}
