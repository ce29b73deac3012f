//! One write of the log, and its bytes.

use raft::eraftpb::{Entry, HardState};
use raft_prost::Message;

/// One write of the log.
#[derive(Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<Entry>,
}

/// The raft crate's messages belong to another version of prost, so they cannot be fields here. Protobuf
/// encodes a nested message and its bytes alike.
#[derive(prost::Message)]
struct Encoded {
    #[prost(bytes = "vec", optional, tag = "1")]
    hard_state: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    entries: Vec<Vec<u8>>,
}

impl Record {
    pub(crate) fn encode_to_vec(&self) -> Vec<u8> {
        prost::Message::encode_to_vec(&Encoded {
            hard_state: self.hard_state.as_ref().map(Message::encode_to_vec),
            entries: self.entries.iter().map(Message::encode_to_vec).collect(),
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Record, Box<dyn std::error::Error>> {
        let Encoded { hard_state, entries } = prost::Message::decode(bytes)?;
        Ok(Record {
            hard_state: hard_state.map(|bytes| HardState::decode(&bytes[..])).transpose()?,
            entries: entries.iter().map(|bytes| Entry::decode(&bytes[..])).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_the_bytes_of_log_format_1() {
        let entry = Entry { term: 2, index: 7, data: b"ab".to_vec(), ..Entry::default() };
        let hard_state = Some(HardState { term: 2, vote: 1, commit: 6 });
        let record = Record { hard_state, entries: vec![entry, Entry::default()] };
        let bytes = b"\x0a\x06\x08\x02\x10\x01\x18\x06\x12\x08\x10\x02\x18\x07\x22\x02ab\x12\x00";
        assert_eq!(record.encode_to_vec(), bytes);
        assert_eq!(Record::decode(bytes).expect("a record"), record);
    }
}
