//! Decides which operators emit every change of a key, instead of merging those that come together (pure).
//! The tables and the session call it. It must not know queries, only the operators that they have become.

use std::collections::BTreeSet;

use weir_core::Value;
use weir_graph::SubmittedOperator;
use weir_graph::updating::{EVERY_CHANGE, MERGING_KINDS};

use crate::job::{JobBuilder, duration};

/// For a sink whose readers see each change: nothing merges the rows that reach it without being summed up or
/// ranked. So payments that are joined with the latest row of their user all arrive.
pub(crate) fn before_log(input: &str, job: &mut JobBuilder) {
    let mut summarised = job.summaries.clone();
    for operator in job.operators.iter().filter(|operator| !operator.inputs.is_empty()) {
        if operator.inputs.iter().all(|uid| summarised.contains(uid)) {
            summarised.insert(operator.uid.clone());
        }
    }
    let mut upstream = BTreeSet::from([input.to_owned()]);
    for operator in job.operators.iter_mut().rev() {
        if upstream.contains(&operator.uid) && !summarised.contains(&operator.uid) {
            upstream.extend(operator.inputs.iter().cloned());
            stop_merging(operator);
        }
    }
}

/// For a script that has switched mini-batches off.
pub(crate) fn everywhere(operators: &mut [SubmittedOperator]) {
    for operator in operators {
        // The early results of a window have a delay of their own.
        if operator.settings.get("flush_interval").is_some_and(|delay| *delay != duration(0)) {
            continue;
        }
        stop_merging(operator);
        if matches!(operator.kind.as_str(), "group_aggregate" | "top_n" | "upsert_by_key") {
            // Stored revisions have this setting too, and would count as changed without it.
            operator.settings.insert("flush_interval".to_owned(), duration(0));
        }
    }
}

fn stop_merging(operator: &mut SubmittedOperator) {
    if MERGING_KINDS.contains(&operator.kind.as_str()) {
        operator.settings.insert(EVERY_CHANGE.to_owned(), Value::Bool(true));
    }
}
