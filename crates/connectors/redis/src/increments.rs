//! What `counters` writes ahead and `publish` reads: increments of one checkpoint. A format that outlives the
//! program.
//!
//! ```text
//! piece        increments, one after the other
//! increment    command, key, field, time to live, total before, total, difference: each its length in 4
//!              bytes (the lowest first), then its bytes
//! description  {counters: 1, origin: <name>, whole: true if all totals are there}
//! ```

use weir_connector_api::{OperatorError, Result};
use weir_core::Value;

/// Field of a description with the version of the format.
const FORMAT: &str = "counters";
const ORIGIN: &str = "origin";
const WHOLE: &str = "whole";

/// Names the counters of a sink for all jobs that go on with them: the first job and the sink.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin(pub String);

impl Origin {
    /// The name of what is counted from here on by a sink that no longer knows what it has added. It begins
    /// with nothing, beside the totals that are there.
    pub fn anew(&self, since: &str) -> Origin {
        Origin(format!("{}+{since}", self.0.split('+').next().unwrap_or_default()))
    }

    /// Where Redis keeps what was published.
    pub fn home(&self) -> String {
        format!("weir:counters:{}", self.0)
    }

    /// Where Redis keeps what was added to each counter.
    pub fn totals(&self) -> String {
        format!("weir:totals:{}", self.0)
    }

    /// Describes output, or a state.
    pub fn describe(&self, is_whole: bool) -> Value {
        Value::from([
            (FORMAT, Value::Integer(1)),
            (ORIGIN, self.0.as_str().into()),
            (WHOLE, Value::Bool(is_whole)),
        ])
    }

    /// Reads a description; `None` for other values.
    pub fn read(description: &Value) -> Option<Origin> {
        let fields = description.as_map()?;
        fields.get(FORMAT)?;
        Some(Origin(fields.get(ORIGIN)?.as_text()?.to_owned()))
    }
}

/// Whether output has all totals.
pub fn is_whole(description: &Value) -> bool {
    description.as_map().and_then(|fields| fields.get(WHOLE)) == Some(&Value::Bool(true))
}

/// What one checkpoint adds to one counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Increment {
    /// The command that adds.
    pub command: String,
    /// The key.
    pub key: Vec<u8>,
    /// The field or member; empty for a value.
    pub field: Vec<u8>,
    /// How long the key lives after it; 0 for ever.
    pub ttl_ms: u64,
    /// What the sink had added in all at the checkpoint before.
    pub before: String,
    /// What it has added in all; empty when the counter is forgotten.
    pub total: String,
    /// The difference.
    pub difference: String,
}

impl Increment {
    /// Appends the increment to a piece.
    pub fn write(&self, piece: &mut Vec<u8>) {
        let ttl_ms = self.ttl_ms.to_string();
        let texts = [&ttl_ms, &self.before, &self.total, &self.difference];
        let parts = [self.command.as_bytes(), &self.key, &self.field];
        for part in parts.into_iter().chain(texts.map(|text| text.as_bytes())) {
            // Redis takes no longer values.
            let length = u32::try_from(part.len()).unwrap_or(u32::MAX);
            piece.extend_from_slice(&length.to_le_bytes());
            piece.extend_from_slice(part);
        }
    }
}

/// The arguments of all increments of a piece, seven for each.
///
/// **Errors**: permanent, if the piece is damaged.
pub fn read_arguments(mut piece: &[u8]) -> Result<Vec<&[u8]>> {
    let mut arguments = Vec::new();
    while !piece.is_empty() {
        let damaged =
            || OperatorError::external("sink-log", "the increments of a checkpoint are damaged").permanent();
        let (length, rest) = piece.split_first_chunk::<4>().ok_or_else(damaged)?;
        let (argument, rest) =
            rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(damaged)?;
        arguments.push(argument);
        piece = rest;
    }
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let increment = Increment {
            command: "HINCRBY".to_owned(),
            key: b"r".to_vec(),
            field: b"total".to_vec(),
            ttl_ms: 0,
            before: "3".to_owned(),
            total: "5".to_owned(),
            difference: "2".to_owned(),
        };
        let mut piece = Vec::new();
        increment.write(&mut piece);
        assert_eq!(
            piece,
            b"\x07\0\0\0HINCRBY\x01\0\0\0r\x05\0\0\0total\x01\0\0\x000\x01\0\0\x003\x01\0\0\x005\x01\0\0\x002"
        );
        let arguments = read_arguments(&piece).expect("whole");
        assert_eq!(arguments, [&b"HINCRBY"[..], b"r", b"total", b"0", b"3", b"5", b"2"]);
        assert!(read_arguments(&piece[..20]).is_err());
        let description = Origin("a".to_owned()).describe(true);
        assert_eq!(Origin::read(&description), Some(Origin("a".to_owned())));
        assert!(is_whole(&description));
    }
}
