//! Answers the planner with the real expressions, and with connectors that only have a schema. The test feeds
//! the sources and reads the sink itself.

use std::sync::Arc;

use arrow_schema::{Field, Schema};
use weir_core::batch::change_field;
use weir_core::error::report;
use weir_core::{
    Changes, Inserts, OrderItem, RowKeys, Settings, SinkInput, TypedAggregate, TypedExpression, TypedItem,
    data_type,
};
use weir_graph::catalog::Role;
use weir_graph::{Catalog, SinkDescription, SourceDescription};

/// A sink that takes upserts, and one that needs every retraction.
pub const SINKS: [&str; 2] = ["blackhole", "hash"];

pub struct FakeConnectors;

impl Catalog for FakeConnectors {
    fn expression(&self, sql: &str, schema: &Schema) -> Result<TypedExpression, String> {
        let compiled = weir_expr::Expression::compile(sql, &Arc::new(schema.clone()));
        compiled.map(|expression| expression.typed().clone()).map_err(|error| report(&error))
    }

    fn select_item(&self, sql: &str, schema: &Schema) -> Result<Vec<TypedItem>, String> {
        let items = weir_expr::select_item(sql, &Arc::new(schema.clone())).map_err(|error| report(&error))?;
        Ok(items.iter().map(|item| item.typed()).collect())
    }

    fn aggregate(&self, sql: &str, schema: &Schema) -> Result<TypedAggregate, String> {
        let call = weir_expr::aggregate_call(sql, &Arc::new(schema.clone()));
        call.map(|call| call.typed()).map_err(|error| report(&error))
    }

    fn order_item(&self, sql: &str, schema: &Schema) -> Result<OrderItem, String> {
        weir_expr::order_item(sql, &Arc::new(schema.clone())).map_err(|error| report(&error))
    }

    fn connectors(&self) -> Vec<(&'static str, Role)> {
        let sources = ["file_source", "datagen"].map(|kind| (kind, Role::Source));
        [sources, SINKS.map(|kind| (kind, Role::Sink))].concat()
    }

    fn descriptions(&self) -> weir_connector_spec::Connectors {
        weir_connectors::registry().connectors().clone()
    }

    fn source(&self, kind: &str, settings: &Settings<'_>) -> Option<SourceDescription> {
        ["path", "format", "convert", "recursive", "rows", "rate", "fields"]
            .into_iter()
            .for_each(|name| settings.allow(name));
        let field = |column: &Settings<'_>| {
            let declared = column.required_text("type");
            let of = data_type::parse(declared.trim_end_matches(" NOT NULL")).expect("it is a type");
            Field::new(column.required_text("name"), of, !declared.ends_with(" NOT NULL"))
        };
        let mut fields: Vec<Field> = settings.nested_list("schema").iter().map(field).collect();
        let mut changes = Changes::Append;
        if let Some(key) = settings.texts("key") {
            fields.push(change_field());
            changes = Changes::Upsert { keys: RowKeys::one(&key), inserts: Inserts::MayReplace };
        }
        let schema = changes.annotate(&Schema::new(fields));
        let is_bounded = kind != "datagen" || settings.has("rows");
        Some(SourceDescription {
            schema,
            is_bounded,
            can_project: false,
            parallelism_max: None,
            takes_store_keys: false,
        })
    }

    fn sink(&self, kind: &str, _settings: &Settings<'_>, _input: &Schema) -> Option<SinkDescription> {
        let takes = if kind == SINKS[0] { SinkInput::AnyChanges } else { SinkInput::FullChanges };
        Some(SinkDescription { takes, ..SinkDescription::default() })
    }
}
