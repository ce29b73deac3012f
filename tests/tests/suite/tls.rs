//! Clusters of real processes that speak TLS with each other: who belongs to them, who does not, and how
//! their certificates are replaced. The certificates are in testdata/tls.

#![allow(clippy::disallowed_methods, reason = "real processes live on the real clock")]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use futures::stream;
use tonic::Code;
use tonic::transport::Endpoint;
use weir_connector_api::SystemClock;
use weir_proto::net::{self, Network};
use weir_proto::tls::{Tls, TlsFiles};
use weir_proto::v1;
use weir_proto::v1::coordinator_service_client::CoordinatorServiceClient;
use weir_proto::v1::exchange_service_client::ExchangeServiceClient;
use weir_proto::v1::peer_service_client::PeerServiceClient;
use weir_proto::v1::worker_link_service_client::WorkerLinkServiceClient;
use weir_tests::{
    Client, Cluster, ClusterOptions, Process, TIMEOUT, command, fail, golden_totals, root, succeed,
};

type Environment = Vec<(String, String)>;

const PACED: [(&str, &str); 4] = [
    ("events", "1000000"),
    ("rate", "1000"),
    ("pace", "50000"),
    ("execution.checkpointing.interval", "200 ms"),
];

/// The variables that name certificate, key and authority, in some directory.
fn named(directory: &Path, certificate: &str, authority: &str) -> Environment {
    let file = |name: String| directory.join(name).display().to_string();
    vec![
        ("WEIR_TLS_CERT".to_owned(), file(format!("{certificate}.pem"))),
        ("WEIR_TLS_KEY".to_owned(), file(format!("{certificate}.key"))),
        ("WEIR_TLS_CA".to_owned(), file(format!("{authority}.pem"))),
    ]
}

fn with(certificate: &str, authority: &str) -> Environment {
    named(&root().join("testdata/tls"), certificate, authority)
}

fn deadline() -> Instant {
    Instant::now() + TIMEOUT
}

/// Everybody changes from the certificates of one authority to those of another, while a job runs; as
/// docs/operating/tls.md says.
#[test]
#[ignore = "make test-long"]
fn authority_is_replaced_while_a_job_runs() {
    let own = tempfile::tempdir().expect("a directory");
    let read = |name: &str| std::fs::read(root().join("testdata/tls").join(name)).expect("it is there");
    let put =
        |name: &str, content: &[u8]| std::fs::write(own.path().join(name), content).expect("is written");
    put("ca.pem", &read("ca.pem"));
    put("node.pem", &read("node.pem"));
    put("node.key", &read("node.key"));
    let mut cluster = Cluster::replicated_with(2, 1, named(own.path(), "node", "ca"));
    let job = cluster.submit(&["examples/nexmark/q5.yaml", "-p", "2"], &PACED);
    cluster.user().until(&job, deadline(), |info| info.contains("State      RUNNING")).expect("it runs");

    put("ca.pem", &[read("ca.pem"), read("other-ca.pem")].concat());
    put("node.pem", &read("stranger.pem"));
    put("node.key", &read("stranger.key"));
    put("ca.pem", &read("other-ca.pem"));
    // All connections to it are made anew, by the new certificates.
    let leader = cluster.leader();
    cluster.coordinators[leader].kill();
    let info = cluster.user().until(&job, deadline(), |info| info.contains("State      FINISHED"));
    let info = info.expect("the job ends");
    assert!(!info.contains("Restarts") && !info.contains("Restored"), "its tasks ran on:\n{info}");
    for total in golden_totals("q5") {
        assert!(info.contains(&total), "{total}:\n{info}");
    }
    let former = Client::new(cluster.layout.addresses.join(",")).with(&with("client", "ca")).run(&["list"]);
    assert!(former.is_err(), "the former authority counts no more: {former:?}");
}

#[test]
fn others_stay_out_and_are_told_why() {
    let options = ClusterOptions { environment: with("node", "ca"), ..ClusterOptions::default() };
    let cluster = weir_tests::Cluster::with(1, 1, options);
    let address = cluster.coordinators[0].address();
    let list = |environment: &Environment| Client::new(address.clone()).with(environment).command(&["list"]);
    succeed(list(&with("client", "ca")));

    let plain = fail(list(&Vec::new()));
    assert!(plain.contains("this port speaks TLS: give --tls-cert, --tls-key and --tls-ca"), "{plain}");
    let strange = fail(list(&with("stranger", "other-ca")));
    assert!(strange.contains("was not signed by an authority in"), "{strange}");
    let expired = fail(list(&with("expired", "ca")));
    assert!(expired.contains("expired.pem' has expired on 2021-01-01 at 00:00 UTC: renew it"), "{expired}");

    let mut worker = command(&["worker", "-m", &address]);
    worker.envs(with("client", "ca"));
    let refused = fail(worker);
    assert!(refused.contains("client.pem' is a certificate for clients"), "{refused}");
    let open = fail(command(&["worker", "-m", &address, "--listen", "0.0.0.0:0"]));
    assert!(open.contains("without TLS: give --tls-cert, --tls-key and --tls-ca, or --insecure"), "{open}");
}

/// The certificate of a client is good for jobs, and not for the orders of a coordinator, the reports of a
/// worker, or their data.
#[tokio::test(flavor = "multi_thread")]
async fn client_is_neither_worker_nor_coordinator() {
    let options = ClusterOptions { environment: with("node", "ca"), ..ClusterOptions::default() };
    let cluster = tokio::task::spawn_blocking(|| weir_tests::Cluster::with(1, 1, options)).await;
    let cluster = cluster.expect("it starts");
    let directory = root().join("testdata/tls");
    let files = TlsFiles {
        certificate: directory.join("client.pem"),
        key: directory.join("client.key"),
        authorities: directory.join("ca.pem"),
        server_name: None,
    };
    let client = Tls::open(files, Arc::new(SystemClock::default())).await.expect("the files are right");
    let client: Arc<dyn Network> = Arc::new(client);
    let channel = async |address: String| {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
        net::connect(&endpoint, &client).await.expect("it is let in")
    };
    let coordinator = channel(cluster.coordinators[0].address()).await;
    let worker = channel(cluster.workers[0].address()).await;
    let refusals = [
        PeerServiceClient::new(coordinator.clone()).greet(v1::GreetRequest::default()).await.err(),
        PeerServiceClient::new(coordinator.clone()).join(v1::JoinRequest::default()).await.err(),
        PeerServiceClient::new(coordinator.clone()).deliver(stream::empty()).await.err(),
        CoordinatorServiceClient::new(coordinator.clone())
            .remove_coordinator(v1::RemoveCoordinatorRequest { id: 1 })
            .await
            .err(),
        WorkerLinkServiceClient::new(coordinator).attach(stream::empty()).await.err(),
        ExchangeServiceClient::new(worker).open(stream::empty()).await.err(),
    ];
    for refusal in refusals {
        let refusal = refusal.expect("it is refused");
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
        assert!(refusal.message().contains("lacks the extended key usage serverAuth"), "{refusal}");
    }
}

/// The commands of docs/operating/tls.md, as they are written there.
#[test]
fn certificates_of_the_docs_are_right() {
    let page = std::fs::read_to_string(root().join("docs/operating/tls.md")).expect("the page");
    let commands = page.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).expect("commands");
    let own = tempfile::tempdir().expect("a directory");
    let run = || succeed_quietly(Command::new("sh").args(["-ec", commands]).current_dir(own.path()));
    run();
    let authority = std::fs::read(own.path().join("ca.pem")).expect("it is there");
    run();
    assert_eq!(std::fs::read(own.path().join("ca.pem")).expect("it is there"), authority, "it is kept");
    let mut coordinator = command(&["coordinator", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    coordinator.arg("--data-dir").arg(own.path().join("data")).envs(named(own.path(), "localhost", "ca"));
    let coordinator = Process::start(coordinator);
    let address = coordinator.address().replace("127.0.0.1", "localhost");
    let alice = named(own.path(), "alice", "ca");
    let workers = Client::new(address).with(&alice).run(&["list"]);
    assert!(workers.is_ok(), "{workers:?}");
}

fn succeed_quietly(command: &mut Command) {
    let output = command.output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Monitoring reads when the certificate expires, without TLS where that is wanted.
#[test]
fn expiry_is_a_metric() {
    let data = tempfile::tempdir().expect("a directory");
    let directory = data.path().display().to_string();
    let mut arguments = vec!["coordinator", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    arguments.extend(["--plain-http", "--data-dir", &directory]);
    let mut coordinator = command(&arguments);
    coordinator.envs(with("node", "ca"));
    let coordinator = Process::start(coordinator);
    let (_, metrics) = coordinator.first_line.split_once("http://").expect("it says where");
    let (address, _) = metrics.split_once('/').expect("a path");
    let started = Instant::now();
    loop {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("asked");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("answered");
        if answer.contains("weir_tls_certificateExpiryUnixSeconds 4733510400") {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "{answer}");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}
