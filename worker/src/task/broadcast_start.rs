//! Lets a job read what its broadcasts already have, such as rules and fences, before its first event.
//!
//! The sources of broadcasts show in a gauge that they are catching up. A source of events that has never
//! read a row shows that it waits, and reads nothing until the coordinator releases it. Its events stay in
//! the outside system meanwhile, and it takes part in checkpoints and stops as usual.

use std::collections::BTreeSet;

use weir_connector_api::{Gauges, Registry, Stall};
use weir_core::{Value, VertexId, metric};
use weir_graph::JobPlan;
use weir_graph::plan::{Edge, PlannedRole};
use weir_graph::rebuild::is_paused;
use weir_graph::rules::{RULE_INPUT, RULES_CHECK};

/// What a source still has to do for the start of its job.
#[derive(Default)]
pub(super) enum BroadcastStart {
    /// Nothing.
    #[default]
    Done,
    /// It feeds a broadcast, and has not read all that is there.
    CatchingUp(Gauges),
    /// It waits for the sources of broadcasts.
    Held(Gauges),
}

impl BroadcastStart {
    /// That of the source of a vertex. It asks the reader to confirm when it has caught up, if that matters.
    pub(super) fn of(
        plan: &JobPlan,
        vertex: VertexId,
        registry: &Registry,
        stall: &Stall,
        gauges: Gauges,
    ) -> Self {
        let (of_broadcasts, of_events) = feeding_vertices(plan);
        let mut awaited =
            of_broadcasts.difference(&of_events).filter(|of| can_catch_up(plan, **of, registry));
        if awaited.clone().any(|awaited| *awaited == vertex) {
            stall.want_caught_up();
            gauges.set(metric::IS_CATCHING_UP, &[], 1.0);
            return BroadcastStart::CatchingUp(gauges);
        }
        let has_only_events = of_events.contains(&vertex) && !of_broadcasts.contains(&vertex);
        if has_only_events && awaited.next().is_some() {
            return BroadcastStart::Held(gauges);
        }
        BroadcastStart::Done
    }

    /// The task begins to run. A source that has read rows before a restart has had its wait.
    pub(super) fn begin(&mut self, has_read: bool) {
        match self {
            BroadcastStart::Held(_) if has_read => *self = BroadcastStart::Done,
            BroadcastStart::Held(gauges) => {
                tracing::info!("the source waits until the job has read what its broadcasts have");
                gauges.set(metric::AWAITS_BROADCASTS, &[], 1.0);
            }
            BroadcastStart::Done | BroadcastStart::CatchingUp(_) => {}
        }
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self, BroadcastStart::Held(_))
    }

    /// Notes whether the source of a broadcast has caught up.
    pub(super) fn follow(&mut self, open_splits: usize, stall: &Stall) {
        if matches!(self, BroadcastStart::CatchingUp(_)) && (open_splits == 0 || stall.caught_up().is_some())
        {
            self.finish();
        }
    }

    /// From here on the source waits for nobody, and nobody waits for it.
    pub(super) fn finish(&mut self) {
        match std::mem::take(self) {
            BroadcastStart::CatchingUp(gauges) => gauges.set(metric::IS_CATCHING_UP, &[], 0.0),
            BroadcastStart::Held(gauges) => gauges.set(metric::AWAITS_BROADCASTS, &[], 0.0),
            BroadcastStart::Done => {}
        }
    }
}

/// The vertices whose rows reach a broadcast, and those whose rows reach the other input of its reader. A
/// broadcast with event time does not count, because watermarks put it in order with the events.
fn feeding_vertices(plan: &JobPlan) -> (BTreeSet<VertexId>, BTreeSet<VertexId>) {
    let broadcasts = || plan.edges.iter().filter(|edge| plan.is_timeless(edge));
    let events = broadcasts().flat_map(|broadcast| plan.inputs_of(broadcast.target));
    let events = events.filter(|edge| !plan.is_timeless(edge));
    (upstream(plan, broadcasts().collect()), upstream(plan, events.collect()))
}

/// The vertices before these edges, but not before other broadcasts, or the sample that rules are tried on.
fn upstream<'p>(plan: &'p JobPlan, mut open: Vec<&'p Edge>) -> BTreeSet<VertexId> {
    let mut found = BTreeSet::new();
    while let Some(edge) = open.pop() {
        if found.insert(edge.source) {
            let is_check = plan.vertices[edge.source.index()].operators[0].kind == RULES_CHECK;
            let inputs = plan.inputs_of(edge.source).filter(|input| !plan.is_timeless(input));
            open.extend(inputs.filter(|input| !is_check || input.input == RULE_INPUT));
        }
    }
    found
}

/// Whether a vertex is a source that can tell when it has read what is there. A paced source replays its
/// records as if they came later.
fn can_catch_up(plan: &JobPlan, vertex: VertexId, registry: &Registry) -> bool {
    let head = &plan.vertices[vertex.index()].operators[0];
    let has_rate = head.settings.get("rate").is_some_and(|rate| *rate != Value::Integer(0));
    let is_paced = has_rate || head.settings.contains_key("pace");
    if head.role != PlannedRole::Source || is_paused(head) || is_paced {
        return false;
    }
    let properties = registry.describe_source(&head.kind, &head.settings);
    properties.is_some_and(|properties| properties.is_bounded || properties.confirms_caught_up)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(gauges: &Gauges) -> Vec<f64> {
        gauges.all().into_iter().map(|(_, value)| value).collect()
    }

    #[test]
    fn broadcast_has_caught_up_when_its_reader_says_so_or_it_has_no_splits() {
        for (open_splits, is_confirmed, expected) in [(1, false, 1.0), (1, true, 0.0), (0, false, 0.0)] {
            let (gauges, stall) = (Gauges::default(), Stall::default());
            gauges.set(metric::IS_CATCHING_UP, &[], 1.0);
            if is_confirmed {
                stall.set_caught_up(0);
            }
            BroadcastStart::CatchingUp(gauges.clone()).follow(open_splits, &stall);
            assert_eq!(shown(&gauges), [expected]);
        }
    }

    #[test]
    fn only_a_source_that_has_never_read_is_held() {
        for (has_read, expected) in [(false, vec![1.0]), (true, vec![])] {
            let gauges = Gauges::default();
            let mut start = BroadcastStart::Held(gauges.clone());
            start.begin(has_read);
            start.follow(0, &Stall::default());
            assert_eq!((start.is_held(), shown(&gauges)), (!has_read, expected));
        }
    }
}
