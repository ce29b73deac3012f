//! The services of a coordinator for the others, and for everybody who looks for the leader. They answer also
//! while this one does not lead, and before it is a member.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};
use weir_proto::peer::{Peer, only_nodes};
use weir_proto::v1;
use weir_proto::v1::coordinator_service_server::{CoordinatorService, CoordinatorServiceServer};
use weir_proto::v1::peer_service_server::{PeerService, PeerServiceServer};
use weir_raft::{Handle, MemberId, NotChanged, members};

use crate::access::{Access, Action, Credentials};
use crate::cluster::feature_level::admit;
use crate::data_dir::log_dir;
use crate::members::{NUMBERS, Own, begin, hand_over, next_id};
use crate::meta::replicated::feature_level;

/// Most bytes of one message of the log: a snapshot with the metadata of all jobs.
const MESSAGE_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Most bytes of a piece of it.
const PART_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Serves `weir.v1.CoordinatorService` and `weir.v1.PeerService`.
#[derive(Clone)]
pub(crate) struct Coordinators {
    inner: Arc<Inner>,
}

struct Inner {
    /// `None` for a coordinator without a replicated log.
    own: Option<Own>,
    listens_at: String,
    /// Absolute.
    data_dir: PathBuf,
    /// The tokens, while this coordinator leads.
    access: watch::Receiver<Option<Arc<Access>>>,
}

impl Coordinators {
    /// The services of a coordinator.
    pub(crate) fn new(
        own: Option<Own>,
        listens_at: String,
        data_dir: PathBuf,
        access: watch::Receiver<Option<Arc<Access>>>,
    ) -> Self {
        Coordinators { inner: Arc::new(Inner { own, listens_at, data_dir, access }) }
    }

    /// For clients and workers.
    pub(crate) fn for_all(&self) -> CoordinatorServiceServer<Self> {
        CoordinatorServiceServer::new(self.clone())
    }

    /// For the other coordinators.
    pub(crate) fn for_peers(&self) -> PeerServiceServer<Self> {
        PeerServiceServer::new(self.clone()).max_decoding_message_size(PART_BYTES_MAX)
    }

    /// This coordinator, if it has a replicated log. One that elects itself has done so.
    async fn own(&self) -> Option<&Own> {
        let own = self.inner.own.as_ref()?;
        own.if_alone_until(|status| status.is_leading || status.members.len() > 1).await;
        Some(own)
    }

    fn log(&self) -> Result<Handle, Status> {
        let log = self.inner.own.as_ref().and_then(|own| own.log.borrow().clone());
        log.ok_or_else(|| Status::unavailable("this coordinator is no member of a cluster yet"))
    }

    fn without_log(&self) -> v1::CoordinatorsDetails {
        let (id, address) = (1, self.inner.listens_at.clone());
        let own = v1::CoordinatorDetails { id, address, is_voter: true, matched_index: 0, is_active: true };
        v1::CoordinatorsDetails {
            id,
            leader_id: id,
            is_leading: true,
            coordinators: vec![own],
            version: weir_proto::VERSION.to_owned(),
            ..v1::CoordinatorsDetails::default()
        }
    }
}

#[tonic::async_trait]
impl CoordinatorService for Coordinators {
    async fn get_coordinators(
        &self,
        _: Request<v1::GetCoordinatorsRequest>,
    ) -> Result<Response<v1::CoordinatorsDetails>, Status> {
        let Some(own) = self.own().await else { return Ok(Response::new(self.without_log())) };
        let log = self.log()?;
        let (status, mut addresses) = (log.status().borrow().clone(), log.read(members));
        if status.is_alone() {
            // The log has the address of its first start, until somebody joins.
            addresses.insert(status.id, own.address());
        }
        let coordinator = |(id, is_voter): (&MemberId, &bool)| {
            let progress = status.progress.get(id).copied().unwrap_or_default();
            v1::CoordinatorDetails {
                id: *id,
                address: addresses.get(id).cloned().unwrap_or_default(),
                is_voter: *is_voter,
                matched_index: progress.matched_index,
                is_active: progress.is_active,
            }
        };
        Ok(Response::new(v1::CoordinatorsDetails {
            id: status.id,
            term: status.term,
            leader_id: status.leader.unwrap_or(0),
            is_leading: status.is_leading,
            coordinators: status.members.iter().map(coordinator).collect(),
            last_index: status.last_index,
            applied_index: status.applied_index,
            version: weir_proto::VERSION.to_owned(),
        }))
    }

    async fn remove_coordinator(
        &self,
        request: Request<v1::RemoveCoordinatorRequest>,
    ) -> Result<Response<v1::RemoveCoordinatorResponse>, Status> {
        // It ends that process, and all coordinators together are the cluster.
        let (credentials, id) = (Credentials::of(&request)?, only_nodes(request)?.into_inner().id);
        let log = self.log()?;
        if !log.status().borrow().members.contains_key(&id) {
            return Err(Status::not_found(format!("there is no coordinator {id}")));
        }
        if log.status().borrow().is_alone() {
            return Err(Status::failed_precondition("it is the only coordinator"));
        }
        let access = self.inner.access.borrow().clone();
        let access = access.ok_or_else(|| Status::unavailable("this coordinator does not lead"))?;
        let action = Action::new(v1::TokenRole::Admin, "remove coordinator", id.to_string());
        let remove = |_| async {
            if id == log.id() {
                hand_over(&log).await;
                return Err(Status::unavailable("it leads; another one will, and can remove it"));
            }
            log.remove_member(id).await.map_err(|error| refused(&error))
        };
        access.carry_out((&credentials, &action), remove, |_| None).await?;
        tracing::info!(id, "a coordinator was removed from the cluster");
        Ok(Response::new(v1::RemoveCoordinatorResponse {}))
    }
}

#[tonic::async_trait]
impl PeerService for Coordinators {
    async fn deliver(
        &self,
        request: Request<Streaming<v1::PeerMessage>>,
    ) -> Result<Response<v1::Delivered>, Status> {
        let (log, peer) = (self.log()?, Peer::of(&request)?);
        let (mut parts, mut message, mut sender) = (request.into_inner(), BytesMut::new(), String::new());
        while let Some(part) = parts.message().await? {
            // The others could not connect to it: it would be heard, and never hear an answer.
            if sender != part.sender_address {
                peer.check_address(&part.sender_address).map_err(Status::permission_denied)?;
                // Unheard, an older coordinator neither votes nor gets votes. It logs the reason.
                let level = log.read(feature_level);
                admit("the sender", &part.version, level).map_err(Status::failed_precondition)?;
                sender.clone_from(&part.sender_address);
            }
            if message.len() + part.part.len() > MESSAGE_BYTES_MAX {
                return Err(Status::resource_exhausted("a message of another coordinator is too large"));
            }
            message.extend_from_slice(&part.part);
            if part.is_last {
                log.receive(&part.sender_address, &message).await;
                message.clear();
            }
        }
        Ok(Response::new(v1::Delivered {}))
    }

    async fn greet(&self, request: Request<v1::GreetRequest>) -> Result<Response<v1::GreetResponse>, Status> {
        let peers: BTreeMap<_, _> = request.into_inner().peers.into_iter().collect();
        let own = self.own().await.map(|own| &own.replication.peers);
        let stage = begin::stage(&log_dir(&self.inner.data_dir));
        // Later the members may be others than those it began with.
        let is_same = stage == v1::BeginStage::Member || own == Some(&peers);
        let conflict = match (own, is_same) {
            (None, _) => "it is a cluster in one process, which nobody can join".to_owned(),
            (_, false) => {
                "it was started with other --peers; a cluster begins with the same at all".to_owned()
            }
            (Some(_), true) => String::new(),
        };
        Ok(Response::new(v1::GreetResponse { stage: stage.into(), conflict }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let peer = Peer::of(&request)?;
        let v1::JoinRequest { number, address, leader_address, checkpoint_dir } = request.into_inner();
        peer.check_address(&address).map_err(Status::permission_denied)?;
        let log = self.log()?;
        let status = log.status().borrow().clone();
        if !status.is_leading {
            return Err(Status::unavailable("another coordinator leads"));
        }
        let own = self.own().await.ok_or_else(|| Status::internal("a log without a member"))?;
        // A cluster that has grown already must get its members back, wherever its checkpoints are.
        if status.is_alone() {
            check_is_shared(&own.checkpoint_dir, &self.inner.data_dir)
                .map_err(Status::failed_precondition)?;
        }
        check_checkpoint_dir(&own.checkpoint_dir, &checkpoint_dir).map_err(Status::failed_precondition)?;
        let earlier: Vec<MemberId> =
            status.members.keys().filter(|id| *id % NUMBERS == number).copied().collect();
        let is_active = |id: &MemberId| status.progress.get(id).is_some_and(|progress| progress.is_active);
        // It may have asked before, and not have heard the answer.
        let has_joined = |id: &&MemberId| {
            let has_nothing = status.progress.get(*id).is_none_or(|progress| progress.matched_index == 0);
            !status.members[*id] && has_nothing && log.read(members).get(*id) == Some(&address)
        };
        if let Some(id) = earlier.iter().find(has_joined) {
            return Ok(Response::new(v1::JoinResponse { id: *id }));
        }
        if let Some(id) = earlier.iter().find(|id| is_active(id)) {
            return Err(Status::already_exists(format!("coordinator {id} is running")));
        }
        if status.is_alone() {
            // Where it listens may be all addresses of its machine, or not the port that others reach.
            let is_learned = own.replication.own_address().is_none() && !leader_address.is_empty();
            let own_address = if is_learned { leader_address } else { own.address() };
            log.set_address(status.term, &own_address).await.map_err(|error| refused(&error))?;
        }
        let next = next_id(&log, number, status.term).await.map_err(|error| refused(&error))?;
        for id in earlier {
            log.remove_member(id).await.map_err(|error| refused(&error))?;
        }
        log.add_member(next, address.clone()).await.map_err(|error| refused(&error))?;
        tracing::info!(id = next, address, "a coordinator joins the cluster");
        Ok(Response::new(v1::JoinResponse { id: next }))
    }
}

fn plain(directory: &str) -> &str {
    directory.strip_prefix("file://").unwrap_or(directory).trim_end_matches('/')
}

/// **Errors**: the checkpoints would be lost with this coordinator, however many others there are.
fn check_is_shared(checkpoint_dir: &str, data_dir: &Path) -> Result<(), String> {
    match Path::new(plain(checkpoint_dir)).starts_with(data_dir) {
        false => Ok(()),
        true => Err(format!(
            "the leader has the checkpoints in its own data directory, and they would be lost with it: stop \
             it and the workers, copy all in '{checkpoint_dir}' to a directory or bucket that all reach, and \
             give that to all coordinators as --checkpoint-dir"
        )),
    }
}

/// **Errors**: as the leader, the coordinator that joins would not find the checkpoints of the jobs.
fn check_checkpoint_dir(own: &str, other: &str) -> Result<(), String> {
    match other.is_empty() || plain(own) == plain(other) {
        true => Ok(()),
        false => Err(format!("the jobs have their checkpoints in '{own}': give it --checkpoint-dir {own}")),
    }
}

fn refused(error: &NotChanged) -> Status {
    match error {
        NotChanged::NotLeading(_) => Status::unavailable(error.to_string()),
        NotChanged::Refused(_) => Status::failed_precondition(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_in_the_data_directory_are_not_shared() {
        let is_shared = |directory| check_is_shared(directory, Path::new("/weir/one")).is_ok();
        assert_eq!(
            ["/weir/one/checkpoints", "file:///weir/one/a/b", "/weir/one/"].map(is_shared),
            [false; 3]
        );
        assert_eq!(["/weir/checkpoints", "/weir/one-for-all", "s3://weir/one"].map(is_shared), [true; 3]);
    }
}
