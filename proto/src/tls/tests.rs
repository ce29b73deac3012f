//! Connections between processes with all kinds of certificates, with a real HTTP/2 server at the other end.

use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::{Endpoint, Server};
use weir_testkit::clock::FakeClock;

use super::*;
use crate::net::{self, Tcp};
use crate::v1::coordinator_service_client::CoordinatorServiceClient;
use crate::v1::coordinator_service_server::{CoordinatorService, CoordinatorServiceServer};
use crate::v1::{
    CoordinatorsDetails, GetCoordinatorsRequest, RemoveCoordinatorRequest, RemoveCoordinatorResponse,
};

fn testdata(name: &str) -> std::path::PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../testdata/tls")).join(name)
}

fn files(certificate: &str, authority: &str) -> TlsFiles {
    TlsFiles {
        certificate: testdata(&format!("{certificate}.pem")),
        key: testdata(&format!("{certificate}.key")),
        authorities: testdata(&format!("{authority}.pem")),
        server_name: None,
    }
}

async fn open(files: TlsFiles) -> Arc<dyn Network> {
    Arc::new(Tls::open(files, Arc::new(FakeClock::default())).await.expect("the files are right"))
}

/// Answers with what it thinks of the caller: 1 for a node.
struct Asked;

#[tonic::async_trait]
impl CoordinatorService for Asked {
    async fn get_coordinators(
        &self,
        request: tonic::Request<GetCoordinatorsRequest>,
    ) -> Result<tonic::Response<CoordinatorsDetails>, tonic::Status> {
        let (_, extensions, ()) = request.map(drop).into_parts();
        let request = tonic::Request::from_parts(Default::default(), extensions, ());
        let id = crate::peer::only_nodes(request).is_ok().into();
        Ok(tonic::Response::new(CoordinatorsDetails { id, ..CoordinatorsDetails::default() }))
    }

    async fn remove_coordinator(
        &self,
        request: tonic::Request<RemoveCoordinatorRequest>,
    ) -> Result<tonic::Response<RemoveCoordinatorResponse>, tonic::Status> {
        let address = format!("node.weir.test:{}", request.get_ref().id);
        let checked = crate::peer::Peer::of(&request)?.check_address(&address);
        checked.map_err(tonic::Status::permission_denied)?;
        Ok(tonic::Response::new(RemoveCoordinatorResponse {}))
    }
}

/// Serves at a free port.
async fn serve(network: &Arc<dyn Network>) -> String {
    let listener = network.listen(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("a free port");
    let address = listener.address.to_string();
    let server = Server::builder().add_service(CoordinatorServiceServer::new(Asked));
    tokio::spawn(server.serve_with_incoming(listener.incoming));
    address
}

type Client = CoordinatorServiceClient<tonic::transport::Channel>;

async fn connect(network: &Arc<dyn Network>, address: &str) -> Result<Client, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let channel = net::connect(&endpoint, network).await;
    channel.map(CoordinatorServiceClient::new).map_err(|error| weir_core::error::report(&error))
}

async fn is_taken_for_node(network: &Arc<dyn Network>, address: &str) -> bool {
    let mut client = connect(network, address).await.expect("connects");
    client.get_coordinators(GetCoordinatorsRequest {}).await.expect("an answer").into_inner().id == 1
}

/// The places for HTTP belong to the process: tests that fill them would end the connections of others.
static HTTP_ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[tokio::test]
async fn certificate_says_what_somebody_may_do() {
    let server = serve(&open(files("node", "ca")).await).await;
    assert!(is_taken_for_node(&open(files("next-node", "ca")).await, &server).await);
    assert!(is_taken_for_node(&open(files("team-node", "ca")).await, &server).await);
    assert!(!is_taken_for_node(&open(files("client", "ca")).await, &server).await);
    assert!(!is_taken_for_node(&open(files("usual", "ca")).await, &server).await, "it has no usages");
    let promoted = open(files("promoted", "ca")).await;
    assert!(!is_taken_for_node(&promoted, &server).await, "its authority is one for clients");
    assert!(promoted.listen(SocketAddr::from(([127, 0, 0, 1], 0))).await.is_err(), "nobody would connect");
    let local = server.replace("127.0.0.1", "localhost");
    assert!(is_taken_for_node(&open(files("node", "ca")).await, &local).await);
}

/// With the authority of a team, others of the company stay out.
#[tokio::test]
async fn authority_may_be_one_below_another() {
    let team = open(files("team-node", "team-ca")).await;
    let server = serve(&team).await;
    assert!(is_taken_for_node(&team, &server).await);
    let refused = connect(&open(files("node", "ca")).await, &server).await.expect_err("of the company");
    assert!(refused.contains("was signed by an authority that it does not know"), "{refused}");
}

#[tokio::test]
async fn refusal_names_the_cause_and_the_cure() {
    let node = open(files("node", "ca")).await;
    let server = serve(&node).await;
    let refusal = async |network: &Arc<dyn Network>, address: &str| {
        let refusal = connect(network, address).await.expect_err("is refused");
        refusal.replace(address, "HOST").replace(env!("CARGO_MANIFEST_DIR"), "")
    };
    let knows_other = TlsFiles { authorities: testdata("other-ca.pem"), ..files("stranger", "other-ca") };
    let strange = refusal(&open(knows_other).await, &server).await;
    assert!(strange.contains("the certificate of HOST was not signed by an authority in"), "{strange}");

    let elsewhere = serve(&open(files("elsewhere", "ca")).await).await;
    let unnamed = refusal(&node, &elsewhere).await;
    assert!(unnamed.contains("not for '127.0.0.1', but for"), "{unnamed}");
    assert!(unnamed.contains("node.weir.test") && unnamed.contains("--tls-server-name"), "{unnamed}");
    let named = TlsFiles { server_name: Some("node.weir.test".to_owned()), ..files("node", "ca") };
    assert!(is_taken_for_node(&open(named).await, &elsewhere).await);

    let plain: Arc<dyn Network> = Arc::new(Tcp);
    let without = serve(&plain).await;
    let mute = refusal(&node, &without).await;
    assert!(mute.contains("HOST speaks no TLS: start it with --tls-cert"), "{mute}");
    let mut client = connect(&plain, &server).await.expect("connects");
    let told = client.get_coordinators(GetCoordinatorsRequest {}).await.expect_err("is refused");
    assert_eq!(net::reason(&told), "this port speaks TLS: give --tls-cert, --tls-key and --tls-ca");
}

/// A stranger who trusts everybody, as `openssl s_client` does.
#[tokio::test]
async fn stranger_is_refused_by_the_server() {
    let server = serve(&open(files("node", "ca")).await).await;
    // It accepts the certificate of the server, and has one of another authority.
    let both = tempfile::tempdir().expect("a directory");
    let authorities = both.path().join("both.pem");
    let read = |name| std::fs::read(testdata(name)).expect("is there");
    std::fs::write(&authorities, [read("ca.pem"), read("other-ca.pem")].concat()).expect("is written");
    let stranger = open(TlsFiles { authorities, ..files("stranger", "ca") }).await;
    let refused = connect(&stranger, &server).await.expect_err("is refused");
    assert!(refused.contains("stranger.pem' was signed by an authority that it does not know"), "{refused}");
}

#[tokio::test]
async fn files_are_checked_at_the_start() {
    let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
    let error = async |files| Tls::open(files, Arc::clone(&clock)).await.expect_err("is wrong").to_string();
    let expired = error(files("expired", "ca")).await;
    assert!(expired.ends_with("expired.pem' has expired on 2021-01-01 at 00:00 UTC: renew it"), "{expired}");
    let strange = error(files("stranger", "ca")).await;
    assert!(
        strange.contains("was not signed by an authority in '") && strange.contains("--tls-ca"),
        "{strange}"
    );
    let mixed = error(TlsFiles { key: testdata("client.key"), ..files("node", "ca") }).await;
    assert!(mixed.contains("client.key' is not the key of '"), "{mixed}");
    let missing = error(TlsFiles { key: testdata("none.key"), ..files("node", "ca") }).await;
    assert!(missing.contains("none.key', the file of --tls-key: "), "{missing}");
    let swapped = error(TlsFiles { key: testdata("node.pem"), ..files("node", "ca") }).await;
    assert!(swapped.contains("node.pem' has no private key in PEM"), "{swapped}");
    let client = Tls::open(files("client", "ca"), clock).await.expect("a client may have it");
    let listening = client.listen(SocketAddr::from(([127, 0, 0, 1], 0))).await;
    assert!(listening.is_err_and(|error| error.to_string().contains("is a certificate for clients")));
}

/// Kubernetes, Vault and people replace files, one after another.
#[tokio::test]
async fn new_files_are_used_by_new_connections() {
    let directory = tempfile::tempdir().expect("a directory");
    let copy = |from: &str, to: &str| {
        std::fs::copy(testdata(from), directory.path().join(to)).expect("is copied");
    };
    let own = |name: &str| directory.path().join(name);
    copy("elsewhere.pem", "tls.crt");
    copy("elsewhere.key", "tls.key");
    copy("ca.pem", "ca.crt");
    let rotated = TlsFiles {
        certificate: own("tls.crt"),
        key: own("tls.key"),
        authorities: own("ca.crt"),
        server_name: None,
    };
    let server = serve(&open(rotated).await).await;
    let node = open(files("node", "ca")).await;
    let named = TlsFiles { server_name: Some("node.weir.test".to_owned()), ..files("node", "ca") };
    let named = open(named).await;
    assert!(connect(&node, &server).await.is_err());
    let mut old = connect(&named, &server).await.expect("connects");
    copy("node.pem", "tls.crt");
    assert!(connect(&named, &server).await.is_ok(), "the key has not come yet: the former pair serves");
    copy("node.key", "tls.key");
    assert!(connect(&node, &server).await.is_ok() && connect(&named, &server).await.is_err());
    old.get_coordinators(GetCoordinatorsRequest {}).await.expect("open connections stay");
    // An authority that is added is accepted too.
    let both =
        ["ca.pem", "other-ca.pem"].map(|name| std::fs::read(testdata(name)).expect("is there")).concat();
    let stranger = TlsFiles { authorities: own("both"), ..files("stranger", "ca") };
    std::fs::write(own("both"), &both).expect("is written");
    let stranger = open(stranger).await;
    assert!(connect(&stranger, &server).await.is_err());
    std::fs::write(own("ca.crt"), &both).expect("is written");
    assert!(connect(&stranger, &server).await.is_ok());
}

/// The clocks of who makes certificates and who uses them differ.
#[tokio::test]
async fn certificate_that_came_too_early_is_used_later() {
    let directory = tempfile::tempdir().expect("a directory");
    let own = |name: &str| directory.path().join(name);
    let copy = |from: &str, to: &str| std::fs::copy(testdata(from), own(to)).expect("is copied");
    copy("elsewhere.pem", "own.pem");
    copy("elsewhere.key", "own.key");
    let renewed = TlsFiles { certificate: own("own.pem"), key: own("own.key"), ..files("node", "ca") };
    let clock = FakeClock::default();
    let tls = Tls::open(renewed, Arc::new(clock.clone())).await.expect("the files are right");
    let server = serve(&(Arc::new(tls) as Arc<dyn Network>)).await;
    copy("later.pem", "own.pem");
    copy("later.key", "own.key");
    let later = FakeClock::default();
    later.set_wall_unix_us(1_900_000_000_000_000);
    let client = Tls::open(files("node", "ca"), Arc::new(later)).await.expect("the files are right");
    let client: Arc<dyn Network> = Arc::new(client);
    assert!(connect(&client, &server).await.is_err(), "the former certificate is for another name");
    clock.set_wall_unix_us(1_900_000_000_000_000);
    assert!(connect(&client, &server).await.is_ok());
}

#[tokio::test]
async fn node_cannot_take_the_address_of_another() {
    let server = serve(&open(files("node", "ca")).await).await;
    let claim = async |certificate| {
        let mut client = connect(&open(files(certificate, "ca")).await, &server).await.expect("connects");
        client.remove_coordinator(RemoveCoordinatorRequest { id: 6123 }).await
    };
    assert!(claim("elsewhere").await.is_ok());
    let refused = claim("node").await.expect_err("it is another");
    assert!(refused.message().contains("is for localhost, and not for node.weir.test"), "{refused}");
}

#[tokio::test]
async fn http_needs_no_certificate_and_tells_who_speaks_plainly() {
    let _alone = HTTP_ALONE.lock().await;
    let tls =
        Tls::open(files("node", "ca"), Arc::new(FakeClock::default())).await.expect("the files are right");
    let listener = tls.for_http().listen(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("a free port");
    let address = listener.address;
    let router = axum::Router::new().route("/healthz", axum::routing::get(|| async { "ok\n" }));
    tokio::spawn(axum::serve(listener, router).into_future());
    let ask = async |mut stream: std::pin::Pin<Box<dyn Duplex>>| {
        stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("answered");
        answer
    };
    let plain = TcpStream::connect(address).await.expect("connects");
    let refused = ask(Box::pin(plain)).await;
    assert!(refused.starts_with("HTTP/1.1 400") && refused.contains("this port speaks TLS"), "{refused}");

    let mut roots = rustls::RootCertStore::empty();
    let authority = rustls::pki_types::pem::PemObject::from_pem_file(testdata("ca.pem"));
    roots.add(authority.expect("a certificate")).expect("an authority");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider);
    let config =
        config.with_safe_default_protocol_versions().expect("versions").with_root_certificates(roots);
    let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
    let name = "localhost".try_into().expect("a name");
    let stream = TcpStream::connect(address).await.expect("connects");
    let secured = connector.connect(name, stream).await.expect("a handshake");
    let answer = ask(Box::pin(secured)).await;
    assert!(answer.starts_with("HTTP/1.0 200") && answer.ends_with("ok\n"), "{answer}");
}

/// Somebody without a certificate opens connections and says nothing.
#[tokio::test]
async fn silent_strangers_do_not_shut_out_nodes() {
    let node = open(files("node", "ca")).await;
    let server = serve(&node).await;
    let mut silent = Vec::new();
    for _ in 0..3 * HANDSHAKES_MAX {
        silent.push(TcpStream::connect(&server).await.expect("connects"));
    }
    let connected = tokio::time::timeout(Duration::from_secs(20), connect(&node, &server)).await;
    connected.expect("there is a place").expect("connects");
}

/// Everybody may open connections for HTTP, and keep them.
#[tokio::test]
async fn idle_connections_do_not_use_up_the_files() {
    let _alone = HTTP_ALONE.lock().await;
    let listener = Tcp.listen(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("a free port");
    let address = listener.address;
    tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());
    let mut first = TcpStream::connect(address).await.expect("connects");
    let mut others = Vec::new();
    for _ in 0..200 {
        others.push(TcpStream::connect(address).await.expect("connects"));
    }
    let ended = tokio::time::timeout(Duration::from_secs(20), first.read(&mut [0])).await;
    assert!(!matches!(ended.expect("it is ended"), Ok(1..)));
}

/// A template is edited, and the next certificate lacks serverAuth. The other processes would not connect.
#[tokio::test]
async fn renewed_certificate_of_a_client_does_not_replace_that_of_a_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let own = |name: &str| directory.path().join(name);
    let copy = |from: &str, to: &str| std::fs::copy(testdata(from), own(to)).expect("is copied");
    copy("node.pem", "own.pem");
    copy("node.key", "own.key");
    let renewed = TlsFiles { certificate: own("own.pem"), key: own("own.key"), ..files("node", "ca") };
    let server = serve(&open(renewed).await).await;
    copy("usual.pem", "own.pem");
    copy("usual.key", "own.key");
    assert!(connect(&open(files("node", "ca")).await, &server).await.is_ok(), "the former one serves");
}

#[tokio::test]
async fn authority_counts_until_it_expires() {
    let directory = tempfile::tempdir().expect("a directory");
    let authorities = directory.path().join("both.pem");
    let read = |name| std::fs::read(testdata(name)).expect("is there");
    std::fs::write(&authorities, [read("ca.pem"), read("old-ca.pem")].concat()).expect("is written");
    let with_both = |name| TlsFiles { authorities: authorities.clone(), ..files(name, "ca") };
    let clock = FakeClock::default();
    let node = Tls::open(with_both("node"), Arc::new(clock.clone())).await.expect("the files are right");
    let server = serve(&(Arc::new(node) as Arc<dyn Network>)).await;
    let old = Tls::open(with_both("old-node"), Arc::new(FakeClock::default())).await.expect("it is valid");
    let until = old.shared.current.lock().credentials.validity.1;
    assert_eq!(until.as_secs(), 1_735_689_600, "2025-01-01: its authority ends before it");
    let old: Arc<dyn Network> = Arc::new(old);
    assert!(is_taken_for_node(&old, &server).await);
    clock.set_wall_unix_us(1_800_000_000_000_000);
    assert!(connect(&old, &server).await.is_err(), "its authority has expired meanwhile");
    let late = Tls::open(files("old-node", "old-ca"), Arc::new(clock)).await.expect_err("has expired");
    assert!(late.to_string().contains("has no valid authority: it has expired on 2025-01-01"), "{late}");
}

#[tokio::test]
async fn keys_are_not_printed() {
    let node = open(files("node", "ca")).await;
    let key = std::fs::read(testdata("node.key")).expect("is there");
    let printed = format!("{node:?}");
    let bytes = format!("{:?}", &key[..10]);
    assert!(!printed.contains(bytes.trim_matches(['[', ']'])), "{printed}");
}

/// The option for addresses that are numbers is no cure for names.
#[tokio::test]
async fn advice_for_a_wrong_name_helps() {
    let node = open(files("node", "ca")).await;
    let elsewhere = serve(&open(files("elsewhere", "ca")).await).await.replace("127.0.0.1", "localhost");
    let unnamed = connect(&node, &elsewhere).await.expect_err("is refused");
    assert!(unnamed.contains("use one of its names") && !unnamed.contains("--tls-server-name"), "{unnamed}");
    let nameless = serve(&open(files("nameless", "ca")).await).await;
    let unnamed = connect(&node, &nameless).await.expect_err("is refused");
    assert!(unnamed.contains("has no names at all (subjectAltName)"), "{unnamed}");
}

trait Duplex: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send {}

impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send> Duplex for T {}
