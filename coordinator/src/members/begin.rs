//! How a coordinator without data begins.
//!
//! It may be one of a new cluster, or one that has lost its disk. The second must not go on as the member
//! that it was: it has forgotten its votes and what it answered for, and a majority that counts on them could
//! lose a committed entry. From inside the two look the same, so it asks the others.
//!
//! ```text
//! NEW --- all others are NEW or PREPARED --> PREPARED (on disk) --- all are, or one is a MEMBER --> MEMBER
//!    \--- some other is a MEMBER --> this one has lost its data, or was added: it joins
//! ```
//! So a cluster begins when all its coordinators have met once, and never by a part of them. One without
//! `--peers` has nobody to meet, and is a MEMBER at once, unless others had joined it (`joined.rs`).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use weir_core::Clock;
use weir_proto::net::{self, Network};
use weir_proto::v1;
use weir_proto::v1::BeginStage;
use weir_proto::v1::peer_service_client::PeerServiceClient;
use weir_raft::{LogFiles, MemberId, first_snapshot};

use super::{ANSWER_TIMEOUT, NUMBERS, Own, Replication};
use crate::error::CoordinatorError;

/// Pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);
/// The file that says that this coordinator has met all others. It holds its `--id`; earlier versions left it
/// empty.
const PREPARED: &str = "prepared";
/// The file that holds its number in the log, if that is not the one it was started with.
const NUMBER: &str = "number";

/// What a coordinator without data does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Wait,
    Prepare,
    Begin,
    Join,
}

/// Decides from the stages of all others; `None` for one that does not answer.
fn next_step(own: BeginStage, others: &[Option<BeginStage>]) -> Step {
    let is_begun = others.contains(&Some(BeginStage::Member));
    let have_all =
        |stages: &[BeginStage]| others.iter().all(|other| other.is_some_and(|other| stages.contains(&other)));
    match own {
        BeginStage::New if is_begun => Step::Join,
        BeginStage::New if have_all(&[BeginStage::New, BeginStage::Prepared]) => Step::Prepare,
        BeginStage::Prepared if is_begun || have_all(&[BeginStage::Prepared]) => Step::Begin,
        _ => Step::Wait,
    }
}

/// How far the coordinator with this directory is.
pub(crate) fn stage(directory: &Path) -> BeginStage {
    match (directory.join("snapshot").exists() || directory.join(NUMBER).exists(), directory.join(PREPARED)) {
        (true, _) => BeginStage::Member,
        (false, prepared) if prepared.exists() => BeginStage::Prepared,
        (false, _) => BeginStage::New,
    }
}

/// The number of this coordinator in the log.
fn number(directory: &Path, replication: &Replication) -> std::io::Result<MemberId> {
    match std::fs::read_to_string(directory.join(NUMBER)) {
        Ok(text) => text.trim().parse().map_err(std::io::Error::other),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(replication.id),
        Err(error) => Err(error),
    }
}

/// Checks that the directory is that of this coordinator. With the log of another one it would vote twice.
///
/// **Errors**: it is not, or cannot be read.
pub(crate) fn check_owner(directory: &Path, replication: &Replication) -> Result<(), CoordinatorError> {
    let read = |name: &str| match std::fs::read_to_string(directory.join(name)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(CoordinatorError::DataDir { path: directory.join(name), source }),
    };
    let refused = |reason: String| Err(CoordinatorError::Peers { reason });
    let owner = match read(NUMBER)?.or(read(PREPARED)?) {
        Some(_) if replication.peers.is_empty() => {
            return refused("the data directory was begun with --id and --peers: give them again".to_owned());
        }
        Some(text) => text.trim().parse::<MemberId>().ok().map(|id| id % NUMBERS),
        None => (stage(directory) == BeginStage::Member).then_some(Replication::alone().id),
    };
    match owner.filter(|owner| *owner != replication.id) {
        Some(owner) => {
            refused(format!("the data directory is that of coordinator {owner}: give --id {owner}"))
        }
        None => Ok(()),
    }
}

/// Waits until this coordinator is a member, and returns its number in the log. Others can be asked
/// meanwhile. A new cluster begins with a greater term than `earlier_term`, in which a coordinator without
/// others has led on this directory: workers refuse the older.
///
/// **Errors**: a directory that cannot be written, or coordinators that were started with other peers.
pub(crate) async fn until_member(
    files: &LogFiles,
    earlier_term: u64,
    own: &Own,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn Clock>,
) -> Result<MemberId, CoordinatorError> {
    let (directory, replication) = (files.directory(), &own.replication);
    let failed = |source| CoordinatorError::DataDir { path: directory.to_owned(), source };
    let begin = |members| files.begin(&first_snapshot(members, Default::default(), 1), earlier_term);
    let only = BTreeMap::from([(replication.id, own.address())]);
    if replication.peers.is_empty() && stage(directory) != BeginStage::Member {
        begin(&only).map_err(failed)?;
    }
    let (mut told, mut refusal) = (None, String::new());
    while stage(directory) != BeginStage::Member {
        let (others, silent) = greet_all(replication, network, clock).await?;
        match next_step(stage(directory), &others) {
            Step::Prepare => {
                let id = format!("{}\n", replication.id);
                weir_durable::replace(&directory.join(PREPARED), id.as_bytes()).map_err(failed)?;
                continue;
            }
            Step::Begin => {
                begin(&replication.peers).map_err(failed)?;
                break;
            }
            Step::Join => match join(own, network, clock).await {
                Ok(id) => {
                    tracing::info!(id, "joins the cluster, and takes over the state of its leader");
                    weir_durable::replace(&directory.join(NUMBER), format!("{id}\n").as_bytes())
                        .map_err(failed)?;
                    break;
                }
                Err(reason) if reason != refusal => {
                    tracing::warn!(reason, "cannot join the cluster yet");
                    refusal = reason;
                }
                Err(_) => {}
            },
            Step::Wait if told.as_ref() != Some(&silent) => {
                tracing::info!(
                    silent,
                    "a new cluster begins when all its coordinators run; waits for the others"
                );
                told = Some(silent);
            }
            Step::Wait => {}
        }
        clock.sleep(PAUSE).await;
    }
    number(directory, replication).map_err(failed)
}

async fn connect(address: &str, network: &Arc<dyn Network>) -> Result<PeerServiceClient<Channel>, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
    let channel = net::connect(&endpoint, network).await;
    Ok(PeerServiceClient::new(channel.map_err(|error| weir_core::error::report(&error))?))
}

/// How far the others are, and why some do not answer.
///
/// **Errors**: all answer, none is a member, and one was started with other peers. In a cluster that exists
/// that is no mistake: one that has lost its disk does not know those that were added since.
async fn greet_all(
    replication: &Replication,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn Clock>,
) -> Result<(Vec<Option<BeginStage>>, String), CoordinatorError> {
    let (mut stages, mut silent, mut conflicts) = (Vec::new(), Vec::new(), Vec::new());
    for (id, address) in replication.peers.iter().filter(|(id, _)| **id != replication.id) {
        match greet(address, replication, network, clock).await {
            Ok(answer) if !answer.conflict.is_empty() => {
                stages.push(None);
                conflicts.push(format!("coordinator {id} at {address} says: {}", answer.conflict));
            }
            Ok(answer) => stages.push(Some(answer.stage())),
            Err(reason) => {
                stages.push(None);
                silent.push(format!("coordinator {id} at {address}: {reason}"));
            }
        }
    }
    if !conflicts.is_empty() && silent.is_empty() && !stages.contains(&Some(BeginStage::Member)) {
        return Err(CoordinatorError::Peers { reason: conflicts.join("; ") });
    }
    Ok((stages, [conflicts, silent].concat().join("; ")))
}

/// **Errors**: why it does not answer.
async fn greet(
    address: &str,
    replication: &Replication,
    network: &Arc<dyn Network>,
    clock: &Arc<dyn Clock>,
) -> Result<v1::GreetResponse, String> {
    let peers: BTreeMap<_, _> = replication.peers.clone();
    let answer = async {
        let request = v1::GreetRequest { peers: peers.into_iter().collect() };
        let answer = connect(address, network).await?.greet(request).await;
        answer.map(tonic::Response::into_inner).map_err(|status| net::reason(&status))
    };
    tokio::select! {
        answer = answer => answer,
        () = clock.sleep(ANSWER_TIMEOUT) => Err("it does not answer".to_owned()),
    }
}

/// Asks all others to become a member; the number in the log if the leader has agreed.
///
/// **Errors**: why not, in words.
async fn join(own: &Own, network: &Arc<dyn Network>, clock: &Arc<dyn Clock>) -> Result<MemberId, String> {
    let (replication, mut refusal) = (&own.replication, "no coordinator leads".to_owned());
    let others = replication.peers.iter().filter(|(id, _)| **id != replication.id);
    for (_, address) in others {
        let request = v1::JoinRequest {
            number: replication.id,
            address: own.address(),
            leader_address: address.clone(),
            checkpoint_dir: own.checkpoint_dir.clone(),
        };
        let answer = async { Some(connect(address, network).await.ok()?.join(request).await) };
        let answer = tokio::select! {
            answer = answer => answer,
            () = clock.sleep(ANSWER_TIMEOUT) => None,
        };
        match answer {
            Some(Ok(answer)) => return Ok(answer.into_inner().id),
            // Those that do not lead are unavailable.
            Some(Err(status)) if status.code() != Code::Unavailable => {
                status.message().clone_into(&mut refusal)
            }
            Some(Err(_)) | None => {}
        }
    }
    Err(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAGES: [BeginStage; 3] = [BeginStage::New, BeginStage::Prepared, BeginStage::Member];

    #[test]
    fn directory_is_refused_to_another_coordinator() {
        let with = |id| Replication::new(id, [(id, "host:1".to_owned())].into());
        // Whether it is open to a coordinator without `--peers`, to number 1, and to number 2.
        let cases: [(&[(&str, &str)], _); 5] = [
            (&[], [true, true, true]),
            (&[("snapshot", "")], [true, true, false]),
            (&[("snapshot", ""), (PREPARED, "2\n")], [false, false, true]),
            (&[("snapshot", ""), (PREPARED, "")], [false, true, true]),
            (&[(NUMBER, "3001\n")], [false, true, false]),
        ];
        for (files, expected) in cases {
            let directory = tempfile::tempdir().expect("a directory");
            for (name, text) in files {
                std::fs::write(directory.path().join(name), text).expect("write");
            }
            let is_open = |started| check_owner(directory.path(), &started).is_ok();
            assert_eq!([Replication::alone(), with(1), with(2)].map(is_open), expected, "{files:?}");
        }
    }

    /// Carries e6 of the failure list: a coordinator that has lost its disk never begins as if it were new.
    /// All orders in which three coordinators act, lose their disks and cannot reach each other.
    #[test]
    fn cluster_begins_once_and_who_has_lost_its_disk_joins() {
        let mut seen = std::collections::BTreeSet::new();
        // For each: its stage, and whether it was ever a member.
        let mut open = vec![[(0usize, false); 3]];
        while let Some(cluster) = open.pop() {
            if !seen.insert(cluster) {
                continue;
            }
            for own in 0..3 {
                for unreachable in 0..4 {
                    let others: Vec<_> = (0..3)
                        .filter(|other| *other != own)
                        .map(|other| (other != unreachable).then_some(STAGES[cluster[other].0]))
                        .collect();
                    let mut next = cluster;
                    match next_step(STAGES[cluster[own].0], &others) {
                        Step::Prepare => next[own].0 = 1,
                        Step::Begin => {
                            assert!(
                                !cluster[own].1,
                                "it was a member, and has forgotten its votes: {cluster:?}"
                            );
                            next[own] = (2, true);
                        }
                        // With a number that nobody has counted on.
                        Step::Join => next[own] = (2, true),
                        Step::Wait => {}
                    }
                    open.push(next);
                }
                // It loses its disk, while at least two others remember the cluster.
                let members = cluster.iter().filter(|(stage, _)| *stage == 2).count();
                if members == 3 {
                    let mut next = cluster;
                    next[own].0 = 0;
                    open.push(next);
                }
            }
        }
        assert!(seen.iter().any(|cluster| cluster.iter().all(|(stage, _)| *stage == 2)), "they do begin");
    }
}
