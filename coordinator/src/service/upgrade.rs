//! Refuses a job with settings of this release while a process of the one before could get it. Planning adds
//! such settings to unchanged jobs. An older worker would fail the job, and so would an older next leader.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_connector_spec::NEEDED_ROWS;
use weir_core::{Problem, Value};
use weir_graph::config::rocksdb;
use weir_proto::convert;
use weir_proto::v1::{self, WorkerState};

use crate::cluster::releases::is_older;
use crate::job::master::CoordinatorContext;
use crate::job::submit::{self, wants_derived_ttl};
use crate::members;

/// Pause before the other coordinators are asked for their versions again.
const PEERS_PAUSE: Duration = Duration::from_secs(10);

/// The settings that 0.1 lacks, by the kind of an operator, a lookup table or a function. `name=value` is a
/// new value of an old setting, and `*` a new kind. A test checks those of connectors.
const NEW_SETTINGS: &[(&str, &[&str])] = &[
    ("avro", &["time-mapping.as-number"]),
    ("call", &["has_unknown_rows", "keep_results", "same_results_as", "state_ttl"]),
    ("change_time", &["state_ttl"]),
    ("debezium-avro", NEW_OF_REGISTRY),
    (
        "delta_sink",
        &["ignore_refused_updates", "ignore_rollbacks", "map_columns", "time_zone", "zoneless_columns"],
    ),
    ("delta_source", &["time_ordered", "time_zone"]),
    ("elasticsearch-7", &["*"]),
    ("elasticsearch-8", &["*"]),
    ("elasticsearch_sink", &["*"]),
    ("file_sink", &["compression=snappy"]),
    (
        "iceberg_sink",
        &[
            "access_key_id",
            "database_is_implied",
            "ignore_rollbacks",
            "map_columns",
            "secret_access_key",
            "compaction_enabled",
            "ignore_refused_updates",
            "primary_key",
            "table_properties",
            "target_file_bytes",
            "upsert_enabled",
            "audience",
            "auth_type",
            "catalog_type",
            "headers",
            "password",
            "prefix",
            "resource",
            "user",
            "vended_credentials",
            "vended_first",
        ],
    ),
    (
        "iceberg_source",
        &[
            "access_key_id",
            "audience",
            "auth_type",
            "catalog_type",
            "database_is_implied",
            "end_snapshot_id",
            "end_tag",
            "headers",
            "max_allowed_planning_failures",
            "monitor_interval",
            "password",
            "prefix",
            "resource",
            "secret_access_key",
            "skip_deletes",
            "skip_overwrites",
            "start_snapshot_id",
            "start_tag",
            "start_timestamp_ms",
            "starting_strategy",
            "streaming",
            "time_ordered",
            "user",
            "vended_credentials",
            "vended_first",
        ],
    ),
    ("group_aggregate", &["functions"]),
    ("jdbc", &["local_columns", "strict_types", "time_zone", "time_zone_is_implied"]),
    (
        "jdbc_sink",
        &[
            "ignore_refused_updates",
            "ignore_replacement",
            "local_columns",
            "ordered",
            "time_zone",
            "time_zone_is_implied",
        ],
    ),
    (
        "jdbc_source",
        &[
            "filtering",
            "ignore_replacement",
            "local_columns",
            "needed_rows",
            "strict_types",
            "time_zone",
            "time_zone_is_implied",
        ],
    ),
    ("kafka_sink", &["ignore_refused_updates", "max_request_bytes"]),
    ("lookup", &["has_unknown_rows", "keep_results", "state_ttl"]),
    ("kinesis", &["*"]),
    ("kinesis-legacy", &["*"]),
    ("kinesis_sink", &["*"]),
    ("kinesis_source", &["*"]),
    ("dynamodb", &["*"]),
    ("dynamodb_sink", &["*"]),
    ("mysql-cdc", &["*"]),
    ("mysql_cdc_source", &["*"]),
    ("opensearch", &["*"]),
    ("opensearch-2", &["*"]),
    (
        "postgres_cdc_source",
        &[
            "create_publication",
            "local_columns",
            "migrations",
            "slot_failover",
            "start=snapshot",
            "temporary_slot",
            "time_ordered",
            "time_zone",
            "time_zone_is_implied",
        ],
    ),
    ("over", &["functions"]),
    ("print", &["nested", "standard_error"]),
    ("process", &["state_ttl"]),
    ("protobuf", NEW_OF_REGISTRY),
    ("python", &["installed_sha256", "job_parameters", "time_zone"]),
    ("savepoint", &["key", "operator", "path", "s3.*", "schema", "state_names", "table"]),
    ("window", &["functions"]),
];

/// The options of the schema registry that it lacks.
const NEW_OF_REGISTRY: &[&str] =
    &["properties*", "schema-registry.subject", "ssl.keystore.*", "ssl.truststore.*"];

/// How the configuration keys begin that it lacks.
const NEW_KEYS: &[&str] = &[
    "dead-letters.fail-on-first",
    "dead-letters.keep.",
    "execution.batch.target-time",
    "execution.rescale.",
    "job.autoscaler.",
    "table.exec.state.",
    rocksdb::PREFIX,
];

/// Settings that planning adds, and without which a job runs as in the release before.
const HINTS: [&str; 2] = [NEEDED_ROWS.name, REQUEST_BYTES];
const REQUEST_BYTES: &str = "max_request_bytes";

/// The job without [`HINTS`] and its keys for RocksDB, and the risks of that, if the cluster has an older
/// process. A refusal would break scripts that the release before runs.
pub(super) async fn without_new_hints(
    graph: v1::JobGraph,
    context: &CoordinatorContext,
) -> (v1::JobGraph, Vec<Problem>) {
    match without_hints(&graph) {
        Some(plain) if older_process(context).await.is_some() => plain,
        _ => (graph, Vec::new()),
    }
}

/// A new job with TTLs for the steps that the planner adds, unless the cluster has an older process.
pub(super) async fn with_derived_ttl(graph: v1::JobGraph, context: &CoordinatorContext) -> v1::JobGraph {
    match wants_derived_ttl(&graph) && older_process(context).await.is_none() {
        true => submit::with_derived_ttl(graph),
        false => graph,
    }
}

/// `None` if it has none.
fn without_hints(graph: &v1::JobGraph) -> Option<(v1::JobGraph, Vec<Problem>)> {
    let risk = |operator: &str, field: &str, more: &str| {
        let reason = format!(
            "the job runs without this setting until it is submitted again after the upgrade to {}{more}",
            weir_proto::VERSION
        );
        Problem { operator: operator.to_owned(), field: field.to_owned(), reason, nearest: None }
    };
    let (mut plain, mut risks) = (graph.clone(), Vec::new());
    for operator in &mut plain.operators {
        let Some(fields) = operator.settings.as_mut().map(|of| &mut of.fields) else { continue };
        for hint in HINTS.into_iter().filter(|hint| is_new(&operator.kind, hint)) {
            let is_dropped = fields.remove(hint).is_some();
            if is_dropped && hint == REQUEST_BYTES && !fields.contains_key("max_record_bytes") {
                let more = ", so rows above 1 MB are bad records despite 'properties.max.request.size': set \
                    max_record_bytes ('weir.sink.max_record_bytes') 1024 below the topic's max.message.bytes";
                risks.push(risk(&operator.uid, hint, more));
            }
        }
    }
    for key in graph.config.keys().filter(|key| key.starts_with(rocksdb::PREFIX)) {
        plain.config.remove(key);
        risks.extend(rocksdb::why_ignored(key).is_none().then(|| risk("", key, "")));
    }
    (plain != *graph).then_some((plain, risks))
}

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

fn is_new(kind: &str, setting: &str) -> bool {
    NEW_SETTINGS.iter().any(|(of, names)| *of == kind && (names.contains(&setting) || *names == ["*"]))
}

fn new_settings(kind: &str, settings: &BTreeMap<String, Value>) -> Vec<String> {
    let mut found = Vec::new();
    let scheme = settings.get("path").and_then(|path| Some(path.as_text()?.split_once("://")?.0));
    // The release before has partitions only on a file system.
    if kind == "file_sink" && scheme.is_some_and(|of| of != "file") && settings.contains_key("partition_by") {
        found.push("partition_by".to_owned());
    }
    let is_transform = |item: &Value| item.as_text().is_some_and(|item| item.ends_with(')'));
    if let ("iceberg_sink", Some(Value::List(items))) = (kind, settings.get("partition_by")) {
        found.extend(items.iter().any(is_transform).then(|| "partition_by".to_owned()));
    }
    for (name, value) in settings {
        if is_new(kind, name) || value.as_text().is_some_and(|text| is_new(kind, &format!("{name}={text}"))) {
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
pub(super) async fn older_process(context: &CoordinatorContext) -> Option<(String, String)> {
    let peers = members::versions(context.meta.others(), &context.network, &context.clock).await;
    let workers = context.cluster.details().workers.into_iter();
    workers
        .filter(|worker| !matches!(worker.state(), WorkerState::Draining | WorkerState::Drained))
        .map(|worker| (format!("worker {}", worker.worker), worker.version))
        .chain(peers)
        .find(|(_, version)| is_older(version))
}

/// Tells the cluster, for ever, whether another coordinator is older. One that is down counts as it was.
pub(crate) async fn watch_peers(context: &CoordinatorContext) {
    let mut known: BTreeMap<weir_raft::MemberId, bool> = BTreeMap::new();
    loop {
        let others = context.meta.others();
        for (id, address) in others.clone() {
            let mut answers =
                members::versions([(id, address)].into(), &context.network, &context.clock).await;
            known.extend(answers.pop().map(|(_, version)| (id, is_older(&version))));
        }
        known.retain(|id, _| others.contains_key(id));
        let has_older = known.values().any(|is_older| *is_older);
        context.cluster.set_older_peer((has_older || known.len() == others.len()).then_some(has_older));
        context.clock.sleep(PEERS_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::cluster::releases::RELEASE_BEFORE;

    /// The directory of the release before in `testdata/upgrade`.
    const RECORDED: &str = "d57dafc1";

    /// The settings on a generated page of the manual, as `kind name` and `kind name=value`.
    fn documented(page: &str) -> BTreeSet<String> {
        let (mut kind, mut all) = ("config", BTreeSet::new());
        for line in page.lines() {
            let quoted: Vec<&str> = line.split('`').skip(1).step_by(2).collect();
            let Some(&name) = quoted.first() else { continue };
            if line.starts_with("### ") {
                kind = name;
            } else if line.starts_with("As above") {
                all.extend(quoted.iter().map(|name| format!("{kind} {name}")));
            } else if line.starts_with("| `") {
                all.insert(format!("{kind} {name}"));
                let choices = line.split(" | ").filter_map(|cell| cell.strip_prefix("one of "));
                all.extend(choices.flat_map(|of| of.split(", ")).map(|of| format!("{kind} {name}={of}")));
            }
        }
        all
    }

    #[test]
    fn lists_have_just_the_settings_that_the_release_before_lacks() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let page = |name: &str| std::fs::read_to_string(root.join("docs/reference").join(name)).unwrap();
        let record = |release: &str| root.join("testdata/upgrade").join(release).join("settings.txt");
        let mut now = documented(&page("connectors.md"));
        now.extend(documented(&page("configuration.md")));
        assert!(now.contains("delta_source mode=batch"), "the pages have another layout");
        if let Ok(release) = std::env::var("WEIR_RECORD_RELEASE") {
            std::fs::write(record(&release), Vec::from_iter(now.clone()).join("\n") + "\n").unwrap();
        }
        let before = std::fs::read_to_string(record(RECORDED)).unwrap();
        now.retain(|entry| {
            let (kind, setting) = entry.split_once(' ').unwrap();
            let name = setting.split('=').next().unwrap();
            let is_new_key = NEW_KEYS.iter().any(|new| name.starts_with(new));
            let is_listed = is_new_key || is_new(kind, name) || is_new(kind, setting);
            is_listed == before.lines().any(|line| line == entry)
        });
        assert!(now.is_empty(), "correct NEW_SETTINGS or NEW_KEYS for {now:#?}");
    }

    #[test]
    fn hint_is_dropped_and_a_new_value_is_found() {
        let job = |kind: &str| {
            let settings = HINTS.map(|hint| (hint.to_owned(), Value::List(Vec::new()))).into();
            let settings = Some(convert::map_to_struct(&settings));
            let operators = vec![v1::Operator { kind: kind.to_owned(), settings, ..Default::default() }];
            v1::JobGraph { operators, ..Default::default() }
        };
        let fields = |risks: Vec<Problem>| Vec::from_iter(risks.into_iter().map(|risk| risk.field)).join(" ");
        for (kind, warned) in [("jdbc_source", ""), ("kafka_sink", REQUEST_BYTES)] {
            let (plain, risks) = without_hints(&job(kind)).unwrap();
            assert_eq!((without_hints(&plain), fields(risks).as_str()), (None, warned));
        }
        assert_eq!(without_hints(&job("own_source")), None);
        let mut tuned = job("own_source");
        tuned.config.insert("state.backend.rocksdb.thread.num".to_owned(), "4".to_owned());
        let (plain, risks) = without_hints(&tuned).unwrap();
        assert_eq!((plain, fields(risks).as_str()), (job("own_source"), "state.backend.rocksdb.thread.num"));
        for (start, count) in [("initial", 0), ("snapshot", 1)] {
            let settings = BTreeMap::from([("start".to_owned(), Value::from(start))]);
            assert_eq!(new_settings("postgres_cdc_source", &settings).len(), count);
        }
    }

    #[test]
    fn partitions_are_new_only_in_a_bucket() {
        for (path, count) in [("/out/", 0), ("s3://lake/out/", 1)] {
            let settings = [("path", path), ("partition_by", "day")];
            let settings = settings.map(|(name, value)| (name.to_owned(), Value::from(value)));
            assert_eq!(new_settings("file_sink", &BTreeMap::from(settings)).len(), count);
        }
    }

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
