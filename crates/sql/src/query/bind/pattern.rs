//! Binds `MATCH_RECOGNIZE` to a `pattern` operator, whose settings it writes. It must not know how matches
//! are found.

mod rows;

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::{Expr, Ident, OrderBySort, Spanned};
use sqlparser::tokenizer::TokenWithSpan;
use weir_core::Value;
use weir_graph::pattern::{IS_FINAL, IS_TIMEOUT, MATCH_ID};

use self::rows::{MATCH_TIME, MatchRows};
use super::rows::Rows;
use super::{Binder, ordering};
use crate::job::{duration, text, texts};
use crate::problem::{Result, SqlProblem};
use crate::query::formula::{column_of, free_name, named};
use crate::query::parse::pattern::{Clause, clause};
use crate::query::plan::{Items, Op, Plan, Ready, Time};
use crate::scalar::{self, Scalar, quoted};
use crate::sql_type::{Column, SqlType};

/// The keys of `SET` that are settings of the operator.
const SESSION_KEYS: [(&str, &str); 3] = [
    ("pattern.preference", "preference"),
    ("pattern.max-open-matches", "max_open_matches"),
    ("pattern.max-kept-rows", "max_kept_rows"),
];

/// The input of a pattern, and how it is cut into sequences.
struct Sequences {
    columns: Vec<Column>,
    partition: Vec<Column>,
    time: Column,
    is_by_clock: bool,
    /// What orders rows of equal time, each with its setting.
    ties: Vec<(Column, String)>,
}

/// The conditions and measures of a clause.
struct Expressions {
    conditions: Items,
    measures: Items,
}

impl<'a> Binder<'a> {
    /// The matches in some rows. `tokens` are those between the parentheses of the clause.
    pub(super) fn recognize(&mut self, mut input: Rows<'a>, tokens: &[TokenWithSpan]) -> Result<Rows<'a>> {
        let clause = clause(tokens)?;
        self.check_combinations(&clause)?;
        let sequences = self.sequences(&mut input, &clause)?;
        let mut expressions = expressions(&clause, &sequences, &self.plan)?;
        let limits = self.limits(&clause)?;
        let mut columns = result_columns(&clause, &sequences, &expressions)?;
        let shown = columns.iter().map(|column| (column.name.clone(), Scalar::column(column))).collect();
        let has_time = expressions.measures.iter().any(|(_, value)| value.text() == MATCH_TIME);
        if !has_time && self.plan.admits_late(self.plan.facts(input.node), &sequences.time.name) {
            // Corrected rows need their event time, whether or not the query asks for it.
            let name = free_name("$matched", |name| columns.iter().any(|column| column.name == name));
            let time = Scalar::template(MATCH_TIME, &[], SqlType::Timestamp(3), false);
            columns.push(column_of(&name, &time));
            expressions.measures.push((name, time));
        }
        let settings = [settings(&clause, &sequences, &expressions), limits].concat();
        let Expressions { conditions, measures } = &expressions;
        let mut reads: BTreeSet<&str> =
            conditions.iter().chain(measures).flat_map(|(_, value)| value.columns()).collect();
        reads.extend(sequences.ties.iter().map(|(column, _)| column.name.as_str()));
        let passed = if clause.rows == "one" { &sequences.partition } else { &sequences.columns };
        reads.extend(passed.iter().map(|column| column.name.as_str()));
        let times = measures.iter().filter(|(_, value)| value.text() == MATCH_TIME && !clause.emits_early);
        let ready = Ready {
            kind: "pattern",
            settings,
            reads: reads.into_iter().map(str::to_owned).collect(),
            time: Some(sequences.time.name.clone()),
            columns,
            times: times.map(|(name, _)| name.clone()).collect(),
            is_updating: clause.emits_early,
            keys: clause.emits_early.then(|| vec![MATCH_ID.to_owned()]).into_iter().collect(),
        };
        let node = self.plan.add(Op::Ready(ready), vec![input.node])?;
        let matches = self.relation(node, shown)?;
        Ok(self.rows_of(&matches, None))
    }

    fn check_combinations(&self, clause: &Clause) -> Result<()> {
        let has_unmatched = clause.rows == "all_with_unmatched";
        let refusals = [
            (clause.emits_timeouts && clause.within.is_none(), "EMIT TIMEOUT needs WITHIN after the pattern"),
            (clause.emits_early && clause.rows != "one", "EMIT EARLY needs ONE ROW PER MATCH"),
            (clause.emits_early && clause.order.len() > 1, "EMIT EARLY needs an ORDER BY of time alone"),
            (has_unmatched && clause.emits_timeouts, "WITH UNMATCHED ROWS does not go with EMIT TIMEOUT"),
            (has_unmatched && clause.excludes, "WITH UNMATCHED ROWS does not go with {- exclusion -}"),
            (
                clause.rows == "one" && clause.partition.is_empty() && clause.measures.is_empty(),
                "a match would have no columns; give it MEASURES",
            ),
        ];
        let refusal = refusals.into_iter().find(|(is_refused, _)| *is_refused);
        refusal.map_or(Ok(()), |(_, reason)| Err(self.plan.problem(reason)))
    }

    /// Gives the input its columns under the names that the query sees: state is kept under these.
    fn sequences(&mut self, input: &mut Rows<'a>, clause: &Clause) -> Result<Sequences> {
        let mut items = Items::new();
        input.fields.retain(|field| !field.is_hidden);
        for field in &mut input.fields {
            let name = free_name(&field.name, |name| items.iter().any(|(taken, _)| taken == name));
            let column = named(&name, &field.value);
            items.push((name, std::mem::replace(&mut field.value, column)));
        }
        let columns = items.iter().map(|(name, value)| column_of(name, value)).collect();
        input.node = self.plan.project(input.node, items)?;
        let mut partition = Vec::new();
        for expr in &clause.partition {
            let column = plain_column(input, expr)?;
            if column.sql_type.is_nested() {
                return Err(SqlProblem::new(expr.span(), format!("{} cannot be a key", column.sql_type)));
            }
            partition.extend(Some(column).filter(|column| !partition.contains(column)));
        }
        let (first, mut ties) = (&clause.order[0], Vec::new());
        let time = plain_column(input, &first.expr)?;
        self.at(first.expr.span(), |binder| {
            if !matches!(first.options.sort, None | Some(OrderBySort::Asc)) {
                return Err(binder.plan.problem("a pattern sees rows from old to new; leave out DESC"));
            }
            binder.time_attribute(input.node, &Scalar::column(&time), "ORDER BY of MATCH_RECOGNIZE")
        })?;
        input.node = self.plan.timed_by(input.node, &time.name)?;
        for by in &clause.order[1..] {
            let column = plain_column(input, &by.expr)?;
            let setting = ordering(by, Scalar::column(&column))?.text(&quoted(&column.name));
            ties.push((column, setting));
        }
        let is_by_clock = self.plan.facts(input.node).times.get(&time.name) == Some(&Time::Processing);
        Ok(Sequences { columns, partition, time, is_by_clock, ties })
    }

    /// The settings that bound state. The submission warns if there is neither `WITHIN` nor a TTL.
    fn limits(&self, clause: &Clause) -> Result<Vec<(&'static str, Value)>> {
        let of_session =
            |(key, setting): (&str, &'static str)| Some((setting, text(self.settings.get(key)?)));
        let mut settings: Vec<_> = SESSION_KEYS.into_iter().filter_map(of_session).collect();
        settings.extend(self.settings.state_ttl_us().map(|us| ("state_ttl", duration(us))));
        if let Some(within) = &clause.within {
            let reason = "WITHIN takes an interval of days to seconds above zero, like INTERVAL '10' MINUTE";
            let us = scalar::interval_us(within)?.filter(|us| *us > 0);
            settings.push(("within", duration(us.ok_or_else(|| SqlProblem::new(within.span(), reason))?)));
        }
        Ok(settings)
    }
}

fn plain_column(input: &mut Rows<'_>, expr: &Expr) -> Result<Column> {
    let value = input.lower(expr)?;
    let reason = "a pattern is partitioned and ordered by columns; compute this in a view before";
    Ok(column_of(value.as_column().ok_or_else(|| SqlProblem::new(expr.span(), reason))?, &value))
}

fn no_variable(name: &Ident, known: &[String]) -> SqlProblem {
    let reason = format!("the pattern has no variable '{}'; it has {}", name.value, known.join(", "));
    SqlProblem::new(name.span, reason).near(&name.value, known.iter().map(String::as_str))
}

/// Checks the names of variables and subsets, and lowers the conditions and measures.
fn expressions(clause: &Clause, sequences: &Sequences, plan: &Plan<'_>) -> Result<Expressions> {
    let check = |name: &Ident, known: &[String]| match known.contains(&name.value) {
        true => Ok(()),
        false => Err(no_variable(name, known)),
    };
    let mut variables = clause.variables.clone();
    for (name, members) in &clause.subsets {
        if variables.contains(&name.value) {
            return Err(SqlProblem::new(
                name.span,
                format!("'{}' names a variable or subset already", name.value),
            ));
        }
        members.iter().try_for_each(|member| check(member, &clause.variables))?;
        variables.push(name.value.clone());
    }
    if let Some((_, Some(target))) = &clause.skip {
        check(target, &variables)?;
    }
    let (columns, time) = (&sequences.columns, (&sequences.time, sequences.is_by_clock));
    let mut rows = MatchRows {
        columns,
        variables: &variables,
        time,
        zone: plan.zone,
        functions: &plan.catalog.functions,
        is_in_condition: true,
        argument: None,
    };
    let (mut conditions, mut measures) = (Items::new(), Items::new());
    for (name, condition) in &clause.conditions {
        check(name, &clause.variables)?;
        if conditions.iter().any(|(defined, _)| *defined == name.value) {
            return Err(SqlProblem::new(name.span, format!("'{}' is defined twice; use AND", name.value)));
        }
        conditions.push((name.value.clone(), scalar::condition(condition, &mut rows)?));
    }
    rows.is_in_condition = false;
    for (measure, name) in &clause.measures {
        let value = scalar::lower(measure, &mut rows)?;
        if value.sql_type == SqlType::Null {
            return Err(SqlProblem::new(name.span, "a measure needs a type; write CAST(NULL AS INT)"));
        }
        measures.push((name.value.clone(), value));
    }
    Ok(Expressions { conditions, measures })
}

fn settings(clause: &Clause, sequences: &Sequences, expressions: &Expressions) -> Vec<(&'static str, Value)> {
    let measure = |(name, value): &(String, Scalar)| format!("{} AS {}", value.text(), quoted(name));
    let define = expressions.conditions.iter().map(|(name, holds)| (name.clone(), text(holds.text())));
    let subset = |(name, members): &(Ident, Vec<Ident>)| {
        (name.value.clone(), texts(members.iter().map(|member| member.value.as_str())))
    };
    let mut settings = vec![
        ("partition", texts(sequences.partition.iter().map(|column| column.name.as_str()))),
        ("order_by", texts(sequences.ties.iter().map(|(_, setting)| setting.as_str()))),
        ("pattern", text(&clause.pattern)),
        ("subsets", Value::Map(clause.subsets.iter().map(subset).collect())),
        ("define", Value::Map(define.collect())),
        ("measures", texts(expressions.measures.iter().map(measure))),
        ("rows", text(clause.rows)),
        ("emit_timeout", Value::Bool(clause.emits_timeouts)),
        ("emit_early", Value::Bool(clause.emits_early)),
    ];
    let skip = match &clause.skip {
        Some((words, Some(target))) => text(format!("{words} {}", quoted(&target.value))),
        Some((words, None)) => text(*words),
        // Flink's default. That of the standard, and of the operator, is past the last row.
        None => text("to next row"),
    };
    settings.push(("after_match_skip", skip));
    let nothing = [Value::List(Vec::new()), Value::Map(BTreeMap::new()), Value::Bool(false)];
    settings.retain(|(_, value)| !nothing.contains(value));
    settings
}

/// The columns of the result, in the order of the standard.
fn result_columns(clause: &Clause, sequences: &Sequences, expressions: &Expressions) -> Result<Vec<Column>> {
    let (mut first, mut last) = (sequences.partition.clone(), Vec::new());
    if clause.rows != "one" {
        for column in [&sequences.time].into_iter().chain(sequences.ties.iter().map(|(column, _)| column)) {
            first.extend(Some(column.clone()).filter(|column| !first.contains(column)));
        }
        last.extend(sequences.columns.iter().filter(|column| !first.contains(column)).cloned());
    }
    let added = [
        (clause.emits_timeouts, IS_TIMEOUT, SqlType::Boolean),
        (clause.emits_early, MATCH_ID, SqlType::String),
        (clause.emits_early, IS_FINAL, SqlType::Boolean),
    ];
    for (_, name, sql_type) in added.into_iter().filter(|(is_added, ..)| *is_added) {
        if first.iter().chain(&last).any(|column| column.name == name) {
            let reason =
                format!("EMIT adds the column '{name}', which the input has too; rename it in a view");
            return Err(SqlProblem::new(crate::Position::default(), reason));
        }
        last.push(Column { name: name.to_owned(), sql_type, is_nullable: false });
    }
    let may_lack_measures = clause.emits_early || clause.rows == "all_with_unmatched";
    for ((name, value), (_, written)) in expressions.measures.iter().zip(&clause.measures) {
        if first.iter().chain(&last).any(|column| column.name == *name) {
            return Err(SqlProblem::new(written.span, format!("the result has a column '{name}' already")));
        }
        first.push(Column { is_nullable: value.is_nullable || may_lack_measures, ..column_of(name, value) });
    }
    Ok([first, last].concat())
}

#[cfg(test)]
mod tests;
