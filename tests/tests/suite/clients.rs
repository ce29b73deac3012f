//! Clients that were made for Flink, against a real cluster. They are in Python, and so are the tests in
//! `tests/clients`.

use std::process::Command;

use weir_testkit::python::output_of;
use weir_tests::{Cluster, ClusterOptions, root, weir};

/// Not under the time limit of one command: each wait in the file has its own.
fn check(python: &str, file: &str) {
    let names = ["WEIR_TRUSTED_PROXIES", "WEIR_HTTP_SINK_NETWORKS"];
    let environment = names.map(|name| (name.to_owned(), "127.0.0.1".to_owned())).to_vec();
    let cluster = Cluster::with(1, 8, ClusterOptions { environment, ..ClusterOptions::patient() });
    let (_, ui) = cluster.coordinators[0].first_line.split_once("(web UI at ").expect("it has one");
    let mut tests = Command::new(python);
    tests.args(["-B", "-m", "unittest", file]).current_dir(root().join("tests/clients"));
    tests.env("WEIR", weir()).env("COORDINATOR", cluster.coordinators[0].address());
    output_of(tests.env("GATEWAY", ui.split("/)").next().expect("it ends")).env("no_proxy", "127.0.0.1"));
}

/// The interpreter of the environment that a script installs.
fn installed(script: &str, arguments: &[&str]) -> String {
    format!("{}/bin/python", output_of(Command::new(root().join(script)).args(arguments)).trim())
}

#[test]
#[ignore = "make test-long"]
fn sessions_and_scripts_list_stop_and_restore_jobs() {
    check("python3", "statements");
}

#[test]
fn routes_of_vertices_and_metrics_have_the_figures_of_a_job() {
    check("python3", "figures");
}

#[test]
#[ignore = "make test-long"]
fn tokens_work_with_queries_names_and_proxies() {
    check("python3", "tokens");
}

#[test]
#[ignore = "make test-long"]
fn dbt_upgrades_a_model_and_loses_or_repeats_no_row() {
    check(&installed("tests/clients/install-dbt", &[]), "with_dbt");
}

#[test]
#[ignore = "make test-long"]
fn python_driver_and_rest_client_work() {
    let packages = ["flink-clients-0.1.6-1.0.8", "py-flink-sql-gateway==0.1.6", "flink-rest-client==1.0.8"];
    check(&installed("scripts/python-tools", &packages), "with_drivers");
}
