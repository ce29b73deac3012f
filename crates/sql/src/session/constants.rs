//! Finds the place of a constant that fails. Only the check of the whole job knows that no condition guards
//! it, and that check knows neither the script nor its spelling. The planning of jobs calls it.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Spanned, Visit, Visitor};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::declare::constant;
use crate::problem::{Position, SqlProblem};
use crate::query::on_large_stack;
use crate::syntax::statement::Work;
use crate::{scalar, syntax};

/// A problem of an operator in the words and at the place of the script, if it is that of a constant. One
/// that is not written in the statement, but in a view or a table, keeps the place of its operator.
pub(super) fn placed(problem: SqlProblem, work: &Work, zone: &str) -> SqlProblem {
    let Some(failure) = weir_expr::constant_failure(&problem.reason) else { return problem };
    let mut search = Search { failure, zone };
    let found = on_large_stack(|| match work {
        Work::Query(tokens) => Ok(search.within(tokens)),
        Work::Inserts(inserts) => Ok(inserts.iter().find_map(|insert| search.within(&insert.query))),
    });
    let reason = format!("a constant fails for every row: {failure}");
    SqlProblem::new(found.ok().flatten().unwrap_or_default(), reason).or_at(problem.position)
}

/// Looks for the innermost expression without columns that fails in this way.
struct Search<'a> {
    failure: &'a str,
    zone: &'a str,
}

impl Search<'_> {
    fn within(&mut self, tokens: &[TokenWithSpan]) -> Option<Position> {
        let mut parser = syntax::parser(tokens.to_vec());
        while parser.peek_token_ref().token != Token::EOF {
            match parser.try_parse(|parser| parser.parse_expr()).map(|expr| expr.visit(self)) {
                Ok(ControlFlow::Break(position)) => return Some(position),
                Ok(ControlFlow::Continue(())) => {}
                Err(_) => parser.advance_token(),
            }
        }
        None
    }
}

impl Visitor for Search<'_> {
    type Break = Position;

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Position> {
        let value = (!matches!(expr, Expr::Value(_)))
            .then(|| constant(expr, self.zone, weir_expr::Functions::built_in()).ok())
            .flatten();
        match value.and_then(|value| scalar::probe(&value).err()) {
            Some(problem) if problem.reason == self.failure => ControlFlow::Break(expr.span().into()),
            _ => ControlFlow::Continue(()),
        }
    }
}
