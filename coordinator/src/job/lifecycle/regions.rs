//! The part of the lifecycle in which some regions restart and the job stays RUNNING. Pure; the master says
//! which regions, and when they are placed.
//!
//! The restart strategy is asked once, as for a restart of all tasks. Failures that follow before the tasks
//! are placed again belong to the same restart, also if it becomes a full one: a worker that ends with four
//! tasks would otherwise use up four restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_core::WorkerId;
use weir_proto::v1::Failure;

use super::{Ending, EventContext, Lifecycle, Reaction, Stage};
use crate::states::{TaskKey, TaskState};

/// An event in the restart of regions.
#[derive(Clone, Debug)]
pub enum RegionEvent {
    /// These tasks are to restart. Comes before the event that tells of the failure.
    Failed(BTreeSet<TaskKey>, Failure),
    /// They have ended, and are deployed to these workers.
    Placed(BTreeMap<TaskKey, WorkerId>),
    /// All tasks restart after all, when this rest of the pause is over.
    Widened(Duration),
}

impl Lifecycle {
    /// The tasks of regions that restart, until they are placed again.
    pub fn stopped(&self) -> &BTreeSet<TaskKey> {
        &self.stopped
    }

    pub(super) fn on_regions(
        &mut self,
        event: RegionEvent,
        moment: EventContext,
        reaction: &mut Reaction,
    ) -> bool {
        match event {
            _ if self.stage != Stage::Running => return false,
            RegionEvent::Failed(tasks, failure) if self.stopped.is_empty() => {
                match self.judge(failure, moment) {
                    Ending::Restart(pause) => {
                        self.region_pause = pause;
                        self.stop_tasks(tasks, reaction);
                    }
                    ending => self.end_attempt(ending, reaction),
                }
            }
            RegionEvent::Failed(tasks, _) => self.stop_tasks(tasks, reaction),
            _ if self.stopped.is_empty() => return false,
            RegionEvent::Placed(placement) => {
                assert!(placement.keys().eq(&self.stopped), "the tasks that were stopped are placed");
                self.stopped.clear();
                for (task, worker) in placement {
                    self.tasks.entry(task).and_modify(|known| known.worker = Some(worker));
                    self.set(task, TaskState::Deploying, reaction);
                }
            }
            RegionEvent::Widened(pause) => self.end_attempt(Ending::Restart(pause), reaction),
        }
        true
    }

    fn stop_tasks(&mut self, tasks: BTreeSet<TaskKey>, reaction: &mut Reaction) {
        for task in tasks {
            if self.task_state(task).is_some_and(|state| state.may_become(TaskState::Canceling)) {
                self.set(task, TaskState::Canceling, reaction);
            }
            self.stopped.insert(task);
        }
    }
}
