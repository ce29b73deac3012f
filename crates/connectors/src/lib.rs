//! The connectors that come with Weir, as one registry. Each is a crate of its own in a folder beside this
//! one, and must not know another.

#[cfg(feature = "delta")]
pub use weir_connector_delta as delta;
#[cfg(feature = "dynamodb")]
pub use weir_connector_dynamodb as dynamodb;
#[cfg(feature = "elasticsearch")]
pub use weir_connector_elasticsearch as elasticsearch;
pub use weir_connector_files as files;
pub use weir_connector_generators::{blackhole, console, datagen, faker, fleet, hash, nexmark, totals};
pub use weir_connector_http as http;
#[cfg(feature = "iceberg")]
pub use weir_connector_iceberg as iceberg;
#[cfg(feature = "jdbc")]
pub use weir_connector_jdbc as jdbc;
#[cfg(feature = "kafka")]
pub use weir_connector_kafka as kafka;
#[cfg(feature = "kinesis")]
pub use weir_connector_kinesis as kinesis;
pub use weir_connector_kit::{guard, pace, pattern, secret};
pub use weir_connector_mqtt as mqtt;
#[cfg(feature = "mysql-cdc")]
pub use weir_connector_mysql_cdc as mysql_cdc;
#[cfg(feature = "postgres-cdc")]
pub use weir_connector_postgres_cdc as postgres_cdc;
pub use weir_connector_redis as redis;
pub use weir_formats as format;

#[cfg(test)]
#[cfg(all(feature = "jdbc", feature = "postgres-cdc"))]
mod database_values_tests;
#[cfg(test)]
mod description_tests;
#[cfg(test)]
mod lookup_contract;
#[cfg(test)]
mod option_effect_tests;

use weir_connector_api::Registry;

/// The connectors that every build has.
fn basic_registry() -> Registry {
    weir_connector_generators::options::CONNECTORS
        .into_iter()
        .chain([
            &files::options::FILESYSTEM,
            &files::options::APPEND,
            &http::options::HTTP,
            &mqtt::options::MQTT,
            &redis::options::REDIS,
        ])
        .fold(Registry::default(), Registry::with_connector)
        .with_source(datagen::DatagenSource)
        .with_source(faker::FakerSource)
        .with_source(files::FileSource)
        .with_source(fleet::FleetSource)
        .with_source(mqtt::MqttSource)
        .with_source(nexmark::NexmarkSource)
        .with_lookup(faker::FakerLookup)
        .with_lookup(files::FileLookup)
        .with_lookup(redis::RedisLookup)
        .with_sink(blackhole::BlackholeSink)
        .with_sink(files::AppendSink)
        .with_sink(console::PrintSink)
        .with_sink(files::FileSink::new())
        .with_sink(hash::HashSink)
        .with_sink(http::HttpSink::of_environment())
        .with_sink(redis::RedisSink)
}

/// All sources and sinks that come with Weir, by kind.
pub fn registry() -> Registry {
    let registry = basic_registry();
    #[cfg(feature = "delta")]
    let registry = registry
        .with_connector(&delta::options::DELTA)
        .with_source(delta::DeltaSource::default())
        .with_sink(delta::DeltaSink::default());
    #[cfg(feature = "dynamodb")]
    let registry = registry
        .with_connector(&dynamodb::options::DYNAMODB)
        .with_source(dynamodb::DynamoDbKeys)
        .with_sink(dynamodb::DynamoDbSink);
    #[cfg(feature = "elasticsearch")]
    let registry = elasticsearch::options::CONNECTORS.iter().fold(
        registry.with_source(elasticsearch::ElasticsearchKeys).with_sink(elasticsearch::ElasticsearchSink),
        Registry::with_connector,
    );
    #[cfg(feature = "iceberg")]
    let registry = registry
        .with_connector(&iceberg::options::ICEBERG)
        .with_catalog(iceberg::IcebergCatalogs)
        .with_source(iceberg::IcebergSource::default())
        .with_sink(iceberg::IcebergSink::default());
    #[cfg(feature = "jdbc")]
    let registry = registry
        .with_connector(&jdbc::options::JDBC)
        .with_catalog(jdbc::JdbcCatalogs)
        .with_source(jdbc::JdbcSource)
        .with_lookup(jdbc::JdbcLookup)
        .with_sink(jdbc::JdbcSink::default());
    #[cfg(feature = "kafka")]
    let registry = registry
        .with_connector(&kafka::options::KAFKA)
        .with_connector(&kafka::options::UPSERT_KAFKA)
        .with_source(kafka::KafkaSource)
        .with_sink(kafka::KafkaSink);
    #[cfg(feature = "kinesis")]
    let registry = registry
        .with_connector(&kinesis::options::KINESIS)
        .with_connector(&kinesis::options::KINESIS_LEGACY)
        .with_source(kinesis::KinesisSource)
        .with_sink(kinesis::KinesisSink);
    #[cfg(feature = "mysql-cdc")]
    let registry =
        registry.with_connector(&mysql_cdc::options::MYSQL_CDC).with_source(mysql_cdc::MysqlCdcSource);
    #[cfg(feature = "postgres-cdc")]
    let registry = registry
        .with_connector(&postgres_cdc::options::POSTGRES_CDC)
        .with_source(postgres_cdc::PostgresCdcSource);
    registry
}

#[cfg(test)]
mod tests {
    /// See `weir_testkit::rules`.
    #[test]
    fn every_connector_answers_to_the_rules() {
        let mut tests = String::new();
        for folder in std::fs::read_dir(env!("CARGO_MANIFEST_DIR")).unwrap() {
            let source = folder.unwrap().path().join("src");
            let read = |name| std::fs::read_to_string(source.join(name)).unwrap_or_default();
            if read("lib.rs").contains("\nmod rules_tests;") {
                tests.extend(read("rules_tests.rs").split_whitespace());
            }
        }
        let registry = super::registry();
        let sources = registry.source_kinds().into_iter().map(|kind| format!("source_rules!({kind}{{"));
        let sinks = registry.sink_kinds().into_iter().map(|kind| format!("sink_rules!({kind}{{"));
        let missing: Vec<_> = sources.chain(sinks).filter(|call| !tests.contains(call)).collect();
        assert!(missing.is_empty(), "the rules_tests.rs of their crates lack {missing:?}");
    }

    #[test]
    fn every_connector_is_registered() {
        let registry = super::registry();
        let is_there = |kind: &&str| match kind.split('_').next() {
            Some("delta") => cfg!(feature = "delta"),
            Some("elasticsearch") => cfg!(feature = "elasticsearch"),
            Some("dynamodb") => cfg!(feature = "dynamodb"),
            Some("iceberg") => cfg!(feature = "iceberg"),
            Some("jdbc") => cfg!(feature = "jdbc"),
            Some("kafka") => cfg!(feature = "kafka"),
            Some("kinesis") => cfg!(feature = "kinesis"),
            Some("mysql") => cfg!(feature = "mysql-cdc"),
            Some("postgres") => cfg!(feature = "postgres-cdc"),
            _ => true,
        };
        let sources = [
            "datagen",
            "delta_source",
            "dynamodb_keys",
            "elasticsearch_keys",
            "faker",
            "file_source",
            "fleet",
            "iceberg_source",
            "jdbc_source",
            "kafka_source",
            "kinesis_source",
            "mqtt_source",
            "mysql_cdc_source",
            "nexmark",
            "postgres_cdc_source",
        ];
        assert_eq!(registry.source_kinds(), sources.into_iter().filter(is_there).collect::<Vec<_>>());
        let sinks = [
            "append_sink",
            "blackhole",
            "delta_sink",
            "dynamodb_sink",
            "elasticsearch_sink",
            "file_sink",
            "hash",
            "http_sink",
            "iceberg_sink",
            "jdbc_sink",
            "kafka_sink",
            "kinesis_sink",
            "print",
            "redis_sink",
        ];
        assert_eq!(registry.sink_kinds(), sinks.into_iter().filter(is_there).collect::<Vec<_>>());
    }
}
