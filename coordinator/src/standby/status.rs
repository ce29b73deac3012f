//! How far the copies are behind their jobs, for `weir standby status` and the gauges.

use futures::{StreamExt, stream};
use metrics::gauge;
use weir_checkpoint::Manifest;
use weir_core::metric;
use weir_proto::v1;

use super::Site;
use crate::named_book::Book;
use crate::standby_bucket::{Claim, JobCopy, Trouble};

/// Copies of other sites that are read at once.
const READS_MAX: usize = 8;

/// What the copier of a job has reached.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) copied: Option<Copied>,
    /// Why its last round has failed.
    pub(super) failure: Option<String>,
    /// Why the last look at its claim has failed.
    pub(super) outage: Option<String>,
    /// Another site had the name before the first run here.
    pub(super) is_held_elsewhere: bool,
    /// The bucket was seen without the job, which the copier of one at rest would not notice for minutes.
    pub(super) has_vanished: bool,
}

/// A copy with the figures of its manifest.
pub(super) struct Copied {
    copy: JobCopy,
    checkpoint_id: u64,
    created_unix_ms: Option<i64>,
    state_size_bytes: u64,
}

impl Copied {
    pub(super) fn of(copy: &JobCopy, manifest: Option<&Manifest>) -> Copied {
        Copied {
            copy: copy.clone(),
            checkpoint_id: manifest.map_or(0, |manifest| manifest.checkpoint.0),
            created_unix_ms: manifest.map(|manifest| manifest.created_unix_ms),
            state_size_bytes: manifest.map_or(0, Manifest::state_bytes),
        }
    }
}

pub(super) fn export(copy: &v1::StandbyCopy) {
    let labels = [("name", copy.name.clone())];
    gauge!(metric::STANDBY_AGE, &labels).set(copy.age_ms as f64 / 1000.0);
    gauge!(metric::STANDBY_BEHIND, &labels).set(copy.behind_count() as f64);
    gauge!(metric::STANDBY_FAILING, &labels).set(f64::from(u8::from(!copy.failure.is_empty())));
}

impl Site {
    pub(super) fn note(&self, name: &str, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = self.progress.lock().get_mut(name) {
            change(progress);
        }
    }

    /// A copy as users see it. `book` is the newest that is known of its job.
    pub(super) fn shown(&self, book: &Book, copied: Option<&Copied>, site: &str) -> v1::StandbyCopy {
        let now = self.context.clock.wall_unix_us() / 1000;
        let rests = copied.is_some_and(|of| of.copy.is_at_rest() && of.copy.book == *book);
        let applied_at = book.revisions.first().map(|first| first.shown.applied_at_unix_ms);
        let since = copied.and_then(|of| of.created_unix_ms).or(applied_at).filter(|_| !rests);
        v1::StandbyCopy {
            name: book.name.clone(),
            site: site.to_owned(),
            revision: copied.map_or(0, |of| of.copy.book.target),
            checkpoint_id: copied.map_or(0, |of| of.checkpoint_id),
            age_ms: since.map_or(0, |since| (now - since).max(1).unsigned_abs()),
            state_size_bytes: copied.map_or(0, |of| of.state_size_bytes),
            ..Default::default()
        }
    }

    fn is_elsewhere(&self, book: &Book) -> bool {
        let is_held = self.progress.lock().get(&book.name).is_some_and(|of| of.is_held_elsewhere);
        book.has_moved() || book.is_unclaimed() && is_held
    }

    /// The copy of a job of this cluster. Asks nothing of the bucket.
    pub(super) fn own_status(&self, book: &Book) -> v1::StandbyCopy {
        if self.is_elsewhere(book) {
            return v1::StandbyCopy { name: book.name.clone(), ..Default::default() };
        }
        let live = book.run_id().and_then(|id| self.context.table.live(id));
        let completed_count = live.map_or(0, |run| run.record.lock().copying.completed_count);
        let all = self.progress.lock();
        let progress = all.get(&book.name);
        let copied = progress.and_then(|progress| progress.copied.as_ref());
        let state = copied.and_then(|of| of.copy.state.as_ref());
        let behind_count = match (state, &book.run) {
            (Some(state), Some(run)) if state.job == run.job_id => {
                completed_count.saturating_sub(state.number)
            }
            // What the copy lacks of earlier runs counts as one.
            _ => completed_count + u64::from(state.map_or("", |state| &state.path) != book.state.path),
        };
        let failure = progress.and_then(|of| of.outage.clone().or_else(|| of.failure.clone()));
        let has_book = copied.is_some_and(|of| of.copy.book == *book);
        v1::StandbyCopy {
            behind_count: Some(behind_count),
            is_current: behind_count == 0 && has_book && failure.is_none(),
            failure: failure.unwrap_or_default(),
            ..self.shown(book, copied, &self.bucket.site)
        }
    }

    /// The newest claim of a job, unless that is purged.
    pub(crate) async fn holder(&self, name: &str) -> Result<Option<Claim>, Trouble> {
        Ok(self.bucket.newest_claim(name).await?.filter(|claim| !claim.is_release))
    }

    async fn foreign_status(&self, name: String) -> Option<v1::StandbyCopy> {
        let bare = v1::StandbyCopy { name: name.clone(), ..Default::default() };
        let read = async {
            let Some(claim) = self.holder(&name).await? else { return Ok(None) };
            Ok(Some(match self.bucket.newest_copy(&name, claim.first_generation).await? {
                Some(copy) => {
                    self.shown(&copy.book, Some(&Copied::of(&copy, copy.manifest()?.as_ref())), &claim.site)
                }
                None => v1::StandbyCopy { site: claim.site, ..bare.clone() },
            }))
        };
        read.await.unwrap_or_else(|Trouble(failure)| Some(v1::StandbyCopy { failure, ..bare }))
    }

    /// The jobs of this cluster, and those that other sites have copied.
    pub(crate) async fn status(&self) -> v1::StandbyStatus {
        let (mut names, failure) = match self.bucket.names().await {
            Ok(names) => (names, String::new()),
            Err(Trouble(failure)) => (Default::default(), failure),
        };
        let mut copies = Vec::new();
        for book in self.context.named.books().iter().filter(|book| !self.is_elsewhere(book)) {
            if !names.remove(&book.name) && failure.is_empty() {
                self.note(&book.name, |progress| progress.has_vanished |= progress.copied.take().is_some());
            }
            copies.push(self.own_status(book));
        }
        let reads = Vec::from_iter(names.into_iter().map(|name| self.foreign_status(name)));
        let foreign: Vec<_> = stream::iter(reads).buffered(READS_MAX).collect().await;
        copies.extend(foreign.into_iter().flatten());
        copies.sort_by(|one, other| one.name.cmp(&other.name));
        let (site, bucket) = (self.bucket.site.clone(), self.bucket.store.url().to_owned());
        v1::StandbyStatus { site, bucket, copies, failure }
    }
}
