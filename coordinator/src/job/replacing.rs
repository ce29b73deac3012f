//! What a sink that replaces rows needs of its job: all of its input, and to know what it would replace
//! before the sources choose what they read.

use weir_connector_api::Registry;
use weir_core::Problem;
use weir_core::error::report;
use weir_graph::config::{BUDGET_KEYS, BUDGET_SHARE};
use weir_graph::plan::PlannedRole;
use weir_graph::{JobPlan, PlannedOperator};
use weir_proto::{convert, v1};

use super::submit::PreparedJob;
use crate::config::seconds;
use crate::splits::enumerate::SplitListing;

/// The sink that does, if the job has one.
pub(crate) fn replacing_sink<'p>(plan: &'p JobPlan, registry: &Registry) -> Option<&'p PlannedOperator> {
    plan.operators_in(PlannedRole::Sink).find(|sink| needs_whole_input(sink, registry))
}

fn needs_whole_input(sink: &PlannedOperator, registry: &Registry) -> bool {
    registry.describe_sink(&sink.kind, &sink.settings, &sink.output).is_some_and(|of| of.needs_whole_input)
}

fn problem(operator: &PlannedOperator, reason: String) -> Problem {
    Problem { operator: operator.uid.0.clone(), field: String::new(), reason, nearest: None }
}

/// The sources that keep such a sink from ever having its whole input.
pub(super) fn endless_sources(plan: &JobPlan, registry: &Registry) -> Vec<Problem> {
    let Some(sink) = replacing_sink(plan, registry) else { return Vec::new() };
    let is_endless = |source: &&PlannedOperator| {
        registry.describe_source(&source.kind, &source.settings).is_some_and(|of| !of.is_bounded)
    };
    let reason = format!("it never ends, and '{}' replaces rows when the job ends: give it an end", sink.uid);
    let sources = plan.operators_in(PlannedRole::Source).filter(is_endless);
    sources.map(|source| problem(source, reason.clone())).collect()
}

/// **Errors**: why the job cannot be stopped.
pub(super) fn check_stop(plan: &JobPlan, registry: &Registry) -> Result<(), String> {
    replacing_sink(plan, registry).map_or(Ok(()), |sink| {
        Err(format!(
            "'{}' would replace rows with a part of its input: let the job finish, or cancel it, which \
             replaces nothing",
            sink.uid
        ))
    })
}

/// The sink that replaces files, if the job has one. Its job takes no checkpoints: one would publish the
/// subtasks that have ended, and so remove files that the job may still read, before it has succeeded.
fn file_replacing_sink<'p>(plan: &'p JobPlan, registry: &Registry) -> Option<&'p PlannedOperator> {
    plan.operators_in(PlannedRole::Sink)
        .find(|sink| registry.commit_rules(&sink.kind).has_hidden_output && needs_whole_input(sink, registry))
}

/// **Errors**: why the job takes no checkpoint or savepoint.
pub(super) fn check_checkpoint(plan: &JobPlan, registry: &Registry) -> Result<(), String> {
    file_replacing_sink(plan, registry).map_or(Ok(()), |sink| {
        Err(format!(
            "'{}' replaces files when the job has succeeded, so the job takes no checkpoints: let it finish, \
             or cancel it, which replaces nothing",
            sink.uid
        ))
    })
}

/// **Errors**: why the job cannot start from a checkpoint or savepoint.
pub(super) fn check_restore(plan: &JobPlan, registry: &Registry) -> Result<(), Vec<Problem>> {
    let reason = "it would replace files with only the input after the savepoint: start the job without one";
    file_replacing_sink(plan, registry).map_or(Ok(()), |sink| Err(vec![problem(sink, reason.to_owned())]))
}

/// The graph with an error budget that allows no bad record, if it replaces rows and has no budget of its
/// own. In a job with a sink for its letters, a cast that fails on each row would otherwise empty the table.
fn with_strict_budget(job: &PreparedJob, registry: &Registry) -> Option<v1::JobGraph> {
    replacing_sink(&job.plan, registry)?;
    if job.graph.config.contains_key(BUDGET_SHARE) {
        return None;
    }
    let mut graph = job.graph.clone();
    for (key, value) in [("share", "0 %"), ("min-bad-records", "1"), ("then", "fail")] {
        graph.config.entry(format!("{BUDGET_KEYS}{key}")).or_insert_with(|| value.to_owned());
    }
    Some(graph)
}

/// `graph` with the settings that the sinks of its `job` add at submission; `None` if they add none.
///
/// **Errors**: a sink has failed, or did not answer in time.
pub(crate) async fn with_settings_at_submission(
    job: &PreparedJob,
    graph: &v1::JobGraph,
    listing: &SplitListing,
) -> Result<Option<v1::JobGraph>, Vec<Problem>> {
    let mut changed = with_strict_budget(job, &listing.registry);
    if file_replacing_sink(&job.plan, &listing.registry).is_some() {
        let config = &mut changed.get_or_insert_with(|| graph.clone()).config;
        config.insert("execution.checkpointing.interval".to_owned(), "0 s".to_owned());
    }
    for sink in job.plan.operators_in(PlannedRole::Sink) {
        let asked = async {
            let configured = listing.registry.configured_sink(&sink.kind, &sink.settings)?;
            configured.settings_at_submission(&sink.settings).await
        };
        let added = tokio::select! {
            biased;
            added = asked => {
                added.map_err(|error| format!("{} [{}]", report(&error), error.code))
            }
            () = listing.clock.sleep(listing.timeout) => {
                Err(format!("what it writes to did not answer within {}", seconds(listing.timeout)))
            }
        };
        let added = added.map_err(|reason| vec![problem(sink, reason)])?;
        if added.is_empty() {
            continue;
        }
        let graph = changed.get_or_insert_with(|| graph.clone());
        if let Some(operator) = graph.operators.iter_mut().find(|operator| operator.uid == sink.uid.0) {
            operator.settings.get_or_insert_default().fields.extend(convert::map_to_struct(&added).fields);
        }
    }
    Ok(changed)
}
