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
        self.rules.has_hidden_output || self.rules.adds_versions || self.writes_ahead
    }

    /// Whether the output of this one among a job's `sinks` is worth a checkpoint each second. New files
    /// would be tiny, and a table would get more versions than its metadata holds.
    pub(super) fn hastens_checkpoints(sinks: &[SinkDelivery], uid: &str) -> bool {
        sinks.iter().any(|sink| sink.uid.0 == uid && sink.writes_ahead)
            && !sinks.iter().any(|sink| sink.rules.adds_versions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_hasten_no_checkpoint_and_a_lake_table_keeps_the_pace_of_its_job() {
        let sink = |uid: &str, rules, writes_ahead| SinkDelivery {
            uid: uid.into(),
            rules,
            slots: None,
            writes_ahead,
            rescale_risk: None,
        };
        let usual = CommitRules::default();
        let files = sink("files", CommitRules { has_hidden_output: true, ..usual }, false);
        let mut sinks = vec![sink("topic", usual, true), files];
        assert!(SinkDelivery::hastens_checkpoints(&sinks, "topic"));
        assert!(!SinkDelivery::hastens_checkpoints(&sinks, "files"));
        sinks.push(sink("table", CommitRules { adds_versions: true, ..usual }, false));
        assert!(!SinkDelivery::hastens_checkpoints(&sinks, "topic"));
        assert!(sinks.iter().all(SinkDelivery::waits_for_checkpoints));
        assert!(!sink("print", usual, false).waits_for_checkpoints());
    }
}
