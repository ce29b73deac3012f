//! The connector `iceberg`, with all its settings and options, and how a SQL table becomes settings.

use std::collections::{BTreeMap, BTreeSet};

use weir_connector_spec::Takes::{Boolean, Ignored, Refused, Text};
use weir_connector_spec::{
    Accepts, Connector, Draft, Kind, Result, Scan, Setting, SqlProblem, SqlTable, TableRules, option,
    setting, text,
};
use weir_core::Value;
use weir_formats::parquet::TableTypes;

use crate::{access_options, migrate, source_options, write_options};

/// The namespace of a table that names none.
pub const DEFAULT_DATABASE: &str = "default_database";
/// The setting which says that no option has named the namespace.
pub const IMPLIED_DATABASE: &str = "database_is_implied";

const TABLE: &[Setting] = &[
    setting("database", Text, "The table's namespace, with dots between its levels. SQL takes its database.")
        .or(DEFAULT_DATABASE)
        .sql("catalog-database"),
    setting(
        IMPLIED_DATABASE,
        Boolean,
        "Set by SQL: no option names `database`, so a restored job can keep `default_database`.",
    )
    .or("false")
    .internal(),
    setting("table", Text, "The table's name in the catalog. Required, except that SQL has its own name.")
        .sql("catalog-table"),
];

const OPTIONS: &[Setting] = &[
    option("catalog-name", Text, "Any name: it has no effect."),
    option("format-version", Text, "Only `2`."),
    option("write.format.default", Text, "Only `parquet`."),
    option("write-format", Text, "Only `parquet`."),
    option("base-namespace", Refused, "write all levels into `catalog-database`, with dots between them"),
    option("location", Refused, "create the table with another client, or let the catalog place it"),
    option("property-version", Ignored, ""),
];

/// Options of which Weir has one value, with what to do about others.
const FIXED: [(&str, &str, &str); 3] = [
    ("format-version", "2", "leave the option out"),
    ("write.format.default", "parquet", "leave the option out"),
    ("write-format", "parquet", "leave the option out"),
];

/// `iceberg_source`.
pub const SOURCE: Kind = Kind::new(
    "iceberg_source",
    &[weir_formats::options::SCHEMA, access_options::SETTINGS, TABLE, source_options::SETTINGS],
);
/// `iceberg_sink`.
pub const SINK: Kind = Kind::new(
    "iceberg_sink",
    &[access_options::SETTINGS, TABLE, crate::write_options::SETTINGS, TableTypes::SETTINGS],
)
.with_pending_output();

/// Tables of Apache Iceberg.
pub static ICEBERG: Connector = Connector {
    source: Some(&SOURCE),
    sink: Some(&SINK),
    options: &[access_options::OPTIONS, source_options::OPTIONS, write_options::OPTIONS, OPTIONS],
    is_keyed: true,
    tables: Some(&IcebergTables),
    ..Connector::new("iceberg", "Tables of Apache Iceberg, on a file system or in S3.")
};

struct IcebergTables;

impl TableRules for IcebergTables {
    fn looks_up_secrets(&self) -> bool {
        true
    }

    fn check(&self, table: &SqlTable<'_>) -> Result<()> {
        access_options::check(table)?;
        for (key, only, cure) in FIXED {
            if table.option(key).is_some_and(|value| !value.eq_ignore_ascii_case(only)) {
                return Err(table.wrong(key, format!("only '{only}' is supported: {cure}")));
            }
        }
        Ok(())
    }

    fn warnings(&self, table: &SqlTable<'_>) -> Vec<SqlProblem> {
        write_options::unused_metadata_path(table).into_iter().collect()
    }

    fn is_partitioned(&self, _table: &SqlTable<'_>) -> bool {
        true
    }

    fn has_partition_transforms(&self) -> bool {
        true
    }

    fn accepts(&self, table: &SqlTable<'_>) -> Accepts {
        match table.primary_key {
            [] => Accepts::NewRows(" unless it has a PRIMARY KEY"),
            _ => Accepts::Upserts,
        }
    }

    fn scan(&self, table: &SqlTable<'_>) -> Scan {
        Scan {
            is_bounded: !source_options::is_streaming(table),
            has_changes: false,
            has_watermark_per_row: source_options::is_streaming(table),
        }
    }

    fn source(&self, draft: &mut Draft<'_>, read: &BTreeSet<&str>) -> Result<()> {
        locate(draft);
        source_options::translate(draft);
        draft.set_schema(draft.table.columns_to_read(|name| read.contains(name), &[]));
        Ok(())
    }

    fn sink(&self, draft: &mut Draft<'_>, _is_bounded: bool) -> Result<()> {
        let table = draft.table;
        if table.option("branch").is_some_and(|branch| branch != "main") {
            return Err(table.wrong("branch", "the sink writes only to 'main': leave the option out"));
        }
        locate(draft);
        write_options::complete(draft);
        TableTypes::set_maps(draft);
        TableTypes::set_zoneless(draft);
        Ok(())
    }

    fn carry_over(&self, before: &BTreeMap<String, Value>, settings: &mut BTreeMap<String, Value>) {
        migrate::keep_default_namespace(before, settings);
    }
}

/// Sets what source and sink have in common.
fn locate(draft: &mut Draft<'_>) {
    access_options::translate(draft);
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
