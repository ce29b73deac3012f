//! The state machine: values by key, and commands that change them. Pure. It does not know what the values
//! are.
//!
//! A command says what a value becomes, and not what happened. So a later version of the program may change
//! what leads to a value, and members of both versions still apply the log to the same state. Of a large
//! value that changes a little, only the changed part is in the command.
//!
//! Each change names the value that it replaces by a digest. A command that expects another value changes
//! nothing: its author had an old view. And each names what it leads to, so that a member whose state differs
//! from that of the others notices it with the next command, and leaves.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

/// Version of an encoded table that this program writes, and the newest it reads.
const TABLE_VERSION: u32 = 1;
/// Version of the meaning of a command.
const COMMAND_VERSION: u32 = 1;

/// Values by key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Table {
    values: BTreeMap<String, Bytes>,
    /// Kept as a sum, because the node asks for it after every batch of requests.
    size_bytes: usize,
}

/// Changes that are made together, or not at all.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Command {
    /// The changes, each of another key.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<Change>,
    /// Version of its meaning.
    #[prost(uint32, tag = "2")]
    pub version: u32,
}

impl Command {
    /// A command that makes these changes. Without any, it only comes after all commands before it.
    pub fn of(changes: Vec<Change>) -> Command {
        Command { changes, version: COMMAND_VERSION }
    }

    /// Reads a command of the log.
    ///
    /// **Errors**: why it cannot, in words. A member that does not know what others apply must not go on.
    pub(crate) fn read(bytes: &[u8]) -> Result<Command, String> {
        let command = Command::decode(bytes).map_err(|error| error.to_string())?;
        match command.version {
            COMMAND_VERSION => Ok(command),
            newer => Err(format!("it has version {newer}, and this program knows {COMMAND_VERSION}")),
        }
    }
}

/// The change of one value.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Change {
    /// Whose value changes.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Digest of the present value; 0 if there is none.
    #[prost(fixed64, tag = "2")]
    pub before: u64,
    /// Digest of the next value; 0 removes the key.
    #[prost(fixed64, tag = "3")]
    pub after: u64,
    /// So many bytes at the front of the present value stay.
    #[prost(uint64, tag = "4")]
    pub front: u64,
    /// They are followed by these.
    #[prost(bytes = "bytes", tag = "5")]
    pub middle: Bytes,
    /// So many bytes at the back of the present value stay.
    #[prost(uint64, tag = "6")]
    pub back: u64,
}

/// What a command led to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// All its changes are made.
    Changed,
    /// The value of this key is another one than expected. Nothing is changed.
    Outdated(String),
}

/// The state of this member is not that of the others, or the log is damaged. It must not go on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the state of this member differs from that of the others at '{key}'")]
pub struct Diverged {
    /// Whose value.
    pub key: String,
}

#[derive(Clone, PartialEq, Message)]
struct TableBody {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(btree_map = "string, bytes", tag = "2")]
    values: BTreeMap<String, Bytes>,
}

fn digest(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| xxh3_64(value).max(1))
}

impl Table {
    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&Bytes> {
        self.values.get(key)
    }

    /// All values whose keys begin with `prefix`, in the order of their keys.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
        let from =
            self.values.range::<str, _>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded));
        from.map(|(key, value)| (key.as_str(), value)).take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Bytes of all keys and values.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The change that leads from the present value of `key` to `next`; `None` removes it.
    pub fn change(&self, key: &str, next: Option<&[u8]>) -> Change {
        let present = self.get(key).map(|value| value.as_ref());
        let (before, after) = (digest(present), digest(next));
        let (old, new) = (present.unwrap_or_default(), next.unwrap_or_default());
        let front = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[front..], &new[front..]);
        let back = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        let middle = Bytes::copy_from_slice(&new[..new.len() - back]);
        Change { key: key.to_owned(), before, after, front: front as u64, middle, back: back as u64 }
    }

    /// Applies a command.
    ///
    /// **Errors**: this state is not that of the other members.
    pub fn apply(&mut self, command: &Command) -> Result<Effect, Diverged> {
        let mut next = Vec::with_capacity(command.changes.len());
        for change in &command.changes {
            let present = self.values.get(&change.key);
            if digest(present.map(|value| value.as_ref())) != change.before {
                return Ok(Effect::Outdated(change.key.clone()));
            }
            next.push(change.next(present.map(|value| value.as_ref()).unwrap_or_default())?);
        }
        for (change, next) in command.changes.iter().zip(next) {
            let size = |value: Option<&Bytes>| value.map_or(0, |value| change.key.len() + value.len());
            self.size_bytes += size(next.as_ref());
            let before = match next {
                Some(value) => self.values.insert(change.key.clone(), value),
                None => self.values.remove(&change.key),
            };
            self.size_bytes -= size(before.as_ref());
        }
        Ok(Effect::Changed)
    }

    /// Everything, for a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        TableBody { version: TABLE_VERSION, values: self.values.clone() }.encode_to_vec()
    }

    /// Reads what [`Table::encode`] wrote.
    ///
    /// **Errors**: why it cannot, in words.
    pub fn decode(bytes: Bytes) -> Result<Table, String> {
        let body = TableBody::decode(bytes).map_err(|error| error.to_string())?;
        match body.version {
            1..=TABLE_VERSION => {
                let size_bytes = body.values.iter().map(|(key, value)| key.len() + value.len()).sum();
                Ok(Table { values: body.values, size_bytes })
            }
            newer => {
                Err(format!("a later version wrote it: {newer}, this program reads up to {TABLE_VERSION}"))
            }
        }
    }
}

impl Change {
    fn next(&self, present: &[u8]) -> Result<Option<Bytes>, Diverged> {
        if self.after == 0 {
            return Ok(None);
        }
        let diverged = || Diverged { key: self.key.clone() };
        let part = |length: u64| usize::try_from(length).ok().filter(|length| *length <= present.len());
        let (front, back) = part(self.front).zip(part(self.back)).ok_or_else(diverged)?;
        let mut value = BytesMut::with_capacity(front + self.middle.len() + back);
        value.put_slice(&present[..front]);
        value.put_slice(&self.middle);
        value.put_slice(&present[present.len() - back..]);
        match digest(Some(&value)) == self.after {
            true => Ok(Some(value.freeze())),
            false => Err(diverged()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(table: &mut Table, key: &str, next: Option<&[u8]>) -> Change {
        let change = table.change(key, next);
        let command = Command::of(vec![change.clone()]);
        assert_eq!(table.apply(&command), Ok(Effect::Changed));
        assert_eq!(table.get(key).map(|value| value.as_ref()), next);
        change
    }

    #[test]
    fn value_is_replaced_by_the_part_that_changes() {
        let mut table = Table::default();
        let texts = ["", "a", "aaaa", "aa", "abcdefgh", "abcXdefgh", "abcdefgh", "h", "hhh"];
        for text in texts {
            apply(&mut table, "k", Some(text.as_bytes()));
        }
        let long = [b'x'; 10_000];
        apply(&mut table, "long", Some(&long));
        let mut other = long;
        other[5_000] = b'y';
        assert_eq!(apply(&mut table, "long", Some(&other)).middle.as_ref(), b"y");
        apply(&mut table, "long", None);
        apply(&mut table, "long", None);
        assert_eq!(table.size_bytes(), 1 + 3);
    }

    #[test]
    fn command_with_an_old_view_changes_nothing() {
        let mut table = Table::default();
        apply(&mut table, "a", Some(b"1"));
        let changes = vec![table.change("b", Some(b"2")), table.change("a", Some(b"2"))];
        apply(&mut table, "a", Some(b"3"));
        let before = table.clone();
        assert_eq!(table.apply(&Command::of(changes)), Ok(Effect::Outdated("a".to_owned())));
        assert_eq!(table, before);
    }

    /// Carries e5 of the failure list: members never differ in silence.
    #[test]
    fn e5_difference_between_members_is_noticed() {
        let mut table = Table::default();
        apply(&mut table, "a", Some(b"abc"));
        let mut change = table.change("a", Some(b"abd"));
        change.front = 1;
        let command = Command::of(vec![change]);
        assert_eq!(table.apply(&command), Err(Diverged { key: "a".to_owned() }));
    }

    /// A disk and wire format: these bytes never change.
    #[test]
    fn golden_bytes() {
        let mut table = Table::default();
        let first = apply(&mut table, "job/1", Some(b"abc"));
        let second = apply(&mut table, "job/1", Some(b"aXc"));
        let bytes = Command::of(vec![first, second]).encode_to_vec();
        let expected = b"\n\x15\n\x05job/1\x19P9/\x89\x94_\xafx*\x03abc\
            \n \n\x05job/1\x11P9/\x89\x94_\xafx\x19Dm\xdeF\xd2\x92A\x00 \x01*\x01X0\x01\x10\x01";
        assert_eq!(bytes.escape_ascii().to_string(), expected.escape_ascii().to_string());
        let encoded = table.encode();
        assert_eq!(encoded.escape_ascii().to_string(), "\\x08\\x01\\x12\\x0c\\n\\x05job/1\\x12\\x03aXc");
        assert_eq!(Table::decode(encoded.into()), Ok(table));
        assert!(Table::decode(Bytes::from_static(b"\x08\x02")).is_err(), "a newer version");
    }
}
