//! The other coordinators of the cluster: how they begin it together, and how messages of the replicated log
//! reach them. It knows the log (`weir-raft`) and the wire, and neither jobs nor workers.

pub(crate) mod begin;
pub(crate) mod joined;
pub(crate) mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use weir_core::Clock;
use weir_proto::net::Network;
use weir_proto::v1::CoordinatorsDetails;
use weir_proto::{leader, version};
use weir_raft::{Command, Effect, Handle, MemberId, NotChanged, Status};

use crate::error::CoordinatorError;

/// How this coordinator takes part in its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replication {
    /// Its number, 1 to 999.
    pub id: MemberId,
    /// The coordinators that the cluster begins with, by number, and this one: host:port. Empty for one
    /// that begins alone; others may join it.
    pub peers: BTreeMap<MemberId, String>,
    /// Without a word from the leader for this long, and up to twice as long, another one is elected.
    pub election_timeout: Duration,
}

/// This coordinator, as it is known to the others.
#[derive(Clone, Debug)]
pub(crate) struct Own {
    /// What it was started with.
    pub(crate) replication: Replication,
    /// Where it listens, which may be all addresses of its machine.
    pub(crate) listens_at: String,
    /// Where jobs that name no directory have their checkpoints.
    pub(crate) checkpoint_dir: String,
    /// The replicated log; `None` until it is a member.
    pub(crate) log: watch::Receiver<Option<Handle>>,
}

impl Own {
    /// The address under which the others reach it. Without `--peers` the first that joined has told it.
    pub(crate) fn address(&self) -> String {
        let learned = || {
            let log = self.log.borrow().clone()?;
            let mut members = log.read(weir_raft::members);
            members.remove(&log.id()).filter(|_| !members.is_empty())
        };
        let given = self.replication.own_address().map(str::to_owned);
        given.or_else(learned).unwrap_or_else(|| self.listens_at.clone())
    }

    /// Waits until this coordinator is a member whose status is so, or has ended. Only if it was told of no
    /// others: then it needs nobody for that.
    pub(crate) async fn if_alone_until(&self, is_so: impl FnMut(&Status) -> bool) {
        if self.replication.peers.len() > 1 {
            return;
        }
        let log = self.log.clone().wait_for(Option::is_some).await.ok().and_then(|log| log.clone());
        if let Some(log) = log {
            // An error: the node has ended.
            let _ = log.status().wait_for(is_so).await;
        }
    }
}

/// Numbers are below this. A coordinator that has lost its data joins again with a greater number in the log,
/// with the same last digits: as the member that it was, it could vote a second time.
pub(crate) const NUMBERS: MemberId = 1000;
/// How long another coordinator may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for its version. Without an answer, it is taken to fit.
const VERSION_TIMEOUT: Duration = Duration::from_millis(500);

/// A number in the log that no coordinator ever had, with the last digits of `number`. Only the leader of
/// `term` gives one.
///
/// **Errors**: this coordinator does not lead.
pub(crate) async fn next_id(log: &Handle, number: MemberId, term: u64) -> Result<MemberId, NotChanged> {
    let key = format!("lives/{number}");
    loop {
        let (life, command) = log.read(|table| {
            let last = table.get(&key).and_then(|last| std::str::from_utf8(last).ok()?.parse::<u64>().ok());
            let life = last.unwrap_or(0) + 1;
            (life, Command::of(vec![table.change(&key, Some(life.to_string().as_bytes()))]))
        });
        if log.change(term, &command).await? == Effect::Changed {
            return Ok(life * NUMBERS + number);
        }
    }
}

/// Whether some leader does not know this coordinator: it was removed. Nobody tells it, because messages go
/// to members only.
pub(crate) async fn is_removed(
    log: &Handle,
    replication: &Replication,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn Clock>,
) -> bool {
    let known = log.read(weir_raft::members).into_values().chain(replication.peers.values().cloned());
    for address in known.collect::<BTreeSet<_>>() {
        let details = tokio::select! {
            (_, details) = leader::ask(address, network) => details.ok(),
            () = clock.sleep(ANSWER_TIMEOUT) => None,
        };
        if details.is_some_and(|details| has_removed(&details, &log.status().borrow())) {
            return true;
        }
    }
    false
}

/// Whether this answer is that of the leader of the cluster, and lacks this member. A leader that is behind
/// it leads another cluster: it has lost its data, and begun alone.
fn has_removed(other: &CoordinatorsDetails, own: &Status) -> bool {
    let is_ahead = other.term >= own.term && other.last_index >= own.applied_index;
    other.is_leading && is_ahead && other.coordinators.iter().all(|one| one.id != own.id)
}

/// Checks that this program can work with those of the other coordinators, as far as they answer. Before it
/// takes part: as the leader it would write what they cannot read.
///
/// **Errors**: it cannot, and why.
pub(crate) async fn check_versions(
    replication: &Replication,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn Clock>,
) -> Result<(), CoordinatorError> {
    let mut others = replication.peers.clone();
    others.remove(&replication.id);
    for (id, version) in versions(others, network, clock).await {
        // The first version that took part says nothing.
        if !version.is_empty() {
            let checked = version::check(&name_of(id), &version);
            checked.map_err(|error| CoordinatorError::Peers { reason: error.to_string() })?;
        }
    }
    Ok(())
}

/// A coordinator as messages name it.
pub(crate) fn name_of(id: MemberId) -> String {
    format!("coordinator {}", id % NUMBERS)
}

/// The versions of the coordinators at these addresses, as far as they answer.
pub(crate) async fn versions(
    addresses: BTreeMap<MemberId, String>,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn Clock>,
) -> BTreeMap<MemberId, String> {
    let answers = addresses.into_iter().map(|(id, address)| async move {
        let details = tokio::select! {
            (_, details) = leader::ask(address, network) => details.ok(),
            () = clock.sleep(VERSION_TIMEOUT) => None,
        };
        details.map(|details| (id, details.version))
    });
    futures::future::join_all(answers).await.into_iter().flatten().collect()
}

/// Asks the coordinator that has followed furthest to lead, if this one does; whether there is one.
pub(crate) async fn hand_over(log: &Handle) -> bool {
    let now = log.status().borrow().clone();
    let others = now.progress.iter().filter(|(id, progress)| **id != now.id && progress.is_active);
    let voters = others.filter(|(id, _)| now.members.get(id) == Some(&true));
    let Some((next, _)) = voters.max_by_key(|(_, progress)| progress.matched_index) else { return false };
    log.hand_over(*next).await;
    true
}

impl Replication {
    /// Takes the default of the election timeout, for the default lease.
    pub fn new(id: MemberId, peers: BTreeMap<MemberId, String>) -> Self {
        Replication { id, peers, election_timeout: Duration::from_millis(500) }
    }

    /// A cluster of one, which others may join.
    pub fn alone() -> Self {
        Replication::new(1, BTreeMap::new())
    }

    /// The address that `--peers` has for this coordinator.
    pub(crate) fn own_address(&self) -> Option<&str> {
        self.peers.get(&self.id).map(String::as_str)
    }

    /// **Errors**: why it cannot be right.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.peers.keys().any(|id| !(1..NUMBERS).contains(id)) {
            return Err(format!("the numbers of coordinators are 1 to {}", NUMBERS - 1));
        }
        match self.peers.contains_key(&self.id) || (self.peers.is_empty() && self.id == 1) {
            true => Ok(()),
            false => Err(format!("--peers does not have this coordinator: number {}", self.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_that_has_begun_anew_removes_nobody() {
        let own = Status { id: 2, term: 5, applied_index: 90, ..Status::default() };
        let leader = |term, last_index| CoordinatorsDetails {
            is_leading: true,
            term,
            last_index,
            ..CoordinatorsDetails::default()
        };
        let removed = [(5, 91), (2, 91), (9, 10)].map(|(term, last)| has_removed(&leader(term, last), &own));
        assert_eq!(removed, [true, false, false]);
    }
}
