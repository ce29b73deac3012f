//! Lineage and traces, as the Python libraries of OpenLineage and OpenTelemetry read them.

#![allow(clippy::unwrap_used, reason = "the helpers of tests")]

mod columns;

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use weir_tests::{Cluster, ClusterOptions, Process, command, eventually, fail, root, succeed};

const JOB: &str = "
config: {execution.checkpointing.interval: 300 ms}
dead_letters: {budget: {share: 0%, min_bad_records: 1, then: fail}}
operators:
  - {uid: numbers, kind: datagen, parallelism: 1, rate: 100, schema: [id BIGINT]}
  - {uid: some, kind: filter, input: numbers, predicate: \"PREDICATE\"}
  - {uid: out, kind: file_sink, input: some, path: HOME/out, format: csv}
";

/// Indexes of the ports of `receiver.py`.
pub(crate) const HTTP: usize = 0;
const GRPC: usize = 1;
const GRPC_TLS: usize = 2;

pub(crate) struct Receiver {
    process: Process,
    directory: TempDir,
}

impl Receiver {
    pub(crate) fn start() -> Receiver {
        let installed = Command::new(root().join("scripts/python-readers")).output().unwrap();
        assert!(installed.status.success(), "{installed:?}");
        let (mut python, directory) =
            (Command::new(String::from_utf8(installed.stdout).unwrap().trim()), TempDir::new().unwrap());
        python.arg(root().join("tests/tests/suite/exports/receiver.py"));
        python.arg(directory.path()).arg(root().join("testdata/tls"));
        Receiver { process: Process::start(python), directory }
    }

    fn url(&self, index: usize) -> String {
        let port = self.process.first_line.split_whitespace().nth(index).unwrap();
        format!("{}://127.0.0.1:{port}", if index == GRPC_TLS { "https" } else { "http" })
    }

    pub(crate) fn environment(&self, traces: usize) -> Vec<(String, String)> {
        let variables = [
            ("OPENLINEAGE_URL", &*self.url(HTTP)),
            ("OPENLINEAGE_API_KEY", "planted-key"),
            ("OPENLINEAGE_NAMESPACE", "shop"),
            ("WEIR_LINEAGE_INTERVAL", "1 s"),
            ("WEIR_HTTP_SINK_NETWORKS", "127.0.0.1"),
            ("OTEL_RESOURCE_ATTRIBUTES", "site=north%2C1"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &self.url(traces)),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", if traces == HTTP { "http/protobuf" } else { "grpc" }),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", if traces == GRPC { "none" } else { "gzip" }),
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20planted-key"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "testdata/tls/ca.pem"),
            ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "testdata/tls/client.pem"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "testdata/tls/client.key"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
    }

    /// Returns the path of the file.
    fn write(&self, name: &str, text: &str) -> String {
        let home = self.directory.path().to_str().unwrap();
        let path = format!("{home}/{name}");
        std::fs::write(&path, text.replace("SERVER", &self.url(HTTP)).replace("HOME", home)).unwrap();
        path
    }

    pub(crate) fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.directory.path().join(name)).unwrap_or_default()).into()
    }

    /// A line that is still being written is left out.
    fn lines(&self, name: &str) -> Vec<Value> {
        self.text(name).lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// The events of each run, oldest run first, without repeats of `RUNNING`.
    fn runs(&self) -> Vec<String> {
        let mut runs: BTreeMap<String, String> = BTreeMap::new();
        for event in self.lines("events") {
            let [id, job, kind] =
                [&event["run"]["runId"], &event["job"]["name"], &event["eventType"]].map(text);
            let run = runs.entry(id.to_owned()).or_insert(job.to_owned());
            *run = format!("{run} {kind}").replace("RUNNING RUNNING", "RUNNING");
        }
        runs.into_values().collect()
    }

    /// Waits for a span that has children of these names.
    fn span(&self, name: &str, children: &[&str]) -> Value {
        let mut found = None;
        eventually(&format!("a span {name} with {children:?}"), || {
            let spans = self.lines("spans");
            let has = |span: &Value, name: &str| {
                spans.iter().any(|of| of["parent"] == span["id"] && of["name"] == name)
            };
            let is_wanted = |of: &&Value| of["name"] == name && children.iter().all(|child| has(of, child));
            found = spans.iter().find(is_wanted).cloned();
            found.is_some()
        });
        found.unwrap()
    }

    fn apply(&self, cluster: &Cluster, predicate: &str, flags: &[&str]) -> Result<String, String> {
        let file = self.write("orders.yaml", &JOB.replace("PREDICATE", predicate));
        cluster.user().run(&[&["apply", "-f", &file], flags].concat())
    }

    fn script(&self, row: &str) -> Command {
        self.write("in.csv", row);
        let mut sql = command(&["sql", "-f", &self.write("job.sql", &fixture("totals.sql"))]);
        sql.envs(self.environment(HTTP)).env("HOOK_KEY", "planted-secret");
        sql
    }

    fn has_nothing_planted(&self) {
        let raw = self.text("raw");
        assert!(raw.contains("weir.job.name") && raw.contains("runId") && !raw.contains("planted"), "{raw}");
    }
}

fn fixture(name: &str) -> String {
    std::fs::read_to_string(root().join("tests/tests/suite/exports").join(name)).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

#[test]
fn script_sends_its_columns_and_its_end_but_no_secret_literal_or_value() {
    let receiver = Receiver::start();
    assert!(fail(receiver.script("1,planted-value,x\n")).contains("planted-value"));
    succeed(receiver.script("1,2,planted-note\n"));
    assert!(receiver.text("hook").contains("planted-secret"));
    assert_eq!(
        receiver.runs().join(", ").replace(" RUNNING", ""),
        "totals START FAIL, totals START COMPLETE"
    );
    receiver.has_nothing_planted();

    let failed = receiver.lines("events").into_iter().find(|event| event["eventType"] == "FAIL").unwrap();
    let code = text(&failed["run"]["facets"]["errorMessage"]["message"]);
    assert!(root().join(format!("docs/errors/{code}.md")).exists(), "{code}");
    let job = &failed["job"];
    assert_eq!([&job["namespace"], &job["facets"]["jobType"]["processingType"]], ["shop", "BATCH"]);
    assert_eq!(failed["inputs"][0]["facets"], json!({}));
    let (input, facets) = (&receiver.lines("events")[0]["inputs"][0], &failed["outputs"][0]["facets"]);
    assert!(text(&input["name"]).ends_with("/in.csv"), "{input}");
    assert_eq!(input["facets"]["schema"]["fields"][1], json!({"name": "amount", "type": "STRING"}));
    assert_eq!(facets["schema"]["fields"][1], json!({"name": "cents", "type": "INT"}));
    let from = |field: &str, kind: &str, subtype: &str| {
        let how = json!([{"type": kind, "subtype": subtype}]);
        json!([{"namespace": "file", "name": input["name"], "field": field, "transformations": how}])
    };
    let lineage = &facets["columnLineage"];
    assert_eq!(lineage["fields"]["id"]["inputFields"], from("id", "DIRECT", "IDENTITY"));
    assert_eq!(lineage["fields"]["cents"]["inputFields"], from("amount", "DIRECT", "TRANSFORMATION"));
    assert_eq!(lineage["dataset"], from("note", "INDIRECT", "FILTER"));
}

#[test]
#[ignore = "make test-long"]
fn pattern_is_reported_as_the_topics_that_it_finds() {
    let (receiver, broker) = (Receiver::start(), weir_testkit::KafkaBroker::start());
    let create = |topic| tokio::runtime::Runtime::new().unwrap().block_on(broker.create_topic(topic, 1));
    create("in-1");
    let cluster = Cluster::with(
        1,
        1,
        ClusterOptions { environment: receiver.environment(HTTP), ..ClusterOptions::patient() },
    );
    let script = format!(
        "CREATE TABLE i (n INT) WITH ('connector' = 'kafka', 'topic-pattern' = 'in-.*', 'format' = 'csv',
           'properties.bootstrap.servers' = '{}', 'scan.startup.mode' = 'earliest-offset',
           'scan.topic-partition-discovery.interval' = '1 s');
         CREATE TABLE o (n INT) WITH ('connector' = 'filesystem', 'path' = 'HOME/out', 'format' = 'csv');
         INSERT INTO o SELECT n FROM i",
        broker.address()
    );
    cluster.user().run(&["apply", "-f", &receiver.write("copy.sql", &script)]).unwrap();
    let has_origins = |topics: &[&str]| {
        let event = receiver.lines("events").pop().unwrap_or_default();
        let origins = &event["outputs"][0]["facets"]["columnLineage"]["fields"]["n"]["inputFields"];
        [origins, &event["inputs"]].iter().all(|all| {
            Vec::from_iter(all.as_array().into_iter().flatten().map(|of| text(&of["name"]))) == topics
        })
    };
    eventually("the first topic", || has_origins(&["in-1"]));
    create("in-2");
    eventually("both topics", || has_origins(&["in-1", "in-2"]));
    assert!(!receiver.text("events").contains("in-.*"));
}

#[test]
fn lineage_that_is_turned_off_leaves_no_entries() {
    let receiver = Receiver::start();
    let data = receiver.directory.path().join("data");
    let local = |is_disabled: &str| {
        let mut local = command(&["local", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--data-dir"]);
        local.arg(&data).envs(receiver.environment(HTTP)).env("OPENLINEAGE_DISABLED", is_disabled);
        Process::start(local)
    };
    let has_entry =
        || weir_tests::files_below(&data).iter().any(|path| path.to_string_lossy().contains("/lineage."));
    receiver.write("down", "");
    let mut first = local("false");
    let (user, job) = (weir_tests::Client::new(first.address()), JOB.replace("PREDICATE", "id > 0"));
    user.run(&["apply", "-f", &receiver.write("orders.yaml", &job)]).unwrap();
    user.run(&["suspend", "orders"]).unwrap();
    eventually("an entry", has_entry);
    first.kill();
    let _second = local("true");
    eventually("no entry", || !has_entry());
}

#[test]
fn script_ends_although_its_receivers_never_answer() {
    let (receiver, silent) = (Receiver::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (mut sql, url) = (receiver.script("1,2,x\n"), format!("http://{}", silent.local_addr().unwrap()));
    sql.env("OPENLINEAGE_URL", &url).env("OPENLINEAGE__TRANSPORT__TIMEOUT", "600");
    sql.env("OTEL_EXPORTER_OTLP_ENDPOINT", &url).env("OTEL_EXPORTER_OTLP_TIMEOUT", "600000");
    let output = weir_tests::run(sql);
    let warnings = String::from_utf8_lossy(&output.stderr).matches("ends before everything is sent").count();
    assert!(output.status.success() && warnings == 2, "{output:?}");
}

#[test]
fn checkpoints_rescales_recoveries_and_upgrades_are_traces() {
    let receiver = Receiver::start();
    let options = ClusterOptions { environment: receiver.environment(GRPC_TLS), ..ClusterOptions::patient() };
    let mut cluster = Cluster::with(1, 2, options);
    let stable = ["--probation", "1 s", "--until-stable"];
    receiver.apply(&cluster, "id <> 1", &stable).unwrap();
    let checkpoint = receiver.span("checkpoint", &["snapshot", "commit", "publish"]);
    let names = ["service.name", "site", "weir.job.name"].map(|key| &checkpoint[key]);
    assert_eq!(names, ["weir", "north,1", "orders"]);
    assert!(text(&receiver.span("snapshot", &["freeze"])["weir.vertex"]).contains("some"));

    cluster.user().run(&["rescale", "orders", "-p", "2"]).unwrap();
    assert_eq!(receiver.span("rescale", &["schedule", "restore", "start"])["weir.parallelism"], 2);
    cluster.add_worker(2);
    cluster.workers[0].kill();
    assert_eq!(receiver.span("recovery", &["schedule", "restore", "start"])["weir.cause"], "worker-lost");

    receiver.apply(&cluster, "id <> 2", &stable).unwrap();
    let upgrade = receiver.span("upgrade", &["check", "cut", "start", "probation"]);
    assert_eq!(upgrade["weir.upgrade.outcome"], "stable");
    // Its first checkpoint can come before its first row.
    let failure =
        receiver.apply(&cluster, "CAST('planted' || CAST(id AS STRING) AS INT) > 0", &["--until-stable"]);
    assert!(failure.unwrap_err().contains("planted"));
    let rollback = receiver.span("upgrade", &["rollback"]);
    assert_eq!(json!([rollback["weir.revision"], rollback["error.type"]]), json!([3, "failed"]));

    let spans = receiver.lines("spans");
    assert_eq!(BTreeSet::from_iter(spans.iter().map(|span| text(&span["id"]))).len(), spans.len());
    assert_eq!(cluster.coordinators[0].metric("weir_export_numDropped{"), 0.0);
    assert!(cluster.coordinators[0].metric("weir_export_numSent{signal=\"traces\"}") > 0.0);
    receiver.has_nothing_planted();
}

#[test]
#[ignore = "make test-long"]
fn new_leader_invents_no_run_and_sends_the_ends_that_are_owed() {
    let receiver = Receiver::start();
    let mut cluster = Cluster::replicated_with(1, 1, receiver.environment(GRPC));
    let replace_leader = |cluster: &mut Cluster| {
        let leader = cluster.leader();
        cluster.coordinators[leader].kill();
        cluster.revive(leader);
        cluster.until_up(3);
    };
    let until_repeated = || {
        let count = receiver.lines("events").len();
        eventually("more events", || receiver.lines("events").len() >= count + 2);
    };
    receiver.apply(&cluster, "id <> 1", &[]).unwrap();
    until_repeated();
    replace_leader(&mut cluster);
    until_repeated();
    assert_eq!(receiver.runs(), ["orders START RUNNING"]);

    // The second run begins and ends while the server is down.
    let down = receiver.write("down", "");
    receiver.apply(&cluster, "id <> 2", &[]).unwrap();
    receiver.apply(&cluster, "id <> 3", &["--probation", "4 s"]).unwrap();
    let failing = "weir_export_isFailing{signal=\"lineage\"}";
    eventually(failing, || cluster.coordinators[cluster.leader()].metric(failing) == 1.0);
    replace_leader(&mut cluster);
    std::fs::remove_file(down).unwrap();
    let runs = ["orders START RUNNING ABORT", "orders START ABORT", "orders START RUNNING"];
    eventually("the ends", || receiver.runs() == runs);
    until_repeated();
    replace_leader(&mut cluster);
    until_repeated();
    assert_eq!(receiver.runs(), runs);
    eventually("one trace by two leaders", || {
        let spans = receiver.lines("spans");
        let last = |name: &str| spans.iter().find(|of| of["name"] == name && of["weir.revision"] == 3);
        last("cut").zip(last("upgrade")).is_some_and(|(cut, upgrade)| cut["parent"] == upgrade["id"])
    });
}
