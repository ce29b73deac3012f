//! Asks the connectors and called functions of a plan, once, at submission, whether the outside
//! systems suit them. What would stop the job later refuses it now; what is only risky, there or in the plan,
//! is said to the person who submits it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use weir_checkpoint::CheckpointStore;
use weir_checkpoint::store::local_directory;
use weir_connector_api::{OperatorError, Registry};
use weir_core::error::report;
use weir_core::{Clock, Problem};
use weir_graph::call::{Call, aggregate, provider_of};
use weir_graph::lookup::Lookup;
use weir_graph::plan::PlannedRole;
use weir_graph::python_process::PythonProcess;
use weir_graph::{JobPlan, PlannedOperator, unproved_key};

use super::sink_delivery::SinkDelivery;
use crate::config::seconds;
use crate::splits::enumerate::SplitListing;

/// How long a submission waits for the trial of its checkpoint store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

const NO_CHECKPOINTS: &str = "the job takes no checkpoints, so nobody sees this output before the job ends: \
                              set execution.checkpointing.interval";

const NO_WITHIN: &str = "this pattern has neither WITHIN nor a TTL: a partial match is kept for ever, and a \
                         key that keeps too many rows fails the job; add WITHIN or SET \
                         'table.exec.state.ttl' ('within' or 'state_ttl' in a job file)";

/// The risk of an operator whose state nobody has given a bound.
fn risk_of(operator: &PlannedOperator) -> Option<Problem> {
    let is_bounded = ["within", "state_ttl"].iter().any(|name| operator.settings.contains_key(*name));
    (operator.kind == "pattern" && !is_bounded).then(|| problem(operator, NO_WITHIN.to_owned()))
}

fn problem(operator: &PlannedOperator, reason: String) -> Problem {
    Problem { operator: operator.uid.0.clone(), field: String::new(), reason, nearest: None }
}

/// The risks that the connector of an operator finds.
async fn ask(
    operator: &PlannedOperator,
    plan: &JobPlan,
    registry: &Registry,
) -> Result<Vec<String>, OperatorError> {
    if let Some(lookup) = Lookup::of(operator)
        && let Some(factory) = registry.lookups().0.get(lookup.table_kind.as_str())
    {
        return factory.preflight(&lookup.table, &lookup.right_key).await;
    }
    for (_, function) in aggregate::carried(operator) {
        if let Some(factory) = registry.callees().0.get(provider_of(function)) {
            factory.preflight(function).await?;
        }
    }
    if let Some(function) = PythonProcess::function_of(operator) {
        let kind = provider_of(function);
        let unknown = || OperatorError::user("python-load", format!("'{kind}' is not a kind of function"));
        return registry.callees().0.get(kind).ok_or_else(unknown)?.preflight(function).await;
    }
    if let Some(call) = Call::of(operator)
        && let Some(factory) = registry.callees().0.get(call.provider.as_str())
    {
        return factory.preflight(&call.function).await;
    }
    let PlannedOperator { kind, settings, .. } = operator;
    let mut risks = match operator.role {
        PlannedRole::Source => return Ok(registry.configured_source(kind, settings)?.input_warnings().await),
        PlannedRole::Sink => registry.configured_sink(kind, settings)?.preflight(&operator.output).await?,
        PlannedRole::Operator => return Ok(Vec::new()),
    };
    // The job master would take such a sink for one that writes at once and may be stopped.
    if registry.describe_sink(kind, settings, &operator.output).is_none() {
        return Err(OperatorError::internal("the sink refuses the input that it has accepted at planning"));
    }
    if plan.options.checkpoints.interval.is_none() && SinkDelivery::of(operator, registry).writes_ahead {
        risks.push(NO_CHECKPOINTS.to_owned());
    }
    Ok(risks)
}

/// Risks, by operator.
///
/// **Errors**: one problem per sink, lookup table or function that cannot work, or did not answer in time.
pub(crate) async fn preflight(plan: &JobPlan, listing: &SplitListing) -> Result<Vec<Problem>, Vec<Problem>> {
    let operators = plan.vertices.iter().flat_map(|vertex| &vertex.operators);
    let answers = join_all(operators.clone().map(|operator| async move {
        let answer = tokio::select! {
            biased;
            answer = ask(operator, plan, &listing.registry) => {
                answer.map_err(|error| format!("{} [{}]", report(&error), error.code))
            }
            () = listing.clock.sleep(listing.timeout) => {
                let verb = if operator.role == PlannedRole::Sink { "writes to" } else { "reads" };
                Err(format!("what it {verb} did not answer within {}", seconds(listing.timeout)))
            }
        };
        (operator, answer)
    }))
    .await;
    let planned = operators.filter_map(|operator| risk_of(operator).or_else(|| unproved_key(operator)));
    let (mut risks, mut problems) = (Vec::from_iter(planned), Vec::new());
    for (operator, answer) in answers {
        let said = |reason: String| problem(operator, reason);
        match answer {
            Ok(found) => risks.extend(found.into_iter().map(said)),
            Err(reason) => problems.push(said(reason)),
        }
    }
    if problems.is_empty() { Ok(risks) } else { Err(problems) }
}

/// Tries the checkpoint store, unless the job has no checkpoints or leaves them in the coordinator's
/// directory. A failure is only a risk, since a job runs on while its checkpoints fail.
pub(crate) async fn store_risk(
    plan: &JobPlan,
    store: &Arc<dyn CheckpointStore>,
    clock: &dyn Clock,
) -> Option<Problem> {
    let options = &plan.options.checkpoints;
    if options.interval.is_none() || options.dir.is_none() && local_directory(store.url()).is_some() {
        return None;
    }
    // A slow trial goes on by itself, and so removes its object.
    let tried = Arc::clone(store);
    let trial = tokio::spawn(async move { tried.check().await });
    let reason = tokio::select! {
        biased;
        checked = trial => {
            checked.ok()?.err().map(|error| format!("{} [{}]", report(&error), error.code()))?
        }
        () = clock.sleep(STORE_TIMEOUT) => format!(
            "the checkpoint store '{}' did not answer within {}: check its endpoint, the network and the \
             coordinator's credentials",
            store.url(),
            seconds(STORE_TIMEOUT)
        ),
    };
    let field = "execution.checkpointing.dir".to_owned();
    Some(Problem { operator: String::new(), field, reason, nearest: None })
}

#[cfg(test)]
mod tests {
    use weir_graph::Phase;

    use super::*;

    #[test]
    fn pattern_without_a_bound_is_a_risk() {
        let is_risky = |(kind, setting): (&str, &str)| {
            let operator = PlannedOperator {
                uid: "op".into(),
                kind: kind.to_owned(),
                role: PlannedRole::Operator,
                settings: [(setting.to_owned(), "1 h".into())].into(),
                phase: Phase::Whole,
                inputs: Vec::new(),
                output: std::sync::Arc::new(arrow_schema::Schema::empty()),
                projection: None,
                routes: Vec::new(),
            };
            risk_of(&operator).is_some()
        };
        let cases = [("pattern", "rows"), ("pattern", "within"), ("pattern", "state_ttl"), ("over", "emit")];
        assert_eq!(cases.map(is_risky), [true, false, false, false]);
    }
}
