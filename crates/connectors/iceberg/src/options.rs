//! The connector `iceberg`, with all its settings and options, and how a SQL table becomes settings.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::Takes::{Boolean, Ignored, Integer, Refused, Text, Texts};
use weir_connector_spec::{
    Connector, Draft, Kind, Result, Scan, Setting, SqlTable, TableRules, option, setting, text, texts,
};
use weir_core::Value;
use weir_formats::parquet::TableTypes;

/// The namespace of a table that names none.
pub const DEFAULT_DATABASE: &str = "default_database";
/// The setting which says that no option has named the namespace.
pub const IMPLIED_DATABASE: &str = "database_is_implied";

const TABLE: &[Setting] = &[
    setting("uri", Text, "The REST catalog, such as `https://catalog.example.com/api`.").required().in_sql(),
    setting("warehouse", Text, "Which of its warehouses the catalog is to use.").in_sql(),
    setting("database", Text, "The table's namespace, with dots between its levels. SQL takes its database.")
        .or(DEFAULT_DATABASE)
        .sql("catalog-database"),
    setting(
        IMPLIED_DATABASE,
        Boolean,
        "Lets an earlier table of this name in `default_database` stand in. SQL sets it.",
    )
    .or("false"),
    setting("table", Text, "The table's name in the catalog. Required, except that SQL has its own name.")
        .sql("catalog-table"),
    setting("token", Text, "A bearer token, as a reference such as `${env:CATALOG_TOKEN}`.")
        .in_sql()
        .secret(),
    setting("credential", Text, "A reference to `id:secret` of an OAuth2 client.").in_sql().secret(),
    setting("oauth2_server_uri", Text, "Where that client gets tokens; by default from the catalog.")
        .in_sql(),
    setting("scope", Text, "The scope that it asks for.").or("catalog").in_sql(),
    setting("access_key_id", Text, "A reference to the id of a key for S3; by default that of the process.")
        .sql("s3.access-key-id")
        .secret(),
    setting("secret_access_key", Text, "A reference to its secret.").sql("s3.secret-access-key").secret(),
    setting("s3.*", Text, "How a bucket is reached; by default as the job's keys say."),
];

const READING: &[Setting] = &[
    setting("snapshot_id", Integer(i64::MIN, i64::MAX), "The snapshot to read; by default the current one.")
        .in_sql(),
    setting(
        "as_of_timestamp_ms",
        Integer(0, i64::MAX),
        "Reads the snapshot that was current then, in milliseconds since 1970.",
    )
    .sql("as-of-timestamp"),
    setting("branch", Text, "Reads the newest snapshot of this branch.").in_sql(),
    setting("tag", Text, "Reads the snapshot with this tag.").in_sql(),
    setting("time_ordered", Boolean, "Declares that the files follow each other in event time.")
        .or("false")
        .in_sql(),
];

const WRITING: &[Setting] = &[
    setting("partition_by", Texts, "The partition columns; by default the partitioning that the table has."),
    setting("upsert_enabled", Boolean, "Only `false`, which appends to a table that asks for upserts.")
        .in_sql(),
    setting(
        "ignore_rollbacks",
        Boolean,
        "Goes on without the published rows of a rolled back or replaced table.",
    )
    .or("false")
    .in_sql(),
    setting("maintenance", Boolean, "Merges the sink's manifests, and expires its old snapshots.")
        .or("true")
        .in_sql(),
];

const WHOLE_SNAPSHOTS: &str =
    "a source reads one whole snapshot; to follow a table, use the connector `delta`";
const NO_UPSERTS: &str = "Only `false`: the sink appends. For upserts, use the connector `delta`.";

const OPTIONS: &[Setting] = &[
    option("catalog-type", Text, "Only `rest`, which is the default."),
    option("catalog-impl", Text, "Only `org.apache.iceberg.rest.RESTCatalog`."),
    option("catalog-name", Text, "Any name: it has no effect."),
    option("format-version", Text, "Only `2`."),
    option("write.format.default", Text, "Only `parquet`."),
    option("write-format", Text, "Only `parquet`."),
    option("streaming", Boolean, "Only `false`. To follow a table, use the connector `delta`."),
    option("write.upsert.enabled", Boolean, NO_UPSERTS),
    option("overwrite-enabled", Refused, "the sink appends; to replace rows, use the connector `delta`"),
    option("starting-strategy", Refused, WHOLE_SNAPSHOTS),
    option("start-*", Refused, WHOLE_SNAPSHOTS),
    option("end-*", Refused, WHOLE_SNAPSHOTS),
    option("base-namespace", Refused, "write all levels into `catalog-database`, with dots between them"),
    option("location", Refused, "create the table with another client, or let the catalog place it"),
    option("s3.endpoint", Text, "The address of an S3 service other than Amazon's."),
    option("s3.region", Text, "The bucket's region."),
    option("s3.path-style-access", Boolean, "Whether the bucket is named in the path, and not in the host."),
    option("s3.allow-http", Boolean, "Allows an endpoint without TLS."),
    option("client.region", Text, "The same as `s3.region`, which wins."),
    option("io-impl", Ignored, ""),
    option("property-version", Ignored, ""),
    option("cache-enabled", Ignored, ""),
    option("cache.expiration-interval-ms", Ignored, ""),
    option("monitor-interval", Ignored, ""),
    option("split-*", Ignored, ""),
    option("write.distribution-mode", Ignored, ""),
    option("write.target-file-size-bytes", Ignored, ""),
    option("write.parquet.*", Ignored, ""),
];

/// Options of which Weir has one value, with what to do about others.
const FIXED: [(&str, &str, &str); 8] = [
    ("catalog-type", "rest", "put a REST catalog in front of this one, and give its address as 'uri'"),
    ("catalog-impl", "org.apache.iceberg.rest.RESTCatalog", "give the address of a REST catalog as 'uri'"),
    ("format-version", "2", "leave the option out"),
    ("write.format.default", "parquet", "leave the option out"),
    ("write-format", "parquet", "leave the option out"),
    ("streaming", "false", "to follow a table, use 'connector' = 'delta' with 'mode' = 'streaming'"),
    ("write.upsert.enabled", "false", "for upserts, use 'connector' = 'delta' with a PRIMARY KEY"),
    ("upsert-enabled", "false", "for upserts, use 'connector' = 'delta' with a PRIMARY KEY"),
];

/// `iceberg_source`.
pub const SOURCE: Kind = Kind::new("iceberg_source", &[weir_formats::options::SCHEMA, TABLE, READING]);
/// `iceberg_sink`.
pub const SINK: Kind =
    Kind::new("iceberg_sink", &[TABLE, WRITING, TableTypes::SETTINGS]).with_pending_output();

/// Tables of Apache Iceberg.
pub static ICEBERG: Connector = Connector {
    source: Some(&SOURCE),
    sink: Some(&SINK),
    options: &[OPTIONS],
    tables: Some(&IcebergTables),
    ..Connector::new("iceberg", "Tables of Apache Iceberg in a REST catalog, on a file system or in S3.")
};

struct IcebergTables;

impl TableRules for IcebergTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn check(&self, table: &SqlTable<'_>) -> Result<()> {
        for (key, only, cure) in FIXED {
            if table.option(key).is_some_and(|value| !value.eq_ignore_ascii_case(only)) {
                return Err(table.wrong(key, format!("only '{only}' is supported: {cure}")));
            }
        }
        Ok(())
    }

    fn is_partitioned(&self, _table: &SqlTable<'_>) -> bool {
        true
    }

    fn scan(&self, _table: &SqlTable<'_>) -> Scan {
        Scan { is_bounded: true, has_changes: false, has_watermark_per_row: true }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        locate(draft);
        draft.set_schema(draft.table.columns_to_read(|name| read.contains(name), &[]));
        Ok(())
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        let table = draft.table;
        if table.option("branch").is_some_and(|branch| branch != "main") {
            return Err(table.wrong("branch", "the sink writes only to 'main': leave the option out"));
        }
        locate(draft);
        if !table.partitioned_by.is_empty() {
            draft.set("partition_by", texts(table.partitioned_by));
        }
        TableTypes::set_maps(draft);
        TableTypes::set_zoneless(draft);
        Ok(())
    }

    fn carry_over(&self, before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
        let had_default = before.get("database").is_none_or(|name| name.as_text() == Some(DEFAULT_DATABASE));
        if had_default && settings.remove(IMPLIED_DATABASE) == Some(Value::Bool(true)) {
            settings.remove("database");
        }
    }
}

/// Sets what source and sink have in common.
fn locate(draft: &mut Draft<'_>) {
    if let Some(region) = draft.table.option("client.region") {
        draft.put("client.region", &["s3.region"], text(region));
    }
    for key in weir_s3::options::KEYS {
        if let Some(value) = draft.table.option(key) {
            draft.put(key, &[key], text(value));
        }
    }
    if !draft.settings.contains_key("table") {
        draft.set("table", text(draft.table.own_name));
    }
    if let Some(database) = database_of(draft.table).filter(|_| !draft.settings.contains_key("database")) {
        draft.set("database", text(database));
        draft.set(IMPLIED_DATABASE, Value::Bool(true));
    }
}

/// The database of a table in SQL, unless it is the one that a session or a cluster begins with.
fn database_of<'a>(table: &SqlTable<'a>) -> Option<&'a str> {
    let qualifier = table.name.strip_suffix(table.own_name)?.strip_suffix('.')?;
    qualifier.rsplit('.').next().filter(|name| *name != DEFAULT_DATABASE && qualifier != "cluster.default")
}
