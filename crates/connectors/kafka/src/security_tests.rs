//! Both ends of Kafka against a real broker that demands TLS, and a password or a token.

use std::path::Path;
use std::time::Duration;

use weir_connector_api::{SinkCut, SourceEvent, Split, SystemClock};
use weir_core::{Clock, Value};
use weir_testkit::kafka_tokens::{TokenServer, token};
use weir_testkit::sink_contract::{self, SinkHarness, SinkStep};
use weir_testkit::source_contract::{SettingsMap, context};
use weir_testkit::{KafkaBroker, TestSink, TestSource};

use crate::tests::{read_all, settings, source, splits, tokio_run};
use crate::{KafkaSink, KafkaSource};

pub(super) const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../testdata/tls");

#[test]
fn rows_pass_by_tls_and_sasl_and_a_wrong_password_is_named() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        let path = scratch.path().join(name);
        std::fs::write(&path, text).expect("the directory is ours");
        path
    };
    let read = |name: &str| std::fs::read_to_string(Path::new(CERTIFICATES).join(name)).expect("is there");
    let identity = file("broker.pem", &(read("node.key") + &read("node.pem")));
    let (broker, secure) = KafkaBroker::start_secured(&identity, "open-sesame");
    let secured = |password: &str| {
        let properties = Value::from([
            ("security.protocol", "sasl_ssl".into()),
            ("ssl.ca.location", Value::Text(format!("{CERTIFICATES}/ca.pem"))),
            ("sasl.mechanism", "PLAIN".into()),
            ("sasl.username", "weir".into()),
            ("sasl.password", Value::Text(format!("${{file:{}}}", file(password, password).display()))),
        ]);
        [("brokers", Value::Text(secure.to_string())), ("properties", properties)]
    };
    tokio_run(async {
        broker.create_topic("rows", 1).await;
        let map = settings(&broker, "rows", &secured("open-sesame"));
        KafkaSink.configured(&map).preflight(&arrow_schema::Schema::empty()).await.expect("may write");
        let mut harness = SinkHarness::open(&KafkaSink, map, 1).await;
        harness.run(&[SinkStep::Write { subtask: 0, rows: 5 }], |_| {}).await;
        harness.end(false).await;

        let mut map = source(&broker, "rows", &secured("open-sesame"));
        map.insert("end".to_owned(), "latest".into());
        assert_eq!(read_all(&map).await.rows.into_values().flatten().count(), 5);

        // The coordinator trusts the broker, and a worker does not.
        let found = splits(&map).await;
        let properties = map.get_mut("properties");
        let Some(Value::Map(properties)) = properties else { panic!("there are properties") };
        properties.remove("ssl.ca.location");
        let refused = KafkaSource.configured(&map).enumerate(1).await.expect_err("is not trusted");
        assert!(refused.code == "kafka-refused" && refused.message.contains("certificate"), "{refused}");
        let mut reader = KafkaSource.reader(context(&map, found, 1, 10)).await.expect("opens");
        let read = tokio::time::timeout(Duration::from_secs(30), reader.next()).await.expect("is said");
        assert_eq!(read.expect_err("is refused").code, "kafka-refused");
        assert_eq!(reader.stall().passed_over().len(), 1, "a partition that nobody has seen is not idle");

        let map = source(&broker, "rows", &secured("open-barley"));
        let refused = KafkaSource.configured(&map).enumerate(1).await.expect_err("is refused");
        let said = format!("{refused:?}");
        assert!(said.contains("Authentication failed") && !said.contains("barley"), "{said}");
    });
}

/// Of the tokens of a test. The broker closes a connection that is used after its token has expired.
pub(super) const LIFETIME: Duration = Duration::from_secs(4);

#[test]
#[ignore = "make test-long"]
fn rows_pass_with_tokens_that_expire_meanwhile() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        let (path, new) = (scratch.path().join(name), scratch.path().join("new"));
        std::fs::write(&new, text).and_then(|()| std::fs::rename(new, &path)).expect("the directory is ours");
        path.display().to_string()
    };
    let read = |name: &str| std::fs::read_to_string(Path::new(CERTIFICATES).join(name)).expect("is there");
    let identity = file("broker.pem", &(read("node.key") + &read("node.pem")));
    let (broker, secure) = KafkaBroker::start_secured(Path::new(&identity), "unused");
    let [brief, lasting] = [LIFETIME, LIFETIME * 900].map(|lifetime| TokenServer::start("sesame", lifetime));
    let at = |url: &str, secret: &str, extensions: &str| {
        let properties = Value::from([
            ("security.protocol", "sasl_ssl".into()),
            ("ssl.ca.location", Value::Text(format!("{CERTIFICATES}/ca.pem"))),
            ("sasl.mechanism", "OAUTHBEARER".into()),
            ("sasl.oauthbearer.token.endpoint.url", url.into()),
            ("sasl.oauthbearer.client.id", "weir".into()),
            ("sasl.oauthbearer.client.secret", Value::Text(format!("${{file:{}}}", file(secret, secret)))),
            ("sasl.oauthbearer.scope", "kafka".into()),
            ("sasl.oauthbearer.extensions", extensions.into()),
            // Only librdkafka fetches. The logins of direct fetches are tested beside them.
            ("socket.keepalive.enable", "true".into()),
        ]);
        [("brokers", Value::Text(secure.to_string())), ("properties", properties)]
    };
    tokio_run(async {
        broker.create_topic("rows", 1).await;
        let map = settings(&broker, "rows", &at(&lasting.url(), "sesame", "logicalCluster=lkc-1"));
        let risks = KafkaSink
            .configured(&map)
            .preflight(&arrow_schema::Schema::empty())
            .await
            .expect("may write")
            .concat();
        assert!(!risks.contains("cannot be read"), "the client that asks for settings logs in too: {risks}");
        let mut harness = SinkHarness::open(&KafkaSink, map, 1).await;
        harness.run(&[SinkStep::Write { subtask: 0, rows: 5 }], |_| {}).await;
        harness.end(false).await;
        assert_eq!(lasting.issued_count(), 1, "all clients share it");

        for (secret, extensions, said) in
            [("barley", "", "401 Unauthorized: invalid_client"), ("sesame", "pool=\u{1}", "extension values")]
        {
            let map = source(&broker, "rows", &at(&lasting.url(), secret, extensions));
            let error = KafkaSource.configured(&map).enumerate(1).await.expect_err("is refused");
            assert!(error.code == "kafka-refused" && error.message.contains(said), "{error}");
        }

        // Before the brief token is made, which could expire meanwhile.
        let found = splits(&source(&broker, "rows", &at(&lasting.url(), "sesame", ""))).await;
        let in_file = format!("file://{}", file("token", &token("kafka", LIFETIME)));
        let mut sink = settings(&broker, "rows", &at(&brief.url(), "sesame", ""));
        sink.insert("delivery".to_owned(), "at_least_once".into());
        let source = source(&broker, "rows", &at(&in_file, "sesame", ""));
        let renew_file = || drop(file("token", &token("kafka", LIFETIME * 900)));
        outlast_first_tokens(&sink, &source, found, renew_file).await;
    });
}

/// The producer is idle meanwhile, and the reader is not asked for rows.
async fn outlast_first_tokens(
    sink: &SettingsMap,
    source: &SettingsMap,
    found: Vec<Split>,
    renew_file: impl Fn(),
) {
    let mut reader = KafkaSource.reader(context(source, found, 1, 10)).await.expect("opens");
    renew_file();
    let mut writer = KafkaSink.writer(sink_contract::context(sink, 1)).await.expect("opens");
    SystemClock::default().sleep(LIFETIME * 3 / 2).await;
    let passing = async {
        writer.write(sink_contract::batch(&[7])).await.expect("writes");
        writer.prepare(SinkCut::End).await.expect("the broker takes it");
        let mut count = 0;
        while count < 6 {
            if let SourceEvent::Batch(batch) = reader.next().await.expect("the broker lets it read") {
                count += batch.num_rows();
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), passing).await.expect("both have new tokens");
}
