//! Makes a table suit the sink of a job that starts: creates it, or adds columns.

use std::collections::BTreeSet;

use arrow_schema::Fields;
use iceberg::spec::{FormatVersion, NestedFieldRef, Transform};
use serde_json::{Value as Json, json};
use weir_connector_api::{OperatorError, Result};
use weir_core::data_type;
use weir_file_store::fit::column_risks;

use crate::catalog::{Catalog, METADATA_PATH_KEY, TRIES_MAX, Table};
use crate::columns;
use crate::partition::{self, Partitioner, is_avro_name};
use crate::sink_settings::SinkSettings;

/// The property of a table that Weir has created under the name that its script gave it.
pub const EXACT_KEY: &str = "weir.exact-namespace";

/// The table, once it has all columns of the input. All subtasks try this at the same time.
pub async fn establish(catalog: &Catalog, settings: &SinkSettings, input: &Fields) -> Result<Table> {
    for _ in 0..TRIES_MAX {
        let Some(table) = catalog.load().await? else {
            catalog.create(&creation(settings, input)?).await?;
            continue;
        };
        let added = new_columns(&table, settings, input)?;
        if added.is_empty() {
            return Ok(table);
        }
        let (metadata, mut last_id) = (&table.metadata, table.metadata.last_column_id());
        let requirements = vec![
            json!({ "type": "assert-current-schema-id", "current-schema-id": metadata.current_schema_id() }),
            json!({ "type": "assert-last-assigned-field-id", "last-assigned-field-id": last_id }),
        ];
        let added = columns::declared(&settings.types.of(&added), &mut last_id);
        let mut schema = json!(metadata.current_schema());
        let kept = schema["fields"].as_array().cloned().unwrap_or_default();
        schema["fields"] = [kept, added.map_err(OperatorError::internal)?].concat().into();
        schema["schema-id"] = json!(metadata.schemas_iter().map(|known| known.schema_id() + 1).max());
        let updates = vec![
            json!({ "action": "add-schema", "schema": schema, "last-column-id": last_id }),
            json!({ "action": "set-current-schema", "schema-id": -1 }),
        ];
        catalog.commit(&table, requirements, updates).await?;
    }
    match catalog.load().await? {
        Some(_) => Err(catalog.contended()),
        None => Err(settings.access.name.refused(
            "can be neither loaded nor created, as when a Hive table has that name: choose another",
        )),
    }
}

/// The request that creates the table.
pub fn creation(settings: &SinkSettings, input: &Fields) -> Result<Json> {
    let name = &settings.access.name;
    let mut fields = columns::declared(&settings.types.of(input), &mut 0).map_err(OperatorError::internal)?;
    let key = Vec::from_iter(settings.primary_key.iter().filter_map(|column| input.find(column)));
    let mut identifiers = Vec::new();
    if key.iter().all(|(_, of)| !of.data_type().is_nested() && !of.data_type().is_floating()) {
        for (index, _) in key {
            fields[index]["required"] = true.into();
            identifiers.push(fields[index]["id"].clone());
        }
    }
    let mut partitioning = Vec::new();
    for (id, item) in (1000..).zip(&settings.partition_by) {
        let (transform, column) = partition::declared(item, input)
            .map_err(|reason| name.refused(format!("cannot be created: {reason}")))?;
        let source = input.find(column).map(|(index, _)| &fields[index]["id"]);
        let own = match transform {
            Transform::Identity => column.to_owned(),
            Transform::Bucket(count) => format!("{column}_bucket_{count}"),
            Transform::Truncate(width) => format!("{column}_trunc_{width}"),
            unit => format!("{column}_{unit}"),
        };
        let is_free = own == column || input.find(&own).is_none();
        let own = if is_free && is_avro_name(&own) { own } else { format!("partition_{id}") };
        partitioning
            .push(json!({ "source-id": source, "field-id": id, "name": own, "transform": transform }));
    }
    let mut properties = settings.properties.clone();
    if settings.has_unused_metadata_path() {
        properties.remove(METADATA_PATH_KEY);
    }
    properties.insert("format-version".into(), "2".into());
    properties.insert(EXACT_KEY.into(), "true".into());
    Ok(json!({
        "name": name.table,
        "schema": { "type": "struct", "schema-id": 0, "fields": fields, "identifier-field-ids": identifiers },
        "partition-spec": { "spec-id": 0, "fields": partitioning },
        "stage-create": false,
        "properties": properties,
    }))
}

/// The table property by which a new row replaces that of its key.
pub const UPSERTS_KEY: &str = "write.upsert.enabled";

/// Whether this value of [`UPSERTS_KEY`] turns it on.
pub fn is_on(value: Option<&str>) -> bool {
    value.is_some_and(|is| is.eq_ignore_ascii_case("true"))
}

/// The names of the table's identifier fields, in the order of their ids.
pub fn identifiers(table: &Table) -> Vec<&str> {
    let schema = table.metadata.current_schema();
    let ids = BTreeSet::from_iter(schema.identifier_field_ids());
    ids.into_iter().filter_map(|id| schema.name_by_field_id(id)).collect()
}

/// Checks that a sink without a key may append. The way in which it writes is fixed at submission.
pub fn check_appends(table: Option<&Table>, settings: &SinkSettings) -> Result<()> {
    // A stored plan of Weir 0.1 has no key, and does not show that its script has turned upserts off.
    let table = table.filter(|of| !settings.primary_key.is_empty() || of.property(EXACT_KEY).is_some());
    let reason = match settings.upserts {
        Some(true) if settings.primary_key.is_empty() => {
            "is to get upserts, and has no key: declare a PRIMARY KEY (in YAML 'primary_key')"
        }
        None if is_on(table.and_then(|table| table.property(UPSERTS_KEY))) => {
            "asks for upserts by 'write.upsert.enabled', and the job was submitted to append, so a key could \
             get several rows: submit it again from its checkpoint"
        }
        _ => return Ok(()),
    };
    Err(settings
        .access
        .name
        .refused(format!("{reason}, or set 'upsert-enabled' = 'false' if no key repeats")))
}

/// Checks that the sink knows the table's format.
pub fn check_version(table: &Table) -> Result<()> {
    match table.metadata.format_version() {
        FormatVersion::V2 => Ok(()),
        FormatVersion::V1 => Err(table.name.refused("has format version 1: set its 'format-version' to 2")),
        _ => Err(table.name.refused("has format version 3, whose row lineage Weir does not write")),
    }
}

/// The columns of the input that the table lacks.
///
/// **Errors**: `iceberg-table` for all that adding columns does not cure.
pub fn new_columns(table: &Table, settings: &SinkSettings, input: &Fields) -> Result<Fields> {
    check_version(table)?;
    check_partitioning(table, &settings.partition_by, input)?;
    let columns = table.metadata.current_schema().as_struct();
    for column in columns.fields() {
        let (name, has) = (&column.name, &column.field_type);
        let reason = match input.find(name).map(|(_, field)| field.data_type()) {
            None if column.required => format!("needs a value in its column '{name}': add that to the sink"),
            Some(written) if !columns::holds(has, written) => format!(
                "has the column '{name}' as {has}, and the sink writes {}: cast it, or give it a new name",
                data_type::name(written)
            ),
            _ => continue,
        };
        return Err(table.name.refused(reason));
    }
    let added = input.iter().filter(|field| columns.field_by_name(field.name()).is_none());
    for name in added.clone().map(|field| field.name()) {
        // Engines that ignore case could read neither of the two.
        let is_alike = |column: &&NestedFieldRef| column.name.to_lowercase() == name.to_lowercase();
        if let Some(column) = columns.fields().iter().find(is_alike) {
            return Err(table.name.refused(format!("spells '{name}' as '{}': do the same", column.name)));
        }
    }
    Ok(added.cloned().collect())
}

fn check_partitioning(table: &Table, declared: &[String], input: &Fields) -> Result<()> {
    let (schema, spec) = (table.metadata.current_schema(), table.metadata.default_partition_spec());
    Partitioner::new(spec, schema).map_err(|reason| table.name.refused(reason))?;
    let fields = spec.fields().iter().filter(|field| field.transform != Transform::Void);
    let has =
        Vec::from_iter(fields.filter_map(|of| Some((of.transform, schema.name_by_field_id(of.source_id)?))));
    if declared.is_empty()
        || declared.iter().flat_map(|item| partition::declared(item, input)).eq(has.clone())
    {
        return Ok(());
    }
    let has = Vec::from_iter(has.into_iter().map(|(transform, column)| spelled(transform, column)));
    Err(table.name.refused(format!(
        "is partitioned by ({}), and the sink by ({}): declare no partitions, to get those of the table",
        has.join(", "),
        declared.join(", ")
    )))
}

/// A field of a partitioning as `PARTITIONED BY` has it.
pub fn spelled(transform: Transform, column: &str) -> String {
    match transform {
        Transform::Identity => column.to_owned(),
        Transform::Bucket(count) => format!("bucket({count}, {column})"),
        Transform::Truncate(width) => format!("truncate({width}, {column})"),
        unit => format!("{unit}({column})"),
    }
}

/// What a person should know before the sink writes to this table.
pub fn risks(table: &Table, input: &Fields, added: &Fields) -> Vec<String> {
    let columns = table.metadata.current_schema().as_struct().fields().iter();
    let unwritten = columns.map(|column| column.name.as_str()).filter(|name| input.find(name).is_none());
    let added = Vec::from_iter(added.iter().map(|field| field.name().as_str()));
    column_risks(&table.name, &added, &Vec::from_iter(unwritten))
}

/// What the sink declares in another way than the table, which it does not change.
pub fn differences(table: &Table, settings: &SinkSettings, key: &[String]) -> Vec<String> {
    let (name, identifiers, mut all) = (&table.name, identifiers(table), Vec::new());
    let is_same = key.len() == identifiers.len() && key.iter().all(|of| identifiers.contains(&of.as_str()));
    if !is_same && !key.is_empty() && !identifiers.is_empty() {
        let (identifiers, key) = (identifiers.join(", "), key.join(", "));
        all.push(format!(
            "{name} has the identifier fields ({identifiers}), and the sink upserts by ({key})"
        ));
    }
    let other = settings
        .properties
        .iter()
        .filter(|(key, value)| *key != UPSERTS_KEY && table.property(key) != Some(value));
    let other = Vec::from_iter(other.map(|(key, _)| key.as_str())).join(", ");
    all.extend((!other.is_empty()).then(|| format!("{name} exists, and keeps its own values for: {other}")));
    all
}
