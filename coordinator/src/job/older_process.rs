//! Finds a process of the release before, which could get a job's tasks or become its next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_proto::v1::WorkerState;

use super::master::CoordinatorContext;
use crate::cluster::releases::is_older;
use crate::members;

/// How often the leader asks the other coordinators for their versions.
const ASK_INTERVAL: Duration = Duration::from_secs(10);

/// The name and version of one. A worker that is drained gets no tasks, and does not count.
pub(crate) async fn older_process(context: &CoordinatorContext) -> Option<(String, String)> {
    let peers = members::versions(context.meta.others(), &context.network, &context.clock).await;
    let workers = context.cluster.details().workers.into_iter();
    workers
        .filter(|worker| !matches!(worker.state(), WorkerState::Draining | WorkerState::Drained))
        .map(|worker| (format!("worker {}", worker.worker), worker.version))
        .chain(peers)
        .find(|(_, version)| is_older(version))
}

/// Whether all that may have to read a new checkpoint know format 6.
pub(crate) fn all_read_packed(context: &CoordinatorContext) -> bool {
    let cluster = &context.cluster;
    cluster.older_workers().is_empty() && (!context.meta.has_others() || cluster.has_current_peers())
}

/// Follows the versions of the other coordinators, for ever. One that is silent keeps its last answer, and
/// counts as older if it has given none: it may come back and lead.
pub(crate) async fn watch_peers(context: &CoordinatorContext) {
    let mut current = BTreeSet::new();
    loop {
        let others = context.meta.others();
        for (id, address) in others.clone() {
            let asked = BTreeMap::from([(id, address)]);
            match members::versions(asked, &context.network, &context.clock).await.pop() {
                Some((_, version)) if is_older(&version) => _ = current.remove(&id),
                Some(_) => _ = current.insert(id),
                None => {}
            }
        }
        context.cluster.set_current_peers(others.keys().all(|id| current.contains(id)));
        context.clock.sleep(ASK_INTERVAL).await;
    }
}
