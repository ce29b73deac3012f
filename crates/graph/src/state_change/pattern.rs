//! Which changes a pattern operator survives (pure). Its state is rows, each with the variables that it fits;
//! open matches are found again from them. So conditions, quantifiers, measures and durations may change.

use std::collections::BTreeSet;

use arrow_schema::Schema;

use super::meaning::names_in;
use super::{Changes, NEW_UID, list};
use crate::Catalog;
use crate::pattern::navigation::{Condition, Formulas};
use crate::pattern::{Pattern, RowsPerMatch};

impl Changes<'_> {
    pub(super) fn pattern(
        &mut self,
        (was, is): (&Pattern, &Pattern),
        (old, new): (&Schema, &Schema),
        catalog: &dyn Catalog,
    ) {
        self.keys("partition", (&was.partition, &is.partition), (old, new));
        self.same("emit_early", &was.emits_early, &is.emits_early, bool::to_string);
        self.same("pattern", &was.variables, &is.variables, |names| format!("the variables {}", list(names)));
        if was.rows == RowsPerMatch::One && is.rows != RowsPerMatch::One {
            let reason = "state has only some columns of the rows of open matches, so it cannot give all \
                          rows per match";
            self.add("rows", format!("{reason}; {NEW_UID}"));
        }
        // Rows wait for the watermark with all their columns. Rows of matches have only some of them.
        self.rows((old, new));
        if !self.problems.is_empty() {
            return;
        }
        let (before, now) = (formulas(was, old, catalog), formulas(is, new, catalog));
        let (had, needs) = (kept_columns(&before, old), kept_columns(&now, new));
        self.rows((&had, &needs));
        for ((name, sql), condition) in is.variables.iter().zip(&is.conditions).zip(&now.conditions) {
            let Some(sql) = sql.as_ref().filter(|_| !matches!(condition, Condition::Row(_))) else {
                continue;
            };
            let is_lacking =
                |column: &String| needs.index_of(column).is_ok() && had.index_of(column).is_err();
            if let Some(column) = names_in(sql).into_iter().find(is_lacking) {
                let reason = format!("the rows of open matches lack the column '{column}', which it reads");
                self.add(&format!("define.{name}"), reason);
            }
        }
        for (name, conditions) in is.variables.iter().zip(before.conditions.iter().zip(&now.conditions)) {
            if let (Condition::Running(_), Condition::Row(_) | Condition::Neighbours(_)) = conditions {
                let reason = "the condition read the match, so rows in state do not say whether they meet \
                              it";
                self.add(&format!("define.{name}"), format!("{reason}; {NEW_UID}"));
            }
        }
    }
}

fn formulas(pattern: &Pattern, input: &Schema, catalog: &dyn Catalog) -> Formulas {
    let type_of = |sql: &str, schema: &Schema| Ok(catalog.expression(sql, schema)?.data_type);
    Formulas::new(pattern, input, &type_of).unwrap_or_default()
}

/// The columns that the rows of its open matches have.
pub(super) fn columns_of_matches(
    pattern: &Pattern,
    input: &Schema,
    catalog: &dyn Catalog,
) -> BTreeSet<String> {
    let kept = kept_columns(&formulas(pattern, input, catalog), input);
    kept.fields().iter().map(|field| field.name().clone()).collect()
}

/// The names in those of its conditions that read the rows of open matches.
pub(super) fn read_from_matches(pattern: &Pattern, input: &Schema, catalog: &dyn Catalog) -> Vec<String> {
    let conditions = pattern.conditions.iter().zip(formulas(pattern, input, catalog).conditions);
    let of_matches = conditions.filter(|(_, condition)| !matches!(condition, Condition::Row(_)));
    of_matches.filter_map(|(sql, _)| sql.as_deref()).flat_map(names_in).collect()
}

fn kept_columns(formulas: &Formulas, input: &Schema) -> Schema {
    let fields = formulas.values.iter().filter_map(|value| Some(input.field(value.column?).clone()));
    Schema::new(fields.map(|field| field.with_nullable(true)).collect::<Vec<_>>())
}
