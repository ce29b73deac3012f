//! Secures hidden output that savepoints need. Workers can reach that output, so they get orders to pin it,
//! and to release the pins. Called by masters before a savepoint is complete, and by `service/` when a user
//! disposes of it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use weir_checkpoint::Manifest;
use weir_connector_api::Registry;
use weir_core::{Backoff, Clock, OperatorUid, WorkerId};
use weir_proto::{convert, v1};

use crate::checkpoint::complete::{cut_of, wire_output};
use crate::cluster::Cluster;
use crate::worker_link::WorkerLink;

/// How many workers are tried one after the other if they are lost.
const WORKERS_MAX: u32 = 3;
/// Pauses between the tries to release the pin of a failed savepoint.
const RELEASE_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(250), Duration::from_secs(10));
/// How often that is tried: for about ten minutes.
const RELEASE_TRIES: u32 = 65;

/// Sends orders to pin and release output; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Pins {
    cluster: Cluster,
    clock: Arc<dyn Clock>,
    waiting: Arc<Mutex<PinRequests>>,
}

#[derive(Debug, Default)]
struct PinRequests {
    last_id: u64,
    answers: BTreeMap<u64, oneshot::Sender<Option<v1::Failure>>>,
}

/// A sink, and its hidden output in a savepoint.
#[derive(Clone, Debug)]
pub(crate) struct PinnedSink {
    order: v1::PinOutput,
    /// A worker that wrote some of it: the output may be on its disk.
    writer: Option<WorkerId>,
}

impl Pins {
    /// Uses the workers of `cluster`. Request ids begin with the term, so that answers to the earlier
    /// coordinator are ignored.
    pub(crate) fn new(cluster: Cluster, clock: Arc<dyn Clock>, term: u64) -> Self {
        let waiting = PinRequests { last_id: term << 32, ..PinRequests::default() };
        Pins { cluster, clock, waiting: Arc::new(Mutex::new(waiting)) }
    }

    /// A worker has answered.
    pub(crate) fn answered(&self, answer: v1::OutputPinned) {
        let waiting = self.waiting.lock().answers.remove(&answer.request_id);
        // The caller may no longer wait.
        if let Some(waiting) = waiting {
            let _ = waiting.send(answer.failure);
        }
    }

    /// Pins the output that a savepoint needs. If the receiver is dropped, the savepoint has failed, and the
    /// pins are released again.
    pub(crate) fn pin(&self, sinks: Vec<PinnedSink>) -> oneshot::Receiver<Result<(), String>> {
        let (answer, answered) = oneshot::channel();
        let pins = self.clone();
        tokio::spawn(async move {
            let mut result = Ok(());
            for sink in &sinks {
                result = pins.ask_one(sink).await;
                if result.is_err() {
                    break;
                }
            }
            if answer.send(result).is_err() {
                pins.release_in_background(sinks);
            }
        });
        answered
    }

    /// Releases the pins of a failed savepoint, in the background.
    pub(crate) fn release_in_background(&self, sinks: Vec<PinnedSink>) {
        for mut sink in sinks {
            sink.order.release = true;
            tokio::spawn(self.clone().release_with_retries(sink));
        }
    }

    /// What made the savepoint fail, such as the loss of all workers or of the store, also fails the first
    /// tries.
    async fn release_with_retries(self, sink: PinnedSink) {
        for failures in 1.. {
            let Err(reason) = self.ask_one(&sink).await else { return };
            if failures == RELEASE_TRIES {
                let sink = sink.order.operator;
                return tracing::warn!(sink, reason, "pinned output of a failed savepoint stays");
            }
            self.clock.sleep(RELEASE_BACKOFF.longest(failures)).await;
        }
    }

    /// Releases the pins of a savepoint that a user disposes of. Every worker removes the output that it can
    /// reach and only this savepoint needed.
    ///
    /// **Errors**: there is no worker, or one that failed. Can be tried again.
    pub(crate) async fn release(&self, sinks: Vec<PinnedSink>) -> Result<(), String> {
        let links = self.cluster.workers();
        if links.is_empty() && !sinks.is_empty() {
            return Err(
                "no worker is there that could remove what its sinks left hidden: start one".to_owned()
            );
        }
        for link in &links {
            for sink in &sinks {
                let order = v1::PinOutput { release: true, ..sink.order.clone() };
                // A lost worker is skipped: another one on its machine can reach the same output.
                if let Some(Some(failure)) = self.ask(link, order).await {
                    return Err(failure.chain.join(": "));
                }
            }
        }
        Ok(())
    }

    async fn ask_one(&self, sink: &PinnedSink) -> Result<(), String> {
        for _ in 0..WORKERS_MAX {
            let Some(link) = self.cluster.some_worker(sink.writer.as_ref()) else { break };
            match self.ask(&link, sink.order.clone()).await {
                Some(None) => return Ok(()),
                Some(Some(failure)) => return Err(failure.chain.join(": ")),
                None => {}
            }
        }
        Err(format!("no worker is left that could secure the output of sink '{}'", sink.order.operator))
    }

    /// The worker's answer; `None` when it is lost.
    async fn ask(&self, link: &WorkerLink, order: v1::PinOutput) -> Option<Option<v1::Failure>> {
        let (answer, answered) = oneshot::channel();
        let request_id = {
            let mut waiting = self.waiting.lock();
            waiting.last_id += 1;
            let id = waiting.last_id;
            waiting.answers.insert(id, answer);
            id
        };
        link.pin_output(v1::PinOutput { request_id, ..order });
        let answer = tokio::select! {
            answer = answered => answer.ok(),
            () = link.lost().cancelled() => None,
        };
        self.waiting.lock().answers.remove(&request_id);
        answer
    }
}

/// The output and state of one sink in a manifest.
pub(crate) fn held(manifest: &Manifest, sink: &OperatorUid) -> v1::PinnedOutput {
    let subtasks = manifest.operators.iter().filter(|operator| operator.uid == *sink);
    let subtasks: Vec<_> = subtasks.flat_map(|operator| &operator.subtasks).collect();
    let wire = |(subtask, value)| convert::committable_to_proto(sink, subtask, value);
    let memories = subtasks
        .iter()
        .flat_map(|state| state.sink_states.iter().map(move |value| (state.subtask_index, value)));
    v1::PinnedOutput {
        job_id: manifest.job.to_string(),
        checkpoint_id: manifest.checkpoint.0,
        committables: subtasks.iter().flat_map(|state| wire_output(sink, state)).collect(),
        memories: memories.map(wire).collect(),
        cut: Some(cut_of(manifest)),
    }
}

/// The sinks of a plan whose hidden output a manifest may reference; `writer` gives the worker of a subtask.
pub(crate) fn pinned_sinks(
    manifest: &Manifest,
    plan: &v1::JobPlan,
    registry: &Registry,
    writer: impl Fn(usize, u32) -> Option<WorkerId>,
) -> Vec<PinnedSink> {
    let operators = plan.vertices.iter().enumerate();
    let operators =
        operators.flat_map(|(vertex, chain)| chain.operators.iter().map(move |sink| (vertex, sink)));
    let leaves = |kind: &str| registry.commit_rules(kind).has_hidden_output;
    let pinned = operators.filter(|(_, sink)| leaves(&sink.kind)).map(|(vertex, sink)| {
        let output = held(manifest, &OperatorUid(sink.uid.clone()));
        let first = output.committables.iter().chain(&output.memories).next();
        let writer = first.and_then(|first| writer(vertex, first.subtask_index));
        let order = v1::PinOutput {
            operator: sink.uid.clone(),
            kind: sink.kind.clone(),
            settings: sink.settings.clone(),
            output: Some(output),
            ..v1::PinOutput::default()
        };
        PinnedSink { order, writer }
    });
    let has_any = |sink: &PinnedSink| {
        sink.order
            .output
            .as_ref()
            .is_some_and(|held| !held.committables.is_empty() || !held.memories.is_empty())
    };
    pinned.filter(has_any).collect()
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::time::timeout;
    use weir_connector_api::SystemClock;
    use weir_proto::v1::coordinator_message::Message;

    use super::*;
    use crate::cluster::AttachedSession;
    use crate::worker_link::SessionInfo;

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn pin_of_a_failed_savepoint_is_released_when_a_worker_and_its_store_are_back() {
        let clock = Arc::new(SystemClock::default());
        let cluster = Cluster::new(clock.clone(), MINUTE);
        let pins = Pins::new(cluster.clone(), clock.clone(), 1);
        pins.release_in_background(vec![PinnedSink { order: v1::PinOutput::default(), writer: None }]);
        clock.sleep(MINUTE).await;

        let worker = WorkerId("late".into());
        let info = SessionInfo { worker, data_address: String::new(), session: 1, leader_term: 1 };
        let Ok(AttachedSession::New(link, _)) = cluster.attach(v1::Register::default(), info) else {
            panic!("the worker is new")
        };
        let mut orders = std::pin::pin!(link.open(0).0);
        for failure in [Some(v1::Failure::default()), None] {
            let order = timeout(MINUTE, orders.next()).await.expect("the release is tried again").unwrap();
            let Some(Message::PinOutput(order)) = order.message else { panic!("{order:?}") };
            assert!(order.release);
            pins.answered(v1::OutputPinned { request_id: order.request_id, failure });
        }
        assert!(timeout(MINUTE, orders.next()).await.is_err(), "a released pin needs no further order");
    }
}
