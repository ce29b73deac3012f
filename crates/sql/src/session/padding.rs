//! Tells the tables of databases which of their columns a statement compares with a literal. PostgreSQL fills
//! a `char(n)` up with blanks, so `status = 'OPEN'` finds its rows only if the reader drops those.

use std::collections::BTreeMap;

use weir_connector_spec::Connectors;
use weir_core::Value;
use weir_graph::SubmittedOperator;

use super::Session;
use crate::job::texts;
use crate::query::Names;
use crate::syntax::statement::{Statement, Work};

/// A source or lookup table that declares this setting gets the columns.
pub const COMPARED_COLUMNS: &str = "compared_columns";

impl Session {
    pub(super) fn name_compared_columns(&self, work: &Work, operators: &mut [SubmittedOperator]) {
        let connectors = &self.catalog.connectors;
        let tables = Vec::from_iter(operators.iter_mut().filter_map(|one| table_settings(one, connectors)));
        if tables.is_empty() {
            return;
        }
        let uses = self.reading(&Statement::Run(work.clone())).uses;
        // Both sides of a join must be trimmed alike. A literal that ends in a blank expects the padding.
        let compared = &uses.with_compared(&uses.matched) - &uses.with_compared(&uses.matched_padded);
        for settings in tables {
            let names = &text_columns(settings) & &compared;
            if !names.is_empty() {
                settings.entry(COMPARED_COLUMNS.to_owned()).or_insert(texts(names));
            }
        }
    }
}

/// The settings of the table that an operator reads or looks up, if they take the columns.
fn table_settings<'a>(
    operator: &'a mut SubmittedOperator,
    connectors: &Connectors,
) -> Option<&'a mut BTreeMap<String, Value>> {
    let (kind_name, settings) = if operator.kind == "lookup" {
        let Value::Map(table) = operator.settings.get_mut("table")? else { return None };
        (table.get("kind")?.as_text()?.to_owned(), table)
    } else {
        (operator.kind.clone(), &mut operator.settings)
    };
    let mut kinds = connectors.iter().flat_map(|connector| connector.kinds());
    kinds.any(|(_, kind)| kind.name == kind_name && kind.has(COMPARED_COLUMNS)).then_some(settings)
}

fn text_columns(settings: &BTreeMap<String, Value>) -> Names {
    let Some(Value::List(columns)) = settings.get("schema") else { return Names::new() };
    let name_if_text = |column: &Value| {
        let column = column.as_map()?;
        let name = column.get("name")?.as_text()?;
        column.get("type")?.as_text()?.starts_with("STRING").then(|| name.to_owned())
    };
    columns.iter().filter_map(name_if_text).collect()
}
