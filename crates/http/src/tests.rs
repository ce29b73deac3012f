//! Clients against a server on loopback that has a private authority, and also plays the proxy.

use std::process::Command;
use std::sync::Mutex;

use reqwest::Method;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};
use weir_core::address::Reach;

use super::*;

const LOOPBACK: &str = "127.0.0.1,::1";
const PROXY: &str = "WEIR_HTTP_PROXY=http://me:secret@localhost:PORT";

struct Server {
    port: String,
    files: tempfile::TempDir,
    heard: Mutex<String>,
}

impl Server {
    async fn start() -> Arc<Server> {
        let files = tempfile::tempdir().unwrap();
        for arguments in [
            "-subj /CN=authority -keyout ca.key -out ca",
            "-subj /CN=localhost -keyout key -out cert -CA ca -CAkey ca.key \
             -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE",
        ] {
            let all = format!("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 {arguments}");
            let made = Command::new("openssl").args(all.split(' ')).current_dir(&files).output().unwrap();
            assert!(made.status.success(), "{made:?}");
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let server = Arc::new(Server { port, files, heard: Mutex::default() });
        let serving = server.clone();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                serving.serve(connection).await;
            }
        });
        server
    }

    fn file(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.files.path().join(name)).unwrap()
    }

    fn tls(&self) -> TlsAcceptor {
        let certificate = |name| CertificateDer::from_pem_slice(&self.file(name)).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca")).unwrap();
        let provider = Arc::new(default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
        let clients = clients.allow_unauthenticated().build().unwrap();
        let key = PrivateKeyDer::from_pem_slice(&self.file("key")).unwrap();
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.unwrap().with_client_cert_verifier(clients);
        Arc::new(config.with_single_cert(vec![certificate("cert")], key).unwrap()).into()
    }

    /// As a proxy it forwards nothing: it is the other end of each tunnel.
    async fn serve(&self, mut connection: TcpStream) -> Option<()> {
        let mut first = [0];
        while connection.peek(&mut first).await.ok()? > 0 && first[0].is_ascii_uppercase() {
            self.answer(&mut connection).await?;
        }
        let mut connection = self.tls().accept(connection).await.ok()?;
        if connection.get_ref().1.peer_certificates().is_some() {
            self.heard.lock().unwrap().push_str("identified\n");
        }
        self.answer(&mut connection).await
    }

    /// The path is the status.
    async fn answer(&self, connection: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> Option<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(connection.read_u8().await.ok()?.into());
        }
        self.heard.lock().unwrap().push_str(&head.replace(&self.port, "PORT"));
        let status = head.split(' ').nth(1)?.rsplit_once('/').map_or("200", |(_, status)| status);
        let headers = "location: /200\r\nconnection: close\r\ncontent-length: 0";
        connection.write_all(format!("HTTP/1.1 {status} -\r\n{headers}\r\n\r\n").as_bytes()).await.ok()?;
        connection.flush().await.ok()
    }

    fn builder(&self, proxies: Proxies, variables: &[&str]) -> Result<Builder, String> {
        Builder::with_variables(proxies, &|name| {
            let value = variables.iter().find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
            Some(value.replace("PORT", &self.port).replace('~', self.files.path().to_str()?))
        })
    }

    fn with(&self, variables: &[&str]) -> Builder {
        self.builder(Proxies::Explicit, variables).unwrap()
    }

    /// The status or the error, and then what the server has heard.
    async fn get(&self, builder: Builder, networks: &str, url: &str) -> String {
        let client = builder.guarded(AddressGuard::new(Reach::Public, networks).unwrap()).unwrap();
        let sent = client.send(client.request(Method::GET, url.replace("PORT", &self.port))).await;
        let outcome = sent.map_or_else(|reason| reason, |response| response.status().as_str().to_owned());
        format!("{outcome} | {}", std::mem::take(&mut *self.heard.lock().unwrap()))
    }
}

#[track_caller]
fn has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[tokio::test]
async fn private_authority_is_trusted_only_where_it_is_named() {
    let (server, url) = (Server::start().await, "https://localhost:PORT/200");
    let of_process = || server.with(&["WEIR_HTTP_CA_FILE=~/ca"]);
    for (builder, expected) in [
        (server.with(&[]), "invalid peer certificate"),
        (server.with(&[]).trust(certificates(&server.file("ca")).unwrap()), "200 | GET"),
        (of_process(), "200 | GET"),
        (of_process().trust_only(Vec::new()), "invalid peer certificate"),
        (of_process().identity(&[server.file("cert"), server.file("key")].concat()).unwrap(), "| identified"),
    ] {
        has(&server.get(builder, LOOPBACK, url).await, &[expected]);
    }
}

/// Runs two other tests in a process of their own, since the environment names the system's authorities.
#[test]
fn machine_without_authorities_has_plain_http_and_private_ones() {
    for content in ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        let store = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&store, content).unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["private_authority_is_trusted_only", "redirect_is_followed_only"])
            .env("SSL_CERT_FILE", store.path())
            .env_remove("SSL_CERT_DIR")
            .output()
            .unwrap();
        has(&String::from_utf8_lossy(&output.stdout), &["ok. 2 passed"]);
    }
}

#[tokio::test]
async fn proxy_gets_the_name_with_tls_and_the_checked_address_without() {
    let (server, login) = (Server::start().await, "Basic bWU6c2VjcmV0");
    let get = |url| server.get(server.with(&[PROXY, "WEIR_HTTP_CA_FILE=~/ca"]), LOOPBACK, url);
    let tunnelled = get("https://localhost:PORT/200").await;
    has(&tunnelled, &["200 | CONNECT localhost:PORT", "GET /200"]);
    assert_eq!(tunnelled.matches(login).count(), 1, "only the proxy gets its login");
    let plain = get("http://localhost:PORT/200").await;
    has(&plain, &["200 | GET http://127.0.0.1:PORT/200", "host: localhost:PORT", login]);
    has(&get("http://localhost:PORT/407").await, &["password in WEIR_HTTP_PROXY"]);
}

#[tokio::test]
async fn guard_holds_with_a_proxy_and_for_the_name_of_the_proxy() {
    let server = Server::start().await;
    for variables in [&[][..], &[PROXY], &[PROXY, "NO_PROXY=localhost,127.0.0.1"]] {
        for url in ["http://localhost:PORT/200", "https://localhost:PORT/200", "http://127.0.0.1:PORT/200"] {
            let outcome = server.get(server.with(variables), "", url).await;
            assert!(outcome.ends_with("WEIR_HTTP_SINK_NETWORKS | "), "{variables:?} {url}: {outcome}");
        }
    }
}

#[tokio::test]
async fn private_proxy_resolves_trusted_hosts_and_never_sees_excepted_ones() {
    let (server, url) = (Server::start().await, "http://localhost:PORT/200");
    let trusting = server.with(&[PROXY, "WEIR_HTTP_PROXY_TRUSTED_HOSTS=localhost"]);
    has(&server.get(trusting, "", url).await, &["200 | GET http://localhost:PORT/200"]);
    let never = server.builder(Proxies::Never, &[PROXY]).unwrap();
    for direct in [server.with(&[PROXY, "no_proxy=localhost"]), never] {
        has(&server.get(direct, LOOPBACK, url).await, &["200 | GET /200"]);
    }
}

#[test]
fn proxy_gets_no_name_with_a_refused_address_or_with_none() {
    let guard = AddressGuard::new(Reach::Public, "127.0.0.1").unwrap();
    let mixed = [[127, 0, 0, 1].into(), [127, 0, 0, 2].into()];
    has(&guarded::choose(&guard, "name", &mixed).unwrap_err(), &["127.0.0.2 of 'name'"]);
    has(&guarded::choose(&guard, "name", &[]).unwrap_err(), &["WEIR_HTTP_PROXY_TRUSTED_HOSTS"]);
}

#[tokio::test]
async fn redirect_is_followed_only_where_it_is_checked() {
    let server = Server::start().await;
    for (builder, expected) in [
        (server.with(&[]), "302 |"),
        (server.with(&[]).follow_redirects(|_| Ok(())), "200 |"),
        (server.with(&[]).follow_redirects(|_| Err("abroad".to_owned())), "abroad |"),
        (server.with(&[PROXY]).follow_redirects(|_| Ok(())), "302 |"),
    ] {
        has(&server.get(builder, LOOPBACK, "http://127.0.0.1:PORT/302").await, &[expected]);
    }
}

#[tokio::test]
async fn wrong_variable_is_named_without_its_password() {
    let server = Server::start().await;
    for variable in [
        "WEIR_HTTP_PROXY=me:secret@localhost:PORT",
        "WEIR_HTTP_PROXY=socks5://me:secret@localhost:PORT",
        "WEIR_HTTP_CA_FILE=~/missing",
        "WEIR_HTTP_CA_FILE=~/key",
    ] {
        let error = server.builder(Proxies::Explicit, &[variable]).err().expect(variable);
        assert!(error.contains(variable.split('=').next().unwrap()) && !error.contains("secret"), "{error}");
    }
}
