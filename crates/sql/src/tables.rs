//! Turns the declaration of a table into sources and sinks of a job graph, with its computed columns, its
//! watermark, and the changes that its sink accepts. It must not know a connector: it asks the description.

mod secrets;
mod sink;
mod source;

use std::collections::BTreeMap;

pub use sink::{
    SINK_RESULTS, SinkRows, check_overwrite, drop_unnamed_columns, key_of_newest_rows, result_version, sink,
    sink_of_partition, written_columns,
};
pub use source::{CLOCK, LookupTable, NEEDED_PARTITIONS, RANDOM, lookup, skips_rows, source};
pub use weir_connector_spec::OwnTable;
use weir_connector_spec::check::SET_BY_WEIR;
use weir_connector_spec::written_secret::{CARRIED, written};
use weir_connector_spec::{Draft, MetadataColumn, Scan, SqlTable};
use weir_graph::limits::PARALLELISM_MAX;

use crate::catalog::{Origin, Table, TableColumn};
use crate::job::JobBuilder;
use crate::problem::{Position, Result, SqlProblem};
use crate::scalar::{self, Scalar};
use crate::sql_type::{Column, SqlType};

/// The table as its connector sees it.
fn declared(table: &Table) -> SqlTable<'_> {
    let physical = table.columns.iter().filter(|of| matches!(of.origin, Origin::Physical));
    SqlTable {
        name: &table.name,
        own_name: &table.own_name,
        position: table.position,
        columns: physical.map(|of| &of.column).collect(),
        metadata: table.columns.iter().filter_map(metadata).collect(),
        primary_key: &table.primary_key,
        partitioned_by: &table.partitioned_by,
        options: &table.options,
        connectors: &table.connectors,
        read_yaml: |text| {
            weir_graph::document::read_value(text, "").map_err(|problems| {
                problems.first().map_or("expected YAML or JSON", |problem| problem.reason.as_str()).to_owned()
            })
        },
    }
}

fn metadata(TableColumn { column, origin }: &TableColumn) -> Option<MetadataColumn<'_>> {
    let Origin::Metadata { key, is_virtual } = origin else { return None };
    Some(MetadataColumn { column, key, is_virtual: *is_virtual })
}

/// A table that cannot be read is refused for that, and not because it might be unbounded.
fn scan(table: &SqlTable<'_>) -> Scan {
    match table.connector().is_ok_and(|connector| connector.source.is_some()) {
        true => table.rules().scan(table),
        false => Scan { is_bounded: true, ..Scan::default() },
    }
}

/// Whether the table updates its rows when it is read.
pub fn source_changes(table: &Table) -> bool {
    scan(&declared(table)).has_changes
}

/// Whether reading the table comes to an end.
pub fn is_bounded(table: &Table) -> bool {
    scan(&declared(table)).is_bounded
}

/// Whether rows of the table can be looked up by a key.
pub fn is_lookup(table: &Table) -> bool {
    declared(table).connector().is_ok_and(|connector| connector.lookup.is_some())
}

/// The columns by which alone rows of the table can be looked up; `None` if any will do.
pub fn lookup_key(table: &Table) -> Result<Option<Vec<String>>> {
    let table = declared(table);
    match table.rules().own_key(&table) {
        Some(key) => Ok(Some(key)),
        None => Ok(table.rules().lookup_key(&table)?.map(<[String]>::to_vec)),
    }
}

/// What the connector of a table says about its columns, if it has any of its own.
pub fn own_table(table: &Table) -> Result<Option<OwnTable>> {
    let table = declared(table);
    table.rules().own_table(&table)
}

/// Whether the source of a table declares a setting.
pub fn source_takes(table: &Table, setting: &str) -> bool {
    let source = declared(table).connector().ok().and_then(|connector| connector.source);
    source.is_some_and(|kind| kind.has(setting))
}

/// Checks the options of a table. Returns the problems, and warnings of options without an effect.
pub fn check(table: &Table) -> (Vec<SqlProblem>, Vec<SqlProblem>) {
    let (mut problems, mut warnings) = weir_connector_spec::check::check(&declared(table));
    secrets::check(&declared(table), &mut problems, &mut warnings);
    problems.extend(result_version(table).err());
    (problems, warnings)
}

/// The table with the newest names of its options, and with choices in the case in which they are listed.
/// Its secrets are references.
pub fn in_usual_spelling(mut table: Table) -> Table {
    weir_connector_spec::check::rename_older(&mut table.options);
    table.options = weir_connector_spec::check::in_declared_case(&declared(&table));
    table.options = secrets::wrapped(&declared(&table));
    table
}

/// The table with the options of a hint in the place of its own.
///
/// **Errors**: the first option that the table cannot have.
pub fn with_options(
    table: &Table,
    options: impl IntoIterator<Item = (String, (String, Position))>,
) -> Result<Table> {
    let mut hinted = table.clone();
    hinted.options.extend(options);
    let hinted = in_usual_spelling(hinted);
    match check(&hinted).0.into_iter().next().or_else(|| overruled_fact(table, &hinted)) {
        Some(problem) => Err(problem),
        None => Ok(hinted),
    }
}

/// Refuses a hint that switches off an internal option, such as the check of a type that a catalog guessed.
fn overruled_fact(table: &Table, hinted: &Table) -> Option<SqlProblem> {
    let is_true = |of: &Table, key: &str| {
        of.options.get(key).is_some_and(|(value, _)| value.eq_ignore_ascii_case("true"))
    };
    let is_internal = |key: &str| {
        weir_connector_spec::check::declared(&declared(hinted), key).is_some_and(|of| of.is_internal)
    };
    let key =
        table.options.keys().find(|key| is_true(table, key) && !is_true(hinted, key) && is_internal(key))?;
    Some(declared(hinted).wrong(key, format!("{SET_BY_WEIR}, or declare the table with your own types")))
}

/// As [`with_options`], for hints whose place the caller gives to a problem.
fn with_hints(table: &Table, hints: &BTreeMap<String, String>) -> Result<Table> {
    with_options(table, hints.iter().map(|(key, value)| (key.clone(), (value.clone(), Position::default()))))
}

/// Adds an operator to a job, and returns its uid.
fn add(mut draft: Draft<'_>, role: &str, inputs: &[&str], job: &mut JobBuilder) -> Result<String> {
    draft.copy_own(role)?;
    let table = draft.table;
    let settings = draft.settings.iter().map(|(name, value)| (name.as_str(), value.clone()));
    let uid = job.add((table.name, table.position), draft.kind.name, inputs, settings);
    for (setting, key) in draft.origins {
        let problem = table.wrong(&key, "").or_at(table.position);
        job.origins.insert((uid.clone(), setting), (problem.reason, problem.position));
    }
    job.origins.insert((uid.clone(), String::new()), (format!("table '{}': ", table.name), table.position));
    Ok(uid)
}

/// Gives operators the parallelism that an option asks for.
fn set_parallelism(table: &SqlTable<'_>, key: &str, job: &mut JobBuilder, first: usize) -> Result<()> {
    let Some(value) = table.option(key) else { return Ok(()) };
    let count = value.parse().ok().filter(|count| (1..=PARALLELISM_MAX).contains(count));
    let count = count.ok_or_else(|| table.wrong(key, format!("expected 1 to {PARALLELISM_MAX}")))?;
    job.operators.iter_mut().skip(first).for_each(|operator| operator.parallelism = Some(count));
    Ok(())
}

/// The value of a column as another type: one is the declared, the other that of the connector.
fn retyped(table: &SqlTable<'_>, column: &Column, value: Scalar, to: &SqlType, zone: &str) -> Result<Scalar> {
    // The column of a map is an array of its entries.
    if matches!(
        (&value.sql_type, to),
        (SqlType::Array(_), SqlType::Map(..)) | (SqlType::Map(..), SqlType::Array(_))
    ) {
        let template = format!("sql_cast({{}}, '{}')", to.graph_name());
        return Ok(Scalar::template(&template, &[&value], to.clone(), true));
    }
    scalar::cast(value, to, zone)
        .map_err(|problem| table.refused(format!("column '{}': {}", column.name, problem.reason)))
}

/// Whether the value of an option must not be shown. A reference to a secret is none itself.
pub fn is_secret(table: &Table, key: &str) -> bool {
    let table = declared(table);
    let is_declared = weir_connector_spec::check::is_secret(&table, key);
    let value = table.option(key).unwrap_or_default();
    let is_known = |key: &str| weir_connector_spec::check::declared(&table, key).is_some();
    // A table is kept with wrong options: a misspelled password, or the address of another database.
    let may_be = is_known("connector") && !is_known(key) || value.to_lowercase().contains("password=");
    (is_declared || may_be) && !is_reference(value) || is_secret_option(key, value, false)
}

/// Whether an option writes a secret out. To Kafka, the id of a key is the name of a user.
pub(crate) fn writes_secret(key: &str, value: &str) -> bool {
    !key.ends_with("sasl.aws.access.key.id") && !written(key, value).is_empty()
}

/// The key whose value functions read as their parameters.
pub(crate) const JOB_PARAMETERS: &str = "pipeline.global-job-parameters";

/// Whether a key has the parameters of functions, and one of them names a secret.
pub(crate) fn has_secret_parameter(key: &str, value: &str) -> bool {
    let signs = ["passw", "passphrase", "pwd", "secret", "token:", "apikey", "accesskey", "credential"];
    key == JOB_PARAMETERS && {
        let plain = value.to_lowercase().replace(['-', '_', '.', ' ', '"', '\''], "");
        signs.iter().any(|sign| plain.contains(sign))
    }
}

fn is_reference(value: &str) -> bool {
    value.starts_with("${") && value.find('}') == Some(value.len() - 1)
}

/// As [`is_secret`], without a table. The address of a webhook is a secret, whatever it looks like.
pub fn is_secret_option(key: &str, value: &str, is_webhook: bool) -> bool {
    const SIGNS: [&str; 12] = [
        "password",
        "pwd",
        "passphrase",
        "secret",
        "token",
        "user-info",
        "jaas",
        ".pem",
        "credentials",
        "headers",
        "body",
        "api",
    ];
    let name = key.to_lowercase();
    let logins = value.matches('@').count() - usize::from(weir_core::buckets::names_azure_container(value));
    let has_login = value.contains("://") && logins > 0;
    let is_address = has_login || name.ends_with("url") && (value.contains(['@', '?']) || is_webhook);
    let has_sign = |text: &str| SIGNS.iter().any(|sign| text.contains(sign));
    let is_map_with_sign = value.starts_with('{') && has_sign(&value.to_lowercase());
    let is_written = value.contains(CARRIED) || writes_secret(key, value) || has_secret_parameter(key, value);
    is_written
        || !is_reference(value)
            && (is_address || has_sign(&name) || name.starts_with("header.") || is_map_with_sign)
}
