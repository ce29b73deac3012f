//! Makes a table suit the sink of a job that starts: creates it, or adds columns. Every call blocks.

use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{Fields, Schema};
use delta_kernel::table_features::TableFeature;
use serde_json::{Value as Json, json};
use uuid::Uuid;
use weir_connector_api::{OperatorError, Result};
use weir_file_store::fit::column_risks;

use crate::columns::{self, Access, type_name};
use crate::commit::{TRIES_MAX, contended};
use crate::settings::SinkSettings;
use crate::store::Store;
use crate::version::{self, FILE_RETENTION, Version};

const RETENTIONS: [&str; 2] = ["delta.deletedFileRetentionDuration", "delta.logRetentionDuration"];

/// The newest version, once it has all columns of the input. All subtasks try this at the same time.
pub fn establish(
    store: &Arc<Store>,
    settings: &SinkSettings,
    input: &Schema,
    now_ms: i64,
) -> Result<Version> {
    for _ in 0..TRIES_MAX {
        let (number, operation, actions) = match Version::newest(store)? {
            None => (0, "CREATE TABLE", creation(settings, input, now_ms)?),
            Some(version) => match change(&version, settings, input)? {
                None => return Ok(version),
                Some(action) => (version.number() + 1, "ALTER TABLE", vec![action]),
            },
        };
        version::commit(store, number, (operation, now_ms), &actions)?;
    }
    Err(contended(store))
}

fn creation(settings: &SinkSettings, input: &Schema, now_ms: i64) -> Result<Vec<Json>> {
    let typed = settings.types.of(input.fields());
    let fields = columns::declared(&typed).map_err(OperatorError::internal)?;
    let mut metadata = json!({
        "id": Uuid::new_v4().to_string(),
        "format": { "provider": "parquet", "options": {} },
        "schemaString": json!({ "type": "struct", "fields": fields }).to_string(),
        "partitionColumns": settings.partition_by,
        "createdTime": now_ms,
        "configuration": {},
    });
    set_retention(&mut metadata, settings.retention.unwrap_or(FILE_RETENTION));
    let mut features = Vec::from_iter(typed.iter().any(columns::has_zoneless).then_some("timestampNtz"));
    if !settings.key.is_empty() {
        metadata["configuration"]["delta.enableDeletionVectors"] = json!("true");
        features.push("deletionVectors");
    }
    let protocol = match features.is_empty() {
        // Such a table stays open to the oldest readers.
        true => json!({ "minReaderVersion": 1, "minWriterVersion": 2 }),
        false => json!({
            "minReaderVersion": 3,
            "minWriterVersion": 7,
            "readerFeatures": features,
            "writerFeatures": features,
        }),
    };
    Ok(vec![json!({ "protocol": protocol }), json!({ "metaData": metadata })])
}

fn set_retention(metadata: &mut Json, retention: Duration) {
    for property in RETENTIONS {
        metadata["configuration"][property] = json!(format!("interval {} seconds", retention.as_secs()));
    }
}

/// The action that makes an existing table suit the sink, if one is needed.
///
/// **Errors**: `delta-table` for all that adding columns does not cure.
pub fn change(version: &Version, settings: &SinkSettings, input: &Schema) -> Result<Option<Json>> {
    version.check_writable()?;
    if !settings.key.is_empty() {
        version.check_upserts()?;
    }
    let added = settings.types.of(&new_columns(version, settings, input)?);
    if added.iter().any(columns::has_zoneless)
        && !version.has_feature(&TableFeature::TimestampWithoutTimezone)
    {
        return Err(version.store.refused(
            "takes no times without a zone: run ALTER TABLE ... SET TBLPROPERTIES \
             ('delta.feature.timestampNtz' = 'supported') in another client",
        ));
    }
    let before = json!(version.metadata());
    let mut metadata = before.clone();
    if !added.is_empty() {
        let mut schema: Json = serde_json::from_str(version.metadata().schema_string())
            .map_err(|error| version.store.failed("read the schema", &error))?;
        let added = columns::declared(&added).map_err(OperatorError::internal)?;
        if let Some(fields) = schema["fields"].as_array_mut() {
            fields.extend(added);
        }
        metadata["schemaString"] = json!(schema.to_string());
    }
    settings.retention.into_iter().for_each(|retention| set_retention(&mut metadata, retention));
    Ok((metadata != before).then(|| json!({ "metaData": metadata })))
}

fn new_columns(version: &Version, settings: &SinkSettings, input: &Schema) -> Result<Fields> {
    let (table, partition_by) = (version.schema()?, version.metadata().partition_columns());
    let refused = |reason: String| Err(version.store.refused(reason));
    let is_same = partition_by.len() == settings.partition_by.len()
        && partition_by.iter().zip(&settings.partition_by).all(|(one, two)| columns::is_same(one, two));
    if !is_same && !settings.partition_by.is_empty() {
        return refused(format!(
            "is partitioned by ({}), and the sink by ({}): declare those of the table, or write to a new one",
            partition_by.join(", "),
            settings.partition_by.join(", ")
        ));
    }
    for column in table.fields() {
        let (name, is_partition) = (column.name(), partition_by.contains(column.name()));
        let given = columns::position(input.fields(), name).map(|index| input.field(index).data_type());
        match given {
            None if is_partition || !column.is_nullable() => {
                return refused(format!("needs a value in its column '{name}': add that to the sink"));
            }
            Some(given) if !columns::fits(given, column.data_type(), Access::Write) => {
                let (has, given) = (type_name(column.data_type()), type_name(given));
                return refused(format!(
                    "has the column '{name}' as {has}, and the sink writes {given}: cast it, or give it a \
                     new name"
                ));
            }
            Some(_) if is_partition && !columns::can_partition(column.data_type()) => {
                let of = type_name(column.data_type());
                return refused(format!("is partitioned by '{name}', and Weir writes no partitions of {of}"));
            }
            _ => {}
        }
    }
    let fields = input.fields().iter();
    Ok(fields.filter(|field| columns::position(table.fields(), field.name()).is_none()).cloned().collect())
}

/// What a person should know before the sink writes to this table.
pub fn risks(version: &Version, input: &Schema) -> Result<Vec<String>> {
    let table = version.schema()?;
    let name = format!("the Delta table '{}'", version.store.name);
    Ok(column_risks(name, &missing_names(input, &table), &missing_names(&table, input)))
}

fn missing_names<'a>(from: &'a Schema, within: &Schema) -> Vec<&'a str> {
    let names = from.fields().iter().map(|field| field.name().as_str());
    names.filter(|name| columns::position(within.fields(), name).is_none()).collect()
}
