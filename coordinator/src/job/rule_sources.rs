//! Ends the sources of rules when all other sources of a job have ended. A topic or a watched directory of
//! rules has no end, and would keep a job over bounded input running for ever. Part of the master.
//!
//! Nothing of this is durable: in a later attempt the other sources end again, and so do these.

use weir_graph::plan::PlannedRole;
use weir_graph::rules::rule_sources;

use super::lifecycle::Stage;
use super::master::Master;
use super::state::{TaskKey, TaskState};
use crate::worker_link::Drain;

impl Master {
    /// Called after each event of the job. Sources that have ended ignore a repeated order.
    pub(super) fn end_rule_sources(&self) {
        if self.lifecycle.stage() != Stage::Running || self.lifecycle.count(TaskState::Finished) == 0 {
            return;
        }
        let of_rules = rule_sources(&self.job.plan);
        if of_rules.is_empty() || self.target_job.is_some() {
            return;
        }
        let mut open = self.lifecycle.tasks().filter(|(task, state)| {
            let head = &self.job.plan.vertices[task.vertex.index()].operators[0];
            head.role == PlannedRole::Source && *state != TaskState::Finished
        });
        let is_of_rules = |(task, _): (TaskKey, TaskState)| of_rules.contains(&task.vertex);
        if open.next().is_some_and(is_of_rules) && open.all(is_of_rules) {
            self.links.values().for_each(|link| link.stop(self.wire_token(), Drain::Yes));
        }
    }
}
