//! Refuses a job with settings of this release while a process of the one before could get it. Planning adds
//! such settings to unchanged jobs. An older worker would fail the job, and so would an older next leader.

use std::collections::BTreeMap;

use weir_core::{Problem, Value};
use weir_proto::convert;
use weir_proto::v1::{self, WorkerState};

use crate::job::master::CoordinatorContext;
use crate::members;

/// How the versions of the release before begin. Older ones cannot be part of the cluster.
const RELEASE_BEFORE: &str = "0.1.";

/// The settings that it lacks, by the kind of an operator, a lookup table or a function.
const NEW_SETTINGS: &[(&str, &[&str])] = &[
    ("call", &["keep_results", "same_results_as"]),
    (
        "delta_sink",
        &["ignore_refused_updates", "ignore_rollbacks", "map_columns", "time_zone", "zoneless_columns"],
    ),
    ("delta_source", &["time_ordered", "time_zone"]),
    ("iceberg_sink", &["database_is_implied", "ignore_rollbacks", "map_columns", "upsert_enabled"]),
    ("iceberg_source", &["database_is_implied", "time_ordered"]),
    ("jdbc", &["local_columns", "time_zone"]),
    ("jdbc_sink", &["ignore_refused_updates", "ignore_replacement", "local_columns", "ordered", "time_zone"]),
    ("jdbc_source", &["filtering", "ignore_replacement", "local_columns", "needed_rows", "time_zone"]),
    ("kafka_sink", &["ignore_refused_updates"]),
    ("lookup", &["keep_results"]),
    (
        "postgres_cdc_source",
        &[
            "create_publication",
            "local_columns",
            "migrations",
            "slot_failover",
            "temporary_slot",
            "time_zone",
        ],
    ),
    ("python", &["time_zone"]),
];

/// How the configuration keys begin that it lacks.
const NEW_KEYS: &[&str] = &["dead-letters.fail-on-first", "dead-letters.keep."];

/// A problem for each new setting of the job, if the cluster has an older process.
pub(super) async fn problems(graph: &v1::JobGraph, context: &CoordinatorContext) -> Vec<Problem> {
    let keys = graph.config.keys().filter(|key| NEW_KEYS.iter().any(|new| key.starts_with(new)));
    let mut found: Vec<(String, String)> = keys.map(|key| (String::new(), key.clone())).collect();
    for operator in &graph.operators {
        let Ok(settings) = convert::struct_to_map(operator.settings.clone()) else { continue };
        let fields = new_settings(&operator.kind, &settings);
        found.extend(fields.into_iter().map(|field| (operator.uid.clone(), field)));
    }
    if found.is_empty() {
        return Vec::new();
    }
    let Some((who, version)) = older_process(context).await else { return Vec::new() };
    let reason = format!(
        "the job needs this setting, which {who} does not know in version {version}: finish the upgrade to \
         {}, then submit the job again",
        weir_proto::VERSION
    );
    let problem = |(operator, field)| Problem { operator, field, reason: reason.clone(), nearest: None };
    found.into_iter().map(problem).collect()
}

fn new_settings(kind: &str, settings: &BTreeMap<String, Value>) -> Vec<String> {
    let mut found = Vec::new();
    for (name, value) in settings {
        if NEW_SETTINGS.iter().any(|(of, names)| *of == kind && names.contains(&name.as_str())) {
            found.push(name.clone());
        } else if let Value::Map(inner) = value
            && let Some(kind) = inner.get("kind").and_then(Value::as_text)
        {
            found.extend(new_settings(kind, inner).iter().map(|field| format!("{name}.{field}")));
        }
    }
    found
}

/// The name and version of one. A worker that is drained gets no tasks, and does not count.
async fn older_process(context: &CoordinatorContext) -> Option<(String, String)> {
    let peers = members::versions(context.meta.others(), &context.network, &context.clock).await;
    let workers = context.cluster.details().workers.into_iter();
    workers
        .filter(|worker| !matches!(worker.state(), WorkerState::Draining | WorkerState::Drained))
        .map(|worker| (format!("worker {}", worker.worker), worker.version))
        .chain(peers)
        .find(|(_, version)| version.starts_with(RELEASE_BEFORE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_those_of_this_release() {
        weir_proto::version::check("the release before", RELEASE_BEFORE).expect("begin the lists anew");
    }

    #[test]
    fn setting_is_new_only_for_its_kind_also_within_a_lookup() {
        let zone = ("time_zone", Value::from("Asia/Tokyo"));
        let table = ("table", Value::from([("kind", Value::from("jdbc")), zone.clone()]));
        let [zoned, nested] = [zone, table].map(|(name, value)| BTreeMap::from([(name.to_owned(), value)]));
        assert_eq!(new_settings("jdbc_sink", &zoned), ["time_zone"]);
        assert_eq!(new_settings("lookup", &nested), ["table.time_zone"]);
        assert!(new_settings("own_sink", &zoned).is_empty());
    }
}
