//! Finds the other mistakes of a `SELECT` that has failed at its first. Each expression is read by itself
//! over the columns of `FROM`. Where a value is not known, only names are judged: a type would be a guess.

use sqlparser::ast::{Expr, Spanned};
use weir_expr::Functions;

use super::clock::reads_outside;
use super::conjuncts::conjuncts;
use super::group::is_grouping;
use super::rows::{Rows, arguments, called, is_subquery, parts};
use super::window::{is_window, property};
use crate::problem::{Result, SqlProblem};
use crate::query::ast::{Item, Select};
use crate::scalar::{self, Scalar, Scope};
use crate::sql_type::SqlType;
use crate::unknown_name;

/// What is wrong in the items, `WHERE`, `GROUP BY` and `HAVING`, given the rows of `FROM`.
pub(super) fn mistakes(select: &Select, rows: Rows<'_>) -> Vec<SqlProblem> {
    let mut reader = Reader { rows, problems: Vec::new(), has_guessed: false };
    for item in &select.items {
        if let Item::One(expr, _) = item {
            reader.read(expr, scalar::lower);
        }
    }
    for key in select.group_by.iter().flatten().flatten() {
        reader.read(key, scalar::lower);
    }
    for part in select.filter.iter().chain(&select.having).flat_map(conjuncts) {
        reader.read(&part, scalar::condition);
    }
    reader.problems
}

/// A scope that notes wrong names, and goes on with a null.
struct Reader<'a> {
    rows: Rows<'a>,
    problems: Vec<SqlProblem>,
    /// Whether a null stands for a part of the expression that is being read.
    has_guessed: bool,
}

impl Reader<'_> {
    fn read(&mut self, expr: &Expr, lower: fn(&Expr, &mut dyn Scope) -> Result<Scalar>) {
        self.has_guessed = false;
        let problem = lower(expr, self).err().map(|problem| problem.or_at(expr.span()));
        let is_sure =
            |problem: &SqlProblem| !self.has_guessed || unknown_name::function_in(problem).is_some();
        let problem = problem.filter(is_sure);
        self.problems.extend(problem);
    }

    fn read_arguments(&mut self, expr: &Expr) {
        let Some((_, call)) = called(expr) else { return };
        let given = arguments(call).unwrap_or_default();
        let takes_values = self.rows.is_aggregate(expr) || self.rows.external(expr).is_some();
        let count = if takes_values { given.len() } else { usize::from(is_window(expr)) };
        for argument in given.into_iter().take(count) {
            self.read(argument, scalar::lower);
        }
    }
}

impl Scope for Reader<'_> {
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>> {
        let is_name = matches!(
            expr,
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::CompoundFieldAccess { .. }
        );
        if is_planned(expr, &self.rows) {
            self.read_arguments(expr);
        } else if !is_name {
            return Ok(None);
        } else if parts([expr], |part| is_planned(part, &self.rows)).is_empty() {
            match self.rows.resolve(expr) {
                Ok(value) => return Ok(value),
                Err(problem) => self.problems.push(problem.or_at(expr.span())),
            }
        }
        self.has_guessed = true;
        Ok(Some(scalar::null(&SqlType::Null)))
    }

    fn time_zone(&self) -> &str {
        self.rows.time_zone()
    }

    fn functions(&self) -> &Functions {
        self.rows.functions()
    }
}

/// Whether an expression gets its value from a node of the plan.
fn is_planned(expr: &Expr, rows: &Rows<'_>) -> bool {
    let has_over = called(expr).is_some_and(|(_, call)| call.over.is_some());
    let is_of_groups =
        rows.is_aggregate(expr) || is_grouping(expr) || is_window(expr) || property(expr).is_some();
    has_over || is_of_groups || is_subquery(expr) || reads_outside(expr) || rows.external(expr).is_some()
}
