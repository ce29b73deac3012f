//! What the persistent session of an `mqtt_source` asks of its job (pure): checkpoints, which acknowledge its
//! messages, and a client id that no other source has.

use weir_connector_api::Registry;
use weir_connector_api::connector::OutputLocation;
use weir_core::{Problem, Settings};
use weir_graph::rebuild::is_paused;
use weir_graph::{JobPlan, PlannedOperator};

/// How the address of a session begins.
pub(super) const SCHEME: &str = "mqtt://";

fn settings_of(source: &PlannedOperator) -> Settings<'_> {
    Settings::new(source.uid.as_str(), &source.settings)
}

/// Whether an operator is an `mqtt_source` with a persistent session.
pub(super) fn has_session(operator: &PlannedOperator) -> bool {
    let is_temporary = || settings_of(operator).choice("session", &["temporary"]).is_some();
    operator.kind == "mqtt_source" && !is_paused(operator) && !is_temporary()
}

/// The session that a source names, as a location that its job claims.
pub(super) fn claim(operator: &PlannedOperator, registry: &Registry) -> Option<OutputLocation> {
    let settings = has_session(operator).then(|| settings_of(operator))?;
    let client_id = settings.text("client_id")?;
    let topic = registry.source(&operator.kind)?.places(&settings)?.data_sets.pop()?;
    Some(OutputLocation { address: format!("{} as {client_id:?}", topic.namespace), is_exclusive: true })
}

/// A problem for each session in a job without periodic checkpoints.
pub(super) fn problems(plan: &JobPlan) -> Vec<Problem> {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let sources = operators.filter(|operator| has_session(operator));
    let problem = |source: &PlannedOperator| Problem {
        operator: source.uid.0.clone(),
        field: "session".to_owned(),
        reason: "without checkpoints nothing is acknowledged, and the broker stops sending: set \
                 execution.checkpointing.interval, or 'session' to 'temporary'"
            .to_owned(),
        nearest: None,
    };
    sources.filter(|_| plan.options.checkpoints.interval.is_none()).map(problem).collect()
}
