//! Publishes or discards the prepared output of sinks, on the coordinator's order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::Instrument;
use weir_checkpoint::CheckpointStore;
use weir_checkpoint::output::decode_sections;
use weir_connector_api::committers::Committers;
use weir_connector_api::{
    CommitContext, CommitControl, Committable, CommittedCut, OperatorError, OutputPiece, SinkFactory,
    SinkLeftovers,
};
use weir_core::fail_point::{self, reached};
use weir_core::{CheckpointId, Incarnation, JobId, OperatorUid, SubtaskIndex};
use weir_proto::convert::{self, ConvertError};
use weir_proto::v1;
use weir_proto::v1::worker_message::Message;

use super::Worker;
use super::lease::PublicationLease;
use super::pin::pin;
use super::reports::{FailureLocation, Reporter, failure};
use crate::error::{DEPLOY_INVALID, TaskError, WORKER_LOST};
use crate::snapshot::encode::of_store;
use crate::snapshot::recent_output::RecentOutput;
use crate::snapshot::sink_log::StoredPiece;

/// One for each sink of each job.
type SinkPublications = BTreeMap<(String, String), Arc<SinkPublication>>;

/// Longest time that the publication of one sink may take without progress.
pub(super) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(600);
/// How often progress is reported to the coordinator.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Sink slots that are published at the same time.
const SLOTS_AT_ONCE: usize = 8;
/// Error code of a sink that did not publish in time.
pub(super) const PUBLISH_TIMED_OUT: &str = "publish-timeout";

/// Runs one publication of a sink at a time. When an order takes too long, the coordinator sends it again to
/// the same worker. The retry starts when the first run has ended, and finds what that has published. A
/// publication of an older attempt is cancelled: if it hangs, it must not hold up the fence against it.
#[derive(Clone, Default)]
pub(crate) struct Publications {
    committers: Committers,
    sinks: Arc<Mutex<SinkPublications>>,
}

#[derive(Debug, Default)]
struct SinkPublication {
    turn: tokio::sync::Mutex<()>,
    /// Term and attempt of the newest order.
    newest: watch::Sender<(u64, u32)>,
}

impl Publications {
    /// Runs `work` when no other order for the same sink of the job is running. `None` when an order of a
    /// newer attempt arrives meanwhile.
    async fn exclusively<T>(
        &self,
        (token, sink): (&v1::FencingToken, &str),
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (key, attempt) = ((token.job_id.clone(), sink.to_owned()), (token.term, token.attempt));
        let publication = Arc::clone(self.sinks.lock().entry(key.clone()).or_default());
        publication.newest.send_modify(|newest| *newest = attempt.max(*newest));
        let mut newest = publication.newest.subscribe();
        let done = tokio::select! {
            biased;
            () = async { drop(newest.wait_for(|newest| *newest > attempt).await) } => None,
            done = async {
                let _owned = publication.turn.lock().await;
                work.await
            } => Some(done),
        };
        drop((newest, publication));
        let mut sinks = self.sinks.lock();
        if sinks.get(&key).is_some_and(|publication| Arc::strong_count(publication) == 1) {
            sinks.remove(&key);
        }
        done
    }
}

/// Carries out one order and returns the answer. Reports progress meanwhile.
pub(crate) async fn publish(worker: Worker, reporter: Reporter, order: v1::Publish) -> Message {
    let mut answer = v1::Published {
        token: order.token.clone(),
        operator: order.operator.clone(),
        checkpoint_id: order.checkpoint_id,
        order_id: order.order_id,
        ..v1::Published::default()
    };
    let (token, sink) = (order.token.clone().unwrap_or_default(), order.operator.clone());
    let publishing = publish_with_progress(&worker, (&reporter, &mut answer), order)
        .instrument(crate::inspect::span(&token.job_id));
    let published = worker.publications.exclusively((&token, &sink), publishing).await;
    let superseded = || Err(TaskError::external(WORKER_LOST, "a newer attempt of the job publishes"));
    let failure = published.unwrap_or_else(superseded).err().map(|error| {
        let error = TaskError { operator: Some(OperatorUid(sink)), ..error };
        let clock = worker.environment.clock.as_ref();
        tracing::error!(job = token.job_id, operator = answer.operator, "publishing failed: {error}");
        failure(&error, FailureLocation { worker: &worker.id, vertex: "", subtask_index: 0, clock })
    });
    Message::Published(v1::Published { failure, ..answer })
}

async fn publish_with_progress(
    worker: &Worker,
    (reporter, answer): (&Reporter, &mut v1::Published),
    order: v1::Publish,
) -> Result<(), TaskError> {
    let (clock, stopped) = (worker.environment.clock.clone(), worker.lease.publishing());
    let lease = PublicationLease { lease: Arc::clone(&worker.lease), stopped: stopped.clone() };
    let control = CancelOnDrop(CommitControl::within(lease));
    let (mut steps, mut since) = (0, clock.monotonic());
    let owing_slots = slots_with_new_output(&order);
    let mut carrying_out = std::pin::pin!(carry_out(worker, order, &control.0));
    loop {
        tokio::select! {
            biased;
            // Another worker may publish this by now. If not, the coordinator sends the order again.
            () = stopped.cancelled() => return Err(lease_ended()),
            // The committer may be the first to notice. That is no failure of its sink.
            published = &mut carrying_out => {
                if let Some(warning) = control.0.warning().map(str::to_owned) {
                    let progress = v1::Published { is_underway: true, warning, ..answer.clone() };
                    reporter.send(Message::Published(progress)).await;
                }
                answer.is_withheld = published.is_err() && is_withheld(&owing_slots, &control.0);
                return published.map_err(|error| if stopped.is_cancelled() { lease_ended() } else { error });
            }
            () = clock.sleep(PROGRESS_INTERVAL) => {
                if control.0.steps() > steps {
                    (steps, since) = (control.0.steps(), clock.monotonic());
                    let progress = v1::Published { is_underway: true, ..answer.clone() };
                    reporter.send(Message::Published(progress)).await;
                } else if clock.monotonic().saturating_sub(since) >= PUBLISH_TIMEOUT {
                    let why = format!("publishing made no progress for {PUBLISH_TIMEOUT:?}");
                    return Err(TaskError::external(PUBLISH_TIMED_OUT, why));
                }
            }
        }
    }
}

/// The slots to which an order gives more than the published output that it repeats.
fn slots_with_new_output(order: &v1::Publish) -> BTreeSet<Option<SubtaskIndex>> {
    // The id 0 names no checkpoint.
    let published = 1..=order.published_checkpoint_id;
    let new_output = order.committables.iter().filter(|output| !published.contains(&output.checkpoint_id));
    new_output.map(|output| (order.slot_count > 0).then_some(SubtaskIndex(output.subtask_index))).collect()
}

/// Each slot has a transaction of its own, so one refusal says nothing about the others.
fn is_withheld(slots: &BTreeSet<Option<SubtaskIndex>>, control: &CommitControl) -> bool {
    slots.iter().all(|slot| control.is_withheld(*slot))
}

fn lease_ended() -> TaskError {
    let why = "the worker stopped publishing, because its lease of the coordinator ended";
    TaskError::external(WORKER_LOST, why)
}

/// Cancels what a committer does on threads of its own when the order is dropped.
struct CancelOnDrop(CommitControl);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

async fn carry_out(worker: &Worker, order: v1::Publish, control: &CommitControl) -> Result<(), TaskError> {
    let uid = OperatorUid(order.operator.clone());
    let unreadable = |error: ConvertError| {
        TaskError::internal(DEPLOY_INVALID, format!("unreadable order to publish: {error}"))
    };
    let (job, token) = convert::token_from_proto(order.token.clone()).map_err(unreadable)?;
    let context = CommitContext {
        job,
        sink: uid.clone(),
        settings: convert::struct_to_map(order.settings.clone()).map_err(unreadable)?,
        incarnation: incarnation(&order.incarnation).map_err(unreadable)?,
        token,
        slot: None,
        published: CheckpointId(order.published_checkpoint_id),
        control: control.clone(),
        memory: Arc::clone(&worker.environment.budget),
        clock: worker.environment.clock.clone(),
    };
    let committables = committables(worker, job, &order)?;
    let factory = factory(worker, &order.kind)?;
    let failed = |error| TaskError::of_operator(&uid, &error);
    weir_connector_api::job_files::check(
        worker.environment.registry.connectors(),
        &order.kind,
        &context.settings,
    )
    .map_err(failed)?;
    let committers = &worker.publications.committers;
    if order.discard {
        committers.close(&context);
        let sink = factory.configure_checked(&context.settings).map_err(failed)?;
        let mut committer = sink.committer(context).await.map_err(failed)?;
        // The sweep pins the last checkpoint, so it is tried in any case.
        let discarded = committer.discard(committables).await;
        if order.sweep {
            let last = order.last.map(|last| pin(&uid, last)).transpose()?;
            let leftovers = SinkLeftovers { job, sink: uid.clone(), last, keeps_last: order.keeps_last };
            committer.sweep(leftovers).await.map_err(failed)?;
        }
        discarded.map_err(failed)?;
        reached(fail_point::PUBLISHED).await;
        return Ok(());
    }
    let cut =
        if order.fence { None } else { Some(read_cut(order.cut.unwrap_or_default()).map_err(unreadable)?) };
    let through_slot = |(slot, committables): (Option<SubtaskIndex>, Vec<Committable>)| {
        let (factory, context) = (Arc::clone(&factory), CommitContext { slot, ..context.clone() });
        async move {
            let output = cut.as_ref().map(|cut| (cut, committables));
            committers.order(factory.as_ref(), context, output).await
        }
        .boxed()
    };
    let slots = by_slot(committables, order.slot_count).map_err(failed)?;
    // Readers wait for output, and nobody for a marker alone.
    let (empty, with_output): (Vec<_>, Vec<_>) = slots.into_iter().partition(|(_, output)| output.is_empty());
    let mut outcomes = Vec::new();
    // All slots run to their end, so that a retry has as little as possible to do.
    for slots in [with_output, empty] {
        let through_slots = Vec::from_iter(slots.into_iter().map(through_slot));
        outcomes.append(&mut stream::iter(through_slots).buffer_unordered(SLOTS_AT_ONCE).collect().await);
    }
    reached(fail_point::PUBLISHED).await;
    outcomes.into_iter().collect::<Result<(), _>>().map_err(failed)
}

/// Deals output to the sink slots that wrote it; to none, if the sink has no slots. Only the marker of its
/// own slot says whether output is published. Once another slot was asked when a job with fewer slots
/// started from a savepoint.
///
/// **Errors**: a savepoint has output of more slots than the sink has now.
fn by_slot(
    committables: Vec<Committable>,
    slot_count: u32,
) -> Result<BTreeMap<Option<SubtaskIndex>, Vec<Committable>>, OperatorError> {
    let slots = match slot_count {
        0 => vec![None],
        count => (0..count).map(|slot| Some(SubtaskIndex(slot))).collect(),
    };
    let mut by_slot: BTreeMap<_, _> = slots.into_iter().map(|slot| (slot, Vec::new())).collect();
    for committable in committables {
        let slot = (slot_count > 0).then_some(committable.subtask);
        let needed = committable.subtask.0 + 1;
        let output = by_slot.get_mut(&slot).ok_or_else(|| {
            let message = format!(
                "the savepoint has unpublished output of {needed} subtasks, and the sink takes {slot_count}: \
                 raise its 'slots' (kafka_sink) or 'files' (append_sink) to {needed} at least"
            );
            OperatorError::user("restore-refused", message)
        })?;
        output.push(committable);
    }
    Ok(by_slot)
}

/// The connector of a sink.
pub(super) fn factory(worker: &Worker, kind: &str) -> Result<Arc<dyn SinkFactory>, TaskError> {
    let missing = || TaskError::internal(DEPLOY_INVALID, format!("this worker has no sink of kind '{kind}'"));
    worker.environment.registry.sink(kind).cloned().ok_or_else(missing)
}

fn committables(worker: &Worker, job: JobId, order: &v1::Publish) -> Result<Vec<Committable>, TaskError> {
    let has_pieces = order.committables.iter().any(|committable| !committable.sections.is_empty());
    let options = order.store_options.clone().into_iter().collect();
    let store = if has_pieces { Some(worker.stores.of_job(job).get(&order.store, &options)) } else { None };
    let store = store.transpose().map_err(|error| of_store(&error))?;
    let store = store.map(|store| (store, worker.stores.recent_output()));
    order
        .committables
        .iter()
        .map(|committable| read_committable(committable.clone(), store.as_ref()))
        .collect()
}

/// Reads a committable; its write-ahead output is in `store`.
pub(super) fn read_committable(
    committable: v1::Committable,
    store: Option<&(Arc<dyn CheckpointStore>, RecentOutput)>,
) -> Result<Committable, TaskError> {
    let (checkpoint, sequence) = (CheckpointId(committable.checkpoint_id), committable.sequence);
    let sections =
        decode_sections(&committable.sections, "order to publish").map_err(|error| of_store(&error))?;
    let (sink, subtask, description) = convert::committable_from_proto(committable)
        .map_err(|error| TaskError::internal(DEPLOY_INVALID, format!("unreadable committable: {error}")))?;
    let pieces = sections.into_iter().zip(store.into_iter().cycle());
    let pieces = pieces.map(|(section, (store, recent))| {
        Arc::new(StoredPiece { store: Arc::clone(store), section, recent: recent.clone() })
            as Arc<dyn OutputPiece>
    });
    Ok(Committable { sink, subtask, checkpoint, sequence, description, pieces: pieces.collect() })
}

/// Reads the checkpoint that commits output.
pub(super) fn read_cut(cut: v1::CommittedCut) -> Result<CommittedCut, ConvertError> {
    let (_, attempt) = convert::token_from_proto(cut.attempt)?;
    let checkpoint = CheckpointId(cut.checkpoint_id);
    Ok(CommittedCut { incarnation: incarnation(&cut.incarnation)?, attempt, checkpoint })
}

fn incarnation(text: &str) -> Result<Incarnation, ConvertError> {
    text.parse().map_err(|error| ConvertError::new("incarnation", format!("{error}")))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    fn token(attempt: u32) -> v1::FencingToken {
        v1::FencingToken { job_id: "job".to_owned(), term: 1, attempt, region_attempt: 0 }
    }

    #[tokio::test]
    async fn retry_begins_when_the_older_order_has_ended() {
        let publications = Publications::default();
        let (running, most, token) = (AtomicU32::new(0), AtomicU32::new(0), token(1));
        let work = || async {
            most.fetch_max(1 + running.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
            tokio::task::yield_now().await;
            running.fetch_sub(1, Ordering::Relaxed);
        };
        let order = |sink| publications.exclusively((&token, sink), work());
        tokio::join!(order("a"), order("a"), order("a"));
        assert_eq!(most.swap(0, Ordering::Relaxed), 1);
        tokio::join!(order("a"), order("b"));
        assert_eq!(most.load(Ordering::Relaxed), 2, "sinks do not wait for each other");
        assert!(publications.sinks.lock().is_empty(), "nothing is remembered of what is done");
    }

    #[test]
    fn output_goes_through_the_slot_that_wrote_it() {
        let output = |subtask| Committable {
            sink: "out".into(),
            subtask: SubtaskIndex(subtask),
            checkpoint: CheckpointId(1),
            sequence: 0,
            description: weir_core::Value::Null,
            pieces: Vec::new(),
        };
        let dealt = |slot_count| {
            let dealt = by_slot(vec![output(0), output(2), output(2)], slot_count)?;
            Ok(dealt.into_iter().map(|(slot, output)| (slot.map(|slot| slot.0), output.len())).collect())
        };
        assert_eq!(dealt(0).expect("no slots"), [(None, 3)]);
        assert_eq!(dealt(3).expect("enough slots"), [(Some(0), 1), (Some(1), 0), (Some(2), 2)]);
        let refused: Result<Vec<_>, OperatorError> = dealt(2);
        assert!(refused.expect_err("the third has none").message.contains("to 3 at least"));
    }

    #[test]
    fn order_is_withheld_only_if_each_slot_with_new_output_says_so() {
        let output = |(subtask_index, checkpoint_id)| v1::Committable {
            subtask_index,
            checkpoint_id,
            ..v1::Committable::default()
        };
        let committables = [(0, 5), (1, 4), (2, 4), (2, 5)].map(output).to_vec();
        let order =
            v1::Publish { committables, slot_count: 4, published_checkpoint_id: 4, ..Default::default() };
        let control = CommitControl::default();
        let after_refusal_of = |slot| {
            let context = CommitContext {
                job: JobId(1),
                sink: "out".into(),
                settings: BTreeMap::new(),
                incarnation: Incarnation(1),
                token: Default::default(),
                slot: Some(SubtaskIndex(slot)),
                published: CheckpointId(4),
                control: control.clone(),
                memory: weir_connector_api::MemoryBudget::unlimited(),
                clock: Arc::new(weir_connector_api::SystemClock::default()),
            };
            context.note_withheld();
            is_withheld(&slots_with_new_output(&order), &control)
        };
        assert_eq!([0, 3, 2].map(after_refusal_of), [false, false, true]);
    }

    /// A publication that hung once kept the next attempt waiting for the fence against it.
    #[tokio::test]
    async fn order_of_an_older_attempt_is_cancelled() {
        let publications = Publications::default();
        let (old, new) = (token(1), token(2));
        let hangs = publications.exclusively((&old, "a"), std::future::pending::<()>());
        let fence = publications.exclusively((&new, "a"), async { "fenced" });
        assert_eq!(tokio::join!(hangs, fence), (None, Some("fenced")));
        assert!(publications.sinks.lock().is_empty());
    }
}
