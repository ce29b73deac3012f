//! Follows the routes of a plan from one operator to all that its rows reach.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use weir_core::{OperatorUid, Value};

use super::{JobPlan, PlannedOperator, PlannedRole, Target};
use crate::OperatorKind;
use crate::descriptor::SENDER_KEY;
use crate::notation::duration;

impl JobPlan {
    /// The operators that any output of `uid` leads to, nearest first, each with the input that it arrives
    /// at. An operator appears once per such input.
    pub fn downstream_of(&self, uid: &OperatorUid) -> Vec<(&PlannedOperator, usize)> {
        let mut senders = VecDeque::new();
        for vertex in &self.vertices {
            let own = vertex.operators.iter().filter(|operator| operator.uid == *uid);
            senders.extend(own.map(|operator| (vertex, operator)));
        }
        let mut seen = BTreeSet::new();
        let mut reached = Vec::new();
        while let Some((vertex, sender)) = senders.pop_front() {
            for route in &sender.routes {
                let (vertex, index, input) = match route.target {
                    Target::Operator { index, input } => (vertex, index, input),
                    Target::Edge(edge) => {
                        let edge = &self.edges[edge.index()];
                        (&self.vertices[edge.target.index()], 0, edge.input)
                    }
                };
                if seen.insert((vertex.id.index(), index, input)) {
                    reached.push((&vertex.operators[index], input));
                    senders.push_back((vertex, &vertex.operators[index]));
                }
            }
        }
        reached
    }

    /// The columns that tell the senders of a watermark's rows apart. It has no key itself, so this is the
    /// key of the step in which early rows do harm, or else of the nearest step whose key the rows have.
    pub fn sender_key_of(&self, watermark: &PlannedOperator) -> Vec<String> {
        let mut steps = self.downstream_of(&watermark.uid);
        steps.sort_by_cached_key(|(step, _)| !step.is_pinned_by_early_rows());
        let has_column = |name: &String| watermark.output.index_of(name).is_ok();
        let mut keys = steps.into_iter().filter_map(|(step, input)| step.read_kind()?.input_key(input));
        keys.find(|key| !key.is_empty() && key.iter().all(has_column)).unwrap_or_default()
    }

    /// The operator as a worker creates it: a watermark gets its sender key, and an `over` its default lead.
    /// These are kept out of the plan, which workers of the release before must still be able to read.
    pub fn with_clock_settings<'p>(&self, planned: &'p PlannedOperator) -> Cow<'p, PlannedOperator> {
        let setting = match planned.read_kind() {
            Some(OperatorKind::Watermark(_)) => {
                let key = self.sender_key_of(planned).into_iter().map(Value::Text).collect();
                Some((SENDER_KEY, Value::List(key)))
            }
            Some(OperatorKind::Over(over)) => self
                .greatest_disorder_us(&planned.uid)
                .and_then(|disorder_us| over.default_lead_us(disorder_us))
                .map(|lead_us| ("date_back_after", Value::from(duration(lead_us).as_str()))),
            _ => None,
        };
        let Some((name, value)) = setting else { return Cow::Borrowed(planned) };
        let mut completed = planned.clone();
        completed.settings.insert(name.to_owned(), value);
        Cow::Owned(completed)
    }

    /// The greatest delay of the watermarks that lead to an operator.
    fn greatest_disorder_us(&self, uid: &OperatorUid) -> Option<i64> {
        let disorder_us = |operator: &PlannedOperator| {
            let OperatorKind::Watermark(strategy) = operator.read_kind()? else { return None };
            let leads_there = self.downstream_of(&operator.uid).iter().any(|(step, _)| step.uid == *uid);
            leads_there.then_some(strategy.max_out_of_orderness)
        };
        self.operators_in(PlannedRole::Operator).filter_map(disorder_us).max()
    }
}
