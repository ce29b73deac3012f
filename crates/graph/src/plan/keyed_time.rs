//! Which operators act on time key by key. Their watermark is part of the state of each key group: what it
//! has closed there stays closed, whichever subtask gets the key group.

use std::collections::BTreeSet;

use weir_core::OutputTag;
use weir_core::batch::event_time_index;

use super::{JobPlan, Phase, PlannedOperator, PlannedRole, Target};
use crate::OperatorKind;
use crate::descriptor::RUNNING_TIME;
use crate::time::TimeOperator;

impl JobPlan {
    /// Whether every operator downstream of this one's main output takes rows that are behind the watermark.
    pub fn accepts_late_results_of(&self, operator: &PlannedOperator) -> bool {
        let has_it = |operators: &[PlannedOperator]| {
            operators.iter().any(|other| other.uid == operator.uid && other.phase == operator.phase)
        };
        let Some(first) = self.vertices.iter().position(|vertex| has_it(&vertex.operators)) else {
            return false;
        };
        let results = operator.routes.iter().filter(|route| route.output == OutputTag::Main);
        let mut open = Vec::from_iter(results.map(|route| (first, route.target)));
        let mut seen = BTreeSet::new();
        while let Some((vertex, target)) = open.pop() {
            let (vertex, index) = match target {
                Target::Operator { index, .. } => (vertex, index),
                Target::Edge(edge) => (self.edges[edge.index()].target.index(), 0),
            };
            let reader = &self.vertices[vertex].operators[index];
            if !reader.accepts_late_rows() {
                return false;
            }
            if seen.insert((vertex, index)) {
                open.extend(reader.routes.iter().map(|route| (vertex, route.target)));
            }
        }
        true
    }
}

impl PlannedOperator {
    /// Whether it is known to take a row behind the watermark like any other.
    fn accepts_late_rows(&self) -> bool {
        use OperatorKind as Kind;
        let Some(kind) = self.read_kind() else { return self.role != PlannedRole::Operator };
        let properties = kind.properties();
        let is_known = match kind {
            // A row could be joined, and its retraction be late.
            Kind::Time(TimeOperator::Unsigned(_)) => false,
            Kind::GroupAggregate(_) | Kind::TopN(_) | Kind::Join(_) | Kind::LastByKey(_) => true,
            Kind::Changelog(_) | Kind::UpsertByKey(_) | Kind::NewestRows(_) => true,
            // A rebuild has `reconcile` in the place of a sink, and must join the same rows.
            Kind::LastRows(_) | Kind::FinalRows(_) | Kind::Reconcile(_) => true,
            _ => properties.stateless.is_some(),
        };
        is_known && !properties.needs_event_time && !properties.has_late_output
    }

    /// The settings of a built-in operator; `None` for a connector.
    pub fn read_kind(&self) -> Option<OperatorKind> {
        if self.role != PlannedRole::Operator {
            return None;
        }
        OperatorKind::read_planned(&self.kind, self.uid.as_str(), &self.settings).ok()
    }

    /// Whether its TTL counts running time instead of watermarks.
    pub fn counts_running_time(&self) -> bool {
        self.role == PlannedRole::Operator && self.settings.contains_key(RUNNING_TIME)
    }

    /// Whether one row from the future keeps it from following the later rows of that key.
    pub fn is_pinned_by_early_rows(&self) -> bool {
        let Some(input) = self.inputs.first() else { return false };
        let Some(time) = event_time_index(input).map(|index| input.field(index).name()) else { return false };
        match self.read_kind() {
            Some(OperatorKind::LastByKey(last)) => {
                last.state_ttl.is_some() || last.order_by.first().is_none_or(|item| item.contains(time))
            }
            Some(OperatorKind::FirstByKey(first)) => first.processing_time && first.state_ttl.is_some(),
            Some(OperatorKind::Over(over)) => over.is_on_arrival && over.needs_event_time(),
            Some(OperatorKind::NewestRows(_)) => true,
            _ => false,
        }
    }

    /// For an operator whose watermark belongs to its key groups: the key columns of each input, or `None`
    /// for an input whose rows go to all key groups.
    pub fn timed_keys(&self) -> Option<Vec<Option<Vec<usize>>>> {
        let kind = self.read_kind().filter(|_| self.phase != Phase::Local)?;
        kind.input_key(0).filter(|_| kind.properties().is_timed_by_key)?;
        let columns = |input: usize| {
            let key = kind.input_key(input).filter(|_| !kind.is_broadcast(input))?;
            Some(super::physical::indexes(&self.inputs[input], &key))
        };
        Some((0..self.inputs.len()).map(columns).collect())
    }
}
