//! Tells the tables of databases which of their columns a statement compares with a literal. PostgreSQL fills
//! a `char(n)` up with blanks, so `status = 'OPEN'` finds its rows only if the reader drops those.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::tokenizer::TokenWithSpan;
use weir_connector_spec::Connectors;
use weir_core::Value;
use weir_graph::SubmittedOperator;

use super::Session;
use crate::job::{JobBuilder, texts};
use crate::query::{Names, QueryOutput};
use crate::syntax::statement::{Statement, Work};

/// A source or lookup table that declares this setting gets the columns.
pub const COMPARED_COLUMNS: &str = "compared_columns";

impl Session {
    /// `outputs` has the result of each query of the `work`.
    pub(super) fn name_compared_columns(&self, work: &Work, outputs: &[QueryOutput], job: &mut JobBuilder) {
        let operators = &mut job.operators;
        let connectors = &self.catalog.connectors;
        let mut tables = BTreeMap::new();
        for operator in operators.iter_mut() {
            // Comparisons are found by bare names, which also fit the columns of other tables.
            if let Some(columns) = table_settings(operator, connectors).map(|table| text_columns(table))
                && let Some(near_literals) = job.texts_near_literals.get(&operator.uid)
            {
                tables.insert(operator.uid.clone(), &columns & near_literals);
            }
        }
        if tables.is_empty() {
            return;
        }
        let upstreams = Vec::from_iter(outputs.iter().map(|output| upstream(&output.uid, operators)));
        let mut trimmed = self.trimmed_columns(work, &upstreams, &tables);
        for operator in operators {
            if let Some(names) = trimmed.remove(&operator.uid).filter(|names| !names.is_empty())
                && let Some(settings) = table_settings(operator, connectors)
            {
                settings.entry(COMPARED_COLUMNS.to_owned()).or_insert(texts(names));
            }
        }
    }

    /// Those of the text columns of the `tables` that are trimmed, by the uid of their operator. `upstreams`
    /// has the operators of each query.
    fn trimmed_columns(
        &self,
        work: &Work,
        upstreams: &[BTreeSet<String>],
        tables: &BTreeMap<String, Names>,
    ) -> BTreeMap<String, Names> {
        let statement = Statement::Run(work.clone());
        let uses_of =
            |tokens: &[TokenWithSpan]| self.reading(&Statement::Run(Work::Query(tokens.to_vec()))).uses;
        let queries = Vec::from_iter(statement.queries().into_iter().map(uses_of));
        // A literal that ends in a blank expects the padding, and its table may be shared with other queries.
        let all_uses = self.reading(&statement).uses;
        let padded = all_uses.with_compared(&all_uses.matched_padded);
        let mut trimmed = BTreeMap::<String, Names>::new();
        // Both sides of a join must be trimmed alike, also if another query has caused the trimming of one.
        loop {
            let before = trimmed.clone();
            for (uses, upstream) in queries.iter().zip(upstreams) {
                let mut names = uses.matched.clone();
                names.extend(upstream.iter().filter_map(|uid| trimmed.get(uid)).flatten().cloned());
                let compared = &uses.with_compared(&names) - &padded;
                for (uid, columns) in tables.iter().filter(|(uid, _)| upstream.contains(*uid)) {
                    trimmed.entry(uid.clone()).or_default().extend(columns & &compared);
                }
            }
            if trimmed == before {
                return trimmed;
            }
        }
    }
}

/// The uids of the operators whose rows reach an output, with that of its own operator.
fn upstream(output: &str, operators: &[SubmittedOperator]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut pending = vec![output];
    while let Some(input) = pending.pop() {
        let uid = input.split_once('.').map_or(input, |(uid, _side_output)| uid);
        if found.insert(uid.to_owned())
            && let Some(operator) = operators.iter().find(|operator| operator.uid == uid)
        {
            pending.extend(operator.inputs.iter().map(String::as_str));
        }
    }
    found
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
