//! The gateway and the web UI of real clusters. The tests of routes and pages are in web/test, because a
//! browser is driven from Node; those of TLS and of other people's programs are here.

use std::process::Command;

use weir_tests::{Cluster, ClusterOptions, Process, command, eventually, fail, root, succeed, weir};

/// Not under the time limit of one command: each file has several tests with limits of their own.
fn node(file: &str) {
    let mut node = Command::new("node");
    let output = node.arg(file).current_dir(root().join("web/test")).env("WEIR", weir()).output();
    let output = output.expect("Node.js runs: scripts/setup installs it");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

/// The address of a server's web UI, without the slash at its end.
pub(crate) fn ui(server: &Process) -> String {
    let (_, rest) = server.first_line.split_once("(web UI at ").expect("it has one");
    rest.split("/)").next().expect("it ends").to_owned()
}

fn script(name: &str, arguments: &[&str]) -> String {
    let output = Command::new(root().join("scripts").join(name)).args(arguments).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn routes_serve_each_role_and_refuse_bad_requests() {
    node("routes.test.js");
}

#[test]
fn diagnosis_finds_broken_jobs_and_a_restore_warns_of_repeats() {
    node("health.test.js");
}

#[test]
fn pages_work_in_a_browser() {
    node("pages.test.js");
}

#[test]
#[ignore = "make test-long"]
fn console_pages_work_in_a_browser_behind_a_proxy() {
    node("console.test.js");
}

#[test]
#[ignore = "make test-long"]
fn console_withstands_mishaps_in_a_browser() {
    node("mishaps.test.js");
}

#[test]
fn data_sets_show_their_jobs_in_a_browser() {
    node("data-sets.test.js");
}

#[test]
#[ignore = "make test-long"]
fn demo_kills_a_worker_and_loses_nothing() {
    let said = succeed(command(&[
        "demo",
        "--http",
        "127.0.0.1:0",
        "--trucks",
        "300",
        "--seconds",
        "20",
        "--no-browser",
    ]));
    assert_eq!(said.matches(" rows, 0 lost, 0 doubled or wrong").count(), 9, "{said}");
    assert!(said.contains("have corrected") && !said.contains("corrected 0 "), "{said}");
    assert!(said.contains("restarting") && !said.contains(" 0 rows"), "{said}");
}

/// Followers pass requests on with their own certificates, and so does the gateway.
#[test]
fn certificate_of_a_relay_gives_no_rights() {
    let file = |name: &str| root().join("testdata/tls").join(name).display().to_string();
    let names = [("WEIR_TLS_CERT", "node.pem"), ("WEIR_TLS_KEY", "node.key"), ("WEIR_TLS_CA", "ca.pem")];
    let mut cluster =
        Cluster::replicated_with(0, 1, names.map(|(name, of)| (name.to_owned(), file(of))).into());
    let follower = (cluster.leader() + 1) % 3;
    let address = cluster.coordinators[follower].address();
    let uncertified = |token: &str, words: &[&str]| {
        let mut client = command(words);
        client.args(["-m", &address]).env("WEIR_TLS_CA", file("ca.pem")).env("WEIR_TOKEN", token);
        client
    };
    assert!(fail(uncertified("any", &["list"])).contains("--allow-token-clients"));
    cluster.add_coordinator_arguments(&["--allow-token-clients"]);
    cluster.restart(follower);
    cluster.until_up(3);

    let (status, caller) = ("-w%{http_code}", ui(&cluster.coordinators[follower]) + "/api/caller");
    let curl = |more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "--cacert", &file("ca.pem"), status, &caller]).args(more);
        succeed(curl)
    };
    assert!(curl(&[]).ends_with("401"), "no token was made yet, and one is needed all the same");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let refusal = runtime.block_on(async {
        let tls = weir_proto::tls::UncertifiedTls::open(file("ca.pem").as_ref(), None).expect("it is read");
        let channel = weir::client::connection::lazy_channel(&address, &(std::sync::Arc::new(tls) as _));
        let mut client =
            weir_proto::v1::job_service_client::JobServiceClient::new(channel.expect("an address"));
        client.list_jobs(weir_proto::v1::ListJobsRequest {}).await.expect_err("it shows nothing")
    });
    assert_eq!(refusal.code(), tonic::Code::Unauthenticated, "{refusal}");

    let token = succeed(cluster.client(&["token", "create", "wall", "--role", "viewer"]));
    assert!(curl(&["-H", &format!("Authorization: Bearer {}", token.trim())]).contains(r#""role":"VIEWER""#));
    succeed(uncertified(&token, &["list"]));
    assert!(fail(uncertified(&token, &["audit"])).contains("takes the role admin"));
    assert!(succeed(cluster.client(&["audit"])).contains("(certificate)"));
}

#[test]
fn tokens_outlive_their_coordinator_and_a_file_replaces_lost_ones() {
    let mut cluster = Cluster::with(0, 1, ClusterOptions::default());
    let token = succeed(cluster.client(&["token", "create", "root", "--role", "admin"]));
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("token").display().to_string();
    std::fs::write(&file, "0123456789abcdef".repeat(2) + "\n").expect("is written");
    cluster.add_coordinator_arguments(&["--admin-token-file", &file]);
    cluster.restart_coordinator();
    let with_token = || {
        let mut list = cluster.client(&["list"]);
        list.env("WEIR_TOKEN", token.trim());
        list
    };
    succeed(with_token());
    succeed(cluster.client(&["token", "revoke", "root", "--token-file", &file]));
    assert!(
        fail(with_token()).contains("was revoked")
            && fail(cluster.client(&["list"])).contains("needs a token")
    );
}

#[test]
#[ignore = "make test-long"]
fn flinks_command_line_sql_client_and_jdbc_driver_work() {
    let environment = script("python-tools", &["flink-libraries-2.3.0", "apache-flink-libraries==2.3.0"]);
    let mut python = Command::new(format!("{environment}/bin/python"));
    python.args(["-c", "import site; print(site.getsitepackages()[0])"]);
    let (flink, driver) =
        (format!("{}/pyflink", succeed(python).trim()), script("services", &["install", "jdbc"]));
    let (cluster, home) = (Cluster::start(1, 8), tempfile::tempdir().expect("a directory"));
    let token = succeed(cluster.client(&["token", "create", "root", "--role", "admin"]));
    let (address, own) =
        (ui(&cluster.coordinators[0]).replace("http://", ""), home.path().display().to_string());
    std::fs::write(home.path().join("config.yaml"), "parallelism.default: 1\n").expect("is written");
    // On Java 25, Flink's SQL client does not start without Hadoop.
    let java21 = script("services", &["install", "java21"]);
    let java = |class_path: &str, arguments: &[&str]| {
        let mut java = Command::new(&java21);
        java.args(["-XX:TieredStopAtLevel=1", &format!("-Duser.home={own}"), "-cp", class_path])
            .args(arguments);
        java.env("FLINK_CONF_DIR", &own)
            .env("FLINK_REST_CLIENT_HEADERS", format!("Authorization:Bearer {}", token.trim()));
        java
    };
    let libraries = format!("{flink}/lib/*:{flink}/opt/flink-sql-client-2.3.0.jar:{driver}/*");
    let cli = |verb: &str, more: &[&str]| {
        java(&libraries, &[&["org.apache.flink.client.cli.CliFrontend", verb, "-m", &address], more].concat())
    };

    let jdbc = root().join("tests/tests/suite/Jdbc.java").display().to_string();
    let said = succeed(java(&format!("{driver}/*"), &[&jdbc, &format!("jdbc:flink://{address}")]));
    assert!(
        said.contains("7 | 12345678901234567890.10 | 2024-01-02 03:04:05.6 | true | null | {k=1}"),
        "{said}"
    );
    assert!(said.contains("catalog default_catalog") && said.contains("no column 'x'"), "{said}");

    let file = format!("{own}/script.sql");
    let statements = "SET 'sql-client.execution.result-mode' = 'tableau';
        CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
        CREATE TABLE b (n INT) WITH ('connector' = 'blackhole');
        SELECT 6 * 7 AS answer;
        INSERT INTO b SELECT n FROM g;
        INSERT INTO b SELECT n FROM g;\n";
    std::fs::write(&file, statements).expect("is written");
    let client = ["org.apache.flink.table.client.SqlClient", "gateway", "--endpoint", &address, "-f", &file];
    let said = succeed(java(&libraries, &client));
    let jobs: Vec<&str> = said.lines().filter_map(|line| line.strip_prefix("Job ID: ")).collect();
    assert!(jobs.len() == 2 && said.contains(" 42 |"), "{said}");

    eventually("both run", || succeed(cli("list", &["-r"])).matches("(RUNNING)").count() == 2);
    assert!(succeed(cli("checkpoint", &[jobs[0]])).contains("completed"));
    let said = succeed(cli("savepoint", &[jobs[0], &own]));
    let path = said
        .lines()
        .find_map(|line| line.strip_prefix("Savepoint completed. Path: "))
        .expect("it says where");
    assert!(succeed(cli("savepoint", &["-d", path])).contains("disposed"));
    assert!(fail(cli("savepoint", &[jobs[0], "ftp://nowhere"])).contains("is not a checkpoint store"));
    assert!(succeed(cli("stop", &["-p", &own, jobs[0]])).contains("Savepoint completed"));
    succeed(cli("cancel", &[jobs[1]]));
    eventually("both have ended", || {
        let said = succeed(cli("list", &["-a"]));
        said.contains("(CANCELED)") && !said.contains("(RUNNING)")
    });
}

#[test]
#[ignore = "make test-long"]
fn answers_agree_with_the_openapi_document() {
    let environment = script("python-tools", &["schemathesis-4", "schemathesis==4.*"]);
    let home = tempfile::tempdir().expect("a directory");
    // Random texts must not become paths of this machine.
    let confined = vec![("WEIR_JOB_FILES".to_owned(), "none".to_owned())];
    let cluster = Cluster::with(1, 2, ClusterOptions { environment: confined, ..ClusterOptions::default() });
    let job = cluster.submit(&["examples/nexmark/q5.yaml"], &[("events", "100000000"), ("pace", "100")]);
    let parameters = format!("[parameters]\njobid = \"{job}\"\n");
    std::fs::write(home.path().join("schemathesis.toml"), parameters).expect("is written");
    let mut fuzzer = Command::new(format!("{environment}/bin/schemathesis"));
    fuzzer.current_dir(home.path()).args(["run", &(ui(&cluster.coordinators[0]) + "/api/openapi.json")]);
    fuzzer.args(["--checks", "not_a_server_error,response_schema_conformance,content_type_conformance"]);
    // A token would close the cluster, and the others end the job or name addresses.
    let left_out = "^/api/tokens$|/(cancel|stop|savepoints?|savepoint-disposal)$";
    fuzzer.args(["--exclude-path-regex", left_out, "--exclude-method", "PATCH", "--phases", "fuzzing"]);
    fuzzer.args(["--max-examples", "10", "--seed", "1"]);
    let output = weir_tests::run(fuzzer);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
