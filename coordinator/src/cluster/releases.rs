//! Which processes of the cluster still run the release before, and what follows for slots and formats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::{JobId, WorkerId};

use super::Cluster;
use crate::job::master::CoordinatorContext;
use crate::members;

/// How often the leader asks the other coordinators for their versions.
const ASK_INTERVAL: Duration = Duration::from_secs(10);

/// How the versions of the release before begin. Older ones cannot be part of the cluster.
pub(crate) const RELEASE_BEFORE: &str = "0.2.";

/// Whether this is a version of the release before.
pub(crate) fn is_older(version: &str) -> bool {
    version.starts_with(RELEASE_BEFORE)
}

/// Whether all that may have to read a new checkpoint know format 6.
pub(crate) fn all_read_packed(context: &CoordinatorContext) -> bool {
    let is_alone = !context.meta.has_others();
    let state = context.cluster.inner.state.lock();
    state.ledger.older().is_empty() && (is_alone || state.has_current_peers)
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
        context.cluster.inner.state.lock().has_current_peers = others.keys().all(|id| current.contains(id));
        context.clock.sleep(ASK_INTERVAL).await;
    }
}

impl Cluster {
    /// The workers of the release before.
    pub(crate) fn older_workers(&self) -> BTreeSet<WorkerId> {
        self.inner.state.lock().ledger.older().clone()
    }

    /// The present or next request of a job gets no slots on them. Whether there are any.
    pub(crate) fn avoid_older_workers(&self, job: JobId) -> bool {
        let mut state = self.inner.state.lock();
        state.ledger.mark_too_new(job);
        !state.ledger.older().is_empty()
    }

    /// The end of a sentence on a job that waits for slots; empty unless it avoids older workers.
    pub(crate) fn why_not_older(&self, job: JobId) -> &'static str {
        match self.inner.state.lock().ledger.is_too_new(job) {
            true => "; workers of 0.2 lack settings of the job, so upgrade them or start a newer one",
            false => "",
        }
    }
}
