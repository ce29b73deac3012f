//! A checkpoint by operator and subtask: from the answers of its tasks, or from its manifest (pure).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weir_checkpoint::{Manifest, SectionRef, SeenSections, SubtaskState, TaskState};
use weir_core::OperatorUid;
use weir_graph::JobPlan;
use weir_proto::v1;

use super::complete::state_uid;
use crate::states::TaskKey;

/// The sizes and costs of the parts of one checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Breakdown {
    tasks: BTreeMap<TaskKey, v1::TaskCheckpoint>,
    operators: BTreeMap<OperatorUid, v1::OperatorCheckpoint>,
    seen: SeenSections,
    /// What the sizes of subtasks count more than once. After a rescale, several name the same sections.
    repeated_bytes: u64,
}

impl Breakdown {
    /// One that only the finished tasks have answered.
    pub(crate) fn begin(plan: &JobPlan, finals: &BTreeMap<TaskKey, TaskState>) -> Breakdown {
        let mut breakdown = Breakdown::default();
        for vertex in &plan.vertices {
            for subtask_index in 0..vertex.parallelism {
                let task = v1::TaskCheckpoint { vertex_id: vertex.id.0, subtask_index, ..Default::default() };
                breakdown.tasks.insert(TaskKey::new(vertex.id.0, subtask_index), task);
            }
        }
        finals.iter().for_each(|(task, state)| breakdown.answer(plan, *task, state, None));
        breakdown
    }

    /// What a manifest says. It has no costs.
    pub(crate) fn of_manifest(manifest: &Manifest) -> Breakdown {
        let mut breakdown = Breakdown::default();
        for operator in &manifest.operators {
            operator.subtasks.iter().for_each(|state| breakdown.add(&operator.uid, &operator.kind, state));
        }
        breakdown
    }

    /// A task has acknowledged it, or without `stats` has finished. Its first answer counts.
    pub(crate) fn answer(
        &mut self,
        plan: &JobPlan,
        task: TaskKey,
        state: &TaskState,
        stats: Option<v1::CheckpointStats>,
    ) {
        let owing = self.tasks.get_mut(&task).filter(|of| !of.has_finished && of.stats.is_none());
        let Some((owing, vertex)) = owing.zip(plan.vertices.get(task.vertex.index())) else { return };
        (owing.has_finished, owing.stats) = (stats.is_none(), stats);
        for operator in &state.operators {
            if let Some(planned) = vertex.operators.iter().find(|planned| planned.uid == operator.uid) {
                self.add(&state_uid(planned), &planned.kind, &operator.state);
            }
        }
    }

    fn add(&mut self, uid: &OperatorUid, kind: &str, state: &SubtaskState) {
        let subtask = v1::SubtaskCheckpoint {
            subtask_index: state.subtask_index.0,
            state_bytes: bytes(state.tables.iter().flat_map(|table| &table.sections)),
            in_flight_bytes: bytes(state.channels.iter().flat_map(|channel| &channel.section)),
            output_bytes: bytes(state.committables.iter().flat_map(|output| &output.sections)),
            split_count: state.splits.iter().filter(|split| !split.is_finished).count() as u32,
        };
        let all_bytes = bytes(state.sections());
        let repeated_bytes = bytes(state.sections().filter(|section| !self.seen.is_new(section)));
        self.repeated_bytes = self.repeated_bytes.saturating_add(repeated_bytes);
        if all_bytes > 0 || subtask.split_count > 0 {
            let new = || v1::OperatorCheckpoint {
                operator: uid.0.clone(),
                kind: kind.to_owned(),
                ..Default::default()
            };
            let operator = self.operators.entry(uid.clone()).or_insert_with(new);
            operator.bytes = operator.bytes.saturating_add(all_bytes - repeated_bytes);
            operator.subtasks.push(subtask);
        }
    }

    /// No more answers come. Returns the bytes that they have counted more than once.
    pub(super) fn close(&mut self) -> u64 {
        self.seen = SeenSections::default();
        self.repeated_bytes
    }

    /// A measure of its memory.
    pub(super) fn part_count(&self) -> usize {
        self.tasks.len() + self.operators.values().map(|operator| operator.subtasks.len()).sum::<usize>()
    }

    /// As it is sent to clients.
    pub(crate) fn to_wire(&self, checkpoint: v1::CheckpointDetails) -> v1::CheckpointBreakdown {
        let mut operators: Vec<_> = self.operators.values().cloned().collect();
        operators.sort_by_key(|operator| Reverse(operator.bytes));
        operators.iter_mut().for_each(|operator| operator.subtasks.sort_by_key(|of| of.subtask_index));
        let tasks = self.tasks.values().copied().collect();
        v1::CheckpointBreakdown { checkpoint: Some(checkpoint), operators, tasks }
    }
}

fn bytes<'a>(sections: impl Iterator<Item = &'a SectionRef>) -> u64 {
    sections.fold(0, |sum, section| sum.saturating_add(section.length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::complete::tests::{answer, plan};
    use crate::checkpoint::failure::CheckpointFailure;
    use crate::checkpoint::history::CheckpointHistory;

    #[test]
    fn parts_of_a_manifest_add_up_to_its_size() {
        let golden = include_bytes!("../../../crates/checkpoint/tests/golden/manifest-v5");
        let manifest = Manifest::decode(golden, "golden").unwrap();
        let operators = Breakdown::of_manifest(&manifest).to_wire(Default::default()).operators;
        assert!(operators.len() > 1 && operators.is_sorted_by_key(|of| Reverse(of.bytes)), "{operators:?}");
        let subtasks = operators.iter().flat_map(|of| &of.subtasks);
        let of_subtasks: u64 = subtasks.map(|of| of.state_bytes + of.in_flight_bytes + of.output_bytes).sum();
        assert_eq!([of_subtasks, operators.iter().map(|of| of.bytes).sum()], [manifest.state_bytes(); 2]);
    }

    #[test]
    fn section_that_several_subtasks_name_counts_once() {
        let golden = include_bytes!("../../../crates/checkpoint/tests/golden/manifest-v5");
        let mut manifest = Manifest::decode(golden, "golden").unwrap();
        let bytes_before = manifest.state_bytes();
        let shared = manifest.operators[1].subtasks[0].tables[0].sections[0].clone();
        for (start, subtask) in (0..).zip(&mut manifest.operators[1].subtasks) {
            let groups = weir_core::KeyGroupRange { start, end: start + 1 };
            subtask.tables[0].sections.push(shared.regrouped(groups));
        }
        let mut breakdown = Breakdown::of_manifest(&manifest);
        let bytes: u64 = breakdown.operators.values().map(|of| of.bytes).sum();
        assert_eq!([bytes, breakdown.close()], [bytes_before + shared.length, shared.length]);
    }

    #[test]
    fn failed_checkpoint_shows_who_had_not_answered_until_newer_ones_need_the_room() {
        let (mut history, mut plan) = (CheckpointHistory::default(), plan());
        plan.vertices[0].parallelism = 600;
        let finals = BTreeMap::from([(TaskKey::new(0, 2), TaskState::default())]);
        let stats = Some(v1::CheckpointStats { upload_us: 7, ..Default::default() });
        for id in 1..=5 {
            history.begin(id, false, 1);
            history.await_tasks(id, &plan, &finals);
            history.task_answered(&plan, TaskKey::new(0, 0), &answer(0, &[0, 2]).state, stats);
            history.task_answered(&plan, TaskKey::new(0, 0), &answer(0, &[0, 2]).state, None);
            history.failed(id, &CheckpointFailure::Interrupted, 5);
            history.task_answered(&plan, TaskKey::new(0, 1), &answer(1, &[3]).state, None);
        }
        let shown = history.breakdown(3).unwrap();
        let answers = Vec::from_iter(shown.tasks[..3].iter().map(|task| (task.has_finished, task.stats)));
        assert_eq!(answers, [(false, stats), (false, None), (true, None)]);
        let source = shown.operators.iter().find(|of| of.operator == "in").unwrap();
        assert_eq!(source.subtasks, [v1::SubtaskCheckpoint { split_count: 2, ..Default::default() }]);
        assert_eq!(history.breakdown(2), None);
    }
}
