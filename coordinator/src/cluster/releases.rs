//! Which processes of the cluster still run the release before, and what follows for slots.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::{JobId, WorkerId};
use weir_raft::MemberId;

use super::Cluster;

/// How the versions of the release before begin. Older ones cannot be part of the cluster.
pub(crate) const RELEASE_BEFORE: &str = "0.2.";

/// Whether this is a version of the release before.
pub(crate) fn is_older(version: &str) -> bool {
    version.starts_with(RELEASE_BEFORE)
}

/// The versions that the other coordinators have told.
#[derive(Debug, Default)]
pub(super) struct PeerVersions(BTreeMap<MemberId, String>);

impl PeerVersions {
    /// A silent one that was upgraded counts as that. One that was not may come back with either release.
    fn answered(&mut self, answers: BTreeMap<MemberId, String>) {
        self.0.retain(|_, version| !is_older(version));
        self.0.extend(answers);
    }
}

impl Cluster {
    /// The version of another coordinator, if it is known.
    pub(crate) fn peer_version(&self, id: MemberId) -> Option<String> {
        self.inner.state.lock().peer_versions.0.get(&id).cloned()
    }

    /// All other coordinators were asked for their versions, and these have answered.
    pub(crate) fn peers_answered(&self, answers: BTreeMap<MemberId, String>) {
        self.inner.state.lock().peer_versions.answered(answers);
    }

    /// Whether a site that may run the release before can take jobs over.
    pub(crate) fn has_older_site(&self) -> bool {
        self.inner.state.lock().has_older_site
    }

    /// Notes whether one can.
    pub(crate) fn set_older_site(&self, has_older_site: bool) {
        self.inner.state.lock().has_older_site = has_older_site;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_coordinator_keeps_its_version_only_if_it_was_upgraded() {
        let mut versions = PeerVersions::default();
        let answers = [(1, "0.2.0"), (2, "0.3.0"), (3, "0.3.0")];
        versions.answered(answers.map(|(id, version)| (id, version.to_owned())).into());
        versions.answered([(3, "0.2.0".to_owned())].into());
        assert_eq!(Vec::from_iter(versions.0), [(2, "0.3.0".to_owned()), (3, "0.2.0".to_owned())]);
    }
}
