//! The members of a cluster and their addresses. Who votes is part of Raft's own state; the addresses are
//! values of the table, `member/<id>`, so every member and every snapshot has them.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Snapshot};

use crate::table::{Command, Table};

/// Number of a member; unique in its cluster, and never used again once its data is lost.
pub type MemberId = u64;

const PREFIX: &str = "member/";

fn key(id: MemberId) -> String {
    format!("{PREFIX}{id:020}")
}

/// The address of a member.
pub fn member_address(table: &Table, id: MemberId) -> Option<String> {
    table.get(&key(id)).map(|address| String::from_utf8_lossy(address).into_owned())
}

/// The command that gives a member this address.
pub(crate) fn set_address(table: &Table, id: MemberId, address: &str) -> Command {
    Command::of(vec![table.change(&key(id), Some(address.as_bytes()))])
}

/// All members with their addresses.
pub fn members(table: &Table) -> BTreeMap<MemberId, String> {
    let ids = table.with_prefix(PREFIX).filter_map(|(key, address)| {
        let id = key.strip_prefix(PREFIX)?.parse::<MemberId>().ok()?;
        Some((id, String::from_utf8_lossy(address).into_owned()))
    });
    ids.collect()
}

/// The snapshot that a new cluster begins with; the same at each of its members. A member that is added later
/// starts without one, and gets it from the leader.
pub fn first_snapshot(members: &BTreeMap<MemberId, String>, mut table: Table, term: u64) -> Snapshot {
    for (id, address) in members {
        table.apply(&set_address(&table, *id, address)).expect("it was computed from this table");
    }
    let mut snapshot = Snapshot { data: table.encode(), ..Snapshot::default() };
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (1, term.max(1));
    metadata.set_conf_state(ConfState { voters: members.keys().copied().collect(), ..ConfState::default() });
    snapshot
}

/// A change of the members, as an entry of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MemberChange {
    /// Receives the log, and does not vote yet.
    Learner(MemberId, String),
    /// Votes from now on.
    Voter(MemberId),
    /// Is no member any more.
    Removed(MemberId),
}

impl MemberChange {
    pub(crate) fn id(&self) -> MemberId {
        match self {
            MemberChange::Learner(id, _) | MemberChange::Voter(id) | MemberChange::Removed(id) => *id,
        }
    }

    pub(crate) fn to_raft(&self) -> ConfChangeV2 {
        let (kind, address) = match self {
            MemberChange::Learner(_, address) => (ConfChangeType::AddLearnerNode, address.as_bytes()),
            MemberChange::Voter(_) => (ConfChangeType::AddNode, &[][..]),
            MemberChange::Removed(_) => (ConfChangeType::RemoveNode, &[][..]),
        };
        let mut single = ConfChangeSingle { node_id: self.id(), ..ConfChangeSingle::default() };
        single.set_change_type(kind);
        ConfChangeV2 { changes: vec![single], context: address.to_vec(), ..ConfChangeV2::default() }
    }
}

/// Keeps the addresses in step with a change of the members.
pub(crate) fn apply(table: &mut Table, change: &ConfChangeV2) {
    for single in &change.changes {
        let address = Bytes::copy_from_slice(&change.context);
        let change = match single.get_change_type() {
            ConfChangeType::RemoveNode => table.change(&key(single.node_id), None),
            _ if address.is_empty() => continue,
            _ => table.change(&key(single.node_id), Some(&address)),
        };
        table.apply(&Command::of(vec![change])).expect("it was computed from this table");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_follow_the_members() {
        let members_of = |ids: &[MemberId]| ids.iter().map(|id| (*id, format!("h:{id}"))).collect();
        let first = first_snapshot(&members_of(&[1, 2]), Table::default(), 0);
        assert_eq!(first.get_metadata().get_conf_state().voters, [1, 2]);
        let mut table = Table::decode(first.data.into()).expect("a table");
        apply(&mut table, &MemberChange::Learner(10, "h:10".to_owned()).to_raft());
        apply(&mut table, &MemberChange::Voter(10).to_raft());
        apply(&mut table, &MemberChange::Removed(1).to_raft());
        assert_eq!(members(&table), members_of(&[2, 10]));
        assert_eq!(member_address(&table, 10).as_deref(), Some("h:10"));
    }
}
