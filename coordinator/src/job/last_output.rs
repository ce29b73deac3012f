//! Hands down from manifest to manifest when each sink last had output. Without that, the copy of an idle
//! checkpoint could not tell a target from a replica that lags. Pure.
//!
//! The note is a counter of the sink's first subtask: `last-output.<incarnation>` has the checkpoint, or 0
//! for none. Earlier releases refuse a manifest with a new field, while tasks drop unknown counters.

use weir_checkpoint::Manifest;
use weir_connector_api::promotion::LastOutput;
use weir_core::{CheckpointId, OperatorUid};

use super::counters::RECORDS_IN;

const NOTE: &str = "last-output.";

/// The last output of a sink up to this manifest.
pub(crate) fn of(manifest: &Manifest, sink: &OperatorUid) -> LastOutput {
    let subtasks = || manifest.operators.iter().filter(|of| of.uid == *sink).flat_map(|of| &of.subtasks);
    if let Some(last) = subtasks().flat_map(|of| &of.committables).map(|output| output.checkpoint).max() {
        return LastOutput::At(manifest.incarnation, last);
    }
    let counters = || subtasks().flat_map(|of| &of.counters);
    match counters().find_map(|(name, last)| Some((name.strip_prefix(NOTE)?.parse().ok()?, *last))) {
        Some((run, last @ 1..)) => LastOutput::At(run, CheckpointId(last)),
        None if counters().any(|(name, rows)| name == RECORDS_IN && *rows > 0) => LastOutput::Unknown,
        _ => LastOutput::Never,
    }
}

/// Notes the last output of a sink in a new manifest, which follows `before`.
pub(crate) fn note(manifest: &mut Manifest, before: Option<&Manifest>, sink: &OperatorUid) {
    let (run, last) = match (of(manifest, sink), before.map_or(LastOutput::Never, |it| of(it, sink))) {
        // Its own output too: a later run reads the manifest without what is published.
        (LastOutput::At(run, last), _) | (_, LastOutput::At(run, last)) => (run, last.0),
        (LastOutput::Unknown, LastOutput::Never) => (manifest.incarnation, 0),
        _ => return,
    };
    let state = manifest.operators.iter_mut().find(|of| of.uid == *sink);
    if let Some(first) = state.and_then(|of| of.subtasks.first_mut()) {
        first.counters.insert(format!("{NOTE}{run}"), last);
    }
}

#[cfg(test)]
mod tests {
    use weir_checkpoint::{OutputState, SubtaskState};
    use weir_core::{Incarnation, SubtaskIndex};

    use super::*;

    #[test]
    fn last_output_outlives_idle_checkpoints_and_runs() {
        let golden = include_bytes!("../../../crates/checkpoint/tests/golden/manifest-v5");
        let mut old = Manifest::decode(golden, "golden").unwrap();
        let (sink, counters) = (old.operators[0].uid.clone(), [(RECORDS_IN.to_owned(), 1)].into());
        old.operators[0].subtasks = vec![SubtaskState { counters, ..SubtaskState::new(SubtaskIndex(0)) }];
        let next = |before: Option<&Manifest>, run, output: Option<u64>| {
            let mut new = Manifest { incarnation: Incarnation(run), ..old.clone() };
            new.operators[0].subtasks[0].committables.extend(output.map(|id| OutputState {
                checkpoint: CheckpointId(id),
                sequence: 0,
                description: true.into(),
                sections: Vec::new(),
            }));
            note(&mut new, before, &sink);
            new.operators[0].subtasks[0].committables.clear();
            new
        };
        assert_eq!(of(&next(Some(&next(None, 1, None)), 1, None), &sink), LastOutput::Never);
        assert_eq!(of(&next(Some(&old), 1, None), &sink), LastOutput::Unknown);
        let idle = next(Some(&next(Some(&old), 1, Some(7))), 2, None);
        assert_eq!(of(&idle, &sink), LastOutput::At(Incarnation(1), CheckpointId(7)));
        assert_eq!(
            of(&next(Some(&idle), 2, Some(9)), &sink),
            LastOutput::At(Incarnation(2), CheckpointId(9))
        );
    }
}
