//! How the sinks of a plan deliver their output, as their connectors say.

use weir_connector_api::Registry;
use weir_connector_api::connector::CommitRules;
use weir_core::OperatorUid;
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, PlannedOperator};

pub(super) struct SinkDelivery {
    pub(super) uid: OperatorUid,
    pub(super) rules: CommitRules,
    pub(super) slots: Option<u32>,
    /// Whether its output goes through the write-ahead log.
    pub(super) writes_ahead: bool,
    pub(super) rescale_risk: Option<&'static str>,
}

impl SinkDelivery {
    /// Those of all sinks, in the order of the plan.
    pub(super) fn all(plan: &JobPlan, registry: &Registry) -> Vec<SinkDelivery> {
        plan.operators_in(PlannedRole::Sink).map(|sink| SinkDelivery::of(sink, registry)).collect()
    }

    pub(super) fn of(sink: &PlannedOperator, registry: &Registry) -> SinkDelivery {
        let slots = registry.configured_sink(&sink.kind, &sink.settings).ok().and_then(|sink| sink.slots());
        let properties = registry.describe_sink(&sink.kind, &sink.settings, &sink.output).unwrap_or_default();
        SinkDelivery {
            uid: sink.uid.clone(),
            rules: registry.commit_rules(&sink.kind),
            slots,
            writes_ahead: slots.is_some() || properties.writes_ahead_without_slots,
            rescale_risk: properties.rescale_risk,
        }
    }

    /// Whether its output shows only after a commit.
    pub(super) fn waits_for_checkpoints(&self) -> bool {
        self.rules.has_hidden_output || self.writes_ahead
    }
}
