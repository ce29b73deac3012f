//! Which operators act on time key by key. Their watermark is part of the state of each key group: what it
//! has closed there stays closed, whichever subtask gets the key group.

use weir_core::batch::event_time_index;

use super::{Phase, PlannedOperator, PlannedRole};
use crate::OperatorKind;
use crate::descriptor::RUNNING_TIME;

impl PlannedOperator {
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
