//! A password that a script writes out reaches its server, and nothing that a cluster keeps or shows. The
//! files with the cluster's own credentials are no job's input or output.

use std::process::Command;

use serde_json::{Value, json};
use weir_testkit::PostgresServer;
use weir_tests::{Cluster, ClusterOptions, eventually, fail, run, succeed};

use crate::exports::{HTTP, Receiver};

const SCRIPT: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
SET 'pipeline.global-job-parameters' = 'db.password:planted';
CREATE TABLE g (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '50');
CREATE TABLE o (id BIGINT PRIMARY KEY NOT ENFORCED) WITH ('connector' = 'jdbc', 'url' = 'URL',
    'table-name' = 'o', 'username' = 'writer', 'password' = 'planted''}${rest}');
INSERT INTO o SELECT id FROM g;";
const REST: &str = "-Drest=planted";

fn assert_clean(place: &str, bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for form in ["planted", "706c616e746564"] {
        assert!(!text.contains(form), "{place} has {form}: {text}");
    }
}

fn said(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = run(cluster.client(arguments));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{arguments:?}: {text}");
    assert_clean(arguments[0], text.as_bytes());
    text
}

/// Searches every route that shows the cluster or its job, and the editor's check of the script.
fn search_routes(cluster: &Cluster, script: &str) {
    let ask = |path: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", &(crate::web::ui(&cluster.coordinators[0]) + path)]).args(more);
        let answer = succeed(curl);
        assert_clean(path, answer.as_bytes());
        answer
    };
    let get = |path: &str| ask(path, &[]).parse::<Value>().expect("it is JSON");
    let job = get("/jobs/copy");
    let [id, vertex] = [&job["jid"], &job["vertices"][0]["id"]].map(|of| of.as_str().expect("an id"));
    let checkpoint = get("/jobs/copy/checkpoints")["latest"]["completed"]["id"].to_string();
    let values = [
        ("{jobid}", id),
        ("{vertex}", vertex),
        ("{name}", "copy"),
        ("{number}", "1"),
        ("{index}", "0"),
        ("{checkpoint}", &checkpoint),
        ("{id}", &checkpoint),
    ];
    let mut all = String::new();
    for (path, methods) in get("/api/openapi.json")["paths"].as_object().expect("it has routes") {
        let path = values.iter().fold(path.clone(), |path, (name, value)| path.replace(name, value));
        if methods.get("get").is_some() && !path.contains('{') {
            all += &ask(&path, &[]);
        }
    }
    assert!(all.contains("'password' = '******'"), "{all}");
    let draft = json!({"text": script, "parameters": {"rest": "planted"}}).to_string();
    let verdict = ask("/api/sql/check", &["-H", "Content-Type: application/json", "-d", &draft]);
    assert!(verdict.contains("jdbc_sink"), "{verdict}");
}

#[test]
fn written_password_outlives_all_processes_and_is_found_nowhere() {
    let (database, home) = (PostgresServer::start(), tempfile::tempdir().unwrap());
    database.psql(
        "CREATE TABLE o (id bigint PRIMARY KEY); CREATE USER writer SUPERUSER PASSWORD 'planted''}planted'",
    );
    let receiver = Receiver::start();
    let environment = receiver.environment(HTTP);
    let mut cluster = Cluster::with(1, 4, ClusterOptions { environment, ..ClusterOptions::patient() });
    let (script, file) = (SCRIPT.replace("URL", &database.url()), home.path().join("copy.sql"));
    std::fs::write(&file, &script).unwrap();
    said(&cluster, &["sql", REST, "-e", &script.replace("SELECT id FROM g", "VALUES (1)")]);
    let apply = ["apply", "-f", file.to_str().unwrap(), REST];
    assert!(said(&cluster, &apply).contains("${env:NAME}"));
    cluster.wait_for_checkpoint("copy");

    cluster.without_coordinator(|cluster| cluster.workers[0].kill());
    database.psql("DELETE FROM o");
    cluster.revive_workers(4);
    eventually("new rows", || database.psql("SELECT count(*) > 20 FROM o") == "t");
    assert!(said(&cluster, &apply).contains("unchanged"));

    said(&cluster, &["savepoint", "copy", cluster.layout.directory.join("saved").to_str().unwrap()]);
    assert!(said(&cluster, &["history", "copy", "--revision", "1"]).contains("'password' = '******'"));
    search_routes(&cluster, &script);
    for command in ["info", "events", "suspend"] {
        said(&cluster, &[command, "copy"]);
    }
    eventually("lineage of the table", || receiver.text("raw").contains("public.o"));
    assert_clean("lineage and traces", receiver.text("raw").as_bytes());
    // Logs, metadata, checkpoints and the savepoint.
    for path in cluster.files_with("") {
        assert_clean(&path.to_string_lossy(), &std::fs::read(&path).unwrap_or_default());
    }
}

#[test]
fn administrator_forbids_written_passwords() {
    let environment = vec![("WEIR_SCRIPT_SECRETS".to_owned(), "forbid".to_owned())];
    let cluster = Cluster::with(0, 1, ClusterOptions { environment, ..ClusterOptions::patient() });
    let script = SCRIPT.replace("URL", &format!("jdbc:postgresql://{}/d", weir_launcher::reserved_address()));
    let refusal = fail(cluster.client(&["sql", REST, "-e", &script]));
    assert!(refusal.contains("WEIR_SCRIPT_SECRETS of this cluster forbids"), "{refusal}");
    assert_clean("the refusal", refusal.as_bytes());
}

#[test]
fn jobs_get_no_file_that_weir_logs_in_to_a_cloud_with() {
    let home = tempfile::tempdir().expect("a directory");
    let at = |name: &str| home.path().join(name).display().to_string();
    std::fs::write(at("key.json"), r#"{"private_key": "planted"}"#).expect("writes");
    let variables = [("HOME", at("")), ("GOOGLE_APPLICATION_CREDENTIALS", at("key.json"))];
    let environment = variables.map(|(name, value)| (name.to_owned(), value)).into();
    let cluster = Cluster::with(1, 1, ClusterOptions { environment, ..ClusterOptions::patient() });
    let files =
        |name: &str| format!("'connector' = 'filesystem', 'format' = 'json', 'path' = '{}'", at(name));
    let [read, write] = ["SELECT * FROM t", "INSERT INTO t VALUES ('a')"];
    for (options, statement, reason) in [
        (files("key.json"), read, "finds credentials for a cloud"),
        (files("*.json"), read, "may have secrets"),
        (files(".aws/config"), write, "finds credentials for a cloud"),
    ] {
        let script = format!("CREATE TABLE t (private_key STRING) WITH ({options}); {statement};");
        let refusal = fail(cluster.client(&["sql", "-e", &script]));
        assert!(refusal.contains(reason), "{script}: {refusal}");
        assert_clean("the refusal", refusal.as_bytes());
    }
    assert!(!home.path().join(".aws").exists());
}
