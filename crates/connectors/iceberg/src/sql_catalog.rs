//! `CREATE CATALOG` of the type `iceberg`. Databases are namespaces, and tables are those of the connector,
//! whose rules judge all options and definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use arrow_schema::{Field, Fields, Schema};
use async_trait::async_trait;
use iceberg::spec::{PrimitiveType, TableMetadata, TableMetadataBuilder, Transform, Type};
use serde_json::Value as Json;
use weir_connector_api::catalog::{CatalogFactory, CatalogTable, Properties, TableCatalog};
use weir_connector_api::places::Places;
use weir_connector_api::{OperatorError, Result, job_files};
use weir_connector_spec::Takes::{Ignored, Text};
use weir_connector_spec::{
    Column, Connectors, Draft, Groups, Options, Position, Setting, SqlProblem, SqlTable, SqlType, check,
    option, written_secret,
};
use weir_core::{Settings, Value};

use crate::access::Access;
use crate::catalog::{Backend, Catalog};
use crate::definition::{self, UPSERTS_KEY, is_on};
use crate::error::{CATALOG, TableName};
use crate::options::{ICEBERG, SINK};
use crate::sink_settings::SinkSettings;
use crate::store::local_path;
use crate::{access_options, directory, places, source_options, write_options};

const BASE: &str = "base-namespace";
const OWN: &[Setting] =
    &[option(BASE, Text, "The namespace that has the databases, with dots between levels.")];
/// The properties of a new table that the connector may have to refuse.
const JUDGED: [&str; 3] = ["format-version", "overwrite-enabled", "write.format.default"];

/// Opens Iceberg catalogs for SQL.
#[derive(Debug, Default)]
pub struct IcebergCatalogs;

impl CatalogFactory for IcebergCatalogs {
    fn kind(&self) -> &'static str {
        "iceberg"
    }

    fn options(&self) -> Groups {
        &[access_options::SETTINGS, access_options::OPTIONS, OWN]
    }

    fn open(&self, given: &Properties) -> Result<Box<dyn TableCatalog>> {
        let passed = [access_options::SETTINGS, access_options::OPTIONS];
        let mut options =
            Properties::from_iter(given.clone().into_iter().filter(|(key, _)| has(&passed, key)));
        options.insert("connector".to_owned(), ICEBERG.name.to_owned());
        let (settings, _) =
            sink_of("t", &CatalogTable { options: options.clone(), ..CatalogTable::default() })?;
        let access = SinkSettings::of(&settings).access;
        if let Some(path) = local_path(&access.uri).filter(|_| access.is_directory) {
            job_files::check_value(&path.into())?;
        }
        if !access.is_directory {
            // As in Flink.
            options.entry("vended-first".to_owned()).or_insert_with(|| "true".to_owned());
        }
        let base = given.get(BASE).map_or(Ok(Vec::new()), |base| levels(base))?;
        Ok(Box::new(SqlCatalog { options, settings, access, base }))
    }
}

/// Whether one of these settings is this option, and has an effect.
fn has(groups: &[&[Setting]], key: &str) -> bool {
    let is_it = |of: &&Setting| of.sql_name().is_some_and(|name| check::matches(&name, key));
    groups.iter().copied().flatten().find(is_it).is_some_and(|of| of.takes != Ignored)
}

fn wrong(reason: impl Display) -> OperatorError {
    OperatorError::user(CATALOG, written_secret::hidden(&reason.to_string()))
}

fn levels(namespace: &str) -> Result<Vec<String>> {
    let levels = Vec::from_iter(namespace.split('.').map(str::to_owned));
    if levels.iter().any(String::is_empty) {
        return Err(wrong(format!(
            "'{namespace}' is no namespace: write names with single dots between them"
        )));
    }
    Ok(levels)
}

/// The checked settings of a sink that writes this table, and its input.
fn sink_of(name: &str, declared: &CatalogTable) -> Result<(BTreeMap<String, Value>, Fields)> {
    let (mut connectors, position) = (Connectors::default(), Position::default());
    connectors.add(&ICEBERG);
    let options: Options =
        declared.options.clone().into_iter().map(|(key, of)| (key, (of, position))).collect();
    let mut table = SqlTable {
        name,
        own_name: name,
        position,
        columns: declared.columns.iter().collect(),
        metadata: Vec::new(),
        primary_key: &declared.primary_key,
        partitioned_by: &declared.partitioned_by,
        options: &options,
        connectors: &connectors,
        read_yaml: |text| Ok(text.into()),
    };
    let options = check::in_declared_case(&table);
    table.options = &options;
    let refused = |of: SqlProblem| wrong(of.reason.trim_start_matches(&format!("table '{name}', ")));
    check::check(&table).0.into_iter().try_for_each(|problem| Err(refused(problem)))?;
    let mut draft = Draft::new(&table, SINK).map_err(refused)?;
    table.rules().sink(&mut draft, false).map_err(refused)?;
    let input =
        Fields::from_iter(table.columns.iter().map(|of| Field::new(&of.name, of.sql_type.arrow(), true)));
    let settings = Settings::new("", &draft.settings);
    SinkSettings::read(&settings).check_input(&settings, &Schema::new(input.clone()));
    if let Some(problem) = settings.finish().first() {
        let key = draft.origins.get(&problem.field).unwrap_or(&problem.field);
        return Err(wrong(format!("'{key}': {}", problem.reason)));
    }
    Ok((draft.settings, input))
}

struct SqlCatalog {
    /// Those that all its tables have, and the settings that they give.
    options: Properties,
    settings: BTreeMap<String, Value>,
    access: Access,
    base: Vec<String>,
}

impl SqlCatalog {
    async fn connect(&self) -> Result<Arc<dyn Backend>> {
        Ok(Catalog::connect(&self.access).await?.backend)
    }

    fn namespace(&self, database: &str) -> Result<Vec<String>> {
        Ok([self.base.clone(), levels(database)?].concat())
    }

    fn name(&self, database: &str, table: &str) -> Result<TableName> {
        if matches!(table, "" | "." | "..") {
            return Err(wrong(format!("'{table}' cannot name a table: choose another name")));
        }
        Ok(TableName { namespace: self.namespace(database)?, table: table.to_owned() })
    }

    /// As in Flink, a property with the name of an option of reading or writing is that option's default.
    fn options_of(&self, name: &TableName, properties: &Properties) -> Properties {
        let mut options = properties.clone();
        options.retain(|key, _| has(&[source_options::SETTINGS, write_options::SETTINGS], key));
        options.extend(self.options.clone());
        options.insert("catalog-database".to_owned(), name.namespace.join("."));
        options.insert("catalog-table".to_owned(), name.table.clone());
        if is_on(properties.get(UPSERTS_KEY).map(String::as_str)) {
            options.insert(UPSERTS_KEY.to_owned(), "true".to_owned());
        }
        options
    }

    /// The request that creates a table.
    fn creation(&self, name: &TableName, table: &CatalogTable) -> Result<Json> {
        let mut options = self.options_of(name, &table.properties);
        options
            .extend(table.properties.clone().into_iter().filter(|(key, _)| JUDGED.contains(&key.as_str())));
        let (settings, input) = sink_of(&name.table, &CatalogTable { options, ..table.clone() })?;
        let (mut properties, primary_key) = (table.properties.clone(), table.primary_key.clone());
        let location = properties.remove("location");
        let settings = SinkSettings { properties, primary_key, ..SinkSettings::of(&settings) };
        let mut request = definition::creation(&settings, &input)?;
        if request["schema"]["identifier-field-ids"].as_array().map_or(0, Vec::len) < table.primary_key.len()
        {
            return Err(name.refused("cannot have floating-point or nested columns in its PRIMARY KEY"));
        }
        for (index, column) in table.columns.iter().enumerate() {
            let field = &mut request["schema"]["fields"][index];
            field["required"] = (!column.is_nullable || field["required"] == true).into();
            if let Some(comment) = table.column_comments.get(&column.name) {
                field["doc"] = comment.as_str().into();
            }
        }
        if let Some(location) = location {
            if self.access.is_directory {
                return Err(name.refused("has its place in the warehouse: leave 'location' out"));
            }
            request["location"] = location.into();
        }
        Ok(request)
    }

    fn described(&self, name: &TableName, metadata: &TableMetadata) -> CatalogTable {
        let (schema, mut table) = (metadata.current_schema(), CatalogTable::default());
        let key = BTreeSet::from_iter(schema.identifier_field_ids());
        for field in schema.as_struct().fields() {
            let (name, sql_type) = (field.name.clone(), sql_type(&field.field_type));
            table.column_comments.extend(field.doc.clone().map(|comment| (name.clone(), comment)));
            table.primary_key.extend(key.contains(&field.id).then(|| name.clone()));
            table.columns.push(Column { name, sql_type, is_nullable: !field.required });
        }
        // SQL cannot name nested fields in either list, and a part of a list would mean something else.
        if table.primary_key.len() < key.len() {
            table.primary_key.clear();
        }
        let fields = metadata.default_partition_spec().fields().iter();
        let partitions = fields.filter(|field| field.transform != Transform::Void).map(|field| {
            let column = &schema.as_struct().field_by_id(field.source_id)?.name;
            (field.transform != Transform::Unknown).then(|| definition::spelled(field.transform, column))
        });
        table.partitioned_by = partitions.collect::<Option<_>>().unwrap_or_default();
        table
            .properties
            .extend(metadata.properties().clone().into_iter().filter(|(key, _)| !key.starts_with("weir.")));
        table.options = self.options_of(name, &table.properties);
        table
    }
}

fn sql_type(of: &Type) -> SqlType {
    match of {
        Type::Struct(of) => {
            SqlType::Row(of.fields().iter().map(|of| (of.name.clone(), sql_type(&of.field_type))).collect())
        }
        Type::List(of) => SqlType::Array(Box::new(sql_type(&of.element_field.field_type))),
        Type::Map(of) => {
            SqlType::map(&sql_type(&of.key_field.field_type), &sql_type(&of.value_field.field_type))
        }
        Type::Primitive(of) => match of {
            PrimitiveType::Boolean => SqlType::Boolean,
            PrimitiveType::Int => SqlType::Int,
            PrimitiveType::Long => SqlType::BigInt,
            PrimitiveType::Float => SqlType::Float,
            PrimitiveType::Double => SqlType::Double,
            PrimitiveType::Decimal { precision, scale } => SqlType::Decimal(*precision as u8, *scale as u8),
            PrimitiveType::Date => SqlType::Date,
            PrimitiveType::Time => SqlType::Time(6),
            // Only a query that reads a column of nanoseconds is refused.
            PrimitiveType::Timestamp | PrimitiveType::TimestampNs => SqlType::Timestamp(6),
            PrimitiveType::Timestamptz | PrimitiveType::TimestamptzNs => SqlType::TimestampLtz(6),
            PrimitiveType::String => SqlType::String,
            PrimitiveType::Uuid | PrimitiveType::Fixed(_) | PrimitiveType::Binary => SqlType::Bytes,
        },
    }
}

#[async_trait]
impl TableCatalog for SqlCatalog {
    fn places(&self) -> Places {
        places::of(&Settings::new("", &self.settings))
    }

    async fn databases(&self) -> Result<Vec<String>> {
        self.connect().await?.namespaces(&self.base).await
    }

    async fn database(&self, database: &str) -> Result<Option<Properties>> {
        self.connect().await?.namespace(&self.namespace(database)?).await
    }

    async fn tables(&self, database: &str) -> Result<Vec<String>> {
        self.connect().await?.tables(&self.namespace(database)?).await
    }

    async fn table(&self, database: &str, name: &str) -> Result<Option<CatalogTable>> {
        let name = self.name(database, name)?;
        Ok(self.connect().await?.load(&name).await?.map(|table| self.described(&name, &table.metadata)))
    }

    fn is_read_only(&self) -> bool {
        false
    }

    fn planned_table(&self, database: &str, name: &str, table: &CatalogTable) -> Result<CatalogTable> {
        let name = self.name(database, name)?;
        let built = directory::first_version(self.creation(&name, table)?, "/planned".to_owned());
        let built = built.and_then(TableMetadataBuilder::build);
        let built = built.map_err(|error| name.refused("cannot be created").because(error))?;
        Ok(self.described(&name, &built.metadata))
    }

    async fn create_database(&self, database: &str, properties: &Properties) -> Result<bool> {
        self.connect().await?.create_namespace(&self.namespace(database)?, properties).await
    }

    async fn drop_database(&self, database: &str) -> Result<bool> {
        self.connect().await?.drop_namespace(&self.namespace(database)?).await
    }

    async fn create_table(&self, database: &str, name: &str, table: &CatalogTable) -> Result<bool> {
        let name = self.name(database, name)?;
        self.connect().await?.create(&name, &self.creation(&name, table)?).await
    }

    async fn drop_table(&self, database: &str, name: &str) -> Result<bool> {
        self.connect().await?.drop_table(&self.name(database, name)?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_the_release_before_give_no_properties() {
        for key in [UPSERTS_KEY, "upsert-enabled"] {
            let options = [
                ("connector", "iceberg"),
                ("uri", "https://catalog.invalid"),
                (key, "FALSE"),
                ("write.distribution-mode", "hash"),
                ("write.parquet.compression-codec", "gzip"),
                ("write.target-file-size-bytes", "9"),
            ];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let (settings, _) = sink_of("t", &CatalogTable { options, ..CatalogTable::default() }).unwrap();
            assert_eq!(Vec::from_iter(settings.keys()), ["table", "upsert_enabled", "uri"]);
            assert_eq!(SinkSettings::of(&settings).upserts, Some(false));
        }
    }
}
