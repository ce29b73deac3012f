//! Carries out the builds of a named job, beside the driver of its runs
//! (`docs/internals/design/rebuilds.md`).

mod check;
mod choice;
mod design;
mod graft;
mod group_starts;
mod rounds;
mod scope;
mod ways;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use weir_core::JobId;
use weir_proto::v1;

pub(crate) use self::check::examine_build;
pub(crate) use self::choice::choose_succession;
pub(crate) use self::design::source_named;
use self::design::{Design, Replayed, Stored};
pub(crate) use self::group_starts::undo_own_commits;
use self::rounds::Helper;
pub(crate) use self::ways::{effects_of_discard, effects_of_fresh, ways_on};
use super::runs;
use super::succession::{Rejection, with_inherited_parallelism};
use crate::job::failure;
use crate::job::launch::{self, NotLaunched};
use crate::job::master::{CoordinatorContext, JobMessage};
use crate::job::request_key::RequestKey;
use crate::job::submit::store_keys;
use crate::job::table::NotAdmitted;
use crate::named_book::{Book, Build, BuildEvent, BuildKind, BuildStep, Revision, Seen, Stage};
use crate::standby_bucket::Bucket;

/// Least time between two looks at a job of the build.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Longest time between two checkpoints that measure a round. Below it, they take a tenth of the round so
/// far.
const MEASURE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Least time between two writes of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a step that a store or a server has let down.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long such a step is repeated before the build fails.
const RETRY_TIME: Duration = Duration::from_secs(120);
/// How long a round waits for a new checkpoint of the serving run. Then the last one has to do.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(30);

struct Builder<'c> {
    context: &'c CoordinatorContext,
    bucket: Option<Bucket>,
    /// Since when the present step has been let down.
    troubled_since: Option<Duration>,
    progress_written_at: Duration,
}

/// Works until the book is removed.
pub(super) async fn drive(
    mut books: watch::Receiver<Arc<Book>>,
    bucket: Option<Bucket>,
    context: &CoordinatorContext,
) {
    let mut builder = Builder { context, bucket, troubled_since: None, progress_written_at: Duration::ZERO };
    while books.has_changed().is_ok() {
        let book = Arc::clone(&books.borrow_and_update());
        let Some(build) = book.busy_build() else {
            _ = books.changed().await;
            continue;
        };
        let id =
            build.job.as_ref().and_then(|_| build.job_id().or(context.table.started_by(key(&book, build))));
        let seen = runs::look_at(id, context);
        // A job that is left to the next leader seems to be gone.
        if context.table.is_closed() || context.deposed.is_cancelled() {
            break;
        }
        let ended = id.and_then(|id| context.table.live(id)).map(|job| job.ended).unwrap_or_default();
        let step = book.build_step(build, &seen, context.clock.wall_unix_us() / 1000);
        let is_measuring = matches!(step, BuildStep::MeasureRound(..));
        let taken = tokio::select! {
            biased;
            taken = Box::pin(builder.take(step.clone(), &book, build)) => taken,
            // A checkpoint can take long, and a user may give the build up meanwhile.
            () = until_over(books.clone(), build.key), if is_measuring => continue,
        };
        let pause = builder.settle(taken, &book, build).await;
        let pause = match step {
            BuildStep::MeasureRound(_, since) => {
                let running =
                    Duration::from_millis((context.clock.wall_unix_us() / 1000 - since).max(0) as u64);
                pause.max((running / 10).min(MEASURE_INTERVAL_MAX))
            }
            _ => pause,
        };
        let has_only_progressed = |now: &Arc<Book>| {
            let busy = now.busy_build().filter(|now| now.key == build.key);
            busy.is_some_and(|now| (now.stage, &now.job) == (build.stage, &build.job)) && now.run == book.run
        };
        tokio::select! {
            biased;
            () = async { drop(books.wait_for(|now| !has_only_progressed(now)).await) } => {}
            () = ended.cancelled() => {}
            () = context.clock.sleep(pause) => {}
        }
    }
}

async fn until_over(mut books: watch::Receiver<Arc<Book>>, key: u64) {
    drop(books.wait_for(|book| book.open_build().is_none_or(|build| build.key != key)).await);
}

/// The key with which the present job of a build is submitted.
fn key(book: &Book, build: &Build) -> RequestKey {
    let text = format!("{}\0{}\0{}", book.name, build.key, build.job_count);
    RequestKey::of(&text, &v1::SubmitJobRequest::default())
}

impl Builder<'_> {
    async fn take(
        &mut self,
        step: BuildStep,
        book: &Book,
        build: &Build,
    ) -> Result<Option<BuildEvent>, Rejection> {
        match step {
            BuildStep::Record(BuildEvent::Ended(end)) => {
                if let Some(id) = build.job_id().filter(|_| end.is_unpublished()) {
                    // The next try finds for itself what the sinks lack.
                    let abandoned = launch::abandon(id, self.context).await;
                    abandoned.map_err(|cause| Rejection { may_pass: true, ..Rejection::of(cause) })?;
                }
                Ok(Some(BuildEvent::Ended(end)))
            }
            BuildStep::Record(event) => Ok(Some(event)),
            BuildStep::Watch => {
                self.lend_slots(book, build);
                Ok(None)
            }
            BuildStep::StartRound => Box::pin(self.start_round(book, build)).await,
            BuildStep::MeasureRound(id, since) => Box::pin(self.measure(book, build, id, since)).await,
            BuildStep::End(id) => {
                runs::cancel(id, format!("'{}' needs it no more", book.name), self.context).await;
                Ok(None)
            }
            BuildStep::Graft => {
                let (design, revision) = self.design(book, build).await?;
                let built = self.built(build).await?;
                built.iter().try_for_each(|built| rounds::check_gap(&design, built, self.context))?;
                let graft = Box::pin(graft::write(book, &revision, &design, built, self.context)).await?;
                Ok(Some(BuildEvent::Grafted(graft)))
            }
            BuildStep::StartReconciling => Box::pin(self.start_reconciling(book, build)).await,
            BuildStep::Release => self.release(book, build).await.map(|()| Some(BuildEvent::Released(None))),
        }
    }

    /// The slots of the cut run are kept for the next one, which cannot start before the build's job has run.
    fn lend_slots(&self, book: &Book, build: &Build) {
        let cluster = &self.context.cluster;
        let last_run = book.revision(book.last_started).and_then(|last| last.shown.job_id.parse().ok());
        let waits = book.run.is_none() && build.job_id().is_some_and(|id| cluster.awaits_slots(id));
        if let Some(last_run) = last_run.filter(|_| waits) {
            cluster.keep_slots_no_more(last_run);
        }
    }

    /// Writes down what came of a step. Returns when to look again.
    async fn settle(
        &mut self,
        taken: Result<Option<BuildEvent>, Rejection>,
        book: &Book,
        build: &Build,
    ) -> Duration {
        let now = self.context.clock.monotonic();
        let event = match taken {
            Ok(event) => event,
            Err(Rejection { problems, may_pass, .. }) => {
                let cause = failure::listed(&problems);
                if may_pass && now < *self.troubled_since.get_or_insert(now) + RETRY_TIME {
                    tracing::warn!(cause, "a step of a rebuild is tried again");
                    return RETRY_PAUSE;
                }
                Some(match build.stage() {
                    Stage::Over => BuildEvent::Released(Some(cause)),
                    _ => BuildEvent::Failed(cause),
                })
            }
        };
        self.troubled_since = None;
        match event {
            Some(event) => self.record(book, build, event).await.map_or(RETRY_PAUSE, |_| WATCH_INTERVAL),
            None => WATCH_INTERVAL,
        }
    }

    async fn record(&self, book: &Book, build: &Build, event: BuildEvent) -> Option<Book> {
        let change = |book: &mut Book| {
            book.on_build(build.key, event);
            Ok(())
        };
        let written = self.context.named.change(&book.name, change).await;
        written.inspect_err(|status| tracing::warn!("{}", status.message())).ok()
    }

    async fn declared(&self, book: &Book, build: &Build) -> Result<(Revision, v1::JobGraph), Rejection> {
        let declaration = self.context.named.declaration(&book.name, build.revision).await;
        let graph = declaration.map_err(|status| Rejection::of(status.message().to_owned()))?.graph;
        Ok((book.revision(build.revision).cloned().unwrap_or_default(), graph))
    }

    async fn design(&self, book: &Book, build: &Build) -> Result<(Design, Revision), Rejection> {
        let (revision, graph) = self.declared(book, build).await?;
        Ok((Box::pin(Design::new(book, build, graph, &revision, self.context)).await?, revision))
    }

    /// The checkpoint of the last round that has ended.
    async fn built(&self, build: &Build) -> Result<Option<Stored>, Rejection> {
        let Some(path) = build.left.paths.last() else { return Ok(None) };
        Stored::read(path, &build.left.store_keys, self.context).await.map(Some)
    }

    /// Has a job take a checkpoint, and returns its directory.
    async fn checkpoint(&self, id: JobId) -> Option<String> {
        let (reply, answer) = oneshot::channel();
        self.context.table.live(id)?.mailbox.send(JobMessage::TakeCheckpoint(reply)).await.ok()?;
        answer.await.ok()?.ok().map(|taken| taken.path)
    }

    /// Brings the positions of the serving run up to date. Returns whether it reads on.
    async fn refresh(&self, book: &Book) -> bool {
        let Seen::Live(id, health) = runs::look_at(book.run_id(), self.context) else { return false };
        tokio::select! {
            biased;
            _ = self.checkpoint(id) => {}
            () = self.context.clock.sleep(CHECKPOINT_WAIT) => {}
        }
        let is_well = health.trouble(self.context.clock.wall_unix_us() / 1000, 0).is_none();
        is_well || health.running_since.is_some() && health.stall.is_none()
    }

    /// Waits until the serving run has published all its checkpoints. On probation it may still withdraw the
    /// others, and a round that has read up to one of them would be ahead.
    async fn is_published(&self, book: &Book) -> bool {
        let deadline = self.context.clock.monotonic() + CHECKPOINT_WAIT;
        while let Some(run) = book.run_id().and_then(|id| self.context.table.live(id)) {
            if run.record.lock().retained.is_published {
                return true;
            } else if self.context.clock.monotonic() > deadline {
                break;
            }
            self.context.clock.sleep(WATCH_INTERVAL).await;
        }
        false
    }

    async fn start_round(&self, book: &Book, build: &Build) -> Result<Option<BuildEvent>, Rejection> {
        if build.job_count == 0 && !build.order.cures.is_empty() {
            let (revision, graph) = self.declared(book, build).await?;
            Box::pin(examine_build(book, build, (&revision, graph), self.context)).await?;
        }
        if build.order.kind() == BuildKind::Rewind {
            if build.stage() == Stage::Closing {
                return Ok(Some(BuildEvent::NothingToRead));
            }
        } else {
            self.refresh(book).await;
        }
        let (design, _) = self.design(book, build).await?;
        let has_corrections = design.keyed.iter().any(|sink| design.corrects(&sink.uid));
        if design.replaced.is_empty()
            || design.cut.is_some() && (!has_corrections || !build.left.paths.is_empty())
        {
            return Ok(Some(BuildEvent::NothingToRead));
        }
        if book.may_roll_back() && !self.is_published(book).await {
            return Ok(None);
        }
        let round = rounds::next_round(&design, self.built(build).await?, self.context).await?;
        let bound = if book.run.is_none() { book.state.path.clone() } else { String::new() };
        self.submit(book, build, round, bound).await
    }

    async fn start_reconciling(&self, book: &Book, build: &Build) -> Result<Option<BuildEvent>, Rejection> {
        if let Some(bucket) = self.bucket.as_ref().filter(|_| book.tenure.generation > 0) {
            // A site that does not reach the bucket would not notice that another has the job.
            bucket.check().await.map_err(|trouble| Rejection {
                may_pass: true,
                ..Rejection::of(format!("the standby bucket cannot be reached: {trouble}"))
            })?;
        }
        let (revision, graph) = self.declared(book, build).await?;
        let graph = with_inherited_parallelism(book, &revision, graph, self.context);
        let grafted = Stored::read(&book.state.path, &store_keys(&graph)?, self.context).await?;
        let job = grafted.settled(book, graph, self.context).await?;
        graft::fence_dropped_output(build, &grafted.manifest, &job.plan, self.context).await?;
        let built = self.built(build).await?.ok_or_else(|| Rejection::of("no round has run".to_owned()))?;
        let reconciler = rounds::reconciler(build, &job, built, self.context).await?;
        self.submit(book, build, reconciler, String::new()).await
    }

    /// A job is written down before it is submitted, as a run is.
    async fn submit(
        &self,
        book: &Book,
        build: &Build,
        Helper { job, found }: Helper,
        bound: String,
    ) -> Result<Option<BuildEvent>, Rejection> {
        let written = self.record(book, build, BuildEvent::JobStarts(bound)).await;
        let mut builds = written.iter().flat_map(|book| &book.builds);
        let Some(build) = builds.find(|now| now.key == build.key && now.job.is_some()) else {
            return Ok(None);
        };
        let client =
            format!("for the {} of revision {}, the leader", build.order.kind().word(), build.revision);
        loop {
            let sender = (client.as_str(), Some(key(book, build)));
            match launch::submitted(job.clone(), found.clone(), sender, None, self.context).await {
                Ok(id) => return Ok(Some(BuildEvent::Submitted(id))),
                Err(NotLaunched::NotAdmitted(NotAdmitted::Closed)) => return Ok(None),
                Err(NotLaunched::NotAdmitted(why)) => return Err(Rejection::of(why.to_string())),
                // The next leader may find the job, so it must stay in the book.
                Err(error) => tracing::warn!(%error, "a job of a rebuild cannot be submitted yet"),
            }
            self.context.clock.sleep(RETRY_PAUSE).await;
        }
    }

    async fn measure(
        &mut self,
        book: &Book,
        build: &Build,
        id: JobId,
        running_since: i64,
    ) -> Result<Option<BuildEvent>, Rejection> {
        let asked_at = self.context.clock.wall_unix_us() / 1000;
        let Some(path) = self.checkpoint(id).await else { return Ok(None) };
        let keys = runs::retained_by(Some(id), &self.context.table).store_keys;
        // A periodic checkpoint may have replaced it.
        let Ok(built) = Stored::read(&path, &keys, self.context).await else { return Ok(None) };
        let measure = rounds::measure(&built, self.context);
        let now = self.context.clock.monotonic();
        let is_due = measure.is_done || now >= self.progress_written_at + PROGRESS_INTERVAL;
        if is_due && build.stage() == Stage::Reading && measure.progress != build.progress {
            self.progress_written_at = now;
            self.record(book, build, BuildEvent::Progress(measure.progress)).await;
        }
        if !measure.is_done {
            return Ok(None);
        }
        if book.run.is_some() && build.order.kind() != BuildKind::Rewind {
            let is_ahead = async || {
                let (design, _) = self.design(book, build).await?;
                Ok::<_, Rejection>(!rounds::ahead(&design, &built, self.context).is_empty())
            };
            if is_ahead().await? && self.refresh(book).await && is_ahead().await? {
                return Ok(None);
            }
        }
        Ok(Some(BuildEvent::RoundDone(asked_at - running_since)))
    }

    async fn release(&self, book: &Book, build: &Build) -> Result<(), Rejection> {
        if build.job_count == 0 && build.order.kind() == BuildKind::Rewind {
            return Ok(());
        }
        let (_, graph) = self.declared(book, build).await?;
        let sources = graph.operators.iter().filter(|operator| operator.inputs.is_empty());
        let mut outcome = Ok(());
        for source in sources.filter_map(|source| Replayed::new(source, build, &self.context.registry)) {
            outcome = outcome.and(source.ask(source.replay.release(source.request()), self.context).await);
        }
        outcome
    }
}
