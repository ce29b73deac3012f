//! Binds the functions that read the wall clock. Their value becomes a column of rows that only append: a row
//! that is taken back must have the value that it had.

use sqlparser::ast::{Expr, FunctionArguments};

use super::Binder;
use super::rows::{Rows, called, parts};
use crate::problem::Result;
use crate::query::formula::{free_name, named};
use crate::query::plan::{NodeId, Op};
use crate::scalar::Scalar;
use crate::sql_type::SqlType;

impl<'a> Binder<'a> {
    /// Gives the rows a column for the wall clock, if an expression asks for it.
    pub(super) fn processing_time<'e>(
        &mut self,
        rows: &mut Rows<'a>,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<()> {
        let calls = parts(exprs, is_clock);
        if !calls.is_empty() && !self.plan.facts(rows.node).is_updating {
            let now = self.wall_clock(&mut rows.node)?;
            rows.planned.extend(self.readings(calls, &now)?);
        }
        Ok(())
    }

    /// Adds a column with the wall clock, and returns its value.
    pub(super) fn wall_clock(&mut self, node: &mut NodeId) -> Result<Scalar> {
        let name = free_name("proctime", |name| self.plan.facts(*node).has(name));
        *node = self.plan.add(Op::ProcessingTime(name.clone()), vec![*node])?;
        Ok(named(&name, &Scalar::template("", &[], SqlType::TimestampLtz(3), false)))
    }

    /// What these calls give at a time.
    pub(super) fn readings(&self, calls: Vec<Expr>, now: &Scalar) -> Result<Vec<(Expr, Scalar)>> {
        let known = calls.into_iter().filter_map(|call| Some((reading(&call)?, call)));
        known.map(|(sql, call)| Ok((call, self.formula(sql, &[now])?))).collect()
    }
}

pub(super) fn is_clock(expr: &Expr) -> bool {
    reading(expr).is_some()
}

/// What a function of the wall clock makes of its time, if the expression calls one.
fn reading(expr: &Expr) -> Option<&'static str> {
    let (name, call) = called(expr)?;
    if matches!(&call.args, FunctionArguments::List(list) if !list.args.is_empty()) {
        return None;
    }
    Some(match name.as_str() {
        "PROCTIME" => "_0",
        // They are plain values, no time attributes.
        "NOW" | "CURRENT_TIMESTAMP" | "CURRENT_ROW_TIMESTAMP" => "_0 + INTERVAL '0' SECOND",
        "LOCALTIMESTAMP" => "CAST(_0 + INTERVAL '0' SECOND AS TIMESTAMP(3))",
        "CURRENT_DATE" => "CAST(_0 AS DATE)",
        "CURRENT_TIME" | "LOCALTIME" => "CAST(_0 AS TIME)",
        _ => return None,
    })
}
