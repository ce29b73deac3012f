//! The connector `mqtt`: its settings, and its SQL tables.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::Takes::{Choice, Duration, Structure, Text, Texts};
use weir_connector_spec::{
    Column, Connector, Draft, Kind, Metadata, RecordPart, Result, Scan, Setting, SqlTable, SqlType,
    TableRules, option, setting,
};
use weir_core::Value;
use weir_formats::{options, table as formats};

use crate::filter;

const CONNECTION: &[Setting] = &[
    setting("url", Text, "The broker: `mqtt://HOST:1883`, or `mqtts://HOST:8883` for TLS.")
        .in_sql()
        .required(),
    setting("user", Text, "The name of the login.").sql("username"),
    setting("password", Text, "A reference, such as `${env:MQTT_PASSWORD}`.").in_sql().secret(),
    setting("certificate", Text, "For TLS: a file with the broker's authority; by default the system's.")
        .in_sql(),
    setting("client_certificate", Text, "For TLS: a PEM file with the certificate that the job shows.")
        .in_sql(),
    setting("client_key", Text, "A PEM file with the private key of `client_certificate`.").in_sql(),
    setting("keep_alive", Duration, "A connection that is silent for so long is made anew.")
        .in_sql()
        .or("30 s"),
];

const READING: &[Setting] = &[
    setting("topic", Texts, "One or more topics, which may have the wildcards `+` and `#`.")
        .in_sql()
        .required(),
    setting("format", Text, "The format of the messages.").or("json"),
    setting("client_id", Text, "The name of the session. By default each new job draws one, and keeps it.")
        .in_sql(),
    setting(
        "session",
        Choice(&["persistent", "temporary"]),
        "A `temporary` one needs no checkpoints, and misses what comes while the job is not connected.",
    )
    .in_sql()
    .or("persistent"),
    setting("session_expiry", Duration, "How long the broker keeps the session of a job that is away.")
        .in_sql()
        .or("7 d"),
    setting("lost_session", Choice(&["fail", "continue"]), "What follows if the broker has lost it.")
        .in_sql()
        .or("fail"),
    setting("metadata", Structure, "Columns of metadata, such as `{device: topic}`."),
];

/// `mqtt_source`.
pub const SOURCE: Kind = Kind::new("mqtt_source", &[CONNECTION, READING, options::SCHEMA]);

/// Topics of a broker.
pub const MQTT: Connector = Connector {
    source: Some(&SOURCE),
    options: &[&[option("format", Text, "The format of the messages.").required()]],
    formats: options::OF_MESSAGES,
    metadata: &[Metadata::new("topic", || SqlType::String, "The topic that the message was published to.")],
    tables: Some(&MqttTables),
    ..Connector::new("mqtt", "Topics of an MQTT 5 broker.")
};

struct MqttTables;

impl TableRules for MqttTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn is_base64(&self, table: &SqlTable<'_>, column: &Column) -> bool {
        column.sql_type == SqlType::Bytes && formats::is_text(table, RecordPart::Value)
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        Scan { has_changes: formats::has_changes(table), ..Scan::default() }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let table = draft.table;
        let columns = formats::columns_to_read(table, |name| read.contains(name), &[]);
        let fields = Vec::from_iter(table.columns.iter().map(|column| (column.name.as_str(), *column)));
        formats::set_for_reading(draft, RecordPart::Value)?;
        formats::set_read_schema(draft, RecordPart::Value, &fields);
        formats::set_removed_columns(draft, &columns);
        formats::keep_units_of(draft, &columns);
        draft.set_schema(&columns);
        Ok(())
    }

    fn for_select(&self, settings: &mut BTreeMap<String, Value>) {
        only_watch(settings);
    }
}

/// Makes the settings those of a source that takes no message away from a job.
pub(crate) fn only_watch(settings: &mut BTreeMap<String, Value>) {
    settings.insert("session".to_owned(), "temporary".into());
    if let Some(topics) = settings.get_mut("topic") {
        *topics = filter::outside_groups(topics);
    }
}
