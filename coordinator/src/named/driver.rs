//! The driver of one named job: looks at its run, takes the next step, and writes down what came of it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{oneshot, watch};
use weir_core::{Incarnation, JobId};
use weir_proto::v1::NamedJobPhase as Phase;

use super::earlier_runs::remove_obsolete;
use super::spans::UpgradeSpans;
use super::succession::{Rejection, Succession, examine_revision};
use super::{rebuild, runs};
use crate::job::failure;
use crate::job::launch::{self, NotLaunched};
use crate::job::master::{CoordinatorContext, JobMessage};
use crate::job::orders::TakenCheckpoint;
use crate::job::submit::PreparedJob;
use crate::job::table::NotAdmitted;
use crate::named_book::{Book, Desired, Event, Step};
use crate::splits::enumerate::enumerate;
use crate::standby_bucket::{Announcement, Bucket, Trouble};

/// Time between two looks at a run that starts or is on probation.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a step that the store or the metadata has let down, and between two requested checkpoints.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a first run waits for its claim before that raises an alarm.
const CLAIM_WAIT: Duration = Duration::from_secs(5);

type Books = watch::Receiver<Arc<Book>>;

struct Driver {
    context: CoordinatorContext,
    bucket: Option<Bucket>,
    name: String,
    /// The job whose slots are kept for the next run.
    slots_of: Option<JobId>,
    /// When a checkpoint was asked for, and its answer.
    asked: Option<(Duration, oneshot::Receiver<Result<TakenCheckpoint, String>>)>,
}

/// Drives a job until its book is removed.
pub(super) async fn drive(books: Books, bucket: Option<Bucket>, context: CoordinatorContext) {
    let name = books.borrow().name.clone();
    let driver = Driver { context: context.clone(), bucket, name, slots_of: None, asked: None };
    // Side by side, so that a slow store holds up no rollback.
    let building = Box::pin(rebuild::drive(books.clone(), driver.bucket.clone(), &context));
    futures::future::join3(driver.run(books.clone()), building, remove_obsolete(books, &context)).await;
}

impl Driver {
    async fn run(mut self, mut books: Books) {
        let mut spans = UpgradeSpans::default();
        while books.has_changed().is_ok() {
            let book = Arc::clone(&books.borrow_and_update());
            self.context.exports.trace(|| spans.look(&book, self.context.clock.wall_unix_us()));
            let seen = runs::look(&book, &self.context);
            // A job that is left to the next leader seems to be gone.
            if self.context.table.is_closed() || self.context.deposed.is_cancelled() {
                break;
            }
            let run = book.run_id().and_then(|id| self.context.table.live(id));
            if let Some(run) = &run {
                run.record.lock().is_on_probation = book.may_roll_back();
            }
            let is_changing = book.is_held_by_build() && book.phase() != Phase::Failed
                || matches!(book.phase(), Phase::Checking | Phase::Cutting | Phase::Starting);
            let keeps = book.desired() == Desired::Running && (is_changing || book.may_roll_back());
            self.keep_slots(book.run_id().or(self.slots_of).filter(|_| keeps));
            let step = book.step(&seen, self.context.clock.wall_unix_us() / 1000);
            // The run may have ended since the look.
            let rests = step == Step::Rest && run.is_some() == book.run.is_some();
            let pause = self.take(step, &book).await;
            let ended = run.map(|run| run.ended).unwrap_or_default();
            tokio::select! {
                biased;
                _ = books.changed() => {}
                () = ended.cancelled() => {}
                () = self.context.clock.sleep(pause), if !rests => {}
            }
        }
        self.keep_slots(None);
    }

    fn keep_slots(&mut self, job: Option<JobId>) {
        if job != self.slots_of {
            let cluster = &self.context.cluster;
            std::mem::replace(&mut self.slots_of, job)
                .into_iter()
                .for_each(|of| cluster.keep_slots_no_more(of));
            job.into_iter().for_each(|of| cluster.keep_slots(of));
        }
    }

    /// Takes a step. Returns when to look again, unless the book changes or the run ends.
    async fn take(&mut self, step: Step, book: &Book) -> Duration {
        let taken = match step {
            Step::Rest | Step::Watch => Ok(None),
            Step::Record(event) => Ok(Some(event)),
            Step::Check => self.check(book).await.map(|()| Some(Event::Cuts(book.target))),
            Step::Cut(id) => Ok(match runs::cut(id, book, &self.context).await {
                Ok(true) if book.desired() != Desired::Running => Some(Event::Stopped(id)),
                cut => cut.err().map(|cause| Event::CutFailed(book.target, cause)),
            }),
            Step::GiveWay(id) => {
                launch::give_way(id, &self.context).await;
                Ok(None)
            }
            Step::Cancel(id) => {
                runs::cancel(id, book.alarm.clone(), &self.context).await;
                Ok(None)
            }
            Step::Start if self.bucket.is_some() && book.is_unclaimed() => self.await_claim().await,
            Step::Start => self.start(book).await,
            Step::Checkpoint(id) => {
                self.ask_checkpoint(id);
                Ok(None)
            }
        };
        let (event, pause) = match taken {
            Ok(None) => return WATCH_INTERVAL,
            Ok(Some(event)) => (event, WATCH_INTERVAL),
            Err(Rejection { problems, may_pass: true, .. }) => {
                (Event::Delayed(failure::listed(&problems)), RETRY_PAUSE)
            }
            Err(Rejection { problems, .. }) => {
                (Event::Refused(book.target, failure::listed(&problems)), WATCH_INTERVAL)
            }
        };
        record(&self.name, event, &self.context).await.map_or(RETRY_PAUSE, |_| pause)
    }

    async fn examine(&self, book: &Book) -> Result<Succession, Rejection> {
        let declared = self.context.named.declaration(&self.name, book.target).await;
        let graph = declared.map_err(|status| Rejection::of(status.message().to_owned()))?.graph;
        let revision = book.revision(book.target).cloned().unwrap_or_default();
        examine_revision(book, &revision, graph, &self.context).await
    }

    /// The standby bucket, if another site could take the job over.
    fn bucket_of(&self, book: &Book) -> Option<&Bucket> {
        self.bucket.as_ref().filter(|_| book.tenure.generation > 0)
    }

    /// Another site may run a job of this name, so the first run waits until the copier has claimed it.
    async fn await_claim(&self) -> Result<Option<Event>, Rejection> {
        let Some(mut books) = self.context.named.follow(&self.name) else { return Ok(None) };
        let cause = "this site has no claim to the job yet, and `weir standby status` says why";
        tokio::select! {
            _ = books.changed() => Ok(None),
            () = self.context.clock.sleep(CLAIM_WAIT) => match books.borrow().is_unclaimed() {
                true => Err(unannounced(Trouble(cause.to_owned()))),
                false => Ok(None),
            },
        }
    }

    async fn check(&self, book: &Book) -> Result<(), Rejection> {
        if let Some(bucket) = self.bucket_of(book) {
            // The present run must not be stopped for one that cannot be announced.
            bucket.check().await.map_err(unannounced)?;
        }
        self.examine(book).await.map(drop)
    }

    /// A promotion fences the runs that it finds in the standby bucket, so no other may start.
    async fn announce(
        &self,
        book: &Book,
        job: &PreparedJob,
    ) -> Result<Option<(JobId, Incarnation)>, Rejection> {
        let Some(bucket) = self.bucket_of(book) else { return Ok(None) };
        let draw = || self.context.stores.draw();
        let id = runs::key(book).job_id(draw());
        let incarnation = Incarnation(u128::from(draw()) << 64 | u128::from(draw()));
        let run = Announcement {
            job: id.to_string(),
            incarnation: incarnation.to_string(),
            graph: job.graph.clone(),
        };
        bucket.announce(book, book.run_key, &run).await.map_err(unannounced)?;
        Ok(Some((id, incarnation)))
    }

    /// Starts a run of the target. Its connectors were checked when it was applied, outside of the pause.
    async fn start(&mut self, book: &Book) -> Result<Option<Event>, Rejection> {
        let Succession { mut job, mut found, judgement, one_way } = self.examine(book).await?;
        if let Some((origin, point)) = &mut found {
            point.inherits_objects =
                book.passes_on(&origin.store, &origin.manifest) && point.store.is_empty();
        }
        job.splits = enumerate(&job.plan, &judgement.known, &self.context.listing()).await?;
        Box::pin(super::rebuild::undo_own_commits(book, &mut job, &self.context)).await?;
        job.risks = judgement.risks;
        let announced = self.announce(book, &job).await?;
        let starts = |now: &mut Book| {
            // A build may have replaced the state meanwhile.
            if now.state.path == book.state.path {
                now.on(Event::Starts(book.target, one_way));
            }
            Ok(())
        };
        let written = self.context.named.change(&self.name, starts).await;
        if !written.is_ok_and(|book| book.run.is_some()) {
            return Ok(None);
        }
        let by = book.revision(book.target).map_or("", |revision| &revision.shown.applied_by);
        let (client, key) = (format!("for revision {} by {by}, the leader", book.target), runs::key(book));
        loop {
            let sender = (client.as_str(), Some(key));
            let (job, found) = (job.clone(), found.clone());
            match launch::submitted_as(announced, job, found, sender, self.slots_of, &self.context).await {
                Ok(id) => {
                    self.keep_slots(Some(id));
                    return Ok(Some(Event::Submitted(id)));
                }
                Err(NotLaunched::NotAdmitted(NotAdmitted::Closed)) => return Ok(None),
                Err(NotLaunched::NotAdmitted(why)) => {
                    record(&self.name, Event::NotSubmitted, &self.context).await;
                    return Err(Rejection::of(why.to_string()));
                }
                // The next leader may find the job, so the run must stay in the book.
                Err(error) => tracing::warn!(%error, "a run cannot be submitted yet"),
            }
            self.context.clock.sleep(RETRY_PAUSE).await;
        }
    }

    fn ask_checkpoint(&mut self, id: JobId) {
        let now = self.context.clock.monotonic();
        let is_open = self.asked.as_mut().is_some_and(|(at, answer)| {
            answer.try_recv() == Err(TryRecvError::Empty) || now < *at + RETRY_PAUSE
        });
        if let Some(run) =
            self.context.table.live(id).filter(|run| !is_open && run.record.lock().retained.is_published)
        {
            let (reply, answer) = oneshot::channel();
            self.asked = Some((now, answer));
            // If the mailbox is full, the next look asks again.
            let _ = run.mailbox.try_send(JobMessage::TakeCheckpoint(reply));
        }
    }
}

fn unannounced(trouble: Trouble) -> Rejection {
    let reason = format!("it cannot be announced in the standby bucket: {trouble}");
    Rejection { may_pass: true, ..Rejection::of(reason) }
}

/// Writes an event into the book, and returns that. If it cannot, the same step is taken again.
async fn record(name: &str, event: Event, context: &CoordinatorContext) -> Option<Book> {
    let change = |book: &mut Book| {
        book.on(event);
        Ok(())
    };
    let written = context.named.change(name, change).await;
    written.inspect_err(|status| tracing::warn!("{}", status.message())).ok()
}
