//! The requests that clients make of a registry, and what they rely on in its answers: the same for a true
//! one and for the double that other tests use.

use weir_testkit::{RegistryServer, SchemaRegistry};

use super::{Registry, RegistrySettings, SchemaKind, SinkSchema};
use crate::avro::OutputSchema;
use crate::protobuf::ProtobufEncoder;
use crate::schema::columns;

#[tokio::test]
#[ignore = "make test-long"]
async fn a_true_registry_answers_as_the_double_does() {
    let (double, server) = (SchemaRegistry::start().await, RegistryServer::start());
    for url in [double.url(), server.url()] {
        contract(&url).await;
    }
}

async fn contract(url: &str) {
    let settings = RegistrySettings { urls: vec![url.to_owned()], ..RegistrySettings::default() };
    let registry = Registry::new(&settings).expect("no secrets");
    let sink = |subject: &str| SinkSchema {
        registry: settings.clone(),
        subject: subject.to_owned(),
        record: "acme.T".to_owned(),
        is_registered: true,
    };
    let avro = async |subject: &str, declared: &[&str]| {
        OutputSchema::default()
            .register(&sink(subject), &columns(declared))
            .await
            .map(drop)
            .map_err(|error| error.code)
    };
    // Nothing is there yet.
    assert_eq!(registry.schema(77).await.expect("answers"), None, "{url}");
    assert_eq!(registry.versions(77).await.expect("answers"), [], "{url}");
    assert_eq!(registry.versions_of("a/b-value").await.expect("answers"), [], "{url}");
    assert_eq!(registry.newest_version("a/b-value").await.expect("answers"), None, "{url}");

    // Two versions, the second of which another subject shares.
    avro("a/b-value", &["id STRING NOT NULL"]).await.expect("it is new");
    avro("a/b-value", &["id STRING NOT NULL", "n INT"]).await.expect("readers can go on");
    avro("other-value", &["id STRING NOT NULL", "n INT"]).await.expect("it is new there");
    avro("a/b-value", &["id STRING NOT NULL"]).await.expect("it is there");
    let found = registry.versions_of("a/b-value").await.expect("answers");
    assert_eq!(found.iter().map(|of| of.version).collect::<Vec<_>>(), [1, 2], "{url}");
    assert_eq!(registry.newest_version("a/b-value").await.expect("answers"), Some(2), "{url}");
    assert!(registry.subjects().await.expect("answers").contains(&"a/b-value".to_owned()), "{url}");
    let schema = registry.version(&found[1]).await.expect("answers").expect("it is there");
    assert_eq!(schema.kind, SchemaKind::Avro);
    let id = registry.find("other-value", SchemaKind::Avro, &schema.text).await.expect("it is there");
    assert_eq!(registry.schema(id).await.expect("answers"), Some(schema), "{url}");
    let shared = registry.versions(id).await.expect("answers");
    let shared: Vec<_> = shared.iter().map(|of| (of.subject.as_str(), of.version)).collect();
    assert!(shared.len() == 2 && shared.contains(&("a/b-value", 2)), "{url}: {shared:?}");

    // What old readers could not read, and what nobody has registered.
    let code = Some("schema-incompatible");
    assert_eq!(avro("a/b-value", &["id STRING NOT NULL", "m INT NOT NULL"]).await.err(), code, "{url}");
    let strict = SinkSchema { is_registered: false, ..sink("nobody-value") };
    let missing = OutputSchema::default().register(&strict, &columns(&["x INT"])).await.err();
    assert_eq!(missing.map(|error| error.code), code, "{url}");

    // The legacy schema is known again as the registry spells it, and keeps its id.
    let (with_map, legacy) = (["p MAP<STRING, INT>"], OutputSchema::default().after_legacy());
    legacy.register(&sink("m-value"), &columns(&with_map)).await.expect("it is new");
    avro("m-value", &with_map).await.expect("it is there");
    assert_eq!(registry.newest_version("m-value").await.expect("answers"), Some(1), "{url}");

    // Protobuf, with an import. Apicurio takes no version that lacks a field, reserved or not; Confluent's
    // does.
    let declared =
        ["id STRING NOT NULL", "at TIMESTAMP", "stops ARRAY<ROW<city STRING>>", "p MAP<STRING, INT>"];
    let more = columns(&[&["n INT"], declared.as_slice()].concat());
    for columns in [columns(&declared), columns(&declared), more] {
        ProtobufEncoder::new(&sink("p-value"), &columns).await.expect("readers can go on");
    }
    let found = registry.versions_of("p-value").await.expect("answers");
    assert_eq!(found.len(), 2, "{url}");
    let schema = registry.version(&found[1]).await.expect("answers").expect("it is there");
    assert!(schema.kind == SchemaKind::Protobuf && schema.text.contains("n = 5;"), "{url}: {}", schema.text);
}

/// Making a client connects to nothing.
#[test]
fn metadata_service_is_no_registry() {
    let settings = RegistrySettings { urls: vec!["http://169.254.169.254".to_owned()], ..Default::default() };
    let refused = Registry::new(&settings).expect_err("is refused");
    assert!(refused.message.contains("WEIR_CONNECTOR_NETWORKS"), "{refused}");
}
