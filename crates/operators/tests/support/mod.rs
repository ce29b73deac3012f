//! Shared by tests of planned operators: a catalog with the engine's own SQL, and jobs from text.

use std::collections::BTreeMap;

use arrow_schema::Schema;
use weir_core::{
    Changes, OrderItem, RowKeys, Settings, SinkInput, TypedAggregate, TypedExpression, TypedItem,
};
use weir_expr::Expression;
use weir_graph::catalog::Role;
use weir_graph::lookup::LookupDescription;
use weir_graph::{Catalog, JobPlan, SinkDescription, SourceDescription};
use weir_testkit::schema;

/// The engine's SQL, a source whose settings have its columns, and a sink.
pub struct TestCatalog;

impl Catalog for TestCatalog {
    fn expression(&self, sql: &str, schema: &Schema) -> Result<TypedExpression, String> {
        let compiled = Expression::compile(sql, &schema.clone().into());
        compiled.map(|expression| expression.typed().clone()).map_err(|error| error.to_string())
    }

    fn select_item(&self, sql: &str, schema: &Schema) -> Result<Vec<TypedItem>, String> {
        let items = weir_expr::select_item(sql, &schema.clone().into()).map_err(|error| error.to_string())?;
        Ok(items.iter().map(|item| item.typed()).collect())
    }

    fn aggregate(&self, sql: &str, schema: &Schema) -> Result<TypedAggregate, String> {
        let call =
            weir_expr::aggregate_call(sql, &schema.clone().into()).map_err(|error| error.to_string())?;
        Ok(call.typed())
    }

    fn order_item(&self, sql: &str, schema: &Schema) -> Result<OrderItem, String> {
        weir_expr::order_item(sql, &schema.clone().into()).map_err(|error| error.to_string())
    }

    fn check_area(&self, text: &str, radius_m: f64) -> Result<(), String> {
        weir_expr::Area::around(text, radius_m).map(drop)
    }

    fn connectors(&self) -> Vec<(&'static str, Role)> {
        vec![("rows", Role::Source), ("out", Role::Sink), ("rest", Role::Sink)]
    }

    fn source(&self, _: &str, settings: &Settings<'_>) -> Option<SourceDescription> {
        let mut schema = schema(&settings.required_text("columns"));
        if let Some(key) = settings.texts("updates_by") {
            schema = Changes::Full { keys: RowKeys::one(&key) }.annotate(&schema);
        }
        let is_bounded = settings.boolean("endless") != Some(true);
        Some(SourceDescription {
            schema,
            is_bounded,
            can_project: false,
            parallelism_max: None,
            takes_store_keys: false,
        })
    }

    fn lookup_table(&self, kind: &str, settings: &Settings<'_>, _: &[String]) -> Option<LookupDescription> {
        Some(LookupDescription { schema: self.source(kind, settings)?.schema, is_constant: false })
    }

    fn sink(&self, _: &str, settings: &Settings<'_>, input: &Schema) -> Option<SinkDescription> {
        let is_full = matches!(Changes::of(input), Changes::Full { .. });
        let takes = match settings.texts("last_rows_by") {
            Some(key) => SinkInput::LastRows(key),
            None if settings.boolean("full_changes") == Some(true) => SinkInput::FullChanges,
            None if settings.boolean("by_key") == Some(true) && is_full => SinkInput::FullChanges,
            None => SinkInput::AnyChanges,
        };
        Some(SinkDescription { takes, ..SinkDescription::default() })
    }
}

/// Plans a job written as YAML.
///
/// **Errors**: all problems, one per line.
pub fn planned(text: &str) -> Result<JobPlan, String> {
    let listed = |problems: Vec<weir_core::Problem>| -> String {
        problems.iter().map(|problem| format!("{problem}\n")).collect()
    };
    let document = weir_graph::document::read(text, &BTreeMap::new(), "job.yaml").map_err(listed)?;
    weir_graph::plan::plan(&document.job, &TestCatalog).map_err(listed)
}
