//! The way to the node of a member, for everyone else in its process.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use raft::eraftpb::{EntryType, Message, MessageType};
use tokio::sync::{mpsc, oneshot, watch};

use crate::membership::{self, MemberChange, MemberId};
use crate::table::{Command, Effect, Table};

/// Largest encoded command.
pub(crate) const COMMAND_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What a member knows of itself and the others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// Its number.
    pub id: MemberId,
    /// The newest term that it knows.
    pub term: u64,
    /// The leader of this term; `None` if it knows none.
    pub leader: Option<MemberId>,
    /// Whether it leads, and its table has everything that earlier leaders have committed.
    pub is_leading: bool,
    /// Last entry of its log.
    pub last_index: u64,
    /// Last entry that is part of its table.
    pub applied_index: u64,
    /// Whether each member votes.
    pub members: BTreeMap<MemberId, bool>,
    /// The others, as the leader sees them; empty elsewhere.
    pub progress: BTreeMap<MemberId, Progress>,
}

impl Status {
    /// Whether it is the only member. Then nobody else can lead, or become a member, without it.
    pub fn is_alone(&self) -> bool {
        self.members.len() == 1 && self.members.contains_key(&self.id)
    }
}

/// A member as its leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// Its log is the leader's up to here.
    pub matched_index: u64,
    /// Whether it has answered lately.
    pub is_active: bool,
}

/// This member does not lead in that term, or no longer. What was asked of it may happen, if the next leader
/// has it in its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("another coordinator leads, or none, since term {term}")]
pub struct NotLeading {
    /// The newest term that it knows.
    pub term: u64,
}

/// Why a command is not known to have an effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotChanged {
    /// See there.
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    /// It was not accepted, and has no effect.
    #[error("{0}")]
    Refused(String),
}

/// A request to the node.
#[derive(Debug)]
pub(crate) enum Request {
    Received { sender_address: String, message: Box<Message> },
    Change { term: u64, command: Vec<u8>, answer: Answer<Effect> },
    Confirm { term: u64, answer: Answer<()> },
    ChangeMembers { change: MemberChange, answer: Answer<Effect> },
    HandOver { to: MemberId },
}

pub(crate) type Answer<T> = oneshot::Sender<Result<T, NotChanged>>;

/// Handle to a member; cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) id: MemberId,
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) table: Arc<RwLock<Table>>,
    pub(crate) status: watch::Receiver<Status>,
}

impl Handle {
    /// The member's own number.
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// The status of the member; changes can be awaited.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Reads the table as it is at this member. Only the leader's is current, and only if [`Handle::confirm`]
    /// says so.
    pub fn read<T>(&self, look: impl FnOnce(&Table) -> T) -> T {
        look(&self.table.read())
    }

    /// Applies a command, if this member leads in `term`. It is durable at most members when this returns,
    /// and part of the table here.
    ///
    /// **Errors**: see [`NotChanged`]. **Cancel safety**: the command may be applied or not.
    pub async fn change(&self, term: u64, command: &Command) -> Result<Effect, NotChanged> {
        let command = prost::Message::encode_to_vec(command);
        if command.len() > COMMAND_BYTES_MAX {
            let (size, max) = (command.len(), COMMAND_BYTES_MAX);
            return Err(NotChanged::Refused(format!("a change has {size} bytes, {max} are allowed")));
        }
        self.ask(|answer| Request::Change { term, command, answer }).await
    }

    /// Asks a majority whether this member still leads in `term`. If so, it did after this call began: no
    /// newer leader had begun its term before. No clock is involved.
    ///
    /// **Errors**: it does not lead. Does not return while no majority answers.
    pub async fn confirm(&self, term: u64) -> Result<(), NotLeading> {
        let leads_alone = |status: &Status| status.is_leading && status.term == term && status.is_alone();
        if self.status.has_changed().is_ok() && leads_alone(&self.status.borrow()) {
            // It is its own majority. The node may be waiting for a slow disk, and leases must not.
            return Ok(());
        }
        match self.ask(|answer| Request::Confirm { term, answer }).await {
            Ok(()) => Ok(()),
            Err(NotChanged::NotLeading(error)) => Err(error),
            Err(NotChanged::Refused(_)) => Err(NotLeading { term: self.status.borrow().term }),
        }
    }

    /// Adds a member that receives the log. The leader lets it vote when it has caught up.
    ///
    /// **Errors**: this member does not lead, or another change of the members is under way.
    pub async fn add_member(&self, id: MemberId, address: String) -> Result<(), NotChanged> {
        let change = MemberChange::Learner(id, address);
        self.ask(|answer| Request::ChangeMembers { change, answer }).await.map(drop)
    }

    /// Sets where the others reach this member, if it leads in `term`.
    ///
    /// **Errors**: as [`Handle::change`].
    pub async fn set_address(&self, term: u64, address: &str) -> Result<(), NotChanged> {
        loop {
            let command = self.read(|table| membership::set_address(table, self.id, address));
            if self.change(term, &command).await? == Effect::Changed {
                return Ok(());
            }
        }
    }

    /// Removes a member.
    ///
    /// **Errors**: as [`Handle::add_member`].
    pub async fn remove_member(&self, id: MemberId) -> Result<(), NotChanged> {
        let change = MemberChange::Removed(id);
        self.ask(|answer| Request::ChangeMembers { change, answer }).await.map(drop)
    }

    /// Asks another member to lead, if this one does. [`Handle::status`] shows when that has happened.
    pub async fn hand_over(&self, to: MemberId) {
        // A node that has ended leads no more.
        let _ = self.requests.send(Request::HandOver { to }).await;
    }

    /// Takes a message of another member, encoded, which is reached at `sender_address`: a member that was
    /// away may not know those that were added meanwhile. Drops a message that this version does not know.
    pub async fn receive(&self, sender_address: &str, message: &[u8]) {
        match <Message as raft_prost::Message>::decode(message) {
            Ok(message) if is_known(&message) && message.to == self.id => {
                let (sender_address, message) = (sender_address.to_owned(), Box::new(message));
                // After its end a node takes nothing.
                let _ = self.requests.send(Request::Received { sender_address, message }).await;
            }
            Ok(message) => tracing::debug!(from = message.from, to = message.to, "ignored a message"),
            Err(error) => tracing::warn!(%error, "ignored a message that cannot be read"),
        }
    }

    async fn ask<T>(&self, request: impl FnOnce(Answer<T>) -> Request) -> Result<T, NotChanged> {
        let gone = || NotChanged::NotLeading(NotLeading { term: self.status.borrow().term });
        let (tx, rx) = oneshot::channel();
        self.requests.send(request(tx)).await.map_err(|_| gone())?;
        rx.await.map_err(|_| gone())?
    }
}

/// The raft crate panics on kinds that it does not know, and trusts those that are for the own member.
fn is_known(message: &Message) -> bool {
    let is_of_others = MessageType::from_i32(message.msg_type).is_some_and(|kind| {
        use MessageType::*;
        // Only a leader asks whether it leads, and asks itself.
        let is_read = matches!(kind, MsgReadIndex | MsgReadIndexResp);
        let is_own =
            matches!(kind, MsgHup | MsgBeat | MsgPropose | MsgUnreachable | MsgSnapStatus | MsgCheckQuorum);
        !is_read && !is_own
    });
    is_of_others && message.entries.iter().all(|entry| EntryType::is_valid(entry.entry_type))
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{ConfState, Entry, Snapshot, SnapshotMetadata};

    use super::*;

    /// What members of two releases send each other: these bytes never change.
    #[test]
    fn golden_bytes() {
        let entry = Entry { entry_type: 1, term: 2, index: 3, data: b"d".into(), ..Entry::default() };
        let conf_state = Some(ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() });
        let metadata = Some(SnapshotMetadata { conf_state, index: 4, term: 5 });
        let message = Message {
            msg_type: MessageType::MsgAppend as i32,
            to: 1,
            from: 2,
            term: 3,
            log_term: 4,
            index: 5,
            entries: vec![entry],
            commit: 6,
            snapshot: Some(Snapshot { data: b"s".into(), metadata }),
            reject: true,
            reject_hint: 7,
            context: b"c".into(),
            ..Message::default()
        };
        let bytes = raft_prost::Message::encode_to_vec(&message);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = "0803100118022003280430053a090801100218032201644006\
                      4a120a0173120d0a070a0201021201031004180550015807620163";
        assert_eq!(hex, golden);
    }
}
