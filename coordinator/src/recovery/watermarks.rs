//! The watermarks with which a subtask is restored. Pure; `plan` calls it.
//!
//! Subtasks can have different watermarks at an aligned barrier: each hears at another moment that an idle
//! channel is active again. The least of them would open closed windows again, and the greatest would make
//! rows late. So each key group keeps its own.

use weir_checkpoint::{OperatorState, RangeWatermark, SubtaskState};
use weir_core::planted::{self, planted};
use weir_core::{EventTime, KeyGroup, KeyGroupRange, SubtaskIndex};

/// The watermarks of one operator in one subtask.
#[derive(Clone)]
pub(super) struct Watermarks {
    input: EventTime,
    output: EventTime,
    /// The key groups whose watermark is greater than `input`.
    pub(super) ahead: Vec<RangeWatermark>,
}

impl Watermarks {
    fn new(input: Option<EventTime>, output: Option<EventTime>, ahead: Vec<RangeWatermark>) -> Self {
        match (input, output) {
            (Some(input), Some(output)) if !planted(planted::WATERMARK_NOT_RESTORED) => {
                Watermarks { input, output, ahead }
            }
            _ => Watermarks { input: EventTime::MIN, output: EventTime::MIN, ahead: Vec::new() },
        }
    }

    /// For a subtask that is restored exactly as it was.
    pub(super) fn own(old: &SubtaskState) -> Self {
        Watermarks::new(Some(old.watermark_in), Some(old.watermark_out), old.ahead.clone())
    }

    /// For a subtask that may get rows of any old one.
    pub(super) fn least(operator: &OperatorState) -> Self {
        let least = |of: fn(&SubtaskState) -> EventTime| operator.subtasks.iter().map(of).min();
        Watermarks::new(least(|old| old.watermark_in), least(|old| old.watermark_out), Vec::new())
    }

    /// For a new local phase before this operator.
    pub(super) fn before(operator: &OperatorState) -> Self {
        let least = operator.subtasks.iter().map(|old| old.watermark_in).min();
        Watermarks::new(least, least, Vec::new())
    }

    /// Whether key groups keep their own. The end of the input is no time, and holds for the whole operator
    /// or not at all.
    pub(super) fn are_kept_by_key_group(operator: &OperatorState) -> bool {
        let has_end = operator.subtasks.iter().any(|old| old.watermark_in == EventTime::MAX);
        !has_end && !planted(planted::LEAST_WATERMARK_RESTORED)
    }

    /// For the subtask that owns `range` of the job's `count` key groups, if they keep their own.
    pub(super) fn of_range(operator: &OperatorState, range: KeyGroupRange, count: u32) -> Self {
        let owner =
            |group| &operator.subtasks[KeyGroup(group as u16).subtask(operator.parallelism, count) as usize];
        let groups = range.start..range.end;
        let input = groups.clone().map(|group| owner(group).watermark_of(group)).min();
        let output = groups.clone().map(|group| owner(group).watermark_out).min();
        let mut ahead: Vec<RangeWatermark> = Vec::new();
        for group in groups {
            let watermark = owner(group).watermark_of(group);
            match ahead.last_mut() {
                Some(last) if (last.end, last.watermark) == (group, watermark) => last.end += 1,
                _ if Some(watermark) == input => {}
                _ => ahead.push(RangeWatermark { start: group, end: group + 1, watermark }),
            }
        }
        Watermarks::new(input, output, ahead)
    }

    /// An empty state with the watermarks of the subtask itself.
    pub(super) fn state(&self, subtask: SubtaskIndex) -> SubtaskState {
        SubtaskState { watermark_in: self.input, watermark_out: self.output, ..SubtaskState::new(subtask) }
    }
}
