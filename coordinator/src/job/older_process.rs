//! Finds a process of the release before, which could get a job's tasks, become its next leader, or take it
//! over at another site.

use std::time::Duration;

use weir_proto::v1::WorkerState;

use super::master::CoordinatorContext;
use crate::cluster::releases::is_older;
use crate::members;

/// How often the leader asks the other coordinators for their versions.
const ASK_INTERVAL: Duration = Duration::from_secs(10);
const OLDER_SITE: &str = "the other site (WEIR_STANDBY lacks oldest-release=0.3)";

/// The worst comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum OlderProcess {
    /// It can get a job at any moment, so what it does not know is refused.
    Active { who: String, version: String },
    /// It may get one later: a drained worker, a silent coordinator, another site. Jobs get nothing unasked
    /// that it does not know, but no order is refused.
    Possible { who: String },
}

/// The worst one, by what the other coordinators have answered last.
pub(crate) fn older_process(context: &CoordinatorContext) -> Option<OlderProcess> {
    let cluster = &context.cluster;
    let mut found = Vec::new();
    if !cluster.older_workers().is_empty() {
        for worker in cluster.details().workers.into_iter().filter(|worker| is_older(&worker.version)) {
            let who = format!("worker {}", worker.worker);
            found.push(match worker.state() {
                WorkerState::Draining | WorkerState::Drained => OlderProcess::Possible { who },
                _ => OlderProcess::Active { who, version: worker.version },
            });
        }
    }
    for id in context.meta.others().into_keys() {
        match cluster.peer_version(id) {
            Some(version) if !is_older(&version) => {}
            Some(version) => found.push(OlderProcess::Active { who: members::name_of(id), version }),
            None => found.push(OlderProcess::Possible { who: members::name_of(id) }),
        }
    }
    found.extend(cluster.has_older_site().then(|| OlderProcess::Possible { who: OLDER_SITE.to_owned() }));
    found.into_iter().min()
}

/// The same after asking them, for an order of a user who may just have upgraded one.
pub(crate) async fn older_process_now(context: &CoordinatorContext) -> Option<OlderProcess> {
    ask_peers(context).await;
    older_process(context)
}

/// Follows the versions of the other coordinators, for ever.
pub(crate) async fn watch_peers(context: &CoordinatorContext) {
    loop {
        ask_peers(context).await;
        context.clock.sleep(ASK_INTERVAL).await;
    }
}

async fn ask_peers(context: &CoordinatorContext) {
    let answers = members::versions(context.meta.others(), &context.network, &context.clock).await;
    context.cluster.peers_answered(answers);
}
