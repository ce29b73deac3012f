//! Output of a sink that a checkpoint commits, with references to its write-ahead part. It is part of
//! manifests and task states. Coordinator and worker send the references in the encoding of this file.
//!
//! These are references to objects like those of state, so that retention keeps the objects. If only the sink
//! could read them, retention would delete output that waits for its publication.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use weir_core::{CheckpointId, Value};

use crate::manifest::{SectionRef, check_sections};
use crate::{CheckpointError, Result, json};

/// The first version of manifests and task states with more than the description of output.
pub(crate) const SINCE_VERSION: u32 = 3;

/// Output that one subtask of a sink has prepared. It is published once its checkpoint is committed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OutputState {
    /// The first checkpoint that can include it. Later ones include it too while it may be unpublished. 0 in
    /// checkpoints of older versions.
    #[serde(with = "json::checkpoint_id")]
    pub checkpoint: CheckpointId,
    /// Its number in the output that the subtask has prepared for that checkpoint, from 0.
    pub sequence: u32,
    /// What to publish, in the format of the connector.
    #[serde(with = "json::value")]
    pub description: Value,
    /// Write-ahead output, in order; none for sinks that store their output themselves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sections: Vec<SectionRef>,
}

/// Output that its sink stores itself.
impl From<Value> for OutputState {
    fn from(description: Value) -> Self {
        OutputState { checkpoint: CheckpointId(0), sequence: 0, description, sections: Vec::new() }
    }
}

/// Encodes references to sections for the protocol between coordinator and worker.
pub fn encode_sections(sections: &[SectionRef]) -> Bytes {
    match sections {
        [] => Bytes::new(),
        _ => serde_json::to_vec(sections).expect("references are numbers and texts").into(),
    }
}

/// Decodes what [`encode_sections`] returned; `place` is for messages.
///
/// **Errors**: `Malformed`.
pub fn decode_sections(bytes: &[u8], place: &str) -> Result<Vec<SectionRef>> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let malformed = |reason: String| CheckpointError::Malformed { place: place.to_owned(), reason };
    let sections: Vec<SectionRef> =
        serde_json::from_slice(bytes).map_err(|error| malformed(error.to_string()))?;
    check_sections(&sections).map_err(malformed)?;
    Ok(sections)
}
