//! The other coordinators of the cluster: how they begin it together, and how messages of the replicated log
//! reach them. It knows the log (`weir-raft`) and the wire, and neither jobs nor workers.

pub(crate) mod begin;
pub(crate) mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weir_core::Clock;
use weir_proto::net::Network;
use weir_proto::v1::CoordinatorsDetails;
use weir_proto::{leader, version};
use weir_raft::{Command, Effect, Handle, MemberId, NotChanged};

use crate::error::CoordinatorError;

/// How this coordinator takes part in a cluster of several.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replication {
    /// Its number, 1 to 999.
    pub id: MemberId,
    /// The coordinators that the cluster begins with, by number, and this one: host:port.
    pub peers: BTreeMap<MemberId, String>,
    /// Without a word from the leader for this long, and up to twice as long, another one is elected.
    pub election_timeout: Duration,
}

/// Numbers are below this. A coordinator that has lost its data joins again with a greater number in the log,
/// with the same last digits: as the member that it was, it could vote a second time.
pub(crate) const NUMBERS: MemberId = 1000;
/// How long another coordinator may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for its version, before this one takes part. Without an answer it does.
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
        let is_unknown = |details: &CoordinatorsDetails| {
            details.is_leading && details.coordinators.iter().all(|one| one.id != log.id())
        };
        if details.as_ref().is_some_and(is_unknown) {
            return true;
        }
    }
    false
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
    let others = replication.peers.iter().filter(|(id, _)| **id != replication.id);
    let answers = others.map(|(id, address)| async move {
        let details = tokio::select! {
            (_, details) = leader::ask(address.clone(), network) => details.ok(),
            () = clock.sleep(VERSION_TIMEOUT) => None,
        };
        details.map(|details| (id, details.version))
    });
    for (id, version) in futures::future::join_all(answers).await.into_iter().flatten() {
        // The first version that took part says nothing.
        if !version.is_empty() {
            let checked = version::check(&format!("coordinator {id}"), &version);
            checked.map_err(|error| CoordinatorError::Peers { reason: error.to_string() })?;
        }
    }
    Ok(())
}

/// Asks the coordinator that has followed furthest to lead, if this one does.
pub(crate) async fn hand_over(log: &Handle) {
    let now = log.status().borrow().clone();
    let others = now.progress.iter().filter(|(id, progress)| **id != now.id && progress.is_active);
    let voters = others.filter(|(id, _)| now.members.get(id) == Some(&true));
    if let Some((next, _)) = voters.max_by_key(|(_, progress)| progress.matched_index) {
        log.hand_over(*next).await;
    }
}

impl Replication {
    /// Takes the default of the election timeout, for the default lease.
    pub fn new(id: MemberId, peers: BTreeMap<MemberId, String>) -> Self {
        Replication { id, peers, election_timeout: Duration::from_millis(500) }
    }

    /// The address under which the others reach this coordinator.
    pub(crate) fn own_address(&self) -> &str {
        self.peers.get(&self.id).map_or("", String::as_str)
    }

    /// **Errors**: why it cannot be right.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.peers.keys().any(|id| !(1..NUMBERS).contains(id)) {
            return Err(format!("the numbers of coordinators are 1 to {}", NUMBERS - 1));
        }
        match self.peers.contains_key(&self.id) {
            true => Ok(()),
            false => Err(format!("--peers does not have this coordinator: number {}", self.id)),
        }
    }
}
