//! Runs DataFusion's simplifier at a cost that is linear in the size of the expression. Called by `compile`.
//!
//! The simplifier writes a `CASE` of booleans as `AND`s and `OR`s, in which each branch repeats all
//! conditions before it. It does the same to `CASE ... END = 'x'`. That is quadratic in size, and as deep as
//! the `CASE` is long. It leaves a `CASE` with an operand alone, so a long one passes as `CASE TRUE WHEN`.
//! Its branches with constant conditions are pruned here.

use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::{Expr, lit};
use datafusion_optimizer::simplify_expressions::ExprSimplifier;

/// Most branches of a `CASE` that the simplifier may rewrite.
pub(crate) const REWRITTEN_BRANCHES_MAX: usize = 16;

/// Simplifies an expression whose operands have been coerced.
pub(crate) fn simplify(simplifier: &ExprSimplifier, expr: Expr) -> Result<Expr> {
    let simple = simplify_around_long_cases(simplifier, prune(expr)?.data)?;
    // The simplifier may have made more conditions constant, such as `FALSE AND x`.
    let pruned = prune(simple)?;
    if pruned.transformed { simplify_around_long_cases(simplifier, pruned.data) } else { Ok(pruned.data) }
}

/// Removes the branches of each long `CASE` that no row can take.
fn prune(expr: Expr) -> Result<Transformed<Expr>> {
    let truth = |when: &Expr| match when {
        Expr::Literal(ScalarValue::Boolean(truth), _) => *truth,
        _ => None,
    };
    expr.transform_up(|node| match node {
        Expr::Case(mut case) if case.when_then_expr.len() > REWRITTEN_BRANCHES_MAX && case.expr.is_none() => {
            let branches = &mut case.when_then_expr;
            let count = branches.len();
            if let Some(taken) = branches.iter().position(|(when, _)| truth(when) == Some(true)) {
                let (_, then) = branches.drain(taken..).next().expect("it was found");
                if branches.is_empty() {
                    return Ok(Transformed::yes(*then));
                }
                case.else_expr = Some(then);
            }
            if branches.iter().any(|(when, _)| truth(when).is_none()) {
                branches.retain(|(when, _)| truth(when).is_none());
            } else {
                // A `CASE` needs a branch. The simplifier removes this one.
                branches.truncate(1);
            }
            let is_pruned = branches.len() < count;
            Ok(Transformed::new_transformed(Expr::Case(case), is_pruned))
        }
        other => Ok(Transformed::no(other)),
    })
}

fn simplify_around_long_cases(simplifier: &ExprSimplifier, expr: Expr) -> Result<Expr> {
    let hidden = swap_operand(expr, None, Some(&lit(true)))?;
    let simple = simplifier.simplify(hidden.data)?;
    if hidden.transformed { Ok(swap_operand(simple, Some(&lit(true)), None)?.data) } else { Ok(simple) }
}

/// Gives each long `CASE` with the operand `from` the operand `to`.
fn swap_operand(expr: Expr, from: Option<&Expr>, to: Option<&Expr>) -> Result<Transformed<Expr>> {
    expr.transform_up(|node| match node {
        Expr::Case(mut case)
            if case.when_then_expr.len() > REWRITTEN_BRANCHES_MAX && case.expr.as_deref() == from =>
        {
            case.expr = to.cloned().map(Box::new);
            Ok(Transformed::yes(Expr::Case(case)))
        }
        other => Ok(Transformed::no(other)),
    })
}
