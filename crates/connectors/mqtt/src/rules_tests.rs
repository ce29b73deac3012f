//! The rules that every source keeps, with Mosquitto and paho-mqtt.

use weir_testkit::MqttBroker;
use weir_testkit::rules::{FaultySetup, History, Migration, Outcome, RefusedUpdate, SourceCheck, Values};
use weir_testkit::source_contract::SettingsMap;

use crate::MqttSource;
use crate::tests::{make_session, settings};

weir_testkit::source_rules!(mqtt_source {
    values: published_by_paho,
    migration: restart_and_new_field,
    refused_update: unreadable_update,
    faulty_setup: no_login,
    history: lost_session,
});

const INSERT: &str = r#"{"op":"c","after":{"n":1.5}}"#;

/// The settings of a session in which this message waits.
async fn waiting(broker: &MqttBroker, format: &str, message: &str) -> SettingsMap {
    let settings =
        settings(broker, &[("client_id", "job"), ("schema", "n DECIMAL(3,2)"), ("format", format)]);
    make_session(&settings).await;
    broker.publish(&[("trucks/Ł", message)]);
    settings
}

async fn published_by_paho() -> Values {
    let broker = MqttBroker::start();
    SourceCheck::new(&MqttSource, waiting(&broker, "json", "{\n\"n\": 1.25\n}").await).values(&["1.25"]).await
}

async fn restart_and_new_field() -> Migration {
    let mut broker = MqttBroker::start();
    let check = SourceCheck::new(&MqttSource, waiting(&broker, "debezium-json", INSERT).await);
    let migrate = async || {
        broker.start_again();
        broker.publish(&[("trucks/1", r#"{"op":"u","before":{"n":1.5},"after":{"new":1,"n":2}}"#)]);
    };
    check.migration(1, migrate, &["1.50,1", "2.00,2"]).await
}

async fn unreadable_update() -> RefusedUpdate {
    let broker = MqttBroker::start();
    let check = SourceCheck::new(&MqttSource, waiting(&broker, "debezium-json", INSERT).await);
    let update = r#"{"op":"u","before":{"n":1.5},"after":{"n":1000}}"#;
    check.refused_update(1, async || broker.publish(&[("trucks/1", update)])).await
}

async fn no_login() -> FaultySetup {
    let broker = MqttBroker::start_with("allow_anonymous false");
    SourceCheck::new(&MqttSource, settings(&broker, &[])).faulty_setup("refuses the login").await
}

async fn lost_session() -> History {
    let mut broker = MqttBroker::start();
    let check = SourceCheck::new(&MqttSource, waiting(&broker, "json", "{}").await);
    check.history(1, async || broker.start_empty(), Outcome::Stops("has not kept the session")).await
}
