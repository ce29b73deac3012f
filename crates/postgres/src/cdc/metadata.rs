//! The columns that a change has besides its row, and the schema of both (pure).

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef};
use weir_core::batch::{CHANGE_COLUMN, change_field, event_time_type};
use weir_core::{Changes, RowKeys, Settings, Value};

/// What a change has besides its row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetadataField {
    /// The name of its database.
    Database,
    /// The name of its schema, in a server that has those.
    Schema,
    /// The name of its table.
    Table,
    /// The time of its commit.
    CommitTime,
    /// Its kind.
    Kind,
}

/// The columns after those of the table, with their names.
#[derive(Clone, Debug)]
pub struct MetadataColumns(Vec<(String, MetadataField)>);

impl MetadataColumns {
    /// Reads the setting `metadata`, whose values must be `known`, and records its problems.
    pub fn read(settings: &Settings<'_>, known: &[&'static str]) -> MetadataColumns {
        let Some(metadata) = settings.nested("metadata") else { return MetadataColumns(Vec::new()) };
        let read = |column: &String| {
            let field = match metadata.choice(column, known)? {
                "database_name" => MetadataField::Database,
                "schema_name" => MetadataField::Schema,
                "table_name" => MetadataField::Table,
                "op_ts" => MetadataField::CommitTime,
                _ => MetadataField::Kind,
            };
            Some((column.clone(), field))
        };
        let names = settings.get("metadata").and_then(Value::as_map).into_iter().flat_map(BTreeMap::keys);
        let columns = names.filter_map(read).collect();
        settings.absorb(metadata.finish());
        MetadataColumns(columns)
    }

    /// Records a problem for each column of the key that the `declared` ones lack, and for each taken name.
    pub fn check_names(&self, settings: &Settings<'_>, declared: &Fields, key: &[String]) {
        for column in key.iter().filter(|column| declared.find(column).is_none()) {
            settings.problem("key", format!("the schema has no column '{column}'"));
        }
        for (column, _) in &self.0 {
            if column == CHANGE_COLUMN || declared.find(column).is_some() {
                settings.problem(&format!("metadata.{column}"), "the schema has a column of this name");
            }
        }
    }

    /// What the columns hold, in their order.
    pub fn fields(&self) -> impl Iterator<Item = MetadataField> {
        self.0.iter().map(|(_, field)| *field)
    }

    /// Whether a column holds this.
    pub fn contains(&self, field: MetadataField) -> bool {
        self.fields().any(|known| known == field)
    }

    /// A column that rules retractions out: a row cannot be retracted with the time and the kind that it came
    /// with.
    pub fn varying_column(&self) -> Option<&str> {
        let varies = |field: &MetadataField| matches!(field, MetadataField::CommitTime | MetadataField::Kind);
        self.0.iter().find(|(_, field)| varies(field)).map(|(column, _)| column.as_str())
    }

    /// The declared key, with the columns of those `table_names` that are read, which tell tables apart.
    pub fn row_keys(&self, key: &[String], table_names: &[MetadataField]) -> RowKeys {
        let names = self.0.iter().filter(|(_, field)| table_names.contains(field));
        let columns = Vec::from_iter(key.iter().chain(names.map(|(column, _)| column)).cloned());
        if key.is_empty() { RowKeys::default() } else { RowKeys::one(&columns) }
    }

    /// The `declared` columns, then these, and then the kind of the change if the source emits `changes`.
    pub fn schema(&self, declared: &Fields, changes: Option<Changes>) -> SchemaRef {
        let further = self.0.iter().map(|(column, field)| match field {
            MetadataField::CommitTime => Field::new(column, event_time_type(), true),
            _ => Field::new(column, DataType::Utf8, true),
        });
        let further = further.chain(changes.is_some().then(change_field)).map(Arc::new);
        let schema = Schema::new(declared.iter().cloned().chain(further).collect::<Fields>());
        match changes {
            Some(changes) => changes.annotate(&schema),
            None => Arc::new(schema),
        }
    }
}
