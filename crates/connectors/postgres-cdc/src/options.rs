//! The connector `postgres-cdc`, with all its settings and options.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::Takes::{
    Boolean, Choice, Duration, Ignored, Integer, Refused, Structure, Text, Texts,
};
use weir_connector_spec::{
    Connector, Draft, Kind, Metadata, Result, Scan, Setting, SqlTable, SqlType, TableRules, option, setting,
};
use weir_core::Value;
use weir_formats::options::SCHEMA;
use weir_postgres::cdc::options::{
    CONNECT_TIMEOUT, KEY_BY_TABLE, PAGE_ROWS, SILENCE_TIMEOUT, TIME_ORDERED, TRUNCATE, scan, set_columns,
};
use weir_postgres::{LocalTimes, Padding, SslMode, TlsNames};

use crate::shards::may_be_pattern;

pub(crate) const TLS_NAMES: TlsNames = TlsNames {
    certificate: "root_certificate",
    sql_certificate: "debezium.database.sslrootcert",
    sql_mode: "debezium.database.sslmode",
};

const CONNECTION: &[Setting] = &[
    setting("hostname", Text, "The primary server.").in_sql().required(),
    setting("port", Integer(1, 65_535), "Its port.").in_sql().or("5432"),
    setting("username", Text, "A role with `REPLICATION` that may read the table.").in_sql().required(),
    setting("password", Text, "A reference, such as `${env:PG_PASSWORD}`.").in_sql().secret(),
    setting("database_name", Text, "The database.").in_sql().required(),
    setting("ssl_mode", Choice(SslMode::NAMES), "TLS: by default `verify-full` (loopback: `prefer`).")
        .sql(TLS_NAMES.sql_mode),
    setting("root_certificate", Text, "A PEM file with the server's authority; by default the system's.")
        .sql(TLS_NAMES.sql_certificate),
    CONNECT_TIMEOUT,
    SILENCE_TIMEOUT,
];

const READING: &[Setting] = &[
    setting("schema_name", Text, "The schema of the table, or a regular expression.").in_sql().or("public"),
    setting("table_name", Text, "The name of a table, or a regular expression for several.")
        .in_sql()
        .required(),
    setting("key", Texts, "The table's primary key. Needed for upserts, `op_ts` and `row_kind`."),
    setting(
        KEY_BY_TABLE,
        Boolean,
        "Set by SQL for patterns: columns with `schema_name` or `table_name` belong to the key.",
    )
    .or("false")
    .internal(),
    setting("unique_keys", Boolean, "Promises that no value of the key is ever in two tables of a pattern.")
        .in_sql()
        .or("false"),
    setting("metadata", Structure, "Further columns, as `name: op_ts`."),
    setting(
        "slot_name",
        Text,
        "The replication slot, created if missing. The sources of a job may share one.",
    )
    .sql("slot.name")
    .required(),
    setting("slot_failover", Boolean, "Marks the slot so that standbys get it, from PostgreSQL 17 on.")
        .sql("debezium.slot.failover")
        .or("false"),
    setting("temporary_slot", Boolean, "Uses a slot that ends with the reader instead, as a `SELECT` does.")
        .or("false"),
    setting(
        "create_publication",
        Choice(&["filtered", "all_tables", "disabled"]),
        "Unless it is `disabled`, Weir creates a missing publication, only for the tables that it reads.",
    )
    .sql("debezium.publication.autocreate.mode")
    .or("filtered"),
    setting(
        "publication",
        Text,
        "The publication, created if missing. By default it is named like the slot.",
    )
    .sql("debezium.publication.name"),
    setting(
        "changelog_mode",
        Choice(&["all", "upsert"]),
        "`all` retracts old rows, and needs `REPLICA IDENTITY FULL`. `upsert` replaces rows by their key.",
    )
    .in_sql()
    .or("all"),
    setting(
        "start",
        Choice(&["initial", "latest-offset", "committed-offset", "snapshot"]),
        "With a snapshot, after submission, where an existing slot stands, or only a snapshot.",
    )
    .sql("scan.startup.mode")
    .or("initial"),
    TRUNCATE,
    setting(
        "migrations",
        Choice(&["verify", "trust"]),
        "Whether Weir checks that a migration has kept all rows.",
    )
    .in_sql()
    .or("verify"),
    TIME_ORDERED,
    PAGE_ROWS,
    setting("segment_duration", Duration, "How long one transaction of the snapshot holds vacuum back.")
        .in_sql()
        .or("5 min"),
];

const PLUGINS: &[&str] =
    &["pgoutput", "decoderbufs", "wal2json", "wal2json_rds", "wal2json_streaming", "wal2json_rds_streaming"];

const OPTIONS: &[Setting] = &[
    option("decoding.plugin.name", Choice(PLUGINS), "Weir uses `pgoutput`, whichever is named."),
    option("scan.incremental.*", Ignored, ""),
    option("scan.snapshot.fetch.size", Ignored, ""),
    option("scan.lsn-commit.checkpoints-num-delay", Ignored, ""),
    option("scan.include-partitioned-tables.enabled", Ignored, "A partitioned table is always read as one."),
    option("chunk-meta.group.size", Ignored, ""),
    option("chunk-key.*", Ignored, ""),
    option("connect.max-retries", Ignored, ""),
    option("connect.pool.size", Ignored, ""),
    option("table-id.include-database", Ignored, ""),
    option("connection.pool.size", Ignored, ""),
    option("heartbeat.interval.ms", Ignored, ""),
    option("scan.read-changelog-as-append-only.enabled", Choice(&["false"]), "The table updates its rows."),
    option("scan.newly-added-table.enabled", Boolean, "New tables of a pattern are read either way."),
    option("debezium.plugin.name", Choice(PLUGINS), "As `decoding.plugin.name`."),
    option("debezium.slot.drop.on.stop", Choice(&["false"]), "The slot outlives its job."),
    option("debezium.heartbeat.interval.ms", Ignored, ""),
    option("debezium.max.*", Ignored, ""),
    option("debezium.poll.interval.ms", Ignored, ""),
    option("debezium.snapshot.fetch.size", Ignored, ""),
    option("debezium.slot.name", Refused, "write 'slot.name'"),
    option("debezium.snapshot.mode", Choice(&["initial"]), "`scan.startup.mode` chooses the others."),
    option("debezium.*", Refused, "Weir reads the slot without Debezium; leave the option out"),
];

const METADATA: &[Metadata] = &[
    Metadata::new("database_name", || SqlType::String, "The database."),
    Metadata::new("schema_name", || SqlType::String, "The schema."),
    Metadata::new("table_name", || SqlType::String, "The table."),
    Metadata::new("op_ts", || SqlType::TimestampLtz(6), "The time of the commit; 1970 for the snapshot."),
    Metadata::new("row_kind", || SqlType::String, "`+I`, `+U` or `-D`."),
];

/// The source.
pub const SOURCE: Kind =
    Kind::new("postgres_cdc_source", &[CONNECTION, SCHEMA, READING, LocalTimes::SETTINGS, Padding::SETTINGS]);

/// The connector.
pub const POSTGRES_CDC: Connector = Connector {
    source: Some(&SOURCE),
    options: &[OPTIONS],
    metadata: METADATA,
    tables: Some(&PostgresTables),
    ..Connector::new("postgres-cdc", "A table of PostgreSQL: a snapshot, then its changes.")
};

struct PostgresTables;

impl TableRules for PostgresTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn check(&self, table: &SqlTable<'_>) -> Result<()> {
        if table.option("changelog-mode").is_some_and(|mode| mode.eq_ignore_ascii_case("upsert")) {
            table.required_key("upserts replace rows by a key")?;
        }
        Ok(())
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        scan(table)
    }

    fn for_select(&self, settings: &mut BTreeMap<String, Value>) {
        settings.entry("temporary_slot".to_owned()).or_insert(Value::Bool(true));
    }

    fn carry_over(&self, before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
        if !before.contains_key(KEY_BY_TABLE) {
            settings.remove(KEY_BY_TABLE);
        }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        let table = draft.table;
        let mut names = ["schema-name", "table-name"].into_iter().filter_map(|key| table.option(key));
        set_columns(draft, read, names.any(may_be_pattern));
        Ok(())
    }
}
