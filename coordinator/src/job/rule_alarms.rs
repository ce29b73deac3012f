//! A rule that one subtask has switched off: tells the timeline, and has the other subtasks switch it off
//! too. Rows flow one way, so they can only hear of it from here. Part of the master.
//!
//! Nothing of this is durable. Subtasks keep in checkpoints what is off, and report it again to a successor.

use std::collections::BTreeSet;

use weir_graph::rules::{IS_RUNNING, IS_SWITCHED_OFF, RULES, switch_off_notice};
use weir_proto::v1;

use super::master::Master;
use super::state::TaskKey;
use crate::timeline::{EventKind, event};

/// The versions that some subtask has switched off: operator, rule and version.
pub(super) type SwitchedOff = BTreeSet<(String, String, String)>;

/// The rules and versions for which a gauge is set.
fn versions_with<'m>(
    operator: &'m v1::OperatorMetrics,
    metric: &'m str,
) -> impl Iterator<Item = (String, String, String)> + 'm {
    let set = operator.gauges.iter().filter(move |gauge| gauge.name == metric && gauge.value > 0.0);
    set.filter_map(|gauge| {
        let label = |name: &str| gauge.labels.get(name).cloned();
        Some((operator.operator.clone(), label("rule")?, label("version")?))
    })
}

impl Master {
    /// Called with each report of a task. An order that is lost is repeated, since the rule still runs.
    pub(super) fn watch_rules(&mut self, task: TaskKey, metrics: &v1::TaskMetrics) {
        for operator in metrics.operators.iter().filter(|operator| operator.kind == RULES) {
            for name in versions_with(operator, IS_SWITCHED_OFF) {
                if self.switched_off.insert(name.clone()) {
                    let (uid, rule, version) = name;
                    let text = format!(
                        "version {version} of the rule '{rule}' is switched off in '{uid}': the log of its \
                         worker and a dead letter say why"
                    );
                    tracing::error!("{text}");
                    self.tell(event(EventKind::RuleSwitchedOff, text));
                }
            }
            let Some(link) = self.link_of(task).filter(|_| !self.switched_off.is_empty()) else { continue };
            let overdue = versions_with(operator, IS_RUNNING).filter(|name| self.switched_off.contains(name));
            for (operator, rule, version) in overdue {
                let (token, text) = (Some(self.task_token(task)), switch_off_notice(&rule, &version));
                link.notify(v1::Notify { token, task: Some(task.into()), operator, text });
            }
        }
    }
}
