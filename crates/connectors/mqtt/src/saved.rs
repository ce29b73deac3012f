//! What checkpoints hold of the source's only split (pure).

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weir_connector_api::{OperatorError, Result, SplitPosition};
use weir_core::Value;
use weir_formats::SchemaVersions;

use crate::ledger::Mark;
use crate::numbering::Numbering;

const MARK_BYTES: usize = 6;

/// What is decided at submission: the description of the split.
#[derive(Debug, Deserialize, Serialize)]
pub struct Origin {
    /// Of the broker's address. A promotion would replace the address itself, here as in the settings.
    pub broker_hash: u64,
    /// `None` for a temporary session.
    pub client_id: Option<String>,
    /// The topics that the submission has subscribed to.
    pub topics: Vec<String>,
    pub schema_versions: SchemaVersions,
}

/// The position in the split.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Position {
    /// As in [`Origin`], for the reader that wrote it. An upgrade may have changed the address.
    pub broker_hash: u64,
    /// The topics that the session may have; none before it was made.
    pub topics: Vec<String>,
    /// The number of the next message, by which dead letters are told apart.
    pub next_number: i64,
    /// See [`crate::ledger::Cut`].
    pub settled_count: u64,
    /// See [`pack`].
    pub marks: String,
    /// See [`crate::ledger::Cut`].
    pub is_partial: bool,
    pub numbering: Numbering,
}

/// The [`Position::settled_count`] among the positions that a reader has given.
pub fn settled_count(positions: &[SplitPosition]) -> u64 {
    let stored = positions.first().and_then(|at| at.position.as_ref());
    stored.map_or(0, |stored| load::<Position>(stored).expect("this reader wrote it").settled_count)
}

pub fn store(saved: &impl Serialize) -> Value {
    Value::Text(serde_json::to_string(saved).expect("it has only texts and numbers"))
}

pub fn load<T: DeserializeOwned>(stored: &Value) -> Result<T> {
    serde_json::from_str(stored.as_text().unwrap_or_default()).map_err(damaged)
}

fn damaged(error: impl std::fmt::Display) -> OperatorError {
    OperatorError::user("state-incompatible", format!("the state of mqtt_source cannot be read: {error}"))
}

/// Each mark as its id and its hash, little-endian, in Base64.
pub fn pack(marks: &[Mark]) -> String {
    let mut bytes = Vec::with_capacity(marks.len() * MARK_BYTES);
    for mark in marks {
        bytes.extend_from_slice(&mark.id.to_le_bytes());
        bytes.extend_from_slice(&mark.hash.to_le_bytes());
    }
    BASE64_STANDARD.encode(bytes)
}

pub fn unpack(packed: &str) -> Result<Vec<Mark>> {
    let bytes = BASE64_STANDARD.decode(packed).map_err(damaged)?;
    let mark = |&[low, high, hash @ ..]: &[u8; MARK_BYTES]| Mark {
        id: u16::from_le_bytes([low, high]),
        hash: u32::from_le_bytes(hash),
    };
    Ok(bytes.as_chunks().0.iter().map(mark).collect())
}
