//! Which crate may use which: the table of ARCHITECTURE.md, compared with `cargo metadata`.

use std::path::Path;

use anyhow::Context;
use serde_json::Value;

/// What a connector may use.
const OF_CONNECTORS: &[&str] = &[
    "weir-aws",
    "weir-blocking",
    "weir-connector-api",
    "weir-connector-kit",
    "weir-connector-spec",
    "weir-core",
    "weir-durable",
    "weir-file-store",
    "weir-formats",
    "weir-http",
    "weir-postgres",
    "weir-s3",
];

/// Each crate, the workspace crates it may use, and the outside crates it must not use.
const ROOMS: &[(&str, &[&str], &[&str])] = &[
    ("weir-core", &[], &["tokio", "prost", "tonic", "rdkafka", "object_store"]),
    ("weir-blocking", &[], &["prost", "tonic", "object_store"]),
    ("weir-durable", &[], &["tokio", "prost", "tonic", "object_store"]),
    ("weir-connector-spec", &["weir-core"], &["tokio", "prost", "tonic", "datafusion-expr"]),
    ("weir-graph", &["weir-connector-spec", "weir-core"], &["tokio", "prost", "tonic", "datafusion-expr"]),
    ("weir-expr", &["weir-core"], &["tokio", "tonic"]),
    ("weir-sql", &["weir-connector-spec", "weir-core", "weir-graph", "weir-expr"], &["tokio", "tonic"]),
    ("weir-state", &["weir-core", "weir-durable"], &["tokio", "prost", "tonic", "object_store"]),
    ("weir-http", &["weir-core"], &["prost", "tonic"]),
    ("weir-s3", &["weir-core", "weir-http"], &["prost", "tonic"]),
    (
        "weir-aws",
        &["weir-connector-kit", "weir-connector-spec", "weir-core", "weir-http", "weir-s3"],
        &["tonic"],
    ),
    ("weir-checkpoint", &["weir-blocking", "weir-core", "weir-durable", "weir-s3"], &["prost", "tonic"]),
    ("weir-connector-api", &["weir-connector-spec", "weir-core"], &["prost", "tonic"]),
    ("weir-operator-api", &["weir-connector-api", "weir-core", "weir-state"], &["prost", "tonic"]),
    (
        "weir-operators",
        &["weir-core", "weir-graph", "weir-expr", "weir-state", "weir-operator-api"],
        &["tokio", "prost", "tonic", "rdkafka", "redis"],
    ),
    (
        "weir-connector-kit",
        &["weir-connector-spec", "weir-core", "weir-http", "weir-connector-api"],
        &["tonic"],
    ),
    (
        "weir-formats",
        &["weir-connector-spec", "weir-connector-kit", "weir-core", "weir-http", "weir-connector-api"],
        &["tonic"],
    ),
    (
        "weir-postgres",
        &["weir-connector-kit", "weir-connector-spec", "weir-core", "weir-connector-api"],
        &["tonic"],
    ),
    ("weir-connector-delta", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-elasticsearch", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-iceberg", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-jdbc", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-kinesis", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-mqtt", OF_CONNECTORS, &["tonic"]),
    (
        "weir-connector-mysql-cdc",
        &[
            "weir-connector-jdbc",
            "weir-connector-kit",
            "weir-connector-spec",
            "weir-core",
            "weir-formats",
            "weir-connector-api",
            "weir-postgres",
        ],
        &["tonic"],
    ),
    ("weir-connector-postgres-cdc", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-dynamodb", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-files", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-generators", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-http", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-kafka", OF_CONNECTORS, &["tonic"]),
    ("weir-connector-redis", OF_CONNECTORS, &["tonic"]),
    (
        "weir-connectors",
        &[
            "weir-connector-delta",
            "weir-connector-dynamodb",
            "weir-connector-elasticsearch",
            "weir-connector-iceberg",
            "weir-connector-jdbc",
            "weir-connector-kinesis",
            "weir-connector-mqtt",
            "weir-connector-mysql-cdc",
            "weir-connector-postgres-cdc",
            "weir-connector-files",
            "weir-connector-generators",
            "weir-connector-http",
            "weir-connector-kafka",
            "weir-connector-redis",
            "weir-connector-kit",
            "weir-connector-spec",
            "weir-core",
            "weir-formats",
            "weir-connector-api",
        ],
        &["tonic"],
    ),
    (
        "weir-onnx",
        &["weir-blocking", "weir-core", "weir-file-store", "weir-formats", "weir-connector-api", "weir-s3"],
        &["tonic"],
    ),
    (
        "weir-file-store",
        &[
            "weir-blocking",
            "weir-connector-kit",
            "weir-core",
            "weir-durable",
            "weir-connector-api",
            "weir-s3",
        ],
        &["tonic"],
    ),
    ("weir-python", &["weir-blocking", "weir-connector-spec", "weir-core", "weir-connector-api"], &["tonic"]),
    ("weir-proto", &["weir-core", "weir-graph"], &[]),
    ("weir-raft", &["weir-blocking", "weir-core", "weir-durable"], &["tonic", "object_store"]),
    (
        "weir-coordinator",
        &[
            "weir-http",
            "weir-connector-spec",
            "weir-blocking",
            "weir-core",
            "weir-durable",
            "weir-graph",
            "weir-expr",
            "weir-checkpoint",
            "weir-proto",
            "weir-connector-api",
            "weir-raft",
            "weir-sql",
        ],
        &["rdkafka", "redis", "arrow-array", "raft"],
    ),
    (
        "weir-worker",
        &[
            "weir-blocking",
            "weir-connector-spec",
            "weir-core",
            "weir-durable",
            "weir-graph",
            "weir-expr",
            "weir-formats",
            "weir-state",
            "weir-checkpoint",
            "weir-proto",
            "weir-connector-api",
            "weir-operator-api",
            "weir-operators",
        ],
        &["rdkafka", "redis"],
    ),
    (
        "weir-client",
        &[
            "weir-connector-spec",
            "weir-connectors",
            "weir-core",
            "weir-graph",
            "weir-connector-api",
            "weir-proto",
        ],
        &["clap"],
    ),
    (
        "weir-gateway",
        &[
            "weir-client",
            "weir-connector-spec",
            "weir-core",
            "weir-expr",
            "weir-graph",
            "weir-connector-api",
            "weir-proto",
            "weir-sql",
        ],
        &["clap"],
    ),
    (
        "weir-state-reader",
        &[
            "weir-blocking",
            "weir-checkpoint",
            "weir-connector-spec",
            "weir-core",
            "weir-expr",
            "weir-file-store",
            "weir-formats",
            "weir-graph",
            "weir-connector-api",
            "weir-operators",
            "weir-proto",
            "weir-s3",
            "weir-state",
        ],
        &["clap", "tonic"],
    ),
    // The facade passes connectors and functions to coordinator and worker.
    (
        "weir",
        &[
            "weir-client",
            "weir-connector-kit",
            "weir-connector-spec",
            "weir-connectors",
            "weir-coordinator",
            "weir-core",
            "weir-expr",
            "weir-gateway",
            "weir-graph",
            "weir-onnx",
            "weir-connector-api",
            "weir-operator-api",
            "weir-operators",
            "weir-proto",
            "weir-python",
            "weir-sql",
            "weir-state-reader",
            "weir-worker",
        ],
        &["clap"],
    ),
    ("weir-controller", &["weir-client", "weir-core", "weir-proto"], &[]),
    (
        "weir-rehearsal",
        &[
            "weir-core",
            "weir-expr",
            "weir-formats",
            "weir-graph",
            "weir-connector-api",
            "weir-operator-api",
            "weir-operators",
            "weir-worker",
        ],
        &[],
    ),
    (
        "weir-cli",
        &[
            "weir",
            "weir-client",
            "weir-controller",
            "weir-faults",
            "weir-coordinator",
            "weir-core",
            "weir-durable",
            "weir-graph",
            "weir-connector-api",
            "weir-proto",
            "weir-rehearsal",
            "weir-sql",
            "weir-state-reader",
            "weir-worker",
        ],
        &["rdkafka", "redis"],
    ),
    (
        "weir-faults",
        &[
            "weir-client",
            "weir-core",
            "weir-graph",
            "weir-launcher",
            "weir-connector-api",
            "weir-proto",
            "weir-rehearsal",
        ],
        &["clap"],
    ),
    ("weir-launcher", &[], &["tokio", "prost", "tonic", "rdkafka"]),
    (
        "weir-testkit",
        &[
            "weir-core",
            "weir-graph",
            "weir-launcher",
            "weir-state",
            "weir-checkpoint",
            "weir-connector-api",
            "weir-operator-api",
        ],
        &[],
    ),
    ("weir-demos", &["weir-launcher"], &[]),
    ("weir-fuzz", &["weir-checkpoint", "weir-core", "weir-formats"], &[]),
    ("weir-xtask", &[], &[]),
    (
        "weir-tests",
        &["weir-core", "weir-graph", "weir-proto", "weir-cli", "weir-launcher", "weir-testkit"],
        &[],
    ),
    ("weir-rust-job", &["weir", "weir-cli"], &[]),
    ("weir-chaos", &["weir-core", "weir-faults", "weir-launcher", "weir-testkit", "weir-tests"], &[]),
];

/// Compares the workspace with the table.
pub fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let output = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(root)
        .output()
        .context("run cargo metadata")?;
    let metadata: Value = serde_json::from_slice(&output.stdout).context("read cargo metadata")?;
    Ok(compare(&metadata))
}

fn compare(metadata: &Value) -> Vec<String> {
    let mut findings = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let name = package["name"].as_str().unwrap_or_default();
        let Some((_, may_use, may_not_know)) = ROOMS.iter().find(|(room, _, _)| *room == name) else {
            findings.push(format!(
                "{name}: not in the table of rooms (crates/xtask/src/layers.rs, ARCHITECTURE.md)"
            ));
            continue;
        };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let uses = dependency["name"].as_str().unwrap_or_default();
            let is_dev = dependency["kind"].as_str() == Some("dev");
            let is_ours = uses == "weir" || uses.starts_with("weir-");
            // The differential tests run what SQL has planned.
            let runs_plans = name == "weir-sql"
                && ["weir-connectors", "weir-operators", "weir-operator-api"].contains(&uses);
            let is_test_help = is_dev && (uses == "weir-testkit" || name == "weir-tests" || runs_plans);
            if is_ours && !is_test_help && !may_use.contains(&uses) {
                findings
                    .push(format!("{name} uses {uses}: not an edge of the table of rooms (ARCHITECTURE.md)"));
            }
            if !is_dev && may_not_know.contains(&uses) {
                findings.push(format!("{name} uses {uses}, which it must not know (ARCHITECTURE.md)"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, dependencies: &[(&str, Option<&str>)]) -> Value {
        let dependencies: Vec<Value> =
            dependencies.iter().map(|(name, kind)| serde_json::json!({"name": name, "kind": kind})).collect();
        serde_json::json!({"packages": [{"name": name, "dependencies": dependencies}]})
    }

    #[test]
    fn edges_outside_the_table_are_found() {
        assert_eq!(compare(&package("weir-worker", &[("weir-core", None)])), Vec::<String>::new());
        assert_eq!(compare(&package("weir-worker", &[("weir-coordinator", None)])).len(), 1);
        assert_eq!(compare(&package("weir-core", &[("tokio", None)])).len(), 1);
        assert_eq!(
            compare(&package("weir-operators", &[("weir-testkit", Some("dev"))])),
            Vec::<String>::new()
        );
        assert_eq!(compare(&package("weir-operators", &[("weir-testkit", None)])).len(), 1);
        assert_eq!(compare(&package("weir-new", &[])).len(), 1);
    }
}
