//! Lets a job run the steps that its checkpoint stores, where its script is now planned so that the state
//! would not fit (pure).
//!
//! Sources, sinks and looked-up tables stay those of the submitted job, since addresses and secrets change.

use std::collections::BTreeSet;

use prost::Message;
use weir_checkpoint::Manifest;
use weir_connector_api::Registry;
use weir_connector_spec::NEEDED_ROWS;
use weir_core::Problem;
use weir_core::error::report;
use weir_graph::config::KEEP_STEPS;
use weir_proto::v1;
use weir_sql::tables::NEEDED_PARTITIONS;

use super::whole_job;
use crate::sealing::replace_restored;

const LOOKUP: &str = "lookup";

/// Removes [`KEEP_STEPS`] from a graph, and returns whether it was `true`. A stored job has the steps in
/// the place of the key.
pub(crate) fn take_keep_steps(graph: &mut v1::JobGraph) -> bool {
    take_switch(graph, KEEP_STEPS)
}

/// Removes a key that only the submission reads, and returns whether it was `true`. A wrong value stays, so
/// that planning reports it.
pub(super) fn take_switch(graph: &mut v1::JobGraph, key: &str) -> bool {
    let value = graph.config.get(key).and_then(|text| text.to_ascii_lowercase().parse::<bool>().ok());
    if value.is_some() {
        graph.config.remove(key);
    }
    value == Some(true)
}

/// Gives `graph` the steps of the job in `manifest`. Returns the warning of that.
///
/// **Errors**: the two jobs have other tables, or the stored one cannot be read.
pub(crate) fn keep_stored_steps(
    graph: &mut v1::JobGraph,
    manifest: &Manifest,
    registry: &Registry,
) -> Result<Vec<Problem>, Vec<Problem>> {
    let mut stored = v1::JobGraph::decode(manifest.graph.clone()).map_err(|error| {
        whole_job(KEEP_STEPS, format!("the graph in the checkpoint cannot be read: {}", report(&error)))
    })?;
    let stored_tables = tables(&stored, registry);
    if let Some(uid) = stored_tables.symmetric_difference(&tables(graph, registry)).next() {
        let reason = format!(
            "only one of the job and its checkpoint has '{uid}': submit the script that the job has run, \
             or remove this key"
        );
        return Err(whole_job(KEEP_STEPS, reason));
    }
    replace_restored(&mut stored, &graph.operators);
    for operator in &mut stored.operators {
        operator.padded_columns.clear();
        let submitted = graph.operators.iter().find(|submitted| submitted.uid == operator.uid);
        if let Some(submitted) = submitted.filter(|_| stored_tables.contains(&operator.uid)) {
            take_table(operator, submitted);
        }
    }
    graph.operators = stored.operators;
    let reason = "the job runs the steps of its checkpoint, so neither a change of its queries nor a \
                  correction of how they are planned has an effect until it is rebuilt or starts without \
                  state";
    Ok(whole_job(KEEP_STEPS, reason.to_owned()))
}

/// The uids of the operators that read, write or look up a table.
fn tables(graph: &v1::JobGraph, registry: &Registry) -> BTreeSet<String> {
    let has_table =
        |kind: &str| kind == LOOKUP || registry.source(kind).is_some() || registry.sink(kind).is_some();
    let operators = graph.operators.iter().filter(|operator| has_table(&operator.kind));
    operators.map(|operator| operator.uid.clone()).collect()
}

fn take_table(stored: &mut v1::Operator, submitted: &v1::Operator) {
    let mut submitted_settings = submitted.settings.clone().unwrap_or_default();
    let settings = stored.settings.get_or_insert_default();
    if stored.kind == LOOKUP {
        settings.fields.extend(submitted_settings.fields.remove_entry("table"));
        return;
    }
    // What a source may skip follows from the filters among the steps.
    for name in [NEEDED_ROWS.name, NEEDED_PARTITIONS] {
        submitted_settings.fields.remove(name);
        submitted_settings.fields.extend(settings.fields.remove_entry(name));
    }
    *settings = submitted_settings;
    stored.kind.clone_from(&submitted.kind);
    stored.parallelism = submitted.parallelism;
}

#[cfg(test)]
mod tests {
    use weir_proto::convert;

    use super::*;

    fn operator(kind: &str, settings: &[(&str, &str)]) -> v1::Operator {
        let settings = settings.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect();
        let settings = Some(convert::map_to_struct(&settings));
        v1::Operator { kind: kind.to_owned(), settings, ..Default::default() }
    }

    #[test]
    fn source_takes_the_submitted_address_and_skips_only_what_the_stored_steps_drop() {
        let mut stored = operator("jdbc_source", &[("url", "old"), ("needed_rows", "stored")]);
        let submitted = [("url", "new"), ("needed_rows", "edited"), ("needed_partitions", "edited")];
        take_table(&mut stored, &operator("jdbc_source", &submitted));
        assert_eq!(stored, operator("jdbc_source", &[("url", "new"), ("needed_rows", "stored")]));
    }

    #[test]
    fn lookup_takes_only_the_submitted_table() {
        let mut stored = operator(LOOKUP, &[("table", "old"), ("left_key", "stored")]);
        take_table(&mut stored, &operator(LOOKUP, &[("table", "new"), ("left_key", "edited")]));
        assert_eq!(stored, operator(LOOKUP, &[("table", "new"), ("left_key", "stored")]));
    }
}
