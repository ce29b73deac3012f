//! The coordinator's part in `advance_when_idle`: time passes without rows only while all subtasks of a
//! watermark are quiet. Each reports in a gauge since when it is, and is told the least of these times.
//! Nothing of this is durable (pure).

use std::collections::BTreeMap;
use std::time::Duration;

use weir_connector_api::Registry;
use weir_core::{OperatorUid, Problem, Settings, SubtaskIndex, metric};
use weir_graph::JobPlan;
use weir_graph::descriptor::ADVANCE_WHEN_IDLE;
use weir_graph::plan::{PlannedRole, Vertex};
use weir_proto::v1;

/// A source with so long an interval has discovery switched off.
const NEVER: Duration = Duration::from_secs(365 * 86_400);

/// What one subtask of a watermark has reported.
pub(super) struct QuietReport {
    pub(super) subtask: SubtaskIndex,
    /// The run of the task. After a restart it reads again what an earlier run had caught up with.
    pub(super) token: v1::FencingToken,
    /// Milliseconds since 1970; `None` if the subtask is not quiet.
    pub(super) since_unix_ms: Option<i64>,
}

/// The subtasks of one watermark.
#[derive(Default)]
pub(super) struct QuietSubtasks {
    reports: BTreeMap<SubtaskIndex, QuietReport>,
    /// How many splits were discovered, and when that last changed. A new split ends the quiet before its
    /// subtask can report that.
    found_count: usize,
    found_at_unix_ms: i64,
}

/// The value of the gauge, if the operator has it: `Some(None)` for a subtask that is not quiet.
pub(super) fn quiet_since(operator: &v1::OperatorMetrics) -> Option<Option<i64>> {
    let gauge = operator.gauges.iter().find(|gauge| gauge.name == metric::QUIET_SINCE)?;
    Some((gauge.value > 0.0).then_some(gauge.value as i64))
}

impl QuietSubtasks {
    pub(super) fn reported(&mut self, report: QuietReport) {
        self.reports.insert(report.subtask, report);
    }

    pub(super) fn note_found_splits(&mut self, found_count: usize, now_unix_ms: i64) {
        if std::mem::replace(&mut self.found_count, found_count) != found_count {
            self.found_at_unix_ms = now_unix_ms;
        }
    }

    /// Since when all subtasks are quiet. `tokens` has the present run of each.
    pub(super) fn all_since(&self, tokens: impl Iterator<Item = v1::FencingToken>) -> Option<i64> {
        let mut least = i64::MAX;
        for (subtask, token) in (0..).map(SubtaskIndex).zip(tokens) {
            let report = self.reports.get(&subtask).filter(|report| report.token == token)?;
            least = least.min(report.since_unix_ms?);
        }
        Some(least).filter(|since| *since >= self.found_at_unix_ms)
    }
}

/// How long a source waits between two discoveries. A new split must be found before time has passed its
/// first rows, so `advance_when_idle` can shorten the source's own interval.
pub(super) fn discovery_pause(plan: &JobPlan, source: &OperatorUid, interval: Duration) -> Duration {
    if interval >= NEVER {
        return interval;
    }
    let watermarks = plan.downstream_of(source).into_iter().filter(|(step, _)| step.kind == "watermark");
    let idle_durations = watermarks
        .filter_map(|(step, _)| Settings::new(step.uid.as_str(), &step.settings).duration(ADVANCE_WHEN_IDLE));
    idle_durations.map(|duration| duration / 2).fold(interval, Duration::min)
}

/// A problem for each `advance_when_idle` that no source would ever confirm.
pub(super) fn problems(plan: &JobPlan, registry: &Registry) -> Vec<Problem> {
    let mut problems = Vec::new();
    for vertex in &plan.vertices {
        let watermarks = vertex.operators.iter().filter(|operator| operator.kind == "watermark");
        for watermark in watermarks.filter(|operator| operator.settings.contains_key(ADVANCE_WHEN_IDLE)) {
            problems.extend(why_unconfirmed(vertex, registry).map(|reason| Problem {
                operator: watermark.uid.0.clone(),
                field: ADVANCE_WHEN_IDLE.to_owned(),
                reason,
                nearest: None,
            }));
        }
    }
    problems
}

fn why_unconfirmed(vertex: &Vertex, registry: &Registry) -> Option<String> {
    let source = vertex.operators.first()?;
    if source.role != PlannedRole::Source {
        let reason = "the watermark runs in another task than its source, and cannot know that everything \
                      was read: put it right after the source, at the same parallelism";
        return Some(reason.to_owned());
    }
    let properties = registry.describe_source(&source.kind, &source.settings)?;
    // The end of a bounded source closes all windows anyway.
    let is_fit = properties.confirms_caught_up || properties.is_bounded;
    (!is_fit).then(|| {
        format!(
            "a source of kind '{}' cannot confirm that it has read everything, so an outage would look like \
             silence: remove the setting, or read from Kafka, Kinesis, MQTT or files",
            source.kind
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::complete::tests::chain;

    fn token(region_attempt: u32) -> v1::FencingToken {
        v1::FencingToken { region_attempt, ..Default::default() }
    }

    fn report(subtask: u32, since_unix_ms: Option<i64>) -> QuietReport {
        QuietReport { subtask: SubtaskIndex(subtask), token: token(0), since_unix_ms }
    }

    #[test]
    fn new_splits_are_sought_before_time_can_pass_their_rows() {
        let pause = |settings: &[(&str, &str)], interval: Duration| {
            discovery_pause(&chain(&[("watermark", settings)]), &"in".into(), interval)
        };
        let minute = Duration::from_secs(60);
        let advancing = [(ADVANCE_WHEN_IDLE, "2 min")];
        assert_eq!(pause(&[], 5 * minute), 5 * minute);
        assert_eq!(pause(&advancing, 5 * minute), minute);
        assert_eq!(pause(&advancing, minute / 2), minute / 2);
        assert_eq!(pause(&advancing, NEVER), NEVER);
    }

    #[test]
    fn time_passes_as_far_as_the_present_run_of_every_subtask_is_quiet() {
        let mut subtasks = QuietSubtasks::default();
        let since =
            |subtasks: &QuietSubtasks, runs: [u32; 2]| subtasks.all_since(runs.map(token).into_iter());
        subtasks.reported(report(0, Some(900)));
        assert_eq!(since(&subtasks, [0, 0]), None, "one has not reported");
        subtasks.reported(report(1, None));
        assert_eq!(since(&subtasks, [0, 0]), None, "one has rows");
        subtasks.reported(report(1, Some(500)));
        assert_eq!(since(&subtasks, [0, 0]), Some(500));
        assert_eq!(since(&subtasks, [0, 1]), None, "one has restarted");
        subtasks.note_found_splits(1, 600);
        assert_eq!(since(&subtasks, [0, 0]), None, "a file is on its way to a subtask");
        subtasks.reported(report(1, Some(700)));
        subtasks.note_found_splits(1, 800);
        assert_eq!(since(&subtasks, [0, 0]), Some(700));
    }
}
