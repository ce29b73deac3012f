//! The text, log, rows and checkpoints of jobs in real clusters, as REST shows them.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use tonic::Code;
use weir::client::connection::{Identity, channel, connect};
use weir_proto::v1;
use weir_proto::v1::inspect_service_client::InspectServiceClient;
use weir_tests::{Cluster, ClusterOptions, Process, eventually, succeed};

const TABLES: &str = "\
SET 'pipeline.name' = 'counts';
SET 'execution.checkpointing.interval' = '200 ms';

-- Every key comes again and again.
CREATE TABLE numbers (k INT) WITH (
  'connector' = 'datagen', 'rows-per-second' = '200', 'fields.k.min' = '1', 'fields.k.max' = '${keys}');
CREATE TABLE shown (k INT, n BIGINT) WITH ('connector' = 'print');
";
const INSERT: &str = "INSERT INTO shown SELECT k, COUNT(*) AS n FROM numbers GROUP BY k;\n";
const FAILING: &str = "\
name: broken
parameters: {input: none}
dead_letters: {budget: {share: 0%, min_bad_records: 1, then: fail}}
operators:
  - {uid: orders, kind: file_source, path: '${input}', format: json, schema: [id BIGINT]}
  - {uid: out, kind: blackhole, input: orders}
";

struct Rest {
    address: String,
    token: String,
}

impl Rest {
    fn of(coordinator: &Process, token: &str) -> Rest {
        let (_, rest) = coordinator.first_line.split_once("(web UI at ").expect("it has one");
        Rest { address: rest.split("/)").next().expect("it ends").to_owned(), token: token.to_owned() }
    }

    fn send(&self, path: &str, body: Option<Value>) -> (u16, Value) {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-w\n%{http_code}", &format!("{}/api/{path}", self.address)]);
        curl.args((!self.token.is_empty()).then(|| format!("-HAuthorization: Bearer {}", self.token)));
        curl.arg("-HContent-Type: application/json").args(body.map(|body| format!("-d{body}")));
        let answer = succeed(curl);
        let (body, status) = answer.rsplit_once('\n').expect("a status");
        (status.parse().expect("a number"), serde_json::from_str(body).expect("JSON"))
    }

    fn status(&self, path: &str) -> u16 {
        self.send(path, None).0
    }

    /// Asks until the answer is a success, and as wanted.
    fn until(&self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let mut answer = (0, Value::Null);
        eventually(path, || {
            answer = self.send(path, None);
            assert!([200, 503].contains(&answer.0), "{path}: {answer:?}");
            answer.0 == 200 && is_wanted(&answer.1)
        });
        answer.1
    }

    fn get(&self, path: &str) -> Value {
        self.until(path, |_| true)
    }
}

/// The different values of a field in a list.
fn values(list: &Value, field: &str) -> BTreeSet<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    list.as_array().into_iter().flatten().map(|item| text(&item[field])).collect()
}

fn start_counts(cluster: &Cluster) -> String {
    let init = cluster.layout.directory.join("tables.sql");
    std::fs::write(&init, TABLES).expect("write");
    let mut sql = cluster.client(&["sql", "-d", "-p", "2", "-D", "keys=20", "-e", INSERT]);
    sql.arg("-i").arg(init);
    let job = succeed(sql).trim().rsplit(' ').next().expect("its id").to_owned();
    cluster.wait_for_records(&job, 200);
    job
}

#[test]
fn running_job_shows_its_rows_output_and_state() {
    let cluster = Cluster::with(2, 1, ClusterOptions::patient());
    let (job, rest) = (start_counts(&cluster), Rest::of(&cluster.coordinators[0], ""));
    let rows = |query: &str| format!("jobs/{job}/rows?{query}");
    let details = rest.get("jobs/counts");
    let chains = values(&details["vertices"], "name");
    for uid in chains.iter().flat_map(|chain| chain.split(" -> ")) {
        let is_full = |of: &Value| of["outputs"][0]["rows"].as_array().is_some_and(|rows| rows.len() == 3);
        let sample = rest.until(&rows(&format!("operator={uid}&limit=3")), is_full);
        assert_eq!(Vec::from_iter(values(&sample["outputs"], "operator")), [uid]);
    }
    let has_both = |of: &Value| values(&of["outputs"][0]["rows"], "subtask_index").len() == 2;
    let edge = &rest.until(&rows("vertex_id=0&target_vertex_id=1"), has_both)["outputs"][0];
    assert_eq!(edge["columns"], json!([{"name": "k", "sql_type": "INT"}]));
    let key: u32 = edge["rows"][0]["values"][0].as_str().unwrap().parse().unwrap();
    assert!((1..=20).contains(&key), "{edge}");
    for (query, status) in [
        ("", 400),
        ("operator=none", 404),
        ("vertex_id=1&target_vertex_id=0", 404),
        ("vertex_id=0&target_vertex_id=1&limit=0", 400),
        ("vertex_id=0&target_vertex_id=1&wait_ms=60001", 400),
        ("vertex_id=0&target_vertex_id=1&output=lat", 400),
    ] {
        assert_eq!(rest.status(&rows(query)), status, "{query}");
    }

    let printed = rest
        .until("jobs/counts/logs?level=OUTPUT&search=U%5B", |of| values(&of["lines"], "source").len() == 2);
    assert_eq!(values(&printed["lines"], "source"), values(&rest.get("workers")["workers"], "worker"));

    cluster.wait_for_checkpoint(&job);
    let has_keys = |of: &Value| of["operators"][0]["subtasks"][1]["state_bytes"].as_u64() > Some(0);
    let state = rest.until("jobs/counts/checkpoints/latest", has_keys);
    let operators = state["operators"].as_array().unwrap().iter();
    assert_eq!(state["checkpoint"]["bytes"].as_u64(), operators.map(|of| of["bytes"].as_u64()).sum());
    assert!(state["tasks"][3].is_object() && !values(&state["tasks"], "stats").contains("null"), "{state}");
    assert_eq!(["999999", "x"].map(|id| rest.status(&format!("jobs/{job}/checkpoints/{id}"))), [404, 400]);
}

#[test]
#[ignore = "make test-long"]
fn ended_job_starts_again_from_its_text_after_a_change_of_leader() {
    let mut cluster = Cluster::replicated(1, 2);
    let job = start_counts(&cluster);
    cluster.wait_for_checkpoint(&job);
    cluster.wait_for_checkpoint(&job);
    succeed(cluster.client(&["cancel", &job]));
    cluster.wait_for(&job, "CANCELED");
    let leader = cluster.leader();
    cluster.restart(leader);
    let rest = Rest::of(&cluster.coordinators[(cluster.leader() + 1) % 3], "");

    let (text, parameters) = ([TABLES, INSERT].join("\n"), json!({"keys": "20", "parallelism.default": "2"}));
    let document = json!({"language": "sql", "text": text, "parameters": parameters});
    assert_eq!(rest.get(&format!("jobs/{job}/document")), document);
    assert_eq!(rest.status(&format!("jobs/{job}/rows?vertex_id=0&target_vertex_id=1")), 409);
    let state = rest.get(&format!("jobs/{job}/checkpoints/latest"));
    assert!(state["operators"][0]["bytes"].as_u64() > Some(0) && state["tasks"] == json!([]), "{state}");

    let path = &state["checkpoint"]["path"];
    let request = json!({"language": "sql", "text": text, "parameters": parameters, "restore_path": path});
    let (_, verdict) = rest.send("named-jobs", Some(request));
    assert_eq!(verdict["problems"], json!([]), "{verdict}");
    rest.until("jobs/counts", |of| of["summary"]["job_id"] != job && of["restored_checkpoint_id"] != 0);
}

#[test]
fn log_and_file_of_a_failed_job_are_for_its_operators() {
    let cluster = Cluster::with(1, 1, ClusterOptions::patient());
    let [file, input] =
        ["job.yaml", "in.json"].map(|name| cluster.layout.directory.join(name).display().to_string());
    std::fs::write(&file, FAILING).unwrap();
    std::fs::write(&input, "{\"id\": \"seven\"}\n").unwrap();
    let job = cluster.submit(&[&file], &[("input", &input)]);
    cluster.wait_for(&job, "FAILED");
    let admin = succeed(cluster.client(&["token", "create", "admin", "--role", "admin"]));
    let user = |name, role, jobs| {
        let mut create = cluster.client(&["token", "create", name, "--role", role, "--jobs", jobs]);
        create.env("WEIR_TOKEN", admin.trim());
        Rest::of(&cluster.coordinators[0], succeed(create).trim())
    };
    let (own, other, viewer) =
        (user("own", "operator", "bro*"), user("other", "operator", "x*"), user("viewer", "viewer", "*"));

    let document = json!({"language": "yaml", "text": FAILING, "parameters": {"input": input}});
    assert_eq!(own.get("jobs/broken/document"), document);
    let log = own.get(&format!("jobs/{job}/logs"));
    for (source, start) in
        [("coordinator", "job accepted"), ("worker", "bad record"), ("worker", "task failed")]
    {
        let starts = |value: &Value, with: &str| value.as_str().unwrap().starts_with(with);
        let mut lines = log["lines"].as_array().unwrap().iter();
        assert!(
            lines.any(|of| starts(&of["source"], source) && starts(&of["text"], start)),
            "{start}: {log}"
        );
    }
    for (route, statuses) in [
        ("document", [200, 403, 403]),
        ("logs", [200, 403, 403]),
        ("rows?operator=out", [409, 403, 403]),
        ("checkpoints/latest", [404, 403, 404]),
    ] {
        assert_eq!(
            [&own, &other, &viewer].map(|of| of.status(&format!("jobs/{job}/{route}"))),
            statuses,
            "{route}"
        );
        assert_eq!(other.status(&format!("jobs/{:032}/{route}", 1)), 404, "{route}");
    }
    Rest::of(&cluster.coordinators[0], admin.trim()).until("audit", |audit| {
        let entries = audit["entries"].as_array().unwrap();
        let is_allowed = |verb| entries.iter().any(|of| of["verb"] == verb && of["outcome"] == "allowed");
        is_allowed("read logs") && is_allowed("sample rows")
    });
}

#[tokio::test]
async fn each_way_to_submit_keeps_a_text_that_nobody_can_replace() {
    let cluster = Cluster::start(0, 1);
    let (rest, address) = (Rest::of(&cluster.coordinators[0], ""), cluster.coordinators[0].address());
    let text_of = |job: &str| rest.get(&format!("jobs/{job}/document"))["text"].clone();
    let (tables, second) = (TABLES.replace("${keys}", "5"), "INSERT INTO shown SELECT k, 2 FROM numbers;\n");
    let (script, own) = ([&tables, INSERT, second].concat(), tables + second);
    let input = cluster.layout.directory.join("in.json");
    std::fs::write(&input, "{}\n").unwrap();
    let file = json!({"text": FAILING, "parameters": {"input": input}});
    for (route, body, text) in [("sql/run", json!({"text": script}), own.as_str()), ("jobs", file, FAILING)] {
        let (_, verdict) = rest.send(route, Some(body));
        assert_eq!(verdict["problems"], json!([]), "{verdict}");
        assert_eq!(
            text_of(verdict["results"].as_array().unwrap().last().unwrap()["job_id"].as_str().unwrap()),
            text
        );
    }
    let request = v1::SubmitSqlRequest { script, ..Default::default() };
    let answer = connect(&address).await.unwrap().submit_sql(request).await.unwrap();
    let job_id = answer.into_inner().results.pop().unwrap().job_id;

    let channel = channel(&address).await.unwrap();
    let document = Some(v1::JobDocument { language: "sql".to_owned(), ..Default::default() });
    let other = v1::AttachDocumentRequest { job_id: job_id.clone(), document };
    InspectServiceClient::new(channel.clone()).attach_document(other.clone()).await.unwrap();
    assert_eq!(text_of(&job_id), own);

    // Without a gateway, which checks roles too.
    let admin = succeed(cluster.client(&["token", "create", "admin", "--role", "admin"]));
    let mut create = cluster.client(&["token", "create", "viewer", "--role", "viewer"]);
    create.env("WEIR_TOKEN", admin.trim());
    let mut viewer =
        InspectServiceClient::new(Identity::default().with_token(&succeed(create)).unwrap().on(channel));
    let job = v1::GetJobRequest { job_id };
    assert_eq!(viewer.attach_document(other).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(viewer.get_document(job.clone()).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(viewer.get_leader_log(job).await.unwrap_err().code(), Code::PermissionDenied);
}
