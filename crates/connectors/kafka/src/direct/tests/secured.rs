//! Direct fetches with TLS and logins. A failure would only fall back, so each test shows who has served.

use std::io::Read;
use std::net::TcpListener;

use openssl::pkcs12::Pkcs12;
use openssl::pkey::PKey;
use openssl::ssl::{SslAcceptor, SslFiletype, SslMethod};
use openssl::symm::Cipher;
use openssl::x509::X509;
use tempfile::TempDir;
use weir_testkit::kafka_tokens::TokenServer;

use super::*;
use crate::client::Connection;
use crate::security_tests::{CERTIFICATES, LIFETIME};

fn pem(name: &str) -> String {
    std::fs::read_to_string(format!("{CERTIFICATES}/{name}")).expect("it is there")
}

/// The files of a test. `password` has that of all users and keys.
struct Files(TempDir);

impl Files {
    fn new() -> Files {
        weir_connector_kit::secret::trust_jobs();
        let directory = TempDir::new().expect("a directory");
        let key = PKey::private_key_from_pem(pem("team-node.key").as_bytes()).unwrap();
        let mut chain = X509::stack_from_pem(pem("team-node.pem").as_bytes()).unwrap();
        let mut issuers = openssl::stack::Stack::new().unwrap();
        issuers.push(chain.remove(1)).unwrap();
        let store = Pkcs12::builder().pkey(&key).cert(&chain[0]).ca(issuers).build2("sesame").unwrap();
        let hash = X509::from_pem(pem("ca.pem").as_bytes()).unwrap().subject_name_hash();
        for (name, bytes) in [
            ("password", b"sesame".to_vec()),
            ("broker.pem", (pem("node.key") + &pem("node.pem")).into()),
            (
                "locked.key",
                key.private_key_to_pem_pkcs8_passphrase(Cipher::aes_128_cbc(), b"sesame").unwrap(),
            ),
            ("store.p12", store.to_der().unwrap()),
            ("client.key", pem("client.key").into()),
            (&format!("{hash:08x}.0"), pem("ca.pem").into()),
        ] {
            std::fs::write(directory.path().join(name), bytes).expect("the directory is ours");
        }
        Files(directory)
    }

    /// Of `name=value` with spaces between them, of which later ones win. `OWN` and `TLS` are directories.
    fn connection(&self, brokers: &str, properties: &str) -> Connection {
        let filled = |value: &str| match value.strip_prefix('<') {
            Some(name) => pem(name),
            None => (value.replace("SECRET", "${file:OWN/password}").replace("TLS", CERTIFICATES))
                .replace("OWN", &self.0.path().to_string_lossy()),
        };
        let properties = properties.split_whitespace().filter_map(|property| property.split_once('='));
        let properties = properties.map(|(name, value)| (name.to_owned(), filled(value))).collect();
        Connection { brokers: brokers.to_owned(), properties }
    }
}

fn connect(connection: &Connection) -> Result<Broker, Unserved> {
    let options = DirectOptions::of(connection, 100).expect("all properties are followed");
    Access::new(&options, Arc::new(SystemClock::default()))?.connect(&options.brokers[0])
}

/// Whether a client sends anything to a server with this certificate. It gets the port.
fn speaks_to<T: Send>(certificate: &str, client: impl FnOnce(u16) -> T + Send) -> bool {
    let mut server = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server()).unwrap();
    server.set_certificate_chain_file(format!("{CERTIFICATES}/{certificate}.pem")).unwrap();
    server.set_private_key_file(format!("{CERTIFICATES}/{certificate}.key"), SslFiletype::PEM).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    std::thread::scope(|scope| {
        // The handle keeps the client.
        let _client = scope.spawn(move || client(port));
        let mut waiting = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
        assert_eq!(poll(&mut waiting, PollTimeout::try_from(WAIT).unwrap()), Ok(1), "it connects");
        let accepted = server.build().accept(listener.accept().expect("it waits").0);
        accepted.is_ok_and(|mut stream| stream.read_exact(&mut [0]).is_ok())
    })
}

#[test]
fn both_paths_trust_the_same_certificates() {
    let (files, ours) = (Files::new(), "ssl.ca.location=TLS/ca.pem");
    let any_name = &*format!("{ours} ssl.endpoint.identification.algorithm=none");
    for (certificate, host, properties, is_trusted) in [
        ("node", "127.0.0.1", ours, true),
        ("node", "localhost", ours, true),
        ("node", "127.0.0.1", "ssl.ca.pem=<ca.pem", true),
        ("node", "127.0.0.1", "ssl.ca.location=OWN", true),
        ("node", "127.0.0.1", "ssl.ca.pem=<other-ca.pem", false),
        ("node", "127.0.0.1", "", false),
        ("team-node", "127.0.0.1", ours, true),
        ("team-node", "127.0.0.1", "ssl.ca.location=TLS/team-ca.pem", false),
        ("old-node", "127.0.0.1", "ssl.ca.location=TLS/old-ca.pem", false),
        ("expired", "127.0.0.1", ours, false),
        ("promoted", "127.0.0.1", ours, false),
        ("nameless", "localhost", ours, false),
        ("elsewhere", "127.0.0.1", ours, false),
        ("elsewhere", "localhost", ours, false),
        ("elsewhere", "127.0.0.1", any_name, true),
        ("client", "127.0.0.1", any_name, false),
        ("stranger", "127.0.0.1", any_name, false),
        ("stranger", "127.0.0.1", "enable.ssl.certificate.verification=false", true),
    ] {
        let all = format!("security.protocol=SSL {properties}");
        let at = |port| files.connection(&format!("{host}:{port}"), &all);
        let direct = speaks_to(certificate, |port| connect(&at(port)).is_ok());
        let library = speaks_to(certificate, |port| at(port).consumer(&[], &[]).expect("a client"));
        assert_eq!([direct, library], [is_trusted; 2], "{certificate} at {host} with {properties}");
    }
}

/// Each login comes with another form of a client certificate, which the broker demands.
#[test]
fn every_login_is_served_directly_beyond_the_end_of_its_session() {
    let (files, tokens) = (Files::new(), TokenServer::start("sesame", LIFETIME));
    let more = format!(
        "listener.name.secure.ssl.client.auth=required\nssl.truststore.type=PEM\n\
         ssl.truststore.location={CERTIFICATES}/ca.pem\nconnections.max.reauth.ms={}\n",
        LIFETIME.as_millis()
    );
    let (broker, secure) =
        KafkaBroker::start_secured_with(&files.0.path().join("broker.pem"), "sesame", &more);
    let with = |login: &str| {
        let all =
            "security.protocol=SASL_SSL ssl.ca.location=TLS/ca.pem sasl.username=weir sasl.password=SECRET";
        files.connection(&secure.to_string(), &format!("{all} sasl.mechanism={login}"))
    };
    let own = "ssl.certificate.location=TLS/client.pem ssl.key.location=TLS/client.key";
    let bearer = format!(
        "OAUTHBEARER {own} sasl.oauthbearer.token.endpoint.url={} sasl.oauthbearer.client.id=weir \
         sasl.oauthbearer.client.secret=SECRET sasl.oauthbearer.scope=kafka sasl.oauthbearer.extensions=a=b",
        tokens.url()
    );
    let logins = [
        "PLAIN ssl.certificate.pem=<client.pem ssl.key.pem=${file:OWN/client.key}",
        "SCRAM-SHA-256 ssl.keystore.location=OWN/store.p12 ssl.keystore.password=SECRET",
        "SCRAM-SHA-512 ssl.certificate.location=TLS/team-node.pem ssl.key.location=OWN/locked.key \
         ssl.key.password=SECRET",
        &bearer,
    ];
    tokio_run(async {
        broker.create_topic("in", 1).await;
        let mut readings = Vec::new();
        for Connection { brokers, properties } in logins.map(with) {
            let properties = properties.into_iter().map(|(name, value)| (name, Value::Text(value)));
            let settings =
                [("brokers", Value::Text(brokers)), ("properties", Value::Map(properties.collect()))];
            let reading = Reading::open(&source(&broker, "in", &settings)).await;
            reading.clock.2.store(true, Ordering::Relaxed);
            readings.push(reading);
        }
        // An answer spans many records of TLS.
        let row = format!("{{\"name\":\"{}\"}}", "x".repeat(3_000));
        for (count, pause) in [(100, LIFETIME * 5 / 4), (200, Duration::ZERO)] {
            broker.produce("in", &[(0, "k", Some(row.as_str())); 100]);
            for (reading, login) in readings.iter_mut().zip(logins) {
                reading.until(|reading| reading.count() >= count);
                assert!(reading.fetcher.was_always_direct(), "{count} records with {login}");
                assert!(reading.offsets(0).into_iter().eq(0..count as i64));
            }
            SystemClock::default().sleep(pause).await;
        }
    });
    assert!(connect(&with("PLAIN")).is_err(), "it has no certificate");
    for (login, said) in [
        (format!("PLAIN {own} sasl.password=barley"), "SaslAuthenticationFailed"),
        (format!("SCRAM-SHA-512 {own} sasl.password=barley"), "SaslAuthenticationFailed"),
        (format!("{bearer} sasl.oauthbearer.scope=other"), "refuses the login"),
    ] {
        let _has_token = with(&login).consumer(&[], &[]).expect("a client");
        let error = connect(&with(&login)).err().expect("it is refused").to_string();
        assert!(error.contains(said) && !error.contains("barley"), "{error}");
    }
}

/// Without brokers a client connects nowhere, and with keys of its own a token is only computed.
#[test]
fn first_message_is_that_of_the_protocol_and_the_mechanism() {
    let files = Files::new();
    let first = |properties: &str| {
        let connection = files.connection("", &format!("ssl.ca.location=TLS/ca.pem {properties}"));
        let _has_token = connection.consumer(&[], &[]).expect("a client");
        let options = DirectOptions::of(&connection, 100).expect("all properties are followed");
        let sasl = Access::new(&options, Arc::new(SystemClock::default())).expect("it is right").sasl?;
        let mut sent = sasl.mechanism().to_owned();
        let result = sasl.log_in(&mut |message| {
            sent += &message;
            Ok(Default::default())
        });
        Some(result.map(|()| sent).expect("nobody refuses"))
    };
    let plain = "sasl.mechanism=PLAIN sasl.username=weir sasl.password=SECRET security.protocol";
    let sent = ["plaintext", "ssl", "sasl_plaintext"].map(|protocol| first(&format!("{plain}={protocol}")));
    assert_eq!(sent, [None, None, Some("PLAIN\0weir\0sesame".to_owned())]);
    let msk = "security.protocol=sasl_ssl sasl.mechanism=AWS_MSK_IAM sasl.aws.region=eu-west-1 \
               sasl.aws.access.key.id=id sasl.aws.secret.access.key=SECRET sasl.oauthbearer.extensions=a=b";
    let sent = first(msk).expect("it logs in");
    // The token is a signed "https://kafka..." in Base64.
    assert!(sent.starts_with("OAUTHBEARERn,,\x01auth=Bearer aHR0cHM6Ly9rYWZr"), "{sent:?}");
    assert!(sent.ends_with("\x01a=b\x01\x01"), "{sent:?}");
}
