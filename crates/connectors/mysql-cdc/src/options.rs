//! The connector `mysql-cdc`, with all its settings and options.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_jdbc::mysql_client::Url;
use weir_connector_spec::Takes::{
    Boolean, Choice, Duration, Ignored, Integer, Refused, Structure, Text, Texts,
};
use weir_connector_spec::time_zone::{TIME_ZONE, ZONE_IS_IMPLIED};
use weir_connector_spec::{
    Connector, Draft, Kind, Metadata, Result, Scan, Setting, SqlTable, SqlType, TableRules, option, setting,
    text,
};
use weir_core::{FeatureLevel, Value};
use weir_formats::options::SCHEMA;
use weir_postgres::cdc::options::{
    CONNECT_TIMEOUT, KEY_BY_TABLE, PAGE_ROWS, SILENCE_TIMEOUT, TIME_ORDERED, TRUNCATE, scan, set_columns,
};
use weir_postgres::{LocalTimes, SslMode};

/// The mark by which `LIKE` says that a catalog has guessed the type `BOOLEAN`.
pub const STRICT_BY_DEFAULT: &str = "strict_booleans_by_default";
/// The coordinator sets it to false in a job whose state may have geometries in hexadecimal.
pub const JSON_GEOMETRIES: &str = "json_geometries";
/// A setting of earlier releases.
pub const STRICT_BOOLEANS: &str = "strict_booleans";

const CONNECTION: &[Setting] = &[
    setting("hostname", Text, "The server.").in_sql().required(),
    setting("port", Integer(1, 65_535), "Its port.").in_sql().or("3306"),
    setting("username", Text, "A user that may replicate, and read the table.").in_sql().required(),
    setting("password", Text, "The password, or a reference such as `${env:DB_PASSWORD}`.").in_sql().secret(),
    setting("ssl_mode", Choice(SslMode::NAMES), "TLS: by default `verify-full` (loopback: `prefer`).")
        .in_sql(),
    setting("certificate", Text, "For TLS: a PEM file with the server's authority.").in_sql(),
    CONNECT_TIMEOUT,
    SILENCE_TIMEOUT,
];

const READING: &[Setting] = &[
    setting("database_name", Text, "The database: a name or a regular expression.").in_sql().required(),
    setting("table_name", Text, "The tables, likewise, also those that are created later.")
        .in_sql()
        .required(),
    setting("key", Texts, "The table's primary key. Needed for `op_ts` and `row_kind`."),
    setting(
        KEY_BY_TABLE,
        Boolean,
        "Set by SQL for patterns: columns with `database_name` or `table_name` belong to the key.",
    )
    .or("false")
    .internal(),
    setting("unique_keys", Boolean, "Promises that no value of the key is in two tables of a pattern.")
        .in_sql()
        .or("false"),
    setting("metadata", Structure, "Further columns, as `name: op_ts`."),
    setting(
        "start",
        Choice(&["initial", "latest-offset", "earliest-offset", "specific-offset", "timestamp", "snapshot"]),
        "With a snapshot, after submission, with the oldest log, at a point or time, or only a snapshot.",
    )
    .sql("scan.startup.mode")
    .or("initial"),
    setting("start_gtids", Text, "For `specific-offset`: the transactions to leave out.")
        .sql("scan.startup.specific-offset.gtid-set"),
    setting("start_file", Text, "For `specific-offset` without `start_gtids`: a file of the log.")
        .sql("scan.startup.specific-offset.file"),
    setting("start_offset", Integer(4, 4_294_967_295), "Where a transaction begins in that file.")
        .sql("scan.startup.specific-offset.pos")
        .or("4"),
    setting("start_timestamp", Integer(0, i64::MAX), "For `timestamp`: milliseconds since 1970.")
        .sql("scan.startup.timestamp-millis")
        .since(FeatureLevel::V0_4),
    TRUNCATE,
    setting(
        "migrations",
        Choice(&["verify", "trust"]),
        "Whether the job looks for changes that were not logged as rows, and stops at them.",
    )
    .in_sql()
    .or("verify"),
    setting("verify_interval", Duration, "The time between two scans that look for unlogged writes.")
        .in_sql()
        .or("24 h"),
    setting(
        "cascades",
        Choice(&["fail", "ignore"]),
        "Whether the job looks for what foreign keys change outside the log, and stops at it.",
    )
    .in_sql()
    .or("fail"),
    setting(
        "log_filters",
        Choice(&["fail", "ignore"]),
        "Whether a server that logs only some databases is refused.",
    )
    .in_sql()
    .or("fail"),
    setting(STRICT_BOOLEANS, Ignored, "Only a `BOOLEAN` that a catalog has guessed must be 0 or 1.").in_sql(),
    setting(STRICT_BY_DEFAULT, Boolean, "Set by `LIKE`: a catalog has guessed the type `BOOLEAN`.")
        .in_sql()
        .or("false")
        .internal(),
    setting(JSON_GEOMETRIES, Ignored, ""),
    TIME_ORDERED,
    PAGE_ROWS,
    setting("segment_duration", Duration, "How long one transaction of the snapshot lasts.")
        .in_sql()
        .or("5 min"),
];

const OPTIONS: &[Setting] = &[
    option("server-time-zone", Text, "The zone of local times, in place of the session's."),
    option("server-id", Ignored, ""),
    option("jdbc.properties.*", Text, "Those for TLS set `ssl_mode`; the others have no effect."),
    option("scan.incremental.*", Ignored, ""),
    option("scan.snapshot.fetch.size", Ignored, ""),
    option("scan.newly-added-table.enabled", Ignored, ""),
    option("scan.parse.online.schema.changes.enabled", Ignored, ""),
    option("scan.read-changelog-as-append-only.enabled", Choice(&["false"]), "The table updates its rows."),
    option("chunk-meta.group.size", Ignored, ""),
    option("chunk-key.*", Ignored, ""),
    option("split-key.*", Ignored, ""),
    option("connect.max-retries", Ignored, ""),
    option("connection.pool.size", Ignored, ""),
    option("heartbeat.interval", Ignored, ""),
    option(
        "debezium.snapshot.mode",
        Choice(&["initial", "schema_only", "no_data", "never"]),
        "Without `scan.startup.mode`: `never` is `earliest-offset`, the two before it are `latest-offset`.",
    ),
    option("debezium.heartbeat.interval.ms", Ignored, ""),
    option("debezium.max.*", Ignored, ""),
    option("debezium.min.row.count.to.stream.results", Ignored, ""),
    option("debezium.poll.interval.ms", Ignored, ""),
    option("debezium.snapshot.fetch.size", Ignored, ""),
    option("debezium.*", Refused, "Weir reads the log without Debezium; leave the option out"),
];

const METADATA: &[Metadata] = &[
    Metadata::new("database_name", || SqlType::String, "The database."),
    Metadata::new("table_name", || SqlType::String, "The table."),
    Metadata::new("op_ts", || SqlType::TimestampLtz(6), "The time of the commit; 1970 for the snapshot."),
    Metadata::new("row_kind", || SqlType::String, "`+I`, `+U` or `-D`."),
];

/// The source.
pub const SOURCE: Kind = Kind::new("mysql_cdc_source", &[CONNECTION, SCHEMA, READING, LocalTimes::SETTINGS]);

/// The connector.
pub const MYSQL_CDC: Connector = Connector {
    source: Some(&SOURCE),
    options: &[OPTIONS],
    metadata: METADATA,
    tables: Some(&MysqlTables),
    ..Connector::new("mysql-cdc", "A table of MySQL: a snapshot, then its changes.")
};

/// The options that Flink hands to Java's driver, read as `jdbc` reads them in a URL.
fn driver_options(table: &SqlTable<'_>) -> Result<Url> {
    let tls = ["useSSL", "requireSSL", "verifyServerCertificate", "sslMode"];
    let tls = tls.map(|name| (format!("jdbc.properties.{name}"), name));
    // What they mean depends on whether the host is loopback.
    let is_loopback = table.option("hostname").map(SslMode::default_for) == Some(SslMode::Prefer);
    let mut url = format!("mysql://{}/database?", if is_loopback { "localhost" } else { "host" });
    for (key, name) in tls.into_iter().chain([("server-time-zone".to_owned(), "serverTimezone")]) {
        if let Some(value) = table.option(&key) {
            url += &format!("{name}={value}&");
            Url::parse(&url).map_err(|reason| table.wrong(&key, reason))?;
        }
    }
    Url::parse(&url).map_err(|reason| table.refused(reason))
}

struct MysqlTables;

impl TableRules for MysqlTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn check(&self, table: &SqlTable<'_>) -> Result<()> {
        driver_options(table).map(drop)
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        scan(table)
    }

    fn carry_over(&self, before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
        if !before.contains_key(KEY_BY_TABLE) {
            settings.remove(KEY_BY_TABLE);
        }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let table = draft.table;
        let mut names = ["database-name", "table-name"].into_iter().filter_map(|key| table.option(key));
        set_columns(draft, read, names.any(|name| name.contains(['.', '[', '|', '?', '*', '+', '\\'])));
        let url = driver_options(table)?;
        if let Some(zone) = &url.zone {
            draft.set(TIME_ZONE.name, text(zone));
            draft.set_time_zone(zone);
            draft.settings.remove(ZONE_IS_IMPLIED.name);
        }
        if let Some(mode) = SslMode::NAMES.iter().find(|name| SslMode::parse(name) == url.ssl_mode) {
            draft.settings.entry("ssl_mode".to_owned()).or_insert_with(|| text(*mode));
        }
        let start = match table.option("debezium.snapshot.mode").map(str::to_ascii_lowercase).as_deref() {
            None | Some("initial") => return Ok(()),
            Some("never") => "earliest-offset",
            Some(_) => "latest-offset",
        };
        draft.settings.entry("start".to_owned()).or_insert_with(|| text(start));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_source_gets_no_default_that_it_lacked() {
        let new = BTreeMap::from([(KEY_BY_TABLE.to_owned(), Value::Bool(true))]);
        for before in [BTreeMap::new(), new.clone()] {
            let mut settings = new.clone();
            MysqlTables.carry_over(&before, &mut settings);
            assert_eq!(settings, before);
        }
    }
}
