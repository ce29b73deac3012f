//! Lists the splits of the sources of a plan through their connectors, once, at submission. The splits of a
//! restored source are in its checkpoint. If splits cannot be listed, the job is refused, like for any other
//! problem.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use weir_connector_api::{Registry, Split};
use weir_core::error::report;
use weir_core::{Clock, OperatorUid, Problem};
use weir_graph::JobPlan;
use weir_graph::plan::{PlannedOperator, PlannedRole};

use crate::config::seconds;

/// What is needed to list splits.
#[derive(Clone)]
pub(crate) struct SplitListing {
    /// The connectors.
    pub(crate) registry: Registry,
    /// The clock.
    pub(crate) clock: Arc<dyn Clock>,
    /// Longest time a source may take.
    pub(crate) timeout: Duration,
}

/// Splits of every source that is not `known`.
///
/// **Errors**: one problem per source that could not be listed or took too long.
pub(crate) async fn enumerate(
    plan: &JobPlan,
    known: &BTreeSet<OperatorUid>,
    listing: &SplitListing,
) -> Result<BTreeMap<OperatorUid, Vec<Split>>, Vec<Problem>> {
    let timeout = listing.timeout;
    let sources = plan.vertices.iter().flat_map(|vertex| {
        let sources = vertex.operators.iter().filter(|operator| operator.role == PlannedRole::Source);
        sources.filter(|source| !known.contains(&source.uid)).map(|source| (source, vertex.parallelism))
    });
    let listings = sources.map(|(source, parallelism)| async move {
        let listed = tokio::select! {
            listed = list(source, parallelism, &listing.registry) => listed,
            () = listing.clock.sleep(timeout) => {
                Err(format!("its splits could not be listed within {}", seconds(timeout)))
            }
        };
        (source.uid.clone(), listed)
    });
    let mut splits = BTreeMap::new();
    let mut problems = Vec::new();
    for (uid, listed) in join_all(listings).await {
        match listed {
            Ok(listed) => {
                splits.insert(uid, listed);
            }
            Err(reason) => {
                problems.push(Problem { operator: uid.0, field: String::new(), reason, nearest: None });
            }
        }
    }
    if problems.is_empty() { Ok(splits) } else { Err(problems) }
}

/// Checks that the input of a source is there, without a change to its system.
///
/// **Errors**: why it is not, in a sentence.
pub(crate) async fn check_input(source: &PlannedOperator, listing: &SplitListing) -> Result<(), String> {
    let checking =
        async { listing.registry.configured_source(&source.kind, &source.settings)?.check_input().await };
    tokio::select! {
        checked = checking => {
            checked.map_err(|error| format!("{} [{}]", report(&error), error.code))
        }
        () = listing.clock.sleep(listing.timeout) => {
            Err(format!("what it reads did not answer within {}", seconds(listing.timeout)))
        }
    }
}

async fn list(source: &PlannedOperator, parallelism: u32, registry: &Registry) -> Result<Vec<Split>, String> {
    let listed =
        async { registry.configured_source(&source.kind, &source.settings)?.enumerate(parallelism).await }
            .await;
    listed.map_err(|error| format!("{} [{}]", report(&error), error.code))
}
