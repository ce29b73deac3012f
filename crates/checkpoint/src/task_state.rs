//! The part of a checkpoint that one task writes. Workers send it to the coordinator, and get it back for a
//! restore. It has the same operator states as a manifest, in the same envelope. The protocol treats the
//! bytes as opaque.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use weir_core::OperatorUid;

use crate::manifest::{SubtaskState, check_subtask, seal};
use crate::migrate::from_json;
use crate::packed::{self, Packable, PackedBody};
use crate::{CheckpointError, Result, envelope, json};

/// The newest version that this program writes and reads.
pub const FORMAT_VERSION: u32 = crate::manifest::FORMAT_VERSION;

/// Name of the table in which a task keeps the end of its input, beside the state of its first operator. No
/// table of an operator can have it. A disk format.
pub const INPUT_END_TABLE: &str = "~input-end";

const MAGIC: &str = "weir-task-state";

/// The state of the operators of one task.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskState {
    /// In the order of the chain.
    pub operators: Vec<OperatorTaskState>,
}

/// The state of one operator in one task. For a restore an operator may occur several times: once for each
/// old subtask whose state it needs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorTaskState {
    /// Its uid.
    #[serde(with = "json::operator_uid")]
    pub uid: OperatorUid,
    /// Its state in this subtask.
    pub state: SubtaskState,
}

impl Packable for TaskState {
    fn subtasks_mut(&mut self) -> impl Iterator<Item = &mut SubtaskState> {
        self.operators.iter_mut().map(|operator| &mut operator.state)
    }
}

impl TaskState {
    /// The bytes to send.
    ///
    /// **Errors**: `Malformed` when a rule of the format is broken.
    pub fn encode(&self) -> Result<Bytes> {
        self.validate("task state")?;
        seal(MAGIC, packed::SINCE_VERSION, self, &[], "task state")
    }

    /// Decodes what [`TaskState::encode`] returned; `place` is for messages.
    ///
    /// **Errors**: `Torn`, `Checksum`, `NewerFormat`, `Malformed`.
    pub fn decode(bytes: &[u8], place: &str) -> Result<TaskState> {
        let state: TaskState = match envelope::open(MAGIC, FORMAT_VERSION, bytes, place)? {
            (packed::SINCE_VERSION.., body) => PackedBody::open(body, place)?.decode(&[])?,
            listed => from_json(listed, place, |operator| operator.get_mut("state").into_iter().collect())?,
        };
        state.validate(place)?;
        Ok(state)
    }

    /// Size of all sections. **Units**: bytes.
    pub fn section_bytes(&self) -> u64 {
        let tables = self.operators.iter().flat_map(|operator| &operator.state.tables);
        tables.flat_map(|table| &table.sections).map(|section| section.length).sum()
    }

    /// Paths of the objects in the store that the state needs, some more than once.
    pub fn object_paths(&self) -> impl Iterator<Item = &str> {
        let sections = self.operators.iter().flat_map(|operator| operator.state.sections());
        sections.filter(|section| !section.object.is_inline()).map(|section| section.object.path.as_str())
    }

    fn validate(&self, place: &str) -> Result<()> {
        for operator in &self.operators {
            check_subtask(&operator.state).map_err(|reason| CheckpointError::Malformed {
                place: place.to_owned(),
                reason: format!("operator '{}': {reason}", operator.uid),
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_core::SubtaskIndex;

    #[test]
    fn truncated_task_state_is_refused() {
        let operator = OperatorTaskState { uid: "count".into(), state: SubtaskState::new(SubtaskIndex(1)) };
        let state = TaskState { operators: vec![operator.clone(), operator] };
        let bytes = state.encode().expect("it keeps the rules");
        assert_eq!(TaskState::decode(&bytes, "task 1").expect("it is whole"), state);
        for end in 0..bytes.len() {
            let error = TaskState::decode(&bytes[..end], "task 1").expect_err("it is cut");
            assert_eq!(error.code(), "checkpoint-torn", "{end}");
        }
        assert!(crate::Manifest::decode(&bytes, "task 1").expect_err("it is no manifest").is_damage());
    }
}
