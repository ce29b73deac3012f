//! Which processes of the cluster still run the release before, and what follows for slots.

use std::collections::BTreeSet;

use weir_core::{JobId, WorkerId};

use super::Cluster;

/// How the versions of the release before begin. Older ones cannot be part of the cluster.
pub(crate) const RELEASE_BEFORE: &str = "0.2.";

/// Whether this is a version of the release before.
pub(crate) fn is_older(version: &str) -> bool {
    version.starts_with(RELEASE_BEFORE)
}

impl Cluster {
    /// Whether every other coordinator has said that it does not run the release before.
    pub(crate) fn has_current_peers(&self) -> bool {
        self.inner.state.lock().has_current_peers
    }

    /// Notes whether they have.
    pub(crate) fn set_current_peers(&self, are_current: bool) {
        self.inner.state.lock().has_current_peers = are_current;
    }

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
