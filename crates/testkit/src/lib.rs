//! Test tools that several crates share: a fake clock, rows as short text, a recording output, a script
//! runner for operators, a check that operators survive a restore at any point, an in-memory write-ahead log,
//! an S3 server, a Kafka broker, a Redis server, databases, a schema registry, an Iceberg catalog, proxies
//! that inject faults, and the contract tests of sources and sinks. It is only a dev-dependency and must not
//! know the coordinator, the worker or any concrete operator.
//!
//! Everything here panics with an explanation when a test uses it wrongly or when an operator breaks its
//! contract.

pub mod aws_emulator;
pub mod clock;
pub mod cloud_emulator;
pub mod factories;
pub mod fault_proxy;
pub mod form;
pub mod iceberg_catalog;
pub mod kafka_broker;
pub mod kafka_proxy;
pub mod kafka_tokens;
pub mod mariadb_server;
pub mod mirror_maker;
pub mod mqtt_broker;
pub mod pgbouncer;
pub mod postgres_server;
pub mod python;
pub mod recorder;
pub mod redis_server;
pub mod registry_server;
pub mod replay_contract;
pub mod request_proxy;
pub mod restore_check;
pub mod rows;
pub mod rules;
pub mod s3_server;
pub mod schema_registry;
pub mod script;
pub mod search_server;
#[allow(missing_docs, reason = "its types are described as wholes")]
pub mod sink_contract;
pub mod sink_log;
#[allow(missing_docs, reason = "its types are described as wholes")]
pub mod source_contract;

pub use aws_emulator::AwsEmulator;
pub use clock::FakeClock;
pub use cloud_emulator::CloudEmulator;
pub use factories::{TestSink, TestSource};
pub use fault_proxy::{Fault, FaultProxy};
pub use form::{cases, quick_or_long};
pub use iceberg_catalog::IcebergCatalog;
pub use kafka_broker::KafkaBroker;
pub use kafka_proxy::KafkaProxy;
pub use mariadb_server::MariaDbServer;
pub use mqtt_broker::MqttBroker;
pub use pgbouncer::PgBouncer;
pub use postgres_server::PostgresServer;
pub use recorder::{Recorded, Recorder};
pub use redis_server::RedisServer;
pub use registry_server::RegistryServer;
pub use restore_check::{RestoreCheck, RowDistribution};
pub use rows::{header, micros, print_rows, read_rows, schema, seconds};
pub use s3_server::S3Server;
pub use schema_registry::SchemaRegistry;
pub use script::{Event, Runner, context, events};
pub use search_server::SearchServer;
pub use sink_log::MemoryLog;
pub use weir_connector_api::SystemClock;
pub use weir_launcher::{ports, reserved_address};
