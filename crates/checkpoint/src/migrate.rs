//! Converts manifests and task states of earlier versions to today's form (pure). The golden files in
//! `tests/golden` test each version.

use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use crate::{CheckpointError, Result, output};

/// Decodes a body of a version before 6; `subtasks` finds the states of subtasks in an operator.
pub(crate) fn from_json<T: DeserializeOwned>(
    (version, body): (u32, &[u8]),
    place: &str,
    subtasks: fn(&mut Json) -> Vec<&mut Json>,
) -> Result<T> {
    let read = || {
        if version >= output::SINCE_VERSION {
            return serde_json::from_slice(body);
        }
        let mut old: Json = serde_json::from_slice(body)?;
        let operators = old.get_mut("operators").and_then(Json::as_array_mut);
        operators.into_iter().flatten().flat_map(subtasks).for_each(number_output);
        serde_json::from_value(old)
    };
    read().map_err(|error| CheckpointError::Malformed { place: place.to_owned(), reason: error.to_string() })
}

/// Up to version 2, the output of a subtask was a list of bare descriptions.
fn number_output(subtask: &mut Json) {
    let Some(Json::Array(committables)) = subtask.get_mut("committables") else { return };
    for (sequence, committable) in committables.iter_mut().enumerate() {
        let description = committable.take();
        *committable = json!({ "checkpoint": 0, "sequence": sequence, "description": description });
    }
}
