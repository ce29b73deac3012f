//! Finds output that does not reach its readers (pure). It waits in a sink that delivers at once, for its
//! publication after a checkpoint, or for a checkpoint that the job never takes.

use weir_connector_api::Registry;
use weir_core::metric;
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::v1::{JobFinding, TaskState, VertexDetails};

use super::finding::{Kind, since, span};
use super::{gauge, operators};
use crate::job::sink_delivery::SinkDelivery;
use crate::timeline::Timeline;

const LATE_MS: i64 = 10_000;
const GRAVE_MS: i64 = 60_000;

/// Whether the output of a sink becomes visible with checkpoints, and not at once.
pub(in crate::job) fn waits_for_checkpoints(sink: &PlannedOperator, registry: &Registry) -> bool {
    sink.role == PlannedRole::Sink && SinkDelivery::of(sink, registry).waits_for_checkpoints()
}

/// Such sinks, if the job neither takes checkpoints nor ends.
pub(in crate::job) fn withheld_sinks(plan: &JobPlan, registry: &Registry) -> Vec<String> {
    let all = || plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let sinks = all()
        .filter(|sink| plan.options.checkpoints.interval.is_none() && waits_for_checkpoints(sink, registry));
    let sinks: Vec<_> = sinks.map(|sink| sink.uid.0.clone()).collect();
    if sinks.is_empty() || has_endless_source(plan, registry) { sinks } else { Vec::new() }
}

/// Whether the job runs until it is stopped.
pub(in crate::job) fn has_endless_source(plan: &JobPlan, registry: &Registry) -> bool {
    plan.operators_in(PlannedRole::Source).any(|source| {
        registry.describe_source(&source.kind, &source.settings).is_some_and(|of| !of.is_bounded)
    })
}

pub(super) fn of_withheld(vertices: &[VertexDetails], sinks: &[String]) -> Option<JobFinding> {
    let sink =
        vertices.iter().flat_map(operators).find(|of| of.records_in > 0 && sinks.contains(&of.operator))?;
    Some(Kind::UndeliveredOutput.found(format!(
        "the sink `{}` publishes nothing, because the job takes no checkpoints: set \
         `execution.checkpointing.interval`",
        sink.operator
    )))
}

pub(super) fn of_sinks(vertices: &[VertexDetails]) -> Option<JobFinding> {
    let tasks = vertices.iter().flat_map(|of| &of.subtasks).filter(|task| task.state() == TaskState::Running);
    let all = tasks.flat_map(|task| &task.metrics).flat_map(|of| &of.operators);
    // The reader of a query may pause.
    let sinks = all.filter(|sink| sink.kind != weir_proto::RESULT_SINK);
    let waits = sinks.filter_map(|sink| Some((gauge(sink, metric::UNDELIVERED)? as i64, &sink.operator)));
    let (waited_ms, sink) = waits.max().filter(|(waited_ms, _)| *waited_ms >= LATE_MS)?;
    let text = format!("the sink `{sink}` has rows that it has not delivered for {}", span(waited_ms));
    Some(JobFinding { is_grave: waited_ms >= GRAVE_MS, ..Kind::UndeliveredOutput.found(text) })
}

pub(super) fn of_publication(timeline: &Timeline, cause: &str, now_unix_ms: i64) -> Option<JobFinding> {
    let delay = timeline.output_delay()?;
    let began_unix_ms = delay.at_unix_ms - LATE_MS;
    let cause = if cause.is_empty() { &delay.text } else { cause };
    let text = format!("its output has been late {}: {cause}", since(began_unix_ms, now_unix_ms));
    Some(JobFinding {
        is_grave: now_unix_ms - began_unix_ms >= GRAVE_MS,
        ..Kind::UndeliveredOutput.found(text)
    })
}

#[cfg(test)]
mod tests {
    use weir_proto::v1::JobEvent;

    use super::super::tests::{CALM, operator, set, vertex};
    use super::*;
    use crate::timeline::{EventKind, event};

    #[test]
    fn rows_that_wait_in_a_sink_are_found_without_backpressure() {
        let found = |waited_ms| {
            let mut sink = vertex(0, &[("pager", "sink")], &[CALM, CALM]);
            set(&mut sink.subtasks[1].metrics, 0, metric::UNDELIVERED, waited_ms);
            of_sinks(&[sink]).map(|found| (found.is_grave, found.text.contains("`pager`")))
        };
        assert_eq!([9e3, 10e3, 60e3].map(found), [None, Some((false, true)), Some((true, true))]);
    }

    #[test]
    fn delayed_publication_is_found_until_it_is_over() {
        for (checkpoint_id, next, is_found) in [
            (4, EventKind::Running, true),
            (4, EventKind::PublicationResumed, false),
            (0, EventKind::Running, false),
        ] {
            let mut timeline = Timeline::default();
            timeline.push(JobEvent { checkpoint_id, ..event(EventKind::PublicationDelayed, "out is down") });
            for (cause, shown) in [("", "out is down"), ("out is slow", "out is slow")] {
                assert!(of_publication(&timeline, cause, 0).is_some_and(|found| found.text.ends_with(shown)));
            }
            timeline.push(event(next, ""));
            assert_eq!(of_publication(&timeline, "", 0).is_some(), is_found, "{next:?}");
        }
    }

    #[test]
    fn sink_withholds_output_once_it_has_rows() {
        let (mut job, sinks) = ([vertex(0, &[("out", "sink")], &[CALM])], ["out".to_owned()]);
        assert_eq!(of_withheld(&job, &sinks), None);
        operator(&mut job[0].metrics, 0).records_in = 1;
        assert!(of_withheld(&job, &sinks).is_some() && of_withheld(&job, &[]).is_none());
    }
}
