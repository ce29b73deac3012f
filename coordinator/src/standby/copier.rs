//! Keeps the copy of one named job up to date. It goes on from a listing of the bucket, so any leader can
//! take over at any point.
//!
//! ```text
//! objects -> copy -> still the leader, and no next claim? -> delete what the copy does not need
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use weir_checkpoint::manifest::MANIFEST_BYTES_MAX;
use weir_checkpoint::{CheckpointStore, Manifest};
use weir_core::Backoff;

use super::Site;
use super::source::{Wanted, complete};
use super::status::Copied;
use super::tenure::Books;
use crate::named_book::{Book, Desired};
use crate::standby_bucket::format::{self, COPIES, OBJECTS, RUNS};
use crate::standby_bucket::{Announcement, Inventory, JobCopy, RevisionFile, StateCopy, Trouble, read};

/// Time between two looks at a job whose copy is up to date.
const IDLE_PAUSE: Duration = Duration::from_millis(50);
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(250), Duration::from_secs(5));
/// How often the bucket is listed again, which finds objects that have vanished.
const LISTING_INTERVAL: Duration = Duration::from_secs(300);

/// Copies one version of a book, until a step fails or the listing is old.
struct Copier<'s> {
    site: &'s Site,
    book: Arc<Book>,
    listed_at: Duration,
    inventory: Inventory,
    files: Vec<RevisionFile>,
    /// The newest copy of this generation, and its number.
    last: Option<JobCopy>,
    sequence: u64,
    /// What the last round has copied.
    done: Option<Wanted>,
    /// The store of the run's checkpoints, kept for its connections.
    source: Option<Arc<dyn CheckpointStore>>,
}

/// Copies a job until its book is removed.
pub(super) async fn run(site: &Site, books: &Books) {
    let (mut copier, mut failures) = (None, 0);
    while books.has_changed().is_ok() && !site.context.table.is_closed() {
        let book = Arc::clone(&books.borrow());
        let failure = round(site, &book, &mut copier).await.err();
        // The end of a run or a new revision may have removed what was being copied.
        let failure = failure.filter(|_| Arc::ptr_eq(&book, &books.borrow())).map(|trouble| trouble.0);
        match (&failure, failures) {
            (Some(cause), 0) => tracing::warn!(cause, "the job cannot be copied to the standby bucket"),
            (None, 1..) => tracing::info!("the job is copied to the standby bucket again"),
            _ => {}
        }
        failures = if failure.is_some() { failures + 1 } else { 0 };
        site.note(&book.name, |progress| progress.failure = failure);
        site.context
            .clock
            .sleep(if failures == 0 { IDLE_PAUSE } else { RETRY_BACKOFF.longest(failures) })
            .await;
    }
}

async fn round<'s>(site: &'s Site, book: &Arc<Book>, kept: &mut Option<Copier<'s>>) -> Result<(), Trouble> {
    let now = site.context.clock.monotonic();
    site.note(&book.name, |progress| {
        if std::mem::take(&mut progress.has_vanished) {
            *kept = None;
        }
    });
    let known = kept.take().filter(|of| Arc::ptr_eq(&of.book, book) && now < of.listed_at + LISTING_INTERVAL);
    if book.has_moved() || book.desired() == Desired::Purged {
        return if book.may_have_copy() && book.run.is_none() { site.release(book).await } else { Ok(()) };
    }
    let wanted = site.wanted(book);
    let mut copier = match known {
        Some(copier) => copier,
        None if site.claim(book).await? => Copier::open(site, book).await?,
        None => return Ok(()),
    };
    if copier.done.as_ref() != Some(&wanted) {
        copier.copy(&wanted).await?;
        copier.done = Some(wanted);
    }
    *kept = Some(copier);
    Ok(())
}

impl<'s> Copier<'s> {
    /// Lists the bucket, and copies everything of the book but its state.
    async fn open(site: &'s Site, book: &Arc<Book>) -> Result<Copier<'s>, Trouble> {
        let (listed_at, inventory) = (site.context.clock.monotonic(), site.inventory_of(&book.name).await?);
        let (book, files) = (Arc::clone(book), Vec::new());
        let mut copier = Copier {
            site,
            book,
            listed_at,
            inventory,
            files,
            last: None,
            sequence: 0,
            done: None,
            source: None,
        };
        let copies = copier.directory(COPIES);
        let newest =
            copier.inventory.below(&copies).iter().filter_map(|path| path[copies.len()..].parse().ok()).max();
        if let Some(sequence) = newest {
            copier.sequence = sequence;
            copier.last = match read(site.bucket.store.as_ref(), &copier.copy_path()).await {
                // The next copy takes its place.
                Err(error) if error.is_damage() => None,
                read => read?,
            };
        }
        copier.announce_run().await?;
        copier.copy_revisions().await?;
        // An order must not wait for the state of a new run, which is copied whole.
        let earlier = copier.last.clone().filter(|last| {
            last.state.as_ref().is_some_and(|state| copier.book.revision(state.writer).is_some())
        });
        match earlier {
            Some(last) => copier.commit(last.state.clone(), last.manifest()?.as_ref()).await?,
            None if copier.last.is_none() => site.note(&copier.book.name, |progress| progress.copied = None),
            None => {}
        }
        Ok(copier)
    }

    fn directory(&self, kind: &str) -> String {
        format::directory(kind, &self.book.name, self.book.tenure.generation)
    }

    fn copy_path(&self) -> String {
        format!("{}{:020}", self.directory(COPIES), self.sequence)
    }

    /// The path of the announcement of a job.
    fn announced(&self, job: &str) -> Option<String> {
        self.inventory.below(&self.directory(RUNS)).into_iter().find(|path| path.ends_with(job))
    }

    /// Announces a run that has started before the job was claimed.
    async fn announce_run(&self) -> Result<(), Trouble> {
        let id = self.book.run_id().filter(|id| self.announced(&id.to_string()).is_none());
        let run = id.and_then(|id| {
            let live = self.site.context.table.live(id)?;
            let record = live.record.lock();
            Some(Announcement {
                job: id.to_string(),
                incarnation: record.incarnation.clone(),
                graph: record.graph.clone(),
            })
        });
        let Some(run) = run else { return Ok(()) };
        self.site.bucket.announce(&self.book, self.book.run_key.wrapping_sub(1), &run).await
    }

    async fn copy_revisions(&mut self) -> Result<(), Trouble> {
        let directory = self.directory(OBJECTS);
        for revision in &self.book.revisions {
            let number = revision.shown.number;
            let mut files = self.last.as_ref().map(|last| last.files.clone()).unwrap_or_default();
            files.retain(|file| file.revision == number);
            if files.is_empty() || !files.iter().all(|file| self.inventory.has(&directory, &file.object())) {
                files =
                    self.site.copy_revision((&self.book, number), &directory, &mut self.inventory).await?;
            }
            self.files.extend(files);
        }
        Ok(())
    }

    async fn copy(&mut self, wanted: &Wanted) -> Result<(), Trouble> {
        let (state, manifest) = match wanted.clone() {
            Wanted::Unchanged => return Ok(()),
            Wanted::Nothing => (None, None),
            Wanted::State(mut state) => {
                let source = match self.source.take() {
                    Some(source) => source,
                    None => self.site.store_of(&self.book, &state).await?,
                };
                let manifest = complete(&mut state, source.as_ref()).await?;
                let (into, objects) =
                    (self.directory(OBJECTS), manifest.objects().into_values().cloned().collect());
                self.inventory.fetch((&source, ""), &into, objects).await?;
                self.source = (state.path != self.book.state.path).then_some(source);
                (Some(state), Some(manifest))
            }
        };
        self.commit(state, manifest.as_ref()).await?;
        self.delete_surplus(manifest.as_ref()).await
    }

    /// Writes the copy. All its objects are in the bucket.
    async fn commit(&mut self, state: Option<StateCopy>, manifest: Option<&Manifest>) -> Result<(), Trouble> {
        let copy = JobCopy { book: Book::clone(&self.book), state, files: self.files.clone() };
        if self.last.as_ref() != Some(&copy) {
            let bytes = format::seal(&copy);
            if bytes.len() > MANIFEST_BYTES_MAX {
                return Err(Trouble(format!("its manifest and history exceed {MANIFEST_BYTES_MAX} bytes")));
            }
            self.confirm().await?;
            self.site.bucket.check_claim(&self.book).await?;
            self.sequence += 1;
            self.inventory.put(self.copy_path(), bytes).await?;
        }
        // The state of an earlier copy may have lost objects since.
        let (directory, objects) = (copy.objects(), manifest.map(Manifest::objects).unwrap_or_default());
        let is_whole = objects.values().all(|object| self.inventory.has(&directory, object));
        self.site.note(&self.book.name, |progress| {
            progress.copied = is_whole.then(|| Copied::of(&copy, manifest))
        });
        self.last = Some(copy);
        Ok(())
    }

    /// Checks that neither another leader nor another site had taken over when this was called.
    async fn confirm(&self) -> Result<(), Trouble> {
        self.site.context.meta.leads().await.map_err(|error| Trouble(error.to_string()))?;
        self.site.bucket.confirm(&self.book).await
    }

    /// Deletes earlier copies with their objects and runs, also those of earlier holders.
    async fn delete_surplus(&mut self, manifest: Option<&Manifest>) -> Result<(), Trouble> {
        self.confirm().await?;
        // No promotion can choose an older copy now, so sources may discard their input up to this one.
        if let Some((manifest, run)) =
            manifest.and_then(|of| Some((of, self.site.context.table.live(of.job)?)))
        {
            run.record.lock().copying.copied = manifest.checkpoint;
        }
        let (objects, runs, copy) = (self.directory(OBJECTS), self.directory(RUNS), self.copy_path());
        let mut needed = BTreeSet::from_iter(self.files.iter().map(|file| file.path.as_str()));
        needed.extend(manifest.map(Manifest::objects).unwrap_or_default().into_keys());
        let first_run =
            manifest.and_then(|manifest| self.announced(&manifest.job.to_string())).unwrap_or(runs);
        // Paths sort by generation, and then by age.
        let is_surplus = |path: &str| match path.strip_prefix(&objects) {
            Some(object) => !needed.contains(object),
            None if path.starts_with(OBJECTS) => path < objects.as_str(),
            None if path.starts_with(RUNS) => path < first_run.as_str(),
            None => path < copy.as_str(),
        };
        self.inventory.delete(is_surplus).await
    }
}
